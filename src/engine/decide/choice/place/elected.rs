//! Decides whether a new leader claims the VIP, passes the leadership to a better owner, or waits for more information.

use super::choose::{Decision, Obstacle, Source};
use super::passed_over::Pick;
use crate::decide::Refusal;
use crate::decide::choice::Facts;
use crate::decide::choice::eligible::objections::TargetFilter;
use crate::decide::choice::evidence::members::{Access, Departure, MemberState};
use crate::decide::timing::{OWNER_RESTART_WAIT, OWNER_WAIT, UNATTENDED_LIMIT};
use crate::ledger::{Cause, Claim, Handover, Kind};
use vipd_model::{Name, Term, Time};

/// The election that made the local member the leader.
pub(crate) struct Election {
    pub at: Time,
    /// True if this member has applied every entry that was committed before the election.
    pub has_applied_log: bool,
    /// True if this process has neither followed a leader nor passed the leadership on since it started. This is the
    /// case after a restart of the whole cluster.
    pub is_first_since_start: bool,
    /// Set when this member returns the leadership to an owner whose handover failed. Holds the term of that handover.
    pub gave_back: Option<Term>,
    /// False if this member is drained, is a witness, is leaving the cluster, or does not know its ENI.
    pub may_claim: bool,
    /// True if this leader has already left the routes with the previous owner ([`Elected::AwaitOwner`]).
    pub has_awaited_owner: bool,
}

pub(crate) enum Elected {
    Claim,
    /// The decision depends on information that has not arrived yet.
    Wait,
    /// This leader does not claim. `to` is the member that it prefers as the owner, if there is one.
    Decline {
        reason: String,
        to: Option<Pick>,
    },
    /// This leader would serve the clients worse, so it leaves the routes pointing at the previous owner.
    AwaitOwner,
}

impl Facts<'_> {
    pub(crate) fn as_new_leader(&self, election: &Election) -> Elected {
        if self.may_learn_of_owner(election) || self.expects_owners_answer(election) {
            return Elected::Wait;
        }
        match self.reason_not_to_claim(election) {
            // Apply the rest of the log before declining. It may contain a handover to this member, which could change
            // the decision.
            Some(_) if !election.has_applied_log => Elected::Wait,
            Some((reason, to)) => Elected::Decline { reason, to },
            None if self.owner_may_return(election) && !self.has_turn() => Elected::AwaitOwner,
            None => Elected::Claim,
        }
    }

    /// Returns the reason why this leader should not claim the VIP, and the member that should own it instead, if there is
    /// one. Returns `None` if this leader should claim.
    fn reason_not_to_claim(&self, election: &Election) -> Option<(String, Option<Pick>)> {
        // While the cluster is paused, the owner keeps the VIP even if it is unhealthy.
        if self.is_owner() && self.ledger.paused.is_some() && election.may_claim {
            return None;
        }
        let ineligible = self.local.ineligible.as_ref().map(ToString::to_string);
        // After a restart of the whole cluster the VIP stays where it is, if its owner is running.
        if election.is_first_since_start
            && let Some(owner) = self.ledger.owner().filter(|owner| self.can_own_soon(owner))
        {
            let why = ineligible.unwrap_or_else(|| "the owner before the restart is running".to_owned());
            return Some((why, Some(self.pick_owner(owner))));
        }
        if let Some(owner) = self.owner_after_failed_handover(election) {
            let why = "a planned move has failed, and the owner still has the connections".to_owned();
            return Some((why, Some(self.pick_owner(&owner))));
        }
        if (self.has_turn() || self.was_named()) && ineligible.is_none() {
            return None;
        }
        if let Some(owner) = self.owner_serves_alone() {
            return Some((
                "only the previous owner serves clients".to_owned(),
                Some(self.pick_owner(&owner)),
            ));
        }
        if let Some(why) = ineligible {
            return Some((why, self.owner_instead().ok()));
        }
        if let Some(better) = self.better_member() {
            return Some((self.why_not_serving().text, Some(better)));
        }
        self.fitter_member(election)
            .or_else(|| self.complete_member())
            .map(|(why, fitter)| (why, Some(fitter)))
    }

    /// Returns the member to which the clients would go on at once, because the local one fails. Only an owner that has been
    /// elected again waits for a member that has just failed. Any other leader is in the middle of a failover.
    fn better_member(&self) -> Option<Pick> {
        let filter = TargetFilter::Assignee;
        let decision = self.choose_owner(&Source::serving(self.service()), &self.offers(&filter));
        if matches!(decision, Decision::Wait { .. }) && self.is_owner() {
            return None;
        }
        self.pick_among_all(&decision, &filter).ok()
    }

    fn pick_owner(&self, owner: &Name) -> Pick {
        self.pick_outright(owner, |other| format!("{} is not the previous owner", other.name()))
    }

    /// Says why no other member has got the VIP that this leader has claimed. The list is empty unless `claim` is a failover.
    /// In a switchover, the previous owner has made the choice.
    pub(crate) fn passed_over_by(&self, claim: &Claim) -> Vec<String> {
        let Claim { kind: Kind::Failover, previous: Some(owner), .. } = claim else {
            return Vec::new();
        };
        let why_not = |member: &MemberState<'_>| {
            let (name, refusal) = (member.name(), self.refusal_of(member, &TargetFilter::Assignee));
            match refusal.map(|refusal| refusal.to_string()) {
                Some(refusal) => refusal,
                None if name == owner => format!("{name} has lost the leadership"),
                None => match self.members.why_worse(member, &self.members.local) {
                    Some(why) => Refusal::Worse(name.clone(), why).to_string(),
                    None => format!("{name} has not won the election"),
                },
            }
        };
        self.pick_outright(self.me(), why_not).passed_over
    }

    /// Returns the member that should own the VIP because the local one must not, or else why there is none. An owner that
    /// still serves its clients gives them only to a member on which they lose nothing. For example, a drained owner keeps
    /// the VIP if every other HAProxy is dead.
    pub(crate) fn owner_instead(&self) -> Result<Pick, String> {
        let (filter, departure) = if self.is_owner() && !self.serves_nobody() {
            (TargetFilter::Assignee, Departure::Planned)
        } else {
            (TargetFilter::Any, Departure::Forced)
        };
        let decision = self.give_up_vip(departure, &self.offers(&filter));
        self.pick_among_all(&decision, &filter).map_err(|stay| self.why_nobody(stay, &filter))
    }

    /// An election knows nothing of the clients. So if they would lose something here, this returns what that is, and a
    /// member on which they would lose nothing.
    fn fitter_member(&self, election: &Election) -> Option<(String, Pick)> {
        if self.was_chosen() {
            return None;
        }
        let owner = self.previous_owner()?;
        let why = self.why_unfit(&self.members.local, owner)?;
        if election.has_awaited_owner && owner.served_last() && self.can_own_soon(owner.name()) {
            return Some((why, self.pick_owner(owner.name())));
        }
        let is_fitter = |member: &&MemberState<'_>| {
            member.name() != owner.name() && self.why_unfit(member, owner).is_none()
        };
        let fitter = self.members.others.iter().filter(is_fitter);
        let offers: Vec<_> = fitter.map(|member| self.offer(member, &TargetFilter::Assignee)).collect();
        let left_out = |member: &MemberState<'_>| {
            self.why_unfit(member, owner)
                .unwrap_or_else(|| format!("{} has lost the leadership", member.name()))
        };
        let decision = self.give_up_vip(Departure::Planned, &offers);
        decision.moves_to()?;
        Some((why, self.pick(&decision, &TargetFilter::Assignee, left_out).ok()?))
    }

    /// If this leader lacks an expected part, returns what that is, and a member that lacks none, whatever else differs there.
    fn complete_member(&self) -> Option<(String, Pick)> {
        if self.was_chosen() {
            return None;
        }
        let owner = self.previous_owner()?;
        let local = &self.members.local;
        let ours = Some(self.members.drawback(local, owner)).filter(|ours| ours.lacks_expected_part())?;
        let completeness = |member: &MemberState<'_>| {
            if member.name() == owner.name() {
                Err("has lost the leadership")
            } else if member.access != Access::AllTables {
                Err("cannot change every route")
            } else if !self.service().is_matched_by(member.service()) {
                Err("is less healthy")
            } else if self.members.drawback(member, owner).lacks_expected_part() {
                Err("lacks a declared part too")
            } else {
                Ok(())
            }
        };
        let why =
            format!("{} would serve the clients worse: {}", self.me(), self.members.describe(ours, local));
        Some((why, self.best_by(&TargetFilter::Assignee, completeness)?))
    }

    /// Explains why `member` would be a worse owner than `owner` was.
    fn why_unfit(&self, member: &MemberState<'_>, owner: &MemberState<'_>) -> Option<String> {
        let name = member.name();
        if let Some(why) = self.members.why_worse(member, owner) {
            Some(format!("{name} would serve the clients worse: {why}"))
        } else if member.lacks_ec2() {
            Some(format!("{name} does not reach EC2"))
        } else {
            let (resource, _) = member.denials().find(|(resource, _)| !owner.is_denied(resource))?;
            Some(format!("{name} lacks the permission for {resource}"))
        }
    }

    /// The member with the latest claim, unless that is the local one.
    fn previous_owner(&self) -> Option<&MemberState<'_>> {
        self.members.other(self.ledger.owner()?)
    }

    /// Whether the owner has handed the VIP to this member.
    pub(super) fn was_chosen(&self) -> bool {
        let is_to_us = |h: &Handover| h.to == *self.me() && h.term.0.checked_add(1) == Some(self.raft.term.0);
        self.ledger.handover.as_ref().is_some_and(is_to_us)
    }

    /// Returns true if an operator has moved the VIP here, and this member may serve some clients. The operator may have forced
    /// that move, so this member claims the VIP even if others look better.
    fn was_named(&self) -> bool {
        let is_operators = |handover: &Handover| handover.cause() == Cause::Operator;
        self.was_chosen() && !self.serves_nobody() && self.ledger.handover.as_ref().is_some_and(is_operators)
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
        let is_unknown = !election.has_applied_log || owner.is_some_and(|owner| !owner.has_reported());
        election.is_first_since_start && self.now.since(election.at) < OWNER_WAIT && is_unknown
    }

    /// Returns the owner if it tried to hand over to another member, but we won the election instead. Applies only if
    /// clients would gain nothing from our claim, because the handover was a failback or an operator's request. Returns
    /// `None` if we have already tried to give the leadership back after this handover, because the owner may be unable to
    /// win an election.
    fn owner_of_failed_handover(&self, election: &Election) -> Option<&MemberState<'_>> {
        let (me, handover) = (self.me(), self.ledger.handover.as_ref()?);
        let gains_nothing = matches!(handover.cause(), Cause::Failback | Cause::Return | Cause::Operator);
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
        let may_answer = |owner: &MemberState<'_>| !owner.has_answered && owner.is_reporting();
        self.owner_of_failed_handover(election).is_some_and(may_answer)
            && self.now.since(election.at) < self.settings.election_max
    }

    /// Returns the previous owner if it still serves clients and no other member, including this one, is fit to take
    /// over. The previous owner does not need access to EC2, because the routes already lead to it.
    fn owner_serves_alone(&self) -> Option<Name> {
        let has_no_target = || {
            let decision = self.give_up_vip(Departure::Planned, &self.offers(&TargetFilter::Assignee));
            !decision.target().is_ok_and(|to| to.obstacle == Obstacle::None)
        };
        let nobody_else = (self.serves_nobody() || self.local.ineligible.is_some()) && has_no_target();
        let owner = self.ledger.owner().filter(|owner| nobody_else && self.can_own_soon(owner))?;
        self.served_last(owner).then(|| owner.clone())
    }

    /// Returns true if the last report from `owner` shows that it was serving clients. `owner` must be another member.
    fn served_last(&self, owner: &Name) -> bool {
        self.members.other(owner).is_some_and(MemberState::served_last)
    }

    /// Returns true if the routes should stay with the previous owner, which was serving at its last report.
    fn owner_may_return(&self, election: &Election) -> bool {
        let Some(owner) = self.previous_owner().filter(|owner| owner.served_last()) else { return false };
        let waited = self.now.since(election.at);
        // A leader that serves nobody claims in the end, because its own health check may be wrong.
        if self.serves_nobody() && (waited < OWNER_RESTART_WAIT || owner.is_reporting()) {
            return true;
        }
        // With zonal routing a claim moves no client, and other zones may need an owner.
        if self.ledger.assignment.is_zonal || !self.do_vips_outlast_vipd() {
            return false;
        }
        let is_restarting = owner.has_exited() || election.has_awaited_owner;
        let is_worth_waiting = if self.could_serve(&self.members.local) {
            waited < UNATTENDED_LIMIT && self.why_unfit(&self.members.local, owner).is_some()
        } else {
            true
        };
        is_restarting && !self.was_chosen() && self.still_listens(owner, waited) && is_worth_waiting
    }
}
