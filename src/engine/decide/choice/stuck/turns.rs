//! Turns, which are rule 7 of CHOICE-RULES.md: if the clients of a route have had no service for some seconds, the owner hands
//! over, which gives another member a *turn* at restoring the service. This rule looks only at the result, so it also covers
//! causes that no other rule detects.
//!
//! A member is *abler* if it has proved that it can do what the owner cannot. It gets its turn at once. A turn moves the
//! routes that follow the owner, so while some of those work, only an abler member gets a turn for a denied table or for a new
//! route.
//!
//! In an outage with any other cause, the owner cannot know whether the other member will do better. So a failed turn is a
//! strike (`strikes.rs`), which stops the VIP from flapping if nobody can serve.

use std::collections::BTreeMap;
use std::time::Duration;

use super::stranded::{RouteState, RouteTarget};
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::eligible::objections::HandoverPurpose;
use crate::decide::choice::evidence::members::{DepartureKind, MemberState};
use crate::decide::choice::evidence::service::ServiceGrade;
use crate::decide::choice::place::owner::{HandoverPlan, OwnerObservations, Successor};
use crate::decide::choice::place::passed_over::PickedOwner;
use crate::decide::timing::{READ_LAG, STRANDED_LIMIT};
use crate::ledger::{SwitchoverCause, SwitchoverReason};
use vipd_model::{Name, RouteKey, Time};

/// An outage, as the owner sees it.
struct RouteOutage<'a> {
    stranded: Vec<&'a RouteState<'a>>,
    /// The routes that follow the owner and still work, either directly or through forwarding.
    working: Vec<&'a RouteState<'a>>,
    /// True if the next owner would only make the EC2 calls. No route would lead to it, so it need not be able to serve
    /// clients.
    needs_only_ec2_calls: bool,
}

impl RouteOutage<'_> {
    fn is_partial(&self) -> bool {
        !self.working.is_empty()
    }

    /// Returns true if a turn for `member` would move a route that still works.
    fn moves_working_route(&self, member: &Name) -> bool {
        self.working.iter().any(|state| state.target != RouteTarget::Member(member))
    }

    fn filter(&self) -> HandoverPurpose {
        if self.needs_only_ec2_calls { HandoverPurpose::Ec2Caller } else { HandoverPurpose::Turn }
    }
}

/// A turn has compared its target with the owner route by route, so the handover need not compare them again.
fn handover_for_turn(
    PickedOwner { name, passed_over }: PickedOwner,
    filter: HandoverPurpose,
    reason: SwitchoverReason,
) -> HandoverPlan {
    HandoverPlan { target: Successor { name, filter, departure: DepartureKind::Forced, passed_over }, reason }
}

/// The time at which each route became stranded.
#[derive(Debug, Default)]
pub(crate) struct StrandedRouteTimers(BTreeMap<RouteKey, Time>);

impl StrandedRouteTimers {
    /// Starts a timer for each newly stranded route, and drops the timers of routes that are no longer stranded.
    /// `is_advancing` is true while a long move is still making progress. During that time, routes that need a swap get
    /// no timer, because the owner cannot retry a failed swap until it has tried all the others.
    pub(crate) fn update(
        &mut self,
        facts: &PlacementFacts<'_>,
        routes: &[RouteState<'_>],
        is_advancing: bool,
    ) {
        let running = std::mem::take(&mut self.0);
        let stranded = facts.outage(routes).stranded.into_iter();
        for RouteState { route, .. } in stranded.filter(|state| !is_advancing || state.is_at_assignee()) {
            self.0.insert(route.clone(), running.get(route).copied().unwrap_or(facts.now));
        }
    }

    fn has_expired(&self, route: &RouteKey, now: Time, limit: Duration) -> bool {
        self.0.get(route).is_some_and(|since| now.since(*since) >= limit)
    }
}

impl PlacementFacts<'_> {
    /// Whether the ledger and the owner's report show that all clients are served.
    pub(crate) fn are_all_served(&self) -> bool {
        if self.ledger.is_out_of_sync() {
            return false;
        }
        let Some(owner) = self.ledger.owner() else { return false };
        self.members.get(owner).is_none_or(|owner| owner.grade() <= ServiceGrade::Unknown)
    }

    /// Returns a handover if routes have been stranded for so long that another member should try to fix them.
    pub(crate) fn next_turn(&self, owner: &OwnerObservations<'_>) -> Option<HandoverPlan> {
        let mut outage = self.outage(&owner.routes);
        // Skip a route if only reads that may have lagged show it wrong. Waiting adds no evidence while reads fail.
        outage.stranded.retain(|state| {
            let has_lasted = |patience| owner.stranded_timers.has_expired(&state.route, self.now, patience);
            let is_due = if state.may_be_right {
                has_lasted(READ_LAG)
            } else {
                has_lasted(STRANDED_LIMIT) || self.has_abler_member(state)
            };
            !state.needs_read && is_due
        });
        if outage.stranded.is_empty() {
            return None;
        }
        // A member that is beyond our reach cannot have proved anything.
        let is_worth_a_detour =
            !outage.is_partial() || outage.stranded.iter().any(|state| !self.needs_proof(state));
        // Skip routes that already lead to their assigned assignee on another host, because a turn would not move them.
        // Only `pick_intermediary` below can help those routes.
        outage.stranded.retain(|state| !self.is_with_other_assignee(state));
        if let Some((first, to)) = outage.stranded.first().zip(self.next_in_turn(&outage)) {
            let leads_there = outage.stranded.iter().find(|state| state.is_right_for_owner(&to.name));
            let needs_swap = outage.stranded.iter().find(|state| !state.is_at_assignee());
            let reason = self.why_stranded(leads_there.or(needs_swap).unwrap_or(first), &to.name);
            return Some(handover_for_turn(to, outage.filter(), reason));
        }
        if !is_worth_a_detour {
            return None;
        }
        let to = self.pick_intermediary(&outage)?;
        let why = format!("it has lost touch with a healthy member, and {} has not", to.name);
        Some(handover_for_turn(to, HandoverPurpose::Voter, SwitchoverCause::Unserved.reason(self.me(), &why)))
    }

    /// Collects the routes that can justify a turn. During a pause, this includes only the routes of an
    /// unfinished move, because a pause must not freeze a move halfway.
    fn outage<'a>(&self, routes: &'a [RouteState<'a>]) -> RouteOutage<'a> {
        let mut stranded: Vec<_> = routes.iter().filter(|state| self.needs_turn(state)).collect();
        if self.is_paused() {
            let is_half_done = self.ledger.is_out_of_sync() || !self.ledger.assignment.unconfirmed.is_empty();
            stranded.retain(|state| is_half_done && !state.is_at_assignee());
        }
        let works = |state: &&RouteState<'_>| !self.is_stranded(state) || self.is_forwarded(state);
        let working = routes.iter().filter(works).filter(|state| state.follows_owner).collect();
        RouteOutage { stranded, working, needs_only_ec2_calls: self.needs_only_ec2_calls(routes) }
    }

    fn needs_turn(&self, state: &RouteState<'_>) -> bool {
        (self.is_stranded(state) && !self.can_route_wait(state)) || self.has_abler_member(state)
    }

    /// If forwarding keeps a route working, failed reads and throttled swaps are no reason for a turn. The other members
    /// probably have the same trouble with EC2.
    fn can_route_wait(&self, state: &RouteState<'_>) -> bool {
        self.is_forwarded(state) && (self.local.do_reads_fail || state.is_throttled)
    }

    fn has_abler_member(&self, state: &RouteState<'_>) -> bool {
        self.members.healthy().any(|member| self.is_abler(member, state))
    }

    /// Returns true if the route needs a change that we cannot make, and EC2's answers to `member` show that it can. That is
    /// worth a turn even while the route's clients are served, because their member may be about to go.
    fn is_abler(&self, member: &MemberState<'_>, state: &RouteState<'_>) -> bool {
        !state.is_at_assignee() && self.has_proof(member, state) && !self.lacks_our_permission(member)
    }

    /// Returns true if `member` has succeeded between two of our failures. Otherwise the trouble may be one that all members
    /// share, which has only just begun or ended.
    fn has_proof(&self, member: &MemberState<'_>, state: &RouteState<'_>) -> bool {
        let resource = state.route.resource();
        let allowed_at = member.allowed_at(&resource);
        let has_succeeded =
            match (self.local.ec2_lost_alone_at, self.local.permissions.denied_during(&resource)) {
                // The policy may not list a new table yet, so a path to EC2 is not enough for it.
                (Some(lost), _) => {
                    member.has_reached_ec2_since(lost) && (allowed_at.is_some() || !state.is_new)
                }
                (None, Some(denied)) => {
                    allowed_at.is_some_and(|at| denied.contains(&at)) && !member.lacks_ec2()
                }
                (None, None) => false,
            };
        has_succeeded && !member.is_denied(&resource)
    }

    /// Returns true if the owner only has to make the EC2 calls for these routes, and need not serve their clients.
    /// That is the case if the routing is zonal and every route has an assigned assignee.
    pub(crate) fn needs_only_ec2_calls(&self, routes: &[RouteState<'_>]) -> bool {
        self.ledger.assignment.is_zonal && routes.iter().all(|state| !state.follows_owner)
    }

    /// Returns a member that could restore a stranded route, and would harm no client that is still served. A member to which
    /// such a route leads comes first, and then the one with the fewest strikes.
    fn next_in_turn(&self, outage: &RouteOutage<'_>) -> Option<PickedOwner> {
        self.pick_best_by(&outage.filter(), |member| {
            let name = member.name();
            let would_harm =
                outage.is_partial() && !self.local_grade().is_matched_by(self.prospective_grade(member));
            let would_help = (outage.stranded.iter()).any(|state| {
                self.could_restore(member, state, outage.needs_only_ec2_calls)
                    && (!outage.moves_working_route(name) || self.justifies_move(member, state))
            });
            let has_route = outage.stranded.iter().any(|state| state.is_right_for_owner(name));
            let is_abler = outage.stranded.iter().any(|state| self.is_abler(member, state));
            let is_costly = (outage.moves_working_route(name) || member.lacks_ec2()) && !is_abler;
            if !would_help {
                Err("could not restore the route")
            } else if would_harm {
                Err("would serve the clients of the other routes worse")
            } else if !self.may_have_turn(name, is_costly) {
                Err("has failed lately")
            } else {
                Ok([
                    (usize::from(!has_route), "the route does not lead to it"),
                    (self.strikes_of(name) as usize, "it has failed more often"),
                ])
            }
        })
    }

    /// Returns true if the stranded route is worth moving working routes to `member`.
    fn justifies_move(&self, member: &MemberState<'_>, state: &RouteState<'_>) -> bool {
        !self.needs_proof(state) || self.has_proof(member, state) || state.is_right_for_owner(member.name())
    }

    /// All members probably share a denial, and a new route has lost no client.
    fn needs_proof(&self, state: &RouteState<'_>) -> bool {
        state.is_new || self.members.local.is_denied(&state.route.resource())
    }

    /// Returns true if nothing is known that would keep `member` from restoring this route.
    fn could_restore(&self, member: &MemberState<'_>, state: &RouteState<'_>, only_calls: bool) -> bool {
        let can_receive =
            !state.route.is_elastic() || self.ledger.assignment.is_zonal || member.can_receive_elastic_ips;
        let may_swap = can_receive && !member.is_denied(&state.route.resource());
        if only_calls {
            return may_swap && !state.is_at_assignee();
        }
        let is_refused = state.route.vip().is_some_and(|vip| member.refuses(vip));
        // A member to which the route already leads only lacks the address, for example after a reboot.
        let has_route = state.is_right_for_owner(member.name());
        let is_better = self.grade_behind(state).yields_to(member.grade()) || self.is_abler(member, state);
        is_better && !is_refused && (may_swap || has_route)
    }

    /// If we have lost contact with a healthy member, looks for a voter that can still reach it, to use as an
    /// intermediary. Once elected, the intermediary can hand over to the healthy member, even if the intermediary
    /// itself must not own the VIP.
    fn pick_intermediary(&self, outage: &RouteOutage<'_>) -> Option<PickedOwner> {
        self.pick_best_by(&HandoverPurpose::Voter, |member| {
            if !member.healthy_peers().any(|name| self.is_voter_beyond_reach(name)) {
                Err("does not reach that member either")
            } else if !self.may_have_turn(member.name(), outage.is_partial()) {
                Err("has failed lately")
            } else {
                Ok(())
            }
        })
    }

    fn is_voter_beyond_reach(&self, name: &Name) -> bool {
        self.members.get(name).is_some_and(|member| member.is_voter && !member.is_present())
    }

    /// Explains why the route is stranded. The ledger stores the result as the reason for the turn. If the route needs
    /// a swap, the cause must be `Unserved`, because that tells the target to claim even if others look better.
    fn why_stranded(&self, state: &RouteState<'_>, to: &Name) -> SwitchoverReason {
        let me = self.me();
        let table = &state.route.resource();
        if state.is_at_assignee() {
            return self.why_not_serving();
        }
        let route = if state.route.is_elastic() {
            format!("the association of {table}")
        } else {
            format!("the route in {table}")
        };
        if state.is_right_for_owner(to) {
            let why = format!("{route} still leads to {to}");
            return SwitchoverCause::Unserved.reason(me, &why);
        }
        let denial = if self.members.local.is_denied(table) { self.local.permissions.denial() } else { None };
        let why = match (denial.or_else(|| state.swap_error.map(ToString::to_string)), state.read_error) {
            (Some(error), _) => format!("{route} could not be changed: {error}"),
            (None, Some(error)) => format!("{route} could not be read: {error}"),
            (None, None) if state.may_be_right => {
                format!("EC2 accepts the change of {route}, but does not show it")
            }
            (None, None) => format!("{route} has not been changed in time"),
        };
        SwitchoverCause::Unserved.reason(me, &why)
    }
}
