//! Retries a proposed command until it appears in the ledger.

use std::time::Duration;

use crate::decide::peers::presence::sync_allowance;
use crate::decide::timing::{PROPOSAL_RETRY, PROPOSAL_WAIT};
use crate::decide::{Effect, Engine};
use crate::ledger::LedgerCommand;
use vipd_model::Time;

/// The retry timer for a proposed command. The command is normally retried after one second. If Raft rejects it, the
/// retry comes sooner, after a delay that doubles with each rejection.
#[derive(Debug)]
pub(crate) struct ProposalRetryTimer {
    /// The last command proposed, unless it has failed.
    last_command: Option<LedgerCommand>,
    not_before: Time,
    pause: Duration,
}

impl ProposalRetryTimer {
    pub(crate) fn new(now: Time) -> Self {
        Self { last_command: None, not_before: now, pause: PROPOSAL_RETRY.first }
    }

    pub(crate) fn not_before(&self) -> Time {
        self.not_before
    }

    pub(crate) fn is_due(&self, now: Time) -> bool {
        now >= self.not_before
    }

    pub(crate) fn propose(&mut self, now: Time, command: LedgerCommand) -> Effect {
        self.not_before = now + PROPOSAL_WAIT;
        self.last_command = Some(command.clone());
        Effect::Propose(command)
    }

    /// Schedules a retry after `command` was rejected. Does nothing unless `command` is the latest proposal.
    pub(crate) fn on_failed(&mut self, now: Time, command: &LedgerCommand) {
        if self.last_command.take_if(|c| c == command).is_some() {
            self.not_before = now + self.pause;
            self.pause = PROPOSAL_RETRY.next(self.pause);
        }
    }
}

impl Engine {
    /// How long to wait for an entry to be committed before abandoning the action that needs it. Slow disks get extra
    /// time, because the entry queues behind the syncs of earlier entries. Giving up too early would only queue more
    /// entries, which would delay the next attempt.
    pub fn commit_wait(&self) -> Duration {
        let disks = self.peers.values().filter(|peer| peer.is_reachable).map(|peer| peer.disk_problem);
        PROPOSAL_WAIT + disks.chain([self.disk.problem()]).map(sync_allowance).max().unwrap_or_default()
    }
}
