//! Reads and changes this host's network settings, through netlink.
//!
//! Invariant: it knows nothing of the cluster, so vipctl can use it too. Each request has its own socket and timeout.

#![warn(unreachable_pub)]

mod capability;
pub mod error;
pub mod ethtool;
mod family;
pub mod loops;
pub mod monitor;
mod nat;
pub mod ports;
pub mod request;
pub mod service;
pub mod sock_diag;
pub mod survey;

pub use capability::may_configure;
pub use error::NetlinkError;
pub use family::IpFamily;
pub use loops::RoutingLoopGuard;
#[cfg(debug_assertions)]
pub use request::fuzz;
