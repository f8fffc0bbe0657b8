//! Converts the other members' reports into events for the engine.

use std::sync::Arc;

use super::Driver;
use crate::rpc::status::report::read_report;
use vipd_cloud::Cloud;
use vipd_datapath::Interface;
use vipd_engine::decide::timing::REPORT_TIMEOUT;
use vipd_engine::decide::{Event, Peer};
use vipd_model::Name;
use vipd_runtime::clock;

impl<C: Cloud, N: Interface> Driver<C, N> {
    /// Returns an event for each member whose report or reachability has changed.
    pub(super) fn peers(&mut self) -> Vec<Event> {
        let now = clock::now();
        let mut changed = Vec::new();
        let gone = |name: &&Name| !self.heard.contains_key(*name);
        for name in self.last_reports.keys().filter(gone).cloned().collect::<Vec<_>>() {
            // The member has exited or left the group. Forget its report, because another member may join under the
            // same name.
            let last = self.last_reports.remove(&name).into_iter();
            self.exits.insert(name.clone(), now);
            let exited =
                |(_, peer)| Event::Peer(name.clone(), Peer { reachable: false, has_exited: true, ..peer });
            changed.extend(last.map(exited));
        }
        for (name, (at, member)) in &self.heard {
            let reachable = now.since(*at) < REPORT_TIMEOUT;
            let last = self.last_reports.get(name);
            if last.is_some_and(|(report, peer)| Arc::ptr_eq(report, member) && peer.reachable == reachable) {
                continue;
            }
            let peer = read_report(member, *at, reachable);
            if last.is_none_or(|(_, last)| *last != peer) {
                changed.push(Event::Peer(name.clone(), peer.clone()));
            }
            self.last_reports.insert(name.clone(), (Arc::clone(member), peer));
        }
        changed
    }
}
