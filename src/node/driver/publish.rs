//! Publishes this member's state: its report to the other members, its responses to health checks, and its gauges.

use std::cell::OnceCell;
use std::time::Duration;

use super::Driver;
use super::gauges::{AT_ONCE, EACH_SECOND, Row, Snapshot};
use crate::rpc::http::Readiness;
use vipd_cloud::Cloud;
use vipd_datapath::Interface;
use vipd_runtime::clock;

impl<C: Cloud, N: Interface> Driver<C, N> {
    /// Updates the report to the other members, the answers to health checks, and the gauges.
    pub(super) fn publish(&self) {
        self.adapters.group.reports().set(self.view().me());
        let readiness = Readiness {
            ready: self.view().has_quorum(),
            owner: self.engine.owns(clock::now()),
            server: self.engine.is_server(),
            not_in_service: self.view().not_in_service(),
        };
        self.readiness.send_if_modified(|old| {
            let is_new = *old != readiness;
            *old = readiness;
            is_new
        });
        self.show_gauges(AT_ONCE);
        let stamp = self.stamp();
        self.adapters.stamp.send_if_modified(|old| std::mem::replace(old, stamp) != stamp);
    }

    /// Updates the `EACH_SECOND` gauges, at most once a second. Also logs delayed moves, loss of quorum and
    /// unresponsive members.
    pub(super) fn publish_status(&mut self) {
        let now = clock::now();
        if now.since(self.status_published) < Duration::from_secs(1) {
            return;
        }
        self.status_published = now;
        self.log_waiting_move(now);
        self.failures.follow_routes(&self.engine);
        self.measure_move();
        let members = self.show_gauges(EACH_SECOND).status().members.clone();
        self.log_silence(&members);
    }

    fn show_gauges(&self, rows: &[Row]) -> Snapshot<'_> {
        let snapshot = Snapshot {
            view: self.view(),
            lifelines: self.adapters.group.lifelines(),
            lease_lowest: self.lease_low.lowest().unwrap_or_default(),
            credentials: self.adapters.credentials.as_deref(),
            status: OnceCell::new(),
        };
        self.adapters.metrics.show(rows.iter().map(|row| row.read(&snapshot)));
        snapshot
    }
}
