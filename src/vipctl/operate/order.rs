//! `vipctl undrain`, `pause`, `resume` and `rebalance`, which each send one order. `drain` and `drill` send their orders
//! through this module too.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use vipctl_admin_client::{AdminSession, VipctlAdminClient};
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::CliError;
use vipctl_common::render::{TextStyle, tone};
use vipd_api::proto::{OrderRequest, StandingOrders};
use vipd_model::millis;

use crate::moves;

pub(crate) use vipd_api::proto::order_request::Order;

/// Let a drained member own the VIP again
///
/// The VIP does not move, unless policy.failback is on and the member has the highest priority.
#[derive(Args)]
#[command(after_help = "Example:\n  vipctl undrain az-a")]
pub struct UndrainArguments {
    /// The member, as vipctl status names it
    #[arg(value_name = "NAME")]
    member: String,
}

pub async fn undrain(
    client: &VipctlAdminClient,
    output: OutputFormat,
    arguments: &UndrainArguments,
) -> Result<ExitCode, CliError> {
    let member = &arguments.member;
    give(client, output, request(Order::Undrain, member), &format!("{member} may own the VIP")).await
}

/// Keep the VIP where it is, until resume
///
/// Health checks and failback no longer move the VIP, and manual moves need --force. A failover from a dead owner
/// still happens, and an owner whose vipd is stopped still hands over.
#[derive(Args)]
#[command(after_help = "Example:\n  vipctl pause")]
pub struct PauseArguments {}

pub async fn pause(client: &VipctlAdminClient, output: OutputFormat) -> Result<ExitCode, CliError> {
    let words = "the cluster is paused: the VIP stays, unless its owner dies or stops, until vipctl resume";
    give(client, output, request(Order::Pause, ""), words).await
}

/// End a pause
///
/// A move that had to wait, for instance away from an unhealthy owner, happens at once.
#[derive(Args)]
#[command(after_help = "Example:\n  vipctl resume")]
pub struct ResumeArguments {}

pub async fn resume(client: &VipctlAdminClient, output: OutputFormat) -> Result<ExitCode, CliError> {
    let words = "the cluster is not paused: the VIP moves when it has to";
    give(client, output, request(Order::Resume, ""), words).await
}

/// Move the Elastic IPs to where they belong
///
/// An Elastic IP stays with a member that serves it, because each move resets its connections. This command spreads the
/// Elastic IPs evenly with zonal routing, and brings them to the owner with single routing.
#[derive(Args)]
#[command(after_help = "Example:\n  vipctl rebalance")]
pub struct RebalanceArguments {}

pub async fn rebalance(client: &VipctlAdminClient, output: OutputFormat) -> Result<ExitCode, CliError> {
    let words = "if an Elastic IP is out of place, it moves now: vipctl routes shows where each one is";
    give(client, output, request(Order::Rebalance, ""), words).await
}

/// Builds the request for `order`. `member` is empty if the order applies to the whole cluster.
pub(crate) fn request(order: Order, member: &str) -> OrderRequest {
    OrderRequest { order: order.into(), member: member.to_owned(), ..OrderRequest::default() }
}

/// Sends an order to the cluster and prints the result.
async fn give(
    client: &VipctlAdminClient,
    output: OutputFormat,
    request: OrderRequest,
    words: &str,
) -> Result<ExitCode, CliError> {
    show(output, &ask(client, request, None).await?, words)?;
    Ok(ExitCode::SUCCESS)
}

/// Sends an order, such as drain or pause, to the cluster. `wait` is added to `--timeout`.
pub(crate) async fn ask(
    client: &VipctlAdminClient,
    request: OrderRequest,
    wait: Option<Duration>,
) -> Result<StandingOrders, CliError> {
    send(client, client.connect(client.deadline()).await?, request, wait).await
}

/// Like [`ask`], on an open `session`.
pub(crate) async fn send(
    client: &VipctlAdminClient,
    mut session: AdminSession,
    request: OrderRequest,
    wait: Option<Duration>,
) -> Result<StandingOrders, CliError> {
    let within = wait.unwrap_or_else(|| client.patience());
    let wait_ms = millis(within);
    let deadline = client.deadline() + wait.unwrap_or_default();
    session.order(OrderRequest { wait_ms, ..request }, deadline).await
}

/// Prints the message `words`. With JSON output, prints all active orders instead.
pub(crate) fn show(output: OutputFormat, orders: &StandingOrders, words: &str) -> Result<(), CliError> {
    match output {
        OutputFormat::Table => {
            let moved = orders.last_move.as_ref().map(moves::whole_move);
            console::print(&format!("{}{}\n", moved.unwrap_or_default(), tone(TextStyle::Good, words)))?;
            console::warn(&orders.warnings);
        }
        OutputFormat::Json => console::print_json(orders)?,
    }
    Ok(())
}
