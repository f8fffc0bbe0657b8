//! A leader without a claim of its term. It claims the VIP, or hands the leadership to a better owner.

use std::collections::BTreeSet;

use super::candidates::TargetFilter;
use super::capability::Doubts;
use super::elections::transfer_delay;
use super::owning::{Marks, Owning};
use super::proposal::Proposal;
use super::timing::{OWNER_RESTART_WAIT, OWNER_WAIT};
use super::{Effect, Engine, Notice, Now, Peer, RaftView, Stage};
use crate::ledger::{Cause, Claim, Command, Handover};
use crate::model::{DiskProblem, Name, Time};
use crate::mutant::{self, Mutant};

/// Why a leader does not claim, and the members that it prefers as the owner.
type Preference = (String, TargetFilter);

#[derive(Debug)]
pub(super) struct Claiming {
    marks: Marks,
    since: Time,
    /// The length of the log when this member was elected. Every entry committed before is in it.
    log_end: u64,
    claim: Proposal,
    /// Whether `Notice::Claiming` was reported.
    reported_claiming: bool,
    /// Whether `Notice::NotClaiming` was reported.
    reported_not_claiming: bool,
}

impl Claiming {
    pub(super) fn begin(now: Now, view: &RaftView) -> Self {
        Self {
            marks: Marks::begin(view.heard, view.campaigned, now.time),
            since: now.time,
            log_end: view.last_index,
            claim: Proposal::new(now.time),
            reported_claiming: false,
            reported_not_claiming: false,
        }
    }

    /// When the claim is proposed, or proposed again.
    pub(super) fn claim_at(&self) -> Time {
        self.claim.not_before()
    }
}

impl Engine {
    pub(super) fn claim_or_yield(
        &mut self,
        now: Now,
        mut claiming: Claiming,
        out: &mut Vec<Effect>,
    ) -> Stage {
        let me = &self.settings.me;
        let mine = |c: &&Claim| (c.member == *me && c.term == self.term()) || mutant::on(Mutant::OwnClaim);
        if let Some(claim) = self.ledger.claim.as_ref().filter(mine) {
            let claim = claim.clone();
            out.push(Effect::Report(Notice::Owning { term: claim.term, epoch: claim.epoch }));
            self.moving = (!claim.done).then_some(claim.epoch);
            let owning = Owning::begin(now, &claim, claiming.marks, self);
            self.routes.read_again(now.time);
            return self.own(now, Box::new(owning), out);
        }
        if !claiming.claim.is_due(now.time)
            || self.may_learn_of_owner(now, &claiming)
            || self.expects_owners_answer(now.time, &claiming)
            || self.expects_slow_target(now.time, &claiming)
        {
            return Stage::Claiming(claiming);
        }
        if let Some((reason, filter)) = self.reason_not_to_claim(now.time) {
            // Apply the rest of the log first. It may contain a handover to this member, which affects the choice.
            if self.applied < claiming.log_end {
                return Stage::Claiming(claiming);
            }
            return self.yield_to(now, claiming, reason, filter, out);
        }
        if self.owner_may_return(now.time, &claiming) {
            if !claiming.reported_not_claiming {
                claiming.reported_not_claiming = true;
                let reason =
                    "the previous owner may still serve clients, and this member would not".to_owned();
                out.push(Effect::Report(Notice::NotClaiming { reason, to: None }));
            }
            return Stage::Claiming(claiming);
        }
        if !claiming.reported_claiming {
            claiming.reported_claiming = true;
            out.push(Effect::Report(Notice::Claiming { term: self.term() }));
        }
        let claim = Command::Claim {
            member: me.clone(),
            term: self.term(),
            at: now.wall,
            routes: self.managed_routes(),
        };
        out.push(claiming.claim.propose(now.time, claim));
        Stage::Claiming(claiming)
    }

    /// Whether a report of the owner may still come. Only a leader that has followed nobody since its start waits for
    /// it.
    fn may_learn_of_owner(&self, now: Now, claiming: &Claiming) -> bool {
        if !self.past_leaders.restores_owner() || now.time.since(claiming.since) >= OWNER_WAIT {
            return false;
        }
        let has_not_reported = |owner: &Name| {
            let is_member = self.raft.member(owner).is_some();
            *owner != self.settings.me && is_member && !self.peers.contains_key(owner)
        };
        self.applied < claiming.log_end || self.ledger.owner().is_some_and(has_not_reported)
    }

    /// Why this leader does not claim, and which members it prefers as the owner. `None` if it should claim.
    fn reason_not_to_claim(&self, now: Time) -> Option<Preference> {
        let is_owner = self.ledger.owner() == Some(&self.settings.me);
        // In a pause the VIP stays with its owner, even if the owner is unhealthy.
        if is_owner && self.ledger.paused.is_some() && self.may_claim() {
            return None;
        }
        let ineligible = self.ineligible().map(|why| why.to_string());
        // After a restart of the whole group the VIP stays where it is, if its owner is running.
        let group_restarted = self.past_leaders.restores_owner();
        if group_restarted
            && !is_owner
            && let Some(owner) = self.ledger.owner().filter(|owner| self.can_own_soon(owner))
        {
            let why = ineligible.unwrap_or_else(|| "the owner before the restart is running".to_owned());
            return Some((why, TargetFilter::Owner(owner.clone())));
        }
        if let Some(owner) = self.owner_after_failed_handover() {
            let why = "a planned move has failed, and the owner still has the connections".to_owned();
            return Some((why, TargetFilter::Owner(owner)));
        }
        if let Some(owner) = self.owner_serves_alone() {
            return Some(("only the previous owner serves clients".to_owned(), TargetFilter::Owner(owner)));
        }
        if let Some(why) = ineligible {
            return Some((why, self.others_that_may_own()));
        }
        if self.has_turn() {
            return None;
        }
        // A leader of unknown health leaves the VIP to a healthy member, unless the previous owner chose it. Denials
        // count as they stand, because no DryRun can recheck them during a move.
        let filter = TargetFilter::Better(Doubts { health: self.was_chosen(), denial: false });
        let to = self.best_except(&filter, &self.excluded_targets(now))?;
        Some((self.reason_to_prefer(&to, &filter).text, filter))
    }

    /// An optional handover (a failback or an operator's request) after which this member was elected instead of the
    /// target. We give the leadership back only once per handover, because the owner may be unable to win an election.
    fn failed_handover(&self) -> Option<&Handover> {
        let (me, handover) = (&self.settings.me, self.ledger.handover.as_ref()?);
        let was_optional = matches!(handover.cause(), Cause::Failback | Cause::Operator);
        let is_bystander = handover.from != *me && handover.to != *me;
        let is_new = self.transfers.gave_back != Some(handover.term);
        (was_optional && is_bystander && is_new && !mutant::on(Mutant::GiveBack)).then_some(handover)
    }

    /// The owner of a failed handover, if it is alive and no worse than this member. A claim of ours would be a failover,
    /// and would reset the owner's connections.
    fn owner_after_failed_handover(&self) -> Option<Name> {
        let owner = &self.failed_handover()?.from;
        let is_no_worse = self.capability(owner).grade() <= self.own_capability().grade();
        let is_alive = self.raft.incarnation_of(owner).is_some_and(|id| self.has_answered(id));
        (is_alive && is_no_worse && self.served_last(owner) && self.can_own_soon(owner))
            .then(|| owner.clone())
    }

    /// Whether the owner of a failed handover may still show that it is alive. It does so by acknowledging our first
    /// append.
    fn expects_owners_answer(&self, now: Time, claiming: &Claiming) -> bool {
        let Some(Handover { from: owner, .. }) = self.failed_handover() else { return false };
        let is_silent = self.raft.incarnation_of(owner).is_some_and(|id| !self.has_answered(id));
        let may_answer = self.is_reachable(owner) && now.since(claiming.since) < self.settings.election_max;
        is_silent && may_answer && self.served_last(owner)
    }

    /// Whether this ineligible leader should wait for a healthy member with a slow disk, because no other member is
    /// fit. A member that has missed a transfer is no target until it acknowledges an append, and its disk delays that.
    fn expects_slow_target(&self, now: Time, claiming: &Claiming) -> bool {
        let is_late = |(name, peer): (&Name, &Peer)| {
            let Some(DiskProblem::Slow(sync)) = peer.disk else { return false };
            let is_able = self.healthy_peers().any(|healthy| healthy == name);
            is_able && !self.acknowledges(name) && now.since(claiming.since) < transfer_delay(sync)
        };
        self.ineligible().is_some()
            && self.peers.iter().any(is_late)
            && self.best(&TargetFilter::Fit).is_none()
    }

    /// The previous owner, if it still serves clients, and neither this member nor another fit one would. The previous
    /// owner need not reach EC2, because the routes already lead to it.
    fn owner_serves_alone(&self) -> Option<Name> {
        let nobody_else = (self.serves_nobody() || self.ineligible().is_some())
            && self.best(&TargetFilter::Fit).is_none()
            && !mutant::on(Mutant::TakeFromTheOnlyOne);
        let owner = self.ledger.owner().filter(|owner| nobody_else && self.can_own_soon(owner))?;
        self.served_last(owner).then(|| owner.clone())
    }

    /// Whether `owner`, another member, served clients when it last reported.
    fn served_last(&self, owner: &Name) -> bool {
        let served = |peer: &Peer| peer.serves_some || peer.answers_clients();
        self.peers.get(owner).is_some_and(served)
    }

    /// Whether to leave the routes to the previous owner: it still reports that it serves, or its vipd may be back soon.
    fn owner_may_return(&self, now: Time, claiming: &Claiming) -> bool {
        let is_expected = |owner: &Name| {
            let may_restart = now.since(claiming.since) < OWNER_RESTART_WAIT;
            self.served_last(owner) && (may_restart || self.is_reachable(owner))
        };
        self.serves_nobody()
            && self.ledger.owner().is_some_and(is_expected)
            && !mutant::on(Mutant::TakeFromTheOnlyOne)
    }

    /// The members that may own the VIP if this one may not. A drained owner goes on serving its clients if every other
    /// HAProxy is dead.
    pub(super) fn others_that_may_own(&self) -> TargetFilter {
        let is_owner = self.ledger.owner() == Some(&self.settings.me);
        if is_owner && !self.serves_nobody() { TargetFilter::Fit } else { TargetFilter::Any }
    }

    /// Whether the owner has handed the VIP to this member.
    fn was_chosen(&self) -> bool {
        let term = self.term().0;
        self.ledger
            .handover
            .as_ref()
            .is_some_and(|h| h.to == self.settings.me && h.term.0.checked_add(1) == Some(term))
    }

    /// Whether the owner has given this member a turn (`turns.rs`). It then claims even if others look better, because
    /// the owner has weighed what their reports do not show.
    fn has_turn(&self) -> bool {
        let is_turn = |handover: &Handover| handover.cause() == Cause::Unserved;
        self.was_chosen() && !self.serves_nobody() && self.ledger.handover.as_ref().is_some_and(is_turn)
    }

    /// Members that a re-elected owner does not hand over to, because they lost the VIP within `policy.min_hold_s`. If
    /// another member owned the VIP, that member is gone, and a failover does not wait.
    fn excluded_targets(&self, now: Time) -> BTreeSet<&Name> {
        let is_owner = self.ledger.owner() == Some(&self.settings.me);
        if is_owner && self.ineligible().is_none() { self.recent_owners(now) } else { BTreeSet::new() }
    }

    fn yield_to(
        &mut self,
        now: Now,
        mut claiming: Claiming,
        reason: String,
        filter: TargetFilter,
        out: &mut Vec<Effect>,
    ) -> Stage {
        let excluded = self.excluded_targets(now.time);
        // An owner that has handed over to this member wants to be rid of the VIP, so it comes last.
        let is_leaving = |name: &Name| self.was_chosen() && self.ledger.owner() == Some(name);
        let place = |name: &Name| {
            (!excluded.contains(name)).then(|| (self.capability(name).grade(), is_leaving(name)))
        };
        let to: Option<Name> = self.best_by(&filter, place).or_else(|| self.successor());
        if to.as_ref().is_some_and(|to| self.is_quarantined(to)) {
            // A member in quarantine would refuse the transfer, and after a transfer this leader cannot claim
            // in this term. So it waits. The quarantine ends within a lease, and a member that falls silent
            // is no longer a target.
            return Stage::Claiming(claiming);
        }
        let target = to.as_ref().and_then(|n| self.raft.incarnation_of(n));
        if target.is_some() || !claiming.reported_not_claiming {
            claiming.reported_not_claiming = true;
            out.push(Effect::Report(Notice::NotClaiming { reason, to }));
        }
        match target {
            Some(id) => {
                self.trigger(id, out);
                self.transfers.gave_back = self.ledger.handover.as_ref().map(|handover| handover.term);
                // The owner before a restart is preferred only once. If the leadership comes back to this
                // member, it may claim the VIP itself.
                self.past_leaders.stop_restoring();
                Stage::Transferred { since: now.time }
            }
            None => Stage::Claiming(claiming),
        }
    }

    /// Passes a failure on to the current stage. A late failure of an earlier stage matches none of its proposals.
    pub(super) fn proposal_failed(&mut self, now: Now, command: &Command) {
        self.orders.proposal_failed(now.time, command);
        match &mut self.stage {
            Stage::Claiming(claiming) => claiming.claim.failed(now.time, command),
            Stage::Owning(owning) => owning.proposal_failed(now, command),
            Stage::HandingOver(handover) => handover.proposal_failed(now, command),
            Stage::Idle | Stage::Transferred { .. } => {}
        }
    }
}
