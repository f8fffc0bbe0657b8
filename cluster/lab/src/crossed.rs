//! Counts the clients' traffic that crosses a zone.
//!
//! The counters have their own nftables table in the router, because `cut` and `heal` replace the lab's main table.

use std::fmt::Write as _;

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ns;
use crate::spec::{Client, PEER_PORT, Spec};
use crate::topology::any_port;

/// The offset of a VXLAN packet's inner Ethernet type, in bits from the UDP header. It follows the UDP header, the
/// VXLAN header and two MAC addresses.
pub(crate) const INNER_TYPE: u32 = (8 + 8 + 12) * 8;
/// The offset of the inner IP header, in bits from the UDP header.
pub(crate) const INNER_IP: u32 = INNER_TYPE + 16;
/// For IPv4 and IPv6: the Ethernet type, the offset of the protocol field, and the offset of the destination port.
const INNER_PROTOCOLS: [(u16, u32, u32); 2] =
    [(0x0800, INNER_IP + 9 * 8, INNER_IP + 22 * 8), (0x86dd, INNER_IP + 6 * 8, INNER_IP + 42 * 8)];
const TCP: u8 = 6;
/// The members probe each other with TCP packets to this port. These packets are not counted, and no client uses the
/// port.
const PROBED_PORT: u16 = 9;

/// The clients' traffic that has crossed a zone since the lab came up. A packet counts at each crossing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crossed {
    /// The packets of `direct` and `tunnel` together.
    pub packets: u64,
    /// The bytes of `direct` and `tunnel` together.
    pub bytes: u64,
    /// Packets to or from a VIP, between a client and the member of another zone.
    pub direct: Count,
    /// TCP packets in the tunnel between members, with the tunnel's headers. vipd's own messages are not TCP.
    pub tunnel: Count,
}

/// One counter. Its bytes include the IP headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    pub packets: u64,
    pub bytes: u64,
}

/// Creates the counters, if the lab has the zones' clients. Call it in the router's namespace.
pub fn install(spec: &Spec) -> anyhow::Result<()> {
    if spec.zone_clients.is_empty() {
        return Ok(());
    }
    // This chain runs after the lab's main chain, so a packet that a cut drops is not counted.
    ns::nft(&format!(
        "table inet crossed {{\ncounter direct {{}}\ncounter tunneled {{}}\n\
         chain forward {{\ntype filter hook forward priority 10; policy accept;\n{}{}}}\n}}\n",
        direct_rules(spec),
        tunnel_rules(spec)
    ))
}

/// Reads the counters. Call it in the router's namespace.
pub fn read(spec: &Spec) -> anyhow::Result<Crossed> {
    if spec.zone_clients.is_empty() {
        bail!("this lab does not count traffic between zones; bring it up with --zone-clients");
    }
    let listed = ns::nft_list("counters table inet crossed")?;
    let (direct, tunnel) = (counter(&listed, "direct")?, counter(&listed, "tunneled")?);
    Ok(Crossed {
        packets: direct.packets + tunnel.packets,
        bytes: direct.bytes + tunnel.bytes,
        direct,
        tunnel,
    })
}

/// Finds a counter in the output of `nft --json list counters`.
pub(crate) fn counter(listed: &Value, name: &str) -> anyhow::Result<Count> {
    let mut counters = listed["nftables"].as_array().into_iter().flatten().map(|object| &object["counter"]);
    let found = counters.find(|counter| counter["name"] == name);
    Ok(Count::deserialize(found.with_context(|| format!("the router has lost its counter {name}"))?)?)
}

fn direct_rules(spec: &Spec) -> String {
    let (clients, mut rules) = (spec.clients(), String::new());
    for zone in &spec.zones {
        let is_foreign = |client: &&Client| spec.zone(&client.member).is_ok_and(|its| its.zone != zone.zone);
        let foreign: Vec<_> = clients.iter().filter(is_foreign).map(|c| c.port.as_str()).collect();
        if foreign.is_empty() {
            continue;
        }
        let (member, foreign) = (any_port([zone.port.as_str()]), any_port(foreign));
        for vip in &spec.vips {
            let ip = if vip.contains(':') { "ip6" } else { "ip" };
            let _ =
                writeln!(rules, "iifname {foreign} oifname {member} {ip} daddr {vip} counter name direct");
            let _ =
                writeln!(rules, "iifname {member} oifname {foreign} {ip} saddr {vip} counter name direct");
        }
    }
    rules
}

fn tunnel_rules(spec: &Spec) -> String {
    let mut rules = String::new();
    for from in &spec.zones {
        let foreign: Vec<_> =
            spec.zones.iter().filter(|to| to.zone != from.zone).map(|to| to.port.as_str()).collect();
        if foreign.is_empty() {
            continue;
        }
        let (member, foreign) = (any_port([from.port.as_str()]), any_port(foreign));
        for (ether_type, protocol, port) in INNER_PROTOCOLS {
            let _ = writeln!(
                rules,
                "udp dport {PEER_PORT} iifname {member} oifname {foreign} \
                 @th,{INNER_TYPE},16 {ether_type} @th,{protocol},8 {TCP} @th,{port},16 != {PROBED_PORT} \
                 counter name tunneled"
            );
        }
    }
    rules
}
