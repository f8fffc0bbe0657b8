//! Hands the leadership over. The owner closes its permit and waits for the EC2 calls in flight to finish. It then
//! records the handover in the ledger, and only after that triggers the transfer (FENCING.md, hole 7).

use std::collections::BTreeSet;
use std::time::Duration;

use super::claiming::ClaimingStage;
use super::elections::transfer_delay;
use super::owning::OwningStage;
use super::stop::STOP_REQUEST;
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::eligible::objections::HandoverPurpose;
use crate::decide::choice::place::owner::{HandoverPlan, Successor};
use crate::decide::timing::{CALL_END_MARGIN, TRANSFER_INTERVAL};
use crate::decide::{
    ControlRequest, ControlResponse, Effect, Engine, LogNotice, MoveInitiator, MoveRationale, OwnershipStage,
    PausedMovePolicy, RaftView, RequestId, RequestRefusal, StepTime,
};
use crate::ledger::{LedgerCommand, MoveKind, SwitchoverReason};
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::ASSOCIATION_TIMEOUT;
use vipd_model::{DiskProblem, Epoch, Incarnation, Name, Term, Time, WallMs};

#[derive(Debug)]
pub(crate) struct HandoverStage {
    /// The owner's state, kept so that it can be restored if the handover is cancelled.
    pub(crate) owning: Box<OwningStage>,
    to: Successor,
    reason: SwitchoverReason,
    since: Time,
    /// When the record of this handover was proposed. The wall time distinguishes it from other handovers of this term.
    record_proposed_at: Option<(Time, WallMs)>,
    has_proposal_failed: bool,
}

impl HandoverStage {
    pub(crate) fn proposal_failed(&mut self, now: StepTime, command: &LedgerCommand) {
        self.owning.proposal_failed(now, command);
        if let LedgerCommand::Handover { term, to, at, .. } = command {
            self.has_proposal_failed |= self.is_record(*term, to, *at);
        }
    }

    fn is_record(&self, term: Term, to: &Name, at: WallMs) -> bool {
        term == self.owning.term()
            && *to == self.to.name
            && self.record_proposed_at.is_some_and(|(_, mine)| mine == at)
    }
}

/// The transfers that this member has begun.
#[derive(Debug, Default)]
pub(crate) struct LeadershipTransfers {
    pending_switchover: Option<PendingSwitchover>,
    /// When this member last started a move in response to a request.
    last_requested_at: Option<Time>,
    /// The newest term in which a transfer was triggered. No further permit is issued in that term.
    triggered_in: Option<Term>,
    /// The transfer targets that have not responded yet. A target responds by becoming the leader or by acknowledging
    /// an append.
    unresponsive_targets: BTreeSet<Incarnation>,
    /// How much longer than usual the newest transfer may take, because its target's disk is slow.
    slow_disk_delay: Duration,
    /// Set when this member returns the leadership to an owner whose handover failed. Holds the term of that handover.
    pub(crate) returned_handover_term: Option<Term>,
}

impl LeadershipTransfers {
    /// Returns true if a request is waiting for a switchover to finish.
    pub(crate) fn has_pending_switchover(&self) -> bool {
        self.pending_switchover.is_some()
    }

    pub(crate) fn were_triggered_in(&self, term: Term) -> bool {
        self.triggered_in == Some(term)
    }

    /// Returns true if `id` never responded to a transfer that we triggered before `term`. A transfer in `term` itself
    /// does not count, because `id` may simply have been in its startup quarantine.
    pub(crate) fn were_ignored_by(&self, id: Incarnation, term: Term) -> bool {
        self.unresponsive_targets.contains(&id) && !self.were_triggered_in(term)
    }

    /// Records that `id` has responded, by becoming the leader or by acknowledging an append.
    pub(crate) fn on_response_from(&mut self, id: Incarnation) {
        self.unresponsive_targets.remove(&id);
    }

    /// Forgets members that have left the cluster.
    pub(crate) fn forget_removed(&mut self, view: &RaftView) {
        self.unresponsive_targets.retain(|id| view.nodes.contains_key(id));
    }
}

/// A request that is waiting for a switchover to finish. It comes from an operator, or from this member during
/// shutdown.
#[derive(Debug)]
struct PendingSwitchover {
    id: RequestId,
    deadline: Time,
    to: Name,
    from_epoch: Option<Epoch>,
}

impl Engine {
    /// Handles a dry run: responds with the member that the VIP would move to, but does not move it.
    pub(crate) fn dry_run_transfer(
        &self,
        now: StepTime,
        request: &ControlRequest,
        to: Option<&Name>,
        out: &mut Vec<Effect>,
    ) -> Result<(), RequestRefusal> {
        let to = self.transfer_target(now.time, to, request)?.name;
        let would = ControlResponse::TransferPreview { from: self.ledger.owner().cloned(), to };
        out.push(Effect::Respond(request.id, Ok(would)));
        Ok(())
    }

    pub(crate) fn on_transfer_requested(
        &mut self,
        now: StepTime,
        request: &ControlRequest,
        to: Option<&Name>,
        reason: &SwitchoverReason,
        by: MoveInitiator,
        out: &mut Vec<Effect>,
    ) -> Result<(), RequestRefusal> {
        let target = self.transfer_target(now.time, to, request)?;
        let left = self.transfer_cooldown(now);
        if by == MoveInitiator::Operator && !left.is_zero() {
            let left_ms = vipd_model::millis(left).max(1);
            return Err(RequestRefusal::TooSoon(left_ms));
        }
        let OwnershipStage::Owning(owning) = std::mem::replace(&mut self.stage, OwnershipStage::Idle) else {
            return Ok(());
        };
        self.transfers.last_requested_at = Some(now.time);
        let ControlRequest { id, deadline, .. } = *request;
        self.transfers.pending_switchover = Some(PendingSwitchover {
            id,
            deadline,
            to: target.name.clone(),
            from_epoch: Some(owning.epoch()),
        });
        self.stage = self.begin_handover(now, owning, HandoverPlan { target, reason: reason.clone() }, out);
        Ok(())
    }

    /// The time until operators may move the VIP again. A new owner measures the interval from the time of its own
    /// claim, because only the previous owner saw the request for the last move.
    fn transfer_cooldown(&self, now: StepTime) -> Duration {
        let claimed = match (&self.stage, &self.ledger.claim) {
            (OwnershipStage::Owning(o), Some(claim)) if claim.kind == MoveKind::Switchover => Some(o.since()),
            _ => None,
        };
        let last = self.transfers.last_requested_at.max(claimed);
        last.map_or(Duration::ZERO, |at| TRANSFER_INTERVAL.saturating_sub(now.time.since(at)))
    }

    /// Returns the target of a requested move, or the reason for refusing the move. If `to` is `None`, picks the best
    /// member.
    pub(crate) fn transfer_target(
        &self,
        now: Time,
        to: Option<&Name>,
        request: &ControlRequest,
    ) -> Result<Successor, RequestRefusal> {
        self.transfer_target_among(&self.facts(), now, to, request)
    }

    /// Like [`Self::transfer_target`], with facts that may be those after another order.
    pub(crate) fn transfer_target_among(
        &self,
        facts: &PlacementFacts<'_>,
        now: Time,
        to: Option<&Name>,
        request: &ControlRequest,
    ) -> Result<Successor, RequestRefusal> {
        self.check_move_may_start(now, request.pause_policy)?;
        facts.requested_successor(to, request.departure())
    }

    /// Checks that a requested move or rebalance can start now.
    fn check_move_may_start(&self, now: Time, while_paused: PausedMovePolicy) -> Result<(), RequestRefusal> {
        // The request of a finished move may still wait for its routes. That must not keep the next one from the new owner.
        if let Some(w) = &self.transfers.pending_switchover
            && !self.ledger.claim.as_ref().is_some_and(|claim| claim.done && Some(claim.epoch) > w.from_epoch)
        {
            return Err(RequestRefusal::MoveInProgress(w.to.clone()));
        }
        match &self.stage {
            OwnershipStage::Owning(_) if self.has_lease(now) => {}
            OwnershipStage::Owning(_) => return Err(RequestRefusal::NoQuorum),
            OwnershipStage::HandingOver(h) => return Err(RequestRefusal::MoveInProgress(h.to.name.clone())),
            OwnershipStage::Idle => return Err(RequestRefusal::NotLeader),
            OwnershipStage::Claiming(_) | OwnershipStage::Transferred { .. } => {
                return Err(self
                    .why_nobody_may_own()
                    .map_or(RequestRefusal::NoClaim, RequestRefusal::NoEligibleMember));
            }
        }
        if self.ledger.paused.is_some() && while_paused == PausedMovePolicy::Refuse {
            return Err(RequestRefusal::Paused);
        }
        Ok(())
    }

    pub(crate) fn on_rebalance_requested(
        &mut self,
        now: StepTime,
        request: &ControlRequest,
        out: &mut Vec<Effect>,
    ) -> Result<(), RequestRefusal> {
        self.check_move_may_start(now.time, request.pause_policy)?;
        if let OwnershipStage::Owning(owning) = &mut self.stage {
            owning.assigner_mut().request_rebalance();
        }
        out.push(Effect::Respond(request.id, Ok(ControlResponse::Applied)));
        Ok(())
    }

    pub(crate) fn begin_handover(
        &mut self,
        now: StepTime,
        mut owning: Box<OwningStage>,
        HandoverPlan { target: to, reason }: HandoverPlan,
        out: &mut Vec<Effect>,
    ) -> OwnershipStage {
        owning.swaps_mut().cancel_all();
        // Close the gate first, so that no EC2 request can send any more of its body.
        self.published_permit = None;
        out.insert(0, Effect::Gate(None));
        let why = MoveRationale { reason: reason.text.clone(), passed_over: to.passed_over.clone() };
        out.push(Effect::Notify(LogNotice::HandingOver { to: to.name.clone(), why }));
        let handover = HandoverStage {
            owning,
            to,
            reason,
            since: now.time,
            record_proposed_at: None,
            has_proposal_failed: false,
        };
        self.continue_handover(now, Box::new(handover), out)
    }

    pub(crate) fn continue_handover(
        &mut self,
        now: StepTime,
        mut h: Box<HandoverStage>,
        out: &mut Vec<Effect>,
    ) -> OwnershipStage {
        if h.has_proposal_failed {
            return self.cancel_handover(now, *h, "proposal failed", out);
        }
        // Wait for the calls in flight. Each one finishes within the timeout of a single attempt (FENCING.md, F-b).
        let slowest = if h.owning.swaps().is_associating() { ASSOCIATION_TIMEOUT } else { Duration::ZERO };
        let patience = self.settings.attempt_timeout.max(slowest) + CALL_END_MARGIN;
        let waits = !mutant::on(Mutant::CallsInTheAir);
        if waits && h.owning.swaps().in_flight().next().is_some() && now.time.since(h.since) < patience {
            return OwnershipStage::HandingOver(h);
        }
        let Some((recorded, _)) = h.record_proposed_at else {
            h.record_proposed_at = Some((now.time, now.wall));
            out.push(Effect::Propose(LedgerCommand::Handover {
                from: self.settings.me.clone(),
                to: h.to.name.clone(),
                term: self.term(),
                reason: h.reason.text.clone(),
                cause: Some(h.reason.cause),
                at: now.wall,
            }));
            return OwnershipStage::HandingOver(h);
        };
        let known = self.ledger.handover.as_ref().is_some_and(|x| h.is_record(x.term, &x.to, x.at));
        if !known {
            return if now.time.since(recorded) >= self.commit_wait() {
                self.cancel_handover(now, *h, "no majority committed the handover", out)
            } else {
                OwnershipStage::HandingOver(h)
            };
        }
        // Do not reject the target for lagging behind the log. The handover itself adds entries, and the target's last
        // report may predate them.
        let is_lag = |refusal: &RequestRefusal| matches!(refusal, RequestRefusal::Lagging(..));
        if let Some(refusal) = self.facts().check_successor(&h.to).err().filter(|refusal| !is_lag(refusal)) {
            out.push(Effect::Notify(LogNotice::HandoverCancelled(refusal)));
            return self.cancel_handover(now, *h, "the target is no longer fit", out);
        }
        match self.raft.incarnation_of(&h.to.name) {
            Some(id) => {
                self.trigger_transfer(id, out);
                out.push(Effect::Notify(LogNotice::TransferTriggered { to: h.to.name }));
                OwnershipStage::Transferred { since: now.time }
            }
            None => self.cancel_handover(now, *h, "the target is no longer a voter", out),
        }
    }

    /// Triggers the Raft leadership transfer. No permit is issued for the rest of this term, whatever Raft reports.
    pub(crate) fn trigger_transfer(&mut self, id: Incarnation, out: &mut Vec<Effect>) {
        self.transfers.triggered_in = Some(self.term());
        self.transfers.unresponsive_targets.insert(id);
        let target = self.raft.nodes.get(&id).and_then(|member| self.peers.get(&member.name));
        self.transfers.slow_disk_delay = match target.and_then(|peer| peer.disk_problem) {
            Some(DiskProblem::Slow(sync)) => transfer_delay(sync),
            Some(DiskProblem::Full(_) | DiskProblem::Stalled(_)) | None => Duration::ZERO,
        };
        out.push(Effect::Transfer(id));
    }

    /// Cancels a handover whose transfer was not triggered. Nothing has changed yet, so the permit opens again. The
    /// handover's record is withdrawn from the ledger, so that a later failover is not mistaken for this switchover.
    fn cancel_handover(
        &mut self,
        now: StepTime,
        mut h: HandoverStage,
        why: &'static str,
        out: &mut Vec<Effect>,
    ) -> OwnershipStage {
        if let Some(w) = self.transfers.pending_switchover.take() {
            let refusal = RequestRefusal::HandoverCancelled(why, self.settings.me.clone());
            out.push(Effect::Respond(w.id, Err(refusal)));
        }
        if let Some((_, at)) = h.record_proposed_at {
            out.push(h.owning.recall_handover(now, at));
        }
        self.routes.read_again(now.time);
        h.owning.delay_next_handover(now);
        OwnershipStage::Owning(h.owning)
    }

    /// Runs while this member is still the leader after triggering a transfer. The transfer released the voters from
    /// their promises, so another member has to take over. If the target does not take over in time, retries with the
    /// next candidate.
    pub(crate) fn wait_for_next_leader(
        &mut self,
        now: StepTime,
        since: Time,
        out: &mut Vec<Effect>,
    ) -> OwnershipStage {
        if mutant::on(Mutant::SpentTerm) {
            return OwnershipStage::Claiming(ClaimingStage::begin(now, &self.raft));
        }
        let facts = self.facts();
        let owner = self.ledger.owner().filter(|o| facts.can_own_soon(o)).cloned();
        // Prefer the owner recorded in the ledger, if it can own the VIP again. It may have refused the last transfer
        // only because it was in quarantine. If there is such an owner, retry early, before the other voters time out
        // and campaign.
        let patience = match owner {
            Some(_) => self.settings.election_max / 4,
            None => self.settings.election_max * 2,
        };
        if now.time.since(since) < patience + self.transfers.slow_disk_delay {
            return OwnershipStage::Transferred { since };
        }
        if let Some(to) = owner.or_else(|| self.pick_next_transfer_target(&facts))
            && let Some(id) = self.raft.incarnation_of(&to)
        {
            self.trigger_transfer(id, out);
            out.push(Effect::Notify(LogNotice::TransferTriggered { to }));
        }
        OwnershipStage::Transferred { since: now.time }
    }

    /// Prefers members that we have not tried yet.
    fn pick_next_transfer_target(&self, facts: &PlacementFacts<'_>) -> Option<Name> {
        let best = facts.pick_best_by(&HandoverPurpose::AnyEligible, |member| {
            Ok([(usize::from(self.was_asked_to_lead(member.name())), "it was asked already")])
        })?;
        Some(best.name)
    }

    fn was_asked_to_lead(&self, name: &Name) -> bool {
        self.raft.incarnation_of(name).is_some_and(|id| self.transfers.unresponsive_targets.contains(&id))
    }

    /// Answers the request for a switchover as soon as its result is known.
    pub(crate) fn respond_to_switchover(&mut self, now: StepTime, out: &mut Vec<Effect>) {
        let Some(w) = &self.transfers.pending_switchover else { return };
        let newer = self.ledger.claim.as_ref().filter(|c| Some(c.epoch) > w.from_epoch);
        let answer = match newer {
            Some(c) if c.member != w.to => {
                Err(RequestRefusal::OtherMemberElected(c.member.clone(), w.to.clone()))
            }
            Some(c) if c.done && self.ledger.is_out_of_sync() => {
                // EC2's rate limit spreads many routes over a minute. But no wait cures a denial, and a stopping member has its
                // own rules for the routes that are left.
                let is_denied =
                    self.peers.get(&c.member).is_some_and(|owner| !owner.denied_resources.is_empty());
                if now.time < w.deadline && !is_denied && w.id != STOP_REQUEST {
                    return;
                }
                Err(RequestRefusal::NotInSync(c.member.clone()))
            }
            Some(c) if c.done => Ok(ControlResponse::Moved(c.epoch)),
            Some(_) | None if now.time >= w.deadline => {
                let owner = self.ledger.owner().map_or_else(|| "not known".to_owned(), ToString::to_string);
                Err(RequestRefusal::MoveTimedOut(w.to.clone(), owner))
            }
            Some(_) | None => return,
        };
        out.push(Effect::Respond(w.id, answer));
        self.transfers.pending_switchover = None;
    }
}
