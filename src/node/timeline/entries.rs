//! The entries of the timeline, and how two copies merge.
//!
//! An entry never changes, except that an outage can get an end, or an earlier one. So the members reach the same copy in
//! whatever order they merge.

use std::collections::BTreeMap;

use prost::Message as _;

use vipd_api::proto::{self, timeline_entry};
use vipd_api::verdict::Verdict;
use vipd_model::{Name, WallMs, truncate};

/// The size of all entries, which is enough for 100 of the longest kind. The whole timeline has to fit into one request of a member.
pub(super) const BYTES_MAX: usize = 48 * 1024;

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
}

#[derive(Debug)]
pub(super) struct TimelineRecords {
    /// The start of the earliest process whose entries are here.
    start: WallMs,
    /// The entries up to this time have made room for newer ones.
    dropped_until: WallMs,
    /// The value is the end of an outage.
    all: BTreeMap<TimelineRecord, Option<WallMs>>,
    digest: u32,
}

impl TimelineRecords {
    pub(super) fn new(start: WallMs) -> Self {
        let mut entries = Self { start, dropped_until: WallMs(0), all: BTreeMap::new(), digest: 0 };
        entries.trim_and_rehash();
        entries
    }

    pub(super) fn known_since(&self) -> WallMs {
        self.start.max(self.dropped_until)
    }

    /// Each entry and its end, the oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&TimelineRecord, Option<WallMs>)> {
        self.all.iter().map(|(entry, end)| (entry, *end))
    }

    pub(super) fn digest(&self) -> u32 {
        self.digest
    }

    /// Like the next two methods, returns true if anything has changed.
    pub(super) fn add(&mut self, entry: TimelineRecord) -> bool {
        self.all.entry(entry).or_default();
        self.trim_and_rehash()
    }

    pub(super) fn end_outages(
        &mut self,
        end_of: impl Fn(&TimelineRecord, Option<WallMs>) -> Option<WallMs>,
    ) -> bool {
        let mut has_changed = false;
        for (entry, end) in
            self.all.iter_mut().filter(|(entry, _)| matches!(entry.event, TimelineEvent::Outage { .. }))
        {
            let earlier = earliest(*end, end_of(entry, *end));
            has_changed |= std::mem::replace(end, earlier) != earlier;
        }
        has_changed && self.trim_and_rehash()
    }

    pub(super) fn merge(&mut self, theirs: proto::Timeline) -> bool {
        self.start = self.start.min(WallMs(theirs.start_ms));
        self.dropped_until = self.dropped_until.max(WallMs(theirs.dropped_until_ms));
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
            dropped_until_ms: self.dropped_until.0,
            entries: self.iter().map(|(entry, end)| entry.write(end)).collect(),
        }
    }

    /// Drops the entries beyond [`BYTES_MAX`], and renews the digest. Returns true if the digest has changed.
    fn trim_and_rehash(&mut self) -> bool {
        let mut bytes = 0;
        for entry in self.all.keys().rev() {
            bytes += entry.write(None).encoded_len() + ENTRY_OVERHEAD;
            if bytes > BYTES_MAX {
                self.dropped_until = self.dropped_until.max(entry.at);
                break;
            }
        }
        self.all.retain(|entry, _| entry.at > self.dropped_until);
        let digest = crc32fast::hash(&self.to_proto().encode_to_vec());
        std::mem::replace(&mut self.digest, digest) != digest
    }
}

fn earliest(one: Option<WallMs>, other: Option<WallMs>) -> Option<WallMs> {
    one.into_iter().chain(other).min()
}

impl TimelineRecord {
    /// Truncates the texts, because they come from HAProxy, EC2, operators and other members.
    pub(super) fn new(at: WallMs, member: Name, mut event: TimelineEvent) -> Self {
        match &mut event {
            TimelineEvent::Outage { cause: text, .. } | TimelineEvent::Reset { why: text, .. } => {
                *text = truncate(text)
            }
            TimelineEvent::Request { operator, command } => {
                *operator = truncate(operator);
                *command = truncate(command);
            }
        }
        Self { at, member, event }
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
        };
        proto::TimelineEntry {
            at_ms: self.at.0,
            until_ms: end.map(|end| end.0),
            member: self.member.to_string(),
            what: Some(detail),
        }
    }
}
