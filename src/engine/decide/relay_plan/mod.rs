//! The relay: a host forwards the packets that it cannot serve. This lets open connections survive a move. It also
//! means that clients do not have to wait for EC2 to change the routes, unless a whole host is lost.
//!
//! - New connections go to the owner, wherever the routes lead.
//! - A former owner keeps serving its existing connections until they close or `relay.limit_s` has passed.
//!
//! [`RelayPlanner::plan`] computes the forwarding directions for the kernels. The owner sends directions straight to every
//! member's kernel, because a member's vipd may be dead or frozen. This requires a permit, because the directions take
//! clients away from other hosts. If no owner has a permit, each member directs its own kernel from its local state.
//! [`zonal`] has the plan for zonal routing.

mod former_owners;
mod holders;
mod predecessors;
mod view;
mod zonal;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::former_owners::FormerOwners;
use self::predecessors::RelayPredecessors;
pub use self::view::{ProbedHostState, RelayReport, RelayView, TunnelProbeResult};
use super::choice::evidence::standing::MemberStandings;
use super::timing::{
    ADDRESS_LINGER, FAST_PROBE_INTERVAL, PROBE_INTERVAL, RELAY_START_WAIT, ROUTE_LAG_MAX, STALL_GRACE,
};
use super::{Effect, LogNotice, PeerReport, RaftRole, RaftView, StepTime};
use crate::ledger::Ledger;
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Epoch, Name, Time};

/// The instructions for this member's relay task.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayPlan {
    /// The directions for the local kernel. The kernel ignores them while it is receiving directions from an owner.
    pub directions: RelayDirections,
    /// The epoch of the claim that authorizes this member to send directions to the kernels. Set only while this member
    /// has a permit and can serve clients.
    pub claim: Option<Epoch>,
    /// The directions to send to each host under `claim`, in the order in which they are sent.
    pub directed_hosts: Vec<(Name, RelayDirections)>,
    /// The hosts that this owner stops directing, so that each host's own vipd takes over. Without an explicit release,
    /// a kernel would keep following the owner's last directions for some seconds, even if they are stale.
    pub released_hosts: Vec<Name>,
    pub socket_action: ClientSocketAction,
    /// True if this host's forwarding rules must stay in place after vipd exits, because packets may still need them.
    pub outlasts_vipd: bool,
}

impl RelayPlan {
    /// Returns how often `host` should probe the other members. It probes faster in three cases, in which a stale result
    /// could harm clients:
    ///
    /// - The host tries several members in turn to find the one that holds a connection. A packet that is sent to a
    ///   dead member never reaches the remaining ones.
    /// - A member that may have open connections has stopped responding. If it is lost, its clients wait for their resets.
    /// - A member is silent. It may come back and accept connections, and the host will not search it for those
    ///   connections until a probe succeeds.
    pub fn probe_interval(&self, host: &Name, view: &RelayView) -> Duration {
        let other_holders = self.directions.holders.iter().filter(|holder| *holder != host).count();
        let asks_several = self.directions.is_searching(host) && other_holders > 1;
        let misses_holder = self.directions.holders.iter().any(|holder| view.may_be_lost(holder));
        if asks_several || misses_holder || view.tunnel_probes.values().any(TunnelProbeResult::is_silent) {
            FAST_PROBE_INTERVAL
        } else {
            PROBE_INTERVAL
        }
    }
}

/// Where a kernel sends the packets that it cannot serve. A kernel never forwards to its own host, even if that host is
/// listed here.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayDirections {
    /// The member that takes new connections. If `None`, each host serves the new connections that it receives.
    pub new_connections_to: Option<Name>,
    /// The member that takes a new connection if this host has no listener on the connection's port.
    pub spare: Option<Name>,
    /// The members that may have open connections.
    pub holders: BTreeSet<Name>,
    /// The members of `holders` that have served this host's clients, or may do so as its `spare`. They are tried first.
    pub likely_holders: BTreeSet<Name>,
    /// True if a move has just brought another member's clients to this host. If false, the host does not search the
    /// other members for a connection until its own kernel has tried to reset that connection. This costs the client
    /// one retransmission.
    pub has_moved: bool,
}

impl RelayDirections {
    /// Returns true if `host` must check every packet for a local socket, because the packet may belong to another
    /// member.
    pub fn is_searching(&self, host: &Name) -> bool {
        let is_other = |member: &Name| member != host;
        self.new_connections_to.iter().any(is_other) || (self.has_moved && self.holders.iter().any(is_other))
    }
}

/// What to do with the local sockets of client connections to the VIPs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ClientSocketAction {
    #[default]
    Ignore,
    Count,
    /// Close the sockets once, because HAProxy can no longer serve them. A stale socket would swallow the packets of a
    /// client that reconnects from the same port.
    Close,
}

/// The engine state that the relay needs.
pub(super) struct RelayInputs<'a> {
    pub(super) now: Time,
    pub(super) me: &'a Name,
    pub(super) owner: Option<&'a Name>,
    /// The epoch of this member's permit to act as owner; `None` if it has no permit now.
    pub(super) claim: Option<Epoch>,
    pub(super) raft: &'a RaftView,
    pub(super) peers: &'a BTreeMap<Name, PeerReport>,
    pub(super) ledger: &'a Ledger,
    pub(super) standings: &'a MemberStandings,
    /// Whether any VIP is on the interface.
    pub(super) has_address: bool,
    /// Whether this host would answer a new connection.
    pub(super) serves: bool,
    pub(super) is_haproxy_frozen: bool,
    /// When this member, a former owner, learned that no route leads here any more.
    pub(super) unrouted_since: Option<Time>,
}

/// What this member knows of the relay.
#[derive(Debug, Default)]
pub(super) struct RelayPlanner {
    started_at: Time,
    view: RelayView,
    plan: RelayPlan,
    former_owners: FormerOwners,
    /// With single routing: the member that should receive new connections.
    forward_target: Option<Name>,
    /// With zonal routing: maps each host that forwards new connections to the member that receives them.
    substitutes: BTreeMap<Name, Name>,
    /// The hosts whose forwarding has stalled, meaning that the TCP handshakes they forward do not complete. The value
    /// is true if the host serves new connections itself instead.
    stalled: BTreeMap<Name, bool>,
    predecessors: RelayPredecessors,
    /// With zonal routing: when this member was left without any assigned route.
    unassigned_since: Option<Time>,
    /// When this member learned that the routing is zonal.
    zonal_since: Option<Time>,
    /// With zonal routing: when each member's vipd was last silent. An entry expires after `DIRECTIONS_LAG`.
    last_silent: BTreeMap<Name, Time>,
    /// With zonal routing: when each member last had a route, or was the substitute of a host.
    last_routed: BTreeMap<Name, Time>,
    /// When the plan switched to `ClientSocketAction::Count`.
    counting_since: Option<Time>,
    /// When HAProxy was first seen to be frozen.
    frozen_since: Option<Time>,
    /// When the last client packet arrived here after a move, and how late it was. The delay is measured from the
    /// moment this member learned that no route leads here any more.
    route_lag: Option<(Time, Duration)>,
}

/// Computing the plan.
impl RelayPlanner {
    fn plan(&mut self, s: &RelayInputs<'_>) -> RelayPlan {
        // A new owner sends no directions until it can serve clients. Until then the kernels keep their last
        // directions.
        let claim = if s.serves { s.claim } else { None };
        let wanted = self.directions(s);
        let (own, others) = self.for_each_host(s, |_, _| wanted.clone());
        self.forward_target = wanted.new_connections_to;
        // Update this host first. Once the routes change, it receives packets for the former owners' connections, and
        // must already know where to forward them.
        let directed = [(s.me.clone(), own.clone())].into_iter().chain(others);
        let has_just_left =
            self.former_owners.get(s.me).is_some_and(|me| s.now.since(me.since) < ROUTE_LAG_MAX);
        RelayPlan {
            directions: own,
            claim,
            directed_hosts: if claim.is_some() { directed.collect() } else { Vec::new() },
            released_hosts: Vec::new(),
            socket_action: self.socket_action(s),
            // Keep the forwarding rules if the membership is not known yet. Clients may still depend on rules that the
            // previous vipd process installed.
            outlasts_vipd: s.has_address || has_just_left || self.view.has_traffic || s.raft.nodes.is_empty(),
        }
    }

    /// Returns the directions for this host and for every other host that it can direct. For each host, starts from
    /// `wanted` and removes the `holders` that the host cannot reach. A host whose forwarding has stalled serves new
    /// connections itself, if it can.
    fn for_each_host(
        &mut self,
        s: &RelayInputs<'_>,
        wanted: impl Fn(&Self, &Name) -> RelayDirections,
    ) -> (RelayDirections, Vec<(Name, RelayDirections)>) {
        let mut stalled = BTreeMap::new();
        let own = self.feasible_directions(s, s.me, wanted(self, s.me), &mut stalled);
        let others = self
            .directable_hosts(s)
            .map(|host| (host.clone(), self.feasible_directions(s, host, wanted(self, host), &mut stalled)))
            .collect();
        self.stalled = stalled;
        (own, others)
    }

    fn feasible_directions(
        &self,
        s: &RelayInputs<'_>,
        host: &Name,
        mut directions: RelayDirections,
        stalled: &mut BTreeMap<Name, bool>,
    ) -> RelayDirections {
        directions.holders.retain(|holder| are_linked(s, host, holder));
        // If a member of `holders` may be dead, try it last. A packet sent to a dead host never reaches the
        // remaining members.
        if directions.holders.iter().any(|holder| self.view.may_be_lost(holder)) {
            directions.likely_holders.clone_from(&directions.holders);
        }
        directions
            .likely_holders
            .retain(|holder| directions.holders.contains(holder) && !self.view.may_be_lost(holder));
        if directions.new_connections_to.as_ref().is_some_and(|target| target != host)
            && self.is_stalled(s.me, host)
        {
            let can_serve = self.can_serve(s, host);
            directions.new_connections_to.take_if(|_| can_serve);
            stalled.insert(host.clone(), can_serve);
        }
        directions
    }

    /// Returns true if the TCP handshakes that `host` forwards are failing to complete.
    fn is_stalled(&self, me: &Name, host: &Name) -> bool {
        if host == me {
            self.view.is_stalled
        } else {
            self.view.state_of(host).is_some_and(|state| state.is_stalled)
        }
    }

    /// Whether `host` would answer a new connection itself. If the host's vipd is silent, uses its last report.
    fn can_serve(&self, s: &RelayInputs<'_>, host: &Name) -> bool {
        if host == s.me {
            return s.serves;
        }
        self.view.state_of(host).is_some_and(|state| state.has_address)
            && s.peers.get(host).is_some_and(PeerReport::answers_clients)
    }

    /// Returns the other members whose kernels this member can send directions to.
    fn directable_hosts<'a>(&'a self, s: &'a RelayInputs<'_>) -> impl Iterator<Item = &'a Name> {
        self.view
            .tunnel_probes
            .keys()
            .filter(|name| self.reaches(s.peers, name) && !mutant::on(Mutant::DirectOthers))
    }

    fn directions(&self, s: &RelayInputs<'_>) -> RelayDirections {
        let Some(owner) = s.owner else { return RelayDirections::default() };
        let is_there = owner == s.me || self.view.answers(owner);
        let former = self
            .former_owners
            .iter()
            .filter(|(name, _)| *name != owner && self.may_hold_connections(s, name));
        let holders: BTreeSet<Name> =
            is_there.then_some(owner).into_iter().chain(former.map(|(name, _)| name)).cloned().collect();
        RelayDirections {
            new_connections_to: self.takes_new_connections(s, owner).then(|| owner.clone()),
            spare: None,
            likely_holders: holders.clone(),
            holders,
            has_moved: true,
        }
    }

    fn takes_new_connections(&self, s: &RelayInputs<'_>, owner: &Name) -> bool {
        if owner == s.me {
            return s.serves && s.claim.is_some();
        }
        match s.peers.get(owner) {
            _ if !self.reaches(s.peers, owner) => false,
            Some(peer) if peer.is_reachable => peer.answers_clients(),
            // The owner's vipd is silent, and its HAProxy may be dead too. Forward to the owner only if this host
            // cannot serve.
            _ => !s.serves && self.view.state_of(owner).is_some_and(|state| state.has_address),
        }
    }

    fn socket_action(&self, s: &RelayInputs<'_>) -> ClientSocketAction {
        if s.owner.is_none_or(|owner| owner == s.me) {
            return ClientSocketAction::Ignore;
        }
        let are_useless = !s.has_address || self.has_haproxy_stayed_frozen(s.now);
        let has_owned_lately =
            self.former_owners.get(s.me).is_some_and(|me| s.now < me.until + ROUTE_LAG_MAX);
        match self.connections(s.me) {
            _ if !are_useless => ClientSocketAction::Count,
            // We have not owned the VIP lately, so do not close these sockets. Another program may be managing the VIP,
            // for example keepalived during a migration.
            _ if !has_owned_lately => ClientSocketAction::Ignore,
            Some(0) => ClientSocketAction::Ignore,
            Some(_) | None => ClientSocketAction::Close,
        }
    }

    /// Returns true if packets can be forwarded between this host and member `name`.
    pub(super) fn reaches(&self, peers: &BTreeMap<Name, PeerReport>, name: &Name) -> bool {
        if self.view.problem.is_some() || !self.view.answers(name) {
            return false;
        }
        match peers.get(name) {
            Some(PeerReport { relay: Some(report), .. }) => report.problem.is_none(),
            Some(PeerReport { is_reachable: true, .. }) => false,
            // We have no relay report from `name`, and its vipd is silent. Assume that forwarding works, because its
            // kernel responds to probes.
            _ => true,
        }
    }

    /// Returns the number of open connections on this host, or `None` if they have not been counted. A count taken
    /// before this member lost the VIP is ignored.
    pub(super) fn connections(&self, me: &Name) -> Option<usize> {
        let (at, count) = self.view.connections?;
        self.former_owners.get(me).is_none_or(|former| at >= former.since).then_some(count)
    }

    pub(super) fn has_haproxy_stayed_frozen(&self, now: Time) -> bool {
        self.frozen_since.is_some_and(|since| now.since(since) >= STALL_GRACE)
    }

    /// Computes the plan, and publishes it if it has changed.
    pub(super) fn follow(&mut self, s: &RelayInputs<'_>, out: &mut Vec<Effect>) {
        if s.raft.last_append_at.is_some() || s.raft.role == RaftRole::Leader {
            self.former_owners.on_leader(s.raft.term);
        }
        self.frozen_since = s.is_haproxy_frozen.then(|| self.frozen_since.unwrap_or(s.now));
        self.measure_route_lag(s.me, s.unrouted_since);
        self.zonal_since = s.ledger.assignment.is_zonal.then(|| self.zonal_since.unwrap_or(s.now));
        let plan = if s.ledger.assignment.is_zonal { self.follow_zones(s) } else { self.plan(s) };
        self.counting_since =
            (plan.socket_action == ClientSocketAction::Count).then(|| self.counting_since.unwrap_or(s.now));
        if plan != self.plan {
            self.plan = plan.clone();
            out.push(Effect::Relay(plan));
        }
    }
}

/// Returns true if the tunnel works from `host` to `other` and back. Uses the report from `host`, because its probes
/// take exactly that path. Falls back to the report from `other` if the vipd on `host` is silent. Always returns true
/// if either end is the local member, whose links are checked by its own probes.
fn are_linked(s: &RelayInputs<'_>, host: &Name, other: &Name) -> bool {
    host == s.me
        || other == s.me
        || reports_unreached(s, host, other).or(reports_unreached(s, other, host)) != Some(true)
}

fn reports_unreached(s: &RelayInputs<'_>, from: &Name, to: &Name) -> Option<bool> {
    let report = s.peers.get(from).filter(|peer| peer.is_reachable).and_then(|peer| peer.relay.as_ref());
    report.map(|report| report.unreached.contains(to))
}

/// Handling the inputs.
impl RelayPlanner {
    pub(super) fn new(now: Time) -> Self {
        Self { started_at: now, ..Self::default() }
    }

    pub(super) fn on_view(&mut self, view: RelayView, out: &mut Vec<Effect>) {
        let has_ended = self.view.has_traffic && !view.has_traffic;
        if let Some((_, lag)) =
            self.route_lag.filter(|(last, _)| has_ended && view.last_packet_at == Some(*last))
        {
            out.push(Effect::Notify(LogNotice::TrafficEnded { lag }));
        }
        self.view = view;
    }

    pub(super) fn on_applied(&mut self, now: StepTime, ledger: &Ledger, limit: Duration) {
        self.former_owners.on_applied(now, ledger, limit);
    }

    /// Returns true if this host forwards new connections to another member.
    pub(super) fn forwards(&self, me: &Name) -> bool {
        self.plan.directions.new_connections_to.as_ref().is_some_and(|owner| owner != me)
    }

    /// Records how long packets kept arriving here after a move. `unrouted` is when this member learned that no route
    /// in EC2 points at it any more.
    fn measure_route_lag(&mut self, me: &Name, unrouted: Option<Time>) {
        let (Some(former), Some(unrouted), Some(entered)) =
            (self.former_owners.get(me), unrouted, self.view.last_packet_at)
        else {
            return;
        };
        let had_traffic = entered + ADDRESS_LINGER >= former.since;
        if had_traffic && entered.since(unrouted) < ROUTE_LAG_MAX {
            self.route_lag = Some((entered, entered.since(unrouted)));
        }
    }
}

/// Read access for the engine.
impl RelayPlanner {
    pub(super) fn view(&self) -> &RelayView {
        &self.view
    }

    pub(super) fn is_starting(&self, now: Time) -> bool {
        now.since(self.started_at) < RELAY_START_WAIT && !self.view.has_started && self.view.problem.is_none()
    }

    /// Returns the time until which `member`, a former owner, may serve its open connections. Returns `None` if that
    /// time has passed.
    pub(super) fn serves_until(&self, now: Time, member: &Name) -> Option<Time> {
        self.former_owners.get(member).map(|former| former.until).filter(|until| now < *until)
    }

    pub(super) fn has_outstayed_limit(&self, now: Time, member: &Name) -> bool {
        self.former_owners.get(member).is_some_and(|former| now >= former.until)
    }

    /// Returns true if this host's kernel may forward a packet to `member` when the packet matches no local socket.
    pub(super) fn is_holder(&self, member: &Name) -> bool {
        self.plan.directions.holders.contains(member)
    }

    pub(super) fn substitute_for(&self, host: &Name) -> Option<&Name> {
        self.substitutes.get(host)
    }

    /// With single routing, returns the member that `host` should forward new connections to.
    pub(super) fn forward_target_for(&self, host: &Name) -> Option<&Name> {
        let serves_itself = self.stalled.get(host) == Some(&true);
        self.forward_target.as_ref().filter(|taker| *taker != host && !serves_itself)
    }

    pub(super) fn has_stalled(&self, host: &Name) -> bool {
        self.stalled.contains_key(host)
    }

    pub(super) fn route_lag(&self) -> Option<Duration> {
        self.route_lag.map(|(_, lag)| lag)
    }
}
