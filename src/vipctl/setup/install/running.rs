//! Queries the local vipd to check that a restart is safe, and that the member is in service afterwards.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use vipctl_admin_client::gate::{self, InServiceQuery};
use vipctl_admin_client::{GlobalArguments, VipctlAdminClient};
use vipctl_common::console::OutputFormat;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_hosts::rules::voter_missed_by_restart;
use vipctl_hosts::status::ClusterStatus;
use vipd_api::proto::Status;
use vipd_config::Config;
use vipd_model::Name;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a member must stay in service before the installation counts as successful. The delay is needed because
/// `systemctl reload` returns before new health checks have a result.
const PROOF_PERIOD: Duration = Duration::from_secs(3);

/// A handle to the local vipd. It exists only if vipd is running and has joined a cluster.
pub(super) struct RunningDaemon {
    client: VipctlAdminClient,
    status: Status,
}

impl RunningDaemon {
    pub(super) async fn find(config: Option<&Config>) -> Option<Self> {
        let client = client(config?).ok()?;
        let status = client.connect_to_first(client.deadline()).await.ok()?.local?;
        Some(Self { client, status })
    }

    /// Returns true if an earlier reload found configuration changes that require a restart.
    pub(super) fn awaits_restart(&self) -> bool {
        self.status.members.iter().any(|m| m.name == self.status.seen_by && !m.restart_for.is_empty())
    }

    /// Returns true if the cluster has made this member a voter. Any other host has not heard from the members.
    pub(super) fn is_voter(&self) -> bool {
        self.status.members.iter().any(|member| member.name == self.status.seen_by && member.voter)
    }

    pub(super) fn status(&self) -> &Status {
        &self.status
    }

    /// Waits until a restart of this member keeps the majority. Fails if that takes longer than `limit`.
    pub(super) async fn wait_until_restart_is_safe(
        &self,
        me: &Name,
        limit: Duration,
    ) -> Result<(), CliError> {
        wait(limit, Duration::ZERO, async || self.check_restart(me).await).await.map_err(|error| {
            let cause =
                format!("a restart could cost the cluster its majority, so nothing was changed: {error}");
            CliError::new(
                CliErrorKind::Refused,
                cause,
                "bring that member back first. To restart anyway, leave --wait out",
            )
        })
    }

    async fn check_restart(&self, me: &Name) -> Result<(), CliError> {
        let deadline = self.client.deadline();
        let status = self.client.connect_to_first(deadline).await?.status(deadline).await?;
        let status = ClusterStatus::of_message(&status, status.has_quorum())?;
        let cause = match voter_missed_by_restart(&status.members, me) {
            _ if !status.has_majority => "it has none at the moment".to_owned(),
            Some(missed) => format!("{missed} does not vote"),
            None => return Ok(()),
        };
        Err(CliError::new(CliErrorKind::Refused, cause, ""))
    }
}

pub(super) async fn wait_until_in_service(config: &Config, limit: Duration) -> Result<(), CliError> {
    let client = client(config)?;
    let is_in_service = async || gate::ask(&client, InServiceQuery::default()).await.map(drop);
    wait(limit, PROOF_PERIOD, is_in_service).await.map_err(|error| {
        let cause = format!("{} is installed, but {error}", config.member);
        CliError::new(error.kind, cause, "install no further host until vipctl in-service succeeds here")
    })
}

/// Polls until `check` has passed continuously for `period`. Failed checks are retried until `limit` has elapsed.
async fn wait(
    limit: Duration,
    period: Duration,
    check: impl AsyncFn() -> Result<(), CliError>,
) -> Result<(), CliError> {
    let deadline = Instant::now() + limit;
    let mut since = None;
    loop {
        match check().await {
            Ok(()) if since.get_or_insert_with(Instant::now).elapsed() >= period => return Ok(()),
            Ok(()) => {}
            Err(error) if Instant::now() >= deadline => return Err(error),
            Err(_) => since = None,
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn client(config: &Config) -> Result<VipctlAdminClient, CliError> {
    let Some(socket) = &config.admin_socket else {
        let cause = "vipd is installed, but --wait cannot ask it, because admin.socket is switched off";
        return Err(CliError::new(
            CliErrorKind::Usage,
            cause,
            "run vipctl in-service --wait 2m over the network",
        ));
    };
    VipctlAdminClient::new(&GlobalArguments {
        endpoints: vec![format!("unix:{}", socket.display())],
        ca: None,
        cert: None,
        key: None,
        output: OutputFormat::Table,
        timeout: REQUEST_TIMEOUT,
    })
}
