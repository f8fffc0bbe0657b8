//! Writes the report that a member sends about itself.

use super::{View, millis};
use vipd_api::config_drift::health_settings;
use vipd_api::errors;
use vipd_api::notices;
use vipd_api::problem::Names;
use vipd_api::proto;
use vipd_api::report::{backends, declared, health};
use vipd_api::words::MemberRole;
use vipd_config::Config;
use vipd_engine::decide::{Contact, Permission, Role, Tally, WithoutServers};
use vipd_model::{EniId, Health, Name, Resource, RouteKey, cut, truncate};
use vipd_runtime::clock;
use vipd_transport::tls::Credentials;

/// How many frontends and backends a report lists for each kind of trouble, and the length of their names.
const FRONTENDS_NAMED: usize = 3;
const BACKENDS_NAMED: usize = 16;
const PROXY_NAME_MAX: usize = 96;

impl View<'_> {
    /// This member's own state, which it also sends to the others.
    pub fn me(&self) -> proto::Member {
        let d = self.engine;
        let name = &self.config.member;
        let own = self.config.own();
        // Report `fitness`, which covers more than HAProxy's health. For example, a member that cannot add the VIP to
        // its interface is as useless as a member whose HAProxy is dead.
        let fitness = d.fitness();
        let (word, reason) = health(&fitness);
        let raft = d.raft();
        let certificate = self.credentials.map(Credentials::lifetime);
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
            not_eligible_parts: errors::parts(d.interface_problem()),
            blockers: self.blockers.borrow().clone(),
            quarantined: self.quarantined,
            cloud_error: errors::text(d.cut_off()),
            cloud_error_parts: errors::parts(d.cut_off()),
            ec2_failure: errors::parts(d.ec2_failure()),
            config_refused: self.refused.unwrap_or_default().to_owned(),
            restart_for: self.restart.iter().map(ToString::to_string).collect(),
            cloud_seen_ms: d.reached().map(|at| millis(self.now.since(at))),
            rights: self.rights(),
            configured_vips: self.config.vip.addresses.iter().map(ToString::to_string).collect(),
            configured_tables: self.configured_tables(),
            timings: timings(self.config),
            certificate_expires: certificate.map(|of| of.until.rfc3339()),
            certificate_days: certificate.map(|of| of.seconds_left(clock::wall()).div_euclid(86_400)),
            certificate_from: certificate.map(|of| of.from.rfc3339()),
            certificate_serial: self.credentials.map(Credentials::serial).unwrap_or_default(),
            trusted_cas: self.credentials.map(Credentials::trusted_cas).unwrap_or_default(),
            revocation_lists: self.credentials.map(Credentials::list_versions).unwrap_or_default(),
            revocation_digest: self.credentials.map(Credentials::lists_digest).unwrap_or_default(),
            unverified_list: self.unverified_list(),
            too_many_lists: self.credentials.is_some_and(Credentials::keeps_too_many_lists),
            ledger_problem: self.ledger_problem.clone().unwrap_or_default(),
            round_trip_ms: None,
            round_trip_least_ms: None,
            peer_port_refuses: false,
            failback: Some(self.config.policy.failback),
            min_hold_s: Some(self.config.policy.min_hold.as_secs()),
            on_quorum_loss: self.config.policy.on_quorum_loss.to_string(),
            learner_for_s: None,
            not_in_service: Some(self.not_in_service().unwrap_or_default()),
            relay: self.relay(),
            resets_connections: None,
            unfit: None,
            gets_elastic_ip_clients: d.gets_elastic_ip_clients(),
            haproxy_absent: matches!(fitness, Health::Absent(_)),
            blind_check: d.checkup().blind_check.clone().unwrap_or_default(),
            socket_moved: d.has_socket_moved(),
            settings_cut: false,
            haproxy_busy: d.checkup().busy.clone().unwrap_or_default(),
            proxies_down: down.map(|down| down.count),
            proxies_down_reason: d.why_proxies_fail(),
            all_proxies_down: down.is_some_and(|down| down.is_total),
            backends: down.map(backends),
            rejections: Some(self.rejections()),
            choices: Vec::new(),
            healthy_peers: d.healthy_peers().into_iter().map(ToString::to_string).collect(),
            disk_sync_ms: Some(d.disk().sync.as_secs_f64() * 1000.0),
            disk_pending_ms: Some(millis(d.disk().pending)),
            disk_free_bytes: d.disk().free_bytes,
            leads_without_quorum: self.engine.leads_without_quorum(self.now),
            second_hosts: self.second_hosts(),
            unresolved: self.unresolved.iter().map(ToString::to_string).collect(),
            routing: Some(self.config.vip.routing.into_str().to_owned()),
            zone_id: self.local_host.zone_id.clone().unwrap_or_default(),
            configured_elastic_ips: elastic_ips().map(ToString::to_string).collect(),
            vip_interface: self.config.vip.interface.clone(),
            configured_health: health_settings(self.config),
            configured_table_zones: self.config.aws.table_zones.iter().map(table_zone).collect(),
            private_ips: elastic_ips()
                .filter_map(|ip| d.private_ip(name, ip))
                .map(|ip| ip.to_string())
                .collect(),
            stopping: d.is_stopping(),
            failure_spread_ms: Some(millis(d.failure_spread())),
            host_stopping: d.is_host_stopping(),
            wrong_routes: d.wrong_routes().map(wrong_route).collect(),
            contacts: d.contacts().into_iter().map(contact).collect(),
            service_ports: d.service_ports().iter().map(ToString::to_string).collect(),
            declared: Some(declared(d.declared())),
            closed_port: d.closed_port().map(|(port, _)| port.into()),
            closed_port_verdict: d
                .closed_port()
                .map(|(_, verdict)| verdict.into_str().to_owned())
                .unwrap_or_default(),
            notice: d.host_notice().map(notices::report),
            silent_ms: None,
            second_haproxy: d
                .checkup()
                .two_processes
                .map(|[older, newer]| proto::HaproxyProcesses { older, newer }),
        }
    }

    fn rejections(&self) -> proto::Rejections {
        let d = self.engine;
        let frontend = |(name, tally): (&String, Tally)| proto::FailingFrontend {
            name: cut(name, PROXY_NAME_MAX),
            requests: tally.asked,
            failed: tally.failed(),
        };
        let name = |name: &String| cut(name, PROXY_NAME_MAX);
        proto::Rejections {
            stays_full: d.stays_full(),
            backends: truncate(&Names::of(d.rejecting_backends()).to_string()),
            failing_backends: u32::try_from(d.failing_backends().len()).unwrap_or(u32::MAX),
            serves_nobody: d.is_haproxy_useless(),
            failing_frontends: d.failing_frontends().take(FRONTENDS_NAMED).map(frontend).collect(),
            idle_without_servers: d.without_servers() == Some(WithoutServers::Unknown),
            rows_unread: d.checkup().are_rows_unread,
            delay: d.lasting_delay().unwrap_or_default().to_owned(),
            turning_away: d.rejecting_backends().take(BACKENDS_NAMED).map(name).collect(),
            broken: d.broken_backends().take(BACKENDS_NAMED).map(name).collect(),
            failing_in_a_row: d.backends_failing_in_a_row().take(FRONTENDS_NAMED).map(name).collect(),
            fails_kept_connections: d.fails_kept_connections(),
            broken_by_reload: d.broken_by_reload().map(name).unwrap_or_default(),
            reload_untested: d.is_reload_untested(),
            statistics_too_large: d.checkup().are_statistics_too_large,
        }
    }

    /// Returns true if every overlay address is on the interface. If the cluster has only Elastic IPs, returns true if
    /// one of them is assigned to this member.
    fn has_vip(&self) -> bool {
        let vips = &self.config.vip.addresses;
        if vips.is_empty() {
            self.engine.is_assignee()
        } else {
            vips.iter().all(|vip| self.engine.addresses().contains(vip))
        }
    }

    pub(super) fn configured_tables(&self) -> Vec<String> {
        let aws = &self.config.aws;
        let tag = aws.route_table_tag.iter().map(|(key, value)| format!("tag {key}={value}"));
        aws.route_tables.iter().map(ToString::to_string).chain(tag).collect()
    }

    fn rights(&self) -> Vec<proto::Right> {
        let right = |(table, right): (&Resource, &Permission)| {
            let denial = right.denied.as_ref().map(|denied| &denied.why);
            proto::Right::new(table, denial, millis(self.now.since(right.at)))
        };
        self.engine.permissions().iter().map(right).collect()
    }
}

fn wrong_route((route, target): (&RouteKey, &Option<EniId>)) -> proto::WrongRoute {
    proto::WrongRoute {
        resource: route.id().to_owned(),
        address: route.vip().map(|vip| vip.to_string()).unwrap_or_default(),
        target: target.as_ref().map(ToString::to_string).unwrap_or_default(),
    }
}

fn contact((member, contact): (Name, Contact)) -> proto::Contact {
    proto::Contact {
        member: member.to_string(),
        missed: contact.is_missed,
        serves: contact.serves,
        failed: contact.has_failed,
        open_ports: contact.ports.open.iter().map(u32::from).collect(),
        closed_ports: contact.ports.closed.iter().map(u32::from).collect(),
        unanswered_ports: contact.ports.unanswered.iter().map(u32::from).collect(),
        haproxy_answers: contact.haproxy_answers,
    }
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
