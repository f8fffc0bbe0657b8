//! Tells whether HAProxy runs its files. If it refuses them in a reload, the old process goes on, and the next restart fails.

use std::time::{Duration, SystemTime};

use crate::finding::{DoctorFinding, FindingLevel};
use crate::host::FilesystemRoot;
use vipd_api::haproxy_cfg::{MAY_NOT_START, RELOAD, not_loaded};
use vipd_api::problem::NameList;
use vipd_config::HealthConfig;
use vipd_haproxy_cfg::{HaproxyCfgDigest, HaproxyCfgUncertainty, files};

const CHECK: &str = "haproxy-files";

/// The maximum number of paths in a remedy's command.
const PATHS_MAX: usize = 8;

#[derive(PartialEq, Eq, Debug)]
pub enum CfgLoadState {
    Yes,
    /// This file or directory has changed since the process started.
    No(String),
    /// vipd does not know what HAProxy reads.
    Unknown(HaproxyCfgUncertainty),
    /// No process has said when it started.
    NoProcess,
}

/// What vipd knows of HAProxy's files.
pub struct HaproxyCfgInspection {
    pub loaded: CfgLoadState,
    /// `None` unless vipd has read all of them.
    pub digest: Option<HaproxyCfgDigest>,
}

/// `started` is when the process that answers on the runtime socket has started.
pub fn inspect(
    root: &FilesystemRoot,
    health: &HealthConfig,
    started: Option<SystemTime>,
) -> HaproxyCfgInspection {
    let socket = health.haproxy_socket.as_deref();
    let known = match files::inspect(root, socket) {
        Ok(known) => known,
        Err(doubt) => return HaproxyCfgInspection::unknown(doubt, started),
    };
    let digest = known.files.digest;
    // This comes before the doubts, because a broken, empty or deleted file names no socket either.
    if let Some((changed, path)) = known.last_change
        && started.is_some_and(|started| changed > started)
    {
        return HaproxyCfgInspection { loaded: CfgLoadState::No(path), digest };
    }
    if !known.files.unread.is_empty() {
        return HaproxyCfgInspection::unknown(
            HaproxyCfgUncertainty::Unread(known.files.unread.clone()),
            started,
        );
    }
    if socket.is_some() && !known.names_socket {
        return HaproxyCfgInspection::unknown(HaproxyCfgUncertainty::OtherSocket, started);
    }
    HaproxyCfgInspection {
        loaded: if started.is_some() { CfgLoadState::Yes } else { CfgLoadState::NoProcess },
        digest,
    }
}

impl HaproxyCfgInspection {
    fn unknown(doubt: HaproxyCfgUncertainty, started: Option<SystemTime>) -> Self {
        // These doubts suspect another HAProxy. If none answers, the health checks say more.
        let is_moot = started.is_none()
            && matches!(doubt, HaproxyCfgUncertainty::UnitStopped | HaproxyCfgUncertainty::OtherSocket);
        Self {
            loaded: if is_moot { CfgLoadState::NoProcess } else { CfgLoadState::Unknown(doubt) },
            digest: None,
        }
    }
}

/// Returns the finding that a vipd under its unit would have, if it had the permissions of the calling thread.
pub fn unknown_under_unit(root: &FilesystemRoot) -> Option<DoctorFinding> {
    CfgLoadState::Unknown(files::doubt_under_unit(root)?).finding()
}

/// How long vipd's checks and HAProxy's agent checks can take to show that a new process fails. A server counts as
/// checked before its agent has answered, and `spread-checks` can delay that answer beyond one interval.
pub fn detection_time(root: &FilesystemRoot, health: &HealthConfig) -> Duration {
    let agents = files::read_beside(root, health.haproxy_socket.as_deref()).config.agent_interval();
    health.detection_time().max(agents.saturating_mul(2))
}

impl CfgLoadState {
    pub fn finding(&self) -> Option<DoctorFinding> {
        match self {
            Self::Yes | Self::NoProcess => None,
            Self::No(path) => {
                Some(DoctorFinding::new(FindingLevel::Warn, CHECK, not_loaded(path), MAY_NOT_START, RELOAD))
            }
            Self::Unknown(doubt) => {
                let why = "vipd cannot tell whether HAProxy runs its files, or whether the members have the same, and may miss \
                           wrong bind lines and lacking settings";
                Some(DoctorFinding::new(FindingLevel::Warn, CHECK, describe(doubt), why, remedy(doubt)))
            }
        }
    }
}

pub fn describe(doubt: &HaproxyCfgUncertainty) -> String {
    match doubt {
        HaproxyCfgUncertainty::Guessed => {
            "vipd does not know which files HAProxy reads, because no haproxy.service starts HAProxy directly with files of this host"
                .to_owned()
        }
        HaproxyCfgUncertainty::UnitStopped => {
            "vipd does not know which files the HAProxy on its socket reads, because haproxy.service is not running".to_owned()
        }
        HaproxyCfgUncertainty::UnitChanged(path) => {
            format!("{path} has changed since haproxy.service started, and a reload keeps the old arguments and variables")
        }
        HaproxyCfgUncertainty::Closed(paths) => format!("vipd has no permission to read {}", NameList::of(paths)),
        HaproxyCfgUncertainty::Unread(paths) => format!("vipd has not read {}, which HAProxy is started with", NameList::of(paths)),
        HaproxyCfgUncertainty::TooLarge => format!(
            "vipd has not read HAProxy's files, because its limit is {} MiB in {} files",
            files::BYTES_MAX >> 20,
            files::FILES_MAX
        ),
        HaproxyCfgUncertainty::OtherSocket => {
            "the files that vipd has found do not name health.haproxy_socket, so they may be those of another HAProxy".to_owned()
        }
    }
}

pub fn remedy(doubt: &HaproxyCfgUncertainty) -> String {
    const BY_HAND: &str =
        "set health.service_ports, and read in HAProxy's log whether each reload has worked";
    match doubt {
        HaproxyCfgUncertainty::Guessed
        | HaproxyCfgUncertainty::UnitStopped
        | HaproxyCfgUncertainty::OtherSocket => format!(
            "let haproxy.service start this HAProxy, with an absolute path after each -f. If you cannot, as with a container, \
             {BY_HAND}"
        ),
        HaproxyCfgUncertainty::UnitChanged(_) => {
            "drain the member, and run systemctl daemon-reload && systemctl restart haproxy".to_owned()
        }
        HaproxyCfgUncertainty::Closed(paths)
            if paths.iter().any(|path| path == "/home" || path == "/root") =>
        {
            "move HAProxy's files to /etc/haproxy, because vipd's unit hides the home directories".to_owned()
        }
        HaproxyCfgUncertainty::Closed(paths) => {
            let paths: Vec<_> = paths.iter().take(PATHS_MAX).map(String::as_str).collect();
            let paths = paths.join(" ");
            format!(
                "let the group haproxy read that, also in the tool that writes it: chgrp haproxy {paths} && chmod g+rX {paths} && \
                 systemctl reload haproxy"
            )
        }
        HaproxyCfgUncertainty::Unread(_) => {
            "put an ordinary file there, outside /tmp, or correct the path in haproxy.service, without * or %"
                .to_owned()
        }
        HaproxyCfgUncertainty::TooLarge => BY_HAND.to_owned(),
    }
}
