//! The nftables sets in which the rules keep their state. Every element expires, so a host that stops receiving
//! directions eventually stops forwarding and serves its clients itself.
//!
//! A *switch* is a set with one possible element, and is on while it has that element. Other sets hold connections.
//!
//! A set keeps its elements through an upgrade only if its name, type and default timeout stay the same.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{
    ANSWER_LIFETIME, HANDSHAKE_GRACE, HOLDER_LIFETIME, IpFamily, NEW_TARGET_LIFETIME, OWNER_PRECEDENCE,
    RelayPeer, STALL_LIFETIME, TRAFFIC_LIFETIME,
};

/// While this switch is on, every packet without a local socket starts a search among the other members.
pub(super) const SEARCHING: &str = "active";

/// On if a packet has recently started a search only because its connection is in the set `elsewhere`.
pub(super) const FOLLOWING: &str = "following";

/// On while this host receives packets directly from clients.
pub(super) const ENTERED: &str = "entered";

/// On if the handshakes of forwarded connections do not complete.
pub(super) const STALLED: &str = "stalled";

/// The answers to this member's probes.
pub(super) const HEARD: &str = "heard";

/// An upper bound on the duration of a normal TCP handshake.
const HANDSHAKE_LIFETIME: Duration = Duration::from_secs(5);

/// How long the kernel keeps a half-open connection while the listener's accept queue is full.
pub(super) const QUEUED_LIFETIME: Duration = Duration::from_secs(64);

/// How long the kernel accepts a SYN cookie.
const COOKIE_LIFETIME: Duration = Duration::from_mins(2);

/// How long an idle connection stays in the set `elsewhere`. This is more than a minute, because many protocols send a
/// heartbeat once a minute.
const ELSEWHERE_LIFETIME: Duration = Duration::from_secs(75);

/// How long a connection stays in `elsewhere` after the rules have suppressed a reset for it. The timeout is long
/// because the client's next packet may be a keepalive, minutes later.
pub(super) const RETRY_LIFETIME: Duration = Duration::from_mins(5);

/// How long the rules let the kernel reset a connection after a search has found no other member to take it. This is
/// also how long newly loaded rules suppress all resets of unknown connections while they wait for directions.
const RESET_LIFETIME: Duration = Duration::from_secs(1);

/// The maximum number of connections in a set. A full set takes about 100 MB of kernel memory. Reaching the limit does
/// not cause connections to be reset. However, if HAProxy binds to the VIP, the host needs a free slot in `elsewhere`
/// to forward another member's connection.
const FLOWS_MAX: usize = 1 << 20;

/// The capacity of the sets that do not hold connections. They have only a few live elements, but deleted elements take
/// up space until the kernel garbage-collects them.
const SMALL_SET_SIZE: usize = 4096;

pub(super) fn declarations(family: IpFamily, others: &BTreeSet<RelayPeer>) -> String {
    let address = if family == IpFamily::V4 { "ipv4_addr" } else { "ipv6_addr" };
    let flow = format!("{address} . inet_service . {address} . inet_service");
    let flows = |name: &str, lifetime| set(name, &flow, lifetime, FLOWS_MAX);
    let mut sets = vec![
        // Connections that are still in their handshake with this host. A connection is added if its SYN arrives
        // through the tunnel, or while this host is searching. The rules give each element the timeout
        // `QUEUED_LIFETIME`.
        flows("young", HANDSHAKE_LIFETIME),
        // Handshakes that this host has answered with a SYN cookie. They have no socket yet.
        flows("cookies", COOKIE_LIFETIME),
        // Handshakes that this host has forwarded.
        flows("offered", HANDSHAKE_LIFETIME),
        // Connections that probably belong to another member, even if a local socket matches them.
        flows("elsewhere", ELSEWHERE_LIFETIME),
        // Connections that no other member took in a recent search. Their resets are not suppressed.
        flows("unclaimed", RESET_LIFETIME),
        set(HEARD, "ether_addr . inet_service", ANSWER_LIFETIME, SMALL_SET_SIZE),
        switch(SEARCHING, HOLDER_LIFETIME),
        switch(FOLLOWING, ELSEWHERE_LIFETIME),
        switch(ENTERED, TRAFFIC_LIFETIME),
        // On while other members may have open connections. The rules then suppress the kernel's reset for a packet
        // that matches no local socket.
        switch("unsure", HOLDER_LIFETIME),
        // On while the owner's directions take precedence over those of the local vipd.
        switch("directed", OWNER_PRECEDENCE),
        // On for a short time after the rules are loaded, to suppress resets until directions arrive.
        switch("settling", RESET_LIFETIME),
        // These switches detect stalled handshakes. `waiting` turns on when a SYN is forwarded, and off when any
        // forwarded handshake completes. No stall is reported while `patient` is on, which gives the handshake time to
        // complete.
        switch("waiting", HANDSHAKE_LIFETIME),
        switch("patient", HANDSHAKE_GRACE),
        switch(STALLED, STALL_LIFETIME),
    ];
    // Each of the other members gets one switch for each role that `RelayDirections` can give it.
    for RelayPeer { name, .. } in others {
        sets.push(switch(&format!("new-{name}"), NEW_TARGET_LIFETIME));
        sets.extend(
            ["spare", "likely", "holds"].map(|role| switch(&format!("{role}-{name}"), HOLDER_LIFETIME)),
        );
    }
    sets.concat()
}

/// Returns the nftables statement that turns `switch` on, or renews it if it is already on.
pub(super) fn turn_on(switch: &str) -> String {
    format!("update @{switch} {{ meta protocol }}")
}

pub(super) fn turn_off(switch: &str) -> String {
    format!("delete @{switch} {{ meta protocol }}")
}

fn switch(name: &str, lifetime: Duration) -> String {
    set(name, "ether_type", lifetime, SMALL_SET_SIZE)
}

fn set(name: &str, key: &str, lifetime: Duration, size: usize) -> String {
    let ms = lifetime.as_millis();
    format!("set {name} {{ type {key}; flags dynamic, timeout; timeout {ms}ms; size {size}; }}\n")
}
