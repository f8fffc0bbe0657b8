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
use vipd_runtime::Elapsed;
use vipd_runtime::simulated::{Host, JoinHandle, Sleep, nanos, random_u64, sleep_from_now, slewed_now};

/// The runtime that openraft uses: the simulated one, on the slewed clock of the current member, as with tokio.
#[derive(Debug)]
pub enum Runtime {}

impl AsyncRuntime for Runtime {
    type JoinError = Infallible;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = Moment;
    type TimeoutError = &'static str;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = TokioMpsc;
    type Watch = watch::OrderedWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        JoinHandle::spawn(Host::current(), future)
    }

    fn sleep(duration: Duration) -> Sleep {
        sleep_from_now(duration)
    }

    fn sleep_until(deadline: Moment) -> Sleep {
        Self::sleep(deadline.0.since(slewed_now()))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Timeout<F> {
        Timeout { limit: Self::sleep(duration), work: Box::pin(future) }
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Moment, future: F) -> Timeout<F> {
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
pub struct Timeout<F> {
    limit: Sleep,
    work: Pin<Box<F>>,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, &'static str>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { limit, work } = &mut *self;
        limit.poll_limit(work.as_mut(), cx).map_err(|Elapsed| "the time limit has passed")
    }
}

/// A moment on the current member's slewed clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(Time);

impl fmt::Debug for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

impl Add<Duration> for Moment {
    type Output = Self;
    fn add(self, rhs: Duration) -> Self {
        Self(self.0 + rhs)
    }
}

impl AddAssign<Duration> for Moment {
    fn add_assign(&mut self, rhs: Duration) {
        *self = *self + rhs;
    }
}

impl Sub<Duration> for Moment {
    type Output = Self;
    fn sub(self, rhs: Duration) -> Self {
        Self(Time::from_nanos(self.0.as_nanos().saturating_sub(nanos(rhs))))
    }
}

impl SubAssign<Duration> for Moment {
    fn sub_assign(&mut self, rhs: Duration) {
        *self = *self - rhs;
    }
}

impl Sub<Moment> for Moment {
    type Output = Duration;
    fn sub(self, rhs: Moment) -> Duration {
        self.0.since(rhs.0)
    }
}

impl openraft_rt::Instant for Moment {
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
