//! Warns of the declared parts that a member lacks, and of other backends that are down.

use super::problems::may_serve;
use vipd_api::advice::without_declared_parts;
use vipd_api::problem::{Kind, Names, per_member};
use vipd_api::proto::{self, Problem};
use vipd_api::report::{read_declared, read_rejections};
use vipd_model::{Lack, Part, PartState};

pub(super) fn warnings(members: &[proto::Member]) -> Vec<Problem> {
    let serving = || members.iter().filter(|m| may_serve(m));
    let running = members.iter().filter(|m| (m.reachable || may_serve(m)) && !m.haproxy_blamed);
    let mut all = per_member(running, unbound_ports);
    all.extend(per_member(serving(), wrong_bind));
    all.extend(per_member(serving(), proxies_down));
    all.extend(per_member(serving(), missing_backends));
    all.extend(without_declared_parts(members));
    all
}

fn unbound_ports(m: &proto::Member, who: &Names) -> Option<Problem> {
    let unbound: Vec<u16> = read_declared(m).unbound_ports().collect();
    (!unbound.is_empty()).then(|| {
        let ports = Names::of(&unbound);
        let summary = format!("nothing listens on {} {ports} on {who}", ports.pick("port", "ports"));
        Problem::new(Kind::PortUnbound, summary)
            .with_remedy("add a bind line to haproxy.cfg, or take the port out of health.service_ports")
    })
}

/// Reports ports that listen, but not where the clients arrive. A blocker says the same, and names the `bind` line.
fn wrong_bind(m: &proto::Member, who: &Names) -> Option<Problem> {
    let declared = read_declared(m);
    let has_port = declared.iter().any(|entry| matches!(entry.part, Part::Port(_)) && entry.state.works());
    let elsewhere = declared.lacking().find(|entry| entry.state == PartState::Lacking(Lack::BoundElsewhere));
    let lacking = elsewhere.or(declared.lost().find(|entry| entry.part.is_address() && has_port))?;
    m.blockers.is_empty().then(|| {
        Problem::new(Kind::PortUnbound, format!("HAProxy on {who} lacks {lacking}")).with_remedy(format!(
            "bind a wildcard address in haproxy.cfg, or {}",
            lacking.part.how_to_retire()
        ))
    })
}

/// An HAProxy that serves nothing at all has a problem of its own.
fn proxies_down(m: &proto::Member, who: &Names) -> Option<Problem> {
    let is_optional = m.proxies_down > Some(0)
        && !m.all_proxies_down
        && read_declared(m).lacking_for(Lack::Down).next().is_none();
    let remark =
        is_optional.then(|| "this moves no client unless health.required_backends has the name".to_owned());
    (!m.proxies_down_reason.is_empty() && !read_rejections(m).serves_nobody).then(|| {
        let problem = Problem::new(Kind::ProxiesDown, format!("HAProxy on {who} cannot serve every request"));
        Problem { remarks: Vec::from_iter(remark), ..problem }
            .because(&m.proxies_down_reason)
            .with_remedy("bring that backend or frontend up again")
    })
}

fn missing_backends(m: &proto::Member, who: &Names) -> Option<Problem> {
    let declared = read_declared(m);
    let missing: Vec<&Part> = declared.lacking_for(Lack::Missing).collect();
    (!missing.is_empty()).then(|| {
        Problem::new(Kind::BackendUnchecked, format!("HAProxy on {who} lacks a required backend"))
            .because(&format!("haproxy.cfg has no {}", Names::of(&missing)))
            .with_remedy("correct the name in health.required_backends, or add the backend to haproxy.cfg")
    })
}
