//! Stranded routes, which lead to no serving member: the owner retries without a read, and then gives others a turn.

use super::world::*;
use crate::decide::*;
use crate::ledger::{LedgerCommand, SwitchoverCause};
use vipd_model::route::{CloudError, SwapOutcome};
use vipd_model::*;

pub(super) fn unavailable() -> CloudError {
    CloudError::Other { action: "ReplaceRoute", code: "Unavailable".into(), message: "try again".into() }
}

fn throttled_read() -> CloudError {
    CloudError::Throttled { action: "DescribeRouteTables" }
}

/// Returns this member just after it has claimed the VIP from b, which has died. c is healthy.
fn after_failover() -> World {
    let mut w = World::failed_over();
    w.peer("b", |p| (p.is_reachable, p.eni) = (false, Some(eni("eni-b"))));
    w.peer("c", |p| p.applied = u64::MAX);
    w
}

/// Runs for `by` while EC2 refuses every swap in `tables`. Stops early at the next transfer.
fn refuse_swaps(w: &mut World, tables: &[&str], by: std::time::Duration) {
    let (end, transfers) = (w.now + by, w.transfers().len());
    w.hands.swap = false;
    while w.now < end && w.transfers().len() == transfers {
        for (swap, permit) in std::mem::take(&mut w.air) {
            let is_refused = tables.contains(&swap.route.id());
            w.finish_one(swap, permit, if is_refused { SwapOutcome::Refused(unavailable()) } else { done() });
        }
        w.run_by(ms(100), ms(100));
    }
}

const ALL_TABLES: &[&str] = &["rtb-1", "rtb-2"];

/// c takes its turn, moves no route, and gives the VIP back.
fn c_fails_its_turn(w: &mut World) {
    c_hands_its_turn_to(w, "a");
}

/// c takes its turn, moves no route, and hands over to `target`. This member wins the election in any case.
fn c_hands_its_turn_to(w: &mut World, target: &str) {
    let term = w.view.term.0 + 1;
    w.follow(term, Some(C));
    w.claimed_by("c", term, &[]);
    let reason = SwitchoverCause::Unserved.sentence(&name("c"), "refused");
    let handover = LedgerCommand::Handover {
        from: name("c"),
        to: name(target),
        term: Term(term),
        reason,
        cause: None,
        at: w.wall(),
    };
    w.apply(Term(term), &handover);
    w.lead(term + 1);
}

/// Returns the length of each of this member's turns in seconds, while EC2 refuses every member's swaps in `tables`.
fn turn_lengths(tables: &[&str], turns: usize) -> Vec<u64> {
    let mut w = after_failover();
    let turn = |_| {
        let began = w.now;
        refuse_swaps(&mut w, tables, secs(2_000));
        let lasted = w.now.since(began).as_secs();
        w.forget();
        c_fails_its_turn(&mut w);
        lasted
    };
    (0..turns).map(turn).collect()
}

#[test]
fn a_failed_swap_is_repeated_without_a_read() {
    for outcome in [
        SwapOutcome::Refused(unavailable()),
        SwapOutcome::Unknown(timeout()),
        SwapOutcome::Fenced(GateRefusalReason::LeaseOver),
    ] {
        let mut w = after_failover();
        w.finish(&outcome);
        w.looks_fail(ms(1_100), &throttled_read());
        assert!(w.cloud.routes.values().all(|to| *to == at("eni-a")), "{outcome:?}");
    }
}

#[test]
fn a_first_claim_swaps_without_a_read() {
    let mut w = World::new();
    w.lead(1);
    w.looks_fail(ms(1_100), &throttled_read());
    assert!(w.cloud.routes.values().all(|to| *to == at("eni-a")));
}

#[test]
fn a_reelected_owner_swaps_without_a_read() {
    let mut w = after_failover();
    w.air.clear();
    w.lead(3);
    w.looks_fail(ms(1_100), &throttled_read());
    assert!(w.cloud.routes.values().all(|to| *to == at("eni-a")));
}

#[test]
fn a_refused_swap_outweighs_an_old_read() {
    let mut w = World::steady();
    w.there_and_back("b");
    w.peer("b", |p| (p.eni, p.has_addresses) = (Some(eni("eni-b")), true));
    // Reads still show the routes from before the move to b.
    w.routes_lead_to("eni-a");
    refuse_swaps(&mut w, ALL_TABLES, secs(12));
    assert!(w.ledger.is_out_of_sync(), "b would give up its address");
    assert!(w.engine.route_error(&route("rtb-1")).is_some());
    w.hands.swap = true;
    w.until(|w| !w.ledger.is_out_of_sync());
}

#[test]
fn a_refused_owner_yields_after_five_seconds() {
    for reads_work in [true, false] {
        let mut w = after_failover();
        let claimed = w.now;
        w.hands.look = reads_work;
        refuse_swaps(&mut w, ALL_TABLES, secs(60));
        assert_eq!((w.transfers(), w.cause()), (vec![C], SwitchoverCause::Unserved));
        assert_eq!(w.now.since(claimed).as_secs(), 5);
        let reason = &w.ledger.handover.as_ref().expect("a handover").reason;
        assert!(reason.contains("rtb-1") && reason.contains("Unavailable"), "{reason}");
    }
}

#[test]
fn ineffective_swaps_start_a_turn_after_the_lag() {
    let mut w = after_failover();
    w.hands.fresh_reads = false;
    w.run(ms(14_900));
    assert!(w.transfers().is_empty());
    w.run(ms(300));
    assert_eq!((w.transfers(), w.cause()), (vec![C], SwitchoverCause::Unserved));
}

#[test]
fn a_possibly_lagging_read_starts_no_turn() {
    let blind = || {
        let mut w = after_failover();
        w.hands.fresh_reads = false;
        w.run(secs(10));
        w.looks_fail(secs(40), &throttled_read());
        assert_eq!(w.transfers(), []);
        w
    };
    let mut w = blind();
    w.run(secs(2));
    assert_eq!(w.transfers().first(), Some(&C), "after its own read");
    let mut w = blind();
    let read = w.now;
    w.peer("c", |p| {
        (p.ec2_reached_at, p.wrong_routes) = (Some(read), [(route("rtb-2"), Some(eni("eni-b")))].into())
    });
    w.looks_fail(ms(100), &throttled_read());
    assert_eq!(w.transfers().first(), Some(&C), "after a follower's read");
}

#[test]
fn failed_retries_do_not_outdate_a_followers_read() {
    for outcome in [SwapOutcome::Refused(unavailable()), SwapOutcome::Unknown(unavailable())] {
        let mut w = after_failover();
        w.hands.fresh_reads = false;
        w.run(secs(2));
        w.hands.swap = false;
        let mut repeats = 0;
        for _ in 0..40 {
            w.looks_fail(secs(1), &throttled_read());
            repeats += w.air.len();
            w.finish(&outcome);
        }
        assert!(repeats > 4 && w.transfers().is_empty(), "{repeats} repeats");
        let (read, wrong) = (Some(w.now), [(route("rtb-2"), Some(eni("eni-b")))].into());
        w.peer("c", |p| (p.applied, p.ec2_reached_at, p.wrong_routes) = (u64::MAX, read, wrong));
        w.looks_fail(ms(100), &throttled_read());
        assert_eq!(w.transfers().first(), Some(&C));
    }
}

#[test]
fn a_conclusive_read_outlasts_failed_reads() {
    let mut w = after_failover();
    w.hands.fresh_reads = false;
    w.peer("b", |p| (p.eni, p.has_addresses) = (Some(eni("eni-b")), true));
    w.run(secs(20));
    w.looks_fail(secs(2), &throttled_read());
    assert_eq!(w.transfers(), []);
    w.peer("b", |p| (p.is_reachable, p.eni) = (false, Some(eni("eni-b"))));
    w.looks_fail(secs(16), &throttled_read());
    assert_eq!(w.transfers().first(), Some(&C));
}

#[test]
fn a_follower_reports_only_current_wrong_routes() {
    let outdate: [fn(&mut World); 2] =
        [|w| drop(w.claimed_by("c", 2, &[])), |w| w.looks_fail(secs(21), &throttled_read())];
    for outdate in outdate {
        let mut w = World::new();
        w.claimed_by("b", 1, &[]);
        w.peer("b", |p| p.eni = Some(eni("eni-b")));
        w.cloud.routes.insert(route("rtb-2"), at("eni-c"));
        w.run(secs(21));
        assert_eq!(w.engine.wrong_routes(), [(route("rtb-2"), Some(eni("eni-c")))].into());
        outdate(&mut w);
        assert_eq!(w.engine.wrong_routes().len(), 0);
    }
}

/// Lets c report that rtb-2 leads to `target`, according to a read that ended at `read`. Returns true if the owner
/// hands over while its own reads fail.
fn believes_c(w: &mut World, target: &str, read: Time) -> bool {
    w.peer("b", |p| (p.eni, p.has_addresses) = (Some(eni("eni-b")), true));
    w.peer("c", |p| {
        (p.ec2_reached_at, p.wrong_routes) = (Some(read), [(route("rtb-2"), Some(eni(target)))].into())
    });
    w.looks_fail(secs(16), &throttled_read());
    !w.transfers().is_empty()
}

#[test]
fn a_followers_read_can_start_a_turn() {
    // The case eni-a is a follower with an outdated ledger, which reports routes to the owner as wrong.
    for (target, leaves) in [("eni-foreign", true), ("eni-b", false), ("eni-a", false)] {
        let mut w = World::steady();
        let now = w.now;
        assert_eq!(believes_c(&mut w, target, now), leaves, "{target}");
    }
}

#[test]
fn an_owner_that_can_read_ignores_followers() {
    let mut w = World::steady();
    w.hands.look = false;
    let reached = Some(w.now);
    w.peer("c", |p| (p.ec2_reached_at, p.wrong_routes) = (reached, [(route("rtb-2"), None)].into()));
    w.run(secs(9));
    assert!(w.transfers().is_empty());
}

#[test]
fn a_newer_read_overrides_a_followers_read() {
    let mut w = World::steady();
    let read = w.now;
    w.run(secs(11));
    assert!(!believes_c(&mut w, "eni-foreign", read));
}

#[test]
fn a_followers_lagging_read_is_ignored() {
    let mut w = World::steady();
    w.lead(3);
    w.run(secs(3));
    let now = w.now;
    assert!(!believes_c(&mut w, "eni-foreign", now));
}

#[test]
fn a_serving_former_owner_prevents_turns() {
    for reads_work in [true, false] {
        let mut w = World::steady();
        w.there_and_back("b");
        w.peer("b", |p| (p.eni, p.has_addresses) = (Some(eni("eni-b")), true));
        w.hands.look = reads_work;
        refuse_swaps(&mut w, ALL_TABLES, secs(60));
        assert!(w.transfers().is_empty(), "reads work: {reads_work}");
        w.peer("b", |p| p.is_reachable = false);
        refuse_swaps(&mut w, ALL_TABLES, secs(6));
        assert_eq!(w.transfers(), [C]);
    }
}

#[test]
fn each_failed_turn_doubles_the_wait() {
    assert_eq!(turn_lengths(ALL_TABLES, 5), [5, 10, 20, 40, 80]);
}

#[test]
fn turns_are_rare_while_some_clients_are_served() {
    assert_eq!(turn_lengths(&["rtb-2"], 2), [5, 600]);
}

#[test]
fn one_missed_handover_delays_a_turn_briefly() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    let reason = SwitchoverCause::Health.sentence(&name("b"), "no answer");
    let missed = LedgerCommand::Handover {
        from: name("b"),
        to: name("c"),
        term: Term(1),
        reason,
        cause: None,
        at: w.wall(),
    };
    w.apply(Term(1), &missed);
    w.lead(2);
    w.acknowledge();
    w.apply_all();
    w.put_addresses();
    w.peer("b", |p| (p.is_reachable, p.eni) = (false, Some(eni("eni-b"))));
    w.peer("c", |p| p.applied = u64::MAX);
    refuse_swaps(&mut w, &["rtb-2"], secs(9));
    assert!(w.transfers().is_empty());
    refuse_swaps(&mut w, &["rtb-2"], secs(2));
    assert_eq!(w.transfers(), [C]);
}

#[test]
fn missed_handovers_alone_get_the_short_backoff() {
    let mut w = after_failover();
    w.peer("c", |p| p.applied = u64::MAX);
    for wait in [5, 10, 20, 40] {
        let began = w.now;
        refuse_swaps(&mut w, &["rtb-2"], secs(60));
        assert_eq!((w.transfers(), w.now.since(began).as_secs()), (vec![C], wait));
        // c does not win the election, and a is elected again.
        w.forget();
        w.lead(w.view.term.0 + 2);
    }
}

#[test]
fn a_reelected_owner_remembers_missed_turns() {
    let mut w = World::steady();
    w.peer("b", |p| (p.is_reachable, p.eni) = (false, Some(eni("eni-b"))));
    w.peer("c", |p| p.applied = u64::MAX);
    w.cloud.routes.insert(route("rtb-2"), at("eni-b"));
    refuse_swaps(&mut w, &["rtb-2"], secs(20));
    for wait in [10, 20] {
        // c does not win the election, and a is elected again.
        w.forget();
        w.lead(w.view.term.0 + 2);
        let began = w.now;
        refuse_swaps(&mut w, &["rtb-2"], secs(60));
        assert_eq!((w.transfers(), w.now.since(began).as_secs()), (vec![C], wait));
    }
}

/// The turn would move no served clients, so the short wait applies.
#[test]
fn a_turn_to_the_routes_target_is_free() {
    let mut w = after_failover();
    refuse_swaps(&mut w, ALL_TABLES, secs(6));
    w.cloud.routes.insert(route("rtb-1"), at("eni-c"));
    w.peer("c", |p| (p.applied, p.eni, p.has_addresses) = (u64::MAX, Some(eni("eni-c")), true));
    c_fails_its_turn(&mut w);
    let began = w.now;
    refuse_swaps(&mut w, ALL_TABLES, secs(60));
    assert_eq!(w.now.since(began).as_secs(), 10);
}

#[test]
fn batched_claims_show_no_missed_handover() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.hand_over("b", "c", 1);
    let claim = LedgerCommand::Claim { member: name("c"), term: Term(2), at: w.wall(), routes: [].into() };
    w.index += 1;
    w.ledger.apply(w.index, 2, &claim);
    w.claimed_by("b", 3, &[]);
    w.peer("b", |p| (p.is_reachable, p.eni) = (false, Some(eni("eni-b"))));
    w.peer("c", |p| p.applied = u64::MAX);
    w.lead(4);
    refuse_swaps(&mut w, ALL_TABLES, secs(6));
    assert_eq!(w.transfers(), [C]);
}

#[test]
fn a_new_outage_forgets_failed_turns() {
    let mut w = after_failover();
    refuse_swaps(&mut w, &["rtb-2"], secs(6));
    c_fails_its_turn(&mut w);
    refuse_swaps(&mut w, &[], secs(20));
    w.forget();
    w.cloud.routes.insert(route("rtb-2"), at("eni-b"));
    refuse_swaps(&mut w, &["rtb-2"], secs(20));
    assert_eq!(w.transfers(), [C]);
}

#[test]
fn an_absent_haproxy_yields_to_a_healthy_one() {
    let absent = || Health::Absent("no such file".into());
    let unreadable = || Health::Unknown("permission denied".into());
    let cases = [
        (absent(), Health::Healthy, true),
        (absent(), absent(), false),
        (absent(), unreadable(), false),
        (unreadable(), Health::Healthy, false),
    ];
    for (ours, theirs, leaves) in cases {
        let mut w = World::steady();
        for other in ["b", "c"] {
            w.peer(other, |p| p.health = theirs.clone());
        }
        w.event(Event::Health(ours.clone().into()));
        w.run(if leaves { ms(50) } else { secs(6) });
        assert_eq!(w.transfers().first(), leaves.then_some(&B), "{ours:?}, {theirs:?}");
    }
}

/// The leadership goes to a voter that still hears a healthy member.
#[test]
fn an_owner_without_a_target_takes_a_detour() {
    for hears_b in [true, false] {
        let mut w = World::steady_with(|s| s.members[2].witness = true);
        w.peer("b", |p| p.is_reachable = false);
        w.peer("c", |p| p.healthy_peers.extend(hears_b.then(|| name("b"))));
        w.unhealthy();
        w.run(ms(5_100));
        assert_eq!(w.transfers().first(), hears_b.then_some(&C));
    }
}

#[test]
fn a_witness_does_not_hand_back() {
    let mut w = World::with(|s| s.members[0].witness = true);
    w.claimed_by("b", 1, &[]);
    w.hand_over("b", "a", 1);
    w.lead(2);
    assert_eq!(w.transfers(), [C], "b has the higher priority");
}

#[test]
fn a_pause_does_not_stop_an_unfinished_failover() {
    for tables in [ALL_TABLES, &["rtb-2"]] {
        let mut w = after_failover();
        w.apply(Term(2), &LedgerCommand::Pause { at: WallMs(1) });
        refuse_swaps(&mut w, tables, secs(6));
        assert_eq!(w.transfers(), [C], "{tables:?}");
    }
}

#[test]
fn proof_of_permission_shortens_the_wait() {
    let mut w = after_failover();
    refuse_swaps(&mut w, &["rtb-2"], secs(6));
    w.forget();
    c_fails_its_turn(&mut w);
    w.deny.insert(table("rtb-2"));
    w.hands.swap = true;
    w.run(secs(2));
    w.proves_permission("c", "rtb-2", |p| p.applied = u64::MAX);
    w.run(secs(9));
    assert_eq!(w.transfers().first(), Some(&C));
}

#[test]
fn a_pause_keeps_an_owner_with_correct_routes() {
    let mut w = World::steady();
    w.apply(Term(2), &LedgerCommand::Pause { at: WallMs(1) });
    w.unhealthy();
    w.run(secs(60));
    assert!(w.transfers().is_empty());
}

#[test]
fn an_owner_without_a_lease_counts_no_repair() {
    let mut w = World::steady();
    w.hands.acknowledge = false;
    w.routes_lead_to("eni-b");
    w.run(ms(300));
    w.forget();
    w.run(secs(30));
    assert!(!w.told(is_look).is_empty());
    assert_eq!((w.engine.repairs(), w.told(|e| matches!(e, Effect::Propose(_))).len()), (0, 0));
}

#[test]
fn a_member_takes_its_turn_despite_better_ones() {
    for (cause, takes_it) in [(SwitchoverCause::Unserved, true), (SwitchoverCause::Stop, false)] {
        let mut w = World::with(|s| s.vips.push("fd00:77::10/128".parse().expect("a vip")));
        w.event(Event::AddressesBlocked(Some("IPv6 is off".into())));
        w.claimed_by("b", 1, &[]);
        let reason = cause.sentence(&name("b"), "refused");
        w.apply(
            Term(1),
            &LedgerCommand::Handover {
                from: name("b"),
                to: name("a"),
                term: Term(1),
                reason,
                cause: None,
                at: w.wall(),
            },
        );
        w.lead(2);
        assert_eq!((w.claims(), w.transfers()), if takes_it { (1, vec![]) } else { (0, vec![C]) });
    }
}

#[test]
fn a_leader_applies_the_log_before_choosing() {
    let mut w = World::with(|s| s.members[0].witness = true);
    w.claimed_by("b", 1, &[]);
    w.view.last_index = w.index + 1;
    w.lead(2);
    assert!(w.transfers().is_empty());
    w.hand_over("b", "a", 1);
    assert_eq!(w.transfers(), [C]);
}

#[test]
fn a_long_move_survives_one_failed_swap() {
    let tables = (1..=100).map(|n| table(&format!("rtb-{n}"))).collect();
    let mut w = World::failed_over_with(|s| s.reloadable.tables = tables);
    let (swap, permit) = w.air.remove(0);
    w.finish_one(swap, permit, SwapOutcome::Refused(unavailable()));
    w.run_by(secs(15), ms(100));
    assert!(w.transfers().is_empty() && !w.ledger.is_out_of_sync());
}

#[test]
fn each_stranded_route_has_its_own_timer() {
    let mut w = after_failover();
    w.deny.insert(table("rtb-1"));
    w.peer("c", |p| (p.applied, p.denied_resources) = (u64::MAX, [(table("rtb-1"), "no".into())].into()));
    w.run(secs(60));
    w.cloud.routes.insert(route("rtb-2"), at("eni-b"));
    w.hands.swap = false;
    w.until(|w| w.air.iter().any(|(swap, _)| swap.route == route("rtb-2")));
    let at = w.air.iter().position(|(swap, _)| swap.route == route("rtb-2")).expect("a swap");
    let (swap, permit) = w.air.remove(at);
    w.finish_one(swap, permit, SwapOutcome::Refused(unavailable()));
    w.hands.swap = true;
    w.run(secs(10));
    assert!(w.transfers().is_empty());
}

#[test]
fn repeated_detours_back_off() {
    let mut w = after_failover();
    w.peer("c", |p| (p.health, p.healthy_peers) = (Health::Unhealthy("down".into()), [name("b")].into()));
    w.unhealthy();
    let began = w.now;
    for due in [5, 15, 35] {
        w.forget();
        refuse_swaps(&mut w, &[], secs(60));
        assert_eq!(
            (w.transfers(), w.cause(), w.now.since(began).as_secs()),
            (vec![C], SwitchoverCause::Unserved, due)
        );
        c_fails_its_turn(&mut w);
    }
}

#[test]
fn a_routes_target_backs_off_after_missed_turns() {
    let mut w = after_failover();
    w.deny.insert(table("rtb-1"));
    w.peer("b", |p| {
        (p.eni, p.denied_resources) = (Some(eni("eni-b")), [(table("rtb-1"), "no".into())].into())
    });
    w.peer("c", |p| p.is_reachable = false);
    // b's failure as the owner is its first strike.
    for wait in [10, 20, 40] {
        let began = w.now;
        while w.transfers().is_empty() && w.now.since(began) < secs(60) {
            w.run_by(ms(100), ms(100));
        }
        assert_eq!((w.transfers(), w.cause()), (vec![B], SwitchoverCause::Unserved));
        assert_eq!(w.now.since(began).as_secs(), wait);
        w.forget();
        w.lead(w.view.term.0 + 2);
    }
}

#[test]
fn distrust_of_old_reads_ignores_wall_clocks() {
    let mut w = World::new();
    w.claimed_at("b", 1, &[], WallMs(0));
    w.routes_lead_to("eni-a");
    w.peer("b", |p| (p.eni, p.has_addresses) = (Some(eni("eni-b")), true));
    w.lead(2);
    refuse_swaps(&mut w, ALL_TABLES, secs(4));
    assert!(w.claims() == 1 && w.ledger.is_out_of_sync());
}

/// Returns a new owner with a `policy.min_hold_s` of five minutes. b has just lost the VIP and reports again. c is
/// down.
fn with_long_hold(report_of_b: impl FnOnce(&mut PeerReport)) -> World {
    let mut w = World::failed_over_with(|s| s.reloadable.min_hold = secs(300));
    w.peer("c", |p| p.is_reachable = false);
    w.peer("b", report_of_b);
    w
}

#[test]
fn a_long_hold_delays_a_turn_only_briefly() {
    let mut w = with_long_hold(|p| p.applied = u64::MAX);
    w.cloud.routes.insert(route("rtb-2"), at("eni-c"));
    let claimed = w.now;
    refuse_swaps(&mut w, &["rtb-2"], secs(60));
    assert_eq!((w.transfers(), w.now.since(claimed).as_secs()), (vec![B], 10));
}

#[test]
fn a_long_hold_delays_no_detour() {
    let mut w = with_long_hold(|p| {
        (p.health, p.healthy_peers) = (Health::Unhealthy("down".into()), [name("c")].into())
    });
    w.unhealthy();
    let claimed = w.now;
    refuse_swaps(&mut w, &[], secs(60));
    assert_eq!((w.transfers(), w.now.since(claimed).as_secs()), (vec![B], 5));
}

/// Returns an owner whose configuration has just gained rtb-3, which has no route yet.
fn with_new_table() -> World {
    let mut w = World::steady_with(|s| s.reloadable.create_missing = true);
    w.peer("b", |p| p.is_reachable = false);
    w.peer("c", |p| p.applied = u64::MAX);
    w.cloud.tables.push(table("rtb-3"));
    w.cloud.routes.insert(route("rtb-3"), ObservedRoute::Missing);
    w.event(Event::ConfigReloaded(ReloadableSettings {
        tables: w.cloud.tables.clone(),
        ..super::reload::current_tunable(&w)
    }));
    w
}

#[test]
fn only_proof_moves_working_routes_for_a_denial() {
    let mut w = with_new_table();
    let before_denial = w.now;
    w.deny.insert(table("rtb-3"));
    w.run(secs(1));
    w.peer("c", |p| (p.applied, p.allowed_resources) = (u64::MAX, [(table("rtb-3"), before_denial)].into()));
    w.run(secs(1));
    assert_eq!(w.transfers(), [], "the policy may have changed since");
    w.proves_permission("c", "rtb-3", |p| p.applied = u64::MAX);
    w.forget();
    w.until(|w| !w.told(is_swap).is_empty());
    w.run(ms(50));
    assert_eq!((w.transfers(), w.cause()), (vec![C], SwitchoverCause::Unserved));
}

/// A follower notices the correction before the owner does.
#[test]
fn a_corrected_policy_moves_nothing() {
    let mut w = with_new_table();
    w.deny.insert(table("rtb-3"));
    w.run(secs(30));
    w.deny.clear();
    w.proves_permission("c", "rtb-3", |p| p.applied = u64::MAX);
    w.run(secs(15));
    assert_eq!((w.transfers(), &w.cloud.routes[&route("rtb-3")]), (vec![], &at("eni-a")));
}

#[test]
fn a_denial_without_proof_moves_nothing() {
    let mut w = World::steady();
    w.deny.insert(table("rtb-2"));
    w.cloud.routes.insert(route("rtb-2"), at("eni-foreign"));
    w.run(secs(60));
    assert!(w.engine.route_error(&route("rtb-2")).is_some() && w.transfers().is_empty());
}

#[test]
fn a_refused_new_table_moves_nothing() {
    let mut w = with_new_table();
    refuse_swaps(&mut w, &["rtb-3"], secs(60));
    assert!(w.engine.route_error(&route("rtb-3")).is_some() && w.transfers().is_empty());
}

#[test]
fn a_follower_checks_a_needed_permission_at_once() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.peer("b", |p| p.denied_resources = [(table("rtb-2"), "no".into())].into());
    assert!(w.dry_runs.is_empty(), "the route is right");
    for _ in 0..20 {
        w.peer("b", |p| {
            (p.denied_resources, p.wrong_routes) =
                ([(table("rtb-2"), "no".into())].into(), [(route("rtb-2"), None)].into());
        });
        w.run(secs(1));
    }
    assert_eq!(w.told(is_rehearsal).len(), 1, "once is enough");
    assert!(w.engine.permissions().contains_key(&table("rtb-2")));
}

/// c's report is from before b's vipd has stopped.
#[test]
fn a_denied_table_causes_no_detour() {
    let mut w = with_new_table();
    w.deny.insert(table("rtb-3"));
    w.peer("c", |p| (p.applied, p.healthy_peers) = (u64::MAX, [name("b")].into()));
    w.run(secs(15));
    assert!(w.engine.route_error(&route("rtb-3")).is_some_and(|error| error.reason.contains("not allowed")));
    assert_eq!(w.transfers(), []);
}
