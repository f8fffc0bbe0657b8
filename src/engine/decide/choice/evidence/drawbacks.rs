//! What clients would lose by moving to a member that passes its health checks.
//!
//! A drawback never makes clients leave a member, because members differ during every rollout. It only counts against a
//! member as the target of a move, and only if the member that has the clients does not share it.

use std::fmt;

use super::members::{MemberState, Members};
use super::reachability::PortVerdict;
use super::service::Service;
use vipd_model::{Health, PORTS_MAX, PortSet};

/// What is known about a member's service, beyond its health checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Drawbacks {
    /// The service ports that answer on another member, but not on this one.
    missing_ports: PortSet,
    /// Whether the probes reach any of its ports.
    is_reached: bool,
    /// Whether HAProxy is at its `maxconn`.
    is_full: bool,
    /// How many frontends and backends are down, if that is known.
    proxies_down: Option<u32>,
    /// Whether the member serves in full. If not, its clients have nothing that they could lose.
    serves: bool,
}

/// How a target compares with the member that has the clients. Variants are ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Drawback {
    None,
    /// That is no loss, but no proof of a gain either: the target may have forgotten that a server is in maintenance.
    FewerProxiesDown,
    MoreProxiesDown(u32),
    AtMaxconn,
    /// The target would become the owner, and lacks a permission that the present one has.
    Denied,
    MissingPort(u16),
}

impl Drawback {
    /// The worst difference that is no loss.
    pub const HARMLESS: Self = Self::FewerProxiesDown;
    pub const WORST: Self = Self::MissingPort(u16::MAX);

    fn is_loss(self) -> bool {
        self > Self::HARMLESS
    }

    /// What clients would get from a target with this difference and the grade `service`.
    pub fn lowers(self, service: Service) -> Service {
        if matches!(self, Self::MissingPort(_)) { service.max(Service::Partial) } else { service }
    }
}

impl fmt::Display for Drawback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("nothing differs"),
            Self::FewerProxiesDown => f.write_str("fewer of its frontends and backends are down"),
            Self::MoreProxiesDown(_) => f.write_str("more of its frontends or backends are down"),
            Self::AtMaxconn => f.write_str("its HAProxy is at maxconn"),
            Self::Denied => f.write_str("it lacks a permission"),
            Self::MissingPort(port) => write!(f, "no other member can connect to its port {port}"),
        }
    }
}

/// Describes a member whose health is [`Health::Absent`] for the reason `why`.
pub(crate) fn without_haproxy(why: &str) -> String {
    format!("its HAProxy does not seem to run ({why})")
}

impl Drawbacks {
    pub const NONE: Self = Self {
        missing_ports: PortSet::EMPTY,
        is_reached: false,
        is_full: false,
        proxies_down: None,
        serves: false,
    };

    pub fn misses_a_port(&self) -> bool {
        !self.missing_ports.is_empty()
    }

    /// Compares this member, as a target, with `source`, which has the clients.
    pub fn compared_with(&self, source: &Self) -> Drawback {
        // A lost host misses every port, which is no reason to accept a target that misses one.
        let is_shared = |port: &u16| source.is_reached && source.missing_ports.contains(*port);
        if let Some(port) = self.missing_ports.iter().find(|port| !is_shared(port)) {
            return Drawback::MissingPort(port);
        }
        if self.is_full && !(source.is_full && source.serves) {
            return Drawback::AtMaxconn;
        }
        // Clients that have to escape are best off where the fewest proxies are down.
        let usual = if source.serves { source.proxies_down } else { Some(0) };
        match self.proxies_down.zip(usual) {
            Some((here, usual)) if here > usual => Drawback::MoreProxiesDown(here - usual),
            Some((here, usual)) if here < usual => Drawback::FewerProxiesDown,
            Some(_) | None => Drawback::None,
        }
    }
}

impl Members<'_> {
    pub fn drawbacks(&self, member: &MemberState<'_>) -> Drawbacks {
        let report = member.last_report();
        Drawbacks {
            missing_ports: self.missing_ports(member),
            is_reached: self.answers_probes(member.name()),
            is_full: report.is_some_and(|report| report.is_full),
            proxies_down: report.and_then(|report| report.proxies_down),
            serves: member.service() <= Service::Unknown,
        }
    }

    /// Compares `target` with `source`, which has the clients.
    pub fn drawback(&self, target: &MemberState<'_>, source: &MemberState<'_>) -> Drawback {
        if target.name() == source.name() {
            return Drawback::None;
        }
        self.drawbacks(target).compared_with(&self.drawbacks(source))
    }

    /// Explains what the clients of `source` would lose on `target`, if anything.
    pub fn why_worse(&self, target: &MemberState<'_>, source: &MemberState<'_>) -> Option<String> {
        if !source.service().is_up() {
            return None;
        }
        match &target.last_report()?.health {
            Health::Absent(why) => Some(without_haproxy(why)),
            Health::Unhealthy(why) if !source.service().is_matched_by(target.service()) => Some(why.clone()),
            _ => Some(self.drawback(target, source))
                .filter(|drawback| drawback.is_loss())
                .map(|loss| loss.to_string()),
        }
    }

    /// Reads the probes themselves. The member's own verdict on its ports comes seconds later, is lost when its vipd restarts,
    /// and depends on `policy.on_unreachable`.
    fn missing_ports(&self, member: &MemberState<'_>) -> PortSet {
        let Some(report) =
            member.last_report().filter(|report| report.port_verdict != Some(PortVerdict::Vetoed))
        else {
            return PortSet::default();
        };
        let views = || self.contacts_with(member.name()).map(|contact| contact.ports);
        let offered = || report.service_ports.iter().map(|address| address.port());
        // An empty list says nothing about a port, and a full one may have left it out.
        let is_complete = || (1..PORTS_MAX).contains(&offered().collect::<PortSet>().iter().count());
        let is_missing = |port: &u16| {
            !views().any(|ports| ports.open.contains(*port))
                && (views().any(|ports| ports.misses(*port))
                    || report.unbound_ports.contains(*port)
                    || (offered().all(|own| own != *port) && is_complete()))
        };
        self.reached_ports().filter(is_missing).collect()
    }

    /// The ports that some member reaches on some host, with repeats.
    fn reached_ports(&self) -> impl Iterator<Item = u16> {
        let reported = self
            .others
            .iter()
            .filter_map(MemberState::current_report)
            .flat_map(|report| report.contacts.values());
        let own = self.others.iter().map(|member| &member.contact);
        reported.chain(own).flat_map(|contact| contact.ports.open.iter())
    }
}
