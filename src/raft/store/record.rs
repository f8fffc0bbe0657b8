//! The stored form of a log entry: its link (a chained checksum), the previous entry's link, and the entry itself.
//!
//! A link is computed over the entry's index, the previous link and the entry's contents. The links form a chain from
//! the last purged entry to the head. The chain breaks if an entry is modified, missing or misplaced, or if a deleted
//! entry reappears.

use prost::Message as _;

use crate::codec::ProtoConvertible;
use crate::types::RaftLogEntry;
use vipd_api::proto;

use super::crc::crc32;
use super::error::{StoreDamage, StoreError};

/// The maximum size of a record. A command takes at most half of this limit. A membership of 64 nodes with the longest
/// names and addresses takes nearly all of it.
const MAX_RECORD_BYTES: usize = 64 * 1024;

pub(super) struct StoredLogEntry {
    pub entry: RaftLogEntry,
    pub checksum: u32,
    /// The link (chained checksum) of the previous entry.
    pub previous_checksum: u32,
}

fn chain_checksum(index: u64, before: u32, body: &[u8]) -> u32 {
    let crc = crc32(0, &index.to_be_bytes());
    crc32(crc32(crc, &before.to_le_bytes()), body)
}

/// Encodes `entry`, and returns the record and its link (chained checksum). `before` is the previous entry's link.
pub(super) fn encode(entry: &RaftLogEntry, before: u32) -> Result<(Vec<u8>, u32), StoreError> {
    let body = entry.to_proto()?.encode_to_vec();
    if body.len() > MAX_RECORD_BYTES {
        let found = body.len();
        return Err(StoreError::TooLarge { what: "a log entry", found, max: MAX_RECORD_BYTES });
    }
    let link = chain_checksum(entry.log_id.index, before, &body);
    Ok((build_record(entry.log_id.index, before, &body), link))
}

/// Builds a record from three parts: the entry's link, the previous link `before`, and the encoded entry `body`.
pub(super) fn build_record(index: u64, before: u32, body: &[u8]) -> Vec<u8> {
    let link = chain_checksum(index, before, body);
    [link.to_le_bytes().as_slice(), &before.to_le_bytes(), body].concat()
}

/// Decodes the `record` stored at `index`, and verifies its checksum. Does not check that it links to the previous
/// entry.
pub(super) fn decode(index: u64, record: &[u8]) -> Result<StoredLogEntry, StoreDamage> {
    let bad = || StoreDamage::Record { index };
    let (checksum, rest) = record.split_first_chunk().ok_or_else(bad)?;
    let (previous_checksum, body) = rest.split_first_chunk().ok_or_else(bad)?;
    let checksum = u32::from_le_bytes(*checksum);
    let previous_checksum = u32::from_le_bytes(*previous_checksum);
    if checksum != chain_checksum(index, previous_checksum, body) {
        return Err(bad());
    }
    let message = proto::Entry::decode(body).map_err(|_| bad())?;
    let entry = RaftLogEntry::from_proto(message).map_err(|_| bad())?;
    if entry.log_id.index != index {
        return Err(bad());
    }
    Ok(StoredLogEntry { entry, checksum, previous_checksum })
}
