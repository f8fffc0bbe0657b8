//! The drill with single routing. It transfers the leadership to another member, and then back.

use tokio::time::{Instant, sleep, timeout_at};
use vipctl_common::error::CliError;
use vipd_api::problem;
use vipd_api::proto::{Move, Problem, Status};
use vipd_api::words::ClusterState;

use super::clients::DrillClients;
use super::steps::{DrillLeg, FailoverDrill, LEAD_IN, RETRY_INTERVAL, with_damage};
use crate::view;

pub(super) async fn run(
    drill: &FailoverDrill<'_>,
    status: &Status,
    to: Option<String>,
    owner: String,
    legs: &mut Vec<DrillLeg>,
) -> Result<(), CliError> {
    let would = drill.transfer(to, true).await?;
    drill.check_resets(status, &owner, &would.warnings)?;
    for to in [would.last_move.unwrap_or_default().to, owner.clone()] {
        drill.tell(&format!("moving the VIP to {to}"));
        let leg = leg(drill, to).await;
        legs.push(leg.map_err(|error| CliError {
            next: format!("{}; {owner} owned the VIP before the drill", error.next),
            ..error
        })?);
    }
    Ok(())
}

async fn leg(drill: &FailoverDrill<'_>, to: String) -> Result<DrillLeg, CliError> {
    let clients = DrillClients::start(&drill.frontend);
    sleep(LEAD_IN).await;
    let moved = match move_to(drill, &to).await {
        Ok(moved) => moved,
        Err(error) => return Err(with_damage(error, clients).await),
    };
    let ec2_ms =
        moved.phases_ms.as_ref().and_then(|phases| Some(phases.route? + phases.verify.unwrap_or(0.0)));
    let former = moved.from.clone().unwrap_or_default();
    Ok(drill.finish(clients, moved, ec2_ms, drill.until_packets_leave(&former)).await)
}

/// Moves the VIP to `to`. A transfer reports the first failed call to EC2, but the new owner repeats that call.
async fn move_to(drill: &FailoverDrill<'_>, to: &str) -> Result<Move, CliError> {
    let deadline = Instant::now() + drill.wait;
    match drill.transfer(Some(to.to_owned()), false).await {
        Ok(answer) => Ok(answer.last_move.unwrap_or_default()),
        Err(error) => timeout_at(deadline, until_steady_at(drill, to)).await.ok().flatten().ok_or(error),
    }
}

/// Waits until the cluster is steady, and returns its last move. Returns `None` as soon as `to` is not the owner, or
/// lacks a permission.
async fn until_steady_at(drill: &FailoverDrill<'_>, to: &str) -> Option<Move> {
    let mut session = None;
    loop {
        let status = view::look(drill.client, &mut session).await.ok()?.status;
        if status.owner.as_deref() != Some(to)
            || status.problem_details.iter().any(|problem| denies_permission(problem, to))
        {
            return None;
        }
        if status.state() == ClusterState::Steady {
            return status.last_move;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn denies_permission(problem: &Problem, member: &str) -> bool {
    problem.kind() == problem::ProblemKind::PermissionDenied
        && problem.members.iter().any(|name| name == member)
}
