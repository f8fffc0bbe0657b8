//! Converts the health, the declared parts and the disk in a member's report to and from the domain types.

use std::net::SocketAddr;
use std::time::Duration;

use super::words::HealthState;
use crate::proto;
use vipd_model::{Backends, Declared, DeclaredPart, Disk, Health, Lack, Part, PartState, ProxiesDown};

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

pub fn backends(down: &ProxiesDown) -> proto::Backends {
    let Backends { has_server, up, down: failed, missing } = down.backends.clone();
    let [up, failed, missing] = [up, failed, missing].map(Vec::from_iter);
    proto::Backends { has_server, up, down: failed, missing, proxies_down: down.count }
}

pub fn declared(declared: &Declared) -> proto::Declared {
    let entry = |entry: &DeclaredPart| {
        let (kind, name) = match &entry.part {
            Part::Port(port) => ("port", port.to_string()),
            Part::Backend(name) => ("backend", name.clone()),
            Part::Vip(vip) => ("vip", vip.to_string()),
            Part::ElasticIps => ("elastic-ips", String::new()),
        };
        proto::DeclaredPart {
            kind: kind.to_owned(),
            name,
            state: entry.state.word().to_owned(),
            expected: entry.is_expected,
        }
    };
    proto::Declared { parts: declared.iter().map(entry).collect() }
}

/// Reads the declared parts from a report. Skips the kinds that this version does not know.
pub fn read_declared(member: &proto::Member) -> Declared {
    let Some(declared) = &member.declared else { return infer_declared(member) };
    let read = |entry: &proto::DeclaredPart| {
        let part = match entry.kind.as_str() {
            "port" => Part::Port(entry.name.parse().ok()?),
            "backend" => Part::Backend(entry.name.clone()),
            "vip" => Part::Vip(entry.name.parse().ok()?),
            "elastic-ips" => Part::ElasticIps,
            _ => return None,
        };
        Some(DeclaredPart { part, state: PartState::of_word(&entry.state), is_expected: entry.expected })
    };
    declared.parts.iter().filter_map(read).collect()
}

/// Version 0.6 reports its required backends, its unbound ports, and the ports that listen on its own address.
fn infer_declared(member: &proto::Member) -> Declared {
    let proto::Backends { has_server, up, down, missing, .. } = member.backends.clone().unwrap_or_default();
    let [up, down, missing] = [up, down, missing].map(FromIterator::from_iter);
    let backends = Backends { has_server, up, down, missing };
    let unbound = member.unbound_ports.iter().filter_map(|port| u16::try_from(*port).ok());
    let unbound = unbound.map(|port| (Part::Port(port), PartState::Lacking(Lack::Unbound)));
    let offered = member.service_ports.iter().filter_map(|address| address.parse::<SocketAddr>().ok());
    let offered = offered.map(|address| (Part::Port(address.port()), PartState::HostOnly));
    let all = unbound.chain(offered).chain(backends.parts());
    let mut declared: Declared =
        all.map(|(part, state)| DeclaredPart { part, state, is_expected: false }).collect();
    declared.is_inferred = true;
    declared
}

/// Reads how many frontends and backends are down, from a report of either version.
pub fn read_proxies_down(member: &proto::Member) -> Option<u32> {
    member.backends.as_ref().map(|backends| backends.proxies_down).or(member.proxies_down)
}

/// Version 0.6 reads no counters, so its rejections are inferred from the proxies that are down.
pub fn read_rejections(member: &proto::Member) -> proto::Rejections {
    member.rejections.clone().unwrap_or_else(|| {
        let required_down = member.backends.as_ref().map_or(0, |backends| backends.down.len());
        proto::Rejections {
            failing_backends: u32::try_from(required_down).unwrap_or(u32::MAX),
            serves_nobody: member.all_proxies_down,
            ..proto::Rejections::default()
        }
    })
}

/// Reads the state of the disk from a report. Returns `None` if the member's version of vipd does not report it.
pub fn read_disk(member: &proto::Member) -> Option<Disk> {
    Some(Disk {
        sync: Duration::try_from_secs_f64(member.disk_sync_ms? / 1000.0).unwrap_or_default(),
        pending: Duration::from_millis(member.disk_pending_ms.unwrap_or_default()),
        free_bytes: member.disk_free_bytes,
    })
}
