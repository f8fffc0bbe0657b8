//! Checks certificates for rustls: whether a client may use this port, and whether a server is the member that was
//! dialled.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use super::identity::{AccessRole, CertificateIdentity, CertificateIdentityError, ListenerPortKind};
use super::revocations::CrlStore;
use vipd_model::{Name, WallMs};

/// Returns the `ring` crypto provider. The process-wide default is not used, because the AWS SDK brings its own
/// provider.
#[allow(deprecated, reason = "vipd uses ring although it has no post-quantum key exchange (decision 0005)")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// The identity that a client expects the server to have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ExpectedPeer {
    Member(Name),
    /// Any member of the cluster. For an operator's request, it does not matter which member answers.
    AnyMember,
}

impl fmt::Display for ExpectedPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ExpectedPeer::Member(name) => write!(f, "member/{name}"),
            ExpectedPeer::AnyMember => f.write_str("a member"),
        }
    }
}

/// Why a certificate is refused although the CA issued it.
#[derive(Debug, thiserror::Error)]
enum CertificateIdentityRejection {
    #[error(transparent)]
    Nobody(#[from] CertificateIdentityError),
    #[error("{0} is not of cluster {1}")]
    Cluster(CertificateIdentity, Name),
    #[error("{0} has no business on the {1} port")]
    Role(CertificateIdentity, &'static str),
    #[error("{0} answers, not {1}")]
    Server(CertificateIdentity, ExpectedPeer),
}

impl From<CertificateIdentityRejection> for Error {
    fn from(why: CertificateIdentityRejection) -> Self {
        Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(why))))
    }
}

/// Verifies that a certificate was issued by a trusted CA and has not been revoked.
#[derive(Clone, Debug)]
pub(super) struct CertificateChainVerifier {
    roots: Arc<RootCertStore>,
    /// Knows no lists, because rustls would consult only one for each issuer's name.
    clients: Arc<dyn ClientCertVerifier>,
    pub(super) revocations: Arc<CrlStore>,
}

impl CertificateChainVerifier {
    /// Creates a verifier that accepts certificates issued by `roots`, unless they are revoked. Certificates
    /// from a CA that has no revocation list are accepted, which matters during a CA rotation. A list stays in use
    /// after its `nextUpdate` time. Otherwise, forgetting to renew the list would take the cluster down.
    pub(super) fn new(roots: Arc<RootCertStore>, revocations: CrlStore) -> Result<Self, Error> {
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider()).build();
        let clients = clients.map_err(|error| Error::General(error.to_string()))?;
        Ok(Self { roots, clients, revocations: Arc::new(revocations) })
    }

    /// Verifies that `chain` is valid for a client.
    pub(super) fn verify(&self, chain: &[CertificateDer<'_>], at: WallMs) -> Result<(), Error> {
        let (leaf, rest) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.is_client(leaf, rest, unix_time(at)).map(drop)
    }

    fn is_client(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        at: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.clients.verify_client_cert(leaf, rest, at)?;
        if self.is_any_named(leaf, rest) && self.find_unrevoked_path(leaf, rest, at).is_err() {
            return Err(CertificateError::Revoked.into());
        }
        Ok(verified)
    }

    /// Spares the usual handshake a second verification of the chain.
    fn is_any_named(&self, leaf: &CertificateDer<'_>, rest: &[CertificateDer<'_>]) -> bool {
        let mut parsed = [leaf].into_iter().chain(rest).flat_map(EndEntityCert::try_from);
        parsed.any(|certificate| self.revocations.has_entry_for(&certificate))
    }

    fn find_unrevoked_path(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        at: UnixTime,
    ) -> Result<(), webpki::Error> {
        let algorithms = provider().signature_verification_algorithms.all;
        let usage = KeyUsage::client_auth();
        let leaf = EndEntityCert::try_from(leaf)?;
        let check = |path: &VerifiedPath<'_>| self.check_not_revoked(path);
        leaf.verify_for_usage(algorithms, &self.roots.roots, rest, at, usage, None, Some(&check)).map(drop)
    }

    fn check_not_revoked(&self, path: &VerifiedPath<'_>) -> Result<(), webpki::Error> {
        if self.revocations.is_revoked(path) { Err(webpki::Error::CertRevoked) } else { Ok(()) }
    }

    /// Verifies that `chain` is valid for `role`. A member's certificate must be valid for both server and client use.
    pub(super) fn check(
        &self,
        role: AccessRole,
        chain: &[CertificateDer<'_>],
        at: WallMs,
    ) -> Result<(), Error> {
        self.verify(chain, at)?;
        match (role, chain) {
            (AccessRole::Member, [leaf, rest @ ..]) => self.is_server(leaf, rest, unix_time(at)),
            _ => Ok(()),
        }
    }

    fn is_server(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        at: UnixTime,
    ) -> Result<(), Error> {
        let algorithms = provider().signature_verification_algorithms;
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, rest, at, algorithms.all)
    }
}

/// Returns the identity in `leaf`, unless it is of another cluster.
fn identity_in(
    cluster: &Name,
    leaf: &CertificateDer<'_>,
) -> Result<CertificateIdentity, CertificateIdentityRejection> {
    let identity = CertificateIdentity::of_certificate(leaf)?;
    if identity.cluster != *cluster {
        return Err(CertificateIdentityRejection::Cluster(identity, cluster.clone()));
    }
    Ok(identity)
}

fn unix_time(at: WallMs) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(at.0))
}

/// Verifies client certificates. A certificate must be issued by the CA, belong to this cluster, and have a role that
/// `port` accepts.
#[derive(Debug)]
pub(super) struct ClientCertificateVerifier {
    pub(super) chain_verifier: CertificateChainVerifier,
    pub(super) cluster: Name,
    pub(super) port: ListenerPortKind,
}

impl ClientCertVerifier for ClientCertificateVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain_verifier.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // Verify the chain first, so that we never parse the identity in an untrusted certificate.
        let verified = self.chain_verifier.is_client(leaf, rest, now)?;
        let identity = identity_in(&self.cluster, leaf)?;
        if !self.port.takes(identity.role) {
            return Err(CertificateIdentityRejection::Role(identity, self.port.into_str()).into());
        }
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain_verifier.clients.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain_verifier.clients.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain_verifier.clients.supported_verify_schemes()
    }
}

/// Verifies server certificates. A certificate must be issued by the CA, and identify the expected member of this
/// cluster.
#[derive(Debug)]
pub(super) struct ServerCertificateVerifier {
    pub(super) chain_verifier: CertificateChainVerifier,
    pub(super) cluster: Name,
    pub(super) whom: ExpectedPeer,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerCertificateVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // Run the client verifier too, because it is the one that checks the revocation lists. A member's certificate
        // is also valid as a client certificate.
        self.chain_verifier.is_client(leaf, rest, now)?;
        self.chain_verifier.is_server(leaf, rest, now)?;
        let identity = identity_in(&self.cluster, leaf)?;
        let meant = match &self.whom {
            ExpectedPeer::Member(name) => identity.name == *name,
            ExpectedPeer::AnyMember => true,
        };
        if identity.role != AccessRole::Member || !meant {
            return Err(CertificateIdentityRejection::Server(identity, self.whom.clone()).into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not spoken here".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
