//! Writes files so that a failure leaves no partial content behind.

use std::fs::OpenOptions;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crate::error::{CliError, CliErrorKind};

/// Returns the error to report when `path` already exists.
pub fn exists(path: &Path) -> CliError {
    let cause = format!("{} is there already, and nothing is ever written over", path.display());
    CliError::new(CliErrorKind::Refused, cause, "move it away, or name another place")
}

/// Creates a new file. Fails if `path` already exists.
pub fn create(path: &Path, content: impl AsRef<[u8]>, mode: u32) -> Result<(), CliError> {
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)
        .map_err(|error| not_created(path, &error))?;
    file.write_all(content.as_ref()).and_then(|()| file.sync_all()).map_err(|error| {
        let _ = std::fs::remove_file(path);
        not_created(path, &error)
    })
}

fn not_created(path: &Path, error: &std::io::Error) -> CliError {
    match error.kind() {
        ErrorKind::AlreadyExists => exists(path),
        _ => {
            let cause = format!("{} cannot be written: {error}", path.display());
            CliError::new(
                CliErrorKind::Failed,
                cause,
                "make the directory, and room on its disk, or name another place",
            )
        }
    }
}

/// Atomically creates or replaces the file at `path`. On failure, any existing file is left intact.
pub fn replace(path: &Path, bytes: &[u8], mode: u32, group: Option<u32>) -> Result<(), CliError> {
    vipd_config::file::replace_for(path, bytes, mode, group).map_err(|error| {
        let cause = format!("{} cannot be written: {error}", path.display());
        CliError::new(
            CliErrorKind::Failed,
            cause,
            "check that the disk has free space and that you can write to the directory",
        )
    })
}
