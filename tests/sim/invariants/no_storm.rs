//! A route is rewritten at most once a second under one claim, however stale the reads are. A call for another target may
//! follow at once, but only a few times unless a new fault or command gives a reason.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_model::{EniId, Epoch, RouteKey, Time};

use super::{Call, Invariant, Observation};

pub const NO_STORM: &str = "a route gets no storm of calls";

/// The interval is measured between the moments at which the engine issues the calls, because it does not control how
/// long a connection takes.
const MIN_REWRITE_INTERVAL: Duration = Duration::from_secs(1);

/// One fault may send a route to each of the four other members, and back.
const TARGET_CHANGES_MAX: usize = 5;
const TARGET_CHANGES_WINDOW: Duration = Duration::from_secs(15);

#[derive(Default)]
pub struct NoStorm(BTreeMap<(RouteKey, Epoch), Calls>);

struct Calls {
    /// The target of the last call that was sent.
    target: EniId,
    /// When that call began. `None` once a call for another target has begun, even if that one is never sent, because the caller
    /// cannot know that.
    began: Option<Time>,
    target_changes: Vec<Time>,
}

impl Invariant for NoStorm {
    const PROPERTY: &'static str = NO_STORM;

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        match seen {
            Observation::Called(call) => return self.on_call(call),
            Observation::Attempts { swap, epoch } => {
                let calls = self.0.get_mut(&(swap.route.clone(), *epoch))?;
                calls.began.take_if(|_| calls.target != swap.eni);
            }
            Observation::Acts => self.0.values_mut().for_each(|calls| calls.target_changes.clear()),
            _ => {}
        }
        None
    }
}

impl NoStorm {
    fn on_call(&mut self, call: &Call<'_>) -> Option<String> {
        let (route, target) = (&call.swap.route, &call.swap.eni);
        let first = || Calls { target: target.clone(), began: None, target_changes: Vec::new() };
        let calls = self.0.entry((route.clone(), call.permit.epoch())).or_insert_with(first);
        let before = calls.began.replace(call.began);
        if calls.target == *target {
            let gap = call.began.since(before?);
            return (gap < MIN_REWRITE_INTERVAL)
                .then(|| format!("{}: {route} again after {gap:?}", call.words()));
        }
        calls.target.clone_from(target);
        calls.target_changes.retain(|at| call.began.since(*at) < TARGET_CHANGES_WINDOW);
        calls.target_changes.push(call.began);
        let changes = calls.target_changes.len();
        (changes > TARGET_CHANGES_MAX)
            .then(|| format!("{}: {route} has changed its target {changes} times", call.words()))
    }
}
