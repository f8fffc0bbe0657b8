//! The promise that this member makes as a voter, and the conditions that release it early (FENCING.md, section 2).

use crate::decide::timing::DEAD_LEADER_PERIOD;
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Term, Time};

/// A voter's promise to a leader, which is identified by its term. Each time this member acknowledges an append, it
/// promises not to vote for anyone else for the length of a lease.
///
/// Two events release the promise early. One is a transfer by the leader itself. The other is the death of the leader's
/// process, if both the candidate *and* the voter have seen it. Because both must agree, one member cannot win votes by
/// mistaking a live leader for dead.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Promise {
    /// The latest term in which this member acknowledged an append. The resulting promise expires at `until`.
    term: Term,
    until: Time,
    /// The newest term in which this member voted, for itself or for another.
    voted_term: Term,
    /// The latest term whose leader has started a transfer. Acknowledging that leader's appends no longer creates a
    /// promise.
    transferring_term: Term,
    /// The term whose leader has died, and when this member noticed.
    leader_death: Option<(Term, Time)>,
    /// The term whose leader this member mistakenly considered dead. Further signs that this leader has died are
    /// ignored.
    mistaken_death_term: Term,
}

/// What a member makes of an append.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendDecision {
    Accept,
    /// Ignore the append: its leader is dead, as far as this member knows.
    IgnoreDeadLeader,
    /// Accept the append: the leader was believed dead, but is alive.
    LeaderIsAlive,
}

impl Promise {
    /// Decides whether an append of `term` may be accepted at `now`.
    pub fn on_append(&mut self, term: Term, now: Time) -> AppendDecision {
        match self.leader_death {
            Some((dead_term, _)) if dead_term != term || mutant::on(Mutant::DeafToTheDead) => {
                AppendDecision::Accept
            }
            Some((_, at)) if now.since(at) < DEAD_LEADER_PERIOD => AppendDecision::IgnoreDeadLeader,
            Some((dead_term, _)) => {
                self.leader_death = None;
                self.mistaken_death_term = dead_term;
                AppendDecision::LeaderIsAlive
            }
            None => AppendDecision::Accept,
        }
    }

    /// Promises to vote for nobody else before `until`, because an append of `term` was accepted.
    ///
    /// Returns false if the append must not be acknowledged. That is the case if this member has meanwhile voted in a
    /// later term, or has seen the leader of `term` die.
    pub fn acknowledge(&mut self, term: Term, until: Time) -> bool {
        if self.voted_term > term {
            return false;
        }
        let ignores_death = mutant::on(Mutant::DeafToTheDead) || mutant::on(Mutant::NoAckToTheDead);
        if self.leader_death.is_some_and(|(dead_term, _)| dead_term == term) && !ignores_death {
            return false;
        }
        if term > self.term {
            self.term = term;
            self.until = Time::default();
        }
        if term == self.term && term != self.transferring_term {
            self.until = self.until.max(until);
        }
        true
    }

    /// Returns true if the promise no longer binds this member at `now`. The member may then vote for a peer, or count
    /// the peer's vote. If the peer has seen a leader die, `peer_dead_term` is that leader's term. Otherwise it is zero.
    pub fn may_vote(&self, now: Time, peer_dead_term: Term) -> bool {
        let has_expired = now >= self.until || mutant::on(Mutant::OwnPromise);
        let peer_saw_death = peer_dead_term == self.term || mutant::on(Mutant::OneSawTheEnd);
        has_expired || (self.dead_leader_term(now) == self.term && peer_saw_death)
    }

    /// Whether this member may ask for votes at `now`.
    pub fn may_campaign(&self, now: Time) -> bool {
        self.may_vote(now, self.dead_leader_term(now))
    }

    /// Notes that this member has voted in `term`.
    pub fn record_vote(&mut self, term: Term) {
        self.voted_term = self.voted_term.max(term);
    }

    /// Releases the promise to the leader of `term`, because that leader is transferring its leadership.
    pub fn release(&mut self, term: Term) {
        self.transferring_term = self.transferring_term.max(term);
        if self.term == term {
            self.until = Time::default();
        }
    }

    /// Records that the leader of `term` has died. Returns false and does nothing if this member does not follow that
    /// leader, or has already declared it dead once.
    pub fn record_leader_death(&mut self, term: Term, now: Time) -> bool {
        let is_new_death = term == self.term && self.voted_term <= term && !self.has_declared_dead(term);
        if is_new_death {
            self.leader_death = Some((term, now));
        }
        is_new_death
    }

    /// Returns true if this member has already concluded, rightly or wrongly, that the leader of `term` is dead. A
    /// lifeline to that leader, the connection whose end shows its death, would then provide no new information.
    pub fn has_declared_dead(&self, term: Term) -> bool {
        self.leader_death.is_some_and(|(dead_term, _)| dead_term == term) || term == self.mistaken_death_term
    }

    /// Returns the term whose leader died within the last [`DEAD_LEADER_PERIOD`], or zero if there is none. After that
    /// period the death is ignored, because the lack of a new leader suggests that this member was mistaken. If the
    /// leader really is dead, the other members' promises expire anyway.
    pub fn dead_leader_term(&self, now: Time) -> Term {
        self.leader_death
            .filter(|(_, at)| now.since(*at) < DEAD_LEADER_PERIOD)
            .map_or(Term(0), |(term, _)| term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T: Term = Term(4);
    const NONE: Term = Term(0);

    fn ms(n: u64) -> Time {
        Time::from_millis(n)
    }

    /// A promise to the leader of term 4 until 200 ms.
    fn bound() -> Promise {
        let mut p = Promise::default();
        assert!(p.may_vote(ms(0), NONE));
        assert!(p.acknowledge(T, ms(200)));
        p
    }

    #[test]
    fn a_promise_binds_until_it_expires() {
        let mut p = bound();
        assert!(!p.may_vote(ms(199), NONE) && !p.may_campaign(ms(199)));
        assert!(p.may_vote(ms(200), NONE) && p.may_campaign(ms(200)));
        assert!(p.acknowledge(T, ms(250)));
        assert!(p.acknowledge(T, ms(240)), "an older append does not shorten the promise");
        assert!(!p.may_vote(ms(249), NONE));
        assert!(p.acknowledge(Term(3), ms(900)), "an older leader binds nobody");
        assert!(p.may_vote(ms(250), NONE));
    }

    #[test]
    fn a_death_releases_only_if_both_saw_it() {
        let mut p = bound();
        assert!(!p.may_vote(ms(100), T), "the voter has not seen the death");
        assert!(p.record_leader_death(T, ms(100)));
        assert!(!p.may_vote(ms(100), NONE), "the candidate has not seen the death");
        assert!(!p.may_vote(ms(100), Term(3)), "the candidate saw another leader die");
        assert!(p.may_vote(ms(100), T) && p.may_campaign(ms(100)));
    }

    #[test]
    fn a_death_releases_for_one_second_only() {
        let mut p = Promise::default();
        assert!(p.acknowledge(T, ms(5_000)));
        assert!(p.record_leader_death(T, ms(100)));
        assert_eq!((p.dead_leader_term(ms(1_099)), p.dead_leader_term(ms(1_100))), (T, NONE));
        assert!(p.may_vote(ms(1_099), T) && p.may_campaign(ms(1_099)));
        assert!(
            !p.may_vote(ms(1_100), T) && !p.may_campaign(ms(1_100)),
            "the promise binds again, even without a new append"
        );
        assert!(!p.record_leader_death(T, ms(2_000)), "a leader is declared dead only once");
    }

    #[test]
    fn a_dead_leader_is_ignored_for_a_second() {
        let mut p = bound();
        p.record_leader_death(T, ms(100));
        assert_eq!(p.on_append(T, ms(1099)), AppendDecision::IgnoreDeadLeader);
        assert!(!p.acknowledge(T, ms(300)), "an append in progress is not acknowledged");
        assert_eq!(p.on_append(Term(5), ms(1099)), AppendDecision::Accept, "another leader is heard");
        assert_eq!(p.on_append(T, ms(1100)), AppendDecision::LeaderIsAlive);
        assert_eq!(p.on_append(T, ms(1101)), AppendDecision::Accept);
        assert!(p.acknowledge(T, ms(1300)));
        assert!(!p.may_vote(ms(1299), T), "the promise binds again, although Raft's own lease stays off");
        assert!(
            !p.record_leader_death(T, ms(1200)),
            "after one mistake, signs of that leader's death are ignored"
        );
        assert!(p.acknowledge(Term(5), ms(1400)));
        assert!(p.record_leader_death(Term(5), ms(1300)));
    }

    #[test]
    fn a_vote_ends_acknowledgements_of_older_terms() {
        let mut p = bound();
        p.record_vote(Term(5));
        assert!(!p.acknowledge(T, ms(300)));
        assert!(p.may_vote(ms(200), NONE));
        assert!(!p.record_leader_death(T, ms(100)), "the member no longer follows that leader");
        assert!(p.acknowledge(Term(5), ms(400)));
    }

    #[test]
    fn a_transfer_releases_for_the_whole_term() {
        let mut p = bound();
        p.release(T);
        assert!(p.may_vote(ms(0), NONE));
        assert!(p.acknowledge(T, ms(300)));
        assert!(p.may_vote(ms(0), NONE));
        assert!(p.acknowledge(Term(5), ms(400)));
        assert!(!p.may_vote(ms(399), NONE));
    }

    #[test]
    fn an_unfollowed_leaders_death_is_ignored() {
        let mut p = Promise::default();
        assert!(!p.record_leader_death(NONE, ms(0)));
        assert!(!p.record_leader_death(T, ms(0)));
        assert!(!bound().record_leader_death(Term(3), ms(0)));
        assert!(!bound().record_leader_death(Term(5), ms(0)));
    }
}
