//! The orders drain, undrain, pause and resume: how the ledger records them, and what they cause.

use super::world::*;
use crate::decide::*;
use crate::ledger::{LedgerCommand, SwitchoverCause};
use vipd_model::*;

fn drain(who: &str) -> OperatorOrder {
    OperatorOrder::Drain(name(who))
}

fn answer(w: &World) -> &Result<ControlResponse, RequestRefusal> {
    &w.answers.last().expect("an answer").1
}

/// Gives an order without `--force`, and applies the resulting log entries.
fn give_order(w: &mut World, what: OperatorOrder) {
    let id = 100 + w.answers.len() as u64;
    w.order(id, what, PausedMovePolicy::Refuse);
    w.apply_all();
}

fn paused() -> World {
    let mut w = World::steady();
    give_order(&mut w, OperatorOrder::Pause);
    assert_eq!(answer(&w), &Ok(ControlResponse::Applied));
    w
}

#[test]
fn an_order_is_answered_once_committed() {
    let cases = [
        (drain("b"), LedgerCommand::Drain { member: name("b") }),
        (drain("b"), LedgerCommand::Drain { member: name("b") }),
        (OperatorOrder::Undrain(name("b")), LedgerCommand::Undrain { member: name("b") }),
        (OperatorOrder::Resume, LedgerCommand::Resume),
    ];
    let mut w = World::steady();
    w.apply(Term(2), &LedgerCommand::Pause { at: WallMs(1) });
    let mut ids = 1..;
    for (i, (what, command)) in cases.into_iter().enumerate() {
        let effects = w.order(ids.next().expect("an id"), what, PausedMovePolicy::Refuse);
        if i == 1 {
            assert!(proposed(&effects).is_empty(), "the order is already in force");
        } else {
            assert_eq!(proposed(&effects), [&command]);
            assert_eq!(w.answers.len(), i, "proposed is not committed");
            w.apply_all();
        }
        assert_eq!((w.answers.len(), answer(&w)), (i + 1, &Ok(ControlResponse::Applied)), "{command}");
    }
    assert!(w.open() && w.transfers().is_empty());
}

#[test]
fn a_refused_order_is_retried_until_its_deadline() {
    let mut w = World::steady();
    w.hands.apply = false;
    w.order(1, drain("b"), PausedMovePolicy::Refuse);
    w.refuse();
    w.run(ms(20));
    assert_eq!(w.log.len(), 2);
    w.run(secs(9));
    assert!(w.answers.is_empty());
    w.run(secs(1));
    assert_eq!(answer(&w), &Err(RequestRefusal::NotCommitted));
    let asked = w.log.len();
    w.run(secs(5));
    assert_eq!(w.log.len(), asked, "nobody waits any more");
}

#[test]
fn a_refused_order_changes_nothing() {
    let mut follower = World::new();
    follower.claimed_by("b", 1, &[]);
    let mut no_quorum = World::steady();
    no_quorum.hands.acknowledge = false;
    no_quorum.run(ms(300));
    let cases = [
        (follower, OperatorOrder::Pause, RequestRefusal::NotLeader),
        (no_quorum, OperatorOrder::Pause, RequestRefusal::NoQuorum),
        (World::steady(), drain("x"), RequestRefusal::UnknownMember(name("x"))),
        (World::steady(), OperatorOrder::Undrain(name("x")), RequestRefusal::UnknownMember(name("x"))),
    ];
    for (mut w, what, refusal) in cases {
        w.order(1, what, PausedMovePolicy::Refuse);
        assert_eq!(answer(&w), &Err(refusal.clone()));
        assert!(w.log.is_empty() && refusal.is_precondition() && !refusal.remedy().is_empty(), "{refusal}");
    }
}

#[test]
fn a_deposed_leader_refuses_pending_orders() {
    let mut w = World::steady();
    w.order(1, OperatorOrder::Pause, PausedMovePolicy::Refuse);
    w.follow(3, Some(B));
    assert_eq!(answer(&w), &Err(RequestRefusal::NotLeader));
}

#[test]
fn pending_orders_are_bounded() {
    let mut w = World::steady();
    for id in 1..=16 {
        w.order(id, OperatorOrder::Pause, PausedMovePolicy::Refuse);
    }
    assert!(w.answers.is_empty());
    w.order(17, OperatorOrder::Pause, PausedMovePolicy::Refuse);
    assert_eq!(answer(&w), &Err(RequestRefusal::TooManyOrders(16)));
    w.apply_all();
    assert_eq!(w.answers.iter().filter(|(_, a)| *a == Ok(ControlResponse::Applied)).count(), 16);
}

#[test]
fn draining_the_owner_causes_a_handover() {
    let mut w = World::steady();
    w.order(1, drain("a"), PausedMovePolicy::Refuse);
    assert!(w.open(), "nothing moves before the ledger has it");
    w.apply_next();
    assert!(!w.open() && w.engine.is_handing_over());
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
    assert_eq!(w.ledger.handover.as_ref().expect("recorded").reason, "a is drained");
    assert_eq!(w.cause(), SwitchoverCause::Drain);
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &[]);
    assert!(w.answers.is_empty(), "the route has not moved yet");
    w.end_move(true);
    assert_eq!(answer(&w), &Ok(ControlResponse::Moved(w.claim().epoch)));
}

#[test]
fn the_last_eligible_member_is_not_drained() {
    let mut w = World::steady();
    give_order(&mut w, drain("b"));
    w.peer("c", |p| p.health = Health::Unhealthy("down".into()));
    w.forget();
    give_order(&mut w, drain("a"));
    assert_eq!(
        answer(&w),
        &Err(RequestRefusal::NoEligibleMember("b is drained; c is unhealthy: down".into()))
    );
    assert!(w.open() && w.ledger.drained == [name("b")].into());
    assert!(w.told(|e| matches!(e, Effect::Propose(_))).is_empty());
}

#[test]
fn a_drain_outlasts_a_failed_target() {
    let mut w = World::steady();
    w.peer("c", |p| p.is_reachable = false);
    w.order(1, drain("a"), PausedMovePolicy::Refuse);
    w.peer("b", |p| p.is_reachable = false);
    w.apply_all();
    let why = "no other member can become the owner: b does not answer; c does not answer";
    assert_eq!(answer(&w), &Err(RequestRefusal::StillOwns(name("a"), why.into())));
    assert!(w.open() && w.transfers().is_empty());
    assert!(w.engine.why_nobody_may_own().is_some_and(|why| why.starts_with("a: it is drained; ")));
    w.run(secs(3));
    assert!(w.open() && w.transfers().is_empty());
    w.peer("c", |_| {});
    w.run(ms(50));
    assert_eq!(w.transfers(), [C], "the owner hands over as soon as it has a target");
}

#[test]
fn fault_55_two_drains_cause_one_move() {
    let mut w = World::steady();
    w.order(1, drain("a"), PausedMovePolicy::Refuse);
    w.order(2, drain("a"), PausedMovePolicy::Refuse);
    w.apply_all();
    assert_eq!(w.answers, [(RequestId(2), Err(RequestRefusal::MoveInProgress(name("b"))))]);
    w.order(3, drain("a"), PausedMovePolicy::Refuse);
    assert_eq!(answer(&w), &Err(RequestRefusal::MoveInProgress(name("b"))), "after the trigger too");
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn a_drained_leader_transfers_without_claiming() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.apply(Term(1), &LedgerCommand::Drain { member: name("a") });
    let effects = w.lead(2);
    assert!(effects.contains(&Effect::Transfer(B)));
    w.run(secs(3));
    assert_eq!((w.claims(), w.open()), (0, false));
}

#[test]
fn a_reelected_drained_owner_avoids_dead_haproxies() {
    let mut w = World::steady();
    let down = |peer: &mut PeerReport| peer.health = Health::Unhealthy("down".into());
    w.peer("b", down);
    w.peer("c", down);
    w.apply(Term(2), &LedgerCommand::Drain { member: name("a") });
    w.follow(3, None);
    w.lead(4);
    w.run(secs(3));
    assert_eq!((w.transfers(), w.present.len()), (vec![], 1));
    assert!(w.engine.why_nobody_may_own().is_some());
    w.peer("c", |_| {});
    w.run(ms(200));
    assert_eq!(w.transfers(), [C]);
}

#[test]
fn a_late_drain_voids_the_claim() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.lead(2);
    assert_eq!(w.claims(), 1, "it cannot know yet");
    w.apply(Term(2), &LedgerCommand::Drain { member: name("a") });
    w.acknowledge();
    w.apply_all();
    w.run(secs(2));
    assert_eq!(w.ledger.owner(), Some(&name("b")), "the claim is void");
    assert!(!w.open() && w.told(is_swap).is_empty());
    assert_eq!(w.transfers().first(), Some(&B));
}

#[test]
fn the_last_claim_stands_while_all_are_drained() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    for member in ["a", "b", "c"] {
        w.apply(Term(1), &LedgerCommand::Drain { member: name(member) });
    }
    w.lead(2);
    w.run(secs(5));
    assert_eq!((w.claims(), w.transfers().len()), (0, 0));
    assert_eq!(w.ledger.owner(), Some(&name("b")));
    let why = w.engine.why_nobody_may_own().expect("a reason");
    assert_eq!(why, "a: it is drained; b is drained; c is drained");
    w.ask(1, Some("b"), TransferMode::Execute);
    assert_eq!(answer(&w), &Err(RequestRefusal::NoEligibleMember(why)));
    // A leader accepts orders even without a claim.
    w.hands.apply = true;
    w.order(2, OperatorOrder::Undrain(name("c")), PausedMovePolicy::Refuse);
    w.run(ms(50));
    assert_eq!(answer(&w), &Ok(ControlResponse::Applied));
    assert_eq!(w.transfers(), [C]);
}

#[test]
fn a_pause_blocks_automatic_and_requested_moves() {
    let mut w = paused();
    w.unhealthy();
    w.run(secs(30));
    assert!(w.open() && w.transfers().is_empty());
    for (id, what) in [(1, None), (2, Some("b"))] {
        w.ask(id, what, TransferMode::Execute);
        assert_eq!(answer(&w), &Err(RequestRefusal::Paused));
    }
    w.order(3, drain("a"), PausedMovePolicy::Refuse);
    assert_eq!(answer(&w), &Err(RequestRefusal::Paused));
    assert!(w.ledger.drained.is_empty() && w.open());
    w.order(4, drain("c"), PausedMovePolicy::Refuse);
    w.apply_all();
    assert_eq!(answer(&w), &Ok(ControlResponse::Applied), "nothing has to move");

    w.order(5, OperatorOrder::Resume, PausedMovePolicy::Refuse);
    w.run(ms(50));
    assert_eq!(w.transfers(), [B], "the delayed handover follows the resume");
}

#[test]
fn force_overrides_a_pause() {
    let mut w = paused();
    let reason = SwitchoverCause::Stop.reason(&name("a"), "");
    let what = RequestedAction::Transfer {
        to: Some(name("c")),
        reason,
        mode: TransferMode::Execute,
        initiator: MoveInitiator::Member,
    };
    w.request(1, what, PausedMovePolicy::Move);
    w.apply_all();
    assert_eq!(w.transfers(), [C]);

    let mut w = paused();
    w.order(1, drain("a"), PausedMovePolicy::Move);
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn a_pause_does_not_prevent_a_failover() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.apply(Term(1), &LedgerCommand::Pause { at: WallMs(1) });
    w.peer("b", |p| p.is_reachable = false);
    w.lead(2);
    w.acknowledge();
    w.apply_all();
    w.put_addresses();
    assert!(w.open() && w.ledger.owner() == Some(&name("a")));
    assert!(!w.air.is_empty() || !w.told(is_swap).is_empty());
}

#[test]
fn a_reelected_owner_keeps_a_paused_vip() {
    let mut w = paused();
    w.unhealthy();
    w.run(secs(1));
    w.forget();
    w.follow(3, None);
    w.lead(4);
    w.acknowledge();
    assert_eq!((w.claims(), w.transfers().len()), (1, 0));
}
