//! Converts the health, the backends and the disk in a member's report to and from the domain types.

use std::time::Duration;

use super::words::HealthState;
use crate::proto;
use vipd_model::{Backends, Disk, Health, ProxiesDown};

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

/// Reads the backends from a report. Version 0.5 says only whether its HAProxy serves anything.
pub fn read_backends(member: &proto::Member) -> Backends {
    let Some(backends) = member.backends.clone() else {
        return Backends {
            has_server: member.proxies_down.map(|_| !member.all_proxies_down),
            ..Backends::default()
        };
    };
    let [up, down, missing] = [backends.up, backends.down, backends.missing].map(FromIterator::from_iter);
    Backends { has_server: backends.has_server, up, down, missing }
}

/// Reads how many frontends and backends are down, from a report of either version.
pub fn read_proxies_down(member: &proto::Member) -> Option<u32> {
    member.backends.as_ref().map(|backends| backends.proxies_down).or(member.proxies_down)
}

/// Reads the state of the disk from a report. Returns `None` if the member's version of vipd does not report it.
pub fn read_disk(member: &proto::Member) -> Option<Disk> {
    Some(Disk {
        sync: Duration::try_from_secs_f64(member.disk_sync_ms? / 1000.0).unwrap_or_default(),
        pending: Duration::from_millis(member.disk_pending_ms.unwrap_or_default()),
        free_bytes: member.disk_free_bytes,
    })
}
