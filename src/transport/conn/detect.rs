//! Detects whether a connection to the peer port is a gRPC connection or a lifeline, based on its first bytes.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use crate::tls::Wire;

/// The first bytes of an HTTP/2 connection (RFC 9113, section 3.4).
const HTTP2: [u8; 24] = *b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The preface that identifies a connection as a lifeline. It has the same length as HTTP/2's preface, and no other
/// protocol starts with these bytes.
pub const LIFELINE: [u8; 24] = *b"LIFELINE vipd/1\r\n\r\nFIN\r\n";

/// The timeout for receiving the preface. A member sends the preface immediately, and TCP retransmits a lost packet
/// within one second (RFC 6298).
const PREFACE_TIMEOUT: Duration = Duration::from_secs(2);

/// The protocol of a connection to the peer port.
pub enum Protocol {
    /// gRPC calls.
    Http2(Rewound),
    Lifeline(Wire),
}

/// Detects the protocol from the first 24 bytes. Returns `None` on a timeout or an unknown preface, in which case
/// `accept.rs` closes the connection without responding.
pub async fn detect(mut wire: Wire) -> Option<Protocol> {
    let mut preface = [0; 24];
    tokio::time::timeout(PREFACE_TIMEOUT, wire.read_exact(&mut preface)).await.ok()?.ok()?;
    match preface {
        HTTP2 => Some(Protocol::Http2(Rewound { preface, given: 0, wire })),
        LIFELINE => Some(Protocol::Lifeline(wire)),
        _ => None,
    }
}

/// Wraps a connection and replays the preface to the HTTP/2 server, because `detect` has already consumed those bytes.
#[derive(Debug)]
pub struct Rewound {
    preface: [u8; 24],
    /// The number of bytes of `preface` that have been replayed so far.
    given: usize,
    wire: Wire,
}

impl AsyncRead for Rewound {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        match this.preface.get(this.given..) {
            None | Some([]) => Pin::new(&mut this.wire).poll_read(cx, into),
            Some(left) => {
                let some = left.get(..into.remaining()).unwrap_or(left);
                into.put_slice(some);
                this.given += some.len();
                Poll::Ready(Ok(()))
            }
        }
    }
}

impl AsyncWrite for Rewound {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.wire).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.wire).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.wire.is_write_vectored()
    }
}
