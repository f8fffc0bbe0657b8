//! Once a leader has sent a transfer, it makes no more calls in that term, even if the transfer fails.

use std::collections::BTreeSet;
use std::time::Duration;

use vipd_model::{Incarnation, Term};

use super::{Invariant, Observation};

#[derive(Default)]
pub struct NoCallAfterTransfer(BTreeSet<(Incarnation, Term)>);

impl Invariant for NoCallAfterTransfer {
    const PROPERTY: &'static str = "no call after a transfer began";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        match seen {
            Observation::Transfers { leader, term, .. } => {
                self.0.insert((*leader, *term));
                None
            }
            Observation::Called(call) if self.0.contains(&(call.me, call.permit.term())) => {
                Some(call.words())
            }
            _ => None,
        }
    }
}
