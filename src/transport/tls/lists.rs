//! Revocation lists: which of two is newer, and whether a trusted CA has signed one (docs/internals/decisions/0034).

use ring::digest::{Context, SHA256};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::OID_X509_EXT_ISSUER_DISTRIBUTION_POINT;
use x509_parser::prelude::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;

use super::material::{FILE_MAX, wall};
use super::verify::provider;
use vipd_api::proto::ListVersion;
use vipd_model::WallMs;

/// How many lists a member exchanges with the others. A cluster has one list for each CA, and two CAs during a rotation.
pub(super) const LISTS_MAX: usize = 16;

/// Why a list from another member is not used.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub enum ListError {
    #[error("it is over 1 MiB long")]
    TooLong,
    #[error("it is damaged")]
    Garbled,
    #[error("no CA in tls.ca has signed it")]
    Untrusted,
    #[error("it is no newer than the list in use")]
    NotNewer,
    #[error("{LISTS_MAX} other lists are in use already")]
    TooMany,
    #[error("TLS cannot use it: {0}")]
    Unusable(#[from] rustls::Error),
}

/// One revocation list. Its signature has not necessarily been verified.
#[derive(Clone, Debug)]
pub(super) struct List {
    pub(super) der: CertificateRevocationListDer<'static>,
    pub(super) version: ListVersion,
    pub(super) next_update: Option<WallMs>,
}

impl List {
    pub(super) fn parse(der: CertificateRevocationListDer<'static>) -> Result<Self, ListError> {
        if der.len() as u64 > FILE_MAX {
            return Err(ListError::TooLong);
        }
        let (_, list) = CertificateRevocationList::from_der(&der).map_err(|_| ListError::Garbled)?;
        // A CA may divide its certificates among several lists, which then name different distribution points.
        let part = list.tbs_cert_list.find_extension(&OID_X509_EXT_ISSUER_DISTRIBUTION_POINT);
        let version = ListVersion {
            id: fingerprint([list.issuer().as_raw(), part.map_or(&[], |extension| extension.value)]),
            number: list.crl_number().map(ToString::to_string).unwrap_or_default(),
            issued: wall(list.last_update().timestamp()).rfc3339(),
        };
        let next_update = list.next_update().map(|at| wall(at.timestamp()));
        Ok(Self { der, version, next_update })
    }

    /// Returns true if the list names one of `cas` as its issuer, and that CA has signed it. If two CAs have that name
    /// but different keys, the answer is false, because TLS would apply the list to both and refuse the other CA's
    /// certificates.
    pub(super) fn is_signed_by(&self, cas: &[CertificateDer<'_>]) -> bool {
        let Ok((_, list)) = CertificateRevocationList::from_der(&self.der) else { return false };
        let mut issuers = parsed(cas).filter(|ca| ca.subject().as_raw() == list.issuer().as_raw()).peekable();
        issuers.peek().is_some() && issuers.all(|ca| has_signed(&ca, &list))
    }
}

fn has_signed(ca: &X509Certificate<'_>, list: &CertificateRevocationList<'_>) -> bool {
    let key = &ca.public_key().subject_public_key.data;
    let signed = list.tbs_cert_list.as_ref();
    let algorithms = provider().signature_verification_algorithms.all;
    algorithms
        .iter()
        .any(|algorithm| algorithm.verify_signature(key, signed, &list.signature_value.data).is_ok())
}

/// The newest known list of each CA.
#[derive(Clone, Default, Debug)]
pub(super) struct Lists(Vec<List>);

impl Lists {
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &List> {
        self.0.iter()
    }

    pub(super) fn get(&self, id: &str) -> Option<&List> {
        self.0.iter().find(|list| list.version.id == id)
    }

    /// Returns true if a list of this version would be added, or would replace an older one.
    pub(super) fn lack(&self, version: &ListVersion) -> bool {
        self.get(&version.id).is_none_or(|known| age_order(version) > age_order(&known.version))
    }

    /// Adds `list`, unless a list of the same CA is at least as new.
    pub(super) fn insert(&mut self, list: List) {
        if self.lack(&list.version) {
            self.0.retain(|known| known.version.id != list.version.id);
            self.0.push(list);
        }
    }
}

/// The CRL number orders a CA's lists (RFC 5280, section 5.2.3). It has up to 20 bytes, so it is compared as decimal text.
fn age_order(version: &ListVersion) -> (usize, &str, &str) {
    (version.number.len(), &version.number, &version.issued)
}

/// Identifies a set of CAs by their names and keys. A CA that is renewed with the same key issues the same certificates,
/// so it counts as the same CA.
pub(super) fn fingerprint_of_cas(cas: &[CertificateDer<'_>]) -> String {
    let mut each: Vec<String> =
        parsed(cas).map(|ca| fingerprint([ca.subject().as_raw(), ca.public_key().raw])).collect();
    each.sort();
    each.dedup();
    fingerprint(each.iter().map(String::as_bytes))
}

fn parsed<'a>(all: &'a [CertificateDer<'_>]) -> impl Iterator<Item = X509Certificate<'a>> {
    all.iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1))
}

fn fingerprint<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> String {
    let mut hash = Context::new(&SHA256);
    parts.into_iter().for_each(|part| hash.update(part));
    hash.finish().as_ref().iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}
