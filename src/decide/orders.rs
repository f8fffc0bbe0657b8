//! Operators' orders: drain, undrain, pause and resume. The ledger keeps them, so they stay in force across restarts,
//! whoever leads. The operator is answered when the ledger shows the order.
//!
//! A drained owner hands over only after the ledger has the order. If it handed over first and then died, the
//! order would be lost, and the VIP could come back to a member that its operator believes drained.

use super::cause::Cause;
use super::proposal::Proposal;
use super::{Answer, Directive, Effect, Engine, Now, Refusal, Request, Role, WhilePaused};
use crate::ledger::{Command, Ledger};
use crate::model::Name;

/// The most orders that may wait for the log. People give them, and each waits for one round trip.
const PENDING_MAX: usize = 16;

/// An order that the ledger does not show yet, or a drain that waits for its routes to move.
#[derive(Debug)]
pub(super) struct Pending {
    request: Request,
    directive: Directive,
    command: Command,
    proposal: Proposal,
    /// The ledger has shown the order. Proposing it again would undo a later one.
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
}

impl Engine {
    pub(super) fn on_order_requested(
        &mut self,
        now: Now,
        request: &Request,
        directive: &Directive,
    ) -> Result<(), Refusal> {
        self.check_order(now, request, directive)?;
        self.pending.push(Pending {
            request: request.clone(),
            directive: directive.clone(),
            command: directive.command(now),
            proposal: Proposal::new(now.time),
            was_in_force: false,
        });
        Ok(())
    }

    fn check_order(&self, now: Now, request: &Request, directive: &Directive) -> Result<(), Refusal> {
        if self.raft.role != Role::Leader {
            return Err(Refusal::NotLeader);
        }
        if !self.has_lease(now.time) {
            return Err(Refusal::NoQuorum);
        }
        if self.pending.len() >= PENDING_MAX {
            return Err(Refusal::TooMany(self.pending.len()));
        }
        let known = |name: &Name| self.raft.member(name).is_some();
        match directive {
            Directive::Drain(name) if !known(name) => Err(Refusal::Unknown(name.clone())),
            Directive::Drain(name) if self.ledger.owner() == Some(name) => {
                self.target(now, None, request.while_paused).map(drop)
            }
            Directive::Drain(name) if self.ledger.assignment.has_server(name) => match request.while_paused {
                WhilePaused::Refuse if self.ledger.paused.is_some() => Err(Refusal::Paused),
                _ if !self.standings.has_substitute_for(name) => Err(Refusal::Nobody(self.why_nobody())),
                WhilePaused::Refuse | WhilePaused::Move => Ok(()),
            },
            // A member that has left the group may still be drained.
            Directive::Undrain(name) if !known(name) && !self.ledger.drained.contains(name) => {
                Err(Refusal::Unknown(name.clone()))
            }
            Directive::Drain(_) | Directive::Undrain(_) | Directive::Pause | Directive::Resume => Ok(()),
        }
    }

    /// Proposes the orders that the ledger does not show, and answers those that it does.
    pub(super) fn follow_orders(&mut self, now: Now, out: &mut Vec<Effect>) {
        for mut pending in std::mem::take(&mut self.pending) {
            let id = pending.request.id;
            if self.raft.role != Role::Leader {
                // The operator may repeat the order to the next leader. If it is in force by then, it changes nothing.
                out.push(Effect::Answer(id, Err(Refusal::NotLeader)));
            } else if let Some(name) = self.still_serves(&pending.directive) {
                if now.time >= pending.request.deadline {
                    out.push(Effect::Answer(id, Err(Refusal::StillServes(name.clone()))));
                } else {
                    self.pending.push(Pending { was_in_force: true, ..pending });
                }
            } else if pending.directive.is_in_force(&self.ledger) {
                self.complete_order(now, &pending.request, &pending.directive, out);
            } else if let Directive::Drain(name) = &pending.directive
                && pending.was_in_force
            {
                out.push(Effect::Answer(id, Err(Refusal::Undrained(name.clone()))));
            } else if now.time >= pending.request.deadline {
                out.push(Effect::Answer(id, Err(Refusal::NotLogged)));
            } else {
                if pending.proposal.is_due(now.time) {
                    out.push(pending.proposal.propose(now.time, pending.command.clone()));
                }
                self.pending.push(pending);
            }
        }
    }

    /// The follower that `directive` has drained, while routes may still lead to it.
    fn still_serves<'a>(&self, directive: &'a Directive) -> Option<&'a Name> {
        let Directive::Drain(name) = directive else { return None };
        let is_drained = *name != self.settings.me && self.ledger.drained.contains(name);
        (is_drained && self.ledger.assignment.may_lead_to(name)).then_some(name)
    }

    fn complete_order(&mut self, now: Now, request: &Request, directive: &Directive, out: &mut Vec<Effect>) {
        let me = &self.settings.me;
        match directive {
            Directive::Drain(name) if name == me && self.is_owner() => {
                // Whether the group is paused was checked when the order came in.
                let while_paused = WhilePaused::Move;
                let refusal = match self.target(now, None, while_paused) {
                    Ok(_) => {
                        let transfer = request.as_transfer(Cause::Drain.words(name, ""));
                        return self.on_requested(now, &Request { while_paused, ..transfer }, out);
                    }
                    Err(refusal @ Refusal::UnderWay(_)) => refusal,
                    Err(refusal) => Refusal::StillOwns(name.clone(), refusal.to_string()),
                };
                out.push(Effect::Answer(request.id, Err(refusal)));
            }
            Directive::Drain(_) | Directive::Undrain(_) | Directive::Pause | Directive::Resume => {
                out.push(Effect::Answer(request.id, Ok(Answer::Kept)));
            }
        }
    }

    pub(super) fn order_failed(&mut self, now: Now, command: &Command) {
        for pending in &mut self.pending {
            pending.proposal.failed(now.time, command);
        }
    }
}
