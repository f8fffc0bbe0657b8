//! What `status` says of the relay: where traffic enters, who still serves connections from before a move, and whether the
//! next planned move would keep them.

use super::{View, millis};
use crate::model::{Name, truncate};
use crate::proto;

impl View<'_> {
    /// What this member tells the others of its own part.
    pub(super) fn relay(&self) -> Option<proto::RelayState> {
        let report = self.engine.relay_report(self.now)?;
        let state = proto::RelayState {
            problem: report.problem.unwrap_or_default(),
            can_forward: report.forwards,
            counted: self.engine.has_counted_connections(),
            route_lag_ms: self.engine.route_lag().map(millis),
            ..Default::default()
        };
        Some(self.with_own_knowledge(&self.config.member, state))
    }

    /// Another member's part. Its kernel answers this member's probes even if its vipd does not report.
    pub(super) fn relay_of(
        &self,
        name: &Name,
        reported: Option<proto::RelayState>,
    ) -> Option<proto::RelayState> {
        if self.engine.relay_report(self.now).is_none() {
            return reported;
        }
        let last_report = self.engine.peers().get(name).and_then(|peer| peer.relay.as_ref());
        let remembered = last_report
            .map(|report| proto::RelayState { can_forward: report.forwards, ..Default::default() });
        reported.or(remembered).map(|state| self.with_own_knowledge(name, state))
    }

    fn with_own_knowledge(&self, name: &Name, state: proto::RelayState) -> proto::RelayState {
        let status = self.engine.relay_status(self.now, name);
        proto::RelayState {
            connections: status.remaining.map_or(0, |(connections, _)| connections),
            ends_in_s: status
                .remaining
                .and_then(|(_, until)| until)
                .map(|until| until.since(self.now).as_secs()),
            has_traffic: status.has_traffic,
            forwards_to: status.forwards_to.as_ref().map(Name::to_string),
            ..state
        }
    }

    /// Why a planned move to that member resets the open connections. Only the owner can tell.
    pub(super) fn resets_connections(&self, name: &Name) -> Option<String> {
        let is_other = self.engine.is_owner() && *name != self.config.member;
        is_other.then(|| self.engine.resets_connections(name).unwrap_or_default())
    }
}

/// The members to which a planned move could go, and why it would reset the open connections; empty if it would not.
pub fn targets(members: &[proto::Member]) -> impl Iterator<Item = (&proto::Member, &str)> {
    let targets = members.iter().filter(|m| m.reachable && m.voter && !m.witness);
    targets.filter_map(|m| Some((m, m.resets_connections.as_deref()?)))
}

/// The member to which `member`'s host is forwarding clients' packets; `None` if none enter there, or it serves them.
pub fn forwarding(member: &proto::Member) -> Option<&str> {
    forwards_to(member).filter(|_| member.relay.as_ref().is_some_and(|relay| relay.has_traffic))
}

/// The same, whether or not packets enter there at present.
pub(super) fn forwards_to(member: &proto::Member) -> Option<&str> {
    member.relay.as_ref()?.forwards_to.as_deref()
}

/// Whether `relay.limit_s` lets that member keep open connections when it hands over.
pub fn has_relay(members: &[proto::Member], owner: Option<&str>) -> bool {
    members.iter().any(|m| Some(m.name.as_str()) == owner && m.relay.is_some())
}

/// What is wrong with the relay. A group without one serves its clients, and its moves reset connections.
pub(super) fn lost_connections(members: &[proto::Member], owner: Option<&str>) -> Vec<String> {
    if !has_relay(members, owner) {
        return Vec::new();
    }
    let resets = targets(members).filter(|(_, why)| !why.is_empty());
    let said = |(m, why): (&proto::Member, &str)| {
        format!("a planned move to {} resets the open connections: {}", m.name, truncate(why))
    };
    resets.map(said).collect()
}
