//! Chooses the next owner: the objections to each member, and the ranking of those that may own the VIP.
//!
//! An owner that hands over, a leader that does not claim, and the followers that campaign after their leader's death
//! all use this one ranking. If the rankings differed, two members could campaign at the same time and split the votes.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::capability::{Access, Capability, Doubts, Grade, Service};
use super::{Engine, Peer, Refusal};
use crate::model::{DiskProblem, Health, Member, Name};
use crate::mutant::{self, Mutant};

/// How many log entries a target may lag. Reports are up to a second old, and a move writes a handful of entries.
pub(super) const LAG_ALLOWED: u64 = 64;

/// The members to which a handover may go.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum TargetFilter {
    /// Members that would serve clients and can change a route.
    Fit,
    /// The member that an operator named, if it is fit.
    Named(Name),
    /// Fit members that are proven to be better than the local one.
    Better(Doubts),
    /// Members that would serve clients, even if they seem unable to change a route. EC2 may refuse a member's reads
    /// and still accept its route changes.
    Turn,
    /// The previous owner. The routes lead to it already, so it need not be able to change them.
    Owner(Name),
    /// Every member that may own the VIP, unhealthy ones too.
    Any,
    /// Every member that can lead, even if it must not own the VIP.
    Voter,
}

/// The ranking of members, compared field by field. The smallest is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Rank<'a> {
    grade: Grade,
    /// A sick disk lowers the rank, because it delays the member's election. It is not part of `grade`, because clients
    /// are not affected.
    has_sick_disk: bool,
    is_quarantined: bool,
    priority: Reverse<u32>,
    applied: Reverse<u64>,
    name: &'a Name,
}

/// The choice.
impl Engine {
    /// The best member for `filter`.
    pub(super) fn best(&self, filter: &TargetFilter) -> Option<Name> {
        self.best_where(filter, |_| true)
    }

    /// The best member for `filter` that is not one of `left_out`.
    pub(super) fn best_except(&self, filter: &TargetFilter, left_out: &BTreeSet<&Name>) -> Option<Name> {
        self.best_where(filter, |name| !left_out.contains(name))
    }

    /// The best member for `filter` that is `wanted`.
    pub(super) fn best_where(&self, filter: &TargetFilter, wanted: impl Fn(&Name) -> bool) -> Option<Name> {
        self.best_by(filter, |name| wanted(name).then_some(()))
    }

    /// The member that passes `filter` and has the smallest sort key, which `place` computes. The ranking breaks ties.
    /// A member is skipped if `place` returns `None`.
    pub(super) fn best_by<P: Ord>(
        &self,
        filter: &TargetFilter,
        place: impl Fn(&Name) -> Option<P>,
    ) -> Option<Name> {
        let members = self.raft.members().map(|(_, member)| member);
        let targets = members.filter(|member| self.is_target(&member.name, filter));
        let placed = targets.filter_map(|member| Some((place(&member.name)?, self.rank(member))));
        placed.min().map(|(_, rank)| rank.name.clone())
    }

    /// Whether a handover with this `filter` may go to `name`.
    pub(super) fn is_target(&self, name: &Name, filter: &TargetFilter) -> bool {
        let is_meant = match filter {
            TargetFilter::Named(named) | TargetFilter::Owner(named) => name == named,
            TargetFilter::Better(doubts) => self.advantage_of(name, *doubts).is_some(),
            TargetFilter::Fit | TargetFilter::Turn | TargetFilter::Any | TargetFilter::Voter => true,
        };
        is_meant && self.refusal(name, filter).is_none()
    }

    fn rank<'a>(&self, member: &'a Member) -> Rank<'a> {
        let applied = self.peers.get(&member.name).map_or(0, |p| p.applied);
        let is_quarantined = self.is_quarantined(&member.name);
        Rank { applied: Reverse(applied), is_quarantined, ..self.election_rank(member) }
    }

    /// The ranking by which followers campaign. It leaves out how much of the log each one has applied. A member's own
    /// log index is current, but the others' are up to a second old, so each member would rank itself first.
    pub(super) fn election_rank<'a>(&self, member: &'a Member) -> Rank<'a> {
        let mut capability = Capability { has_routes: false, ..self.capability(&member.name) };
        if member.name == self.settings.me && mutant::on(Mutant::OneRanking) {
            capability.access = Access::AllTables;
        }
        Rank {
            grade: capability.grade(),
            has_sick_disk: self.has_sick_disk(&member.name),
            is_quarantined: false,
            priority: Reverse(member.priority),
            applied: Reverse(0),
            name: &member.name,
        }
    }

    pub(super) fn has_sick_disk(&self, name: &Name) -> bool {
        if *name == self.settings.me {
            return self.disk.problem().is_some();
        }
        self.peers.get(name).is_some_and(|peer| peer.disk.is_some())
    }

    pub(super) fn is_quarantined(&self, name: &Name) -> bool {
        self.peers.get(name).is_some_and(|p| p.quarantined)
    }

    /// By how many log entries `peer` lags, if that is too much.
    pub(super) fn too_far_behind(&self, peer: &Peer) -> Option<u64> {
        let lag = self.raft.last_index.saturating_sub(peer.applied);
        (lag > LAG_ALLOWED).then_some(lag)
    }
}

/// The objections.
impl Engine {
    /// Why `filter` excludes `name`; `None` if it does not.
    pub(super) fn refusal(&self, name: &Name, filter: &TargetFilter) -> Option<Refusal> {
        if *filter == TargetFilter::Voter {
            return match self.possible_leader(name) {
                Ok(peer) => self.unready(name, peer).next(),
                Err(refusal) => Some(refusal),
            };
        }
        self.objections(name).into_iter().find(|objection| !self.tolerates(filter, objection))
    }

    /// The objections to `name` as the next owner, the most serious first.
    pub(super) fn objections(&self, name: &Name) -> Vec<Refusal> {
        let peer = match self.possible_owner(name) {
            Ok(peer) => peer,
            Err(refusal) => return vec![refusal],
        };
        let unhealthy = match &peer.health {
            Health::Unhealthy(why) => Some(Refusal::Unhealthy(name.clone(), why.clone())),
            Health::Healthy | Health::NotChecked | Health::Unknown(_) | Health::Absent(_) => None,
        };
        let cut_off = peer.cut_off.as_ref().map(|why| Refusal::CutOff(name.clone(), why.clone()));
        let denied = peer.denied.values().next().map(|why| Refusal::Denied(name.clone(), why.clone()));
        [unhealthy, cut_off, denied].into_iter().flatten().chain(self.unready(name, peer)).collect()
    }

    /// The objections that end by themselves in a moment.
    fn unready(&self, name: &Name, peer: &Peer) -> impl Iterator<Item = Refusal> {
        let lagging = self.too_far_behind(peer).map(|lag| Refusal::Lagging(name.clone(), lag));
        // A member in quarantine has just started, and accepts no leadership yet (FENCING.md, hole 2). A transfer to it
        // would waste a term.
        let quarantined = peer.quarantined.then(|| Refusal::Quarantined(name.clone()));
        lagging.into_iter().chain(quarantined)
    }

    /// The report of `name` if it may own the VIP at all; otherwise why it must not.
    fn possible_owner(&self, name: &Name) -> Result<&Peer, Refusal> {
        let member = self.raft.member(name).ok_or_else(|| Refusal::Unknown(name.clone()))?;
        if *name == self.settings.me {
            return Err(Refusal::Itself(name.clone()));
        }
        if member.witness {
            return Err(Refusal::Witness(name.clone()));
        }
        if self.ledger.drained.contains(name) {
            return Err(Refusal::Drained(name.clone()));
        }
        let peer = self.possible_leader(name)?;
        match &peer.ineligible {
            Some(why) => Err(Refusal::Ineligible(name.clone(), why.clone())),
            None => Ok(peer),
        }
    }

    /// The report of `name` if it could win an election; otherwise why it could not.
    fn possible_leader(&self, name: &Name) -> Result<&Peer, Refusal> {
        if !self.raft.is_voter(name) {
            return Err(Refusal::NotVoter(name.clone()));
        }
        let peer = self.peers.get(name).filter(|peer| peer.reachable);
        let peer = peer.ok_or_else(|| Refusal::Unreachable(name.clone()))?;
        if let Some(problem @ DiskProblem::Stalled(_)) = peer.disk {
            return Err(Refusal::Disk(name.clone(), problem));
        }
        if !self.acknowledges(name) {
            return Err(Refusal::Deaf(name.clone()));
        }
        Ok(peer)
    }

    /// Whether `filter` accepts a member in spite of this objection.
    fn tolerates(&self, filter: &TargetFilter, objection: &Refusal) -> bool {
        use TargetFilter::{Any, Better, Named, Owner, Turn};
        let needs_no_access = |name| match filter {
            Better(_) => self.can_replace_without_ec2(name),
            _ => matches!(filter, Any | Owner(_) | Turn),
        };
        match objection {
            Refusal::Unhealthy(name, _) => {
                // A member that serves only some VIPs is acceptable if we do no better, or if the filter is `Turn`.
                let serves_some = self.capability(name).service == Service::SomeVips;
                let is_enough = *filter == Turn || self.own_capability().outcome() >= Service::SomeVips;
                *filter == Any || (serves_some && is_enough)
            }
            Refusal::CutOff(name, _) => needs_no_access(name),
            // An operator may name a member with denied tables, provided that EC2 denies us all of those tables too.
            Refusal::Denied(name, _) if matches!(filter, Named(_)) => !self.is_denied_more(name),
            Refusal::Denied(..) if mutant::on(Mutant::DeniedIsRank) => matches!(filter, Any | Owner(_)),
            Refusal::Denied(name, _) => {
                needs_no_access(name) || self.capability(name).access != Access::NoTable
            }
            Refusal::Quarantined(_) => matches!(filter, Any | Owner(_)),
            _ => false,
        }
    }

    /// Why `name` could not take over at once from an owner that has stopped serving; `None` if it could.
    pub fn unfit(&self, name: &Name) -> Option<String> {
        let serves_some = self.capability(name).service == Service::SomeVips;
        let counts = |objection: &Refusal| match objection {
            Refusal::Unhealthy(..) => !serves_some,
            _ => !self.tolerates(&TargetFilter::Fit, objection),
        };
        self.objections(name).into_iter().find(counts).map(|why| why.to_string())
    }

    /// The other members that report to this one, are healthy, and may own the VIP.
    pub fn healthy_peers(&self) -> impl Iterator<Item = &Name> {
        let is_healthy = |(name, peer): &(&Name, &Peer)| {
            let is_able = self.peer_capability(peer).outcome() == Service::AllVips;
            let can_vote = !matches!(peer.disk, Some(DiskProblem::Stalled(_)));
            is_able && can_vote && peer.reachable && !self.ledger.drained.contains(*name)
        };
        self.peers.iter().filter(is_healthy).map(|(name, _)| name)
    }

    /// Whether `name` can own now or in a moment.
    pub(super) fn can_own_soon(&self, name: &Name) -> bool {
        self.refusal(name, &TargetFilter::Owner(name.clone())).is_none()
    }

    /// Whether a member will be a target in a moment: it has just started, or still reads the log.
    pub fn expects_candidate(&self) -> bool {
        self.raft.members().any(|(_, member)| {
            let objections = self.objections(&member.name);
            let is_brief = |one: &Refusal| matches!(one, Refusal::Quarantined(_) | Refusal::Lagging(..));
            !objections.is_empty() && objections.iter().all(is_brief)
        })
    }

    /// Why no other member is a target, one reason for each.
    pub(super) fn why_nobody(&self) -> String {
        let others = self.raft.members().filter(|(_, m)| m.name != self.settings.me);
        let reasons: Vec<String> =
            others.filter_map(|(_, m)| self.objections(&m.name).first().map(ToString::to_string)).collect();
        if reasons.is_empty() { "the group has one member".to_owned() } else { reasons.join("; ") }
    }
}
