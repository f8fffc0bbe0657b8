//! What has happened between the moves: outages, absent members, changed files, reset connections, and operators' requests
//! (docs/internals/decisions/0060).
//!
//! ```text
//!   the driver's looks --> outages.rs, absences.rs --.                   .--> story.rs, context.rs --> vipctl history
//!   changes, resets, requests -----------------------+--> EventTimeline -+
//!   the other members <--------------> exchange.rs --'      (entries.rs)
//! ```
//!
//! Invariant: no decision depends on the timeline, and none of it reaches the Raft log or the disk.

mod absences;
mod context;
mod entries;
pub mod exchange;
mod outages;
mod story;
#[cfg(test)]
mod tests;

use std::time::Duration;

use tokio::sync::watch;

pub(crate) use self::absences::{AbsenceRecorder, MemberAbsence};
use self::entries::{TimelineEvent, TimelineRecord, TimelineRecords};
pub(crate) use self::outages::{OUTAGE_MIN, OutageRecorder, RouteShare, ServiceFailure, ServiceObservation};
use vipd_api::proto;
use vipd_model::{Name, WallMs, millis};
use vipd_runtime::clock;

/// This member's copy of the timeline. Cheap to clone.
#[derive(Clone, Debug)]
pub struct EventTimeline {
    me: Name,
    entries: watch::Sender<TimelineRecords>,
}

impl EventTimeline {
    pub fn new(me: Name) -> Self {
        Self::since(me, clock::wall())
    }

    fn since(me: Name, start: WallMs) -> Self {
        Self { me, entries: watch::Sender::new(TimelineRecords::new(start)) }
    }

    pub(crate) fn record_reset(&self, count: usize, why: String) {
        if count > 0 {
            tracing::warn!(count, why, "open connections are reset");
            self.add(clock::wall(), TimelineEvent::Reset { connections: count as u64, why });
        }
    }

    /// Returns a function that records how many connections this member resets, for the reason `why`.
    pub fn on_reset(&self, why: String) -> impl FnOnce(usize) + Send + use<> {
        let timeline = self.clone();
        move |count| timeline.record_reset(count, why)
    }

    /// Records that `operator` has given `command` at the time `at`.
    pub(crate) fn record_request(&self, at: WallMs, operator: String, command: String) {
        self.add(at, TimelineEvent::Request { operator, command });
    }

    /// Records that this member's HAProxy now runs `files`. `operator` is empty unless a rollout has brought them.
    pub fn record_change(&self, files: String, operator: String) {
        self.add(clock::wall(), TimelineEvent::Change { files, operator });
    }

    fn has_open_span(&self, is_wanted: impl Fn(&TimelineRecord) -> bool) -> bool {
        self.entries.borrow().spans().any(|(entry, span)| span.end.is_none() && is_wanted(entry))
    }

    fn add(&self, at: WallMs, detail: TimelineEvent) -> TimelineRecord {
        let entry = TimelineRecord::new(at, self.me.clone(), detail);
        self.entries.send_if_modified(|entries| entries.add(entry.clone()));
        entry
    }

    /// Ends each entry for which `end_of` returns a time, unless it has ended sooner.
    fn end_spans(&self, end_of: impl Fn(&TimelineRecord, Option<WallMs>) -> Option<WallMs>) {
        self.entries.send_if_modified(|entries| entries.end_spans(end_of));
    }

    /// Two members have the same timeline if their digests are equal.
    pub(crate) fn digest(&self) -> u32 {
        self.entries.borrow().digest()
    }

    /// Adds what another member knows.
    pub(crate) fn merge(&self, theirs: proto::Timeline) {
        self.entries.send_if_modified(|entries| entries.merge(theirs));
    }

    pub(crate) fn to_proto(&self) -> proto::Timeline {
        self.entries.borrow().to_proto()
    }

    /// Adds to `history` what has happened after the time `after`, up to `limit` entries of each kind.
    pub(crate) fn add_to_history(&self, after: WallMs, limit: usize, history: &mut proto::History) {
        story::add_to_history(&self.entries.borrow(), after, limit, history);
    }
}

fn before(time: WallMs, span: Duration) -> WallMs {
    WallMs(time.0.saturating_sub(millis(span)))
}
