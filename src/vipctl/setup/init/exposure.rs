//! Finds the interfaces that the internet would reach if `aws.sh` opened the service's ports to every address.
//!
//! A rule applies to every interface in its security group, so other instances than the hosts count too.

use std::collections::BTreeSet;

use ipnet::IpNet;
use vipctl_common::error::CliError;

use super::discovery::{DiscoveredVpc, Ec2Interface, Subnet};
use super::setup::ClusterSetup;

/// Why the internet would reach an interface, for each IP version.
pub(super) struct InternetExposure {
    ipv4: Vec<String>,
    ipv6: Vec<String>,
    /// Why the subnets could not be read. The lists then lack the addresses that a subnet would assign.
    pub subnets_unread: Option<CliError>,
}

impl InternetExposure {
    /// Reads all interfaces in the security groups that `aws.sh` changes: the first group of each host.
    pub(super) fn read(setup: &ClusterSetup, vpc: &DiscoveredVpc) -> Result<Self, CliError> {
        let hosts = setup.blueprint.hosts.iter().filter_map(|host| vpc.interface(host.address));
        let changed: BTreeSet<&str> =
            hosts.filter_map(|host| Some(host.groups.first()?.group_id.as_str())).collect();
        let interfaces = vpc.interfaces_in(&changed)?;
        let (subnets, subnets_unread) = match vpc.subnets() {
            Ok(subnets) => (subnets, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let name = |interface: &Ec2Interface| {
            let host = setup.blueprint.hosts.iter().find(|host| interface.has_primary(host.address));
            host.map_or_else(|| interface.network_interface_id.clone(), |host| host.name.to_string())
        };
        let reasons = |kind: &str, has: fn(&Ec2Interface) -> bool, assigns: fn(&Subnet) -> bool| {
            let reason = |interface: &Ec2Interface| {
                if has(interface) {
                    return Some(format!("{} has {kind}", name(interface)));
                }
                // Such an instance gets its address when it starts, and so does its successor.
                let subnet =
                    subnets.iter().find(|subnet| Some(&subnet.subnet_id) == interface.subnet_id.as_ref());
                let subnet = subnet.filter(|subnet| assigns(subnet))?;
                Some(format!("{} would get {kind} from {}", name(interface), subnet.subnet_id))
            };
            interfaces.iter().filter_map(reason).collect::<Vec<_>>()
        };
        let mut ipv4 = reasons("a public address", Ec2Interface::has_public_ipv4, |subnet| {
            subnet.map_public_ip_on_launch
        });
        if !setup.blueprint.elastic_ips.is_empty() {
            ipv4.push("the members get Elastic IPs".to_owned());
        }
        let ipv6 = reasons("an IPv6 address", Ec2Interface::has_ipv6, |subnet| {
            subnet.assign_ipv6_address_on_creation
        });
        Ok(Self { ipv4, ipv6, subnets_unread })
    }

    /// The reasons that apply to rules for `networks`, each of which is `0.0.0.0/0` or `::/0`.
    pub(super) fn to(&self, networks: &BTreeSet<IpNet>) -> Vec<String> {
        let reasons = |network: &IpNet| if network.addr().is_ipv4() { &self.ipv4 } else { &self.ipv6 };
        networks.iter().flat_map(reasons).cloned().collect()
    }
}
