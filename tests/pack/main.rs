//! Tests the packages and the other shipped files, and how the programs work with systemd.
//!
//! ```text
//!   shipped_files     examples, alerts, HAProxy's file and the IAM policy, each checked by the program that reads it
//!   terraform         the module was applied after its last change, and leaves the routes to vipd
//!   glibc             the C library that the programs need
//!   deb               the Debian package on a booted systemd, from installation to purge
//!   rpm_and_archive   the .rpm and the archive with an installer, which are built from the Debian package
//!   vipd_unit         vipd's unit, checked by systemd-analyze
//!   sd_notify         vipd against a socket that plays systemd
//!   notify_unit       the unit that runs scripts when the VIP comes or goes
//!   check_unit        the unit that runs an external health check
//!   admin_group       the Unix group that may use vipd's socket
//!   several_clusters  several clusters on one host
//!   manual_setup      three booted hosts in the lab's VPC, set up by the steps of docs/INSTALL.md
//!   init_and_install  the same hosts, set up by the README's commands: vipctl init and apply.sh
//!   shop              the manual's example: its haproxy.cfg, a new certificate, ACME and a deploy, under HTTPS load
//!   apply             a new port without the CA's key, replaced hosts and a revocation, over OpenSSH and under load
//!   rollout           an upgrade, good and bad files of HAProxy, and reboots, over OpenSSH and under load
//!   rollout_files     a set of files that is installed, restored and undone beside one real HAProxy
//!   restart           systemctl restart on every member, under load
//!   revocation        a stolen key, two copies that revoke, and a new CA
//!   maintenance       later tasks, under load: changes of group.toml, members, revocation and removal
//!   recovery          from a cluster's only survivor back to three members
//!   trial             the script that sets up the hosts of cluster/trial
//! ```
//!
//! `harness/` has what these tests share.
//!
//! `./cluster/test.sh packages` installs what these tests need, and runs them as root. Every host and every vipd that
//! they start has its own network namespace.

#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod haproxy_files;
mod harness;

mod admin_group;
mod apply;
mod check_unit;
mod deb;
mod glibc;
mod init_and_install;
mod maintenance;
mod manual_setup;
mod notify_unit;
mod recovery;
mod restart;
mod revocation;
mod rollout;
mod rollout_files;
mod rpm_and_archive;
mod sd_notify;
mod several_clusters;
mod shipped_files;
mod shop;
mod terraform;
mod trial;
mod vipd_unit;
