//! Writes an installation's files, and rolls all of them back on failure.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::error::{Error, Kind};
use crate::new_file::replace;

pub struct Change {
    pub path: PathBuf,
    bytes: Vec<u8>,
    mode: u32,
    group: Option<u32>,
}

impl Change {
    pub fn public(path: impl Into<PathBuf>, text: &str) -> Self {
        Self { path: path.into(), bytes: text.into(), mode: 0o644, group: None }
    }

    /// Returns a change that backs up the file at `path`, preserving its mode and group. The backup's name is `path`
    /// plus `suffix`. Returns `None` if the file is missing, unreadable or contains only comments.
    pub fn copy_of(path: &Path, suffix: &str) -> Option<Self> {
        let mut copy = Self::public(path, "").undoing().filter(|_| !is_blank(path))?;
        copy.path.as_mut_os_string().push(suffix);
        Some(copy)
    }

    pub fn key(path: impl Into<PathBuf>, text: &str, group: u32) -> Self {
        Self { mode: 0o640, group: Some(group), ..Self::public(path, text) }
    }

    pub fn is_done(&self) -> bool {
        std::fs::read(&self.path).is_ok_and(|bytes| bytes == self.bytes)
    }

    pub fn overwrites(&self) -> bool {
        !is_blank(&self.path)
    }

    /// Returns a change that would restore the file to its current state, or `None` if it is missing or unreadable.
    fn undoing(&self) -> Option<Self> {
        let (bytes, file) = (std::fs::read(&self.path).ok()?, std::fs::metadata(&self.path).ok()?);
        Some(Self { path: self.path.clone(), bytes, mode: file.mode() & 0o7777, group: Some(file.gid()) })
    }

    fn write(&self) -> Result<(), Error> {
        // Ignore an error here, because `replace` then fails too and reports the cause.
        let _ = self.path.parent().map(std::fs::create_dir_all);
        replace(&self.path, &self.bytes, self.mode, self.group)
    }
}

/// Whether the file is missing, or has nothing but comments.
pub fn is_blank(path: &Path) -> bool {
    match std::fs::read_to_string(path) {
        Ok(text) => text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#')),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

/// Writes the files and calls `then`. Restores the old files if anything fails.
pub fn apply(changes: &[Change], then: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
    let undoings: Vec<Option<Change>> = changes.iter().map(Change::undoing).collect();
    let Err(mut error) = changes.iter().try_for_each(Change::write).and_then(|()| then()) else {
        return Ok(());
    };
    for (change, undoing) in changes.iter().zip(undoings) {
        let is_undone = match undoing {
            Some(old) => old.is_done() || old.write().is_ok(),
            None => std::fs::remove_file(&change.path).is_ok() || !change.path.exists(),
        };
        if !is_undone {
            error.cause += &format!("; {} could not be put back", change.path.display());
        }
    }
    Err(error)
}

/// Copies of the new files in a private directory, so that they can be checked before anything changes.
pub struct Stage {
    /// `(real path, staged path)` for each file.
    paths: Vec<(PathBuf, PathBuf)>,
    _dir: TempDir,
}

impl Stage {
    pub fn new(changes: &[Change]) -> Result<Self, Error> {
        let dir = tempfile::tempdir().map_err(|error| {
            Error::new(
                Kind::Failed,
                format!("no temporary directory can be made: {error}"),
                "make room in /tmp, or set TMPDIR",
            )
        })?;
        let mut paths = Vec::new();
        for (number, change) in changes.iter().enumerate() {
            let copy = dir.path().join(number.to_string());
            replace(&copy, &change.bytes, 0o600, None)?;
            paths.push((change.path.clone(), copy));
        }
        Ok(Self { paths, _dir: dir })
    }

    /// Returns the path of the staged copy of `path`. Returns `path` itself if the installation does not change that
    /// file.
    pub fn of(&self, path: PathBuf) -> PathBuf {
        self.paths.iter().find(|(real, _)| *real == path).map_or(path, |(_, copy)| copy.clone())
    }

    /// Rewrites the paths of staged copies in `message` to the real paths.
    pub fn unstaged(&self, message: &str) -> String {
        let rename = |message: String, (real, copy): &(PathBuf, PathBuf)| {
            message.replace(&*copy.to_string_lossy(), &format!("the new {}", real.display()))
        };
        self.paths.iter().fold(message.to_owned(), rename)
    }
}
