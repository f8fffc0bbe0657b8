//! What follows when the other members no longer reach a service port. This member has the ports 80 and 443.

use super::world::*;
use crate::decide::*;
use crate::ledger::Cause;
use vipd_model::*;

const BOTH: &[u16] = &[80, 443];

fn set(ports: &[u16]) -> PortSet {
    ports.iter().copied().collect()
}

/// A member's ports, of which these are closed.
fn with_closed(closed: &[u16]) -> Contact {
    let open = BOTH.iter().copied().filter(|port| !closed.contains(port)).collect();
    Contact { ports: Ports { open, closed: set(closed), ..Ports::default() }, ..Contact::default() }
}

impl World {
    /// `observer` reports this of the local member and of the third one.
    fn observes(&mut self, observer: &str, here: Contact, there: Contact) {
        let third = if observer == "b" { "c" } else { "b" };
        self.peer(observer, |peer| peer.contacts = [(name("a"), here), (name(third), there)].into());
    }

    fn both_observe(&mut self, closed_here: &[u16], closed_there: &[u16]) {
        for observer in ["b", "c"] {
            self.observes(observer, with_closed(closed_here), with_closed(closed_there));
        }
    }

    fn sockets_show(&mut self, handshakes: &[u16]) {
        self.event(Event::Probed(ProbeView {
            own_ports: BOTH.iter().map(|port| ([10, 0, 1, 10], *port).into()).collect(),
            handshakes: Some(set(handshakes)),
            ..ProbeView::default()
        }));
    }

    fn closure_after_the_limit(&mut self) -> Option<PortVerdict> {
        self.run(ms(2_600));
        self.engine.closed_port().map(|(_, closure)| closure)
    }

    fn with_ports(change: impl FnOnce(&mut Setup)) -> Self {
        let mut w = Self::with(change);
        w.sockets_show(&[]);
        w
    }
}

#[test]
fn the_verdict_follows_from_the_probes_and_the_clients() {
    use PortVerdict::*;
    // The ports that are closed here and on the other members, and those with handshakes.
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
        w.sockets_show(handshakes);
        w.both_observe(here, there);
        assert_eq!(w.closure_after_the_limit(), expected, "{case:?}");
        assert_eq!(w.engine.fitness().is_unhealthy(), expected == Some(Unreachable), "{case:?}");
    }
}

#[test]
fn a_member_with_an_open_port_still_serves_some_clients() {
    for (closed, serves_some) in [(&[443][..], true), (BOTH, false)] {
        let mut w = World::with_ports(|_| {});
        w.both_observe(closed, &[]);
        assert_eq!(w.closure_after_the_limit(), Some(PortVerdict::Unreachable));
        assert_eq!(w.engine.serves_some(), serves_some);
    }
}

#[test]
fn one_observer_moves_nothing() {
    // The other observer reaches the port, or sends no probes.
    for (other, expected) in [(with_closed(&[]), None), (Contact::default(), Some(PortVerdict::Unconfirmed))]
    {
        let mut w = World::with_ports(|_| {});
        w.observes("b", with_closed(BOTH), with_closed(&[]));
        w.observes("c", other, other);
        assert_eq!(w.closure_after_the_limit(), expected);
    }
}

#[test]
fn a_full_haproxy_and_the_policy_keep_the_clients() {
    let mut w = World::with_ports(|_| {});
    w.event(Event::Health(Checkup { busy: Some("maxconn".into()), ..Health::Healthy.into() }));
    w.both_observe(BOTH, &[]);
    assert_eq!(w.closure_after_the_limit(), Some(PortVerdict::Unconfirmed));

    let mut w = World::with_ports(|setup| setup.tunable.on_unreachable = OnUnreachable::Report);
    w.both_observe(BOTH, &[]);
    assert_eq!(w.closure_after_the_limit(), Some(PortVerdict::Reported));
    assert!(!w.engine.fitness().is_unhealthy());
}

#[test]
fn a_member_with_the_probes_off_neither_probes_nor_offers_a_port() {
    let mut w = World::with_ports(|setup| setup.tunable.on_unreachable = OnUnreachable::Off);
    w.peer("b", |peer| peer.service_ports = vec![([10, 0, 2, 10], 443).into()]);
    assert!(w.engine.service_ports().is_empty());
    assert_eq!(w.told(|effect| matches!(effect, Effect::Probe(_))).len(), 0);
}

#[test]
fn the_verdict_outlasts_a_restart_of_the_observers() {
    let mut w = World::with_ports(|_| {});
    w.both_observe(BOTH, &[]);
    assert_eq!(w.closure_after_the_limit(), Some(PortVerdict::Unreachable));
    for observer in ["b", "c"] {
        w.observes(observer, Contact::default(), with_closed(&[]));
    }
    assert_eq!(w.closure_after_the_limit(), Some(PortVerdict::Unreachable));
    w.observes("b", with_closed(&[]), with_closed(&[]));
    assert_eq!(w.engine.closed_port(), None);
}

#[test]
fn a_port_that_opens_host_by_host_moves_nothing() {
    let mut w = World::with_ports(|_| {});
    w.both_observe(BOTH, BOTH);
    w.run(secs(10));
    w.both_observe(BOTH, &[]);
    w.run(secs(2));
    assert_eq!(w.engine.closed_port(), Some((80, PortVerdict::Unconfirmed)));
}

#[test]
fn a_port_that_has_never_answered_elsewhere_is_not_open_there() {
    let mut w = World::with_ports(|_| {});
    let only_80 = Contact { ports: Ports { open: set(&[80]), ..Ports::default() }, ..Contact::default() };
    for (observer, third) in [("b", "c"), ("c", "b")] {
        w.peer(observer, |peer| {
            peer.contacts = [(name("a"), with_closed(&[443])), (name(third), only_80)].into();
            peer.service_ports = BOTH.iter().map(|port| ([10, 0, 2, 10], *port).into()).collect();
        });
    }
    assert_eq!(w.closure_after_the_limit(), Some(PortVerdict::Unconfirmed));
}

#[test]
fn a_witness_is_the_second_observer() {
    for (closed_at_b, expected) in [(&[][..], PortVerdict::Unreachable), (BOTH, PortVerdict::Unconfirmed)] {
        let mut w = World::with_ports(|setup| setup.members[2].witness = true);
        w.observes("b", with_closed(BOTH), Contact::default());
        w.observes("c", with_closed(BOTH), with_closed(closed_at_b));
        assert_eq!(w.closure_after_the_limit(), Some(expected));
    }
}

#[test]
fn a_port_that_has_never_answered_here_is_missed_too() {
    let mut w = World::with_ports(|_| {});
    let never = Contact { ports: Ports { unanswered: set(BOTH), ..Ports::default() }, ..Contact::default() };
    for observer in ["b", "c"] {
        w.observes(observer, never, with_closed(&[]));
    }
    assert_eq!(w.closure_after_the_limit(), Some(PortVerdict::Unreachable));
}

#[test]
fn observers_that_reach_nobody_prove_nothing() {
    let mut w = World::with_ports(|_| {});
    let ports = ["b", "c"].map(|other| (name(other), with_closed(&[]).ports)).into();
    w.event(Event::Probed(ProbeView { ports, ..w.engine.contacts.view().clone() }));
    w.both_observe(BOTH, BOTH);
    assert_eq!(w.closure_after_the_limit(), Some(PortVerdict::Unconfirmed));
}

#[test]
fn only_the_named_ports_are_probed() {
    let mut w = World::with_ports(|setup| setup.tunable.service_ports = set(&[443]));
    let at_b = |port: u16| ([10, 0, 2, 10], port).into();
    w.peer("b", |peer| peer.service_ports = vec![at_b(443), at_b(9000)]);
    let plan = w.engine.probe_plan();
    assert_eq!((&plan.targets[&name("b")].0, plan.expected_ports), (&vec![at_b(443)], set(&[443])));
}

#[test]
fn a_derived_port_is_expected_once_it_is_reached_somewhere() {
    let mut w = World::with_ports(|_| {});
    assert_eq!(w.engine.probe_plan().expected_ports, set(&[]));
    w.observes("b", Contact::default(), with_closed(&[80]));
    assert_eq!(w.engine.probe_plan().expected_ports, set(&[443]));
}

#[test]
fn the_verdict_outlasts_the_loss_of_an_observer() {
    let mut w = World::with_ports(|_| {});
    let ports = [(name("b"), with_closed(&[]).ports)].into();
    w.event(Event::Probed(ProbeView { ports, ..w.engine.contacts.view().clone() }));
    w.both_observe(BOTH, &[]);
    assert_eq!(w.closure_after_the_limit(), Some(PortVerdict::Unreachable));
    w.observes("b", with_closed(BOTH), with_closed(BOTH));
    w.peer("c", |peer| peer.reachable = false);
    assert_eq!(w.closure_after_the_limit(), Some(PortVerdict::Unreachable));
}

#[test]
fn a_port_that_has_never_answered_anywhere_is_only_a_warning() {
    let mut w = World::with_ports(|_| {});
    let ports = Ports { open: set(&[443]), unanswered: set(&[80]), ..Ports::default() };
    for observer in ["b", "c"] {
        let contact = Contact { ports, ..Contact::default() };
        w.observes(observer, contact, contact);
    }
    assert_eq!(w.closure_after_the_limit(), Some(PortVerdict::Unanswered));
    assert!(w.engine.probe_plan().suspected_ports.is_empty(), "no sockets are listed for it");
}

#[test]
fn a_member_that_fails_again_backs_off_only_if_another_has_failed_with_its_clients_too() {
    let mut w = World::steady().without_others();
    w.sockets_show(&[]);
    // The others are unhealthy, so only the test moves the VIP.
    let observe = |w: &mut World, closed: &[u16]| {
        for (observer, third) in [("b", "c"), ("c", "b")] {
            w.peer(observer, |peer| {
                peer.contacts = [(name("a"), with_closed(closed)), (name(third), with_closed(&[]))].into();
                peer.health = Health::Unhealthy("down".into());
            });
        }
    };
    // How long the port stays open, whether the member then backs off, and why the VIP comes back afterwards.
    for (steady_for, backs_off, return_cause) in [
        (secs(100), false, Cause::Stop),
        (secs(1), false, Cause::Health),
        (secs(1), true, Cause::Health),
        (secs(400), false, Cause::Health),
    ] {
        observe(&mut w, &[]);
        w.run_by(steady_for, ms(100));
        observe(&mut w, BOTH);
        if backs_off {
            assert_eq!(w.closure_after_the_limit(), Some(PortVerdict::BackingOff));
            w.run_by(secs(35), ms(100));
        }
        assert_eq!(w.closure_after_the_limit(), Some(PortVerdict::Unreachable), "{steady_for:?}");
        // b has been down since it lost the VIP, long ago. That must not count as a failure with clients.
        w.there_and_back_for(Some(return_cause), "c");
    }
}
