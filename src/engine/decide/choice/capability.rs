//! Describes how well a member can serve clients, and defines the rule for comparing two members.
//!
//! The rule: the VIP goes to another member only if that member has a strictly better [`Grade`]. If we have a problem
//! with EC2, we assume that the other member has it too, because EC2 and its policies usually fail for everybody at
//! once. We drop that assumption only if the other member has made a successful EC2 call since our problem began.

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

/// What a member can do for clients as the owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capability {
    pub coverage: Coverage,
    pub access: Access,
    /// True if clients' packets would reach the member without an EC2 call, either because routes already point at it
    /// or because another host forwards the packets.
    pub has_routes: bool,
}

/// The sort key of a [`Capability`]. Fields are compared in order, and lower is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Grade {
    outcome: Coverage,
    access: Access,
    /// Breaks ties between members that cannot change any route. Even if none of them can serve clients now, the
    /// healthiest should be the owner when EC2 becomes available again.
    coverage: Coverage,
}

impl Grade {
    pub const BEST: Self =
        Self { outcome: Coverage::Full, access: Access::AllTables, coverage: Coverage::Full };
}

impl Capability {
    /// Returns the coverage that clients would actually get if this member owned the VIP.
    pub fn outcome(self) -> Coverage {
        if self.access == Access::NoTable && !self.has_routes { Coverage::Nothing } else { self.coverage }
    }

    pub fn grade(self) -> Grade {
        Grade { outcome: self.outcome(), access: self.access, coverage: self.coverage }
    }
}

/// Marks which of the local member's problems are too uncertain to justify moving the VIP.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tolerated {
    /// Do not move the VIP just because our health is `Unknown` or `Absent`. We may still be serving clients.
    pub health: bool,
    /// Do not move the VIP just because EC2 has denied us permission to change a route table. The IAM policy may have
    /// been corrected since then.
    pub denial: bool,
}

/// The reason why another member would be a better owner than the local member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Advantage {
    Coverage,
    ReachesEc2,
    Permission,
}

impl Facts<'_> {
    /// Returns the advantage that `other` has over the local member, or `None` if no advantage is proven. This
    /// implements the rule in the module docs.
    pub(super) fn advantage_of(&self, other: &MemberState<'_>, tolerated: Tolerated) -> Option<Advantage> {
        let ours = self.own_capability();
        let proven = Capability {
            coverage: proven_coverage(other.coverage(), ours.coverage, tolerated),
            access: self.proven_access(other.last_report()?, tolerated).max(other.access),
            has_routes: self.can_replace_without_ec2(other),
        };
        if proven.grade() >= ours.grade() {
            None
        } else if proven.coverage < ours.coverage {
            Some(Advantage::Coverage)
        } else if self.local.ec2_lost_at.is_some() {
            Some(Advantage::ReachesEc2)
        } else {
            Some(Advantage::Permission)
        }
    }

    /// Returns true if `other` may take over without changing any route, relying on forwarded packets instead. We allow
    /// this only if the local member cannot serve any clients, because forwarding makes clients depend on two hosts.
    pub(super) fn can_replace_without_ec2(&self, other: &MemberState<'_>) -> bool {
        self.serves_nobody() && other.would_get_packets
    }

    /// Estimates which route tables `peer` can change. If we have a problem with EC2, we assume that `peer` has it too,
    /// unless `peer` has made a successful call since the problem began.
    fn proven_access(&self, peer: &Peer, tolerated: Tolerated) -> Access {
        if self.local.ec2_lost_at.is_some() && !self.has_reached_ec2_since_our_loss(peer) {
            return Access::NoTable;
        }
        if !tolerated.denial && self.local.permissions.are_granted_to(peer) {
            return Access::AllTables;
        }
        self.local.permitted
    }

    /// Returns true if we cannot reach EC2, but `peer` can: EC2 has responded to it since our problem began.
    pub(super) fn has_reached_ec2_since_our_loss(&self, peer: &Peer) -> bool {
        let is_newer = |lost| peer.reached > Some(lost + REPORT_DEADLINE);
        self.local.ec2_lost_at.is_some_and(is_newer) && peer.cut_off.is_none()
    }

    pub(super) fn own_capability(&self) -> Capability {
        Capability { has_routes: self.local.has_routes, ..self.members.local.capability() }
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

/// Returns the coverage to assume for the other member in a comparison. A member of unknown health counts as better
/// only if we serve no clients at all. While our own health is in doubt, no member's coverage counts as better than
/// ours.
fn proven_coverage(theirs: Coverage, ours: Coverage, tolerated: Tolerated) -> Coverage {
    let ours_is_in_doubt = tolerated.health && matches!(ours, Coverage::Unknown | Coverage::Absent);
    let theirs_is_in_doubt = theirs == Coverage::Unknown && ours != Coverage::Nothing;
    if ours_is_in_doubt || theirs_is_in_doubt { theirs.max(ours) } else { theirs }
}
