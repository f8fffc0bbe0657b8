//! How a move ends, and how the ledger tracks the outcomes of its EC2 calls.

use super::world::*;
use crate::decide::*;
use crate::ledger::{LedgerCommand, MoveKind, MovePhaseDurations};
use vipd_model::route::SwapOutcome;
use vipd_model::*;

const MINUTE: u64 = 60;

fn calm_proposals(w: &World) -> Vec<Time> {
    w.told(|e| matches!(e, Effect::Propose(LedgerCommand::Calm { .. })))
}

/// Returns an owner after a failover or a planned move in which each phase has a different length. `t0` is when the old
/// owner was last heard.
fn after_timed_move(planned: bool) -> World {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    if planned {
        w.hand_over("b", "a", 1);
    }
    let t0 = w.now;
    w.raft(|v| v.last_append_at = Some(t0));
    w.now = t0 + ms(175);
    w.view.campaigned_at = Some(t0 + ms(170));
    w.lead(2);
    w.acknowledge();
    w.now = t0 + ms(178);
    w.apply_all();
    w.now = t0 + ms(179);
    w.put_addresses();
    w.answer_reads();
    w.now = t0 + ms(209);
    w.acknowledge();
    w.finish(&done());
    w.now = t0 + ms(213);
    w.answer_reads();
    w.apply_all();
    w
}

#[test]
fn a_swap_with_a_settled_intent_is_dropped() {
    let mut w = World::failed_over();
    w.hands.apply = false;
    w.run(ms(500));
    w.apply_next();
    w.run(ms(20));
    // The `SwapOutcome` entry is proposed. Raft's view flaps, so the member leads the same term again, without a lease.
    w.follow(2, None);
    w.lead(2);
    w.forget();
    w.apply_all();
    assert!(w.ledger.unsettled.is_empty());
    w.acknowledge();
    assert!(w.told(is_swap).is_empty());
}

#[test]
fn a_move_records_its_phases() {
    for planned in [false, true] {
        let w = after_timed_move(planned);
        let m = w.ledger.last_move().expect("a move");
        let us = |n: u64| Some(n * 1000);
        let (detect, elect) = if planned { (None, us(175)) } else { (us(170), us(5)) };
        let expected =
            MovePhaseDurations { detect, elect, claim: us(3), address: us(1), route: us(30), verify: us(4) };
        assert_eq!(m.phases, expected);
        assert_eq!(m.total_us, us(213));
        assert!(m.in_sync && w.claim().done);
        assert_eq!(m.request_ids, ["req", "req"]);
        let kind = if planned { MoveKind::Switchover } else { MoveKind::Failover };
        assert_eq!(m.kind, kind);
    }
}

#[test]
fn phases_add_up_even_if_some_are_missing() {
    for (address, old_campaign) in [(false, false), (true, true), (false, true)] {
        let mut w = World::new();
        w.claimed_by("b", 1, &[]);
        let t0 = w.now;
        w.now = t0 + ms(500);
        let heard = w.now;
        w.raft(|v| {
            v.last_append_at = (!old_campaign).then_some(heard);
            v.campaigned_at = Some(t0);
        });
        w.now = w.now + ms(7);
        w.hands.address = address;
        w.lead(2);
        w.run(secs(8));
        let m = w.ledger.last_move().expect("a move");
        let p = m.phases;
        let parts = [p.detect, p.elect, p.claim, p.address, p.route, p.verify];
        assert_eq!(Some(parts.iter().flatten().sum()), m.total_us);
        assert_eq!(p.address.is_some(), address);
    }
}

#[test]
fn an_unverified_move_ends_after_five_seconds() {
    let mut w = World::failed_over().without_others();
    w.hands.fresh_reads = false;
    w.run(ms(4990));
    assert!(!w.claim().done);
    w.run(ms(20));
    assert!(w.claim().done);
    assert!(w.ledger.last_move().is_some_and(|m| !m.in_sync));
    w.run(secs(5));
    assert!(w.ledger.last_move().is_some_and(|m| !m.in_sync));
    // Once a read confirms the routes, exactly one more entry records that.
    w.hands.fresh_reads = true;
    w.forget();
    w.run(secs(15));
    assert!(w.ledger.last_move().is_some_and(|m| m.in_sync));
    assert_eq!(w.told(|e| matches!(e, Effect::Propose(LedgerCommand::Moved { .. }))).len(), 1);
}

/// A proposal without a response is repeated once a second.
#[test]
fn the_end_of_a_move_is_proposed_again() {
    let mut w = World::failed_over();
    w.hands.apply = false;
    w.run(ms(500));
    assert_eq!(w.log.len(), 1);
    for _ in 0..50 {
        w.refuse();
    }
    assert_eq!(w.log.len(), 1, "a retry is the next tick's decision");
    w.run(ms(20));
    assert_eq!(w.log.len(), 2);
    w.run(ms(2500));
    assert_eq!(w.log.len(), 4);
}

#[test]
fn fault_36_only_known_outcomes_are_settled() {
    // b's claim is old, so no read can show the routes from before it.
    let mut w = World::new();
    w.claimed_long_ago_by("b", 1);
    w.lead(2);
    w.acknowledge();
    w.apply_all();
    w.put_addresses();
    for (swap, permit) in std::mem::take(&mut w.air) {
        let outcome = if swap.route == route("rtb-1") { done() } else { SwapOutcome::Unknown(timeout()) };
        // Fault 36: the call took effect, even if it timed out.
        w.cloud.routes.insert(swap.route.clone(), at("eni-a"));
        w.finish_one(swap, permit, outcome);
    }
    let ended = w.now;
    w.forget();
    w.run(secs(5));
    assert!(w.claim().done);
    assert!(w.told(is_swap).is_empty(), "the read shows that no retry is needed");
    let left: Vec<_> = w.ledger.unsettled.keys().cloned().collect();
    assert_eq!(left, [route("rtb-2")]);
    w.run_by(secs(14 * MINUTE), ms(50));
    assert!(calm_proposals(&w).is_empty());
    w.run_by(secs(MINUTE), ms(50));
    assert_eq!(calm_proposals(&w).len(), 1);
    assert!(calm_proposals(&w)[0].since(ended) >= secs(15 * MINUTE));
    assert!(w.ledger.unsettled.is_empty());
}

#[test]
fn a_later_success_settles_no_unknown_call() {
    let mut w = World::failed_over();
    w.finish(&SwapOutcome::Unknown(timeout()));
    w.run(secs(10));
    assert_eq!(w.told(is_swap).len(), 4, "the first calls had no effect, so they are repeated");
    assert!(w.claim().done);
    assert_eq!(w.ledger.unsettled.len(), 2, "the first calls may land for 15 minutes");
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &[]);
    assert!(w.ledger.stray, "the next owner learns of the unsettled calls");
}

#[test]
fn calm_counts_from_the_latest_unknown_call() {
    let mut w = World::steady();
    w.run_by(secs(5 * MINUTE), ms(50));
    w.hands.swap = false;
    w.cloud.routes.insert(route("rtb-1"), at("eni-x"));
    w.until(|w| !w.air.is_empty());
    w.finish(&SwapOutcome::Unknown(timeout()));
    w.cloud.routes.insert(route("rtb-1"), at("eni-a"));
    let ended = w.now;
    w.run_by(secs(16 * MINUTE), ms(50));
    assert_eq!(calm_proposals(&w).len(), 1);
    assert!(calm_proposals(&w)[0].since(ended) >= secs(15 * MINUTE));
}

#[test]
fn fenced_and_refused_calls_are_settled() {
    for outcome in [SwapOutcome::Fenced(GateRefusalReason::Closed), SwapOutcome::Refused(timeout())] {
        let mut w = World::failed_over();
        w.finish(&outcome);
        w.run(secs(6));
        assert!(w.ledger.unsettled.is_empty());
    }
}

/// The owner reads every second for the 15 minutes in which its predecessor's call may still take effect.
#[test]
fn fault_45_a_stray_call_keeps_reads_frequent() {
    let mut w = World::new();
    w.claimed_by("b", 1, &["rtb-1"]);
    w.lead(2);
    w.run(secs(10));
    assert!(w.ledger.stray);
    w.run_by(secs(13 * MINUTE), ms(50));
    w.forget();
    w.run_by(secs(MINUTE), ms(50));
    assert!((55..=61).contains(&w.told(is_look).len()), "every second");
    // Fault 45: the call takes effect shortly before its signature expires.
    w.cloud.routes.insert(route("rtb-1"), at("eni-b"));
    w.run_by(secs(3), ms(50));
    assert_eq!(w.cloud.routes.get(&route("rtb-1")), Some(&at("eni-a")), "the route is repaired within 3 s");
    assert!(calm_proposals(&w).is_empty());
    w.run_by(secs(2 * MINUTE), ms(50));
    assert_eq!(calm_proposals(&w).len(), 1);
    assert!(!w.ledger.stray && w.ledger.unsettled.is_empty());
    w.forget();
    w.run_by(secs(MINUTE), ms(50));
    assert!((5..=7).contains(&w.told(is_look).len()), "reads return to the reconcile interval");
}

#[test]
fn settled_calls_need_no_calm_entry() {
    let mut w = World::steady();
    w.run_by(secs(20 * MINUTE), ms(50));
    assert!(calm_proposals(&w).is_empty());
}

#[test]
fn a_deposed_owners_calls_stay_unsettled() {
    let mut w = World::failed_over();
    w.follow(3, Some(B));
    w.finish(&done());
    w.claimed_by("b", 3, &[]);
    assert!(w.ledger.stray);
}

#[test]
fn a_refused_moved_entry_backs_off() {
    let mut w = World::failed_over();
    w.hands.apply = false;
    w.run(ms(500));
    w.forget();
    for _ in 0..1000 {
        if !w.log.is_empty() {
            w.refuse();
            w.log.clear();
        }
        w.now = w.now + ms(1);
        w.acknowledge();
    }
    let moved = |e: &Effect| matches!(e, Effect::Propose(LedgerCommand::Moved { .. }));
    assert!((10..=20).contains(&w.told(moved).len()), "{}", w.told(moved).len());
}

#[test]
fn a_move_is_logged_once_when_committed() {
    let over = |s: &LogNotice| matches!(s, LogNotice::MoveEnded { .. });
    let mut w = World::failed_over();
    w.hands.apply = false;
    w.run(secs(4));
    assert_eq!((w.stories(over), w.log.len()), (0, 4), "the entry is not committed yet");
    w.hands.apply = true;
    w.run(secs(20));
    let phases = w.ledger.last_move().expect("a move").phases;
    let told = Effect::Notify(LogNotice::MoveEnded { kind: MoveKind::Failover, phases });
    assert_eq!((w.told(|e| *e == told).len(), w.stories(over)), (1, 1));

    let mut w = World::failed_over();
    w.hands.apply = false;
    w.run(ms(500));
    w.ask(1, Some("b"), TransferMode::Execute);
    w.apply_next();
    assert!(w.engine.is_handing_over());
    assert_eq!(w.stories(over), 1, "the move is logged during a handover too");
}

#[test]
fn a_restart_logs_no_old_move() {
    let mut w = World::restarted(|_| {});
    w.claimed_by("a", 1, &[]);
    w.end_move(true);
    w.run(secs(1));
    assert_eq!(w.stories(|s| matches!(s, LogNotice::MoveEnded { .. })), 0);
}

#[test]
fn a_refused_or_lost_outcome_is_proposed_again() {
    for refused in [true, false] {
        let mut w = World::failed_over();
        w.hands.apply = false;
        w.run(ms(500));
        w.apply_next();
        let is_outcome = |(_, c): &(Term, LedgerCommand)| matches!(c, LedgerCommand::Outcome { .. });
        assert!(w.log.back().is_some_and(is_outcome));
        if refused {
            w.refuse();
        }
        w.log.clear();
        w.hands.apply = true;
        w.run(if refused { ms(200) } else { ms(1200) });
        assert!(w.ledger.unsettled.is_empty());
        w.forget();
        w.run(secs(5));
        assert!(
            w.told(|e| matches!(e, Effect::Propose(_))).is_empty(),
            "a committed outcome is not proposed again"
        );
    }
}

#[test]
fn a_move_without_tables_is_not_in_sync() {
    let mut w = World::failed_over_with(|s| s.reloadable.tables.clear());
    w.run(ms(4990));
    assert!(!w.claim().done);
    w.run(secs(1));
    assert!(w.claim().done);
    assert!(w.ledger.last_move().is_some_and(|m| !m.in_sync));
}
