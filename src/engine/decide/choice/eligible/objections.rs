//! Lists what speaks against a member as the next leader, and which of those objections each kind of handover tolerates.
//! Whether the clients would be better off on that member is left to `place/choose.rs`.

use crate::decide::choice::Facts;
use crate::decide::choice::evidence::members::{Access, MemberState};
use crate::decide::choice::evidence::service::Service;
use crate::decide::{RaftView, Refusal};
use vipd_model::{DiskProblem, Health, Name};

/// The maximum number of log entries by which a handover target may lag. Some lag is normal, because reports are up to
/// a second old and a move writes a handful of entries.
pub(crate) const LAG_ALLOWED: u64 = 64;

/// What the target of a handover is needed for. [`Facts::tolerates`] says what follows from that.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TargetFilter {
    /// It is to change the routes and to serve the clients.
    Assignee,
    /// Like `Assignee`, but an operator has named the member.
    Named,
    /// It gets a turn. That is worth trying even if it seems unable to change a route, because EC2 may reject a member's
    /// reads and still accept its changes.
    Turn,
    /// It gets a turn only to call EC2 for other members, so it need not serve.
    Caller,
    /// It is the previous owner. It needs no access to EC2, because the routes already point at it.
    Owner,
    /// It only has to be allowed to own the VIP, because the leader is not.
    Any,
    /// It only has to lead, even if it must not own the VIP.
    Voter,
}

/// Returns the number of log entries by which a member lags, or `None` if the lag is within `LAG_ALLOWED`.
pub(crate) fn too_far_behind(raft: &RaftView, applied: u64) -> Option<u64> {
    let lag = raft.last_index.saturating_sub(applied);
    (lag > LAG_ALLOWED).then_some(lag)
}

impl Facts<'_> {
    /// Returns the reason why `filter` excludes the member `name`, if any.
    pub(crate) fn refusal(&self, name: &Name, filter: &TargetFilter) -> Option<Refusal> {
        match self.members.get(name) {
            Some(member) => self.refusal_of(member, filter),
            None => Some(Refusal::Unknown(name.clone())),
        }
    }

    pub(crate) fn refusal_of(&self, member: &MemberState<'_>, filter: &TargetFilter) -> Option<Refusal> {
        if *filter == TargetFilter::Voter {
            return why_no_leader(member).or_else(|| self.unready(member).next());
        }
        self.objections(member).into_iter().find(|objection| !self.tolerates(*filter, member, objection))
    }

    /// Returns the reasons against making `member` the next owner, starting with the most serious.
    pub(crate) fn objections(&self, member: &MemberState<'_>) -> Vec<Refusal> {
        let name = || member.name().clone();
        if let Some(refusal) = member.is_me.then(|| Refusal::Itself(name())).or_else(|| why_no_owner(member))
        {
            return vec![refusal];
        }
        let cut_off = member.ec2_problem().map(|why| Refusal::CutOff(name(), why.to_owned()));
        let denied = member.denials().next().map(|(_, why)| Refusal::Denied(name(), why.to_owned()));
        [why_unhealthy(member), cut_off, denied].into_iter().flatten().chain(self.unready(member)).collect()
    }

    /// Returns the most serious reason against `member` as the assignee of a route table or an Elastic IP. An assignee need not
    /// be elected, and makes no calls.
    pub(crate) fn why_no_assignee(&self, member: &MemberState<'_>) -> Option<Refusal> {
        why_no_owner(member).or_else(|| why_unhealthy(member))
    }

    /// The transient objections: the member's log lags, or the member is in quarantine.
    fn unready(&self, member: &MemberState<'_>) -> impl Iterator<Item = Refusal> {
        let name = || member.name().clone();
        let lagging = too_far_behind(self.raft, member.applied()).map(|lag| Refusal::Lagging(name(), lag));
        // A quarantined member has just started and cannot become the leader yet (FENCING.md, hole 2). Transferring the
        // leadership to it would waste a Raft term.
        let quarantined = member.is_quarantined().then(|| Refusal::Quarantined(name()));
        lagging.into_iter().chain(quarantined)
    }

    /// Whether `filter` accepts `member` in spite of this objection.
    fn tolerates(&self, filter: TargetFilter, member: &MemberState<'_>, objection: &Refusal) -> bool {
        use TargetFilter::{Any, Assignee, Caller, Named, Owner, Turn};
        // Clients that get nothing lose nothing. The member's calls may work although its reads fail, and forwarding may
        // reach it without any call.
        let needs_no_access = !matches!(filter, Assignee | Named) || self.serves_nobody();
        match (objection, filter) {
            (Refusal::Unhealthy(..), Any | Caller) => true,
            (Refusal::Unhealthy(..), Assignee | Named | Turn) => member.service() == Service::Partial,
            (Refusal::Unhealthy(..), Owner) => {
                member.service() == Service::Partial && self.service() >= Service::Partial
            }
            (Refusal::CutOff(..), _) => needs_no_access,
            // A permission that only this member lacks is a drawback, which the operator can override.
            (Refusal::Denied(..), Named) => true,
            (Refusal::Denied(..), _) => needs_no_access || member.access != Access::NoTable,
            (Refusal::Quarantined(_), Any | Owner) => true,
            _ => false,
        }
    }

    /// Returns true if `other` lacks permission for a resource that the local member may change.
    pub(crate) fn is_denied_more(&self, other: &MemberState<'_>) -> bool {
        self.further_denial(other).is_some()
    }

    /// Returns EC2's reason for denying `other` a resource that the local member may change.
    pub(crate) fn further_denial<'m>(&self, other: &'m MemberState<'_>) -> Option<&'m str> {
        other.denials().find(|(resource, _)| !self.members.local.is_denied(resource)).map(|(_, why)| why)
    }

    /// Returns true if the member `name` can own the VIP, either now or once its quarantine expires.
    pub(crate) fn can_own_soon(&self, name: &Name) -> bool {
        self.refusal(name, &TargetFilter::Owner).is_none()
    }

    /// Returns true if another member will soon be able to take over, and is only waiting to leave quarantine or to
    /// catch up on the log.
    pub(crate) fn expects_candidate(&self) -> bool {
        self.members.others.iter().any(|member| {
            let objections = self.objections(member);
            let is_brief = |one: &Refusal| matches!(one, Refusal::Quarantined(_) | Refusal::Lagging(..));
            !objections.is_empty() && objections.iter().all(is_brief)
        })
    }
}

fn why_unhealthy(member: &MemberState<'_>) -> Option<Refusal> {
    let Health::Unhealthy(why) = member.health()? else { return None };
    Some(Refusal::Unhealthy(member.name().clone(), why.clone()))
}

/// Returns why `member` may not own the VIP at all.
fn why_no_owner(member: &MemberState<'_>) -> Option<Refusal> {
    let name = || member.name().clone();
    if member.agreed.witness {
        return Some(Refusal::Witness(name()));
    }
    if member.is_drained {
        return Some(Refusal::Drained(name()));
    }
    why_no_leader(member).or_else(|| match member.ineligibility() {
        Some(why) => Some(Refusal::Ineligible(name(), why.to_owned())),
        None => (member.is_stopping() || member.is_restarting()).then(|| Refusal::Stopping(name())),
    })
}

/// Returns why `member` could not win an election.
fn why_no_leader(member: &MemberState<'_>) -> Option<Refusal> {
    let name = || member.name().clone();
    if !member.is_voter {
        Some(Refusal::NotVoter(name()))
    } else if !member.is_reporting() {
        Some(Refusal::Unreachable(name()))
    } else if let Some(problem @ DiskProblem::Stalled(_)) = member.disk() {
        Some(Refusal::Disk(name(), problem))
    } else {
        (!member.is_me && !member.acknowledges).then(|| Refusal::Deaf(name()))
    }
}
