//! Types that describe the caller of a request and the caller's connection.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

use super::detect::HTTP2;
use super::limiter::{ConnectionLimitError, ConnectionSlot};
use crate::conn::max_age::AgeLimitedStream;
use crate::tls::CallerPrincipal;

/// When a connection reaches this age, vipd asks the client to close it (HTTP/2 GOAWAY). This prevents a member from
/// staying connected with an expired certificate. Members replace their connections before they reach this
/// age (`raft/links.rs`).
const AGE_MAX: Duration = Duration::from_hours(1);

/// How long requests in flight may continue after `AGE_MAX`. This covers the slowest request, a switchover, which may
/// take 300 s (`rpc/admin_handler.rs`).
const GRACE: Duration = Duration::from_mins(6);

/// How long a connection may last.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionAgeLimits {
    /// The age at which the client is asked to close the connection.
    pub max: Duration,
    /// How long after `max` the connection is forcibly closed, even with requests in flight.
    pub grace: Duration,
}

impl ConnectionAgeLimits {
    /// The limits that vipd uses in production.
    pub const USUAL: Self = Self { max: AGE_MAX, grace: GRACE };

    /// For a connection that only learns why it is refused.
    pub(super) const BRIEF: Self = Self { max: Duration::from_secs(1), grace: Duration::ZERO };
}

/// How long to wait for the first byte on a new connection. Clients send the HTTP/2 preface immediately.
const FIRST_BYTE: Duration = Duration::from_secs(5);

/// The caller of a request. It is stored in the request's extensions.
#[derive(Clone, Debug)]
pub struct RpcCaller {
    pub from: CallerAddress,
    pub principal: CallerPrincipal,
    /// The connection's slot in the limiter. It is freed once the connection is closed and all its requests have
    /// completed.
    pub slot: Arc<ConnectionSlot>,
    /// Set if the connection is over a limit, and is open only so that its requests can be refused with that reason.
    pub limit_error: Option<ConnectionLimitError>,
}

/// The origin of a call, for the log.
#[derive(Clone, Copy, Debug)]
pub enum CallerAddress {
    Tcp(SocketAddr),
    /// A caller on the unix socket. `pid` is its process ID, if the kernel reports it.
    Unix {
        pid: Option<i32>,
    },
}

impl fmt::Display for CallerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallerAddress::Tcp(address) => address.fmt(f),
            CallerAddress::Unix { pid: Some(pid) } => write!(f, "process {pid}"),
            CallerAddress::Unix { pid: None } => f.write_str("a process"),
        }
    }
}

/// A connection whose caller has been identified. It is closed when it reaches its maximum age, even if requests are in
/// flight.
#[derive(Debug)]
pub struct IdentifiedConnection<S> {
    /// Bytes that have been taken from `stream` already, and that are read first.
    unread: &'static [u8],
    stream: AgeLimitedStream<S>,
    caller: RpcCaller,
    age: ConnectionAgeLimits,
    /// Whether the other end has sent its first byte.
    spoken: bool,
}

impl<S> IdentifiedConnection<S> {
    pub fn new(stream: S, caller: RpcCaller, age: ConnectionAgeLimits) -> Self {
        Self { unread: &[], stream: AgeLimitedStream::new(stream, FIRST_BYTE), caller, age, spoken: false }
    }

    /// Replays the preface to the HTTP/2 server, because `detect` has consumed it.
    pub(super) fn replaying_preface(self) -> Self {
        Self { unread: &HTTP2, ..self }
    }
}

impl<S> Connected for IdentifiedConnection<S> {
    type ConnectInfo = RpcCaller;

    fn connect_info(&self) -> RpcCaller {
        self.caller.clone()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for IdentifiedConnection<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let read = if self.unread.is_empty() {
            Pin::new(&mut self.stream).poll_read(cx, into)
        } else {
            Pin::new(&mut self.unread).poll_read(cx, into)
        };
        if !self.spoken && into.filled().len() > before {
            self.spoken = true;
            // The first byte arrived in time, so replace the `FIRST_BYTE` timeout with the maximum age.
            let whole = self.age.max + self.age.grace;
            self.stream.lasts(whole);
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for IdentifiedConnection<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
