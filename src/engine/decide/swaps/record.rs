//! The owner's record of one route, kept for the duration of a claim. It has four independent state machines:
//!
//! ```text
//!   SwapCallState
//!     None -- sent --> InFlight -- answered --> Ended -- sent --> InFlight ...
//!
//!   SwapProgress
//!     none -- has to move --> NotAccepted -- EC2 accepts --> Accepted -- read wrong --> Contradicted
//!       ^---------------- read right ---------------------------'-----------------------------'
//!
//!   SwapOutcomeState
//!     NothingToRecord -- answered --> Known -- in the ledger, or sent again --> NothingToRecord
//!       '-------------- no answer --> Unknown -- the call's signature has expired --> NothingToRecord
//!
//!   RouteReadState
//!     NeverRight -- read right --> Right <--> Changed
//!       ^------------------ reassigned -----------'
//! ```

use std::collections::VecDeque;

use crate::decide::timing::{CONTENTION_WINDOW, READ_LAG};
use vipd_model::route::{CloudError, SwapOutcome};
use vipd_model::{EniId, ObservedRoute, Time};

/// A route counts as contended once something else has changed it this many times within [`CONTENTION_WINDOW`]. That
/// number of changes is unlikely to be accidental (FAULTS 43).
pub(crate) const CONTENTION_THRESHOLD: usize = 5;

/// The maximum number of timestamps kept in `RouteSwapRecord::external_changes`.
const CHANGES_KEPT: usize = 16;

#[derive(Debug)]
pub(crate) struct RouteSwapRecord {
    /// When the last intent for this route was proposed.
    proposed_at: Option<Time>,
    call: SwapCallState,
    /// The change that no read has confirmed yet.
    unconfirmed: Option<UnconfirmedSwap>,
    /// The start times of the first and the latest contradicting read. Valid only in `SwapProgress::Contradicted`.
    contradicting_reads: Option<(Time, Time)>,
    /// Where the last read showed an Elastic IP that somebody else has moved. Cleared once a swap is pending.
    misplaced_at: Option<ObservedRoute>,
    outcome_state: SwapOutcomeState,
    read_state: RouteReadState,
    /// The latest call that EC2 accepted or whose outcome is unknown.
    last_write: Option<RouteWrite>,
    /// When a call last pointed the route at one of its previous assignees.
    stale_write_at: Option<Time>,
    /// Whether EC2 has throttled the last call.
    is_throttled: bool,
    /// The times at which something other than this owner changed the route.
    external_changes: VecDeque<Time>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SwapCallState {
    None,
    InFlight,
    /// The last call finished, or the route was reassigned, at this time. Reads that began earlier are outdated for
    /// this route.
    Ended(Time),
}

#[derive(Clone, Copy, Debug)]
struct UnconfirmedSwap {
    progress: SwapProgress,
    /// Set when the route is reassigned, and cleared when its next intent is proposed. An urgent route does not wait
    /// for other swaps to finish.
    is_urgent: bool,
}

/// The progress of a route change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SwapProgress {
    /// EC2 has not accepted a swap of the route yet. The swap is retried even if no read succeeds in the meantime.
    NotAccepted,
    /// EC2 has accepted a swap, and the route has not been read back yet.
    Accepted,
    /// EC2 has accepted a swap, and a later read shows another target. Either the read lags, or the swap was lost.
    Contradicted,
}

/// Whether the outcomes of the route's calls are ready to be recorded in the ledger.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SwapOutcomeState {
    /// There is nothing to record: a call is in flight, or the ledger has every outcome.
    NothingToRecord,
    /// Every call has finished with a known outcome.
    Known,
    /// A call got no response and may still take effect. The outcome stays unknown even if a later call gets a
    /// response.
    Unknown,
}

/// What reads have shown since the route was assigned to its current assignee.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RouteReadState {
    NeverRight,
    Right,
    /// An earlier read showed the correct target, but the latest read shows a wrong one.
    Changed,
}

#[derive(Debug)]
struct RouteWrite {
    at: Time,
    eni: EniId,
    was_accepted: bool,
    /// The route's target in the last read before the call. Cleared once a read confirms the change.
    previous_target: Option<ObservedRoute>,
}

/// The details of a finished call. Its outcome is passed separately.
pub(crate) struct EndedSwapCall {
    pub eni: EniId,
    /// True if `eni` is the interface of the route's current assignee. The route may have been reassigned during the
    /// call.
    pub is_for_assignee: bool,
    /// The route's target according to the latest read.
    pub observed_target: Option<ObservedRoute>,
}

/// Methods that update the record.
impl RouteSwapRecord {
    pub(crate) const fn new() -> Self {
        Self {
            proposed_at: None,
            call: SwapCallState::None,
            unconfirmed: None,
            contradicting_reads: None,
            misplaced_at: None,
            outcome_state: SwapOutcomeState::NothingToRecord,
            read_state: RouteReadState::NeverRight,
            last_write: None,
            stale_write_at: None,
            is_throttled: false,
            external_changes: VecDeque::new(),
        }
    }

    /// Marks the route as needing a swap. Any existing progress is kept, because a swap that EC2 has already accepted
    /// may still show up in a read.
    pub(crate) fn require_swap(&mut self) {
        self.misplaced_at = None;
        self.unconfirmed
            .get_or_insert(UnconfirmedSwap { progress: SwapProgress::NotAccepted, is_urgent: false });
    }

    pub(crate) fn set_urgent(&mut self, is_urgent: bool) {
        if let Some(unconfirmed) = &mut self.unconfirmed {
            unconfirmed.is_urgent = is_urgent;
        }
    }

    /// Called when the route is assigned to a new assignee, whose interface is `to`. The route normally needs a new swap.
    /// But if the last call has just pointed the route at `to`, only a confirming read is needed.
    pub(crate) fn on_reassigned(&mut self, now: Time, to: Option<&EniId>) {
        self.read_state = RouteReadState::NeverRight;
        self.misplaced_at = None;
        if self.call != SwapCallState::InFlight {
            self.call = SwapCallState::Ended(now);
        }
        if to.is_some_and(|eni| self.has_just_pointed_at(eni, now)) {
            self.unconfirmed = Some(UnconfirmedSwap { progress: SwapProgress::Accepted, is_urgent: false });
            self.stale_write_at = None;
        } else {
            self.unconfirmed =
                Some(UnconfirmedSwap { progress: SwapProgress::NotAccepted, is_urgent: self.is_urgent() });
            self.stale_write_at = self.last_write.as_ref().map(|written| written.at).or(self.stale_write_at);
        }
    }

    /// Marks the route as needing a swap whatever the reads show, because a previous owner may have changed it as late
    /// as `changed`. Returns false, and does nothing, if EC2 has accepted a swap of this owner since.
    pub(crate) fn reopen(&mut self, changed: Time) -> bool {
        if self.last_write.as_ref().is_some_and(|written| written.was_accepted) {
            return false;
        }
        self.stale_write_at = self.stale_write_at.max(Some(changed));
        self.require_swap();
        self.set_urgent(true);
        true
    }

    pub(super) fn on_proposed(&mut self, now: Time) {
        self.proposed_at = Some(now);
        self.set_urgent(false);
    }

    pub(super) fn on_sent(&mut self) {
        self.call = SwapCallState::InFlight;
        self.on_recorded();
    }

    pub(super) fn on_ended(&mut self, now: Time, call: EndedSwapCall, outcome: &SwapOutcome) {
        let was_accepted = matches!(outcome, SwapOutcome::Done { .. });
        let is_unknown = matches!(outcome, SwapOutcome::Unknown(_));
        self.call = SwapCallState::Ended(now);
        self.is_throttled = matches!(outcome, SwapOutcome::Refused(CloudError::Throttled { .. }));
        if is_unknown {
            self.outcome_state = SwapOutcomeState::Unknown;
        } else {
            self.settle();
        }
        if was_accepted || is_unknown {
            self.last_write = Some(RouteWrite {
                at: now,
                eni: call.eni,
                was_accepted,
                previous_target: call.observed_target,
            });
        }
        if !call.is_for_assignee {
            self.stale_write_at = Some(now);
        }
        self.require_swap();
        // `SwapProgress::Contradicted` is left unchanged, even if EC2 accepts another swap. Only a read clears that state.
        if was_accepted && call.is_for_assignee {
            self.advance(SwapProgress::NotAccepted, SwapProgress::Accepted);
        }
    }

    /// Marks the outcomes of the route's calls as ready to be recorded in the ledger. An unknown outcome stays unknown.
    pub(crate) fn settle(&mut self) {
        if self.outcome_state == SwapOutcomeState::NothingToRecord {
            self.outcome_state = SwapOutcomeState::Known;
        }
    }

    /// Clears a known outcome. Called when the ledger has recorded the outcome, or when a new call begins.
    pub(super) fn on_recorded(&mut self) {
        if self.outcome_state == SwapOutcomeState::Known {
            self.outcome_state = SwapOutcomeState::NothingToRecord;
        }
    }

    /// Called once the signatures of all unanswered calls have expired, so that those calls can no longer take effect.
    pub(super) fn on_unknown_calls_expired(&mut self) {
        if self.outcome_state == SwapOutcomeState::Unknown {
            self.outcome_state = SwapOutcomeState::NothingToRecord;
        }
    }

    /// Marks the route as needing no swap, either because it is correct or because only an operator can correct it.
    pub(super) fn close(&mut self) {
        self.unconfirmed = None;
    }

    pub(crate) fn on_read_right(&mut self) {
        self.read_state = RouteReadState::Right;
        self.misplaced_at = None;
        if let Some(written) = &mut self.last_write {
            written.previous_target = None;
        }
    }

    /// Called when a read shows the wrong target, even though it began after the last swap. `asked` is its start.
    pub(crate) fn on_read_wrong(&mut self, asked: Time) {
        let first = self.contradiction().map_or(asked, |(first, _)| first);
        self.contradicting_reads = Some((first, asked));
        self.advance(SwapProgress::Accepted, SwapProgress::Contradicted);
    }

    /// Called when a read shows an Elastic IP at the wrong target, `shown`.
    pub(crate) fn on_misplaced(&mut self, shown: Option<ObservedRoute>) {
        self.misplaced_at = if self.unconfirmed.is_none() { shown } else { None };
    }

    /// Called when a read shows the wrong target. If the previous read showed the correct one, records that something
    /// else has changed the route. Returns true if the number of recent changes has just reached `CONTENTION_THRESHOLD`.
    pub(crate) fn count_change(&mut self, now: Time) -> bool {
        if self.read_state != RouteReadState::Right {
            return false;
        }
        self.read_state = RouteReadState::Changed;
        let before = self.recent_changes(now);
        self.external_changes.push_back(now);
        if self.external_changes.len() > CHANGES_KEPT {
            self.external_changes.pop_front();
        }
        before < CONTENTION_THRESHOLD && self.recent_changes(now) >= CONTENTION_THRESHOLD
    }

    fn advance(&mut self, from: SwapProgress, to: SwapProgress) {
        if let Some(unconfirmed) =
            self.unconfirmed.as_mut().filter(|unconfirmed| unconfirmed.progress == from)
        {
            unconfirmed.progress = to;
        }
    }
}

/// Queries.
impl RouteSwapRecord {
    /// Returns the progress of the pending change, or `None` if no change is needed or a read has already confirmed it.
    pub(crate) fn progress(&self) -> Option<SwapProgress> {
        self.unconfirmed.map(|unconfirmed| unconfirmed.progress)
    }

    fn contradiction(&self) -> Option<(Time, Time)> {
        if self.progress() == Some(SwapProgress::Contradicted) { self.contradicting_reads } else { None }
    }

    /// Returns true if reads contradict an accepted swap, but all of them may have lagged.
    pub(crate) fn is_weakly_contradicted(&self) -> bool {
        self.contradiction().is_some_and(|(first, latest)| latest.since(first) < READ_LAG)
    }

    /// Returns true if a contradicted swap should be repeated. That is the case if the last call got no response. It
    /// is also the case if EC2 accepted the last call before the last read, and at least `READ_LAG` ago.
    pub(super) fn needs_repeat(&self, now: Time) -> bool {
        let Some(((_, read), written)) = self.contradiction().zip(self.last_write.as_ref()) else {
            return false;
        };
        !written.was_accepted || (written.at <= read && now.since(written.at) >= READ_LAG)
    }

    pub(crate) fn is_urgent(&self) -> bool {
        self.unconfirmed.is_some_and(|unconfirmed| unconfirmed.is_urgent)
    }

    pub(crate) fn is_in_flight(&self) -> bool {
        self.call == SwapCallState::InFlight
    }

    pub(crate) fn is_throttled(&self) -> bool {
        self.is_throttled
    }

    /// Returns true if a read has shown the route pointing at its current assignee. Any later swap counts as a repair.
    pub(crate) fn was_right(&self) -> bool {
        self.read_state != RouteReadState::NeverRight
    }

    /// Whether a swap is in flight, or was accepted by EC2 and still awaits a confirming read.
    pub(crate) fn has_moved(&self) -> bool {
        self.is_in_flight() || self.is_accepted()
    }

    /// Whether EC2 has accepted a swap that still awaits a confirming read.
    pub(crate) fn is_accepted(&self) -> bool {
        self.progress().is_some_and(|progress| progress != SwapProgress::NotAccepted)
    }

    /// Returns true if a read that began at `asked` is outdated for this route, because a swap finished after that time
    /// or is still in flight.
    pub(crate) fn outdates_read(&self, asked: Time) -> bool {
        self.is_in_flight() || self.ended_at().is_some_and(|ended| asked < ended)
    }

    /// Returns true if the latest swap pointed the route at `eni`, and EC2 accepted it so recently that reads may not
    /// show it yet.
    pub(crate) fn has_just_pointed_at(&self, eni: &EniId, now: Time) -> bool {
        !self.is_in_flight()
            && self.last_write.as_ref().is_some_and(|written| {
                written.was_accepted && written.eni == *eni && now.since(written.at) < READ_LAG
            })
    }

    /// Returns true if `shown` is the target that the route had before the last call.
    pub(crate) fn is_previous_target(&self, shown: Option<&ObservedRoute>) -> bool {
        self.last_write.as_ref().is_some_and(|written| written.previous_target.as_ref() == shown)
    }

    /// When the last call finished, or the route was reassigned.
    pub(crate) fn ended_at(&self) -> Option<Time> {
        match self.call {
            SwapCallState::Ended(at) => Some(at),
            SwapCallState::None | SwapCallState::InFlight => None,
        }
    }

    pub(super) fn proposed_at(&self) -> Option<Time> {
        self.proposed_at
    }

    pub(super) fn misplaced_at(&self) -> Option<&ObservedRoute> {
        self.misplaced_at.as_ref()
    }

    /// When this owner may last have changed the route. Failed repeats of a contradicted swap do not count, because
    /// they recur so often that no read would ever be late enough.
    pub(crate) fn last_change(&self) -> Option<Time> {
        let Some((_, read)) = self.contradiction() else { return self.ended_at() };
        Some(
            self.last_write
                .as_ref()
                .filter(|written| written.was_accepted)
                .map_or(read, |written| written.at),
        )
    }

    pub(super) fn is_settled(&self) -> bool {
        self.outcome_state == SwapOutcomeState::Known
    }

    pub(super) fn stale_write_at(&self) -> Option<Time> {
        self.stale_write_at
    }

    pub(super) fn recent_changes(&self, now: Time) -> usize {
        self.external_changes.iter().filter(|at| now.since(**at) < CONTENTION_WINDOW).count()
    }
}
