//! Counts log lines by the minute, for the three kinds of rate limit: `change_log`, `lasting_fault` and `log_limit`.

use std::time::Duration;

use vipd_model::Time;

pub(crate) const WINDOW: Duration = Duration::from_mins(1);

/// The lines that have been logged in the current [`WINDOW`].
#[derive(Debug, Default)]
pub(crate) struct LogRateWindow {
    start: Time,
    lines: u32,
}

impl LogRateWindow {
    /// Begins a new window if the current one is over.
    pub(crate) fn advance(&mut self, now: Time) {
        if now.since(self.start) >= WINDOW {
            *self = Self { start: now, lines: 0 };
        }
    }

    /// Counts a line and returns true, unless the window has `lines_max` already.
    pub(crate) fn admit(&mut self, now: Time, lines_max: u32) -> bool {
        self.advance(now);
        let has_room = self.lines < lines_max;
        self.lines += u32::from(has_room);
        has_room
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lines == 0
    }
}
