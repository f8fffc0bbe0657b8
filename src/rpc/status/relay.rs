//! The relay section of `status`. It shows which hosts receive client traffic, which former owners still have open
//! connections, and whether connections would survive the next planned move.

use super::problem::{Kind, per_member};
use super::{View, millis};
use crate::model::{Name, Release};
use crate::proto::{self, Problem};

impl View<'_> {
    /// The local relay state, as reported to the other members.
    pub(super) fn relay(&self) -> Option<proto::RelayState> {
        let report = self.engine.relay_report(self.now)?;
        let state = proto::RelayState {
            problem: report.problem.unwrap_or_default(),
            // Version 0.4 forwards nothing to a member that does not say this.
            can_forward: true,
            unreached: report.unreached.iter().map(Name::to_string).collect(),
            idle: report.is_idle,
            counted: self.engine.has_counted_connections(),
            route_lag_ms: self.engine.route_lag().map(millis),
            ..Default::default()
        };
        Some(self.with_own_knowledge(&self.config.member, state))
    }

    /// Returns the relay state of member `name`. The state can be available even if that member's vipd has stopped
    /// reporting, because its kernel still answers our probes.
    pub(super) fn relay_of(
        &self,
        name: &Name,
        reported: Option<proto::RelayState>,
    ) -> Option<proto::RelayState> {
        if self.engine.relay_report(self.now).is_none() {
            return reported;
        }
        let last_report = self.engine.peers().get(name).and_then(|peer| peer.relay.as_ref());
        let remembered = last_report.map(|_| proto::RelayState { can_forward: true, ..Default::default() });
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

/// Returns the possible targets of a planned move. Each target is paired with the reason why a move to it would reset
/// the open connections, or with an empty string if they would survive.
pub fn targets(members: &[proto::Member]) -> impl Iterator<Item = (&proto::Member, &str)> {
    let targets = members.iter().filter(|m| m.reachable && m.voter && !m.witness);
    targets.filter_map(|m| Some((m, m.resets_connections.as_deref()?)))
}

/// Returns the member to which `member` is forwarding client traffic. Returns `None` if `member` receives no client
/// traffic, or serves the traffic itself.
pub fn forwarding(member: &proto::Member) -> Option<&str> {
    forwards_to(member).filter(|_| member.relay.as_ref().is_some_and(|relay| relay.has_traffic))
}

/// Like `forwarding`, but returns the target even if `member` is not receiving any client traffic.
pub(super) fn forwards_to(member: &proto::Member) -> Option<&str> {
    member.relay.as_ref()?.forwards_to.as_deref()
}

/// Returns true if the relay is enabled on `owner` (`relay.limit_s` is not 0), so that connections can survive a
/// handover.
pub fn has_relay(members: &[proto::Member], owner: Option<&str>) -> bool {
    members.iter().any(|m| Some(m.name.as_str()) == owner && m.relay.is_some())
}

/// Returns true if `member` is receiving client traffic, but the TCP handshakes that it forwards are failing.
pub(super) fn has_failing_handshakes(member: &proto::Member) -> bool {
    member.relay.as_ref().is_some_and(|relay| relay.handshakes_fail && relay.has_traffic)
}

/// Reports a member if the client connections that it forwarded got no response.
pub fn failing_handshakes(members: &[proto::Member]) -> impl Iterator<Item = Problem> {
    members.iter().filter(|member| has_failing_handshakes(member)).map(|member| {
        let result = match forwards_to(member) {
            Some(target) => {
                format!("{} cannot serve them, so they wait until the routes lead to {target}", member.name)
            }
            None => format!("{} serves them itself until the routes have changed", member.name),
        };
        let summary = format!("the clients that {} forwarded got no response; {result}", member.name);
        Problem::new(Kind::ForwardingFails, summary).of_members([&member.name]).with_remedy(
            "allow the members' outbound packets to the clients (FORWARDING.md, \"Security groups\")",
        )
    })
}

/// Reports each pair of running members that cannot reach each other through the tunnel. Skips pairs that include the
/// owner, because [`targets`] covers them, and those with a member that is too old to use the tunnel.
pub fn broken_paths(members: &[proto::Member], owner: Option<&str>) -> Vec<Problem> {
    let misses = |from: &proto::Member, to: &proto::Member| {
        let relay = from.relay.as_ref().filter(|relay| relay.problem.is_empty());
        from.reachable
            && Release::too_old(&from.version).is_none()
            && Some(from.name.as_str()) != owner
            && relay.is_some_and(|relay| relay.unreached.contains(&to.name))
    };
    let pairs = members.iter().flat_map(|one| members.iter().map(move |other| (one, other)));
    let broken =
        pairs.filter(|(one, other)| one.name < other.name && misses(one, other) && misses(other, one));
    let said = |(one, other): (&proto::Member, &proto::Member)| {
        let port = one.peer.rsplit(':').next().unwrap_or_default();
        let summary = format!(
            "no packet gets through the tunnel between {} and {}, so a move between them resets the open connections",
            one.name, other.name
        );
        Problem::new(Kind::TunnelBroken, summary).of_members([&one.name, &other.name]).with_remedy(format!(
            "open UDP {port} between the members, and allow outbound packets on the interface vipd{port}"
        ))
    };
    broken.map(said).collect()
}

/// Returns all problems related to the relay.
pub(super) fn problems(status: &proto::Status) -> Vec<Problem> {
    let (members, owner) = (&status.members, status.owner.as_deref());
    let mut all = lost_connections(members, owner);
    all.extend(failing_handshakes(members).chain(broken_paths(members, owner)));
    all
}

/// Reports a member if a planned move to it would reset the open connections. Reports nothing if the relay is disabled,
/// because resets are then expected and the group still serves its clients.
fn lost_connections(members: &[proto::Member], owner: Option<&str>) -> Vec<Problem> {
    let targets = targets(members).filter(|(_, why)| !why.is_empty() && has_relay(members, owner));
    per_member(targets.map(|(member, _)| member), |member, who| {
        let summary = format!("a planned move to {who} resets the open connections");
        Some(Problem::new(Kind::MoveResets, summary).because(member.resets_connections.as_deref()?))
    })
}
