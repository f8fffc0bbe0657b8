//! The one grade of a member: what its clients get. The owner, a new leader, the assignment and `status` all compare
//! members by it.

use crate::decide::PeerReport;
use vipd_model::Health;

/// How well a member serves the clients whose packets reach it. Variants are ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ServiceGrade {
    /// HAProxy is healthy, or no check is configured.
    Healthy,
    /// The health checks are inconclusive. HAProxy is probably running.
    Unknown,
    /// The member serves only some clients. For example, the kernel refuses some of the VIPs, or a required backend
    /// is down on this member alone.
    Partial,
    /// HAProxy has never answered this vipd, so it probably does not run, or is frozen.
    Absent,
    /// HAProxy is unhealthy, the kernel refuses every VIP, or the member is not eligible.
    Down,
}

impl ServiceGrade {
    pub fn of(report: &PeerReport) -> Self {
        match Self::of_health(&report.health) {
            _ if report.ineligible.is_some() => ServiceGrade::Down,
            ServiceGrade::Down if report.serves_some => ServiceGrade::Partial,
            service => service,
        }
    }

    pub fn of_health(health: &Health) -> Self {
        match health {
            Health::Healthy | Health::NotChecked => ServiceGrade::Healthy,
            Health::Unknown(_) => ServiceGrade::Unknown,
            Health::Absent(_) => ServiceGrade::Absent,
            Health::Unhealthy(_) => ServiceGrade::Down,
        }
    }

    /// Returns true if at least some clients are probably served.
    pub fn is_up(self) -> bool {
        self < ServiceGrade::Absent
    }

    /// The worst grade at which clients that have this one probably lose nothing.
    pub fn worst_equivalent(self) -> Self {
        self.max(ServiceGrade::Unknown)
    }

    pub fn is_matched_by(self, other: Self) -> bool {
        other <= self.worst_equivalent()
    }
}
