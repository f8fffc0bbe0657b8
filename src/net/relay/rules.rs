//! The text of the nftables rules. They change only with the members and the host's interfaces.
//!
//! A *gate* is a set whose one element expires. Each other member has four, which [`message`](super::message)s open and
//! close: `new` if the member takes new connections, `spare` if it takes those that find no listener here, `holds` if it
//! may have open ones, and `last` if it is the last stop.
//!
//! A packet that finds no socket on the host where it enters visits:
//!
//! 1. the member that takes new connections, which has most sockets;
//! 2. the other members that may have connections, in the order of their names;
//! 3. the last stop, whose kernel accepts the packet or resets the connection.
//!
//! The packet's TTL says which [`Leg`] it is on. Each hop leads to a later leg or to a later name, so a packet cannot
//! circle, whatever the members believe.
//!
//! The rules refer to interfaces only by `iifname` and `oifname`, which need not exist. So a saved ruleset loads at boot.
//! No text comes from a user: members' names are letters, digits and hyphens, and [`quotable`] filters the interfaces.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::Duration;

use super::device::{self, Mac, Segments};
use super::message::{self, Answer};
use super::{Family, HOLDER_GATE_LIFETIME, NEW_GATE_LIFETIME, OWNER_PRECEDENCE, Peer, TRAFFIC_LIFETIME};
use crate::model::Vip;

/// The set with the answers to this member's probes, and how long the kernel keeps one.
pub(super) const ANSWERS: &str = "answers";
pub(super) const ANSWER_LIFETIME: Duration = Duration::from_secs(3);

/// The set that shows that clients' packets enter at this host.
pub(super) const ENTERED: &str = "entered";

/// How long a connection counts as this host's after its SYN, and after this host's FIN. `socket wildcard` does not
/// match it during the handshake, nor once it is closed.
const YOUNG_LIFETIME: Duration = Duration::from_secs(5);

/// How long after its last packet a connection is known to be another member's.
const FOREIGN_LIFETIME: Duration = Duration::from_secs(30);

/// How long new rules let no reset pass, because their gates are closed until the next directions.
const SETTLING_TIME: Duration = Duration::from_secs(1);

/// The most connections in each of these two sets. They then take the kernel about 100 MB.
const FLOWS_MAX: usize = 1 << 20;

/// The size of the other sets. They have a few elements, but a deleted one counts until the kernel has collected it.
const SMALL_SET_SIZE: usize = 4096;

/// Before the host's `raw` rules (-300), which therefore cannot drop a message.
const BEFORE_FIREWALL: i32 = -350;

/// After connection tracking (-200), and before NAT (-100).
const AFTER_TRACKING: i32 = -190;

/// After NAT (100) has given a response the VIP as its source again.
const AFTER_NAT: i32 = 300;

/// Fields of the tunnelled Ethernet frame, in bits from the outer UDP header.
const INNER_DESTINATION: &str = "@th,128,48";
const INNER_TYPE: &str = "@th,224,16";

/// The part of its path that a tunnelled packet is on. The value is its TTL on arrival, which is high because NAT may
/// still route the packet to a container. Any other TTL means `Last`, as in packets from version 0.2.
#[derive(Clone, Copy)]
enum Leg {
    Last = 200,
    Search = 201,
    First = 202,
}

/// What the rules are made from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Rules {
    pub(super) own: Peer,
    pub(super) vips: Vec<Vip>,
    pub(super) others: BTreeSet<Peer>,
    /// The interfaces on which packets from the VPC arrive.
    pub(super) outside: Vec<String>,
    /// The one of them on which forwarded packets are delivered.
    pub(super) entry: Option<String>,
    /// The device's MAC address, which marks the packets that came through the tunnel.
    pub(super) mac: Mac,
    pub(super) segments: Segments,
    /// Whether the host translates destination addresses, so that `socket` misses some of its connections.
    pub(super) has_nat: bool,
}

/// Whether nftables can name the interface. The kernel allows quotes in a name, and nobody uses them.
pub(super) fn quotable(interface: &str) -> bool {
    interface.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@".contains(c))
}

/// The name of the tables.
pub(super) fn table(port: u16) -> String {
    format!("vipd_{port}")
}

/// The port of a table of this name; `None` if it is not the relay's.
pub(super) fn port(table: &str) -> Option<u16> {
    table.strip_prefix("vipd_")?.parse().ok()
}

impl Rules {
    /// The IP versions that need a table: those of the VIPs, and that of the tunnel.
    pub(super) fn families(&self) -> BTreeSet<Family> {
        self.vips.iter().map(|vip| vip.ip()).chain([self.own.address.ip()]).map(Family::of).collect()
    }

    /// Replaces the rules in one transaction. The sets keep their elements, so forwarding goes on meanwhile.
    pub(super) fn script(&self) -> String {
        self.families().into_iter().map(|family| Table::new(self, family).script()).collect()
    }
}

/// The table of one IP version, with the phrases that its rules share.
struct Table<'a> {
    rules: &'a Rules,
    family: Family,
    port: u16,
    /// nftables' words for the protocol, the TTL and the ICMP error "too big".
    ip: &'static str,
    ttl: &'static str,
    too_big: &'static str,
    /// The VIPs as a set; `None` if only the tunnel uses this IP version.
    vips: Option<String>,
    outside: String,
    /// The key of a connection in a client's packet.
    flow: String,
}

impl<'a> Table<'a> {
    fn new(rules: &'a Rules, family: Family) -> Self {
        let (ip, ttl, too_big) = match family {
            Family::V4 => ("ip", "ip ttl", "icmp type destination-unreachable icmp code 4"),
            Family::V6 => ("ip6", "ip6 hoplimit", "icmpv6 type packet-too-big"),
        };
        let vips: Vec<IpAddr> =
            rules.vips.iter().map(|vip| vip.ip()).filter(|ip| Family::of(*ip) == family).collect();
        let port = rules.own.address.port();
        // A set cannot be empty.
        let outside = if rules.outside.is_empty() { &[device::name(port)][..] } else { &rules.outside };
        Self {
            rules,
            family,
            port,
            ip,
            ttl,
            too_big,
            vips: (!vips.is_empty()).then(|| any_of(vips)),
            outside: any_of(outside.iter().map(|name| format!("\"{name}\""))),
            flow: format!("{ip} saddr . tcp sport . {ip} daddr . tcp dport"),
        }
    }

    fn script(&self) -> String {
        let mut parts = vec![self.sets(), self.hooks(), self.tunnel_port()];
        if let Some(vips) = &self.vips {
            parts.extend([self.sorting(vips), self.hops(), self.responses(vips), self.messages()]);
        }
        let name = format!("{} {}", self.ip, table(self.port));
        let (parts, protocol) = (parts.concat(), self.family.ether_type());
        format!(
            "add table {name}\nflush table {name}\ntable {name} {{\n{parts}}}\nadd element {name} settling {{ {protocol:#x} }}\n"
        )
    }

    fn sets(&self) -> String {
        let address = if self.family == Family::V4 { "ipv4_addr" } else { "ipv6_addr" };
        let set = |name: &str, key: &str, lifetime: Duration, size: usize| {
            let ms = lifetime.as_millis();
            format!("set {name} {{ type {key}; flags dynamic, timeout; timeout {ms}ms; size {size}; }}\n")
        };
        let gate = |name: &str, lifetime| set(name, "ether_type", lifetime, SMALL_SET_SIZE);
        let flow = format!("{address} . inet_service . {address} . inet_service");
        let members = self.each_member(|name, _| {
            gate(&format!("new-{name}"), NEW_GATE_LIFETIME)
                + &gate(&format!("spare-{name}"), HOLDER_GATE_LIFETIME)
                + &gate(&format!("holds-{name}"), HOLDER_GATE_LIFETIME)
                + &gate(&format!("last-{name}"), HOLDER_GATE_LIFETIME)
        });
        [
            set("young", &flow, YOUNG_LIFETIME, FLOWS_MAX),
            set("foreign", &flow, FOREIGN_LIFETIME, FLOWS_MAX),
            set(ANSWERS, &format!("{address} . inet_service"), ANSWER_LIFETIME, SMALL_SET_SIZE),
            gate(ENTERED, TRAFFIC_LIFETIME),
            gate("directed", OWNER_PRECEDENCE),
            gate("settling", SETTLING_TIME),
            // Open while any other gate may be open. Otherwise packets skip the lookups.
            gate("active", HOLDER_GATE_LIFETIME),
            members,
        ]
        .concat()
    }

    /// The rules that every packet of the host passes, so there are few.
    fn hooks(&self) -> String {
        let Self { ip, ttl, port, .. } = self;
        let mut arriving = format!("udp dport {port} goto tunnel_port\n");
        let ports = any_of(self.rules.others.iter().map(|other| other.address.port()).chain([*port]));
        let mut leaving = format!("udp dport {ports} goto own_messages\n");
        let mut tracked = String::new();
        if let Some(vips) = &self.vips {
            let mut sort = format!("{ip} daddr {vips} goto vip\nether daddr {} drop\n", self.rules.mac);
            if self.family == Family::V4 {
                sort += &format!("ip saddr {vips} goto for_local_client\n");
            }
            if self.rules.has_nat {
                tracked = hook("tracked", "prerouting", AFTER_TRACKING, &sort);
            } else {
                arriving += &sort;
            }
            // Without the device, the kernel would send a packet that is passed on back into the VPC, and so in a circle.
            let (legs, device) = (format!("{}-{}", Leg::Last as u8, Leg::First as u8), device::name(*port));
            leaving += &format!(
                "{ttl} {legs} {ip} daddr {vips} oifname != \"{device}\" drop\n\
                 tcp flags & (fin | syn | rst) != 0 goto response\n"
            );
        }
        hook("arriving", "prerouting", BEFORE_FIREWALL, &arriving)
            + &tracked
            + &hook("leaving", "postrouting", AFTER_NAT, &leaving)
    }

    /// Only the members' kernels and their vipds may use the tunnel. A member's frame gets the device's MAC address, and
    /// the device discards all others.
    fn tunnel_port(&self) -> String {
        let Self { ip, rules, .. } = self;
        let (mut arriving, mut leaving) = (String::new(), String::new());
        if let Some(vips) = &self.vips {
            arriving += &format!("ether daddr {} goto message\n{ip} daddr {vips} drop\n", rules.mac);
        }
        if self.family == Family::of(rules.own.address.ip()) {
            let others = rules.others.iter().map(|other| other.address.ip());
            let members = any_of(others.chain([message::own_host(&rules.own).ip()]));
            let types = any_of(rules.vips.iter().map(|vip| Family::of(vip.ip()).ether_type()));
            let for_me = format!("{ip} saddr {members} {INNER_DESTINATION} {:#x}", Mac::of(&rules.own.name));
            arriving += &format!(
                "{for_me} {INNER_TYPE} {types} {INNER_DESTINATION} set {:#x} accept\n\
                 {for_me} {INNER_TYPE} {:#x} update @{ANSWERS} {{ {ip} saddr . udp dport }}\n\
                 {for_me} accept\n\
                 fib daddr type local drop\n",
                rules.mac,
                message::ANSWER_OF_0_2,
            );
            let senders = any_of([0, rustix::process::geteuid().as_raw()]);
            leaving = format!("{ip} daddr {members} meta skuid != {senders} drop\n");
        }
        chain("tunnel_port", &arriving) + &chain("own_messages", &leaving)
    }

    /// Decides whether a packet for a VIP stays on this host.
    fn sorting(&self, vips: &str) -> String {
        let Self { ip, ttl, too_big, outside, flow, .. } = self;
        let (mac, first, search) = (self.rules.mac, Leg::First as u8, Leg::Search as u8);
        // A listener on the VIP, or an old socket with the same ports, matches the SYN that is passed on. It would also
        // match the rest of that connection, so the connection is noted as foreign.
        let hand_over = self.each_member(|name, _| {
            format!(
                "meta protocol @new-{name} delete @young {{ {flow} }} socket wildcard 0 update @foreign {{ {flow} }}\n"
            )
        });
        // With NAT no socket has the packet's address, so only vipd can tell that HAProxy is gone.
        let (translated, unanswered) =
            if self.rules.has_nat { ("ct status dnat accept\n", "") } else { ("", "goto no_listener\n") };
        let spares = self.each_member(|name, _| {
            format!(
                "meta protocol @spare-{name} delete @young {{ {flow} }} {ttl} set {} goto to-{name}\n",
                first + 1
            )
        });
        [
            chain("vip", "tcp flags & (syn | ack) == syn goto opening\nmeta protocol @active goto sort\n"),
            chain(
                "opening",
                &format!(
                    "iifname {outside} ether daddr != {mac} jump opening_enters\n\
                     delete @foreign {{ {flow} }} update @young {{ {flow} }}\n"
                ),
            ),
            chain(
                "opening_enters",
                &format!(
                    "update @{ENTERED} {{ meta protocol }}\nmeta protocol != @active return\n{hand_over}jump to_owner\n{unanswered}"
                ),
            ),
            // `socket transparent` matches every socket, also one in TIME-WAIT that hides the listener.
            chain("no_listener", &format!("socket transparent <= 1 return\n{spares}")),
            // The last rule is for a local program that is connected to a former owner. It leaves out packets from the VIP
            // itself, and no rule takes those from containers: another member could not answer either.
            chain(
                "sort",
                &format!(
                    "ether daddr {mac} goto from_tunnel\n\
                     iifname {outside} update @{ENTERED} {{ meta protocol }} goto enters\n\
                     iifname \"lo\" {ip} saddr != {vips} meta l4proto tcp goto enters\n"
                ),
            ),
            chain("enters", "meta l4proto tcp jump keep_own\njump to_owner\ngoto search\n"),
            chain(
                "from_tunnel",
                &format!(
                    "{ttl} != {{ {first}, {search} }} goto stay\n\
                     meta l4proto tcp jump keep_own\n\
                     {ttl} {first} goto search\n\
                     goto later_holders\n"
                ),
            ),
            // `socket wildcard 0` also matches a listener that is bound to the VIP. If the host has the address, that
            // listener sends a reset, from which the chain `response` learns. If it does not, the packet has to travel on.
            chain(
                "keep_own",
                &format!(
                    "{flow} @foreign update @foreign {{ {flow} }} return\n\
                     socket wildcard 0 fib daddr type local accept\n\
                     {flow} @young accept\n\
                     {translated}"
                ),
            ),
            chain("search", &format!("meta l4proto tcp goto holders\n{too_big} goto holders\n")),
            chain("stay", &format!("update @young {{ {flow} }}\naccept\n")),
        ]
        .concat()
    }

    /// The three legs. The error "too big" stays and also travels on, because any member may have its connection.
    fn hops(&self) -> String {
        let Self { ttl, too_big, .. } = self;
        // `dup` decrements the TTL.
        let hop = |gate: &str, leg: Leg, name: &str| {
            format!("meta protocol @{gate}-{name} {ttl} set {} goto to-{name}\n", leg as u8 + 1)
        };
        let holders = |are_later: bool| {
            let is_meant = |name: &str| (name > self.rules.own.name.as_str()) == are_later;
            self.each_member(
                |name, _| if is_meant(name) { hop("holds", Leg::Search, name) } else { String::new() },
            )
        };
        let last = self.each_member(|name, _| hop("last", Leg::Last, name));
        let exits = self.each_member(|name, gateway| {
            chain(&format!("to-{name}"), &format!("dup to {gateway}\n{too_big} accept\ndrop\n"))
        });
        chain("to_owner", &self.each_member(|name, _| hop("new", Leg::First, name)))
            + &chain("holders", &format!("{}goto later_holders\n", holders(false)))
            + &chain("later_holders", &format!("{}{last}goto stay\n", holders(true)))
            + &exits
    }

    /// What the VIP sends.
    fn responses(&self, vips: &str) -> String {
        let Self { ip, outside, .. } = self;
        let Segments { v4, v6 } = self.rules.segments;
        let segment = if self.family == Family::V4 { v4 } else { v6 };
        let flow = format!("{ip} daddr . tcp dport . {ip} saddr . tcp sport");
        // 1. A SYN-ACK tells the client to leave room for the tunnel's headers.
        // 2. A reset of an unknown connection means that `keep_own` may have kept another member's packet. It is dropped,
        //    and the client's retransmission is forwarded.
        // 3. New rules drop every reset until their directions have arrived.
        // 4. Any other reset is approved by a window of 1, and so passes `filters::guard_resets`.
        // 5. The client's last packets of a connection that is closed here stay here.
        let response = format!(
            "{ip} saddr != {vips} accept\n\
             tcp flags & (syn | ack) == (syn | ack) tcp option maxseg size set {segment}\n\
             tcp flags == rst meta protocol @active {flow} != @young {flow} != @foreign update @foreign {{ {flow} }} drop\n\
             tcp flags == rst meta protocol @settling drop\n\
             tcp flags == rst tcp window set 1\n\
             tcp flags & fin != 0 meta protocol @active update @young {{ {flow} }}\n"
        );
        // IPv4 drops a packet from outside whose source is one of the host's own addresses. Through the loopback
        // interface, a former owner's responses still reach a program on this host.
        let local = format!(
            "meta protocol @active iifname {outside} tcp flags & syn == 0 fib saddr type local fib daddr type local \
             dup to 127.0.0.1 drop\n"
        );
        let local = if self.family == Family::V4 { chain("for_local_client", &local) } else { String::new() };
        chain("response", &response) + &local
    }

    /// Answers probes, notes answers, and follows directions.
    fn messages(&self) -> String {
        let ip = self.ip;
        let subject = |Peer { name, .. }: &Peer| format!("ether saddr {} goto about-{name}\n", Mac::of(name));
        let subjects: String = self.rules.others.iter().map(subject).collect();
        let (probe, directions, by_owner) = (message::PROBE, message::DIRECTIONS, message::BY_OWNER);
        let message = format!(
            "udp sport {probe} goto probe\n\
             udp sport < {directions} update @{ANSWERS} {{ {ip} saddr . udp sport }} drop\n\
             udp sport & {by_owner} != 0 update @directed {{ meta protocol }}\n\
             udp sport & {by_owner} == 0 meta protocol @directed drop\n\
             {subjects}drop\n"
        );
        let gates = [("holds", message::HOLDS), ("last", message::LAST), ("spare", message::SPARE)];
        let (new, any_new) = (message::NEW, message::NEW | message::NEW_ELSEWHERE);
        let about = self.each_member(|name, _| {
            let open = |gate| {
                format!("update @{gate}-{name} {{ meta protocol }} update @active {{ meta protocol }}")
            };
            let close = |gate, name: &str| format!(" delete @{gate}-{name} {{ meta protocol }}");
            let set = gates.map(|(gate, bit)| {
                format!(
                    "udp sport & {bit} != 0 {}\nudp sport & {bit} == 0{}\n",
                    open(gate),
                    close(gate, name)
                )
            });
            let close_others =
                self.each_member(|other, _| if other == name { String::new() } else { close("new", other) });
            let set_new = format!(
                "udp sport & {new} != 0 {}{close_others}\nudp sport & {any_new} == 0{}\n",
                open("new"),
                close("new", name)
            );
            chain(&format!("about-{name}"), &format!("{}{set_new}drop\n", set.concat()))
        });
        let back = |(other, gateway): (&Peer, IpAddr)| {
            format!(
                "ether saddr {} udp dport set {} dup to {gateway}\n",
                Mac::of(&other.name),
                other.address.port()
            )
        };
        let back: String =
            self.rules.others.iter().zip(device::gateways(self.port, self.family)).map(back).collect();
        // While a VIP is being added or removed, the sender may ask for one that this member does not have.
        let own_vip = self.rules.vips.iter().map(|vip| vip.ip()).find(|vip| Family::of(*vip) == self.family);
        let own_vip = own_vip.map_or(String::new(), |vip| format!("{ip} daddr set {vip}"));
        let answer = format!(
            "{own_vip} udp sport set {}\n\
             fib daddr type local udp sport set {}\n\
             meta protocol @{ENTERED} udp sport set {}\n\
             meta protocol @{ENTERED} fib daddr type local udp sport set {}\n\
             {back}drop\n",
            Answer::Idle as u16,
            Answer::Address as u16,
            Answer::Traffic as u16,
            Answer::AddressAndTraffic as u16,
        );
        chain("message", &message) + &about + &chain("probe", &answer)
    }

    /// Joins a text for each other member, from its name and its gateway, in the order of the names.
    fn each_member(&self, text: impl Fn(&str, IpAddr) -> String) -> String {
        let members = self.rules.others.iter().zip(device::gateways(self.port, self.family));
        members.map(|(other, gateway)| text(other.name.as_str(), gateway)).collect()
    }
}

fn chain(name: &str, rules: &str) -> String {
    format!("chain {name} {{\n{rules}}}\n")
}

fn hook(name: &str, hook: &str, priority: i32, rules: &str) -> String {
    chain(name, &format!("type filter hook {hook} priority {priority}; policy accept;\n{rules}"))
}

/// An anonymous set, or the value itself if there is only one. That is compared without a lookup.
fn any_of<T: Ord + Display>(values: impl IntoIterator<Item = T>) -> String {
    let values: Vec<String> = BTreeSet::from_iter(values).iter().map(ToString::to_string).collect();
    match &values[..] {
        [one] => one.clone(),
        all => format!("{{ {} }}", all.join(", ")),
    }
}
