//! A member's TLS files and data directory, for the tests of revocation lists.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use tempfile::TempDir;
use vipd_api::proto;
use vipd_config::Config;
use vipd_transport::tls::{
    CrlError, CrlFetchOutcome, ListenerPortKind, TlsCredentials, TlsFilePaths, TlsLoadError,
    TransportSecurity, kept_lists,
};

use crate::handshake::{meet, member_a, name};
use crate::pki::Pki;
use crate::revoked::issue_with_serial;

pub const OWN_SERIAL: u64 = 10;

/// Every host is az-a, because no test here connects two members.
pub struct Host {
    dir: TempDir,
    pub config: Config,
    pub credentials: Arc<TlsCredentials>,
}

impl Host {
    /// The host's certificate comes from `pki`, and its `tls.crl` revokes nothing.
    pub fn new(pki: &Pki) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let TlsFilePaths { ca, cert, key, .. } = issue_with_serial(pki, "member/az-a", OWN_SERIAL);
        let mut config = crate::member::config(dir.path(), "");
        let copy = |file: &std::path::Path| {
            let own = dir.path().join(file.file_name().unwrap());
            fs::copy(file, &own).unwrap();
            Some(own)
        };
        config.tls.ca = copy(&ca);
        config.tls.cert = copy(&cert);
        config.tls.key = copy(&key);
        config.tls.crl = copy(&pki.write_list("crl.pem", 5, &[], 30));
        fs::create_dir(&config.data_dir).unwrap();
        Self { credentials: start(&config).unwrap(), dir, config }
    }

    /// Replaces one of the TLS files, and reloads them.
    pub fn put(&self, file: &str, content: &str) -> Result<(), TlsLoadError> {
        fs::write(self.dir.path().join(file), content).unwrap();
        self.credentials.reload()
    }

    pub fn load(&self, lists: &str) {
        self.put("crl.pem", lists).unwrap();
    }

    pub fn trust(&self, cas: &[&Pki]) {
        self.put("ca.pem", &cas.iter().map(|pki| pki.certificate()).collect::<String>()).unwrap();
    }

    pub fn save(&self) {
        self.credentials.save_lists(&self.config.data_dir).unwrap();
    }

    pub fn history(&self) -> PathBuf {
        self.config.data_dir.join("revocation-history.pem")
    }

    pub fn kept_count(&self) -> usize {
        self.save();
        kept_lists(&self.config.data_dir).len()
    }

    pub fn restart(&mut self) -> Result<(), TlsLoadError> {
        self.credentials = start(&self.config)?;
        Ok(())
    }

    pub fn report(&self) -> proto::Member {
        proto::Member { revocation_digest: self.credentials.lists_digest(), ..proto::Member::default() }
    }

    /// Fetches whatever `other` announces, as from az-b. Returns why lists were refused.
    pub fn fetch(&self, other: &Self) -> Vec<CrlError> {
        std::iter::from_fn(|| self.fetch_page(other)).filter_map(|taken| taken.refused).collect()
    }

    /// Returns `None` if nothing is left to fetch.
    pub fn fetch_page(&self, other: &Self) -> Option<CrlFetchOutcome> {
        let member = name("az-b");
        let offer = self.credentials.open_offer(&member, &other.report())?;
        let answer = other.credentials.answer(&self.credentials.next_request(&member, &offer).unwrap());
        Some(self.credentials.take_lists(&member, &offer, answer))
    }

    /// The CA whose list `other` uses in vain, as far as this host is concerned.
    pub fn unverified_of(&self, other: &Self) -> Option<String> {
        self.credentials.unverified_issuer(&name("az-b"), &other.report())
    }

    pub async fn admits(&self, person: &Arc<TlsCredentials>) -> bool {
        meet(&self.credentials, ListenerPortKind::Operators, Arc::clone(person), member_a()).await.1.is_ok()
    }
}

fn start(config: &Config) -> Result<Arc<TlsCredentials>, TlsLoadError> {
    Ok(Arc::clone(TransportSecurity::of_member(config)?.credentials().unwrap()))
}

/// An operator of `pki`, who trusts the members of `members` too.
pub fn operator(pki: &Pki, serial: u64, members: &Pki) -> Arc<TlsCredentials> {
    let files = issue_with_serial(pki, "operator/alice", serial);
    let ca = pki.path("both.pem");
    fs::write(&ca, pki.certificate() + &members.certificate()).unwrap();
    Arc::new(TlsCredentials::of_person(TlsFilePaths { ca, ..files }).unwrap())
}
