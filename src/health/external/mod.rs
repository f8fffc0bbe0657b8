//! External checks: commands that a checker (`vipctl check`) runs outside vipd (docs/internals/decisions/0057).
//!
//! ```text
//!   checker --socket--> listener --AuthorizedChecker--> ExternalCheckMonitor (one for each check) --Health--+
//!                                                                                                           +--worst--> driver
//!   vipd's own checks ------------------------------------------------------------------------------Health--+
//! ```
//!
//! An external check is an extra requirement for being healthy, and never proves that HAProxy works. If the runtime
//! socket is missing or does not respond, a passing script does not make up for it.

mod listener;
mod monitor;
pub mod protocol;

use std::collections::BTreeMap;

use tokio::sync::{mpsc, watch};

use self::listener::AuthorizedChecker;
use self::monitor::{CheckMonitorHandle, ExternalCheckAssessments};
use super::judge::combine_spreads;
use vipd_config::{ActiveConfig, ExternalCheckConfig, MAX_CHECKS};
use vipd_model::{Health, HealthSummary};
use vipd_runtime::send_if_changed;
use vipd_transport::conn::socket::{UnixSocketError, listen_for_everybody};

/// Starts serving the checkers, and returns a receiver for the member's overall health. That health combines vipd's own
/// checks (`own`) with the external checks. The task applies configuration reloads, and runs until the last receiver is
/// dropped.
///
/// # Errors
/// The checkers' socket cannot be created.
pub fn serve(
    mut config: watch::Receiver<ActiveConfig>,
    mut own: watch::Receiver<HealthSummary>,
) -> Result<watch::Receiver<HealthSummary>, UnixSocketError> {
    let Some(path) = config.borrow().config.check_socket() else { return Ok(own) };
    let (admitted, mut checkers) = mpsc::channel(MAX_CHECKS);
    let listener = tokio::spawn(listener::run(listen_for_everybody(&path)?, config.clone(), admitted));
    let (assessments_tx, mut assessments) = watch::channel(ExternalCheckAssessments::new());
    let mut monitors =
        ExternalCheckMonitors { handles: BTreeMap::new(), assessments: assessments_tx, own: own.clone() };
    monitors.configure(&config.borrow_and_update().config.health.checks);
    let (tx, rx) = watch::channel(together(&own.borrow_and_update(), &assessments.borrow_and_update()));
    tokio::spawn(async move {
        loop {
            tokio::select! {
                // Apply a new configuration before attaching a checker, because the checker may be connecting for a
                // check that the reload has just added.
                biased;
                () = tx.closed() => return listener.abort(),
                Ok(()) = own.changed() => {}
                Ok(()) = assessments.changed() => {}
                Ok(()) = config.changed() => monitors.configure(&config.borrow_and_update().config.health.checks),
                Some(checker) = checkers.recv() => monitors.attach(checker),
            }
            let health = together(&own.borrow_and_update(), &assessments.borrow_and_update());
            send_if_changed(&tx, health);
        }
    });
    Ok(rx)
}

pub(super) fn together(own: &HealthSummary, external: &ExternalCheckAssessments) -> HealthSummary {
    let failing = std::iter::once(own).chain(external.values()).filter(|check| check.health.is_unhealthy());
    let spread = combine_spreads(failing.map(|check| check.spread), own.proxies_down.as_ref());
    let is_external_failing = external.values().any(|check| check.health.is_unhealthy());
    HealthSummary {
        health: worst(&own.health, external),
        spread,
        has_only_lost_socket: own.has_only_lost_socket && !is_external_failing,
        ..own.clone()
    }
}

/// Combines the results of all checks. The member is unhealthy if any check has failed, and healthy only if every
/// external check has passed.
fn worst(own: &Health, external: &ExternalCheckAssessments) -> Health {
    let all = || std::iter::once(own).chain(external.values().map(|check| &check.health));
    let failures: Vec<&str> = all()
        .filter_map(|health| if let Health::Unhealthy(why) = health { Some(&**why) } else { None })
        .collect();
    if !failures.is_empty() {
        return Health::Unhealthy(failures.join("; "));
    }
    match all().find(|health| !matches!(health, Health::Healthy | Health::NotChecked)) {
        Some(doubt) => doubt.clone(),
        None if external.is_empty() => own.clone(),
        None => Health::Healthy,
    }
}

/// The monitors of the configured checks. Monitors survive a reload, so each check keeps its assessment and its checker.
struct ExternalCheckMonitors {
    handles: BTreeMap<String, CheckMonitorHandle>,
    assessments: watch::Sender<ExternalCheckAssessments>,
    own: watch::Receiver<HealthSummary>,
}

impl ExternalCheckMonitors {
    fn configure(&mut self, checks: &[ExternalCheckConfig]) {
        self.handles.retain(|name, _| checks.iter().any(|check| check.name == *name));
        self.assessments.send_modify(|all| all.retain(|name, _| self.handles.contains_key(name)));
        for check in checks {
            self.handles
                .entry(check.name.clone())
                .and_modify(|monitor| monitor.configure(check))
                .or_insert_with(|| {
                    CheckMonitorHandle::spawn(check.clone(), self.assessments.clone(), self.own.clone())
                });
        }
    }

    /// Passes the checker to its monitor. If the check has been removed meanwhile, the checker is disconnected, and
    /// learns why when it reconnects.
    fn attach(&self, checker: AuthorizedChecker) {
        if let Some(monitor) = self.handles.get(&checker.name) {
            monitor.attach(checker);
        }
    }
}
