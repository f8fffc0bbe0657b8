//! An attempt ends at its timeout, or soon after its caller's gate closes. The referee checks only once a millisecond
//! and may miss a brief renewal, so it allows one extra lease.

use std::time::Duration;

use super::{Invariant, Observation};

#[derive(Default)]
pub struct BoundedAttempt;

/// Allows for clocks that are half a per cent off, and for the interval between two checks.
const SLACK: Duration = Duration::from_millis(10);

impl Invariant for BoundedAttempt {
    const PROPERTY: &'static str = "no attempt outlives its time or its lease";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        let Observation::InFlight(call) = seen else { return None };
        let over = call.age > call.timeout + SLACK || call.shut_for > call.lease + SLACK;
        over.then(|| format!("{call:?}"))
    }
}
