//! Turns this member's verdicts into the outages of the timeline.
//!
//! The leader records the outages, because it knows most about the routes. If no member leads, each records what it sees. A
//! member cannot tell that from being cut off, so a member that has kept the majority later strikes such a record out. A
//! member that answers its clients meanwhile records that too, which refutes the others' suspicion.

use std::collections::VecDeque;
use std::time::Duration;

use super::entries::{TimelineEvent, TimelineRecord};
use super::{EventTimeline, before};
use vipd_api::verdict::Verdict;
use vipd_engine::decide::StepTime;
use vipd_model::{Name, Time, WallMs};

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
    /// The routes that lead to this member, if it answers their clients.
    pub answered_routes: Option<RouteShare>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RouteShare {
    pub routes: u32,
    pub all_routes: u32,
}

#[derive(Debug)]
pub(crate) struct ServiceFailure {
    pub verdict: Verdict,
    pub cause: String,
    /// The first sign of the failure. A verdict comes later, because it waits for proof.
    pub first_sign: Time,
    /// A frontend is still suspected, but its last requests have not failed. The outage may be over, or go on.
    pub is_fading: bool,
}

/// The part of an outage that this member has recorded, and not ended.
#[derive(Debug)]
struct OngoingOutageSegment {
    entry: TimelineRecord,
    failure: ServiceFailure,
    has_majority: bool,
    /// 1 for the first part of the outage.
    number: u32,
    /// Its end, unless the failure returns.
    faded_at: Option<WallMs>,
}

/// A time in which this member has had a majority, apart from elections.
#[derive(Debug)]
struct MajoritySpan {
    from: WallMs,
    /// The last contact with the majority.
    until: WallMs,
    last_observed: Time,
}

/// What this member has done for its clients since it has lost the majority.
#[derive(Clone, Copy, Debug, Default)]
enum AnswersWithoutMajority {
    #[default]
    HasMajority,
    Since(Time, RouteShare),
    Interrupted,
}

#[derive(Debug, Default)]
pub(crate) struct OutageRecorder {
    open_part: Option<OngoingOutageSegment>,
    /// The beginning of a failure that is too young for an entry.
    pending_failure_since: Option<Time>,
    answers: AnswersWithoutMajority,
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
        let ServiceObservation { has_majority, leader, leader_silence, failure, answered_routes } =
            observation;
        self.follow_answers(now, has_majority, answered_routes, timeline);
        if has_majority && leader.as_ref() == Some(&timeline.me) {
            timeline.entries.send_if_modified(|entries| entries.note_judgement(now.wall));
        }
        if has_majority && self.open_part.as_ref().is_some_and(|open| !open.has_majority) {
            // That part may be struck out, so the next one has to begin with its own first sign.
            self.end_part(now.wall, timeline);
        }
        match failure {
            Some(ServiceFailure { is_fading: true, .. }) => {
                self.pending_failure_since = None;
                self.open_part.iter_mut().for_each(|open| open.faded_at = open.faded_at.or(Some(now.wall)));
            }
            Some(failure) => self.on_failure(now, failure, has_majority, timeline),
            None => self.end_part(now.wall, timeline),
        }
        if has_majority {
            self.on_majority(now, leader, leader_silence);
            timeline.end_spans(|entry, end| self.latest_possible_end(entry, end, &timeline.me));
        }
    }

    /// The record is written only at the end, so that a member which is lost meanwhile refutes nothing.
    fn follow_answers(
        &mut self,
        now: StepTime,
        has_majority: bool,
        answered: Option<RouteShare>,
        timeline: &EventTimeline,
    ) {
        use AnswersWithoutMajority::{HasMajority, Interrupted, Since};
        if let (true, Since(since, RouteShare { routes, all_routes })) = (has_majority, self.answers)
            && now.time.since(since) >= MAJORITY_LOSS_MIN
        {
            let record = timeline.add(
                before(now.wall, now.time.since(since)),
                TimelineEvent::Answering { routes, all_routes },
            );
            timeline.end_spans(|entry, _| (*entry == record).then_some(now.wall));
        }
        self.answers = match (self.answers, answered) {
            _ if has_majority => HasMajority,
            (HasMajority, Some(share)) => Since(now.time, share),
            (answers, Some(_)) => answers,
            (_, None) => Interrupted,
        };
    }

    fn on_failure(
        &mut self,
        now: StepTime,
        failure: ServiceFailure,
        has_majority: bool,
        timeline: &EventTimeline,
    ) {
        if let Some(open) = self.open_part.as_mut().filter(|open| open.covers(&failure, has_majority)) {
            open.faded_at = None;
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
        let detail =
            TimelineEvent::Outage { verdict: failure.verdict, cause: failure.cause.clone(), has_majority };
        self.open_part = Some(OngoingOutageSegment {
            entry: timeline.add(at, detail),
            failure,
            has_majority,
            number,
            faded_at: None,
        });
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
            timeline.end_spans(|entry, _| (*entry == open.entry).then(|| open.faded_at.unwrap_or(at)));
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
        if entry.event.lacks_majority() {
            // The members lose the majority at slightly different times.
            let is_later = |span: &&MajoritySpan| before(span.until, MAJORITY_LOSS_MIN) > entry.at;
            let regained = self.majority_spans.iter().take_while(is_later).last().map(|span| span.from);
            // Only a clock that is ahead leaves an open entry in the future.
            let is_ahead = end.is_none()
                && self
                    .majority_spans
                    .front()
                    .is_some_and(|span| before(entry.at, MAJORITY_LOSS_MIN) > span.until);
            return regained.or(is_ahead.then(|| entry.earliest_end()));
        }
        let (leader, since) =
            self.leader.as_ref().filter(|_| end.is_none() && entry.absent_member().is_none())?;
        if leader == me {
            // The leader knows that nobody else records. So it need not trust the clock of a lost host.
            return Some(entry.earliest_end().max(*since));
        }
        (entry.at < *since && entry.member != *leader).then_some(*since)
    }
}

impl OngoingOutageSegment {
    /// Returns true if `failure` needs no part of its own.
    fn covers(&self, failure: &ServiceFailure, has_majority: bool) -> bool {
        let has_same_cause = self.failure.verdict == failure.verdict && self.failure.cause == failure.cause;
        let is_one_too_many = self.number >= CAUSES_MAX && failure.verdict <= self.failure.verdict;
        self.has_majority == has_majority && (has_same_cause || is_one_too_many)
    }
}
