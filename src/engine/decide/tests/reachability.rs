//! What happens when the other members cannot reach a service port. This member has the ports 80 and 443.

use super::world::*;
use crate::decide::*;
use crate::ledger::SwitchoverCause;
use vipd_model::*;

const BOTH: &[u16] = &[80, 443];

fn set(ports: &[u16]) -> PortSet {
    ports.iter().copied().collect()
}

/// Returns the result of probing both ports of a member. All are open except `closed`.
fn with_closed(closed: &[u16]) -> PeerConnectivity {
    let open = BOTH.iter().copied().filter(|port| !closed.contains(port)).collect();
    PeerConnectivity {
        ports: ProbedPorts { open, closed: set(closed), ..ProbedPorts::default() },
        ..PeerConnectivity::default()
    }
}

impl World {
    /// Delivers a report from `observer` with its probes of this member (`here`) and of the third member (`there`).
    fn observes(&mut self, observer: &str, here: PeerConnectivity, there: PeerConnectivity) {
        let third = if observer == "b" { "c" } else { "b" };
        self.peer(observer, |peer| peer.contacts = [(name("a"), here), (name(third), there)].into());
    }

    fn both_observe(&mut self, closed_here: &[u16], closed_there: &[u16]) {
        for observer in ["b", "c"] {
            self.observes(observer, with_closed(closed_here), with_closed(closed_there));
        }
    }

    fn show_handshakes(&mut self, handshakes: &[u16]) {
        self.event(Event::PortsProbed(PortProbeView {
            own_ports: BOTH.iter().map(|port| ([10, 0, 1, 10], *port).into()).collect(),
            handshakes: Some(set(handshakes)),
            ..PortProbeView::default()
        }));
    }

    fn verdict_after_the_limit(&mut self) -> Option<UnreachablePortFinding> {
        self.run(ms(2_600));
        self.engine.closed_port().map(|(_, verdict)| verdict)
    }

    fn with_ports(change: impl FnOnce(&mut Setup)) -> Self {
        let mut w = Self::with(change);
        w.show_handshakes(&[]);
        w
    }
}

#[test]
fn the_verdict_follows_probes_and_handshakes() {
    use UnreachablePortFinding::*;
    // Each case has the ports that are closed here, those closed on the other members, and those with handshakes here.
    let cases: [([&[u16]; 3], _); 8] = [
        ([&[], BOTH, &[]], None),
        ([BOTH, &[], &[]], Some(Unreachable)),
        ([&[443], &[], &[80]], Some(Unreachable)),
        ([&[443], &[80], &[]], Some(Unreachable)),
        ([BOTH, BOTH, &[]], Some(Unconfirmed)),
        ([&[443], &[], &[443]], Some(Vetoed)),
        ([&[80], &[80], &[80]], Some(Vetoed)),
        ([&[80], &[80], &[443]], Some(Unconfirmed)),
    ];
    for (case @ [here, there, handshakes], expected) in cases {
        let mut w = World::with_ports(|_| {});
        w.show_handshakes(handshakes);
        w.both_observe(here, there);
        assert_eq!(w.verdict_after_the_limit(), expected, "{case:?}");
        assert_eq!(w.engine.effective_health().is_unhealthy(), expected == Some(Unreachable), "{case:?}");
    }
}

#[test]
fn one_open_port_serves_some_clients() {
    for (closed, serves_some) in [(&[443][..], true), (BOTH, false)] {
        let mut w = World::with_ports(|_| {});
        w.both_observe(closed, &[]);
        assert_eq!(w.verdict_after_the_limit(), Some(UnreachablePortFinding::Unreachable));
        assert_eq!(w.engine.serves_some_clients(), serves_some);
    }
}

#[test]
fn one_observer_moves_nothing() {
    // The other observer reaches the port, or sends no probes.
    for (other, expected) in
        [(with_closed(&[]), None), (PeerConnectivity::default(), Some(UnreachablePortFinding::Unconfirmed))]
    {
        let mut w = World::with_ports(|_| {});
        w.observes("b", with_closed(BOTH), with_closed(&[]));
        w.observes("c", other, other);
        assert_eq!(w.verdict_after_the_limit(), expected);
    }
}

#[test]
fn maxconn_or_the_policy_keeps_the_clients() {
    let mut w = World::with_ports(|_| {});
    w.event(Event::Health(HealthSummary { busy: Some("maxconn".into()), ..Health::Healthy.into() }));
    w.both_observe(BOTH, &[]);
    assert_eq!(w.verdict_after_the_limit(), Some(UnreachablePortFinding::Unconfirmed));

    let mut w = World::with_ports(|setup| setup.reloadable.on_unreachable = UnreachablePortPolicy::Report);
    w.both_observe(BOTH, &[]);
    assert_eq!(w.verdict_after_the_limit(), Some(UnreachablePortFinding::Reported));
    assert!(!w.engine.effective_health().is_unhealthy());
}

#[test]
fn probes_can_be_switched_off() {
    let mut w = World::with_ports(|setup| setup.reloadable.on_unreachable = UnreachablePortPolicy::Off);
    w.peer("b", |peer| peer.service_ports = vec![([10, 0, 2, 10], 443).into()]);
    assert!(w.engine.service_ports().is_empty());
    assert_eq!(w.told(|effect| matches!(effect, Effect::Probe(_))).len(), 0);
}

#[test]
fn the_verdict_outlasts_restarted_observers() {
    let mut w = World::with_ports(|_| {});
    w.both_observe(BOTH, &[]);
    assert_eq!(w.verdict_after_the_limit(), Some(UnreachablePortFinding::Unreachable));
    for observer in ["b", "c"] {
        w.observes(observer, PeerConnectivity::default(), with_closed(&[]));
    }
    assert_eq!(w.verdict_after_the_limit(), Some(UnreachablePortFinding::Unreachable));
    w.observes("b", with_closed(&[]), with_closed(&[]));
    assert_eq!(w.engine.closed_port(), None);
}

#[test]
fn a_port_opening_host_by_host_moves_nothing() {
    let mut w = World::with_ports(|_| {});
    w.both_observe(BOTH, BOTH);
    w.run(secs(10));
    w.both_observe(BOTH, &[]);
    w.run(secs(2));
    assert_eq!(w.engine.closed_port(), Some((80, UnreachablePortFinding::Unconfirmed)));
}

#[test]
fn a_port_unanswered_elsewhere_confirms_nothing() {
    let mut w = World::with_ports(|_| {});
    let only_80 = PeerConnectivity {
        ports: ProbedPorts { open: set(&[80]), ..ProbedPorts::default() },
        ..PeerConnectivity::default()
    };
    for (observer, third) in [("b", "c"), ("c", "b")] {
        w.peer(observer, |peer| {
            peer.contacts = [(name("a"), with_closed(&[443])), (name(third), only_80)].into();
            peer.service_ports = BOTH.iter().map(|port| ([10, 0, 2, 10], *port).into()).collect();
        });
    }
    assert_eq!(w.verdict_after_the_limit(), Some(UnreachablePortFinding::Unconfirmed));
}

#[test]
fn a_witness_is_the_second_observer() {
    for (closed_at_b, expected) in
        [(&[][..], UnreachablePortFinding::Unreachable), (BOTH, UnreachablePortFinding::Unconfirmed)]
    {
        let mut w = World::with_ports(|setup| setup.members[2].witness = true);
        w.observes("b", with_closed(BOTH), PeerConnectivity::default());
        w.observes("c", with_closed(BOTH), with_closed(closed_at_b));
        assert_eq!(w.verdict_after_the_limit(), Some(expected));
    }
}

#[test]
fn a_port_unanswered_only_here_is_unreachable() {
    let mut w = World::with_ports(|_| {});
    let never = PeerConnectivity {
        ports: ProbedPorts { unanswered: set(BOTH), ..ProbedPorts::default() },
        ..PeerConnectivity::default()
    };
    for observer in ["b", "c"] {
        w.observes(observer, never, with_closed(&[]));
    }
    assert_eq!(w.verdict_after_the_limit(), Some(UnreachablePortFinding::Unreachable));
}

#[test]
fn observers_that_reach_nobody_prove_nothing() {
    let mut w = World::with_ports(|_| {});
    let ports = ["b", "c"].map(|other| (name(other), with_closed(&[]).ports)).into();
    w.event(Event::PortsProbed(PortProbeView { ports, ..w.engine.contacts.view().clone() }));
    w.both_observe(BOTH, BOTH);
    assert_eq!(w.verdict_after_the_limit(), Some(UnreachablePortFinding::Unconfirmed));
}

#[test]
fn only_the_named_ports_are_probed() {
    let mut w = World::with_ports(|setup| setup.reloadable.service_ports = [443].into());
    let at_b = |port: u16| ([10, 0, 2, 10], port).into();
    w.peer("b", |peer| peer.service_ports = vec![at_b(443), at_b(9000)]);
    let plan = w.engine.probe_plan();
    assert_eq!((&plan.targets[&name("b")].0, plan.expected_ports), (&vec![at_b(443)], set(&[443])));
}

#[test]
fn a_derived_port_is_expected_once_reached() {
    let mut w = World::with_ports(|_| {});
    assert_eq!(w.engine.probe_plan().expected_ports, set(&[]));
    w.observes("b", PeerConnectivity::default(), with_closed(&[80]));
    assert_eq!(w.engine.probe_plan().expected_ports, set(&[443]));
}

#[test]
fn the_verdict_outlasts_a_lost_observer() {
    let mut w = World::with_ports(|_| {});
    let ports = [(name("b"), with_closed(&[]).ports)].into();
    w.event(Event::PortsProbed(PortProbeView { ports, ..w.engine.contacts.view().clone() }));
    w.both_observe(BOTH, &[]);
    assert_eq!(w.verdict_after_the_limit(), Some(UnreachablePortFinding::Unreachable));
    w.observes("b", with_closed(BOTH), with_closed(BOTH));
    w.peer("c", |peer| peer.is_reachable = false);
    assert_eq!(w.verdict_after_the_limit(), Some(UnreachablePortFinding::Unreachable));
}

#[test]
fn a_port_unanswered_everywhere_only_warns() {
    let mut w = World::with_ports(|_| {});
    let ports = ProbedPorts { open: set(&[443]), unanswered: set(&[80]), ..ProbedPorts::default() };
    for observer in ["b", "c"] {
        let contact = PeerConnectivity { ports, ..PeerConnectivity::default() };
        w.observes(observer, contact, contact);
    }
    assert_eq!(w.verdict_after_the_limit(), Some(UnreachablePortFinding::Unanswered));
    assert!(w.engine.probe_plan().suspected_ports.is_empty(), "no sockets are listed for it");
}

/// The member backs off only if another member has also failed while it had the clients.
#[test]
fn a_repeatedly_unreachable_member_backs_off() {
    let mut w = World::steady().without_others();
    w.show_handshakes(&[]);
    // The others are unhealthy, so only the test moves the VIP.
    let observe = |w: &mut World, closed: &[u16]| {
        for (observer, third) in [("b", "c"), ("c", "b")] {
            w.peer(observer, |peer| {
                peer.contacts = [(name("a"), with_closed(closed)), (name(third), with_closed(&[]))].into();
                peer.health = Health::Unhealthy("down".into());
            });
        }
    };
    // Each case has how long the port stays open, whether the member then backs off, and why the VIP returns
    // afterwards.
    for (steady_for, backs_off, return_cause) in [
        (secs(100), false, SwitchoverCause::Stop),
        (secs(1), false, SwitchoverCause::Health),
        (secs(1), true, SwitchoverCause::Health),
        (secs(400), false, SwitchoverCause::Health),
    ] {
        observe(&mut w, &[]);
        w.run_by(steady_for, ms(100));
        observe(&mut w, BOTH);
        if backs_off {
            assert_eq!(w.verdict_after_the_limit(), Some(UnreachablePortFinding::BackingOff));
            w.run_by(secs(35), ms(100));
        }
        assert_eq!(w.verdict_after_the_limit(), Some(UnreachablePortFinding::Unreachable), "{steady_for:?}");
        // b has been down since it lost the VIP, long ago. That must not count as a failure with clients.
        w.there_and_back_for(Some(return_cause), "c");
    }
}

#[test]
fn a_port_that_is_closed_everywhere_is_lacking_nowhere() {
    let mut w = World::with_ports(|setup| {
        setup.reloadable.service_ports = [80, 443].into();
        setup.reloadable.on_unreachable = UnreachablePortPolicy::Report;
    });
    let parts = [(ServicePart::Port(443), ServicePartState::Served)].into();
    w.event(Event::PortsProbed(PortProbeView { parts, ..w.engine.contacts.view().clone() }));
    for (closed_there, state) in
        [(&[][..], ServicePartState::Lacking(ServicePartFault::Closed)), (&[443], ServicePartState::Served)]
    {
        w.both_observe(&[443], closed_there);
        w.run(ms(2_600));
        w.both_observe(&[443], closed_there);
        assert_eq!(w.engine.declared().state(&ServicePart::Port(443)), state);
    }
}
