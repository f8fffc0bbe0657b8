//! The durable state of a member: its vote, its log, its snapshot, and its identity.
//!
//! ```text
//!  DIR/lock   held with flock(2) while vipd runs; names the holder
//!  DIR/mark   the change up to which this member has reported its data as saved (`mark.rs`)
//!  DIR/db/    sled: tree `meta`   one record, the head: identity, vote, ends of the log, snapshot
//!                   tree `log`    the entries, each linked to the one before it (`record.rs`)
//!                   tree `blobs`  the snapshot, and the record of the cluster's founding (`blob.rs`)
//!  DIR/revocation-*.pem, DIR/tunnel-secrets   not part of the store; the other members can provide them again
//!  DIR/addresses, DIR/elastic-ips   not part of the store; the addresses that vipd has added to this host
//!  DIR/reserve    no data: disk space that is released when the disk is full (`space.rs`)
//!  DIR/abandoned  the data is of no use any more: the next open moves it to `set-aside` and starts with none
//!  DIR/diverged   the cluster has overwritten this log: the next open drops it, and keeps the identity and the vote
//!  DIR/dropped-ledger.json   the ledger that resulted from that log
//!  DIR/set-aside/ the data that was abandoned last; vipd never reads it
//!
//!  append ──▶ sled (in memory) ──▶ queue ──▶ flusher thread: flush, fdatasync, mark ──▶ callbacks
//! ```
//!
//! New data is written before the head refers to it, and old data is removed only after the head has stopped referring
//! to it. So a crash leaves at worst unreferenced data, which is removed when the store is next opened. The store does
//! not use sled's atomic batches. Applying a batch waits for a flush in progress (sled 0.34, `concurrency_control.rs`),
//! so a slow disk would stop the heartbeats.
//!
//! If a checksum fails, sled silently stops its recovery early or leaves a gap in the data. So vipd itself checks that
//! the data is complete. The head's change counter must be at least the number in the mark file, and the log entries'
//! checksums must form an unbroken chain up to the head. Otherwise the data is refused (FAULTS 14).

mod blob;
mod cells;
mod core;
mod crc;
mod dir;
mod error;
mod flush;
mod head;
mod log;
mod machine;
mod mark;
mod monitor;
mod record;
mod space;
mod stable;
mod verify;

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use vipd_model::Name;

pub use self::error::{StoreDamage, StoreError};
pub use self::flush::{DiskSync, FatalErrorHandler};
pub use self::log::StoreLogReader;
pub use self::machine::{AppliedLedger, LedgerSnapshotBuilder, LedgerStateMachine};
pub use self::monitor::monitor_disk;
pub use self::stable::{DiskProbeResult, DurableMemberState};

use self::core::StoreCore;
use self::flush::{FlushThreadHandle, FlushThreadState};
use self::space::DiskSpaceReserve;

/// A handle to a member's open data directory. Cheap to clone. Dropping the last clone waits for saves in progress, and
/// releases the directory.
#[derive(Clone)]
pub struct RaftStore {
    // Declared first, so that the flusher thread has released its reference to `core` before `core` is dropped.
    flusher: Arc<FlushThreadHandle>,
    core: Arc<StoreCore>,
}

impl RaftStore {
    /// Opens the store in `dir`, creating it if necessary. This call blocks, and its duration grows with the length of
    /// the log.
    ///
    /// `on_fatal` is called once, with the cause, when something could not be saved. It should terminate the process.
    /// Even if the process keeps running, the store acknowledges no further writes (FAULTS 12).
    pub fn open(
        dir: &Path,
        cluster: &Name,
        member: &Name,
        on_fatal: FatalErrorHandler,
    ) -> Result<Self, StoreError> {
        Self::open_with(dir, cluster, member, on_fatal, |file| Box::new(file))
    }

    /// Like [`open`](Self::open), but syncs sled's file with the `DiskSync` that `disk` returns.
    pub fn open_with(
        dir: &Path,
        cluster: &Name,
        member: &Name,
        on_fatal: FatalErrorHandler,
        disk: impl FnOnce(File) -> Box<dyn DiskSync>,
    ) -> Result<Self, StoreError> {
        let (core, mark) = StoreCore::open(dir, cluster, member, on_fatal)?;
        let file = File::open(dir::db_file(dir)).map_err(StoreError::unwritable(dir))?;
        let space = DiskSpaceReserve::open(dir).map_err(StoreError::unwritable(dir))?;
        let core = Arc::new(core);
        let mut saver = FlushThreadState::new(core.clone(), disk(file), mark, space);
        // Sync the data that was just loaded, because from now on it is treated as durable. If the previous process was
        // killed between sled's flush and fdatasync(2), its last data is only in the kernel's cache.
        saver.save()?;
        dir::remove_marker(dir, dir::DIVERGED_MARKER)?;
        if core.is_fresh {
            dir::sync_created(dir)?;
        }
        Ok(Self { flusher: Arc::new(FlushThreadHandle::start(saver)?), core })
    }
}

#[cfg(debug_assertions)]
pub mod fuzz;
#[cfg(test)]
mod tests;
