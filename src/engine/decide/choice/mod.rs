//! Chooses the owner, and the member for each route table and Elastic IP.
//! Every decision here is a function of [`PlacementFacts`], which the engine collects (`decide/facts.rs`).
//!
//! | question | answered in |
//! |---|---|
//! | What is known about a member? | [`evidence`] |
//! | Who can be elected? | [`eligible`] |
//! | Where do clients go? | [`place`] |
//! | What does an owner do that cannot call EC2? | [`stuck`] |
//!
//! The *owner* is the leader with a claim. Only the owner changes routes in EC2. A route leads to the owner, unless the
//! ledger assigns the route to a specific member. `decide/lead/assigning.rs` collects the state of each resource, and
//! proposes the result to the ledger.

pub(super) mod eligible;
pub(super) mod evidence;
pub(super) mod place;
pub(super) mod stuck;

use self::evidence::losses::ServiceLosses;
use self::evidence::members::MemberStates;
use self::evidence::service::ServiceGrade;
use self::evidence::strikes::FailureStrikes;
use super::ec2::permissions::RoutePermissions;
use super::{MemberSettings, RaftView};
use crate::ledger::Ledger;
use vipd_model::{Health, IneligibilityReason, Name, Time};

/// All inputs to the decisions in this module.
pub(crate) struct PlacementFacts<'a> {
    pub now: Time,
    pub settings: &'a MemberSettings,
    pub raft: &'a RaftView,
    pub ledger: &'a Ledger,
    pub members: MemberStates<'a>,
    pub strikes: &'a FailureStrikes,
    pub losses: &'a ServiceLosses,
    pub local: LocalFacts<'a>,
}

/// Facts about the local member that are not in its report.
pub(crate) struct LocalFacts<'a> {
    /// Why the local member must not own the VIP. Unlike `PeerReport::ineligible`, this includes a drain.
    pub ineligible: Option<IneligibilityReason>,
    /// The result of the health checks, ignoring any other problem that the member has.
    pub health: &'a Health,
    /// True if a local health check has only just failed, and it is too early to tell whether it fails on the other
    /// members too.
    pub may_share_failure: bool,
    /// The error, if the local kernel refuses to add a VIP to the interface.
    pub address_problem: Option<String>,
    /// When the local member lost access to EC2, if another member is known to have kept it.
    pub ec2_lost_alone_at: Option<Time>,
    /// Whether the latest attempt to read the routes got no response.
    pub do_reads_fail: bool,
    pub permissions: &'a RoutePermissions,
}

impl PlacementFacts<'_> {
    fn me(&self) -> &Name {
        &self.settings.me
    }

    fn is_owner(&self) -> bool {
        self.ledger.owner() == Some(self.me())
    }

    /// What clients get from the local member.
    fn local_grade(&self) -> ServiceGrade {
        self.members.local.grade()
    }

    /// Returns true if the local member could not serve any clients, even if all routes pointed at it.
    fn serves_nobody(&self) -> bool {
        self.local_grade() == ServiceGrade::Down
    }

    /// Returns true if the cluster uses single routing and `name` serves an Elastic IP.
    fn has_elastic_ips(&self, name: &Name) -> bool {
        !self.ledger.assignment.is_zonal && self.ledger.assignment.has_member(name)
    }

    /// Returns true if an operator has paused automatic moves of the VIP.
    pub(super) fn is_paused(&self) -> bool {
        self.ledger.paused.is_some()
    }
}
