//! Forms the pools for `assignment.rs`, and says what stands between each resource and each member. Route tables and Elastic
//! IPs differ in what a move costs.
//!
//! | | route table with a zone | Elastic IP |
//! |---|---|---|
//! | a move costs | nothing: open connections are forwarded | seconds, and every open connection |
//! | it leaves a member whose vipd is silent or stops | at once | when its HAProxy stops answering, or after `UNATTENDED_LIMIT` |
//! | it returns by itself | yes | only with `policy.failback`, to balance the load, or to regain a declared part |
//! | it may go to | any member | any member. With single routing, it goes to the owner if the owner can receive it |
//!
//! `UNATTENDED_LIMIT` is 35 s, which covers a restart of vipd. Tables without a zone follow the owner.
//!
//! Moving a table is free only if the clients in its zone can reach the new assignee. So there is one exception: a table
//! does not leave a listening HAProxy for a member that is known to be cut off from that zone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::assignment::{AssignmentCandidates, PoolFailbackPolicy, ResourcePool, assign};
use super::choose::{MoveObstacle, MoveVetoReason};
use super::next_assignees::{AssignmentExplainer, NextAssignees};
use super::possible_assignee::PossibleAssignee;
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::evidence::service::ServiceGrade;
use crate::decide::choice::evidence::standing::{MemberStanding, MemberStandings};
use vipd_model::{Name, RouteResource, RoutingMode};

/// What the owner knows of one resource.
#[derive(Debug, Default)]
pub(crate) struct ResourceAssignmentFacts {
    /// The member to which the resource is assigned. If an Elastic IP is unassigned, this is the member that it is
    /// currently associated with in EC2.
    pub assignee: Option<Name>,
    /// The former assignee. Set only until EC2 accepts the move to the new assignee.
    pub former_assignee: Option<Name>,
    /// The members that EC2 has rejected as this resource's target at least twice in a row. A member stays in the set
    /// for `TARGET_RETRY` (30 s) after the last rejection. Errors are counted only if the target may have caused them
    /// (`swaps/refusals.rs`). For an Elastic IP, the set also includes the assigned assignee if vipd cannot even attempt
    /// the association.
    pub refused_targets: BTreeSet<Name>,
    /// The members that have no free secondary address for this Elastic IP.
    pub barred_targets: BTreeSet<Name>,
    /// True if `refused_targets` has the assigned assignee because vipd cannot attempt the association.
    pub is_undeliverable: bool,
    /// Describes the change if the resource is new to the assignment, or has another zone.
    pub change: Option<String>,
}

/// The resources that need an assignee.
#[derive(Debug, Default)]
pub(crate) struct AssignableResources {
    pub states: BTreeMap<RouteResource, ResourceAssignmentFacts>,
    /// The tables, by zone.
    pub zones: Vec<ResourcePool>,
    /// The reason, if the Elastic IPs have to leave working assignees. Single routing moves them to the owner. Zonal routing
    /// spreads them over the members.
    pub move_order: Option<String>,
}

impl AssignableResources {
    fn elastic_ip_states(&self) -> impl Iterator<Item = (&RouteResource, &ResourceAssignmentFacts)> {
        self.states.iter().filter(|(resource, _)| matches!(resource, RouteResource::ElasticIp(_)))
    }
}

/// The candidate assignees, listed separately for route tables and for Elastic IPs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PossibleAssignees {
    for_tables: Vec<PossibleAssignee>,
    for_elastic_ips: Vec<PossibleAssignee>,
    /// The undrained members whose HAProxy probably works, even if their vipd is silent.
    listening: Vec<Name>,
}

/// What stands between one resource and one member, and the words for that.
pub(super) type ExplainedObstacle = Option<(MoveObstacle, &'static str)>;

const REFUSED_BY_EC2: ExplainedObstacle = Some((MoveObstacle::RefusedByEc2, "EC2 refuses it as the target"));

fn obstacle_of(explained_obstacle: ExplainedObstacle) -> MoveObstacle {
    explained_obstacle.map_or(MoveObstacle::None, |(obstacle, _)| obstacle)
}

impl PlacementFacts<'_> {
    pub(crate) fn possible_assignees(&self, standings: &MemberStandings) -> PossibleAssignees {
        let mut for_tables = Vec::new();
        let mut for_elastic_ips = Vec::new();
        for (name, record) in standings.iter() {
            let assignee = self.possible_assignee(name, record);
            let keep = self.keeps_elastic_ips(name, record).then_some(MoveVetoReason::ElasticIpStillServed);
            for_elastic_ips
                .push(PossibleAssignee { keep_reason: assignee.keep_reason.or(keep), ..assignee.clone() });
            for_tables.push(assignee);
        }
        let listening = self.members.iter().filter(|member| {
            let has_failed = self.is_known_to_fail(member) || member.grade() == ServiceGrade::Down;
            !has_failed && !member.is_drained && self.is_reached_by_probes(member.name())
        });
        let listening = listening.map(|member| member.name().clone()).collect();
        PossibleAssignees { for_tables, for_elastic_ips, listening }
    }

    /// Computes which member should serve each resource in the given `routing` mode.
    pub(crate) fn next_assignees(
        &self,
        routing: RoutingMode,
        standings: &MemberStandings,
        members: &PossibleAssignees,
        resources: &AssignableResources,
    ) -> NextAssignees {
        let tables = self.assign_tables(standings, &members.for_tables, &members.listening, resources);
        tables.merge(self.assign_elastic_ips(routing, standings, &members.for_elastic_ips, resources))
    }

    fn assign_tables(
        &self,
        standings: &MemberStandings,
        members: &[PossibleAssignee],
        listening: &[Name],
        resources: &AssignableResources,
    ) -> NextAssignees {
        let zones: BTreeMap<&RouteResource, &ResourcePool> = resources
            .zones
            .iter()
            .flat_map(|pool| pool.resources.iter().map(move |table| (table, pool)))
            .collect();
        let locals =
            |table: &RouteResource| zones.get(table).map_or_default(|pool| pool.local_members.as_slice());
        let explained_obstacle = &|table: &RouteResource, name: &Name| match resources.states.get(table) {
            Some(state) if self.would_lose_clients(state, name, locals(table), listening) => {
                Some((MoveObstacle::Barred, "it is cut off from their zone"))
            }
            Some(state)
                if state.refused_targets.contains(name) && !is_returning(members, locals(table), state) =>
            {
                REFUSED_BY_EC2
            }
            _ if self.is_cut_off_from(name, locals(table)) => {
                Some((MoveObstacle::LastResort, "it has lost contact with their zone"))
            }
            _ => None,
        };
        let obstacle = &|table: &RouteResource, name: &Name| obstacle_of(explained_obstacle(table, name));
        let before = resources.states.iter().filter_map(|(table, state)| {
            let start = if is_returning(members, locals(table), state) {
                state.assignee.as_ref()
            } else {
                effective_assignee(members, state)
            };
            Some((table.clone(), start?.clone()))
        });
        let before = &before.collect();
        let regain_wait = &|table: &RouteResource, name: &Name| self.regain_wait(table, name);
        let candidates = AssignmentCandidates { members, obstacle, regain_wait, owner: self.me(), before };
        let assigned = assign(&resources.zones, &candidates);
        AssignmentExplainer { facts: self, standings, resources, before, explained_obstacle }
            .explain(&resources.zones, assigned)
    }

    /// Returns true if the table would leave a listening HAProxy for `name`, which its zone cannot reach.
    fn would_lose_clients(
        &self,
        state: &ResourceAssignmentFacts,
        name: &Name,
        locals: &[Name],
        listening: &[Name],
    ) -> bool {
        let current = state.former_assignee.as_ref().or(state.assignee.as_ref());
        current.is_some_and(|current| current != name && listening.contains(current))
            && self.is_out_of_reach(name, locals)
    }

    /// Returns true if the link from `name` to one of a zone's members (`locals`) is down: `name` cannot reach that
    /// member, but others can. The clients in that zone would then be unable to reach `name`, unless it is in their zone.
    fn is_cut_off_from(&self, name: &Name, locals: &[Name]) -> bool {
        if locals.contains(name) {
            return false;
        }
        locals.iter().any(|local| {
            let contact = self.members.contact(name, local);
            // If the vipd of `local` is down, only the probes of its service ports can show the broken link.
            let is_alive = self.members.is_still_heard(local)
                || (contact.ports.are_all_closed() && self.is_reached_by_probes(local));
            contact.is_missed && contact.serves.is_none() && is_alive
        })
    }

    /// Like `is_cut_off_from`, but also requires that `name` reaches no service port in the zone. A closed peer port
    /// alone says too little about the clients' path to rule a member out.
    fn is_out_of_reach(&self, name: &Name, locals: &[Name]) -> bool {
        let has_path = |local: &Name| self.members.contact(name, local).ports.is_any_open();
        self.is_cut_off_from(name, locals) && !locals.iter().any(has_path)
    }

    /// Returns true if a member that is still present reaches a service port of `name`. An observer that was lost
    /// together with `name` must not count, or its last report would delay the failover.
    fn is_reached_by_probes(&self, name: &Name) -> bool {
        let mut observers = self.members.iter().filter(|member| member.is_me || member.is_present());
        observers.any(|observer| self.members.contact(observer.name(), name).ports.is_any_open())
    }

    fn assign_elastic_ips(
        &self,
        routing: RoutingMode,
        standings: &MemberStandings,
        members: &[PossibleAssignee],
        resources: &AssignableResources,
    ) -> NextAssignees {
        let is_single = routing == RoutingMode::Single;
        let explained_obstacle = &|address: &RouteResource, name: &Name| match resources.states.get(address) {
            Some(state) if state.refused_targets.contains(name) && state.assignee.as_ref() == Some(name) => {
                REFUSED_BY_EC2
            }
            Some(state) if is_single && name != self.me() && !state.barred_targets.contains(self.me()) => {
                Some((MoveObstacle::Barred, "with single routing, an Elastic IP goes to the owner"))
            }
            Some(state) if state.barred_targets.contains(name) => {
                Some((MoveObstacle::Barred, "it has no free secondary address for the Elastic IP"))
            }
            Some(state) if state.refused_targets.contains(name) => REFUSED_BY_EC2,
            _ if self.members.get(name).is_some_and(|member| member.is_denied(address)) => {
                Some((MoveObstacle::LastResort, "it lacks the permission for the Elastic IP"))
            }
            _ => None,
        };
        let obstacle = &|address: &RouteResource, name: &Name| obstacle_of(explained_obstacle(address, name));
        let is_ordered = resources.move_order.is_some();
        let all_settled: Vec<PossibleAssignee> = members
            .iter()
            .map(|member| PossibleAssignee {
                hold_left: Duration::ZERO,
                return_wait: Some(Duration::ZERO),
                ..member.clone()
            })
            .collect();
        let members = if is_ordered { &all_settled } else { members };
        let pool = ResourcePool {
            resources: resources.elastic_ip_states().map(|(address, _)| address.clone()).collect(),
            local_members: members
                .iter()
                .map(|member| member.name.clone())
                .filter(|name| !is_single || name == self.me())
                .collect(),
            return_policy: match routing {
                RoutingMode::Single if is_ordered => PoolFailbackPolicy::Forced,
                RoutingMode::Zonal if is_ordered || self.settings.reloadable.failback => {
                    PoolFailbackPolicy::WhenFit
                }
                RoutingMode::Single | RoutingMode::Zonal => PoolFailbackPolicy::Never,
            },
        };
        let before = resources.elastic_ip_states().filter_map(|(address, state)| {
            Some((address.clone(), effective_assignee(members, state)?.clone()))
        });
        // With single routing, an Elastic IP returns to another member together with the VIP (`owner.rs`).
        let regain_wait = &|address: &RouteResource, name: &Name| {
            if is_single && name != self.me() { None } else { self.regain_wait(address, name) }
        };
        let before = &before.collect();
        let candidates = AssignmentCandidates { members, obstacle, regain_wait, owner: self.me(), before };
        let pools = [pool];
        let mut assigned = assign(&pools, &candidates);
        if is_single {
            // Fall back to the owner if the assignee is lost. Do so even if the owner fails its health checks, because
            // the checks may be wrong.
            for (address, _) in resources.elastic_ip_states() {
                let assignee = assigned
                    .assignees
                    .get(address)
                    .and_then(|name| members.iter().find(|member| member.name == *name));
                if assignee.is_none_or(|member| self.is_assignee_lost(member)) {
                    assigned.assignees.insert(address.clone(), self.me().clone());
                }
            }
        }
        AssignmentExplainer { facts: self, standings, resources, before, explained_obstacle }
            .explain(&pools, assigned)
    }

    fn is_assignee_lost(&self, member: &PossibleAssignee) -> bool {
        member.keep_reason.is_none()
            && self.is_silent(&member.name)
            && member.standing == MemberStanding::NotServing
    }

    fn is_silent(&self, name: &Name) -> bool {
        self.members.get(name).is_none_or(|member| !member.is_present())
    }
}

/// Returns the member that `assign` should treat as the resource's current assignee. This is normally the assigned
/// assignee. If the former assignee recovers before EC2 accepts the move, returns the former assignee instead. This cancels
/// the move. A host that has just stalled has not recovered yet.
fn effective_assignee<'a>(
    members: &[PossibleAssignee],
    state: &'a ResourceAssignmentFacts,
) -> Option<&'a Name> {
    let recovered = state
        .former_assignee
        .as_ref()
        .filter(|former| serves(members, former) && !has_stalled(members, former));
    recovered.or(state.assignee.as_ref())
}

/// Returns true if a table is moving back to a member in its own zone (`locals`). That assignment is kept until EC2 accepts
/// the move. The former assignee serves the table's clients meanwhile.
fn is_returning(members: &[PossibleAssignee], locals: &[Name], state: &ResourceAssignmentFacts) -> bool {
    let Some(former) = &state.former_assignee else { return false };
    let Some(assignee) = &state.assignee else { return false };
    serves(members, former)
        && !locals.contains(former)
        && locals.contains(assignee)
        && serves(members, assignee)
}

fn has_stalled(members: &[PossibleAssignee], name: &Name) -> bool {
    members.iter().any(|member| member.name == *name && member.has_stalled)
}

fn serves(members: &[PossibleAssignee], name: &Name) -> bool {
    members.iter().any(|member| member.name == *name && member.standing == MemberStanding::SERVING)
}
