//! `vipctl await-termination`

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tokio::time::{sleep, timeout};
use vipctl_admin_client::{VipctlAdminClient, gate};
use vipctl_common::console::OutputFormat;
use vipctl_common::duration;
use vipctl_common::error::CliError;
use vipctl_common::render::clean;
use vipd_api::notices::read_notice;
use vipd_api::proto::{Member, Route, Status};
use vipd_model::route::ASSOCIATION_LAG;
use vipd_model::{HostNoticeKind, HostNoticeUrgency};

use crate::{idle, view};

/// Wait until Auto Scaling terminates this host, and no client needs it any more
///
/// Run it on the host, and complete the termination hook when it returns. It waits indefinitely for the termination
/// notice. If vipd does not respond, the command fails and should be run again. It does not wait for clients if all
/// other hosts are leaving too.
#[derive(Args)]
#[command(after_help = "\
Example:
  vipctl await-termination && aws autoscaling complete-lifecycle-action ...")]
pub struct AwaitTerminationArguments {
    /// How long after the notice to wait for the clients: 30s, 10m
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration::parse)]
    wait: Duration,
}

#[derive(Serialize)]
struct AwaitTerminationOutput {
    member: String,
    idle: bool,
}

const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub async fn run(
    client: &VipctlAdminClient,
    output: OutputFormat,
    arguments: &AwaitTerminationArguments,
) -> Result<ExitCode, CliError> {
    let member = loop {
        let deadline = client.deadline();
        let own = gate::own_view(&mut client.connect_to_first(deadline).await?, deadline).await?;
        if own.members.iter().any(|member| member.name == own.seen_by && is_terminating(member)) {
            break own.seen_by;
        }
        sleep(POLL_INTERVAL).await;
    };
    let idle = timeout(arguments.wait, until_idle(client, &member)).await.unwrap_or(Ok(false))?;
    let state = if idle { "no client needs it" } else { "it may still have clients" };
    let page = AwaitTerminationOutput { member, idle };
    output.print(&page, || format!("{} is being terminated, and {state}\n", clean(&page.member)))?;
    Ok(ExitCode::SUCCESS)
}

/// Waits until `member` has no routes and no clients. Returns false at once if every other host is leaving too.
async fn until_idle(client: &VipctlAdminClient, member: &str) -> Result<bool, CliError> {
    loop {
        let status = view::look(client, &mut None).await?.status;
        if !status.members.iter().any(|other| other.name != member && stays(other)) {
            return Ok(false);
        }
        if has_no_routes(&status, member) {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    // Packets keep taking the old path for a while after EC2 reports the move, so wait before checking for traffic.
    // Otherwise the host could look idle just because an infrequent client has sent nothing yet.
    sleep(ASSOCIATION_LAG).await;
    idle::wait(client, member).await.map(|_| true)
}

fn is_terminating(member: &Member) -> bool {
    read_notice(member).is_some_and(|notice| notice.kind == HostNoticeKind::Termination)
}

fn stays(member: &Member) -> bool {
    let is_leaving =
        read_notice(member).is_some_and(|notice| notice.urgency() == HostNoticeUrgency::Imminent);
    member.reachable && !member.witness && !member.host_stopping && !is_leaving
}

fn has_no_routes(status: &Status, member: &str) -> bool {
    let eni = status.members.iter().find(|known| known.name == member).map(|known| &known.eni);
    let leads_here = |route: &Route| route.member.as_deref() == Some(member) || route.target.as_ref() == eni;
    status.has_quorum()
        && status.owner.as_deref() != Some(member)
        && !status.vips.iter().flat_map(|vip| &vip.routes).any(leads_here)
}
