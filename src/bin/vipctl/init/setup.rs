//! Decides what the group looks like, from the arguments, an earlier run and the VPC.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use vipd::bundle::{Group, Host};
use vipd::model::{Name, RouteTableId, Routing, Vip};

use super::discovery::{self, Vpc};
use super::zonal::{self, Home};
use super::{Arguments, elastic};
use crate::error::{Error, Kind};

/// The VIPs to propose: one of each range that a private network may use, in the order of how rarely VPCs do.
const PROPOSALS: [&str; 4] = ["192.168.77.10/32", "172.29.77.10/32", "100.77.77.10/32", "10.77.77.10/32"];

/// What `setup.json` keeps for the next run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Setup {
    pub group: Group,
    pub region: Option<String>,
    pub vpc: Option<String>,
    /// The account of the route tables.
    pub account: Option<String>,
    pub ports: Vec<u16>,
    pub clients: Vec<Cidr>,
    pub operators: Vec<Cidr>,
    /// With zonal routing: the tables that have one zone, and a member in it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub homes: BTreeMap<RouteTableId, Home>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Cidr(pub IpNet);

#[derive(Clone)]
pub struct HostArgument {
    name: Option<Name>,
    address: Ipv4Addr,
}

impl Setup {
    /// Adds the arguments to the earlier set-up, and asks EC2 for what is still missing. Returns warnings too.
    pub fn complete(
        cluster: Name,
        before: Option<&Self>,
        arguments: &Arguments,
    ) -> Result<(Self, Vec<String>), Error> {
        let mut setup = before.cloned().unwrap_or_else(|| Self::empty(cluster));
        setup.take_options(arguments);
        let new = setup.new_hosts(arguments)?;
        let is_complete = new.is_empty() && !setup.has_news_for_aws(arguments) && setup.missing().is_none();
        let mut warnings = Vec::new();
        let vpc = if arguments.offline || is_complete {
            None
        } else {
            let known = setup.group.hosts.iter().map(|host| (host.address, host.is_witness));
            let all = known.chain(new.iter().map(|(host, is_witness)| (host.address, *is_witness)));
            Some(discovery::find(&all.collect::<Vec<_>>(), setup.vpc.as_deref(), setup.region.as_deref())?)
        };
        for (host, is_witness) in new {
            let name = host.name.clone().map_or_else(|| setup.free_name(vpc.as_ref(), host.address), Ok)?;
            setup.group.hosts.push(Host { name, address: host.address, is_witness });
        }
        if let Some(vpc) = &vpc {
            setup.take_from(vpc)?;
            warnings.extend(setup.warnings_about(vpc));
            warnings.extend(elastic::check(&setup.group, vpc)?);
            warnings.extend(zonal::find_homes(&mut setup, vpc));
        }
        setup.check()?;
        warnings.extend(elastic::closed_ports(&setup));
        if setup.ports.is_empty() {
            warnings.push(
                "without --port, the script opens no port for the clients. Allow them by CIDR: a security group as the source may not match"
                    .to_owned(),
            );
        }
        Ok((setup, warnings))
    }

    fn empty(cluster: Name) -> Self {
        let group = Group {
            cluster,
            hosts: vec![],
            vips: vec![],
            route_tables: vec![],
            has_admin_port: false,
            elastic_ips: vec![],
            is_zonal: false,
        };
        Self {
            group,
            region: None,
            vpc: None,
            account: None,
            ports: vec![],
            clients: vec![],
            operators: vec![],
            homes: BTreeMap::new(),
        }
    }

    fn take_options(&mut self, arguments: &Arguments) {
        add(&mut self.group.vips, &arguments.vips);
        add(&mut self.group.elastic_ips, &arguments.elastic_ips);
        add(&mut self.group.route_tables, &arguments.route_tables);
        add(&mut self.ports, &arguments.ports);
        add(&mut self.clients, &arguments.clients);
        add(&mut self.operators, &arguments.operators);
        self.group.has_admin_port = !self.operators.is_empty();
        self.vpc = arguments.vpc.clone().or(self.vpc.take());
        if let Some(routing) = arguments.routing {
            self.group.is_zonal = routing == Routing::Zonal;
        }
        // The user may have deleted a member or a table from setup.json.
        let group = &self.group;
        self.homes.retain(|table, home| {
            group.is_zonal && group.route_tables.contains(table) && group.host(&home.member).is_some()
        });
    }

    /// Whether the options name something that has to be looked up in AWS.
    fn has_news_for_aws(&self, arguments: &Arguments) -> bool {
        let needs_zones =
            self.group.is_zonal && (arguments.routing.is_some() || !arguments.route_tables.is_empty());
        needs_zones || !arguments.vips.is_empty() || !arguments.elastic_ips.is_empty()
    }

    /// False only for a group with Elastic IPs alone.
    fn has_overlay(&self) -> bool {
        let group = &self.group;
        group.elastic_ips.is_empty() || !group.vips.is_empty() || !group.route_tables.is_empty()
    }

    /// The hosts of the arguments that the group does not have yet, each with whether it is a witness.
    fn new_hosts<'a>(&self, arguments: &'a Arguments) -> Result<Vec<(&'a HostArgument, bool)>, Error> {
        let servers = arguments.hosts.iter().map(|host| (host, false));
        let mut new = Vec::new();
        for (host, is_witness) in servers.chain(arguments.witnesses.iter().map(|host| (host, true))) {
            let is_meant =
                |known: &&Host| known.address == host.address || Some(&known.name) == host.name.as_ref();
            let Some(known) = self.group.hosts.iter().find(is_meant) else {
                new.push((host, is_witness));
                continue;
            };
            let has_other_name = host.name.as_ref().is_some_and(|name| *name != known.name);
            if has_other_name || (known.address, known.is_witness) != (host.address, is_witness) {
                let role = if known.is_witness { "witness" } else { "member" };
                let cause =
                    format!("{} conflicts with the {role} {} at {}", host.address, known.name, known.address);
                return Err(Error::new(
                    Kind::Refused,
                    cause,
                    "to change or remove a member, edit setup.json in the directory",
                ));
            }
        }
        let next = match self.group.hosts.len() + new.len() {
            0 | 1 => "name the private addresses of three hosts, one in each zone",
            2 => {
                "add a witness in a third zone: --witness ADDRESS. It only votes, so the smallest instance will do, without \
                 HAProxy"
            }
            _ => return Ok(new),
        };
        Err(Error::new(
            Kind::Usage,
            "a group needs three members, so that a majority survives the loss of one",
            next,
        ))
    }

    /// `az-a` for a host in eu-west-1a, and `az-a-2` for the second one there. `host-1` if the zone is not known.
    fn free_name(&self, vpc: Option<&Vpc>, address: Ipv4Addr) -> Result<Name, Error> {
        let letter = vpc.and_then(|vpc| vpc.zones.get(&address)?.chars().last());
        let candidates = (1..=self.group.hosts.len() + 1).map(|number| match (letter, number) {
            (Some(letter), 1) => format!("az-{letter}"),
            (Some(letter), _) => format!("az-{letter}-{number}"),
            (None, _) => format!("host-{number}"),
        });
        let free =
            candidates.filter_map(|name| name.parse().ok()).find(|name| self.group.host(name).is_none());
        free.ok_or_else(|| {
            Error::new(Kind::Usage, format!("{address} has no name"), format!("write NAME={address}"))
        })
    }

    fn take_from(&mut self, vpc: &Vpc) -> Result<(), Error> {
        (self.vpc, self.region, self.account) =
            (Some(vpc.id.clone()), vpc.region.clone(), vpc.account.clone());
        if !self.has_overlay() {
            return Ok(());
        }
        if self.group.route_tables.is_empty() {
            self.group.route_tables.clone_from(&vpc.route_tables);
        }
        if self.group.vips.is_empty() {
            let is_free = |vip: &Vip| !vpc.routed.iter().any(|net| net.contains(&vip.ip()));
            self.group.vips.extend(PROPOSALS.iter().filter_map(|vip| vip.parse().ok()).find(is_free));
        }
        if self.clients.is_empty() {
            let has_vip =
                |net: &&IpNet| self.group.vips.iter().any(|vip| vip.ip().is_ipv4() == net.addr().is_ipv4());
            self.clients = vpc.cidrs.iter().filter(has_vip).copied().map(Cidr).collect();
        }
        for vip in &self.group.vips {
            if let Some(cidr) = vpc.cidrs.iter().find(|cidr| cidr.contains(&vip.ip())) {
                let cause = format!(
                    "the VIP {} is inside the VPC's {cidr}, where EC2 allows no route for it",
                    vip.ip()
                );
                return Err(Error::new(
                    Kind::Usage,
                    cause,
                    "choose an address outside the VPC, or leave --vip out",
                ));
            }
        }
        Ok(())
    }

    fn warnings_about(&self, vpc: &Vpc) -> Vec<String> {
        let is_routed = |vip: &&Vip| vpc.routed.iter().any(|net| net.contains(&vip.ip()));
        let routed = self.group.vips.iter().filter(is_routed);
        let mut warnings: Vec<String> = routed
            .map(|vip| format!("{} has a route already. vipd takes that traffic over", vip.ip()))
            .collect();
        let zones: BTreeSet<_> = vpc.zones.values().collect();
        let in_zone = |zone: &String| vpc.zones.values().filter(|other| *other == zone).count();
        let crowded = zones.into_iter().filter(|zone| 2 * in_zone(zone) >= self.group.hosts.len());
        warnings.extend(
            crowded.map(|zone| format!("the loss of {zone} would leave the group without a majority")),
        );
        warnings
    }

    /// The option that is still needed.
    fn missing(&self) -> Option<&'static str> {
        let needs = [
            (self.has_overlay() && self.group.vips.is_empty(), "--vip ADDRESS"),
            (self.has_overlay() && self.group.route_tables.is_empty(), "--route-table ID"),
            (self.clients.is_empty() && !self.ports.is_empty(), "--clients CIDR"),
        ];
        needs.into_iter().find_map(|(is_missing, option)| is_missing.then_some(option))
    }

    fn check(&self) -> Result<(), Error> {
        if !self.has_overlay() && self.clients.is_empty() && !self.ports.is_empty() {
            return Err(Error::new(
                Kind::Usage,
                "--clients CIDR is missing, and vipctl opens no port to the internet by default",
                "add --clients 0.0.0.0/0, or name your clients' networks",
            ));
        }
        if let Some(option) = self.missing() {
            return Err(Error::new(
                Kind::Usage,
                format!("{option} is missing, and AWS did not provide it"),
                "add it",
            ));
        }
        self.group.hosts.iter().try_for_each(|host| self.group.check(&host.name).map(drop)).map_err(|error| {
            Error::new(Kind::Usage, format!("vipd would refuse this group: {error}"), "correct the arguments")
        })
    }
}

fn add<T: Clone + PartialEq>(list: &mut Vec<T>, more: &[T]) {
    for value in more {
        if !list.contains(value) {
            list.push(value.clone());
        }
    }
}

impl FromStr for HostArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, address) =
            text.split_once('=').map_or((None, text), |(name, address)| (Some(name), address));
        let address =
            address.parse().map_err(|_| "write the host's private IPv4 address, as in 10.0.1.10")?;
        Ok(Self { name: name.map(crate::certs::issue::name).transpose()?, address })
    }
}

impl FromStr for Cidr {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let net = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        net.map(|net| Self(net.trunc())).map_err(|_| "write a network, as in 10.0.0.0/16")
    }
}

impl TryFrom<String> for Cidr {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Cidr> for String {
    fn from(cidr: Cidr) -> Self {
        cidr.0.to_string()
    }
}
