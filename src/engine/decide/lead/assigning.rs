//! The owner keeps the ledger's assignment up to date (`choice/place/assignees.rs`). It also switches between single and zonal
//! routing once all members are configured for the new mode. Routes change only after an assignment is committed, never
//! while it is only proposed.

use std::collections::{BTreeMap, BTreeSet};

use super::owning::OwningStage;
use super::proposal::ProposalRetryTimer;
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::evidence::standing::{MemberStanding, MemberStandings};
use crate::decide::choice::place::assignees::{
    AssignableResources, PossibleAssignees, ResourceAssignmentFacts,
};
use crate::decide::choice::place::assignment::{PoolFailbackPolicy, ResourceAssignees, ResourcePool};
use crate::decide::choice::place::next_assignees::NextAssignees;
use crate::decide::choice::place::reasons::StayingClients;
use crate::decide::swaps::record::SwapProgress;
use crate::decide::timing::{ASSIGNMENT_REVIEW_INTERVAL, FIRST_ASSIGNMENT_WAIT, OWNER_WAIT};
use crate::decide::{Effect, Engine, LogNotice, MoveRationale, StepTime};
use crate::ledger::{
    Assignment, Claim, Ledger, LedgerCommand, MoveKind, SwitchoverCause, SwitchoverReason, ZonalLayout,
};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Epoch, Name, ObservedRoute, RouteKey, RouteResource, RouteTableId, RoutingMode, Time, cut};

/// The maximum length of the text that explains a reassignment. It is limited because a single log entry has to hold
/// all route tables, plus up to one explanation per member.
const REASON_MAX: usize = 200;

/// The state that the owner needs to keep the assignment up to date. Each claim gets a new `RouteAssigner`.
#[derive(Debug)]
pub(crate) struct RouteAssigner {
    epoch: Epoch,
    /// When the claim was applied.
    since: Time,
    is_first: bool,
    /// Why the Elastic IPs have to leave working assignees. Set from the request until EC2 accepts the new associations.
    rebalance_reason: Option<String>,
    /// The version and the assignees of the last adopted assignment. The owner points the routes at these assignees.
    adopted_assignment: (u64, ResourceAssignees),
    /// The time of the last review of the assignment, and the state of the members at that time.
    last_review: Option<(Time, PossibleAssignees)>,
    /// Whether the last review found the ledger's assignment outdated.
    is_outdated: bool,
    /// The resources that the last review left in place, although they have a motive to move.
    staying_clients: Vec<StayingClients>,
    /// The moves of the proposals since the last adopted assignment, by resource and target.
    proposed_moves: BTreeMap<(RouteResource, Name), MoveRationale>,
    assign_proposal: ProposalRetryTimer,
    confirm_proposal: ProposalRetryTimer,
}

impl RouteAssigner {
    /// Creates the state for a new claim. With single routing, the Elastic IPs follow the new owner if an operator
    /// requested the move, or if the move is a failback that the policy requires. A move that only has to take the clients
    /// off the previous owner leaves the Elastic IPs of a third member alone.
    pub(crate) fn begin(now: Time, claim: &Claim, ledger: &Ledger, fails_back: bool) -> Self {
        let assignment = &ledger.assignment;
        let moved = ledger.last_move().filter(|moved| moved.epoch == claim.epoch);
        let is_ordered = match moved.and_then(|moved| moved.cause()) {
            Some(SwitchoverCause::Operator) => true,
            Some(SwitchoverCause::Drain | SwitchoverCause::Membership | SwitchoverCause::Return) => {
                claim.previous.as_ref().is_some_and(|previous| assignment.has_member(previous))
            }
            Some(SwitchoverCause::Failback) => fails_back,
            Some(_) | None => false,
        };
        Self {
            epoch: claim.epoch,
            since: now,
            is_first: claim.kind == MoveKind::First,
            rebalance_reason: if is_ordered && !assignment.is_zonal {
                moved.map(|moved| moved.reason.clone())
            } else {
                None
            },
            adopted_assignment: (assignment.version, assignment.assignees.clone()),
            last_review: None,
            is_outdated: false,
            staying_clients: Vec::new(),
            proposed_moves: BTreeMap::new(),
            assign_proposal: ProposalRetryTimer::new(now),
            confirm_proposal: ProposalRetryTimer::new(now),
        }
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    pub(crate) fn staying_clients(&self) -> &[StayingClients] {
        &self.staying_clients
    }

    pub(crate) fn request_rebalance(&mut self) {
        self.rebalance_reason = Some(SwitchoverReason::by_operator().text);
        self.last_review = None;
    }

    /// Forces the assignment to be recomputed. Called when a swap or a read completes, because the result may change
    /// the assignment.
    pub(crate) fn review_again(&mut self) {
        self.last_review = None;
    }

    pub(crate) fn proposal_failed(&mut self, now: Time, command: &LedgerCommand) {
        for proposal in [&mut self.assign_proposal, &mut self.confirm_proposal] {
            proposal.on_failed(now, command);
        }
    }

    /// Adopts the ledger's assignment. Returns the resources whose assignee has changed, or `None` if the assignment's
    /// version is unchanged.
    pub(crate) fn follow(
        &mut self,
        now: Time,
        newer: &Assignment,
        me: &Name,
        out: &mut Vec<Effect>,
    ) -> Option<BTreeSet<RouteResource>> {
        if newer.version == self.adopted_assignment.0 {
            return None;
        }
        let (version, before) =
            std::mem::replace(&mut self.adopted_assignment, (newer.version, newer.assignees.clone()));
        (self.last_review, self.assign_proposal, self.confirm_proposal) =
            (None, ProposalRetryTimer::new(now), ProposalRetryTimer::new(now));
        let is_in_history = newer.history.back().is_some_and(|entry| entry.version > version);
        let mut moves: BTreeMap<(&Name, &Name), Vec<RouteResource>> = BTreeMap::new();
        for AssigneeChange { resource, from, to } in changes(&before, &newer.assignees, me) {
            moves.entry((from, to)).or_default().push(resource.clone());
        }
        let proposed = std::mem::take(&mut self.proposed_moves);
        let changed = moves.values().flatten().cloned().collect();
        for ((from, to), resources) in moves {
            let why =
                merge(resources.iter().filter_map(|resource| proposed.get(&(resource.clone(), to.clone()))));
            let from = from.clone();
            let to = to.clone();
            out.push(Effect::Notify(LogNotice::Reassigned { from, to, resources, why, is_in_history }));
        }
        Some(changed)
    }

    /// Proposes a `Confirm` log entry, which records that EC2 shows each of `resources` pointing at its assigned
    /// member.
    pub(crate) fn confirm(&mut self, now: Time, resources: Vec<RouteResource>, out: &mut Vec<Effect>) {
        if resources.is_empty() {
            self.confirm_proposal = ProposalRetryTimer::new(now);
        } else if self.confirm_proposal.is_due(now) {
            out.push(
                self.confirm_proposal
                    .propose(now, LedgerCommand::Confirm { version: self.adopted_assignment.0, resources }),
            );
        }
    }
}

/// A resource that goes from one member to another.
struct AssigneeChange<'a> {
    resource: &'a RouteResource,
    from: &'a Name,
    to: &'a Name,
}

/// Compares two assignments. A resource that is not assigned follows the owner.
fn changes<'a>(
    before: &'a ResourceAssignees,
    after: &'a ResourceAssignees,
    owner: &'a Name,
) -> impl Iterator<Item = AssigneeChange<'a>> {
    let resources: BTreeSet<&RouteResource> = before.keys().chain(after.keys()).collect();
    resources
        .into_iter()
        .map(move |resource| AssigneeChange {
            resource,
            from: before.get(resource).unwrap_or(owner),
            to: after.get(resource).unwrap_or(owner),
        })
        .filter(|change| change.from != change.to)
}

/// Joins the rationales of several resources, without repeating a sentence.
fn merge<'a>(rationales: impl Iterator<Item = &'a MoveRationale>) -> MoveRationale {
    let mut reasons = BTreeSet::new();
    let mut passed_over = BTreeSet::new();
    for rationale in rationales {
        reasons.insert(rationale.reason.as_str());
        passed_over.extend(rationale.passed_over.iter().cloned());
    }
    let reasons: Vec<&str> = reasons.into_iter().collect();
    MoveRationale { reason: reasons.join("; "), passed_over: passed_over.into_iter().collect() }
}

/// The assignment that the ledger should have.
pub(crate) struct AssignmentReview {
    routing: RoutingMode,
    zones: BTreeMap<RouteTableId, Name>,
    pub(crate) next: NextAssignees,
}

impl Engine {
    /// Proposes a new assignment if the ledger's is outdated.
    pub(crate) fn review_assignment(
        &self,
        now: StepTime,
        facts: &PlacementFacts<'_>,
        owning: &mut OwningStage,
        out: &mut Vec<Effect>,
    ) {
        if !self.has_lease(now.time) {
            return;
        }
        let assigner = owning.assigner_mut();
        if !self.wants_assignment() && self.ledger.assignment.is_unused() {
            return;
        }
        let members = facts.possible_assignees(&self.standings);
        let is_reviewed = assigner
            .last_review
            .as_ref()
            .is_some_and(|(at, seen)| *seen == members && now.time.since(*at) < ASSIGNMENT_REVIEW_INTERVAL);
        let must_propose_again = assigner.is_outdated && assigner.assign_proposal.is_due(now.time);
        if is_reviewed && !must_propose_again {
            return;
        }
        let mut review = self.compute_assignment(facts, &self.standings, owning, &members);
        let is_moving = (owning.swaps().unconfirmed()).any(|(route, record)| {
            route.is_elastic() && record.progress() == Some(SwapProgress::NotAccepted)
        });
        let assigner = owning.assigner_mut();
        let current = &self.ledger.assignment;
        assigner.last_review = Some((now.time, members));
        assigner.is_outdated = (review.routing, &review.zones, &review.next.assignees)
            != (self.routing(), &current.zones, &current.assignees);
        assigner.staying_clients = std::mem::take(&mut review.next.staying);
        if !assigner.is_outdated && !is_moving {
            assigner.rebalance_reason = None;
        }
        if assigner.is_outdated && assigner.assign_proposal.is_due(now.time) {
            out.push(self.propose_assignment(now, assigner, &review));
        }
    }

    /// Computes the next assignment. `facts` and `standings` may describe the cluster as an operator's order would leave it.
    pub(crate) fn compute_assignment(
        &self,
        facts: &PlacementFacts<'_>,
        standings: &MemberStandings,
        owning: &OwningStage,
        members: &PossibleAssignees,
    ) -> AssignmentReview {
        let routing = self.next_routing(facts, owning.assigner());
        let zones = if routing == RoutingMode::Zonal { self.table_zones() } else { BTreeMap::new() };
        let mut next =
            facts.next_assignees(routing, standings, members, &self.resources(routing, &zones, owning));
        let adopted = if routing == RoutingMode::Zonal {
            self.adopted_elastic_ips(owning)
        } else {
            ResourceAssignees::new()
        };
        for (address, assignee) in adopted {
            let from = self.ledger.assignee_of(&address).unwrap_or(&self.settings.me);
            let reason = format!("somebody has moved an Elastic IP from {from} to another serving member");
            next.moves.insert(address.clone(), MoveRationale::without_choice(reason));
            next.assignees.insert(address, assignee);
        }
        AssignmentReview { routing, zones, next }
    }

    /// The log entry has one reason for each member that loses resources. The journal gets the rest once the entry is applied.
    fn propose_assignment(
        &self,
        now: StepTime,
        assigner: &mut RouteAssigner,
        review: &AssignmentReview,
    ) -> Effect {
        let AssignmentReview { routing, zones, next } = review;
        let current = &self.ledger.assignment;
        let mut losses: BTreeMap<&Name, Vec<MoveRationale>> = BTreeMap::new();
        for AssigneeChange { resource, from, to } in
            changes(&current.assignees, &next.assignees, &self.settings.me)
        {
            let dropped = || MoveRationale::without_choice(self.describe_change(resource, *routing));
            let why = next.moves.get(resource).cloned().unwrap_or_else(dropped);
            assigner.proposed_moves.insert((resource.clone(), to.clone()), why.clone());
            losses.entry(from).or_default().push(why);
        }
        let reason = |all: &[MoveRationale]| cut(&merge(all.iter()).reason, REASON_MAX);
        let command = LedgerCommand::Assign {
            epoch: assigner.epoch,
            version: current.version,
            at: now.wall,
            reasons: losses.iter().map(|(from, all)| ((*from).clone(), reason(all))).collect(),
            layout: (*routing == RoutingMode::Zonal).then(|| ZonalLayout::new(zones, &next.assignees)),
            elastic_ips: if *routing == RoutingMode::Single {
                next.assignees.clone()
            } else {
                ResourceAssignees::new()
            },
        };
        assigner.assign_proposal.propose(now.time, command)
    }

    /// The reason for a resource that leaves the assignment, or has a new zone.
    fn describe_change(&self, resource: &RouteResource, routing: RoutingMode) -> String {
        match resource {
            _ if routing != self.routing() => format!("vip.routing has changed to {}", routing.into_str()),
            RouteResource::Table(_) => "the route tables or their zones have changed".to_owned(),
            RouteResource::ElasticIp(_) => "the Elastic IP has left vip.elastic_ips".to_owned(),
        }
    }

    /// Returns the routing mode for the next assignment. The mode changes only when all reachable members, except
    /// witnesses, are configured for the new mode. Otherwise each new leader could switch modes while an operator is
    /// still editing the members' configuration files.
    fn next_routing(&self, facts: &PlacementFacts<'_>, assigner: &RouteAssigner) -> RoutingMode {
        let wanted = self.settings.reloadable.routing;
        // Before switching to zonal routing, wait until all members are serving and the routes have been read, but no
        // longer than `OWNER_WAIT`. Otherwise the first assignment could leave out a member, or rewrite a route that is
        // already correct.
        let do_all_serve = self
            .standings
            .iter()
            .all(|(_, record)| matches!(record.standing, MemberStanding::SERVING | MemberStanding::Leaving));
        let is_informed = do_all_serve && self.routes.observed_from(assigner.since).is_some();
        let may_begin =
            (is_informed || self.now.since(assigner.since) >= OWNER_WAIT) && self.has_finished_zone_read();
        let is_ready = wanted == RoutingMode::Single || may_begin;
        if is_ready && !facts.is_paused() && self.peers_with_other_routing().next().is_none() {
            wanted
        } else {
            self.routing()
        }
    }

    /// Returns the resources to assign: the route tables that belong to a zone, and the Elastic IPs that pass
    /// `can_assign`.
    fn resources(
        &self,
        routing: RoutingMode,
        zones: &BTreeMap<RouteTableId, Name>,
        owning: &OwningStage,
    ) -> AssignableResources {
        let mut states = BTreeMap::new();
        let current = &self.ledger.assignment;
        for route in self.managed_routes() {
            let (is_assigned, has_new_zone) = match &route {
                RouteKey::Overlay { table, .. } => {
                    (zones.contains_key(table), zones.get(table) != current.zones.get(table))
                }
                RouteKey::Elastic { .. } => (self.can_assign(&route, routing, owning), false),
            };
            if is_assigned {
                states.entry(route.resource()).or_insert_with_key(|resource| {
                    let change = if has_new_zone {
                        Some(self.describe_change(resource, routing))
                    } else {
                        (!current.assignees.contains_key(resource))
                            .then(|| "no member has been assigned yet".to_owned())
                    };
                    ResourceAssignmentFacts { change, ..self.resource_state(&route, owning) }
                });
            }
        }
        let zones = zones
            .values()
            .collect::<BTreeSet<_>>()
            .into_iter()
            .map(|zone| self.zone_pool(zone, zones))
            .collect();
        AssignableResources { states, zones, move_order: owning.assigner().rebalance_reason.clone() }
    }

    fn zone_pool(&self, zone: &Name, zones: &BTreeMap<RouteTableId, Name>) -> ResourcePool {
        ResourcePool {
            resources: zones
                .iter()
                .filter(|(_, of)| *of == zone)
                .map(|(table, _)| RouteResource::Table(table.clone()))
                .collect(),
            local_members: self
                .standings
                .iter()
                .map(|(name, _)| name)
                .filter(|name| self.is_in_zone(name, zone))
                .cloned()
                .collect(),
            return_policy: PoolFailbackPolicy::WhenFit,
        }
    }

    fn resource_state(&self, route: &RouteKey, owning: &OwningStage) -> ResourceAssignmentFacts {
        let assignment = &self.ledger.assignment;
        let resource = route.resource();
        let shown = self.observed().and_then(|observed| match observed.routes.get(route) {
            Some(ObservedRoute::Active(Some(eni))) => self.member_behind(eni),
            Some(_) | None => None,
        });
        // An unassigned Elastic IP is initially assigned to the member that it is associated with. If a call to move it
        // to the owner is already under way, it is assigned to the owner instead.
        let first = if owning.swaps().record(route).has_moved() { Some(&self.settings.me) } else { shown };
        // Treat a read from before our claim as stale, because it may not reflect the previous owner's last route
        // change.
        let is_current = self.routes.observed_from(owning.since()).is_some() || self.read_error().is_some();
        let former = assignment.unconfirmed.get(&resource);
        let shown_former = shown.filter(|name| former.is_some_and(|former| former.contains(*name)));
        let assignee = match assignment.assignees.get(&resource) {
            None if route.is_elastic() => first,
            assigned => assigned,
        };
        let blocked =
            assignee.filter(|assignee| self.is_read(route, owning) && self.is_undeliverable(route, assignee));
        let is_waiting = owning.swaps().is_waiting_for_ec2(&resource) || blocked.is_some();
        // A distrusted read may show the former assignee although the route has left it. A move that is cancelled for such a
        // read needs a call too, and the next read would cancel that one.
        let is_trusted =
            !owning.swaps().distrusts_read_of(route, self.now) || mutant::on(Mutant::CancelOnTrustedRead);
        let is_open = is_current && is_trusted && is_waiting && owning.assigner().rebalance_reason.is_none();
        let members = self.standings.iter().map(|(name, _)| name);
        // Ignore EC2's refusal of a member if the Elastic IP is still associated with that member. Leaving the address
        // in place needs no API call, so the refusal is no reason to move it.
        let mut refused = owning.refused_targets().of(self.now, &resource);
        if route.is_elastic() && !owning.swaps().record(route).is_accepted() {
            refused.retain(|name| Some(name) != shown);
        }
        ResourceAssignmentFacts {
            assignee: assignee.cloned(),
            former_assignee: if is_open { shown_former.cloned() } else { None },
            refused_targets: refused.into_iter().chain(blocked.cloned()).collect(),
            barred_targets: members
                .filter(|name| route.is_elastic() && !self.can_receive(route, name))
                .cloned()
                .collect(),
            is_undeliverable: blocked.is_some(),
            change: None,
        }
    }

    /// Returns true if the Elastic IP `route` can be assigned under `routing`. Its first assignment waits for a read
    /// that shows where it is associated. A new cluster that is configured for zonal routing also waits until that mode
    /// is active, because redistributing the Elastic IPs later would reset connections.
    fn can_assign(&self, route: &RouteKey, routing: RoutingMode, owning: &OwningStage) -> bool {
        let is_early = routing == RoutingMode::Single && self.needs_first_assignment(owning.assigner());
        let is_known = self.ledger.assignment.assignees.contains_key(&route.resource());
        is_known || (self.is_read(route, owning) && !is_early)
    }

    fn is_read(&self, route: &RouteKey, owning: &OwningStage) -> bool {
        self.routes.observed_from(owning.since()).is_some_and(|observed| observed.error_of(route).is_none())
    }

    /// Returns true if `route` is an Elastic IP that is about to be assigned for the first time. The owner does not
    /// change the address's association until it is assigned.
    pub(crate) fn is_new_elastic_ip(&self, route: &RouteKey, owning: &OwningStage) -> bool {
        let has_taker = self.routing() == RoutingMode::Single
            || self
                .standings
                .iter()
                .any(|(name, record)| record.standing.is_assignable() && self.can_receive(route, name));
        route.is_elastic()
            && !self.ledger.assignment.assignees.contains_key(&route.resource())
            && self.is_read(route, owning)
            && has_taker
    }

    /// Returns true if the owner of a new cluster should delay route changes until the first assignment is made.
    pub(crate) fn needs_first_assignment(&self, assigner: &RouteAssigner) -> bool {
        let is_expected = assigner.is_first && self.settings.reloadable.routing != self.routing();
        is_expected && self.now.since(assigner.since) < FIRST_ASSIGNMENT_WAIT
    }

    pub(crate) fn wants_assignment(&self) -> bool {
        self.settings.reloadable.routing == RoutingMode::Zonal || !self.settings.elastic_ips.is_empty()
    }

    /// The reachable members whose `vip.routing` differs from the local one. Witnesses do not count.
    fn peers_with_other_routing(&self) -> impl Iterator<Item = &Name> {
        let differs = |routing: Option<RoutingMode>| routing != Some(self.settings.reloadable.routing);
        let peers = self.peers.iter().filter(move |(_, peer)| peer.is_reachable && differs(peer.routing));
        peers.map(|(name, _)| name).filter(|name| !self.is_witness(name))
    }
}

/// Read access for `status` and the driver.
impl Engine {
    /// Whether routes are assigned to this member.
    pub fn is_assignee(&self) -> bool {
        let is_ours = |resource| self.ledger.assignee_of(&resource) == Some(&self.settings.me);
        let mut tables = self.tables_with_repeats().cloned().map(RouteResource::Table);
        let mut elastic_ips = self.elastic_ips().iter().cloned().map(RouteResource::ElasticIp);
        (!self.settings.vips.is_empty() && tables.any(is_ours)) || elastic_ips.any(is_ours)
    }
}
