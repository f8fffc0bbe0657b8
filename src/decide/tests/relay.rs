//! The relay: a planned move resets no connection, and nobody waits for connections that are lost.

use std::time::Duration;

use super::world::*;
use crate::decide::*;
use crate::ledger::{Kind, MOVES_KEPT};
use crate::model::route::{CloudError, Outcome};
use crate::model::*;

const LIMIT: Duration = Duration::from_secs(600);

fn takes_part(peer: &mut Peer) {
    peer.has_addresses = true;
    peer.relay = Some(RelayReport::default());
}

/// The owner of a group that has the relay.
fn owner() -> World {
    owner_with(|_| {})
}

fn owner_with(change: impl FnOnce(&mut Setup)) -> World {
    let mut w = World::steady_with(|s| {
        s.relay_limit = LIMIT;
        change(s);
    });
    w.peer("b", takes_part);
    w.peer("c", takes_part);
    w.forget();
    w
}

impl World {
    fn plan(&self) -> RelayPlan {
        let plan = |effect: &Effect| match effect {
            Effect::Relay(plan) => Some(plan.clone()),
            _ => None,
        };
        self.past.iter().rev().find_map(|(_, effect)| plan(effect)).unwrap_or_default()
    }

    fn forwards_to(&self) -> Vec<String> {
        self.plan().forward.iter().map(|(name, _)| name.to_string()).collect()
    }

    /// So many connections are open here, and `who` knows them.
    fn open_and_reported(&mut self, open: usize, who: &str) {
        let reported = Some((name(who), self.now));
        self.event(Event::Relay(RelayView { open: Some(open), reported, ..RelayView::default() }));
    }

    /// A planned move from this member to b, with open connections.
    fn moves_to_b(&mut self) {
        self.ask(1, Some("b"), TransferMode::Do);
        self.open_and_reported(5, "b");
        self.apply_all();
        assert_eq!(self.transfers(), [B]);
        let term = self.view.term.0 + 1;
        self.follow(term, Some(B));
        self.claimed_by("b", term, &[]);
        assert_eq!(self.claim().kind, Kind::Switchover);
        self.routes_lead_to("eni-b");
        self.moved(true);
    }

    /// b owns after a planned move from this member, which still serves five connections.
    fn former() -> World {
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
fn the_target_knows_the_connections_before_the_handover_is_announced() {
    let mut w = owner();
    w.ask(1, Some("b"), TransferMode::Do);
    assert_eq!(w.plan().report_to, Some(name("b")));
    w.run(secs(1));
    assert!(w.ledger.handover.is_none() && w.transfers().is_empty());
    w.open_and_reported(5, "c");
    assert!(w.log.is_empty(), "the target has to know them");
    w.open_and_reported(5, "b");
    assert_eq!(w.log.len(), 1);
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
    assert_eq!(w.plan().report_to, Some(name("b")), "it goes on until the new claim is known");
}

#[test]
fn a_handover_waits_for_a_bounded_time_and_not_at_all_if_nothing_can_be_kept() {
    let mut w = owner();
    w.ask(1, Some("b"), TransferMode::Do);
    w.run(ms(2_980));
    assert!(w.transfers().is_empty());
    w.run(ms(40));
    assert_eq!(w.transfers(), [B]);

    // A long list comes in by parts.
    let mut w = owner();
    w.ask(1, Some("b"), TransferMode::Do);
    for _ in 0..2 {
        w.run(ms(2_900));
        w.event(Event::Relay(RelayView { progress: Some((name("b"), w.now)), ..RelayView::default() }));
    }
    assert!(w.transfers().is_empty());
    w.run(ms(220));
    assert_eq!(w.transfers(), [B], "six seconds have passed");

    type Case = (&'static str, fn(&mut World));
    let cases: [Case; 5] = [
        ("relay.limit_s is 0 on a", |_| {}),
        ("a cannot keep them: no module vxlan", |w| {
            let problem = Some("no module vxlan".to_owned());
            w.event(Event::Relay(RelayView { problem, ..RelayView::default() }));
        }),
        ("b cannot forward them: no nft", |w| {
            let report = RelayReport { problem: Some("no nft".to_owned()), open: 0 };
            w.peer("b", |p| p.relay = Some(report));
        }),
        ("b runs an older version of vipd, or has relay.limit_s = 0", |w| {
            w.peer("b", |p| p.relay = None);
        }),
        ("HAProxy on a is unhealthy", |w| {
            w.order(9, Directive::Pause, WhilePaused::Refuse);
            w.apply_all();
            w.unhealthy();
            w.order(10, Directive::Resume, WhilePaused::Refuse);
        }),
    ];
    for (why, change) in cases {
        let limit = if why.starts_with("relay.limit_s") { Duration::ZERO } else { LIMIT };
        let mut w = owner_with(|s| s.relay_limit = limit);
        change(&mut w);
        assert_eq!(w.engine.resets_connections(&name("b")).as_deref(), Some(why));
        w.ask(1, Some("b"), TransferMode::Do);
        w.apply_all();
        assert_eq!(w.transfers(), [B], "{why}");
        assert_eq!(w.plan().report_to, None, "{why}");
    }
}

#[test]
fn a_former_owner_keeps_its_address_until_its_connections_have_ended() {
    let mut w = World::former();
    assert_eq!(w.plan().report_to, Some(name("b")));
    let [limit] = limits(&w)[..] else { panic!("one limit: {:?}", limits(&w)) };
    assert!(limit <= LIMIT && limit > LIMIT - secs(2), "{limit:?}");
    w.run_by(secs(300), ms(100));
    assert_eq!(w.engine.remaining(w.now)[0].connections, 5);
    w.open_and_reported(0, "b");
    w.run(ms(50));
    assert!(w.present.is_empty() && w.engine.remaining(w.now).is_empty());
    assert_eq!(w.plan(), RelayPlan { claim: w.plan().claim, ..RelayPlan::default() });
}

/// The address would not come back.
#[test]
fn a_former_owner_keeps_its_address_while_a_few_packets_are_lost() {
    let mut w = World::former();
    let unreachable = [name("b")].into();
    w.event(Event::Relay(RelayView { unreachable, open: Some(5), ..RelayView::default() }));
    w.run(secs(2));
    assert_eq!(w.present.len(), 1);
}

#[test]
fn a_former_owner_keeps_its_connections_while_haproxy_stalls_briefly() {
    let mut w = World::former();
    for _ in 0..3 {
        w.unhealthy();
        w.run(ms(1_400));
        assert_eq!(w.engine.relay_report(w.now).map(|report| report.open), Some(5));
        w.event(Event::Health(Health::Healthy.into()));
        w.run(ms(100));
    }
    assert_eq!(w.present.len(), 1);
}

#[test]
fn a_former_owner_keeps_its_connections_while_a_check_says_no() {
    let mut w = World::former();
    let health = Health::Unhealthy("external check maintenance: exit status: 1".into());
    w.event(Event::Health(crate::model::Checkup { spread: secs(1), ..health.into() }));
    w.run(secs(5));
    assert_eq!(w.engine.relay_report(w.now).map(|report| report.open), Some(5));
    assert_eq!(w.present.len(), 1);
}

#[test]
fn an_owner_that_leaves_because_of_haproxy_keeps_no_connection() {
    let mut w = owner();
    w.open_and_reported(5, "b");
    w.unhealthy();
    w.moves_to_b();
    assert_eq!(w.engine.relay_report(w.now).map(|report| report.open), Some(0));
}

#[test]
fn the_owner_forwards_to_a_stalled_haproxy_until_its_member_gives_up() {
    let mut w = third_owner();
    for (open, forwards_to) in [(3, ["c", "b"].as_slice()), (0, &["c"])] {
        w.peer("b", |p| {
            takes_part(p);
            p.health = Health::Unhealthy("no answer".into());
            p.relay = Some(RelayReport { problem: None, open });
        });
        assert_eq!(w.forwards_to(), forwards_to);
    }
}

#[test]
fn at_the_limit_the_address_goes_whatever_is_open() {
    let mut w = World::former();
    w.run_by(LIMIT - secs(4), ms(100));
    assert_eq!(w.present.len(), 1);
    w.run_by(secs(4), ms(100));
    assert!(w.present.is_empty());
    assert_eq!(w.plan().report_to, None);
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
    w.open_and_reported(5, "b");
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
fn after_a_failover_the_old_owner_lets_go_as_ever() {
    let mut w = owner();
    w.open_and_reported(5, "b");
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &[]);
    assert_eq!(w.claim().kind, Kind::Failover);
    w.routes_lead_to("eni-b");
    w.moved(true);
    w.run(secs(2));
    assert!(w.present.is_empty() && w.plan().report_to.is_none());
}

#[test]
fn one_that_does_not_serve_or_cannot_take_part_lets_go_as_ever() {
    let cases: [fn(&mut World); 5] = [
        |w| drop(w.unhealthy()),
        |w| {
            let cut_off = [name("b")].into();
            w.event(Event::Relay(RelayView { cut_off, open: Some(5), ..RelayView::default() }));
        },
        |w| {
            let problem = Some("the table is gone".to_owned());
            w.event(Event::Relay(RelayView { problem, open: Some(5), ..RelayView::default() }));
        },
        |w| drop(w.peer("b", |p| p.relay = None)),
        |w| drop(w.raft(|v| v.removed = Some(99))),
    ];
    for change in cases {
        let mut w = World::former();
        change(&mut w);
        w.run(secs(2));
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
    assert!(limit <= secs(200), "{limit:?}");
    w.run_by(secs(15), ms(100));
    assert!(w.present.is_empty());
}

/// a owns; b and c were owners before, and each has connections.
fn third_owner() -> World {
    let mut w = owner();
    let known = [(name("b"), 3), (name("c"), 4)].into();
    w.event(Event::Relay(RelayView { known, ..RelayView::default() }));
    w.moves_to_b();
    w.hand_over("b", "c", 3);
    w.claimed_by("c", 4, &[]);
    w.hand_over("c", "a", 4);
    w.lead(5);
    let known = [(name("b"), 3), (name("c"), 4)].into();
    w.event(Event::Relay(RelayView { known, ..RelayView::default() }));
    w.acknowledge();
    w.apply_all();
    w
}

#[test]
fn the_owner_forwards_for_every_former_owner_the_newest_first() {
    let mut w = third_owner();
    assert_eq!(w.forwards_to(), ["c", "b"]);
    let serves: Vec<_> = w.engine.remaining(w.now).into_iter().map(|one| one.connections).collect();
    assert_eq!(serves, [4, 3]);
    w.run_by(LIMIT + secs(1), ms(100));
    assert!(w.forwards_to().is_empty() && w.engine.remaining(w.now).is_empty());
}

#[test]
fn it_forwards_only_to_those_that_answer_and_serve() {
    let cases: [fn(&mut Peer); 4] = [
        |p| p.health = Health::Unhealthy("down".into()),
        |p| p.has_addresses = false,
        |p| p.ineligible = Some("its source/dest check is on".into()),
        // Its vipd has been stopped since. EC2 drops its answers all the same.
        |p| (p.ineligible, p.reachable) = (Some("its interface is detached".into()), false),
    ];
    for change in cases {
        let mut w = third_owner();
        w.peer("b", |p| {
            takes_part(p);
            change(p);
        });
        assert_eq!(w.forwards_to(), ["c"]);
        w.peer("b", takes_part);
        assert_eq!(w.forwards_to(), ["c", "b"]);
    }
    let mut w = third_owner();
    w.peer("b", |p| {
        takes_part(p);
        (p.health, p.serves_some) = (Health::Unhealthy("IPv6 is switched off on lo".into()), true);
    });
    assert_eq!(w.forwards_to(), ["c", "b"], "it serves the other VIPs");
    w.peer("b", |p| p.reachable = false);
    assert_eq!(w.forwards_to(), ["c", "b"], "its vipd was stopped; HAProxy does without it");
    let unreachable = RelayView { unreachable: [name("b")].into(), ..RelayView::default() };
    w.event(Event::Relay(unreachable));
    assert_eq!(w.forwards_to(), ["c"], "its host is gone");
    w.peer("b", takes_part);
    assert_eq!(w.forwards_to(), ["c"], "its reports come by TCP, and UDP is closed");
    w.peer("b", |p| {
        takes_part(p);
        p.relay = Some(RelayReport { problem: None, open: 7 });
    });
    let remaining = w.engine.remaining(w.now);
    let of_b = remaining.iter().find(|one| one.member == name("b")).map(|one| one.connections);
    assert_eq!(of_b, Some(7), "idle connections do not notice");
    w.event(Event::Relay(RelayView::default()));
    assert_eq!(w.forwards_to(), ["c", "b"]);
}

/// The answers of a former owner leave by its network interface. EC2 drops them while its source/dest check is on.
#[test]
fn an_owner_whose_answers_would_not_arrive_keeps_no_connection() {
    let mut w = owner();
    w.event(Event::Ineligible(Some("its source/dest check is on".into())));
    let why = w.engine.resets_connections(&name("b"));
    assert_eq!(why.as_deref(), Some("the answers of a would not arrive: its source/dest check is on"));
    w.run(ms(50));
    assert_eq!((w.transfers().len(), w.plan().report_to), (1, None), "it hands over without waiting");

    let mut w = World::former();
    w.event(Event::Ineligible(Some("its source/dest check is on".into())));
    w.run(secs(2));
    assert!(w.present.is_empty());
}

#[test]
fn a_drained_owner_keeps_its_connections() {
    let mut w = owner();
    w.order(1, Directive::Drain(name("a")), WhilePaused::Refuse);
    w.apply_all();
    assert!(w.engine.ineligible().is_some());
    assert_eq!(w.engine.resets_connections(&name("b")), None);
    w.run(ms(10));
    assert!(w.plan().report_to.is_some() && w.transfers().is_empty(), "the target gets to know them first");
}

#[test]
fn a_member_that_no_packet_reaches_is_named_with_the_port_to_open() {
    let mut w = owner();
    w.event(Event::Relay(RelayView { unreachable: [name("b")].into(), ..RelayView::default() }));
    let why = w.engine.resets_connections(&name("b")).unwrap();
    assert!(why.ends_with("open UDP 7400 between the members"), "{why}");
    assert_eq!(w.engine.resets_connections(&name("c")), None);
    w.ask(1, Some("b"), TransferMode::Do);
    w.apply_all();
    assert_eq!((w.transfers(), w.plan().report_to), (vec![B], None));
}

/// The new owner's clock is minutes behind this one's.
#[test]
fn the_limit_does_not_depend_on_the_members_wall_clocks() {
    let limit = secs(60);
    let mut w = owner_with(|s| s.relay_limit = limit);
    w.ask(1, Some("b"), TransferMode::Do);
    w.open_and_reported(5, "b");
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
fn an_owner_that_hands_over_forwards_until_no_packet_comes_any_more() {
    let mut w = third_owner();
    w.run(secs(2));
    w.hand_over("a", "b", 5);
    w.follow(6, Some(B));
    w.claimed_by("b", 6, &[]);
    w.run(ms(500));
    assert_eq!(w.forwards_to(), ["c", "b"]);
    w.routes_lead_to("eni-b");
    w.moved(true);
    w.run(ms(500));
    assert_eq!(w.forwards_to(), ["c", "b"]);
    w.run(secs(1));
    assert!(w.forwards_to().is_empty());
}

/// This member has taken over from b, which is lost, and c still serves so many connections.
fn failed_over(open: u64) -> World {
    let mut w = World::with(|s| s.relay_limit = LIMIT);
    w.peer("c", |p| {
        takes_part(p);
        p.relay = Some(RelayReport { problem: None, open });
    });
    w.claimed_by("c", 1, &[]);
    w.hand_over("c", "b", 1);
    w.claimed_by("b", 2, &[]);
    w.lead(3);
    w.acknowledge();
    w.apply_all();
    assert_eq!(w.claim().kind, Kind::Failover);
    w
}

#[test]
fn resets_are_held_back_only_where_a_former_owner_has_connections() {
    let held = |w: &World| w.plan().hold_resets.map(|until| until.since(w.now));
    let w = third_owner();
    assert_eq!(held(&w), Some(secs(4)));

    // The lost owner's connections are lost too: their clients are told at once.
    assert_eq!(held(&failed_over(0)), None);
    let mut w = failed_over(7);
    assert_eq!(held(&w), Some(ms(500)), "those that c still serves have a chance");
    w.run(secs(1));
    assert_eq!(w.plan().hold_resets, None);
}

#[test]
fn a_table_that_follows_late_holds_resets_back_again() {
    let mut w = third_owner();
    w.run(secs(5));
    assert_eq!(w.plan().hold_resets, None);
    w.forget();
    w.routes_lead_to("eni-b");
    w.run(secs(15));
    let plans = w.past.iter().filter_map(|(at, effect)| match effect {
        Effect::Relay(plan) => Some((*at, plan.hold_resets?)),
        _ => None,
    });
    let swapped = w.past.iter().find(|(_, effect)| matches!(effect, Effect::Swap(..))).expect("a swap").0;
    assert_eq!(plans.collect::<Vec<_>>(), [(swapped, swapped + secs(4))]);
    // EC2 denies the table: it is tried again and again, and clients of lost connections need their resets.
    w.deny.extend([table("rtb-1"), table("rtb-2")]);
    w.routes_lead_to("eni-b");
    w.run(secs(15));
    w.forget();
    w.run(secs(30));
    assert!(!w.told(is_swap).is_empty());
    assert_eq!(w.plan().hold_resets, None);
}

/// Each swap fails, for so long. Returns for how long resets had been held back at each, and the longest time in all.
fn swaps_fail(w: &mut World, by: Duration) -> (Vec<Duration>, Duration) {
    // The others lag, so that none of them gets a turn.
    w.raft(|v| v.last_index = 1_000);
    w.hands.swap = false;
    let (mut tries, mut held, mut longest) = (Vec::new(), Duration::ZERO, Duration::ZERO);
    let end = w.now + by;
    while w.now < end {
        w.run(ms(10));
        held = w.plan().hold_resets.map_or(Duration::ZERO, |_| held + ms(10));
        longest = longest.max(held);
        if !w.air.is_empty() {
            tries.push(held);
            w.finish(&Outcome::Refused(CloudError::Other {
                action: "ReplaceRoute",
                code: "InternalError".into(),
                message: "try again".into(),
            }));
        }
    }
    (tries, longest)
}

/// EC2 may move a route sooner than the kernel holds resets back.
#[test]
fn resets_are_held_back_before_a_failed_swap_is_tried_again() {
    let mut w = third_owner();
    w.run(secs(5));
    w.routes_lead_to("eni-b");
    let (tries, _) = swaps_fail(&mut w, secs(40));
    assert!(tries.len() > 4 && tries[1..].iter().all(|held| *held >= ms(900)), "{tries:?}");
    assert_eq!(w.plan().hold_resets, None, "and not all the time");

    let (tries, longest) = swaps_fail(&mut failed_over(7), secs(40));
    assert!(tries.len() > 4 && longest <= ms(510), "clients of a lost owner wait: {longest:?}, {tries:?}");
}

#[test]
fn the_process_may_end_once_the_owner_knows_all_and_the_address_has_its_limit() {
    let mut w = owner();
    w.moves_to_b();
    w.run(ms(500));
    w.open_and_reported(5, "b");
    assert!(!w.engine.may_end_with_address(w.now), "packets may still be on their way here");
    w.run(ms(510));
    assert!(!w.engine.may_end_with_address(w.now), "what came meanwhile is not reported");
    w.open_and_reported(5, "b");
    w.run(ms(10));
    assert!(w.engine.may_end_with_address(w.now));

    let mut w = owner_with(|s| s.refresh_address = Some(secs(1)));
    w.moves_to_b();
    w.run(secs(2));
    w.open_and_reported(5, "b");
    assert!(w.engine.may_end_with_address(w.now) && limits(&w).is_empty(), "it has a shorter lifetime");
}
