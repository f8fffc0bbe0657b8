//! Keeps the member's report on HAProxy's files up to date, and answers `vipctl in-service --reloaded`.
//!
//! The gate, `doctor` and `status` share one inspection, and each of them updates the report. So they do not contradict each other.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use super::Doctor;
use vipd_api::haproxy_cfg::not_loaded;
use vipd_api::proto;
use vipd_doctor_checks::haproxy::{self, CfgLoadState, HaproxyCfgInspection};
use vipd_haproxy_cfg::reload_note::{ReloadNote, ReloadNoteReader};
use vipd_haproxy_cfg::rollout_summary::RolloutSummary;
use vipd_health::HaproxyUptimeError;
use vipd_model::{MAIN_FILE, millis, truncate};
use vipd_node::rpc::admin_handler::HaproxyFilesError;
use vipd_node::timeline::EventTimeline;
use vipd_runtime::{send_if_changed, until};

/// How often the files' times are checked while HAProxy's process stays the same. Only a changed file is read again.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(30);

/// How many of the rollouts' files a report names.
const REPORTED_FILES_MAX: usize = 8;

/// Notices when HAProxy runs other files than before.
struct FileChangeWatch {
    notes: ReloadNoteReader,
    process: Option<u32>,
    /// That of the files that HAProxy was last known to run.
    checksum: Option<String>,
}

impl FileChangeWatch {
    /// Only a rollout's note tells of a certificate or a list, which vipd does not read.
    fn observe(&mut self, process: Option<u32>, cfg: Option<&proto::HaproxyCfg>) -> Option<ReloadNote> {
        let running =
            cfg.filter(|cfg| cfg.loaded == Some(true) && !cfg.checksum.is_empty()).map(|cfg| &cfg.checksum);
        let changed =
            running.filter(|new| self.checksum.replace((*new).clone()).is_some_and(|old| old != **new));
        let is_new_process = process.is_some_and(|new| self.process.replace(new) != Some(new));
        let note = (is_new_process || changed.is_some()).then(|| self.notes.take_new()).flatten();
        if note.is_some() && running.is_none() {
            // The next checksum is that of the note's files.
            self.checksum = None;
        }
        note.or_else(|| {
            Some(ReloadNote {
                files: format!("another haproxy.cfg, with the checksum {}", changed?),
                operator: String::new(),
            })
        })
    }
}

impl Doctor {
    pub async fn watch_haproxy_cfg(self: Arc<Self>, timeline: EventTimeline) {
        let mut health = self.health.clone();
        let mut changes = FileChangeWatch {
            notes: ReloadNoteReader::new(self.root.clone()),
            process: None,
            checksum: None,
        };
        loop {
            let process = health.borrow_and_update().process;
            self.loaded().await;
            if let Some(ReloadNote { files, operator }) =
                changes.observe(process, self.haproxy_cfg.borrow().as_ref())
            {
                timeline.record_change(files, operator);
            }
            until(&mut health, Some(INSPECTION_INTERVAL), |checkup| checkup.process != process).await;
        }
    }

    /// Returns whether HAProxy runs its files, and why its start is unknown if vipd has asked in vain.
    pub(super) async fn loaded(&self) -> (CfgLoadState, Option<HaproxyUptimeError>) {
        let config = self.config();
        let root = self.root.clone();
        let started = match &config.health.haproxy_socket {
            Some(socket) => Some(vipd_health::start_time(socket).await),
            None => None,
        };
        let inspect = move || {
            (
                haproxy::inspect(&root, &config.health, started.and_then(Result::ok)),
                RolloutSummary::read(&root),
            )
        };
        // The task fails only while the process exits.
        let Ok((inspection, rollout)) = tokio::task::spawn_blocking(inspect).await else {
            return (CfgLoadState::NoProcess, Some(HaproxyUptimeError::NoResponse));
        };
        send_if_changed(&self.haproxy_cfg, Some(self.report(&inspection, rollout)));
        (inspection.loaded, started.and_then(Result::err))
    }

    fn report(
        &self,
        inspection: &HaproxyCfgInspection,
        rollout: Option<RolloutSummary>,
    ) -> proto::HaproxyCfg {
        let (loaded, changed) = match &inspection.loaded {
            CfgLoadState::Yes => (Some(true), String::new()),
            CfgLoadState::No(path) => (Some(false), truncate(path)),
            CfgLoadState::Unknown(_) | CfgLoadState::NoProcess => (None, String::new()),
        };
        let keyed = inspection.digest.zip(self.cluster_id.get());
        proto::HaproxyCfg {
            checksum: keyed.map_or_default(|(digest, id)| digest.checksum(*id)),
            loaded,
            changed,
            rollout: rollout.map(rollout_report),
        }
    }

    pub(super) async fn vouch_for_files(&self) -> Result<proto::HaproxyFiles, HaproxyFilesError> {
        if self.config().is_witness() {
            return Ok(proto::HaproxyFiles::default());
        }
        let problem = match self.loaded().await {
            (_, Some(HaproxyUptimeError::NoResponse)) => {
                "HAProxy does not answer on its runtime socket".to_owned()
            }
            (CfgLoadState::Yes, _) => String::new(),
            (CfgLoadState::No(path), _) => not_loaded(&path),
            (CfgLoadState::Unknown(doubt), _) => {
                return Err(HaproxyFilesError {
                    why: haproxy::describe(&doubt),
                    remedy: haproxy::remedy(&doubt),
                });
            }
            (CfgLoadState::NoProcess, Some(HaproxyUptimeError::NotReported)) => {
                return Err(HaproxyFilesError::new("HAProxy is older than 2.4", "upgrade HAProxy"));
            }
            (CfgLoadState::NoProcess, None) => {
                let remedy = "set it to the path of a `stats socket` line in haproxy.cfg";
                return Err(HaproxyFilesError::new("health.haproxy_socket is not set", remedy));
            }
        };
        let config = self.config();
        let root = self.root.clone();
        let detection = tokio::task::spawn_blocking(move || haproxy::detection_time(&root, &config.health));
        Ok(proto::HaproxyFiles { problem, detection_ms: millis(detection.await.unwrap_or(Duration::MAX)) })
    }
}

fn rollout_report(mut summary: RolloutSummary) -> proto::HaproxyRollout {
    summary.files.sort_by_key(|file| (Reverse(file.changed_in), file.name != MAIN_FILE));
    let latest = summary.files.iter().take(REPORTED_FILES_MAX);
    proto::HaproxyRollout {
        number: summary.number,
        undone: summary.undone,
        written_at: summary.written_at,
        has_further_files: summary.files.iter().any(|file| file.name != MAIN_FILE),
        files: latest
            .map(|file| proto::RolledOutFile { name: truncate(&file.name), changed_in: file.changed_in })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use vipd_config::root::FilesystemRoot;
    use vipd_haproxy_cfg::reload_note::NOTE_FILE;

    use super::*;

    #[test]
    fn a_change_is_told_once_and_by_its_rollout() {
        let root = tempfile::tempdir().unwrap();
        let notes = ReloadNoteReader::new(FilesystemRoot::new(root.path()));
        let mut watch = FileChangeWatch { notes, process: None, checksum: None };
        let mut sees = |process, checksum: &str, loaded| {
            let cfg = proto::HaproxyCfg {
                checksum: checksum.to_owned(),
                loaded: Some(loaded),
                ..Default::default()
            };
            watch.observe(Some(process), Some(&cfg)).map(|note| note.operator)
        };
        assert_eq!([sees(1, "a", true), sees(2, "a", true), sees(2, "b", false)], [None, None, None]);
        assert_eq!(sees(3, "b", true).as_deref(), Some(""));

        let note = root.path().join(NOTE_FILE);
        std::fs::create_dir_all(note.with_file_name("")).unwrap();
        std::fs::write(note, r#"{"files":"a new haproxy.cfg","operator":"ann"}"#).unwrap();
        assert_eq!([sees(3, "c", true), sees(4, "c", true)], [Some("ann".to_owned()), None]);
    }
}
