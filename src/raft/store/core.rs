//! The state of an open data directory, shared by the store, the log readers and the flusher thread.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use vipd_model::Name;

use super::dir;
use super::error::{Damage, StoreError};
use super::flush::OnFatal;
use super::head::{FORMAT, Head, Stored};
use super::mark::{Found, Mark};
use super::space;
use super::verify;
use crate::types::Vote;

/// The key of the head record in the `meta` tree.
pub(super) const HEAD: &[u8] = b"head";
/// The key in the `meta` tree that holds the last known commit position.
pub(super) const COMMITTED: &[u8] = b"committed";
/// sled's file grows and shrinks by segments of this size.
pub(super) const SEGMENT_BYTES: usize = 64 * 1024;

pub(super) struct Core {
    pub dir: PathBuf,
    /// True if the store was newly created rather than loaded from existing data.
    pub fresh: bool,
    pub has_dropped_log: bool,
    pub db: sled::Db,
    pub meta: sled::Tree,
    pub log: sled::Tree,
    pub blobs: sled::Tree,
    head: Mutex<Head>,
    forming: Mutex<Option<Vec<u8>>>,
    generation: AtomicU64,
    lease_saved_ms: AtomicU64,
    /// The highest value of `Head::change` that is known to be durable.
    saved: AtomicU64,
    /// The first failure. Nothing is saved after it.
    failed: OnceLock<String>,
    on_fatal: OnFatal,
    // Declared last, so that the lock is released after sled's files are closed.
    _lock: File,
}

impl Core {
    /// Opens or creates `dir`, and checks everything in it.
    pub(super) fn open(
        dir: &Path,
        cluster: &Name,
        member: &Name,
        on_fatal: OnFatal,
    ) -> Result<(Self, Mark), StoreError> {
        dir::prepare(dir)?;
        let lock = dir::lock(dir, member)?;
        // The lock shows that no other vipd is saving a file here.
        vipd_config::file::remove_temporary_files(dir);
        dir::set_aside_if_abandoned(dir)?;
        dir::remove_unfinished_snapshots(dir).map_err(StoreError::unwritable(dir))?;
        space::prepare_open(dir);
        let (mark, found) = Mark::open(dir).map_err(StoreError::unwritable(dir))?;
        if let Found::Newer(found) = found {
            return Err(StoreError::NewerFormat { path: dir.to_owned(), found, known: FORMAT });
        }
        if found == Found::Nothing {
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
        on_fatal: OnFatal,
        lock: File,
        mut mark: Mark,
        found: Found,
    ) -> Result<(Self, Mark), StoreError> {
        let db = open_sled(dir)?;
        let damaged = |e| StoreError::damaged(dir)(Damage::Database(e));
        let meta = db.open_tree("meta").map_err(damaged)?;
        let log = db.open_tree("log").map_err(damaged)?;
        let blobs = db.open_tree("blobs").map_err(damaged)?;
        let stored = match meta.get(HEAD).map_err(damaged)? {
            None => None,
            Some(bytes) => match Head::decode(&bytes).map_err(StoreError::damaged(dir))? {
                Stored::Head(head) => Some(*head),
                Stored::Newer(found) => {
                    let path = dir.to_owned();
                    return Err(StoreError::NewerFormat { path, found, known: FORMAT });
                }
            },
        };
        verify::against_mark(stored.as_ref(), found).map_err(StoreError::damaged(dir))?;
        let fresh = stored.is_none();
        let head = match stored {
            Some(head) => {
                verify::identity(&head, dir, cluster, member)?;
                head
            }
            None => {
                let head = Head::new(cluster.to_string(), member.to_string(), random_id()?);
                mark.reset(head.incarnation).map_err(StoreError::unwritable(dir))?;
                head
            }
        };
        let blob_generations = [head.snapshot, head.forming];
        let generation = blob_generations.iter().flatten().map(|b| b.generation).max();
        let core = Self {
            dir: dir.to_owned(),
            fresh,
            has_dropped_log: dir.join(dir::DIVERGED).exists(),
            db,
            meta,
            log,
            blobs,
            generation: AtomicU64::new(generation.map_or(0, |g| g + 1)),
            lease_saved_ms: AtomicU64::new(head.longest_lease_ms),
            saved: AtomicU64::new(0),
            head: Mutex::new(head),
            forming: Mutex::new(None),
            failed: OnceLock::new(),
            on_fatal,
            _lock: lock,
        };
        if core.has_dropped_log {
            core.drop_log()?;
        }
        verify::contents(&core)?;
        if fresh {
            core.update(|_| Ok(()))?;
        }
        Ok((core, mark))
    }

    /// Removes the head's references to the log and the blobs. [`verify::contents`] then removes their data.
    fn drop_log(&self) -> Result<(), StoreError> {
        self.write(self.meta.remove(COMMITTED))?;
        self.update(|head| {
            let empty = Head::new(head.cluster.clone(), head.member.clone(), head.incarnation);
            let Head { group, longest_lease_ms, vote, change, .. } = *head;
            let vote = vote.map(|vote| Vote { committed: false, ..vote });
            *head = Head { group, longest_lease_ms, vote, change, ..empty };
            Ok(())
        })
    }

    /// Returns a copy of the current head.
    pub(super) fn head(&self) -> Head {
        self.head.lock().clone()
    }

    /// Updates the head by calling the closure `change`. Anything that the closure writes to sled is logged before the
    /// new head. So if the new head survives a crash, those writes survive too.
    pub(super) fn update<T>(
        &self,
        change: impl FnOnce(&mut Head) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.alive()?;
        let mut head = self.head.lock();
        let mut next = head.clone();
        let out = change(&mut next)?;
        next.change = next.change.saturating_add(1);
        self.write(self.meta.insert(HEAD, next.encode()))?;
        *head = next;
        Ok(out)
    }

    /// Checks the result of a write to sled. An error permanently marks the store as failed.
    pub(super) fn write<T>(&self, outcome: Result<T, sled::Error>) -> Result<T, StoreError> {
        outcome.map_err(|error| {
            let error = StoreError::Sled(error);
            self.fail(&error);
            error
        })
    }

    /// Returns an error if an earlier write or save has failed.
    pub(super) fn alive(&self) -> Result<(), StoreError> {
        match self.failed.get() {
            None => Ok(()),
            Some(first) => Err(StoreError::Failed { first: first.clone() }),
        }
    }

    /// Marks the store as failed, so that nothing more is saved. The first call reports the error to `on_fatal`.
    pub(super) fn fail(&self, error: &StoreError) {
        let first = error.to_string();
        if self.failed.set(first.clone()).is_ok() {
            (self.on_fatal)(&format!("{}: {first}", self.dir.display()));
        }
    }

    pub(super) fn damaged(&self, damage: Damage) -> StoreError {
        StoreError::Damaged { path: self.dir.clone(), damage }
    }

    /// Returns a new blob generation number. Numbers are not reused while the directory is open.
    pub(super) fn next_generation(&self) -> u64 {
        self.generation.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn forming(&self) -> Option<Vec<u8>> {
        self.forming.lock().clone()
    }

    pub(super) fn set_forming(&self, bytes: Option<Vec<u8>>) {
        *self.forming.lock() = bytes;
    }

    /// Returns the highest value of `Head::change` that is known to be durable.
    pub(super) fn saved(&self) -> u64 {
        self.saved.load(Ordering::Acquire)
    }

    pub(super) fn set_saved(&self, change: u64) {
        self.saved.fetch_max(change, Ordering::AcqRel);
    }

    pub(super) fn lease_saved_ms(&self) -> u64 {
        self.lease_saved_ms.load(Ordering::Acquire)
    }

    /// Records that `ms` has been durably stored as the longest lease duration.
    pub(super) fn lease_saved(&self, ms: u64) {
        self.lease_saved_ms.fetch_max(ms, Ordering::AcqRel);
    }
}

/// Opens sled with periodic flushing disabled, so only [`save`](super::flush::Saver::save) makes data durable. The
/// cache is large enough for all of a cluster's data.
fn open_sled(dir: &Path) -> Result<sled::Db, StoreError> {
    let config = sled::Config::new()
        .path(dir::db(dir))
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
        | sled::Error::Corruption { .. } => StoreError::damaged(dir)(Damage::Database(error)),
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
