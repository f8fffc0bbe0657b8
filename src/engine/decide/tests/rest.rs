//! How often the engine does work while nothing changes.

use super::world::*;
use crate::decide::*;

/// Counts the engine's passes during one second, in which `acknowledging` acknowledge every 20 ms.
fn passes(w: &mut World, acknowledging: &[vipd_model::Incarnation]) -> usize {
    let mut times = std::collections::BTreeSet::new();
    for _ in 0..50 {
        w.now = w.now + ms(20);
        acknowledging.iter().for_each(|id| drop(w.acknowledge_by(*id)));
        times.insert(w.engine.passes_ran_at);
    }
    times.len()
}

#[test]
fn timely_heartbeats_cause_few_passes() {
    let mut w = World::steady();
    assert!(passes(&mut w, &[B, C]) <= 5);
    assert!(passes(&mut w, &[B]) >= 45);
}

#[test]
fn rest_does_not_delay_noticing_a_loss() {
    for rested in 12..25 {
        let mut w = World::in_zones();
        w.run(secs(1));
        for step in 0..rested + 13 {
            w.now = w.now + ms(20);
            w.acknowledge_by(C);
            if step < rested {
                w.acknowledge_by(B);
            }
        }
        w.apply_all();
        assert!(!w.ledger.assignment.has_member(&name("b")), "260 ms after {rested} heartbeats");
    }
}

#[test]
fn a_resting_owner_wakes_at_lease_end() {
    let w = World::steady();
    assert_eq!(Some(w.engine.next_wakeup(w.now)), w.gate.map(|permit| permit.deadline()));
}

#[test]
fn a_follower_wakes_sooner_while_something_is_wrong() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.end_move(true);
    w.follow(1, Some(B));
    w.settle();
    assert_eq!(w.engine.next_wakeup(w.now).since(w.now), timing::REST_TICK);
    w.peer("c", |peer| peer.is_reachable = false);
    assert_eq!(w.engine.next_wakeup(w.now).since(w.now), timing::IDLE_TICK);
}
