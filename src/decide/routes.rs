//! The managed routes, as this member last saw them, and when it reads them again (FENCING.md, F-c).

use std::collections::BTreeMap;
use std::time::Duration;

use super::owning::{READ_LAG, SIGNATURE_LIVES};
use super::plan::{self, in_sync, plan};
use super::{Effect, Engine, Now, Stage};
use crate::ledger::Ledger;
use crate::model::route::{CloudError, Destination, ObservedRoutes, READ_DEADLINE, ROUTES_MAX, Swap};
use crate::model::{Name, Resource, RouteKey, RouteTableId, Time};
use crate::mutant::{self, Mutant};

/// How often a member that does not own the VIP reads the routes. The read shows whether EC2 answers, renews the
/// credentials, and keeps a connection open.
const FOLLOWER_READS: Duration = Duration::from_secs(20);

/// The same while EC2 does not answer. A member that EC2 answers again may be the only one that can take over.
const CUT_OFF_READS: Duration = Duration::from_secs(5);

/// How long after a claim the routes are read often.
const FAST: Duration = Duration::from_secs(15);

/// The interval of these frequent reads, and the pause after a read that failed.
const AGAIN: Duration = Duration::from_secs(1);

/// How long a read may take before its answer counts as lost.
const READ_LOST: Duration = READ_DEADLINE.saturating_add(Duration::from_secs(5));

/// What this member knows of the managed routes.
#[derive(Debug)]
pub(super) struct Routes {
    /// The newest successful read, and when it began.
    observed: Option<(Time, ObservedRoutes)>,
    /// When this member learned of the newest claim, or that its move has reached every table.
    moved: Time,
    /// When this member's last swap ended. At first it is the start of the process, whose predecessor may have swapped.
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

    /// Makes the next read due at `at`, if it is not due earlier. A read in progress counts.
    pub(super) fn read_by(&mut self, at: Time) {
        self.next = self.next.min(at);
    }

    /// Makes a read due that begins at `now` or later. If one is in progress, another one follows it, because its
    /// answer may be outdated.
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

    /// The same for a read that began at `from` or later.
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
        // The owner may have pointed a route at this member, which reads show as late as this member's own swaps.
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
        let mut tables = self.settings.tables.clone();
        // Before the first read, only the ledger knows the tables that an earlier owner has found by tag.
        let remembered = self.ledger.assignment.zones.keys().filter(|_| self.observed().is_none());
        for table in self.observed().into_iter().flat_map(|observed| &observed.tables).chain(remembered) {
            if !tables.contains(table) {
                tables.push(table.clone());
            }
        }
        tables
    }

    /// Every managed route, in the order in which they are swapped.
    pub(super) fn managed_routes(&self) -> Vec<RouteKey> {
        let (tables, elastic_ips) = (self.managed_tables(), self.elastic_ips());
        // Tags may add more routes than that. Reads find them, and later intents cover them.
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

    /// Where `route` leads if `member` serves it; `None` if the member has not reported that.
    pub(super) fn destination(&self, route: &RouteKey, member: &Name) -> Option<Destination> {
        let eni = if *member == self.settings.me { &self.settings.eni } else { &self.peers.get(member)?.eni };
        let private_ip = match route {
            RouteKey::Overlay { .. } => None,
            RouteKey::Elastic { allocation } => Some(self.private_ip(member, allocation)?),
        };
        Some(Destination { eni: eni.clone()?, private_ip })
    }

    /// The call that points `route` at `member`.
    pub(super) fn swap_to(&self, route: &RouteKey, member: &Name) -> Option<Swap> {
        plan::swap(self.observed(), route, self.destination(route, member)?, self.settings.create_missing)
    }

    pub(super) fn on_routes_read(
        &mut self,
        now: Now,
        asked: Time,
        result: Result<ObservedRoutes, CloudError>,
        out: &mut Vec<Effect>,
    ) {
        if self.routes.asked.take_if(|at| *at == asked).is_none() {
            return;
        }
        match result {
            Ok(observed) => self.on_observed(now, asked, observed, out),
            Err(error) => {
                self.reach.failed(asked, &error);
                self.routes.read_error = Some(error.to_string());
            }
        }
        // If another read was requested since this one began, `next` is later than `asked`, and stays.
        // Otherwise the routes just read determine when the next read is due.
        if self.routes.next <= asked {
            self.routes.next = asked + self.read_interval(now);
        }
    }

    fn on_observed(&mut self, now: Now, asked: Time, observed: ObservedRoutes, out: &mut Vec<Effect>) {
        self.routes.read_error = None;
        self.reach.answered(now.time);
        if let Some(eni) = &self.settings.eni {
            let owns = self.ledger.owner() == Some(&self.settings.me);
            self.reach.on_observed(now.time, eni, &observed, owns);
        }
        let is_decided =
            matches!(&self.stage, Stage::Owning(o) if !self.awaits_first_assignment(&o.assigner));
        let destination =
            |route: &RouteKey| self.destination(route, self.server_of(route)).filter(|_| is_decided);
        let fixes = plan(
            &observed,
            &self.settings.vips,
            self.elastic_ips(),
            self.settings.create_missing,
            destination,
        );
        let all_right = in_sync(&fixes, &observed);
        self.routes.observed = Some((asked, observed));
        self.forget_unmanaged_resources();
        self.stage = match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Owning(mut o) => {
                self.correct_routes(now, asked, &mut o, fixes, all_right, out);
                Stage::Owning(o)
            }
            other
            @ (Stage::Idle | Stage::Claiming(_) | Stage::HandingOver(_) | Stage::Transferred { .. }) => other,
        };
    }

    /// How long after a read the next one is due (FENCING.md, F-c).
    fn read_interval(&self, now: Now) -> Duration {
        let Stage::Owning(o) = &self.stage else {
            let may_lag = now.time < self.routes.own_swaps_show_from() + AGAIN;
            let waits = self.waiting_to_remove(now.time).is_some_and(|waited| waited < FAST || may_lag);
            return if waits || self.reach.is_uncertain() {
                AGAIN
            } else if self.cut_off().is_some() {
                CUT_OFF_READS
            } else {
                FOLLOWER_READS
            };
        };
        if mutant::on(Mutant::ReadBack) {
            return SIGNATURE_LIVES;
        }
        let stray = self.ledger.stray && !mutant::on(Mutant::Stray);
        let failed = self.routes.read_error.is_some();
        let age = now.time.since(o.since);
        if age < Duration::from_millis(500) {
            Duration::from_millis(250)
        } else if age < Duration::from_secs(1) {
            Duration::from_millis(500)
        } else if age < FAST || (stray && age < SIGNATURE_LIVES) || o.has_to_correct() || failed {
            AGAIN
        } else {
            self.settings.reconcile
        }
    }

    pub(super) fn schedule_read(&mut self, now: Now, out: &mut Vec<Effect>) {
        let commit_wait = self.commit_wait();
        if let Stage::Owning(o) = &mut self.stage {
            o.drop_lost_intent(now, commit_wait);
        }
        // The adapter ends every read by its deadline, with an error if necessary. If its answer is lost, the next read
        // does not wait for it.
        let lost =
            if mutant::on(Mutant::WaitForWholeRead) { self.settings.attempt_timeout * 3 } else { READ_LOST };
        let free = self.routes.asked.is_none_or(|at| now.time.since(at) >= lost);
        // A witness never owns the VIP, so nobody needs its view of the routes. It may have no AWS role at all.
        if free && now.time >= self.routes.next && !self.is_witness(&self.settings.me) {
            (self.routes.asked, self.routes.next) = (Some(now.time), now.time);
            out.push(Effect::ReadRoutes);
        }
    }
}
