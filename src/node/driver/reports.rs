//! Converts the other members' reports into events for the engine.

use std::sync::Arc;

use super::EngineDriver;
use crate::report::ReceivedReport;
use crate::rpc::status::LastMemberExit;
use vipd_cloud_traits::Cloud;
use vipd_datapath::VipInterface;
use vipd_engine::decide::timing::REPORT_TIMEOUT;
use vipd_engine::decide::{Event, PeerReport};
use vipd_runtime::clock;

impl<C: Cloud, N: VipInterface> EngineDriver<C, N> {
    /// Returns an event for each member whose report or reachability has changed.
    pub(super) fn collect_peer_events(&mut self) -> Vec<Event> {
        let now = clock::now();
        let mut changed = Vec::new();
        // These members have exited or left the cluster. Forget their reports, because another member may join under
        // the same name.
        for (name, last) in self.last_reports.extract_if(.., |name, _| !self.wire_reports.contains_key(name))
        {
            let certificate_serial = last.wire.certificate_serial.clone();
            self.exits.insert(name.clone(), LastMemberExit { at: now, certificate_serial });
            changed.push(Event::PeerReported(
                name,
                PeerReport { is_reachable: false, has_exited: true, ..last.report.peer },
            ));
        }
        for (name, (at, wire)) in &self.wire_reports {
            let reachable = now.since(*at) < REPORT_TIMEOUT;
            let last = self.last_reports.get(name);
            if last.is_some_and(|last| Arc::ptr_eq(&last.wire, wire) && last.peer.is_reachable == reachable) {
                continue;
            }
            let report = ReceivedReport::new(Arc::clone(wire), *at, reachable);
            if last.is_none_or(|last| last.peer != report.peer) {
                changed.push(Event::PeerReported(name.clone(), report.peer.clone()));
            }
            self.last_reports.insert(name.clone(), report);
        }
        changed
    }
}
