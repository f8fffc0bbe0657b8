//! The revocation lists that members hand to each other, and keep in their data directories. `node/revocations.rs` does
//! the calls and the writing.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::PoisonError;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::sync::watch;

use super::{Credentials, Ready};
use crate::tls::error::LoadError;
use crate::tls::lists::{LISTS_MAX, List, ListError};
use vipd_api::proto::ListVersion;
use vipd_model::Name;

/// The file in which a member keeps the lists that it uses.
pub fn kept_lists(data_dir: &Path) -> PathBuf {
    data_dir.join("revocation-lists.pem")
}

/// The versions that each member has announced, but whose list was refused. They are recorded per member, so that one
/// member's false list does not hide the real one.
#[derive(Default, Debug)]
pub(super) struct Refused(BTreeMap<Name, VecDeque<ListVersion>>);

impl Credentials {
    /// Identifies the CAs in `tls.ca`.
    pub fn trusted_cas(&self) -> String {
        self.ready().material.trusted_cas.clone()
    }

    /// The versions of the lists in use.
    pub fn list_versions(&self) -> Vec<ListVersion> {
        self.ready().material.lists.iter().take(LISTS_MAX).map(|list| list.version.clone()).collect()
    }

    /// Returns the list with this id in DER, for another member.
    pub fn list(&self, id: &str) -> Option<Vec<u8>> {
        Some(self.ready().material.lists.get(id)?.der.to_vec())
    }

    /// Returns a list that `member` has announced, and that has to be fetched because it is newer than the list in use.
    pub fn missing_list<'a>(&self, member: &Name, announced: &'a [ListVersion]) -> Option<&'a ListVersion> {
        let ready = self.ready();
        let refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        let refused = refused.0.get(member);
        announced.iter().take(LISTS_MAX).find(|version| {
            ready.material.lists.lack(version) && !refused.is_some_and(|all| all.contains(version))
        })
    }

    /// Uses the list that `member` has sent for `announced`, and ends the connections that it revokes. Whatever the
    /// result is, that version no longer counts as missing.
    pub fn take_list(&self, member: &Name, announced: &ListVersion, der: Vec<u8>) -> Result<(), ListError> {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let result = List::parse(der.into()).and_then(|list| self.add_list(list));
        if self.ready().material.lists.lack(announced) {
            let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
            let versions = refused.0.entry(member.clone()).or_default();
            versions.push_front(announced.clone());
            versions.truncate(LISTS_MAX);
        }
        result
    }

    fn add_list(&self, list: List) -> Result<(), ListError> {
        let before = self.ready();
        let material = before.material.with_list(list)?;
        self.replace(Ready::new(before.version.clone(), material)?);
        Ok(())
    }

    /// Adds the lists that an earlier process has kept. A missing or damaged file adds nothing, and the other members then
    /// provide the lists again. Fails if a list revokes this member's certificate.
    pub(super) fn restore_lists(&self, path: &Path) -> Result<(), LoadError> {
        let text = vipd_config::file::read(path).unwrap_or_default();
        let kept = CertificateRevocationListDer::pem_slice_iter(&text).map_while(Result::ok);
        let kept: Vec<List> = kept.filter_map(|der| List::parse(der).ok()).collect();
        let before = self.ready();
        let material = before.material.clone().with_known_lists(&self.files, &kept)?;
        self.replace(Ready::new(before.version.clone(), material)?);
        Ok(())
    }

    /// Returns the lists in use in PEM, as the content of [`kept_lists`].
    pub fn lists_to_keep(&self) -> String {
        let ready = self.ready();
        ready
            .material
            .lists
            .iter()
            .map(|list| pem::encode(&pem::Pem::new("X509 CRL", list.der.to_vec())))
            .collect()
    }

    /// Returns a receiver that is notified after each reload and each new list.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}
