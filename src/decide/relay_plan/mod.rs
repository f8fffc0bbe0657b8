//! The relay: a host passes on the packets that it cannot serve. So clients do not wait for EC2 unless a whole host is
//! lost, and a move keeps the open connections.
//!
//! - New connections go to the owner, wherever the routes lead.
//! - A former owner serves the connections that it has, until they end or `relay.limit_s` has passed.
//!
//! [`Relay::plan`] computes what the kernels are to do. The owner directs every member's kernel, because a member's
//! vipd may be dead or frozen. The owner needs a permit for that, because its directions take clients away from other
//! hosts. Without such an owner, each member directs its own kernel by what it knows. [`zonal`] has the plan for zonal
//! routing.

mod former_owners;
mod predecessors;
mod view;
mod zonal;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::former_owners::{FormerOwner, FormerOwners};
use self::predecessors::Predecessors;
pub use self::view::{HostState, Probed, RelayReport, RelayView};
use super::choice::standing::Standings;
use super::timing::{
    ADDRESS_LINGER, CLOSE_WAIT, FAILOVER_PROBE_WAIT, FAST_PROBE_INTERVAL, PROBE_INTERVAL, RELAY_START_WAIT,
    ROUTE_LAG_MAX, STALL_GRACE,
};
use super::{Effect, Notice, Now, Peer, RaftView, Role};
use crate::ledger::Ledger;
use crate::model::{Epoch, Name, Time};
use crate::mutant::{self, Mutant};

/// What the relay's task is to do on this member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayPlan {
    /// The directions for the local kernel. The kernel ignores them while an owner directs it.
    pub directions: Directions,
    /// The claim under which this member directs the kernels. `None` unless it has a permit and can serve.
    pub claim: Option<Epoch>,
    /// The directions that this member sends under `claim`, by host, in sending order.
    pub directed: Vec<(Name, Directions)>,
    /// The hosts that this member leaves to their own vipd under `claim`. Without a release, a kernel would keep obeying an
    /// owner's last directions for some seconds, however outdated they are.
    pub released: Vec<Name>,
    pub sockets: Sockets,
    /// Whether packets may need this host's rules after vipd has stopped.
    pub outlasts_vipd: bool,
}

impl RelayPlan {
    /// How often `host` probes the other members. An outdated result can harm clients in two cases:
    ///
    /// - The host searches among several holders. A packet that is sent to a dead holder never reaches the remaining
    ///   ones.
    /// - A member is silent. It may return and take connections, which a search would then miss.
    pub fn probe_interval(&self, host: &Name, view: &RelayView) -> Duration {
        let other_holders = self.directions.holders.iter().filter(|holder| *holder != host).count();
        let asks_several = self.directions.is_searching(host) && other_holders > 1;
        if asks_several || view.probed.values().any(Probed::is_silent) {
            FAST_PROBE_INTERVAL
        } else {
            PROBE_INTERVAL
        }
    }
}

/// Where a kernel sends the packets that it cannot serve. A kernel skips any entry that names its own host.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Directions {
    /// The member that takes new connections. `None`: each host serves those that enter there.
    pub new: Option<Name>,
    /// The member that takes a new connection if no program listens for it on the host.
    pub spare: Option<Name>,
    /// The members that may have open connections.
    pub holders: BTreeSet<Name>,
    /// The holders that have served this host's clients. They are asked first.
    pub likely: BTreeSet<Name>,
    /// Whether a move has just brought another member's clients to this host. If not, the host searches for a
    /// connection only after its kernel has tried to reset it. That costs the connection one retransmission.
    pub has_moved: bool,
}

impl Directions {
    /// Whether `host` looks up the socket of every packet. Otherwise it is at rest.
    pub fn is_searching(&self, host: &Name) -> bool {
        let is_other = |member: &Name| member != host;
        self.new.iter().any(is_other) || (self.has_moved && self.holders.iter().any(is_other))
    }
}

/// What to do about this host's sockets of connections to the VIPs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Sockets {
    #[default]
    Ignore,
    Count,
    /// Close HAProxy's sockets once, because it can no longer serve them. A stale socket would swallow the packets of a client
    /// that reuses its port.
    Close,
}

/// What the relay reads of the rest of the engine.
pub(super) struct Situation<'a> {
    pub(super) now: Time,
    pub(super) me: &'a Name,
    pub(super) owner: Option<&'a Name>,
    /// The epoch of this member's permit to act as owner; `None` if it has no permit now.
    pub(super) claim: Option<Epoch>,
    pub(super) raft: &'a RaftView,
    pub(super) peers: &'a BTreeMap<Name, Peer>,
    pub(super) ledger: &'a Ledger,
    pub(super) standings: &'a Standings,
    /// Whether any VIP is on the interface.
    pub(super) has_address: bool,
    /// Whether this host would answer a new connection.
    pub(super) serves: bool,
    pub(super) is_haproxy_lost: bool,
    /// When this member, a former owner, learned that no route leads here any more.
    pub(super) unrouted_since: Option<Time>,
}

/// What this member knows of the relay.
#[derive(Debug, Default)]
pub(super) struct Relay {
    started: Time,
    view: RelayView,
    plan: RelayPlan,
    former_owners: FormerOwners,
    /// With single routing: the member that is to get the new connections.
    taker: Option<Name>,
    /// With zonal routing: the hosts that pass new connections on, and the member that gets them.
    substitutes: BTreeMap<Name, Name>,
    /// The hosts that are to pass new connections on, but whose forwarded handshakes do not complete. The value says
    /// whether the host serves new connections itself instead.
    stalled: BTreeMap<Name, bool>,
    predecessors: Predecessors,
    /// With zonal routing: since when no route has been assigned to this member.
    unassigned_since: Option<Time>,
    /// Since when this member has known that the routing is zonal.
    zonal_since: Option<Time>,
    /// With zonal routing: when each member's vipd was last silent. An entry expires after `DIRECTIONS_LAG`.
    last_silent: BTreeMap<Name, Time>,
    /// Since when the plan has asked for the connections to be counted.
    counting_since: Option<Time>,
    /// Since when HAProxy has been dead or frozen.
    haproxy_lost: Option<Time>,
    /// When the last client packet entered here after a move, and how late that packet was. The delay counts from the
    /// moment when this member learned that no route leads here.
    route_lag: Option<(Time, Duration)>,
}

/// The plan.
impl Relay {
    fn plan(&mut self, s: &Situation<'_>) -> RelayPlan {
        // A new owner directs no kernel until it can serve. Until then the kernels keep their last directions.
        let claim = s.claim.filter(|_| s.serves);
        let wanted = self.directions(s);
        let (own, others) = self.for_each_host(s, |_, _| wanted.clone());
        self.taker = wanted.new;
        // This host comes first: it has to know the former owners before the routes bring it their packets.
        let directed = [(s.me.clone(), own.clone())].into_iter().chain(others);
        let has_just_left =
            self.former_owners.get(s.me).is_some_and(|me| s.now.since(me.since) < ROUTE_LAG_MAX);
        RelayPlan {
            directions: own,
            claim,
            directed: directed.filter(|_| claim.is_some()).collect(),
            released: Vec::new(),
            sockets: self.sockets(s),
            // Keep the rules if we know no membership, because clients may still need those of the previous process.
            outlasts_vipd: s.has_address || has_just_left || self.view.has_traffic || s.raft.nodes.is_empty(),
        }
    }

    /// The directions for this host, and for the others that it can direct. Starts from `wanted`, and drops the holders
    /// to which the host has no link. If its forwarding has stalled and it can serve, the host keeps new connections.
    fn for_each_host(
        &mut self,
        s: &Situation<'_>,
        wanted: impl Fn(&Self, &Name) -> Directions,
    ) -> (Directions, Vec<(Name, Directions)>) {
        let mut stalled = BTreeMap::new();
        let mut directions_for = |host: &Name| {
            let mut directions = wanted(self, host);
            directions.holders.retain(|holder| are_linked(s, host, holder));
            // A holder that may be dead is asked last, because a packet sent to a dead host never reaches the remaining
            // holders.
            if directions.holders.iter().any(|holder| self.view.may_be_lost(holder)) {
                directions.likely.clone_from(&directions.holders);
            }
            directions
                .likely
                .retain(|holder| directions.holders.contains(holder) && !self.view.may_be_lost(holder));
            if directions.new.as_ref().is_some_and(|target| target != host) && self.is_stalled(s.me, host) {
                let can_serve = self.can_serve(s, host);
                directions.new.take_if(|_| can_serve);
                stalled.insert(host.clone(), can_serve);
            }
            directions
        };
        let own = directions_for(s.me);
        let others = self.directable(s).map(|host| (host.clone(), directions_for(host))).collect();
        self.stalled = stalled;
        (own, others)
    }

    /// Whether the handshakes that `host` has forwarded do not complete.
    fn is_stalled(&self, me: &Name, host: &Name) -> bool {
        if host == me {
            self.view.is_stalled
        } else {
            self.view.state_of(host).is_some_and(|state| state.is_stalled)
        }
    }

    /// Whether `host` would answer a new connection itself. For a silent vipd, its last report counts.
    fn can_serve(&self, s: &Situation<'_>, host: &Name) -> bool {
        if host == s.me {
            return s.serves;
        }
        self.view.state_of(host).is_some_and(|state| state.has_address)
            && s.peers.get(host).is_some_and(Peer::answers_clients)
    }

    /// The other members whose kernels follow directions from here.
    fn directable<'a>(&'a self, s: &'a Situation<'_>) -> impl Iterator<Item = &'a Name> {
        self.view
            .probed
            .keys()
            .filter(|name| self.reaches(s.peers, name) && !mutant::on(Mutant::DirectOthers))
    }

    fn directions(&self, s: &Situation<'_>) -> Directions {
        let Some(owner) = s.owner else { return Directions::default() };
        let is_there = owner == s.me || self.view.answers(owner);
        let former = self
            .former_owners
            .iter()
            .filter(|(name, former)| *name != owner && self.is_holder(s, name, former));
        let holders: BTreeSet<Name> =
            is_there.then_some(owner).into_iter().chain(former.map(|(name, _)| name)).cloned().collect();
        Directions {
            new: self.takes_new_connections(s, owner).then(|| owner.clone()),
            spare: None,
            likely: holders.clone(),
            holders,
            has_moved: true,
        }
    }

    fn takes_new_connections(&self, s: &Situation<'_>, owner: &Name) -> bool {
        if owner == s.me {
            return s.serves && s.claim.is_some();
        }
        match s.peers.get(owner) {
            _ if !self.reaches(s.peers, owner) => false,
            Some(peer) if peer.reachable => peer.answers_clients(),
            // The owner's vipd is silent, and its HAProxy may be dead too. Forward to the owner only if this host
            // cannot serve.
            _ => !s.serves && self.view.state_of(owner).is_some_and(|state| state.has_address),
        }
    }

    /// Whether a former owner may still have connections. We judge by the address, which a former owner keeps while it
    /// has connections. Its kernel reports the address in probes even if its vipd is not running.
    fn is_holder(&self, s: &Situation<'_>, name: &Name, former: &FormerOwner) -> bool {
        if s.now >= former.until || s.raft.member(name).is_none() {
            return false;
        }
        if name == s.me {
            return s.has_address;
        }
        if mutant::on(Mutant::ForwardToTheDead) {
            return true;
        }
        if s.peers.get(name).is_some_and(cannot_serve) {
            return false;
        }
        let Some(probed) = self.view.probed.get(name) else { return true };
        match probed.state.filter(|_| probed.heard > former.since) {
            _ if probed.is_silent() => false,
            Some(state) => state.has_address,
            None => former.was_planned || probed.asked < former.since + FAILOVER_PROBE_WAIT,
        }
    }

    fn sockets(&self, s: &Situation<'_>) -> Sockets {
        if s.owner.is_none_or(|owner| owner == s.me) {
            return Sockets::Ignore;
        }
        let are_useless = !s.has_address || self.has_haproxy_failed(s.now);
        let has_owned_lately =
            self.former_owners.get(s.me).is_some_and(|me| s.now < me.until + ROUTE_LAG_MAX);
        match self.connections(s.me) {
            _ if !are_useless => Sockets::Count,
            // We have not owned the VIP lately, so do not close these sockets. They may belong to a VIP that another
            // program has set, as keepalived does during a migration.
            _ if !has_owned_lately => Sockets::Ignore,
            Some(0) => Sockets::Ignore,
            Some(_) | None => Sockets::Close,
        }
    }

    /// Whether packets can be forwarded between this host and `name`'s.
    pub(super) fn reaches(&self, peers: &BTreeMap<Name, Peer>, name: &Name) -> bool {
        if self.view.problem.is_some() || !self.view.answers(name) {
            return false;
        }
        match peers.get(name) {
            Some(Peer { relay: Some(report), .. }) => report.forwards && report.problem.is_none(),
            Some(Peer { reachable: true, .. }) => false,
            // The vipd of `name` is silent and has sent no relay report, but its kernel answers.
            _ => true,
        }
    }

    /// How many connections are open here; `None` if they were not counted since this member lost the VIP.
    pub(super) fn connections(&self, me: &Name) -> Option<usize> {
        let (at, count) = self.view.connections?;
        self.former_owners.get(me).is_none_or(|former| at >= former.since).then_some(count)
    }

    pub(super) fn has_haproxy_failed(&self, now: Time) -> bool {
        self.haproxy_lost.is_some_and(|since| now.since(since) >= STALL_GRACE)
    }

    /// Computes the plan, and publishes it if it has changed.
    pub(super) fn follow(&mut self, s: &Situation<'_>, out: &mut Vec<Effect>) {
        if s.raft.heard.is_some() || s.raft.role == Role::Leader {
            self.former_owners.on_leader(s.raft.term);
        }
        self.haproxy_lost = s.is_haproxy_lost.then(|| self.haproxy_lost.unwrap_or(s.now));
        self.measure_route_lag(s.me, s.unrouted_since);
        self.zonal_since = s.ledger.assignment.is_zonal.then(|| self.zonal_since.unwrap_or(s.now));
        let plan = if s.ledger.assignment.is_zonal { self.follow_zones(s) } else { self.plan(s) };
        self.counting_since = (plan.sockets == Sockets::Count).then(|| self.counting_since.unwrap_or(s.now));
        if plan != self.plan {
            self.plan = plan.clone();
            out.push(Effect::Relay(plan));
        }
    }
}

/// Whether forwarding to `peer` is useless, because its relay is off or it is ineligible. EC2 may drop the responses of
/// an ineligible host. A drained member can still serve, because a drain does not set `ineligible`.
fn cannot_serve(peer: &Peer) -> bool {
    peer.ineligible.is_some() || (peer.reachable && peer.relay.is_none())
}

/// Whether the tunnel works from `host` to `other` and back. The report of `host` decides, because its probes take
/// exactly that path. The report of `other` counts only while the vipd of `host` is silent. The local member knows its
/// own paths from its own probes.
fn are_linked(s: &Situation<'_>, host: &Name, other: &Name) -> bool {
    let misses = |from: &Name, to: &Name| {
        let report = s.peers.get(from).filter(|peer| peer.reachable).and_then(|peer| peer.relay.as_ref());
        report.map(|report| report.unreached.contains(to))
    };
    host == s.me || other == s.me || misses(host, other).or(misses(other, host)) != Some(true)
}

/// The inputs.
impl Relay {
    pub(super) fn new(now: Time) -> Self {
        Self { started: now, ..Self::default() }
    }

    pub(super) fn on_view(&mut self, view: RelayView, out: &mut Vec<Effect>) {
        let has_ended = self.view.has_traffic && !view.has_traffic;
        if let Some((_, lag)) = self.route_lag.filter(|(last, _)| has_ended && view.entered == Some(*last)) {
            out.push(Effect::Report(Notice::TrafficEnded { lag }));
        }
        self.view = view;
    }

    pub(super) fn on_applied(&mut self, now: Now, ledger: &Ledger, limit: Duration) {
        self.former_owners.on_applied(now, ledger, limit);
    }

    /// Whether this host passes new connections to another one.
    pub(super) fn forwards(&self, me: &Name) -> bool {
        self.plan.directions.new.as_ref().is_some_and(|owner| owner != me)
    }

    /// Records how long packets kept arriving here after a move. `unrouted` is when this member learned that EC2 shows
    /// no route to it any more.
    fn measure_route_lag(&mut self, me: &Name, unrouted: Option<Time>) {
        let (Some(former), Some(unrouted), Some(entered)) =
            (self.former_owners.get(me), unrouted, self.view.entered)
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
impl Relay {
    pub(super) fn view(&self) -> &RelayView {
        &self.view
    }

    pub(super) fn is_starting(&self, now: Time) -> bool {
        now.since(self.started) < RELAY_START_WAIT && !self.view.has_started && self.view.problem.is_none()
    }

    /// Until when `member` may serve its connections as a former owner; `None` if that time is over.
    pub(super) fn serves_until(&self, now: Time, member: &Name) -> Option<Time> {
        self.former_owners.get(member).map(|former| former.until).filter(|until| now < *until)
    }

    /// Whether this host's kernel asks `member` about packets that have no local socket.
    pub(super) fn asks(&self, member: &Name) -> bool {
        self.plan.directions.holders.contains(member)
    }

    pub(super) fn substitute_for(&self, host: &Name) -> Option<&Name> {
        self.substitutes.get(host)
    }

    /// With single routing: the member to which `host` is to pass new connections.
    pub(super) fn taker_for(&self, host: &Name) -> Option<&Name> {
        let serves_itself = self.stalled.get(host) == Some(&true);
        self.taker.as_ref().filter(|taker| *taker != host && !serves_itself)
    }

    pub(super) fn has_stalled(&self, host: &Name) -> bool {
        self.stalled.contains_key(host)
    }

    pub(super) fn route_lag(&self) -> Option<Duration> {
        self.route_lag.map(|(_, lag)| lag)
    }

    /// Whether the connections of a failed HAProxy are being closed. The address has to stay meanwhile, because the
    /// kernel needs it to send the resets. Without a reset, a client that waits for a response would hang.
    pub(super) fn is_closing_connections(&self, now: Time) -> bool {
        let is_recent = |since| now.since(since) < STALL_GRACE + CLOSE_WAIT;
        self.plan.sockets == Sockets::Close && self.haproxy_lost.is_some_and(is_recent)
    }
}
