//! Evaluates the hosts' security groups, including the rules that `aws.sh` will add. It checks whether the groups track
//! client connections, and whether they allow forwarding.
//!
//! AWS tracks a connection unless two rules exist: an inbound rule that opens its port to all addresses, and an
//! outbound rule that opens all ports to all addresses (Amazon EC2 User Guide, "Security group connection tracking").
//! These rules widen access, so this module only suggests them to the operator.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use serde::Serialize;
use vipctl_common::shell::shell_word;
use vipd_model::Name;

use super::discovery::{DiscoveredVpc, Ec2Interface};
use super::exposure::InternetExposure;
use super::rules::{self, AllowedTraffic, SecurityGroup, TransportProtocol};
use super::setup::ClusterSetup;

const ALL_PORTS: RangeInclusive<u16> = 0..=u16::MAX;

/// The source ports of clients. A NAT gateway uses this whole range.
const CLIENT_PORTS: RangeInclusive<u16> = 1024..=u16::MAX;

const RISK: &str = "so open connections may hang when the VIP moves. Test a move with vipctl drill, and see \
                    docs/REQUIREMENTS.md, \"Security groups\"";

#[derive(Serialize)]
pub(super) struct SecurityGroupReview {
    /// Whether the security groups track client connections. `None` if their rules or the service ports are unknown.
    pub tracks_clients: Option<bool>,
    /// Whether the outbound rules allow forwarding. `None` if the rules are unknown.
    pub allows_forwarding: Option<bool>,
    pub offer: Option<ConnectionTrackingAdvice>,
    #[serde(skip)]
    pub warnings: Vec<String>,
}

/// Suggested commands with which the operator can turn off connection tracking.
#[derive(Serialize)]
pub(super) struct ConnectionTrackingAdvice {
    /// A warning about the network access that `commands` would allow.
    pub caution: String,
    pub commands: Vec<String>,
}

/// A host with HAProxy, and its security groups.
struct HaproxyHost<'a> {
    name: &'a Name,
    address: Ipv4Addr,
    interface: &'a Ec2Interface,
    groups: Vec<&'a SecurityGroup>,
}

/// Fetches and evaluates the security groups. If the VPC was not looked up, `vpc` is an `Err` with the reason. `init`
/// is the command line for rerunning `vipctl init` on this group.
pub(super) fn review(
    setup: &ClusterSetup,
    vpc: Result<&DiscoveredVpc, String>,
    init: &str,
) -> SecurityGroupReview {
    let read = vpc.and_then(|vpc| {
        let groups = vpc.security_groups().map_err(|error| error.to_string())?;
        let proxies = proxies(setup, vpc, &groups)?;
        let exposure = InternetExposure::read(setup, vpc).map_err(|error| error.to_string())?;
        Ok(judge(setup, &proxies, &exposure, init))
    });
    read.unwrap_or_else(|why| without_rules(setup, &why, init))
}

fn proxies<'a>(
    setup: &'a ClusterSetup,
    vpc: &'a DiscoveredVpc,
    all: &'a [SecurityGroup],
) -> Result<Vec<HaproxyHost<'a>>, String> {
    let mut proxies = Vec::new();
    for host in setup.blueprint.hosts.iter().filter(|host| !host.is_witness) {
        let unknown = || format!("EC2 does not show those of {}", host.name);
        let interface =
            vpc.interface(host.address).filter(|found| !found.groups.is_empty()).ok_or_else(unknown)?;
        let groups =
            interface.groups.iter().map(|own| all.iter().find(|group| group.group_id == own.group_id));
        let groups = groups.collect::<Option<_>>().ok_or_else(unknown)?;
        proxies.push(HaproxyHost { name: &host.name, address: host.address, interface, groups });
    }
    Ok(proxies)
}

fn judge(
    setup: &ClusterSetup,
    proxies: &[HaproxyHost<'_>],
    exposure: &InternetExposure,
    init: &str,
) -> SecurityGroupReview {
    let mut warnings = Vec::new();
    let mut tracking = BTreeSet::new();
    let mut closed_inbound = BTreeSet::new();
    let mut closed_outbound = BTreeSet::new();
    for everywhere in setup.everywhere() {
        for proxy in proxies {
            if !proxy.admits_everywhere(setup, everywhere) {
                tracking.insert(proxy.name);
                closed_inbound.insert(everywhere);
            }
            if !proxy.outbound(TransportProtocol::Tcp, ALL_PORTS).names(everywhere) {
                tracking.insert(proxy.name);
                closed_outbound.extend(proxy.groups.first().map(|group| (&group.group_id, everywhere)));
            }
        }
    }
    let tracks_clients = if tracking.is_empty() && setup.ports.is_empty() {
        warnings.push(format!(
            "without --port, vipctl cannot read the clients' rule. The security groups may track their connections, {RISK}"
        ));
        None
    } else {
        Some(!tracking.is_empty())
    };
    let mut offer = None;
    if !tracking.is_empty() {
        warnings.push(format!(
            "the security groups of {} track the clients' connections, {RISK}",
            list(&tracking)
        ));
        let exposed = exposure.to(&closed_inbound);
        if exposed.is_empty() {
            let inbound = (!closed_inbound.is_empty()).then(|| format!("{init} --untracked"));
            let outbound =
                closed_outbound.iter().map(|(group, everywhere)| open_outbound(setup, group, *everywhere));
            let caution = caution(inbound.is_some(), !closed_outbound.is_empty());
            offer = Some(ConnectionTrackingAdvice {
                caution,
                commands: inbound.into_iter().chain(outbound).collect(),
            });
        } else {
            warnings.push(format!("ending the tracking would let the internet in: {}", exposed.join("; ")));
        }
    }
    let obstacles = forwarding_obstacles(setup, proxies);
    let allows_forwarding = Some(obstacles.is_empty());
    warnings.extend(obstacles);
    SecurityGroupReview { tracks_clients, allows_forwarding, offer, warnings }
}

/// The fallback for when the security groups could not be read. It evaluates only the rules that `aws.sh` adds.
fn without_rules(setup: &ClusterSetup, why: &str, init: &str) -> SecurityGroupReview {
    let closed = &setup.everywhere() - &setup.admitted();
    let warning = format!(
        "the security groups were not read: {why}. Check that their outbound rules allow all traffic, or forwarding may \
         fail. The groups {} track the clients' connections, {RISK}",
        if closed.is_empty() { "may" } else { "probably" }
    );
    let offer = (!closed.is_empty() && !setup.ports.is_empty()).then(|| ConnectionTrackingAdvice {
        caution: caution(true, false),
        commands: vec![format!("{init} --untracked")],
    });
    SecurityGroupReview { tracks_clients: None, allows_forwarding: None, offer, warnings: vec![warning] }
}

/// Returns a warning for each kind of forwarded traffic that is blocked by the outbound rules.
fn forwarding_obstacles(setup: &ClusterSetup, proxies: &[HaproxyHost<'_>]) -> Vec<String> {
    let families = setup.everywhere();
    let clients = setup.clients.iter().map(|cidr| cidr.0);
    let clients: Vec<IpNet> = clients.filter(|net| families.iter().any(|all| all.contains(net))).collect();
    let mut silent = BTreeSet::new();
    let mut unanswered = BTreeSet::new();
    let mut without_tunnel = BTreeSet::new();
    for proxy in proxies {
        let responses = proxy.outbound(TransportProtocol::Tcp, CLIENT_PORTS);
        for client in clients.iter().filter(|client| !responses.covers(**client)) {
            silent.insert(proxy.name);
            unanswered.insert(client);
        }
        let mut others = proxies.iter().filter(|other| other.name != proxy.name);
        if !others.all(|other| proxy.has_tunnel_to(other, setup.blueprint.peer_port())) {
            without_tunnel.insert(proxy.name);
        }
    }
    let mut warnings = Vec::new();
    if !silent.is_empty() {
        warnings.push(format!(
            "forwarded clients get no response from {}: add an outbound rule for TCP {}-{} to {}",
            list(&silent),
            CLIENT_PORTS.start(),
            CLIENT_PORTS.end(),
            list(&unanswered)
        ));
    }
    if !without_tunnel.is_empty() {
        warnings.push(format!(
            "{} cannot forward, so moves reset open connections: add an outbound rule for UDP {} to the other members",
            list(&without_tunnel),
            setup.blueprint.peer_port()
        ));
    }
    warnings
}

impl HaproxyHost<'_> {
    /// Returns true if all service ports will be open to `everywhere`, which is `0.0.0.0/0` or `::/0`. Considers both
    /// the existing rules and the rules that `aws.sh` adds.
    fn admits_everywhere(&self, setup: &ClusterSetup, everywhere: IpNet) -> bool {
        setup.admitted().contains(&everywhere)
            || setup.ports.iter().all(|port| self.is_open_to(everywhere, *port))
    }

    fn is_open_to(&self, everywhere: IpNet, port: u16) -> bool {
        let rules = self.groups.iter().flat_map(|group| &group.inbound);
        AllowedTraffic::by(rules, TransportProtocol::Tcp, port..=port).names(everywhere)
    }

    fn outbound(&self, protocol: TransportProtocol, ports: RangeInclusive<u16>) -> AllowedTraffic<'_> {
        AllowedTraffic::by(self.groups.iter().flat_map(|group| &group.outbound), protocol, ports)
    }

    fn has_tunnel_to(&self, other: &Self, port: u16) -> bool {
        let allowed = self.outbound(TransportProtocol::Udp, port..=port);
        allowed.includes_host(other.address.into(), &other.interface.groups)
    }
}

fn open_outbound(setup: &ClusterSetup, group: &str, everywhere: IpNet) -> String {
    let ranges = rules::ranges(everywhere);
    let options = setup.cli().options();
    format!(
        "aws ec2 authorize-security-group-egress{} --group-id {} --ip-permissions 'IpProtocol=-1,{ranges}'",
        options.iter().map(|word| format!(" {}", shell_word(word))).collect::<String>(),
        shell_word(group)
    )
}

/// Describes the access that the suggested rules would allow.
fn caution(opens_inbound: bool, opens_outbound: bool) -> String {
    let inbound = opens_inbound.then_some(
        "every network with a route to the VPC then reaches the service's ports of every instance in these groups, unless \
         a network ACL stops it. So does the internet, once one of them gets a public address or is the target of an \
         internet-facing Network Load Balancer",
    );
    let outbound = opens_outbound.then_some("every instance in these groups may then connect to any address");
    inbound.into_iter().chain(outbound).collect::<Vec<_>>().join("; ")
}

fn list(values: &BTreeSet<impl ToString>) -> String {
    values.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
