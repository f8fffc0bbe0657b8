//! Prevents a move if all members have the same failure.
//!
//! When a backend has no servers or a health check gets a negative response, the cause is often outside the host. The
//! members do not all notice the failure, or the recovery, at the same moment. The longest possible delay between them
//! is called the *spread*. The local member counts as less healthy than another member only after the difference has
//! lasted longer than the spread.

use super::{Engine, Peer};
use vipd_model::{SERVER_SPREAD, Time};

impl Engine {
    pub(super) fn more_proxies_down_since(&self, now: Time) -> Option<Time> {
        self.has_more_proxies_down().then(|| self.more_proxies_down.unwrap_or(now))
    }

    /// Returns true if this member's health check failed so recently that the other members may not have noticed the
    /// same failure yet (`choice/standing.rs`).
    pub fn may_share_failure(&self) -> bool {
        self.standings.get(&self.settings.me).is_some_and(|record| record.may_share_failure)
    }

    /// Describes the HAProxy frontends and backends that are down on this member, if another member has fewer of them
    /// down. Returns `None` until that difference has lasted for `SERVER_SPREAD`.
    pub(super) fn proxy_problem(&self) -> Option<String> {
        let since = self.more_proxies_down?;
        let down = self.checkup.proxies_down.as_ref()?;
        (self.now.since(since) >= SERVER_SPREAD).then(|| down.why.clone())
    }

    fn has_more_proxies_down(&self) -> bool {
        let ours = self.checkup.proxies_down.as_ref().map_or(0, |down| down.count);
        ours > 0 && self.fewest_proxies_down().is_some_and(|fewest| fewest < ours)
    }

    /// Returns true if `report` shows that a member's HAProxy or service port has failed. Being unhealthy is not
    /// enough: a member that lacks one address is unhealthy, but still serves its other addresses. The `proxies_down`
    /// count shows a failure only if it is higher than that of the healthiest member.
    pub(super) fn shows_failure(&self, report: &Peer) -> bool {
        let has_more_down = || report.proxies_down.unwrap_or(0) > self.fewest_proxies_down().unwrap_or(0);
        report.health.is_unhealthy() && (!report.serves_some || report.is_unreachable() || has_more_down())
    }

    /// Returns the lowest `proxies_down` count among the healthy members that may own the VIP. Members that report no
    /// count are skipped, because their proxies may be down too.
    fn fewest_proxies_down(&self) -> Option<u32> {
        let counts_itself = self.ineligible().is_none() && !self.health().is_unhealthy();
        let ours = self.checkup.proxies_down.as_ref().filter(|_| counts_itself).map(|down| down.count);
        let healthy = self.rivals().filter(|peer| !peer.health.is_unhealthy());
        healthy.filter_map(|peer| peer.proxies_down).chain(ours).min()
    }

    /// Returns the other members that are reachable and eligible to own the VIP.
    fn rivals(&self) -> impl Iterator<Item = &Peer> {
        let may_own = |name| !self.ledger.drained.contains(name) && !self.is_witness(name);
        let rivals = self.peers.iter().filter(move |(name, _)| may_own(*name)).map(|(_, peer)| peer);
        rivals.filter(|peer| peer.reachable && peer.ineligible.is_none())
    }
}
