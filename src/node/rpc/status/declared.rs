//! Warns of the declared parts that a member lacks, and of other backends that are down.

use super::members::ObservedMember;
use vipd_api::problem::{NameList, ProblemKind, per_member};
use vipd_api::proto::Problem;
use vipd_model::{DeclaredService, ServicePart, ServicePartFault, ServicePartState};

pub(super) fn warnings(members: &[ObservedMember<'_>]) -> Vec<Problem> {
    let serving = || members.iter().filter(|m| m.may_serve());
    let running =
        members.iter().filter(|m| (m.is_reachable || m.may_serve()) && !m.haproxy.has_failing_check);
    let mut all = per_member(running, unbound_ports);
    all.extend(per_member(serving(), wrong_bind));
    all.extend(per_member(serving(), proxies_down));
    all.extend(per_member(serving(), missing_backends));
    all.extend(per_member(serving(), empty_backends));
    all.extend(per_member(serving(), backups_only));
    all
}

fn unbound_ports(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let unbound: Vec<u16> = m.peer.declared.unbound_ports().collect();
    (!unbound.is_empty()).then(|| {
        let ports = NameList::of(&unbound);
        let summary = format!("nothing listens on {} {ports} on {who}", ports.pick("port", "ports"));
        Problem::new(ProblemKind::PortUnbound, summary)
            .with_remedy("add a bind line to haproxy.cfg, or take the port out of health.service_ports")
    })
}

/// Reports ports that listen, but not where the clients arrive.
fn wrong_bind(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let declared = &m.peer.declared;
    let has_port =
        declared.iter().any(|entry| matches!(entry.part, ServicePart::Port(_)) && entry.state.works());
    let elsewhere = declared
        .lacking()
        .filter(|entry| entry.state == ServicePartState::Lacking(ServicePartFault::BoundElsewhere));
    let addresses = declared.lost().filter(|entry| entry.part.is_address() && has_port);
    let lacking = elsewhere.chain(addresses).find(|entry| !is_behind_blockers(m, declared, &entry.part))?;
    let remedy = format!("bind a wildcard address in haproxy.cfg, or {}", lacking.part.how_to_retire());
    Some(
        Problem::new(ProblemKind::PortUnbound, format!("HAProxy on {who} lacks {lacking}"))
            .with_remedy(remedy),
    )
}

/// Returns true if every address that needs `part` has a blocker. That problem says more, and names the `bind` line.
fn is_behind_blockers(m: &ObservedMember<'_>, declared: &DeclaredService, part: &ServicePart) -> bool {
    let addresses = declared.iter().map(|entry| &entry.part).filter(|other| other.is_address());
    !m.wire.blockers.is_empty()
        && addresses
            .filter(|address| !part.is_address() || *address == part)
            .all(|address| is_address_blocked(m, address))
}

fn is_address_blocked(m: &ObservedMember<'_>, address: &ServicePart) -> bool {
    m.wire.blockers.iter().any(|blocker| match address {
        ServicePart::Vip(vip) => blocker.vips.contains(&vip.to_string()),
        _ => blocker.elastic_ips,
    })
}

/// An HAProxy that serves nothing at all has a problem of its own.
fn proxies_down(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let why = m.haproxy.why_down.as_ref()?;
    if m.requests.serves_nobody {
        return None;
    }
    let is_optional = m.peer.proxies_down > Some(0)
        && !m.peer.are_all_proxies_down
        && m.peer.declared.lacking_for(ServicePartFault::Down).next().is_none();
    let remark = if m.requests.idle_without_servers {
        Some(
            "no server is up, and vipd cannot tell whether HAProxy answers the clients itself: some requests fail, or too \
             few have come to a frontend that is in health.required_backends, or that binds a service port in haproxy.cfg"
                .to_owned(),
        )
    } else {
        is_optional.then(|| "this moves no client unless health.required_backends has the name".to_owned())
    };
    let remedy = match m.peer.proxies_down {
        Some(0) => "repair the servers of that backend",
        _ => "bring that backend or frontend up again",
    };
    let problem =
        Problem::new(ProblemKind::ProxiesDown, format!("HAProxy on {who} cannot serve every request"));
    Some(Problem { remarks: remark.into_iter().collect(), ..problem }.because(why).with_remedy(remedy))
}

fn missing_backends(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let declared = &m.peer.declared;
    let missing: Vec<&ServicePart> = declared.lacking_for(ServicePartFault::Missing).collect();
    (!missing.is_empty()).then(|| {
        Problem::new(ProblemKind::BackendUnchecked, format!("HAProxy on {who} lacks a required backend"))
            .because(&format!("haproxy.cfg has no {}", NameList::of(&missing)))
            .with_remedy("correct the name in health.required_backends, or add the backend to haproxy.cfg")
    })
}

fn empty_backends(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let declared = &m.peer.declared;
    let empty: Vec<&ServicePart> = declared.lacking_for(ServicePartFault::Empty).collect();
    (!empty.is_empty()).then(|| {
        Problem::new(ProblemKind::BackendUnchecked, format!("HAProxy on {who} lacks a required backend"))
            .because(&format!("only other members have servers in {}", NameList::of(&empty)))
            .with_remedy("add the servers to haproxy.cfg, or take the name out of health.required_backends")
    })
}

fn backups_only(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    if m.peer.on_backups.is_empty() {
        return None;
    }
    let names = NameList::of(&m.peer.on_backups);
    let subject = names.pick("backend", "backends");
    let summary = format!("{subject} {names} on {who} {} on backup servers alone", names.pick("runs", "run"));
    let problem =
        Problem::new(ProblemKind::BackupsOnly, summary).with_remedy("bring the active servers up again");
    Some(problem.with_remark(
        "other members' clients avoid this member, but its own stay, because a backup can be a real server",
    ))
}
