//! Converts the hosts, VIPs, priority and preemption settings of a cluster's VRRP instances.

use std::net::IpAddr;

use crate::account::ImportCoverageTracker;
use crate::blocks::KeepalivedStatement;
use crate::elastic::ScriptElasticIpUsage;
use crate::reasons;

/// The prefix lengths of the smallest subnets that AWS allows. Two addresses with a common prefix of this length must
/// be in the same subnet.
const SUBNET_PREFIX_V4: u32 = 28;
const SUBNET_PREFIX_V6: u32 = 64;

/// The priority that VRRP reserves for the "address owner". An instance with this priority always preempts.
const OWNER_PRIORITY: u32 = 255;

const NO_ADDRESS: &str = "this is not an IP address";
const ON_LO: &str = "the VIP is on lo and has no network of its own: packets follow the route";
const SECOND_INTERFACE: &str = "the VIP is on lo, and vipd points routes and Elastic IPs to the primary network \
                                interface. If yours point to another one, set aws.eni to its id on each host";

/// The usual names of an EC2 instance's primary network interface. Any other name but `lo` may be a second interface.
const PRIMARY_INTERFACES: [&str; 6] = ["eth0", "ens3", "ens5", "ens34", "enX0", "enp39s0"];

/// The hosts of a cluster. Empty if keepalived uses multicast, because its configuration then lists no hosts.
#[derive(Default)]
pub(crate) struct VrrpHosts {
    /// This host's address, from `unicast_src_ip`.
    pub own: Option<IpAddr>,
    /// `own` and its peers. They are sorted, because every host has to list the members in the same order.
    pub all: Vec<IpAddr>,
    /// The host addresses from all instances of the cluster, including addresses that are not in `all`.
    pub seen: Vec<IpAddr>,
}

impl VrrpHosts {
    /// Returns true if the peer list may include this host. Many users copy the same peer list to all hosts.
    pub(crate) fn may_include_own(&self) -> bool {
        self.own.is_none() && self.all.len() > 1
    }
}

/// An address, and the statement that names it.
type AddressStatement<'a> = (IpAddr, &'a KeepalivedStatement);

pub(crate) fn hosts(instances: &[&KeepalivedStatement], account: &mut ImportCoverageTracker) -> VrrpHosts {
    let source = |statement: &KeepalivedStatement| address(statement.word(1)).ok().map(|(ip, _)| ip);
    let invalid = "this is not an address at which other hosts can reach this one";
    let mut named: Vec<(Option<AddressStatement<'_>>, Vec<AddressStatement<'_>>)> = Vec::new();
    for instance in instances {
        let own = account.setting(instance, "unicast_src_ip", invalid, source);
        named.push((own, peers(instance, account)));
    }
    let ip_of = |own: &Option<AddressStatement<'_>>| own.map(|(ip, _)| ip);
    let own = named.iter().find_map(|(source, _)| ip_of(source));
    // Use only one peer list, because an IPv4 instance and an IPv6 instance may both list the same hosts.
    let list = named.iter().find(|(source, peers)| !peers.is_empty() && ip_of(source) == own);
    let mut hosts = VrrpHosts { own, ..VrrpHosts::default() };
    hosts.all.extend(list.iter().flat_map(|(_, peers)| peers).map(|(ip, _)| *ip).chain(own));
    hosts.all.sort();
    hosts.all.dedup();

    let why = "a cluster has one list of members, and another instance of the sync group supplies it";
    for (source, peers) in &named {
        let source = source.iter().map(|(ip, statement)| (ip, statement, 2, own == Some(*ip)));
        let peers = peers.iter().map(|(ip, statement)| (ip, statement, 1, hosts.all.contains(ip)));
        for (ip, statement, words, is_taken) in source.chain(peers) {
            hosts.seen.push(*ip);
            if is_taken { account.take(statement, words) } else { account.leave_out(statement, why) }
        }
    }
    hosts
}

fn peers<'a>(
    instance: &'a KeepalivedStatement,
    account: &mut ImportCoverageTracker,
) -> Vec<AddressStatement<'a>> {
    let mut peers = Vec::new();
    for entry in entries(instance, &["unicast_peer"], account) {
        match address(entry.keyword()) {
            Ok((ip, _)) => peers.push((ip, entry)),
            Err(why) => account.leave_out(entry, why),
        }
    }
    peers
}

/// Converts entries such as `192.168.200.17/24 dev eth1 label eth1:1` to VIPs. `of_others` holds the VIPs of other
/// groups.
pub(crate) fn vips(
    instances: &[&KeepalivedStatement],
    hosts: &VrrpHosts,
    elastic: &ScriptElasticIpUsage,
    of_others: &[IpAddr],
    account: &mut ImportCoverageTracker,
) -> Vec<IpAddr> {
    let mut vips = Vec::new();
    for instance in instances {
        for entry in entries(instance, &["virtual_ipaddress", "virtual_ipaddress_excluded"], account) {
            let (ip, prefix) = match address(entry.keyword()) {
                Ok(address) => address,
                Err(why) => {
                    account.leave_out(entry, why);
                    continue;
                }
            };
            if elastic.is_placeholder(ip) {
                let why = "clients use the Elastic IP, and vipd needs no address beside it. If clients in the VPC use this \
                           address too, give them a VIP: add vip.addresses and aws.route_tables";
                account.leave_out(entry, why);
            } else if let Some(host) = hosts.seen.iter().find(|host| share_subnet(ip, prefix, **host)) {
                let why = format!(
                    "it lies in the subnet of {host}. vipd does not move a secondary private address: choose a VIP \
                     outside every CIDR of the VPC"
                );
                account.leave_out(entry, &why);
            } else if elastic.assigns_vips() {
                let why = "the scripts assign a private address or attach an interface, and change no route, so it lies \
                           inside the VPC: choose a VIP outside every CIDR of the VPC";
                account.leave_out(entry, why);
            } else if of_others.contains(&ip) {
                account
                    .leave_out(entry, "an earlier instance has this VIP, and two clusters cannot share one");
            } else {
                take_vip(entry, ip, prefix, account);
                vips.extend((!vips.contains(&ip)).then_some(ip));
            }
        }
    }
    vips
}

fn take_vip(entry: &KeepalivedStatement, ip: IpAddr, prefix: u32, account: &mut ImportCoverageTracker) {
    if prefix != bits(ip) {
        let why = "vipd adds the VIP as a single address. If this network is a subnet of the VPC, choose a VIP outside \
                   every CIDR of the VPC";
        account.remark(entry, format!("the prefix of {}", entry.keyword()), why);
    }
    let options = entry.words_from(1);
    // Do not treat a second address as a VIP option. Mark only the first word as converted, so that the rest of the
    // line appears in the report.
    if address(entry.word(1)).is_ok() {
        return account.take(entry, 1);
    }
    account.take(entry, entry.words.len());
    if options.array_windows().any(|[key, name]| *key == "dev" && may_be_second(name)) {
        account.remark(entry, options.join(" "), SECOND_INTERFACE);
    } else if !options.is_empty() && options != ["dev", "lo"] {
        account.remark(entry, options.join(" "), ON_LO);
    }
}

/// Reports each `interface` that may not be the primary one. keepalived puts the VIP there, so the routes probably point
/// there too.
pub(crate) fn second_interfaces(instances: &[&KeepalivedStatement], account: &mut ImportCoverageTracker) {
    let named = instances.iter().flat_map(|instance| instance.all(&["interface"]));
    for statement in named.filter(|statement| may_be_second(statement.word(1))) {
        account.leave_out(statement, SECOND_INTERFACE);
    }
}

fn may_be_second(interface: &str) -> bool {
    interface != "lo" && !PRIMARY_INTERFACES.contains(&interface)
}

pub(crate) fn priority(
    instances: &[&KeepalivedStatement],
    hosts: &VrrpHosts,
    account: &mut ImportCoverageTracker,
) -> Option<u32> {
    let mut first = None;
    for instance in instances {
        let invalid = "a priority of keepalived is a number from 1 to 255";
        let Some((priority, statement)) = account.setting(instance, "priority", invalid, priority_in) else {
            continue;
        };
        if *first.get_or_insert(priority) != priority {
            let why = "a member has one priority, and an earlier instance of the sync group supplies it";
            account.leave_out(statement, why);
        } else if hosts.may_include_own() {
            let why =
                "without unicast_src_ip, vipctl cannot tell which member is this host: fill in its priority";
            account.leave_out(statement, why);
        } else {
            account.take(statement, 2);
        }
    }
    first
}

fn priority_in(statement: &KeepalivedStatement) -> Option<u32> {
    statement.word(1).parse().ok().filter(|priority| (1..=OWNER_PRIORITY).contains(priority))
}

/// Returns true if any instance takes the VIP back from a host with a lower priority.
pub(crate) fn failback(instances: &[&KeepalivedStatement], account: &mut ImportCoverageTracker) -> bool {
    let mut yielding = Vec::new();
    for instance in instances {
        let mut statements = instance.all(&["preempt", "nopreempt"]);
        let Some(last) = statements.pop() else { continue };
        statements.iter().for_each(|earlier| account.leave_out(earlier, reasons::OVERRIDDEN));
        if last.keyword() == "preempt" {
            account.take(last, 1);
        } else if always_preempts(instance) {
            let why = "keepalived ignores it beside state MASTER or priority 255, so policy.failback is true. Use the \
                       same value on every host";
            account.leave_out(last, why);
        } else {
            yielding.push(last);
        }
    }
    let failback = yielding.len() < instances.len();
    for statement in yielding {
        if failback {
            account.leave_out(
                statement,
                "another instance of the sync group preempts, so policy.failback is true",
            );
        } else {
            account.take(statement, 1);
        }
    }
    failback
}

fn always_preempts(instance: &KeepalivedStatement) -> bool {
    let priority = instance.all(&["priority"]).into_iter().rev().find_map(priority_in);
    priority == Some(OWNER_PRIORITY) || instance.all(&["state"]).iter().any(|state| state.word(1) == "MASTER")
}

/// Finds the lists in `block` that start with one of `keywords`, and returns their entries. The caller must mark each
/// entry as handled in `account`.
pub(crate) fn entries<'a>(
    block: &'a KeepalivedStatement,
    keywords: &[&str],
    account: &mut ImportCoverageTracker,
) -> Vec<&'a KeepalivedStatement> {
    let lists = block.all(keywords);
    lists.iter().for_each(|list| account.take(list, 1));
    lists.into_iter().flat_map(KeepalivedStatement::inside).collect()
}

/// Parses `ADDRESS` or `ADDRESS/PREFIX`. On failure, returns the reason why vipd cannot use the address.
fn address(text: &str) -> Result<(IpAddr, u32), &'static str> {
    let (ip, prefix) = text.split_once('/').map_or((text, None), |(ip, prefix)| (ip, Some(prefix)));
    let ip = ip.parse::<IpAddr>().map_err(|_| NO_ADDRESS)?.to_canonical();
    let prefix = prefix.map_or(Some(bits(ip)), |prefix| prefix.parse().ok());
    let prefix = prefix.filter(|prefix| *prefix <= bits(ip)).ok_or(NO_ADDRESS)?;
    let (is_link_local, is_broadcast) = match ip {
        IpAddr::V4(ip) => (ip.is_link_local(), ip.is_broadcast()),
        IpAddr::V6(ip) => (ip.is_unicast_link_local(), false),
    };
    if is_link_local {
        Err("a link-local address is reached on its own link alone, and by no route")
    } else if is_broadcast || ip.is_multicast() || ip.is_loopback() || ip.is_unspecified() {
        Err("other hosts cannot connect to this address")
    } else {
        Ok((ip, prefix))
    }
}

fn bits(ip: IpAddr) -> u32 {
    if ip.is_ipv4() { 32 } else { 128 }
}

/// Returns true if `host` and `vip` are in the same subnet. That is the case if `host` is in `vip/prefix`, or if both
/// fall within one AWS subnet of the minimum size.
fn share_subnet(vip: IpAddr, prefix: u32, host: IpAddr) -> bool {
    let (common, longest) = match (vip, host) {
        (IpAddr::V4(a), IpAddr::V4(b)) => ((a.to_bits() ^ b.to_bits()).leading_zeros(), SUBNET_PREFIX_V4),
        (IpAddr::V6(a), IpAddr::V6(b)) => ((a.to_bits() ^ b.to_bits()).leading_zeros(), SUBNET_PREFIX_V6),
        _ => return false,
    };
    // Ignore a /0 prefix, which would match every host.
    common >= longest || (prefix > 0 && common >= prefix)
}
