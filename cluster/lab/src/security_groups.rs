//! Models security groups that track connections.
//!
//! AWS does not document how such a group treats a packet of an unknown connection, so the model has variants. The
//! router keeps a table of TCP connections for each member's interface. A packet of a known connection passes. Any
//! other packet passes only if the variant admits it and the table has room. Its connection is then added to the table.
//!
//! The model covers the service's traffic: TCP with a VIP, or with HAProxy's port.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::Context;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::crossed::counter;
use crate::ns;
use crate::spec::{Spec, VIP_PORT, Zone};

/// The default capacity is more than any test needs.
pub const DEFAULT_CAPACITY: u32 = 1_000_000;

/// `add` comes first, because `delete` fails without the table.
const DELETE_TABLE: &str = "add table inet security_groups\ndelete table inet security_groups\n";

/// nft's names for the header and the address of each family.
const FAMILIES: [(&str, &str); 2] = [("ip", "ipv4_addr"), ("ip6", "ipv6_addr")];

/// Which packets of an unknown connection a group admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Admits {
    /// Every packet.
    Any,
    /// A SYN or a SYN-ACK.
    Syn,
    /// Only a SYN.
    Opening,
}

/// How the groups of all members track connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Tracking {
    /// For packets to a member.
    pub inbound: Admits,
    /// For packets from a member.
    pub outbound: Admits,
    /// How many connections of each address family an interface tracks.
    pub capacity: u32,
    /// An interface forgets a connection after this many idle seconds. Closing a connection does not free its entry.
    pub idle_timeout_s: Option<u32>,
}

impl Tracking {
    pub const fn new(inbound: Admits, outbound: Admits) -> Self {
        Self { inbound, outbound, capacity: DEFAULT_CAPACITY, idle_timeout_s: None }
    }
}

/// How many packets one member's group has dropped since [`track`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dropped {
    pub inbound: u64,
    pub outbound: u64,
}

/// Gives every member a group that tracks connections. The groups start empty, so connections that are already open are
/// unknown.
pub fn track(spec: &Spec, tracking: Tracking) -> anyhow::Result<()> {
    ns::within(&spec.namespace("router")?, || ns::nft(&ruleset(spec, tracking)))
}

/// Lets all packets pass again, as untracked rules do. A new lab starts in this state.
pub fn untrack(spec: &Spec) -> anyhow::Result<()> {
    ns::within(&spec.namespace("router")?, || ns::nft(DELETE_TABLE))
}

/// Returns the number of packets that each member's group has dropped, by member name.
pub fn dropped(spec: &Spec) -> anyhow::Result<BTreeMap<String, Dropped>> {
    let listed =
        ns::within(&spec.namespace("router")?, || ns::nft_list("counters table inet security_groups"))
            .context("the security groups track no connections; run vip-lab security-groups track")?;
    let of_member = |zone: &Zone| {
        let packets =
            |chain| counter(&listed, &format!("{chain}_{}", zone.letter)).map(|count| count.packets);
        Ok((zone.member.clone(), Dropped { inbound: packets("in")?, outbound: packets("out")? }))
    };
    spec.zones.iter().map(of_member).collect()
}

fn ruleset(spec: &Spec, tracking: Tracking) -> String {
    let (mut groups, mut from_members, mut to_members) = (String::new(), String::new(), String::new());
    for Zone { letter, port, .. } in &spec.zones {
        groups += &group(letter, tracking);
        let _ = writeln!(from_members, "iifname \"{port}\" jump out_{letter}");
        let _ = writeln!(to_members, "oifname \"{port}\" jump in_{letter}");
    }
    let mut select = String::new();
    for (port, address) in [("dport", "daddr"), ("sport", "saddr")] {
        let _ = writeln!(select, "tcp {port} {VIP_PORT} goto service");
        for vip in &spec.vips {
            let ip = if vip.contains(':') { "ip6" } else { "ip" };
            let _ = writeln!(select, "meta l4proto tcp {ip} {address} {vip} goto service");
        }
    }
    // The chain comes after the lab's cuts, and before the counters of traffic between zones.
    format!(
        "{DELETE_TABLE}table inet security_groups {{\n{groups}chain service {{\n{from_members}{to_members}}}\n\
         chain forward {{\ntype filter hook forward priority 5; policy accept;\n{select}}}\n}}\n"
    )
}

/// The sets, counters and chains of one member's interface.
fn group(letter: &str, tracking: Tracking) -> String {
    let mut text = String::new();
    let timeout = tracking.idle_timeout_s.map_or_default(|seconds| format!("timeout {seconds}s;"));
    for (ip, address) in FAMILIES {
        let _ = writeln!(
            text,
            "set known_{ip}_{letter} {{ type {address} . inet_service . {address} . inet_service; \
             flags dynamic, timeout; size {}; {timeout} }}",
            tracking.capacity
        );
    }
    // The key names the remote end first, so that both directions find the same entry.
    for (chain, admits, remote, local) in
        [("in", tracking.inbound, 's', 'd'), ("out", tracking.outbound, 'd', 's')]
    {
        let _ = writeln!(text, "counter {chain}_{letter} {{}}\nchain {chain}_{letter} {{");
        for (ip, _) in FAMILIES {
            let key = format!("{ip} {remote}addr . tcp {remote}port . {ip} {local}addr . tcp {local}port");
            let remember = format!("update @known_{ip}_{letter} {{ {key} }} return");
            let _ =
                writeln!(text, "{key} @known_{ip}_{letter} {remember}\n{} {remember}", admits.condition());
        }
        let _ = writeln!(text, "counter name {chain}_{letter} drop\n}}");
    }
    text
}

impl Admits {
    fn condition(self) -> &'static str {
        match self {
            Self::Any => "meta l4proto tcp",
            Self::Syn => "tcp flags & syn == syn",
            Self::Opening => "tcp flags & (syn | ack) == syn",
        }
    }
}
