//! The state of the group as operators see it.

pub mod clients;
mod history;
mod hosts;
pub mod notices;
mod outage;
mod ports;
pub mod problem;
pub mod problems;
pub mod relay;
pub mod routes;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;

use self::clients::Clients;
pub use self::history::{REASSIGNMENT, a_move};
use self::problem::Severity;
pub use self::problems::disk_remedy;
use crate::clock;
use crate::config::Config;
use crate::decide::{Engine, Permission, Role, Waits};
use crate::dns::Unresolved;
use crate::model::route::UnmanagedRoute;
use crate::model::{Disk, EniId, Health, Incarnation, Member, Name, Resource, Time, WallMs, cut};
use crate::proto;
use crate::raft::{Heard, Stray};
use crate::rpc::words::{GroupState, HealthState, MemberRole};
use crate::tls::Lifetime;

pub mod unmanaged;

/// Facts about this member's host.
#[derive(Clone, Debug)]
pub struct LocalHost {
    pub zone: String,
    pub zone_id: Option<String>,
    pub eni: Option<EniId>,
}

/// The data from which a status is built.
pub struct View<'a> {
    pub config: &'a Config,
    /// Why the newest configuration file was refused.
    pub refused: Option<&'a str>,
    /// The changed configuration keys that take effect only after a restart.
    pub restart: &'a [&'static str],
    /// Why vipd would fail to start if it were restarted now.
    pub start_problem: Option<&'a str>,
    pub local_host: &'a LocalHost,
    pub engine: &'a Engine,
    pub heard: &'a Heard,
    /// When each member's process last exited. A member's report is removed from `heard` when its process exits.
    pub exits: &'a BTreeMap<Name, Time>,
    /// When this member last received an append from another leader.
    pub leader_heard: Option<Time>,
    pub quarantined: bool,
    /// Why the group has not admitted this member yet. Empty once the member is admitted.
    pub not_taken_in: String,
    /// The hosts that use a member's name but do not connect from that member's address.
    pub strays: Vec<Stray>,
    /// The names that do not resolve on this host.
    pub unresolved: Vec<Unresolved>,
    pub now: Time,
    /// The lifetime of this member's certificate. `None` without TLS.
    pub certificate: Option<Lifetime>,
    /// The routes for the VIPs in tables that vipd does not manage.
    pub unmanaged: &'a watch::Receiver<Vec<UnmanagedRoute>>,
}

/// The maximum length of a member's `unfit` reason. It is sized for an IAM denial, which includes EC2's message
/// (`WORDS_MAX`), the ARN, and the line to add to the policy.
const DENIAL_MAX: usize = 1024;

/// Converts a `Health` to its wire format: a state and a reason string.
pub fn health(health: &Health) -> (HealthState, &str) {
    match health {
        Health::Healthy => (HealthState::Healthy, ""),
        Health::NotChecked => (HealthState::Healthy, "no health check is configured"),
        Health::Unhealthy(why) => (HealthState::Unhealthy, why),
        Health::Unknown(why) | Health::Absent(why) => (HealthState::Unknown, why),
    }
}

/// Reads the health from a report.
pub fn read_health(member: &proto::Member) -> Health {
    match member.health() {
        _ if member.haproxy_absent => Health::Absent(member.health_reason.clone()),
        HealthState::Healthy => Health::Healthy,
        HealthState::Unhealthy => Health::Unhealthy(member.health_reason.clone()),
        HealthState::Unknown => Health::Unknown(member.health_reason.clone()),
    }
}

/// Reads the state of the disk from a report. Returns `None` if the member's version of vipd does not report it.
pub fn read_disk(member: &proto::Member) -> Option<Disk> {
    Some(Disk {
        sync: Duration::try_from_secs_f64(member.disk_sync_ms? / 1000.0).unwrap_or_default(),
        pending: Duration::from_millis(member.disk_pending_ms.unwrap_or_default()),
        free_bytes: member.disk_free_bytes,
    })
}

/// Parses a member's report into its incarnation and a `Member`. The `Member` holds the settings from the sender's own
/// configuration file.
pub fn read_member(member: &proto::Member) -> Option<(Incarnation, Member)> {
    let id = u64::from_str_radix(&member.incarnation, 16).ok()?;
    let text = |text: &str| Some(text.to_owned()).filter(|t| !t.is_empty());
    let says = Member {
        name: member.name.parse().ok()?,
        peer: member.peer.clone(),
        admin: text(&member.admin),
        zone: text(&member.zone),
        priority: member.priority,
        witness: member.witness,
    };
    Some((Incarnation(id), says))
}

impl View<'_> {
    /// This member's report about itself.
    pub fn me(&self) -> proto::Member {
        let d = self.engine;
        let name = &self.config.member;
        let own = self.config.own();
        // Report `fitness`, which covers more than HAProxy's health. For example, a member that cannot add the VIP to
        // its interface is as useless as a member whose HAProxy is dead.
        let fitness = d.fitness();
        let (word, reason) = health(&fitness);
        let raft = d.raft();
        let down = d.checkup().proxies_down.as_ref();
        let elastic_ips = || self.config.vip.elastic_ips.iter();
        let table_zone = |(table, zone): (_, &Option<Name>)| {
            format!("{table} = {}", zone.as_ref().map_or("none", Name::as_str))
        };
        proto::Member {
            name: name.to_string(),
            zone: own.zone.clone().unwrap_or_else(|| self.local_host.zone.clone()),
            role: if raft.removed.is_some() {
                MemberRole::Removed
            } else {
                role(raft.role, raft.is_voter(name))
            }
            .into(),
            voter: raft.is_voter(name) && raft.removed.is_none(),
            witness: own.witness,
            drained: self.is_drained(name),
            reachable: true,
            health: word.into(),
            haproxy_blamed: d.checkup().blames_haproxy,
            health_reason: reason.to_owned(),
            eni: self.local_host.eni.as_ref().map(ToString::to_string).unwrap_or_default(),
            peer: own.peer.clone(),
            admin: own.admin.clone().unwrap_or_default(),
            applied: d.applied(),
            lag: 0,
            vip_local: self.has_vip(),
            serves_some_vips: d.serves_some(),
            refused_vips: d.refused_vips().iter().map(ToString::to_string).collect(),
            has_other_vips: d.has_other_vips(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            priority: own.priority,
            lease_ms: u64::try_from(self.config.timing.lease().as_millis()).unwrap_or(u64::MAX),
            incarnation: d.incarnation().to_string(),
            // Omit a drain from `not_eligible`, because all members already know from the ledger who is drained.
            not_eligible: d.ineligible_apart_from_drain().map(|why| why.to_string()).unwrap_or_default(),
            quarantined: self.quarantined,
            cloud_error: d.cut_off().unwrap_or_default().to_owned(),
            config_refused: self.refused.unwrap_or_default().to_owned(),
            restart_for: self.restart.iter().map(ToString::to_string).collect(),
            cloud_seen_ms: d.reached().map(|at| millis(self.now.since(at))),
            rights: self.rights(),
            configured_vips: self.config.vip.addresses.iter().map(ToString::to_string).collect(),
            configured_tables: self.configured_tables(),
            timings: timings(self.config),
            certificate_expires: self.certificate.map(|of| of.until.rfc3339()),
            certificate_days: self.certificate.map(|of| of.seconds_left(clock::wall()).div_euclid(86_400)),
            certificate_from: self.certificate.map(|of| of.from.rfc3339()),
            round_trip_ms: None,
            round_trip_least_ms: None,
            failback: Some(self.config.policy.failback),
            min_hold_s: Some(self.config.policy.min_hold.as_secs()),
            on_quorum_loss: self.config.policy.on_quorum_loss.to_string(),
            learner_for_s: None,
            not_in_service: Some(self.not_in_service().unwrap_or_default()),
            relay: self.relay(),
            resets_connections: None,
            unfit: None,
            haproxy_absent: matches!(fitness, Health::Absent(_)),
            haproxy_busy: d.checkup().busy.clone().unwrap_or_default(),
            proxies_down: down.map(|down| down.count),
            proxies_down_reason: down.map(|down| down.why.clone()).unwrap_or_default(),
            all_proxies_down: down.is_some_and(|down| down.is_total),
            healthy_peers: d.healthy_peers().into_iter().map(ToString::to_string).collect(),
            disk_sync_ms: Some(d.disk().sync.as_secs_f64() * 1000.0),
            disk_pending_ms: Some(millis(d.disk().pending)),
            disk_free_bytes: d.disk().free_bytes,
            leads_without_quorum: self.engine.leads_without_quorum(self.now),
            second_hosts: self.second_hosts(),
            unresolved: self.unresolved.iter().map(ToString::to_string).collect(),
            routing: Some(self.config.vip.routing.word().to_owned()),
            zone_id: self.local_host.zone_id.clone().unwrap_or_default(),
            configured_elastic_ips: elastic_ips().map(ToString::to_string).collect(),
            vip_interface: self.config.vip.interface.clone(),
            configured_health: super::config_drift::health_settings(self.config),
            configured_table_zones: self.config.aws.table_zones.iter().map(table_zone).collect(),
            private_ips: elastic_ips()
                .filter_map(|ip| d.private_ip(name, ip))
                .map(|ip| ip.to_string())
                .collect(),
            stopping: d.is_stopping(),
            failure_may_be_shared: d.may_share_failure(),
            failure_spread_ms: Some(millis(d.checkup().spread)),
            host_stopping: d.is_host_stopping(),
            assigns_elastic_ips: true,
            wrong_routes: d.wrong_routes().map(routes::wrong_route).collect(),
            contacts: d.contacts().into_iter().map(contact).collect(),
            service_ports: d.service_ports().iter().map(ToString::to_string).collect(),
            closed_port: d.closed_port().map(|(port, _)| port.into()),
            closed_port_verdict: d
                .closed_port()
                .map(|(_, closure)| closure.word().to_owned())
                .unwrap_or_default(),
            notice: d.host_notice().map(notices::report),
            silent_ms: None,
            second_haproxy: d
                .checkup()
                .two_processes
                .map(|[older, newer]| proto::HaproxyProcesses { older, newer }),
        }
    }

    /// Returns true if every overlay address is on the interface. If the group has only Elastic IPs, returns true if
    /// one of them is assigned to this member.
    fn has_vip(&self) -> bool {
        let vips = &self.config.vip.addresses;
        if vips.is_empty() {
            self.engine.is_server()
        } else {
            vips.iter().all(|vip| self.engine.addresses().contains(vip))
        }
    }

    fn configured_tables(&self) -> Vec<String> {
        let aws = &self.config.aws;
        let tag = aws.route_table_tag.iter().map(|(key, value)| format!("tag {key}={value}"));
        aws.route_tables.iter().map(ToString::to_string).chain(tag).collect()
    }

    fn rights(&self) -> Vec<proto::Right> {
        let right = |(table, right): (&Resource, &Permission)| proto::Right {
            route_table: table.to_string(),
            allowed: right.denied.is_none(),
            age_ms: millis(self.now.since(right.at)),
            error: right.denied.as_ref().map(|d| d.why.clone()).unwrap_or_default(),
        };
        self.engine.permissions().iter().map(right).collect()
    }

    /// The status of the whole group, as this member sees it.
    pub fn status(&self) -> proto::Status {
        let d = self.engine;
        let members = self.members();
        let vips = self.vips();
        let routes = self.judge_routes(&members, &vips);
        let (mut clients, mut outage) = (Clients::Unknown, None);
        // A host outside the group receives no reports, so it cannot tell whether clients are served.
        if !self.is_outside() {
            clients = Clients::over(&routes);
            outage = self.outage(&members, &routes);
        }
        let claim = d.ledger().claim.as_ref();
        let paused_since = d.ledger().paused.map(WallMs::rfc3339);
        let mut status = proto::Status {
            cluster: self.config.cluster.to_string(),
            term: d.raft().term.0,
            leader: d.raft().leader_name().map(ToString::to_string),
            owner: d.ledger().owner().map(ToString::to_string),
            clients: clients.word().to_owned(),
            routing: d.routing().word().to_owned(),
            changing: d.raft().is_changing(),
            members,
            vips,
            last_move: d.ledger().last_move().map(a_move),
            seen_by: self.config.member.to_string(),
            epoch: claim.map_or(0, |c| c.epoch.0),
            route_repairs: d.repairs(),
            paused: paused_since.is_some(),
            paused_since,
            waiting: d.waits(self.now).map(waiting),
            lease_remaining_ms: d.open_permit().map(|p| millis(p.deadline().since(self.now))),
            ..proto::Status::default()
        };
        let mut problems = self.problems(&status, outage);
        let is_degraded = problems.iter().any(|problem| problem.severity() == Severity::Error);
        status.state = self.state(is_degraded).into();
        // Suggest `vipctl doctor` if the first problem has no remedy. Skip this if the host is outside the group,
        // because the group's rejection message already includes the command to run.
        if is_degraded
            && !self.is_outside()
            && let Some(first) = problems.first_mut().filter(|first| first.remedy.is_empty())
        {
            "vipctl doctor says more".clone_into(&mut first.remedy);
        }
        problems.into_iter().for_each(|problem| status.add_problem(problem));
        status
    }

    fn state(&self, is_degraded: bool) -> GroupState {
        let d = self.engine;
        let is_moving = d.is_handing_over()
            || d.ledger().claim.as_ref().is_some_and(|claim| !claim.done)
            || (d.raft().role == Role::Leader && !d.is_owner() && d.nobody_may_own().is_none());
        if !self.has_quorum() {
            GroupState::NoQuorum
        } else if is_moving {
            GroupState::Moving
        } else if d.ledger().paused.is_some() {
            GroupState::Paused
        } else if is_degraded {
            GroupState::Degraded
        } else {
            GroupState::Steady
        }
    }

    pub fn has_quorum(&self) -> bool {
        self.engine.has_quorum(self.now, self.leader_heard)
    }

    /// Returns true if we are receiving reports from member `name`, which shows that its vipd is running. Always true
    /// for the local member.
    fn reports(&self, name: &str) -> bool {
        let is_heard =
            self.engine.peers().iter().any(|(peer, report)| peer.as_str() == name && report.reachable);
        is_heard || name == self.config.member.as_str()
    }

    /// Returns true if this host has not been added to the group yet, or has been removed. Members send no reports to a
    /// non-member, so their silence does not mean that they are down.
    fn is_outside(&self) -> bool {
        let raft = self.engine.raft();
        raft.removed.is_some() || !self.not_taken_in.is_empty() || raft.members().next().is_none()
    }

    /// Returns the reason why this member is not in service, or `None` if it is in service. A rolling upgrade or
    /// replacement must wait for `None` before it proceeds to the next host.
    pub fn not_in_service(&self) -> Option<String> {
        let cannot_start = || Some(format!("it would not start again: {}", self.start_problem?));
        self.engine.not_in_service(self.has_quorum(), self.quarantined).or_else(cannot_start)
    }

    fn is_drained(&self, name: &Name) -> bool {
        self.engine.ledger().drained.contains(name)
    }

    /// Returns the members of the group, or the members in the configuration file if no group has formed yet.
    fn members(&self) -> Vec<proto::Member> {
        let raft = self.engine.raft();
        let me = &self.config.member;
        let mut all: Vec<proto::Member> = raft.members().map(|(id, m)| self.member(Some(id), m)).collect();
        if all.is_empty() {
            return self.config.members.iter().map(|m| self.member(None, m)).collect();
        }
        if raft.member(me).is_none() {
            all.push(self.me());
        }
        if let Some((age, learners)) = self.engine.lingering(self.now) {
            let is_one = |m: &&mut proto::Member| learners.iter().any(|name| name.as_str() == m.name);
            all.iter_mut().filter(is_one).for_each(|m| m.learner_for_s = Some(age.as_secs()));
        }
        all
    }

    fn member(&self, id: Option<Incarnation>, m: &Member) -> proto::Member {
        let raft = self.engine.raft();
        let heard = self.heard.get(&m.name);
        let mut member = if m.name == self.config.member {
            self.me()
        } else {
            heard.map(|(_, member)| proto::Member::clone(member)).unwrap_or_default()
        };
        member.name = m.name.to_string();
        member.peer.clone_from(&m.peer);
        member.admin = m.admin.clone().unwrap_or_default();
        member.witness = m.witness;
        member.priority = m.priority;
        member.drained = self.is_drained(&m.name);
        if member.zone.is_empty() {
            member.zone = m.zone.clone().unwrap_or_default();
        }
        if let Some(id) = id {
            member.incarnation = id.to_string();
        }
        if m.name == self.config.member {
            return member;
        }
        member.voter = raft.is_voter(&m.name);
        let reports = self.engine.peers().get(&m.name).is_some_and(|p| p.reachable);
        member.reachable = reports && self.engine.acknowledges(&m.name);
        if !member.reachable {
            member.role = MemberRole::Unknown.into();
        }
        if !reports || heard.is_none() {
            let last_heard = heard.map(|(at, _)| at).or(self.exits.get(&m.name));
            member.silent_ms = last_heard.map(|at| millis(self.now.since(*at)));
            member.health = HealthState::Unknown.into();
            "it does not report".clone_into(&mut member.health_reason);
        }
        member.relay = self.relay_of(&m.name, member.relay.take());
        member.resets_connections = self.resets_connections(&m.name);
        let leads = raft.role == Role::Leader;
        member.unfit = leads.then(|| cut(&self.engine.unfit(&m.name).unwrap_or_default(), DENIAL_MAX));
        member.lag = raft.last_index.saturating_sub(member.applied);
        member
    }

    fn eni_of(&self, name: &Name) -> Option<String> {
        if *name == self.config.member {
            return self.local_host.eni.as_ref().map(ToString::to_string);
        }
        self.engine.peers().get(name)?.eni.as_ref().map(ToString::to_string)
    }
}

fn contact((member, contact): (Name, crate::decide::Contact)) -> proto::Contact {
    proto::Contact {
        member: member.to_string(),
        missed: contact.is_missed,
        serves: contact.serves,
        failed: contact.has_failed,
        open_ports: contact.ports.open.iter().map(u32::from).collect(),
        closed_ports: contact.ports.closed.iter().map(u32::from).collect(),
    }
}

fn waiting(waits: Waits) -> proto::Waiting {
    let Waits { to, left, reason } = waits;
    proto::Waiting { to: to.to_string(), left_ms: millis(left), reason }
}

fn role(role: Role, voter: bool) -> MemberRole {
    match role {
        Role::Leader => MemberRole::Leader,
        Role::Candidate => MemberRole::Candidate,
        Role::Follower if voter => MemberRole::Follower,
        Role::Follower | Role::Learner => MemberRole::Learner,
    }
}

fn timings(config: &Config) -> String {
    let t = &config.timing;
    let [heartbeat, least, most] = [t.heartbeat, t.election_min, t.election_max].map(millis);
    format!("heartbeat {heartbeat} ms, election {least} to {most} ms")
}

fn millis(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
