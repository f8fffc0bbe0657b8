//! A leader and its claim.

use super::world::*;
use crate::decide::*;
use crate::ledger::{LedgerCommand, MoveKind};
use vipd_model::*;

fn kind(w: &World) -> MoveKind {
    w.ledger.claim.as_ref().expect("a claim").kind
}

#[test]
fn a_leader_claims_every_route_at_once() {
    let mut w = World::new();
    let effects = w.lead(1);
    let [LedgerCommand::Claim { member, term, routes, .. }] = proposed(&effects)[..] else {
        panic!("one claim: {effects:?}");
    };
    assert_eq!((member, *term), (&name("a"), Term(1)));
    assert_eq!(*routes, [route("rtb-1"), route("rtb-2")]);
}

#[test]
fn a_claim_lists_tagged_tables_last() {
    let mut w = World::new();
    w.cloud.tables = vec![table("rtb-9"), table("rtb-1")];
    w.run(secs(21));
    let effects = w.lead(1);
    let [LedgerCommand::Claim { routes, .. }] = proposed(&effects)[..] else {
        panic!("one claim: {effects:?}");
    };
    assert_eq!(*routes, [route("rtb-1"), route("rtb-2"), route("rtb-9")]);
}

/// A claim is one log entry. Later reads find the routes that do not fit.
#[test]
fn a_claim_fits_into_one_entry() {
    let mut w = World::new();
    w.cloud.tables = (0..2 * route::ROUTES_MAX).map(|n| table(&format!("rtb-{n:08x}"))).collect();
    w.run(secs(21));
    let effects = w.lead(1);
    let [LedgerCommand::Claim { routes, .. }] = proposed(&effects)[..] else {
        panic!("one claim: {effects:?}");
    };
    assert_eq!(routes.len(), route::ROUTES_MAX);
}

#[test]
fn only_a_leader_claims() {
    let mut w = World::new();
    for role in [RaftRole::Learner, RaftRole::Follower, RaftRole::Candidate] {
        w.raft(|v| (v.role, v.term) = (role, Term(3)));
        w.run(secs(3));
    }
    assert_eq!((w.claims(), w.open()), (0, false));
}

#[test]
fn the_gate_waits_for_the_applied_claim() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.lead(2);
    w.hands.apply = false;
    w.run(ms(900));
    let took = |e: &Effect| matches!(e, Effect::Swap(..) | Effect::AddAddress(..));
    assert!(!w.open() && w.told(took).is_empty(), "a lease alone is not enough");
    w.apply_all();
    assert!(w.open());
}

#[test]
fn a_claim_of_an_earlier_term_opens_nothing() {
    let mut w = World::steady();
    w.follow(3, Some(B));
    assert!(!w.open());
    w.lead(4);
    w.hands.apply = false;
    w.run(ms(900));
    assert!(!w.open());
    w.hands.apply = true;
    w.run(ms(10));
    assert_eq!(w.gate.map(|p| p.term()), Some(Term(4)));
    assert_eq!(kind(&w), MoveKind::Renewal);
}

/// Raft still reports this member as the leader.
#[test]
fn a_newer_claim_closes_the_gate() {
    let mut w = World::failed_over();
    assert!(w.open());
    let effects = w.claimed_by("b", 3, &[]);
    assert_eq!(effects.first(), Some(&Effect::Gate(None)));
    w.forget();
    w.run(secs(3));
    assert!(!w.open() && w.told(is_swap).is_empty());
}

#[test]
fn a_lost_claim_is_proposed_again() {
    let mut w = World::new();
    w.hands.apply = false;
    w.lead(1);
    w.run(ms(990));
    assert_eq!(w.claims(), 1);
    w.run(ms(20));
    assert_eq!(w.claims(), 2);
}

#[test]
fn a_failed_claim_is_retried_on_a_tick() {
    let mut w = World::new();
    w.lead(1);
    for _ in 0..100 {
        w.refuse();
    }
    assert_eq!(w.claims(), 1, "a retry is the next tick's decision");
    w.run(ms(20));
    assert_eq!(w.claims(), 2);
}

#[test]
fn a_claim_proposed_twice_is_one_claim() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.hands.apply = false;
    w.lead(2);
    w.run(ms(1500));
    assert_eq!(w.log.len(), 2, "the log was slow");
    w.hands.apply = true;
    w.run(secs(2));
    assert!(w.open(), "a slow log does not lock the owner out");
    assert_eq!(kind(&w), MoveKind::Failover);
    assert_eq!(w.ledger.claim.as_ref().map(|c| c.epoch), Some(Epoch(2)));
    assert!(w.ledger.last_move().is_some_and(|m| m.total_us.is_some()));
}

/// The newer claim has the same member and term.
#[test]
fn a_permit_needs_the_latest_epoch() {
    let mut w = World::failed_over();
    let claim = w.ledger.claim.as_mut().expect("a claim");
    claim.epoch = Epoch(99);
    let effects = w.event(Event::Applied { ledger: std::sync::Arc::new(w.ledger.clone()), index: 99 });
    assert_eq!(effects.first(), Some(&Effect::Gate(None)));
}

#[test]
fn the_ledger_determines_a_claims_kind() {
    let mut w = World::new();
    w.lead(1);
    w.apply_all();
    assert_eq!(kind(&w), MoveKind::First);
    assert_eq!(kind(&World::failed_over()), MoveKind::Failover);
}

#[test]
fn refused_claims_back_off_and_log_once() {
    let mut w = World::new();
    w.hands.apply = false;
    w.lead(1);
    let refuse_for = |w: &mut World, count: u64| {
        for _ in 0..count {
            if !w.log.is_empty() {
                w.refuse();
                w.log.clear();
            }
            w.jump(ms(1));
        }
    };
    refuse_for(&mut w, 10);
    assert!((4..=5).contains(&w.claims()), "soon at first: {}", w.claims());
    refuse_for(&mut w, 2000);
    assert!((20..=30).contains(&w.claims()), "then ten times a second: {}", w.claims());
    let claiming = |s: &LogNotice| matches!(s, LogNotice::Claiming { .. });
    assert_eq!(w.stories(claiming), 1);
    w.lead(2);
    w.forget();
    refuse_for(&mut w, 10);
    assert!(w.claims() >= 3, "each term resets the backoff");
}

#[test]
fn an_earlier_terms_failure_triggers_no_retry() {
    let mut w = World::new();
    w.hands.apply = false;
    w.lead(1);
    w.lead(2);
    let (_, old) = w.log.pop_front().expect("the claim of term 1");
    w.event(Event::ProposalFailed(old));
    w.run(ms(500));
    assert_eq!(w.claims(), 2);
    w.refuse();
    w.run(ms(20));
    assert_eq!(w.claims(), 3);
}
