//! Puts the [`MoveMotive`] of a move into the words that the ledger stores and the journal shows.

use super::assignees::AssignableResources;
use super::choose::{MoveDecision, MoveMotive};
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::evidence::standing::MemberStandings;
use crate::ledger::{SwitchoverCause, SwitchoverReason};
use vipd_model::{Health, Name, RouteResource};

/// The inputs of a move.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MoveRationale {
    /// Why the clients leave.
    pub reason: String,
    /// Why they do not go to any other member, with one sentence for each.
    pub passed_over: Vec<String>,
}

impl MoveRationale {
    /// The rationale of a move whose target is given.
    pub(crate) fn without_choice(reason: String) -> Self {
        Self { reason, passed_over: Vec::new() }
    }
}

impl PlacementFacts<'_> {
    /// Why the VIP would like to leave the owner, whether or not `decision` moves it.
    pub(crate) fn vip_motive(&self, decision: &MoveDecision<'_>) -> Option<String> {
        let wanted = match decision.target() {
            Ok(to) => to.name,
            Err(stay) => stay.objections().first().map_or(self.me(), |(offer, _)| offer.name),
        };
        Some(self.why_vip_leaves(decision.motive()?, wanted).text)
    }

    /// The reason that the ledger stores for a handover.
    pub(super) fn why_vip_leaves(&self, motive: MoveMotive, to: &Name) -> SwitchoverReason {
        let me = self.me();
        let local = &self.members.local;
        match (motive, local.notice(), self.higher_priority(to)) {
            (MoveMotive::HostNotice, Some(notice), _) => {
                SwitchoverCause::Notice.reason(me, &notice.to_string())
            }
            (MoveMotive::ServiceLoss, ..) => {
                let lost = self
                    .regain_with_vip(to)
                    .map(|(_, part)| format!("{part}, which the clients had on {to}"));
                SwitchoverCause::Return.reason(me, &lost.unwrap_or_default())
            }
            (MoveMotive::Return, _, Some(theirs)) => {
                let ours = local.membership.priority;
                SwitchoverCause::Failback.reason(me, &format!("{to} has priority {theirs}, {me} has {ours}"))
            }
            (MoveMotive::Return, _, None) => SwitchoverReason::to_elastic_ips(to),
            _ => self.why_not_serving(),
        }
    }

    /// Explains why the local member is not serving clients.
    pub(crate) fn why_not_serving(&self) -> SwitchoverReason {
        let me = self.me();
        let local = &self.local;
        let reported = if local.address_problem.is_none() { self.members.local.health() } else { None };
        match (&local.ineligible, reported.unwrap_or(local.health), &local.address_problem) {
            (Some(why), _, _) => SwitchoverReason::ineligible(me, why),
            (None, Health::Unhealthy(why), _) => SwitchoverCause::Health.reason(me, why),
            (None, _, Some(why)) => SwitchoverCause::Ineligible.reason(me, why),
            (None, Health::Unknown(why) | Health::Absent(why), None) => {
                SwitchoverCause::Health.reason(me, why)
            }
            (None, Health::Healthy | Health::NotChecked, None) => {
                SwitchoverCause::Unserved.reason(me, "the VIP is not on its interface")
            }
        }
    }

    /// The reason that the ledger stores when a route table or an Elastic IP leaves `from`.
    pub(super) fn why_resource_leaves(
        &self,
        standings: &MemberStandings,
        resources: &AssignableResources,
        resource: &RouteResource,
        from: &Name,
        motive: MoveMotive,
    ) -> String {
        let state = resources.states.get(resource);
        let order = match resource {
            RouteResource::ElasticIp(_) => resources.move_order.clone(),
            RouteResource::Table(_) => None,
        };
        let words = match motive {
            MoveMotive::Failure => standings.why_not_serving(self, from),
            MoveMotive::Departure if standings.get(from).is_some_and(|record| record.departure.is_none()) => {
                order
            }
            MoveMotive::Departure => standings.why_not_serving(self, from),
            MoveMotive::Ec2Refusal if state.is_some_and(|state| state.is_undeliverable) => {
                Some(format!("{from} cannot receive every Elastic IP"))
            }
            MoveMotive::Ec2Refusal => Some(format!("EC2 refuses {from} as the target")),
            MoveMotive::HostNotice => {
                let notice = self.members.get(from).and_then(|member| member.notice());
                notice.map(|notice| SwitchoverCause::Notice.sentence(from, &notice.to_string()))
            }
            MoveMotive::ServiceLoss => self.lost_part(resource).map(|(part, former)| {
                SwitchoverCause::Return.sentence(from, &format!("{part}, which the clients had on {former}"))
            }),
            MoveMotive::Return => {
                let change = state.and_then(|state| state.change.clone());
                Some(change.or(order).unwrap_or_else(|| why_resource_returns(resources, resource, from)))
            }
        };
        words.unwrap_or_else(|| format!("{from} seems not to serve"))
    }
}

fn why_resource_returns(resources: &AssignableResources, resource: &RouteResource, from: &Name) -> String {
    let zone = resources.zones.iter().find(|zone| zone.resources.contains(resource));
    if zone.is_some_and(|zone| !zone.local_members.contains(from)) {
        format!("{from} has stood in for another member")
    } else {
        format!("{from} has more than its share")
    }
}
