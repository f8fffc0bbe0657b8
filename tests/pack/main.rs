//! Tests the packages and the other shipped files, and how the programs work with systemd.
//!
//! ```text
//!   files     examples, alerts, HAProxy's file and the IAM policy, each checked by the program that reads it
//!   terraform the module was applied after its last change, and leaves the routes to vipd
//!   unit      the systemd unit, checked by systemd-analyze
//!   notify    vipd against a socket that plays systemd
//!   group     the unit's socket and its users, on a booted systemd (booted)
//!   package   the Debian package on a booted systemd (booted), from installation to purge
//!   others    the .rpm and the archive with an installer, which are built from the Debian package
//!   groups    several clusters on one host
//!   follow    scripts that run when the VIP comes or goes
//!   check     the unit that runs an external health check
//!   programs  the C library that the programs need
//!   walk      three booted hosts in the lab's VPC, set up by the steps of docs/INSTALL.md
//!   setup     the same hosts, set up by the README's commands: vipctl init and apply.sh
//!   apply     a new port without the CA's key, and a replaced host, under load
//!   access    a stolen key, two copies that revoke, and a new CA
//!   year      later tasks, under load: changes of group.toml, members, revocation and removal
//!   recovery  from a cluster's only survivor back to three members
//!   boot      a replacement for a lost host, set up by the boot script for Auto Scaling
//!   trial     the script that sets up the hosts of cluster/trial
//! ```
//!
//! `./cluster/test.sh packages` installs what these tests need, and runs them as root. Every host and every vipd that
//! they start has its own network namespace.

#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod access;
mod apply;
mod boot;
mod booted;
mod check;
mod files;
mod follow;
mod group;
mod groups;
mod notify;
mod others;
mod package;
mod programs;
mod recovery;
mod setup;
mod stall;
mod terraform;
mod tools;
mod trial;
mod unit;
mod walk;
mod year;
