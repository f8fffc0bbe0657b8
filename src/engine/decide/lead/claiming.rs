//! The stage of a leader that has not yet claimed the VIP in its term. The leader either claims the VIP, or hands the
//! leadership to a better owner.

use super::move_times::MoveTimestamps;
use super::owning::OwningStage;
use super::proposal::ProposalRetryTimer;
use crate::decide::choice::place::elected::{ClaimDecision, WonElection};
use crate::decide::choice::place::passed_over::PickedOwner;
use crate::decide::{Effect, Engine, LogNotice, MoveRationale, OwnershipStage, RaftView, StepTime};
use crate::ledger::{Claim, LedgerCommand};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Name, Time};

#[derive(Debug)]
pub(crate) struct ClaimingStage {
    move_times: MoveTimestamps,
    since: Time,
    /// The length of the log when this member was elected. Every entry committed before the election is at or below
    /// this index.
    log_end: u64,
    claim_proposal: ProposalRetryTimer,
    /// Whether `LogNotice::ClaimingStage` was reported.
    reported_claiming: bool,
    /// Whether `LogNotice::NotClaiming` was reported.
    reported_not_claiming: bool,
    has_awaited_owner: bool,
}

impl ClaimingStage {
    pub(crate) fn begin(now: StepTime, view: &RaftView) -> Self {
        Self {
            move_times: MoveTimestamps::begin(view.last_append_at, view.campaigned_at, now.time),
            since: now.time,
            log_end: view.last_index,
            claim_proposal: ProposalRetryTimer::new(now.time),
            reported_claiming: false,
            reported_not_claiming: false,
            has_awaited_owner: false,
        }
    }

    /// Returns the earliest time at which the claim may be proposed or retried.
    pub(crate) fn claim_at(&self) -> Time {
        self.claim_proposal.not_before()
    }
}

impl Engine {
    pub(crate) fn claim_or_yield(
        &mut self,
        now: StepTime,
        mut claiming: ClaimingStage,
        out: &mut Vec<Effect>,
    ) -> OwnershipStage {
        let me = &self.settings.me;
        if let Some(claim) = self.ledger.claim.as_ref().filter(|claim| self.is_claim_of_this_term(claim)) {
            let claim = claim.clone();
            let passed_over = self.facts().passed_over_by(&claim);
            out.push(Effect::Notify(LogNotice::Owning { term: claim.term, epoch: claim.epoch, passed_over }));
            self.unreported_move = (!claim.done).then_some(claim.epoch);
            let owning = OwningStage::begin(now, &claim, claiming.move_times, self);
            self.routes.read_again(now.time);
            return self.continue_owning(now, Box::new(owning), out);
        }
        if !claiming.claim_proposal.is_due(now.time) {
            return OwnershipStage::Claiming(claiming);
        }
        let election = WonElection {
            at: claiming.since,
            has_applied_log: self.applied >= claiming.log_end,
            is_first_since_start: self.past_leaders.restores_owner(),
            returned_handover_term: self.transfers.returned_handover_term,
            may_claim: self.may_claim(),
            has_awaited_owner: claiming.has_awaited_owner,
        };
        match self.facts().decide_as_new_leader(&election) {
            ClaimDecision::Wait => {}
            ClaimDecision::Decline { reason, to } => {
                let (to, passed_over) = match to {
                    Some(PickedOwner { name, passed_over }) => (Some(name), passed_over),
                    None => (self.fallback_successor(), Vec::new()),
                };
                return self.yield_to(now, claiming, MoveRationale { reason, passed_over }, to, out);
            }
            ClaimDecision::AwaitOwner => {
                claiming.has_awaited_owner = true;
                if !std::mem::replace(&mut claiming.reported_not_claiming, true) {
                    let reason =
                        "the previous owner may still serve clients, and this member would serve them worse"
                            .to_owned();
                    out.push(Effect::Notify(LogNotice::NotClaiming {
                        why: MoveRationale::without_choice(reason),
                        to: None,
                    }));
                }
            }
            ClaimDecision::Claim => {
                if !std::mem::replace(&mut claiming.reported_claiming, true) {
                    out.push(Effect::Notify(LogNotice::Claiming { term: self.term() }));
                }
                let member = me.clone();
                let routes = self.managed_routes();
                let claim = LedgerCommand::Claim { member, term: self.term(), at: now.wall, routes };
                out.push(claiming.claim_proposal.propose(now.time, claim));
            }
        }
        OwnershipStage::Claiming(claiming)
    }

    fn is_claim_of_this_term(&self, claim: &Claim) -> bool {
        (claim.member == self.settings.me && claim.term == self.term()) || mutant::on(Mutant::OwnClaim)
    }

    fn yield_to(
        &mut self,
        now: StepTime,
        mut claiming: ClaimingStage,
        why: MoveRationale,
        to: Option<Name>,
        out: &mut Vec<Effect>,
    ) -> OwnershipStage {
        if to.as_ref().is_some_and(|to| self.is_quarantined(to)) {
            // Wait until the target leaves its startup quarantine, because it would refuse a transfer now. Even a
            // refused transfer would prevent us from claiming the VIP in this term. The wait is bounded: the quarantine
            // lasts about one lease, and a member that falls silent is no longer chosen as the target.
            return OwnershipStage::Claiming(claiming);
        }
        let target = to.as_ref().and_then(|n| self.raft.incarnation_of(n));
        if target.is_some() || !claiming.reported_not_claiming {
            claiming.reported_not_claiming = true;
            out.push(Effect::Notify(LogNotice::NotClaiming { why, to }));
        }
        match target {
            Some(id) => {
                self.trigger_transfer(id, out);
                self.transfers.returned_handover_term =
                    self.ledger.handover.as_ref().map(|handover| handover.term);
                // After a restart, this member gives way to the previous owner only once. If the leadership comes back
                // to this member, it may claim the VIP itself.
                self.past_leaders.stop_restoring();
                OwnershipStage::Transferred { since: now.time }
            }
            None => OwnershipStage::Claiming(claiming),
        }
    }

    /// Notifies the current stage that a proposal has failed. If an earlier stage proposed `command`, the current stage
    /// does not recognize it and ignores the failure.
    pub(crate) fn proposal_failed(&mut self, now: StepTime, command: &LedgerCommand) {
        self.orders.proposal_failed(now.time, command);
        match &mut self.stage {
            OwnershipStage::Claiming(claiming) => claiming.claim_proposal.on_failed(now.time, command),
            OwnershipStage::Owning(owning) => owning.proposal_failed(now, command),
            OwnershipStage::HandingOver(handover) => handover.proposal_failed(now, command),
            OwnershipStage::Idle | OwnershipStage::Transferred { .. } => {}
        }
    }
}
