//! No change of the voters begins that costs the quorum: a majority of the new ones has acknowledged what the leader sends
//! lately, or has come with that very change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_model::{Incarnation, Term};

use super::{Invariant, Seen};

#[derive(Default)]
pub struct QuorumKept(BTreeMap<(Term, Incarnation), Duration>);

/// The leader counts whoever has answered within a second, and hears of a silence later than the referee.
const LATELY: Duration = Duration::from_secs(3);

/// It may also wait for a newcomer for 3 s after it has counted the others.
const WITH_A_NEWCOMER: Duration = Duration::from_secs(7);

impl Invariant for QuorumKept {
    const PROPERTY: &'static str = "a change of members keeps the quorum";

    fn see(&mut self, at: Duration, seen: &Seen<'_>) -> Option<String> {
        match seen {
            Seen::Acknowledged { voter, term, .. } => {
                self.0.insert((*term, *voter), at);
                None
            }
            Seen::Changes { leader, term, before, after } => {
                let lately = if after.is_subset(before) { LATELY } else { WITH_A_NEWCOMER };
                let answers = |id: &&Incarnation| {
                    let heard = self.0.get(&(*term, **id)).is_some_and(|last| at - *last < lately);
                    *id == leader || heard || !before.contains(*id)
                };
                let answer = after.iter().filter(answers).count();
                let (all, quorum) = (after.len(), after.len() / 2 + 1);
                (answer < quorum)
                    .then(|| format!("{leader} begins a change after which {answer} of {all} voters answer"))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use vipd_model::Time;

    use super::*;

    #[test]
    fn a_change_that_leaves_no_majority_that_answers_is_seen() {
        let i = &mut QuorumKept::default();
        let id = Incarnation;
        let answer = |i: &mut QuorumKept, voter, at| {
            let (sent, granted) = (Time::default(), Duration::ZERO);
            let seen = Seen::Acknowledged { seat: 0, voter: id(voter), term: Term(1), sent, granted };
            assert_eq!(i.see(Duration::from_secs(at), &seen), None);
        };
        answer(i, 2, 1);
        answer(i, 3, 20);
        let all: BTreeSet<_> = [1, 2, 3].map(id).into();
        let mut changes = |after: &[u64]| {
            let after: BTreeSet<_> = after.iter().copied().map(id).collect();
            let seen = Seen::Changes { leader: id(1), term: Term(1), before: &all, after: &after };
            i.see(Duration::from_secs(21), &seen).is_some()
        };
        assert!(changes(&[1, 2]), "2 has been silent for 20 s");
        assert!(!changes(&[1, 3]) && !changes(&[1, 2, 3]) && !changes(&[1, 4]));
    }
}
