//! `vipctl follow` runs keepalived's notify scripts beside vipd. It polls a member several times a second. `states`
//! finds out what has changed, and `scripts` runs the scripts. A queue connects the two, so that polling continues
//! while a script runs.

mod scripts;
mod states;

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tokio::sync::mpsc::{self, Sender};
use tokio::time::Instant;
use vipctl_admin_client::{AdminSession, VipctlAdminClient};
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::{duration, json, render};
use vipd_api::proto::{HistoryRequest, Member, Status};
use vipd_api::routes::is_zonal;
use vipd_api::words::{HealthState, REASSIGNMENT, RouteState};

use self::scripts::{NotifyScriptCall, NotifyScripts};
use self::states::{PastMove, VrrpObservation, VrrpState, VrrpStateTracker};

/// The interval between two status requests. They are cheap, because the member answers from its own state.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The state becomes FAULT if the member has not responded for this long. A restart of vipd fits within this limit.
const SILENCE_LIMIT: Duration = Duration::from_secs(5);

/// The maximum number of state changes that can be queued for the scripts. This is enough for a member's whole history
/// of 256 moves, because each move causes at most one state change. If the queue is full, polling pauses until a script
/// has exited. Moves during that pause are reported afterwards, but a short FAULT is missed.
const WAITING_MAX: usize = 256;

/// Run scripts when a member gets or loses the VIP, as keepalived does
///
/// Prints a line for the member's state at the start and for each change: MASTER (it owns the VIP), BACKUP (it does
/// not) or FAULT (it cannot own the VIP, or has not answered for 5 seconds). The scripts run one after the other, in
/// the order of the changes. Changes that happen while a script runs, or while vipd restarts, are reported afterwards.
/// The commands are not passed to a shell: quotes and backslashes work as in keepalived.conf.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl follow --notify /usr/local/bin/notify.sh
  vipctl follow --notify-master '/usr/local/bin/cron.sh on' --notify-backup '/usr/local/bin/cron.sh off'
  vipctl follow --notify /usr/local/bin/notify.sh --instance VI_1")]
pub struct FollowArguments {
    /// The command for every change. It gets four more arguments: INSTANCE or GROUP, the name, the state, the priority
    #[arg(long, value_name = "COMMAND", env = "VIPCTL_NOTIFY", hide_env_values = true)]
    notify: Option<String>,
    /// The command for the change to MASTER
    #[arg(long, value_name = "COMMAND", env = "VIPCTL_NOTIFY_MASTER", hide_env_values = true)]
    notify_master: Option<String>,
    /// The command for the change to BACKUP
    #[arg(long, value_name = "COMMAND", env = "VIPCTL_NOTIFY_BACKUP", hide_env_values = true)]
    notify_backup: Option<String>,
    /// The command for the change to FAULT
    #[arg(long, value_name = "COMMAND", env = "VIPCTL_NOTIFY_FAULT", hide_env_values = true)]
    notify_fault: Option<String>,
    /// The instance name to pass to the --notify command [default: the cluster's name]
    #[arg(long, value_name = "NAME", env = "VIPCTL_NOTIFY_INSTANCE", hide_env_values = true)]
    instance: Option<String>,
    /// Call the command with the word GROUP and this name. The priority is then 0
    #[arg(long, value_name = "NAME", env = "VIPCTL_NOTIFY_GROUP", hide_env_values = true)]
    #[arg(conflicts_with = "instance")]
    group: Option<String>,
    /// How long each script may run: 500ms, 30s, 2m
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration::parse)]
    #[arg(env = "VIPCTL_NOTIFY_LIMIT", hide_env_values = true)]
    limit: Duration,
}

/// The JSON record for one state change.
#[derive(Serialize)]
struct VrrpTransitionOutput<'a> {
    r#type: &'a str,
    name: &'a str,
    state: &'a str,
    priority: u32,
}

pub async fn run(
    client: &VipctlAdminClient,
    output: OutputFormat,
    arguments: FollowArguments,
) -> Result<ExitCode, CliError> {
    if client.endpoints() != 1 {
        let next = "give one --endpoint, and start another vipctl follow for another member";
        return Err(CliError::new(
            CliErrorKind::Usage,
            "one member is followed, and several endpoints are given",
            next,
        ));
    }
    let scripts = scripts(&arguments)?;
    let (calls, waiting) = mpsc::channel(WAITING_MAX);
    tokio::spawn(scripts.run_all(waiting));
    let follower = NotifyScriptPoller { client, output, calls, arguments };
    tokio::select! {
        error = follower.follow() => Err(error),
        interrupted = tokio::signal::ctrl_c() => match interrupted {
            Ok(()) => Ok(ExitCode::SUCCESS),
            Err(error) => Err(CliError::new(CliErrorKind::Failed, format!("cannot wait for ^C: {error}"), "try again")),
        },
    }
}

fn scripts(arguments: &FollowArguments) -> Result<NotifyScripts, CliError> {
    let mut scripts = NotifyScripts::new(arguments.limit);
    let given = [
        ("--notify", None, &arguments.notify),
        ("--notify-master", Some(VrrpState::Master), &arguments.notify_master),
        ("--notify-backup", Some(VrrpState::Backup), &arguments.notify_backup),
        ("--notify-fault", Some(VrrpState::Fault), &arguments.notify_fault),
    ];
    for (option, state, command) in given {
        // Treat an empty environment variable as unset.
        if let Some(command) = command.as_ref().filter(|command| !command.is_empty()) {
            scripts.add(option, state, command)?;
        }
    }
    Ok(scripts)
}

struct NotifyScriptPoller<'a> {
    client: &'a VipctlAdminClient,
    output: OutputFormat,
    calls: Sender<NotifyScriptCall>,
    arguments: FollowArguments,
}

/// The result of polling the member once.
struct FollowPollResult {
    cluster: String,
    priority: u32,
    observation: VrrpObservation,
    moves: Vec<PastMove>,
}

impl NotifyScriptPoller<'_> {
    /// Polls the member and reports its state changes. Returns only if a change can no longer be printed or queued.
    async fn follow(&self) -> CliError {
        let mut states = VrrpStateTracker::default();
        let mut session = None;
        let mut heard = Instant::now();
        // The cluster name and the priority from the member's latest response.
        let mut cluster = String::new();
        let mut priority = 0;
        let mut said = String::new();
        loop {
            let mut answers = false;
            let changes = match self.look(&mut session, &states).await {
                // If the epoch has gone backwards, assume that the member has just restarted and has not read its log
                // yet. Ignore such responses for up to `SILENCE_LIMIT`. If they persist, the member has lost its data
                // or belongs to another cluster.
                Ok(seen) if states.are_newer(seen.observation) && heard.elapsed() < SILENCE_LIMIT => {
                    Vec::new()
                }
                Ok(seen) => {
                    answers = true;
                    said.clear();
                    cluster = seen.cluster;
                    priority = seen.priority;
                    states.changes(seen.observation, &seen.moves)
                }
                Err(error) => {
                    if error.cause != said {
                        console::report(&error, OutputFormat::Table);
                        said = error.cause;
                    }
                    if heard.elapsed() < SILENCE_LIMIT {
                        Vec::new()
                    } else {
                        states.silent().into_iter().collect()
                    }
                }
            };
            for state in changes {
                if let Err(error) = self.tell(state, &cluster, priority).await {
                    return error;
                }
            }
            // Read the clock only after `tell`, so that time spent blocked on a full queue does not count towards
            // `SILENCE_LIMIT`.
            if answers {
                heard = Instant::now();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Polls the member. Reconnects immediately if the existing connection fails, because the member routinely closes
    /// old connections.
    async fn look(
        &self,
        session: &mut Option<AdminSession>,
        states: &VrrpStateTracker,
    ) -> Result<FollowPollResult, CliError> {
        if let Some(mut kept) = session.take()
            && let Ok(seen) = self.ask(&mut kept, states).await
        {
            *session = Some(kept);
            return Ok(seen);
        }
        let mut new = self.client.connect(self.client.short_deadline()).await?;
        let seen = self.ask(&mut new, states).await?;
        *session = Some(new);
        Ok(seen)
    }

    async fn ask(
        &self,
        session: &mut AdminSession,
        states: &VrrpStateTracker,
    ) -> Result<FollowPollResult, CliError> {
        let deadline = self.client.short_deadline();
        let status = session.own_status(deadline).await?;
        let own = status.members.iter().find(|member| member.name == status.seen_by);
        let is_current = own.is_some_and(|own| is_current(&status, own));
        // A restarted member with a stale log may wrongly report itself as the owner. `has_vip` detects this, because
        // the real owner has the VIP on its host. That test does not work with zonal routing or with an Elastic IP.
        let is_telling = !is_zonal(&status) && status.vips.first().is_none_or(|vip| vip.allocation.is_none());
        let has_vip = is_telling && own.is_some_and(|own| own.vip_local);
        let observation =
            VrrpObservation { state: state(&status, own), epoch: status.epoch, is_current, has_vip };
        let moves = if states.lacks_moves(observation) {
            let history = session.history(HistoryRequest { limit: 0 }, deadline).await?;
            history
                .moves
                .iter()
                .filter(|m| m.kind != REASSIGNMENT)
                .map(|m| PastMove { epoch: m.epoch, is_to_member: m.to == status.seen_by })
                .collect()
        } else {
            Vec::new()
        };
        let priority = own.map_or(0, |member| member.priority);
        Ok(FollowPollResult { cluster: status.cluster, priority, observation, moves })
    }

    /// Prints the state change, and queues its scripts.
    async fn tell(&self, state: VrrpState, cluster: &str, priority: u32) -> Result<(), CliError> {
        let FollowArguments { instance, group, .. } = &self.arguments;
        let (kind, name, priority) = match group {
            Some(group) => ("GROUP", group.as_str(), 0),
            None => ("INSTANCE", instance.as_deref().unwrap_or(cluster), priority),
        };
        let change = VrrpTransitionOutput { r#type: kind, name, state: state.into_str(), priority };
        match self.output {
            // Use the same line format as keepalived's `notify_fifo`.
            OutputFormat::Table => console::print(&format!(
                "{kind} \"{}\" {} {priority}\n",
                render::clean(name),
                state.into_str()
            ))?,
            OutputFormat::Json => console::print(&json::line(&change)?)?,
        }
        let arguments = [kind.to_owned(), name.to_owned(), state.into_str().to_owned(), priority.to_string()];
        self.calls.send(NotifyScriptCall { state, arguments }).await.map_err(|_| {
            let next = "report this as a bug, and start vipctl follow again";
            CliError::new(CliErrorKind::Failed, "the scripts are no longer run", next)
        })
    }
}

/// Returns true if the member votes, has a quorum and has caught up with the leader's log. Checking `voter` alone is
/// not enough, because that flag may still refer to a previous host with the same name.
fn is_current(status: &Status, own: &Member) -> bool {
    let leader = status.members.iter().find(|member| status.leader.as_ref() == Some(&member.name));
    let has_all = leader.is_some_and(|leader| leader.applied > 0 && leader.applied <= own.applied);
    own.voter && !own.quarantined && status.has_quorum() && has_all
}

/// Returns true if the owner is cut off, and has read that no route points to it. The lack of a majority is not enough, because
/// a script might then stop the only HAProxy that serves.
fn is_replaced(status: &Status, own: &Member) -> bool {
    let mut routes = status.vips.iter().flat_map(|vip| &vip.routes).filter(|route| !route.is_absent);
    let leads_elsewhere = routes.clone().any(|route| route.target.is_some());
    !status.has_quorum()
        && leads_elsewhere
        && routes.all(|route| route.state() != RouteState::Unknown && route.target.as_ref() != Some(&own.eni))
}

fn state(status: &Status, own: Option<&Member>) -> VrrpState {
    if status.owner.as_deref() == Some(&*status.seen_by) && !own.is_some_and(|own| is_replaced(status, own)) {
        VrrpState::Master
    } else if own.is_some_and(is_unfit) {
        VrrpState::Fault
    } else {
        VrrpState::Backup
    }
}

fn is_unfit(m: &Member) -> bool {
    m.health() == HealthState::Unhealthy || (!m.not_eligible.is_empty() && !m.witness)
}
