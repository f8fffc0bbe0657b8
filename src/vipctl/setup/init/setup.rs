//! A cluster's configuration, as `init` records it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use vipctl_common::error::CliError;
use vipd_config::ConfigDocument;
use vipd_config::bundle::{BlueprintHost, ClusterBlueprint};
use vipd_model::{Name, RouteTableId};

use super::cidr::Cidr;
use super::discovery::{self, AwsCliOverrides, DiscoveredVpc, Ec2HostQuery};

/// The longest prefix that leaves room for a VPC's id in the 64 characters of a role's name.
const NAME_MAX: usize = 42;

/// A cluster's configuration, including the values that were discovered in AWS.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterSetup {
    #[serde(rename = "group")]
    pub blueprint: ClusterBlueprint,
    pub region: Option<String>,
    /// The profile of the AWS CLI.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    pub vpc: Option<String>,
    /// The AWS account that owns the route tables.
    pub account: Option<String>,
    /// The account of the hosts and the Elastic IPs. Set only if it differs from `account`, as in a shared VPC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_account: Option<String>,
    pub ports: Vec<u16>,
    pub clients: Vec<Cidr>,
    /// Whether the operator has chosen to end the connection tracking, by opening `ports` to every address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub untracked: bool,
    /// Whether `aws.sh` may change a security group or a role that other instances have too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_sharing: bool,
    pub operators: Vec<Cidr>,
    /// The home zone and member of each route table, for zonal routing. A table has an entry only if all its subnets
    /// are in one zone and that zone has a member.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub homes: BTreeMap<RouteTableId, RouteTableHomeZone>,
}

/// The zone that contains all subnets of a route table, and a member in that zone. `aws.sh` points the table's new
/// routes to this member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RouteTableHomeZone {
    pub zone: String,
    pub member: Name,
}

/// A host from the command line that is not yet in the cluster.
pub(super) struct NewHost {
    pub name: Option<Name>,
    pub address: Ipv4Addr,
    pub is_witness: bool,
}

impl ClusterSetup {
    /// Returns `0.0.0.0/0` if the cluster has an IPv4 VIP, and `::/0` if it has an IPv6 VIP.
    pub(super) fn everywhere(&self) -> BTreeSet<IpNet> {
        let all = [IpNet::from(Ipv4Net::default()), IpNet::from(Ipv6Net::default())];
        all.into_iter().filter(|all| self.blueprint.vips.iter().any(|vip| all.contains(&vip.ip()))).collect()
    }

    /// The networks to which `aws.sh` opens the ports only in order to end the tracking.
    pub(super) fn opened(&self) -> BTreeSet<IpNet> {
        let is_opened = |all: &IpNet| self.untracked && !self.clients.contains(&Cidr(*all));
        self.everywhere().into_iter().filter(is_opened).collect()
    }

    /// All networks to which `aws.sh` opens the ports.
    pub(super) fn admitted(&self) -> BTreeSet<IpNet> {
        self.clients.iter().map(|cidr| cidr.0).chain(self.opened()).collect()
    }

    pub(super) fn cli(&self) -> AwsCliOverrides {
        AwsCliOverrides { region: self.region.clone(), profile: self.profile.clone() }
    }

    /// Reads the VPC of the cluster's hosts.
    pub(super) fn find_vpc(&self) -> Result<DiscoveredVpc, CliError> {
        self.find_vpc_with(&[], Some(self))
    }

    pub(super) fn find_vpc_with(
        &self,
        new: &[NewHost],
        last: Option<&Self>,
    ) -> Result<DiscoveredVpc, CliError> {
        let known = self.blueprint.hosts.iter().map(|host| (host.address, host.is_witness));
        let all = known.chain(new.iter().map(|host| (host.address, host.is_witness)));
        let mut lookups = Vec::new();
        for (address, is_witness) in all {
            let is_member =
                last.is_some_and(|last| last.blueprint.hosts.iter().any(|host| host.address == address));
            lookups.push(Ec2HostQuery { address, is_witness, may_be_gone: is_member });
        }
        let mut vpc = discovery::find(&lookups, self.vpc.as_deref(), &self.cli())?;
        let own = format!("{}-{}", aws_name(&self.blueprint), vpc.id);
        for interface in &mut vpc.interfaces {
            interface.groups.sort_by_key(|group| group.group_name.as_ref() != Some(&own));
        }
        Ok(vpc)
    }

    /// Returns the member that most of the cluster's routes point to. If no route points to a member, the Elastic IPs are
    /// counted instead. Returns `None` if no member has either, or if the routing is zonal, which hides the owner.
    pub(super) fn owner(&self, vpc: &DiscoveredVpc) -> Option<Name> {
        let blueprint = &self.blueprint;
        if blueprint.is_zonal {
            return None;
        }
        let mut targets: Vec<Ipv4Addr> = vpc
            .routes_to_hosts()
            .filter(|(vip, _)| blueprint.vips.contains(vip))
            .map(|(_, host)| host)
            .collect();
        if targets.is_empty() && !blueprint.elastic_ips.is_empty() {
            let found = vpc.elastic_ips(&blueprint.elastic_ips).unwrap_or_default();
            targets.extend(found.iter().filter_map(|ip| vpc.host_with(ip.network_interface_id.as_ref()?)));
        }
        let share = |host: &&BlueprintHost| targets.iter().filter(|target| **target == host.address).count();
        blueprint.hosts.iter().filter(|host| share(host) > 0).max_by_key(share).map(|host| host.name.clone())
    }

    pub(super) fn empty(cluster: Name) -> Self {
        let blueprint = ClusterBlueprint {
            cluster,
            hosts: vec![],
            vips: vec![],
            route_tables: vec![],
            has_admin_port: false,
            elastic_ips: vec![],
            is_zonal: false,
            peer_port: None,
            service_ports: vec![],
            settings: ConfigDocument::default(),
        };
        Self {
            blueprint,
            region: None,
            profile: None,
            vpc: None,
            account: None,
            host_account: None,
            ports: vec![],
            clients: vec![],
            untracked: false,
            accept_sharing: false,
            operators: vec![],
            homes: BTreeMap::new(),
        }
    }
}

/// Returns the name of what belongs to the cluster in AWS. `aws.sh` appends the VPC's id, because IAM is global, and another
/// VPC may have a cluster of the same name.
pub(super) fn aws_name(blueprint: &ClusterBlueprint) -> String {
    format!("vipd-{}", blueprint.cluster).chars().take(NAME_MAX).collect()
}

pub(super) fn add<T: Clone + PartialEq>(list: &mut Vec<T>, more: &[T]) {
    for value in more {
        if !list.contains(value) {
            list.push(value.clone());
        }
    }
}
