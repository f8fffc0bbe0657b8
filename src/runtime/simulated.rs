//! Virtual members. Their tasks run on one thread for the whole cluster, in virtual time. Each member's clock drifts at
//! its own rate from the simulation's clock, which is called true time. A member can be frozen, and killed between any
//! two polls.
//!
//! ```text
//!   Simulation (true time, seeded) --polls--> task of a SimulatedHost
//!                                              | killed: the task is dropped
//!                                              | frozen: kept until it is thawed
//!                                              '-> polled, with its host as the current one
//! ```

mod executor;
mod host;

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::sync::oneshot;

pub use self::executor::{SimulatedSleep, Simulation, random_u64, true_now};
pub use self::host::{SimulatedHost, SimulatedHostClock};
use super::TimeoutElapsed;
use vipd_model::Time;

/// Runs `task` as a task of the current member.
pub fn spawn<F>(task: F)
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    executor::spawn_on(SimulatedHost::current(), async move { drop(task.await) });
}

/// Ends `duration` from now, on the current member's slewed clock.
pub fn sleep_from_now(duration: Duration) -> SimulatedSleep {
    Simulation::sleep(
        SimulatedHost::with_current(|host| host.clock().timer_in_true_time(duration)).unwrap_or(duration),
    )
}

/// The result of `work` if it ends within `duration` on the current member's slewed clock.
pub(super) async fn slewed_timeout<F: Future>(
    duration: Duration,
    work: F,
) -> Result<F::Output, TimeoutElapsed> {
    sleep_from_now(duration).limit(work).await
}

/// The time on the current member's slewed clock, on which its timers run. Outside of the members, true time.
#[inline]
pub fn slewed_now() -> Time {
    SimulatedHost::with_current(|host| host.clock().slewed_now()).unwrap_or_else(now)
}

/// The time on the current member's clock. Outside of the members, true time.
#[inline]
pub fn now() -> Time {
    SimulatedHost::with_current(SimulatedHost::now)
        .unwrap_or_else(|| Time::from_nanos(executor::true_nanos()))
}

pub fn nanos(d: Duration) -> u64 {
    u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)
}

/// The result of a task. It never comes if the task's member has died, because nobody is left to see it.
#[derive(Debug)]
pub struct SimulatedJoinHandle<T>(Option<oneshot::Receiver<T>>);

impl<T: 'static> SimulatedJoinHandle<T> {
    pub fn spawn(host: Option<SimulatedHost>, task: impl Future<Output = T> + 'static) -> Self {
        let (tx, rx) = oneshot::channel();
        executor::spawn_on(host, async move { drop(tx.send(task.await)) });
        Self(Some(rx))
    }
}

impl<T> Future for SimulatedJoinHandle<T> {
    type Output = Result<T, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(result) = &mut self.0 else { return Poll::Pending };
        let result = ready!(Pin::new(result).poll(cx));
        self.0 = None;
        result.map_or(Poll::Pending, |output| Poll::Ready(Ok(output)))
    }
}
