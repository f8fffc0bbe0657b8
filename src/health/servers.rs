//! Folds the servers' rows, as they arrive, into what vipd has to know about each backend.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use super::first_checks::{FirstCheckEvaluator, ServerFirstCheckProgress};
use super::stat::{ProxyStats, ServerStats, SocketResponseParser, StatsCsvParser, StatsOverview, shown, sum};

/// What one table of servers has shown. A large table also serves some later readings of the same process (`poll.rs`), so a
/// backend's row can be newer than its servers.
pub(super) struct ServerStatsTable {
    pub asked_at: Instant,
    /// The backends that have servers.
    backends: BTreeMap<String, BackendServersSummary>,
    /// The backends whose own rows showed no usable server when the table was asked for.
    unusable: BTreeSet<String>,
    /// Names the first server for which requests wait.
    pub first_queue: Option<String>,
}

/// The servers of one backend.
#[derive(Clone, Copy, Default)]
pub(super) struct BackendServersSummary {
    /// The slots of a `server-template` for which DNS has no address are no servers.
    pub count: u32,
    pub has_server_up: bool,
    /// A server is no backup, in whatever state.
    pub has_active_server: bool,
    pub has_queue: bool,
    /// The sum of [`ServerStats::successes`].
    pub successes: u64,
    /// Only known for a new process.
    pub first_checks: ServerFirstCheckProgress,
}

impl ServerStatsTable {
    /// Returns `None` if `backend` has no row in the table.
    pub(super) fn of(&self, backend: &str) -> Option<BackendServersSummary> {
        self.backends.get(backend).copied()
    }

    pub(super) fn by_backend(&self) -> impl Iterator<Item = (&str, BackendServersSummary)> {
        self.backends.iter().map(|(name, summary)| (name.as_str(), *summary))
    }

    /// Returns true if `backend` has got its first usable server since the table was asked for.
    pub(super) fn has_come_up(&self, backend: &ProxyStats) -> bool {
        backend.has_usable_server() && self.unusable.contains(&backend.name)
    }

    /// Returns true if `backend` had a server up while HAProxy could use none. A table from before the backend went down proves
    /// nothing, because the server that was up has probably failed.
    pub(super) fn is_weightless(&self, backend: &str) -> bool {
        self.unusable.contains(backend) && self.of(backend).is_some_and(|servers| servers.has_server_up)
    }
}

pub(super) struct ServerStatsParser {
    table: StatsCsvParser<{ ServerStats::COLUMNS.len() }>,
    asked_at: Instant,
    /// In the order of the table, which has the servers of a backend together.
    backends: Vec<(String, BackendServersSummary)>,
    unusable: BTreeSet<String>,
    first_queue: Option<String>,
    /// `None` unless the process is new.
    checks: Option<FirstCheckEvaluator>,
}

impl ServerStatsParser {
    /// `overview` is what HAProxy has said just before it was asked for the servers.
    pub(super) fn new(asked_at: Instant, overview: &StatsOverview) -> Self {
        let unusable = overview.backends().filter(|backend| !backend.has_usable_server());
        Self {
            table: StatsCsvParser::new(ServerStats::COLUMNS),
            asked_at,
            backends: Vec::new(),
            unusable: unusable.map(|backend| backend.name.clone()).collect(),
            first_queue: None,
            checks: FirstCheckEvaluator::of_new_process(overview),
        }
    }
}

impl SocketResponseParser for ServerStatsParser {
    type Output = ServerStatsTable;

    fn on_line(&mut self, line: &str) {
        let Some(server) = self.table.row(line).map(ServerStats::of_row) else { return };
        if self.backends.last().is_none_or(|(name, _)| name != server.backend) {
            self.backends.push((server.backend.to_owned(), BackendServersSummary::default()));
        }
        let place = self.backends.len() - 1;
        let Some((_, summary)) = self.backends.last_mut() else { return };
        summary.count += u32::from(!server.is_unresolved);
        summary.has_server_up |= server.is_up;
        summary.has_active_server |= !server.is_backup;
        summary.has_queue |= server.has_queue;
        summary.successes = sum([summary.successes, server.successes]);
        if let Some(checks) = &mut self.checks {
            summary.first_checks.add(checks.note(place, &server));
        }
        if server.has_queue && self.first_queue.is_none() {
            self.first_queue =
                Some(format!("server {} of backend {}", shown(server.name), shown(server.backend)));
        }
    }

    fn finish(self) -> Option<ServerStatsTable> {
        let Self { table, asked_at, mut backends, unusable, first_queue, checks } = self;
        if !table.is_complete() {
            return None;
        }
        for (place, progress) in checks.into_iter().flat_map(FirstCheckEvaluator::into_trackers) {
            backends.get_mut(place)?.1.first_checks.add(progress);
        }
        Some(ServerStatsTable { asked_at, backends: backends.into_iter().collect(), unusable, first_queue })
    }
}
