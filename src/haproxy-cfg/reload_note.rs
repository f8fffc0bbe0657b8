//! What `vipctl rollout haproxy` tells vipd just before it reloads HAProxy, for `vipctl history`.

use serde::{Deserialize, Serialize};
use vipd_config::file::FileVersion;
use vipd_config::root::FilesystemRoot;

/// The path, below the root. It is in memory, so a full disk does not matter.
pub const NOTE_FILE: &str = "run/vipctl/reload.json";

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReloadNote {
    /// What HAProxy is going to run, such as "a new haproxy.cfg".
    pub files: String,
    pub operator: String,
}

/// Yields each note once.
pub struct ReloadNoteReader {
    root: FilesystemRoot,
    last: Option<FileVersion>,
}

impl ReloadNoteReader {
    /// A note that is there already belongs to an earlier reload.
    pub fn new(root: FilesystemRoot) -> Self {
        Self { last: root.version(NOTE_FILE), root }
    }

    pub fn take_new(&mut self) -> Option<ReloadNote> {
        let version = self.root.version(NOTE_FILE);
        if std::mem::replace(&mut self.last, version) == version {
            return None;
        }
        serde_json::from_str(&self.root.read(NOTE_FILE)?).ok()
    }
}
