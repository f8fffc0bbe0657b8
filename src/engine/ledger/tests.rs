use super::*;

fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

fn route(table: &str) -> RouteKey {
    RouteKey::Overlay {
        table: table.parse().expect("a table"),
        vip: "192.168.77.10/32".parse().expect("a vip"),
    }
}

fn claim(member: &str, term: u64) -> LedgerCommand {
    LedgerCommand::Claim {
        member: name(member),
        term: Term(term),
        at: WallMs(1),
        routes: vec![route("rtb-0a")],
    }
}

fn handover(from: &str, to: &str, term: u64) -> LedgerCommand {
    LedgerCommand::Handover {
        from: name(from),
        to: name(to),
        term: Term(term),
        reason: "asked".into(),
        cause: None,
        at: WallMs(1),
    }
}

fn ledger_after(commands: &[(u64, LedgerCommand)]) -> Ledger {
    let mut ledger = Ledger::default();
    for (i, (term, command)) in commands.iter().enumerate() {
        ledger.apply(i as u64 + 1, *term, command);
    }
    ledger
}

fn kind(ledger: &Ledger) -> MoveKind {
    ledger.claim.as_ref().expect("a claim").kind
}

#[test]
fn the_latest_claim_sets_owner_and_epoch() {
    let l = ledger_after(&[(1, claim("a", 1)), (2, claim("b", 2))]);
    assert_eq!(l.owner(), Some(&name("b")));
    assert_eq!(l.claim.as_ref().expect("claim").epoch, Epoch(2));
    assert_eq!(kind(&l), MoveKind::Failover);
    assert_eq!(l.moves.len(), 2);
}

#[test]
fn a_claim_from_another_term_is_void() {
    let l = ledger_after(&[(1, claim("a", 1)), (3, claim("b", 2))]);
    assert_eq!(l.owner(), Some(&name("a")));
}

#[test]
fn a_claim_proposed_twice_is_one_claim() {
    let l = ledger_after(&[(1, claim("a", 1)), (2, claim("b", 2)), (2, claim("b", 2))]);
    let newest = l.claim.as_ref().expect("a claim");
    assert_eq!((newest.epoch, newest.kind), (Epoch(2), MoveKind::Failover));
    assert_eq!(l.moves.len(), 2);
}

#[test]
fn a_switchover_needs_the_target_and_next_term() {
    let planned = [(1, claim("a", 1)), (1, handover("a", "b", 1))];
    let l = |last: (u64, LedgerCommand)| ledger_after(&[planned[0].clone(), planned[1].clone(), last]);
    let moved = l((2, claim("b", 2)));
    assert_eq!(kind(&moved), MoveKind::Switchover);
    assert_eq!(moved.last_move().expect("move").reason, "asked");
    assert_eq!(kind(&l((2, claim("c", 2)))), MoveKind::Failover, "another member claimed");
    assert_eq!(kind(&l((3, claim("b", 3)))), MoveKind::Failover, "a later term");
    assert_eq!(l((2, claim("c", 2))).handover, None, "any claim clears the handover");
}

#[test]
fn a_renewed_claim_is_no_move() {
    let l = ledger_after(&[(1, claim("a", 1)), (2, claim("a", 2))]);
    assert_eq!(kind(&l), MoveKind::Renewal);
    assert_eq!(l.moves.len(), 1);
}

#[test]
fn unsettled_intents_turn_stray_with_the_next_claim() {
    let mut l = ledger_after(&[(1, claim("a", 1))]);
    l.apply(2, 1, &LedgerCommand::Intent { epoch: Epoch(1), serial: 1, routes: vec![route("rtb-0b")] });
    assert_eq!(l.unsettled.len(), 2);
    l.apply(
        3,
        1,
        &LedgerCommand::Outcome {
            epoch: Epoch(1),
            serial: 0,
            settled: vec![route("rtb-0a"), route("rtb-0b")],
        },
    );
    assert_eq!(l.unsettled.keys().collect::<Vec<_>>(), [&route("rtb-0b")], "serial 1 is not settled by 0");
    l.apply(4, 2, &claim("b", 2));
    assert!(l.stray, "a's call may still land");
    l.apply(5, 2, &LedgerCommand::Calm { epoch: Epoch(1) });
    assert!(l.stray, "an old owner's Calm entry is ignored");
    l.apply(6, 2, &LedgerCommand::Calm { epoch: Epoch(4) });
    assert!(!l.stray);
}

#[test]
fn an_old_owners_entries_change_nothing() {
    let mut l = ledger_after(&[(1, claim("a", 1)), (2, claim("b", 2))]);
    let before = l.clone();
    l.apply(3, 2, &LedgerCommand::Intent { epoch: Epoch(1), serial: 9, routes: vec![route("rtb-0b")] });
    l.apply(
        4,
        2,
        &LedgerCommand::Moved {
            epoch: Epoch(1),
            phases: MovePhaseDurations::default(),
            total_us: 1,
            in_sync: true,
            request_ids: vec![],
        },
    );
    l.apply(5, 2, &LedgerCommand::Outcome { epoch: Epoch(1), serial: 0, settled: vec![route("rtb-0a")] });
    assert_eq!(l, before);
}

#[test]
fn a_snapshot_keeps_a_bounded_history() {
    let mut l = Ledger::default();
    for i in 0..(MOVES_KEPT as u64 + 50) {
        l.apply(i + 1, i, &claim(if i % 2 == 0 { "a" } else { "b" }, i));
    }
    assert_eq!(l.moves.len(), MOVES_KEPT);
    let json = serde_json::to_vec(&l).expect("serialise");
    assert_eq!(serde_json::from_slice::<Ledger>(&json).expect("parse"), l);
}

#[test]
fn a_recall_cancels_only_its_own_handover() {
    let recall = |term: u64, at: u64| LedgerCommand::Recall { term: Term(term), at: WallMs(at) };
    let l =
        |recall: LedgerCommand| ledger_after(&[(1, claim("a", 1)), (1, handover("a", "b", 1)), (1, recall)]);
    let mut off = l(recall(1, 1));
    off.apply(4, 2, &claim("b", 2));
    assert_eq!(kind(&off), MoveKind::Failover);
    assert!(l(recall(1, 2)).handover.is_some(), "the recall names another time");
    assert!(l(recall(2, 1)).handover.is_some(), "the recall names another term");
}

#[test]
fn drains_and_pauses_last_until_revoked() {
    let drain = |member: &str| LedgerCommand::Drain { member: name(member) };
    let mut l = ledger_after(&[(1, claim("a", 1)), (1, drain("a")), (1, drain("b")), (1, drain("b"))]);
    l.apply(5, 1, &LedgerCommand::Pause { at: WallMs(7) });
    l.apply(6, 1, &LedgerCommand::Pause { at: WallMs(9) });
    l.apply(7, 2, &claim("c", 2));
    assert_eq!(l.drained, [name("a"), name("b")].into());
    assert_eq!(l.paused, Some(WallMs(7)), "the first pause sets the time");
    let json = serde_json::to_vec(&l).expect("serialise");
    assert_eq!(serde_json::from_slice::<Ledger>(&json).expect("parse"), l, "in the snapshot");
    l.apply(8, 2, &LedgerCommand::Undrain { member: name("a") });
    l.apply(9, 2, &LedgerCommand::Undrain { member: name("x") });
    l.apply(10, 2, &LedgerCommand::Resume);
    assert_eq!((l.drained, l.paused), ([name("b")].into(), None));
}

#[test]
fn a_snapshot_without_drains_is_readable() {
    let l = ledger_after(&[(1, claim("a", 1))]);
    let mut json = serde_json::to_value(&l).expect("serialise");
    let fields = json.as_object_mut().expect("an object");
    for new in ["drained", "paused"] {
        assert!(fields.remove(new).is_some(), "{new}");
    }
    assert_eq!(serde_json::from_value::<Ledger>(json).expect("parse"), l);
}

#[test]
fn a_drain_voids_only_new_claims() {
    let drain = |member: &str| LedgerCommand::Drain { member: name(member) };
    let mut l = ledger_after(&[(1, claim("a", 1)), (1, drain("b")), (2, claim("b", 2))]);
    assert_eq!((l.owner(), l.moves.len()), (Some(&name("a")), 1));
    l.apply(4, 2, &drain("a"));
    assert_eq!(l.owner(), Some(&name("a")));
    l.apply(5, 3, &LedgerCommand::Undrain { member: name("b") });
    l.apply(6, 3, &claim("b", 3));
    assert_eq!(l.owner(), Some(&name("b")));
}

fn names(of: &[&str]) -> BTreeSet<Name> {
    of.iter().map(|n| name(n)).collect()
}

#[test]
fn removed_members_are_remembered_until_readded() {
    let mut l = Ledger::default();
    assert!(!l.set_members(names(&["a", "b", "c"])));
    assert!(l.set_members(names(&["a", "b"])));
    assert!(!l.set_members(names(&["a", "b", "d"])));
    assert_eq!(l.removed, [name("c")]);
    let again: Ledger = serde_json::from_slice(&serde_json::to_vec(&l).unwrap()).unwrap();
    assert_eq!(again, l);
    assert!(l.set_members(names(&["a", "c", "d"])));
    assert_eq!(l.removed, [name("b")]);
    for i in 0..2 * REMOVED_KEPT {
        l.set_members(names(&[&format!("x{i}")]));
    }
    assert_eq!((l.removed.len(), l.removed.back()), (REMOVED_KEPT, Some(&name("x510"))));
}
