//! Rule 8 of CHOICE-RULES.md. A member gets a *strike* when it loses its clients because of a fault, or misses a handover. Each
//! strike doubles the time until it is tried again, so that clients do not go back and forth.
//!
//! Every member counts the strikes from the ledger, so the next owner has them too. It may lack some, because it has
//! restarted, or has learned of a fault only after the move. At worst, a member is then tried too early.

use std::collections::BTreeMap;
use std::time::Duration;

use super::members::MemberState;
use crate::decide::RaftView;
use crate::decide::backoff::Backoff;
use crate::decide::choice::PlacementFacts;
use crate::decide::timing::{
    COSTLY_TURN_WAIT, RETURN_WAIT_MIN, STRIKE_PROBATION, STRIKE_WAIT_MAX, TURN_WAIT,
};
use crate::ledger::{Ledger, MoveRecord, SwitchoverCause};
use vipd_model::{Name, Term, Time};

/// What a strike was for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum StrikeCause {
    /// The member owned the VIP, and could not restore service (`turns.rs`).
    FailedTurn,
    /// The member was the target of a handover, and was not elected.
    MissedHandover,
    /// Nobody could connect to a service port (`reachability.rs`).
    ClosedPort,
    #[default]
    Other,
}

#[derive(Clone, Copy, Debug, Default)]
struct StrikeRecord {
    count: u32,
    last_cause: StrikeCause,
    /// When the member last lost its clients, for whatever reason, or missed a handover.
    lost_at: Option<Time>,
    /// When it got clients again after that.
    gained_at: Option<Time>,
    /// When it was last seen to fail, with or without clients.
    failed_at: Option<Time>,
}

/// `first` after one strike, and twice as long after each further one.
fn backoff(first: Duration, strikes: u32) -> Duration {
    Backoff { first, longest: STRIKE_WAIT_MAX }.delay_after(strikes)
}

fn return_wait(min_hold: Duration, strikes: u32) -> Duration {
    if strikes > 1 { backoff(min_hold.max(RETURN_WAIT_MIN), strikes).max(min_hold) } else { min_hold }
}

impl StrikeRecord {
    /// The strikes that still count. They lapse when the member has neither failed, nor lost or regained its clients, for
    /// twice its wait and [`STRIKE_PROBATION`] more. Failed turns count for as long as the outage lasts.
    fn strikes(&self, now: Time, min_hold: Duration) -> u32 {
        let probation = return_wait(min_hold, self.count.saturating_add(1)) + STRIKE_PROBATION;
        let have_lapsed =
            self.lost_at.max(self.gained_at).max(self.failed_at).is_some_and(|at| now.since(at) >= probation);
        if have_lapsed && self.last_cause != StrikeCause::FailedTurn { 0 } else { self.count }
    }

    /// One fault may cost a member the VIP first and its tables next. That is one strike.
    fn on_clients_lost(&mut self, now: Time, min_hold: Duration, failure: Option<StrikeCause>) {
        self.count = self.strikes(now, min_hold);
        let is_new = self.gained_at.take().is_some() || self.count == 0;
        if is_new && let Some(failure) = failure {
            self.count = self.count.saturating_add(1);
            self.last_cause = failure;
        }
        self.lost_at = Some(now);
    }

    fn on_missed_handover(&mut self, now: Time, min_hold: Duration) {
        self.count = self.strikes(now, min_hold).saturating_add(1);
        self.last_cause = StrikeCause::MissedHandover;
        self.lost_at = Some(now);
    }

    /// A member that goes on failing gets no clients, and so no new strike. Its strikes must not lapse meanwhile.
    fn on_failing(&mut self, now: Time, min_hold: Duration) {
        self.count = self.strikes(now, min_hold);
        self.failed_at = Some(now);
    }

    fn on_clients_gained(&mut self, now: Time, min_hold: Duration) {
        self.count = self.strikes(now, min_hold);
        self.gained_at.get_or_insert(now);
    }

    fn has_failed_to_take_over(&self) -> bool {
        matches!(self.last_cause, StrikeCause::FailedTurn | StrikeCause::MissedHandover)
    }
}

#[derive(Debug, Default)]
pub(crate) struct FailureStrikes(BTreeMap<Name, StrikeRecord>);

/// A change of the ledger, and what the local member knows when it learns of it.
pub(crate) struct LedgerChange<'a> {
    pub now: Time,
    pub term: Term,
    pub min_hold: Duration,
    pub known: &'a Ledger,
    pub newer: &'a Ledger,
    /// The members that are known not to serve in full.
    pub failing: BTreeMap<Name, StrikeCause>,
}

impl FailureStrikes {
    pub(crate) fn on_applied(&mut self, change: &LedgerChange<'_>) {
        self.on_owner_changes(change);
        let before = &change.known.assignment;
        let after = &change.newer.assignment;
        if before.version == after.version {
            return;
        }
        for (resource, to) in &after.assignees {
            let from = before.assignees.get(resource);
            if from == Some(to) {
                continue;
            }
            if let Some((from, failure)) = from.and_then(|from| change.failing.get_key_value(from)) {
                self.record_mut(from).on_clients_lost(change.now, change.min_hold, Some(*failure));
            }
            self.record_mut(to).on_clients_gained(change.now, change.min_hold);
        }
    }

    /// Ignores claims from earlier terms, because a member that is starting or catching up cannot tell how long ago they
    /// were made.
    fn on_owner_changes(&mut self, change: &LedgerChange<'_>) {
        let LedgerChange { now, term, min_hold, known, newer, .. } = *change;
        let (Some(old), Some(new)) = (&known.claim, &newer.claim) else { return };
        if new.epoch <= old.epoch || new.term < term {
            return;
        }
        // Several claims may be applied together, so the target may have owned the VIP before the present owner.
        let moves = || newer.moves.iter().filter(|moved| moved.epoch > old.epoch);
        if let Some(missed) = known.handover.as_ref().filter(|to| moves().all(|moved| moved.to != to.to)) {
            self.record_mut(&missed.to).on_missed_handover(now, min_hold);
        }
        for moved in moves().filter(|moved| moved.term >= term) {
            if let Some(from) = &moved.from {
                self.record_mut(from).on_clients_lost(
                    now,
                    min_hold,
                    strike_cause_of(moved, change.failing.get(from)),
                );
            }
            self.record_mut(&moved.to).on_clients_gained(now, min_hold);
        }
    }

    /// Notes which members are failing now, according to `is_failing`.
    pub(crate) fn on_health(&mut self, now: Time, min_hold: Duration, is_failing: impl Fn(&Name) -> bool) {
        for (_, record) in self.0.iter_mut().filter(|(name, record)| record.count > 0 && is_failing(name)) {
            record.on_failing(now, min_hold);
        }
    }

    fn record_mut(&mut self, name: &Name) -> &mut StrikeRecord {
        self.0.entry(name.clone()).or_default()
    }

    pub(crate) fn has_failed_turns(&self) -> bool {
        self.0.values().any(StrikeRecord::has_failed_to_take_over)
    }

    /// The next outage will have a new cause, so every member gets its next turn as soon as after any other failure.
    pub(crate) fn on_all_served(&mut self) {
        let failed = self.0.values_mut().filter(|record| record.has_failed_to_take_over());
        failed.for_each(|record| record.last_cause = StrikeCause::Other);
    }

    /// Forgets the members that have left the cluster.
    pub(crate) fn forget_removed(&mut self, view: &RaftView) {
        self.0.retain(|name, _| view.member(name).is_some());
    }
}

/// What the outgoing owner has failed at, if anything. `known` is its present fault.
fn strike_cause_of(moved: &MoveRecord, known: Option<&StrikeCause>) -> Option<StrikeCause> {
    match moved.cause() {
        Some(SwitchoverCause::Unserved | SwitchoverCause::Ec2 | SwitchoverCause::Permission) => {
            Some(StrikeCause::FailedTurn)
        }
        Some(SwitchoverCause::Health | SwitchoverCause::Ineligible) | None => {
            Some(known.copied().unwrap_or_default())
        }
        Some(
            SwitchoverCause::Operator
            | SwitchoverCause::Drain
            | SwitchoverCause::Stop
            | SwitchoverCause::Membership
            | SwitchoverCause::Failback
            | SwitchoverCause::Notice
            | SwitchoverCause::Return,
        ) => None,
    }
}

/// The waits that follow from a member's strikes.
impl PlacementFacts<'_> {
    fn strike_record(&self, name: &Name) -> StrikeRecord {
        let record = self.strikes.0.get(name).copied().unwrap_or_default();
        StrikeRecord { count: record.strikes(self.now, self.settings.reloadable.min_hold), ..record }
    }

    pub(crate) fn strikes_of(&self, name: &Name) -> u32 {
        self.strike_record(name).count
    }

    /// How long `name` has to be fit before clients that are served elsewhere return to it.
    pub(crate) fn return_wait(&self, name: &Name) -> Duration {
        return_wait(self.settings.reloadable.min_hold, self.strikes_of(name))
    }

    /// If `name` has failed lately, returns how much longer it does not get the VIP from an owner that still serves.
    pub(crate) fn hold_left(&self, name: &Name) -> Duration {
        let record = self.strike_record(name);
        match record.lost_at {
            Some(at) if record.count > 0 => self.return_wait(name).saturating_sub(self.now.since(at)),
            _ => Duration::ZERO,
        }
    }

    /// Returns true if `name` may have a turn. Clients are waiting, so only a failed turn or handover makes the wait longer
    /// than [`TURN_WAIT`].
    pub(crate) fn may_have_turn(&self, name: &Name, is_costly: bool) -> bool {
        let record = self.strike_record(name);
        let wait = match record.last_cause {
            StrikeCause::FailedTurn if is_costly => backoff(COSTLY_TURN_WAIT, record.count),
            StrikeCause::FailedTurn | StrikeCause::MissedHandover => backoff(TURN_WAIT, record.count),
            StrikeCause::ClosedPort | StrikeCause::Other if is_costly => {
                TURN_WAIT.min(self.settings.reloadable.min_hold)
            }
            StrikeCause::ClosedPort | StrikeCause::Other => Duration::ZERO,
        };
        record.lost_at.is_none_or(|at| self.now.since(at) >= wait)
    }

    /// How long the local member keeps its clients although a port is closed. It waits only if the clients may be the
    /// cause: that was its last failure too, and another member has failed lately as well.
    pub(super) fn closed_port_wait(&self) -> Duration {
        let is_shared = self.members.others.iter().any(|other| self.has_lost_clients_lately(other));
        match self.strike_record(self.me()) {
            StrikeRecord {
                count: count @ 1..,
                last_cause: StrikeCause::ClosedPort,
                gained_at: Some(_),
                ..
            } if is_shared => return_wait(self.settings.reloadable.min_hold, count.saturating_add(1)),
            _ => Duration::ZERO,
        }
    }

    fn has_lost_clients_lately(&self, other: &MemberState<'_>) -> bool {
        // A member that has been down for long says nothing about the clients.
        let record = StrikeRecord { failed_at: None, ..self.strike_record(other.name()) };
        record.strikes(self.now, self.settings.reloadable.min_hold) > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the wait for a return, in seconds. Each letter of `events` is one event: the member `F`ails, fails its
    /// `T`urn, `M`isses a handover, is `D`rained, `G`ains clients, or `f`ails without clients. A dot is ten seconds.
    fn wait_after(events: &str) -> u64 {
        let mut record = StrikeRecord::default();
        let mut now = Time::from_millis(0);
        let min_hold = Duration::from_secs(10);
        for event in events.chars() {
            match event {
                'F' => record.on_clients_lost(now, min_hold, Some(StrikeCause::Other)),
                'T' => record.on_clients_lost(now, min_hold, Some(StrikeCause::FailedTurn)),
                'D' => record.on_clients_lost(now, min_hold, None),
                'M' => record.on_missed_handover(now, min_hold),
                'f' => record.on_failing(now, min_hold),
                'G' => record.on_clients_gained(now, min_hold),
                _ => now = now + Duration::from_secs(10),
            }
        }
        return_wait(min_hold, record.strikes(now, min_hold)).as_secs()
    }

    #[test]
    fn consecutive_failures_double_the_wait() {
        for (events, wait) in [
            ("GF", 10),
            ("GFF", 10),
            ("GF.GF", 20),
            ("GF.GF..GF", 40),
            ("GF.GD.GD", 10),
            ("GF.G.......F", 20),
            ("GF.G........F", 10),
            ("GF........GF", 10),
            ("GF.GF..........", 10),
            ("GF.GF......f......f......", 20),
            ("GF.GF......f..........", 10),
            ("GF.GF..........f", 10),
            ("G..........M.M", 20),
            ("GF.M", 20),
            ("GT....................GT", 20),
            ("GFGFGFGFGFGFGFGFGFGFGFGF", 3_600),
        ] {
            assert_eq!(wait_after(events), wait, "{events}");
        }
    }
}
