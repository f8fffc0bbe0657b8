//! Chooses the next owner by filtering out unsuitable members and ranking the rest.
//!
//! The same ranking applies when an owner hands over, when a leader declines to claim the VIP, and when followers
//! campaign after their leader has died. With different rankings, two members could campaign at the same time and split
//! the votes.

use std::cmp::Reverse;

use crate::decide::choice::Facts;
use crate::decide::choice::evidence::drawbacks::Difference;
use crate::decide::choice::evidence::members::{Access, MemberState, Merit};
use crate::decide::choice::evidence::service::Service;
use crate::decide::{Peer, RaftView, Refusal};
use vipd_model::{DiskProblem, Health, Name, NoticeUrgency};

/// The maximum number of log entries by which a handover target may lag. Some lag is normal, because reports are up to
/// a second old and a move writes a handful of entries.
pub const LAG_ALLOWED: u64 = 64;

/// Selects which members are acceptable as the target of a handover.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TargetFilter {
    /// Members that can change a route, and would serve the clients no worse than the local one.
    Fit,
    /// Members that can change a route and might serve clients, even if worse than the local one.
    Forced,
    /// The member that an operator named, if it passes `Fit` or `Forced`.
    Named { name: Name, is_forced: bool },
    /// Fit members to which the local one gives way.
    Better,
    /// Members that could serve clients, even if they seem unable to change a route. They are worth trying, because EC2
    /// may reject a member's reads but still accept its route changes.
    Turn,
    /// Like `Turn`, but includes unhealthy members. With zonal routing, the owner may be needed only to call EC2, and
    /// not to serve clients.
    Caller,
    /// The previous owner. It qualifies even without access to EC2, because the routes already point at it.
    Owner(Name),
    /// Every member that may own the VIP, unhealthy ones too.
    Any,
    /// Every member that can lead, even if it must not own the VIP.
    Voter,
}

/// A member's rank as a candidate for owner. Fields are compared in order, and lower is better.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct OwnerRank<'a> {
    merit: Merit,
    is_too_old: bool,
    outlook: NoticeUrgency,
    /// A disk problem makes the member a worse candidate, because it can delay the member's election. Disk problems are
    /// not part of `merit`, because they do not affect clients.
    has_sick_disk: bool,
    is_quarantined: bool,
    priority: Reverse<u32>,
    applied: Reverse<u64>,
    name: &'a Name,
}

/// Returns the number of log entries by which `peer` lags, or `None` if the lag is within `LAG_ALLOWED`.
pub fn too_far_behind(raft: &RaftView, peer: &Peer) -> Option<u64> {
    let lag = raft.last_index.saturating_sub(peer.applied);
    (lag > LAG_ALLOWED).then_some(lag)
}

/// Methods that choose the next owner.
impl Facts<'_> {
    /// Returns the best-ranked member that passes `filter`. The member with the Elastic IPs comes before others that serve
    /// equally well, because the addresses would have to follow the VIP to any other member.
    pub fn best(&self, filter: &TargetFilter) -> Option<Name> {
        self.best_by(filter, |member| Some((self.merit(member), !self.has_elastic_ips(member.name()))))
    }

    /// Sorts the members as targets for the owner's clients, best first. Unlike [`MemberState::merit`], this depends on the
    /// probes, on which the followers need not agree.
    pub fn merit(&self, member: &MemberState<'_>) -> (Merit, Difference) {
        let owner = self.ledger.owner().and_then(|owner| self.members.get(owner));
        let difference = self.members.difference(member, owner.unwrap_or(&self.members.local));
        let (is_useless, service, access) = member.merit();
        ((is_useless, difference.lowers(service), access), difference)
    }

    /// What the local member's clients would get from `member`.
    pub fn prospect(&self, member: &MemberState<'_>) -> Service {
        if self.service().is_up() {
            self.members.difference(member, &self.members.local).lowers(member.service())
        } else {
            member.service()
        }
    }

    /// Returns the best-ranked member that passes both `filter` and the predicate `wanted`.
    pub fn best_where(
        &self,
        filter: &TargetFilter,
        wanted: impl Fn(&MemberState<'_>) -> bool,
    ) -> Option<Name> {
        self.best_by(filter, |member| wanted(member).then_some(()))
    }

    /// Among the members that pass `filter`, returns the member with the smallest sort key. `place` computes the key,
    /// or returns `None` to skip a member. `OwnerRank` breaks ties.
    pub fn best_by<P: Ord>(
        &self,
        filter: &TargetFilter,
        place: impl Fn(&MemberState<'_>) -> Option<P>,
    ) -> Option<Name> {
        let targets = self.members.others.iter().filter(|member| self.is_target(member, filter));
        let placed = targets.filter_map(|member| Some((place(member)?, rank(member))));
        placed.min().map(|(_, rank)| rank.name.clone())
    }

    /// Whether a handover with this `filter` may go to `member`.
    pub fn is_target(&self, member: &MemberState<'_>, filter: &TargetFilter) -> bool {
        let is_meant = match filter {
            TargetFilter::Named { name, .. } | TargetFilter::Owner(name) => member.name() == name,
            TargetFilter::Better => self.service().gives_way_to(self.prospect(member)),
            TargetFilter::Fit
            | TargetFilter::Forced
            | TargetFilter::Turn
            | TargetFilter::Caller
            | TargetFilter::Any
            | TargetFilter::Voter => true,
        };
        is_meant && self.refusal_of(member, filter).is_none()
    }

    /// Returns how many other followers should campaign before this member after the leader has died.
    pub fn place_among_followers(&self) -> usize {
        let (me, dead_leader) = (&self.members.local, self.raft.leader_name());
        let is_better = |other: &&MemberState<'_>| {
            // If `other` has not reported yet, compare only priority and name. Both are part of the Raft membership, so
            // all followers agree on the order. Reports can be missing if the leader dies before the followers have
            // exchanged any.
            if other.report.is_none()
                && matches!(self.objections(other).first(), Some(Refusal::Unreachable(_)))
            {
                return (Reverse(other.agreed.priority), other.name())
                    < (Reverse(me.agreed.priority), me.name());
            }
            self.will_campaign(other) && election_rank(other) < election_rank(me)
        };
        self.members.others.iter().filter(|other| Some(other.name()) != dead_leader).filter(is_better).count()
    }

    /// Returns true if `member` is expected to campaign. A member that cannot reach EC2 or lacks a permission still
    /// campaigns, though with a worse rank, because the group needs a leader even if EC2 rejects all members. A member
    /// whose log lags also campaigns, in the usual order, because it is unaware of the lag. So does one that is too old.
    fn will_campaign(&self, member: &MemberState<'_>) -> bool {
        self.objections(member).iter().all(|objection| match objection {
            Refusal::CutOff(..) | Refusal::Denied(..) | Refusal::Lagging(..) | Refusal::TooOld(..) => true,
            Refusal::Worse(..) => true,
            Refusal::Unhealthy(..) => member.service() == Service::Partial,
            _ => false,
        })
    }
}

fn rank<'a>(member: &MemberState<'a>) -> OwnerRank<'a> {
    let applied = member.last_report().map_or(0, |report| report.applied);
    OwnerRank {
        applied: Reverse(applied),
        is_too_old: member.is_too_old(),
        is_quarantined: member.is_quarantined(),
        ..election_rank(member)
    }
}

/// Returns the rank that determines the order in which followers campaign. This rank ignores the applied log index.
/// Otherwise each follower would rank itself first, because its own index is current while the others' reports are up
/// to a second old.
fn election_rank<'a>(member: &MemberState<'a>) -> OwnerRank<'a> {
    OwnerRank {
        merit: member.merit(),
        is_too_old: false,
        outlook: member.outlook(),
        has_sick_disk: member.disk().is_some(),
        is_quarantined: false,
        priority: Reverse(member.agreed.priority),
        applied: Reverse(0),
        name: member.name(),
    }
}

/// Methods that determine why a member cannot become the owner.
impl Facts<'_> {
    /// Returns the reason why `filter` excludes the member `name`, if any.
    pub fn refusal(&self, name: &Name, filter: &TargetFilter) -> Option<Refusal> {
        match self.members.get(name) {
            Some(member) => self.refusal_of(member, filter),
            None => Some(Refusal::Unknown(name.clone())),
        }
    }

    fn refusal_of(&self, member: &MemberState<'_>, filter: &TargetFilter) -> Option<Refusal> {
        if *filter == TargetFilter::Voter {
            return match possible_leader(member) {
                Ok(report) => self.unready(member.name(), report).next(),
                Err(refusal) => Some(refusal),
            };
        }
        self.objections(member).into_iter().find(|objection| !self.tolerates(filter, member, objection))
    }

    /// Returns the reasons against making `member` the next owner, starting with the most serious.
    fn objections(&self, member: &MemberState<'_>) -> Vec<Refusal> {
        let (name, report) = match possible_owner(member) {
            Ok(report) => (member.name(), report),
            Err(refusal) => return vec![refusal],
        };
        let unhealthy = match &report.health {
            Health::Unhealthy(why) => Some(Refusal::Unhealthy(name.clone(), why.clone())),
            Health::Healthy | Health::NotChecked | Health::Unknown(_) | Health::Absent(_) => self
                .members
                .why_worse(member, &self.members.local)
                .map(|why| Refusal::Worse(name.clone(), why)),
        };
        let cut_off = report.cut_off.as_ref().map(|why| Refusal::CutOff(name.clone(), why.clone()));
        let denied = report.denied.values().next().map(|why| Refusal::Denied(name.clone(), why.clone()));
        let too_old = report.too_old.map(|release| Refusal::TooOld(name.clone(), release));
        [too_old, unhealthy, cut_off, denied]
            .into_iter()
            .flatten()
            .chain(self.unready(name, report))
            .collect()
    }

    /// The transient objections: the member's log lags, or the member is in quarantine.
    fn unready(&self, name: &Name, report: &Peer) -> impl Iterator<Item = Refusal> {
        let lagging = too_far_behind(self.raft, report).map(|lag| Refusal::Lagging(name.clone(), lag));
        // A quarantined member has just started and cannot become the leader yet (FENCING.md, hole 2). Transferring the
        // leadership to it would waste a Raft term.
        let quarantined = report.quarantined.then(|| Refusal::Quarantined(name.clone()));
        lagging.into_iter().chain(quarantined)
    }

    /// Whether `filter` accepts `member` in spite of this objection.
    fn tolerates(&self, filter: &TargetFilter, member: &MemberState<'_>, objection: &Refusal) -> bool {
        use TargetFilter::{Any, Better, Caller, Fit, Forced, Named, Owner, Turn};
        let is_forced = matches!(filter, Forced | Named { is_forced: true, .. });
        let needs_no_access = match filter {
            // Its calls may work although its reads fail, and forwarding may reach it without any call.
            Better => self.serves_nobody(),
            _ => matches!(filter, Any | Owner(_) | Turn | Caller),
        };
        match objection {
            Refusal::Unhealthy(..) => {
                // Accept a member that serves only some clients if we are doing no better ourselves. A turn and a forced
                // move accept it regardless of our own state.
                let is_enough = *filter == Turn || is_forced || self.service() >= Service::Partial;
                matches!(filter, Any | Caller) || (member.service() == Service::Partial && is_enough)
            }
            // An escape and a turn compare the grades themselves.
            Refusal::Worse(..) => !matches!(filter, Fit | Named { is_forced: false, .. }),
            Refusal::CutOff(..) => needs_no_access,
            // An operator may choose a member that lacks permission for some tables, provided that we lack permission
            // for those tables too.
            Refusal::Denied(..) if matches!(filter, Named { .. }) => !self.is_denied_more(member),
            Refusal::Denied(..)
                if *filter == Fit && self.service().is_up() && self.is_denied_more(member) =>
            {
                false
            }
            Refusal::Denied(..) => needs_no_access || member.access != Access::NoTable,
            // Such a member is the last resort: a move to it resets the open connections, but an outage is worse.
            Refusal::TooOld(..) => needs_no_access || self.service() >= Service::Partial,
            Refusal::Quarantined(_) => matches!(filter, Any | Owner(_)),
            _ => false,
        }
    }

    /// Returns true if `other` lacks permission for a table that the local member may change.
    pub fn is_denied_more(&self, other: &MemberState<'_>) -> bool {
        other.denied().any(|table| !self.members.local.is_denied(table))
    }

    /// Returns true if the member `name` can own the VIP, either now or once its quarantine expires.
    pub fn can_own_soon(&self, name: &Name) -> bool {
        self.refusal(name, &TargetFilter::Owner(name.clone())).is_none()
    }

    /// Returns true if another member will soon be able to take over, and is only waiting to leave quarantine or to
    /// catch up on the log.
    pub fn expects_candidate(&self) -> bool {
        self.members.others.iter().any(|member| {
            let objections = self.objections(member);
            let is_brief = |one: &Refusal| matches!(one, Refusal::Quarantined(_) | Refusal::Lagging(..));
            !objections.is_empty() && objections.iter().all(is_brief)
        })
    }

    /// Explains why no other member can take over, with one reason per member.
    pub fn why_nobody(&self) -> String {
        let reason = |member| self.objections(member).first().map(ToString::to_string);
        let reasons: Vec<String> = self.members.others.iter().filter_map(reason).collect();
        if reasons.is_empty() { "the group has one member".to_owned() } else { reasons.join("; ") }
    }
}

/// Returns the report of `member`, or a `Refusal` if the member may not own the VIP at all.
fn possible_owner<'a>(member: &'a MemberState<'_>) -> Result<&'a Peer, Refusal> {
    let name = || member.name().clone();
    if member.is_me {
        return Err(Refusal::Itself(name()));
    }
    if member.agreed.witness {
        return Err(Refusal::Witness(name()));
    }
    if member.is_drained {
        return Err(Refusal::Drained(name()));
    }
    let report = possible_leader(member)?;
    match &report.ineligible {
        Some(why) => Err(Refusal::Ineligible(name(), why.clone())),
        None if report.is_stopping => Err(Refusal::Stopping(name())),
        None => Ok(report),
    }
}

/// Returns the report of `member`, or a `Refusal` if the member could not win an election.
fn possible_leader<'a>(member: &'a MemberState<'_>) -> Result<&'a Peer, Refusal> {
    let name = || member.name().clone();
    if !member.is_voter {
        return Err(Refusal::NotVoter(name()));
    }
    let report = member.current_report().ok_or_else(|| Refusal::Unreachable(name()))?;
    if let Some(problem @ DiskProblem::Stalled(_)) = report.disk {
        return Err(Refusal::Disk(name(), problem));
    }
    if !member.acknowledges {
        return Err(Refusal::Deaf(name()));
    }
    Ok(report)
}
