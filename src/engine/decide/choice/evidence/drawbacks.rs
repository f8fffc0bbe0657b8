//! What clients would lose by moving to a member that passes its health checks.
//!
//! A drawback never makes clients leave a member, because members differ during every rollout. It only counts against a
//! member as the target of a move, and only if the member that has the clients does not share it.

use std::collections::{BTreeMap, BTreeSet};

use super::members::{MemberState, MemberStates};
use super::reachability::UnreachablePortFinding;
use super::service::ServiceGrade;
use crate::decide::PeerReport;
use vipd_model::mutant::{self, Mutant};
use vipd_model::{DeclaredService, Health, PORTS_MAX, PortSet, ServicePart};

/// What is known about a member's service, beyond its health checks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberDrawbacks {
    /// The declared parts that work on another member, but not on this one. The flag is true if the part is expected.
    lacking_parts: BTreeMap<ServicePart, bool>,
    /// The empty backends for which its clients have to leave.
    empty_backends: Vec<ServicePart>,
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
    on_backups: BTreeSet<ServicePart>,
    /// Whether it has missed a finished rollout of HAProxy's files.
    is_outdated: bool,
    /// Whether the member serves in full. If not, its clients are better off without its drawbacks.
    serves_in_full: bool,
}

/// How a target compares with the member that has the clients. Variants are ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TargetDrawback {
    None,
    /// The target has missed a rollout, but so has the member with the clients.
    OutdatedToo,
    /// That is no loss, but no proof of a gain either: the target may have forgotten that an assignee is in maintenance.
    FewerProxiesDown,
    MoreProxiesDown(u32),
    /// This many required backends would serve the clients from backup servers, such as a read-only replica. The second number
    /// is that of `MoreProxiesDown`, because all targets may share the first.
    OnBackups(usize, u32),
    /// The target has missed a rollout, such as that of a certificate. The numbers are those of `OnBackups`.
    Outdated(usize, u32),
    AtMaxconn,
    /// The target lacks a declared part that is still being added.
    LacksNewPart,
    MissingPort(u16),
    /// The target lacks this many expected parts, but the clients of a failing member do not get them now either.
    LacksSameParts(usize),
    /// The clients would lose this many expected parts.
    LosesParts(usize),
    /// The target accepts no client.
    LosesAll,
}

impl TargetDrawback {
    /// The worst difference that is no loss.
    pub const HARMLESS: Self = Self::FewerProxiesDown;
    /// The worst drawback that costs the clients nothing that is expected.
    pub const TOLERABLE: Self = Self::LacksSameParts(usize::MAX);
    pub const WORST: Self = Self::LosesAll;

    pub fn lacks_expected_part(self) -> bool {
        self >= Self::LacksSameParts(0)
    }

    /// What clients would get from a target with this drawback and `grade`.
    pub fn effective_grade(self, grade: ServiceGrade) -> ServiceGrade {
        if self >= Self::LacksNewPart { grade.max(ServiceGrade::Partial) } else { grade }
    }
}

/// Describes a member whose health is [`Health::Absent`] for the reason `why`.
pub(crate) fn describe_absent_haproxy(why: &str) -> String {
    format!("its HAProxy does not seem to run ({why})")
}

impl MemberDrawbacks {
    pub const NONE: Self = Self {
        lacking_parts: BTreeMap::new(),
        empty_backends: Vec::new(),
        missing_ports: PortSet::EMPTY,
        is_reached: false,
        accepts_nobody: false,
        is_full: false,
        proxies_down: None,
        are_all_proxies_down: false,
        on_backups: BTreeSet::new(),
        is_outdated: false,
        serves_in_full: false,
    };

    /// Compares this member, as a target, with `source`, which has the clients.
    pub fn compared_with(&self, source: &Self) -> TargetDrawback {
        if self.accepts_nobody && !(source.accepts_nobody && source.serves_in_full) {
            return TargetDrawback::LosesAll;
        }
        self.compare_declared_parts(source).max(self.compare_ports_and_proxies(source))
    }

    fn compare_declared_parts(&self, source: &Self) -> TargetDrawback {
        // A target whose backend is empty too looks healthy only until the clients arrive, and would pass them on.
        if source.empty_backends.iter().any(|backend| self.lacking_parts.contains_key(backend)) {
            return TargetDrawback::LosesParts(self.lacking_parts.len());
        }
        let is_shared = |part: &ServicePart| source.lacking_parts.contains_key(part);
        let lacking =
            self.lacking_parts.iter().filter(|(part, _)| !(source.serves_in_full && is_shared(part)));
        let expected = lacking.clone().filter(|(_, is_expected)| **is_expected);
        let lost = expected.clone().filter(|(part, _)| !is_shared(part) && !source.are_all_proxies_down);
        match (lost.count(), expected.count(), lacking.count()) {
            (0, 0, 0) => TargetDrawback::None,
            (0, 0, _) => TargetDrawback::LacksNewPart,
            (0, expected, _) => TargetDrawback::LacksSameParts(expected),
            (lost, _, _) => TargetDrawback::LosesParts(lost),
        }
    }

    fn compare_ports_and_proxies(&self, source: &Self) -> TargetDrawback {
        // A lost host misses every port, which is no reason to accept a target that misses one.
        let is_shared = |port: &u16| source.is_reached && source.missing_ports.contains(*port);
        if let Some(port) = self.missing_ports.iter().find(|port| !is_shared(port)) {
            return TargetDrawback::MissingPort(port);
        }
        if self.is_full && !(source.is_full && source.serves_in_full) {
            return TargetDrawback::AtMaxconn;
        }
        let on_backups = self.on_backups.iter().filter(|backend| !source.serves_without(backend)).count();
        // Clients that have to escape are best off where the fewest proxies are down.
        let usual = if source.serves_in_full { source.proxies_down } else { Some(0) };
        let counts = self.proxies_down.zip(usual);
        let more_down = counts.map_or(0, |(here, usual)| here.saturating_sub(usual));
        if self.is_outdated && !(source.is_outdated && source.serves_in_full) {
            TargetDrawback::Outdated(on_backups, more_down)
        } else if on_backups > 0 && !mutant::on(Mutant::OnBackups) {
            TargetDrawback::OnBackups(on_backups, more_down)
        } else if more_down > 0 {
            TargetDrawback::MoreProxiesDown(more_down)
        } else if counts.is_some_and(|(here, usual)| here < usual) {
            TargetDrawback::FewerProxiesDown
        } else if self.is_outdated {
            TargetDrawback::OutdatedToo
        } else {
            TargetDrawback::None
        }
    }

    /// Returns true if this member keeps its clients although it lacks the real servers of `backend`.
    fn serves_without(&self, backend: &ServicePart) -> bool {
        self.serves_in_full && (self.on_backups.contains(backend) || self.lacking_parts.contains_key(backend))
    }
}

impl MemberStates<'_> {
    pub fn drawbacks(&self, member: &MemberState<'_>) -> MemberDrawbacks {
        let report = member.last_report();
        let missing_ports = self.missing_ports(member);
        let is_reached = self.answers_probes(member.name());
        // A lost host misses every port, which says nothing about what its clients had.
        let lacking_parts =
            self.lacking_parts(member, if is_reached { missing_ports } else { PortSet::EMPTY });
        let parts = || member.declared().into_iter().flat_map(DeclaredService::iter);
        let has_address = parts().any(|entry| entry.part.is_address() && entry.state.works());
        // A member that binds only the VIP cannot be probed.
        let is_vip_only = has_address && report.is_some_and(|report| report.service_ports.is_empty());
        let is_closed = !is_reached && !missing_ports.is_empty() && !is_vip_only;
        let emptied =
            parts().filter(|entry| entry.is_down_as_empty() && member.grade() == ServiceGrade::Partial);
        MemberDrawbacks {
            empty_backends: emptied.map(|entry| entry.part.clone()).collect(),
            accepts_nobody: is_closed || (!has_address && lacking_parts.keys().any(ServicePart::is_address)),
            lacking_parts,
            missing_ports,
            are_all_proxies_down: report.is_some_and(|report| report.are_all_proxies_down),
            on_backups: report
                .iter()
                .flat_map(|report| &report.on_backups)
                .cloned()
                .map(ServicePart::Backend)
                .collect(),
            is_reached,
            is_outdated: report.is_some_and(|report| self.has_missed_rollout(report)),
            is_full: report.is_some_and(|report| report.is_full),
            proxies_down: report
                .filter(|report| !report.has_unknown_backends)
                .and_then(|report| report.proxies_down),
            serves_in_full: member.grade() <= ServiceGrade::Unknown,
        }
    }

    /// Compares `target` with `source`, which has the clients.
    pub fn drawback(&self, target: &MemberState<'_>, source: &MemberState<'_>) -> TargetDrawback {
        if target.name() == source.name() {
            return TargetDrawback::None;
        }
        self.drawbacks(target).compared_with(&self.drawbacks(source))
    }

    /// Explains what the clients of `source` would lose on `target`, if anything.
    pub fn why_worse(&self, target: &MemberState<'_>, source: &MemberState<'_>) -> Option<String> {
        if !source.grade().is_up() {
            return None;
        }
        match &target.last_report()?.health {
            Health::Absent(why) => Some(describe_absent_haproxy(why)),
            Health::Unhealthy(why) if !source.grade().is_matched_by(target.grade()) => Some(why.clone()),
            _ => Some(self.drawback(target, source))
                .filter(|drawback| *drawback > TargetDrawback::HARMLESS)
                .map(|drawback| self.describe(drawback, target)),
        }
    }

    /// Puts a drawback of `target` into words.
    pub fn describe(&self, drawback: TargetDrawback, target: &MemberState<'_>) -> String {
        let MemberDrawbacks { lacking_parts, missing_ports, on_backups, .. } = self.drawbacks(target);
        let listed =
            |part: &ServicePart| target.declared()?.get(part).filter(|entry| entry.state.is_lacking());
        let lacks = |entry| format!("it lacks {entry}");
        let closed = |port| format!("no other member can connect to its port {port}");
        match drawback {
            TargetDrawback::None => "nothing differs".to_owned(),
            TargetDrawback::FewerProxiesDown => "fewer of its frontends and backends are down".to_owned(),
            TargetDrawback::MoreProxiesDown(_) => "more of its frontends or backends are down".to_owned(),
            TargetDrawback::OnBackups(..) => {
                let backends: Vec<String> = on_backups.iter().map(ToString::to_string).collect();
                format!("it has only backup servers for {}", backends.join(" and "))
            }
            TargetDrawback::OutdatedToo | TargetDrawback::Outdated(..) => {
                "it has missed a rollout of HAProxy's files".to_owned()
            }
            TargetDrawback::AtMaxconn => "its HAProxy is at maxconn".to_owned(),
            TargetDrawback::MissingPort(port) => {
                listed(&ServicePart::Port(port)).map_or_else(|| closed(port), lacks)
            }
            TargetDrawback::LacksNewPart
            | TargetDrawback::LacksSameParts(_)
            | TargetDrawback::LosesParts(_)
            | TargetDrawback::LosesAll => {
                let worst = lacking_parts.keys().filter_map(listed).min_by_key(|entry| !entry.is_expected);
                worst.map(lacks).or(missing_ports.iter().next().map(closed)).unwrap_or_default()
            }
        }
    }

    /// The last report of a silent member counts too, because its clients had those files.
    fn has_missed_rollout(&self, report: &PeerReport) -> bool {
        let Some(own) = report.rollout.as_ref().filter(|_| !mutant::on(Mutant::Outdated)) else {
            return false;
        };
        own.behind(self.iter().filter_map(|member| member.last_report()?.rollout.as_ref())).is_some()
    }

    /// A part that works nowhere is left out, because it says nothing about where the clients are best off.
    fn lacking_parts(&self, member: &MemberState<'_>, missing_ports: PortSet) -> BTreeMap<ServicePart, bool> {
        let Some(declared) = member.declared() else { return BTreeMap::new() };
        let lists = self.iter().filter_map(MemberState::declared);
        let listed = lists.flat_map(|other| declared.lacking_but_working_in(other)).cloned();
        // The probes find a closed port seconds before its member lists it.
        let closed = missing_ports.iter().map(ServicePart::Port).filter(|port| declared.get(port).is_some());
        let parts: BTreeSet<ServicePart> = listed.chain(closed).collect();
        parts.into_iter().map(|part| (part.clone(), self.is_expected(&part))).collect()
    }

    /// Reads the probes themselves. The member's own finding on its ports comes seconds later, is lost when its vipd restarts,
    /// and depends on `policy.on_unreachable`.
    fn missing_ports(&self, member: &MemberState<'_>) -> PortSet {
        let Some(report) =
            member.last_report().filter(|report| report.port_finding != Some(UnreachablePortFinding::Vetoed))
        else {
            return PortSet::default();
        };
        self.reached_ports().into_iter().filter(|port| self.is_port_missing(member, report, *port)).collect()
    }

    fn is_port_missing(&self, member: &MemberState<'_>, report: &PeerReport, port: u16) -> bool {
        let views = || self.contacts_with(member.name()).map(|contact| contact.ports);
        if views().any(|ports| ports.open.contains(port)) {
            return false;
        }
        if views().any(|ports| ports.misses(port))
            || report.declared.state(&ServicePart::Port(port)).is_lacking()
        {
            return true;
        }
        let offered = || report.service_ports.iter().map(|address| address.port());
        // An empty list says nothing about a port, and a full one may have left it out.
        offered().all(|own| own != port)
            && (1..PORTS_MAX).contains(&offered().collect::<PortSet>().iter().count())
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
