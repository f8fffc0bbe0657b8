//! Decides whether another member is *present*, meaning that it both sends reports and acknowledges the leader's
//! appends.

use std::time::Duration;

use crate::decide::timing::{ABSENCE_MIN, LEADER_SILENCE_TIMEOUTS, REPORT_TIMEOUT, TOLERATED_SYNC};
use crate::decide::{Engine, MemberSettings, RaftRole, RaftView};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{DiskProblem, Incarnation, Name, Time};

/// Returns how long a voter may go without acknowledging an append before the leader considers it absent.
pub fn absent_after(election_max: Duration) -> Duration {
    (election_max * 2).max(ABSENCE_MIN)
}

/// Returns how much extra time a member with a slow disk gets to respond: enough for three syncs. The member must sync
/// before it acknowledges a new leader or an entry, and two earlier syncs may still be queued.
pub(crate) fn sync_allowance(disk: Option<DiskProblem>) -> Duration {
    match disk {
        Some(DiskProblem::Slow(sync)) => sync.min(TOLERATED_SYNC) * 3,
        Some(DiskProblem::Full(_) | DiskProblem::Stalled(_)) | None => Duration::ZERO,
    }
}

impl Engine {
    /// Returns true if `name` is both sending reports and acknowledging this leader's appends.
    pub fn is_present(&self, name: &Name) -> bool {
        *name == self.settings.me || (self.is_reachable(name) && self.acknowledges(name))
    }

    /// Returns true if `name` has reported recently. This does not prove that it receives the leader's appends: see
    /// [`is_present`](Self::is_present).
    pub(crate) fn is_reachable(&self, name: &Name) -> bool {
        *name == self.settings.me || self.peers.get(name).is_some_and(|p| p.is_reachable)
    }

    /// Whether another member reports that its disk hangs. It may still acknowledge heartbeats, but it can neither vote
    /// nor store an entry.
    pub(crate) fn has_hung_disk(&self, name: &Name) -> bool {
        self.peers.get(name).is_some_and(|peer| matches!(peer.disk_problem, Some(DiskProblem::Stalled(_))))
    }

    pub(crate) fn is_quarantined(&self, name: &Name) -> bool {
        self.peers.get(name).is_some_and(|peer| peer.is_quarantined)
    }

    /// Returns true if `name` has recently acknowledged one of our appends. Always returns true if we are not the
    /// leader, because only the leader receives acknowledgements.
    pub fn acknowledges(&self, name: &Name) -> bool {
        self.raft.member_with_id(name).is_none_or(|(id, _)| self.has_acknowledged(id))
    }

    pub(crate) fn has_acknowledged(&self, id: Incarnation) -> bool {
        let is_own = id == self.settings.my_incarnation;
        if self.raft.role != RaftRole::Leader || is_own || mutant::on(Mutant::PresentByAppends) {
            return true;
        }
        let disk = self.raft.nodes.get(&id).and_then(|member| self.peers.get(&member.name)?.disk_problem);
        let patience = absent_after(self.settings.election_max) + sync_allowance(disk);
        match self.lease.last_acknowledged(id) {
            Some(sent) => self.is_within_patience(sent, patience),
            // A new leader has no acknowledgements yet, so members get a grace period. There are two exceptions: a
            // previous leader that fell silent, and a member that ignored a transfer. Those two must acknowledge an
            // append even if they are sending reports, because a member may be able to send but not receive.
            None => {
                let is_doubted = self.past_leaders.fell_silent(id, self.now)
                    || self.transfers.were_ignored_by(id, self.raft.term);
                self.is_within_patience(self.lease.since(), patience) && !is_doubted
            }
        }
    }

    fn is_within_patience(&self, at: Time, patience: Duration) -> bool {
        // Suspend the timeout during a transfer. The leader sends no appends then, so there is nothing to acknowledge.
        self.now.since(at) < patience || self.transfers.were_triggered_in(self.raft.term)
    }

    /// Like `has_acknowledged`, but without a new leader's grace period. A membership change needs actual
    /// acknowledgements from a majority of the remaining voters.
    pub(crate) fn has_acknowledged_without_grace(&self, id: Incarnation) -> bool {
        let is_known = id == self.settings.my_incarnation || self.lease.last_acknowledged(id).is_some();
        (is_known || mutant::on(Mutant::PresentByAppends)) && self.has_acknowledged(id)
    }
}

/// Quorum checks for `status` and the health endpoints.
impl Engine {
    /// Returns true if this member is part of a quorum. A leader needs a valid lease. A follower needs a recent append
    /// from the leader, and that leader must not have reported losing its quorum. `leader_heard` is when the last
    /// append arrived. Raft's `leader` field alone is not enough: after a restart it comes from the stored vote, and
    /// may name a dead member. A majority that waits for its leader's restart is a quorum too.
    pub fn has_quorum(&self, now: Time, leader_heard: Option<Time>) -> bool {
        if self.raft.role == RaftRole::Leader {
            return self.has_lease(now) && !self.depends_on_hung_disk();
        }
        if self.peer_restarts.holds_elections() {
            return self.is_majority(|name| self.is_reachable(name) || self.is_restart_awaited(name));
        }
        let patience = self.settings.election_max * LEADER_SILENCE_TIMEOUTS;
        let hears_leader =
            self.raft.leader.is_some() && leader_heard.is_some_and(|at| now.since(at) < patience);
        let report = self.raft.leader_name().and_then(|leader| self.peers.get(leader));
        hears_leader && !report.is_some_and(|leader| leader.is_reachable && leader.leads_without_quorum)
    }

    /// Returns true if this member is the leader, but either cannot commit or has had no lease for a while. A new
    /// leader that is waiting for its first lease does not count, because the other members get a grace period to
    /// respond.
    pub(crate) fn leads_without_quorum(&self, now: Time) -> bool {
        let is_unanswered = || !self.has_lease(now) && !self.is_majority(|name| self.acknowledges(name));
        self.raft.role == RaftRole::Leader && (is_unanswered() || self.depends_on_hung_disk())
    }

    /// Returns true if this leader cannot commit, because its majority depends on a member with a hung disk.
    fn depends_on_hung_disk(&self) -> bool {
        self.peers.keys().any(|name| self.has_hung_disk(name))
            && !self.is_majority(|name| self.acknowledges(name) && !self.has_hung_disk(name))
    }

    /// Returns true if the predicate `counts` holds for a majority of each voter set.
    pub fn is_majority(&self, counts: impl Fn(&Name) -> bool) -> bool {
        self.raft.voter_sets.iter().all(|voters| {
            let members = voters.iter().filter_map(|id| self.raft.nodes.get(id));
            members.filter(|member| counts(&member.name)).count() > voters.len() / 2
        })
    }
}

/// The leaders that this member has followed.
#[derive(Debug, Default)]
pub(crate) struct PastLeaders {
    /// The last leader other than this member, and when it was last seen to lead.
    last: Option<(Incarnation, Time)>,
    /// A former leader that fell silent, and when we noticed. Cleared when that member acknowledges an append.
    silent: Option<(Incarnation, Time)>,
    /// True once this process has received an append from another leader, or `stop_restoring` has been called.
    has_followed_leader: bool,
}

impl PastLeaders {
    /// Records the previous leader, and whether it fell silent.
    pub(crate) fn on_raft_changed(
        &mut self,
        before: &RaftView,
        view: &RaftView,
        now: Time,
        own: &MemberSettings,
    ) {
        // Only an append proves that another member leads. After a restart, Raft reports the leader that it
        // last voted for, which may be dead.
        self.has_followed_leader |= view.last_append_at.is_some();
        let other = before.leader.filter(|id| *id != own.my_incarnation);
        self.last = other.map(|id| (id, now)).or(self.last);
        if before.term != view.term || before.role != view.role {
            self.note_silent(view.last_append_at, now, own.election_max);
        }
    }

    /// Called when an election begins or ends. Marks the last leader as silent if no append has arrived for half an
    /// election timeout. Otherwise keeps the existing value of `silent`, which is still needed if two leaders die in a
    /// row.
    fn note_silent(&mut self, heard: Option<Time>, now: Time, timeout: Duration) {
        if heard.is_some_and(|heard| now.since(heard) >= timeout / 2) {
            // Ignore a leader that was last seen long ago. This election cannot be about replacing it, because an
            // election takes a few timeouts at most.
            let last = self.last.filter(|(_, until)| now.since(*until) < timeout * 4);
            self.silent = last.map(|(id, _)| (id, now)).or(self.silent);
        }
    }

    /// `id` has acknowledged an append, so it is not silent.
    pub(crate) fn on_acknowledged(&mut self, id: Incarnation) {
        self.silent.take_if(|(silent, _)| *silent == id);
    }

    /// Returns true if `id` is a former leader that fell silent less than `REPORT_TIMEOUT` ago. Its last report may
    /// then still make it look reachable.
    fn fell_silent(&self, id: Incarnation, now: Time) -> bool {
        self.silent.is_some_and(|(silent, at)| silent == id && now.since(at) < REPORT_TIMEOUT)
    }

    /// Returns true if this member, once elected, should give the VIP back to the owner from before the restart.
    /// Becomes false after this process has heard from another leader or has passed the leadership on once.
    pub(crate) fn restores_owner(&self) -> bool {
        !self.has_followed_leader
    }

    pub(crate) fn stop_restoring(&mut self) {
        self.has_followed_leader = true;
    }
}
