//! Checks vipd's own ports.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use super::finding::{DoctorFinding, FindingLevel};
use super::host::{FilesystemRoot, unread};
use vipd_config::Config;

/// Despite the `ipv4` in their paths, these two sysctls also apply to IPv6.
const RANGE: &str = "proc/sys/net/ipv4/ip_local_port_range";
const RESERVED: &str = "proc/sys/net/ipv4/ip_local_reserved_ports";

/// The addresses on which vipd listens.
pub fn addresses(config: &Config) -> Vec<SocketAddr> {
    [Some(config.peer_listen), config.admin_listen, config.metrics_listen].into_iter().flatten().collect()
}

/// Checks that the kernel cannot give one of vipd's ports to an outgoing connection.
pub fn ephemeral(root: &FilesystemRoot, own: &[SocketAddr]) -> DoctorFinding {
    let check = "ephemeral-ports";
    let why = "while vipd restarts, an outgoing connection can get such a port as its source port, and vipd cannot \
               listen on it until that connection has ended";
    let Some(ephemeral) = root.read(RANGE).and_then(|text| range(&text)) else {
        return unread(check, &FilesystemRoot::shown(RANGE), why, "sysctl net.ipv4.ip_local_port_range");
    };
    let shown = format!("{}-{}", ephemeral.start(), ephemeral.end());
    let reserved = root.read(RESERVED).unwrap_or_default();
    let is_reserved = |port: &u16| reserved.split(',').filter_map(range).any(|ports| ports.contains(port));
    let exposed =
        own.iter().map(SocketAddr::port).filter(|port| ephemeral.contains(port) && !is_reserved(port));
    let exposed: Vec<_> = exposed.map(|port| port.to_string()).collect();
    if exposed.is_empty() {
        return DoctorFinding::ok(
            check,
            format!("vipd's ports are reserved, or outside the ephemeral range {shown}"),
        );
    }
    // Writing the sysctl replaces the whole list, so the suggested command repeats the ports that are already reserved.
    let list = format!("{},{}", reserved.trim(), exposed.join(","));
    DoctorFinding::new(
        FindingLevel::Warn,
        check,
        format!(
            "the ephemeral range {shown} (net.ipv4.ip_local_port_range) includes vipd's port {}",
            exposed.join(", ")
        ),
        why,
        format!(
            "sysctl -w net.ipv4.ip_local_reserved_ports={} (and in /etc/sysctl.d)",
            list.trim_start_matches(',')
        ),
    )
}

/// Parses `80`, `80-90` and `80 90`.
fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let text = text.trim();
    let (first, last) = text.split_once(['-', ' ', '\t']).unwrap_or((text, text));
    Some(first.parse().ok()?..=last.trim().parse().ok()?)
}

/// Warns that vipd cannot listen on its metrics port.
pub fn metrics(problem: String) -> DoctorFinding {
    DoctorFinding::new(
        FindingLevel::Warn,
        "metrics",
        problem,
        "Prometheus and other monitors do not reach this member, so its alerts cannot fire",
        "vipd listens within a second once the address exists and the port is free; or change metrics.listen and restart vipd",
    )
}
