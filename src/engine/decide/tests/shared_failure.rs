//! A failure that all members share moves nothing.

use super::world::*;
use crate::decide::*;
use vipd_model::{Checkup, Health, ProxiesDown};

fn proxies_down(count: u32) -> Event {
    let down = ProxiesDown { count, is_total: false, why: "backend app has no server".into() };
    Event::Health(Checkup { proxies_down: Some(down), ..Health::Healthy.into() })
}

fn rejected() -> Event {
    Event::Health(Checkup { spread: secs(2), ..Health::Unhealthy("answers 503".into()).into() })
}

fn others(w: &mut World, change: impl Fn(&mut Peer)) {
    for other in ["b", "c"] {
        w.peer(other, &change);
    }
}

fn stays(w: &World) -> bool {
    w.ledger.handover.is_none() && w.transfers().is_empty()
}

#[test]
fn the_owner_leaves_for_the_member_with_the_fewest_proxies_down() {
    let mut w = World::steady();
    w.peer("b", |p| p.proxies_down = Some(2));
    w.peer("c", |p| p.proxies_down = Some(1));
    w.event(proxies_down(2));
    // b finds c better too.
    w.run(ms(2_900));
    assert!(stays(&w));
    w.peer("b", |p| {
        (p.proxies_down, p.serves_some, p.health) = (Some(2), true, Health::Unhealthy("app".into()))
    });
    w.run(ms(300));
    assert_eq!(w.transfers(), [C]);
    assert!(w.ledger.handover.unwrap().reason.ends_with("backend app has no server"));
}

#[test]
fn servers_that_go_down_and_up_everywhere_move_nothing() {
    let mut w = World::steady();
    others(&mut w, |p| p.proxies_down = Some(0));
    // The owner is the first to notice the failure, and the last to notice its end.
    w.event(proxies_down(1));
    w.run(secs(2));
    others(&mut w, |p| p.proxies_down = Some(1));
    w.run(secs(30));
    assert_eq!(w.engine.fitness(), Health::Healthy);
    others(&mut w, |p| p.proxies_down = Some(0));
    w.run(secs(2));
    w.event(proxies_down(0));
    w.run(secs(10));
    assert!(stays(&w));
}

#[test]
fn a_member_that_is_no_alternative_does_not_make_the_owner_unhealthy() {
    let cases: [fn(&mut Peer); 4] = [
        |p| p.proxies_down = None,
        |p| (p.proxies_down, p.reachable) = (Some(0), false),
        |p| (p.proxies_down, p.ineligible) = (Some(0), Some("its interface is gone".into())),
        |p| (p.proxies_down, p.health) = (Some(0), Health::Unhealthy("down".into())),
    ];
    for (case, change) in cases.into_iter().enumerate() {
        let mut w = World::steady();
        others(&mut w, change);
        w.event(proxies_down(1));
        w.run(secs(10));
        assert!(stays(&w) && w.engine.fitness() == Health::Healthy, "case {case}");
    }
}

#[test]
fn a_dead_haproxy_is_left_at_once_for_a_member_with_proxies_down() {
    let mut w = World::steady();
    others(&mut w, |p| {
        (p.proxies_down, p.serves_some, p.health) = (Some(1), true, Health::Unhealthy("app".into()))
    });
    w.unhealthy();
    w.run(ms(100));
    assert_eq!(w.transfers().len(), 1);
}

#[test]
fn a_check_that_fails_and_recovers_everywhere_moves_nothing() {
    let mut w = World::steady();
    w.event(rejected());
    w.run(ms(1_900));
    others(&mut w, |p| p.health = Health::Unhealthy("answers 503".into()));
    w.run(secs(30));
    others(&mut w, |_| {});
    w.run(ms(1_900));
    w.event(Event::Health(Health::Healthy.into()));
    w.run(secs(10));
    assert!(stays(&w));
}

#[test]
fn a_check_that_fails_on_the_owner_alone_moves_the_vip_after_its_spread() {
    let mut w = World::steady();
    w.event(rejected());
    w.run(ms(1_900));
    assert!(stays(&w));
    w.run(ms(300));
    assert_eq!(w.transfers().len(), 1);
}
