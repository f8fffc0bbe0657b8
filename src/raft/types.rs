//! Aliases for openraft's generic types, instantiated for vipd.

use std::fmt;

use serde::{Deserialize, Serialize};

use vipd_engine::ledger::LedgerCommand;
use vipd_model::{MemberDescription, USUAL_PRIORITY};

type RaftAsyncRuntime = cfg_select! {
    vipd_sim => { super::simulated::SimulatedRaftRuntime }
    _ => { openraft_rt_tokio::TokioRuntime }
};

openraft::declare_raft_types!(
    /// `leader_id_std` guarantees at most one leader per term, so the term alone is a sufficient fencing token
    /// (FENCING.md, hole 1). openraft's default would allow several leaders in one term.
    pub TypeConfig:
        D = LedgerCommand,
        R = (),
        NodeId = u64,
        Node = MembershipNode,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = RaftAsyncRuntime,
);

/// The record of one incarnation of a member in the Raft membership. The fields after `peer` have defaults, because
/// memberships written by early versions lack them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MembershipNode {
    pub name: String,
    /// The address of the member's Raft port, `host:port`.
    pub peer: String,
    #[serde(default)]
    pub admin: Option<String>,
    #[serde(default)]
    pub zone: Option<String>,
    #[serde(default)]
    pub priority: Option<u32>,
    #[serde(default)]
    pub witness: bool,
}

impl MembershipNode {
    /// Converts this node to a `MemberDescription`. Returns `None` if its name is invalid.
    pub fn member(&self) -> Option<MemberDescription> {
        Some(MemberDescription {
            name: self.name.parse().ok()?,
            peer: self.peer.clone(),
            admin: self.admin.clone(),
            zone: self.zone.clone(),
            priority: self.priority.unwrap_or(USUAL_PRIORITY),
            witness: self.witness,
        })
    }
}

impl From<&MemberDescription> for MembershipNode {
    fn from(member: &MemberDescription) -> Self {
        Self {
            name: member.name.to_string(),
            peer: member.peer.clone(),
            admin: member.admin.clone(),
            zone: member.zone.clone(),
            priority: Some(member.priority),
            witness: member.witness,
        }
    }
}

impl fmt::Display for MembershipNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.peer)
    }
}

/// The position of an entry: term and index.
pub type LogId = openraft::alias::LogIdOf<TypeConfig>;
/// A member's vote, or the leader that it follows.
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
/// The term and the candidate in a [`Vote`].
pub type LeaderId = openraft::alias::LeaderIdOf<TypeConfig>;
pub type RaftLogEntry = openraft::alias::EntryOf<TypeConfig>;
/// The sets of voters and learners, with the `MembershipNode` record of each.
pub type Membership = openraft::Membership<u64, MembershipNode>;
/// A membership, with the id of the log entry that introduced it.
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
/// The position and the membership of a snapshot.
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
/// A snapshot, which consists of metadata and the ledger serialized as JSON.
pub type Snapshot = openraft::alias::SnapshotOf<TypeConfig, Vec<u8>>;
/// openraft's metrics about itself, its log and its followers.
pub type RaftMetrics = openraft::RaftMetrics<TypeConfig>;
pub type Raft = openraft::Raft<TypeConfig, super::store::LedgerStateMachine>;
