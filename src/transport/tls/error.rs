//! Errors from loading the TLS files and from establishing TLS connections.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use rustls::{AlertDescription, CertificateError};

use super::chain::CertificateFlaw;
use super::identity::CertificateIdentityError;
use super::lists::CrlError;
use super::pem::PemError;
use vipd_runtime::causes;
use vipd_runtime::dns::DnsLookupError;

/// Why the TLS files could not be loaded. If one file is rejected, none of the files is used.
#[derive(Debug, thiserror::Error)]
pub enum TlsLoadError {
    #[error("{key}: {} cannot be read: {source}", .path.display())]
    Unreadable { key: &'static str, path: PathBuf, source: io::Error },
    #[error("{key}: {} is over 1 MiB long", .path.display())]
    TooLong { key: &'static str, path: PathBuf },
    #[error("tls.key: {} has mode {mode:04o}: {who}", .path.display())]
    Exposed { path: PathBuf, mode: u32, who: &'static str },
    #[error("tls.key: {} has a certificate, and no key", .path.display())]
    Swapped { path: PathBuf },
    #[error("{key}: {} {source}", .path.display())]
    Pem { key: &'static str, path: PathBuf, source: PemError },
    #[error("tls.cert: {} is a CA certificate, which no member may show", .path.display())]
    Ca { path: PathBuf },
    #[error("tls.key: {}: no key that TLS 1.3 can sign with", .path.display())]
    KeyKind { path: PathBuf },
    #[error("tls.cert: {} cannot be used: {flaw}", .path.display())]
    Flawed { path: PathBuf, flaw: CertificateFlaw },
    #[error("tls.cert: {} was not issued by the CA in {}: {flaw}", .path.display(), .ca.display())]
    Unchained { path: PathBuf, ca: PathBuf, flaw: CertificateFlaw },
    #[error("tls.cert: {} contains the certificate of the CA \"{subject}\", which expired at {at}", .path.display())]
    ExpiredCa { path: PathBuf, subject: String, at: String },
    #[error("tls.ca: {} has a certificate that cannot be read: {source}", .path.display())]
    Root { path: PathBuf, source: rustls::Error },
    #[error("tls.key: {} is not the key of the certificate in {}", .key.display(), .cert.display())]
    Mismatch { key: PathBuf, cert: PathBuf },
    #[error("tls.cert: {}: {source}", .path.display())]
    Nobody { path: PathBuf, source: CertificateIdentityError },
    #[error("tls.cert: {} is {found}, and this is {wanted}", .path.display())]
    Other { path: PathBuf, found: String, wanted: String },
    #[error("tls.cert: {} has been over for {} (since {at})", .path.display(), span(*.ago))]
    Expired { path: PathBuf, at: String, ago: Duration },
    #[error("tls.cert: {} was not issued by the CA in {}: {why}", .path.display(), .ca.display())]
    NotOfTheCa { path: PathBuf, ca: PathBuf, why: String },
    #[error("tls.cert: {} is refused by every member: {why}", .path.display())]
    Refused { path: PathBuf, why: String },
    #[error("tls.crl: {}: no revocation list that can be used: {source}", .path.display())]
    List { path: PathBuf, source: CrlError },
    #[error("TLS cannot be set up: {0}")]
    Rustls(#[from] rustls::Error),
}

impl TlsLoadError {
    /// Returns advice on how to fix this error.
    pub fn next(&self) -> &'static str {
        match self {
            TlsLoadError::Unreadable { .. } => {
                "put the PEM file there, and let the user that runs vipd read it"
            }
            TlsLoadError::TooLong { .. } => "name the PEM file",
            TlsLoadError::Exposed { .. } => {
                "chmod 0640 it if vipd reads it as its group, as the package does (vipd-tls), or else chmod 0600; replace the \
                 key if others could have read it"
            }
            TlsLoadError::Swapped { .. } => {
                "name the file with the private key; tls.cert and tls.key may be swapped"
            }
            TlsLoadError::Ca { .. } => {
                "issue a certificate for this member: vipctl certs issue member NAME --dir PKI, where PKI is the directory \
                 that vipctl certs init made; put its ca.pem into tls.ca of every member"
            }
            TlsLoadError::Pem { source, .. } if !source.is_absent => {
                "correct the file, and see with vipctl certs show what is read from it"
            }
            TlsLoadError::Pem { key: "tls.ca", .. } => "put the ca.pem there that vipctl certs init made",
            TlsLoadError::Pem { key: "tls.crl", .. } => {
                "put the list there that vipctl certs revoke --dir PKI writes"
            }
            TlsLoadError::Pem { .. } | TlsLoadError::KeyKind { .. } | TlsLoadError::Mismatch { .. } => {
                "put the key and the certificate there that were issued together: vipctl certs issue makes both"
            }
            TlsLoadError::Nobody { .. } | TlsLoadError::Other { .. } => {
                "issue the certificate for this member: vipctl certs issue member NAME; another CA has to put exactly one \
                 URI into the subject alternative names, spiffe://CLUSTER/member/NAME"
            }
            TlsLoadError::Flawed { flaw, .. } | TlsLoadError::Unchained { flaw, .. } => flaw.next(),
            TlsLoadError::ExpiredCa { .. } => {
                "replace that certificate by the CA's current one, or remove it from the file"
            }
            TlsLoadError::Root { .. } => "copy the CA's certificate again",
            TlsLoadError::Expired { .. } => "issue a new one: vipctl certs issue member NAME",
            TlsLoadError::NotOfTheCa { .. } => {
                "put the certificate of the CA that issued it into tls.ca; vipctl certs show names each one's issuer"
            }
            TlsLoadError::Refused { .. } => {
                "issue a new certificate for this member, for client and server authentication: vipctl certs issue member \
                 NAME --dir PKI makes one, where PKI is the CA's directory"
            }
            TlsLoadError::List { .. } => {
                "put the list there, in PEM, that the CA has signed: vipctl certs revoke writes one"
            }
            TlsLoadError::Rustls(_) => "compare the three files: vipctl certs show",
        }
    }
}

/// Formats `d` in days, hours or minutes, depending on its length.
pub(super) fn span(d: Duration) -> String {
    match d.as_secs() {
        s if s >= 2 * 86_400 => format!("{} days", s / 86_400),
        s if s >= 2 * 3600 => format!("{} hours", s / 3600),
        60..120 => "1 minute".to_owned(),
        s => format!("{} minutes", s / 60),
    }
}

/// Why a connection could not be established.
#[derive(Debug, thiserror::Error)]
pub enum TransportConnectError {
    #[error(transparent)]
    Dns(#[from] DnsLookupError),
    #[error("{0}")]
    Tcp(#[source] io::Error),
    #[error("{}", in_words(.0))]
    Handshake(#[source] io::Error),
    #[error("no connection within {0:?}")]
    Timeout(Duration),
}

fn in_words(error: &io::Error) -> String {
    match find_rejection(error) {
        Some(refusal) => refusal.to_string(),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "it closes the connection, as a peer without TLS does".to_owned()
        }
        None => format!("no TLS: {error}"),
    }
}

/// A certificate was rejected during the handshake, either by us or by the peer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CertificateRejection {
    /// We refused the peer's certificate.
    #[error("the certificate of the other end is refused: {0}")]
    ByUs(String),
    /// The peer refused our certificate. The reason comes from its TLS alert.
    #[error("the other end refuses the certificate that it was shown: {0}")]
    ByPeer(&'static str),
}

/// Searches `error` and its sources for a certificate rejection.
pub fn find_rejection(error: &(dyn std::error::Error + 'static)) -> Option<CertificateRejection> {
    causes::chain(error).find_map(of_one)
}

/// If `error` was caused by a rejected certificate, rewrites its message to include the reason. This is needed because
/// h2 preserves only the text of an error.
pub(super) fn explain_rejection(error: io::Error) -> io::Error {
    match find_rejection(&error) {
        Some(refusal) => io::Error::new(error.kind(), refusal),
        None => error,
    }
}

fn of_one(error: &(dyn std::error::Error + 'static)) -> Option<CertificateRejection> {
    if let Some(refusal) = error.downcast_ref::<CertificateRejection>() {
        return Some(refusal.clone());
    }
    let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    let rustls = match inner {
        Some(inner) => match inner.downcast_ref::<rustls::Error>() {
            Some(rustls) => rustls,
            // Search the wrapped error explicitly, because `io::Error::source` skips it.
            None => return find_rejection(inner),
        },
        None => error.downcast_ref::<rustls::Error>()?,
    };
    match rustls {
        rustls::Error::AlertReceived(alert) => of_alert(*alert).map(CertificateRejection::ByPeer),
        rustls::Error::InvalidCertificate(CertificateError::Other(why)) => {
            Some(CertificateRejection::ByUs(match why.0.to_string().as_str() {
                // webpki prints only the name of the error variant, so translate the name into a readable message.
                "CaUsedAsEndEntity" => "it is a CA certificate".to_owned(),
                "UnsupportedCertVersion" => "it is an X.509 v1 certificate, and v3 is needed".to_owned(),
                other => other.to_owned(),
            }))
        }
        rustls::Error::InvalidCertificate(why) => Some(CertificateRejection::ByUs(of_certificate(why))),
        rustls::Error::NoCertificatesPresented => {
            Some(CertificateRejection::ByUs("none was shown".to_owned()))
        }
        _ => None,
    }
}

fn of_alert(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::CertificateRequired => "none was shown",
        AlertDescription::UnknownCA => "it is of another CA",
        AlertDescription::CertificateExpired => "it has expired, or is not valid yet",
        AlertDescription::CertificateRevoked => "it is revoked",
        AlertDescription::UnsupportedCertificate => "it is for another purpose",
        AlertDescription::CertificateUnknown => {
            "it is of another cluster, or of a role that this port does not take"
        }
        AlertDescription::BadCertificate => "it is not sound",
        AlertDescription::DecryptError => NOT_SIGNED,
        AlertDescription::ProtocolVersion => "TLS 1.3 is needed",
        _ => return None,
    })
}

fn of_certificate(why: &CertificateError) -> String {
    match why {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "it has expired".to_owned(),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "it is not valid yet".to_owned()
        }
        CertificateError::UnknownIssuer => "it is of another CA".to_owned(),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "it is for another purpose".to_owned()
        }
        CertificateError::BadSignature => NOT_SIGNED.to_owned(),
        CertificateError::Revoked => "it is revoked".to_owned(),
        other => other.to_string(),
    }
}

/// The message for a certificate that names the trusted CA as its issuer, but whose signature does not verify.
const NOT_SIGNED: &str = "it is of another CA of the same name, or not sound";
