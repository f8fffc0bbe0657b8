//! Builds this member's list of the declared parts, from its sockets, HAProxy's backends and the other members' probes.
//!
//! A part is *expected* once it has worked on every member, and until its name leaves the configuration. So a part that is
//! still being added, or that never had a listener, is not. The members pass that knowledge on in their reports, which is how
//! a new host learns what the cluster used to serve.

use std::collections::BTreeMap;

use crate::decide::timing::UNATTENDED_LIMIT;
use crate::decide::{Engine, Peer};
use vipd_model::{Backends, Declared, DeclaredPart, Health, Lack, Part, PartState};

impl Engine {
    pub fn declared(&self) -> &Declared {
        &self.declared
    }

    pub(crate) fn next_declared(&self) -> Declared {
        let backends = self.checkup.proxies_down.as_ref().map(|down| &down.backends);
        let states: BTreeMap<Part, PartState> = backends.into_iter().flat_map(Backends::parts).collect();
        let judge = |part: Part| {
            let seen = states.get(&part).or_else(|| self.contacts.view().parts.get(&part)).copied();
            let has_servers = match &part {
                Part::Backend(name) => backends.and_then(|all| all.has_servers.get(name)).copied(),
                Part::Port(_) | Part::Vip(_) | Part::ElasticIps => None,
            };
            let is_expected = self.declared.expects(&part) || self.is_told_to_expect(&part);
            let mut entry = self
                .with_state(DeclaredPart { part, state: PartState::Unknown, is_expected, has_servers }, seen);
            entry.is_expected = is_expected || self.works_everywhere(&entry);
            entry
        };
        self.declared_parts().into_iter().map(judge).collect()
    }

    fn declared_parts(&self) -> Vec<Part> {
        let tunable = &self.settings.tunable;
        let mut parts: Vec<Part> = tunable.service_ports.iter().copied().map(Part::Port).collect();
        parts.extend(tunable.required_backends.iter().cloned().map(Part::Backend));
        if !tunable.service_ports.is_empty() {
            parts.extend(self.settings.vips.iter().copied().map(Part::Vip));
            parts.extend(self.settings.elastic_ips.first().map(|_| Part::ElasticIps));
        }
        parts
    }

    /// Judges the state of `entry`. `seen` is what the sockets or HAProxy show of its part.
    fn with_state(&self, entry: DeclaredPart, seen: Option<PartState>) -> DeclaredPart {
        let before = self.declared.get(&entry.part);
        let state = match (&entry.part, seen) {
            _ if self.is_witness(&self.settings.me) => return DeclaredPart { has_servers: None, ..entry },
            // The other members have to know what the clients of a dead HAProxy used to get.
            (_, None) if self.health().is_unhealthy() => {
                return DeclaredPart { is_expected: entry.is_expected, ..before.cloned().unwrap_or(entry) };
            }
            (_, None) => PartState::Unknown,
            (port, Some(PartState::HostOnly)) if entry.is_expected || self.is_offered_elsewhere(port) => {
                PartState::Lacking(Lack::BoundElsewhere)
            }
            (Part::Port(port), Some(PartState::Served)) if self.is_closed(*port) => {
                PartState::Lacking(Lack::Closed)
            }
            (Part::Backend(name), Some(PartState::Served)) if self.lacks_servers(&entry) => {
                // The backend stays down when its clients have left. Otherwise they could return, and leave again.
                let is_down = before.is_some_and(DeclaredPart::is_down_as_empty)
                    || self.rejections.has_turned_away(name, self.now);
                PartState::Lacking(if is_down { Lack::Down } else { Lack::Empty })
            }
            (_, Some(state)) => state,
        };
        DeclaredPart { state, ..entry }
    }

    /// A closed port stays so when an observer is lost. But a port that is closed on every member is no difference between
    /// them, in whatever order it was closed.
    fn is_closed(&self, port: u16) -> bool {
        let was_closed = self.declared.state(&Part::Port(port)) == PartState::Lacking(Lack::Closed);
        self.reachability.is_closed(port, was_closed && self.members().is_open_elsewhere(port))
    }

    /// A backend that is empty on every member may be so on purpose, as one that only redirects.
    fn lacks_servers(&self, backend: &DeclaredPart) -> bool {
        let has_servers = |peer: &Peer| {
            peer.declared.get(&backend.part).is_some_and(|there| there.has_servers == Some(true))
        };
        backend.has_servers == Some(false)
            && self.other_proxies().flatten().any(|peer| self.may_vouch(peer) && has_servers(peer))
    }

    /// Returns true if `report` still shows what that member's HAProxy has. A member whose HAProxy is down repeats its last
    /// list, and misses the templates. A restart of its vipd changes nothing, so a silent member counts for a while.
    fn may_vouch(&self, report: &Peer) -> bool {
        !matches!(report.health, Health::Unhealthy(_) | Health::Absent(_))
            && self.now.since(report.heard) < UNATTENDED_LIMIT
    }

    /// Returns true if another member offers the port to clients.
    fn is_offered_elsewhere(&self, port: &Part) -> bool {
        self.other_proxies().flatten().any(|peer| peer.declared.state(port) == PartState::Served)
    }

    fn is_told_to_expect(&self, part: &Part) -> bool {
        self.peers.values().any(|peer| peer.reachable && peer.declared.expects(part))
    }

    /// Clients have never had a port that is only on the hosts' own addresses.
    fn works_everywhere(&self, own: &DeclaredPart) -> bool {
        let serves = |peer: &Peer| peer.declared.state(&own.part) == PartState::Served;
        own.state == PartState::Served
            && self.raft.is_voter(&self.settings.me)
            && self.other_proxies().all(|peer| peer.is_some_and(serves))
    }

    /// The last report of each other voter that is no witness.
    fn other_proxies(&self) -> impl Iterator<Item = Option<&Peer>> {
        let proxies = self.raft.members().map(|(_, member)| member).filter(|member| !member.witness);
        let others =
            proxies.filter(|member| member.name != self.settings.me && self.raft.is_voter(&member.name));
        others.map(|member| self.peers.get(&member.name))
    }
}
