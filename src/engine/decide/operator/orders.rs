//! Operators' orders: drain, undrain, pause and resume. The ledger keeps them, so they stay in force across restarts
//! and leader changes. The operator gets a response once the order is in the ledger.
//!
//! A drained owner hands over only after the ledger has the order. If it handed over first and then died, the order
//! would be lost, and the VIP could come back to a member that its operator believes to be drained.

use crate::decide::choice::PlacementFacts;
use crate::decide::choice::evidence::standing::MemberStandings;
use crate::decide::lead::proposal::ProposalRetryTimer;
use crate::decide::{
    ControlRequest, Effect, Engine, OperatorOrder, PausedMovePolicy, RaftRole, RequestRefusal, StepTime,
};
use crate::ledger::{Ledger, LedgerCommand, SwitchoverCause};
use vipd_model::{Name, Time};

/// The maximum number of pending orders. A small limit is enough, because orders are issued by people and take one
/// round trip to commit.
const PENDING_ORDERS_MAX: usize = 16;

/// The orders that have not been answered yet.
#[derive(Debug, Default)]
pub(crate) struct PendingOrders {
    pending: Vec<PendingOrder>,
}

#[derive(Debug)]
struct PendingOrder {
    request: ControlRequest,
    order: OperatorOrder,
    command: LedgerCommand,
    proposal: ProposalRetryTimer,
    /// True once the order has appeared in the ledger. It must not be proposed again after that, because a later order
    /// may have revoked it.
    was_in_force: bool,
}

impl OperatorOrder {
    fn command(&self, now: StepTime) -> LedgerCommand {
        match self {
            OperatorOrder::Drain(member) => LedgerCommand::Drain { member: member.clone() },
            OperatorOrder::Undrain(member) => LedgerCommand::Undrain { member: member.clone() },
            OperatorOrder::Pause => LedgerCommand::Pause { at: now.wall },
            OperatorOrder::Resume => LedgerCommand::Resume,
        }
    }

    fn is_in_force(&self, ledger: &Ledger) -> bool {
        match self {
            OperatorOrder::Drain(member) => ledger.drained.contains(member),
            OperatorOrder::Undrain(member) => !ledger.drained.contains(member),
            OperatorOrder::Pause => ledger.paused.is_some(),
            OperatorOrder::Resume => ledger.paused.is_none(),
        }
    }

    /// If this order has drained a follower, returns the follower's name for as long as routes may still lead to it.
    fn drained_member_with_routes(&self, ledger: &Ledger, me: &Name) -> Option<&Name> {
        let OperatorOrder::Drain(name) = self else { return None };
        let is_drained = name != me && ledger.drained.contains(name);
        (is_drained && ledger.assignment.may_lead_to(name)).then_some(name)
    }
}

impl PendingOrders {
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(crate) fn add(&mut self, now: StepTime, request: &ControlRequest, directive: &OperatorOrder) {
        self.pending.push(PendingOrder {
            request: request.clone(),
            order: directive.clone(),
            command: directive.command(now),
            proposal: ProposalRetryTimer::new(now.time),
            was_in_force: false,
        });
    }

    /// Proposes the pending orders that are not in the ledger yet, and fails any that are past their deadline. Returns
    /// the orders that have taken effect.
    pub(crate) fn follow(
        &mut self,
        now: Time,
        role: RaftRole,
        ledger: &Ledger,
        me: &Name,
        out: &mut Vec<Effect>,
    ) -> Vec<(ControlRequest, OperatorOrder)> {
        let mut in_force = Vec::new();
        for mut pending in std::mem::take(&mut self.pending) {
            let id = pending.request.id;
            let is_late = now >= pending.request.deadline;
            pending.was_in_force |= pending.order.is_in_force(ledger);
            if role != RaftRole::Leader {
                // The operator can safely retry with the next leader, because repeating an order that is already in
                // force has no effect.
                out.push(Effect::Respond(id, Err(RequestRefusal::NotLeader)));
            } else if let Some(name) = pending.order.drained_member_with_routes(ledger, me) {
                if is_late {
                    out.push(Effect::Respond(id, Err(RequestRefusal::StillServes(name.clone()))));
                } else {
                    self.pending.push(pending);
                }
            } else if pending.order.is_in_force(ledger) {
                in_force.push((pending.request, pending.order));
            } else if let (OperatorOrder::Drain(name), true) = (&pending.order, pending.was_in_force) {
                out.push(Effect::Respond(id, Err(RequestRefusal::Undrained(name.clone()))));
            } else if is_late {
                out.push(Effect::Respond(id, Err(RequestRefusal::NotCommitted)));
            } else {
                if pending.proposal.is_due(now) {
                    out.push(pending.proposal.propose(now, pending.command.clone()));
                }
                self.pending.push(pending);
            }
        }
        in_force
    }

    pub(crate) fn proposal_failed(&mut self, now: Time, command: &LedgerCommand) {
        for pending in &mut self.pending {
            pending.proposal.on_failed(now, command);
        }
    }
}

impl Engine {
    pub(crate) fn check_order(
        &self,
        now: Time,
        request: &ControlRequest,
        directive: &OperatorOrder,
    ) -> Result<(), RequestRefusal> {
        self.check_order_among(&self.facts(), &self.standings, now, request, directive)
    }

    /// Like [`Self::check_order`], with facts that may be those after another order.
    pub(crate) fn check_order_among(
        &self,
        facts: &PlacementFacts<'_>,
        standings: &MemberStandings,
        now: Time,
        request: &ControlRequest,
        order: &OperatorOrder,
    ) -> Result<(), RequestRefusal> {
        if self.raft.role != RaftRole::Leader {
            return Err(RequestRefusal::NotLeader);
        }
        if !self.has_lease(now) {
            return Err(RequestRefusal::NoQuorum);
        }
        if self.orders.pending.len() >= PENDING_ORDERS_MAX {
            return Err(RequestRefusal::TooManyOrders(PENDING_ORDERS_MAX));
        }
        let known = |name: &Name| self.raft.member(name).is_some();
        match order {
            OperatorOrder::Drain(name) if !known(name) => Err(RequestRefusal::UnknownMember(name.clone())),
            OperatorOrder::Drain(name) if self.ledger.owner() == Some(name) => {
                self.transfer_target_among(facts, now, None, request).map(drop)
            }
            OperatorOrder::Drain(name) if self.ledger.assignment.has_member(name) => {
                match request.pause_policy {
                    PausedMovePolicy::Refuse if self.ledger.paused.is_some() => Err(RequestRefusal::Paused),
                    PausedMovePolicy::Refuse | PausedMovePolicy::Move => {
                        facts.check_substitutes(standings, name, request.departure())
                    }
                }
            }
            // Allow undraining a member that has left the cluster, if the ledger still lists it as drained.
            OperatorOrder::Undrain(name) if !known(name) && !self.ledger.drained.contains(name) => {
                Err(RequestRefusal::UnknownMember(name.clone()))
            }
            OperatorOrder::Drain(_)
            | OperatorOrder::Undrain(_)
            | OperatorOrder::Pause
            | OperatorOrder::Resume => Ok(()),
        }
    }

    /// Returns the switchover to start after `order` has been applied. A switchover is needed only if this member
    /// is the owner and has just been drained.
    pub(crate) fn transfer_after_order(
        &self,
        now: StepTime,
        request: &ControlRequest,
        order: &OperatorOrder,
    ) -> Result<Option<ControlRequest>, RequestRefusal> {
        let me = &self.settings.me;
        if !matches!(order, OperatorOrder::Drain(name) if name == me) || !self.is_owner() {
            return Ok(None);
        }
        // Ignore a pause here, because `check_order` already checked for one when the order arrived.
        let transfer = ControlRequest {
            pause_policy: PausedMovePolicy::Move,
            ..request.as_transfer(SwitchoverCause::Drain.reason(me, ""))
        };
        match self.transfer_target(now.time, None, &transfer) {
            Ok(_) => Ok(Some(transfer)),
            Err(refusal @ RequestRefusal::MoveInProgress(_)) => Err(refusal),
            Err(refusal) => Err(RequestRefusal::StillOwns(me.clone(), refusal.to_string())),
        }
    }
}
