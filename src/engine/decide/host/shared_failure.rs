//! Tells a failure of one member from a failure that all members share.
//!
//! When a backend has no servers or a health check gets a negative response, the cause is often outside the host. The
//! members do not all notice the failure, or the recovery, at the same moment. The longest possible delay between them
//! is called the *spread*. The local member counts as less healthy than another member only after the difference has
//! lasted longer than the spread.
//!
//! The members' backends differ during every rollout, so only two differences count as a failure: a backend in
//! `health.required_backends` is down, or HAProxy serves nothing at all. In both cases it must work on another member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::decide::timing::{LONGEST_SPREAD, READING_DELAY, REPORT_TIMEOUT, TEMPLATE_SPREAD, UNKNOWN_SPREAD};
use crate::decide::{Engine, PeerReport};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{
    DeclaredService, DeclaredServicePart, SERVER_SPREAD, ServicePart, ServicePartFault, ServicePartState,
    Time,
};

/// Tracks how long this member's HAProxy has served less than that of a healthy member.
#[derive(Clone, Debug, Default)]
pub(crate) struct HaproxyShortfallTracker {
    /// When the difference began, whatever its cause.
    since: Option<Time>,
    /// For each spread, when a difference with that spread began. An empty backend is not among them.
    failures: BTreeMap<Duration, Time>,
}

impl HaproxyShortfallTracker {
    pub(crate) fn has_begun(&self) -> bool {
        self.since.is_some()
    }

    /// Returns true if the difference has lasted too long to be a failure that the other members have yet to notice.
    fn is_proven(&self, now: Time, spread_of_empty: Duration) -> bool {
        let longest = self.failures.keys().copied().fold(spread_of_empty, Duration::max);
        self.failures.iter().any(|(spread, since)| now.since(*since) >= *spread)
            || self.since.is_some_and(|since| now.since(since) >= longest)
    }
}

/// What one member's HAProxy serves.
#[derive(Clone, Copy)]
pub(crate) struct HaproxyServiceSummary<'a> {
    pub are_all_down: bool,
    pub has_server: Option<bool>,
    declared: &'a DeclaredService,
    pub others_down: &'a BTreeSet<String>,
    pub on_backups: &'a BTreeSet<String>,
}

impl<'a> HaproxyServiceSummary<'a> {
    fn of_report(report: &'a PeerReport) -> Option<Self> {
        report.proxies_down.map(|_| Self {
            are_all_down: report.are_all_proxies_down,
            has_server: report.has_server,
            declared: &report.declared,
            others_down: &report.other_backends_down,
            on_backups: &report.on_backups,
        })
    }

    /// The required backends that are down here, and work on `other`.
    fn backends_lost_to(self, other: Self) -> impl Iterator<Item = &'a DeclaredServicePart> {
        let failed = self
            .declared
            .iter()
            .filter(|entry| entry.state == ServicePartState::Lacking(ServicePartFault::Down));
        failed.filter(move |here| other.declared.get(&here.part).is_some_and(|there| there.replaces(here)))
    }

    fn lack_backend_of(self, other: Self) -> bool {
        self.backends_lost_to(other).next().is_some()
    }

    /// Returns true if an empty required backend may be all that `other` has over this member. Without that backend's servers,
    /// a single idle backend that is down looks like a total failure.
    fn are_only_emptier_than(self, other: Self) -> bool {
        self.declared.iter().any(DeclaredServicePart::is_emptied)
            && self.backends_lost_to(other).all(DeclaredServicePart::is_emptied)
            && !self.are_frontends_down()
    }

    fn are_frontends_down(self) -> bool {
        self.are_all_down && self.has_server != Some(false)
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
    pub(crate) fn next_proxy_shortfall(&self, now: Time) -> HaproxyShortfallTracker {
        let Some(ours) = self.own_proxy_health() else { return HaproxyShortfallTracker::default() };
        let is_total_failure = ours.are_all_down && self.rejections.has_busy_backend_down(now);
        let mut is_outdone = false;
        let mut spreads = BTreeSet::new();
        for other in self.peers_serving_more(ours, |peer| self.keeps_wait_running(peer, now)) {
            is_outdone = true;
            if is_total_failure || !ours.are_only_emptier_than(other) {
                spreads.extend(self.spreads(ours, other));
            }
        }
        let since = |spread| (spread, self.proxy_shortfall.failures.get(&spread).copied().unwrap_or(now));
        HaproxyShortfallTracker {
            since: is_outdone.then(|| self.proxy_shortfall.since.unwrap_or(now)),
            failures: spreads.into_iter().map(since).collect(),
        }
    }

    /// Returns the spread of each failure by which `ours` fall short of `other`.
    ///
    /// The other HAProxy's "up" is proof only once it has checked the servers again. Only a cluster with Elastic IPs waits
    /// for that, because a needless move costs other clusters no connection.
    fn spreads(&self, ours: HaproxyServiceSummary<'_>, other: HaproxyServiceSummary<'_>) -> Vec<Duration> {
        if self.settings.elastic_ips.is_empty()
            || ours.are_frontends_down()
            || mutant::on(Mutant::CheckInterval)
        {
            return vec![SERVER_SPREAD];
        }
        let mut spreads = Vec::new();
        for lost in ours.backends_lost_to(other).filter(|lost| !lost.is_emptied()) {
            if let ServicePart::Backend(name) = &lost.part {
                spreads.push(self.spread_of(name, other.on_backups.contains(name)));
            }
        }
        if spreads.is_empty() {
            // No backend works here, so the backends that are not required count too.
            let lost = ours.others_down.difference(other.others_down);
            spreads.extend(lost.map(|name| self.spread_of(name, false)));
        }
        if spreads.is_empty() { vec![SERVER_SPREAD] } else { spreads }
    }

    /// Returns how much later the other members may notice what has failed this member's health check. A health page that
    /// tests `nbsrv` fails with a required backend, and then has that backend's spread.
    pub(crate) fn failure_spread(&self) -> Duration {
        let spread = self.health_summary.spread;
        if spread.is_zero() || self.settings.elastic_ips.is_empty() {
            return spread;
        }
        let down = self.health_summary.proxies_down.iter().flat_map(|down| &down.backends.down);
        down.map(|name| self.spread_of(name, self.is_on_backups_elsewhere(name))).fold(spread, Duration::max)
    }

    fn is_on_backups_elsewhere(&self, backend: &str) -> bool {
        self.peers.values().any(|peer| peer.is_reachable && peer.on_backups.contains(backend))
    }

    /// Returns how long another member may need to notice that `backend` has failed. If that member `is_on_backups`, only
    /// their checks can show it.
    fn spread_of(&self, backend: &str, is_on_backups: bool) -> Duration {
        let intervals = &self.contacts.view().check_intervals;
        let intervals = if is_on_backups { &intervals.failure_of_backups } else { &intervals.failure };
        match intervals.get(backend) {
            Some(interval) => interval.saturating_add(READING_DELAY).clamp(SERVER_SPREAD, LONGEST_SPREAD),
            None => UNKNOWN_SPREAD,
        }
    }

    /// Returns true if the wait of [`HaproxyShortfallTracker`] goes on against `peer`.
    ///
    /// At a handover the former owner may take its followers for exited until their next reports. An Elastic IP or a zone's
    /// table must not wait twice for that, so their member ignores a short gap. Any other member restarts its wait.
    /// Otherwise a standby would turn unhealthy as soon as a restarted vipd reports, and the VIP could move twice.
    fn keeps_wait_running(&self, peer: &PeerReport, now: Time) -> bool {
        let may_hold_resources = self.ledger.assignment.may_lead_to(&self.settings.me);
        peer.is_reachable || (may_hold_resources && now.since(peer.received_at) < REPORT_TIMEOUT)
    }

    /// Returns true if this member's health check failed so recently that the other members may not have noticed the
    /// same failure yet (`choice/evidence/standing.rs`).
    pub(crate) fn may_share_failure(&self) -> bool {
        self.standings.get(&self.settings.me).is_some_and(|record| record.may_share_failure)
    }

    /// Describes the frontends and backends that are down on this member, if it has fallen short of another one for longer
    /// than the spread.
    pub(crate) fn proxy_problem(&self) -> Option<String> {
        let spread_of_empty =
            if self.settings.elastic_ips.is_empty() { SERVER_SPREAD } else { TEMPLATE_SPREAD };
        let is_due = self.proxy_shortfall.is_proven(self.now, spread_of_empty);
        // The wait may outlast a gap in the reports, but only a reachable member makes this one unhealthy.
        (is_due && self.own_proxy_health().is_some_and(|ours| self.does_peer_serve_more(ours)))
            .then(|| self.why_proxies_fail())
    }

    /// Returns true if `report` shows that a member's HAProxy or service port has failed. Being unhealthy is not
    /// enough: a member that lacks one address is unhealthy, but still serves its other addresses.
    pub(crate) fn shows_failure(&self, report: &PeerReport) -> bool {
        report.health.is_unhealthy()
            && (!report.serves_some || report.has_closed_port() || self.lacks_backend_of_others(report))
    }

    fn lacks_backend_of_others(&self, report: &PeerReport) -> bool {
        HaproxyServiceSummary::of_report(report).is_some_and(|proxies| self.has_proxy_shortfall(proxies))
    }

    /// Returns true if `proxies` fall short of those of a healthy member that may own the VIP.
    fn has_proxy_shortfall(&self, proxies: HaproxyServiceSummary<'_>) -> bool {
        let counts_itself = || self.ineligible().is_none() && !self.health().is_unhealthy();
        let ours = self.own_proxy_health();
        self.does_peer_serve_more(proxies)
            || ours.is_some_and(|ours| proxies.fall_short_of(ours) && counts_itself())
    }

    pub(crate) fn own_proxy_health(&self) -> Option<HaproxyServiceSummary<'_>> {
        let down = self.health_summary.proxies_down.as_ref()?;
        Some(HaproxyServiceSummary {
            are_all_down: down.is_total,
            has_server: down.backends.has_server,
            declared: &self.declared,
            others_down: &down.backends.others_down,
            on_backups: &down.backends.on_backups,
        })
    }

    fn does_peer_serve_more(&self, proxies: HaproxyServiceSummary<'_>) -> bool {
        self.peers_serving_more(proxies, |peer| peer.is_reachable).next().is_some()
    }

    /// Returns the proxies of the other members that serve more than `proxies`. Only members count that are present, not
    /// unhealthy, and allowed to own the VIP.
    fn peers_serving_more(
        &self,
        proxies: HaproxyServiceSummary<'_>,
        is_present: impl Fn(&PeerReport) -> bool,
    ) -> impl Iterator<Item = HaproxyServiceSummary<'_>> {
        self.peers.iter().filter_map(move |(name, peer)| {
            let may_own =
                !self.ledger.drained.contains(name) && !self.is_witness(name) && peer.ineligible.is_none();
            if !may_own || !is_present(peer) || peer.health.is_unhealthy() {
                return None;
            }
            HaproxyServiceSummary::of_report(peer).filter(|other| proxies.fall_short_of(*other))
        })
    }
}
