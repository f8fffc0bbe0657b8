//! What a member only suspects about its clients. A doubt makes the verdict `unknown`, and never pages.

use super::problems::may_serve;
use vipd_api::problem::{Kind, Names, per_member};
use vipd_api::proto::{self, Problem};
use vipd_api::report::{read_declared, read_rejections};
use vipd_model::{DeclaredPart, Part, PartState};

/// The kinds of problem that give the reason for a doubt.
pub(super) const REASONS: [Kind; 4] =
    [Kind::FrontendFails, Kind::CheckBlind, Kind::HealthUnknown, Kind::ProxiesDown];

/// Returns true if the clients of `member` may fail, although it passes its health checks.
pub(super) fn is_in_doubt(member: &proto::Member) -> bool {
    let rejections = read_rejections(member);
    !rejections.failing_frontends.is_empty()
        || rejections.idle_without_servers
        || rejections.rows_unread
        || has_unseen_backend(member)
}

/// Returns true if `member` cannot read the state of a required backend.
fn has_unseen_backend(member: &proto::Member) -> bool {
    let is_unseen =
        |entry: &DeclaredPart| matches!(entry.part, Part::Backend(_)) && entry.state == PartState::Unknown;
    !member.blind_check.is_empty() && read_declared(member).iter().any(is_unseen)
}

pub(super) fn warnings(members: &[proto::Member]) -> Vec<Problem> {
    let serving = || members.iter().filter(|m| may_serve(m));
    [per_member(serving(), failing_frontends), per_member(serving(), delay)].concat()
}

fn failing_frontends(m: &proto::Member, who: &Names) -> Option<Problem> {
    let frontends = read_rejections(m).failing_frontends;
    let counts =
        |of: &proto::FailingFrontend| format!("{} of {} to frontend {}", of.failed, of.requests, of.name);
    (!frontends.is_empty()).then(|| {
        let counts = Names::of(frontends.iter().map(counts));
        Problem::new(Kind::FrontendFails, format!("most requests on {who} get a 5xx or no response: {counts}"))
            .with_remedy("try a request, and read HAProxy's log: a rule may choose no backend, or the servers may fail or hang")
            .with_remark("this moves no client, because a scanner on a quiet site looks the same")
    })
}

fn delay(m: &proto::Member, who: &Names) -> Option<Problem> {
    let delay = read_rejections(m).delay;
    (!delay.is_empty()).then(|| {
        Problem::new(Kind::HaproxyDelays, format!("clients keep waiting in a queue of HAProxy on {who}"))
            .because(&delay)
            .with_remedy(
                "unless that is intended, raise the limit in haproxy.cfg, or see why the servers are slow",
            )
    })
}
