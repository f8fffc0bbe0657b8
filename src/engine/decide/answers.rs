//! Follows what the service's frontends answer. Nothing here moves a client.
//!
//! A counter cannot tell an outage from a scanner on a quiet site. So failing requests alone only make the verdict `unknown`.
//! They page only together with the fact that no server is up (`rejections.rs`).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::Engine;
use super::timing::{REJECTION_MEMORY, REJECTION_SPAN, SUSPICION_SPAN};
use vipd_model::{Checkup, Time, Traffic};

/// A frontend's failures end as soon as it has answered most of its clients in a window of this length.
const RECOVERY_WINDOW: Duration = Duration::from_secs(5);

/// Fewer failed requests than this raise no suspicion.
const SUSPICIOUS_FAILURES: u64 = 10;

/// An HAProxy without servers counts as serving only with this many answers for each failed request.
const ANSWERS_PER_FAILURE: u64 = 10;

/// The number of readings in which clients have to fail. A stray request and its retry make only two.
pub(super) const READINGS_MIN: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Answers {
    /// `None` while HAProxy's rows are unknown.
    frontends: Option<BTreeMap<String, Frontend>>,
}

#[derive(Debug)]
struct Frontend {
    latest: Traffic,
    /// The requests that no rule has denied.
    requests: Series,
    /// All clients since HAProxy has lost its last server. A rule that denies by `nbsrv` turns them away too.
    without_servers: Series,
}

/// A number of clients, and how many of them were answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    pub asked: u64,
    pub answered: u64,
}

impl Tally {
    pub fn failed(self) -> u64 {
        self.asked.saturating_sub(self.answered)
    }

    fn mostly_fails(self) -> bool {
        self.failed() > self.answered
    }

    fn plus(self, other: Self) -> Self {
        Self {
            asked: self.asked.saturating_add(other.asked),
            answered: self.answered.saturating_add(other.answered),
        }
    }
}

#[derive(Debug, Default)]
struct Series {
    /// The clients of each reading of the last [`REJECTION_MEMORY`] that had any.
    recent: VecDeque<(Time, Tally)>,
    failures: Option<Failures>,
}

/// A time in which most clients have failed, without a long gap.
#[derive(Clone, Copy, Debug)]
struct Failures {
    first: Time,
    latest: Time,
    readings: u32,
    tally: Tally,
}

impl Series {
    fn add(&mut self, now: Time, tally: Tally) {
        self.recent.retain(|(at, _)| now.since(*at) < REJECTION_MEMORY);
        if tally == Tally::default() {
            return;
        }
        self.recent.push_back((now, tally));
        let fresh = Failures { first: now, latest: now, readings: 0, tally: Tally::default() };
        let mut failures = self.failures(now).unwrap_or(fresh);
        failures.tally = failures.tally.plus(tally);
        if tally.failed() > 0 {
            (failures.latest, failures.readings) = (now, failures.readings.saturating_add(1));
        }
        self.failures = self.within(RECOVERY_WINDOW, now).mostly_fails().then_some(failures);
    }

    fn within(&self, window: Duration, now: Time) -> Tally {
        let inside = self.recent.iter().filter(|(at, _)| now.since(*at) < window);
        inside.fold(Tally::default(), |sum, (_, tally)| sum.plus(*tally))
    }

    fn failures(&self, now: Time) -> Option<Failures> {
        self.failures.filter(|failures| now.since(failures.latest) < REJECTION_MEMORY)
    }

    /// Returns the clients so far, if most of them have been failing for `span`.
    fn has_failed_for(&self, span: Duration, now: Time) -> Option<Tally> {
        let failures = self.failures(now)?;
        (failures.readings >= READINGS_MIN && failures.latest.since(failures.first) >= span)
            .then_some(failures.tally)
    }
}

impl Answers {
    pub(super) fn on_checkup(&mut self, now: Time, checkup: &Checkup) {
        let (is_first, mut before) = (self.frontends.is_none(), self.frontends.take().unwrap_or_default());
        let Some(down) = &checkup.proxies_down else { return };
        let frontends = self.frontends.insert(BTreeMap::new());
        for (name, &latest) in &down.traffic {
            let mut frontend = before.remove(name).unwrap_or_else(|| Frontend {
                // The totals outlast a restart of HAProxy.
                latest: if is_first { latest } else { Traffic::default() },
                requests: Series::default(),
                without_servers: Series::default(),
            });
            let Traffic { requests, answered, denied, .. } = latest.since(frontend.latest);
            frontend.latest = latest;
            frontend.requests.add(now, Tally { asked: requests, answered });
            if down.are_all_servers_down {
                // A client that follows a redirect and then fails has had an answer too, so each failure cancels one.
                let followed = answered.min(requests.saturating_sub(answered));
                let asked = requests.saturating_add(denied) - followed;
                frontend.without_servers.add(now, Tally { asked, answered: answered - followed });
            } else {
                frontend.without_servers = Series::default();
            }
            frontends.insert(name.clone(), frontend);
        }
    }
}

/// What the clients of an HAProxy get that has no server up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WithoutServers {
    /// HAProxy answers them itself, for example with a redirect.
    Answered,
    TurnedAway,
    /// Some requests fail, or too few have come to tell.
    Unknown,
}

impl Engine {
    /// Returns true if the frontend `name` is part of the declared service, or if vipd cannot tell.
    pub(super) fn is_service_frontend(&self, name: &str) -> bool {
        self.is_known_service_frontend(name) || self.contacts.view().service_frontends.is_none()
    }

    fn is_known_service_frontend(&self, name: &str) -> bool {
        self.settings.tunable.required_backends.contains(name)
            || self.contacts.view().service_frontends.as_ref().is_some_and(|all| all.contains(name))
    }

    fn service_frontends(&self) -> impl Iterator<Item = (&String, &Frontend)> {
        self.answers.frontends.iter().flatten().filter(|(name, _)| self.is_service_frontend(name))
    }

    /// The service's frontends on which most HTTP requests keep getting a 5xx or no response, with the counts since that began.
    pub fn failing_frontends(&self) -> impl Iterator<Item = (&String, Tally)> {
        let http = self.service_frontends().filter(|(_, frontend)| frontend.latest.is_http);
        let failing = http.filter_map(|(name, frontend)| {
            Some((name, frontend.requests.has_failed_for(SUSPICION_SPAN, self.now)?))
        });
        let all: BTreeMap<_, _> = self.rejections.doubtful_routers(self.now).chain(failing).collect();
        all.into_iter().filter(|(_, tally)| tally.failed() >= SUSPICIOUS_FAILURES)
    }

    /// Returns `None` while a server is up.
    pub fn without_servers(&self) -> Option<WithoutServers> {
        self.checkup.proxies_down.as_ref().filter(|down| down.are_all_servers_down)?;
        let frontends = || self.service_frontends().map(|(_, frontend)| frontend);
        if frontends().any(|of| of.without_servers.has_failed_for(REJECTION_SPAN, self.now).is_some()) {
            return Some(WithoutServers::TurnedAway);
        }
        // A page of statistics is answered too, so only a frontend that is known to serve clients can vouch for them.
        let vouches = |(name, frontend): (&String, &Frontend)| {
            self.is_known_service_frontend(name)
                && frontend.without_servers.within(REJECTION_MEMORY, self.now).answered > 0
        };
        // A monitor's answers may outnumber the clients that fail.
        let is_sound = |frontend: &Frontend| {
            let tally = frontend.requests.within(REJECTION_MEMORY, self.now);
            tally.failed() <= tally.answered / ANSWERS_PER_FAILURE
                && frontend.without_servers.failures(self.now).is_none()
        };
        let is_answered = self.service_frontends().any(vouches) && frontends().all(is_sound);
        Some(if is_answered { WithoutServers::Answered } else { WithoutServers::Unknown })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds the clients of each second. Returns the seconds in which the series is suspicious.
    fn suspicious(seconds: u64, clients: impl Fn(u64) -> (u64, u64)) -> Vec<u64> {
        let mut series = Series::default();
        let is_suspicious = |second: &u64| {
            let (now, (asked, answered)) = (Time::from_millis(second * 1000), clients(*second));
            series.add(now, Tally { asked, answered });
            series.has_failed_for(SUSPICION_SPAN, now).is_some()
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

    #[test]
    fn slow_responses_are_no_failures() {
        let takes_eight_seconds =
            |second: u64| (u64::from(second.is_multiple_of(4)), u64::from(second % 4 == 1 && second > 8));
        assert_eq!(suspicious(200, takes_eight_seconds), [0; 0]);
    }
}
