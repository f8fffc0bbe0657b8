//! Reads a file that a user names, up to a limit, and decodes it. Replaces a file, and tells whether one has changed.

use std::borrow::Cow;
use std::fs::{File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;
use std::time::{Duration, SystemTime};

/// The limit of a configuration file, a bundle or a PEM file. The largest real ones have a tenth of that.
pub const MAX_BYTES: u64 = 1 << 20;

/// File systems round the time of a change, so a second change within this time may leave no trace.
const TIME_RESOLUTION: Duration = Duration::from_secs(2);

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
    let directory = path.with_file_name(".");
    let mut file = tempfile::NamedTempFile::new_in(&directory)?;
    if group.is_some() {
        fchown(file.as_file(), None, group)?;
    }
    file.as_file().set_permissions(Permissions::from_mode(mode))?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    // The file is in place, and an operator's shared directory may be on a file system that cannot sync one.
    let _ = File::open(directory).and_then(|directory| directory.sync_all());
    Ok(())
}

/// Changes whenever a file is written, replaced or given other permissions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Version {
    inode: u64,
    pub bytes: u64,
    pub changed: SystemTime,
}

impl Version {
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
}
