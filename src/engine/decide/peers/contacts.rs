//! What this member observes directly about each other member, and shares in its reports.
//!
//! - A member that stops hearing from a peer reports that peer as *missed*. Every other member then requests a report
//!   from the missed peer, and passes on the result. This keeps the leader from mistaking a broken link for a lost
//!   member.
//! - Every member probes the service ports of the others. The probed host's kernel responds even if vipd is not running
//!   there.
//! - A kernel also responds for a frozen HAProxy. So while the vipd of a member with an Elastic IP is silent without
//!   having exited, the others *ask* its HAProxy: they connect, close their direction, and wait for an answer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use crate::decide::choice::evidence::reachability::UnreachablePortFinding;
use crate::decide::choice::evidence::service::ServiceGrade;
use crate::decide::timing::{ROUTE_LAG_MAX, STALL_MEMORY, UNATTENDED_LIMIT};
use crate::decide::{Effect, Engine, PeerReport};
use vipd_model::{
    BackendCheckIntervals, Health, MemberDescription, Name, PORTS_MAX, PortSet, ServicePart,
    ServicePartState, Time, UnreachablePortPolicy,
};

/// What one member, the *observer*, knows about its connectivity to another member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PeerConnectivity {
    /// True if the observer has lost contact with the other member's vipd.
    pub is_missed: bool,
    /// Whether the other member serves clients, according to its own report. This is a second opinion for peers that
    /// have lost contact with that member. It is set only if the observer received the report after learning of the
    /// lost contact.
    pub serves: Option<bool>,
    /// Whether the report used for `serves` shows a failure of the member's HAProxy or service port.
    pub has_failed: bool,
    pub ports: ProbedPorts,
    /// Whether the other member's HAProxy answers on the connections that its kernel accepts. `None` if it is not being
    /// asked, or if the result is not clear yet.
    pub haproxy_answers: Option<bool>,
    /// True while the observer waits for the other member's vipd to restart.
    pub is_restart_awaited: bool,
}

/// The results of probing one member's service ports.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ProbedPorts {
    pub open: PortSet,
    /// The ports that used to accept probes, but no longer do.
    pub closed: PortSet,
    /// The ports that have never accepted a probe, although they are [expected](PortProbePlan::expected_ports) to.
    pub unanswered: PortSet,
}

impl ProbedPorts {
    pub fn misses(self, port: u16) -> bool {
        self.closed.contains(port) || self.unanswered.contains(port)
    }

    pub fn is_any_open(self) -> bool {
        !self.open.is_empty()
    }

    /// Returns true if ports used to accept probes, and none does now.
    pub fn are_all_closed(self) -> bool {
        !self.is_any_open() && !self.closed.is_empty()
    }
}

/// The instructions for the probe task.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PortProbePlan {
    /// The service ports to probe on each other member. The flag is true if the result is needed urgently.
    pub targets: BTreeMap<Name, (Vec<SocketAddr>, bool)>,
    /// The ports that should answer: those that the operator has named, and those that are reached on some member. Any
    /// other port may be closed on purpose, so the task gives it up after one attempt.
    pub expected_ports: PortSet,
    /// The members whose HAProxy has to be asked, because no vipd checks it.
    pub unattended: BTreeSet<Name>,
    /// `health.service_ports`. If it is empty, the local ports are derived from HAProxy's configuration.
    pub named_ports: BTreeSet<u16>,
    /// Whether the probe task should look up the local HAProxy's listening ports. False while HAProxy is unhealthy,
    /// and on a witness.
    pub lists_ports: bool,
    /// Whether HAProxy passes its checks. When this changes, the probe task looks up the listening ports again, because
    /// HAProxy may have just started.
    pub is_healthy: bool,
    /// HAProxy's process id. The task looks up the ports again when it changes, because a reload may add or remove one.
    pub haproxy_process: Option<u32>,
    /// True if HAProxy is known to have no disabled frontend.
    pub are_frontends_enabled: bool,
    /// The secondary addresses on which the Elastic IPs arrive.
    pub private_ips: Vec<IpAddr>,
    /// The local ports that the other members cannot connect to.
    pub suspected_ports: PortSet,
    /// HAProxy has no free slot somewhere, so the task looks whether clients wait for one.
    pub is_at_maxconn: bool,
    /// This member is drained and has lately had an Elastic IP, so the task looks whether new clients still arrive.
    pub watches_arrivals: bool,
}

/// What the probe task has found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PortProbeView {
    /// Where the others can probe this member.
    pub own_ports: Vec<SocketAddr>,
    /// What this host's sockets show of the declared parts.
    pub parts: BTreeMap<ServicePart, ServicePartState>,
    /// The frontends that bind a service port. `None` if haproxy.cfg does not tell.
    pub service_frontends: Option<BTreeSet<String>>,
    pub check_intervals: BackendCheckIntervals,
    pub ports: BTreeMap<Name, ProbedPorts>,
    /// The members that refuse connections to all ports that used to be open, as opposed to not responding.
    pub refusing_members: BTreeSet<Name>,
    /// For the unattended members: whether HAProxy answers.
    pub haproxy_answers: BTreeMap<Name, bool>,
    /// The local ports on which a client has lately completed a handshake. `None` until the sockets have been sampled
    /// for the current suspected ports.
    pub handshakes: Option<PortSet>,
    /// HAProxy is full, but no connection has lately been waiting to be accepted.
    pub is_nobody_waiting: bool,
    /// A new client has lately connected. False unless the plan watches the arrivals.
    pub has_arrivals: bool,
}

#[derive(Debug, Default)]
pub(crate) struct PeerConnectivityTracker {
    /// For each `(observer, member)` pair, when we learned that the observer had lost contact with the member.
    missed: BTreeMap<(Name, Name), Time>,
    /// The contacts as they were last announced.
    announced: BTreeMap<Name, PeerConnectivity>,
    plan: PortProbePlan,
    view: PortProbeView,
}

impl PeerConnectivityTracker {
    pub(crate) fn on_probed(&mut self, view: PortProbeView) {
        self.view = view;
    }

    pub(crate) fn view(&self) -> &PortProbeView {
        &self.view
    }

    /// Replaces the set of `(observer, member)` pairs that have lost contact. Each pair comes with the time at which we
    /// learned of the loss. Known pairs keep their original time.
    pub(crate) fn set_missed(&mut self, missed: Vec<((Name, Name), Time)>) {
        let known = std::mem::take(&mut self.missed);
        for (pair, learned) in missed {
            self.missed.insert(pair.clone(), known.get(&pair).copied().unwrap_or(learned));
        }
    }

    /// Returns when we last learned that some member had lost contact with `name`.
    fn missed_since(&self, name: &Name) -> Option<Time> {
        self.missed.iter().filter(|((_, missed), _)| missed == name).map(|(_, since)| *since).max()
    }

    pub(crate) fn publish(
        &mut self,
        contacts: BTreeMap<Name, PeerConnectivity>,
        plan: PortProbePlan,
        out: &mut Vec<Effect>,
    ) {
        if contacts != self.announced {
            self.announced = contacts;
            out.push(Effect::PublishReport);
        }
        if plan != self.plan {
            self.plan = plan.clone();
            out.push(Effect::Probe(plan));
        }
    }
}

impl Engine {
    /// Returns the `(observer, member)` pairs that have lost contact, according to our own standings and the other
    /// members' reports.
    pub(crate) fn missed_members(&self) -> Vec<((Name, Name), Time)> {
        let own = self.standings.iter().filter(|(_, record)| record.is_missed);
        let mut all: Vec<_> =
            own.map(|(name, _)| ((self.settings.me.clone(), name.clone()), self.now)).collect();
        for (asker, report) in self.peers.iter().filter(|(_, report)| report.is_reachable) {
            let missed = report.contacts.iter().filter(|(_, contact)| contact.is_missed);
            all.extend(missed.map(|(name, _)| ((asker.clone(), name.clone()), report.received_at)));
        }
        all
    }

    pub(crate) fn contact_with(&self, name: &Name) -> PeerConnectivity {
        let asked = self.contacts.missed_since(name);
        let answer = self
            .peers
            .get(name)
            .filter(|report| report.is_reachable && asked.is_some_and(|at| report.received_at >= at));
        let is_in_doubt = self.standings.get(name).is_some_and(|record| record.may_share_failure);
        PeerConnectivity {
            is_missed: self.standings.get(name).is_some_and(|record| record.is_missed),
            serves: answer.map(|report| ServiceGrade::of(report).is_up() || is_in_doubt),
            has_failed: answer.is_some_and(|report| self.shows_failure(report)),
            ports: self.contacts.view.ports.get(name).copied().unwrap_or_default(),
            haproxy_answers: self.contacts.view.haproxy_answers.get(name).copied(),
            is_restart_awaited: self.peer_restarts.is_waiting_for(name),
        }
    }

    /// This member's view of each other member, omitting empty entries.
    pub(crate) fn contacts(&self) -> BTreeMap<Name, PeerConnectivity> {
        let others =
            self.raft.nodes.values().map(|member| &member.name).filter(|name| **name != self.settings.me);
        let contacts = others.map(|name| (name.clone(), self.contact_with(name)));
        contacts.filter(|(_, contact)| *contact != PeerConnectivity::default()).collect()
    }

    pub(crate) fn probe_plan(&self) -> PortProbePlan {
        let named_ports = &self.settings.reloadable.service_ports;
        let probed: PortSet = named_ports.iter().copied().take(PORTS_MAX).collect();
        let is_probing = self.settings.reloadable.on_unreachable != UnreachablePortPolicy::Off;
        let private_ips =
            self.settings.elastic_ips.iter().filter_map(|ip| self.private_ip(&self.settings.me, ip));
        let of_clients = PortProbePlan {
            private_ips: private_ips.map(IpAddr::V4).collect(),
            is_at_maxconn: !self.health_summary.no_slot.is_empty(),
            watches_arrivals: self.ledger.drained.contains(&self.settings.me)
                && self.has_had_elastic_ip_within(ROUTE_LAG_MAX),
            ..PortProbePlan::default()
        };
        // The declared parts need a list of the local sockets, also without probes.
        if !is_probing && named_ports.is_empty() {
            return of_clients;
        }
        let others = self.raft.members().filter(|(_, member)| is_probing && member.name != self.settings.me);
        let targets = others.filter_map(|(_, member)| {
            let name = &member.name;
            let report = self.peers.get(&member.name);
            let mut ports =
                report.map(|report| report.service_ports.clone()).or_else(|| self.presumed_ports(member))?;
            ports.retain(|address| probed.is_empty() || probed.contains(address.port()));
            let is_stopping = report.is_some_and(|report| report.is_stopping);
            // A new leader may leave the clients on the HAProxy of an owner whose vipd has exited.
            let has_clients = self.ledger.owner() == Some(name) && report.is_some_and(PeerReport::is_gone);
            // Without a leader, only the probes notice soon that a host is lost.
            let is_unwatched = self.peer_restarts.is_waiting_for(name)
                || (self.peer_restarts.holds_elections() && self.ledger.assignment.has_member(name));
            let is_urgent =
                is_stopping || has_clients || is_unwatched || self.contacts.missed_since(name).is_some();
            Some((name.clone(), (ports, is_urgent)))
        });
        let targets: BTreeMap<_, _> = targets.collect();
        PortProbePlan {
            expected_ports: if probed.is_empty() { self.reached_ports() } else { probed },
            unattended: targets.keys().filter(|name| self.is_unattended(name)).cloned().collect(),
            targets,
            named_ports: named_ports.clone(),
            lists_ports: !self.health().is_unhealthy() && !self.is_witness(&self.settings.me),
            is_healthy: matches!(self.health(), Health::Healthy | Health::NotChecked),
            haproxy_process: self.health_summary.process,
            are_frontends_enabled: self
                .health_summary
                .proxies_down
                .as_ref()
                .is_some_and(|down| !down.has_disabled_frontend),
            suspected_ports: self.port_reachability.suspected_ports(),
            ..of_clients
        }
    }

    /// The ports that some member reaches on some host.
    fn reached_ports(&self) -> PortSet {
        let reports = self.peers.values().filter(|report| report.is_reachable);
        let theirs = reports.flat_map(|report| report.contacts.values()).map(|contact| &contact.ports);
        theirs.chain(self.contacts.view.ports.values()).flat_map(|ports| ports.open.iter()).collect()
    }

    /// Returns true if `name` may have an Elastic IP, and its vipd has fallen silent for every member. That ends some time
    /// after the address should have moved, because asking costs HAProxy's servers a connection each time.
    fn is_unattended(&self, name: &Name) -> bool {
        self.contacts
            .missed_since(name)
            .is_some_and(|since| self.now.since(since) < UNATTENDED_LIMIT + STALL_MEMORY)
            && self.ledger.assignment.may_have_elastic_ip(name)
            && !self.peers.get(name).is_some_and(PeerReport::is_gone)
            && !self.facts().members.is_still_heard(name)
    }

    /// Guesses where to probe `member` if it serves Elastic IPs but has not sent us a report yet. We assume that its
    /// HAProxy uses the same ports as ours. This matters after a restart of the whole cluster: without probes, the last
    /// member to come back would lose its Elastic IPs.
    fn presumed_ports(&self, member: &MemberDescription) -> Option<Vec<SocketAddr>> {
        if !self.ledger.assignment.may_have_elastic_ip(&member.name) {
            return None;
        }
        let peer = member.peer.parse().ok().map(|peer: SocketAddr| peer.ip());
        let hosts = self.presumed_private_ips(&member.name).map(IpAddr::V4).take(1).chain(peer);
        let ports = |host| self.service_ports().iter().map(move |own| SocketAddr::new(host, own.port()));
        Some(hosts.flat_map(ports).collect())
    }

    /// Where the others can probe this member.
    pub(crate) fn service_ports(&self) -> &[SocketAddr] {
        if self.settings.reloadable.on_unreachable == UnreachablePortPolicy::Off {
            &[]
        } else {
            &self.contacts.view.own_ports
        }
    }

    /// Returns the local service port that no other member can reach, if any, with the finding on that port.
    pub(crate) fn closed_port(&self) -> Option<(u16, UnreachablePortFinding)> {
        self.port_reachability.finding()
    }

    /// Returns true if HAProxy's socket is gone although the probes still reach all its ports. The member stays unhealthy, because
    /// another program may have those ports. Only `status` and the metrics read this.
    pub(crate) fn has_socket_moved(&self) -> bool {
        let reports = self.peers.values().filter(|report| report.is_reachable);
        let mut probed = reports.filter_map(|report| report.contacts.get(&self.settings.me));
        self.health_summary.has_only_lost_socket
            && probed.any(|contact| contact.ports.is_any_open() && contact.ports.closed.is_empty())
    }

    /// Returns why clients cannot reach this member. Returns `None` unless the finding is `Unreachable`, which moves
    /// the clients to another member.
    pub(crate) fn why_unreachable(&self) -> Option<String> {
        let (port, _) =
            self.closed_port().filter(|(_, finding)| *finding == UnreachablePortFinding::Unreachable)?;
        Some(format!("no other member can connect to its port {port}"))
    }
}
