//! The leader's lease: how long it can safely assume that no other leader has been elected (FENCING.md, F-a, holes 3
//! and 4).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_model::mutant::{self, Mutant};
use vipd_model::{Incarnation, Term, Time};

/// The promises that voters made to the leader of one term.
///
/// When a voter acknowledges an append sent at time `s`, it may promise not to vote for anyone else for a duration `g`.
/// The promise lasts at least until `s + g`, because the voter starts its timer only after the append arrives. The
/// leader relies on only 99 % of `g`, to allow for clock drift.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Lease {
    term: Term,
    since: Time,
    promise_ends: BTreeMap<Incarnation, Time>,
    /// For each member, the send time of the latest append that it has acknowledged.
    last_acknowledged: BTreeMap<Incarnation, Time>,
}

impl Lease {
    /// Creates a lease with no promises yet, for a leader that was elected in `term` at `now`.
    pub fn begin(term: Term, now: Time) -> Self {
        Self { term, since: now, ..Self::default() }
    }

    /// When this term's leader was elected.
    pub fn since(&self) -> Time {
        self.since
    }

    /// Returns the send time of the latest append that `from` has acknowledged.
    pub fn last_acknowledged(&self, from: Incarnation) -> Option<Time> {
        self.last_acknowledged.get(&from).copied()
    }

    /// Records that voter `from` has acknowledged an append in `term`, with a promise that lasts for `granted`. `sent`
    /// must be the send time of that exact append, not of a later one.
    pub fn acknowledge(&mut self, term: Term, from: Incarnation, sent: Time, granted: Duration) {
        if term != self.term {
            return;
        }
        let counted = if mutant::on(Mutant::Drift) { granted } else { granted.mul_f64(0.99) };
        let until = sent + counted;
        let newest = self.last_acknowledged.entry(from).or_insert(sent);
        *newest = sent.max(*newest);
        let best = self.promise_ends.entry(from).or_insert(until);
        *best = until.max(*best);
    }

    /// The end of the lease: the first moment at which a majority could be free to elect another leader.
    ///
    /// In each set of voters, take the quorum whose promises last longest. The lease ends when the first of those
    /// promises expires. `me` counts as a promise that never expires, because a leader with an open permit votes for
    /// nobody. Returns `None` if no quorum has acknowledged.
    pub fn deadline(&self, me: Incarnation, configs: &[BTreeSet<Incarnation>]) -> Option<Time> {
        if mutant::on(Mutant::JointLease) {
            return configs.last().and_then(|voters| self.deadline_in(me, voters));
        }
        // `None` sorts before any `Some`, so there is no lease if any voter set lacks a quorum.
        configs.iter().map(|voters| self.deadline_in(me, voters)).min().flatten()
    }

    fn deadline_in(&self, me: Incarnation, voters: &BTreeSet<Incarnation>) -> Option<Time> {
        let mut ends: Vec<Time> = voters
            .iter()
            .filter_map(|v| if *v == me { Some(Time::MAX) } else { self.promise_ends.get(v).copied() })
            .collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        let quorum = voters.len() / 2 + 1;
        ends.get(quorum - 1).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: Incarnation = Incarnation(1);
    const B: Incarnation = Incarnation(2);
    const C: Incarnation = Incarnation(3);

    fn ms(n: u64) -> Time {
        Time::from_millis(n)
    }

    fn three() -> Vec<BTreeSet<Incarnation>> {
        vec![[ME, B, C].into()]
    }

    fn lease(acks: &[(Incarnation, u64, u64)]) -> Lease {
        let mut l = Lease::begin(Term(1), Time::default());
        for (who, sent, granted) in acks {
            l.acknowledge(Term(1), *who, ms(*sent), Duration::from_millis(*granted));
        }
        l
    }

    #[test]
    fn a_lease_needs_a_quorum() {
        assert_eq!(lease(&[]).deadline(ME, &three()), None);
        assert_eq!(lease(&[]).deadline(ME, &[]), None, "an empty membership has no quorum");
    }

    #[test]
    fn the_longer_of_two_promises_counts() {
        assert_eq!(lease(&[(B, 1000, 200)]).deadline(ME, &three()), Some(ms(1198)));
        assert_eq!(lease(&[(B, 1000, 200), (C, 1050, 200)]).deadline(ME, &three()), Some(ms(1248)));
    }

    #[test]
    fn hole_3_each_promise_has_its_own_length() {
        assert_eq!(lease(&[(B, 1000, 100), (C, 1000, 300)]).deadline(ME, &three()), Some(ms(1297)));
        let five = vec![[ME, B, C, Incarnation(4), Incarnation(5)].into()];
        let l = lease(&[(B, 1000, 100), (C, 1000, 300)]);
        assert_eq!(l.deadline(ME, &five), Some(ms(1099)), "the majority's shortest promise counts");
    }

    #[test]
    fn a_late_acknowledgement_shortens_nothing() {
        assert_eq!(lease(&[(B, 1000, 200), (B, 900, 200)]).deadline(ME, &three()), Some(ms(1198)));
    }

    #[test]
    fn strangers_and_other_terms_do_not_count() {
        let mut l = lease(&[]);
        l.acknowledge(Term(2), B, ms(1000), Duration::from_millis(200));
        l.acknowledge(Term(1), Incarnation(9), ms(1000), Duration::from_millis(200));
        assert_eq!(l.deadline(ME, &three()), None);
    }

    #[test]
    fn a_joint_membership_needs_both_majorities() {
        let joint = vec![[ME, B, C].into(), [ME, C, Incarnation(4)].into()];
        assert_eq!(lease(&[(B, 1000, 200)]).deadline(ME, &joint), None);
        assert_eq!(lease(&[(C, 1000, 200)]).deadline(ME, &joint), Some(ms(1198)));
    }

    #[test]
    fn a_nonvoting_leader_does_not_count_itself() {
        let without: Vec<BTreeSet<_>> = vec![[B, C].into()];
        assert_eq!(lease(&[(B, 1000, 200)]).deadline(ME, &without), None);
        assert_eq!(lease(&[(B, 1000, 200), (C, 1010, 200)]).deadline(ME, &without), Some(ms(1198)));
    }

    #[test]
    fn a_sole_voters_lease_never_ends() {
        assert_eq!(lease(&[]).deadline(ME, &[[ME].into()]), Some(Time::MAX));
    }
}
