//! The owner reads the routes back, and repairs those that are wrong (FENCING.md, F-c).

use std::time::Duration;

use super::world::*;
use crate::decide::*;
use crate::ledger::LedgerCommand;
use vipd_model::route::{CloudError, SwapOutcome};
use vipd_model::*;

fn intents(w: &World) -> Vec<Vec<RouteKey>> {
    let of = |(_, c): &(Term, LedgerCommand)| match c {
        LedgerCommand::Intent { routes, .. } => Some(routes.clone()),
        _ => None,
    };
    w.log.iter().filter_map(of).collect()
}

fn gaps_ms(times: &[Time]) -> Vec<u128> {
    times.array_windows().map(|[first, next]| next.since(*first).as_millis()).collect()
}

#[test]
fn a_repair_waits_for_its_intent() {
    let mut w = World::steady();
    w.hands.apply = false;
    w.cloud.routes.insert(route("rtb-1"), at("eni-x"));
    w.forget();
    w.until(|w| !w.log.is_empty());
    assert_eq!(intents(&w), [[route("rtb-1")]]);
    w.run(ms(500));
    assert!(w.told(is_swap).is_empty(), "proposed is not committed");
    assert_eq!(swapped(&w.apply_next()), ["rtb-1"]);
    assert_eq!(w.engine.repairs(), 1);
}

/// A tag may match more tables than fit into one log entry. Later intents cover the rest.
#[test]
fn an_intent_fits_into_one_entry() {
    let mut w = World::steady();
    w.hands.apply = false;
    let n = route::ROUTES_MAX + 10;
    w.cloud.tables = (0..n).map(|i| table(&format!("rtb-{i:08x}"))).collect();
    let wrong: Vec<_> =
        w.cloud.tables.iter().map(|t| RouteKey::Overlay { table: t.clone(), vip: vip() }).collect();
    w.cloud.routes.extend(wrong.iter().map(|route| (route.clone(), at("eni-x"))));
    w.until(|w| !w.log.is_empty());
    assert_eq!(intents(&w)[0].len(), route::ROUTES_MAX);
    w.hands.apply = true;
    w.run(secs(120));
    let left: Vec<_> = wrong.iter().filter(|route| w.cloud.routes.get(route) != Some(&at("eni-a"))).collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn blackholes_and_foreign_targets_are_repaired() {
    // The blackhole is b's, because one at the owner's own interface would cause a handover (fault 41).
    for wrong in [ObservedRoute::Blackhole(Some(eni("eni-b"))), ObservedRoute::Active(None)] {
        let mut w = World::steady();
        w.cloud.routes.insert(route("rtb-2"), wrong);
        w.forget();
        w.run(secs(12));
        assert_eq!(w.told(is_swap).len(), 1);
        assert_eq!(w.cloud.routes.get(&route("rtb-2")), Some(&at("eni-a")));
    }
}

#[test]
fn a_late_intent_covers_only_its_own_routes() {
    let mut w = World::steady();
    w.hands.apply = false;
    w.cloud.routes.insert(route("rtb-1"), at("eni-x"));
    w.until(|w| !w.log.is_empty());
    w.cloud.routes.insert(route("rtb-2"), at("eni-x"));
    w.until(|w| w.log.len() == 2);
    assert_eq!(intents(&w)[1], [route("rtb-1"), route("rtb-2")]);
    assert!(!swapped(&w.apply_next()).contains(&"rtb-2"), "not yet committed");
    w.apply_next();
    w.hands.apply = true;
    w.run(secs(3));
    assert_eq!(w.cloud.routes.get(&route("rtb-2")), Some(&at("eni-a")));
}

#[test]
fn a_failed_intent_is_proposed_again() {
    let mut w = World::steady();
    w.hands.apply = false;
    w.cloud.routes.insert(route("rtb-1"), at("eni-x"));
    w.until(|w| !w.log.is_empty());
    w.event(Event::ProposalFailed(LedgerCommand::Calm { epoch: w.claim().epoch }));
    assert!(
        w.engine.next_wakeup(w.now) <= w.now + ms(10),
        "the intent is still pending after another proposal's failure"
    );
    w.refuse();
    w.log.clear();
    assert!(w.engine.next_wakeup(w.now) > w.now + ms(10), "the intent has failed");
    assert!(w.log.is_empty());
    w.until(|w| !w.log.is_empty());
    assert_eq!(swapped(&w.apply_next()), ["rtb-1"]);
}

fn reads(w: &mut World, by: Duration) -> usize {
    w.forget();
    w.run(by);
    w.told(|effect| *effect == Effect::ReadRoutes).len()
}

#[test]
fn an_uncreatable_route_does_not_speed_up_reads() {
    let mut w = World::steady();
    let usual = reads(&mut w, secs(60));
    w.cloud.routes.insert(route("rtb-1"), ObservedRoute::Missing);
    w.run(secs(20));
    assert!(w.engine.route_error(&route("rtb-1")).is_some());
    assert!(reads(&mut w, secs(60)).abs_diff(usual) <= 1);
}

#[test]
fn a_failed_read_is_retried_soon() {
    let mut w = World::steady();
    let throttled = CloudError::Throttled { action: "DescribeRouteTables" };
    w.looks_fail(secs(15), &throttled);
    assert!(reads(&mut w, ms(1_200)) >= 1);
}

#[test]
fn a_member_soon_notices_that_ec2_is_back() {
    let mut w = World::new();
    w.looks_fail(secs(60), &timeout());
    assert!(w.engine.why_cut_off_from_ec2().is_some());
    w.run(ms(5_100));
    assert!(w.engine.why_cut_off_from_ec2().is_none());
}

#[test]
fn a_read_from_before_the_swap_proves_nothing() {
    for shown in ["eni-b", "eni-a"] {
        let mut w = World::failed_over();
        w.now = w.now + ms(30);
        assert_eq!(w.asked.len(), 1, "the claim has started a read");
        w.finish(&done());
        for t in ["rtb-1", "rtb-2"] {
            w.cloud.routes.insert(route(t), at(shown));
        }
        w.now = w.now + ms(10);
        let effects = w.answer_reads();
        assert!(proposed(&effects).is_empty(), "neither wrong nor right: {shown}");
        assert!(effects.contains(&Effect::ReadRoutes), "the next one is due at once");
    }
}

#[test]
fn fault_42_lagging_reads_cause_no_storm() {
    let mut w = World::failed_over().without_others();
    w.hands.fresh_reads = false;
    w.run(secs(48));
    let of_1 = |e: &Effect| matches!(e, Effect::Swap(s, _) if s.route == route("rtb-1"));
    let gaps = gaps_ms(&w.told(of_1));
    let least = [1000, 2000, 4000, 8000, 10_000, 10_000, 10_000];
    assert_eq!(gaps.len(), least.len(), "{gaps:?}");
    for (gap, least) in gaps.iter().zip(least) {
        assert!((least..least + 1100).contains(gap), "fault 42: {gaps:?}");
    }
    w.forget();
    for t in ["rtb-1", "rtb-2"] {
        w.cloud.routes.insert(route(t), at("eni-a"));
    }
    w.run(secs(60));
    assert!(w.told(is_swap).is_empty());
}

#[test]
fn fault_43_repairs_of_a_contended_route_back_off() {
    let mut w = World::failed_over();
    for _ in 0..6000 {
        w.run(ms(10));
        w.cloud.routes.insert(route("rtb-1"), at("eni-x"));
    }
    let gaps = gaps_ms(&w.told(is_swap));
    assert!((5..12).contains(&gaps.len()), "fault 43: {gaps:?}");
    assert!(gaps.iter().take(4).all(|g| *g < 10_000), "quick at first: {gaps:?}");
    assert!(gaps.iter().rev().take(2).all(|g| *g >= 10_000), "{gaps:?}");
    // The backoff is reset once the route has been left alone for a minute.
    w.run(secs(80));
    w.forget();
    w.hands.fresh_reads = false;
    w.cloud.routes.insert(route("rtb-1"), at("eni-x"));
    w.run(secs(13));
    let gaps = gaps_ms(&w.told(is_swap));
    assert!(gaps.first().is_some_and(|g| *g < 2000), "{gaps:?}");
}

#[test]
fn reads_are_frequent_after_a_claim() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.lead(2);
    w.acknowledge();
    w.forget();
    let start = w.now;
    w.apply_next();
    w.put_addresses();
    w.run_by(secs(60), ms(10));
    let looks: Vec<u128> = w.told(is_look).iter().map(|t| t.since(start).as_millis()).collect();
    let near = |ms: u128| looks.iter().any(|l| l.abs_diff(ms) <= 30);
    assert!([0, 250, 500].into_iter().all(near), "{looks:?}");
    assert!((1..=15).all(|s| near(s * 1000)), "{looks:?}");
    let later = looks.iter().filter(|l| **l > 16_000).count();
    assert!((4..=5).contains(&later), "later reads follow the reconcile interval: {looks:?}");
}

#[test]
fn a_wrong_route_is_read_every_second() {
    let mut w = World::steady();
    w.hands.swap = false;
    w.cloud.routes.insert(route("rtb-1"), at("eni-x"));
    w.until(|w| !w.air.is_empty());
    w.forget();
    w.run(secs(10));
    assert!((9..=11).contains(&w.told(is_look).len()));
}

#[test]
fn fault_40_a_missing_route_is_logged_or_created() {
    let missing = |create_missing| {
        let mut w = World::steady_with(|s| s.reloadable.create_missing = create_missing);
        w.cloud.routes.insert(route("rtb-1"), ObservedRoute::Missing);
        w.forget();
        w.run(secs(30));
        w
    };
    let told = |e: &Effect| matches!(e, Effect::Notify(LogNotice::RouteMissing { .. }));
    let w = missing(false);
    assert!(w.told(is_swap).is_empty());
    assert_eq!(w.told(told).len(), 1);
    let error = w.engine.route_error(&route("rtb-1")).expect("an error").to_string();
    let command = "create it with aws ec2 create-route --route-table-id rtb-1 --destination-cidr-block 192.168.77.10/32 \
                   --network-interface-id eni-a, or ";
    assert!(error.contains(command), "fault 40: {error}");
    let words = |s: &LogNotice| matches!(s, LogNotice::RouteMissing { words, .. } if *words == error);
    assert_eq!(w.stories(words), 1, "the log has it as well");
    let w = missing(true);
    let create = |e: &Effect| matches!(e, Effect::Swap(s, _) if s.action == vipd_model::route::RouteSwapAction::Create);
    assert_eq!((w.told(create).len(), w.told(told).len()), (1, 0));
    assert_eq!(w.engine.route_error(&route("rtb-1")), None);
}

/// EC2 does not replace a propagated route. The error has to explain why a route that the table lists counts as
/// missing.
#[test]
fn an_advertised_route_counts_as_missing() {
    let mut w = World::steady();
    w.cloud.routes.insert(route("rtb-1"), ObservedRoute::Missing);
    w.cloud.advertised.insert(route("rtb-1"), "vgw-0a, a virtual private gateway".to_owned());
    w.run(secs(12));
    let error = w.engine.route_error(&route("rtb-1")).expect("an error").to_string();
    assert!(error.contains("by vgw-0a, a virtual private gateway, and EC2 does not replace"), "{error}");
    assert!(error.contains("aws ec2 create-route --route-table-id rtb-1"), "{error}");
}

#[test]
fn fault_39_an_absent_table_blocks_no_other() {
    let mut w = World::with(|s| s.reloadable.tables.push(table("rtb-3")));
    w.cloud.tables.retain(|t| *t != table("rtb-2"));
    w.cloud.routes.remove(&route("rtb-2"));
    w.cloud.absent = [table("rtb-2")].into();
    w.claimed_by("b", 1, &[]);
    w.lead(2);
    w.acknowledge();
    w.apply_all();
    w.put_addresses();
    let start = w.now;
    for (swap, permit) in std::mem::take(&mut w.air) {
        let outcome = if swap.route == route("rtb-2") {
            SwapOutcome::Refused(CloudError::NotFound {
                action: "ReplaceRoute",
                code: "InvalidRouteTableID.NotFound".into(),
                message: "gone".into(),
            })
        } else {
            done()
        };
        w.finish_one(swap, permit, outcome);
    }
    w.forget();
    w.run(ms(4980));
    assert!(!w.claim().done, "fault 39");
    w.run(ms(40));
    assert!(w.claim().done, "five seconds after the claim at {start:?}");
    assert!(w.ledger.last_move().is_some_and(|m| !m.in_sync));
    for t in ["rtb-1", "rtb-3"] {
        assert_eq!(w.cloud.routes.get(&route(t)), Some(&at("eni-a")));
    }
    assert!(w.told(is_swap).is_empty(), "the absent table gets no further call");
    assert!(w.engine.route_error(&route("rtb-2")).is_some());
}

#[test]
fn a_failed_read_is_reported_and_repeated() {
    let mut w = World::steady();
    w.hands.look = false;
    w.until(|w| !w.asked.is_empty());
    let asked = w.asked.pop().expect("a look");
    let (result, before) = (Err(timeout()), w.engine.observed().cloned());
    w.event(Event::RoutesRead { asked, result });
    let error = w.engine.read_error().unwrap().to_string();
    assert!(error.starts_with("ReplaceRoute: no answer within 1000 ms; "), "{error}");
    assert_eq!(w.engine.observed().cloned(), before, "the last result is kept");
    w.run(ms(1100));
    assert_eq!(w.asked.len(), 1, "a second later");
    w.answer_reads();
    assert_eq!(w.engine.read_error(), None);
}

#[test]
fn a_lost_read_is_abandoned() {
    let mut w = World::steady();
    w.hands.look = false;
    w.until(|w| !w.asked.is_empty());
    w.run(ms(34_990));
    assert_eq!(w.asked.len(), 1, "one at a time");
    w.run(ms(10));
    assert_eq!(w.asked.len(), 2);
    let late = w.asked.remove(0);
    let before = w.engine.observed().cloned();
    let result = Ok(vipd_model::route::ObservedRoutes::default());
    w.event(Event::RoutesRead { asked: late, result });
    assert_eq!(w.engine.observed().cloned(), before, "the late result is ignored");
}

#[test]
fn a_follower_reads_but_repairs_nothing() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.cloud.routes.insert(route("rtb-1"), at("eni-x"));
    w.forget();
    w.run(secs(60));
    assert_eq!(w.told(is_look).len(), 3);
    assert!(w.told(|e| matches!(e, Effect::Propose(_))).is_empty());
}

/// A read of 350 tagged tables has several pages, so it may take longer than the timeout of one attempt.
#[test]
fn a_read_of_many_pages_counts() {
    let mut w = World::steady();
    w.hands.look = false;
    w.cloud.routes.insert(route("rtb-1"), at("eni-x"));
    w.forget();
    for _ in 0..600 {
        w.run(ms(100));
        if w.asked.first().is_some_and(|at| w.now.since(*at) >= ms(3_200)) {
            let (asked, result) = (w.asked.remove(0), Ok(w.cloud.clone()));
            w.event(Event::RoutesRead { asked, result });
        }
    }
    assert!(!w.told(is_swap).is_empty());
}

/// EC2 bills and limits calls per account. One call reads all tables, as long as they fit on one page.
/// The owner reads six times, and each of the two followers three times.
#[test]
fn an_idle_group_reads_twelve_times_a_minute() {
    let minute = secs(60);
    let reads = |mut w: World| {
        w.run(secs(30));
        w.forget();
        w.run(minute);
        w.told(|e| matches!(e, Effect::ReadRoutes)).len()
    };
    let mut follower = World::new();
    follower.claimed_by("b", 1, &[]);
    follower.follow(1, Some(B));
    assert_eq!((reads(World::steady()), reads(follower)), (6, 3));
}

#[test]
fn a_slow_read_is_awaited_until_its_timeout() {
    for (duration, reads) in [(secs(1), 1), (timing::READ_TIMEOUT - secs(1), 1), (timing::READ_TIMEOUT, 2)] {
        let mut w = World::steady();
        w.hands.look = false;
        w.until(|w| !w.asked.is_empty());
        w.jump(duration);
        assert_eq!(w.asked.len(), reads, "after {duration:?}");
    }
}
