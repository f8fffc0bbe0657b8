//! Tells whether HAProxy runs its files. If it refuses them in a reload, the old process goes on, and the next restart fails.

use std::time::{Duration, SystemTime};

use crate::finding::{Finding, Level};
use crate::host::Root;
use vipd_api::haproxy_cfg::{MAY_NOT_START, RELOAD, not_loaded};
use vipd_api::problem::Names;
use vipd_config::HealthConfig;
use vipd_haproxy_cfg::{Digest, Doubt, files};

const CHECK: &str = "haproxy-files";

/// The maximum number of paths in a remedy's command.
const PATHS_MAX: usize = 8;

#[derive(PartialEq, Eq, Debug)]
pub enum Loaded {
    Yes,
    /// This file or directory has changed since the process started.
    No(String),
    /// vipd does not know what HAProxy reads.
    Unknown(Doubt),
    /// No process has said when it started.
    NoProcess,
}

/// What vipd knows of HAProxy's files.
pub struct Inspection {
    pub loaded: Loaded,
    /// `None` unless vipd has read all of them.
    pub digest: Option<Digest>,
}

/// `started` is when the process that answers on the runtime socket has started.
pub fn inspect(root: &Root, health: &HealthConfig, started: Option<SystemTime>) -> Inspection {
    let socket = health.haproxy_socket.as_deref();
    let known = match files::inspect(root, socket) {
        Ok(known) => known,
        Err(doubt) => return Inspection::unknown(doubt, started),
    };
    let digest = known.files.digest;
    // This comes before the doubts, because a broken, empty or deleted file names no socket either.
    if let Some((changed, path)) = known.last_change
        && started.is_some_and(|started| changed > started)
    {
        return Inspection { loaded: Loaded::No(path), digest };
    }
    if !known.files.unread.is_empty() {
        return Inspection::unknown(Doubt::Unread(known.files.unread.clone()), started);
    }
    if socket.is_some() && !known.names_socket {
        return Inspection::unknown(Doubt::OtherSocket, started);
    }
    Inspection { loaded: if started.is_some() { Loaded::Yes } else { Loaded::NoProcess }, digest }
}

impl Inspection {
    fn unknown(doubt: Doubt, started: Option<SystemTime>) -> Self {
        // These doubts suspect another HAProxy. If none answers, the health checks say more.
        let is_moot = started.is_none() && matches!(doubt, Doubt::UnitStopped | Doubt::OtherSocket);
        Self { loaded: if is_moot { Loaded::NoProcess } else { Loaded::Unknown(doubt) }, digest: None }
    }
}

/// Returns the finding that a vipd under its unit would have, if it had the permissions of the calling thread.
pub fn unknown_under_unit(root: &Root) -> Option<Finding> {
    Loaded::Unknown(files::doubt_under_unit(root)?).finding()
}

/// How long vipd's checks and HAProxy's agent checks can take to show that a new process fails. A server counts as
/// checked before its agent has answered, and `spread-checks` can delay that answer beyond one interval.
pub fn detection_time(root: &Root, health: &HealthConfig) -> Duration {
    let agents = files::read_beside(root, health.haproxy_socket.as_deref()).config.agent_interval();
    health.detection_time().max(agents.saturating_mul(2))
}

impl Loaded {
    pub fn finding(&self) -> Option<Finding> {
        match self {
            Self::Yes | Self::NoProcess => None,
            Self::No(path) => Some(Finding::new(Level::Warn, CHECK, not_loaded(path), MAY_NOT_START, RELOAD)),
            Self::Unknown(doubt) => {
                let why = "vipd cannot tell whether HAProxy runs its files, or whether the members have the same, and may miss \
                           wrong bind lines and lacking settings";
                Some(Finding::new(Level::Warn, CHECK, describe(doubt), why, remedy(doubt)))
            }
        }
    }
}

pub fn describe(doubt: &Doubt) -> String {
    match doubt {
        Doubt::Guessed => {
            "vipd does not know which files HAProxy reads, because no haproxy.service starts HAProxy directly with files of this host"
                .to_owned()
        }
        Doubt::UnitStopped => {
            "vipd does not know which files the HAProxy on its socket reads, because haproxy.service is not running".to_owned()
        }
        Doubt::UnitChanged(path) => {
            format!("{path} has changed since haproxy.service started, and a reload keeps the old arguments and variables")
        }
        Doubt::Closed(paths) => format!("vipd has no permission to read {}", Names::of(paths)),
        Doubt::Unread(paths) => format!("vipd has not read {}, which HAProxy is started with", Names::of(paths)),
        Doubt::TooLarge => format!(
            "vipd has not read HAProxy's files, because its limit is {} MiB in {} files",
            files::BYTES_MAX >> 20,
            files::FILES_MAX
        ),
        Doubt::OtherSocket => {
            "the files that vipd has found do not name health.haproxy_socket, so they may be those of another HAProxy".to_owned()
        }
    }
}

pub fn remedy(doubt: &Doubt) -> String {
    const BY_HAND: &str =
        "set health.service_ports, and read in HAProxy's log whether each reload has worked";
    match doubt {
        Doubt::Guessed | Doubt::UnitStopped | Doubt::OtherSocket => format!(
            "let haproxy.service start this HAProxy, with an absolute path after each -f. If you cannot, as with a container, \
             {BY_HAND}"
        ),
        Doubt::UnitChanged(_) => {
            "drain the member, and run systemctl daemon-reload && systemctl restart haproxy".to_owned()
        }
        Doubt::Closed(paths) if paths.iter().any(|path| path == "/home" || path == "/root") => {
            "move HAProxy's files to /etc/haproxy, because vipd's unit hides the home directories".to_owned()
        }
        Doubt::Closed(paths) => {
            let paths = Vec::from_iter(paths.iter().take(PATHS_MAX).map(String::as_str)).join(" ");
            format!(
                "let the group haproxy read that, also in the tool that writes it: chgrp haproxy {paths} && chmod g+rX {paths} && \
                 systemctl reload haproxy"
            )
        }
        Doubt::Unread(_) => {
            "put an ordinary file there, outside /tmp, or correct the path in haproxy.service, without * or %"
                .to_owned()
        }
        Doubt::TooLarge => BY_HAND.to_owned(),
    }
}
