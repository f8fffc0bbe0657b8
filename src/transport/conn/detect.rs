//! Detects whether a connection to the peer port is a gRPC connection or a lifeline, based on its first bytes.

use std::time::Duration;

use tokio::io::AsyncReadExt as _;

use crate::tls::MaybeTlsStream;

/// The first bytes of an HTTP/2 connection (RFC 9113, section 3.4).
pub(super) const HTTP2: [u8; 24] = *b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The preface that identifies a connection as a lifeline. It has the same length as HTTP/2's preface, and no other
/// protocol starts with these bytes.
pub const LIFELINE: [u8; 24] = *b"LIFELINE vipd/1\r\n\r\nFIN\r\n";

/// The timeout for receiving the preface. A member sends the preface immediately, and TCP retransmits a lost packet
/// within one second (RFC 6298).
const PREFACE_TIMEOUT: Duration = Duration::from_secs(2);

/// The protocol of a connection to the peer port.
pub enum PeerPortProtocol {
    /// gRPC calls.
    Http2,
    Lifeline,
}

/// Detects the protocol from the first 24 bytes, which it consumes. Returns `None` on a timeout or an unknown preface, in
/// which case `accept.rs` closes the connection without responding.
pub async fn detect(wire: &mut MaybeTlsStream) -> Option<PeerPortProtocol> {
    let mut preface = [0; 24];
    tokio::time::timeout(PREFACE_TIMEOUT, wire.read_exact(&mut preface)).await.ok()?.ok()?;
    match preface {
        HTTP2 => Some(PeerPortProtocol::Http2),
        LIFELINE => Some(PeerPortProtocol::Lifeline),
        _ => None,
    }
}
