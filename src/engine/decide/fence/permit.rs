//! The fence: the permit, and the gate that checks it just before each write to the socket (FENCING.md, F-a).

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use vipd_model::mutant::{self, Mutant};
use vipd_model::route::GateRefusalReason;
use vipd_model::{Epoch, Term, Time};

/// Proof that this member may act as the owner. When the permit was created, the member was the leader of `term` with a
/// valid lease, and its claim `epoch` was the latest one applied. Taking a route or an address requires a permit.
/// Giving one up does not.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Permit {
    term: Term,
    epoch: Epoch,
    deadline: Time,
}

impl Permit {
    /// Only the engine creates permits, and only from its lease.
    pub(in crate::decide) fn mint(term: Term, epoch: Epoch, deadline: Time) -> Self {
        Self { term, epoch, deadline }
    }

    /// Creates a permit without running a Raft group, for adapter tests and for the simulation's invariants. This
    /// function is not compiled into release builds, and a test checks that no shipped code calls it.
    #[cfg(any(test, debug_assertions, vipd_sim))]
    #[doc(hidden)]
    pub fn for_tests(term: Term, epoch: Epoch, deadline: Time) -> Self {
        Self::mint(term, epoch, deadline)
    }

    pub fn term(&self) -> Term {
        self.term
    }

    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The end of the lease, as it was known when the permit was created.
    pub fn deadline(&self) -> Time {
        self.deadline
    }
}

/// Holds the currently open permit. The engine issues the permit, and the driver stores it here. Code that is about to
/// write to a socket checks the gate first.
#[derive(Debug)]
pub struct Gate {
    state: Mutex<GateState>,
    margin: Duration,
}

#[derive(Debug, Default)]
struct GateState {
    open_permit: Option<Permit>,
    /// The highest term in which this member voted for another member. Permits from earlier terms are rejected.
    voted_term: Term,
}

impl Gate {
    /// Creates a closed gate. For safety, the gate treats each permit as expiring early by `margin`.
    pub fn new(margin: Duration) -> Self {
        Self { state: Mutex::default(), margin }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, GateState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the open permit; `None` closes the gate.
    pub fn set(&self, permit: Option<Permit>) {
        self.state().open_permit = permit;
    }

    /// Closes the gate for all terms before `term`. Call this when granting a vote to another member in `term`, before
    /// anyone can learn of the vote.
    pub fn on_vote_granted(&self, term: Term) {
        let mut state = self.state();
        if !mutant::on(Mutant::VoteShutsGate) {
            state.voted_term = state.voted_term.max(term);
        }
    }

    /// The permit that is open now.
    pub fn current(&self) -> Option<Permit> {
        let state = self.state();
        state.open_permit.filter(|p| p.term >= state.voted_term)
    }

    /// Checks that a request made under `permit` may still write to the socket at `now`. The gate must be open for the
    /// same term and claim, and the current lease must last beyond `now + margin`.
    pub fn check(&self, permit: &Permit, now: Time) -> Result<(), GateRefusalReason> {
        let open = self.current().ok_or(GateRefusalReason::Closed)?;
        if (open.term, open.epoch) != (permit.term, permit.epoch) && !mutant::on(Mutant::GateEpoch) {
            return Err(GateRefusalReason::Superseded);
        }
        let margin = if mutant::on(Mutant::Margin) { Duration::ZERO } else { self.margin };
        if now + margin >= open.deadline {
            return Err(GateRefusalReason::LeaseOver);
        }
        Ok(())
    }
}
