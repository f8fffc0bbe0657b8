//! The leader's process has died: which follower asks for votes, and when.
//!
//! The followers learn of it at the same moment, by the end of their lifelines (`raft/lifeline.rs`). If two asked for
//! votes at the same time, each would vote for itself and nobody would win. So the best candidate asks at once, and
//! each other one a little later.

use std::cmp::Reverse;

use super::capability::Service;
use super::timing::CANDIDATE_STAGGER;
use super::{Effect, Engine, Notice, Refusal, Role};
use crate::model::{Member, Name, Term};

impl Engine {
    /// Asks for votes after a delay that depends on this member's place among the followers. A member that must not own
    /// the VIP, or whose HAProxy is unhealthy, waits for its election timeout instead.
    pub(super) fn on_leader_died(&self, term: Term, out: &mut Vec<Effect>) {
        let follows = term == self.raft.term && self.raft.role == Role::Follower;
        if !follows || self.ineligible().is_some() || self.serves_nobody() {
            return;
        }
        let Some(place) = self.place_among_followers() else { return };
        out.push(Effect::Report(Notice::LeaderDied { term, place }));
        out.push(Effect::Campaign { term, after: CANDIDATE_STAGGER * place });
    }

    /// How many other followers are better candidates than this one.
    fn place_among_followers(&self) -> Option<u32> {
        let me = self.raft.member(&self.settings.me)?;
        let dead_leader = self.raft.leader_name();
        let others = self.raft.members().map(|(_, member)| member);
        let others = others.filter(|member| member.name != me.name && Some(&member.name) != dead_leader);
        let better = others.filter(|member| self.is_better_candidate(member, me)).count();
        Some(u32::try_from(better).unwrap_or(u32::MAX))
    }

    fn is_better_candidate(&self, other: &Member, me: &Member) -> bool {
        if self.has_not_reported(&other.name) {
            // The leader may die before the followers have reported to each other. Then only priority and
            // name count. All followers know them from the membership, so all agree on the order.
            return priority_rank(other) < priority_rank(me);
        }
        self.will_campaign(&other.name) && self.election_rank(other) < self.election_rank(me)
    }

    /// Whether the membership and the ledger allow `name` to own the VIP, but it has not reported yet.
    /// `objections` checks these two first, so the first objection to such a member is `Unreachable`.
    fn has_not_reported(&self, name: &Name) -> bool {
        !self.peers.contains_key(name)
            && matches!(self.objections(name).first(), Some(Refusal::Unreachable(_)))
    }

    /// Whether `name` asks for votes too. A member that does not reach EC2, or may not change every route table, ranks
    /// lower. It still campaigns, because somebody has to lead if EC2 refuses all members.
    /// A member that lags behind does not know it, and campaigns at its place.
    fn will_campaign(&self, name: &Name) -> bool {
        let campaigns_all_the_same = |objection: &Refusal| match objection {
            Refusal::CutOff(..) | Refusal::Denied(..) | Refusal::Lagging(..) => true,
            Refusal::Unhealthy(name, _) => self.capability(name).service == Service::SomeVips,
            _ => false,
        };
        self.objections(name).iter().all(campaigns_all_the_same)
    }
}

/// The ranking by the membership alone: the highest priority first, then by name. The smallest is the best.
fn priority_rank(member: &Member) -> (Reverse<u32>, &Name) {
    (Reverse(member.priority), &member.name)
}
