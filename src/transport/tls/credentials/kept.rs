//! The revocation lists in a member's data directory. `node/revocations.rs` does the writing.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::sync::watch;

use super::Credentials;
use crate::tls::error::LoadError;
use crate::tls::lists::List;
use crate::tls::revocations::KEPT_MAX_MIB;
use crate::tls::shown::{DescribedList, describe_list};

/// The file with all lists.
const HISTORY: &str = "revocation-history.pem";

/// The file in which releases before 0.12 keep the newest list of each CA. Before 0.11 it is the only one.
const NEWEST: &str = "revocation-lists.pem";

/// How much of a file [`kept_lists`] reads. vipd can write these files, so root must not trust their size. The limit is far
/// past the size at which `status` warns.
const READ_MAX_BYTES: u64 = (4 * KEPT_MAX_MIB as u64) << 20;

/// Describes the lists that vipd has kept in `data_dir`. A missing file or a damaged list is skipped, as when vipd starts.
pub fn kept_lists(data_dir: &Path) -> Vec<DescribedList> {
    read(data_dir, READ_MAX_BYTES).iter().flat_map(|list| describe_list(&list.der)).collect()
}

/// Returns the undamaged lists in the first `max_bytes` of each file.
fn read(data_dir: &Path, max_bytes: u64) -> Vec<Arc<List>> {
    let mut lists = Vec::new();
    for name in [HISTORY, NEWEST] {
        let mut text = Vec::new();
        // After an error, `text` has what could be read.
        let _ = File::open(data_dir.join(name)).and_then(|file| file.take(max_bytes).read_to_end(&mut text));
        let ders = CertificateRevocationListDer::pem_slice_iter(&text).flatten();
        lists.extend(ders.flat_map(List::parse).map(Arc::new));
    }
    lists
}

impl Credentials {
    /// Adds the lists that an earlier process has kept. A missing file or a damaged list adds nothing, and the other members
    /// then provide the lists again. Fails if a list revokes this member's certificate.
    pub(super) fn restore_lists(&self, data_dir: &Path) -> Result<(), LoadError> {
        self.add_lists(read(data_dir, u64::MAX))?;
        self.ready().material.refuse_own_revocation(&self.files)
    }

    /// Returns the path and the content of the file that keeps the lists.
    pub fn lists_to_keep(&self, data_dir: &Path) -> (PathBuf, String) {
        (data_dir.join(HISTORY), self.ready().material.revocations().all().map(in_pem).collect())
    }

    /// Returns true if the lists take more than [`KEPT_MAX_MIB`].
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
