//! Describes how well a member can serve clients, and defines the rule for comparing two members.
//!
//! The rule: the VIP goes to another member only if that one serves better. Access to EC2 is no reason to leave. It ranks
//! the targets, and a route that cannot be changed leads to a turn (`turns.rs`).

use super::Facts;
use super::members::MemberState;
use crate::decide::Peer;
use crate::decide::timing::REPORT_DEADLINE;
use vipd_model::Health;

/// How well a member serves the clients whose packets reach it. Variants are ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Coverage {
    /// HAProxy is healthy, or no check is configured.
    Full,
    /// The health checks are inconclusive. HAProxy is probably running.
    Unknown,
    /// The member serves only some clients. For example, the kernel refuses some of the VIPs, or its HAProxy has more
    /// proxies down than another member's.
    Partial,
    /// HAProxy has probably never started.
    Absent,
    /// HAProxy is unhealthy, the kernel refuses every VIP, or the member is not eligible.
    Nothing,
}

impl Coverage {
    pub fn of(report: &Peer) -> Self {
        match Self::of_health(&report.health) {
            _ if report.ineligible.is_some() => Coverage::Nothing,
            Coverage::Nothing if report.serves_some => Coverage::Partial,
            coverage => coverage,
        }
    }

    pub fn of_health(health: &Health) -> Self {
        match health {
            Health::Healthy | Health::NotChecked => Coverage::Full,
            Health::Unknown(_) => Coverage::Unknown,
            Health::Absent(_) => Coverage::Absent,
            Health::Unhealthy(_) => Coverage::Nothing,
        }
    }
}

/// Which route tables a member can change. Variants are ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Access {
    AllTables,
    /// The member lacks permission for some tables.
    SomeTables,
    /// The member has no permission for any table, or cannot reach EC2.
    NoTable,
}

impl Facts<'_> {
    /// Returns true if clients would get more from `other` than from the local member. With `is_doubt_tolerated`, health
    /// checks without a result are no reason.
    pub(super) fn is_better(&self, other: &MemberState<'_>, is_doubt_tolerated: bool) -> bool {
        let (ours, theirs) = (self.members.local.coverage(), other.coverage());
        let ours_is_in_doubt = is_doubt_tolerated && matches!(ours, Coverage::Unknown | Coverage::Absent);
        let theirs_is_in_doubt = theirs == Coverage::Unknown && ours != Coverage::Nothing;
        theirs < ours && !ours_is_in_doubt && !theirs_is_in_doubt
    }

    /// Returns true if `other` may take over without changing any route, relying on forwarded packets instead. We allow
    /// this only if the local member cannot serve any clients, because forwarding makes clients depend on two hosts.
    pub(super) fn can_replace_without_ec2(&self, other: &MemberState<'_>) -> bool {
        self.serves_nobody() && other.would_get_packets
    }

    /// Returns true if we cannot reach EC2, but `peer` can: EC2 has responded to it since our problem began.
    pub(super) fn has_reached_ec2_since_our_loss(&self, peer: &Peer) -> bool {
        let is_newer = |lost| peer.reached > Some(lost + REPORT_DEADLINE);
        self.local.ec2_lost_at.is_some_and(is_newer) && peer.cut_off.is_none()
    }

    /// Returns true if the local member could not serve any clients, even if all routes pointed at it.
    pub(super) fn serves_nobody(&self) -> bool {
        self.members.local.coverage() == Coverage::Nothing
    }

    /// Returns true if `other` lacks permission for a table that the local member may change.
    pub(super) fn is_denied_more(&self, other: &MemberState<'_>) -> bool {
        let mut denied = other.last_report().into_iter().flat_map(|report| report.denied.keys());
        denied.any(|table| !self.local.permissions.is_denied(table))
    }
}
