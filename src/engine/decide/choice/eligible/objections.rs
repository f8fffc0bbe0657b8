//! Lists what speaks against a member as the next leader, and which of those objections each kind of handover tolerates.
//! Whether the clients would be better off on that member is left to `place/choose.rs`.

use crate::decide::choice::PlacementFacts;
use crate::decide::choice::evidence::members::{MemberState, RouteTableAccess};
use crate::decide::choice::evidence::service::ServiceGrade;
use crate::decide::{RaftView, RequestRefusal};
use vipd_model::{DiskProblem, Health, Name};

/// The maximum number of log entries by which a handover target may lag. Some lag is normal, because reports are up to
/// a second old and a move writes a handful of entries.
pub(crate) const MAX_LOG_LAG: u64 = 64;

/// What the target of a handover is needed for. [`PlacementFacts::tolerates`] says what follows from that.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HandoverPurpose {
    /// It is to change the routes and to serve the clients.
    ServingOwner,
    /// Like `ServingOwner`, but an operator has named the member.
    NamedByOperator,
    /// It gets a turn. That is worth trying even if it seems unable to change a route, because EC2 may reject a member's
    /// reads and still accept its changes.
    Turn,
    /// It gets a turn only to call EC2 for other members, so it need not serve.
    Ec2Caller,
    /// It is the previous owner. It needs no access to EC2, because the routes already point at it.
    PreviousOwner,
    /// It only has to be allowed to own the VIP, because the leader is not.
    AnyEligible,
    /// It only has to lead, even if it must not own the VIP.
    Voter,
}

/// Returns the number of log entries by which a member lags, or `None` if the lag is within `MAX_LOG_LAG`.
pub(crate) fn excessive_lag(raft: &RaftView, applied: u64) -> Option<u64> {
    let lag = raft.last_index.saturating_sub(applied);
    (lag > MAX_LOG_LAG).then_some(lag)
}

impl PlacementFacts<'_> {
    /// Returns the reason why `filter` excludes the member `name`, if any.
    pub(crate) fn refusal(&self, name: &Name, filter: &HandoverPurpose) -> Option<RequestRefusal> {
        match self.members.get(name) {
            Some(member) => self.refusal_of(member, filter),
            None => Some(RequestRefusal::UnknownMember(name.clone())),
        }
    }

    pub(crate) fn refusal_of(
        &self,
        member: &MemberState<'_>,
        filter: &HandoverPurpose,
    ) -> Option<RequestRefusal> {
        if *filter == HandoverPurpose::Voter {
            return why_no_leader(member).or_else(|| self.transient_objections(member).next());
        }
        self.objections(member).into_iter().find(|objection| !self.tolerates(*filter, member, objection))
    }

    /// Returns the reasons against making `member` the next owner, starting with the most serious.
    pub(crate) fn objections(&self, member: &MemberState<'_>) -> Vec<RequestRefusal> {
        let name = || member.name().clone();
        if let Some(refusal) =
            member.is_me.then(|| RequestRefusal::AlreadyOwner(name())).or_else(|| why_no_owner(member))
        {
            return vec![refusal];
        }
        let cut_off = member.ec2_problem().map(|why| RequestRefusal::Ec2Unreachable(name(), why.to_owned()));
        let denied =
            member.denials().next().map(|(_, why)| RequestRefusal::PermissionDenied(name(), why.to_owned()));
        [why_unhealthy(member), cut_off, denied]
            .into_iter()
            .flatten()
            .chain(self.transient_objections(member))
            .collect()
    }

    /// Returns the most serious reason against `member` as the assignee of a route table or an Elastic IP. An assignee need not
    /// be elected, and makes no calls.
    pub(crate) fn why_no_assignee(&self, member: &MemberState<'_>) -> Option<RequestRefusal> {
        why_no_owner(member).or_else(|| why_unhealthy(member))
    }

    /// The transient objections: the member's log lags, or the member is in quarantine.
    fn transient_objections(&self, member: &MemberState<'_>) -> impl Iterator<Item = RequestRefusal> {
        let name = || member.name().clone();
        let lagging =
            excessive_lag(self.raft, member.applied()).map(|lag| RequestRefusal::Lagging(name(), lag));
        // A quarantined member has just started and cannot become the leader yet (FENCING.md, hole 2). Transferring the
        // leadership to it would waste a Raft term.
        let quarantined = member.is_quarantined().then(|| RequestRefusal::Quarantined(name()));
        lagging.into_iter().chain(quarantined)
    }

    /// Whether `filter` accepts `member` in spite of this objection.
    fn tolerates(
        &self,
        filter: HandoverPurpose,
        member: &MemberState<'_>,
        objection: &RequestRefusal,
    ) -> bool {
        use HandoverPurpose::{AnyEligible, Ec2Caller, NamedByOperator, PreviousOwner, ServingOwner, Turn};
        // Clients that get nothing lose nothing. The member's calls may work although its reads fail, and forwarding may
        // reach it without any call.
        let needs_no_access = !matches!(filter, ServingOwner | NamedByOperator) || self.serves_nobody();
        match (objection, filter) {
            (RequestRefusal::Unhealthy(..), AnyEligible | Ec2Caller) => true,
            (RequestRefusal::Unhealthy(..), ServingOwner | NamedByOperator | Turn) => {
                member.grade() == ServiceGrade::Partial
            }
            (RequestRefusal::Unhealthy(..), PreviousOwner) => {
                member.grade() == ServiceGrade::Partial && self.local_grade() >= ServiceGrade::Partial
            }
            (RequestRefusal::Ec2Unreachable(..), _) => needs_no_access,
            // A permission that only this member lacks is a drawback, which the operator can override.
            (RequestRefusal::PermissionDenied(..), NamedByOperator) => true,
            (RequestRefusal::PermissionDenied(..), _) => {
                needs_no_access || member.access != RouteTableAccess::NoTable
            }
            (RequestRefusal::Quarantined(_), AnyEligible | PreviousOwner) => true,
            _ => false,
        }
    }

    /// Returns true if `other` lacks permission for a resource that the local member may change.
    pub(crate) fn lacks_our_permission(&self, other: &MemberState<'_>) -> bool {
        self.further_denial(other).is_some()
    }

    /// Returns EC2's reason for denying `other` a resource that the local member may change.
    pub(crate) fn further_denial<'m>(&self, other: &'m MemberState<'_>) -> Option<&'m str> {
        other.denials().find(|(resource, _)| !self.members.local.is_denied(resource)).map(|(_, why)| why)
    }

    /// Returns true if the member `name` can own the VIP, either now or once its quarantine expires.
    pub(crate) fn can_own_soon(&self, name: &Name) -> bool {
        self.refusal(name, &HandoverPurpose::PreviousOwner).is_none()
    }

    /// Returns true if another member will soon be able to take over, and is only waiting to leave quarantine or to
    /// catch up on the log.
    pub(crate) fn expects_candidate(&self) -> bool {
        self.members.others.iter().any(|member| {
            let objections = self.objections(member);
            !objections.is_empty() && objections.iter().all(is_transient)
        })
    }
}

fn is_transient(objection: &RequestRefusal) -> bool {
    matches!(objection, RequestRefusal::Quarantined(_) | RequestRefusal::Lagging(..))
}

fn why_unhealthy(member: &MemberState<'_>) -> Option<RequestRefusal> {
    let Health::Unhealthy(why) = member.health()? else { return None };
    Some(RequestRefusal::Unhealthy(member.name().clone(), why.clone()))
}

/// Returns why `member` may not own the VIP at all.
fn why_no_owner(member: &MemberState<'_>) -> Option<RequestRefusal> {
    let name = || member.name().clone();
    if member.membership.witness {
        return Some(RequestRefusal::Witness(name()));
    }
    if member.is_drained {
        return Some(RequestRefusal::Drained(name()));
    }
    why_no_leader(member).or_else(|| match member.ineligibility() {
        Some(why) => Some(RequestRefusal::Ineligible(name(), why.to_owned())),
        None => (member.is_stopping() || member.is_restarting()).then(|| RequestRefusal::Stopping(name())),
    })
}

/// Returns why `member` could not win an election.
fn why_no_leader(member: &MemberState<'_>) -> Option<RequestRefusal> {
    let name = || member.name().clone();
    if !member.is_voter {
        Some(RequestRefusal::NotVoter(name()))
    } else if !member.is_reporting() {
        Some(RequestRefusal::Unreachable(name()))
    } else if let Some(problem @ DiskProblem::Stalled(_)) = member.disk_problem() {
        Some(RequestRefusal::Disk(name(), problem))
    } else {
        (!member.is_me && !member.is_acknowledging).then(|| RequestRefusal::NotAcknowledging(name()))
    }
}
