//! Operators' orders: drain, undrain, pause and resume. The ledger keeps them, so they stay in force across restarts
//! and leader changes. The operator gets a response once the order is in the ledger.
//!
//! A drained owner hands over only after the ledger has the order. If it handed over first and then died, the order
//! would be lost, and the VIP could come back to a member that its operator believes to be drained.

use crate::decide::choice::Facts;
use crate::decide::choice::evidence::standing::Standings;
use crate::decide::lead::proposal::Proposal;
use crate::decide::{Directive, Effect, Engine, Now, Refusal, Request, Role, WhilePaused};
use crate::ledger::{Cause, Command, Ledger};
use vipd_model::{Name, Time};

/// The maximum number of pending orders. A small limit is enough, because orders are issued by people and take one
/// round trip to commit.
const PENDING_MAX: usize = 16;

/// The orders that have not been answered yet.
#[derive(Debug, Default)]
pub(crate) struct Orders {
    pending: Vec<Pending>,
}

#[derive(Debug)]
struct Pending {
    request: Request,
    directive: Directive,
    command: Command,
    proposal: Proposal,
    /// True once the order has appeared in the ledger. It must not be proposed again after that, because a later order
    /// may have revoked it.
    was_in_force: bool,
}

impl Directive {
    fn command(&self, now: Now) -> Command {
        match self {
            Directive::Drain(member) => Command::Drain { member: member.clone() },
            Directive::Undrain(member) => Command::Undrain { member: member.clone() },
            Directive::Pause => Command::Pause { at: now.wall },
            Directive::Resume => Command::Resume,
        }
    }

    fn is_in_force(&self, ledger: &Ledger) -> bool {
        match self {
            Directive::Drain(member) => ledger.drained.contains(member),
            Directive::Undrain(member) => !ledger.drained.contains(member),
            Directive::Pause => ledger.paused.is_some(),
            Directive::Resume => ledger.paused.is_none(),
        }
    }

    /// If this order has drained a follower, returns the follower's name for as long as routes may still lead to it.
    fn still_serves(&self, ledger: &Ledger, me: &Name) -> Option<&Name> {
        let Directive::Drain(name) = self else { return None };
        let is_drained = name != me && ledger.drained.contains(name);
        (is_drained && ledger.assignment.may_lead_to(name)).then_some(name)
    }
}

impl Orders {
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(crate) fn add(&mut self, now: Now, request: &Request, directive: &Directive) {
        self.pending.push(Pending {
            request: request.clone(),
            directive: directive.clone(),
            command: directive.command(now),
            proposal: Proposal::new(now.time),
            was_in_force: false,
        });
    }

    /// Proposes the pending orders that are not in the ledger yet, and fails any that are past their deadline. Returns
    /// the orders that have taken effect.
    pub(crate) fn follow(
        &mut self,
        now: Time,
        role: Role,
        ledger: &Ledger,
        me: &Name,
        out: &mut Vec<Effect>,
    ) -> Vec<(Request, Directive)> {
        let mut in_force = Vec::new();
        for mut pending in std::mem::take(&mut self.pending) {
            let (id, is_late) = (pending.request.id, now >= pending.request.deadline);
            pending.was_in_force |= pending.directive.is_in_force(ledger);
            if role != Role::Leader {
                // The operator can safely retry with the next leader, because repeating an order that is already in
                // force has no effect.
                out.push(Effect::Answer(id, Err(Refusal::NotLeader)));
            } else if let Some(name) = pending.directive.still_serves(ledger, me) {
                if is_late {
                    out.push(Effect::Answer(id, Err(Refusal::StillServes(name.clone()))));
                } else {
                    self.pending.push(pending);
                }
            } else if pending.directive.is_in_force(ledger) {
                in_force.push((pending.request, pending.directive));
            } else if let (Directive::Drain(name), true) = (&pending.directive, pending.was_in_force) {
                out.push(Effect::Answer(id, Err(Refusal::Undrained(name.clone()))));
            } else if is_late {
                out.push(Effect::Answer(id, Err(Refusal::NotLogged)));
            } else {
                if pending.proposal.is_due(now) {
                    out.push(pending.proposal.propose(now, pending.command.clone()));
                }
                self.pending.push(pending);
            }
        }
        in_force
    }

    pub(crate) fn proposal_failed(&mut self, now: Time, command: &Command) {
        for pending in &mut self.pending {
            pending.proposal.failed(now, command);
        }
    }
}

impl Engine {
    pub(crate) fn check_order(
        &self,
        now: Time,
        request: &Request,
        directive: &Directive,
    ) -> Result<(), Refusal> {
        self.check_order_among(&self.facts(), &self.standings, now, request, directive)
    }

    /// Like [`Self::check_order`], with facts that may be those after another order.
    pub(crate) fn check_order_among(
        &self,
        facts: &Facts<'_>,
        standings: &Standings,
        now: Time,
        request: &Request,
        directive: &Directive,
    ) -> Result<(), Refusal> {
        if self.raft.role != Role::Leader {
            return Err(Refusal::NotLeader);
        }
        if !self.has_lease(now) {
            return Err(Refusal::NoQuorum);
        }
        if self.orders.pending.len() >= PENDING_MAX {
            return Err(Refusal::TooMany(PENDING_MAX));
        }
        let known = |name: &Name| self.raft.member(name).is_some();
        match directive {
            Directive::Drain(name) if !known(name) => Err(Refusal::Unknown(name.clone())),
            Directive::Drain(name) if self.ledger.owner() == Some(name) => {
                self.target_among(facts, now, None, request).map(drop)
            }
            Directive::Drain(name) if self.ledger.assignment.has_member(name) => match request.while_paused {
                WhilePaused::Refuse if self.ledger.paused.is_some() => Err(Refusal::Paused),
                WhilePaused::Refuse | WhilePaused::Move => {
                    facts.check_substitutes(standings, name, request.departure())
                }
            },
            // Allow undraining a member that has left the cluster, if the ledger still lists it as drained.
            Directive::Undrain(name) if !known(name) && !self.ledger.drained.contains(name) => {
                Err(Refusal::Unknown(name.clone()))
            }
            Directive::Drain(_) | Directive::Undrain(_) | Directive::Pause | Directive::Resume => Ok(()),
        }
    }

    /// Returns the switchover to start after `directive` has been applied. A switchover is needed only if this member
    /// is the owner and has just been drained.
    pub(crate) fn transfer_after(
        &self,
        now: Now,
        request: &Request,
        directive: &Directive,
    ) -> Result<Option<Request>, Refusal> {
        let me = &self.settings.me;
        if !matches!(directive, Directive::Drain(name) if name == me) || !self.is_owner() {
            return Ok(None);
        }
        // Ignore a pause here, because `check_order` already checked for one when the order arrived.
        let transfer =
            Request { while_paused: WhilePaused::Move, ..request.as_transfer(Cause::Drain.reason(me, "")) };
        match self.target(now.time, None, &transfer) {
            Ok(_) => Ok(Some(transfer)),
            Err(refusal @ Refusal::UnderWay(_)) => Err(refusal),
            Err(refusal) => Err(Refusal::StillOwns(me.clone(), refusal.to_string())),
        }
    }
}
