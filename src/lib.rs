//! vipd keeps an overlay IP on a healthy HAProxy. See `docs/ARCHITECTURE.md` for an overview of the modules.

#[macro_use]
pub mod fault;

pub mod bundle;
pub mod clock;
pub mod config;
pub mod conn;
pub mod decide;
pub mod dns;
#[cfg(feature = "aws")]
pub mod doctor;
pub mod driver;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod health;
pub mod ledger;
mod log_limit;
mod max_age;
pub mod metrics;
pub mod model;
pub mod mutant;
pub mod net;
pub mod probes;
pub mod raft;
pub mod relay_task;
pub mod rpc;
pub mod runtime;
pub mod systemd;
pub mod tls;
pub mod vpc;

/// The generated code for the messages and services in `proto/vipd/v1`.
pub mod proto {
    #![allow(missing_docs, clippy::all, clippy::allow_attributes_without_reason, reason = "generated code")]
    tonic::include_proto!("vipd.v1");

    /// The descriptors of all services, for gRPC reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/vipd.bin"));
}
