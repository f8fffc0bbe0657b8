//! With `policy.failback`, the VIP goes back to the member with the highest priority.

use std::time::Duration;

use super::Engine;
use super::backoff::Backoff;
use super::candidates::TargetFilter;
use super::capability::Service;
use super::leaving::Waits;
use super::timing::{FAILBACK_RETRY, FAILBACK_RETRY_LONGEST};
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
pub(super) struct FailbackTimer(Option<(Name, Time)>);

impl FailbackTimer {
    /// Starts or continues the timer for `to`, and returns whether it has run for `wait`. An expired timer stops, so the
    /// wait begins again if the handover is called off.
    fn expires(&mut self, now: Time, to: &Name, wait: Duration) -> bool {
        let since = self.started_for(to).unwrap_or(now);
        let has_expired = now.since(since) >= wait;
        self.0 = (!has_expired).then(|| (to.clone(), since));
        has_expired
    }

    fn stop(&mut self) {
        self.0 = None;
    }

    fn started_for(&self, to: &Name) -> Option<Time> {
        self.0.as_ref().filter(|(name, _)| name == to).map(|(_, since)| *since)
    }
}

impl Engine {
    /// The member to which the VIP goes back now, and why. That member must have been fit for the whole wait, while
    /// this one owned the VIP.
    pub(super) fn fails_back(&self, now: Time, timer: &mut FailbackTimer) -> Option<(Name, Reason)> {
        let Some((to, reason)) = self.preferred_owner(now) else {
            timer.stop();
            return None;
        };
        timer.expires(now, &to, self.failback_wait(&to)).then_some((to, reason))
    }

    /// The failback that is waiting, for `status`.
    pub(super) fn waiting_failback(&self, now: Time, timer: &FailbackTimer) -> Option<Waits> {
        let (to, reason) = self.preferred_owner(now)?;
        let waited = now.since(timer.started_for(&to)?);
        Some(Waits { left: self.failback_wait(&to).saturating_sub(waited), to, reason: reason.text })
    }

    fn failback_wait(&self, name: &Name) -> Duration {
        return_wait(self.settings.min_hold, self.past_owners.failed_failbacks(name))
    }

    /// The best member with a higher priority than this one, if nothing is wrong with it.
    fn preferred_owner(&self, now: Time) -> Option<(Name, Reason)> {
        let may_fail_back = self.settings.failback && self.ledger.paused.is_none();
        if !may_fail_back || !self.claim_done() || !self.has_lease(now) {
            return None;
        }
        let to = self.best_where(&TargetFilter::Fit, |name| self.would_keep_the_vip(name))?;
        let me = &self.settings.me;
        let (ours, theirs) = (self.priority(me), self.priority(&to));
        (theirs > ours).then(|| {
            let reason = Cause::Failback.reason(me, &format!("{to} has priority {theirs}, {me} has {ours}"));
            (to, reason)
        })
    }

    /// A member that lacks a permission that we have would hand the VIP straight back, and one with a sick disk might
    /// lose the election.
    fn would_keep_the_vip(&self, name: &Name) -> bool {
        self.capability(name).service == Service::AllVips
            && !self.is_denied_more(name)
            && !self.has_sick_disk(name)
    }

    fn priority(&self, name: &Name) -> u32 {
        self.raft.member(name).map_or(0, |member| member.priority)
    }
}
