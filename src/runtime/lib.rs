//! What a member needs of its process: the clock, tasks, timers, random numbers, name lookups and fault points.
//!
//! Invariant: callers cannot tell the real runtime from the simulated one, which `--cfg vipd_sim` selects
//! (docs/internals/decisions/0014).

#![warn(unreachable_pub)]

pub mod background;
pub mod causes;
pub mod change_log;
pub mod clock;
pub mod dns;
pub mod fault;
mod host_port;
pub mod lasting_fault;
pub mod log_limit;
mod log_window;

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use tokio::sync::watch;
use vipd_model::mutant::{self, Mutant};

pub use host_port::HostPort;

cfg_select! {
    vipd_sim => {
        pub mod simulated;
        use simulated::slewed_timeout;
        pub use simulated::{random_u64, spawn};
    }
    _ => {
        mod real;
        use real::slewed_timeout;
        pub use real::{random_u64, spawn};
    }
}

/// The error returned when a [`timeout`] expires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeoutElapsed;

/// Returns when at least `duration` has passed on [`clock::now`].
pub async fn sleep(duration: Duration) {
    let _ = timeout(duration, pending::<()>()).await;
}

/// Returns the result of `work`, or `TimeoutElapsed` when at least `duration` has passed on [`clock::now`].
///
/// Timers run on a slewed clock. A timer that fires early is set again, so that a caller which has waited for a deadline
/// finds it passed. Each round leaves at most a tenth of the previous one. A timer can also be late by that much, so no
/// guard of the fence may rely on one.
pub async fn timeout<F: Future + Send>(duration: Duration, work: F) -> Result<F::Output, TimeoutElapsed> {
    let deadline = clock::now() + duration;
    let mut work = pin!(work);
    let mut left = duration;
    loop {
        if let Ok(output) = slewed_timeout(left, work.as_mut()).await {
            return Ok(output);
        }
        left = deadline.since(clock::now());
        if left.is_zero() || mutant::on(Mutant::EarlyTimer) {
            return Err(TimeoutElapsed);
        }
    }
}

/// Waits until `wanted` returns true for the watched value, or until `limit` has elapsed.
pub async fn until<T: Send + Sync>(
    value: &mut watch::Receiver<T>,
    limit: Option<Duration>,
    wanted: impl FnMut(&T) -> bool + Send,
) {
    let wait = async {
        // If the sender is dropped, the value can never change. In that case, keep waiting until `limit` expires.
        let has_ended = value.wait_for(wanted).await.is_err();
        if has_ended {
            pending::<()>().await;
        }
    };
    match limit {
        Some(limit) => drop(timeout(limit, wait).await),
        None => wait.await,
    }
}

/// Sends `value`, unless the channel holds an equal one. Returns true if it was sent.
pub fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, value: T) -> bool {
    sender.send_if_modified(|held| std::mem::replace(held, value) != *held)
}

#[cfg(all(test, not(vipd_sim)))]
mod tests {
    use super::*;

    /// Tokio's paused clock stands for one that is slewed to the extreme: each of its timers fires at once.
    #[tokio::test(start_paused = true)]
    async fn a_sleep_outlasts_an_early_timer() {
        let duration = Duration::from_millis(20);
        let began = clock::now();
        sleep(duration).await;
        assert!(clock::now().since(began) >= duration);
    }
}
