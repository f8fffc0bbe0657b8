//! `vipctl drain --until-idle`: waits until clients no longer depend on a drained member's host.

use std::time::Duration;

use tokio::time::Instant;
use vipctl_admin_client::VipctlAdminClient;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render;
use vipd_api::proto::{Member, RelayState, Status};
use vipd_api::relay::forwarding;
use vipd_api::routes::is_zonal;
use vipd_api::words::HealthState;

use crate::progress::ProgressPrinter;
use crate::view::{self, PartialClusterStatus};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long to keep polling without a response from a member that has a quorum. After this time the wait fails.
const SILENCE_LIMIT: Duration = Duration::from_secs(30);

/// vipd resets the remaining connections when `relay.limit_s` expires. Connections that were last seen within this many
/// seconds of the limit are assumed to have been reset.
const NEAR_THE_LIMIT_S: u64 = 2;

/// Waits until `member` has no open connections and its host receives no client packets. Returns a note about
/// connections that were reset, or an empty string if all of them closed normally.
pub(crate) async fn wait(client: &VipctlAdminClient, member: &str) -> Result<String, CliError> {
    let mut progress = ProgressPrinter::new();
    let ended = watch(client, member, &mut progress).await;
    progress.end();
    ended
}

async fn watch(
    client: &VipctlAdminClient,
    member: &str,
    progress: &mut ProgressPrinter<RemainingTrafficKind>,
) -> Result<String, CliError> {
    let mut session = None;
    let mut has_counted = false;
    let mut last = RelayState::default();
    let mut answered = Instant::now();
    let mut known = Instant::now();
    loop {
        match view::look(client, &mut session).await {
            // Ignore a member's local view, because its connection count may be stale.
            Ok(PartialClusterStatus { cluster_error, status })
                if cluster_error.is_some() || !status.has_quorum() =>
            {
                if answered.elapsed() > SILENCE_LIMIT {
                    return Err(cluster_error.unwrap_or_else(|| no_majority(&status)));
                }
                session = None;
            }
            Ok(view) => {
                answered = Instant::now();
                let found = find(&view.status, member)?;
                has_counted |=
                    last.connections > 0 || found.relay.as_ref().is_some_and(|relay| relay.counted);
                if is_zonal(&view.status) && !found.reachable && !has_counted {
                    return Err(uncounted(member));
                }
                let may_have_more = found.relay.as_ref().map_or(last.connections > 0, |relay| {
                    is_counting(&view.status, found, relay) && found.reachable
                });
                if !may_have_more {
                    known = answered;
                }
                let state = found.relay.clone().unwrap_or_default();
                if state.connections > 0 {
                    progress.tell(RemainingTrafficKind::Connections, &still_serves(member, &state));
                    last = state;
                    known = answered;
                } else if state.has_traffic {
                    let onward = forwarding(found).map(|to| format!(", and are forwarded to {to}"));
                    let line =
                        format!("clients' packets still enter at {member}{}", onward.unwrap_or_default());
                    progress.tell(RemainingTrafficKind::Packets, &line);
                } else if found.reachable && found.gets_elastic_ip_clients {
                    let line = format!("the clients of an Elastic IP may still arrive at {member}");
                    progress.tell(RemainingTrafficKind::Packets, &line);
                } else if known == answered || known.elapsed() > SILENCE_LIMIT {
                    return Ok(lost(&last, found));
                }
            }
            Err(error) if answered.elapsed() > SILENCE_LIMIT => return Err(error),
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Do not trust a connection count of zero until counting is complete. If the polled member has just
/// started, it does not know the other members' connections yet. With single routing, counting is
/// complete once the drained member has removed the VIP from its host. With zonal routing, the
/// drained member sets `counted` in its report after it has listed its open connections.
fn is_counting(status: &Status, member: &Member, relay: &RelayState) -> bool {
    if is_zonal(status) { !relay.counted } else { member.vip_local }
}

fn still_serves(member: &str, state: &RelayState) -> String {
    let left = state.ends_in_s.map_or_default(|s| format!("; after {s} s those that are left are reset"));
    format!("{member} still serves {}{left}", render::connections(state.connections))
}

/// Returns the error for a drained member whose vipd does not respond. With zonal routing there is no earlier
/// connection count to fall back on, because a member starts counting only after it has lost its route tables.
fn uncounted(member: &str) -> CliError {
    let cause =
        format!("{member} is drained, but its vipd does not answer, so its connections cannot be counted");
    CliError::new(CliErrorKind::Failed, cause, "if its host runs, start vipd there and repeat the command")
}

fn no_majority(status: &Status) -> CliError {
    let cause = format!("{} has no majority, and does not know what the others serve", status.seen_by);
    CliError::new(CliErrorKind::NoQuorum, cause, "run it on another member, or name one: --endpoint URL")
}

/// Returns a note on why the connections counted in `last` were reset, or an empty string if they closed normally.
fn lost(last: &RelayState, member: &Member) -> String {
    let is_near_the_limit = last.ends_in_s.is_some_and(|left| left <= NEAR_THE_LIMIT_S);
    let why = match member {
        _ if last.connections == 0 => return String::new(),
        _ if is_near_the_limit => "relay.limit_s had passed",
        Member { reachable: false, .. } => "it does not answer any more",
        member if member.health() == HealthState::Unhealthy => {
            return format!(
                "; {} may have been reset: its HAProxy is unhealthy",
                render::connections(last.connections)
            );
        }
        Member { resets_connections: Some(why), .. } if !why.is_empty() => {
            return format!("; {} may have been reset: {why}", render::connections(last.connections));
        }
        Member { .. } => return String::new(),
    };
    format!("; reset: {}, because {why}", render::connections(last.connections))
}

fn find<'a>(status: &'a Status, member: &str) -> Result<&'a Member, CliError> {
    status.members.iter().find(|m| m.name == member).ok_or_else(|| {
        let cause = format!("{member} is no longer a member of the cluster");
        CliError::new(CliErrorKind::Failed, cause, "vipctl member list shows the members")
    })
}

/// What keeps the member from being idle.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RemainingTrafficKind {
    Connections,
    Packets,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_connections_are_reported() {
        let saw = |connections, ends_in_s| RelayState { connections, ends_in_s, ..RelayState::default() };
        let member =
            |reachable, health: &str| Member { reachable, health: health.into(), ..Member::default() };
        let well = member(true, "healthy");
        for (last, now, says) in [
            (saw(0, None), &member(false, "unknown"), ""),
            (saw(3, Some(400)), &well, ""),
            (saw(1, Some(1)), &well, "; reset: 1 connection, because relay.limit_s had passed"),
            (
                saw(3, Some(400)),
                &member(false, "unknown"),
                "; reset: 3 connections, because it does not answer any more",
            ),
            (
                saw(3, Some(400)),
                &member(true, "unhealthy"),
                "; 3 connections may have been reset: its HAProxy is unhealthy",
            ),
            (
                saw(3, Some(400)),
                &Member { resets_connections: Some("no UDP packet gets through".into()), ..well.clone() },
                "; 3 connections may have been reset: no UDP packet gets through",
            ),
        ] {
            assert_eq!(lost(&last, now), says);
        }
    }
}
