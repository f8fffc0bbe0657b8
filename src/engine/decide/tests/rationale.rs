//! A move carries the reason that has decided it, and says why each other member was passed over.

use super::assignees::{assignees, group, group_with, reports};
use super::declared::{UNBOUND, expected};
use super::host_notices::notice;
use super::world::*;
use super::zonal::dead;
use crate::decide::*;
use crate::ledger::{LedgerCommand, SwitchoverCause};
use vipd_model::ServicePartState::Served;
use vipd_model::*;

/// One line for each move that the journal has got: the target, the reason, and the members that were passed over.
fn journal(w: &World) -> Vec<String> {
    let line =
        |to: &Name, why: &MoveRationale| format!("{to} | {} | {}", why.reason, why.passed_over.join("; "));
    let of_effect = |(_, effect): &(Time, Effect)| match effect {
        Effect::Notify(
            LogNotice::HandingOver { to, why }
            | LogNotice::NotClaiming { to: Some(to), why }
            | LogNotice::Reassigned { to, why, .. },
        ) => Some(line(to, why)),
        Effect::Notify(LogNotice::Owning { passed_over, .. }) => {
            Some(format!("claim | {}", passed_over.join("; ")))
        }
        _ => None,
    };
    w.past_effects.iter().filter_map(of_effect).collect()
}

fn last_reason(w: &World) -> &str {
    &w.ledger.assignment.history.back().expect("a reassignment").reason
}

#[test]
fn a_handover_names_what_speaks_against_the_other_member() {
    type Change = fn(&mut PeerReport);
    let cases: [(Change, &str); 5] = [
        (|b| b.declared = expected(UNBOUND), "b would serve the clients worse: it lacks port 8080"),
        (dead, "b is unhealthy"),
        (|b| b.is_full = true, "b would serve the clients worse: its HAProxy is at maxconn"),
        (|b| b.notice = Some(notice(HostNoticeKind::Termination)), "b cannot take the clients: AWS is going"),
        (
            |b| b.disk_problem = Some(DiskProblem::Full(0)),
            "b is acceptable too, but its disk is slow or full",
        ),
    ];
    for (change, words) in cases {
        let mut w = World::steady();
        w.peer("c", |c| c.declared = expected(Served));
        w.peer("b", change);
        w.forget();
        w.unhealthy();
        let [line] = &journal(&w)[..] else { panic!("{:?}", journal(&w)) };
        assert!(line.starts_with("c | HAProxy on a is unhealthy") && line.contains(words), "{line}");
    }
}

#[test]
fn a_tie_names_the_priority() {
    let mut w = World::steady_with(|setup| setup.members[2].priority = 200);
    w.forget();
    w.order(1, OperatorOrder::Drain(name("a")), PausedMovePolicy::Refuse);
    w.apply_next();
    assert_eq!(journal(&w), ["c | a is drained | b is acceptable too, but it has a lower priority"]);
}

#[test]
fn only_a_failover_names_the_other_members() {
    for (is_failover, words) in [(true, "b does not answer; c has not won the election"), (false, "")] {
        let mut w = World::new();
        w.claimed_by("b", 1, &[]);
        w.peer("b", |b| b.is_reachable = false);
        w.lead(2);
        // The record of a handover can arrive after the election.
        if !is_failover {
            w.hand_over("b", "a", 1);
        }
        w.apply_next();
        assert_eq!(journal(&w), [format!("claim | {words}")]);
    }
}

#[test]
fn a_leader_that_declines_names_the_other_members() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.peer("b", |b| b.is_reachable = false);
    w.apply(Term(1), &LedgerCommand::Drain { member: name("a") });
    w.lead(2);
    assert_eq!(journal(&w), ["c | it is drained | b does not answer"]);
}

#[test]
fn a_table_names_its_motive_when_it_leaves_and_when_it_returns() {
    let mut w = World::in_zones();
    w.reports("c", |c| c.is_full = true);
    w.reports("b", dead);
    w.run(secs(2));
    w.reports("b", |_| {});
    w.run(secs(2));
    let [held] = &w.engine.held_moves(w.now)[..] else { panic!("one held move") };
    assert_eq!(held.why, "b has to stay healthy first (policy.min_hold_s)");
    w.run(secs(10));
    let [left, returned] = &journal(&w)[..] else { panic!("{:?}", journal(&w)) };
    assert!(left.starts_with("a | HAProxy on b is unhealthy") && left.ends_with("is at maxconn"), "{left}");
    assert_eq!(returned, "b | a has stood in for another member | c is not where these clients belong");
    assert!(w.engine.held_moves(w.now).is_empty());
}

#[test]
fn an_elastic_ip_names_the_part_for_which_it_returns() {
    let mut w = group();
    w.declares(UNBOUND);
    reports(&mut w, "c", |c| c.declared = expected(UNBOUND));
    reports(&mut w, "b", |b| {
        dead(b);
        b.declared = expected(Served);
    });
    w.run(secs(2));
    assert_eq!(assignees(&w), "ac");
    reports(&mut w, "b", |b| b.declared = expected(Served));
    w.run(secs(12));
    assert_eq!(assignees(&w), "bc");
    assert_eq!(last_reason(&w), "return: a lacks port 8080, which the clients had on b");
}

/// An owner that only serves some clients has a problem of its own, which must not pass for the reason.
#[test]
fn a_new_table_is_not_blamed_on_the_owner() {
    let mut w = World::zonal_with(|_| {});
    w.event(Event::Health(Health::Unknown("permission denied".into()).into()));
    w.lead(1);
    w.settle();
    assert_eq!(last_reason(&w), "vip.routing has changed to zonal");
}

#[test]
fn an_elastic_ip_that_follows_the_vip_has_the_reason_of_that_move() {
    let mut w = group_with(RoutingMode::Single);
    w.forget();
    w.follow(2, Some(B));
    w.claimed_by("b", 2, &[]);
    let reason = SwitchoverCause::Return.reason(&name("b"), "port 8080, which the clients had on a");
    let (from, to, cause) = (name("b"), name("a"), Some(reason.cause));
    w.apply(
        Term(2),
        &LedgerCommand::Handover {
            from,
            to,
            term: Term(2),
            reason: reason.text.clone(),
            cause,
            at: WallMs(0),
        },
    );
    w.lead(3);
    w.settle();
    assert_eq!(assignees(&w), "aa");
    let words = format!("a | {} | c is not where", reason.text);
    assert!(journal(&w).iter().any(|line| line.starts_with(&words)), "{:#?}", journal(&w));
}

#[test]
fn a_cancelled_move_says_so() {
    let mut w = World::in_zones();
    w.hands.swap = false;
    w.reports("b", dead);
    w.run(ms(700));
    w.finish(&route::SwapOutcome::Refused(route::CloudError::Throttled { action: "ReplaceRoute" }));
    w.reports("b", |_| {});
    w.run(secs(1));
    assert_eq!(last_reason(&w), "the move is cancelled while the last read still shows b");
}

#[test]
fn three_hundred_tables_share_two_lines() {
    let mut w = World::zonal_with(|setup| {
        setup.reloadable.tables = (0..300).map(|n| table(&format!("rtb-{n:03}"))).collect();
        setup.reloadable.table_zones =
            setup.reloadable.tables.iter().map(|id| (id.clone(), Some(name("zb")))).collect();
    });
    w.lead(1);
    w.run_by(secs(5), ms(50));
    w.forget();
    w.apply(Term(1), &LedgerCommand::Drain { member: name("b") });
    w.run_by(secs(1), ms(50));
    let lines = journal(&w);
    assert!(lines.len() == 2 && lines.iter().all(|line| line.len() < 300), "{lines:#?}");
}

#[test]
fn a_pause_holds_a_return() {
    let held = |w: &mut World, term| {
        w.apply(Term(term), &LedgerCommand::Pause { at: WallMs(1) });
        w.run(secs(15));
        let line = |held: &StayingClients| {
            format!("{} on {}: {}; {}", held.resources.len(), held.member, held.motive, held.why)
        };
        Vec::from_iter(w.engine.held_moves(w.now).iter().map(line))
    };
    let mut w = World::in_zones();
    w.reports("b", dead);
    w.run(secs(2));
    w.reports("b", |_| {});
    assert_eq!(held(&mut w, 1), ["1 on a: a has stood in for another member; the cluster is paused"]);
    let mut w =
        World::failed_over_with(|setup| (setup.reloadable.failback, setup.members[1].priority) = (true, 200));
    assert_eq!(held(&mut w, 2), ["0 on a: failback: b has priority 200, a has 100; the cluster is paused"]);

    let mut w = World::in_zones();
    assert!(held(&mut w, 1).is_empty());
    w.apply(Term(1), &LedgerCommand::Drain { member: name("b") });
    assert!(w.engine.held_moves(w.now).is_empty(), "the table leaves in spite of the pause");
}

#[test]
fn only_a_new_entry_changes_the_routing() {
    let zonal = World::in_zones().ledger;
    let single = Ledger { assignment: Default::default(), ..zonal.clone() };
    for (log_end, is_news) in [(zonal.assignment.version, false), (zonal.assignment.version - 1, true)] {
        let mut w = World::zonal_with(|_| {});
        w.event(Event::Raft(RaftView { last_index: log_end, ..RaftView::default() }));
        w.event(Event::Applied { ledger: single.clone().into(), index: 1 });
        let effects =
            w.event(Event::Applied { ledger: zonal.clone().into(), index: zonal.assignment.version });
        assert_eq!(effects.contains(&Effect::Notify(LogNotice::RoutingChanged(RoutingMode::Zonal))), is_news);
    }
}
