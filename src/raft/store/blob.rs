//! Stores the two large values (blobs): the snapshot, and the record of the cluster's founding. A new value is written
//! beside the old one. Then the head is pointed at the new value, and finally the old value is removed. So the head
//! never refers to a half-written value (FAULTS 19).

use prost::Message as _;

use crate::codec::{ProtoConvertible, SnapshotMessage};
use crate::types::{LogId, Snapshot};
use vipd_api::proto;

use super::cells;
use super::core::StoreCore;
use super::crc::crc32;
use super::error::{StoreDamage, StoreError};
use super::head::{StoreBlobRef, StoreHead};

/// The size limit of the founding record, which lists the members' incarnations and names. A record for 64 members
/// takes less than 20 KiB.
const MAX_FOUNDING_RECORD_BYTES: usize = 64 * 1024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StoreBlobKind {
    Snapshot,
    FoundingRecord,
}

impl StoreBlobKind {
    fn key_byte(self) -> u8 {
        match self {
            StoreBlobKind::Snapshot => b's',
            StoreBlobKind::FoundingRecord => b'f',
        }
    }

    fn slot(self, head: &mut StoreHead) -> &mut Option<StoreBlobRef> {
        match self {
            StoreBlobKind::Snapshot => &mut head.snapshot,
            StoreBlobKind::FoundingRecord => &mut head.founding_record,
        }
    }
}

/// The key prefix of the cells of one blob.
pub(super) fn prefix(kind: StoreBlobKind, generation: u64) -> Vec<u8> {
    let mut prefix = vec![kind.key_byte()];
    prefix.extend_from_slice(&generation.to_be_bytes());
    prefix
}

impl StoreCore {
    /// Stores `bytes` as the current blob of `kind`, unless the existing blob covers log entries beyond `last`.
    pub(super) fn put_blob(
        &self,
        kind: StoreBlobKind,
        bytes: &[u8],
        last: Option<LogId>,
    ) -> Result<(), StoreError> {
        let generation = self.next_generation();
        let new = prefix(kind, generation);
        self.check_write(cells::put(&self.blobs, &new, bytes))?;
        let crc = crc32(0, bytes);
        let named = StoreBlobRef { generation, len: bytes.len() as u64, crc, last };
        let old = self.update_head(|head| {
            let slot = kind.slot(head);
            match slot {
                Some(current) if current.last > last => Ok(Some(named)),
                Some(_) | None => Ok(slot.replace(named)),
            }
        })?;
        match old {
            Some(old) => self.check_write(cells::remove(&self.blobs, &prefix(kind, old.generation))),
            None => Ok(()),
        }
    }

    /// Reads the blob that the head refers to. `None` if its length or checksum does not match `named`.
    pub(super) fn read_blob(
        &self,
        kind: StoreBlobKind,
        named: &StoreBlobRef,
    ) -> Result<Option<Vec<u8>>, sled::Error> {
        let bytes = cells::get(&self.blobs, &prefix(kind, named.generation))?;
        let right = bytes.len() as u64 == named.len && crc32(0, &bytes) == named.crc;
        Ok(right.then_some(bytes))
    }

    /// The current snapshot.
    pub(super) fn snapshot(&self) -> Result<Option<Snapshot>, StoreError> {
        // Retry, because a newer snapshot may replace this one while it is being read. Snapshots are rare, so three
        // attempts are enough.
        let mut bytes = None;
        for _ in 0..3 {
            let Some(named) = self.head().snapshot else { return Ok(None) };
            bytes = self.read_blob(StoreBlobKind::Snapshot, &named)?;
            if bytes.is_some() {
                break;
            }
        }
        let damaged = || self.damaged(StoreDamage::Snapshot);
        let message = proto::SnapshotRequest::decode(bytes.ok_or_else(damaged)?.as_slice());
        let push = SnapshotMessage::from_proto(message.map_err(|_| damaged())?);
        let push = push.map_err(|_| damaged())?;
        Ok(Some(Snapshot { meta: push.meta, snapshot: push.data }))
    }

    /// Stores `bytes` as the record of the cluster's founding. Passing an empty slice removes the record.
    pub(super) fn put_founding_record(&self, bytes: &[u8]) -> Result<(), StoreError> {
        if bytes.len() > MAX_FOUNDING_RECORD_BYTES {
            let what = "the formation's record";
            let found = bytes.len();
            return Err(StoreError::TooLarge { what, found, max: MAX_FOUNDING_RECORD_BYTES });
        }
        self.put_blob(StoreBlobKind::FoundingRecord, bytes, None)?;
        self.set_founding_record((!bytes.is_empty()).then(|| bytes.to_vec()));
        Ok(())
    }
}
