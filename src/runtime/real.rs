//! The production runtime: tasks and timers come from tokio, and random numbers from the kernel.

use std::time::Duration;

use super::TimeoutElapsed;

/// Runs `task` in the background until it completes or the process exits.
pub fn spawn<F>(task: F)
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    tokio::spawn(task);
}

/// Returns the result of `work`, or `TimeoutElapsed` if it does not complete within `duration` on `CLOCK_MONOTONIC`.
pub(super) async fn slewed_timeout<F: Future>(
    duration: Duration,
    work: F,
) -> Result<F::Output, TimeoutElapsed> {
    tokio::time::timeout(duration, work).await.map_err(|_| TimeoutElapsed)
}

/// Returns a random number from the kernel.
pub fn random_u64() -> u64 {
    let number = getrandom::u64();
    // getrandom(2) cannot fail once the kernel's generator is seeded.
    assert!(number.is_ok(), "the kernel gives no random bytes");
    number.unwrap_or_default()
}
