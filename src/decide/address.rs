//! The VIP on this member's interface.
//!
//! The route decides who gets the clients' packets. The address decides only whether they are answered, so it is not a
//! fence. Taking it needs a permit, unless the last owner only restores it after a restart of its host. A member that
//! does not own the VIP keeps the address while a route leads here. Nobody else answers the clients behind that route.
//! With zonal routing every member has the address, whether or not there is a leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::relay::ROUTE_LAG_MAX;
use super::{Effect, Engine, Notice, Now, Stage};
use crate::model::{Epoch, Health, Observed, OnQuorumLoss, Routing, Term, Time, Vip};
use crate::mutant::{self, Mutant};

/// How long an attempt may stay unanswered before the next one. netlink answers within microseconds, and its adapter
/// gives up after a second.
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// The pause after an attempt that changed nothing. It doubles each time the kernel refuses, up to the longest.
const TRY_FAILED: Duration = Duration::from_millis(100);
const TRY_FAILED_LONGEST: Duration = Duration::from_secs(10);

/// After this many refusals in a row this member counts as unhealthy, because clients would be led to an address that
/// is not there.
const REFUSALS: u32 = 3;

/// How long a member counts as unhealthy after the kernel refused the address. Then it may try again, so a host that
/// was repaired needs no operator. The time doubles with each refusal after that, up to the longest: otherwise the VIP
/// would go back and forth between two hosts that both refuse it.
const REFUSED_FOR: Duration = Duration::from_secs(600);
const REFUSED_FOR_LONGEST: Duration = Duration::from_secs(3_600);

/// How long a member keeps the address after the last route has moved away. It answers packets that arrived before
/// that. The kernel drops answers from an address that is gone, and the client would wait in vain.
pub const ANSWERS_FOR: Duration = Duration::from_secs(1);

/// How long a member that has lost the VIP waits for the new owner's report before it reads the routes itself.
const READS_FOR_ITSELF: Duration = Duration::from_secs(1);

/// How long the last owner waits for a quorum before it restores its address without one. A member that has just
/// started learns of a newer owner within this time.
const QUORUM_WAIT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Attempt {
    Add,
    Remove,
    /// Let the kernel remove it at the relay's limit.
    Limit,
}

/// The VIPs on this member's interface, and what is done about them.
#[derive(Debug, Default)]
pub(super) struct Addresses {
    present: BTreeSet<Vip>,
    /// The newest attempt to change each address.
    attempts: BTreeMap<Vip, Trying>,
    life: BTreeMap<Vip, Life>,
    /// When the kernel lifetimes were last renewed.
    refreshed: Option<Time>,
    refused: Option<Refused>,
    /// Why the kernel would refuse the IPv6 VIPs.
    blocked: Option<String>,
    /// Another member owns the VIP, so this one gives up its address.
    departure: Option<Departure>,
    /// The term in which this process began. An earlier process may have claimed the VIP in any term up to it.
    first_term: Option<Term>,
}

/// An attempt to change an address.
#[derive(Debug)]
struct Trying {
    /// The earliest time for the next attempt.
    again: Time,
    attempt: Attempt,
    /// How often in a row the kernel has refused.
    refusals: u32,
}

/// The kernel refuses to add addresses.
#[derive(Debug)]
struct Refused {
    at: Time,
    /// For how long this member counts as unhealthy.
    lasts: Duration,
    why: String,
    vips: BTreeSet<Vip>,
}

/// Another member owns the VIP, so this one gives up its address.
#[derive(Debug)]
struct Departure {
    /// The other owner's claim.
    epoch: Option<Epoch>,
    /// When this member learned of the other owner.
    since: Time,
    /// When it learned that no route leads here any more. `None` while one does, or while that is not known.
    unrouted: Option<Time>,
}

/// What this process knows of an address's life. It does not know what an earlier process has set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Life {
    /// Set under a permit: it lasts, or is renewed all the time (`vip.lifetime_s`).
    Lasting,
    /// Its limit was lifted without a permit, and nobody waits for the kernel's answer. An owner adds it again.
    Renewed,
    /// It ends at the relay's limit.
    Limited,
}

#[derive(PartialEq, Eq)]
enum AddressGoal {
    /// All addresses must be present. Adding one needs a permit.
    Have,
    /// All addresses must be present, and are added without a permit.
    HaveZonal,
    /// Present addresses stay, and none is added.
    Keep,
    /// As `Keep`, but the missing addresses to which a route leads are added without a permit.
    Restore,
    /// As `Keep`, for connections that were opened here before a move, until the limit.
    Serve(Time),
    Remove,
}

impl Addresses {
    pub(super) fn present(&self) -> &BTreeSet<Vip> {
        &self.present
    }

    pub(super) fn is_empty(&self) -> bool {
        self.present.is_empty()
    }

    pub(super) fn on_term(&mut self, term: Term) {
        self.first_term = self.first_term.or((term > Term(0)).then_some(term));
    }

    /// Notes why the kernel would refuse the IPv6 VIPs; `None` if it would accept them.
    pub(super) fn on_blocked(&mut self, why: Option<String>) {
        if why.is_none() && self.blocked.is_some() {
            // The host was repaired, so an earlier refusal no longer counts, nor does the pause after it.
            self.refused = None;
            self.attempts.retain(|_, trying| trying.attempt != Attempt::Add || trying.refusals == 0);
        }
        self.blocked = why;
    }

    fn note_life(&mut self, vip: Vip, life: Life) {
        if self.present.contains(&vip) {
            self.life.insert(vip, life);
        }
    }

    fn may_try(&self, now: Now, vip: Vip) -> bool {
        self.attempts.get(&vip).is_none_or(|trying| now.time >= trying.again)
    }

    fn begin(&mut self, now: Now, vip: Vip, attempt: Attempt) {
        let before = self.attempts.get(&vip).filter(|trying| trying.attempt == attempt);
        let refusals = before.map_or(0, |trying| trying.refusals);
        self.attempts.insert(vip, Trying { again: now.time + TRY_AGAIN, attempt, refusals });
    }
}

impl Engine {
    pub(super) fn on_addresses(&mut self, now: Now, present: BTreeSet<Vip>, out: &mut Vec<Effect>) {
        let goal = self.address_goal(now);
        if (goal == AddressGoal::Have && self.had_address()) || goal == AddressGoal::HaveZonal {
            let lost = self.addresses.present.difference(&present);
            out.extend(lost.map(|vip| Effect::Report(Notice::AddressLost { vip: *vip })));
        }
        for vip in present.difference(&self.addresses.present) {
            if self.addresses.attempts.get(vip).is_some_and(|trying| trying.attempt == Attempt::Add) {
                self.addresses.life.insert(*vip, Life::Lasting);
            }
        }
        self.addresses.life.retain(|vip, _| present.contains(vip));
        // An address that appeared or disappeared may be tried again at once.
        let same = |v: &Vip| present.contains(v) == self.addresses.present.contains(v);
        self.addresses.attempts.retain(|v, _| same(v));
        self.addresses.present = present;
        if self.settings.vips.iter().all(|vip| self.addresses.present.contains(vip)) {
            self.addresses.refused = None;
        }
    }

    /// An attempt has ended. `error` is the kernel's reason if it refused.
    pub(super) fn on_address_tried(&mut self, now: Now, vip: Vip, error: Option<String>) {
        let Some(trying) = self.addresses.attempts.get_mut(&vip) else { return };
        if error.is_none() {
            trying.again = trying.again.min(now.time + TRY_FAILED);
            trying.refusals = 0;
            match trying.attempt {
                Attempt::Add => self.addresses.note_life(vip, Life::Lasting),
                Attempt::Limit => {
                    self.addresses.note_life(vip, Life::Limited);
                    // This member may be the owner again, and must add it at once.
                    self.addresses.attempts.remove(&vip);
                }
                Attempt::Remove => {}
            }
            return;
        }
        let wait = TRY_FAILED * 2_u32.saturating_pow(trying.refusals.min(10));
        trying.again = now.time + wait.min(TRY_FAILED_LONGEST);
        trying.refusals += 1;
        if let Some(why) = error.filter(|_| trying.attempt == Attempt::Add && trying.refusals >= REFUSALS) {
            let before = self.addresses.refused.take();
            let lasts = before.as_ref().map_or(REFUSED_FOR, |before| match now.time.since(before.at) {
                passed if passed < before.lasts => before.lasts,
                _ => (before.lasts * 2).min(REFUSED_FOR_LONGEST),
            });
            let mut vips = before.map_or_else(BTreeSet::new, |before| before.vips);
            vips.insert(vip);
            self.addresses.refused = Some(Refused { at: now.time, lasts, why, vips });
        }
    }

    /// A timeout counts as a refusal only if the address is missing, because only then do clients get no answer.
    pub(super) fn on_address_timed_out(&mut self, now: Now, vip: Vip, error: String) {
        if !self.addresses.present.contains(&vip) {
            return self.on_address_tried(now, vip, Some(error));
        }
        if self.addresses.attempts.get(&vip).is_some_and(|trying| trying.attempt == Attempt::Limit) {
            // The limit may still take effect, so an owner has to add the address again.
            self.addresses.life.remove(&vip);
        }
    }

    /// The addresses that the kernel refused a short time ago.
    fn refused(&self) -> Option<&Refused> {
        self.addresses.refused.as_ref().filter(|refused| self.now.since(refused.at) < refused.lasts)
    }

    /// Why this member cannot answer at every VIP: the kernel refuses an address.
    pub(super) fn address_problem(&self) -> Option<String> {
        let refused = || Some(format!("it cannot set the VIP: {}", self.refused()?.why));
        self.addresses.blocked.clone().or_else(refused)
    }

    /// Why this member serves less than it should, even if its checks pass.
    fn shortfall(&self) -> Option<String> {
        self.address_problem().or_else(|| self.proxy_problem())
    }

    /// Whether this member is unhealthy only because the kernel refuses some of the VIPs, or because some of HAProxy's
    /// proxies are down. It would serve the other clients.
    pub fn serves_some(&self) -> bool {
        self.shortfall().is_some()
            && !self.health().is_unhealthy()
            && (self.settings.vips.is_empty() || !self.settings.vips.iter().all(|vip| self.is_refused(vip)))
            && !mutant::on(Mutant::AllOrNothing)
    }

    fn is_refused(&self, vip: &Vip) -> bool {
        (self.addresses.blocked.is_some() && vip.ip().is_ipv6())
            || self.refused().is_some_and(|refused| refused.vips.contains(vip))
    }

    /// The VIPs that the kernel refuses, if this member serves others.
    pub fn refused_vips(&self) -> BTreeSet<Vip> {
        let refused = self.settings.vips.iter().filter(|vip| self.serves_some() && self.is_refused(vip));
        refused.copied().collect()
    }

    /// Whether every VIP is on the interface, apart from those that the kernel refuses.
    pub fn has_other_vips(&self) -> bool {
        let refused = self.refused_vips();
        self.settings.vips.iter().all(|vip| refused.contains(vip) || self.addresses.present.contains(vip))
    }

    /// How well this member would serve clients: the checks' verdict, unless it has a shortfall.
    pub fn fitness(&self) -> Health {
        match self.shortfall() {
            Some(why) if !self.health().is_unhealthy() => Health::Unhealthy(why),
            Some(_) | None => self.health().clone(),
        }
    }

    /// Whether every address is present to stay, and none is being removed. A removal that began before this claim may
    /// still take effect.
    pub(super) fn has_addresses(&self, now: Now) -> bool {
        let is_going = |vip| {
            self.addresses.attempts.get(vip).is_some_and(|t| t.attempt != Attempt::Add && now.time < t.again)
        };
        // Only the relay sets limits.
        let relays = !self.settings.relay_limit.is_zero();
        let is_there = |vip| self.addresses.present.contains(vip) && !(relays && self.may_be_limited(vip));
        self.settings.vips.iter().all(|vip| is_there(vip) && !is_going(vip))
    }

    /// Whether the kernel may remove the address at the relay's limit. An address of unknown life counts,
    /// because an earlier process of this member may have set a limit.
    fn may_be_limited(&self, vip: &Vip) -> bool {
        self.addresses.life.get(vip) != Some(&Life::Lasting) && !mutant::on(Mutant::OwnerKeepsLimit)
    }

    /// Whether the kernel certainly removes every address at the relay's limit, or earlier.
    pub(super) fn has_limited_addresses(&self) -> bool {
        let is_limited = |vip| self.addresses.life.get(vip) == Some(&Life::Limited);
        self.settings.refresh_address.is_some() || self.addresses.present.iter().all(is_limited)
    }

    pub(super) fn keep_address(&mut self, now: Now, out: &mut Vec<Effect>) {
        match self.address_goal(now) {
            AddressGoal::Have => {
                if let Some(permit) = self.permit(now.time) {
                    self.add_addresses(now, |vip| Effect::AddAddress(vip, permit), out);
                }
            }
            AddressGoal::HaveZonal => self.add_addresses(now, Effect::RestoreAddress, out),
            AddressGoal::Keep => self.renew_addresses(now, out),
            AddressGoal::Restore => {
                self.renew_addresses(now, out);
                self.restore_addresses(now, out);
            }
            AddressGoal::Serve(until) => {
                // A lifetime of `vip.lifetime_s` is shorter, and ends it by itself.
                self.renew_addresses(now, out);
                if self.settings.refresh_address.is_none() {
                    self.limit_addresses(now, until, out);
                }
            }
            AddressGoal::Remove => self.remove_addresses(now, out),
        }
    }

    fn renew_addresses(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.is_refresh_due(now) && !mutant::on(Mutant::RenewWithoutLease) {
            out.extend(self.addresses.present.iter().map(|vip| Effect::RenewAddress(*vip)));
        }
        if matches!(self.stage, Stage::Owning(_) | Stage::HandingOver(_)) {
            self.lift_limits(out);
        }
    }

    /// An owner that hands over at once, or loses its lease at once, adds no address. The addresses that it still has as a
    /// former owner must not end at the relay's limit while routes lead here.
    fn lift_limits(&mut self, out: &mut Vec<Effect>) {
        for vip in self.addresses.present.clone() {
            if self.may_be_limited(&vip) && self.addresses.life.get(&vip) != Some(&Life::Renewed) {
                self.addresses.life.insert(vip, Life::Renewed);
                out.push(Effect::RenewAddress(vip));
            }
        }
    }

    /// If vipd ends, the kernel removes the address at the limit.
    fn limit_addresses(&mut self, now: Now, until: Time, out: &mut Vec<Effect>) {
        for vip in self.addresses.present.clone() {
            if self.addresses.life.get(&vip) != Some(&Life::Limited) && self.addresses.may_try(now, vip) {
                self.addresses.begin(now, vip, Attempt::Limit);
                out.push(Effect::LimitAddress(vip, until.since(now.time)));
            }
        }
    }

    fn add_addresses(&mut self, now: Now, add: impl Fn(Vip) -> Effect, out: &mut Vec<Effect>) {
        if self.without_interface.is_some() {
            // A renamed interface still has its addresses.
            return self.renew_addresses(now, out);
        }
        let refresh = self.is_refresh_due(now);
        for vip in self.settings.vips.clone() {
            // A present address may have a limit from when this member was a former owner.
            let must_add = !self.addresses.present.contains(&vip) || self.may_be_limited(&vip);
            if (must_add && self.addresses.may_try(now, vip)) || refresh {
                self.addresses.begin(now, vip, Attempt::Add);
                out.push(add(vip));
            }
        }
    }

    /// A host that restarts loses the address. Without a quorum nobody can move the routes, so clients behind a route
    /// that leads here are served by this member or by nobody.
    fn restore_addresses(&mut self, now: Now, out: &mut Vec<Effect>) {
        let (Some(observed), None) = (self.observed(), &self.without_interface) else { return };
        let routed = observed
            .routes
            .iter()
            .filter(|(_, target)| self.is_own(target))
            .filter_map(|(route, _)| route.vip());
        let missing: BTreeSet<Vip> = routed.filter(|vip| !self.addresses.present.contains(vip)).collect();
        for vip in missing {
            if self.addresses.may_try(now, vip) {
                self.addresses.begin(now, vip, Attempt::Add);
                out.push(Effect::RestoreAddress(vip));
                out.push(Effect::Report(Notice::AddressRestored { vip }));
            }
        }
    }

    fn remove_addresses(&mut self, now: Now, out: &mut Vec<Effect>) {
        let present: Vec<Vip> = self.addresses.present.iter().copied().collect();
        for vip in present.into_iter().filter(|vip| self.addresses.may_try(now, *vip)).collect::<Vec<_>>() {
            self.addresses.begin(now, vip, Attempt::Remove);
            out.push(Effect::RemoveAddress(vip));
            out.push(Effect::Report(Notice::Released { vip }));
        }
    }

    /// Whether the kernel lifetime (`vip.lifetime_s`) has to be renewed now. If so, notes the renewal. It is due at once
    /// when this process has started, because nobody knows when an earlier one renewed it.
    fn is_refresh_due(&mut self, now: Now) -> bool {
        if mutant::on(Mutant::RenewAtStart) {
            self.addresses.refreshed.get_or_insert(now.time);
        }
        let is_old = |every: Duration| self.addresses.refreshed.is_none_or(|at| now.time.since(at) >= every);
        let due = !self.addresses.present.is_empty() && self.settings.refresh_address.is_some_and(is_old);
        if due {
            self.addresses.refreshed = Some(now.time);
        }
        due
    }

    /// Whether every address was already present under this claim. If so, something took a missing one away.
    fn had_address(&self) -> bool {
        matches!(&self.stage, Stage::Owning(owning) if owning.had_address())
    }

    /// Whether this member has the address although it may not own the VIP. Its file is reason enough: after a restart it
    /// may not know the ledger yet, and before a change of the routing it has to be ready.
    pub(super) fn has_zonal_address(&self) -> bool {
        let is_wanted = self.settings.routing == Routing::Zonal && !self.is_stopping();
        let may_serve = !self.settings.own.witness && self.raft.removed.is_none();
        may_serve && (is_wanted || self.routing() == Routing::Zonal)
    }

    /// Whether this member stops, and no route leads here any more.
    pub(super) fn has_left_zone(&self) -> bool {
        let me = &self.settings.me;
        let follows_other = self.ledger.owner() != Some(me) && !self.ledger.is_out_of_sync();
        self.is_stopping() && follows_other && !self.ledger.assignment.may_lead_to(me)
    }

    fn address_goal(&self, now: Now) -> AddressGoal {
        if self.has_zonal_address() {
            return match self.stopping_since.filter(|_| self.has_left_zone()) {
                Some(since) => AddressGoal::Serve(since + self.settings.relay_limit.max(ROUTE_LAG_MAX)),
                None => AddressGoal::HaveZonal,
            };
        }
        if let Some(departure) = &self.addresses.departure {
            let is_routed = departure.unrouted.is_none_or(|at| now.time < at + ANSWERS_FOR);
            let is_needed =
                (is_routed || self.serves_late_clients()) && !mutant::on(Mutant::AddressWhileRouted);
            // A leader without a claim is about to make one, so it keeps its address.
            let is_claiming = matches!(self.stage, Stage::Claiming(_)) && self.raft.removed.is_none();
            let keeps = is_needed || is_claiming || mutant::on(Mutant::ReleaseAddress);
            if keeps {
                return AddressGoal::Keep;
            }
            return match self.relays_until(now.time) {
                Some(until) => AddressGoal::Serve(until),
                None => AddressGoal::Remove,
            };
        }
        match (&self.stage, self.ledger.owner()) {
            (Stage::Owning(_), _) if self.permit(now.time).is_some() => AddressGoal::Have,
            (_, None) => AddressGoal::Keep,
            (Stage::Claiming(_), _) if self.settings.on_quorum_loss != OnQuorumLoss::Hold => {
                AddressGoal::Keep
            }
            _ => self.goal_without_lease(now),
        }
    }

    /// The goal if the newest claim is this member's own, but it has no permit.
    fn goal_without_lease(&self, now: Now) -> AddressGoal {
        if self.settings.on_quorum_loss == OnQuorumLoss::Hold {
            let has_waited = self.lease_end.is_some_and(|end| now.time.since(end) >= QUORUM_WAIT);
            let restores = has_waited && !mutant::on(Mutant::RestoreAddress);
            return if restores { AddressGoal::Restore } else { AddressGoal::Keep };
        }
        let is_over = self.lease_end.is_some_and(|end| now.time > end + self.settings.election_max);
        let no_other_leads = self.raft.leader.is_none_or(|l| l == self.settings.my_incarnation);
        if is_over && no_other_leads { AddressGoal::Remove } else { AddressGoal::Keep }
    }

    /// Tracks whether a route still leads here, by the ledger and by this member's reads. If none does, the address may
    /// go.
    pub(super) fn note_departure(&mut self, now: Time) {
        let is_removed = self.raft.removed.is_some();
        let owns = self.ledger.owner().is_none_or(|owner| *owner == self.settings.me);
        if (owns && !is_removed) || self.has_zonal_address() {
            self.addresses.departure = None;
            return;
        }
        // A newer claim starts a new departure: a member that catches up may have owned the VIP in between.
        let epoch = self.ledger.claim.as_ref().map(|claim| claim.epoch);
        self.addresses.departure.take_if(|departure| departure.epoch != epoch);
        let since = self.addresses.departure.as_ref().map_or(now, |departure| departure.since);
        let known = self.addresses.departure.as_ref().and_then(|departure| departure.unrouted);
        let leads_here =
            if !owns && self.owner_has_every_route() { Some(false) } else { self.leads_here(since) };
        // The new owner reports within a moment that every route has moved. If it does not, this member reads the routes
        // itself, and does so again after a read that is older than the one before.
        let was_free = known.is_some() && leads_here == Some(true) && !mutant::on(Mutant::ReadAfterOutdated);
        if (self.addresses.departure.is_none() || was_free) && !self.addresses.present.is_empty() {
            self.routes.read_by(now + READS_FOR_ITSELF);
        }
        let unrouted = match leads_here {
            Some(true) => None,
            Some(false) => known.or(Some(now)),
            None => known,
        };
        self.addresses.departure = Some(Departure { epoch, since, unrouted });
    }

    /// Whether the ledger proves that every route leads to the owner. After a restart the stored ledger may end before
    /// this member's own last claim, so a claim that is older than this process's first term proves nothing.
    fn owner_has_every_route(&self) -> bool {
        let terms = self.ledger.claim.as_ref().zip(self.addresses.first_term);
        terms.is_some_and(|(claim, first)| claim.term >= first) && self.ledger.owner_has_every_route()
    }

    /// When this member, which does not own the VIP, learned that no route leads here any more.
    pub(super) fn unrouted_since(&self) -> Option<Time> {
        self.addresses.departure.as_ref()?.unrouted
    }

    /// Whether a managed route leads to this member, by a read that began after `since`. `None` if there is no such
    /// read. A read that lags may show the routes from before this member's own swaps, so it takes a later one to prove
    /// that no route leads here.
    fn leads_here(&self, since: Time) -> Option<bool> {
        let mut routes = self.routes.observed_since(since)?.routes.iter();
        if routes.any(|(route, target)| !route.is_elastic() && self.is_own(target)) {
            return Some(true);
        }
        let is_proof = self.routes.observed_since(self.routes.own_swaps_show_from()).is_some();
        (is_proof || mutant::on(Mutant::DistrustOldRead)).then_some(false)
    }

    fn is_own(&self, target: &Observed) -> bool {
        matches!(target, Observed::Active(Some(eni)) if Some(eni) == self.settings.eni.as_ref())
    }

    /// How long this member has waited for a read that shows whether it may remove its address. `None` if it does not
    /// wait.
    pub(super) fn waiting_to_remove(&self, now: Time) -> Option<Duration> {
        let departure = self
            .addresses
            .departure
            .as_ref()
            .filter(|d| d.unrouted.is_none() && !self.addresses.present.is_empty())?;
        Some(now.since(departure.since))
    }
}
