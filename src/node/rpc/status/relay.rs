//! The relay section of `status`. It shows which hosts receive client traffic, which former owners still have open
//! connections, and whether connections would survive the next planned move.

use super::{View, millis};
use vipd_api::proto;
use vipd_model::Name;

impl View<'_> {
    /// The local relay state, as reported to the other members.
    pub(super) fn relay(&self) -> Option<proto::RelayState> {
        let report = self.engine.relay_report(self.now)?;
        let state = proto::RelayState {
            problem: report.problem.unwrap_or_default(),
            unreached: report.unreached.iter().map(Name::to_string).collect(),
            idle: report.is_idle,
            counted: self.engine.has_counted_connections(),
            route_lag_ms: self.engine.route_lag().map(millis),
            ..Default::default()
        };
        Some(self.with_own_knowledge(&self.config.member, state))
    }

    /// Returns true if both the local member and `name` have a relay, so that the local one probes the other.
    pub(super) fn watches_relay_of(&self, name: &Name) -> bool {
        let has_relay = self.engine.peers().get(name).is_some_and(|peer| peer.relay.is_some());
        has_relay && self.engine.relay_report(self.now).is_some()
    }

    pub(super) fn with_own_knowledge(&self, name: &Name, state: proto::RelayState) -> proto::RelayState {
        let status = self.engine.relay_status(self.now, name);
        proto::RelayState {
            connections: status.remaining.map_or(0, |(connections, _)| connections),
            ends_in_s: status
                .remaining
                .and_then(|(_, until)| until)
                .map(|until| until.since(self.now).as_secs()),
            has_traffic: status.has_traffic,
            handshakes_fail: status.is_stalled,
            forwards_to: status.forwards_to.as_ref().map(Name::to_string),
            ..state
        }
    }

    /// Returns the reason why a planned move to `name` would reset open connections, or an empty string if they would
    /// survive. Only the owner knows this, so all other members return `None`.
    pub(super) fn resets_connections(&self, name: &Name) -> Option<String> {
        let is_other = self.engine.is_owner() && *name != self.config.member;
        is_other.then(|| self.engine.resets_connections(name).unwrap_or_default())
    }
}
