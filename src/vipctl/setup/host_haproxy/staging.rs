//! Writes a new content with the owner, the mode and the security label that its file is to have.

use std::ffi::OsStr;
use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use rustix::fs::{XattrFlags, fsetxattr, getxattr, listxattr};

use super::file_set::has_private_key;
use super::layout::HaproxyLayout;

/// The kernel's limit for the list of a file's extended attributes, and for each value.
const XATTR_MAX: usize = 64 << 10;

#[derive(Clone, Copy)]
pub(super) struct FileOwnership {
    uid: u32,
    gid: u32,
    mode: u32,
}

impl FileOwnership {
    /// A file keeps what it has, and a new one is like the main file. But only HAProxy's master reads a key at a new place.
    pub(super) fn for_file(path: &Path, content: &[u8], layout: &HaproxyLayout) -> Self {
        let master = |mode| Self { uid: layout.launch.uid, gid: layout.launch.gid, mode };
        if is_new_place_for_key(path, content) {
            return master(0o600);
        }
        Self::of(path).or_else(|| Self::of(layout.main_on_host())).unwrap_or(master(0o644))
    }

    pub(super) fn is_public(self) -> bool {
        self.mode & 0o004 != 0
    }

    pub(super) fn of(path: &Path) -> Option<Self> {
        let file = path.metadata().ok()?;
        Some(Self { uid: file.uid(), gid: file.gid(), mode: file.mode() & 0o7777 })
    }

    /// Creates the file `path`. Nobody else can open it before it has its final mode.
    pub(super) fn create(self, path: &Path, content: &[u8]) -> io::Result<File> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(content)?;
        fchown(&file, Some(self.uid), Some(self.gid))?;
        file.set_permissions(Permissions::from_mode(self.mode))?;
        Ok(file)
    }
}

fn is_new_place_for_key(path: &Path, content: &[u8]) -> bool {
    has_private_key(content) && !std::fs::read(path).is_ok_and(|old| has_private_key(&old))
}

/// Gives `file` the SELinux label and the access control list of `original`, which are extended attributes.
pub(super) fn copy_attributes(original: &Path, file: &File, content: &[u8]) -> io::Result<()> {
    let mut names = vec![0; XATTR_MAX];
    // The original may not exist, and its file system may have no such attributes.
    let length = listxattr(original, &mut names[..]).unwrap_or_default();
    names.truncate(length);
    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(OsStr::from_bytes) {
        // These two sign the old content.
        if name == "security.ima" || name == "security.evm" {
            continue;
        }
        if name == "system.posix_acl_access" && is_new_place_for_key(original, content) {
            continue;
        }
        let mut value = vec![0; XATTR_MAX];
        let length = getxattr(original, name, &mut value[..])?;
        value.truncate(length);
        fsetxattr(file, name, &value, XattrFlags::empty())?;
    }
    Ok(())
}
