//! Pauses a leader's appends when it cannot get a lease, so that the other members can elect a new leader.
//!
//! A voter that receives an append promises to vote for nobody else for the length of a lease. The promise holds even
//! if the acknowledgement arrives too late to give the leader a lease. A leader behind a slow link could therefore
//! neither act nor be replaced. To prevent this, the leader briefly stops sending appends, which lets the promises
//! expire. Doing so can only shorten a lease, so it does not weaken the fence.

use std::time::Duration;

use crate::decide::timing::LEASELESS_LIMIT;
use crate::decide::{Effect, Engine, LogNotice, RaftRole};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Term, Time};

/// How many election timeouts the leader stays silent: one for the promises to expire, and three for elections.
const HEARTBEAT_PAUSE_TIMEOUTS: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct HeartbeatPause {
    /// When the leader began waiting for a lease. The timer restarts each time the leader resumes sending.
    blocking_since: Option<Time>,
    /// The latest term for which `LogNotice::PausingHeartbeats` was logged.
    reported_term: Term,
}

impl HeartbeatPause {
    /// Stops the timer. Called while this member is not blocking an election.
    pub(crate) fn reset(&mut self) {
        self.blocking_since = None;
    }

    /// Pauses this leader's appends once it has lacked a lease for too long. If the others elect nobody, the leader
    /// resumes sending, and the cycle repeats.
    pub(crate) fn on_blocking(
        &mut self,
        now: Time,
        term: Term,
        election_max: Duration,
        out: &mut Vec<Effect>,
    ) {
        let length = election_max * HEARTBEAT_PAUSE_TIMEOUTS;
        let since = *self.blocking_since.get_or_insert(now);
        if now < since + LEASELESS_LIMIT.max(length) || mutant::on(Mutant::Silence) {
            return;
        }
        let until = now + length;
        self.blocking_since = Some(until);
        out.push(Effect::PauseHeartbeats { term, until });
        if std::mem::replace(&mut self.reported_term, term) != term {
            out.push(Effect::Notify(LogNotice::PausingHeartbeats { term }));
        }
    }
}

impl Engine {
    /// Returns true if this leader has no lease, but its appends may be preventing an election. Returns false if no
    /// other member is reachable, because appends that reach nobody cannot block an election. An isolated leader keeps
    /// sending appends, so that it is still the leader when the others return and the VIP does not have to move.
    pub(crate) fn may_block_election(&self, now: Time) -> bool {
        if self.raft.role != RaftRole::Leader
            || self.has_lease(now)
            || self.transfers.were_triggered_in(self.term())
        {
            return false;
        }
        let others_are_majority = self.raft.voter_sets.iter().any(|voters| voters.len() > 2);
        others_are_majority && self.peers.values().any(|peer| peer.is_reachable)
    }
}
