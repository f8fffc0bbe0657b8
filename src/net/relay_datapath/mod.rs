//! The kernel's side of the relay. The route decides where a packet enters, and the group decides who serves it. A host
//! passes on what it cannot serve, and the member with the socket answers the client directly.
//!
//! ```text
//!   client --> route table --> any member --- has the socket ------------------> HAProxy here
//!                                  |--------- opens a connection ---- tunnel --> the member that takes new connections
//!                                  '--------- anything else -------- tunnel <--> each member that may have the socket
//! ```
//!
//! [`rules`] sorts the packets, [`device`] carries them, and [`message`]s set the switches in the rules. Nothing here decides
//! which switches are on.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::decide::{Directions, HostState, Permit};
use crate::model::{Name, Secret, Vip};

mod conntrack;
mod device;
mod error;
mod filters;
mod kernel;
mod leg;
mod message;
mod netfilter;
mod nft;
mod rules;
mod sets;
mod sockets;
mod upkeep;

pub use error::RelayError;
pub use kernel::{KernelRelay, remove_all};

/// How long a kernel passes new connections on without new directions. After that the host serves them itself, as it
/// must when vipd has stopped everywhere.
pub const NEW_TARGET_LIFETIME: Duration = Duration::from_secs(5);

/// How long a kernel passes on the packets of open connections without new directions. That covers a restart of vipd.
pub const HOLDER_LIFETIME: Duration = Duration::from_secs(15);

/// How long after the owner's directions a kernel ignores those of its own vipd, which may know less.
/// [`Relay::release`] ends this time early.
pub const OWNER_PRECEDENCE: Duration = Duration::from_millis(2_500);

/// How long a kernel remembers that a client's packet has entered at its host.
pub const TRAFFIC_LIFETIME: Duration = Duration::from_secs(3);

/// How long a kernel keeps the answer to a probe.
pub const ANSWER_LIFETIME: Duration = Duration::from_secs(3);

/// How long SYNs may be forwarded without a completed handshake. That is longer than a client's round trip, and ends before
/// the client repeats its SYN.
pub const HANDSHAKE_GRACE: Duration = Duration::from_millis(500);

/// How long a kernel remembers that forwarded handshakes did not complete. Forwarding is tried again afterwards, and
/// each failed attempt delays some clients by a second.
pub const STALL_LIFETIME: Duration = Duration::from_secs(60);

/// This member's host, as far as the relay has to know it.
#[derive(Clone, Debug)]
pub struct Host {
    pub cluster: Name,
    pub member: Name,
    /// The member's own peer address.
    pub address: SocketAddr,
    pub secret: Secret,
    pub vips: Vec<Vip>,
    /// `vip.interface`. Forwarded packets arrive on it if it leads outside, and otherwise on that of the default route.
    pub interface: String,
    /// Reads the ports on which HAProxy accepts clients; `None` if they are not known. It may block.
    pub haproxy_ports: fn() -> Option<Vec<RangeInclusive<u16>>>,
}

impl Host {
    fn peer(&self) -> Peer {
        Peer { name: self.member.clone(), address: self.address, secret: Some(self.secret) }
    }
}

/// Another member, as far as the relay has to know it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Peer {
    pub name: Name,
    /// The resolved address of its peer port. The tunnel uses the UDP port with the same number.
    pub address: SocketAddr,
    /// The member's tunnel secret. `None` if it has not reported one; it is then treated as a member of version 0.3.
    pub secret: Option<Secret>,
}

/// The result of one round of probes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Probes {
    /// Each member that was probed, with the age of its newest answer. `None` if it has not answered for some seconds.
    pub answers: BTreeMap<Name, Option<(Duration, HostState)>>,
    /// How long ago a client's packet last entered at this host. `None` after [`TRAFFIC_LIFETIME`].
    pub traffic_age: Option<Duration>,
    /// As in [`HostState`], for this host.
    pub is_stalled: bool,
}

/// The interface to the kernel's forwarding. [`KernelRelay`] implements it. No request blocks a thread of the runtime.
pub trait Relay: Clone + Send + Sync + 'static {
    /// Sets up the tunnel and the rules for exactly these other members, and from then on restores what other programs
    /// delete. The directions of an earlier process stay in force.
    fn prepare(&self, others: BTreeSet<Peer>) -> impl Future<Output = Result<(), RelayError>> + Send;

    /// Returns when the rules were installed or reloaded. Their directions may then be missing or outdated.
    fn reloaded(&self) -> impl Future<Output = ()> + Send;

    /// Directs this host's kernel, unless the owner has done so within [`OWNER_PRECEDENCE`].
    fn suggest(&self, directions: &Directions);

    /// Directs `host`'s kernel, whether or not its vipd runs. That takes clients from the host, so it needs a
    /// permit. The message may get lost.
    fn direct(&self, host: &Name, directions: &Directions, permit: &Permit);

    /// Ends the owner's precedence on `host`, so that its kernel follows its own vipd again. It needs a permit, or a deposed
    /// owner could undo its successor's precedence. The message may get lost.
    fn release(&self, host: &Name, permit: &Permit);

    /// Probes each other member through the tunnel. The member's kernel answers, with or without vipd.
    fn probe(&self) -> impl Future<Output = Result<Probes, RelayError>> + Send;

    /// How many connections to the VIPs this host has, including half-open and half-closed ones.
    fn count_connections(&self) -> impl Future<Output = Result<usize, RelayError>> + Send;

    /// Closes HAProxy's connections to the VIPs, if `is_wanted` still holds once they are listed.
    fn close_connections(
        &self,
        is_wanted: impl Fn() -> bool + Send + 'static,
    ) -> impl Future<Output = Result<(), RelayError>> + Send;

    /// Removes the device and all rules. [`prepare`](Self::prepare) creates them again.
    fn close(&self) -> impl Future<Output = Result<(), RelayError>> + Send;
}

/// An IP version. Each one has its own table, because nftables can pass a packet on only from a table of the family
/// `ip` or `ip6`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Family {
    V4,
    V6,
}

impl Family {
    fn of(ip: std::net::IpAddr) -> Self {
        if ip.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    fn ether_type(self) -> u16 {
        match self {
            Self::V4 => 0x0800,
            Self::V6 => 0x86dd,
        }
    }
}

/// Does `work` in a thread of its own.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RelayError> + Send + 'static,
) -> Result<T, RelayError> {
    let lost = |error| RelayError::Io { what: "a thread", source: std::io::Error::other(error) };
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(lost(error)))
}
