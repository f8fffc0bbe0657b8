//! A model of the directory, the hosts and their cluster. The cluster refuses nothing, so each harmful step fails the test.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use vipctl_common::error::{CliError, CliErrorCode, CliErrorKind};
use vipctl_hosts::shell::ShellError;
use vipctl_hosts::status::{ClusterStatus, MemberStanding, MemberStatus};
use vipd_config::bundle::BlueprintHost;
use vipd_model::Name;

use crate::apply::state::{
    ClusterObservation, ClusterPhase, ClusterView, HostDifference, HostObservation, WantedCluster,
};
use crate::apply::step::ApplyStep;
use crate::init::added::AwsProvisioningState;
use crate::init::departures::HostDeparture;
use crate::init::directory::NewestCertificate;

/// A certificate is its serial number, which also tells its age.
pub(crate) type Serial = u32;

pub(crate) fn cluster_name() -> Name {
    "edge".parse().unwrap()
}

fn text(serial: Serial) -> String {
    format!("{serial:06}")
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Settings {
    pub reloaded: u32,
    pub restarted: u32,
    /// A member with these settings is out of service.
    pub are_wrong: bool,
}

/// One copy of the directory.
#[derive(Clone)]
pub(crate) struct Copy {
    pub hosts: Vec<BlueprintHost>,
    pub settings: Settings,
    pub revisions: Vec<u32>,
    pub certificates: Vec<(Name, Serial)>,
    pub revoked: BTreeSet<Serial>,
    pub departures: Vec<HostDeparture>,
    /// The certificates whose keys this copy has.
    pub keys: BTreeSet<Serial>,
    pub can_sign: bool,
    pub aws: AwsProvisioningState,
    pub has_former_needs: bool,
}

impl Copy {
    pub(crate) fn serials(&self, name: &Name) -> Vec<Serial> {
        self.certificates.iter().filter(|(holder, _)| holder == name).map(|(_, serial)| *serial).collect()
    }

    fn bundled(&self, name: &Name) -> Option<Serial> {
        self.serials(name).pop().filter(|serial| self.keys.contains(serial))
    }

    pub(crate) fn issue(&mut self, name: &Name, serial: Serial) {
        self.certificates.push((name.clone(), serial));
        self.keys.insert(serial);
    }

    /// Does what `vipctl init` does.
    pub(crate) fn init(&mut self, hosts: Vec<BlueprintHost>, settings: Settings, world: &mut World) {
        for old in self.hosts.clone().into_iter().filter(|old| !hosts.contains(old)) {
            let serials = self.serials(&old.name);
            self.revoked.extend(&serials);
            self.departures.retain(|left| (&left.name, left.address) != (&old.name, old.address));
            let serials = serials.into_iter().map(text).collect();
            self.departures.push(HostDeparture { name: old.name, address: old.address, serials });
            self.has_former_needs = true;
        }
        for host in &hosts {
            if self.serials(&host.name).last().is_none_or(|newest| self.revoked.contains(newest)) {
                self.issue(&host.name, world.tick());
            }
        }
        if (&hosts, settings) != (&self.hosts, self.settings) {
            self.revisions.push(world.tick());
        }
        if hosts != self.hosts {
            self.aws = AwsProvisioningState::Unprepared;
        }
        (self.hosts, self.settings) = (hosts, settings);
    }

    pub(crate) fn wanted(&self, skipped: &[Name]) -> WantedCluster {
        let names = || self.hosts.iter().map(|host| host.name.clone());
        let newest = |name: Name| {
            let mut replaces = Vec::from_iter(self.serials(&name).into_iter().map(text));
            (name, NewestCertificate { from: replaces.pop().unwrap(), replaces })
        };
        WantedCluster {
            cluster: cluster_name(),
            hosts: self.hosts.clone(),
            peer_port: 7400,
            departures: self.departures.clone(),
            revoked: self.revoked.iter().copied().map(text).collect(),
            newest: names().map(newest).collect(),
            keyless: names().filter(|name| self.bundled(name).is_none()).collect(),
            can_sign: self.can_sign,
            has_former_needs: self.has_former_needs,
            skipped: skipped.to_vec(),
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Installed {
    pub members: Vec<BlueprintHost>,
    pub settings: Settings,
    pub revision: u32,
    pub certificate: Serial,
    pub list: BTreeSet<Serial>,
}

#[derive(Clone, Default)]
pub(crate) struct Machine {
    pub is_down: bool,
    /// Its HAProxy lacks a declared port.
    pub cannot_serve: bool,
    pub is_running: bool,
    /// Its data directory belongs to the cluster.
    pub has_data: bool,
    pub is_prepared: bool,
    pub installed: Option<Installed>,
}

#[derive(Clone)]
pub(crate) struct Node {
    pub host: BlueprintHost,
    pub votes: bool,
    pub is_drained: bool,
    /// From its last report.
    certificate: Serial,
}

#[derive(Clone, Default)]
pub(crate) struct World {
    /// A terminated instance has no entry.
    pub machines: BTreeMap<Ipv4Addr, Machine>,
    pub nodes: Vec<Node>,
    pub owner: Option<BlueprintHost>,
    /// The revocations in force.
    pub revoked: BTreeSet<Serial>,
    clock: u32,
}

impl World {
    pub(crate) fn tick(&mut self) -> u32 {
        self.clock += 1;
        self.clock
    }

    pub(crate) fn machine(&mut self, address: Ipv4Addr) -> &mut Machine {
        self.machines.get_mut(&address).unwrap()
    }

    /// Returns the files of the vipd that runs at `address`.
    pub(crate) fn daemon(&self, address: Ipv4Addr) -> Option<&Installed> {
        self.machines
            .get(&address)
            .filter(|machine| machine.is_running && !machine.is_down)?
            .installed
            .as_ref()
    }

    fn is_admitted(&self, host: &BlueprintHost) -> bool {
        self.daemon(host.address).is_some_and(|files| !self.revoked.contains(&files.certificate))
    }

    pub(crate) fn answers(&self, host: &BlueprintHost) -> bool {
        self.node(host).is_some() && self.is_admitted(host) && self.machines[&host.address].has_data
    }

    pub(crate) fn node(&self, host: &BlueprintHost) -> Option<&Node> {
        self.nodes.iter().find(|node| node.host == *host)
    }

    pub(crate) fn named(&mut self, name: &Name) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.host.name == *name).unwrap()
    }

    pub(crate) fn has_majority(&self) -> bool {
        let voters = Vec::from_iter(self.nodes.iter().filter(|node| node.votes));
        2 * voters.iter().filter(|node| self.answers(&node.host)).count() > voters.len()
    }

    pub(crate) fn is_in_service(&self, host: &BlueprintHost) -> bool {
        self.answers(host)
            && self.node(host).unwrap().votes
            && !self.machines[&host.address].cannot_serve
            && !self.daemon(host.address).unwrap().settings.are_wrong
    }

    /// A host without data admits only the members of its own file.
    fn takes_log(&self, host: &BlueprintHost) -> bool {
        let lists_owner =
            |files: &Installed| self.owner.as_ref().is_some_and(|owner| files.members.contains(owner));
        self.is_admitted(host) && self.daemon(host.address).is_some_and(lists_owner)
    }

    /// Forms the cluster if every host of one list runs. That takes longer than a look.
    pub(crate) fn form(&mut self) {
        let lists = self.machines.keys().filter_map(|address| Some(self.daemon(*address)?.members.clone()));
        let is_complete = |list: &Vec<BlueprintHost>| {
            list.iter().all(|host| self.daemon(host.address).is_some_and(|own| own.members == *list))
        };
        if let Some(founders) = Vec::from_iter(lists).into_iter().find(is_complete) {
            assert!(
                self.nodes.is_empty() || founders.iter().any(|host| self.machines[&host.address].has_data),
                "a second cluster forms"
            );
            if self.nodes.is_empty() {
                founders.into_iter().for_each(|host| self.admit(host, true));
            }
        }
        self.settle();
    }

    /// Does what the members do at once: elect an owner, admit a rebuilt host and report.
    pub(crate) fn settle(&mut self) {
        let may_own = |host: &BlueprintHost| {
            self.answers(host) && self.node(host).is_some_and(|node| node.votes && !node.is_drained)
        };
        if !self.owner.as_ref().is_some_and(may_own) {
            self.owner = self.nodes.iter().map(|node| node.host.clone()).find(may_own);
        }
        for Node { host, .. } in self.nodes.clone() {
            if self.takes_log(&host) {
                self.machine(host.address).has_data = true;
            }
            if self.answers(&host) {
                let Installed { certificate, list, .. } = self.daemon(host.address).unwrap().clone();
                self.named(&host.name).certificate = certificate;
                self.revoked.extend(list);
            }
        }
    }

    fn admit(&mut self, host: BlueprintHost, votes: bool) {
        self.machine(host.address).has_data = true;
        self.nodes.push(Node { host, votes, is_drained: false, certificate: 0 });
    }

    /// Returns the files that the host's bundle stands for, or whether the host refuses it for want of a key.
    fn dry_run(&self, host: &BlueprintHost, copy: &Copy) -> Result<Installed, bool> {
        let old = self.machines[&host.address].installed.as_ref();
        let newest = old.map(|old| old.certificate).max(copy.bundled(&host.name));
        let mut new = Installed {
            members: copy.hosts.clone(),
            settings: copy.settings,
            revision: *copy.revisions.last().unwrap(),
            certificate: newest.filter(|serial| !copy.revoked.contains(serial)).ok_or(true)?,
            list: old.map_or_default(|old| old.list.clone()).union(&copy.revoked).copied().collect(),
        };
        if let Some(old) = old.filter(|old| !copy.revisions.contains(&old.revision)) {
            if (&old.members, old.settings) != (&new.members, new.settings) {
                return Err(false);
            }
            new.revision = old.revision;
        }
        Ok(new)
    }

    fn sight(&self, host: &BlueprintHost, copy: &Copy) -> HostObservation {
        let Some(machine) = self.machines.get(&host.address).filter(|machine| !machine.is_down) else {
            return HostObservation::NoLogin(ShellError::NoLogin(String::new()));
        };
        let new = match self.dry_run(host, copy) {
            Ok(new) => new,
            Err(needs_key) => {
                let code = needs_key.then_some(CliErrorCode::NeedsKey);
                return HostObservation::Refusal(CliError {
                    code,
                    ..CliError::new(CliErrorKind::Refused, "", "")
                });
            }
        };
        let old = machine.installed.as_ref();
        HostObservation::Files(HostDifference {
            is_running: machine.is_running,
            is_fresh: old.is_none(),
            differ: old.is_none_or(|old| Installed { list: new.list.clone(), ..old.clone() } != new),
            lack_key: old.is_none_or(|old| old.certificate != new.certificate),
            lack_list: old.is_none_or(|old| old.list != new.list),
            need_restart: machine.is_running && old.unwrap().settings.restarted != new.settings.restarted,
            are_newer: !copy.revisions.contains(&new.revision),
            ..HostDifference::default()
        })
    }

    pub(crate) fn look(&self, copy: &Copy, skipped: &[Name], done: &[ApplyStep]) -> ClusterObservation {
        let present = Vec::from_iter(copy.hosts.iter().filter(|host| !skipped.contains(&host.name)));
        let is_former = |left: &&HostDeparture| {
            copy.has_former_needs && copy.hosts.iter().all(|host| host.address != left.address)
        };
        let is_installed = |left: &&HostDeparture| {
            self.machines
                .get(&left.address)
                .is_some_and(|machine| !machine.is_down && machine.installed.is_some())
        };
        let formers = Vec::from_iter(copy.departures.iter().filter(is_former).filter(is_installed).cloned());
        let asked = Vec::from_iter(
            present.iter().map(|host| host.address).chain(formers.iter().map(|left| left.address)),
        );
        let answers = |address: &&Ipv4Addr| {
            self.nodes.iter().any(|node| node.host.address == **address && self.answers(&node.host))
        };
        let cluster = match asked.iter().find(answers) {
            Some(via) if self.has_majority() => ClusterPhase::Running(ClusterView {
                via: *via,
                status: ClusterStatus {
                    has_majority: true,
                    owner: self.owner.as_ref().map(|owner| owner.name.clone()),
                    members: self.nodes.iter().map(|node| self.report(node)).collect(),
                    ..ClusterStatus::silent(cluster_name(), [])
                },
            }),
            _ if asked
                .iter()
                .any(|address| self.daemon(*address).is_some() && self.machines[address].has_data) =>
            {
                ClusterPhase::NoMajority
            }
            _ => ClusterPhase::Unformed,
        };
        let hosts = present.iter().map(|host| (host.name.clone(), self.sight(host, copy))).collect();
        ClusterObservation { aws: copy.aws, hosts, cluster, formers, done: done.to_vec() }
    }

    pub(crate) fn report(&self, node: &Node) -> MemberStatus {
        let why = if self.is_in_service(&node.host) { "" } else { "it is unhealthy" };
        MemberStatus {
            standing: MemberStanding {
                reachable: self.answers(&node.host),
                voter: node.votes,
                quarantined: false,
                not_in_service: Some(why.to_owned()),
            },
            drained: node.is_drained,
            certificate_serial: text(node.certificate),
            certificate_from: Some(text(node.certificate)),
            ..MemberStatus::silent(node.host.name.clone(), format!("{}:7400", node.host.address), false)
        }
    }

    /// Returns true if the step's command succeeds.
    pub(crate) fn take(&mut self, step: &ApplyStep, waits: bool, copy: &mut Copy) -> bool {
        match step {
            ApplyStep::Renew(name) => copy.issue(name, self.tick()),
            ApplyStep::Prepare => {
                for host in &copy.hosts {
                    self.machines.entry(host.address).and_modify(|machine| machine.is_prepared = true);
                }
                copy.aws = if copy.has_former_needs {
                    AwsProvisioningState::Unpruned
                } else {
                    AwsProvisioningState::Exact
                };
            }
            ApplyStep::Prune => (copy.aws, copy.has_former_needs) = (AwsProvisioningState::Exact, false),
            ApplyStep::Install(host) | ApplyStep::InstallList(host) => {
                self.install(host, copy);
                return !waits || self.is_in_service(host);
            }
            ApplyStep::AwaitVote(host) => {
                self.form();
                return self.has_majority() && self.answers(host);
            }
            ApplyStep::Await(host) => return self.is_in_service(host),
            ApplyStep::HandOver(name) => self.owner = Some(self.named(name).host.clone()),
            ApplyStep::Add(host) | ApplyStep::Replace(host) => {
                let is_taken =
                    self.nodes.iter().any(|node| node.host.name == host.name && self.answers(&node.host));
                if is_taken || !self.takes_log(host) {
                    return false;
                }
                let old = self.nodes.extract_if(.., |node| node.host.name == host.name).next();
                self.admit(host.clone(), old.is_some_and(|old| old.votes));
            }
            ApplyStep::Promote(name) => self.named(name).votes = true,
            ApplyStep::Drain(name) => self.named(name).is_drained = true,
            ApplyStep::Undrain(name) => self.named(name).is_drained = false,
            ApplyStep::Remove(name) => self.nodes.retain(|node| node.host.name != *name),
            ApplyStep::Stop(former) => self.machine(former.address).is_running = false,
        }
        self.settle();
        true
    }

    fn install(&mut self, host: &BlueprintHost, copy: &Copy) {
        let mut new = self.dry_run(host, copy).unwrap();
        let old = self.machines[&host.address].installed.clone();
        let is_used =
            self.nodes.iter().any(|node| self.answers(&node.host) && new.list.contains(&node.certificate));
        if is_used || !self.answers(host) || !self.has_majority() {
            new.list = old.as_ref().map_or_default(|old| old.list.clone());
        }
        if self.has_majority() && old.is_some_and(|old| old.settings.restarted != new.settings.restarted) {
            self.machine(host.address).is_running = false;
            assert!(self.has_majority(), "the restart of {} costs the majority", host.name);
        }
        let machine = self.machine(host.address);
        assert!(machine.is_prepared, "{} starts before AWS is prepared for it", host.name);
        (machine.installed, machine.is_running) = (Some(new), true);
        self.settle();
    }
}
