//! Puts the results of [`choose`](super::choose::choose) into words, for a refused command, `status` and the journal.

use super::assignees::ExplainedObstacle;
use super::choose::{
    MoveDecision, MoveMotive, MoveObstacle, MoveVetoReason, OfferObjection, StayReason, TargetOffer, choose,
};
use super::owner::OwnerObservations;
use super::possible_assignee::PossibleAssignee;
use crate::decide::RequestRefusal;
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::eligible::objections::HandoverPurpose;
use crate::decide::choice::evidence::drawbacks::describe_absent_haproxy;
use crate::decide::choice::evidence::members::MemberState;
use crate::decide::choice::evidence::standing::MemberStandings;
use vipd_model::{Health, Name, RouteResource};

pub(crate) const PAUSED_REASON: &str = "the cluster is paused";

/// Clients that stay on a member although they have a motive to leave it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StayingClients {
    pub member: Name,
    /// Their route tables or Elastic IPs. Empty for the VIP itself.
    pub resources: Vec<RouteResource>,
    /// Why they would like to leave.
    pub motive: String,
    /// One short phrase for each other member. `status` shows that member's own problem in a line of its own.
    pub why: String,
    /// True if `status` reports the cause anyway, as it does for a pause and for a table that is served from another zone.
    pub is_reported_elsewhere: bool,
}

/// What holds clients on a member that fails. `target` would take them otherwise.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MoveBlocker {
    Pause { target: Name },
    Drain { target: Name },
    DrainAndPause { target: Name },
    NoTarget,
}

impl PlacementFacts<'_> {
    /// Reads from `decision` which order of an operator could hold the clients. The decision has to be made as if the cluster
    /// were not paused, because a resume helps only if the clients have somewhere to go. `is_barred` is true for a member that
    /// would not get the clients even without its drain.
    pub(super) fn blocker_in(
        &self,
        decision: &MoveDecision<'_>,
        is_barred: impl Fn(&Name) -> bool,
    ) -> Option<MoveBlocker> {
        match decision {
            MoveDecision::Move { to, motive: MoveMotive::Failure, .. }
            | MoveDecision::Wait { to, motive: MoveMotive::Failure, .. } => {
                let could_serve = self.members.could_serve(self.members.get(to.name)?);
                could_serve.then(|| MoveBlocker::Pause { target: to.name.clone() })
            }
            MoveDecision::Stay(StayReason::NoTarget {
                motive: MoveMotive::Failure | MoveMotive::Departure,
                objections,
            }) => {
                let mut rejected = objections.iter().filter_map(|(offer, _)| self.members.get(offer.name));
                let drained = rejected.find(|member| {
                    member.is_drained && self.members.could_serve(member) && !is_barred(member.name())
                });
                Some(drained.map_or(MoveBlocker::NoTarget, |member| MoveBlocker::Drain {
                    target: member.name().clone(),
                }))
            }
            MoveDecision::Move { .. } | MoveDecision::Wait { .. } | MoveDecision::Stay(_) => None,
        }
    }

    /// Like [`Self::blocker_in`], for the clients that go where the VIP goes.
    pub(crate) fn vip_blocker(&self) -> Option<MoveBlocker> {
        self.blocker_in(
            &self.choose_owner(&self.local_source(), &self.offers(&HandoverPurpose::ServingOwner)),
            |_| false,
        )
    }

    /// Explains why the owner keeps the VIP, if the VIP has a motive to move.
    pub(crate) fn staying_vip_clients(&self, state: &OwnerObservations<'_>) -> Option<StayingClients> {
        let decision = self.decide_as_owner(state);
        let MoveDecision::Stay(stay) = &decision else { return None };
        Some(StayingClients {
            member: self.me().clone(),
            resources: Vec::new(),
            motive: self.vip_motive(&decision)?,
            why: why_clients_stay(stay, |offer, objection| {
                self.explain_for_vip(offer, objection, &HandoverPurpose::ServingOwner).without_quote()
            })?,
            is_reported_elsewhere: decision.is_paused(),
        })
    }

    /// Explains why a route table on `assignee` has not returned to `home`, the member in the table's zone.
    pub(crate) fn why_no_return(&self, standings: &MemberStandings, assignee: &Name, home: &Name) -> String {
        if let Some(why) = standings.why_not_serving(self, home) {
            return why;
        }
        if self.is_paused() {
            return PAUSED_REASON.to_owned();
        }
        let possible = |name| Some(self.possible_assignee(name, standings.get(name)?));
        let assignee = possible(assignee);
        let home_assignee = possible(home);
        let Some(offer) = home_assignee.as_ref().and_then(|home| home.return_offer_to(assignee.as_ref()))
        else {
            return format!("{home} does not serve yet");
        };
        match choose(&PossibleAssignee::source(assignee.as_ref()), &[offer], |_| ()) {
            MoveDecision::Move { .. } => format!("{home} serves, but has not been given the table"),
            MoveDecision::Wait { remaining, .. } => {
                format!("it returns to {home} in {} s", remaining.as_secs())
            }
            MoveDecision::Stay(stay) => self.why_no_substitute(&stay, standings),
        }
    }

    /// Explains why no other member can take the VIP, with one reason for each.
    pub(super) fn why_no_successor(&self, stay: &StayReason<'_>, filter: &HandoverPurpose) -> String {
        join_objections(stay, "; ", |offer, objection| {
            self.explain_for_vip(offer, objection, filter).to_string()
        })
    }

    /// Explains why no other member can take a route table or an Elastic IP, with one reason for each.
    pub(super) fn why_no_substitute(&self, stay: &StayReason<'_>, standings: &MemberStandings) -> String {
        join_objections(stay, "; ", |offer, objection| {
            if objection == OfferObjection::Obstacle
                && let Some(problem) = standings.why_not_serving(self, offer.name)
            {
                return problem;
            }
            self.explain_for_resource(offer, objection, None).to_string()
        })
    }

    pub(super) fn explain_for_vip(
        &self,
        offer: &TargetOffer<'_>,
        objection: OfferObjection,
        filter: &HandoverPurpose,
    ) -> RequestRefusal {
        self.explain(offer, objection, |member| {
            self.refusal_of(member, filter).or_else(|| self.objections(member).into_iter().next())
        })
    }

    pub(super) fn explain_for_resource(
        &self,
        offer: &TargetOffer<'_>,
        objection: OfferObjection,
        hindrance: ExplainedObstacle,
    ) -> RequestRefusal {
        let hindered =
            hindrance.map(|(_, words)| RequestRefusal::CannotTakeClients(offer.name.clone(), words));
        self.explain(offer, objection, |member| match offer.obstacle {
            MoveObstacle::RefusedByEc2 => hindered.clone(),
            _ => self.why_no_assignee(member).or(hindered.clone()),
        })
    }

    /// `obstacle` explains an obstacle, which depends on what is to move.
    fn explain(
        &self,
        offer: &TargetOffer<'_>,
        objection: OfferObjection,
        obstacle: impl Fn(&MemberState<'_>) -> Option<RequestRefusal>,
    ) -> RequestRefusal {
        let name = offer.name.clone();
        let Some(member) = self.members.get(&name) else { return RequestRefusal::UnknownMember(name) };
        match (objection, member.health()) {
            (OfferObjection::Obstacle, _) => obstacle(member).unwrap_or(RequestRefusal::CannotTakeClients(
                name,
                "it is not ready for those clients, or they cannot reach it",
            )),
            (OfferObjection::Grade, Some(Health::Unhealthy(why))) => {
                RequestRefusal::Unhealthy(name, why.clone())
            }
            (OfferObjection::Grade, Some(Health::Absent(why))) => {
                RequestRefusal::WouldServeWorse(name, describe_absent_haproxy(why))
            }
            (OfferObjection::Grade, Some(Health::Unknown(why))) => {
                RequestRefusal::HealthUnknown(name, why.clone())
            }
            (OfferObjection::MissingPermission, _) => RequestRefusal::PermissionDenied(
                name,
                self.further_denial(member).unwrap_or_default().to_owned(),
            ),
            (OfferObjection::Grade | OfferObjection::Drawback, _) => {
                RequestRefusal::WouldServeWorse(name, self.members.describe(offer.drawback, member))
            }
            (OfferObjection::HostNotice, _) => {
                RequestRefusal::CannotTakeClients(name, "AWS is going to take its host down")
            }
        }
    }
}

/// Explains why a route table or an Elastic IP stays on its assignee, if it has a motive to move.
pub(super) fn why_resource_stays(
    decision: &MoveDecision<'_>,
    explain: impl Fn(&TargetOffer<'_>, OfferObjection) -> String,
) -> Option<String> {
    match decision {
        MoveDecision::Move { .. } => None,
        MoveDecision::Wait { to, motive: MoveMotive::Return, .. } => {
            Some(format!("{} has to stay healthy first (policy.min_hold_s)", to.name))
        }
        MoveDecision::Wait { to, .. } => {
            Some(format!("{} has failed, and has to stay healthy first (policy.min_hold_s)", to.name))
        }
        MoveDecision::Stay(stay) => why_clients_stay(stay, explain),
    }
}

/// Returns `None` if the clients have no motive to leave.
fn why_clients_stay(
    stay: &StayReason<'_>,
    explain: impl Fn(&TargetOffer<'_>, OfferObjection) -> String,
) -> Option<String> {
    let why = match stay {
        StayReason::NoMotive => return None,
        StayReason::Kept { keep_reason: MoveVetoReason::Paused, .. } => PAUSED_REASON,
        StayReason::Kept { keep_reason: MoveVetoReason::FailureInDoubt, .. } => {
            "vipd is not yet sure that this member has failed, and that no other has"
        }
        StayReason::Kept { keep_reason: MoveVetoReason::ElasticIpStillServed, .. } => {
            "HAProxy there may still serve, and a move would reset every connection"
        }
        StayReason::Kept { keep_reason: MoveVetoReason::MovingRoutesForOthers, .. } => {
            "the owner first finishes moving the routes of other members"
        }
        StayReason::NoTarget { motive: MoveMotive::ServiceLoss | MoveMotive::Return, .. } => {
            return Some(format!("the return waits, because {}", join_objections(stay, ", and ", explain)));
        }
        StayReason::NoTarget { .. } => return Some(join_objections(stay, "; ", explain)),
    };
    Some(why.to_owned())
}

fn join_objections(
    stay: &StayReason<'_>,
    separator: &str,
    explain: impl Fn(&TargetOffer<'_>, OfferObjection) -> String,
) -> String {
    let reasons: Vec<String> =
        stay.objections().iter().map(|(offer, objection)| explain(offer, *objection)).collect();
    if reasons.is_empty() { "the cluster has one member".to_owned() } else { reasons.join(separator) }
}
