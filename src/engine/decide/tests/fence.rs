//! The permit and the gate, which keep route changes inside the lease (FENCING.md, F-a).

use super::world::*;
use crate::decide::*;
use vipd_model::*;

/// Returns a leader whose claim is applied, but which has no acknowledgement yet.
fn claimed() -> World {
    let mut w = World::new();
    w.lead(1);
    w.apply_all();
    w
}

fn acknowledge_in_term(w: &mut World, from: Incarnation, term: u64) -> Vec<Effect> {
    let sent = w.now;
    w.event(Event::Acknowledged { from, term: Term(term), sent, granted: ms(200) })
}

#[test]
fn a_permit_needs_a_quorum() {
    let mut w = claimed();
    w.put_addresses();
    acknowledge_in_term(&mut w, Incarnation(77), 1);
    acknowledge_in_term(&mut w, B, 0);
    acknowledge_in_term(&mut w, B, 2);
    acknowledge_in_term(&mut w, ME, 1);
    assert!(!w.open(), "acknowledgements from a stranger, another term or itself do not count");
    let effects = acknowledge_in_term(&mut w, B, 1);
    let permit = w.gate.expect("one follower makes a majority");
    assert_eq!(effects.first(), Some(&Effect::Gate(Some(permit))));
    assert_eq!((permit.term(), permit.epoch()), (Term(1), Epoch(1)));
    assert_eq!(permit.deadline(), w.now + ms(198));
}

#[test]
fn the_gate_closes_a_margin_before_the_lease() {
    let mut w = claimed();
    w.acknowledge();
    w.jump(ms(187));
    assert!(w.open());
    assert_eq!(w.jump(ms(1)).first(), Some(&Effect::Gate(None)));
    w.jump(ms(500));
    assert!(!w.open());
    w.acknowledge();
    assert!(w.open());
}

#[test]
fn an_old_acknowledgement_renews_nothing() {
    let mut w = claimed();
    w.acknowledge();
    let sent = w.now;
    w.jump(ms(400));
    w.event(Event::Acknowledged { from: B, term: Term(1), sent: sent + ms(100), granted: ms(200) });
    assert!(!w.open());
}

#[test]
fn a_suspended_owner_wakes_with_a_closed_gate() {
    let mut w = World::failed_over();
    let effects = w.jump(secs(30));
    assert_eq!(effects.first(), Some(&Effect::Gate(None)), "fault 24");
    assert!(swapped(&effects).is_empty());
}

#[test]
fn losing_the_leadership_closes_the_gate() {
    for role in [RaftRole::Learner, RaftRole::Follower, RaftRole::Candidate] {
        let mut w = World::failed_over();
        let effects = w.raft(|v| v.role = role);
        assert_eq!(effects.first(), Some(&Effect::Gate(None)));
    }
}

#[test]
fn a_lease_ends_with_its_term() {
    let mut w = World::failed_over();
    w.lead(3);
    w.apply_all();
    assert!(w.ledger.claim.as_ref().is_some_and(|c| c.term == Term(3)));
    assert!(!w.open());
}

#[test]
fn a_joint_membership_needs_both_quorums() {
    let mut w = claimed();
    w.acknowledge();
    w.raft(|v| v.voter_sets.push([ME, C, Incarnation(4)].into()));
    assert!(!w.open(), "b is not in the new set");
    acknowledge_in_term(&mut w, C, 1);
    assert!(w.open());
}

#[test]
fn a_swap_continues_under_a_renewed_permit() {
    let mut w = World::failed_over();
    let first = w.air.first().expect("a swap").1;
    assert_eq!(Some(first), w.gate);
    assert_eq!((first.term(), first.epoch()), (Term(2), Epoch(2)));
    w.run(ms(20));
    let renewed = w.gate.expect("open");
    assert!(renewed.deadline() > first.deadline());
    let gate = Gate::new(w.settings.margin);
    assert!(gate.check(&first, w.now).is_err(), "closed at first");
    gate.set(w.gate);
    assert_eq!(gate.check(&first, w.now), Ok(()));
    assert_eq!(gate.check(&first, renewed.deadline()), Err(GateRefusalReason::LeaseOver));
    let other = Permit::for_tests(Term(2), Epoch(9), Time::MAX);
    assert_eq!(gate.check(&other, w.now), Err(GateRefusalReason::Superseded));
}

#[test]
fn a_sole_member_needs_no_acknowledgement() {
    let mut w = World::with(|s| s.members.truncate(1));
    w.lead(1);
    w.apply_all();
    assert_eq!(w.gate.map(|p| p.deadline()), Some(Time::MAX));
}

/// The clock keeps running during a suspension, so whichever thread wakes first finds the lease expired.
#[test]
fn fault_24_a_suspension_closes_the_gate() {
    let gate = |w: &World| {
        let gate = Gate::new(w.settings.margin);
        gate.set(w.gate);
        gate
    };
    let mut w = World::failed_over();
    let (held, open) = (gate(&w), w.gate.expect("open"));
    let slept = w.now + secs(30);
    assert_eq!(held.check(&open, w.now), Ok(()));
    // The thread that sends the request body wakes first, before the engine has stepped.
    assert_eq!(held.check(&open, slept), Err(GateRefusalReason::LeaseOver));
    w.now = slept;
    let effects = w.tick();
    assert_eq!(effects.first(), Some(&Effect::Gate(None)));
    assert!(w.told(is_swap).iter().all(|at| *at < slept));
    // An acknowledgement from before the suspension does not renew the lease.
    let sent = Time::from_nanos(slept.as_nanos() - 30_000_000_000);
    w.event(Event::Acknowledged { from: B, term: Term(2), sent, granted: ms(200) });
    assert!(!w.open());
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &[]);
    w.run(ms(20));
    w.routes_lead_to("eni-b");
    // The member removes its address only after the read lag, because an earlier read might miss its own swaps.
    w.run(secs(17));
    assert_eq!(
        w.told(|e| matches!(e, Effect::RemoveAddress(_))).len(),
        1,
        "the address is removed, as after a freeze"
    );
}
