//! Fetches HAProxy's statistics for each reading.
//!
//! The frontends and backends are read every time, and the servers only if [`StatsInterpreter`] needs them. A small table of servers is part of
//! its reading. A large one can take seconds, but the members compare their backends on the assumption that each reads them once
//! a second. So a large table is fetched beside the readings, which use the latest one of the same process. Only a process's
//! first reading waits a moment for it.

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, timeout};

use super::load::{self, HaproxyOverload};
use super::proxies::{HaproxyStateReading, StatsInterpreter};
use super::query::{self, SocketQueryResponse};
use super::servers::{ServerStatsParser, ServerStatsTable};
use super::stat::{ShowInfoResponse, StatsOverview, StatsOverviewParser};
use vipd_runtime::background::BackgroundWorker;

const SERVERS_COMMAND: &[u8] = b"show stat -1 4 -1\n";

/// How long a large table is used if no newer one arrives. This is about twice the pause after the largest table.
const TABLE_MEMORY: Duration = Duration::from_secs(30);

/// How long a process's first reading waits for a large table. The next reload may replace that process before its second reading,
/// and no backend would ever count as checked.
const FIRST_TABLE_WAIT: Duration = Duration::from_millis(500);

pub(super) struct StatsPoller {
    path: PathBuf,
    interpreter: Arc<Mutex<StatsInterpreter>>,
    /// There are two workers, so that no overview waits for a table of servers.
    overview_worker: BackgroundWorker,
    servers_worker: BackgroundWorker,
    large: LargeStatsFetcher,
    /// The latest table of servers has exceeded the limit.
    has_too_many_servers: bool,
}

/// The outcome of one attempt to read HAProxy's state.
pub(super) struct StatsPollOutcome {
    /// `None` if no working HAProxy responds in time. Reporting that failure is left to the runtime socket check.
    pub reading: Option<HaproxyStateReading>,
    /// The frontends and backends, or the servers, exceed the limit.
    pub is_too_large: bool,
    /// How long HAProxy should be spared the next routine reading.
    pub pause: Duration,
}

/// An overview, and the servers that were asked for right after it.
struct StatsSnapshot {
    at: Instant,
    overview: Arc<StatsOverview>,
    servers: Option<Arc<ServerStatsTable>>,
}

/// What a reading gets besides its overview.
struct SupplementaryServerStats {
    servers: Option<Arc<ServerStatsTable>>,
    /// The next counters for the traffic. Those of proxies and of servers are subtracted from each other, so they have to be of the
    /// same moment. While large tables are read, the traffic therefore advances only with each table.
    counters: Option<StatsSnapshot>,
}

impl StatsPoller {
    pub(super) fn new(path: PathBuf, reader: StatsInterpreter) -> Self {
        Self {
            path,
            interpreter: Arc::new(Mutex::new(reader)),
            overview_worker: BackgroundWorker::default(),
            servers_worker: BackgroundWorker::default(),
            large: LargeStatsFetcher::default(),
            has_too_many_servers: false,
        }
    }

    /// Reads HAProxy's state. If the servers have to be read too, `on_load` gets HAProxy's load before that, because a check may be
    /// waiting for it.
    pub(super) async fn read(&mut self, on_load: impl Fn(HaproxyOverload)) -> StatsPollOutcome {
        let outcome = query::ask(
            &self.path,
            StatsOverview::COMMANDS,
            &self.overview_worker,
            StatsOverviewParser::default,
        )
        .await;
        let mut attempt =
            StatsPollOutcome { reading: None, is_too_large: outcome.is_too_large(), pause: outcome.pause() };
        let Some(overview) = outcome.parsed.map(Arc::new) else { return attempt };
        let now = Instant::now();
        self.large.follow(now, &overview.info());
        let needs_servers = self.interpreter.lock().needs_servers(now, &overview);
        let SupplementaryServerStats { servers, counters } =
            self.supplement(now, &overview, needs_servers, on_load).await;
        attempt.is_too_large = needs_servers && self.has_too_many_servers;
        let interpreter = Arc::clone(&self.interpreter);
        attempt.reading = query::evaluate(outcome.bytes, &self.overview_worker, move || {
            let mut interpreter = interpreter.lock();
            if let Some(StatsSnapshot { at, overview, servers }) = counters {
                interpreter.measure(at, &overview, servers.as_deref());
            }
            interpreter.interpret(now, Arc::unwrap_or_clone(overview), servers.as_deref())
        })
        .await;
        attempt
    }

    /// The next process will not be a reload of the last one, although it may get the same PID in a container.
    pub(super) fn on_haproxy_lost(&mut self) {
        self.interpreter.lock().on_haproxy_lost();
        self.large = LargeStatsFetcher::default();
    }

    async fn supplement(
        &mut self,
        now: Instant,
        overview: &Arc<StatsOverview>,
        needs_servers: bool,
        on_load: impl Fn(HaproxyOverload),
    ) -> SupplementaryServerStats {
        let without_servers =
            || Some(StatsSnapshot { at: now, overview: Arc::clone(overview), servers: None });
        let fetched = self.large.fetching.try_join_next();
        let mut counters = self.on_fetched(now, fetched);
        if !needs_servers {
            // The next need may have another cause, which this table knows nothing of.
            self.large.latest = None;
            let counters = if self.large.is_fetching() { None } else { without_servers() };
            return SupplementaryServerStats { servers: None, counters };
        }
        if self.large.is_due(now) {
            load::load(&overview.info(), &overview.proxies).into_iter().for_each(on_load);
            if let Some(response) = SocketQueryResponse::begin(&self.path, SERVERS_COMMAND).await {
                let is_small = response.is_small();
                let table = read_table(response, self.servers_worker.clone(), now, Arc::clone(overview));
                if is_small {
                    (self.large.latest, self.has_too_many_servers) = (None, false);
                    let ServerStatsOutcome { snapshot, .. } = table.await;
                    return SupplementaryServerStats {
                        servers: snapshot.servers.clone(),
                        counters: Some(snapshot),
                    };
                }
                self.large.fetching.spawn(table);
                if self.large.awaits_first_table() {
                    let fetched = timeout(FIRST_TABLE_WAIT, self.large.fetching.join_next()).await;
                    counters = self.on_fetched(now, fetched.ok().flatten());
                }
            } else {
                counters = without_servers();
            }
        }
        SupplementaryServerStats { servers: self.large.latest(), counters }
    }

    /// Keeps the large table that has been `fetched`, if any, and returns its counters.
    fn on_fetched(
        &mut self,
        now: Instant,
        fetched: Option<Result<ServerStatsOutcome, JoinError>>,
    ) -> Option<StatsSnapshot> {
        let ServerStatsOutcome { snapshot, is_too_large, pause } = fetched?.ok()?;
        self.has_too_many_servers = is_too_large;
        self.large.pause_until = Some(snapshot.at + pause);
        if let Some(servers) = &snapshot.servers {
            self.large.latest = Some((now, Arc::clone(servers)));
        }
        Some(snapshot)
    }
}

/// What has become of a table of servers.
struct ServerStatsOutcome {
    snapshot: StatsSnapshot,
    is_too_large: bool,
    pause: Duration,
}

async fn read_table(
    response: SocketQueryResponse,
    worker: BackgroundWorker,
    at: Instant,
    overview: Arc<StatsOverview>,
) -> ServerStatsOutcome {
    let for_parser = Arc::clone(&overview);
    let outcome = response.parse(&worker, move || ServerStatsParser::new(at, &for_parser)).await;
    ServerStatsOutcome {
        is_too_large: outcome.is_too_large(),
        pause: outcome.pause(),
        snapshot: StatsSnapshot { at, overview, servers: outcome.parsed.map(Arc::new) },
    }
}

/// The large tables of servers of one HAProxy process.
#[derive(Default)]
struct LargeStatsFetcher {
    process: Option<u32>,
    uptime: u64,
    /// Has one task at most, which is cancelled when this is dropped.
    fetching: JoinSet<ServerStatsOutcome>,
    /// The latest complete table, and when it arrived.
    latest: Option<(Instant, Arc<ServerStatsTable>)>,
    pause_until: Option<Instant>,
}

impl LargeStatsFetcher {
    /// Forgets an old table, and everything about another process than the one that has sent `info`.
    fn follow(&mut self, now: Instant, info: &ShowInfoResponse<'_>) {
        if info.process() != self.process || info.uptime() < self.uptime {
            *self = Self { process: info.process(), ..Self::default() };
        }
        self.uptime = info.uptime();
        self.latest.take_if(|(arrived, _)| now - *arrived >= TABLE_MEMORY);
    }

    fn is_fetching(&self) -> bool {
        !self.fetching.is_empty()
    }

    fn is_due(&self, now: Instant) -> bool {
        !self.is_fetching() && self.pause_until.is_none_or(|until| now >= until)
    }

    /// Returns true until a large table of this process has arrived.
    fn awaits_first_table(&self) -> bool {
        self.pause_until.is_none()
    }

    fn latest(&self) -> Option<Arc<ServerStatsTable>> {
        self.latest.as_ref().map(|(_, servers)| Arc::clone(servers))
    }
}
