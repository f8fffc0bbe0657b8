//! An owner with zonal routing. Member a runs in zone za with rtb-1, b in zb with rtb-2, and c in zc with rtb-3.

use super::host_notices::notice;
use super::reload::current_tunable;
use super::world::*;
use crate::decide::*;
use crate::ledger::{LedgerCommand, SwitchoverCause};
use vipd_model::route::CloudError;
use vipd_model::*;

pub(super) fn zonal(setup: &mut Setup) {
    setup.reloadable.routing = RoutingMode::Zonal;
    setup.reloadable.tables = ["rtb-1", "rtb-2", "rtb-3"].map(table).to_vec();
    setup.reloadable.table_zones = setup
        .reloadable
        .tables
        .iter()
        .cloned()
        .zip(["za", "zb", "zc"].map(|zone| Some(name(zone))))
        .collect();
    setup.members.iter_mut().for_each(|member| member.zone = Some(format!("z{}", member.name)));
}

impl World {
    /// Delivers a report from `who`. Apart from `change`, it serves with zonal routing and has applied the whole log.
    pub(super) fn reports(&mut self, who: &str, change: impl FnOnce(&mut PeerReport)) {
        let applied = self.index;
        self.peer(who, |peer| {
            (peer.eni, peer.routing) = (Some(eni(&format!("eni-{who}"))), Some(RoutingMode::Zonal));
            (peer.has_addresses, peer.applied) = (true, applied);
            change(peer);
        });
    }

    pub(super) fn zonal_with(change: impl FnOnce(&mut Setup)) -> Self {
        let mut w = Self::with(|setup| {
            zonal(setup);
            change(setup);
        });
        ["b", "c"].into_iter().for_each(|who| w.reports(who, |_| {}));
        w
    }

    /// Returns a steady owner. Each table points at the member in its zone.
    pub(super) fn in_zones() -> Self {
        let mut w = Self::zonal_with(|_| {});
        w.lead(1);
        w.settle();
        assert_eq!(w.targets(), "abc");
        w.forget();
        w
    }

    /// Returns one letter for each table: the member that its route points at, or a dash.
    pub(super) fn targets(&self) -> String {
        let behind = |target: &ObservedRoute| {
            ["a", "b", "c"].into_iter().find(|who| *target == at(&format!("eni-{who}")))
        };
        self.cloud.routes.values().map(|target| behind(target).unwrap_or("-")).collect()
    }

    fn swaps(&self) -> Vec<String> {
        let effects: Vec<Effect> = self.past_effects.iter().map(|(_, effect)| effect.clone()).collect();
        swapped(&effects).into_iter().map(str::to_owned).collect()
    }

    /// Reloads the configuration with these tables. Later reads list no others.
    fn manage_tables(&mut self, tables: &[&str]) {
        self.cloud.tables = tables.iter().map(|id| table(id)).collect();
        self.event(Event::ConfigReloaded(ReloadableSettings {
            tables: self.cloud.tables.clone(),
            ..current_tunable(self)
        }));
    }

    /// Stops managing rtb-2, and returns the target of its route.
    fn drop_second_table(&mut self) -> ObservedRoute {
        let target = self.cloud.routes.remove(&route("rtb-2")).expect("a route");
        self.manage_tables(&["rtb-1", "rtb-3"]);
        self.run(secs(1));
        assert_eq!(self.ledger.assignment.assignees.len(), 2);
        self.forget();
        target
    }

    /// Runs for `by`, while only `followers` acknowledge.
    pub(super) fn run_with(&mut self, followers: &[Incarnation], by: std::time::Duration) {
        self.hands.acknowledge = false;
        for _ in 0..by.as_millis() / 10 {
            followers.iter().for_each(|id| drop(self.acknowledge_by(*id)));
            self.run(ms(10));
        }
        self.hands.acknowledge = true;
    }
}

pub(super) fn dead(peer: &mut PeerReport) {
    peer.health = Health::Unhealthy("dead".into());
}

#[test]
fn a_new_group_writes_only_wrong_routes() {
    let mut w = World::zonal_with(|_| {});
    w.lead(1);
    w.run(secs(2));
    let mut swaps = w.swaps();
    swaps.sort();
    assert_eq!((w.targets(), swaps), ("abc".into(), vec!["rtb-1".into(), "rtb-3".into()]));
    assert!(w.ledger.is_in_sync() && w.ledger.assignment.unconfirmed.is_empty());
}

#[test]
fn zonal_routing_replaces_the_old_directions() {
    let mut w = World::zonal_with(|setup| setup.relay_limit = secs(600));
    w.lead(1);
    w.run(secs(3));
    let plans = w
        .past_effects
        .iter()
        .filter_map(|(_, effect)| if let Effect::Relay(plan) = effect { Some(plan) } else { None });
    let directed: Vec<_> = plans.map(|plan| plan.directed_hosts.first()).collect();
    let (_, newest) = directed.iter().flatten().next_back().expect("directions");
    assert!(newest.new_connections_to.is_none() && !newest.holders.is_empty(), "{newest:?}");
    assert_eq!(directed.last(), Some(&None), "each member directs its own kernel again");
}

#[test]
fn a_new_owner_directs_a_host_without_tables() {
    let mut w = World::zonal_with(|setup| setup.relay_limit = secs(600));
    w.lead(1);
    w.settle();
    w.reports("b", dead);
    w.run(secs(1));
    ["b", "c"].into_iter().for_each(|who| w.reports(who, super::former_owner::has_relay));
    w.relay_finds(|_| {});
    let directed =
        |w: &World| Vec::from_iter(w.relay_plan().directed_hosts.into_iter().map(|(host, _)| host));
    assert_eq!(directed(&w), []);
    w.lead(2);
    w.run(ms(200));
    assert_eq!(directed(&w), [name("b")]);
    assert_eq!(w.relay_plan().released_hosts, ["a", "c"].map(name));
    w.run(secs(1));
    assert_eq!(directed(&w), []);
    assert_eq!(w.relay_plan().released_hosts, ["a", "b", "c"].map(name));
}

#[test]
fn the_owner_releases_no_silent_host() {
    let mut w = World::zonal_with(|setup| setup.relay_limit = secs(600));
    ["b", "c"].into_iter().for_each(|who| w.reports(who, super::former_owner::has_relay));
    w.lead(1);
    w.settle();
    w.relay_finds(|_| {});
    assert_eq!(w.relay_plan().released_hosts, ["a", "b", "c"].map(name));
    let heard = PeerConnectivity { serves: Some(true), ..PeerConnectivity::default() };
    w.reports("b", |peer| {
        super::former_owner::has_relay(peer);
        peer.contacts = [(name("c"), heard)].into();
    });
    w.reports("c", |peer| {
        super::former_owner::has_relay(peer);
        peer.is_reachable = false;
    });
    assert_eq!(
        (w.relay_plan().directed_hosts, w.relay_plan().released_hosts),
        (vec![], vec![name("a"), name("b")])
    );
}

#[test]
fn the_leader_asks_before_a_report_expires() {
    let mut w = World::in_zones();
    let heard = w.now;
    w.hands.report = false;
    w.reports("c", |peer| peer.received_at = heard);
    let is_missed = |w: &World| w.engine.contacts().get(&name("c")).is_some_and(|contact| contact.is_missed);
    w.run(ms(1_900));
    assert!(!is_missed(&w));
    w.run(ms(200));
    assert!(is_missed(&w), "although c acknowledges every append");
    let answer = PeerConnectivity { serves: Some(true), ..PeerConnectivity::default() };
    w.reports("b", |peer| peer.contacts = [(name("c"), answer)].into());
    w.reports("c", |peer| (peer.received_at, peer.is_reachable) = (heard, false));
    w.run(secs(5));
    assert_eq!(w.targets(), "abc");
}

/// Each member needs zonal routing in its own file.
#[test]
fn zonal_routing_waits_for_every_member() {
    let mut w = World::zonal_with(|_| {});
    w.reports("c", |peer| peer.routing = Some(RoutingMode::Single));
    w.lead(1);
    w.run(secs(8));
    assert_eq!(w.targets(), "aaa");
    w.reports("c", |_| {});
    w.run(ms(500));
    assert_eq!(w.targets(), "abc");
}

#[test]
fn single_routing_writes_no_zonal_entries() {
    let mut w = World::zonal_with(|setup| setup.reloadable.routing = RoutingMode::Single);
    w.lead(1);
    w.run(secs(8));
    assert!(!serde_json::to_string(&w.ledger).expect("JSON").contains("upgraded"));
    assert_eq!(w.ledger.assignment.version, 0);
}

#[test]
fn a_silent_follower_loses_its_table_quickly() {
    let mut w = World::in_zones();
    w.hands.look = false;
    w.run_with(&[C], ms(200));
    assert_eq!(w.targets(), "abc");
    w.run_with(&[C], ms(100));
    assert_eq!((w.targets(), w.swaps()), ("aac".into(), vec!["rtb-2".into()]));
    assert_eq!(w.ledger.assignment.history.back().map(|entry| &*entry.reason), Some("b does not answer"));
}

/// Returns an owner to which c's acknowledgements were late `ago` before now.
fn after_c_was_late(ago: std::time::Duration) -> World {
    let mut w = World::in_zones();
    w.run_with(&[B], ms(150));
    w.run(ago);
    w
}

#[test]
fn poor_links_delay_a_reassignment() {
    for (ago, patience) in [(secs(1), ms(2_400)), (secs(11), ms(200))] {
        let mut w = after_c_was_late(ago);
        w.run_with(&[C], patience);
        assert_eq!(w.targets(), "abc", "{ago:?}");
        w.run_with(&[C], ms(200));
        assert_ne!(w.targets(), "abc", "{ago:?}");
    }
}

#[test]
fn a_restart_makes_no_link_poor() {
    let mut w = after_c_was_late(ms(100));
    w.reports("c", |peer| peer.is_quarantined = true);
    w.run(ms(300));
    w.reports("c", |_| {});
    w.run_with(&[C], ms(400));
    assert_ne!(w.targets(), "abc");
}

#[test]
fn a_replacement_inherits_no_poor_link() {
    let (mut w, new) = (after_c_was_late(secs(1)), Incarnation(4));
    w.acknowledge_by(new);
    w.raft(|view| {
        let member = view.nodes.remove(&C).expect("c is a member");
        view.nodes.insert(new, member);
        view.voter_sets = vec![[ME, B, new].into()];
    });
    w.run_with(&[new], ms(400));
    assert_eq!(w.targets(), "aac");
}

#[test]
fn failed_probes_override_poor_links() {
    let mut w = after_c_was_late(secs(1));
    w.run_with(&[C], ms(500));
    let ports = ProbedPorts { closed: [80].into_iter().collect(), ..ProbedPorts::default() };
    w.reports("c", |peer| {
        peer.contacts = [(name("b"), PeerConnectivity { ports, ..PeerConnectivity::default() })].into()
    });
    w.run_with(&[C], ms(20));
    assert_ne!(w.targets(), "abc");
}

#[test]
fn poor_links_keep_an_unreporting_member_only_briefly() {
    let mut w = after_c_was_late(secs(1));
    let heard = w.now.before(ms(2_500));
    w.reports("b", |peer| (peer.is_reachable, peer.received_at) = (false, heard));
    w.run(ms(2_400));
    assert_eq!(w.targets(), "abc");
    w.run(ms(200));
    assert_ne!(w.targets(), "abc");
}

#[test]
fn a_reelected_leader_remembers_its_poor_links() {
    let mut w = after_c_was_late(secs(1));
    w.lead(2);
    w.run_with(&[C], secs(2));
    assert_eq!(w.targets(), "abc");
}

#[test]
fn the_only_listening_haproxy_keeps_its_tables() {
    for (b_listens, a_listens, targets) in [(true, false, "bbb"), (false, false, "aaa"), (true, true, "aaa")]
    {
        let mut w = World::in_zones();
        // The owner stays, because b cannot be elected yet.
        w.reports("b", |peer| peer.is_quarantined = true);
        w.reports("c", dead);
        w.event(Event::Health(Health::Absent("no socket".into()).into()));
        w.run(secs(1));
        assert_eq!(w.targets(), "bbb");
        let probed = |listens: bool| PeerConnectivity {
            ports: ProbedPorts {
                open: listens.then_some(443).into_iter().collect(),
                ..ProbedPorts::default()
            },
            ..PeerConnectivity::default()
        };
        w.reports("c", |peer| {
            dead(peer);
            peer.contacts = [(name("a"), probed(a_listens)), (name("b"), probed(b_listens))].into();
        });
        w.run_with(&[C], secs(2));
        assert_eq!(w.targets(), targets, "b listens: {b_listens}, a listens: {a_listens}");
        w.run_with(&[C], timing::UNATTENDED_LIMIT);
        assert_eq!(w.targets(), targets, "time does not make a's HAProxy listen");
    }
}

#[test]
fn a_restarted_member_is_probed_at_its_old_ports() {
    let mut w = World::in_zones();
    let probed = |w: &World| w.engine.probe_plan().targets[&name("b")].0.len();
    w.reports("b", |peer| peer.service_ports = vec![([10, 0, 0, 2], 443).into()]);
    w.reports("b", |peer| peer.is_quarantined = true);
    assert_eq!(probed(&w), 1);
    w.reports("b", |_| {});
    assert_eq!(probed(&w), 0);
}

#[test]
fn a_frozen_leader_blames_no_follower() {
    let mut w = World::in_zones();
    w.now = w.now + ms(400);
    w.run_with(&[B], ms(50));
    w.run(secs(1));
    assert_eq!(w.swaps(), [""; 0]);
}

#[test]
fn each_relapse_doubles_a_tables_wait() {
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
fn a_recent_failure_outweighs_the_zone() {
    for (healthy_for, targets) in [(secs(1), "aaa"), (secs(11), "abb")] {
        let mut w = World::zonal_with(|setup| {
            setup.members[2].zone = Some("zb".into());
            setup.reloadable.table_zones.insert(table("rtb-3"), Some(name("zb")));
        });
        w.lead(1);
        w.settle();
        w.reports("b", dead);
        w.run(ms(20));
        w.reports("b", |_| {});
        w.run(healthy_for);
        w.reports("c", dead);
        w.run(ms(20));
        assert_eq!(w.targets(), targets, "{healthy_for:?}");
    }
}

#[test]
fn a_possibly_shared_failure_moves_nothing() {
    let mut w = World::in_zones();
    w.reports("b", |peer| (peer.health, peer.failure_spread) = (Health::Unhealthy("503".into()), secs(3)));
    w.run(secs(1));
    assert_eq!(w.targets(), "abc");
}

/// These are the lost owner's table and the table without a zone.
#[test]
fn a_failover_swaps_only_orphaned_tables() {
    let mut w = World::in_zones();
    let reloadable = ReloadableSettings {
        tables: ["rtb-1", "rtb-2", "rtb-3", "rtb-4"].map(table).to_vec(),
        ..current_tunable(&w)
    };
    w.event(Event::ConfigReloaded(reloadable));
    w.follow(2, Some(B));
    w.claimed_by("b", 2, &[]);
    w.end_move(true);
    w.run(secs(70));
    w.forget();
    (w.hands.look, w.hands.swap) = (false, false);
    w.lead(3);
    w.run_with(&[C], ms(30));
    assert_eq!(w.swaps(), ["rtb-4", "rtb-2"], "the second does not wait for the first");
}

#[test]
fn a_briefly_stalled_owner_keeps_its_table() {
    let mut w = World::in_zones();
    w.follow(2, Some(B));
    w.claimed_by("b", 2, &[]);
    w.end_move(true);
    w.run(secs(1));
    w.forget();
    w.lead(3);
    w.run_with(&[C], ms(10));
    assert_eq!(w.claim().kind, crate::ledger::MoveKind::Failover);
    w.run(secs(1));
    assert_eq!((w.swaps(), w.targets()), (Vec::new(), "abc".into()));
}

#[test]
fn swaps_of_one_route_never_overlap() {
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
fn only_a_repeated_swap_backs_off() {
    let to = |who| route::RouteSwap {
        route: route("rtb-2"),
        eni: eni(who),
        action: route::RouteSwapAction::Replace,
    };
    let (mut backoff, start) =
        (crate::decide::swaps::rewrites::RewriteBackoff::default(), Time::from_millis(1_000));
    (0..3).for_each(|_| backoff.on_sent(&to("eni-b"), start));
    assert!(!backoff.allows(&to("eni-b"), start + ms(3_999)) && backoff.allows(&to("eni-a"), start));
    backoff.on_sent(&to("eni-a"), start);
    assert!(backoff.allows(&to("eni-b"), start), "the route returns");
    assert!(!backoff.allows(&to("eni-a"), start + ms(999)) && backoff.allows(&to("eni-a"), start + secs(1)));
}

#[test]
fn a_pause_moves_only_a_lost_members_tables() {
    let mut w = World::in_zones();
    w.apply(Term(1), &LedgerCommand::Pause { at: WallMs(0) });
    w.reports("b", dead);
    w.run(secs(12));
    assert_eq!(w.targets(), "abc");
    w.order(1, OperatorOrder::Drain(name("c")), PausedMovePolicy::Refuse);
    assert_eq!(w.answers, [(RequestId(1), Err(RequestRefusal::Paused))]);
    w.run_with(&[B], ms(400));
    assert_eq!(w.targets(), "aba");
    w.run(secs(12));
    assert_eq!(w.targets(), "aba", "nothing returns");
}

#[test]
fn a_stopping_unhealthy_member_forwards_despite_a_pause() {
    let mut w = World::zonal_with(|setup| setup.relay_limit = secs(600));
    ["b", "c"].into_iter().for_each(|who| w.reports(who, super::former_owner::has_relay));
    w.lead(1);
    w.run(secs(16));
    w.apply(Term(1), &LedgerCommand::Pause { at: WallMs(0) });
    w.unhealthy();
    w.run(secs(3));
    w.relay_finds(|_| {});
    assert_eq!(w.relay_plan().directions.new_connections_to, None, "the pause holds");
    w.event(Event::StopSignaled(StopScope::Daemon));
    assert_eq!(w.relay_plan().directions.new_connections_to, Some(name("b")));
}

#[test]
fn a_drain_is_answered_after_the_read_back() {
    let mut w = World::in_zones();
    w.hands.fresh_reads = false;
    w.order(1, OperatorOrder::Drain(name("b")), PausedMovePolicy::Refuse);
    w.run(secs(11));
    assert_eq!(w.answers, [(RequestId(1), Err(RequestRefusal::StillServes(name("b"))))]);
    w.cloud.routes.insert(route("rtb-2"), at("eni-a"));
    w.order(2, OperatorOrder::Drain(name("b")), PausedMovePolicy::Refuse);
    w.run(secs(2));
    assert_eq!(w.answers.last(), Some(&(RequestId(2), Ok(ControlResponse::Applied))));
}

#[test]
fn a_waiting_drain_does_not_undo_an_undrain() {
    let mut w = World::in_zones();
    w.hands.fresh_reads = false;
    w.order(1, OperatorOrder::Drain(name("b")), PausedMovePolicy::Refuse);
    w.run(secs(1));
    w.order(2, OperatorOrder::Undrain(name("b")), PausedMovePolicy::Refuse);
    w.run(secs(2));
    assert!(w.engine.ledger().drained.is_empty());
    assert!(w.answers.contains(&(RequestId(1), Err(RequestRefusal::Undrained(name("b"))))));
}

#[test]
fn an_added_table_waits_for_its_first_read() {
    for (target, swaps) in [("eni-b", vec![]), ("eni-c", vec!["rtb-2"])] {
        let mut w = World::in_zones();
        w.drop_second_table();
        w.cloud.routes.insert(route("rtb-2"), at(target));
        w.hands.look = false;
        w.manage_tables(&["rtb-1", "rtb-2", "rtb-3"]);
        w.run(ms(400));
        assert_eq!(w.ledger.assignment.assignees.len(), 3, "the assignment comes before the read");
        w.hands.look = true;
        w.run(secs(3));
        assert_eq!(w.targets(), "abc");
        assert_eq!(w.swaps(), swaps);
        assert!(w.ledger.assignment.unconfirmed.is_empty());
    }
}

#[test]
fn an_added_table_is_written_if_no_read_succeeds() {
    let mut w = World::in_zones();
    w.drop_second_table();
    w.hands.look = false;
    w.manage_tables(&["rtb-1", "rtb-2", "rtb-3"]);
    w.run(ms(1_400));
    assert_eq!((w.targets(), w.swaps()), ("abc".into(), vec!["rtb-2".into()]));
}

#[test]
fn a_readded_correct_table_is_not_written() {
    let mut w = World::zonal_with(|_| {});
    w.routes_lead_to("eni-a");
    w.lead(1);
    w.run(secs(2));
    assert!(w.swaps().contains(&"rtb-2".to_owned()));
    let target = w.drop_second_table();
    w.cloud.routes.insert(route("rtb-2"), target);
    w.manage_tables(&["rtb-1", "rtb-2", "rtb-3"]);
    w.run(secs(3));
    assert_eq!((w.targets(), w.swaps()), ("abc".into(), vec![]));
}

#[test]
fn a_reverted_assignment_causes_no_swap() {
    let mut w = World::zonal_with(|setup| setup.reloadable.min_hold = secs(0));
    w.routes_lead_to("eni-a");
    w.lead(1);
    w.run(secs(2));
    w.forget();
    w.hands.apply = false;
    let commit_assignment = |w: &mut World| {
        w.until(|w| w.log.iter().any(|(_, command)| matches!(command, LedgerCommand::Assign { .. })));
        w.log.retain(|(_, command)| matches!(command, LedgerCommand::Assign { .. }));
        w.apply_next();
        w.ledger.assignee_of(&route("rtb-2").resource()).cloned()
    };
    w.reports("b", dead);
    assert_eq!(commit_assignment(&mut w), Some(name("a")));
    w.reports("b", |_| {});
    assert_eq!(commit_assignment(&mut w), Some(name("b")));
    w.hands.apply = true;
    w.run(secs(3));
    assert_eq!((w.targets(), w.swaps()), ("abc".into(), vec![]));
    assert!(w.ledger.assignment.unconfirmed.is_empty());
}

#[test]
fn tagged_tables_get_their_zones_at_once() {
    let mut w = World::zonal_with(|setup| setup.reloadable.table_zones.clear());
    w.event(Event::ConfigReloaded(ReloadableSettings { tables: Vec::new(), ..current_tunable(&w) }));
    w.hands.look = false;
    w.lead(1);
    w.run(ms(100));
    w.hands.look = true;
    w.run(secs(2));
    assert_eq!(w.told(|effect| *effect == Effect::ReadZones).len(), 1);
}

#[test]
fn zones_are_read_once_and_remembered() {
    let mut w =
        World::zonal_with(|setup| setup.reloadable.table_zones = [(table("rtb-3"), Some(name("zb")))].into());
    w.lead(1);
    w.run(ms(50));
    assert_eq!(w.told(|effect| *effect == Effect::ReadZones).len(), 1);
    let subnets = [("rtb-1", vec!["za", "zc"]), ("rtb-2", vec!["zc"]), ("rtb-3", vec!["zc"])];
    let subnets = subnets.map(|(id, zones)| (table(id), zones.into_iter().map(name).collect()));
    w.event(Event::ZonesRead(Ok(subnets.into())));
    w.run(secs(1));
    assert_eq!(w.targets(), "acb");
    assert_eq!(
        w.engine.why_traffic_crosses_zones(&table("rtb-1")).as_deref(),
        Some("its subnets are in za and zc")
    );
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
fn leaving_zonal_routing_keeps_the_address_until_confirmed() {
    let mut w = World::in_zones();
    w.follow(2, Some(B));
    w.claimed_by("b", 2, &[]);
    w.end_move(true);
    w.settings.reloadable.routing = RoutingMode::Single;
    w.event(Event::ConfigReloaded(current_tunable(&w)));
    let (epoch, version) = (w.claim().epoch, w.ledger.assignment.version);
    w.apply(
        Term(2),
        &LedgerCommand::Assign {
            epoch,
            version,
            at: w.wall(),
            layout: None,
            elastic_ips: Default::default(),
            reasons: Default::default(),
        },
    );
    w.run(secs(30));
    let now = w.now;
    w.reports("b", |peer| peer.received_at = now);
    w.run(secs(2));
    assert_eq!(w.present, [vip()].into());
    let (version, resources) = (w.ledger.assignment.version, ["rtb-1", "rtb-3"].map(table).to_vec());
    w.apply(Term(2), &LedgerCommand::Confirm { version, resources });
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
            &LedgerCommand::Assign {
                epoch,
                version,
                at: w.wall(),
                layout: None,
                elastic_ips: Default::default(),
                reasons: Default::default(),
            },
        );
    }
    assert_eq!(w.ledger, before);
    let json = serde_json::to_string(&before).expect("JSON");
    assert_eq!(serde_json::from_str::<crate::ledger::Ledger>(&json).expect("a ledger"), before);
}

/// Returns an owner with the relay, which gave b and c their tables 16 s ago.
fn with_relay() -> World {
    let mut w = World::zonal_with(|setup| setup.relay_limit = secs(600));
    ["b", "c"].into_iter().for_each(|who| w.reports(who, super::former_owner::has_relay));
    w.lead(1);
    w.run(secs(16));
    w.relay_finds(|_| {});
    w
}

/// A host searches only while a move may have left its clients' connections on other hosts.
#[test]
fn a_host_searches_only_after_gaining_tables() {
    let mut w = with_relay();
    let state = |w: &World| {
        let directions = w.relay_plan().directions;
        assert_eq!(directions.holders.len(), 3);
        (
            directions.is_searching(&name("a")),
            directions.likely_holders.iter().map(Name::to_string).collect::<String>(),
        )
    };
    assert_eq!(state(&w), (false, "b".into()), "a has got no table, so only its spare is likely");

    let reports_idle = |w: &mut World, is_idle| {
        w.reports("c", |peer| {
            super::former_owner::has_relay(peer);
            peer.relay.as_mut().unwrap().is_idle = is_idle;
        });
    };
    for who in ["b", "c"] {
        w.apply(Term(1), &LedgerCommand::Drain { member: name(who) });
    }
    w.run(secs(2));
    w.reports("b", |peer| peer.relay = Some(RelayReport { is_idle: true, ..RelayReport::default() }));
    assert_eq!((w.targets(), state(&w)), ("aaa".into(), (true, "bc".into())));
    reports_idle(&mut w, true);
    assert!(!state(&w).0);
    w.relay_finds(|view| {
        view.tunnel_probes.get_mut(&name("c")).unwrap().state.as_mut().unwrap().has_traffic = true
    });
    assert!(state(&w).0, "packets still follow the old route");
    reports_idle(&mut w, false);
    w.run_by(secs(121), ms(100));
    w.relay_finds(|_| {});
    let (is_searching, likely) = state(&w);
    assert!(!is_searching && likely.len() == 1, "the newest predecessor is still asked first: {likely}");
}

#[test]
fn a_predecessor_reports_whether_it_is_idle() {
    let mut w = with_relay();
    let is_idle = |w: &World| w.engine.relay_report(w.now).unwrap().is_idle;
    assert_eq!((w.relay_plan().socket_action, is_idle(&w)), (ClientSocketAction::Count, false));
    w.relay_finds(|view| view.connections = view.connections.map(|(at, _)| (at, 0)));
    assert!(is_idle(&w));
    w.run_by(secs(121), ms(100));
    assert_eq!((w.relay_plan().socket_action, is_idle(&w)), (ClientSocketAction::Ignore, false));
}

#[test]
fn an_isolated_host_keeps_its_holders_briefly() {
    let mut w = with_relay();
    for (silences, holders) in [([0, 5], 2), ([5, 5], 3), ([16, 16], 1)] {
        w.relay_finds(|view| {
            super::former_owner::silent("b", secs(silences[0]))(view);
            super::former_owner::silent("c", secs(silences[1]))(view);
        });
        assert_eq!(w.relay_plan().directions.holders.len(), holders, "{silences:?}");
    }
}

#[test]
fn a_follower_behind_a_cut_keeps_its_table() {
    let mut w = World::in_zones();
    w.run_with(&[C], ms(150));
    assert!(w.engine.contacts()[&name("b")].is_missed, "the others are asked before the verdict is due");
    for (serves, targets) in [(true, "abc"), (false, "acc")] {
        let contact = PeerConnectivity { serves: Some(serves), ..PeerConnectivity::default() };
        w.reports("c", |peer| peer.contacts = [(name("b"), contact)].into());
        w.run_with(&[C], secs(1));
        assert_eq!(w.targets(), targets);
    }
}

/// The owner only has to call EC2, because the clients go to other members.
#[test]
fn an_unhealthy_member_gets_a_turn_to_call() {
    let mut w = World::in_zones();
    w.hands.swap = false;
    w.reports("c", |peer| {
        dead(peer);
        peer.applied = u64::MAX;
    });
    w.reports("b", |peer| peer.is_reachable = false);
    w.run_with(&[C], ms(4_900));
    assert!(w.transfers().is_empty());
    w.run_with(&[C], secs(2));
    assert_eq!(w.transfers().first(), Some(&C));
    let reason = &w.ledger.handover.as_ref().expect("a handover").reason;
    assert!(reason.ends_with("has not been changed in time"), "{reason}");
}

#[test]
fn a_denied_tables_turn_is_recorded_as_unserved() {
    let mut w = World::in_zones();
    w.deny.insert(table("rtb-2"));
    w.reports("b", |peer| peer.is_reachable = false);
    w.run_with(&[C], secs(1));
    w.reports("c", |peer| {
        dead(peer);
        peer.applied = u64::MAX;
    });
    w.run_with(&[C], secs(6));
    assert_eq!((w.transfers().first(), w.cause()), (Some(&C), SwitchoverCause::Unserved));
    let reason = &w.ledger.handover.as_ref().expect("a handover").reason;
    assert!(reason.contains("rtb-2 (UnauthorizedOperation)"), "{reason}");
}

#[test]
fn a_stuck_local_tables_turn_is_recorded_as_unserved() {
    let mut w = World::in_zones();
    w.hands.swap = false;
    w.reports("b", |peer| (peer.applied, peer.ec2_problem) = (u64::MAX, Some("no way".into())));
    w.reports("c", |peer| (peer.applied, peer.ec2_problem) = (u64::MAX, Some("no way".into())));
    w.event(Event::Health(Health::Absent("no socket".into()).into()));
    w.until(|w| !w.transfers().is_empty());
    assert_eq!(w.cause(), SwitchoverCause::Unserved);
}

/// Returns this member just elected for a turn, after c has failed to change the routes. b is lost, and this member's
/// HAProxy is dead.
fn with_a_turn_to_call() -> World {
    let mut w = World::in_zones();
    w.hands.swap = false;
    w.reports("b", |peer| peer.is_reachable = false);
    w.run_with(&[C], secs(1));
    w.air.clear();
    w.follow(2, Some(C));
    w.claimed_by("c", 2, &[]);
    w.unhealthy();
    w.reports("c", |peer| peer.applied = u64::MAX);
    let (cause, at) = (SwitchoverCause::Unserved, w.wall());
    let reason = cause.sentence(&name("c"), "refused");
    w.apply(
        Term(2),
        &LedgerCommand::Handover {
            from: name("c"),
            to: name("a"),
            term: Term(2),
            reason,
            cause: Some(cause),
            at,
        },
    );
    w.lead(3);
    w
}

#[test]
fn an_unhealthy_owner_swaps_before_it_leaves() {
    for (denied, targets) in [(None, "ccc"), (Some("rtb-2"), "cbc")] {
        let mut w = with_a_turn_to_call();
        (w.hands.swap, w.deny) = (true, denied.map(table).into_iter().collect());
        w.run_with(&[C], secs(2));
        assert_eq!((w.targets(), w.transfers().first()), (targets.into(), Some(&C)));
    }
}

#[test]
fn a_turn_that_moves_no_clients_is_free() {
    let mut w = World::in_zones();
    w.hands.swap = false;
    w.reports("b", |peer| peer.is_reachable = false);
    w.run_with(&[C], ms(6_200));
    assert_eq!(w.transfers(), [C]);
    w.air.clear();
    w.follow(2, Some(C));
    w.claimed_by("c", 2, &[]);
    let (cause, at) = (SwitchoverCause::Unserved, w.wall());
    let reason = cause.sentence(&name("c"), "refused");
    w.apply(
        Term(2),
        &LedgerCommand::Handover {
            from: name("c"),
            to: name("a"),
            term: Term(2),
            reason,
            cause: Some(cause),
            at,
        },
    );
    w.forget();
    w.lead(3);
    w.reports("c", |peer| peer.applied = u64::MAX);
    w.run_with(&[C], secs(12));
    assert_eq!(w.transfers().first(), Some(&C));
}

#[test]
fn a_notice_moves_tables_despite_a_pause() {
    let mut w = World::in_zones();
    w.reports("b", |peer| peer.notice = Some(notice(HostNoticeKind::RebalanceRecommendation)));
    w.run(secs(1));
    assert_eq!(w.targets(), "abc");
    w.apply(w.view.term, &LedgerCommand::Pause { at: WallMs(0) });
    w.reports("c", |peer| peer.notice = Some(notice(HostNoticeKind::SpotInterruption)));
    w.run(secs(1));
    assert_eq!(w.targets(), "aba");
    w.apply(w.view.term, &LedgerCommand::Resume);
    w.run(secs(15));
    assert_eq!(w.targets(), "aba");
    w.reports("c", |_| {});
    w.run(secs(2));
    assert_eq!(w.targets(), "abc");
}

#[test]
fn a_notice_accepts_a_target_of_unknown_health() {
    let mut w = World::in_zones();
    w.event(Event::Health(Health::Unknown("no answer".into()).into()));
    w.reports("b", dead);
    w.reports("c", |peer| peer.notice = Some(notice(HostNoticeKind::Termination)));
    w.run(secs(1));
    assert_eq!(w.targets(), "aaa");
}

#[test]
fn an_overdue_return_shows_no_countdown() {
    let mut w = World::in_zones();
    w.reports("b", dead);
    w.run(secs(1));
    // The new leader never assigns anything.
    w.follow(2, Some(C));
    w.reports("b", |_| {});
    w.run(secs(1));
    assert_eq!(w.engine.why_traffic_crosses_zones(&table("rtb-2")).unwrap(), "it returns to b in 9 s");
    w.run(secs(10));
    assert_eq!(
        w.engine.why_traffic_crosses_zones(&table("rtb-2")).unwrap(),
        "b serves, but has not been given the table"
    );
}

/// b has a distant notice, and a port that no member reaches anywhere.
#[test]
fn mere_warnings_delay_no_return() {
    let mut w = World::in_zones();
    w.reports("b", dead);
    w.run(secs(1));
    assert!(!w.targets().contains('b'));
    w.reports("b", |peer| {
        (peer.port_finding, peer.notice) =
            (Some(UnreachablePortFinding::Unconfirmed), Some(notice(HostNoticeKind::ScheduledEvent)));
    });
    w.run(secs(15));
    assert_eq!(w.targets(), "abc");
}

/// The link to the owner b is cut just as b starts zonal routing. The operator then reverts to single routing.
#[test]
fn a_missed_assignment_does_not_release_the_address() {
    let mut w = World::zonal_with(|_| {});
    w.follow(1, Some(B));
    w.claimed_by("b", 1, &[]);
    w.end_move(true);
    w.run(secs(1));
    w.cloud.routes.insert(route("rtb-1"), at("eni-a"));
    w.event(Event::ConfigReloaded(ReloadableSettings {
        routing: RoutingMode::Single,
        ..current_tunable(&w)
    }));
    w.run(secs(3));
    assert!(!w.present.is_empty());
}

#[test]
fn a_flapping_member_stops_getting_its_table() {
    let mut w = World::in_zones();
    for _ in 0..30 {
        w.reports("b", dead);
        w.run_by(ms(200), ms(100));
        w.reports("b", |_| {});
        w.run_by(secs(16), ms(100));
    }
    assert_eq!(w.swaps().len(), 3, "it leaves, returns once, and leaves");
}

#[test]
fn a_silent_member_without_routes_holds_longer() {
    for (is_drained, silence, holds) in
        [(false, 2_000, true), (false, 2_700, false), (true, 2_700, true), (true, 3_000, false)]
    {
        let mut w = with_relay();
        if is_drained {
            w.apply(Term(1), &LedgerCommand::Drain { member: name("b") });
        }
        w.run(secs(5));
        w.run_with(&[C], ms(silence));
        w.relay_finds(super::former_owner::silent("b", ms(silence)));
        let holders = w.relay_plan().directions.holders;
        assert_eq!(holders.contains(&name("b")), holds, "drained: {is_drained}, silent for {silence} ms");
    }
}

/// The leader has restarted, so it has no report from b. Only the probes tell a lost host from one that starts too.
#[test]
fn an_unreported_member_is_awaited_unless_its_ports_are_closed() {
    for (is_open, expected) in [(true, "abc"), (false, "aac")] {
        let known = World::in_zones();
        let mut w = World::restarted_without(&["b"], zonal);
        (w.cloud, w.ledger, w.index) = (known.cloud, known.ledger, known.index);
        // Any entry gives the engine the ledger.
        w.apply(Term(1), &LedgerCommand::Resume);
        let only_if = |is_so: bool| is_so.then_some(443).into_iter().collect();
        let of_b =
            ProbedPorts { open: only_if(is_open), closed: only_if(!is_open), ..ProbedPorts::default() };
        w.event(Event::PortsProbed(PortProbeView {
            ports: [(name("b"), of_b)].into(),
            ..PortProbeView::default()
        }));
        w.run(secs(1));
        w.reports("c", |_| {});
        w.lead(2);
        w.run_with(&[C], ms(1_500));
        assert_eq!(w.targets(), expected);
    }
}
