//! A leader without a lease lets the others elect.
//!
//! Every append binds its receiver for a lease, even if the acknowledgement comes too late to count. So a leader behind
//! a slow link could neither act nor be replaced. Such a leader sends no appends for a moment, which frees the voters.
//! Silence can only shorten a lease, so it does not touch the fence.

use std::time::Duration;

use super::timing::LEASELESS_LIMIT;
use super::{Effect, Engine, Notice, Role};
use crate::model::{Term, Time};
use crate::mutant::{self, Mutant};

/// The length of a silence in election timeouts: one for the promises to expire, and three for elections.
const SILENT_TIMEOUTS: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Silence {
    /// When the current wait for a lease began. After a silence, the wait begins at its end.
    blocking_since: Option<Time>,
    /// The newest term in which a silence was logged.
    reported: Term,
}

impl Silence {
    /// This member does not keep the others from electing.
    pub(super) fn reset(&mut self) {
        self.blocking_since = None;
    }

    /// Falls silent when it is time. If the others elect nobody, the leader sends again, and so on in turns.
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
    /// nobody binds nobody. It keeps sending, so that it still leads when the others are back and the VIP need not move.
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
