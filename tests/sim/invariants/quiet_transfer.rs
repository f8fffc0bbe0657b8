//! A leader waits for its calls in flight before it hands over, for at most one attempt timeout. A call that EC2 has
//! answered cannot be applied after the next owner's calls.

use std::time::Duration;

use super::{Invariant, Observation};

#[derive(Default)]
pub struct QuietTransfer;

impl Invariant for QuietTransfer {
    const PROPERTY: &'static str = "a transfer waits for the calls in flight";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        let Observation::Transfers { leader, term, in_flight, .. } = seen else { return None };
        (*in_flight > 0).then(|| format!("{leader} hands term {term} over with {in_flight} calls in flight"))
    }
}
