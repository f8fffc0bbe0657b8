//! The relay on a former owner: how long it serves its connections, and what becomes of its address.

use std::time::Duration;

use super::world::*;
use crate::decide::*;
use crate::ledger::{Kind, MOVES_KEPT};
use vipd_model::*;

pub(super) const LIMIT: Duration = Duration::from_secs(600);

pub(super) fn takes_part(peer: &mut Peer) {
    peer.has_addresses = true;
    peer.relay = Some(RelayReport::default());
}

/// The owner of a group that has the relay.
pub(super) fn owner() -> World {
    owner_with(|_| {})
}

fn owner_with(change: impl FnOnce(&mut Setup)) -> World {
    let mut w = World::steady_with(|s| {
        s.relay_limit = LIMIT;
        change(s);
    });
    w.peer("b", takes_part);
    w.peer("c", takes_part);
    w.finds(|_| {});
    w.forget();
    w
}

impl World {
    pub(super) fn plan(&self) -> RelayPlan {
        let plan = |effect: &Effect| match effect {
            Effect::Relay(plan) => Some(plan.clone()),
            _ => None,
        };
        self.past.iter().rev().find_map(|(_, effect)| plan(effect)).unwrap_or_default()
    }

    /// The relay's task finds five connections here, and that b and c answer and have the address, apart from `change`.
    pub(super) fn finds(&mut self, change: impl FnOnce(&mut RelayView)) {
        self.pass(ms(1));
        let state = Some(HostState { has_address: true, has_traffic: false, ..HostState::default() });
        let probed = Probed { asked: self.now, heard: self.now, state, misses: 0 };
        let probed = [(name("b"), probed), (name("c"), probed)].into();
        let mut view = RelayView { probed, connections: Some((self.now, 5)), ..RelayView::default() };
        change(&mut view);
        self.event(Event::Relay(view));
    }

    pub(super) fn counts(&mut self, connections: usize) {
        self.finds(|view| view.connections = view.connections.map(|(at, _)| (at, connections)));
    }

    fn reports_open(&self) -> Option<u64> {
        self.engine.relay_report(self.now).map(|report| report.open)
    }

    /// A planned move from this member to b, with open connections.
    pub(super) fn moves_to_b(&mut self) {
        self.ask(1, Some("b"), TransferMode::Do);
        self.apply_all();
        assert_eq!(self.transfers(), [B]);
        let term = self.view.term.0 + 1;
        self.follow(term, Some(B));
        self.claimed_by("b", term, &[]);
        assert_eq!(self.claim().kind, Kind::Switchover);
        self.routes_lead_to("eni-b");
        self.moved(true);
        self.counts(5);
    }

    /// b owns after a planned move from this member, which still serves five connections.
    pub(super) fn former() -> World {
        let mut w = owner();
        w.moves_to_b();
        w.run(secs(2));
        assert_eq!(w.present.len(), 1);
        w
    }

    /// b hands the VIP back.
    fn comes_back(&mut self) {
        let term = self.view.term.0;
        self.hand_over("b", "a", term);
        self.lead(term + 1);
        self.acknowledge();
        self.apply_all();
    }
}

/// The member has not answered probes for so long.
pub(super) fn silent(who: &str, silence: Duration) -> impl FnOnce(&mut RelayView) {
    move |view| {
        let probed = view.probed.get_mut(&name(who)).unwrap();
        (probed.heard, probed.misses) = (probed.asked.before(silence), silence.as_secs() as u32);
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
    w.past.iter().filter_map(|(_, effect)| limit(effect)).collect()
}

#[test]
fn a_move_that_resets_connections_is_known_beforehand() {
    type Case = (&'static str, fn(&mut World));
    let cases: [Case; 7] = [
        ("relay.limit_s is 0 on a", |_| {}),
        ("a cannot keep them: no module vxlan", |w| {
            w.finds(|view| view.problem = Some("no module vxlan".into()))
        }),
        ("b cannot forward them: no nft", |w| {
            w.peer("b", |p| {
                p.relay = Some(RelayReport { problem: Some("no nft".into()), ..RelayReport::default() })
            });
        }),
        ("b runs an older version of vipd, or has relay.limit_s = 0", |w| {
            drop(w.peer("b", |p| p.relay = None))
        }),
        (
            "no packet gets through the tunnel to b and back: open UDP 7400 between the members, and allow outbound \
             packets on the interface vipd7400",
            |w| w.finds(silent("b", secs(3))),
        ),
        ("HAProxy on a is unhealthy", |w| drop(w.unhealthy())),
        ("the answers of a would not arrive: its source/dest check is on", |w| {
            w.event(Event::Ineligible(Some("its source/dest check is on".into())));
        }),
    ];
    for (why, change) in cases {
        let limit = if why.starts_with("relay.limit_s") { Duration::ZERO } else { LIMIT };
        let mut w = owner_with(|s| s.relay_limit = limit);
        change(&mut w);
        assert_eq!(w.engine.resets_connections(&name("b")).as_deref(), Some(why));
    }
    let mut w = owner();
    w.order(1, Directive::Drain(name("a")), WhilePaused::Refuse);
    w.apply_all();
    assert_eq!(w.engine.resets_connections(&name("b")), None, "a drained owner keeps them");
}

#[test]
fn a_former_owner_keeps_its_address_until_its_connections_have_ended() {
    let mut w = World::former();
    assert_eq!(w.plan().sockets, Sockets::Count);
    let [limit] = limits(&w)[..] else { panic!("one limit: {:?}", limits(&w)) };
    assert!(limit <= LIMIT + timing::CLOSE_WAIT && limit > LIMIT, "vipd comes before the kernel: {limit:?}");
    w.run_by(secs(300), ms(100));
    assert_eq!(w.reports_open(), Some(5));
    w.counts(0);
    w.run(ms(50));
    assert!(w.present.is_empty());
    assert_eq!((w.reports_open(), w.plan().sockets), (Some(0), Sockets::Ignore));
}

#[test]
fn a_count_from_before_the_move_does_not_remove_the_address() {
    let mut w = owner();
    let before = w.now;
    w.pass(ms(10));
    w.moves_to_b();
    w.finds(|view| view.connections = Some((before, 0)));
    w.run(secs(3));
    assert_eq!(w.present.len(), 1);
}

/// The address would not come back.
#[test]
fn a_former_owner_keeps_its_address_while_a_few_packets_are_lost() {
    let mut w = World::former();
    w.finds(silent("b", secs(14)));
    w.run(secs(2));
    assert_eq!(w.present.len(), 1);
}

#[test]
fn a_former_owner_keeps_its_connections_while_haproxy_stalls_briefly() {
    let mut w = World::former();
    for _ in 0..3 {
        w.unhealthy();
        w.run(ms(1_400));
        assert_eq!((w.reports_open(), w.plan().sockets), (Some(5), Sockets::Count));
        w.event(Event::Health(Health::Healthy.into()));
        w.run(ms(100));
    }
    assert_eq!(w.present.len(), 1);
}

#[test]
fn a_former_owner_keeps_its_connections_while_a_check_says_no() {
    let mut w = World::former();
    let health = Health::Unhealthy("external check maintenance: exit status: 1".into());
    w.event(Event::Health(vipd_model::Checkup { spread: secs(1), ..health.into() }));
    w.run(secs(5));
    assert_eq!(w.reports_open(), Some(5));
    assert_eq!(w.present.len(), 1);
}

/// Their packets would otherwise end in these sockets for as long as EC2 is down.
#[test]
fn a_frozen_haproxys_connections_are_closed_while_routes_still_lead_here() {
    let mut w = owner();
    w.unhealthy();
    w.apply_all();
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &[]);
    w.counts(5);
    w.run(secs(2));
    assert_eq!((w.plan().sockets, w.present.len()), (Sockets::Close, 1));
    w.counts(0);
    assert_eq!(w.plan().sockets, Sockets::Ignore);
}

#[test]
fn a_former_owner_with_a_frozen_haproxy_gives_up_the_address_and_its_connections() {
    let mut w = World::former();
    w.unhealthy();
    w.run(secs(2));
    assert!(w.present.is_empty());
}

#[test]
fn a_member_that_has_owned_the_vip_long_ago_closes_no_connection() {
    let mut w = World::former();
    w.run(LIMIT);
    assert_eq!(w.plan().sockets, Sockets::Close);
    w.run(secs(120));
    assert_eq!(w.plan().sockets, Sockets::Ignore);
}

#[test]
fn a_member_that_has_never_owned_the_vip_closes_no_connection() {
    let mut w = World::with(|s| s.relay_limit = LIMIT);
    w.claimed_by("b", 1, &[]);
    w.counts(5);
    assert_eq!(w.plan().sockets, Sockets::Ignore);
}

#[test]
fn a_former_owner_that_cannot_forward_serves_the_clients_of_a_late_route() {
    for (owner_answers, keeps_address) in [(true, false), (false, true)] {
        let mut w = owner();
        w.moves_to_b();
        let now = w.now;
        w.finds(|view| {
            silent("b", if owner_answers { ms(0) } else { secs(3) })(view);
            (view.connections, view.has_traffic) = (Some((now, 0)), true);
        });
        w.run(secs(10));
        assert_eq!(!w.present.is_empty(), keeps_address);
    }
}

#[test]
fn the_route_lag_counts_from_ec2s_confirmation_to_the_last_packet() {
    let mut w = owner();
    let confirmed = w.now;
    w.moves_to_b();
    assert_eq!(w.engine.route_lag(), None, "no packet has entered here");
    w.run(secs(5));
    w.finds(|view| (view.entered, view.has_traffic) = (Some(confirmed + secs(4)), true));
    w.finds(|view| view.entered = Some(confirmed + secs(4)));
    assert_eq!(w.engine.route_lag(), Some(secs(4)));
    assert_eq!(w.stories(|notice| *notice == Notice::TrafficEnded { lag: secs(4) }), 1);
    w.run_by(secs(200), ms(100));
    let now = w.now;
    w.finds(|view| (view.entered, view.has_traffic) = (Some(now), true));
    w.finds(|view| view.entered = Some(now));
    assert_eq!(w.engine.route_lag(), Some(secs(4)), "somebody has changed a route by hand");
    assert_eq!(w.stories(|notice| matches!(notice, Notice::TrafficEnded { .. })), 1);
}

#[test]
fn at_the_limit_the_address_goes_whatever_is_open() {
    let mut w = World::former();
    w.run_by(LIMIT - secs(4), ms(100));
    assert_eq!(w.present.len(), 1);
    w.run_by(secs(4), ms(100));
    assert!(w.present.is_empty());
    assert_eq!(w.plan().sockets, Sockets::Close);
}

/// The ledger keeps the newest 256 moves.
#[test]
fn a_former_owner_serves_however_often_the_vip_moves_on() {
    let mut w = World::former();
    for n in 0..=MOVES_KEPT {
        let (from, to, id) = if n % 2 == 0 { ("b", "c", C) } else { ("c", "b", B) };
        let term = w.view.term.0;
        w.hand_over(from, to, term);
        w.follow(term + 1, Some(id));
        w.claimed_by(to, term + 1, &[]);
        w.moved(true);
    }
    assert!(w.ledger.moves.iter().all(|one| one.from != Some(name("a"))));
    w.run(secs(2));
    assert_eq!(w.present.len(), 1);
}

/// The route leads here, so that clients without another way come here.
#[test]
fn the_address_gets_no_limit_while_a_route_leads_here() {
    let mut w = owner();
    w.ask(1, Some("b"), TransferMode::Do);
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
fn an_owner_that_lost_the_vip_in_a_failover_serves_its_connections_too() {
    let mut w = owner();
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &[]);
    assert_eq!(w.claim().kind, Kind::Failover);
    w.routes_lead_to("eni-b");
    w.moved(true);
    w.counts(5);
    w.run(secs(2));
    assert_eq!((w.present.len(), w.reports_open()), (1, Some(5)));
}

#[test]
fn one_that_does_not_serve_or_cannot_take_part_lets_go_as_ever() {
    let cases: [fn(&mut World); 6] = [
        |w| drop(w.unhealthy()),
        |w| drop(w.event(Event::Ineligible(Some("its source/dest check is on".into())))),
        |w| w.finds(silent("b", secs(15))),
        |w| w.finds(|view| view.problem = Some("the table is gone".to_owned())),
        |w| drop(w.peer("b", |p| p.relay = None)),
        |w| drop(w.raft(|v| v.removed = Some(99))),
    ];
    for change in cases {
        let mut w = World::former();
        change(&mut w);
        w.run(secs(2));
        if w.engine.health().is_unhealthy() {
            // The relay has closed the connections.
            w.counts(0);
            w.run(ms(10));
        }
        assert!(w.present.is_empty());
    }
}

/// The kernel would remove it from the owner at the limit.
#[test]
fn an_owner_that_gets_the_vip_back_makes_the_address_last_before_the_first_route_moves() {
    let mut w = World::former();
    assert_eq!(limits(&w).len(), 1);
    w.hands.address = false;
    w.forget();
    w.comes_back();
    w.run(ms(1));
    assert_eq!(w.told(is_add).len(), 1);
    assert!(w.told(is_swap).is_empty());
    w.try_addresses();
    w.run(ms(1));
    assert!(!w.told(is_swap).is_empty());
    w.hands.address = true;
    w.run(secs(5));
    assert_eq!(w.told(is_add).len(), 1, "once is enough");
}

/// A limit that is on its way to the kernel would come after the address was made to last.
#[test]
fn the_address_is_made_to_last_after_a_limit_that_is_under_way() {
    let mut w = owner();
    w.moves_to_b();
    w.hands.address = false;
    w.run(ms(1_100));
    assert!(matches!(w.trying[..], [Effect::LimitAddress(..)]), "{:?}", w.trying);
    w.forget();
    w.comes_back();
    w.run(ms(10));
    assert!(w.told(is_add).is_empty() && w.told(is_swap).is_empty());
    w.try_addresses();
    w.run(ms(1));
    assert_eq!(w.told(is_add).len(), 1);
}

#[test]
fn the_address_is_made_to_last_after_a_limit_that_timed_out() {
    let mut w = owner();
    w.moves_to_b();
    w.hands.address = false;
    w.run(ms(1_100));
    assert!(matches!(std::mem::take(&mut w.trying)[..], [Effect::LimitAddress(..)]));
    w.event(Event::AddressTimedOut { vip: vip(), error: "no answer".into() });
    w.forget();
    w.comes_back();
    w.run(secs(1));
    assert_eq!(w.told(is_add).len(), 1);
}

#[test]
fn the_address_is_made_to_last_if_it_hands_over_again_at_once() {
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
fn a_member_that_has_restarted_makes_its_address_last_when_it_becomes_the_owner() {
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
fn a_former_owner_that_has_restarted_serves_for_the_rest_of_the_time() {
    let mut w = World::restarted(|s| s.relay_limit = LIMIT);
    w.peer("b", takes_part);
    w.put_addresses();
    w.routes_lead_to("eni-b");
    w.claimed_by("a", 1, &[]);
    w.now = w.now + secs(100);
    w.hand_over("a", "b", 1);
    let at = w.wall();
    w.now = w.now + secs(400);
    w.claimed_at("b", 2, &[], at);
    w.moved(true);
    w.run_by(secs(190), ms(100));
    assert_eq!(w.present.len(), 1);
    let [limit] = limits(&w)[..] else { panic!("one limit: {:?}", limits(&w)) };
    assert!(limit <= secs(200) + timing::CLOSE_WAIT, "{limit:?}");
    w.run_by(secs(15), ms(100));
    assert!(w.present.is_empty());
}

/// The new owner's clock is minutes behind this one's.
#[test]
fn the_limit_does_not_depend_on_the_members_wall_clocks() {
    let limit = secs(60);
    let mut w = owner_with(|s| s.relay_limit = limit);
    w.ask(1, Some("b"), TransferMode::Do);
    w.apply_all();
    let term = w.view.term.0 + 1;
    w.follow(term, Some(B));
    assert!(w.wall().0 > 60_000);
    w.claimed_at("b", term, &[], WallMs(0));
    w.routes_lead_to("eni-b");
    w.moved(true);
    w.run_by(limit - secs(1), ms(100));
    assert_eq!(w.present.len(), 1);
    w.run_by(secs(2), ms(100));
    assert!(w.present.is_empty());
}

#[test]
fn the_process_may_end_once_the_address_has_its_limit() {
    let mut w = owner();
    w.moves_to_b();
    w.run(ms(500));
    assert!(!w.engine.may_end_with_address(w.now), "packets may still be on their way here");
    w.run(ms(530));
    assert!(w.engine.may_end_with_address(w.now));

    let mut w = owner_with(|s| s.refresh_address = Some(secs(1)));
    w.moves_to_b();
    w.run(secs(2));
    assert!(w.engine.may_end_with_address(w.now) && limits(&w).is_empty(), "it has a shorter lifetime");
}

#[test]
fn the_rules_outlast_vipd_while_a_route_may_still_lead_here() {
    let mut w = owner();
    w.moves_to_b();
    w.counts(0);
    w.run_by(secs(100), ms(100));
    assert!(w.present.is_empty() && w.plan().outlasts_vipd);
    w.run_by(secs(30), ms(100));
    assert!(!w.plan().outlasts_vipd);
    w.finds(|view| view.has_traffic = true);
    assert!(w.plan().outlasts_vipd);
}
