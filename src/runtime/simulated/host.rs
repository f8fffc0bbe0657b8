//! A virtual member's process: its clock, and whether it runs.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;

use super::executor::{spawn_on, true_nanos};
use super::{SimulatedJoinHandle, nanos};
use crate::clock::{KernelClock, LeaseClock};
use vipd_model::{Time, WallMs};

thread_local! {
    static CURRENT: RefCell<Option<SimulatedHost>> = const { RefCell::new(None) };
}

/// A day in 2023. Which one does not matter.
const WALL_AT_START_MS: i64 = 1_700_000_000_000;

const MILLION: i64 = 1_000_000;

/// The clocks of a virtual member's kernel.
#[derive(Clone, Copy, Debug)]
pub struct SimulatedHostClock {
    /// The time on these clocks at true time zero.
    pub base: Duration,
    /// Parts per million by which the hardware's clock is fast.
    pub fast_ppm: i64,
    /// Parts per million that the time service adds to the rate of the slewed clocks.
    pub slew_ppm: i64,
}

impl SimulatedHostClock {
    #[inline]
    fn read(&self, clock: KernelClock) -> i64 {
        let passed = true_nanos().cast_signed();
        nanos(self.base).cast_signed() + passed + passed * self.ppm_of(clock) / MILLION
    }

    fn ppm_of(&self, clock: KernelClock) -> i64 {
        match clock {
            KernelClock::Raw => self.fast_ppm,
            KernelClock::Monotonic | KernelClock::Boottime => self.fast_ppm + self.slew_ppm,
        }
    }

    pub(super) fn slewed_now(&self) -> Time {
        Time::from_nanos(self.read(KernelClock::Monotonic).cast_unsigned())
    }

    /// How long a timer of this length takes in true time.
    pub(super) fn timer_in_true_time(&self, span: Duration) -> Duration {
        self.in_true_time(KernelClock::Monotonic, span)
    }

    /// How long a promise of this length has to last in true time.
    pub fn promise_in_true_time(&self, span: Duration) -> Duration {
        self.in_true_time(KernelClock::Raw, span)
    }

    /// Converts a span on `clock` to true time, rounded up. The span is capped at a day.
    fn in_true_time(&self, clock: KernelClock, span: Duration) -> Duration {
        let ppm = self.ppm_of(clock);
        let span = nanos(span.min(Duration::from_hours(24)));
        let ahead = span.cast_signed() * ppm / (MILLION + ppm);
        Duration::from_nanos(span.saturating_add_signed(2 - ahead))
    }
}

/// One life of a virtual member, from its start to its death. Cheap to clone.
#[derive(Clone)]
pub struct SimulatedHost(Arc<SimulatedHostState>);

struct SimulatedHostState {
    kernel: SimulatedHostClock,
    clock: LeaseClock,
    /// How far its wall clock was stepped.
    wall_ms: AtomicI64,
    is_dead: AtomicBool,
    is_frozen: AtomicBool,
    /// The tasks that were woken while it was frozen.
    waiting: Mutex<Vec<Waker>>,
}

impl SimulatedHost {
    /// A living member.
    pub fn new(kernel: SimulatedHostClock) -> Self {
        Self(Arc::new(SimulatedHostState {
            kernel,
            clock: LeaseClock::new(|id| kernel.read(id)),
            wall_ms: AtomicI64::new(0),
            is_dead: AtomicBool::new(false),
            is_frozen: AtomicBool::new(false),
            waiting: Mutex::default(),
        }))
    }

    /// The member whose task is being polled; `None` outside of the members.
    pub fn current() -> Option<SimulatedHost> {
        Self::with_current(Clone::clone)
    }

    /// Reads from the current member, if there is one.
    #[inline]
    pub fn with_current<T>(read: impl FnOnce(&SimulatedHost) -> T) -> Option<T> {
        CURRENT.with_borrow(|current| current.as_ref().map(read))
    }

    /// Does `work` with `host` as the current member.
    pub(super) fn enter<T>(host: &mut Option<SimulatedHost>, work: impl FnOnce() -> T) -> T {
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
        self.0.waiting.lock().push(waker.clone());
    }

    fn wake_all(&self) {
        let waiting = std::mem::take(&mut *self.0.waiting.lock());
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Runs `task` as a task of this member.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        spawn_on(Some(self.clone()), task);
    }

    /// As [`spawn`](Self::spawn), for a task with a result.
    pub fn run<T: 'static>(&self, task: impl Future<Output = T> + 'static) -> SimulatedJoinHandle<T> {
        SimulatedJoinHandle::spawn(Some(self.clone()), task)
    }

    /// The time on its clock.
    #[inline]
    pub fn now(&self) -> Time {
        let kernel = self.clock();
        self.0.clock.now(|id| kernel.read(id))
    }

    pub fn clock(&self) -> &SimulatedHostClock {
        &self.0.kernel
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
}
