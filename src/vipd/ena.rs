//! Exports the ENA driver's counters for security group connection tracking.
//!
//! An instance can track a limited number of connections. Beyond that limit, EC2 drops the packets of new connections,
//! including those for Raft and the EC2 API. Forwarded traffic counts against the limit on both hosts involved.

use std::io::ErrorKind;
use std::time::Duration;

use vipd_net::ethtool;
use vipd_node::metrics::{ConntrackAllowance, Metrics};

/// The polling interval. It is short because forwarding can fill the connection tracking table within about a minute.
const READ_INTERVAL: Duration = Duration::from_secs(15);

/// The polling interval on a host without the counters. It is long because the counters can appear only after a new
/// driver or ethtool is installed.
const SEARCH_INTERVAL: Duration = Duration::from_mins(10);

pub async fn export(metrics: Metrics) {
    let mut has_counters = false;
    let mut problem = None;
    loop {
        let read = ethtool::statistics().await;
        match read.as_ref().err().filter(|error| problem != Some(error.kind())) {
            Some(error) if error.kind() == ErrorKind::NotFound => {
                tracing::info!("ENA's counters of tracked connections are not exported: install ethtool");
            }
            Some(error) => tracing::warn!(%error, "ENA's counters of tracked connections cannot be read"),
            None => {}
        }
        problem = read.as_ref().err().map(std::io::Error::kind);
        let allowances: Vec<_> = read.unwrap_or_default().into_iter().filter_map(allowance).collect();
        metrics.set_conntrack_allowances(&allowances);
        has_counters |= !allowances.is_empty();
        let may_recover = problem.is_some_and(|kind| kind != ErrorKind::NotFound);
        tokio::time::sleep(if has_counters || may_recover { READ_INTERVAL } else { SEARCH_INTERVAL }).await;
    }
}

fn allowance((interface, statistics): (String, ethtool::EthtoolStatistics)) -> Option<ConntrackAllowance> {
    Some(ConntrackAllowance {
        interface,
        exceeded: *statistics.get("conntrack_allowance_exceeded")?,
        available: statistics.get("conntrack_allowance_available").copied(),
    })
}
