//! Checks the prerequisites for Elastic IPs: the allocations, an internet gateway and secondary addresses. Also checks
//! that the member can reach EC2 without the cluster's Elastic IPs.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use super::ec2::FIX_NAMED;
use vipd_cloud_traits::inspect::{CloudInspector, EniAddresses};
use vipd_cloud_traits::private_ips::{AssignedPrivateIps, ElasticIpMapping, PAIRS_FILE};
use vipd_config::Config;
use vipd_doctor_checks::finding::{BlockedClients, DoctorFinding, FindingLevel};
use vipd_model::route::{CloudError, Ec2RequestStamp};
use vipd_model::route::{ElasticIp, RouteDestination};
use vipd_model::{AllocationId, EniId};

const ALLOCATION: &str = "elastic-ip";
const GATEWAY: &str = "internet-gateway";
const SECONDARY: &str = "secondary-address";
const EC2_PATH: &str = "ec2-path";

/// EC2's answers about one member.
pub struct ElasticIpObservation {
    pub eni: EniId,
    pub elastic_ips: Result<BTreeMap<AllocationId, ElasticIp>, CloudError>,
    pub interface: Result<EniAddresses, CloudError>,
    /// The target of the default route in the member's subnet.
    pub default_route: Result<Option<String>, CloudError>,
    /// The source address that the host uses for connections to the internet.
    pub source: Option<IpAddr>,
    pub pairs: Vec<ElasticIpMapping>,
}

pub async fn read(
    config: &Config,
    cloud: &dyn CloudInspector,
    eni: &EniId,
    stamp: Ec2RequestStamp,
) -> ElasticIpObservation {
    let (elastic_ips, interface) = tokio::join!(
        cloud.read_elastic_ips(std::slice::from_ref(eni), stamp),
        cloud.interface_addresses(eni, stamp)
    );
    let default_route = match &interface {
        Ok(interface) => cloud.default_route(interface, stamp).await,
        Err(error) => Err(error.clone()),
    };
    let public = elastic_ips.iter().flat_map(BTreeMap::values).next();
    let source = public.and_then(|public| source_towards(public.public_ip));
    let pairs = tokio::fs::read_to_string(config.data_dir.join(PAIRS_FILE)).await.unwrap_or_default();
    ElasticIpObservation {
        eni: eni.clone(),
        elastic_ips,
        interface,
        default_route,
        source,
        pairs: ElasticIpMapping::parse_all(&pairs),
    }
}

/// Returns the source address that the kernel chooses for `destination`. Finds it by connecting a UDP socket, which
/// sends no packets.
fn source_towards(destination: Ipv4Addr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((destination, 443)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// All findings except those about permissions and HAProxy.
pub fn judge(config: &Config, seen: &ElasticIpObservation) -> Vec<DoctorFinding> {
    let all = match &seen.elastic_ips {
        Ok(all) => all,
        Err(error) => {
            let found = format!("the Elastic IPs cannot be read: {error}");
            let why = "this member associates none that it has not read";
            return vec![DoctorFinding::new(FindingLevel::Fail, ALLOCATION, found, why, FIX_NAMED)];
        }
    };
    let mut findings: Vec<DoctorFinding> =
        config.vip.elastic_ips.iter().map(|id| allocation(id, all.get(id))).collect();
    findings.extend(match &seen.interface {
        Ok(interface) => vec![
            gateway(interface, &seen.default_route).blocking(BlockedClients::ElasticIps),
            secondary_addresses(config, seen, interface, all),
            secondary_source(interface, seen.source)
                .unwrap_or_else(|| ec2_path(config, &seen.eni, interface, all)),
        ],
        Err(error) => {
            let found = format!("{} cannot be read: {error}", seen.eni);
            vec![DoctorFinding::new(
                FindingLevel::Fail,
                SECONDARY,
                found,
                "its addresses and its subnet are not checked",
                FIX_NAMED,
            )]
        }
    });
    findings
}

fn allocation(id: &AllocationId, found: Option<&ElasticIp>) -> DoctorFinding {
    match found {
        Some(ip) => DoctorFinding::ok(ALLOCATION, format!("{id} is {}", ip.public_ip)),
        None => DoctorFinding::new(
            FindingLevel::Fail,
            ALLOCATION,
            format!("{id} does not exist in this region and account"),
            "no member can receive it",
            "aws ec2 describe-addresses lists the allocations; correct vip.elastic_ips or aws.region",
        ),
    }
}

fn gateway(interface: &EniAddresses, default_route: &Result<Option<String>, CloudError>) -> DoctorFinding {
    let subnet = &interface.subnet;
    let why = "this member's answers do not reach clients on the internet";
    let route = "--route-table-id RTB --destination-cidr-block 0.0.0.0/0 --gateway-id IGW";
    match default_route {
        Ok(Some(target)) if target.starts_with("igw-") => {
            DoctorFinding::ok(GATEWAY, format!("{subnet} reaches the internet by {target}"))
        }
        // Report a failure only if the default route points at a NAT gateway. Any other target, such as a firewall
        // endpoint, gets a warning, because it may forward to an internet gateway.
        Ok(Some(target)) => DoctorFinding::new(
            if target.starts_with("nat-") { FindingLevel::Fail } else { FindingLevel::Warn },
            GATEWAY,
            format!("the default route of {subnet} points to {target}, which is no internet gateway"),
            why,
            format!("move the member to a public subnet, or: aws ec2 replace-route {route}"),
        ),
        Ok(None) => DoctorFinding::new(
            FindingLevel::Fail,
            GATEWAY,
            format!("{subnet} has no default route to an internet gateway"),
            why,
            format!("attach an internet gateway to {}, then: aws ec2 create-route {route}", interface.vpc),
        ),
        Err(error) => DoctorFinding::new(
            FindingLevel::Warn,
            GATEWAY,
            format!("the route table of {subnet} cannot be read: {error}"),
            "a missing internet gateway would not be seen",
            FIX_NAMED,
        ),
    }
}

fn secondary_addresses(
    config: &Config,
    ElasticIpObservation { eni, pairs, .. }: &ElasticIpObservation,
    interface: &EniAddresses,
    all: &BTreeMap<AllocationId, ElasticIp>,
) -> DoctorFinding {
    let assigned = AssignedPrivateIps { primary: interface.primary, secondary: interface.secondary.clone() };
    let chosen = match assigned.choose(eni, &config.vip.elastic_ips, &config.aws.private_ips, pairs) {
        Ok(chosen) => chosen,
        Err(unfit) => return cannot_receive(&unfit.problem, &unfit.remedy),
    };
    for ip in &chosen {
        if let Some(foreign) = associated(all, eni, *ip).filter(|id| !config.vip.elastic_ips.contains(id)) {
            let finding = format!("{ip} has the Elastic IP {foreign}, which is not the cluster's");
            return cannot_receive(
                &finding,
                &format!("assign another secondary address to {eni}, and name it in aws.private_ips"),
            );
        }
    }
    let chosen: Vec<String> = chosen.iter().map(ToString::to_string).collect();
    DoctorFinding::ok(SECONDARY, format!("{eni} receives the Elastic IPs on {}", chosen.join(", ")))
}

fn cannot_receive(finding: &str, mend: &str) -> DoctorFinding {
    DoctorFinding::new(
        FindingLevel::Fail,
        SECONDARY,
        finding,
        "this member cannot receive the Elastic IPs",
        mend,
    )
}

/// Warns if outgoing connections use a secondary address as their source. That happens on RHEL, which puts a secondary
/// address first on the interface if the address exists at launch.
fn secondary_source(interface: &EniAddresses, source: Option<IpAddr>) -> Option<DoctorFinding> {
    let source = interface.secondary.iter().find(|ip| source == Some(IpAddr::V4(**ip)))?;
    let primary = interface.primary;
    Some(DoctorFinding::new(
        FindingLevel::Warn,
        EC2_PATH,
        format!("this host's connections leave from the secondary address {source}, not from {primary}"),
        "without a VPC endpoint, this member may reach EC2 only while it has the cluster's Elastic IP",
        format!("make {primary} the first address of the interface, or the src of the default route"),
    ))
}

/// Checks that access to EC2 does not depend on one of the cluster's Elastic IPs. It is enough to check the primary
/// address, because vipd has just called EC2 successfully from that address.
fn ec2_path(
    config: &Config,
    eni: &EniId,
    interface: &EniAddresses,
    all: &BTreeMap<AllocationId, ElasticIp>,
) -> DoctorFinding {
    let primary = interface.primary;
    match associated(all, eni, primary).filter(|id| config.vip.elastic_ips.contains(id)) {
        None => DoctorFinding::ok(
            EC2_PATH,
            format!("EC2 answers {primary}, which has none of the cluster's Elastic IPs"),
        ),
        Some(id) => DoctorFinding::new(
            FindingLevel::Fail,
            EC2_PATH,
            format!("{id} is associated with the primary address {primary}"),
            "this member may reach EC2 only by that Elastic IP, and loses it when vipd moves the Elastic IP to a secondary address",
            "create a VPC endpoint for EC2, or give the primary address an Elastic IP of its own as soon as it is free",
        ),
    }
}

fn associated<'a>(
    all: &'a BTreeMap<AllocationId, ElasticIp>,
    eni: &EniId,
    ip: Ipv4Addr,
) -> Option<&'a AllocationId> {
    let here = Some(RouteDestination { eni: eni.clone(), private_ip: Some(ip) });
    all.iter().find(|(_, elastic)| elastic.association == here).map(|(id, _)| id)
}
