//! `vipctl rollout run`

use std::time::Duration;

use clap::Args;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::shell::in_shell;

use super::cluster::Cluster;
use super::gate::{self, RELOAD_WAIT, RETRY_PAUSE, START_WAIT, Scope};
use super::host::{Host, REPLY_TIMEOUT, RUN_AGAIN, Script};
use super::page::{Page, State};
use super::{Action, Options, WitnessTurn};
use crate::progress::ProgressPrinter;

const BOOT: Script = Script { name: "boot.sh", text: include_str!("boot.sh"), timeout: REPLY_TIMEOUT };

/// How long a host may be away. A bare-metal instance needs more than ten minutes for a reboot.
const ABSENCE_LIMIT: Duration = Duration::from_mins(20);

/// How often to look for a reboot while the command runs. ssh never returns from a host that was reset.
const BOOT_POLL_INTERVAL: Duration = Duration::from_secs(20);

/// A shell adds this to the number of the signal that has terminated a command.
const SIGNAL_BASE: i32 = 128;

/// Run a command as root on each host, such as a reboot or a restart of HAProxy
///
/// After the command, it waits until the host is back and in service. The command runs on a witness too, and a second rollout
/// runs it on every host again. Use --skip for those that are done.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl rollout run 'systemctl reboot'
  vipctl rollout run --drain 'systemctl restart haproxy'")]
pub(super) struct Arguments {
    /// A line for the host's sh, in quotes. Several words are passed on as they are
    #[arg(required = true)]
    command: Vec<String>,
    /// Drain each member until it is idle, and undrain it afterwards. A member that was drained before stays drained
    #[arg(long)]
    drain: bool,
    #[command(flatten)]
    pub(super) options: Options,
}

pub(super) struct Command {
    line: String,
    drains: bool,
}

/// How the command has ended, unless it has clearly failed.
enum Outcome {
    Succeeded,
    /// A shutdown has this effect too, so it is a failure only if the host does not reboot.
    CutOff(String),
}

impl Command {
    pub(super) fn new(arguments: &Arguments) -> Result<Self, CliError> {
        let line = match arguments.command.as_slice() {
            [line] => line.clone(),
            words => in_shell(words),
        };
        if line.trim().is_empty() {
            let next = "name one, as in vipctl rollout run 'systemctl reboot'";
            return Err(CliError::new(CliErrorKind::Usage, "the command is empty", next));
        }
        Ok(Self { line, drains: arguments.drain })
    }

    async fn execute(&self, page: &Page, host: &Host, boot: &str) -> Result<Outcome, CliError> {
        let words = ["sh", "-c", "--", &self.line];
        let reply = tokio::select! {
            reply = host.remote.run_aloud(&words, &[]) => reply,
            () = await_other_boot(host, boot) => return Ok(Outcome::Succeeded),
        };
        let reply = match reply {
            Ok(reply) => reply,
            Err(why) => return Ok(Outcome::CutOff(why.to_string())),
        };
        reply.stdout.lines().for_each(|line| page.say(line));
        match reply.code {
            Some(0) => Ok(Outcome::Succeeded),
            Some(code) if code <= SIGNAL_BASE => Err(host.error(
                CliErrorKind::Failed,
                format!("the command has exited with {code}"),
                RUN_AGAIN,
            )),
            Some(_) | None => Ok(Outcome::CutOff("a signal has terminated it".to_owned())),
        }
    }
}

impl Action for Command {
    const WITNESS_TURN: WitnessTurn = WitnessTurn::BeforeOwner;

    async fn check(&mut self, cluster: &mut Cluster) -> Result<(), CliError> {
        if let Some(name) = cluster.status.missed_voter() {
            cluster.page.warn(format!(
                "{name} is down. So while the command stops vipd on a host, there is no majority, and the VIP cannot fail over"
            ));
        }
        // A pending shutdown could take a second host down, and the rollout would take it for the command's.
        let checks = cluster.hosts.iter().map(async |host| {
            if host.script(&BOOT, &[], &[]).await?.is_true("is_leaving") {
                let next = "wait for it, or cancel it with shutdown -c there";
                return Err(host.error(CliErrorKind::Refused, "a shutdown is pending", next));
            }
            Ok(())
        });
        try_join_all(checks).await.map(drop)
    }

    fn plan(&self, host: &Host) -> String {
        let drain = if self.drains && !host.is_witness { "drain it, and " } else { "" };
        format!("{drain}run {}", self.line)
    }

    async fn change(&mut self, cluster: &mut Cluster, host: &Host) -> Result<String, CliError> {
        let drains = self.drains && !host.is_witness;
        let was_drained = cluster.status.is_drained(&host.name);
        // Without a skipped member, the gate has checked this.
        if cluster.has_skipped && !host.is_witness && !cluster.status.has_successor_of(&host.name) {
            let next = "undrain or repair another member, and run the command again";
            return Err(host.error(
                CliErrorKind::Refused,
                "no other member could take over its clients",
                next,
            ));
        }
        let ends_drain = drains && !was_drained;
        let undrain = ["undrain", host.name.as_str()];
        let drain_note = if ends_drain {
            format!(". To end its drain: {}", host.vipctl_line(&undrain))
        } else {
            String::new()
        };
        if drains {
            cluster.page.set(host, State::Unfinished, format!("the command has not run{drain_note}"));
            if let Err(error) = drain(cluster, host).await {
                if !ends_drain || host.vipctl_aloud(&undrain).await.is_ok() {
                    cluster.page.set(host, State::Unchanged, "the drain has failed");
                }
                return Err(error);
            }
        }
        let boot = host.script(&BOOT, &[], &[]).await?.get("boot");
        cluster.page.set(
            host,
            State::Unfinished,
            format!("the command has begun, and may still run{drain_note}"),
        );
        let outcome = self.execute(&cluster.page, host, &boot).await.inspect_err(|_| {
            cluster.page.set(host, State::Unfinished, format!("the command has failed{drain_note}"));
        })?;
        cluster.page.set(
            host,
            State::Unfinished,
            format!("the command has run, but the gate has not passed{drain_note}"),
        );
        let has_rebooted = await_service(cluster, host, &boot).await?;
        if let (Outcome::CutOff(why), false) = (outcome, has_rebooted) {
            let cause = format!("the result of the command is unknown, and the host has not rebooted: {why}");
            return Err(host.error(
                CliErrorKind::Failed,
                cause,
                "check that host, and run the command again",
            ));
        }
        if ends_drain {
            host.vipctl_aloud(&undrain).await?;
            cluster.page.set(host, State::Unfinished, "the command has run, but the gate has not passed");
        }
        gate::wait(cluster, host, Scope::All, RELOAD_WAIT).await?;
        cluster.page.say("in service");
        let result = if has_rebooted { "it has rebooted" } else { "the command has succeeded" };
        Ok(if was_drained {
            format!("{result}; it was drained before, and stays drained")
        } else {
            result.to_owned()
        })
    }
}

async fn drain(cluster: &Cluster, host: &Host) -> Result<(), CliError> {
    host.vipctl_aloud(&["drain", host.name.as_str(), "--until-idle"]).await?;
    // The drain may have taken minutes, in which another member can have failed.
    gate::others(cluster, host).await
}

/// Waits until the member is in service, and its host is not about to shut down. Returns true if the host has rebooted.
async fn await_service(cluster: &mut Cluster, host: &Host, first_boot: &str) -> Result<bool, CliError> {
    let until = Instant::now() + ABSENCE_LIMIT;
    let mut boot = await_host(host, until).await?;
    loop {
        let limit = if boot == first_boot { RELOAD_WAIT } else { START_WAIT };
        let verdict = gate::wait(cluster, host, Scope::Member, limit).await;
        // The command may have asked for a reboot that has begun only now.
        let now = await_host(host, until).await?;
        if now == boot {
            return verdict.map(|()| boot != first_boot);
        }
        if Instant::now() >= until {
            return Err(host.error(CliErrorKind::Failed, "the host keeps rebooting", "read its console"));
        }
        boot = now;
    }
}

/// Waits until the host accepts a login, and is not about to shut down. Returns the id of its boot.
async fn await_host(host: &Host, until: Instant) -> Result<String, CliError> {
    let mut progress = ProgressPrinter::new();
    let ended = loop {
        let why = match host.script(&BOOT, &[], &[]).await {
            Ok(facts) if !facts.is_true("is_leaving") => break Ok(facts.get("boot")),
            Ok(_) => format!("{}: the host is about to shut down", host.name),
            Err(error) => error.cause,
        };
        if Instant::now() >= until {
            let cause =
                format!("the host is not back after {} minutes ({why})", ABSENCE_LIMIT.as_secs() / 60);
            break Err(host.error(CliErrorKind::Failed, cause, "read its console, or replace the host"));
        }
        progress.tell((), &format!("  waiting until {} is back", host.name));
        sleep(RETRY_PAUSE).await;
    };
    progress.end();
    ended
}

async fn await_other_boot(host: &Host, boot: &str) {
    loop {
        sleep(BOOT_POLL_INTERVAL).await;
        if host.script(&BOOT, &[], &[]).await.is_ok_and(|facts| facts.get("boot") != boot) {
            return;
        }
    }
}
