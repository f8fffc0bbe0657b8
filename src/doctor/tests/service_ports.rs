//! Where a member connects, and what follows from the attempts.

use std::collections::BTreeMap;

use super::host::vip;
use crate::doctor::finding::{Finding, Level};
use crate::doctor::service_ports::{connect, judge};
use crate::proto;
use crate::proto::connect_attempt::Outcome::{self, Connected, Failed, Refused};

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
        peer: "10.0.2.10:7400".into(),
        version: "0.2.0".into(),
        ..Default::default()
    }
}

/// The examinations of three members that list port 80. `a` is the owner.
struct Group(BTreeMap<String, proto::Findings>);

impl Group {
    fn new() -> Self {
        let examined = proto::Findings { service_ports: Some(listed(VIP, [80])), ..Default::default() };
        Self(["a", "b", "c"].map(|name| (name.to_owned(), examined.clone())).into())
    }

    fn tried(mut self, by: &str, member: &str, address: &str, outcome: Outcome) -> Self {
        self.0.get_mut(by).unwrap().attempts.push(proto::ConnectAttempt {
            member: member.into(),
            address: address.into(),
            to_vip: address.starts_with(VIP),
            outcome: outcome.into(),
            error: String::new(),
        });
        self
    }

    fn lists(mut self, name: &str, ports: Option<proto::ServicePorts>) -> Self {
        self.0.get_mut(name).unwrap().service_ports = ports;
        self
    }

    /// Checks that there is one finding about the member.
    #[track_caller]
    fn says(&self, name: &str, level: Level, words: &str) {
        let all = judge(&member(name), Some("a"), &self.0);
        let fits = |f: &Finding| f.level == level && format!("{} {}", f.finding, f.why).contains(words);
        assert!(all.len() == 1 && all.iter().all(fits), "{all:?}");
    }
}

#[test]
fn one_connection_proves_a_port() {
    let group =
        Group::new().tried("a", "b", "10.0.2.10:80", Failed).tried("c", "b", "10.0.2.10:80", Connected);
    group.says("b", Level::Ok, "c connected to 10.0.2.10:80");
    group.says("c", Level::Warn, "not checked");
}

#[test]
fn a_closed_port_is_compared_with_the_other_members() {
    let group =
        Group::new().tried("a", "b", "10.0.2.10:80", Failed).tried("b", "a", "192.168.77.10:80", Connected);
    group.says("b", Level::Warn, "no member accepts such a connection");
    group.tried("b", "a", "10.0.1.10:80", Connected).says("b", Level::Warn, "another member accepts");
}

#[test]
fn the_owner_is_judged_at_the_vip() {
    let group =
        |own, vip| Group::new().tried("b", "a", "10.0.1.10:80", own).tried("b", "a", "192.168.77.10:80", vip);
    group(Failed, Connected).says("a", Level::Ok, "192.168.77.10:80");
    group(Connected, Failed).says("a", Level::Warn, "cannot connect to 192.168.77.10:80");
}

#[test]
fn a_standby_that_binds_only_the_vip_is_neither_ok_nor_failed() {
    let mut ports = listed(VIP, [80]);
    ports.ports[0].vip_only = true;
    let group =
        |outcome| Group::new().lists("b", Some(ports.clone())).tried("a", "b", "10.0.2.10:80", outcome);
    group(Refused).says("b", Level::Warn, "binds only the VIP");
    group(Failed).says("b", Level::Warn, "A host firewall");
}

#[test]
fn ports_that_only_the_owner_serves_are_named() {
    let group = Group::new().tried("a", "b", "10.0.2.10:80", Connected);
    let group = group.lists("a", Some(listed(VIP, [80, 443])));
    group.says("b", Level::Warn, "does not listen for 192.168.77.10 port 443");
    group.lists("a", Some(listed(VIP, [443]))).says("b", Level::Fail, "port 443");
}

#[test]
fn an_older_member_is_not_said_to_be_ok() {
    Group::new().lists("b", None).says("b", Level::Warn, "vipd 0.2.0 does not list");
}

/// Where `a` connects to try `b`.
fn targets(owner: &str, has_vip: bool, listed: &proto::ServicePorts) -> Vec<String> {
    let status = proto::Status {
        seen_by: "a".into(),
        owner: Some(owner.into()),
        members: vec![proto::Member { vip_local: has_vip, ..member("a") }],
        ..Default::default()
    };
    let vips = [vip(), "fd00:77::10/128".parse().unwrap()];
    connect::targets(&status, &vips, &member("b"), listed).iter().map(|t| t.address.to_string()).collect()
}

#[test]
fn the_vip_is_tried_only_if_it_leads_to_that_member() {
    let listed = listed(VIP, [80]);
    assert_eq!(targets("b", false, &listed), ["10.0.2.10:80", "192.168.77.10:80"]);
    assert_eq!(targets("b", true, &listed), ["10.0.2.10:80"]);
    assert_eq!(targets("c", false, &listed), ["10.0.2.10:80"]);
}

#[test]
fn a_list_cannot_send_a_member_elsewhere() {
    assert_eq!(targets("c", false, &listed(VIP, 1..1000)).len(), 32);
    assert_eq!(targets("b", false, &listed("192.0.2.1", [80])), [""; 0], "not a VIP of this member's file");
    let at = |vip: &str, address: &str| {
        targets("c", false, &proto::ServicePorts { addresses: vec![address.into()], ..listed(vip, [80]) })
    };
    assert_eq!(at(VIP, "192.0.2.1"), ["10.0.2.10:80"], "the peer address comes first");
    assert_eq!(at("fd00:77::10", "2001:db8::10"), ["[2001:db8::10]:80"]);
    for special in ["::1", "::", "fe80::1", "ff02::1", "::ffff:192.0.2.1", "fd00:ec2::1", "example.com"] {
        assert_eq!(at("fd00:77::10", special), [""; 0], "{special}");
    }
}
