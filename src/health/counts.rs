//! Counts the clients' connections and the required backends' servers, for `status`.
//!
//! The routine reading has most figures. It lacks two, which are expensive, and therefore fetched only when they may have
//! changed: how many servers a backend has (`totals.rs`), and the connections of HAProxy's old workers (`old_workers.rs`).

mod old_workers;
mod totals;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use tokio::sync::watch;
use tokio::time::Instant;

use self::old_workers::OldWorkerConnections;
use self::totals::ServerTotalsCache;
use super::servers::ServerStatsTable;
use super::stat::{ProxyStats, ShowInfoResponse};
use vipd_config::ActiveConfig;
use vipd_model::{ConnectionAndServerCounts, ServerCount};
use vipd_runtime::background;

/// Reads the ports on which HAProxy accepts clients; `None` if they are not known. It may block.
pub type HaproxyPortsReader = fn() -> Option<Vec<RangeInclusive<u16>>>;

/// The figures in one reading of HAProxy's newest process.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct ServiceCountsSample {
    pid: u64,
    connections: u64,
    backends: BTreeMap<String, BackendServerCount>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct BackendServerCount {
    id: u64,
    /// The total is known only if the reading includes the servers.
    servers: ServerCount,
}

impl ServiceCountsSample {
    /// Takes the backends for whose names `is_shown` holds. `servers` is `None` if they were not read.
    pub(super) fn of(
        info: &ShowInfoResponse<'_>,
        proxies: &[ProxyStats],
        servers: Option<&ServerStatsTable>,
        is_shown: impl Fn(&str) -> bool,
    ) -> Self {
        let mut backends = BTreeMap::new();
        for proxy in proxies.iter().filter(|proxy| !proxy.is_frontend && is_shown(&proxy.name)) {
            let servers = ServerCount {
                up: u32::try_from(proxy.servers_up).unwrap_or(u32::MAX),
                total: servers.map(|servers| servers.of(&proxy.name).unwrap_or_default().count),
            };
            backends.insert(proxy.name.clone(), BackendServerCount { id: proxy.id, servers });
        }
        Self { pid: info.number("Pid"), connections: info.number("CurrConns"), backends }
    }

    /// Leaves out `own` connections, which are no client's.
    pub(super) fn without_connections(self, own: u64) -> Self {
        Self { connections: self.connections.saturating_sub(own), ..self }
    }
}

/// What is known about one HAProxy process, beyond its latest sample.
#[derive(Default)]
struct HaproxyProcessCounts {
    pid: u64,
    totals: ServerTotalsCache,
    old_workers: OldWorkerConnections,
}

/// Completes each sample and publishes it, until the checks stop. This is a task of its own, so that a slow count delays no
/// reading.
pub(super) async fn publish(
    mut samples: watch::Receiver<Option<ServiceCountsSample>>,
    in_force: watch::Receiver<ActiveConfig>,
    counts: watch::Sender<Option<ConnectionAndServerCounts>>,
    haproxy_ports: HaproxyPortsReader,
) {
    let mut process = HaproxyProcessCounts::default();
    while samples.changed().await.is_ok() {
        let sample = samples.borrow_and_update().clone();
        let config = in_force.borrow().config.clone();
        let (Some(sample), Some(socket)) = (sample, &config.health.haproxy_socket) else {
            counts.send_replace(None);
            continue;
        };
        if sample.pid != process.pid {
            process = HaproxyProcessCounts { pid: sample.pid, ..HaproxyProcessCounts::default() };
        }
        let began = Instant::now();
        if process.old_workers.is_count_due(began) {
            let count = move || vipd_net::ports::count_connections(&haproxy_ports()?).ok();
            let on_host = background::spawn(count).await.unwrap_or_default();
            process.old_workers.note(began..Instant::now(), on_host, sample.connections);
        }
        process.totals.update(socket, &sample).await;
        counts.send_replace(Some(ConnectionAndServerCounts {
            connections: sample.connections.saturating_add(process.old_workers.connections()),
            backends: process.totals.complete(&sample),
        }));
    }
}
