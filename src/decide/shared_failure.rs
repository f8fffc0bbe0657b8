//! A failure that all members share moves nothing.
//!
//! A backend without servers, or a check that answers "no", often has a cause outside the host. The members notice such
//! a cause at different times, and notice its end at different times. So the local member counts as worse than another
//! one only after the difference has lasted longer than the possible delay between members (the *spread*).

use super::{Engine, Peer};
use crate::model::{SERVER_SPREAD, Time};

impl Engine {
    pub(super) fn more_proxies_down_since(&self, now: Time) -> Option<Time> {
        self.has_more_proxies_down().then(|| self.more_proxies_down.unwrap_or(now))
    }

    /// Whether this member's failing check is too new to tell if the other members share it (`choice/standing.rs`).
    pub fn may_share_failure(&self) -> bool {
        self.standings.get(&self.settings.me).is_some_and(|record| record.may_share_failure)
    }

    /// The proxies that are down here, if another member has had fewer of them down for long enough.
    pub(super) fn proxy_problem(&self) -> Option<String> {
        let since = self.more_proxies_down?;
        let down = self.checkup.proxies_down.as_ref()?;
        (self.now.since(since) >= SERVER_SPREAD).then(|| down.why.clone())
    }

    fn has_more_proxies_down(&self) -> bool {
        let ours = self.checkup.proxies_down.as_ref().map_or(0, |down| down.count);
        ours > 0 && self.fewest_proxies_down().is_some_and(|fewest| fewest < ours)
    }

    /// Whether `report` shows that a member's HAProxy or service port has failed. A member that only lacks one of its
    /// addresses is unhealthy too, but still serves its other addresses. Its proxies count as failed only if more of them
    /// are down than on the best member.
    pub(super) fn shows_failure(&self, report: &Peer) -> bool {
        let has_more_down = || report.proxies_down.unwrap_or(0) > self.fewest_proxies_down().unwrap_or(0);
        report.health.is_unhealthy() && (!report.serves_some || report.is_unreachable || has_more_down())
    }

    /// The fewest proxies that are down on any healthy member that may own the VIP. A member that does not report its
    /// proxies may have the same ones down as the others, so it does not count.
    fn fewest_proxies_down(&self) -> Option<u32> {
        let counts_itself = self.ineligible().is_none() && !self.health().is_unhealthy();
        let ours = self.checkup.proxies_down.as_ref().filter(|_| counts_itself).map(|down| down.count);
        let healthy = self.rivals().filter(|peer| !peer.health.is_unhealthy());
        healthy.filter_map(|peer| peer.proxies_down).chain(ours).min()
    }

    /// The other members that report and may own the VIP.
    fn rivals(&self) -> impl Iterator<Item = &Peer> {
        let may_own = |name| !self.ledger.drained.contains(name) && !self.is_witness(name);
        let rivals = self.peers.iter().filter(move |(name, _)| may_own(*name)).map(|(_, peer)| peer);
        rivals.filter(|peer| peer.reachable && peer.ineligible.is_none())
    }
}
