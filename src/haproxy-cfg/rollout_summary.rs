//! What `vipctl rollout haproxy` leaves on a host for vipd. It names files, and tells nothing of their content.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use vipd_config::root::FilesystemRoot;

/// The path, below the root.
pub const SUMMARY_FILE: &str = "var/lib/vipctl/haproxy-rollout.json";

const USUAL_MAIN_FILE: &str = "etc/haproxy/haproxy.cfg";

/// The default is a host that no rollout has reached. See [`vipd_model::RolloutPosition`] for the numbers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RolloutSummary {
    pub number: u64,
    pub undone: u64,
    /// The host has files of its own, so it cannot be compared with the others.
    pub is_apart: bool,
    pub files: Vec<RolledOutFile>,
    #[serde(skip)]
    pub written_at: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RolledOutFile {
    pub name: String,
    pub path: PathBuf,
    /// The number of the rollout that has brought this content.
    pub changed_in: u64,
    pub stamp: FileStamp,
}

/// Changes when a file is written, and comes back when the file is renamed back.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FileStamp {
    bytes: u64,
    modified: SystemTime,
}

impl FileStamp {
    pub fn of(path: &Path) -> Option<Self> {
        let file = path.metadata().ok()?;
        Some(Self { bytes: file.len(), modified: file.modified().ok()? })
    }
}

impl RolloutSummary {
    /// Returns `None` if the summary does not describe the files, above all because another program has written one since.
    pub fn read(root: &FilesystemRoot) -> Option<Self> {
        if root.lacks(Path::new(SUMMARY_FILE)) {
            let written = FileStamp::of(&root.join(Path::new(USUAL_MAIN_FILE))).map(|stamp| stamp.modified);
            let since_epoch = written.and_then(|written| written.duration_since(SystemTime::UNIX_EPOCH).ok());
            return Some(Self { written_at: since_epoch.unwrap_or_default().as_secs(), ..Self::default() });
        }
        let summary: Self = serde_json::from_str(&root.read(SUMMARY_FILE)?).ok()?;
        (!summary.is_apart && summary.files.iter().all(|file| file.is_unchanged(root))).then_some(summary)
    }
}

impl RolledOutFile {
    /// A file that vipd may not look at, as in a directory of keys, counts as unchanged.
    fn is_unchanged(&self, root: &FilesystemRoot) -> bool {
        let path = self.path.strip_prefix("/").unwrap_or(&self.path);
        FileStamp::of(&root.join(path)).map_or_else(|| !root.lacks(path), |stamp| stamp == self.stamp)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_summary_is_void_once_another_program_has_written_a_file() {
        let directory = tempfile::tempdir().unwrap();
        let root = FilesystemRoot::new(directory.path());
        assert_eq!(RolloutSummary::read(&root), Some(RolloutSummary::default()));

        let [list, summary_file] = ["office.lst", SUMMARY_FILE].map(|path| directory.path().join(path));
        fs::write(&list, "rolled out").unwrap();
        let stamp = FileStamp::of(&list).unwrap();
        let file =
            RolledOutFile { name: "office.lst".to_owned(), path: "/office.lst".into(), changed_in: 7, stamp };
        let summary = RolloutSummary { number: 7, files: vec![file], ..RolloutSummary::default() };
        fs::create_dir_all(summary_file.with_file_name("")).unwrap();
        fs::write(summary_file, serde_json::to_vec(&summary).unwrap()).unwrap();
        assert_eq!(RolloutSummary::read(&root), Some(summary));

        fs::write(&list, "edited").unwrap();
        assert_eq!(RolloutSummary::read(&root), None);
    }
}
