//! Reads HAProxy's frontends and backends once. A rollout compares two such snapshots.

use std::collections::BTreeMap;
use std::path::Path;

use super::query::ask;
use super::stat::{ProxyStats, StatsOverview, StatsOverviewParser, sum};
use vipd_runtime::background::BackgroundWorker;

pub struct ProxySnapshot {
    /// The process that has answered. Each process counts from zero.
    pub pid: u64,
    /// Whether each backend has a server that takes requests.
    pub backends: BTreeMap<String, bool>,
    pub frontends: BTreeMap<String, FrontendTotals>,
}

/// The requests of an HTTP frontend, or the connections of a TCP frontend.
pub struct FrontendTotals {
    pub served: u64,
    /// Those that HAProxy has denied, and those that have got a 5xx or no response.
    pub failed: u64,
}

/// Returns `None` unless HAProxy answers on the runtime socket `path`.
pub async fn take(path: &Path) -> Option<ProxySnapshot> {
    let worker = BackgroundWorker::default();
    let overview = ask(path, StatsOverview::COMMANDS, &worker, StatsOverviewParser::default).await.parsed?;
    let frontends = overview.proxies.iter().filter(|proxy| proxy.is_frontend);
    Some(ProxySnapshot {
        pid: overview.info().number("Pid"),
        backends: overview
            .backends()
            .map(|backend| (backend.name.clone(), backend.has_usable_server()))
            .collect(),
        frontends: frontends.map(|frontend| (frontend.name.clone(), totals(frontend))).collect(),
    })
}

fn totals(frontend: &ProxyStats) -> FrontendTotals {
    let counts = frontend.counts;
    let denied = sum([counts.denied_requests, counts.denied_connections]);
    if !frontend.is_http {
        return FrontendTotals {
            served: counts.sessions.saturating_sub(counts.denied_requests),
            failed: denied,
        };
    }
    // HAProxy counts a denied or an invalid request as a client error too.
    let answered = counts.client_errors.saturating_sub(sum([counts.denied_requests, counts.invalid]));
    FrontendTotals {
        served: sum([counts.successes, answered]),
        failed: sum([denied, counts.server_errors, counts.unanswered]),
    }
}
