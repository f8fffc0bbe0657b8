//! `vipctl rollout` changes one host at a time, and judges each step against the state before it. So it can repair a cluster, and
//! leaves no member worse off.
//!
//! ```text
//!   check on every host --> begin the run --> change the next host --> gate --> ... --> look at all hosts --> finish
//!                                                  '--------------- any failure ---------------'--> go back
//!
//!   haproxy, package, command    the three actions
//!   cluster                      who the members are, and their latest status
//!   gate                         whether a step may begin, and whether it has succeeded
//!   page                         the progress, and the state of each host
//! ```

pub(crate) mod cluster;
pub(crate) mod command;
mod drains;
mod gate;
pub(crate) mod haproxy;
pub(crate) mod package;
pub(crate) mod page;

use std::process::ExitCode;
use std::rc::Rc;

use clap::{Args, Subcommand};
use vipctl_admin_client::GlobalArguments;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::signals::InterruptSignals;
use vipctl_hosts::fence;
use vipctl_hosts::host::Host;
use vipctl_hosts::ssh::SshConnector;
use vipd_config::bundle::ClusterBlueprint;
use vipd_model::Name;

use self::cluster::{MemberSource, RolloutCluster};
use self::haproxy::HaproxyUndo;
use self::page::{HostOutcome, RolloutPage};

/// Roll out HAProxy's files, a package or a command, on one host at a time
///
/// A member that is out of service comes first, and the owner last. A step fails if a member has lost something that it had
/// before. The rollout then stops, and you can run it again. A failure or Ctrl-C shows the state of each host. Of two runs of
/// rollout or apply, the later one takes over.
///
/// The hosts are the members of the running cluster. Run the command beside the directory edge, or name a member with
/// --endpoint. It logs in with ssh ADDRESS, and needs sudo without a password. SSH names another command than ssh.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl rollout haproxy haproxy.cfg
  vipctl rollout package vipd_VERSION_amd64.deb --dry-run
  SSH='ssh -J bastion -l admin' vipctl rollout run 'systemctl reboot'")]
pub struct RolloutArguments {
    #[command(subcommand)]
    task: RolloutTask,
    #[command(flatten)]
    options: RolloutOptions,
}

#[derive(Subcommand)]
enum RolloutTask {
    Haproxy(haproxy::HaproxyArguments),
    Package(package::PackageArguments),
    Run(command::CommandArguments),
}

// These are not clap's global options, because a `--skip` after the action would then silently replace one before it.
#[derive(Args)]
struct RolloutOptions {
    /// Leave out a member, such as one whose host is down
    #[arg(long, value_name = "NAME")]
    skip: Vec<Name>,
    /// Run the checks, print the order of the hosts, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// When an action reaches a witness.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WitnessTurn {
    Never,
    BeforeOwner,
    AfterOwner,
}

/// What a rollout does on each host.
pub(crate) trait RolloutAction {
    /// How other runs name this one.
    const COMMAND: &'static str;
    const WITNESS_TURN: WitnessTurn;

    /// Finds what would fail on any host. It changes nothing, so another run can go on meanwhile.
    async fn check(&mut self, cluster: &mut RolloutCluster) -> Result<(), CliError>;

    /// Runs before the first host, when no other run can change a host any more.
    async fn prepare(&mut self, _: &mut RolloutCluster) -> Result<(), CliError> {
        Ok(())
    }

    /// Puts the hosts into the order of their turns.
    fn sort(cluster: &RolloutCluster, hosts: &mut [Rc<Host>]) {
        cluster.sort(hosts, Self::WITNESS_TURN);
    }

    /// Says what [`Self::change`] is going to do.
    fn plan(&self, cluster: &RolloutCluster, host: &Host) -> String;

    /// Changes `host`, and passes the gate. Keeps the host's state on the page true at every `await`, because a signal can
    /// cancel the change there. Returns what the host has now.
    async fn change(&mut self, cluster: &mut RolloutCluster, host: &Rc<Host>) -> Result<String, CliError>;

    /// Runs after the last host. Fails if a host has lost the change since its turn.
    async fn finish(&mut self, _: &mut RolloutCluster) -> Result<(), CliError> {
        Ok(())
    }

    /// Runs after a failure, unless a later run has taken over. Returns the error to report.
    async fn go_back(&mut self, _: &mut RolloutCluster, error: CliError) -> CliError {
        error
    }
}

/// `directory` is the cluster in the directory of `vipctl init`, if that stands in for `--endpoint`.
pub async fn run(
    global: &GlobalArguments,
    directory: Option<&ClusterBlueprint>,
    arguments: &RolloutArguments,
) -> Result<ExitCode, CliError> {
    let joined = |later: &RolloutOptions| RolloutOptions {
        skip: [arguments.options.skip.as_slice(), &later.skip].concat(),
        dry_run: arguments.options.dry_run || later.dry_run,
    };
    match &arguments.task {
        RolloutTask::Haproxy(task) if task.undo => {
            start(HaproxyUndo::new(task.force), global, directory, joined(&task.options)).await
        }
        RolloutTask::Haproxy(task) => start(task.action()?, global, directory, joined(&task.options)).await,
        RolloutTask::Package(task) => start(task.action()?, global, directory, joined(&task.options)).await,
        RolloutTask::Run(task) => start(task.action()?, global, directory, joined(&task.options)).await,
    }
}

async fn start<A: RolloutAction>(
    mut action: A,
    global: &GlobalArguments,
    directory: Option<&ClusterBlueprint>,
    options: RolloutOptions,
) -> Result<ExitCode, CliError> {
    let source = match directory {
        Some(blueprint) => MemberSource::of_directory(blueprint),
        None => MemberSource::of_endpoints(global).await?,
    };
    let page = RolloutPage::new(global.output, options.dry_run);
    let connector = Rc::new(SshConnector::of_environment());
    let mut cluster = RolloutCluster::reach(connector, source, &options.skip, A::WITNESS_TURN, page).await?;
    let next = "run the command again to finish it, but first see to any host that is unfinished";
    let mut signals =
        InterruptSignals::catch(CliError::new(CliErrorKind::Failed, "the rollout was interrupted", next))?;
    let ended = signals.unless_received(execute(&mut action, &mut cluster)).await.flatten();
    cluster.page.conclude(global.output, ended.err())
}

pub(crate) async fn execute<A: RolloutAction>(
    action: &mut A,
    cluster: &mut RolloutCluster,
) -> Result<(), CliError> {
    let refused = |error| CliError { kind: CliErrorKind::Refused, ..error };
    if !A::COMMAND.starts_with(fence::HAPROXY_ROLLOUT) && !cluster.page.is_dry_run() {
        fence::yield_to_haproxy_rollout(&cluster.hosts, |line| cluster.page.heading(line)).await?;
    }
    cluster.wait_until_idle().await?;
    action.check(cluster).await.map_err(refused)?;
    if cluster.page.is_dry_run() {
        forecast(action, cluster);
        return Ok(());
    }
    cluster.begin_run(A::COMMAND).await?;
    action.prepare(cluster).await?;
    let mut ended = roll(action, cluster).await;
    if let Err(error) = &ended
        && cluster.check_fence().is_ok()
    {
        ended = Err(action.go_back(cluster, error.clone()).await);
        let _ = cluster.look().await;
    }
    // The later run has changed the hosts since, so its takeover explains more than any other error.
    cluster.check_fence().inspect_err(|_| cluster.page.note_takeover())?;
    cluster.tell_differences();
    ended
}

async fn roll<A: RolloutAction>(action: &mut A, cluster: &mut RolloutCluster) -> Result<(), CliError> {
    let mut waiting = cluster.hosts.clone();
    while !waiting.is_empty() {
        // The gate has just fetched the status, so the order knows if the VIP has moved.
        A::sort(cluster, &mut waiting);
        let host = waiting.remove(0);
        let plan = action.plan(cluster, &host);
        cluster.page.announce(&host, waiting.len(), &plan);
        let result = action.change(cluster, &host).await?;
        cluster.page.set(&host, HostOutcome::Done, result);
    }
    gate::last_look(cluster).await?;
    action.finish(cluster).await
}

fn forecast<A: RolloutAction>(action: &A, cluster: &mut RolloutCluster) {
    let mut hosts = cluster.hosts.clone();
    A::sort(cluster, &mut hosts);
    for (host, left) in hosts.iter().zip((0..hosts.len()).rev()) {
        let plan = action.plan(cluster, host);
        cluster.page.announce(host, left, &plan);
    }
    cluster.warn_of_members_out_of_service();
}

const RUN_AGAIN: &str = "repair that, and run the command again";
