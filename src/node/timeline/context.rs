//! Tells the entries that explain an outage without being one: changed files, absent members, and times without a majority.

use super::entries::{TimelineEvent, TimelineRecord, TimelineRecords};
use super::story::TimeSpan;
use vipd_api::problem::NameList;
use vipd_api::proto;
use vipd_model::{Name, WallMs};

/// Hosts that get the same files with a shorter gap are in one rollout.
const ROLLOUT_GAP_MAX_MS: u64 = 10 * 60 * 1000;

struct FileChange<'a> {
    at: WallMs,
    last_at: WallMs,
    event: &'a TimelineEvent,
    members: Vec<&'a Name>,
}

/// A time in which no member had a majority, and the members to which the routes led answered their clients.
pub(super) struct AnsweredSpan<'a> {
    pub span: TimeSpan,
    members: Vec<&'a Name>,
    routes_left: u32,
}

pub(super) fn changes(entries: &TimelineRecords) -> Vec<(TimeSpan, proto::ClusterEvent)> {
    let mut changes: Vec<FileChange<'_>> = Vec::new();
    for (TimelineRecord { at, member, event }, _) in entries.iter() {
        if !matches!(event, TimelineEvent::Change { .. }) {
            continue;
        }
        // Any other change ends a row. Otherwise the way back of a rollout would join that of the one before.
        match changes.last_mut().filter(|change| change.event == event) {
            Some(change)
                if at.0 - change.last_at.0 < ROLLOUT_GAP_MAX_MS && !change.members.contains(&member) =>
            {
                change.last_at = *at;
                change.members.push(member);
            }
            _ => changes.push(FileChange { at: *at, last_at: *at, event, members: vec![member] }),
        }
    }
    changes.into_iter().filter_map(FileChange::into_event).collect()
}

impl FileChange<'_> {
    fn into_event(self) -> Option<(TimeSpan, proto::ClusterEvent)> {
        let TimelineEvent::Change { files, operator } = self.event else { return None };
        let span = TimeSpan { at: self.at, end: Some(self.last_at) };
        let description = format!("HAProxy on {} runs {files}", NameList::of(&self.members));
        Some((
            span,
            proto::ClusterEvent {
                operator: operator.clone(),
                ..event("change", span, &self.members, description)
            },
        ))
    }
}

/// The parts of one member's absence become one, which has the first state: a host that reboots is silent, and then starts.
pub(super) fn absences(entries: &TimelineRecords) -> Vec<(TimeSpan, proto::ClusterEvent)> {
    let mut absences: Vec<(TimeSpan, &Name, &String)> = Vec::new();
    for (entry, span) in entries.spans() {
        let TimelineEvent::Absence { member, state, .. } = &entry.event else { continue };
        match absences.iter_mut().rfind(|(_, absent, _)| *absent == member) {
            Some((earlier, ..)) if earlier.extends_to(span.at) => earlier.extend(span),
            _ => absences.push((span, member, state)),
        }
    }
    let told = absences
        .into_iter()
        .map(|(span, member, state)| (span, event("member", span, &[member], format!("{member} {state}"))));
    told.collect()
}

/// With zonal routing, each member answers for its own routes, and a time counts only if all of them do.
pub(super) fn answered_spans(entries: &TimelineRecords) -> Vec<AnsweredSpan<'_>> {
    let mut answered: Vec<AnsweredSpan<'_>> = Vec::new();
    for (entry, span) in entries.spans() {
        let TimelineEvent::Answering { routes, all_routes } = entry.event else { continue };
        match answered.last_mut().filter(|last| last.routes_left > 0 && last.span.overlaps(span)) {
            Some(last) if !last.members.contains(&&entry.member) => {
                last.span = last.span.intersection(span);
                last.members.push(&entry.member);
                last.routes_left = last.routes_left.saturating_sub(routes);
            }
            _ => answered.push(AnsweredSpan {
                span,
                members: vec![&entry.member],
                routes_left: all_routes.saturating_sub(routes),
            }),
        }
    }
    answered.retain(|span| span.routes_left == 0);
    answered
}

impl AnsweredSpan<'_> {
    pub(super) fn to_event(&self) -> (TimeSpan, proto::ClusterEvent) {
        let description = format!(
            "no member had a majority, but {} answered the clients throughout",
            NameList::of(&self.members)
        );
        (self.span, event("no-majority", self.span, &self.members, description))
    }
}

fn event(kind: &str, span: TimeSpan, members: &[&Name], description: String) -> proto::ClusterEvent {
    proto::ClusterEvent {
        at: span.at.rfc3339_ms(),
        until: span.end.map(WallMs::rfc3339_ms),
        total_ms: span.total_ms(),
        kind: kind.to_owned(),
        members: members.iter().map(ToString::to_string).collect(),
        description,
        operator: String::new(),
    }
}
