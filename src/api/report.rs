//! Converts the health, the declared parts and the disk in a member's report to and from the domain types.

use std::collections::BTreeMap;
use std::time::Duration;

use super::words::HealthState;
use crate::proto;
use vipd_model::{
    DeclaredService, DeclaredServicePart, DiskMeasurements, Health, ServicePart, ServicePartFault,
    ServicePartState,
};

/// How many declared ports get an entry of their own. An entry takes six times the space of a number.
const PORT_ENTRIES_MAX: usize = 64;

const BACKEND: &str = "backend";

const EMPTY: ServicePartState = ServicePartState::Lacking(ServicePartFault::Empty);
const MISSING: ServicePartState = ServicePartState::Lacking(ServicePartFault::Missing);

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

impl proto::DeclaredPart {
    pub fn is_backend(&self) -> bool {
        self.kind == BACKEND
    }

    pub fn state(&self) -> ServicePartState {
        match ServicePartState::of_word(&self.state) {
            MISSING if self.has_servers == Some(false) => EMPTY,
            state => state,
        }
    }
}

pub fn declared(declared: &DeclaredService) -> proto::Declared {
    let mut parts = Vec::new();
    let mut more_ports: BTreeMap<(&str, bool), Vec<u32>> = BTreeMap::new();
    // The ports come first in the list.
    for (place, own) in declared.iter().enumerate() {
        match own.part {
            ServicePart::Port(port) if place >= PORT_ENTRIES_MAX => {
                more_ports.entry((own.state.into_str(), own.is_expected)).or_default().push(port.into());
            }
            _ => parts.push(write_part(own)),
        }
    }
    let groups = more_ports.into_iter().map(|((state, expected), ports)| proto::DeclaredPorts {
        ports,
        state: state.to_owned(),
        expected,
    });
    proto::Declared { parts, more_ports: groups.collect() }
}

fn write_part(entry: &DeclaredServicePart) -> proto::DeclaredPart {
    let (kind, name) = match &entry.part {
        ServicePart::Port(port) => ("port", port.to_string()),
        ServicePart::Backend(name) => (BACKEND, name.clone()),
        ServicePart::Vip(vip) => ("vip", vip.to_string()),
        ServicePart::ElasticIps => ("elastic-ips", String::new()),
    };
    // The reports and the JSON output have no word for an empty backend. `has_servers` tells it from a missing one.
    let state = if entry.state == EMPTY { MISSING } else { entry.state };
    proto::DeclaredPart {
        kind: kind.to_owned(),
        name,
        state: state.into_str().to_owned(),
        expected: entry.is_expected,
        has_servers: entry.has_servers,
        servers_up: None,
        servers: None,
    }
}

/// Reads the declared parts from a report. Skips the kinds that this version does not know.
pub fn read_declared(member: &proto::Member) -> DeclaredService {
    let Some(list) = &member.declared else { return DeclaredService::default() };
    let more_ports = list.more_ports.iter().flat_map(|group| {
        let state = ServicePartState::of_word(&group.state);
        let ports = group.ports.iter().filter_map(|port| u16::try_from(*port).ok());
        ports.map(move |port| DeclaredServicePart {
            is_expected: group.expected,
            ..DeclaredServicePart::new(ServicePart::Port(port), state)
        })
    });
    list.parts.iter().filter_map(read_part).chain(more_ports).collect()
}

fn read_part(entry: &proto::DeclaredPart) -> Option<DeclaredServicePart> {
    let part = match entry.kind.as_str() {
        "port" => ServicePart::Port(entry.name.parse().ok()?),
        BACKEND => ServicePart::Backend(entry.name.clone()),
        "vip" => ServicePart::Vip(entry.name.parse().ok()?),
        "elastic-ips" => ServicePart::ElasticIps,
        _ => return None,
    };
    Some(DeclaredServicePart {
        part,
        state: entry.state(),
        is_expected: entry.expected,
        has_servers: entry.has_servers,
    })
}

/// Reads the state of the disk from a report. Returns `None` for a member that has not reported.
pub fn read_disk(member: &proto::Member) -> Option<DiskMeasurements> {
    Some(DiskMeasurements {
        sync: Duration::try_from_secs_f64(member.disk_sync_ms? / 1000.0).unwrap_or_default(),
        pending: Duration::from_millis(member.disk_pending_ms.unwrap_or_default()),
        free_bytes: member.disk_free_bytes,
    })
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn a_thousand_ports_fit_into_a_report() {
        let port = |port: u16| {
            let state = if port == 999 {
                ServicePartState::Lacking(ServicePartFault::Unbound)
            } else {
                ServicePartState::Served
            };
            DeclaredServicePart {
                is_expected: port > 5,
                ..DeclaredServicePart::new(ServicePart::Port(port), state)
            }
        };
        let backend = DeclaredServicePart::new(ServicePart::Backend("shop".into()), EMPTY);
        let list: DeclaredService = (1..=1000)
            .map(port)
            .chain([DeclaredServicePart { has_servers: Some(false), ..backend }])
            .collect();
        let report = proto::Member { declared: Some(declared(&list)), ..proto::Member::default() };
        assert_eq!(read_declared(&report), list);
        assert_eq!(declared(&list).parts.last().unwrap().state, "missing");
        assert!(report.encoded_len() < 6000, "{}", report.encoded_len());
    }
}
