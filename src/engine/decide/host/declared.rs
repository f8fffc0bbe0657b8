//! Builds this member's list of the declared parts, from its sockets, HAProxy's backends and the other members' probes.
//!
//! A part is *expected* once it has worked on every member, and until its name leaves the configuration. So a part that is
//! still being added, or that never had a listener, is not. The members pass that knowledge on in their reports, which is how
//! a new host learns what the cluster used to serve.

use std::collections::BTreeMap;

use crate::decide::timing::UNATTENDED_LIMIT;
use crate::decide::{Engine, PeerReport};
use vipd_model::{
    BackendStates, DeclaredService, DeclaredServicePart, Health, ServicePart, ServicePartFault,
    ServicePartState,
};

impl Engine {
    pub fn declared(&self) -> &DeclaredService {
        &self.declared
    }

    pub(crate) fn next_declared(&self) -> DeclaredService {
        let backends = self.health_summary.proxies_down.as_ref().map(|down| &down.backends);
        let states: BTreeMap<ServicePart, ServicePartState> =
            backends.into_iter().flat_map(BackendStates::parts).collect();
        self.declared_parts()
            .into_iter()
            .map(|part| self.next_declared_part(part, backends, &states))
            .collect()
    }

    fn next_declared_part(
        &self,
        part: ServicePart,
        backends: Option<&BackendStates>,
        states: &BTreeMap<ServicePart, ServicePartState>,
    ) -> DeclaredServicePart {
        let seen = states.get(&part).or_else(|| self.contacts.view().parts.get(&part)).copied();
        let has_servers = match &part {
            ServicePart::Backend(name) => backends.and_then(|all| all.has_servers.get(name)).copied(),
            ServicePart::Port(_) | ServicePart::Vip(_) | ServicePart::ElasticIps => None,
        };
        let is_expected = self.declared.expects(&part) || self.is_expected_by_peer(&part);
        let mut entry = self.judge_part(
            DeclaredServicePart { part, state: ServicePartState::Unknown, is_expected, has_servers },
            seen,
        );
        entry.is_expected = is_expected || self.works_everywhere(&entry);
        entry
    }

    fn declared_parts(&self) -> Vec<ServicePart> {
        let reloadable = &self.settings.reloadable;
        let mut parts: Vec<ServicePart> =
            reloadable.service_ports.iter().copied().map(ServicePart::Port).collect();
        parts.extend(reloadable.required_backends.iter().cloned().map(ServicePart::Backend));
        if !reloadable.service_ports.is_empty() {
            parts.extend(self.settings.vips.iter().copied().map(ServicePart::Vip));
            parts.extend(self.settings.elastic_ips.first().map(|_| ServicePart::ElasticIps));
        }
        parts
    }

    /// Judges the state of `entry`. `seen` is what the sockets or HAProxy show of its part.
    fn judge_part(&self, entry: DeclaredServicePart, seen: Option<ServicePartState>) -> DeclaredServicePart {
        let before = self.declared.get(&entry.part);
        let state = match (&entry.part, seen) {
            _ if self.is_witness(&self.settings.me) => {
                return DeclaredServicePart { has_servers: None, ..entry };
            }
            // The other members have to know what the clients of a dead HAProxy used to get.
            (_, None) if self.health().is_unhealthy() => {
                return DeclaredServicePart {
                    is_expected: entry.is_expected,
                    ..before.cloned().unwrap_or(entry)
                };
            }
            (_, None) => ServicePartState::Unknown,
            (port, Some(ServicePartState::HostOnly))
                if entry.is_expected || self.is_offered_elsewhere(port) =>
            {
                ServicePartState::Lacking(ServicePartFault::BoundElsewhere)
            }
            (ServicePart::Port(port), Some(ServicePartState::Served)) if self.is_port_closed(*port) => {
                ServicePartState::Lacking(ServicePartFault::Closed)
            }
            (ServicePart::Backend(name), Some(ServicePartState::Served)) if self.lacks_servers(&entry) => {
                // The backend stays down when its clients have left. Otherwise they could return, and leave again.
                let is_down = before.is_some_and(DeclaredServicePart::is_down_as_empty)
                    || self.rejections.has_turned_away(name, self.now);
                ServicePartState::Lacking(if is_down {
                    ServicePartFault::Down
                } else {
                    ServicePartFault::Empty
                })
            }
            (_, Some(state)) => state,
        };
        DeclaredServicePart { state, ..entry }
    }

    /// A closed port stays so when an observer is lost. But a port that is closed on every member is no difference between
    /// them, in whatever order it was closed.
    fn is_port_closed(&self, port: u16) -> bool {
        let was_closed = self.declared.state(&ServicePart::Port(port))
            == ServicePartState::Lacking(ServicePartFault::Closed);
        self.port_reachability.is_closed(port, was_closed && self.members().is_open_elsewhere(port))
    }

    /// A backend that is empty on every member may be so on purpose, as one that only redirects.
    fn lacks_servers(&self, backend: &DeclaredServicePart) -> bool {
        backend.has_servers == Some(false)
            && self
                .other_haproxy_reports()
                .flatten()
                .any(|peer| self.is_report_current(peer) && peer_has_servers(peer, &backend.part))
    }

    /// Returns true if `report` still shows what that member's HAProxy has. A member whose HAProxy is down repeats its last
    /// list, and misses the templates. A restart of its vipd changes nothing, so a silent member counts for a while.
    fn is_report_current(&self, report: &PeerReport) -> bool {
        !matches!(report.health, Health::Unhealthy(_) | Health::Absent(_))
            && self.now.since(report.received_at) < UNATTENDED_LIMIT
    }

    /// Returns true if another member offers the port to clients.
    fn is_offered_elsewhere(&self, port: &ServicePart) -> bool {
        self.other_haproxy_reports()
            .flatten()
            .any(|peer| peer.declared.state(port) == ServicePartState::Served)
    }

    fn is_expected_by_peer(&self, part: &ServicePart) -> bool {
        self.peers.values().any(|peer| peer.is_reachable && peer.declared.expects(part))
    }

    /// Clients have never had a port that is only on the hosts' own addresses.
    fn works_everywhere(&self, own: &DeclaredServicePart) -> bool {
        let serves = |peer: &PeerReport| peer.declared.state(&own.part) == ServicePartState::Served;
        own.state == ServicePartState::Served
            && self.raft.is_voter(&self.settings.me)
            && self.other_haproxy_reports().all(|peer| peer.is_some_and(serves))
    }

    /// The last report of each other voter that is no witness.
    fn other_haproxy_reports(&self) -> impl Iterator<Item = Option<&PeerReport>> {
        let proxies = self.raft.members().map(|(_, member)| member).filter(|member| !member.witness);
        let others =
            proxies.filter(|member| member.name != self.settings.me && self.raft.is_voter(&member.name));
        others.map(|member| self.peers.get(&member.name))
    }
}

fn peer_has_servers(peer: &PeerReport, part: &ServicePart) -> bool {
    peer.declared.get(part).is_some_and(|there| there.has_servers == Some(true))
}
