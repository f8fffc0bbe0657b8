//! Warns of backends that are down but move no client, and of required backends that vipd cannot compare.

use super::View;
use vipd_api::problem::{Kind, Names, per_member};
use vipd_api::proto::{self, Problem};
use vipd_api::words::HealthState;

impl View<'_> {
    pub(super) fn backend_warnings(&self, members: &[proto::Member]) -> Vec<Problem> {
        let healthy = || members.iter().filter(|m| m.reachable && m.health() == HealthState::Healthy);
        let mut all = per_member(healthy(), proxies_down);
        all.extend(per_member(healthy(), missing_backends));
        if !self.config.health.required_backends.is_empty() {
            all.extend(per_member(healthy(), cannot_compare));
        }
        all
    }
}

/// An HAProxy that serves nothing at all has a problem of its own.
pub(super) fn proxies_down(m: &proto::Member, who: &Names) -> Option<Problem> {
    let is_optional = m.backends.as_ref().is_none_or(|backends| backends.down.is_empty());
    let remark =
        is_optional.then(|| "this moves no client unless health.required_backends has the name".to_owned());
    (m.proxies_down > Some(0) && !m.all_proxies_down).then(|| {
        let problem = Problem::new(Kind::ProxiesDown, format!("HAProxy on {who} cannot serve every request"));
        Problem { remarks: Vec::from_iter(remark), ..problem }
            .because(&m.proxies_down_reason)
            .with_remedy("bring that backend or frontend up again")
    })
}

fn missing_backends(m: &proto::Member, who: &Names) -> Option<Problem> {
    let missing = &m.backends.as_ref().filter(|backends| !backends.missing.is_empty())?.missing;
    Some(
        Problem::new(Kind::BackendUnchecked, format!("HAProxy on {who} lacks a required backend"))
            .because(&format!("haproxy.cfg has no {}", Names::of(missing)))
            .with_remedy("correct the name in health.required_backends, or add the backend to haproxy.cfg"),
    )
}

/// Only version 0.5 counts its proxies without reporting its backends.
fn cannot_compare(m: &proto::Member, who: &Names) -> Option<Problem> {
    (m.proxies_down.is_some() && m.backends.is_none()).then(|| {
        let summary = format!("health.required_backends moves no clients to or from {who}");
        Problem::new(Kind::BackendUnchecked, summary)
            .because("vipd 0.5 does not report its backends")
            .with_remedy("upgrade vipd there")
    })
}
