//! Reports whether the members can reach each other's service ports, and whether they listen on the same ports.
//!
//! The probes go to a member's own address, not to the VIP. A firewall may block that address and still admit the VIP's
//! clients. A failed probe therefore does not prove a fault, so it produces only a warning that lists the probed
//! addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::finding::{DoctorFinding, FindingLevel};
use super::haproxy;
use super::host::FilesystemRoot;
use vipd_api::proto;
use vipd_config::Config;
use vipd_model::{PORTS_MAX, Vip};
use vipd_net::service::ServiceEndpoints;
use vipd_net::survey::HostNetworkSnapshot;

const CHECK: &str = "service-ports";

/// The maximum number of ports per member that are compared with the owner's ports.
const LISTED_MAX: usize = 32;

/// Lists this member's service ports, so that they can be compared with those of the other members.
pub fn list(root: &FilesystemRoot, network: &HostNetworkSnapshot, vips: &[Vip]) -> proto::ServicePorts {
    let mut ports = haproxy::service_ports(root, network, vips);
    let omitted = u32::try_from(ports.len().saturating_sub(LISTED_MAX)).unwrap_or(u32::MAX);
    ports.truncate(LISTED_MAX);
    let own = || network.addresses.iter().filter(|ip| vips.iter().all(|vip| vip.ip() != **ip));
    let addresses = [own().find(|ip| ip.is_ipv4()), own().find(|ip| ip.is_ipv6())];
    proto::ServicePorts {
        ports,
        omitted,
        addresses: addresses.into_iter().flatten().map(IpAddr::to_string).collect(),
        ..proto::ServicePorts::default()
    }
}

/// Like [`list`], and adds the ports that the other members should probe.
pub fn describe(
    root: &FilesystemRoot,
    network: &HostNetworkSnapshot,
    config: &Config,
) -> proto::ServicePorts {
    let vips = &config.vip.addresses;
    let named = &config.health.service_ports;
    let ports = if named.is_empty() {
        let has_elastic_ips = !config.vip.elastic_ips.is_empty();
        ServiceEndpoints { vips, has_elastic_ips, binds: &haproxy::service_file(root).binds }.derived_ports()
    } else {
        named.clone()
    };
    let to_probe = ports.into_iter().take(LISTED_MAX).map(u32::from).collect();
    proto::ServicePorts { to_probe, derived: named.is_empty(), ..list(root, network, vips) }
}

/// Returns the findings about the service ports of `member`. `examined` holds the results that each member has
/// returned.
pub fn judge(
    member: &proto::Member,
    status: &proto::Status,
    examined: &BTreeMap<String, proto::Findings>,
) -> Vec<DoctorFinding> {
    if member.witness {
        return vec![];
    }
    let Some(own) = examined.get(&member.name) else { return vec![] };
    let Some(listed) = &own.service_ports else { return vec![] };
    // A member that listens on no port is already reported by the check `haproxy-bind`.
    if listed.ports.is_empty() && member.service_ports.is_empty() {
        return vec![];
    }
    let mut by_reach: BTreeMap<PortProbeConclusion, PortProbeEvidence<'_>> = BTreeMap::new();
    let offered = || member.service_ports.iter().filter_map(|text| text.parse::<SocketAddr>().ok());
    for address in offered() {
        let (reach, by) = reach(&member.name, address.port(), status);
        let evidence = by_reach.entry(reach).or_default();
        evidence.addresses.insert(address.to_string());
        evidence.by.extend(by);
    }
    let owner = status.owner.as_deref();
    let owners_ports = owner.and_then(|name| Some((name, examined.get(name)?.service_ports.as_ref()?)));
    let mut all: Vec<_> =
        owners_ports.and_then(|(owner, served)| missing(listed, owner, served)).into_iter().collect();
    if by_reach.is_empty() {
        all.push(not_probed(listed));
    } else {
        all.extend(partly_probed(listed, &offered().map(|address| address.port().into()).collect()));
    }
    // Omit the `ok` for the open ports if there is any other finding.
    if by_reach.len() > 1 || !all.is_empty() {
        by_reach.remove(&PortProbeConclusion::Open);
    }
    all.extend(by_reach.iter().map(|(reach, evidence)| finding(*reach, evidence)));
    if let Some(last) = all.last_mut() {
        last.finding += &origin(listed);
    }
    all
}

/// Names the service ports and their source. Empty if the member does not list them.
fn origin(listed: &proto::ServicePorts) -> String {
    let ports = numbers(listed.to_probe.iter());
    match (listed.to_probe.is_empty(), listed.derived) {
        (true, _) => String::new(),
        (false, true) => format!(" (service ports: {ports}, derived from haproxy.cfg)"),
        (false, false) => format!(" (service ports: {ports}, from health.service_ports)"),
    }
}

fn numbers<'a>(ports: impl Iterator<Item = &'a u32>) -> String {
    ports.map(u32::to_string).collect::<Vec<_>>().join(", ")
}

/// Reports the service ports that are not among the `offered` ones.
fn partly_probed(listed: &proto::ServicePorts, offered: &BTreeSet<u32>) -> Option<DoctorFinding> {
    let ports = numbers(listed.to_probe.iter().filter(|port| !offered.contains(port)));
    (!ports.is_empty()).then(|| {
        DoctorFinding::new(
            FindingLevel::Warn,
            CHECK,
            format!("port {ports} cannot be probed"),
            "vipd cannot notice that a host firewall or a security group closes such a port",
            format!(
                "bind *:PORT, or this member's own address too; only the lowest {PORTS_MAX} service ports are probed"
            ),
        )
    })
}

/// What the probes show about one port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PortProbeConclusion {
    Open,
    /// No member reaches the port on this host, although the same port is reachable on another member.
    ClosedHere,
    ClosedEverywhere,
}

/// The evidence for one reach: the probed addresses, and the members that can reach them.
#[derive(Default)]
struct PortProbeEvidence<'a> {
    addresses: BTreeSet<String>,
    by: BTreeSet<&'a str>,
}

/// Returns the reach for `port` on `member`, and the names of the members that can reach that port.
fn reach<'a>(member: &str, port: u16, status: &'a proto::Status) -> (PortProbeConclusion, Vec<&'a str>) {
    let observers = status.members.iter().filter(|observer| observer.reachable);
    let views =
        observers.flat_map(|observer| observer.contacts.iter().map(move |contact| (observer, contact)));
    let open = views.filter(|(_, contact)| contact.open_ports.contains(&port.into()));
    let (here, elsewhere): (Vec<_>, Vec<_>) = open.partition(|(_, contact)| contact.member == member);
    let reach = match (here.is_empty(), elsewhere.is_empty()) {
        (false, _) => PortProbeConclusion::Open,
        (true, false) => PortProbeConclusion::ClosedHere,
        (true, true) => PortProbeConclusion::ClosedEverywhere,
    };
    (reach, here.into_iter().map(|(observer, _)| observer.name.as_str()).collect())
}

fn finding(reach: PortProbeConclusion, evidence: &PortProbeEvidence<'_>) -> DoctorFinding {
    let addresses = joined(&evidence.addresses);
    let filters = "the host firewall (nft list ruleset, iptables-save, firewall-cmd --list-all) and the security groups";
    let (why, remedy) = match reach {
        PortProbeConclusion::Open => {
            return DoctorFinding::ok(CHECK, format!("{} connected to {addresses}", joined(&evidence.by)));
        }
        PortProbeConclusion::ClosedHere => (
            "another member accepts such a connection, so a host firewall or a security group blocks the port on this \
             one. Unless it admits the VIP as a destination, clients get no answer here",
            format!("open the port in {filters} of this member"),
        ),
        PortProbeConclusion::ClosedEverywhere => (
            "no member accepts such a connection at its own address. A host firewall or a security group may admit \
             only clients, only the VIP, or nobody, so vipd cannot notice that this member shuts its clients out",
            format!(
                "admit the members to the port in {filters}. Unless health.service_ports names it, vipd tries it \
                 only once an hour"
            ),
        ),
    };
    DoctorFinding::new(
        FindingLevel::Warn,
        CHECK,
        format!("no other member can connect to {addresses}"),
        why,
        remedy,
    )
}

fn not_probed(listed: &proto::ServicePorts) -> DoctorFinding {
    let (cause, remedy) = if listed.ports.iter().all(|port| port.vip_only) {
        ("HAProxy binds only the VIP", "bind *:PORT, or this member's own address too")
    } else {
        (
            "this member offers no port to the probes",
            "set health.service_ports, and a policy.on_unreachable other than \"off\"",
        )
    };
    let why = "vipd cannot notice that a host firewall or a security group shuts this member's clients out";
    DoctorFinding::new(FindingLevel::Warn, CHECK, format!("{cause}: not checked"), why, remedy)
}

/// Reports the ports that the owner listens on but this member does not. If ports are declared, only those count.
fn missing(listed: &proto::ServicePorts, owner: &str, served: &proto::ServicePorts) -> Option<DoctorFinding> {
    if listed.omitted > 0 {
        return None;
    }
    let (shared, mut lacking): (Vec<_>, Vec<_>) =
        served.ports.iter().filter(|port| port.configured).partition(|port| includes_port(listed, port));
    if !served.derived && !served.to_probe.is_empty() {
        lacking.retain(|port| {
            served.to_probe.iter().any(|declared| (port.first..=port.last).contains(declared))
        });
    }
    if lacking.is_empty() {
        return None;
    }
    let lacking: BTreeSet<_> = lacking.into_iter().map(shown).collect();
    // Fail only if this member has none of the owner's ports. A single missing port may be meant for the owner's host
    // alone, such as a statistics page.
    let level = if shared.is_empty() { FindingLevel::Fail } else { FindingLevel::Warn };
    Some(DoctorFinding::new(
        level,
        CHECK,
        format!("HAProxy does not listen for {}, which the owner {owner} serves", joined(&lacking)),
        "clients of such a port are refused after a failover to this member",
        format!("give haproxy.cfg the frontends that {owner} has; then systemctl reload-or-restart haproxy"),
    ))
}

fn includes_port(listed: &proto::ServicePorts, port: &proto::ServicePort) -> bool {
    listed.ports.iter().any(|own| own.vip == port.vip && (own.first..=own.last).contains(&port.first))
}

fn shown(port: &proto::ServicePort) -> String {
    format!("{} port {}", port.vip, port.first)
}

fn joined(texts: &BTreeSet<impl AsRef<str>>) -> String {
    texts.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(", ")
}
