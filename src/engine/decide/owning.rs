//! The `Owning` stage. The owner changes the routes immediately, reads them back, and corrects any that are wrong
//! (FENCING.md, F-c).

use std::collections::BTreeSet;

use super::assigning::Assigner;
use super::choice::Facts;
use super::choice::place::owner::{FitSince, HandoverPlan};
use super::choice::stuck::turns::StrandedTimers;
use super::inherited::InheritedMoves;
use super::move_times::MoveTimes;
use super::proposal::Proposal;
use super::swaps::Swaps;
use super::swaps::plan::Fix;
use super::swaps::record::{CONTENDED_FROM, EndedCall, Progress, RouteRecord};
use super::swaps::refusals::RefusedTargets;
use super::timing::{
    ADDRESS_WAIT, HANDOVER_RETRY, MOVE_LIMIT, MOVE_READ_LAG, REFUSED_ADDRESS_WAIT, SIGNATURE_LIFETIME,
    STRANDED_LIMIT,
};
use super::{Effect, Engine, Notice, Now, Stage};
use crate::ledger::{Claim, Command, Kind, REQUEST_IDS_KEPT};
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::{CloudError, Explanation, Outcome, ROUTES_MAX, Swap, create_command};
use vipd_model::{Epoch, Name, Observed, Resource, RouteKey, Term, Time, WallMs};

/// The owner's state. It is created afresh for each claim.
#[derive(Debug)]
pub(super) struct Owning {
    epoch: Epoch,
    term: Term,
    since: Time,
    move_times: MoveTimes,
    swaps: Swaps,
    inherited: InheritedMoves,
    assigner: Assigner,
    stranded: StrandedTimers,
    refused: RefusedTargets,
    /// Retry state for the log entry that records the end of the move.
    moved: Proposal,
    /// Retry state for the log entry that records finished EC2 calls.
    outcome: Proposal,
    /// Retry state for the log entry that withdraws a cancelled handover.
    recall: Proposal,
    /// The latest time at which an EC2 call with an unknown outcome could still take effect.
    calm_at: Time,
    /// The earliest time at which the owner may start an automatic handover.
    leave_at: Time,
    /// How many handovers were called off under this claim.
    call_offs: u32,
    fit_since: FitSince,
    request_ids: Vec<String>,
    in_sync: bool,
    has_to_correct: bool,
}

impl Owning {
    pub(super) fn begin(now: Now, claim: &Claim, mut move_times: MoveTimes, engine: &Engine) -> Self {
        move_times.claimed = now.time;
        Self {
            epoch: claim.epoch,
            term: claim.term,
            since: now.time,
            move_times,
            swaps: engine.first_swaps(now.time, claim.kind),
            inherited: InheritedMoves::at_claim(now.time, &engine.ledger.assignment),
            assigner: Assigner::begin(now.time, claim, &engine.ledger, engine.settings.tunable.failback),
            stranded: StrandedTimers::default(),
            refused: RefusedTargets::default(),
            moved: Proposal::new(now.time),
            outcome: Proposal::new(now.time),
            recall: Proposal::new(now.time),
            calm_at: now.time + SIGNATURE_LIFETIME,
            leave_at: now.time,
            call_offs: 0,
            fit_since: FitSince::default(),
            request_ids: Vec::new(),
            in_sync: false,
            has_to_correct: true,
        }
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(super) fn term(&self) -> Term {
        self.term
    }

    /// When the claim was applied.
    pub(super) fn since(&self) -> Time {
        self.since
    }

    pub(super) fn swaps(&self) -> &Swaps {
        &self.swaps
    }

    pub(super) fn swaps_mut(&mut self) -> &mut Swaps {
        &mut self.swaps
    }

    pub(super) fn inherited(&self) -> &InheritedMoves {
        &self.inherited
    }

    pub(super) fn assigner(&self) -> &Assigner {
        &self.assigner
    }

    pub(super) fn assigner_mut(&mut self) -> &mut Assigner {
        &mut self.assigner
    }

    pub(super) fn refused(&self) -> &RefusedTargets {
        &self.refused
    }

    pub(super) fn stranded(&self) -> &StrandedTimers {
        &self.stranded
    }

    pub(super) fn fit_since(&self) -> &FitSince {
        &self.fit_since
    }

    /// Returns true if this member may still have to correct a route. Ignores problems that only an operator can fix: a
    /// table that does not exist, or a missing route while `aws.create_missing` is off.
    pub(super) fn has_to_correct(&self) -> bool {
        self.has_to_correct
    }

    pub(super) fn had_address(&self) -> bool {
        self.move_times.address.is_some()
    }

    pub(super) fn proposal_failed(&mut self, now: Now, command: &Command) {
        if let Command::Intent { epoch, serial, routes } = command
            && *epoch == self.epoch
        {
            self.swaps.on_proposal_failed(*serial, routes);
        }
        for proposal in [&mut self.moved, &mut self.outcome, &mut self.recall] {
            proposal.failed(now.time, command);
        }
        self.assigner.proposal_failed(now.time, command);
    }

    /// Proposes to withdraw a handover of this term from the ledger. `at` is the timestamp that identifies the
    /// handover.
    pub(super) fn recall(&mut self, now: Now, at: WallMs) -> Effect {
        self.recall.propose(now.time, Command::Recall { term: self.term, at })
    }

    /// Delays the next automatic handover after one has been cancelled. The wait for a return starts over.
    pub(super) fn delay_next_handover(&mut self, now: Now) {
        self.call_offs = self.call_offs.saturating_add(1);
        self.fit_since = FitSince::default();
        self.leave_at = now.time + HANDOVER_RETRY.after(self.call_offs);
    }
}

impl Engine {
    /// Plans the first swaps of a new claim. Routes that move with the ownership are swapped immediately if the owner
    /// has changed. The other routes are probably correct already, so they are read first.
    fn first_swaps(&self, now: Time, kind: Kind) -> Swaps {
        let ledger = &self.ledger;
        let mut swaps = Swaps::new(now, self.routes.earlier_move_within(now, MOVE_READ_LAG));
        let has_moved = matches!(kind, Kind::Failover | Kind::Switchover);
        // The claim doubles as the first intent (the log entry that announces swaps), with serial number 0.
        let intended = ledger.unsettled.iter().filter(|(_, serial)| **serial == 0);
        let mut intended: BTreeSet<&RouteKey> = intended.map(|(route, _)| route).collect();
        for route in self.managed_routes() {
            let resource = route.resource();
            let follows_owner =
                !ledger.assignment.servers.contains_key(&resource) || mutant::on(Mutant::SwapRightRoutes);
            let is_unconfirmed = (follows_owner && ledger.is_out_of_sync())
                || ledger.assignment.unconfirmed.contains_key(&resource);
            if has_moved && follows_owner && !route.is_elastic() {
                if intended.remove(&route) {
                    swaps.enqueue(self.swap_to_server(&route));
                }
            } else if is_unconfirmed {
                // No read has confirmed this route since it last moved, so swap it even if all reads fail.
                let record = swaps.record_mut(&route);
                record.needs_swap();
                record.set_urgent(route.is_elastic());
            }
        }
        intended.into_iter().for_each(|route| swaps.record_mut(route).settle());
        swaps
    }

    fn swap_to_server(&self, route: &RouteKey) -> Option<Swap> {
        self.swap_to(route, self.server_of(route))
    }

    pub(super) fn own(&mut self, now: Now, mut o: Box<Owning>, out: &mut Vec<Effect>) -> Stage {
        if o.move_times.address.is_none() && self.has_addresses(now) {
            o.move_times.address = Some(now.time);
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
        self.swap(now, &mut o, out);
        self.record_what_ended(now, &mut o, out);
        Stage::Owning(o)
    }

    /// Updates the owner's timers, and returns the handover to start now, if any.
    fn due_handover(&self, facts: &Facts<'_>, o: &mut Owning) -> Option<HandoverPlan> {
        let now = facts.now;
        let (routes, is_advancing) = (self.route_states(facts, o), o.swaps.is_advancing(now, STRANDED_LIMIT));
        o.stranded.follow(facts, &routes, is_advancing);
        o.fit_since.follow(facts);
        if now < o.leave_at || !self.has_lease(now) {
            return None;
        }
        facts.due_handover(&Self::owner_state(o, routes))
    }

    /// Resets the swap state of each route whose assigned server has changed in the ledger.
    fn follow_assignment(&mut self, now: Time, o: &mut Owning, out: &mut Vec<Effect>) {
        let Some(changed) = o.assigner.follow(now, &self.ledger.assignment, &self.settings.me, out) else {
            return;
        };
        o.swaps.cancel(&changed);
        for route in self.managed_routes().into_iter().filter(|route| changed.contains(&route.resource())) {
            let destination = self.destination(&route, self.server_of(&route));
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
            if needs_call && record.progress() == Some(Progress::NotAccepted) {
                record.set_urgent(true);
            }
        }
        (o.in_sync, o.has_to_correct) = (false, true);
        self.routes.restart_read(now);
    }

    /// Schedules a swap for the routes that the previous owner may have left on a member that fails or departs.
    fn reopen_inherited_moves(&self, facts: &Facts<'_>, o: &mut Owning) {
        // A swap can reset connections, so it waits for the reads wherever the choice would leave the clients alone.
        let should_leave = |resource: &Resource, holder: &Name, server: &Name| {
            let is_kept = self.standings.get(holder).is_some_and(|record| {
                (facts.is_paused() && record.stays_in_pause())
                    || (matches!(resource, Resource::ElasticIp(_)) && facts.keeps_elastic_ips(holder, record))
            });
            !is_kept && self.standings.gives_way(holder, server)
        };
        let doubtful = o.inherited.take_doubtful(facts.now, &self.ledger.assignment, should_leave);
        if doubtful.is_empty() {
            return;
        }
        for route in self.managed_routes().iter().filter(|route| doubtful.contains(&route.resource())) {
            if o.swaps.record_mut(route).reopen(o.since) {
                (o.in_sync, o.has_to_correct) = (false, true);
            }
        }
    }

    /// Retries the swaps that EC2 has not accepted, without waiting for a read. EC2 throttles reads and changes
    /// separately, so a swap may succeed while reads fail. Retrying is safe, because a swap is idempotent.
    /// While reads fail, also repeats contradicted swaps, and takes a misplaced Elastic IP back from a failed member.
    fn repeat_failed_swaps(&self, now: Now, o: &mut Owning, out: &mut Vec<Effect>) {
        if !self.has_lease(now.time)
            || self.needs_first_assignment(&o.assigner)
            || mutant::on(Mutant::RetryWithoutRead)
        {
            return;
        }
        let may_stay = |shown: &Observed| match shown {
            Observed::Active(Some(eni)) => {
                self.member_behind(eni).is_some_and(|at| self.may_keep_elastic_ip(at))
            }
            _ => false,
        };
        o.swaps.reclaim(|route, shown| self.read_error_of(route).is_some() && !may_stay(shown));
        let due = o.swaps.overdue(now.time, |route| self.read_error_of(route).is_some());
        let due = due.filter(|route| !self.is_new_elastic_ip(route, o));
        let swaps = due.filter_map(|route| self.swap_to_server(route));
        let swaps = swaps.filter(|swap| o.swaps.may_propose(swap, now.time)).take(ROUTES_MAX).collect();
        self.propose_swaps(now, o, swaps, out);
    }

    /// Proposes an intent: the log entry that announces `swaps`. It must be committed before the swaps are sent.
    fn propose_swaps(&self, now: Now, o: &mut Owning, swaps: Vec<Swap>, out: &mut Vec<Effect>) {
        if swaps.is_empty() {
            return;
        }
        let serial = self.ledger.claim.as_ref().map_or(0, |c| c.serial) + 1;
        if !mutant::on(Mutant::Intent) {
            let routes = swaps.iter().map(|s| s.route.clone()).collect();
            out.push(Effect::Propose(Command::Intent { epoch: o.epoch, serial, routes }));
        }
        o.swaps.on_proposed(now.time, serial, swaps);
    }

    /// Emits the swaps whose intent has been applied, with a fresh permit and within EC2's rate limit. After a new
    /// claim, swaps are held back until the VIP is on the interface or a timeout expires.
    fn swap(&self, now: Now, o: &mut Owning, out: &mut Vec<Effect>) {
        let is_refused = self.address_problem().is_some() && (!self.serves_some() || self.has_other_vips());
        let patience = if is_refused { REFUSED_ADDRESS_WAIT } else { ADDRESS_WAIT };
        let ready = o.move_times.address.is_some() || now.time.since(o.since) >= patience;
        let Some(permit) = self.permit_for(o.epoch, now.time).filter(|_| ready) else {
            return;
        };
        let sent = o.swaps.send(now.time, &self.ledger.unsettled);
        out.extend(sent.into_iter().map(|swap| Effect::Swap(swap, permit)));
    }

    /// Records progress in the ledger: the end of the move, finished EC2 calls, and any cancelled handover. Also
    /// proposes `Command::Calm` once it is too late for any earlier EC2 call to take effect.
    fn record_what_ended(&self, now: Now, o: &mut Owning, out: &mut Vec<Effect>) {
        let Some(claim) = self.ledger.claim.as_ref().filter(|c| c.epoch == o.epoch) else {
            return;
        };
        self.record_move(now, claim, o, out);
        self.record_calls(now, claim, o, out);
        self.record_reassigned(now, o, out);
        // Withdraw any handover of this term that is still in the ledger. It is stale: either we cancelled it, or its
        // entry was applied too late.
        if let Some(h) = self.ledger.handover.as_ref().filter(|h| h.term == o.term)
            && o.recall.is_due(now.time)
        {
            out.push(o.recall(now, h.at));
        }
        if now.time >= o.calm_at
            && !o.swaps.is_busy()
            && (self.ledger.stray || !self.ledger.unsettled.is_empty())
        {
            o.calm_at = now.time + SIGNATURE_LIFETIME;
            o.swaps.on_calm();
            out.push(Effect::Propose(Command::Calm { epoch: o.epoch }));
        }
    }

    fn record_move(&self, now: Now, claim: &Claim, o: &mut Owning, out: &mut Vec<Effect>) {
        let all_right = o.in_sync && !o.swaps.is_busy() && !o.assigner.is_outdated();
        let has_ended = !claim.done && (all_right || now.time.since(o.since) >= MOVE_LIMIT);
        // If the routes came into sync only after the move was recorded as finished, update the record. The previous
        // owner keeps its address until the ledger shows that all routes are in sync.
        let is_right_late = claim.done && all_right && self.ledger.is_out_of_sync();
        if (has_ended || is_right_late) && o.moved.is_due(now.time) {
            let (phases, total_us) = o.move_times.phases(claim.kind);
            let moved = Command::Moved {
                epoch: o.epoch,
                phases,
                total_us,
                in_sync: o.in_sync,
                request_ids: o.request_ids.clone(),
            };
            out.push(o.moved.propose(now.time, moved));
        }
    }

    /// Records in the ledger which reassignments a read has confirmed. A former server that is shutting down waits for
    /// this record.
    fn record_reassigned(&self, now: Now, o: &mut Owning, out: &mut Vec<Effect>) {
        let unconfirmed = &self.ledger.assignment.unconfirmed;
        let is_read = !unconfirmed.is_empty() && self.routes.observed_from(o.since).is_some();
        let routes = if is_read { self.managed_routes() } else { Vec::new() };
        let is_open = |route: &&RouteKey| o.swaps.record(route).progress().is_some();
        let open: BTreeSet<Resource> = routes.iter().filter(is_open).map(RouteKey::resource).collect();
        let confirmed = unconfirmed.keys().filter(|resource| is_read && !open.contains(resource));
        o.assigner.confirm(now.time, confirmed.take(ROUTES_MAX).cloned().collect(), out);
    }

    /// Marks a route as settled in the ledger once all of its EC2 calls have finished with a known outcome.
    fn record_calls(&self, now: Now, claim: &Claim, o: &mut Owning, out: &mut Vec<Effect>) {
        let settled = o.swaps.settled(&self.ledger.unsettled);
        if settled.is_empty() {
            o.outcome = Proposal::new(now.time);
        } else if !o.swaps.is_busy() && claim.done && o.outcome.is_due(now.time) {
            let outcome = Command::Outcome { epoch: o.epoch, serial: claim.serial, settled };
            out.push(o.outcome.propose(now.time, outcome));
        }
    }

    /// Emits `Notice::MoveEnded` once per claim, even if this member has handed the VIP over in the meantime.
    pub(super) fn report_move_ended(&mut self, out: &mut Vec<Effect>) {
        let mine = self.ledger.claim.as_ref().filter(|c| Some(c.epoch) == self.moving);
        if let Some(claim) = mine.filter(|c| c.done) {
            let recorded = self.ledger.last_move().filter(|m| m.epoch == claim.epoch);
            let phases = recorded.map(|m| m.phases).unwrap_or_default();
            out.push(Effect::Report(Notice::MoveEnded { kind: claim.kind, phases }));
            self.moving = None;
        }
    }

    pub(super) fn on_swapped(&mut self, now: Now, swap: Swap, epoch: Epoch, outcome: Outcome) {
        if matches!(outcome, Outcome::Done { .. } | Outcome::Unknown(_)) {
            self.routes.on_swap_ended(now.time);
        }
        let is_for_server =
            self.destination(&swap.route, self.server_of(&swap.route)).is_none_or(|to| to.eni == swap.eni);
        let is_for_me = self.settings.eni.as_ref() == Some(&swap.eni);
        let target = self.member_behind(&swap.eni).cloned();
        let shown = self.observed().and_then(|observed| observed.routes.get(&swap.route)).cloned();
        let o = match &mut self.stage {
            Stage::Owning(o) => o,
            Stage::HandingOver(h) => &mut h.owning,
            Stage::Idle | Stage::Claiming(_) | Stage::Transferred { .. } => return,
        };
        if o.epoch != epoch || !o.swaps.record(&swap.route).is_in_flight() {
            return;
        }
        let Swap { route, eni, .. } = swap;
        let resource = route.resource();
        o.swaps.on_ended(now.time, &route, EndedCall { eni: eni.clone(), is_for_server, shown }, &outcome);
        o.assigner.review_again();
        match (&outcome, target) {
            (Outcome::Done { .. }, Some(target)) => o.refused.clear(resource.clone(), target),
            (Outcome::Refused(error), Some(target)) => {
                o.refused.on_refused(now.time, resource.clone(), target, error)
            }
            _ => {}
        }
        match outcome {
            Outcome::Done { request_id } => {
                // Cap the number of request ids. The ledger would discard the excess, and a long list might not fit
                // into the log entry.
                let room = REQUEST_IDS_KEPT.saturating_sub(o.request_ids.len());
                o.request_ids.extend(request_id.into_iter().take(room));
                self.permissions.record_allowed(now.time, &resource);
                self.routes.clear_error(&route);
            }
            Outcome::Refused(error) => {
                match &error {
                    _ if error.is_wrong_verb() => {}
                    CloudError::NotFound { code, .. }
                        if is_for_me && code.starts_with("InvalidNetworkInterfaceID") =>
                    {
                        self.ec2_access.interface_gone(now.time, &eni, code);
                    }
                    // Do not record a denial if we tried to associate an Elastic IP with another member. IAM policies
                    // also restrict the target interface, so the cause may be that member's interface and not our own
                    // access.
                    CloudError::Unauthorized { .. } if is_for_me || !route.is_elastic() => {
                        self.permissions.record_denied(now.time, &resource, error.explain());
                    }
                    _ => {}
                }
                self.routes.set_error(route, error.explain());
            }
            Outcome::Fenced(why) => {
                self.routes.set_error(route, Explanation::of_text(why.to_string()));
            }
            Outcome::Unknown(error) => {
                o.calm_at = now.time + SIGNATURE_LIFETIME;
                self.routes.set_error(route, error.explain());
            }
        }
        if o.swaps.under_way().next().is_none() {
            if o.move_times.routed.is_none() {
                o.move_times.routed = Some(now.time);
            }
            // Read the routes back now. A read that started before the swap finished may not show its result.
            self.routes.read_again(now.time);
        }
    }

    /// Returns instructions for the operator to fix a route that vipd cannot correct.
    fn how_to_correct(&self, route: &RouteKey) -> Explanation {
        let (server, destination) = (self.server_of(route), self.destination(route, self.server_of(route)));
        let RouteKey::Overlay { table, vip } = route else {
            return match self
                .observed()
                .zip(destination)
                .and_then(|(observed, to)| observed.foreign_ip_on(&to))
            {
                Some(foreign) => Explanation::new(
                    format!("it would displace {foreign} on {server}"),
                    "assign another secondary address there",
                ),
                None => Explanation::new(
                    "the Elastic IP does not exist in this region and account",
                    "correct vip.elastic_ips",
                ),
            };
        };
        let eni = destination.as_ref().map_or("ENI", |to| to.eni.as_str());
        let command = create_command(table.as_str(), &vip.to_string(), eni);
        let advertiser = self.observed().and_then(|observed| observed.advertised.get(route));
        let why = advertiser.map_or(String::new(), |by| {
            format!(": the VIP is only advertised there, by {by}, and EC2 does not replace such a route")
        });
        let remedy = format!("create it with {command}, or set aws.create_missing = true");
        Explanation::new(format!("the route is missing{why}"), remedy)
    }

    /// Compares the result of a read with the desired routes, and proposes swaps for the routes that differ. `asked` is
    /// when the read started.
    pub(super) fn correct_routes(
        &mut self,
        now: Now,
        asked: Time,
        o: &mut Owning,
        fixes: Vec<(RouteKey, Fix)>,
        all_right: bool,
        out: &mut Vec<Effect>,
    ) {
        let needs_swap = |(route, fix): &&(RouteKey, Fix)| match fix {
            Fix::Swap(_) | Fix::Undecided => true,
            Fix::None => {
                o.swaps.record(route).outdates_read(asked) || o.swaps.distrusts_read_of(route, now.time)
            }
            Fix::Missing => false,
        };
        let open: BTreeSet<&RouteKey> = fixes.iter().filter(needs_swap).map(|(route, _)| route).collect();
        o.swaps.keep_open(&open);
        o.has_to_correct = o.swaps.is_busy() || !open.is_empty();
        o.in_sync = all_right && !o.has_to_correct;
        if o.in_sync && o.move_times.verified.is_none() {
            o.move_times.verified = Some(now.time);
        }
        // Do not repair routes without a lease. Another member may own the VIP by now, and the routes should then lead
        // to it.
        let may_repair = self.has_lease(now.time) || mutant::on(Mutant::RepairWithoutLease);
        o.assigner.review_again();
        let mut swaps = Vec::new();
        for (route, fix) in fixes {
            if route.is_elastic()
                && matches!(fix, Fix::Swap(_))
                && !o.swaps.record(&route).outdates_read(asked)
            {
                let shown = self.observed().and_then(|observed| observed.routes.get(&route));
                o.swaps.record_mut(&route).on_misplaced(shown.cloned());
            }
            match fix {
                Fix::None if o.swaps.distrusts_read_of(&route, now.time) => {}
                Fix::None if o.swaps.record(&route).is_urgent() => {}
                Fix::None => {
                    self.routes.clear_error(&route);
                    o.swaps.record_mut(&route).on_read_right();
                    if !o.refused.is_empty() {
                        o.refused.clear(route.resource(), self.server_of(&route).clone());
                    }
                }
                Fix::Missing => {
                    let explanation = self.how_to_correct(&route);
                    let words = explanation.to_string();
                    if self.routes.set_error(route.clone(), explanation) {
                        out.push(Effect::Report(Notice::RouteMissing { route, words }));
                    }
                }
                // The assignment follows the Elastic IP instead.
                Fix::Swap(_) if self.substitute_server(&route, o).is_some() => {}
                Fix::Swap(swap) if may_repair && !o.swaps.record(&route).outdates_read(asked) => {
                    o.swaps.record_mut(&route).on_read_wrong(asked);
                    if self.may_be_associated(now.time, &swap, o.swaps.record(&route)) {
                        continue;
                    }
                    if o.swaps.may_propose(&swap, now.time) {
                        swaps.push(swap);
                    }
                    if o.swaps.record_mut(&route).count_change(now.time) {
                        out.push(Effect::Report(Notice::Contended { route, times: CONTENDED_FROM }));
                    }
                }
                Fix::Swap(_) | Fix::Undecided => {}
            }
        }
        self.routes.set_contended(o.swaps.contended(now.time));
        self.repair(now, o, swaps, out);
    }

    /// Returns true if `swap` should be skipped because EC2 has recently accepted the same association. The read may
    /// just be stale, and AWS may bill each repeated association. However, returns false if the read shows the Elastic
    /// IP on neither its old target nor a serving member. In that case a delayed call has overwritten our association,
    /// so we must repeat it.
    fn may_be_associated(&self, now: Time, swap: &Swap, record: &RouteRecord) -> bool {
        let shown = self.observed().and_then(|observed| observed.routes.get(&swap.route));
        swap.route.is_elastic()
            && record.has_just_pointed_at(&swap.eni, now)
            && (record.was_before(shown) || self.is_served_at(shown) || mutant::on(Mutant::LateAssociation))
            && !mutant::on(Mutant::AssociateAgain)
    }

    /// Returns true if an Elastic IP is associated with a serving member. `shown` is the association that was read from
    /// EC2.
    pub(super) fn is_served_at(&self, shown: Option<&Observed>) -> bool {
        let Some(Observed::Active(Some(eni))) = shown else { return false };
        let facts = self.facts();
        let member = self.member_behind(eni).and_then(|name| facts.members.get(name));
        member.is_some_and(|member| member.acknowledges && member.serves(None).is_up())
    }

    /// Proposes swaps for the routes that a read found to be wrong. If a route had been correct before, its swap counts
    /// as a repair.
    fn repair(&mut self, now: Now, o: &mut Owning, mut swaps: Vec<Swap>, out: &mut Vec<Effect>) {
        // Limit the swaps so that the intent fits into one log entry. The next read picks up the remaining routes.
        swaps.truncate(ROUTES_MAX);
        for swap in swaps.iter().filter(|s| o.swaps.record(&s.route).was_right()) {
            self.routes.count_repair();
            out.push(Effect::Report(Notice::Repair { swap: swap.clone() }));
        }
        self.propose_swaps(now, o, swaps, out);
    }
}
