//! When the table of zone zb may go to the owner, although the owner is cut off from b. The group is that of `zonal.rs`.

use super::world::*;
use super::zonal::dead;
use crate::decide::*;
use crate::model::*;

/// The owner's probes of b fail, and those of c succeed. The HAProxy of c is dead, and the vipd of b is silent.
fn with_b_silent_behind_a_cut() -> World {
    let mut w = World::in_zones();
    let ports: PortSet = [443].into_iter().collect();
    let probed = [(name("b"), Ports { closed: ports, ..Ports::default() })].into();
    w.event(Event::Probed(ProbeView { ports: probed, ..ProbeView::default() }));
    let contact = Contact { ports: Ports { open: ports, ..Ports::default() }, ..Contact::default() };
    w.reports("c", |peer| {
        dead(peer);
        peer.contacts = [(name("b"), contact)].into();
    });
    w.run_with(&[C], timing::UNATTENDED_LIMIT + secs(2));
    assert_eq!(w.targets(), "aba");
    w
}

#[test]
fn a_table_crosses_a_cut_when_its_haproxy_no_longer_listens() {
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
    w.order(1, Directive::Drain(name("b")), WhilePaused::Refuse);
    w.run_with(&[C], secs(1));
    assert_eq!(w.targets(), "aaa");
}

#[test]
fn a_table_crosses_a_cut_if_its_member_is_known_to_serve_nobody() {
    let failures: [fn(&mut Peer); 3] =
        [dead, |peer| peer.is_host_stopping = true, |peer| peer.ineligible = Some("no interface".into())];
    for failure in failures {
        let mut w = with_b_silent_behind_a_cut();
        w.hands.acknowledge = false;
        w.reports("b", |peer| {
            failure(peer);
            peer.reachable = false;
        });
        w.run_with(&[C], ms(20));
        assert_eq!(w.targets(), "aaa");
    }
}
