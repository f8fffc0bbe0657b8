//! Examines a host whose vipd does not answer. `vipctl` runs this itself, so nothing here needs the daemon or EC2.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;

use super::finding::{DoctorFinding, FindingLevel};
use super::host::FilesystemRoot;
use super::{certificate, haproxy, host_prerequisites, own_ports};
use vipd_api::proto;
use vipd_config::{Config, ConfigError};
use vipd_net::survey::{self, HostNetworkSnapshot};
use vipd_runtime::clock;
use vipd_transport::tls::TransportSecurity;

const CHECK: &str = "vipd";

const CANNOT_START: &str = "vipd cannot start";

/// Examines this host, using the configuration file at `path`. Returns `None` if the file does not exist or this user
/// may not read it, because the host may then not be a member at all.
pub async fn examine(path: &Path) -> Option<proto::Diagnosis> {
    let config = match Config::load(path) {
        Ok(config) => config,
        Err(ConfigError::Unreadable { source, .. })
            if matches!(source.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) =>
        {
            return None;
        }
        Err(error) => {
            let findings = vec![refused(path, &error).of(THIS_HOST)];
            return Some(proto::Diagnosis {
                cluster: path.display().to_string(),
                findings,
                set_up_by_init: false,
            });
        }
    };
    let root = FilesystemRoot::new("/");
    let mut network = survey::network().await;
    let mut all = vec![DoctorFinding::ok(CHECK, format!("{} is valid", path.display()))];
    all.extend(credentials(&config));
    all.push(DoctorFinding::new(
        FindingLevel::Fail,
        CHECK,
        "vipd is not running on this host, or does not answer, so EC2 and the cluster were not checked",
        "this member neither votes nor takes over",
        "systemctl status vipd; journalctl -u vipd -n 50",
    ));
    if let Ok(network) = &mut network {
        all.extend(taken_ports(&config, network));
    }
    all.extend(certificate::tls(&root, &config, clock::wall()));
    all.push(own_ports::ephemeral(&root, &own_ports::addresses(&config)));
    if !config.is_witness() {
        all.extend(host_prerequisites(&root, &network, &config, &[]));
        all.extend(haproxy::inspect(&root, &config.health, None).loaded.finding());
    }
    let findings = all.into_iter().map(|finding| finding.of(config.member.as_str())).collect();
    Some(proto::Diagnosis {
        cluster: config.cluster.to_string(),
        findings,
        set_up_by_init: config.is_set_up_by_init,
    })
}

/// Shown in place of the member's name, which is unknown if the configuration was refused.
const THIS_HOST: &str = "this host";

fn refused(path: &Path, error: &ConfigError) -> DoctorFinding {
    let mend = format!("vipd --check --config {} shows each mistake, and how to correct it", path.display());
    DoctorFinding::new(FindingLevel::Fail, CHECK, error.to_string(), CANNOT_START, mend)
}

fn credentials(config: &Config) -> Option<DoctorFinding> {
    let error = TransportSecurity::of_member(config).err()?;
    Some(DoctorFinding::new(FindingLevel::Fail, CHECK, error.to_string(), CANNOT_START, error.next()))
}

/// Warns if any of vipd's own ports is already in use. Also removes the listeners on those ports from `network`, so
/// that later checks do not mistake them for service ports.
fn taken_ports(config: &Config, network: &mut HostNetworkSnapshot) -> Vec<DoctorFinding> {
    let ports: Vec<u16> = own_ports::addresses(config)
        .into_iter()
        .filter(|own| is_taken(network, *own))
        .map(|own| own.port())
        .collect();
    network.listeners.retain(|listener| !ports.contains(&listener.address.port()));
    ports.into_iter().map(port_in_use).collect()
}

fn is_taken(network: &HostNetworkSnapshot, own: SocketAddr) -> bool {
    let mut on_port = network.listeners.iter().filter(|listener| listener.address.port() == own.port());
    on_port.any(|listener| own.ip().is_unspecified() || listener.covers(own.ip()))
}

fn port_in_use(port: u16) -> DoctorFinding {
    DoctorFinding::new(
        FindingLevel::Warn,
        CHECK,
        format!("port {port} is in use"),
        "either vipd runs and hangs, or another program keeps vipd from listening",
        format!("ss -ltnp 'sport = :{port}' names the process"),
    )
}
