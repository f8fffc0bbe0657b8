//! `vipctl rollout run`

use std::rc::Rc;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render;
use vipctl_common::shell::in_shell;
use vipctl_hosts::host::Host;
use vipctl_hosts::shell::{HostCommand, ShellError};

use super::cluster::RolloutCluster;
use super::drains::{self, ClusterHistory};
use super::gate::{self, RELOAD_WAIT, START_WAIT, StatusOnly};
use super::page::HostOutcome;
use super::{RUN_AGAIN, RolloutAction, RolloutOptions, WitnessTurn};

/// How long a host may be away. A bare-metal instance needs more than ten minutes for a reboot.
const ABSENCE_LIMIT: Duration = Duration::from_mins(20);

/// The pause between two looks at a host that is away. `ufw limit ssh` rejects a sixth login within 30 seconds.
const ABSENCE_POLL_INTERVAL: Duration = Duration::from_secs(7);

/// A shell adds this to the number of the signal that has terminated a command.
const SIGNAL_BASE: i32 = 128;

/// Run a command as root on each host, such as a reboot or a restart of HAProxy
///
/// The command may take its host away, so each turn needs a majority without that member, and another one that can serve its
/// clients. After the command, it waits until the host is back and in service. The command runs on a witness too, and a second
/// rollout runs it on every host again. Use --skip for those that are done.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl rollout run 'systemctl reboot'
  vipctl rollout run --drain -- systemctl restart haproxy")]
pub(super) struct CommandArguments {
    /// A line for the host's sh, in quotes
    #[arg(value_name = "COMMAND", required_unless_present = "words", conflicts_with = "words")]
    line: Option<String>,
    /// The command as several words, which are passed on as they are
    #[arg(value_name = "WORD", last = true)]
    words: Vec<String>,
    /// Drain each member until it is idle, and undrain it afterwards. A member that you have drained before stays drained
    #[arg(long)]
    drain: bool,
    #[command(flatten)]
    pub(super) options: RolloutOptions,
}

impl CommandArguments {
    pub(super) fn action(&self) -> Result<CommandRollout, CliError> {
        let line = match (&self.line, self.words.as_slice()) {
            (Some(line), _) | (None, [line]) => line.clone(),
            (None, words) => in_shell(words),
        };
        if line.trim().is_empty() {
            let next = "name one, as in vipctl rollout run 'systemctl reboot'";
            return Err(CliError::new(CliErrorKind::Usage, "the command is empty", next));
        }
        Ok(CommandRollout { line, drains: self.drain })
    }
}

pub(crate) struct CommandRollout {
    pub line: String,
    pub drains: bool,
}

/// How the command has ended, unless it has clearly failed.
enum CommandEnd {
    Succeeded,
    /// A shutdown has this effect too, so it is a failure only if the host does not reboot.
    CutOff(String),
}

impl RolloutAction for CommandRollout {
    const COMMAND: &'static str = "vipctl rollout run";
    const WITNESS_TURN: WitnessTurn = WitnessTurn::BeforeOwner;

    async fn check(&mut self, cluster: &mut RolloutCluster) -> Result<(), CliError> {
        refuse_pending_shutdown(cluster)?;
        gate::check_first_absence(cluster, Self::WITNESS_TURN).await
    }

    async fn prepare(&mut self, cluster: &mut RolloutCluster) -> Result<(), CliError> {
        refuse_pending_shutdown(cluster)
    }

    fn plan(&self, cluster: &RolloutCluster, host: &Host) -> String {
        let drain = if self.drains_member_of(cluster, host) { "drain it, and " } else { "" };
        format!("{drain}run {}", self.line)
    }

    async fn change(&mut self, cluster: &mut RolloutCluster, host: &Rc<Host>) -> Result<String, CliError> {
        gate::check_absence(cluster, host).await?;
        let history = ClusterHistory::read(cluster).await;
        let stays_drained = cluster.member(host)?.drained && !drains::is_by_rollout(cluster, host, &history);
        let drains = self.drains_member_of(cluster, host);
        let ends_drain = !stays_drained && (drains || cluster.member(host)?.drained);
        let drain_note = if ends_drain {
            format!(". To end its drain: {}", host.line(&host.vipctl(&["undrain", host.name.as_str()])))
        } else {
            String::new()
        };
        drains::mark(cluster, host, ends_drain).await?;
        if drains {
            drain(cluster, host, &drain_note).await?;
        }
        let has_rebooted = self.run_and_wait(cluster, host, &drain_note).await?;
        if ends_drain {
            drains::undrain(cluster, host).await?;
            cluster.look().await?;
        }
        tell_resets(cluster, host, &history).await;
        let result = if has_rebooted { "it has rebooted" } else { "the command has succeeded" };
        Ok(if stays_drained {
            format!("{result}; it was drained before, and stays drained")
        } else {
            result.to_owned()
        })
    }
}

impl CommandRollout {
    /// A member whose vipd does not answer has lost its clients already.
    fn drains_member_of(&self, cluster: &RolloutCluster, host: &Host) -> bool {
        self.drains && cluster.member(host).is_ok_and(|member| !member.witness && member.is_reachable())
    }

    /// Returns true if the host has rebooted.
    async fn run_and_wait(
        &self,
        cluster: &mut RolloutCluster,
        host: &Host,
        drain_note: &str,
    ) -> Result<bool, CliError> {
        let boot_id = host.describe().await?.boot_id;
        let set_state = |cluster: &mut RolloutCluster, state: &str| {
            cluster.page.set(host, HostOutcome::Unfinished, format!("the command {state}{drain_note}"));
        };
        cluster.changing = Some(host.name.clone());
        set_state(cluster, "has begun, and may still run");
        let end = self.execute(cluster, host).await.inspect_err(|_| set_state(cluster, "has failed"))?;
        set_state(cluster, "has run, but the gate has not passed");
        let has_rebooted = await_service(cluster, host, &boot_id).await?;
        if let (CommandEnd::CutOff(why), false) = (end, has_rebooted) {
            let cause = format!("the result of the command is unknown, and the host has not rebooted: {why}");
            return Err(host.error(
                CliErrorKind::Failed,
                cause,
                "check that host, and run the command again",
            ));
        }
        cluster.page.say_standing(cluster.member(host)?);
        Ok(has_rebooted)
    }

    async fn execute(&self, cluster: &RolloutCluster, host: &Host) -> Result<CommandEnd, CliError> {
        let command = HostCommand::change(&self.line, ["sh", "-c", "--", &self.line]).aloud();
        let output = match host.try_run(&command, Duration::MAX).await {
            Ok(output) => output,
            Err(why @ ShellError::Lost(_)) => return Ok(CommandEnd::CutOff(why.to_string())),
            Err(why) => return Err(host.shell_error(&why)),
        };
        output.stdout.lines().for_each(|line| cluster.page.say(line));
        match output.code {
            0 => Ok(CommandEnd::Succeeded),
            code @ ..=SIGNAL_BASE => Err(host.error(
                CliErrorKind::Failed,
                format!("the command has exited with {code}"),
                RUN_AGAIN,
            )),
            _ => Ok(CommandEnd::CutOff("a signal has terminated it".to_owned())),
        }
    }
}

/// A pending shutdown could take a second host down, and the rollout would take it for the command's.
fn refuse_pending_shutdown(cluster: &RolloutCluster) -> Result<(), CliError> {
    let Some((name, _)) = cluster.descriptions.iter().find(|(_, host)| host.shutdown.is_some()) else {
        return Ok(());
    };
    let next = "wait until that host is back, or cancel the shutdown with shutdown -c there";
    Err(CliError::new(CliErrorKind::Refused, format!("{name}: a shutdown is pending"), next))
}

async fn drain(cluster: &mut RolloutCluster, host: &Host, drain_note: &str) -> Result<(), CliError> {
    let was_drained = cluster.member(host)?.drained;
    cluster.page.set(host, HostOutcome::Unfinished, format!("the command has not run{drain_note}"));
    let mut result = drains::drain(host).await;
    if result.is_ok() {
        // The drain may have taken minutes, in which another member can have failed.
        result = gate::check_absence(cluster, host).await;
    }
    if result.is_err() && (was_drained || drains::undrain(cluster, host).await.is_ok()) {
        cluster.page.set(host, HostOutcome::Unchanged, "the drain has failed");
    }
    result
}

/// Waits until the gate has passed, and the host is not about to shut down. Returns true if the host has rebooted.
async fn await_service(
    cluster: &mut RolloutCluster,
    host: &Host,
    first_boot: &str,
) -> Result<bool, CliError> {
    let deadline = Instant::now() + ABSENCE_LIMIT;
    let baseline = cluster.baseline.clone();
    let mut boot = await_host(cluster, host, deadline).await?;
    loop {
        let limit = if boot == first_boot { RELOAD_WAIT } else { START_WAIT };
        let verdict = gate::pass(cluster, Some(host), limit, &mut StatusOnly).await;
        // The command may have asked for a reboot that has begun only now.
        let now = await_host(cluster, host, deadline).await?;
        if now == boot {
            return verdict.map(|()| boot != first_boot);
        }
        if Instant::now() >= deadline {
            return Err(host.error(CliErrorKind::Failed, "the host keeps rebooting", "read its console"));
        }
        cluster.baseline.clone_from(&baseline);
        boot = now;
    }
}

/// Waits until the host answers, has ended the command, and is not about to shut down. Returns the id of its boot.
async fn await_host(
    cluster: &mut RolloutCluster,
    host: &Host,
    deadline: Instant,
) -> Result<String, CliError> {
    let began = Instant::now();
    loop {
        let why = match host.describe().await {
            Ok(found) if found.shutdown.is_some() => format!("{}: the host is about to shut down", host.name),
            Ok(found) if found.is_busy => format!("{}: the command is still running", host.name),
            Ok(found) => return Ok(found.boot_id),
            Err(error) => error.cause,
        };
        host.check_fence()?;
        if Instant::now() >= deadline {
            let cause =
                format!("the host is not back after {} minutes ({why})", ABSENCE_LIMIT.as_secs() / 60);
            return Err(host.error(CliErrorKind::Failed, cause, "read its console, or replace the host"));
        }
        cluster.page.tell_wait(began.elapsed(), &format!("waiting until {} is back", host.name));
        sleep(ABSENCE_POLL_INTERVAL).await;
    }
}

/// Says how many connections the step has ended, according to the member's own record.
async fn tell_resets(cluster: &mut RolloutCluster, host: &Host, before: &ClusterHistory) {
    for reset in ClusterHistory::read(cluster).await.resets {
        if reset.member == host.name.as_str() && !before.resets.contains(&reset) {
            let connections = render::connections(reset.connections);
            cluster.page.warn(format!("{connections} reset on {}: {}", host.name, reset.reason));
        }
    }
}
