//! Publishes this member's state: its report to the other members, its responses to health checks, and its gauges.

use std::time::Duration;

use super::EngineDriver;
use super::gauges::GaugeInputs;
use crate::metrics::Gauge;
use crate::report::has_urgent_change;
use crate::rpc::http::MemberReadiness;
use vipd_api::proto;
use vipd_cloud_traits::Cloud;
use vipd_datapath::VipInterface;
use vipd_model::millis;
use vipd_runtime::clock;

impl<C: Cloud, N: VipInterface> EngineDriver<C, N> {
    /// Updates the report to the other members, and the answers to health checks.
    pub(super) fn publish(&mut self) {
        let choices = self.recent_choices.recent(clock::now());
        let timeline_digest = Some(self.adapters.timeline.digest());
        let failing_for_ms = self.failing_since().map(|since| millis(clock::now().since(since)));
        let report =
            proto::Member { choices, timeline_digest, failing_for_ms, ..self.status_view().own_report() };
        self.adapters.consensus.reports().set_own_report(report, has_urgent_change);
        let readiness = MemberReadiness {
            is_ready: self.status_view().has_quorum(),
            is_owner: self.engine.is_owner_with_lease(clock::now()),
            is_assignee: self.engine.is_assignee(),
            not_in_service: self.status_view().not_in_service(),
        };
        // An operator's gate waits for this change. An election is no such change, and has no time for a round of reports.
        let is_in_service = readiness.not_in_service.is_none();
        if readiness.is_ready && std::mem::replace(&mut self.was_in_service, is_in_service) != is_in_service {
            self.adapters.consensus.reports().send_now();
        }
        self.readiness.send_if_modified(|old| {
            let is_new = *old != readiness;
            *old = readiness;
            is_new
        });
        let stamp = self.stamp();
        self.adapters.stamp.send_if_modified(|old| std::mem::replace(old, stamp) != stamp);
    }

    /// Logs changed parts, delayed moves, loss of quorum and unresponsive members, at most once a second.
    pub(super) fn log_state(&mut self) {
        let now = clock::now();
        if now.since(self.state_logged_at) < Duration::from_secs(1) {
            return;
        }
        self.state_logged_at = now;
        self.part_log.log_changes(now, &self.engine);
        self.log_waiting_move(now);
        self.held_move_log.log_changes(now, &self.engine);
        self.failure_log.log_swap_recovery(&self.engine);
        self.measure_move();
        self.log_silence();
    }

    pub(super) fn gauges(&self) -> Vec<Gauge> {
        let snapshot = GaugeInputs {
            view: self.status_view(),
            report: self.engine.report(clock::now()),
            lifelines: self.adapters.consensus.lifeline_count(),
            lease_lowest: self.lease_minimum.lowest().unwrap_or_default(),
            status: self.status_view().status(),
        };
        snapshot.gauges()
    }
}
