//! Identities in certificates. Each certificate contains exactly one URI, of the form `spiffe://CLUSTER/ROLE/NAME`.

use std::fmt;
use std::str::FromStr;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;

use vipd_model::Name;

/// The role that a certificate gives its holder.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, strum::IntoStaticStr, strum::EnumString,
)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum AccessRole {
    /// Speaks Raft with the other members, on the peer port.
    Member,
    /// May use every command, on the operators' port.
    Operator,
    /// May run read-only commands on the operators' port.
    Viewer,
}

/// The two ports that accept TLS connections. Each role is allowed on only one of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum ListenerPortKind {
    Peer,
    #[strum(serialize = "operators'")]
    Operators,
}

impl ListenerPortKind {
    /// Whether a handshake on this port accepts certificates with this role.
    pub fn takes(self, role: AccessRole) -> bool {
        match role {
            AccessRole::Member => self == ListenerPortKind::Peer,
            AccessRole::Operator | AccessRole::Viewer => self == ListenerPortKind::Operators,
        }
    }
}

/// The cluster, role and name of a certificate's holder.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CertificateIdentity {
    pub cluster: Name,
    pub role: AccessRole,
    pub name: Name,
}

impl fmt::Display for CertificateIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "spiffe://{}/{}/{}", self.cluster, self.role.into_str(), self.name)
    }
}

/// Why a certificate has no identity.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CertificateIdentityError {
    #[error("the certificate cannot be read")]
    Garbled,
    #[error("the certificate has {0} URIs as alternative names, not one")]
    NotOne(usize),
    #[error("\"{0}\" is not spiffe://CLUSTER/ROLE/NAME with the role member, operator or viewer")]
    NotAnIdentity(String),
}

impl FromStr for CertificateIdentity {
    type Err = CertificateIdentityError;

    fn from_str(text: &str) -> Result<Self, CertificateIdentityError> {
        parse_spiffe_id(text)
            .ok_or_else(|| CertificateIdentityError::NotAnIdentity(text.chars().take(200).collect()))
    }
}

fn parse_spiffe_id(text: &str) -> Option<CertificateIdentity> {
    let mut parts = text.strip_prefix("spiffe://")?.split('/');
    let cluster = parts.next()?.parse().ok()?;
    let role = parts.next()?;
    let role = role.parse().ok()?;
    let name = parts.next()?.parse().ok()?;
    parts.next().is_none().then_some(CertificateIdentity { cluster, role, name })
}

impl CertificateIdentity {
    /// Reads the identity from a DER-encoded certificate. Like an X.509-SVID, the certificate must have exactly one URI
    /// (SPIFFE, X509-SVID section 2). With several URIs, different verifiers could disagree about the identity.
    pub fn of_certificate(der: &[u8]) -> Result<Self, CertificateIdentityError> {
        let (rest, certificate) =
            X509Certificate::from_der(der).map_err(|_| CertificateIdentityError::Garbled)?;
        if !rest.is_empty() {
            return Err(CertificateIdentityError::Garbled);
        }
        let names = certificate.subject_alternative_name().map_err(|_| CertificateIdentityError::Garbled)?;
        let names = names.map_or_default(|names| names.value.general_names.as_slice());
        if names.iter().any(|name| matches!(name, GeneralName::Invalid(..))) {
            return Err(CertificateIdentityError::Garbled);
        }
        let uris = names.iter().filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        });
        match uris.collect::<Vec<_>>()[..] {
            [uri] => uri.parse(),
            ref uris => Err(CertificateIdentityError::NotOne(uris.len())),
        }
    }
}

/// The identity of the peer on a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CallerPrincipal {
    /// A peer authenticated by a certificate from the trusted CA.
    Proven(CertificateIdentity),
    /// A local process on the unix socket, identified by the peer credentials that the kernel reports.
    Local { role: AccessRole, uid: u32 },
    /// An unauthenticated peer. This occurs only with `tls.insecure`.
    Unproven,
}

impl CallerPrincipal {
    /// Returns the peer's role, or `None` if the peer is unauthenticated.
    pub fn role(&self) -> Option<AccessRole> {
        match self {
            CallerPrincipal::Proven(CertificateIdentity { role, .. })
            | CallerPrincipal::Local { role, .. } => Some(*role),
            CallerPrincipal::Unproven => None,
        }
    }
}

impl fmt::Display for CallerPrincipal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallerPrincipal::Proven(identity) => identity.fmt(f),
            CallerPrincipal::Local { role, uid } => write!(f, "uid {uid} ({})", role.into_str()),
            CallerPrincipal::Unproven => f.write_str("somebody (tls.insecure)"),
        }
    }
}
