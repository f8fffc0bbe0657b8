//! Reads the TLS files, and checks that they are consistent with each other before any of them is used.

use std::fs::File;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

use super::chain::{CertificateFlaw, flaw, own_key_flaw, parse_all};
use super::error::{CertificateRejection, TlsLoadError, find_rejection};
use super::expiry::CertificateLifetime;
use super::identity::{CertificateIdentity, CertificateIdentityError};
use super::lists::{CrlError, CrlIssuerCa, ParsedCrl, fingerprint_of_cas};
use super::pem::{self, PemObjectKind};
use super::revocations::CrlStore;
use super::verify::{CertificateChainVerifier, provider};
use vipd_config::{TlsConfig, key_exposure};
use vipd_model::WallMs;

/// The maximum size of a TLS file. A chain of ten certificates takes 20 KiB.
pub(super) const FILE_MAX: u64 = 1 << 20;

/// The paths of the TLS files: the CA certificates, our own certificate and key, and the revocation lists.
#[derive(Clone, Debug)]
pub struct TlsFilePaths {
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
    pub crl: Option<PathBuf>,
}

/// The version of each TLS file. A missing file is `None`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct TlsFileVersions(Vec<Option<vipd_config::file::FileVersion>>);

impl TlsFilePaths {
    /// Returns the configured paths, or `None` if TLS is disabled (`tls.insecure`).
    pub fn of(tls: &TlsConfig) -> Option<Self> {
        Some(Self {
            ca: tls.ca.clone()?,
            cert: tls.cert.clone()?,
            key: tls.key.clone()?,
            crl: tls.crl.clone(),
        })
    }

    /// A value that changes when one of the files is written or replaced.
    pub(super) fn version(&self) -> TlsFileVersions {
        TlsFileVersions(self.paths().map(vipd_config::file::FileVersion::of).collect())
    }

    pub fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.ca, &self.cert, &self.key].into_iter().chain(&self.crl)
    }
}

/// A certificate, with its matching private key and the CA that issued it.
#[derive(Clone, Debug)]
pub struct TlsMaterial {
    pub identity: CertificateIdentity,
    pub(super) serial: String,
    /// All certificates of the chain are valid from this time until `until`.
    pub from: WallMs,
    pub until: WallMs,
    /// The lifetime of the CA in `tls.ca` that has issued the chain.
    pub ca: Option<CertificateLifetime>,
    /// Identifies the CAs in `tls.ca`.
    pub(super) trusted_cas: String,
    pub(super) chain_verifier: CertificateChainVerifier,
    pub(super) key: Arc<CertifiedKey>,
}

impl TlsMaterial {
    /// Reads the files. A certificate that is not valid yet is accepted, because a clock may be behind. An expired one
    /// is refused.
    pub fn read(files: &TlsFilePaths, now: WallMs) -> Result<Self, TlsLoadError> {
        let cas = certificates("tls.ca", &files.ca)?;
        let roots = trust(&cas).map_err(|source| TlsLoadError::Root { path: files.ca.clone(), source })?;
        let mut chain = certificates("tls.cert", &files.cert)?;
        let key = signing_key(files, &chain)?;
        put_own_first(&mut chain, &key);
        let nobody = |source| TlsLoadError::Nobody { path: files.cert.clone(), source };
        let leaf = chain.first().ok_or_else(|| nobody(CertificateIdentityError::Garbled))?;
        // Refuse a CA certificate here, because TLS never accepts one from a peer. Users can easily configure one by
        // mistake, because `openssl req -x509` creates a self-signed CA certificate.
        if is_ca(leaf) {
            return Err(TlsLoadError::Ca { path: files.cert.clone() });
        }
        let identity = CertificateIdentity::of_certificate(leaf).map_err(nobody)?;
        let (_, parsed) =
            X509Certificate::from_der(leaf).map_err(|_| nobody(CertificateIdentityError::Garbled))?;
        let serial = parsed.raw_serial_as_string();
        let (from, until) = validity(&chain).map_err(nobody)?;
        if now >= until {
            return Err(expired(&files.cert, &chain, until, now));
        }
        let key = CertifiedKey::new(chain, key);
        match key.keys_match() {
            Ok(()) => {}
            Err(rustls::Error::InconsistentKeys(_)) => {
                return Err(TlsLoadError::Mismatch { key: files.key.clone(), cert: files.cert.clone() });
            }
            Err(error) => return Err(error.into()),
        }
        let intermediates = key.cert.iter().filter(|der| is_ca(der));
        let signers: Vec<CrlIssuerCa> =
            cas.iter().chain(intermediates).filter_map(CrlIssuerCa::parse).collect();
        let lists = match &files.crl {
            Some(path) => read_lists(path, &signers)?,
            None => Vec::new(),
        };
        let chain_verifier = CertificateChainVerifier::new(Arc::new(roots), CrlStore::new(signers, lists))?;
        chain_verifier
            .check(identity.role, &key.cert, now.max(from))
            .map_err(|error| unfit(files, &error, flaw(identity.role, &key.cert, &cas)))?;
        Ok(Self {
            ca: issuer_lifetime(&key.cert, &cas),
            trusted_cas: fingerprint_of_cas(&cas),
            key: Arc::new(key),
            identity,
            serial,
            from,
            until,
            chain_verifier,
        })
    }

    pub(super) fn revocations(&self) -> &CrlStore {
        &self.chain_verifier.revocations
    }

    /// Adds lists that do not come from `tls.crl`. Returns true if one of them was news. They may revoke the own certificate.
    pub(super) fn add_lists(&mut self, lists: impl IntoIterator<Item = Arc<ParsedCrl>>) -> bool {
        Arc::make_mut(&mut self.chain_verifier.revocations).add(lists)
    }

    pub(super) fn prune_lists(&mut self) {
        Arc::make_mut(&mut self.chain_verifier.revocations).prune();
    }

    /// Fails if the own certificate is revoked, because every other member would refuse it.
    pub(super) fn refuse_own_revocation(&self, files: &TlsFilePaths) -> Result<(), TlsLoadError> {
        self.chain_verifier.verify(&self.key.cert, self.until).map_err(|error| unfit(files, &error, None))
    }
}

fn open(key: &'static str, path: &Path) -> Result<File, TlsLoadError> {
    File::open(path).map_err(|source| TlsLoadError::Unreadable { key, path: path.to_owned(), source })
}

fn read(key: &'static str, path: &Path, file: File) -> Result<Vec<u8>, TlsLoadError> {
    vipd_config::file::read_at_most(file, FILE_MAX).map_err(|source| match source.kind() {
        std::io::ErrorKind::FileTooLarge => TlsLoadError::TooLong { key, path: path.to_owned() },
        _ => TlsLoadError::Unreadable { key, path: path.to_owned(), source },
    })
}

/// Reads all objects of the `wanted` kind from a PEM file. Fails if there are none.
fn objects<T: PemObject>(
    key: &'static str,
    path: &Path,
    wanted: PemObjectKind,
) -> Result<Vec<T>, TlsLoadError> {
    let bytes = read(key, path, open(key, path)?)?;
    pem::read(&bytes, wanted).map_err(|source| TlsLoadError::Pem { key, path: path.to_owned(), source })
}

fn certificates(key: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsLoadError> {
    objects(key, path, PemObjectKind::Certificate)
}

fn trust(cas: &[CertificateDer<'_>]) -> Result<RootCertStore, rustls::Error> {
    let mut roots = RootCertStore::empty();
    for certificate in cas {
        roots.add(certificate.clone())?;
    }
    Ok(roots)
}

/// Reads the revocation lists in `tls.crl`. A list need not come from one of `cas`, because an operator's chain may have its CA.
fn read_lists(path: &Path, cas: &[CrlIssuerCa]) -> Result<Vec<Arc<ParsedCrl>>, TlsLoadError> {
    let mut lists = Vec::new();
    for der in objects::<CertificateRevocationListDer<'static>>("tls.crl", path, PemObjectKind::List)? {
        let list =
            ParsedCrl::parse(der).map_err(|source| TlsLoadError::List { path: path.to_owned(), source })?;
        if list.has_false_signature(cas) {
            return Err(TlsLoadError::List { path: path.to_owned(), source: CrlError::FalseSignature });
        }
        lists.push(Arc::new(list));
    }
    Ok(lists)
}

/// Builds the error that explains why every member would reject this certificate.
fn unfit(files: &TlsFilePaths, error: &rustls::Error, flaw: Option<CertificateFlaw>) -> TlsLoadError {
    use rustls::CertificateError::{BadSignature, UnknownIssuer};
    let path = files.cert.clone();
    match flaw {
        Some(flaw @ CertificateFlaw::NoIssuer { .. }) => {
            return TlsLoadError::Unchained { path, ca: files.ca.clone(), flaw };
        }
        Some(flaw) => return TlsLoadError::Flawed { path, flaw },
        None => {}
    }
    let why = match find_rejection(error) {
        Some(CertificateRejection::ByUs(why)) => why,
        Some(CertificateRejection::ByPeer(why)) => why.to_owned(),
        None => error.to_string(),
    };
    match error {
        rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            TlsLoadError::NotOfTheCa { path, ca: files.ca.clone(), why }
        }
        _ => TlsLoadError::Refused { path, why },
    }
}

/// Reads the private key. Checks the permissions on the open file handle instead of the path, because the file could be
/// replaced between the check and the read.
fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsLoadError> {
    let file = open("tls.key", path)?;
    let meta = file.metadata();
    let meta =
        meta.map_err(|source| TlsLoadError::Unreadable { key: "tls.key", path: path.to_owned(), source })?;
    let bytes = read("tls.key", path, file)?;
    let unread = |source| TlsLoadError::Pem { key: "tls.key", path: path.to_owned(), source };
    let key = pem::private_key(&bytes);
    let has_key = !key.as_ref().is_err_and(|error| error.is_absent);
    if !has_key && pem::certificates(&bytes).is_ok() {
        return Err(TlsLoadError::Swapped { path: path.to_owned() });
    }
    let mode = meta.permissions().mode() & 0o7777;
    if has_key && let Some(who) = key_exposure(mode) {
        return Err(TlsLoadError::Exposed { path: path.to_owned(), mode, who });
    }
    key.map_err(unread)
}

/// Loads the private key. If `ring` does not support the key, the error includes the key type, which is taken from the
/// certificate.
fn signing_key(
    files: &TlsFilePaths,
    chain: &[CertificateDer<'_>],
) -> Result<Arc<dyn SigningKey>, TlsLoadError> {
    provider().key_provider.load_private_key(read_key(&files.key)?).map_err(|_| match own_key_flaw(chain) {
        Some(flaw) => TlsLoadError::Flawed { path: files.cert.clone(), flaw },
        None => TlsLoadError::KeyKind { path: files.key.clone() },
    })
}

/// Moves our own certificate to the front of `chain`, as TLS requires. This is needed because many CAs deliver chains
/// with the root first. The order of the remaining certificates does not matter.
fn put_own_first(chain: &mut [CertificateDer<'static>], key: &Arc<dyn SigningKey>) {
    if let Some(own) = chain
        .iter()
        .position(|der| matches_key(der, key))
        .or_else(|| chain.iter().position(|der| !is_ca(der)))
    {
        chain.swap(0, own);
    }
}

fn matches_key(der: &CertificateDer<'static>, key: &Arc<dyn SigningKey>) -> bool {
    CertifiedKey::new(vec![der.clone()], Arc::clone(key)).keys_match().is_ok()
}

fn is_ca(der: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(der).is_ok_and(|(_, certificate)| certificate.is_ca())
}

/// Builds the error for an expired `chain`, whose validity ended at `until`. An expired CA certificate gets a separate
/// error, because renewing the member's certificate would not help.
fn expired(path: &Path, chain: &[CertificateDer<'_>], until: WallMs, now: WallMs) -> TlsLoadError {
    let path = path.to_owned();
    let at = until.rfc3339();
    let mut parsed = parse_all(chain).into_iter();
    match parsed.find(|certificate| wall(certificate.validity().not_after.timestamp()) == until) {
        Some(ca) if ca.is_ca() => TlsLoadError::ExpiredCa { path, subject: ca.subject().to_string(), at },
        _ => TlsLoadError::Expired { path, at, ago: Duration::from_millis(now.0 - until.0) },
    }
}

pub(super) fn validity(chain: &[CertificateDer<'_>]) -> Result<(WallMs, WallMs), CertificateIdentityError> {
    let mut from = WallMs(0);
    let mut until = WallMs(u64::MAX);
    for der in chain {
        let (_, certificate) =
            X509Certificate::from_der(der).map_err(|_| CertificateIdentityError::Garbled)?;
        from = from.max(wall(certificate.validity().not_before.timestamp()));
        until = until.min(wall(certificate.validity().not_after.timestamp()));
    }
    Ok((from, until))
}

/// Returns the lifetime of the CA that issued `chain`. If `cas` holds both the old and the renewed certificate of that
/// CA, uses the one that expires later.
fn issuer_lifetime(chain: &[CertificateDer<'_>], cas: &[CertificateDer<'_>]) -> Option<CertificateLifetime> {
    let chain = parse_all(chain);
    let lifetimes = cas
        .iter()
        .filter(|ca| has_issued_any(ca, &chain))
        .filter_map(|ca| validity(std::slice::from_ref(ca)).ok());
    lifetimes.map(|(from, until)| CertificateLifetime { from, until }).max_by_key(|lifetime| lifetime.until)
}

fn has_issued_any(der: &CertificateDer<'_>, chain: &[X509Certificate<'_>]) -> bool {
    X509Certificate::from_der(der)
        .is_ok_and(|(_, ca)| chain.iter().any(|issued| issued.issuer().as_raw() == ca.subject().as_raw()))
}

pub(super) fn wall(unix_s: i64) -> WallMs {
    WallMs(u64::try_from(unix_s).unwrap_or(0).saturating_mul(1000))
}
