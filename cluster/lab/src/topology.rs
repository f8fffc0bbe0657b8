//! Builds the VPC from network namespaces.
//!
//! ```text
//!   client --- to-client +--------+ to-a --- az-a   10.0.1.10   2001:db8:0:101::10
//!   10.0.9.10            | router | to-b --- az-b   10.0.2.10   2001:db8:0:102::10
//!                        +--------+ to-c --- az-c   10.0.3.10   2001:db8:0:103::10
//!                         EC2, IMDS on its lo
//! ```
//!
//! Each EC2 route table is a kernel table of the router, and `ip rule iif PORT` is a subnet's association. The VPC's
//! own CIDR comes first in every table, like EC2's local route. An address without an entry is unreachable.
//!
//! The zones' clients, if the lab has them, are connected like `client`: `client-a` is 10.0.11.10 behind `to-client-a`.
//! The host `internet` is behind the [`gateway`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

use crate::load::held;
use crate::spec::{EC2_ADDRESS, EC2_PORT, IMDS_ADDRESS, LINK, Spec, VPC_CIDR, VPC_CIDR_V6, subnet_v6};
use crate::{card, gateway, ns};

/// Creates the namespaces and everything that connects them. The names must be free.
pub fn create(spec: &Spec) -> anyhow::Result<()> {
    let mut batch = String::new();
    for ns in spec.namespaces() {
        let _ = writeln!(batch, "netns add {ns}");
    }
    ns::ip(None, &batch)?;
    let router = spec.namespace("router")?;
    ns::within(&router, || {
        disable_rp_filter_and_dad()?;
        ns::sysctl("ipv4/ip_forward", "1")?;
        // Disable the ICMP rate limit of one error a second per target. Otherwise most connections without a route
        // would time out instead of failing at once.
        ns::sysctl("ipv4/icmp_ratelimit", "0")?;
        ns::sysctl("ipv6/conf/all/forwarding", "1")?;
        ns::sysctl("ipv6/icmp/ratelimit", "0")
    })?;
    ns::ip(Some(&router), &router_batch(spec))?;
    ns::ip_v6(&router, &router_rules_v6(spec))?;
    for client in spec.clients() {
        ns::within(&client.ns, set_client_sysctls)?;
        ns::ip(
            Some(&client.ns),
            &host_batch([client.ip, client.gateway], [client.ip_v6, client.gateway_v6]),
        )?;
    }
    for zone in &spec.zones {
        ns::within(&zone.ns, disable_rp_filter_and_dad)?;
        ns::ip(Some(&zone.ns), &host_batch([zone.ip, zone.gateway], [zone.ip_v6, zone.gateway_v6]))?;
        card::deliver_in_batches(&router, zone)?;
    }
    if spec.has_internet() {
        connect_internet(spec, &router)?;
    }
    Ok(())
}

/// Connects the host `internet`, and routes each ENI's secondary addresses to its member, which may configure them on
/// any interface.
fn connect_internet(spec: &Spec, router: &str) -> anyhow::Result<()> {
    let internet = spec.namespace("internet")?;
    let (port, ip, router_ip) = (gateway::PORT, gateway::INTERNET_IP, gateway::ROUTER_IP);
    let mut batch = format!(
        "link add {port} type veth peer name {LINK} netns {internet}\naddress add {router_ip}/24 dev {port}\n\
         link set {port} up\nrule add pref 100 to {ip} lookup main\n"
    );
    for zone in &spec.zones {
        for secondary in &zone.secondary_ips {
            let _ = writeln!(batch, "route add {secondary} via {} dev {}", zone.ip, zone.port);
        }
    }
    ns::ip(Some(router), &batch)?;
    ns::within(&internet, set_client_sysctls)?;
    let batch = format!(
        "link set lo up\naddress add {ip}/24 dev {LINK}\nlink set {LINK} up\nroute add default via {router_ip}\n"
    );
    ns::ip(Some(&internet), &batch)
}

fn set_client_sysctls() -> anyhow::Result<()> {
    disable_rp_filter_and_dad()?;
    // A client opens a connection every few milliseconds for minutes, and must not run out of ports.
    // The range must have no hole. Linux skips to the first port after a hole, so clients would often reuse that port.
    ns::sysctl("ipv4/ip_local_port_range", &format!("{} 65535", held::LAST_PORT + 1))
}

fn disable_rp_filter_and_dad() -> anyhow::Result<()> {
    for key in ["ipv4/conf/all/rp_filter", "ipv4/conf/default/rp_filter"] {
        ns::sysctl(key, "0")?;
    }
    // Disable duplicate address detection, which takes a second or two for each address. The kernel uses the highest of
    // these values, so all must be 0.
    for interface in ["all", "default", LINK] {
        ns::sysctl(&format!("ipv6/conf/{interface}/accept_dad"), "0")?;
    }
    Ok(())
}

fn router_batch(spec: &Spec) -> String {
    let (mut b, mtu) = (String::from("link set lo up\n"), spec.mtu);
    let _ = writeln!(b, "address add {EC2_ADDRESS}/32 dev lo");
    let _ = writeln!(b, "address add {IMDS_ADDRESS}/32 dev lo");
    let mut port = |name: &str, ns: &str, mac: &str, gateway: Ipv4Addr, gateway_v6: Ipv6Addr| {
        let _ = writeln!(
            b,
            "link add {name} mtu {mtu} type veth peer name {LINK} mtu {mtu} address {mac} netns {ns}"
        );
        let _ = writeln!(b, "address add {gateway}/24 dev {name}");
        let _ = writeln!(b, "address add {gateway_v6}/64 dev {name}");
        let _ = writeln!(b, "link set {name} up");
    };
    for client in spec.clients() {
        port(&client.port, &client.ns, &client.mac, client.gateway, client.gateway_v6);
    }
    for zone in &spec.zones {
        port(&zone.port, &zone.ns, &zone.mac, zone.gateway, zone.gateway_v6);
    }
    let _ = writeln!(b, "rule add pref 100 to {VPC_CIDR} lookup main");
    b + &associations(spec)
}

fn router_rules_v6(spec: &Spec) -> String {
    let local = [VPC_CIDR_V6, "fe80::/10"].map(|cidr| format!("rule add pref 100 to {cidr} lookup main\n"));
    local.concat() + &associations(spec)
}

/// Returns the `ip` commands that select each packet's route table. They are the same for IPv4 and IPv6.
fn associations(spec: &Spec) -> String {
    let mut b = String::new();
    for table in &spec.tables {
        let _ = writeln!(b, "route add unreachable default table {}", table.kernel);
        for port in &table.ports {
            let _ = writeln!(b, "rule add pref 200 iif {port} lookup {}", table.kernel);
        }
    }
    // The router's own packets use the client's table, as if they came from a hop near the client. So an ICMP error
    // for the VIP goes where the client's packets go, whichever member has caused it.
    if let Some(clients) = spec.tables.first() {
        let _ = writeln!(b, "rule add pref 201 iif lo lookup {}", clients.kernel);
    }
    b
}

/// Limits the size of packets to the client, or removes the limit if `mtu` is 0. Call it in the router's namespace.
///
/// The limit is set on a route, because a smaller MTU on the link would silently drop the client's own large packets.
pub fn narrow(mtu: u16) -> anyhow::Result<()> {
    let limit = if mtu == 0 { String::new() } else { format!(" mtu lock {mtu}") };
    let client = ["10.0.9.10".to_owned(), subnet_v6(9, 0x10).to_string()];
    ns::ip(None, &client.map(|ip| format!("route replace {ip} dev to-client{limit}\n")).concat())
}

fn host_batch([ip, gateway]: [Ipv4Addr; 2], [ip_v6, gateway_v6]: [Ipv6Addr; 2]) -> String {
    format!(
        "link set lo up\naddress add {ip}/24 dev {LINK}\naddress add {ip_v6}/64 dev {LINK}\nlink set {LINK} up\n\
         route add default via {gateway}\nroute add ::/0 via {gateway_v6}\n"
    )
}

/// A part of the lab from which a member can be cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    /// The other members.
    Members,
    /// The EC2 endpoint.
    Ec2,
    /// The metadata service.
    Imds,
    /// All clients, the internet included.
    Client,
}

/// The direction of the dropped packets, seen from the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Way {
    /// Packets to the member.
    In,
    /// Packets from the member.
    Out,
}

/// The packets that the router drops now.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Cuts {
    /// Each member's cuts: the part of the lab, the direction, and the percentage of packets to drop.
    pub cut: BTreeMap<String, BTreeSet<(Part, Way, u8)>>,
    /// Members whose ENI drops packets that are not from or to its own addresses (EC2's source/dest check).
    pub checked: BTreeSet<String>,
}

/// Returns the router's whole ruleset. Applying it replaces the previous one atomically.
pub fn ruleset(spec: &Spec, cuts: &Cuts) -> String {
    let (mut forward, mut input, mut output) = (String::new(), String::new(), String::new());
    let internet = spec.has_internet().then_some(gateway::PORT);
    let clients = any_port(spec.clients().iter().map(|client| client.port.as_str()).chain(internet));
    for zone in &spec.zones {
        let port = &zone.port;
        if cuts.checked.contains(&zone.member) {
            let private_ips: Vec<_> = zone.private_ips().map(|ip| ip.to_string()).collect();
            for (family, ip) in [("ip", any_of(&private_ips)), ("ip6", zone.ip_v6.to_string())] {
                let _ = writeln!(forward, "iifname \"{port}\" {family} saddr != {ip} drop");
                let _ = writeln!(forward, "oifname \"{port}\" {family} daddr != {ip} drop");
            }
        }
        let others: Vec<_> = spec
            .zones
            .iter()
            .filter(|z| z.member != zone.member)
            .map(|z| format!("\"{}\"", z.port))
            .collect();
        let others = others.join(", ");
        for (part, way, percent) in cuts.cut.get(&zone.member).into_iter().flatten() {
            // Drop packets at random, like netem. Unlike netem, nft needs no further kernel module for that.
            let drop = if *percent >= 100 {
                "drop".into()
            } else {
                format!("numgen random mod 100 < {percent} drop")
            };
            let _ = match (part, way) {
                (Part::Members, _) if others.is_empty() => Ok(()),
                (Part::Members, Way::Out) => {
                    writeln!(forward, "iifname \"{port}\" oifname {{ {others} }} {drop}")
                }
                (Part::Members, Way::In) => {
                    writeln!(forward, "iifname {{ {others} }} oifname \"{port}\" {drop}")
                }
                (Part::Client, Way::Out) => {
                    writeln!(forward, "iifname \"{port}\" oifname {clients} {drop}")
                }
                (Part::Client, Way::In) => {
                    writeln!(forward, "iifname {clients} oifname \"{port}\" {drop}")
                }
                (Part::Ec2, Way::Out) => writeln!(input, "iifname \"{port}\" tcp dport {EC2_PORT} {drop}"),
                (Part::Ec2, Way::In) => writeln!(output, "oifname \"{port}\" tcp sport {EC2_PORT} {drop}"),
                (Part::Imds, Way::Out) => {
                    writeln!(input, "iifname \"{port}\" ip daddr {IMDS_ADDRESS} {drop}")
                }
                (Part::Imds, Way::In) => {
                    writeln!(output, "oifname \"{port}\" ip saddr {IMDS_ADDRESS} {drop}")
                }
            };
        }
    }
    let chain = |hook: &str, rules: &str| {
        format!("chain {hook} {{\ntype filter hook {hook} priority 0; policy accept;\n{rules}}}\n")
    };
    format!(
        "table inet lab {{}}\nflush table inet lab\ntable inet lab {{\n{}{}{}}}\n",
        chain("forward", &forward),
        chain("input", &input),
        chain("output", &output)
    )
}

/// Returns an operand for `iifname` or `oifname` that matches any of these ports. `ports` must not be empty.
pub(crate) fn any_port<'a>(ports: impl IntoIterator<Item = &'a str>) -> String {
    let quoted: Vec<_> = ports.into_iter().map(|port| format!("\"{port}\"")).collect();
    any_of(&quoted)
}

/// An anonymous set, or the value itself if there is only one.
fn any_of(values: &[String]) -> String {
    match values {
        [one] => one.clone(),
        all => format!("{{ {} }}", all.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn cuts_become_drop_rules() {
        let spec = Spec::new("vip", Path::new("/run/x"), 3, 3).unwrap();
        let mut cuts = Cuts::default();
        cuts.cut.insert(
            "az-a".into(),
            [(Part::Members, Way::In, 100), (Part::Ec2, Way::Out, 100), (Part::Client, Way::Out, 30)].into(),
        );
        let rules = ruleset(&spec, &cuts);
        assert!(rules.contains("iifname { \"to-b\", \"to-c\" } oifname \"to-a\" drop"), "{rules}");
        assert!(rules.contains("iifname \"to-a\" tcp dport 5000 drop"), "{rules}");
        assert!(
            rules.contains("iifname \"to-a\" oifname \"to-client\" numgen random mod 100 < 30 drop"),
            "{rules}"
        );
        assert!(!rules.contains("sport"), "{rules}");
        assert!(!ruleset(&spec, &Cuts::default()).contains("drop"));
    }
}
