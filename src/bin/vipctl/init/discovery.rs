//! Reads the hosts' VPC. It runs the AWS CLI, which `aws.sh` needs anyway, so every way to log in works, also SSO.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

use ipnet::IpNet;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use vipd::config::region_of_zone;
use vipd::model::{AllocationId, RouteTableId};

use crate::error::{Error, Kind};

pub struct Vpc {
    pub id: String,
    pub region: Option<String>,
    pub account: Option<String>,
    /// The zone of each host in the VPC. A witness may be elsewhere.
    pub zones: BTreeMap<Ipv4Addr, String>,
    /// The tables that subnets use.
    pub route_tables: Vec<RouteTableId>,
    pub cidrs: Vec<IpNet>,
    /// The destinations of all routes but the default ones.
    pub routed: Vec<IpNet>,
    /// The primary address of each host, by the id of its interface.
    pub interfaces: BTreeMap<String, Ipv4Addr>,
    tables: Vec<Table>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ElasticIp {
    pub allocation_id: AllocationId,
    pub public_ip: Ipv4Addr,
    pub network_interface_id: Option<String>,
    pub private_ip_address: Option<Ipv4Addr>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Subnet {
    subnet_id: String,
    availability_zone: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Interface {
    network_interface_id: String,
    private_ip_address: Ipv4Addr,
    availability_zone: String,
    vpc_id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Table {
    route_table_id: RouteTableId,
    owner_id: Option<String>,
    routes: Vec<Route>,
    associations: Vec<Association>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Route {
    destination_cidr_block: Option<String>,
    destination_ipv6_cidr_block: Option<String>,
    gateway_id: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Association {
    gateway_id: Option<String>,
    subnet_id: Option<String>,
    #[serde(default)]
    main: bool,
}

/// Finds the VPC of these hosts, each with whether it is a witness.
pub fn find(hosts: &[(Ipv4Addr, bool)], vpc: Option<&str>, region: Option<&str>) -> Result<Vpc, Error> {
    let addresses: Vec<String> = hosts.iter().map(|(address, _)| address.to_string()).collect();
    let mut filters = vec![format!("Name=private-ip-address,Values={}", addresses.join(","))];
    filters.extend(vpc.map(|id| format!("Name=vpc-id,Values={id}")));
    let interfaces: Vec<Interface> = describe(region, "network-interfaces", &filters, "NetworkInterfaces")?;
    let servers: Vec<Ipv4Addr> =
        hosts.iter().filter(|(_, is_witness)| !is_witness).map(|(address, _)| *address).collect();
    let id = common_vpc(&servers, &interfaces)?;
    let tables: Vec<Table> =
        describe(region, "route-tables", &[format!("Name=vpc-id,Values={id}")], "RouteTables")?;

    let in_vpc = interfaces.iter().filter(|interface| interface.vpc_id == id);
    let zones: BTreeMap<_, _> =
        in_vpc.clone().map(|one| (one.private_ip_address, one.availability_zone.clone())).collect();
    let routes = || tables.iter().flat_map(|table| &table.routes);
    let local = routes().filter(|route| route.gateway_id.as_deref() == Some("local"));
    // A gateway's table accepts no destination outside the VPC.
    let is_used =
        |table: &&Table| table.associations.iter().any(|association| association.gateway_id.is_none());
    Ok(Vpc {
        id: id.to_owned(),
        region: zones.values().find_map(|zone| Some(region_of_zone(zone)?.to_owned())),
        account: tables.iter().find_map(|table| table.owner_id.clone()),
        route_tables: tables.iter().filter(is_used).map(|table| table.route_table_id.clone()).collect(),
        cidrs: Vec::from_iter(local.filter_map(Route::destination).collect::<BTreeSet<_>>()),
        routed: routes().filter_map(Route::destination).filter(|net| net.prefix_len() > 1).collect(),
        interfaces: in_vpc.map(|one| (one.network_interface_id.clone(), one.private_ip_address)).collect(),
        zones,
        tables,
    })
}

impl Vpc {
    /// Reads those of the allocations that exist.
    pub fn elastic_ips(&self, allocations: &[AllocationId]) -> Result<Vec<ElasticIp>, Error> {
        let ids: Vec<&str> = allocations.iter().map(AllocationId::as_str).collect();
        let filter = format!("Name=allocation-id,Values={}", ids.join(","));
        describe(self.region.as_deref(), "addresses", &[filter], "Addresses")
    }

    /// Reads the zones of each table's subnets. The main table has every subnet that no other table names.
    pub fn table_zones(&self) -> Result<BTreeMap<RouteTableId, BTreeSet<String>>, Error> {
        let filter = format!("Name=vpc-id,Values={}", self.id);
        let subnets: Vec<Subnet> = describe(self.region.as_deref(), "subnets", &[filter], "Subnets")?;
        let main = self.tables.iter().find(|table| table.associations.iter().any(|one| one.main));
        let mut zones = BTreeMap::<_, BTreeSet<_>>::new();
        for Subnet { subnet_id, availability_zone } in subnets {
            let names_it = |table: &&Table| {
                table.associations.iter().any(|one| one.subnet_id.as_ref() == Some(&subnet_id))
            };
            if let Some(table) = self.tables.iter().find(names_it).or(main) {
                zones.entry(table.route_table_id.clone()).or_default().insert(availability_zone);
            }
        }
        Ok(zones)
    }
}

/// The one VPC that has all these addresses. Several VPCs of an account often have the same CIDR.
fn common_vpc<'a>(addresses: &[Ipv4Addr], interfaces: &'a [Interface]) -> Result<&'a str, Error> {
    let has = |vpc: &str, address| {
        interfaces.iter().any(|one| one.vpc_id == vpc && one.private_ip_address == address)
    };
    let vpcs: BTreeSet<&str> = interfaces.iter().map(|interface| interface.vpc_id.as_str()).collect();
    let fitting: Vec<&str> =
        vpcs.iter().copied().filter(|vpc| addresses.iter().all(|address| has(vpc, *address))).collect();
    let unknown = addresses.iter().find(|address| !vpcs.iter().any(|vpc| has(vpc, **address)));
    let (cause, next) = match (&fitting[..], unknown) {
        ([one], _) => return Ok(one),
        (_, Some(address)) => (
            format!("EC2 knows no network interface with the primary address {address}"),
            "check the address, and the AWS CLI's account and region: AWS_PROFILE, AWS_DEFAULT_REGION",
        ),
        ([], None) => (
            "the hosts are in different VPCs".to_owned(),
            "take hosts of one VPC; only a witness may be elsewhere",
        ),
        (several, None) => {
            (format!("these addresses exist in {}", several.join(" and ")), "name one: --vpc ID")
        }
    };
    Err(Error::new(Kind::Usage, cause, next))
}

impl Route {
    fn destination(&self) -> Option<IpNet> {
        self.destination_cidr_block.as_ref().or(self.destination_ipv6_cidr_block.as_ref())?.parse().ok()
    }
}

fn describe<T: DeserializeOwned>(
    region: Option<&str>,
    what: &str,
    filters: &[String],
    query: &str,
) -> Result<T, Error> {
    let failed = |why: String| {
        let next = "install the AWS CLI and log in, or name everything yourself: --offline, with --vip and --route-table or with --elastic-ip";
        Error::new(Kind::Failed, format!("aws ec2 describe-{what} failed: {}", why.trim()), next)
    };
    let mut aws = Command::new("aws");
    aws.args(["ec2", &format!("describe-{what}"), "--output", "json", "--query", query, "--filters"])
        .args(filters);
    aws.args(region.map(|region| format!("--region={region}")));
    let output = aws.stdin(Stdio::inherit()).output().map_err(|error| failed(error.to_string()))?;
    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).into_owned()));
    }
    serde_json::from_slice(&output.stdout)
        .map_err(|error| failed(format!("its answer is not understood: {error}")))
}
