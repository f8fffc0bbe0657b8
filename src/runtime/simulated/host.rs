//! A virtual member's process: its clock, and whether it runs.

use std::cell::RefCell;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Waker;
use std::time::Duration;

use super::executor::{spawn_on, true_nanos};
use super::{JoinHandle, nanos};
use vipd_model::{Time, WallMs};

thread_local! {
    static CURRENT: RefCell<Option<Host>> = const { RefCell::new(None) };
}

/// A day in 2023. Which one does not matter.
const WALL_AT_START_MS: i64 = 1_700_000_000_000;

const MILLION: i64 = 1_000_000;

/// One life of a virtual member, from its start to its death. Cheap to clone.
#[derive(Clone)]
pub struct Host(Arc<Inner>);

#[derive(Default)]
struct Inner {
    /// Parts per million by which its clock is fast.
    fast_ppm: i64,
    /// The time on its clock at true time zero, in nanoseconds.
    base: u64,
    /// How far its wall clock was stepped.
    wall_ms: AtomicI64,
    is_dead: AtomicBool,
    is_frozen: AtomicBool,
    /// The tasks that were woken while it was frozen.
    waiting: Mutex<Vec<Waker>>,
}

impl Host {
    /// A living member whose clock showed `base` at true time zero and is fast by `fast_ppm`.
    pub fn new(fast_ppm: i64, base: Duration) -> Self {
        Self(Arc::new(Inner { fast_ppm, base: nanos(base), ..Inner::default() }))
    }

    /// The member whose task is being polled; `None` outside of the members.
    pub fn current() -> Option<Host> {
        Self::with_current(Clone::clone)
    }

    /// Reads from the current member, if there is one.
    #[inline]
    pub fn with_current<T>(read: impl FnOnce(&Host) -> T) -> Option<T> {
        CURRENT.with_borrow(|current| current.as_ref().map(read))
    }

    /// Does `work` with `host` as the current member.
    pub(super) fn enter<T>(host: &mut Option<Host>, work: impl FnOnce() -> T) -> T {
        CURRENT.with_borrow_mut(|current| std::mem::swap(current, host));
        let result = work();
        CURRENT.with_borrow_mut(|current| std::mem::swap(current, host));
        result
    }

    /// Drops all of its tasks, each at its next poll at the latest.
    pub fn kill(&self) {
        self.0.is_dead.store(true, Ordering::Relaxed);
        self.wake_all();
    }

    /// Stops polling its tasks until [`thaw`](Self::thaw). Its clock goes on.
    pub fn freeze(&self) {
        self.0.is_frozen.store(true, Ordering::Relaxed);
    }

    pub fn thaw(&self) {
        self.0.is_frozen.store(false, Ordering::Relaxed);
        self.wake_all();
    }

    pub fn is_dead(&self) -> bool {
        self.0.is_dead.load(Ordering::Relaxed)
    }

    pub fn is_frozen(&self) -> bool {
        self.0.is_frozen.load(Ordering::Relaxed)
    }

    pub(super) fn wake_at_thaw(&self, waker: &Waker) {
        self.0.waiting.lock().unwrap_or_else(PoisonError::into_inner).push(waker.clone());
    }

    fn wake_all(&self) {
        let waiting = std::mem::take(&mut *self.0.waiting.lock().unwrap_or_else(PoisonError::into_inner));
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Runs `task` as a task of this member.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        spawn_on(Some(self.clone()), task);
    }

    /// As [`spawn`](Self::spawn), for a task with a result.
    pub fn run<T: 'static>(&self, task: impl Future<Output = T> + 'static) -> JoinHandle<T> {
        JoinHandle::spawn(Some(self.clone()), task)
    }

    /// The time on its clock.
    #[inline]
    pub fn now(&self) -> Time {
        let passed = true_nanos();
        let ahead = passed.cast_signed() * self.0.fast_ppm / MILLION;
        Time::from_nanos((self.0.base + passed).saturating_add_signed(ahead))
    }

    pub fn step_wall(&self, by_ms: i64) {
        self.0.wall_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// The time on its wall clock.
    pub fn wall(&self) -> WallMs {
        let passed_ms = true_nanos().cast_signed() / MILLION;
        let ms = WALL_AT_START_MS + passed_ms + self.0.wall_ms.load(Ordering::Relaxed);
        WallMs(u64::try_from(ms).unwrap_or(0))
    }

    /// Converts a span on this member's clock to true time, rounded up so that no timer is early. The span is capped at
    /// a day.
    pub fn truly(&self, span: Duration) -> Duration {
        let span = nanos(span.min(Duration::from_secs(86_400)));
        let ahead = span.cast_signed() * self.0.fast_ppm / (MILLION + self.0.fast_ppm);
        Duration::from_nanos(span.saturating_add_signed(2 - ahead))
    }
}
