//! Tells the timeline as `vipctl history` shows it: the parts that several members have recorded become one outage.

use super::context::{self, AnsweredSpan};
use super::entries::{TimelineEvent, TimelineRecord, TimelineRecords};
use vipd_api::proto;
use vipd_api::verdict::Verdict;
use vipd_model::WallMs;

/// Parts with a shorter gap belong together. A new leader needs a moment until it can judge.
const GAP_MAX_MS: u64 = 5_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct TimeSpan {
    pub at: WallMs,
    /// `None` while it goes on.
    pub end: Option<WallMs>,
}

struct MergedOutage {
    span: TimeSpan,
    worst_verdict: Verdict,
    causes: Vec<proto::OutageCause>,
}

/// Shortens the lists of a page, and keeps count of what that hides.
struct PageLimit {
    entries_max: usize,
    left_out: usize,
}

/// Outages are shown even from before `after`, because routine moves must not hide one.
pub(super) fn add_to_history(
    entries: &TimelineRecords,
    after: WallMs,
    limit: usize,
    history: &mut proto::History,
) {
    let answered = context::answered_spans(entries);
    let mut page = PageLimit { entries_max: limit, left_out: 0 };

    let mut outages_since = entries.outages_known_since();
    // A scanner can cause any number of the unsure ones, so they must not take the others' place.
    let (unsure, sure): (Vec<_>, Vec<_>) =
        outages(entries, &answered).into_iter().partition(|outage| outage.worst_verdict == Verdict::Unknown);
    for outages in [unsure, sure] {
        let told = outages.into_iter().map(|outage| (outage.span, outage.into_message()));
        history.outages.extend(page.shorten(told, WallMs(0), &mut outages_since));
    }
    history.outages.sort_by(|one, other| other.at.cmp(&one.at));

    let mut since = entries.known_since().max(outages_since);
    history.resets = page.shorten(entries.iter().filter_map(|(entry, _)| reset(entry)), after, &mut since);
    history.requests =
        page.shorten(entries.iter().filter_map(|(entry, _)| request(entry)), after, &mut since);
    let without_majority = answered.iter().map(AnsweredSpan::to_event).collect();
    for events in [context::changes(entries), context::absences(entries), without_majority] {
        history.events.extend(page.shorten(events, after, &mut since));
    }
    history.events.sort_by(|one, other| other.at.cmp(&one.at));

    history.outages_known_since = Some(outages_since.rfc3339_ms());
    history.known_since = Some(since.rfc3339_ms());
    history.entries_left_out = u32::try_from(page.left_out).unwrap_or(u32::MAX);
    for moved in &mut history.moves {
        moved.waited_for_majority = has_waited_for_majority(moved, entries);
    }
}

impl PageLimit {
    /// Returns the newest entries that have not ended before `after`, the newest first. Moves `complete_since` behind the others.
    fn shorten<T>(
        &mut self,
        oldest_first: impl IntoIterator<Item = (TimeSpan, T)>,
        after: WallMs,
        complete_since: &mut WallMs,
    ) -> Vec<T> {
        let all: Vec<(TimeSpan, T)> = oldest_first.into_iter().collect();
        let mut shown = Vec::new();
        for (span, entry) in all.into_iter().rev() {
            match span.end {
                Some(end) if end <= after || shown.len() >= self.entries_max => {
                    self.left_out += 1;
                    *complete_since = end.max(*complete_since);
                }
                Some(_) | None => shown.push(entry),
            }
        }
        shown
    }
}

fn reset(TimelineRecord { at, member, event }: &TimelineRecord) -> Option<(TimeSpan, proto::Reset)> {
    let TimelineEvent::Reset { connections, why } = event.clone() else { return None };
    Some((
        TimeSpan::moment(*at),
        proto::Reset { at: at.rfc3339_ms(), member: member.to_string(), connections, reason: why },
    ))
}

fn request(TimelineRecord { at, event, .. }: &TimelineRecord) -> Option<(TimeSpan, proto::OperatorRequest)> {
    let TimelineEvent::Request { operator, command } = event.clone() else { return None };
    Some((TimeSpan::moment(*at), proto::OperatorRequest { at: at.rfc3339_ms(), operator, command }))
}

/// A member campaigns only once a majority would vote for it, so such a wait is in the phase `detect`.
fn has_waited_for_majority(moved: &proto::Move, entries: &TimelineRecords) -> bool {
    let is_long =
        moved.phases_ms.as_ref().and_then(|phases| phases.detect).is_some_and(|ms| ms > GAP_MAX_MS as f64);
    let Some(at) = WallMs::of_rfc3339(&moved.at).filter(|_| is_long) else { return false };
    entries.spans().any(|(entry, span)| entry.event.lacks_majority() && span.at < at && span.extends_to(at))
}

/// The oldest outage comes first.
fn outages(entries: &TimelineRecords, answered: &[AnsweredSpan<'_>]) -> Vec<MergedOutage> {
    let mut outages: Vec<MergedOutage> = Vec::new();
    for (TimelineRecord { at, member, event }, span) in entries.spans() {
        let TimelineEvent::Outage { verdict, cause, has_majority } = event else { continue };
        let is_suspicion = !has_majority && *verdict == Verdict::ProbablyNotServed;
        if is_suspicion && answered.iter().any(|answered| answered.span.covers(span)) {
            continue;
        }
        let cause = proto::OutageCause {
            at: at.rfc3339_ms(),
            cause: cause.clone(),
            seen_by: member.to_string(),
            has_majority: *has_majority,
        };
        match outages.last_mut() {
            Some(last) if last.span.extends_to(*at) => last.extend(span, *verdict, cause),
            _ => outages.push(MergedOutage { span, worst_verdict: *verdict, causes: vec![cause] }),
        }
    }
    outages
}

impl TimeSpan {
    fn moment(at: WallMs) -> Self {
        Self { at, end: Some(at) }
    }

    pub(super) fn extends_to(self, time: WallMs) -> bool {
        self.end.is_none_or(|end| time.0.saturating_sub(end.0) <= GAP_MAX_MS)
    }

    pub(super) fn extend(&mut self, later: Self) {
        self.end = self.end.zip(later.end).map(|(own, other)| own.max(other));
    }

    pub(super) fn overlaps(self, later: Self) -> bool {
        self.end.is_none_or(|end| later.at < end)
    }

    pub(super) fn intersection(self, later: Self) -> Self {
        Self { at: later.at, end: self.end.into_iter().chain(later.end).min() }
    }

    /// The members lose and regain the majority at slightly different times.
    fn covers(self, other: Self) -> bool {
        let ends_later = other.end.map_or(self.end.is_none(), |end| self.extends_to(end));
        self.at.0 <= other.at.0.saturating_add(GAP_MAX_MS) && ends_later
    }

    pub(super) fn total_ms(self) -> Option<u64> {
        self.end.map(|end| end.0.saturating_sub(self.at.0))
    }
}

impl MergedOutage {
    fn extend(&mut self, part: TimeSpan, verdict: Verdict, cause: proto::OutageCause) {
        self.span.extend(part);
        self.worst_verdict = self.worst_verdict.max(verdict);
        if self.causes.iter().all(|known| known.cause != cause.cause) {
            self.causes.push(cause);
        }
    }

    fn into_message(self) -> proto::Outage {
        proto::Outage {
            at: self.span.at.rfc3339_ms(),
            until: self.span.end.map(WallMs::rfc3339_ms),
            total_ms: self.span.total_ms(),
            verdict: self.worst_verdict.into_str().to_owned(),
            causes: self.causes,
        }
    }
}
