//! The entries of the timeline, and how two copies merge.
//!
//! An entry never changes, except that one that lasts can get an end, or an earlier one. So the members reach the same copy in
//! whatever order they merge.

use std::collections::BTreeMap;

use prost::Message as _;

use super::OUTAGE_MIN;
use super::story::TimeSpan;
use vipd_api::proto::{self, timeline_entry};
use vipd_api::verdict::Verdict;
use vipd_model::{Name, WallMs, millis, truncate};
use vipd_runtime::clock;

/// The sizes of the outages, and of all other entries. Each has its own, so that routine work cannot push an outage out. The whole
/// timeline has to fit into one request of a member.
const OUTAGE_BYTES_MAX: usize = 20 * 1024;
pub(super) const ROUTINE_BYTES_MAX: usize = 32 * 1024;

/// The room for an entry's end, its tag and its length.
const ENTRY_OVERHEAD: usize = 16;

/// The order is that of the time.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct TimelineRecord {
    pub at: WallMs,
    /// The member that has recorded the entry.
    pub member: Name,
    pub event: TimelineEvent,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum TimelineEvent {
    /// A part of an outage. A new part begins when the cause or the observer changes.
    Outage {
        verdict: Verdict,
        cause: String,
        has_majority: bool,
    },
    Reset {
        connections: u64,
        why: String,
    },
    Request {
        operator: String,
        command: String,
    },
    /// The member has no majority, and answers the clients of so many routes.
    Answering {
        routes: u32,
        all_routes: u32,
    },
    Absence {
        member: Name,
        state: String,
        has_majority: bool,
    },
    /// The member's HAProxy runs other files. `operator` is empty unless a rollout has brought them.
    Change {
        files: String,
        operator: String,
    },
}

impl TimelineEvent {
    fn lasts(&self) -> bool {
        matches!(self, Self::Outage { .. } | Self::Answering { .. } | Self::Absence { .. })
    }

    fn is_routine(&self) -> bool {
        !matches!(self, Self::Outage { .. } | Self::Answering { .. })
    }

    pub(super) fn lacks_majority(&self) -> bool {
        matches!(
            self,
            Self::Outage { has_majority: false, .. }
                | Self::Absence { has_majority: false, .. }
                | Self::Answering { .. }
        )
    }
}

#[derive(Debug)]
pub(super) struct TimelineRecords {
    /// The start of the earliest process whose entries are here.
    start: WallMs,
    /// When the first of those processes led the cluster. Only a leader sees every outage.
    judged_since: Option<WallMs>,
    /// The entries up to these times have made room for newer ones.
    outages_dropped_until: WallMs,
    routine_dropped_until: WallMs,
    /// The latest end of an outage that has made room.
    dropped_outages_end: WallMs,
    /// The value is the end of an entry that lasts.
    all: BTreeMap<TimelineRecord, Option<WallMs>>,
    digest: u32,
}

impl TimelineRecords {
    pub(super) fn new(start: WallMs) -> Self {
        let mut entries = Self {
            start,
            judged_since: None,
            outages_dropped_until: WallMs(0),
            routine_dropped_until: WallMs(0),
            dropped_outages_end: WallMs(0),
            all: BTreeMap::new(),
            digest: 0,
        };
        entries.trim_and_rehash();
        entries
    }

    pub(super) fn outages_known_since(&self) -> WallMs {
        self.judged_since
            .unwrap_or_else(clock::wall)
            .max(self.outages_dropped_until)
            .max(self.dropped_outages_end)
    }

    pub(super) fn known_since(&self) -> WallMs {
        self.outages_known_since().max(self.routine_dropped_until)
    }

    /// The entries that last, unless they have been struck out. The oldest comes first.
    pub(super) fn spans(&self) -> impl Iterator<Item = (&TimelineRecord, TimeSpan)> {
        let lasting =
            self.iter().filter(|(entry, end)| entry.event.lasts() && end.is_none_or(|end| end > entry.at));
        lasting.map(|(entry, end)| (entry, TimeSpan { at: entry.at, end }))
    }

    /// Each entry and its end, the oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&TimelineRecord, Option<WallMs>)> {
        self.all.iter().map(|(entry, end)| (entry, *end))
    }

    pub(super) fn digest(&self) -> u32 {
        self.digest
    }

    /// Like the next three methods, returns true if anything has changed.
    pub(super) fn note_judgement(&mut self, at: WallMs) -> bool {
        let is_first = self.judged_since.is_none();
        self.judged_since.get_or_insert(at);
        is_first && self.trim_and_rehash()
    }

    pub(super) fn add(&mut self, entry: TimelineRecord) -> bool {
        self.all.entry(entry).or_default();
        self.trim_and_rehash()
    }

    pub(super) fn end_spans(
        &mut self,
        end_of: impl Fn(&TimelineRecord, Option<WallMs>) -> Option<WallMs>,
    ) -> bool {
        let mut has_changed = false;
        for (entry, end) in self.all.iter_mut().filter(|(entry, _)| entry.event.lasts()) {
            let earlier = earliest(*end, end_of(entry, *end));
            has_changed |= std::mem::replace(end, earlier) != earlier;
        }
        has_changed && self.trim_and_rehash()
    }

    pub(super) fn merge(&mut self, theirs: proto::Timeline) -> bool {
        self.start = self.start.min(WallMs(theirs.start_ms));
        self.judged_since = earliest(self.judged_since, theirs.judged_since_ms.map(WallMs));
        self.outages_dropped_until = self.outages_dropped_until.max(WallMs(theirs.dropped_until_ms));
        self.routine_dropped_until = self.routine_dropped_until.max(WallMs(theirs.routine_dropped_until_ms));
        self.dropped_outages_end = self.dropped_outages_end.max(WallMs(theirs.dropped_outages_end_ms));
        for wire in theirs.entries {
            let their_end = wire.until_ms.map(WallMs);
            let Some(entry) = TimelineRecord::read(wire) else { continue };
            let end = self.all.entry(entry).or_default();
            *end = earliest(*end, their_end);
        }
        self.trim_and_rehash()
    }

    pub(super) fn to_proto(&self) -> proto::Timeline {
        proto::Timeline {
            start_ms: self.start.0,
            judged_since_ms: self.judged_since.map(|since| since.0),
            dropped_until_ms: self.outages_dropped_until.0,
            dropped_outages_end_ms: self.dropped_outages_end.0,
            routine_dropped_until_ms: self.routine_dropped_until.0,
            entries: self.iter().map(|(entry, end)| entry.write(end)).collect(),
        }
    }

    /// Drops the entries that do not fit, and renews the digest. Returns true if the digest has changed.
    fn trim_and_rehash(&mut self) -> bool {
        let (routine, outages): (Vec<_>, Vec<_>) =
            self.all.keys().partition(|entry| entry.event.is_routine());
        self.outages_dropped_until =
            self.outages_dropped_until.max(newest_beyond(&outages, OUTAGE_BYTES_MAX));
        self.routine_dropped_until =
            self.routine_dropped_until.max(newest_beyond(&routine, ROUTINE_BYTES_MAX));
        let dropped = self.all.iter().take_while(|(entry, _)| entry.at <= self.outages_dropped_until);
        let ends = dropped.filter(|(entry, _)| !entry.event.is_routine()).filter_map(|(_, end)| *end);
        self.dropped_outages_end = ends.fold(self.dropped_outages_end, WallMs::max);
        self.all.retain(|entry, _| {
            entry.at
                > if entry.event.is_routine() {
                    self.routine_dropped_until
                } else {
                    self.outages_dropped_until
                }
        });
        let digest = crc32fast::hash(&self.to_proto().encode_to_vec());
        std::mem::replace(&mut self.digest, digest) != digest
    }
}

/// Returns the time of the newest entry that does not fit into `bytes_max` together with all newer ones, or 0.
fn newest_beyond(oldest_first: &[&TimelineRecord], bytes_max: usize) -> WallMs {
    let mut bytes = 0;
    for entry in oldest_first.iter().rev() {
        bytes += entry.write(None).encoded_len() + ENTRY_OVERHEAD;
        if bytes > bytes_max {
            return entry.at;
        }
    }
    WallMs(0)
}

fn earliest(one: Option<WallMs>, other: Option<WallMs>) -> Option<WallMs> {
    one.into_iter().chain(other).min()
}

impl TimelineRecord {
    /// Truncates the texts, because they come from HAProxy, EC2, operators and other members.
    pub(super) fn new(at: WallMs, member: Name, mut event: TimelineEvent) -> Self {
        match &mut event {
            TimelineEvent::Outage { cause: text, .. }
            | TimelineEvent::Reset { why: text, .. }
            | TimelineEvent::Absence { state: text, .. } => *text = truncate(text),
            TimelineEvent::Request { operator, command: text }
            | TimelineEvent::Change { operator, files: text } => {
                *operator = truncate(operator);
                *text = truncate(text);
            }
            TimelineEvent::Answering { .. } => {}
        }
        Self { at, member, event }
    }

    pub(super) fn absent_member(&self) -> Option<&Name> {
        if let TimelineEvent::Absence { member, .. } = &self.event { Some(member) } else { None }
    }

    /// An earlier end would strike the entry out, or leave next to nothing of it.
    pub(super) fn earliest_end(&self) -> WallMs {
        WallMs(self.at.0.saturating_add(millis(OUTAGE_MIN)))
    }

    fn read(wire: proto::TimelineEntry) -> Option<Self> {
        let detail = match wire.what? {
            timeline_entry::What::Outage(timeline_entry::Outage { verdict, cause, has_majority }) => {
                TimelineEvent::Outage { verdict: verdict.parse().ok()?, cause, has_majority }
            }
            timeline_entry::What::Reset(timeline_entry::Reset { connections, why }) => {
                TimelineEvent::Reset { connections, why }
            }
            timeline_entry::What::Request(timeline_entry::Request { operator, command }) => {
                TimelineEvent::Request { operator, command }
            }
            timeline_entry::What::Answering(timeline_entry::Answering { routes, all_routes }) => {
                TimelineEvent::Answering { routes, all_routes }
            }
            timeline_entry::What::Absence(timeline_entry::Absence { member, state, has_majority }) => {
                TimelineEvent::Absence { member: member.parse().ok()?, state, has_majority }
            }
            timeline_entry::What::Change(timeline_entry::Change { files, operator }) => {
                TimelineEvent::Change { files, operator }
            }
        };
        Some(Self::new(WallMs(wire.at_ms), wire.member.parse().ok()?, detail))
    }

    fn write(&self, end: Option<WallMs>) -> proto::TimelineEntry {
        let detail = match self.event.clone() {
            TimelineEvent::Outage { verdict, cause, has_majority } => {
                let verdict = verdict.into_str().to_owned();
                timeline_entry::What::Outage(timeline_entry::Outage { verdict, cause, has_majority })
            }
            TimelineEvent::Reset { connections, why } => {
                timeline_entry::What::Reset(timeline_entry::Reset { connections, why })
            }
            TimelineEvent::Request { operator, command } => {
                timeline_entry::What::Request(timeline_entry::Request { operator, command })
            }
            TimelineEvent::Answering { routes, all_routes } => {
                timeline_entry::What::Answering(timeline_entry::Answering { routes, all_routes })
            }
            TimelineEvent::Absence { member, state, has_majority } => {
                timeline_entry::What::Absence(timeline_entry::Absence {
                    member: member.to_string(),
                    state,
                    has_majority,
                })
            }
            TimelineEvent::Change { files, operator } => {
                timeline_entry::What::Change(timeline_entry::Change { files, operator })
            }
        };
        proto::TimelineEntry {
            at_ms: self.at.0,
            until_ms: end.map(|end| end.0),
            member: self.member.to_string(),
            what: Some(detail),
        }
    }
}
