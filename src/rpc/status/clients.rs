//! Judges whether clients are served: does each route lead to a member that has the address and a working HAProxy?
//!
//! The judgement uses only the routes and the members' reports, so every member can make it, with or without a quorum.

use super::ports;
use crate::decide::Closure;
use crate::mutant::{self, Mutant};
use crate::proto;
use crate::rpc::words::HealthState;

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
        let failing = routes.iter().filter(|route| route.verdict.is_failure()).count();
        let is_served = |route: &JudgedRoute<'_>| matches!(route.verdict, Verdict::Served);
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
    /// The local member, or a member from which we are receiving reports.
    Reporting(&'a proto::Member),
    Silent(&'a proto::Member),
    /// The route is missing, or its target is gone.
    Nothing,
    /// The route has not been read since the last move, or it leads to a host outside the group.
    Unknown,
}

/// Whether the clients of one route are served and, if not, why.
#[derive(Clone, Copy, Debug)]
pub(super) enum Verdict<'a> {
    Served,
    NoTarget,
    Unhealthy(&'a proto::Member),
    /// HAProxy is running, but has no open frontend or no backend server. Clients may still get a response that needs
    /// no backend, such as a redirect.
    ProxiesDown(&'a proto::Member),
    NoAddress(&'a proto::Member),
    /// The other members cannot connect to a service port, and no client connects either.
    PortClosed(&'a proto::Member),
    /// Like `PortClosed`, but the evidence is weak.
    PortInDoubt(&'a proto::Member),
    /// The member is not sending reports. Clients may still be served, because HAProxy can run without vipd.
    Silent(&'a proto::Member),
    /// The member is not eligible to own the VIP. Clients may still be served, because ineligibility does not always
    /// mean that EC2 drops the member's packets.
    Ineligible(&'a proto::Member),
    /// Either HAProxy has never started, or the path of its socket is wrong.
    NoSocket(&'a proto::Member),
    Unknown,
}

impl Verdict<'_> {
    /// Returns true if the route's clients are definitely not being served.
    pub fn is_failure(self) -> bool {
        matches!(self, Self::NoTarget | Self::Unhealthy(_) | Self::NoAddress(_) | Self::PortClosed(_))
    }
}

pub(super) struct JudgedRoute<'a> {
    pub vip: &'a proto::VipRoutes,
    pub route: &'a proto::Route,
    pub verdict: Verdict<'a>,
}

/// Judges one route of `vip`.
pub(super) fn judge<'a>(vip: &proto::VipRoutes, target: Target<'a>) -> Verdict<'a> {
    let member = match target {
        Target::Reporting(member) => member,
        Target::Silent(member) => return Verdict::Silent(member),
        Target::Nothing => return Verdict::NoTarget,
        Target::Unknown => return Verdict::Unknown,
    };
    let is_refused = member.refused_vips.contains(&vip.address);
    // If `serves_some_vips` is set, treat the member as healthy for every VIP except those in `refused_vips`.
    let serves_this_vip = member.serves_some_vips && !is_refused;
    let closure = ports::closure(member).filter(|_| !mutant::on(Mutant::JudgeByPorts));
    if closure.is_some_and(|closure| closure < Closure::Unconfirmed) {
        Verdict::PortClosed(member)
    } else if member.health() == HealthState::Unhealthy && !serves_this_vip {
        Verdict::Unhealthy(member)
    } else if member.all_proxies_down {
        Verdict::ProxiesDown(member)
    } else if !(member.vip_local || member.has_other_vips || vip.allocation.is_some()) {
        Verdict::NoAddress(member)
    } else if !member.not_eligible.is_empty() {
        Verdict::Ineligible(member)
    } else if closure == Some(Closure::Unconfirmed) {
        Verdict::PortInDoubt(member)
    } else if member.health() == HealthState::Healthy || serves_this_vip {
        Verdict::Served
    } else if member.haproxy_absent {
        Verdict::NoSocket(member)
    } else {
        Verdict::Unknown
    }
}
