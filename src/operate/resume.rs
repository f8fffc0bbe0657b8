//! `vipctl resume`

use std::process::ExitCode;

use clap::Args;
use vipd_api::proto::OrderRequest;
use vipd_cli::console::Output;
use vipd_cli::error::Error;
use vipd_client::Client;

use crate::order::{self, Order};

/// End a pause
///
/// A move that had to wait, for instance away from an unhealthy owner, happens at once.
#[derive(Args)]
#[command(after_help = "Example:\n  vipctl resume")]
pub struct Arguments {}

pub async fn run(client: &Client, output: Output) -> Result<ExitCode, Error> {
    let request = OrderRequest { order: Order::Resume.into(), ..OrderRequest::default() };
    order::give(client, output, request, None, "the cluster is not paused: the VIP moves when it has to")
        .await
}
