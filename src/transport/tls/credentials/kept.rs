//! The revocation lists in a member's data directory. `node/revocations.rs` does the writing.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::sync::watch;

use super::Credentials;
use crate::tls::error::LoadError;
use crate::tls::lists::List;

/// The file with the newest list of each CA. After a downgrade, 0.10 reads only this file, and overwrites it.
pub fn kept_lists(data_dir: &Path) -> PathBuf {
    data_dir.join("revocation-lists.pem")
}

/// The file with all lists.
fn all_lists(data_dir: &Path) -> PathBuf {
    data_dir.join("revocation-history.pem")
}

impl Credentials {
    /// Adds the lists that an earlier process has kept. A missing file or a damaged list adds nothing, and the other members
    /// then provide the lists again. Fails if a list revokes this member's certificate.
    pub(super) fn restore_lists(&self, data_dir: &Path) -> Result<(), LoadError> {
        let mut kept = Vec::new();
        for path in [all_lists(data_dir), kept_lists(data_dir)] {
            let text = std::fs::read(path).unwrap_or_default();
            let ders = CertificateRevocationListDer::pem_slice_iter(&text).flatten();
            kept.extend(ders.flat_map(List::parse).map(Arc::new));
        }
        self.add_lists(kept)?;
        self.ready().material.refuse_own_revocation(&self.files)
    }

    /// Returns the path and the content of each file, in the order in which they have to be written.
    pub fn lists_to_keep(&self, data_dir: &Path) -> [(PathBuf, String); 2] {
        let ready = self.ready();
        let revocations = ready.material.revocations();
        [
            (all_lists(data_dir), revocations.all().map(in_pem).collect()),
            (kept_lists(data_dir), revocations.newest().map(in_pem).collect()),
        ]
    }

    /// Returns true if the lists take more than [`crate::tls::KEPT_MAX_MIB`].
    pub fn keeps_too_many_lists(&self) -> bool {
        self.ready().material.revocations().is_over_limit()
    }

    /// Returns a receiver that is notified after each reload and each new list.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}

fn in_pem(list: &Arc<List>) -> String {
    pem::encode(&pem::Pem::new("X509 CRL", list.der.to_vec()))
}
