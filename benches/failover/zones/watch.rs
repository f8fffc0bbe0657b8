//! Measures one zone's client during one step, with both new and held connections.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::anyhow;
use serde::Serialize;
use vip_lab::load::{Failure, Report};

use super::STEP_TIMEOUT;
use crate::bed::{Client, Testbed, wait_until};
use crate::held::{self, Open};
use crate::plan::HELD;

pub struct Plan {
    pub host: String,
    /// True if the step's member is in the client's zone, or receives the client's packets.
    pub is_concerned: bool,
    /// How often the client opens a new connection.
    pub interval: Duration,
    pub holds_connections: bool,
}

/// What the client saw.
#[derive(Debug, Serialize)]
pub struct View {
    pub host: String,
    pub is_concerned: bool,
    pub requests: usize,
    pub failed: usize,
    pub failed_by_kind: BTreeMap<Failure, usize>,
    /// The longest time between the starts of two successive answered requests. `None` if the last request failed.
    pub longest_gap_ms: Option<f64>,
    /// The longest response time, on a new or a held connection.
    pub slowest_ms: f64,
    /// The members that answered, in order.
    pub served_by: Vec<String>,
    pub held: usize,
    pub held_lost: usize,
}

pub struct Watch {
    plan: Plan,
    client: Client,
    open: Option<Open>,
}

impl Watch {
    pub fn start(bed: &Testbed, plan: Plan) -> anyhow::Result<Self> {
        let open = plan.holds_connections.then(|| Open::on(bed, &plan.host, HELD)).transpose()?;
        let client = Client::spawn(bed, &plan.host, plan.interval)?;
        Ok(Self { plan, client, open })
    }

    pub fn wait_until_served(&self) -> anyhow::Result<()> {
        let what = format!("the first answers to {}", self.plan.host);
        wait_until(&what, STEP_TIMEOUT, || Ok(self.client.is_answered()))
    }

    fn end(self) -> anyhow::Result<View> {
        let load = self.client.load.clone();
        let samples = self.client.end()?;
        let report = Report::new(&load, &samples);
        let seen = self.open.map(Open::end).transpose()?.unwrap_or_default();
        let is_served = samples.last().is_some_and(|sample| sample.result.is_ok());
        Ok(View {
            host: self.plan.host,
            is_concerned: self.plan.is_concerned,
            requests: report.requests,
            failed: report.failed,
            failed_by_kind: report.failed_by_kind,
            longest_gap_ms: is_served.then_some(report.longest_gap_ms),
            slowest_ms: report.slowest_ok_ms.max(seen.slowest.as_secs_f64() * 1_000.0),
            served_by: report.owners.into_iter().map(|owner| owner.member).collect(),
            held: seen.opened,
            held_lost: held::lost(&seen),
        })
    }
}

/// Stops all clients in parallel, so that none keeps running while another waits for its last responses.
pub fn end_all(watches: Vec<Watch>) -> anyhow::Result<Vec<View>> {
    let threads: Vec<_> = watches.into_iter().map(|watch| std::thread::spawn(|| watch.end())).collect();
    threads.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a client panicked"))?).collect()
}
