//! Converts openraft's types to the messages of `peer.proto`, and back. Data from the network or from the disk is
//! validated here, so every decoded value is safe to pass to openraft.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

use crate::types::{
    LogId, Membership, MembershipNode, RaftLogEntry, SnapshotMeta, StoredMembership, TypeConfig, Vote,
};
use vipd_api::proto;
pub use vipd_api::unpack::MAX_ENTRIES;
use vipd_engine::ledger::{Ledger, LedgerCommand, MOVES_KEPT, REMOVED_KEPT, REQUEST_IDS_KEPT};

/// The maximum number of nodes in a membership. A cluster has a handful of members, plus their old incarnations during
/// replacements.
pub const MAX_NODES: usize = 64;
/// The maximum number of voter sets in a joint configuration. openraft uses two. The rest is headroom.
pub const MAX_VOTER_SETS: usize = 7;
/// The maximum size of a command. A command names only a few members and routes, so anything larger is a mistake. An
/// oversized command must be refused before it is proposed, because a member exits if its log cannot store an entry.
pub const MAX_COMMAND_BYTES: usize = 32 * 1024;
/// The maximum size of a snapshot: half of tonic's default message size limit of 4 MiB.
pub const MAX_SNAPSHOT_BYTES: usize = 2 * 1024 * 1024;
/// The maximum number of JSON values in a ledger. The 256 past moves need about 21 000 values (83 per move, including
/// request ids). The remainder is enough for more than eight thousand unsettled routes. The limit bounds the memory
/// needed to parse a ledger, because each JSON value takes at most 60 bytes, not counting the contents of strings.
const MAX_LEDGER_VALUES: usize = 64 * 1024;
/// The maximum total number of JSON values in the commands of one append. The limit allows for a 4 MiB message full of
/// routes, which has 210 000 values (each route is three values in 60 bytes of JSON).
const MAX_COMMAND_VALUES: usize = 256 * 1024;
/// The maximum length of a name or an address, sized for `host:port`. A DNS name is at most 253 bytes long.
pub const MAX_TEXT_BYTES: usize = 260;
/// The maximum length of a zone name, which may be as long as a member name.
pub const MAX_ZONE_BYTES: usize = 64;
/// The maximum term or log index. Even at one new term per millisecond, a cluster would need 8900 years to reach this
/// limit, so a larger number must be forged or corrupt. It must not reach openraft, which increments these numbers
/// without checking for overflow.
pub const MAX_TERM_OR_INDEX: u64 = 1 << 48;

/// How far a received term may be ahead of the member's own. Even an election every 100 ms for a whole day stays within
/// this limit.
///
/// Without this limit, one message could raise the whole cluster's term to [`MAX_TERM_OR_INDEX`], after which no election would
/// be possible. With the limit, reaching that term takes 2^28 messages, and each of them costs a write to disk.
pub const TERMS_AHEAD_MAX: u64 = 1 << 20;

/// Returns true if `term` is at most [`TERMS_AHEAD_MAX`] ahead of this member's term `own`. Any term is accepted while
/// `own` is still 0.
pub(super) fn is_term_plausible(own: u64, term: u64) -> bool {
    own == 0 || term <= own.saturating_add(TERMS_AHEAD_MAX)
}

/// An error in converting between a protobuf message and an openraft value.
#[derive(Debug, thiserror::Error)]
pub enum RaftCodecError {
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("{what} are {found}, more than {max}")]
    TooMany { what: &'static str, found: usize, max: usize },
    #[error("{what} has {found} bytes, more than {max}")]
    TooLong { what: &'static str, found: usize, max: usize },
    #[error("{what} {found} is beyond what a cluster can reach")]
    OutOfRange { what: &'static str, found: u64 },
    #[error("voter {0:016x} has no node")]
    VoterWithoutNode(u64),
    #[error("a configuration without voters")]
    NoVoters,
    #[error("a snapshot's membership and its place do not go together")]
    MembershipLogIdMismatch,
    #[error("the entry at {found} follows {expected}")]
    NotConsecutive { found: LogId, expected: u64 },
    #[error("{what}'s vote is of the wrong kind: {found}")]
    WrongVoteKind { what: &'static str, found: Vote },
    #[error("the response refers to an entry that the append did not name")]
    EntryNotSent,
    #[error("not a command: {0}")]
    Command(#[source] serde_json::Error),
    #[error("not a ledger: {0}")]
    Ledger(#[source] serde_json::Error),
}

/// A value that can be sent as a message. `to_proto` fails only if the value is beyond a limit of this module.
/// `from_proto` never panics, whatever the message contains.
pub trait ProtoConvertible: Sized {
    type Message;
    fn to_proto(&self) -> Result<Self::Message, RaftCodecError>;
    fn from_proto(message: Self::Message) -> Result<Self, RaftCodecError>;
}

fn check_term_or_index(what: &'static str, found: u64) -> Result<u64, RaftCodecError> {
    if found > MAX_TERM_OR_INDEX { Err(RaftCodecError::OutOfRange { what, found }) } else { Ok(found) }
}

fn check_count(what: &'static str, found: usize, max: usize) -> Result<(), RaftCodecError> {
    if found > max { Err(RaftCodecError::TooMany { what, found, max }) } else { Ok(()) }
}

fn check_size(what: &'static str, found: usize, max: usize) -> Result<(), RaftCodecError> {
    if found > max { Err(RaftCodecError::TooLong { what, found, max }) } else { Ok(()) }
}

fn decode_required<T: ProtoConvertible>(
    what: &'static str,
    message: Option<T::Message>,
) -> Result<T, RaftCodecError> {
    T::from_proto(message.ok_or(RaftCodecError::Missing(what))?)
}

fn decode_optional<T: ProtoConvertible>(message: Option<T::Message>) -> Result<Option<T>, RaftCodecError> {
    message.map(T::from_proto).transpose()
}

fn encode_optional<T: ProtoConvertible>(value: &Option<T>) -> Result<Option<T::Message>, RaftCodecError> {
    value.as_ref().map(T::to_proto).transpose()
}

/// Serializes `command` as JSON, and fails if it is too large for the log. Call this before proposing a command.
pub fn encode_command(command: &LedgerCommand) -> Result<Vec<u8>, RaftCodecError> {
    let bytes = serde_json::to_vec(command).map_err(RaftCodecError::Command)?;
    check_size("a command", bytes.len(), MAX_COMMAND_BYTES)?;
    Ok(bytes)
}

impl ProtoConvertible for LogId {
    type Message = proto::LogId;

    fn to_proto(&self) -> Result<proto::LogId, RaftCodecError> {
        Ok(proto::LogId { term: self.leader_id.term, index: self.index })
    }

    fn from_proto(message: proto::LogId) -> Result<Self, RaftCodecError> {
        let term = check_term_or_index("term", message.term)?;
        Ok(LogId::new_term_index(term, check_term_or_index("index", message.index)?))
    }
}

impl ProtoConvertible for Vote {
    type Message = proto::RaftVote;

    fn to_proto(&self) -> Result<proto::RaftVote, RaftCodecError> {
        Ok(proto::RaftVote {
            term: self.leader_id.term,
            voted_for: self.leader_id.voted_for,
            committed: self.committed,
        })
    }

    fn from_proto(message: proto::RaftVote) -> Result<Self, RaftCodecError> {
        let term = check_term_or_index("term", message.term)?;
        Ok(if message.committed {
            Vote::new_committed(term, message.voted_for)
        } else {
            Vote::new(term, message.voted_for)
        })
    }
}

impl ProtoConvertible for Membership {
    type Message = proto::Membership;

    fn to_proto(&self) -> Result<proto::Membership, RaftCodecError> {
        let configs = self.get_joint_config();
        check_count("configurations", configs.len(), MAX_VOTER_SETS)?;
        check_count("nodes", self.nodes().count(), MAX_NODES)?;
        let voters = |ids: &BTreeSet<u64>| proto::Voters { ids: ids.iter().copied().collect() };
        let mut nodes = BTreeMap::new();
        for (id, node) in self.nodes() {
            nodes.insert(*id, node.to_proto()?);
        }
        Ok(proto::Membership { configs: configs.iter().map(voters).collect(), nodes })
    }

    fn from_proto(message: proto::Membership) -> Result<Self, RaftCodecError> {
        check_count("configurations", message.configs.len(), MAX_VOTER_SETS)?;
        check_count("nodes", message.nodes.len(), MAX_NODES)?;
        let mut nodes = BTreeMap::new();
        for (id, node) in message.nodes {
            nodes.insert(id, MembershipNode::from_proto(node)?);
        }
        let mut configs = Vec::new();
        for config in message.configs {
            check_count("voters", config.ids.len(), MAX_NODES)?;
            let ids: BTreeSet<u64> = config.ids.into_iter().collect();
            if ids.is_empty() {
                return Err(RaftCodecError::NoVoters);
            }
            if let Some(id) = ids.iter().find(|id| !nodes.contains_key(*id)) {
                return Err(RaftCodecError::VoterWithoutNode(*id));
            }
            configs.push(ids);
        }
        Membership::new(configs, nodes).map_err(|_| RaftCodecError::NoVoters)
    }
}

impl ProtoConvertible for MembershipNode {
    type Message = proto::RaftNode;

    fn to_proto(&self) -> Result<proto::RaftNode, RaftCodecError> {
        check_lengths(self)?;
        Ok(proto::RaftNode {
            name: self.name.clone(),
            peer: self.peer.clone(),
            admin: self.admin.clone(),
            zone: self.zone.clone(),
            priority: self.priority,
            witness: self.witness,
        })
    }

    fn from_proto(message: proto::RaftNode) -> Result<Self, RaftCodecError> {
        let node = MembershipNode {
            name: message.name,
            peer: message.peer,
            admin: message.admin,
            zone: message.zone,
            priority: message.priority,
            witness: message.witness,
        };
        check_lengths(&node)?;
        Ok(node)
    }
}

fn check_lengths(node: &MembershipNode) -> Result<(), RaftCodecError> {
    check_size("a name", node.name.len(), MAX_TEXT_BYTES)?;
    check_size("an address", node.peer.len(), MAX_TEXT_BYTES)?;
    check_size("an address", node.admin.as_ref().map_or(0, String::len), MAX_TEXT_BYTES)?;
    check_size("a zone", node.zone.as_ref().map_or(0, String::len), MAX_ZONE_BYTES)
}

impl ProtoConvertible for RaftLogEntry {
    type Message = proto::Entry;

    fn to_proto(&self) -> Result<proto::Entry, RaftCodecError> {
        use proto::entry::Payload;
        let payload = match &self.payload {
            EntryPayload::Blank => Payload::Blank(proto::Blank {}),
            EntryPayload::Normal(command) => Payload::Command(encode_command(command)?),
            EntryPayload::Membership(membership) => Payload::Membership(membership.to_proto()?),
        };
        Ok(proto::Entry { log_id: Some(self.log_id.to_proto()?), payload: Some(payload) })
    }

    fn from_proto(message: proto::Entry) -> Result<Self, RaftCodecError> {
        use proto::entry::Payload;
        let log_id = decode_required("an entry's place", message.log_id)?;
        let payload = match message.payload.ok_or(RaftCodecError::Missing("an entry's payload"))? {
            Payload::Blank(proto::Blank {}) => EntryPayload::Blank,
            Payload::Command(bytes) => {
                check_size("a command", bytes.len(), MAX_COMMAND_BYTES)?;
                let command = serde_json::from_slice(&bytes).map_err(RaftCodecError::Command)?;
                EntryPayload::Normal(command)
            }
            Payload::Membership(membership) => {
                let membership = Membership::from_proto(membership)?;
                // Refuse a membership that has no voter sets at all, because any set of nodes would then count as a
                // quorum. That is even more dangerous than an empty voter set.
                if membership.get_joint_config().is_empty() {
                    return Err(RaftCodecError::NoVoters);
                }
                EntryPayload::Membership(membership)
            }
        };
        Ok(RaftLogEntry { log_id, payload })
    }
}

/// Checks that the vote in a leader's message is committed. Otherwise openraft would mistake the sender of an
/// uncommitted vote for an established leader.
fn require_committed_vote(what: &'static str, vote: Vote) -> Result<Vote, RaftCodecError> {
    if vote.committed { Ok(vote) } else { Err(RaftCodecError::WrongVoteKind { what, found: vote }) }
}

impl ProtoConvertible for AppendEntriesRequest<TypeConfig> {
    type Message = proto::AppendRequest;

    fn to_proto(&self) -> Result<proto::AppendRequest, RaftCodecError> {
        check_count("entries", self.entries.len(), MAX_ENTRIES)?;
        Ok(proto::AppendRequest {
            envelope: None,
            vote: Some(self.vote.to_proto()?),
            prev_log_id: encode_optional(&self.prev_log_id)?,
            entries: self.entries.iter().map(ProtoConvertible::to_proto).collect::<Result<_, _>>()?,
            leader_commit: encode_optional(&self.leader_commit)?,
        })
    }

    fn from_proto(message: proto::AppendRequest) -> Result<Self, RaftCodecError> {
        check_count("entries", message.entries.len(), MAX_ENTRIES)?;
        let vote = require_committed_vote("an append", decode_required("an append's vote", message.vote)?)?;
        let prev_log_id: Option<LogId> = decode_optional(message.prev_log_id)?;
        let mut entries: Vec<RaftLogEntry> = Vec::with_capacity(message.entries.len());
        let mut term = prev_log_id.map_or(0, |id| id.leader_id.term);
        let mut index = prev_log_id.map_or(0, |id| id.index + 1);
        check_count(
            "the commands' values",
            message.entries.iter().map(count_command_values).sum(),
            MAX_COMMAND_VALUES,
        )?;
        for entry in message.entries {
            let entry = RaftLogEntry::from_proto(entry)?;
            let id = entry.log_id;
            // Raft paper, section 5.3: a leader's log has no holes and its terms never decrease.
            if id.index != index || id.leader_id.term < term {
                return Err(RaftCodecError::NotConsecutive { found: id, expected: index });
            }
            term = id.leader_id.term;
            index = id.index + 1;
            entries.push(entry);
        }
        if term > vote.leader_id.term {
            return Err(RaftCodecError::OutOfRange { what: "term", found: term });
        }
        let leader_commit = decode_optional(message.leader_commit)?;
        Ok(Self { vote, prev_log_id, entries, leader_commit })
    }
}

/// The response to an append. Unlike openraft's result, it does not repeat the log ids from the request.
#[derive(Debug)]
pub enum AppendOutcome {
    Success,
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for AppendOutcome {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            // There is no partial success, because openraft accepts either all entries of an append or none.
            Ok(_) => Self::Success,
            // Drop openraft's conflict hint. It only speeds up the search for the last common entry, and vipd's logs
            // are short.
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl AppendOutcome {
    /// Converts this response into openraft's result for `request`. Fails if the response is inconsistent with the
    /// request.
    pub(super) fn into_result(
        self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, RaftCodecError> {
        let previous = request.prev_log_id;
        let mut sent = request.entries.iter().map(|entry| entry.log_id);
        match self {
            Self::Success => Ok(Ok(sent.next_back().or(previous))),
            Self::PartialSuccess(last) => {
                let was_sent = last == previous || sent.any(|id| Some(id) == last);
                if was_sent { Ok(Ok(last)) } else { Err(RaftCodecError::EntryNotSent) }
            }
            Self::Conflict => Ok(Err(AppendError::Conflict {
                log_id: previous.ok_or(RaftCodecError::EntryNotSent)?,
                hint: None,
            })),
            Self::HigherVote(vote) => Ok(Err(AppendError::HigherVote(vote))),
        }
    }
}

/// The transport sets and reads `granted_ms`, so `to_proto` leaves it at zero and `from_proto` ignores it.
impl ProtoConvertible for AppendOutcome {
    type Message = proto::AppendResponse;

    fn to_proto(&self) -> Result<proto::AppendResponse, RaftCodecError> {
        use proto::append_response::Result as Answer;
        let result = match self {
            Self::Success => Answer::Success(proto::Blank {}),
            Self::PartialSuccess(log_id) => {
                Answer::Partial(proto::PartialSuccess { log_id: encode_optional(log_id)? })
            }
            Self::Conflict => Answer::Conflict(proto::Blank {}),
            Self::HigherVote(vote) => Answer::HigherVote(vote.to_proto()?),
        };
        Ok(proto::AppendResponse { result: Some(result), ..Default::default() })
    }

    fn from_proto(message: proto::AppendResponse) -> Result<Self, RaftCodecError> {
        use proto::append_response::Result as Answer;
        Ok(match message.result.ok_or(RaftCodecError::Missing("an append's result"))? {
            Answer::Success(proto::Blank {}) => Self::Success,
            Answer::Partial(partial) => Self::PartialSuccess(decode_optional(partial.log_id)?),
            Answer::Conflict(proto::Blank {}) => Self::Conflict,
            Answer::HigherVote(vote) => Self::HigherVote(Vote::from_proto(vote)?),
        })
    }
}

/// These conversions skip `ended_term`, because the transport sets and reads that field in both the request and the
/// response. A leadership transfer is encoded as a flag only, and the receiving voter fills in which leader is
/// transferring (`serve.rs`).
impl ProtoConvertible for VoteRequest<TypeConfig> {
    type Message = proto::VoteRequest;

    fn to_proto(&self) -> Result<proto::VoteRequest, RaftCodecError> {
        Ok(proto::VoteRequest {
            envelope: None,
            vote: Some(self.vote.to_proto()?),
            last_log_id: encode_optional(&self.last_log_id)?,
            leadership_transfer: self.leadership_transfer_from.is_some(),
            ended_term: 0,
        })
    }

    fn from_proto(message: proto::VoteRequest) -> Result<Self, RaftCodecError> {
        let vote: Vote = decode_required("a candidate's vote", message.vote)?;
        // Refuse a committed vote from a candidate. Storing it would record the candidate as the leader without an
        // election.
        if vote.committed {
            return Err(RaftCodecError::WrongVoteKind { what: "a candidate", found: vote });
        }
        Ok(Self::new(vote, decode_optional(message.last_log_id)?))
    }
}

impl ProtoConvertible for VoteResponse<TypeConfig> {
    type Message = proto::VoteResponse;

    fn to_proto(&self) -> Result<proto::VoteResponse, RaftCodecError> {
        Ok(proto::VoteResponse {
            vote: Some(self.vote.to_proto()?),
            granted: self.vote_granted,
            last_log_id: encode_optional(&self.last_log_id)?,
            ..Default::default()
        })
    }

    fn from_proto(message: proto::VoteResponse) -> Result<Self, RaftCodecError> {
        Ok(Self {
            vote: decode_required("a voter's vote", message.vote)?,
            vote_granted: message.granted,
            last_log_id: decode_optional(message.last_log_id)?,
        })
    }
}

/// Returns an upper bound on the number of values in `json`. Every value except the first follows a comma, an opening
/// bracket or an opening brace. The values are counted without parsing, because parsing can expand three bytes of JSON
/// into sixty bytes of memory.
fn count_json_values(json: &[u8]) -> usize {
    let mut count = 1;
    let mut in_text = false;
    let mut escaped = false;
    for byte in json {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = in_text,
            b'"' => in_text = !in_text,
            b',' | b'[' | b'{' if !in_text => count += 1,
            _ => {}
        }
    }
    count
}

fn count_command_values(entry: &proto::Entry) -> usize {
    match &entry.payload {
        Some(proto::entry::Payload::Command(json)) => count_json_values(json),
        Some(proto::entry::Payload::Blank(_) | proto::entry::Payload::Membership(_)) | None => 0,
    }
}

/// Checks the lengths of the ledger's lists. A ledger built by applying log entries never exceeds these limits.
fn check_ledger_limits(ledger: &Ledger) -> Result<(), RaftCodecError> {
    check_count("past moves", ledger.moves.len(), MOVES_KEPT)?;
    check_count("removed members", ledger.removed.len(), REMOVED_KEPT)?;
    check_count("members", ledger.members.len(), MAX_NODES)?;
    let ids = ledger.moves.iter().map(|m| m.request_ids.len()).max().unwrap_or_default();
    check_count("request ids", ids, REQUEST_IDS_KEPT)
}

/// A whole snapshot, as a leader sends it and as the store keeps it.
#[derive(Clone, PartialEq, Debug)]
pub struct SnapshotMessage {
    /// The vote of the leader that sent the snapshot, or `None` for a snapshot in the local store.
    pub vote: Option<Vote>,
    pub meta: SnapshotMeta,
    /// The ledger as JSON.
    pub data: Vec<u8>,
}

impl SnapshotMessage {
    /// Decodes a snapshot received from a leader. Returns the leader's vote and the snapshot.
    pub fn from_leader(message: proto::SnapshotRequest) -> Result<(Vote, Self), RaftCodecError> {
        // Apply this limit only to snapshots received from a leader. The local store must be able to read back any
        // ledger that it has saved.
        check_count("a ledger's values", count_json_values(&message.data), MAX_LEDGER_VALUES)?;
        let push = Self::from_proto(message)?;
        let vote = push.vote.ok_or(RaftCodecError::Missing("a snapshot's vote"))?;
        Ok((require_committed_vote("a snapshot", vote)?, push))
    }
}

impl ProtoConvertible for SnapshotMessage {
    type Message = proto::SnapshotRequest;

    fn to_proto(&self) -> Result<proto::SnapshotRequest, RaftCodecError> {
        check_size("a snapshot", self.data.len(), MAX_SNAPSHOT_BYTES)?;
        let last = &self.meta.last_membership;
        Ok(proto::SnapshotRequest {
            envelope: None,
            vote: encode_optional(&self.vote)?,
            last_log_id: encode_optional(&self.meta.last_log_id)?,
            membership_log_id: encode_optional(last.log_id())?,
            membership: Some(last.membership().to_proto()?),
            data: self.data.clone(),
        })
    }

    fn from_proto(message: proto::SnapshotRequest) -> Result<Self, RaftCodecError> {
        check_size("a snapshot", message.data.len(), MAX_SNAPSHOT_BYTES)?;
        // Validate the ledger now, because a parse error during the snapshot's installation would terminate this
        // process.
        let ledger: Ledger = serde_json::from_slice(&message.data).map_err(RaftCodecError::Ledger)?;
        check_ledger_limits(&ledger)?;
        let last_log_id: Option<LogId> = decode_optional(message.last_log_id)?;
        let place: Option<LogId> = decode_optional(message.membership_log_id)?;
        let membership: Membership = decode_required("a snapshot's membership", message.membership)?;
        if place.is_some() == membership.get_joint_config().is_empty() || place > last_log_id {
            return Err(RaftCodecError::MembershipLogIdMismatch);
        }
        let last_membership = StoredMembership::new(place, membership);
        Ok(Self {
            vote: decode_optional(message.vote)?,
            meta: SnapshotMeta { last_log_id, last_membership },
            data: message.data,
        })
    }
}

impl ProtoConvertible for SnapshotResponse<TypeConfig> {
    type Message = proto::SnapshotResponse;

    fn to_proto(&self) -> Result<proto::SnapshotResponse, RaftCodecError> {
        Ok(proto::SnapshotResponse { vote: Some(self.vote.to_proto()?) })
    }

    fn from_proto(message: proto::SnapshotResponse) -> Result<Self, RaftCodecError> {
        Ok(Self::new(decode_required("a receiver's vote", message.vote)?))
    }
}

impl ProtoConvertible for TransferLeaderRequest<TypeConfig> {
    type Message = proto::TransferRequest;

    fn to_proto(&self) -> Result<proto::TransferRequest, RaftCodecError> {
        Ok(proto::TransferRequest {
            envelope: None,
            from_leader: Some(self.from_leader().to_proto()?),
            to: *self.to_node_id(),
            target_sync_ms: 0,
            last_log_id: self.last_log_id().map(ProtoConvertible::to_proto).transpose()?,
        })
    }

    fn from_proto(message: proto::TransferRequest) -> Result<Self, RaftCodecError> {
        let from =
            require_committed_vote("a transfer", decode_required("a transfer's vote", message.from_leader)?)?;
        Ok(Self::new(from, message.to, decode_optional(message.last_log_id)?))
    }
}

/// The target's response to a leadership transfer: it either starts to take over, or refuses with a reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TransferAcceptance {
    Accepted,
    Refused(String),
}

impl From<TransferLeaderResponse<TypeConfig>> for TransferAcceptance {
    fn from(response: TransferLeaderResponse<TypeConfig>) -> Self {
        match response {
            Ok(()) => Self::Accepted,
            Err(error) => Self::Refused(error.to_string()),
        }
    }
}

impl ProtoConvertible for TransferAcceptance {
    type Message = proto::TransferResponse;

    fn to_proto(&self) -> Result<proto::TransferResponse, RaftCodecError> {
        let refused = match self {
            Self::Accepted => String::new(),
            Self::Refused(reason) => reason.clone(),
        };
        Ok(proto::TransferResponse { refused })
    }

    fn from_proto(message: proto::TransferResponse) -> Result<Self, RaftCodecError> {
        // The reason is a one-line message for humans, so this limit is ample.
        check_size("a reason", message.refused.len(), 4096)?;
        if message.refused.is_empty() {
            return Ok(Self::Accepted);
        }
        Ok(Self::Refused(message.refused))
    }
}

#[cfg(any(test, debug_assertions))]
pub(crate) mod samples;
#[cfg(test)]
mod tests;
