//! Sends each request in one packet. The HTTP/2 headers are buffered while the task yields once to the runtime, which
//! gives the body time to follow.
//!
//! h2 writes the headers and flushes the connection before it queues the body. Without the delay, each call would leave
//! in two packets and wake its receiver twice. The cost adds up, because most calls are heartbeats.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The buffer limit. Once this many bytes are buffered, for example during a snapshot, they are sent without delay.
const BUFFER_MAX_BYTES: usize = 64 * 1024;

/// A connection that buffers writes, and yields once to the runtime before it flushes them.
#[derive(Debug)]
pub(super) struct CorkedStream<W> {
    stream: W,
    buffer: BytesMut,
    has_yielded: bool,
}

impl<W: AsyncWrite + Unpin> CorkedStream<W> {
    pub(super) fn new(stream: W) -> Self {
        Self { stream, buffer: BytesMut::new(), has_yielded: false }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.buffer.advance(sent),
            }
        }
        self.has_yielded = false;
        Poll::Ready(Ok(()))
    }
}

impl<W: AsyncRead + Unpin> AsyncRead for CorkedStream<W> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for CorkedStream<W> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.buffer.len() >= BUFFER_MAX_BYTES {
            ready!(self.poll_send(cx))?;
        }
        self.buffer.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.buffer.is_empty() && !std::mem::replace(&mut self.has_yielded, true) {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// A writer that records each write separately.
    #[derive(Default)]
    struct Packets(Vec<Vec<u8>>);

    impl AsyncWrite for Packets {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.0.push(bytes.to_vec());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn a_pending_flush_includes_later_writes() {
        let mut corked = CorkedStream::new(Packets::default());
        corked.write_all(b"head").await.unwrap();
        let mut body = Some(b"body");
        poll_fn(|cx| {
            let flushed = Pin::new(&mut corked).poll_flush(cx);
            if let Some(body) = body.take() {
                assert!(flushed.is_pending());
                assert!(Pin::new(&mut corked).poll_write(cx, body).is_ready());
            }
            flushed
        })
        .await
        .unwrap();
        corked.write_all(b"alone").await.unwrap();
        corked.flush().await.unwrap();
        assert_eq!(corked.stream.0, [b"headbody".to_vec(), b"alone".to_vec()]);
    }

    #[tokio::test]
    async fn the_buffer_is_bounded() {
        let mut corked = CorkedStream::new(Packets::default());
        for _ in 0..100 {
            corked.write_all(&[7; 16 * 1024]).await.unwrap();
            assert!(corked.buffer.len() <= BUFFER_MAX_BYTES + 16 * 1024);
        }
        corked.shutdown().await.unwrap();
        assert_eq!(corked.stream.0.concat(), [7; 1_638_400]);
    }
}
