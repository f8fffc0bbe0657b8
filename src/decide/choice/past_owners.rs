//! What this process has seen of earlier owners: when each lost the VIP, and how often each failed to take it.
//!
//! Every member keeps this record from the moves in the ledger, so the next owner has it too. A member that restarts
//! forgets it, so at worst one turn or failback is retried too early.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::decide::RaftView;
use crate::decide::timing::PROBATION;
use crate::ledger::{Cause, Ledger, Move};
use crate::model::{Name, Term, Time};

/// The turns in which a member did not bring the routes to itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FailedTurns {
    pub count: u32,
    pub last: Time,
    /// Whether the only failure is one handover that did not elect the member. The link to the owner of that time may have
    /// been the cause, so the member may well succeed under the next owner.
    pub is_one_miss: bool,
}

#[derive(Debug, Default)]
struct PastOwner {
    lost: Option<Time>,
    /// Counted since all clients were last served.
    failed_turns: FailedTurns,
    /// Counted since the member last kept the VIP.
    failed_failbacks: u32,
}

impl PastOwner {
    fn fail_turn(&mut self, now: Time) {
        self.failed_turns =
            FailedTurns { count: self.failed_turns.count.saturating_add(1), last: now, is_one_miss: false };
    }
}

#[derive(Debug, Default)]
pub struct PastOwners {
    records: BTreeMap<Name, PastOwner>,
    /// When the present owner got the VIP, if it got it by a failback.
    failback_at: Option<Time>,
    /// When this process learned of the last two moves, the older one first.
    moves_learned: [Option<Time>; 2],
}

impl PastOwners {
    /// Notes the claims that `newer` has and `known` lacks. Claims of terms before `term` are left out: a member that
    /// has just started, or that catches up, does not know when they were made.
    pub fn on_applied(&mut self, now: Time, term: Term, known: &Ledger, newer: &Ledger) {
        let last_known = known.last_move().map(|moved| moved.epoch);
        for _ in newer.moves.iter().filter(|moved| Some(moved.epoch) > last_known) {
            self.moves_learned = [self.moves_learned[1], Some(now)];
        }
        let (Some(old), Some(new)) = (&known.claim, &newer.claim) else { return };
        if new.epoch <= old.epoch || new.term < term {
            return;
        }
        if let Some(missed) = known.handover.as_ref().filter(|handover| handover.to != new.member) {
            let record = self.records.entry(missed.to.clone()).or_default();
            record.fail_turn(now);
            record.failed_turns.is_one_miss = record.failed_turns.count == 1;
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

    /// `had_routes`: whether the member that loses the VIP had brought every route to itself.
    fn on_move(&mut self, now: Time, moved: &Move, had_routes: bool) {
        let Some(from) = &moved.from else { return };
        let cause = moved.cause();
        let record = self.records.entry(from.clone()).or_default();
        record.lost = Some(now);
        let was_powerless = matches!(cause, Some(Cause::Ec2 | Cause::Permission)) && !had_routes;
        if was_powerless || cause == Some(Cause::Unserved) {
            record.fail_turn(now);
        }
        let was_wanted =
            matches!(cause, Some(Cause::Operator | Cause::Drain | Cause::Stop | Cause::Membership));
        let was_on_probation = self.failback_at.is_some_and(|at| now.since(at) < PROBATION);
        record.failed_failbacks =
            if was_on_probation && !was_wanted { record.failed_failbacks.saturating_add(1) } else { 0 };
        self.failback_at = (cause == Some(Cause::Failback)).then_some(now);
    }

    /// All clients are served, so the next outage has a new cause, and every member gets a turn again.
    pub fn on_all_served(&mut self) {
        self.records.values_mut().for_each(|record| record.failed_turns = FailedTurns::default());
    }

    /// Forgets the members that have left the group.
    pub fn forget_removed(&mut self, view: &RaftView) {
        self.records.retain(|name, _| view.member(name).is_some());
    }

    /// Whether the move before the newest one may have been made within `span`. The ledger's times cannot tell, because
    /// they come from the wall clocks of different hosts.
    pub fn earlier_move_within(&self, now: Time, span: Duration) -> bool {
        self.moves_learned[0].is_some_and(|learned| now.since(learned) < span)
    }

    /// When `name` last lost the VIP.
    pub fn lost_at(&self, name: &Name) -> Option<Time> {
        self.records.get(name)?.lost
    }

    pub fn has_failed_turns(&self) -> bool {
        self.records.values().any(|record| record.failed_turns.count > 0)
    }

    pub fn failed_turns(&self, name: &Name) -> FailedTurns {
        self.records.get(name).map(|record| record.failed_turns).unwrap_or_default()
    }

    pub fn failed_failbacks(&self, name: &Name) -> u32 {
        self.records.get(name).map_or(0, |record| record.failed_failbacks)
    }
}
