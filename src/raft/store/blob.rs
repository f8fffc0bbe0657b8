//! Stores the two large values (blobs): the snapshot, and the record of the cluster's founding. A new value is written
//! beside the old one. Then the head is pointed at the new value, and finally the old value is removed. So the head
//! never refers to a half-written value (FAULTS 19).

use prost::Message as _;

use crate::codec::{SnapshotPush, Wire};
use crate::types::{LogId, Snapshot};
use vipd_api::proto;

use super::cells;
use super::core::Core;
use super::crc::crc32;
use super::error::{Damage, StoreError};
use super::head::{BlobRef, Head};

/// The size limit of the founding record, which lists the members' incarnations and names. A record for 64 members
/// takes less than 20 KiB.
const MAX_FORMING_BYTES: usize = 64 * 1024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Snapshot,
    Forming,
}

impl Kind {
    fn letter(self) -> u8 {
        match self {
            Kind::Snapshot => b's',
            Kind::Forming => b'f',
        }
    }

    fn slot(self, head: &mut Head) -> &mut Option<BlobRef> {
        match self {
            Kind::Snapshot => &mut head.snapshot,
            Kind::Forming => &mut head.forming,
        }
    }
}

/// The key prefix of the cells of one blob.
pub(super) fn prefix(kind: Kind, generation: u64) -> Vec<u8> {
    let mut prefix = vec![kind.letter()];
    prefix.extend_from_slice(&generation.to_be_bytes());
    prefix
}

impl Core {
    /// Stores `bytes` as the current blob of `kind`, unless the existing blob covers log entries beyond `last`.
    pub(super) fn put_blob(&self, kind: Kind, bytes: &[u8], last: Option<LogId>) -> Result<(), StoreError> {
        let generation = self.next_generation();
        let new = prefix(kind, generation);
        self.write(cells::put(&self.blobs, &new, bytes))?;
        let crc = crc32(0, bytes);
        let named = BlobRef { generation, len: bytes.len() as u64, crc, last };
        let old = self.update(|head| {
            let slot = kind.slot(head);
            match slot {
                Some(current) if current.last > last => Ok(Some(named)),
                Some(_) | None => Ok(slot.replace(named)),
            }
        })?;
        match old {
            Some(old) => self.write(cells::remove(&self.blobs, &prefix(kind, old.generation))),
            None => Ok(()),
        }
    }

    /// Reads the blob that the head refers to. `None` if its length or checksum does not match `named`.
    pub(super) fn blob(&self, kind: Kind, named: &BlobRef) -> Result<Option<Vec<u8>>, sled::Error> {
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
            bytes = self.blob(Kind::Snapshot, &named)?;
            if bytes.is_some() {
                break;
            }
        }
        let damaged = || self.damaged(Damage::Snapshot);
        let message = proto::SnapshotRequest::decode(bytes.ok_or_else(damaged)?.as_slice());
        let push = SnapshotPush::from_proto(message.map_err(|_| damaged())?);
        let push = push.map_err(|_| damaged())?;
        Ok(Some(Snapshot { meta: push.meta, snapshot: push.data }))
    }

    /// Stores `bytes` as the record of the cluster's founding. Passing an empty slice removes the record.
    pub(super) fn put_forming(&self, bytes: &[u8]) -> Result<(), StoreError> {
        if bytes.len() > MAX_FORMING_BYTES {
            let (what, found) = ("the formation's record", bytes.len());
            return Err(StoreError::TooLarge { what, found, max: MAX_FORMING_BYTES });
        }
        self.put_blob(Kind::Forming, bytes, None)?;
        self.set_forming((!bytes.is_empty()).then(|| bytes.to_vec()));
        Ok(())
    }
}
