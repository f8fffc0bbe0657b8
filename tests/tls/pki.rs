//! Certificates of every kind, good and bad. What `vipctl certs` makes is tested where vipctl is.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SanType, SerialNumber,
    SigningKey as _,
};
use tempfile::TempDir;
use time::{Duration, OffsetDateTime};
use vipd_transport::tls::TlsFilePaths;

/// A CA with a folder of its own.
pub struct Pki {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
    /// The certificate of an issuing CA, which follows each certificate that it issues. Empty for a root.
    chain: String,
}

/// What else a certificate is like.
#[derive(Clone)]
pub struct Kind {
    /// Its URIs; none in the list: the name that it is issued for.
    pub uris: Vec<String>,
    /// From and until, in days from now.
    pub days: (i64, i64),
    pub uses: Vec<ExtendedKeyUsagePurpose>,
    /// Until then, in seconds from now, in place of the day.
    pub ends_in_s: Option<i64>,
    pub serial: Option<u64>,
}

impl Default for Kind {
    fn default() -> Self {
        Self {
            uris: Vec::new(),
            days: (-1, 90),
            uses: vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            ends_in_s: None,
            serial: None,
        }
    }
}

/// Over since yesterday.
pub fn expired() -> Kind {
    Kind { days: (-90, -1), ..Kind::default() }
}

impl Pki {
    pub fn new() -> Self {
        Self::named("a CA for tests")
    }

    /// The serial number of every issuing CA.
    pub const ISSUING_SERIAL: u64 = 2;

    pub fn named(name: &str) -> Self {
        Self::below(None, name)
    }

    /// An issuing CA of this root. Its `ca.pem` has the root.
    pub fn issuing(&self, name: &str) -> Self {
        Self::below(Some(self), name)
    }

    fn below(root: Option<&Self>, name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let (trusted, chain) = match root {
            None => (params.self_signed(&key).unwrap().pem(), String::new()),
            Some(root) => {
                params.serial_number = Some(Self::ISSUING_SERIAL.into());
                (root.certificate(), params.signed_by(&key, &root.issuer).unwrap().pem())
            }
        };
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("ca.pem"), trusted).unwrap();
        Self { dir, issuer: Issuer::new(params, key), chain }
    }

    /// The root's certificate, in PEM.
    pub fn certificate(&self) -> String {
        fs::read_to_string(self.path("ca.pem")).unwrap()
    }

    /// An issuing CA's certificate, in PEM.
    pub fn own_certificate(&self) -> String {
        self.chain.clone()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// `spiffe://edge/ROLE/NAME`, as good as it can be.
    pub fn issue(&self, who: &str) -> TlsFilePaths {
        self.issue_as(who, who, &Kind::default())
    }

    /// Into files of that name.
    pub fn issue_as(&self, file: &str, who: &str, kind: &Kind) -> TlsFilePaths {
        let mut params = CertificateParams::default();
        let uris =
            if kind.uris.is_empty() { vec![format!("spiffe://edge/{who}")] } else { kind.uris.clone() };
        params.subject_alt_names =
            uris.iter().map(|uri| SanType::URI(uri.as_str().try_into().unwrap())).collect();
        params.extended_key_usages = kind.uses.clone();
        let now = OffsetDateTime::now_utc();
        params.not_before = now + Duration::days(kind.days.0);
        params.not_after = now + kind.ends_in_s.map_or(Duration::days(kind.days.1), Duration::seconds);
        params.serial_number = kind.serial.map(SerialNumber::from);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let stem = file.replace('/', "-");
        let files = TlsFilePaths {
            ca: self.path("ca.pem"),
            cert: self.path(&format!("{stem}.pem")),
            key: self.path(&format!("{stem}.key")),
            crl: None,
        };
        fs::write(&files.cert, certificate.pem() + &self.chain).unwrap();
        fs::write(&files.key, key.serialize_pem()).unwrap();
        chmod(&files.key, 0o600);
        files
    }
}

impl Pki {
    /// Signs one of this CA's lists again, without the identifier of its key. OpenSSL leaves that out by default.
    pub fn without_key_id(&self, list: &str) -> String {
        const KEY_ID: &[u8] = b"\x06\x03\x55\x1d\x23";
        const UNKNOWN_EXTENSION: &[u8] = b"\x06\x03\x55\x1d\x7f";
        let der = with_replaced(pem::parse(list).unwrap().contents(), KEY_ID, UNKNOWN_EXTENSION);
        let (_, parts) = split_element(&der).0;
        let ((header, content), rest) = split_element(parts);
        let (content, algorithm) = ([header, content].concat(), split_element(rest).0);
        let signature = self.issuer.key().sign(&content).unwrap();
        let signature = [&[3, signature.len() as u8 + 1, 0][..], &signature].concat();
        let parts = [&content[..], algorithm.0, algorithm.1, &signature].concat();
        let length = match u8::try_from(parts.len()) {
            Ok(length) => vec![0x81, length],
            Err(_) => [&[0x82][..], &(parts.len() as u16).to_be_bytes()].concat(),
        };
        list_in_pem([&[0x30][..], &length, &parts].concat())
    }

    /// Takes back the certificates with these serial numbers; the list should be renewed after so many days.
    pub fn revoke(&self, serials: &[u64], days: i64) -> PathBuf {
        self.write_list("crl.pem", 1, serials, days)
    }

    pub fn write_list(&self, file: &str, number: u64, serials: &[u64], days: i64) -> PathBuf {
        let path = self.path(file);
        fs::write(&path, self.list_for(days, number, serials, None)).unwrap();
        path
    }

    /// A list in PEM. `point` is its distribution point.
    pub fn list(&self, number: u64, serials: &[u64], point: Option<&str>) -> String {
        self.list_for(30, number, serials, point)
    }

    fn list_for(&self, days: i64, number: u64, serials: &[u64], point: Option<&str>) -> String {
        let now = OffsetDateTime::now_utc();
        let entry = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: now - if days > 0 { Duration::hours(1) } else { Duration::days(30) },
            next_update: now + Duration::days(days),
            crl_number: SerialNumber::from(number),
            issuing_distribution_point: point.map(|uri| rcgen::CrlIssuingDistributionPoint {
                distribution_point: rcgen::CrlDistributionPoint { uris: vec![uri.to_owned()] },
                scope: None,
            }),
            revoked_certs: serials.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap().pem().unwrap()
    }
}

/// Makes a list say that it is signed with ECDSA and SHA-512, which vipd cannot verify.
pub fn with_sha512(list: &str) -> String {
    let algorithm = |digest: u8| [0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, digest];
    list_in_pem(with_replaced(pem::parse(list).unwrap().contents(), &algorithm(2), &algorithm(4)))
}

fn list_in_pem(der: Vec<u8>) -> String {
    pem::encode(&pem::Pem::new("X509 CRL", der))
}

fn with_replaced(der: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
    let mut changed = der.to_vec();
    for (at, _) in der.windows(old.len()).enumerate().filter(|(_, bytes)| *bytes == old) {
        changed.splice(at..at + old.len(), new.iter().copied());
    }
    assert_ne!(changed, der);
    changed
}

/// Returns the header and the content of the first element in `der`, and what follows it.
fn split_element(der: &[u8]) -> ((&[u8], &[u8]), &[u8]) {
    let (header_length, length) = match *der {
        [_, 0x82, high, low, ..] => (4, u16::from_be_bytes([high, low])),
        [_, 0x81, length, ..] => (3, length.into()),
        [_, length, ..] => (2, length.into()),
        _ => (0, 0),
    };
    let (header, rest) = der.split_at(header_length);
    let (content, rest) = rest.split_at(length.into());
    ((header, content), rest)
}

pub fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}
