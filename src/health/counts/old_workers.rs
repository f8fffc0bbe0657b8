//! Estimates the connections that HAProxy's old workers still serve after a reload, such as those of a pool. The runtime
//! socket reaches only the newest process, so they are the kernel's connections to HAProxy's ports minus those of that process.
//!
//! Old workers accept no connection. So the counting ends once they have none, and begins again with the next process.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

const PAUSE_MIN: Duration = Duration::from_secs(5);

/// The pause is at least this multiple of the time that the count took, which keeps the load at 0.2 % of a core.
const PAUSE_FACTOR: u32 = 500;

/// On a busy host a count mostly waits for a core, which must not leave an outdated figure for minutes.
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// The two counts are a moment apart. Under load, a single difference of zero may therefore hide a few connections.
const EMPTY_COUNTS_MAX: u32 = 3;

#[derive(Default)]
pub(super) struct OldWorkerConnections {
    connections: u64,
    /// How many counts in a row have found none.
    empty_counts: u32,
    pause_until: Option<Instant>,
}

impl OldWorkerConnections {
    pub(super) fn connections(&self) -> u64 {
        self.connections
    }

    pub(super) fn is_count_due(&self, now: Instant) -> bool {
        self.empty_counts < EMPTY_COUNTS_MAX && self.pause_until.is_none_or(|until| now >= until)
    }

    /// Records a count. `on_host` is `None` if the ports are unknown, or the kernel has not listed its sockets.
    pub(super) fn note(&mut self, during: Range<Instant>, on_host: Option<u64>, of_newest: u64) {
        self.connections = on_host.unwrap_or(0).saturating_sub(of_newest);
        self.empty_counts = if self.connections == 0 { self.empty_counts + 1 } else { 0 };
        self.pause_until =
            Some(during.end + ((during.end - during.start) * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds of one minute at which the sockets are counted. The newest process has two connections.
    fn counted_at(took: Duration, on_host: fn(u64) -> u64) -> Vec<u64> {
        let mut workers = OldWorkerConnections::default();
        let start = Instant::now();
        let mut seconds = Vec::new();
        for second in 0..60 {
            let now = start + Duration::from_secs(second);
            if workers.is_count_due(now) {
                workers.note(now..now + took, Some(on_host(second)), 2);
                assert_eq!(workers.connections(), on_host(second) - 2);
                seconds.push(second);
            }
        }
        seconds
    }

    #[test]
    fn counting_ends_with_the_old_connections() {
        assert_eq!(counted_at(Duration::ZERO, |_| 2), [0, 5, 10]);
        let pool = |second| if second < 12 { 12 } else { 2 };
        assert_eq!(counted_at(Duration::ZERO, pool), [0, 5, 10, 15, 20, 25]);
    }

    #[test]
    fn slow_counts_are_rare() {
        assert_eq!(counted_at(Duration::from_millis(20), |_| 50_000), [0, 11, 22, 33, 44, 55]);
        assert_eq!(counted_at(Duration::from_secs(1), |_| 50_000), [0, 16, 32, 48]);
    }
}
