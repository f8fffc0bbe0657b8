//! Rate-limits the logging of refused requests and operator commands, so that no caller can fill the disk.

use std::fmt;
use std::num::NonZeroU64;

use parking_lot::Mutex;

use crate::clock;
use crate::log_window::LogRateWindow;
use vipd_model::Time;

/// How many refusals are logged within a minute. Ten lines are enough to show who is attempting what.
const REFUSALS_MAX: u32 = 10;
/// How many operator commands are logged within a minute. This is enough for both manual and scripted use.
const ORDERS_MAX: u32 = 60;

/// The log rate limits of one listening port: one for refused requests and one for operator commands.
#[derive(Default, Debug)]
pub struct RequestLogLimiter {
    refused: Mutex<LogLineLimit>,
    orders: Mutex<LogLineLimit>,
}

#[derive(Default, Debug)]
struct LogLineLimit {
    window: LogRateWindow,
    /// The number of events suppressed since the last logged one.
    left_out: u64,
}

impl RequestLogLimiter {
    /// Logs a refused request as a warning, or at debug level if the rate limit is exceeded. All callers share the
    /// limit, so a flood from one caller can hide the attempts of others. To make that gap visible, the next warning
    /// includes the number of suppressed lines.
    pub fn log(&self, from: &dyn fmt::Display, what: fmt::Arguments<'_>) {
        let left_out = self.refused.lock().admit(clock::now(), REFUSALS_MAX);
        match left_out {
            Some(0) => tracing::warn!(%from, "{what}"),
            Some(left_out) => tracing::warn!(%from, left_out, "{what}"),
            None => tracing::debug!(%from, "{what}"),
        }
    }

    /// Counts an operator command against the rate limit. Returns `None` if the limit is exceeded, in which case the
    /// caller should log at debug level only. Otherwise returns `Some(n)`, where `n` is the number of commands
    /// suppressed since the last logged one, if any.
    pub fn count_order(&self) -> Option<Option<NonZeroU64>> {
        self.orders.lock().admit(clock::now(), ORDERS_MAX).map(NonZeroU64::new)
    }
}

impl LogLineLimit {
    /// Counts an event, and returns `None` if it must be suppressed. Otherwise returns the number of events suppressed
    /// since the last logged one.
    fn admit(&mut self, now: Time, lines_max: u32) -> Option<u64> {
        if !self.window.admit(now, lines_max) {
            self.left_out += 1;
            return None;
        }
        Some(std::mem::take(&mut self.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log_window::WINDOW;

    #[test]
    fn the_next_line_counts_suppressed_lines() {
        let mut limit = LogLineLimit::default();
        let begun = Time::default() + 2 * WINDOW;
        let mut all =
            |at: Time, many: u32| (0..many).map(|_| limit.admit(at, REFUSALS_MAX)).collect::<Vec<_>>();
        let of_it = usize::try_from(REFUSALS_MAX).unwrap();
        assert_eq!(all(begun, REFUSALS_MAX), vec![Some(0); of_it]);
        assert_eq!(all(begun + WINDOW / 2, 7), vec![None; 7]);
        assert_eq!(all(begun + WINDOW, 2), [Some(7), Some(0)]);
        assert_eq!(all(begun + WINDOW, REFUSALS_MAX).last(), Some(&None));
        assert_eq!(all(begun + 3 * WINDOW, 1), [Some(2)], "the lines suppressed in the previous window");
    }
}
