//! Keeps an operation that fails again and again from flooding the log.

use std::time::Duration;

use crate::clock;
use crate::log_window::LogRateWindow;
use vipd_model::Time;

/// How often the log repeats a fault that has not changed.
const REMINDER_INTERVAL: Duration = Duration::from_mins(1);

/// The most lines about one fault within a minute. Only a fault that comes and goes reaches this limit.
const LINES_MAX: u32 = 4;

/// Decides which outcomes of a repeated operation are logged: the begin of a fault, a change of its cause, its end, and
/// a reminder once a minute.
#[derive(Debug, Default)]
pub struct FaultLogLimiter {
    /// The cause in the last line, and when that line was written. `None` if it was the end of a fault.
    logged: Option<(String, Time)>,
    window: LogRateWindow,
}

impl FaultLogLimiter {
    /// Records a failure, and returns true if the caller should log it. `cause` must not vary between two attempts that
    /// fail alike, so it must not contain a request id.
    pub fn failed(&mut self, cause: &str) -> bool {
        self.note(clock::now(), Some(cause))
    }

    /// Records a success, and returns true if the caller should log that the fault has ended.
    pub fn ended(&mut self) -> bool {
        self.logged.is_some() && self.note(clock::now(), None)
    }

    fn note(&mut self, now: Time, cause: Option<&str>) -> bool {
        let is_due = match (&self.logged, cause) {
            (Some((logged, at)), Some(cause)) => logged != cause || now.since(*at) >= REMINDER_INTERVAL,
            (logged, cause) => logged.is_some() != cause.is_some(),
        };
        if !is_due || !self.window.admit(now, LINES_MAX) {
            return false;
        }
        self.logged = cause.map(|cause| (cause.to_owned(), now));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs an operation once a second for three minutes, and returns the seconds at which a line is logged.
    fn logged_seconds(cause_at: impl Fn(u64) -> Option<&'static str>) -> Vec<u64> {
        let mut fault = FaultLogLimiter::default();
        (0..180).filter(|second| fault.note(Time::from_millis(second * 1000), cause_at(*second))).collect()
    }

    #[test]
    fn each_change_of_a_fault_is_logged() {
        let cause_at = |second| match second {
            5..70 => Some("denied"),
            70..150 => Some("timeout"),
            _ => None,
        };
        assert_eq!(logged_seconds(cause_at), [5, 65, 70, 130, 150]);
    }

    #[test]
    fn a_flapping_fault_is_rate_limited() {
        let cause_at = |second| (second % 2 == 0 || second > 30).then_some("throttled");
        assert_eq!(logged_seconds(cause_at), [0, 1, 2, 3, 60, 120]);
    }
}
