//! The drains of `rollout run`. A mark on the host tells them from an operator's, so that a later run can end them.

use serde::Deserialize;
use vipctl_common::error::CliError;
use vipctl_hosts::host::{DRAIN_LIMIT, Host, QUERY_LIMIT};
use vipctl_hosts::shell::HostCommand;
use vipd_runtime::clock;

use super::cluster::RolloutCluster;

/// What a rollout reads from the JSON of `vipctl history`.
#[derive(Default, Deserialize)]
pub(super) struct ClusterHistory {
    pub resets: Vec<ConnectionReset>,
    requests: Vec<OperatorRequest>,
}

#[derive(PartialEq, Deserialize)]
pub(super) struct ConnectionReset {
    at: String,
    pub member: String,
    pub connections: u64,
    pub reason: String,
}

#[derive(Deserialize)]
struct OperatorRequest {
    at: String,
    command: String,
}

impl ClusterHistory {
    /// The history only adds detail, so it is empty if no member tells it.
    pub(super) async fn read(cluster: &RolloutCluster) -> Self {
        let Some(host) = cluster.asked_host() else { return Self::default() };
        let command =
            HostCommand::query(host.vipctl(&["history", "--limit", "0", "--timeline", "-o", "json"]));
        host.run_json(&command, QUERY_LIMIT).await.unwrap_or_default()
    }
}

/// Returns true if a rollout has drained the member of `host`. A mark is outdated if somebody has undrained the member since.
pub(super) fn is_by_rollout(cluster: &RolloutCluster, host: &Host, history: &ClusterHistory) -> bool {
    let Some(marked_at) = cluster.descriptions.get(&host.name).and_then(|found| found.drained_at.as_ref())
    else {
        return false;
    };
    let undrain = format!("undrain {}", host.name);
    // The times sort as text.
    let is_outdated =
        history.requests.iter().any(|request| request.command == undrain && request.at > *marked_at);
    !is_outdated && cluster.member(host).is_ok_and(|member| member.drained)
}

/// Sets or removes the mark. A full disk must not stop the command that is meant to make room, so its failure does not count.
pub(super) async fn mark(cluster: &mut RolloutCluster, host: &Host, is_marked: bool) -> Result<(), CliError> {
    let function = if is_marked { "mark_drain" } else { "unmark_drain" };
    host.run(&HostCommand::change("", [function]).repeatable(), QUERY_LIMIT).await?;
    if let Some(found) = cluster.descriptions.get_mut(&host.name) {
        found.drained_at = is_marked.then(|| clock::wall().rfc3339_ms());
    }
    Ok(())
}

/// Drains the member, and waits until it is idle. That can take long, so a later run may take over meanwhile.
pub(super) async fn drain(host: &Host) -> Result<(), CliError> {
    let words = host.vipctl(&["drain", host.name.as_str(), "--until-idle", "-o", "json"]);
    host.run_json::<serde::de::IgnoredAny>(&HostCommand::query(words).aloud(), DRAIN_LIMIT).await.map(drop)
}

pub(super) async fn undrain(cluster: &mut RolloutCluster, host: &Host) -> Result<(), CliError> {
    let words = host.vipctl(&["undrain", host.name.as_str(), "-o", "json"]);
    let command = HostCommand::change(format!("undrain {}", host.name), words).repeatable();
    host.run_json::<serde::de::IgnoredAny>(&command, QUERY_LIMIT).await?;
    mark(cluster, host, false).await
}
