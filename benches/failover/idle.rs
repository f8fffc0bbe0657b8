//! Measures what a member costs at rest: processor time, memory, and bytes on the wire.

use std::time::{Duration, Instant};

use serde::Serialize;
use vip_lab::clock::boot_ns;
use vip_lab::ec2::calls::Call;

use crate::bed::Testbed;
use crate::daemons::Daemons;
use crate::plan::{Group, System};

/// The cost of one member.
#[derive(Debug, Serialize)]
pub struct Idle {
    pub system: &'static str,
    pub setting: &'static str,
    pub member: String,
    pub role: &'static str,
    /// CPU use in percent of one core. It includes child processes that have exited, such as keepalived's checks.
    pub core_percent: f64,
    /// The resident memory of all the daemon's processes. A shared page counts once for each process.
    pub rss_mib: f64,
    /// Bytes per second on the member's interface, in both directions.
    pub wire_bytes_s: f64,
    /// DescribeRouteTables calls per minute.
    pub route_reads_min: f64,
}

/// The kernel's figures for a member's processes.
struct Reading {
    /// CPU time in ticks of 10 ms (proc_pid_stat(5), USER_HZ).
    ticks: u64,
    rss_kib: u64,
    wire: u64,
}

/// Waits for `settle`, and then measures all members for the duration `watch`. No client is running.
pub fn watch(
    bed: &Testbed,
    daemons: &mut dyn Daemons,
    group: &Group,
    settle: Duration,
    watch: Duration,
) -> anyhow::Result<Vec<Idle>> {
    let owner = daemons.ready(bed)?;
    std::thread::sleep(settle);
    let (begun, since_ns) = (Instant::now(), boot_ns());
    let read = |member: &str| -> anyhow::Result<Reading> { read(&daemons.pids(bed, member)?) };
    let before: Vec<(String, Reading)> =
        bed.members().into_iter().map(|m| Ok((m.clone(), read(&m)?))).collect::<anyhow::Result<_>>()?;
    std::thread::sleep(watch);
    let calls = bed.calls(since_ns)?;
    let is_read = |member: &str, call: &&Call| {
        call.action == "DescribeRouteTables" && call.member.as_deref() == Some(member)
    };
    let mut all = Vec::new();
    for (member, old) in before {
        let new = read(&member)?;
        let seconds = begun.elapsed().as_secs_f64();
        let reads = calls.iter().filter(|call| is_read(&member, call)).count();
        all.push(Idle {
            system: group.system.name(),
            setting: group.system.setting(),
            role: role(group.system, member == owner),
            route_reads_min: 60.0 * to_f64(reads as u64) / seconds,
            member,
            core_percent: to_f64(new.ticks.saturating_sub(old.ticks)) / seconds,
            rss_mib: to_f64(new.rss_kib) / 1024.0,
            wire_bytes_s: to_f64(new.wire.saturating_sub(old.wire)) / seconds,
        });
    }
    Ok(all)
}

fn role(system: System, first: bool) -> &'static str {
    match (system, first) {
        (System::Yardstick, true) => "asks",
        (System::Yardstick, false) => "answers",
        (System::Vipd(_) | System::Keepalived(_), true) => "owner",
        (System::Vipd(_) | System::Keepalived(_), false) => "other",
    }
}

/// Converts a count to a float, saturating at `u32::MAX`.
pub fn to_f64(n: u64) -> f64 {
    f64::from(u32::try_from(n).unwrap_or(u32::MAX))
}

fn read(pids: &[i32]) -> anyhow::Result<Reading> {
    let mut reading = Reading { ticks: 0, rss_kib: 0, wire: 0 };
    for pid in pids {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        // These are utime, stime, cutime and cstime.
        reading.ticks += (11..15).filter_map(|i| fields.get(i)?.parse::<u64>().ok()).sum::<u64>();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let rss = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap_or_default();
        reading.rss_kib += rss.split_whitespace().nth(1).and_then(|n| n.parse::<u64>().ok()).unwrap_or(0);
        // Do not sum this value: the counters belong to the namespace, so every process reports the same.
        reading.wire = wire_bytes(&std::fs::read_to_string(format!("/proc/{pid}/net/dev"))?);
    }
    Ok(reading)
}

/// Sums the received and sent bytes of every interface except `lo`.
fn wire_bytes(devices: &str) -> u64 {
    let others = devices.lines().skip(2).filter(|line| !line.trim_start().starts_with("lo:"));
    others
        .map(|line| {
            let counters = line.split(':').nth(1).unwrap_or_default();
            let numbers: Vec<u64> = counters.split_whitespace().filter_map(|n| n.parse().ok()).collect();
            numbers.first().unwrap_or(&0) + numbers.get(8).unwrap_or(&0)
        })
        .sum()
}
