//! Decides which followers campaign, and when, after the leader's process has died.
//!
//! All followers detect the death at the same moment, when their lifelines close (`raft/lifeline.rs`). If two
//! campaigned at the same time, each would vote for itself and nobody would win. So the best candidate campaigns
//! immediately, and the others follow at staggered intervals.

use crate::decide::timing::CANDIDATE_STAGGER;
use crate::decide::{Effect, Engine, LogNotice, RaftRole};
use vipd_model::Term;

impl Engine {
    /// Asks for votes after a delay that depends on this member's rank among the followers. A member that must not own
    /// the VIP, or whose HAProxy is unhealthy, waits for its election timeout instead. While the leader only restarts,
    /// nobody asks.
    pub(crate) fn on_leader_died(&self, term: Term, out: &mut Vec<Effect>) {
        let follows = term == self.raft.term && self.raft.role == RaftRole::Follower;
        if self.peer_restarts.holds_elections() {
            return;
        }
        let is_member = self.raft.member(&self.settings.me).is_some();
        if !follows || !is_member || self.ineligible().is_some() || self.serves_nobody() {
            return;
        }
        let place = u32::try_from(self.facts().campaign_position()).unwrap_or(u32::MAX);
        out.push(Effect::Notify(LogNotice::LeaderDied { term, place }));
        out.push(Effect::Campaign { term, after: CANDIDATE_STAGGER * place });
    }
}
