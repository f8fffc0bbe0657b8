//! A member saves every entry before it acknowledges that entry.
//!
//! One sync may cover the append of a leader and that of its successor, which replaces the entry. The first
//! acknowledgement is then the same as one that the network has delayed, and Raft tolerates that.

use std::time::Duration;

use super::{Invariant, Observation};

#[derive(Default)]
pub struct AcknowledgedSaved;

impl Invariant for AcknowledgedSaved {
    const PROPERTY: &'static str = "what is acknowledged is saved";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        let Observation::Appended { me, index, term, to_term, disk } = seen else { return None };
        let lacks =
            !disk.has_saved(*index, *term) && (disk.holds(*index, *term) || disk.saved_term() <= *to_term);
        lacks.then(|| format!("{me} acknowledges entry {index} of term {term}, which is not saved"))
    }
}
