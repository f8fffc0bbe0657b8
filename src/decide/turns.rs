//! Turns: if the clients of a route have had no service for some seconds, the owner lets another member try. This rule
//! looks only at the result, so it also covers causes that no other rule detects.
//!
//! The owner usually cannot know whether the other member will do better. So a member whose turn has failed waits twice
//! as long each time, and the VIP comes to rest if nobody can serve.

use std::collections::BTreeMap;
use std::time::Duration;

use super::candidates::TargetFilter;
use super::capability::Service;
use super::leaving::Departure;
use super::owning::Owning;
use super::stranded::{Stranded, Target};
use super::timing::{COSTLY_TURN_RETRY, FREE_TURN_RETRY, READ_LAG, STRANDED_LIMIT};
use super::{Engine, Peer};
use crate::ledger::{Cause, Reason};
use crate::model::{Name, RouteKey, Routing, Time};
use crate::mutant::{self, Mutant};

/// How likely another member is to serve a stranded route. The best comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Prospect {
    /// The route leads to the member already, or EC2 allows it a table that it denies us.
    Proven,
    /// Nothing is known against it.
    Open,
}

/// An outage, as the owner sees it.
struct Outage {
    stranded: Vec<Stranded>,
    /// Whether some clients are served: those of other routes, or those whose packets are forwarded.
    is_partial: bool,
}

/// Since when each stranded route has led to nobody who serves.
#[derive(Debug, Default)]
pub(super) struct StrandedTimers(BTreeMap<RouteKey, Time>);

impl StrandedTimers {
    /// Starts a timer for each of `routes` that has none, and stops all others.
    pub(super) fn keep(&mut self, now: Time, routes: Vec<RouteKey>) {
        let mut running = std::mem::take(&mut self.0);
        self.0.extend(routes.into_iter().map(|route| running.remove_entry(&route).unwrap_or((route, now))));
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn has_run(&self, route: &RouteKey, now: Time, limit: Duration) -> bool {
        self.0.get(route).is_some_and(|since| now.since(*since) >= limit)
    }
}

impl Engine {
    /// The stranded routes whose time counts. A route that needs a swap is left out while a long move is still making
    /// progress, because the owner cannot retry a failed swap until it has tried all the others.
    pub(super) fn overdue_routes(&self, now: Time, owning: &Owning) -> Vec<RouteKey> {
        if self.serves_every_route(owning) {
            return Vec::new();
        }
        let is_advancing = owning.is_advancing(now, STRANDED_LIMIT);
        let stranded = self.outage(owning).stranded.into_iter();
        stranded
            .filter(|stranded| !is_advancing || stranded.is_at_server)
            .map(|stranded| stranded.route)
            .collect()
    }

    /// Whether the ledger and the owner's report show that all clients are served.
    pub(super) fn are_all_served(&self) -> bool {
        let serves = |owner| self.capability(owner).service <= Service::Unknown;
        !self.ledger.is_out_of_sync() && self.ledger.owner().is_some_and(serves)
    }

    /// The handover that gives another member its turn, if one is due.
    pub(super) fn next_turn(&self, now: Time, owning: &Owning) -> Option<Departure> {
        if owning.stranded().is_empty() || mutant::on(Mutant::Turns) {
            return None;
        }
        let mut outage = self.outage(owning);
        outage.stranded.retain(|stranded| {
            let limit = if stranded.may_be_right { READ_LAG } else { STRANDED_LIMIT };
            owning.stranded().has_run(&stranded.route, now, limit)
        });
        let first = outage.stranded.first()?;
        if let Some(to) = self.next_in_turn(now, &outage) {
            let leads_there = |stranded: &&Stranded| stranded.target == Target::Member(to.clone());
            let reason = self.why_stranded(outage.stranded.iter().find(leads_there).unwrap_or(first), &to);
            return Some(Departure { to, filter: TargetFilter::Turn, reason });
        }
        let to = self.detour(now, &outage)?;
        let why = format!("it has lost touch with a healthy member, and {to} has not");
        Some(Departure {
            to,
            filter: TargetFilter::Voter,
            reason: Cause::Unserved.reason(&self.settings.me, &why),
        })
    }

    /// The stranded routes that can justify a turn. During a pause, only routes that an unfinished move has left behind
    /// count. A pause must not freeze a move halfway.
    fn outage(&self, owning: &Owning) -> Outage {
        let (mut stranded, served) = self.stranded_routes(owning);
        if self.is_paused() {
            let is_half_done = (self.ledger.is_out_of_sync()
                || !self.ledger.assignment.unconfirmed.is_empty())
                && !mutant::on(Mutant::FinishInPause);
            stranded.retain(|stranded| is_half_done && !stranded.is_at_server);
        }
        let is_forwarded = |stranded: &Stranded| match &stranded.target {
            _ if stranded.route.is_elastic() => false,
            Target::Member(entry) => self.forwarding_target(entry).is_some(),
            Target::EarlierServer => self.do_earlier_servers_forward(&stranded.route),
            Target::Here => {
                self.routing() == Routing::Zonal && self.forwarding_target(&self.settings.me).is_some()
            }
            Target::Outside => false,
        };
        let is_partial = served > 0 || stranded.iter().any(is_forwarded);
        // While our reads fail, a forwarded route justifies no turn, because EC2 is probably down for everybody. A
        // member that does reach it gets the VIP by `advantage_of`.
        if self.cut_off().is_some() || self.reach.is_uncertain() {
            stranded.retain(|stranded| !is_forwarded(stranded));
        }
        Outage { stranded, is_partial }
    }

    /// An unread route may lead to any of several members, so all of them have to forward.
    fn do_earlier_servers_forward(&self, route: &RouteKey) -> bool {
        let mut others = self.earlier_servers(route).filter(|name| *name != self.server_of(route)).peekable();
        others.peek().is_some() && others.all(|name| self.forwarding_target(name).is_some())
    }

    /// The member with the best prospect, and then with the fewest failed turns.
    fn next_in_turn(&self, now: Time, outage: &Outage) -> Option<Name> {
        let recent = self.recent_owners(now);
        let place = |name: &Name| {
            let peer = self.peers.get(name).filter(|_| !recent.contains(name))?;
            let prospect = self.prospect(name, peer, outage)?;
            let is_costly = prospect == Prospect::Open && (outage.is_partial || peer.cut_off.is_some());
            self.has_waited(now, name, is_costly)
                .then(|| (prospect, self.past_owners.failed_turns(name).count))
        };
        self.best_by(&TargetFilter::Turn, place)
    }

    fn has_waited(&self, now: Time, name: &Name, is_costly: bool) -> bool {
        let failed = self.past_owners.failed_turns(name);
        let backoff = if is_costly { COSTLY_TURN_RETRY } else { FREE_TURN_RETRY };
        now.since(failed.last) >= backoff.after(failed.count) || mutant::on(Mutant::TurnBackoff)
    }

    /// The best prospect of `name` for any stranded route. `None` if `name` would help no stranded client, or if the
    /// clients that are still served would be worse off with it.
    fn prospect(&self, name: &Name, peer: &Peer, outage: &Outage) -> Option<Prospect> {
        let service = self.peer_capability(peer).service;
        // If we can change no route, the stranded clients are worth the risk of a member whose health is unknown.
        let tolerated = if self.cut_off().is_some() { Service::Unknown } else { Service::AllVips };
        if outage.is_partial && service > self.own_capability().service.max(tolerated) {
            return None;
        }
        let would_answer = |stranded: &&Stranded| {
            let is_refused = stranded.route.vip().is_some_and(|vip| peer.refused.contains(&vip));
            // `Unknown` does not count as better than `Absent`. HAProxy may be running behind a misconfigured socket
            // path, and version 0.2 reports a missing socket as `Unknown`.
            let is_doubtful = service == Service::Unknown && stranded.service == Service::Absent;
            service < stranded.service && !is_doubtful && !is_refused
        };
        let answered = outage.stranded.iter().filter(would_answer);
        answered.filter_map(|stranded| self.prospect_for(name, peer, stranded)).min()
    }

    /// Whether `name` can get the packets of this route.
    fn prospect_for(&self, name: &Name, peer: &Peer, stranded: &Stranded) -> Option<Prospect> {
        let table = &stranded.route.resource();
        let leads_there = matches!(&stranded.target, Target::Member(member) if member == name);
        if leads_there && !mutant::on(Mutant::RepairByChange) {
            // The route already leads to `name`, which only lacks the address, for example after a reboot. It adds the
            // address once it owns the VIP.
            return Some(Prospect::Proven);
        }
        if peer.denied.contains_key(table)
            || (stranded.route.is_elastic() && !self.can_receive_elastic_ips(name))
        {
            return None;
        }
        if !self.permissions.is_denied(table) {
            return Some(Prospect::Open);
        }
        // Require proof that EC2 allows `name` this table. A policy that denies it to us probably denies it to
        // everybody.
        if !peer.allowed.contains_key(table) || mutant::on(Mutant::LeaveForDeniedTable) {
            return None;
        }
        Some(if peer.cut_off.is_none() { Prospect::Proven } else { Prospect::Open })
    }

    /// A voter that hears a healthy member with which we have lost touch. As the leader, that voter can pass the VIP on,
    /// even if it must not own the VIP itself.
    fn detour(&self, now: Time, outage: &Outage) -> Option<Name> {
        let is_beyond_reach = |name: &Name| self.raft.is_voter(name) && !self.is_present(name);
        let recent = self.recent_owners(now);
        let leads_further = |name: &Name| {
            let hears_more =
                self.peers.get(name).is_some_and(|peer| peer.healthy_peers.iter().any(is_beyond_reach));
            hears_more && !recent.contains(name) && self.has_waited(now, name, outage.is_partial)
        };
        self.best_where(&TargetFilter::Voter, leads_further).filter(|_| !mutant::on(Mutant::Detour))
    }

    /// The reason that the ledger keeps.
    fn why_stranded(&self, stranded: &Stranded, to: &Name) -> Reason {
        let (me, table) = (&self.settings.me, &stranded.route.resource());
        if stranded.target == Target::Here {
            return self.why_not_serving();
        }
        let route = if stranded.route.is_elastic() {
            format!("the association of {table}")
        } else {
            format!("the route in {table}")
        };
        if stranded.target == Target::Member(to.clone()) {
            let why = format!("{route} still leads to {to}, which lacks the address");
            return Cause::Unserved.reason(me, &why);
        }
        if let Some(why) = self.denial().filter(|_| self.permissions.is_denied(table)) {
            return Cause::Permission.reason(me, &why);
        }
        let read_error = self.read_error_of(&stranded.route).filter(|_| stranded.route.is_elastic());
        let why = match (self.route_error(&stranded.route), read_error) {
            (Some(error), _) => format!("{route} could not be changed: {error}"),
            (None, Some(error)) => format!("{route} could not be read: {error}"),
            (None, None) => format!("EC2 accepts the change of {route}, but does not show it"),
        };
        Cause::Unserved.reason(me, &why)
    }
}
