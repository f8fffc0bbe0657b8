//! vipctl's client for the admin API. It finds a member that answers, and tells whether members are in service.
//!
//! Invariant: vipctl knows a running member only through this API, so it works with the neighbouring versions.

#![warn(unreachable_pub)]

mod client;
mod failure;
pub mod gate;
mod options;
mod own_certificate;

pub use client::{AdminSession, VipctlAdminClient};
pub use options::{DEFAULT_ENDPOINT, GlobalArguments};
