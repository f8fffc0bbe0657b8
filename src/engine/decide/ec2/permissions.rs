//! Whether EC2 lets this member change the routes. The member learns this from the responses to its swaps, and from one
//! DryRun a minute. The DryRuns check the tables in rotation, and are suspended during and just after a move.
//!
//! If the owner cannot correct a route, the other members check that table at once, even during a move. The owner gives a
//! turn only to a member that has proved its permission (`choice/stuck/turns.rs`).
//!
//! In this module, "table" also covers Elastic IPs, because EC2 grants permissions per Elastic IP just as it does per
//! table.
//!
//! A denial lowers a member's rank, but does not make the member ineligible (docs/internals/decisions/0025). A member that may
//! change two of three tables is a better owner than nobody.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::decide::timing::{DENIAL_RECHECK_INTERVAL, DRY_RUN_INTERVAL, DRY_RUN_QUIET_PERIOD};
use crate::decide::{Effect, Engine, LogNotice, OwnershipStage, StepTime};
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::{CloudError, CloudErrorExplanation, RouteSwap};
use vipd_model::{RouteKey, RouteResource, Time};

/// The latest result from EC2 on whether this member may change one table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RoutePermission {
    pub at: Time,
    pub denial: Option<PermissionDenial>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PermissionDenial {
    pub why: CloudErrorExplanation,
    /// When EC2 first said so.
    pub since: Time,
}

#[derive(Debug)]
pub(crate) struct RoutePermissions {
    known: BTreeMap<RouteResource, RoutePermission>,
    /// For each table, when a DryRun last failed with `NotFound`. The table then counts as checked, although EC2 has
    /// neither allowed nor denied the change.
    not_found: BTreeMap<RouteResource, Time>,
    /// The tables whose routes the owner cannot correct, each with the time at which this member learned that.
    needs_proof_since: BTreeMap<RouteResource, Time>,
    /// The earliest time for the next DryRun on such a table.
    next_proof_at: Time,
    /// When the next DryRun is due.
    next_dry_run_at: Time,
    /// When the DryRun in progress was sent.
    dry_run_sent_at: Option<Time>,
    /// When a move was last seen under way.
    last_move_at: Time,
    /// True if the last DryRun jumped the queue to check a denied table (denied to this member or to the
    /// owner). If so, the next DryRun picks the least recently checked of all tables.
    was_last_prioritized: bool,
    /// True if the EC2 endpoint has ignored the DryRun flag and executed the call for real. If so, no further DryRun is
    /// sent (FENCING.md, section 4).
    is_dry_run_ignored: bool,
}

/// A DryRun that is due.
pub(crate) struct PermissionDryRun {
    swap: RouteSwap,
    /// The next value of [`RoutePermissions::was_last_prioritized`].
    is_prioritized: bool,
}

impl RoutePermissions {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            known: BTreeMap::new(),
            not_found: BTreeMap::new(),
            needs_proof_since: BTreeMap::new(),
            next_proof_at: now,
            next_dry_run_at: now,
            dry_run_sent_at: None,
            last_move_at: now,
            was_last_prioritized: false,
            is_dry_run_ignored: false,
        }
    }

    pub(crate) fn record_allowed(&mut self, now: Time, table: &RouteResource) {
        if self.is_denied(table) {
            // The policy has been corrected, so the other denials have probably ended too.
            (self.next_dry_run_at, self.was_last_prioritized) =
                (self.next_dry_run_at.min(now + DENIAL_RECHECK_INTERVAL), false);
        }
        self.known.insert(table.clone(), RoutePermission { at: now, denial: None });
    }

    /// Records that EC2 denied us permission to change `table`. Returns true if the table was not already denied.
    pub(crate) fn record_denied(
        &mut self,
        now: Time,
        table: &RouteResource,
        why: CloudErrorExplanation,
    ) -> bool {
        let before = self.denied_during(table).map(|period| *period.start());
        let denial = Some(PermissionDenial { why, since: before.unwrap_or(now) });
        self.known.insert(table.clone(), RoutePermission { at: now, denial });
        before.is_none()
    }

    /// Records a DryRun that failed with `NotFound`. If the table was already denied, treats the denial as confirmed at
    /// `now`.
    fn record_not_found(&mut self, now: Time, table: &RouteResource) {
        self.not_found.insert(table.clone(), now);
        if let Some(right) = self.known.get_mut(table).filter(|right| right.denial.is_some()) {
            right.at = now;
        }
    }

    /// Returns when EC2 last responded to a DryRun or a swap for `table`.
    fn checked_at(&self, table: &RouteResource) -> Option<Time> {
        self.known.get(table).map(|right| right.at).max(self.not_found.get(table).copied())
    }

    pub(crate) fn is_denied(&self, table: &RouteResource) -> bool {
        self.denied_during(table).is_some()
    }

    /// Returns the time from EC2's first denial of `table` to its latest.
    pub(crate) fn denied_during(&self, table: &RouteResource) -> Option<RangeInclusive<Time>> {
        let permission = self.known.get(table)?;
        Some(permission.denial.as_ref()?.since..=permission.at)
    }

    /// Replaces the tables whose routes the owner cannot correct.
    pub(crate) fn set_needs_proof(&mut self, now: Time, tables: Vec<RouteResource>) {
        let known = std::mem::take(&mut self.needs_proof_since);
        self.needs_proof_since.extend(tables.into_iter().map(|table| {
            let since = known.get(&table).copied().unwrap_or(now);
            (table, since)
        }));
    }

    /// Returns true if the owner waits for this member to check `table`.
    fn needs_proof(&self, table: &RouteResource) -> bool {
        self.needs_proof_since.get(table).is_some_and(|since| self.checked_at(table) < Some(*since))
    }

    /// Describes the permissions that this member lacks, or returns `None` if no denial is known.
    pub(crate) fn denial(&self) -> Option<String> {
        let (_, first) = self.denials().next()?;
        let more = self.denials().count() - 1;
        let more = if more > 0 { format!(" (and {more} more denied)") } else { String::new() };
        Some(format!("{}{more}", first.why))
    }

    pub(crate) fn denials(&self) -> impl Iterator<Item = (&RouteResource, &PermissionDenial)> {
        self.known.iter().filter_map(|(table, right)| Some((table, right.denial.as_ref()?)))
    }

    pub(crate) fn on_dry_run_ended(
        &mut self,
        now: StepTime,
        swap: &RouteSwap,
        result: Result<(), CloudError>,
        out: &mut Vec<Effect>,
    ) {
        self.dry_run_sent_at = None;
        match result {
            Ok(()) => self.record_allowed(now.time, &swap.route.resource()),
            Err(error @ CloudError::Unauthorized { .. }) => {
                let table = swap.route.resource();
                if self.record_denied(now.time, &table, error.explain()) {
                    out.push(Effect::Notify(LogNotice::PermissionDenied {
                        resource: table,
                        why: error.to_string(),
                    }));
                }
            }
            Err(error @ CloudError::DryRunIgnored { .. }) => {
                self.is_dry_run_ignored = true;
                let table = swap.route.resource();
                out.push(Effect::Notify(LogNotice::PermissionDenied {
                    resource: table,
                    why: error.to_string(),
                }));
            }
            // EC2 did not find the resource to change, so the response does not show whether we have permission.
            Err(CloudError::NotFound { .. }) if !mutant::on(Mutant::NotFoundIsChecked) => {
                self.record_not_found(now.time, &swap.route.resource())
            }
            // Other errors say nothing about permissions.
            Err(_) => {}
        }
    }

    /// Postpones DryRuns, because a move is in progress or may be about to start.
    pub(crate) fn on_move(&mut self, now: Time) {
        self.last_move_at = now;
    }

    pub(crate) fn send(&mut self, now: Time, dry_run: PermissionDryRun) -> Effect {
        self.next_dry_run_at = now + DRY_RUN_INTERVAL;
        if self.needs_proof(&dry_run.swap.route.resource()) {
            self.next_proof_at = now + DENIAL_RECHECK_INTERVAL;
        }
        self.dry_run_sent_at = Some(now);
        self.was_last_prioritized = dry_run.is_prioritized;
        Effect::DryRun(dry_run.swap)
    }

    /// Forgets what EC2 said about tables that the cluster no longer manages.
    pub(crate) fn retain(&mut self, managed: &[RouteResource]) {
        self.known.retain(|table, _| managed.contains(table));
        self.not_found.retain(|table, _| managed.contains(table));
    }
}

impl Engine {
    /// Returns the latest known permission for each table.
    pub(crate) fn permissions(&self) -> &BTreeMap<RouteResource, RoutePermission> {
        &self.permissions.known
    }

    /// Returns true if a move is in progress or may be about to start. DryRuns are suspended during that time, because
    /// they share an EC2 rate limit with the move's swaps.
    pub(crate) fn is_move_likely(&self) -> bool {
        let claimed = self.ledger.claim.as_ref().is_some_and(|claim| !claim.done);
        let is_changing_owner = matches!(
            self.stage,
            OwnershipStage::Claiming(_) | OwnershipStage::HandingOver(_) | OwnershipStage::Transferred { .. }
        );
        // No move will happen if this leader is ineligible and no other member can own the VIP.
        let will_move = is_changing_owner && self.why_nobody_may_own().is_none();
        claimed || will_move || self.raft.leader.is_none() || self.ledger.handover.is_some()
    }

    /// The DryRun to send now, if it is time for one.
    pub(crate) fn due_dry_run(&self, now: Time) -> Option<PermissionDryRun> {
        let permissions = &self.permissions;
        // Wait for the DryRun in progress, but not forever, in case its result was lost. A DryRun normally finishes
        // within `attempt_timeout`.
        let is_waiting =
            permissions.dry_run_sent_at.is_some_and(|at| now.since(at) < self.settings.attempt_timeout * 2);
        if is_waiting || permissions.is_dry_run_ignored || self.is_witness(&self.settings.me) {
            return None;
        }
        let is_near_move = now.since(permissions.last_move_at) < DRY_RUN_QUIET_PERIOD;
        let is_due = now >= permissions.next_dry_run_at && !is_near_move;
        self.dry_run_for_proof(now).or_else(|| is_due.then(|| self.dry_run_in_rotation())?)
    }

    /// The tables with a wrong route that the owner cannot correct, because EC2 denies it that table or does not answer it.
    pub(crate) fn tables_owner_cannot_correct(&self) -> Vec<RouteResource> {
        let Some(owner) =
            self.ledger.owner().and_then(|owner| self.peers.get(owner)).filter(|owner| owner.is_reachable)
        else {
            return Vec::new();
        };
        let denied = owner
            .wrong_routes
            .keys()
            .map(RouteKey::resource)
            .filter(|table| owner.denied_resources.contains_key(table));
        if owner.ec2_problem.is_none() {
            return denied.collect();
        }
        let unread = self.wrong_routes().into_keys().map(|route| route.resource());
        denied.chain(unread).collect()
    }

    fn dry_run_for_proof(&self, now: Time) -> Option<PermissionDryRun> {
        let permissions = &self.permissions;
        if permissions.needs_proof_since.is_empty() || now < permissions.next_proof_at {
            return None;
        }
        let routes =
            self.managed_routes().into_iter().filter(|route| permissions.needs_proof(&route.resource()));
        let swap = routes.filter_map(|route| self.swap_to(&route, &self.settings.me)).next()?;
        Some(PermissionDryRun { swap, is_prioritized: true })
    }

    /// Returns a DryRun for the least recently checked table. One in every two DryRuns gives priority to denied tables.
    /// This includes the owner's denied tables as well as our own.
    fn dry_run_in_rotation(&self) -> Option<PermissionDryRun> {
        let mut routes = self.managed_routes();
        routes.retain(|route| self.swap_to(route, &self.settings.me).is_some());
        let is_prioritized =
            !self.permissions.was_last_prioritized && self.least_recently_checked(&routes, true).is_some();
        Some(PermissionDryRun {
            swap: self.swap_to(self.least_recently_checked(&routes, is_prioritized)?, &self.settings.me)?,
            is_prioritized,
        })
    }

    /// EC2 grants permissions per table, so checking one VIP per table is enough. Ties go to the first route in the
    /// list.
    fn least_recently_checked<'a>(&self, routes: &'a [RouteKey], only_denied: bool) -> Option<&'a RouteKey> {
        let fits =
            routes.iter().filter(|route| !only_denied || self.is_denied_here_or_to_owner(&route.resource()));
        fits.min_by_key(|route| self.permissions.checked_at(&route.resource()))
    }

    fn is_denied_here_or_to_owner(&self, table: &RouteResource) -> bool {
        let owner = self.ledger.owner().and_then(|owner| self.peers.get(owner));
        self.permissions.is_denied(table)
            || owner.is_some_and(|peer| peer.denied_resources.contains_key(table))
    }
}
