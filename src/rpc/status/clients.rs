//! Judges whether clients are served: does each route lead to a member that has the address and a working HAProxy?
//!
//! The judgement uses only the routes and the table of members, so every member can make it, with or without a quorum.

use crate::decide::Verdict;
use crate::proto;

/// Whether clients are served, summarized across all routes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Clients {
    Served,
    /// Some routes, but not all, are known to fail.
    PartlyServed,
    NotServed,
    /// No route is known to be failing, but we cannot confirm that all routes work.
    Unknown,
}

impl Clients {
    /// Parses the `clients` field of `status`.
    pub fn of(status: &proto::Status) -> Self {
        let known = [Self::Served, Self::PartlyServed, Self::NotServed];
        known.into_iter().find(|clients| clients.word() == status.clients).unwrap_or(Self::Unknown)
    }

    /// Whether all clients are served; `None` if that is not known.
    pub fn are_served(self) -> Option<bool> {
        match self {
            Self::Served => Some(true),
            Self::PartlyServed | Self::NotServed => Some(false),
            Self::Unknown => None,
        }
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Served => "served",
            Self::PartlyServed => "partly-served",
            Self::NotServed => "not-served",
            Self::Unknown => "unknown",
        }
    }

    pub(super) fn over(routes: &[JudgedRoute<'_>]) -> Self {
        let failing = routes.iter().filter(|route| route.is_failure()).count();
        let is_served = |route: &JudgedRoute<'_>| matches!(route.target, Target::Member(_, Verdict::Served));
        match failing {
            0 if !routes.is_empty() && routes.iter().all(is_served) => Self::Served,
            0 => Self::Unknown,
            _ if failing == routes.len() => Self::NotServed,
            _ => Self::PartlyServed,
        }
    }
}

/// Where a route leads.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target<'a> {
    /// The member that receives the packets, and what it does for their clients.
    Member(&'a proto::Member, Verdict),
    /// The route is missing, or its target is gone.
    Nothing,
    /// The route has not been read since the last move, or it leads to a host outside the group.
    Unknown,
}

pub(super) struct JudgedRoute<'a> {
    pub vip: &'a proto::VipRoutes,
    pub route: &'a proto::Route,
    pub target: Target<'a>,
}

impl JudgedRoute<'_> {
    /// Returns true if the route's clients are definitely not being served.
    pub fn is_failure(&self) -> bool {
        match self.target {
            Target::Member(_, verdict) => verdict.is_failure(),
            Target::Nothing => true,
            Target::Unknown => false,
        }
    }
}
