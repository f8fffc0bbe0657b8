//! Delays elections to allow for slow disks.
//!
//! The target of a transfer syncs its own vote to disk before it asks for the other votes. The voters wait for that
//! sync. Otherwise their election timeouts would always expire before the target's request arrives.
//!
//! openraft starts its election timeout before it saves a vote. If saving takes longer than the timeout, a split vote
//! repeats itself: both candidates start a new election as soon as their saves finish. A random pause after the save
//! breaks the tie. The pause also gives the voters time to sync, because a candidate that starts a new election loses
//! any votes that are still being saved.

use std::time::Duration;

use crate::decide::backoff::Backoff;
use crate::decide::timing::{ELECTION_PAUSE_MAX, LONGEST_TRANSFER};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Term, Time};

/// Returns the extra time to allow for a transfer if each disk sync on the target takes `sync`. The target may need
/// four syncs: a disk probe, its vote for the current leader, the last log entry, and its vote for itself. A fifth is
/// added as a margin.
pub(crate) fn transfer_delay(sync: Duration) -> Duration {
    if mutant::on(Mutant::WaitForTarget) {
        Duration::ZERO
    } else {
        sync.saturating_mul(5).min(LONGEST_TRANSFER)
    }
}

/// Backoff state for elections. Counts this member's votes since it last knew of a leader.
#[derive(Debug)]
pub struct ElectionBackoff {
    pause_range: Backoff,
    /// The newest term in which this member has voted.
    term: Term,
    votes: u32,
    pause_ends: Option<Time>,
    /// Until this time we start no election, so that the target of the latest transfer can request votes first.
    transfer_ends: Time,
}

impl ElectionBackoff {
    /// Creates the state with no votes counted. The first pause is shorter than any election timeout, so it has no
    /// effect if the disk is fast.
    pub fn new(election_min: Duration) -> Self {
        let pause_range = Backoff { first: election_min / 2, longest: ELECTION_PAUSE_MAX };
        Self { pause_range, term: Term(0), votes: 0, pause_ends: None, transfer_ends: Time::default() }
    }

    /// Pauses this member's campaigning after it has saved a vote for any candidate, including itself. `random` picks
    /// the length of the pause from a range that doubles with each election.
    pub fn on_vote_saved(&mut self, term: Term, now: Time, random: u64) {
        if term <= self.term {
            return;
        }
        self.term = term;
        self.votes = self.votes.saturating_add(1);
        let share = u32::try_from(random % 1_000).unwrap_or_default();
        self.pause_ends = Some(now + self.pause_range.delay_after(self.votes) * share / 1_000);
    }

    /// Delays our next election because the leadership is being transferred to another member. `sync` is how long that
    /// member's disk takes to sync.
    pub fn on_transfer(&mut self, now: Time, sync: Duration) {
        self.transfer_ends = now + transfer_delay(sync);
    }

    /// Resets the backoff when this member becomes the leader or hears from one.
    pub fn on_leader_known(&mut self) {
        self.votes = 0;
        self.pause_ends = None;
    }

    /// Whether this member may ask a voter for its vote in a new election. `sync` is how long that voter's disk takes
    /// to sync. The pause between elections is extended by two such syncs: one that may be in progress, and one to save
    /// the vote.
    pub fn may_request_vote(&self, now: Time, sync: Duration) -> bool {
        let has_paused = self.pause_ends.is_none_or(|end| now >= end + sync.min(ELECTION_PAUSE_MAX) * 2);
        now >= self.transfer_ends && (has_paused || mutant::on(Mutant::ElectionPause))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: Duration = Duration::ZERO;

    #[test]
    fn a_voter_waits_for_a_slow_transfer() {
        let now = Time::from_millis(10_000);
        let mut elections = ElectionBackoff::new(Duration::from_millis(100));
        elections.on_transfer(now, Duration::from_millis(500));
        // The old leader's last append may come after its transfer.
        elections.on_leader_known();
        assert!(!elections.may_request_vote(now + Duration::from_millis(2_499), FAST));
        assert!(elections.may_request_vote(now + Duration::from_millis(2_500), FAST));
    }

    #[test]
    fn a_candidate_waits_for_a_slow_voter() {
        let now = Time::from_millis(10_000);
        let sync = Duration::from_millis(600);
        let mut elections = ElectionBackoff::new(Duration::from_millis(100));
        assert!(elections.may_request_vote(now, sync), "the first election does not wait");
        elections.on_vote_saved(Term(2), now, 0);
        assert!(elections.may_request_vote(now, FAST));
        assert!(!elections.may_request_vote(now + Duration::from_millis(1_199), sync));
        assert!(elections.may_request_vote(now + Duration::from_millis(1_200), sync));
    }

    #[test]
    fn the_pause_grows_until_a_leader_is_known() {
        let now = Time::from_millis(10_000);
        let half = 500;
        let mut elections = ElectionBackoff::new(Duration::from_millis(100));
        for (term, pause_ms) in (1..).map(Term).zip([25, 50, 100, 200, 400, 500, 500]) {
            // A candidate asks each voter in the same term, so repeated calls must count once.
            elections.on_vote_saved(term, now, half);
            elections.on_vote_saved(term, now, half);
            assert!(!elections.may_request_vote(now + Duration::from_millis(pause_ms - 1), FAST));
            assert!(elections.may_request_vote(now + Duration::from_millis(pause_ms), FAST));
        }
        elections.on_leader_known();
        assert!(elections.may_request_vote(now, FAST));
        elections.on_vote_saved(Term(8), now, half);
        assert!(elections.may_request_vote(now + Duration::from_millis(25), FAST));
    }
}
