//! Detects that this member has applied entries which the leader's log does not have, and rebuilds its ledger.
//!
//! Raft rules that out, unless a majority has started from backups while the other members were down. The two histories then
//! differ in one of three ways:
//!
//! - **In their terms.** Each append shows that. openraft does not look, because it trusts every committed entry.
//! - **In the leader of one term,** because the restored members have forgotten their votes, and have used the term again.
//!   Each append shows that too.
//! - **Only in their content or length,** if that term has also had the same leader. So the leader answers each report with
//!   the end of its log and a checksum of its ledger.
//!
//! The member keeps its identity and its vote, so it can rebuild even if the others have no majority without it. It restarts
//! without its log, and the leader sends its own.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;

use super::Shared;
use super::types::{LogId, Raft, Vote};
use crate::store::Applied;
use vipd_api::proto;
use vipd_model::Incarnation;
use vipd_model::mutant::{self, Mutant};
use vipd_runtime::{self as runtime, clock};

/// A report does not wait longer for a Raft task that is busy with the disk.
const STATE_TIMEOUT: Duration = Duration::from_millis(5);

/// Returns true if a log that has the entry `theirs` cannot have the entry that was `applied`.
fn contradicts(theirs: LogId, applied: &Applied) -> bool {
    let by_index = theirs.index.cmp(&applied.index);
    let by_term = theirs.leader_id.term.cmp(&applied.term);
    // Terms never fall along a log.
    applied.index > 0 && by_term.is_ne() && by_term != by_index
}

/// The checksum covers only what every release stores alike.
fn checksum(Applied { ledger, .. }: &Applied) -> u32 {
    let claim = ledger.claim.as_ref().map(|claim| (claim.epoch, claim.at));
    let moves: Vec<_> = ledger.moves.iter().map(|moved| (moved.epoch, moved.at)).collect();
    let servers: Vec<_> = ledger.assignment.assignees.values().collect();
    let text =
        serde_json::to_vec(&(claim, moves, servers, &ledger.drained, ledger.paused)).unwrap_or_default();
    crc32fast::hash(&text)
}

/// What a follower knew before it sent a report to its leader.
#[derive(Clone, Copy)]
pub(super) struct Before {
    term: u64,
    applied_index: u64,
}

/// A leader has every entry that was committed before it answered.
fn differs(before: Before, own: &Applied, leader: &proto::LeadersState) -> bool {
    let is_longer = leader.last_log_index < before.applied_index;
    let is_other = leader.applied.is_some_and(|theirs| {
        theirs.index == own.index && (theirs.term, leader.checksum) != (own.term, checksum(own))
    });
    leader.term == before.term && (is_longer || is_other)
}

impl Shared {
    /// Checks the ids in a message from the leader of `vote`. Returns false if Raft must not see the message.
    pub(super) async fn agrees_with_log(&self, raft: &Raft, vote: &Vote, ids: &[LogId]) -> bool {
        let applied = self.applied.borrow().clone();
        let own = raft.server_metrics().borrow_watched().vote;
        let is_rival =
            own.committed && own.leader_id.term == vote.leader_id.term && own.leader_id != vote.leader_id;
        let has_diverged =
            (is_rival && !self.has_working_leader()) || ids.iter().any(|id| contradicts(*id, &applied));
        if !has_diverged || mutant::on(Mutant::Diverged) {
            return true;
        }
        // A deposed leader may lack committed entries, and Raft rejects its messages.
        let own_term = raft.with_raft_state(|state| state.vote_ref().leader_id.term).await;
        if !own_term.is_ok_and(|own| own <= vote.leader_id.term) {
            return true;
        }
        self.rebuild_ledger(applied.index);
        false
    }

    /// Of two leaders of one term, the one with a majority stays.
    fn has_working_leader(&self) -> bool {
        let now = clock::now();
        self.gate.current().is_some_and(|permit| now < permit.deadline())
            || now.since(self.contacts.last_heard()) < Duration::from_millis(self.lease_ms)
    }

    /// Returns `None` unless this member is the leader.
    pub(super) async fn leaders_state(&self) -> Option<proto::LeadersState> {
        let raft = self.raft.get().filter(|raft| raft.is_leader())?;
        // The metrics may lag behind the log, and a follower would then drop a sound one.
        let read = raft.with_raft_state(|state| (state.vote_ref().leader_id, state.log_ids.last().copied()));
        let (leader, last) = runtime::timeout(STATE_TIMEOUT, read).await.ok()?.ok()?;
        let applied = self.applied.borrow();
        (leader.voted_for == self.me.0).then_some(proto::LeadersState {
            term: leader.term,
            last_log_index: last?.index,
            applied: Some(proto::LogId { term: applied.term, index: applied.index }),
            checksum: checksum(&applied),
        })
    }

    /// Returns `None` unless this member follows `other`.
    pub(super) fn before_report_to(&self, other: Incarnation) -> Option<Before> {
        let applied_index = self.applied.borrow().index;
        let term = self.raft.get()?.server_metrics().borrow_watched().vote.leader_id.term;
        (self.leader() == Some(other)).then_some(Before { term, applied_index })
    }

    pub(super) fn compare_with_leader(&self, before: Before, leader: &proto::LeadersState) {
        // If a rebuilt ledger still differs, another rebuild would change nothing.
        if self.store.has_dropped_log() || mutant::on(Mutant::Diverged) {
            return;
        }
        let own = self.applied.borrow().clone();
        if differs(before, &own, leader) {
            self.rebuild_ledger(own.index);
        }
    }

    fn rebuild_ledger(&self, index: u64) {
        if self.copies.is_reverted() {
            return;
        }
        tracing::error!(
            index,
            "this member has applied log entries that the owner does not have, as happens after a majority has started from \
             backups. It drops its log, and rebuilds its ledger from the owner's. Check vipctl status, and repeat any drain, \
             pause or change of the members that is missing"
        );
        match self.store.drop_log() {
            Ok(()) => self.copies.restart(),
            Err(error) => tracing::error!(%error, "the log cannot be dropped"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_with_a_shorter_log_or_another_ledger_differs() {
        let own = Applied { index: 10, term: 4, ..Applied::default() };
        let differ = |term, last_log_index, index, checksum| {
            let applied = Some(proto::LogId { term: 4, index });
            let leader = proto::LeadersState { term, last_log_index, applied, checksum };
            differs(Before { term: 4, applied_index: 10 }, &own, &leader)
        };
        let same = checksum(&own);
        assert!(!differ(4, 10, 10, same) && !differ(4, 12, 9, !same) && !differ(3, 6, 6, !same));
        assert!(differ(4, 10, 10, !same) && differ(4, 6, 6, same));
    }

    #[test]
    fn only_an_impossible_id_contradicts() {
        let applied = Applied { index: 10, term: 4, ..Applied::default() };
        let contradict =
            |index| [3, 4, 5].map(|term| contradicts(LogId::new_term_index(term, index), &applied));
        assert_eq!(contradict(9), [false, false, true]);
        assert_eq!(contradict(10), [true, false, true]);
        assert_eq!(contradict(11), [true, false, false]);
    }
}
