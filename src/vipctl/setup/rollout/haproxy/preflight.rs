//! The reasons to refuse a set of files before any host has changed.

use std::collections::{BTreeMap, BTreeSet};

use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_hosts::host::Host;
use vipd_model::{MAIN_FILE, Name};

use crate::host_haproxy::{CheckReport, FileDigest, FilesReport};
use crate::rollout::cluster::RolloutCluster;

/// How many of HAProxy's messages of each kind are shown. A file of the wrong kind draws one for each of its lines.
const MESSAGES_MAX: usize = 20;

/// Passes HAProxy's words on unchanged. The hosts usually say the same, apart from their process ids.
pub(super) fn judge_check(
    cluster: &mut RolloutCluster,
    host: &Host,
    report: &CheckReport,
) -> Result<(), CliError> {
    let warnings: Vec<&str> = messages(report).filter(|message| message.starts_with("[WARNING]")).collect();
    for warning in warnings.iter().take(MESSAGES_MAX) {
        let words = warning.split_once(" : ").map_or(*warning, |(_, words)| words);
        cluster.page.warn(format!("HAProxy: {words}"));
    }
    if warnings.len() > MESSAGES_MAX {
        cluster.page.warn(format!("HAProxy has {} more warnings", warnings.len() - MESSAGES_MAX));
    }
    if !report.is_accepted {
        let complaints: Vec<&str> =
            messages(report).filter(|message| !message.starts_with("[WARNING]")).collect();
        let shown = complaints.iter().take(MESSAGES_MAX).copied().collect::<Vec<_>>().join(" ");
        let rest = if complaints.len() > MESSAGES_MAX {
            format!(" And {} more.", complaints.len() - MESSAGES_MAX)
        } else {
            String::new()
        };
        let cause = format!("HAProxy refuses the files: {shown}{rest}");
        return Err(host.error(CliErrorKind::Refused, cause, "correct them, and run the command again"));
    }
    for path in &report.public_keys {
        cluster.page.warn(format!(
            "every user of {0} can read the key {1}. Run there: chmod o= {1}",
            host.name,
            path.display()
        ));
    }
    Ok(())
}

fn messages(report: &CheckReport) -> impl Iterator<Item = &str> {
    report.messages.iter().map(String::as_str).filter(|message| !message.starts_with("[NOTICE]"))
}

/// A certificate at a wrong path would leave the old one in force, under an exit code 0.
pub(super) fn judge_unread(
    cluster: &mut RolloutCluster,
    found: &BTreeMap<Name, FilesReport>,
    reports: &[CheckReport],
) -> Result<(), CliError> {
    let unread = reports.iter().take(1).flat_map(|report| &report.unread);
    for name in unread.filter(|name| reports.iter().all(|report| report.unread.contains(name))) {
        let Some(file) = found.values().find_map(|host| host.files.get(name)) else { continue };
        let cause = format!("no HAProxy reads {} when it loads its files", file.path.display());
        if found.values().all(|host| host.digest(name).is_none()) {
            let next =
                "name its place with --with FILE=PATH, or roll it out with the haproxy.cfg that uses it";
            return Err(CliError::new(CliErrorKind::Refused, cause, next));
        }
        cluster.page.warn(cause);
    }
    Ok(())
}

/// A site may have a file for each host, which one file must not replace by accident.
pub(super) fn refuse_files_of_each_host(found: &BTreeMap<Name, FilesReport>) -> Result<(), CliError> {
    let is_from_rollout = |host: &FilesReport| {
        host.unfinished.iter().any(|name| name == MAIN_FILE)
            || host.record.files.get(MAIN_FILE).is_some_and(|file| host.has(MAIN_FILE, &file.digest))
    };
    let contents: BTreeSet<&FileDigest> = found.values().filter_map(|host| host.digest(MAIN_FILE)).collect();
    if found.len() < 2 || contents.len() < found.len() || found.values().any(is_from_rollout) {
        return Ok(());
    }
    Err(CliError::new(
        CliErrorKind::Refused,
        "every host has another haproxy.cfg, and the rollout would give them all the same",
        "see the differences with --dry-run. Add --force if they are not needed, or change one host at a time with --skip",
    ))
}

/// The run would keep such a file on some hosts, although no gate has passed it.
pub(super) fn refuse_leftovers(
    found: &BTreeMap<Name, FilesReport>,
    files: &BTreeMap<String, FileDigest>,
) -> Result<(), CliError> {
    for (member, host) in found {
        if let Some(name) = host.unfinished.iter().find(|name| !files.contains_key(*name)) {
            let cause = format!("{member} has its {name} from an unfinished rollout");
            let next = "name that file too, or go back first with vipctl rollout haproxy --undo";
            return Err(CliError::new(CliErrorKind::Refused, cause, next));
        }
    }
    Ok(())
}
