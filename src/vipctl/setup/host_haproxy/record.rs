//! The host's record of the finished rollouts. Only root reads it, because it has the digests of keys. vipd gets a summary.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};
use vipctl_common::error::CliError;
use vipd_haproxy_cfg::rollout_summary::{FileStamp, RolledOutFile, RolloutSummary, SUMMARY_FILE};

use super::file_set::FileDigest;
use super::layout::HaproxyLayout;
use super::{read_json, write_json};

const RECORDS: &str = "/var/lib/vipctl/haproxy-records.json";

/// What the rollouts have given a host. See [`vipd_model::RolloutPosition`] for the numbers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RolloutRecord {
    pub number: u64,
    pub undone: u64,
    /// The last run that has written this record. It has the record's number, unless it has brought nothing new.
    pub run: u64,
    pub operator: String,
    /// That run was meant for a few hosts only.
    pub is_apart: bool,
    pub files: BTreeMap<String, RecordedFile>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct RecordedFile {
    pub digest: FileDigest,
    /// The number of the rollout that has brought this content.
    pub changed_in: u64,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct HostRecords {
    pub current: RolloutRecord,
    /// The record from before the run `changed_by`, which is the last one that has changed its files.
    previous: RolloutRecord,
    changed_by: Option<u64>,
}

impl HostRecords {
    pub(super) fn read() -> Result<Self, CliError> {
        Ok(read_json(Path::new(RECORDS))?.unwrap_or_default())
    }

    pub(super) fn advance(mut self, record: RolloutRecord, layout: &HaproxyLayout) -> Result<(), CliError> {
        let replaced = std::mem::replace(&mut self.current, record);
        if replaced.files != self.current.files && self.changed_by != Some(self.current.run) {
            self.changed_by = Some(self.current.run);
            self.previous = replaced;
        }
        self.save(layout)
    }

    /// Notes that the run `run` has been taken back.
    pub(super) fn go_back(mut self, run: u64, layout: &HaproxyLayout) -> Result<(), CliError> {
        if self.changed_by.take_if(|changed_by| *changed_by == run).is_none() {
            return Ok(());
        }
        let undone = if self.current.number == run { run } else { self.previous.undone };
        self.current = RolloutRecord { undone, ..self.previous.clone() };
        self.save(layout)
    }

    fn save(&self, layout: &HaproxyLayout) -> Result<(), CliError> {
        write_json(Path::new(RECORDS), self, 0o600)?;
        write_json(&Path::new("/").join(SUMMARY_FILE), &self.current.summary(layout), 0o644)
    }
}

impl RolloutRecord {
    /// Returns true if the file's content is new to the cluster with the last run.
    pub(super) fn has_brought(&self, name: &str) -> bool {
        self.files.get(name).is_some_and(|file| file.changed_in == self.run)
    }

    fn summary(&self, layout: &HaproxyLayout) -> RolloutSummary {
        let files: Vec<_> = self.files.iter().filter_map(|(name, file)| file.on_disk(name, layout)).collect();
        RolloutSummary {
            number: self.number,
            undone: self.undone,
            is_apart: self.is_apart || files.len() < self.files.len(),
            files,
            written_at: 0,
        }
    }
}

impl RecordedFile {
    /// Returns `None` unless the file has the recorded content.
    fn on_disk(&self, name: &str, layout: &HaproxyLayout) -> Option<RolledOutFile> {
        let path = layout.place(name).ok()?.on_host;
        let stamp = FileStamp::of(&path)?;
        let is_intact = FileDigest::of_file(&path).ok()?? == self.digest;
        is_intact.then(|| RolledOutFile { name: name.to_owned(), path, changed_in: self.changed_in, stamp })
    }
}
