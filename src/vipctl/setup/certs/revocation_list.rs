//! Derives `crl.pem` from the revocations in the record. git can merge the record, and not a signed list.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::new_file;
use vipd_runtime::clock::wall;
use vipd_transport::tls::{CrlEntry, describe_lists, revoked};

use super::ca::CertificateAuthority;
use super::files::{CRL, RECORD};
use super::record::IssuedCertificateRegistry;
use super::revoke::sign;

pub(crate) struct RevocationListFile {
    path: PathBuf,
    /// `None` if a merge has garbled the file.
    listed: Option<Vec<CrlEntry>>,
}

impl RevocationListFile {
    /// An unreadable list is an error unless the record has its entries, because overwriting it would lose them.
    pub(crate) fn read(dir: &Path, record: &IssuedCertificateRegistry) -> Result<Self, CliError> {
        let path = dir.join(CRL);
        let refused = |why: String, next| {
            CliError::new(CliErrorKind::Refused, format!("{}: {why}", path.display()), next)
        };
        let broken = "restore the list from a backup, or from git after a merge: without it, members would accept its certificates \
                      again; move the file away only if it never was a revocation list";
        let listed = match vipd_config::file::read(&path).map(|pem| revoked(&pem)) {
            Ok(Ok(entries)) => Some(entries),
            Ok(Err(_)) if record.has_revocations() => None,
            Ok(Err(error)) => return Err(refused(error.to_string(), broken)),
            Err(error) if error.kind() == ErrorKind::NotFound => Some(Vec::new()),
            Err(error) => {
                return Err(refused(error.to_string(), "let this user read the file; do not move it away"));
            }
        };
        Ok(Self { path, listed })
    }

    pub(crate) fn entries(&self) -> &[CrlEntry] {
        self.listed.as_deref().unwrap_or_default()
    }

    /// Says why the list has to be signed again, if it has to.
    pub(crate) fn why_outdated(&self, record: &IssuedCertificateRegistry) -> Option<String> {
        let listed: BTreeSet<&Vec<u8>> = self.entries().iter().map(|entry| &entry.serial).collect();
        let is_complete =
            self.listed.is_some() && record.revoked().iter().all(|due| listed.contains(&due.serial));
        let state = if self.listed.is_some() {
            "lacks a revocation"
        } else {
            "is garbled, as by a merge, and so lacks a revocation"
        };
        (!is_complete).then(|| format!("{} {state} that {RECORD} has", self.path.display()))
    }

    /// A version that keeps no record may have added to the lists that were merged, and nothing tells whether it has.
    pub(crate) fn warning_of_loss(&self) -> Option<String> {
        let path = self.path.display();
        self.listed.is_none().then(|| {
            format!("{path} was garbled, as by a merge, and is made anew from {RECORD}. If a colleague has revoked something with vipctl 0.12, repeat that")
        })
    }

    /// Writes the record, and then the list. The record takes over what only the list has, so that no later merge can lose it.
    pub(crate) fn sign(
        &mut self,
        ca: &CertificateAuthority,
        record: &mut IssuedCertificateRegistry,
    ) -> Result<(), CliError> {
        record.revoke_serials(self.entries());
        record.write()?;
        // CRL numbers must increase (RFC 5280, section 5.2.3). Of two lists with the same entries, a member keeps the one with the
        // higher number. The time orders even the lists of two copies of the directory. The old number counts too, because this
        // clock may be behind.
        let old =
            describe_lists(&vipd_config::file::read(&self.path).unwrap_or_default()).unwrap_or_default();
        let number = old.iter().filter_map(|list| list.number?.checked_add(1)).fold(wall().0, u64::max);
        let all = record.revoked();
        new_file::replace(&self.path, sign(ca, number, all.clone())?.as_bytes(), 0o644, None)?;
        self.listed = Some(all);
        Ok(())
    }
}
