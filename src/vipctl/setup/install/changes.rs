//! Writes an installation's files, and rolls all of them back on failure.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::new_file::replace;

pub(super) struct FileChange {
    pub path: PathBuf,
    bytes: Vec<u8>,
    mode: u32,
    group: Option<u32>,
}

impl FileChange {
    pub(super) fn public(path: impl Into<PathBuf>, text: &str) -> Self {
        Self { path: path.into(), bytes: text.into(), mode: 0o644, group: None }
    }

    /// Returns a change that backs up the file at `path`, preserving its mode and group. The backup's name is `path`
    /// plus `suffix`. Returns `None` if the file is missing, unreadable or contains only comments.
    pub(super) fn copy_of(path: &Path, suffix: &str) -> Option<Self> {
        if is_blank(path) {
            return None;
        }
        let mut copy = Self::public(path, "").undoing().ok()??;
        copy.path.as_mut_os_string().push(suffix);
        Some(copy)
    }

    pub(super) fn key(path: impl Into<PathBuf>, bytes: impl Into<Vec<u8>>, group: u32) -> Self {
        Self { path: path.into(), bytes: bytes.into(), mode: 0o640, group: Some(group) }
    }

    /// The mode counts only for a file that needs a certain group.
    pub(super) fn is_done(&self) -> bool {
        self.has_same_bytes() && self.group.is_none_or(|group| self.has_mode_and_group(group))
    }

    fn has_mode_and_group(&self, group: u32) -> bool {
        std::fs::metadata(&self.path)
            .is_ok_and(|file| (file.mode() & 0o7777, file.gid()) == (self.mode, group))
    }

    pub(super) fn overwrites(&self) -> bool {
        !is_blank(&self.path) && !self.has_same_bytes()
    }

    fn has_same_bytes(&self) -> bool {
        vipd_config::file::read(&self.path).is_ok_and(|bytes| bytes == self.bytes)
    }

    /// Returns a change that would restore the file to its current state, or `None` if it is missing.
    fn undoing(&self) -> Result<Option<Self>, CliError> {
        let path = self.path.clone();
        match vipd_config::file::read(&path).and_then(|bytes| Ok((bytes, std::fs::metadata(&path)?))) {
            Ok((bytes, file)) => {
                Ok(Some(Self { path, bytes, mode: file.mode() & 0o7777, group: Some(file.gid()) }))
            }
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            Err(error) => Err(CliError::new(
                CliErrorKind::Failed,
                format!(
                    "{} cannot be read, so a failed installation could not restore it: {error}",
                    path.display()
                ),
                "make the file readable or move it away, then run the command again",
            )),
        }
    }

    fn write(&self) -> Result<(), CliError> {
        // Ignore an error here, because `replace` then fails too and reports the cause.
        let _ = self.path.parent().map(std::fs::create_dir_all);
        replace(&self.path, &self.bytes, self.mode, self.group)
    }
}

/// Whether the file is missing, or has nothing but comments.
pub(super) fn is_blank(path: &Path) -> bool {
    match vipd_config::file::read_to_string(path) {
        Ok(text) => text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#')),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

/// Writes the files and calls `then`. Restores the old files if anything fails.
pub(super) fn apply(
    changes: &[FileChange],
    then: impl FnOnce() -> Result<(), CliError>,
) -> Result<(), CliError> {
    let undoings: Vec<Option<FileChange>> =
        changes.iter().map(FileChange::undoing).collect::<Result<_, _>>()?;
    let Err(mut error) = changes.iter().try_for_each(FileChange::write).and_then(|()| then()) else {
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
pub(super) struct StagedFiles {
    /// `(real path, staged path)` for each file.
    paths: Vec<(PathBuf, PathBuf)>,
    _dir: TempDir,
}

impl StagedFiles {
    pub(super) fn new(changes: &[FileChange]) -> Result<Self, CliError> {
        let dir = tempfile::tempdir().map_err(|error| {
            CliError::new(
                CliErrorKind::Failed,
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
    pub(super) fn of(&self, path: PathBuf) -> PathBuf {
        self.paths.iter().find(|(real, _)| *real == path).map_or(path, |(_, copy)| copy.clone())
    }

    /// Rewrites the paths of staged copies in `message` to the real paths.
    pub(super) fn unstaged(&self, message: &str) -> String {
        let mut message = message.to_owned();
        for (real, copy) in &self.paths {
            message = message.replace(&*copy.to_string_lossy(), &format!("the new {}", real.display()));
        }
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_file_prevents_all_writes() {
        let dir = tempfile::tempdir().unwrap();
        let new = dir.path().join("new");
        let unreadable = dir.path().join("unreadable");
        // A symlink to itself is unreadable even for root.
        std::os::unix::fs::symlink(&unreadable, &unreadable).unwrap();
        let changes = [FileChange::public(&new, "a"), FileChange::public(&unreadable, "b")];
        let error = apply(&changes, || Err(CliError::new(CliErrorKind::Failed, "vipd did not start", "")))
            .unwrap_err();
        assert!(unreadable.is_symlink() && !new.exists());
        assert!(error.cause.contains("unreadable cannot be read"), "{}", error.cause);
    }
}
