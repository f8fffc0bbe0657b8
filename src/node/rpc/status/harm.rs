//! Says what each kind of problem means for the clients of a member that has their address and passes its health checks.

use super::problems::blocker_problem;
use vipd_api::problem::{Kind, Names};
use vipd_api::proto::{self, Problem};
use vipd_api::report::{read_declared, read_rejections};
use vipd_model::{Lack, Part, PartState, truncate};

/// How the clients of a route fare. Variants are ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Impact {
    None,
    /// Some of their requests fail.
    Partial,
    /// They are probably not served.
    Suspected,
    Outage,
}

#[derive(Debug)]
pub(super) struct Harm {
    pub impact: Impact,
    /// A relative clause about the member, such as "which lacks port 443".
    pub clause: String,
    pub problem: Problem,
}

/// Whether clients would meet a harm again on another member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Recurs {
    No,
    Perhaps,
    Yes,
}

impl Harm {
    /// Judges whether the clients of `server` would meet this harm on `other` too, although `other` does not show it. A member
    /// without clients turns none away, even if the same backend is down there.
    pub(super) fn recurs(&self, server: &proto::Member, other: &proto::Member) -> Recurs {
        if self.impact != Impact::Partial || self.problem.kind() != Kind::ProxiesDown {
            return Recurs::No;
        }
        let (failing, there) = (read_rejections(server).turning_away, read_rejections(other));
        let fails_there = |name: &String| there.broken.contains(name) || there.turning_away.contains(name);
        if !failing.is_empty() && failing.iter().all(fails_there) {
            Recurs::Yes
        } else if other.proxies_down.is_none() || other.proxies_down >= server.proxies_down {
            Recurs::Perhaps
        } else {
            Recurs::No
        }
    }
}

/// Returns the worst harm that `problems` do to the clients of `vip` on `member`.
pub(super) fn worst(problems: &[Problem], member: &proto::Member, vip: &proto::VipRoutes) -> Option<Harm> {
    let own = problems.iter().filter(|problem| problem.members.contains(&member.name));
    // Among equals `max_by_key` returns the last, and the first problem explains most.
    own.rev().filter_map(|problem| harm(problem, member, vip)).max_by_key(|harm| harm.impact)
}

/// The `match` has no default, so that every new kind of problem needs an answer. It gets only the problems of members.
/// A problem of the path to a member has to change the route's `Target` instead.
fn harm(problem: &Problem, member: &proto::Member, vip: &proto::VipRoutes) -> Option<Harm> {
    let (impact, clause) = match problem.kind() {
        Kind::CannotAnswer => return blocked(member, vip),
        Kind::HaproxyCannotServe => {
            (Impact::Suspected, "where HAProxy has no open frontend, or no server that is up".to_owned())
        }
        Kind::HaproxyBusy => read_rejections(member)
            .stays_full
            .then(|| (Impact::Partial, "where new clients wait".to_owned()))?,
        Kind::ProxiesDown => failing_backend(member)?,
        Kind::PortUnbound => lost_part(member, vip, &[Lack::Unbound, Lack::BoundElsewhere])?,
        Kind::BackendUnchecked => {
            lost_servers(member).or_else(|| lost_part(member, vip, &[Lack::Missing]))?
        }
        // These decide whether a member serves at all, which is the engine's `Verdict`.
        Kind::PortClosed
        | Kind::ProbesFail
        | Kind::Silent
        | Kind::Unhealthy
        | Kind::HealthUnknown
        | Kind::CheckBlind
        | Kind::NotEligible => return None,
        // This is only a suspicion (`doubts.rs`).
        Kind::FrontendFails => return None,
        // These concern the path to a member, which `targets.rs` and `unmanaged.rs` follow.
        Kind::NotServed
        | Kind::MaybeNotServed
        | Kind::NoRoutes
        | Kind::RouteMissing
        | Kind::RouteWrong
        | Kind::RouteContended
        | Kind::RouteUnread
        | Kind::TableAbsent
        | Kind::ForwardingFails
        | Kind::UnmanagedTable => return None,
        // The clients are served in spite of these. Most of them endanger the next move.
        Kind::Removed
        | Kind::NotAMember
        | Kind::NoQuorum
        | Kind::ZonesUnreadable
        | Kind::NoEligibleOwner
        | Kind::TooOld
        | Kind::WrongAddress
        | Kind::NotAcknowledging
        | Kind::Ec2Unreachable
        | Kind::PermissionDenied
        | Kind::SecondHaproxy
        | Kind::Disk
        | Kind::SettingsDiffer
        | Kind::ClonedHost
        | Kind::Paused
        | Kind::MoveWaits
        | Kind::ConfigRefused
        | Kind::RestartNeeded
        | Kind::Namesake
        | Kind::SlowLink
        | Kind::CertificateExpires
        | Kind::CasDiffer
        | Kind::OwnViewOnly
        | Kind::ClientsStay
        | Kind::HostNotice
        | Kind::BackupsOnly
        | Kind::HaproxyDelays
        | Kind::SmallGroup
        | Kind::CrossesZones
        | Kind::LearnerLingers
        | Kind::NameUnresolved
        | Kind::MoveResets
        | Kind::TunnelBroken
        | Kind::NoMetrics
        | Kind::NoticesUnread
        | Kind::Other => return None,
    };
    Some(Harm { impact, clause, problem: problem.clone() })
}

/// The member's problem names only its first blocker, which may concern another address.
fn blocked(member: &proto::Member, vip: &proto::VipRoutes) -> Option<Harm> {
    let applies = |blocker: &&proto::Blocker| {
        if vip.allocation.is_some() { blocker.elastic_ips } else { blocker.vips.contains(&vip.address) }
    };
    let problem = blocker_problem(member.blockers.iter().find(applies)?, &Names::default());
    Some(Harm { impact: Impact::Suspected, clause: "which does not answer them".to_owned(), problem })
}

fn failing_backend(member: &proto::Member) -> Option<(Impact, String)> {
    let proto::Rejections { backends, failing_backends, .. } = read_rejections(member);
    if backends.is_empty() {
        (failing_backends > 0).then(|| (Impact::Suspected, "where a required backend is down".to_owned()))
    } else {
        Some((Impact::Partial, format!("where requests for {} fail", truncate(&backends))))
    }
}

/// An empty backend that turns nobody away may only redirect. But if no other backend has a server either, a rule probably
/// rejects the clients before they reach it.
fn lost_servers(member: &proto::Member) -> Option<(Impact, String)> {
    let is_emptied = read_declared(member).lost().any(|entry| entry.state == PartState::Lacking(Lack::Empty));
    let has_server = member.backends.iter().any(|backends| backends.has_server == Some(true));
    (is_emptied && !has_server).then(|| (Impact::Suspected, "where no backend has a server".to_owned()))
}

/// Considers only the parts that the cluster used to serve, and that `member` lacks for one of the `reasons`.
fn lost_part(member: &proto::Member, vip: &proto::VipRoutes, reasons: &[Lack]) -> Option<(Impact, String)> {
    let impact = |part: &Part| match part {
        Part::Port(_) | Part::Backend(_) => Some(Impact::Partial),
        Part::Vip(address) => (address.to_string() == vip.address).then_some(Impact::Suspected),
        Part::ElasticIps => vip.allocation.is_some().then_some(Impact::Suspected),
    };
    let declared = read_declared(member);
    let lost = declared
        .lost()
        .filter(|entry| matches!(entry.state, PartState::Lacking(lack) if reasons.contains(&lack)));
    lost.filter_map(|entry| Some((impact(&entry.part)?, format!("which lacks {}", entry.part)))).max()
}
