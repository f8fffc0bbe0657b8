//! Says what each kind of problem means for the clients of a member that has their address and passes its health checks.

use super::members::Seen;
use super::problems::blocker_problem;
use vipd_api::problem::{Kind, Names};
use vipd_api::proto::{self, Problem};
use vipd_api::verdict::Verdict;
use vipd_model::{Lack, Part, PartState, truncate};

#[derive(Debug)]
pub(super) struct Harm {
    pub verdict: Verdict,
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
    /// Judges whether the clients of `assignee` would meet this harm on `other` too, although `other` does not show it. A member
    /// without clients turns none away, even if the same backend is down there.
    pub(super) fn recurs(&self, assignee: &Seen<'_>, other: &Seen<'_>) -> Recurs {
        if self.verdict != Verdict::PartlyServed || self.problem.kind() != Kind::ProxiesDown {
            return Recurs::No;
        }
        let failing = &assignee.requests.turning_away;
        let there = &other.requests;
        let fails_there = |name: &String| there.broken.contains(name) || there.turning_away.contains(name);
        if !failing.is_empty() && failing.iter().all(fails_there) {
            Recurs::Yes
        } else if other.peer.proxies_down.is_none() || other.peer.proxies_down >= assignee.peer.proxies_down {
            Recurs::Perhaps
        } else {
            Recurs::No
        }
    }
}

/// Returns the worst harm that `problems` do to the clients of `vip` on `member`.
pub(super) fn worst(problems: &[Problem], member: &Seen<'_>, vip: &proto::VipRoutes) -> Option<Harm> {
    let own = problems.iter().filter(|problem| problem.members.contains(&member.name));
    // Among equals `max_by_key` returns the last, and the first problem explains most.
    own.rev().filter_map(|problem| harm(problem, member, vip)).max_by_key(|harm| harm.verdict)
}

/// The `match` has no default, so that every new kind of problem needs an answer. It gets only the problems of members.
/// A problem of the path to a member has to change the route's `Target` instead.
fn harm(problem: &Problem, member: &Seen<'_>, vip: &proto::VipRoutes) -> Option<Harm> {
    let (verdict, clause) = match problem.kind() {
        Kind::CannotAnswer => return blocked(member, vip),
        Kind::HaproxyCannotServe => (
            Verdict::ProbablyNotServed,
            "where HAProxy has no open frontend, or no server that is up".to_owned(),
        ),
        Kind::HaproxyBusy => member
            .requests
            .stays_full
            .then(|| (Verdict::PartlyServed, "where new clients wait".to_owned()))?,
        Kind::ProxiesDown => failing_backend(member)?,
        Kind::PortUnbound => lost_part(member, vip, &[Lack::Unbound, Lack::BoundElsewhere])?,
        Kind::BackendUnchecked => {
            lost_servers(member).or_else(|| lost_part(member, vip, &[Lack::Missing]))?
        }
        // These decide whether a member serves at all, which is the engine's `Reception`.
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
        | Kind::LedgerDiffers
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
        | Kind::ListUnverified
        | Kind::ListsTooLarge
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
        | Kind::HaproxyCfgUnloaded
        | Kind::HaproxyCfgDiffers
        | Kind::Other => return None,
    };
    Some(Harm { verdict, clause, problem: problem.clone() })
}

/// The member's problem names only its first blocker, which may concern another address.
fn blocked(member: &Seen<'_>, vip: &proto::VipRoutes) -> Option<Harm> {
    let applies = |blocker: &&proto::Blocker| match vip.allocation {
        Some(_) => blocker.elastic_ips,
        None => blocker.vips.contains(&vip.address),
    };
    let problem = blocker_problem(member.wire.blockers.iter().find(applies)?, &Names::default());
    Some(Harm {
        verdict: Verdict::ProbablyNotServed,
        clause: "which does not answer them".to_owned(),
        problem,
    })
}

fn failing_backend(member: &Seen<'_>) -> Option<(Verdict, String)> {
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
fn lost_servers(member: &Seen<'_>) -> Option<(Verdict, String)> {
    let is_emptied = member.peer.declared.lost().any(|entry| entry.state == PartState::Lacking(Lack::Empty));
    let has_server = member.peer.has_server == Some(true);
    (is_emptied && !has_server)
        .then(|| (Verdict::ProbablyNotServed, "where no backend has a server".to_owned()))
}

/// Considers only the parts that the cluster used to serve, and that `member` lacks for one of the `reasons`.
fn lost_part(member: &Seen<'_>, vip: &proto::VipRoutes, reasons: &[Lack]) -> Option<(Verdict, String)> {
    let verdict = |part: &Part| match part {
        Part::Port(_) | Part::Backend(_) => Some(Verdict::PartlyServed),
        Part::Vip(address) => (address.to_string() == vip.address).then_some(Verdict::ProbablyNotServed),
        Part::ElasticIps => vip.allocation.is_some().then_some(Verdict::ProbablyNotServed),
    };
    let declared = &member.peer.declared;
    let lost = declared
        .lost()
        .filter(|entry| matches!(entry.state, PartState::Lacking(lack) if reasons.contains(&lack)));
    lost.filter_map(|entry| Some((verdict(&entry.part)?, format!("which lacks {}", entry.part)))).max()
}
