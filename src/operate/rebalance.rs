//! `vipctl rebalance`

use std::process::ExitCode;

use clap::Args;
use vipd_api::proto::OrderRequest;
use vipd_cli::console::Output;
use vipd_cli::error::Error;
use vipd_client::Client;

use crate::order::{self, Order};

/// Move the Elastic IPs to where they belong
///
/// An Elastic IP stays with a member that serves it, because each move resets its connections. This command spreads the
/// Elastic IPs evenly with zonal routing, and brings them to the owner with single routing.
#[derive(Args)]
#[command(after_help = "Example:\n  vipctl rebalance")]
pub struct Arguments {}

pub async fn run(client: &Client, output: Output) -> Result<ExitCode, Error> {
    let request = OrderRequest { order: Order::Rebalance.into(), ..OrderRequest::default() };
    let words = "if an Elastic IP is out of place, it moves now: vipctl routes shows where each one is";
    order::give(client, output, request, None, words).await
}
