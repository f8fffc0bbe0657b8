//! Decides when to add the VIP to this member's interface, and when to remove it.
//!
//! The routes determine which host receives the clients' packets. The address only lets a host answer those packets, so
//! removing it is not a form of fencing. Adding the address needs a permit, except when the last owner restores it
//! after a reboot. A member that does not own the VIP keeps the address as long as any route points at it, because no
//! other member would answer the clients that use that route. With zonal routing every member has the address, whether
//! or not there is a leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::decide::timing::{
    ADDRESS_LINGER, ADDRESS_RETRY, ADDRESS_TIMEOUT, CONNECTION_CLOSE_WAIT, QUORUM_WAIT, READ_LAG,
    REFRESH_INTERVAL_MAX, REFUSAL_PENALTY, ROUTE_LAG_MAX, on_slewed_clock,
};
use crate::decide::{Effect, Engine, LogNotice, MemberSettings, OwnershipStage, Permit, StepTime};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Epoch, Health, ObservedRoute, QuorumLossPolicy, RoutingMode, Term, Time, Vip};

/// A member counts as unhealthy once the kernel has refused to add an address this many times in a row. Otherwise the
/// routes would send clients to a host that lacks the address.
const UNHEALTHY_AFTER_REFUSALS: u32 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AddressOperation {
    Add,
    Remove,
    /// Set a lifetime on the address, so that the kernel removes it when `relay.limit_s` runs out.
    Limit,
}

/// Tracks the VIPs on this member's interface, and the attempts to add or remove them.
#[derive(Debug, Default)]
pub(crate) struct AddressTracker {
    present: BTreeSet<Vip>,
    /// The newest attempt to change each address.
    attempts: BTreeMap<Vip, AddressAttempt>,
    lifetimes: BTreeMap<Vip, AddressLifetime>,
    /// When the kernel lifetimes were last renewed.
    refreshed_at: Option<Time>,
    /// The last time at which this member needed the addresses for zonal routing.
    last_zonal: Option<Time>,
    refusal: Option<KernelAddressRefusal>,
    /// The reason why IPv6 VIPs cannot be added on this host, if any.
    ipv6_problem: Option<String>,
    /// Set while this member has to give up its address, normally because another member owns the VIP.
    release: Option<VipReleaseProgress>,
    /// The first Raft term that this process saw. Before the restart, this member may have claimed the VIP in that term
    /// or any earlier term.
    first_term: Option<Term>,
}

/// An attempt to change an address.
#[derive(Debug)]
struct AddressAttempt {
    /// The earliest time for the next attempt.
    retry_at: Time,
    operation: AddressOperation,
    /// The number of consecutive attempts that the kernel has refused.
    refusals: u32,
}

/// Records that the kernel has repeatedly refused to add addresses.
#[derive(Debug)]
struct KernelAddressRefusal {
    at: Time,
    /// How long after `at` this member counts as unhealthy.
    penalty: Duration,
    why: String,
    vips: BTreeSet<Vip>,
}

/// Tracks this member's progress in giving up its address after another member has become the owner.
#[derive(Debug)]
pub(crate) struct VipReleaseProgress {
    /// The epoch of the new owner's claim.
    epoch: Option<Epoch>,
    /// When this member learned of the new owner.
    since: Time,
    /// When this member learned that no route leads here any more. `None` as long as a route may still lead here.
    unrouted_since: Option<Time>,
    had_address: bool,
    /// When this member first suspected that the routes had been pointed here from outside the cluster. From then on it
    /// relies on its own reads instead of the ledger. This lasts until the address is removed, even if the owner
    /// changes.
    distrusts_ledger_since: Option<Time>,
}

impl VipReleaseProgress {
    fn is_routed_here_manually(&self) -> bool {
        self.distrusts_ledger_since.is_some() && self.unrouted_since.is_none()
    }
}

/// The state of an address's lifetime in the kernel. Only changes made by this process are tracked, so the lifetime is
/// unknown after a restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AddressLifetime {
    /// This process has added the address. Its lifetime is unlimited, or is renewed regularly (`vip.lifetime_s`).
    Lasting,
    /// We have asked the kernel to clear the address's expiry, but we do not check whether that succeeded. To be safe,
    /// an owner adds the address again once it has a permit.
    Renewed,
    /// The address expires at the relay's limit (`relay.limit_s`).
    Limited,
}

/// The engine state that [`AddressTracker`] needs for its decisions.
pub(crate) struct AddressInputs {
    goal: AddressGoal,
    /// True if the addresses must not expire, because routes may lead here indefinitely.
    must_last: bool,
    /// Whether all addresses were present at some point under this claim. If so, an address that is missing now was
    /// removed by something other than vipd.
    had_addresses: bool,
    has_interface: bool,
}

#[derive(PartialEq, Eq)]
enum AddressGoal {
    /// All addresses must be present. Adding one needs a permit.
    Have(Permit),
    /// All addresses must be present, and are added without a permit.
    HaveZonal,
    /// Keep the addresses that are present, but do not add any.
    Keep,
    /// Like `Keep`, but also add the given addresses, because their routes point at this member. No permit is needed.
    Restore(BTreeSet<Vip>),
    /// Like `Keep`, but only until the given time. The addresses are still needed for connections that were opened
    /// before the VIP moved away.
    KeepUntil(Time),
    Remove,
}

impl AddressTracker {
    pub(crate) fn present(&self) -> &BTreeSet<Vip> {
        &self.present
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.present.is_empty()
    }

    pub(crate) fn on_term(&mut self, term: Term) {
        self.first_term = self.first_term.or((term > Term(0)).then_some(term));
    }

    /// Records why IPv6 VIPs cannot be added on this host. `why` is `None` if they can be added.
    pub(crate) fn on_blocked(&mut self, why: Option<String>) {
        if why.is_none() && self.ipv6_problem.is_some() {
            // The host was repaired, so forget the earlier refusals and cancel their retry delays.
            self.refusal = None;
            self.attempts
                .retain(|_, trying| trying.operation != AddressOperation::Add || trying.refusals == 0);
        }
        self.ipv6_problem = why;
    }

    fn note_lifetime(&mut self, vip: Vip, life: AddressLifetime) {
        if self.present.contains(&vip) {
            self.lifetimes.insert(vip, life);
        }
    }

    /// Returns true if the kernel has neither added nor refused some VIP yet.
    pub(crate) fn is_adding(&self) -> bool {
        self.ipv6_problem.is_none()
            && self.attempts.iter().any(|(vip, trying)| {
                trying.operation == AddressOperation::Add
                    && trying.refusals == 0
                    && !self.present.contains(vip)
            })
    }

    /// Returns true while the removal of a VIP is under way. The VIP is still present, but is about to disappear.
    pub(crate) fn is_removing(&self, now: Time) -> bool {
        self.attempts.values().any(|trying| {
            trying.operation == AddressOperation::Remove && trying.refusals == 0 && now < trying.retry_at
        })
    }

    fn may_try(&self, now: StepTime, vip: Vip) -> bool {
        self.attempts.get(&vip).is_none_or(|trying| now.time >= trying.retry_at)
    }

    fn begin(&mut self, now: StepTime, vip: Vip, attempt: AddressOperation) {
        let before = self.attempts.get(&vip).filter(|trying| trying.operation == attempt);
        let refusals = before.map_or(0, |trying| trying.refusals);
        let closing =
            if attempt == AddressOperation::Remove { CONNECTION_CLOSE_WAIT } else { Duration::ZERO };
        self.attempts.insert(
            vip,
            AddressAttempt { retry_at: now.time + closing + ADDRESS_TIMEOUT, operation: attempt, refusals },
        );
    }

    /// Handles an update from the kernel. `present` is the set of VIPs that are now on the interface.
    pub(crate) fn on_present(
        &mut self,
        present: BTreeSet<Vip>,
        s: &AddressInputs,
        settings: &MemberSettings,
        out: &mut Vec<Effect>,
    ) {
        if (matches!(s.goal, AddressGoal::Have(_)) && s.had_addresses) || s.goal == AddressGoal::HaveZonal {
            let lost = self.present.difference(&present);
            out.extend(lost.map(|vip| Effect::Notify(LogNotice::AddressLost { vip: *vip })));
        }
        for vip in present.difference(&self.present) {
            if self.attempts.get(vip).is_some_and(|trying| trying.operation == AddressOperation::Add) {
                self.lifetimes.insert(*vip, AddressLifetime::Lasting);
            }
        }
        self.lifetimes.retain(|vip, _| present.contains(vip));
        // If an address has appeared or disappeared, forget its last attempt, so that the next attempt is not delayed.
        let same = |v: &Vip| present.contains(v) == self.present.contains(v);
        self.attempts.retain(|v, _| same(v));
        self.present = present;
        if settings.vips.iter().all(|vip| self.present.contains(vip)) {
            self.refusal = None;
        }
    }

    /// Handles the result of an attempt to change `vip`. `error` is the kernel's error message if the attempt failed.
    pub(crate) fn on_tried(&mut self, now: StepTime, vip: Vip, error: Option<String>) {
        let Some(trying) = self.attempts.get_mut(&vip) else { return };
        if error.is_none() {
            trying.retry_at = trying.retry_at.min(now.time + ADDRESS_RETRY.first);
            trying.refusals = 0;
            match trying.operation {
                AddressOperation::Add => self.note_lifetime(vip, AddressLifetime::Lasting),
                AddressOperation::Limit => {
                    self.note_lifetime(vip, AddressLifetime::Limited);
                    // Allow the next attempt immediately. If this member becomes the owner again, it must re-add the
                    // address without delay to cancel the expiry.
                    self.attempts.remove(&vip);
                }
                AddressOperation::Remove => {}
            }
            return;
        }
        trying.refusals += 1;
        trying.retry_at = now.time + ADDRESS_RETRY.delay_after(trying.refusals);
        if trying.operation == AddressOperation::Add
            && trying.refusals >= UNHEALTHY_AFTER_REFUSALS
            && let Some(why) = error
        {
            let before = self.refusal.take();
            let penalty =
                before.as_ref().map_or(REFUSAL_PENALTY.first, |before| match now.time.since(before.at) {
                    passed if passed < before.penalty => before.penalty,
                    _ => REFUSAL_PENALTY.next(before.penalty),
                });
            let mut vips = before.map_or_else(BTreeSet::new, |before| before.vips);
            vips.insert(vip);
            self.refusal = Some(KernelAddressRefusal { at: now.time, penalty, why, vips });
        }
    }

    /// Handles an attempt that timed out. If the address is missing, the timeout is treated like an error from the
    /// kernel. If the address is present, clients are still served, so the timeout does not count as a failure.
    pub(crate) fn on_timed_out(&mut self, now: StepTime, vip: Vip, error: String) {
        if !self.present.contains(&vip) {
            return self.on_tried(now, vip, Some(error));
        }
        if self.attempts.get(&vip).is_some_and(|trying| trying.operation == AddressOperation::Limit) {
            // The kernel may still apply the lifetime limit. Mark the lifetime as unknown, so that this member adds the
            // address again if it becomes the owner.
            self.lifetimes.remove(&vip);
        }
    }

    /// Adds, renews or removes addresses as needed to reach `s.goal`.
    pub(crate) fn reconcile(
        &mut self,
        now: StepTime,
        s: &AddressInputs,
        settings: &MemberSettings,
        out: &mut Vec<Effect>,
    ) {
        match &s.goal {
            // Keep renewing the addresses even though the interface is missing. It may only have been renamed, which
            // does not remove its addresses.
            AddressGoal::Have(_) | AddressGoal::HaveZonal if !s.has_interface => {
                self.renew(now, s, settings, out)
            }
            AddressGoal::Have(permit) => self.add(now, settings, |vip| Effect::AddAddress(vip, *permit), out),
            AddressGoal::HaveZonal => {
                self.last_zonal = Some(now.time);
                self.add(now, settings, Effect::RestoreAddress, out);
            }
            AddressGoal::Keep => self.renew(now, s, settings, out),
            AddressGoal::Restore(routed) => {
                self.renew(now, s, settings, out);
                self.restore(now, routed, out);
            }
            AddressGoal::KeepUntil(until) => {
                // Set an expiry only if `vip.lifetime_s` is not configured. With that setting, the address already
                // expires soon after vipd stops renewing it.
                self.renew(now, s, settings, out);
                if settings.address_lifetime.is_none() {
                    self.limit(now, *until, out);
                }
            }
            AddressGoal::Remove => self.remove(now, out),
        }
    }

    fn renew(&mut self, now: StepTime, s: &AddressInputs, settings: &MemberSettings, out: &mut Vec<Effect>) {
        if self.is_refresh_due(now, settings) && !mutant::on(Mutant::RenewWithoutLease) {
            out.extend(self.present.iter().map(|vip| Effect::RenewAddress(*vip)));
        }
        if s.must_last {
            self.lift_limits(out);
        }
    }

    /// Cancels any expiry that this member set after it last gave up the VIP, so that no address disappears while
    /// routes point here. Normally a new owner cancels the expiry by re-adding the address. However, it never reaches
    /// that step if it hands over or loses its lease right after claiming the VIP.
    fn lift_limits(&mut self, out: &mut Vec<Effect>) {
        for vip in self.present.clone() {
            if self.may_be_limited(&vip) && self.lifetimes.get(&vip) != Some(&AddressLifetime::Renewed) {
                self.lifetimes.insert(vip, AddressLifetime::Renewed);
                out.push(Effect::RenewAddress(vip));
            }
        }
    }

    /// Makes the addresses expire soon after `until`, so that the kernel removes them even if vipd has exited.
    fn limit(&mut self, now: StepTime, until: Time, out: &mut Vec<Effect>) {
        for vip in self.present.clone() {
            if self.lifetimes.get(&vip) != Some(&AddressLifetime::Limited) && self.may_try(now, vip) {
                self.begin(now, vip, AddressOperation::Limit);
                // The expiry is for a vipd that has stopped. A running vipd closes the connections first.
                let lifetime = on_slewed_clock(until.since(now.time) + CONNECTION_CLOSE_WAIT);
                out.push(Effect::LimitAddress(vip, lifetime));
            }
        }
    }

    fn add(
        &mut self,
        now: StepTime,
        settings: &MemberSettings,
        add: impl Fn(Vip) -> Effect,
        out: &mut Vec<Effect>,
    ) {
        let refresh = self.is_refresh_due(now, settings);
        for vip in settings.vips.clone() {
            // Also re-add an address that is present but might expire. This member may have set an expiry after it last
            // gave up the VIP.
            let must_add = !self.present.contains(&vip) || self.may_be_limited(&vip);
            if (must_add && self.may_try(now, vip)) || refresh {
                self.begin(now, vip, AddressOperation::Add);
                out.push(add(vip));
            }
        }
    }

    /// Adds the addresses in `routed` that are missing, for example after a reboot. This needs no permit: without a
    /// quorum nobody can move the routes, so only this member can serve the clients that are routed here.
    fn restore(&mut self, now: StepTime, routed: &BTreeSet<Vip>, out: &mut Vec<Effect>) {
        for vip in routed - &self.present {
            if self.may_try(now, vip) {
                self.begin(now, vip, AddressOperation::Add);
                out.push(Effect::RestoreAddress(vip));
                out.push(Effect::Notify(LogNotice::AddressRestored { vip }));
            }
        }
    }

    fn remove(&mut self, now: StepTime, out: &mut Vec<Effect>) {
        let present: Vec<Vip> = self.present.iter().copied().collect();
        for vip in present.into_iter().filter(|vip| self.may_try(now, *vip)).collect::<Vec<_>>() {
            self.begin(now, vip, AddressOperation::Remove);
            out.push(Effect::RemoveAddress(vip));
            out.push(Effect::Notify(LogNotice::AddressReleased { vip }));
        }
    }

    /// Returns true if the addresses' lifetime (`vip.lifetime_s`) is due for renewal, and if so records `now` as the
    /// time of renewal. The first renewal after a start is due at once, because we do not know when the previous
    /// process last renewed the lifetime.
    fn is_refresh_due(&mut self, now: StepTime, settings: &MemberSettings) -> bool {
        if mutant::on(Mutant::RenewAtStart) {
            self.refreshed_at.get_or_insert(now.time);
        }
        let Some(lifetime) = settings.address_lifetime else { return false };
        // Refresh after a third of the lifetime, so that the address survives even if two refreshes are late.
        let interval = (lifetime / 3).min(REFRESH_INTERVAL_MAX);
        let due =
            !self.present.is_empty() && self.refreshed_at.is_none_or(|at| now.time.since(at) >= interval);
        if due {
            self.refreshed_at = Some(now.time);
        }
        due
    }

    /// Returns true if `vip` might have an expiry from `relay.limit_s`. Also returns true if the address's lifetime is
    /// unknown, because vipd may have set an expiry before it restarted.
    fn may_be_limited(&self, vip: &Vip) -> bool {
        self.lifetimes.get(vip) != Some(&AddressLifetime::Lasting) && !mutant::on(Mutant::OwnerKeepsLimit)
    }

    /// Stores `next` as the new [`VipReleaseProgress`] state, and returns true if this member should read the routes soon. A read
    /// is needed when this member starts giving up its address, in case the new owner never reports. Another read is
    /// needed if a route appears to point here again, because that observation may be stale.
    pub(crate) fn follow_release(&mut self, next: Option<VipReleaseProgress>) -> bool {
        let before = std::mem::replace(&mut self.release, next);
        let Some(next) = &self.release else { return false };
        let before = before.filter(|before| before.epoch == next.epoch);
        let was_unrouted = before.as_ref().is_some_and(|before| before.unrouted_since.is_some());
        let is_routed_again =
            was_unrouted && next.unrouted_since.is_none() && !mutant::on(Mutant::ReadAfterOutdated);
        (before.is_none() || is_routed_again) && !self.present.is_empty()
    }
}

impl Engine {
    pub(crate) fn address_inputs(&self, now: StepTime) -> AddressInputs {
        AddressInputs {
            goal: self.address_goal(now),
            must_last: self.is_owner()
                || self.addresses.release.as_ref().is_some_and(VipReleaseProgress::is_routed_here_manually),
            had_addresses: matches!(&self.stage, OwnershipStage::Owning(owning) if owning.had_address()),
            has_interface: self.missing_interface_error.is_none(),
        }
    }

    /// The addresses that the kernel refused a short time ago.
    fn recent_address_refusal(&self) -> Option<&KernelAddressRefusal> {
        self.addresses.refusal.as_ref().filter(|refused| self.now.since(refused.at) < refused.penalty)
    }

    /// Returns a description of the problem if the kernel refuses any of the VIPs.
    pub(crate) fn address_problem(&self) -> Option<String> {
        let refused = || Some(format!("it cannot set the VIP: {}", self.recent_address_refusal()?.why));
        self.addresses.ipv6_problem.clone().or_else(refused)
    }

    /// Returns the reason why this member cannot serve all clients, if any. Such a problem can exist even while the
    /// health checks pass.
    fn service_problem(&self) -> Option<String> {
        let problem = self.why_unreachable().or_else(|| self.address_problem());
        problem
            .or_else(|| if self.settings.vips.is_empty() { None } else { self.private_ip_problem() })
            .or_else(|| self.proxy_problem())
    }

    /// Returns true if this member is unhealthy but could still serve some clients. That is the case if its only
    /// problems are partial: the kernel refuses some VIPs, the member cannot receive the Elastic IPs, or some of
    /// HAProxy's proxies or ports are down.
    pub(crate) fn serves_some_clients(&self) -> bool {
        self.service_problem().is_some()
            && !self.health().is_unhealthy()
            && (self.why_unreachable().is_none() || self.port_reachability.has_open_port())
            && (self.settings.vips.is_empty()
                || !self.settings.vips.iter().all(|vip| self.is_vip_refused(vip)))
    }

    fn is_vip_refused(&self, vip: &Vip) -> bool {
        (self.addresses.ipv6_problem.is_some() && vip.ip().is_ipv6())
            || self.recent_address_refusal().is_some_and(|refused| refused.vips.contains(vip))
    }

    /// The VIPs that the kernel refuses. Empty unless this member can still serve some clients.
    pub(crate) fn refused_vips(&self) -> BTreeSet<Vip> {
        let refused =
            self.settings.vips.iter().filter(|vip| self.serves_some_clients() && self.is_vip_refused(vip));
        refused.copied().collect()
    }

    /// Whether every VIP is on the interface, apart from those that the kernel refuses.
    pub(crate) fn has_all_unrefused_vips(&self) -> bool {
        let refused = self.refused_vips();
        self.settings.vips.iter().all(|vip| refused.contains(vip) || self.addresses.present.contains(vip))
    }

    /// Returns the result of the health checks, downgraded to `Unhealthy` if `service_problem` finds a problem.
    pub(crate) fn effective_health(&self) -> Health {
        match self.service_problem() {
            Some(why) if !self.health().is_unhealthy() => Health::Unhealthy(why),
            Some(_) | None => self.health().clone(),
        }
    }

    /// Returns true if every address is present, and none is set to expire or is being removed. Pending removals matter
    /// because a removal that began before this claim may still take effect.
    pub(crate) fn has_addresses(&self, now: StepTime) -> bool {
        self.settings
            .vips
            .iter()
            .all(|vip| self.is_vip_present_to_stay(vip) && !self.is_vip_being_removed(vip, now.time))
    }

    fn is_vip_present_to_stay(&self, vip: &Vip) -> bool {
        // Ignore a possible expiry if the relay is disabled, because expiries are normally set only for the relay.
        let relays = !self.settings.relay_limit.is_zero();
        self.addresses.present.contains(vip) && !(relays && self.addresses.may_be_limited(vip))
    }

    fn is_vip_being_removed(&self, vip: &Vip, now: Time) -> bool {
        self.addresses
            .attempts
            .get(vip)
            .is_some_and(|t| t.operation != AddressOperation::Add && now < t.retry_at)
    }

    /// Whether every VIP on this host is known to expire, either after `vip.lifetime_s` or at the relay's limit.
    pub(crate) fn has_limited_addresses(&self) -> bool {
        let is_limited = |vip| self.addresses.lifetimes.get(vip) == Some(&AddressLifetime::Limited);
        self.settings.address_lifetime.is_some() || self.addresses.present.iter().all(is_limited)
    }

    /// Returns true if zonal routing requires the address on this member, whether or not it is the owner. It is enough
    /// that the local configuration selects zonal routing. We do not wait for the ledger to agree, because the address
    /// must be in place before the mode changes, and because the ledger may not be known yet after a restart.
    pub(crate) fn has_zonal_address(&self) -> bool {
        let is_wanted = self.settings.reloadable.routing == RoutingMode::Zonal && !self.is_stopping();
        let may_serve =
            !self.settings.reloadable.own_description.witness && self.raft.removal_index.is_none();
        may_serve && (is_wanted || self.routing() == RoutingMode::Zonal)
    }

    /// Returns true if this member is shutting down and no route leads here any more.
    pub(crate) fn has_left_zone(&self) -> bool {
        let me = &self.settings.me;
        let follows_other = self.ledger.owner() != Some(me) && !self.ledger.is_out_of_sync();
        self.is_stopping() && follows_other && !self.ledger.assignment.may_have_table(me)
    }

    fn address_goal(&self, now: StepTime) -> AddressGoal {
        if self.has_zonal_address() {
            return match self.shutdown {
                Some(stopping) if self.has_left_zone() => {
                    AddressGoal::KeepUntil(stopping.since + self.settings.relay_limit.max(ROUTE_LAG_MAX))
                }
                _ => AddressGoal::HaveZonal,
            };
        }
        if let Some(release) = &self.addresses.release {
            let is_routed = release.unrouted_since.is_none_or(|at| now.time < at + ADDRESS_LINGER);
            let is_needed =
                (is_routed || self.serves_late_clients()) && !mutant::on(Mutant::AddressWhileRouted);
            // A newly elected leader keeps its address, because it is about to claim the VIP.
            let is_claiming =
                matches!(self.stage, OwnershipStage::Claiming(_)) && self.raft.removal_index.is_none();
            let keeps = is_needed || is_claiming || mutant::on(Mutant::ReleaseAddress);
            if keeps {
                return AddressGoal::Keep;
            }
            return match self.relays_until(now.time) {
                Some(until) => AddressGoal::KeepUntil(until),
                None => AddressGoal::Remove,
            };
        }
        if let (OwnershipStage::Owning(_), Some(permit)) = (&self.stage, self.permit(now.time)) {
            return AddressGoal::Have(permit);
        }
        match (&self.stage, self.ledger.owner()) {
            (_, None) => AddressGoal::Keep,
            (OwnershipStage::Claiming(_), _)
                if self.settings.reloadable.on_quorum_loss != QuorumLossPolicy::Hold =>
            {
                AddressGoal::Keep
            }
            _ => self.goal_without_lease(now),
        }
    }

    /// Returns the goal for a member that holds the newest claim but has no permit.
    fn goal_without_lease(&self, now: StepTime) -> AddressGoal {
        if self.settings.reloadable.on_quorum_loss == QuorumLossPolicy::Hold {
            let has_waited = self.lease_end.is_some_and(|end| now.time.since(end) >= QUORUM_WAIT);
            let restores = has_waited && !mutant::on(Mutant::RestoreAddress);
            return if restores { AddressGoal::Restore(self.routed_vips()) } else { AddressGoal::Keep };
        }
        let is_over = self.lease_end.is_some_and(|end| now.time > end + self.settings.election_max);
        let no_other_leads = self.raft.leader.is_none_or(|l| l == self.settings.my_incarnation);
        if is_over && no_other_leads { AddressGoal::Remove } else { AddressGoal::Keep }
    }

    /// Returns the VIPs whose routes lead to this member. The set is empty while `vip.interface` is missing.
    fn routed_vips(&self) -> BTreeSet<Vip> {
        if self.missing_interface_error.is_some() {
            return BTreeSet::new();
        }
        let routes = self.observed().into_iter().flat_map(|observed| &observed.routes);
        routes
            .filter(|(_, target)| self.is_own_interface(target))
            .filter_map(|(route, _)| route.vip())
            .collect()
    }

    /// Returns the next [`VipReleaseProgress`] state, or `None` if this member should keep the address. That state tracks whether
    /// a route still leads here, according to the ledger and local reads. The address may be removed once no route
    /// leads here.
    pub(crate) fn next_release(&self, now: Time) -> Option<VipReleaseProgress> {
        let is_removed = self.raft.removal_index.is_some();
        let owns = self.ledger.owner().is_none_or(|owner| *owner == self.settings.me);
        if (owns && !is_removed) || self.has_zonal_address() {
            return None;
        }
        // Start a new `VipReleaseProgress` whenever the claim changes. A member that is catching up on the log may itself have
        // been the owner between the old claim and the new one.
        let epoch = self.ledger.claim.as_ref().map(|claim| claim.epoch);
        let before = self.addresses.release.as_ref().filter(|release| release.epoch == epoch);
        let since = before.map_or(now, |release| release.since);
        let known = before.and_then(|release| release.unrouted_since);
        let had_address = !self.addresses.is_empty();
        let distrust = match &self.addresses.release {
            Some(release) if had_address => release.distrusts_ledger_since,
            _ => None,
        };
        if distrust.is_none()
            && had_address
            && !owns
            && before.is_some_and(|d| self.seems_routed_here_manually(d))
        {
            return Some(VipReleaseProgress {
                epoch,
                since: now,
                unrouted_since: None,
                had_address,
                distrusts_ledger_since: Some(now),
            });
        }
        let leads_here = match distrust {
            // Ignore a read that shows no route to this member, unless it began at least `READ_LAG` after `from`. An
            // earlier read may not yet reflect the change that pointed the routes here.
            Some(from) => self
                .leads_here(since)
                .filter(|leads| *leads || self.routes.observed_from(from + READ_LAG).is_some()),
            None if owns || !self.owner_has_every_route() => self.leads_here(since),
            None if had_address && (!self.hears_owner() || self.may_have_missed_assignment()) => {
                self.leads_here(known.unwrap_or(since))
            }
            None => Some(false),
        };
        let unrouted = match leads_here {
            Some(true) => None,
            Some(false) => known.or(Some(now)),
            None => known,
        };
        Some(VipReleaseProgress {
            epoch,
            since,
            unrouted_since: unrouted,
            had_address,
            distrusts_ledger_since: distrust,
        })
    }

    /// Returns true if the routes seem to have been pointed here from outside the cluster, for example by an operator
    /// after a loss of quorum. The ledger does not record such changes.
    fn seems_routed_here_manually(&self, release: &VipReleaseProgress) -> bool {
        let is_owner_silent = !self.hears_owner();
        let was_added_by_hand = !release.had_address && is_owner_silent;
        let denied_since = release.unrouted_since.or(is_owner_silent.then_some(release.since));
        let is_routed_again = denied_since.is_some_and(|at| self.leads_here(at + READ_LAG) == Some(true));
        was_added_by_hand || (is_routed_again && self.owner_has_every_route())
    }

    /// Returns true if this member still receives the owner's reports. If the owner is gone, nobody corrects the
    /// routes, so they may differ from the ledger.
    fn hears_owner(&self) -> bool {
        self.ledger.owner().and_then(|owner| self.peers.get(owner)).is_some_and(|owner| owner.is_reachable)
    }

    /// Returns true if the owner may have assigned a route table to this member in a log entry that we have not applied
    /// yet. The owner can assign tables to us as long as we request zonal routing, which we last did at `last_zonal`.
    /// We know that we missed nothing once the owner has reported after that time and we have caught up with its
    /// applied index.
    fn may_have_missed_assignment(&self) -> bool {
        let owner = self.ledger.owner().and_then(|owner| self.peers.get(owner));
        let Some((owner, last_zonal)) = owner.zip(self.addresses.last_zonal) else { return false };
        owner.received_at <= last_zonal || owner.applied > self.applied
    }

    /// Returns true if the ledger proves that every route leads to the owner. A claim from before `first_term` is not
    /// proof, because after a restart the stored ledger may be missing a later claim by this member.
    fn owner_has_every_route(&self) -> bool {
        let terms = self.ledger.claim.as_ref().zip(self.addresses.first_term);
        terms.is_some_and(|(claim, first)| claim.term >= first) && self.ledger.owner_has_every_route()
    }

    /// Returns the time at which this member learned that no route points at it any more. Applies only while the member
    /// is giving up its address.
    pub(crate) fn unrouted_since(&self) -> Option<Time> {
        self.addresses.release.as_ref()?.unrouted_since
    }

    /// Returns whether a managed route leads to this member, according to a read that began after `since`. Returns
    /// `None` if there is no such read. A read that began within `READ_LAG` of this member's last swap may not show
    /// that swap yet, so it yields `None` instead of `Some(false)`.
    fn leads_here(&self, since: Time) -> Option<bool> {
        let mut routes = self.routes.observed_since(since)?.routes.iter();
        if routes.any(|(route, target)| !route.is_elastic() && self.is_own_interface(target)) {
            return Some(true);
        }
        let is_proof = self.routes.observed_since(self.routes.own_swaps_show_from()).is_some();
        (is_proof || mutant::on(Mutant::DistrustOldRead)).then_some(false)
    }

    fn is_own_interface(&self, target: &ObservedRoute) -> bool {
        matches!(target, ObservedRoute::Active(Some(eni)) if Some(eni) == self.settings.eni.as_ref())
    }

    /// Returns how long this member has been waiting for a read of the routes that allows it to remove its address.
    /// Returns `None` if it is not waiting.
    pub(crate) fn waiting_to_remove(&self, now: Time) -> Option<Duration> {
        let release = self
            .addresses
            .release
            .as_ref()
            .filter(|d| d.unrouted_since.is_none() && !self.addresses.present.is_empty())?;
        Some(now.since(release.since))
    }
}
