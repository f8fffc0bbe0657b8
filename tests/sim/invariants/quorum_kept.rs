//! A leader starts no change of the voters that would cost the quorum. A majority of the new voters must have
//! acknowledged an append recently, or be added by this change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_model::{Incarnation, Term};

use super::{Invariant, Observation};

#[derive(Default)]
pub struct QuorumKept(BTreeMap<(Term, Incarnation), Duration>);

/// The leader counts every member that has responded within a second. The window is longer because the leader notices a
/// silence later than the referee does.
const RECENT_WINDOW: Duration = Duration::from_secs(3);

/// The leader may also wait 3 s for a newcomer after it has counted the other members.
const WINDOW_WITH_NEWCOMER: Duration = Duration::from_secs(7);

impl Invariant for QuorumKept {
    const PROPERTY: &'static str = "a change of members keeps the quorum";

    fn see(&mut self, at: Duration, seen: &Observation<'_>) -> Option<String> {
        match seen {
            Observation::Acknowledged { voter, term, .. } => {
                self.0.insert((*term, *voter), at);
                None
            }
            Observation::ChangesVoters { leader, term, before, after } => {
                let lately = if after.is_subset(before) { RECENT_WINDOW } else { WINDOW_WITH_NEWCOMER };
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
    fn losing_the_quorum_is_a_violation() {
        let i = &mut QuorumKept::default();
        let id = Incarnation;
        let answer = |i: &mut QuorumKept, voter, at| {
            let (sent, granted) = (Time::default(), Duration::ZERO);
            let seen = Observation::Acknowledged { seat: 0, voter: id(voter), term: Term(1), sent, granted };
            assert_eq!(i.see(Duration::from_secs(at), &seen), None);
        };
        answer(i, 2, 1);
        answer(i, 3, 20);
        let all: BTreeSet<_> = [1, 2, 3].map(id).into();
        let mut changes = |after: &[u64]| {
            let after: BTreeSet<_> = after.iter().copied().map(id).collect();
            let seen =
                Observation::ChangesVoters { leader: id(1), term: Term(1), before: &all, after: &after };
            i.see(Duration::from_secs(21), &seen).is_some()
        };
        assert!(changes(&[1, 2]), "2 has been silent for 20 s");
        assert!(!changes(&[1, 3]) && !changes(&[1, 2, 3]) && !changes(&[1, 4]));
    }
}
