//! Runs openraft on the simulation's tasks and clocks.

mod watch;

use std::convert::Infallible;
use std::fmt;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use vipd_model::Time;
use vipd_runtime::TimeoutElapsed;
use vipd_runtime::simulated::{
    SimulatedHost, SimulatedJoinHandle, SimulatedSleep, nanos, random_u64, sleep_from_now, slewed_now,
};

/// The runtime that openraft uses: the simulated one, on the slewed clock of the current member, as with tokio.
#[derive(Debug)]
pub enum SimulatedRaftRuntime {}

impl AsyncRuntime for SimulatedRaftRuntime {
    type JoinError = Infallible;
    type JoinHandle<T: OptionalSend + 'static> = SimulatedJoinHandle<T>;
    type Sleep = SimulatedSleep;
    type Instant = SimulatedInstant;
    type TimeoutError = &'static str;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = SimulatedTimeout<T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = TokioMpsc;
    type Watch = watch::OrderedWatchChannel;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        SimulatedJoinHandle::spawn(SimulatedHost::current(), future)
    }

    fn sleep(duration: Duration) -> SimulatedSleep {
        sleep_from_now(duration)
    }

    fn sleep_until(deadline: SimulatedInstant) -> SimulatedSleep {
        Self::sleep(deadline.0.since(slewed_now()))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> SimulatedTimeout<F> {
        SimulatedTimeout { limit: Self::sleep(duration), work: Box::pin(future) }
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: SimulatedInstant,
        future: F,
    ) -> SimulatedTimeout<F> {
        Self::timeout(deadline.0.since(slewed_now()), future)
    }

    fn is_panic(error: &Infallible) -> bool {
        match *error {}
    }

    fn thread_rng() -> SmallRng {
        SmallRng::seed_from_u64(random_u64())
    }

    fn new(threads: usize) -> Self {
        let _ = threads;
        unreachable!("the simulation makes the runtime")
    }

    fn block_on<F, T>(&mut self, _: F) -> T
    where
        F: Future<Output = T>,
    {
        match *self {}
    }

    async fn spawn_blocking<F, T>(work: F) -> Result<T, std::io::Error>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Ok(work())
    }
}

/// A future with a time limit.
#[derive(Debug)]
pub struct SimulatedTimeout<F> {
    limit: SimulatedSleep,
    work: Pin<Box<F>>,
}

impl<F: Future> Future for SimulatedTimeout<F> {
    type Output = Result<F::Output, &'static str>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { limit, work } = &mut *self;
        limit.poll_limit(work.as_mut(), cx).map_err(|TimeoutElapsed| "the time limit has passed")
    }
}

/// A moment on the current member's slewed clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimulatedInstant(Time);

impl fmt::Debug for SimulatedInstant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

impl Add<Duration> for SimulatedInstant {
    type Output = Self;
    fn add(self, rhs: Duration) -> Self {
        Self(self.0 + rhs)
    }
}

impl AddAssign<Duration> for SimulatedInstant {
    fn add_assign(&mut self, rhs: Duration) {
        *self = *self + rhs;
    }
}

impl Sub<Duration> for SimulatedInstant {
    type Output = Self;
    fn sub(self, rhs: Duration) -> Self {
        Self(Time::from_nanos(self.0.as_nanos().saturating_sub(nanos(rhs))))
    }
}

impl SubAssign<Duration> for SimulatedInstant {
    fn sub_assign(&mut self, rhs: Duration) {
        *self = *self - rhs;
    }
}

impl Sub<SimulatedInstant> for SimulatedInstant {
    type Output = Duration;
    fn sub(self, rhs: SimulatedInstant) -> Duration {
        self.0.since(rhs.0)
    }
}

impl openraft_rt::Instant for SimulatedInstant {
    fn now() -> Self {
        Self(slewed_now())
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.as_nanos().checked_add(nanos(duration)).map(Time::from_nanos).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.as_nanos().checked_sub(nanos(duration)).map(Time::from_nanos).map(Self)
    }
}
