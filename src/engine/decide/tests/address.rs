//! The address: taken under a permit, let go without one.

use std::time::Duration;

use std::sync::Arc;

use super::world::*;
use crate::decide::*;
use crate::ledger::{Command, Kind};
use vipd_model::*;

fn is_add(effect: &Effect) -> bool {
    matches!(effect, Effect::AddAddress(..))
}

fn is_remove(effect: &Effect) -> bool {
    matches!(effect, Effect::RemoveAddress(_))
}

/// The owner, its address there; nothing works by itself any more.
fn owner(change: impl FnOnce(&mut Setup)) -> World {
    let mut w = World::steady_with(change);
    assert_eq!(w.present, [vip()].into());
    w.hands.acknowledge = false;
    w.forget();
    w
}

/// b takes over from this member, as planned; no route has moved yet.
fn switched_over() -> World {
    let mut w = owner(|_| {});
    w.hand_over("a", "b", 2);
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &[]);
    assert_eq!(w.claim().kind, Kind::Switchover);
    w
}

#[test]
fn it_is_added_under_a_permit_and_at_once() {
    let mut w = World::new();
    w.lead(1);
    w.apply_all();
    assert!(w.told(is_add).is_empty());
    let effects = w.acknowledge();
    assert!(effects.iter().any(is_add));
    w.run(ms(10));
    w.forget();
    w.run(secs(5));
    assert!(w.told(is_add).is_empty(), "once is enough");
}

fn lost(w: &World) -> usize {
    w.stories(|s| matches!(s, Notice::AddressLost { .. }))
}

#[test]
fn fault_71_deleted_by_an_operator_it_is_back_at_once_and_told() {
    let mut w = World::steady();
    assert_eq!(lost(&w), 0, "its own coming is no loss");
    for times in 1..=2 {
        let effects = w.addresses(&[]);
        assert!(effects.iter().any(is_add));
        assert_eq!(lost(&w), times);
        w.run(ms(10));
        assert_eq!(w.present.len(), 1);
    }
}

#[test]
fn what_it_lets_go_itself_was_not_taken_away() {
    let mut w = switched_over();
    w.moved(true);
    w.run(secs(2));
    assert!(w.present.is_empty());
    assert_eq!(lost(&w), 0);

    let mut w = owner(|s| s.tunable.on_quorum_loss = OnQuorumLoss::Release);
    w.run(secs(5));
    assert!(w.present.is_empty());
    assert_eq!(lost(&w), 0);
}

#[test]
fn fault_75_without_its_interface_a_member_is_no_target_and_an_owner_hands_over() {
    let gone = || Event::InterfaceGone(Some("its interface vip0 is gone".into()));
    let mut w = World::new();
    w.event(gone());
    assert_eq!(
        w.engine.ineligible_apart_from_drain(),
        Some(Ineligible::Host("its interface vip0 is gone".into()))
    );
    w.lead(1);
    assert_eq!((w.claims(), w.transfers()), (0, vec![B]));

    let mut w = World::steady();
    w.hands.address = false;
    w.forget();
    w.event(gone());
    w.addresses(&[]);
    w.run(ms(200));
    assert_eq!(w.transfers().first(), Some(&B));
    assert!(w.told(is_add).is_empty(), "there is nothing to add it to");

    let mut w = World::steady();
    w.peer("b", |p| p.reachable = false);
    w.peer("c", |p| p.reachable = false);
    w.event(gone());
    w.addresses(&[]);
    w.run(secs(2));
    assert!(w.open() && w.transfers().is_empty(), "nobody else may own: it stays");
    w.event(Event::InterfaceGone(None));
    w.run(ms(20));
    assert_eq!(w.present.len(), 1, "the interface is back, and so is the address");
}

#[test]
fn one_that_cannot_be_added_is_tried_again_but_not_in_a_storm() {
    let mut w = World::steady();
    w.hands.address = false;
    w.forget();
    w.addresses(&[]);
    for _ in 0..100 {
        w.event(Event::AddressTried { vip: vip(), error: None });
    }
    assert_eq!(w.told(is_add).len(), 1, "a retry is the next tick's decision");
    for _ in 0..100 {
        w.run(ms(10));
        w.event(Event::AddressTried { vip: vip(), error: None });
    }
    assert!((5..=12).contains(&w.told(is_add).len()));
}

#[test]
fn an_attempt_that_is_not_answered_is_made_again_after_a_second() {
    let mut w = World::steady();
    w.hands.address = false;
    w.forget();
    w.addresses(&[]);
    w.run(ms(990));
    assert_eq!(w.told(is_add).len(), 1);
    w.run(ms(20));
    assert_eq!(w.told(is_add).len(), 2);
}

#[test]
fn fault_70_found_at_start_it_stays_until_another_owner_is_known() {
    let mut w = World::restarted(|_| {});
    w.put_addresses();
    // By then reads show the swaps of the process before this one.
    w.run(secs(15));
    assert!(w.told(is_remove).is_empty());
    w.claimed_by("b", 1, &[]);
    w.run(secs(3));
    assert_eq!(w.told(is_remove).len(), 1, "every route points to b");
}

#[test]
fn after_a_failover_the_old_owner_lets_go_once_no_route_leads_to_it() {
    let mut w = owner(|_| {});
    w.pass(secs(60));
    w.follow(3, Some(B));
    assert!(w.told(is_remove).is_empty(), "fault 2: a leader is no owner yet");
    w.claimed_by("b", 3, &[]);
    w.run(secs(30));
    assert!(w.told(is_remove).is_empty(), "clients still come here");
    w.routes_lead_to("eni-b");
    w.run(secs(12));
    assert_eq!(w.told(is_remove).len(), 1);
    assert!(w.present.is_empty());
    w.forget();
    w.run(secs(5));
    assert!(w.told(is_remove).is_empty());
}

#[test]
fn in_a_switchover_the_old_owner_keeps_it_until_the_route_was_read_back() {
    let mut w = switched_over();
    w.run(secs(9));
    assert!(w.told(is_remove).is_empty());
    w.moved(true);
    w.run(ms(990));
    assert!(w.told(is_remove).is_empty(), "what came before the route changed is answered");
    w.run(ms(20));
    assert_eq!(w.told(is_remove).len(), 1);
}

/// A table may be throttled for longer than a move takes: its clients are served here until then.
#[test]
fn in_a_switchover_that_ended_out_of_sync_the_old_owner_keeps_it_until_all_was_read_back() {
    let mut w = switched_over();
    w.run(secs(5));
    w.moved(false);
    w.run_by(secs(3600), secs(1));
    assert!(w.told(is_remove).is_empty());
    w.moved(true);
    w.run(ms(1_010));
    assert_eq!(w.told(is_remove).len(), 1);
}

#[test]
fn a_leader_that_is_about_to_claim_keeps_what_it_has() {
    let mut w = switched_over();
    w.moved(true);
    w.hands.apply = false;
    w.lead(4);
    w.run(secs(5));
    assert!(w.told(is_remove).is_empty() && !w.open(), "its claim is not applied yet");
}

/// It is made owner again just as it lets go.
#[test]
fn what_is_about_to_go_is_not_there_for_the_next_claim() {
    let mut w = switched_over();
    w.moved(true);
    w.hands.address = false;
    w.run(ms(1_100));
    assert_eq!((w.told(is_remove).len(), w.trying.len()), (1, 1), "begun, and not done");
    w.forget();
    w.lead(4);
    w.acknowledge();
    w.apply_all();
    w.run(ms(10));
    assert!(w.told(is_swap).is_empty(), "clients would be led to an address that goes");
    w.try_addresses();
    assert_eq!(w.told(is_add).len(), 1);
    w.try_addresses();
    assert!(!w.present.is_empty());
    w.run(ms(1));
    assert!(!w.told(is_swap).is_empty());
}

/// An owner that is removed hands over first.
#[test]
fn one_that_is_removed_answers_as_long_and_no_longer() {
    for moved in [true, false] {
        let mut w = switched_over();
        if moved {
            w.moved(true);
        }
        w.routes_lead_to("eni-b");
        w.raft(|v| v.removed = Some(99));
        w.run(ms(990));
        assert!(w.told(is_remove).is_empty());
        // It may never learn of the end of a move. Then it reads the routes itself.
        w.run(if moved { ms(110) } else { ms(1_110) });
        assert_eq!(w.told(is_remove).len(), 1);
    }
}

#[test]
fn whoever_owns_the_routes_decide_when_it_lets_go() {
    for planned in [false, true] {
        let mut w = switched_over();
        if planned {
            w.hand_over("b", "c", 3);
        }
        w.claimed_by("c", 4, &[]);
        w.run(secs(20));
        assert!(w.told(is_remove).is_empty(), "a route leads here still");
        w.routes_lead_to("eni-c");
        w.run(secs(22));
        assert_eq!(w.told(is_remove).len(), 1);
    }
}

/// Raft elects the same owner again: nothing moves, and one table still leads to the owner before.
#[test]
fn a_renewed_claim_takes_no_address_from_a_member_that_a_table_leads_to() {
    let mut w = switched_over();
    w.cloud.routes.insert(route("rtb-1"), at("eni-b"));
    w.moved(false);
    w.follow(4, Some(B));
    w.claimed_by("b", 4, &[]);
    assert_eq!(w.claim().kind, Kind::Renewal);
    w.run(secs(30));
    assert!(w.told(is_remove).is_empty());
    w.moved(true);
    assert!(w.ledger.last_move().is_some_and(|m| m.in_sync), "history shows that the move has ended");
    w.run(secs(2));
    assert_eq!(w.told(is_remove).len(), 1);
}

#[test]
fn a_listed_table_that_does_not_exist_keeps_no_address_here() {
    let mut w = switched_over();
    w.cloud.tables.retain(|t| *t != table("rtb-2"));
    w.cloud.absent = [table("rtb-2")].into();
    w.cloud.routes = [(route("rtb-1"), at("eni-b"))].into();
    w.moved(false);
    w.run(secs(5));
    assert_eq!(w.told(is_remove).len(), 1);
}

/// EC2 may show older routes once more.
#[test]
fn an_outdated_read_keeps_the_address_for_a_moment_only() {
    let mut w = switched_over();
    w.moved(false);
    w.hands.look = false;
    let answer = |w: &mut World, target: &str, after: Duration| {
        w.until(|w| !w.asked.is_empty());
        w.run(after);
        w.routes_lead_to(target);
        w.answer_looks();
    };
    answer(&mut w, "eni-b", ms(100));
    answer(&mut w, "eni-a", ms(0));
    assert!(w.told(is_remove).is_empty());
    w.hands.look = true;
    w.routes_lead_to("eni-b");
    w.run(secs(4));
    assert_eq!(w.told(is_remove).len(), 1);
}

/// The kernel refuses each attempt for a while.
fn refuse(w: &mut World) {
    w.hands.address = false;
    w.addresses(&[]);
    for _ in 0..40 {
        w.run(ms(10));
        if !std::mem::take(&mut w.trying).is_empty() {
            w.event(Event::AddressTried { vip: vip(), error: Some("permission denied".into()) });
        }
    }
}

#[test]
fn fault_87_an_owner_whose_address_is_refused_does_not_wait_for_min_hold() {
    let mut w = World::failed_over();
    w.peer("c", |p| p.reachable = false);
    refuse(&mut w);
    assert_eq!(w.transfers().first(), Some(&B));
}

/// An owner with `vip.lifetime_s`, whose next attempts end with these events. Returns whether it counts as unhealthy.
fn is_unhealthy_after(present: &[Vip], ends: &[&Event]) -> bool {
    let mut w = World::steady_with(|s| s.refresh_address = Some(secs(1)));
    w.hands.address = false;
    w.addresses(present);
    for end in ends {
        w.run(secs(1));
        assert!(!std::mem::take(&mut w.trying).is_empty());
        w.event((*end).clone());
    }
    w.engine.fitness().is_unhealthy()
}

#[test]
fn a_late_kernel_makes_the_owner_unhealthy_only_if_its_address_is_missing() {
    let late = Event::AddressTimedOut { vip: vip(), error: "no answer".into() };
    assert!(!is_unhealthy_after(&[vip()], &[&late; 5]));
    assert!(is_unhealthy_after(&[], &[&late; 3]));
}

#[test]
fn only_refusals_in_a_row_count() {
    let refused = Event::AddressTried { vip: vip(), error: Some("no memory".into()) };
    let done = Event::AddressTried { vip: vip(), error: None };
    assert!(!is_unhealthy_after(&[vip()], &[&refused, &refused, &done, &refused]));
    assert!(is_unhealthy_after(&[vip()], &[&refused; 3]));
}

#[test]
fn a_host_that_was_repaired_may_own_again_at_once() {
    let mut w = World::steady();
    refuse(&mut w);
    w.event(Event::AddressesBlocked(Some("IPv6 is switched off on lo".into())));
    assert!(w.engine.fitness().is_unhealthy());
    w.event(Event::AddressesBlocked(None));
    assert!(!w.engine.fitness().is_unhealthy());
}

#[test]
fn a_host_that_was_repaired_adds_the_address_at_once() {
    let mut w = World::steady();
    w.peer("b", |p| p.reachable = false);
    w.peer("c", |p| p.reachable = false);
    refuse(&mut w);
    w.event(Event::AddressesBlocked(Some("IPv6 is switched off on lo".into())));
    w.forget();
    w.event(Event::AddressesBlocked(None));
    w.run(ms(20));
    assert_eq!(w.told(is_add).len(), 1);
}

#[test]
fn a_host_whose_kernel_refuses_the_address_again_and_again_is_tried_ever_more_rarely() {
    // Time passes without a lease, and with `hold` the member would try to restore the address meanwhile.
    let mut w = World::steady_with(|s| s.tunable.on_quorum_loss = OnQuorumLoss::Release);
    w.peer("b", |p| p.reachable = false);
    w.peer("c", |p| p.reachable = false);
    for minutes in [10, 20, 40, 60, 60] {
        refuse(&mut w);
        w.hands.address = true;
        w.addresses(&[]);
        for _ in 0..minutes * 60 - 10 {
            w.pass(secs(1));
        }
        assert!(w.engine.fitness().is_unhealthy(), "{minutes} minutes");
        for _ in 0..20 {
            w.pass(secs(1));
        }
        assert!(!w.engine.fitness().is_unhealthy(), "{minutes} minutes");
    }
}

#[test]
fn an_address_on_a_renamed_interface_is_renewed() {
    let mut w = World::steady_with(|s| s.refresh_address = Some(secs(1)));
    w.peer("b", |p| p.reachable = false);
    w.peer("c", |p| p.reachable = false);
    w.event(Event::InterfaceGone(Some("its interface vip0 is gone".into())));
    w.forget();
    w.run(secs(10));
    assert!(w.told(|effect| matches!(effect, Effect::RenewAddress(_))).len() >= 9);
}

#[test]
fn fault_87_an_address_that_the_kernel_refuses_makes_the_owner_hand_over() {
    let mut w = World::steady();
    refuse(&mut w);
    assert_eq!(w.transfers().first(), Some(&B), "b lost it longer than min_hold_s ago");
    assert!(w.engine.fitness().is_unhealthy());

    let mut w = World::steady();
    w.peer("b", |p| p.reachable = false);
    w.peer("c", |p| p.reachable = false);
    w.forget();
    for _ in 0..10 {
        refuse(&mut w);
    }
    assert!(w.open() && w.transfers().is_empty(), "nobody else may own: it stays");
    assert!(w.told(is_add).len() <= 8, "and asks the kernel ever more rarely: {}", w.told(is_add).len());
    w.put_addresses();
    assert!(!w.engine.fitness().is_unhealthy());
}

#[test]
fn a_host_that_could_not_carry_the_vip_is_no_target_for_itself_either() {
    let mut w = World::new();
    w.event(Event::AddressesBlocked(Some("IPv6 is switched off on lo".into())));
    w.lead(1);
    assert_eq!((w.claims(), w.transfers()), (0, vec![B]));
}

/// This owner serves both VIPs, and b one of them.
#[test]
fn an_owner_without_ec2_that_is_elected_again_keeps_the_routes_that_lead_here() {
    let mut w = World::steady_with(two_families);
    w.peer("c", |p| p.reachable = false);
    w.looks_fail(secs(70), &unreachable());
    w.follow(3, None);
    let now = w.now;
    w.peer("b", |p| {
        serves_ipv4_only(p);
        p.reached = Some(now);
    });
    w.forget();
    w.lead(3);
    w.acknowledge();
    w.apply_all();
    w.looks_fail(secs(5), &unreachable());
    assert_eq!((w.claims(), w.transfers().len()), (1, 0));
}

/// There is an IPv4 and an IPv6 VIP.
fn two_families(s: &mut Setup) {
    s.vips = vec![vip(), "fd00:77::10/128".parse().unwrap()];
}

fn serves_ipv4_only(p: &mut Peer) {
    (p.health, p.serves_some) = (Health::Unhealthy("IPv6 is switched off on lo".into()), true);
}

#[test]
fn where_only_ipv6_is_off_a_member_takes_over_from_one_that_serves_nobody() {
    let mut w = World::steady_with(two_families);
    w.peer("b", |p| p.reachable = false);
    w.peer("c", serves_ipv4_only);
    w.run(secs(20));
    assert!(w.transfers().is_empty(), "this member serves both VIPs");
    assert_eq!(w.engine.unfit(&name("c")), None, "it would take over");
    w.unhealthy();
    w.until(|w| w.transfers() == [C]);
}

#[test]
fn where_ipv6_is_off_the_first_swaps_wait_for_the_other_address_alone() {
    let mut w = World::with(two_families);
    w.peer("b", serves_ipv4_only);
    w.peer("c", serves_ipv4_only);
    w.event(Event::AddressesBlocked(Some("IPv6 is switched off on lo".into())));
    w.claimed_by("b", 1, &[]);
    w.hands.address = false;
    w.lead(2);
    w.acknowledge();
    w.apply_all();
    w.run(ms(900));
    assert!(w.told(is_swap).is_empty());
    w.addresses(&[vip()]);
    assert!(!w.told(is_swap).is_empty());
}

#[test]
fn where_ipv6_is_off_everywhere_the_vip_does_not_go_round() {
    let mut w = World::steady_with(two_families);
    w.peer("b", serves_ipv4_only);
    w.peer("c", serves_ipv4_only);
    w.event(Event::AddressesBlocked(Some("IPv6 is switched off on lo".into())));
    assert!(w.engine.serves_some());
    assert_eq!(w.engine.refused_vips(), ["fd00:77::10/128".parse().unwrap()].into());
    w.addresses(&[]);
    assert!(!w.engine.has_other_vips());
    w.addresses(&[vip()]);
    assert!(w.engine.has_other_vips());
    w.run(secs(60));
    assert!(w.transfers().is_empty());
    w.ask(1, Some("b"), TransferMode::DryRun);
    assert!(matches!(w.answers[..], [(_, Ok(_))]), "an operator may move it: {:?}", w.answers);
    w.peer("c", |_| {});
    w.until(|w| w.transfers() == [C]);
}

#[test]
fn hold_keeps_it_without_a_quorum_for_ever() {
    let mut w = owner(|_| {});
    w.run_by(secs(3600), secs(1));
    w.raft(|v| (v.role, v.leader) = (Role::Candidate, None));
    w.run_by(secs(3600), secs(1));
    assert!(!w.open() && w.told(is_remove).is_empty());
    assert!(w.told(is_swap).is_empty(), "fault 25");
}

#[test]
fn release_lets_go_one_election_timeout_after_the_lease_and_takes_it_back() {
    for candidate in [false, true] {
        let mut w = owner(|s| s.tunable.on_quorum_loss = OnQuorumLoss::Release);
        w.acknowledge();
        let end = w.gate.expect("open").deadline();
        w.now = end;
        w.tick();
        if candidate {
            w.raft(|v| (v.role, v.leader) = (Role::Candidate, None));
        }
        w.pass(ms(200));
        assert!(w.told(is_remove).is_empty());
        w.pass(ms(1));
        assert_eq!(w.told(is_remove).len(), 1);
        w.run(ms(10));
        assert!(w.present.is_empty() && w.told(is_swap).is_empty(), "routes stay");
        if !candidate {
            let effects = w.acknowledge();
            assert!(effects.iter().any(is_add), "the quorum is back");
        }
    }
}

#[test]
fn release_waits_for_the_claim_of_a_new_leader_that_is_known() {
    let mut w = owner(|s| s.tunable.on_quorum_loss = OnQuorumLoss::Release);
    w.follow(3, Some(C));
    w.run(secs(5));
    assert!(w.told(is_remove).is_empty());
}

#[test]
fn release_keeps_it_while_it_hands_over_with_a_quorum() {
    let mut w = World::failed_over_with(|s| s.tunable.on_quorum_loss = OnQuorumLoss::Release);
    w.hands.swap = false;
    w.forget();
    w.ask(1, Some("b"), TransferMode::Do);
    w.run(ms(1000));
    assert!(w.engine.is_handing_over() && w.transfers().is_empty());
    w.run(ms(500));
    assert_eq!(w.transfers().first(), Some(&B));
    assert!(w.told(is_remove).is_empty(), "its lease is not over");
}

/// vip.lifetime_s = N: the kernel takes the address away N to N+1 s after the newest refresh, hence N-1 s after a
/// freeze at the earliest, if no refresh is later than a second after the one before.
#[test]
fn its_kernel_lifetime_is_refreshed_every_second_and_never_later() {
    let mut w = World::steady_with(|s| s.refresh_address = Some(secs(1)));
    w.run(secs(2));
    for _ in 0..60 {
        w.forget();
        w.run(secs(1));
        assert!(!w.told(is_add).is_empty(), "a second without a refresh");
    }
}

#[test]
fn fault_88_hold_renews_the_kernel_lifetime_of_what_is_there_and_adds_nothing() {
    let is_renewal = |effect: &Effect| matches!(effect, Effect::RenewAddress(_));
    let mut w = World::steady_with(|s| s.refresh_address = Some(secs(2)));
    w.forget();
    w.run(secs(20));
    assert_eq!((w.told(is_add).len(), w.told(is_renewal).len()), (10, 0));
    w.hands.acknowledge = false;
    w.run(secs(1));
    w.forget();
    w.run(secs(20));
    assert_eq!((w.told(is_add).len(), w.told(is_renewal).len()), (0, 10), "without a lease nothing is taken");
    w.routes_lead_to("eni-b");
    w.run(secs(10));
    w.addresses(&[]);
    w.forget();
    w.run(secs(20));
    assert_eq!((w.told(is_add).len(), w.told(is_renewal).len()), (0, 0));
}

#[test]
fn a_restarted_owner_without_a_quorum_restores_the_address_that_routes_lead_to() {
    use OnQuorumLoss::{Hold, Release};
    let cases = [
        ("a", "eni-a", Hold, true),
        ("a", "eni-b", Hold, false),
        ("b", "eni-a", Hold, false),
        ("a", "eni-a", Release, false),
    ];
    for (owner, routed_to, policy, restores) in cases {
        let mut w = World::restarted(|s| s.tunable.on_quorum_loss = policy);
        w.routes_lead_to(routed_to);
        w.run(secs(20));
        w.claimed_by(owner, 1, &[]);
        w.run(secs(3));
        assert_eq!(w.present.contains(&vip()), restores, "{owner}, {routed_to}, {policy:?}");
    }
}

/// Most of the address's lifetime may be over by then.
#[test]
fn an_owner_that_has_just_started_renews_its_address_at_once() {
    let mut w = World::restarted(|s| s.refresh_address = Some(secs(1)));
    w.claimed_by("a", 1, &[]);
    w.addresses(&[vip()]);
    assert_eq!(w.told(|effect| matches!(effect, Effect::RenewAddress(_))), [w.now]);
}

/// A member that restarts or takes over a snapshot may learn of its own claim and of the next one in a single step.
#[test]
fn what_was_known_before_this_member_owned_again_frees_no_address() {
    let mut w = World::with(|_| {});
    w.claimed_by("b", 1, &[]);
    w.moved(true);
    w.put_addresses();
    w.routes_lead_to("eni-a");
    for (term, member) in [(2, "a"), (3, "b")] {
        let claim = Command::Claim { member: name(member), term: Term(term), at: WallMs(0), routes: vec![] };
        w.index += 1;
        w.ledger.apply(w.index, term, &claim);
    }
    w.follow(3, Some(B));
    w.event(Event::Applied { ledger: Arc::new(w.ledger.clone()), index: w.index });
    w.forget();
    w.run(secs(5));
    assert!(w.told(is_remove).is_empty(), "clients still come here");
    w.moved(true);
    w.run(secs(2));
    assert!(w.present.is_empty());
}

#[test]
fn a_former_owner_keeps_its_address_until_reads_must_show_its_own_swaps() {
    let mut w = World::failed_over();
    // Reads go on showing b, although the swaps were applied.
    w.hands.fresh = false;
    w.finish(&done());
    w.follow(3, Some(C));
    w.claimed_by("c", 3, &[]);
    w.run(secs(15));
    assert!(w.present.contains(&vip()));
    w.run(secs(3));
    assert!(w.present.is_empty());
}

#[test]
fn a_stored_ledger_from_before_the_last_term_frees_no_address() {
    let mut w = World::restarted(|_| {});
    w.routes_lead_to("eni-a");
    // This member claimed the VIP in term 2, and its stored ledger ends before that.
    w.follow(2, None);
    w.addresses(&[vip()]);
    w.claimed_by("b", 1, &[]);
    w.moved(true);
    w.run(secs(30));
    assert!(w.present.contains(&vip()));
}

/// b has every route by the ledger, and then the majority is lost with it.
fn survivor() -> World {
    let mut w = World::new();
    w.follow(1, Some(B));
    w.claimed_by("b", 1, &[]);
    w.moved(true);
    w.run(secs(30));
    w.without_others()
}

#[test]
fn a_survivor_keeps_the_address_that_an_operator_has_routed_to_it() {
    let mut w = survivor();
    w.put_addresses();
    // Reads show the operator's change late.
    w.run(secs(14));
    w.routes_lead_to("eni-a");
    w.run(secs(300));
    assert!(w.told(is_remove).is_empty() && w.told(is_swap).is_empty());

    // The majority returns. The ledger still says that b has every route, until b has corrected them.
    w.peer("b", |_| {});
    w.follow(2, Some(B));
    w.claimed_by("b", 2, &[]);
    w.moved(true);
    w.run(secs(10));
    assert!(w.told(is_remove).is_empty(), "clients still come here");
    w.routes_lead_to("eni-b");
    w.run(secs(3));
    assert!(w.present.is_empty());
}

#[test]
fn a_survivor_removes_an_added_address_to_which_no_route_leads() {
    let mut w = survivor();
    w.put_addresses();
    w.run(secs(19));
    assert!(w.present.is_empty());
}

#[test]
fn a_survivor_that_restarts_keeps_its_routed_address() {
    let mut w = World::restarted(|_| {}).without_others();
    w.routes_lead_to("eni-a");
    w.put_addresses();
    w.follow(1, Some(B));
    w.claimed_by("b", 1, &[]);
    w.moved(true);
    w.run(secs(60));
    w.peer("b", |_| {});
    w.run(secs(10));
    assert!(w.told(is_remove).is_empty());
}
