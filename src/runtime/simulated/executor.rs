//! Runs all tasks of one simulation on one thread, in virtual time.
//!
//! Tasks are polled in the order in which they were woken. When none is runnable, the time jumps to the next deadline.
//!
//! Nearly every timer is a timeout that never expires, so timers are not registered one by one. A pending [`SimulatedSleep`] only
//! tells the executor its deadline, and the executor keeps the earliest deadline of each task's last poll.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

use super::host::SimulatedHost;
use super::nanos;
use crate::TimeoutElapsed;

const NEVER: u64 = u64::MAX;

/// The slot of the future that [`Simulation::block_on`] runs.
const MAIN: usize = 0;

/// This many polls at one instant count as a livelock: tasks are waking each other for ever.
const POLLS_PER_INSTANT_MAX: u32 = 1_000_000;

thread_local! {
    /// True time, in nanoseconds.
    static NOW: Cell<u64> = const { Cell::new(0) };
    /// Identifies the task that is being polled, by the address of its waker's data.
    static POLLED: Cell<usize> = const { Cell::new(0) };
    /// The earliest deadline for which that task waits.
    static DEADLINE: Cell<u64> = const { Cell::new(NEVER) };
    static EXECUTOR: RefCell<Option<SimulationExecutor>> = const { RefCell::new(None) };
}

struct SimulationExecutor {
    slots: Vec<TaskSlot>,
    free: Vec<usize>,
    runnable: VecDeque<usize>,
    /// Deadlines with their slots. An entry is stale unless its time equals the slot's `armed`.
    timers: BinaryHeap<Reverse<(u64, usize)>>,
    /// While the main future waits for a member's activity: the interval to which its wake-up is rounded.
    watch_interval: Option<u64>,
    polls_at_instant: u32,
    rng: SmallRng,
}

/// Holds one task. A later task reuses the slot and its waker, and tolerates wake-ups meant for the earlier task.
struct TaskSlot {
    /// `None` while the task is being polled, and in a free slot.
    task: Option<SimulatedTask>,
    /// A free slot keeps its waker for the next task.
    spare_waker: Option<Waker>,
    is_runnable: bool,
    deadline: u64,
    /// The time of its entry in `timers`, which is never after `deadline`.
    armed: u64,
}

struct SimulatedTask {
    future: Pin<Box<dyn Future<Output = ()>>>,
    host: Option<SimulatedHost>,
    waker: Waker,
}

struct TaskSlotWaker(usize);

impl Wake for TaskSlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // The executor may be gone already, because dropping a simulation still calls wakers.
        let _ = EXECUTOR.try_with(|executor| executor.borrow_mut().as_mut().map(|e| e.wake(self.0)));
    }
}

#[allow(clippy::expect_used, reason = "only a mistake in a test gets here")]
fn with_executor<T>(work: impl FnOnce(&mut SimulationExecutor) -> T) -> T {
    EXECUTOR.with_borrow_mut(|executor| work(executor.as_mut().expect("a simulation runs on this thread")))
}

impl TaskSlot {
    const EMPTY: Self =
        Self { task: None, spare_waker: None, is_runnable: false, deadline: NEVER, armed: NEVER };
}

#[allow(clippy::indexing_slicing, reason = "slots are never removed")]
impl SimulationExecutor {
    fn spawn(&mut self, host: Option<SimulatedHost>, future: Pin<Box<dyn Future<Output = ()>>>) {
        let id = self.free.pop().unwrap_or_else(|| {
            self.slots.push(TaskSlot::EMPTY);
            self.slots.len() - 1
        });
        let slot = &mut self.slots[id];
        let waker = slot.spare_waker.take().unwrap_or_else(|| Arc::new(TaskSlotWaker(id)).into());
        slot.task = Some(SimulatedTask { future, host, waker });
        self.wake(id);
    }

    fn wake(&mut self, id: usize) {
        if let Some(slot) = self.slots.get_mut(id).filter(|slot| !slot.is_runnable) {
            slot.is_runnable = true;
            self.runnable.push_back(id);
        }
    }

    fn set_deadline(&mut self, id: usize, deadline: u64) {
        let slot = &mut self.slots[id];
        slot.deadline = deadline;
        if deadline < slot.armed {
            slot.armed = deadline;
            self.timers.push(Reverse((deadline, id)));
        }
    }

    /// The next slot to poll, with its task. Advances the time if nothing is runnable.
    fn next(&mut self) -> (usize, Option<SimulatedTask>) {
        let id = self.runnable.pop_front().unwrap_or_else(|| self.advance());
        self.polls_at_instant += 1;
        assert!(self.polls_at_instant < POLLS_PER_INSTANT_MAX, "livelock at {:?}", true_now());
        self.slots[id].is_runnable = false;
        let task = self.slots[id].task.take();
        if task.as_ref().is_some_and(|task| task.host.is_some())
            && let Some(interval) = self.watch_interval.take()
        {
            let look = (NOW.get() / interval + 1) * interval;
            self.set_deadline(MAIN, look.min(self.slots[MAIN].deadline));
        }
        (id, task)
    }

    /// Jumps to the earliest deadline, and returns its slot.
    #[allow(clippy::expect_used, reason = "the simulation reports the panic")]
    fn advance(&mut self) -> usize {
        loop {
            let Reverse((at, id)) = self.timers.pop().expect("no deadlock: some task waits for a timer");
            let slot = &mut self.slots[id];
            if slot.armed != at {
                continue;
            }
            slot.armed = NEVER;
            let deadline = slot.deadline;
            if deadline > at {
                self.set_deadline(id, deadline);
                continue;
            }
            if at > NOW.get() {
                NOW.set(at);
                self.polls_at_instant = 0;
            }
            return id;
        }
    }

    fn suspend(&mut self, id: usize, task: SimulatedTask) {
        self.slots[id].task = Some(task);
        self.set_deadline(id, DEADLINE.get());
    }

    fn release(&mut self, id: usize, waker: Waker) {
        let slot = &mut self.slots[id];
        slot.spare_waker = Some(waker);
        slot.deadline = NEVER;
        self.free.push(id);
    }
}

fn begin_poll(waker: &Waker) -> Context<'_> {
    POLLED.set(waker.data().addr());
    DEADLINE.set(NEVER);
    Context::from_waker(waker)
}

impl SimulatedTask {
    /// Whether the task has ended. A panic in a member ends only that task, and the panic hook fails the run.
    fn poll(&mut self) -> bool {
        let mut cx = begin_poll(&self.waker);
        let Some(host) = &self.host else { return self.future.as_mut().poll(&mut cx).is_ready() };
        if host.is_dead() {
            return true;
        }
        if host.is_frozen() {
            host.wake_at_thaw(&self.waker);
            return false;
        }
        let poll = AssertUnwindSafe(|| self.future.as_mut().poll(&mut cx).is_ready());
        SimulatedHost::enter(&mut self.host, || catch_unwind(poll).unwrap_or(true))
    }

    /// Drops the future on its member's clock.
    fn end(mut self) -> Waker {
        SimulatedHost::enter(&mut self.host, || drop(self.future));
        self.waker
    }
}

/// The simulation of this thread. Its functions use true time, and its tasks belong to no member.
#[derive(Debug)]
pub struct Simulation(());

impl Simulation {
    /// Starts at true time zero. A thread has one simulation at a time.
    pub fn with_seed(seed: u64) -> Self {
        NOW.set(0);
        EXECUTOR.set(Some(SimulationExecutor {
            slots: vec![TaskSlot::EMPTY],
            free: Vec::new(),
            runnable: VecDeque::new(),
            timers: BinaryHeap::new(),
            watch_interval: None,
            polls_at_instant: 0,
            rng: SmallRng::seed_from_u64(seed),
        }));
        Self(())
    }

    /// Runs all tasks until `main` ends.
    pub fn block_on<F: Future>(&mut self, main: F) -> F::Output {
        let mut main = pin!(main);
        let waker = Waker::from(Arc::new(TaskSlotWaker(MAIN)));
        waker.wake_by_ref();
        loop {
            match with_executor(SimulationExecutor::next) {
                (MAIN, _) => match main.as_mut().poll(&mut begin_poll(&waker)) {
                    Poll::Ready(output) => return output,
                    Poll::Pending => with_executor(|e| e.set_deadline(MAIN, DEADLINE.get())),
                },
                (id, Some(mut task)) => {
                    if task.poll() {
                        let waker = task.end();
                        with_executor(|e| e.release(id, waker));
                    } else {
                        with_executor(|e| e.suspend(id, task));
                    }
                }
                (_, None) => {}
            }
        }
    }

    pub fn spawn(task: impl Future<Output = ()> + 'static) {
        spawn_on(None, task);
    }

    pub fn sleep(duration: Duration) -> SimulatedSleep {
        SimulatedSleep { deadline: NOW.get().saturating_add(nanos(duration)), has_waker_task: false }
    }

    pub async fn timeout<F: Future>(duration: Duration, work: F) -> Result<F::Output, TimeoutElapsed> {
        Self::sleep(duration).limit(work).await
    }

    /// Returns at the first multiple of `interval` after any member has been polled, and after `limit` at the latest.
    /// Only the future of [`block_on`](Self::block_on) may call it.
    pub async fn until_activity(interval: Duration, limit: Duration) {
        let deadline = NOW.get().saturating_add(nanos(limit));
        let mut is_waiting = false;
        poll_fn(|_| {
            let was_waiting = std::mem::replace(&mut is_waiting, true);
            with_executor(|e| e.watch_interval = (!was_waiting).then(|| nanos(interval)));
            if was_waiting {
                return Poll::Ready(());
            }
            DEADLINE.set(deadline.min(DEADLINE.get()));
            Poll::Pending
        })
        .await;
    }
}

impl Drop for Simulation {
    fn drop(&mut self) {
        // Dropping a task may spawn another one.
        loop {
            let tasks: Vec<SimulatedTask> =
                with_executor(|e| e.slots.iter_mut().filter_map(|s| s.task.take()).collect());
            if tasks.is_empty() {
                break;
            }
            tasks.into_iter().for_each(|task| drop(task.end()));
        }
        EXECUTOR.set(None);
        NOW.set(0);
    }
}

pub(super) fn spawn_on(host: Option<SimulatedHost>, task: impl Future<Output = ()> + 'static) {
    let future = Box::pin(task);
    with_executor(|e| e.spawn(host, future));
}

/// A number from the seeded generator.
pub fn random_u64() -> u64 {
    with_executor(|e| e.rng.next_u64())
}

/// True time since the simulation began; zero outside of a simulation.
#[inline]
pub fn true_now() -> Duration {
    Duration::from_nanos(true_nanos())
}

#[inline]
pub(super) fn true_nanos() -> u64 {
    NOW.get()
}

/// Ends at a deadline in true time.
#[derive(Debug)]
pub struct SimulatedSleep {
    deadline: u64,
    /// Whether a helper task was spawned to call this sleep's waker at the deadline.
    has_waker_task: bool,
}

impl SimulatedSleep {
    /// The result of `work` if it ends before this sleep.
    pub(super) async fn limit<F: Future>(mut self, work: F) -> Result<F::Output, TimeoutElapsed> {
        let mut work = pin!(work);
        poll_fn(|cx| self.poll_limit(work.as_mut(), cx)).await
    }

    pub fn poll_limit<F: Future>(
        &mut self,
        work: Pin<&mut F>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<F::Output, TimeoutElapsed>> {
        match work.poll(cx) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => Pin::new(self).poll(cx).map(|()| Err(TimeoutElapsed)),
        }
    }
}

impl Future for SimulatedSleep {
    type Output = ();

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let deadline = self.deadline;
        if NOW.get() >= deadline {
            return Poll::Ready(());
        }
        if cx.waker().data().addr() == POLLED.get() {
            DEADLINE.set(deadline.min(DEADLINE.get()));
        } else if !std::mem::replace(&mut self.has_waker_task, true) {
            // The waker belongs to a combinator such as `FuturesUnordered`, which polls this sleep again only after
            // that waker is called. So a helper task calls it at the deadline.
            let waker = cx.waker().clone();
            Simulation::spawn(async move {
                SimulatedSleep { deadline, has_waker_task: false }.await;
                waker.wake();
            });
        }
        Poll::Pending
    }
}
