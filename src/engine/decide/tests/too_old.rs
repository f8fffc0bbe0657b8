//! A member whose version is too old for the group keeps its clients, and gets new ones only to end an outage.

use super::world::*;
use crate::decide::*;
use vipd_model::*;

fn too_old(peer: &mut Peer) {
    peer.too_old = Release::too_old("0.3.0");
}

#[test]
fn an_old_member_is_logged_once() {
    let mut w = World::steady();
    for applied in 1..4 {
        w.peer("b", |peer| (peer.too_old, peer.applied) = (Release::too_old("0.3.0"), applied));
    }
    assert_eq!(w.stories(|notice| matches!(notice, Notice::TooOld(..))), 1);
}

#[test]
fn a_planned_move_to_an_old_member_is_refused() {
    let mut w = World::steady();
    w.peer("b", too_old);
    w.ask(1, Some("b"), TransferMode::Do);
    let refusal = w.answers.last().expect("an answer").1.as_ref().expect_err("a refusal");
    assert_eq!(refusal.to_string(), "b runs vipd 0.3, which is too old for this cluster");
    assert_eq!(refusal.next(), UPGRADE_ADVICE);
}

#[test]
fn an_old_member_is_the_last_resort() {
    for (health_of_c, target) in [(Health::Healthy, C), (Health::Unhealthy("down".into()), B)] {
        let mut w = World::steady();
        w.peer("b", too_old);
        w.peer("c", |peer| peer.health = health_of_c);
        w.unhealthy();
        w.run(ms(100));
        assert_eq!(w.transfers().first(), Some(&target));
    }
}

#[test]
fn an_old_member_keeps_tables_but_gains_none() {
    let mut w = World::in_zones();
    w.reports("b", too_old);
    w.reports("c", |peer| peer.health = Health::Unhealthy("down".into()));
    w.run(secs(20));
    assert_eq!(w.targets(), "aba");
    w.reports("b", |peer| {
        too_old(peer);
        peer.health = Health::Unhealthy("down".into());
    });
    w.run(secs(1));
    assert_eq!(w.targets(), "aaa");
    w.reports("b", too_old);
    w.run(secs(60));
    assert_eq!(w.targets(), "aaa");
}
