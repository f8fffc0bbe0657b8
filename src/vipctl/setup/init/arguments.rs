//! The command line of `vipctl init`.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::str::FromStr;

use clap::Args;
use vipd_model::{AllocationId, Name, RouteTableId, RoutingMode, Vip};

use super::cidr::Cidr;
use crate::iam_policy;

/// Prepare or change a cluster: a CA, a bundle for each host, and the scripts that apply them
///
/// Run it on your own machine, not on a member. It changes nothing in AWS. With the AWS CLI and credentials it finds
/// the hosts' zones and the VPC's route tables, proposes a VIP, and checks the security groups. It writes the result to
/// group.toml. To change the cluster, edit that file or name further values, and run it again: it says what has
/// changed, and apply.sh puts that in force. It needs ca.key only to issue or revoke a key: for a host that joins or
/// leaves, for a certificate that is revoked or about to expire, and for --renew.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl init 10.0.1.10 10.0.2.10 10.0.3.10 --port 80 --port 443 --required-backend shop
  vipctl init 10.0.1.10 10.0.2.10 10.0.3.10 --port 443 --required-backend shop \\
              --elastic-ip eipalloc-0a1b2c3d --clients 0.0.0.0/0
  vipctl init lb-1=10.0.1.10 lb-2=10.0.2.10 --witness 10.0.3.10 --port 80 --required-backend shop \\
              --vip 192.168.77.10 --route-table rtb-0a
  vipctl init --renew az-c && sh edge/apply.sh")]
pub struct InitArguments {
    /// The hosts with HAProxy, by private IPv4 address or instance id. Without a name, a member is named after its zone
    #[arg(value_name = "[NAME=]ADDRESS")]
    pub(super) hosts: Vec<HostArgument>,
    /// A host that only votes. Two hosts with HAProxy need one
    #[arg(long = "witness", value_name = "[NAME=]ADDRESS")]
    pub(super) witnesses: Vec<HostArgument>,
    /// The VIP, outside the VPC's CIDRs [default: an address that no route table has]
    #[arg(long = "vip", value_name = "ADDRESS", value_parser = vip)]
    pub(super) vips: Vec<Vip>,
    /// A route table of the clients [default: all of the VPC's tables that are in use by subnets]
    #[arg(long = "route-table", value_name = "ID")]
    pub(super) route_tables: Vec<RouteTableId>,
    /// An Elastic IP for clients on the internet. Without --vip and --route-table the cluster has only Elastic IPs
    #[arg(long = "elastic-ip", value_name = "ALLOCATION_ID")]
    pub(super) elastic_ips: Vec<AllocationId>,
    /// single: one member serves all clients. zonal: each zone's member serves that zone [default: as before, or single]
    #[arg(long, value_name = "MODE", value_parser = routing)]
    pub(super) routing: Option<RoutingMode>,
    /// A port of HAProxy that the script opens for the clients
    #[arg(long = "port", value_name = "PORT", value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) ports: Vec<u16>,
    /// A backend in haproxy.cfg whose failure on one member moves that member's clients
    #[arg(long = "required-backend", value_name = "NAME", value_delimiter = ',')]
    pub(super) required_backends: Vec<String>,
    /// Where the clients are; 0.0.0.0/0 is the internet [default for a VIP: the VPC's CIDRs]
    #[arg(long, value_name = "CIDR")]
    pub(super) clients: Vec<Cidr>,
    /// End the security groups' connection tracking: also open the ports to 0.0.0.0/0, so that HAProxy has to limit the
    /// clients. Refused while an interface in those groups has or would get a public address
    #[arg(long)]
    pub(super) untracked: bool,
    /// Let aws.sh change a security group or a role that other instances have too. Those instances then get the same
    /// open ports and the same permissions as the members
    #[arg(long)]
    pub(super) accept_sharing: bool,
    /// A network from which operators run vipctl, for example for a drill. Also issues an operator's certificate
    #[arg(long, value_name = "CIDR")]
    pub(super) operators: Vec<Cidr>,
    /// Issue new keys for these members, or for admin, who holds operator.pem. The old ones stay valid [default: for all]
    #[arg(long, value_name = "NAME", num_args = 0.., value_delimiter = ',')]
    pub(super) renew: Option<Vec<Name>>,
    /// The VPC, if several have hosts with these addresses
    #[arg(long, value_name = "ID", value_parser = vpc)]
    pub(super) vpc: Option<String>,
    /// The hosts' region [default: as before, or that of the AWS CLI]
    #[arg(long, value_parser = iam_policy::region)]
    pub(super) region: Option<String>,
    /// The profile of the AWS CLI, also for aws.sh
    #[arg(long, value_name = "NAME")]
    pub(super) profile: Option<String>,
    /// Do not ask AWS. It then needs --vip and --route-table, or --elastic-ip
    #[arg(long)]
    pub(super) offline: bool,
    /// The cluster's name [default: that of the directory's CA, or edge]
    #[arg(long, value_name = "NAME")]
    pub(super) cluster: Option<Name>,
    /// The directory for all files. It holds the CA's key, so keep it off the members [default: the cluster's name]
    #[arg(long, value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
}

#[derive(Clone)]
pub(super) struct HostArgument {
    pub name: Option<Name>,
    pub place: HostIdentifier,
}

#[derive(Clone)]
pub(super) enum HostIdentifier {
    Address(Ipv4Addr),
    Instance(String),
}

impl FromStr for HostArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, address) =
            text.split_once('=').map_or((None, text), |(name, address)| (Some(name), address));
        let is_instance = address
            .strip_prefix("i-")
            .is_some_and(|id| !id.is_empty() && id.chars().all(|c| c.is_ascii_hexdigit()));
        let place = match address.parse() {
            Ok(address) => HostIdentifier::Address(address),
            Err(_) if is_instance => HostIdentifier::Instance(address.to_owned()),
            Err(_) => {
                return Err(
                    "write the host's private IPv4 address or its instance id, as in 10.0.1.10".to_owned()
                );
            }
        };
        let name = name.map(Name::from_str).transpose().map_err(|error| error.to_string())?;
        Ok(Self { name, place })
    }
}

pub(super) fn vip(text: &str) -> Result<Vip, String> {
    let whole = match text.parse() {
        Ok(IpAddr::V4(ip)) => format!("{ip}/32"),
        Ok(IpAddr::V6(ip)) => format!("{ip}/128"),
        Err(_) => text.to_owned(),
    };
    whole.parse().map_err(|error: vipd_model::ParseError| error.to_string())
}

pub(super) fn routing(text: &str) -> Result<RoutingMode, &'static str> {
    text.parse().map_err(|_| "write single or zonal")
}

pub(super) fn vpc(text: &str) -> Result<String, &'static str> {
    let is_id = text.strip_prefix("vpc-").is_some_and(|id| id.chars().all(|c| c.is_ascii_alphanumeric()));
    is_id.then(|| text.to_owned()).ok_or("write the id as AWS does, for instance vpc-0a1b2c3d")
}
