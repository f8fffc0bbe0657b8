//! What a member needs of its process: the clock, tasks, timers, random numbers, name lookups and fault points.
//!
//! Invariant: callers cannot tell the real runtime from the simulated one, which `--cfg vipd_sim` selects
//! (docs/internals/decisions/0014).

#![warn(unreachable_pub)]

pub mod change_log;
pub mod clock;
pub mod dns;
pub mod fault;
pub mod lasting_fault;
pub mod log_limit;
#[cfg(not(vipd_sim))]
mod real;
#[cfg(vipd_sim)]
pub mod simulated;

use std::time::Duration;

use tokio::sync::watch;

#[cfg(not(vipd_sim))]
pub use real::{random_u64, sleep, spawn, timeout};
#[cfg(vipd_sim)]
pub use simulated::{random_u64, sleep, spawn, timeout};

/// The error returned when a [`timeout`] expires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Elapsed;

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
            std::future::pending::<()>().await;
        }
    };
    match limit {
        Some(limit) => drop(timeout(limit, wait).await),
        None => wait.await,
    }
}
