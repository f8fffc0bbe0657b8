//! Explains why rustls rejected a certificate chain. rustls's own errors identify neither the offending certificate nor
//! the algorithm.

use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::objects::{oid_registry, oid2sn};
use x509_parser::oid_registry::Oid;
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::PublicKey;

use super::identity::AccessRole;

/// The object identifiers of the algorithms and curves that `ring` can verify (RFC 5480, 5758, 8017 and 8410).
const ED25519: &str = "1.3.101.112";
const RSA: &str = "1.2.840.113549.1.1.1";
const P256: &str = "1.2.840.10045.3.1.7";
const P384: &str = "1.3.132.0.34";
const SIGNATURES: [&str; 7] = [
    ED25519,
    "1.2.840.10045.4.3.2",   // ECDSA with SHA-256
    "1.2.840.10045.4.3.3",   // ECDSA with SHA-384
    "1.2.840.113549.1.1.10", // RSASSA-PSS
    "1.2.840.113549.1.1.11", // RSA with SHA-256
    "1.2.840.113549.1.1.12", // RSA with SHA-384
    "1.2.840.113549.1.1.13", // RSA with SHA-512
];
const RSA_BITS_MIN: usize = 2048;
/// The largest RSA key size that `ring` can sign with. For verification, it also accepts larger keys.
const RSA_BITS_MAX_OWN: usize = 4096;
const RSA_BITS_MAX_CA: usize = 8192;

/// What is wrong with one certificate of a chain.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CertificateFlaw {
    #[error("the key of \"{subject}\" is {kind}, which vipd does not support")]
    Key { subject: String, kind: String },
    #[error("\"{subject}\" is signed with {algorithm}, which vipd does not support")]
    Signature { subject: String, algorithm: String },
    #[error("\"{subject}\" is for another purpose: its extended key usage lacks {usage}")]
    Usage { subject: String, usage: &'static str },
    #[error("\"{subject}\" has issued a certificate, but is not a CA (basicConstraints)")]
    NotCa { subject: String },
    #[error("it is of another CA, or an intermediate certificate is missing: neither file has \"{issuer}\"")]
    NoIssuer { issuer: String },
}

impl CertificateFlaw {
    /// Returns advice on how to fix this flaw.
    pub(super) fn next(&self) -> &'static str {
        match self {
            CertificateFlaw::Key { .. } => {
                "use ECDSA on the named curve P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits, for this \
                 certificate and for its CAs"
            }
            CertificateFlaw::Signature { .. } => "have the CA sign that certificate with SHA-256 or SHA-384",
            CertificateFlaw::Usage { .. } => {
                "have it issued for client and server authentication (clientAuth and serverAuth); operators and viewers \
                 need only clientAuth"
            }
            CertificateFlaw::NotCa { .. } => {
                "have the certificate issued by a CA, whose own certificate says CA:TRUE"
            }
            CertificateFlaw::NoIssuer { .. } => {
                "if that is an intermediate CA, append its certificate to tls.cert; if it is the root CA, put it into \
                 tls.ca; vipctl certs show names each certificate's issuer"
            }
        }
    }
}

/// Follows the issuers from the first certificate in `chain` up to one of `roots`, and returns the first flaw found.
pub(super) fn flaw(
    role: AccessRole,
    chain: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
) -> Option<CertificateFlaw> {
    let chain = parse_all(chain);
    let roots = parse_all(roots);
    let mut current = chain.first()?;
    // Limit the steps to the chain's length, because certificates may name each other as issuers in a cycle.
    for _ in &chain {
        if let Some(flaw) = signature_flaw(current).or_else(|| usage_flaw(role, current)) {
            return Some(flaw);
        }
        let is_issuer = |other: &&X509Certificate<'_>| other.subject().as_raw() == current.issuer().as_raw();
        if let Some(root) = roots.iter().find(is_issuer) {
            return key_flaw(root, RSA_BITS_MAX_CA);
        }
        if is_issuer(&current) {
            // The chain ends in an untrusted self-signed root. The error from rustls is clear enough for that case.
            return None;
        }
        let Some(issuer) = chain.iter().find(is_issuer) else {
            return Some(CertificateFlaw::NoIssuer { issuer: current.issuer().to_string() });
        };
        if !issuer.is_ca() {
            return Some(CertificateFlaw::NotCa { subject: issuer.subject().to_string() });
        }
        if let Some(flaw) = key_flaw(issuer, RSA_BITS_MAX_CA) {
            return Some(flaw);
        }
        current = issuer;
    }
    None
}

/// Returns the flaw, if any, that prevents vipd from signing with the leaf certificate's key. The leaf is the first
/// non-CA certificate in `chain`.
pub(super) fn own_key_flaw(chain: &[CertificateDer<'_>]) -> Option<CertificateFlaw> {
    key_flaw(parse_all(chain).iter().find(|certificate| !certificate.is_ca())?, RSA_BITS_MAX_OWN)
}

/// Leaves out the certificates that cannot be parsed.
pub(super) fn parse_all<'a>(all: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    all.iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1)).collect()
}

fn key_flaw(certificate: &X509Certificate<'_>, rsa_bits_max: usize) -> Option<CertificateFlaw> {
    let key = certificate.public_key();
    let algorithm = &key.algorithm.algorithm;
    let kind = match key.parsed() {
        Ok(PublicKey::RSA(rsa)) if algorithm.to_id_string() == RSA => {
            let bits = rsa.modulus.iter().skip_while(|byte| **byte == 0).count() * 8;
            if (RSA_BITS_MIN..=rsa_bits_max).contains(&bits) {
                return None;
            }
            format!("RSA with {bits} bits")
        }
        Ok(PublicKey::EC(_)) => match key.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok())
        {
            Some(curve) if [P256, P384].contains(&curve.to_id_string().as_str()) => return None,
            Some(curve) => format!("on the curve {}", name_of(&curve)),
            None => "on a curve with explicit parameters".to_owned(),
        },
        _ if algorithm.to_id_string() == ED25519 => return None,
        _ => format!("of the type {}", name_of(algorithm)),
    };
    Some(CertificateFlaw::Key { subject: certificate.subject().to_string(), kind })
}

fn signature_flaw(certificate: &X509Certificate<'_>) -> Option<CertificateFlaw> {
    let algorithm = &certificate.signature_algorithm.algorithm;
    (!SIGNATURES.contains(&algorithm.to_id_string().as_str())).then(|| CertificateFlaw::Signature {
        subject: certificate.subject().to_string(),
        algorithm: name_of(algorithm),
    })
}

/// Checks the extended key usage for `role`. A certificate without that extension is valid for every purpose. On an
/// intermediate CA, the extension also limits the certificates below it.
fn usage_flaw(role: AccessRole, certificate: &X509Certificate<'_>) -> Option<CertificateFlaw> {
    let allowed = certificate.extended_key_usage().ok()??.value;
    let usage = match (allowed.client_auth, allowed.server_auth || role != AccessRole::Member) {
        (true, true) => return None,
        (true, false) => "serverAuth",
        (false, true) => "clientAuth",
        (false, false) => "clientAuth and serverAuth",
    };
    Some(CertificateFlaw::Usage { subject: certificate.subject().to_string(), usage })
}

fn name_of(oid: &Oid<'_>) -> String {
    let id = oid.to_id_string();
    let name = match id.as_str() {
        "1.3.132.0.35" => "P-521 (secp521r1)",
        "1.3.132.0.10" => "secp256k1",
        "1.2.840.10045.4.1" => "ECDSA and SHA-1",
        "1.2.840.10045.4.3.4" => "ECDSA and SHA-512",
        "1.2.840.113549.1.1.5" => "RSA and SHA-1",
        _ if id.starts_with("1.3.36.3.3.2.8.1.1.") => "brainpool",
        _ => oid2sn(oid, oid_registry()).unwrap_or(&id),
    };
    name.to_owned()
}
