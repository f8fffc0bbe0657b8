//! What clients would lose by moving to a member that passes its health checks.
//!
//! A drawback never makes clients leave a member, because members differ during every rollout. It only counts against a
//! member as the target of a move, and only if the member that has the clients does not share it.

use std::collections::{BTreeMap, BTreeSet};

use super::members::{MemberState, Members};
use super::reachability::PortFinding;
use super::service::Service;
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Declared, Health, PORTS_MAX, Part, PortSet};

/// What is known about a member's service, beyond its health checks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Drawbacks {
    /// The declared parts that work on another member, but not on this one. The flag is true if the part is expected.
    lacking: BTreeMap<Part, bool>,
    /// The empty backends for which its clients have to leave.
    emptied: Vec<Part>,
    /// The ports, declared or not, that the probes reach on another member, but not on this one.
    missing_ports: PortSet,
    /// Whether the probes reach any of its ports.
    is_reached: bool,
    /// Whether it accepts no client, although another member does.
    pub accepts_nobody: bool,
    /// Whether HAProxy is at its `maxconn`.
    is_full: bool,
    /// How many frontends and backends are down, if that is known.
    proxies_down: Option<u32>,
    are_all_proxies_down: bool,
    /// The required backends that run on backup servers alone.
    on_backups: BTreeSet<Part>,
    /// Whether the member serves in full. If not, its clients are better off without its drawbacks.
    serves: bool,
}

/// How a target compares with the member that has the clients. Variants are ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Drawback {
    None,
    /// That is no loss, but no proof of a gain either: the target may have forgotten that an assignee is in maintenance.
    FewerProxiesDown,
    MoreProxiesDown(u32),
    /// This many required backends would serve the clients from backup servers, such as a read-only replica. The second number
    /// is that of `MoreProxiesDown`, because all targets may share the first.
    OnBackups(usize, u32),
    AtMaxconn,
    /// The target lacks a declared part that is still being added.
    LacksNewPart,
    MissingPort(u16),
    /// The target lacks this many expected parts, but the clients of a failing member do not get them now either.
    SharesLack(usize),
    /// The clients would lose this many expected parts.
    LosesParts(usize),
    /// The target accepts no client.
    LosesAll,
}

impl Drawback {
    /// The worst difference that is no loss.
    pub const HARMLESS: Self = Self::FewerProxiesDown;
    /// The worst drawback that costs the clients nothing that is expected.
    pub const TOLERABLE: Self = Self::SharesLack(usize::MAX);
    pub const WORST: Self = Self::LosesAll;

    pub fn lacks_expected_part(self) -> bool {
        self >= Self::SharesLack(0)
    }

    /// What clients would get from a target with this drawback and the grade `service`.
    pub fn lowers(self, service: Service) -> Service {
        if self >= Self::LacksNewPart { service.max(Service::Partial) } else { service }
    }
}

/// Describes a member whose health is [`Health::Absent`] for the reason `why`.
pub(crate) fn without_haproxy(why: &str) -> String {
    format!("its HAProxy does not seem to run ({why})")
}

impl Drawbacks {
    pub const NONE: Self = Self {
        lacking: BTreeMap::new(),
        emptied: Vec::new(),
        missing_ports: PortSet::EMPTY,
        is_reached: false,
        accepts_nobody: false,
        is_full: false,
        proxies_down: None,
        are_all_proxies_down: false,
        on_backups: BTreeSet::new(),
        serves: false,
    };

    /// Compares this member, as a target, with `source`, which has the clients.
    pub fn compared_with(&self, source: &Self) -> Drawback {
        if self.accepts_nobody && !(source.accepts_nobody && source.serves) {
            return Drawback::LosesAll;
        }
        self.in_declared_parts(source).max(self.in_anything_else(source))
    }

    fn in_declared_parts(&self, source: &Self) -> Drawback {
        // A target whose backend is empty too looks healthy only until the clients arrive, and would pass them on.
        if source.emptied.iter().any(|backend| self.lacking.contains_key(backend)) {
            return Drawback::LosesParts(self.lacking.len());
        }
        let is_shared = |part: &Part| source.lacking.contains_key(part);
        let lacking = || self.lacking.iter().filter(|(part, _)| !(source.serves && is_shared(part)));
        let expected = || lacking().filter(|(_, is_expected)| **is_expected);
        let lost = expected().filter(|(part, _)| !is_shared(part) && !source.are_all_proxies_down);
        match (lost.count(), expected().count(), lacking().count()) {
            (0, 0, 0) => Drawback::None,
            (0, 0, _) => Drawback::LacksNewPart,
            (0, expected, _) => Drawback::SharesLack(expected),
            (lost, _, _) => Drawback::LosesParts(lost),
        }
    }

    fn in_anything_else(&self, source: &Self) -> Drawback {
        // A lost host misses every port, which is no reason to accept a target that misses one.
        let is_shared = |port: &u16| source.is_reached && source.missing_ports.contains(*port);
        if let Some(port) = self.missing_ports.iter().find(|port| !is_shared(port)) {
            return Drawback::MissingPort(port);
        }
        if self.is_full && !(source.is_full && source.serves) {
            return Drawback::AtMaxconn;
        }
        let on_backups = self.on_backups.iter().filter(|backend| !source.serves_without(backend)).count();
        // Clients that have to escape are best off where the fewest proxies are down.
        let usual = if source.serves { source.proxies_down } else { Some(0) };
        let counts = self.proxies_down.zip(usual);
        if on_backups > 0 && !mutant::on(Mutant::OnBackups) {
            return Drawback::OnBackups(
                on_backups,
                counts.map_or(0, |(here, usual)| here.saturating_sub(usual)),
            );
        }
        match counts {
            Some((here, usual)) if here > usual => Drawback::MoreProxiesDown(here - usual),
            Some((here, usual)) if here < usual => Drawback::FewerProxiesDown,
            Some(_) | None => Drawback::None,
        }
    }

    /// Returns true if this member keeps its clients although it lacks the real servers of `backend`.
    fn serves_without(&self, backend: &Part) -> bool {
        self.serves && (self.on_backups.contains(backend) || self.lacking.contains_key(backend))
    }
}

impl Members<'_> {
    pub fn drawbacks(&self, member: &MemberState<'_>) -> Drawbacks {
        let report = member.last_report();
        let missing_ports = self.missing_ports(member);
        let is_reached = self.answers_probes(member.name());
        // A lost host misses every port, which says nothing about what its clients had.
        let lacking = self.lacking(member, if is_reached { missing_ports } else { PortSet::EMPTY });
        let parts = || member.declared().into_iter().flat_map(Declared::iter);
        let has_address = parts().any(|entry| entry.part.is_address() && entry.state.works());
        // A member that binds only the VIP cannot be probed.
        let is_vip_only = has_address && report.is_some_and(|report| report.service_ports.is_empty());
        let is_closed = !is_reached && !missing_ports.is_empty() && !is_vip_only;
        let emptied =
            parts().filter(|entry| entry.is_down_as_empty() && member.service() == Service::Partial);
        Drawbacks {
            emptied: emptied.map(|entry| entry.part.clone()).collect(),
            accepts_nobody: is_closed || (!has_address && lacking.keys().any(Part::is_address)),
            lacking,
            missing_ports,
            are_all_proxies_down: report.is_some_and(|report| report.are_all_proxies_down),
            on_backups: report
                .iter()
                .flat_map(|report| &report.on_backups)
                .cloned()
                .map(Part::Backend)
                .collect(),
            is_reached,
            is_full: report.is_some_and(|report| report.is_full),
            proxies_down: report
                .filter(|report| !report.has_unknown_backends)
                .and_then(|report| report.proxies_down),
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
                .filter(|drawback| *drawback > Drawback::HARMLESS)
                .map(|drawback| self.describe(drawback, target)),
        }
    }

    /// Puts a drawback of `target` into words.
    pub fn describe(&self, drawback: Drawback, target: &MemberState<'_>) -> String {
        let Drawbacks { lacking, missing_ports, on_backups, .. } = self.drawbacks(target);
        let listed = |part: &Part| target.declared()?.get(part).filter(|entry| entry.state.is_lacking());
        let lacks = |entry| format!("it lacks {entry}");
        let closed = |port| format!("no other member can connect to its port {port}");
        match drawback {
            Drawback::None => "nothing differs".to_owned(),
            Drawback::FewerProxiesDown => "fewer of its frontends and backends are down".to_owned(),
            Drawback::MoreProxiesDown(_) => "more of its frontends or backends are down".to_owned(),
            Drawback::OnBackups(..) => {
                let backends: Vec<String> = on_backups.iter().map(ToString::to_string).collect();
                format!("it has only backup servers for {}", backends.join(" and "))
            }
            Drawback::AtMaxconn => "its HAProxy is at maxconn".to_owned(),
            Drawback::MissingPort(port) => listed(&Part::Port(port)).map_or_else(|| closed(port), lacks),
            Drawback::LacksNewPart
            | Drawback::SharesLack(_)
            | Drawback::LosesParts(_)
            | Drawback::LosesAll => {
                let worst = lacking.keys().filter_map(listed).min_by_key(|entry| !entry.is_expected);
                worst.map(lacks).or(missing_ports.iter().next().map(closed)).unwrap_or_default()
            }
        }
    }

    /// A part that works nowhere is left out, because it says nothing about where the clients are best off.
    fn lacking(&self, member: &MemberState<'_>, missing_ports: PortSet) -> BTreeMap<Part, bool> {
        let Some(declared) = member.declared() else { return BTreeMap::new() };
        let lists = self.iter().filter_map(MemberState::declared);
        let listed = lists.flat_map(|other| declared.lacking_but_working_in(other)).cloned();
        // The probes find a closed port seconds before its member lists it.
        let closed = missing_ports.iter().map(Part::Port).filter(|port| declared.get(port).is_some());
        let parts: BTreeSet<Part> = listed.chain(closed).collect();
        parts.into_iter().map(|part| (part.clone(), self.is_expected(&part))).collect()
    }

    /// Reads the probes themselves. The member's own finding on its ports comes seconds later, is lost when its vipd restarts,
    /// and depends on `policy.on_unreachable`.
    fn missing_ports(&self, member: &MemberState<'_>) -> PortSet {
        let Some(report) =
            member.last_report().filter(|report| report.port_finding != Some(PortFinding::Vetoed))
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
                    || report.declared.state(&Part::Port(*port)).is_lacking()
                    || (offered().all(|own| own != *port) && is_complete()))
        };
        self.reached_ports().into_iter().filter(is_missing).collect()
    }

    /// The ports that some member reaches on some host.
    fn reached_ports(&self) -> BTreeSet<u16> {
        let reported = self
            .others
            .iter()
            .filter_map(MemberState::current_report)
            .flat_map(|report| report.contacts.values());
        let own = self.others.iter().map(|member| &member.contact);
        // There is a set for each pair of members, and nearly all are equal.
        let mut sets: Vec<PortSet> = reported.chain(own).map(|contact| contact.ports.open).collect();
        sets.dedup();
        sets.into_iter().flat_map(PortSet::iter).collect()
    }
}
