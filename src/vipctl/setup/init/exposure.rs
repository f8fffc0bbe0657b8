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
        let affected = SecurityGroupInterfaces { setup, interfaces, subnets };
        let mut ipv4 = affected.reasons("a public address", Ec2Interface::has_public_ipv4, |subnet| {
            subnet.map_public_ip_on_launch
        });
        if !setup.blueprint.elastic_ips.is_empty() {
            ipv4.push("the members get Elastic IPs".to_owned());
        }
        let ipv6 = affected.reasons("an IPv6 address", Ec2Interface::has_ipv6, |subnet| {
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

/// The interfaces in the security groups that `aws.sh` changes.
struct SecurityGroupInterfaces<'a> {
    setup: &'a ClusterSetup,
    interfaces: Vec<Ec2Interface>,
    subnets: Vec<Subnet>,
}

impl SecurityGroupInterfaces<'_> {
    /// Returns a reason for each interface that `has` an address of this `kind`, or whose subnet `assigns` one.
    fn reasons(
        &self,
        kind: &str,
        has: fn(&Ec2Interface) -> bool,
        assigns: fn(&Subnet) -> bool,
    ) -> Vec<String> {
        let mut reasons = Vec::new();
        for interface in &self.interfaces {
            if has(interface) {
                reasons.push(format!("{} has {kind}", self.name_of(interface)));
            } else if let Some(subnet) = self.subnet_of(interface)
                && assigns(subnet)
            {
                // Such an instance gets its address when it starts, and so does its successor.
                reasons.push(format!(
                    "{} would get {kind} from {}",
                    self.name_of(interface),
                    subnet.subnet_id
                ));
            }
        }
        reasons
    }

    fn name_of(&self, interface: &Ec2Interface) -> String {
        let host = self.setup.blueprint.hosts.iter().find(|host| interface.has_primary(host.address));
        host.map_or_else(|| interface.network_interface_id.clone(), |host| host.name.to_string())
    }

    fn subnet_of(&self, interface: &Ec2Interface) -> Option<&Subnet> {
        self.subnets.iter().find(|subnet| Some(&subnet.subnet_id) == interface.subnet_id.as_ref())
    }
}
