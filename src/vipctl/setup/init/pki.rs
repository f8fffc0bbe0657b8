//! The CA of a cluster's directory, as `init` uses it. Only issuing and revoking need `ca.key`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use vipctl_common::error::CliError;
use vipctl_common::new_file::replace;
use vipd_model::Name;
use vipd_transport::tls::{AccessRole, CertificateIdentity};

use crate::certs::ca::{CaCertificate, CertificateAuthority, CertificateWithKey};
use crate::certs::files::{CRL, days_left};
use crate::certs::record::{IssuedCertificate, IssuedCertificateRegistry, serial_text};
use crate::certs::revocation_list::RevocationListFile;
use crate::certs::revoke;

pub(super) struct ClusterPki {
    pub dir: PathBuf,
    pub ca: CaCertificate,
    cluster: Name,
    /// The CA with its key, or the reason why the key cannot be used.
    signer: Result<CertificateAuthority, CliError>,
    record: IssuedCertificateRegistry,
    list: RevocationListFile,
    pub list_warning: Option<String>,
    /// The certificates that are issued, and not in the record yet.
    unrecorded: Vec<(CertificateIdentity, String)>,
}

impl ClusterPki {
    /// Reads the CA in `dir`. It writes nothing.
    pub(super) fn open(dir: &Path, cluster: &Name) -> Result<Self, CliError> {
        let ca = CaCertificate::read(dir)?;
        let record = IssuedCertificateRegistry::read(dir, &ca)?;
        let list = RevocationListFile::read(dir, &record)?;
        Ok(Self {
            list_warning: list.warning_of_loss(),
            dir: dir.to_owned(),
            ca,
            cluster: cluster.clone(),
            signer: CertificateAuthority::read(dir),
            list,
            record,
            unrecorded: Vec::new(),
        })
    }

    pub(super) fn why_list_is_outdated(&self) -> Option<String> {
        self.list.why_outdated(&self.record)
    }

    /// Gives the revocation list all that the record has, as after a merge. Creates the list if it is missing.
    pub(super) fn update_list(&mut self) -> Result<(), CliError> {
        let path = self.dir.join(CRL);
        if let Some(why) = self.why_list_is_outdated() {
            return self.sign_list(&why);
        }
        // Without the key the list may be a company's, which drops the entries that have expired.
        if self.can_sign() {
            self.record.revoke_serials(self.list.entries());
        }
        if !path.exists() {
            let signer = self.signer(&format!("{} has to be created", path.display()))?;
            replace(&path, revoke::empty_list(signer)?.as_bytes(), 0o644, None)?;
        }
        Ok(())
    }

    fn sign_list(&mut self, purpose: &str) -> Result<(), CliError> {
        let signer = self.signer.as_ref().map_err(|error| needed_for(purpose, error))?;
        self.list.sign(signer, &mut self.record)
    }

    pub(super) fn can_sign(&self) -> bool {
        self.signer.is_ok()
    }

    /// `purpose` says in the error why this run needs the key.
    fn signer(&self, purpose: &str) -> Result<&CertificateAuthority, CliError> {
        self.signer.as_ref().map_err(|error| needed_for(purpose, error))
    }

    /// Returns the known certificates of a holder, the latest last.
    pub(super) fn certificates(&self, role: AccessRole, name: &Name) -> Vec<&IssuedCertificate> {
        self.record.of(&format!("{} {name}", role.into_str()))
    }

    pub(super) fn latest(&self, role: AccessRole, name: &Name) -> Option<&IssuedCertificate> {
        self.certificates(role, name).pop()
    }

    pub(super) fn is_revoked(&self, certificate: &IssuedCertificate) -> bool {
        certificate.is_among(self.list.entries())
    }

    pub(super) fn issue(
        &mut self,
        role: AccessRole,
        name: &Name,
        purpose: &str,
    ) -> Result<CertificateWithKey, CliError> {
        let identity = CertificateIdentity { cluster: self.cluster.clone(), role, name: name.clone() };
        let pair = self.signer(purpose)?.issue(&identity, None)?;
        self.unrecorded.push((identity, pair.cert.clone()));
        Ok(pair)
    }

    pub(super) fn has_valid_certificate(&self, member: &Name) -> bool {
        self.certificates(AccessRole::Member, member)
            .into_iter()
            .any(|one| !self.is_revoked(one) && days_left(one.lifetime.until) >= 0)
    }

    /// Revokes every certificate of the member `name`. Returns those that were not revoked before.
    pub(super) fn revoke(&mut self, name: &Name) -> Result<Vec<IssuedCertificate>, CliError> {
        let known = self.certificates(AccessRole::Member, name);
        let valid: Vec<IssuedCertificate> =
            known.into_iter().filter(|one| !self.is_revoked(one)).cloned().collect();
        self.record.revoke_holder(&format!("member {name}"));
        if !valid.is_empty() {
            self.sign_list(&format!("the key of {name} has to be revoked, because its host leaves"))?;
        }
        Ok(valid)
    }

    /// Signs the list with which a new host starts. Returns `None` if the directory's list revokes no member.
    pub(super) fn joining_list(&self) -> Result<Option<String>, CliError> {
        revoke::list_without_members(self.signer("a host joins")?, &self.record, self.list.entries())
    }

    pub(super) fn revoked_serials(&self) -> BTreeSet<String> {
        self.list.entries().iter().map(|entry| serial_text(&entry.serial)).collect()
    }

    /// Returns a warning for each valid certificate that is older than its holder's last revocation. That one has named
    /// a single certificate, or is known only from the list. `dir` is quoted for a shell.
    pub(super) fn overlooked(&self, dir: &str) -> Vec<String> {
        let times: BTreeMap<_, _> =
            self.list.entries().iter().map(|entry| (&entry.serial, entry.at)).collect();
        let mut last_revocations = BTreeMap::new();
        for certificate in self.record.certificates() {
            if let Some(at) = times.get(&certificate.serial) {
                let last = last_revocations.entry(&certificate.identity).or_insert(at);
                *last = at.max(last);
            }
        }
        let mut warnings = Vec::new();
        for certificate in self.record.certificates().iter().filter(|one| !times.contains_key(&one.serial)) {
            if let Some(holder) = certificate.holder()
                && last_revocations
                    .get(&certificate.identity)
                    .is_some_and(|at| certificate.issued_at() < **at)
                && days_left(certificate.lifetime.until) >= 0
            {
                warnings.push(format!(
                    "the certificate of {holder} from {} is still valid, although it is older than that holder's last \
                     revocation. To end it, run vipctl certs revoke {holder} --dir {dir}",
                    certificate.lifetime.from.rfc3339()
                ));
            }
        }
        warnings
    }

    /// Writes the record, which then also has the certificates that were only found as files. Call this after the new keys
    /// are in their files. A certificate in the record would otherwise count as its holder's newest, although its key is lost.
    pub(super) fn write_record(&mut self) -> Result<(), CliError> {
        for (identity, pem) in std::mem::take(&mut self.unrecorded) {
            self.record.add(&identity, &pem)?;
        }
        self.record.write()
    }
}

fn needed_for(purpose: &str, lack_of_key: &CliError) -> CliError {
    CliError { cause: format!("{purpose}, but {lack_of_key}"), ..lack_of_key.clone() }
}
