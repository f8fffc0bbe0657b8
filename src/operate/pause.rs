//! `vipctl pause`

use std::process::ExitCode;

use clap::Args;
use vipd_api::proto::OrderRequest;
use vipd_cli::console::Output;
use vipd_cli::error::Error;
use vipd_client::Client;

use crate::order::{self, Order};

/// Keep the VIP where it is, until resume
///
/// Health checks and failback no longer move the VIP, and manual moves need --force. A failover from a dead owner
/// still happens, and an owner whose vipd is stopped still hands over.
#[derive(Args)]
#[command(after_help = "Example:\n  vipctl pause")]
pub struct Arguments {}

pub async fn run(client: &Client, output: Output) -> Result<ExitCode, Error> {
    let request = OrderRequest { order: Order::Pause.into(), ..OrderRequest::default() };
    let words = "the cluster is paused: the VIP stays, unless its owner dies or stops, until vipctl resume";
    order::give(client, output, request, None, words).await
}
