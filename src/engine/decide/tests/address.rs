//! The VIP on the interface. Adding it needs a permit, and removing it does not.

use std::assert_matches;
use std::time::Duration;

use std::sync::Arc;

use super::world::*;
use crate::decide::*;
use crate::ledger::{LedgerCommand, MoveKind};
use vipd_model::*;

fn is_add(effect: &Effect) -> bool {
    matches!(effect, Effect::AddAddress(..))
}

fn is_remove(effect: &Effect) -> bool {
    matches!(effect, Effect::RemoveAddress(_))
}

/// Returns an owner that has its address. The followers no longer acknowledge its appends.
fn owner(change: impl FnOnce(&mut Setup)) -> World {
    let mut w = World::steady_with(change);
    assert_eq!(w.present, [vip()].into());
    w.hands.acknowledge = false;
    w.forget();
    w
}

/// Returns this member just after a planned move to b. No route has moved yet.
fn switched_over() -> World {
    let mut w = owner(|_| {});
    w.hand_over("a", "b", 2);
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &[]);
    assert_eq!(w.claim().kind, MoveKind::Switchover);
    w
}

#[test]
fn the_address_is_added_with_the_first_permit() {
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

fn losses_logged(w: &World) -> usize {
    w.stories(|s| matches!(s, LogNotice::AddressLost { .. }))
}

#[test]
fn fault_71_a_deleted_address_is_restored_and_logged() {
    let mut w = World::steady();
    assert_eq!(losses_logged(&w), 0, "adding the address is not logged as a loss");
    for times in 1..=2 {
        let effects = w.set_addresses(&[]);
        assert!(effects.iter().any(is_add));
        assert_eq!(losses_logged(&w), times);
        w.run(ms(10));
        assert_eq!(w.present.len(), 1);
    }
}

#[test]
fn a_released_address_is_not_logged_as_lost() {
    let mut w = switched_over();
    w.end_move(true);
    w.run(secs(2));
    assert!(w.present.is_empty());
    assert_eq!(losses_logged(&w), 0);

    let mut w = owner(|s| s.reloadable.on_quorum_loss = QuorumLossPolicy::Release);
    w.run(secs(5));
    assert!(w.present.is_empty());
    assert_eq!(losses_logged(&w), 0);
}

#[test]
fn fault_75_a_member_without_its_interface_hands_over() {
    let gone = || Event::InterfaceGone(Some("its interface vip0 is gone".into()));
    let mut w = World::new();
    w.event(gone());
    assert_eq!(
        w.engine.ineligible_apart_from_drain(),
        Some(IneligibilityReason::Host("its interface vip0 is gone".into()))
    );
    w.lead(1);
    assert_eq!((w.claims(), w.transfers()), (0, vec![B]));

    let mut w = World::steady();
    w.hands.address = false;
    w.forget();
    w.event(gone());
    w.set_addresses(&[]);
    w.run(ms(200));
    assert_eq!(w.transfers().first(), Some(&B));
    assert!(w.told(is_add).is_empty(), "there is nothing to add it to");

    let mut w = World::steady();
    w.peer("b", |p| p.is_reachable = false);
    w.peer("c", |p| p.is_reachable = false);
    w.event(gone());
    w.set_addresses(&[]);
    w.run(secs(2));
    assert!(w.open() && w.transfers().is_empty(), "the owner stays, because nobody else may own");
    w.event(Event::InterfaceGone(None));
    w.run(ms(20));
    assert_eq!(w.present.len(), 1, "the interface is back, and so is the address");
}

#[test]
fn retries_to_add_the_address_are_paced() {
    let mut w = World::steady();
    w.hands.address = false;
    w.forget();
    w.set_addresses(&[]);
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
fn an_unanswered_add_is_retried_after_a_second() {
    let mut w = World::steady();
    w.hands.address = false;
    w.forget();
    w.set_addresses(&[]);
    w.run(ms(990));
    assert_eq!(w.told(is_add).len(), 1);
    w.run(ms(20));
    assert_eq!(w.told(is_add).len(), 2);
}

#[test]
fn fault_70_a_leftover_address_waits_for_another_owner() {
    let mut w = World::restarted(|_| {});
    w.put_addresses();
    // After 15 s, reads must show any swap that the previous process made.
    w.run(secs(15));
    assert!(w.told(is_remove).is_empty());
    w.claimed_by("b", 1, &[]);
    w.run(secs(3));
    assert_eq!(w.told(is_remove).len(), 1, "every route points to b");
}

#[test]
fn a_deposed_owner_keeps_a_routed_address() {
    let mut w = owner(|_| {});
    w.jump(secs(60));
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
fn a_switchover_keeps_the_address_until_read_back() {
    let mut w = switched_over();
    w.run(secs(9));
    assert!(w.told(is_remove).is_empty());
    w.end_move(true);
    w.run(ms(990));
    assert!(w.told(is_remove).is_empty(), "packets that followed the old route still get a response");
    w.run(ms(20));
    assert_eq!(w.told(is_remove).len(), 1);
}

/// EC2 may throttle a table for longer than a move lasts. The former owner serves that table's clients meanwhile.
#[test]
fn an_unfinished_switchover_keeps_the_address() {
    let mut w = switched_over();
    w.run(secs(5));
    w.end_move(false);
    w.run_by(secs(3600), secs(1));
    assert!(w.told(is_remove).is_empty());
    w.end_move(true);
    w.run(ms(1_010));
    assert_eq!(w.told(is_remove).len(), 1);
}

#[test]
fn a_claiming_leader_keeps_its_address() {
    let mut w = switched_over();
    w.end_move(true);
    w.hands.apply = false;
    w.lead(4);
    w.run(secs(5));
    assert!(w.told(is_remove).is_empty() && !w.open(), "its claim is not applied yet");
}

/// The member becomes the owner again while its address is being removed.
#[test]
fn swaps_wait_out_a_pending_address_removal() {
    let mut w = switched_over();
    w.end_move(true);
    w.hands.address = false;
    w.run(ms(1_100));
    assert_eq!((w.told(is_remove).len(), w.address_changes.len()), (1, 1), "the removal is pending");
    w.forget();
    w.lead(4);
    w.acknowledge();
    w.apply_all();
    w.run(ms(10));
    assert!(w.told(is_swap).is_empty(), "clients would be routed to an address that is being removed");
    w.change_addresses();
    assert_eq!(w.told(is_add).len(), 1);
    w.change_addresses();
    assert!(!w.present.is_empty());
    w.run(ms(1));
    assert!(!w.told(is_swap).is_empty());
}

/// An owner hands over before it is removed, so the test begins with a switchover.
#[test]
fn a_removed_member_releases_after_the_usual_delay() {
    for moved in [true, false] {
        let mut w = switched_over();
        if moved {
            w.end_move(true);
        }
        w.routes_lead_to("eni-b");
        w.raft(|v| v.removal_index = Some(99));
        w.run(ms(990));
        assert!(w.told(is_remove).is_empty());
        // A removed member may never learn that the move has ended. It then reads the routes itself.
        w.run(if moved { ms(110) } else { ms(1_110) });
        assert_eq!(w.told(is_remove).len(), 1);
    }
}

#[test]
fn a_routed_address_outlasts_further_moves() {
    for planned in [false, true] {
        let mut w = switched_over();
        if planned {
            w.hand_over("b", "c", 3);
        }
        w.claimed_by("c", 4, &[]);
        w.run(secs(20));
        assert!(w.told(is_remove).is_empty(), "a route still leads here");
        w.routes_lead_to("eni-c");
        w.run(secs(22));
        assert_eq!(w.told(is_remove).len(), 1);
    }
}

/// Raft elects b again, while one table still leads to this member, the former owner.
#[test]
fn a_renewed_claim_releases_no_routed_address() {
    let mut w = switched_over();
    w.cloud.routes.insert(route("rtb-1"), at("eni-b"));
    w.end_move(false);
    w.follow(4, Some(B));
    w.claimed_by("b", 4, &[]);
    assert_eq!(w.claim().kind, MoveKind::Renewal);
    w.run(secs(30));
    assert!(w.told(is_remove).is_empty());
    w.end_move(true);
    assert!(w.ledger.last_move().is_some_and(|m| m.in_sync), "history shows that the move has ended");
    w.run(secs(2));
    assert_eq!(w.told(is_remove).len(), 1);
}

#[test]
fn an_absent_table_keeps_no_address() {
    let mut w = switched_over();
    w.cloud.tables.retain(|t| *t != table("rtb-2"));
    w.cloud.absent = [table("rtb-2")].into();
    w.cloud.routes = [(route("rtb-1"), at("eni-b"))].into();
    w.end_move(false);
    w.run(secs(5));
    assert_eq!(w.told(is_remove).len(), 1);
}

/// A read may show the old routes again after an earlier read has shown the new ones.
#[test]
fn an_outdated_read_delays_the_release_briefly() {
    let mut w = switched_over();
    w.end_move(false);
    w.hands.look = false;
    let answer = |w: &mut World, target: &str, after: Duration| {
        w.until(|w| !w.asked.is_empty());
        w.run(after);
        w.routes_lead_to(target);
        w.answer_reads();
    };
    answer(&mut w, "eni-b", ms(100));
    answer(&mut w, "eni-a", ms(0));
    assert!(w.told(is_remove).is_empty());
    w.hands.look = true;
    w.routes_lead_to("eni-b");
    w.run(secs(4));
    assert_eq!(w.told(is_remove).len(), 1);
}

/// Removes the address, and runs for 400 ms while the kernel refuses every attempt to add it.
fn refuse_address(w: &mut World) {
    w.hands.address = false;
    w.set_addresses(&[]);
    for _ in 0..40 {
        w.run(ms(10));
        if !std::mem::take(&mut w.address_changes).is_empty() {
            w.event(Event::AddressTried { vip: vip(), error: Some("permission denied".into()) });
        }
    }
}

#[test]
fn fault_87_a_refused_address_overrides_min_hold() {
    let mut w = World::failed_over();
    w.peer("c", |p| p.is_reachable = false);
    refuse_address(&mut w);
    assert_eq!(w.transfers().first(), Some(&B));
}

/// Returns true if an owner with `vip.lifetime_s` is unhealthy after its next address changes end with `ends`.
fn is_unhealthy_after(present: &[Vip], ends: &[&Event]) -> bool {
    let mut w = World::steady_with(|s| s.address_lifetime = Some(secs(3)));
    w.hands.address = false;
    w.set_addresses(present);
    for end in ends {
        w.run(secs(1));
        assert!(!std::mem::take(&mut w.address_changes).is_empty());
        w.event((*end).clone());
    }
    w.engine.effective_health().is_unhealthy()
}

#[test]
fn kernel_timeouts_count_only_without_the_address() {
    let late = Event::AddressTimedOut { vip: vip(), error: "no answer".into() };
    assert!(!is_unhealthy_after(&[vip()], &[&late; 5]));
    assert!(is_unhealthy_after(&[], &[&late; 3]));
}

#[test]
fn only_consecutive_refusals_count() {
    let refused = Event::AddressTried { vip: vip(), error: Some("no memory".into()) };
    let done = Event::AddressTried { vip: vip(), error: None };
    assert!(!is_unhealthy_after(&[vip()], &[&refused, &refused, &done, &refused]));
    assert!(is_unhealthy_after(&[vip()], &[&refused; 3]));
}

#[test]
fn a_repaired_host_is_healthy_at_once() {
    let mut w = World::steady();
    refuse_address(&mut w);
    w.event(Event::AddressesBlocked(Some("IPv6 is switched off on lo".into())));
    assert!(w.engine.effective_health().is_unhealthy());
    w.event(Event::AddressesBlocked(None));
    assert!(!w.engine.effective_health().is_unhealthy());
}

#[test]
fn a_repaired_host_adds_the_address_at_once() {
    let mut w = World::steady();
    w.peer("b", |p| p.is_reachable = false);
    w.peer("c", |p| p.is_reachable = false);
    refuse_address(&mut w);
    w.event(Event::AddressesBlocked(Some("IPv6 is switched off on lo".into())));
    w.forget();
    w.event(Event::AddressesBlocked(None));
    w.run(ms(20));
    assert_eq!(w.told(is_add).len(), 1);
}

#[test]
fn repeated_refusals_double_the_penalty() {
    // The lease expires as the clock jumps. With `hold`, the member would then try to restore the address.
    let mut w = World::steady_with(|s| s.reloadable.on_quorum_loss = QuorumLossPolicy::Release);
    w.peer("b", |p| p.is_reachable = false);
    w.peer("c", |p| p.is_reachable = false);
    for minutes in [10, 20, 40, 60, 60] {
        refuse_address(&mut w);
        w.hands.address = true;
        w.set_addresses(&[]);
        for _ in 0..minutes * 60 - 10 {
            w.jump(secs(1));
        }
        assert!(w.engine.effective_health().is_unhealthy(), "{minutes} minutes");
        for _ in 0..20 {
            w.jump(secs(1));
        }
        assert!(!w.engine.effective_health().is_unhealthy(), "{minutes} minutes");
    }
}

#[test]
fn an_address_on_a_renamed_interface_is_renewed() {
    let mut w = World::steady_with(|s| s.address_lifetime = Some(secs(3)));
    w.peer("b", |p| p.is_reachable = false);
    w.peer("c", |p| p.is_reachable = false);
    w.event(Event::InterfaceGone(Some("its interface vip0 is gone".into())));
    w.forget();
    w.run(secs(10));
    assert!(w.told(|effect| matches!(effect, Effect::RenewAddress(_))).len() >= 9);
}

#[test]
fn fault_87_a_refused_address_causes_a_handover() {
    let mut w = World::steady();
    refuse_address(&mut w);
    assert_eq!(w.transfers().first(), Some(&B), "b lost the VIP more than min_hold_s ago");
    assert!(w.engine.effective_health().is_unhealthy());

    let mut w = World::steady();
    w.peer("b", |p| p.is_reachable = false);
    w.peer("c", |p| p.is_reachable = false);
    w.forget();
    for _ in 0..10 {
        refuse_address(&mut w);
    }
    assert!(w.open() && w.transfers().is_empty(), "the owner stays, because nobody else may own");
    assert!(w.told(is_add).len() <= 8, "the retries back off: {}", w.told(is_add).len());
    w.put_addresses();
    assert!(!w.engine.effective_health().is_unhealthy());
}

#[test]
fn a_leader_with_blocked_addresses_does_not_claim() {
    let mut w = World::new();
    w.event(Event::AddressesBlocked(Some("IPv6 is switched off on lo".into())));
    w.lead(1);
    assert_eq!((w.claims(), w.transfers()), (0, vec![B]));
}

/// This member serves both VIPs but cannot reach EC2. b reaches EC2 but serves only one VIP.
#[test]
fn a_reelected_owner_without_ec2_keeps_its_routes() {
    let mut w = World::steady_with(two_families);
    w.peer("c", |p| p.is_reachable = false);
    w.looks_fail(secs(70), &unreachable());
    w.follow(3, None);
    let now = w.now;
    w.peer("b", |p| {
        serves_ipv4_only(p);
        p.ec2_reached_at = Some(now);
    });
    w.forget();
    w.lead(3);
    w.acknowledge();
    w.apply_all();
    w.looks_fail(secs(5), &unreachable());
    assert_eq!((w.claims(), w.transfers().len()), (1, 0));
}

/// Configures an IPv4 VIP and an IPv6 VIP.
fn two_families(s: &mut Setup) {
    s.vips = vec![vip(), "fd00:77::10/128".parse().unwrap()];
}

fn serves_ipv4_only(p: &mut PeerReport) {
    (p.health, p.serves_some) = (Health::Unhealthy("IPv6 is switched off on lo".into()), true);
}

#[test]
fn an_ipv4_only_member_replaces_an_unhealthy_owner() {
    let mut w = World::steady_with(two_families);
    w.peer("b", |p| p.is_reachable = false);
    w.peer("c", serves_ipv4_only);
    w.run(secs(20));
    assert!(w.transfers().is_empty(), "this member serves both VIPs");
    assert_eq!(w.engine.why_unfit(&name("c")), None, "c is able to take over");
    w.unhealthy();
    w.until(|w| w.transfers() == [C]);
}

#[test]
fn first_swaps_do_not_wait_for_blocked_ipv6() {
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
    w.set_addresses(&[vip()]);
    assert!(!w.told(is_swap).is_empty());
}

#[test]
fn ipv6_blocked_everywhere_moves_nothing() {
    let mut w = World::steady_with(two_families);
    w.peer("b", serves_ipv4_only);
    w.peer("c", serves_ipv4_only);
    w.event(Event::AddressesBlocked(Some("IPv6 is switched off on lo".into())));
    assert!(w.engine.serves_some_clients());
    assert_eq!(w.engine.refused_vips(), ["fd00:77::10/128".parse().unwrap()].into());
    w.set_addresses(&[]);
    assert!(!w.engine.has_all_unrefused_vips());
    w.set_addresses(&[vip()]);
    assert!(w.engine.has_all_unrefused_vips());
    w.run(secs(60));
    assert!(w.transfers().is_empty());
    w.ask(1, Some("b"), TransferMode::DryRun);
    assert_matches!(w.answers[..], [(_, Ok(_))], "an operator may move it: {:?}", w.answers);
    w.peer("c", |_| {});
    w.until(|w| w.transfers() == [C]);
}

#[test]
fn hold_keeps_the_address_without_a_quorum() {
    let mut w = owner(|_| {});
    w.run_by(secs(3600), secs(1));
    w.raft(|v| (v.role, v.leader) = (RaftRole::Candidate, None));
    w.run_by(secs(3600), secs(1));
    assert!(!w.open() && w.told(is_remove).is_empty());
    assert!(w.told(is_swap).is_empty(), "fault 25");
}

/// The address goes one election timeout after the lease has expired, and returns with the quorum.
#[test]
fn release_removes_the_address_after_the_lease() {
    for candidate in [false, true] {
        let mut w = owner(|s| s.reloadable.on_quorum_loss = QuorumLossPolicy::Release);
        w.acknowledge();
        let end = w.gate.expect("open").deadline();
        w.now = end;
        w.tick();
        if candidate {
            w.raft(|v| (v.role, v.leader) = (RaftRole::Candidate, None));
        }
        w.jump(ms(200));
        assert!(w.told(is_remove).is_empty());
        w.jump(ms(1));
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
fn release_waits_for_a_known_leaders_claim() {
    let mut w = owner(|s| s.reloadable.on_quorum_loss = QuorumLossPolicy::Release);
    w.follow(3, Some(C));
    w.run(secs(5));
    assert!(w.told(is_remove).is_empty());
}

#[test]
fn release_keeps_the_address_during_a_handover() {
    let mut w = World::failed_over_with(|s| s.reloadable.on_quorum_loss = QuorumLossPolicy::Release);
    w.hands.swap = false;
    w.forget();
    w.ask(1, Some("b"), TransferMode::Execute);
    w.run(ms(1000));
    assert!(w.engine.is_handing_over() && w.transfers().is_empty());
    w.run(ms(500));
    assert_eq!(w.transfers().first(), Some(&B));
    assert!(w.told(is_remove).is_empty(), "its lease is not over");
}

/// With `vip.lifetime_s = N`, the kernel removes the address N to N+1 s after the latest refresh. If refreshes are at
/// most a second apart, the address therefore outlasts a freeze of vipd by at least N-1 s.
#[test]
fn the_lifetime_is_refreshed_every_second() {
    let mut w = World::steady_with(|s| s.address_lifetime = Some(secs(3)));
    w.run(secs(2));
    for _ in 0..60 {
        w.forget();
        w.run(secs(1));
        assert!(!w.told(is_add).is_empty(), "a second without a refresh");
    }
}

#[test]
fn fault_88_hold_renews_but_adds_no_address() {
    let is_renewal = |effect: &Effect| matches!(effect, Effect::RenewAddress(_));
    let mut w = World::steady_with(|s| s.address_lifetime = Some(secs(6)));
    w.forget();
    w.run(secs(20));
    assert_eq!((w.told(is_add).len(), w.told(is_renewal).len()), (20, 0));
    w.hands.acknowledge = false;
    w.run(secs(1));
    w.forget();
    w.run(secs(20));
    assert_eq!((w.told(is_add).len(), w.told(is_renewal).len()), (0, 20), "adding an address needs a lease");
    w.routes_lead_to("eni-b");
    w.run(secs(10));
    w.set_addresses(&[]);
    w.forget();
    w.run(secs(20));
    assert_eq!((w.told(is_add).len(), w.told(is_renewal).len()), (0, 0));
}

/// The owner has no quorum, so only `hold` restores the address.
#[test]
fn a_restarted_owner_restores_a_routed_address() {
    use QuorumLossPolicy::{Hold, Release};
    let cases = [
        ("a", "eni-a", Hold, true),
        ("a", "eni-b", Hold, false),
        ("b", "eni-a", Hold, false),
        ("a", "eni-a", Release, false),
    ];
    for (owner, routed_to, policy, restores) in cases {
        let mut w = World::restarted(|s| s.reloadable.on_quorum_loss = policy);
        w.routes_lead_to(routed_to);
        w.run(secs(20));
        w.claimed_by(owner, 1, &[]);
        w.run(secs(3));
        assert_eq!(w.present.contains(&vip()), restores, "{owner}, {routed_to}, {policy:?}");
    }
}

/// Most of the address's lifetime may have passed during the restart.
#[test]
fn a_restarted_owner_renews_its_address_at_once() {
    let mut w = World::restarted(|s| s.address_lifetime = Some(secs(3)));
    w.claimed_by("a", 1, &[]);
    w.set_addresses(&[vip()]);
    assert_eq!(w.told(|effect| matches!(effect, Effect::RenewAddress(_))), [w.now]);
}

/// A member that restarts or installs a snapshot may learn of its own claim and of the next one in a single step.
#[test]
fn an_older_move_frees_no_address() {
    let mut w = World::with(|_| {});
    w.claimed_by("b", 1, &[]);
    w.end_move(true);
    w.put_addresses();
    w.routes_lead_to("eni-a");
    for (term, member) in [(2, "a"), (3, "b")] {
        let claim =
            LedgerCommand::Claim { member: name(member), term: Term(term), at: WallMs(0), routes: vec![] };
        w.index += 1;
        w.ledger.apply(w.index, term, &claim);
    }
    w.follow(3, Some(B));
    w.event(Event::Applied { ledger: Arc::new(w.ledger.clone()), index: w.index });
    w.forget();
    w.run(secs(5));
    assert!(w.told(is_remove).is_empty(), "clients still come here");
    w.end_move(true);
    w.run(secs(2));
    assert!(w.present.is_empty());
}

#[test]
fn a_former_owner_waits_out_the_read_lag() {
    let mut w = World::failed_over();
    // Reads keep showing b, although the swaps have succeeded.
    w.hands.fresh_reads = false;
    w.finish(&done());
    w.follow(3, Some(C));
    w.claimed_by("c", 3, &[]);
    w.run(secs(15));
    assert!(w.present.contains(&vip()));
    w.run(secs(3));
    assert!(w.present.is_empty());
}

#[test]
fn an_outdated_stored_ledger_frees_no_address() {
    let mut w = World::restarted(|_| {});
    w.routes_lead_to("eni-a");
    // This member claimed the VIP in term 2, but its stored ledger ends before that claim.
    w.follow(2, None);
    w.set_addresses(&[vip()]);
    w.claimed_by("b", 1, &[]);
    w.end_move(true);
    w.run(secs(30));
    assert!(w.present.contains(&vip()));
}

/// Returns a follower that has lost contact with b and c. According to its ledger, every route leads to b.
fn survivor() -> World {
    let mut w = World::new();
    w.follow(1, Some(B));
    w.claimed_by("b", 1, &[]);
    w.end_move(true);
    w.run(secs(30));
    w.without_others()
}

#[test]
fn a_survivor_keeps_a_manually_routed_address() {
    let mut w = survivor();
    w.put_addresses();
    // Reads show the operator's change late.
    w.run(secs(14));
    w.routes_lead_to("eni-a");
    w.run(secs(300));
    assert!(w.told(is_remove).is_empty() && w.told(is_swap).is_empty());

    // The majority returns. The ledger says that every route leads to b, even before b has corrected them.
    w.peer("b", |_| {});
    w.follow(2, Some(B));
    w.claimed_by("b", 2, &[]);
    w.end_move(true);
    w.run(secs(10));
    assert!(w.told(is_remove).is_empty(), "clients still come here");
    w.routes_lead_to("eni-b");
    w.run(secs(3));
    assert!(w.present.is_empty());
}

#[test]
fn a_survivor_removes_an_unrouted_address() {
    let mut w = survivor();
    w.put_addresses();
    w.run(secs(19));
    assert!(w.present.is_empty());
}

#[test]
fn a_restarted_survivor_keeps_its_routed_address() {
    let mut w = World::restarted(|_| {}).without_others();
    w.routes_lead_to("eni-a");
    w.put_addresses();
    w.follow(1, Some(B));
    w.claimed_by("b", 1, &[]);
    w.end_move(true);
    w.run(secs(60));
    w.peer("b", |_| {});
    w.run(secs(10));
    assert!(w.told(is_remove).is_empty());
}
