//! Remembers the declared parts that clients have lost by a move that no operator asked for, so that they can return to
//! their former member (rule 5 of CHOICE-RULES.md).
//!
//! Only a part that the new assignee has lacked ever since the move counts. A part that the assignee loses later moves nobody.
//! Every member keeps these records, so the next owner has them too, unless its vipd has started after the move.

use std::collections::BTreeMap;
use std::time::Duration;

use super::members::MemberState;
use super::service::ServiceGrade;
use super::standing::{MemberStanding, MemberStandings};
use crate::decide::choice::PlacementFacts;
use crate::ledger::{Ledger, MoveRecord, SwitchoverCause};
use vipd_model::{DeclaredService, Name, RouteResource, ServicePart, ServicePartState, Time};

#[derive(Clone, Debug)]
struct ServiceLoss {
    /// The member on which the clients had `parts`.
    former_assignee: Name,
    /// The member that lacks them.
    assignee: Name,
    parts: Vec<ServicePart>,
    /// Since when `former_assignee` has been able to give the clients one of the parts back.
    ready_since: Option<Time>,
}

#[derive(Debug, Default)]
pub(crate) struct ServiceLosses(BTreeMap<RouteResource, ServiceLoss>);

impl ServiceLosses {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds what the moves between `facts.ledger` and `newer` have cost.
    pub(crate) fn after_moves(
        &self,
        facts: &PlacementFacts<'_>,
        standings: &MemberStandings,
        newer: &Ledger,
        resources: Vec<RouteResource>,
    ) -> Self {
        Self(
            resources
                .into_iter()
                .filter_map(|resource| {
                    self.loss_after_move(facts, standings, newer, &resource).map(|loss| (resource, loss))
                })
                .collect(),
        )
    }

    fn loss_after_move(
        &self,
        facts: &PlacementFacts<'_>,
        standings: &MemberStandings,
        newer: &Ledger,
        resource: &RouteResource,
    ) -> Option<ServiceLoss> {
        let (from, to) = facts.ledger.assignee_of(resource).zip(newer.assignee_of(resource))?;
        let earlier = self.0.get(resource);
        if from == to || earlier.is_some_and(|loss| loss.former_assignee == *to) {
            return earlier.cloned();
        }
        let is_assigned = newer.assignment.assignees.contains_key(resource);
        let is_unasked = if is_assigned {
            facts.must_give_up_clients(standings, from)
        } else {
            newer.last_move().is_some_and(is_involuntary)
        };
        if !is_unasked || newer.drained.contains(from) {
            return None;
        }
        let lasting = earlier
            .and_then(|loss| facts.remaining_loss(ServiceLoss { assignee: to.clone(), ..loss.clone() }));
        lasting.or_else(|| facts.cost_of_move(from, to))
    }

    /// Drops the losses that have ended, and follows the former members.
    pub(crate) fn next(&self, facts: &PlacementFacts<'_>) -> Self {
        let open = self.0.iter().filter(|(resource, loss)| !has_returned(facts.ledger, resource, loss));
        Self(
            open.filter_map(|(resource, loss)| Some((resource.clone(), facts.remaining_loss(loss.clone())?)))
                .collect(),
        )
    }
}

fn has_returned(ledger: &Ledger, resource: &RouteResource, loss: &ServiceLoss) -> bool {
    // The assignment would cancel a return that has lost its motive before EC2 has accepted it.
    ledger.assignee_of(resource) == Some(&loss.former_assignee)
        && !ledger.assignment.unconfirmed.contains_key(resource)
}

fn is_fit_for_clients(member: &MemberState<'_>) -> bool {
    member.is_reporting() && !member.is_stopping() && member.grade() == ServiceGrade::Healthy
}

fn is_involuntary(moved: &MoveRecord) -> bool {
    !matches!(
        moved.cause(),
        Some(
            SwitchoverCause::Operator
                | SwitchoverCause::Drain
                | SwitchoverCause::Membership
                | SwitchoverCause::Failback
                | SwitchoverCause::Return
        )
    )
}

impl PlacementFacts<'_> {
    /// If the clients of `resource` would regain a lost part on `name`, returns how much longer they have to wait.
    pub(crate) fn regain_wait(&self, resource: &RouteResource, name: &Name) -> Option<Duration> {
        let loss =
            self.losses.0.get(resource).filter(|loss| loss.former_assignee == *name && !self.is_paused())?;
        Some(self.return_wait(name).saturating_sub(self.now.since(loss.ready_since?)))
    }

    /// Like [`Self::regain_wait`], for the clients that go where the VIP goes. Also returns one of the parts.
    pub(crate) fn regain_with_vip(&self, name: &Name) -> Option<(Duration, &ServicePart)> {
        let assignment = &self.ledger.assignment;
        let follows_vip =
            |resource: &RouteResource| !assignment.is_zonal || !assignment.assignees.contains_key(resource);
        let here = self
            .losses
            .0
            .iter()
            .filter(|(resource, loss)| loss.assignee == *self.me() && follows_vip(resource));
        let regain = |resource| Some((self.regain_wait(resource, name)?, self.lost_part(resource)?.0));
        here.filter_map(|(resource, _)| regain(resource)).min()
    }

    /// A part that the clients of `resource` have lost, and the member on which they had it. Prefers a part that they would
    /// regain there.
    pub(crate) fn lost_part(&self, resource: &RouteResource) -> Option<(&ServicePart, &Name)> {
        let loss = self.losses.0.get(resource)?;
        let part = loss.parts.iter().min_by_key(|part| !self.would_regain(loss, part))?;
        Some((part, &loss.former_assignee))
    }

    fn would_regain(&self, loss: &ServiceLoss, part: &ServicePart) -> bool {
        let lists = self.declared_parts_of(&loss.former_assignee).zip(self.declared_parts_of(&loss.assignee));
        lists.is_some_and(|(there, here)| here.state(part).is_lacking() && there.state(part).works())
    }

    /// The assignment stores no cause. But a member that serves, and stays, loses a resource only because somebody wants that.
    fn must_give_up_clients(&self, standings: &MemberStandings, name: &Name) -> bool {
        let has_notice = self.members.get(name).is_some_and(|member| member.notice_urgency().is_leaving());
        has_notice || standings.of(name) != MemberStanding::SERVING
    }

    fn cost_of_move(&self, from: &Name, to: &Name) -> Option<ServiceLoss> {
        let has_failed = self.members.get(from)?.grade() > ServiceGrade::Unknown;
        // The failure that has moved the clients may have taken the part a moment earlier.
        let had = self.declared_parts_of(from)?.iter().filter(|entry| {
            entry.state.works()
                || (entry.is_expected && (has_failed || entry.state == ServicePartState::Unknown))
        });
        let parts = had.map(|entry| entry.part.clone()).collect();
        self.remaining_loss(ServiceLoss {
            former_assignee: from.clone(),
            assignee: to.clone(),
            parts,
            ready_since: None,
        })
    }

    /// Returns `loss` without the parts that its assignee has gained, or that the operator has retired.
    fn remaining_loss(&self, mut loss: ServiceLoss) -> Option<ServiceLoss> {
        let (_, here) =
            self.declared_parts_of(&loss.former_assignee).zip(self.declared_parts_of(&loss.assignee))?;
        loss.parts.retain(|part| here.get(part).is_some_and(|entry| !entry.state.works()));
        let would_regain = |part: &ServicePart| self.would_regain(&loss, part);
        let is_ready = self.members.get(&loss.former_assignee).is_some_and(is_fit_for_clients)
            && loss.parts.iter().any(would_regain);
        loss.ready_since = is_ready.then(|| loss.ready_since.unwrap_or(self.now));
        (!loss.parts.is_empty()).then_some(loss)
    }

    fn declared_parts_of(&self, name: &Name) -> Option<&DeclaredService> {
        self.members.get(name)?.declared()
    }
}
