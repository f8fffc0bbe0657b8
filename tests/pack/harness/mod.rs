//! What the tests share: booted hosts, the package, and a cluster of such hosts with its operator and its client.

pub mod auto_scaling;
pub mod booted;
pub mod cluster;
pub mod operator;
pub mod package;
pub mod stall;
pub mod tools;
pub mod traffic;
pub mod vpc;
