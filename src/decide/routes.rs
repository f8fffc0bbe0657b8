//! The managed routes, as this member last saw them, and when it reads them again (FENCING.md, F-c).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::swaps::plan::{self, Fix, plan};
use super::timing::{
    CUT_OFF_READ_INTERVAL, FAST_READ_INTERVAL, FAST_READ_PERIOD, FIRST_READS, FOLLOWER_READ_INTERVAL,
    READ_LAG, READ_TIMEOUT, SIGNATURE_LIFETIME,
};
use super::{Effect, Engine, Now, Stage};
use crate::ledger::Ledger;
use crate::model::route::{CloudError, Destination, ObservedRoutes, ROUTES_MAX, Swap};
use crate::model::{EniId, Name, Resource, RouteKey, RouteTableId, Time};
use crate::mutant::{self, Mutant};

/// What this member knows of the managed routes.
#[derive(Debug)]
pub(super) struct Routes {
    /// The newest successful read, and when it began.
    observed: Option<(Time, ObservedRoutes)>,
    /// When this member learned of the newest claim, or that its move has reached every table.
    moved: Time,
    /// When this member's last swap ended. Initially this is the start of the process, because the previous process may
    /// have swapped just before.
    swapped: Time,
    /// When the read in progress began.
    asked: Option<Time>,
    /// When the next read is due.
    next: Time,
    read_error: Option<String>,
    /// Why the last swap of each route failed, until the route is right again.
    errors: BTreeMap<RouteKey, String>,
    contended: BTreeMap<RouteKey, usize>,
    repairs: u64,
}

impl Routes {
    pub(super) fn new(now: Time) -> Self {
        Self {
            observed: None,
            moved: now,
            swapped: now,
            asked: None,
            next: now,
            read_error: None,
            errors: BTreeMap::new(),
            contended: BTreeMap::new(),
            repairs: 0,
        }
    }

    /// Makes the next read due at `at`, if it is not due earlier. A read that is already in progress can satisfy the
    /// request.
    pub(super) fn read_by(&mut self, at: Time) {
        self.next = self.next.min(at);
    }

    /// Requests a fresh read, which begins at `now` or later. A read that is already in progress does not count,
    /// because its response may be outdated.
    pub(super) fn read_again(&mut self, now: Time) {
        self.next = now;
    }

    /// Ignores the answer of a read in progress, and makes another one due.
    pub(super) fn restart_read(&mut self, now: Time) {
        (self.asked, self.next) = (None, now);
    }

    /// The newest successful read, if it began after `since`.
    pub(super) fn observed_since(&self, since: Time) -> Option<&ObservedRoutes> {
        self.observed.as_ref().filter(|(asked, _)| *asked > since).map(|(_, observed)| observed)
    }

    /// The newest successful read, if it began at `from` or later.
    pub(super) fn observed_from(&self, from: Time) -> Option<&ObservedRoutes> {
        self.observed.as_ref().filter(|(asked, _)| *asked >= from).map(|(_, observed)| observed)
    }

    /// Notes whether the ledger says that routes have moved, which outdates the reads so far.
    pub(super) fn on_applied(&mut self, now: Time, before: &Ledger, after: &Ledger) {
        let progress = |ledger: &Ledger| (ledger.claim.as_ref().map(|c| c.epoch), ledger.is_in_sync());
        let assigned = |ledger: &Ledger| (ledger.assignment.version, ledger.assignment.unconfirmed.len());
        if progress(before) != progress(after) || assigned(before) != assigned(after) {
            self.moved = now;
        }
        // Treat a reassignment like a swap of our own. The owner may have pointed a route here, and reads lag behind
        // that swap just as long.
        if assigned(before) != assigned(after) {
            self.swapped = now;
        }
        if before.all_upgraded != after.all_upgraded {
            self.read_again(now);
        }
    }

    pub(super) fn on_swap_ended(&mut self, now: Time) {
        self.swapped = now;
    }

    /// The time from which reads certainly show this member's own swaps.
    pub(super) fn own_swaps_show_from(&self) -> Time {
        self.swapped + READ_LAG
    }

    /// Notes why a route is not right. Returns whether it had no error before.
    pub(super) fn set_error(&mut self, route: RouteKey, why: String) -> bool {
        self.errors.insert(route, why).is_none()
    }

    pub(super) fn clear_error(&mut self, route: &RouteKey) {
        self.errors.remove(route);
    }

    pub(super) fn set_contended(&mut self, contended: BTreeMap<RouteKey, usize>) {
        self.contended = contended;
    }

    pub(super) fn count_repair(&mut self) {
        self.repairs += 1;
    }

    /// Starts a read if one is due. The adapter ends every read by its deadline, with an error if necessary. If its answer
    /// is lost, the next read does not wait for it.
    pub(super) fn read_if_due(&mut self, now: Time, out: &mut Vec<Effect>) {
        if now >= self.next && self.asked.is_none_or(|at| now.since(at) >= READ_TIMEOUT) {
            (self.asked, self.next) = (Some(now), now);
            out.push(Effect::ReadRoutes);
        }
    }

    /// Ends the read that began at `asked`. Returns whether its answer is still wanted.
    pub(super) fn end_read(&mut self, asked: Time) -> bool {
        self.asked.take_if(|at| *at == asked).is_some()
    }

    pub(super) fn on_observed(&mut self, asked: Time, mut observed: ObservedRoutes) {
        if let Some((_, before)) = self.observed.take() {
            observed.keep_elastic_ips_of(before);
        }
        (self.observed, self.read_error) = (Some((asked, observed)), None);
    }

    pub(super) fn on_read_failed(&mut self, error: &CloudError) {
        self.read_error = Some(error.to_string());
    }

    /// Makes the next read due `interval` after the one that began at `asked`, unless one was requested since.
    pub(super) fn plan_next_read(&mut self, asked: Time, interval: Duration) {
        if self.next <= asked {
            self.next = asked + interval;
        }
    }
}

/// Read access for `status` and the metrics.
impl Engine {
    pub fn observed(&self) -> Option<&ObservedRoutes> {
        self.routes.observed.as_ref().map(|(_, observed)| observed)
    }

    /// Whether [`observed`](Self::observed) was read after the newest move that the ledger shows.
    pub fn is_observed_current(&self) -> bool {
        self.routes.observed_since(self.routes.moved).is_some()
    }

    /// When the read in progress began.
    pub fn read_asked(&self) -> Option<Time> {
        self.routes.asked
    }

    /// Why the newest read failed.
    pub fn read_error(&self) -> Option<&str> {
        self.routes.read_error.as_deref()
    }

    /// Why the newest read failed, or lacks this route.
    pub fn read_error_of(&self, route: &RouteKey) -> Option<&str> {
        self.read_error().or_else(|| self.observed()?.error_of(route))
    }

    /// Why the last swap of this route failed; `None` once the route was right again.
    pub fn route_error(&self, route: &RouteKey) -> Option<&str> {
        self.routes.errors.get(route).map(String::as_str)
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
    /// Every managed route table: those in the file, then those found by tag.
    pub fn managed_tables(&self) -> Vec<RouteTableId> {
        // Before the first read, only the ledger knows the tables that an earlier owner has found by tag.
        let remembered = self.ledger.assignment.zones.keys().filter(|_| self.observed().is_none());
        let found = self.observed().into_iter().flat_map(|observed| &observed.tables).chain(remembered);
        let mut seen = BTreeSet::new();
        self.settings
            .tunable
            .tables
            .iter()
            .chain(found)
            .filter(|table| seen.insert(*table))
            .cloned()
            .collect()
    }

    /// Every managed route, in the order in which they are swapped.
    pub(super) fn managed_routes(&self) -> Vec<RouteKey> {
        let (tables, elastic_ips) = (self.managed_tables(), self.elastic_ips());
        // Tables found by tag may bring the total above `ROUTES_MAX`. Reads find the routes that are cut off here, and
        // later intents cover them.
        let overlay = plan::routes(&tables, &self.settings.vips, &[]).take(ROUTES_MAX - elastic_ips.len());
        overlay.chain(plan::routes(&[], &[], elastic_ips)).collect()
    }

    pub(super) fn managed_resources(&self) -> Vec<Resource> {
        let mut resources: Vec<Resource> = self.managed_routes().iter().map(RouteKey::resource).collect();
        resources.dedup();
        resources
    }

    /// The member to which this owner points `route`.
    pub(super) fn server_of(&self, route: &RouteKey) -> &Name {
        self.ledger.assignment.servers.get(&route.resource()).unwrap_or(&self.settings.me)
    }

    /// Where `route` leads if `member` serves it; `None` if the member's interface or private address is unknown.
    pub(super) fn destination(&self, route: &RouteKey, member: &Name) -> Option<Destination> {
        let private_ip = match route {
            RouteKey::Overlay { .. } => None,
            RouteKey::Elastic { allocation } => Some(self.private_ip(member, allocation)?),
        };
        Some(Destination { eni: self.interface_of(member)?.clone(), private_ip })
    }

    fn interface_of(&self, member: &Name) -> Option<&EniId> {
        if *member == self.settings.me { &self.settings.eni } else { &self.peers.get(member)?.eni }.as_ref()
    }

    /// The interfaces of all members that may serve, if each one is known.
    pub fn serving_interfaces(&self) -> Option<Vec<EniId>> {
        let serving = self.raft.members().filter(|(_, member)| !member.witness);
        serving.map(|(_, member)| self.interface_of(&member.name).cloned()).collect()
    }

    /// The call that points `route` at `member`.
    pub(super) fn swap_to(&self, route: &RouteKey, member: &Name) -> Option<Swap> {
        plan::swap(
            self.observed(),
            route,
            self.destination(route, member)?,
            self.settings.tunable.create_missing,
        )
    }

    /// What each managed route needs, by this read.
    pub(super) fn fixes(&self, observed: &ObservedRoutes) -> Vec<(RouteKey, Fix)> {
        let is_decided = |route: &RouteKey| match &self.stage {
            Stage::Owning(o) => {
                !self.needs_first_assignment(o.assigner()) && !self.is_new_elastic_ip(route, o)
            }
            _ => false,
        };
        // Tables beyond the limit get no server, so they must not wait for one.
        let all_fit =
            observed.tables.len() * self.settings.vips.len() + self.elastic_ips().len() <= ROUTES_MAX;
        let destination = |route: &RouteKey| {
            self.destination(route, self.server_of(route))
                .filter(|_| is_decided(route) && !(all_fit && self.is_new_table(route)))
        };
        plan(
            observed,
            &self.settings.vips,
            self.elastic_ips(),
            self.settings.tunable.create_missing,
            destination,
        )
    }

    /// How long after a read the next one is due (FENCING.md, F-c).
    pub(super) fn read_interval(&self, now: Now) -> Duration {
        let Stage::Owning(o) = &self.stage else {
            let may_lag = now.time < self.routes.own_swaps_show_from() + FAST_READ_INTERVAL;
            let waits =
                self.waiting_to_remove(now.time).is_some_and(|waited| waited < FAST_READ_PERIOD || may_lag);
            return if waits || self.reach.is_uncertain() {
                FAST_READ_INTERVAL
            } else if self.cut_off().is_some() {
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
            self.settings.tunable.reconcile
        }
    }
}
