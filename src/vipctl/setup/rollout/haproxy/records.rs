//! Decides what each host records once a rollout has finished. vipd keeps clients away from a host whose record is behind.
//!
//! A record covers every file that a rollout has brought, so a host that has missed a list stays behind until it gets that list.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use vipd_model::Name;

use crate::host_haproxy::{FileDigest, FilesReport, RecordedFile, RolloutRecord};

/// A run, as far as the records care.
pub(super) struct RecordedRun<'a> {
    pub files: &'a BTreeMap<String, FileDigest>,
    pub operator: String,
    /// The operator has left most hosts out on purpose, as for a trial, or for a site with a file for each host.
    pub is_apart: bool,
    /// In seconds. It orders two runs that have no host in common.
    pub now: u64,
}

#[derive(Default)]
pub(super) struct RecordPlan {
    /// No host knows this number yet. The run has it until it finishes.
    pub fresh: u64,
    pub hosts: BTreeMap<Name, PlannedRecord>,
}

pub(super) struct PlannedRecord {
    pub record: RolloutRecord,
    /// The files of earlier rollouts that the host still lacks.
    pub missed: Vec<String>,
}

impl RecordPlan {
    /// `found` has what each host had before the run, for every file in any record.
    pub(super) fn new(found: &BTreeMap<Name, FilesReport>, run: &RecordedRun<'_>) -> Self {
        let last_run = found.values().map(FilesReport::last_run).max().unwrap_or_default();
        let fresh = run.now.max(last_run + 1);
        let complete = complete_record(found, run, fresh);
        let hosts = found.iter().map(|(name, host)| (name.clone(), PlannedRecord::new(host, &complete, run)));
        Self { fresh, hosts: hosts.collect() }
    }
}

/// Returns the record of a host that has missed nothing.
fn complete_record(found: &BTreeMap<Name, FilesReport>, run: &RecordedRun<'_>, fresh: u64) -> RolloutRecord {
    let newest = newest_hosts(found);
    let recorded: BTreeMap<_, _> = newest.iter().flat_map(|host| host.record.files.clone()).collect();
    let mut files = recorded.clone();
    // A file that another program has replaced everywhere is no longer the rollouts' business.
    files.retain(|name, file| newest.iter().any(|host| host.has(name, &file.digest)));
    for (name, digest) in run.files {
        if files.get(name).is_none_or(|file| file.digest != *digest) {
            files.insert(name.clone(), RecordedFile { digest: digest.clone(), changed_in: fresh });
        }
    }
    let operator = run.operator.clone();
    let mut record = RolloutRecord { number: fresh, undone: 0, run: fresh, operator, is_apart: false, files };
    if record.files == recorded {
        record.number = newest.first().map_or(0, |host| host.record.number);
        record.undone = newest.iter().map(|host| host.record.undone).max().unwrap_or_default();
        if is_catching_up(found, run, &record) {
            record.run = record.number;
        }
    }
    record
}

/// Returns true if the run only brings the last rollout to more hosts. It then joins that one, so that `--undo` takes both back.
fn is_catching_up(
    found: &BTreeMap<Name, FilesReport>,
    run: &RecordedRun<'_>,
    record: &RolloutRecord,
) -> bool {
    let mut due = run
        .files
        .iter()
        .filter(|(name, digest)| found.values().any(|host| !host.has(name, digest)))
        .peekable();
    due.peek().is_some()
        && due.all(|(name, _)| record.files.get(name).is_some_and(|file| file.changed_in == record.number))
}

/// Returns the hosts that have the last rollout that nobody has taken back.
fn newest_hosts(found: &BTreeMap<Name, FilesReport>) -> Vec<&FilesReport> {
    let is_undone = |number: u64| number != 0 && found.values().any(|host| host.record.undone == number);
    let newest = found.values().map(|host| host.record.number).filter(|number| !is_undone(*number)).max();
    found.values().filter(|host| Some(host.record.number) == newest).collect()
}

impl PlannedRecord {
    fn new(host: &FilesReport, complete: &RolloutRecord, run: &RecordedRun<'_>) -> Self {
        let mut own = RolloutRecord {
            run: complete.run,
            undone: 0,
            operator: run.operator.clone(),
            is_apart: run.is_apart,
            ..host.record.clone()
        };
        own.files.retain(|name, _| !run.files.contains_key(name));
        if run.is_apart {
            return Self { record: own, missed: Vec::new() };
        }
        // A host whose own record has the content has lost it to another program, and not missed it.
        let is_missed = |name: &String, file: &RecordedFile| {
            let was_received = own.files.get(name).is_some_and(|own| own.digest == file.digest);
            !run.files.contains_key(name) && !was_received && !host.has(name, &file.digest)
        };
        let (missed, received): (BTreeMap<_, _>, _) =
            complete.files.clone().into_iter().partition(|(name, file)| is_missed(name, file));
        let Some(first_missed) = missed.values().map(|file| file.changed_in).min() else {
            return Self { record: complete.clone(), missed: Vec::new() };
        };
        let record = RolloutRecord { number: first_missed.saturating_sub(1), files: received, ..own };
        Self { record, missed: missed.into_keys().collect() }
    }
}
