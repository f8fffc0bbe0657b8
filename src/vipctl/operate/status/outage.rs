//! Decides whether `status` exits with 6. Each condition is that of a critical alert in `vipd-alerts.yml`, so that a site without
//! Prometheus is paged for the same outages. `tests/vipctl/paging.rs` compares the two.

use vipd_api::problem::ProblemKind;
use vipd_api::proto::{Member, Status};
use vipd_api::routes::is_leftover;
use vipd_api::verdict::Verdict;
use vipd_api::words::HealthState;

/// `status` has to be the leader's.
pub(super) fn is_outage(status: &Status) -> bool {
    Verdict::of(status) > Verdict::Unknown
        || has_stuck_route(status)
        || lacks_owner(status)
        || is_haproxy_down_everywhere(status)
}

/// Every move leaves its routes out of sync for a moment, which is no outage.
fn has_stuck_route(status: &Status) -> bool {
    status.vips.iter().any(|vip| {
        let mut wrong = vip.routes.iter().filter(|route| !route.in_sync && !is_leftover(vip, route));
        wrong.any(|route| route.is_overdue)
    })
}

/// An owner keeps its lease if it loses the right to own the VIP, and finds no successor.
fn lacks_owner(status: &Status) -> bool {
    status.lease_remaining_ms.is_none()
        && status.problem_details.iter().any(|problem| problem.kind() == ProblemKind::NoEligibleOwner)
}

fn is_haproxy_down_everywhere(status: &Status) -> bool {
    let mut reporting = status.members.iter().filter(|member| !member.witness && member.reachable).peekable();
    reporting.peek().is_some() && reporting.all(is_haproxy_down)
}

fn is_haproxy_down(member: &Member) -> bool {
    member.health() == HealthState::Unhealthy && !member.socket_moved
}
