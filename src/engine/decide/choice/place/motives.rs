//! Puts the [`Motive`] of a move into the words that the ledger stores and the journal shows.

use super::assignees::Resources;
use super::choose::{Decision, Motive};
use crate::decide::choice::Facts;
use crate::decide::choice::evidence::standing::Standings;
use crate::ledger::{Cause, Reason};
use vipd_model::{Health, Name, Resource};

/// The inputs of a move.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Rationale {
    /// Why the clients leave.
    pub reason: String,
    /// Why they do not go to any other member, with one sentence for each.
    pub passed_over: Vec<String>,
}

impl Rationale {
    /// The rationale of a move whose target is given.
    pub(crate) fn without_choice(reason: String) -> Self {
        Self { reason, passed_over: Vec::new() }
    }
}

impl Facts<'_> {
    /// Why the VIP would like to leave the owner, whether or not `decision` moves it.
    pub(crate) fn vip_motive(&self, decision: &Decision<'_>) -> Option<String> {
        let wanted = match decision.target() {
            Ok(to) => to.name,
            Err(stay) => stay.objections().first().map_or(self.me(), |(offer, _)| offer.name),
        };
        Some(self.why_vip_leaves(decision.motive()?, wanted).text)
    }

    /// The reason that the ledger stores for a handover.
    pub(super) fn why_vip_leaves(&self, motive: Motive, to: &Name) -> Reason {
        let (me, local) = (self.me(), &self.members.local);
        match (motive, local.notice(), self.higher_priority(to)) {
            (Motive::Notice, Some(notice), _) => Cause::Notice.reason(me, &notice.to_string()),
            (Motive::Loss, ..) => {
                let lost = self
                    .regain_with_vip(to)
                    .map(|(_, part)| format!("{part}, which the clients had on {to}"));
                Cause::Return.reason(me, &lost.unwrap_or_default())
            }
            (Motive::Return, _, Some(theirs)) => {
                let ours = local.agreed.priority;
                Cause::Failback.reason(me, &format!("{to} has priority {theirs}, {me} has {ours}"))
            }
            (Motive::Return, _, None) => Reason::to_elastic_ips(to),
            _ => self.why_not_serving(),
        }
    }

    /// Explains why the local member is not serving clients.
    pub(crate) fn why_not_serving(&self) -> Reason {
        let (me, local) = (self.me(), &self.local);
        let reported = if local.address_problem.is_none() { self.members.local.health() } else { None };
        match (&local.ineligible, reported.unwrap_or(local.health), &local.address_problem) {
            (Some(why), _, _) => Reason::ineligible(me, why),
            (None, Health::Unhealthy(why), _) => Cause::Health.reason(me, why),
            (None, _, Some(why)) => Cause::Ineligible.reason(me, why),
            (None, Health::Unknown(why) | Health::Absent(why), None) => Cause::Health.reason(me, why),
            (None, Health::Healthy | Health::NotChecked, None) => {
                Cause::Unserved.reason(me, "the VIP is not on its interface")
            }
        }
    }

    /// The reason that the ledger stores when a route table or an Elastic IP leaves `from`.
    pub(super) fn why_resource_leaves(
        &self,
        standings: &Standings,
        resources: &Resources,
        resource: &Resource,
        from: &Name,
        motive: Motive,
    ) -> String {
        let state = resources.states.get(resource);
        let order = match resource {
            Resource::ElasticIp(_) => resources.order.clone(),
            Resource::Table(_) => None,
        };
        let words = match motive {
            Motive::Failure => standings.why_not_serving(self, from),
            Motive::Departure if standings.get(from).is_some_and(|record| record.departure.is_none()) => {
                order
            }
            Motive::Departure => standings.why_not_serving(self, from),
            Motive::Refusal if state.is_some_and(|state| state.is_undeliverable) => {
                Some(format!("{from} cannot receive every Elastic IP"))
            }
            Motive::Refusal => Some(format!("EC2 refuses {from} as the target")),
            Motive::Notice => {
                let notice = self.members.get(from).and_then(|member| member.notice());
                notice.map(|notice| Cause::Notice.words(from, &notice.to_string()))
            }
            Motive::Loss => self.lost_part(resource).map(|(part, former)| {
                Cause::Return.words(from, &format!("{part}, which the clients had on {former}"))
            }),
            Motive::Return => {
                let change = state.and_then(|state| state.change.clone());
                Some(change.or(order).unwrap_or_else(|| why_resource_returns(resources, resource, from)))
            }
        };
        words.unwrap_or_else(|| format!("{from} seems not to serve"))
    }
}

fn why_resource_returns(resources: &Resources, resource: &Resource, from: &Name) -> String {
    let zone = resources.zones.iter().find(|zone| zone.resources.contains(resource));
    if zone.is_some_and(|zone| !zone.locals.contains(from)) {
        format!("{from} has stood in for another member")
    } else {
        format!("{from} has more than its share")
    }
}
