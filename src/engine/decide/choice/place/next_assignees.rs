//! The result of an assignment, with the reason for each route table and Elastic IP that moves, or is kept from moving.

use std::collections::BTreeMap;

use super::assignees::{AssignableResources, ExplainedObstacle, ResourceAssignmentFacts};
use super::assignment::{AssignmentResult, ResourceAssignees, ResourcePool};
use super::choose::{MoveDecision, MoveMotive, MoveObstacle, OfferObjection, TargetOffer};
use super::motives::MoveRationale;
use super::reasons::{MoveBlocker, StayingClients, why_resource_stays};
use crate::decide::RequestRefusal;
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::evidence::standing::MemberStandings;
use vipd_model::{Name, RouteResource};

#[derive(Default)]
pub(crate) struct NextAssignees {
    pub assignees: ResourceAssignees,
    /// The resources whose assignee differs from the one in the ledger.
    pub moves: BTreeMap<RouteResource, MoveRationale>,
    /// The resources that stay although they have a motive to leave their assignee.
    pub staying: Vec<StayingClients>,
    /// What an operator's order could hold on a member that fails (see [`PlacementFacts::blocker_in`]).
    pub blockers: BTreeMap<RouteResource, MoveBlocker>,
}

impl NextAssignees {
    pub(super) fn merge(mut self, other: Self) -> Self {
        self.assignees.extend(other.assignees);
        self.moves.extend(other.moves);
        self.staying.extend(other.staying);
        self.blockers.extend(other.blockers);
        self
    }

    /// Resources that stay on the same member for the same reason share one entry.
    fn add_staying(&mut self, new: StayingClients) {
        match self.staying.iter_mut().find(|known| (&known.member, &known.why) == (&new.member, &new.why)) {
            Some(known) => known.resources.extend(new.resources),
            None => self.staying.push(new),
        }
    }
}

/// The inputs of [`assign`](super::assignment::assign) from which its decisions are put into words.
pub(super) struct AssignmentExplainer<'a> {
    pub facts: &'a PlacementFacts<'a>,
    pub standings: &'a MemberStandings,
    pub resources: &'a AssignableResources,
    /// The assignee with which each resource has entered the assignment.
    pub before: &'a ResourceAssignees,
    pub explained_obstacle: &'a dyn Fn(&RouteResource, &Name) -> ExplainedObstacle,
}

impl AssignmentExplainer<'_> {
    pub(super) fn explain(
        &self,
        pools: &[ResourcePool],
        AssignmentResult { assignees, decisions }: AssignmentResult<'_>,
    ) -> NextAssignees {
        let mut next = NextAssignees::default();
        let facts = self.facts;
        for resource in pools.iter().flat_map(|pool| &pool.resources) {
            let to = assignees.get(resource);
            let decision = decisions.get(resource);
            if to != facts.ledger.assignment.assignees.get(resource) {
                next.moves.insert(resource.clone(), self.rationale(resource, to, decision));
            }
            let Some(decision) = decision else { continue };
            let blocker = facts.blocker_in(decision, |name: &Name| self.is_barred(resource, name));
            next.blockers.extend(blocker.map(|blocker| (resource.clone(), blocker)));
            let kept_on = to.filter(|to| self.before.get(resource) == Some(to));
            if let Some(staying) = kept_on.and_then(|on| self.staying_clients(resource, on, decision)) {
                next.add_staying(staying);
            }
        }
        next.staying.sort_by(|one, other| (&one.member, &one.why).cmp(&(&other.member, &other.why)));
        NextAssignees { assignees, ..next }
    }

    fn is_barred(&self, resource: &RouteResource, name: &Name) -> bool {
        matches!((self.explained_obstacle)(resource, name), Some((MoveObstacle::Barred, _)))
    }

    fn rationale(
        &self,
        resource: &RouteResource,
        to: Option<&Name>,
        decision: Option<&MoveDecision<'_>>,
    ) -> MoveRationale {
        let state = self.resources.states.get(resource);
        let reason = match (self.before.get(resource), decision) {
            (None, _) => state.and_then(|state| state.change.clone()).unwrap_or_default(),
            (Some(from), _) if Some(from) == to => why_not_taken_from(from, state),
            (Some(from), Some(MoveDecision::Move { motive, .. })) => {
                self.motive_in_words(resource, from, *motive)
            }
            // The assignee is lost, and no member is fit. The resource then follows the owner.
            (Some(from), _) => self.motive_in_words(resource, from, MoveMotive::Failure),
        };
        let passed_over = match decision {
            Some(MoveDecision::Move { passed_over, .. }) => passed_over.as_slice(),
            Some(MoveDecision::Wait { .. } | MoveDecision::Stay(_)) | None => &[],
        };
        let sentences = passed_over.iter().map(|(offer, why)| {
            why.in_words(offer.name, |objection| self.objection_in_words(resource, offer, objection))
        });
        MoveRationale { reason, passed_over: sentences.collect() }
    }

    fn staying_clients(
        &self,
        resource: &RouteResource,
        on: &Name,
        decision: &MoveDecision<'_>,
    ) -> Option<StayingClients> {
        let motive = decision.motive()?;
        let why = why_resource_stays(decision, |offer, objection| {
            self.objection_in_words(resource, offer, objection).without_quote()
        })?;
        Some(StayingClients {
            member: on.clone(),
            resources: vec![resource.clone()],
            motive: self.motive_in_words(resource, on, motive),
            why,
            is_reported_elsewhere: decision.is_paused() || motive == MoveMotive::Return,
        })
    }

    fn motive_in_words(&self, resource: &RouteResource, from: &Name, motive: MoveMotive) -> String {
        self.facts.why_resource_leaves(self.standings, self.resources, resource, from, motive)
    }

    fn objection_in_words(
        &self,
        resource: &RouteResource,
        offer: &TargetOffer<'_>,
        objection: OfferObjection,
    ) -> RequestRefusal {
        self.facts.explain_for_resource(offer, objection, (self.explained_obstacle)(resource, offer.name))
    }
}

/// Explains why the ledger changes, although the clients stay on `member`.
fn why_not_taken_from(member: &Name, state: Option<&ResourceAssignmentFacts>) -> String {
    if state.is_some_and(|state| state.former_assignee.as_ref() == Some(member)) {
        format!("the move is cancelled while the last read still shows {member}")
    } else {
        format!("the Elastic IP is on {member} already")
    }
}
