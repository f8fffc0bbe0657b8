//! What the tests share. Most modules add methods to [`lab::Lab`].
//!
//! ```text
//!   a test ---> lab ----> vip-lab up, kill, cut, freeze, ec2 ... ---> vipd, HAProxy, EC2, IMDS
//!          ---> status    the members' status, as in vipctl's JSON
//!          ---> load      what a client saw that opens new connections
//!          ---> clients   what clients saw that keep their connections open
//!          ---> fault     vipd-faults: injects faults into vipd, and records each hit
//!          ---> machine   how much of the machine the test needs
//! ```
//!
//! Each of the other modules serves the tests of one feature.

pub mod aws_cli;
pub mod certificates;
pub mod clients;
pub mod config;
pub mod doctor;
pub mod elastic_ips;
pub mod fault;
pub mod haproxy;
pub mod lab;
pub mod load;
pub mod machine;
pub mod manual;
pub mod membership;
pub mod moto;
pub mod moves;
pub mod probes;
pub mod status;
pub mod zonal;
