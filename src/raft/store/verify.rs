//! Verifies the data directory before any of its data is used.

use std::path::Path;

use openraft::LogIdOptionExt as _;

use vipd_model::Name;

use super::blob::{StoreBlobKind, prefix};
use super::cells;
use super::core::StoreCore;
use super::error::{StoreDamage, StoreError};
use super::head::StoreHead;
use super::log::log_key;
use super::mark::SaveMarkContents;
use super::record;

/// Checks that the database has not lost a saved change. `found` is the content of the mark file, which holds the
/// number of the last change that was reported as saved. `head` must include that change.
pub(super) fn against_mark(head: Option<&StoreHead>, found: SaveMarkContents) -> Result<(), StoreDamage> {
    match (head, found) {
        // A missing head is fine if nothing was ever reported as saved: vipd may have stopped before its first save.
        (None, SaveMarkContents::Empty) => Ok(()),
        (None, SaveMarkContents::Valid(marked)) if marked.saved_change == 0 => Ok(()),
        (None, SaveMarkContents::Valid(marked)) => {
            Err(StoreDamage::SavedChangesLost { saved: marked.saved_change, found: 0 })
        }
        (Some(_), SaveMarkContents::Empty)
        | (_, SaveMarkContents::Unreadable | SaveMarkContents::NewerFormat(_)) => Err(StoreDamage::Mark),
        (Some(head), SaveMarkContents::Valid(marked)) => {
            if marked.incarnation != head.incarnation {
                return Err(StoreDamage::MarkOfAnother);
            }
            if head.change_count < marked.saved_change {
                return Err(StoreDamage::SavedChangesLost {
                    saved: marked.saved_change,
                    found: head.change_count,
                });
            }
            if head.change_count < marked.begun_change {
                tracing::warn!(
                    last_valid = head.change_count,
                    begun = marked.begun_change,
                    "the last write was torn or did not end; nobody was told that it was saved, and \
                     the last valid one stands"
                );
            }
            Ok(())
        }
    }
}

/// Checks that the cluster name and member name stored in `head` match `cluster` and `member`.
pub(super) fn identity(
    head: &StoreHead,
    dir: &Path,
    cluster: &Name,
    member: &Name,
) -> Result<(), StoreError> {
    for (what, found, expected) in [("cluster", &head.cluster, cluster), ("member", &head.member, member)] {
        if found != expected.as_str() {
            let found = found.clone();
            let expected = expected.to_string();
            return Err(StoreError::IdentityMismatch { path: dir.to_owned(), what, found, expected });
        }
    }
    Ok(())
}

/// Checks that all data referenced by the head record exists, and removes unreferenced data.
pub(super) fn contents(core: &StoreCore) -> Result<(), StoreError> {
    let head = core.head();
    if head.last.is_some() && head.vote.is_none() {
        return Err(StoreError::VoteMissing { path: core.dir.clone() });
    }
    remove_unreferenced(core, &head).map_err(|e| core.damaged(StoreDamage::Database(e)))?;
    check_checksum_chain(core, &head)?;
    if let Some(named) = &head.founding_record {
        let bytes = core.read_blob(StoreBlobKind::FoundingRecord, named).map_err(StoreError::Sled)?;
        let bytes = bytes.ok_or_else(|| core.damaged(StoreDamage::FoundingRecord))?;
        core.set_founding_record((!bytes.is_empty()).then_some(bytes));
    }
    // Load the snapshot only to validate it.
    core.snapshot().map(drop)
}

/// Removes log entries and blobs that `head` does not reference. A crash between two writes can leave them behind.
fn remove_unreferenced(core: &StoreCore, head: &StoreHead) -> Result<(), sled::Error> {
    if let Some(purged) = head.purged {
        remove(&core.log, core.log.range(..log_key(purged.index + 1)))?;
    }
    let end = head.last.next_index();
    remove(&core.log, core.log.range(log_key(end)..))?;
    let kept: Vec<Vec<u8>> =
        [(StoreBlobKind::Snapshot, head.snapshot), (StoreBlobKind::FoundingRecord, head.founding_record)]
            .into_iter()
            .filter_map(|(kind, named)| Some(prefix(kind, named?.generation)))
            .collect();
    for key in core.blobs.iter().keys() {
        let key = key?;
        if !kept.iter().any(|prefix| key.starts_with(prefix)) {
            core.blobs.remove(key)?;
        }
    }
    Ok(())
}

fn remove(tree: &sled::Tree, range: sled::Iter) -> Result<(), sled::Error> {
    for key in range.keys() {
        tree.remove(key?)?;
    }
    Ok(())
}

/// Checks that the log entries form an unbroken chain of checksums, from the last purged entry to `head.last`.
fn check_checksum_chain(core: &StoreCore, head: &StoreHead) -> Result<(), StoreError> {
    let mut next = head.purged.next_index();
    let mut link = head.purged_checksum;
    let mut last = head.purged;
    let end = head.last.next_index();
    while next < end {
        let bytes = cells::get(&core.log, &next.to_be_bytes());
        let bytes = bytes.map_err(|e| core.damaged(StoreDamage::Database(e)))?;
        if bytes.is_empty() {
            return Err(core.damaged(StoreDamage::MissingEntry { index: next }));
        }
        let record = record::decode(next, &bytes).map_err(|damage| core.damaged(damage))?;
        if record.previous_checksum != link {
            return Err(core.damaged(StoreDamage::BrokenChecksumChain { index: next }));
        }
        link = record.checksum;
        last = Some(record.entry.log_id);
        next += 1;
    }
    if last != head.last || link != head.last_checksum {
        let found = last.map(|id| id.index);
        let expected = head.last.map(|id| id.index);
        return Err(core.damaged(StoreDamage::WrongLogEnd { found, expected }));
    }
    Ok(())
}
