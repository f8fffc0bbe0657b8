//! Says what each kind of problem means for the clients of a member that has their address and passes its health checks.

use super::members::ObservedMember;
use super::problems::blocker_problem;
use vipd_api::problem::{NameList, ProblemKind};
use vipd_api::proto::{self, Problem};
use vipd_api::verdict::Verdict;
use vipd_model::{ServicePart, ServicePartFault, ServicePartState, truncate};

#[derive(Debug)]
pub(super) struct ClientImpact {
    pub verdict: Verdict,
    /// A relative clause about the member, such as "which lacks port 443".
    pub clause: String,
    pub problem: Problem,
}

/// Whether clients would meet a harm again on another member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ImpactRecurrence {
    No,
    Perhaps,
    Yes,
}

impl ClientImpact {
    /// Judges whether the clients of `assignee` would meet this harm on `other` too, although `other` does not show it. A member
    /// without clients turns none away, even if the same backend is down there.
    pub(super) fn recurrence(
        &self,
        assignee: &ObservedMember<'_>,
        other: &ObservedMember<'_>,
    ) -> ImpactRecurrence {
        if self.verdict != Verdict::PartlyServed || self.problem.kind() != ProblemKind::ProxiesDown {
            return ImpactRecurrence::No;
        }
        let failing = &assignee.requests.rejecting_backends;
        if !failing.is_empty() && failing.iter().all(|backend| is_failing_on(other, backend)) {
            ImpactRecurrence::Yes
        } else if other.peer.proxies_down.is_none() || other.peer.proxies_down >= assignee.peer.proxies_down {
            ImpactRecurrence::Perhaps
        } else {
            ImpactRecurrence::No
        }
    }
}

fn is_failing_on(member: &ObservedMember<'_>, backend: &str) -> bool {
    let requests = &member.requests;
    requests.broken_backends.iter().chain(&requests.rejecting_backends).any(|name| name == backend)
}

/// Returns the worst harm that `problems` do to the clients of `vip` on `member`.
pub(super) fn worst_impact(
    problems: &[Problem],
    member: &ObservedMember<'_>,
    vip: &proto::VipRoutes,
) -> Option<ClientImpact> {
    let own = problems.iter().filter(|problem| problem.members.contains(&member.name));
    // Among equals `max_by_key` returns the last, and the first problem explains most.
    own.rev().filter_map(|problem| client_impact(problem, member, vip)).max_by_key(|harm| harm.verdict)
}

/// The `match` has no default, so that every new kind of problem needs an answer. It gets only the problems of members.
/// A problem of the path to a member has to change the route's `JudgedRouteTarget` instead.
fn client_impact(
    problem: &Problem,
    member: &ObservedMember<'_>,
    vip: &proto::VipRoutes,
) -> Option<ClientImpact> {
    let (verdict, clause) = match problem.kind() {
        ProblemKind::CannotAnswer => return blocker_impact(member, vip),
        ProblemKind::HaproxyCannotServe => (
            Verdict::ProbablyNotServed,
            "where HAProxy has no open frontend, or no server that is up".to_owned(),
        ),
        ProblemKind::HaproxyBusy => member
            .requests
            .stays_full
            .then(|| (Verdict::PartlyServed, "where new clients wait".to_owned()))?,
        ProblemKind::ProxiesDown => failing_backend(member)?,
        ProblemKind::PortUnbound => {
            lost_part(member, vip, &[ServicePartFault::Unbound, ServicePartFault::BoundElsewhere])?
        }
        ProblemKind::BackendUnchecked => {
            lost_servers(member).or_else(|| lost_part(member, vip, &[ServicePartFault::Missing]))?
        }
        // These decide whether a member serves at all, which is the engine's `ClientServingStatus`.
        ProblemKind::PortClosed
        | ProblemKind::ProbesFail
        | ProblemKind::Silent
        | ProblemKind::Unhealthy
        | ProblemKind::HealthUnknown
        | ProblemKind::CheckBlind
        | ProblemKind::NotEligible => return None,
        // This is only a suspicion (`doubts.rs`).
        ProblemKind::FrontendFails => return None,
        // These concern the path to a member, which `targets.rs` and `unmanaged.rs` follow.
        ProblemKind::NotServed
        | ProblemKind::MaybeNotServed
        | ProblemKind::NoRoutes
        | ProblemKind::RouteMissing
        | ProblemKind::RouteWrong
        | ProblemKind::RouteContended
        | ProblemKind::RouteUnread
        | ProblemKind::TableAbsent
        | ProblemKind::ForwardingFails
        | ProblemKind::UnmanagedTable => return None,
        // The clients are served in spite of these. Most of them endanger the next move.
        ProblemKind::Removed
        | ProblemKind::NotAMember
        | ProblemKind::NoQuorum
        | ProblemKind::ZonesUnreadable
        | ProblemKind::NoEligibleOwner
        | ProblemKind::TooOld
        | ProblemKind::WrongAddress
        | ProblemKind::LedgerDiffers
        | ProblemKind::NotAcknowledging
        | ProblemKind::Ec2Unreachable
        | ProblemKind::PermissionDenied
        | ProblemKind::SecondHaproxy
        | ProblemKind::Disk
        | ProblemKind::SettingsDiffer
        | ProblemKind::ClonedHost
        | ProblemKind::Paused
        | ProblemKind::MoveWaits
        | ProblemKind::ConfigRefused
        | ProblemKind::RestartNeeded
        | ProblemKind::Namesake
        | ProblemKind::SlowLink
        | ProblemKind::CertificateExpires
        | ProblemKind::CasDiffer
        | ProblemKind::ListUnverified
        | ProblemKind::ListsTooLarge
        | ProblemKind::OwnViewOnly
        | ProblemKind::ClientsStay
        | ProblemKind::HostNotice
        | ProblemKind::BackupsOnly
        | ProblemKind::HaproxyDelays
        | ProblemKind::SmallGroup
        | ProblemKind::CrossesZones
        | ProblemKind::LearnerLingers
        | ProblemKind::NameUnresolved
        | ProblemKind::MoveResets
        | ProblemKind::TunnelBroken
        | ProblemKind::NoMetrics
        | ProblemKind::NoticesUnread
        | ProblemKind::HaproxyCfgUnloaded
        | ProblemKind::HaproxyCfgDiffers
        | ProblemKind::HaproxyOutdated
        | ProblemKind::Other => return None,
    };
    Some(ClientImpact { verdict, clause, problem: problem.clone() })
}

/// The member's problem names only its first blocker, which may concern another address.
fn blocker_impact(member: &ObservedMember<'_>, vip: &proto::VipRoutes) -> Option<ClientImpact> {
    let problem = blocker_problem(
        member.wire.blockers.iter().find(|blocker| blocks_vip(blocker, vip))?,
        &NameList::default(),
    );
    Some(ClientImpact {
        verdict: Verdict::ProbablyNotServed,
        clause: "which does not answer them".to_owned(),
        problem,
    })
}

fn blocks_vip(blocker: &proto::Blocker, vip: &proto::VipRoutes) -> bool {
    match vip.allocation {
        Some(_) => blocker.elastic_ips,
        None => blocker.vips.contains(&vip.address),
    }
}

fn failing_backend(member: &ObservedMember<'_>) -> Option<(Verdict, String)> {
    let proto::Rejections { backends, failing_backends, .. } = member.wire.rejections.as_ref()?;
    if backends.is_empty() {
        (*failing_backends > 0)
            .then(|| (Verdict::ProbablyNotServed, "where a required backend is down".to_owned()))
    } else {
        Some((Verdict::PartlyServed, format!("where requests for {} fail", truncate(backends))))
    }
}

/// An empty backend that turns nobody away may only redirect. But if no other backend has a server either, a rule probably
/// rejects the clients before they reach it.
fn lost_servers(member: &ObservedMember<'_>) -> Option<(Verdict, String)> {
    let is_emptied = member
        .peer
        .declared
        .lost()
        .any(|entry| entry.state == ServicePartState::Lacking(ServicePartFault::Empty));
    let has_server = member.peer.has_server == Some(true);
    (is_emptied && !has_server)
        .then(|| (Verdict::ProbablyNotServed, "where no backend has a server".to_owned()))
}

/// Considers only the parts that the cluster used to serve, and that `member` lacks for one of the `reasons`.
fn lost_part(
    member: &ObservedMember<'_>,
    vip: &proto::VipRoutes,
    reasons: &[ServicePartFault],
) -> Option<(Verdict, String)> {
    let declared = &member.peer.declared;
    let lost = declared
        .lost()
        .filter(|entry| matches!(entry.state, ServicePartState::Lacking(lack) if reasons.contains(&lack)));
    lost.filter_map(|entry| Some((verdict_without(&entry.part, vip)?, format!("which lacks {}", entry.part))))
        .max()
}

fn verdict_without(part: &ServicePart, vip: &proto::VipRoutes) -> Option<Verdict> {
    match part {
        ServicePart::Port(_) | ServicePart::Backend(_) => Some(Verdict::PartlyServed),
        ServicePart::Vip(address) => {
            (address.to_string() == vip.address).then_some(Verdict::ProbablyNotServed)
        }
        ServicePart::ElasticIps => vip.allocation.is_some().then_some(Verdict::ProbablyNotServed),
    }
}
