//! The part of Raft's state that the engine needs.

use std::collections::{BTreeMap, BTreeSet};

use vipd_model::{Incarnation, MemberDescription, Name, Term, Time};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RaftView {
    pub role: RaftRole,
    pub term: Term,
    pub leader: Option<Incarnation>,
    /// The voter sets. There is normally one, but there are two during a joint-consensus membership change.
    pub voter_sets: Vec<BTreeSet<Incarnation>>,
    /// True if this member is the leader and has not yet committed the voter sets in `voter_sets`. The next leader could
    /// still undo the change.
    pub has_uncommitted_voters: bool,
    /// All members, learners too.
    pub nodes: BTreeMap<Incarnation, MemberDescription>,
    /// The version of the membership. It never decreases.
    pub membership_version: u64,
    /// The index of the log entry that removed this member from the cluster.
    pub removal_index: Option<u64>,
    pub last_index: u64,
    /// When an append from another member last arrived.
    pub last_append_at: Option<Time>,
    /// When this member last started a campaign. A campaign starts with the pre-vote, or with the real vote in the case
    /// of a transfer.
    pub campaigned_at: Option<Time>,
}

impl RaftView {
    pub fn leader_name(&self) -> Option<&Name> {
        self.leader.and_then(|id| self.nodes.get(&id)).map(|m| &m.name)
    }

    pub fn is_voter(&self, name: &Name) -> bool {
        self.incarnation_of(name).is_some()
    }

    /// Returns the incarnation of the voter called `name`. During a membership change, only the new voter set is
    /// searched, because a member that is leaving must not become the next owner.
    pub fn incarnation_of(&self, name: &Name) -> Option<Incarnation> {
        let voters = self.voter_sets.last()?;
        self.nodes.iter().find(|(id, m)| m.name == *name && voters.contains(id)).map(|(id, _)| *id)
    }

    /// Returns the membership entry for `name`. If two incarnations have this name, prefers the one that is a voter.
    pub fn member(&self, name: &Name) -> Option<&MemberDescription> {
        self.member_with_id(name).map(|(_, member)| member)
    }

    pub fn member_with_id(&self, name: &Name) -> Option<(Incarnation, &MemberDescription)> {
        let of_name = |id: &Incarnation| self.nodes.get(id).filter(|m| m.name == *name).map(|m| (*id, m));
        let voter = self.incarnation_of(name).and_then(|id| of_name(&id));
        voter.or_else(|| self.nodes.keys().find_map(of_name))
    }

    /// Returns one entry per member name. A member that rejoins with an empty data directory briefly has two
    /// incarnations, but is listed only once.
    pub fn members(&self) -> impl Iterator<Item = (Incarnation, &MemberDescription)> {
        let mut names: Vec<&Name> = self.nodes.values().map(|m| &m.name).collect();
        names.sort_unstable();
        names.dedup();
        names.into_iter().filter_map(|name| self.member_with_id(name))
    }

    /// Whether two sets of voters are in force, because the voters are changing.
    pub fn is_joint(&self) -> bool {
        self.voter_sets.len() > 1
    }

    /// Whether a change of the voters has begun, and is not final yet.
    pub fn is_changing(&self) -> bool {
        self.is_joint() || self.has_uncommitted_voters
    }

    /// Returns the voters. During a membership change, returns the new set.
    pub fn voters(&self) -> BTreeSet<Incarnation> {
        self.voter_sets.last().cloned().unwrap_or_default()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RaftRole {
    #[default]
    Learner,
    Follower,
    Candidate,
    Leader,
}
