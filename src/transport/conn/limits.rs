//! The resource limits of the listeners, and the reason for each. See docs/internals/HARDENING.md for the resulting totals.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use super::limiter::{ConnectionLimiter, ConnectionLimits};
use vipd_runtime::dns;

/// The limits of the peer port. Each member has at most two gRPC connections to each other member: the current one and
/// its replacement. Lifelines do not count towards these limits. A peer replaces a dead connection within a second, but
/// this side may take 20 s to close the old one. `per_member_address` applies to every IP address that a member's host
/// name resolves to.
pub const PEERS: ConnectionLimits = ConnectionLimits {
    others_total: 64,
    per_other_address: 16,
    per_member_address: 64,
    half_for_operators: false,
};

/// The limits of the operators' port. Operators are few, but may share one address. Half the slots are reserved for
/// operators, so that viewers such as dashboards cannot lock them out.
pub const OPERATORS: ConnectionLimits = ConnectionLimits {
    others_total: 64,
    per_other_address: 16,
    per_member_address: 0,
    half_for_operators: true,
};

/// The limits of the unix socket. All its connections are counted as coming from the same address.
pub const LOCAL: ConnectionLimits = ConnectionLimits {
    others_total: 64,
    per_other_address: 64,
    per_member_address: 0,
    half_for_operators: true,
};

/// The limits of the operators' connections that are over their own limit. Each stays open for a second, to learn that.
pub const TURNED_AWAY: ConnectionLimits = ConnectionLimits {
    others_total: 16,
    per_other_address: 16,
    per_member_address: 0,
    half_for_operators: false,
};

/// The limits on concurrent streams and buffered request data for one port.
#[derive(Debug)]
pub struct Http2Limits {
    /// How many streams one connection may have open. A member uses fewer than ten, unless it is delegating many
    /// operators' requests to the leader. An operator uses one.
    pub streams: u32,
    /// The HTTP/2 flow-control windows, per stream and per connection. They limit how much unread data a client may
    /// have in flight.
    pub stream_window_bytes: u32,
    pub connection_window_bytes: u32,
    /// The maximum total size of partly received requests, with separate limits for members and for other callers. For
    /// comparison, a snapshot of the whole ledger is under 1 MiB, and a member sends one snapshot at a time.
    pub members_bytes: usize,
    pub others_bytes: usize,
}

pub const PEER_HTTP2_LIMITS: Http2Limits = Http2Limits {
    streams: 64,
    stream_window_bytes: 256 * 1024,
    connection_window_bytes: 256 * 1024,
    members_bytes: 32 * 1024 * 1024,
    others_bytes: 8 * 1024 * 1024,
};

pub const OPERATOR_HTTP2_LIMITS: Http2Limits = Http2Limits {
    streams: 16,
    stream_window_bytes: 64 * 1024,
    connection_window_bytes: 64 * 1024,
    members_bytes: 0,
    others_bytes: 2 * 1024 * 1024,
};

/// The maximum size of a gRPC message on any port (see `raft/links.rs`).
pub const MESSAGE_MAX_BYTES: usize = 4 * 1024 * 1024;

/// The maximum size of a request to the gRPC health and reflection services. These requests contain only one or two
/// names. The limit is low because a reflection response echoes the whole request, plus a second copy of its `host`
/// field.
pub const NAMES_MAX_BYTES: usize = 4 * 1024;

/// The maximum size of the headers of a request. vipd's own requests have about ten short headers.
pub const HEADERS_MAX_BYTES: u32 = 8 * 1024;

/// The maximum number of streams that a client may reset before vipd has accepted them (HTTP/2 Rapid Reset,
/// CVE-2023-44487). Exceeding the limit closes the connection.
pub const RESETS_PENDING_MAX: usize = 20;

/// How many streams vipd may reset because of protocol errors. Exceeding the limit closes the connection.
pub const RESETS_OF_ERRORS_MAX: usize = 32;

/// The interval of HTTP/2's keepalive pings. A half-open connection is noticed within two intervals.
pub const KEEPALIVE: Duration = Duration::from_secs(10);

/// The timeout for receiving a request. The largest request (4 MiB) takes a second on a slow network.
pub const BODY_DEADLINE: Duration = Duration::from_secs(5);

/// The timeout for handling a request. The slowest request is a switchover that another member has delegated
/// (`rpc/admin_handler.rs`, 300 s).
pub const REQUEST_DEADLINE: Duration = Duration::from_secs(330);

/// How often the members' names are resolved. If a member's address changes, the limiter treats it as a non-member
/// until the next lookup.
const LOOKUP_INTERVAL: Duration = Duration::from_mins(1);

/// The timeout for a DNS lookup.
const LOOK_UP_DEADLINE: Duration = Duration::from_secs(5);

/// Keeps the limiter's list of the members' addresses up to date, as the membership and DNS change.
pub async fn track_member_addresses(limiter: ConnectionLimiter, peers: impl Fn() -> BTreeSet<String>) {
    loop {
        let mut found = Vec::new();
        for peer in &peers() {
            // A name may resolve to several addresses. During a DNS outage, the lookup returns the last known
            // addresses.
            let looked_up = tokio::time::timeout(LOOK_UP_DEADLINE, dns::lookup_with_port(peer)).await;
            match looked_up {
                Ok(Ok(addresses)) => found.extend(addresses.iter().map(SocketAddr::ip)),
                Ok(Err(error)) => tracing::debug!(%peer, %error, "the name could not be resolved"),
                Err(_) => tracing::debug!(%peer, "the name was not resolved in time"),
            }
        }
        limiter.set_member_addresses(found);
        tokio::time::sleep(LOOKUP_INTERVAL).await;
    }
}
