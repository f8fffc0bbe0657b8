//! Tests the findings that the doctor derives from the members' probes and port lists.

use std::collections::BTreeMap;

use crate::finding::{DoctorFinding, FindingLevel};
use crate::service_ports::judge;
use vipd_api::proto;

const VIP: &str = "192.168.77.10";

fn port_list(vip: &str, ports: impl IntoIterator<Item = u32>) -> proto::ServicePorts {
    let one = |port| proto::ServicePort {
        vip: vip.into(),
        first: port,
        last: port,
        vip_only: false,
        configured: true,
    };
    proto::ServicePorts { ports: ports.into_iter().map(one).collect(), ..Default::default() }
}

fn member(name: &str) -> proto::Member {
    proto::Member {
        name: name.into(),
        reachable: true,
        service_ports: vec!["10.0.2.10:80".into()],
        ..Default::default()
    }
}

/// The findings and the status of three members that each list port 80. `a` is the owner.
struct Group(BTreeMap<String, proto::Findings>, proto::Status);

impl Group {
    fn new() -> Self {
        let examined = proto::Findings { service_ports: Some(port_list(VIP, [80])), ..Default::default() };
        let names = ["a", "b", "c"];
        let status = proto::Status {
            owner: Some("a".into()),
            members: names.map(member).into(),
            ..Default::default()
        };
        Self(names.map(|name| (name.to_owned(), examined.clone())).into(), status)
    }

    /// Records that the member `by` has connected to port 80 of `member`.
    fn with_probe(mut self, by: &str, member: &str) -> Self {
        let contact = proto::Contact { member: member.into(), open_ports: vec![80], ..Default::default() };
        self.1.members.iter_mut().find(|m| m.name == by).unwrap().contacts.push(contact);
        self
    }

    fn with_ports(mut self, name: &str, ports: Option<proto::ServicePorts>) -> Self {
        self.0.get_mut(name).unwrap().service_ports = ports;
        self
    }

    /// Asserts that the member has exactly one finding, and that it has `level` and contains `words`.
    #[track_caller]
    fn assert_finding(&self, name: &str, level: FindingLevel, words: &str) {
        let all = judge(self.1.members.iter().find(|m| m.name == name).unwrap(), &self.1, &self.0);
        let fits = |f: &DoctorFinding| f.level == level && format!("{} {}", f.finding, f.why).contains(words);
        assert!(all.len() == 1 && all.iter().all(fits), "{all:?}");
    }
}

#[test]
fn one_observer_proves_a_port() {
    Group::new().with_probe("c", "b").assert_finding("b", FindingLevel::Ok, "c connected to 10.0.2.10:80");
}

#[test]
fn closed_ports_are_compared_across_members() {
    Group::new().assert_finding("b", FindingLevel::Warn, "no member accepts such a connection");
    Group::new().with_probe("b", "a").assert_finding("b", FindingLevel::Warn, "another member accepts");
}

#[test]
fn an_unprobed_member_is_a_warning() {
    let mut group = Group::new();
    group.1.members[1].service_ports.clear();
    group.assert_finding("b", FindingLevel::Warn, "offers no port to the probes");
    let mut ports = port_list(VIP, [80]);
    ports.ports[0].vip_only = true;
    group.with_ports("b", Some(ports)).assert_finding("b", FindingLevel::Warn, "binds only the VIP");
}

#[test]
fn ports_missing_on_a_standby_are_named() {
    let group = Group::new().with_probe("a", "b");
    let group = group.with_ports("a", Some(port_list(VIP, [80, 443])));
    group.assert_finding("b", FindingLevel::Warn, "does not listen for 192.168.77.10 port 443");
    group.with_ports("a", Some(port_list(VIP, [443]))).assert_finding("b", FindingLevel::Fail, "port 443");
}

#[test]
fn findings_name_the_source_and_unprobed_ports() {
    let with = |to_probe: &[u32], derived| {
        let ports = proto::ServicePorts { to_probe: to_probe.into(), derived, ..port_list(VIP, [80]) };
        Group::new().with_probe("a", "b").with_ports("b", Some(ports))
    };
    with(&[80], true).assert_finding("b", FindingLevel::Ok, "service ports: 80, derived from haproxy.cfg");
    with(&[80], false).assert_finding("b", FindingLevel::Ok, "service ports: 80, from health.service_ports");
    with(&[80, 5432, 5433], true).assert_finding("b", FindingLevel::Warn, "port 5432, 5433 cannot be probed");
}

#[test]
fn a_standby_may_lack_an_undeclared_port() {
    let owners = proto::ServicePorts { to_probe: vec![80], ..port_list(VIP, [80, 9101]) };
    Group::new().with_probe("a", "b").with_ports("a", Some(owners)).assert_finding(
        "b",
        FindingLevel::Ok,
        "connected",
    );
}
