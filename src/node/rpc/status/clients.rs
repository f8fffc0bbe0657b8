//! Judges whether clients are served: does each route lead to a member that has the address and a working HAProxy?
//!
//! The judgement uses only the routes and the table of members, so every member can make it, with or without a quorum.

use super::hindrances::Hindrance;
use vipd_api::clients::Clients;
use vipd_api::proto;
use vipd_engine::decide::Verdict;

pub(super) fn summarize(routes: &[JudgedRoute<'_>]) -> Clients {
    let failing = routes.iter().filter(|route| route.is_failure()).count();
    let is_served = |route: &JudgedRoute<'_>| matches!(route.target, Target::Member(_, Verdict::Served));
    match failing {
        0 if !routes.is_empty() && routes.iter().all(is_served) => Clients::Served,
        0 => Clients::Unknown,
        _ if failing == routes.len() => Clients::NotServed,
        _ => Clients::PartlyServed,
    }
}

/// Where a route leads.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target<'a> {
    /// The member that receives the packets, and what it does for their clients.
    Member(&'a proto::Member, Verdict),
    /// The route probably leads to this member, which does not serve. No read or report confirms that.
    Presumed(&'a proto::Member, Verdict),
    /// The member that receives the packets passes its health checks, but probably does not serve.
    Hindered(&'a proto::Member, Hindrance<'a>),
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
    pub target: Target<'a>,
    /// True if the route's clients are not served, or probably not.
    pub is_suspect: bool,
}

impl JudgedRoute<'_> {
    /// Returns true if the route's clients are definitely not being served.
    pub(super) fn is_failure(&self) -> bool {
        match self.target {
            Target::Member(_, verdict) => verdict.is_failure(),
            Target::Nothing => true,
            Target::Presumed(..)
            | Target::Hindered(..)
            | Target::Foreign
            | Target::Contended
            | Target::Unknown => false,
        }
    }
}
