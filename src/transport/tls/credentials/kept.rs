//! The revocation lists in a member's data directory. `node/revocations.rs` decides when they are saved.
//!
//! The file has the lists in PEM, after a line with their checksum. It is read and written one list at a time.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read as _};
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::sync::watch;

use super::TlsCredentials;
use crate::tls::error::TlsLoadError;
use crate::tls::lists::{ParsedCrl, fingerprint};
use crate::tls::revocations::{CrlStore, KEPT_MAX_MIB};
use crate::tls::shown::{CrlDetails, describe_list};
use vipd_config::file::{self, FileVersion};

/// The file with all lists.
const HISTORY: &str = "revocation-history.pem";

/// The file in which releases before 0.12 keep the newest list of each CA. Before 0.11 it is the only one.
const NEWEST: &str = "revocation-lists.pem";

/// How much of a file [`kept_lists`] reads. vipd can write these files, so root must not trust their size. The limit is far
/// past the size at which `status` warns.
const READ_MAX_BYTES: u64 = (4 * KEPT_MAX_MIB as u64) << 20;

/// Describes the lists that vipd has kept in `data_dir`. A missing file or a damaged list is skipped, as when vipd starts.
pub fn kept_lists(data_dir: &Path) -> Vec<CrlDetails> {
    let mut described = Vec::new();
    for file in [HISTORY, NEWEST].into_iter().flat_map(|name| File::open(data_dir.join(name))) {
        let ders = CertificateRevocationListDer::pem_reader_iter(file.take(READ_MAX_BYTES)).flatten();
        described.extend(ders.flat_map(ParsedCrl::parse).flat_map(|list| describe_list(&list.der)));
    }
    described
}

/// The first line of a file with these lists. Without it, a file that is cut between two lists would look sound.
fn header<'a>(lists: impl IntoIterator<Item = &'a Arc<ParsedCrl>>) -> String {
    format!("checksum {}\n", fingerprint(lists.into_iter().map(|list| list.fingerprint.as_bytes())))
}

/// Identifies the content of the history file, so that vipd need not read the file to tell whether it is up to date.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct CrlHistoryFingerprint {
    header: String,
    version: Option<FileVersion>,
}

struct CrlHistoryContents {
    /// The undamaged lists.
    lists: Vec<Arc<ParsedCrl>>,
    integrity: CrlHistoryIntegrity,
}

#[derive(PartialEq, Eq)]
enum CrlHistoryIntegrity {
    /// The checksum matches.
    Intact,
    /// The file is from a release before 0.12, which writes no checksum, and shows no damage.
    Plausible,
    Damaged,
}

fn read(path: &Path, known: &CrlStore) -> io::Result<CrlHistoryContents> {
    let mut reader = BufReader::new(File::open(path)?);
    let beginning = reader.fill_buf()?.to_vec();
    let mut lists = Vec::new();
    let mut blocks = 0;
    for der in CertificateRevocationListDer::pem_reader_iter(reader) {
        blocks += 1;
        lists.extend(der.ok().and_then(|der| known.parse(der).ok()));
    }
    if lists.len() == blocks && beginning.starts_with(header(&lists).as_bytes()) {
        return Ok(CrlHistoryContents { lists, integrity: CrlHistoryIntegrity::Intact });
    }
    // The damage may have changed a serial number, so such a list must not revoke anything.
    lists.retain(|list| !known.has_false_signature(list));
    let is_plausible = lists.len() == blocks && beginning.starts_with(b"-----BEGIN X509 CRL-----");
    Ok(CrlHistoryContents {
        lists,
        integrity: if is_plausible { CrlHistoryIntegrity::Plausible } else { CrlHistoryIntegrity::Damaged },
    })
}

impl TlsCredentials {
    /// Adds the lists that an earlier process has kept. Damage prevents no start, because the other members provide the lists
    /// again. Fails if a list revokes this member's certificate.
    pub(super) fn restore_lists(&mut self, data_dir: &Path) -> Result<(), TlsLoadError> {
        let history = data_dir.join(HISTORY);
        let damage = self.restore_from(&history)?;
        let earlier_damage = self.restore_from(&data_dir.join(NEWEST))?;
        // The history has all lists of the earlier file, which vipd never repairs.
        self.damage = if history.exists() { damage } else { damage.or(earlier_damage) };
        self.settle_lists()?;
        self.active().material.refuse_own_revocation(&self.files)
    }

    /// Returns a warning if the file at `path` may have lost a list.
    fn restore_from(&self, path: &Path) -> Result<Option<String>, TlsLoadError> {
        let version = FileVersion::of(path);
        let fault = match read(path, self.active().material.revocations()) {
            Ok(CrlHistoryContents { lists, integrity }) => {
                if integrity == CrlHistoryIntegrity::Intact {
                    *self.saved.lock() = Some(CrlHistoryFingerprint { header: header(&lists), version });
                }
                self.add_lists(lists)?;
                if integrity != CrlHistoryIntegrity::Damaged {
                    return Ok(None);
                }
                "is damaged".to_owned()
            }
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => format!("cannot be read ({error})"),
        };
        Ok(Some(format!(
            "{} {fault}, so this member may admit revoked certificates until it has fetched the lists from another member",
            path.display()
        )))
    }

    /// Writes the lists to `data_dir`, unless they are there already.
    pub fn save_lists(&self, data_dir: &Path) -> io::Result<()> {
        let path = data_dir.join(HISTORY);
        let lists: Vec<Arc<ParsedCrl>> = self.active().material.revocations().all().cloned().collect();
        let wanted = CrlHistoryFingerprint { header: header(&lists), version: FileVersion::of(&path) };
        let mut saved = self.saved.lock();
        if saved.as_ref() == Some(&wanted) || (lists.is_empty() && wanted.version.is_none()) {
            return Ok(());
        }
        file::replace_with(&path, 0o600, None, |file| {
            file.write_all(wanted.header.as_bytes())?;
            lists.iter().try_for_each(|list| file.write_all(in_pem(list).as_bytes()))
        })?;
        *saved = Some(CrlHistoryFingerprint { version: FileVersion::of(&path), ..wanted });
        Ok(())
    }

    /// Returns true if the lists take more than [`KEPT_WARNING_MIB`](crate::tls::KEPT_WARNING_MIB).
    pub fn keeps_too_many_lists(&self) -> bool {
        self.active().material.revocations().is_near_limit()
    }

    /// Returns a receiver that is notified after each reload, and whenever there are new lists to save.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}

fn in_pem(list: &ParsedCrl) -> String {
    pem::encode(&pem::Pem::new("X509 CRL", list.der.to_vec()))
}
