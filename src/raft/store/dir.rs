//! The files in the data directory.

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use vipd_model::Name;

use super::error::StoreError;

/// sled's directory.
pub(super) fn db_dir(dir: &Path) -> PathBuf {
    dir.join("db")
}

/// sled's main data file. sled would put large values in separate files, but vipd splits them up (`cells.rs`), so this
/// file holds all values.
pub(super) fn db_file(dir: &Path) -> PathBuf {
    db_dir(dir).join("db")
}

/// The file that reserves disk space for the store (`space.rs`).
pub(super) fn reserve_file(dir: &Path) -> PathBuf {
    dir.join("reserve")
}

/// Creates `dir` with mode 0700 if it does not exist. Every new directory is synced to disk before this returns.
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

/// Syncs the directory entries of a newly created store. Calling fsync(2) on a file does not sync its directory entry.
pub(super) fn sync_created(dir: &Path) -> Result<(), StoreError> {
    sync(&db_dir(dir).join("conf"))?;
    sync(&db_dir(dir).join("blobs"))?;
    sync(&db_dir(dir))?;
    sync(dir)
}

/// How long to wait at startup for another vipd to release the directory lock. A script may send SIGTERM and start vipd
/// again without waiting for the first process to exit. That process exits within about 100 ms, unless it owns the VIP
/// and hands over first.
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
                return Err(StoreError::Locked { path: dir.to_owned(), holder: read_lock_holder(&file) });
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

/// Removes the partial snapshot file that sled leaves behind if the disk is full at startup. Otherwise sled would load
/// that file as its newest snapshot and report corruption (sled 0.34, `snapshot.rs`). Removing it is safe, because the
/// previous snapshot still exists.
pub(super) fn remove_unfinished_snapshots(dir: &Path) -> std::io::Result<()> {
    // Ignore errors. `db` does not exist yet in a new directory, and sled will report any other problem when it opens.
    let Ok(entries) = std::fs::read_dir(db_dir(dir)) else { return Ok(()) };
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "generating") {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// The name of the file that marks the data in its directory as abandoned.
pub(super) const ABANDONED_MARKER: &str = "abandoned";

/// The name of the file that marks the log in its directory as one that the cluster has overwritten.
pub(super) const DIVERGED_MARKER: &str = "diverged";

/// The name of the file that keeps the ledger of the log that was dropped last.
pub(super) const DROPPED_LEDGER: &str = "dropped-ledger.json";

/// The subdirectory where abandoned data is kept for inspection. It holds only the most recently abandoned data.
const SET_ASIDE_DIR: &str = "set-aside";

/// Creates the marker file `name`. The data is still in use, so the marker takes effect when the store is next opened.
pub(super) fn create_marker(dir: &Path, name: &str) -> Result<(), StoreError> {
    let made = File::create(dir.join(name)).and_then(|file| file.sync_all());
    made.map_err(StoreError::unwritable(dir))?;
    sync(dir)
}

pub(super) fn remove_marker(dir: &Path, name: &str) -> Result<(), StoreError> {
    match std::fs::remove_file(dir.join(name)) {
        Ok(()) => sync(dir),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(StoreError::unwritable(dir)(error)),
    }
}

/// Removes what a first start has left if it was killed before sled had created its data file. sled would refuse half a
/// `conf`. The caller has checked that nothing was ever saved.
pub(super) fn remove_unfinished_database(dir: &Path) -> std::io::Result<()> {
    if db_dir(dir).try_exists()? && !db_file(dir).try_exists()? {
        std::fs::remove_dir_all(db_dir(dir))
    } else {
        Ok(())
    }
}

/// Moves abandoned data aside, so that this member starts as a new incarnation. If a crash interrupts the move, the
/// marker file remains, and the move is completed at the next startup.
pub(super) fn set_aside_if_abandoned(dir: &Path) -> Result<(), StoreError> {
    let abandoned = dir.join(ABANDONED_MARKER);
    if !abandoned.exists() {
        return Ok(());
    }
    let aside = dir.join(SET_ASIDE_DIR);
    move_aside(dir, &aside, &abandoned).map_err(StoreError::unwritable(dir))?;
    tracing::warn!(
        "this member starts with an empty log and gets it from the others; its old data is in {}, and may be deleted",
        aside.display()
    );
    sync(dir)
}

fn move_aside(dir: &Path, aside: &Path, abandoned: &Path) -> std::io::Result<()> {
    if db_dir(dir).exists() {
        match std::fs::remove_dir_all(aside) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        DirBuilder::new().mode(0o700).create(aside)?;
        std::fs::rename(db_dir(dir), aside.join("db"))?;
    }
    match std::fs::rename(dir.join("mark"), aside.join("mark")) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    File::open(dir)?.sync_all()?;
    std::fs::remove_file(abandoned)
}

fn read_lock_holder(file: &File) -> String {
    let mut text = String::new();
    // A pid and a name take less than 256 bytes. The file may be empty if the lock holder has not written them yet.
    match file.take(256).read_to_string(&mut text) {
        Ok(n) if n > 0 => text.trim_end().to_owned(),
        Ok(_) | Err(_) => "a process that has not said who it is".to_owned(),
    }
}
