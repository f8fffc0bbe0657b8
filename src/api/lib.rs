//! The gRPC messages, and what can be read from them without a member's state. The daemon and vipctl share it.
//!
//! Invariant: every message is checked against its limits before it is decoded (`unpack`).

#![warn(unreachable_pub)]

pub mod advice;
pub mod backups;
pub mod config_drift;
pub mod errors;
pub mod haproxy_cfg;
pub mod notices;
pub mod problem;
pub mod relay;
pub mod report;
pub mod rescue;
pub mod routes;
pub mod unpack;
pub mod verdict;
pub mod words;

/// The version, and for a release build also the commit.
pub const LONG_VERSION: &str = env!("VIPD_VERSION");

/// The generated code for the messages and services in `proto/vipd/v1`.
pub mod proto {
    #![allow(missing_docs, clippy::all, clippy::allow_attributes_without_reason, reason = "generated code")]
    tonic::include_proto!("vipd.v1");

    /// The descriptors of all services and messages.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/vipd.bin"));
}
