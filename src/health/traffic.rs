//! Measures what each frontend answers, from the growth of HAProxy's counters between two readings.
//!
//! The counters need three corrections, each because of what HAProxy 2.6 and 3.4 do:
//! - A status below 500 is no answer if the request was invalid or denied, or if its client had given up.
//! - A frontend counts a response when it ends, so an open WebSocket looks like a request that hangs. Only the servers' rows
//!   tell the two apart.
//! - vipd's own health check is no client.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::servers::ServerStatsTable;
use super::stat::{ProxyCounters, ProxyStats, sum};
use vipd_model::FrontendCounters;

/// The maximum number of frontends whose traffic is passed on, because each health check copies it.
const FRONTENDS_MAX: usize = 256;

/// The servers' rows are read once a frontend has gathered this many unfinished requests. A quiet site often has one.
const BACKLOG_MIN: u64 = 3;

/// How long the servers' rows stay wanted. It exceeds the gap after which the engine forgets an unanswered request.
const SERVERS_WANTED_FOR: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct TrafficMeter {
    /// The interval of `health.http`, if that check is on.
    check_interval: Option<Duration>,
    previous: Option<TrafficSample>,
    frontends: BTreeMap<String, FrontendTraffic>,
    wants_servers_until: Option<Instant>,
}

#[derive(Default)]
struct FrontendTraffic {
    total: FrontendCounters,
    /// The requests that have stayed unfinished since the frontend last kept up with its clients.
    backlog: u64,
}

/// The counters of one reading, by the proxy's name.
struct TrafficSample {
    at: Instant,
    pid: u64,
    frontends: BTreeMap<String, ProxyCounters>,
    backends: BTreeMap<String, ProxyCounters>,
    /// The successes of each backend's servers. Empty if the servers were not read.
    begun: BTreeMap<String, u64>,
}

/// What an interval's counters of the frontends do not show. No row says which frontend has sent a request to a backend, so
/// each count is only an upper limit for any one frontend.
#[derive(Clone, Copy, Default)]
struct TrafficCorrections {
    /// The client errors that HAProxy has noted for clients that gave up.
    aborts: u64,
    /// The responses that have begun, and not ended.
    open_streams: u64,
    own_checks: u64,
}

impl TrafficMeter {
    pub(super) fn new(check_interval: Option<Duration>) -> Self {
        Self { check_interval, ..Self::default() }
    }

    /// Returns true if the servers' rows may explain why requests stay unfinished, or fail.
    pub(super) fn wants_servers(&self, now: Instant) -> bool {
        self.wants_servers_until.is_some_and(|until| now < until)
    }

    /// Returns the traffic of each frontend that has had any.
    pub(super) fn traffic(&self) -> BTreeMap<String, FrontendCounters> {
        self.frontends.iter().map(|(name, frontend)| (name.clone(), frontend.total)).collect()
    }

    pub(super) fn add(
        &mut self,
        now: Instant,
        pid: u64,
        proxies: &[ProxyStats],
        servers: Option<&ServerStatsTable>,
    ) {
        let sample = TrafficSample::new(now, pid, proxies, servers);
        self.frontends.retain(|name, _| sample.frontends.contains_key(name));
        // A new process counts from zero, or from the values in a `stats-file`.
        if let Some(before) = self.previous.take().filter(|before| before.pid == pid) {
            let corrections = Self::corrections(&before, &sample);
            let checked = self.own_checks(&before, now, proxies);
            for proxy in proxies {
                let Some(growth) = before.growth_of(proxy) else { continue };
                let is_unexplained = if proxy.is_frontend {
                    let own_checks =
                        checked.filter(|(name, _)| *name == proxy.name).map_or(0, |(_, count)| count);
                    self.add_growth(proxy, growth, TrafficCorrections { own_checks, ..corrections })
                } else {
                    proxy.works() && proxy.has_servers && growth.turned_away > 0
                };
                if is_unexplained {
                    self.wants_servers_until = Some(now + SERVERS_WANTED_FOR);
                }
            }
        }
        self.previous = Some(sample);
    }

    /// Finds the frontend that answers vipd's own checks, and how many there can have been. That is the frontend whose count of
    /// its own answers is nearest to the rate of the checks.
    fn own_checks<'a>(
        &self,
        before: &TrafficSample,
        now: Instant,
        proxies: &'a [ProxyStats],
    ) -> Option<(&'a str, u64)> {
        let checks = (now - before.at).as_millis().checked_div(self.check_interval?.as_millis())?;
        let checks = u64::try_from(checks).ok()?;
        let frontends = proxies.iter().filter(|proxy| proxy.is_frontend);
        let intercepted =
            frontends.filter_map(|proxy| Some((proxy.name.as_str(), before.growth_of(proxy)?.intercepted)));
        let candidates = intercepted.filter(|(_, count)| *count > 0 && *count >= checks / 2);
        let (name, _) = candidates.min_by_key(|(_, count)| count.abs_diff(checks))?;
        Some((name, checks + 1))
    }

    fn corrections(before: &TrafficSample, sample: &TrafficSample) -> TrafficCorrections {
        let mut all = TrafficCorrections::default();
        for (name, counts) in &sample.backends {
            let Some(growth) = before.backends.get(name).map(|earlier| counts.since(*earlier)) else {
                continue;
            };
            let begun = sample.begun.get(name).zip(before.begun.get(name));
            let begun = begun.map_or(0, |(now, earlier)| now.saturating_sub(*earlier));
            all.aborts = sum([all.aborts, growth.aborts.min(growth.client_errors)]);
            all.open_streams = sum([all.open_streams, begun.saturating_sub(growth.successes)]);
        }
        all
    }

    /// Returns true if the frontend's unfinished requests are piling up.
    fn add_growth(
        &mut self,
        proxy: &ProxyStats,
        growth: ProxyCounters,
        corrections: TrafficCorrections,
    ) -> bool {
        let traffic = if proxy.is_http { http_traffic(growth, corrections) } else { tcp_traffic(growth) };
        let is_new = !self.frontends.contains_key(&proxy.name);
        if is_new && (traffic.is_none() || self.frontends.len() >= FRONTENDS_MAX) {
            return false;
        }
        let frontend = self.frontends.entry(proxy.name.clone()).or_default();
        frontend.total = traffic.plus(frontend.total);
        if growth.http_requests == 0 {
            return false;
        }
        let falls_behind = growth.unfinished() > growth.http_requests / 2;
        frontend.backlog = if falls_behind { sum([frontend.backlog, growth.unfinished()]) } else { 0 };
        frontend.backlog >= BACKLOG_MIN
    }
}

impl TrafficSample {
    fn new(at: Instant, pid: u64, proxies: &[ProxyStats], servers: Option<&ServerStatsTable>) -> Self {
        let frontends = proxies.iter().filter(|proxy| proxy.is_frontend);
        let backends = proxies.iter().filter(|proxy| !proxy.is_frontend);
        let summaries = servers.into_iter().flat_map(ServerStatsTable::by_backend);
        let begun = summaries.map(|(name, summary)| (name.to_owned(), summary.successes)).collect();
        Self { at, pid, frontends: counters_by_name(frontends), backends: counters_by_name(backends), begun }
    }

    fn growth_of(&self, proxy: &ProxyStats) -> Option<ProxyCounters> {
        let rows = if proxy.is_frontend { &self.frontends } else { &self.backends };
        Some(proxy.counts.since(*rows.get(&proxy.name)?))
    }
}

fn counters_by_name<'a>(proxies: impl Iterator<Item = &'a ProxyStats>) -> BTreeMap<String, ProxyCounters> {
    proxies.map(|proxy| (proxy.name.clone(), proxy.counts)).collect()
}

/// A denial with a 4xx, or without a response, is left out, because it is meant for robots. One with a 5xx is a failure.
fn http_traffic(growth: ProxyCounters, corrections: TrafficCorrections) -> FrontendCounters {
    let own_checks = corrections.own_checks.min(growth.intercepted).min(growth.successes);
    let no_answers = sum([growth.invalid, growth.denied_requests, corrections.aborts]);
    let answered = sum([
        growth.successes - own_checks,
        growth.client_errors.saturating_sub(no_answers),
        corrections.open_streams.min(growth.unfinished()),
    ]);
    let valid = growth.http_requests.saturating_sub(sum([growth.invalid, own_checks]));
    let not_denied = valid.saturating_sub(growth.denied_requests);
    // No counter says which status the denials had, or whether they were counted as requests. But each of these responses
    // belongs to a request.
    let requests = not_denied.max(sum([answered, growth.server_errors]).min(valid));
    FrontendCounters {
        is_http: true,
        requests,
        answered,
        errors: growth.server_errors,
        denied: sum([growth.denied_requests - (requests - not_denied), growth.denied_connections]),
    }
}

/// Returns how many of a backend's requests have been answered, and how many have failed. The others have not ended, or their
/// clients have given up.
pub(super) fn outcomes(backend: &ProxyStats) -> (u64, u64) {
    let counts = backend.counts;
    if backend.is_http {
        (sum([counts.successes, counts.client_errors.saturating_sub(counts.aborts)]), counts.server_errors)
    } else {
        (counts.sessions.saturating_sub(sum([backend.sessions.used, counts.turned_away])), counts.turned_away)
    }
}

/// HAProxy does not count which TCP connections were answered, but none was if it has sent nothing.
fn tcp_traffic(growth: ProxyCounters) -> FrontendCounters {
    let requests = growth.sessions.saturating_sub(growth.denied_requests);
    FrontendCounters {
        is_http: false,
        requests,
        answered: if growth.bytes_out > 0 { requests } else { 0 },
        errors: 0,
        denied: sum([growth.denied_requests, growth.denied_connections]),
    }
}

/// The clients that a `listen` section has certainly passed to other backends than its own.
pub(super) fn handed_over(frontend: &ProxyStats, backend: &ProxyStats, proxies: &[ProxyStats]) -> u64 {
    let ProxyCounters { sessions, http_requests, invalid, denied_requests, intercepted, .. } =
        frontend.counts;
    let arrived = if frontend.is_http { http_requests } else { sessions };
    let others = proxies.iter().filter(|proxy| proxy.name != frontend.name);
    let in_frontends = sum(others.clone().filter(|proxy| proxy.is_frontend).map(|proxy| proxy.sessions.used));
    let in_backends = sum(others.filter(|proxy| !proxy.is_frontend).map(|proxy| proxy.sessions.used));
    // An open session may still be waiting for its backend, unless other backends have more sessions than other frontends.
    let undecided = frontend.sessions.used.saturating_sub(in_backends.saturating_sub(in_frontends));
    arrived.saturating_sub(sum([backend.counts.sessions, invalid, denied_requests, intercepted, undecided]))
}
