//! The kernel's network settings: the VIPs on the interface, the rules against loops, and the relay. No other module
//! uses rtnetlink.
//!
//! ```text
//!   driver --add, remove--> Addresses --a socket per request--> kernel
//!   driver <----watch------ watcher  <--list--------------------  |
//!                             ^------a monitor socket-------------'
//! ```
//!
//! A message of the monitor socket only says that something has changed. The addresses are then listed again. So a lost
//! message (netlink(7), ENOBUFS) is just another reason to list them.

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

    /// Adds the address without a permit, on the last owner's host after a restart. The routes lead there already.
    fn restore(&self, vip: Vip) -> impl Future<Output = Result<(), NetError>> + Send;

    /// Renews the kernel lifetime of an address. Ok if the address does not exist. This takes no client from another
    /// member, so it needs no permit.
    fn renew(&self, vip: Vip) -> impl Future<Output = Result<(), NetError>> + Send;

    /// Makes the kernel remove an address after `lifetime`, rounded up to seconds, or earlier if its own lifetime ends
    /// earlier. Ok if the address does not exist. This only shortens a lifetime, so it needs no permit.
    /// [`add`](Self::add) sets the usual lifetime again.
    fn limit(&self, vip: Vip, lifetime: Duration) -> impl Future<Output = Result<(), NetError>> + Send;

    /// Removes the address. Ok if it does not exist.
    fn remove(&self, vip: Vip) -> impl Future<Output = Result<(), NetError>> + Send;
}

pub use addresses::Addresses;
pub use blocked::watch_ipv6;
pub use capability::may_configure;
pub use error::NetError;
pub use loops::LoopGuard;
