//! A process never reports a leader as dead, acknowledges that leader, and then reports it as dead again.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_model::{Incarnation, Term};

use super::{Invariant, Observation};

#[derive(Default)]
pub struct DeafToTheDead(BTreeMap<(Incarnation, Term), Heard>);

#[derive(PartialEq, Eq)]
enum Heard {
    No,
    Yes,
}

impl Invariant for DeafToTheDead {
    const PROPERTY: &'static str = "a leader that has ended is not acknowledged";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        match seen {
            // A new process knows nothing of what the previous one saw.
            Observation::Starts { me, .. } => {
                self.0.retain(|(member, _), _| member != me);
                None
            }
            Observation::ReportsLeaderDead { member, term } if *term > Term(0) => {
                let before = self.0.entry((*member, *term)).or_insert(Heard::No);
                (*before == Heard::Yes)
                    .then(|| format!("{member} hears the leader of term {term} and calls it dead"))
            }
            Observation::Promises { voter, term, .. } => {
                if let Some(heard) = self.0.get_mut(&(*voter, *term)) {
                    *heard = Heard::Yes;
                }
                None
            }
            _ => None,
        }
    }
}
