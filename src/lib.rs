//! vipd keeps an overlay IP on a healthy HAProxy. See `docs/ARCHITECTURE.md` for an overview of the modules.

#[macro_use]
pub mod fault;

pub mod api;
pub mod bundle;
pub mod clock;
pub mod cloud;
pub mod config;
pub mod conn;
pub mod datapath;
pub mod decide;
pub mod diagnosis;
pub mod dns;
#[cfg(feature = "aws")]
pub mod doctor;
pub mod driver;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod health;
pub mod ledger;
mod log_limit;
pub mod metrics;
pub mod model;
pub mod mutant;
pub mod net;
pub mod raft;
pub mod relay_task;
pub mod rpc;
pub mod runtime;
pub mod systemd;
pub mod tls;
pub mod vpc;

pub use api::proto;
pub use datapath::probes;
