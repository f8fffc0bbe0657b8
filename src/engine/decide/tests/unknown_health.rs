//! How a member of unknown health ranks, and which member is chosen when the best one is ruled out.

use super::world::*;
use crate::decide::*;
use vipd_model::*;

fn unknown(peer: &mut PeerReport) {
    peer.health = Health::Unknown("no socket".into());
}

fn unhealthy(peer: &mut PeerReport) {
    peer.health = Health::Unhealthy("down".into());
}

fn unknown_health() -> Event {
    Event::Health(Health::Unknown("no socket".into()).into())
}

#[test]
fn unknown_ranks_between_healthy_and_unhealthy() {
    let chosen = |b: fn(&mut PeerReport), c: fn(&mut PeerReport)| {
        let mut w = World::with(|s| s.eni = None);
        w.peer("b", b);
        w.peer("c", c);
        w.lead(1);
        w.transfers()
    };
    assert_eq!(chosen(unknown, |_| {}), [C]);
    assert_eq!(chosen(unknown, |p| p.health = Health::NotChecked), [C]);
    assert_eq!(chosen(unhealthy, unknown), [C]);
    assert_eq!(chosen(unknown, unhealthy), [B]);
    assert_eq!(chosen(unknown, unknown), [B]);
}

#[test]
fn a_leader_yields_only_if_known_to_be_worse() {
    let dead = Event::Health(Health::Unhealthy("down".into()).into());
    for (health, yields_to) in [(unknown_health(), vec![]), (dead, vec![B])] {
        let mut w = World::new();
        w.event(health);
        w.peer("b", unknown);
        w.peer("c", if yields_to.is_empty() { |_: &mut PeerReport| {} } else { unhealthy });
        w.lead(1);
        assert_eq!((w.claims(), w.transfers()), (usize::from(yields_to.is_empty()), yields_to));
    }
}

#[test]
fn an_owner_of_unknown_health_stays() {
    let mut w = World::steady();
    w.event(unknown_health());
    w.run(secs(20));
    assert!(w.open() && w.transfers().is_empty());
}

#[test]
fn an_unhealthy_owner_leaves_for_unknown_health() {
    let left_for = |b: fn(&mut PeerReport), c: fn(&mut PeerReport)| {
        let mut w = World::steady();
        w.peer("b", b);
        w.peer("c", c);
        w.unhealthy();
        w.run(ms(50));
        w.transfers()
    };
    assert_eq!(left_for(unhealthy, unknown), [C]);
    assert_eq!(left_for(unknown, |_| {}), [C], "a healthy one is better");
    assert!(left_for(unhealthy, unhealthy).is_empty());
}

#[test]
fn a_transfer_accepts_unknown_health() {
    for (to, chosen) in [(Some("b"), B), (None, C)] {
        let mut w = World::steady();
        w.peer("b", unknown);
        w.ask(1, to, TransferMode::Execute);
        w.apply_all();
        assert_eq!(w.transfers(), [chosen]);
    }
    let mut w = World::steady();
    w.peer("b", unknown);
    w.peer("c", unhealthy);
    w.ask(1, None, TransferMode::Execute);
    w.apply_all();
    assert_eq!(w.transfers(), [B], "better than a failover");
}

#[test]
fn a_health_move_avoids_the_previous_owner() {
    let mut w = World::failed_over();
    w.unhealthy();
    w.run(ms(200));
    assert_eq!(w.transfers(), [C], "b has the higher priority, but has just lost the VIP");
}

#[test]
fn an_owner_without_haproxy_skips_min_hold() {
    let mut w = World::failed_over();
    w.peer("c", |peer| peer.is_reachable = false);
    w.event(Event::Health(Health::Absent("no socket".into()).into()));
    w.run(ms(200));
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn a_joint_membership_uses_the_new_voters() {
    let again = Incarnation(5);
    let mut w = World::with(|s| s.eni = None);
    w.raft(|v| {
        v.nodes.insert(again, member("b", 90));
        v.voter_sets.push([ME, C, again].into());
    });
    w.lead(1);
    assert_eq!(w.transfers(), [again], "b has returned as a new incarnation");

    let mut w = World::with(|s| s.eni = None);
    w.raft(|v| v.voter_sets.push([ME, C].into()));
    w.lead(1);
    assert_eq!(w.transfers(), [C], "b is leaving");
}

#[test]
fn owning_needs_a_quorum() {
    let mut w = World::steady();
    assert!(w.engine.is_owner_with_lease(w.now));
    w.hands.acknowledge = false;
    w.run(ms(300));
    assert!(w.engine.is_owner() && !w.engine.is_owner_with_lease(w.now));
    w.acknowledge();
    assert!(w.engine.is_owner_with_lease(w.now));
    w.follow(3, Some(B));
    assert!(!w.engine.is_owner_with_lease(w.now));
}
