//! A cancelled handover is recalled, so that it leaves no trace in the ledger.

use super::world::*;
use crate::decide::*;
use crate::ledger::{LedgerCommand, MoveKind};
use vipd_model::*;

fn unhealthy(peer: &mut PeerReport) {
    peer.health = Health::Unhealthy("down".into());
}

fn recalls(w: &World) -> usize {
    w.told(|e| matches!(e, Effect::Propose(LedgerCommand::Recall { .. }))).len()
}

/// Returns an owner whose ledger has a handover to b. b has just become unhealthy, and the recall is proposed.
fn called_off() -> World {
    let mut w = World::steady();
    w.hands.apply = false;
    w.ask(1, Some("b"), TransferMode::Execute);
    w.peer("b", unhealthy);
    w.apply_next();
    assert!(w.open() && w.ledger.handover.is_some());
    assert_eq!((w.log.len(), recalls(&w)), (1, 1));
    w
}

#[test]
fn a_failover_after_a_recall_is_no_switchover() {
    let mut w = called_off();
    w.apply_all();
    assert_eq!(w.ledger.handover, None);
    w.run(secs(5));
    assert_eq!(recalls(&w), 1, "a committed recall is not proposed again");
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &[]);
    assert_eq!(w.claim().kind, MoveKind::Failover);
    assert_eq!(w.ledger.last_move().map(|m| m.reason.as_str()), Some("leader lost"));
}

#[test]
fn a_refused_or_lost_recall_is_proposed_again() {
    for refused in [true, false] {
        let mut w = called_off();
        if refused {
            w.refuse();
        }
        w.log.clear();
        w.hands.apply = true;
        w.run(if refused { ms(50) } else { ms(1200) });
        assert_eq!((w.ledger.handover.as_ref(), recalls(&w)), (None, 2));
    }
}

#[test]
fn a_late_handover_entry_is_recalled_too() {
    let mut w = World::steady();
    w.hands.apply = false;
    w.ask(1, Some("b"), TransferMode::Execute);
    w.run(secs(1));
    assert_eq!(recalls(&w), 1, "it may be in the log already");
    w.log.pop_back();
    w.run(secs(2));
    w.apply_next();
    assert!(w.ledger.handover.is_some());
    w.apply_all();
    assert_eq!(w.ledger.handover, None);
    assert!(w.open() && w.transfers().is_empty());
}

#[test]
fn an_old_recall_spares_the_next_handover() {
    let mut w = called_off();
    w.now = w.now + ms(5);
    w.acknowledge();
    w.peer("b", |_| {});
    // The member itself asks, because an operator's request would be rate-limited for a second.
    w.ask_by(2, Some("b"), TransferMode::Execute, MoveInitiator::Member);
    w.jump(ms(1));
    assert!(w.engine.is_handing_over() && w.transfers().is_empty());
    let (term, recall) = w.log.front().cloned().expect("the recall");
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
    w.apply(term, &recall);
    assert!(w.ledger.handover.is_some());
}

#[test]
fn another_proposals_failure_cancels_nothing() {
    let mut w = World::steady();
    w.ask(1, Some("b"), TransferMode::Execute);
    let (_, mine) = w.log.back().cloned().expect("the record");
    w.event(Event::ProposalFailed(LedgerCommand::Calm { epoch: w.claim().epoch }));
    if let LedgerCommand::Handover { from, to, term, reason, .. } = mine {
        w.event(Event::ProposalFailed(LedgerCommand::Handover {
            from,
            to,
            term,
            reason,
            cause: None,
            at: WallMs(1),
        }));
    }
    assert!(w.engine.is_handing_over() && w.answers.is_empty());
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
}
