//! End-to-end tests with real vipd processes, real HAProxy, and route tables that packets follow.
//!
//! `harness/` has what the tests share, and `calls.rs` checks EC2's log for calls outside the claim (FENCING.md, F-a).
//! Every other file has the tests of one subject.
//!
//! The timings are slow, so most tests assert only order and outcome, and print the times that they measure. Each test
//! has its own lab. `./cluster/test.sh e2e` installs and builds what the tests need, and runs those of the default
//! tier.

#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod calls;
mod harness;

mod abuse;
mod address;
mod aws_accounts;
mod aws_commands;
mod bad_input;
mod blocking_work;
mod bootstrap;
mod chaos;
mod clones;
mod crash_loop;
mod declared_services;
mod disk;
mod doctor;
mod doctor_ports;
mod drain_and_pause;
mod drill;
mod ec2;
mod ec2_access;
mod elastic_ips;
mod ena;
mod failover;
mod fault_points;
mod firewalls;
mod follow;
mod forwarding;
mod forwarding_comparison;
mod frozen_owner;
mod gray_failures;
mod haproxy;
mod haproxy_busy;
mod haproxy_cfg;
mod haproxy_pages;
mod health_checks;
mod health_endpoints;
mod history;
mod host_pause;
mod init;
mod interrupted_changes;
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
mod outage;
mod outage_advice;
mod panic;
mod probes;
mod recipes;
mod relay;
mod reload;
mod rescue;
mod restart;
mod restored_backups;
mod revocation;
mod rolling;
mod routine;
mod secrets;
mod stalling_host;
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

// The files in cluster/scripts/unlinted import these two from here.
use harness::{lab, status};
