//! The `OwningStage` stage. The owner changes the routes immediately, reads them back, and corrects any that are wrong
//! (FENCING.md, F-c).

mod calls;
mod corrections;
mod records;

use std::collections::BTreeSet;

use super::assigning::RouteAssigner;
use super::move_times::MoveTimestamps;
use super::proposal::ProposalRetryTimer;
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::place::owner::{HandoverPlan, VipFailbackTimers};
use crate::decide::choice::stuck::turns::StrandedRouteTimers;
use crate::decide::ec2::inherited::InheritedRouteMoves;
use crate::decide::swaps::RouteSwapTracker;
use crate::decide::swaps::record::SwapProgress;
use crate::decide::swaps::refusals::RefusedSwapTargets;
use crate::decide::timing::{HANDOVER_RETRY, MOVE_READ_LAG, SIGNATURE_LIFETIME, STRANDED_LIMIT};
use crate::decide::{Effect, Engine, OwnershipStage, StepTime};
use crate::ledger::{Claim, LedgerCommand, MoveKind};
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::RouteSwap;
use vipd_model::{Epoch, Name, RouteKey, RouteResource, Term, Time, WallMs};

/// The owner's state. It is created afresh for each claim.
#[derive(Debug)]
pub(crate) struct OwningStage {
    epoch: Epoch,
    term: Term,
    since: Time,
    move_times: MoveTimestamps,
    swaps: RouteSwapTracker,
    inherited: InheritedRouteMoves,
    assigner: RouteAssigner,
    stranded_timers: StrandedRouteTimers,
    refused_targets: RefusedSwapTargets,
    /// Retry state for the log entry that records the end of the move.
    moved_proposal: ProposalRetryTimer,
    /// Retry state for the log entry that records finished EC2 calls.
    outcome_proposal: ProposalRetryTimer,
    /// Retry state for the log entry that withdraws a cancelled handover.
    recall_proposal: ProposalRetryTimer,
    /// The latest time at which an EC2 call with an unknown outcome could still take effect.
    unknown_calls_expire_at: Time,
    /// The earliest time at which the owner may start an automatic handover.
    handover_not_before: Time,
    /// How many handovers were called off under this claim.
    cancelled_handovers: u32,
    return_timers: VipFailbackTimers,
    request_ids: Vec<String>,
    in_sync: bool,
    has_to_correct: bool,
}

impl OwningStage {
    pub(crate) fn begin(
        now: StepTime,
        claim: &Claim,
        mut move_times: MoveTimestamps,
        engine: &Engine,
    ) -> Self {
        move_times.claimed_at = now.time;
        Self {
            epoch: claim.epoch,
            term: claim.term,
            since: now.time,
            move_times,
            swaps: engine.first_swaps(now.time, claim.kind),
            inherited: InheritedRouteMoves::at_claim(now.time, &engine.ledger.assignment),
            assigner: RouteAssigner::begin(
                now.time,
                claim,
                &engine.ledger,
                engine.settings.reloadable.failback,
            ),
            stranded_timers: StrandedRouteTimers::default(),
            refused_targets: RefusedSwapTargets::default(),
            moved_proposal: ProposalRetryTimer::new(now.time),
            outcome_proposal: ProposalRetryTimer::new(now.time),
            recall_proposal: ProposalRetryTimer::new(now.time),
            unknown_calls_expire_at: now.time + SIGNATURE_LIFETIME,
            handover_not_before: now.time,
            cancelled_handovers: 0,
            return_timers: VipFailbackTimers::default(),
            request_ids: Vec::new(),
            in_sync: false,
            has_to_correct: true,
        }
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(crate) fn term(&self) -> Term {
        self.term
    }

    /// When the claim was applied.
    pub(crate) fn since(&self) -> Time {
        self.since
    }

    pub(crate) fn swaps(&self) -> &RouteSwapTracker {
        &self.swaps
    }

    pub(crate) fn swaps_mut(&mut self) -> &mut RouteSwapTracker {
        &mut self.swaps
    }

    pub(crate) fn inherited(&self) -> &InheritedRouteMoves {
        &self.inherited
    }

    pub(crate) fn assigner(&self) -> &RouteAssigner {
        &self.assigner
    }

    pub(crate) fn assigner_mut(&mut self) -> &mut RouteAssigner {
        &mut self.assigner
    }

    pub(crate) fn refused_targets(&self) -> &RefusedSwapTargets {
        &self.refused_targets
    }

    pub(crate) fn stranded_timers(&self) -> &StrandedRouteTimers {
        &self.stranded_timers
    }

    pub(crate) fn return_timers(&self) -> &VipFailbackTimers {
        &self.return_timers
    }

    /// Returns true if this member may still have to correct a route. Ignores problems that only an operator can fix: a
    /// table that does not exist, or a missing route while `aws.create_missing` is off.
    pub(crate) fn has_to_correct(&self) -> bool {
        self.has_to_correct
    }

    pub(crate) fn had_address(&self) -> bool {
        self.move_times.address_added_at.is_some()
    }

    pub(crate) fn proposal_failed(&mut self, now: StepTime, command: &LedgerCommand) {
        if let LedgerCommand::Intent { epoch, serial, routes } = command
            && *epoch == self.epoch
        {
            self.swaps.on_proposal_failed(*serial, routes);
        }
        for proposal in [&mut self.moved_proposal, &mut self.outcome_proposal, &mut self.recall_proposal] {
            proposal.on_failed(now.time, command);
        }
        self.assigner.proposal_failed(now.time, command);
    }

    /// Proposes to withdraw a handover of this term from the ledger. `at` is the timestamp that identifies the
    /// handover.
    pub(crate) fn recall_handover(&mut self, now: StepTime, at: WallMs) -> Effect {
        self.recall_proposal.propose(now.time, LedgerCommand::Recall { term: self.term, at })
    }

    /// Delays the next automatic handover after one has been cancelled. The wait for a return starts over.
    pub(crate) fn delay_next_handover(&mut self, now: StepTime) {
        self.cancelled_handovers = self.cancelled_handovers.saturating_add(1);
        self.return_timers = VipFailbackTimers::default();
        self.handover_not_before = now.time + HANDOVER_RETRY.delay_after(self.cancelled_handovers);
    }
}

impl Engine {
    /// Plans the first swaps of a new claim. Routes that move with the ownership are swapped immediately if the owner
    /// has changed. The other routes are probably correct already, so they are read first.
    fn first_swaps(&self, now: Time, kind: MoveKind) -> RouteSwapTracker {
        let ledger = &self.ledger;
        let mut swaps = RouteSwapTracker::new(now, self.routes.earlier_move_within(now, MOVE_READ_LAG));
        let has_moved = matches!(kind, MoveKind::Failover | MoveKind::Switchover);
        // The claim doubles as the first intent (the log entry that announces swaps), with serial number 0.
        let intended = ledger.unsettled.iter().filter(|(_, serial)| **serial == 0);
        let mut intended: BTreeSet<&RouteKey> = intended.map(|(route, _)| route).collect();
        for route in self.managed_routes() {
            let resource = route.resource();
            let follows_owner =
                !ledger.assignment.assignees.contains_key(&resource) || mutant::on(Mutant::SwapRightRoutes);
            // The cluster's first Elastic IPs may be serving somewhere, so they wait for a read unless an owner was lost.
            let is_new = route.is_elastic() && ledger.assignment.is_unused() && kind != MoveKind::Failover;
            let is_unconfirmed = (follows_owner && ledger.is_out_of_sync() && !is_new)
                || ledger.assignment.unconfirmed.contains_key(&resource);
            if has_moved && follows_owner && !route.is_elastic() {
                if intended.remove(&route) {
                    swaps.enqueue(self.swap_to_assignee(&route));
                }
            } else if is_unconfirmed {
                // No read has confirmed this route since it last moved, so swap it even if all reads fail.
                let record = swaps.record_mut(&route);
                record.require_swap();
                record.set_urgent(route.is_elastic());
            }
        }
        intended.into_iter().for_each(|route| swaps.record_mut(route).settle());
        swaps
    }

    fn swap_to_assignee(&self, route: &RouteKey) -> Option<RouteSwap> {
        self.swap_to(route, self.assignee_of(route))
    }

    pub(crate) fn continue_owning(
        &mut self,
        now: StepTime,
        mut o: Box<OwningStage>,
        out: &mut Vec<Effect>,
    ) -> OwnershipStage {
        if o.move_times.address_added_at.is_none() && self.has_addresses(now) {
            o.move_times.address_added_at = Some(now.time);
        }
        o.swaps.follow_ledger(&self.ledger.unsettled);
        self.follow_assignment(now.time, &mut o, out);
        // Decide on a handover before sending any swaps. A handover closes the gate immediately, which would block the
        // swaps sent in the same step.
        let facts = self.facts();
        if let Some(plan) = self.due_handover(&facts, &mut o) {
            return self.begin_handover(now, o, plan, out);
        }
        self.review_assignment(now, &facts, &mut o, out);
        self.reopen_inherited_moves(&facts, &mut o);
        self.repeat_failed_swaps(now, &mut o, out);
        self.send_swaps(now, &mut o, out);
        self.record_progress(now, &mut o, out);
        OwnershipStage::Owning(o)
    }

    /// Updates the owner's timers, and returns the handover to start now, if any.
    fn due_handover(&self, facts: &PlacementFacts<'_>, o: &mut OwningStage) -> Option<HandoverPlan> {
        let now = facts.now;
        let routes = self.route_states(facts, o);
        let is_advancing = o.swaps.is_advancing(now, STRANDED_LIMIT);
        o.stranded_timers.update(facts, &routes, is_advancing);
        o.return_timers.update(facts);
        if now < o.handover_not_before || !self.has_lease(now) {
            return None;
        }
        facts.due_handover(&Self::owner_observations(o, routes))
    }

    /// Resets the swap state of each route whose assigned assignee has changed in the ledger.
    fn follow_assignment(&mut self, now: Time, o: &mut OwningStage, out: &mut Vec<Effect>) {
        let Some(changed) = o.assigner.follow(now, &self.ledger.assignment, &self.settings.me, out) else {
            return;
        };
        o.swaps.cancel(&changed);
        for route in self.managed_routes().into_iter().filter(|route| changed.contains(&route.resource())) {
            let destination = self.destination(&route, self.assignee_of(&route));
            o.swaps.record_mut(&route).on_reassigned(now, destination.as_ref().map(|to| &to.eni));
            // If the route may already be correct, wait for a read before swapping it. This also applies if its table
            // was added after the last read.
            let observed = self.routes.observed_from(o.since).zip(destination);
            let may_be_right = observed.is_some_and(|(observed, to)| {
                let is_unread = !route.is_elastic() && !observed.routes.contains_key(&route);
                is_unread || observed.leads_to(&route, &to)
            });
            let is_doubtful = o.swaps.distrusts_read_of(&route, now);
            let record = o.swaps.record_mut(&route);
            let needs_call = !may_be_right || is_doubtful || record.is_in_flight();
            if needs_call && record.progress() == Some(SwapProgress::NotAccepted) {
                record.set_urgent(true);
            }
        }
        o.in_sync = false;
        o.has_to_correct = true;
        self.routes.restart_read(now);
    }

    /// Schedules a swap for the routes that the previous owner may have left on a member that fails or departs.
    fn reopen_inherited_moves(&self, facts: &PlacementFacts<'_>, o: &mut OwningStage) {
        let doubtful =
            o.inherited.take_doubtful(facts.now, &self.ledger.assignment, |resource, holder, assignee| {
                self.should_leave_holder(facts, resource, holder, assignee)
            });
        if doubtful.is_empty() {
            return;
        }
        for route in self.managed_routes().iter().filter(|route| doubtful.contains(&route.resource())) {
            if o.swaps.record_mut(route).reopen(o.since) {
                o.in_sync = false;
                o.has_to_correct = true;
            }
        }
    }

    /// A swap can reset connections, so it waits for the reads wherever the choice would leave the clients alone.
    fn should_leave_holder(
        &self,
        facts: &PlacementFacts<'_>,
        resource: &RouteResource,
        holder: &Name,
        assignee: &Name,
    ) -> bool {
        let is_kept = self.standings.get(holder).is_some_and(|record| {
            (facts.is_paused() && record.stays_in_pause())
                || (matches!(resource, RouteResource::ElasticIp(_))
                    && facts.keeps_elastic_ips(holder, record))
        });
        !is_kept && self.standings.should_yield(holder, assignee)
    }
}
