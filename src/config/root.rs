//! Reads the host's files below a root directory, which tests can replace. A path has no leading slash.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::file;

/// The maximum number of bytes read from a file. It keeps a huge or endless file from exhausting the memory.
const FILE_MAX: u64 = 2 * 1024 * 1024;

/// The root directory of the host's files: `/`, or one that a test has prepared.
#[derive(Clone, Debug)]
pub struct FilesystemRoot(PathBuf);

impl FilesystemRoot {
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    pub fn join(&self, path: &Path) -> PathBuf {
        self.0.join(path)
    }

    pub fn open(&self, path: &str) -> io::Result<File> {
        File::open(self.0.join(path))
    }

    /// `None` if the file does not exist, may not be read, or is too large.
    pub fn read(&self, path: &str) -> Option<String> {
        let bytes = file::read_at_most(self.open(path).ok()?, FILE_MAX).ok()?;
        Some(String::from_utf8_lossy_owned(bytes))
    }

    /// When the file was last changed, or the symbolic link that leads to it.
    pub fn changed(&self, path: &str) -> Option<SystemTime> {
        Some(self.version(path)?.changed.max(self.link_changed(path)?))
    }

    /// Like [`Self::changed`], but does not follow a symbolic link.
    pub fn link_changed(&self, path: &str) -> Option<SystemTime> {
        Some(file::FileVersion::of_metadata(&self.0.join(path).symlink_metadata().ok()?)?.changed)
    }

    pub fn version(&self, path: &str) -> Option<file::FileVersion> {
        file::FileVersion::of(self.0.join(path))
    }

    pub fn exists(&self, path: &str) -> bool {
        self.0.join(path).symlink_metadata().is_ok()
    }

    /// Returns true if the file definitely does not exist. Returns false if vipd lacks the permission to find out.
    pub fn lacks(&self, path: &Path) -> bool {
        matches!(self.0.join(path.strip_prefix("/").unwrap_or(path)).try_exists(), Ok(false))
    }

    /// Returns true for a directory that vipd may read, even if it is empty.
    pub fn can_list(&self, path: &str) -> bool {
        std::fs::read_dir(self.0.join(path)).is_ok()
    }

    /// The names in a directory, sorted.
    pub fn names(&self, path: &str) -> Vec<String> {
        let Ok(entries) = std::fs::read_dir(self.0.join(path)) else { return vec![] };
        let mut names: Vec<_> =
            entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    /// Returns the files in `folders` that have the suffix `ending`, sorted by name. If several directories contain the
    /// same name, the first directory wins, as in systemd.
    pub fn merged(&self, folders: &[String], ending: &str) -> Vec<String> {
        let mut files = BTreeMap::new();
        for folder in folders {
            for name in self.names(folder).into_iter().filter(|name| name.ends_with(ending)) {
                let path = format!("{folder}/{name}");
                files.entry(name).or_insert(path);
            }
        }
        files.into_values().collect()
    }

    /// The text of a systemd configuration file `path`, followed by its drop-ins (`NAME.d/*.conf` in `folders`).
    pub fn with_drop_ins(&self, path: &str, folders: &[&str]) -> String {
        let name = path.rsplit('/').next().unwrap_or(path);
        let folders: Vec<_> = folders.iter().map(|folder| format!("{folder}/{name}.d")).collect();
        let files = std::iter::once(path.to_owned()).chain(self.merged(&folders, ".conf"));
        files.filter_map(|file| self.read(&file)).collect::<Vec<_>>().join("\n")
    }

    pub fn link(&self, path: &str) -> Option<PathBuf> {
        std::fs::read_link(self.0.join(path)).ok()
    }

    /// Reads a file that contains one number.
    pub fn number(&self, path: &str) -> Option<i64> {
        self.read(path)?.trim().parse().ok()
    }

    /// The path with its leading slash, as it is shown to users.
    pub fn shown(path: &str) -> String {
        Path::new("/").join(path).display().to_string()
    }
}
