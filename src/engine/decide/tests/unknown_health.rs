//! What is not known of a member's health, and who is left when one is left out.

use super::world::*;
use crate::decide::*;
use vipd_model::*;

fn unknown(peer: &mut Peer) {
    peer.health = Health::Unknown("no socket".into());
}

fn ill(peer: &mut Peer) {
    peer.health = Health::Unhealthy("down".into());
}

fn in_doubt() -> Event {
    Event::Health(Health::Unknown("no socket".into()).into())
}

#[test]
fn the_known_healthy_go_before_the_unknown_and_these_before_the_unhealthy() {
    let chosen = |b: fn(&mut Peer), c: fn(&mut Peer)| {
        let mut w = World::with(|s| s.eni = None);
        w.peer("b", b);
        w.peer("c", c);
        w.lead(1);
        w.transfers()
    };
    assert_eq!(chosen(unknown, |_| {}), [C]);
    assert_eq!(chosen(unknown, |p| p.health = Health::NotChecked), [C]);
    assert_eq!(chosen(ill, unknown), [C]);
    assert_eq!(chosen(unknown, ill), [B]);
    assert_eq!(chosen(unknown, unknown), [B]);
}

#[test]
fn a_leader_stands_back_only_if_it_is_known_to_serve_less() {
    let dead = Event::Health(Health::Unhealthy("down".into()).into());
    for (health, yields_to) in [(in_doubt(), vec![]), (dead, vec![B])] {
        let mut w = World::new();
        w.event(health);
        w.peer("b", unknown);
        w.peer("c", if yields_to.is_empty() { |_: &mut Peer| {} } else { ill });
        w.lead(1);
        assert_eq!((w.claims(), w.transfers()), (usize::from(yields_to.is_empty()), yields_to));
    }
}

#[test]
fn an_owner_of_unknown_health_stays() {
    let mut w = World::steady();
    w.event(in_doubt());
    w.run(secs(20));
    assert!(w.open() && w.transfers().is_empty());
}

#[test]
fn an_unhealthy_owner_leaves_for_a_member_of_unknown_health_if_none_is_healthy() {
    let left_for = |b: fn(&mut Peer), c: fn(&mut Peer)| {
        let mut w = World::steady();
        w.peer("b", b);
        w.peer("c", c);
        w.unhealthy();
        w.run(ms(50));
        w.transfers()
    };
    assert_eq!(left_for(ill, unknown), [C]);
    assert_eq!(left_for(unknown, |_| {}), [C], "a healthy one is better");
    assert!(left_for(ill, ill).is_empty());
}

#[test]
fn an_operator_may_hand_over_to_a_member_of_unknown_health() {
    for (to, chosen) in [(Some("b"), B), (None, C)] {
        let mut w = World::steady();
        w.peer("b", unknown);
        w.ask(1, to, TransferMode::Do);
        w.apply_all();
        assert_eq!(w.transfers(), [chosen]);
    }
    let mut w = World::steady();
    w.peer("b", unknown);
    w.peer("c", ill);
    w.ask(1, None, TransferMode::Do);
    w.apply_all();
    assert_eq!(w.transfers(), [B], "better than a failover");
}

#[test]
fn a_health_move_goes_at_once_to_another_than_the_one_that_just_lost_ownership() {
    let mut w = World::failed_over();
    w.unhealthy();
    w.run(ms(200));
    assert_eq!(w.transfers(), [C], "b, the better one, lost it a moment ago");
}

#[test]
fn an_owner_without_haproxy_does_not_wait_for_the_member_that_just_lost_ownership() {
    let mut w = World::failed_over();
    w.peer("c", |peer| peer.reachable = false);
    w.event(Event::Health(Health::Absent("no socket".into()).into()));
    w.run(ms(200));
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn while_members_change_the_last_config_says_who_is_who() {
    let again = Incarnation(5);
    let mut w = World::with(|s| s.eni = None);
    w.raft(|v| {
        v.nodes.insert(again, member("b", 90));
        v.configs.push([ME, C, again].into());
    });
    w.lead(1);
    assert_eq!(w.transfers(), [again], "it came back with a new disk");

    let mut w = World::with(|s| s.eni = None);
    w.raft(|v| v.configs.push([ME, C].into()));
    w.lead(1);
    assert_eq!(w.transfers(), [C], "b is leaving");
}

#[test]
fn it_owns_only_while_a_quorum_stands_behind_it() {
    let mut w = World::steady();
    assert!(w.engine.owns(w.now));
    w.hands.acknowledge = false;
    w.run(ms(300));
    assert!(w.engine.is_owner() && !w.engine.owns(w.now));
    w.acknowledge();
    assert!(w.engine.owns(w.now));
    w.follow(3, Some(B));
    assert!(!w.engine.owns(w.now));
}
