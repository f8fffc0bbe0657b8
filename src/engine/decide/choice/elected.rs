//! Decides whether a new leader claims the VIP, passes the leadership to a better owner, or waits for more information.

use super::Facts;
use super::candidates::TargetFilter;
use super::members::MemberState;
use crate::decide::timing::{OWNER_RESTART_WAIT, OWNER_WAIT};
use crate::ledger::{Cause, Handover};
use vipd_model::{Name, Term, Time};

/// The election that made the local member the leader.
pub struct Election {
    pub at: Time,
    /// True if this member has applied every entry that was committed before the election.
    pub has_applied_log: bool,
    /// True if this process has neither followed a leader nor passed the leadership on since it started. This is the
    /// case after a restart of the whole group.
    pub is_first_since_start: bool,
    /// Set when this member returns the leadership to an owner whose handover failed. Holds the term of that handover.
    pub gave_back: Option<Term>,
    /// False if this member is drained, is a witness, is leaving the group, or does not know its ENI.
    pub may_claim: bool,
}

pub enum Elected {
    Claim,
    /// The decision depends on information that has not arrived yet.
    Wait,
    /// This leader does not claim. `to` is the member that it prefers as the owner, if there is one.
    Decline {
        reason: String,
        to: Option<Name>,
    },
    /// This leader cannot serve any clients, so it leaves the routes pointing at the previous owner.
    AwaitOwner,
}

impl Facts<'_> {
    pub fn as_new_leader(&self, election: &Election) -> Elected {
        if self.may_learn_of_owner(election) || self.expects_owners_answer(election) {
            return Elected::Wait;
        }
        match self.reason_not_to_claim(election) {
            // Apply the rest of the log before declining. It may contain a handover to this member, which could change
            // the decision.
            Some(_) if !election.has_applied_log => Elected::Wait,
            Some((reason, filter)) => Elected::Decline { reason, to: self.next_owner(&filter) },
            None if self.owner_may_return(election) && !self.has_turn() => Elected::AwaitOwner,
            None => Elected::Claim,
        }
    }

    /// Returns the reason why this leader should not claim the VIP, and a filter for choosing the owner instead.
    /// Returns `None` if this leader should claim.
    fn reason_not_to_claim(&self, election: &Election) -> Option<(String, TargetFilter)> {
        // While the group is paused, the owner keeps the VIP even if it is unhealthy.
        if self.is_owner() && self.ledger.paused.is_some() && election.may_claim {
            return None;
        }
        let ineligible = self.local.ineligible.as_ref().map(ToString::to_string);
        // After a restart of the whole group the VIP stays where it is, if its owner is running.
        if election.is_first_since_start
            && let Some(owner) = self.ledger.owner().filter(|owner| self.can_own_soon(owner))
        {
            let why = ineligible.unwrap_or_else(|| "the owner before the restart is running".to_owned());
            return Some((why, TargetFilter::Owner(owner.clone())));
        }
        if let Some(owner) = self.owner_after_failed_handover(election) {
            let why = "a planned move has failed, and the owner still has the connections".to_owned();
            return Some((why, TargetFilter::Owner(owner)));
        }
        if self.has_turn() && ineligible.is_none() {
            return None;
        }
        if let Some(owner) = self.owner_serves_alone() {
            return Some(("only the previous owner serves clients".to_owned(), TargetFilter::Owner(owner)));
        }
        if let Some(why) = ineligible {
            return Some((why, self.others_that_may_own()));
        }
        self.best_where(&TargetFilter::Better, |member| !self.is_held_back(member))?;
        Some((self.why_not_serving().text, TargetFilter::Better))
    }

    fn next_owner(&self, filter: &TargetFilter) -> Option<Name> {
        self.best_by(filter, |member| {
            // If the owner has just handed over to us, it is trying to give up the VIP. Rank it last among equally
            // capable members.
            let is_leaving = self.was_chosen() && self.ledger.owner() == Some(member.name());
            (!self.is_held_back(member)).then(|| (member.merit(), is_leaving))
        })
    }

    /// Returns true if `member` must be skipped because it lost the VIP lately. This applies
    /// only if we are the re-elected owner and still serve clients. If we are not the owner, this is a failover, which
    /// must not be delayed.
    fn is_held_back(&self, member: &MemberState<'_>) -> bool {
        self.is_owner()
            && self.local.ineligible.is_none()
            && self.service().is_up()
            && self.hold_left(member.name()).is_some()
    }

    /// Returns the filter for choosing the next owner when this member is ineligible. An owner that still serves
    /// clients accepts only a fit target. For example, a drained owner keeps the VIP if every other HAProxy is dead.
    pub fn others_that_may_own(&self) -> TargetFilter {
        if self.is_owner() && !self.serves_nobody() { TargetFilter::Fit } else { TargetFilter::Any }
    }

    /// Whether the owner has handed the VIP to this member.
    fn was_chosen(&self) -> bool {
        let is_to_us = |h: &Handover| h.to == *self.me() && h.term.0.checked_add(1) == Some(self.raft.term.0);
        self.ledger.handover.as_ref().is_some_and(is_to_us)
    }

    /// Returns true if the owner handed over to this member to let it try to restore service (a *turn*, see
    /// `turns.rs`). This member then claims the VIP even if other members look better, because the owner's choice was
    /// based on more than the members' reports.
    fn has_turn(&self) -> bool {
        let is_turn = |handover: &Handover| handover.cause() == Cause::Unserved;
        let can_help = !self.serves_nobody() || self.ledger.assignment.is_zonal;
        self.was_chosen() && can_help && self.ledger.handover.as_ref().is_some_and(is_turn)
    }

    /// Returns true if this leader should wait for the owner's first report before deciding whether to claim. It waits
    /// only after a restart (`is_first_since_start`), and for at most `OWNER_WAIT`.
    fn may_learn_of_owner(&self, election: &Election) -> bool {
        let owner = self.ledger.owner().and_then(|owner| self.members.get(owner));
        let is_unknown = !election.has_applied_log || owner.is_some_and(|owner| owner.report.is_none());
        election.is_first_since_start && self.now.since(election.at) < OWNER_WAIT && is_unknown
    }

    /// Returns the owner if it tried to hand over to another member, but we won the election instead. Applies only if
    /// clients would gain nothing from our claim, because the handover was a failback or an operator's request. Returns
    /// `None` if we have already tried to give the leadership back after this handover, because the owner may be unable to
    /// win an election.
    fn owner_of_failed_handover(&self, election: &Election) -> Option<&MemberState<'_>> {
        let (me, handover) = (self.me(), self.ledger.handover.as_ref()?);
        let gains_nothing = matches!(handover.cause(), Cause::Failback | Cause::Operator);
        let is_bystander = handover.from != *me && handover.to != *me;
        let is_new = election.gave_back != Some(handover.term);
        let is_failed = gains_nothing && is_bystander && is_new && self.served_last(&handover.from);
        self.members.get(&handover.from).filter(|owner| is_failed && owner.is_voter)
    }

    /// Returns the owner whose handover failed, if it is alive and at least as capable as this member. That owner
    /// should keep the VIP: if we claimed it, the move would be a failover and would reset the owner's connections.
    fn owner_after_failed_handover(&self, election: &Election) -> Option<Name> {
        let owner = self.owner_of_failed_handover(election)?;
        let is_no_worse = self.service().is_matched_by(owner.service());
        (owner.has_answered && is_no_worse && self.can_own_soon(owner.name())).then(|| owner.name().clone())
    }

    /// Returns true if a handover has failed, and we are still waiting to learn whether the owner is alive. The owner
    /// proves that it is alive by acknowledging our first append.
    fn expects_owners_answer(&self, election: &Election) -> bool {
        let may_answer = |owner: &MemberState<'_>| !owner.has_answered && owner.current_report().is_some();
        self.owner_of_failed_handover(election).is_some_and(may_answer)
            && self.now.since(election.at) < self.settings.election_max
    }

    /// Returns the previous owner if it still serves clients and no other member, including this one, is fit to take
    /// over. The previous owner does not need access to EC2, because the routes already lead to it.
    fn owner_serves_alone(&self) -> Option<Name> {
        let nobody_else = (self.serves_nobody() || self.local.ineligible.is_some())
            && self.best(&TargetFilter::Fit).is_none();
        let owner = self.ledger.owner().filter(|owner| nobody_else && self.can_own_soon(owner))?;
        self.served_last(owner).then(|| owner.clone())
    }

    /// Returns true if the last report from `owner` shows that it was serving clients. `owner` must be another member.
    fn served_last(&self, owner: &Name) -> bool {
        self.members.other(owner).is_some_and(MemberState::served_last)
    }

    /// Returns true if we cannot serve clients and should leave the routes with the previous owner. That owner must
    /// have been serving at its last report. If it has stopped reporting, we wait `OWNER_RESTART_WAIT` for its vipd to
    /// restart.
    fn owner_may_return(&self, election: &Election) -> bool {
        let is_expected = |owner: &Name| {
            let may_restart = self.now.since(election.at) < OWNER_RESTART_WAIT;
            let reports = self.members.other(owner).is_some_and(|owner| owner.current_report().is_some());
            self.served_last(owner) && (may_restart || reports)
        };
        self.serves_nobody() && self.ledger.owner().is_some_and(is_expected)
    }
}
