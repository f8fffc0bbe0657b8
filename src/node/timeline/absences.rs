//! Records the times in which a member is silent or out of service.
//!
//! The leader records them, and so does a member without a majority. A new leader continues the entry that its predecessor has
//! begun, so a change of the leader leaves no trace.

use std::collections::BTreeMap;
use std::time::Duration;

use super::EventTimeline;
use super::entries::{TimelineEvent, TimelineRecord};
use vipd_engine::decide::StepTime;
use vipd_model::{Name, Time};

/// A restart of vipd and a reload of HAProxy take less.
const ABSENCE_MIN: Duration = Duration::from_secs(5);

/// A longer silence has a record already, unless that has made room for newer ones.
const BACKDATING_MAX: Duration = Duration::from_mins(1);

/// Why a member is not there for clients.
#[derive(Debug)]
pub(crate) struct MemberAbsence {
    /// A predicate, such as "is silent".
    pub state: String,
    /// How long that has been so, as far as is known.
    pub lasted: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct AbsenceRecorder {
    known: BTreeMap<Name, KnownAbsence>,
}

#[derive(Debug)]
struct KnownAbsence {
    since: Time,
    /// Whether this member had a majority when it made its record. A record that another member strikes out is not made again.
    recorded_with_majority: Option<bool>,
}

impl AbsenceRecorder {
    /// `absent` is `None` while another member judges. Without a majority it has only the silent members.
    pub(crate) fn observe(
        &mut self,
        now: StepTime,
        absent: Option<BTreeMap<Name, MemberAbsence>>,
        has_majority: bool,
        timeline: &EventTimeline,
    ) {
        let Some(absent) = absent else { return self.known.clear() };
        self.known.retain(|member, _| absent.contains_key(member));
        timeline.end_spans(|entry, _| {
            let is_ours_to_end =
                has_majority || (entry.member == timeline.me && entry.event.lacks_majority());
            let is_back = entry.absent_member().is_some_and(|member| !absent.contains_key(member));
            // The entry may be from a host whose clock is ahead.
            (is_ours_to_end && is_back).then(|| now.wall.max(entry.earliest_end()))
        });
        for (member, MemberAbsence { state, lasted }) in absent {
            let new = KnownAbsence { since: now.time.before(lasted), recorded_with_majority: None };
            let known = self.known.entry(member.clone()).or_insert(new);
            let age = now.time.since(known.since);
            let is_its_record = |entry: &TimelineRecord| entry.absent_member() == Some(&member);
            if age >= ABSENCE_MIN
                && known.recorded_with_majority != Some(has_majority)
                && !timeline.has_open_span(is_its_record)
            {
                known.recorded_with_majority = Some(has_majority);
                timeline.add(
                    super::before(now.wall, age.min(BACKDATING_MAX)),
                    TimelineEvent::Absence { member, state, has_majority },
                );
            }
        }
    }
}
