//! Converts the other members' reports into events for the engine.

use std::sync::Arc;

use super::Driver;
use crate::report::Received;
use crate::rpc::status::LastExit;
use vipd_cloud_traits::Cloud;
use vipd_datapath::Interface;
use vipd_engine::decide::timing::REPORT_TIMEOUT;
use vipd_engine::decide::{Event, Peer};
use vipd_runtime::clock;

impl<C: Cloud, N: Interface> Driver<C, N> {
    /// Returns an event for each member whose report or reachability has changed.
    pub(super) fn peers(&mut self) -> Vec<Event> {
        let now = clock::now();
        let mut changed = Vec::new();
        // These members have exited or left the cluster. Forget their reports, because another member may join under
        // the same name.
        for (name, last) in self.last_reports.extract_if(.., |name, _| !self.heard.contains_key(name)) {
            let certificate_serial = last.wire.certificate_serial.clone();
            self.exits.insert(name.clone(), LastExit { at: now, certificate_serial });
            changed.push(Event::Peer(name, Peer { reachable: false, has_exited: true, ..last.report.peer }));
        }
        for (name, (at, wire)) in &self.heard {
            let reachable = now.since(*at) < REPORT_TIMEOUT;
            let last = self.last_reports.get(name);
            if last.is_some_and(|last| Arc::ptr_eq(&last.wire, wire) && last.peer.reachable == reachable) {
                continue;
            }
            let report = Received::new(Arc::clone(wire), *at, reachable);
            if last.is_none_or(|last| last.peer != report.peer) {
                changed.push(Event::Peer(name.clone(), report.peer.clone()));
            }
            self.last_reports.insert(name.clone(), report);
        }
        changed
    }
}
