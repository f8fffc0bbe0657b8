//! Tracks the swaps that an owner makes during one claim (FENCING.md, F-c).
//!
//! ```text
//!   a read, or a new assignee --> intent proposed -- applied --> queue -- permit and budget --> in flight --> ended
//! ```
//!
//! Only one intent is proposed at a time. The state of each route is kept in [`record`].

mod budget;
pub(super) mod plan;
pub(super) mod record;
pub(super) mod refusals;
pub(super) mod rewrites;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::budget::Ec2CallBudgets;
use self::record::{CONTENTION_THRESHOLD, EndedSwapCall, RouteSwapRecord, SwapProgress};
use self::rewrites::RewriteBackoff;
use super::timing::{READ_LAG, READ_WAIT};
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::{CloudError, RouteSwap, SwapOutcome};
use vipd_model::{ObservedRoute, RouteKey, RouteResource, Time};

/// The routes for which the ledger has an intent but no outcome yet. The value is the intent's serial number.
type UnsettledRoutes = BTreeMap<RouteKey, u64>;

#[derive(Debug)]
pub(crate) struct RouteSwapTracker {
    records: BTreeMap<RouteKey, RouteSwapRecord>,
    intent: Option<SwapIntent>,
    claimed_at: Time,
    /// When the latest intent was proposed. The claim counts as the first intent.
    proposed_at: Time,
    /// Swaps that are waiting to be sent. Their intent is already committed.
    queue: Vec<RouteSwap>,
    budgets: Ec2CallBudgets,
    rewrites: RewriteBackoff,
    /// When EC2 last accepted a swap while more swaps were queued behind the rate limit.
    advanced_at: Option<Time>,
    /// The time of the claim. Set only if the claim came soon after another move, in which case reads may still show
    /// the routes from before that move.
    follows_recent_move: Option<Time>,
}

/// An intent that has been proposed but not yet applied. An intent is the log entry that lists the routes about to be
/// swapped.
#[derive(Debug)]
struct SwapIntent {
    serial: u64,
    swaps: Vec<RouteSwap>,
}

impl SwapIntent {
    fn routes(&self) -> impl Iterator<Item = &RouteKey> {
        self.swaps.iter().map(|swap| &swap.route)
    }
}

/// Methods that change the state, ordered by the life cycle of a swap.
impl RouteSwapTracker {
    pub(super) fn new(now: Time, follows_recent_move: bool) -> Self {
        Self {
            records: BTreeMap::new(),
            intent: None,
            claimed_at: now,
            proposed_at: now,
            queue: Vec::new(),
            budgets: Ec2CallBudgets::default(),
            rewrites: RewriteBackoff::default(),
            advanced_at: None,
            follows_recent_move: follows_recent_move.then_some(now),
        }
    }

    pub(super) fn record_mut(&mut self, route: &RouteKey) -> &mut RouteSwapRecord {
        self.records.entry(route.clone()).or_insert_with(RouteSwapRecord::new)
    }

    pub(super) fn on_proposed(&mut self, now: Time, serial: u64, swaps: Vec<RouteSwap>) {
        self.proposed_at = now;
        swaps.iter().for_each(|swap| self.record_mut(&swap.route).on_proposed(now));
        if mutant::on(Mutant::Intent) {
            return self.enqueue(swaps);
        }
        self.intent = Some(SwapIntent { serial, swaps });
    }

    pub(super) fn on_proposal_failed(&mut self, serial: u64, routes: &[RouteKey]) {
        self.intent.take_if(|intent| intent.serial == serial && intent.routes().eq(routes));
    }

    /// Drops the pending intent if it has neither failed nor been applied within `commit_wait`. It is proposed again
    /// after the next read.
    pub(super) fn drop_lost_intent(&mut self, now: Time, commit_wait: Duration) {
        self.intent.take_if(|_| now.since(self.proposed_at) >= commit_wait);
    }

    /// Queues the swaps of the pending intent once the ledger has applied it. The ledger must list every route of the
    /// intent. Comparing serial numbers is not enough: an abandoned intent with the same number but different routes
    /// may still be applied.
    pub(super) fn follow_ledger(&mut self, unsettled: &UnsettledRoutes) {
        if let Some(intent) = self
            .intent
            .take_if(|intent| intent.routes().all(|route| unsettled.get(route) >= Some(&intent.serial)))
        {
            self.enqueue(intent.swaps);
        }
    }

    /// Queues `swaps`. The ledger must already have an intent for them.
    pub(super) fn enqueue(&mut self, swaps: impl IntoIterator<Item = RouteSwap>) {
        self.queue.extend(swaps);
    }

    /// Drops any unsent swaps for `resources`.
    pub(super) fn cancel(&mut self, resources: &BTreeSet<RouteResource>) {
        let is_cancelled = |route: &RouteKey| resources.contains(&route.resource());
        self.queue.retain(|swap| !is_cancelled(&swap.route));
        self.intent.take_if(|intent| intent.routes().any(is_cancelled));
    }

    /// Drops all swaps that have not begun.
    pub(super) fn cancel_all(&mut self) {
        for swap in std::mem::take(&mut self.queue) {
            self.record_mut(&swap.route).require_swap();
        }
        self.intent = None;
    }

    /// Takes as many swaps from the queue as EC2's budgets allow. They count as in flight from now on.
    pub(super) fn send(&mut self, now: Time, unsettled: &UnsettledRoutes) -> Vec<RouteSwap> {
        // Drop queued swaps that no longer have an intent in the ledger. That happens if a delayed log entry records an
        // outcome for the route. The next read shows whether the swap is still needed.
        self.queue.retain(|swap| unsettled.contains_key(&swap.route) || mutant::on(Mutant::StillIntended));
        let sent: Vec<RouteSwap> =
            self.queue.extract_if(.., |swap| self.budgets.take(swap.action, now)).collect();
        for swap in &sent {
            self.rewrites.on_sent(swap, now);
            self.record_mut(&swap.route).on_sent();
        }
        sent
    }

    pub(super) fn on_ended(
        &mut self,
        now: Time,
        route: &RouteKey,
        call: EndedSwapCall,
        outcome: &SwapOutcome,
    ) {
        match outcome {
            SwapOutcome::Done { .. } if call.is_for_assignee && !self.queue.is_empty() => {
                self.advanced_at = Some(now)
            }
            SwapOutcome::Refused(error) if error.is_wrong_action() => {
                self.rewrites.on_refused_as_outdated(route)
            }
            SwapOutcome::Refused(CloudError::Throttled { .. }) => self.rewrites.on_throttled(route),
            _ => {}
        }
        self.record_mut(route).on_ended(now, call, outcome);
    }

    /// Schedules a swap for each misplaced Elastic IP for which `is_lost(route, last seen target)` is true.
    pub(super) fn reclaim(&mut self, is_lost: impl Fn(&RouteKey, &ObservedRoute) -> bool) {
        for (route, record) in &mut self.records {
            if record.misplaced_at().is_some_and(|shown| is_lost(route, shown)) {
                record.require_swap();
            }
        }
    }

    /// Marks every route that is not in `open` as needing no swap. Called after a read.
    pub(super) fn close_all_except(&mut self, open: &BTreeSet<&RouteKey>) {
        self.records
            .iter_mut()
            .filter(|(route, _)| !open.contains(route))
            .for_each(|(_, record)| record.close());
    }

    /// Returns the routes whose outcomes should now be recorded in the ledger. A route qualifies once all its calls
    /// have finished with a known outcome.
    pub(super) fn settled(&mut self, unsettled: &UnsettledRoutes) -> Vec<RouteKey> {
        let mut settled = Vec::new();
        for (route, record) in self.records.iter_mut().filter(|(_, record)| record.is_settled()) {
            if unsettled.contains_key(route) {
                settled.push(route.clone());
            } else {
                record.on_recorded();
            }
        }
        settled
    }

    /// Called once the signatures of all unanswered calls have expired, so that those calls can no longer take effect.
    pub(super) fn on_unknown_calls_expired(&mut self) {
        self.records.values_mut().for_each(RouteSwapRecord::on_unknown_calls_expired);
    }
}

/// Queries.
impl RouteSwapTracker {
    pub(super) fn record(&self, route: &RouteKey) -> &RouteSwapRecord {
        static UNTOUCHED: RouteSwapRecord = RouteSwapRecord::new();
        self.records.get(route).unwrap_or(&UNTOUCHED)
    }

    pub(super) fn in_flight(&self) -> impl Iterator<Item = &RouteKey> {
        self.records.iter().filter(|(_, record)| record.is_in_flight()).map(|(route, _)| route)
    }

    /// The routes whose swap is in flight or queued.
    pub(super) fn under_way(&self) -> impl Iterator<Item = &RouteKey> {
        self.queue.iter().map(|swap| &swap.route).chain(self.in_flight())
    }

    pub(super) fn is_busy(&self) -> bool {
        self.intent.is_some() || self.under_way().next().is_some()
    }

    pub(super) fn is_associating(&self) -> bool {
        self.in_flight().any(RouteKey::is_elastic)
    }

    /// Returns true if the queue is making progress: swaps are waiting for EC2's rate limit, and the last swap was
    /// accepted less than `recently` ago.
    pub(super) fn is_advancing(&self, now: Time, recently: Duration) -> bool {
        !self.queue.is_empty() && self.advanced_at.is_some_and(|at| now.since(at) < recently)
    }

    /// Returns the routes with a pending change. A change is pending until a read confirms it.
    pub(super) fn unconfirmed(&self) -> impl Iterator<Item = (&RouteKey, &RouteSwapRecord)> {
        self.records.iter().filter(|(_, record)| record.progress().is_some())
    }

    /// Whether `resource` has to move, and EC2 has not begun to move any of its routes.
    pub(super) fn is_waiting_for_ec2(&self, resource: &RouteResource) -> bool {
        let mut records = self.unconfirmed().filter(|(route, _)| route.resource() == *resource).peekable();
        records.peek().is_some() && records.all(|(_, record)| !record.has_moved())
    }

    /// Returns the routes that should be swapped now, without waiting any longer for a read. A swap that EC2 has
    /// accepted is repeated only if a read has contradicted it, and only while the route `is_unreadable`.
    pub(super) fn overdue(
        &self,
        now: Time,
        is_unreadable: impl Fn(&RouteKey) -> bool,
    ) -> impl Iterator<Item = &RouteKey> {
        self.unconfirmed()
            .filter(move |(route, record)| self.is_swap_overdue(now, route, record, &is_unreadable))
            .map(|(route, _)| route)
    }

    fn is_swap_overdue(
        &self,
        now: Time,
        route: &RouteKey,
        record: &RouteSwapRecord,
        is_unreadable: impl Fn(&RouteKey) -> bool,
    ) -> bool {
        // An Elastic IP never waits for routes, whose intents may follow each other for a long time.
        let proposed = if route.is_elastic() {
            record.proposed_at().unwrap_or(self.claimed_at)
        } else {
            self.proposed_at
        };
        let since = record.ended_at().unwrap_or_default().max(proposed);
        // An urgent route skips the wait, unless it is an Elastic IP. An Elastic IP needs the read to show whether
        // the swap would displace another Elastic IP.
        let has_waited = now.since(since) >= READ_WAIT || (record.is_urgent() && !route.is_elastic());
        let may_be_lost = record.needs_repeat(now) && is_unreadable(route);
        has_waited && (record.progress() == Some(SwapProgress::NotAccepted) || may_be_lost)
    }

    /// Whether an intent for `swap` may be proposed now.
    pub(super) fn may_propose(&self, swap: &RouteSwap, now: Time) -> bool {
        self.rewrites.allows(swap, now) && (!self.is_busy() || self.may_overtake(&swap.route))
    }

    /// Returns true if the swap of `route` may be proposed while other swaps are under way. An urgent route may
    /// overtake the swap of any other route. Routes and associations never wait for each other: an association can take
    /// seconds, and many routes can take a minute.
    fn may_overtake(&self, route: &RouteKey) -> bool {
        let is_alone_of_its_kind = || self.under_way().all(|other| other.is_elastic() != route.is_elastic());
        self.intent.is_none()
            && (self.record(route).is_urgent() || is_alone_of_its_kind())
            && self.under_way().all(|other| other != route)
    }

    /// Returns true if a read may be stale even though it shows the correct target for `route`. Shortly after a move, a
    /// read can still show the target from before that move. We therefore distrust it until EC2 has accepted our own
    /// swap. Otherwise the former assignee could remove its address while the route still points at it.
    pub(super) fn distrusts_read_of(&self, route: &RouteKey, now: Time) -> bool {
        let record = self.record(route);
        let last_move = self.follows_recent_move.max(record.stale_write_at());
        last_move.is_some_and(|at| now.since(at) < READ_LAG)
            && record.progress() == Some(SwapProgress::NotAccepted)
            && !mutant::on(Mutant::DistrustOldRead)
    }

    /// The routes that something else keeps changing, with the number of recent changes.
    pub(super) fn contended(&self, now: Time) -> BTreeMap<RouteKey, usize> {
        let counts = self.records.iter().map(|(route, record)| (route, record.recent_changes(now)));
        counts
            .filter(|(_, times)| *times >= CONTENTION_THRESHOLD)
            .map(|(route, times)| (route.clone(), times))
            .collect()
    }
}
