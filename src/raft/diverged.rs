//! Detects that this member has applied entries which the leader's log does not have, and rebuilds its ledger.
//!
//! Raft rules that out, unless a majority has started from backups while the other members were down. The two histories then
//! differ in one of two ways:
//!
//! - **In their terms.** Each append shows that. openraft does not look, because it trusts every committed entry.
//! - **Only in their content,** because the restored members have forgotten their votes, and have used a term again. The
//!   leader's reports carry a checksum of its ledger for that case.
//!
//! The member keeps its identity and its vote, so it can rebuild even if the others have no majority without it. It restarts
//! without its log, and the leader sends its own.

use super::Shared;
use super::types::{LogId, Raft, Vote};
use crate::store::Applied;
use vipd_api::proto;
use vipd_model::Incarnation;
use vipd_model::mutant::{self, Mutant};

/// Returns true if a log that has the entry `theirs` cannot have the entry that was `applied`.
fn contradicts(theirs: LogId, applied: &Applied) -> bool {
    let by_index = theirs.index.cmp(&applied.index);
    let by_term = theirs.leader_id.term.cmp(&applied.term);
    // Terms never fall along a log.
    applied.index > 0 && by_term.is_ne() && by_term != by_index
}

/// The checksum covers only what every release stores alike.
fn digest(Applied { ledger, index, term }: &Applied) -> proto::LedgerDigest {
    let claim = ledger.claim.as_ref().map(|claim| (claim.epoch, claim.at));
    let moves: Vec<_> = ledger.moves.iter().map(|moved| (moved.epoch, moved.at)).collect();
    let servers: Vec<_> = ledger.assignment.servers.values().collect();
    let text =
        serde_json::to_vec(&(claim, moves, servers, &ledger.drained, ledger.paused)).unwrap_or_default();
    proto::LedgerDigest { index: *index, term: *term, checksum: crc32fast::hash(&text) }
}

impl Shared {
    /// Checks the ids in a message from the leader of `vote`. Returns false if Raft must not see the message.
    pub(super) async fn agrees_with_log(&self, raft: &Raft, vote: &Vote, ids: &[LogId]) -> bool {
        let applied = self.applied.borrow().clone();
        if !ids.iter().any(|id| contradicts(*id, &applied)) || mutant::on(Mutant::Diverged) {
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

    /// Returns the digest of this member's ledger, if it is the leader.
    pub(super) fn leaders_digest(&self) -> Option<proto::LedgerDigest> {
        self.raft.get()?.is_leader().then(|| digest(&self.applied.borrow()))
    }

    /// Compares the ledger of the member `from` with ours, if that member is our leader and both have applied as much.
    pub(super) fn compare_ledger(&self, from: Incarnation, theirs: proto::LedgerDigest) {
        // All that such a member has applied is the leader's, so another rebuild would change nothing.
        if self.started_empty || mutant::on(Mutant::Diverged) || self.leader() != Some(from) {
            return;
        }
        let own = digest(&self.applied.borrow());
        if own.index == theirs.index && own != theirs {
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
    fn only_an_impossible_id_contradicts() {
        let applied = Applied { index: 10, term: 4, ..Applied::default() };
        let contradict =
            |index| [3, 4, 5].map(|term| contradicts(LogId::new_term_index(term, index), &applied));
        assert_eq!(contradict(9), [false, false, true]);
        assert_eq!(contradict(10), [true, false, true]);
        assert_eq!(contradict(11), [true, false, false]);
    }
}
