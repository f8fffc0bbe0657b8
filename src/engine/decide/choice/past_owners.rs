//! Tracks when each past owner lost the VIP, and how many of its turns and failbacks have failed.
//!
//! Every member builds this history from the moves in the ledger, so the next owner has it too. The history is lost on
//! a restart. At worst, one turn or failback is then retried too early.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::decide::RaftView;
use crate::decide::backoff::Backoff;
use crate::decide::timing::PROBATION;
use crate::ledger::{Cause, Ledger, Move};
use vipd_model::{Name, Term, Time};

/// A member's failed attempts to restore service (`turns.rs`).
#[derive(Clone, Copy, Debug, Default)]
pub struct FailedTurns {
    /// The member owned the VIP, and could not restore service.
    pub as_owner: Failures,
    /// The member was the target of a handover, and was not elected. A miss says little about the member, because the
    /// outgoing owner's links may be at fault.
    pub missed: Failures,
}

impl FailedTurns {
    pub fn count(&self) -> u32 {
        self.as_owner.count.saturating_add(self.missed.count)
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Failures {
    pub count: u32,
    last: Time,
}

impl Failures {
    fn record(&mut self, now: Time) {
        *self = Self { count: self.count.saturating_add(1), last: now };
    }

    pub(super) fn allow_retry(&self, now: Time, backoff: Backoff) -> bool {
        now.since(self.last) >= backoff.after(self.count)
    }
}

#[derive(Debug, Default)]
struct PastOwner {
    lost: Option<Time>,
    /// Reset whenever all clients are served.
    failed_turns: FailedTurns,
    /// The number of consecutive failed failbacks to this member.
    failed_failbacks: u32,
}

#[derive(Debug, Default)]
pub struct PastOwners {
    records: BTreeMap<Name, PastOwner>,
    /// The target and the time of the last recorded move, if that move was a failback. The target may no longer be the
    /// owner, because a member that catches up does not record the moves that it missed.
    last_failback: Option<(Name, Time)>,
    /// When this process learned of the last two moves, the older one first.
    moves_learned: [Option<Time>; 2],
}

impl PastOwners {
    /// Records the claims that are in `newer` but not in `known`. Ignores claims from terms before `term`, because a
    /// member that is starting or catching up cannot tell how long ago they were made.
    pub fn on_applied(&mut self, now: Time, term: Term, known: &Ledger, newer: &Ledger) {
        let last_known = known.last_move().map(|moved| moved.epoch);
        for _ in newer.moves.iter().filter(|moved| Some(moved.epoch) > last_known) {
            self.moves_learned = [self.moves_learned[1], Some(now)];
        }
        let (Some(old), Some(new)) = (&known.claim, &newer.claim) else { return };
        if new.epoch <= old.epoch || new.term < term {
            return;
        }
        // Several claims may be applied together, so the target may have owned the VIP before the present owner.
        let has_claimed =
            |name: &Name| newer.moves.iter().any(|moved| moved.epoch > old.epoch && moved.to == *name);
        if let Some(missed) = known.handover.as_ref().filter(|handover| !has_claimed(&handover.to)) {
            let record = self.records.entry(missed.to.clone()).or_default();
            record.failed_turns.missed.record(now);
            if missed.cause() == Cause::Failback {
                record.failed_failbacks = record.failed_failbacks.saturating_add(1);
            }
        }
        let mut before: Option<&Move> = None;
        for moved in &newer.moves {
            if moved.epoch > old.epoch && moved.term >= term {
                self.on_move(now, moved, before.is_some_and(|before| before.in_sync));
            }
            before = Some(moved);
        }
    }

    /// Records a move. `had_routes` is true if the outgoing owner had brought all routes in sync.
    fn on_move(&mut self, now: Time, moved: &Move, had_routes: bool) {
        let Some(from) = &moved.from else { return };
        let cause = moved.cause();
        let record = self.records.entry(from.clone()).or_default();
        record.lost = Some(now);
        let was_powerless = matches!(cause, Some(Cause::Ec2 | Cause::Permission)) && !had_routes;
        if was_powerless || cause == Some(Cause::Unserved) {
            record.failed_turns.as_owner.record(now);
        }
        let was_wanted =
            matches!(cause, Some(Cause::Operator | Cause::Drain | Cause::Stop | Cause::Membership));
        let was_on_probation =
            self.last_failback.as_ref().is_some_and(|(to, at)| to == from && now.since(*at) < PROBATION);
        record.failed_failbacks =
            if was_on_probation && !was_wanted { record.failed_failbacks.saturating_add(1) } else { 0 };
        self.last_failback = (cause == Some(Cause::Failback)).then(|| (moved.to.clone(), now));
    }

    /// Resets the failed turns once all clients are served. The next outage will have a new cause, so every member gets
    /// a fresh chance.
    pub fn on_all_served(&mut self) {
        self.records.values_mut().for_each(|record| record.failed_turns = FailedTurns::default());
    }

    /// Forgets the members that have left the group.
    pub fn forget_removed(&mut self, view: &RaftView) {
        self.records.retain(|name, _| view.member(name).is_some());
    }

    /// Returns true if the second-to-last move may have happened less than `span` ago. The ledger's timestamps are not
    /// used, because they come from the wall clocks of different hosts.
    pub fn earlier_move_within(&self, now: Time, span: Duration) -> bool {
        self.moves_learned[0].is_some_and(|learned| now.since(learned) < span)
    }

    /// When `name` last lost the VIP.
    pub fn lost_at(&self, name: &Name) -> Option<Time> {
        self.records.get(name)?.lost
    }

    pub fn has_failed_turns(&self) -> bool {
        self.records.values().any(|record| record.failed_turns.count() > 0)
    }

    pub fn failed_turns(&self, name: &Name) -> FailedTurns {
        self.records.get(name).map(|record| record.failed_turns).unwrap_or_default()
    }

    pub fn failed_failbacks(&self, name: &Name) -> u32 {
        self.records.get(name).map_or(0, |record| record.failed_failbacks)
    }
}
