//! What ships beside the programs, and how they get on with systemd.
//!
//! ```text
//!   files     examples, alerts, HAProxy's file, the IAM policy: each by the program that reads it
//!   terraform that the module was applied as it is, and what it must not do
//!   unit      the systemd unit by systemd-analyze
//!   notify    vipd against a socket that plays systemd
//!   group     the unit's socket and its users, on a booted systemd (booted)
//!   package   the Debian package on a booted systemd (booted), from installation to purge
//!   others    what is made of it: the .rpm, and the archive with an installer
//!   groups    several groups on one host
//!   follow    scripts that run when the VIP comes or goes
//!   check     the unit that runs an external health check
//!   programs  what the programs need of their system
//!   walk      three such hosts in the lab's VPC, by the steps of docs/INSTALL.md alone
//!   setup     the same by the README's lines: vipctl init and vipctl install
//!   year      the tasks after that, under load: changes of group.toml, members, revocation and removal
//!   recovery  from the survivor of such a group back to three members
//!   boot      another in the place of a lost one, by the script that Auto Scaling's hosts boot with
//!   trial     the script that sets up the hosts of cluster/trial
//! ```
//!
//! `./cluster/test.sh packages` installs what these tests need, and runs them as root. Everything that they start lives
//! in network namespaces of its own.

#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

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
