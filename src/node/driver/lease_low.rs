//! Tracks how close the lease came to expiring. The remaining time is sampled before each event, so the samples include
//! the minimum just before each renewal.

use std::time::Duration;

use vipd_model::Time;

/// The length of a sampling window. A minimum stays visible for one to two windows, which is usually longer than
/// Prometheus's scrape interval.
const WINDOW: Duration = Duration::from_secs(15);

/// The minimum remaining lease time in the current window and in the previous one.
#[derive(Debug, Default)]
pub(super) struct RemainingLeaseMinimum {
    window_start: Time,
    current_minimum: Option<Duration>,
    previous_minimum: Option<Duration>,
}

impl RemainingLeaseMinimum {
    /// Samples the remaining lease time. `deadline` is when the current permit expires. If it is `None`, there is no
    /// permit and no sample is taken.
    pub(super) fn sample(&mut self, now: Time, deadline: Option<Time>) {
        if now.since(self.window_start) >= WINDOW {
            *self = Self { window_start: now, current_minimum: None, previous_minimum: self.current_minimum };
        }
        if let Some(left) = deadline.map(|deadline| deadline.since(now)) {
            self.current_minimum = Some(self.current_minimum.map_or(left, |least| least.min(left)));
        }
    }

    /// The least remaining lease time in the two windows; `None` if there was no lease.
    pub(super) fn lowest(&self) -> Option<Duration> {
        self.current_minimum.into_iter().chain(self.previous_minimum).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(n: u64) -> Time {
        Time::from_millis(n)
    }

    #[test]
    fn the_minimum_is_sampled_before_renewal() {
        let mut lease_low = RemainingLeaseMinimum::default();
        lease_low.sample(ms(20_000), None);
        assert_eq!(lease_low.lowest(), None);
        for (now, deadline) in [(20_000, 20_200), (20_170, 20_200), (20_171, 20_360)] {
            lease_low.sample(ms(now), Some(ms(deadline)));
        }
        assert_eq!(lease_low.lowest(), Some(Duration::from_millis(30)));
        lease_low.sample(ms(20_400), Some(ms(20_360)));
        assert_eq!(lease_low.lowest(), Some(Duration::ZERO), "the lease has expired");
    }

    #[test]
    fn a_minimum_lasts_one_to_two_windows() {
        let mut lease_low = RemainingLeaseMinimum::default();
        lease_low.sample(ms(20_000), Some(ms(20_001)));
        let mut last = 0;
        for now in (20_100..60_000).step_by(100) {
            lease_low.sample(ms(now), Some(ms(now + 500)));
            if lease_low.lowest() == Some(Duration::from_millis(1)) {
                last = now;
            }
        }
        assert!((35_000..=50_000).contains(&last), "{last}");
    }
}
