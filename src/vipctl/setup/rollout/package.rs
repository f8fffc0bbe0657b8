//! `vipctl rollout package`. `package.sh` has the steps on a host.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_hosts::host::{Host, QUERY_LIMIT};
use vipctl_hosts::shell::{CommandOutput, HostCommand};
use vipctl_hosts::status::MemberStatus;

use super::cluster::RolloutCluster;
use super::gate::{self, START_WAIT, StatusOnly};
use super::page::HostOutcome;
use super::{RUN_AGAIN, RolloutAction, RolloutOptions, WitnessTurn};

/// How long a step of `package.sh` may take. The upload takes the longest, on a slow line.
const STEP_LIMIT: Duration = Duration::from_mins(10);

/// A package of a debug build has a quarter of this.
const BYTES_MAX: u64 = 256 << 20;

/// Each format, and the first bytes of its files.
const FORMATS: [(&str, &[u8]); 2] = [("deb", b"!<arch>\ndebian-binary"), ("rpm", b"\xed\xab\xee\xdb")];

/// How long the cluster may refuse the VIP's return. A member that has just started needs a moment to become a good target.
const RETURN_WAIT: Duration = Duration::from_secs(30);

const RETURN_PAUSE: Duration = Duration::from_secs(1);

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
pub(super) struct PackageArguments {
    /// The package, on this machine
    file: PathBuf,
    #[command(flatten)]
    pub(super) options: RolloutOptions,
}

impl PackageArguments {
    pub(super) fn action(&self) -> Result<PackageRollout, CliError> {
        let content = read(&self.file, BYTES_MAX)?;
        let Some((format, _)) = FORMATS.into_iter().find(|(_, magic)| content.starts_with(magic)) else {
            let cause = format!("{} is neither a .deb nor an .rpm", self.file.display());
            let next = "name a package. For the archive, take the steps in INSTALL.md, \"Upgrade by hand\"";
            return Err(CliError::new(CliErrorKind::Usage, cause, next));
        };
        Ok(PackageRollout::new(content.into(), format))
    }
}

pub(crate) struct PackageRollout {
    content: Rc<[u8]>,
    format: &'static str,
    /// Known after the check.
    version: String,
}

impl PackageRollout {
    pub(crate) fn new(content: Rc<[u8]>, format: &'static str) -> Self {
        Self { content, format, version: String::new() }
    }

    fn words<'a>(&self, step: &'a str) -> [&'a str; 6] {
        ["sh", "-c", include_str!("package.sh"), "package.sh", step, self.format]
    }
}

impl RolloutAction for PackageRollout {
    const COMMAND: &'static str = "vipctl rollout package";
    const WITNESS_TURN: WitnessTurn = WitnessTurn::AfterOwner;

    async fn check(&mut self, cluster: &mut RolloutCluster) -> Result<(), CliError> {
        gate::check_first_absence(cluster, Self::WITNESS_TURN).await?;
        cluster.page.heading("checking the package on each host");
        let check = HostCommand::query(self.words("check")).with_input(Rc::clone(&self.content));
        for output in join_all(cluster.hosts.iter().map(|host| run_step(host, &check))).await {
            output?.value("version").unwrap_or_default().clone_into(&mut self.version);
        }
        // A silent member shows the version of its last report, which may be that of the package that has broken it.
        let mut running = cluster.status.members.iter().filter(|member| member.is_reachable());
        running.try_for_each(|member| check_version(member, &self.version))
    }

    fn plan(&self, _: &RolloutCluster, _: &Host) -> String {
        format!("install vipd {}, and restart it", self.version)
    }

    async fn change(&mut self, cluster: &mut RolloutCluster, host: &Rc<Host>) -> Result<String, CliError> {
        gate::check_absence(cluster, host).await?;
        cluster.page.set(
            host,
            HostOutcome::Unfinished,
            "it may have the new package, but vipd was not restarted",
        );
        let install = HostCommand::change(format!("install vipd {}", self.version), self.words("install"));
        let installed = run_step(host, &install.with_input(Rc::clone(&self.content)).repeatable()).await?;
        if installed.value("is_running").is_some() {
            cluster.page.say("vipd runs this program already, and is not restarted");
            cluster.page.set(
                host,
                HostOutcome::Unfinished,
                "it runs the new package, but the gate has not passed",
            );
            gate::pass(cluster, Some(host), START_WAIT, &mut StatusOnly).await?;
            return Ok(format!("it already ran vipd {}", self.version));
        }
        // The installation may have taken minutes, in which another member can have failed.
        gate::check_absence(cluster, host).await?;
        let was_serving_owner = cluster.status.is_owner(&host.name) && cluster.member(host)?.is_in_service();
        let mut detail = "it has the new package, and vipd may have been restarted".to_owned();
        if was_serving_owner {
            detail += &format!(". If the VIP has left: {}", host.line(&host.vipctl(&return_words(host))));
        }
        cluster.page.set(host, HostOutcome::Unfinished, detail);
        cluster.changing = Some(host.name.clone());
        run_step(host, &HostCommand::change("restart vipd", self.words("restart"))).await?;
        gate::pass(cluster, Some(host), START_WAIT, &mut StatusOnly).await?;
        cluster.page.say_standing(cluster.member(host)?);
        if was_serving_owner {
            return_vip(cluster, host).await?;
        }
        Ok(format!("it runs vipd {}", self.version))
    }

    async fn finish(&mut self, cluster: &mut RolloutCluster) -> Result<(), CliError> {
        let verify = HostCommand::query(self.words("verify"));
        let outputs = join_all(cluster.hosts.iter().map(|host| run_step(host, &verify))).await;
        outputs.into_iter().try_for_each(|output| output.map(drop))
    }
}

async fn run_step(host: &Host, command: &HostCommand) -> Result<CommandOutput, CliError> {
    let output = host.run(command, STEP_LIMIT).await?;
    if output.is_ok() {
        return Ok(output);
    }
    let cause = output.value("cause").unwrap_or(output.complaint());
    Err(host.error(CliErrorKind::Failed, cause, output.value("next").unwrap_or(RUN_AGAIN)))
}

/// Makes `host` the owner again. Otherwise `relay.limit_s` would reset the connections that it has kept.
async fn return_vip(cluster: &mut RolloutCluster, host: &Host) -> Result<(), CliError> {
    let deadline = Instant::now() + RETURN_WAIT;
    let wait = format!("{}s", ROUTES_WAIT.as_secs());
    let words = host.vipctl(&[&return_words(host)[..], &["--wait", &wait, "-o", "json"]].concat());
    let transfer = HostCommand::change("return the VIP", words);
    while !cluster.status.is_owner(&host.name) {
        match host.run_json::<IgnoredAny>(&transfer, ROUTES_WAIT + QUERY_LIMIT).await {
            Ok(_) => {
                cluster.page.say("the restart has moved the VIP, and the VIP has returned");
                return cluster.look().await;
            }
            Err(error) if error.kind == CliErrorKind::Refused && Instant::now() < deadline => {
                sleep(RETURN_PAUSE).await
            }
            Err(error) => {
                return Err(CliError { cause: format!("the VIP has not returned to {error}"), ..error });
            }
        }
        cluster.look().await?;
    }
    Ok(())
}

fn return_words(host: &Host) -> [&str; 3] {
    ["transfer-leader", "--to", host.name.as_str()]
}

/// A member works only with its own release and the neighbouring ones, and a downgrade has steps of its own.
fn check_version(member: &MemberStatus, version: &str) -> Result<(), CliError> {
    let release = |version: &str| -> Option<(u32, u32)> {
        let mut numbers = version.split('.').map(|number| number.parse().ok());
        Some((numbers.next()??, numbers.next()??))
    };
    let (Some(running), Some(new)) = (release(&member.version), release(version)) else { return Ok(()) };
    let next = if new < running {
        "take the steps in RARE-TASKS.md, \"Downgrade\""
    } else if new.0 == running.0 && new.1 - running.1 > 1 {
        "upgrade one version at a time, or see RARE-TASKS.md, \"Skip a version\""
    } else {
        return Ok(());
    };
    let cause = format!("the package has version {version}, but {} runs {}", member.name, member.version);
    Err(CliError::new(CliErrorKind::Refused, cause, next))
}

fn read(path: &Path, limit: u64) -> Result<Vec<u8>, CliError> {
    let bytes = std::fs::File::open(path).and_then(|file| vipd_config::file::read_at_most(file, limit));
    let why = match bytes {
        Ok(bytes) if !bytes.is_empty() => return Ok(bytes),
        Ok(_) => "it is empty".to_owned(),
        Err(error) => error.to_string(),
    };
    let cause = format!("{} cannot be rolled out: {why}", path.display());
    Err(CliError::new(CliErrorKind::Usage, cause, "name the new file, on this machine"))
}
