//! Exponential backoff: the delay doubles with each failure.

use std::time::Duration;

/// The initial and the maximum delay of an exponential backoff.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backoff {
    pub(super) first: Duration,
    pub(super) longest: Duration,
}

impl Backoff {
    /// Returns the delay after the given number of consecutive failures, or zero if `failures` is 0.
    pub(super) fn delay_after(self, failures: u32) -> Duration {
        let Some(doublings) = failures.checked_sub(1) else { return Duration::ZERO };
        self.first.saturating_mul(2_u32.saturating_pow(doublings)).min(self.longest)
    }

    /// Doubles `wait`, up to the maximum delay.
    pub(super) fn next(self, wait: Duration) -> Duration {
        wait.saturating_mul(2).min(self.longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_doubles_up_to_the_longest() {
        let backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(5) };
        let waits = [0, 1, 2, 3, 4, u32::MAX].map(|failures| backoff.delay_after(failures).as_secs());
        assert_eq!(waits, [0, 1, 2, 4, 5, 5]);
    }
}
