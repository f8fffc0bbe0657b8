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
mod status;
mod view;
mod zonal;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::former_owners::{FormerOwner, FormerOwners};
pub use self::status::RelayStatus;
pub use self::view::{HostState, Probed, RelayReport, RelayView};
use super::standing::Standings;
use super::timing::{
    ADDRESS_LINGER, CLOSE_WAIT, CUT_OFF_GRACE, DIRECTIONS_LAG, FAILOVER_PROBE_WAIT, RELAY_START_WAIT,
    ROUTE_LAG_MAX, STALL_GRACE,
};
use super::{Effect, Engine, Notice, Now, Peer, RaftView, Role};
use crate::ledger::Ledger;
use crate::model::{Epoch, Name, Routing, Time};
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
    /// The members of version 0.2.
    pub older: BTreeSet<Name>,
    pub sockets: Sockets,
    /// Whether packets may need this host's rules after vipd has stopped.
    pub outlasts_vipd: bool,
}

/// Where a kernel sends the packets that it cannot serve. A kernel skips any entry that names its own host.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Directions {
    /// The member that takes new connections. `None`: each host serves those that enter there.
    pub new: Option<Name>,
    /// The members that may have open connections. The member in `last` need not be listed here.
    pub holders: BTreeSet<Name>,
    /// The member that gets a packet which no holder has taken. Its kernel accepts the packet, or resets the connection.
    pub last: Option<Name>,
    /// The member that takes a new connection if no program listens for it on the host.
    pub spare: Option<Name>,
}

/// What to do about this host's sockets of connections to the VIPs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Sockets {
    #[default]
    Ignore,
    Count,
    /// Close the sockets, because HAProxy can no longer serve them. A stale socket would swallow the packets of a client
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
    /// With zonal routing: the hosts that pass new connections on, and the member that gets them.
    substitutes: BTreeMap<Name, Name>,
    /// With zonal routing: since when no route has been assigned to this member.
    unassigned_since: Option<Time>,
    /// Since when this member has known that the routing is zonal.
    zonal_since: Option<Time>,
    /// With zonal routing: when each member's vipd was last silent. An entry expires after `DIRECTIONS_LAG`.
    last_silent: BTreeMap<Name, Time>,
    /// Since when HAProxy has been dead or frozen.
    haproxy_lost: Option<Time>,
    /// When the last client packet entered here after a move, and how late that packet was. The delay counts from the
    /// moment when this member learned that no route leads here.
    route_lag: Option<(Time, Duration)>,
}

/// The plan.
impl Relay {
    fn plan(&self, s: &Situation<'_>) -> RelayPlan {
        let older = s.peers.keys().filter(|name| is_older(s.peers, name)).cloned().collect();
        // A new owner directs no kernel until it can serve. Until then the kernels keep their last directions.
        let claim = s.claim.filter(|_| s.serves);
        let directions = self.directions(s);
        // This host comes first: it has to know the former owners before the others pass packets to it.
        let hosts = [s.me].into_iter().chain(self.directable(s)).filter(|_| claim.is_some());
        let directed = hosts.map(|host| (host.clone(), directions.clone())).collect();
        let has_just_left =
            self.former_owners.get(s.me).is_some_and(|me| s.now.since(me.since) < ROUTE_LAG_MAX);
        RelayPlan {
            directions,
            claim,
            directed,
            older,
            sockets: self.sockets(s),
            outlasts_vipd: s.has_address || has_just_left || self.view.has_traffic,
        }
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
        let serving = is_there.then_some(owner).into_iter().chain(former.map(|(name, _)| name));
        let has_older_rules = |name| self.view.state_of(name).is_some_and(|state| state.has_older_rules);
        // The last stop (`Directions::last`) is normally the owner. A serving member of version 0.2 takes that place,
        // because that version does not pass forwarded packets on.
        let (older, mut holders): (Vec<&Name>, Vec<&Name>) =
            serving.partition(|name| is_older(s.peers, name) || has_older_rules(name));
        let last = older.first().copied().or(is_there.then_some(owner));
        // For `DIRECTIONS_LAG` after a move, the owner stays in `holders` even if it is the last stop. Some kernels may
        // still have the former owner's directions, which name another last stop. Their packets reach the new owner
        // only through `holders`.
        let is_settled =
            self.former_owners.iter().all(|(_, former)| s.now.since(former.since) >= DIRECTIONS_LAG);
        if is_settled {
            holders.retain(|name| Some(*name) != last);
        }
        Directions {
            new: self.takes_new_connections(s, owner).then(|| owner.clone()),
            holders: holders.into_iter().cloned().collect(),
            last: last.cloned(),
            spare: None,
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
    fn reaches(&self, peers: &BTreeMap<Name, Peer>, name: &Name) -> bool {
        let Some(state) = self.view.state_of(name).filter(|_| self.view.problem.is_none()) else {
            return false;
        };
        match peers.get(name) {
            Some(Peer { relay: Some(report), .. }) => report.forwards && report.problem.is_none(),
            Some(Peer { reachable: true, .. }) => false,
            // The vipd of `name` is silent, and we have no relay report from it. Judge by its kernel's probe response.
            _ => !state.has_older_rules,
        }
    }

    /// How many connections are open here; `None` if they were not counted since this member lost the VIP.
    fn connections(&self, me: &Name) -> Option<usize> {
        let (at, count) = self.view.connections?;
        self.former_owners.get(me).is_none_or(|former| at >= former.since).then_some(count)
    }

    fn has_haproxy_failed(&self, now: Time) -> bool {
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

/// Whether `name` runs version 0.2, which forwards only the connections that it is told of, and no new ones.
fn is_older(peers: &BTreeMap<Name, Peer>, name: &Name) -> bool {
    peers.get(name).and_then(|peer| peer.relay.as_ref()).is_some_and(|report| !report.forwards)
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
    fn forwards(&self, me: &Name) -> bool {
        self.plan.directions.new.as_ref().is_some_and(|owner| owner != me)
    }

    /// `unrouted` is when this member learned that EC2 shows no route to it any more.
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

impl Engine {
    /// Whether a planned move to this member has to wait, because the member could not forward yet.
    pub fn is_relay_starting(&self, now: Time) -> bool {
        let is_expected =
            !self.settings.relay_limit.is_zero() && now.since(self.relay.started) < RELAY_START_WAIT;
        is_expected && !self.relay.view.has_started && self.relay.view.problem.is_none()
    }

    /// Until when this member, a former owner, serves the connections that it has; `None` if it has none to serve.
    pub(super) fn relays_until(&self, now: Time) -> Option<Time> {
        let (me, relay) = (&self.settings.me, &self.relay);
        let owner = self.ledger.owner().filter(|owner| *owner != me)?;
        let former = relay.former_owners.get(me).filter(|former| now < former.until)?;
        // The owner may not have reported yet, if this member has just started.
        let owner_takes_part = self.peers.get(owner).is_none_or(|peer| {
            let is_able = peer.relay.as_ref().is_some_and(|report| report.problem.is_none());
            let is_cut_off =
                relay.view.probed.get(owner).is_some_and(|probed| probed.silence() >= CUT_OFF_GRACE);
            !peer.reachable || (is_able && !is_cut_off)
        });
        let serves = !self.addresses.is_empty()
            && !relay.has_haproxy_failed(now)
            && self.ineligible_apart_from_drain().is_none();
        let takes_part = relay.view.problem.is_none() && self.raft.removed.is_none() && owner_takes_part;
        (serves && takes_part && relay.connections(me) != Some(0)).then_some(former.until)
    }

    /// Whether the connections of a failed HAProxy are being closed. The address has to stay meanwhile, because the
    /// kernel needs it to send the resets. Without a reset, a client that waits for a response would hang.
    pub(super) fn is_closing_connections(&self, now: Time) -> bool {
        let is_recent = |since| now.since(since) < STALL_GRACE + CLOSE_WAIT;
        self.relay.plan.sockets == Sockets::Close && self.relay.haproxy_lost.is_some_and(is_recent)
    }

    /// Whether this host still serves new connections itself. That happens while packets follow the old route and this
    /// host does not forward them to the owner.
    pub(super) fn serves_late_clients(&self) -> bool {
        self.relay.view.has_traffic && !self.relay.forwards(&self.settings.me) && !self.serves_nobody()
    }

    /// Whether vipd may exit and leave the address on the interface. That is safe if no route leads here and the kernel
    /// will remove the address by itself. With zonal routing, vipd also leaves the address behind if a route may still
    /// lead here, because that route's clients need it.
    pub fn may_end_with_address(&self, now: Time) -> bool {
        if self.has_zonal_address() {
            return !self.has_left_zone() || self.has_limited_addresses();
        }
        let is_counted = self.relay.connections(&self.settings.me).is_some();
        let is_unrouted = self.unrouted_since().is_some_and(|since| now >= since + ADDRESS_LINGER);
        is_unrouted && is_counted && self.relays_until(now).is_some() && self.has_limited_addresses()
    }

    /// Whether `name` would get the clients' packets as the owner without any call to EC2, because the host to which the
    /// routes lead would forward them.
    pub(super) fn would_get_packets(&self, name: &Name) -> bool {
        let is_linked = |name: &Name| *name == self.settings.me || self.relay.reaches(&self.peers, name);
        let entry = self.ledger.last_routed();
        let takes_part = !self.settings.relay_limit.is_zero() && self.relay.view.problem.is_none();
        takes_part
            && is_linked(name)
            && entry.is_some_and(is_linked)
            && !mutant::on(Mutant::HandOverWithoutEc2)
    }

    /// The member to which `host` passes new connections, as far as this member knows. A host whose vipd is silent
    /// counts as forwarding only while a leader directs its kernel. With single routing, that leader has to be the
    /// target.
    pub fn forwarding_target(&self, host: &Name) -> Option<&Name> {
        if self.routing() == Routing::Zonal {
            return self.relay.substitutes.get(host);
        }
        let target = self.relay.plan.directions.new.as_ref().filter(|target| *target != host)?;
        let is_directed = self.is_reachable(host) || self.raft.leader_name() == Some(target);
        (*host == self.settings.me || (is_directed && self.relay.reaches(&self.peers, host)))
            .then_some(target)
    }
}
