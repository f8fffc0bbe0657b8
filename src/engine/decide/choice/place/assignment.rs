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

use super::choose::{Decision, Motive, Objection, Obstacle, Offer, Source, choose};
use super::passed_over::{Demerit, Tie};
use super::possible_assignee::PossibleAssignee;
use crate::decide::choice::evidence::members::Departure;
use vipd_model::{Name, Resource};

pub(crate) type Assignees = BTreeMap<Resource, Name>;

/// A set of resources that share the same local members, such as the route tables of one zone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Pool {
    pub resources: Vec<Resource>,
    pub locals: Vec<Name>,
    pub returns: Returns,
}

/// When the resources of a pool leave a working assignee for a local member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Returns {
    Never,
    /// When nothing speaks against that member (rule 5 of CHOICE-RULES.md).
    WhenFit,
    /// At once, because an operator wants the Elastic IPs on the owner.
    Forced,
}

/// The members among which resources are assigned.
pub(crate) struct Candidates<'a> {
    pub members: &'a [PossibleAssignee],
    pub obstacle: &'a dyn Fn(&Resource, &Name) -> Obstacle,
    /// See [`Offer::regain_wait`].
    pub regain_wait: &'a dyn Fn(&Resource, &Name) -> Option<Duration>,
    pub owner: &'a Name,
    /// The current assignment. A resource that is missing here has no assignee yet.
    pub before: &'a Assignees,
}

pub(crate) struct Assigned<'a> {
    pub assignees: Assignees,
    /// The decision by which each resource has got its assignee, or keeps it.
    pub decisions: BTreeMap<&'a Resource, Decision<'a>>,
}

const MORE_LOAD: &str = "it serves more already";
const EQUAL_LOAD: &str = "it serves at least as much already";

/// Computes the next assignment.
pub(crate) fn assign<'a>(pools: &'a [Pool], candidates: &Candidates<'a>) -> Assigned<'a> {
    let resources = || pools.iter().flat_map(|pool| &pool.resources);
    let served = resources().filter(|resource| candidates.assignee_of(resource).is_some());
    let mut decisions: BTreeMap<_, _> =
        served.map(|resource| (resource, candidates.choose(resource, |_| ()))).collect();
    decisions.retain(|_, decision| decision.moves_to().is_none());
    let before = decisions.keys().filter_map(|resource| candidates.before.get_key_value(*resource));
    let mut assignees: Assignees =
        before.map(|(resource, assignee)| (resource.clone(), assignee.clone())).collect();
    // Local members come first, because the remaining resources are spread by each member's total load.
    for pool in pools {
        let mut state = PoolState::new(pool, candidates, &assignees);
        state.place(candidates, &mut decisions);
        state.balance();
        state.record_returns(candidates, &mut decisions);
        let placed = pool.resources.iter().zip(state.assignees);
        assignees.extend(placed.filter_map(|(resource, assignee)| Some((resource.clone(), assignee?))));
    }
    let mut loads = count(assignees.values());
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
        if let Some(to) = decision.moves_to() {
            assignees.insert(resource.clone(), to.clone());
            *loads.entry(to.clone()).or_default() += 1;
            decisions.insert(resource, decision);
        }
    }
    Assigned { assignees, decisions }
}

impl<'a> Candidates<'a> {
    fn choose<T: Tie>(&self, resource: &Resource, tie: impl Fn(&Name) -> T) -> Decision<'a> {
        let assignee = self.assignee_of(resource);
        let offers = self.others(resource).map(|member| Offer {
            regain_wait: (self.regain_wait)(resource, &member.name),
            ..self.with_obstacle(resource, member.offer_to(assignee))
        });
        choose(&self.source(resource), &offers.collect::<Vec<_>>(), tie)
    }

    /// Decides for each local member whether `resource` could return to it now.
    fn homes(&self, resource: &Resource, pool: &Pool) -> Homes<'a> {
        let source = match pool.returns {
            Returns::Never => return Homes::new(),
            Returns::WhenFit => self.source(resource),
            Returns::Forced => self.source(resource).leaving(Departure::Forced),
        };
        let assignee = self.assignee_of(resource);
        let locals = self.others(resource).filter(|member| pool.locals.contains(&member.name));
        let offers = locals.filter_map(|member| member.return_offer_to(assignee));
        let offers = offers.map(|offer| self.with_obstacle(resource, offer));
        offers.map(|offer| (offer.name, choose(&source, &[offer], |_| ()))).collect()
    }

    /// Completes the decision that returns `resource` to `home` by the members that it passes over.
    fn return_to(
        &self,
        home: &Name,
        resource: &Resource,
        pool: &Pool,
        homes: &Homes<'a>,
    ) -> Option<Decision<'a>> {
        let &Decision::Move { to, motive, .. } = homes.get(home)? else { return None };
        let why_not = |member: &'a PossibleAssignee| {
            let offer = self.with_obstacle(resource, member.offer_to(self.assignee_of(resource)));
            let demerit = match homes.get(&member.name) {
                Some(Decision::Move { .. }) => Demerit::Tie(EQUAL_LOAD),
                Some(Decision::Wait { .. }) => Demerit::Wait,
                Some(Decision::Stay(stay)) => {
                    stay.objections().first().map_or(Demerit::Wait, |(_, part)| Demerit::Objection(*part))
                }
                None if !pool.locals.contains(&member.name) => Demerit::NotMeant,
                None if offer.obstacle == Obstacle::Barred => Demerit::Objection(Objection::Obstacle),
                None => Demerit::Objection(Objection::Service),
            };
            (offer, demerit)
        };
        let passed_over = self.others(resource).filter(|member| member.name != *home).map(why_not).collect();
        Some(Decision::Move { to, motive, passed_over })
    }

    fn source(&self, resource: &Resource) -> Source {
        let assignee = self.assignee_of(resource);
        let source = PossibleAssignee::source(assignee);
        let obstacle = assignee.map_or(Obstacle::None, |assignee| (self.obstacle)(resource, &assignee.name));
        Source { obstacle: obstacle.max(source.obstacle), ..source }
    }

    fn with_obstacle(&self, resource: &Resource, offer: Offer<'a>) -> Offer<'a> {
        Offer { obstacle: offer.obstacle.max((self.obstacle)(resource, offer.name)), ..offer }
    }

    fn assignee_of(&self, resource: &Resource) -> Option<&'a PossibleAssignee> {
        let name = self.before.get(resource)?;
        self.members.iter().find(|member| member.name == *name)
    }

    /// All members except the assignee of `resource`.
    fn others(&self, resource: &Resource) -> impl Iterator<Item = &'a PossibleAssignee> + use<'a> {
        let assignee = self.before.get(resource);
        self.members.iter().filter(move |member| Some(&member.name) != assignee)
    }

    fn is_settled(&self, name: &Name) -> bool {
        self.members
            .iter()
            .any(|member| member.name == *name && member.return_wait.is_some_and(|wait| wait.is_zero()))
    }
}

fn count<'a>(assignees: impl Iterator<Item = &'a Name>) -> BTreeMap<Name, usize> {
    let mut loads = BTreeMap::new();
    assignees.for_each(|assignee| *loads.entry(assignee.clone()).or_default() += 1);
    loads
}

/// The decision about a resource's return, for each local member to which resources return at present.
type Homes<'a> = BTreeMap<&'a Name, Decision<'a>>;

/// The working state for assigning one pool. `assignees` and `homes` are indexed like `pool.resources`. `loads` counts each
/// member's resources in this pool.
struct PoolState<'a> {
    pool: &'a Pool,
    assignees: Vec<Option<Name>>,
    homes: Vec<Homes<'a>>,
    loads: BTreeMap<Name, usize>,
}

impl<'a> PoolState<'a> {
    /// `kept` has the resources that stay with their assignees. Only those can return to another member.
    fn new(pool: &'a Pool, candidates: &Candidates<'a>, kept: &Assignees) -> Self {
        let assignees: Vec<_> = pool.resources.iter().map(|resource| kept.get(resource).cloned()).collect();
        let homes = |resource| {
            if kept.contains_key(resource) { candidates.homes(resource, pool) } else { Homes::new() }
        };
        Self {
            pool,
            homes: pool.resources.iter().map(homes).collect(),
            loads: count(assignees.iter().flatten()),
            assignees,
        }
    }

    /// Assigns each resource without an assignee, if a local member is among the best.
    fn place(&mut self, candidates: &Candidates<'a>, decisions: &mut BTreeMap<&'a Resource, Decision<'a>>) {
        for (position, resource) in self.pool.resources.iter().enumerate() {
            if self.assignees.get(position) != Some(&None) {
                continue;
            }
            let is_local = |name: &Name| self.pool.locals.contains(name);
            let decision = candidates.choose(resource, |name| {
                [
                    (usize::from(!is_local(name)), "it is in another zone"),
                    (self.load(name), MORE_LOAD),
                    (usize::from(!self.prefers(position, name)), EQUAL_LOAD),
                ]
            });
            if let Some(to) = decision.moves_to().filter(|to| is_local(to)) {
                self.give(position, to);
                decisions.insert(resource, decision);
            }
        }
    }

    /// Records the decision for each resource that has returned to a local member, or that only waits for its return.
    fn record_returns(
        &self,
        candidates: &Candidates<'a>,
        decisions: &mut BTreeMap<&'a Resource, Decision<'a>>,
    ) {
        for ((resource, assignee), homes) in self.pool.resources.iter().zip(&self.assignees).zip(&self.homes)
        {
            let Some(assignee) = assignee else { continue };
            let has_motive = decisions.get(resource).and_then(Decision::motive).is_some();
            let is_held = !self.pool.locals.contains(assignee) && !has_motive;
            let wishes = homes.values().filter(|wish| is_held && wish.motive() == Some(Motive::Return));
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
        for (position, (assignee, homes)) in self.assignees.iter().zip(&self.homes).enumerate() {
            let Some(assignee) = assignee else { continue };
            let is_local = self.pool.locals.contains(assignee);
            for receiver in homes.values().filter_map(Decision::moves_to) {
                if !is_local || self.load(assignee) > self.load(receiver) + 1 {
                    // Prefer to move resources whose assignee is in another zone. Otherwise a local member could lose a
                    // resource only to get it back in a later iteration.
                    moves.push((
                        (self.load(receiver), is_local, !self.prefers(position, receiver)),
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
    fn prefers(&self, position: usize, member: &Name) -> bool {
        let locals = &self.pool.locals;
        position.checked_rem(locals.len()).and_then(|index| locals.get(index)) == Some(member)
    }
}
