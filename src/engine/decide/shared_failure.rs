//! Tells a failure of one member from a failure that all members share.
//!
//! When a backend has no servers or a health check gets a negative response, the cause is often outside the host. The
//! members do not all notice the failure, or the recovery, at the same moment. The longest possible delay between them
//! is called the *spread*. The local member counts as less healthy than another member only after the difference has
//! lasted longer than the spread.
//!
//! The members' backends differ during every rollout, so only two differences count as a failure: a backend in
//! `health.required_backends` is down, or HAProxy serves nothing at all. In both cases it must work on another member.

use super::{Engine, Peer};
use vipd_model::{Declared, Lack, PartState, SERVER_SPREAD, Time};

/// What one member's HAProxy serves.
#[derive(Clone, Copy)]
struct Proxies<'a> {
    are_all_down: bool,
    has_server: Option<bool>,
    declared: &'a Declared,
}

impl<'a> Proxies<'a> {
    fn of_report(report: &'a Peer) -> Option<Self> {
        let Peer { are_all_proxies_down: are_all_down, has_server, ref declared, .. } = *report;
        report.proxies_down.map(|_| Self { are_all_down, has_server, declared })
    }

    /// Returns true if a required backend is down here, and works on `other`.
    fn lack_backend_of(self, other: Self) -> bool {
        let mut failed = self.declared.iter().filter(|entry| entry.state == PartState::Lacking(Lack::Down));
        failed.any(|here| other.declared.get(&here.part).is_some_and(|there| there.replaces(here)))
    }

    /// Returns true if `other` serves something that must work and has failed here, and lacks nothing in return. A
    /// backend that `other` does not have proves nothing.
    fn fall_short_of(self, other: Self) -> bool {
        if other.are_all_down {
            false
        } else if self.are_all_down {
            self.has_server != Some(false) || other.has_server == Some(true)
        } else {
            self.lack_backend_of(other) && !other.lack_backend_of(self)
        }
    }
}

impl Engine {
    pub(super) fn next_lacks_backend_since(&self, now: Time) -> Option<Time> {
        let ours = self.own_proxies()?;
        self.is_outdone(ours).then(|| self.lacks_backend_since.unwrap_or(now))
    }

    /// Returns true if this member's health check failed so recently that the other members may not have noticed the
    /// same failure yet (`choice/evidence/standing.rs`).
    pub fn may_share_failure(&self) -> bool {
        self.standings.get(&self.settings.me).is_some_and(|record| record.may_share_failure)
    }

    /// Describes the frontends and backends that are down on this member, if it has lacked a backend for `SERVER_SPREAD`.
    pub(super) fn proxy_problem(&self) -> Option<String> {
        let since = self.lacks_backend_since?;
        (self.now.since(since) >= SERVER_SPREAD).then(|| self.why_proxies_fail())
    }

    /// Returns true if `report` shows that a member's HAProxy or service port has failed. Being unhealthy is not
    /// enough: a member that lacks one address is unhealthy, but still serves its other addresses.
    pub(super) fn shows_failure(&self, report: &Peer) -> bool {
        let lacks_backend = || Proxies::of_report(report).is_some_and(|proxies| self.is_outdone(proxies));
        report.health.is_unhealthy() && (!report.serves_some || report.is_unreachable() || lacks_backend())
    }

    /// Returns true if `proxies` fall short of those of a healthy member that may own the VIP.
    fn is_outdone(&self, proxies: Proxies<'_>) -> bool {
        let counts_itself = || self.ineligible().is_none() && !self.health().is_unhealthy();
        let ours = self.own_proxies();
        let mut theirs =
            self.rivals().filter(|peer| !peer.health.is_unhealthy()).filter_map(Proxies::of_report);
        theirs.any(|other| proxies.fall_short_of(other))
            || ours.is_some_and(|ours| proxies.fall_short_of(ours) && counts_itself())
    }

    fn own_proxies(&self) -> Option<Proxies<'_>> {
        let down = self.checkup.proxies_down.as_ref()?;
        Some(Proxies {
            are_all_down: down.is_total,
            has_server: down.backends.has_server,
            declared: &self.declared,
        })
    }

    /// Returns the other members that are reachable and eligible to own the VIP.
    fn rivals(&self) -> impl Iterator<Item = &Peer> {
        let may_own = |name| !self.ledger.drained.contains(name) && !self.is_witness(name);
        let rivals = self.peers.iter().filter(move |(name, _)| may_own(*name)).map(|(_, peer)| peer);
        rivals.filter(|peer| peer.reachable && peer.ineligible.is_none())
    }
}
