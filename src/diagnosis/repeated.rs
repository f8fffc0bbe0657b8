//! Repeats the problems of `status` that no check has reported, so that a clean `doctor` means a clean `status`.

use super::finding::{Finding, Level};
use vipd_api::problem::{Kind, Severity};
use vipd_api::proto::{self, Problem};

/// Returns a finding for each problem of `status` that is not among `findings`.
pub fn of_status(status: &proto::Status, findings: &[proto::Finding]) -> Vec<proto::Finding> {
    let complaints: Vec<_> = findings.iter().filter(|found| found.level != Level::Ok.into_str()).collect();
    let mut repeated = Vec::new();
    for problem in &status.problem_details {
        if !is_reported(problem, &complaints) {
            repeated.push(
                Finding::from_problem(Level::Warn, "status", problem, "vipctl status reports this").of(""),
            );
        }
    }
    repeated
}

fn is_reported(problem: &Problem, complaints: &[&proto::Finding]) -> bool {
    let alike: Vec<_> = complaints.iter().filter(|found| is_alike(found, problem)).collect();
    let has_complaint =
        |member: &String| alike.iter().any(|found| found.member.is_empty() || found.member == *member);
    complaints.iter().any(|found| found.finding == problem.statement())
        || (!alike.is_empty() && problem.members.iter().all(has_complaint))
}

fn is_alike(found: &proto::Finding, problem: &Problem) -> bool {
    let has_same_cause = problem.severity() == Severity::Error
        && !problem.reason.is_empty()
        && found.finding.contains(&problem.reason);
    has_same_cause || own_checks(problem.kind()).contains(&found.check.as_str())
}

/// The checks that report a kind of problem in their own words.
fn own_checks(kind: Kind) -> &'static [&'static str] {
    match kind {
        Kind::Unhealthy
        | Kind::HealthUnknown
        | Kind::CheckBlind
        | Kind::SecondHaproxy
        | Kind::HaproxyCannotServe
        | Kind::HaproxyBusy
        | Kind::ProxiesDown => &["haproxy", "address"],
        Kind::PortUnbound | Kind::BackendUnchecked => &["declared"],
        Kind::CannotAnswer => &["haproxy-bind"],
        Kind::PortClosed | Kind::ProbesFail => &["service-ports"],
        Kind::Silent => &["reach"],
        Kind::NotEligible => &["targets"],
        Kind::PermissionDenied => &["permission"],
        Kind::SettingsDiffer => &["configuration"],
        Kind::SmallGroup => &["quorum"],
        Kind::MoveResets => &["relay"],
        Kind::Disk => &["disk"],
        Kind::NoMetrics => &["metrics"],
        Kind::CertificateExpires => &["tls"],
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unreported_problem_is_repeated() {
        let mut status = proto::Status::default();
        status.add_problem(Problem::new(Kind::FrontendFails, "most requests get a 5xx").of_members(["az-a"]));
        status.add_problem(Problem::new(Kind::ProxiesDown, "a backend is down").of_members(["az-a"]));
        let repeated = |member| {
            let own = Finding::new(Level::Warn, "haproxy", "backend app has no server", "", "").of(member);
            Vec::from_iter(of_status(&status, &[own]).into_iter().map(|found| found.finding))
        };
        assert_eq!(repeated("az-a"), ["most requests get a 5xx"]);
        assert_eq!(repeated("az-b"), ["most requests get a 5xx", "a backend is down"]);
    }
}
