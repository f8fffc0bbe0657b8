//! Finds the declared ports that another process than the checked HAProxy serves. Its death moves no client.

use std::collections::BTreeSet;

use crate::finding::{DoctorFinding, FindingLevel};
use crate::host::FilesystemRoot;
use vipd_api::problem::NameList;
use vipd_config::HealthConfig;
use vipd_haproxy_cfg::files::{self, HaproxyCfgFiles};
use vipd_net::survey::HostNetworkSnapshot;

pub fn foreign_ports(
    root: &FilesystemRoot,
    network: &HostNetworkSnapshot,
    health: &HealthConfig,
) -> Option<DoctorFinding> {
    let HaproxyCfgFiles { config, unread, .. } = &*files::read_beside(root, health.haproxy_socket.as_deref());
    if !unread.is_empty() || config.binds().next().is_none() {
        return None;
    }
    let listening = network.listeners.iter().map(|socket| socket.address.port());
    let foreign: BTreeSet<u16> = listening
        .filter(|port| {
            health.service_ports.contains(port)
                && !config.may_listen_on(*port)
                && !has_tcp_check(health, *port)
        })
        .collect();
    let first = foreign.first()?;
    let ports = NameList::of(&foreign);
    Some(DoctorFinding::new(
        FindingLevel::Warn,
        "other-process",
        format!(
            "another process listens on the declared {} {ports}: HAProxy's configuration has no such bind line",
            ports.pick("port", "ports")
        ),
        "if that process dies, vipctl status reports the lacking port, but its clients stay on this member",
        format!(
            "check each such port in [health], for example with tcp = [\"127.0.0.1:{first}\"] (health.tcp)"
        ),
    ))
}

fn has_tcp_check(health: &HealthConfig, port: u16) -> bool {
    health.tcp.iter().any(|address| address.ends_with(&format!(":{port}")))
}
