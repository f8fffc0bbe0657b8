//! Watches what the clients get, for the journal and the timeline.

use std::time::Duration;

use super::EngineDriver;
use crate::rpc::status::ClusterObservation;
use crate::timeline::{OUTAGE_MIN, ServiceFailure, ServiceObservation};
use vipd_api::verdict::Verdict;
use vipd_cloud_traits::Cloud;
use vipd_datapath::VipInterface;
use vipd_engine::decide::timing::REPORT_INTERVAL;
use vipd_engine::decide::{Event, LogNotice, RaftRole, StepTime};
use vipd_model::{Name, Time};
use vipd_runtime::clock;

/// How often the clients are judged while all is well.
const STEADY_VERDICT_INTERVAL: Duration = Duration::from_secs(1);

/// The interval during a move or an outage. News is judged this much later too, so that it does not delay a failover.
const QUICK_VERDICT_INTERVAL: Duration = Duration::from_millis(200);

/// Judging takes at most a twentieth of the time, however many routes and ports there are, so that it cannot starve a move.
const VERDICT_PAUSE_FACTOR: u32 = 20;

/// A member that runs has reported within this time.
const SILENCE_MIN: Duration = REPORT_INTERVAL.saturating_add(Duration::from_millis(500));

/// An older silence of a member says nothing about the beginning of an outage, because HAProxy serves without vipd.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// An older failure of a member has begun before the routes led there, or another leader has recorded its beginning.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(20);

impl<C: Cloud, N: VipInterface> EngineDriver<C, N> {
    /// Judges the clients when that is due. A follower leaves it to the leader, unless it has no majority.
    pub(super) fn watch_clients(&mut self) {
        let now = clock::now();
        if now < self.verdict_due.max(self.verdict_paused_until) {
            return;
        }
        let has_majority = self.status_view().has_quorum();
        let is_leader = self.engine.raft().role == RaftRole::Leader;
        let judges = is_leader || !has_majority;
        let judgement = judges.then(|| self.status_view().observe());
        self.log_verdict(now, judgement.as_ref().map(|judgement| judgement.verdict));
        let failure = judgement.as_ref().and_then(|judgement| self.service_failure(now, judgement));
        let answered_routes = judgement.as_ref().and_then(|judgement| judgement.answered_routes);
        let is_calm = judges && failure.is_none() && self.engine.ledger().is_in_sync();
        self.verdict_due = now + if is_calm { STEADY_VERDICT_INTERVAL } else { QUICK_VERDICT_INTERVAL };
        self.verdict_paused_until = now + clock::now().since(now) * VERDICT_PAUSE_FACTOR;
        let leader = self.engine.raft().leader_name().cloned();
        let leader_heard = if is_leader { None } else { self.adapters.consensus.last_append_at() };
        let leader_silence = leader_heard.map_or_default(|heard| now.since(heard));
        let observation =
            ServiceObservation { has_majority, leader, leader_silence, failure, answered_routes };
        let now = StepTime { time: now, wall: clock::wall() };
        self.outages.observe(now, observation, &self.adapters.timeline);
        self.absences.observe(
            now,
            judgement.map(|judgement| judgement.absent),
            has_majority,
            &self.adapters.timeline,
        );
    }

    pub(super) fn watch_event(&mut self, now: Time, event: &Event) {
        if let Event::Health(checkup) = event {
            // A check has to time out several times before HAProxy counts as frozen.
            let health = &self.adapters.config.config.health;
            let first_timeout = self.frozen_since.unwrap_or(now.before(health.timeout * health.fall));
            self.frozen_since = checkup.is_frozen.then_some(first_timeout);
        }
        if matches!(event, Event::Health(_) | Event::PeerReported(..) | Event::Applied { .. }) {
            self.verdict_due = self.verdict_due.min(now + QUICK_VERDICT_INTERVAL);
        }
    }

    /// A closed port or a frozen HAProxy gets its verdict together with the move that ends it, so this is the only moment to see it.
    pub(super) fn watch_notice(&mut self, now: Time, notice: &LogNotice) {
        let member = match notice {
            LogNotice::HandingOver { .. } => &self.adapters.config.config.member,
            LogNotice::Reassigned { from, .. } => from,
            _ => return,
        };
        if self.first_sign_of_failure(now, member).is_some_and(|since| now.since(since) >= OUTAGE_MIN) {
            self.verdict_due = now;
        }
    }

    /// Since when this member seems to fail its clients.
    pub(super) fn failing_since(&self) -> Option<Time> {
        self.engine.failing_since().into_iter().chain(self.frozen_since).min()
    }

    fn service_failure(&self, now: Time, seen: &ClusterObservation) -> Option<ServiceFailure> {
        let cause = seen.cause.clone()?;
        let first_sign =
            seen.failing_members.iter().filter_map(|member| self.first_sign_of_failure(now, member)).min();
        Some(ServiceFailure {
            verdict: seen.verdict.max(Verdict::Unknown),
            cause,
            first_sign: first_sign.unwrap_or(now),
            is_fading: seen.verdict <= Verdict::Unknown && first_sign.is_none(),
        })
    }

    /// When `member` began to fail by its own account, or else when it fell silent.
    fn first_sign_of_failure(&self, now: Time, member: &Name) -> Option<Time> {
        if *member == self.adapters.config.config.member {
            return self.failing_since().filter(|since| is_recent_failure(now, *since));
        }
        let last_heard = match self.wire_reports.get(member) {
            Some((at, report)) => match report.failing_for_ms {
                Some(ms) => {
                    return Some(at.before(Duration::from_millis(ms)))
                        .filter(|since| is_recent_failure(now, *since));
                }
                None if now.since(*at) < SILENCE_MIN => return None,
                None => *at,
            },
            None => self.exits.get(member)?.at,
        };
        // A lost leader's last heartbeat is more exact than its last report.
        let last_heard = last_heard.max(self.adapters.consensus.last_append_at().unwrap_or(last_heard));
        (now.since(last_heard) < SILENCE_MAX).then_some(last_heard)
    }
}

fn is_recent_failure(now: Time, since: Time) -> bool {
    now.since(since) < FAILURE_AGE_MAX
}
