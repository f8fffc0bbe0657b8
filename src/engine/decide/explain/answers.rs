//! Follows what the service's frontends answer. Nothing here moves a client.
//!
//! A counter cannot tell an outage from a scanner on a quiet site. So failing requests alone only make the verdict `unknown`.
//! They page only together with the fact that no server is up (`host/rejections.rs`).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::decide::Engine;
use crate::decide::host::streak::{CounterWindow, FailureStreak, RequestTally};
use crate::decide::timing::{REJECTION_MEMORY, REJECTION_SPAN, SUSPICION_SPAN};
use vipd_model::{FrontendCounters, HealthSummary, Time};

/// A frontend's failures end as soon as it has answered most of its clients in a window of this length.
const RECOVERY_WINDOW: Duration = Duration::from_secs(5);

/// Failed requests with a longer gap may be a scanner's, and do not date an outage.
const FAILURE_GAP_MAX: Duration = Duration::from_secs(4);

/// HAProxy's counters are read once a second, so they show a failure this late on average.
const READING_LAG: Duration = Duration::from_millis(500);

/// Fewer failed requests than this raise no suspicion.
const SUSPICIOUS_FAILURES: u64 = 10;

/// An HAProxy without servers counts as serving only with this many answers for each failed request.
const ANSWERS_PER_FAILURE: u64 = 10;

#[derive(Debug, Default)]
pub(crate) struct FrontendResponseTracker {
    /// `None` while HAProxy's rows are unknown.
    frontends: Option<BTreeMap<String, FrontendHistory>>,
    /// HAProxy's process at the last reading.
    process: Option<u32>,
}

#[derive(Debug)]
struct FrontendHistory {
    latest: FrontendCounters,
    /// The requests that no rule has denied.
    requests: RequestSeries,
    /// All clients, also those that a rule has denied.
    clients: RequestSeries,
    /// All clients since HAProxy has lost its last server. A rule that denies by `nbsrv` turns them away too.
    without_servers: RequestSeries,
    /// The requests since this member has lost its routes, and kept its connections.
    on_kept_connections: RequestSeries,
    /// Set from a reload until the frontend has worked in the new process.
    reload: Option<HaproxyReload>,
}

/// A reload of HAProxy, before which a frontend has worked.
#[derive(Clone, Copy, Debug)]
struct HaproxyReload {
    at: Time,
    /// Later than `at` if HAProxy was reloaded again before the frontend had worked.
    latest: Time,
    /// The frontend's answers in the last [`REJECTION_MEMORY`] before that.
    answered: u64,
    /// The frontend's total of 5xx responses at that time.
    errors: u64,
}

impl FrontendHistory {
    fn new(latest: FrontendCounters) -> Self {
        Self {
            latest,
            requests: RequestSeries::default(),
            clients: RequestSeries::default(),
            without_servers: RequestSeries::default(),
            on_kept_connections: RequestSeries::default(),
            reload: None,
        }
    }

    fn on_reload(&mut self, now: Time) {
        let before = self.requests.within(REJECTION_MEMORY, now);
        if let Some(reload) = &mut self.reload {
            reload.latest = now;
        } else if before.answered > before.failed() {
            self.reload = Some(HaproxyReload {
                at: now,
                latest: now,
                answered: before.answered,
                errors: self.latest.errors,
            });
        }
    }

    /// Forgets the reload once the frontend works again, or its clients have left.
    fn follow_reload(&mut self, now: Time) {
        let Some(reload) = self.reload else { return };
        let is_tested = now.since(reload.at) >= RECOVERY_WINDOW;
        let has_worked = is_tested && self.requests.within(RECOVERY_WINDOW, now).answered > 0;
        let is_over = has_worked || now.since(reload.at) >= REJECTION_MEMORY;
        if is_over && self.requests.failures(now).is_none() {
            self.reload = None;
        }
    }

    /// Returns true if errors have replaced most answers since the reload. A scanner only adds errors, and slow responses only
    /// delay the answers.
    fn is_broken_by_reload(&self, now: Time) -> bool {
        let Some(reload) = self.reload else { return false };
        let Some(tally) = self.requests.tally_if_failing_for(REJECTION_SPAN, now) else { return false };
        let failing_for =
            self.requests.failures.map_or(Duration::ZERO, |(streak, _)| now.since(streak.first));
        let usual = reload.answered.saturating_mul(failing_for.as_secs()) / REJECTION_MEMORY.as_secs();
        let errors = self.latest.errors.saturating_sub(reload.errors);
        tally.answered <= usual / 2 && errors > tally.failed() / 2
    }
}

#[derive(Debug, Default)]
struct RequestSeries {
    recent: CounterWindow<RequestTally>,
    /// Set while most clients fail, with the clients since that began.
    failures: Option<(FailureStreak, RequestTally)>,
}

impl RequestSeries {
    fn add(&mut self, now: Time, tally: RequestTally) {
        self.recent.forget_old(now);
        if tally == RequestTally::default() {
            return;
        }
        self.recent.push(now, tally);
        let (mut streak, so_far) =
            self.failures(now).unwrap_or((FailureStreak::begin(now), RequestTally::default()));
        if tally.failed() > 0 {
            streak.count_failure(now);
        }
        self.failures =
            self.within(RECOVERY_WINDOW, now).mostly_fails().then_some((streak, so_far.plus(tally)));
    }

    fn within(&self, window: Duration, now: Time) -> RequestTally {
        self.recent.within(window, now).fold(RequestTally::default(), RequestTally::plus)
    }

    fn failures(&self, now: Time) -> Option<(FailureStreak, RequestTally)> {
        self.failures.filter(|(streak, _)| streak.is_ongoing(now))
    }

    /// The beginning of the readings in which most clients have failed, if those go on without a gap.
    fn failing_since(&self, now: Time) -> Option<Time> {
        let mut first_reading = None;
        for (at, tally) in self.recent.newest_first() {
            if !tally.mostly_fails() || first_reading.unwrap_or(now).since(at) > FAILURE_GAP_MAX {
                break;
            }
            first_reading = Some(at);
        }
        first_reading.map(|at| at.before(READING_LAG))
    }

    /// Returns the clients so far, if most of them have been failing for `span`.
    fn tally_if_failing_for(&self, span: Duration, now: Time) -> Option<RequestTally> {
        let (streak, tally) = self.failures(now)?;
        streak.has_lasted(span).then_some(tally)
    }
}

impl FrontendResponseTracker {
    pub(crate) fn on_checkup(&mut self, now: Time, checkup: &HealthSummary, has_kept_connections: bool) {
        let is_reloaded = std::mem::replace(&mut self.process, checkup.process) != checkup.process;
        let is_first = self.frontends.is_none();
        let mut before = self.frontends.take().unwrap_or_default();
        let Some(down) = &checkup.proxies_down else { return };
        let frontends = self.frontends.insert(BTreeMap::new());
        for (name, &latest) in &down.traffic {
            // The totals outlast a restart of HAProxy.
            let start = if is_first { latest } else { FrontendCounters::default() };
            let mut frontend = before.remove(name).unwrap_or_else(|| FrontendHistory::new(start));
            if is_reloaded {
                frontend.on_reload(now);
            }
            let FrontendCounters { requests, answered, denied, .. } = latest.since(frontend.latest);
            frontend.latest = latest;
            frontend.requests.add(now, RequestTally { total: requests, answered });
            frontend.clients.add(now, RequestTally { total: requests.saturating_add(denied), answered });
            frontend.follow_reload(now);
            if has_kept_connections {
                frontend.on_kept_connections.add(now, RequestTally { total: requests, answered });
            } else {
                frontend.on_kept_connections = RequestSeries::default();
            }
            if down.are_all_servers_down {
                // A client that follows a redirect and then fails has had an answer too, so each failure cancels one.
                let followed = answered.min(requests.saturating_sub(answered));
                let asked = requests.saturating_add(denied) - followed;
                frontend
                    .without_servers
                    .add(now, RequestTally { total: asked, answered: answered - followed });
            } else {
                frontend.without_servers = RequestSeries::default();
            }
            frontends.insert(name.clone(), frontend);
        }
    }
}

/// What the clients of an HAProxy get that has no server up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NoServerOutcome {
    /// HAProxy answers them itself, for example with a redirect.
    Answered,
    TurnedAway,
    /// Some requests fail, or too few have come to tell.
    Unknown,
}

impl Engine {
    pub(crate) fn has_kept_connections(&self) -> bool {
        self.relay_status(self.now, &self.settings.me).remaining_connections.is_some() && !self.is_assignee()
    }

    /// Returns true if most HTTP requests keep failing on the connections that this member has kept as a former owner.
    pub(crate) fn fails_kept_connections(&self) -> bool {
        let http = self.service_frontends().filter(|(_, frontend)| frontend.latest.is_http);
        let mut failures = http.filter_map(|(_, frontend)| {
            frontend.on_kept_connections.tally_if_failing_for(REJECTION_SPAN, self.now)
        });
        self.has_kept_connections() && failures.any(|tally| tally.failed() >= SUSPICIOUS_FAILURES)
    }

    /// Returns true if most clients of a service frontend keep failing, or keep being denied by a rule.
    pub(crate) fn turns_most_clients_away(&self) -> bool {
        let mut frontends = self.service_frontends();
        frontends
            .any(|(_, frontend)| frontend.clients.tally_if_failing_for(REJECTION_SPAN, self.now).is_some())
    }

    /// Since when most requests to a service frontend have kept failing, or the other members have missed a port. Both show
    /// seconds before a verdict does, so this dates an outage.
    pub fn failing_since(&self) -> Option<Time> {
        let requests = self.service_frontends().filter_map(|(_, of)| of.requests.failing_since(self.now));
        requests.chain(self.port_reachability.closed_since()).min()
    }

    /// Returns true if the service's frontends have just answered clients, and none has failed most of its own.
    pub fn answers_clients(&self) -> bool {
        let recent = || {
            self.service_frontends().map(|(_, frontend)| frontend.requests.within(RECOVERY_WINDOW, self.now))
        };
        recent().any(|tally| tally.answered > 0) && !recent().any(RequestTally::mostly_fails)
    }

    /// Returns a service frontend that worked before HAProxy's last reload, and fails most requests since then.
    pub(crate) fn broken_by_reload(&self) -> Option<&String> {
        let mut frontends = self.service_frontends();
        frontends.find(|(_, frontend)| frontend.is_broken_by_reload(self.now)).map(|(name, _)| name)
    }

    /// Returns true while it is too early for [`Self::broken_by_reload`] to show. The failures first have to outweigh the answers
    /// of a whole window.
    pub(crate) fn is_reload_untested(&self) -> bool {
        let mut reloads = self.service_frontends().filter_map(|(_, frontend)| frontend.reload);
        reloads.any(|reload| self.now.since(reload.latest) < RECOVERY_WINDOW + REJECTION_SPAN)
    }

    /// Returns true if the frontend `name` is part of the declared service, or if vipd cannot tell.
    pub(crate) fn is_service_frontend(&self, name: &str) -> bool {
        self.is_known_service_frontend(name) || self.contacts.view().service_frontends.is_none()
    }

    fn is_known_service_frontend(&self, name: &str) -> bool {
        self.settings.reloadable.required_backends.contains(name)
            || self.contacts.view().service_frontends.as_ref().is_some_and(|all| all.contains(name))
    }

    fn service_frontends(&self) -> impl Iterator<Item = (&String, &FrontendHistory)> {
        self.frontend_responses.frontends.iter().flatten().filter(|(name, _)| self.is_service_frontend(name))
    }

    /// The service's frontends on which most HTTP requests keep getting a 5xx or no response, with the counts since that began.
    pub(crate) fn failing_frontends(&self) -> impl Iterator<Item = (&String, RequestTally)> {
        let http = self.service_frontends().filter(|(_, frontend)| frontend.latest.is_http);
        let failing = http.filter_map(|(name, frontend)| {
            Some((name, frontend.requests.tally_if_failing_for(SUSPICION_SPAN, self.now)?))
        });
        let all: BTreeMap<_, _> = self.rejections.doubtful_dispatchers(self.now).chain(failing).collect();
        all.into_iter().filter(|(_, tally)| tally.failed() >= SUSPICIOUS_FAILURES)
    }

    /// Returns `None` while a server is up.
    pub(crate) fn no_server_outcome(&self) -> Option<NoServerOutcome> {
        self.health_summary.proxies_down.as_ref().filter(|down| down.are_all_servers_down)?;
        let frontends = || self.service_frontends().map(|(_, frontend)| frontend);
        if frontends().any(|of| of.without_servers.tally_if_failing_for(REJECTION_SPAN, self.now).is_some()) {
            return Some(NoServerOutcome::TurnedAway);
        }
        let is_answered = self
            .service_frontends()
            .any(|(name, frontend)| self.has_answered_without_servers(name, frontend))
            && frontends().all(|frontend| self.is_frontend_sound(frontend));
        Some(if is_answered { NoServerOutcome::Answered } else { NoServerOutcome::Unknown })
    }

    /// A page of statistics is answered too, so only a frontend that is known to serve clients can vouch for them.
    fn has_answered_without_servers(&self, name: &str, frontend: &FrontendHistory) -> bool {
        self.is_known_service_frontend(name)
            && frontend.without_servers.within(REJECTION_MEMORY, self.now).answered > 0
    }

    fn is_frontend_sound(&self, frontend: &FrontendHistory) -> bool {
        // A monitor's answers may outnumber the clients that fail.
        let tally = frontend.requests.within(REJECTION_MEMORY, self.now);
        tally.failed() <= tally.answered / ANSWERS_PER_FAILURE
            && frontend.without_servers.failures(self.now).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds the clients of each second. Returns the seconds in which the series is suspicious.
    fn suspicious(seconds: u64, clients: impl Fn(u64) -> (u64, u64)) -> Vec<u64> {
        let mut series = RequestSeries::default();
        let is_suspicious = |second: &u64| {
            let (now, (asked, answered)) = (Time::from_millis(second * 1000), clients(*second));
            series.add(now, RequestTally { total: asked, answered });
            series.tally_if_failing_for(SUSPICION_SPAN, now).is_some()
        };
        (0..seconds).filter(is_suspicious).collect()
    }

    #[test]
    fn most_clients_have_to_fail_for_the_whole_span() {
        let outage = |length: u64| move |second| (4, if (10..10 + length).contains(&second) { 0 } else { 4 });
        assert_eq!(suspicious(60, outage(14)), [0; 0], "a deployment");
        assert_eq!(suspicious(60, outage(20)), [27, 28, 29, 30, 31]);
        assert_eq!(suspicious(60, |_| (4, 2)), [0; 0], "one half");
        assert_eq!(suspicious(17, |_| (4, 1)), [15, 16]);
    }

    #[test]
    fn a_suspicion_ends_when_the_clients_have_left() {
        assert_eq!(suspicious(60, |second| (u64::from(second <= 15), 0)), Vec::from_iter(15..30));
        assert_eq!(suspicious(200, |second| (u64::from(second % 20 == 0), 0)), [0; 0], "stray requests");
    }

    /// HAProxy is reloaded in second 30. Returns true if the frontend counts as broken in second `until`.
    fn is_broken(until: u64, clients: impl Fn(u64) -> (u64, u64)) -> bool {
        is_broken_with(until, |second| {
            let (requests, answered) = clients(second);
            FrontendCounters {
                requests,
                answered,
                errors: requests - answered,
                ..FrontendCounters::default()
            }
        })
    }

    fn is_broken_with(until: u64, traffic: impl Fn(u64) -> FrontendCounters) -> bool {
        let mut answers = FrontendResponseTracker::default();
        let mut total = FrontendCounters { is_http: true, ..FrontendCounters::default() };
        for second in 0..=until {
            total = total.plus(traffic(second));
            let traffic = [("web".to_owned(), total)].into();
            let checkup = HealthSummary {
                proxies_down: Some(vipd_model::DownProxiesSummary { traffic, ..Default::default() }),
                process: Some(u32::from(second >= 30)),
                ..HealthSummary::default()
            };
            answers.on_checkup(Time::from_millis(second * 1000), &checkup, false);
        }
        answers.frontends.unwrap()["web"].is_broken_by_reload(Time::from_millis(until * 1000))
    }

    #[test]
    fn a_reload_is_blamed_only_for_lost_answers() {
        let lost_rule = |second| (4, if second < 30 { 4 } else { 0 });
        assert_eq!([31, 38, 600].map(|until| is_broken(until, lost_rule)), [false, true, true]);
        assert!(!is_broken(60, |second| (4, if (30..50).contains(&second) { 0 } else { 4 })), "repaired");
        assert!(!is_broken(60, |_| (4, 0)), "a scanner alone");
        assert!(!is_broken(60, |second| (if second < 30 { 1 } else { 9 }, 1)), "a scanner joins the clients");
        let at_night = |second| if second < 100 { (4, 4) } else { (1, 0) };
        assert!(!is_broken(200, at_night), "a scanner after the clients");
        let long_polls = |second| FrontendCounters {
            requests: 4,
            answered: if second < 30 { 4 } else { 0 },
            ..FrontendCounters::default()
        };
        assert!(!is_broken_with(60, long_polls), "the old process has the answers that are due");
    }

    #[test]
    fn only_unbroken_failures_date_an_outage() {
        let failing_since = |readings: &[(u64, u64)]| {
            let mut series = RequestSeries::default();
            for &(second, answered) in readings {
                series.add(Time::from_millis(second * 1000), RequestTally { total: 4, answered });
            }
            series.failing_since(Time::from_millis(14_000))
        };
        assert_eq!(failing_since(&[(9, 0), (10, 4), (11, 1), (13, 0)]), Some(Time::from_millis(10_500)));
        assert_eq!(failing_since(&[(2, 0), (13, 0)]), Some(Time::from_millis(12_500)), "a scanner before");
        assert_eq!(failing_since(&[(2, 0)]), None);
    }

    #[test]
    fn slow_responses_are_no_failures() {
        let takes_eight_seconds =
            |second: u64| (u64::from(second.is_multiple_of(4)), u64::from(second % 4 == 1 && second > 8));
        assert_eq!(suspicious(200, takes_eight_seconds), [0; 0]);
    }
}
