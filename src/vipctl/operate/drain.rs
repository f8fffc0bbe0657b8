//! `vipctl drain`

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use vipctl_admin_client::VipctlAdminClient;
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::CliError;
use vipctl_common::{duration, render};
use vipd_api::proto::OrderRequest;

use crate::member::{is_present, nothing_to_do};
use crate::order::{self, Order};
use crate::{idle, progress};

/// Keep a member from owning the VIP, until undrain
///
/// An owner hands over first, and the command returns when the route has moved. It is refused (exit 4) if no other
/// member would serve the clients as well, or while the cluster is paused. A drained member still votes. The deadline is --timeout plus
/// --wait. With zonal routing the member's route tables and Elastic IPs go to the others. The route tables return
/// after undrain.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl drain az-a
  vipctl drain az-a --until-idle && systemctl restart haproxy && vipctl undrain az-a")]
pub struct DrainArguments {
    /// The member, as vipctl status names it
    #[arg(value_name = "NAME")]
    member: String,
    /// How long the routes may take to move: 500ms, 10s, 2m [default: 10s, plus 400ms for each route beyond 40]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    wait: Option<Duration>,
    /// Hand over even if the cluster is paused, or the other members would serve the clients worse
    #[arg(long)]
    force: bool,
    /// Then wait until the member serves no connection any more, and show how many are left
    ///
    /// After a planned move the former owner keeps serving its connections for up to relay.limit_s, and then resets any
    /// that remain. With zonal routing there is no time limit. The command also waits until client packets stop
    /// following the old routes to the member, which takes at least ten seconds for an Elastic IP.
    #[arg(long)]
    until_idle: bool,
    /// Succeed without a change if the cluster has no such member
    #[arg(long)]
    if_present: bool,
}

pub async fn run(
    client: &VipctlAdminClient,
    output: OutputFormat,
    arguments: DrainArguments,
) -> Result<ExitCode, CliError> {
    let DrainArguments { member, wait, force, until_idle, if_present } = arguments;
    if if_present && !is_present(client, &member).await? {
        return nothing_to_do(client, output, &member).await;
    }
    let words = format!("{member} is drained: it owns nothing until vipctl undrain {member}");
    let request = OrderRequest { force, ..order::request(Order::Drain, &member) };
    let session = client.connect(client.deadline()).await?;
    let wait = wait.unwrap_or_else(|| progress::wait_for_routes(session.local.as_ref()));
    let orders =
        progress::while_routes_move(client, order::send(client, session, request, Some(wait))).await?;
    if !until_idle {
        order::show(output, &orders, &words)?;
        return Ok(ExitCode::SUCCESS);
    }
    // Print text now, but JSON only after the wait. JSON output must be a single value, and that value is an error if
    // the wait fails.
    if output == OutputFormat::Table {
        order::show(output, &orders, &words)?;
    }
    let rest = idle::wait(client, &member).await?;
    let words = format!("{member} serves no connection any more{rest}");
    if output == OutputFormat::Table {
        console::print(&format!("{words}\n"))?;
    } else {
        if !rest.is_empty() {
            console::complain(&format!("warning: {}\n", render::clean(&words)));
        }
        order::show(output, &orders, &words)?;
    }
    Ok(ExitCode::SUCCESS)
}
