//! What a status says about forwarding, and about the connections that the next planned move would reset.

use super::problem::{ProblemKind, per_member};
use crate::proto::{self, Problem};

/// Returns the possible targets of a planned move. Each target is paired with the reason why a move to it would reset
/// the open connections, or with an empty string if they would survive.
pub fn targets(members: &[proto::Member]) -> impl Iterator<Item = (&proto::Member, &str)> {
    let targets = members.iter().filter(|m| m.reachable && m.voter && !m.witness);
    targets.filter_map(|m| Some((m, m.resets_connections.as_deref()?)))
}

/// Returns the member to which `member` is forwarding client traffic. Returns `None` if `member` receives no client
/// traffic, or serves the traffic itself.
pub fn forwarding(member: &proto::Member) -> Option<&str> {
    if member.relay.as_ref()?.has_traffic { forwards_to(member) } else { None }
}

/// Like `forwarding`, but returns the target even if `member` is not receiving any client traffic.
pub fn forwards_to(member: &proto::Member) -> Option<&str> {
    member.relay.as_ref()?.forwards_to.as_deref()
}

/// Returns true if the relay is enabled on `owner` (`relay.limit_s` is not 0), so that connections can survive a
/// handover.
pub fn has_relay(members: &[proto::Member], owner: Option<&str>) -> bool {
    members.iter().any(|m| Some(m.name.as_str()) == owner && m.relay.is_some())
}

/// Returns true if `member` is receiving client traffic, but the TCP handshakes that it forwards are failing.
pub fn has_failing_handshakes(member: &proto::Member) -> bool {
    member.relay.as_ref().is_some_and(|relay| relay.handshakes_fail && relay.has_traffic)
}

/// Reports a member if the client connections that it forwarded got no response.
pub fn failing_handshakes(members: &[proto::Member]) -> impl Iterator<Item = Problem> {
    members.iter().filter(|member| has_failing_handshakes(member)).map(|member| {
        let result = match forwards_to(member) {
            Some(target) => {
                format!("{} cannot serve them, so they wait until the routes point to {target}", member.name)
            }
            None => format!("{} serves them itself until the routes have changed", member.name),
        };
        let summary = format!("the clients that {} forwarded got no response; {result}", member.name);
        Problem::new(ProblemKind::ForwardingFails, summary).of_members([&member.name]).with_remedy(
            "allow the members' outbound packets to the clients (REQUIREMENTS.md, \"Security groups\")",
        )
    })
}

/// Reports each pair of running members that cannot reach each other through the tunnel. Skips pairs that include the
/// owner, because [`targets`] covers them.
pub fn broken_paths(members: &[proto::Member], owner: Option<&str>) -> Vec<Problem> {
    let pairs = members.iter().flat_map(|one| members.iter().map(move |other| (one, other)));
    let broken = pairs.filter(|(one, other)| {
        one.name < other.name && cannot_reach(one, other, owner) && cannot_reach(other, one, owner)
    });
    broken.map(|(one, other)| broken_tunnel(one, other)).collect()
}

fn cannot_reach(from: &proto::Member, to: &proto::Member, owner: Option<&str>) -> bool {
    let relay = from.relay.as_ref().filter(|relay| relay.problem.is_empty());
    from.reachable
        && Some(from.name.as_str()) != owner
        && relay.is_some_and(|relay| relay.unreached.contains(&to.name))
}

fn broken_tunnel(one: &proto::Member, other: &proto::Member) -> Problem {
    let port = one.peer.rsplit(':').next().unwrap_or_default();
    let summary = format!(
        "no packet gets through the tunnel between {} and {}, so a move between them resets the open connections",
        one.name, other.name
    );
    Problem::new(ProblemKind::TunnelBroken, summary).of_members([&one.name, &other.name]).with_remedy(
        format!(
            "open UDP {port} between the members, and allow outbound packets on the interface vipd{port}"
        ),
    )
}

/// Returns all problems related to the relay.
pub fn problems(status: &proto::Status) -> Vec<Problem> {
    let members = &status.members;
    let owner = status.owner.as_deref();
    let mut all = lost_connections(members, owner);
    all.extend(failing_handshakes(members).chain(broken_paths(members, owner)));
    all
}

/// Reports a member if a planned move to it would reset the open connections. Reports nothing if the relay is disabled,
/// because resets are then expected and the cluster still serves its clients.
fn lost_connections(members: &[proto::Member], owner: Option<&str>) -> Vec<Problem> {
    let targets = targets(members).filter(|(_, why)| !why.is_empty() && has_relay(members, owner));
    per_member(targets.map(|(member, _)| member), |member, who| {
        let summary = format!("a planned move to {who} resets the open connections");
        Some(Problem::new(ProblemKind::MoveResets, summary).because(member.resets_connections.as_deref()?))
    })
}
