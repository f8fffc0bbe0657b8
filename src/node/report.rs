//! Converts the engine's [`MemberReport`] to a message, and back.
//!
//! The default of each field on the wire must mean "an older member does not say". A list or a text gets a fixed limit here,
//! so that the report fits. If it has to grow with the configuration, `raft/reports/size.rs` must count and shorten it.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use vipd_api::problem::NameList;
use vipd_api::report::{declared, health, read_declared, read_disk, read_health};
use vipd_api::{errors, notices, proto};
use vipd_engine::decide::{
    AwsReport, HaproxyRejectionReport, HaproxyReport, MemberReport, PeerConnectivity, PeerReport,
    ProbedPorts, RelayDetailsReport, RelayReport, RelayStatus, RequestTally,
};
use vipd_model::{
    ConnectionAndServerCounts, EniId, Health, Incarnation, MemberDescription, Name, PortSet, ReleaseVersion,
    RouteKey, RouteResource, Time, cut, millis, truncate,
};
use vipd_net::ports::ADDRESSES_MAX;

/// How many frontends and backends a report lists for each kind of trouble, and the length of their names.
const REPORTED_FRONTENDS_MAX: usize = 3;
const REPORTED_BACKENDS_MAX: usize = 16;
const PROXY_NAME_MAX: usize = 96;

/// A member's report, read once when it arrives.
#[derive(Clone, Debug)]
pub struct ReceivedReport {
    pub report: MemberReport,
    /// The whole message. It also has the member's set-up, which the engine does not know (`rpc/status/set_up.rs`).
    pub wire: Arc<proto::Member>,
}

impl ReceivedReport {
    pub fn new(wire: Arc<proto::Member>, at: Time, is_reachable: bool) -> Self {
        Self { report: read(&wire, at, is_reachable), wire }
    }
}

impl Deref for ReceivedReport {
    type Target = MemberReport;

    fn deref(&self) -> &MemberReport {
        &self.report
    }
}

/// Returns true if the other members need the `new` report at once, and cannot wait for the next round.
pub fn has_urgent_change(old: &proto::Member, new: &proto::Member) -> bool {
    fitness(old) != fitness(new)
        || lifecycle_state(old) != lifecycle_state(new)
        || (&old.health, &old.not_eligible, &old.cloud_error, &old.routing)
            != (&new.health, &new.not_eligible, &new.cloud_error, &new.routing)
        || (&old.backends, &old.blockers) != (&new.backends, &new.blockers)
        || !has_same_parts(old, new)
        || old.rollout_position() != new.rollout_position()
        || (&old.private_ips, &old.service_ports, &old.contacts, &old.notice)
            != (&new.private_ips, &new.service_ports, &new.contacts, &new.notice)
        || (&old.revocation_digest, &old.certificate_serial)
            != (&new.revocation_digest, &new.certificate_serial)
}

fn fitness(m: &proto::Member) -> impl PartialEq {
    (m.haproxy_absent, m.socket_moved, m.serves_some_vips, m.proxies_down, m.failure_spread_ms)
}

fn lifecycle_state(m: &proto::Member) -> impl PartialEq {
    let has_connections = m.relay.as_ref().is_some_and(|relay| relay.connections > 0);
    let phase = (m.quarantined, m.restarting, m.stopping, m.host_stopping);
    (m.vip_local, m.has_other_vips, phase, has_connections)
}

/// Compares the declared parts without their numbers of servers, which can wait.
fn has_same_parts(old: &proto::Member, new: &proto::Member) -> bool {
    fn state(part: &proto::DeclaredPart) -> impl PartialEq {
        let proto::DeclaredPart { kind, name, state, expected, has_servers, servers_up: _, servers: _ } =
            part;
        (kind, name, state, expected, has_servers)
    }
    let (Some(old), Some(new)) = (&old.declared, &new.declared) else { return old.declared == new.declared };
    old.more_ports == new.more_ports && old.parts.iter().map(state).eq(new.parts.iter().map(state))
}

/// Adds the figures that `status` shows. [`read`] skips them, so they reach no member's engine.
pub fn with_counts(mut member: proto::Member, counts: &ConnectionAndServerCounts) -> proto::Member {
    member.connections = Some(counts.connections);
    let parts = member.declared.iter_mut().flat_map(|declared| &mut declared.parts);
    for backend in parts.filter(|part| part.is_backend()) {
        if let Some(servers) = counts.backends.get(&backend.name) {
            backend.servers_up = Some(servers.up);
            backend.servers = servers.total;
        }
    }
    member
}

/// Writes this member's report. A time becomes an age, because the members' clocks cannot be compared.
pub fn write(report: &MemberReport) -> proto::Member {
    let MemberReport { peer, haproxy, requests, aws, forwarding, disk, has_vip } = report;
    let (state, reason) = health(&peer.health);
    proto::Member {
        health: state.into(),
        health_reason: reason.to_owned(),
        haproxy_absent: matches!(peer.health, Health::Absent(_)),
        applied: peer.applied,
        quarantined: peer.is_quarantined,
        restarting: peer.is_restarting,
        stopping: peer.is_stopping,
        host_stopping: peer.is_host_stopping,
        leads_without_quorum: peer.leads_without_quorum,
        notice: peer.notice.map(notices::report),
        not_eligible: peer.ineligible.clone().unwrap_or_default(),
        not_eligible_parts: errors::parts(aws.interface_problem.as_ref()),
        vip_local: *has_vip,
        has_other_vips: peer.has_addresses,
        serves_some_vips: peer.serves_some,
        refused_vips: to_strings(&peer.refused_vips),

        haproxy_blamed: haproxy.has_failing_check,
        haproxy_busy: haproxy.reached_limit.clone().unwrap_or_default(),
        blind_check: haproxy.blind_check.clone().unwrap_or_default(),
        second_haproxy: haproxy.two_processes.map(|[older, newer]| proto::HaproxyProcesses { older, newer }),
        socket_moved: peer.has_socket_moved,
        failure_spread_ms: Some(millis(peer.failure_spread)),
        proxies_down: peer.proxies_down,
        proxies_down_reason: haproxy.why_down.clone().unwrap_or_default(),
        all_proxies_down: peer.are_all_proxies_down,
        backends: peer.proxies_down.is_some().then(|| write_backends(peer, haproxy)),
        declared: Some(declared(&peer.declared)),
        rejections: Some(write_requests(requests)),

        healthy_peers: to_strings(&peer.healthy_peers),
        contacts: peer.contacts.iter().map(write_contact).collect(),
        service_ports: to_strings(&peer.service_ports),
        closed_port: haproxy.closed_port.map(u32::from),
        closed_port_verdict: peer.port_finding.map_or_default(|finding| finding.into_str().to_owned()),
        relay: peer.relay.as_ref().map(|relay| write_relay(relay, forwarding, peer.received_at)),

        eni: peer.eni.as_ref().map_or_default(ToString::to_string),
        zone_id: peer.zone_id.clone().unwrap_or_default(),
        routing: peer.routing.map(|routing| routing.into_str().to_owned()),
        cloud_error: peer.ec2_problem.clone().unwrap_or_default(),
        cloud_error_parts: errors::parts(aws.ec2_problem.as_ref()),
        cloud_seen_ms: peer.ec2_reached_at.map(|at| millis(peer.received_at.since(at))),
        ec2_failure: errors::parts(aws.failure.as_ref()),
        rights: write_rights(peer, aws),
        wrong_routes: peer.wrong_routes.iter().map(write_wrong_route).collect(),
        configured_elastic_ips: to_strings(&aws.elastic_ips),
        private_ips: to_strings(
            aws.elastic_ips.iter().filter_map(|allocation| peer.private_ips.get(allocation)),
        ),
        gets_elastic_ip_clients: aws.gets_elastic_ip_clients,

        disk_sync_ms: Some(disk.sync.as_secs_f64() * 1000.0),
        disk_pending_ms: Some(millis(disk.pending)),
        disk_free_bytes: disk.free_bytes,
        ..peer.self_description.as_ref().map_or_default(write_identity)
    }
}

/// Reads a report that arrived at `at`. Skips the values that this version cannot parse.
fn read(wire: &proto::Member, at: Time, is_reachable: bool) -> MemberReport {
    let backends = wire.backends.clone().unwrap_or_default();
    let requests = wire.rejections.clone().map_or_default(read_requests);
    let disk = read_disk(wire).unwrap_or_default();
    let (allowed, denied): (Vec<_>, Vec<_>) = (wire.rights.iter())
        .filter_map(|right| Some((right.route_table.parse::<RouteResource>().ok()?, right)))
        .partition(|(_, right)| right.allowed);
    let ago = |ms| at.before(Duration::from_millis(ms));
    let peer = PeerReport {
        is_reachable,
        has_exited: wire.peer_port_refuses,
        received_at: at,
        self_description: read_identity(wire),
        too_old_release: ReleaseVersion::too_old(&wire.version),
        health: read_health(wire),
        applied: wire.applied,
        is_quarantined: wire.quarantined,
        is_restarting: wire.restarting,
        is_stopping: wire.stopping,
        is_host_stopping: wire.host_stopping,
        leads_without_quorum: wire.leads_without_quorum,
        notice: notices::read_notice(wire),
        disk_problem: disk.problem(),
        ineligible: non_empty(&wire.not_eligible),
        has_addresses: wire.vip_local || wire.has_other_vips,
        serves_some: wire.serves_some_vips,
        refused_vips: parse_each(&wire.refused_vips).collect(),

        is_full: !wire.haproxy_busy.is_empty(),
        has_socket_moved: wire.socket_moved,
        failure_spread: Duration::from_millis(wire.failure_spread_ms()),
        proxies_down: wire.proxies_down,
        are_all_proxies_down: wire.all_proxies_down,
        has_unknown_backends: backends.some_unknown,
        on_backups: backends.on_backups.into_iter().collect(),
        other_backends_down: backends.others_down.into_iter().collect(),
        has_server: backends.has_server,
        declared: read_declared(wire),
        rollout: wire.rollout_position(),
        fails_clients: requests.failing_backends > 0
            || wire.blockers.iter().any(|blocker| blocker.elastic_ips),

        healthy_peers: parse_each(&wire.healthy_peers).collect(),
        contacts: wire.contacts.iter().filter_map(read_contact).collect(),
        service_ports: parse_each(&wire.service_ports).take(ADDRESSES_MAX).collect(),
        port_finding: wire.closed_port_verdict.parse().ok(),
        relay: wire.relay.as_ref().map(read_relay),

        eni: wire.eni.parse().ok(),
        zone_id: non_empty(&wire.zone_id),
        routing: wire.routing().parse().ok(),
        ec2_problem: non_empty(&wire.cloud_error),
        ec2_reached_at: wire.cloud_seen_ms.map(ago),
        allowed_resources: allowed
            .into_iter()
            .map(|(resource, right)| (resource, ago(right.age_ms)))
            .collect(),
        denied_resources: denied
            .iter()
            .map(|(resource, right)| (resource.clone(), right.error.clone()))
            .collect(),
        wrong_routes: wire.wrong_routes.iter().filter_map(read_wrong_route).collect(),
        private_ips: (wire.configured_elastic_ips.iter().zip(&wire.private_ips))
            .filter_map(|(allocation, ip)| Some((allocation.parse().ok()?, ip.parse().ok()?)))
            .collect(),
    };
    let haproxy = HaproxyReport {
        has_failing_check: wire.haproxy_blamed,
        reached_limit: non_empty(&wire.haproxy_busy),
        blind_check: non_empty(&wire.blind_check),
        why_down: non_empty(&wire.proxies_down_reason),
        two_processes: wire.second_haproxy.map(|two| [two.older, two.newer]),
        closed_port: wire.closed_port.and_then(|port| port.try_into().ok()),
        backends_up: backends.up.into_iter().collect(),
        backends_down: backends.down.into_iter().collect(),
        backends_missing: backends.missing.into_iter().collect(),
        has_unchecked_backend: backends.required_unchecked,
    };
    let aws = AwsReport {
        interface_problem: wire.not_eligible_parts.is_some().then(|| wire.explain_ineligibility()),
        ec2_problem: peer.ec2_problem.is_some().then(|| wire.explain_cloud_error()),
        failure: wire.explain_ec2_failure(),
        denials: (denied.into_iter())
            .map(|(resource, right)| (resource, (right.explain_error(), ago(right.age_ms))))
            .collect(),
        elastic_ips: parse_each(&wire.configured_elastic_ips).collect(),
        gets_elastic_ip_clients: wire.gets_elastic_ip_clients,
    };
    let forwarding = wire.relay.as_ref().map_or_default(|relay| read_forwarding(relay, at));
    MemberReport { peer, haproxy, requests, aws, forwarding, disk, has_vip: wire.vip_local }
}

fn write_identity((incarnation, member): &(Incarnation, MemberDescription)) -> proto::Member {
    proto::Member {
        incarnation: incarnation.to_string(),
        name: member.name.to_string(),
        peer: member.peer.clone(),
        admin: member.admin.clone().unwrap_or_default(),
        zone: member.zone.clone().unwrap_or_default(),
        priority: member.priority,
        witness: member.witness,
        ..proto::Member::default()
    }
}

fn read_identity(wire: &proto::Member) -> Option<(Incarnation, MemberDescription)> {
    let incarnation = Incarnation(u64::from_str_radix(&wire.incarnation, 16).ok()?);
    let member = MemberDescription {
        name: wire.name.parse().ok()?,
        peer: wire.peer.clone(),
        admin: non_empty(&wire.admin),
        zone: non_empty(&wire.zone),
        priority: wire.priority,
        witness: wire.witness,
    };
    Some((incarnation, member))
}

fn write_backends(peer: &PeerReport, haproxy: &HaproxyReport) -> proto::Backends {
    proto::Backends {
        has_server: peer.has_server,
        up: to_strings(&haproxy.backends_up),
        down: to_strings(&haproxy.backends_down),
        missing: to_strings(&haproxy.backends_missing),
        on_backups: to_strings(&peer.on_backups),
        others_down: to_strings(&peer.other_backends_down),
        some_unknown: peer.has_unknown_backends,
        // A change of this field sends the report at once, and with it the reason why the member is not in service.
        required_unchecked: haproxy.has_unchecked_backend,
    }
}

fn write_requests(requests: &HaproxyRejectionReport) -> proto::Rejections {
    let frontends = requests.failing_frontends.iter().take(REPORTED_FRONTENDS_MAX).map(|(name, tally)| {
        proto::FailingFrontend {
            name: cut(name, PROXY_NAME_MAX),
            requests: tally.total,
            failed: tally.failed(),
        }
    });
    proto::Rejections {
        stays_full: requests.stays_full,
        delay: requests.delay.clone().unwrap_or_default(),
        serves_nobody: requests.serves_nobody,
        idle_without_servers: requests.idle_without_servers,
        failing_backends: requests.failing_backends,
        backends: truncate(&NameList::of(&requests.rejecting_backends).to_string()),
        turning_away: first_names(&requests.rejecting_backends, REPORTED_BACKENDS_MAX),
        broken: first_names(&requests.broken_backends, REPORTED_BACKENDS_MAX),
        failing_in_a_row: first_names(&requests.backends_failing_in_a_row, REPORTED_FRONTENDS_MAX),
        failing_frontends: frontends.collect(),
        fails_kept_connections: requests.fails_kept_connections,
        broken_by_reload: requests.broken_by_reload.as_ref().map_or_default(|name| cut(name, PROXY_NAME_MAX)),
        reload_untested: requests.reload_untested,
        rows_unread: requests.rows_unread,
        statistics_too_large: requests.statistics_too_large,
    }
}

fn first_names(names: &[String], max: usize) -> Vec<String> {
    names.iter().take(max).map(|name| cut(name, PROXY_NAME_MAX)).collect()
}

fn read_requests(wire: proto::Rejections) -> HaproxyRejectionReport {
    let frontends = wire.failing_frontends.into_iter().map(|frontend| {
        let answered = frontend.requests.saturating_sub(frontend.failed);
        (frontend.name, RequestTally { total: frontend.requests, answered })
    });
    HaproxyRejectionReport {
        stays_full: wire.stays_full,
        delay: non_empty(&wire.delay),
        serves_nobody: wire.serves_nobody,
        idle_without_servers: wire.idle_without_servers,
        failing_backends: wire.failing_backends,
        rejecting_backends: wire.turning_away,
        broken_backends: wire.broken,
        backends_failing_in_a_row: wire.failing_in_a_row,
        failing_frontends: frontends.collect(),
        fails_kept_connections: wire.fails_kept_connections,
        broken_by_reload: non_empty(&wire.broken_by_reload),
        reload_untested: wire.reload_untested,
        rows_unread: wire.rows_unread,
        statistics_too_large: wire.statistics_too_large,
    }
}

fn write_contact((member, contact): (&Name, &PeerConnectivity)) -> proto::Contact {
    proto::Contact {
        member: member.to_string(),
        missed: contact.is_missed,
        serves: contact.serves,
        failed: contact.has_failed,
        open_ports: contact.ports.open.iter().map(u32::from).collect(),
        closed_ports: contact.ports.closed.iter().map(u32::from).collect(),
        unanswered_ports: contact.ports.unanswered.iter().map(u32::from).collect(),
        haproxy_answers: contact.haproxy_answers,
        awaited: contact.is_restart_awaited,
    }
}

fn read_contact(wire: &proto::Contact) -> Option<(Name, PeerConnectivity)> {
    let contact = PeerConnectivity {
        is_missed: wire.missed,
        serves: wire.serves,
        has_failed: wire.failed,
        ports: ProbedPorts {
            open: read_ports(&wire.open_ports),
            closed: read_ports(&wire.closed_ports),
            unanswered: read_ports(&wire.unanswered_ports),
        },
        haproxy_answers: wire.haproxy_answers,
        is_restart_awaited: wire.awaited,
    };
    Some((wire.member.parse().ok()?, contact))
}

fn read_ports(ports: &[u32]) -> PortSet {
    ports.iter().filter_map(|port| u16::try_from(*port).ok()).collect()
}

fn write_relay(relay: &RelayReport, forwarding: &RelayDetailsReport, now: Time) -> proto::RelayState {
    let state = proto::RelayState {
        problem: relay.problem.clone().unwrap_or_default(),
        unreached: to_strings(&relay.unreached),
        idle: relay.is_idle,
        counted: forwarding.has_counted_connections,
        route_lag_ms: forwarding.route_lag.map(millis),
        ..proto::RelayState::default()
    };
    with_relay_status(state, &forwarding.status, now)
}

/// Sets the fields that any member can observe, because a kernel answers probes even if its vipd is silent.
pub fn with_relay_status(state: proto::RelayState, status: &RelayStatus, now: Time) -> proto::RelayState {
    let (connections, until) = status.remaining_connections.unwrap_or_default();
    proto::RelayState {
        connections,
        ends_in_s: until.map(|until| until.since(now).as_secs()),
        has_traffic: status.has_traffic,
        handshakes_fail: status.is_stalled,
        forwards_to: status.forwards_to.as_ref().map(Name::to_string),
        ..state
    }
}

fn read_relay(wire: &proto::RelayState) -> RelayReport {
    RelayReport {
        problem: non_empty(&wire.problem),
        open_connections: wire.connections,
        unreached: parse_each(&wire.unreached).collect(),
        is_idle: wire.idle,
    }
}

fn read_forwarding(wire: &proto::RelayState, at: Time) -> RelayDetailsReport {
    let until = wire.ends_in_s.map(|seconds| at + Duration::from_secs(seconds));
    let status = RelayStatus {
        remaining_connections: (wire.connections > 0).then_some((wire.connections, until)),
        has_traffic: wire.has_traffic,
        is_stalled: wire.handshakes_fail,
        forwards_to: wire.forwards_to().parse().ok(),
    };
    RelayDetailsReport {
        status,
        has_counted_connections: wire.counted,
        route_lag: wire.route_lag_ms.map(Duration::from_millis),
    }
}

/// Lists the permissions in the order of their resources.
fn write_rights(peer: &PeerReport, aws: &AwsReport) -> Vec<proto::Right> {
    let allowed = peer.allowed_resources.iter().map(|(resource, at)| (resource, (None, at)));
    let denied = aws.denials.iter().map(|(resource, (why, at))| (resource, (Some(why), at)));
    let all: BTreeMap<_, _> = allowed.chain(denied).collect();
    all.into_iter()
        .map(|(resource, (why, at))| proto::Right::new(resource, why, millis(peer.received_at.since(*at))))
        .collect()
}

fn write_wrong_route((route, target): (&RouteKey, &Option<EniId>)) -> proto::WrongRoute {
    proto::WrongRoute {
        resource: route.id().to_owned(),
        address: route.vip().map_or_default(|vip| vip.to_string()),
        target: target.as_ref().map_or_default(ToString::to_string),
    }
}

fn read_wrong_route(wire: &proto::WrongRoute) -> Option<(RouteKey, Option<EniId>)> {
    let route = match wire.resource.parse().ok()? {
        RouteResource::Table(table) => RouteKey::Overlay { table, vip: wire.address.parse().ok()? },
        RouteResource::ElasticIp(allocation) => RouteKey::Elastic { allocation },
    };
    Some((route, wire.target.parse().ok()))
}

pub fn to_strings(values: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}

fn parse_each<T: std::str::FromStr>(texts: &[String]) -> impl Iterator<Item = T> {
    texts.iter().filter_map(|text| text.parse().ok())
}

/// Protobuf writes an absent text as an empty one.
pub fn non_empty(field: &str) -> Option<String> {
    (!field.is_empty()).then(|| field.to_owned())
}

#[cfg(test)]
mod tests;
