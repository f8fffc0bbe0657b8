//! Turns this member's verdicts into the outages of the timeline.
//!
//! The leader records the outages, because it knows most about the routes. If no member leads, each records what it sees. A
//! member cannot tell that from being cut off, so a member that has kept the majority later strikes such a record out.

use std::time::Duration;

use super::Timeline;
use super::entries::{Entry, What};
use vipd_api::proto::Problem;
use vipd_api::verdict::Verdict;
use vipd_engine::decide::Now;
use vipd_model::{Time, WallMs, millis};

/// A shorter failure is left out. If a move has ended it, the history has that move.
const OUTAGE_MIN: Duration = Duration::from_secs(1);

/// A shorter time without a majority is an election.
const MAJORITY_LOSS_MIN: Duration = Duration::from_secs(3);

/// How many changing causes one outage gets, so that it cannot push all others out of the timeline.
const CAUSES_MAX: u32 = 4;

/// What a member sees at one moment.
#[derive(Debug)]
pub(crate) struct Sight {
    pub has_majority: bool,
    pub is_leader: bool,
    /// `None` if the clients are served, if that is unknown, or if the leader judges for this member.
    pub failure: Option<Failure>,
}

#[derive(Debug)]
pub(crate) struct Failure {
    pub verdict: Verdict,
    pub problem: Problem,
    /// The first sign of the failure. A verdict comes later, because it waits for proof.
    pub first_sign: Time,
}

/// The part of an outage that this member has recorded, and not ended.
#[derive(Debug)]
struct OpenPart {
    entry: Entry,
    failure: Failure,
    has_majority: bool,
    /// 1 for the first part of the outage.
    number: u32,
}

#[derive(Debug, Default)]
pub(crate) struct OutageWatch {
    open: Option<OpenPart>,
    /// The beginning of a failure that is too young for an entry.
    candidate: Option<Time>,
    /// Since when this member has had a majority, and when it last had one.
    majority: Option<(WallMs, Time)>,
    leader_since: Option<WallMs>,
}

impl OutageWatch {
    pub(crate) fn observe(&mut self, now: Now, sight: Sight, timeline: &Timeline) {
        match sight.failure {
            Some(failure) => self.on_failure(now, failure, sight.has_majority, timeline),
            None => self.end_part(now.wall, timeline),
        }
        let leads = sight.has_majority && sight.is_leader;
        self.leader_since = leads.then(|| self.leader_since.unwrap_or(now.wall));
        if sight.has_majority {
            self.correct_others(now, timeline);
        }
    }

    fn on_failure(&mut self, now: Now, failure: Failure, has_majority: bool, timeline: &Timeline) {
        if self.open.as_ref().is_some_and(|open| open.covers(&failure, has_majority)) {
            self.candidate = None;
            return;
        }
        // One sight is never enough, because the reports may contradict each other for a moment during a move.
        let Some(began) = self.candidate else {
            self.candidate = Some(if self.open.is_some() { now.time } else { failure.first_sign });
            return;
        };
        let age = now.time.since(began);
        if age < if has_majority { OUTAGE_MIN } else { MAJORITY_LOSS_MIN } {
            return;
        }
        let at = WallMs(now.wall.0.saturating_sub(millis(age)));
        let number = self.open.as_ref().map_or(1, |open| open.number + 1);
        self.end_part(at, timeline);
        let what =
            What::Outage { verdict: failure.verdict, cause: failure.problem.statement(), has_majority };
        self.open = Some(OpenPart { entry: timeline.add(at, what), failure, has_majority, number });
    }

    fn end_part(&mut self, at: WallMs, timeline: &Timeline) {
        self.candidate = None;
        if let Some(open) = self.open.take() {
            timeline.end_outages(|entry, _| (*entry == open.entry).then_some(at));
        }
    }

    /// Ends the outages whose observers were cut off, or have been lost.
    fn correct_others(&mut self, now: Now, timeline: &Timeline) {
        let majority_since = match self.majority {
            Some((since, last)) if now.time.since(last) < MAJORITY_LOSS_MIN => since,
            Some(_) | None => now.wall,
        };
        self.majority = Some((majority_since, now.time));
        timeline.end_outages(|entry, end| {
            let is_own = self.open.as_ref().is_some_and(|open| open.entry == *entry);
            match entry.what {
                _ if is_own => None,
                What::Outage { has_majority: false, .. } => Some(majority_since),
                _ if end.is_none() => self.leader_since,
                _ => None,
            }
        });
    }
}

impl OpenPart {
    /// Returns true if `failure` needs no part of its own. A problem's summary is not compared, because it has figures.
    fn covers(&self, failure: &Failure, has_majority: bool) -> bool {
        let (old, new) = (&self.failure.problem, &failure.problem);
        let has_same_cause =
            self.failure.verdict == failure.verdict && old.members == new.members && old.reason == new.reason;
        self.has_majority == has_majority && (has_same_cause || self.number >= CAUSES_MAX)
    }
}
