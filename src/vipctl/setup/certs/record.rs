//! The record of the certificates that a CA has issued, from which a holder's certificates are revoked.
//!
//! The record is one file that only grows, so `git commit -a` takes every addition. Each line has one certificate, and a
//! holder's last line is the latest. A merge of two copies is right if it keeps the lines of both.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::{new_file, render};
use vipd_config::bundle::InstallBundle;
use vipd_model::WallMs;
use vipd_transport::tls::{CertificateDetails, CertificateIdentity, CertificateLifetime, CrlEntry, describe};

use super::ca::CaCertificate;
use super::files::{BACKDATED_MS, ISSUED, RECORD, make_dir};

const HEADER: &str =
    "# Written by vipctl: each certificate's holder, serial, start, end and CA. Commit this file.\n";

/// Room for 350 000 certificates, which is a hundred a day for as long as a CA lasts.
const MAX_BYTES: u64 = 64 << 20;

/// The lines with which git marks a conflict. Skipping them keeps the lines of both sides.
const CONFLICT_MARKS: [&str; 4] = ["<<<<<<<", "|||||||", "=======", ">>>>>>>"];

#[derive(Clone)]
pub(crate) struct IssuedCertificate {
    /// The URI, or the subject of a certificate that has none.
    pub identity: String,
    pub serial: Vec<u8>,
    pub lifetime: CertificateLifetime,
    issuer: String,
}

impl IssuedCertificate {
    pub(crate) fn of(leaf: &CertificateDetails) -> Self {
        Self {
            identity: leaf.uris.first().unwrap_or(&leaf.subject).clone(),
            serial: leaf.serial_bytes.clone(),
            lifetime: CertificateLifetime { from: leaf.from, until: leaf.until },
            issuer: render::clean(&leaf.issuer),
        }
    }

    /// Returns the first certificate in `pem` that is not a CA's.
    pub(crate) fn in_pem(pem: &[u8]) -> Option<Self> {
        describe(pem).ok()?.iter().find(|certificate| !certificate.is_ca).map(Self::of)
    }

    /// Returns the holder as `ROLE NAME`, the form that `vipctl certs revoke` accepts.
    pub(crate) fn holder(&self) -> Option<String> {
        let (_, path) = self.identity.strip_prefix("spiffe://")?.split_once('/')?;
        Some(path.replace('/', " "))
    }

    /// Returns the serial number as `vipctl certs show` and `vipctl status` print it.
    pub(crate) fn serial_text(&self) -> String {
        serial_text(&self.serial)
    }

    /// Returns when vipctl has issued the certificate.
    pub(crate) fn issued_at(&self) -> WallMs {
        WallMs(self.lifetime.from.0.saturating_add(BACKDATED_MS))
    }

    pub(crate) fn is_issued_by(&self, ca: &CaCertificate) -> bool {
        self.issuer.trim() == render::clean(&ca.subject).trim()
    }

    pub(crate) fn is_among(&self, revoked: &[CrlEntry]) -> bool {
        revoked.iter().any(|one| one.serial == self.serial)
    }

    fn line(&self) -> String {
        let from = self.lifetime.from.rfc3339();
        let until = self.lifetime.until.rfc3339();
        format!("{} {} {from} {until} {}\n", self.identity, self.serial_text(), self.issuer)
    }

    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.splitn(5, ' ');
        let identity = fields.next()?.to_owned();
        let bytes = fields.next()?.split(':').map(|byte| u8::from_str_radix(byte, 16).ok());
        let serial = bytes.collect::<Option<_>>()?;
        let from = WallMs::of_rfc3339(fields.next()?)?;
        let until = WallMs::of_rfc3339(fields.next()?)?;
        Some(Self {
            identity,
            serial,
            lifetime: CertificateLifetime { from, until },
            issuer: fields.next()?.to_owned(),
        })
    }
}

pub(crate) fn serial_text(serial: &[u8]) -> String {
    serial.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(":")
}

pub(crate) struct IssuedCertificateRegistry {
    dir: PathBuf,
    /// The certificates of the directory's CA, the latest last.
    certificates: Vec<IssuedCertificate>,
    /// The lines of other CAs. They are kept, because `ca.pem` may have been exchanged by mistake.
    foreign: Vec<IssuedCertificate>,
}

impl IssuedCertificateRegistry {
    /// Reads the record in `dir`, and adds the certificates of which `dir` only has a file. Versions before 0.11 keep no
    /// record.
    pub(crate) fn read(dir: &Path, ca: &CaCertificate) -> Result<Self, CliError> {
        let mut record = Self { dir: dir.to_owned(), certificates: Vec::new(), foreign: Vec::new() };
        let mut serials = BTreeSet::new();
        for certificate in read_lines(&dir.join(RECORD))? {
            if !certificate.is_issued_by(ca) {
                record.foreign.push(certificate);
            } else if serials.insert(certificate.serial.clone()) {
                record.certificates.push(certificate);
            }
        }
        for found in in_files(dir) {
            if found.is_issued_by(ca) && serials.insert(found.serial.clone()) {
                let older =
                    record.certificates.iter().rposition(|one| one.lifetime.from <= found.lifetime.from);
                record.certificates.insert(older.map_or(0, |place| place + 1), found);
            }
        }
        Ok(record)
    }

    pub(crate) fn certificates(&self) -> &[IssuedCertificate] {
        &self.certificates
    }

    /// Returns the certificates of `holder`, which is `ROLE NAME`. The latest comes last.
    pub(crate) fn of(&self, holder: &str) -> Vec<&IssuedCertificate> {
        self.certificates.iter().filter(|one| one.holder().as_deref() == Some(holder)).collect()
    }

    /// Records a new certificate. Also keeps its file, by which `certs revoke` can revoke that one alone.
    pub(crate) fn add(&mut self, identity: &CertificateIdentity, pem: &str) -> Result<(), CliError> {
        if let Some(new) = IssuedCertificate::in_pem(pem.as_bytes()) {
            // The holder's own file may be in the directory already.
            self.certificates.retain(|known| known.serial != new.serial);
            self.certificates.push(new);
        }
        self.write()?;
        let now = vipd_runtime::clock::wall().0;
        let name = format!("{}.{}.{now}.pem", identity.role.into_str(), identity.name);
        make_dir(&self.dir.join(ISSUED))?;
        new_file::replace(&self.dir.join(ISSUED).join(name), pem.as_bytes(), 0o644, None)
    }

    pub(crate) fn write(&self) -> Result<(), CliError> {
        let lines: String =
            self.foreign.iter().chain(&self.certificates).map(IssuedCertificate::line).collect();
        let path = self.dir.join(RECORD);
        let text = format!("{HEADER}{lines}");
        if std::fs::read(&path).is_ok_and(|old| old == text.as_bytes()) {
            return Ok(());
        }
        new_file::replace(&path, text.as_bytes(), 0o644, None)
    }
}

/// Fails on a damaged line, because skipping it could leave a key valid that is reported as revoked.
fn read_lines(path: &Path) -> Result<Vec<IssuedCertificate>, CliError> {
    let text = match File::open(path).and_then(|file| vipd_config::file::read_at_most(file, MAX_BYTES)) {
        Ok(bytes) => vipd_config::file::decode(&bytes).into_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => {
            let cause = format!("{} cannot be read: {error}", path.display());
            return Err(CliError::new(CliErrorKind::Usage, cause, "make the file readable, or restore it"));
        }
    };
    let mut certificates = Vec::new();
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if line.is_empty()
            || line.starts_with('#')
            || CONFLICT_MARKS.iter().any(|mark| line.starts_with(mark))
        {
            continue;
        }
        certificates.push(IssuedCertificate::parse(line).ok_or_else(|| {
            let cause = format!("{}:{number}: this line describes no certificate", path.display());
            CliError::new(
                CliErrorKind::Usage,
                cause,
                "restore the line from version control or a backup, or delete it",
            )
        })?);
    }
    Ok(certificates)
}

/// Returns the holders' certificates in the PEM files and bundles of `dir`. Those in `issued/` come first and by name,
/// which orders the certificates of one second.
fn in_files(dir: &Path) -> Vec<IssuedCertificate> {
    let mut paths = Vec::new();
    for dir in [dir.join(ISSUED), dir.to_owned()] {
        let mut files: Vec<_> =
            dir.read_dir().into_iter().flatten().flatten().map(|file| file.path()).collect();
        files.sort();
        paths.extend(files.into_iter().filter(|path| path.is_file()));
    }
    let fits_a_line = |one: &IssuedCertificate| one.identity.chars().all(|c| c.is_ascii_graphic());
    paths
        .iter()
        .filter_map(|path| in_file(path))
        .filter(|one| one.holder().is_some() && fits_a_line(one))
        .collect()
}

fn in_file(path: &Path) -> Option<IssuedCertificate> {
    match path.extension()?.to_str()? {
        "pem" => IssuedCertificate::in_pem(&vipd_config::file::read(path).ok()?),
        "bundle" => IssuedCertificate::in_pem(
            InstallBundle::read(&vipd_config::file::read(path).ok()?).ok()?.cert?.as_bytes(),
        ),
        _ => None,
    }
}
