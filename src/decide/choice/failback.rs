//! The VIP goes back to a member that should have it: with `policy.failback` to the one with the highest priority, and with
//! single routing to the one that serves the Elastic IPs.

use std::time::Duration;

use super::Facts;
use super::candidates::TargetFilter;
use super::capability::Coverage;
use super::leaving::{Choice, HandoverPlan, Waits};
use super::members::MemberState;
use crate::decide::backoff::Backoff;
use crate::decide::timing::{FAILBACK_RETRY, FAILBACK_RETRY_LONGEST};
use crate::ledger::{Cause, Reason};
use crate::model::{Name, Time};
use crate::mutant::{self, Mutant};

/// How long a member has to be fit before routes return to it: `policy.min_hold_s`, doubled for each return that has
/// failed in a row.
pub(super) fn return_wait(min_hold: Duration, failures: u32) -> Duration {
    if mutant::on(Mutant::FailbackBackoff) {
        return min_hold;
    }
    let backoff = Backoff { first: (min_hold * 2).max(FAILBACK_RETRY), longest: FAILBACK_RETRY_LONGEST };
    backoff.after(failures).max(min_hold)
}

/// The member to which the VIP is to go back, and since when that member has been fit for it.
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
    /// Decides whether to fail back now, later or not at all. The preferred member must have been fit for the whole
    /// wait. Only time during which the local member owned the VIP counts.
    pub(super) fn failback(&self, timer: &FailbackTimer) -> Choice {
        let Some((to, reason)) = self.preferred_owner() else { return Choice::Keep };
        let Some(since) = timer.started_for(&to) else { return Choice::Keep };
        let failures = self.past_owners.failed_failbacks(&to);
        // Single routing promises one active HAProxy, so the first failback to the member with the Elastic IPs does not
        // wait.
        let is_urgent = failures == 0 && self.has_elastic_ips(&to);
        let wait =
            if is_urgent { Duration::ZERO } else { return_wait(self.settings.tunable.min_hold, failures) };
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

    /// The member that has kept the Elastic IPs through an election, if nothing is wrong with it or with the routes.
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

    /// The best member with a higher priority than this one, if nothing is wrong with it.
    fn member_of_higher_priority(&self) -> Option<(Name, Reason)> {
        if !self.settings.tunable.failback {
            return None;
        }
        let to = self.best_where(&TargetFilter::Fit, |member| {
            member.notice().is_none() && !member.has_closed_port() && self.would_keep_the_vip(member)
        })?;
        let me = self.me();
        let (ours, theirs) = (self.members.local.agreed.priority, self.members.get(&to)?.agreed.priority);
        (theirs > ours).then(|| {
            let reason = Cause::Failback.reason(me, &format!("{to} has priority {theirs}, {me} has {ours}"));
            (to, reason)
        })
    }

    /// Whether a failback to `member` would last. A member whose host is going away, or that lacks a permission that we
    /// have, would hand the VIP straight back. One with a sick disk might lose the election.
    fn would_keep_the_vip(&self, member: &MemberState<'_>) -> bool {
        member.coverage() == Coverage::Full
            && !self.is_denied_more(member)
            && member.disk().is_none()
            && !member.outlook().is_leaving()
    }
}
