//! One route is rewritten at most once a second under one claim, however old the routes are that a look
//! shows. A call that gives the route another target than the call before is no rewrite, even if that call was dropped
//! before its bytes left. Its caller cannot know that.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_model::{EniId, Epoch, RouteKey, Time};

use super::{Invariant, Seen};

#[derive(Default)]
pub struct NoStorm(BTreeMap<(RouteKey, Epoch), (Time, EniId)>);

/// By when the judgement handed them out; how long a connection then takes is not its doing.
const APART: Duration = Duration::from_secs(1);

impl Invariant for NoStorm {
    const PROPERTY: &'static str = "a route is rewritten once a second at most";

    fn see(&mut self, _: Duration, seen: &Seen<'_>) -> Option<String> {
        if let Seen::Attempts { swap, epoch } = seen {
            self.0.retain(|(route, of), (_, target)| {
                (route, of) != (&swap.route, epoch) || *target == swap.eni
            });
        }
        let Seen::Called(call) = seen else { return None };
        let key = (call.swap.route.clone(), call.permit.epoch());
        let (before, target) = self.0.insert(key, (call.began, call.swap.eni.clone()))?;
        let gap = call.began.since(before);
        (gap < APART && target == call.swap.eni)
            .then(|| format!("{}: {} again after {gap:?}", call.words(), call.swap.route))
    }
}
