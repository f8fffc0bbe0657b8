//! vipd keeps an overlay IP on a healthy HAProxy. `docs/internals/ARCHITECTURE.md` has a picture of its crates.
//!
//! Only [`proto`] is meant for other programs.

#![warn(unreachable_pub)]

#[cfg(vipd_sim)]
compile_error!(
    "the simulation's clock must not reach the programs: use cluster/scripts/sim.sh instead of --cfg vipd_sim"
);

#[cfg(all(any(test, fuzzing), debug_assertions))]
pub mod fuzz;

pub use vipd_api::proto;
