//! Builds this member's list of the declared parts, from its sockets, HAProxy's backends and the other members' probes.
//!
//! A part is *expected* once it has worked on every member, and until its name leaves the configuration. So a part that is
//! still being added, or that never had a listener, is not. The members pass that knowledge on in their reports, which is how
//! a new host learns what the cluster used to serve.

use std::collections::BTreeMap;

use super::{Engine, Peer};
use vipd_model::{Declared, DeclaredPart, Lack, Part, PartState};

impl Engine {
    pub fn declared(&self) -> &Declared {
        &self.declared
    }

    pub(super) fn next_declared(&self) -> Declared {
        let mut backends = BTreeMap::new();
        if let Some(down) = &self.checkup.proxies_down {
            let unpublished = down.unpublished.iter().cloned().map(Part::Backend);
            backends.extend(down.backends.parts());
            backends.extend(unpublished.map(|backend| (backend, PartState::Lacking(Lack::Unpublished))));
        }
        let judge = |part: Part| {
            let seen = backends.get(&part).or_else(|| self.contacts.view().parts.get(&part));
            let state = self.state_of(&part, seen.copied());
            DeclaredPart { is_expected: self.is_expected(&part, state), part, state }
        };
        self.declared_parts().map(judge).collect()
    }

    fn declared_parts(&self) -> impl Iterator<Item = Part> {
        let (settings, ports) = (&self.settings, self.settings.tunable.service_ports);
        let backends = settings.tunable.required_backends.iter().cloned().map(Part::Backend);
        let elastic_ips = settings.elastic_ips.first().map(|_| Part::ElasticIps);
        let addresses = settings.vips.iter().copied().map(Part::Vip).chain(elastic_ips);
        ports.iter().map(Part::Port).chain(backends).chain(addresses.filter(move |_| !ports.is_empty()))
    }

    /// `seen` is what the sockets or HAProxy show of `part`.
    fn state_of(&self, part: &Part, seen: Option<PartState>) -> PartState {
        let before = self.declared.state(part);
        let was_closed = before == PartState::Lacking(Lack::Closed);
        match (part, seen) {
            _ if self.is_witness(&self.settings.me) => PartState::Unknown,
            // The other members have to know what the clients of a dead HAProxy used to get.
            (_, None) if self.health().is_unhealthy() => before,
            (_, None) => PartState::Unknown,
            (_, Some(PartState::HostOnly)) if self.is_meant_for_clients(part) => {
                PartState::Lacking(Lack::BoundElsewhere)
            }
            (Part::Port(port), Some(PartState::Served)) if self.reachability.is_closed(*port, was_closed) => {
                PartState::Lacking(Lack::Closed)
            }
            (_, Some(state)) => state,
        }
    }

    /// Returns true if another member offers the port to clients.
    fn is_meant_for_clients(&self, port: &Part) -> bool {
        self.other_servers().flatten().any(|peer| peer.declared.state(port) == PartState::Served)
    }

    fn is_expected(&self, part: &Part, state: PartState) -> bool {
        let is_told = || self.peers.values().any(|peer| peer.reachable && peer.declared.expects(part));
        // Clients have never had a port that is only on the hosts' own addresses. Version 0.6 does not say where a port is.
        let works_on = |peer: &Peer| match peer.declared.state(part) {
            PartState::HostOnly => peer.declared.is_inferred,
            state => state == PartState::Served,
        };
        let works_on_others = || self.other_servers().all(|peer| peer.is_some_and(works_on));
        let works_everywhere =
            || self.raft.is_voter(&self.settings.me) && state == PartState::Served && works_on_others();
        // Version 0.6 cannot say what it expects, and the image that brings the upgrade may be the broken one.
        let worked_before_upgrade = || {
            let has_older = self.other_servers().flatten().any(|peer| peer.declared.is_inferred);
            has_older && works_on_others()
        };
        self.declared.expects(part) || is_told() || works_everywhere() || worked_before_upgrade()
    }

    /// The last report of each other voter that is no witness.
    fn other_servers(&self) -> impl Iterator<Item = Option<&Peer>> {
        let servers = self.raft.members().map(|(_, member)| member).filter(|member| !member.witness);
        let others =
            servers.filter(|member| member.name != self.settings.me && self.raft.is_voter(&member.name));
        others.map(|member| self.peers.get(&member.name))
    }
}
