//! Decides whether a step may take a member away, and whether a step has succeeded.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_hosts::fence;
use vipctl_hosts::host::Host;
use vipctl_hosts::rules::AbsenceObjection;
use vipctl_hosts::status::MemberStatus;

use super::WitnessTurn;
use super::cluster::RolloutCluster;

/// How long a member may take to get into service after HAProxy's reload or restart.
pub(super) const RELOAD_WAIT: Duration = Duration::from_mins(1);

/// The same while HAProxy has not checked the servers of a required backend, as with a `server-state-file` and rare checks.
const UNCHECKED_WAIT: Duration = Duration::from_mins(3);

/// The same after the start of vipd.
pub(super) const START_WAIT: Duration = Duration::from_mins(5);

/// How long a member that has just started may take to vote, and a repaired one to show that it is in service.
const SETTLE_WAIT: Duration = Duration::from_secs(10);

/// How long the effect of a step may take to show in the status. An earlier one may describe the processes from before.
const NEWS_DELAY: Duration = Duration::from_millis(1_500);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

const REPAIR: &str = "see vipctl status, repair that member, and run the command again";

/// A reason not to pass the gate yet.
pub(super) enum GateObjection {
    /// The step fails if this lasts for `patience`.
    Loss { error: CliError, patience: Duration },
    /// It is too early to tell. The gate waits this long at most.
    Undecided(Duration),
}

/// What the gate judges besides the members' status.
pub(super) trait GateCheck {
    async fn objections(&mut self, cluster: &RolloutCluster) -> Result<Vec<GateObjection>, CliError>;

    /// Returns true if the operator intends what `member` has lost.
    fn accepts_losses_of(&self, _member: &MemberStatus) -> bool {
        false
    }
}

pub(super) struct StatusOnly;

impl GateCheck for StatusOnly {
    async fn objections(&mut self, _: &RolloutCluster) -> Result<Vec<GateObjection>, CliError> {
        Ok(Vec::new())
    }
}

/// Fails unless the cluster can do without the member of `host` for a while.
pub(super) async fn check_absence(cluster: &mut RolloutCluster, host: &Host) -> Result<(), CliError> {
    let deadline = Instant::now() + SETTLE_WAIT;
    loop {
        cluster.look().await?;
        let Err(objection) = cluster.status.check_absence(&host.name) else { return Ok(()) };
        if Instant::now() >= deadline {
            let next = match &objection {
                AbsenceObjection::Majority(missed) => format!("bring {missed} back, or replace it"),
                AbsenceObjection::NoSuccessor => {
                    "undrain or repair another member, and run the command again".to_owned()
                }
            };
            return Err(host.error(CliErrorKind::Refused, objection, next));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The same for the first host, so that a run that cannot begin takes no other run's place.
pub(super) async fn check_first_absence(
    cluster: &mut RolloutCluster,
    witness_turn: WitnessTurn,
) -> Result<(), CliError> {
    let mut hosts = cluster.hosts.clone();
    cluster.sort(&mut hosts, witness_turn);
    let first = hosts.first().ok_or_else(|| CliError::bug("the rollout has no host"))?;
    check_absence(cluster, first).await
}

/// Waits until the step on `host` has succeeded. The status at that time is the baseline of the next step.
pub(super) async fn pass(
    cluster: &mut RolloutCluster,
    host: Option<&Host>,
    limit: Duration,
    check: &mut impl GateCheck,
) -> Result<(), CliError> {
    let began = Instant::now();
    loop {
        cluster.look().await?;
        let mut objections = check.objections(cluster).await?;
        objections.extend(status_objections(cluster, host, limit, check));
        objections.push(GateObjection::Undecided(NEWS_DELAY));
        if has_passed(cluster, objections, began.elapsed())? {
            cluster.baseline = cluster.status.clone();
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Fails if a host no longer answers, if a later run has taken one over, or if a member has lost something since the last step.
pub(super) async fn last_look(cluster: &mut RolloutCluster) -> Result<(), CliError> {
    cluster.changing = None;
    fence::describe_all(&cluster.hosts).await?;
    let began = Instant::now();
    loop {
        cluster.look().await?;
        let mut objections = status_objections(cluster, None, RELOAD_WAIT, &StatusOnly);
        if !cluster.hosts.iter().all(|host| cluster.member(host).is_ok_and(MemberStatus::is_in_service)) {
            objections.push(GateObjection::Undecided(SETTLE_WAIT));
        }
        if has_passed(cluster, objections, began.elapsed())? {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn has_passed(
    cluster: &mut RolloutCluster,
    objections: Vec<GateObjection>,
    waited: Duration,
) -> Result<bool, CliError> {
    let mut has_passed = true;
    for objection in objections {
        match objection {
            GateObjection::Undecided(limit) => has_passed &= waited >= limit,
            GateObjection::Loss { error, patience } if waited >= patience.max(NEWS_DELAY) => {
                return Err(error);
            }
            GateObjection::Loss { error, patience } => {
                has_passed = false;
                let left = patience.saturating_sub(waited).as_secs();
                cluster.page.tell_wait(waited, &format!("waiting for another {left} s: {error}"));
            }
        }
    }
    Ok(has_passed)
}

/// No member may be worse off than before the step. The `changed` one also has to be in service, unless no member was: then the
/// cause is not on its host, and it must not block every change.
fn status_objections(
    cluster: &RolloutCluster,
    changed: Option<&Host>,
    limit: Duration,
    check: &impl GateCheck,
) -> Vec<GateObjection> {
    let could_serve = cluster.baseline.members.iter().any(|member| !member.witness && member.is_in_service());
    let mut objections = Vec::new();
    for host in &cluster.hosts {
        let (Some(now), Some(before)) =
            (cluster.status.member(&host.name), cluster.baseline.member(&host.name))
        else {
            continue;
        };
        let is_changed = changed.is_some_and(|changed| changed.name == host.name);
        let why = match now.why_not_in_service() {
            Some(why) if is_changed && could_serve => Some(why.to_owned()),
            _ if cluster.page.has_had_turn(host) => now.shortfall_against(before),
            _ => now.loss_since(before),
        };
        let Some(why) = why.filter(|_| !check.accepts_losses_of(now)) else { continue };
        let is_unchecked = now.backends.as_ref().is_some_and(|backends| backends.required_unchecked);
        let patience = if is_unchecked { limit.max(UNCHECKED_WAIT) } else { limit };
        let skip =
            if before.is_in_service() { String::new() } else { format!(", or add --skip {}", host.name) };
        let error = host.error(
            CliErrorKind::Failed,
            format!("it is not in service: {why}"),
            format!("{REPAIR}{skip}"),
        );
        objections.push(GateObjection::Loss { error, patience });
    }
    objections
}
