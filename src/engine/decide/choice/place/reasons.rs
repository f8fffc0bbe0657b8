//! Puts the results of [`choose`](super::choose::choose) into words, for a refused command, `status` and the journal.

use super::assignees::Hindrance;
use super::choose::{Decision, Keep, Motive, Objection, Obstacle, Offer, Stay, choose};
use super::owner::OwnerState;
use super::possible_assignee::PossibleAssignee;
use crate::decide::Refusal;
use crate::decide::choice::Facts;
use crate::decide::choice::eligible::objections::TargetFilter;
use crate::decide::choice::evidence::drawbacks::without_haproxy;
use crate::decide::choice::evidence::members::MemberState;
use crate::decide::choice::evidence::standing::Standings;
use vipd_model::{Health, Name, Resource};

pub(crate) const PAUSED: &str = "the cluster is paused";

/// Clients that stay on a member although they have a motive to leave it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Staying {
    pub on: Name,
    /// Their route tables or Elastic IPs. Empty for the VIP itself.
    pub resources: Vec<Resource>,
    /// Why they would like to leave.
    pub motive: String,
    /// One short phrase for each other member. `status` shows that member's own problem in a line of its own.
    pub why: String,
    /// True if `status` reports the cause anyway, as it does for a pause and for a table that is served from another zone.
    pub has_own_problem: bool,
}

/// What holds clients on a member that fails. `target` would take them otherwise.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Hold {
    Pause { target: Name },
    Drain { target: Name },
    DrainAndPause { target: Name },
    NoTarget,
}

impl Facts<'_> {
    /// Reads from `decision` which order of an operator could hold the clients. The decision has to be made as if the cluster
    /// were not paused, because a resume helps only if the clients have somewhere to go. `is_barred` is true for a member that
    /// would not get the clients even without its drain.
    pub(super) fn hold_in(&self, decision: &Decision<'_>, is_barred: impl Fn(&Name) -> bool) -> Option<Hold> {
        match decision {
            Decision::Move { to, motive: Motive::Failure, .. }
            | Decision::Wait { to, motive: Motive::Failure, .. } => {
                let could_serve = self.members.could_serve(self.members.get(to.name)?);
                could_serve.then(|| Hold::Pause { target: to.name.clone() })
            }
            Decision::Stay(Stay::NoTarget { motive: Motive::Failure | Motive::Departure, objections }) => {
                let mut rejected = objections.iter().filter_map(|(offer, _)| self.members.get(offer.name));
                let drained = rejected.find(|member| {
                    member.is_drained && self.members.could_serve(member) && !is_barred(member.name())
                });
                Some(drained.map_or(Hold::NoTarget, |member| Hold::Drain { target: member.name().clone() }))
            }
            Decision::Move { .. } | Decision::Wait { .. } | Decision::Stay(_) => None,
        }
    }

    /// Like [`Self::hold_in`], for the clients that go where the VIP goes.
    pub(crate) fn hold_of_vip(&self) -> Option<Hold> {
        self.hold_in(&self.choose_owner(&self.local_source(), &self.offers(&TargetFilter::Assignee)), |_| {
            false
        })
    }

    /// Explains why the owner keeps the VIP, if the VIP has a motive to move.
    pub(crate) fn staying_vip(&self, state: &OwnerState<'_>) -> Option<Staying> {
        let decision = self.decide_as_owner(state);
        let Decision::Stay(stay) = &decision else { return None };
        let explain = |offer: &Offer<'_>, objection| {
            self.explain_for_vip(offer, objection, &TargetFilter::Assignee).without_quote()
        };
        Some(Staying {
            on: self.me().clone(),
            resources: Vec::new(),
            motive: self.vip_motive(&decision)?,
            why: why_clients_stay(stay, explain)?,
            has_own_problem: decision.is_paused(),
        })
    }

    /// Explains why a route table on `assignee` has not returned to `home`, the member in the table's zone.
    pub(crate) fn why_no_return(&self, standings: &Standings, assignee: &Name, home: &Name) -> String {
        if let Some(why) = standings.why_not_serving(self, home) {
            return why;
        }
        if self.is_paused() {
            return PAUSED.to_owned();
        }
        let possible = |name| Some(self.possible_assignee(name, standings.get(name)?));
        let (assignee, home_assignee) = (possible(assignee), possible(home));
        let Some(offer) = home_assignee.as_ref().and_then(|home| home.return_offer_to(assignee.as_ref()))
        else {
            return format!("{home} does not serve yet");
        };
        match choose(&PossibleAssignee::source(assignee.as_ref()), &[offer], |_| ()) {
            Decision::Move { .. } => format!("{home} serves, but has not been given the table"),
            Decision::Wait { left, .. } => format!("it returns to {home} in {} s", left.as_secs()),
            Decision::Stay(stay) => self.why_no_substitute(&stay, standings),
        }
    }

    /// Explains why no other member can take the VIP, with one reason for each.
    pub(super) fn why_nobody(&self, stay: &Stay<'_>, filter: &TargetFilter) -> String {
        list(stay, "; ", |offer, objection| self.explain_for_vip(offer, objection, filter).to_string())
    }

    /// Explains why no other member can take a route table or an Elastic IP, with one reason for each.
    pub(super) fn why_no_substitute(&self, stay: &Stay<'_>, standings: &Standings) -> String {
        list(stay, "; ", |offer, objection| {
            if objection == Objection::Obstacle
                && let Some(problem) = standings.why_not_serving(self, offer.name)
            {
                return problem;
            }
            self.explain_for_resource(offer, objection, None).to_string()
        })
    }

    pub(super) fn explain_for_vip(
        &self,
        offer: &Offer<'_>,
        objection: Objection,
        filter: &TargetFilter,
    ) -> Refusal {
        self.explain(offer, objection, |member| {
            self.refusal_of(member, filter).or_else(|| self.objections(member).into_iter().next())
        })
    }

    pub(super) fn explain_for_resource(
        &self,
        offer: &Offer<'_>,
        objection: Objection,
        hindrance: Hindrance,
    ) -> Refusal {
        let hindered = hindrance.map(|(_, words)| Refusal::NoTarget(offer.name.clone(), words));
        self.explain(offer, objection, |member| match offer.obstacle {
            Obstacle::Refused => hindered.clone(),
            _ => self.why_no_assignee(member).or(hindered.clone()),
        })
    }

    /// `obstacle` explains an obstacle, which depends on what is to move.
    fn explain(
        &self,
        offer: &Offer<'_>,
        objection: Objection,
        obstacle: impl Fn(&MemberState<'_>) -> Option<Refusal>,
    ) -> Refusal {
        let name = offer.name.clone();
        let Some(member) = self.members.get(&name) else { return Refusal::Unknown(name) };
        match (objection, member.health()) {
            (Objection::Obstacle, _) => obstacle(member).unwrap_or(Refusal::NoTarget(
                name,
                "it is not ready for those clients, or they cannot reach it",
            )),
            (Objection::Service, Some(Health::Unhealthy(why))) => Refusal::Unhealthy(name, why.clone()),
            (Objection::Service, Some(Health::Absent(why))) => Refusal::Worse(name, without_haproxy(why)),
            (Objection::Service, Some(Health::Unknown(why))) => Refusal::HealthUnknown(name, why.clone()),
            (Objection::Denial, _) => {
                Refusal::Denied(name, self.further_denial(member).unwrap_or_default().to_owned())
            }
            (Objection::Service | Objection::Drawback, _) => {
                Refusal::Worse(name, self.members.describe(offer.drawback, member))
            }
            (Objection::Notice, _) => Refusal::NoTarget(name, "AWS is going to take its host down"),
        }
    }
}

/// Explains why a route table or an Elastic IP stays on its assignee, if it has a motive to move.
pub(super) fn why_resource_stays(
    decision: &Decision<'_>,
    explain: impl Fn(&Offer<'_>, Objection) -> String,
) -> Option<String> {
    match decision {
        Decision::Move { .. } => None,
        Decision::Wait { to, motive: Motive::Return, .. } => {
            Some(format!("{} has to stay healthy first (policy.min_hold_s)", to.name))
        }
        Decision::Wait { to, .. } => {
            Some(format!("{} has failed, and has to stay healthy first (policy.min_hold_s)", to.name))
        }
        Decision::Stay(stay) => why_clients_stay(stay, explain),
    }
}

/// Returns `None` if the clients have no motive to leave.
fn why_clients_stay(stay: &Stay<'_>, explain: impl Fn(&Offer<'_>, Objection) -> String) -> Option<String> {
    let why = match stay {
        Stay::NoMotive => return None,
        Stay::Kept { keep: Keep::Paused, .. } => PAUSED,
        Stay::Kept { keep: Keep::InDoubt, .. } => {
            "vipd is not yet sure that this member has failed, and that no other has"
        }
        Stay::Kept { keep: Keep::ElasticIp, .. } => {
            "HAProxy there may still serve, and a move would reset every connection"
        }
        Stay::Kept { keep: Keep::Calling, .. } => {
            "the owner first finishes moving the routes of other members"
        }
        Stay::NoTarget { motive: Motive::Loss | Motive::Return, .. } => {
            return Some(format!("the return waits, because {}", list(stay, ", and ", explain)));
        }
        Stay::NoTarget { .. } => return Some(list(stay, "; ", explain)),
    };
    Some(why.to_owned())
}

fn list(stay: &Stay<'_>, separator: &str, explain: impl Fn(&Offer<'_>, Objection) -> String) -> String {
    let reasons: Vec<String> =
        stay.objections().iter().map(|(offer, objection)| explain(offer, *objection)).collect();
    if reasons.is_empty() { "the cluster has one member".to_owned() } else { reasons.join(separator) }
}
