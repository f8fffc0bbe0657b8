//! Makes changes durable in batches, on a dedicated thread.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot};

use crate::types::TypeConfig;
use vipd_runtime::fault;

use super::core::StoreCore;
use super::error::StoreError;
use super::mark::SaveMarkFile;
use super::space::DiskSpaceReserve;
use super::stable::DiskProbeResult;

/// Called once, with the cause, when something could not be saved. It should terminate the process.
pub type FatalErrorHandler = Arc<dyn Fn(&str) + Send + Sync>;

/// Syncs sled's file to disk. The real implementation calls fdatasync(2), and tests substitute a failing or slow one.
pub trait DiskSync: Send {
    /// On success, everything that was written to the file survives a power failure.
    fn sync(&self) -> io::Result<()>;
}

impl DiskSync for File {
    /// Calls fdatasync(2). sled's own flush only calls sync_file_range(2), which neither persists the file's new length
    /// nor flushes the drive's cache.
    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

/// The capacity of the job queue. openraft submits only one vote or truncation at a time, and has few appends in
/// flight. So the queue fills only if the disk has stalled, in which case callers would have to wait anyway.
const QUEUE_CAPACITY: usize = 256;
/// The maximum number of purged keys to remove between two saves. Removing this many takes about a millisecond.
const SWEEP_KEYS: usize = 64;

/// A unit of work for the flusher thread.
pub(super) enum FlushJob {
    Append(UnsavedAppend),
    Save(oneshot::Sender<io::Result<()>>),
    /// Entries were purged, so their cells can be removed.
    Sweep,
    /// Measures the disk's sync time and free space. If the disk has failed, the channel is closed without a result.
    Probe(oneshot::Sender<DiskProbeResult>),
}

/// An append that is not saved yet.
pub(super) struct UnsavedAppend {
    callback: IOFlushed<TypeConfig>,
    /// A clone of `FlushThreadHandle::unsaved`. The append counts as unsaved until this clone is dropped, after `callback` has
    /// run.
    unsaved: Arc<()>,
}

/// The state that the flusher thread needs to make changes durable.
pub(super) struct FlushThreadState {
    core: Arc<StoreCore>,
    disk: Box<dyn DiskSync>,
    mark: SaveMarkFile,
    space: DiskSpaceReserve,
}

impl FlushThreadState {
    pub(super) fn new(
        core: Arc<StoreCore>,
        disk: Box<dyn DiskSync>,
        mark: SaveMarkFile,
        space: DiskSpaceReserve,
    ) -> Self {
        Self { core, disk, mark, space }
    }

    /// Makes all earlier changes durable, and records that in the mark file. A failed save must not be retried: the
    /// kernel drops pages that it could not write, so a second fsync(2) would succeed although the data is lost.
    pub(super) fn save(&mut self) -> Result<(), StoreError> {
        self.core.check_not_failed()?;
        let change = self.core.head().change_count;
        let saved = self.try_save(change);
        if let Err(error) = &saved {
            self.core.fail(error);
        }
        saved
    }

    fn try_save(&mut self, change: u64) -> Result<(), StoreError> {
        fault!("store.save", error(e) => return Err(StoreError::Disk(e)));
        self.space.prepare_save();
        self.mark.begin_save(change).map_err(StoreError::Disk)?;
        self.core.db.flush()?;
        fault!("store.fsync.before", error(e) => return Err(StoreError::Disk(e)));
        self.disk.sync().map_err(StoreError::Disk)?;
        fault!("store.fsync.after", error(e) => return Err(StoreError::Disk(e)));
        self.mark.finish_save(change).map_err(StoreError::Disk)?;
        self.core.raise_saved_changes(change);
        Ok(())
    }

    /// Probes the disk by timing a small synced write. A failure is fatal, just like a failed save. A full disk is
    /// tolerated, because on a copy-on-write file system even an overwrite needs free space.
    fn probe(&mut self) -> Option<DiskProbeResult> {
        self.core.check_not_failed().ok()?;
        self.space.replenish();
        let begun = Instant::now();
        match self.try_probe() {
            Err(error) if !error.is_disk_full() => {
                self.core.fail(&error);
                None
            }
            Ok(()) | Err(_) => {
                Some(DiskProbeResult { sync_time: begun.elapsed(), free_bytes: self.space.free_bytes() })
            }
        }
    }

    fn try_probe(&mut self) -> Result<(), StoreError> {
        fault!("store.probe", error(e) => return Err(StoreError::Disk(e)));
        self.mark.rewrite().map_err(StoreError::Disk)
    }

    fn run(mut self, mut queue: mpsc::Receiver<FlushJob>) {
        let mut jobs = Vec::with_capacity(QUEUE_CAPACITY);
        let mut sweeping = false;
        loop {
            if sweeping {
                while jobs.len() < QUEUE_CAPACITY
                    && let Ok(job) = queue.try_recv()
                {
                    jobs.push(job);
                }
                sweeping = !queue.is_closed();
            } else if queue.blocking_recv_many(&mut jobs, QUEUE_CAPACITY) == 0 {
                return;
            }
            sweeping |= jobs.iter().any(|job| matches!(job, FlushJob::Sweep));
            if jobs.iter().any(FlushJob::needs_save) {
                let saved = self.save();
                for job in jobs.extract_if(.., |job| job.needs_save()) {
                    job.complete(&saved);
                }
            }
            for job in jobs.drain(..) {
                if let FlushJob::Probe(waiter) = job
                    && let Some(probe) = self.probe()
                {
                    // Sending fails only if the caller has stopped waiting, so ignore the error.
                    let _ = waiter.send(probe);
                }
            }
            sweeping = sweeping && self.core.sweep_purged(SWEEP_KEYS);
        }
    }
}

impl FlushJob {
    fn needs_save(&self) -> bool {
        matches!(self, FlushJob::Append(_) | FlushJob::Save(_))
    }

    fn complete(self, saved: &Result<(), StoreError>) {
        let outcome = match saved {
            Ok(()) => Ok(()),
            Err(error) => Err(io::Error::other(StoreError::Failed { first: error.to_string() })),
        };
        match self {
            FlushJob::Append(UnsavedAppend { callback, unsaved }) => {
                callback.io_completed(outcome);
                drop(unsaved);
            }
            // Sending fails only if the caller has stopped waiting, so ignore the error.
            FlushJob::Save(waiter) => drop(waiter.send(outcome)),
            FlushJob::Sweep | FlushJob::Probe(_) => {}
        }
    }
}

/// A handle to the flusher thread. Dropping it blocks until the thread has finished all queued jobs.
pub(super) struct FlushThreadHandle {
    queue: Option<mpsc::Sender<FlushJob>>,
    thread: Option<JoinHandle<()>>,
    /// Counts the unsaved appends: each holds a clone of this `Arc`.
    unsaved: Arc<()>,
    /// Counts the callers that are waiting in [`saved`](Self::saved): each holds a clone of this `Arc`.
    waiting: Arc<()>,
}

impl FlushThreadHandle {
    pub(super) fn start(saver: FlushThreadState) -> Result<Self, StoreError> {
        let (queue, jobs) = mpsc::channel(QUEUE_CAPACITY);
        let thread = std::thread::Builder::new().name("store-flush".to_owned());
        let thread = thread.spawn(move || saver.run(jobs)).map_err(StoreError::Thread)?;
        Ok(Self {
            queue: Some(queue),
            thread: Some(thread),
            unsaved: Arc::default(),
            waiting: Arc::default(),
        })
    }

    /// Submits a job. If the queue is full, this waits without blocking a thread.
    pub(super) async fn submit(&self, job: FlushJob) -> Result<(), StoreError> {
        let gone = || StoreError::Failed { first: "the flusher has ended".to_owned() };
        let queue = self.queue.as_ref().ok_or_else(gone)?;
        queue.send(job).await.map_err(|_| gone())
    }

    /// Queues a save. `callback` is invoked once all changes made so far are durable.
    pub(super) async fn append(&self, callback: IOFlushed<TypeConfig>) -> Result<(), StoreError> {
        self.submit(FlushJob::Append(UnsavedAppend { callback, unsaved: self.unsaved.clone() })).await
    }

    /// Returns true if any append has not yet been reported to openraft as saved.
    pub(super) fn has_unsaved_appends(&self) -> bool {
        Arc::strong_count(&self.unsaved) > 1
    }

    /// Returns true if any caller is waiting for a save to finish.
    pub(super) fn is_saving(&self) -> bool {
        self.has_unsaved_appends() || Arc::strong_count(&self.waiting) > 1
    }

    /// Measures the disk's sync time and free space, once the queued saves have finished. Returns `None` if the disk
    /// has failed.
    pub(super) async fn probe(&self) -> Option<DiskProbeResult> {
        let (tx, rx) = oneshot::channel();
        self.submit(FlushJob::Probe(tx)).await.ok()?;
        rx.await.ok()
    }

    /// Waits until all changes made before this call are durable.
    pub(super) async fn wait_until_saved(&self) -> Result<(), StoreError> {
        let _waiting = Arc::clone(&self.waiting);
        let (tx, rx) = oneshot::channel();
        self.submit(FlushJob::Save(tx)).await?;
        match rx.await {
            Ok(outcome) => outcome.map_err(StoreError::Disk),
            Err(_) => Err(StoreError::Failed { first: "the flusher has ended".to_owned() }),
        }
    }
}

impl Drop for FlushThreadHandle {
    fn drop(&mut self) {
        drop(self.queue.take());
        if let Some(thread) = self.thread.take() {
            // `join` fails only if the thread has panicked. In that case vipd's panic hook has already aborted the
            // process.
            drop(thread.join());
        }
    }
}
