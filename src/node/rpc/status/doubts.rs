//! What a member only suspects about its clients. A doubt makes the verdict `unknown`, and never pages.

use super::members::ObservedMember;
use vipd_api::advice::{GO_BACK, IF_MAINTENANCE};
use vipd_api::problem::{NameList, ProblemKind, per_member};
use vipd_api::proto::Problem;
use vipd_engine::decide::RequestTally;
use vipd_model::{DeclaredServicePart, ServicePart, ServicePartState};

/// The kinds of problem that give the reason for a doubt.
pub(super) const DOUBT_KINDS: [ProblemKind; 4] = [
    ProblemKind::FrontendFails,
    ProblemKind::CheckBlind,
    ProblemKind::HealthUnknown,
    ProblemKind::ProxiesDown,
];

/// Returns true if the clients of `member` may fail, although it passes its health checks.
pub(super) fn is_in_doubt(member: &ObservedMember<'_>) -> bool {
    let rejections = &member.requests;
    !rejections.failing_frontends.is_empty()
        || rejections.broken_by_reload.is_some()
        || !rejections.backends_failing_in_a_row.is_empty()
        || rejections.idle_without_servers
        || rejections.rows_unread
        || has_unseen_backend(member)
}

/// Returns true if `member` cannot read the state of a required backend.
fn has_unseen_backend(member: &ObservedMember<'_>) -> bool {
    member.haproxy.blind_check.is_some() && member.peer.declared.iter().any(is_unseen_backend)
}

fn is_unseen_backend(entry: &DeclaredServicePart) -> bool {
    matches!(entry.part, ServicePart::Backend(_)) && entry.state == ServicePartState::Unknown
}

pub(super) fn warnings(members: &[ObservedMember<'_>]) -> Vec<Problem> {
    let serving = || members.iter().filter(|m| m.may_serve());
    [
        per_member(serving(), |m, who| broken_by_reload(m, who).or_else(|| failing_frontends(m, who))),
        per_member(serving(), failing_in_a_row),
        per_member(members, kept_connections),
        per_member(serving(), queue_delay),
    ]
    .concat()
}

/// Returns true if `member` fails clients that no route leads to it any more.
pub(super) fn fails_kept_connections(member: &ObservedMember<'_>) -> bool {
    member.is_reachable && member.requests.fails_kept_connections
}

fn kept_connections(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    fails_kept_connections(m).then(|| {
        Problem::new(
            ProblemKind::FrontendFails,
            format!("most requests fail on the connections that {who} kept after a move"),
        )
        .with_remedy("systemctl reload haproxy there, which makes those clients reconnect")
        .with_remark("vipctl doctor names the settings with which HAProxy closes such connections by itself")
    })
}

/// A backend that keeps turning clients away has a problem of its own.
fn failing_in_a_row(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let mut failing_in_a_row = m.requests.backends_failing_in_a_row.clone();
    failing_in_a_row.retain(|name| !m.requests.rejecting_backends.contains(name));
    if failing_in_a_row.is_empty() || !m.requests.failing_frontends.is_empty() {
        return None;
    }
    let names = NameList::of(failing_in_a_row);
    let summary = format!(
        "the last requests to {} {names} on {who} have all failed",
        names.pick("backend", "backends")
    );
    let problem = Problem::new(ProblemKind::FrontendFails, summary)
        .with_remedy("try a request, and read HAProxy's log: the servers pass their checks, but may refuse or fail the traffic");
    Some(
        problem.with_remark(
            "this moves no client, and ends with a success or after ten minutes without a request",
        ),
    )
}

fn broken_by_reload(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let frontend = m.requests.broken_by_reload.as_ref()?;
    let summary = format!(
        "frontend {frontend} on {who} worked before HAProxy's last reload, and now fails most requests"
    );
    Some(Problem::new(ProblemKind::FrontendFails, summary).with_remedy(GO_BACK).with_remark(IF_MAINTENANCE))
}

fn failing_frontends(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let frontends = &m.requests.failing_frontends;
    (!frontends.is_empty()).then(|| {
        let counts = NameList::of(frontends.iter().map(describe_failures));
        Problem::new(ProblemKind::FrontendFails, format!("most requests on {who} get a 5xx or no response: {counts}"))
            .with_remedy("try a request, and read HAProxy's log: a rule may choose no backend, or the servers may fail or hang")
            .with_remark("this moves no client, because a scanner on a quiet site looks the same")
    })
}

fn describe_failures((name, tally): &(String, RequestTally)) -> String {
    format!("{} of {} to frontend {name}", tally.failed(), tally.total)
}

fn queue_delay(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let delay = m.requests.delay.as_ref()?;
    let summary = format!("clients keep waiting in a queue of HAProxy on {who}");
    let remedy = "unless that is intended, raise the limit in haproxy.cfg, or see why the servers are slow";
    Some(Problem::new(ProblemKind::HaproxyDelays, summary).because(delay).with_remedy(remedy))
}
