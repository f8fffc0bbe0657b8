//! Answers a drain, a transfer or a stop: where would the clients go if their member left now? A request does not wait for
//! a member that has just failed.

use std::time::Duration;

use super::choose::{MoveDecision, OfferObjection, StayReason, TargetOffer, choose};
use super::owner::Successor;
use super::passed_over::PickedOwner;
use super::possible_assignee::PossibleAssignee;
use crate::decide::RequestRefusal;
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::eligible::objections::HandoverPurpose;
use crate::decide::choice::evidence::members::DepartureKind;
use crate::decide::choice::evidence::standing::MemberStandings;
use vipd_model::Name;

impl PlacementFacts<'_> {
    /// Returns the member that gets the VIP from the local one. That is `named`, or else the best member.
    pub(crate) fn requested_successor(
        &self,
        named: Option<&Name>,
        departure: DepartureKind,
    ) -> Result<Successor, RequestRefusal> {
        if let Some(name) = named {
            let PickedOwner { name, passed_over } =
                self.pick_outright(name, |other| format!("{} was not named by the operator", other.name()));
            let named = Successor { name, filter: HandoverPurpose::NamedByOperator, departure, passed_over };
            return self.check_successor(&named).map(|()| named);
        }
        let filter = HandoverPurpose::ServingOwner;
        let mut offers = self.offers(&filter);
        // A requested move takes the Elastic IPs along. So their member comes first even if its vipd has just restarted.
        for offer in offers.iter_mut().filter(|offer| self.has_elastic_ips(offer.name)) {
            offer.hold_left = Duration::ZERO;
        }
        let decision = self.give_up_vip(departure, &offers);
        match self.pick_among_all(&decision, &filter) {
            Ok(PickedOwner { name, passed_over }) => Ok(Successor { name, filter, departure, passed_over }),
            Err(stay) => Err(refusal_without_target(stay, self.why_no_successor(stay, &filter))),
        }
    }

    pub(crate) fn check_successor(
        &self,
        Successor { name, filter, departure, .. }: &Successor,
    ) -> Result<(), RequestRefusal> {
        let member = self.members.get(name).ok_or_else(|| RequestRefusal::UnknownMember(name.clone()))?;
        let decision = self.give_up_vip(*departure, &[self.offer(member, filter)]);
        let objection = decision.target().err().and_then(|stay| stay.objections().first());
        objection.map_or(Ok(()), |(offer, objection)| Err(self.explain_for_vip(offer, *objection, filter)))
    }

    pub(super) fn give_up_vip<'s>(
        &self,
        departure: DepartureKind,
        offers: &[TargetOffer<'s>],
    ) -> MoveDecision<'s> {
        self.choose_owner(&self.local_source().with_departure(departure), offers)
    }

    /// Checks that the route tables and Elastic IPs of `name` have somewhere to go.
    pub(crate) fn check_substitutes(
        &self,
        standings: &MemberStandings,
        name: &Name,
        departure: DepartureKind,
    ) -> Result<(), RequestRefusal> {
        let assignees: Vec<_> =
            standings.iter().map(|(name, record)| PossibleAssignee::of(name, record)).collect();
        let assignee = assignees.iter().find(|assignee| assignee.name == *name);
        let others = assignees.iter().filter(|other| other.name != *name);
        let offers: Vec<_> = others.map(|other| other.offer_to(assignee)).collect();
        let decision = choose(&PossibleAssignee::source(assignee).with_departure(departure), &offers, |_| ());
        decision
            .target()
            .map(drop)
            .map_err(|stay| refusal_without_target(stay, self.why_no_substitute(stay, standings)))
    }
}

/// A forced move overcomes every objection except an obstacle.
fn refusal_without_target(stay: &StayReason<'_>, why: String) -> RequestRefusal {
    let force_would_help =
        stay.objections().iter().any(|(_, objection)| *objection != OfferObjection::Obstacle);
    if force_would_help { RequestRefusal::NoFitMember(why) } else { RequestRefusal::NoEligibleMember(why) }
}
