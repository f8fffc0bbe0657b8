//! Virtual members. Their tasks run on one thread for the whole group, in virtual time. Each member's clock drifts at
//! its own rate from the simulation's clock, which is called true time. A member can be frozen, and killed between any
//! two polls.
//!
//! ```text
//!   Simulation (true time, seeded) --polls--> task of a Host
//!                                              | killed: the task is dropped
//!                                              | frozen: kept until it is thawed
//!                                              '-> polled, with its host as the current one
//! ```

mod executor;
mod host;
mod watch;

use std::convert::Infallible;
use std::fmt;
use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::sync::oneshot;

pub use self::executor::{Simulation, Sleep, random_u64, true_now};
pub use self::host::Host;
use super::Elapsed;
use crate::model::Time;

/// Runs `task` as a task of the current member.
pub fn spawn<F>(task: F)
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    executor::spawn_on(Host::current(), async move { drop(task.await) });
}

/// Returns after `duration` on the current member's clock.
pub async fn sleep(duration: Duration) {
    Runtime::sleep(duration).await;
}

/// The result of `work` if it ends within `duration` on the current member's clock.
pub async fn timeout<F: Future + Send>(duration: Duration, work: F) -> Result<F::Output, Elapsed> {
    Runtime::sleep(duration).limit(work).await
}

/// The time on the current member's clock. Outside of the members, true time.
#[inline]
pub fn now() -> Time {
    Host::with_current(Host::now).unwrap_or_else(|| Time::from_nanos(executor::true_nanos()))
}

fn nanos(d: Duration) -> u64 {
    u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)
}

/// The runtime that openraft uses: the simulated one, on the clock of the current member.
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
        Simulation::sleep(Host::with_current(|host| host.truly(duration)).unwrap_or(duration))
    }

    fn sleep_until(deadline: Moment) -> Sleep {
        Self::sleep(deadline.0.since(now()))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Timeout<F> {
        Timeout { limit: Self::sleep(duration), work: Box::pin(future) }
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Moment, future: F) -> Timeout<F> {
        Self::timeout(deadline.0.since(now()), future)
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

/// The result of a task. It never comes if the task's member has died, because nobody is left to see it.
#[derive(Debug)]
pub struct JoinHandle<T>(Option<oneshot::Receiver<T>>);

impl<T: 'static> JoinHandle<T> {
    fn spawn(host: Option<Host>, task: impl Future<Output = T> + 'static) -> Self {
        let (tx, rx) = oneshot::channel();
        executor::spawn_on(host, async move { drop(tx.send(task.await)) });
        Self(Some(rx))
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(result) = &mut self.0 else { return Poll::Pending };
        let result = ready!(Pin::new(result).poll(cx));
        self.0 = None;
        result.map_or(Poll::Pending, |output| Poll::Ready(Ok(output)))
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

/// A moment on the current member's clock.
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
        Self(now())
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.as_nanos().checked_add(nanos(duration)).map(Time::from_nanos).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.as_nanos().checked_sub(nanos(duration)).map(Time::from_nanos).map(Self)
    }
}
