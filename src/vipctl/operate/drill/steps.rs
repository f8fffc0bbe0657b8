//! What all kinds of drill share: their settings, their checks, and the measurement of a move.

use std::net::IpAddr;
use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use vipctl_admin_client::VipctlAdminClient;
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render;
use vipd_api::proto::{Move, Status, TransferLeaderRequest, TransferLeaderResponse, VipRoutes};
use vipd_api::routes::elastic_ips_move;
use vipd_model::{Vip, millis};

use super::causes::{self, DrillFailureCause, DrillFailureClues};
use super::clients::{DrillClients, DrillConnectionError, DrillConnectionStats, DrillFrontend};
use crate::view;

/// How long the clients run before a move, and the minimum time that they run after the move.
pub(super) const LEAD_IN: Duration = Duration::from_secs(1);
pub(super) const LEAD_OUT: Duration = Duration::from_secs(3);

/// How long to wait for the move of an Elastic IP to take effect, which takes several seconds in AWS. This is a
/// fallback: normally the drill detects the move when a held connection breaks.
const ASSOCIATION_WAIT: Duration = Duration::from_secs(10);

pub(super) const STATUS_INTERVAL: Duration = Duration::from_millis(500);

/// The pause between two attempts whose success ends a measured time.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct FailoverDrill<'a> {
    pub client: &'a VipctlAdminClient,
    pub output: OutputFormat,
    pub frontend: DrillFrontend,
    pub is_elastic_ip: bool,
    /// The members whose forwarding does not work, according to the cluster's status.
    pub without_forwarding: Vec<String>,
    pub wait: Duration,
    pub force: bool,
}

/// One move of the drill, and its effect on the clients' connections.
#[derive(Serialize)]
pub(super) struct DrillLeg {
    #[serde(rename = "move")]
    pub moved: Move,
    #[serde(flatten)]
    pub seen: DrillConnectionStats,
    /// The time from the first EC2 call until EC2 reported all routes as changed.
    pub ec2_ms: Option<f64>,
    /// How long packets took to follow the new route after EC2 showed it. `None` if it was not measured.
    pub route_lag_ms: Option<u64>,
    /// Whether packets followed the new route within `--wait`.
    pub has_followed: bool,
    pub likely_causes: Vec<DrillFailureCause>,
    /// That of the member to which the clients have moved. It decides what a security group does with their connections.
    pub instance_type: Option<String>,
}

impl FailoverDrill<'_> {
    /// Refuses to start unless the service answers, because a wrong option would otherwise look like an outage.
    pub(super) async fn check_service(&self) -> Result<(), CliError> {
        self.frontend.try_once().await.map(drop).map_err(|why| {
            let cause = format!("{} does not answer before any move: {why}", self.frontend.address);
            let next = "check --port, --path and --tcp, and this host's route table and security group";
            CliError::new(CliErrorKind::Refused, cause, next)
        })
    }

    /// Returns an error if moving away from `member` would reset real clients' connections. `--force` skips this check.
    pub(super) fn check_resets(
        &self,
        status: &Status,
        member: &str,
        resets: &[String],
    ) -> Result<(), CliError> {
        if resets.is_empty() || self.force {
            return Ok(());
        }
        let next = match elastic_ips_move(status, member) {
            Some(_) => "add --force at a time when your clients tolerate two resets",
            None => "vipctl doctor says what to change; or add --force",
        };
        Err(CliError::new(CliErrorKind::Refused, resets.join("; "), next))
    }

    pub(super) fn tell(&self, progress: &str) {
        if self.output == OutputFormat::Table {
            console::complain(&format!("{}\n", render::clean(progress)));
        }
    }

    /// Keeps the clients running after EC2 has confirmed a move, until packets take the new path. For a VIP,
    /// `until_routed` does the waiting and returns the route lag.
    pub(super) async fn finish(
        &self,
        clients: DrillClients,
        moved: Move,
        ec2_ms: Option<f64>,
        until_routed: impl Future<Output = Option<u64>>,
    ) -> DrillLeg {
        let following = if self.is_elastic_ip {
            timeout(self.wait + ASSOCIATION_WAIT, self.until_associated(&clients)).await
        } else {
            timeout(self.wait + LEAD_OUT, until_routed).await
        };
        let has_followed = following.is_ok();
        let route_lag_ms = following.ok().flatten();
        let seen = clients.finish().await;
        let likely_causes = self.likely_causes(&moved, &seen, has_followed).await;
        DrillLeg { moved, seen, ec2_ms, route_lag_ms, has_followed, likely_causes, instance_type: None }
    }

    async fn likely_causes(
        &self,
        moved: &Move,
        seen: &DrillConnectionStats,
        has_followed: bool,
    ) -> Vec<DrillFailureCause> {
        // Report no cause, because moving an Elastic IP is expected to break connections.
        if self.is_elastic_ip {
            return Vec::new();
        }
        let is_unreachable = has_followed
            && seen.new_unanswered > 0
            && matches!(self.frontend.try_once().await, Err(DrillConnectionError::Unanswered));
        // With zonal routing, `from` and `to` may each be a comma-separated list of members.
        let mut members = moved.from.iter().chain([&moved.to]).flat_map(|names| names.split(','));
        let lacks_forwarding = members.any(|name| self.without_forwarding.iter().any(|other| other == name));
        causes::of(seen, DrillFailureClues { is_unreachable, lacks_forwarding })
    }

    /// Waits until the new member responds on the Elastic IP, and returns that time in milliseconds. A broken
    /// connection only shows that the old path has ended, so a new connection has to succeed after it.
    async fn until_associated(&self, clients: &DrillClients) -> Option<u64> {
        let shown = Instant::now();
        let has_broken = clients.until_broken().await;
        if !has_broken {
            sleep_until(shown + ASSOCIATION_WAIT).await;
        }
        while self.frontend.try_once().await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
        let lag_ms = millis(shown.elapsed());
        sleep(LEAD_OUT).await;
        has_broken.then_some(lag_ms)
    }

    pub(super) async fn transfer(
        &self,
        to: Option<String>,
        dry_run: bool,
    ) -> Result<TransferLeaderResponse, CliError> {
        let wait_ms = millis(self.wait);
        let request = TransferLeaderRequest { to, wait_ms, dry_run, force: false };
        let mut session = self.client.connect(self.client.deadline()).await?;
        session.transfer_leader(request, self.client.deadline() + self.wait).await
    }

    /// Waits until packets stop arriving at the former owner. Returns the route lag that the former owner has measured.
    pub(super) async fn until_packets_leave(&self, former: &str) -> Option<u64> {
        let mut session = None;
        sleep(LEAD_OUT).await;
        loop {
            if let Ok(view) = view::look(self.client, &mut session).await {
                let relay = view.status.members.into_iter().find(|member| member.name == former)?.relay?;
                if !relay.has_traffic {
                    return relay.route_lag_ms;
                }
            }
            sleep(STATUS_INTERVAL).await;
        }
    }
}

/// Stops the clients after a failed move, and appends the number of failed connections to `error`.
pub(super) async fn with_damage(error: CliError, clients: DrillClients) -> CliError {
    let DrillConnectionStats { new_failed, held_broken, .. } = clients.finish().await;
    let cause =
        format!("{error}; meanwhile {new_failed} new connections failed, and {held_broken} held ones broke");
    CliError { cause, ..error }
}

/// Returns the IP address of `vip`. Returns `None` for an Elastic IP that the cluster has not yet looked up in EC2.
pub(super) fn address_of(vip: &VipRoutes) -> Option<IpAddr> {
    vip.address.parse::<Vip>().ok().map(|vip| vip.ip())
}
