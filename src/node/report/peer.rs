//! Parses the part of a report by which the engine decides.

use std::time::Duration;

use super::text;
use vipd_api::notices::read_notice;
use vipd_api::proto;
use vipd_api::report::{read_declared, read_disk, read_health};
use vipd_engine::decide::{Contact, Peer, Ports, RelayReport};
use vipd_model::{EniId, Incarnation, Member, Name, PortSet, Release, Resource, RouteKey, Time};
use vipd_net::ports::ADDRESSES_MAX;

/// Parses a report that arrived at `at`.
pub(super) fn read_peer(member: &proto::Member, at: Time, reachable: bool) -> Peer {
    Peer {
        reachable,
        has_exited: member.peer_port_refuses,
        heard: at,
        health: read_health(member),
        applied: member.applied,
        quarantined: member.quarantined,
        ineligible: text(&member.not_eligible),
        eni: member.eni.parse().ok(),
        has_addresses: member.vip_local || member.has_other_vips,
        serves_some: member.serves_some_vips,
        proxies_down: member.proxies_down,
        has_unknown_backends: member.backends.iter().any(|backends| backends.some_unknown),
        on_backups: member.backends.iter().flat_map(|backends| backends.on_backups.clone()).collect(),
        others_down: member.backends.iter().flat_map(|backends| backends.others_down.clone()).collect(),
        has_server: member.backends.as_ref().and_then(|backends| backends.has_server),
        declared: read_declared(member),
        fails_clients: member.rejections.as_ref().is_some_and(|of| of.failing_backends > 0)
            || member.blockers.iter().any(|blocker| blocker.elastic_ips),
        has_socket_moved: member.socket_moved,
        is_full: !member.haproxy_busy.is_empty(),
        are_all_proxies_down: member.all_proxies_down,
        refused: member.refused_vips.iter().filter_map(|vip| vip.parse().ok()).collect(),
        reached: member.cloud_seen_ms.map(|ms| at.before(Duration::from_millis(ms))),
        cut_off: text(&member.cloud_error),
        wrong_routes: member.wrong_routes.iter().filter_map(read_wrong_route).collect(),
        denied: rights(member)
            .filter(|(_, right)| !right.allowed)
            .map(|(table, right)| (table, right.error.clone()))
            .collect(),
        allowed: rights(member)
            .filter(|(_, right)| right.allowed)
            .map(|(table, right)| (table, at.before(Duration::from_millis(right.age_ms))))
            .collect(),
        says: read_member(member),
        too_old: Release::too_old(&member.version),
        relay: member.relay.as_ref().map(read_relay),
        disk: read_disk(member).and_then(|disk| disk.problem()),
        healthy_peers: member.healthy_peers.iter().filter_map(|name| name.parse().ok()).collect(),
        routing: member.routing.as_deref().and_then(|word| word.parse().ok()),
        zone_id: text(&member.zone_id),
        private_ips: (member.configured_elastic_ips.iter().zip(&member.private_ips))
            .filter_map(|(allocation, ip)| Some((allocation.parse().ok()?, ip.parse().ok()?)))
            .collect(),
        is_stopping: member.stopping,
        failure_spread: Duration::from_millis(member.failure_spread_ms()),
        is_host_stopping: member.host_stopping,
        leads_without_quorum: member.leads_without_quorum,
        contacts: member.contacts.iter().filter_map(read_contact).collect(),
        service_ports: member
            .service_ports
            .iter()
            .filter_map(|port| port.parse().ok())
            .take(ADDRESSES_MAX)
            .collect(),
        port_finding: member.closed_port_verdict.parse().ok(),
        notice: read_notice(member),
    }
}

/// Parses a member's report into its incarnation and a `Member`. The `Member` holds the settings from the sender's own
/// configuration file.
fn read_member(member: &proto::Member) -> Option<(Incarnation, Member)> {
    let id = u64::from_str_radix(&member.incarnation, 16).ok()?;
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

/// The permissions in a report, by table.
fn rights(member: &proto::Member) -> impl Iterator<Item = (Resource, &proto::Right)> {
    member.rights.iter().filter_map(|right| Some((right.route_table.parse().ok()?, right)))
}

fn read_ports(ports: &[u32]) -> PortSet {
    ports.iter().filter_map(|port| u16::try_from(*port).ok()).collect()
}

fn read_contact(contact: &proto::Contact) -> Option<(Name, Contact)> {
    let ports = Ports {
        open: read_ports(&contact.open_ports),
        closed: read_ports(&contact.closed_ports),
        unanswered: read_ports(&contact.unanswered_ports),
    };
    let read = Contact {
        is_missed: contact.missed,
        serves: contact.serves,
        has_failed: contact.failed,
        ports,
        haproxy_answers: contact.haproxy_answers,
    };
    Some((contact.member.parse().ok()?, read))
}

fn read_wrong_route(wrong: &proto::WrongRoute) -> Option<(RouteKey, Option<EniId>)> {
    let route = match wrong.resource.parse().ok()? {
        Resource::Table(table) => RouteKey::Overlay { table, vip: wrong.address.parse().ok()? },
        Resource::ElasticIp(allocation) => RouteKey::Elastic { allocation },
    };
    Some((route, wrong.target.parse().ok()))
}

fn read_relay(relay: &proto::RelayState) -> RelayReport {
    RelayReport {
        problem: text(&relay.problem),
        open: relay.connections,
        unreached: relay.unreached.iter().filter_map(|name| name.parse().ok()).collect(),
        is_idle: relay.idle,
    }
}
