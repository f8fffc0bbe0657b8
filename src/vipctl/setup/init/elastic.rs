//! Checks the Elastic IPs in a cluster's configuration.

use std::net::IpAddr;

use vipctl_common::error::{CliError, CliErrorKind};
use vipd_config::bundle::ClusterBlueprint;

use super::cidr::Cidr;
use super::discovery::{DiscoveredVpc, Ec2ElasticIp};
use super::setup::ClusterSetup;

/// Checks the cluster's Elastic IPs, and fails if one does not exist. Returns warnings if moving an Elastic IP would
/// disrupt its current use, or if it cannot move to one of the hosts.
pub(super) fn check(blueprint: &ClusterBlueprint, vpc: &DiscoveredVpc) -> Result<Vec<String>, CliError> {
    if blueprint.elastic_ips.is_empty() {
        return Ok(Vec::new());
    }
    let found = vpc.elastic_ips(&blueprint.elastic_ips)?;
    let mut warnings = Vec::new();
    for id in &blueprint.elastic_ips {
        let Some(ip) = found.iter().find(|ip| ip.allocation_id == *id) else {
            return Err(CliError::new(
                CliErrorKind::Usage,
                format!("the Elastic IP {id} does not exist in the hosts' region and account"),
                "aws ec2 describe-addresses lists the allocations, and aws ec2 allocate-address makes one",
            ));
        };
        warnings.extend(in_use(ip, vpc));
        warnings.extend(out_of_reach(ip, blueprint, vpc));
    }
    Ok(warnings)
}

/// Returns a warning if an HAProxy host is outside the Elastic IP's network border group. An Elastic IP can move only
/// within its border group, which is either a region's Availability Zones or a set of Local Zones.
fn out_of_reach(ip: &Ec2ElasticIp, blueprint: &ClusterBlueprint, vpc: &DiscoveredVpc) -> Option<String> {
    let border = ip.network_border_group.as_deref()?;
    let is_inside = |zone: &str| zone.strip_prefix(border).is_some_and(|letter| letter.len() <= 1);
    let mut proxies = blueprint.hosts.iter().filter(|host| !host.is_witness);
    let host = proxies.find(|host| vpc.zones.get(&host.address).is_some_and(|zone| !is_inside(zone)))?;
    Some(format!(
        "{} cannot move to {}, whose zone is outside the network border group {border}: take hosts inside it",
        ip.allocation_id, host.name
    ))
}

fn in_use(ip: &Ec2ElasticIp, vpc: &DiscoveredVpc) -> Option<String> {
    let id = &ip.allocation_id;
    let public_ip = ip.public_ip;
    let eni = ip.network_interface_id.as_ref().filter(|eni| !eni.is_empty())?;
    match vpc.host_with(eni) {
        None => Some(format!(
            "{id} ({public_ip}) is associated with {eni}, which is not a member's. vipd takes that traffic over"
        )),
        Some(primary) if ip.private_ip_address == Some(primary) => Some(format!(
            "{id} ({public_ip}) is on the primary address {primary}, so that host may lose its path to EC2 when vipd \
             moves it. Create a VPC endpoint for EC2 first: docs/MIGRATION.md#keep-a-path-to-ec2"
        )),
        Some(_) => None,
    }
}

/// Returns a warning if `aws.sh` does not open the service ports to any public IPv4 network. Clients of an Elastic IP
/// connect from public addresses.
pub(super) fn closed_ports(setup: &ClusterSetup) -> Option<String> {
    let is_public = |cidr: &Cidr| matches!(cidr.0.addr(), IpAddr::V4(ip) if !ip.is_private());
    let needs_rules = !setup.blueprint.elastic_ips.is_empty() && !setup.ports.is_empty();
    (needs_rules && !setup.clients.iter().any(is_public)).then(|| {
        "the script opens no port for clients of the Elastic IPs. To allow the internet, add --clients 0.0.0.0/0".to_owned()
    })
}
