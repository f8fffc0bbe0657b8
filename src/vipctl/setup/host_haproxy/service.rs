//! Observes and reloads the running HAProxy.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use vipctl_common::error::{CliError, CliErrorKind};
use vipd_config::Config;
use vipd_config::root::FilesystemRoot;
use vipd_haproxy_cfg::process::{self, HaproxyProcess};
use vipd_model::WallMs;
use vipd_runtime::clock;

use crate::install::{CONFIGURATION, output_of};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How many lines of HAProxy's journal explain a failed reload.
const JOURNAL_LINES: &str = "--lines=8";

/// A process's id and its start time.
pub(crate) type ProcessId = (u32, u64);

/// The result of the steps `service` and `reload`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ServiceReport {
    /// systemd gives each start of the unit a new one. It is empty while the unit is stopped.
    pub invocation: String,
    pub processes: BTreeSet<ProcessId>,
    /// The parent of the workers, which outlasts a reload.
    pub master: Option<ProcessId>,
    /// `None` unless HAProxy answers on vipd's runtime socket.
    pub proxies: Option<ProxyReading>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ProxyReading {
    /// Each process counts from zero.
    pub pid: u64,
    /// Whether each backend has a server that takes requests.
    pub backends: BTreeMap<String, bool>,
    pub frontends: BTreeMap<String, FrontendCounts>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FrontendCounts {
    pub served: u64,
    pub failed: u64,
}

pub(super) struct HaproxyUnit {
    pub cgroup: String,
    invocation: String,
    /// HAProxy has exited with an error, whether or not systemd still tries to start it.
    pub has_failed: bool,
}

impl HaproxyUnit {
    pub(super) fn show() -> Self {
        let shown = systemctl(&["show", "--property=ControlGroup,InvocationID,ActiveState", "haproxy"])
            .unwrap_or_default();
        let value =
            |key: &str| shown.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default().to_owned();
        Self {
            cgroup: value("ControlGroup="),
            invocation: value("InvocationID="),
            has_failed: ["failed", "activating"].contains(&value("ActiveState=").as_str()),
        }
    }

    fn processes(&self) -> Vec<HaproxyProcess> {
        process::processes(&FilesystemRoot::new("/"), &self.cgroup)
    }
}

pub(super) async fn report() -> ServiceReport {
    let unit = HaproxyUnit::show();
    let processes = unit.processes();
    let master = match process::masters(&processes)[..] {
        [master] if processes.len() > 1 => Some(id_of(master)),
        _ => None,
    };
    let processes = processes.iter().map(id_of).collect();
    ServiceReport { invocation: unit.invocation, processes, master, proxies: read_proxies().await }
}

pub(super) async fn read_proxies() -> Option<ProxyReading> {
    let socket = Config::load_for_another_host(Path::new(CONFIGURATION)).ok()?.health.haproxy_socket?;
    let snapshot = vipd_health::snapshot::take(&socket).await?;
    let frontends = snapshot.frontends.into_iter();
    let frontends = frontends
        .map(|(name, totals)| (name, FrontendCounts { served: totals.served, failed: totals.failed }));
    Some(ProxyReading { pid: snapshot.pid, backends: snapshot.backends, frontends: frontends.collect() })
}

/// Reloads HAProxy, or starts it if it has died. A unit's reload usually only sends a signal, so its success proves nothing.
pub(super) async fn reload(limit: Duration) -> Result<ServiceReport, CliError> {
    let began = clock::wall();
    let unit = HaproxyUnit::show();
    let before: BTreeSet<ProcessId> = unit.processes().iter().map(id_of).collect();
    let reloaded = if before.is_empty() { Err(String::new()) } else { systemctl(&["reload", "haproxy"]) };
    if let Err(why) = reloaded {
        let unit = HaproxyUnit::show();
        if !unit.processes().is_empty() && !unit.has_failed {
            return Err(failure(why, began));
        }
        let _ = systemctl(&["reset-failed", "haproxy"]);
        systemctl(&["restart", "haproxy"]).map_err(|why| failure(why, began))?;
    }
    let deadline = Instant::now() + limit;
    while HaproxyUnit::show().processes().iter().all(|process| before.contains(&id_of(process))) {
        if Instant::now() >= deadline {
            return Err(failure(
                "HAProxy has refused the reload: it has started no new process".to_owned(),
                began,
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(report().await)
}

/// Adds HAProxy's own words, which only its journal has.
fn failure(cause: String, since: WallMs) -> CliError {
    let since = Duration::from_millis(since.0).as_secs_f64();
    let options = ["--unit=haproxy", "--output=cat", "--quiet", "--grep=ALERT", JOURNAL_LINES];
    let journal = output_of(Command::new("journalctl").args(options).arg(format!("--since=@{since:.6}")));
    let cause = [cause.as_str()]
        .into_iter()
        .chain(journal.as_deref().unwrap_or_default().lines())
        .collect::<Vec<_>>();
    CliError::new(CliErrorKind::Failed, cause.join(". "), "read journalctl -u haproxy there")
}

fn id_of(process: &HaproxyProcess) -> ProcessId {
    (process.pid, process.started)
}

fn systemctl(arguments: &[&str]) -> Result<String, String> {
    output_of(Command::new("systemctl").args(arguments))
}
