//! `vipctl routes`

use std::process::ExitCode;

use clap::Args;
use vipctl_admin_client::VipctlAdminClient;
use vipctl_common::console::OutputFormat;
use vipctl_common::error::CliError;

use crate::status::page;
use crate::view;

/// Show every VIP in every route table, and every Elastic IP: where it points, and whether that is in sync
///
/// States: active, blackhole (the target is gone), missing (no such route, or not associated), unknown (not read yet, or reading failed).
/// Without a majority it prints what the asked member knows, and exits with 3.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl routes
  vipctl routes -o json | jq -e 'all(.[].routes[]; .in_sync)'")]
pub struct RoutesArguments {}

pub async fn run(client: &VipctlAdminClient, output: OutputFormat) -> Result<ExitCode, CliError> {
    let view = view::look(client, &mut None).await?;
    let status = &view.status;
    output.print(&status.vips, || page::route_table(status) + &page::route_errors(status, &[]))?;
    Ok(view.finish(output))
}
