//! Whether another member takes part in the group now: it reports, and acknowledges what the leader sends.

use std::time::Duration;

use super::timing::{ABSENCE_MIN, LEADER_SILENCE_TIMEOUTS, REPORT_TIMEOUT, TOLERATED_SYNC};
use super::{Engine, RaftView, Role, Settings};
use crate::model::{DiskProblem, Incarnation, Name, Time};
use crate::mutant::{self, Mutant};

/// How long a voter may acknowledge nothing until the leader counts it as absent.
pub fn absent_after(election_max: Duration) -> Duration {
    (election_max * 2).max(ABSENCE_MIN)
}

/// The extra time for an answer of a member with a slow disk. It acknowledges a new leader or an entry only after a
/// sync, and may have two more syncs ahead of the one that is awaited.
pub(super) fn sync_allowance(disk: Option<DiskProblem>) -> Duration {
    match disk {
        Some(DiskProblem::Slow(sync)) => sync.min(TOLERATED_SYNC) * 3,
        Some(DiskProblem::Full(_) | DiskProblem::Stalled(_)) | None => Duration::ZERO,
    }
}

impl Engine {
    /// Whether `name` takes part in the group now: it reports, and acknowledges what this leader sends.
    pub fn is_present(&self, name: &Name) -> bool {
        *name == self.settings.me || (self.is_reachable(name) && self.acknowledges(name))
    }

    /// Whether `name` has reported lately. It may do so and still not hear the leader: see
    /// [`is_present`](Self::is_present).
    pub(super) fn is_reachable(&self, name: &Name) -> bool {
        *name == self.settings.me || self.peers.get(name).is_some_and(|p| p.reachable)
    }

    /// Whether another member reports that its disk hangs. It may still acknowledge heartbeats, but it can neither vote
    /// nor store an entry.
    pub(super) fn has_hung_disk(&self, name: &Name) -> bool {
        self.peers.get(name).is_some_and(|peer| matches!(peer.disk, Some(DiskProblem::Stalled(_))))
    }

    pub(super) fn is_quarantined(&self, name: &Name) -> bool {
        self.peers.get(name).is_some_and(|peer| peer.quarantined)
    }

    /// Whether `name` has acknowledged an append of this leader lately. Only a leader can know, so this is always true
    /// on other members.
    pub fn acknowledges(&self, name: &Name) -> bool {
        self.raft.member_with_id(name).is_none_or(|(id, _)| self.has_acknowledged(id))
    }

    pub(super) fn has_acknowledged(&self, id: Incarnation) -> bool {
        let is_own = id == self.settings.my_incarnation;
        if self.raft.role != Role::Leader || is_own || mutant::on(Mutant::PresentByAppends) {
            return true;
        }
        let disk = self.raft.nodes.get(&id).and_then(|member| self.peers.get(&member.name)?.disk);
        let patience = absent_after(self.settings.election_max) + sync_allowance(disk);
        // A leader that transfers its leadership sends no appends, so nobody acknowledges any.
        let is_recent =
            |at: Time| self.now.since(at) < patience || self.transfers.were_triggered_in(self.raft.term);
        match self.lease.acknowledged(id) {
            Some(sent) => is_recent(sent),
            // A new leader has no answers yet. So every member gets a grace period, except a previous leader that fell
            // silent and a member that ignored a transfer. Reports from those two prove nothing: a member may still
            // send although it hears nobody.
            None => {
                let is_doubted = self.past_leaders.fell_silent(id, self.now)
                    || self.transfers.were_ignored_by(id, self.raft.term);
                is_recent(self.lease.since()) && !is_doubted
            }
        }
    }

    /// Like `has_acknowledged`, but without a new leader's grace period. A change of members needs real answers from a
    /// majority of the remaining voters.
    pub(super) fn has_answered(&self, id: Incarnation) -> bool {
        let is_known = id == self.settings.my_incarnation || self.lease.acknowledged(id).is_some();
        (is_known || mutant::on(Mutant::PresentByAppends)) && self.has_acknowledged(id)
    }
}

/// The quorum, as `status` and the health endpoints show it.
impl Engine {
    /// Whether this member is part of a quorum. A leader needs a valid lease. A follower needs to hear a leader that
    /// does not report the loss of its quorum. `leader_heard` is when the last append arrived. Knowing a leader is not
    /// enough, because after a start Raft names the leader of the stored vote, which may be dead.
    pub fn has_quorum(&self, now: Time, leader_heard: Option<Time>) -> bool {
        if self.raft.role == Role::Leader {
            return self.has_lease(now) && !self.depends_on_hung_disk();
        }
        let patience = self.settings.election_max * LEADER_SILENCE_TIMEOUTS;
        let hears_leader =
            self.raft.leader.is_some() && leader_heard.is_some_and(|at| now.since(at) < patience);
        let report = self.raft.leader_name().and_then(|leader| self.peers.get(leader));
        hears_leader && !report.is_some_and(|leader| leader.reachable && leader.leads_without_quorum)
    }

    /// Whether this member leads, and has had no lease for a while or cannot commit. A new leader has no lease yet, but
    /// does not match, because it counts every member as acknowledging at first.
    pub fn leads_without_quorum(&self, now: Time) -> bool {
        let is_unanswered = || !self.has_lease(now) && !self.is_majority(|name| self.acknowledges(name));
        self.raft.role == Role::Leader && (is_unanswered() || self.depends_on_hung_disk())
    }

    /// Whether this leader can commit nothing, because its majority needs a member whose disk hangs.
    fn depends_on_hung_disk(&self) -> bool {
        self.peers.keys().any(|name| self.has_hung_disk(name))
            && !self.is_majority(|name| self.acknowledges(name) && !self.has_hung_disk(name))
    }

    /// Whether the voters for which `counts` is true are a majority.
    pub fn is_majority(&self, counts: impl Fn(&Name) -> bool) -> bool {
        self.raft.configs.iter().all(|voters| {
            let members = voters.iter().filter_map(|id| self.raft.nodes.get(id));
            members.filter(|member| counts(&member.name)).count() > voters.len() / 2
        })
    }
}

/// The leaders that this member has followed.
#[derive(Debug, Default)]
pub(super) struct PastLeaders {
    /// The last leader other than this member, and when it was last seen to lead.
    last: Option<(Incarnation, Time)>,
    /// A leader that fell silent and has acknowledged nothing since, and when that was noticed.
    silent: Option<(Incarnation, Time)>,
    /// Whether another member has led while this process ran, or counts as having led.
    followed: bool,
}

impl PastLeaders {
    /// Notes the leader that is replaced, and whether it fell silent.
    pub(super) fn on_raft_changed(&mut self, before: &RaftView, view: &RaftView, now: Time, own: &Settings) {
        // Only an append proves that another member leads. After a restart, Raft reports the leader that it
        // last voted for, which may be dead.
        self.followed |= view.heard.is_some();
        let other = before.leader.filter(|id| *id != own.my_incarnation);
        self.last = other.map(|id| (id, now)).or(self.last);
        if before.term != view.term || before.role != view.role {
            self.note_silent(view.heard, now, own.election_max);
        }
    }

    /// Called when an election begins or ends. If no leader was heard for half an election timeout, records the last
    /// one as silent. Otherwise keeps the earlier record, for the case that two leaders die in a row.
    fn note_silent(&mut self, heard: Option<Time>, now: Time, timeout: Duration) {
        if heard.is_some_and(|heard| now.since(heard) >= timeout / 2) {
            // An election takes a few timeouts at most.
            let last = self.last.filter(|(_, until)| now.since(*until) < timeout * 4);
            self.silent = last.map(|(id, _)| (id, now)).or(self.silent);
        }
    }

    /// `id` has acknowledged an append, so it is not silent.
    pub(super) fn on_acknowledged(&mut self, id: Incarnation) {
        self.silent.take_if(|(silent, _)| *silent == id);
    }

    /// Whether `id` led, and fell silent so short a time ago that its last report may still count.
    fn fell_silent(&self, id: Incarnation, now: Time) -> bool {
        let is_known = self.silent.is_some_and(|(silent, at)| silent == id && now.since(at) < REPORT_TIMEOUT);
        is_known && !mutant::on(Mutant::SilentLeader)
    }

    /// Whether this process, as a new leader, gives the VIP back to the owner from before its start. That is so until it
    /// has heard another leader, or has given the VIP back once.
    pub(super) fn restores_owner(&self) -> bool {
        !self.followed
    }

    pub(super) fn stop_restoring(&mut self) {
        self.followed = true;
    }
}
