//! Decides whether the owner hands over by itself. It does if [`choose`](super::choose::choose) moves the VIP, or if another
//! member should get a turn at correcting a route (`stuck/turns.rs`).

use std::collections::BTreeMap;
use std::time::Duration;

use super::choose::{
    CurrentClientHolder, FailbackTarget, MoveDecision, MoveMotive, MoveObstacle, MoveVetoReason, TargetOffer,
};
use super::passed_over::PickedOwner;
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::eligible::objections::HandoverPurpose;
use crate::decide::choice::evidence::members::{DepartureKind, MemberState};
use crate::decide::choice::evidence::service::ServiceGrade;
use crate::decide::choice::stuck::stranded::RouteState;
use crate::decide::choice::stuck::turns::StrandedRouteTimers;
use crate::ledger::{SwitchoverCause, SwitchoverReason};
use vipd_model::{Name, Time};

/// What the owner has observed since it claimed the VIP.
pub(crate) struct OwnerObservations<'a> {
    /// The state of each route. Empty in the steady state, where no route can be stranded.
    pub routes: Vec<RouteState<'a>>,
    pub stranded_timers: &'a StrandedRouteTimers,
    pub return_timers: &'a VipFailbackTimers,
}

/// For each member to which the VIP might return, since when nothing has spoken against that. The times begin with the claim.
#[derive(Debug, Default)]
pub(crate) struct VipFailbackTimers(BTreeMap<Name, Time>);

impl VipFailbackTimers {
    pub(crate) fn update(&mut self, facts: &PlacementFacts<'_>) {
        let fit = facts.members.others.iter().filter(|member| facts.is_fit_for_return(member));
        let since = |name: &Name| self.0.get(name).copied().unwrap_or(facts.now);
        self.0 = fit.map(|member| (member.name().clone(), since(member.name()))).collect();
    }
}

/// A move that is delayed, because its target has not been healthy for long enough.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DelayedMove {
    pub to: Name,
    pub remaining: Duration,
    pub reason: String,
}

/// A handover that should start now.
#[derive(Debug)]
pub(crate) struct HandoverPlan {
    pub target: Successor,
    pub reason: SwitchoverReason,
}

/// The target of a handover, and the conditions that it must still meet when the transfer is triggered.
#[derive(Debug)]
pub(crate) struct Successor {
    pub name: Name,
    pub filter: HandoverPurpose,
    pub departure: DepartureKind,
    /// One sentence for each other member.
    pub passed_over: Vec<String>,
}

impl PlacementFacts<'_> {
    /// Returns the handover that the owner should start now, if any. A turn comes before a move whose clients are served.
    pub(crate) fn due_handover(&self, state: &OwnerObservations<'_>) -> Option<HandoverPlan> {
        if self.waits_for_other_checks() {
            return None;
        }
        let decision = self.decide_as_owner(state);
        let MoveDecision::Move { motive, .. } = decision else { return self.next_turn(state) };
        let can_wait =
            matches!(motive, MoveMotive::HostNotice | MoveMotive::ServiceLoss | MoveMotive::Return);
        let turn = if can_wait { self.next_turn(state) } else { None };
        // A planned departure would be called off for a mere difference.
        let departure =
            if motive == MoveMotive::ServiceLoss { DepartureKind::Forced } else { DepartureKind::Planned };
        let filter = HandoverPurpose::ServingOwner;
        let PickedOwner { name, passed_over } = self.pick_among_all(&decision, &filter).ok()?;
        let reason = self.why_vip_leaves(motive, &name);
        turn.or(Some(HandoverPlan { target: Successor { name, filter, departure, passed_over }, reason }))
    }

    /// Returns the move for which the owner is waiting, if any.
    pub(crate) fn delayed_move(&self, state: &OwnerObservations<'_>) -> Option<DelayedMove> {
        let MoveDecision::Wait { to, motive, remaining, .. } = self.decide_as_owner(state) else {
            return None;
        };
        Some(DelayedMove {
            to: to.name.clone(),
            remaining,
            reason: self.why_vip_leaves(motive, to.name).text,
        })
    }

    pub(crate) fn decide_as_owner(&self, state: &OwnerObservations<'_>) -> MoveDecision<'_> {
        let source = CurrentClientHolder { keep_reason: self.why_owner_keeps(state), ..self.local_source() };
        let mut offers = self.offers(&HandoverPurpose::ServingOwner);
        for offer in offers.iter_mut().filter(|offer| self.may_return_to(offer)) {
            offer.return_target = self.return_target(offer, state);
            offer.regain_wait = self.regain_with_vip(offer.name).map(|(wait, _)| wait);
        }
        self.choose_owner(&source, &offers)
    }

    fn why_owner_keeps(&self, state: &OwnerObservations<'_>) -> Option<MoveVetoReason> {
        if self.is_paused() {
            Some(MoveVetoReason::Paused)
        } else if self.waits_for_other_checks() {
            Some(MoveVetoReason::FailureInDoubt)
        } else {
            (self.local.ineligible.is_none() && self.is_moving_routes_for_others(state))
                .then_some(MoveVetoReason::MovingRoutesForOthers)
        }
    }

    /// Returns true if a local health check has just failed, and we are waiting to see whether it fails on the other
    /// members too.
    fn waits_for_other_checks(&self) -> bool {
        self.local.may_share_failure && self.local.ineligible.is_none()
    }

    /// Returns true if this owner is still moving routes on behalf of other members. That is the case if it was given a
    /// turn only to make those EC2 calls, and a route that it may change is still unconfirmed.
    fn is_moving_routes_for_others(&self, state: &OwnerObservations<'_>) -> bool {
        let has_turn =
            self.ledger.last_move().is_some_and(|moved| moved.cause() == Some(SwitchoverCause::Unserved));
        let mut unconfirmed = self.ledger.assignment.unconfirmed.keys();
        let is_unfinished = unconfirmed.any(|resource| !self.members.local.is_denied(resource));
        has_turn && is_unfinished && self.needs_only_ec2_calls(&state.routes)
    }

    /// The VIP returns only after the last move has finished.
    fn may_return_to(&self, offer: &TargetOffer<'_>) -> bool {
        let is_move_done = self.ledger.claim.as_ref().is_some_and(|claim| claim.done);
        let is_sound = self.members.get(offer.name).is_some_and(is_sound);
        !self.is_paused() && is_move_done && offer.obstacle != MoveObstacle::Barred && is_sound
    }

    /// The VIP returns to a member with a higher priority if `policy.failback` is on, and to the member that has kept the
    /// Elastic IPs.
    fn return_target(
        &self,
        offer: &TargetOffer<'_>,
        state: &OwnerObservations<'_>,
    ) -> Option<FailbackTarget> {
        let priority = match self.higher_priority(offer.name) {
            Some(priority) => priority,
            None if self.has_kept_elastic_ips(offer.name) => 0,
            None => return None,
        };
        let fit_for = state.return_timers.0.get(offer.name).map(|since| self.now.since(*since));
        Some(FailbackTarget {
            priority,
            wait: self.return_wait(offer.name).saturating_sub(fit_for.unwrap_or_default()),
        })
    }

    /// Returns true if the VIP could return to `member` once it has waited. A drain does not count against the member.
    fn is_fit_for_return(&self, member: &MemberState<'_>) -> bool {
        let may_be_home =
            self.higher_priority(member.name()).is_some() || self.has_elastic_ips(member.name());
        if !may_be_home || !is_sound(member) {
            return false;
        }
        let return_target = Some(FailbackTarget { priority: 0, wait: Duration::ZERO });
        let offer = TargetOffer { return_target, ..self.offer(member, &HandoverPurpose::ServingOwner) };
        member.is_drained
            || self
                .choose_owner(&CurrentClientHolder::with_grade(ServiceGrade::Healthy), &[offer])
                .immediate_target()
                .is_some()
    }

    /// Returns the priority of `name`, if that is a reason for a failback.
    pub(super) fn higher_priority(&self, name: &Name) -> Option<u32> {
        let theirs = self.members.get(name)?.membership.priority;
        (self.settings.reloadable.failback && theirs > self.members.local.membership.priority)
            .then_some(theirs)
    }

    /// Returns true if the Elastic IPs stayed on `name` when the local member became the owner, and no route is moving.
    fn has_kept_elastic_ips(&self, name: &Name) -> bool {
        let is_at_rest = self.ledger.assignment.unconfirmed.is_empty() && !self.ledger.is_out_of_sync();
        self.has_elastic_ips(name) && !self.has_elastic_ips(self.me()) && is_at_rest
    }
}

/// A member with a sick disk might lose the election.
fn is_sound(member: &MemberState<'_>) -> bool {
    member.is_present()
        && !member.is_stopping()
        && member.grade() == ServiceGrade::Healthy
        && member.disk_problem().is_none()
}
