//! DryRuns, and what follows where EC2 does not let a member change routes.

use super::world::*;
use crate::decide::*;
use crate::ledger::Cause;
use vipd_model::route::{CloudError, Outcome, Swap, Verb};
use vipd_model::*;

fn rehearsed(w: &World) -> Vec<(Time, Swap)> {
    let of = |(at, e): &(Time, Effect)| match e {
        Effect::DryRun(swap) => Some((*at, swap.clone())),
        _ => None,
    };
    w.past.iter().filter_map(of).collect()
}

fn tables(w: &World) -> Vec<String> {
    rehearsed(w).into_iter().map(|(_, swap)| swap.route.id().to_owned()).collect()
}

/// `who` reports whether EC2 denies it that table.
fn told_of(w: &mut World, who: &str, of: &str, denied: bool) {
    w.peer(who, |p| {
        p.denied.extend(denied.then(|| (table(of), "not allowed to call ec2:ReplaceRoute".into())))
    });
}

/// Denies this owner one table, and waits until it knows.
fn denied(w: &mut World, of: &str) {
    w.deny.insert(table(of));
    w.run_by(secs(130), ms(100));
    assert!(
        w.engine.permissions().get(&table(of)).is_some_and(|r| r.denied.is_some()),
        "{:?}",
        w.engine.permissions()
    );
}

#[test]
fn one_table_a_minute_in_turn() {
    let mut w = World::steady();
    w.forget();
    w.run_by(secs(300), ms(100));
    let all = rehearsed(&w);
    assert!((4..=5).contains(&all.len()), "{all:?}");
    assert!(all.windows(2).all(|two| two[1].0.since(two[0].0) >= secs(60)), "{all:?}");
    assert!(all.windows(2).all(|two| two[0].1.route.id() != two[1].1.route.id()), "{all:?}");
    assert!(all.iter().all(|(_, s)| s.verb == Verb::Replace && s.eni == eni("eni-a")), "{all:?}");
    assert!(w.engine.permissions().values().all(|r| r.denied.is_none()) && w.engine.permissions().len() == 2);
}

#[test]
fn a_follower_asks_as_well_and_not_while_there_is_no_leader() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.moved(true);
    w.run_by(secs(60), ms(100));
    assert_eq!(w.told(is_rehearsal).len(), 0, "no leader is known");
    w.follow(1, Some(B));
    w.run_by(secs(11), ms(100));
    assert_eq!(w.told(is_rehearsal).len(), 1);
}

#[test]
fn nothing_is_asked_within_ten_seconds_of_a_move() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.moved(true);
    w.follow(1, Some(B));
    w.run_by(secs(65), ms(100));
    w.forget();
    // Due at any moment, and a move begins; it takes its time.
    w.claimed_by("c", 2, &[]);
    w.follow(2, Some(C));
    w.run_by(secs(90), ms(100));
    assert_eq!(w.told(is_rehearsal).len(), 0, "the move is under way");
    let over = w.now;
    w.moved(true);
    w.until(|w| !w.told(is_rehearsal).is_empty());
    assert!(w.told(is_rehearsal)[0].since(over) >= ms(9_900), "{:?}", w.told(is_rehearsal)[0].since(over));
}

#[test]
fn one_that_cannot_own_asks_nothing() {
    for mut w in [World::with(|s| s.members[0].witness = true), World::with(|s| s.eni = None)] {
        w.claimed_by("b", 1, &[]);
        w.moved(true);
        w.follow(1, Some(B));
        w.run_by(secs(120), ms(100));
        assert_eq!(w.told(is_rehearsal).len(), 0);
    }
}

#[test]
fn a_missing_route_is_rehearsed_as_it_would_be_made() {
    let mut w = World::with(|s| s.tunable.create_missing = true);
    w.claimed_by("b", 1, &[]);
    w.moved(true);
    w.follow(1, Some(B));
    for t in ["rtb-1", "rtb-2"] {
        w.cloud.routes.insert(route(t), Observed::Missing);
    }
    // The first look that shows it comes with the first DryRun.
    w.run_by(secs(75), ms(100));
    assert_eq!(rehearsed(&w).pop().map(|(_, s)| s.verb), Some(Verb::Create));
}

#[test]
fn fault_38_a_denied_owner_stays_until_a_route_needs_the_permission() {
    let mut w = World::steady();
    denied(&mut w, "rtb-2");
    assert!(w.open() && w.transfers().is_empty(), "all clients are served");
    let told = |s: &Notice| matches!(s, Notice::Denied { resource: t, .. } if *t == table("rtb-2"));
    assert_eq!(w.stories(told), 1, "told once");
    told_of(&mut w, "b", "rtb-2", true);
    w.cloud.routes.insert(route("rtb-2"), at("eni-foreign"));
    w.proves("c", "rtb-2", |_| {});
    w.run(secs(16));
    assert_eq!((w.transfers().first(), w.cause()), (Some(&C), Cause::Unserved));
    let reason = &w.ledger.handover.as_ref().expect("a handover").reason;
    assert!(reason.contains("route-table/rtb-2 (UnauthorizedOperation)"), "{reason}");
}

#[test]
fn the_end_of_one_denial_has_the_others_checked_within_seconds() {
    let mut w = World::steady();
    denied(&mut w, "rtb-1");
    denied(&mut w, "rtb-2");
    w.deny.clear();
    let denials = |w: &World| w.engine.permissions().values().filter(|right| right.denied.is_some()).count();
    while denials(&w) == 2 {
        w.run_by(secs(1), ms(100));
    }
    w.until(|w| denials(w) == 0);
}

#[test]
fn fault_38_where_it_is_denied_to_all_the_owner_stays() {
    let mut w = World::steady();
    denied(&mut w, "rtb-2");
    told_of(&mut w, "b", "rtb-2", true);
    told_of(&mut w, "c", "rtb-2", true);
    w.run_by(secs(300), ms(100));
    assert!(w.open() && w.transfers().is_empty());
    w.deny.clear();
    w.run_by(secs(130), ms(100));
    assert!(w.engine.permissions().values().all(|r| r.denied.is_none()), "the policy was mended");
}

#[test]
fn fault_38_a_denied_member_is_no_target_and_the_refusal_says_what_to_add() {
    let mut w = World::steady();
    told_of(&mut w, "b", "rtb-1", true);
    w.ask(1, Some("b"), TransferMode::DryRun);
    let why = "not allowed to call ec2:ReplaceRoute".to_owned();
    assert_eq!(w.answers, [(RequestId(1), Err(Refusal::Denied(name("b"), why)))]);
    w.ask(2, None, TransferMode::DryRun);
    let would = Answer::Would { from: Some(name("a")), to: name("c") };
    assert_eq!(w.answers[1], (RequestId(2), Ok(would)), "the next best");
}

#[test]
fn force_overrides_a_denial_of_every_table() {
    let mut w = World::steady();
    w.peer("b", |p| p.denied = ["rtb-1", "rtb-2"].map(|id| (table(id), "not allowed".to_owned())).into());
    let (to, reason) = (Some(name("b")), crate::ledger::Reason::asked());
    let transfer = Requested::Transfer { to, reason, mode: TransferMode::Do, by: RequestedBy::Operator };
    w.request(1, transfer, WhilePaused::Move);
    w.run(ms(100));
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn fault_38_a_swap_says_what_a_dry_run_says() {
    let mut w = World::failed_over();
    w.hands.swap = false;
    let (swap, permit) = w.air.remove(0);
    let refused = Outcome::Refused(unauthorized(&swap.route.resource()));
    w.finish_one(swap.clone(), permit, refused);
    w.finish(&done());
    assert!(w.engine.permissions().get(&swap.route.resource()).is_some_and(|r| r.denied.is_some()));
    w.until(|w| w.air.iter().any(|(s, _)| s.route == swap.route));
    w.finish(&done());
    assert!(w.engine.permissions().values().all(|r| r.denied.is_none()));
}

#[test]
fn an_endpoint_that_ignores_dry_run_is_asked_once() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.moved(true);
    w.follow(1, Some(B));
    w.run_by(ms(9_900), ms(100));
    w.now = w.now + ms(200);
    w.tick();
    let swap = w.dry.pop().expect("a DryRun");
    let ignored = CloudError::DryRunIgnored { action: "ReplaceRoute" };
    w.event(Event::DryRunEnded { swap, result: Err(ignored) });
    w.run_by(secs(300), ms(100));
    assert_eq!(w.told(is_rehearsal).len(), 1, "it was a swap without a permit");
    assert_eq!(w.stories(|s| matches!(s, Notice::Denied { .. })), 1);
}

#[test]
fn what_is_denied_to_the_owner_is_asked_first_by_the_others() {
    let mut w = World::with(|s| s.tunable.tables = ["rtb-1", "rtb-2", "rtb-3", "rtb-4"].map(table).to_vec());
    w.claimed_by("b", 1, &[]);
    w.moved(true);
    w.follow(1, Some(B));
    w.run_by(secs(71), ms(100));
    assert_eq!(tables(&w), ["rtb-1", "rtb-2"]);
    told_of(&mut w, "b", "rtb-1", true);
    w.run_by(secs(181), ms(100));
    assert_eq!(tables(&w)[2..], ["rtb-1", "rtb-3", "rtb-1"], "and the others are not forgotten");
}

/// The table was deleted, or has no route for the VIP.
#[test]
fn a_table_with_nothing_to_change_does_not_keep_the_others_from_being_checked() {
    for is_denied_to_owner in [false, true] {
        let mut w = World::new();
        w.without_route.insert(table("rtb-1"));
        w.claimed_by("b", 1, &[]);
        w.moved(true);
        w.follow(1, Some(B));
        told_of(&mut w, "b", "rtb-1", is_denied_to_owner);
        w.run_by(secs(135), ms(100));
        assert_eq!(tables(&w).len(), 3, "one a minute: {:?}", tables(&w));
        assert!(w.engine.permissions().contains_key(&table("rtb-2")), "{:?}", tables(&w));
    }
}

#[test]
fn of_a_table_that_has_lost_its_tag_no_denial_is_kept() {
    let mut w = World::steady();
    w.cloud.tables = vec![table("rtb-1"), table("rtb-2"), table("rtb-9")];
    w.deny.insert(table("rtb-9"));
    let is_denied =
        |w: &World| w.engine.permissions().get(&table("rtb-9")).is_some_and(|r| r.denied.is_some());
    for _ in 0..30 {
        w.run_by(secs(10), ms(100));
        if is_denied(&w) {
            break;
        }
    }
    assert!(is_denied(&w), "{:?}", w.engine.permissions());
    w.cloud.tables.pop();
    w.run_by(secs(11), ms(100));
    assert!(!is_denied(&w), "one look later: {:?}", w.engine.permissions());
}

/// The policy lists tables by their ARN, and a new table is not among them.
#[test]
fn a_sick_owner_leaves_although_one_table_is_denied_to_all() {
    for owner_is_denied in [false, true] {
        let mut w = World::steady();
        if owner_is_denied {
            denied(&mut w, "rtb-2");
        }
        for other in ["b", "c"] {
            told_of(&mut w, other, "rtb-2", true);
        }
        w.unhealthy();
        w.run(secs(30));
        assert_eq!(w.transfers().first(), Some(&B));
    }
}

#[test]
fn a_member_that_may_change_no_table_is_no_target_for_a_sick_owner() {
    let mut w = World::steady();
    told_of(&mut w, "b", "rtb-1", true);
    let why = "not allowed".to_owned();
    w.peer("b", |p| p.denied = [(table("rtb-1"), why.clone()), (table("rtb-2"), why)].into());
    w.unhealthy();
    w.run(secs(30));
    assert_eq!(w.transfers().first(), Some(&C));
}

#[test]
fn what_is_denied_to_all_alike_forbids_no_planned_move() {
    let mut w = World::steady();
    denied(&mut w, "rtb-2");
    told_of(&mut w, "b", "rtb-2", true);
    w.ask(1, Some("b"), TransferMode::DryRun);
    assert_eq!(w.answers, [(RequestId(1), Ok(Answer::Would { from: Some(name("a")), to: name("b") }))]);
}

/// b's host died. This member took over and may not change rtb-2, which still leads to b.
#[test]
fn a_table_that_leads_to_nobody_who_serves_goes_to_a_member_that_may_change_it() {
    for b_serves in [false, true] {
        let mut w = World::steady();
        w.peer("b", |p| {
            (p.reachable, p.eni, p.has_addresses) = (b_serves, Some(eni("eni-b")), true);
            p.denied = [(table("rtb-2"), "not allowed".to_owned())].into();
        });
        w.cloud.routes.insert(route("rtb-2"), at("eni-b"));
        // c may change rtb-2, and not rtb-1.
        denied(&mut w, "rtb-2");
        w.proves("c", "rtb-2", |p| p.denied = [(table("rtb-1"), "not allowed".to_owned())].into());
        w.run(secs(20));
        assert_eq!(w.transfers().first().copied(), (!b_serves).then_some(C), "b serves: {b_serves}");
    }
}

/// The host of b was restarted. EC2 lets nobody change rtb-2, which still leads to b, and b lacks the address.
#[test]
fn a_denied_table_that_leads_to_a_restarted_host_is_served_by_its_claim() {
    for is_back in [false, true] {
        let mut w = World::steady();
        denied(&mut w, "rtb-2");
        w.cloud.routes.insert(route("rtb-2"), at("eni-b"));
        told_of(&mut w, "c", "rtb-2", true);
        w.peer("b", |p| {
            (p.reachable, p.eni) = (is_back, Some(eni("eni-b")));
            p.denied = [(table("rtb-2"), "not allowed".to_owned())].into();
        });
        w.run(secs(20));
        assert_eq!(w.transfers().first().copied(), is_back.then_some(B), "b is back: {is_back}");
    }
}

/// IPv6 is off on both hosts, and EC2 denies each owner the table that leads to the other.
#[test]
fn a_table_whose_host_refuses_one_vip_goes_only_to_a_member_that_accepts_it() {
    for b_accepts_it in [false, true] {
        let v6: Vip = "fd00:77::10/128".parse().unwrap();
        let mut w = World::steady_with(|s| s.vips = vec![vip(), v6]);
        let serves_ipv4 = |p: &mut Peer, eni_of: &str| {
            (p.health, p.serves_some) = (Health::Unhealthy("IPv6 is switched off on lo".into()), true);
            (p.eni, p.has_addresses, p.refused) = (Some(eni(eni_of)), true, [v6].into());
        };
        w.peer("b", |p| serves_ipv4(p, "eni-b"));
        w.peer("c", |p| serves_ipv4(p, "eni-c"));
        w.event(Event::AddressesBlocked(Some("IPv6 is switched off on lo".into())));
        for vip in [vip(), v6] {
            w.cloud.routes.insert(RouteKey::Overlay { table: table("rtb-2"), vip }, at("eni-c"));
        }
        denied(&mut w, "rtb-2");
        w.proves("b", "rtb-2", |p| {
            serves_ipv4(p, "eni-b");
            if b_accepts_it {
                p.refused.clear();
            }
            p.denied = [(table("rtb-1"), "not allowed".to_owned())].into();
        });
        w.run(secs(60));
        assert_eq!(w.transfers().first().copied(), b_accepts_it.then_some(B), "b accepts it: {b_accepts_it}");
    }
}

/// The same, while a route of that table leads to a member that does not serve.
#[test]
fn fault_38_an_owner_tries_a_stranded_table_before_it_leaves_for_it() {
    let mut w = World::steady();
    for other in ["b", "c"] {
        told_of(&mut w, other, "rtb-2", true);
    }
    denied(&mut w, "rtb-2");
    w.deny.clear();
    w.peer("b", |peer| {
        peer.denied.clear();
        peer.denied.insert(table("rtb-1"), "no".into());
    });
    told_of(&mut w, "b", "rtb-2", false);
    w.cloud.routes.insert(route("rtb-2"), at("eni-c"));
    w.forget();
    w.run(secs(15));
    assert!(w.transfers().is_empty() && w.open());
    assert_eq!(w.cloud.routes.get(&route("rtb-2")), Some(&at("eni-a")));
}

/// b's source/dest check is on, so EC2 drops its answers. This member took over and may not change rtb-2.
#[test]
fn a_table_that_leads_to_a_member_that_is_not_eligible_is_stranded() {
    let mut w = World::steady();
    let off = "its source/dest check is on".to_owned();
    w.peer("b", |p| (p.eni, p.has_addresses, p.ineligible) = (Some(eni("eni-b")), true, Some(off)));
    w.cloud.routes.insert(route("rtb-2"), at("eni-b"));
    denied(&mut w, "rtb-2");
    w.proves("c", "rtb-2", |p| p.denied = [(table("rtb-1"), "not allowed".to_owned())].into());
    w.run(secs(20));
    assert_eq!(w.transfers().first(), Some(&C));
}
