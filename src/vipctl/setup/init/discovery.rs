//! Looks up the hosts' VPC by running the AWS CLI, which `aws.sh` needs anyway. As a result, all of the CLI's
//! authentication methods work, including SSO.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

use ipnet::IpNet;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use vipctl_common::error::{CliError, CliErrorKind};
use vipd_config::region_of_zone;
use vipd_model::{AllocationId, RouteTableId, Vip};

use super::rules::{SecurityGroup, SecurityGroupReference};

/// Without this option, EC2 hides the instances that services such as EKS and ECS manage. An AWS CLI from before April 2026
/// refuses it by name.
const INCLUDE_MANAGED: &str = "--include-managed-resources";

/// Optional overrides for the AWS CLI's default region and profile.
#[derive(Clone)]
pub(super) struct AwsCliOverrides {
    pub region: Option<String>,
    pub profile: Option<String>,
}

pub(super) struct DiscoveredVpc {
    cli: AwsCliOverrides,
    pub id: String,
    pub region: Option<String>,
    /// The AWS account that owns the route tables.
    pub account: Option<String>,
    /// The AWS account that owns the hosts. In a shared VPC it differs from `account`.
    pub host_account: Option<String>,
    /// The zone of each host in the VPC. A witness outside the VPC has no entry.
    pub zones: BTreeMap<Ipv4Addr, String>,
    /// The route tables that are in use by subnets.
    pub route_tables: Vec<RouteTableId>,
    pub cidrs: Vec<IpNet>,
    /// The destinations of all routes, excluding default routes.
    pub routed: Vec<IpNet>,
    /// The hosts' interfaces.
    pub interfaces: Vec<Ec2Interface>,
    tables: Vec<Ec2RouteTable>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Ec2ElasticIp {
    pub allocation_id: AllocationId,
    pub public_ip: Ipv4Addr,
    pub network_interface_id: Option<String>,
    pub private_ip_address: Option<Ipv4Addr>,
    pub network_border_group: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Subnet {
    pub subnet_id: String,
    availability_zone: String,
    #[serde(default)]
    pub map_public_ip_on_launch: bool,
    #[serde(default)]
    pub assign_ipv6_address_on_creation: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Ec2Interface {
    pub network_interface_id: String,
    /// The primary address. An interface in an IPv6-only subnet has none.
    pub private_ip_address: Option<Ipv4Addr>,
    /// The security groups. For a host, the one to which `aws.sh` adds its rules is sorted first.
    #[serde(default)]
    pub groups: Vec<SecurityGroupReference>,
    pub subnet_id: Option<String>,
    availability_zone: String,
    vpc_id: String,
    owner_id: Option<String>,
    attachment: Option<EniAttachment>,
    /// Present if the primary address has a public one.
    association: Option<IgnoredAny>,
    #[serde(default)]
    private_ip_addresses: Vec<EniPrivateIp>,
    #[serde(default)]
    ipv6_addresses: Vec<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EniAttachment {
    instance_id: Option<String>,
    device_index: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EniPrivateIp {
    /// Present if a public address is associated with this private address.
    association: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Ec2RouteTable {
    route_table_id: RouteTableId,
    owner_id: Option<String>,
    routes: Vec<Ec2Route>,
    associations: Vec<Ec2TableAssociation>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Ec2Route {
    destination_cidr_block: Option<String>,
    destination_ipv6_cidr_block: Option<String>,
    network_interface_id: Option<String>,
    gateway_id: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Ec2TableAssociation {
    gateway_id: Option<String>,
    subnet_id: Option<String>,
    #[serde(default)]
    main: bool,
}

/// The primary address of an instance.
pub(super) fn address_of(instance: &str, cli: &AwsCliOverrides) -> Result<Ipv4Addr, CliError> {
    let filter = format!("Name=attachment.instance-id,Values={instance}");
    let interfaces: Vec<Ec2Interface> = describe(cli, "network-interfaces", &[filter], "NetworkInterfaces")?;
    let primary = interfaces.iter().find(|interface| interface.is_primary_of(instance));
    primary.and_then(|interface| interface.private_ip_address).ok_or_else(|| {
        CliError::new(
            CliErrorKind::Usage,
            format!("EC2 knows no instance {instance} with an IPv4 address"),
            "check the id, --profile and --region",
        )
    })
}

/// A host to look for in EC2.
pub(super) struct Ec2HostQuery {
    pub address: Ipv4Addr,
    /// A witness may be outside the VPC.
    pub is_witness: bool,
    /// True for an existing member, whose instance may have been terminated.
    pub may_be_gone: bool,
}

impl Ec2HostQuery {
    fn is_gone(&self, interfaces: &[Ec2Interface]) -> bool {
        let exists = interfaces.iter().any(|one| one.has_primary(self.address));
        // If no host exists, the region or the account is probably wrong.
        self.may_be_gone && !exists && !interfaces.is_empty()
    }
}

/// Finds the VPC of these hosts.
pub(super) fn find(
    hosts: &[Ec2HostQuery],
    vpc: Option<&str>,
    cli: &AwsCliOverrides,
) -> Result<DiscoveredVpc, CliError> {
    let addresses: Vec<String> = hosts.iter().map(|host| host.address.to_string()).collect();
    let mut filters = vec![format!("Name=private-ip-address,Values={}", addresses.join(","))];
    filters.extend(vpc.map(|id| format!("Name=vpc-id,Values={id}")));
    let interfaces: Vec<Ec2Interface> = describe(cli, "network-interfaces", &filters, "NetworkInterfaces")?;
    let proxies: Vec<Ipv4Addr> = hosts
        .iter()
        .filter(|host| !host.is_witness && !host.is_gone(&interfaces))
        .map(|host| host.address)
        .collect();
    let id = common_vpc(&proxies, &interfaces)?.to_owned();
    let tables: Vec<Ec2RouteTable> =
        describe(cli, "route-tables", &[format!("Name=vpc-id,Values={id}")], "RouteTables")?;

    let interfaces: Vec<Ec2Interface> = interfaces.into_iter().filter(|one| one.vpc_id == id).collect();
    let of_proxy = interfaces.iter().find(|one| proxies.iter().any(|proxy| one.has_primary(*proxy)));
    let zones: BTreeMap<_, _> = interfaces
        .iter()
        .filter_map(|one| Some((one.private_ip_address?, one.availability_zone.clone())))
        .collect();
    let routes = || tables.iter().flat_map(|table| &table.routes);
    let local = routes().filter(|route| route.gateway_id.as_deref() == Some("local"));
    let cidrs: BTreeSet<IpNet> = local.filter_map(Ec2Route::destination).collect();
    let region = zones.values().find_map(|zone| Some(region_of_zone(zone)?.to_owned()));
    let cli = AwsCliOverrides { region: region.or_else(|| cli.region.clone()), ..cli.clone() };
    Ok(DiscoveredVpc {
        id,
        region: cli.region.clone(),
        cli,
        account: tables.iter().find_map(|table| table.owner_id.clone()),
        host_account: of_proxy.and_then(|interface| interface.owner_id.clone()),
        route_tables: tables
            .iter()
            .filter(|table| table.is_used())
            .map(|table| table.route_table_id.clone())
            .collect(),
        cidrs: cidrs.into_iter().collect(),
        routed: routes().filter_map(Ec2Route::destination).filter(|net| net.prefix_len() > 1).collect(),
        interfaces,
        zones,
        tables,
    })
}

impl DiscoveredVpc {
    /// The interface of the host with this primary address.
    pub(super) fn interface(&self, address: Ipv4Addr) -> Option<&Ec2Interface> {
        self.interfaces.iter().find(|interface| interface.has_primary(address))
    }

    pub(super) fn has_table(&self, id: &RouteTableId) -> bool {
        self.tables.iter().any(|table| table.route_table_id == *id)
    }

    /// Returns `(destination, host address)` for each /32 or /128 route that points to one of the hosts.
    pub(super) fn routes_to_hosts(&self) -> impl Iterator<Item = (Vip, Ipv4Addr)> {
        self.tables.iter().flat_map(|table| &table.routes).filter_map(|route| {
            Some((
                route.destination()?.to_string().parse().ok()?,
                self.host_with(route.network_interface_id.as_ref()?)?,
            ))
        })
    }

    /// The address of the host with this interface.
    pub(super) fn host_with(&self, eni: &str) -> Option<Ipv4Addr> {
        let interface = self.interfaces.iter().find(|interface| interface.network_interface_id == eni)?;
        interface.private_ip_address
    }

    /// Reads the security groups of the hosts' interfaces.
    pub(super) fn security_groups(&self) -> Result<Vec<SecurityGroup>, CliError> {
        let groups = self.interfaces.iter().flat_map(|interface| &interface.groups);
        let ids: BTreeSet<&str> = groups.map(|group| group.group_id.as_str()).collect();
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let filter = format!("Name=group-id,Values={}", ids.into_iter().collect::<Vec<_>>().join(","));
        describe(&self.cli, "security-groups", &[filter], "SecurityGroups")
    }

    /// Reads all interfaces that have one of these security groups, also those of other instances than the hosts.
    pub(super) fn interfaces_in(&self, groups: &BTreeSet<&str>) -> Result<Vec<Ec2Interface>, CliError> {
        let filter = format!("Name=group-id,Values={}", groups.iter().copied().collect::<Vec<_>>().join(","));
        let list = |words: &[String]| describe(&self.cli, "network-interfaces", words, "NetworkInterfaces");
        match list(&[filter.clone(), INCLUDE_MANAGED.to_owned()]) {
            Err(error) if error.cause.contains(INCLUDE_MANAGED) => list(&[filter]),
            listed => listed,
        }
    }

    /// Looks up `allocations` in EC2. Allocations that do not exist are omitted from the result.
    pub(super) fn elastic_ips(&self, allocations: &[AllocationId]) -> Result<Vec<Ec2ElasticIp>, CliError> {
        let ids: Vec<&str> = allocations.iter().map(AllocationId::as_str).collect();
        let filter = format!("Name=allocation-id,Values={}", ids.join(","));
        describe(&self.cli, "addresses", &[filter], "Addresses")
    }

    pub(super) fn subnets(&self) -> Result<Vec<Subnet>, CliError> {
        describe(&self.cli, "subnets", &[format!("Name=vpc-id,Values={}", self.id)], "Subnets")
    }

    /// Returns the zones of each route table's subnets. A subnet without an explicit association uses the main table.
    pub(super) fn table_zones(&self) -> Result<BTreeMap<RouteTableId, BTreeSet<String>>, CliError> {
        let main = self.tables.iter().find(|table| table.associations.iter().any(|one| one.main));
        let mut zones = BTreeMap::<_, BTreeSet<_>>::new();
        for Subnet { subnet_id, availability_zone, .. } in self.subnets()? {
            if let Some(table) =
                self.tables.iter().find(|table| table.is_associated_with(&subnet_id)).or(main)
            {
                zones.entry(table.route_table_id.clone()).or_default().insert(availability_zone);
            }
        }
        Ok(zones)
    }
}

/// Returns the VPC that contains all `addresses`. Fails unless exactly one VPC matches. Several can match, because the
/// VPCs of an account often have the same CIDR.
fn common_vpc<'a>(addresses: &[Ipv4Addr], interfaces: &'a [Ec2Interface]) -> Result<&'a str, CliError> {
    let has = |vpc: &str, address| interfaces.iter().any(|one| one.vpc_id == vpc && one.has_primary(address));
    let vpcs: BTreeSet<&str> = interfaces.iter().map(|interface| interface.vpc_id.as_str()).collect();
    let fitting: Vec<&str> =
        vpcs.iter().copied().filter(|vpc| addresses.iter().all(|address| has(vpc, *address))).collect();
    let unknown = addresses.iter().find(|address| !vpcs.iter().any(|vpc| has(vpc, **address)));
    let (cause, next) = match (&fitting[..], unknown) {
        ([one], _) => return Ok(one),
        (_, Some(address)) => (
            format!("EC2 knows no network interface with the primary address {address}"),
            "check the address, --profile and --region. If the host is gone, name its successor: NAME=ADDRESS",
        ),
        ([], None) => (
            "the hosts are in different VPCs".to_owned(),
            "take hosts of one VPC; only a witness may be elsewhere",
        ),
        (several, None) => {
            (format!("these addresses exist in {}", several.join(" and ")), "name one: --vpc ID")
        }
    };
    Err(CliError::new(CliErrorKind::Usage, cause, next))
}

impl AwsCliOverrides {
    pub(super) fn options(&self) -> Vec<String> {
        let options = [("--region", &self.region), ("--profile", &self.profile)].into_iter();
        options.filter_map(|(option, value)| Some([option.to_owned(), value.clone()?])).flatten().collect()
    }
}

impl Ec2Interface {
    pub(super) fn has_primary(&self, address: Ipv4Addr) -> bool {
        self.private_ip_address == Some(address)
    }

    fn is_primary_of(&self, instance: &str) -> bool {
        self.attachment
            .as_ref()
            .is_some_and(|to| to.instance_id.as_deref() == Some(instance) && to.device_index == Some(0))
    }

    pub(super) fn has_public_ipv4(&self) -> bool {
        self.association.is_some()
            || self.private_ip_addresses.iter().any(|address| address.association.is_some())
    }

    pub(super) fn has_ipv6(&self) -> bool {
        !self.ipv6_addresses.is_empty()
    }
}

impl Ec2RouteTable {
    /// A table that is associated only with a gateway does not count. It accepts no destination outside the VPC, so it
    /// cannot hold a VIP's route.
    fn is_used(&self) -> bool {
        self.associations.iter().any(|association| association.gateway_id.is_none())
    }

    fn is_associated_with(&self, subnet_id: &str) -> bool {
        self.associations.iter().any(|one| one.subnet_id.as_deref() == Some(subnet_id))
    }
}

impl Ec2Route {
    fn destination(&self) -> Option<IpNet> {
        self.destination_cidr_block.as_ref().or(self.destination_ipv6_cidr_block.as_ref())?.parse().ok()
    }
}

fn describe<T: DeserializeOwned>(
    cli: &AwsCliOverrides,
    what: &str,
    filters: &[String],
    query: &str,
) -> Result<T, CliError> {
    let mut aws = Command::new("aws");
    aws.args(["ec2", &format!("describe-{what}"), "--output", "json", "--query", query, "--filters"])
        .args(filters);
    aws.args(cli.options());
    let output =
        aws.stdin(Stdio::inherit()).output().map_err(|error| describe_failed(what, &error.to_string()))?;
    if !output.status.success() {
        return Err(describe_failed(what, &String::from_utf8_lossy(&output.stderr)));
    }
    serde_json::from_slice(&output.stdout)
        .map_err(|error| describe_failed(what, &format!("its answer is not understood: {error}")))
}

fn describe_failed(what: &str, why: &str) -> CliError {
    let next = "install the AWS CLI, log in, and check --profile and --region. Or name everything yourself: --offline, with --vip and --route-table or with --elastic-ip";
    CliError::new(CliErrorKind::Failed, format!("aws ec2 describe-{what} failed: {}", why.trim()), next)
}
