//! The relay's plan with zonal routing. Every host serves the connections that enter there, as long as it can.
//!
//! - A host that should not serve passes new connections to a substitute. Healthy hosts are told their substitute too
//!   (`Directions::spare`), so that the kernel can fall back without vipd as soon as HAProxy stops listening.
//! - Every member that has the address may have connections, without a time limit. A packet that finds no socket is
//!   passed on to those members, so connections survive any change of a route.
//! - Each member directs its own kernel, because it knows its own health first. The owner directs those whose vipd is
//!   silent.

use std::collections::BTreeSet;

use super::{Directions, Relay, RelayPlan, Situation, Sockets, cannot_serve};
use crate::decide::standing::{Record, Standing};
use crate::decide::timing::{DIRECTIONS_LAG, FAILOVER_PROBE_WAIT};
use crate::decide::{Peer, Role};
use crate::model::{Name, Time};
use crate::mutant::{self, Mutant};

impl Relay {
    pub(super) fn follow_zones(&mut self, s: &Situation<'_>) -> RelayPlan {
        let is_assigned = s.owner == Some(s.me) || s.ledger.assignment.has_server(s.me);
        self.unassigned_since = (!is_assigned).then(|| self.unassigned_since.unwrap_or(s.now));
        let members = s.raft.members().map(|(_, member)| &member.name);
        let holders: BTreeSet<Name> = members.filter(|name| self.may_hold(s, name)).cloned().collect();
        let directions = |host: &Name| {
            let substitute = self.substitute(s, host, &holders);
            Directions {
                new: substitute.filter(|substitute| gives_way(s, host, substitute)).cloned(),
                holders: holders.clone(),
                last: None,
                spare: substitute.filter(|_| !mutant::on(Mutant::Spare)).cloned(),
            }
        };
        let is_silent = |host: &Name| s.standings.get(host).is_some_and(|record| record.lost_since.is_some());
        let others: Vec<(Name, Directions)> =
            self.directable(s).map(|host| (host.clone(), directions(host))).collect();
        let own = directions(s.me);
        // A silent host follows directions only while there is a leader to send them.
        let is_led = s.claim.is_some() || (s.raft.role != Role::Leader && s.raft.leader.is_some());
        let followed = others.iter().filter(|(host, _)| !is_silent(host) || is_led);
        let followed = followed.map(|(host, directions)| (host, directions)).chain([(s.me, &own)]);
        self.substitutes = followed.filter_map(|(host, of)| Some((host.clone(), of.new.clone()?))).collect();
        // A kernel obeys the owner's last directions for some seconds. Those would be stale after the routing becomes
        // zonal or a silent vipd returns, so the owner sends current ones for another `DIRECTIONS_LAG`.
        let is_recent = |at: Time| s.now.since(at) < DIRECTIONS_LAG;
        self.last_silent.retain(|_, at| is_recent(*at));
        self.last_silent
            .extend(others.iter().filter(|(host, _)| is_silent(host)).map(|(host, _)| (host.clone(), s.now)));
        let is_directed =
            |host: &Name| self.zonal_since.is_some_and(is_recent) || self.last_silent.contains_key(host);
        let hosts = [(s.me.clone(), own.clone())].into_iter().chain(others);
        let directed = hosts.filter(|(host, _)| s.claim.is_some() && is_directed(host)).collect();
        RelayPlan {
            sockets: self.zonal_sockets(s, &own),
            directions: own,
            claim: s.claim,
            directed,
            older: BTreeSet::new(),
            outlasts_vipd: true,
        }
    }

    /// Whether `name` may have connections. Dead hosts must be left out: a packet that is forwarded to one is lost
    /// before it reaches the remaining holders.
    fn may_hold(&self, s: &Situation<'_>, name: &Name) -> bool {
        let peer = s.peers.get(name);
        if name == s.me {
            return s.has_address;
        }
        if peer.is_some_and(cannot_serve) || s.raft.member(name).is_some_and(|member| member.witness) {
            return false;
        }
        let Some(probed) = self.view.probed.get(name) else { return true };
        let lost_since = s.standings.get(name).and_then(|record| record.lost_since);
        let is_gone =
            lost_since.is_some_and(|lost| probed.heard < lost && probed.asked >= lost + FAILOVER_PROBE_WAIT);
        let has_address = probed.state.is_none_or(|state| state.has_address)
            || peer.is_some_and(|peer| peer.reachable && peer.has_addresses);
        has_address && !is_gone && !probed.is_silent()
    }

    /// The best member for the clients of `host`. Among equals it is the next one by name, which spreads the load.
    fn substitute<'a>(
        &self,
        s: &Situation<'_>,
        host: &Name,
        holders: &'a BTreeSet<Name>,
    ) -> Option<&'a Name> {
        let assignment = &s.ledger.assignment;
        // A member whose vipd is silent is the last resort. Its HAProxy probably still runs.
        let has_served = |name: &Name| {
            s.peers.get(name).is_some_and(Peer::answers_clients) && !s.ledger.drained.contains(name)
        };
        let is_able = |name: &&Name| s.standings.of(name).takes() || has_served(name);
        let is_linked = |name: &&Name| *name == s.me || self.reaches(s.peers, name);
        let inherits = |name: &Name| {
            let mut resources = assignment.unconfirmed.iter().filter(|(_, former)| former.contains(host));
            resources.any(|(resource, _)| s.ledger.server_of(resource) == Some(name))
        };
        // At equal standing, prefer the member that has taken over the routes of `host`, then any member with routes.
        // A member without routes comes last: the owner may have taken its routes because of a failure that we have not
        // seen yet.
        let rank = |name: &&Name| {
            (s.standings.of(name), !inherits(name), !assignment.has_server(name), *name < host)
        };
        holders.iter().filter(|name| *name != host).filter(is_able).filter(is_linked).min_by_key(rank)
    }

    fn zonal_sockets(&self, s: &Situation<'_>, directions: &Directions) -> Sockets {
        if self.has_haproxy_failed(s.now) && directions.new.is_some() {
            Sockets::Close
        } else if self.unassigned_since.is_some() {
            Sockets::Count
        } else {
            Sockets::Ignore
        }
    }

    /// How many connections are open here. `None` while this member is the owner or has routes assigned, and afterwards
    /// until the connections have been counted.
    pub(super) fn zonal_connections(&self) -> Option<usize> {
        let (at, count) = self.view.connections?;
        (at >= self.unassigned_since?).then_some(count)
    }
}

/// Whether `host` passes new connections to `substitute`. If the local host cannot serve, it accepts any substitute.
fn gives_way(s: &Situation<'_>, host: &Name, substitute: &Name) -> bool {
    let standing = s.standings.of(host);
    // During a pause, a host with routes keeps its new connections even if its health checks fail.
    let has_routes = s.owner == Some(host) || s.ledger.assignment.has_server(host);
    if s.ledger.paused.is_some() && has_routes && s.standings.get(host).is_some_and(Record::stays_in_pause) {
        return false;
    }
    standing.gives_way_to(s.standings.of(substitute))
        || (host == s.me && standing == Standing::Out && !s.serves)
}
