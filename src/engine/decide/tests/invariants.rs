//! The invariants that hold after every step, and the preconditions of each effect.

use super::world::*;
use crate::decide::*;
use vipd_model::*;

impl World {
    /// Checks the precondition of each effect, and queues the effect in the world.
    pub(super) fn carry_out(&mut self, effects: &[Effect]) {
        for effect in effects {
            self.past_effects.push((self.now, effect.clone()));
            match effect {
                Effect::Gate(permit) => self.gate = *permit,
                Effect::Propose(command) => self.log.push_back((self.view.term, command.clone())),
                Effect::ReadRoutes => self.asked.push(self.now),
                Effect::Swap(swap, permit) => {
                    self.assert_may_take(permit);
                    let assignee = self.ledger.assignee_of(&swap.route.resource()).expect("an owner");
                    assert_eq!(swap.eni, eni(&format!("eni-{assignee}")));
                    assert!(
                        self.ledger.unsettled.contains_key(&swap.route),
                        "a swap of {:?} without a committed intent",
                        swap.route
                    );
                    self.air.push((swap.clone(), *permit));
                }
                Effect::DryRun(swap) => {
                    assert_eq!(Some(&swap.eni), self.settings.eni.as_ref());
                    let is_proof = self.engine.tables_owner_cannot_correct().contains(&swap.route.resource());
                    let is_at_rest = self.ledger.claim.as_ref().is_none_or(|c| c.done);
                    assert!(is_at_rest || is_proof, "a DryRun during a move");
                    self.dry_runs.push(swap.clone());
                }
                Effect::AddAddress(_, permit) => {
                    self.assert_may_take(permit);
                    self.address_changes.push(effect.clone());
                }
                Effect::RestoreAddress(_) => {
                    let is_zonal = self.settings.reloadable.routing == RoutingMode::Zonal
                        || self.ledger.assignment.is_zonal;
                    assert!(
                        is_zonal || self.ledger.owner() == Some(&self.settings.me),
                        "only the last owner"
                    );
                    self.address_changes.push(effect.clone());
                }
                Effect::PauseHeartbeats { term, .. } => {
                    assert_eq!((self.view.role, self.view.term, self.gate), (RaftRole::Leader, *term, None));
                }
                Effect::RenewAddress(vip) => {
                    assert!(self.present.contains(vip), "a renewal must not add the address")
                }
                Effect::LimitAddress(vip, _) => {
                    assert!(self.present.contains(vip), "a limit must not add the address");
                    assert_ne!(
                        self.ledger.owner(),
                        Some(&self.settings.me),
                        "an owner's address has no limit"
                    );
                    self.address_changes.push(effect.clone());
                }
                Effect::Relay(plan) => {
                    assert!(plan.claim.is_none() || plan.claim == self.gate.map(|permit| permit.epoch()));
                    assert!(
                        plan.claim.is_some()
                            || (plan.directed_hosts.is_empty() && plan.released_hosts.is_empty()),
                        "it directs others without a permit"
                    );
                }
                Effect::RemoveAddress(vip) => {
                    assert!(self.present.contains(vip));
                    self.address_changes.push(effect.clone());
                }
                Effect::Transfer(to) => {
                    assert_eq!(self.gate, None, "the gate closes before the trigger");
                    assert_eq!(self.view.role, RaftRole::Leader);
                    assert_ne!(*to, ME);
                    self.transferred_terms.insert(self.view.term);
                }
                Effect::Campaign { term, .. } => {
                    assert_eq!((self.view.role, self.view.term), (RaftRole::Follower, *term));
                }
                Effect::Respond(id, answer) => {
                    assert!(self.answers.iter().all(|(i, _)| i != id), "answered twice");
                    self.answers.push((*id, answer.clone()));
                }
                // Only one membership change may be in progress at a time.
                Effect::ChangeMembership(change) => {
                    assert_eq!(self.member_change.replace(change.clone()), None)
                }
                Effect::Exit(ExitReason::Restart) => {
                    assert_eq!(self.gate, None, "the gate closes before a restart")
                }
                Effect::Exit(_) => assert!(self.engine.is_stopping(), "an exit without a signal"),
                Effect::HoldElections(holds) => {
                    assert!(!holds || self.ledger.owner() != Some(&self.settings.me), "it waits for itself");
                }
                Effect::ReadZones | Effect::Probe(_) | Effect::PublishReport | Effect::Notify(_) => {}
            }
        }
    }

    /// Asserts F-a of FENCING.md for an effect that takes a route or an address.
    fn assert_may_take(&self, permit: &Permit) {
        assert_eq!(self.gate.as_ref(), Some(permit), "the effect must carry the gate's permit");
        self.assert_may_be_open(permit);
    }

    fn assert_may_be_open(&self, permit: &Permit) {
        assert_eq!(self.view.role, RaftRole::Leader);
        assert_eq!(permit.term(), self.view.term);
        assert!(!self.transferred_terms.contains(&permit.term()), "hole 7");
        let claim = self.ledger.claim.as_ref().expect("a claim");
        assert_eq!(
            (&claim.member, claim.term, claim.epoch),
            (&self.settings.me, permit.term(), permit.epoch())
        );
        assert!(self.now + self.settings.margin < permit.deadline());
        // Check the lease independently of the engine: count the promises, whereas the engine sorts them.
        assert!(!self.view.voter_sets.is_empty());
        for voters in &self.view.voter_sets {
            let stands = |v: &&Incarnation| {
                let promise = self.promises.get(&(permit.term(), **v));
                **v == ME || promise.is_some_and(|until| *until >= permit.deadline())
            };
            let held = voters.iter().filter(stands).count();
            assert!(held > voters.len() / 2, "no majority stands behind the permit");
        }
    }

    pub(super) fn assert_invariants(&self) {
        assert_eq!(self.gate, self.engine.open_permit());
        if let Some(permit) = &self.gate {
            self.assert_may_be_open(permit);
        }
        assert!(self.engine.next_wakeup(self.now) > self.now);
    }
}
