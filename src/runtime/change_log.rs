//! Keeps a value that flaps from flooding the log.

use std::num::NonZeroU32;

use crate::log_window::LogRateWindow;
use vipd_model::Time;

/// The most lines about one value within a minute. That covers a rollout, a mistake and its repair.
const LINES_MAX: u32 = 6;

/// Decides which changes of a value are logged. A change beyond the limit is logged late, so the log always ends with the
/// value's present state, provided that the caller keeps calling [`Self::observe`].
#[derive(Debug, Default)]
pub struct ChangeLogLimiter<T> {
    logged: T,
    seen: T,
    /// How often the value has changed since the last line.
    changes: u32,
    window: LogRateWindow,
}

/// A change that is due for the log.
#[derive(PartialEq, Eq, Debug)]
pub struct LoggableChange<T> {
    /// The value in the last line.
    pub from: T,
    /// How many changes since the last line are not logged, if any.
    pub left_out: Option<NonZeroU32>,
}

impl<T: Clone + PartialEq + Default> ChangeLogLimiter<T> {
    /// Records the present value. Returns the change that the caller should log now, if any.
    pub fn observe(&mut self, now: Time, value: &T) -> Option<LoggableChange<T>> {
        self.observe_within(LINES_MAX, now, value)
    }

    /// Like [`Self::observe`], for a value that says that all is well. It never takes the window's last line, so that the log
    /// does not end with good news while the value is flapping.
    pub fn observe_good(&mut self, now: Time, value: &T) -> Option<LoggableChange<T>> {
        self.observe_within(LINES_MAX - 1, now, value)
    }

    fn observe_within(&mut self, lines_max: u32, now: Time, value: &T) -> Option<LoggableChange<T>> {
        if *value != self.seen {
            self.seen = value.clone();
            self.changes = self.changes.saturating_add(1);
        }
        self.window.advance(now);
        if self.changes == 0 || !self.window.admit(now, lines_max) {
            return None;
        }
        let left_out = NonZeroU32::new(std::mem::take(&mut self.changes) - 1);
        Some(LoggableChange { from: std::mem::replace(&mut self.logged, value.clone()), left_out })
    }

    /// Returns true if a new `ChangeLogLimiter` would behave the same, so that the caller may drop this one.
    pub fn is_unused(&self) -> bool {
        self.seen == T::default() && self.changes == 0 && self.window.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes a value once a second for three minutes. Returns the second of each line, and the changes that it leaves out.
    fn lines(value_at: impl Fn(u64) -> bool) -> Vec<(u64, u32)> {
        let mut log = ChangeLogLimiter::default();
        let mut line = |second: u64| {
            let change = log.observe(Time::from_millis((600 + second) * 1000), &value_at(second))?;
            Some((second, change.left_out.map_or(0, NonZeroU32::get)))
        };
        (0..180).filter_map(&mut line).collect()
    }

    #[test]
    fn each_change_is_logged_once() {
        assert_eq!(lines(|_| false), []);
        assert_eq!(lines(|second| (5..70).contains(&second)), [(5, 0), (70, 0)]);
    }

    #[test]
    fn bad_news_always_finds_room() {
        for first_is_good in [false, true] {
            let mut log = ChangeLogLimiter::default();
            for second in 0..180 {
                let now = Time::from_millis(second * 1000);
                let is_good = (second % 2 == 0) == first_is_good;
                if is_good {
                    log.observe_good(now, &"good");
                } else {
                    log.observe(now, &"bad");
                    assert_eq!(log.logged, "bad", "second {second}");
                }
            }
        }
    }

    #[test]
    fn a_flapping_value_is_logged_late_and_counted() {
        let expected = [(0, 0), (1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (60, 24)];
        assert_eq!(lines(|second| second % 2 == 0 || second > 30), expected);
    }
}
