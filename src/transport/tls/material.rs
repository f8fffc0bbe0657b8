//! Reads the TLS files, and checks that they are consistent with each other before any of them is used.

use std::fs::File;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{CertRevocationListError, CertificateError, RootCertStore};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

use super::chain::{Flaw, flaw, own_key_flaw};
use super::error::{LoadError, Refusal, refusal};
use super::expiry::Lifetime;
use super::identity::{Identity, IdentityError};
use super::lists::{LISTS_MAX, List, ListError, Lists, fingerprint_of_cas};
use super::pem::{self, Wanted};
use super::verify::{Issued, provider};
use vipd_config::{Tls, key_exposure};
use vipd_model::WallMs;

/// The maximum size of a TLS file. A chain of ten certificates takes 20 KiB.
pub(super) const FILE_MAX: u64 = 1 << 20;

/// The paths of the TLS files: the CA certificates, our own certificate and key, and the revocation lists.
#[derive(Clone, Debug)]
pub struct Files {
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
    pub crl: Option<PathBuf>,
}

/// The version of each TLS file. A missing file is `None`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Version(Vec<Option<vipd_config::file::Version>>);

impl Files {
    /// Returns the configured paths, or `None` if TLS is disabled (`tls.insecure`).
    pub fn of(tls: &Tls) -> Option<Self> {
        Some(Self {
            ca: tls.ca.clone()?,
            cert: tls.cert.clone()?,
            key: tls.key.clone()?,
            crl: tls.crl.clone(),
        })
    }

    /// A value that changes when one of the files is written or replaced.
    pub(super) fn version(&self) -> Version {
        Version(self.paths().map(vipd_config::file::Version::of).collect())
    }

    pub fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.ca, &self.cert, &self.key].into_iter().chain(&self.crl)
    }
}

/// A certificate, with its matching private key and the CA that issued it.
#[derive(Clone, Debug)]
pub struct Material {
    pub identity: Identity,
    pub(super) serial: String,
    /// All certificates of the chain are valid from this time until `until`.
    pub from: WallMs,
    pub until: WallMs,
    /// The lifetime of the CA in `tls.ca` that has issued the chain.
    pub ca: Option<Lifetime>,
    /// Identifies the CAs in `tls.ca`.
    pub(super) trusted_cas: String,
    /// The CAs whose lists another member may provide: those in `tls.ca`, and the intermediate ones in `tls.cert`.
    list_signers: Vec<CertificateDer<'static>>,
    pub(super) lists: Lists,
    pub(super) issued: Issued,
    pub(super) key: Arc<CertifiedKey>,
}

impl Material {
    /// Reads the files. A certificate that is not valid yet is accepted, because a clock may be behind. An expired one
    /// is refused.
    pub fn read(files: &Files, now: WallMs) -> Result<Self, LoadError> {
        let cas = certificates("tls.ca", &files.ca)?;
        let roots = trust(&cas).map_err(|source| LoadError::Root { path: files.ca.clone(), source })?;
        let mut chain = certificates("tls.cert", &files.cert)?;
        let key = signing_key(files, &chain)?;
        put_own_first(&mut chain, &key);
        let nobody = |source| LoadError::Nobody { path: files.cert.clone(), source };
        let leaf = chain.first().ok_or_else(|| nobody(IdentityError::Garbled))?;
        // Refuse a CA certificate here, because TLS never accepts one from a peer. Users can easily configure one by
        // mistake, because `openssl req -x509` creates a self-signed CA certificate.
        if is_ca(leaf) {
            return Err(LoadError::Ca { path: files.cert.clone() });
        }
        let identity = Identity::of_certificate(leaf).map_err(nobody)?;
        let (_, parsed) = X509Certificate::from_der(leaf).map_err(|_| nobody(IdentityError::Garbled))?;
        let serial = parsed.raw_serial_as_string();
        let (from, until) = validity(&chain).map_err(nobody)?;
        if now >= until {
            return Err(expired(&files.cert, &chain, until, now));
        }
        let key = CertifiedKey::new(chain, key);
        match key.keys_match() {
            Ok(()) => {}
            Err(rustls::Error::InconsistentKeys(_)) => {
                return Err(LoadError::Mismatch { key: files.key.clone(), cert: files.cert.clone() });
            }
            Err(error) => return Err(error.into()),
        }
        let lists = read_crls(files.crl.as_deref())?;
        let issued = Issued::new(Arc::new(roots), &lists)
            .map_err(|source| unfit_list(files.crl.as_deref(), source))?;
        issued
            .check(identity.role, &key.cert, now.max(from))
            .map_err(|error| unfit(files, &error, flaw(identity.role, &key.cert, &cas)))?;
        Ok(Self {
            ca: issuer_lifetime(&key.cert, &cas),
            trusted_cas: fingerprint_of_cas(&cas),
            list_signers: cas.iter().chain(key.cert.iter().filter(|der| is_ca(der))).cloned().collect(),
            key: Arc::new(key),
            identity,
            serial,
            from,
            until,
            lists,
            issued,
        })
    }

    /// Returns this material with a list that does not come from `tls.crl`. The list may revoke the own certificate.
    pub(super) fn with_list(&self, list: List) -> Result<Self, ListError> {
        if !self.lists.lack(&list.version) {
            return Err(ListError::NotNewer);
        }
        if !list.is_signed_by(&self.list_signers) {
            return Err(ListError::Untrusted);
        }
        if self.lists.get(&list.version.id).is_none() && self.lists.iter().len() >= LISTS_MAX {
            return Err(ListError::TooMany);
        }
        let mut material = self.clone();
        material.lists.insert(list);
        material.issued = self.issued.with_lists(&material.lists)?;
        // TLS refuses all certificates of a CA whose list it cannot use, for example if the CA may not sign lists.
        match material.verify_own_chain() {
            Ok(()) | Err(rustls::Error::InvalidCertificate(CertificateError::Revoked)) => Ok(material),
            Err(error) => Err(error.into()),
        }
    }

    /// Adds those of the lists in `known` that are newer than `tls.crl`, and whose CA is still trusted. Fails if one of them
    /// revokes the own certificate, because every other member would refuse that certificate.
    pub(super) fn with_known_lists<'a>(
        mut self,
        files: &Files,
        known: impl IntoIterator<Item = &'a List>,
    ) -> Result<Self, LoadError> {
        for list in known {
            if let Ok(newer) = self.with_list(list.clone()) {
                newer.verify_own_chain().map_err(|error| unfit(files, &error, None))?;
                self = newer;
            }
        }
        Ok(self)
    }

    fn verify_own_chain(&self) -> Result<(), rustls::Error> {
        self.issued.verify(&self.key.cert, self.until)
    }
}

fn open(key: &'static str, path: &Path) -> Result<File, LoadError> {
    File::open(path).map_err(|source| LoadError::Unreadable { key, path: path.to_owned(), source })
}

fn read(key: &'static str, path: &Path, file: File) -> Result<Vec<u8>, LoadError> {
    vipd_config::file::read_at_most(file, FILE_MAX).map_err(|source| match source.kind() {
        std::io::ErrorKind::FileTooLarge => LoadError::TooLong { key, path: path.to_owned() },
        _ => LoadError::Unreadable { key, path: path.to_owned(), source },
    })
}

/// Reads all objects of the `wanted` kind from a PEM file. Fails if there are none.
fn objects<T: PemObject>(key: &'static str, path: &Path, wanted: Wanted) -> Result<Vec<T>, LoadError> {
    let bytes = read(key, path, open(key, path)?)?;
    pem::read(&bytes, wanted).map_err(|source| LoadError::Pem { key, path: path.to_owned(), source })
}

fn certificates(key: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, LoadError> {
    objects(key, path, Wanted::Certificate)
}

fn trust(cas: &[CertificateDer<'_>]) -> Result<RootCertStore, rustls::Error> {
    let mut roots = RootCertStore::empty();
    for certificate in cas {
        roots.add(certificate.clone())?;
    }
    Ok(roots)
}

/// Reads the revocation lists from a PEM file. Returns no lists if no file is configured.
fn read_crls(path: Option<&Path>) -> Result<Lists, LoadError> {
    let mut lists = Lists::default();
    let Some(path) = path else { return Ok(lists) };
    for der in objects::<CertificateRevocationListDer<'static>>("tls.crl", path, Wanted::List)? {
        let list = List::parse(der);
        lists.insert(list.map_err(|_| unfit_list(Some(path), CertRevocationListError::ParseError.into()))?);
    }
    Ok(lists)
}

/// Builds the error that explains why every member would reject this certificate.
fn unfit(files: &Files, error: &rustls::Error, flaw: Option<Flaw>) -> LoadError {
    use rustls::CertificateError::{BadSignature, UnknownIssuer};
    let path = files.cert.clone();
    match flaw {
        Some(flaw @ Flaw::NoIssuer { .. }) => {
            return LoadError::Unchained { path, ca: files.ca.clone(), flaw };
        }
        Some(flaw) => return LoadError::Flawed { path, flaw },
        None => {}
    }
    let why = match refusal(error) {
        Some(Refusal::Mine(why)) => why,
        Some(Refusal::Theirs(why)) => why.to_owned(),
        None => error.to_string(),
    };
    match error {
        rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            LoadError::NotOfTheCa { path, ca: files.ca.clone(), why }
        }
        rustls::Error::InvalidCertRevocationList(fault) => {
            let (path, ca) = (files.crl.clone().unwrap_or_default(), files.ca.clone());
            match fault {
                CertRevocationListError::BadSignature => LoadError::ListOfAnother { path, ca },
                _ => LoadError::List { path, source: error.clone() },
            }
        }
        _ => LoadError::Refused { path, why },
    }
}

fn unfit_list(path: Option<&Path>, source: rustls::Error) -> LoadError {
    match path {
        Some(path) => LoadError::List { path: path.to_owned(), source },
        None => source.into(),
    }
}

/// Reads the private key. Checks the permissions on the open file handle instead of the path, because the file could be
/// replaced between the check and the read.
fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, LoadError> {
    let file = open("tls.key", path)?;
    let meta = file.metadata();
    let meta =
        meta.map_err(|source| LoadError::Unreadable { key: "tls.key", path: path.to_owned(), source })?;
    let bytes = read("tls.key", path, file)?;
    let unread = |source| LoadError::Pem { key: "tls.key", path: path.to_owned(), source };
    let key = pem::private_key(&bytes);
    let has_key = !key.as_ref().is_err_and(|error| error.is_absent);
    if !has_key && pem::certificates(&bytes).is_ok() {
        return Err(LoadError::Swapped { path: path.to_owned() });
    }
    let mode = meta.permissions().mode() & 0o7777;
    if let Some(who) = key_exposure(mode).filter(|_| has_key) {
        return Err(LoadError::Exposed { path: path.to_owned(), mode, who });
    }
    key.map_err(unread)
}

/// Loads the private key. If `ring` does not support the key, the error includes the key type, which is taken from the
/// certificate.
fn signing_key(files: &Files, chain: &[CertificateDer<'_>]) -> Result<Arc<dyn SigningKey>, LoadError> {
    provider().key_provider.load_private_key(read_key(&files.key)?).map_err(|_| match own_key_flaw(chain) {
        Some(flaw) => LoadError::Flawed { path: files.cert.clone(), flaw },
        None => LoadError::KeyKind { path: files.key.clone() },
    })
}

/// Moves our own certificate to the front of `chain`, as TLS requires. This is needed because many CAs deliver chains
/// with the root first. The order of the remaining certificates does not matter.
fn put_own_first(chain: &mut [CertificateDer<'static>], key: &Arc<dyn SigningKey>) {
    let has_key = |der: &CertificateDer<'static>| {
        CertifiedKey::new(vec![der.clone()], Arc::clone(key)).keys_match().is_ok()
    };
    if let Some(own) = chain.iter().position(has_key).or_else(|| chain.iter().position(|der| !is_ca(der))) {
        chain.swap(0, own);
    }
}

fn is_ca(der: &CertificateDer<'_>) -> bool {
    X509Certificate::from_der(der).is_ok_and(|(_, certificate)| certificate.is_ca())
}

/// Builds the error for an expired `chain`, whose validity ended at `until`. An expired CA certificate gets a separate
/// error, because renewing the member's certificate would not help.
fn expired(path: &Path, chain: &[CertificateDer<'_>], until: WallMs, now: WallMs) -> LoadError {
    let (path, at) = (path.to_owned(), until.rfc3339());
    let mut parsed = chain.iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1));
    match parsed.find(|certificate| wall(certificate.validity().not_after.timestamp()) == until) {
        Some(ca) if ca.is_ca() => LoadError::ExpiredCa { path, subject: ca.subject().to_string(), at },
        _ => LoadError::Expired { path, at, ago: Duration::from_millis(now.0 - until.0) },
    }
}

pub(super) fn validity(chain: &[CertificateDer<'_>]) -> Result<(WallMs, WallMs), IdentityError> {
    let mut from = WallMs(0);
    let mut until = WallMs(u64::MAX);
    for der in chain {
        let (_, certificate) = X509Certificate::from_der(der).map_err(|_| IdentityError::Garbled)?;
        from = from.max(wall(certificate.validity().not_before.timestamp()));
        until = until.min(wall(certificate.validity().not_after.timestamp()));
    }
    Ok((from, until))
}

/// Returns the lifetime of the CA that issued `chain`. If `cas` holds both the old and the renewed certificate of that
/// CA, uses the one that expires later.
fn issuer_lifetime(chain: &[CertificateDer<'_>], cas: &[CertificateDer<'_>]) -> Option<Lifetime> {
    let issuers: Vec<Vec<u8>> = chain
        .iter()
        .filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1.issuer().as_raw().to_vec()))
        .collect();
    let is_issuer = |der: &&CertificateDer<'_>| {
        X509Certificate::from_der(der)
            .is_ok_and(|(_, ca)| issuers.iter().any(|name| name == ca.subject().as_raw()))
    };
    let lifetimes = cas.iter().filter(is_issuer).filter_map(|ca| validity(std::slice::from_ref(ca)).ok());
    lifetimes.map(|(from, until)| Lifetime { from, until }).max_by_key(|lifetime| lifetime.until)
}

pub(super) fn wall(unix_s: i64) -> WallMs {
    WallMs(u64::try_from(unix_s).unwrap_or(0).saturating_mul(1000))
}
