//! Keeps this member's latest view of the managed routes, and schedules the next read (FENCING.md, F-c).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::decide::swaps::plan::{self, RouteFix, plan};
use crate::decide::timing::{
    CUT_OFF_READ_INTERVAL, FAST_READ_INTERVAL, FAST_READ_PERIOD, FIRST_READS, FOLLOWER_READ_INTERVAL,
    READ_LAG, READ_TIMEOUT, SIGNATURE_LIFETIME,
};
use crate::decide::{Effect, Engine, OwnershipStage, StepTime};
use crate::ledger::Ledger;
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::{
    CloudError, CloudErrorExplanation, ObservedRoutes, ROUTES_MAX, RouteDestination, RouteSwap,
};
use vipd_model::{EniId, Name, ObservedRoute, RouteKey, RouteResource, RouteTableId, Time};

/// The maximum number of wrong routes in a report. A few are enough, because any one of them can start a turn.
const WRONG_REPORTED_MAX: usize = 16;

/// What this member knows of the managed routes.
#[derive(Debug)]
pub(crate) struct RouteTracker {
    /// The newest successful read, and when it began.
    observed: Option<(Time, ObservedRoutes)>,
    /// The routes that need a correction according to that read, each with the interface to which it leads.
    wrong_routes: BTreeMap<RouteKey, Option<EniId>>,
    /// The routes that some read has shown, or `None` before the first read.
    ever_seen_routes: Option<BTreeSet<RouteKey>>,
    /// When this member last learned from the ledger that routes had moved, for example by a new claim or a finished
    /// move.
    last_move_at: Time,
    /// When this process learned of the owner's last two changes, the older one first.
    moves_learned: [Option<Time>; 2],
    /// When this member's last swap finished. The initial value is the process's start time, because vipd may have
    /// swapped a route just before it was restarted.
    last_swap_at: Time,
    /// When the read in progress began.
    read_started_at: Option<Time>,
    /// When the next read is due.
    next_read_at: Time,
    read_error: Option<CloudErrorExplanation>,
    /// The error from each route's last failed swap. It is cleared once the route is correct again.
    errors: BTreeMap<RouteKey, CloudErrorExplanation>,
    contended: BTreeMap<RouteKey, usize>,
    repairs: u64,
}

impl RouteTracker {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            observed: None,
            wrong_routes: BTreeMap::new(),
            ever_seen_routes: None,
            last_move_at: now,
            moves_learned: [None; 2],
            last_swap_at: now,
            read_started_at: None,
            next_read_at: now,
            read_error: None,
            errors: BTreeMap::new(),
            contended: BTreeMap::new(),
            repairs: 0,
        }
    }

    /// Schedules the next read for no later than `at`. A read that is already in progress can satisfy the request.
    pub(crate) fn read_by(&mut self, at: Time) {
        self.next_read_at = self.next_read_at.min(at);
    }

    /// Requests a fresh read, which begins at `now` or later. A read that is already in progress does not count,
    /// because its response may be outdated.
    pub(crate) fn read_again(&mut self, now: Time) {
        self.next_read_at = now;
    }

    /// Abandons any read in progress, so that its response is ignored, and schedules a new read for `now`.
    pub(crate) fn restart_read(&mut self, now: Time) {
        self.read_started_at = None;
        self.next_read_at = now;
    }

    /// The newest successful read, if it began after `since`.
    pub(crate) fn observed_since(&self, since: Time) -> Option<&ObservedRoutes> {
        self.observed.as_ref().filter(|(asked, _)| *asked > since).map(|(_, observed)| observed)
    }

    /// The newest successful read, if it began at `from` or later.
    pub(crate) fn observed_from(&self, from: Time) -> Option<&ObservedRoutes> {
        self.observed.as_ref().filter(|(asked, _)| *asked >= from).map(|(_, observed)| observed)
    }

    /// Returns true if the newest read began so soon after a move that it may show the former target of `route`.
    pub(crate) fn may_lag_behind_move(&self, route: &RouteKey) -> bool {
        let shown = self.observed.as_ref().and_then(|(_, observed)| observed.routes.get(route));
        matches!(shown, Some(ObservedRoute::Active(_) | ObservedRoute::Blackhole(_)))
            && self.observed_from(self.last_move_at + READ_LAG).is_none()
    }

    /// Returns true if the last move is so old that reads show it.
    pub(crate) fn do_reads_show_last_move(&self, now: Time) -> bool {
        now.since(self.last_move_at) >= READ_LAG
    }

    /// Returns true if the second-to-last move may have happened less than `span` ago. The ledger's timestamps are not
    /// used, because they come from the wall clocks of different hosts.
    pub(crate) fn earlier_move_within(&self, now: Time, span: Duration) -> bool {
        self.moves_learned[0].is_some_and(|learned| now.since(learned) < span)
    }

    /// Marks all earlier reads as outdated if the ledger shows that routes moved between `before` and `after`.
    pub(crate) fn on_applied(&mut self, now: Time, before: &Ledger, after: &Ledger) {
        let last_known = before.last_move().map(|moved| moved.epoch);
        for _ in after.moves.iter().filter(|moved| Some(moved.epoch) > last_known) {
            self.moves_learned = [self.moves_learned[1], Some(now)];
        }
        let progress = |ledger: &Ledger| (ledger.claim.as_ref().map(|c| c.epoch), ledger.is_in_sync());
        let assigned = |ledger: &Ledger| (ledger.assignment.version, ledger.assignment.unconfirmed.len());
        if progress(before) != progress(after) || assigned(before) != assigned(after) {
            self.last_move_at = now;
        }
        // Treat a reassignment like a swap of our own, so that reads are distrusted for `READ_LAG`. The owner may have
        // just pointed a route at this member, and reads may not show that change yet.
        if assigned(before) != assigned(after) {
            self.last_swap_at = now;
        }
    }

    pub(crate) fn on_swap_ended(&mut self, now: Time) {
        self.last_swap_at = now;
    }

    /// Returns the time after which reads are sure to reflect this member's own swaps.
    pub(crate) fn own_swaps_show_from(&self) -> Time {
        self.last_swap_at + READ_LAG
    }

    /// Records an error for `route`. Returns true if the route had no error before.
    pub(crate) fn set_error(&mut self, route: RouteKey, why: CloudErrorExplanation) -> bool {
        self.errors.insert(route, why).is_none()
    }

    pub(crate) fn clear_error(&mut self, route: &RouteKey) {
        self.errors.remove(route);
    }

    pub(crate) fn set_contended(&mut self, contended: BTreeMap<RouteKey, usize>) {
        self.contended = contended;
    }

    pub(crate) fn count_repair(&mut self) {
        self.repairs += 1;
    }

    /// Starts a read if one is due. The adapter completes every read by its deadline, with an error if necessary. If
    /// that result gets lost, the next read starts anyway after `READ_TIMEOUT`.
    pub(crate) fn read_if_due(&mut self, now: Time, out: &mut Vec<Effect>) {
        if now >= self.next_read_at && self.read_started_at.is_none_or(|at| now.since(at) >= READ_TIMEOUT) {
            self.read_started_at = Some(now);
            self.next_read_at = now;
            out.push(Effect::ReadRoutes);
        }
    }

    /// Marks the read that began at `asked` as finished. Returns false if that read has been abandoned, in which case
    /// its response must be ignored.
    pub(crate) fn end_read(&mut self, asked: Time) -> bool {
        self.read_started_at.take_if(|at| *at == asked).is_some()
    }

    pub(crate) fn on_observed(&mut self, asked: Time, mut observed: ObservedRoutes) {
        if let Some((_, before)) = self.observed.take() {
            observed.keep_elastic_ips_of(before);
        }
        self.observed = Some((asked, observed));
        self.read_error = None;
    }

    /// Remembers the routes that exist in `observed`, and forgets those that are no longer managed.
    pub(crate) fn note_existing(&mut self, observed: &ObservedRoutes, managed: &[RouteResource]) {
        let existing = observed.routes.iter().filter(|(_, target)| **target != ObservedRoute::Missing);
        let have_existed = self.ever_seen_routes.get_or_insert_default();
        have_existed.extend(existing.map(|(route, _)| route.clone()));
        have_existed.retain(|route| managed.contains(&route.resource()));
    }

    /// Returns true if no read has shown that `route` exists, as in a table that has just been added.
    pub(crate) fn is_new(&self, route: &RouteKey) -> bool {
        self.ever_seen_routes.as_ref().is_some_and(|existed| !existed.contains(route))
    }

    pub(crate) fn set_wrong_routes(
        &mut self,
        observed: &ObservedRoutes,
        fixes: &[(RouteKey, RouteFix)],
        is_owner: bool,
    ) {
        let to_swap = fixes.iter().filter(|(_, fix)| matches!(fix, RouteFix::Swap(_)));
        // The owner also reports the deleted routes that vipd may not create, because a witness cannot see them. A
        // follower must not, because its report could start a turn that repairs nothing.
        let deleted = fixes
            .iter()
            .filter(|(route, fix)| is_owner && *fix == RouteFix::NeedsOperator && !route.is_elastic());
        let wrong = to_swap.chain(deleted).take(WRONG_REPORTED_MAX);
        self.wrong_routes = wrong.map(|(route, _)| (route.clone(), active_target(observed, route))).collect();
    }

    pub(crate) fn on_read_failed(&mut self, error: &CloudError) {
        self.read_error = Some(error.explain());
    }

    /// Schedules the next read for `asked + interval`, where `asked` is the start of the last read. Does nothing if
    /// another read has been requested in the meantime.
    pub(crate) fn plan_next_read(&mut self, asked: Time, interval: Duration) {
        if self.next_read_at <= asked {
            self.next_read_at = asked + interval;
        }
    }
}

fn active_target(observed: &ObservedRoutes, route: &RouteKey) -> Option<EniId> {
    match observed.routes.get(route) {
        Some(ObservedRoute::Active(eni)) => eni.clone(),
        Some(ObservedRoute::Blackhole(_) | ObservedRoute::Missing) | None => None,
    }
}

/// Read access for `status` and the metrics.
impl Engine {
    pub fn observed(&self) -> Option<&ObservedRoutes> {
        self.routes.observed.as_ref().map(|(_, observed)| observed)
    }

    /// Whether [`observed`](Self::observed) was read after the newest move that the ledger shows.
    pub fn is_observed_current(&self) -> bool {
        self.routes.observed_since(self.routes.last_move_at).is_some()
    }

    /// When the read behind [`observed`](Self::observed) began, if routes have moved since.
    pub fn outdated_read(&self) -> Option<Time> {
        let (asked, _) = self.routes.observed.as_ref()?;
        (!self.is_observed_current()).then_some(*asked)
    }

    /// Returns the routes that need a correction according to this member's latest read. Returns none if that read
    /// has failed, or if routes have moved since.
    pub(crate) fn wrong_routes(&self) -> BTreeMap<RouteKey, Option<EniId>> {
        let is_current = self.is_observed_current() && self.read_error().is_none();
        if is_current { self.routes.wrong_routes.clone() } else { BTreeMap::new() }
    }

    /// When the read in progress began.
    pub fn read_started_at(&self) -> Option<Time> {
        self.routes.read_started_at
    }

    /// Why the newest read failed.
    pub fn read_error(&self) -> Option<&CloudErrorExplanation> {
        self.routes.read_error.as_ref()
    }

    /// Returns the error if the latest read failed, either entirely or just for `route`.
    pub fn read_error_of(&self, route: &RouteKey) -> Option<&CloudErrorExplanation> {
        self.read_error().or_else(|| self.observed()?.error_of(route))
    }

    /// Returns the error from the last failed swap of `route`, or `None` once the route is correct again.
    pub fn route_error(&self, route: &RouteKey) -> Option<&CloudErrorExplanation> {
        self.routes.errors.get(route)
    }

    /// Returns true if [`Self::route_error`] has an error for any route.
    pub fn has_route_errors(&self) -> bool {
        !self.routes.errors.is_empty()
    }

    /// Routes that something else keeps changing, with the number of changes within the last minute.
    pub fn contended(&self) -> &BTreeMap<RouteKey, usize> {
        &self.routes.contended
    }

    /// How many routes were corrected outside a move since this process started.
    pub fn repairs(&self) -> u64 {
        self.routes.repairs
    }
}

impl Engine {
    /// Returns all managed route tables: first those listed in the configuration, then those found by tag.
    pub fn managed_tables(&self) -> Vec<RouteTableId> {
        let mut seen = BTreeSet::new();
        self.tables_with_repeats().filter(|table| seen.insert(*table)).cloned().collect()
    }

    /// Like `managed_tables`, but a table that is both listed and found by tag appears twice.
    pub(crate) fn tables_with_repeats(&self) -> impl Iterator<Item = &RouteTableId> {
        // Until the first read succeeds, take the tagged tables from the ledger, where an earlier owner recorded them.
        let tagged: Box<dyn Iterator<Item = &RouteTableId>> = match self.observed() {
            Some(observed) => Box::new(observed.tables.iter()),
            None => Box::new(self.ledger.assignment.zones.keys()),
        };
        self.settings.reloadable.tables.iter().chain(tagged)
    }

    /// Every managed route, in the order in which they are swapped.
    pub(crate) fn managed_routes(&self) -> Vec<RouteKey> {
        let tables = self.managed_tables();
        let elastic_ips = self.elastic_ips();
        // Truncate the list, because tables found by tag may bring the total above `ROUTES_MAX`. The omitted routes
        // still show up in reads, so the owner swaps them in later batches.
        let overlay = plan::routes(&tables, &self.settings.vips, &[]).take(ROUTES_MAX - elastic_ips.len());
        overlay.chain(plan::routes(&[], &[], elastic_ips)).collect()
    }

    pub(crate) fn managed_resources(&self) -> Vec<RouteResource> {
        let mut resources: Vec<RouteResource> =
            self.managed_routes().iter().map(RouteKey::resource).collect();
        resources.dedup();
        resources
    }

    /// Returns the member that `route` should point at: its assigned assignee, or else this member, the owner.
    pub(crate) fn assignee_of(&self, route: &RouteKey) -> &Name {
        self.ledger.assignment.assignees.get(&route.resource()).unwrap_or(&self.settings.me)
    }

    /// Returns the destination that `route` needs in order to reach `member`, or `None` if the member's interface or
    /// private address is unknown.
    pub(crate) fn destination(&self, route: &RouteKey, member: &Name) -> Option<RouteDestination> {
        let private_ip = match route {
            RouteKey::Overlay { .. } => None,
            RouteKey::Elastic { allocation } => Some(self.private_ip(member, allocation)?),
        };
        Some(RouteDestination { eni: self.interface_of(member)?.clone(), private_ip })
    }

    pub(crate) fn interface_of(&self, member: &Name) -> Option<&EniId> {
        if *member == self.settings.me { &self.settings.eni } else { &self.peers.get(member)?.eni }.as_ref()
    }

    /// Returns the interfaces of all members except witnesses, or `None` if any of them is unknown.
    pub fn serving_interfaces(&self) -> Option<Vec<EniId>> {
        let serving = self.raft.members().filter(|(_, member)| !member.witness);
        serving.map(|(_, member)| self.interface_of(&member.name).cloned()).collect()
    }

    /// The call that points `route` at `member`.
    pub(crate) fn swap_to(&self, route: &RouteKey, member: &Name) -> Option<RouteSwap> {
        plan::swap(
            self.observed(),
            route,
            self.destination(route, member)?,
            self.settings.reloadable.create_missing,
        )
    }

    /// Returns the action that each managed route needs, according to `observed`. Only the owner acts on the result. The
    /// other members compare the routes with the ledger, and report the wrong ones.
    pub(crate) fn fixes(&self, observed: &ObservedRoutes) -> Vec<(RouteKey, RouteFix)> {
        // A new table is normally left alone until it is assigned an assignee. Skip that wait if there are more than
        // `ROUTES_MAX` routes, because the excess tables are never assigned one.
        let all_fit =
            observed.tables.len() * self.settings.vips.len() + self.elastic_ips().len() <= ROUTES_MAX;
        plan(
            observed,
            &self.settings.vips,
            self.elastic_ips(),
            self.settings.reloadable.create_missing,
            |route| self.decided_destination(route, all_fit),
        )
    }

    fn decided_destination(&self, route: &RouteKey, all_fit: bool) -> Option<RouteDestination> {
        let OwnershipStage::Owning(o) = &self.stage else {
            return self.destination(route, self.ledger.assignee_of(&route.resource())?);
        };
        let is_undecided = self.needs_first_assignment(o.assigner())
            || self.is_new_elastic_ip(route, o)
            || (all_fit && self.is_new_table(route));
        if is_undecided { None } else { self.destination(route, self.assignee_of(route)) }
    }

    /// Returns the current interval between reads of the routes (FENCING.md, F-c).
    pub(crate) fn read_interval(&self, now: StepTime) -> Duration {
        let OwnershipStage::Owning(o) = &self.stage else {
            let may_lag = now.time < self.routes.own_swaps_show_from() + FAST_READ_INTERVAL;
            let waits =
                self.waiting_to_remove(now.time).is_some_and(|waited| waited < FAST_READ_PERIOD || may_lag);
            return if waits || self.ec2_access.is_uncertain() {
                FAST_READ_INTERVAL
            } else if self.why_cut_off_from_ec2().is_some() {
                CUT_OFF_READ_INTERVAL
            } else {
                FOLLOWER_READ_INTERVAL
            };
        };
        if mutant::on(Mutant::ReadBack) {
            return SIGNATURE_LIFETIME;
        }
        let stray = self.ledger.stray && !mutant::on(Mutant::Stray);
        let failed = self.routes.read_error.is_some();
        let age = now.time.since(o.since());
        if let Some((_, interval)) = FIRST_READS.into_iter().find(|(until, _)| age < *until) {
            interval
        } else if age < FAST_READ_PERIOD
            || (stray && age < SIGNATURE_LIFETIME)
            || o.has_to_correct()
            || failed
        {
            FAST_READ_INTERVAL
        } else {
            self.settings.reloadable.reconcile_interval
        }
    }
}
