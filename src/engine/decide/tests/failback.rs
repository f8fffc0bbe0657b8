//! Failback: when the VIP returns to the member with the highest priority, and when it does not.

use super::world::*;
use crate::decide::*;
use crate::ledger::{LedgerCommand, SwitchoverCause};
use vipd_model::*;

fn silent(peer: &mut PeerReport) {
    peer.is_reachable = false;
}

/// Returns this member 20 s after a failover from b, with failback on. b has the higher priority and has just returned.
fn b_is_better() -> World {
    let mut w = World::failed_over_with(|s| {
        s.reloadable.failback = true;
        s.members[1].priority = 200;
    });
    w.peer("b", silent);
    w.run(secs(20));
    assert!(w.transfers().is_empty() && w.claim().done);
    w.peer("b", |_| {});
    w
}

#[test]
fn the_vip_returns_after_min_hold() {
    let mut w = b_is_better();
    w.run(ms(9000));
    let waits = w.engine.delayed_move(w.now).expect("a waiting move");
    assert_eq!((&waits.to, waits.reason.as_str()), (&name("b"), "failback: b has priority 200, a has 100"));
    assert!((ms(980)..=ms(1000)).contains(&waits.remaining), "{waits:?}");
    w.run(ms(990));
    assert!(w.open() && w.transfers().is_empty());
    w.run(ms(50));
    assert_eq!(w.transfers(), [B]);
    assert_eq!(w.engine.delayed_move(w.now), None, "the wait is over");
    let handover = w.ledger.handover.as_ref().expect("recorded");
    assert_eq!(handover.reason, "failback: b has priority 200, a has 100");
    assert_eq!(w.cause(), SwitchoverCause::Failback);
}

#[test]
fn fault_28_a_flapping_member_gets_no_failback() {
    let mut w = b_is_better();
    for _ in 0..300 {
        w.run(ms(500));
        w.peer("b", silent);
        w.run(ms(500));
        w.peer("b", |_| {});
    }
    assert!(w.open() && w.transfers().is_empty());
}

#[test]
fn a_flapping_drawback_restarts_the_wait() {
    let mut w = b_is_better();
    for is_full in [true, false].repeat(4) {
        w.peer("b", |p| p.is_full = is_full);
        w.run(secs(5));
    }
    assert!(w.transfers().is_empty());
    w.run(secs(6));
    assert_eq!(w.transfers().first(), Some(&B));
}

#[test]
fn a_new_owner_stays_for_min_hold() {
    let mut w = World::failed_over_with(|s| {
        s.reloadable.failback = true;
        s.members[1].priority = 200;
    });
    let since = w.now;
    w.until(|w| !w.transfers().is_empty() || w.now.since(since) >= ms(9900));
    assert!(w.transfers().is_empty());
    w.run(ms(300));
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn any_obstacle_prevents_a_failback() {
    type Change = fn(&mut World);
    let cases: [(&str, Change); 7] = [
        ("unhealthy", |w| drop(w.peer("b", |p| p.health = Health::Unhealthy("down".into())))),
        ("not known to be healthy", |w| drop(w.peer("b", |p| p.health = Health::Unknown("?".into())))),
        ("ineligible", |w| drop(w.peer("b", |p| p.ineligible = Some("no route access".into())))),
        ("lags", |w| drop(w.raft(|v| v.last_index = 1000))),
        ("drained", |w| drop(w.apply(Term(2), &LedgerCommand::Drain { member: name("b") }))),
        ("paused", |w| drop(w.apply(Term(2), &LedgerCommand::Pause { at: WallMs(1) }))),
        ("no majority", |w| w.hands.acknowledge = false),
    ];
    for (case, change) in cases {
        let mut w = b_is_better();
        change(&mut w);
        w.run(secs(60));
        assert!(w.transfers().is_empty() && w.engine.delayed_move(w.now).is_none(), "{case}");
    }
    for (case, failback, priority) in [("off", false, 200), ("equal", true, 100)] {
        let mut w = World::steady_with(|s| {
            s.reloadable.failback = failback;
            s.members[1].priority = priority;
        });
        w.run(secs(60));
        assert!(w.transfers().is_empty(), "{case}");
    }
}

#[test]
fn a_failback_follows_a_resume_or_undrain_at_once() {
    for (order, end) in [
        (LedgerCommand::Pause { at: WallMs(1) }, LedgerCommand::Resume),
        (LedgerCommand::Drain { member: name("b") }, LedgerCommand::Undrain { member: name("b") }),
    ] {
        let mut w = b_is_better();
        w.apply(Term(2), &order);
        w.run(secs(60));
        assert!(w.transfers().is_empty(), "{end}");
        w.apply(Term(2), &end);
        w.run(ms(50));
        assert_eq!(w.transfers(), [B], "{end}");
    }
}

#[test]
fn a_cancelled_failback_restarts_the_wait() {
    let mut w = b_is_better();
    w.hands.apply = false;
    w.run(secs(10));
    w.refuse();
    w.log.clear();
    w.forget();
    w.hands.apply = true;
    w.run(ms(9900));
    assert!(w.open() && w.transfers().is_empty());
    w.run(ms(200));
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn an_unhealthy_owner_skips_the_wait() {
    let mut w = b_is_better();
    w.run(secs(1));
    w.unhealthy();
    w.run(ms(50));
    assert_eq!(w.transfers(), [B]);
    let handover = w.ledger.handover.as_ref().expect("recorded");
    assert_eq!(handover.reason, "HAProxy on a is unhealthy: down");
}

/// b would hand the VIP straight back, because this member may change every table.
#[test]
fn a_denied_member_gets_no_failback() {
    let mut w = b_is_better();
    let denied =
        |p: &mut PeerReport| p.denied_resources = [(table("rtb-2"), "not allowed".to_owned())].into();
    w.peer("b", denied);
    w.run(secs(60));
    assert!(w.open() && w.transfers().is_empty());
    w.peer("b", |_| {});
    w.until(|w| w.transfers() == [B]);
}

/// Runs until this owner transfers its leadership, and returns how many seconds that took.
fn seconds_until_transfer(w: &mut World) -> u64 {
    let began = w.now;
    w.forget();
    while w.transfers().is_empty() {
        w.run_by(ms(100), ms(100));
    }
    w.now.since(began).as_secs()
}

#[test]
fn each_failed_failback_doubles_the_wait() {
    for b_is_elected in [false, true] {
        let mut w = b_is_better();
        w.peer("b", |p| p.applied = u64::MAX);
        for wait in [10, 20, 40, 80] {
            assert_eq!(seconds_until_transfer(&mut w), wait, "b is elected: {b_is_elected}");
            let term = w.view.term.0;
            if b_is_elected {
                w.follow(term + 1, Some(B));
                w.claimed_by("b", term + 1, &[]);
            }
            w.lead(term + 2);
        }
    }
}

#[test]
fn a_failed_failback_delays_no_other_member() {
    let mut w = b_is_better();
    w.peer("b", |p| p.applied = u64::MAX);
    let failback = LedgerCommand::Handover {
        from: name("a"),
        to: name("c"),
        term: Term(2),
        reason: SwitchoverCause::Failback.sentence(&name("a"), "why"),
        cause: None,
        at: w.wall(),
    };
    w.follow(3, Some(C));
    w.apply(Term(2), &failback);
    w.claimed_by("c", 3, &[]);
    // The VIP goes from c to b while a is cut off, so a learns of that move only in a later term.
    w.follow(5, None);
    w.claimed_by("b", 4, &[]);
    w.lead(6);
    assert_eq!(seconds_until_transfer(&mut w), 10);
}

#[test]
fn an_operators_move_delays_no_failback() {
    let mut w = b_is_better();
    w.peer("b", |p| p.applied = u64::MAX);
    for _ in 0..3 {
        assert_eq!(seconds_until_transfer(&mut w), 10);
        w.there_and_back("b");
    }
}

#[test]
fn a_slow_disk_prevents_a_failback() {
    let mut w = b_is_better();
    w.peer("b", |p| p.disk_problem = Some(DiskProblem::Slow(ms(700))));
    w.run(secs(60));
    assert!(w.transfers().is_empty());
}

/// Returns this member just after it has won the election that b's handover meant for c.
fn elected_instead(reason: SwitchoverCause) -> World {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.peer("b", |p| p.has_addresses = true);
    let reason = reason.sentence(&name("b"), "why");
    w.apply(
        Term(1),
        &LedgerCommand::Handover {
            from: name("b"),
            to: name("c"),
            term: Term(1),
            reason,
            cause: None,
            at: w.wall(),
        },
    );
    w.lead(2);
    w
}

#[test]
fn a_failed_handover_returns_to_the_owner_once() {
    let mut w = elected_instead(SwitchoverCause::Failback);
    w.acknowledge_by(B);
    assert_eq!((w.claims(), w.transfers()), (0, vec![B]));
    w.lead(3);
    assert_eq!(w.claims(), 1, "b has not won the election either");
}

/// The owner is silent in the first case, and stopping in the second.
#[test]
fn a_failed_handover_skips_a_departed_owner() {
    let mut w = elected_instead(SwitchoverCause::Failback);
    w.acknowledge_by(C);
    w.jump(w.settings.election_max);
    assert_eq!((w.claims(), w.transfers()), (1, vec![]));
    assert_eq!(elected_instead(SwitchoverCause::Stop).claims(), 1);
}
