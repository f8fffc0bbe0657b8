//! One running member: the loop that joins the engine to the adapters (`driver`), and what the member shows to
//! operators, Prometheus and systemd.
//!
//! Invariant: it carries out the engine's effects and decides nothing itself. It reaches the cloud only through the trait
//! `Cloud`, so the simulation runs it unchanged.

#![warn(unreachable_pub)]

pub mod driver;
pub mod memory;
pub mod metrics;
pub mod relay_task;
pub mod report;
pub mod revocations;
pub mod rpc;
pub mod systemd;
pub mod timeline;
