//! When b's table may move to the owner, although the link between the two is cut. The group is that of `zonal.rs`.

use super::world::*;
use super::zonal::dead;
use crate::decide::*;
use vipd_model::route::{CloudError, SwapOutcome};
use vipd_model::*;

fn open() -> ProbedPorts {
    ProbedPorts { open: [443].into_iter().collect(), ..ProbedPorts::default() }
}

fn closed() -> ProbedPorts {
    ProbedPorts { closed: [443].into_iter().collect(), ..ProbedPorts::default() }
}

/// Delivers the owner's own probes: the result for b is `ports`, and c's port is open.
fn probe_b(w: &mut World, ports: ProbedPorts) {
    let ports = [(name("b"), ports), (name("c"), open())].into();
    w.event(Event::PortsProbed(PortProbeView { ports, ..PortProbeView::default() }));
}

/// The report of a member whose HAProxy is dead, and whose probes of b succeed.
fn only_observes_b(peer: &mut PeerReport) {
    dead(peer);
    peer.contacts = [(name("b"), PeerConnectivity { ports: open(), ..PeerConnectivity::default() })].into();
}

/// Returns an owner that cannot reach b's port, although c can. c's HAProxy is dead, and b's vipd is silent.
fn with_b_silent_behind_a_cut() -> World {
    let mut w = World::in_zones();
    probe_b(&mut w, closed());
    w.reports("c", only_observes_b);
    w.run_with(&[C], timing::UNATTENDED_LIMIT + secs(2));
    assert_eq!(w.targets(), "aba");
    w
}

#[test]
fn a_closed_port_moves_a_table_across_a_cut() {
    let mut w = with_b_silent_behind_a_cut();
    w.reports("c", |peer| {
        dead(peer);
        peer.contacts.clear();
    });
    w.run_with(&[C], ms(20));
    assert_eq!(w.targets(), "aaa");
}

#[test]
fn a_drain_moves_a_table_across_a_cut() {
    let mut w = with_b_silent_behind_a_cut();
    w.hands.acknowledge = false;
    w.order(1, OperatorOrder::Drain(name("b")), PausedMovePolicy::Refuse);
    w.run_with(&[C], secs(1));
    assert_eq!(w.targets(), "aaa");
}

#[test]
fn a_known_failure_moves_a_table_across_a_cut() {
    let failures: [fn(&mut PeerReport); 3] =
        [dead, |peer| peer.is_host_stopping = true, |peer| peer.ineligible = Some("no interface".into())];
    for failure in failures {
        let mut w = with_b_silent_behind_a_cut();
        w.hands.acknowledge = false;
        w.reports("b", |peer| {
            failure(peer);
            peer.is_reachable = false;
        });
        w.run_with(&[C], ms(20));
        assert_eq!(w.targets(), "aaa");
    }
}

#[test]
fn a_lost_observers_probes_hold_no_table() {
    let mut w = World::zonal_with(|setup| setup.members.extend([member("d", 70), member("e", 60)]));
    let (d, e) = (Incarnation(4), Incarnation(5));
    ["d", "e"].into_iter().for_each(|who| w.reports(who, dead));
    w.lead(1);
    w.settle();
    probe_b(&mut w, closed());
    w.reports("c", only_observes_b);
    w.run_with(&[C, d, e], secs(2));
    assert_eq!(w.targets(), "aba");
    w.run_with(&[d, e], timing::ABSENCE_MIN + ms(20));
    assert_eq!(w.targets(), "aaa");
}

#[test]
fn a_cut_needs_failed_probes_too() {
    for (service_ports, targets) in [(open(), "aaa"), (closed(), "aba")] {
        let mut w = World::in_zones();
        probe_b(&mut w, service_ports);
        let heard = PeerConnectivity { serves: Some(false), ports: open(), ..PeerConnectivity::default() };
        w.reports("c", |peer| {
            dead(peer);
            peer.contacts = [(name("b"), heard)].into();
        });
        w.run_with(&[C], secs(2));
        assert_eq!(w.targets(), targets, "{service_ports:?}");
    }
}

#[test]
fn a_refused_target_moves_a_table_across_a_cut() {
    let mut w = World::in_zones();
    w.hands.swap = false;
    probe_b(&mut w, closed());
    let heard = PeerConnectivity { serves: Some(false), has_failed: true, ..PeerConnectivity::default() };
    w.reports("c", |peer| peer.contacts = [(name("b"), heard)].into());
    let refusal =
        CloudError::Other { action: "ReplaceRoute", code: "IncorrectState".into(), message: String::new() };
    for _ in 0..2 {
        w.run_with(&[C], ms(1_500));
        assert_eq!(w.air[0].0.eni, eni("eni-c"));
        w.finish(&SwapOutcome::Refused(refusal.clone()));
    }
    w.hands.swap = true;
    w.run_with(&[C], secs(1));
    assert_eq!(w.targets(), "aac");
}

/// After the loss of b's host, the owner's probes fail a moment before c's, which looks like a cut.
#[test]
fn no_cut_separates_a_member_from_its_zone() {
    let mut w = World::zonal_with(|setup| {
        setup.members[0].zone = Some("zb".into());
        setup.reloadable.table_zones.insert(table("rtb-1"), Some(name("zb")));
    });
    w.lead(1);
    w.settle();
    assert_eq!(w.targets(), "abc");
    probe_b(&mut w, closed());
    let contact = PeerConnectivity { ports: open(), ..PeerConnectivity::default() };
    w.reports("c", |peer| peer.contacts = [(name("b"), contact)].into());
    w.run_with(&[C], ms(300));
    assert_eq!(w.targets(), "aac");
}
