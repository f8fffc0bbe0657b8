//! Reads a file that a user names, up to a limit, and decodes it. Replaces a file, and tells whether one has changed.

use std::borrow::Cow;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata, Permissions};
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;
use std::time::{Duration, SystemTime};

/// The limit of a configuration file, a bundle or a PEM file. The largest real ones have a tenth of that.
pub const MAX_BYTES: u64 = 1 << 20;

/// File systems round the time of a change, so a second change within this time may leave no trace.
const TIME_RESOLUTION: Duration = Duration::from_secs(2);

/// The name of every temporary file begins with this.
const TEMPORARY: &str = ".tmp";

/// Reads a whole file. Past [`MAX_BYTES`], the error has the kind [`ErrorKind::FileTooLarge`].
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_at_most(File::open(path)?, MAX_BYTES)
}

/// Reads and decodes a whole file.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(decode(&read(path)?).into_owned())
}

/// Decodes UTF-8, or UTF-16 after a byte order mark, and drops the mark. Anything else becomes U+FFFD.
pub fn decode(bytes: &[u8]) -> Cow<'_, str> {
    encoding_rs::UTF_8.decode(bytes).0
}

/// Decodes a text that begins with a byte order mark, and leaves all other bytes as they are.
pub fn without_byte_order_mark(bytes: Vec<u8>) -> Vec<u8> {
    if encoding_rs::Encoding::for_bom(&bytes).is_some() {
        decode(&bytes).into_owned().into_bytes()
    } else {
        bytes
    }
}

pub fn read_at_most(source: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        return Err(io::Error::new(
            ErrorKind::FileTooLarge,
            format!("it is larger than the limit of {} MiB", limit >> 20),
        ));
    }
    Ok(bytes)
}

/// Creates or replaces the file at `path`, so that only this user can read it.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_for(path, bytes, 0o600, None)
}

/// Creates or replaces the file at `path`. After a failure or a crash, it has either the old content or the new one.
pub fn replace_for(path: &Path, bytes: &[u8], mode: u32, group: Option<u32>) -> io::Result<()> {
    replace_with(path, mode, group, |file| file.write_all(bytes))
}

/// Like [`replace_for`], for content that is too large to hold in memory.
///
/// A process that is killed meanwhile leaves a temporary file behind, which the next call for the same `path` removes. So of
/// two concurrent calls for one file, the earlier one may fail.
pub fn replace_with(
    path: &Path,
    mode: u32,
    group: Option<u32>,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let directory = path.with_file_name(".");
    let prefix = temporary_prefix(path);
    remove_files_beginning_with(&directory, &prefix);
    let file = tempfile::NamedTempFile::with_prefix_in(&prefix, &directory)?;
    if group.is_some() {
        fchown(file.as_file(), None, group)?;
    }
    file.as_file().set_permissions(Permissions::from_mode(mode))?;
    let mut writer = BufWriter::new(file);
    write(&mut writer)?;
    let file = writer.into_inner()?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    // The file is in place, and an operator's shared directory may be on a file system that cannot sync one.
    let _ = File::open(directory).and_then(|directory| directory.sync_all());
    Ok(())
}

/// Returns how the names of the temporary files for `path` begin, such as `.tmp-crl.pem~`.
fn temporary_prefix(path: &Path) -> OsString {
    let name = path.file_name().unwrap_or_default();
    [TEMPORARY.as_ref(), "-".as_ref(), name, "~".as_ref()].into_iter().collect()
}

/// Removes the temporary files of all interrupted saves in `directory`. Nobody else may be writing there.
pub fn remove_temporary_files(directory: &Path) {
    remove_files_beginning_with(directory, TEMPORARY.as_ref());
}

/// Ignores errors, because a leftover must prevent neither a save nor a start.
fn remove_files_beginning_with(directory: &Path, prefix: &OsStr) {
    for entry in directory.read_dir().into_iter().flatten().flatten() {
        if entry.file_name().as_encoded_bytes().starts_with(prefix.as_encoded_bytes()) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// Changes whenever a file is written, replaced or given other permissions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileVersion {
    inode: u64,
    pub bytes: u64,
    pub changed: SystemTime,
}

impl FileVersion {
    /// Returns `None` for a file that is missing.
    pub fn of(path: impl AsRef<Path>) -> Option<Self> {
        Self::of_metadata(&std::fs::metadata(path).ok()?)
    }

    pub(crate) fn of_metadata(file: &Metadata) -> Option<Self> {
        let since_epoch = Duration::new(file.ctime().try_into().ok()?, file.ctime_nsec().try_into().ok()?);
        Some(Self { inode: file.ino(), bytes: file.len(), changed: SystemTime::UNIX_EPOCH + since_epoch })
    }

    /// Returns true if the next change of the file is sure to change its version.
    pub fn is_settled(self) -> bool {
        self.changed.elapsed().is_ok_and(|age| age >= TIME_RESOLUTION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_names_the_limit() {
        assert_eq!(read("/dev/zero").unwrap_err().to_string(), "it is larger than the limit of 1 MiB");
        assert_eq!(read_at_most(&b"abc"[..], 3).unwrap(), b"abc");
    }

    #[test]
    fn a_save_removes_only_what_an_interrupted_save_of_that_file_has_left() {
        let dir = tempfile::tempdir().unwrap();
        let names = || {
            let entries = dir.path().read_dir().unwrap();
            std::collections::BTreeSet::from_iter(entries.map(|entry| entry.unwrap().file_name()))
        };
        let leave_behind = |name: &str| {
            let before = names();
            let mut temporary = OsString::new();
            let interrupted = replace_with(&dir.path().join(name), 0o600, None, |_| {
                temporary = (&names() - &before).pop_first().unwrap();
                Err(ErrorKind::Interrupted.into())
            });
            assert!(interrupted.is_err());
            File::create_new(dir.path().join(&temporary)).unwrap();
            temporary
        };
        leave_behind("az-a");
        let other = leave_behind("az-a.key");
        replace(&dir.path().join("az-a"), b"new").unwrap();
        assert_eq!(names(), [other, "az-a".into()].into());
    }
}
