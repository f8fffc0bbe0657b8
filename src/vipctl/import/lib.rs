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
use vipctl_common::console::OutputFormat;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::new_file::{create, exists};

use crate::account::{ImportCoverageTracker, UnconvertedInput};
use crate::groups::{GROUPS_MAX, ImportedCluster};
use crate::report::ImportOutput;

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
pub struct ImportArguments {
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

pub fn run(arguments: &ImportArguments, output: OutputFormat) -> Result<ExitCode, CliError> {
    let (groups, left_out) = read(arguments)?;
    let paths: Vec<PathBuf> =
        groups.iter().map(|cluster| config_path(&arguments.dir, cluster, groups.len())).collect();
    // Check for existing files first, so that either all files are written or none.
    if let Some(path) = paths.iter().find(|path| path.symlink_metadata().is_ok()) {
        return Err(exists(path));
    }
    let mut report = ImportOutput::new(left_out);
    for (written, (cluster, path)) in groups.iter().zip(&paths).enumerate() {
        let text = page::page(cluster);
        make_dir_of(path).and_then(|()| create(path, &text, 0o666)).inspect_err(|_| {
            for earlier in paths.iter().take(written) {
                let _ = std::fs::remove_file(earlier);
            }
        })?;
        report.add(cluster, path, &text);
    }
    output.print(&report, || report.in_words())?;
    Ok(ExitCode::SUCCESS)
}

fn config_path(dir: &Path, cluster: &ImportedCluster, cluster_count: usize) -> PathBuf {
    match cluster_count {
        1 => dir.join("vipd.toml"),
        _ => dir.join(&cluster.name).join("vipd.toml"),
    }
}

fn read(arguments: &ImportArguments) -> Result<(Vec<ImportedCluster>, Vec<UnconvertedInput>), CliError> {
    let config_id = arguments.config_id.clone().unwrap_or_else(host_name);
    let mut account = ImportCoverageTracker::default();
    let lines = source::read(&arguments.file, &config_id, &mut account)
        .map_err(|error| wrong_file(error.to_string()))?;
    let statements = blocks::parse(&lines).map_err(|error| {
        let next = "correct the braces there. If the file is a template, import what is rendered from it";
        CliError::new(CliErrorKind::Usage, error.to_string(), next)
    })?;
    let parts = groups::partition(&statements, &mut account);
    if parts.is_empty() {
        return Err(wrong_file(format!("{} has no vrrp_instance", arguments.file.display())));
    }
    if parts.len() > GROUPS_MAX {
        let cause = format!("{} has {} independent instances", arguments.file.display(), parts.len());
        let next =
            format!("put them into vrrp_sync_groups: a host runs at most {GROUPS_MAX} clusters of vipd");
        return Err(CliError::new(CliErrorKind::Usage, cause, next));
    }
    let groups = groups::convert(&parts, &statements, &mut account);
    Ok((groups, account.close(&statements)))
}

fn wrong_file(cause: String) -> CliError {
    CliError::new(CliErrorKind::Usage, cause, "name keepalived's main configuration file")
}

fn make_dir_of(path: &Path) -> Result<(), CliError> {
    let made = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    made.map_err(|error| {
        let cause = format!("{} cannot be written: {error}", path.display());
        CliError::new(CliErrorKind::Failed, cause, "name another place: --dir DIR")
    })
}

/// Returns the short host name, which keepalived matches against `@NAME` conditions.
fn host_name() -> String {
    let name = vipd_config::file::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().split('.').next().unwrap_or_default().to_owned()
}
