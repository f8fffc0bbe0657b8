//! Learns from HAProxy's statistics whether HAProxy is busy, and which frontends and backends are down.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use super::counts::ServiceCountsSample;
use super::first_checks::{self, BackendUpEvidence, FIRST_CHECKS, RestoredBackendTracker, UncheckedBackends};
use super::load::{self, HaproxyOverload};
use super::query;
use super::servers::ServerStatsTable;
use super::stat::{ProxyStats, ShowInfoResponse, StatsOverview, StatsOverviewParser};
use super::traffic::{self, TrafficMeter};
use vipd_config::HealthConfig;
use vipd_model::{
    BackendCounters, BackendStates, DownProxiesSummary, ExhaustedConnectionLimit, REQUIRED_BACKENDS_MAX,
};
use vipd_runtime::background::BackgroundWorker;

/// An HAProxy that is idle for less than this percentage of its time may be too busy to accept connections.
const IDLE_PERCENT: u64 = 10;

/// The maximum number of proxies listed in a reason.
const NAMED_MAX: usize = 3;

/// The maximum number of backends that are not required and whose counters are passed on, because each health check copies
/// them.
const COUNTERS_MAX: usize = 64;

/// The maximum number of names in [`BackendStates::others_down`], because every report carries them.
const OTHERS_DOWN_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct HaproxyStateReading {
    pub load: Option<HaproxyOverload>,
    /// See [`vipd_model::HealthSummary::delay`].
    pub delay: Option<String>,
    pub no_slot: BTreeSet<ExhaustedConnectionLimit>,
    /// HAProxy has processor time to spare.
    pub is_idle: bool,
    pub down: DownProxiesSummary,
    /// The PID of the process that listens on the socket. After a reload, this is the newest HAProxy process.
    pub process: Option<u32>,
    /// This goes to `status`, and never into a [`vipd_model::HealthSummary`].
    pub sample: ServiceCountsSample,
}

/// Reads the state of one HAProxy, across its reloads.
pub(super) struct StatsInterpreter {
    /// `health.required_backends`
    required: BTreeSet<String>,
    known: BTreeMap<String, KnownBackendState>,
    /// The required backends whose servers are all backups, so that they have lost no active one. This outlasts a reload, because a
    /// large table of servers arrives only after the first readings.
    with_only_backups: BTreeSet<String>,
    meter: TrafficMeter,
    restored: RestoredBackendTracker,
}

/// The last state that a process has shown for a backend on its own evidence.
#[derive(Clone, Copy)]
struct KnownBackendState {
    is_down: bool,
    at: Instant,
    pid: u64,
}

impl StatsInterpreter {
    pub(super) fn new(required: BTreeSet<String>, meter: TrafficMeter) -> Self {
        Self {
            required,
            known: BTreeMap::new(),
            with_only_backups: BTreeSet::new(),
            meter,
            restored: RestoredBackendTracker::default(),
        }
    }

    /// The next process will not be a reload of the last one, so it may have other states.
    pub(super) fn on_haproxy_lost(&mut self) {
        self.known.clear();
    }

    /// The list of servers may be large, so it is read only when it matters.
    pub(super) fn needs_servers(&self, now: Instant, overview: &StatsOverview) -> bool {
        let may_have_queue = |proxy: &ProxyStats| proxy.has_queued_lately && proxy.sessions.used > 0;
        first_checks::is_new(&overview.info())
            || has_server(&overview.proxies) == Some(false)
            || overview.proxies.iter().any(|proxy| self.lacks_active_servers(proxy) || may_have_queue(proxy))
            || self.meter.wants_servers(now)
    }

    fn lacks_active_servers(&self, proxy: &ProxyStats) -> bool {
        (proxy.is_on_backups || proxy.is_down) && self.required.contains(&proxy.name)
    }

    /// Adds to the traffic that the next readings show. `servers` have to be of the same moment as `overview`.
    pub(super) fn measure(
        &mut self,
        at: Instant,
        overview: &StatsOverview,
        servers: Option<&ServerStatsTable>,
    ) {
        self.meter.add(at, overview.info().number("Pid"), &overview.proxies, servers);
    }

    /// `servers` is `None` if they are not known. They are of the same process as `overview`, but may be older.
    pub(super) fn interpret(
        &mut self,
        now: Instant,
        overview: StatsOverview,
        servers: Option<&ServerStatsTable>,
    ) -> HaproxyStateReading {
        self.note_backups(&overview, servers);
        let pending = UncheckedBackends::of(&overview, servers);
        let StatsOverview { info, mut proxies } = overview;
        let info = &ShowInfoResponse(&info);
        let load = load::load(info, &proxies);
        let no_slot = load::used_up(info, &proxies);
        let delay = load::delay(info, &proxies, servers);
        let is_shown = |name: &str| self.required.contains(name) && !pending.unchecked.contains(name);
        let sample = ServiceCountsSample::of(info, &proxies, servers, is_shown);
        let unknown = self.bridge_first_checks(now, info.number("Pid"), &pending, &mut proxies);
        let watched = self.watched(&pending.evidence);
        let table = ProxyStatsView {
            proxies: &proxies,
            servers,
            required: &self.required,
            with_only_backups: &self.with_only_backups,
            unchecked: &pending.unchecked,
            unknown,
        };
        let mut down = DownProxiesSummary { traffic: self.meter.traffic(), ..table.down() };
        let unchecked = watched.iter().filter(|(_, evidence)| *evidence == BackendUpEvidence::None);
        down.backends.unchecked = unchecked.map(|(name, _)| (*name).to_owned()).collect();
        let seen_at = servers.map_or(now, |servers| servers.asked_at);
        down.backends.restored = self.restored.on_reading(seen_at, info.number("Pid"), &watched);
        HaproxyStateReading {
            load,
            delay,
            no_slot,
            is_idle: info.number("Idle_pct") >= IDLE_PERCENT,
            down,
            process: info.process(),
            sample,
        }
    }

    fn note_backups(&mut self, overview: &StatsOverview, servers: Option<&ServerStatsTable>) {
        for backend in overview.backends().filter(|backend| self.required.contains(&backend.name)) {
            let summary = servers.and_then(|servers| servers.of(&backend.name)).unwrap_or_default();
            if summary.has_active_server || (backend.has_usable_server() && !backend.is_on_backups) {
                self.with_only_backups.remove(&backend.name);
            } else if summary.count > 0 {
                self.with_only_backups.insert(backend.name.clone());
            }
        }
    }

    /// Returns the evidence of the required backends. If none is required, any one backend keeps the clients on this member,
    /// so only the one with the best evidence matters.
    fn watched<'a>(
        &self,
        evidence: &'a BTreeMap<String, BackendUpEvidence>,
    ) -> Vec<(&'a str, BackendUpEvidence)> {
        let all = evidence.iter().map(|(name, evidence)| (name.as_str(), *evidence));
        if self.required.is_empty() {
            all.max_by_key(|(_, evidence)| *evidence).into_iter().collect()
        } else {
            all.filter(|(name, _)| self.required.contains(*name)).collect()
        }
    }

    /// Gives each unchecked backend the state that it had in an earlier process than `pid`. A new process shows unchecked
    /// servers as up, which would make this member look healthier than the others. Removes the backends that have no such state
    /// from `proxies`, and returns their names.
    fn bridge_first_checks(
        &mut self,
        now: Instant,
        pid: u64,
        pending: &UncheckedBackends,
        proxies: &mut Vec<ProxyStats>,
    ) -> BTreeSet<String> {
        let mut before = std::mem::take(&mut self.known);
        let mut unknown = BTreeSet::new();
        for backend in proxies.iter_mut().filter(|proxy| !proxy.is_frontend) {
            let earlier = before
                .remove(&backend.name)
                .filter(|known| known.pid != pid && now - known.at < FIRST_CHECKS);
            let known = if pending.unchecked.contains(&backend.name) {
                match earlier {
                    Some(earlier) => backend.is_down = earlier.is_down,
                    None => unknown.extend([backend.name.clone()]),
                }
                earlier
            } else if pending.unresolved.contains(&backend.name) {
                // The backend is down now, but that says nothing about the servers that DNS is going to name.
                earlier
            } else {
                Some(KnownBackendState { is_down: backend.is_down, at: now, pid })
            };
            self.known.extend(known.map(|known| (backend.name.clone(), known)));
        }
        proxies.retain(|proxy| proxy.is_frontend || !unknown.contains(&proxy.name));
        unknown
    }
}

/// See [`BackendStates::has_server`].
fn has_server(proxies: &[ProxyStats]) -> Option<bool> {
    proxies.iter().filter(|proxy| proxy.has_servers).map(ProxyStats::works).max()
}

/// What one reading shows of the frontends and backends.
struct ProxyStatsView<'a> {
    proxies: &'a [ProxyStats],
    servers: Option<&'a ServerStatsTable>,
    required: &'a BTreeSet<String>,
    with_only_backups: &'a BTreeSet<String>,
    unchecked: &'a BTreeSet<String>,
    /// The backends whose state is not known yet. They are not among `proxies`.
    unknown: BTreeSet<String>,
}

impl ProxyStatsView<'_> {
    fn down(&self) -> DownProxiesSummary {
        let mut down: Vec<&ProxyStats> = self.proxies.iter().filter(|proxy| !proxy.works()).collect();
        // The reason of a move has to name its cause, so the required proxies come first.
        down.sort_by_key(|proxy| !self.required.contains(&proxy.name));
        let has_disabled_frontend = down.iter().any(|proxy| proxy.is_frontend);
        let has_open_frontend = self.proxies.iter().any(|proxy| proxy.is_frontend && proxy.works());
        let backends = self.backends();
        let are_all_backends_down = backends.has_server == Some(false);
        let mut named: Vec<String> = down.iter().take(NAMED_MAX).map(|proxy| self.why_down(proxy)).collect();
        if down.len() > NAMED_MAX {
            named.push(format!("and {} more are down", down.len() - NAMED_MAX));
        }
        DownProxiesSummary {
            count: u32::try_from(down.len()).unwrap_or(u32::MAX),
            is_total: (has_disabled_frontend && !has_open_frontend) || are_all_backends_down,
            are_all_servers_down: are_all_backends_down && !self.may_have_server_up(),
            has_disabled_frontend,
            why: named.join(", "),
            backends,
            counters: self.counters(),
            traffic: BTreeMap::new(),
        }
    }

    fn may_have_server_up(&self) -> bool {
        let unpublished = self.proxies.iter().filter(|proxy| proxy.is_unpublished);
        let unpublished: BTreeSet<&str> = unpublished.map(|proxy| proxy.name.as_str()).collect();
        let Some(servers) = self.servers else { return true };
        servers.by_backend().any(|(name, summary)| summary.has_server_up && !unpublished.contains(name))
    }

    fn backends(&self) -> BackendStates {
        let has_server = has_server(self.proxies).filter(|works| *works || self.unknown.is_empty());
        let mut backends = BackendStates {
            has_server,
            are_some_unknown: !self.unknown.is_empty(),
            others_down: self.others_down(),
            ..BackendStates::default()
        };
        for name in self.required {
            // A `listen` section has two rows, and is down if either is.
            let rows = || self.proxies.iter().filter(|proxy| proxy.name == *name);
            let set = if rows().any(|row| row.is_unpublished) {
                &mut backends.unpublished
            } else if rows().any(|row| row.is_down) {
                &mut backends.down
            } else if self.unknown.contains(name.as_str()) {
                continue;
            } else if rows().next().is_some() {
                &mut backends.up
            } else {
                &mut backends.missing
            };
            set.insert(name.clone());
            let Some(backend) = rows().find(|row| !row.is_frontend) else { continue };
            if backend.has_servers || backends.up.contains(name) {
                backends.has_servers.insert(name.clone(), backend.has_servers);
            }
            if backend.works() && backend.is_on_backups && !self.with_only_backups.contains(name) {
                backends.on_backups.insert(name.clone());
            }
            if backend.is_down && self.is_weightless(name) {
                backends.weightless.insert(name.clone());
            }
        }
        backends
    }

    /// Takes the first by name, so that the lists of two members can be compared even if they are cut.
    fn others_down(&self) -> BTreeSet<String> {
        let down = self.proxies.iter().filter(|proxy| !proxy.is_frontend && !proxy.works());
        let names: BTreeSet<&str> =
            down.map(|backend| backend.name.as_str()).filter(|name| !self.required.contains(*name)).collect();
        names.into_iter().take(OTHERS_DOWN_MAX).map(str::to_owned).collect()
    }

    /// Returns true if `backend`, which HAProxy calls down, has a server that is up.
    fn is_weightless(&self, backend: &str) -> bool {
        !self.unchecked.contains(backend)
            && self.servers.is_some_and(|servers| servers.is_weightless(backend))
    }

    /// The counters of the required backends, and the highest of the other backends that do not work.
    fn counters(&self) -> BTreeMap<String, BackendCounters> {
        let backends = self.proxies.iter().filter(|proxy| !proxy.is_frontend);
        let (required, mut others): (Vec<_>, Vec<_>) =
            backends.partition(|backend| self.required.contains(&backend.name));
        others.retain(|backend| !backend.works());
        others.sort_by_key(|backend| Reverse(backend.counts.turned_away));
        let counted = required.into_iter().chain(others.into_iter().take(COUNTERS_MAX));
        counted.map(|backend| (backend.name.clone(), self.counters_of(backend))).collect()
    }

    fn counters_of(&self, backend: &ProxyStats) -> BackendCounters {
        let frontend = self.proxies.iter().find(|row| row.is_frontend && row.name == backend.name);
        let servers = self.servers.and_then(|servers| servers.of(&backend.name)).unwrap_or_default();
        let (answered, failed) = traffic::outcomes(backend);
        BackendCounters {
            requests: backend.counts.sessions,
            turned_away: backend.counts.turned_away,
            failed,
            answered,
            has_queue: backend.queued > 0 || servers.has_queue,
            handed_over: frontend.map_or(0, |frontend| traffic::handed_over(frontend, backend, self.proxies)),
        }
    }

    fn why_down(&self, proxy: &ProxyStats) -> String {
        let name = proxy.shown_name();
        if proxy.is_frontend {
            format!("frontend {name} is disabled")
        } else if proxy.is_unpublished {
            format!("backend {name} is unpublished")
        } else if self.is_weightless(&proxy.name) {
            format!("backend {name} has only servers of weight 0")
        } else {
            format!("backend {name} has no server that is up")
        }
    }
}

/// Returns the backends that work now, if HAProxy has several and `health.required_backends` is absent. Returns `None` if the
/// operator has nothing to decide, or if HAProxy does not respond.
pub async fn propose_backends(config: &HealthConfig) -> Option<Vec<String>> {
    if config.are_backends_given || !config.reads_backends() {
        return None;
    }
    let worker = BackgroundWorker::default();
    let outcome = query::ask(
        config.haproxy_socket.as_deref()?,
        StatsOverview::COMMANDS,
        &worker,
        StatsOverviewParser::default,
    )
    .await;
    let overview = outcome.parsed?;
    query::evaluate(outcome.bytes, &worker, move || proposal(&overview.proxies)).await?
}

/// A single backend needs no name, because clients leave an HAProxy that has no working backend.
fn proposal(proxies: &[ProxyStats]) -> Option<Vec<String>> {
    let backends = || proxies.iter().filter(|proxy| proxy.has_servers);
    // A `listen` section has two rows, and is down if either is.
    let down: BTreeSet<&str> =
        proxies.iter().filter(|proxy| !proxy.works()).map(|proxy| proxy.name.as_str()).collect();
    let working = backends().filter(|proxy| !down.contains(proxy.name.as_str())).take(REQUIRED_BACKENDS_MAX);
    (backends().count() > 1).then(|| working.map(|proxy| proxy.name.clone()).collect())
}
