//! Tells whether HAProxy runs its files. If it refuses them in a reload, the old process goes on, and the next restart fails.

use std::time::{Duration, SystemTime};

use crate::finding::{Finding, Level};
use crate::host::Root;
use vipd_api::advice::{REFUSED_FILE, not_loaded};
use vipd_config::HealthConfig;
use vipd_haproxy_cfg::files;

#[derive(PartialEq, Eq, Debug)]
pub enum Loaded {
    Yes,
    /// This file or directory has changed since the process started.
    No(String),
    /// vipd does not find the files, as when HAProxy runs in a container.
    Unknown,
}

/// `started` is when the process that answers on the runtime socket has started.
pub fn loaded(root: &Root, health: &HealthConfig, started: SystemTime) -> Loaded {
    match files::last_change(root, health.haproxy_socket.as_deref()) {
        Some((changed, path)) if changed > started => Loaded::No(path),
        Some(_) => Loaded::Yes,
        None => Loaded::Unknown,
    }
}

/// How long vipd's checks and HAProxy's agent checks can take to show that a new process fails. A server counts as
/// checked before its agent has answered, and `spread-checks` can delay that answer beyond one interval.
pub fn detection_time(root: &Root, health: &HealthConfig) -> Duration {
    let agents = files::read_beside(root, health.haproxy_socket.as_deref()).config.agent_interval();
    health.detection_time().max(agents.saturating_mul(2))
}

impl Loaded {
    pub fn finding(&self) -> Option<Finding> {
        let Self::No(path) = self else { return None };
        let why = "if HAProxy has refused the file in a reload, it will not start again";
        let mend = format!(
            "systemctl reload haproxy, unless a tool has applied the change at run time. Then {REFUSED_FILE}"
        );
        Some(Finding::new(Level::Warn, "haproxy-files", not_loaded(path), why, mend))
    }
}
