//! Checks the permit at the last possible moment before a request is written to the socket.
//!
//! Checking in an SDK interceptor is not enough. Interceptors run before DNS, TCP and TLS, so the permit may no longer
//! be valid when the request is sent (FENCING.md, hole 5). hyper's HTTP/1 client buffers the request headers, polls the
//! body, and only then flushes (hyper 1, `proto/h1/dispatch.rs`, `poll_write`). So if the first poll of the body fails,
//! not even the headers are sent.
//!
//! With HTTP/2, the headers could be sent before the check. But vipd offers HTTP/2 only behind a proxy, and EC2 speaks
//! HTTP/1.1. Besides, the headers alone have no effect: all parameters of an EC2 request, even its action, are in the
//! body.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use aws_sdk_ec2::error::BoxError;
use aws_smithy_types::body::SdkBody;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::fence::AttemptFence;
use vipd_runtime::fault;

/// A request body that checks the attempt's fence (`AttemptFence`) on each poll.
pub(super) struct FencedBody {
    pub(super) inner: SdkBody,
    pub(super) fence: Arc<AttemptFence>,
}

impl Body for FencedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        fault!("vpc.body.unchecked");
        if let Err(barred) = self.fence.pass() {
            return Poll::Ready(Some(Err(barred)));
        }
        fault!("vpc.body.checked");
        Pin::new(&mut self.inner).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        Body::size_hint(&self.inner)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::future::poll_fn;
    use std::time::Duration;

    use super::super::fence::AttemptEndedError;
    use super::*;
    use vipd_engine::decide::{Gate, GateRefusalReason, Permit};
    use vipd_model::{Epoch, Term};
    use vipd_runtime::clock;

    type Polled = Option<Result<Frame<Bytes>, BoxError>>;

    async fn poll(body: &mut FencedBody) -> Polled {
        poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await
    }

    /// Returns an open gate, and a body of two frames that the gate fences.
    fn body() -> (Arc<Gate>, FencedBody) {
        let deadline = clock::now() + Duration::from_hours(1);
        let permit = Permit::for_tests(Term(7), Epoch(93), deadline);
        let gate = Arc::new(Gate::new(Duration::from_millis(5)));
        gate.set(Some(permit));
        let fence = Arc::new(AttemptFence::new(permit, Arc::clone(&gate)));
        let inner = SdkBody::from_body_1_x(Frames(vec!["second", "first"]));
        (gate, FencedBody { inner, fence })
    }

    struct Frames(Vec<&'static str>);

    impl Body for Frames {
        type Data = Bytes;
        type Error = std::convert::Infallible;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
            Poll::Ready(self.0.pop().map(|part| Ok(Frame::data(Bytes::from_static(part.as_bytes())))))
        }
    }

    #[tokio::test]
    async fn an_open_fence_passes_every_frame() {
        let (_gate, mut body) = body();
        for expected in ["first", "second"] {
            let frame = poll(&mut body).await.expect("a frame").expect("no error");
            assert_eq!(frame.into_data().expect("data"), expected.as_bytes());
        }
        assert!(poll(&mut body).await.is_none());
        assert!(!body.fence.shut(), "frames were sent");
    }

    #[tokio::test]
    async fn each_frame_is_fenced() {
        let (gate, mut body) = body();
        assert_matches!(poll(&mut body).await, Some(Ok(_)));
        gate.set(None);
        let error = poll(&mut body).await.expect("a frame").expect_err("fenced");
        assert_eq!(error.downcast_ref::<GateRefusalReason>(), Some(&GateRefusalReason::Closed));
        assert!(!body.fence.shut(), "the first frame was sent");
    }

    #[tokio::test]
    async fn nothing_passes_after_the_attempt() {
        let (_gate, mut body) = body();
        assert!(body.fence.shut());
        let error = poll(&mut body).await.expect("a frame").expect_err("over");
        assert!(error.is::<AttemptEndedError>());
        assert!(body.fence.shut(), "still no frame was sent");
    }
}
