//! `vipctl routes`

use std::process::ExitCode;

use clap::Args;
use vipd_cli::console::{self, Output};
use vipd_cli::error::Error;
use vipd_client::Client;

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
pub struct Arguments {}

pub async fn run(client: &Client, output: Output) -> Result<ExitCode, Error> {
    let view = view::look(client, &mut None).await?;
    match output {
        Output::Table => {
            console::print(&(page::route_table(&view.status) + &page::route_errors(&view.status, &[])))?
        }
        Output::Json => console::print_json(&view.status.vips)?,
    }
    Ok(view.finish(output))
}
