//! Reads the statistics of a network driver, through the program `ethtool`.
//!
//! Reading the statistics directly would need unsafe code, because the kernel exposes them only through an ioctl.
//! ethtool's netlink interface provides the names of driver statistics, but not their values.

use std::collections::BTreeMap;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

use super::loops::outside_interfaces;

/// A read normally takes a few milliseconds, but the ENA driver may wait up to 3 s for the network card to respond.
const ETHTOOL_TIMEOUT: Duration = Duration::from_secs(5);

/// A driver's statistics, by name.
pub type EthtoolStatistics = BTreeMap<String, u64>;

/// Reads the statistics of each interface on which packets from the VPC may arrive. Interfaces without driver
/// statistics are skipped. Fails with `NotFound` if ethtool is not installed.
pub async fn statistics() -> io::Result<BTreeMap<String, EthtoolStatistics>> {
    let mut all = BTreeMap::new();
    for interface in outside_interfaces().await.map_err(io::Error::other)? {
        let mut ethtool = Command::new("ethtool");
        ethtool.args(["--statistics", &interface]).env("LC_ALL", "C").stdin(Stdio::null()).kill_on_drop(true);
        let output = tokio::time::timeout(ETHTOOL_TIMEOUT, ethtool.output()).await??;
        if output.status.success() {
            all.insert(interface, parse(&String::from_utf8_lossy(&output.stdout)));
        }
    }
    Ok(all)
}

/// Each statistic has a line `NAME: VALUE`.
fn parse(output: &str) -> EthtoolStatistics {
    output
        .lines()
        .filter_map(|line| {
            let (name, value) = line.rsplit_once(':')?;
            Some((name.trim().to_owned(), value.trim().parse().ok()?))
        })
        .collect()
}
