//! Judges whether clients are served: does each route lead to a member that has the address and a working HAProxy?
//!
//! The judgement uses only the routes and the members' reports, so every member can make it, with or without a quorum.

use super::harm::ClientImpact;
use super::members::ObservedMember;
use vipd_api::proto;
use vipd_api::verdict::Verdict;
use vipd_engine::decide::ClientServingStatus;
use vipd_model::Name;

/// Where a route leads.
#[derive(Debug)]
pub(super) enum JudgedRouteTarget<'a> {
    /// The member that receives the packets, and what it does for their clients.
    Member(&'a ObservedMember<'a>, ClientServingStatus),
    /// The route probably leads to this member, which does not serve. No read or report confirms that.
    PresumedMember(&'a ObservedMember<'a>, ClientServingStatus),
    /// The member that receives the packets passes its health checks, but has a problem that harms their clients.
    ImpairedMember(&'a ObservedMember<'a>, Box<ClientImpact>),
    /// The route is missing, or its target is gone.
    Nothing,
    /// The owner has read that the route points to something that is no member.
    Foreign,
    /// The route is right at the moment, but something else keeps changing it.
    Contended,
    /// The route has not been read since the last move, or its target is not known.
    Unknown,
}

pub(super) struct JudgedRoute<'a> {
    pub vip: &'a proto::VipRoutes,
    pub route: &'a proto::Route,
    pub target: JudgedRouteTarget<'a>,
    pub verdict: Verdict,
}

impl JudgedRoute<'_> {
    /// The member to which the route leads, if its clients fail there.
    pub(super) fn failing_member(&self) -> Option<Name> {
        match &self.target {
            JudgedRouteTarget::Member(member, _)
            | JudgedRouteTarget::PresumedMember(member, _)
            | JudgedRouteTarget::ImpairedMember(member, _)
                if self.verdict > Verdict::Unknown =>
            {
                Some(member.description.name.clone())
            }
            _ => None,
        }
    }
}
