//! Manages the kernel's network settings: the VIPs on the interface, the rules that prevent routing loops, and the
//! relay. No other module uses rtnetlink.
//!
//! ```text
//!   driver --add, remove--> Addresses --a socket per request--> kernel
//!   driver <----watch------ watcher  <--list--------------------  |
//!                             ^------a monitor socket-------------'
//! ```
//!
//! A message on the monitor socket is used only as a signal to list the addresses again. A lost message (netlink(7),
//! ENOBUFS) is therefore harmless: the error triggers the same listing.

mod addresses;
mod blocked;
mod capability;
mod error;
pub mod ethtool;
mod loops;
pub mod ports;
pub mod relay_datapath;
mod request;
mod sock_diag;
pub mod survey;
mod watcher;

#[cfg(any(test, fuzzing))]
pub use request::fuzz;

use std::future::Future;
use std::time::Duration;

use crate::decide::Permit;
use crate::model::Vip;

/// The interface to the kernel's addresses. [`Addresses`] implements it.
pub trait Interface: Clone + Send + Sync + 'static {
    /// Adds the address, or adopts it if it exists. Taking an address needs a permit.
    fn add(&self, vip: Vip, permit: &Permit) -> impl Future<Output = Result<(), NetError>> + Send;

    /// Adds the address without a permit. The most recent owner does this after a restart, because the routes still
    /// point to its host. Members also use this method to add the address under zonal routing.
    fn restore(&self, vip: Vip) -> impl Future<Output = Result<(), NetError>> + Send;

    /// Renews the kernel lifetime of an address. Ok if the address does not exist. No permit is needed, because
    /// renewing cannot take clients away from another member.
    fn renew(&self, vip: Vip) -> impl Future<Output = Result<(), NetError>> + Send;

    /// Caps the remaining lifetime of the address at `lifetime`, rounded up to whole seconds. Succeeds if the address
    /// does not exist. No permit is needed, because this can only shorten the lifetime. [`add`](Self::add) restores the
    /// normal lifetime.
    fn limit(&self, vip: Vip, lifetime: Duration) -> impl Future<Output = Result<(), NetError>> + Send;

    /// Removes the address. Ok if it does not exist.
    fn remove(&self, vip: Vip) -> impl Future<Output = Result<(), NetError>> + Send;
}

pub use addresses::Addresses;
pub use blocked::watch_ipv6;
pub use capability::may_configure;
pub use error::NetError;
pub use loops::LoopGuard;
