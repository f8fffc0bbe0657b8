//! Whether EC2 lets this member change the routes. The member learns this from the responses to its swaps, and from one
//! DryRun a minute. The DryRuns check the tables in rotation, and are suspended during and just after a move. After a
//! change of the IAM policy, denied tables are checked sooner.
//!
//! In this module, "table" also covers Elastic IPs, because EC2 grants permissions per Elastic IP just as it does per
//! table.
//!
//! A denial lowers a member's rank, but does not make the member ineligible (docs/decisions/0025). A member that may
//! change two of three tables is a better owner than nobody.

use std::collections::BTreeMap;

use super::timing::{
    DENIAL_RECHECK_INTERVAL, DRY_RUN_INTERVAL, DRY_RUN_QUIET_PERIOD, POLICY_LAG, REPORT_DEADLINE,
};
use super::{Effect, Engine, Notice, Now, Peer, Stage};
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::{CloudError, Swap};
use vipd_model::{Resource, Time};

/// The latest result from EC2 on whether this member may change one table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Permission {
    pub at: Time,
    pub denied: Option<Denied>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Denied {
    /// When EC2 first denied the permission.
    pub since: Time,
    pub why: String,
}

#[derive(Debug)]
pub struct Permissions {
    known: BTreeMap<Resource, Permission>,
    /// For each table, when a DryRun last failed with `NotFound`. The table then counts as checked, although EC2 has
    /// neither allowed nor denied the change.
    not_found: BTreeMap<Resource, Time>,
    /// For each table, when another member last reported a new denial.
    denial_reported: BTreeMap<Resource, Time>,
    /// When we last learned that some member, possibly this one, had regained a permission.
    policy_corrected: Option<Time>,
    /// When the next DryRun is due.
    next: Time,
    /// When the DryRun in progress was sent.
    asked: Option<Time>,
    /// When the newest DryRun was sent.
    last: Option<Time>,
    /// When a move was last seen under way.
    moved: Time,
    /// True if the last regular DryRun jumped the queue to check a denied table (denied to this member or to the
    /// owner). If so, the next DryRun picks the least recently checked of all tables.
    hurried: bool,
    /// True if the EC2 endpoint has ignored the DryRun flag and executed the call for real. If so, no further DryRun is
    /// sent (FENCING.md, section 4).
    ignored: bool,
}

/// A DryRun that is due.
pub(super) struct DryRun {
    swap: Swap,
    /// The next value of [`Permissions::hurried`].
    is_hurried: bool,
}

impl Permissions {
    pub(super) fn new(now: Time) -> Self {
        Self {
            known: BTreeMap::new(),
            not_found: BTreeMap::new(),
            denial_reported: BTreeMap::new(),
            policy_corrected: None,
            next: now,
            asked: None,
            last: None,
            moved: now,
            hurried: false,
            ignored: false,
        }
    }

    pub(super) fn record_allowed(&mut self, now: Time, table: &Resource) {
        if self.is_denied(table) {
            self.policy_corrected = Some(now);
        }
        self.known.insert(table.clone(), Permission { at: now, denied: None });
    }

    /// Records which permissions a peer has lost or regained since its previous report.
    pub(super) fn on_peer_report(&mut self, now: Time, before: &Peer, report: &Peer) {
        if before.denied.keys().any(|table| report.allowed.contains_key(table)) {
            self.policy_corrected = Some(now);
        }
        let begun = report.denied.keys().filter(|table| !before.denied.contains_key(*table));
        self.denial_reported.extend(begun.map(|table| (table.clone(), now)));
    }

    /// Records that EC2 denied us permission to change `table`. Returns true if the table was not already denied.
    pub(super) fn record_denied(&mut self, now: Time, table: &Resource, why: String) -> bool {
        let before = self.known.get(table).and_then(|right| right.denied.as_ref());
        let since = before.map_or(now, |denied| denied.since);
        let is_news = before.is_none();
        self.known.insert(table.clone(), Permission { at: now, denied: Some(Denied { since, why }) });
        is_news
    }

    /// Records a DryRun that failed with `NotFound`. If the table was already denied, treats the denial as confirmed at
    /// `now`.
    fn record_not_found(&mut self, now: Time, table: &Resource) {
        self.not_found.insert(table.clone(), now);
        if let Some(right) = self.known.get_mut(table).filter(|right| right.denied.is_some()) {
            right.at = now;
        }
    }

    /// Returns when EC2 last responded to a DryRun or a swap for `table`.
    fn checked_at(&self, table: &Resource) -> Option<Time> {
        self.known.get(table).map(|right| right.at).max(self.not_found.get(table).copied())
    }

    /// Returns true if we should run an extra DryRun on `table`, which the owner lacks permission to change. If we have
    /// never checked the table, the DryRun is due immediately. Otherwise it is due `POLICY_LAG` after the denial was
    /// reported. If there is no response within a minute, the table goes back to the regular rotation.
    fn needs_check(&self, now: Time, table: &Resource) -> bool {
        let Some(checked) = self.checked_at(table) else { return !mutant::on(Mutant::CheckInTurn) };
        let Some(reported) = self.denial_reported.get(table) else { return false };
        let due = *reported + POLICY_LAG;
        let is_due = checked < due && (due..due + DRY_RUN_INTERVAL).contains(&now);
        is_due && !self.is_denied(table) && !mutant::on(Mutant::RecheckInTurn)
    }

    pub(super) fn denied_tables(&self) -> impl Iterator<Item = &Resource> {
        self.denials().map(|(table, _)| table)
    }

    pub(super) fn is_denied(&self, table: &Resource) -> bool {
        self.known.get(table).is_some_and(|right| right.denied.is_some())
    }

    /// Returns true if `peer` has every permission that we lack. A permission counts only if EC2 confirmed it for
    /// `peer` after we were first denied it.
    pub(super) fn are_granted_to(&self, peer: &Peer) -> bool {
        let is_granted = |(table, denied): (&Resource, &Denied)| {
            peer.allowed.get(table).is_some_and(|at| *at > denied.since + REPORT_DEADLINE)
        };
        self.denials().all(is_granted)
    }

    /// Describes the permissions that this member lacks, or returns `None` if no denial is known.
    pub(super) fn denial(&self) -> Option<String> {
        let (_, first) = self.denials().next()?;
        let more = self.denials().count() - 1;
        let more = if more > 0 { format!(" (and {more} more denied)") } else { String::new() };
        Some(format!("{}{more}", first.why))
    }

    pub(super) fn denials(&self) -> impl Iterator<Item = (&Resource, &Denied)> {
        self.known.iter().filter_map(|(table, right)| Some((table, right.denied.as_ref()?)))
    }

    pub(super) fn on_dry_run_ended(
        &mut self,
        now: Now,
        swap: &Swap,
        result: Result<(), CloudError>,
        out: &mut Vec<Effect>,
    ) {
        self.asked = None;
        match result {
            Ok(()) => self.record_allowed(now.time, &swap.route.resource()),
            Err(error @ CloudError::Unauthorized { .. }) => {
                let (table, why) = (swap.route.resource(), error.to_string());
                if self.record_denied(now.time, &table, why.clone()) {
                    out.push(Effect::Report(Notice::Denied { resource: table, why }));
                }
            }
            Err(error @ CloudError::DryRunIgnored { .. }) => {
                self.ignored = true;
                let table = swap.route.resource();
                out.push(Effect::Report(Notice::Denied { resource: table, why: error.to_string() }));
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
    pub(super) fn on_move(&mut self, now: Time) {
        self.moved = now;
    }

    pub(super) fn send(&mut self, now: Time, dry_run: DryRun) -> Effect {
        self.next = now + DRY_RUN_INTERVAL;
        (self.asked, self.last, self.hurried) = (Some(now), Some(now), dry_run.is_hurried);
        Effect::DryRun(dry_run.swap)
    }

    /// Forgets what EC2 said about tables that the group no longer manages.
    pub(super) fn retain(&mut self, managed: &[Resource]) {
        self.known.retain(|table, _| managed.contains(table));
        self.not_found.retain(|table, _| managed.contains(table));
        self.denial_reported.retain(|table, _| managed.contains(table));
    }
}

impl Engine {
    /// Returns the latest known permission for each table.
    pub fn permissions(&self) -> &BTreeMap<Resource, Permission> {
        &self.permissions.known
    }

    /// Returns a denied table to recheck, if the IAM policy may have been fixed since our latest denial. An owner runs
    /// this check before it hands over. If EC2 denies this table again, we assume that the other denials still apply
    /// too.
    pub(super) fn doubted_denial(&self) -> Option<&Resource> {
        if self.permissions.ignored {
            return None;
        }
        let corrected = self.last_sign_of_correction();
        let denied = self.permissions.known.iter().filter(|(_, right)| right.denied.is_some());
        let (_, newest) = denied.clone().max_by_key(|(_, right)| right.at)?;
        let (oldest, _) = denied.min_by_key(|(_, right)| right.at)?;
        corrected.is_some_and(|at| at > newest.at).then_some(oldest)
    }

    /// Returns when we last saw a sign that the IAM policy may have been fixed. There are two such signs: another
    /// member has a permission that we lack, or any member has regained a permission.
    fn last_sign_of_correction(&self) -> Option<Time> {
        let others = self.peers.values().filter(|peer| peer.reachable);
        let allowed = others.flat_map(|peer| {
            self.permissions.denied_tables().filter_map(|table| peer.allowed.get(table).copied())
        });
        allowed.max().max(self.permissions.policy_corrected)
    }

    /// Returns a table that we should check because the owner has been denied permission to change it. The owner needs
    /// our result to find a member that has the permission.
    fn unchecked_denial(&self) -> Option<&Resource> {
        let owner = self.ledger.owner().and_then(|owner| self.peers.get(owner))?;
        let mut unchecked = owner.denied.keys().filter(|table| self.permissions.needs_check(self.now, table));
        unchecked.find(|table| self.managed_resources().contains(table))
    }

    /// Returns true if a move is in progress or may be about to start. DryRuns are suspended during that time, because
    /// they share an EC2 rate limit with the move's swaps.
    pub(super) fn may_move(&self) -> bool {
        let claimed = self.ledger.claim.as_ref().is_some_and(|claim| !claim.done);
        let is_changing_owner =
            matches!(self.stage, Stage::Claiming(_) | Stage::HandingOver(_) | Stage::Transferred { .. });
        // No move will happen if this leader is ineligible and no other member can own the VIP.
        let will_move = is_changing_owner && self.nobody_may_own().is_none();
        claimed || will_move || self.raft.leader.is_none() || self.ledger.handover.is_some()
    }

    /// The DryRun to send now, if it is time for one.
    pub(super) fn due_dry_run(&self, now: Time) -> Option<DryRun> {
        let permissions = &self.permissions;
        // Wait for the DryRun in progress, but not forever, in case its result was lost. A DryRun normally finishes
        // within `attempt_timeout`.
        let is_waiting =
            permissions.asked.is_some_and(|at| now.since(at) < self.settings.attempt_timeout * 2);
        let is_near_move = now.since(permissions.moved) < DRY_RUN_QUIET_PERIOD;
        if is_waiting || is_near_move || permissions.ignored || self.is_witness(&self.settings.me) {
            return None;
        }
        let may_hurry = permissions.last.is_none_or(|at| now.since(at) >= DENIAL_RECHECK_INTERVAL);
        let out_of_turn = self.doubted_denial().or_else(|| self.unchecked_denial()).filter(|_| may_hurry);
        if out_of_turn.is_none() && now < permissions.next {
            return None;
        }
        let route = out_of_turn
            .and_then(|table| self.managed_routes().into_iter().find(|route| route.resource() == *table));
        match route.and_then(|route| self.swap_to(&route, &self.settings.me)) {
            Some(swap) => Some(DryRun { swap, is_hurried: permissions.hurried }),
            None => self.dry_run_in_turn(),
        }
    }

    /// Returns a DryRun for the least recently checked table. One in every two DryRuns gives priority to denied tables.
    /// This includes the owner's denied tables as well as our own.
    fn dry_run_in_turn(&self) -> Option<DryRun> {
        let mut routes = self.managed_routes();
        routes.retain(|route| self.swap_to(route, &self.settings.me).is_some());
        let owners = self.ledger.owner().and_then(|owner| self.peers.get(owner));
        let urgent = |table: &Resource| {
            self.permissions.is_denied(table) || owners.is_some_and(|peer| peer.denied.contains_key(table))
        };
        // EC2 grants permissions per table, so checking one VIP per table is enough. Ties go to the first route in the
        // list.
        let oldest = |hurry: bool| {
            let fits = routes.iter().filter(|route| !hurry || urgent(&route.resource()));
            fits.min_by_key(|route| self.permissions.checked_at(&route.resource()))
        };
        let is_hurried = !self.permissions.hurried && oldest(true).is_some();
        Some(DryRun { swap: self.swap_to(oldest(is_hurried)?, &self.settings.me)?, is_hurried })
    }
}
