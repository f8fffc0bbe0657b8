//! A voter that has made a promise to a leader votes for no other member, itself included, until the promise expires. A
//! restart does not end the promise. A leader's promise to itself lasts as long as its gate is open.
//!
//! A promise ends early in these cases (FENCING.md, section 2):
//!
//! - The leader hands over.
//! - The leader's process has really died. A voter's belief that it has died is not enough.
//! - The voter makes a promise to the leader of a later term.
//! - The vote is for a transfer. The leader of the preceding term must then have handed over to this very candidate.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_model::{Incarnation, Term};

use super::{Invariant, Observation};

#[derive(Default)]
pub struct PromiseKept {
    /// Each voter's promise to the leader of the newest term.
    promises: BTreeMap<Incarnation, Promise>,
    /// The terms whose leaders handed over, and to whom.
    handed_over: BTreeSet<(Term, Incarnation)>,
    /// For each member, the newest term that it led in a process that has since died.
    died: BTreeMap<Incarnation, Term>,
}

#[derive(Clone, Copy)]
struct Promise {
    leader: Incarnation,
    of: Term,
    until: Duration,
}

impl Invariant for PromiseKept {
    const PROPERTY: &'static str = "no vote while a promise stands";

    fn see(&mut self, at: Duration, seen: &Observation<'_>) -> Option<String> {
        match seen {
            Observation::Promises { voter, leader, term, until } => {
                let newer = Promise { leader: *leader, of: *term, until: *until };
                let kept = self.promises.entry(*voter).or_insert(newer);
                if newer.of > kept.of {
                    *kept = newer;
                } else if newer.of == kept.of {
                    kept.until = kept.until.max(newer.until);
                }
                None
            }
            Observation::Transfers { term, to, .. } => {
                self.handed_over.insert((*term, *to));
                None
            }
            Observation::Dies { leader, term } => {
                self.died.insert(*leader, *term);
                None
            }
            Observation::Votes { voter, term, open: Some(open), .. } if open.term() < *term => {
                Some(format!("{voter} votes in term {term} while its permit of term {} is open", open.term()))
            }
            Observation::Votes { term, candidate, by_transfer: true, .. }
                if !self.handed_over.contains(&(Term(term.0 - 1), *candidate)) =>
            {
                Some(format!(
                    "{candidate} asks for term {term} as for a transfer, and nobody handed over to it"
                ))
            }
            Observation::Votes { voter, term, candidate, by_transfer, .. } => {
                let Promise { leader, of, until } = *self.promises.get(voter)?;
                let binds = leader != *candidate && of < *term && at < until;
                let dead = self.died.get(&leader).is_some_and(|led| of <= *led);
                let freed = *by_transfer || self.handed_over.iter().any(|(term, _)| *term == of);
                (binds && !dead && !freed).then(|| {
                    let left = until - at;
                    format!("{voter} votes for {candidate} in term {term}, bound to {leader} of term {of} for another {left:?}")
                })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: Duration = Duration::from_secs(1_000);

    fn votes(voter: u64, term: u64, candidate: u64, by_transfer: bool) -> Observation<'static> {
        let (voter, candidate) = (Incarnation(voter), Incarnation(candidate));
        Observation::Votes { voter, term: Term(term), candidate, open: None, by_transfer }
    }

    fn bound() -> PromiseKept {
        let mut i = PromiseKept::default();
        let promise = Observation::Promises {
            voter: Incarnation(2),
            leader: Incarnation(1),
            term: Term(4),
            until: NEVER,
        };
        assert_eq!(i.see(Duration::ZERO, &promise), None);
        i
    }

    #[test]
    fn a_broken_promise_is_a_violation() {
        assert!(bound().see(Duration::ZERO, &votes(2, 5, 3, false)).is_some());
        assert_eq!(bound().see(NEVER, &votes(2, 5, 3, false)), None, "the promise has expired");
        assert_eq!(
            bound().see(Duration::ZERO, &votes(2, 5, 1, false)),
            None,
            "the vote is for the promised leader"
        );
    }

    #[test]
    fn a_transfer_vote_needs_a_matching_handover() {
        let handed = |term| {
            let mut i = bound();
            let seen = Observation::Transfers {
                leader: Incarnation(1),
                term: Term(term),
                to: Incarnation(3),
                in_flight: 0,
            };
            assert_eq!(i.see(Duration::ZERO, &seen), None);
            i
        };
        assert_eq!(handed(4).see(Duration::ZERO, &votes(2, 5, 3, true)), None);
        assert!(bound().see(Duration::ZERO, &votes(2, 5, 3, true)).is_some(), "no leader has handed over");
        assert!(handed(4).see(Duration::ZERO, &votes(2, 6, 3, true)).is_some(), "a term too late");
        assert!(
            handed(4).see(Duration::ZERO, &votes(2, 5, 2, true)).is_some(),
            "the handover went to another member"
        );
    }
}
