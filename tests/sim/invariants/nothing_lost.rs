//! An entry that any member has applied is committed. It is never replaced, and the leader of every later term has it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Invariant, Observation};

#[derive(Default)]
pub struct NothingLost {
    /// For each index, the term of the entry that was applied there.
    applied: BTreeMap<u64, u64>,
    /// For each term, the highest index of an applied entry of that term.
    last_of: BTreeMap<u64, u64>,
    /// The applied index of each member.
    seen: BTreeMap<usize, u64>,
}

impl Invariant for NothingLost {
    const PROPERTY: &'static str = "nothing acknowledged is lost";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        match seen {
            Observation::Starts { seat, .. } => {
                self.seen.remove(seat);
                None
            }
            Observation::Applied { seat, applied, disk } => {
                let before = self.seen.insert(*seat, applied.index).unwrap_or(0);
                if before >= applied.index {
                    return None;
                }
                let mut wrong = None;
                for entry in disk.entries(before + 1, applied.index) {
                    let (index, term) = (entry.log_id.index, entry.log_id.leader_id.term);
                    let first = *self.applied.entry(index).or_insert(term);
                    let last = self.last_of.entry(term).or_default();
                    *last = index.max(*last);
                    if first != term {
                        wrong = Some(format!("at index {index} term {first} was applied, then term {term}"));
                    }
                }
                wrong
            }
            Observation::Leads { me, term, disk, .. } => {
                let mut before = self.last_of.range(..term.0);
                let (of, last) = before.next_back()?;
                let lacks = !disk.holds(*last, *of);
                lacks.then(|| format!("{me} leads term {term} without entry {last} of term {of}"))
            }
            _ => None,
        }
    }
}
