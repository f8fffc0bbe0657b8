//! What an owner knows about one route under its claim. The record has four independent state machines:
//!
//! ```text
//!   Call       None -- sent --> InFlight -- answered --> Ended -- sent --> InFlight ...
//!
//!   Progress   none -- has to move --> NotAccepted -- EC2 accepts --> Accepted -- read wrong --> Contradicted
//!                ^---------------- read right ---------------------------'-----------------------------'
//!
//!   Outcomes   Open -- answered --> Known -- in the ledger, or sent again --> Open
//!                '---- no answer --> Unknown -- the call's signature has expired --> Open
//!
//!   Reads      NeverRight -- read right --> Right <--> Changed
//!                ^------------------ reassigned -----------'
//! ```

use std::collections::VecDeque;

use crate::decide::timing::{CONTENTION_WINDOW, READ_LAG};
use crate::model::route::{CloudError, Outcome};
use crate::model::{EniId, Observed, Time};

/// This many changes of a route within [`CONTENTION_WINDOW`] are not an accident (FAULTS 43).
pub const CONTENDED_FROM: usize = 5;

/// How many of those changes are counted at most.
const CHANGES_KEPT: usize = 16;

#[derive(Debug)]
pub struct RouteRecord {
    call: Call,
    /// The change that no read has confirmed yet.
    unconfirmed: Option<Unconfirmed>,
    outcomes: Outcomes,
    reads: Reads,
    /// The newest call that has or may have taken effect.
    written: Option<Written>,
    /// When the route was last pointed at a server that it no longer has.
    written_for_previous: Option<Time>,
    /// Whether EC2 has throttled the last call.
    is_throttled: bool,
    /// When something else changed the route.
    changed: VecDeque<Time>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Call {
    None,
    InFlight,
    /// A read that began before this time proves nothing about the route.
    Ended(Time),
}

#[derive(Clone, Copy, Debug)]
struct Unconfirmed {
    progress: Progress,
    /// Whether the route was reassigned, and no intent has been proposed since. An urgent route does not wait for other
    /// swaps to end.
    is_urgent: bool,
}

/// How far the change of a route has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// EC2 has accepted no swap of the route. The swap is repeated, with or without a read.
    NotAccepted,
    /// EC2 has accepted a swap, and no read has shown the route since.
    Accepted,
    /// EC2 has accepted a swap, and a later read shows another target. Either the read lags, or the swap was lost.
    Contradicted,
}

/// What the ledger may be told about the route's calls.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcomes {
    /// There is nothing to record: a call is in flight, or the ledger has every outcome.
    Open,
    /// All calls have ended with an answer.
    Known,
    /// A call has ended without an answer. It may still take effect, so the answer to a later call settles nothing.
    Unknown,
}

/// What reads have shown since the route got its server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reads {
    NeverRight,
    Right,
    /// The route was right, and the newest read shows it wrong.
    Changed,
}

#[derive(Debug)]
struct Written {
    at: Time,
    eni: EniId,
    was_accepted: bool,
    /// Where the last read before the call showed the route. `None` once a read has shown the call.
    before: Option<Observed>,
}

/// The call that has ended, apart from its outcome.
pub struct EndedCall {
    pub eni: EniId,
    /// Whether `eni` still belongs to the route's server.
    pub is_for_server: bool,
    /// Where the newest read shows the route.
    pub shown: Option<Observed>,
}

/// Updates.
impl RouteRecord {
    pub const fn new() -> Self {
        Self {
            call: Call::None,
            unconfirmed: None,
            outcomes: Outcomes::Open,
            reads: Reads::NeverRight,
            written: None,
            written_for_previous: None,
            is_throttled: false,
            changed: VecDeque::new(),
        }
    }

    /// The route still needs a swap. If EC2 has accepted an earlier one, that one may yet show in a read.
    pub fn needs_swap(&mut self) {
        self.unconfirmed.get_or_insert(Unconfirmed { progress: Progress::NotAccepted, is_urgent: false });
    }

    pub fn set_urgent(&mut self, is_urgent: bool) {
        if let Some(unconfirmed) = &mut self.unconfirmed {
            unconfirmed.is_urgent = is_urgent;
        }
    }

    /// The route has a new server, whose interface is `to`. Earlier swaps no longer count, with one exception: if the
    /// last call has just pointed the route at `to`, the route needs only a read to confirm it.
    pub fn on_reassigned(&mut self, now: Time, to: Option<&EniId>) {
        self.reads = Reads::NeverRight;
        if self.call != Call::InFlight {
            self.call = Call::Ended(now);
        }
        if to.is_some_and(|eni| self.has_just_pointed_at(eni, now)) {
            self.unconfirmed = Some(Unconfirmed { progress: Progress::Accepted, is_urgent: false });
            self.written_for_previous = None;
        } else {
            self.unconfirmed =
                Some(Unconfirmed { progress: Progress::NotAccepted, is_urgent: self.is_urgent() });
            self.written_for_previous =
                self.written.as_ref().map(|written| written.at).or(self.written_for_previous);
        }
    }

    pub(super) fn on_sent(&mut self) {
        self.call = Call::InFlight;
        self.on_recorded();
    }

    pub(super) fn on_ended(&mut self, now: Time, call: EndedCall, outcome: &Outcome) {
        let (was_accepted, is_unknown) =
            (matches!(outcome, Outcome::Done { .. }), matches!(outcome, Outcome::Unknown(_)));
        self.call = Call::Ended(now);
        self.is_throttled = matches!(outcome, Outcome::Refused(CloudError::Throttled { .. }));
        if is_unknown {
            self.outcomes = Outcomes::Unknown;
        } else {
            self.settle();
        }
        if was_accepted || is_unknown {
            self.written = Some(Written { at: now, eni: call.eni, was_accepted, before: call.shown });
        }
        if !call.is_for_server {
            self.written_for_previous = Some(now);
        }
        self.needs_swap();
        // A route that a read has contradicted stays contradicted, even if EC2 accepts another swap. Only a read clears
        // that.
        if was_accepted && call.is_for_server {
            self.advance(Progress::NotAccepted, Progress::Accepted);
        }
    }

    /// Marks the route's calls as ended, so that the ledger can be told. An unknown outcome stays unknown.
    pub fn settle(&mut self) {
        if self.outcomes == Outcomes::Open {
            self.outcomes = Outcomes::Known;
        }
    }

    /// No outcome is left to record: the ledger has it, or a new call has begun.
    pub(super) fn on_recorded(&mut self) {
        if self.outcomes == Outcomes::Known {
            self.outcomes = Outcomes::Open;
        }
    }

    /// Notes that unanswered calls can no longer take effect.
    pub(super) fn on_calm(&mut self) {
        if self.outcomes == Outcomes::Unknown {
            self.outcomes = Outcomes::Open;
        }
    }

    /// The route needs no swap: a read shows it right, or only an operator can correct it.
    pub(super) fn close(&mut self) {
        self.unconfirmed = None;
    }

    pub fn on_read_right(&mut self) {
        self.reads = Reads::Right;
        if let Some(written) = &mut self.written {
            written.before = None;
        }
    }

    /// A read that began after the last swap shows another target.
    pub fn on_read_wrong(&mut self) {
        self.advance(Progress::Accepted, Progress::Contradicted);
    }

    /// Counts a wrong route as changed by something else, if it was right in the read before. Returns true if this change
    /// makes it a contended route.
    pub fn count_change(&mut self, now: Time) -> bool {
        if self.reads != Reads::Right {
            return false;
        }
        self.reads = Reads::Changed;
        let before = self.recent_changes(now);
        self.changed.push_back(now);
        if self.changed.len() > CHANGES_KEPT {
            self.changed.pop_front();
        }
        before < CONTENDED_FROM && self.recent_changes(now) >= CONTENDED_FROM
    }

    fn advance(&mut self, from: Progress, to: Progress) {
        if let Some(unconfirmed) =
            self.unconfirmed.as_mut().filter(|unconfirmed| unconfirmed.progress == from)
        {
            unconfirmed.progress = to;
        }
    }
}

/// Queries.
impl RouteRecord {
    /// `None` if the route needs no change, or a read has confirmed it.
    pub fn progress(&self) -> Option<Progress> {
        self.unconfirmed.map(|unconfirmed| unconfirmed.progress)
    }

    pub fn is_urgent(&self) -> bool {
        self.unconfirmed.is_some_and(|unconfirmed| unconfirmed.is_urgent)
    }

    pub fn is_in_flight(&self) -> bool {
        self.call == Call::InFlight
    }

    pub fn is_throttled(&self) -> bool {
        self.is_throttled
    }

    /// Whether the route was right in some read. A swap of it then counts as a repair.
    pub fn was_right(&self) -> bool {
        self.reads != Reads::NeverRight
    }

    /// Whether a swap is in flight, or was accepted by EC2 and still awaits a confirming read.
    pub fn has_moved(&self) -> bool {
        self.is_in_flight() || self.is_accepted()
    }

    /// Whether EC2 has accepted a swap that still awaits a confirming read.
    pub fn is_accepted(&self) -> bool {
        self.progress().is_some_and(|progress| progress != Progress::NotAccepted)
    }

    /// Whether a read that began at `asked` says nothing about the route, because a swap of it had not ended by then.
    pub fn outdates_read(&self, asked: Time) -> bool {
        self.is_in_flight() || self.ended().is_some_and(|ended| asked < ended)
    }

    /// Whether the last call pointed the route at `eni`, was accepted, and may not show in reads yet.
    pub fn has_just_pointed_at(&self, eni: &EniId, now: Time) -> bool {
        let is_same = |written: &Written| {
            written.was_accepted && written.eni == *eni && now.since(written.at) < READ_LAG
        };
        !self.is_in_flight() && self.written.as_ref().is_some_and(is_same)
    }

    /// Whether a read shows the route where it was before the last call.
    pub fn was_before(&self, shown: Option<&Observed>) -> bool {
        self.written.as_ref().is_some_and(|written| written.before.as_ref() == shown)
    }

    pub(super) fn ended(&self) -> Option<Time> {
        match self.call {
            Call::Ended(at) => Some(at),
            Call::None | Call::InFlight => None,
        }
    }

    pub(super) fn is_settled(&self) -> bool {
        self.outcomes == Outcomes::Known
    }

    pub(super) fn written_for_previous(&self) -> Option<Time> {
        self.written_for_previous
    }

    pub(super) fn recent_changes(&self, now: Time) -> usize {
        self.changed.iter().filter(|at| now.since(**at) < CONTENTION_WINDOW).count()
    }
}
