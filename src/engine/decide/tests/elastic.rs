//! An owner with one Elastic IP and no overlay address.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::world::*;
use crate::decide::*;
use crate::ledger::LedgerCommand;
use vipd_model::route::{CloudError, ElasticIp, RouteDestination, SwapOutcome};
use vipd_model::*;

const SECONDARY: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 11);

fn own_allocation() -> AllocationId {
    table("eipalloc-1")
}

impl World {
    /// Returns this member just after its election. The Elastic IP is still associated with b, the previous owner.
    fn elastic() -> Self {
        let mut w = Self::with(|setup| {
            (setup.vips, setup.reloadable.tables, setup.elastic_ips) =
                (vec![], vec![], vec![own_allocation()])
        });
        w.event(Event::PrivateIps(Ok(vec![SECONDARY])));
        w.associate(own_allocation(), "eni-b", Ipv4Addr::new(10, 0, 2, 11));
        w.claimed_long_ago_by("b", 1);
        w.run(secs(1));
        w.lead(2);
        w
    }

    fn associate(&mut self, allocation: AllocationId, to: &str, private_ip: Ipv4Addr) {
        let association = Some(RouteDestination { eni: eni(to), private_ip: Some(private_ip) });
        let mut all = self.cloud.elastic_ips.clone();
        all.insert(allocation, ElasticIp { public_ip: Ipv4Addr::new(203, 0, 113, 10), association });
        self.cloud.set_elastic_ips(&[own_allocation()], all);
    }

    fn associations(&self) -> usize {
        self.told(is_swap).len()
    }
}

fn is_association(effect: &Effect) -> bool {
    matches!(effect, Effect::Swap(swap, _) if swap.route.is_elastic())
}

#[test]
fn a_correct_association_is_not_rewritten() {
    let mut w = World::elastic();
    w.associate(own_allocation(), "eni-a", SECONDARY);
    w.run(secs(19));
    assert!(w.associations() == 0 && w.ledger.is_in_sync());
}

#[test]
fn an_association_waits_out_the_read_lag() {
    let mut w = World::elastic();
    w.hands.fresh_reads = false;
    w = w.without_others();
    w.run(secs(14));
    assert_eq!(w.associations(), 1);
    w.run(secs(3));
    assert_eq!(w.associations(), 2);
}

/// A lost owner's call takes effect after this owner's call, but before any read has shown this owner's association.
#[test]
fn a_late_association_is_corrected_at_once() {
    let mut w = World::elastic();
    w.hands.fresh_reads = false;
    w.peer("c", |peer| (peer.is_reachable, peer.eni) = (false, Some(eni("eni-c"))));
    w.run(secs(3));
    assert_eq!(w.associations(), 1);
    w.hands.fresh_reads = true;
    w.associate(own_allocation(), "eni-c", Ipv4Addr::new(10, 0, 3, 11));
    w.run(ms(1_100));
    assert_eq!(w.cloud.routes[&RouteKey::Elastic { allocation: own_allocation() }], at("eni-a"));
}

#[test]
fn an_elastic_ip_leaves_the_primary_address() {
    let mut w = World::elastic();
    w.associate(own_allocation(), "eni-a", Ipv4Addr::new(10, 0, 1, 10));
    w.run(secs(1));
    assert_eq!(
        w.cloud.elastic_ips[&own_allocation()].association.as_ref().and_then(|to| to.private_ip),
        Some(SECONDARY)
    );
}

#[test]
fn a_foreign_elastic_ip_is_never_displaced() {
    let mut w = World::elastic().without_others();
    w.associate(table("eipalloc-2"), "eni-a", SECONDARY);
    w.run(secs(19));
    assert_eq!(w.associations(), 0);
    assert!(w.engine.ineligible().is_some_and(|why| why.to_string().contains("eipalloc-2")));
}

#[test]
fn an_elastic_ip_moves_while_reads_fail() {
    let mut w = World::elastic();
    w.looks_fail(ms(1_500), &unreachable());
    assert_eq!(w.associations(), 1);
}

#[test]
fn a_handover_waits_for_a_slow_association() {
    let mut w = World::elastic();
    w.hands.swap = false;
    w.run(ms(200));
    assert_eq!(w.air.len(), 1);
    w.log.clear();
    w.event(Event::PrivateIps(Err("it has 0 of 1".into())));
    w.run(secs(3));
    assert_eq!(w.transfers(), []);
    w.run(secs(2));
    assert!(!w.transfers().is_empty());
}

#[test]
fn unreadable_elastic_ips_make_a_member_unhealthy() {
    let mut w = World::with(|setup| setup.elastic_ips = vec![own_allocation()]);
    w.cloud.elastic_ip_error = Some(vipd_model::route::CloudErrorExplanation::of_text("denied"));
    w.event(Event::PrivateIps(Ok(vec![SECONDARY])));
    w.run(secs(21));
    assert!(w.engine.effective_health().is_unhealthy() && w.engine.serves_some_clients());
}

#[test]
fn a_member_without_enough_addresses_hands_over() {
    let mut w = World::elastic();
    w.log.clear();
    w.event(Event::PrivateIps(Err("it has 0 of 1".into())));
    w.run(secs(2));
    assert_eq!((w.associations(), w.transfers().first()), (0, Some(&B)));
}

#[test]
fn a_silent_member_holds_no_new_elastic_ip_back() {
    let mut w = World::with(|setup| setup.elastic_ips = vec![own_allocation()]);
    w.event(Event::PrivateIps(Ok(vec![SECONDARY])));
    w.associate(own_allocation(), "eni-b", Ipv4Addr::new(10, 0, 2, 11));
    w.peer("c", |peer| peer.is_reachable = false);
    w.lead(1);
    w.run(secs(5));
    assert!(!w.told(is_association).is_empty());
}

#[test]
fn a_clusters_first_elastic_ip_waits_for_a_slow_read() {
    let mut w = World::with(|setup| setup.elastic_ips = vec![own_allocation()]);
    w.event(Event::PrivateIps(Ok(vec![SECONDARY])));
    w.associate(own_allocation(), "eni-b", Ipv4Addr::new(10, 0, 2, 11));
    w.hands.look = false;
    w.lead(1);
    w.run(secs(3));
    assert!(w.told(is_association).is_empty());
}

/// Returns this member as the new owner after b. b still serves the Elastic IP, and its port answers the probes.
fn served_by_b(report: impl Fn(&mut PeerReport)) -> World {
    served_by_b_after(secs(60), report)
}

/// `tenure` is how long b has been the owner.
fn served_by_b_after(tenure: Duration, report: impl Fn(&mut PeerReport)) -> World {
    let mut w = World::with(|setup| {
        (setup.vips, setup.reloadable.tables, setup.elastic_ips) = (vec![], vec![], vec![own_allocation()])
    });
    w.event(Event::PrivateIps(Ok(vec![SECONDARY])));
    w.associate(own_allocation(), "eni-b", Ipv4Addr::new(10, 0, 2, 11));
    w.claimed_by("b", 1, &[]);
    w.now = w.now + tenure;
    assign_to(&mut w, "b");
    b_reports(&mut w, report);
    b_answers(&mut w, true);
    w.lead(2);
    w.run(secs(1));
    w
}

/// Applies an assignment of the Elastic IP under the newest claim.
pub(super) fn assign_to(w: &mut World, who: &str) {
    let (term, epoch, version) = (w.claim().term, w.claim().epoch, w.ledger.assignment.version);
    let elastic_ips = [(RouteResource::ElasticIp(own_allocation()), name(who))].into();
    w.apply(
        term,
        &LedgerCommand::Assign {
            epoch,
            version,
            at: WallMs(0),
            layout: None,
            elastic_ips,
            reasons: [].into(),
        },
    );
}

fn b_reports(w: &mut World, change: impl Fn(&mut PeerReport)) {
    w.peer("b", |peer| {
        peer.eni = Some(eni("eni-b"));
        peer.private_ips = [(own_allocation(), Ipv4Addr::new(10, 0, 2, 11))].into();
        change(peer);
    });
}

fn b_answers(w: &mut World, is_open: bool) {
    let only_if = |is_so: bool| is_so.then_some(443).into_iter().collect();
    let ports = [(
        name("b"),
        ProbedPorts { open: only_if(is_open), closed: only_if(!is_open), ..ProbedPorts::default() },
    )]
    .into();
    w.event(Event::PortsProbed(PortProbeView { ports, ..PortProbeView::default() }));
}

/// The Elastic IP leaves when the member's port closes, or after `UNATTENDED_LIMIT`.
#[test]
fn a_silent_member_keeps_its_elastic_ip_briefly() {
    for (closes, stays_for) in [(true, secs(10)), (false, secs(33))] {
        let mut w = served_by_b(|peer| peer.is_reachable = false);
        w.run(stays_for);
        assert_eq!(w.associations(), 0);
        b_answers(&mut w, !closes);
        w.run(if closes { ms(50) } else { secs(2) });
        assert_eq!(w.associations(), 1, "closes: {closes}");
    }
}

#[test]
fn an_elastic_ip_leaves_a_stalled_host() {
    let mut w = served_by_b(|peer| peer.is_reachable = false);
    w.run(secs(2));
    assert_eq!((w.associations(), w.engine.probe_plan().unattended), (0, [name("b")].into()));
    w.event(Event::PortsProbed(PortProbeView {
        haproxy_answers: [(name("b"), false)].into(),
        ..w.engine.contacts.view().clone()
    }));
    w.run(ms(50));
    assert_eq!(w.associations(), 1);
    w.run(secs(1));
    assert_eq!(w.engine.probe_plan().unattended, [].into(), "b has no Elastic IP any more");
}

#[test]
fn only_silence_waits_for_the_grace() {
    let refuse: fn(&mut World) = |w| {
        w.event(Event::PortsProbed(PortProbeView {
            refusing_members: [name("b")].into(),
            ..w.engine.contacts.view().clone()
        }));
    };
    let exit: fn(&mut World) = |w| b_reports(w, |peer| (peer.is_reachable, peer.has_exited) = (false, true));
    let drain: fn(&mut World) = |w| drop(w.apply(Term(2), &LedgerCommand::Drain { member: name("b") }));
    for (case, (news, waits)) in
        [(refuse, false), (exit, false), (drain, false), (|_| {}, true)].into_iter().enumerate()
    {
        let mut w = served_by_b(|peer| peer.is_quarantined = true);
        b_reports(&mut w, |peer| peer.is_reachable = false);
        b_answers(&mut w, false);
        news(&mut w);
        w.run(ms(if waits { 1_950 } else { 100 }));
        assert_eq!(w.associations(), usize::from(!waits), "case {case}");
        w.run(ms(400));
        assert_eq!(w.associations(), 1, "case {case}");
    }
}

#[test]
fn a_paused_host_keeps_its_elastic_ip() {
    let mut w = served_by_b(|peer| peer.is_quarantined = true);
    b_answers(&mut w, false);
    b_stalls(&mut w);
    w.run(ms(1_900));
    b_answers(&mut w, true);
    b_reports(&mut w, |peer| peer.is_quarantined = true);
    w.run(secs(5));
    assert_eq!(w.associations(), 0);
}

/// Lets b's host stall for `time`, and then run for `pause`.
fn b_stalls_for(w: &mut World, time: Duration, pause: Duration) {
    b_stalls(w);
    w.run(time);
    b_reports(w, |peer| peer.is_quarantined = true);
    b_answers(w, true);
    w.run(pause);
}

#[test]
fn the_third_stall_in_a_row_gets_no_grace() {
    let mut w = served_by_b(|peer| peer.is_quarantined = true);
    for associations in [0, 0, 1] {
        b_stalls_for(&mut w, ms(400), ms(300));
        assert_eq!(w.associations(), associations);
    }
}

#[test]
fn silences_within_a_minute_share_the_grace() {
    for (pause, associations) in [(secs(50), 1), (secs(61), 0)] {
        let mut w = served_by_b(|peer| peer.is_quarantined = true);
        b_stalls_for(&mut w, ms(1_500), pause);
        assert_eq!(w.associations(), 0);
        b_stalls_for(&mut w, ms(1_500), secs(1));
        assert_eq!(w.associations(), associations, "after {pause:?}");
    }
}

#[test]
fn an_absence_of_vipd_leaves_the_grace_whole() {
    for has_exited in [true, false] {
        let mut w = served_by_b(|peer| peer.is_quarantined = true);
        b_reports(&mut w, |peer| (peer.is_reachable, peer.has_exited) = (false, has_exited));
        w.run(secs(5));
        b_reports(&mut w, |peer| peer.is_quarantined = true);
        w.run(secs(2));
        b_stalls_for(&mut w, ms(1_500), secs(1));
        assert_eq!(w.associations(), 0, "exited: {has_exited}");
    }
}

#[test]
fn a_member_that_is_cut_off_uses_up_nobodys_grace() {
    let mut w = assigned_by_c(&["b"], &Health::Healthy);
    w.follow(1, Some(C));
    b_answers(&mut w, false);
    for is_heard in [false, true] {
        ["b", "c"].into_iter().for_each(|who| drop(w.peer(who, |peer| peer.is_reachable = is_heard)));
        w.run(secs(10));
    }
    let grace = w.engine.standings.get(&name("b")).unwrap().grace;
    assert_eq!(grace.remaining(w.now), secs(2));
}

#[test]
fn a_follower_remembers_a_silence_that_the_leader_has_seen() {
    let mut w = assigned_by_c(&["b"], &Health::Healthy);
    w.follow(1, Some(C));
    b_answers(&mut w, false);
    let missed = PeerConnectivity { is_missed: true, ..PeerConnectivity::default() };
    w.now = w.now + ms(10);
    w.peer("c", |peer| peer.contacts = [(name("b"), missed)].into());
    w.run(ms(1_500));
    w.peer("c", |_| {});
    let grace = w.engine.standings.get(&name("b")).unwrap().grace;
    assert_eq!(grace.remaining(w.now), ms(500));
}

/// No call has left for this move. But a read that follows another move closely may be out of date.
#[test]
fn only_a_trusted_read_cancels_a_move() {
    for follows_move in [false, true] {
        let mut w =
            served_by_b_after(secs(if follows_move { 5 } else { 60 }), |peer| peer.is_quarantined = true);
        w.hands.look = false;
        b_reports(&mut w, |peer| peer.health = Health::Unhealthy("connection refused".into()));
        w.run(ms(100));
        assert_eq!(w.ledger.assignee_of(&RouteResource::ElasticIp(own_allocation())), Some(&name("a")));
        b_reports(&mut w, |peer| peer.is_quarantined = true);
        w.run(ms(100));
        w.hands.look = true;
        w.run(secs(5));
        let assignee = name(if follows_move { "a" } else { "b" });
        assert_eq!(w.ledger.assignee_of(&RouteResource::ElasticIp(own_allocation())), Some(&assignee));
        assert_eq!(w.associations(), usize::from(follows_move));
    }
}

/// Returns this member before its election. The owner is c, which has `health`. It has assigned the Elastic IP to
/// `assignees` in turn, and no read has confirmed that. The reads show the address on b.
fn assigned_by_c(assignees: &[&str], health: &Health) -> World {
    let mut w = World::with(|setup| {
        (setup.vips, setup.reloadable.tables, setup.elastic_ips) = (vec![], vec![], vec![own_allocation()])
    });
    w.event(Event::PrivateIps(Ok(vec![SECONDARY])));
    w.associate(own_allocation(), "eni-b", SECONDARY_OF_B);
    w.claimed_long_ago_by("c", 1);
    w.now = w.now + secs(60);
    assignees.iter().for_each(|who| assign_to(&mut w, who));
    b_reports(&mut w, |peer| peer.is_quarantined = true);
    w.peer("c", |peer| (peer.eni, peer.health) = (Some(eni("eni-c")), health.clone()));
    w
}

#[test]
fn a_new_owner_distrusts_only_a_return_from_a_failed_member() {
    let down = Health::Unhealthy("down".into());
    for (assignees, health, associations) in [
        (&["b", "c"][..], &down, 1),
        (&["b", "c", "b"], &down, 1),
        (&["b", "c", "b"], &Health::Healthy, 0),
        (&["b"], &down, 0),
    ] {
        let mut w = assigned_by_c(assignees, health);
        w.lead(2);
        w.acknowledge();
        w.apply_next();
        assign_to(&mut w, "b");
        w.run(secs(2));
        assert_eq!(w.associations(), associations, "{assignees:?}, and c is {health:?}");
    }
}

#[test]
fn an_inherited_move_stays_in_a_pause_or_if_all_fail() {
    let down = Health::Unhealthy("down".into());
    for is_paused in [true, false] {
        let mut w = assigned_by_c(&["b", "c", "b"], &down);
        if is_paused {
            w.apply(Term(1), &LedgerCommand::Pause { at: WallMs(0) });
        } else {
            b_reports(&mut w, |peer| peer.health = down.clone());
            w.unhealthy();
        }
        w.lead(2);
        w.run(secs(5));
        assert_eq!(w.associations(), 0, "paused: {is_paused}");
    }
}

#[test]
fn an_accepted_association_replaces_an_inherited_move() {
    let mut w = assigned_by_c(&["b", "c", "b"], &Health::Healthy);
    w.associate(own_allocation(), "eni-c", Ipv4Addr::new(10, 0, 3, 11));
    w.lead(2);
    w.run(secs(2));
    assert_eq!(w.associations(), 1);
    w.peer("c", |peer| peer.health = Health::Unhealthy("down".into()));
    w.run(secs(3));
    assert_eq!(w.associations(), 1);
}

#[test]
fn a_silent_member_keeps_an_inherited_elastic_ip_briefly() {
    let mut w = assigned_by_c(&["b", "c", "b"], &Health::Healthy);
    w.peer("c", |peer| peer.is_reachable = false);
    w.lead(2);
    w.run(ms(1_900));
    assert_eq!(w.associations(), 0);
    w.run(secs(3));
    assert_eq!(w.associations(), 1);
}

#[test]
fn an_inherited_move_is_forgotten_after_the_read_lag() {
    let mut w = assigned_by_c(&["b", "c", "b"], &Health::Healthy);
    w.lead(2);
    w.run(secs(16));
    w.peer("c", |peer| peer.health = Health::Unhealthy("down".into()));
    w.run(secs(3));
    assert_eq!(w.associations(), 0);
}

/// The owner knows that no call has left for the move to c.
#[test]
fn an_owner_trusts_the_reads_after_its_own_cancelled_move() {
    let mut w = assigned_by_c(&["b"], &Health::Unhealthy("down".into()));
    let resources = vec![RouteResource::ElasticIp(own_allocation())];
    w.apply(Term(1), &LedgerCommand::Confirm { version: w.ledger.assignment.version, resources });
    w.lead(2);
    w.run(secs(1));
    ["c", "b"].into_iter().for_each(|who| assign_to(&mut w, who));
    w.run(secs(2));
    assert_eq!(w.associations(), 0);
}

#[test]
fn an_association_never_waits_for_routes() {
    let mut w = World::with(|setup| {
        setup.reloadable.tables = (0..150).map(|number| table(&format!("rtb-{number:x}"))).collect();
        setup.elastic_ips = vec![own_allocation()];
    });
    w.event(Event::PrivateIps(Ok(vec![SECONDARY])));
    w.routes_lead_to("eni-b");
    w.associate(own_allocation(), "eni-gone", Ipv4Addr::new(10, 0, 2, 11));
    w.claimed_long_ago_by("b", 1);
    w.peer("b", |peer| peer.health = Health::Unhealthy("connection refused".into()));
    w.lead(2);
    w.run(secs(2));
    assert_eq!(w.cloud.routes[&RouteKey::Elastic { allocation: own_allocation() }], at("eni-a"));
    w.associate(own_allocation(), "eni-other", Ipv4Addr::new(10, 0, 3, 11));
    w.run(secs(2));
    assert_eq!(w.cloud.routes[&RouteKey::Elastic { allocation: own_allocation() }], at("eni-a"), "a repair");
    assert!(w.told(is_swap).len() < 100, "the routes are still waiting for their budget");
}

/// The reads hang, and EC2 refuses a route table, whose swap is proposed again and again.
#[test]
fn other_routes_do_not_prolong_an_elastic_ips_wait_for_a_read() {
    for delay in (0..1_000).step_by(200).map(ms) {
        let mut w = World::with(|setup| setup.elastic_ips = vec![own_allocation()]);
        w.event(Event::PrivateIps(Ok(vec![SECONDARY])));
        w.associate(own_allocation(), "eni-b", SECONDARY_OF_B);
        w.claimed_long_ago_by("b", 1);
        assign_to(&mut w, "b");
        b_reports(&mut w, |peer| peer.is_quarantined = true);
        w.deny.insert(table("rtb-1"));
        w.lead(2);
        w.run(ms(100) + delay);
        w.hands.look = false;
        b_reports(&mut w, |peer| peer.health = Health::Unhealthy("connection refused".into()));
        w.run(timing::READ_WAIT + ms(50));
        assert_eq!(
            w.cloud.routes[&RouteKey::Elastic { allocation: own_allocation() }],
            at("eni-a"),
            "{delay:?}"
        );
    }
}

fn b_stalls(w: &mut World) {
    b_reports(w, |peer| peer.is_reachable = false);
    let haproxy_answers = [(name("b"), false)].into();
    w.event(Event::PortsProbed(PortProbeView { haproxy_answers, ..w.engine.contacts.view().clone() }));
}

#[test]
fn one_answered_probe_keeps_the_elastic_ip() {
    let mut w = served_by_b(|peer| peer.is_reachable = false);
    let answered = PeerConnectivity { haproxy_answers: Some(true), ..PeerConnectivity::default() };
    w.peer("c", |peer| peer.contacts = [(name("b"), answered)].into());
    b_stalls(&mut w);
    w.run(secs(5));
    assert_eq!(w.associations(), 0);
}

#[test]
fn a_waking_host_does_not_reverse_an_association() {
    let mut w = served_by_b(|peer| peer.is_quarantined = true);
    w.hands.swap = false;
    b_stalls(&mut w);
    w.until(|w| !w.air.is_empty());
    b_answers(&mut w, true);
    b_reports(&mut w, |peer| peer.is_quarantined = true);
    w.finish(&SwapOutcome::Unknown(unreachable()));
    w.until(|w| !w.air.is_empty());
    assert_eq!(w.air[0].0.eni, eni("eni-a"));
}

#[test]
fn a_drained_owner_prefers_the_elastic_ips_server() {
    let mut w = served_by_b(|_| {});
    w.raft(|view| view.nodes.get_mut(&C).expect("a member").priority = 1_000);
    w.order(1, OperatorOrder::Drain(name("a")), PausedMovePolicy::Refuse);
    w.run(ms(100));
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn haproxy_is_probed_only_if_nobody_hears_vipd() {
    let mut w = served_by_b(|_| {});
    assert_eq!(w.engine.probe_plan().unattended, [].into());
    w.peer("c", |peer| {
        peer.contacts =
            [(name("b"), PeerConnectivity { serves: Some(true), ..PeerConnectivity::default() })].into()
    });
    b_reports(&mut w, |peer| peer.is_reachable = false);
    w.run(secs(1));
    assert_eq!(w.engine.probe_plan().unattended, [].into());
}

#[test]
fn only_a_host_shutdown_moves_the_elastic_ip() {
    for is_host in [false, true] {
        let w = served_by_b(|peer| (peer.is_stopping, peer.is_host_stopping) = (true, is_host));
        assert_eq!((w.associations(), w.transfers()), (usize::from(is_host), vec![]));
    }
}

#[test]
fn a_briefly_unfit_member_keeps_its_elastic_ip() {
    let mut w = served_by_b(|peer| peer.is_quarantined = true);
    b_reports(&mut w, |peer| {
        (peer.ineligible, peer.private_ips) = (Some("it is starting".into()), [].into())
    });
    w.run(ms(2_900));
    assert_eq!(w.associations(), 0);
    w.run(ms(400));
    assert_eq!(w.associations(), 1);
}

/// The unanswered call may have moved the Elastic IP, so the owner associates it with b again once b has recovered.
#[test]
fn refusals_do_not_reassign_a_served_elastic_ip() {
    let mut w = served_by_b(|peer| peer.is_quarantined = true);
    w.hands.swap = false;
    b_reports(&mut w, |peer| peer.health = Health::Unhealthy("connection refused".into()));
    w.until(|w| !w.air.is_empty());
    b_reports(&mut w, |peer| peer.is_quarantined = true);
    w.finish(&SwapOutcome::Unknown(unreachable()));
    let refusal = CloudError::Other {
        action: "AssociateAddress",
        code: "IncorrectState".into(),
        message: String::new(),
    };
    for _ in 0..4 {
        w.until(|w| !w.air.is_empty());
        assert_eq!(w.air[0].0.eni, eni("eni-b"));
        w.run(ms(1_500));
        assert_eq!(w.ledger.assignee_of(&RouteResource::ElasticIp(own_allocation())), Some(&name("b")));
        w.finish(&SwapOutcome::Refused(refusal.clone()));
    }
}

#[test]
fn the_leadership_returns_to_the_elastic_ips_server() {
    let mut w = served_by_b(|peer| peer.port_finding = Some(UnreachablePortFinding::Unconfirmed));
    w.run(w.engine.settings.reloadable.min_hold - secs(1));
    assert_eq!(w.transfers(), []);
    w.run(secs(2));
    assert_eq!(
        (w.associations(), w.transfers().first(), w.cause()),
        (0, Some(&B), crate::ledger::SwitchoverCause::Failback)
    );
}

#[test]
fn lost_ec2_access_matters_only_for_wrong_routes() {
    for is_wrong in [true, false] {
        let mut w = served_by_b(|peer| peer.health = Health::Unhealthy("down".into()));
        w.settle();
        w.looks_fail(secs(15), &unreachable());
        let (reached, wrong) =
            (Some(w.now), is_wrong.then(|| (RouteKey::Elastic { allocation: own_allocation() }, None)));
        w.peer("c", |peer| {
            peer.ec2_reached_at = reached;
            (peer.eni, peer.private_ips) =
                (Some(eni("eni-c")), [(own_allocation(), Ipv4Addr::new(10, 0, 3, 11))].into());
            peer.wrong_routes.extend(wrong);
        });
        w.looks_fail(secs(6), &unreachable());
        assert_eq!(w.transfers().first(), is_wrong.then_some(&C));
    }
}

#[test]
fn a_rebalance_brings_the_elastic_ip_to_the_owner() {
    let mut w = served_by_b(|peer| peer.is_quarantined = true);
    assert_eq!(w.associations(), 0);
    w.request(1, RequestedAction::Rebalance, PausedMovePolicy::Refuse);
    w.run(ms(100));
    assert_eq!((w.associations(), &w.answers[..]), (1, &[(RequestId(1), Ok(ControlResponse::Applied))][..]));
}

#[test]
fn an_elastic_ip_leaves_a_drained_member() {
    let mut w = served_by_b(|peer| peer.is_quarantined = true);
    assert_eq!(w.associations(), 0);
    w.apply(Term(2), &LedgerCommand::Drain { member: name("b") });
    w.run(ms(100));
    assert_eq!(w.cloud.routes[&RouteKey::Elastic { allocation: own_allocation() }], at("eni-a"));
}

#[test]
fn only_a_near_notice_moves_an_elastic_ip() {
    for (kind, associations) in [(HostNoticeKind::ScheduledEvent, 0), (HostNoticeKind::SpotInterruption, 1)] {
        let mut w = served_by_b(|peer| peer.notice = Some(HostNotice::new(kind, None)));
        w.run(w.engine.settings.reloadable.min_hold);
        assert_eq!(
            (w.associations(), w.transfers().is_empty()),
            (associations, associations == 1),
            "{kind:?}"
        );
    }
}

#[test]
fn a_contradicted_association_is_repeated_once() {
    let mut w = World::elastic();
    w.hands.fresh_reads = false;
    w.run(secs(10));
    w.looks_fail(secs(4), &unreachable());
    assert_eq!(w.associations(), 1);
    w.looks_fail(secs(40), &unreachable());
    assert_eq!((w.associations(), w.transfers()), (2, vec![]));
}

#[test]
fn persistent_contradictions_do_not_count_as_lag() {
    let mut w = World::elastic().without_others();
    let route = RouteKey::Elastic { allocation: own_allocation() };
    w.hands.fresh_reads = false;
    w.run(secs(14));
    assert!(w.engine.may_read_lag(&route));
    w.run(secs(3));
    for _ in 0..60 {
        assert!(!w.engine.may_read_lag(&route), "after {} associations", w.associations());
        w.run(secs(1));
    }
}

const SECONDARY_OF_B: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 11);

/// The faults that keep a member from adopting an Elastic IP that was moved to it by hand.
const FAULTS: [fn(&mut PeerReport); 2] = [
    |peer| peer.health = Health::Unhealthy("down".into()),
    |peer| peer.notice = Some(HostNotice::new(HostNoticeKind::SpotInterruption, None)),
];

fn zonal_b_reports(w: &mut World, change: impl FnOnce(&mut PeerReport)) {
    w.reports("b", |peer| {
        (peer.health, peer.private_ips) = (Health::Healthy, [(own_allocation(), SECONDARY_OF_B)].into());
        change(peer);
    });
}

/// Returns an owner with zonal routing. b serves the Elastic IP.
fn zonal_at_b(failback: bool) -> World {
    let mut w = World::with(|setup| {
        super::zonal::zonal(setup);
        (setup.elastic_ips, setup.reloadable.failback) = (vec![own_allocation()], failback);
    });
    w.event(Event::PrivateIps(Ok(vec![SECONDARY])));
    w.associate(own_allocation(), "eni-b", SECONDARY_OF_B);
    w.reports("c", |_| {});
    zonal_b_reports(&mut w, |_| {});
    w.lead(1);
    w.settle();
    assert_eq!(assignee_and_target(&w), ("b", at("eni-b")));
    w
}

/// Returns an owner that has just taken over the Elastic IP from b, which has failed and recovered.
fn zonal_after_b(failback: bool) -> World {
    let mut w = zonal_at_b(failback);
    zonal_b_reports(&mut w, |peer| peer.health = Health::Unhealthy("down".into()));
    w.run(secs(1));
    zonal_b_reports(&mut w, |_| {});
    assert_eq!(assignee_and_target(&w), ("a", at("eni-a")));
    w
}

fn assignee_and_target(w: &World) -> (&str, ObservedRoute) {
    let assignee = w.ledger.assignee_of(&RouteResource::ElasticIp(own_allocation())).expect("a server");
    (assignee.as_str(), w.cloud.routes[&RouteKey::Elastic { allocation: own_allocation() }].clone())
}

/// Associates the Elastic IP with `address` on b, as an operator might. Returns true if it stays there.
fn stays_at_b(mut w: World, address: Ipv4Addr, report: impl FnOnce(&mut PeerReport)) -> bool {
    zonal_b_reports(&mut w, report);
    w.run(secs(16));
    w.associate(own_allocation(), "eni-b", address);
    w.run(secs(11));
    let (assignee, target) = assignee_and_target(&w);
    assert_eq!(target, at(&format!("eni-{assignee}")));
    let reason = &w.ledger.assignment.history.iter().last().expect("a reassignment").reason;
    assert_eq!(reason.contains("somebody has moved"), assignee == "b", "{reason}");
    assignee == "b"
}

#[test]
fn a_moved_elastic_ip_stays_only_if_served() {
    assert!(stays_at_b(zonal_after_b(false), SECONDARY_OF_B, |_| {}));
    assert!(!stays_at_b(zonal_after_b(true), SECONDARY_OF_B, |_| {}), "failback");
    assert!(!stays_at_b(zonal_after_b(false), Ipv4Addr::new(10, 0, 2, 10), |_| {}), "the primary address");
    for (number, fault) in FAULTS.into_iter().enumerate() {
        assert!(!stays_at_b(zonal_after_b(false), SECONDARY_OF_B, fault), "fault {number}");
    }
}

#[test]
fn a_moved_elastic_ip_leaves_a_failed_member() {
    for fault in FAULTS {
        let mut w = zonal_after_b(false);
        w.associate(own_allocation(), "eni-b", SECONDARY_OF_B);
        w.run(secs(11));
        assert_eq!(
            w.engine.pending_assignee(&RouteKey::Elastic { allocation: own_allocation() }),
            Some(&name("b"))
        );
        w.looks_fail(secs(8), &unreachable());
        assert_eq!(assignee_and_target(&w), ("a", at("eni-b")));
        zonal_b_reports(&mut w, fault);
        w.looks_fail(ms(100), &unreachable());
        assert_eq!(assignee_and_target(&w), ("a", at("eni-a")));
    }
}

#[test]
fn a_correct_read_clears_a_misplaced_elastic_ip() {
    let mut w = zonal_after_b(false);
    w.associate(own_allocation(), "eni-b", SECONDARY_OF_B);
    w.run(secs(11));
    w.associate(own_allocation(), "eni-a", SECONDARY);
    w.run(secs(2));
    let before = w.associations();
    zonal_b_reports(&mut w, |peer| peer.health = Health::Unknown("no answer".into()));
    w.looks_fail(secs(15), &unreachable());
    assert_eq!(w.associations(), before);
}

#[test]
fn a_lagging_read_reassigns_no_elastic_ip() {
    for is_reelected in [false, true] {
        let mut w = zonal_after_b(false);
        if is_reelected {
            w.lead(2);
        }
        w.associate(own_allocation(), "eni-b", SECONDARY_OF_B);
        w.run(secs(13));
        assert_eq!(assignee_and_target(&w), ("a", at("eni-b")));
        w.run(secs(4));
        assert_eq!(assignee_and_target(&w), ("b", at("eni-b")));
    }
}

/// The first read of the new owner is out of date, so it cancels a move that EC2 has carried out.
#[test]
fn an_inherited_move_stays_on_a_host_that_has_paused() {
    for (is_inherited, assignee) in [(true, "b"), (false, "a")] {
        let mut w = zonal_after_b(false);
        w.settle();
        w.follow(2, Some(B));
        w.claimed_long_ago_by("b", 2);
        if is_inherited {
            assign_to(&mut w, "b");
        }
        w.reports("c", |_| {});
        b_stalls(&mut w);
        w.lead(3);
        w.acknowledge();
        w.apply_next();
        assign_to(&mut w, "a");
        w.run(ms(1_500));
        zonal_b_reports(&mut w, |_| {});
        b_answers(&mut w, true);
        w.run(secs(1));
        assert_eq!(assignee_and_target(&w), ("a", at("eni-a")));
        w.associate(own_allocation(), "eni-b", SECONDARY_OF_B);
        w.run(secs(20));
        assert_eq!(assignee_and_target(&w), (assignee, at(&format!("eni-{assignee}"))));
    }
}

/// When the reads catch up, b's vipd is away and its HAProxy serves.
#[test]
fn an_inherited_move_stays_on_a_member_whose_vipd_restarts() {
    for (is_inherited, target) in [(true, "eni-b"), (false, "eni-a")] {
        let mut w = zonal_after_b(false);
        w.settle();
        w.follow(2, Some(B));
        w.claimed_long_ago_by("b", 2);
        if is_inherited {
            assign_to(&mut w, "b");
        }
        w.reports("c", |_| {});
        zonal_b_reports(&mut w, |peer| (peer.is_reachable, peer.has_exited) = (false, true));
        b_answers(&mut w, true);
        w.lead(3);
        w.acknowledge();
        w.apply_next();
        assign_to(&mut w, "a");
        w.run(secs(2));
        w.forget();
        w.associate(own_allocation(), "eni-b", SECONDARY_OF_B);
        w.run(secs(20));
        assert_eq!(assignee_and_target(&w).1, at(target));
        assert_eq!(w.told(is_association).len(), usize::from(!is_inherited));
    }
}

/// The former assignee has recovered meanwhile, but does not get the Elastic IP back.
#[test]
fn an_ineffective_association_is_repeated() {
    let mut w = zonal_at_b(false);
    w.hands.fresh_reads = false;
    zonal_b_reports(&mut w, |peer| peer.health = Health::Unhealthy("down".into()));
    w.run(secs(1));
    zonal_b_reports(&mut w, |_| {});
    w.hands.fresh_reads = true;
    w.run(secs(17));
    assert_eq!(assignee_and_target(&w), ("a", at("eni-a")));
}
