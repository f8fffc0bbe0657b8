//! Whether clients reach the local member, judged by the other members' probes of its service ports.
//!
//! There is one rule: **a member fails if the others miss one of its service ports that they reach on another member.**
//! The member then reports that it is unhealthy, and everything else follows as for a failed health check. A port that
//! is reached nowhere is only shown in `status`.
//!
//! - Two *observers* (members that probe) must miss the port for [`UNREACHABLE_LIMIT`], and none may reach it.
//! - A client's handshake on that port is a veto, and so is a full HAProxy.
//! - A member that fails again soon after it has got clients backs off if another member has failed too (`strikes.rs`).
//!   That bounds the moves if the clients cause the fault.

use std::collections::BTreeMap;

use super::members::MemberState;
use crate::decide::PortProbeView;
use crate::decide::choice::PlacementFacts;
use crate::decide::timing::UNREACHABLE_LIMIT;
use vipd_model::{PortSet, Time, UnreachablePortPolicy};

/// The finding on a service port that the other members cannot reach. The variants are ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, strum::IntoStaticStr, strum::EnumString)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum UnreachablePortFinding {
    /// The member counts as unhealthy. No other finding changes a decision.
    Unreachable,
    /// The member would count as unhealthy, but `policy.on_unreachable` is `report`.
    Reported,
    /// The member would count as unhealthy, but it has failed in the same way lately, so it keeps its clients for a while.
    BackingOff,
    /// The evidence is too weak for a move. It is not known whether clients are served.
    Unconfirmed,
    /// Clients are served although the probes fail.
    Vetoed,
    /// No member has ever reached the port on any host, so it may be unused, or closed to the members on purpose.
    Unanswered,
}

impl UnreachablePortFinding {
    /// Returns true if clients may be unable to connect.
    pub fn is_risk(self) -> bool {
        self < Self::Vetoed
    }
}

/// A local port that some observer misses and none reaches.
#[derive(Clone, Copy, Debug)]
struct PortSuspicion {
    since: Time,
    /// Since when two observers have missed the port while it was reached on another member.
    confirmed_since: Option<Time>,
    /// Whether the port is known to have answered, here or on another member.
    has_answered: bool,
    finding: Option<UnreachablePortFinding>,
}

#[derive(Debug, Default)]
pub(crate) struct LocalPortReachability {
    suspected: BTreeMap<u16, PortSuspicion>,
    /// True if at least one other member can connect to one of our service ports.
    has_open_port: bool,
}

impl LocalPortReachability {
    pub(crate) fn is_suspecting(&self) -> bool {
        !self.suspected.is_empty()
    }

    /// The ports whose finding depends on the clients' handshakes.
    pub(crate) fn suspected_ports(&self) -> PortSet {
        self.suspected.iter().filter(|(_, suspicion)| suspicion.has_answered).map(|(port, _)| *port).collect()
    }

    /// A port that the others have just begun to miss, or have not reached since HAProxy or vipd started.
    pub(crate) fn unjudged_port(&self) -> Option<u16> {
        let is_unjudged = |suspicion: &PortSuspicion| suspicion.has_answered && suspicion.finding.is_none();
        self.suspected.iter().find(|(_, suspicion)| is_unjudged(suspicion)).map(|(port, _)| *port)
    }

    pub(crate) fn has_open_port(&self) -> bool {
        self.has_open_port
    }

    /// The worst finding, and its port.
    pub(crate) fn finding(&self) -> Option<(u16, UnreachablePortFinding)> {
        let findings =
            self.suspected.iter().filter_map(|(port, suspicion)| Some((*port, suspicion.finding?)));
        findings.min_by_key(|(_, finding)| *finding)
    }

    /// Since when the others have missed a port that clients may be unable to reach.
    pub(crate) fn closed_since(&self) -> Option<Time> {
        let closed = self
            .suspected
            .values()
            .filter(|suspicion| suspicion.finding.is_some_and(UnreachablePortFinding::is_risk));
        closed.map(|suspicion| suspicion.since).min()
    }

    /// Returns true if `port` is known to be closed. A port that `was_closed` stays so when an observer is lost.
    pub(crate) fn is_closed(&self, port: u16, was_closed: bool) -> bool {
        let finding = self.suspected.get(&port).and_then(|suspicion| suspicion.finding);
        finding.is_some_and(|finding| {
            finding < UnreachablePortFinding::Unconfirmed || (was_closed && finding.is_risk())
        })
    }

    fn has_failed(&self) -> bool {
        self.finding().is_some_and(|(_, finding)| finding == UnreachablePortFinding::Unreachable)
    }

    /// Computes the next state. `is_busy` is true if HAProxy is at capacity.
    pub(crate) fn next(&self, facts: &PlacementFacts<'_>, view: &PortProbeView, is_busy: bool) -> Self {
        let has_open_port = facts.members.answers_probes(facts.me());
        // Ignore the probes if the health check fails, because the member is unhealthy already.
        if facts.local.health.is_unhealthy()
            || facts.settings.reloadable.on_unreachable == UnreachablePortPolicy::Off
        {
            return Self { has_open_port, ..Self::default() };
        }
        let mut suspected = BTreeMap::new();
        for port in view.own_ports.iter().map(|address| address.port()) {
            let Some(mut suspicion) = self.next_suspicion(facts, port) else { continue };
            if facts.now.since(suspicion.since) >= UNREACHABLE_LIMIT {
                suspicion.finding = match view.handshakes {
                    _ if !suspicion.has_answered => Some(UnreachablePortFinding::Unanswered),
                    Some(handshakes) => {
                        Some(self.judge(facts, suspicion, handshakes.contains(port), is_busy))
                    }
                    // The sockets have yet to be sampled.
                    None => suspicion.finding,
                };
            }
            suspected.insert(port, suspicion);
        }
        Self { suspected, has_open_port }
    }

    fn next_suspicion(&self, facts: &PlacementFacts<'_>, port: u16) -> Option<PortSuspicion> {
        let views = || facts.members.contacts_with(facts.me()).map(|contact| contact.ports);
        let observers = views().filter(|ports| ports.misses(port)).count();
        let before = self.suspected.get(&port).copied();
        if views().any(|ports| ports.open.contains(port)) || (observers == 0 && before.is_none()) {
            return None;
        }
        let new =
            PortSuspicion { since: facts.now, confirmed_since: None, has_answered: false, finding: None };
        let suspicion = before.unwrap_or(new);
        let is_confirmed = if suspicion.finding == Some(UnreachablePortFinding::Unreachable) {
            // The finding outlasts the loss of an observer, as long as some other member has the port open.
            facts.members.is_open_elsewhere(port)
        } else {
            observers >= 2 && facts.do_others_reach(port)
        };
        Some(PortSuspicion {
            confirmed_since: is_confirmed.then(|| suspicion.confirmed_since.unwrap_or(facts.now)),
            has_answered: suspicion.has_answered
                || views().any(|ports| ports.closed.contains(port))
                || facts.do_others_reach(port),
            ..suspicion
        })
    }

    fn judge(
        &self,
        facts: &PlacementFacts<'_>,
        suspicion: PortSuspicion,
        has_handshakes: bool,
        is_busy: bool,
    ) -> UnreachablePortFinding {
        let has_lasted = |time| suspicion.confirmed_since.is_some_and(|since| facts.now.since(since) >= time);
        if has_handshakes {
            UnreachablePortFinding::Vetoed
        } else if !has_lasted(UNREACHABLE_LIMIT) || is_busy {
            UnreachablePortFinding::Unconfirmed
        } else if facts.settings.reloadable.on_unreachable != UnreachablePortPolicy::Move {
            UnreachablePortFinding::Reported
        } else if self.has_failed() || has_lasted(facts.closed_port_wait()) {
            UnreachablePortFinding::Unreachable
        } else {
            UnreachablePortFinding::BackingOff
        }
    }
}

impl PlacementFacts<'_> {
    /// Whether another member reaches `port` on any host. Our own probes do not count: if only they succeed, the
    /// observers may be the ones that cannot connect.
    fn do_others_reach(&self, port: u16) -> bool {
        let reports = self.members.others.iter().filter_map(MemberState::current_report);
        let mut views = reports.flat_map(|report| report.contacts.values()).map(|contact| contact.ports);
        views.any(|ports| ports.open.contains(port))
    }
}
