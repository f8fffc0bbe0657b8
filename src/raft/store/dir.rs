//! The files in the data directory.

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::model::Name;

use super::error::StoreError;

/// sled's directory.
pub(super) fn db(dir: &Path) -> PathBuf {
    dir.join("db")
}

/// The one file in which sled keeps every value, as long as none is long (`cells.rs`).
pub(super) fn db_file(dir: &Path) -> PathBuf {
    db(dir).join("db")
}

/// The file that holds disk space for the store (`space.rs`).
pub(super) fn reserve(dir: &Path) -> PathBuf {
    dir.join("reserve")
}

/// Creates `dir`, for this user only, if it does not exist. The directory entries of its path are durable on return.
pub(super) fn prepare(dir: &Path) -> Result<(), StoreError> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|d| !d.exists()).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(StoreError::unwritable(dir))?;
    for made in missing {
        sync(made)?;
        if let Some(parent) = made.parent().filter(|p| !p.as_os_str().is_empty()) {
            sync(parent)?;
        }
    }
    Ok(())
}

fn sync(path: &Path) -> Result<(), StoreError> {
    File::open(path).and_then(|f| f.sync_all()).map_err(StoreError::unwritable(path))
}

/// Syncs the directory entries that a first open has created. fsync(2) of a file does not sync its directory.
pub(super) fn sync_created(dir: &Path) -> Result<(), StoreError> {
    sync(&db(dir).join("conf"))?;
    sync(&db(dir).join("blobs"))?;
    sync(&db(dir))?;
    sync(dir)
}

/// How long a start waits for another vipd to leave the directory. A script may send SIGTERM and start vipd again
/// without waiting for the first process to exit. That process exits within about 100 ms, unless it owns the VIP and
/// hands over first.
const PREDECESSOR_WAIT: Duration = Duration::from_secs(1);

/// Locks the directory for this process, until the file is dropped (flock(2)).
pub(super) fn lock(dir: &Path, member: &Name) -> Result<File, StoreError> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let mut file = options.open(dir.join("lock")).map_err(StoreError::unwritable(dir))?;
    let begun = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => break,
            Err(TryLockError::WouldBlock) if begun.elapsed() < PREDECESSOR_WAIT => {
                sleep(Duration::from_millis(10))
            }
            Err(TryLockError::WouldBlock) => {
                return Err(StoreError::Held { path: dir.to_owned(), holder: holder(&file) });
            }
            Err(TryLockError::Error(source)) => return Err(StoreError::unwritable(dir)(source)),
        }
    }
    let wrote = file
        .set_len(0)
        .and_then(|()| file.write_all(format!("pid {} of {member}\n", std::process::id()).as_bytes()));
    wrote.map_err(StoreError::unwritable(dir))?;
    Ok(file)
}

/// Removes the file that sled leaves behind if the disk is full while it opens. The next open would read that file as
/// its newest snapshot and call the data damaged (sled 0.34, `snapshot.rs`). The snapshot before it is still there.
pub(super) fn remove_unfinished_snapshots(dir: &Path) -> std::io::Result<()> {
    // A new directory has no `db` yet. sled reports any other error.
    let Ok(entries) = std::fs::read_dir(db(dir)) else { return Ok(()) };
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "generating") {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// A file with this name says that the data beside it is abandoned.
const ABANDONED: &str = "abandoned";

/// Where abandoned data is kept, in case somebody wants to look at it. Only the newest is kept.
const ASIDE: &str = "set-aside";

/// Abandons the data in `dir`. The next open moves it, because a directory is never moved while it is open.
pub(super) fn abandon(dir: &Path) -> Result<(), StoreError> {
    let made = File::create(dir.join(ABANDONED)).and_then(|file| file.sync_all());
    made.map_err(StoreError::unwritable(dir))?;
    sync(dir)
}

/// Moves abandoned data aside, so that this start begins a new incarnation. If a crash interrupts the move, the marker
/// file remains, and the next open continues.
pub(super) fn set_aside_if_abandoned(dir: &Path) -> Result<(), StoreError> {
    let abandoned = dir.join(ABANDONED);
    if !abandoned.exists() {
        return Ok(());
    }
    let aside = dir.join(ASIDE);
    let moved = || {
        if db(dir).exists() {
            match std::fs::remove_dir_all(&aside) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => {}
            }
            DirBuilder::new().mode(0o700).create(&aside)?;
            std::fs::rename(db(dir), aside.join("db"))?;
        }
        match std::fs::rename(dir.join("mark"), aside.join("mark")) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        File::open(dir)?.sync_all()?;
        std::fs::remove_file(&abandoned)
    };
    moved().map_err(StoreError::unwritable(dir))?;
    tracing::warn!(
        "this member starts with an empty log and gets it from the others; its old data is in {}, and may be deleted",
        aside.display()
    );
    sync(dir)
}

fn holder(file: &File) -> String {
    let mut text = String::new();
    // A pid and a name take less than 256 bytes. The holder may be writing them at this moment.
    match file.take(256).read_to_string(&mut text) {
        Ok(n) if n > 0 => text.trim_end().to_owned(),
        Ok(_) | Err(_) => "a process that has not said who it is".to_owned(),
    }
}
