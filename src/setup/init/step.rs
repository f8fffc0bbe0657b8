//! One command line that the operator has to run.

use std::fmt::Display;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use vipd_config::bundle::Host;
use vipd_model::Name;

/// One step of a rollout. A `via` field holds the address of the member on which `vipctl` is run.
///
/// `init` cannot ask the cluster for its members. So a step also works if the old member has left the cluster already, as
/// it has after a recovery or an interrupted rollout.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    /// A dry run of the installation on these hosts. It fails if a bundle would undo an edit or another rollout.
    Preview(Vec<Host>),
    Prepare,
    Install(Host, Replace),
    AwaitGroup {
        via: Ipv4Addr,
    },
    /// Installs the host `new` and makes it a voter. If `old` is set, `new` replaces that member.
    Join {
        via: Ipv4Addr,
        new: Host,
        port: u16,
        old: Option<Host>,
    },
    Drain {
        via: Ipv4Addr,
        old: Host,
    },
    Remove {
        via: Ipv4Addr,
        old: Host,
    },
    Prune,
}

/// What an installation may overwrite.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Replace {
    Nothing,
    Certificate,
    All,
}

impl Replace {
    pub(super) fn options(self) -> &'static str {
        match self {
            Self::Nothing => "",
            Self::Certificate => " --replace",
            Self::All => " --replace-all --wait 2m",
        }
    }
}

/// The options of an installation that only shows what would change.
pub(super) const DRY_RUN: &str = " --replace-all --dry-run";

impl Step {
    pub(super) fn runs_script(&self) -> bool {
        matches!(self, Self::Prepare | Self::Prune)
    }

    /// Returns the member that joins the cluster in this step.
    pub(super) fn joiner(&self) -> Option<Name> {
        let Self::Join { new, .. } = self else { return None };
        Some(new.name.clone())
    }

    pub(super) fn via(&self) -> Option<Ipv4Addr> {
        match self {
            Self::AwaitGroup { via }
            | Self::Join { via, .. }
            | Self::Drain { via, .. }
            | Self::Remove { via, .. } => Some(*via),
            Self::Preview(_) | Self::Prepare | Self::Install(..) | Self::Prune => None,
        }
    }

    /// Returns the member that leaves the cluster in this step, unless its successor has the same name.
    pub(super) fn leaver(&self) -> Option<&Host> {
        match self {
            Self::Remove { old, .. } => Some(old),
            Self::Join { new, old: Some(old), .. } if old.name != new.name => Some(old),
            _ => None,
        }
    }

    /// Returns true if this step from an earlier run is still required, or false if the steps in `next` supersede it.
    pub(super) fn is_needed_besides(&self, next: &[Self]) -> bool {
        match self {
            Self::Join { new, .. } => !next.iter().any(|step| step.removes(new)),
            Self::Drain { .. } | Self::Remove { .. } => true,
            Self::Install(host, _) => !next.iter().any(|step| step.concerns(host)),
            Self::Preview(_) | Self::Prepare | Self::AwaitGroup { .. } | Self::Prune => false,
        }
    }

    /// Returns what is left of this step if `next` supersedes it. A member has to leave even if its successor never joins.
    pub(super) fn remainder(&self, next: &[Self]) -> Option<Self> {
        let old = self.leaver()?;
        let returns = next.iter().filter_map(Self::joiner).any(|name| name == old.name);
        if returns { None } else { Some(Self::Remove { via: self.via()?, old: old.clone() }) }
    }

    /// Returns true if this step installs or removes `member`.
    fn concerns(&self, member: &Host) -> bool {
        matches!(self, Self::Install(host, _) if host.name == member.name) || self.removes(member)
    }

    /// Returns true if this step removes or replaces `member`.
    pub(super) fn removes(&self, member: &Host) -> bool {
        matches!(self, Self::Remove { old, .. } | Self::Join { old: Some(old), .. } if old.name == member.name)
    }

    /// Returns the shell command for this step. `dir` is the cluster's directory, quoted for a shell.
    pub(super) fn command(&self, dir: &str) -> String {
        let command = match self {
            Self::Preview(hosts) => {
                Vec::from_iter(hosts.iter().map(|host| install(host, DRY_RUN, dir))).join(" && ")
            }
            Self::Prepare => format!("sh {dir}/aws.sh"),
            Self::Install(host, replace) => install(host, replace.options(), dir),
            Self::AwaitGroup { via } => await_all(via),
            Self::Join { via, new, port, old } => {
                format!("{} && {}", install(new, " --replace-all", dir), admit(via, new, *port, old.as_ref()))
            }
            Self::Drain { via, old } => format!("{}    # unless it is dead", drain(via, old)),
            Self::Remove { via, old } => remove(via, old),
            Self::Prune => format!("sh {dir}/aws.sh --prune"),
        };
        match self.leaver() {
            Some(old) => format!("{command} && {}", stop(old)),
            None => command,
        }
    }
}

pub(super) fn install(host: &Host, options: &str, dir: &str) -> String {
    install_at(host.address, &host.name, options, dir)
}

pub(super) fn install_at(address: impl Display, name: impl Display, options: &str, dir: &str) -> String {
    format!("{} install{options} - < {dir}/{name}.bundle", vipctl(address))
}

pub(super) fn admit(via: impl Display, new: &Host, port: u16, old: Option<&Host>) -> String {
    let (ask, name) = (vipctl(via), &new.name);
    let peer = format!("--peer {}:{port}{}", new.address, if new.is_witness { " --witness" } else { "" });
    match old {
        None => format!("{ask} member add {name} {peer} && {ask} member promote {name}"),
        Some(old) if old.name == *name => format!("{ask} member replace {name} {peer} --or-add"),
        Some(old) => format!("{ask} member replace {} {name} {peer} --or-add", old.name),
    }
}

pub(super) fn await_all(via: impl Display) -> String {
    format!("{} in-service --all --wait 2m", vipctl(via))
}

pub(super) fn drain(via: impl Display, old: &Host) -> String {
    format!("{} drain {} --until-idle --if-present", vipctl(via), old.name)
}

pub(super) fn undrain(via: impl Display, host: &Host) -> String {
    format!("{} undrain {}", vipctl(via), host.name)
}

pub(super) fn remove(via: impl Display, old: &Host) -> String {
    format!("{} member remove {} --if-present", vipctl(via), old.name)
}

/// Returns the command that stops vipd on a removed member. The command succeeds even if the host is unreachable,
/// because it is harmless to leave a removed member running.
pub(super) fn stop(Host { name, address, .. }: &Host) -> String {
    format!("(ssh {address} sudo systemctl disable --now vipd || echo stop {name} if it still runs)")
}

fn vipctl(address: impl Display) -> String {
    format!("ssh {address} sudo vipctl")
}
