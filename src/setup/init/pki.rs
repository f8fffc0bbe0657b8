//! The CA of a cluster's directory, as `init` uses it. Only issuing and revoking need `ca.key`.

use std::collections::BTreeMap;
use std::path::Path;

use vipd_cli::error::Error;
use vipd_cli::new_file::replace;
use vipd_config::bundle::Blueprint;
use vipd_model::{Name, WallMs};
use vipd_transport::tls::{Identity, Revoked, Role};

use crate::certs::ca::{Ca, CaCertificate, Pair};
use crate::certs::files::CRL;
use crate::certs::record::{Certificate, Record};
use crate::certs::revoke;

pub(super) struct Pki<'a> {
    pub dir: &'a Path,
    pub ca: CaCertificate,
    cluster: Name,
    /// The CA with its key, or the reason why the key cannot be used.
    signer: Result<Ca, Error>,
    record: Record,
    revoked: Vec<Revoked>,
}

impl<'a> Pki<'a> {
    /// Reads the CA in `dir`. Creates its revocation list if that is missing.
    pub(super) fn open(dir: &'a Path, cluster: &Name) -> Result<Self, Error> {
        let ca = CaCertificate::read(dir)?;
        let record = Record::read(dir, &ca)?;
        let list = dir.join(CRL);
        let revoked = revoke::entries(&list)?;
        let pki = Self { dir, ca, cluster: cluster.clone(), signer: Ca::read(dir), record, revoked };
        if !list.exists() {
            let signer = pki.signer(&format!("{} has to be created", list.display()))?;
            replace(&list, revoke::empty_list(signer)?.as_bytes(), 0o644, None)?;
        }
        Ok(pki)
    }

    pub(super) fn can_sign(&self) -> bool {
        self.signer.is_ok()
    }

    /// `purpose` says in the error why this run needs the key.
    fn signer(&self, purpose: &str) -> Result<&Ca, Error> {
        self.signer
            .as_ref()
            .map_err(|error| Error { cause: format!("{purpose}, but {error}"), ..error.clone() })
    }

    /// Returns the known certificates of a holder, the latest last.
    pub(super) fn certificates(&self, role: Role, name: &Name) -> Vec<&Certificate> {
        self.record.of(&format!("{} {name}", role.into_str()))
    }

    pub(super) fn latest(&self, role: Role, name: &Name) -> Option<&Certificate> {
        self.certificates(role, name).pop()
    }

    pub(super) fn is_revoked(&self, certificate: &Certificate) -> bool {
        certificate.is_among(&self.revoked)
    }

    pub(super) fn issue(&mut self, role: Role, name: &Name, purpose: &str) -> Result<Pair, Error> {
        let identity = Identity { cluster: self.cluster.clone(), role, name: name.clone() };
        let pair = self.signer(purpose)?.issue(&identity, None)?;
        self.record.add(&identity, &pair.cert)?;
        Ok(pair)
    }

    /// Revokes every certificate of the member `name`. Returns those that were not revoked before.
    pub(super) fn revoke(&mut self, name: &Name) -> Result<Vec<Certificate>, Error> {
        let known = self.certificates(Role::Member, name);
        let valid: Vec<Certificate> =
            known.into_iter().filter(|one| !self.is_revoked(one)).cloned().collect();
        if !valid.is_empty() {
            let signer =
                self.signer(&format!("the key of {name} has to be revoked, because its host leaves"))?;
            self.revoked = revoke::extend_list(signer, self.dir, &valid)?;
        }
        Ok(valid)
    }

    /// Signs the list with which a new host starts. Returns `None` if the directory's list revokes no member.
    pub(super) fn joining_list(&self) -> Result<Option<String>, Error> {
        revoke::list_without_members(self.signer("a host joins")?, &self.record, &self.revoked)
    }

    /// Returns the time of each member's latest revocation.
    pub(super) fn revocations(&self, blueprint: &Blueprint) -> BTreeMap<Name, WallMs> {
        let mut times = BTreeMap::new();
        for host in &blueprint.hosts {
            let own = self.certificates(Role::Member, &host.name);
            let entries =
                self.revoked.iter().filter(|entry| own.iter().any(|one| one.serial == entry.serial));
            times.extend(entries.map(|entry| entry.at).max().map(|at| (host.name.clone(), at)));
        }
        times
    }

    /// Returns the serial number of each member's latest certificate.
    pub(super) fn serials(&self, blueprint: &Blueprint) -> BTreeMap<Name, String> {
        let names = blueprint.hosts.iter().map(|host| &host.name);
        names
            .filter_map(|name| Some((name.clone(), self.latest(Role::Member, name)?.serial_text())))
            .collect()
    }

    /// Writes the record, which then also has the certificates that were only found as files.
    pub(super) fn write_record(&self) -> Result<(), Error> {
        self.record.write()
    }
}
