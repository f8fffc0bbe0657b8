//! Limits how many bytes of requests a port holds in memory at a time, and how long a request may take to arrive.
//!
//! A size limit per message is not enough, because a port has many connections, each with many streams. This module
//! therefore limits the total. A request's bytes count from the moment they are read off the connection until the
//! request has been decoded or dropped.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Request;

use super::caller::RpcCaller;
use super::limits::{BODY_DEADLINE, Http2Limits, MESSAGE_MAX_BYTES};

/// A layer that limits the in-flight request bytes on one port. Requests from members' addresses have a separate limit,
/// so that other callers cannot crowd them out.
#[derive(Clone, Debug)]
pub struct InflightLimitLayer {
    members: InflightBytes,
    others: InflightBytes,
}

/// A shared counter of in-flight request bytes, and its limit.
#[derive(Clone, Debug)]
struct InflightBytes {
    received: Arc<AtomicUsize>,
    max_bytes: usize,
}

impl InflightLimitLayer {
    pub fn new(bounds: &Http2Limits) -> Self {
        let meter = |max_bytes| InflightBytes { received: Arc::default(), max_bytes };
        Self { members: meter(bounds.members_bytes), others: meter(bounds.others_bytes) }
    }
}

impl<S> tower::Layer<S> for InflightLimitLayer {
    type Service = InflightLimitService<S>;

    fn layer(&self, inner: S) -> InflightLimitService<S> {
        InflightLimitService { inner, meters: self.clone() }
    }
}

/// Wraps a service and counts its request bodies against the in-flight limit.
#[derive(Clone, Debug)]
pub struct InflightLimitService<S> {
    inner: S,
    meters: InflightLimitLayer,
}

impl<S: tower::Service<Request<Body>>> tower::Service<Request<Body>> for InflightLimitService<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> S::Future {
        let caller = request.extensions().get::<RpcCaller>();
        let is_members = caller.is_some_and(|caller| caller.slot.is_members());
        let meter = if is_members { &self.meters.members } else { &self.meters.others };
        let meter = meter.clone();
        let deadline = Box::pin(sleep(BODY_DEADLINE));
        self.inner.call(request.map(|inner| {
            Body::new(MeteredRequestBody { inner, meter, head: Vec::new(), read: 0, held: 0, deadline })
        }))
    }
}

/// Wraps a request body to enforce the in-flight limit and `BODY_DEADLINE` while the body is being received.
struct MeteredRequestBody {
    inner: Body,
    meter: InflightBytes,
    /// The part of the five-byte gRPC message prefix that has arrived so far.
    head: Vec<u8>,
    /// How many bytes have arrived.
    read: usize,
    /// The number of bytes that this request has added to `meter`.
    held: usize,
    deadline: Pin<Box<Sleep>>,
}

/// The size of a gRPC message's prefix: one byte for the compression flag, and four for the message's length.
const HEAD_BYTES: usize = 5;

impl MeteredRequestBody {
    /// Adds `data` to the in-flight total, and returns true if the total is still within the limit. A message counts
    /// with its full declared length as soon as its prefix arrives, because the decoder allocates that much up front.
    fn count(&mut self, data: &Bytes) -> bool {
        self.read = self.read.saturating_add(data.len());
        let missing = HEAD_BYTES.saturating_sub(self.head.len());
        self.head.extend(data.iter().take(missing));
        let announced = match self.head.as_slice() {
            [_, length @ ..] if length.len() == 4 => {
                length.iter().fold(0_usize, |all, byte| all << 8 | usize::from(*byte))
            }
            _ => 0,
        };
        // Ignore a declared length above the maximum. The decoder rejects such a message without allocating memory.
        let announced = if announced > MESSAGE_MAX_BYTES { 0 } else { announced };
        let more = self.read.max(announced).saturating_sub(self.held);
        self.held += more;
        self.meter.received.fetch_add(more, Ordering::Relaxed) + more <= self.meter.max_bytes
    }
}

impl http_body::Body for MeteredRequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        if this.deadline.as_mut().poll(cx).is_ready() {
            let words = format!("the request was not whole within {BODY_DEADLINE:?}");
            return Poll::Ready(Some(Err(Status::deadline_exceeded(words))));
        }
        let frame = std::task::ready!(Pin::new(&mut this.inner).poll_frame(cx));
        if let Some(data) = frame.as_ref().and_then(|f| f.as_ref().ok()).and_then(Frame::data_ref)
            && !this.count(data)
        {
            let words = "too many requests are being received; try again";
            return Poll::Ready(Some(Err(Status::resource_exhausted(words))));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

impl Drop for MeteredRequestBody {
    fn drop(&mut self) {
        self.meter.received.fetch_sub(self.held, Ordering::Relaxed);
    }
}
