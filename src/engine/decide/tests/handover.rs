//! Handovers. The *trigger* is the leadership transfer: the gate closes and the ledger records the handover before it,
//! and the gate stays closed for the rest of the term (FENCING.md, hole 7).

use std::assert_matches;

use super::world::*;
use crate::decide::*;
use crate::ledger::LedgerCommand;
use vipd_model::route::SwapOutcome;
use vipd_model::*;

fn answer(w: &World) -> &Result<ControlResponse, RequestRefusal> {
    &w.answers.last().expect("an answer").1
}

fn unhealthy(peer: &mut PeerReport) {
    peer.health = Health::Unhealthy("down".into());
}

fn cut_off(peer: &mut PeerReport) {
    peer.ec2_problem = Some("no way".into());
}

const CUT_OFF: &str = "does not reach EC2, and could not change a route: no way";

/// Returns an owner that has just started the leadership transfer to b, on request.
fn triggered() -> World {
    let mut w = World::steady();
    w.ask(1, Some("b"), TransferMode::Execute);
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
    w
}

/// Like [`triggered`], and then `who` leads term 3 and its claim is applied.
fn taken_over_by(who: &str, id: Incarnation) -> World {
    let mut w = triggered();
    w.follow(3, Some(id));
    w.claimed_by(who, 3, &["rtb-1", "rtb-2"]);
    w
}

/// Returns the cases in which a transfer is refused: the world, the requested target, and the expected refusal.
fn refusals() -> Vec<(World, Option<&'static str>, RequestRefusal)> {
    let b = || name("b");
    let with_peer = |change: fn(&mut PeerReport)| {
        let mut w = World::steady();
        w.peer("b", change);
        w
    };
    let mut follower = World::new();
    follower.claimed_by("b", 1, &[]);
    let mut no_claim = World::new();
    no_claim.lead(1);
    let mut lags = World::steady();
    lags.raft(|v| v.last_index = 165);
    lags.peer("b", |p| p.applied = 100);
    let mut removed = World::steady();
    removed.raft(|v| v.voter_sets = vec![[ME, C].into()]);
    removed.event(Event::Acknowledged { from: C, term: Term(2), sent: removed.now, granted: ms(200) });
    let mut no_quorum = World::steady();
    no_quorum.hands.acknowledge = false;
    no_quorum.run(ms(300));
    let mut nobody = World::steady();
    nobody.peer("b", unhealthy);
    nobody.peer("c", |p| p.ineligible = Some("drained".into()));
    let mut nobody_reaches = World::steady();
    nobody_reaches.peer("b", cut_off);
    nobody_reaches.peer("c", cut_off);
    vec![
        (follower, Some("b"), RequestRefusal::NotLeader),
        (no_claim, Some("b"), RequestRefusal::NoClaim),
        (triggered_alone(), Some("b"), RequestRefusal::NoClaim),
        (no_quorum, Some("b"), RequestRefusal::NoQuorum),
        (World::steady(), Some("x"), RequestRefusal::UnknownMember(name("x"))),
        (World::steady(), Some("a"), RequestRefusal::AlreadyOwner(name("a"))),
        (World::steady_with(|s| s.members[1].witness = true), Some("b"), RequestRefusal::Witness(b())),
        (removed, Some("b"), RequestRefusal::NotVoter(b())),
        (with_peer(|p| p.is_reachable = false), Some("b"), RequestRefusal::Unreachable(b())),
        (with_peer(unhealthy), Some("b"), RequestRefusal::Unhealthy(b(), "down".into())),
        (
            with_peer(|p| p.ineligible = Some("drained".into())),
            Some("b"),
            RequestRefusal::Ineligible(b(), "drained".into()),
        ),
        (lags, Some("b"), RequestRefusal::Lagging(b(), 65)),
        (with_peer(cut_off), Some("b"), RequestRefusal::Ec2Unreachable(b(), "no way".into())),
        (nobody_reaches, None, RequestRefusal::NoEligibleMember(format!("b {CUT_OFF}; c {CUT_OFF}"))),
        (with_peer(|p| p.is_quarantined = true), Some("b"), RequestRefusal::Quarantined(b())),
        (drained(&["b"]), Some("b"), RequestRefusal::Drained(b())),
        (drained(&["b", "c"]), None, RequestRefusal::NoEligibleMember("b is drained; c is drained".into())),
        (paused(), Some("b"), RequestRefusal::Paused),
        (paused(), None, RequestRefusal::Paused),
        (
            nobody,
            None,
            RequestRefusal::NoEligibleMember(
                "b is unhealthy: down; c is not allowed to become the owner: drained".into(),
            ),
        ),
        (
            {
                let mut alone = World::with(|s| s.members.truncate(1));
                alone.lead(1);
                alone.apply_all();
                alone
            },
            None,
            RequestRefusal::NoEligibleMember("the cluster has one member".into()),
        ),
    ]
}

fn drained(members: &[&str]) -> World {
    let mut w = World::steady();
    for member in members {
        w.apply(Term(2), &LedgerCommand::Drain { member: name(member) });
    }
    w
}

fn paused() -> World {
    let mut w = World::steady();
    w.apply(Term(2), &LedgerCommand::Pause { at: WallMs(1) });
    w
}

/// Like [`triggered`], but a failed health check has caused the handover, so no request waits for it.
fn triggered_alone() -> World {
    let mut w = World::steady();
    w.unhealthy();
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
    w
}

#[test]
fn fault_54_a_refused_transfer_changes_nothing() {
    for mode in [TransferMode::Execute, TransferMode::DryRun] {
        for (mut w, to, refusal) in refusals() {
            let (open, log) = (w.gate, w.log.clone());
            w.forget();
            w.ask(1, to, mode);
            assert_eq!(answer(&w), &Err(refusal.clone()));
            assert!(refusal.is_precondition() && !refusal.remedy().is_empty());
            assert_eq!((w.gate, &w.log), (open, &log), "{refusal}");
            assert!(w.transfers().is_empty(), "{refusal}");
        }
    }
}

#[test]
fn fault_55_and_67_a_concurrent_transfer_is_refused() {
    let mut w = World::steady();
    w.ask(1, Some("b"), TransferMode::Execute);
    w.ask(2, Some("c"), TransferMode::Execute);
    assert_eq!(answer(&w), &Err(RequestRefusal::MoveInProgress(name("b"))));
    w.apply_all();
    w.ask(3, Some("b"), TransferMode::Execute);
    assert_eq!(answer(&w), &Err(RequestRefusal::MoveInProgress(name("b"))), "after the trigger too");
    assert_eq!(w.transfers(), [B], "one move");

    let mut w = World::steady();
    w.unhealthy();
    w.ask(1, Some("c"), TransferMode::Execute);
    assert_eq!(answer(&w), &Err(RequestRefusal::MoveInProgress(name("b"))), "a health move counts");
}

#[test]
fn a_dry_run_only_names_the_target() {
    let mut w = World::steady();
    w.peer("b", unhealthy);
    w.forget();
    w.ask(1, None, TransferMode::DryRun);
    let would = ControlResponse::TransferPreview { from: Some(name("a")), to: name("c") };
    assert_eq!(answer(&w), &Ok(would));
    w.run(secs(1));
    assert!(w.open() && w.transfers().is_empty() && !w.engine.is_handing_over());
    assert!(w.told(|e| matches!(e, Effect::Propose(_))).is_empty());
}

#[test]
fn the_transfer_follows_the_gate_and_the_ledger() {
    let mut w = World::steady();
    let effects = w.ask(1, None, TransferMode::Execute);
    assert_eq!(effects.first(), Some(&Effect::Gate(None)));
    let [LedgerCommand::Handover { from, to, term, reason, .. }] = proposed(&effects)[..] else {
        panic!("one handover: {effects:?}");
    };
    assert_eq!((from, to, *term), (&name("a"), &name("b"), Term(2)));
    assert_eq!(reason, "asked");
    for _ in 0..5 {
        w.jump(ms(10));
    }
    assert!(w.transfers().is_empty(), "proposed is not committed");
    assert!(w.apply_next().contains(&Effect::Transfer(B)));
}

#[test]
fn the_transfer_waits_for_calls_in_flight() {
    let start = || {
        let mut w = World::failed_over();
        w.hands.swap = false;
        assert_eq!(w.air.len(), 2);
        w.ask(1, Some("b"), TransferMode::Execute);
        w
    };
    let mut w = start();
    w.run(ms(300));
    assert!(w.log.is_empty() && w.ledger.handover.is_none());
    w.finish(&done());
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
    let mut w = start();
    w.run(ms(1090));
    assert!(w.transfers().is_empty());
    w.run(ms(10));
    assert_eq!(w.transfers(), [B], "an attempt lasts a second (F-b)");
}

#[test]
fn a_handover_drops_unstarted_swaps() {
    let start = || {
        let mut w = World::new();
        w.claimed_long_ago_by("b", 1);
        w.lead(2);
        w.acknowledge();
        w.apply_all();
        w.forget();
        w.ask(1, Some("b"), TransferMode::Execute);
        w
    };
    let mut w = start();
    w.run(ms(100));
    assert_eq!(w.transfers(), [B]);
    assert!(w.told(is_swap).is_empty());

    let mut w = start();
    w.refuse();
    assert!(w.open(), "called off");
    for t in ["rtb-1", "rtb-2"] {
        w.cloud.routes.insert(route(t), at("eni-a"));
    }
    w.log.clear();
    w.run(secs(3));
    assert!(w.told(is_swap).is_empty(), "a new read shows that no swap is needed");
}

#[test]
fn a_cancelled_handover_reopens_the_gate() {
    type Change = fn(&mut World);
    let cases: [(&str, Change); 5] = [
        ("the target is no longer fit", |w| {
            w.peer("b", unhealthy);
            w.apply_all();
        }),
        ("the target is no longer fit", |w| {
            w.peer("b", |p| p.is_reachable = false);
            w.apply_all();
        }),
        ("the target is no longer fit", |w| {
            w.raft(|v| v.voter_sets = vec![[ME, C].into()]);
            w.event(Event::Acknowledged { from: C, term: Term(2), sent: w.now, granted: ms(200) });
            w.apply_all();
        }),
        ("no majority committed the handover", |w| {
            w.hands.apply = false;
            w.run(ms(1000));
        }),
        ("proposal failed", |w| {
            w.refuse();
        }),
    ];
    for (why, change) in cases {
        let mut w = World::steady();
        w.ask(1, Some("b"), TransferMode::Execute);
        assert!(!w.open());
        change(&mut w);
        assert_eq!(answer(&w), &Err(RequestRefusal::HandoverCancelled(why, name("a"))));
        assert!(w.open() && w.transfers().is_empty(), "{why}");
        assert_eq!(w.gate.map(|p| p.epoch()), w.engine.ledger().claim.as_ref().map(|c| c.epoch));
        w.log.clear();
        w.hands.apply = true;
        w.cloud.routes.insert(route("rtb-1"), at("eni-x"));
        w.view.voter_sets = vec![[ME, B, C].into()];
        w.raft(|_| {});
        w.run(secs(12));
        assert_eq!(w.cloud.routes.get(&route("rtb-1")), Some(&at("eni-a")), "{why}");
        assert!(w.transfers().is_empty(), "{why}");
    }
}

#[test]
fn growing_lag_cancels_no_handover() {
    let mut w = World::steady();
    w.ask(1, Some("b"), TransferMode::Execute);
    w.raft(|v| v.last_index = 500);
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn a_cancellation_without_a_lease_opens_nothing() {
    let mut w = World::steady();
    w.ask(1, Some("b"), TransferMode::Execute);
    w.jump(ms(1000));
    assert_matches!(answer(&w), Err(RequestRefusal::HandoverCancelled(..)));
    assert!(!w.open());
}

#[test]
fn a_transfer_closes_the_gate_for_the_term() {
    let mut w = triggered();
    let claim = |w: &World| LedgerCommand::Claim {
        member: name("a"),
        term: w.view.term,
        at: WallMs(9),
        routes: vec![route("rtb-1")],
    };
    w.forget();
    for _ in 0..10 {
        w.run(ms(100));
        for from in [B, C] {
            let (sent, term, granted) = (w.now, w.view.term, secs(9));
            w.event(Event::Acknowledged { from, term, sent, granted });
        }
        let again = claim(&w);
        w.apply(w.view.term, &again);
        w.end_move(true);
        w.event(Event::Health(Health::Healthy.into()));
        w.event(Event::ProposalFailed(again));
        w.event(Event::Ineligible(None));
        w.raft(|_| {});
        w.raft(|v| v.voter_sets = vec![[ME].into()]);
        w.raft(|v| v.voter_sets = vec![[ME, B, C].into()]);
        // Raft's views arrive out of order.
        w.raft(|v| v.role = RaftRole::Follower);
        w.raft(|v| v.role = RaftRole::Leader);
        w.unhealthy();
        assert!(!w.open());
    }
    let took = |e: &Effect| matches!(e, Effect::Swap(..) | Effect::AddAddress(..));
    assert!(w.told(took).is_empty() && w.claims() == 0);
    w.event(Event::Health(Health::Healthy.into()));
    w.lead(3);
    w.run(ms(100));
    assert!(w.open(), "the gate opens again in the next term");
}

/// The leader gives each target two election timeouts.
#[test]
fn a_failed_transfer_tries_the_next_target() {
    let mut w = triggered();
    w.peer("b", |p| p.is_reachable = false);
    w.run(ms(390));
    assert_eq!(w.transfers(), [B]);
    w.run(ms(10));
    assert_eq!(w.transfers(), [B, C]);
    w.peer("c", |p| p.is_reachable = false);
    w.run(secs(3));
    assert_eq!(w.transfers(), [B, C], "nobody is left");
    w.peer("b", unhealthy);
    w.run(ms(400));
    assert_eq!(w.transfers(), [B, C, B], "an unhealthy member may own");
}

#[test]
fn a_transfer_is_answered_when_the_move_ends() {
    let mut w = taken_over_by("b", B);
    w.run(ms(500));
    assert!(w.answers.is_empty() && w.engine.is_handing_over());
    let epoch = w.claim().epoch;
    w.end_move(true);
    assert_eq!(answer(&w), &Ok(ControlResponse::Moved(epoch)));
    assert!(!w.engine.is_handing_over());
}

#[test]
fn the_answer_names_a_failed_outcome() {
    let mut w = taken_over_by("c", C);
    assert_eq!(answer(&w), &Err(RequestRefusal::OtherMemberElected(name("c"), name("b"))));
    w.follow(3, Some(C));

    let mut w = taken_over_by("b", B);
    w.end_move(false);
    assert!(w.engine.transfers.has_pending_switchover(), "the routes may still move within --wait");
    w.run(secs(30));
    assert_eq!(answer(&w), &Err(RequestRefusal::NotInSync(name("b"))));

    let mut w = triggered();
    w.lead(3);
    w.apply_all();
    assert_eq!(
        answer(&w),
        &Err(RequestRefusal::OtherMemberElected(name("a"), name("b"))),
        "a has been elected again"
    );

    let mut w = triggered();
    w.follow(3, None);
    w.run(ms(9990));
    assert!(w.answers.is_empty());
    w.run(ms(20));
    assert_eq!(answer(&w), &Err(RequestRefusal::MoveTimedOut(name("b"), "a".into())));

    let mut w = taken_over_by("b", B);
    w.run(secs(10));
    assert_eq!(answer(&w), &Err(RequestRefusal::MoveTimedOut(name("b"), "b".into())));
    for (_, answer) in &w.answers {
        let refusal = answer.as_ref().expect_err("no success");
        assert!(!refusal.is_precondition() && !refusal.remedy().is_empty());
    }
}

#[test]
fn a_deposed_owner_starts_no_transfer() {
    let mut w = World::steady();
    w.ask(1, Some("b"), TransferMode::Execute);
    w.follow(3, Some(B));
    w.apply_all();
    w.run(ms(100));
    assert!(!w.open() && w.transfers().is_empty());
    w.claimed_by("b", 3, &[]);
    w.end_move(true);
    assert_matches!(answer(&w), Ok(ControlResponse::Moved(_)));
}

#[test]
fn call_outcomes_are_recorded_during_a_handover() {
    let mut w = World::failed_over();
    w.ask(1, Some("b"), TransferMode::Execute);
    let (swap, permit) = w.air.remove(0);
    w.finish_one(swap, permit, SwapOutcome::Unknown(timeout()));
    assert!(w.engine.route_error(&route("rtb-1")).is_some());
    assert!(w.transfers().is_empty(), "one call is still in flight");
}

/// Returns this member just after b has handed over to it. The rate limit counts from this member's claim, because the
/// request went to b.
fn moved_here_on_purpose() -> World {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    let (from, to, reason) = (name("b"), name("a"), "asked".to_owned());
    w.apply(
        Term(1),
        &LedgerCommand::Handover { from, to, term: Term(1), reason, cause: None, at: WallMs(1) },
    );
    w.lead(2);
    w.acknowledge();
    w.put_addresses();
    w.apply_all();
    assert_eq!(w.ledger.last_move().map(|m| m.kind), Some(crate::ledger::MoveKind::Switchover));
    w
}

#[test]
fn fault_67_transfers_are_rate_limited() {
    let mut w = moved_here_on_purpose();
    w.forget();
    w.ask(1, Some("b"), TransferMode::Execute);
    let &Err(RequestRefusal::TooSoon(left)) = answer(&w) else { panic!("{:?}", answer(&w)) };
    assert!((500..=1000).contains(&left) && RequestRefusal::TooSoon(left).is_precondition(), "{left}");
    w.run(ms(left - 20));
    w.ask(2, Some("b"), TransferMode::Execute);
    assert_matches!(answer(&w), Err(RequestRefusal::TooSoon(1..=20)));
    w.ask(4, Some("b"), TransferMode::DryRun);
    assert!(answer(&w).is_ok(), "a dry run moves nothing");
    assert!(w.transfers().is_empty() && w.open());
    w.run(ms(20));
    w.ask(5, Some("b"), TransferMode::Execute);
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
}

/// A transfer that the member itself requests, as it does when it stops, is exempt from the limit.
#[test]
fn fault_67_the_rate_limit_counts_cancelled_transfers() {
    let mut w = World::steady();
    w.ask(1, Some("b"), TransferMode::Execute);
    w.peer("b", |p| p.is_reachable = false);
    w.apply_all();
    assert_matches!(answer(&w), Err(RequestRefusal::HandoverCancelled(..)));
    w.ask(2, Some("c"), TransferMode::Execute);
    assert_matches!(answer(&w), Err(RequestRefusal::TooSoon(_)));
    w.ask_by(3, None, TransferMode::Execute, MoveInitiator::Member);
    w.apply_all();
    assert_eq!(w.transfers(), [C]);
}

#[test]
fn a_quarantined_member_is_an_expected_target() {
    let mut w = World::steady();
    let down = |peer: &mut PeerReport| peer.health = Health::Unhealthy("down".into());
    w.peer("b", down);
    w.peer("c", down);
    assert!(!w.engine.facts().expects_candidate());
    w.peer("c", |peer| peer.is_quarantined = true);
    assert!(w.engine.facts().expects_candidate());
}

#[test]
fn a_handover_waits_for_slow_disks() {
    let mut w = World::steady();
    w.peer("b", |p| p.disk_problem = Some(vipd_model::DiskProblem::Slow(ms(550))));
    w.hands.apply = false;
    w.ask(1, Some("b"), TransferMode::Execute);
    w.run(ms(1_700));
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn a_target_may_sync_twice_in_a_row() {
    let mut w = World::steady();
    w.peer("b", |p| p.disk_problem = Some(vipd_model::DiskProblem::Slow(ms(550))));
    (w.hands.apply, w.hands.acknowledge) = (false, false);
    w.ask(1, Some("b"), TransferMode::Execute);
    for _ in 0..120 {
        w.acknowledge_by(C);
        w.run(ms(10));
    }
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn cancelled_handovers_back_off() {
    let mut w = World::steady();
    w.hands.apply = false;
    w.unhealthy();
    for _ in 0..1_000 {
        while let Some((_, command)) = w.log.pop_front() {
            w.event(Event::ProposalFailed(command));
        }
        w.run(ms(10));
    }
    // The handovers start after 0, 0.1, 0.3, 0.7, 1.5, 3.1, 6.1 and 9.1 seconds.
    assert_eq!(w.stories(|notice| matches!(notice, LogNotice::HandingOver { .. })), 8);
}

#[test]
fn a_stopping_member_is_no_target() {
    let mut w = World::steady();
    w.peer("b", |peer| peer.is_stopping = true);
    w.ask(1, Some("b"), TransferMode::Execute);
    assert_eq!(w.answers, [(RequestId(1), Err(RequestRefusal::Stopping(name("b"))))]);
}
