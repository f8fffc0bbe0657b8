//! Adds up the stalls of an HAProxy that responds now and then, as on a host that swaps.
//!
//! In a cluster with Elastic IPs, a health check tolerates a stall of 1.5 s, and each response restarts its count of failures.
//! An HAProxy that stands still most of the time would never fail that check.

use std::collections::VecDeque;
use std::time::Duration;

use crate::Time;
use crate::mutant::{self, Mutant};

/// Stalls within this time add up.
pub const STALL_MEMORY: Duration = Duration::from_secs(10);

/// The number of timeouts that fail a check, unless `health.fall` tolerates more in a row.
const TIMEOUTS_MAX: u32 = 3;

/// The recent timeouts of one health check.
#[derive(Clone, Debug)]
pub struct Timeouts {
    limit: usize,
    /// At most `limit` times, the oldest first.
    times: VecDeque<Time>,
}

impl Timeouts {
    pub fn new(fall: u32) -> Self {
        Self { limit: fall.saturating_add(1).max(TIMEOUTS_MAX) as usize, times: VecDeque::new() }
    }

    /// Records a timeout of a check that has not failed yet. One long freeze thus stays below the limit, and the check
    /// recovers from it as quickly as usual.
    pub fn note(&mut self, now: Time) {
        if self.times.len() == self.limit {
            self.times.pop_front();
        }
        self.times.push_back(now);
    }

    pub fn add_up(&self, now: Time) -> bool {
        let recent = self.times.iter().filter(|at| now.since(**at) < STALL_MEMORY);
        recent.count() >= self.limit && !mutant::on(Mutant::StallsAddUp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_third_timeout_in_ten_seconds_adds_up() {
        for (fall, seconds, now, adds_up) in [
            (2, &[0, 1][..], 1, false),
            (2, &[0, 1, 9], 9, true),
            (2, &[0, 1, 9], 10, false),
            (2, &[0, 6, 12, 18], 18, false),
            (1, &[0, 1], 1, false),
            (5, &[0, 1, 2, 3, 4], 4, false),
            (5, &[0, 1, 2, 3, 4, 5], 5, true),
        ] {
            let mut timeouts = Timeouts::new(fall);
            seconds.iter().for_each(|second| timeouts.note(Time::from_millis(second * 1_000)));
            assert_eq!(timeouts.add_up(Time::from_millis(now * 1_000)), adds_up, "{fall}, {seconds:?}");
        }
    }
}
