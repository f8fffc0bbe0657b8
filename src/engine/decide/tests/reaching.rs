//! Who can change a route at all, and what EC2's refusals lead to.

use super::world::*;
use crate::decide::*;
use crate::ledger::{LedgerCommand, SwitchoverCause};
use vipd_model::route::{CloudError, SwapOutcome};
use vipd_model::*;

impl World {
    /// As its report says when it has just reached EC2.
    fn reaches(&mut self, who: &str) -> Vec<Effect> {
        let now = self.now;
        self.peer(who, |p| p.ec2_reached_at = Some(now))
    }
}

#[test]
fn fault_26_an_owner_cut_off_from_ec2_stays_while_its_routes_are_right() {
    for error in [unreachable(), timeout(), CloudError::Credentials { message: "none".into() }] {
        let mut w = World::steady();
        w.looks_fail(secs(15), &error);
        assert_eq!(w.engine.why_cut_off_from_ec2(), Some(&error.explain()));
        w.reaches("c");
        w.looks_fail(secs(15), &error);
        assert!(w.open() && w.transfers().is_empty());
    }
}

#[test]
fn fault_26_a_new_owner_cut_off_from_ec2_gives_its_turn_to_one_that_reaches_it() {
    let mut w = World::failed_over();
    w.hands.swap = false;
    w.peer("b", |p| p.ec2_problem = Some("no way".into()));
    for _ in 0..52 {
        w.finish(&SwapOutcome::Refused(unreachable()));
        w.looks_fail(ms(100), &unreachable());
    }
    assert_eq!(
        (w.transfers(), w.cause()),
        (vec![C], SwitchoverCause::Unserved),
        "priority is nothing without a way to EC2"
    );
}

#[test]
fn an_unhealthy_owner_prefers_a_recent_owner_to_a_member_without_ec2() {
    let mut w = World::failed_over();
    w.peer("c", |p| p.ec2_problem = Some("no way".into()));
    w.unhealthy();
    w.run(ms(200));
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn fault_26_one_failed_look_and_an_answer_that_refuses_move_nothing() {
    let mut w = World::steady();
    let throttled = CloudError::Throttled { action: "DescribeRouteTables" };
    w.looks_fail(secs(30), &throttled);
    w.reaches("b");
    assert!(
        w.open() && w.transfers().is_empty() && w.engine.why_cut_off_from_ec2().is_none(),
        "it was EC2 that answered"
    );
    let mut w = World::steady();
    w.hands.look = false;
    w.until(|w| !w.asked.is_empty());
    let asked = w.asked.pop().expect("a look");
    w.event(Event::RoutesRead { asked, result: Err(unreachable()) });
    w.hands.look = true;
    w.forget();
    w.reaches("b");
    w.run(secs(2));
    assert!(w.told(is_look).len() >= 1, "it looks again at once, not in ten seconds");
    w.reaches("b");
    w.run(secs(20));
    assert!(w.open() && w.transfers().is_empty() && w.engine.why_cut_off_from_ec2().is_none());
}

#[test]
fn fault_26_a_member_looks_at_once_when_the_owner_has_lost_ec2() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.run(secs(1));
    w.forget();
    w.peer("b", |p| p.ec2_problem = Some("no way".into()));
    assert_eq!(w.told(is_look).len(), 1);
    w.run(secs(1));
    w.peer("b", |p| p.ec2_problem = Some("no way".into()));
    assert_eq!(w.told(is_look).len(), 1, "once");
    w.peer("c", |p| p.ec2_problem = Some("no way".into()));
    assert_eq!(w.told(is_look).len(), 1, "and for the owner only");
}

#[test]
fn fault_54_no_move_on_purpose_goes_to_a_member_that_is_cut_off_from_ec2() {
    let cut_off = |p: &mut PeerReport| p.ec2_problem = Some("no way".into());
    let mut w = World::steady();
    w.peer("b", cut_off);
    w.unhealthy();
    w.until(|w| !w.transfers().is_empty());
    assert_eq!(w.transfers(), [C], "b has the higher priority");
    // It loses EC2 while the handover is on its way to the log.
    let mut w = World::steady();
    w.ask(1, Some("b"), TransferMode::Execute);
    w.peer("b", cut_off);
    w.apply_all();
    assert!(w.open() && w.transfers().is_empty(), "called off");
}

#[test]
fn who_may_not_own_leaves_to_one_that_is_cut_off_where_there_is_no_other() {
    let mut w = World::with(|s| s.members[0].witness = true);
    w.claimed_by("c", 1, &[]);
    for m in ["b", "c"] {
        w.peer(m, |p| p.ec2_problem = Some("no way".into()));
    }
    w.lead(2);
    assert_eq!((w.claims(), w.transfers()), (0, vec![B]), "else nobody owned");
    // After a restart of the whole group the routes are still c's: it needs no EC2 to own.
    let mut w = World::restarted(|_| {});
    w.claimed_by("c", 1, &[]);
    w.peer("c", |p| p.ec2_problem = Some("no way".into()));
    w.lead(2);
    assert_eq!((w.claims(), w.transfers()), (0, vec![C]));
}

/// b owns, serves and does not reach EC2. c has no HAProxy.
fn only_b_serves(w: &mut World) {
    w.claimed_by("b", 1, &[]);
    w.peer("b", |p| (p.has_addresses, p.ec2_problem) = (true, Some("no way".into())));
    w.peer("c", |p| p.health = Health::Unhealthy("down".into()));
}

#[test]
fn a_leader_that_would_serve_nobody_leaves_the_vip_to_the_only_one_that_serves() {
    let witness: fn(&mut Setup) = |s| s.members[0].witness = true;
    for change in [|_: &mut Setup| {}, witness] {
        let mut w = World::with(change);
        only_b_serves(&mut w);
        w.unhealthy();
        w.lead(2);
        assert_eq!((w.claims(), w.transfers()), (0, vec![B]));
    }
    let mut w = World::new();
    only_b_serves(&mut w);
    w.lead(2);
    assert_eq!(w.claims(), 1, "this member has an HAProxy, and reaches EC2");
}

#[test]
fn a_leader_that_would_serve_nobody_gives_the_owner_five_seconds_to_return() {
    let mut w = World::new();
    only_b_serves(&mut w);
    w.peer("b", |p| (p.has_addresses, p.is_reachable) = (true, false));
    w.unhealthy();
    w.lead(2);
    w.run(ms(4_900));
    assert_eq!((w.claims(), w.transfers()), (0, vec![]));
    w.run(ms(200));
    assert_eq!(w.claims(), 1, "its host may be lost, and this member's check wrong");
}

/// Its peer port is closed, so that it cannot be elected.
#[test]
fn a_leader_that_would_serve_nobody_waits_while_the_owner_reports_that_it_serves() {
    let mut w = World::new();
    only_b_serves(&mut w);
    w.unhealthy();
    w.hands.acknowledge = false;
    w.lead(2);
    assert_eq!(w.transfers(), [B]);
    w.follow(3, Some(C));
    w.lead(4);
    let run = |w: &mut World, for_ms: u64| {
        for _ in 0..for_ms / 10 {
            w.run(ms(10));
            w.acknowledge_by(C);
        }
    };
    run(&mut w, 20_000);
    assert_eq!((w.claims(), w.transfers()), (0, vec![B]));
    w.peer("b", |p| (p.has_addresses, p.is_reachable) = (true, false));
    run(&mut w, 1_000);
    assert_eq!(w.claims(), 1, "its host may be lost");
}

#[test]
fn fault_41_an_owner_whose_routes_are_black_holes_hands_over() {
    let mut w = World::steady();
    w.cloud.routes.insert(route("rtb-2"), ObservedRoute::Blackhole(Some(eni("eni-a"))));
    w.until(|w| !w.transfers().is_empty());
    assert_eq!(w.transfers(), [B]);
    let why = w.engine.ineligible().expect("it may not own").to_string();
    assert!(why.contains("eni-a is gone") && why.contains("rtb-2"), "{why}");
    // The new owner's routes do not show it; it comes back as EC2 tells it again.
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &[]);
    for t in ["rtb-1", "rtb-2"] {
        w.cloud.routes.insert(route(t), at("eni-b"));
    }
    w.run(secs(20));
    assert!(w.engine.ineligible().is_some());
    w.event(Event::Ineligible(None));
    assert_eq!(w.engine.ineligible(), None);
}

#[test]
fn fault_41_a_new_owner_whose_interface_ec2_does_not_know_hands_over() {
    let mut w = World::failed_over();
    w.hands.swap = false;
    let code = "InvalidNetworkInterfaceID.NotFound".to_owned();
    w.finish(&SwapOutcome::Refused(CloudError::NotFound {
        action: "ReplaceRoute",
        code,
        message: "gone".into(),
    }));
    w.until(|w| !w.transfers().is_empty());
    assert_eq!(w.transfers(), [C], "b lost it a moment ago");
}

#[test]
fn fault_41_where_no_other_may_own_it_stays_and_tries() {
    let mut w = World::steady();
    w.peer("b", |p| p.ineligible = Some("drained".into()));
    w.peer("c", |p| p.ineligible = Some("drained".into()));
    w.cloud.routes.insert(route("rtb-2"), ObservedRoute::Blackhole(Some(eni("eni-a"))));
    w.forget();
    w.run(secs(12));
    assert!(w.open() && w.transfers().is_empty());
    assert_eq!(w.told(is_swap).len(), 1);
    assert_eq!(w.engine.ineligible(), None, "it works again");
}

/// How often each table was called, and when first again.
fn refused_for(by: std::time::Duration, error: &CloudError) -> World {
    let mut w = World::failed_over().without_others();
    w.hands.swap = false;
    w.forget();
    let end = w.now + by;
    while w.now < end {
        for (swap, permit) in std::mem::take(&mut w.air) {
            let ok = swap.route == route("rtb-2");
            w.finish_one(swap, permit, if ok { done() } else { SwapOutcome::Refused(error.clone()) });
        }
        w.run(ms(10));
    }
    w
}

#[test]
fn fault_35_a_throttled_table_backs_off_and_the_others_go_on() {
    let w = refused_for(secs(60), &CloudError::Throttled { action: "ReplaceRoute" });
    let of = |t: &str| w.told(|e| matches!(e, Effect::Swap(s, _) if s.route == route(t)));
    assert_eq!(of("rtb-2").len(), 0, "right since the first call");
    assert_eq!(w.cloud.routes.get(&route("rtb-2")), Some(&at("eni-a")));
    let again = of("rtb-1");
    assert!((4..=9).contains(&again.len()), "{again:?}");
    let error = w.engine.route_error(&route("rtb-1")).expect("it is shown").to_string();
    assert!(error.contains("RequestLimitExceeded"), "{error}");
}

#[test]
fn fault_35_what_was_throttled_together_does_not_come_back_together() {
    let mut pace = super::super::swaps::rewrites::RewriteBackoff::default();
    let routes: Vec<_> = (0..50).map(|n| route(&format!("rtb-{n:03}"))).collect();
    let swap = |r: &RouteKey| route::RouteSwap {
        route: r.clone(),
        eni: eni("eni-a"),
        action: route::RouteSwapAction::Replace,
    };
    let start = Time::from_millis(1000);
    for r in &routes {
        (0..5).for_each(|_| pace.on_sent(&swap(r), start));
        pace.on_throttled(r);
    }
    let free = |at: Time| routes.iter().filter(|r| pace.allows(&swap(r), at)).count();
    assert_eq!(free(start + ms(9_999)), 0, "the back-off itself");
    let (early, late) = (free(start + ms(11_000)), free(start + ms(14_000)));
    assert!(early < 25 && late > early && late < 50, "{early}, {late}");
    assert_eq!(free(start + secs(15)), 50);
}

#[test]
fn fault_22_a_wrong_clock_is_shown_and_makes_no_storm() {
    let clock = CloudError::Clock { action: "ReplaceRoute", code: "RequestExpired".into() };
    let w = refused_for(secs(60), &clock);
    assert!((4..=10).contains(&w.told(is_swap).len()), "{}", w.told(is_swap).len());
    let error = w.engine.route_error(&route("rtb-1")).expect("it is shown").to_string();
    assert!(error.contains("clock is wrong (RequestExpired)") && error.contains("chrony"), "{error}");
    // Its reads are refused as well.
    let mut w = World::steady();
    w.looks_fail(secs(60), &clock);
    assert!(w.told(is_look).len() < 90);
}

#[test]
fn fault_43_who_keeps_changing_a_route_is_shown() {
    let mut w = World::steady();
    let contended = |s: &LogNotice| matches!(s, LogNotice::RouteContended { .. });
    let mut told = Vec::new();
    for n in 0..40 {
        w.cloud.routes.insert(route("rtb-1"), at("eni-x"));
        w.run(secs(3));
        if w.stories(contended) > told.len() {
            told.push(n);
        }
    }
    assert_eq!(told.len(), 1, "told once: {told:?}");
    assert_eq!(w.engine.contended().keys().collect::<Vec<_>>(), [&route("rtb-1")]);
    w.run(secs(80));
    assert!(w.engine.contended().is_empty(), "left alone for a minute");
}

fn has_every_backend(peer: &mut PeerReport) {
    (peer.applied, peer.proxies_down) = (u64::MAX, Some(0));
    peer.declared = super::declared::list([(ServicePart::Backend("app".into()), ServicePartState::Served)]);
}

fn one_backend_down() -> HealthSummary {
    let backends = BackendStates { down: ["app".into()].into(), ..BackendStates::default() };
    let down = DownProxiesSummary { count: 1, why: "down".into(), backends, ..DownProxiesSummary::default() };
    HealthSummary { proxies_down: Some(down), ..Health::Healthy.into() }
}

/// The owner still serves some clients, which `policy.min_hold_s` protects.
fn loses_a_backend(w: &mut World) {
    w.event(Event::Health(one_backend_down()));
    w.run(SERVER_SPREAD);
}

/// A health move waits for a member that lost ownership within `min_hold`, and no other.
#[test]
fn fault_28_a_sick_owner_waits_for_the_one_it_has_it_from_alone_and_says_so() {
    for c_is_there in [false, true] {
        let mut w = World::failed_over();
        w.peer("b", has_every_backend);
        w.peer("c", |p| {
            has_every_backend(p);
            p.is_reachable = c_is_there;
        });
        w.run(secs(1));
        assert_eq!(w.engine.delayed_move(w.now), None, "nothing is wished");
        loses_a_backend(&mut w);
        w.run(ms(50));
        if c_is_there {
            assert_eq!((w.transfers(), w.engine.delayed_move(w.now)), (vec![C], None), "at once");
            continue;
        }
        let waits = w.engine.delayed_move(w.now).expect("it is shown");
        assert_eq!((&waits.to, waits.reason.as_str()), (&name("b"), "HAProxy on a is unhealthy: down"));
        let held = w.settings.reloadable.min_hold;
        assert!(waits.remaining < held - secs(4) && waits.remaining > held - secs(5), "{waits:?}");
        w.apply(Term(2), &LedgerCommand::Pause { at: WallMs(1) });
        assert_eq!(w.engine.delayed_move(w.now), None, "a pause holds it, and says so itself");
        w.apply(Term(2), &LedgerCommand::Resume);
        w.run(waits.remaining - ms(50));
        assert!(w.open() && w.transfers().is_empty());
        w.run(ms(100));
        assert_eq!((w.transfers(), w.engine.delayed_move(w.now)), (vec![B], None));
    }
}

/// Round a ring of three it waits as it does back and forth; and an owner that is elected anew has not held longer for
/// it.
#[test]
fn fault_28_whoever_lost_it_within_min_hold_waits_however_it_went_round() {
    let mut w = World::failed_over();
    w.peer("b", has_every_backend);
    w.peer("c", has_every_backend);
    w.run(secs(1));
    // b had it, then a; a is sick and gives it to c, c to a again.
    loses_a_backend(&mut w);
    w.run(ms(50));
    assert_eq!(w.transfers(), [C], "b lost it a second ago");
    w.follow(3, Some(C));
    w.claimed_by("c", 3, &[]);
    w.event(Event::Health(Health::Healthy.into()));
    w.run(secs(1));
    w.lead(4);
    w.acknowledge();
    w.apply_all();
    w.put_addresses();
    w.run(secs(1));
    loses_a_backend(&mut w);
    w.run(ms(50));
    assert_eq!(w.transfers(), [C], "both others lost it within the last seconds");
    let waits = w.engine.delayed_move(w.now).expect("it is shown");
    assert_eq!(waits.to, name("b"), "who lost it first");
    // Elected anew it has lost nothing, and neither have they.
    w.lead(5);
    w.acknowledge();
    w.apply_all();
    w.run(ms(500));
    let waits = w.engine.delayed_move(w.now).expect("as before");
    assert_eq!(waits.to, name("b"));
    w.run(waits.remaining - ms(50));
    assert_eq!(w.transfers(), [C]);
    w.run(ms(150));
    assert_eq!(w.transfers()[..2], [C, B], "now it may");
}

/// It serves nobody: any member does better, whenever that one lost the VIP.
#[test]
fn fault_28_an_owner_that_may_not_own_waits_for_nobody() {
    for c in [false, true] {
        let mut w = World::failed_over();
        w.peer("b", |p| p.applied = u64::MAX);
        w.peer("c", |p| (p.applied, p.is_reachable) = (u64::MAX, c));
        w.run(secs(1));
        w.event(Event::Ineligible(Some("its ENI is gone".into())));
        assert!(w.engine.delayed_move(w.now).is_none());
        w.run(ms(50));
        assert_eq!(w.transfers(), if c { [C] } else { [B] });
    }
}

/// What it learns late is not what happened late.
#[test]
fn fault_28_moves_of_earlier_terms_hold_nothing_back() {
    for caught_up in [false, true] {
        let mut w = World::new();
        w.claimed_by("b", 1, &[]);
        w.follow(if caught_up { 9 } else { 2 }, Some(C));
        w.claimed_by("c", 2, &[]);
        w.lead(10);
        w.acknowledge();
        w.apply_all();
        w.put_addresses();
        w.peer("b", has_every_backend);
        w.peer("c", |p| (p.applied, p.is_reachable) = (u64::MAX, false));
        w.run(secs(1));
        loses_a_backend(&mut w);
        w.run(ms(50));
        assert_eq!(w.transfers().first(), caught_up.then_some(&B), "b lost it in term 2");
    }
}

/// As a follower's link does, every second, with HAProxy behind it.
#[test]
fn fault_28_five_minutes_of_flapping_move_the_vip_once_a_min_hold_at_most() {
    let mut w = World::steady();
    w.forget();
    for n in 0..300 {
        let up = n % 2 == 0;
        w.peer("b", |p| p.is_reachable = up);
        w.peer("c", |p| p.is_reachable = !up);
        w.run(secs(1));
    }
    assert!(w.open() && w.transfers().is_empty(), "others that come and go move nothing");
    // One of its backends flaps too, just after it took over from b: b does not get it back within min_hold_s.
    // Where it leaves in the end, b hands back as soon as it may, the worst that b can do.
    let mut w = World::failed_over();
    w.peer("c", |p| p.is_reachable = false);
    // It keeps up with the log: one that lags is not handed to either.
    w.peer("b", has_every_backend);
    let (end, mut since, mut moves) = (w.now + secs(300), w.now, 0);
    for n in 0.. {
        w.event(Event::Health(if n % 2 == 0 { one_backend_down() } else { Health::Healthy.into() }));
        w.forget();
        w.run(SERVER_SPREAD + secs(1));
        if let Some(at) = w.told(|e| matches!(e, Effect::Transfer(_))).first() {
            let held = at.since(since);
            assert!(held >= w.settings.reloadable.min_hold, "move {moves}: {held:?}");
            moves += 1;
            // A sick one it would not choose.
            w.event(Event::Health(Health::Healthy.into()));
            w.there_and_back("b");
            since = w.now;
        }
        if w.now >= end {
            break;
        }
    }
    let most = secs(300).as_secs() / w.settings.reloadable.min_hold.as_secs();
    assert!(
        (most / 2..=most).contains(&moves),
        "{moves} moves, at most {most}; an unhealthy owner leaves as soon as it may"
    );
}

#[test]
fn a_witness_reads_no_routes() {
    let mut w = World::with(|s| s.members[0].witness = true);
    w.claimed_by("b", 1, &[]);
    w.follow(1, Some(B));
    w.forget();
    w.run(secs(60));
    assert!(w.told(is_look).is_empty(), "it may have no AWS role");
}
