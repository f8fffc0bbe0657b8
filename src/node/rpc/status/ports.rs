//! Interprets the results of the service port probes for `status`.

use super::members::ObservedMember;
use vipd_api::problem::{NameList, ProblemKind};
use vipd_api::proto::Problem;
use vipd_engine::decide::UnreachablePortFinding;

const CHECK_FILTERS: &str = "check its firewall, its security group, rate limits that count the members' probes, and \
     whether its connection tracking table is full";

pub(super) fn closed_port(member: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let problem = failed_probes(member, who)?;
    // The clients that wait for a full HAProxy fill the kernel's queue, so the probes fail too.
    Some(match &member.haproxy.reached_limit {
        None => problem,
        Some(limit) => {
            problem.first(&format!("raise the limit in haproxy.cfg, because HAProxy is busy: {limit}"))
        }
    })
}

fn failed_probes(member: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let port = member.haproxy.closed_port?;
    let cause = format!("no other member can connect to its port {port}");
    let closed = |more: &str| port_closed(member, who, port, &format!("{cause}{more}"));
    Some(match member.peer.port_finding? {
        UnreachablePortFinding::Unreachable => closed(""),
        UnreachablePortFinding::Reported => closed(", and policy.on_unreachable is \"report\""),
        UnreachablePortFinding::BackingOff => {
            closed(", and it failed in the same way lately, so its clients move only after a backoff")
        }
        UnreachablePortFinding::Unanswered => {
            Problem::new(ProblemKind::ProbesFail, format!("{who} cannot be probed on a service port"))
                .because(&format!("{cause}, and no member has reached that port on any host"))
                .with_remedy("allow the port between the members, and exempt the members from rate limits")
                .with_remark("if HAProxy does not use the port, take it out of health.service_ports")
        }
        UnreachablePortFinding::Unconfirmed => {
            Problem::new(ProblemKind::ProbesFail, format!("{who} may not accept clients"))
                .because(&cause)
                .with_remedy(format!("if a client cannot connect either, {CHECK_FILTERS}"))
        }
        UnreachablePortFinding::Vetoed => {
            Problem::new(ProblemKind::ProbesFail, format!("{who} cannot be probed, but clients are served"))
                .because(&cause)
                .with_remedy(
                    "allow the service ports between the members, and exempt the members from rate limits",
                )
        }
    })
}

fn port_closed(member: &ObservedMember<'_>, who: &NameList, port: u16, cause: &str) -> Problem {
    let is_unbound = member.peer.declared.unbound_ports().any(|unbound| unbound == port);
    Problem::new(ProblemKind::PortClosed, format!("{who} {} not accept clients", who.pick("does", "do")))
        .because(cause)
        .with_remedy(if is_unbound { "add a bind line for that port to haproxy.cfg" } else { CHECK_FILTERS })
}
