//! Assigns route tables and Elastic IPs to members. [`assign`] is a function of its arguments alone.
//!
//! The *local* members of a route table are those in its zone. For an Elastic IP, all members are local. The rules move
//! as few resources as possible:
//!
//! 1. A resource stays with its server, unless that server gives way to a better member ([`Standing::gives_way_to`]).
//! 2. A resource without a server goes to one of the best members: a local one if possible, and the least loaded.
//! 3. A resource moves to a settled local member if its current server is not local. It also moves if its server has at
//!    least two more of the pool's resources than that member.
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
    // Pools with a local taker come first, so that the others see the true load of each member.
    let (at_home, abroad): (Vec<&Pool>, Vec<&Pool>) =
        pools.iter().partition(|pool| takers.iter().any(|taker| pool.locals.contains(&taker.name)));
    for pool in at_home {
        let locals: Vec<&Candidate> =
            takers.iter().filter(|taker| pool.locals.contains(&taker.name)).copied().collect();
        pool.place_locally(&locals, &mut servers);
        pool.balance(&locals, &mut servers);
    }
    for resource in abroad.into_iter().flat_map(|pool| &pool.resources) {
        // These pools have no local taker. A resource that has followed the owner so far stays there if the owner is a
        // taker. Otherwise it goes to the least loaded taker, and settled ones come first.
        let is_new = !before.contains_key(resource);
        let place = |taker: &&&Candidate| {
            let load = servers.values().filter(|server| **server == taker.name).count();
            (!(is_new && taker.name == *owner), !taker.is_settled, load)
        };
        if let Some(taker) = takers.iter().min_by_key(place) {
            servers.entry(resource.clone()).or_insert_with(|| taker.name.clone());
        }
    }
    servers
}

impl Pool {
    fn place_locally(&self, takers: &[&Candidate], servers: &mut Servers) {
        for resource in &self.resources {
            let place =
                |taker: &&&Candidate| (self.load(&taker.name, servers), !self.prefers(resource, &taker.name));
            if let Some(taker) = takers.iter().min_by_key(place) {
                servers.entry(resource.clone()).or_insert_with(|| taker.name.clone());
            }
        }
    }

    /// Each round brings a resource home or evens two loads out, so the loop ends.
    fn balance(&self, takers: &[&Candidate], servers: &mut Servers) {
        let settled = || takers.iter().filter(|taker| taker.is_settled).map(|taker| &taker.name);
        while let Some(receiver) = settled().min_by_key(|name| self.load(name, servers)) {
            let is_misplaced = |server: &Name| {
                !self.locals.contains(server)
                    || self.load(server, servers) >= self.load(receiver, servers) + 2
            };
            let misplaced = self.resources.iter().filter_map(|resource| servers.get_key_value(resource));
            let misplaced = misplaced.filter(|(_, server)| is_misplaced(server));
            // Move resources with a non-local server first. Otherwise a local member might give up a resource, only to
            // get one back in a later round.
            let next = misplaced.min_by_key(|(resource, server)| {
                (self.locals.contains(server), !self.prefers(resource, receiver))
            });
            let Some(resource) = next.map(|(resource, _)| resource.clone()) else { return };
            servers.insert(resource, receiver.clone());
        }
    }

    /// How many of this pool's resources `member` has.
    fn load(&self, member: &Name, servers: &Servers) -> usize {
        self.resources.iter().filter(|resource| servers.get(resource) == Some(member)).count()
    }

    /// Breaks ties by position, so that a member that recovers gets back the resource that it had.
    fn prefers(&self, resource: &Resource, member: &Name) -> bool {
        let mut pairs = self.resources.iter().zip(self.locals.iter().cycle());
        pairs.any(|pair| pair == (resource, member))
    }
}
