//! A simulated data directory. It distinguishes written data from saved (synced) data, because a crash may lose
//! whatever is not saved.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::{mpsc, oneshot};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{ClusterId, Incarnation};
use vipd_raft::store::{DiskProbeResult, DurableMemberState, StoreError};
use vipd_raft::types::{LogId, RaftLogEntry, Snapshot, SnapshotMeta, TypeConfig, Vote};
use vipd_runtime as runtime;
use vipd_runtime::simulated::{SimulatedHost, true_now};

/// The contents of a data directory.
#[derive(Clone, Default)]
struct Content {
    incarnation: u64,
    /// The number of changes to the directory.
    changes: u64,
    group: Option<ClusterId>,
    forming: Option<Vec<u8>>,
    longest_lease_ms: u64,
    vote: Option<Vote>,
    log: BTreeMap<u64, Arc<RaftLogEntry>>,
    purged: Option<LogId>,
    last: Option<LogId>,
    snapshot: Option<Arc<(SnapshotMeta, Vec<u8>)>>,
    committed: Option<LogId>,
}

impl Content {
    fn holds(&self, index: u64, term: u64) -> bool {
        let entry = self.log.get(&index).map(|e| e.log_id.leader_id.term);
        self.purged.is_some_and(|id| id.index >= index) || entry == Some(term)
    }
}

/// How the disk behaves.
#[derive(Clone, Copy, Debug)]
pub struct DiskQuality {
    /// The minimum and maximum duration of an fsync, in microseconds.
    pub fsync_us: (u64, u64),
    /// Whether the next fsync fails.
    pub fails: bool,
}

impl Default for DiskQuality {
    fn default() -> Self {
        Self { fsync_us: (100, 1_000), fails: false }
    }
}

/// A lasting fault of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskTrouble {
    /// Each fsync takes this long.
    Slow(Duration),
    /// The disk is full, but saves succeed by using the store's reserve.
    Full,
    /// The reserve is spent too, so each save fails.
    Exhausted,
    /// Saves never return, and the daemon cannot start.
    Hung,
}

/// How often a blocked save checks whether the disk still hangs.
const HUNG_POLL: Duration = Duration::from_millis(500);

struct DiskState {
    written: Content,
    saved: Content,
    /// A backup of the saved contents.
    copy: Option<Content>,
    /// The next open begins with an empty directory.
    is_abandoned: bool,
    /// The next open drops the log.
    has_diverged: bool,
    quality: DiskQuality,
    trouble: Option<DiskTrouble>,
    /// The saves that each trouble has hit.
    troubled_saves: BTreeMap<&'static str, u64>,
    rng: SmallRng,
    dropped_logs: u64,
    installed: u64,
    starts_from_snapshot: u64,
    slow_saves: u64,
    failed_saves: u64,
}

/// One member's disk, which outlives the daemon.
#[derive(Clone)]
pub struct Disk(Arc<Mutex<DiskState>>);

impl DiskState {
    /// Applies and counts a change. Only the commit index bypasses the count, because no other member relies on it.
    fn change<T>(&mut self, change: impl FnOnce(&mut Content) -> T) -> T {
        self.written.changes += 1;
        change(&mut self.written)
    }

    fn wipe(&mut self) {
        (self.written, self.saved) = (Content::default(), Content::default());
    }
}

impl Disk {
    /// Creates an empty disk. It gets its incarnation when it is first opened.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(DiskState {
            written: Content::default(),
            saved: Content::default(),
            copy: None,
            is_abandoned: false,
            has_diverged: false,
            quality: DiskQuality::default(),
            trouble: None,
            troubled_saves: BTreeMap::new(),
            rng: SmallRng::seed_from_u64(seed),
            dropped_logs: 0,
            installed: 0,
            starts_from_snapshot: 0,
            slow_saves: 0,
            failed_saves: 0,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock()
    }

    pub fn set_quality(&self, quality: DiskQuality) {
        self.lock().quality = quality;
    }

    pub fn set_trouble(&self, trouble: Option<DiskTrouble>) {
        self.lock().trouble = trouble;
    }

    /// Whether saves succeed, however slowly.
    pub fn works(&self) -> bool {
        matches!(self.lock().trouble, None | Some(DiskTrouble::Slow(_) | DiskTrouble::Full))
    }

    pub fn hangs(&self) -> bool {
        self.lock().trouble == Some(DiskTrouble::Hung)
    }

    pub fn troubled_saves(&self) -> BTreeMap<&'static str, u64> {
        self.lock().troubled_saves.clone()
    }

    /// Simulates a crash. Unsaved writes are either lost, or survive in the kernel's cache.
    pub fn crash(&self, unsaved: Unsaved) {
        let mut p = self.lock();
        match unsaved {
            Unsaved::Lost => p.written = p.saved.clone(),
            Unsaved::Kept => p.saved = p.written.clone(),
        }
    }

    /// Appends entries to the log, replacing any with the same index.
    pub fn write(&self, entries: impl IntoIterator<Item = RaftLogEntry>) {
        self.lock().change(|content| {
            for entry in entries {
                content.last = Some(entry.log_id);
                content.log.insert(entry.log_id.index, Arc::new(entry));
            }
        });
    }

    /// The entries of the log from `first` to `last`.
    pub fn entries(&self, first: u64, last: u64) -> Vec<RaftLogEntry> {
        let p = self.lock();
        p.written
            .log
            .range(first..)
            .take_while(|(index, _)| **index <= last)
            .map(|(_, e)| RaftLogEntry::clone(e))
            .collect()
    }

    /// Returns true if the entry at `index` of `term` is in the log or covered by a snapshot.
    pub fn holds(&self, index: u64, term: u64) -> bool {
        self.lock().written.holds(index, term)
    }

    /// Like [`Self::holds`], but only for entries that would survive a power failure.
    pub fn has_saved(&self, index: u64, term: u64) -> bool {
        self.lock().saved.holds(index, term)
    }

    /// The term of the saved vote.
    pub fn saved_term(&self) -> u64 {
        self.lock().saved.vote.map_or(0, |vote| vote.leader_id.term)
    }

    /// The number of saves that took longer than the default maximum.
    pub fn slow_saves(&self) -> u64 {
        self.lock().slow_saves
    }

    pub fn failed_saves(&self) -> u64 {
        self.lock().failed_saves
    }

    /// The number of snapshots installed from another member, and of starts from a snapshot.
    pub fn snapshots(&self) -> (u64, u64) {
        let p = self.lock();
        (p.installed, p.starts_from_snapshot)
    }

    pub fn dropped_logs(&self) -> u64 {
        self.lock().dropped_logs
    }

    /// Empties the directory, so that the next open creates a new incarnation.
    pub fn wipe(&self) {
        self.lock().wipe();
    }

    /// Takes a backup of the saved contents.
    pub fn copy(&self) {
        let mut p = self.lock();
        p.copy = Some(p.saved.clone());
    }

    /// Restores the backup if it is an older state of this directory, and returns whether it did.
    pub fn restore_copy(&self) -> bool {
        let mut p = self.lock();
        let Some(copy) = p.copy.take_if(|copy| copy.incarnation != 0) else { return false };
        let is_older = copy.incarnation == p.saved.incarnation && copy.changes < p.saved.changes;
        if is_older {
            (p.written, p.saved) = (copy.clone(), copy);
        }
        is_older
    }

    /// Opens the directory for one life of the daemon. `on_fatal` is called if a save fails.
    pub fn open(&self, host: &SimulatedHost, on_fatal: impl Fn() + Send + Sync + 'static) -> SimStore {
        let fresh = {
            let mut p = self.lock();
            if std::mem::take(&mut p.is_abandoned) {
                p.wipe();
            }
            if std::mem::take(&mut p.has_diverged) {
                let Content { incarnation, changes, group, longest_lease_ms, vote, .. } = p.saved;
                let vote = vote.map(|vote| Vote { committed: false, ..vote });
                p.saved =
                    Content { incarnation, changes, group, longest_lease_ms, vote, ..Content::default() };
                p.written = p.saved.clone();
                p.dropped_logs += 1;
            }
            let fresh = p.saved.incarnation == 0;
            p.starts_from_snapshot += u64::from(p.saved.snapshot.is_some());
            if fresh {
                let incarnation = p.rng.random_range(1..u64::MAX);
                p.change(|content| content.incarnation = incarnation);
                p.saved = p.written.clone();
            }
            fresh
        };
        let (queue, jobs) = mpsc::unbounded_channel();
        let on_fatal: OnFatal = Arc::new(on_fatal);
        host.spawn(flusher(self.clone(), jobs, Arc::clone(&on_fatal)));
        SimStore {
            disk: self.clone(),
            queue,
            unsaved: Arc::default(),
            waiting: Arc::default(),
            on_fatal,
            fresh,
        }
    }

    async fn sync(&self, delay: Duration) {
        runtime::sleep(delay).await;
        if self.hangs() {
            *self.lock().troubled_saves.entry("sync on a hung disk").or_default() += 1;
        }
        while self.hangs() {
            runtime::sleep(HUNG_POLL).await;
        }
    }

    /// Times the sync of a small write. The probe never fails, and saves no other data.
    async fn probe(&self) -> DiskProbeResult {
        let (began, trouble) = (true_now(), self.lock().trouble);
        let (least, most) = self.lock().quality.fsync_us;
        let usual = Duration::from_micros(self.lock().rng.random_range(least..=most));
        self.sync(if let Some(DiskTrouble::Slow(fsync)) = trouble { fsync } else { usual }).await;
        let is_full = matches!(trouble, Some(DiskTrouble::Full | DiskTrouble::Exhausted));
        DiskProbeResult { sync_time: true_now() - began, free_bytes: Some(if is_full { 0 } else { 1 << 30 }) }
    }

    fn delay(&self) -> (Duration, bool) {
        let mut p = self.lock();
        let (least, most) = p.quality.fsync_us;
        let us = p.rng.random_range(least..=most);
        p.slow_saves += u64::from(us > DiskQuality::default().fsync_us.1);
        let (delay, fails) = (Duration::from_micros(us), std::mem::take(&mut p.quality.fails));
        let (kind, outcome) = match p.trouble {
            None | Some(DiskTrouble::Hung) => return (delay, fails),
            Some(DiskTrouble::Slow(fsync)) => ("save on a slow disk", (fsync, fails)),
            Some(DiskTrouble::Full) => ("save on a full disk", (delay, fails)),
            Some(DiskTrouble::Exhausted) => ("save without a reserve", (delay, true)),
        };
        *p.troubled_saves.entry(kind).or_default() += 1;
        outcome
    }
}

/// What happens to unsaved writes in a crash.
#[derive(Clone, Copy, Debug)]
pub enum Unsaved {
    Lost,
    Kept,
}

/// Terminates the process.
type OnFatal = Arc<dyn Fn() + Send + Sync>;

enum Job {
    /// An append, with the store's counter of unsaved appends.
    Append(IOFlushed<TypeConfig>, Arc<AtomicUsize>),
    Saved(oneshot::Sender<()>),
    Probe(oneshot::Sender<DiskProbeResult>),
}

impl Job {
    fn complete(self) {
        match self {
            Job::Append(callback, unsaved) => {
                callback.io_completed(Ok(()));
                unsaved.fetch_sub(1, Ordering::Relaxed);
            }
            Job::Saved(waiter) => drop(waiter.send(())),
            Job::Probe(_) => {}
        }
    }
}

/// Works like the shipped flusher: it saves a batch of jobs at once, completes them, and then runs the probes.
async fn flusher(disk: Disk, mut jobs: mpsc::UnboundedReceiver<Job>, on_fatal: OnFatal) {
    while let Some(first) = jobs.recv().await {
        let batch = std::iter::once(first).chain(std::iter::from_fn(|| jobs.try_recv().ok()));
        let (probes, saves): (Vec<Job>, Vec<Job>) = batch.partition(|job| matches!(job, Job::Probe(_)));
        if !saves.is_empty() && !save(&disk, saves).await {
            // The process terminates, so nothing more is acknowledged.
            return on_fatal();
        }
        for probe in probes {
            if let Job::Probe(waiter) = probe {
                let _ = waiter.send(disk.probe().await);
            }
        }
    }
}

/// Returns true if the save succeeded.
async fn save(disk: &Disk, mut batch: Vec<Job>) -> bool {
    if mutant::on(Mutant::AcknowledgedBeforeSaved) {
        batch.drain(..).for_each(Job::complete);
    }
    let content = disk.lock().written.clone();
    let (delay, fails) = disk.delay();
    disk.sync(delay).await;
    if fails {
        disk.lock().failed_saves += 1;
        return false;
    }
    disk.lock().saved = content;
    batch.into_iter().for_each(Job::complete);
    true
}

/// The store through which one life of the daemon uses its disk.
#[derive(Clone)]
pub struct SimStore {
    disk: Disk,
    queue: mpsc::UnboundedSender<Job>,
    unsaved: Arc<AtomicUsize>,
    /// Each caller that waits for a save holds a clone.
    waiting: Arc<()>,
    on_fatal: OnFatal,
    fresh: bool,
}

impl SimStore {
    async fn saved(&self) -> Result<(), StoreError> {
        let _waiting = Arc::clone(&self.waiting);
        let (tx, rx) = oneshot::channel();
        let gone = || StoreError::Failed { first: "the disk has failed".to_owned() };
        self.queue.send(Job::Saved(tx)).map_err(|_| gone())?;
        rx.await.map_err(|_| gone())
    }

    async fn change(&self, change: impl FnOnce(&mut Content) + Send) -> Result<(), StoreError> {
        self.disk.lock().change(change);
        self.saved().await
    }
}

impl DurableMemberState for SimStore {
    fn incarnation(&self) -> Incarnation {
        Incarnation(self.disk.lock().written.incarnation)
    }

    fn is_fresh(&self) -> bool {
        self.fresh
    }

    fn log_is_empty(&self) -> bool {
        self.disk.lock().written.last.is_none()
    }

    fn saved_changes(&self) -> u64 {
        self.disk.lock().saved.changes
    }

    fn abandon(&self) -> Result<(), StoreError> {
        self.disk.lock().is_abandoned = true;
        Ok(())
    }

    fn raise_saved_changes(&self, count: u64) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.change(move |c| c.changes = c.changes.max(count + 1)))
    }

    fn drop_log(&self) -> Result<(), StoreError> {
        self.disk.lock().has_diverged = true;
        Ok(())
    }

    fn probe(&self) -> BoxFuture<'_, Option<DiskProbeResult>> {
        let (tx, rx) = oneshot::channel();
        let _ = self.queue.send(Job::Probe(tx));
        Box::pin(async move { rx.await.ok() })
    }

    fn is_saving(&self) -> bool {
        self.unsaved.load(Ordering::Relaxed) > 0 || Arc::strong_count(&self.waiting) > 1
    }

    fn give_up(&self, _: Duration) {
        (self.on_fatal)();
    }

    fn group(&self) -> Option<ClusterId> {
        self.disk.lock().written.group
    }

    fn set_group(&self, group: ClusterId) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(self.change(move |c| c.group = Some(group)))
    }

    fn forming(&self) -> Option<Vec<u8>> {
        self.disk.lock().written.forming.clone()
    }

    fn set_forming<'a>(&'a self, bytes: &'a [u8]) -> BoxFuture<'a, Result<(), StoreError>> {
        let bytes = (!bytes.is_empty()).then(|| bytes.to_vec());
        Box::pin(self.change(move |c| c.forming = bytes))
    }

    fn longest_lease_ms(&self) -> u64 {
        self.disk.lock().written.longest_lease_ms
    }

    fn raise_longest_lease_ms(&self, ms: u64) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            // Skip the write if the value is already saved, so that a restart does not change the directory.
            if self.longest_lease_ms() >= ms {
                Ok(())
            } else {
                self.change(|c| c.longest_lease_ms = ms).await
            }
        })
    }

    fn put_snapshot<'a>(
        &'a self,
        meta: &'a SnapshotMeta,
        data: &'a [u8],
    ) -> BoxFuture<'a, Result<(), StoreError>> {
        let ahead = |p: &DiskState| p.written.last < meta.last_log_id;
        {
            let mut p = self.disk.lock();
            p.installed += u64::from(ahead(&p));
        }
        Box::pin(self.change(move |c| {
            let older = c.snapshot.as_ref().is_some_and(|kept| kept.0.last_log_id > meta.last_log_id);
            if !older {
                c.snapshot = Some(Arc::new((meta.clone(), data.to_vec())));
                if c.last < meta.last_log_id {
                    (c.last, c.purged) = (meta.last_log_id, meta.last_log_id);
                    c.log.clear();
                }
            }
        }))
    }

    fn snapshot(&self) -> Result<Option<Snapshot>, StoreError> {
        let kept = self.disk.lock().written.snapshot.clone();
        Ok(kept.map(|kept| Snapshot { meta: kept.0.clone(), snapshot: kept.1.clone() }))
    }

    fn no_ledger(&self) -> StoreError {
        StoreError::Failed { first: "the snapshot is no ledger".to_owned() }
    }
}

impl RaftLogReader<TypeConfig> for SimStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftLogEntry>, io::Error> {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        if let (Bound::Included(a), Bound::Excluded(b)) = bounds
            && a >= b
        {
            return Ok(Vec::new());
        }
        Ok(self.disk.lock().written.log.range(bounds).map(|(_, entry)| RaftLogEntry::clone(entry)).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.disk.lock().written.vote)
    }
}

impl RaftLogStorage<TypeConfig> for SimStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let p = self.disk.lock();
        Ok(LogState { last_purged_log_id: p.written.purged, last_log_id: p.written.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.disk.lock().change(|content| content.vote = Some(*vote));
        let owes = self.unsaved.load(Ordering::Relaxed) > 0;
        if !vote.is_committed() || owes && !mutant::on(Mutant::VoteOvertakesEntries) {
            self.saved().await?;
        }
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.disk.lock().written.committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.disk.lock().written.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = RaftLogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.disk.write(entries);
        self.unsaved.fetch_add(1, Ordering::Relaxed);
        let job = Job::Append(callback, self.unsaved.clone());
        self.queue.send(job).map_err(|_| io::Error::other("the disk has failed"))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let change = move |c: &mut Content| {
            let keep = last.max(c.purged);
            c.log.retain(|index, _| Some(*index) <= keep.map(|id| id.index));
            c.last = c.last.min(keep);
        };
        Ok(self.change(change).await?)
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.disk.lock().change(|content| {
            content.log.retain(|index, _| *index > upto.index);
            content.purged = content.purged.max(Some(upto));
            content.last = content.last.max(Some(upto));
        });
        Ok(())
    }
}
