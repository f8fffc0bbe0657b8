//! Reserves disk space for the store, so that a full disk does not prevent a failover.
//!
//! sled cannot continue after a failed write, and the program that filled the disk would immediately consume any space
//! that we free. So the blocks that sled will write next are allocated to its file in advance (fallocate(2) with
//! `FALLOC_FL_KEEP_SIZE`, which sled does not notice). These blocks are lost whenever sled shortens its file. If the
//! disk is then full, the store shrinks the file `reserve` by one segment at a time to make room for new blocks.
//!
//! Allocation errors are ignored. If the file system does not support preallocation, the store still works as long as
//! the disk has room.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;

use super::core::SEGMENT_BYTES;
use super::dir;

/// Space is allocated and released one sled segment at a time.
const STEP_BYTES: u64 = SEGMENT_BYTES as u64;

/// The space that a save needs past the end of sled's file. It is enough for a snapshot of a full ledger.
const NEEDED_BYTES: u64 = 4 * STEP_BYTES;

/// The space that is preallocated past the end of sled's file while the disk has room.
const AHEAD_BYTES: u64 = 16 * STEP_BYTES;

const RESERVE_BYTES: u64 = 16 * STEP_BYTES;

pub(super) struct DiskSpaceReserve {
    /// sled's file.
    db: File,
    /// The reserve file; `None` if the disk was too full to create it.
    reserve: Option<File>,
}

impl DiskSpaceReserve {
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let db = OpenOptions::new().write(true).open(dir::db_file(dir))?;
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        Ok(Self { db, reserve: options.open(dir::reserve_file(dir)).ok() })
    }

    /// Returns the free space on the file system that is available to vipd's user, in bytes.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        free_bytes(&self.db)
    }

    /// Preallocates the space for the next save. If the disk is full, shrinks the reserve file to make room.
    pub(super) fn prepare_save(&self) {
        let Some(end) = self.missing_up_to(NEEDED_BYTES) else { return };
        // Allocate one segment at a time, so that any space released from the reserve goes to sled's file immediately.
        // Segments that are already allocated use no additional space.
        for start in (0..end).step_by(SEGMENT_BYTES) {
            while matches!(self.allocate(start, STEP_BYTES), Err(Errno::NOSPC | Errno::DQUOT)) {
                if !self.reserve.as_ref().is_some_and(release_step) {
                    return;
                }
            }
        }
    }

    /// Refills the reserve and preallocates `AHEAD_BYTES` past the end of sled's file, as far as free space allows.
    pub(super) fn replenish(&self) {
        if let Some(reserve) = &self.reserve {
            let length = reserve.metadata().map_or(RESERVE_BYTES, |metadata| metadata.len());
            for start in (length..RESERVE_BYTES).step_by(SEGMENT_BYTES) {
                if fallocate(reserve, FallocateFlags::empty(), start, STEP_BYTES).is_err() {
                    return;
                }
            }
        }
        if let Some(end) = self.missing_up_to(AHEAD_BYTES) {
            // Ignore a failure, because the next call tries again.
            let _ = self.allocate(0, end);
        }
    }

    /// Returns the offset up to which sled's file should be preallocated, which is `ahead` bytes past its last segment.
    /// Returns `None` if that space is already allocated.
    fn missing_up_to(&self, ahead: u64) -> Option<u64> {
        let metadata = self.db.metadata().ok()?;
        let end = metadata.len().next_multiple_of(STEP_BYTES) + ahead;
        // stat(2) counts in blocks of 512 bytes.
        (metadata.blocks() * 512 < end).then_some(end)
    }

    fn allocate(&self, start: u64, bytes: u64) -> Result<(), Errno> {
        fallocate(&self.db, FallocateFlags::KEEP_SIZE, start, bytes)
    }
}

/// Shrinks the reserve by one segment if the disk is full, because sled writes a small file when it opens. If another
/// program takes the freed space first, startup waits until the disk has room.
pub(super) fn prepare_open(dir: &Path) {
    let Ok(reserve) = OpenOptions::new().write(true).open(dir::reserve_file(dir)) else { return };
    if free_bytes(&reserve).is_some_and(|free| free < STEP_BYTES) {
        release_step(&reserve);
    }
}

/// Shrinks the reserve file by one segment. Returns true if any space was released.
fn release_step(reserve: &File) -> bool {
    let length = reserve.metadata().map_or(0, |metadata| metadata.len());
    length > 0 && reserve.set_len(length.saturating_sub(STEP_BYTES)).is_ok()
}

fn free_bytes(file: &File) -> Option<u64> {
    // Treat the free space as unknown if the file system has no fixed size. ramfs, for example, reports zero blocks.
    let stats = fstatvfs(file).ok().filter(|stats| stats.f_blocks > 0)?;
    Some(stats.f_bavail.saturating_mul(stats.f_frsize))
}
