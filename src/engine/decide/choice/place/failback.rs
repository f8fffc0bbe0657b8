//! Moves the VIP back to a preferred member. With `policy.failback`, the member with the highest priority is preferred.
//! With single routing, the member that serves the Elastic IPs is preferred too.

use std::time::Duration;

use super::leaving::{Choice, HandoverPlan, Waits};
use crate::decide::choice::Facts;
use crate::decide::choice::eligible::candidates::TargetFilter;
use crate::decide::choice::evidence::members::MemberState;
use crate::decide::choice::evidence::service::Service;
use crate::ledger::{Cause, Reason};
use vipd_model::{Name, Time};

/// The failback target, and the time at which it became fit to take the VIP.
#[derive(Debug, Default)]
pub struct FailbackTimer(Option<(Name, Time)>);

impl FailbackTimer {
    /// Starts or continues the timer for the member that is preferred now.
    pub fn follow(&mut self, facts: &Facts<'_>) {
        self.0 = facts.preferred_owner().map(|(to, _)| {
            let since = self.started_for(&to).unwrap_or(facts.now);
            (to, since)
        });
    }

    fn started_for(&self, to: &Name) -> Option<Time> {
        self.0.as_ref().filter(|(name, _)| name == to).map(|(_, since)| *since)
    }
}

impl Facts<'_> {
    /// Decides whether to fail back now, later or not at all. The preferred member must have stayed fit for the whole
    /// of `return_wait`. The timer runs only while the local member owns the VIP.
    pub(super) fn failback(&self, timer: &FailbackTimer) -> Choice {
        let Some((to, reason)) = self.preferred_owner() else { return Choice::Keep };
        let Some(since) = timer.started_for(&to) else { return Choice::Keep };
        let wait = self.return_wait(&to);
        match wait.saturating_sub(self.now.since(since)) {
            Duration::ZERO => Choice::Give(HandoverPlan { to, filter: TargetFilter::Fit, reason }),
            left => Choice::Wait(Waits { to, left, reason: reason.text }),
        }
    }

    fn preferred_owner(&self) -> Option<(Name, Reason)> {
        let is_settled = self.ledger.claim.as_ref().is_some_and(|claim| claim.done);
        if self.ledger.paused.is_some() || !is_settled {
            return None;
        }
        self.member_of_higher_priority().or_else(|| self.server_of_elastic_ips())
    }

    /// If the Elastic IPs stayed on another member when we became the owner, returns that member as the failback
    /// target. Returns `None` unless that member is fit and all routes are in sync.
    fn server_of_elastic_ips(&self) -> Option<(Name, Reason)> {
        let assignment = &self.ledger.assignment;
        let is_apart =
            !assignment.is_zonal && assignment.has_elastic_ips() && !assignment.has_server(self.me());
        if !is_apart || !assignment.unconfirmed.is_empty() || self.ledger.is_out_of_sync() {
            return None;
        }
        let to = self.best_where(&TargetFilter::Fit, |member| {
            self.has_elastic_ips(member.name()) && self.would_keep_the_vip(member)
        })?;
        let reason = Cause::Failback.reason(self.me(), &format!("{to} serves the Elastic IPs"));
        Some((to, reason))
    }

    /// Picks the best of the members that have no known problem, and returns it if its priority is higher than ours.
    fn member_of_higher_priority(&self) -> Option<(Name, Reason)> {
        if !self.settings.tunable.failback {
            return None;
        }
        let to = self.best_where(&TargetFilter::Fit, |member| self.would_keep_the_vip(member))?;
        let me = self.me();
        let (ours, theirs) = (self.members.local.agreed.priority, self.members.get(&to)?.agreed.priority);
        (theirs > ours).then(|| {
            let reason = Cause::Failback.reason(me, &format!("{to} has priority {theirs}, {me} has {ours}"));
            (to, reason)
        })
    }

    /// Returns true if `member` is likely to keep the VIP after a failback. It would soon lose it again if its host is
    /// about to go down, or if it lacks a permission that we have. With a disk problem, it might lose the election.
    fn would_keep_the_vip(&self, member: &MemberState<'_>) -> bool {
        member.service() == Service::Full
            && !self.is_denied_more(member)
            && member.disk().is_none()
            && !member.outlook().is_leaving()
    }
}
