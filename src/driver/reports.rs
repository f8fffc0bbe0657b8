//! Converts the other members' reports into events for the engine.

use std::sync::Arc;
use std::time::Duration;

use super::Driver;
use crate::clock;
use crate::decide::timing::REPORT_TIMEOUT;
use crate::decide::{Closure, Contact, Event, Peer, Ports, RelayReport};
use crate::model::{EniId, Name, Resource, RouteKey, Routing, Time};
use crate::net::Interface;
use crate::net::ports::ADDRESSES_MAX;
use crate::proto;
use crate::rpc::status::notices::read_notice;
use crate::rpc::status::{read_disk, read_health, read_member};
use crate::vpc::Cloud;

impl<C: Cloud, N: Interface> Driver<C, N> {
    /// Returns an event for each member whose report or reachability has changed.
    pub(super) fn peers(&mut self) -> Vec<Event> {
        let now = clock::now();
        let mut changed = Vec::new();
        let gone = |name: &&Name| !self.heard.contains_key(*name);
        for name in self.last_reports.keys().filter(gone).cloned().collect::<Vec<_>>() {
            // The member has exited or left the group. Forget its report, because another member may join under the
            // same name.
            let last = self.last_reports.remove(&name).into_iter();
            self.exits.insert(name.clone(), now);
            changed.extend(last.map(|(_, p)| Event::Peer(name.clone(), Peer { reachable: false, ..p })));
        }
        for (name, (at, member)) in &self.heard {
            let reachable = now.since(*at) < REPORT_TIMEOUT;
            let last = self.last_reports.get(name);
            if last.is_some_and(|(report, peer)| Arc::ptr_eq(report, member) && peer.reachable == reachable) {
                continue;
            }
            let peer = read_report(member, *at, reachable);
            if last.is_none_or(|(_, last)| *last != peer) {
                changed.push(Event::Peer(name.clone(), peer.clone()));
            }
            self.last_reports.insert(name.clone(), (Arc::clone(member), peer));
        }
        changed
    }
}

/// Parses a report that arrived at `at`.
fn read_report(member: &proto::Member, at: Time, reachable: bool) -> Peer {
    Peer {
        reachable,
        heard: at,
        health: read_health(member),
        applied: member.applied,
        quarantined: member.quarantined,
        ineligible: Some(member.not_eligible.clone()).filter(|why| !why.is_empty()),
        eni: member.eni.parse().ok(),
        has_addresses: member.vip_local || member.has_other_vips,
        serves_some: member.serves_some_vips,
        proxies_down: member.proxies_down,
        refused: member.refused_vips.iter().filter_map(|vip| vip.parse().ok()).collect(),
        reached: member.cloud_seen_ms.map(|ms| at.before(Duration::from_millis(ms))),
        cut_off: Some(member.cloud_error.clone()).filter(|why| !why.is_empty()),
        wrong_routes: member.wrong_routes.iter().filter_map(read_wrong_route).collect(),
        allowed: rights(member)
            .filter(|(_, right)| right.allowed)
            .map(|(table, right)| (table, at.before(Duration::from_millis(right.age_ms))))
            .collect(),
        denied: rights(member)
            .filter(|(_, right)| !right.allowed)
            .map(|(table, right)| (table, right.error.clone()))
            .collect(),
        says: read_member(member),
        relay: member.relay.as_ref().map(read_relay),
        disk: read_disk(member).and_then(|disk| disk.problem()),
        healthy_peers: member.healthy_peers.iter().filter_map(|name| name.parse().ok()).collect(),
        routing: member.routing.as_deref().and_then(Routing::of_word),
        zone_id: Some(member.zone_id.clone()).filter(|id| !id.is_empty()),
        private_ips: (member.configured_elastic_ips.iter().zip(&member.private_ips))
            .filter_map(|(allocation, ip)| Some((allocation.parse().ok()?, ip.parse().ok()?)))
            .collect(),
        is_stopping: member.stopping,
        may_share_failure: member.failure_may_be_shared,
        failure_spread: member.failure_spread_ms.map(Duration::from_millis),
        is_host_stopping: member.host_stopping,
        leads_without_quorum: member.leads_without_quorum,
        assigns_elastic_ips: member.assigns_elastic_ips,
        contacts: member.contacts.iter().filter_map(read_contact).collect(),
        service_ports: member
            .service_ports
            .iter()
            .filter_map(|port| port.parse().ok())
            .take(ADDRESSES_MAX)
            .collect(),
        is_unreachable: member.closed_port_verdict == Closure::Unreachable.word(),
        has_closed_port: Closure::of_word(&member.closed_port_verdict).is_some_and(Closure::is_risk),
        notice: read_notice(member),
    }
}

/// The permissions in a report, by table.
fn rights(member: &proto::Member) -> impl Iterator<Item = (Resource, &proto::Right)> {
    member.rights.iter().filter_map(|right| Some((right.route_table.parse().ok()?, right)))
}

fn read_contact(contact: &proto::Contact) -> Option<(Name, Contact)> {
    let read = |ports: &[u32]| ports.iter().filter_map(|port| u16::try_from(*port).ok()).collect();
    let ports = Ports { open: read(&contact.open_ports), closed: read(&contact.closed_ports) };
    let read =
        Contact { is_missed: contact.missed, serves: contact.serves, has_failed: contact.failed, ports };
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
    let problem = Some(relay.problem.clone()).filter(|why| !why.is_empty());
    RelayReport {
        problem,
        open: relay.connections,
        forwards: relay.can_forward,
        unreached: relay.unreached.iter().filter_map(|name| name.parse().ok()).collect(),
        is_idle: relay.idle,
    }
}
