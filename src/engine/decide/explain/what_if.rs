//! Asks the choice what it would do after an operator's order, without giving that order.

use crate::decide::choice::PlacementFacts;
use crate::decide::choice::place::next_assignees::NextAssignees;
use crate::decide::lead::owning::OwningStage;
use crate::decide::{Engine, OwnershipStage};
use crate::ledger::Ledger;

pub(crate) fn resume(ledger: &mut Ledger) {
    ledger.paused = None;
}

impl Engine {
    /// Passes to `ask` the facts that `order` would leave. Returns `None` unless this member is the owner.
    pub(crate) fn after_order<T>(
        &self,
        order: impl FnOnce(&mut Ledger),
        ask: impl FnOnce(&PlacementFacts<'_>, &OwningStage) -> T,
    ) -> Option<T> {
        let OwnershipStage::Owning(owning) = &self.stage else { return None };
        let mut ledger = Ledger::clone(&self.ledger);
        order(&mut ledger);
        let mut facts = PlacementFacts { ledger: &ledger, ..self.facts() };
        for member in facts.members.others.iter_mut().chain([&mut facts.members.local]) {
            member.is_drained = ledger.drained.contains(member.name());
        }
        Some(ask(&facts, owning))
    }

    pub(crate) fn assignment_after(&self, order: impl FnOnce(&mut Ledger)) -> Option<NextAssignees> {
        self.after_order(order, |facts, owning| {
            let standings = self.standings.next(facts, self.lease_deadline());
            self.compute_assignment(facts, &standings, owning, &facts.possible_assignees(&standings)).next
        })
    }
}
