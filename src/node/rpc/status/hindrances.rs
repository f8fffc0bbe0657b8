//! What keeps a member from serving clients although it passes its health checks. vipd moves no client for these reasons, so
//! the operator has to act.

use super::declared::has_required_backend_down;
use vipd_api::problem::{Kind, Names};
use vipd_api::proto::{self, Problem};
use vipd_api::words::HealthState;

#[derive(Clone, Copy, Debug)]
pub(super) enum Hindrance<'a> {
    /// The member's `doctor` has found that its clients get no answer.
    Blocker(&'a proto::Blocker),
    /// A backend in `health.required_backends` is down, and no other member does better.
    RequiredBackend,
}

/// What hinders the clients of `vip` on `member`, if anything.
pub(super) fn hindrance<'a>(member: &'a proto::Member, vip: &proto::VipRoutes) -> Option<Hindrance<'a>> {
    let applies = |blocker: &&proto::Blocker| {
        if vip.allocation.is_some() { blocker.elastic_ips } else { blocker.vips.contains(&vip.address) }
    };
    let lacks_backend = has_required_backend_down(member);
    let blocker = member.blockers.iter().find(applies).map(Hindrance::Blocker);
    blocker.or(lacks_backend.then_some(Hindrance::RequiredBackend))
}

/// Reports a member's first blocker, unless its HAProxy has a problem that explains more.
pub(super) fn blocked(member: &proto::Member, who: &Names) -> Option<Problem> {
    let is_running =
        member.reachable && member.health() != HealthState::Unhealthy && !member.all_proxies_down;
    member.blockers.first().filter(|_| is_running).map(|blocker| problem(blocker, who))
}

pub(super) fn problem(blocker: &proto::Blocker, who: &Names) -> Problem {
    let summary = format!("clients would get no answer from {who}");
    Problem::new(Kind::CannotAnswer, summary).because(&blocker.reason).with_remedy(&blocker.remedy)
}
