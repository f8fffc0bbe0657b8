//! The path from vipctl to the members' hosts, and the rules for changing one. `apply` and `rollout` both use it.
//!
//! Invariant: once a run has begun on a host, no earlier run changes anything there.
//!
//! ```text
//!   fence (one run at a time) --> host (logins, time limits, errors) --> shell (the interface) --> ssh --> session.sh
//!
//!   status (what vipctl status shows) --> rules (votes, in service, may restart, the order of the hosts)
//! ```

#![warn(unreachable_pub)]

pub mod fence;
pub mod host;
pub mod rules;
pub mod shell;
pub mod ssh;
pub mod status;
