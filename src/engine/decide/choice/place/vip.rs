//! Describes the members to [`choose`] as places for the VIP. To get the VIP, a member has to become the owner.

use std::cmp::Reverse;

use super::choose::{CurrentClientHolder, MoveDecision, MoveObstacle, TargetOffer, choose};
use super::passed_over::{NAME_SORTS_LATER, PickedOwner, TieBreaker};
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::eligible::objections::HandoverPurpose;
use crate::decide::choice::evidence::drawbacks::TargetDrawback;
use crate::decide::choice::evidence::members::{DepartureKind, MemberState, RouteTableAccess};
use crate::decide::choice::evidence::service::ServiceGrade;
use vipd_model::Name;

/// Orders the members that would serve the clients equally well. Fields are compared in order, and lower is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct OwnerTieBreaker<'a> {
    /// The member is the owner, and has just handed over to the local member.
    is_giving_up: bool,
    access: RouteTableAccess,
    /// The Elastic IPs would have to follow the VIP to such a member, which resets their connections.
    lacks_elastic_ips: bool,
    /// A slow or full disk can delay the member's election.
    has_sick_disk: bool,
    is_quarantined: bool,
    priority: Reverse<u32>,
    applied: Reverse<u64>,
    name: &'a Name,
}

impl TieBreaker for Option<OwnerTieBreaker<'_>> {
    fn behind(&self, best: &Self) -> &'static str {
        let (Some(own), Some(best)) = (self, best) else { return NAME_SORTS_LATER };
        let differences = [
            (own.is_giving_up != best.is_giving_up, "it has just handed the VIP over"),
            (own.access != best.access, "it can change fewer routes"),
            (own.lacks_elastic_ips != best.lacks_elastic_ips, "the Elastic IPs would have to move to it"),
            (own.has_sick_disk != best.has_sick_disk, "its disk is slow or full"),
            (own.is_quarantined != best.is_quarantined, "its vipd has just started"),
            (own.priority != best.priority, "it has a lower priority"),
            (own.applied != best.applied, "its last report showed fewer log entries"),
        ];
        differences.into_iter().find(|(differs, _)| *differs).map_or(NAME_SORTS_LATER, |(_, words)| words)
    }
}

impl PlacementFacts<'_> {
    /// Calls [`choose`] for the VIP.
    pub(super) fn choose_owner<'s>(
        &self,
        source: &CurrentClientHolder,
        offers: &[TargetOffer<'s>],
    ) -> MoveDecision<'s> {
        choose(source, offers, |name| self.members.get(name).map(|member| self.tie_breaker(member)))
    }

    /// The local member, as the one that has the VIP. A drained member has to give the VIP up.
    pub(super) fn local_source(&self) -> CurrentClientHolder {
        CurrentClientHolder {
            departure: self.local.ineligible.as_ref().map(|_| DepartureKind::Planned),
            notice: self.members.local.notice_urgency(),
            ..CurrentClientHolder::with_grade(self.local_grade())
        }
    }

    /// The offers of all other members.
    pub(super) fn offers(&self, filter: &HandoverPurpose) -> Vec<TargetOffer<'_>> {
        self.members.others.iter().map(|member| self.offer(member, filter)).collect()
    }

    pub(super) fn offer<'s>(&self, member: &MemberState<'s>, filter: &HandoverPurpose) -> TargetOffer<'s> {
        let obstacle = if self.refusal_of(member, filter).is_some() {
            MoveObstacle::Barred
        } else if member.access == RouteTableAccess::NoTable || member.grade() == ServiceGrade::Down {
            MoveObstacle::LastResort
        } else {
            MoveObstacle::None
        };
        TargetOffer {
            name: member.name(),
            obstacle,
            grade: member.grade(),
            drawback: self.drawback_of(member),
            lacks_permission: self.lacks_our_permission(member),
            notice: member.notice_urgency(),
            hold_left: self.hold_left(member.name()),
            return_target: None,
            regain_wait: None,
        }
    }

    /// What the local member's clients would get from `member`.
    pub(crate) fn prospective_grade(&self, member: &MemberState<'_>) -> ServiceGrade {
        self.drawback_of(member).effective_grade(member.grade())
    }

    /// Compares `member` with the local one. If that can have no clients, compares it with the owner, which has had them.
    fn drawback_of(&self, member: &MemberState<'_>) -> TargetDrawback {
        let can_have_clients = self.local_grade().is_up() && self.local.ineligible.is_none();
        let owner = self.ledger.owner().and_then(|owner| self.members.get(owner));
        let source = match owner {
            Some(owner) if !can_have_clients => owner,
            _ => &self.members.local,
        };
        self.members.drawback(member, source)
    }

    fn tie_breaker<'s>(&self, member: &MemberState<'s>) -> OwnerTieBreaker<'s> {
        OwnerTieBreaker {
            is_giving_up: self.is_handover_target() && self.ledger.owner() == Some(member.name()),
            access: member.access,
            lacks_elastic_ips: !self.has_elastic_ips(member.name()),
            has_sick_disk: member.disk_problem().is_some(),
            is_quarantined: member.is_quarantined(),
            priority: Reverse(member.membership.priority),
            applied: Reverse(member.applied()),
            name: member.name(),
        }
    }

    /// Returns the best member that passes `filter` and has the lowest `key`, for a leader that has to pass the leadership on.
    /// For a member that is not wanted at all, `key` returns the words that follow its name in the journal.
    pub(crate) fn pick_best_by<K: TieBreaker>(
        &self,
        filter: &HandoverPurpose,
        key: impl Fn(&MemberState<'_>) -> Result<K, &'static str>,
    ) -> Option<PickedOwner> {
        let passing = self.members.others.iter().filter(|member| self.refusal_of(member, filter).is_none());
        let keyed: Vec<_> = passing.filter_map(|member| Some((key(member).ok()?, member))).collect();
        let lowest = keyed.iter().map(|(key, _)| key).min()?;
        let first = keyed.iter().filter(|(key, _)| key == lowest);
        let offers: Vec<_> = first.map(|(_, member)| self.offer(member, filter)).collect();
        let source =
            CurrentClientHolder::with_grade(ServiceGrade::Healthy).with_departure(DepartureKind::Forced);
        let decision = self.choose_owner(&source, &offers);
        self.pick(&decision, filter, |member| match key(member) {
            Ok(key) => format!("{} comes later, because {}", member.name(), key.behind(lowest)),
            Err(predicate) => format!("{} {predicate}", member.name()),
        })
        .ok()
    }
}
