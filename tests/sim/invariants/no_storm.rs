//! A route is rewritten at most once a second under one claim, however stale the reads are. A call does not count as a
//! rewrite if the previous call had another target. That holds even if the previous call was never sent, because the
//! caller cannot know that.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_model::{EniId, Epoch, RouteKey, Time};

use super::{Invariant, Observation};

#[derive(Default)]
pub struct NoStorm(BTreeMap<(RouteKey, Epoch), (Time, EniId)>);

/// The interval is measured between the moments at which the engine issues the calls, because it does not control how
/// long a connection takes.
const MIN_REWRITE_INTERVAL: Duration = Duration::from_secs(1);

impl Invariant for NoStorm {
    const PROPERTY: &'static str = "a route is rewritten once a second at most";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        if let Observation::Attempts { swap, epoch } = seen {
            self.0.retain(|(route, of), (_, target)| {
                (route, of) != (&swap.route, epoch) || *target == swap.eni
            });
        }
        let Observation::Called(call) = seen else { return None };
        let key = (call.swap.route.clone(), call.permit.epoch());
        let (before, target) = self.0.insert(key, (call.began, call.swap.eni.clone()))?;
        let gap = call.began.since(before);
        (gap < MIN_REWRITE_INTERVAL && target == call.swap.eni)
            .then(|| format!("{}: {} again after {gap:?}", call.words(), call.swap.route))
    }
}
