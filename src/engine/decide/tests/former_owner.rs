//! The relay on a former owner: how long it serves its connections, and when it removes its address.

use std::assert_matches;
use std::time::Duration;

use super::world::*;
use crate::decide::*;
use crate::ledger::{MOVES_KEPT, MoveKind};
use vipd_model::*;

pub(super) const LIMIT: Duration = Duration::from_mins(10);

pub(super) fn has_relay(peer: &mut PeerReport) {
    peer.has_addresses = true;
    peer.relay = Some(RelayReport::default());
}

/// Returns the owner of a group in which every member has the relay.
pub(super) fn owner() -> World {
    owner_with(|_| {})
}

fn owner_with(change: impl FnOnce(&mut Setup)) -> World {
    let mut w = World::steady_with(|s| {
        s.relay_limit = LIMIT;
        change(s);
    });
    w.peer("b", has_relay);
    w.peer("c", has_relay);
    w.relay_finds(|_| {});
    w.forget();
    w
}

impl World {
    pub(super) fn relay_plan(&self) -> RelayPlan {
        let plan = |effect: &Effect| match effect {
            Effect::Relay(plan) => Some(plan.clone()),
            _ => None,
        };
        self.past_effects.iter().rev().find_map(|(_, effect)| plan(effect)).unwrap_or_default()
    }

    /// Delivers the relay's view. Apart from `change`, this host has five connections, and b and c answer probes and
    /// have the address.
    pub(super) fn relay_finds(&mut self, change: impl FnOnce(&mut RelayView)) {
        self.jump(ms(1));
        let state =
            Some(ProbedHostState { has_address: true, has_traffic: false, ..ProbedHostState::default() });
        let probed = TunnelProbeResult { sent_at: self.now, heard_at: self.now, state, misses: 0 };
        let probed = [(name("b"), probed), (name("c"), probed)].into();
        let mut view =
            RelayView { tunnel_probes: probed, connections: Some((self.now, 5)), ..RelayView::default() };
        change(&mut view);
        self.event(Event::Relay(view));
    }

    pub(super) fn relay_counts(&mut self, connections: usize) {
        self.relay_finds(|view| view.connections = view.connections.map(|(at, _)| (at, connections)));
    }

    pub(super) fn haproxy_freezes(&mut self) -> Vec<Effect> {
        self.event(Event::Health(HealthSummary {
            is_frozen: true,
            ..Health::Unhealthy("down".into()).into()
        }))
    }

    fn reported_connections(&self) -> Option<u64> {
        self.engine.relay_report(self.now).map(|report| report.open_connections)
    }

    /// Makes a planned move from this member to b, with five connections open here.
    pub(super) fn moves_to_b(&mut self) {
        self.ask(1, Some("b"), TransferMode::Execute);
        self.apply_all();
        assert_eq!(self.transfers(), [B]);
        let term = self.view.term.0 + 1;
        self.follow(term, Some(B));
        self.claimed_by("b", term, &[]);
        assert_eq!(self.claim().kind, MoveKind::Switchover);
        self.routes_lead_to("eni-b");
        self.end_move(true);
        self.relay_counts(5);
    }

    /// Returns this member 2 s after a planned move to b. It still serves five connections.
    pub(super) fn former_owner() -> World {
        let mut w = owner();
        w.moves_to_b();
        w.run(secs(2));
        assert_eq!(w.present.len(), 1);
        w
    }

    /// b hands the VIP back.
    fn b_hands_back(&mut self) {
        let term = self.view.term.0;
        self.hand_over("b", "a", term);
        self.lead(term + 1);
        self.acknowledge();
        self.apply_all();
    }
}

/// Alters the relay's view so that `who` has not answered probes for `silence`.
pub(super) fn silent(who: &str, silence: Duration) -> impl FnOnce(&mut RelayView) {
    move |view| {
        let probed = view.tunnel_probes.get_mut(&name(who)).unwrap();
        (probed.heard_at, probed.misses) = (probed.sent_at.before(silence), silence.as_secs() as u32);
    }
}

fn is_add(effect: &Effect) -> bool {
    matches!(effect, Effect::AddAddress(..))
}

fn limits(w: &World) -> Vec<Duration> {
    let limit = |effect: &Effect| match effect {
        Effect::LimitAddress(_, limit) => Some(*limit),
        _ => None,
    };
    w.past_effects.iter().filter_map(|(_, effect)| limit(effect)).collect()
}

#[test]
fn a_move_predicts_connection_resets() {
    type Case = (&'static str, fn(&mut World));
    let cases: [Case; 7] = [
        ("relay.limit_s is 0 on a", |_| {}),
        ("a cannot keep them: no module vxlan", |w| {
            w.relay_finds(|view| view.problem = Some("no module vxlan".into()))
        }),
        ("b cannot forward them: no nft", |w| {
            w.peer("b", |p| {
                p.relay = Some(RelayReport { problem: Some("no nft".into()), ..RelayReport::default() })
            });
        }),
        ("b has relay.limit_s = 0", |w| drop(w.peer("b", |p| p.relay = None))),
        (
            "no packet gets through the tunnel to b and back: open UDP 7400 between the members, and allow outbound \
             packets on the interface vipd7400",
            |w| w.relay_finds(silent("b", secs(3))),
        ),
        ("HAProxy on a is unhealthy", |w| drop(w.haproxy_freezes())),
        ("the answers of a would not arrive: its source/dest check is on", |w| {
            w.event(Event::Ineligible(Some("its source/dest check is on".into())));
        }),
    ];
    for (why, change) in cases {
        let limit = if why.starts_with("relay.limit_s") { Duration::ZERO } else { LIMIT };
        let mut w = owner_with(|s| s.relay_limit = limit);
        change(&mut w);
        assert_eq!(w.engine.why_move_resets_connections(&name("b")).as_deref(), Some(why));
    }
    let mut w = owner();
    w.order(1, OperatorOrder::Drain(name("a")), PausedMovePolicy::Refuse);
    w.apply_all();
    assert_eq!(w.engine.why_move_resets_connections(&name("b")), None, "a drained owner keeps them");
}

/// The kernel needs the address to send the resets at vipd's limit.
#[test]
fn fault_23_the_address_outlasts_the_limit_on_a_fast_clock() {
    let w = World::former_owner();
    let [limit] = limits(&w)[..] else { panic!("one limit: {:?}", limits(&w)) };
    let lasts = limit.div_f64(1.083_333);
    assert!(lasts > LIMIT && lasts <= LIMIT + timing::CONNECTION_CLOSE_WAIT + ms(1), "{limit:?}");
}

/// The member becomes the owner again while its address is being removed.
#[test]
fn a_returning_owner_takes_no_connection_during_a_removal() {
    let mut w = World::former_owner();
    w.hands.address = false;
    w.relay_counts(0);
    w.run(ms(50));
    assert_eq!(w.address_changes, [Effect::RemoveAddress(vip())]);
    w.b_hands_back();
    w.run(ms(10));
    assert!(w.open() && !w.present.is_empty());
    assert_eq!(w.relay_plan().claim, None, "clients would be sent to an address that is being removed");
    w.change_addresses();
    assert_eq!(w.relay_plan().claim, None, "the address is gone");
    w.change_addresses();
    assert_eq!(w.relay_plan().directions.new_connections_to, Some(name("a")));
}

#[test]
fn the_address_stays_until_connections_end() {
    let mut w = World::former_owner();
    assert_eq!(w.relay_plan().socket_action, ClientSocketAction::Count);
    w.run_by(secs(300), ms(100));
    assert_eq!(w.reported_connections(), Some(5));
    w.relay_counts(0);
    w.run(ms(50));
    assert!(w.present.is_empty());
    assert_eq!(
        (w.reported_connections(), w.relay_plan().socket_action),
        (Some(0), ClientSocketAction::Ignore)
    );
}

#[test]
fn an_outdated_count_removes_no_address() {
    let mut w = owner();
    let before = w.now;
    w.jump(ms(10));
    w.moves_to_b();
    w.relay_finds(|view| view.connections = Some((before, 0)));
    w.run(secs(3));
    assert_eq!(w.present.len(), 1);
}

/// Removing the address is final, so a short silence of the owner must not cause it.
#[test]
fn the_address_outlasts_brief_packet_loss() {
    let mut w = World::former_owner();
    w.relay_finds(silent("b", secs(14)));
    w.run(secs(2));
    assert_eq!(w.present.len(), 1);
}

/// The owner's probes are answered, so the rules of an earlier process still work.
#[test]
fn the_address_outlasts_a_failed_setup() {
    let mut w = World::former_owner();
    w.relay_finds(|view| view.problem = Some("nft timed out".to_owned()));
    w.run(secs(5));
    assert_eq!(w.present.len(), 1);
}

#[test]
fn connections_outlast_a_brief_stall() {
    let mut w = World::former_owner();
    for _ in 0..3 {
        w.haproxy_freezes();
        w.run(ms(1_400));
        assert_eq!(
            (w.reported_connections(), w.relay_plan().socket_action),
            (Some(5), ClientSocketAction::Count)
        );
        w.event(Event::Health(Health::Healthy.into()));
        w.run(ms(100));
    }
    assert_eq!(w.present.len(), 1);
}

#[test]
fn connections_outlast_a_failed_check() {
    let mut w = World::former_owner();
    w.unhealthy();
    w.run(secs(5));
    assert_eq!(w.reported_connections(), Some(5));
    assert_eq!(w.present.len(), 1);
}

/// Routes still lead here, so the clients' packets would otherwise go to these sockets for as long as EC2 is down.
#[test]
fn a_frozen_haproxys_connections_are_closed() {
    let mut w = owner();
    w.haproxy_freezes();
    w.apply_all();
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &[]);
    w.relay_counts(5);
    w.run(secs(2));
    assert_eq!((w.relay_plan().socket_action, w.present.len()), (ClientSocketAction::Close, 1));
    w.relay_counts(0);
    assert_eq!(w.relay_plan().socket_action, ClientSocketAction::Ignore);
}

#[test]
fn a_brief_freeze_keeps_the_address() {
    let mut w = World::former_owner();
    w.haproxy_freezes();
    w.run(ms(1_400));
    assert_eq!((w.present.len(), w.reported_connections()), (1, Some(5)));
    w.run(ms(200));
    assert!(w.present.is_empty());
}

#[test]
fn closing_connections_ends_after_the_limit() {
    let mut w = World::former_owner();
    w.run(LIMIT);
    assert_eq!(w.relay_plan().socket_action, ClientSocketAction::Close);
    w.run(secs(120));
    assert_eq!(w.relay_plan().socket_action, ClientSocketAction::Ignore);
}

#[test]
fn a_plain_follower_closes_no_connection() {
    let mut w = World::with(|s| s.relay_limit = LIMIT);
    w.claimed_by("b", 1, &[]);
    w.relay_counts(5);
    assert_eq!(w.relay_plan().socket_action, ClientSocketAction::Ignore);
}

#[test]
fn a_former_owner_serves_what_it_cannot_forward() {
    for (owner_answers, keeps_address) in [(true, false), (false, true)] {
        let mut w = owner();
        w.moves_to_b();
        let now = w.now;
        w.relay_finds(|view| {
            silent("b", if owner_answers { ms(0) } else { secs(3) })(view);
            (view.connections, view.has_traffic) = (Some((now, 0)), true);
        });
        w.run(secs(10));
        assert_eq!(!w.present.is_empty(), keeps_address);
    }
}

/// The lag counts from EC2's confirmation of the move.
#[test]
fn route_lag_ends_with_the_last_packet() {
    let mut w = owner();
    let confirmed = w.now;
    w.moves_to_b();
    assert_eq!(w.engine.report(w.now).forwarding.route_lag, None, "no packet has entered here");
    w.run(secs(5));
    w.relay_finds(|view| (view.last_packet_at, view.has_traffic) = (Some(confirmed + secs(4)), true));
    w.relay_finds(|view| view.last_packet_at = Some(confirmed + secs(4)));
    assert_eq!(w.engine.report(w.now).forwarding.route_lag, Some(secs(4)));
    assert_eq!(w.stories(|notice| *notice == LogNotice::TrafficEnded { lag: secs(4) }), 1);
    w.run_by(secs(200), ms(100));
    let now = w.now;
    w.relay_finds(|view| (view.last_packet_at, view.has_traffic) = (Some(now), true));
    w.relay_finds(|view| view.last_packet_at = Some(now));
    assert_eq!(
        w.engine.report(w.now).forwarding.route_lag,
        Some(secs(4)),
        "such late traffic comes from a manual route change"
    );
    assert_eq!(w.stories(|notice| matches!(notice, LogNotice::TrafficEnded { .. })), 1);
}

#[test]
fn the_limit_removes_the_address_despite_connections() {
    let mut w = World::former_owner();
    w.run_by(LIMIT - secs(4), ms(100));
    assert_eq!(w.present.len(), 1);
    w.run_by(secs(4), ms(100));
    assert!(w.present.is_empty());
    assert_eq!(w.relay_plan().socket_action, ClientSocketAction::Close);
}

/// The ledger keeps only the last 256 moves, so this member's own move drops out of it.
#[test]
fn a_former_owner_outlasts_the_move_history() {
    let mut w = World::former_owner();
    for n in 0..=MOVES_KEPT {
        let (from, to, id) = if n % 2 == 0 { ("b", "c", C) } else { ("c", "b", B) };
        let term = w.view.term.0;
        w.hand_over(from, to, term);
        w.follow(term + 1, Some(id));
        w.claimed_by(to, term + 1, &[]);
        w.end_move(true);
    }
    assert!(w.ledger.moves.iter().all(|one| one.from != Some(name("a"))));
    w.run(secs(2));
    assert_eq!(w.present.len(), 1);
}

/// The clients of that route cannot reach any other member.
#[test]
fn a_routed_address_gets_no_limit() {
    let mut w = owner();
    w.ask(1, Some("b"), TransferMode::Execute);
    w.apply_all();
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &[]);
    w.run_by(LIMIT * 2, secs(1));
    assert!(limits(&w).is_empty() && w.present.len() == 1);
    w.routes_lead_to("eni-b");
    w.run_by(secs(20), ms(100));
    assert!(w.present.is_empty(), "the limit has passed");
}

#[test]
fn a_deposed_owner_serves_its_connections_too() {
    let mut w = owner();
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &[]);
    assert_eq!(w.claim().kind, MoveKind::Failover);
    w.routes_lead_to("eni-b");
    w.end_move(true);
    w.relay_counts(5);
    w.run(secs(2));
    assert_eq!((w.present.len(), w.reported_connections()), (1, Some(5)));
}

#[test]
fn an_unfit_former_owner_releases_its_address() {
    let cases: [fn(&mut World); 6] = [
        |w| drop(w.haproxy_freezes()),
        |w| drop(w.event(Event::Ineligible(Some("its source/dest check is on".into())))),
        |w| w.relay_finds(silent("b", secs(15))),
        |w| {
            w.relay_finds(|view| view.problem = Some("the table is gone".to_owned()));
            let report = RelayReport { unreached: [name("a")].into(), ..RelayReport::default() };
            w.peer("b", |p| p.relay = Some(report));
        },
        |w| drop(w.peer("b", |p| p.relay = None)),
        |w| drop(w.raft(|v| v.removal_index = Some(99))),
    ];
    for change in cases {
        let mut w = World::former_owner();
        change(&mut w);
        w.run(secs(2));
        if w.engine.health().is_unhealthy() {
            // The relay has closed the connections.
            w.relay_counts(0);
            w.run(ms(10));
        }
        assert!(w.present.is_empty());
    }
}

/// Otherwise the kernel would remove the new owner's address when the old limit expires.
#[test]
fn a_returning_owner_lifts_the_limit_before_swapping() {
    let mut w = World::former_owner();
    assert_eq!(limits(&w).len(), 1);
    w.hands.address = false;
    w.forget();
    w.b_hands_back();
    w.run(ms(1));
    assert_eq!(w.told(is_add).len(), 1);
    assert!(w.told(is_swap).is_empty());
    w.change_addresses();
    w.run(ms(1));
    assert!(!w.told(is_swap).is_empty());
    w.hands.address = true;
    w.run(secs(5));
    assert_eq!(w.told(is_add).len(), 1, "once is enough");
}

/// Otherwise the pending limit could reach the kernel last, and stay in force.
#[test]
fn lifting_the_limit_waits_for_a_pending_one() {
    let mut w = owner();
    w.moves_to_b();
    w.hands.address = false;
    w.run(ms(1_100));
    assert_matches!(w.address_changes[..], [Effect::LimitAddress(..)]);
    w.forget();
    w.b_hands_back();
    w.run(ms(10));
    assert!(w.told(is_add).is_empty() && w.told(is_swap).is_empty());
    w.change_addresses();
    w.run(ms(1));
    assert_eq!(w.told(is_add).len(), 1);
}

#[test]
fn a_timed_out_limit_is_lifted_too() {
    let mut w = owner();
    w.moves_to_b();
    w.hands.address = false;
    w.run(ms(1_100));
    assert_matches!(std::mem::take(&mut w.address_changes)[..], [Effect::LimitAddress(..)]);
    w.event(Event::AddressTimedOut { vip: vip(), error: "no answer".into() });
    w.forget();
    w.b_hands_back();
    w.run(secs(1));
    assert_eq!(w.told(is_add).len(), 1);
}

#[test]
fn the_limit_is_lifted_despite_another_handover() {
    let mut w = owner();
    w.moves_to_b();
    w.run(secs(2));
    w.forget();
    let term = w.view.term.0;
    w.hand_over("b", "a", term);
    w.lead(term + 1);
    w.acknowledge();
    w.unhealthy();
    w.apply_all();
    assert!(w.told(is_add).is_empty(), "it hands over");
    assert_eq!(w.told(|effect| matches!(effect, Effect::RenewAddress(_))).len(), 1);
}

#[test]
fn a_restarted_member_lifts_an_inherited_limit() {
    let mut w = World::with(|s| s.relay_limit = LIMIT);
    w.put_addresses();
    w.claimed_by("b", 1, &[]);
    w.forget();
    w.lead(2);
    w.acknowledge();
    w.apply_all();
    assert_eq!(w.told(is_add).len(), 1, "an earlier process may have limited it");
}

#[test]
fn a_restart_does_not_extend_the_limit() {
    let mut w = World::restarted(|s| s.relay_limit = LIMIT);
    w.peer("b", has_relay);
    w.put_addresses();
    w.routes_lead_to("eni-b");
    w.claimed_by("a", 1, &[]);
    w.now = w.now + secs(100);
    w.hand_over("a", "b", 1);
    let at = w.wall();
    w.now = w.now + secs(400);
    w.claimed_at("b", 2, &[], at);
    w.end_move(true);
    w.run_by(secs(190), ms(100));
    assert_eq!(w.present.len(), 1);
    let [limit] = limits(&w)[..] else { panic!("one limit: {:?}", limits(&w)) };
    assert!(limit <= timing::on_slewed_clock(secs(200) + timing::CONNECTION_CLOSE_WAIT), "{limit:?}");
    w.run_by(secs(15), ms(100));
    assert!(w.present.is_empty());
}

/// The new owner's wall clock is more than a minute behind this member's.
#[test]
fn the_limit_ignores_wall_clocks() {
    let limit = secs(60);
    let mut w = owner_with(|s| s.relay_limit = limit);
    w.ask(1, Some("b"), TransferMode::Execute);
    w.apply_all();
    let term = w.view.term.0 + 1;
    w.follow(term, Some(B));
    assert!(w.wall().0 > 60_000);
    w.claimed_at("b", term, &[], WallMs(0));
    w.routes_lead_to("eni-b");
    w.end_move(true);
    w.run_by(limit - secs(1), ms(100));
    assert_eq!(w.present.len(), 1);
    w.run_by(secs(2), ms(100));
    assert!(w.present.is_empty());
}

#[test]
fn vipd_may_exit_once_the_address_is_limited() {
    let mut w = owner();
    w.moves_to_b();
    w.run(ms(500));
    assert!(!w.engine.may_exit_with_address(w.now), "packets may still be on their way here");
    w.run(ms(530));
    assert!(w.engine.may_exit_with_address(w.now));

    let mut w = owner_with(|s| s.address_lifetime = Some(secs(3)));
    w.moves_to_b();
    w.run(secs(2));
    assert!(w.engine.may_exit_with_address(w.now) && limits(&w).is_empty(), "it has a shorter lifetime");
}

#[test]
fn forwarding_outlasts_vipd_while_routes_may_lag() {
    let mut w = owner();
    w.moves_to_b();
    w.relay_counts(0);
    w.run_by(secs(100), ms(100));
    assert!(w.present.is_empty() && w.relay_plan().outlasts_vipd);
    w.run_by(secs(30), ms(100));
    assert!(!w.relay_plan().outlasts_vipd);
    w.relay_finds(|view| view.has_traffic = true);
    assert!(w.relay_plan().outlasts_vipd);
}
