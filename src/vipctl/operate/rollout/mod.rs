//! `vipctl rollout` changes one host at a time, and lets the gate decide about the next. It keeps no record of its progress.
//! It works only through SSH and the hosts' own `vipctl`, which may be that of the previous release.
//!
//! ```text
//!   roll:  check on every host --> gate --> change the next host --> gate --> ... --> finish
//!                                    '------- any failure ------------'--> undo
//!
//!   haproxy, package, command    the three actions
//!   cluster, host, status        who the members are, and the path to their hosts
//!   gate                         waits for vipctl in-service
//!   page                         the progress, and the state of each host
//! ```

mod cluster;
mod command;
mod gate;
mod haproxy;
mod host;
mod package;
mod page;
mod status;

use std::path::Path;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use vipctl_admin_client::GlobalArguments;
use vipctl_common::error::{CliError, CliErrorKind};
use vipd_config::bundle::ClusterBlueprint;
use vipd_model::Name;

use self::cluster::Cluster;
use self::host::Host;
use self::page::State;
use crate::signals::InterruptSignals;

/// Roll out haproxy.cfg, a package or a command, on one host at a time
///
/// The owner comes last. vipctl in-service has to succeed before the first host and after each. The rollout stops at the first
/// failure, and you can run it again. A failure or Ctrl-C shows the state of each host.
///
/// The hosts are the members of the running cluster. Run the command beside the directory edge, or name a member with
/// --endpoint. It logs in with ssh ADDRESS, and needs sudo without a password. SSH names another command than ssh.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl rollout haproxy haproxy.cfg
  vipctl rollout package vipd_VERSION_amd64.deb --dry-run
  SSH='ssh -J bastion -l admin' vipctl rollout run 'systemctl reboot'")]
pub struct Arguments {
    #[command(subcommand)]
    task: Task,
    #[command(flatten)]
    options: Options,
}

#[derive(Subcommand)]
enum Task {
    Haproxy(haproxy::Arguments),
    Package(package::Arguments),
    Run(command::Arguments),
}

// These are not clap's global options, because a `--skip` after the action would then silently replace one before it.
#[derive(Args)]
struct Options {
    /// Leave out a member, such as one whose host is down
    #[arg(long, value_name = "NAME")]
    skip: Vec<Name>,
    /// Run the checks, print the order of the hosts, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// When an action reaches a witness.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WitnessTurn {
    Never,
    BeforeOwner,
    AfterOwner,
}

/// What a rollout does on each host.
trait Action {
    const WITNESS_TURN: WitnessTurn;

    /// Finds what would fail on any host, and changes nothing.
    async fn check(&mut self, cluster: &mut Cluster) -> Result<(), CliError>;

    /// Says what [`Self::change`] is going to do.
    fn plan(&self, host: &Host) -> String;

    /// Changes `host`, and waits for the gate. Keeps the host's state on the page true at every `await`, because a signal can
    /// cancel the change there. Returns what the host has now.
    async fn change(&mut self, cluster: &mut Cluster, host: &Host) -> Result<String, CliError>;

    /// Runs after the last host.
    async fn finish(&mut self, _: &mut Cluster) {}

    /// Runs after a failure. Returns the error to report.
    async fn undo(&mut self, _: &mut Cluster, error: CliError) -> CliError {
        error
    }
}

/// `directory` is the cluster in the directory of `vipctl init`, if that stands in for `--endpoint`.
pub async fn run(
    global: &GlobalArguments,
    directory: Option<&ClusterBlueprint>,
    arguments: &Arguments,
) -> Result<ExitCode, CliError> {
    let joined = |later: &Options| Options {
        skip: [arguments.options.skip.as_slice(), &later.skip].concat(),
        dry_run: arguments.options.dry_run || later.dry_run,
    };
    match &arguments.task {
        Task::Haproxy(task) => {
            start(haproxy::Haproxy::new(task)?, global, directory, joined(&task.options)).await
        }
        Task::Package(task) => {
            start(package::Package::new(task)?, global, directory, joined(&task.options)).await
        }
        Task::Run(task) => {
            start(command::Command::new(task)?, global, directory, joined(&task.options)).await
        }
    }
}

async fn start<A: Action>(
    mut action: A,
    global: &GlobalArguments,
    directory: Option<&ClusterBlueprint>,
    options: Options,
) -> Result<ExitCode, CliError> {
    let mut cluster = Cluster::reach(global, directory, &options, A::WITNESS_TURN).await?;
    let next = "run the command again to finish it, but first see to any host that is unfinished";
    let mut signals =
        InterruptSignals::catch(CliError::new(CliErrorKind::Failed, "the rollout was interrupted", next))?;
    let work = async {
        action.check(&mut cluster).await?;
        if options.dry_run {
            return forecast(&action, &mut cluster).await;
        }
        match roll(&mut action, &mut cluster).await {
            Ok(()) => Ok(()),
            Err(error) => Err(action.undo(&mut cluster, error).await),
        }
    };
    let ended = signals.unless_received(work).await.flatten();
    cluster.page.conclude(ended.err())
}

async fn roll<A: Action>(action: &mut A, cluster: &mut Cluster) -> Result<(), CliError> {
    gate::before_first_host(cluster).await?;
    let mut waiting = cluster.hosts.clone();
    while !waiting.is_empty() {
        // The VIP may have moved since the last host.
        cluster.look().await?;
        cluster.sort(&mut waiting, A::WITNESS_TURN);
        let host = waiting.remove(0);
        cluster.page.announce(&host, waiting.len(), &action.plan(&host));
        let result = action.change(cluster, &host).await?;
        cluster.page.set(&host, State::Done, result);
    }
    action.finish(cluster).await;
    Ok(())
}

async fn forecast<A: Action>(action: &A, cluster: &mut Cluster) -> Result<(), CliError> {
    gate::before_first_host(cluster).await?;
    let mut hosts = cluster.hosts.clone();
    cluster.sort(&mut hosts, A::WITNESS_TURN);
    for (host, left) in hosts.iter().zip((0..hosts.len()).rev()) {
        cluster.page.announce(host, left, &action.plan(host));
    }
    Ok(())
}

/// Reads the file that is to be rolled out.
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
