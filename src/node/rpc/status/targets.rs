//! Determines where each route leads, and what its clients get there.

use super::StatusInputs;
use super::clients::{JudgedRoute, JudgedRouteTarget};
use super::doubts::is_in_doubt;
use super::harm;
use super::members::ObservedMember;
use vipd_api::proto;
use vipd_api::routes::{is_leftover, key};
use vipd_api::verdict::Verdict;
use vipd_api::words::RouteState;
use vipd_engine::decide::{ClientServingStatus, MemberStates, RaftRole};
use vipd_model::{Name, RouteKey};

impl StatusInputs<'_> {
    pub(super) fn judge_routes<'a>(
        &self,
        members: &'a [ObservedMember<'a>],
        vips: &'a [proto::VipRoutes],
        problems: &[proto::Problem],
    ) -> Vec<JudgedRoute<'a>> {
        let states = self.engine.members();
        let mut judged = Vec::new();
        for vip in vips {
            for route in vip.routes.iter().filter(|route| !is_leftover(vip, route)) {
                let target = match self.target(&states, members, vip, route) {
                    JudgedRouteTarget::Member(
                        member,
                        reception @ (ClientServingStatus::Served | ClientServingStatus::Unknown),
                    ) => match harm::worst_impact(problems, member, vip) {
                        Some(harm) => JudgedRouteTarget::ImpairedMember(member, Box::new(harm)),
                        None if self.is_contended(vip, route) => JudgedRouteTarget::Contended,
                        None if is_in_doubt(member) => {
                            JudgedRouteTarget::Member(member, ClientServingStatus::Unknown)
                        }
                        None => JudgedRouteTarget::Member(member, reception),
                    },
                    target => target,
                };
                judged.push(JudgedRoute { vip, route, verdict: verdict(&states, &target), target });
            }
        }
        judged
    }

    pub(super) fn is_contended(&self, vip: &proto::VipRoutes, route: &proto::Route) -> bool {
        key(vip, route).is_some_and(|key| self.engine.contended().contains_key(&key))
    }

    /// Determines where a route leads, using the most recent information. A follower rarely reads the routes, so after
    /// a move it relies on what the owner has written to the ledger.
    fn target<'a>(
        &self,
        states: &MemberStates<'_>,
        members: &'a [ObservedMember<'a>],
        vip: &proto::VipRoutes,
        route: &proto::Route,
    ) -> JudgedRouteTarget<'a> {
        let Some(key) = key(vip, route) else { return JudgedRouteTarget::Unknown };
        if !key.is_elastic() && route.is_absent {
            return JudgedRouteTarget::Unknown;
        }
        let ledger = self.engine.ledger();
        let resource = key.resource();
        let has_swap_failed = self.swap_error(vip, route).is_some();
        // If reads from EC2 fail or lag, our view may be stale: an out-of-sync route may have been swapped already.
        let may_be_stale = self.engine.may_read_lag(&key) || self.engine.read_error().is_some();
        let may_be_swapped = !route.in_sync && may_be_stale && !has_swap_failed;
        let is_read = self.engine.is_observed_current() && route.state() != RouteState::Unknown;
        let named = |name: Option<&Name>| members.iter().find(|m| Some(&*m.name) == name.map(Name::as_str));
        let former_assignee = ledger.assignment.unconfirmed.get(&resource).and_then(|former| former.first());
        let is_assigned = ledger.assignment.assignees.contains_key(&resource);
        // Check whether the route's previous target is forwarding packets. If it is, clients reach the same assignee
        // whether or not the swap has succeeded.
        let forwarder = named(former_assignee.or(ledger.last_confirmed_owner()))
            .filter(|entry| forwarding_target(vip, entry).is_some());
        let member = if is_read && may_be_swapped {
            forwarder
        } else if is_read && route.state() != RouteState::Active {
            return JudgedRouteTarget::Nothing;
        } else if is_read {
            named(route.target.as_deref().and_then(|eni| self.engine.member_behind(&eni.parse().ok()?)))
        } else if former_assignee.is_some() {
            if has_swap_failed { named(former_assignee).or(forwarder) } else { forwarder }
        } else if is_assigned || ledger.is_in_sync() {
            named(ledger.assignee_of(&resource))
        } else if has_swap_failed {
            let move_before = ledger.moves.iter().rev().nth(1);
            named(move_before.filter(|before| before.in_sync).map(|before| &before.to)).or(forwarder)
        } else {
            forwarder
        };
        // Only the owner reads often enough to know that the route has not been corrected since.
        let knows_all = self.engine.is_owner() && self.engine.serving_interfaces().is_some();
        if member.is_none() && is_read && !may_be_swapped && knows_all {
            return JudgedRouteTarget::Foreign;
        }
        let Some((entry, state)) = member
            .or_else(|| named(self.last_confirmed(members, &key, is_read)))
            .and_then(|m| Some((m, states.named(&m.name)?)))
        else {
            return JudgedRouteTarget::Unknown;
        };
        if self.engine.is_route_disputed(&key, state.name()) {
            return JudgedRouteTarget::Unknown;
        }
        let reception = states.reception(state, key.vip());
        let presumed = match reception {
            ClientServingStatus::Silent
            | ClientServingStatus::Unhealthy
            | ClientServingStatus::PortClosed => JudgedRouteTarget::PresumedMember(entry, reception),
            _ => JudgedRouteTarget::Unknown,
        };
        match forwarding_target(vip, entry) {
            _ if member.is_none() => presumed,
            None => JudgedRouteTarget::Member(entry, reception),
            // A host that is listed as forwarding may in fact be dead. The owner keeps directing a lost host to forward
            // until the tunnel probes show that its kernel is down.
            Some(_)
                if (entry.forwarding.is_stalled && entry.forwarding.has_traffic)
                    || states.has_vanished(state) =>
            {
                presumed
            }
            Some(receiver) => match members.iter().find(|m| m.name == receiver).zip(states.named(receiver)) {
                Some((receiver, state)) => {
                    JudgedRouteTarget::Member(receiver, states.reception(state, key.vip()))
                }
                None => JudgedRouteTarget::Unknown,
            },
        }
    }

    /// Returns the member to which a route probably still leads, if no read shows a member there. The route stays with
    /// its last confirmed assignee until somebody changes it.
    fn last_confirmed(&self, members: &[ObservedMember<'_>], key: &RouteKey, is_read: bool) -> Option<&Name> {
        let engine = self.engine;
        let resource = key.resource();
        let assignment = &engine.ledger().assignment;
        let former = assignment.unconfirmed.get(&resource).and_then(|former| former.first());
        let last =
            former.or(assignment.assignees.get(&resource)).or(engine.ledger().last_confirmed_owner())?;
        if is_read {
            // The read shows an unknown interface. That is expected if the assignee has never reported its own.
            return self.eni_of(last).is_none().then_some(last);
        }
        // A follower does not see the leader's swaps, and nobody sees those of an operator.
        let may_be_swapped =
            engine.is_swap_accepted(key) || (self.has_quorum() && engine.raft().role != RaftRole::Leader);
        let gets_clients =
            |m: &ObservedMember<'_>| m.is_reachable && m.name != last.as_str() && m.forwarding.has_traffic;
        let is_rescued = !assignment.is_zonal && !key.is_elastic() && members.iter().any(gets_clients);
        (!may_be_swapped && !is_rescued).then_some(last)
    }
}

/// The packets of an Elastic IP are never forwarded.
fn forwarding_target<'a>(vip: &proto::VipRoutes, member: &'a ObservedMember<'_>) -> Option<&'a str> {
    match vip.allocation {
        None => member.forwarding.forwards_to.as_ref().map(Name::as_str),
        Some(_) => None,
    }
}

fn verdict(states: &MemberStates<'_>, target: &JudgedRouteTarget<'_>) -> Verdict {
    match target {
        JudgedRouteTarget::Member(_, reception) if reception.is_failure() => Verdict::NotServed,
        JudgedRouteTarget::Member(_, ClientServingStatus::Served) => Verdict::Served,
        JudgedRouteTarget::Member(member, reception)
        | JudgedRouteTarget::PresumedMember(member, reception) => match reception {
            ClientServingStatus::Served | ClientServingStatus::Unknown => Verdict::Unknown,
            // vipd knows nothing about this HAProxy, but the probes may show that it works.
            ClientServingStatus::Silent | ClientServingStatus::NoSocket
                if seems_to_answer(states, member) =>
            {
                Verdict::Unknown
            }
            _ => Verdict::ProbablyNotServed,
        },
        JudgedRouteTarget::ImpairedMember(_, harm) => harm.verdict,
        JudgedRouteTarget::Nothing => Verdict::NotServed,
        JudgedRouteTarget::Foreign => Verdict::ProbablyNotServed,
        JudgedRouteTarget::Contended | JudgedRouteTarget::Unknown => Verdict::Unknown,
    }
}

pub(super) fn seems_to_answer(states: &MemberStates<'_>, member: &ObservedMember<'_>) -> bool {
    states.named(&member.name).is_some_and(|state| states.seems_to_answer(state.name()))
}
