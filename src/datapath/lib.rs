//! Steers the clients' packets on this host: the VIPs on the interface, the relay's rules, and the probes of the other
//! members' service ports.
//!
//! Invariant: taking clients from another member needs a permit. Giving them up never does.
//!
//! ```text
//!   driver --add, remove--> KernelVipInterface --a socket per request--> kernel
//!   driver <----watch------ watcher  <--list-----------------------------  |
//!                             ^------a monitor socket----------------------'
//! ```
//!
//! A message on the monitor socket is used only as a signal to list the addresses again. A lost message (netlink(7),
//! ENOBUFS) is therefore harmless: the error triggers the same listing.

#![warn(unreachable_pub)]

mod addresses;
mod blocked;
pub mod probes;
pub mod relay_datapath;
mod watcher;

use std::time::Duration;

use vipd_engine::decide::Permit;
use vipd_model::Vip;
use vipd_net::NetlinkError;

pub use addresses::KernelVipInterface;
pub use blocked::watch_ipv6;

/// The interface to the kernel's addresses. [`KernelVipInterface`] implements it.
pub trait VipInterface: Clone + Send + Sync + 'static {
    /// Adds the address, or adopts it if it exists. Taking an address needs a permit.
    fn add(&self, vip: Vip, permit: &Permit) -> impl Future<Output = Result<(), NetlinkError>> + Send;

    /// Adds the address without a permit. The most recent owner does this after a restart, because the routes still
    /// point to its host. Members also use this method to add the address under zonal routing.
    fn restore(&self, vip: Vip) -> impl Future<Output = Result<(), NetlinkError>> + Send;

    /// Renews the kernel lifetime of an address. Ok if the address does not exist. No permit is needed, because
    /// renewing cannot take clients away from another member.
    fn renew(&self, vip: Vip) -> impl Future<Output = Result<(), NetlinkError>> + Send;

    /// Caps the remaining lifetime of the address at `lifetime`, rounded up to whole seconds. Succeeds if the address
    /// does not exist. No permit is needed, because this can only shorten the lifetime. [`add`](Self::add) restores the
    /// normal lifetime.
    fn limit(&self, vip: Vip, lifetime: Duration) -> impl Future<Output = Result<(), NetlinkError>> + Send;

    /// Resets the address's connections, and removes it. Ok if it does not exist. `on_reset` gets the number of connections.
    fn remove(
        &self,
        vip: Vip,
        on_reset: impl FnOnce(usize) + Send + 'static,
    ) -> impl Future<Output = Result<(), NetlinkError>> + Send;
}
