//! Waits for `vipctl in-service` on the hosts.

use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};
use vipctl_common::error::{CliError, CliErrorKind};

use super::cluster::Cluster;
use super::host::Host;

/// How long a member may take to get into service after HAProxy's reload or restart.
pub(super) const RELOAD_WAIT: Duration = Duration::from_mins(1);

/// The same while HAProxy has not checked the servers of a required backend, as with a `server-state-file` and rare checks.
const UNCHECKED_WAIT: Duration = Duration::from_mins(3);

/// The same after the start of vipd.
pub(super) const START_WAIT: Duration = Duration::from_mins(5);

/// How long one call of `in-service` waits. Between two calls the user sees what is missing.
const ATTEMPT_WAIT: Duration = Duration::from_secs(10);

/// The pause before another attempt, which matters if ssh fails at once.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The members that have to be in service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Member,
    /// Every member that is not skipped.
    All,
}

pub(super) async fn before_first_host(cluster: &Cluster) -> Result<(), CliError> {
    let host = cluster.hosts.first().ok_or_else(|| CliError::bug("the rollout has no host"))?;
    ask(cluster, host, Scope::All).await.map_err(|error| CliError { kind: CliErrorKind::Refused, ..error })
}

/// Fails unless the other hosts of the rollout are in service.
pub(super) async fn others(cluster: &Cluster, host: &Host) -> Result<(), CliError> {
    let others = cluster.hosts.iter().filter(|other| other.name != host.name);
    try_join_all(others.map(|other| ask(cluster, other, Scope::Member))).await.map(drop)
}

/// Waits for the gate after a change of `host`.
pub(super) async fn wait(
    cluster: &mut Cluster,
    host: &Host,
    scope: Scope,
    limit: Duration,
) -> Result<(), CliError> {
    let began = Instant::now();
    loop {
        let Err(error) = ask(cluster, host, scope).await else { return Ok(()) };
        let mut limit = limit;
        if cluster.look().await.is_ok() {
            if scope == Scope::All && cluster.status.is_broken_by_reload(&host.name) {
                // Clients get errors, and waiting does not end that.
                limit = Duration::ZERO;
            } else if cluster.status.backends(&host.name).required_unchecked {
                limit = limit.max(UNCHECKED_WAIT);
            }
        }
        let left = limit.saturating_sub(began.elapsed());
        if left.is_zero() {
            return Err(error);
        }
        cluster.page.say(&format!("waiting for another {} s: {error}", left.as_secs()));
        sleep(RETRY_PAUSE).await;
    }
}

async fn ask(cluster: &Cluster, host: &Host, scope: Scope) -> Result<(), CliError> {
    let result = match scope {
        Scope::Member => host.vipctl(&["in-service"], ATTEMPT_WAIT).await,
        Scope::All if cluster.has_skipped => {
            try_join_all(cluster.hosts.iter().map(|host| host.vipctl(&["in-service"], ATTEMPT_WAIT)))
                .await
                .map(drop)
        }
        Scope::All => host.vipctl(&["in-service", "--all"], ATTEMPT_WAIT).await.map_err(|error| {
            // The cause names the members that are not in service, and they may be others than the asked one.
            let unnamed = error.cause.trim_prefix(&format!("{}: ", host.name));
            if error.kind == CliErrorKind::Refused {
                CliError { cause: unnamed.to_owned(), ..error }
            } else {
                error
            }
        }),
    };
    result.map_err(|mut error| {
        // `rollout` has no such option.
        if error.next.contains("--wait") {
            error.next = "see vipctl status, repair that member, and run the command again".to_owned();
        }
        error
    })
}
