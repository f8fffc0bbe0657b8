//! One revocation list: what it names, and which key has signed it (docs/internals/decisions/0034).

use std::ops::Range;
use std::sync::OnceLock;

use ring::digest::{Context, SHA256};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, TrustAnchor};
use webpki::{BorrowedCertRevocationList, CertRevocationList};
use x509_parser::asn1_rs::{Any, BitString};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::oid_registry::OID_X509_EXT_ISSUER_DISTRIBUTION_POINT;
use x509_parser::prelude::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::verify::verify_signature;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

use super::chain::parse_all;
use super::material::{FILE_MAX, wall};
use super::verify::provider;
use vipd_model::{WallMs, truncate};

/// Why a list is not used.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub enum CrlError {
    #[error("it is over 1 MiB long")]
    TooLong,
    #[error("it is damaged")]
    Garbled,
    #[error("its signature is not that of the CA which it names")]
    FalseSignature,
    #[error("TLS cannot use it: {0}")]
    Unusable(#[from] webpki::Error),
    #[error("no CA in tls.ca or tls.cert verifies its signature, which should be that of {0}")]
    Unverified(String),
}

/// One revocation list. Its signature has not necessarily been verified.
#[derive(Debug)]
pub(super) struct ParsedCrl {
    pub(super) der: CertificateRevocationListDer<'static>,
    pub(super) fingerprint: String,
    pub(super) version: CrlVersion,
    this_update: WallMs,
    pub(super) next_update: Option<WallMs>,
    /// The issuer's name, for messages.
    pub(super) issuer: String,
    /// The issuer's name as webpki compares it.
    issuer_name: Vec<u8>,
    /// The identifier of the key that has signed the list, according to the list itself.
    key_id: Option<Vec<u8>>,
    /// False if the signature's algorithm is one that TLS does not take for certificates, such as ECDSA with SHA-512. A failed
    /// verification then says nothing about the signer.
    pub(super) has_supported_algorithm: bool,
    /// Where `der` has the serial numbers. They are sorted, and without duplicates.
    serials: Box<[Range<u32>]>,
    /// A public key that has verified the signature. That takes milliseconds for a long list, so it is done only once.
    verified_by: OnceLock<Vec<u8>>,
}

/// Of two lists with the same id, the one with the higher number is newer.
#[derive(Debug)]
pub(super) struct CrlVersion {
    /// A fingerprint of the CA's name, and of the part of its certificates that the list covers.
    pub(super) id: String,
    /// The CRL number, in decimal.
    number: String,
    /// When the CA has issued the list (RFC 3339). It decides between equal numbers.
    issued: String,
}

impl ParsedCrl {
    pub(super) fn parse(der: CertificateRevocationListDer<'static>) -> Result<Self, CrlError> {
        if der.len() as u64 > FILE_MAX {
            return Err(CrlError::TooLong);
        }
        let (_, list) = CertificateRevocationList::from_der(&der).map_err(|_| CrlError::Garbled)?;
        // webpki refuses the kinds of lists whose entries mean something else, such as delta lists.
        let entries = BorrowedCertRevocationList::from_der(&der)?;
        let serials = entries.into_iter().map(|entry| entry.map(|entry| entry.serial_number));
        let mut serials: Vec<&[u8]> = serials.collect::<Result<_, _>>()?;
        serials.sort_unstable();
        serials.dedup();
        let serials = serials.into_iter().map(|serial| place_in(&der, serial)).collect();
        Ok(Self {
            fingerprint: fingerprint([der.as_ref()]),
            version: version(&list),
            this_update: wall(list.last_update().timestamp()),
            next_update: list.next_update().map(|at| wall(at.timestamp())),
            issuer: truncate(&list.issuer().to_string()),
            issuer_name: CertRevocationList::from(entries).issuer().to_vec(),
            key_id: authority_key_id(&list),
            has_supported_algorithm: SignedCrlParts::split(&der)
                .ok_or(CrlError::Garbled)?
                .has_supported_algorithm(),
            serials,
            verified_by: OnceLock::new(),
            der,
        })
    }

    /// Returns the serial numbers in ascending order.
    pub(super) fn serials(&self) -> impl Iterator<Item = &[u8]> {
        self.serials.iter().map(|place| self.serial_at(place))
    }

    fn serial_at(&self, place: &Range<u32>) -> &[u8] {
        self.der.get(place.start as usize..place.end as usize).unwrap_or_default()
    }

    pub(super) fn has_serial(&self, serial: &[u8]) -> bool {
        self.serials.binary_search_by(|place| self.serial_at(place).cmp(serial)).is_ok()
    }

    /// Returns true if the list has the issuer's name and the serial number of `certificate`. Two CAs can have the same name, so
    /// that alone does not revoke the certificate.
    pub(super) fn names(&self, certificate: &webpki::Cert<'_>) -> bool {
        certificate.issuer() == self.issuer_name && self.has_serial(certificate.serial())
    }

    pub(super) fn is_older_than(&self, certificate: &webpki::Cert<'_>) -> bool {
        let der = certificate.der();
        X509Certificate::from_der(&der)
            .is_ok_and(|(_, parsed)| self.this_update < wall(parsed.validity().not_before.timestamp()))
    }

    /// `key` is a SubjectPublicKeyInfo in DER.
    pub(super) fn is_signed_by(&self, key: &[u8]) -> bool {
        if self.verified_by.get().is_some_and(|known| known == key) {
            return true;
        }
        let Ok((_, parsed_key)) = SubjectPublicKeyInfo::from_der(key) else { return false };
        let is_verified =
            SignedCrlParts::split(&self.der).is_some_and(|signed| signed.is_verified_by(&parsed_key));
        if is_verified {
            self.verified_by.get_or_init(|| key.to_vec());
        }
        is_verified
    }

    /// Returns whether the list names the key of `ca` as its signer, or `None` if one of the two lacks a key identifier.
    pub(super) fn names_key_of(&self, ca: &CrlIssuerCa) -> Option<bool> {
        Some(self.key_id.as_ref()? == ca.key_id.as_ref()?)
    }

    /// Returns those of `cas` that have the name of the list's issuer.
    fn namesakes<'a>(&self, cas: &'a [CrlIssuerCa]) -> impl Iterator<Item = &'a CrlIssuerCa> {
        cas.iter().filter(|ca| ca.name == self.issuer_name)
    }

    /// Finds out which of `cas` has signed the list.
    pub(super) fn signer(&self, cas: &[CrlIssuerCa]) -> CrlSigner {
        let id = |key: &[u8]| fingerprint([&self.issuer_name[..], key]);
        if let Some(ca) = self.namesakes(cas).find(|ca| self.is_signed_by(&ca.key)) {
            return CrlSigner::Verified(id(&ca.key));
        }
        CrlSigner::Unverified(match &self.key_id {
            Some(key_id) => id(key_id),
            // Only the signature tells whom the list applies to, and nothing shows that another list has the same signer.
            None if self.has_supported_algorithm => self.fingerprint.clone(),
            // All such lists of one name apply to the same certificates.
            None => id(&[]),
        })
    }

    /// Returns true if the list names the key of one of `cas`, and that key has certainly not signed it.
    pub(super) fn has_false_signature(&self, cas: &[CrlIssuerCa]) -> bool {
        self.has_supported_algorithm
            && self.namesakes(cas).any(|ca| self.names_key_of(ca) == Some(true))
            && !self.signer(cas).is_verified()
    }

    /// Returns a warning about a list in `tls.crl` that none of `cas` verifies, unless it is plainly another CA's.
    pub(super) fn doubt(&self, cas: &[CrlIssuerCa]) -> Option<String> {
        if self.signer(cas).is_verified() {
            return None;
        }
        let (cause, remedy) = if !self.has_supported_algorithm {
            (
                "vipd does not support its signature algorithm",
                "Have the CA sign it with SHA-256 or SHA-384, and for RSA-PSS with a salt as long as the digest",
            )
        } else if self.namesakes(cas).any(|ca| self.names_key_of(ca).is_none()) {
            (
                "it is damaged, or another key with that name has signed it",
                "Copy the list again, or have the CA add its key identifier",
            )
        } else {
            return None;
        };
        Some(format!(
            "a revocation list of \"{}\" in tls.crl cannot be verified: {cause}. This member refuses the certificates on it, but \
             cannot pass it on to the others. {remedy}",
            self.issuer
        ))
    }

    /// The CRL number orders a CA's lists (RFC 5280, section 5.2.3). It has up to 20 bytes, so it is compared as decimal text.
    pub(super) fn age_order(&self) -> (usize, &str, &str) {
        (self.version.number.len(), &self.version.number, &self.version.issued)
    }
}

/// `part` is a slice of `der`, whose length is at most [`FILE_MAX`].
fn place_in(der: &[u8], part: &[u8]) -> Range<u32> {
    let start = part.as_ptr().addr() - der.as_ptr().addr();
    start as u32..(start + part.len()) as u32
}

/// The three parts of a list (RFC 5280, section 5.1). Finding them takes no parsing of the entries.
struct SignedCrlParts<'a> {
    content: &'a [u8],
    algorithm: AlgorithmIdentifier<'a>,
    /// The algorithm as webpki compares it.
    algorithm_id: &'a [u8],
    signature: BitString<'a>,
}

impl<'a> SignedCrlParts<'a> {
    fn split(der: &'a [u8]) -> Option<Self> {
        let parts = Any::from_der(der).ok()?.1.data;
        let (after_content, _) = Any::from_der(parts).ok()?;
        let (after_algorithm, algorithm) = AlgorithmIdentifier::from_der(after_content).ok()?;
        Some(Self {
            content: parts.strip_suffix(after_content)?,
            algorithm,
            algorithm_id: Any::from_der(after_content).ok()?.1.data,
            signature: BitString::from_der(after_algorithm).ok()?.1,
        })
    }

    fn has_supported_algorithm(&self) -> bool {
        let supported = provider().signature_verification_algorithms.all;
        supported.iter().any(|algorithm| algorithm.signature_alg_id().as_ref() == self.algorithm_id)
    }

    fn is_verified_by(&self, key: &SubjectPublicKeyInfo<'_>) -> bool {
        verify_signature(key, &self.algorithm, &self.signature, self.content).is_ok()
    }
}

fn version(list: &CertificateRevocationList<'_>) -> CrlVersion {
    // A CA may divide its certificates among several lists, which then name different distribution points.
    let part = list.tbs_cert_list.find_extension(&OID_X509_EXT_ISSUER_DISTRIBUTION_POINT);
    CrlVersion {
        id: fingerprint([list.issuer().as_raw(), part.map_or(&[], |extension| extension.value)]),
        number: list.crl_number().map_or_default(ToString::to_string),
        issued: wall(list.last_update().timestamp()).rfc3339(),
    }
}

fn authority_key_id(list: &CertificateRevocationList<'_>) -> Option<Vec<u8>> {
    list.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => {
            Some(authority.key_identifier.as_ref()?.0.to_vec())
        }
        _ => None,
    })
}

/// Identifies the name and the key of the CA that has signed a list.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum CrlSigner {
    Verified(String),
    /// The member lacks that CA's certificate, which a client may show in its chain, or cannot check the signature.
    Unverified(String),
}

impl CrlSigner {
    pub(super) fn is_verified(&self) -> bool {
        matches!(self, Self::Verified(_))
    }
}

/// A CA that may have signed a list.
#[derive(Clone, Debug)]
pub(super) struct CrlIssuerCa {
    /// As webpki compares it.
    name: Vec<u8>,
    /// A SubjectPublicKeyInfo in DER.
    pub(super) key: Vec<u8>,
    key_id: Option<Vec<u8>>,
}

impl CrlIssuerCa {
    pub(super) fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let key_id = certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        });
        let name = webpki::anchor_from_trusted_cert(der).ok()?.subject.to_vec();
        Some(Self { name, key: certificate.public_key().raw.to_vec(), key_id })
    }

    /// Describes a CA whose signature webpki has verified in a client's chain.
    pub(super) fn of_intermediate(certificate: &webpki::Cert<'_>) -> Self {
        Self::parse(&certificate.der()).unwrap_or_else(|| {
            Self::without_key_id(certificate.subject(), &certificate.subject_public_key_info())
        })
    }

    /// A trust anchor has no key identifier, so that is taken from the same CA in `cas`.
    pub(super) fn of_anchor(anchor: &TrustAnchor<'_>, cas: &[Self]) -> Self {
        let root = Self::without_key_id(&anchor.subject, &webpki::spki_for_anchor(anchor));
        cas.iter().find(|ca| ca.name == root.name && ca.key == root.key).cloned().unwrap_or(root)
    }

    fn without_key_id(name: &[u8], key: &[u8]) -> Self {
        Self { name: name.to_vec(), key: key.to_vec(), key_id: None }
    }
}

/// Identifies a set of CAs by their names and keys. A CA that is renewed with the same key issues the same certificates,
/// so it counts as the same CA.
pub(super) fn fingerprint_of_cas(cas: &[CertificateDer<'_>]) -> String {
    let mut each: Vec<String> =
        parse_all(cas).iter().map(|ca| fingerprint([ca.subject().as_raw(), ca.public_key().raw])).collect();
    each.sort();
    each.dedup();
    fingerprint(each.iter().map(String::as_bytes))
}

pub(super) fn fingerprint<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> String {
    let mut hash = Context::new(&SHA256);
    parts.into_iter().for_each(|part| hash.update(part));
    hash.finish().as_ref().iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}
