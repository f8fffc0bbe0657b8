//! Decides whether a new leader claims the VIP, passes the leadership to a better owner, or waits for more information.

use super::choose::{CurrentClientHolder, MoveDecision, MoveObstacle};
use super::passed_over::PickedOwner;
use crate::decide::RequestRefusal;
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::eligible::objections::HandoverPurpose;
use crate::decide::choice::evidence::members::{DepartureKind, MemberState, RouteTableAccess};
use crate::decide::timing::{OWNER_RESTART_WAIT, OWNER_WAIT, UNATTENDED_LIMIT};
use crate::ledger::{Claim, HandoverRecord, MoveKind, SwitchoverCause};
use vipd_model::{Name, Term, Time};

/// The election that made the local member the leader.
pub(crate) struct WonElection {
    pub at: Time,
    /// True if this member has applied every entry that was committed before the election.
    pub has_applied_log: bool,
    /// True if this process has neither followed a leader nor passed the leadership on since it started. This is the
    /// case after a restart of the whole cluster.
    pub is_first_since_start: bool,
    /// Set when this member returns the leadership to an owner whose handover failed. Holds the term of that handover.
    pub returned_handover_term: Option<Term>,
    /// False if this member is drained, is a witness, is leaving the cluster, or does not know its ENI.
    pub may_claim: bool,
    /// True if this leader has already left the routes with the previous owner ([`ClaimDecision::AwaitOwner`]).
    pub has_awaited_owner: bool,
}

pub(crate) enum ClaimDecision {
    Claim,
    /// The decision depends on information that has not arrived yet.
    Wait,
    /// This leader does not claim. `to` is the member that it prefers as the owner, if there is one.
    Decline {
        reason: String,
        to: Option<PickedOwner>,
    },
    /// This leader would serve the clients worse, so it leaves the routes pointing at the previous owner.
    AwaitOwner,
}

impl PlacementFacts<'_> {
    pub(crate) fn decide_as_new_leader(&self, election: &WonElection) -> ClaimDecision {
        if self.expects_owners_report(election) || self.expects_owners_acknowledgement(election) {
            return ClaimDecision::Wait;
        }
        match self.reason_not_to_claim(election) {
            // Apply the rest of the log before declining. It may contain a handover to this member, which could change
            // the decision.
            Some(_) if !election.has_applied_log => ClaimDecision::Wait,
            Some((reason, to)) => ClaimDecision::Decline { reason, to },
            None if self.owner_may_return(election) && !self.has_turn() => ClaimDecision::AwaitOwner,
            None => ClaimDecision::Claim,
        }
    }

    /// Returns the reason why this leader should not claim the VIP, and the member that should own it instead, if there is
    /// one. Returns `None` if this leader should claim.
    fn reason_not_to_claim(&self, election: &WonElection) -> Option<(String, Option<PickedOwner>)> {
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
            return Some((why, Some(self.pick_previous_owner(owner))));
        }
        if let Some(owner) = self.owner_after_failed_handover(election) {
            let why = "a planned move has failed, and the owner still has the connections".to_owned();
            return Some((why, Some(self.pick_previous_owner(&owner))));
        }
        if (self.has_turn() || self.was_named_by_operator()) && ineligible.is_none() {
            return None;
        }
        if let Some(owner) = self.owner_serving_alone() {
            return Some((
                "only the previous owner serves clients".to_owned(),
                Some(self.pick_previous_owner(&owner)),
            ));
        }
        if let Some(why) = ineligible {
            return Some((why, self.pick_replacement_owner().ok()));
        }
        if let Some(better) = self.better_member() {
            return Some((self.why_not_serving().text, Some(better)));
        }
        self.fitter_member(election)
            .or_else(|| self.member_with_all_parts())
            .map(|(why, fitter)| (why, Some(fitter)))
    }

    /// Returns the member to which the clients would go on at once, because the local one fails. Only an owner that has been
    /// elected again waits for a member that has just failed. Any other leader is in the middle of a failover.
    fn better_member(&self) -> Option<PickedOwner> {
        let filter = HandoverPurpose::ServingOwner;
        let decision =
            self.choose_owner(&CurrentClientHolder::with_grade(self.local_grade()), &self.offers(&filter));
        if matches!(decision, MoveDecision::Wait { .. }) && self.is_owner() {
            return None;
        }
        self.pick_among_all(&decision, &filter).ok()
    }

    fn pick_previous_owner(&self, owner: &Name) -> PickedOwner {
        self.pick_outright(owner, |other| format!("{} is not the previous owner", other.name()))
    }

    /// Says why no other member has got the VIP that this leader has claimed. The list is empty unless `claim` is a failover.
    /// In a switchover, the previous owner has made the choice.
    pub(crate) fn passed_over_by(&self, claim: &Claim) -> Vec<String> {
        let Claim { kind: MoveKind::Failover, previous: Some(owner), .. } = claim else {
            return Vec::new();
        };
        self.pick_outright(self.me(), |member| self.why_not_elected(member, owner)).passed_over
    }

    fn why_not_elected(&self, member: &MemberState<'_>, owner: &Name) -> String {
        let name = member.name();
        let refusal = self.refusal_of(member, &HandoverPurpose::ServingOwner);
        match refusal.map(|refusal| refusal.to_string()) {
            Some(refusal) => refusal,
            None if name == owner => format!("{name} has lost the leadership"),
            None => match self.members.why_worse(member, &self.members.local) {
                Some(why) => RequestRefusal::WouldServeWorse(name.clone(), why).to_string(),
                None => format!("{name} has not won the election"),
            },
        }
    }

    /// Returns the member that should own the VIP because the local one must not, or else why there is none. An owner that
    /// still serves its clients gives them only to a member on which they lose nothing. For example, a drained owner keeps
    /// the VIP if every other HAProxy is dead.
    pub(crate) fn pick_replacement_owner(&self) -> Result<PickedOwner, String> {
        let (filter, departure) = if self.is_owner() && !self.serves_nobody() {
            (HandoverPurpose::ServingOwner, DepartureKind::Planned)
        } else {
            (HandoverPurpose::AnyEligible, DepartureKind::Forced)
        };
        let decision = self.give_up_vip(departure, &self.offers(&filter));
        self.pick_among_all(&decision, &filter).map_err(|stay| self.why_no_successor(stay, &filter))
    }

    /// An election knows nothing of the clients. So if they would lose something here, this returns what that is, and a
    /// member on which they would lose nothing.
    fn fitter_member(&self, election: &WonElection) -> Option<(String, PickedOwner)> {
        if self.is_handover_target() {
            return None;
        }
        let owner = self.previous_owner()?;
        let why = self.why_unfit(&self.members.local, owner)?;
        if election.has_awaited_owner && owner.served_at_last_report() && self.can_own_soon(owner.name()) {
            return Some((why, self.pick_previous_owner(owner.name())));
        }
        let fitter = self
            .members
            .others
            .iter()
            .filter(|member| member.name() != owner.name() && self.why_unfit(member, owner).is_none());
        let offers: Vec<_> =
            fitter.map(|member| self.offer(member, &HandoverPurpose::ServingOwner)).collect();
        let decision = self.give_up_vip(DepartureKind::Planned, &offers);
        decision.immediate_target()?;
        let picked =
            self.pick(&decision, &HandoverPurpose::ServingOwner, |member| self.why_left_out(member, owner));
        Some((why, picked.ok()?))
    }

    fn why_left_out(&self, member: &MemberState<'_>, owner: &MemberState<'_>) -> String {
        self.why_unfit(member, owner).unwrap_or_else(|| format!("{} has lost the leadership", member.name()))
    }

    /// If this leader lacks an expected part, returns what that is, and a member that lacks none, whatever else differs there.
    fn member_with_all_parts(&self) -> Option<(String, PickedOwner)> {
        if self.is_handover_target() {
            return None;
        }
        let owner = self.previous_owner()?;
        let local = &self.members.local;
        let ours = Some(self.members.drawback(local, owner)).filter(|ours| ours.lacks_expected_part())?;
        let why =
            format!("{} would serve the clients worse: {}", self.me(), self.members.describe(ours, local));
        Some((
            why,
            self.pick_best_by(&HandoverPurpose::ServingOwner, |member| {
                self.check_completeness(member, owner)
            })?,
        ))
    }

    /// Checks that `member` could give the clients every expected part. The error follows its name in the journal.
    fn check_completeness(
        &self,
        member: &MemberState<'_>,
        owner: &MemberState<'_>,
    ) -> Result<(), &'static str> {
        if member.name() == owner.name() {
            Err("has lost the leadership")
        } else if member.access != RouteTableAccess::AllTables {
            Err("cannot change every route")
        } else if !self.local_grade().is_matched_by(member.grade()) {
            Err("is less healthy")
        } else if self.members.drawback(member, owner).lacks_expected_part() {
            Err("lacks a declared part too")
        } else {
            Ok(())
        }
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
    pub(super) fn is_handover_target(&self) -> bool {
        let Some(handover) = &self.ledger.handover else { return false };
        handover.to == *self.me() && handover.term.0.checked_add(1) == Some(self.raft.term.0)
    }

    /// Returns true if an operator has moved the VIP here, and this member may serve some clients. The operator may have forced
    /// that move, so this member claims the VIP even if others look better.
    fn was_named_by_operator(&self) -> bool {
        let is_operators = |handover: &HandoverRecord| handover.cause() == SwitchoverCause::Operator;
        self.is_handover_target()
            && !self.serves_nobody()
            && self.ledger.handover.as_ref().is_some_and(is_operators)
    }

    /// Returns true if the owner handed over to this member to let it try to restore service (a *turn*, see
    /// `turns.rs`). This member then claims the VIP even if other members look better, because the owner's choice was
    /// based on more than the members' reports.
    fn has_turn(&self) -> bool {
        let is_turn = |handover: &HandoverRecord| handover.cause() == SwitchoverCause::Unserved;
        let can_help = !self.serves_nobody() || self.ledger.assignment.is_zonal;
        self.is_handover_target() && can_help && self.ledger.handover.as_ref().is_some_and(is_turn)
    }

    /// Returns true if this leader should wait for the owner's first report before deciding whether to claim. It waits
    /// only after a restart (`is_first_since_start`), and for at most `OWNER_WAIT`.
    fn expects_owners_report(&self, election: &WonElection) -> bool {
        let owner = self.ledger.owner().and_then(|owner| self.members.get(owner));
        let is_unknown = !election.has_applied_log || owner.is_some_and(|owner| !owner.has_reported());
        election.is_first_since_start && self.now.since(election.at) < OWNER_WAIT && is_unknown
    }

    /// Returns the owner if it tried to hand over to another member, but we won the election instead. Applies only if
    /// clients would gain nothing from our claim, because the handover was a failback or an operator's request. Returns
    /// `None` if we have already tried to give the leadership back after this handover, because the owner may be unable to
    /// win an election.
    fn owner_of_failed_handover(&self, election: &WonElection) -> Option<&MemberState<'_>> {
        let me = self.me();
        let handover = self.ledger.handover.as_ref()?;
        let gains_nothing = matches!(
            handover.cause(),
            SwitchoverCause::Failback | SwitchoverCause::Return | SwitchoverCause::Operator
        );
        let is_bystander = handover.from != *me && handover.to != *me;
        let is_new = election.returned_handover_term != Some(handover.term);
        let is_failed = gains_nothing && is_bystander && is_new && self.served_at_last_report(&handover.from);
        self.members.get(&handover.from).filter(|owner| is_failed && owner.is_voter)
    }

    /// Returns the owner whose handover failed, if it is alive and at least as capable as this member. That owner
    /// should keep the VIP: if we claimed it, the move would be a failover and would reset the owner's connections.
    fn owner_after_failed_handover(&self, election: &WonElection) -> Option<Name> {
        let owner = self.owner_of_failed_handover(election)?;
        let is_no_worse = self.local_grade().is_matched_by(owner.grade());
        (owner.has_acknowledged_recently && is_no_worse && self.can_own_soon(owner.name()))
            .then(|| owner.name().clone())
    }

    /// Returns true if a handover has failed, and we are still waiting to learn whether the owner is alive. The owner
    /// proves that it is alive by acknowledging our first append.
    fn expects_owners_acknowledgement(&self, election: &WonElection) -> bool {
        let may_answer = |owner: &MemberState<'_>| !owner.has_acknowledged_recently && owner.is_reporting();
        self.owner_of_failed_handover(election).is_some_and(may_answer)
            && self.now.since(election.at) < self.settings.election_max
    }

    /// Returns the previous owner if it still serves clients and no other member, including this one, is fit to take
    /// over. The previous owner does not need access to EC2, because the routes already lead to it.
    fn owner_serving_alone(&self) -> Option<Name> {
        let nobody_else =
            (self.serves_nobody() || self.local.ineligible.is_some()) && self.has_no_successor();
        let owner = self.ledger.owner().filter(|owner| nobody_else && self.can_own_soon(owner))?;
        self.served_at_last_report(owner).then(|| owner.clone())
    }

    fn has_no_successor(&self) -> bool {
        let decision = self.give_up_vip(DepartureKind::Planned, &self.offers(&HandoverPurpose::ServingOwner));
        !decision.target().is_ok_and(|to| to.obstacle == MoveObstacle::None)
    }

    /// Returns true if the last report from `owner` shows that it was serving clients. `owner` must be another member.
    fn served_at_last_report(&self, owner: &Name) -> bool {
        self.members.other(owner).is_some_and(MemberState::served_at_last_report)
    }

    /// Returns true if the routes should stay with the previous owner, which was serving at its last report.
    fn owner_may_return(&self, election: &WonElection) -> bool {
        let Some(owner) = self.previous_owner().filter(|owner| owner.served_at_last_report()) else {
            return false;
        };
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
        is_restarting && !self.is_handover_target() && self.still_listens(owner, waited) && is_worth_waiting
    }
}
