//! Records in the ledger how far the owner's move and its calls have come.

use std::collections::BTreeSet;

use super::OwningStage;
use crate::decide::lead::proposal::ProposalRetryTimer;
use crate::decide::timing::{MOVE_LIMIT, SIGNATURE_LIFETIME};
use crate::decide::{Effect, Engine, LogNotice, StepTime};
use crate::ledger::{Claim, LedgerCommand};
use vipd_model::route::ROUTES_MAX;
use vipd_model::{RouteKey, RouteResource};

impl Engine {
    /// Records progress in the ledger: the end of the move, finished EC2 calls, and any cancelled handover. Also
    /// proposes `LedgerCommand::Calm` once it is too late for any earlier EC2 call to take effect.
    pub(super) fn record_progress(&self, now: StepTime, o: &mut OwningStage, out: &mut Vec<Effect>) {
        let Some(claim) = self.ledger.claim.as_ref().filter(|c| c.epoch == o.epoch) else {
            return;
        };
        self.record_move(now, claim, o, out);
        self.record_calls(now, claim, o, out);
        self.record_reassigned(now, o, out);
        // Withdraw any handover of this term that is still in the ledger. It is stale: either we cancelled it, or its
        // entry was applied too late.
        if let Some(h) = self.ledger.handover.as_ref().filter(|h| h.term == o.term)
            && o.recall_proposal.is_due(now.time)
        {
            out.push(o.recall_handover(now, h.at));
        }
        if now.time >= o.unknown_calls_expire_at
            && !o.swaps.is_busy()
            && (self.ledger.stray || !self.ledger.unsettled.is_empty())
        {
            o.unknown_calls_expire_at = now.time + SIGNATURE_LIFETIME;
            o.swaps.on_unknown_calls_expired();
            out.push(Effect::Propose(LedgerCommand::Calm { epoch: o.epoch }));
        }
    }

    fn record_move(&self, now: StepTime, claim: &Claim, o: &mut OwningStage, out: &mut Vec<Effect>) {
        let all_right = o.in_sync && !o.swaps.is_busy() && !o.assigner.is_outdated();
        let has_ended = !claim.done && (all_right || now.time.since(o.since) >= MOVE_LIMIT);
        // If the routes came into sync only after the move was recorded as finished, update the record. The previous
        // owner keeps its address until the ledger shows that all routes are in sync.
        let is_right_late = claim.done && all_right && self.ledger.is_out_of_sync();
        if (has_ended || is_right_late) && o.moved_proposal.is_due(now.time) {
            let (phases, total_us) = o.move_times.phases(claim.kind);
            let moved = LedgerCommand::Moved {
                epoch: o.epoch,
                phases,
                total_us,
                in_sync: o.in_sync,
                request_ids: o.request_ids.clone(),
            };
            out.push(o.moved_proposal.propose(now.time, moved));
        }
    }

    /// Records in the ledger which reassignments a read has confirmed. A former assignee that is shutting down waits for
    /// this record.
    fn record_reassigned(&self, now: StepTime, o: &mut OwningStage, out: &mut Vec<Effect>) {
        let unconfirmed = &self.ledger.assignment.unconfirmed;
        let is_read = !unconfirmed.is_empty() && self.routes.observed_from(o.since).is_some();
        let routes = if is_read { self.managed_routes() } else { Vec::new() };
        let is_open = |route: &&RouteKey| o.swaps.record(route).progress().is_some();
        let open: BTreeSet<RouteResource> = routes.iter().filter(is_open).map(RouteKey::resource).collect();
        let confirmed = unconfirmed.keys().filter(|resource| is_read && !open.contains(resource));
        o.assigner.confirm(now.time, confirmed.take(ROUTES_MAX).cloned().collect(), out);
    }

    /// Marks a route as settled in the ledger once all of its EC2 calls have finished with a known outcome.
    fn record_calls(&self, now: StepTime, claim: &Claim, o: &mut OwningStage, out: &mut Vec<Effect>) {
        let settled = o.swaps.settled(&self.ledger.unsettled);
        if settled.is_empty() {
            o.outcome_proposal = ProposalRetryTimer::new(now.time);
        } else if !o.swaps.is_busy() && claim.done && o.outcome_proposal.is_due(now.time) {
            let outcome = LedgerCommand::Outcome { epoch: o.epoch, serial: claim.serial, settled };
            out.push(o.outcome_proposal.propose(now.time, outcome));
        }
    }

    /// Emits `LogNotice::MoveEnded` once per claim, even if this member has handed the VIP over in the meantime.
    pub(in crate::decide) fn report_move_ended(&mut self, out: &mut Vec<Effect>) {
        let mine = self.ledger.claim.as_ref().filter(|c| Some(c.epoch) == self.unreported_move);
        if let Some(claim) = mine.filter(|c| c.done) {
            let recorded = self.ledger.last_move().filter(|m| m.epoch == claim.epoch);
            let phases = recorded.map_or_default(|m| m.phases);
            out.push(Effect::Notify(LogNotice::MoveEnded { kind: claim.kind, phases }));
            self.unreported_move = None;
        }
    }
}
