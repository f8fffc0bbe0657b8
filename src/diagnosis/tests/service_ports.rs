//! What follows from the probes, and from the lists of ports.

use std::collections::BTreeMap;

use crate::finding::{Finding, Level};
use crate::service_ports::judge;
use vipd_api::proto;

const VIP: &str = "192.168.77.10";

fn listed(vip: &str, ports: impl IntoIterator<Item = u32>) -> proto::ServicePorts {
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

/// The examinations of three members that list port 80. `a` is the owner.
struct Group(BTreeMap<String, proto::Findings>, proto::Status);

impl Group {
    fn new() -> Self {
        let examined = proto::Findings { service_ports: Some(listed(VIP, [80])), ..Default::default() };
        let names = ["a", "b", "c"];
        let status = proto::Status {
            owner: Some("a".into()),
            members: names.map(member).into(),
            ..Default::default()
        };
        Self(names.map(|name| (name.to_owned(), examined.clone())).into(), status)
    }

    fn reached(mut self, by: &str, member: &str) -> Self {
        let contact = proto::Contact { member: member.into(), open_ports: vec![80], ..Default::default() };
        self.1.members.iter_mut().find(|m| m.name == by).unwrap().contacts.push(contact);
        self
    }

    fn lists(mut self, name: &str, ports: Option<proto::ServicePorts>) -> Self {
        self.0.get_mut(name).unwrap().service_ports = ports;
        self
    }

    /// Checks that there is one finding about the member.
    #[track_caller]
    fn says(&self, name: &str, level: Level, words: &str) {
        let all = judge(self.1.members.iter().find(|m| m.name == name).unwrap(), &self.1, &self.0);
        let fits = |f: &Finding| f.level == level && format!("{} {}", f.finding, f.why).contains(words);
        assert!(all.len() == 1 && all.iter().all(fits), "{all:?}");
    }
}

#[test]
fn one_observer_proves_a_port() {
    Group::new().reached("c", "b").says("b", Level::Ok, "c connected to 10.0.2.10:80");
}

#[test]
fn a_closed_port_is_compared_with_the_other_members() {
    Group::new().says("b", Level::Warn, "no member accepts such a connection");
    Group::new().reached("b", "a").says("b", Level::Warn, "another member accepts");
}

#[test]
fn a_member_that_is_not_probed_is_neither_ok_nor_failed() {
    let mut group = Group::new();
    group.1.members[1].service_ports.clear();
    group.says("b", Level::Warn, "offers no port to the probes");
    let mut ports = listed(VIP, [80]);
    ports.ports[0].vip_only = true;
    group.lists("b", Some(ports)).says("b", Level::Warn, "binds only the VIP");
}

#[test]
fn ports_that_only_the_owner_serves_are_named() {
    let group = Group::new().reached("a", "b");
    let group = group.lists("a", Some(listed(VIP, [80, 443])));
    group.says("b", Level::Warn, "does not listen for 192.168.77.10 port 443");
    group.lists("a", Some(listed(VIP, [443]))).says("b", Level::Fail, "port 443");
}

#[test]
fn the_list_is_shown_with_its_source_and_with_the_ports_that_cannot_be_probed() {
    let with = |to_probe: &[u32], derived| {
        let ports = proto::ServicePorts { to_probe: to_probe.into(), derived, ..listed(VIP, [80]) };
        Group::new().reached("a", "b").lists("b", Some(ports))
    };
    with(&[80], true).says("b", Level::Ok, "service ports: 80, derived from haproxy.cfg");
    with(&[80], false).says("b", Level::Ok, "service ports: 80, from health.service_ports");
    with(&[80, 5432, 5433], true).says("b", Level::Warn, "port 5432, 5433 cannot be probed");
}
