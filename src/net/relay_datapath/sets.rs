//! The state that the rules keep. Every element expires, so a host that nobody directs ends up serving by itself.
//!
//! A *switch* is a set with one possible element, and is on while it has that element. Other sets hold connections.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{
    ANSWER_LIFETIME, Family, HANDSHAKE_GRACE, HOLDER_LIFETIME, NEW_TARGET_LIFETIME, OWNER_PRECEDENCE, Peer,
    STALL_LIFETIME, TRAFFIC_LIFETIME,
};

/// On while the host searches the other members for every packet that has no local socket. The set has the same name as
/// in version 0.3, so the switch stays on through an upgrade.
pub(super) const SEARCHING: &str = "active";

/// On while the host searches only for the packets of individual connections, those in the set `elsewhere`.
pub(super) const FOLLOWING: &str = "following";

/// On while clients' packets enter at this host.
pub(super) const ENTERED: &str = "entered";

/// On if the handshakes of forwarded connections do not complete.
pub(super) const STALLED: &str = "stalled";

/// The answers to this member's probes.
pub(super) const HEARD: &str = "heard";

/// How long a handshake usually takes at most.
const HANDSHAKE_LIFETIME: Duration = Duration::from_secs(5);

/// How long the kernel keeps a handshake that waits for room in an accept queue.
pub(super) const QUEUED_LIFETIME: Duration = Duration::from_secs(64);

/// How long the kernel accepts a SYN cookie.
const COOKIE_LIFETIME: Duration = Duration::from_secs(120);

/// How long after its last packet a connection is known to be another member's. Many protocols send a heartbeat each minute.
const ELSEWHERE_LIFETIME: Duration = Duration::from_secs(75);

/// How long a connection stays in `elsewhere` after a suppressed reset. The client's next packet may be a keepalive,
/// which comes minutes later.
pub(super) const RETRY_LIFETIME: Duration = Duration::from_secs(300);

/// How long a connection may be reset after its search has ended here. Also how long newly loaded rules suppress
/// resets, because they have no directions yet.
const RESET_LIFETIME: Duration = Duration::from_secs(1);

/// The most connections in a set. A full set takes about 100 MB of kernel memory, and causes no resets. But a host
/// whose HAProxy binds the VIP needs room in `elsewhere` to pass another member's connection on.
const FLOWS_MAX: usize = 1 << 20;

/// The size of the other sets. They have a few elements, but a deleted one counts until the kernel has collected it.
const SMALL_SET_SIZE: usize = 4096;

pub(super) fn declarations(family: Family, others: &BTreeSet<Peer>) -> String {
    let address = if family == Family::V4 { "ipv4_addr" } else { "ipv6_addr" };
    let flow = format!("{address} . inet_service . {address} . inet_service");
    let flows = |name: &str, lifetime| set(name, &flow, lifetime, FLOWS_MAX);
    let mut sets = vec![
        // Unfinished handshakes that this host has accepted during a search, or from the tunnel. Each gets `QUEUED_LIFETIME`.
        // The set is declared as in version 0.3, so an upgrade keeps it.
        flows("young", HANDSHAKE_LIFETIME),
        // Handshakes that this host has answered with a SYN cookie, and so without a socket.
        flows("cookies", COOKIE_LIFETIME),
        // Handshakes that this host has forwarded.
        flows("offered", HANDSHAKE_LIFETIME),
        // Connections that are probably another member's, whatever this host's sockets suggest.
        flows("elsewhere", ELSEWHERE_LIFETIME),
        // Connections whose search has just ended here.
        flows("unclaimed", RESET_LIFETIME),
        set(HEARD, "ether_addr . inet_service", ANSWER_LIFETIME, SMALL_SET_SIZE),
        switch(SEARCHING, HOLDER_LIFETIME),
        switch(FOLLOWING, ELSEWHERE_LIFETIME),
        switch(ENTERED, TRAFFIC_LIFETIME),
        // A packet that matches no local connection may belong to another member's connection.
        switch("unsure", HOLDER_LIFETIME),
        // The owner directs this kernel.
        switch("directed", OWNER_PRECEDENCE),
        // The rules are new.
        switch("settling", RESET_LIFETIME),
        // A forwarded handshake is open, and none has completed since. While `patient` is on, it is too early to call
        // that a stall.
        switch("waiting", HANDSHAKE_LIFETIME),
        switch("patient", HANDSHAKE_GRACE),
        switch(STALLED, STALL_LIFETIME),
    ];
    // One switch for each field of `Directions`.
    for Peer { name, .. } in others {
        sets.push(switch(&format!("new-{name}"), NEW_TARGET_LIFETIME));
        sets.extend(
            ["spare", "likely", "holds"].map(|role| switch(&format!("{role}-{name}"), HOLDER_LIFETIME)),
        );
    }
    sets.concat()
}

/// The statement that turns a switch on, or keeps it on.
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
