//! Whether clients reach the local member, judged by the other members' probes of its service ports.
//!
//! A port is *suspected* if no member can connect to it even though it should be open: it was open before, or the same
//! port is open on another host. If the suspicion is confirmed, the local member reports that it is unhealthy, and a
//! planned move takes its clients elsewhere. A false positive would move clients needlessly, so all of these conditions
//! must hold for [`UNREACHABLE_LIMIT`]:
//!
//! 1. At least two *observers* (members that probe) cannot reach the port, but can reach another member. This rules out
//!    a faulty observer. Some probe must also reach another HAProxy, which rules out a port that is closed on every
//!    host.
//! 2. No client completes a handshake on that port, and HAProxy is not full.
//! 3. The port matters to clients. A port without clients, such as a statistics page, causes no move if another port
//!    has clients.
//!
//! The verdict persists even if the observers restart and forget the port. A fault may also *follow the clients*: after
//! a move, the old server recovers and the new one becomes unreachable. In that case the clients are causing the fault,
//! and another move would not help.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::Facts;
use super::members::MemberState;
use crate::decide::timing::{FOLLOWING_FAULT_PERIOD, UNREACHABLE_LIMIT};
use crate::decide::{Peer, PortUse, Ports, ProbeView};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Name, OnUnreachable, PortSet, Time};

/// The verdict on a service port that the other members can no longer reach. The variants are ordered from worst to
/// best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PortVerdict {
    /// The member counts as unhealthy.
    Unreachable,
    /// The member would count as unhealthy, but `policy.on_unreachable` is `report`.
    Reported,
    /// The member would count as unhealthy, but the clients seem to cause the fault: their previous server was
    /// unreachable too, and recovered after they moved here.
    FollowsClients,
    /// The evidence is too weak for a move. It is not known whether clients are served.
    Unconfirmed,
    /// Clients are served although the probes fail.
    Vetoed,
}

impl PortVerdict {
    pub const ALL: [Self; 5] =
        [Self::Unreachable, Self::Reported, Self::FollowsClients, Self::Unconfirmed, Self::Vetoed];

    /// Returns true if clients may be unable to connect. The member is then chosen only as a last resort.
    pub fn is_risk(self) -> bool {
        self != Self::Vetoed
    }

    pub fn of_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|closure| closure.word() == word)
    }

    /// Returns the name of this verdict, as shown in reports and in `status`.
    pub fn word(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Reported => "reported",
            Self::FollowsClients => "follows-clients",
            Self::Unconfirmed => "unconfirmed",
            Self::Vetoed => "vetoed",
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Suspicion {
    since: Time,
    /// When the other members' probes confirmed the suspicion (condition 1 in the module comment).
    confirmed: Option<Time>,
    closure: Option<PortVerdict>,
}

#[derive(Debug, Default)]
pub struct Reachability {
    suspected: BTreeMap<u16, Suspicion>,
    /// True if at least one other member can connect to one of our service ports.
    has_open_port: bool,
    /// The ports that have clients and answer a probe. Clients are counted only while some port is suspected.
    served_ports: PortSet,
    /// The last peer that was unreachable while it had clients, and when we last saw it in that state. Used to detect a
    /// fault that follows the clients.
    predecessor: Option<(Name, Time)>,
}

impl Reachability {
    pub fn is_suspecting(&self) -> bool {
        !self.suspected.is_empty()
    }

    pub fn suspected_ports(&self) -> PortSet {
        self.suspected.keys().copied().collect()
    }

    pub fn has_open_port(&self) -> bool {
        self.has_open_port
    }

    pub fn served_ports(&self) -> PortSet {
        self.served_ports
    }

    /// The worst verdict, and its port.
    pub fn verdict(&self) -> Option<(u16, PortVerdict)> {
        let verdicts =
            self.suspected.iter().filter_map(|(port, suspicion)| Some((*port, suspicion.closure?)));
        verdicts.min_by_key(|(_, closure)| *closure)
    }

    /// Computes the next state. `is_busy` is true if HAProxy is at capacity.
    pub fn next(&self, facts: &Facts<'_>, view: &ProbeView, is_busy: bool) -> Self {
        let loses_clients = |member: &&MemberState<'_>| {
            member.current_report().is_some_and(|report| report.is_unreachable())
                && facts.has_clients(member.name())
        };
        let losing = facts.members.others.iter().find(loses_clients);
        // Ignore the probes if the health check fails, because the member is unhealthy already.
        let is_judged = !facts.local.health.is_unhealthy() && !facts.members.local.agreed.witness;
        let is_judged = is_judged && facts.settings.tunable.on_unreachable != OnUnreachable::Off;
        let ports = view.own_ports.iter().filter(|_| is_judged).map(|address| address.port());
        let judge = |port: u16| {
            let mut suspicion = self.next_suspicion(facts, port)?;
            // Keep the previous verdict until the sockets have been sampled.
            if let Some(used) = view.used.filter(|_| facts.now.since(suspicion.since) >= UNREACHABLE_LIMIT) {
                suspicion.closure = Some(self.closure(facts, (port, suspicion), used, is_busy));
            }
            Some((port, suspicion))
        };
        let with_clients = view.used.map_or(self.served_ports, |used| used.with_clients);
        let is_open = |port: &u16| {
            facts.members.contacts_with(facts.me()).any(|contact| contact.ports.open.contains(*port))
        };
        Self {
            suspected: ports.filter_map(judge).collect(),
            has_open_port: facts.members.answers_probes(facts.me()),
            served_ports: with_clients.iter().filter(is_open).collect(),
            predecessor: losing
                .map(|member| (member.name().clone(), facts.now))
                .or_else(|| self.predecessor.clone()),
        }
    }

    fn next_suspicion(&self, facts: &Facts<'_>, port: u16) -> Option<Suspicion> {
        let views = || facts.members.contacts_with(facts.me()).map(|contact| contact.ports);
        let before = self.suspected.get(&port).copied();
        let is_missed = before.is_some()
            || views().any(|ports| ports.closed.contains(port))
            || facts.is_observed_elsewhere(port);
        if !is_missed || views().any(|ports| ports.open.contains(port)) {
            return None;
        }
        let suspicion = before.unwrap_or(Suspicion { since: facts.now, confirmed: None, closure: None });
        let has_observers =
            suspicion.closure == Some(PortVerdict::Unreachable) || facts.sound_observers(port) >= 2;
        let is_confirmed =
            (has_observers && facts.is_open_elsewhere(port)) || mutant::on(Mutant::SoundObservers);
        Some(Suspicion {
            confirmed: is_confirmed.then(|| suspicion.confirmed.unwrap_or(facts.now)),
            ..suspicion
        })
    }

    fn closure(
        &self,
        facts: &Facts<'_>,
        (port, suspicion): (u16, Suspicion),
        used: PortUse,
        is_busy: bool,
    ) -> PortVerdict {
        let is_confirmed =
            suspicion.confirmed.is_some_and(|since| facts.now.since(since) >= UNREACHABLE_LIMIT);
        let is_unused = !used.with_clients.is_empty() && !used.with_clients.contains(port);
        let has_handshakes = used.with_handshakes.contains(port) && !mutant::on(Mutant::HandshakeVeto);
        let is_closed_on_purpose =
            is_unused && !used.with_handshakes.is_empty() && !facts.is_open_elsewhere(port);
        if has_handshakes || is_closed_on_purpose {
            PortVerdict::Vetoed
        } else if !is_confirmed || is_busy || is_unused {
            PortVerdict::Unconfirmed
        } else if facts.settings.tunable.on_unreachable != OnUnreachable::Move {
            PortVerdict::Reported
        } else if self.has_followed(facts) {
            PortVerdict::FollowsClients
        } else {
            PortVerdict::Unreachable
        }
    }

    fn has_followed(&self, facts: &Facts<'_>) -> bool {
        let is_recent = |(_, at): &(Name, Time)| facts.now.since(*at) < FOLLOWING_FAULT_PERIOD;
        let has_recovered = |(name, _): &(Name, Time)| {
            facts.members.contacts_with(name).any(|contact| contact.ports.are_all_open())
        };
        let came_here = self.predecessor.as_ref().is_some_and(|from| is_recent(from) && has_recovered(from));
        came_here && facts.has_clients(facts.me()) && !mutant::on(Mutant::FollowingFault)
    }
}

impl Facts<'_> {
    /// Returns true if a move to `member` would take no served clients to a port that is known to be closed.
    pub(super) fn has_no_worse_ports(&self, member: &MemberState<'_>) -> bool {
        !member.has_closed_port() || self.has_nothing_to_lose(member.name())
    }

    /// Returns true if the local member has a closed port, and member `name` answers on every port on which we still
    /// serve clients. A move then harms no client that the samples of our sockets have shown.
    pub(super) fn has_nothing_to_lose(&self, name: &Name) -> bool {
        self.members.local.has_closed_port()
            && self.local.served_ports.iter().all(|port| self.is_open_on(name, port))
    }

    /// Returns true if no probe reaches member `name` on a port that should be open: the port was open there before, or
    /// is open on the local member. A member that has listed no ports yet is not reached on any.
    pub(super) fn has_doubtful_port(&self, name: &Name) -> bool {
        let open_here = self.members.contacts_with(self.me()).flat_map(|contact| contact.ports.open.iter());
        let closed_there = self.members.contacts_with(name).flat_map(|contact| contact.ports.closed.iter());
        open_here.chain(closed_there).any(|port| !self.is_open_on(name, port))
    }

    /// Counts the members that cannot reach `port` on this host, but can reach another member.
    fn sound_observers(&self, port: u16) -> usize {
        let is_sound = |report: &&Peer| {
            let misses =
                report.contacts.get(self.me()).is_some_and(|contact| contact.ports.closed.contains(port));
            misses && report.contacts.iter().any(|(name, contact)| self.is_reached(name, contact.ports, port))
        };
        self.members.others.iter().filter_map(MemberState::current_report).filter(is_sound).count()
    }

    /// Whether another member reaches `port` on any host.
    fn is_observed_elsewhere(&self, port: u16) -> bool {
        let reports = self.members.others.iter().filter_map(MemberState::current_report);
        reports.flat_map(|report| report.contacts.values()).any(|contact| contact.ports.open.contains(port))
    }

    /// Whether any probe reaches another member's HAProxy on `port`.
    fn is_open_elsewhere(&self, port: u16) -> bool {
        let mut others =
            self.members.others.iter().filter(|member| !member.agreed.witness).map(MemberState::name);
        others.any(|name| self.is_open_on(name, port))
    }

    /// Like `is_reached`, for the probes of all members.
    fn is_open_on(&self, name: &Name, port: u16) -> bool {
        self.members.contacts_with(name).any(|contact| self.is_reached(name, contact.ports, port))
    }

    /// Returns true if `probed` shows that `port` is open on member `name`. If `name` does not use that port, any open
    /// port is enough.
    fn is_reached(&self, name: &Name, probed: Ports, port: u16) -> bool {
        let listed = self.members.report_of(name).into_iter().flat_map(|report| &report.service_ports);
        let has_port = probed.closed.contains(port) || listed.map(SocketAddr::port).any(|own| own == port);
        if has_port { probed.open.contains(port) } else { probed.is_any_open() }
    }

    fn has_clients(&self, name: &Name) -> bool {
        let assignment = &self.ledger.assignment;
        assignment.has_server(name) || (!assignment.is_zonal && self.ledger.owner() == Some(name))
    }
}
