//! One revocation list: what it names, and which key has signed it (docs/internals/decisions/0034).

use std::sync::OnceLock;

use ring::digest::{Context, SHA256};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use webpki::{BorrowedCertRevocationList, CertRevocationList};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::oid_registry::OID_X509_EXT_ISSUER_DISTRIBUTION_POINT;
use x509_parser::prelude::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::chain::parse_all;
use super::material::{FILE_MAX, wall};
use vipd_model::{WallMs, truncate};

/// Why a list is not used.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub enum ListError {
    #[error("it is over 1 MiB long")]
    TooLong,
    #[error("it is damaged")]
    Garbled,
    #[error("its signature is not that of the CA which it names")]
    FalseSignature,
    #[error("TLS cannot use it: {0}")]
    Unusable(#[from] webpki::Error),
    #[error("its CA, {0}, is neither in tls.ca nor in tls.cert")]
    Unverified(String),
}

/// One revocation list. Its signature has not necessarily been verified.
#[derive(Debug)]
pub(super) struct List {
    pub(super) der: CertificateRevocationListDer<'static>,
    pub(super) fingerprint: String,
    pub(super) version: ListVersion,
    pub(super) next_update: Option<WallMs>,
    /// The issuer's name, for messages.
    pub(super) issuer: String,
    /// The issuer's name as webpki compares it.
    issuer_name: Vec<u8>,
    /// The identifier of the key that has signed the list, according to the list itself.
    key_id: Option<Vec<u8>>,
    /// Sorted, and without duplicates.
    serials: Vec<Box<[u8]>>,
    /// A public key that has verified the signature. That takes milliseconds for a long list, so it is done only once.
    verified_by: OnceLock<Vec<u8>>,
}

/// Of two lists with the same id, the one with the higher number is newer.
#[derive(Debug)]
pub(super) struct ListVersion {
    /// A fingerprint of the CA's name, and of the part of its certificates that the list covers.
    pub(super) id: String,
    /// The CRL number, in decimal.
    number: String,
    /// When the CA has issued the list (RFC 3339). It decides between equal numbers.
    issued: String,
}

impl List {
    pub(super) fn parse(der: CertificateRevocationListDer<'static>) -> Result<Self, ListError> {
        if der.len() as u64 > FILE_MAX {
            return Err(ListError::TooLong);
        }
        let (_, list) = CertificateRevocationList::from_der(&der).map_err(|_| ListError::Garbled)?;
        // webpki refuses the kinds of lists whose entries mean something else, such as delta lists.
        let entries = BorrowedCertRevocationList::from_der(&der)?;
        let serials = entries.into_iter().map(|entry| entry.map(|entry| Box::from(entry.serial_number)));
        let mut serials: Vec<Box<[u8]>> = serials.collect::<Result<_, _>>()?;
        serials.sort_unstable();
        serials.dedup();
        Ok(Self {
            fingerprint: fingerprint([der.as_ref()]),
            version: version(&list),
            next_update: list.next_update().map(|at| wall(at.timestamp())),
            issuer: truncate(&list.issuer().to_string()),
            issuer_name: CertRevocationList::from(entries).issuer().to_vec(),
            key_id: authority_key_id(&list),
            serials,
            verified_by: OnceLock::new(),
            der,
        })
    }

    pub(super) fn serials(&self) -> impl Iterator<Item = &[u8]> {
        self.serials.iter().map(AsRef::as_ref)
    }

    /// Returns true if the list has the issuer's name and the serial number of `certificate`. Two CAs can have the same name, so
    /// the list revokes the certificate only if the same key has signed both.
    pub(super) fn names(&self, certificate: &webpki::Cert<'_>) -> bool {
        certificate.issuer() == self.issuer_name
            && self.serials.binary_search_by(|serial| serial.as_ref().cmp(certificate.serial())).is_ok()
    }

    /// `key` is a SubjectPublicKeyInfo in DER.
    pub(super) fn is_signed_by(&self, key: &[u8]) -> bool {
        if self.verified_by.get().is_some_and(|known| known == key) {
            return true;
        }
        let Ok((_, list)) = CertificateRevocationList::from_der(&self.der) else { return false };
        let Ok((_, parsed_key)) = SubjectPublicKeyInfo::from_der(key) else { return false };
        let is_verified = list.verify_signature(&parsed_key).is_ok();
        if is_verified {
            self.verified_by.get_or_init(|| key.to_vec());
        }
        is_verified
    }

    /// Returns true if the list comes from `issuer`, which a client has shown in its chain. The key's identifier is enough, because
    /// only the operator can add a list without a verified signature, and a damaged signature must not admit anybody.
    pub(super) fn is_of_intermediate(&self, issuer: &webpki::Cert<'_>) -> bool {
        Ca::parse(&issuer.der()).is_some_and(|ca| self.names_key_of(&ca))
            || self.is_signed_by(&issuer.subject_public_key_info())
    }

    fn names_key_of(&self, ca: &Ca) -> bool {
        self.key_id.is_some() && ca.key_id == self.key_id && ca.name == self.issuer_name
    }

    /// Finds out which of `cas` has signed the list.
    pub(super) fn signer(&self, cas: &[Ca]) -> Signer {
        let id = |key: &[u8]| fingerprint([&self.issuer_name[..], key]);
        match cas.iter().find(|ca| ca.name == self.issuer_name && self.is_signed_by(&ca.key)) {
            Some(ca) => Signer::Verified(id(&ca.key)),
            // Without the key's identifier, nothing shows that another list has the same signer.
            None => Signer::Unverified(self.key_id.as_deref().map_or_else(|| self.fingerprint.clone(), id)),
        }
    }

    /// Returns true if the list names the key of one of `cas`, and that key has not signed it.
    pub(super) fn has_false_signature(&self, cas: &[Ca]) -> bool {
        cas.iter().any(|ca| self.names_key_of(ca)) && !self.signer(cas).is_verified()
    }

    /// The CRL number orders a CA's lists (RFC 5280, section 5.2.3). It has up to 20 bytes, so it is compared as decimal text.
    pub(super) fn age_order(&self) -> (usize, &str, &str) {
        (self.version.number.len(), &self.version.number, &self.version.issued)
    }
}

fn version(list: &CertificateRevocationList<'_>) -> ListVersion {
    // A CA may divide its certificates among several lists, which then name different distribution points.
    let part = list.tbs_cert_list.find_extension(&OID_X509_EXT_ISSUER_DISTRIBUTION_POINT);
    ListVersion {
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
pub(super) enum Signer {
    Verified(String),
    /// The member lacks that CA's certificate, but a client may show it in its chain.
    Unverified(String),
}

impl Signer {
    pub(super) fn is_verified(&self) -> bool {
        matches!(self, Self::Verified(_))
    }
}

/// A CA whose lists a member can verify.
#[derive(Debug)]
pub(super) struct Ca {
    /// As webpki compares it.
    name: Vec<u8>,
    /// A SubjectPublicKeyInfo in DER.
    key: Vec<u8>,
    key_id: Option<Vec<u8>>,
}

impl Ca {
    pub(super) fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let key_id = certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        });
        let name = webpki::anchor_from_trusted_cert(der).ok()?.subject.to_vec();
        Some(Self { name, key: certificate.public_key().raw.to_vec(), key_id })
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
