//! The checks of `vipctl doctor` that need no EC2: those of a host, and those of a cluster's status. The daemon runs them,
//! and so does vipctl if the daemon does not answer.
//!
//! Invariant: a check changes nothing. It reads files below a root directory, which tests can replace.

#![warn(unreachable_pub)]

pub mod agents;
pub mod certificate;
pub mod cluster;
pub mod disk;
pub mod finding;
pub mod haproxy;
pub mod health;
pub mod host;
pub mod own_ports;
mod problems;
pub mod service_ports;
pub mod stopped;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use self::finding::{DoctorFinding, FindingLevel};
use self::host::FilesystemRoot;
use vipd_api::proto;
use vipd_api::routes;
use vipd_api::words::ClusterState;
use vipd_config::Config;
use vipd_model::{RoutingMode, Vip};
use vipd_net::survey::HostNetworkSnapshot;
use vipd_runtime::clock;

/// Runs the checks that read the host's files. Scanning thousands of processes in `/proc` could delay heartbeats, so
/// the checks run on a blocking thread.
pub async fn of_the_host(
    root: FilesystemRoot,
    network: io::Result<HostNetworkSnapshot>,
    config: Arc<Config>,
    witness: bool,
    rules: Vec<(Vip, String)>,
    private_ips: Vec<Vip>,
) -> Vec<DoctorFinding> {
    let task = tokio::task::spawn_blocking(move || {
        let mut all = certificate::tls(&root, &config, clock::wall());
        all.extend([host::scheduling(&root), host::locked_memory(&root)]);
        all.push(own_ports::ephemeral(&root, &own_ports::addresses(&config)));
        if !witness {
            all.extend(host_prerequisites(&root, &network, &config, &private_ips));
            all.extend(loops(&root, &config.vip.addresses, &rules));
        }
        all
    });
    // The default is never used: the task fails only if it panics, and a panic terminates the whole process.
    task.await.unwrap_or_default()
}

/// Checks that the kernel drops a VIP's packets while another member has the VIP. Checks one VIP per IP version.
fn loops(root: &FilesystemRoot, vips: &[Vip], rules: &[(Vip, String)]) -> Vec<DoctorFinding> {
    let families: BTreeSet<_> = vips.iter().map(|vip| host::family(*vip)).collect();
    let first_of = |family| vips.iter().find(|vip| host::family(**vip) == family);
    families.into_iter().filter_map(first_of).map(|vip| host::ip_forward(root, *vip, rules)).collect()
}

/// Checks the host's prerequisites for serving the VIP.
fn host_prerequisites(
    root: &FilesystemRoot,
    network: &io::Result<HostNetworkSnapshot>,
    config: &Config,
    private_ips: &[Vip],
) -> Vec<DoctorFinding> {
    let mut all = vec![host::interface(root, &config.vip.interface)];
    match network {
        Ok(network) => {
            let addresses = [&config.vip.addresses, private_ips].concat();
            all.extend(haproxy::bind_for_ports(root, network, &addresses, &config.health.service_ports));
            all.extend(haproxy::foreign_ports(root, network, &config.health));
        }
        Err(error) => all.push(haproxy::unlisted(error)),
    }
    all.extend(haproxy::lacking_settings(root, &config.health));
    all.extend(health::missing_socket(root, &config.health));
    all.extend(host::rp_filter(root, &config.vip.addresses));
    all.extend(agents::agents(root, &config.vip.interface));
    all
}

/// Checks that the VIP is on the member's interface exactly if it should be.
pub fn address(status: &proto::Status, me: &proto::Member) -> Option<DoctorFinding> {
    let owns = status.owner.as_ref() == Some(&me.name) && status.state() != ClusterState::Moving;
    let check = "address";
    let is_zonal = routes::is_zonal(status) || me.routing.as_deref() == Some(RoutingMode::Zonal.into_str());
    match (owns, me.vip_local) {
        _ if me.configured_vips.is_empty() && !me.configured_elastic_ips.is_empty() => None,
        (_, true) if is_zonal => {
            Some(DoctorFinding::ok(check, "this member has the VIP, as every member does with zonal routing"))
        }
        (_, false) if is_zonal => Some(DoctorFinding::new(
            FindingLevel::Fail,
            check,
            "the VIP is not on this member's interface",
            "this member cannot serve its zone",
            "journalctl -u vipd; who takes it away? ip monitor address",
        )),
        (true, true) => Some(DoctorFinding::ok(check, "the owner has the VIP")),
        (true, false) => Some(DoctorFinding::new(
            FindingLevel::Fail,
            check,
            "this member owns the VIP, and the address is not on its interface",
            "HAProxy's answers do not come from the VIP",
            "journalctl -u vipd; who takes it away? ip monitor address",
        )),
        (false, true) if me.relay.as_ref().is_some_and(|relay| relay.connections > 0) => {
            Some(DoctorFinding::ok(check, "this member keeps the address for connections from before a move"))
        }
        (false, true) if status.state() != ClusterState::Moving && status.has_quorum() => {
            Some(DoctorFinding::new(
                FindingLevel::Warn,
                check,
                "this member does not own the VIP, and has the address",
                "its own connections to the VIP stay here instead of reaching the owner",
                "wait: vipd removes it when no route points here and the connections from before a move have ended (vipctl status \
             counts them); if it stays, who puts it there? ip monitor address",
            ))
        }
        (false, _) => None,
    }
}
