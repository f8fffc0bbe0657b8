//! Mutual TLS 1.3, using rustls. A peer is identified only by the URI in its certificate, never by its IP address or
//! DNS name.
//!
//! ```text
//!   ca, cert, key --TlsMaterial::read: they fit, name this member, have not expired--> TlsCredentials
//!                                                            reload() replaces all of it, or nothing
//!   TlsCredentials --accept(ListenerPortKind)--> a stream and its CallerPrincipal, whose role this port accepts
//!                  '-connect(ExpectedPeer)-----> a stream to the expected member, or an error
//!   a reload, or another member's list --> ends each open stream whose certificate is now refused
//! ```
//!
//! `conn/roles.rs` decides what a principal may do. Connections to EC2 do not use mutual TLS, and are configured in
//! `public.rs`.

mod chain;
mod credentials;
mod error;
mod expiry;
mod identity;
mod lists;
mod material;
mod pem;
mod public;
mod revocations;
mod sessions;
mod shown;
mod verify;
mod wire;

pub use chain::CertificateFlaw;
pub use credentials::{CrlFetchOutcome, PeerCrlOffer, TlsCredentials, TransportSecurity, kept_lists};
pub use error::{CertificateRejection, TlsLoadError, TransportConnectError, find_rejection};
pub use expiry::{CertificateLifetime, LoggedTlsWarnings, TlsExpiryWarning, expiry_warnings};
pub use identity::{
    AccessRole, CallerPrincipal, CertificateIdentity, CertificateIdentityError, ListenerPortKind,
};
pub use lists::CrlError;
pub use material::{TlsFilePaths, TlsMaterial};
pub use pem::{PemError, certificates, private_key};
pub use public::{PublicTlsConfig, public_tls_config};
pub use revocations::{KEPT_MAX_MIB, KEPT_WARNING_MIB};
pub use sessions::TlsSession;
pub use shown::{
    CertificateDetails, CertificateParseError, CrlDetails, CrlEntry, describe, describe_lists, next_update,
    revoked,
};
pub use verify::ExpectedPeer;
pub use wire::MaybeTlsStream;
