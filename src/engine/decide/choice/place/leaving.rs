//! Decides when an owner hands over automatically. There are four rules, in this order:
//!
//! 1. The owner has become ineligible, or another member is better (`service.rs`).
//! 2. A route has been stranded for some seconds: it leads to no member that serves, whatever the cause (`turns.rs`).
//! 3. AWS has announced that the owner's host will go down soon, and another member's host will stay up longer.
//! 4. The member with the highest priority, or the one that serves the Elastic IPs, is back (`failback.rs`).
//!
//! A pause suspends rules 1, 2 and 4, except that rule 2 still finishes a half-done move. When a health check fails on
//! the owner, the owner delays all four rules to see whether the check fails on the other members too. An ineligible
//! owner does not wait.

use std::time::Duration;

use super::failback::FailbackTimer;
use crate::decide::choice::Facts;
use crate::decide::choice::eligible::candidates::TargetFilter;
use crate::decide::choice::evidence::service::Service;
use crate::decide::choice::stuck::stranded::RouteState;
use crate::decide::choice::stuck::turns::StrandedTimers;
use crate::ledger::{Cause, Reason};
use vipd_model::{Health, Name, NoticeUrgency};

/// What the owner has observed since it claimed the VIP.
pub struct OwnerState<'a> {
    /// The state of each route. Empty in the steady state, where no route can be stranded.
    pub routes: Vec<RouteState<'a>>,
    pub stranded: &'a StrandedTimers,
    pub failback: &'a FailbackTimer,
}

/// What the owner does with the VIP.
pub enum Choice {
    Keep,
    Wait(Waits),
    Give(HandoverPlan),
}

/// A move that is being delayed, because its target has lost its clients lately (`strikes.rs`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Waits {
    pub to: Name,
    pub left: Duration,
    pub reason: String,
}

/// A handover that should start now.
#[derive(Debug)]
pub struct HandoverPlan {
    pub to: Name,
    /// The conditions that the target must still meet when the transfer is triggered.
    pub filter: TargetFilter,
    pub reason: Reason,
}

impl Facts<'_> {
    pub fn as_owner(&self, tenure: &OwnerState<'_>) -> Choice {
        if self.waits_for_other_checks() {
            return Choice::Keep;
        }
        let better = self.better_members(tenure).filter(|_| !self.is_paused());
        let plan = better.as_ref().and_then(|filter| self.for_better_member(filter));
        if let Some(plan) = plan.or_else(|| self.next_turn(tenure)).or_else(|| self.before_the_host_leaves())
        {
            return Choice::Give(plan);
        }
        match (self.failback(tenure.failback), better.and_then(|filter| self.first_after_min_hold(&filter))) {
            (Choice::Keep | Choice::Wait(_), Some(held_back)) => Choice::Wait(held_back),
            (failback, _) => failback,
        }
    }

    /// Returns true if a local health check has just failed, and we are waiting to see whether it fails on the other
    /// members too.
    pub fn waits_for_other_checks(&self) -> bool {
        self.local.may_share_failure && self.local.ineligible.is_none()
    }

    /// Rule 1: returns the handover to a better member, if there is one. To keep the VIP from flapping, members that
    /// lost it lately are normally skipped. They are used as a last resort if this owner serves no
    /// clients, is ineligible, or cannot add the VIP to its interface.
    fn for_better_member(&self, filter: &TargetFilter) -> Option<HandoverPlan> {
        let cannot_wait = !self.service().is_up()
            || self.local.ineligible.is_some()
            || self.local.address_problem.is_some();
        let to = self.best_by(filter, |member| {
            let is_recent = self.hold_left(member.name()).is_some();
            (cannot_wait || !is_recent).then(|| (self.merit(member), is_recent))
        });
        Some(HandoverPlan { reason: self.why_not_serving(), to: to?, filter: filter.clone() })
    }

    /// Rule 3: returns a handover if AWS is about to take this host down. The target must not be worse than this owner,
    /// or rule 1 would hand the VIP back. A recent owner, or a member with a drawback, is skipped unless the host has only
    /// minutes left.
    fn before_the_host_leaves(&self) -> Option<HandoverPlan> {
        let notice = self.members.local.notice().filter(|notice| notice.outlook().is_leaving())?;
        let is_imminent = notice.outlook() == NoticeUrgency::Imminent;
        let filter = if is_imminent { TargetFilter::Forced } else { TargetFilter::Fit };
        let to = self.best_by(&filter, |member| {
            let is_no_worse =
                self.service().is_matched_by(self.prospect(member)) && !self.is_denied_more(member);
            let is_recent = self.hold_left(member.name()).is_some();
            let may_move = !is_recent || is_imminent;
            (member.outlook() < notice.outlook() && is_no_worse && may_move)
                .then(|| (member.outlook(), is_recent, self.merit(member)))
        })?;
        let reason = Cause::Notice.reason(self.me(), &notice.to_string());
        Some(HandoverPlan { to, filter, reason })
    }

    /// Returns a filter that matches the members that would be better owners. Returns `None` if there is no reason to
    /// look for a better owner.
    fn better_members(&self, tenure: &OwnerState<'_>) -> Option<TargetFilter> {
        if self.local.ineligible.is_some() {
            return Some(TargetFilter::Fit);
        }
        let may_give_way = self.service().gives_way_to(Service::Full);
        (may_give_way && !self.is_calling_for_others(tenure)).then_some(TargetFilter::Better)
    }

    /// Returns true if this owner is still moving routes on behalf of other members. That is the case if it was given a
    /// turn (`turns.rs`) only to make those EC2 calls, and a route that it may change is still unconfirmed.
    fn is_calling_for_others(&self, tenure: &OwnerState<'_>) -> bool {
        let has_turn = self.ledger.last_move().is_some_and(|moved| moved.cause() == Some(Cause::Unserved));
        let mut unconfirmed = self.ledger.assignment.unconfirmed.keys();
        let is_unfinished = unconfirmed.any(|resource| !self.members.local.is_denied(resource));
        has_turn && is_unfinished && self.only_calls(&tenure.routes)
    }

    /// Explains why this member is not serving clients. The ledger stores the result as the reason for the handover.
    pub fn why_not_serving(&self) -> Reason {
        let (me, local) = (self.me(), &self.local);
        let reported = self.members.local.last_report().filter(|_| local.address_problem.is_none());
        let health = reported.map_or(local.health, |report| &report.health);
        match (&local.ineligible, health, &local.address_problem) {
            (Some(why), _, _) => Reason::ineligible(me, why),
            (None, Health::Unhealthy(why), _) => Cause::Health.reason(me, why),
            (None, _, Some(why)) => Cause::Ineligible.reason(me, why),
            (None, Health::Unknown(why) | Health::Absent(why), None) => Cause::Health.reason(me, why),
            (None, Health::Healthy | Health::NotChecked, None) => {
                Cause::Unserved.reason(me, "the VIP is not on its interface")
            }
        }
    }

    /// Returns the move that the wait of a recent owner is delaying, if any. If several recent owners match `filter`, the
    /// target is the one with the shortest remaining wait.
    fn first_after_min_hold(&self, filter: &TargetFilter) -> Option<Waits> {
        let targets = self.members.others.iter().filter(|member| self.is_target(member, filter));
        let held = targets.filter_map(|member| Some((member.name(), self.hold_left(member.name())?)));
        let (to, left) = held.min_by_key(|(_, left)| *left)?;
        Some(Waits { to: to.clone(), left, reason: self.why_not_serving().text })
    }
}
