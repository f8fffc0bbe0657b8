//! Runs wrk for one slice.

use std::net::{IpAddr, SocketAddr};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process};
use vip_lab::spec::VIP_PORT;

use super::Workload;

pub const CONNECTIONS: usize = 32;
/// wrk accepts only whole seconds as a duration, so the benchmark interrupts it. wrk stops at its next tenth of a
/// second, and computes the rate from the time that it really ran.
const INTERRUPT_AFTER: Duration = Duration::from_millis(250);

/// Runs wrk in the calling thread's namespace and on its core, and returns the requests per second. Fails if any
/// request fails.
pub fn rate(vip: IpAddr, workload: Workload) -> anyhow::Result<f64> {
    let mut command = Command::new("wrk");
    command.args(["--threads", "1", "--connections", &CONNECTIONS.to_string(), "--duration", "5"]);
    if workload == Workload::NewConnections {
        command.args(["--header", "Connection: close"]);
    }
    command.arg(format!("http://{}/", SocketAddr::new(vip, VIP_PORT))).stdout(Stdio::piped());
    let child = command.spawn().context("cannot run wrk: ./cluster/setup.sh wrk")?;
    std::thread::sleep(INTERRUPT_AFTER);
    kill_process(Pid::from_child(&child), Signal::INT)?;
    let report = String::from_utf8(child.wait_with_output()?.stdout)?;
    ensure!(
        !report.contains("Socket errors") && !report.contains("Non-2xx"),
        "requests have failed: {report}"
    );
    let rate = report.lines().find_map(|line| line.strip_prefix("Requests/sec:")?.trim().parse().ok());
    rate.filter(|rate| *rate > 0.0).with_context(|| format!("wrk has reported no rate: {report}"))
}
