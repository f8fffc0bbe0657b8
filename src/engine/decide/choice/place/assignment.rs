//! Decides which member serves each resource (a route table or an Elastic IP). [`assign`] is a pure function.
//!
//! A resource's *server* is the member that it is assigned to. The *local* members of a route table are those in its
//! zone. For an Elastic IP, the routing mode decides: with zonal routing all members are local, and with single routing
//! only the owner is local.
//!
//! 1. A resource stays with its server except in three cases: the server yields to a better member
//!    ([`Standing::gives_way_to`]), AWS will take the server's host down sooner than the host of a suitable
//!    replacement, or EC2 refuses to point the resource at the server.
//! 2. A resource without a server goes to one of its *takers*, which are the members that rank best for it. The
//!    criteria are, in order: the mildest [`Obstacle`], the best [`Standing`], the smallest [`Difference`] from the
//!    present server, the best [`NoticeUrgency`], and no recent failure. Among the takers, local members are preferred, and then the member with the least load.
//! 3. A [`Pool`] is rebalanced if moving its resources costs nothing, or if an operator wants it. Rebalancing moves
//!    resources to local takers that are *settled*, meaning that they have served for long enough. A resource moves if
//!    its server is not local, or if its server has at least two more of the pool's resources than the taker. It does not
//!    move if its clients would lose anything.
//!
//! `servers.rs` forms the pools, and accounts for the cost of moving each kind of resource.

use std::collections::BTreeMap;

use crate::decide::choice::evidence::drawbacks::{Difference, Drawbacks};
use crate::decide::choice::evidence::service::Service;
use crate::decide::choice::evidence::standing::Standing;
use vipd_model::{Name, NoticeUrgency, Resource};

pub type Servers = BTreeMap<Resource, Name>;

/// The facts about a member that affect the assignment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PossibleServer {
    pub name: Name,
    pub standing: Standing,
    pub drawbacks: Drawbacks,
    pub outlook: NoticeUrgency,
    /// Whether the member has been serving for long enough to receive resources through rebalancing.
    pub is_settled: bool,
    /// True if the member has failed recently. Cleared once `is_settled` becomes true again.
    pub has_just_failed: bool,
    /// True if both its vipd and its HAProxy have been silent within `policy.min_hold_s`.
    pub has_stalled: bool,
    /// If true, the member keeps its resources even if another member has a better `standing`.
    pub is_pinned: bool,
}

/// A member's rank for one resource. Fields are compared in order, and lower is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ServerRank {
    obstacle: Obstacle,
    standing: Standing,
    difference: Difference,
    outlook: NoticeUrgency,
    has_just_failed: bool,
}

impl PossibleServer {
    /// Returns `LastResort` if this member has no HAProxy. The penalty is needed because ranks compare `obstacle`
    /// before `standing`. Without it, a member with no HAProxy would outrank a working member whose obstacle is
    /// `LastResort`.
    fn own_obstacle(&self) -> Obstacle {
        if self.standing == Standing::Takes(Service::Absent) { Obstacle::LastResort } else { Obstacle::None }
    }

    /// Compares this member with `server`, which has the clients.
    fn difference_from(&self, server: &Self) -> Difference {
        let difference = self.drawbacks.compared_with(&server.drawbacks);
        // A harmless difference decides where clients go that have to leave. It must not keep a table from returning.
        let counts = self.name != server.name && (difference.is_loss() || !server.standing.takes());
        if counts { difference } else { Difference::None }
    }

    /// Returns true if this member should hand its clients to another member because AWS is going to take this host
    /// down. `other` is the other member's rank. If the other member has failed recently, the move waits until that
    /// member is stable again (`is_settled`). It also waits for a drawback to end. The wait is skipped if this host will go down within minutes.
    fn leaves_before(&self, other: ServerRank) -> bool {
        let is_no_worse = other.obstacle == Obstacle::None
            && other.standing <= self.standing.max(Standing::Takes(Service::Unknown));
        let may_move =
            !(other.has_just_failed || other.difference.is_loss()) || self.outlook == NoticeUrgency::Imminent;
        other.outlook < self.outlook && is_no_worse && may_move
    }
}

/// An objection to assigning a resource to a member. Variants are ordered from mildest to most severe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Obstacle {
    None,
    /// The member is chosen only as a last resort.
    LastResort,
    /// EC2 has refused to point the resource at this member, so other members are tried first.
    Refused,
    /// The resource must not be moved to this member. A member that already serves the resource may keep it.
    Barred,
}

/// A group of resources that share the same local members, such as the route tables of one zone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pool {
    pub resources: Vec<Resource>,
    pub locals: Vec<Name>,
    /// Whether to rebalance the pool, which may move resources away from working servers (rule 3 in the module docs).
    pub is_balanced: bool,
}

/// The members among which resources are assigned.
pub struct Candidates<'a> {
    pub members: &'a [PossibleServer],
    pub obstacle: &'a dyn Fn(&Resource, &Name) -> Obstacle,
    pub owner: &'a Name,
    /// The current assignment. A resource that is missing here has no server yet.
    pub before: &'a Servers,
}

/// Computes the next assignment.
pub fn assign(pools: &[Pool], field: &Candidates<'_>) -> Servers {
    let before = field.before;
    let resources = || pools.iter().flat_map(|pool| &pool.resources);
    let known = resources().filter_map(|resource| before.get_key_value(resource));
    let kept = known.filter(|(resource, server)| field.keeps(resource, server));
    let mut servers: Servers = kept.map(|(resource, server)| (resource.clone(), server.clone())).collect();
    // Assign resources to local members first. The second pass distributes the remaining resources by each member's
    // total load, so it needs the results of this pass.
    for pool in pools {
        let mut shares = PoolState::new(pool, field, &servers);
        shares.place();
        if pool.is_balanced {
            shares.balance(field);
        }
        let placed = pool.resources.iter().zip(shares.servers);
        servers.extend(placed.filter_map(|(resource, server)| Some((resource.clone(), server?))));
    }
    let mut loads = count(servers.values());
    for resource in resources() {
        // The remaining resources go to non-local members. A new resource stays with the owner if the owner is among
        // the best-ranked members.
        let is_new = !before.contains_key(resource);
        let place = |taker: &&PossibleServer| {
            (!(is_new && taker.name == *field.owner), !taker.is_settled, loads.get(&taker.name).copied())
        };
        if !servers.contains_key(resource)
            && let Some(taker) = field.takers(resource).into_iter().min_by_key(place)
        {
            servers.insert(resource.clone(), taker.name.clone());
            *loads.entry(taker.name.clone()).or_default() += 1;
        }
    }
    servers
}

impl<'a> Candidates<'a> {
    /// Like `able`, but skips members that would have to give `resource` up immediately because their host is going
    /// down.
    fn ranked(&self, resource: &Resource) -> impl Iterator<Item = (ServerRank, &'a PossibleServer)> {
        self.able(resource).filter(move |(_, member)| !self.has_successor(resource, member))
    }

    fn has_successor(&self, resource: &Resource, member: &PossibleServer) -> bool {
        member.outlook.is_leaving() && self.able(resource).any(|(other, _)| member.leaves_before(other))
    }

    /// The members that can serve `resource`, each with its rank.
    fn able(&self, resource: &Resource) -> impl Iterator<Item = (ServerRank, &'a PossibleServer)> {
        let server = self.server_of(resource);
        let rank = move |member: &PossibleServer| {
            let difference = server.map_or(Difference::None, |server| member.difference_from(server));
            ServerRank {
                obstacle: (self.obstacle)(resource, &member.name).max(member.own_obstacle()),
                standing: member.standing.lowered_by(difference),
                difference,
                outlook: member.outlook,
                has_just_failed: member.has_just_failed,
            }
        };
        let able = self.members.iter().filter(|member| member.standing.takes());
        able.map(move |member| (rank(member), member)).filter(|(rank, _)| rank.obstacle != Obstacle::Barred)
    }

    fn server_of(&self, resource: &Resource) -> Option<&'a PossibleServer> {
        let name = self.before.get(resource)?;
        self.members.iter().find(|member| member.name == *name)
    }

    fn takers(&self, resource: &Resource) -> Vec<&'a PossibleServer> {
        let best = self.ranked(resource).map(|(rank, _)| rank).min();
        self.ranked(resource).filter(|(rank, _)| Some(*rank) == best).map(|(_, member)| member).collect()
    }

    fn keeps(&self, resource: &Resource, server: &Name) -> bool {
        let Some(member) = self.members.iter().find(|member| member.name == *server) else { return false };
        let Some(best) = self.ranked(resource).map(|(rank, _)| rank).min() else {
            return true;
        };
        let is_refused =
            (self.obstacle)(resource, server) == Obstacle::Refused && best.obstacle < Obstacle::Refused;
        let gives_way = !member.is_pinned && member.standing.gives_way_to(best.standing);
        !(is_refused || gives_way || self.has_successor(resource, member))
    }
}

fn count<'a>(servers: impl Iterator<Item = &'a Name>) -> BTreeMap<Name, usize> {
    let mut loads = BTreeMap::new();
    servers.for_each(|server| *loads.entry(server.clone()).or_default() += 1);
    loads
}

/// The working state for assigning one pool. `servers` and `takers` are indexed like `pool.resources`, and `takers` has
/// only local members. `loads` counts each member's resources in this pool.
struct PoolState<'a> {
    pool: &'a Pool,
    servers: Vec<Option<Name>>,
    takers: Vec<Vec<&'a PossibleServer>>,
    loads: BTreeMap<Name, usize>,
}

impl<'a> PoolState<'a> {
    fn new(pool: &'a Pool, field: &Candidates<'a>, servers: &Servers) -> Self {
        let servers: Vec<Option<Name>> =
            pool.resources.iter().map(|resource| servers.get(resource).cloned()).collect();
        let is_local = |taker: &&PossibleServer| pool.locals.contains(&taker.name);
        let takers = pool
            .resources
            .iter()
            .map(|resource| field.takers(resource).into_iter().filter(is_local).collect());
        Self { pool, loads: count(servers.iter().flatten()), servers, takers: takers.collect() }
    }

    /// Assigns each unassigned resource to the least loaded member in its `takers` list.
    fn place(&mut self) {
        for position in 0..self.servers.len() {
            let place =
                |taker: &&PossibleServer| (self.load(&taker.name), !self.prefers(position, &taker.name));
            if self.servers.get(position) == Some(&None)
                && let Some(taker) =
                    self.takers.get(position).into_iter().flatten().copied().min_by_key(place)
            {
                self.give(position, &taker.name);
            }
        }
    }

    /// Rebalances the pool (rule 3 in the module docs). The loop terminates, because each move either brings a resource
    /// to a local member or narrows the gap between two members' loads.
    fn balance(&mut self, field: &Candidates<'_>) {
        for (resource, takers) in self.pool.resources.iter().zip(&mut self.takers) {
            let server = field.server_of(resource);
            takers.retain(|taker| !server.is_some_and(|server| taker.difference_from(server).is_loss()));
        }
        while let Some((position, receiver)) = self.next_move() {
            self.give(position, receiver);
        }
    }

    fn next_move(&self) -> Option<(usize, &'a Name)> {
        let mut moves = Vec::new();
        for (position, (server, takers)) in self.servers.iter().zip(&self.takers).enumerate() {
            let Some(server) = server else { continue };
            let is_local = self.pool.locals.contains(server);
            for receiver in takers.iter().copied().filter(|taker| taker.is_settled).map(|taker| &taker.name) {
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
