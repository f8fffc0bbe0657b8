//! The interface to the data directory, for everything that the cluster needs other than openraft's log and vote.

use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::codec::{ProtoConvertible, SnapshotMessage};
use crate::types::{Snapshot, SnapshotMeta};
use vipd_config::file;
use vipd_engine::ledger::Ledger;
use vipd_model::{ClusterId, Incarnation};

use super::RaftStore;
use super::blob::StoreBlobKind;
use super::dir;
use super::error::{StoreDamage, StoreError};

/// One measurement of the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskProbeResult {
    /// How long it took to sync a small write.
    pub sync_time: Duration,
    /// The free space of the file system; `None` if it is not known.
    pub free_bytes: Option<u64>,
}

/// A member's durable state, other than its log and its vote. Each setter's future resolves once the value is durable.
pub trait DurableMemberState: Send + Sync + 'static {
    /// This data directory's random Raft id, never zero.
    fn incarnation(&self) -> Incarnation;

    /// Returns true if the store was newly created rather than loaded from existing data.
    fn is_fresh(&self) -> bool;

    /// Returns true if this store has never appended or applied an entry.
    fn log_is_empty(&self) -> bool;

    /// Returns the number of changes saved to this directory. The number decreases only if the directory is replaced by
    /// an older copy of itself. Implementations that do not count changes return 0, and therefore cannot detect that
    /// kind of rollback.
    fn saved_changes(&self) -> u64 {
        0
    }

    /// Marks this directory's data as abandoned. When the store is next opened, it moves the data aside and starts a
    /// new incarnation.
    fn abandon(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Raises [`saved_changes`](Self::saved_changes) above `count`.
    fn raise_saved_changes(&self, _count: u64) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns true if this open has dropped the log.
    fn has_dropped_log(&self) -> bool {
        false
    }

    /// Makes the next open drop the log, the snapshot and the founding record. The identity and the vote stay. The vote becomes
    /// uncommitted, so that Raft accepts another leader of its term.
    fn drop_log(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Keeps `ledger` in a file, in place of the one that was set aside before.
    fn set_ledger_aside(&self, _ledger: &Ledger) -> io::Result<()> {
        Ok(())
    }

    /// Returns the ledger that was set aside last.
    fn dropped_ledger(&self) -> Option<Ledger> {
        None
    }

    /// Measures the disk by syncing a small write, which is queued behind pending saves. Returns `None` if this store
    /// does not support probing, or has failed.
    fn probe(&self) -> BoxFuture<'_, Option<DiskProbeResult>> {
        Box::pin(std::future::ready(None))
    }

    /// Returns true if a caller is waiting for a save to complete. A pending disk probe does not count as a save.
    fn is_saving(&self) -> bool {
        false
    }

    /// Marks the store as failed because a save has hung. This terminates the process.
    fn give_up(&self, _waited: Duration) {}

    /// The cluster that this incarnation belongs to.
    fn group(&self) -> Option<ClusterId>;

    /// Records that this incarnation belongs to `group`. Fails if the log already has entries from a different cluster.
    fn set_group(&self, group: ClusterId) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Returns the founding record stored by [`set_founding_record`](Self::set_founding_record).
    fn forming(&self) -> Option<Vec<u8>>;

    /// Stores the record of the cluster's founding (at most 64 KiB). Passing an empty slice removes the record.
    fn set_forming<'a>(&'a self, bytes: &'a [u8]) -> BoxFuture<'a, Result<(), StoreError>>;

    /// The longest lease that this incarnation ever granted, in milliseconds.
    fn longest_lease_ms(&self) -> u64;

    /// Raises [`longest_lease_ms`](Self::longest_lease_ms) to `ms`, and never lowers it. Call this before a lease of
    /// that length is granted.
    fn raise_longest_lease_ms(&self, ms: u64) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Stores `data` as the current snapshot, unless it is older than the current one.
    fn put_snapshot<'a>(
        &'a self,
        meta: &'a SnapshotMeta,
        data: &'a [u8],
    ) -> BoxFuture<'a, Result<(), StoreError>>;

    /// The current snapshot.
    fn snapshot(&self) -> Result<Option<Snapshot>, StoreError>;

    /// The error for a snapshot that is intact but contains no ledger.
    fn no_ledger(&self) -> StoreError;
}

impl DurableMemberState for RaftStore {
    fn incarnation(&self) -> Incarnation {
        Incarnation(self.core.head().incarnation)
    }

    fn is_fresh(&self) -> bool {
        self.core.is_fresh
    }

    fn log_is_empty(&self) -> bool {
        self.core.head().last.is_none()
    }

    fn saved_changes(&self) -> u64 {
        self.core.saved_changes()
    }

    fn abandon(&self) -> Result<(), StoreError> {
        dir::create_marker(&self.core.dir, dir::ABANDONED_MARKER)
    }

    fn raise_saved_changes(&self, count: u64) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            self.core.update_head(|head| {
                // The count comes from another member, and has to leave room for all later changes.
                head.change_count = head.change_count.max(count.min(u64::MAX / 2));
                Ok(())
            })?;
            self.flusher.wait_until_saved().await
        })
    }

    fn has_dropped_log(&self) -> bool {
        self.core.has_dropped_log
    }

    fn drop_log(&self) -> Result<(), StoreError> {
        dir::create_marker(&self.core.dir, dir::DIVERGED_MARKER)
    }

    fn set_ledger_aside(&self, ledger: &Ledger) -> io::Result<()> {
        let path = self.core.dir.join(dir::DROPPED_LEDGER);
        // After a failure, the earlier ledger must not be taken for this one.
        file::replace(&path, &serde_json::to_vec_pretty(ledger)?)
            .inspect_err(|_| drop(std::fs::remove_file(&path)))
    }

    fn dropped_ledger(&self) -> Option<Ledger> {
        serde_json::from_slice(&std::fs::read(self.core.dir.join(dir::DROPPED_LEDGER)).ok()?).ok()
    }

    fn probe(&self) -> BoxFuture<'_, Option<DiskProbeResult>> {
        Box::pin(self.flusher.probe())
    }

    fn is_saving(&self) -> bool {
        self.flusher.is_saving()
    }

    fn give_up(&self, waited: Duration) {
        self.core.fail(&StoreError::Hung(waited));
    }

    fn group(&self) -> Option<ClusterId> {
        self.core.head().cluster_id
    }

    fn set_group(&self, group: ClusterId) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            self.core.update_head(|head| match head.cluster_id {
                Some(other) if other != group && head.last.is_some() => {
                    Err(StoreError::OtherCluster { other })
                }
                Some(_) | None => {
                    head.cluster_id = Some(group);
                    Ok(())
                }
            })?;
            self.flusher.wait_until_saved().await
        })
    }

    fn forming(&self) -> Option<Vec<u8>> {
        self.core.founding_record()
    }

    fn set_forming<'a>(&'a self, bytes: &'a [u8]) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            self.core.put_founding_record(bytes)?;
            self.flusher.wait_until_saved().await
        })
    }

    fn longest_lease_ms(&self) -> u64 {
        self.core.head().longest_lease_ms
    }

    fn raise_longest_lease_ms(&self, ms: u64) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            if self.core.lease_saved_ms() >= ms {
                return Ok(());
            }
            self.core.update_head(|head| {
                head.longest_lease_ms = head.longest_lease_ms.max(ms);
                Ok(())
            })?;
            self.flusher.wait_until_saved().await?;
            self.core.note_lease_saved(ms);
            Ok(())
        })
    }

    fn put_snapshot<'a>(
        &'a self,
        meta: &'a SnapshotMeta,
        data: &'a [u8],
    ) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let push = SnapshotMessage { vote: None, meta: meta.clone(), data: data.to_vec() };
            let bytes = prost::Message::encode_to_vec(&push.to_proto()?);
            self.core.put_blob(StoreBlobKind::Snapshot, &bytes, meta.last_log_id)?;
            self.flusher.wait_until_saved().await
        })
    }

    fn snapshot(&self) -> Result<Option<Snapshot>, StoreError> {
        self.core.snapshot()
    }

    fn no_ledger(&self) -> StoreError {
        self.core.damaged(StoreDamage::Snapshot)
    }
}
