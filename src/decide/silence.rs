//! A leader without a lease lets the others elect.
//!
//! A voter that receives an append promises to vote for nobody else for the length of a lease, even if its
//! acknowledgement arrives too late to give the leader that lease. So a leader behind a slow link could neither act nor
//! be replaced. To prevent this, the leader sends no appends for a moment, and the promises expire. Silence can only
//! shorten a lease, so it does not weaken the fence.

use std::time::Duration;

use super::timing::LEASELESS_LIMIT;
use super::{Effect, Engine, Notice, Role};
use crate::model::{Term, Time};
use crate::mutant::{self, Mutant};

/// The length of a silence in election timeouts: one for the promises to expire, and three for elections.
const SILENT_TIMEOUTS: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Silence {
    /// When the current wait for a lease began. The wait restarts when a silence ends.
    blocking_since: Option<Time>,
    /// The newest term in which a silence was logged.
    reported: Term,
}

impl Silence {
    /// Stops the timer. Called while this member is not blocking an election.
    pub(super) fn reset(&mut self) {
        self.blocking_since = None;
    }

    /// Pauses this leader's appends once it has lacked a lease for too long. If the others elect nobody, the leader
    /// resumes sending, and the cycle repeats.
    pub(super) fn on_blocking(
        &mut self,
        now: Time,
        term: Term,
        election_max: Duration,
        out: &mut Vec<Effect>,
    ) {
        let length = election_max * SILENT_TIMEOUTS;
        let since = *self.blocking_since.get_or_insert(now);
        if now < since + LEASELESS_LIMIT.max(length) || mutant::on(Mutant::Silence) {
            return;
        }
        let until = now + length;
        self.blocking_since = Some(until);
        out.push(Effect::FallSilent { term, until });
        if std::mem::replace(&mut self.reported, term) != term {
            out.push(Effect::Report(Notice::FallingSilent { term }));
        }
    }
}

impl Engine {
    /// Whether this leader has no lease, and may be what keeps the others from electing. A leader that is in touch with
    /// nobody holds no promises, so it blocks no election. It keeps sending, so that it still leads when the others are
    /// back and the VIP need not move.
    pub(super) fn may_block_election(&self, now: Time) -> bool {
        if self.raft.role != Role::Leader
            || self.has_lease(now)
            || self.transfers.were_triggered_in(self.term())
        {
            return false;
        }
        let others_are_majority = self.raft.configs.iter().any(|voters| voters.len() > 2);
        others_are_majority && self.peers.values().any(|peer| peer.reachable)
    }
}
