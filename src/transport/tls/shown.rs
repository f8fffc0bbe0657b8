//! Parses certificates and revocation lists for display and for `vipctl certs`. This module does not verify them.

use std::collections::BTreeMap;

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;

use super::material::wall;
use super::pem::{self, PemError, PemObjectKind};
use vipd_model::WallMs;

/// The fields of a certificate, for display. The certificate has not been verified.
#[derive(Clone, Debug)]
pub struct CertificateDetails {
    pub is_ca: bool,
    /// The URIs among the subject alternative names. For a CA created by `vipctl certs init`, the URI has no path.
    pub uris: Vec<String>,
    pub subject: String,
    pub issuer: String,
    pub serial: String,
    pub serial_bytes: Vec<u8>,
    /// The public key, without the name of its algorithm.
    pub public_key: Vec<u8>,
    pub from: WallMs,
    pub until: WallMs,
}

/// Why a file's certificates or lists cannot be shown.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CertificateParseError {
    #[error(transparent)]
    Pem(#[from] PemError),
    #[error("has a certificate or a revocation list that is damaged")]
    Garbled,
}

/// Describes each certificate in a PEM file. Fails if there are none.
pub fn describe(pem: &[u8]) -> Result<Vec<CertificateDetails>, CertificateParseError> {
    let all: Vec<CertificateDer<'_>> = pem::read(pem, PemObjectKind::Certificate)?;
    all.iter().map(|der| of_one(der)).collect()
}

fn of_one(der: &[u8]) -> Result<CertificateDetails, CertificateParseError> {
    use x509_parser::extensions::GeneralName;
    let (_, certificate) = X509Certificate::from_der(der).map_err(|_| CertificateParseError::Garbled)?;
    let names = certificate.subject_alternative_name().ok().flatten();
    let names = names.map_or_default(|names| names.value.general_names.as_slice());
    let uris = names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some((*uri).to_owned()),
        _ => None,
    });
    Ok(CertificateDetails {
        is_ca: certificate.is_ca(),
        uris: uris.collect(),
        subject: certificate.subject().to_string(),
        issuer: certificate.issuer().to_string(),
        serial: certificate.raw_serial_as_string(),
        serial_bytes: certificate.raw_serial().to_vec(),
        public_key: certificate.public_key().subject_public_key.data.to_vec(),
        from: wall(certificate.validity().not_before.timestamp()),
        until: wall(certificate.validity().not_after.timestamp()),
    })
}

/// The fields of a revocation list, for display.
#[derive(Clone, Debug)]
pub struct CrlDetails {
    pub issuer: String,
    /// The serial numbers of the revoked certificates.
    pub serials: Vec<String>,
    /// The CRL number, if the list has one that fits.
    pub number: Option<u64>,
    pub from: WallMs,
    /// When the list is due to be replaced, according to its optional `nextUpdate` field.
    pub until: Option<WallMs>,
}

/// Describes each revocation list in a PEM file. Fails if there are none.
pub fn describe_lists(pem: &[u8]) -> Result<Vec<CrlDetails>, CertificateParseError> {
    let lists: Vec<CertificateRevocationListDer<'_>> = pem::read(pem, PemObjectKind::List)?;
    lists.iter().map(describe_list).collect()
}

pub(super) fn describe_list(
    der: &CertificateRevocationListDer<'_>,
) -> Result<CrlDetails, CertificateParseError> {
    let (_, list) = CertificateRevocationList::from_der(der).map_err(|_| CertificateParseError::Garbled)?;
    Ok(CrlDetails {
        issuer: list.issuer().to_string(),
        serials: list.iter_revoked_certificates().map(|one| one.raw_serial_as_string()).collect(),
        number: list.crl_number().and_then(|number| number.try_into().ok()),
        from: wall(list.last_update().timestamp()),
        until: list.next_update().map(|at| wall(at.timestamp())),
    })
}

/// A revoked certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CrlEntry {
    pub serial: Vec<u8>,
    pub at: WallMs,
}

/// Parses the revocation lists in a PEM file, and returns all of their entries.
pub fn revoked(pem: &[u8]) -> Result<Vec<CrlEntry>, CertificateParseError> {
    let mut all = Vec::new();
    let lists: Vec<CertificateRevocationListDer<'_>> = pem::read(pem, PemObjectKind::List)?;
    for der in &lists {
        // A merge of two lists can leave a whole one, followed by a part of the other.
        let Ok(([], list)) = CertificateRevocationList::from_der(der) else {
            return Err(CertificateParseError::Garbled);
        };
        all.extend(list.iter_revoked_certificates().map(|one| CrlEntry {
            serial: one.raw_serial().to_vec(),
            at: wall(one.revocation_date.timestamp()),
        }));
    }
    Ok(all)
}

/// Returns when the first CA in a PEM file should have issued its next list, or `None` if no list says so. The file may also
/// have earlier lists of a CA.
pub fn next_update(pem: &[u8]) -> Result<Option<WallMs>, CertificateParseError> {
    let mut by_issuer: BTreeMap<String, Option<WallMs>> = BTreeMap::new();
    for list in describe_lists(pem)? {
        let latest = by_issuer.entry(list.issuer).or_default();
        *latest = list.until.max(*latest);
    }
    Ok(by_issuer.into_values().flatten().min())
}
