//! One step of a change, and the command that takes it.

use std::fmt;
use std::net::Ipv4Addr;

use vipctl_hosts::status::MemberStatus;
use vipd_config::bundle::BlueprintHost;
use vipd_model::Name;

use super::state::{ClusterObservation, WantedCluster};
use crate::init::departures::HostDeparture;

/// How long a member may take to get into service. HAProxy's first checks of slow servers take the longest.
const SERVICE_WAIT: &str = "2m";

/// How long the members may take to form a cluster, or to elect a leader.
const VOTE_WAIT: &str = "30s";

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ApplyStep {
    Renew(Name),
    Prepare,
    Install(BlueprintHost),
    /// The same command, for a host that lacks only the revocation list.
    InstallList(BlueprintHost),
    AwaitVote(BlueprintHost),
    Await(BlueprintHost),
    HandOver(Name),
    Add(BlueprintHost),
    Promote(Name),
    /// The host takes the place of the silent member with its name.
    Replace(BlueprintHost),
    Drain(Name),
    Undrain(Name),
    Remove(Name),
    Stop(HostDeparture),
    Prune,
}

pub(crate) enum StepAction {
    Renew(Name),
    /// `aws.sh`, with this option.
    Aws(Option<&'static str>),
    Ssh(HostCall),
}

/// A command on a host.
pub(crate) struct HostCall {
    pub address: Ipv4Addr,
    pub words: Vec<String>,
    /// The member whose bundle is the standard input.
    pub bundle: Option<Name>,
}

impl HostCall {
    /// No word of `line` may contain a space. Names and addresses have none.
    pub(crate) fn new(address: Ipv4Addr, line: &str) -> Self {
        Self { address, words: line.split_whitespace().map(str::to_owned).collect(), bundle: None }
    }

    pub(crate) fn install(host: &BlueprintHost, options: &str) -> Self {
        Self {
            bundle: Some(host.name.clone()),
            ..Self::new(host.address, &format!("vipctl install {options} -"))
        }
    }

    pub(crate) fn stop(address: Ipv4Addr) -> Self {
        Self::new(address, "systemctl disable --now vipd")
    }
}

impl ApplyStep {
    /// How often one run may take this step. A second attempt is needed if a member has not heard the news yet.
    pub(crate) fn attempts(&self) -> usize {
        match self {
            Self::Await(_) | Self::AwaitVote(_) => 5,
            Self::Install(_) | Self::InstallList(_) | Self::HandOver(_) => 3,
            _ => 1,
        }
    }

    /// Returns the host whose files or bundle the step changes.
    pub(crate) fn changed_host(&self) -> Option<&Name> {
        match self {
            Self::Install(host) | Self::InstallList(host) => Some(&host.name),
            Self::Renew(name) => Some(name),
            _ => None,
        }
    }

    /// Returns true for a step that mostly waits. A later run need not wait for its end.
    pub(crate) fn only_waits(&self) -> bool {
        matches!(self, Self::Await(_) | Self::AwaitVote(_) | Self::Drain(_))
    }

    /// Returns true if an installation also waits: before a restart until that is safe, and afterwards until the member is in
    /// service. A list must not wait for a member that was out of service before.
    pub(crate) fn waits(&self, seen: &ClusterObservation) -> bool {
        match self {
            Self::Install(host) => seen.member(host).is_some_and(MemberStatus::votes),
            Self::InstallList(host) => seen.member(host).is_some_and(MemberStatus::is_in_service),
            _ => false,
        }
    }

    pub(crate) fn action(&self, wanted: &WantedCluster, seen: &ClusterObservation) -> StepAction {
        let via = seen.view().map_or(Ipv4Addr::UNSPECIFIED, |view| view.via);
        let order = |words: String| HostCall::new(via, &format!("vipctl {words}"));
        let newcomer = |host: &BlueprintHost| {
            let role = if host.is_witness { "--witness" } else { "" };
            format!("{} --peer {}:{} {role}", host.name, host.address, wanted.peer_port)
        };
        StepAction::Ssh(match self {
            Self::Renew(name) => return StepAction::Renew(name.clone()),
            Self::Prepare => return StepAction::Aws(None),
            Self::Prune => return StepAction::Aws(Some("--prune")),
            Self::Install(host) | Self::InstallList(host) => {
                let keeps = seen.files(host).is_some_and(|files| files.keep_configuration);
                let replace = if keeps { "--replace" } else { "--replace-all" };
                let wait = if self.waits(seen) { format!("--wait {SERVICE_WAIT}") } else { String::new() };
                HostCall::install(host, &format!("{replace} {wait}"))
            }
            Self::AwaitVote(host) => {
                HostCall::new(host.address, &format!("vipctl in-service --votes --wait {VOTE_WAIT}"))
            }
            Self::Await(host) => {
                HostCall::new(host.address, &format!("vipctl in-service --wait {SERVICE_WAIT}"))
            }
            Self::HandOver(name) => order(format!("transfer-leader --to {name}")),
            Self::Add(host) => order(format!("member add {}", newcomer(host))),
            Self::Promote(name) => order(format!("member promote {name}")),
            Self::Replace(host) => order(format!("member replace {}", newcomer(host))),
            Self::Drain(name) => order(format!("drain {name} --until-idle")),
            Self::Undrain(name) => order(format!("undrain {name}")),
            Self::Remove(name) => order(format!("member remove {name}")),
            Self::Stop(former) => HostCall::stop(former.address),
        })
    }
}

impl fmt::Display for ApplyStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Renew(name) => write!(f, "issue a key for {name}, because this copy lacks the newest one"),
            Self::Prepare => write!(f, "prepare AWS"),
            Self::Install(host) => write!(f, "install {}", host.name),
            Self::InstallList(host) => write!(f, "install the revocation list on {}", host.name),
            Self::AwaitVote(_) => write!(f, "wait for a majority"),
            Self::Await(host) => write!(f, "wait until {} is in service", host.name),
            Self::HandOver(name) => write!(f, "hand over to {name}, because the owner leaves"),
            Self::Add(host) => write!(f, "add {}", host.name),
            Self::Promote(name) => write!(f, "let {name} vote"),
            Self::Replace(host) => write!(f, "let {} join at {}", host.name, host.address),
            Self::Drain(name) => write!(f, "drain {name}"),
            Self::Undrain(name) => write!(f, "undrain {name}, which stays after all"),
            Self::Remove(name) => write!(f, "remove {name}"),
            Self::Stop(former) => write!(f, "stop vipd on {} at {}", former.name, former.address),
            Self::Prune => write!(f, "remove from AWS what is no longer needed"),
        }
    }
}
