//! Turns the problems of `status` into findings, so that a clean `doctor` means a clean `status`.

use std::collections::BTreeSet;

use super::finding::Level::{Fail, Warn};
use super::finding::{Finding, Level};
use vipd_api::problem::Kind;
use vipd_api::proto::{self, Member, Problem, Status};
use vipd_api::words::HealthState;

/// Whom a finding is about.
enum Subject {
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
    let (subject, check, level, why) = meaning(problem.kind());
    let finding =
        |is_grave: bool| Finding::from_problem(if is_grave { Fail } else { level }, check, problem, why);
    let named = status.members.iter().filter(|member| problem.members.contains(&member.name));
    let members: Vec<&Member> = match subject {
        Subject::Cluster => {
            return vec![finding(problem.kind() == Kind::MaybeNotServed && status.outage_suspected).of("")];
        }
        Subject::Members => named.collect(),
        Subject::UnexaminedMembers => named.filter(|member| !examined.contains(&member.name)).collect(),
    };
    let concerns_health = matches!(problem.kind(), Kind::Unhealthy | Kind::PortClosed);
    members.iter().map(|member| finding(concerns_health && serves_nobody(member)).of(&member.name)).collect()
}

/// A member that only lacks a required backend is unhealthy too, but could still take over.
fn serves_nobody(member: &Member) -> bool {
    let serves_some = member.serves_some_vips && member.refused_vips.is_empty();
    let turns_all_away = member.rejections.as_ref().is_some_and(|requests| requests.serves_nobody);
    turns_all_away || (member.health() == HealthState::Unhealthy && !serves_some)
}

/// Returns the subject, the check, the least level and the consequence.
#[rustfmt::skip]
fn meaning(kind: Kind) -> (Subject, &'static str, Level, &'static str) {
    use Subject::{Cluster, Members, UnexaminedMembers};
    const AFFECTS_FAILOVER: &str = "the next failover may be affected";
    const AFFECTS_CLIENTS: &str = "clients that reach this member may wait or fail";
    match kind {
        Kind::NotServed => (Cluster, "state", Fail, "those clients get no answer"),
        Kind::MaybeNotServed => (Cluster, "state", Warn, "those clients may get no answer"),
        Kind::NoQuorum => (Cluster, "state", Fail, "no member can take over if the owner fails"),
        Kind::Paused => (Cluster, "state", Warn, "an unhealthy owner keeps the VIP"),
        Kind::MoveWaits => (Cluster, "state", Warn, "only a failover from a dead owner does not wait"),
        Kind::NoRoutes => (Cluster, "routes", Fail, "the VIP cannot move"),
        Kind::RouteMissing => (Cluster, "routes", Fail, "clients there do not reach the VIP, and a failover does not change that"),
        Kind::RouteWrong => (Cluster, "routes", Warn, "clients there reach the wrong member, or none"),
        Kind::RouteContended => (Cluster, "routes", Fail, "clients there get no answer until vipd has corrected the route"),
        Kind::RouteUnread => (Cluster, "routes", Warn, "a wrong route would go unnoticed"),
        Kind::TableAbsent => (Cluster, "routes", Warn, "vipd manages no route there"),
        Kind::CrossesZones => (Cluster, "zonal-routing", Warn, "that traffic is billed, and depends on another zone"),
        Kind::TooOld => (Cluster, "configuration", Fail, "vipd is not tested beside such a member"),
        Kind::Silent => (Cluster, "reach", Warn, "what is wrong with it is not known"),
        Kind::WrongAddress | Kind::NotAcknowledging => (Cluster, "reach", Warn, AFFECTS_FAILOVER),
        Kind::NotEligible => (Cluster, "targets", Warn, "the cluster tolerates fewer failures than it was built for"),
        Kind::LearnerLingers => (Cluster, "members", Warn, "it neither votes nor owns: an add or a replace was not finished"),
        Kind::MoveResets | Kind::TunnelBroken | Kind::ForwardingFails => {
            (Cluster, "relay", Warn, "without forwarding, clients connect again, and wait until EC2 has changed the routes")
        }
        Kind::CasDiffer => (Cluster, "tls", Warn, "a member may accept a retired CA's certificates, or refuse those of a new CA"),
        Kind::ListUnverified => (Cluster, "tls", Warn, "whoever has such a certificate can still use it there"),
        Kind::ListsTooLarge => (Cluster, "tls", Warn, "the host may run short of memory"),
        Kind::HaproxyCannotServe => (Members, "haproxy", Fail, "this member would serve no client"),
        Kind::HealthUnknown | Kind::CheckBlind => (Members, "haproxy", Warn, "vipd may not notice a failure there"),
        Kind::Unhealthy | Kind::SecondHaproxy | Kind::HaproxyBusy | Kind::ProxiesDown | Kind::FrontendFails
        | Kind::HaproxyDelays | Kind::BackupsOnly => (Members, "haproxy", Warn, AFFECTS_CLIENTS),
        Kind::PortUnbound | Kind::BackendUnchecked => (Members, "declared", Warn, AFFECTS_CLIENTS),
        Kind::HaproxyCfgUnloaded => (UnexaminedMembers, "haproxy-files", Warn, "clients get the old configuration there"),
        Kind::HaproxyCfgDiffers => (Members, "haproxy-checksum", Warn, "a host that has missed a file passes every health check"),
        Kind::PortClosed => (Members, "service-ports", Warn, AFFECTS_CLIENTS),
        Kind::CannotAnswer | Kind::ProbesFail | Kind::PermissionDenied | Kind::Disk | Kind::CertificateExpires
        | Kind::NoMetrics | Kind::NoticesUnread => (UnexaminedMembers, "status", Warn, AFFECTS_FAILOVER),
        _ => (Cluster, "status", Warn, AFFECTS_FAILOVER),
    }
}
