//! The common part of drain, undrain, pause, resume and rebalance.

use std::process::ExitCode;
use std::time::Duration;

use vipd_api::proto::{OrderRequest, StandingOrders};
use vipd_cli::console::{self, Output};
use vipd_cli::error::Error;
use vipd_cli::render::{Tone, tone};
use vipd_client::{Client, Session};
use vipd_model::millis;

use crate::moves;

pub(crate) use vipd_api::proto::order_request::Order;

/// Sends an order, such as drain or pause, to the cluster and prints the result.
pub(crate) async fn give(
    client: &Client,
    output: Output,
    request: OrderRequest,
    wait: Option<Duration>,
    words: &str,
) -> Result<ExitCode, Error> {
    show(output, &ask(client, request, wait).await?, words)?;
    Ok(ExitCode::SUCCESS)
}

/// Sends an order, such as drain or pause, to the cluster. `wait` is added to `--timeout`.
pub(crate) async fn ask(
    client: &Client,
    request: OrderRequest,
    wait: Option<Duration>,
) -> Result<StandingOrders, Error> {
    send(client, client.connect(client.deadline()).await?, request, wait).await
}

/// Like [`ask`], on an open `session`.
pub(crate) async fn send(
    client: &Client,
    mut session: Session,
    request: OrderRequest,
    wait: Option<Duration>,
) -> Result<StandingOrders, Error> {
    let within = wait.unwrap_or_else(|| client.patience());
    let wait_ms = millis(within);
    let deadline = client.deadline() + wait.unwrap_or_default();
    session.order(OrderRequest { wait_ms, ..request }, deadline).await
}

/// Prints the message `words`. With JSON output, prints all active orders instead.
pub(crate) fn show(output: Output, orders: &StandingOrders, words: &str) -> Result<(), Error> {
    match output {
        Output::Table => {
            let moved = orders.last_move.as_ref().map(moves::whole_move);
            console::print(&format!("{}{}\n", moved.unwrap_or_default(), tone(Tone::Good, words)))?;
            console::warn(&orders.warnings);
        }
        Output::Json => console::print_json(orders)?,
    }
    Ok(())
}
