//! `vipctl status`

mod outage;
pub(crate) mod page;
mod service;
mod watch;

use std::process::ExitCode;

use clap::Args;
use vipctl_admin_client::VipctlAdminClient;
use vipctl_common::console::OutputFormat;
use vipctl_common::error::CliError;

use crate::view;

/// Show whether clients are served, what is wrong, and what to do
///
/// Each line that begins with ! is one problem, the most urgent first, next: is the step to take, and note: adds a remark. The members,
/// the service, the routes and the last move follow. The table of the service has each member's open connections, and how many
/// servers of each required backend are up there.
///
/// With more than 16 routes or 8 backends, rows are folded, and similar problems are counted. -o json lists them all.
#[derive(Args)]
#[command(after_help = "\
The state of the cluster, the first that applies:
  no-quorum  this member has no contact with a majority, so the VIP cannot move
  moving     a move is under way
  paused     an operator keeps the VIP where it is, until vipctl resume
  degraded   something is wrong, although clients may still be served
  steady     every route is right, and every member is healthy

What the clients get:
  served               every route points to a member that serves
  partly-served        some routes point to no member that serves, or some requests fail there
  not-served           no route points to a member that serves
  probably-not-served  a route points to a target that seems unable to serve (in JSON: unknown, and outage_suspected)
  unknown              vipd cannot tell, so try the VIP from a client

Exit codes:
  0  no outage is known or suspected, although the cluster may be degraded
  3  there is no majority, so this is only the contacted member's own view
  5  no member was reached
  6  clients are not-served, partly-served or probably-not-served; or a route is stuck at the wrong
     target, no member may own the VIP, or every HAProxy is unhealthy

Examples:
  vipctl status
  vipctl status --watch
  vipctl status -o json | jq -r .owner
  vipctl status -o json | jq -r '.problem_details[].key'")]
pub struct StatusArguments {
    /// Refresh twice a second until ^C. Redraws the screen on a terminal, and otherwise prints one line per change
    #[arg(long, short)]
    watch: bool,
}

const OUTAGE_EXIT_CODE: u8 = 6;

pub async fn run(
    client: &VipctlAdminClient,
    output: OutputFormat,
    arguments: &StatusArguments,
) -> Result<ExitCode, CliError> {
    if arguments.watch {
        return watch::run(client, output).await;
    }
    let view = view::look(client, &mut None).await?;
    output.print(&view.status, || page::text(&view.status))?;
    let code = view.finish(output);
    let is_outage = outage::is_outage(&view.status);
    Ok(if code == ExitCode::SUCCESS && is_outage { ExitCode::from(OUTAGE_EXIT_CODE) } else { code })
}
