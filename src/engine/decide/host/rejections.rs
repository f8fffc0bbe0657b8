//! Tracks whether HAProxy keeps turning clients away.
//!
//! Only one fact from here can move a client: that an empty backend has turned one away (`declared.rs`). The rest is for
//! `status` and the metrics.

use std::collections::{BTreeMap, BTreeSet};

use super::streak::{CounterWindow, FailureStreak, RequestTally};
use crate::decide::Engine;
use crate::decide::explain::answers::NoServerOutcome;
use crate::decide::explain::failure_series::BackendFailureSeries;
use crate::decide::timing::{DELAY_SPAN, REJECTION_SPAN};
use vipd_model::{
    BackendCounters, BackendStates, DownProxiesSummary, ExhaustedConnectionLimit, HealthSummary, ServicePart,
    Time, truncate,
};

/// A `listen` section that has had servers counts as a dispatcher once it has passed on this many more clients than it has
/// kept.
const DISPATCHER_LEAD: u64 = 20;

#[derive(Debug, Default)]
pub(crate) struct HaproxyRejectionTracker {
    full_since: BTreeMap<ExhaustedConnectionLimit, Time>,
    delayed_since: Option<Time>,
    /// The backends that are required, or do not work.
    backends: BTreeMap<String, BackendHistory>,
    /// The required backends that have had servers since vipd started.
    had_servers: BTreeSet<String>,
}

/// What HAProxy says about a backend. Its rejections count only for as long as that stays the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BackendCondition {
    Down,
    Empty,
    Up,
}

impl BackendCondition {
    fn of(name: &str, required: &BackendStates) -> Self {
        match required.has_servers.get(name) {
            _ if !required.up.contains(name) => Self::Down,
            Some(false) => Self::Empty,
            Some(true) | None => Self::Up,
        }
    }
}

#[derive(Debug)]
struct BackendHistory {
    condition: BackendCondition,
    latest: BackendCounters,
    /// The readings in which the backend has turned clients away.
    streak: Option<FailureStreak>,
    series: Option<BackendFailureSeries>,
    /// The backend belongs to a `listen` section without servers that passes its clients on to other backends. It gets only
    /// the connections that no rule matches, such as those that close without a request.
    is_dispatcher: bool,
    growth: CounterWindow<BackendCounters>,
}

impl HaproxyRejectionTracker {
    pub(crate) fn on_health_summary(&mut self, now: Time, checkup: &HealthSummary) {
        self.full_since.retain(|limit, _| checkup.no_slot.contains(limit));
        for limit in &checkup.no_slot {
            self.full_since.entry(limit.clone()).or_insert(now);
        }
        self.delayed_since = if checkup.delay.is_some() { self.delayed_since.or(Some(now)) } else { None };
        let mut before = std::mem::take(&mut self.backends);
        let Some(down) = &checkup.proxies_down else { return };
        for (name, &latest) in &down.counters {
            let condition = BackendCondition::of(name, &down.backends);
            let mut history = match before.remove(name) {
                Some(history) if history.condition == condition => history,
                _ => BackendHistory::new(condition, latest),
            };
            if down.backends.has_servers.get(name) == Some(&true) && !self.had_servers.contains(name) {
                self.had_servers.insert(name.clone());
            }
            // A section that has lost its servers may always have passed a few clients on, and now fails the rest.
            let own_clients = if self.had_servers.contains(name) {
                latest.requests.saturating_add(DISPATCHER_LEAD)
            } else {
                0
            };
            history.is_dispatcher |= condition == BackendCondition::Empty && latest.handed_over > own_clients;
            history.add(now, latest);
            self.backends.insert(name.clone(), history);
        }
    }

    /// Returns true if the backend `name` has lately turned at least one client away.
    pub(crate) fn has_turned_away(&self, name: &str, now: Time) -> bool {
        self.backends.get(name).is_some_and(|history| history.streak(now).is_some())
    }

    fn has_answered(&self, name: &str) -> bool {
        let Some(history) = self.backends.get(name) else { return false };
        history.growth.iter().any(|growth| growth.answered > 0)
    }

    /// Returns true if a backend that HAProxy calls down has lately turned a client away.
    pub(crate) fn has_busy_backend_down(&self, now: Time) -> bool {
        self.backends
            .values()
            .any(|history| history.condition == BackendCondition::Down && history.streak(now).is_some())
    }

    fn rejecting(&self, now: Time) -> impl Iterator<Item = (&String, &BackendHistory)> {
        self.backends
            .iter()
            .filter(move |(_, history)| !history.is_dispatcher && history.keeps_rejecting(now))
    }

    /// Returns the dispatchers that have passed no client on since HAProxy's reload, but keep turning some away. Either no
    /// real client has come, or the reload has lost their rules.
    pub(crate) fn doubtful_dispatchers(&self, now: Time) -> impl Iterator<Item = (&String, RequestTally)> {
        self.backends.iter().filter_map(move |(name, history)| {
            let is_doubtful =
                history.is_dispatcher && history.latest.handed_over == 0 && history.keeps_rejecting(now);
            is_doubtful.then(|| (name, tally(history.latest)))
        })
    }
}

fn tally(counters: BackendCounters) -> RequestTally {
    RequestTally {
        total: counters.requests,
        answered: counters.requests.saturating_sub(counters.turned_away),
    }
}

impl BackendHistory {
    fn new(condition: BackendCondition, latest: BackendCounters) -> Self {
        Self {
            condition,
            latest,
            streak: None,
            series: None,
            is_dispatcher: false,
            growth: CounterWindow::default(),
        }
    }

    fn add(&mut self, now: Time, counters: BackendCounters) {
        let before = std::mem::replace(&mut self.latest, counters);
        self.growth.forget_old(now);
        // A reload resets the counters, so a lower value neither continues nor ends a streak.
        if counters.requests < before.requests || counters.turned_away < before.turned_away {
            return;
        }
        let growth = BackendCounters {
            requests: counters.requests - before.requests,
            turned_away: counters.turned_away - before.turned_away,
            failed: counters.failed.saturating_sub(before.failed),
            answered: counters.answered.saturating_sub(before.answered),
            ..counters
        };
        self.series = BackendFailureSeries::next(self.series, now, growth);
        if counters != before {
            self.growth.push(now, growth);
        }
        if growth.turned_away > 0 {
            let mut streak = self.streak(now).unwrap_or(FailureStreak::begin(now));
            streak.count_failure(now);
            self.streak = Some(streak);
        }
    }

    fn streak(&self, now: Time) -> Option<FailureStreak> {
        self.streak.filter(|streak| streak.is_ongoing(now))
    }

    fn keeps_rejecting(&self, now: Time) -> bool {
        if !self.streak(now).is_some_and(|streak| streak.has_lasted(REJECTION_SPAN)) {
            return false;
        }
        // A backend that is up has to turn most of its requests away, because a busy one always loses a few.
        let mut sum = BackendCounters::default();
        for growth in self.growth.iter() {
            sum.requests = sum.requests.saturating_add(growth.requests);
            sum.turned_away = sum.turned_away.saturating_add(growth.turned_away);
        }
        self.condition == BackendCondition::Down || tally(sum).mostly_fails()
    }

    /// Why a backend that HAProxy calls up turns clients away.
    fn cause(&self) -> Option<&'static str> {
        match self.condition {
            BackendCondition::Down => None,
            BackendCondition::Empty => Some("it has no server configured"),
            BackendCondition::Up if self.growth.iter().any(|growth| growth.has_queue) => {
                Some("they time out in its queue while its servers are at their maxconn")
            }
            BackendCondition::Up => {
                Some("HAProxy cannot connect to its servers, although it counts them as up")
            }
        }
    }
}

impl Engine {
    /// Returns true if a limit that concerns the declared service has had no free slot for some seconds, and clients may be
    /// waiting for one.
    pub(crate) fn stays_at_maxconn(&self) -> bool {
        let mut limits = self.rejections.full_since.iter();
        limits
            .any(|(limit, since)| self.now.since(*since) >= REJECTION_SPAN && self.may_hold_clients_up(limit))
    }

    fn may_hold_clients_up(&self, limit: &ExhaustedConnectionLimit) -> bool {
        let view = self.contacts.view();
        match limit {
            // The queue of an inner frontend, on loopback or a unix socket, is not watched.
            ExhaustedConnectionLimit::Frontend(name)
                if view.service_frontends.as_ref().is_some_and(|all| !all.contains(name)) =>
            {
                self.is_service_frontend(name)
            }
            ExhaustedConnectionLimit::Frontend(_) | ExhaustedConnectionLimit::Anywhere => {
                !view.is_nobody_waiting
            }
        }
    }

    /// Describes a rate limit or a queue that keeps delaying clients.
    pub(crate) fn lasting_delay(&self) -> Option<&str> {
        if self.now.since(self.rejections.delayed_since?) < DELAY_SPAN {
            return None;
        }
        self.health_summary.delay.as_deref()
    }

    /// The backends that would turn a client away, because they are down or have no server.
    pub(crate) fn broken_backends(&self) -> impl Iterator<Item = &String> {
        let all = self.rejections.backends.iter();
        all.filter(|(_, history)| history.condition != BackendCondition::Up).map(|(name, _)| name)
    }

    /// The backends that keep turning clients away.
    pub(crate) fn rejecting_backends(&self) -> impl Iterator<Item = &String> {
        self.rejections.rejecting(self.now).map(|(name, _)| name)
    }

    /// The required backends that are up, but whose last requests have all failed.
    pub(crate) fn backends_failing_in_a_row(&self) -> impl Iterator<Item = &String> {
        let up =
            self.rejections.backends.iter().filter(|(_, history)| history.condition == BackendCondition::Up);
        up.filter(|(_, history)| history.series.is_some_and(|series| series.is_suspicious(self.now)))
            .map(|(name, _)| name)
    }

    /// The backends that do not work and matter, because they are required or keep turning clients away. Only the counters tell
    /// whether servers of weight 0 get the clients.
    pub(crate) fn failing_backends(&self) -> BTreeSet<&String> {
        let mut failing: BTreeSet<&String> =
            self.backends_down_as_empty().chain(self.rejecting_backends()).collect();
        if let Some(DownProxiesSummary { backends, .. }) = &self.health_summary.proxies_down {
            failing.extend(backends.down.difference(&backends.weightless).chain(&backends.unpublished));
            // A rule that denies by `nbsrv` leaves no trace in the backend's counters.
            if !backends.weightless.is_empty() && self.turns_most_clients_away() {
                failing.extend(backends.weightless.iter().filter(|name| !self.rejections.has_answered(name)));
            }
        }
        failing
    }

    fn backends_down_as_empty(&self) -> impl Iterator<Item = &String> {
        self.declared.iter().filter_map(|entry| match &entry.part {
            ServicePart::Backend(name) if entry.is_down_as_empty() => Some(name),
            _ => None,
        })
    }

    /// Describes the frontends and backends that do not work, whatever HAProxy calls them. Empty if there is none.
    pub(crate) fn why_proxies_fail(&self) -> String {
        let Some(down) = &self.health_summary.proxies_down else { return String::new() };
        let mut hidden = BTreeMap::new();
        for (name, history) in self.rejections.rejecting(self.now) {
            if let Some(cause) = history.cause() {
                hidden.insert(name, format!("backend {name} turns most requests away, because {cause}"));
            }
        }
        for name in self.backends_down_as_empty() {
            hidden.insert(name, format!("backend {name} has no server configured"));
        }
        let hidden: Vec<String> = hidden.into_values().collect();
        let reasons = [truncate(&hidden.join(", ")), down.why.clone()];
        let reasons: Vec<String> = reasons.into_iter().filter(|why| !why.is_empty()).collect();
        reasons.join(", ")
    }

    /// The number of frontends and backends that deserve a warning. No counter shows whom a disabled frontend refuses, and an
    /// HAProxy without any working backend is unlikely to be idle on purpose.
    pub fn failing_proxies(&self) -> usize {
        let is_suspect = self
            .health_summary
            .proxies_down
            .as_ref()
            .is_some_and(|down| down.is_total || down.has_disabled_frontend);
        self.failing_backends().len().max(is_suspect.into())
    }

    /// Returns true if HAProxy runs, but probably serves nobody.
    pub(crate) fn is_haproxy_useless(&self) -> bool {
        let Some(down) = &self.health_summary.proxies_down else { return false };
        if !down.is_total {
            return false;
        }
        down.has_disabled_frontend
            || self.no_server_outcome() == Some(NoServerOutcome::TurnedAway)
            || !self.failing_backends().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each reading is a second, whether the backend is up, its requests, and how many of them it has turned away.
    fn is_rejecting(readings: impl IntoIterator<Item = (u64, bool, u64, u64)>) -> bool {
        let mut rejections = HaproxyRejectionTracker::default();
        let mut now = Time::from_millis(0);
        for (second, is_up, requests, turned_away) in readings {
            let counters =
                [("app".to_owned(), BackendCounters { requests, turned_away, ..BackendCounters::default() })]
                    .into();
            let backends = BackendStates {
                up: is_up.then(|| "app".to_owned()).into_iter().collect(),
                ..BackendStates::default()
            };
            let down = DownProxiesSummary { counters, backends, ..DownProxiesSummary::default() };
            now = Time::from_millis(second * 1000);
            rejections.on_health_summary(
                now,
                &HealthSummary { proxies_down: Some(down), ..HealthSummary::default() },
            );
        }
        rejections.rejecting(now).count() == 1
    }

    /// Each reading is a second, and how many requests a backend that is down has turned away by then.
    fn keeps_rising(readings: &[(u64, u64)]) -> bool {
        is_rejecting(readings.iter().map(|&(second, count)| (second, false, count, count)))
    }

    #[test]
    fn only_a_lasting_rise_counts() {
        assert!(keeps_rising(&[(0, 0), (1, 1), (3, 2), (5, 3)]));
        assert!(keeps_rising(&[(0, 0), (1, 1), (3, 2), (5, 3), (9, 0)]), "a reload");
        assert!(!keeps_rising(&[(0, 0), (1, 1), (3, 2), (5, 3), (20, 3)]), "the clients have left");
        assert!(!keeps_rising(&[(0, 7), (1, 8), (9, 9), (10, 0)]), "a request, its retry and a reload");
        assert!(!keeps_rising(&[(0, 0), (1, 10), (2, 20), (3, 30), (9, 30)]), "a burst");
        assert!(!keeps_rising(&[(0, 0), (20, 1), (40, 2), (60, 3)]), "stray requests");
    }

    #[test]
    fn a_backend_that_is_up_has_to_lose_most_requests() {
        let loses =
            |of_four: u64| is_rejecting((0..30).map(|second| (second, true, 4 * second, of_four * second)));
        assert_eq!([0, 1, 2, 3, 4].map(loses), [false, false, false, true, true]);
        let after_a_busy_hour = (0..17).map(|second| (second, true, 1_000_000 + second, second));
        assert!(is_rejecting([(0, true, 0, 0)].into_iter().chain(after_a_busy_hour)));
    }

    #[test]
    fn a_backend_that_recovers_starts_anew() {
        assert!(!is_rejecting((0..=9).map(|second| (second, second == 9, second, second))));
    }
}
