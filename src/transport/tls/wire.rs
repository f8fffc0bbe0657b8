//! A connection to a member, with or without TLS.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use super::error::explain_rejection;
use super::sessions::TlsSession;

/// A plain TCP or TLS connection. Callers can use both kinds in the same way.
#[derive(Debug)]
pub enum MaybeTlsStream {
    Plain(TcpStream),
    /// Every operation fails once the session has ended.
    Tls(Box<TlsStream<TcpStream>>, Arc<TlsSession>),
}

impl MaybeTlsStream {
    /// The TCP connection underneath.
    pub fn tcp(&self) -> &TcpStream {
        match self {
            MaybeTlsStream::Plain(tcp) => tcp,
            MaybeTlsStream::Tls(tls, _) => tls.get_ref().0,
        }
    }

    fn check(&self, cx: &Context<'_>) -> io::Result<()> {
        match self {
            MaybeTlsStream::Plain(_) => Ok(()),
            MaybeTlsStream::Tls(_, session) => session.check(cx),
        }
    }

    /// Returns true if the result `read` means that the peer has closed its TCP connection (FIN). With TLS, `Ok(0)`
    /// means a `close_notify` alert. The alert does not count as a FIN, because the peer sends it while its process is
    /// still running.
    pub fn is_fin(&self, read: &io::Result<usize>) -> bool {
        match (self, read) {
            (MaybeTlsStream::Plain(_), Ok(0)) => true,
            (MaybeTlsStream::Tls(..), Err(error)) => error.kind() == io::ErrorKind::UnexpectedEof,
            (MaybeTlsStream::Plain(_), Ok(_) | Err(_)) | (MaybeTlsStream::Tls(..), Ok(_)) => false,
        }
    }
}

impl AsyncRead for MaybeTlsStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        match self.get_mut() {
            MaybeTlsStream::Plain(tcp) => Pin::new(tcp).poll_read(cx, into),
            // With TLS 1.3, a client does not learn that its certificate was rejected until its first read after the
            // handshake (RFC 8446, section 4.4.2.4).
            MaybeTlsStream::Tls(tls, _) => Pin::new(tls).poll_read(cx, into).map_err(explain_rejection),
        }
    }
}

impl AsyncWrite for MaybeTlsStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        match self.get_mut() {
            MaybeTlsStream::Plain(tcp) => Pin::new(tcp).poll_write(cx, bytes),
            MaybeTlsStream::Tls(tls, _) => Pin::new(tls).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        match self.get_mut() {
            MaybeTlsStream::Plain(tcp) => Pin::new(tcp).poll_flush(cx),
            MaybeTlsStream::Tls(tls, _) => Pin::new(tls).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        match self.get_mut() {
            MaybeTlsStream::Plain(tcp) => Pin::new(tcp).poll_shutdown(cx),
            MaybeTlsStream::Tls(tls, _) => Pin::new(tls).poll_shutdown(cx),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        match self.get_mut() {
            MaybeTlsStream::Plain(tcp) => Pin::new(tcp).poll_write_vectored(cx, slices),
            MaybeTlsStream::Tls(tls, _) => Pin::new(tls).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            MaybeTlsStream::Plain(tcp) => tcp.is_write_vectored(),
            MaybeTlsStream::Tls(tls, _) => tls.is_write_vectored(),
        }
    }
}
