//! Assigns route tables and Elastic IPs to members. [`assign`] is a function of its arguments alone.
//!
//! A resource's *server* is the member that it is assigned to. The *local* members of a route table are those in its
//! zone. For an Elastic IP, all members are local. The rules move as few resources as possible:
//!
//! 1. A resource stays with its server, unless that server gives way to a better member ([`Standing::gives_way_to`]).
//! 2. A resource without a server goes to one of the best members: a local one if possible, and the least loaded.
//! 3. A member is *settled* once it has served for long enough. A settled local member that is among the best takes
//!    resources from servers that are not local. A settled member also takes resources from a local server that has at
//!    least two more of the same [`Pool`].
//!
//! A table without a zone is not assigned. It follows the owner, as every route does with single routing.

use std::collections::BTreeMap;

use super::standing::Standing;
use crate::model::{Name, Resource};

pub(super) type Servers = BTreeMap<Resource, Name>;

/// A member, as far as the assignment has to know it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Candidate {
    pub(super) name: Name,
    pub(super) standing: Standing,
    /// It has served for long enough to get resources back.
    pub(super) is_settled: bool,
    /// A pause keeps its resources with it, whatever its standing is.
    pub(super) is_held: bool,
}

/// Resources that have the same local members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Pool {
    pub(super) resources: Vec<Resource>,
    pub(super) locals: Vec<Name>,
}

/// The next assignment. A resource that is not in `before` has followed `owner` so far.
pub(super) fn assign(pools: &[Pool], members: &[Candidate], owner: &Name, before: &Servers) -> Servers {
    let best = members.iter().map(|member| member.standing).filter(|standing| standing.takes()).min();
    let takers: Vec<&Candidate> = members.iter().filter(|member| Some(member.standing) == best).collect();
    let keeps = |server: &Name| match members.iter().find(|member| member.name == *server) {
        Some(member) => member.is_held || best.is_none_or(|best| !member.standing.gives_way_to(best)),
        None => false,
    };
    let resources = pools.iter().flat_map(|pool| &pool.resources);
    let kept =
        resources.filter_map(|resource| before.get_key_value(resource)).filter(|(_, server)| keeps(server));
    let mut servers: Servers = kept.map(|(resource, server)| (resource.clone(), server.clone())).collect();
    // Place the pools with a local taker first. The other pools are placed by each member's total load, which has to
    // include those placements.
    let (at_home, abroad): (Vec<&Pool>, Vec<&Pool>) =
        pools.iter().partition(|pool| takers.iter().any(|taker| pool.locals.contains(&taker.name)));
    for pool in at_home {
        let locals: Vec<&Candidate> =
            takers.iter().filter(|taker| pool.locals.contains(&taker.name)).copied().collect();
        let mut shares = Shares::new(pool, &servers);
        shares.place(&locals);
        shares.balance(&locals);
        let placed = pool.resources.iter().zip(shares.servers);
        servers.extend(placed.filter_map(|(resource, server)| Some((resource.clone(), server?))));
    }
    let mut loads = count(servers.values());
    for resource in abroad.into_iter().flat_map(|pool| &pool.resources) {
        // A new resource without a local taker stays with the owner, if the owner is among the best members.
        let is_new = !before.contains_key(resource);
        let place = |taker: &&&Candidate| {
            (!(is_new && taker.name == *owner), !taker.is_settled, loads.get(&taker.name).copied())
        };
        if !servers.contains_key(resource)
            && let Some(taker) = takers.iter().min_by_key(place)
        {
            servers.insert(resource.clone(), taker.name.clone());
            *loads.entry(taker.name.clone()).or_default() += 1;
        }
    }
    servers
}

fn count<'a>(servers: impl Iterator<Item = &'a Name>) -> BTreeMap<Name, usize> {
    let mut loads = BTreeMap::new();
    servers.for_each(|server| *loads.entry(server.clone()).or_default() += 1);
    loads
}

/// The servers of one pool's resources, by position, and how many of them each member has.
struct Shares<'a> {
    pool: &'a Pool,
    servers: Vec<Option<Name>>,
    loads: BTreeMap<Name, usize>,
}

impl<'a> Shares<'a> {
    fn new(pool: &'a Pool, servers: &Servers) -> Self {
        let servers: Vec<Option<Name>> =
            pool.resources.iter().map(|resource| servers.get(resource).cloned()).collect();
        Self { pool, loads: count(servers.iter().flatten()), servers }
    }

    /// Gives each resource without a server to the least loaded of `takers`.
    fn place(&mut self, takers: &[&Candidate]) {
        for position in 0..self.servers.len() {
            let place = |taker: &&&Candidate| (self.load(&taker.name), !self.prefers(position, &taker.name));
            if self.servers.get(position) == Some(&None)
                && let Some(taker) = takers.iter().min_by_key(place)
            {
                self.give(position, &taker.name);
            }
        }
    }

    /// Moves resources to the settled `takers` (rule 3). The loop terminates, because each round brings a resource to a
    /// local member or narrows the gap between two loads.
    fn balance(&mut self, takers: &[&Candidate]) {
        let settled = || takers.iter().filter(|taker| taker.is_settled).map(|taker| &taker.name);
        while let Some(receiver) = settled().min_by_key(|name| self.load(name)) {
            let (is_local, fair) = (|server| self.pool.locals.contains(server), self.load(receiver) + 1);
            let placed = self
                .servers
                .iter()
                .enumerate()
                .filter_map(|(position, server)| Some((position, server.as_ref()?)));
            let misplaced = placed.filter(|(_, server)| !is_local(server) || self.load(server) > fair);
            // Take resources from members of other zones first. Otherwise a local member could lose a resource and get it
            // back in a later round.
            let next = misplaced
                .min_by_key(|(position, server)| (is_local(server), !self.prefers(*position, receiver)));
            let Some((position, _)) = next else { return };
            self.give(position, receiver);
        }
    }

    fn give(&mut self, position: usize, to: &Name) {
        if let Some(from) = self.servers.get_mut(position).and_then(|server| server.replace(to.clone())) {
            self.loads.entry(from).and_modify(|load| *load -= 1);
        }
        *self.loads.entry(to.clone()).or_default() += 1;
    }

    fn load(&self, member: &Name) -> usize {
        self.loads.get(member).copied().unwrap_or_default()
    }

    /// Whether `member` is the default server of the resource at `position`; the local members take the positions in
    /// turn. Ties go to the default server, so a member that recovers gets its old resource back.
    fn prefers(&self, position: usize, member: &Name) -> bool {
        let locals = &self.pool.locals;
        position.checked_rem(locals.len()).and_then(|index| locals.get(index)) == Some(member)
    }
}
