//! Turns the problems of `status` into findings, so that a clean `doctor` means a clean `status`.

use std::collections::BTreeSet;

use super::finding::FindingLevel::{Fail, Warn};
use super::finding::{DoctorFinding, FindingLevel};
use vipd_api::problem::ProblemKind;
use vipd_api::proto::{self, Member, Problem, Status};
use vipd_api::words::HealthState;

/// Whether a problem of `status` becomes one finding for the cluster, or one for each member.
enum FindingScope {
    Cluster,
    /// Each member that the problem names.
    Members,
    /// The same, for a problem that a member's own examination finds too, and explains better.
    UnexaminedMembers,
}

/// `examined` lists the members that have returned their own findings.
pub(crate) fn findings(
    status: &Status,
    problem: &Problem,
    examined: &BTreeSet<String>,
) -> Vec<proto::Finding> {
    let (subject, ..) = meaning(problem.kind());
    let named = status.members.iter().filter(|member| problem.members.contains(&member.name));
    let members: Vec<&Member> = match subject {
        FindingScope::Cluster => {
            return vec![
                finding(problem, problem.kind() == ProblemKind::MaybeNotServed && status.outage_suspected)
                    .of(""),
            ];
        }
        FindingScope::Members => named.collect(),
        FindingScope::UnexaminedMembers => named.filter(|member| !examined.contains(&member.name)).collect(),
    };
    let concerns_health = matches!(problem.kind(), ProblemKind::Unhealthy | ProblemKind::PortClosed);
    members
        .iter()
        .map(|member| finding(problem, concerns_health && serves_nobody(member)).of(&member.name))
        .collect()
}

fn finding(problem: &Problem, is_grave: bool) -> DoctorFinding {
    let (_, check, level, why) = meaning(problem.kind());
    DoctorFinding::from_problem(if is_grave { Fail } else { level }, check, problem, why)
}

/// A member that only lacks a required backend is unhealthy too, but could still take over.
fn serves_nobody(member: &Member) -> bool {
    let serves_some = member.serves_some_vips && member.refused_vips.is_empty();
    let turns_all_away = member.rejections.as_ref().is_some_and(|requests| requests.serves_nobody);
    turns_all_away || (member.health() == HealthState::Unhealthy && !serves_some)
}

/// Returns the subject, the check, the least level and the consequence.
#[rustfmt::skip]
fn meaning(kind: ProblemKind) -> (FindingScope, &'static str, FindingLevel, &'static str) {
    use FindingScope::{Cluster, Members, UnexaminedMembers};
    const AFFECTS_FAILOVER: &str = "the next failover may be affected";
    const AFFECTS_CLIENTS: &str = "clients that reach this member may wait or fail";
    match kind {
        ProblemKind::NotServed => (Cluster, "state", Fail, "those clients get no answer"),
        ProblemKind::MaybeNotServed => (Cluster, "state", Warn, "those clients may get no answer"),
        ProblemKind::NoQuorum => (Cluster, "state", Fail, "no member can take over if the owner fails"),
        ProblemKind::Paused => (Cluster, "state", Warn, "an unhealthy owner keeps the VIP"),
        ProblemKind::MoveWaits => (Cluster, "state", Warn, "only a failover from a dead owner does not wait"),
        ProblemKind::NoRoutes => (Cluster, "routes", Fail, "the VIP cannot move"),
        ProblemKind::RouteMissing => (Cluster, "routes", Fail, "clients there do not reach the VIP, and a failover does not change that"),
        ProblemKind::RouteWrong => (Cluster, "routes", Warn, "clients there reach the wrong member, or none"),
        ProblemKind::RouteContended => (Cluster, "routes", Fail, "clients there get no answer until vipd has corrected the route"),
        ProblemKind::RouteUnread => (Cluster, "routes", Warn, "a wrong route would go unnoticed"),
        ProblemKind::TableAbsent => (Cluster, "routes", Warn, "vipd manages no route there"),
        ProblemKind::CrossesZones => (Cluster, "zonal-routing", Warn, "that traffic is billed, and depends on another zone"),
        ProblemKind::TooOld => (Cluster, "configuration", Fail, "vipd is not tested beside such a member"),
        ProblemKind::Silent => (Cluster, "reach", Warn, "what is wrong with it is not known"),
        ProblemKind::WrongAddress | ProblemKind::NotAcknowledging => (Cluster, "reach", Warn, AFFECTS_FAILOVER),
        ProblemKind::NotEligible => (Cluster, "targets", Warn, "the cluster tolerates fewer failures than it was built for"),
        ProblemKind::LearnerLingers => (Cluster, "members", Warn, "it neither votes nor owns: an add or a replace was not finished"),
        ProblemKind::MoveResets | ProblemKind::TunnelBroken | ProblemKind::ForwardingFails => {
            (Cluster, "relay", Warn, "without forwarding, clients connect again, and wait until EC2 has changed the routes")
        }
        ProblemKind::CasDiffer => (Cluster, "tls", Warn, "a member may accept a retired CA's certificates, or refuse those of a new CA"),
        ProblemKind::ListUnverified => (Cluster, "tls", Warn, "whoever has such a certificate can still use it there"),
        ProblemKind::ListsTooLarge => (Cluster, "tls", Warn, "the host may run short of memory"),
        ProblemKind::HaproxyCannotServe => (Members, "haproxy", Fail, "this member would serve no client"),
        ProblemKind::HealthUnknown | ProblemKind::CheckBlind => (Members, "haproxy", Warn, "vipd may not notice a failure there"),
        ProblemKind::Unhealthy | ProblemKind::SecondHaproxy | ProblemKind::HaproxyBusy | ProblemKind::ProxiesDown | ProblemKind::FrontendFails
        | ProblemKind::HaproxyDelays | ProblemKind::BackupsOnly => (Members, "haproxy", Warn, AFFECTS_CLIENTS),
        ProblemKind::PortUnbound | ProblemKind::BackendUnchecked => (Members, "declared", Warn, AFFECTS_CLIENTS),
        ProblemKind::HaproxyCfgUnloaded => (UnexaminedMembers, "haproxy-files", Warn, "clients get the old configuration there"),
        ProblemKind::HaproxyCfgDiffers | ProblemKind::HaproxyOutdated => (Members, "haproxy-checksum", Warn, "a host that has missed a file passes every health check"),
        ProblemKind::PortClosed => (Members, "service-ports", Warn, AFFECTS_CLIENTS),
        ProblemKind::CannotAnswer | ProblemKind::ProbesFail | ProblemKind::PermissionDenied | ProblemKind::Disk | ProblemKind::CertificateExpires
        | ProblemKind::NoMetrics | ProblemKind::NoticesUnread => (UnexaminedMembers, "status", Warn, AFFECTS_FAILOVER),
        _ => (Cluster, "status", Warn, AFFECTS_FAILOVER),
    }
}
