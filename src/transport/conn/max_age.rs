//! A connection that is closed when it reaches a maximum age, regardless of what the peer does.
//!
//! A member limits the age of both its outgoing connections (`raft/links.rs`) and its incoming connections
//! (`conn/caller.rs`). The expiry of a member's certificate is checked only during the handshake
//! (`tls/sessions.rs`). Without a limit, a member whose certificate has expired would keep its connection.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

/// A connection with a maximum age. Once it has expired, all operations fail, including pending ones.
#[derive(Debug)]
pub struct AgeLimitedStream<W> {
    wire: W,
    until: Pin<Box<Sleep>>,
}

impl<W> AgeLimitedStream<W> {
    pub fn new(wire: W, age: Duration) -> Self {
        Self { wire, until: Box::pin(tokio::time::sleep(age)) }
    }

    /// Resets the timer so that the connection expires `age` from now.
    pub fn lasts(&mut self, age: Duration) {
        self.until.set(tokio::time::sleep(age));
    }

    /// Returns an error once the connection has expired. Checking only on reads would not be enough: if the peer stops
    /// accepting data, HTTP/2 blocks on a write and never reads again. One timer is enough, because the same task does
    /// both the reading and the writing.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.until.as_mut().poll(cx).is_ready() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }
}

impl<W: AsyncRead + Unpin> AsyncRead for AgeLimitedStream<W> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.wire).poll_read(cx, into)
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for AgeLimitedStream<W> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.wire).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.wire).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        Pin::new(&mut self.wire).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        Pin::new(&mut self.wire).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.wire.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn pending_reads_and_writes_time_out() {
        let (mine, _theirs) = tokio::io::duplex(8);
        let mut aged = AgeLimitedStream::new(mine, Duration::from_millis(50));
        let written = tokio::time::timeout(Duration::from_secs(10), aged.write_all(&[0; 9])).await.unwrap();
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(aged.flush().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(aged.shutdown().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        let (mine, _theirs) = tokio::io::duplex(8);
        let mut aged = AgeLimitedStream::new(mine, Duration::from_hours(1));
        aged.lasts(Duration::from_millis(50));
        let read = tokio::time::timeout(Duration::from_secs(10), aged.read(&mut [0])).await.unwrap();
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
