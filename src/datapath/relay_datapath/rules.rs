//! Generates the nftables rules. The rules depend on the members and on the host's network setup, and do not change
//! when the VIP moves.
//!
//! | file | its chains |
//! |---|---|
//! | this one | the hooks, and who may use the tunnel |
//! | [`opening`] | where a new connection goes, and whether forwarded handshakes complete |
//! | [`search`] | how any other packet finds the member that has its socket |
//! | [`responses`] | what the VIP sends: handshakes and resets |
//! | [`messages`] | directions and probes |
//!
//! [`sets`](super::sets) describes the state that the rules keep.
//!
//! The rules match interfaces only by name (`iifname`, `oifname`), so a saved ruleset loads at boot even if the
//! interfaces do not exist yet. User input cannot inject rules: member names contain only letters, digits and hyphens,
//! and interface names are checked by [`quotable`].

mod messages;
mod opening;
mod responses;
mod search;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;

use super::device::{self, MacAddress, MaxSegmentSizes};
use super::leg::TunnelLeg;
use super::sets::{self, ENTERED, SEARCHING, turn_on};
use super::{IpFamily, RelayPeer, message};
use vipd_model::{Name, TunnelSecret, Vip};

/// A hook priority that runs before the host's `raw` rules (-300), so that they cannot drop vipd's messages.
const BEFORE_FIREWALL: i32 = -350;

/// A hook priority that runs after connection tracking (-200) and before NAT (-100).
const AFTER_TRACKING: i32 = -190;

/// A hook priority that runs after NAT (100), which restores the VIP as the source address of a response.
const AFTER_NAT: i32 = 300;

/// Fields of the tunnelled Ethernet frame. The offsets are in bits from the start of the outer UDP header.
const INNER_DESTINATION: &str = "@th,128,48";
const INNER_SOURCE: &str = "@th,176,48";
const INNER_TYPE: &str = "@th,224,16";

/// The inputs from which the rules are generated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RelayRuleset {
    pub(super) own: RelayPeer,
    pub(super) secret: TunnelSecret,
    pub(super) vips: Vec<Vip>,
    pub(super) others: BTreeSet<RelayPeer>,
    /// The interfaces on which packets from the VPC arrive.
    pub(super) outside: Vec<String>,
    /// The interface in `outside` on which forwarded packets are delivered.
    pub(super) entry: Option<String>,
    /// The VXLAN device's MAC address. A packet with this destination MAC address came through the tunnel.
    pub(super) mac: MacAddress,
    pub(super) segments: MaxSegmentSizes,
    /// True if the host uses destination NAT. nftables' `socket` expression does not find translated connections.
    pub(super) has_nat: bool,
    /// True if the host tracks connections. Its firewall may then drop packets that belong to no known connection.
    pub(super) is_tracking: bool,
}

/// Returns true if the name `interface` can safely be quoted in an nftables script. This rejects some names that the
/// kernel allows, such as names with quotes, which do not occur in practice.
pub(super) fn quotable(interface: &str) -> bool {
    interface.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@".contains(c))
}

/// Returns the name of the relay's nftables tables for the peer port `port`.
pub(super) fn table(port: u16) -> String {
    format!("vipd_{port}")
}

/// Parses the peer port from a table name. Returns `None` if the table does not belong to the relay.
pub(super) fn port(table: &str) -> Option<u16> {
    table.strip_prefix("vipd_")?.parse().ok()
}

impl RelayRuleset {
    /// Returns the IP versions that need a table, which are all versions that a VIP or the tunnel uses.
    pub(super) fn families(&self) -> BTreeSet<IpFamily> {
        self.vips.iter().map(|vip| vip.ip()).chain([self.own.address.ip()]).map(IpFamily::of).collect()
    }

    /// Returns a script that replaces the rules in one transaction. The sets keep their elements, so forwarding is not
    /// interrupted.
    pub(super) fn script(&self) -> String {
        self.families().into_iter().map(|family| NftTableGenerator::new(self, family).script()).collect()
    }

    /// Returns true if the chain or set `name` belongs to a member that these rules do not know. A member's chains and
    /// sets are named `ROLE-MEMBER`, and no other name has a hyphen.
    pub(super) fn is_of_former_member(&self, name: &str) -> bool {
        let Some((role, member)) = name.split_once('-') else { return false };
        role.chars().all(|c| c.is_ascii_lowercase())
            && member.parse::<Name>().is_ok_and(|member| self.others.iter().all(|other| other.name != member))
    }

    /// Returns a script that makes the kernel reassemble IP fragments before the hooks run. The rules need whole
    /// packets, because only the first fragment contains the ports. The script adds a `tproxy` rule that no packet
    /// reaches. The mere presence of that rule enables reassembly, without enabling connection tracking.
    pub(super) fn reassembly_script(&self) -> String {
        let name = table(self.own.address.port());
        let rule = chain("reassembly", "meta l4proto tcp tproxy to :1\n");
        self.families()
            .into_iter()
            .map(|family| format!("table {} {name} {{\n{rule}}}\n", NftTableGenerator::new(self, family).ip))
            .collect()
    }
}

/// Generates the table for one IP version, and holds the nftables expressions that its rules share. Each version has
/// its own table, because nftables can forward a packet only from a table of the family `ip` or `ip6`.
struct NftTableGenerator<'a> {
    rules: &'a RelayRuleset,
    family: IpFamily,
    port: u16,
    /// The next four fields hold the nftables syntax for the IP protocol, the TTL, the ICMP "too big" error, and
    /// non-initial fragments.
    ip: &'static str,
    ttl: &'static str,
    too_big: &'static str,
    later_fragment: &'static str,
    /// Matches TCP packets without extension headers. This is faster than `meta l4proto tcp`, which nftables would
    /// otherwise add implicitly.
    is_tcp: &'static str,
    /// The VIPs as a set; `None` if only the tunnel uses this IP version.
    vips: Option<String>,
    outside: String,
    /// The expression that extracts the connection's addresses and ports from a client's packet, for use as a set key.
    flow: String,
}

impl<'a> NftTableGenerator<'a> {
    fn new(rules: &'a RelayRuleset, family: IpFamily) -> Self {
        let (ip, ttl, too_big, later_fragment) = match family {
            IpFamily::V4 => {
                ("ip", "ip ttl", "icmp type destination-unreachable icmp code 4", "ip frag-off & 0x1fff != 0")
            }
            IpFamily::V6 => ("ip6", "ip6 hoplimit", "icmpv6 type packet-too-big", "frag frag-off != 0"),
        };
        let vips: Vec<IpAddr> =
            rules.vips.iter().map(|vip| vip.ip()).filter(|ip| IpFamily::of(*ip) == family).collect();
        let port = rules.own.address.port();
        // nftables rejects an empty set, so use the VXLAN device as a placeholder.
        let outside = if rules.outside.is_empty() { &[device::name(port)][..] } else { &rules.outside };
        Self {
            rules,
            family,
            port,
            ip,
            ttl,
            too_big,
            later_fragment,
            is_tcp: if family == IpFamily::V4 { "ip protocol tcp" } else { "ip6 nexthdr tcp" },
            vips: (!vips.is_empty()).then(|| any_of(vips)),
            outside: any_of(outside.iter().map(|name| format!("\"{name}\""))),
            flow: format!("{ip} saddr . tcp sport . {ip} daddr . tcp dport"),
        }
    }

    fn script(&self) -> String {
        let mut parts =
            vec![sets::declarations(self.family, &self.rules.others), self.hooks(), self.tunnel_port()];
        if let Some(vips) = &self.vips {
            parts.extend([self.opening(), self.search(vips), self.responses(vips), self.messages()]);
            parts.push(self.exits());
        }
        let name = format!("{} {}", self.ip, table(self.port));
        let parts = parts.concat();
        let protocol = self.family.ether_type();
        format!(
            "add table {name}\nflush table {name}\ntable {name} {{\n{parts}}}\nadd element {name} settling {{ {protocol:#x} }}\n"
        )
    }

    /// Returns the base chains, which every packet on this host traverses. While the host is not searching, client
    /// traffic is accepted within the first two rules of each chain. More rules are evaluated if the host uses NAT.
    fn hooks(&self) -> String {
        let Self { ip, ttl, is_tcp, port, .. } = self;
        let mac = self.rules.mac;
        let lowest_leg = TunnelLeg::TTLS.start();
        let ports = any_of(self.rules.others.iter().map(|other| other.address.port()).chain([*port]));
        let mut arriving = format!("udp dport {port} goto tunnel_port\n");
        let mut leaving = format!("{ttl} < {lowest_leg} {is_tcp} tcp flags & (syn | rst) == 0 accept\n");
        let own_messages = format!("udp dport {ports} goto own_messages\n");
        let mut tracked = String::new();
        if let Some(vips) = &self.vips {
            arriving += &format!(
                "{ttl} {}-{} ether daddr {mac} goto probe\n",
                TunnelLeg::Answer,
                TunnelLeg::OwnProbe
            );
            let at_rest = self.at_rest(vips);
            let mut sort = format!("{ip} daddr {vips} goto vip\nether daddr {mac} drop\n");
            if self.family == IpFamily::V4 {
                sort += &format!("ip saddr {vips} goto for_local_client\n");
            }
            if self.rules.has_nat {
                tracked = hook("tracked", "prerouting", AFTER_TRACKING, &(at_rest + &sort));
            } else {
                arriving = at_rest + &arriving + &sort;
            }
            if self.rules.is_tracking {
                tracked += &hook("unknown", "prerouting", AFTER_TRACKING + 1, &self.note_unknown(vips));
            }
            // Drop a forwarded packet that is not leaving through the VXLAN device. If the device is missing, the
            // kernel would send the packet back into the VPC, where it would loop.
            leaving += &format!(
                "{ip} saddr {vips} {ttl} < {lowest_leg} {is_tcp} tcp flags & (syn | ack) == (syn | ack) goto handshake\n\
                 {own_messages}\
                 {ttl} {lowest_leg}-{} {ip} daddr {vips} oifname != \"{}\" drop\n\
                 {ip} saddr {vips} meta l4proto tcp goto response\n",
                TunnelLeg::TTLS.end(),
                device::name(*port)
            );
        } else {
            leaving += &own_messages;
        }
        hook("arriving", "prerouting", BEFORE_FIREWALL, &arriving)
            + &tracked
            + &hook("leaving", "postrouting", AFTER_NAT, &leaving)
    }

    /// Returns the fast-path rules, which accept a client's packet when no search is needed. The other chains would
    /// reach the same verdict in more steps. Packets from the tunnel never match, because their TTL is in `TunnelLeg::TTLS`.
    fn at_rest(&self, vips: &str) -> String {
        let Self { ip, ttl, is_tcp, outside, flow, .. } = self;
        let is_from_client = format!("{ip} daddr {vips} {ttl} < {} {is_tcp}", TunnelLeg::TTLS.start());
        let stays = format!("meta protocol != @{SEARCHING} {flow} != @elsewhere");
        let mut rules = format!("{is_from_client} tcp flags & syn == 0 {stays} accept\n");
        // Add a fast path for SYNs, except with NAT. There the socket lookup would never match a SYN's destination
        // address.
        if !self.rules.has_nat {
            rules += &format!(
                "{is_from_client} tcp flags & (syn | ack) == syn {stays} iifname {outside} \
                 socket transparent <= 1 {} accept\n",
                turn_on(ENTERED)
            );
        }
        rules
    }

    /// Returns the chains that control access to the tunnel. Only the members' kernels and vipd processes may use it.
    fn tunnel_port(&self) -> String {
        let Self { ip, rules, .. } = self;
        let mut arriving = String::new();
        let mut leaving = String::new();
        if let Some(vips) = &self.vips {
            arriving += &format!("ether daddr {} goto message\n{ip} daddr {vips} drop\n", rules.mac);
        }
        if self.family == IpFamily::of(rules.own.address.ip()) {
            let others = rules.others.iter().map(|other| other.address.ip());
            let members = any_of(others.chain([message::own_host(&rules.own).ip()]));
            arriving += &self.admission(&members);
            let is_stranger = format!("meta skuid != {}", any_of([0, rustix::process::geteuid().as_raw()]));
            leaving = format!("{ip} daddr {members} {is_stranger} drop\noifname \"lo\" {is_stranger} drop\n");
        }
        chain("tunnel_port", &arriving) + &chain("own_messages", &leaving)
    }

    /// Returns the rules that admit frames from members. They rewrite a frame's destination to the device's MAC
    /// address, because the device discards all other frames. If a member's kernel forwarded the frame, they also set
    /// the source to that member's MAC address, so that later rules can identify the sender.
    fn admission(&self, members: &str) -> String {
        let Self { ip, rules, .. } = self;
        let mut text = String::new();
        // Accept tunnel packets only at the peer address, although the device listens on all addresses. Otherwise an
        // unprivileged user on another member could inject packets. That member's outbound filter blocks such packets
        // only if they are sent to a peer address.
        let own = device::source(&rules.own);
        if !own.is_unspecified() {
            text += &format!("{ip} daddr != {own} fib daddr type local drop\n");
        }
        let macs = rules.others.iter().chain([&rules.own]).map(|member| MacAddress::of(&member.name));
        let is_from_kernel: String = macs.map(|mac| format!("{INNER_SOURCE} != {mac:#x} ")).collect();
        for RelayPeer { name, address, .. } in &rules.others {
            let source = address.ip();
            let mac = MacAddress::of(name);
            text += &format!("{ip} saddr {source} {is_from_kernel}{INNER_SOURCE} set {mac:#x}\n");
        }
        let types = any_of(rules.vips.iter().map(|vip| IpFamily::of(vip.ip()).ether_type()));
        text + &format!(
            "{ip} saddr {members} {INNER_DESTINATION} {:#x} {INNER_TYPE} {types} {INNER_DESTINATION} set {:#x} accept\n\
             fib daddr type local drop\n",
            MacAddress::of(&rules.own.name),
            rules.mac,
        )
    }

    /// Returns the chains that send a packet into the tunnel. There is one `to-NAME` chain for each member. The
    /// `to_sender` chain selects the member by the packet's source MAC address.
    fn exits(&self) -> String {
        let exits = self.each_member(|name, other| {
            chain(&format!("to-{name}"), &format!("dup to {}\ndrop\n", self.gateway(other)))
        });
        let back = self.each_member(|name, other| {
            format!("ether saddr {} goto to-{name}\n", MacAddress::of(&other.name))
        });
        exits + &chain("to_sender", &(back + "drop\n"))
    }

    /// Returns the final statements of a rule, which send the packet to the member `name`.
    fn send(&self, name: &str, leg: TunnelLeg) -> String {
        format!("{} set {} goto to-{name}\n", self.ttl, leg.ttl_before_dup())
    }

    /// Rules that send the packet to the member that takes new connections. No rule matches if that member is this
    /// host.
    fn send_to_new(&self, leg: TunnelLeg) -> String {
        self.each_member(|name, _| format!("meta protocol @new-{name} {}", self.send(name, leg)))
    }

    fn gateway(&self, other: &RelayPeer) -> IpAddr {
        device::gateway(self.port, self.family, &other.name)
    }

    /// Calls `text` for each of the other members in name order, and concatenates the results.
    fn each_member(&self, text: impl Fn(&str, &RelayPeer) -> String) -> String {
        self.rules.others.iter().map(|other| text(other.name.as_str(), other)).collect()
    }
}

fn chain(name: &str, rules: &str) -> String {
    format!("chain {name} {{\n{rules}}}\n")
}

fn hook(name: &str, hook: &str, priority: i32, rules: &str) -> String {
    chain(name, &format!("type filter hook {hook} priority {priority}; policy accept;\n{rules}"))
}

/// Formats `values` as an anonymous nftables set. A single value is written without braces, which saves a set lookup.
fn any_of<T: Ord + Display>(values: impl IntoIterator<Item = T>) -> String {
    let sorted: BTreeSet<T> = values.into_iter().collect();
    let values: Vec<String> = sorted.iter().map(ToString::to_string).collect();
    match &values[..] {
        [one] => one.clone(),
        all => format!("{{ {} }}", all.join(", ")),
    }
}
