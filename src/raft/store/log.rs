//! Implements openraft's storage traits for the log and the vote.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::LogIdOptionExt as _;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use prost::Message as _;

use crate::codec::ProtoConvertible;
use crate::types::{LogId, RaftLogEntry, TypeConfig, Vote};
use vipd_api::proto;
use vipd_runtime::fault;

use super::RaftStore;
use super::cells;
use super::core::{COMMITTED_KEY, StoreCore};
use super::crc::{seal, unseal};
use super::error::{StoreDamage, StoreError};
use super::flush::FlushJob;
use super::record;

/// The limit on how many bytes a replication task reads at a time. A batch of this size is far below the message size
/// limit, and takes much less than a heartbeat interval to read and send.
const READ_BYTES: usize = 256 * 1024;

/// The key prefix shared by all cells of the entry at `index`.
pub(super) fn log_key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

/// Extracts the log index from a cell's key.
pub(super) fn index_of(key: &[u8]) -> Option<u64> {
    key.first_chunk().map(|index| u64::from_be_bytes(*index))
}

/// Reads the log and the vote. There may be any number of readers.
#[derive(Clone)]
pub struct StoreLogReader {
    core: Arc<StoreCore>,
}

impl StoreCore {
    fn append(&self, entries: &[RaftLogEntry]) -> Result<(), StoreError> {
        self.update_head(|head| {
            let mut records = Vec::with_capacity(entries.len());
            let mut last = head.last;
            let mut link = head.last_checksum;
            for entry in entries {
                let found = entry.log_id.index;
                if last.is_some_and(|last| last.index + 1 != found) {
                    return Err(StoreError::LogGap { found, last: last.map(|id| id.index) });
                }
                let (record, next) = record::encode(entry, link)?;
                records.push((found, record));
                last = Some(entry.log_id);
                link = next;
            }
            for (index, record) in records {
                self.check_write(cells::put(&self.log, &log_key(index), &record))?;
            }
            // If there is no vote yet, store openraft's default vote. openraft's `initialize` writes its entry before
            // any vote, and vipd refuses to open a store that has a log but no vote (FAULTS 15).
            let incarnation = head.incarnation;
            head.vote.get_or_insert_with(|| Vote::new(0, incarnation));
            head.last = last;
            head.last_checksum = link;
            Ok(())
        })
    }

    fn truncate_after(&self, keep: Option<LogId>) -> Result<(), StoreError> {
        let head = self.head();
        let keep = keep.max(head.purged);
        if keep.map(|id| id.index) >= head.last.map(|id| id.index) {
            return Ok(());
        }
        let link = if keep == head.purged {
            head.purged_checksum
        } else {
            self.read_record(keep.map_or(0, |id| id.index))?.checksum
        };
        self.update_head(|head| {
            head.last = keep;
            head.last_checksum = link;
            Ok(())
        })?;
        for key in self.log.range(log_key(keep.next_index())..).keys() {
            let key = self.check_write(key)?;
            self.check_write(self.log.remove(key))?;
        }
        Ok(())
    }

    fn purge(&self, upto: LogId) -> Result<(), StoreError> {
        let head = self.head();
        if head.purged.is_some_and(|purged| purged.index >= upto.index) {
            return Ok(());
        }
        let last = head.last.map(|id| id.index);
        let link = if last > Some(upto.index) {
            self.read_record(upto.index + 1)?.previous_checksum
        } else if last == Some(upto.index) {
            head.last_checksum
        } else {
            // Restart the checksum chain. The next entry follows a snapshot, so it has no previous entry to link to.
            0
        };
        self.update_head(|head| {
            head.purged = Some(upto);
            head.purged_checksum = link;
            if last <= Some(upto.index) {
                head.last = Some(upto);
                head.last_checksum = link;
            }
            Ok(())
        })
    }

    /// Removes the cells of purged entries, at most `keys` cells per call. Returns true if more may remain.
    pub(super) fn sweep_purged(&self, keys: usize) -> bool {
        let end = self.head().purged.next_index();
        let mut left = keys;
        for key in self.log.range(..log_key(end)).keys().take(keys) {
            let removed = key.and_then(|key| self.log.remove(key));
            if self.check_write(removed).is_err() {
                return false;
            }
            left -= 1;
        }
        left == 0
    }

    fn read_record(&self, index: u64) -> Result<record::StoredLogEntry, StoreError> {
        let bytes = cells::get(&self.log, &log_key(index))?;
        if bytes.is_empty() {
            return Err(self.damaged(StoreDamage::MissingEntry { index }));
        }
        record::decode(index, &bytes).map_err(|damage| self.damaged(damage))
    }

    /// Returns the log entries in `start..end`. Stops early once their total size exceeds `max_bytes`.
    fn read_entries(&self, start: u64, end: u64, max_bytes: usize) -> Result<Vec<RaftLogEntry>, StoreError> {
        let head = self.head();
        let start = start.max(head.purged.next_index());
        let end = end.min(head.last.next_index());
        let mut entries: Vec<RaftLogEntry> = Vec::new();
        let mut bytes = 0;
        let mut index = start;
        while index < end && bytes <= max_bytes {
            let record = cells::get(&self.log, &log_key(index))?;
            bytes += record.len();
            if !record.is_empty() {
                let record = record::decode(index, &record);
                entries.push(record.map_err(|damage| self.damaged(damage))?.entry);
            } else if !entries.is_empty() || self.is_hole(index)? {
                return Err(self.damaged(StoreDamage::MissingEntry { index }));
            }
            index += 1;
        }
        Ok(entries)
    }

    /// Returns true if the missing entry at `index` is a hole in the log. It is not a hole if the entry has just been
    /// purged, or if the log starts at a later index.
    fn is_hole(&self, index: u64) -> Result<bool, StoreError> {
        if index < self.head().purged.next_index() {
            return Ok(false);
        }
        let first = self.log.first()?;
        Ok(first.and_then(|(key, _)| index_of(&key)).is_none_or(|first| first < index))
    }
}

impl RaftLogReader<TypeConfig> for StoreLogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftLogEntry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        Ok(self.core.read_entries(start, end, usize::MAX)?)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<RaftLogEntry>, io::Error> {
        Ok(self.core.read_entries(start, end, READ_BYTES)?)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.core.head().vote)
    }
}

impl RaftLogStorage<TypeConfig> for RaftStore {
    type LogReader = StoreLogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let head = self.core.head();
        Ok(LogState { last_purged_log_id: head.purged, last_log_id: head.last })
    }

    async fn get_log_reader(&mut self) -> StoreLogReader {
        StoreLogReader { core: self.core.clone() }
    }

    /// Saves `vote`. A vote that this member casts is synced to disk before any other member learns of it.
    ///
    /// A vote that is marked as committed need not be synced at once. It only records that a quorum has voted, and each
    /// of those voters has saved its own vote. So nobody else can win that term, even if this member forgets the
    /// committed vote. The vote is synced later, before this member acknowledges its first entry from the new leader
    /// (docs/internals/decisions/0032).
    ///
    /// There is one exception: a committed vote is synced at once if any log entries are still unsaved. This is
    /// necessary because openraft assumes that all earlier writes are durable when `save_vote` returns.
    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.core.update_head(|head| {
            head.vote = Some(*vote);
            Ok(())
        })?;
        if !vote.is_committed() || self.flusher.has_unsaved_appends() {
            self.flusher.wait_until_saved().await?;
        }
        fault!(wait "store.vote.saved");
        Ok(())
    }

    /// Stores the commit position as a hint, which keeps openraft from serving an older ledger after a restart. The
    /// hint becomes durable with the next save.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.core.check_not_failed()?;
        let Some(committed) = committed else { return Ok(()) };
        let message = committed.to_proto().map_err(StoreError::Codec)?;
        let bytes = seal(&message.encode_to_vec());
        self.core.check_write(self.core.meta.insert(COMMITTED_KEY, bytes))?;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let Some(sealed) = self.core.meta.get(COMMITTED_KEY).map_err(StoreError::Sled)? else {
            return Ok(None);
        };
        let message = unseal(&sealed).and_then(|bytes| proto::LogId::decode(bytes).ok());
        Ok(message.and_then(|message| LogId::from_proto(message).ok()))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = RaftLogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<RaftLogEntry> = entries.into_iter().collect();
        self.core.append(&entries)?;
        Ok(self.flusher.append(callback).await?)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.core.truncate_after(last_log_id)?;
        Ok(self.flusher.wait_until_saved().await?)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.core.purge(log_id)?;
        Ok(self.flusher.submit(FlushJob::Sweep).await?)
    }
}
