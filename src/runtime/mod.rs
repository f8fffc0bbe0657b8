//! Tasks, timers and random numbers for all code that the simulation runs. Normally they come from tokio and the
//! kernel. With the `sim` feature, the simulator provides them (docs/decisions/0014). The calling code is the same in
//! both builds.

#[cfg(not(feature = "sim"))]
mod real;
#[cfg(feature = "sim")]
pub mod simulated;

use std::time::Duration;

use tokio::sync::watch;

#[cfg(not(feature = "sim"))]
pub use real::{random_u64, sleep, spawn, timeout};
#[cfg(feature = "sim")]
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
