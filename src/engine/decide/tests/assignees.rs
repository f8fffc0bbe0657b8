//! The assignment of two Elastic IPs. Routing is zonal unless a test says otherwise. At first b has one, and c the
//! other.

use std::net::Ipv4Addr;

use super::declared::{UNBOUND, shop};
use super::shared_failure::{checkup, has_down};
use super::world::*;
use super::zonal::{dead, zonal};
use crate::decide::*;
use vipd_model::route::{ElasticIp, RouteDestination};
use vipd_model::*;

fn allocations() -> [AllocationId; 2] {
    ["eipalloc-1", "eipalloc-2"].map(table)
}

fn private_ips(who: &str) -> [Ipv4Addr; 2] {
    [11, 12].map(|host| Ipv4Addr::new(10, 0, who.as_bytes()[0], host))
}

pub(super) fn reports(w: &mut World, who: &str, change: impl FnOnce(&mut PeerReport)) {
    w.reports(who, |peer| {
        peer.private_ips = allocations().into_iter().zip(private_ips(who)).collect();
        change(peer);
    });
}

/// Returns one letter for each associated Elastic IP: the member at which EC2 shows it.
pub(super) fn assignees(w: &World) -> String {
    let enis = w.cloud.elastic_ips.values().filter_map(|ip| Some(&ip.association.as_ref()?.eni));
    enis.map(|eni| eni.as_str().trim_start_matches("eni-")).collect()
}

fn unknown(peer: &mut PeerReport) {
    peer.health = Health::Unknown("no verdict".into());
}

pub(super) fn group() -> World {
    group_with(RoutingMode::Zonal)
}

pub(super) fn group_with(routing: RoutingMode) -> World {
    let mut w = World::with(|setup| {
        zonal(setup);
        (setup.elastic_ips, setup.reloadable.routing) = (allocations().into(), routing);
    });
    w.event(Event::PrivateIps(Ok(private_ips("a").into())));
    let associated = [("b", 0), ("c", 1)].map(|(who, index)| {
        // With single routing, the leadership would return to a healthy assignee.
        reports(&mut w, who, if routing == RoutingMode::Single { unknown } else { |_: &mut PeerReport| {} });
        let to =
            RouteDestination { eni: eni(&format!("eni-{who}")), private_ip: Some(private_ips(who)[index]) };
        ElasticIp { public_ip: Ipv4Addr::new(203, 0, 113, index as u8), association: Some(to) }
    });
    w.cloud.set_elastic_ips(&allocations(), allocations().into_iter().zip(associated).collect());
    w.lead(1);
    w.settle();
    assert_eq!(assignees(&w), "bc");
    w
}

#[test]
fn a_missing_address_affects_only_its_elastic_ip() {
    let mut w = group();
    reports(&mut w, "b", |peer| drop(peer.private_ips.pop_last()));
    w.run(secs(5));
    assert_eq!(assignees(&w), "bc");
}

#[test]
fn a_displaced_elastic_ip_leaves_its_server() {
    let mut w = group();
    let mut all = w.cloud.elastic_ips.clone();
    let own = all.get_mut(&allocations()[0]).unwrap();
    let foreign =
        ElasticIp { public_ip: Ipv4Addr::new(203, 0, 113, 99), association: own.association.take() };
    all.insert(table("eipalloc-f"), foreign);
    w.cloud.set_elastic_ips(&allocations(), all);
    w.run_by(secs(12), ms(50));
    assert_eq!(assignees(&w), "acb");
}

/// A foreign Elastic IP occupies the address that b newly reports for this one.
#[test]
fn an_elastic_ip_may_use_another_address() {
    let mut w = group();
    let (mut all, lowest) = (w.cloud.elastic_ips.clone(), Ipv4Addr::new(10, 0, b'b', 5));
    let association = Some(RouteDestination { eni: eni("eni-b"), private_ip: Some(lowest) });
    all.insert(table("eipalloc-f"), ElasticIp { public_ip: Ipv4Addr::new(203, 0, 113, 99), association });
    w.cloud.set_elastic_ips(&allocations(), all);
    w.run_by(secs(12), ms(50));
    reports(&mut w, "b", |peer| peer.private_ips.extend([(table("eipalloc-1"), lowest)]));
    w.run_by(secs(12), ms(50));
    assert_eq!(assignees(&w), "bcb");
}

#[test]
fn an_unassociated_elastic_ip_needs_a_known_address() {
    let mut w = group();
    reports(&mut w, "b", |peer| peer.private_ips.clear());
    let mut all = w.cloud.elastic_ips.clone();
    all.get_mut(&allocations()[0]).unwrap().association = None;
    w.cloud.set_elastic_ips(&allocations(), all);
    w.run_by(secs(12), ms(50));
    assert_eq!(assignees(&w), "ac");
}

#[test]
fn a_missing_haproxy_ranks_below_a_denial() {
    let mut w = group();
    w.event(Event::Health(Health::Absent("no socket".into()).into()));
    reports(&mut w, "c", |peer| {
        peer.denied_resources = [(RouteResource::ElasticIp(table("eipalloc-1")), "denied".into())].into()
    });
    reports(&mut w, "b", dead);
    w.run(secs(1));
    assert_eq!(assignees(&w), "cc");
}

#[test]
fn a_rebalance_ends_despite_a_stuck_table() {
    let mut w = group();
    w.deny.insert(table("rtb-3"));
    reports(&mut w, "c", dead);
    w.run(secs(1));
    w.request(1, RequestedAction::Rebalance, PausedMovePolicy::Refuse);
    w.run(secs(2));
    assert_eq!(
        (assignees(&w), &w.answers[..]),
        ("ba".into(), &[(RequestId(1), Ok(ControlResponse::Applied))][..])
    );
    reports(&mut w, "b", dead);
    w.run(secs(2));
    reports(&mut w, "b", |_| {});
    w.run(secs(2));
    assert_eq!(assignees(&w), "aa", "a return would reset the clients again");
}

#[test]
fn a_failure_behind_a_cut_moves_the_elastic_ip() {
    for has_failed in [false, true] {
        let mut w = group();
        let ports = ProbedPorts { open: [443].into_iter().collect(), ..ProbedPorts::default() };
        let contact =
            PeerConnectivity { serves: Some(false), has_failed, ports, ..PeerConnectivity::default() };
        reports(&mut w, "c", |peer| peer.contacts = [(name("b"), contact)].into());
        w.run_with(&[C], ms(400));
        assert_eq!(assignees(&w) != "bc", has_failed);
    }
}

#[test]
fn a_rebalance_ends_without_a_read() {
    let mut w = group();
    reports(&mut w, "b", dead);
    reports(&mut w, "c", dead);
    w.run(secs(2));
    reports(&mut w, "c", |_| {});
    w.hands.look = false;
    w.request(1, RequestedAction::Rebalance, PausedMovePolicy::Refuse);
    w.run(secs(3));
    assert!(assignees(&w).contains('c'));
    reports(&mut w, "c", dead);
    w.run(secs(4));
    reports(&mut w, "c", |_| {});
    w.run(secs(4));
    assert_eq!(assignees(&w), "aa");
}

#[test]
fn a_follower_takes_what_the_owner_cannot_receive() {
    let mut w = group_with(RoutingMode::Single);
    w.event(Event::PrivateIps(Err("none is free".into())));
    reports(&mut w, "b", dead);
    w.run(secs(2));
    assert_eq!((assignees(&w), w.transfers()), ("cc".into(), vec![]));
}

#[test]
fn an_unreported_server_is_probed_at_local_ports() {
    let known = group();
    let mut w = World::restarted_without(&["b"], |setup| {
        zonal(setup);
        setup.elastic_ips = allocations().into();
    });
    (w.cloud, w.ledger, w.index) = (known.cloud, known.ledger, known.index);
    // Any entry gives the engine the ledger.
    w.apply(Term(1), &crate::ledger::LedgerCommand::Resume);
    w.event(Event::PortsProbed(PortProbeView {
        own_ports: vec![([10, 0, 0, 1], 443).into()],
        ..PortProbeView::default()
    }));
    w.run_by(secs(31), ms(500));
    let first = w.engine.probe_plan().targets.get(&name("b")).map(|(ports, _)| ports[0]);
    assert_eq!(first, Some((private_ips("b")[0], 443).into()));
}

#[test]
fn a_shared_backend_failure_moves_no_elastic_ip() {
    for (down_on_b, expected) in [("app", "bc"), ("app db", "ac")] {
        let mut w = group();
        w.event(checkup("app"));
        let ports = ProbedPorts { open: [443].into_iter().collect(), ..ProbedPorts::default() };
        reports(&mut w, "c", |peer| {
            has_down(peer, "app");
            peer.contacts = [(name("b"), PeerConnectivity { ports, ..PeerConnectivity::default() })].into();
        });
        reports(&mut w, "b", |peer| {
            peer.health = Health::Unhealthy("the kernel refuses a VIP".into());
            peer.serves_some = true;
            has_down(peer, down_on_b);
        });
        w.run(secs(5));
        assert_eq!(assignees(&w), expected);
    }
}

#[test]
fn a_detour_reaches_a_member_behind_a_cut() {
    for hears_b in [true, false] {
        let mut w = group();
        // Everything is assigned to c. Its quarantine keeps the owner from handing over.
        reports(&mut w, "b", dead);
        reports(&mut w, "c", |peer| peer.is_quarantined = true);
        w.unhealthy();
        w.run(secs(2));
        assert_eq!((assignees(&w), w.transfers()), ("cc".into(), vec![]));
        reports(&mut w, "b", |peer| peer.is_reachable = false);
        reports(&mut w, "c", |peer| {
            dead(peer);
            peer.healthy_peers.extend(hears_b.then(|| name("b")));
        });
        w.run_with(&[C], ms(5_500));
        assert_eq!(w.transfers().first(), hears_b.then_some(&C));
    }
}

#[test]
fn an_unreported_server_starts_a_turn_if_heard() {
    for (is_open, is_heard) in [(true, false), (false, false), (true, true)] {
        let known = group();
        let mut w = World::restarted_without(&["b"], |setup| {
            zonal(setup);
            setup.elastic_ips = allocations().into();
        });
        (w.cloud, w.ledger, w.index) = (known.cloud, known.ledger, known.index);
        let of_b = RouteKey::Elastic { allocation: allocations()[0].clone() };
        w.ledger.assignment.unconfirmed.insert(of_b.resource(), [name("c")].into());
        // Any entry gives the engine the ledger.
        w.apply(Term(1), &crate::ledger::LedgerCommand::Resume);
        w.event(Event::PrivateIps(Ok(private_ips("a").into())));
        let only_if = |is_so: bool| is_so.then_some(443).into_iter().collect();
        let ports = [(
            name("b"),
            ProbedPorts { open: only_if(is_open), closed: only_if(!is_open), ..ProbedPorts::default() },
        )]
        .into();
        w.event(Event::PortsProbed(PortProbeView { ports, ..PortProbeView::default() }));
        w.run(secs(1));
        let contact = PeerConnectivity { serves: is_heard.then_some(true), ..PeerConnectivity::default() };
        reports(&mut w, "c", |peer| peer.contacts = [(name("b"), contact)].into());
        w.lead(2);
        w.run_with(&[C], secs(8));
        assert_eq!(assignees(&w), if is_open { "bc" } else { "ac" });
        assert_eq!(w.transfers().first(), is_heard.then_some(&C));
    }
}

#[test]
fn an_exited_vipd_is_no_stalled_host() {
    // The last report of a vipd that has just exited is still current.
    let silent: fn(&mut PeerReport) = |_| {};
    for (end, stays) in
        [(silent, false), (|peer| peer.has_exited = true, true), (|peer| peer.is_stopping = true, true)]
    {
        let mut w = group();
        let ports = ProbedPorts { open: [443].into_iter().collect(), ..ProbedPorts::default() };
        let contact = PeerConnectivity { ports, haproxy_answers: Some(false), ..PeerConnectivity::default() };
        reports(&mut w, "c", |peer| peer.contacts = [(name("b"), contact)].into());
        reports(&mut w, "b", end);
        w.run_with(&[C], secs(3));
        assert_eq!(assignees(&w) == "bc", stays);
        assert!(
            !stays || !w.engine.probe_plan().unattended.contains(&name("b")),
            "nobody has to ask its HAProxy"
        );
    }
}

#[test]
fn an_elastic_ip_returns_for_a_lost_part() {
    let mut w = group();
    reports(&mut w, "b", |peer| peer.declared = shop(ServicePartState::Served));
    reports(&mut w, "c", |peer| peer.declared = shop(UNBOUND));
    w.declares(UNBOUND);
    reports(&mut w, "b", |peer| {
        dead(peer);
        peer.declared = shop(ServicePartState::Served);
    });
    w.run(secs(2));
    reports(&mut w, "b", |peer| peer.declared = shop(ServicePartState::Served));
    w.run(secs(9));
    assert_eq!(assignees(&w), "ac");
    w.run(secs(3));
    assert_eq!(assignees(&w), "bc");
}

#[test]
fn a_drain_takes_only_its_members_elastic_ips() {
    for (drained, expected) in [("b", "aa"), ("d", "bc")] {
        let mut w = group_with(RoutingMode::Single);
        w.there_and_back_for(Some(crate::ledger::SwitchoverCause::Drain), drained);
        w.settle();
        assert_eq!(assignees(&w), expected, "{drained}");
    }
}
