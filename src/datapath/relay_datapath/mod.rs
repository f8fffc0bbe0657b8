//! The kernel side of the relay. The route table determines which host receives a packet, and the cluster decides which
//! member serves it. A host forwards the packets that it cannot serve, and the member that has the socket responds
//! directly to the client.
//!
//! ```text
//!   client --> route table --> any member --- has the socket ------------------> HAProxy here
//!                                  |--------- opens a connection ---- tunnel --> the member that takes new connections
//!                                  '--------- anything else -------- tunnel <--> each member that may have the socket
//! ```
//!
//! [`rules`] classifies the packets, [`device`] carries them, and [`message`]s set the switches in the rules. Nothing
//! here decides which switches are on.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use vipd_engine::decide::{Permit, ProbedHostState, RelayDirections};
use vipd_model::{Name, TunnelSecret, Vip};
use vipd_net::IpFamily;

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
pub(crate) mod sockets;
mod upkeep;

pub use error::RelayError;
pub use kernel::{KernelRelay, remove_all};

/// How long a kernel keeps forwarding new connections after it last received directions. After this time the host
/// serves new connections itself. That fallback is needed if vipd has stopped on all members.
pub const NEW_TARGET_LIFETIME: Duration = Duration::from_secs(5);

/// How long a kernel keeps forwarding established connections after it last received directions. This is long enough
/// for vipd to restart.
pub const HOLDER_LIFETIME: Duration = Duration::from_secs(15);

/// After a kernel receives directions from the owner, it ignores directions from its local vipd for this long, because
/// the local vipd may have older information. [`RelayDatapath::release`] ends this period early.
pub const OWNER_PRECEDENCE: Duration = Duration::from_millis(2_500);

/// How long a kernel remembers that it has received a packet directly from a client.
pub const TRAFFIC_LIFETIME: Duration = Duration::from_secs(3);

/// How long a kernel keeps the answer to a probe.
pub const ANSWER_LIFETIME: Duration = Duration::from_secs(3);

/// How long to wait for a forwarded handshake to complete before forwarding can count as stalled. This is longer than a
/// client's round trip, but shorter than its SYN retransmission timeout.
pub const HANDSHAKE_GRACE: Duration = Duration::from_millis(500);

/// How long a kernel remembers that forwarded handshakes did not complete. Forwarding is tried again afterwards, and
/// each failed attempt delays some clients by a second.
pub const STALL_LIFETIME: Duration = Duration::from_mins(1);

/// The relay's settings for this host.
#[derive(Clone, Debug)]
pub struct RelayHostSettings {
    pub cluster: Name,
    pub member: Name,
    /// The member's own peer address.
    pub address: SocketAddr,
    pub secret: TunnelSecret,
    pub vips: Vec<Vip>,
    /// The value of `vip.interface`. Forwarded packets are delivered on this interface if it faces the VPC. Otherwise
    /// they are delivered on the interface of the default route.
    pub interface: String,
    /// Reads the ports on which HAProxy accepts clients; `None` if they are not known. It may block.
    pub haproxy_ports: fn() -> Option<Vec<RangeInclusive<u16>>>,
}

impl RelayHostSettings {
    fn peer(&self) -> RelayPeer {
        RelayPeer { name: self.member.clone(), address: self.address, secret: Some(self.secret) }
    }
}

/// The information that the relay needs about another member.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RelayPeer {
    pub name: Name,
    /// The resolved address of its peer port. The tunnel uses the UDP port with the same number.
    pub address: SocketAddr,
    /// The member's tunnel secret. Until the member has reported one, it gets neither directions nor probes.
    pub secret: Option<TunnelSecret>,
}

/// The result of one round of probes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayProbeResults {
    /// For each probed member, the age of its newest answer and the state that it reported. The value is `None` if the
    /// member has not answered within [`ANSWER_LIFETIME`].
    pub answers: BTreeMap<Name, Option<(Duration, ProbedHostState)>>,
    /// The time since this host last received a packet directly from a client. `None` if that was more than
    /// [`TRAFFIC_LIFETIME`] ago.
    pub traffic_age: Option<Duration>,
    /// True if the connections that this host forwards are not completing their handshakes (see [`ProbedHostState`]).
    pub is_stalled: bool,
}

/// The interface to the kernel's forwarding. [`KernelRelay`] implements it. No request blocks a thread of the runtime.
pub trait RelayDatapath: Clone + Send + Sync + 'static {
    /// Sets up the tunnel and the rules for exactly the members in `others`. From then on, the relay restores any part
    /// that another program deletes. Directions left by an earlier vipd process stay in effect.
    fn prepare(&self, others: BTreeSet<RelayPeer>) -> impl Future<Output = Result<(), RelayError>> + Send;

    /// Waits until the rules are installed or reloaded. Freshly loaded rules may have no directions, or outdated ones.
    fn reloaded(&self) -> impl Future<Output = ()> + Send;

    /// Sends `directions` to this host's kernel. The kernel ignores them if it has received directions from the owner
    /// within the last [`OWNER_PRECEDENCE`].
    fn suggest(&self, directions: &RelayDirections);

    /// Sends `directions` to the kernel of `host`, which applies them even if vipd is not running there. A permit is
    /// required, because directions can take clients away from that host. Delivery is not guaranteed.
    fn direct(&self, host: &Name, directions: &RelayDirections, permit: &Permit);

    /// Tells the kernel of `host` to accept directions from its local vipd again. A permit is required, because a
    /// deposed owner must not release a host that the new owner is directing. Delivery is not guaranteed.
    fn release(&self, host: &Name, permit: &Permit);

    /// Probes all other members through the tunnel. A member's kernel answers even if vipd is not running there.
    fn probe(&self) -> impl Future<Output = Result<RelayProbeResults, RelayError>> + Send;

    /// How many connections to the VIPs this host has, including half-open and half-closed ones.
    fn count_connections(&self) -> impl Future<Output = Result<usize, RelayError>> + Send;

    /// Lists HAProxy's connections to the VIPs, and then closes them if `is_wanted` still returns true. Returns how many it has closed.
    fn close_connections(
        &self,
        is_wanted: impl Fn() -> bool + Send + 'static,
    ) -> impl Future<Output = Result<usize, RelayError>> + Send;

    /// Removes the device and all rules. [`prepare`](Self::prepare) creates them again.
    fn close(&self) -> impl Future<Output = Result<(), RelayError>> + Send;
}

/// Runs `work` on tokio's blocking thread pool.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RelayError> + Send + 'static,
) -> Result<T, RelayError> {
    let lost = |error| RelayError::Io { what: "a thread", source: std::io::Error::other(error) };
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(lost(error)))
}
