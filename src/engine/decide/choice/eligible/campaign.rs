//! The order in which followers campaign after their leader has died. Two followers that disagree on the order would split
//! the votes, so it uses only what all of them know alike. It therefore ignores the probes and the applied log index. The
//! winner may pass the leadership on (`place/elected.rs`).

use std::cmp::Reverse;

use crate::decide::RequestRefusal;
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::evidence::members::{MemberState, RouteTableAccess};
use crate::decide::choice::evidence::service::ServiceGrade;
use vipd_model::{HostNoticeUrgency, Name};

/// Fields are compared in order, and the lowest rank campaigns first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CampaignRank<'a> {
    cannot_get_clients: bool,
    service: ServiceGrade,
    access: RouteTableAccess,
    notice: HostNoticeUrgency,
    has_sick_disk: bool,
    priority: Reverse<u32>,
    name: &'a Name,
}

fn rank<'a>(member: &MemberState<'a>) -> CampaignRank<'a> {
    CampaignRank {
        cannot_get_clients: member.access == RouteTableAccess::NoTable
            || member.grade() == ServiceGrade::Down,
        service: member.grade(),
        access: member.access,
        notice: member.notice_urgency(),
        has_sick_disk: member.disk_problem().is_some(),
        priority: Reverse(member.membership.priority),
        name: member.name(),
    }
}

impl PlacementFacts<'_> {
    /// Returns how many other followers should campaign before this member after the leader has died.
    pub(crate) fn campaign_position(&self) -> usize {
        let dead_leader = self.raft.leader_name();
        self.members
            .others
            .iter()
            .filter(|other| Some(other.name()) != dead_leader)
            .filter(|other| self.campaigns_before_us(other))
            .count()
    }

    fn campaigns_before_us(&self, other: &MemberState<'_>) -> bool {
        let me = &self.members.local;
        // If `other` has not reported yet, compare only priority and name. Both are part of the Raft membership, so
        // all followers agree on the order. Reports can be missing if the leader dies before the followers have
        // exchanged any.
        if !other.has_reported()
            && matches!(self.objections(other).first(), Some(RequestRefusal::Unreachable(_)))
        {
            return (Reverse(other.membership.priority), other.name())
                < (Reverse(me.membership.priority), me.name());
        }
        self.will_campaign(other) && rank(other) < rank(me)
    }

    /// Returns true if `member` is expected to campaign. A member that cannot reach EC2 or lacks a permission still
    /// campaigns, though with a worse rank, because the cluster needs a leader even if EC2 rejects all members. A member
    /// whose log lags also campaigns, in the usual order, because it is unaware of the lag.
    fn will_campaign(&self, member: &MemberState<'_>) -> bool {
        self.objections(member).iter().all(|objection| match objection {
            RequestRefusal::Ec2Unreachable(..)
            | RequestRefusal::PermissionDenied(..)
            | RequestRefusal::Lagging(..) => true,
            RequestRefusal::Unhealthy(..) => member.grade() == ServiceGrade::Partial,
            _ => false,
        })
    }
}
