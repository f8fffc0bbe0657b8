//! An owner with zonal routing. Member a runs in zone za with rtb-1, b in zb with rtb-2, and c in zc with rtb-3.

use super::configured::as_it_is;
use super::world::*;
use crate::decide::*;
use crate::ledger::Command;
use crate::model::route::CloudError;
use crate::model::*;

fn zonal(setup: &mut Setup) {
    setup.routing = Routing::Zonal;
    setup.tables = ["rtb-1", "rtb-2", "rtb-3"].map(table).to_vec();
    setup.table_zones =
        setup.tables.iter().cloned().zip(["za", "zb", "zc"].map(|zone| Some(name(zone)))).collect();
    setup.members.iter_mut().for_each(|member| member.zone = Some(format!("z{}", member.name)));
}

impl World {
    /// `who` reports that it serves, apart from `change`.
    fn reports(&mut self, who: &str, change: impl FnOnce(&mut Peer)) {
        let applied = self.index;
        self.peer(who, |peer| {
            (peer.eni, peer.routing) = (Some(eni(&format!("eni-{who}"))), Some(Routing::Zonal));
            (peer.has_addresses, peer.applied) = (true, applied);
            change(peer);
        });
    }

    fn zonal_with(change: impl FnOnce(&mut Setup)) -> Self {
        let mut w = Self::with(|setup| {
            zonal(setup);
            change(setup);
        });
        ["b", "c"].into_iter().for_each(|who| w.reports(who, |_| {}));
        w
    }

    fn in_zones() -> Self {
        let mut w = Self::zonal_with(|_| {});
        w.lead(1);
        w.run(secs(16));
        assert_eq!(w.targets(), "abc");
        w.forget();
        w
    }

    /// The member behind each table's route.
    fn targets(&self) -> String {
        let behind =
            |target: &Observed| ["a", "b", "c"].into_iter().find(|who| *target == at(&format!("eni-{who}")));
        self.cloud.routes.values().map(|target| behind(target).unwrap_or("-")).collect()
    }

    fn swaps(&self) -> Vec<String> {
        let effects: Vec<Effect> = self.past.iter().map(|(_, effect)| effect.clone()).collect();
        swapped(&effects).into_iter().map(str::to_owned).collect()
    }

    /// Time runs, and only `followers` acknowledge.
    fn run_with(&mut self, followers: &[Incarnation], by: std::time::Duration) {
        self.hands.acknowledge = false;
        for _ in 0..by.as_millis() / 10 {
            followers.iter().for_each(|id| drop(self.acknowledge_by(*id)));
            self.run(ms(10));
        }
        self.hands.acknowledge = true;
    }
}

fn dead(peer: &mut Peer) {
    peer.health = Health::Unhealthy("dead".into());
}

#[test]
fn a_new_group_writes_only_the_routes_that_are_wrong() {
    let mut w = World::zonal_with(|_| {});
    w.lead(1);
    w.run(secs(2));
    let mut swaps = w.swaps();
    swaps.sort();
    assert_eq!((w.targets(), swaps), ("abc".into(), vec!["rtb-1".into(), "rtb-3".into()]));
    assert!(w.ledger.is_in_sync() && w.ledger.assignment.unconfirmed.is_empty());
}

#[test]
fn the_owner_replaces_its_directions_of_single_routing() {
    let mut w = World::zonal_with(|setup| setup.relay_limit = secs(600));
    w.lead(1);
    w.run(secs(3));
    let plans = w
        .past
        .iter()
        .filter_map(|(_, effect)| if let Effect::Relay(plan) = effect { Some(plan) } else { None });
    let directed: Vec<_> = plans.map(|plan| plan.directed.first()).collect();
    let (_, newest) = directed.iter().flatten().next_back().expect("directions");
    assert!(newest.new.is_none() && !newest.holders.is_empty(), "{newest:?}");
    assert_eq!(directed.last(), Some(&None), "each member directs its own kernel again");
}

#[test]
fn zonal_routing_waits_for_an_older_member_and_for_every_file() {
    for routing in [None, Some(Routing::Single)] {
        let mut w = World::zonal_with(|_| {});
        w.reports("c", |peer| peer.routing = routing);
        w.lead(1);
        w.run(secs(8));
        assert_eq!((w.targets(), w.ledger.all_upgraded), ("aaa".into(), routing.is_some()));
        assert_eq!(w.engine.upgrade_waits_for().len(), usize::from(routing.is_none()));
        w.reports("c", |_| {});
        w.run(ms(500));
        assert_eq!(w.targets(), "abc");
    }
}

#[test]
fn a_group_without_the_new_features_writes_no_new_entry() {
    let mut w = World::zonal_with(|setup| setup.routing = Routing::Single);
    w.lead(1);
    w.run(secs(8));
    assert!(!serde_json::to_string(&w.ledger).expect("JSON").contains("upgraded"));
    assert_eq!(w.ledger.assignment.version, 0);
}

#[test]
fn a_silent_follower_loses_its_table_within_300_ms_and_without_a_read() {
    let mut w = World::in_zones();
    w.hands.look = false;
    w.run_with(&[C], ms(200));
    assert_eq!(w.targets(), "abc");
    w.run_with(&[C], ms(100));
    assert_eq!((w.targets(), w.swaps()), ("aac".into(), vec!["rtb-2".into()]));
    assert_eq!(w.ledger.assignment.history.back().map(|entry| &*entry.reason), Some("b does not answer"));
}

#[test]
fn a_leader_that_was_frozen_blames_no_follower() {
    let mut w = World::in_zones();
    w.now = w.now + ms(400);
    w.run_with(&[B], ms(50));
    w.run(secs(1));
    assert_eq!(w.swaps(), [""; 0]);
}

#[test]
fn a_table_returns_after_min_hold_and_later_after_each_relapse() {
    let mut w = World::in_zones();
    for wait in [10, 20, 40] {
        w.reports("b", dead);
        w.run(ms(20));
        assert_eq!(w.targets(), "aac");
        w.reports("b", |_| {});
        w.run(secs(wait) - ms(200));
        assert_eq!(w.targets(), "aac", "{wait}");
        w.run(ms(400));
        assert_eq!(w.targets(), "abc", "{wait}");
    }
    assert_eq!(w.engine.repairs(), 0);
}

#[test]
fn a_failure_that_may_be_shared_moves_nothing() {
    let mut w = World::in_zones();
    w.reports("b", |peer| (peer.health, peer.may_share_failure) = (Health::Unhealthy("503".into()), true));
    w.run(secs(1));
    assert_eq!(w.targets(), "abc");
}

#[test]
fn a_new_owner_swaps_only_the_tables_of_the_lost_one_and_those_without_a_zone() {
    let mut w = World::in_zones();
    let tunable =
        Tunable { tables: ["rtb-1", "rtb-2", "rtb-3", "rtb-4"].map(table).to_vec(), ..as_it_is(&w) };
    w.event(Event::Configured(tunable));
    w.follow(2, Some(B));
    w.claimed_by("b", 2, &[]);
    w.moved(true);
    w.run(secs(70));
    w.forget();
    (w.hands.look, w.hands.swap) = (false, false);
    w.lead(3);
    w.run_with(&[C], ms(30));
    assert_eq!(w.swaps(), ["rtb-4", "rtb-2"], "the second does not wait for the first");
}

#[test]
fn a_swap_in_flight_ends_before_the_route_goes_elsewhere() {
    let mut w = World::in_zones();
    w.reports("b", dead);
    w.run(ms(20));
    w.reports("b", |_| {});
    w.hands.swap = false;
    w.run(ms(10_100));
    assert_eq!(w.air.len(), 1, "the return");
    w.reports("b", dead);
    w.run(ms(100));
    assert_eq!(w.air.len(), 1, "two calls on one route could overtake each other");
    w.hands.swap = true;
    w.run(ms(30));
    assert_eq!(w.targets(), "aac");
}

#[test]
fn a_swap_waits_only_if_it_repeats_the_last_one() {
    let to = |who| route::Swap { route: route("rtb-2"), eni: eni(who), verb: route::Verb::Replace };
    let (mut backoff, start) = (crate::decide::plan::RewriteBackoff::default(), Time::from_millis(1_000));
    (0..3).for_each(|_| backoff.wrote(&to("eni-b"), start));
    assert!(!backoff.allows(&to("eni-b"), start + ms(3_999)) && backoff.allows(&to("eni-a"), start));
    backoff.wrote(&to("eni-a"), start);
    assert!(backoff.allows(&to("eni-b"), start), "the route returns");
    assert!(!backoff.allows(&to("eni-a"), start + ms(999)) && backoff.allows(&to("eni-a"), start + secs(1)));
}

#[test]
fn a_pause_holds_the_tables_unless_their_member_is_lost() {
    let mut w = World::in_zones();
    w.apply(Term(1), &Command::Pause { at: WallMs(0) });
    w.reports("b", dead);
    w.run(secs(12));
    assert_eq!(w.targets(), "abc");
    w.order(1, Directive::Drain(name("c")), WhilePaused::Refuse);
    assert_eq!(w.answers, [(RequestId(1), Err(Refusal::Paused))]);
    w.run_with(&[B], ms(400));
    assert_eq!(w.targets(), "aba");
    w.run(secs(12));
    assert_eq!(w.targets(), "aba", "nothing returns");
}

#[test]
fn a_pause_keeps_no_clients_on_a_stopping_member_that_is_unhealthy() {
    let mut w = World::zonal_with(|setup| setup.relay_limit = secs(600));
    ["b", "c"].into_iter().for_each(|who| w.reports(who, super::relay::takes_part));
    w.lead(1);
    w.run(secs(16));
    w.apply(Term(1), &Command::Pause { at: WallMs(0) });
    w.unhealthy();
    w.run(secs(3));
    w.finds(|_| {});
    assert_eq!(w.plan().directions.new, None, "the pause holds");
    w.event(Event::Stopping);
    assert_eq!(w.plan().directions.new, Some(name("b")));
}

#[test]
fn a_drain_is_answered_when_a_read_shows_the_table_elsewhere() {
    let mut w = World::in_zones();
    w.hands.fresh = false;
    w.order(1, Directive::Drain(name("b")), WhilePaused::Refuse);
    w.run(secs(11));
    assert_eq!(w.answers, [(RequestId(1), Err(Refusal::StillServes(name("b"))))]);
    w.cloud.routes.insert(route("rtb-2"), at("eni-a"));
    w.order(2, Directive::Drain(name("b")), WhilePaused::Refuse);
    w.run(secs(2));
    assert_eq!(w.answers.last(), Some(&(RequestId(2), Ok(Answer::Kept))));
}

#[test]
fn a_waiting_drain_does_not_undo_an_undrain() {
    let mut w = World::in_zones();
    w.hands.fresh = false;
    w.order(1, Directive::Drain(name("b")), WhilePaused::Refuse);
    w.run(secs(1));
    w.order(2, Directive::Undrain(name("b")), WhilePaused::Refuse);
    w.run(secs(2));
    assert!(w.engine.ledger().drained.is_empty());
    assert!(w.answers.contains(&(RequestId(1), Err(Refusal::Undrained(name("b"))))));
}

#[test]
fn the_zones_of_tagged_tables_are_read_as_soon_as_the_tables_are_found() {
    let mut w = World::zonal_with(|setup| setup.table_zones.clear());
    w.event(Event::Configured(Tunable { tables: Vec::new(), ..as_it_is(&w) }));
    w.hands.look = false;
    w.lead(1);
    w.run(ms(100));
    w.hands.look = true;
    w.run(secs(2));
    assert_eq!(w.told(|effect| *effect == Effect::ReadZones).len(), 1);
}

#[test]
fn zones_are_read_once_and_remembered() {
    let mut w = World::zonal_with(|setup| setup.table_zones = [(table("rtb-3"), Some(name("zb")))].into());
    w.lead(1);
    w.run(ms(50));
    assert_eq!(w.told(|effect| *effect == Effect::ReadZones).len(), 1);
    let subnets = [("rtb-1", vec!["za", "zc"]), ("rtb-2", vec!["zc"]), ("rtb-3", vec!["zc"])];
    let subnets = subnets.map(|(id, zones)| (table(id), zones.into_iter().map(name).collect()));
    w.event(Event::ZonesRead(Ok(subnets.into())));
    w.run(secs(1));
    assert_eq!(w.targets(), "acb");
    assert_eq!(w.engine.why_crossing(&table("rtb-1")).as_deref(), Some("its subnets are in za and zc"));
    w.follow(2, None);
    w.lead(3);
    w.run(secs(1));
    w.event(Event::ZonesRead(Err(CloudError::Throttled { action: "DescribeSubnets" })));
    w.run(secs(12));
    assert_eq!(w.targets(), "acb");
}

#[test]
fn every_member_has_the_address_without_a_leader() {
    let mut w = World::restarted(zonal);
    w.run(ms(20));
    assert_eq!(w.present, [vip()].into());
}

#[test]
fn a_follower_keeps_the_address_until_single_routing_has_every_route() {
    let mut w = World::in_zones();
    w.follow(2, Some(B));
    w.claimed_by("b", 2, &[]);
    w.moved(true);
    w.settings.routing = Routing::Single;
    w.event(Event::Configured(as_it_is(&w)));
    let (epoch, version) = (w.claim().epoch, w.ledger.assignment.version);
    w.apply(
        Term(2),
        &Command::Assign { epoch, version, at: w.wall(), layout: None, reasons: Default::default() },
    );
    w.run(secs(30));
    assert_eq!(w.present, [vip()].into());
    let (version, resources) = (w.ledger.assignment.version, ["rtb-1", "rtb-3"].map(table).to_vec());
    w.apply(Term(2), &Command::Confirm { version, resources });
    w.run(secs(2));
    assert!(w.present.is_empty());
}

#[test]
fn a_late_assignment_changes_nothing() {
    let mut w = World::in_zones();
    let (epoch, version, before) = (w.claim().epoch, w.ledger.assignment.version, w.ledger.clone());
    for (epoch, version) in [(epoch, version - 1), (Epoch(epoch.0 - 1), version)] {
        w.apply(
            Term(1),
            &Command::Assign { epoch, version, at: w.wall(), layout: None, reasons: Default::default() },
        );
    }
    assert_eq!(w.ledger, before);
    let json = serde_json::to_string(&before).expect("JSON");
    assert_eq!(serde_json::from_str::<crate::ledger::Ledger>(&json).expect("a ledger"), before);
}
