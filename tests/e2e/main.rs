//! End-to-end tests with real vipd processes, real HAProxy, and route tables that packets follow.
//!
//! ```text
//!   a test ---> lab ----> vip-lab up, kill, cut, freeze, ec2 ... ---> vipd, HAProxy, EC2, IMDS
//!          ---> status    the members' status, as in vipctl's JSON
//!          ---> calls     EC2's log: no call outside the claim (FENCING.md, F-a)
//!          ---> load      what a client saw
//!          ---> fault     vipd-faults: injects faults into vipd, and records each hit
//!          ---> machine   how much of the machine the test needs
//! ```
//!
//! The timings are slow, so most tests assert only order and outcome, and print the times that they measure. Each test
//! has its own lab. `./cluster/test.sh e2e` installs and builds what the tests need, and runs those of the default
//! tier.

#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod calls;
mod clients;
mod fault;
mod lab;
mod load;
mod machine;
mod stalls;
mod status;

mod abuse;
mod address;
mod admin;
mod aws_accounts;
mod bad_input;
mod bad_night;
mod chaos;
mod clones;
mod compare;
mod crash_loop;
mod declared;
mod disk;
mod doctor;
mod doctor_ports;
mod drill;
mod ec2;
mod ec2_access;
mod elastic;
mod ena;
mod failover;
mod fault_points;
mod firewalls;
mod follow;
mod forming;
mod forwarding;
mod frozen;
mod gray_failures;
mod haproxy;
mod haproxy_busy;
mod haproxy_cfg;
mod health_checks;
mod init;
mod interrupted;
mod ipv6;
mod journal;
mod late_calls;
mod lifeline;
mod load_balancer;
mod log;
mod membership;
mod metrics;
mod migration;
mod missing_at_start;
mod monitoring;
mod moto;
mod needless_moves;
mod notices;
mod orders;
mod outage;
mod panic;
mod pause;
mod pilot;
mod probes;
mod recipes;
mod relay;
mod reload;
mod rescue;
mod restart;
mod restored;
mod revocation;
mod rolling;
mod routine;
mod secrets;
mod sick_host;
mod status_screen;
mod switchover;
mod tls;
mod trial;
mod trial_laptop;
mod tunnel_paths;
mod tutorial;
mod upgrade;
mod verdict;
mod warm_connections;
mod zonal;
