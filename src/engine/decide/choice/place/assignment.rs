//! Assigns each resource (a route table or an Elastic IP) to a member, its *assignee*. [`assign`] is a pure function. It asks
//! [`choose`] about each resource, and adds only the balancing of the load.
//!
//! The *local* members of a route table are those in its zone. For an Elastic IP, the routing mode decides: with zonal
//! routing all members are local, and with single routing only the owner is.
//!
//! 1. A resource stays with its assignee unless [`choose`] moves it.
//! 2. Among equal members, it goes to a local one, and then to the one with the least load.
//! 3. It returns to a local member if its assignee is not local, or has at least two more of the pool's resources.

use std::collections::BTreeMap;
use std::time::Duration;

use super::choose::{
    CurrentClientHolder, MoveDecision, MoveMotive, MoveObstacle, OfferObjection, TargetOffer, choose,
};
use super::passed_over::{PassOverReason, TieBreaker};
use super::possible_assignee::PossibleAssignee;
use crate::decide::choice::evidence::members::DepartureKind;
use vipd_model::{Name, RouteResource};

pub(crate) type ResourceAssignees = BTreeMap<RouteResource, Name>;

/// A set of resources that share the same local members, such as the route tables of one zone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ResourcePool {
    pub resources: Vec<RouteResource>,
    pub local_members: Vec<Name>,
    pub return_policy: PoolFailbackPolicy,
}

/// When the resources of a pool leave a working assignee for a local member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PoolFailbackPolicy {
    Never,
    /// When nothing speaks against that member (rule 5 of CHOICE-RULES.md).
    WhenFit,
    /// At once, because an operator wants the Elastic IPs on the owner.
    Forced,
}

/// The members among which resources are assigned.
pub(crate) struct AssignmentCandidates<'a> {
    pub members: &'a [PossibleAssignee],
    pub obstacle: &'a dyn Fn(&RouteResource, &Name) -> MoveObstacle,
    /// See [`TargetOffer::regain_wait`].
    pub regain_wait: &'a dyn Fn(&RouteResource, &Name) -> Option<Duration>,
    pub owner: &'a Name,
    /// The current assignment. A resource that is missing here has no assignee yet.
    pub before: &'a ResourceAssignees,
}

pub(crate) struct AssignmentResult<'a> {
    pub assignees: ResourceAssignees,
    /// The decision by which each resource has got its assignee, or keeps it.
    pub decisions: BTreeMap<&'a RouteResource, MoveDecision<'a>>,
}

const MORE_LOAD: &str = "it serves more already";
const EQUAL_LOAD: &str = "it serves at least as much already";

/// Computes the next assignment.
pub(crate) fn assign<'a>(
    pools: &'a [ResourcePool],
    candidates: &AssignmentCandidates<'a>,
) -> AssignmentResult<'a> {
    let resources = || pools.iter().flat_map(|pool| &pool.resources);
    let served = resources().filter(|resource| candidates.assignee_of(resource).is_some());
    let mut decisions: BTreeMap<_, _> =
        served.map(|resource| (resource, candidates.choose(resource, |_| ()))).collect();
    decisions.retain(|_, decision| decision.immediate_target().is_none());
    let before = decisions.keys().filter_map(|resource| candidates.before.get_key_value(*resource));
    let mut assignees: ResourceAssignees =
        before.map(|(resource, assignee)| (resource.clone(), assignee.clone())).collect();
    // Local members come first, because the remaining resources are spread by each member's total load.
    for pool in pools {
        let mut state = PoolBalancer::new(pool, candidates, &assignees);
        state.place(candidates, &mut decisions);
        state.balance();
        state.record_returns(candidates, &mut decisions);
        let placed = pool.resources.iter().zip(state.assignees);
        assignees.extend(placed.filter_map(|(resource, assignee)| Some((resource.clone(), assignee?))));
    }
    let mut loads = count_loads(assignees.values());
    for resource in resources() {
        if assignees.contains_key(resource) {
            continue;
        }
        // A new resource already leads to the owner, so it stays there if no member is better.
        let is_new = !candidates.before.contains_key(resource);
        let decision = candidates.choose(resource, |name| {
            [
                (usize::from(!(is_new && name == candidates.owner)), "the route leads to the owner already"),
                (usize::from(!candidates.is_settled(name)), "it has not been healthy for as long"),
                (loads.get(name).copied().unwrap_or_default(), MORE_LOAD),
            ]
        });
        if let Some(to) = decision.immediate_target() {
            assignees.insert(resource.clone(), to.clone());
            *loads.entry(to.clone()).or_default() += 1;
            decisions.insert(resource, decision);
        }
    }
    AssignmentResult { assignees, decisions }
}

impl<'a> AssignmentCandidates<'a> {
    fn choose<T: TieBreaker>(&self, resource: &RouteResource, tie: impl Fn(&Name) -> T) -> MoveDecision<'a> {
        let assignee = self.assignee_of(resource);
        let offers = self.others(resource).map(|member| TargetOffer {
            regain_wait: (self.regain_wait)(resource, &member.name),
            ..self.with_obstacle(resource, member.offer_to(assignee))
        });
        choose(&self.source(resource), &offers.collect::<Vec<_>>(), tie)
    }

    /// Decides for each local member whether `resource` could return to it now.
    fn return_decisions(&self, resource: &RouteResource, pool: &ResourcePool) -> FailbackDecisions<'a> {
        let source = match pool.return_policy {
            PoolFailbackPolicy::Never => return FailbackDecisions::new(),
            PoolFailbackPolicy::WhenFit => self.source(resource),
            PoolFailbackPolicy::Forced => self.source(resource).with_departure(DepartureKind::Forced),
        };
        let assignee = self.assignee_of(resource);
        let locals = self.others(resource).filter(|member| pool.local_members.contains(&member.name));
        let offers = locals.filter_map(|member| member.return_offer_to(assignee));
        let offers = offers.map(|offer| self.with_obstacle(resource, offer));
        offers.map(|offer| (offer.name, choose(&source, &[offer], |_| ()))).collect()
    }

    /// Completes the decision that returns `resource` to `home` by the members that it passes over.
    fn return_to(
        &self,
        home: &Name,
        resource: &RouteResource,
        pool: &ResourcePool,
        homes: &FailbackDecisions<'a>,
    ) -> Option<MoveDecision<'a>> {
        let &MoveDecision::Move { to, motive, .. } = homes.get(home)? else { return None };
        let others = self.others(resource).filter(|member| member.name != *home);
        let offers =
            others.map(|member| self.with_obstacle(resource, member.offer_to(self.assignee_of(resource))));
        let passed_over = offers.map(|offer| (offer, why_not_returned_to(&offer, pool, homes))).collect();
        Some(MoveDecision::Move { to, motive, passed_over })
    }

    fn source(&self, resource: &RouteResource) -> CurrentClientHolder {
        let assignee = self.assignee_of(resource);
        let source = PossibleAssignee::source(assignee);
        let obstacle =
            assignee.map_or(MoveObstacle::None, |assignee| (self.obstacle)(resource, &assignee.name));
        CurrentClientHolder { obstacle: obstacle.max(source.obstacle), ..source }
    }

    fn with_obstacle(&self, resource: &RouteResource, offer: TargetOffer<'a>) -> TargetOffer<'a> {
        TargetOffer { obstacle: offer.obstacle.max((self.obstacle)(resource, offer.name)), ..offer }
    }

    fn assignee_of(&self, resource: &RouteResource) -> Option<&'a PossibleAssignee> {
        let name = self.before.get(resource)?;
        self.members.iter().find(|member| member.name == *name)
    }

    /// All members except the assignee of `resource`.
    fn others(&self, resource: &RouteResource) -> impl Iterator<Item = &'a PossibleAssignee> + use<'a> {
        let assignee = self.before.get(resource);
        self.members.iter().filter(move |member| Some(&member.name) != assignee)
    }

    fn is_settled(&self, name: &Name) -> bool {
        self.members
            .iter()
            .any(|member| member.name == *name && member.return_wait.is_some_and(|wait| wait.is_zero()))
    }
}

fn why_not_returned_to(
    offer: &TargetOffer<'_>,
    pool: &ResourcePool,
    homes: &FailbackDecisions<'_>,
) -> PassOverReason {
    match homes.get(offer.name) {
        Some(MoveDecision::Move { .. }) => PassOverReason::TieBreak(EQUAL_LOAD),
        Some(MoveDecision::Wait { .. }) => PassOverReason::NotHealthyLongEnough,
        Some(MoveDecision::Stay(stay)) => stay
            .objections()
            .first()
            .map_or(PassOverReason::NotHealthyLongEnough, |(_, part)| PassOverReason::Objection(*part)),
        None if !pool.local_members.contains(offer.name) => PassOverReason::BelongElsewhere,
        None if offer.obstacle == MoveObstacle::Barred => PassOverReason::Objection(OfferObjection::Obstacle),
        None => PassOverReason::Objection(OfferObjection::Grade),
    }
}

fn count_loads<'a>(assignees: impl Iterator<Item = &'a Name>) -> BTreeMap<Name, usize> {
    let mut loads = BTreeMap::new();
    assignees.for_each(|assignee| *loads.entry(assignee.clone()).or_default() += 1);
    loads
}

/// The decision about a resource's return, for each local member to which resources return at present.
type FailbackDecisions<'a> = BTreeMap<&'a Name, MoveDecision<'a>>;

/// The working state for assigning one pool. `assignees` and `return_decisions` are indexed like `pool.resources`. `loads`
/// counts each member's resources in this pool.
struct PoolBalancer<'a> {
    pool: &'a ResourcePool,
    assignees: Vec<Option<Name>>,
    return_decisions: Vec<FailbackDecisions<'a>>,
    loads: BTreeMap<Name, usize>,
}

impl<'a> PoolBalancer<'a> {
    /// `kept` has the resources that stay with their assignees. Only those can return to another member.
    fn new(pool: &'a ResourcePool, candidates: &AssignmentCandidates<'a>, kept: &ResourceAssignees) -> Self {
        let assignees: Vec<_> = pool.resources.iter().map(|resource| kept.get(resource).cloned()).collect();
        let return_decisions = pool
            .resources
            .iter()
            .map(|resource| {
                if kept.contains_key(resource) {
                    candidates.return_decisions(resource, pool)
                } else {
                    FailbackDecisions::new()
                }
            })
            .collect();
        Self { pool, return_decisions, loads: count_loads(assignees.iter().flatten()), assignees }
    }

    /// Assigns each resource without an assignee, if a local member is among the best.
    fn place(
        &mut self,
        candidates: &AssignmentCandidates<'a>,
        decisions: &mut BTreeMap<&'a RouteResource, MoveDecision<'a>>,
    ) {
        for (position, resource) in self.pool.resources.iter().enumerate() {
            if self.assignees.get(position) != Some(&None) {
                continue;
            }
            let is_local = |name: &Name| self.pool.local_members.contains(name);
            let decision = candidates.choose(resource, |name| {
                [
                    (usize::from(!is_local(name)), "it is in another zone"),
                    (self.load(name), MORE_LOAD),
                    (usize::from(!self.is_default_assignee(position, name)), EQUAL_LOAD),
                ]
            });
            if let Some(to) = decision.immediate_target().filter(|to| is_local(to)) {
                self.give(position, to);
                decisions.insert(resource, decision);
            }
        }
    }

    /// Records the decision for each resource that has returned to a local member, or that only waits for its return.
    fn record_returns(
        &self,
        candidates: &AssignmentCandidates<'a>,
        decisions: &mut BTreeMap<&'a RouteResource, MoveDecision<'a>>,
    ) {
        for ((resource, assignee), homes) in
            self.pool.resources.iter().zip(&self.assignees).zip(&self.return_decisions)
        {
            let Some(assignee) = assignee else { continue };
            let has_motive = decisions.get(resource).and_then(MoveDecision::motive).is_some();
            let is_held = !self.pool.local_members.contains(assignee) && !has_motive;
            let wishes = homes.values().filter(|wish| is_held && wish.motive() == Some(MoveMotive::Return));
            let held = || wishes.min_by_key(|wish| wish.precedence()).cloned();
            if let Some(decision) = candidates.return_to(assignee, resource, self.pool, homes).or_else(held) {
                decisions.insert(resource, decision);
            }
        }
    }

    /// The loop terminates, because each move either brings a resource to a local member or narrows the gap between two
    /// members' loads.
    fn balance(&mut self) {
        while let Some((position, receiver)) = self.next_move() {
            self.give(position, receiver);
        }
    }

    fn next_move(&self) -> Option<(usize, &'a Name)> {
        let mut moves = Vec::new();
        for (position, (assignee, homes)) in self.assignees.iter().zip(&self.return_decisions).enumerate() {
            let Some(assignee) = assignee else { continue };
            let is_local = self.pool.local_members.contains(assignee);
            for receiver in homes.values().filter_map(MoveDecision::immediate_target) {
                if !is_local || self.load(assignee) > self.load(receiver) + 1 {
                    // Prefer to move resources whose assignee is in another zone. Otherwise a local member could lose a
                    // resource only to get it back in a later iteration.
                    moves.push((
                        (self.load(receiver), is_local, !self.is_default_assignee(position, receiver)),
                        position,
                        receiver,
                    ));
                }
            }
        }
        moves.into_iter().min().map(|(_, position, receiver)| (position, receiver))
    }

    fn give(&mut self, position: usize, to: &Name) {
        if let Some(from) = self.assignees.get_mut(position).and_then(|assignee| assignee.replace(to.clone()))
        {
            self.loads.entry(from).and_modify(|load| *load -= 1);
        }
        *self.loads.entry(to.clone()).or_default() += 1;
    }

    fn load(&self, member: &Name) -> usize {
        self.loads.get(member).copied().unwrap_or_default()
    }

    /// Returns true if `member` is the default assignee of the resource at `position`. The defaults are distributed
    /// round-robin among the local members. Ties go to the default assignee, so a member that recovers gets its old
    /// resource back.
    fn is_default_assignee(&self, position: usize, member: &Name) -> bool {
        let locals = &self.pool.local_members;
        position.checked_rem(locals.len()).and_then(|index| locals.get(index)) == Some(member)
    }
}
