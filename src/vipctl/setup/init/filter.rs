//! The lines for `haproxy.cfg` that limit the clients once `--untracked` has opened the service's ports to every address.
//!
//! The filter may reject only what the open rule adds. So it names its ports, and lists every source that the other rules
//! admit once `aws.sh --prune` has run.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use vipctl_common::render::words;
use vipd_config::bundle::BlueprintHost;

use super::discovery::{DiscoveredVpc, Ec2Interface};
use super::rules::{IngressSource, SecurityGroup};
use super::setup::ClusterSetup;

const LOOPBACK: [IpNet; 2] = [
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8)),
    IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::LOCALHOST, 128)),
];

/// The global and the unique local IPv6 addresses. They stand for `::/0`, which in HAProxy matches IPv4 clients too.
const ALL_IPV6: &str = "2000::/3 fc00::/7";

/// HAProxy refuses a line of more than 64 words. This leaves room for the keywords and the ports.
const PATTERNS_PER_LINE: usize = 32;

#[derive(Default)]
pub(super) struct HaproxyClientFilter {
    /// One rule for each set of ports that have the same clients.
    pub lines: Vec<String>,
    /// The present clients that `lines` cannot list.
    pub warnings: Vec<String>,
}

impl HaproxyClientFilter {
    /// Reads the security groups, if `setup` opens a port. `dir` is the cluster's directory.
    pub(super) fn read(setup: &ClusterSetup, vpc: &DiscoveredVpc, dir: &Path) -> Self {
        let mut filter = Self::default();
        if setup.opened().is_empty() {
            return filter;
        }
        let groups = server_groups(setup, vpc).unwrap_or_else(|why| {
            filter.warnings.push(format!(
                "the filter for haproxy.cfg may reject present clients, because the security groups were not read: {why}. \
                 Add the networks that they admit to the filter"
            ));
            Vec::new()
        });
        let listed = groups_within(&own_networks(setup), group_ids(setup.blueprint.hosts.iter(), vpc), vpc);
        let added = vipd_config::file::read_to_string(dir.join(super::added::FILE)).unwrap_or_default();
        let mut ports_by_sources = BTreeMap::<BTreeSet<IngressSource>, Vec<u16>>::new();
        for port in &setup.ports {
            let sources = groups.iter().flat_map(|group| group.sources(*port, &added));
            let sources = sources.filter(|source| !listed.contains(source));
            ports_by_sources.entry(sources.collect()).or_default().push(*port);
        }
        for (sources, ports) in ports_by_sources {
            filter.add(setup, &words(&ports), &sources);
        }
        filter
    }

    /// Adds the rule for `ports`, to which the security groups admit `sources`.
    fn add(&mut self, setup: &ClusterSetup, ports: &str, sources: &BTreeSet<IngressSource>) {
        let mut networks = own_networks(setup);
        if setup.opened().into_iter().all(|everywhere| sources.contains(&IngressSource::Network(everywhere)))
        {
            self.warnings.push(format!(
                "haproxy.cfg gets no filter for port {ports}, because any address may be a client: a rule that aws.sh did \
                 not add admits everybody to at least one host. If you write a filter, admit at least {}",
                words(&patterns(&networks))
            ));
            return;
        }
        let mut references = Vec::new();
        for source in sources {
            match source {
                IngressSource::Network(network) => networks.push(*network),
                IngressSource::Group(id) | IngressSource::PrefixList(id) => references.push(id),
            }
        }
        self.lines.extend(reject(ports, &patterns(&networks)));
        if !references.is_empty() {
            self.warnings.push(format!(
                "the filter for haproxy.cfg may reject present clients, because the security groups also admit {} to port \
                 {ports}. Add their networks with --clients, unless the filter has them. For a Network Load Balancer's \
                 group, add the networks of that load balancer's clients",
                words(&references)
            ));
        }
    }
}

/// The lines that reject a connection to `ports` unless its source matches one of `patterns`.
fn reject(ports: &str, patterns: &[String]) -> Vec<String> {
    let rule = |clients: &str| format!("tcp-request connection reject if {{ dst_port {ports} }} !{clients}");
    if patterns.len() <= PATTERNS_PER_LINE {
        return vec![rule(&format!("{{ src {} }}", words(patterns)))];
    }
    let name = format!("vipd_clients_{}", ports.replace(' ', "_"));
    let lists = patterns.chunks(PATTERNS_PER_LINE).map(|some| format!("acl {name} src {}", words(some)));
    lists.chain([rule(&name)]).collect()
}

/// Those groups of `ids` whose interfaces all have their primary address in `networks`. A rule for such a group adds no client.
fn groups_within(
    networks: &[IpNet],
    mut ids: BTreeSet<&str>,
    vpc: &DiscoveredVpc,
) -> BTreeSet<IngressSource> {
    let Ok(interfaces) = vpc.interfaces_in(&ids) else { return BTreeSet::new() };
    for group in interfaces.iter().filter(|one| !is_within(one, networks)).flat_map(|one| &one.groups) {
        ids.remove(group.group_id.as_str());
    }
    ids.into_iter().map(|id| IngressSource::Group(id.to_owned())).collect()
}

fn is_within(interface: &Ec2Interface, networks: &[IpNet]) -> bool {
    let address = interface.private_ip_address.map(IpAddr::V4);
    address.is_some_and(|address| networks.iter().any(|network| network.contains(&address)))
}

/// The security groups of the hosts with HAProxy.
fn server_groups(setup: &ClusterSetup, vpc: &DiscoveredVpc) -> Result<Vec<SecurityGroup>, String> {
    let ids = group_ids(setup.blueprint.hosts.iter().filter(|host| !host.is_witness), vpc);
    let mut groups = vpc.security_groups().map_err(|error| error.to_string())?;
    groups.retain(|group| ids.contains(group.group_id.as_str()));
    Ok(groups)
}

fn group_ids<'a>(
    hosts: impl Iterator<Item = &'a BlueprintHost>,
    vpc: &'a DiscoveredVpc,
) -> BTreeSet<&'a str> {
    let references = hosts.filter_map(|host| vpc.interface(host.address)).flat_map(|one| &one.groups);
    references.map(|group| group.group_id.as_str()).collect()
}

/// The declared clients, the members, which probe each other, and the host itself. A host's connection to a VIP that it
/// holds comes from that VIP.
fn own_networks(setup: &ClusterSetup) -> Vec<IpNet> {
    let members = setup.blueprint.hosts.iter().map(|host| IpAddr::V4(host.address));
    let hosts = members.chain(setup.blueprint.vips.iter().map(|vip| vip.ip())).map(IpNet::from);
    setup.clients.iter().map(|cidr| cidr.0).chain(hosts).chain(LOOPBACK).collect()
}

/// Writes `networks` as the patterns of HAProxy's `src`.
fn patterns(networks: &Vec<IpNet>) -> Vec<String> {
    IpNet::aggregate(networks).into_iter().map(pattern).collect()
}

fn pattern(network: IpNet) -> String {
    match network {
        IpNet::V6(_) if network.prefix_len() == 0 => ALL_IPV6.to_owned(),
        _ if network.prefix_len() == network.max_prefix_len() => network.addr().to_string(),
        _ => network.to_string(),
    }
}
