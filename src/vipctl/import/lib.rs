//! `vipctl import` converts keepalived's configuration into vipd's.
//!
//! ```text
//! source (lines) -> blocks (statements) -> groups -> page (vipd.toml)
//!                                            instances    hosts, VIPs, priority
//!                                            checks       [health], with probe, trackers and command
//!                                            elastic      Elastic IPs
//!                                            notify       advice for vipctl follow, with effects
//! ```
//!
//! Every step records what it converts in the `account`. The `report` lists the unconverted input, with
//! explanations from `reasons`.

#![warn(unreachable_pub)]

mod account;
mod blocks;
mod checks;
mod command;
mod context;
mod effects;
mod elastic;
mod groups;
mod instances;
mod line;
mod notify;
mod page;
mod probe;
mod reasons;
mod report;
mod source;
mod trackers;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use vipctl_common::console::Output;
use vipctl_common::error::{Error, Kind};
use vipctl_common::new_file::{create, exists};

use crate::account::{Account, LeftOut};
use crate::groups::{Cluster, GROUPS_MAX};
use crate::report::Report;

/// Write a vipd.toml from keepalived's configuration
///
/// The file says FILL IN wherever a value is missing. Every input line is either converted with the same meaning, or
/// listed in the report with a reason. If a check has no built-in equivalent, vipctl prints the commands that install
/// it. The instances of a vrrp_sync_group become one cluster with several VIPs, and each other instance becomes a cluster
/// of its own. If there are several clusters, each gets a directory, as the unit vipd@NAME expects it. vipctl reads the
/// scripts to find route tables, Elastic IPs and what else they change, but runs none of them. It never overwrites a
/// file.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl import /etc/keepalived/keepalived.conf
  vipctl import keepalived.conf --dir az-a --config-id az-a")]
pub struct Arguments {
    /// keepalived's configuration. Included files are read as well
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The directory to write to
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// The same as keepalived's -i: it selects the lines that begin with @ [default: this host's name]
    #[arg(long, value_name = "ID")]
    config_id: Option<String>,
}

pub fn run(arguments: &Arguments, output: Output) -> Result<ExitCode, Error> {
    let (groups, left_out) = read(arguments)?;
    let path_of = |cluster: &Cluster| match groups.len() {
        1 => arguments.dir.join("vipd.toml"),
        _ => arguments.dir.join(&cluster.name).join("vipd.toml"),
    };
    // Check for existing files first, so that either all files are written or none.
    if let Some(path) = groups.iter().map(path_of).find(|path| path.symlink_metadata().is_ok()) {
        return Err(exists(&path));
    }
    let mut report = Report::new(left_out);
    for (written, cluster) in groups.iter().enumerate() {
        let (path, text) = (path_of(cluster), page::page(cluster));
        make_dir_of(&path).and_then(|()| create(&path, &text, 0o666)).inspect_err(|_| {
            for earlier in groups.iter().take(written) {
                let _ = std::fs::remove_file(path_of(earlier));
            }
        })?;
        report.add(cluster, &path, &text);
    }
    output.print(&report, || report.in_words())?;
    Ok(ExitCode::SUCCESS)
}

fn read(arguments: &Arguments) -> Result<(Vec<Cluster>, Vec<LeftOut>), Error> {
    let wrong = |cause: String| Error::new(Kind::Usage, cause, "name keepalived's main configuration file");
    let config_id = arguments.config_id.clone().unwrap_or_else(host_name);
    let mut account = Account::default();
    let lines =
        source::read(&arguments.file, &config_id, &mut account).map_err(|error| wrong(error.to_string()))?;
    let statements = blocks::parse(&lines).map_err(|error| {
        let next = "correct the braces there. If the file is a template, import what is rendered from it";
        Error::new(Kind::Usage, error.to_string(), next)
    })?;
    let parts = groups::partition(&statements, &mut account);
    if parts.is_empty() {
        return Err(wrong(format!("{} has no vrrp_instance", arguments.file.display())));
    }
    if parts.len() > GROUPS_MAX {
        let cause = format!("{} has {} independent instances", arguments.file.display(), parts.len());
        let next =
            format!("put them into vrrp_sync_groups: a host runs at most {GROUPS_MAX} clusters of vipd");
        return Err(Error::new(Kind::Usage, cause, next));
    }
    let groups = groups::convert(&parts, &statements, &mut account);
    Ok((groups, account.close(&statements)))
}

fn make_dir_of(path: &Path) -> Result<(), Error> {
    let made = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    made.map_err(|error| {
        let cause = format!("{} cannot be written: {error}", path.display());
        Error::new(Kind::Failed, cause, "name another place: --dir DIR")
    })
}

/// Returns the short host name, which keepalived matches against `@NAME` conditions.
fn host_name() -> String {
    let name = vipd_config::file::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().split('.').next().unwrap_or_default().to_owned()
}
