//! The owner. It changes the routes at once, reads them back, and corrects them (FENCING.md, F-c).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::assigning::Assigner;
use super::failback::FailbackTimer;
use super::plan::{Budget, Contention, Fix, RewriteBackoff};
use super::proposal::Proposal;
use super::timing::{
    ADDRESS_WAIT, HANDOVER_RETRY, MOVE_LIMIT, MOVE_READ_LAG, READ_LAG, READ_WAIT, REFUSED_ADDRESS_WAIT,
    SIGNATURE_LIFETIME,
};
use super::turns::StrandedTimers;
use super::unconfirmed::{Progress, Unconfirmed};
use super::{Effect, Engine, Notice, Now, Stage};
use crate::ledger::{Claim, Command, Kind, Phases, REQUEST_IDS_KEPT};
use crate::model::route::{CloudError, Outcome, ROUTES_MAX, Swap, create_command};
use crate::model::{EniId, Epoch, Resource, RouteKey, Term, Time, WallMs};
use crate::mutant::{self, Mutant};

/// The state of an owner under one claim.
#[derive(Debug)]
pub(super) struct Owning {
    epoch: Epoch,
    term: Term,
    since: Time,
    /// Whether the move before this one is so recent that reads may still show the routes from before it.
    follows_recent_move: bool,
    marks: Marks,
    /// Swaps that a committed intent covers, and that were not tried yet.
    to_swap: Vec<Swap>,
    in_flight: BTreeSet<RouteKey>,
    /// When the newest attempt on each route ended. A read that began before proves nothing about that route.
    ended: BTreeMap<RouteKey, Time>,
    /// The newest call on each route that has or may have taken effect.
    written: BTreeMap<RouteKey, Written>,
    /// For each reassigned route, when we last pointed it at its previous server.
    reassigned_after_write: BTreeMap<RouteKey, Time>,
    /// Reassigned routes for which no intent has been proposed yet. They do not wait for other swaps to end.
    urgent: BTreeSet<RouteKey>,
    assigner: Assigner,
    unconfirmed: Unconfirmed,
    stranded: StrandedTimers,
    /// When EC2 last accepted a swap while others waited for the budget.
    advanced_at: Option<Time>,
    proposed: Option<Proposed>,
    /// When the newest intent was proposed.
    proposed_at: Time,
    /// Routes whose calls have all ended with a known outcome, if the ledger does not show it yet.
    settled: BTreeSet<RouteKey>,
    /// Routes with a call that ended without an answer. It may take effect until `Command::Calm`, so a later call on
    /// the same route does not settle it.
    unknown: BTreeSet<RouteKey>,
    /// Proposes to record that the move has ended.
    moved: Proposal,
    /// Proposes to record that calls have ended.
    outcome: Proposal,
    /// Proposes to recall a handover that was called off.
    recall: Proposal,
    /// When the last call without a known outcome can no longer take effect.
    calm_at: Time,
    /// The earliest time at which the owner starts a handover by itself.
    leave_at: Time,
    /// How many handovers were called off under this claim.
    call_offs: u32,
    backoff: RewriteBackoff,
    budget: Budget,
    request_ids: Vec<String>,
    in_sync: bool,
    has_to_correct: bool,
    /// Routes that were right in some read under this claim. A later correction counts as a repair.
    was_in_sync: BTreeSet<RouteKey>,
    failback: FailbackTimer,
    contention: Contention,
}

#[derive(Debug)]
struct Written {
    at: Time,
    eni: EniId,
    was_accepted: bool,
}

/// An intent that was proposed and is not applied yet.
#[derive(Debug)]
struct Proposed {
    serial: u64,
    swaps: Vec<Swap>,
}

impl Proposed {
    fn routes(&self) -> impl Iterator<Item = &RouteKey> {
        self.swaps.iter().map(|s| &s.route)
    }
}

/// When each phase of a move ended.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Marks {
    /// When the previous leader was last heard.
    lost: Option<Time>,
    /// When this member began to campaign.
    campaign: Option<Time>,
    /// When it was elected.
    led: Time,
    claimed: Time,
    address: Option<Time>,
    routed: Option<Time>,
    verified: Option<Time>,
}

impl Marks {
    pub(super) fn begin(lost: Option<Time>, campaign: Option<Time>, led: Time) -> Self {
        // A campaign that began before the previous leader was last heard, or after this election, belongs to
        // another election.
        let campaign = campaign.filter(|c| lost.is_none_or(|l| *c >= l) && *c <= led);
        Self { lost, campaign, led, ..Self::default() }
    }

    /// The length of each phase, counted from the end of the one before it, and the sum. A switchover has no detection.
    fn phases(&self, kind: Kind) -> (Phases, u64) {
        let us = |from: Time, to: Time| u64::try_from(to.since(from).as_micros()).unwrap_or(u64::MAX);
        let lost = self.lost.unwrap_or(self.led);
        let planned = kind == Kind::Switchover;
        let campaign = if planned { lost } else { self.campaign.unwrap_or(self.led) };
        let address = self.address.unwrap_or(self.claimed).max(self.claimed);
        let routed = self.routed.map(|r| r.max(address));
        let phases = Phases {
            detect: (!planned && self.lost.is_some()).then(|| us(lost, campaign)),
            elect: Some(us(campaign, self.led)),
            claim: Some(us(self.led, self.claimed)),
            address: self.address.map(|_| us(self.claimed, address)),
            route: routed.map(|r| us(address, r)),
            verify: self.verified.map(|v| us(routed.unwrap_or(address), v)),
        };
        let Phases { detect, elect, claim, address, route, verify } = phases;
        (phases, [detect, elect, claim, address, route, verify].into_iter().flatten().sum())
    }
}

impl Owning {
    pub(super) fn begin(now: Now, claim: &Claim, marks: Marks, engine: &Engine) -> Self {
        let mut owning = Self {
            epoch: claim.epoch,
            term: claim.term,
            since: now.time,
            follows_recent_move: engine.past_owners.earlier_move_within(now.time, MOVE_READ_LAG),
            marks: Marks { claimed: now.time, ..marks },
            to_swap: Vec::new(),
            in_flight: BTreeSet::new(),
            ended: BTreeMap::new(),
            written: BTreeMap::new(),
            reassigned_after_write: BTreeMap::new(),
            urgent: BTreeSet::new(),
            assigner: Assigner::begin(now.time, claim.epoch, claim.kind, &engine.ledger.assignment),
            unconfirmed: Unconfirmed::default(),
            stranded: StrandedTimers::default(),
            advanced_at: None,
            proposed: None,
            proposed_at: now.time,
            settled: BTreeSet::new(),
            unknown: BTreeSet::new(),
            moved: Proposal::new(now.time),
            outcome: Proposal::new(now.time),
            recall: Proposal::new(now.time),
            calm_at: now.time + SIGNATURE_LIFETIME,
            leave_at: now.time,
            call_offs: 0,
            backoff: RewriteBackoff::default(),
            budget: Budget::full(now.time),
            request_ids: Vec::new(),
            in_sync: false,
            has_to_correct: true,
            was_in_sync: BTreeSet::new(),
            failback: FailbackTimer::default(),
            contention: Contention::default(),
        };
        owning.plan_first_swaps(claim.kind, engine);
        owning
    }

    /// Routes that followed another owner are swapped at once, without a read. The others are probably right already,
    /// and a read decides.
    fn plan_first_swaps(&mut self, kind: Kind, engine: &Engine) {
        let ledger = &engine.ledger;
        let has_moved = matches!(kind, Kind::Failover | Kind::Switchover);
        // The claim itself is the first intent. Its serial is 0.
        self.settled.extend(
            ledger.unsettled.iter().filter(|(_, serial)| **serial == 0).map(|(route, _)| route.clone()),
        );
        for route in engine.managed_routes() {
            let resource = route.resource();
            let follows_owner =
                !ledger.assignment.servers.contains_key(&resource) || mutant::on(Mutant::SwapRightRoutes);
            let is_unconfirmed = (follows_owner && ledger.is_out_of_sync())
                || ledger.assignment.unconfirmed.contains_key(&resource);
            if has_moved && follows_owner && !route.is_elastic() {
                if self.settled.remove(&route) {
                    self.to_swap.extend(engine.swap_to_server(&route));
                }
            } else if is_unconfirmed {
                // Nobody has seen the route right since it moved, so it is swapped even if no read succeeds.
                if route.is_elastic() {
                    self.urgent.insert(route.clone());
                }
                self.unconfirmed.on_not_accepted(route);
            }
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

    pub(super) fn assigner(&self) -> &Assigner {
        &self.assigner
    }

    pub(super) fn unconfirmed(&self) -> &Unconfirmed {
        &self.unconfirmed
    }

    pub(super) fn stranded(&self) -> &StrandedTimers {
        &self.stranded
    }

    pub(super) fn failback_timer(&self) -> &FailbackTimer {
        &self.failback
    }

    pub(super) fn failback_timer_mut(&mut self) -> &mut FailbackTimer {
        &mut self.failback
    }

    /// Whether an intent for `route` may be proposed now.
    fn may_propose(&self, route: &RouteKey) -> bool {
        let is_under_way = || self.routes_under_way().any(|other| other == route);
        let may_overtake = self.urgent.contains(route) || (!route.is_elastic() && self.is_only_associating());
        !self.is_busy() || (may_overtake && self.proposed.is_none() && !is_under_way())
    }

    pub(super) fn is_associating(&self) -> bool {
        self.in_flight.iter().any(RouteKey::is_elastic)
    }

    /// An association may take seconds, and the overlay routes do not wait for it.
    fn is_only_associating(&self) -> bool {
        self.is_associating() && self.routes_under_way().all(RouteKey::is_elastic)
    }

    /// The last call on `route`, if reads may not show it yet.
    fn recent_write(&self, route: &RouteKey, now: Time) -> Option<&Written> {
        self.written.get(route).filter(|written| now.since(written.at) < READ_LAG)
    }

    /// Whether EC2 has recently accepted the same association, so that the read that calls for `swap` may just be
    /// stale. We do not repeat the call then, because AWS may bill each association.
    fn may_be_associated(&self, swap: &Swap, now: Time) -> bool {
        let is_same = |written: &Written| written.was_accepted && written.eni == swap.eni;
        swap.route.is_elastic()
            && self.recent_write(&swap.route, now).is_some_and(is_same)
            && !mutant::on(Mutant::AssociateAgain)
    }

    /// The routes whose swap is in flight, or is about to be.
    pub(super) fn routes_under_way(&self) -> impl Iterator<Item = &RouteKey> {
        self.in_flight.iter().chain(self.to_swap.iter().map(|swap| &swap.route))
    }

    /// Whether swaps wait for EC2's budget, and EC2 has accepted one within `recently`.
    pub(super) fn is_advancing(&self, now: Time, recently: Duration) -> bool {
        !self.to_swap.is_empty() && self.advanced_at.is_some_and(|at| now.since(at) < recently)
    }

    /// Whether a read that began at `asked` says nothing about `route`, because a swap of it had not ended by then.
    fn is_outdated(&self, route: &RouteKey, asked: Time) -> bool {
        self.in_flight.contains(route) || self.ended.get(route).is_some_and(|ended| asked < *ended)
    }

    /// Whether a read that shows `route` right may be from before the last move. If EC2 has accepted no swap of ours,
    /// such a read is no proof. The former server would give up its address while the route still leads to it.
    fn distrusts_read_of(&self, route: &RouteKey, now: Time) -> bool {
        let may_be_old = (self.follows_recent_move && now.since(self.since) < READ_LAG)
            || self.reassigned_after_write.get(route).is_some_and(|written| now.since(*written) < READ_LAG);
        may_be_old
            && self.unconfirmed.get(route) == Some(Progress::NotAccepted)
            && !mutant::on(Mutant::DistrustOldRead)
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.to_swap.is_empty() || !self.in_flight.is_empty() || self.proposed.is_some()
    }

    /// Whether a route may be wrong that this member can correct. Only an operator can correct a table that does not
    /// exist, or a missing route without `aws.create_missing`.
    pub(super) fn has_to_correct(&self) -> bool {
        self.has_to_correct
    }

    /// Drops an intent that neither failed nor was applied. The next read proposes it again.
    pub(super) fn drop_lost_intent(&mut self, now: Now, commit_wait: Duration) {
        self.proposed.take_if(|_| now.time.since(self.proposed_at) >= commit_wait);
    }

    pub(super) fn had_address(&self) -> bool {
        self.marks.address.is_some()
    }

    pub(super) fn calls_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn proposal_failed(&mut self, now: Now, command: &Command) {
        if let Command::Intent { epoch, serial, routes } = command {
            let this = |p: &mut Proposed| *serial == p.serial && p.routes().eq(routes);
            self.proposed.take_if(|p| *epoch == self.epoch && this(p));
        }
        for proposal in [&mut self.moved, &mut self.outcome, &mut self.recall] {
            proposal.failed(now.time, command);
        }
        self.assigner.proposal_failed(now.time, command);
    }

    /// Proposes to recall the handover that was announced at `at` in this term.
    pub(super) fn recall(&mut self, now: Now, at: WallMs) -> Effect {
        self.recall.propose(now.time, Command::Recall { term: self.term, at })
    }

    /// A handover was called off, so the next one has to wait.
    pub(super) fn stay_a_while(&mut self, now: Now) {
        self.call_offs = self.call_offs.saturating_add(1);
        self.leave_at = now.time + HANDOVER_RETRY.after(self.call_offs);
    }

    /// Drops the swaps that have not begun. No more calls are made under this claim.
    pub(super) fn quiesce(&mut self) {
        self.to_swap.drain(..).for_each(|swap| self.unconfirmed.on_not_accepted(swap.route));
        self.proposed = None;
    }
}

impl Engine {
    fn swap_to_server(&self, route: &RouteKey) -> Option<Swap> {
        self.swap_to(route, self.server_of(route))
    }

    pub(super) fn own(&mut self, now: Now, mut o: Box<Owning>, out: &mut Vec<Effect>) -> Stage {
        if o.marks.address.is_none() && self.has_addresses(now) {
            o.marks.address = Some(now.time);
        }
        self.intent_applied(&mut o);
        self.follow_assignment(now.time, &mut o, out);
        // A handover closes the gate in this step, and the fence would stop swaps of the same step. So the
        // handover is decided first.
        let overdue = self.overdue_routes(now.time, &o);
        o.stranded.keep(now.time, overdue);
        let may_leave = now.time >= o.leave_at && self.has_lease(now.time);
        if may_leave && let Some(departure) = self.departure(now.time, &mut o) {
            return self.begin_handover(now, o, departure, out);
        }
        self.review_assignment(now, &mut o.assigner, out);
        self.repeat_failed_swaps(now, &mut o, out);
        self.swap(now, &mut o, out);
        self.record_what_ended(now, &mut o, out);
        Stage::Owning(o)
    }

    /// Starts over with the routes that the ledger has assigned to another member.
    fn follow_assignment(&mut self, now: Time, o: &mut Owning, out: &mut Vec<Effect>) {
        let Some(changed) = o.assigner.follow(now, &self.ledger.assignment, &self.settings.me, out) else {
            return;
        };
        let is_changed = |route: &RouteKey| changed.contains(&route.resource());
        o.to_swap.retain(|swap| !is_changed(&swap.route));
        o.proposed.take_if(|proposed| proposed.routes().any(is_changed));
        for route in self.managed_routes().into_iter().filter(is_changed) {
            if let Some(written) = o.written.get(&route) {
                o.reassigned_after_write.insert(route.clone(), written.at);
            }
            o.unconfirmed.on_reassigned(route.clone());
            o.was_in_sync.remove(&route);
            o.contention.expect_change(&route);
            // A route that seems to be right already waits for a read.
            let destination = self.destination(&route, self.server_of(&route));
            let observed = self.routes.observed_from(o.since).zip(destination);
            let is_right = observed.is_some_and(|(observed, to)| observed.leads_to(&route, &to));
            if !is_right || o.distrusts_read_of(&route, now) || o.in_flight.contains(&route) {
                o.urgent.insert(route.clone());
            }
            o.ended.insert(route, now);
        }
        (o.in_sync, o.has_to_correct) = (false, true);
        self.routes.restart_read(now);
    }

    /// Repeats the swaps that EC2 has not accepted, without waiting for a read. EC2 throttles reads and changes
    /// separately, and a swap is idempotent.
    fn repeat_failed_swaps(&self, now: Now, o: &mut Owning, out: &mut Vec<Effect>) {
        if o.unconfirmed.is_empty()
            || (o.is_busy() && o.urgent.is_empty() && !o.is_only_associating())
            || !self.has_lease(now.time)
            || mutant::on(Mutant::RetryWithoutRead)
        {
            return;
        }
        let is_due = |route: &&RouteKey| {
            let ended = o.ended.get(*route).unwrap_or(&o.since).max(&o.proposed_at);
            // An Elastic IP always waits for the read, which shows whether it would displace another one.
            let has_waited =
                now.time.since(*ended) >= READ_WAIT || (o.urgent.contains(*route) && !route.is_elastic());
            has_waited && o.may_propose(route)
        };
        let due = o.unconfirmed.not_accepted().filter(is_due);
        let due = due.filter(|_| !self.needs_first_assignment(&o.assigner));
        let swaps = due.filter_map(|route| self.swap_to_server(route));
        let swaps = swaps.filter(|swap| o.backoff.allows(swap, now.time)).take(ROUTES_MAX).collect();
        self.propose_swaps(now, o, swaps, out);
    }

    /// Proposes the intent that has to be committed before these swaps.
    fn propose_swaps(&self, now: Now, o: &mut Owning, swaps: Vec<Swap>, out: &mut Vec<Effect>) {
        if swaps.is_empty() {
            return;
        }
        o.proposed_at = now.time;
        o.urgent.retain(|route| swaps.iter().all(|swap| swap.route != *route));
        if mutant::on(Mutant::Intent) {
            return o.to_swap.extend(swaps);
        }
        let serial = self.ledger.claim.as_ref().map_or(0, |c| c.serial) + 1;
        let routes = swaps.iter().map(|s| s.route.clone()).collect();
        out.push(Effect::Propose(Command::Intent { epoch: o.epoch, serial, routes }));
        o.proposed = Some(Proposed { serial, swaps });
    }

    fn intent_applied(&self, o: &mut Owning) {
        // An earlier intent that was given up may still be applied, with the same serial and other routes. So the
        // ledger has to show the routes of this one.
        let committed = |p: &mut Proposed| {
            let covers = |s: &Swap| self.ledger.unsettled.get(&s.route) >= Some(&p.serial);
            p.swaps.iter().all(covers)
        };
        if let Some(p) = o.proposed.take_if(committed) {
            o.to_swap.extend(p.swaps);
        }
    }

    /// Hands out the swaps that an applied intent covers, under a fresh permit and within EC2's budget. The first ones
    /// wait for the address.
    fn swap(&mut self, now: Now, o: &mut Owning, out: &mut Vec<Effect>) {
        let is_refused = self.address_problem().is_some() && (!self.serves_some() || self.has_other_vips());
        let patience = if is_refused { REFUSED_ADDRESS_WAIT } else { ADDRESS_WAIT };
        let ready = o.marks.address.is_some() || now.time.since(o.since) >= patience;
        let Some(permit) = self.permit_for(o.epoch, now.time).filter(|_| ready) else {
            return;
        };
        // A late entry may have settled a route that waits here. Such a swap is dropped, and a read decides again.
        let intended =
            |s: &Swap| self.ledger.unsettled.contains_key(&s.route) || mutant::on(Mutant::StillIntended);
        o.to_swap.retain(intended);
        while !o.to_swap.is_empty() && o.budget.take(now.time) {
            let swap = o.to_swap.remove(0);
            o.backoff.wrote(&swap, now.time);
            o.settled.remove(&swap.route);
            o.in_flight.insert(swap.route.clone());
            out.push(Effect::Swap(swap, permit));
        }
    }

    /// Records in the ledger what has ended: the move, calls, and a handover that was called off. Also records when
    /// earlier calls can no longer take effect.
    fn record_what_ended(&self, now: Now, o: &mut Owning, out: &mut Vec<Effect>) {
        let Some(claim) = self.ledger.claim.as_ref().filter(|c| c.epoch == o.epoch) else {
            return;
        };
        self.record_move(now, claim, o, out);
        self.record_calls(now, claim, o, out);
        self.record_reassigned(now, o, out);
        // If the ledger shows a handover of this term, this owner has called it off, or its entry was applied late.
        if let Some(h) = self.ledger.handover.as_ref().filter(|h| h.term == o.term)
            && o.recall.is_due(now.time)
        {
            out.push(o.recall(now, h.at));
        }
        if now.time >= o.calm_at && !o.is_busy() && (self.ledger.stray || !self.ledger.unsettled.is_empty()) {
            o.calm_at = now.time + SIGNATURE_LIFETIME;
            o.unknown.clear();
            out.push(Effect::Propose(Command::Calm { epoch: o.epoch }));
        }
    }

    fn record_move(&self, now: Now, claim: &Claim, o: &mut Owning, out: &mut Vec<Effect>) {
        let all_right = o.in_sync && !o.is_busy() && !o.assigner.is_outdated();
        let has_ended = !claim.done && (all_right || now.time.since(o.since) >= MOVE_LIMIT);
        // The ledger has recorded the end of the move, but not yet that every route is right. Until it does,
        // the previous owner keeps its address.
        let is_right_late = claim.done && all_right && self.ledger.is_out_of_sync();
        if (has_ended || is_right_late) && o.moved.is_due(now.time) {
            let (phases, total_us) = o.marks.phases(claim.kind);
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

    /// Records which resources a read has shown at their new servers. Their former servers wait for that before they stop.
    fn record_reassigned(&self, now: Now, o: &mut Owning, out: &mut Vec<Effect>) {
        let unconfirmed = &self.ledger.assignment.unconfirmed;
        let is_read = !unconfirmed.is_empty() && self.routes.observed_from(o.since).is_some();
        let routes = if is_read { self.managed_routes() } else { Vec::new() };
        let is_open = |route: &&RouteKey| o.unconfirmed.get(route).is_some();
        let open: BTreeSet<Resource> = routes.iter().filter(is_open).map(RouteKey::resource).collect();
        let confirmed = unconfirmed.keys().filter(|resource| is_read && !open.contains(resource));
        o.assigner.confirm(now.time, confirmed.take(ROUTES_MAX).cloned().collect(), out);
    }

    /// Records the routes whose calls have all ended with a known outcome.
    fn record_calls(&self, now: Now, claim: &Claim, o: &mut Owning, out: &mut Vec<Effect>) {
        o.settled.retain(|r| self.ledger.unsettled.contains_key(r));
        if o.settled.is_empty() {
            o.outcome = Proposal::new(now.time);
        } else if !o.is_busy() && claim.done && o.outcome.is_due(now.time) {
            let settled = o.settled.iter().cloned().collect();
            let outcome = Command::Outcome { epoch: o.epoch, serial: claim.serial, settled };
            out.push(o.outcome.propose(now.time, outcome));
        }
    }

    /// Reports the end of each claim's move once, even if the VIP was handed over meanwhile.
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
        let o = match &mut self.stage {
            Stage::Owning(o) => o,
            Stage::HandingOver(h) => &mut h.owning,
            Stage::Idle | Stage::Claiming(_) | Stage::Transferred { .. } => return,
        };
        if o.epoch != epoch || !o.in_flight.remove(&swap.route) {
            return;
        }
        o.ended.insert(swap.route.clone(), now.time);
        let was_accepted = matches!(outcome, Outcome::Done { .. });
        if was_accepted || matches!(outcome, Outcome::Unknown(_)) {
            o.written
                .insert(swap.route.clone(), Written { at: now.time, eni: swap.eni.clone(), was_accepted });
        }
        if !is_for_server {
            o.reassigned_after_write.insert(swap.route.clone(), now.time);
        }
        if was_accepted && is_for_server {
            o.unconfirmed.on_accepted(swap.route.clone());
            if !o.to_swap.is_empty() {
                o.advanced_at = Some(now.time);
            }
        } else {
            o.unconfirmed.on_not_accepted(swap.route.clone());
        }
        match outcome {
            Outcome::Done { request_id } => {
                o.settled.insert(swap.route.clone());
                // More ids would not be kept, and might not fit into the log.
                let room = REQUEST_IDS_KEPT.saturating_sub(o.request_ids.len());
                o.request_ids.extend(request_id.into_iter().take(room));
                self.permissions.record_allowed(now.time, &swap.route.resource());
                self.routes.clear_error(&swap.route);
            }
            Outcome::Refused(error) => {
                o.settled.insert(swap.route.clone());
                match &error {
                    _ if error.is_wrong_verb() => o.backoff.refused_as_outdated(&swap.route),
                    CloudError::Throttled { .. } => o.backoff.throttled(&swap.route),
                    CloudError::NotFound { code, .. }
                        if is_for_me && code.starts_with("InvalidNetworkInterfaceID") =>
                    {
                        self.reach.interface_gone(now.time, &swap.eni, code);
                    }
                    CloudError::Unauthorized { .. } => {
                        self.permissions.record_denied(now.time, &swap.route.resource(), error.to_string());
                    }
                    _ => {}
                }
                self.routes.set_error(swap.route, error.to_string());
            }
            Outcome::Fenced(why) => {
                o.settled.insert(swap.route.clone());
                self.routes.set_error(swap.route, why.to_string());
            }
            Outcome::Unknown(error) => {
                o.calm_at = now.time + SIGNATURE_LIFETIME;
                o.unknown.insert(swap.route.clone());
                self.routes.set_error(swap.route, error.to_string());
            }
        }
        o.settled.retain(|r| !o.unknown.contains(r));
        if o.in_flight.is_empty() && o.to_swap.is_empty() {
            if o.marks.routed.is_none() {
                o.marks.routed = Some(now.time);
            }
            // Read back at once. A read that began before the swap ended proves nothing.
            self.routes.read_again(now.time);
        }
    }

    /// Says what an operator has to do about a route that vipd cannot correct.
    fn how_to_correct(&self, route: &RouteKey) -> String {
        let (server, destination) = (self.server_of(route), self.destination(route, self.server_of(route)));
        let RouteKey::Overlay { table, vip } = route else {
            return match self
                .observed()
                .zip(destination)
                .and_then(|(observed, to)| observed.foreign_ip_on(&to))
            {
                Some(foreign) => {
                    format!("it would displace {foreign} on {server}; assign another secondary address there")
                }
                None => "the Elastic IP does not exist in this region and account; correct vip.elastic_ips"
                    .to_owned(),
            };
        };
        let eni = destination.as_ref().map_or("ENI", |to| to.eni.as_str());
        let command = create_command(table.as_str(), &vip.to_string(), eni);
        let advertiser = self.observed().and_then(|observed| observed.advertised.get(route));
        let why = advertiser.map_or(String::new(), |by| {
            format!(": the VIP is only advertised there, by {by}, and EC2 does not replace such a route")
        });
        format!("the route is missing{why}; create it with {command}, or set aws.create_missing = true")
    }

    /// Compares the desired routes with those of the read that began at `asked`, and proposes to change the wrong ones.
    pub(super) fn correct_routes(
        &mut self,
        now: Now,
        asked: Time,
        o: &mut Owning,
        fixes: Vec<(RouteKey, Fix)>,
        all_right: bool,
        out: &mut Vec<Effect>,
    ) {
        let is_doubtful =
            |route: &RouteKey| o.is_outdated(route, asked) || o.distrusts_read_of(route, now.time);
        let doubtful: BTreeSet<RouteKey> =
            fixes.iter().map(|(route, _)| route).filter(|route| is_doubtful(route)).cloned().collect();
        let needs_swap = |(route, fix): &&(RouteKey, Fix)| match fix {
            Fix::Swap(_) | Fix::Undecided => true,
            Fix::None => doubtful.contains(route),
            Fix::Missing => false,
        };
        let open: BTreeSet<&RouteKey> = fixes.iter().filter(needs_swap).map(|(route, _)| route).collect();
        o.unconfirmed.retain(|route| open.contains(route));
        o.urgent.retain(|route| open.contains(route));
        o.has_to_correct = o.is_busy() || !open.is_empty();
        o.in_sync = all_right && !o.has_to_correct;
        if o.in_sync && o.marks.verified.is_none() {
            o.marks.verified = Some(now.time);
        }
        // Repair nothing without a lease. Another member may own the VIP by now, and the routes should then lead to it.
        let may_repair = self.has_lease(now.time) || mutant::on(Mutant::RepairWithoutLease);
        let mut swaps = Vec::new();
        for (route, fix) in fixes {
            match fix {
                Fix::None if o.distrusts_read_of(&route, now.time) => {}
                Fix::None if o.urgent.contains(&route) => {}
                Fix::None => {
                    self.routes.clear_error(&route);
                    o.contention.right(&route);
                    o.was_in_sync.insert(route);
                }
                Fix::Missing => {
                    let words = self.how_to_correct(&route);
                    if self.routes.set_error(route.clone(), words.clone()) {
                        out.push(Effect::Report(Notice::RouteMissing { route, words }));
                    }
                }
                Fix::Swap(swap) if may_repair && !o.is_outdated(&route, asked) => {
                    o.unconfirmed.on_read_wrong(&route);
                    if o.may_be_associated(&swap, now.time) {
                        continue;
                    }
                    if o.backoff.allows(&swap, now.time) && o.may_propose(&route) {
                        swaps.push(swap);
                    }
                    if o.contention.wrong(&route, now.time) {
                        out.push(Effect::Report(Notice::Contended { route, times: Contention::MANY }));
                    }
                }
                Fix::Swap(_) | Fix::Undecided => {}
            }
        }
        self.routes.set_contended(o.contention.contended(now.time));
        self.repair(now, o, swaps, out);
    }

    /// Proposes the swaps that a read has called for. A swap of a route that was right before counts as a repair.
    fn repair(&mut self, now: Now, o: &mut Owning, mut swaps: Vec<Swap>, out: &mut Vec<Effect>) {
        // An intent is one log entry. The next read finds the remaining routes.
        swaps.truncate(ROUTES_MAX);
        for swap in swaps.iter().filter(|s| o.was_in_sync.contains(&s.route)) {
            self.routes.count_repair();
            out.push(Effect::Report(Notice::Repair { swap: swap.clone() }));
        }
        self.propose_swaps(now, o, swaps, out);
    }
}
