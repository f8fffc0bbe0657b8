//! When an owner hands over by itself. There are three rules, in this order:
//!
//! 1. The owner has become ineligible, or another member is better (`capability.rs`).
//! 2. A route has been stranded for some seconds: it leads to no member that serves, whatever the cause (`turns.rs`).
//! 3. The member with the highest priority is back (`failback.rs`).
//!
//! A pause suspends all three, except that the second one still finishes a move that is half done. Unless the owner is
//! ineligible, all three also wait after a health check fails on the owner, to see whether it fails on the other
//! members too (`shared_failure.rs`).

use std::collections::BTreeSet;
use std::time::Duration;

use super::candidates::TargetFilter;
use super::capability::{Advantage, Doubts, Grade};
use super::owning::Owning;
use super::{Engine, Stage};
use crate::ledger::{Cause, Reason};
use crate::model::{Health, Name, Time};
use crate::mutant::{self, Mutant};

/// A move that waits for `policy.min_hold_s`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Waits {
    pub to: Name,
    pub left: Duration,
    pub reason: String,
}

/// A handover that is to begin now.
#[derive(Debug)]
pub(super) struct Departure {
    pub(super) to: Name,
    /// The conditions that the target has to meet until the transfer.
    pub(super) filter: TargetFilter,
    pub(super) reason: Reason,
}

impl Engine {
    /// The handover that this owner begins now, if any.
    pub(super) fn departure(&self, now: Time, owning: &mut Owning) -> Option<Departure> {
        if self.may_share_failure(now) && self.ineligible().is_none() {
            return None;
        }
        let better = self.for_better_member(now, owning);
        better.or_else(|| self.next_turn(now, owning)).or_else(|| {
            let (to, reason) = self.fails_back(now, owning.failback_timer_mut())?;
            Some(Departure { to, filter: TargetFilter::Fit, reason })
        })
    }

    /// The move that this owner would make now if `policy.min_hold_s` did not delay it.
    pub fn waits(&self, now: Time) -> Option<Waits> {
        let Stage::Owning(owning) = &self.stage else { return None };
        if self.is_paused() || !self.has_lease(now) || self.for_better_member(now, owning).is_some() {
            return None;
        }
        let held_back =
            self.better_members(owning).and_then(|filter| self.first_after_min_hold(now, &filter));
        held_back.or_else(|| self.waiting_failback(now, owning.failback_timer()))
    }

    /// The first rule. `policy.min_hold_s` keeps the VIP from going back and forth while HAProxy's health changes. So
    /// recent owners are skipped. But if nobody else qualifies, an owner that is ineligible or cannot set a VIP hands
    /// over to one of them anyway.
    fn for_better_member(&self, now: Time, owning: &Owning) -> Option<Departure> {
        let filter = self.better_members(owning).filter(|_| !self.is_paused())?;
        let cannot_wait = self.ineligible().is_some() || self.address_problem().is_some();
        let mut to = self.best_except(&filter, &self.recent_owners(now));
        if to.is_none() && cannot_wait {
            to = self.best(&filter);
        }
        let to = to?;
        Some(Departure { reason: self.reason_to_prefer(&to, &filter), to, filter })
    }

    /// The members that would be better owners than this one; `None` if no member can be.
    fn better_members(&self, owning: &Owning) -> Option<TargetFilter> {
        if self.ineligible().is_some() {
            return Some(TargetFilter::Fit);
        }
        if self.own_capability().grade() == Grade::BEST {
            return None;
        }
        let asks_again = self.doubted_denial().is_some() && !mutant::on(Mutant::DoubtOldDenial);
        let tries_again =
            owning.routes_under_way().any(|route| self.permissions.is_denied(&route.resource()));
        Some(TargetFilter::Better(Doubts { health: true, denial: asks_again || tries_again }))
    }

    /// The reason that the ledger stores for a handover. `to` is the target, and `filter` is the filter that chose it.
    pub(super) fn reason_to_prefer(&self, to: &Name, filter: &TargetFilter) -> Reason {
        let me = &self.settings.me;
        let advantage = match filter {
            TargetFilter::Better(doubts) => self.advantage_of(to, *doubts),
            _ => None,
        };
        match advantage {
            Some(Advantage::ReachesEc2) => Cause::Ec2.reason(me, self.cut_off().unwrap_or_default()),
            Some(Advantage::Permission) => Cause::Permission.reason(me, &self.denial().unwrap_or_default()),
            Some(Advantage::Service) | None => self.why_not_serving(),
        }
    }

    /// The reason that the ledger keeps when this member leaves because it does not answer clients itself.
    pub(super) fn why_not_serving(&self) -> Reason {
        let me = &self.settings.me;
        let address_problem = self.address_problem();
        let health = if address_problem.is_some() { self.health() } else { &self.fitness() };
        match (self.ineligible(), health, address_problem) {
            (Some(why), _, _) => Reason::ineligible(me, &why),
            (None, Health::Unhealthy(why), _) => Cause::Health.reason(me, why),
            (None, _, Some(why)) => Cause::Ineligible.reason(me, &why),
            (None, Health::Unknown(why) | Health::Absent(why), None) => Cause::Health.reason(me, why),
            (None, Health::Healthy | Health::NotChecked, None) => {
                Cause::Unserved.reason(me, "the VIP is not on its interface")
            }
        }
    }

    /// Whether an operator's pause holds the VIP where it is.
    pub(super) fn is_paused(&self) -> bool {
        self.ledger.paused.is_some() && !mutant::on(Mutant::StayInPause)
    }

    /// The other members that lost the VIP within `policy.min_hold_s`.
    pub(super) fn recent_owners(&self, now: Time) -> BTreeSet<&Name> {
        self.hold_times(now).map(|(name, _)| name).collect()
    }

    /// The recent owners, each with the rest of its `policy.min_hold_s`.
    fn hold_times(&self, now: Time) -> impl Iterator<Item = (&Name, Duration)> {
        let left = move |(name, lost)| (name, self.settings.min_hold.saturating_sub(now.since(lost)));
        let losses = self.past_owners.losses().map(left);
        losses.filter(|(name, left)| !left.is_zero() && **name != self.settings.me)
    }

    /// The delayed move to a recent owner that passes `filter`. If several pass, picks the one whose
    /// `policy.min_hold_s` expires first.
    fn first_after_min_hold(&self, now: Time, filter: &TargetFilter) -> Option<Waits> {
        let targets = self.hold_times(now).filter(|(name, _)| self.is_target(name, filter));
        let (to, left) = targets.min_by_key(|(_, left)| *left)?;
        Some(Waits { to: to.clone(), left, reason: self.reason_to_prefer(to, filter).text })
    }
}
