//! The head: the store's root record, which refers to all other data.

use prost::Message as _;

use crate::codec::ProtoConvertible;
use crate::types::{LogId, Vote};
use vipd_api::proto;
use vipd_model::ClusterId;

use super::crc::{seal, unseal};
use super::error::StoreDamage;

/// The format version of the data directory. Increment it for any change that an older vipd would misread.
pub(super) const FORMAT_VERSION: u32 = 1;

/// Where a blob is, and its length and checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct StoreBlobRef {
    pub generation: u64,
    pub len: u64,
    pub crc: u32,
    /// The last entry that a snapshot includes.
    pub last: Option<LogId>,
}

#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct StoreHead {
    pub cluster: String,
    pub member: String,
    pub incarnation: u64,
    pub cluster_id: Option<ClusterId>,
    pub longest_lease_ms: u64,
    pub vote: Option<Vote>,
    /// The last purged entry.
    pub purged: Option<LogId>,
    /// The link (chained checksum) of the `purged` entry.
    pub purged_checksum: u32,
    /// The last entry of the log; the same as `purged` if the log is empty.
    pub last: Option<LogId>,
    /// The link (chained checksum) of the `last` entry.
    pub last_checksum: u32,
    pub snapshot: Option<StoreBlobRef>,
    pub founding_record: Option<StoreBlobRef>,
    /// Counts the changes to the head.
    pub change_count: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct BlobRefProto {
    #[prost(uint64, tag = "1")]
    generation: u64,
    #[prost(uint64, tag = "2")]
    len: u64,
    #[prost(fixed32, tag = "3")]
    crc: u32,
    #[prost(message, optional, tag = "4")]
    last: Option<proto::LogId>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StoreHeadProto {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(string, tag = "2")]
    cluster: String,
    #[prost(string, tag = "3")]
    member: String,
    #[prost(fixed64, tag = "4")]
    incarnation: u64,
    #[prost(bytes = "vec", tag = "5")]
    group: Vec<u8>,
    #[prost(uint64, tag = "6")]
    longest_lease_ms: u64,
    #[prost(message, optional, tag = "7")]
    vote: Option<proto::RaftVote>,
    #[prost(message, optional, tag = "8")]
    purged: Option<proto::LogId>,
    #[prost(fixed32, tag = "9")]
    purged_link: u32,
    #[prost(message, optional, tag = "10")]
    last: Option<proto::LogId>,
    #[prost(fixed32, tag = "11")]
    link: u32,
    #[prost(message, optional, tag = "12")]
    snapshot: Option<BlobRefProto>,
    #[prost(message, optional, tag = "13")]
    forming: Option<BlobRefProto>,
    #[prost(uint64, tag = "14")]
    change: u64,
}

/// The result of decoding a head: the head itself, or only its format version if the format is too new to read.
pub(super) enum DecodedStoreHead {
    Head(Box<StoreHead>),
    NewerFormat(u32),
}

fn log_id(id: Option<LogId>) -> Option<proto::LogId> {
    id.map(|id| proto::LogId { term: id.leader_id.term, index: id.index })
}

fn blob_ref(blob: Option<StoreBlobRef>) -> Option<BlobRefProto> {
    blob.map(|b| BlobRefProto { generation: b.generation, len: b.len, crc: b.crc, last: log_id(b.last) })
}

fn read<T: ProtoConvertible>(message: Option<T::Message>) -> Result<Option<T>, StoreDamage> {
    message.map(T::from_proto).transpose().map_err(|_| StoreDamage::Head)
}

fn read_blob_ref(stored: Option<BlobRefProto>) -> Result<Option<StoreBlobRef>, StoreDamage> {
    let Some(b) = stored else { return Ok(None) };
    let last = read(b.last)?;
    Ok(Some(StoreBlobRef { generation: b.generation, len: b.len, crc: b.crc, last }))
}

impl StoreHead {
    /// The head of a new incarnation.
    pub(super) fn new(cluster: String, member: String, incarnation: u64) -> Self {
        Self { cluster, member, incarnation, ..Self::default() }
    }

    /// Encodes the head for storage, prefixed with a checksum.
    pub(super) fn encode(&self) -> Vec<u8> {
        let stored = StoreHeadProto {
            format: FORMAT_VERSION,
            cluster: self.cluster.clone(),
            member: self.member.clone(),
            incarnation: self.incarnation,
            group: self.cluster_id.map_or_default(ClusterId::to_bytes),
            longest_lease_ms: self.longest_lease_ms,
            vote: self.vote.map(|v| proto::RaftVote {
                term: v.leader_id.term,
                voted_for: v.leader_id.voted_for,
                committed: v.committed,
            }),
            purged: log_id(self.purged),
            purged_link: self.purged_checksum,
            last: log_id(self.last),
            link: self.last_checksum,
            snapshot: blob_ref(self.snapshot),
            forming: blob_ref(self.founding_record),
            change: self.change_count,
        };
        seal(&stored.encode_to_vec())
    }

    /// Reads a record that `encode` has made.
    pub(super) fn decode(sealed: &[u8]) -> Result<DecodedStoreHead, StoreDamage> {
        let bytes = unseal(sealed).ok_or(StoreDamage::Head)?;
        let stored = StoreHeadProto::decode(bytes).map_err(|_| StoreDamage::Head)?;
        if stored.format > FORMAT_VERSION {
            return Ok(DecodedStoreHead::NewerFormat(stored.format));
        }
        let cluster_id = match stored.group.as_slice() {
            [] => None,
            bytes => Some(ClusterId::from_bytes(bytes).ok_or(StoreDamage::Head)?),
        };
        Ok(DecodedStoreHead::Head(Box::new(Self {
            cluster: stored.cluster,
            member: stored.member,
            incarnation: stored.incarnation,
            cluster_id,
            longest_lease_ms: stored.longest_lease_ms,
            vote: read(stored.vote)?,
            purged: read(stored.purged)?,
            purged_checksum: stored.purged_link,
            last: read(stored.last)?,
            last_checksum: stored.link,
            snapshot: read_blob_ref(stored.snapshot)?,
            founding_record: read_blob_ref(stored.forming)?,
            change_count: stored.change,
        })))
    }
}
