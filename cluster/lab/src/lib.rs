//! A VPC with three zones on one machine, for vipd's demo, tests and benchmarks.
//!
//! ```text
//!   vip-lab VERB --control.sock--> daemon (router's namespace) --+-> EC2 endpoint -> kernel routes
//!                                                                +-> IMDSv2
//!                                                                +-> internet gateway: Elastic IPs
//!                                                                +-> nftables: who is cut off from whom
//!                                                                +-> HAProxy and vipd of each zone
//! ```
//!
//! Traffic stays inside the namespaces that the lab makes.

#![warn(unreachable_pub)]

pub mod card;
pub mod chaos;
pub mod clock;
pub mod conf;
pub mod control;
pub mod crossed;
pub mod daemon;
pub mod demo;
pub mod ec2;
pub mod gateway;
pub mod imds;
mod interrupt;
pub mod lifecycle;
pub mod load;
pub mod notice;
pub mod ns;
pub mod pause;
pub mod security_groups;
pub mod serve;
pub mod spec;
pub mod supervise;
pub mod tls;
pub mod topology;
mod vipctl;
pub mod watch;
pub mod wire;
