//! Tells the timeline as `vipctl history` shows it: the parts that several members have recorded become one outage.

use super::entries::{TimelineEvent, TimelineRecord, TimelineRecords};
use vipd_api::proto;
use vipd_api::verdict::Verdict;
use vipd_model::WallMs;

/// Failures with a shorter gap are one outage. A new leader needs a moment until it can judge.
const GAP_MAX_MS: u64 = 5_000;

struct MergedOutage {
    at: WallMs,
    /// `None` while the outage goes on.
    end: Option<WallMs>,
    worst_verdict: Verdict,
    causes: Vec<proto::OutageCause>,
}

pub(super) fn add_to_history(
    entries: &TimelineRecords,
    after: WallMs,
    limit: usize,
    history: &mut proto::History,
) {
    history.known_since = Some(entries.known_since().rfc3339_ms());
    let recent = outages(entries).into_iter().filter(|outage| outage.end.is_none_or(|end| end > after));
    history.outages = recent.map(MergedOutage::into_message).collect();
    for (TimelineRecord { at, member, event }, _) in entries.iter().filter(|(entry, _)| entry.at > after) {
        let at = at.rfc3339_ms();
        match event.clone() {
            TimelineEvent::Reset { connections, why } => {
                history.resets.push(proto::Reset {
                    at,
                    member: member.to_string(),
                    connections,
                    reason: why,
                });
            }
            TimelineEvent::Request { operator, command } => {
                history.requests.push(proto::OperatorRequest { at, operator, command });
            }
            TimelineEvent::Outage { .. } => {}
        }
    }
    let left_out = keep_newest(&mut history.outages, limit)
        + keep_newest(&mut history.resets, limit)
        + keep_newest(&mut history.requests, limit);
    history.entries_left_out = u32::try_from(left_out).unwrap_or(u32::MAX);
}

/// Puts the newest first, and returns how many it has removed.
fn keep_newest<T>(list: &mut Vec<T>, limit: usize) -> usize {
    let surplus = list.len().saturating_sub(limit);
    list.reverse();
    list.truncate(limit);
    surplus
}

/// The oldest outage comes first.
fn outages(entries: &TimelineRecords) -> Vec<MergedOutage> {
    let mut outages: Vec<MergedOutage> = Vec::new();
    for (TimelineRecord { at, member, event }, end) in entries.iter() {
        let TimelineEvent::Outage { verdict, cause, has_majority } = event else { continue };
        let is_struck_out = end.is_some_and(|end| end <= *at);
        if is_struck_out {
            continue;
        }
        let cause = proto::OutageCause {
            at: at.rfc3339_ms(),
            cause: cause.clone(),
            seen_by: member.to_string(),
            has_majority: *has_majority,
        };
        match outages.last_mut() {
            Some(last) if last.extends_to(*at) => last.extend(end, *verdict, cause),
            _ => outages.push(MergedOutage { at: *at, end, worst_verdict: *verdict, causes: vec![cause] }),
        }
    }
    outages
}

impl MergedOutage {
    fn extends_to(&self, time: WallMs) -> bool {
        self.end.is_none_or(|end| time.0.saturating_sub(end.0) <= GAP_MAX_MS)
    }

    fn extend(&mut self, end: Option<WallMs>, verdict: Verdict, cause: proto::OutageCause) {
        self.end = self.end.zip(end).map(|(own, other)| own.max(other));
        self.worst_verdict = self.worst_verdict.max(verdict);
        if self.causes.iter().all(|known| known.cause != cause.cause) {
            self.causes.push(cause);
        }
    }

    fn into_message(self) -> proto::Outage {
        proto::Outage {
            at: self.at.rfc3339_ms(),
            until: self.end.map(WallMs::rfc3339_ms),
            total_ms: self.end.map(|end| end.0.saturating_sub(self.at.0)),
            verdict: self.worst_verdict.into_str().to_owned(),
            causes: self.causes,
        }
    }
}
