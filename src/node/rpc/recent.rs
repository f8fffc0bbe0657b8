//! Shares one answer among many callers, so that dashboards and scrapers cannot slow down a failover.

use std::time::Duration;

use tokio::sync::Mutex;
use vipd_model::Time;
use vipd_runtime::clock;

const AGE_MAX: Duration = Duration::from_millis(250);

/// The latest answer, and when it was complete.
pub(super) struct ResponseCache<T>(Mutex<Option<(Time, T)>>);

impl<T> Default for ResponseCache<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T: Clone> ResponseCache<T> {
    /// Returns the latest answer, or awaits `fresh` if that is too old. Other callers wait for it meanwhile.
    pub(super) async fn get_or_refresh(&self, fresh: impl Future<Output = T>) -> T {
        let mut latest = self.0.lock().await;
        if let Some((at, answer)) = &*latest
            && clock::now().since(*at) < AGE_MAX
        {
            return answer.clone();
        }
        let answer = fresh.await;
        *latest = Some((clock::now(), answer.clone()));
        answer
    }
}

/// Tells a crowd of callers from a few.
#[derive(Default)]
pub(super) struct CallRateMeter(parking_lot::Mutex<Time>);

impl CallRateMeter {
    /// A caller is no crowd if it keeps this interval on average.
    const INTERVAL: Duration = Duration::from_millis(125);
    const BURST: Duration = Duration::from_secs(3);

    /// Counts a call. Returns true if calls have lately come faster than one per [`Self::INTERVAL`].
    pub(super) fn is_high(&self, now: Time) -> bool {
        let mut booked_until = self.0.lock();
        *booked_until =
            (now.max(*booked_until) + Self::INTERVAL).min(now + Self::BURST + Duration::from_secs(1));
        booked_until.since(now) > Self::BURST
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn callers_share_an_answer() {
        let recent = ResponseCache::default();
        let (first, second) =
            tokio::join!(recent.get_or_refresh(async { 1 }), recent.get_or_refresh(async { 2 }));
        assert_eq!((first, second), (1, 1));
        tokio::time::sleep(AGE_MAX * 2).await;
        assert_eq!(recent.get_or_refresh(async { 3 }).await, 3);
    }

    #[test]
    fn only_lasting_demand_is_high() {
        let high_calls = |interval_ms: u64, calls: u64| {
            let demand = CallRateMeter::default();
            (0..calls).filter(|call| demand.is_high(Time::from_millis(call * interval_ms))).count()
        };
        assert_eq!([high_calls(0, 20), high_calls(200, 500)], [0, 0]);
        assert!(high_calls(33, 500) > 450);
    }
}
