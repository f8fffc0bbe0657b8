//! The lines for `haproxy.cfg` that limit the clients once `--untracked` has opened the service's ports to every address.
//!
//! A line may reject only what the open rule adds. So it names its ports, and lists every source that reaches them today.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::discovery::Vpc;
use super::rules::{SecurityGroup, Source};
use super::setup::Setup;
use super::words;

const LOOPBACK: [IpNet; 2] = [
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8)),
    IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::LOCALHOST, 128)),
];

/// The global and the unique local IPv6 addresses. They stand for `::/0`, which in HAProxy matches IPv4 clients too.
const ALL_IPV6: &str = "2000::/3 fc00::/7";

#[derive(Default)]
pub(super) struct Filter {
    /// One line for each set of ports that have the same clients.
    pub lines: Vec<String>,
    /// The present clients that `lines` cannot list.
    pub warnings: Vec<String>,
}

impl Filter {
    /// Reads the security groups, if `setup` opens a port. `dir` is the cluster's directory.
    pub(super) fn read(setup: &Setup, vpc: &Vpc, dir: &Path) -> Self {
        let mut filter = Self::default();
        if setup.opened().is_empty() {
            return filter;
        }
        let groups = server_groups(setup, vpc).unwrap_or_else(|why| {
            filter.warnings.push(format!(
                "the line for haproxy.cfg may reject present clients, because the security groups were not read: {why}. \
                 Add the networks that they admit to the line"
            ));
            Vec::new()
        });
        // The rules that aws.sh has added say nothing new, and one of them admits everybody.
        let added = std::fs::read_to_string(dir.join("aws.added")).unwrap_or_default();
        let mut ports_by_sources = BTreeMap::<BTreeSet<Source>, Vec<u16>>::new();
        for port in &setup.ports {
            let sources = groups.iter().flat_map(|group| group.sources_except(*port, &added));
            ports_by_sources.entry(sources.collect()).or_default().push(*port);
        }
        for (sources, ports) in ports_by_sources {
            filter.add(setup, &words(&ports), &sources);
        }
        filter
    }

    /// Adds the line for `ports`, to which the operator's own rules admit `sources`.
    fn add(&mut self, setup: &Setup, ports: &str, sources: &BTreeSet<Source>) {
        let mut networks = own_networks(setup);
        if setup.opened().into_iter().all(|everywhere| sources.contains(&Source::Network(everywhere))) {
            self.warnings.push(format!(
                "haproxy.cfg gets no line for port {ports}, because a rule that aws.sh did not add admits everybody already. \
                 If you limit the clients there, admit at least {}",
                patterns(&networks)
            ));
            return;
        }
        let mut references = Vec::new();
        for source in sources {
            match source {
                Source::Network(network) => networks.push(*network),
                Source::Group(id) | Source::PrefixList(id) => references.push(id),
            }
        }
        self.lines.push(format!(
            "tcp-request connection reject if {{ dst_port {ports} }} !{{ src {} }}",
            patterns(&networks)
        ));
        if !references.is_empty() {
            self.warnings.push(format!(
                "the line for haproxy.cfg may reject present clients, because the security groups also admit {} to port \
                 {ports}. Check that the line has their networks, and add the missing ones with --clients",
                words(&references)
            ));
        }
    }
}

/// The security groups of the hosts with HAProxy.
fn server_groups(setup: &Setup, vpc: &Vpc) -> Result<Vec<SecurityGroup>, String> {
    let servers = setup.group.hosts.iter().filter(|host| !host.is_witness);
    let references = servers.filter_map(|host| vpc.interface(host.address)).flat_map(|one| &one.groups);
    let ids: BTreeSet<&str> = references.map(|group| group.group_id.as_str()).collect();
    let mut groups = vpc.security_groups().map_err(|error| error.to_string())?;
    groups.retain(|group| ids.contains(group.group_id.as_str()));
    Ok(groups)
}

/// The declared clients, the members, which probe each other, and the host itself. A host's connection to a VIP that it
/// holds comes from that VIP.
fn own_networks(setup: &Setup) -> Vec<IpNet> {
    let members = setup.group.hosts.iter().map(|host| IpAddr::V4(host.address));
    let hosts = members.chain(setup.group.vips.iter().map(|vip| vip.ip())).map(IpNet::from);
    setup.clients.iter().map(|cidr| cidr.0).chain(hosts).chain(LOOPBACK).collect()
}

/// Writes `networks` as the patterns of HAProxy's `src`.
fn patterns(networks: &Vec<IpNet>) -> String {
    let pattern = |network: IpNet| match network {
        IpNet::V6(_) if network.prefix_len() == 0 => ALL_IPV6.to_owned(),
        _ if network.prefix_len() == network.max_prefix_len() => network.addr().to_string(),
        _ => network.to_string(),
    };
    words(&Vec::from_iter(IpNet::aggregate(networks).into_iter().map(pattern)))
}
