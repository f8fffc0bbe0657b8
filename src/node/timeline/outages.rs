//! Turns this member's verdicts into the outages of the timeline.
//!
//! The leader records the outages, because it knows most about the routes. If no member leads, each records what it sees. A
//! member cannot tell that from being cut off, so a member that has kept the majority later strikes such a record out.

use std::collections::VecDeque;
use std::time::Duration;

use super::EventTimeline;
use super::entries::{TimelineEvent, TimelineRecord};
use vipd_api::proto::Problem;
use vipd_api::verdict::Verdict;
use vipd_engine::decide::StepTime;
use vipd_model::{Name, Time, WallMs, millis};

/// A shorter failure is left out. If a move has ended it, the history has that move.
pub(crate) const OUTAGE_MIN: Duration = Duration::from_secs(1);

/// A shorter time without a majority is an election.
const MAJORITY_LOSS_MIN: Duration = Duration::from_secs(3);

/// How many changing causes one outage gets, so that it cannot push all others out of the timeline.
const CAUSES_MAX: u32 = 4;

/// How many losses of the majority a member remembers. They matter only while another member stays cut off.
const MAJORITY_SPANS_MAX: usize = 16;

/// What a member sees at one moment.
#[derive(Debug)]
pub(crate) struct ServiceObservation {
    pub has_majority: bool,
    pub leader: Option<Name>,
    /// How long a follower has not heard its leader. It gives the majority up only after some time.
    pub leader_silence: Duration,
    /// `None` if the clients are served, if that is unknown, or if the leader judges for this member.
    pub failure: Option<ServiceFailure>,
}

#[derive(Debug)]
pub(crate) struct ServiceFailure {
    pub verdict: Verdict,
    pub problem: Problem,
    /// The first sign of the failure. A verdict comes later, because it waits for proof.
    pub first_sign: Time,
}

/// The part of an outage that this member has recorded, and not ended.
#[derive(Debug)]
struct OngoingOutageSegment {
    entry: TimelineRecord,
    failure: ServiceFailure,
    has_majority: bool,
    /// 1 for the first part of the outage.
    number: u32,
}

/// A time in which this member has had a majority, apart from elections.
#[derive(Debug)]
struct MajoritySpan {
    from: WallMs,
    /// The last contact with the majority.
    until: WallMs,
    last_observed: Time,
}

#[derive(Debug, Default)]
pub(crate) struct OutageRecorder {
    open_part: Option<OngoingOutageSegment>,
    /// The beginning of a failure that is too young for an entry.
    pending_failure_since: Option<Time>,
    /// The newest span comes first.
    majority_spans: VecDeque<MajoritySpan>,
    /// The leader that this member follows or is, and since when.
    leader: Option<(Name, WallMs)>,
}

impl OutageRecorder {
    pub(crate) fn observe(
        &mut self,
        now: StepTime,
        observation: ServiceObservation,
        timeline: &EventTimeline,
    ) {
        let ServiceObservation { has_majority, leader, leader_silence, failure } = observation;
        if has_majority && self.open_part.as_ref().is_some_and(|open| !open.has_majority) {
            // That part may be struck out, so the next one has to begin with its own first sign.
            self.end_part(now.wall, timeline);
        }
        match failure {
            Some(failure) => self.on_failure(now, failure, has_majority, timeline),
            None => self.end_part(now.wall, timeline),
        }
        if has_majority {
            self.on_majority(now, leader, leader_silence);
            timeline.end_outages(|entry, end| self.latest_possible_end(entry, end, &timeline.me));
        }
    }

    fn on_failure(
        &mut self,
        now: StepTime,
        failure: ServiceFailure,
        has_majority: bool,
        timeline: &EventTimeline,
    ) {
        if self.open_part.as_ref().is_some_and(|open| open.covers(&failure, has_majority)) {
            self.pending_failure_since = None;
            return;
        }
        let began = self.pending_failure_since.unwrap_or_else(|| self.beginning(now, &failure, has_majority));
        self.pending_failure_since = Some(began);
        let age = now.time.since(began);
        let age_min = if has_majority { OUTAGE_MIN } else { MAJORITY_LOSS_MIN };
        if age < age_min {
            return;
        }
        let at = before(now.wall, age);
        let number = self.open_part.as_ref().map_or(1, |open| open.number + 1);
        self.end_part(at, timeline);
        let detail = TimelineEvent::Outage {
            verdict: failure.verdict,
            cause: failure.problem.statement(),
            has_majority,
        };
        self.open_part =
            Some(OngoingOutageSegment { entry: timeline.add(at, detail), failure, has_majority, number });
    }

    fn beginning(&self, now: StepTime, failure: &ServiceFailure, has_majority: bool) -> Time {
        match self.majority_spans.front() {
            _ if self.open_part.is_some() => now.time,
            // The time with a majority is the leader's to record.
            Some(span) if !has_majority => {
                let alone_for = Duration::from_millis(now.wall.0.saturating_sub(span.until.0));
                failure.first_sign.max(now.time.before(alone_for))
            }
            _ => failure.first_sign,
        }
    }

    fn end_part(&mut self, at: WallMs, timeline: &EventTimeline) {
        self.pending_failure_since = None;
        if let Some(open) = self.open_part.take() {
            timeline.end_outages(|entry, _| (*entry == open.entry).then_some(at));
        }
    }

    fn on_majority(&mut self, now: StepTime, leader: Option<Name>, leader_silence: Duration) {
        let until = before(now.wall, leader_silence);
        match self.majority_spans.front_mut() {
            Some(span) if now.time.since(span.last_observed) < MAJORITY_LOSS_MIN => {
                span.until = span.until.max(until);
                span.last_observed = now.time;
            }
            Some(_) | None => {
                self.majority_spans.push_front(MajoritySpan {
                    from: now.wall,
                    until,
                    last_observed: now.time,
                });
                self.majority_spans.truncate(MAJORITY_SPANS_MAX);
            }
        }
        if self.leader.as_ref().map(|(name, _)| name) != leader.as_ref() {
            self.leader = leader.map(|name| (name, now.wall));
        }
    }

    /// Returns the latest possible end of a part whose observer was cut off, or has been lost.
    fn latest_possible_end(&self, entry: &TimelineRecord, end: Option<WallMs>, me: &Name) -> Option<WallMs> {
        if self.open_part.as_ref().is_some_and(|open| open.entry == *entry) {
            return None;
        }
        if matches!(entry.event, TimelineEvent::Outage { has_majority: false, .. }) {
            // The members lose the majority at slightly different times.
            let is_later = |span: &&MajoritySpan| before(span.until, MAJORITY_LOSS_MIN) > entry.at;
            return self.majority_spans.iter().take_while(is_later).last().map(|span| span.from);
        }
        let (leader, since) = self.leader.as_ref()?;
        let is_leaders_own = entry.member == *leader && leader != me;
        (end.is_none() && entry.at < *since && !is_leaders_own).then_some(*since)
    }
}

fn before(time: WallMs, span: Duration) -> WallMs {
    WallMs(time.0.saturating_sub(millis(span)))
}

impl OngoingOutageSegment {
    /// Returns true if `failure` needs no part of its own. A problem's summary is not compared, because it has figures.
    fn covers(&self, failure: &ServiceFailure, has_majority: bool) -> bool {
        let old = &self.failure.problem;
        let new = &failure.problem;
        let has_same_cause =
            self.failure.verdict == failure.verdict && old.members == new.members && old.reason == new.reason;
        let is_one_too_many = self.number >= CAUSES_MAX && failure.verdict <= self.failure.verdict;
        self.has_majority == has_majority && (has_same_cause || is_one_too_many)
    }
}
