//! Notices that every request to a backend fails, however rarely one comes.

use crate::decide::timing::{OPEN_REQUEST_SPAN, QUIET_SERIES_MEMORY, SUSPICION_SPAN};
use vipd_model::{BackendCounters, Time};

/// A stray request and its retry make only two.
const FAILURES_MIN: u64 = 3;

/// The requests to one backend that have failed in a row.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BackendFailureSeries {
    first: Time,
    latest: Time,
    failed: u64,
    /// The requests that have arrived during the series, and have not ended.
    open: u64,
    /// Since when `open` has been above zero.
    open_since: Option<Time>,
}

impl BackendFailureSeries {
    /// Returns the series after a reading in which the counters have grown by `growth`.
    pub(crate) fn next(before: Option<Self>, now: Time, growth: BackendCounters) -> Option<Self> {
        if growth.answered > 0 {
            return None;
        }
        let Some(series) = before.filter(|series| series.is_ongoing(now)) else {
            let first = Self { first: now, latest: now, failed: growth.failed, open: 0, open_since: None };
            return (growth.failed > 0).then_some(first);
        };
        let open = series.open.saturating_add(growth.requests).saturating_sub(growth.failed);
        let has_failed = growth.failed > 0;
        let open_since = if has_failed { now } else { series.open_since.unwrap_or(now) };
        Some(Self {
            latest: if has_failed { now } else { series.latest },
            failed: series.failed.saturating_add(growth.failed),
            open,
            open_since: (open > 0).then_some(open_since),
            ..series
        })
    }

    fn is_ongoing(self, now: Time) -> bool {
        now.since(self.latest) < QUIET_SERIES_MEMORY
    }

    /// A short series at a busy backend is a deployment.
    pub(crate) fn is_suspicious(self, now: Time) -> bool {
        let may_succeed = self.open_since.is_some_and(|since| now.since(since) >= OPEN_REQUEST_SPAN);
        self.is_ongoing(now)
            && !may_succeed
            && self.failed >= FAILURES_MIN
            && now.since(self.first) >= SUSPICION_SPAN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One request comes every 20 s, and ends as its letter says: it fails, is answered, or stays open. Returns the first and the
    /// last second in which the series is suspicious.
    fn suspicious(requests: &str) -> Option<(u64, u64)> {
        let mut series = None;
        let mut seconds = Vec::new();
        for second in 0..1_000 {
            let fate = requests.as_bytes().get(second as usize / 20);
            let ends_as = |letter| u64::from(second % 20 == 3 && fate == Some(&letter));
            let growth = BackendCounters {
                requests: u64::from(second % 20 == 0 && fate.is_some()),
                failed: ends_as(b'f'),
                answered: ends_as(b'a'),
                ..BackendCounters::default()
            };
            let now = Time::from_millis(second * 1_000);
            series = BackendFailureSeries::next(series, now, growth);
            seconds.extend(series.is_some_and(|series| series.is_suspicious(now)).then_some(second));
        }
        seconds.first().copied().zip(seconds.last().copied())
    }

    #[test]
    fn three_failures_count_until_a_success_or_ten_quiet_minutes() {
        assert_eq!(suspicious("ffaffaff"), None);
        assert_eq!(suspicious("fff"), Some((43, 642)));
        assert_eq!(suspicious("ffffa"), Some((43, 82)));
        assert_eq!(suspicious("fffo"), Some((43, 89)));
    }

    #[test]
    fn requests_that_time_out_late_count() {
        let mut series = None;
        for second in 0..=170 {
            let requests = u64::from(second % 60 == 0);
            let failed = u64::from(second % 60 == 50);
            let growth = BackendCounters { requests, failed, ..BackendCounters::default() };
            series = BackendFailureSeries::next(series, Time::from_millis(second * 1_000), growth);
        }
        assert!(series.unwrap().is_suspicious(Time::from_millis(170_000)));
    }
}
