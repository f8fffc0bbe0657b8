//! DryRuns, and what happens when a member lacks the permission to change a route.

use super::world::*;
use crate::decide::*;
use crate::ledger::SwitchoverCause;
use vipd_model::route::{CloudError, RouteSwap, RouteSwapAction, SwapOutcome};
use vipd_model::*;

fn dry_runs(w: &World) -> Vec<(Time, RouteSwap)> {
    let of = |(at, e): &(Time, Effect)| match e {
        Effect::DryRun(swap) => Some((*at, swap.clone())),
        _ => None,
    };
    w.past_effects.iter().filter_map(of).collect()
}

fn dry_run_tables(w: &World) -> Vec<String> {
    dry_runs(w).into_iter().map(|(_, swap)| swap.route.id().to_owned()).collect()
}

/// Delivers a report from `who`. If `denied`, it says that EC2 denies that member the table `of`.
fn reports_denial(w: &mut World, who: &str, of: &str, denied: bool) {
    w.peer(who, |p| {
        p.denied_resources.extend(denied.then(|| (table(of), "not allowed to call ec2:ReplaceRoute".into())))
    });
}

/// Denies this owner the table `of`, and runs until a DryRun has shown that.
fn deny_and_wait(w: &mut World, of: &str) {
    w.deny.insert(table(of));
    w.run_by(secs(130), ms(100));
    assert!(
        w.engine.permissions().get(&table(of)).is_some_and(|r| r.denial.is_some()),
        "{:?}",
        w.engine.permissions()
    );
}

#[test]
fn dry_runs_check_one_table_a_minute() {
    let mut w = World::steady();
    w.forget();
    w.run_by(secs(300), ms(100));
    let all = dry_runs(&w);
    assert!((4..=5).contains(&all.len()), "{all:?}");
    assert!(all.array_windows().all(|[first, next]| next.0.since(first.0) >= secs(60)), "{all:?}");
    assert!(all.array_windows().all(|[first, next]| first.1.route.id() != next.1.route.id()), "{all:?}");
    assert!(
        all.iter().all(|(_, s)| s.action == RouteSwapAction::Replace && s.eni == eni("eni-a")),
        "{all:?}"
    );
    assert!(w.engine.permissions().values().all(|r| r.denial.is_none()) && w.engine.permissions().len() == 2);
}

#[test]
fn a_follower_sends_dry_runs_only_with_a_leader() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.end_move(true);
    w.run_by(secs(60), ms(100));
    assert_eq!(w.told(is_rehearsal).len(), 0, "no leader is known");
    w.follow(1, Some(B));
    w.run_by(secs(11), ms(100));
    assert_eq!(w.told(is_rehearsal).len(), 1);
}

#[test]
fn dry_runs_wait_ten_seconds_after_a_move() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.end_move(true);
    w.follow(1, Some(B));
    w.run_by(secs(65), ms(100));
    w.forget();
    // A slow move begins shortly before the next DryRun is due.
    w.claimed_by("c", 2, &[]);
    w.follow(2, Some(C));
    w.run_by(secs(90), ms(100));
    assert_eq!(w.told(is_rehearsal).len(), 0, "the move is under way");
    let over = w.now;
    w.end_move(true);
    w.until(|w| !w.told(is_rehearsal).is_empty());
    assert!(w.told(is_rehearsal)[0].since(over) >= ms(9_900), "{:?}", w.told(is_rehearsal)[0].since(over));
}

#[test]
fn a_member_that_cannot_own_sends_no_dry_run() {
    for mut w in [World::with(|s| s.members[0].witness = true), World::with(|s| s.eni = None)] {
        w.claimed_by("b", 1, &[]);
        w.end_move(true);
        w.follow(1, Some(B));
        w.run_by(secs(120), ms(100));
        assert_eq!(w.told(is_rehearsal).len(), 0);
    }
}

#[test]
fn a_missing_routes_dry_run_uses_create() {
    let mut w = World::with(|s| s.reloadable.create_missing = true);
    w.claimed_by("b", 1, &[]);
    w.end_move(true);
    w.follow(1, Some(B));
    for t in ["rtb-1", "rtb-2"] {
        w.cloud.routes.insert(route(t), ObservedRoute::Missing);
    }
    // Wait for the second DryRun, because the first may precede the read that shows the routes missing.
    w.run_by(secs(75), ms(100));
    assert_eq!(dry_runs(&w).pop().map(|(_, s)| s.action), Some(RouteSwapAction::Create));
}

/// The owner stays until a route needs the permission.
#[test]
fn fault_38_a_denial_moves_only_wrong_routes() {
    let mut w = World::steady();
    deny_and_wait(&mut w, "rtb-2");
    assert!(w.open() && w.transfers().is_empty(), "all clients are served");
    let told =
        |s: &LogNotice| matches!(s, LogNotice::PermissionDenied { resource: t, .. } if *t == table("rtb-2"));
    assert_eq!(w.stories(told), 1, "the denial is logged once");
    reports_denial(&mut w, "b", "rtb-2", true);
    w.cloud.routes.insert(route("rtb-2"), at("eni-foreign"));
    w.proves_permission("c", "rtb-2", |_| {});
    w.run(secs(16));
    assert_eq!((w.transfers().first(), w.cause()), (Some(&C), SwitchoverCause::Unserved));
    let reason = &w.ledger.handover.as_ref().expect("a handover").reason;
    assert!(reason.contains("route-table/rtb-2 (UnauthorizedOperation)"), "{reason}");
}

#[test]
fn a_lifted_denial_rechecks_the_others() {
    let mut w = World::steady();
    deny_and_wait(&mut w, "rtb-1");
    deny_and_wait(&mut w, "rtb-2");
    w.deny.clear();
    let denials = |w: &World| w.engine.permissions().values().filter(|right| right.denial.is_some()).count();
    while denials(&w) == 2 {
        w.run_by(secs(1), ms(100));
    }
    w.until(|w| denials(w) == 0);
}

#[test]
fn fault_38_a_shared_denial_moves_nothing() {
    let mut w = World::steady();
    deny_and_wait(&mut w, "rtb-2");
    reports_denial(&mut w, "b", "rtb-2", true);
    reports_denial(&mut w, "c", "rtb-2", true);
    w.run_by(secs(300), ms(100));
    assert!(w.open() && w.transfers().is_empty());
    w.deny.clear();
    w.run_by(secs(130), ms(100));
    assert!(w.engine.permissions().values().all(|r| r.denial.is_none()), "the policy has been corrected");
}

#[test]
fn fault_38_a_denied_member_is_no_target() {
    let mut w = World::steady();
    reports_denial(&mut w, "b", "rtb-1", true);
    w.ask(1, Some("b"), TransferMode::DryRun);
    let why = "not allowed to call ec2:ReplaceRoute".to_owned();
    assert_eq!(w.answers, [(RequestId(1), Err(RequestRefusal::PermissionDenied(name("b"), why)))]);
    w.ask(2, None, TransferMode::DryRun);
    let would = ControlResponse::TransferPreview { from: Some(name("a")), to: name("c") };
    assert_eq!(w.answers[1], (RequestId(2), Ok(would)), "the next best");
}

#[test]
fn force_overrides_a_denial_of_every_table() {
    let mut w = World::steady();
    w.peer("b", |p| {
        p.denied_resources = ["rtb-1", "rtb-2"].map(|id| (table(id), "not allowed".to_owned())).into()
    });
    let (to, reason) = (Some(name("b")), crate::ledger::SwitchoverReason::by_operator());
    let transfer = RequestedAction::Transfer {
        to,
        reason,
        mode: TransferMode::Execute,
        initiator: MoveInitiator::Operator,
    };
    w.request(1, transfer, PausedMovePolicy::Move);
    w.run(ms(100));
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn fault_38_swaps_update_the_permissions() {
    let mut w = World::failed_over();
    w.hands.swap = false;
    let (swap, permit) = w.air.remove(0);
    let refused = SwapOutcome::Refused(unauthorized(&swap.route.resource()));
    w.finish_one(swap.clone(), permit, refused);
    w.finish(&done());
    assert!(w.engine.permissions().get(&swap.route.resource()).is_some_and(|r| r.denial.is_some()));
    w.until(|w| w.air.iter().any(|(s, _)| s.route == swap.route));
    w.finish(&done());
    assert!(w.engine.permissions().values().all(|r| r.denial.is_none()));
}

#[test]
fn an_ignored_dry_run_is_not_repeated() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.end_move(true);
    w.follow(1, Some(B));
    w.run_by(ms(9_900), ms(100));
    w.now = w.now + ms(200);
    w.tick();
    let swap = w.dry_runs.pop().expect("a DryRun");
    let ignored = CloudError::DryRunIgnored { action: "ReplaceRoute" };
    w.event(Event::DryRunEnded { swap, result: Err(ignored) });
    w.run_by(secs(300), ms(100));
    assert_eq!(w.told(is_rehearsal).len(), 1, "an ignored DryRun is a swap without a permit");
    assert_eq!(w.stories(|s| matches!(s, LogNotice::PermissionDenied { .. })), 1);
}

#[test]
fn followers_check_the_owners_denied_table_first() {
    let mut w =
        World::with(|s| s.reloadable.tables = ["rtb-1", "rtb-2", "rtb-3", "rtb-4"].map(table).to_vec());
    w.claimed_by("b", 1, &[]);
    w.end_move(true);
    w.follow(1, Some(B));
    w.run_by(secs(71), ms(100));
    assert_eq!(dry_run_tables(&w), ["rtb-1", "rtb-2"]);
    reports_denial(&mut w, "b", "rtb-1", true);
    w.run_by(secs(181), ms(100));
    assert_eq!(dry_run_tables(&w)[2..], ["rtb-1", "rtb-3", "rtb-1"], "the other tables are still checked");
}

/// rtb-1 has been deleted, or has no route for the VIP.
#[test]
fn a_missing_route_blocks_no_other_dry_run() {
    for is_denied_to_owner in [false, true] {
        let mut w = World::new();
        w.without_route.insert(table("rtb-1"));
        w.claimed_by("b", 1, &[]);
        w.end_move(true);
        w.follow(1, Some(B));
        reports_denial(&mut w, "b", "rtb-1", is_denied_to_owner);
        w.run_by(secs(135), ms(100));
        assert_eq!(dry_run_tables(&w).len(), 3, "one a minute: {:?}", dry_run_tables(&w));
        assert!(w.engine.permissions().contains_key(&table("rtb-2")), "{:?}", dry_run_tables(&w));
    }
}

#[test]
fn an_untagged_tables_denial_is_forgotten() {
    let mut w = World::steady();
    w.cloud.tables = vec![table("rtb-1"), table("rtb-2"), table("rtb-9")];
    w.deny.insert(table("rtb-9"));
    let is_denied =
        |w: &World| w.engine.permissions().get(&table("rtb-9")).is_some_and(|r| r.denial.is_some());
    for _ in 0..30 {
        w.run_by(secs(10), ms(100));
        if is_denied(&w) {
            break;
        }
    }
    assert!(is_denied(&w), "{:?}", w.engine.permissions());
    w.cloud.tables.pop();
    w.run_by(secs(11), ms(100));
    assert!(!is_denied(&w), "after the next read: {:?}", w.engine.permissions());
}

/// The IAM policy lists tables by ARN, and lacks a new table.
#[test]
fn an_unhealthy_owner_leaves_despite_a_shared_denial() {
    for owner_is_denied in [false, true] {
        let mut w = World::steady();
        if owner_is_denied {
            deny_and_wait(&mut w, "rtb-2");
        }
        for other in ["b", "c"] {
            reports_denial(&mut w, other, "rtb-2", true);
        }
        w.unhealthy();
        w.run(secs(30));
        assert_eq!(w.transfers().first(), Some(&B));
    }
}

#[test]
fn an_unhealthy_owner_skips_a_fully_denied_member() {
    let mut w = World::steady();
    reports_denial(&mut w, "b", "rtb-1", true);
    let why = "not allowed".to_owned();
    w.peer("b", |p| p.denied_resources = [(table("rtb-1"), why.clone()), (table("rtb-2"), why)].into());
    w.unhealthy();
    w.run(secs(30));
    assert_eq!(w.transfers().first(), Some(&C));
}

#[test]
fn a_shared_denial_blocks_no_planned_move() {
    let mut w = World::steady();
    deny_and_wait(&mut w, "rtb-2");
    reports_denial(&mut w, "b", "rtb-2", true);
    w.ask(1, Some("b"), TransferMode::DryRun);
    assert_eq!(
        w.answers,
        [(RequestId(1), Ok(ControlResponse::TransferPreview { from: Some(name("a")), to: name("b") }))]
    );
}

/// This member has taken over from b, but may not change rtb-2, which still leads to b.
#[test]
fn a_stranded_table_goes_to_a_permitted_member() {
    for b_serves in [false, true] {
        let mut w = World::steady();
        w.peer("b", |p| {
            (p.is_reachable, p.eni, p.has_addresses) = (b_serves, Some(eni("eni-b")), true);
            p.denied_resources = [(table("rtb-2"), "not allowed".to_owned())].into();
        });
        w.cloud.routes.insert(route("rtb-2"), at("eni-b"));
        // c may change rtb-2, but not rtb-1.
        deny_and_wait(&mut w, "rtb-2");
        w.proves_permission("c", "rtb-2", |p| {
            p.denied_resources = [(table("rtb-1"), "not allowed".to_owned())].into()
        });
        w.run(secs(20));
        assert_eq!(w.transfers().first().copied(), (!b_serves).then_some(C), "b serves: {b_serves}");
    }
}

/// b's host has restarted, so b lacks the address. Nobody may change rtb-2, which still leads to b. Only a claim by b
/// gets that table served.
#[test]
fn the_vip_follows_a_table_that_nobody_may_change() {
    for is_back in [false, true] {
        let mut w = World::steady();
        deny_and_wait(&mut w, "rtb-2");
        w.cloud.routes.insert(route("rtb-2"), at("eni-b"));
        reports_denial(&mut w, "c", "rtb-2", true);
        w.peer("b", |p| {
            (p.is_reachable, p.eni) = (is_back, Some(eni("eni-b")));
            p.denied_resources = [(table("rtb-2"), "not allowed".to_owned())].into();
        });
        w.run(secs(20));
        assert_eq!(w.transfers().first().copied(), is_back.then_some(B), "b is back: {is_back}");
    }
}

/// IPv6 is off on a and c. rtb-2 leads to c, and only b may change it. That helps only if b accepts the IPv6 VIP.
#[test]
fn a_turn_needs_a_member_that_accepts_the_vip() {
    for b_accepts_it in [false, true] {
        let v6: Vip = "fd00:77::10/128".parse().unwrap();
        let mut w = World::steady_with(|s| s.vips = vec![vip(), v6]);
        let serves_ipv4 = |p: &mut PeerReport, eni_of: &str| {
            (p.health, p.serves_some) = (Health::Unhealthy("IPv6 is switched off on lo".into()), true);
            (p.eni, p.has_addresses, p.refused_vips) = (Some(eni(eni_of)), true, [v6].into());
        };
        w.peer("b", |p| serves_ipv4(p, "eni-b"));
        w.peer("c", |p| serves_ipv4(p, "eni-c"));
        w.event(Event::AddressesBlocked(Some("IPv6 is switched off on lo".into())));
        for vip in [vip(), v6] {
            w.cloud.routes.insert(RouteKey::Overlay { table: table("rtb-2"), vip }, at("eni-c"));
        }
        deny_and_wait(&mut w, "rtb-2");
        w.proves_permission("b", "rtb-2", |p| {
            serves_ipv4(p, "eni-b");
            if b_accepts_it {
                p.refused_vips.clear();
            }
            p.denied_resources = [(table("rtb-1"), "not allowed".to_owned())].into();
        });
        w.run(secs(60));
        assert_eq!(w.transfers().first().copied(), b_accepts_it.then_some(B), "b accepts it: {b_accepts_it}");
    }
}

/// The denial of rtb-2 has ended without the owner's knowledge, and the table's route leads to no serving member.
#[test]
fn fault_38_an_owner_retries_before_handing_over() {
    let mut w = World::steady();
    for other in ["b", "c"] {
        reports_denial(&mut w, other, "rtb-2", true);
    }
    deny_and_wait(&mut w, "rtb-2");
    w.deny.clear();
    w.peer("b", |peer| {
        peer.denied_resources.clear();
        peer.denied_resources.insert(table("rtb-1"), "no".into());
    });
    reports_denial(&mut w, "b", "rtb-2", false);
    w.cloud.routes.insert(route("rtb-2"), at("eni-c"));
    w.forget();
    w.run(secs(15));
    assert!(w.transfers().is_empty() && w.open());
    assert_eq!(w.cloud.routes.get(&route("rtb-2")), Some(&at("eni-a")));
}

/// b's source/dest check is on, so EC2 drops its responses. This member has taken over, but may not change rtb-2.
#[test]
fn a_route_to_an_ineligible_member_is_stranded() {
    let mut w = World::steady();
    let off = "its source/dest check is on".to_owned();
    w.peer("b", |p| (p.eni, p.has_addresses, p.ineligible) = (Some(eni("eni-b")), true, Some(off)));
    w.cloud.routes.insert(route("rtb-2"), at("eni-b"));
    deny_and_wait(&mut w, "rtb-2");
    w.proves_permission("c", "rtb-2", |p| {
        p.denied_resources = [(table("rtb-1"), "not allowed".to_owned())].into()
    });
    w.run(secs(20));
    assert_eq!(w.transfers().first(), Some(&C));
}
