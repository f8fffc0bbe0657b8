//! `vipctl rollout package`. `package.sh` has the steps on a host.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};
use vipctl_common::error::{CliError, CliErrorKind};

use super::cluster::Cluster;
use super::gate::{self, RETRY_PAUSE, START_WAIT, Scope};
use super::host::{Host, Script};
use super::page::State;
use super::status::Member;
use super::{Action, Options, WitnessTurn};

/// The upload takes the longest, on a slow line.
const SCRIPT: Script =
    Script { name: "package.sh", text: include_str!("package.sh"), timeout: Duration::from_mins(10) };

/// A package of a debug build has a quarter of this.
const BYTES_MAX: u64 = 256 << 20;

/// Each format, and the first bytes of its files.
const FORMATS: [(&str, &[u8]); 2] = [("deb", b"!<arch>\ndebian-binary"), ("rpm", b"\xed\xab\xee\xdb")];

/// How long the cluster may refuse the VIP's return. A member that has just started needs a moment to become a good target.
const RETURN_WAIT: Duration = Duration::from_secs(30);

/// How long the routes may take to move. That is enough for 300 routes.
const ROUTES_WAIT: Duration = Duration::from_mins(2);

/// Upgrade vipd from a .deb or an .rpm
///
/// It installs the package, runs vipd --check, and restarts vipd: on the standbys, on the owner, and on a witness last. If the
/// restart has moved the VIP, the VIP returns at once, so that the owner keeps its connections. A vipd that already runs the
/// package's program is not restarted.
#[derive(Args)]
#[command(after_help = "\
Example:
  vipctl rollout package vipd_VERSION_amd64.deb")]
pub(super) struct Arguments {
    /// The package, on this machine
    file: PathBuf,
    #[command(flatten)]
    pub(super) options: Options,
}

pub(super) struct Package {
    content: Vec<u8>,
    format: &'static str,
    /// Known after the check.
    version: String,
}

impl Package {
    pub(super) fn new(arguments: &Arguments) -> Result<Self, CliError> {
        let content = super::read(&arguments.file, BYTES_MAX)?;
        let Some((format, _)) = FORMATS.into_iter().find(|(_, magic)| content.starts_with(magic)) else {
            let cause = format!("{} is neither a .deb nor an .rpm", arguments.file.display());
            let next =
                "name a package. For the archive, take the steps in MAINTENANCE.md, \"Upgrade\", by hand";
            return Err(CliError::new(CliErrorKind::Usage, cause, next));
        };
        Ok(Self { content, format, version: String::new() })
    }
}

impl Action for Package {
    const WITNESS_TURN: WitnessTurn = WitnessTurn::AfterOwner;

    async fn check(&mut self, cluster: &mut Cluster) -> Result<(), CliError> {
        check_majority(cluster)?;
        cluster.page.heading("checking the package on each host");
        let found = cluster.check(&SCRIPT, &["check", self.format], &self.content).await?;
        self.version = found.first().map_or_default(|facts| facts.get("version"));
        cluster.status.members.iter().try_for_each(|member| check_version(member, &self.version))
    }

    fn plan(&self, _: &Host) -> String {
        format!("install vipd {}, and restart it", self.version)
    }

    async fn change(&mut self, cluster: &mut Cluster, host: &Host) -> Result<String, CliError> {
        cluster.page.set(host, State::Unfinished, "it may have the new package, but vipd was not restarted");
        if host.script(&SCRIPT, &["install", self.format], &self.content).await?.is_true("is_running") {
            cluster.page.say("vipd runs this program already, and is not restarted");
            cluster.page.set(host, State::Unfinished, "it runs the new package, but the gate has not passed");
            gate::wait(cluster, host, Scope::All, START_WAIT).await?;
            return Ok(format!("it already ran vipd {}", self.version));
        }
        // The installation may have taken minutes, and a restart is safe only while the others are in service.
        gate::others(cluster, host).await?;
        cluster.look().await?;
        check_majority(cluster)?;
        let was_owner = cluster.status.is_owner(&host.name);
        let mut detail = "it has the new package, and vipd may have been restarted".to_owned();
        if was_owner {
            detail += &format!(". If the VIP has left: {}", host.vipctl_line(&return_words(host)));
        }
        cluster.page.set(host, State::Unfinished, detail);
        host.script(&SCRIPT, &["restart", self.format], &[]).await?;
        gate::wait(cluster, host, Scope::All, START_WAIT).await?;
        cluster.page.say("in service");
        if was_owner {
            return_vip(cluster, host).await?;
        }
        Ok(format!("it runs vipd {}", self.version))
    }
}

/// The gate does not watch a skipped member.
fn check_majority(cluster: &Cluster) -> Result<(), CliError> {
    let Some(name) = cluster.status.missed_voter() else { return Ok(()) };
    let cause = format!("a restart of vipd would cost the majority, because {name} is down");
    Err(CliError::new(CliErrorKind::Refused, cause, format!("bring {name} back, or replace it")))
}

/// Makes `host` the owner again. Otherwise `relay.limit_s` would reset the connections that it has kept.
async fn return_vip(cluster: &mut Cluster, host: &Host) -> Result<(), CliError> {
    let until = Instant::now() + RETURN_WAIT;
    loop {
        cluster.look().await?;
        if cluster.status.is_owner(&host.name) {
            return Ok(());
        }
        match host.vipctl(&return_words(host), ROUTES_WAIT).await {
            Ok(()) => {
                cluster.page.say("the restart has moved the VIP, and the VIP has returned");
                return Ok(());
            }
            Err(error) if error.kind == CliErrorKind::Refused && Instant::now() < until => {
                sleep(RETRY_PAUSE).await
            }
            Err(error) => {
                return Err(CliError { cause: format!("the VIP has not returned to {error}"), ..error });
            }
        }
    }
}

fn return_words(host: &Host) -> [&str; 3] {
    ["transfer-leader", "--to", host.name.as_str()]
}

/// A member works only with its own release and the neighbouring ones, and a downgrade has steps of its own.
fn check_version(member: &Member, version: &str) -> Result<(), CliError> {
    let release = |version: &str| -> Option<(u32, u32)> {
        let mut numbers = version.split('.').map(|number| number.parse().ok());
        Some((numbers.next()??, numbers.next()??))
    };
    let (Some(running), Some(new)) = (release(&member.version), release(version)) else { return Ok(()) };
    let next = if new < running {
        "take the steps in MAINTENANCE.md, \"Downgrade\""
    } else if new.0 == running.0 && new.1 - running.1 > 1 {
        "upgrade one version at a time, or see MAINTENANCE.md, \"Skip a version\""
    } else {
        return Ok(());
    };
    let cause = format!("the package has version {version}, but {} runs {}", member.name, member.version);
    Err(CliError::new(CliErrorKind::Refused, cause, next))
}
