//! Applies a backoff when a route is repeatedly pointed at the same interface. A swap to a different interface is never
//! delayed.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::decide::timing::{REWRITE_MEMORY, REWRITE_PAUSE};
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::RouteSwap;
use vipd_model::{EniId, RouteKey, Time};

#[derive(Debug, Default)]
pub(crate) struct RewriteBackoff(BTreeMap<RouteKey, RouteRewriteDelay>);

#[derive(Debug)]
struct RouteRewriteDelay {
    eni: EniId,
    not_before: Time,
    wait: Duration,
    last_sent_at: Time,
}

impl RewriteBackoff {
    /// Whether `swap` may be sent at `now`.
    pub(crate) fn allows(&self, swap: &RouteSwap, now: Time) -> bool {
        self.repeated_by(swap).is_none_or(|step| now >= step.not_before) || mutant::on(Mutant::RewriteBackoff)
    }

    fn repeated_by(&self, swap: &RouteSwap) -> Option<&RouteRewriteDelay> {
        self.0.get(&swap.route).filter(|step| step.eni == swap.eni)
    }

    /// Extends the backoff of `route` by up to 50% after EC2 has throttled a call. The extra time differs between
    /// tables, so that they do not all retry at once.
    pub(crate) fn on_throttled(&mut self, route: &RouteKey) {
        if let Some(step) = self.0.get_mut(route) {
            let of = |sum: u32, byte: u8| (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193);
            let spread = route.id().bytes().fold(0x811c_9dc5, of) % 64;
            step.not_before = step.not_before + step.wait * spread / 128;
        }
    }

    /// Called when EC2 refuses a swap because `route` was created or deleted after the last read. Nothing was written,
    /// so the swap may be retried right after the next read. After a second refusal, the usual backoff applies.
    pub(crate) fn on_refused_as_outdated(&mut self, route: &RouteKey) {
        if let Some(step) = self.0.get_mut(route).filter(|step| step.wait == REWRITE_PAUSE.first) {
            step.not_before = step.last_sent_at;
        }
    }

    /// Notes that `swap` is being sent at `now`.
    pub(crate) fn on_sent(&mut self, swap: &RouteSwap, now: Time) {
        let wait = match self.repeated_by(swap) {
            Some(s) if now.since(s.last_sent_at) < REWRITE_MEMORY => REWRITE_PAUSE.next(s.wait),
            Some(_) | None => REWRITE_PAUSE.first,
        };
        self.0.insert(
            swap.route.clone(),
            RouteRewriteDelay { eni: swap.eni.clone(), not_before: now + wait, wait, last_sent_at: now },
        );
    }
}
