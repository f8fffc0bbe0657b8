//! The result of an assignment, with the reason for each route table and Elastic IP that moves, or is kept from moving.

use std::collections::BTreeMap;

use super::assignees::{Hindrance, ResourceState, Resources};
use super::assignment::{Assigned, Assignees, Pool};
use super::choose::{Decision, Motive, Objection, Obstacle, Offer};
use super::motives::Rationale;
use super::passed_over::Demerit;
use super::reasons::{Hold, Staying, why_resource_stays};
use crate::decide::Refusal;
use crate::decide::choice::Facts;
use crate::decide::choice::evidence::standing::Standings;
use vipd_model::{Name, Resource};

#[derive(Default)]
pub(crate) struct NextAssignees {
    pub assignees: Assignees,
    /// The resources whose assignee differs from the one in the ledger.
    pub moves: BTreeMap<Resource, Rationale>,
    /// The resources that stay although they have a motive to leave their assignee.
    pub staying: Vec<Staying>,
    /// What an operator's order could hold on a member that fails (see [`Facts::hold_in`]).
    pub holds: BTreeMap<Resource, Hold>,
}

impl NextAssignees {
    pub(super) fn and(mut self, other: Self) -> Self {
        self.assignees.extend(other.assignees);
        self.moves.extend(other.moves);
        self.staying.extend(other.staying);
        self.holds.extend(other.holds);
        self
    }

    /// Resources that stay on the same member for the same reason share one entry.
    fn add_staying(&mut self, new: Staying) {
        match self.staying.iter_mut().find(|known| (&known.on, &known.why) == (&new.on, &new.why)) {
            Some(known) => known.resources.extend(new.resources),
            None => self.staying.push(new),
        }
    }
}

/// The inputs of [`assign`](super::assignment::assign) from which its decisions are put into words.
pub(super) struct Grounds<'a> {
    pub facts: &'a Facts<'a>,
    pub standings: &'a Standings,
    pub resources: &'a Resources,
    /// The assignee with which each resource has entered the assignment.
    pub before: &'a Assignees,
    pub hindrance: &'a dyn Fn(&Resource, &Name) -> Hindrance,
}

impl Grounds<'_> {
    pub(super) fn explain(
        &self,
        pools: &[Pool],
        Assigned { assignees, decisions }: Assigned<'_>,
    ) -> NextAssignees {
        let (mut next, facts) = (NextAssignees::default(), self.facts);
        for resource in pools.iter().flat_map(|pool| &pool.resources) {
            let (to, decision) = (assignees.get(resource), decisions.get(resource));
            if to != facts.ledger.assignment.assignees.get(resource) {
                next.moves.insert(resource.clone(), self.rationale(resource, to, decision));
            }
            let Some(decision) = decision else { continue };
            let is_barred =
                |name: &Name| matches!((self.hindrance)(resource, name), Some((Obstacle::Barred, _)));
            next.holds.extend(facts.hold_in(decision, is_barred).map(|hold| (resource.clone(), hold)));
            let kept_on = to.filter(|to| self.before.get(resource) == Some(to));
            if let Some(staying) = kept_on.and_then(|on| self.staying(resource, on, decision)) {
                next.add_staying(staying);
            }
        }
        next.staying.sort_by(|one, other| (&one.on, &one.why).cmp(&(&other.on, &other.why)));
        NextAssignees { assignees, ..next }
    }

    fn rationale(
        &self,
        resource: &Resource,
        to: Option<&Name>,
        decision: Option<&Decision<'_>>,
    ) -> Rationale {
        let state = self.resources.states.get(resource);
        let reason = match (self.before.get(resource), decision) {
            (None, _) => state.and_then(|state| state.change.clone()).unwrap_or_default(),
            (Some(from), _) if Some(from) == to => why_not_taken_from(from, state),
            (Some(from), Some(Decision::Move { motive, .. })) => {
                self.motive_in_words(resource, from, *motive)
            }
            // The assignee is lost, and no member is fit. The resource then follows the owner.
            (Some(from), _) => self.motive_in_words(resource, from, Motive::Failure),
        };
        let passed_over = match decision {
            Some(Decision::Move { passed_over, .. }) => passed_over.as_slice(),
            Some(Decision::Wait { .. } | Decision::Stay(_)) | None => &[],
        };
        let in_words = |(offer, demerit): &(Offer<'_>, Demerit)| {
            demerit.in_words(offer.name, |objection| self.objection_in_words(resource, offer, objection))
        };
        Rationale { reason, passed_over: passed_over.iter().map(in_words).collect() }
    }

    fn staying(&self, resource: &Resource, on: &Name, decision: &Decision<'_>) -> Option<Staying> {
        let explain = |offer: &Offer<'_>, objection| {
            self.objection_in_words(resource, offer, objection).without_quote()
        };
        let (motive, why) = (decision.motive()?, why_resource_stays(decision, explain)?);
        Some(Staying {
            on: on.clone(),
            resources: vec![resource.clone()],
            motive: self.motive_in_words(resource, on, motive),
            why,
            has_own_problem: decision.is_paused() || motive == Motive::Return,
        })
    }

    fn motive_in_words(&self, resource: &Resource, from: &Name, motive: Motive) -> String {
        self.facts.why_resource_leaves(self.standings, self.resources, resource, from, motive)
    }

    fn objection_in_words(&self, resource: &Resource, offer: &Offer<'_>, objection: Objection) -> Refusal {
        self.facts.explain_for_resource(offer, objection, (self.hindrance)(resource, offer.name))
    }
}

/// Explains why the ledger changes, although the clients stay on `member`.
fn why_not_taken_from(member: &Name, state: Option<&ResourceState>) -> String {
    if state.is_some_and(|state| state.still_at.as_ref() == Some(member)) {
        format!("the move is cancelled while the last read still shows {member}")
    } else {
        format!("the Elastic IP is on {member} already")
    }
}
