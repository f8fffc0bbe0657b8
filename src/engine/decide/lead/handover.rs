//! Hands the leadership over. The owner closes its permit and waits for the EC2 calls in flight to finish. It then
//! records the handover in the ledger, and only after that triggers the transfer (FENCING.md, hole 7).

use std::collections::BTreeSet;
use std::time::Duration;

use super::claiming::Claiming;
use super::elections::transfer_delay;
use super::owning::Owning;
use super::stop::STOP_REQUEST;
use crate::decide::choice::Facts;
use crate::decide::choice::eligible::objections::TargetFilter;
use crate::decide::choice::place::owner::{HandoverPlan, Successor};
use crate::decide::timing::{CALL_END_MARGIN, TRANSFER_INTERVAL};
use crate::decide::{
    Answer, Effect, Engine, Notice, Now, RaftView, Rationale, Refusal, Request, RequestId, RequestedBy,
    Stage, WhilePaused,
};
use crate::ledger::{Command, Kind, Reason};
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::ASSOCIATION_TIMEOUT;
use vipd_model::{DiskProblem, Epoch, Incarnation, Name, Term, Time, WallMs};

#[derive(Debug)]
pub(crate) struct HandingOver {
    /// The owner's state, kept so that it can be restored if the handover is cancelled.
    pub(crate) owning: Box<Owning>,
    to: Successor,
    reason: Reason,
    since: Time,
    /// When the record of this handover was proposed. The wall time distinguishes it from other handovers of this term.
    recorded: Option<(Time, WallMs)>,
    failed: bool,
}

impl HandingOver {
    pub(crate) fn proposal_failed(&mut self, now: Now, command: &Command) {
        self.owning.proposal_failed(now, command);
        if let Command::Handover { term, to, at, .. } = command {
            self.failed |= self.is_record(*term, to, *at);
        }
    }

    fn is_record(&self, term: Term, to: &Name, at: WallMs) -> bool {
        term == self.owning.term() && *to == self.to.name && self.recorded.is_some_and(|(_, mine)| mine == at)
    }
}

/// The transfers that this member has begun.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    watching: Option<Watching>,
    /// When this member last started a move in response to a request.
    requested: Option<Time>,
    /// The newest term in which a transfer was triggered. No further permit is issued in that term.
    triggered_in: Option<Term>,
    /// The transfer targets that have not responded yet. A target responds by becoming the leader or by acknowledging
    /// an append.
    asked: BTreeSet<Incarnation>,
    /// How much longer than usual the newest transfer may take, because its target's disk is slow.
    delay: Duration,
    /// Set when this member returns the leadership to an owner whose handover failed. Holds the term of that handover.
    pub(crate) gave_back: Option<Term>,
}

impl Transfers {
    /// Returns true if a request is waiting for a switchover to finish.
    pub(crate) fn is_watching(&self) -> bool {
        self.watching.is_some()
    }

    pub(crate) fn were_triggered_in(&self, term: Term) -> bool {
        self.triggered_in == Some(term)
    }

    /// Returns true if `id` never responded to a transfer that we triggered before `term`. A transfer in `term` itself
    /// does not count, because `id` may simply have been in its startup quarantine.
    pub(crate) fn were_ignored_by(&self, id: Incarnation, term: Term) -> bool {
        self.asked.contains(&id) && !self.were_triggered_in(term)
    }

    /// Records that `id` has responded, by becoming the leader or by acknowledging an append.
    pub(crate) fn on_answer_of(&mut self, id: Incarnation) {
        self.asked.remove(&id);
    }

    /// Forgets members that have left the cluster.
    pub(crate) fn forget_removed(&mut self, view: &RaftView) {
        self.asked.retain(|id| view.nodes.contains_key(id));
    }
}

/// A request that is waiting for a switchover to finish. It comes from an operator, or from this member during
/// shutdown.
#[derive(Debug)]
struct Watching {
    id: RequestId,
    deadline: Time,
    to: Name,
    from_epoch: Option<Epoch>,
}

impl Engine {
    /// Handles a dry run: responds with the member that the VIP would move to, but does not move it.
    pub(crate) fn dry_run_transfer(
        &self,
        now: Now,
        request: &Request,
        to: Option<&Name>,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let to = self.target(now.time, to, request)?.name;
        let would = Answer::Would { from: self.ledger.owner().cloned(), to };
        out.push(Effect::Answer(request.id, Ok(would)));
        Ok(())
    }

    pub(crate) fn on_transfer_requested(
        &mut self,
        now: Now,
        request: &Request,
        to: Option<&Name>,
        reason: &Reason,
        by: RequestedBy,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let target = self.target(now.time, to, request)?;
        let left = self.too_soon(now);
        if by == RequestedBy::Operator && !left.is_zero() {
            let left_ms = vipd_model::millis(left).max(1);
            return Err(Refusal::TooSoon(left_ms));
        }
        let Stage::Owning(owning) = std::mem::replace(&mut self.stage, Stage::Idle) else {
            return Ok(());
        };
        self.transfers.requested = Some(now.time);
        let Request { id, deadline, .. } = *request;
        self.transfers.watching =
            Some(Watching { id, deadline, to: target.name.clone(), from_epoch: Some(owning.epoch()) });
        self.stage = self.begin_handover(now, owning, HandoverPlan { target, reason: reason.clone() }, out);
        Ok(())
    }

    /// The time until operators may move the VIP again. A new owner measures the interval from the time of its own
    /// claim, because only the previous owner saw the request for the last move.
    fn too_soon(&self, now: Now) -> Duration {
        let claimed = match (&self.stage, &self.ledger.claim) {
            (Stage::Owning(o), Some(claim)) if claim.kind == Kind::Switchover => Some(o.since()),
            _ => None,
        };
        let last = self.transfers.requested.max(claimed);
        last.map_or(Duration::ZERO, |at| TRANSFER_INTERVAL.saturating_sub(now.time.since(at)))
    }

    /// Returns the target of a requested move, or the reason for refusing the move. If `to` is `None`, picks the best
    /// member.
    pub(crate) fn target(
        &self,
        now: Time,
        to: Option<&Name>,
        request: &Request,
    ) -> Result<Successor, Refusal> {
        self.target_among(&self.facts(), now, to, request)
    }

    /// Like [`Self::target`], with facts that may be those after another order.
    pub(crate) fn target_among(
        &self,
        facts: &Facts<'_>,
        now: Time,
        to: Option<&Name>,
        request: &Request,
    ) -> Result<Successor, Refusal> {
        self.may_move_now(now, request.while_paused)?;
        facts.requested_successor(to, request.departure())
    }

    /// Checks that a requested move or rebalance can start now.
    fn may_move_now(&self, now: Time, while_paused: WhilePaused) -> Result<(), Refusal> {
        // The request of a finished move may still wait for its routes. That must not keep the next one from the new owner.
        if let Some(w) = &self.transfers.watching
            && !self.ledger.claim.as_ref().is_some_and(|claim| claim.done && Some(claim.epoch) > w.from_epoch)
        {
            return Err(Refusal::UnderWay(w.to.clone()));
        }
        match &self.stage {
            Stage::Owning(_) if self.has_lease(now) => {}
            Stage::Owning(_) => return Err(Refusal::NoQuorum),
            Stage::HandingOver(h) => return Err(Refusal::UnderWay(h.to.name.clone())),
            Stage::Idle => return Err(Refusal::NotLeader),
            Stage::Claiming(_) | Stage::Transferred { .. } => {
                return Err(self.nobody_may_own().map_or(Refusal::NoClaim, Refusal::Nobody));
            }
        }
        if self.ledger.paused.is_some() && while_paused == WhilePaused::Refuse {
            return Err(Refusal::Paused);
        }
        Ok(())
    }

    pub(crate) fn on_rebalance_requested(
        &mut self,
        now: Now,
        request: &Request,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        self.may_move_now(now.time, request.while_paused)?;
        if let Stage::Owning(owning) = &mut self.stage {
            owning.assigner_mut().order();
        }
        out.push(Effect::Answer(request.id, Ok(Answer::Kept)));
        Ok(())
    }

    pub(crate) fn begin_handover(
        &mut self,
        now: Now,
        mut owning: Box<Owning>,
        HandoverPlan { target: to, reason }: HandoverPlan,
        out: &mut Vec<Effect>,
    ) -> Stage {
        owning.swaps_mut().cancel_all();
        // Close the gate first, so that no EC2 request can send any more of its body.
        self.published = None;
        out.insert(0, Effect::Gate(None));
        let why = Rationale { reason: reason.text.clone(), passed_over: to.passed_over.clone() };
        out.push(Effect::Report(Notice::HandingOver { to: to.name.clone(), why }));
        let handover = HandingOver { owning, to, reason, since: now.time, recorded: None, failed: false };
        self.continue_handover(now, Box::new(handover), out)
    }

    pub(crate) fn continue_handover(
        &mut self,
        now: Now,
        mut h: Box<HandingOver>,
        out: &mut Vec<Effect>,
    ) -> Stage {
        if h.failed {
            return self.call_off(now, *h, "proposal failed", out);
        }
        // Wait for the calls in flight. Each one finishes within the timeout of a single attempt (FENCING.md, F-b).
        let slowest = if h.owning.swaps().is_associating() { ASSOCIATION_TIMEOUT } else { Duration::ZERO };
        let patience = self.settings.attempt_timeout.max(slowest) + CALL_END_MARGIN;
        let waits = !mutant::on(Mutant::CallsInTheAir);
        if waits && h.owning.swaps().in_flight().next().is_some() && now.time.since(h.since) < patience {
            return Stage::HandingOver(h);
        }
        let Some((recorded, _)) = h.recorded else {
            h.recorded = Some((now.time, now.wall));
            out.push(Effect::Propose(Command::Handover {
                from: self.settings.me.clone(),
                to: h.to.name.clone(),
                term: self.term(),
                reason: h.reason.text.clone(),
                cause: Some(h.reason.cause),
                at: now.wall,
            }));
            return Stage::HandingOver(h);
        };
        let known = self.ledger.handover.as_ref().is_some_and(|x| h.is_record(x.term, &x.to, x.at));
        if !known {
            return if now.time.since(recorded) >= self.commit_wait() {
                self.call_off(now, *h, "no majority committed the handover", out)
            } else {
                Stage::HandingOver(h)
            };
        }
        // Do not reject the target for lagging behind the log. The handover itself adds entries, and the target's last
        // report may predate them.
        let is_lag = |refusal: &Refusal| matches!(refusal, Refusal::Lagging(..));
        if let Some(refusal) = self.facts().check_successor(&h.to).err().filter(|refusal| !is_lag(refusal)) {
            out.push(Effect::Report(Notice::CalledOff(refusal)));
            return self.call_off(now, *h, "the target is no longer fit", out);
        }
        match self.raft.incarnation_of(&h.to.name) {
            Some(id) => {
                self.trigger(id, out);
                out.push(Effect::Report(Notice::TransferTriggered { to: h.to.name }));
                Stage::Transferred { since: now.time }
            }
            None => self.call_off(now, *h, "the target is no longer a voter", out),
        }
    }

    /// Triggers the Raft leadership transfer. No permit is issued for the rest of this term, whatever Raft reports.
    pub(crate) fn trigger(&mut self, id: Incarnation, out: &mut Vec<Effect>) {
        self.transfers.triggered_in = Some(self.term());
        self.transfers.asked.insert(id);
        let target = self.raft.nodes.get(&id).and_then(|member| self.peers.get(&member.name));
        self.transfers.delay = match target.and_then(|peer| peer.disk) {
            Some(DiskProblem::Slow(sync)) => transfer_delay(sync),
            Some(DiskProblem::Full(_) | DiskProblem::Stalled(_)) | None => Duration::ZERO,
        };
        out.push(Effect::Transfer(id));
    }

    /// Cancels a handover whose transfer was not triggered. Nothing has changed yet, so the permit opens again. The
    /// handover's record is withdrawn from the ledger, so that a later failover is not mistaken for this switchover.
    fn call_off(&mut self, now: Now, mut h: HandingOver, why: &'static str, out: &mut Vec<Effect>) -> Stage {
        if let Some(w) = self.transfers.watching.take() {
            let refusal = Refusal::CalledOff(why, self.settings.me.clone());
            out.push(Effect::Answer(w.id, Err(refusal)));
        }
        if let Some((_, at)) = h.recorded {
            out.push(h.owning.recall(now, at));
        }
        self.routes.read_again(now.time);
        h.owning.delay_next_handover(now);
        Stage::Owning(h.owning)
    }

    /// Runs while this member is still the leader after triggering a transfer. The transfer released the voters from
    /// their promises, so another member has to take over. If the target does not take over in time, retries with the
    /// next candidate.
    pub(crate) fn wait_for_next_leader(&mut self, now: Now, since: Time, out: &mut Vec<Effect>) -> Stage {
        if mutant::on(Mutant::SpentTerm) {
            return Stage::Claiming(Claiming::begin(now, &self.raft));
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
        if now.time.since(since) < patience + self.transfers.delay {
            return Stage::Transferred { since };
        }
        // Prefer members that we have not tried yet.
        let was_asked =
            |name: &Name| self.raft.incarnation_of(name).is_some_and(|id| self.transfers.asked.contains(&id));
        let other = || {
            facts.best_by(&TargetFilter::Any, |member| {
                Ok([(usize::from(was_asked(member.name())), "it was asked already")])
            })
        };
        if let Some(to) = owner.or_else(|| Some(other()?.name))
            && let Some(id) = self.raft.incarnation_of(&to)
        {
            self.trigger(id, out);
            out.push(Effect::Report(Notice::TransferTriggered { to }));
        }
        Stage::Transferred { since: now.time }
    }

    /// Answers the request for a switchover as soon as its result is known.
    pub(crate) fn watch(&mut self, now: Now, out: &mut Vec<Effect>) {
        let Some(w) = &self.transfers.watching else { return };
        let newer = self.ledger.claim.as_ref().filter(|c| Some(c.epoch) > w.from_epoch);
        let answer = match newer {
            Some(c) if c.member != w.to => Err(Refusal::Elsewhere(c.member.clone(), w.to.clone())),
            Some(c) if c.done && self.ledger.is_out_of_sync() => {
                // EC2's rate limit spreads many routes over a minute. But no wait cures a denial, and a stopping member has its
                // own rules for the routes that are left.
                let is_denied = self.peers.get(&c.member).is_some_and(|owner| !owner.denied.is_empty());
                if now.time < w.deadline && !is_denied && w.id != STOP_REQUEST {
                    return;
                }
                Err(Refusal::NotInSync(c.member.clone()))
            }
            Some(c) if c.done => Ok(Answer::Moved(c.epoch)),
            Some(_) | None if now.time >= w.deadline => {
                let owner = self.ledger.owner().map_or_else(|| "not known".to_owned(), ToString::to_string);
                Err(Refusal::NotInTime(w.to.clone(), owner))
            }
            Some(_) | None => return,
        };
        out.push(Effect::Answer(w.id, answer));
        self.transfers.watching = None;
    }
}
