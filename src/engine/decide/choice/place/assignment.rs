//! Assigns each resource (a route table or an Elastic IP) to a member, its *server*. [`assign`] is a pure function. It asks
//! [`choose`] about each resource, and adds only the balancing of the load.
//!
//! The *local* members of a route table are those in its zone. For an Elastic IP, the routing mode decides: with zonal
//! routing all members are local, and with single routing only the owner is.
//!
//! 1. A resource stays with its server unless [`choose`] moves it.
//! 2. Among equal members, it goes to a local one, and then to the one with the least load.
//! 3. It returns to a local member if its server is not local, or has at least two more of the pool's resources.

use std::collections::BTreeMap;
use std::time::Duration;

use super::choose::{Decision, Obstacle, Offer, Source, choose};
use super::possible_server::PossibleServer;
use crate::decide::choice::evidence::members::Departure;
use vipd_model::{Name, Resource};

pub(crate) type Servers = BTreeMap<Resource, Name>;

/// A group of resources that share the same local members, such as the route tables of one zone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Pool {
    pub resources: Vec<Resource>,
    pub locals: Vec<Name>,
    pub returns: Returns,
}

/// When the resources of a pool leave a working server for a local member.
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
    pub members: &'a [PossibleServer],
    pub obstacle: &'a dyn Fn(&Resource, &Name) -> Obstacle,
    /// See [`Offer::regain_wait`].
    pub regain_wait: &'a dyn Fn(&Resource, &Name) -> Option<Duration>,
    pub owner: &'a Name,
    /// The current assignment. A resource that is missing here has no server yet.
    pub before: &'a Servers,
}

pub(crate) struct Assigned<'a> {
    pub servers: Servers,
    /// Why each resource that keeps its server does so.
    pub kept: Vec<(&'a Resource, Decision<'a>)>,
}

/// Computes the next assignment.
pub(crate) fn assign<'a>(pools: &'a [Pool], candidates: &Candidates<'a>) -> Assigned<'a> {
    let resources = || pools.iter().flat_map(|pool| &pool.resources);
    let served = resources().filter(|resource| candidates.server_of(resource).is_some());
    let mut kept: Vec<_> = served.map(|resource| (resource, candidates.choose(resource, |_| ()))).collect();
    kept.retain(|(_, decision)| decision.moves_to().is_none());
    let before = kept.iter().filter_map(|(resource, _)| candidates.before.get_key_value(*resource));
    let mut servers: Servers = before.map(|(resource, server)| (resource.clone(), server.clone())).collect();
    // Local members come first, because the remaining resources are spread by each member's total load.
    for pool in pools {
        let mut state = PoolState::new(pool, candidates, &servers);
        state.place(candidates);
        state.balance();
        let placed = pool.resources.iter().zip(state.servers);
        servers.extend(placed.filter_map(|(resource, server)| Some((resource.clone(), server?))));
    }
    let mut loads = count(servers.values());
    for resource in resources() {
        // A new resource already leads to the owner, so it stays there if no member is better.
        let is_new = !candidates.before.contains_key(resource);
        let tie = |name: &Name| {
            let is_with_owner = is_new && name == candidates.owner;
            (!is_with_owner, !candidates.is_settled(name), loads.get(name).copied())
        };
        if !servers.contains_key(resource)
            && let Some(to) = candidates.choose(resource, tie).moves_to()
        {
            servers.insert(resource.clone(), to.clone());
            *loads.entry(to.clone()).or_default() += 1;
        }
    }
    kept.retain(|(resource, _)| servers.get(*resource) == candidates.before.get(*resource));
    Assigned { servers, kept }
}

impl<'a> Candidates<'a> {
    fn choose<T: Ord>(&self, resource: &Resource, tie: impl Fn(&Name) -> T) -> Decision<'a> {
        let server = self.server_of(resource);
        let offers = self.others(resource).map(|member| Offer {
            regain_wait: (self.regain_wait)(resource, &member.name),
            ..self.with_obstacle(resource, member.offer_to(server))
        });
        choose(&self.source(resource), &offers.collect::<Vec<_>>(), tie)
    }

    /// The local members to which `resource` could return now.
    fn homes(&self, resource: &Resource, pool: &Pool) -> Vec<&'a Name> {
        let source = match pool.returns {
            Returns::Never => return Vec::new(),
            Returns::WhenFit => self.source(resource),
            Returns::Forced => self.source(resource).leaving(Departure::Forced),
        };
        let server = self.server_of(resource);
        let locals = self.others(resource).filter(|member| pool.locals.contains(&member.name));
        let offers = locals.filter_map(|member| member.return_offer_to(server));
        let offers = offers.map(|offer| self.with_obstacle(resource, offer));
        offers.filter_map(|offer| choose(&source, &[offer], |_| ()).moves_to()).collect()
    }

    fn source(&self, resource: &Resource) -> Source {
        let server = self.server_of(resource);
        let source = PossibleServer::source(server);
        let obstacle = server.map_or(Obstacle::None, |server| (self.obstacle)(resource, &server.name));
        Source { obstacle: obstacle.max(source.obstacle), ..source }
    }

    fn with_obstacle(&self, resource: &Resource, offer: Offer<'a>) -> Offer<'a> {
        Offer { obstacle: offer.obstacle.max((self.obstacle)(resource, offer.name)), ..offer }
    }

    fn server_of(&self, resource: &Resource) -> Option<&'a PossibleServer> {
        let name = self.before.get(resource)?;
        self.members.iter().find(|member| member.name == *name)
    }

    /// All members except the server of `resource`.
    fn others(&self, resource: &Resource) -> impl Iterator<Item = &'a PossibleServer> + use<'a> {
        let server = self.before.get(resource);
        self.members.iter().filter(move |member| Some(&member.name) != server)
    }

    fn is_settled(&self, name: &Name) -> bool {
        self.members
            .iter()
            .any(|member| member.name == *name && member.return_wait.is_some_and(|wait| wait.is_zero()))
    }
}

fn count<'a>(servers: impl Iterator<Item = &'a Name>) -> BTreeMap<Name, usize> {
    let mut loads = BTreeMap::new();
    servers.for_each(|server| *loads.entry(server.clone()).or_default() += 1);
    loads
}

/// The working state for assigning one pool. `servers` and `homes` are indexed like `pool.resources`. `loads` counts each
/// member's resources in this pool.
struct PoolState<'a> {
    pool: &'a Pool,
    servers: Vec<Option<Name>>,
    homes: Vec<Vec<&'a Name>>,
    loads: BTreeMap<Name, usize>,
}

impl<'a> PoolState<'a> {
    /// `kept` has the resources that stay with their servers. Only those can return to another member.
    fn new(pool: &'a Pool, candidates: &Candidates<'a>, kept: &Servers) -> Self {
        let servers: Vec<_> = pool.resources.iter().map(|resource| kept.get(resource).cloned()).collect();
        let homes = |resource| {
            if kept.contains_key(resource) { candidates.homes(resource, pool) } else { Vec::new() }
        };
        Self {
            pool,
            homes: pool.resources.iter().map(homes).collect(),
            loads: count(servers.iter().flatten()),
            servers,
        }
    }

    /// Assigns each resource without a server, if a local member is among the best.
    fn place(&mut self, candidates: &Candidates<'a>) {
        for (position, resource) in self.pool.resources.iter().enumerate() {
            let is_local = |name: &Name| self.pool.locals.contains(name);
            let tie = |name: &Name| (!is_local(name), self.load(name), !self.prefers(position, name));
            if self.servers.get(position) == Some(&None)
                && let Some(to) = candidates.choose(resource, tie).moves_to().filter(|to| is_local(to))
            {
                self.give(position, to);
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
        for (position, (server, homes)) in self.servers.iter().zip(&self.homes).enumerate() {
            let Some(server) = server else { continue };
            let is_local = self.pool.locals.contains(server);
            for &receiver in homes {
                if !is_local || self.load(server) > self.load(receiver) + 1 {
                    // Prefer to move resources whose server is in another zone. Otherwise a local member could lose a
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
        if let Some(from) = self.servers.get_mut(position).and_then(|server| server.replace(to.clone())) {
            self.loads.entry(from).and_modify(|load| *load -= 1);
        }
        *self.loads.entry(to.clone()).or_default() += 1;
    }

    fn load(&self, member: &Name) -> usize {
        self.loads.get(member).copied().unwrap_or_default()
    }

    /// Returns true if `member` is the default server of the resource at `position`. The defaults are distributed
    /// round-robin among the local members. Ties go to the default server, so a member that recovers gets its old
    /// resource back.
    fn prefers(&self, position: usize, member: &Name) -> bool {
        let locals = &self.pool.locals;
        position.checked_rem(locals.len()).and_then(|index| locals.get(index)) == Some(member)
    }
}
