//! vipd keeps an overlay IP on a healthy HAProxy. `docs/internals/ARCHITECTURE.md` has a picture of its crates.
//!
//! Only [`proto`] is meant for other programs. The hidden names keep working for those that use them, but the project
//! itself imports each module from its own crate.

#![warn(unreachable_pub)]

#[cfg(vipd_sim)]
compile_error!(
    "the simulation's clock must not reach the programs: use cluster/scripts/sim.sh instead of --cfg vipd_sim"
);

#[cfg(all(any(test, fuzzing), debug_assertions))]
pub mod fuzz;

pub use vipd_api::proto;

#[doc(hidden)]
pub use {
    vipd_config::{self as config, bundle},
    vipd_datapath::probes,
    vipd_engine::{decide, ledger},
    vipd_health as health,
    vipd_model::{self as model, mutant},
    vipd_node::{driver, metrics, relay_task, rpc, systemd},
    vipd_raft as raft,
    vipd_runtime::{self as runtime, clock, dns, fault},
    vipd_transport::{conn, tls},
    vipd_vpc as vpc,
};

#[doc(hidden)]
pub mod doctor {
    pub use vipd_diagnosis::*;
    pub use vipd_doctor::*;
}

#[doc(hidden)]
pub mod net {
    pub use vipd_datapath::{Addresses, Interface, relay_datapath, watch_ipv6};
    pub use vipd_net::*;
}
