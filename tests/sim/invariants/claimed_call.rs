//! A member sends a call only after it has applied its own claim as the newest one, and an intent that covers the
//! route.

use std::time::Duration;

use super::{Invariant, Observation, is_name};

#[derive(Default)]
pub struct ClaimedCall;

impl Invariant for ClaimedCall {
    const PROPERTY: &'static str = "a call follows its caller's claim and intent";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        let Observation::Called(call) = seen else { return None };
        let Some(claim) = &call.ledger.claim else {
            return Some(format!("{}: no claim is applied", call.words()));
        };
        let own = is_name(&claim.member, call.name)
            && claim.term == call.permit.term()
            && claim.epoch == call.permit.epoch();
        if !own {
            return Some(format!("{}: the newest claim is {claim:?}", call.words()));
        }
        let intended = call.ledger.unsettled.contains_key(&call.swap.route);
        (!intended).then(|| format!("{}: no intent covers {}", call.words(), call.swap.route))
    }
}
