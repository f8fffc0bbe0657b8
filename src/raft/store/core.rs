//! The state of an open data directory, shared by the store, the log readers and the flusher thread.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use vipd_model::Name;

use super::dir;
use super::error::{StoreDamage, StoreError};
use super::flush::FatalErrorHandler;
use super::head::{DecodedStoreHead, FORMAT_VERSION, StoreHead};
use super::mark::{SaveMarkContents, SaveMarkFile};
use super::space;
use super::verify;
use crate::types::Vote;

/// The key of the head record in the `meta` tree.
pub(super) const HEAD_KEY: &[u8] = b"head";
/// The key in the `meta` tree that holds the last known commit position.
pub(super) const COMMITTED_KEY: &[u8] = b"committed";
/// sled's file grows and shrinks by segments of this size.
pub(super) const SEGMENT_BYTES: usize = 64 * 1024;

pub(super) struct StoreCore {
    pub dir: PathBuf,
    /// True if the store was newly created rather than loaded from existing data.
    pub is_fresh: bool,
    pub has_dropped_log: bool,
    pub db: sled::Db,
    pub meta: sled::Tree,
    pub log: sled::Tree,
    pub blobs: sled::Tree,
    head: Mutex<StoreHead>,
    founding_record: Mutex<Option<Vec<u8>>>,
    generation: AtomicU64,
    lease_saved_ms: AtomicU64,
    /// The highest value of `StoreHead::change_count` that is known to be durable.
    saved_changes: AtomicU64,
    /// The first failure. Nothing is saved after it.
    first_failure: OnceLock<String>,
    on_fatal: FatalErrorHandler,
    // Declared last, so that the lock is released after sled's files are closed.
    _lock: File,
}

impl StoreCore {
    /// Opens or creates `dir`, and checks everything in it.
    pub(super) fn open(
        dir: &Path,
        cluster: &Name,
        member: &Name,
        on_fatal: FatalErrorHandler,
    ) -> Result<(Self, SaveMarkFile), StoreError> {
        dir::prepare(dir)?;
        let lock = dir::lock(dir, member)?;
        // The lock shows that no other vipd is saving a file here.
        vipd_config::file::remove_temporary_files(dir);
        dir::set_aside_if_abandoned(dir)?;
        dir::remove_unfinished_snapshots(dir).map_err(StoreError::unwritable(dir))?;
        space::prepare_open(dir);
        let (mark, found) = SaveMarkFile::open(dir).map_err(StoreError::unwritable(dir))?;
        if let SaveMarkContents::NewerFormat(found) = found {
            return Err(StoreError::NewerFormat { path: dir.to_owned(), found, known: FORMAT_VERSION });
        }
        if found == SaveMarkContents::Empty {
            dir::remove_unfinished_database(dir).map_err(StoreError::unwritable(dir))?;
        }
        // Catch panics, because sled panics when it opens a database with certain kinds of corruption.
        let load = || Self::load(dir, cluster, member, on_fatal, lock, mark, found);
        catch_unwind(AssertUnwindSafe(load)).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Err(StoreError::unreadable(dir, text.unwrap_or_default()))
        })
    }

    fn load(
        dir: &Path,
        cluster: &Name,
        member: &Name,
        on_fatal: FatalErrorHandler,
        lock: File,
        mut mark: SaveMarkFile,
        found: SaveMarkContents,
    ) -> Result<(Self, SaveMarkFile), StoreError> {
        let db = open_sled(dir)?;
        let damaged = |e| StoreError::damaged(dir)(StoreDamage::Database(e));
        let meta = db.open_tree("meta").map_err(damaged)?;
        let log = db.open_tree("log").map_err(damaged)?;
        let blobs = db.open_tree("blobs").map_err(damaged)?;
        let stored = match meta.get(HEAD_KEY).map_err(damaged)? {
            None => None,
            Some(bytes) => match StoreHead::decode(&bytes).map_err(StoreError::damaged(dir))? {
                DecodedStoreHead::Head(head) => Some(*head),
                DecodedStoreHead::NewerFormat(found) => {
                    let path = dir.to_owned();
                    return Err(StoreError::NewerFormat { path, found, known: FORMAT_VERSION });
                }
            },
        };
        verify::against_mark(stored.as_ref(), found).map_err(StoreError::damaged(dir))?;
        let is_fresh = stored.is_none();
        let head = match stored {
            Some(head) => {
                verify::identity(&head, dir, cluster, member)?;
                head
            }
            None => {
                let head = StoreHead::new(cluster.to_string(), member.to_string(), random_id()?);
                mark.reset(head.incarnation).map_err(StoreError::unwritable(dir))?;
                head
            }
        };
        let blob_generations = [head.snapshot, head.founding_record];
        let generation = blob_generations.iter().flatten().map(|b| b.generation).max();
        let core = Self {
            dir: dir.to_owned(),
            is_fresh,
            has_dropped_log: dir.join(dir::DIVERGED_MARKER).exists(),
            db,
            meta,
            log,
            blobs,
            generation: AtomicU64::new(generation.map_or(0, |g| g + 1)),
            lease_saved_ms: AtomicU64::new(head.longest_lease_ms),
            saved_changes: AtomicU64::new(0),
            head: Mutex::new(head),
            founding_record: Mutex::new(None),
            first_failure: OnceLock::new(),
            on_fatal,
            _lock: lock,
        };
        if core.has_dropped_log {
            core.drop_log()?;
        }
        verify::contents(&core)?;
        if is_fresh {
            core.update_head(|_| Ok(()))?;
        }
        Ok((core, mark))
    }

    /// Removes the head's references to the log and the blobs. [`verify::contents`] then removes their data.
    fn drop_log(&self) -> Result<(), StoreError> {
        self.check_write(self.meta.remove(COMMITTED_KEY))?;
        self.update_head(|head| {
            let empty = StoreHead::new(head.cluster.clone(), head.member.clone(), head.incarnation);
            let StoreHead { cluster_id, longest_lease_ms, vote, change_count, .. } = *head;
            let vote = vote.map(|vote| Vote { committed: false, ..vote });
            *head = StoreHead { cluster_id, longest_lease_ms, vote, change_count, ..empty };
            Ok(())
        })
    }

    /// Returns a copy of the current head.
    pub(super) fn head(&self) -> StoreHead {
        self.head.lock().clone()
    }

    /// Updates the head by calling the closure `change`. Anything that the closure writes to sled is logged before the
    /// new head. So if the new head survives a crash, those writes survive too.
    pub(super) fn update_head<T>(
        &self,
        change: impl FnOnce(&mut StoreHead) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.check_not_failed()?;
        let mut head = self.head.lock();
        let mut next = head.clone();
        let out = change(&mut next)?;
        next.change_count = next.change_count.saturating_add(1);
        self.check_write(self.meta.insert(HEAD_KEY, next.encode()))?;
        *head = next;
        Ok(out)
    }

    /// Checks the result of a write to sled. An error permanently marks the store as failed.
    pub(super) fn check_write<T>(&self, outcome: Result<T, sled::Error>) -> Result<T, StoreError> {
        outcome.map_err(|error| {
            let error = StoreError::Sled(error);
            self.fail(&error);
            error
        })
    }

    /// Returns an error if an earlier write or save has failed.
    pub(super) fn check_not_failed(&self) -> Result<(), StoreError> {
        match self.first_failure.get() {
            None => Ok(()),
            Some(first) => Err(StoreError::Failed { first: first.clone() }),
        }
    }

    /// Marks the store as failed, so that nothing more is saved. The first call reports the error to `on_fatal`.
    pub(super) fn fail(&self, error: &StoreError) {
        let first = error.to_string();
        if self.first_failure.set(first.clone()).is_ok() {
            (self.on_fatal)(&format!("{}: {first}", self.dir.display()));
        }
    }

    pub(super) fn damaged(&self, damage: StoreDamage) -> StoreError {
        StoreError::Damaged { path: self.dir.clone(), damage }
    }

    /// Returns a new blob generation number. Numbers are not reused while the directory is open.
    pub(super) fn next_generation(&self) -> u64 {
        self.generation.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn founding_record(&self) -> Option<Vec<u8>> {
        self.founding_record.lock().clone()
    }

    pub(super) fn set_founding_record(&self, bytes: Option<Vec<u8>>) {
        *self.founding_record.lock() = bytes;
    }

    /// Returns the highest value of `StoreHead::change_count` that is known to be durable.
    pub(super) fn saved_changes(&self) -> u64 {
        self.saved_changes.load(Ordering::Acquire)
    }

    pub(super) fn raise_saved_changes(&self, change: u64) {
        self.saved_changes.fetch_max(change, Ordering::AcqRel);
    }

    pub(super) fn lease_saved_ms(&self) -> u64 {
        self.lease_saved_ms.load(Ordering::Acquire)
    }

    /// Records that `ms` has been durably stored as the longest lease duration.
    pub(super) fn note_lease_saved(&self, ms: u64) {
        self.lease_saved_ms.fetch_max(ms, Ordering::AcqRel);
    }
}

/// Opens sled with periodic flushing disabled, so only [`save`](super::flush::Saver::save) makes data durable. The
/// cache is large enough for all of a cluster's data.
fn open_sled(dir: &Path) -> Result<sled::Db, StoreError> {
    let config = sled::Config::new()
        .path(dir::db_dir(dir))
        .flush_every_ms(None)
        .mode(sled::Mode::LowSpace)
        .segment_size(SEGMENT_BYTES)
        .use_compression(false)
        .cache_capacity(4 * 1024 * 1024);
    // Retry for up to two seconds if sled's own file lock is still held. That can happen even though we hold the
    // directory lock: after a database is closed, sled keeps its lock until its background threads notice the close.
    let mut opened = config.open();
    for _ in 0..400 {
        if !matches!(&opened, Err(sled::Error::Io(e)) if e.to_string().contains("acquire lock")) {
            break;
        }
        std::thread::sleep(std::time::Duration::from_millis(5));
        opened = config.open();
    }
    opened.map_err(|error| match error {
        sled::Error::Io(source) if source.kind() != std::io::ErrorKind::UnexpectedEof => {
            StoreError::unwritable(dir)(source)
        }
        sled::Error::Io(_)
        | sled::Error::CollectionNotFound(_)
        | sled::Error::Unsupported(_)
        | sled::Error::ReportableBug(_)
        | sled::Error::Corruption { .. } => StoreError::damaged(dir)(StoreDamage::Database(error)),
    })
}

/// Returns a random non-zero id. Zero means "no node" in openraft's tests and messages.
fn random_id() -> Result<u64, StoreError> {
    loop {
        let id = getrandom::u64().map_err(StoreError::Random)?;
        if id != 0 {
            return Ok(id);
        }
    }
}
