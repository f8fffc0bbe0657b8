//! The record of the certificates that a CA has issued, and of their revocations.
//!
//! The record is one file that only grows, so `git commit -a` takes every addition. Each line has one certificate or one
//! revocation, and a holder's last certificate is the latest. A merge of two copies is right if it keeps the lines of both.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::{new_file, render};
use vipd_config::bundle::InstallBundle;
use vipd_model::WallMs;
use vipd_runtime::clock::wall;
use vipd_transport::tls::{CertificateDetails, CertificateIdentity, CertificateLifetime, CrlEntry, describe};

use super::ca::CaCertificate;
use super::files::{BACKDATED_MS, ISSUED, RECORD, make_dir};

const HEADER: &str =
    "# Written by vipctl: each certificate's holder, serial, start, end and CA. Commit this file.\n";

/// Begins the line of a revocation. Every release passes over such a line, so all of them can open the directory.
const REVOKED: &str = "#revoked ";

/// In a revocation, these stand for a holder that the record does not know, and for every earlier certificate.
const UNKNOWN_HOLDER: &str = "-";
const ALL_SERIALS: &str = "all";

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
        let serial = parse_serial(fields.next()?)?;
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

#[derive(Clone, PartialEq, Eq)]
struct Revocation {
    identity: String,
    /// `None` stands for every certificate of the holder from before `at`, also one that only another copy knows so far.
    serial: Option<Vec<u8>>,
    at: WallMs,
    issuer: String,
}

impl Revocation {
    fn line(&self) -> String {
        let serial = self.serial.as_deref().map_or(ALL_SERIALS.to_owned(), serial_text);
        format!("{REVOKED}{} {serial} {} {}\n", self.identity, self.at.rfc3339(), self.issuer)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.splitn(4, ' ');
        let identity = fields.next()?.to_owned();
        let serial = match fields.next()? {
            ALL_SERIALS => None,
            serial => Some(parse_serial(serial)?),
        };
        Some(Self {
            identity,
            serial,
            at: WallMs::of_rfc3339(fields.next()?)?,
            issuer: fields.next()?.to_owned(),
        })
    }
}

/// A certificate has whole seconds, and the successor of a revoked one is often issued within the same.
fn this_second() -> WallMs {
    WallMs(wall().0 / 1000 * 1000)
}

fn parse_serial(text: &str) -> Option<Vec<u8>> {
    text.split(':').map(|byte| u8::from_str_radix(byte, 16).ok()).collect()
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
    /// Those of every CA.
    revocations: Vec<Revocation>,
    issuer: String,
}

impl IssuedCertificateRegistry {
    /// Reads the record in `dir`, and adds the certificates of which `dir` only has a file. Versions before 0.11 keep no
    /// record.
    pub(crate) fn read(dir: &Path, ca: &CaCertificate) -> Result<Self, CliError> {
        let (certificates, revocations) = read_lines(&dir.join(RECORD))?;
        let issuer = render::clean(&ca.subject).trim().to_owned();
        let mut record =
            Self { dir: dir.to_owned(), certificates: Vec::new(), foreign: Vec::new(), revocations, issuer };
        let mut serials = BTreeSet::new();
        for certificate in certificates {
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

    fn own_revocations(&self) -> impl Iterator<Item = &Revocation> {
        self.revocations.iter().filter(|revocation| revocation.issuer == self.issuer)
    }

    pub(crate) fn has_revocations(&self) -> bool {
        self.own_revocations().next().is_some()
    }

    /// Returns the entries that the revocation list has to have.
    pub(crate) fn revoked(&self) -> Vec<CrlEntry> {
        let mut entries = Vec::new();
        let mut holders: BTreeMap<&String, WallMs> = BTreeMap::new();
        for Revocation { identity, serial, at, .. } in self.own_revocations() {
            match serial {
                Some(serial) => entries.push(CrlEntry { serial: serial.clone(), at: *at }),
                None => {
                    let latest = holders.entry(identity).or_default();
                    *latest = *at.max(latest);
                }
            }
        }
        for certificate in &self.certificates {
            if let Some(at) = holders.get(&certificate.identity).filter(|at| certificate.issued_at() < **at) {
                entries.push(CrlEntry { serial: certificate.serial.clone(), at: *at });
            }
        }
        let mut listed = BTreeSet::new();
        entries.retain(|entry| listed.insert(entry.serial.clone()));
        entries
    }

    /// Revokes every certificate of `holder`, which is `ROLE NAME`. Only [`Self::write`] saves a revocation.
    pub(crate) fn revoke_holder(&mut self, holder: &str) {
        let known: Vec<IssuedCertificate> = self.of(holder).into_iter().cloned().collect();
        self.revoke_certificates(&known);
        if let Some(IssuedCertificate { identity, .. }) = known.into_iter().next() {
            self.revocations.push(Revocation {
                identity,
                serial: None,
                at: this_second(),
                issuer: self.issuer.clone(),
            });
        }
    }

    pub(crate) fn revoke_certificates(&mut self, certificates: &[IssuedCertificate]) {
        let entries: Vec<_> = certificates
            .iter()
            .map(|one| CrlEntry { serial: one.serial.clone(), at: this_second() })
            .collect();
        self.revoke_serials(&entries);
    }

    pub(crate) fn revoke_serials(&mut self, entries: &[CrlEntry]) {
        let mut recorded: BTreeSet<Vec<u8>> =
            self.own_revocations().filter_map(|known| known.serial.clone()).collect();
        let holders: BTreeMap<_, _> =
            self.certificates.iter().map(|one| (&one.serial, one.identity.as_str())).collect();
        for CrlEntry { serial, at } in entries.iter().filter(|entry| recorded.insert(entry.serial.clone())) {
            let identity = holders.get(serial).copied().unwrap_or(UNKNOWN_HOLDER).to_owned();
            self.revocations.push(Revocation {
                identity,
                serial: Some(serial.clone()),
                at: *at,
                issuer: self.issuer.clone(),
            });
        }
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
        let revocations: String = self.revocations.iter().map(Revocation::line).collect();
        let text = format!("{HEADER}{lines}{revocations}");
        if std::fs::read(&path).is_ok_and(|old| old == text.as_bytes()) {
            return Ok(());
        }
        new_file::replace(&path, text.as_bytes(), 0o644, None)
    }
}

/// Fails on a damaged line, because skipping it could leave a key valid that is reported as revoked.
fn read_lines(path: &Path) -> Result<(Vec<IssuedCertificate>, Vec<Revocation>), CliError> {
    let text = match File::open(path).and_then(|file| vipd_config::file::read_at_most(file, MAX_BYTES)) {
        Ok(bytes) => vipd_config::file::decode(&bytes).into_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Default::default()),
        Err(error) => {
            let cause = format!("{} cannot be read: {error}", path.display());
            return Err(CliError::new(CliErrorKind::Usage, cause, "make the file readable, or restore it"));
        }
    };
    let (mut certificates, mut revocations) = (Vec::new(), Vec::new());
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        let damage = |what: &str| {
            let cause = format!("{}:{number}: this line describes no {what}", path.display());
            CliError::new(
                CliErrorKind::Usage,
                cause,
                "restore the line from version control or a backup, or delete it",
            )
        };
        if let Some(fields) = line.strip_prefix(REVOKED) {
            revocations.push(Revocation::parse(fields).ok_or_else(|| damage("revocation"))?);
        } else if !line.is_empty()
            && !line.starts_with('#')
            && !CONFLICT_MARKS.iter().any(|mark| line.starts_with(mark))
        {
            certificates.push(IssuedCertificate::parse(line).ok_or_else(|| damage("certificate"))?);
        }
    }
    Ok((certificates, revocations))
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
