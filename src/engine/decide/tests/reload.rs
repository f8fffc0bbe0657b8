//! A reload: what it changes, and what it leaves alone.

use std::assert_matches;

use super::world::*;
use crate::decide::*;
use vipd_model::*;

pub(super) fn current_tunable(w: &World) -> ReloadableSettings {
    w.settings.reloadable.clone()
}

fn reload(w: &mut World, change: impl FnOnce(&mut ReloadableSettings)) -> Vec<Effect> {
    let mut reloadable = current_tunable(w);
    change(&mut reloadable);
    w.event(Event::ConfigReloaded(reloadable))
}

#[test]
fn a_new_table_is_read_and_swapped_at_once() {
    let mut w = World::steady();
    w.forget();
    let mut now_there = w.cloud.tables.clone();
    now_there.push(table("rtb-3"));
    w.cloud.tables = now_there.clone();
    w.cloud.routes.insert(route("rtb-3"), at("eni-b"));
    let effects = reload(&mut w, |t| t.tables = now_there);
    assert!(effects.iter().any(is_look));
    w.run(ms(100));
    let swaps: Vec<_> = w.past_effects.iter().map(|(_, e)| e.clone()).collect();
    assert_eq!(swapped(&swaps), ["rtb-3"], "the others are right");
    assert_eq!(w.cloud.routes.get(&route("rtb-3")), Some(&at("eni-a")));
    assert_eq!(w.engine.repairs(), 0, "nobody had changed it");
}

#[test]
fn a_reload_can_allow_creating_routes() {
    let mut w = World::steady();
    w.cloud.routes.insert(route("rtb-1"), ObservedRoute::Missing);
    w.run(secs(30));
    assert_eq!(w.cloud.routes.get(&route("rtb-1")), Some(&ObservedRoute::Missing), "not allowed");
    reload(&mut w, |t| t.create_missing = true);
    w.run(ms(100));
    assert_eq!(w.cloud.routes.get(&route("rtb-1")), Some(&at("eni-a")));
    assert_eq!(w.engine.route_error(&route("rtb-1")), None);
}

#[test]
fn a_dropped_table_is_left_alone() {
    let mut w = World::steady();
    w.hands.look = false;
    w.until(|w| !w.asked.is_empty());
    w.cloud.routes.insert(route("rtb-2"), at("eni-c"));
    let with_both = w.cloud.clone();
    let asked = w.asked.remove(0);
    w.jump(ms(1));
    reload(&mut w, |t| t.tables = vec![table("rtb-1")]);
    w.forget();
    // The old read returns with both tables. Later reads show only the remaining one.
    w.event(Event::RoutesRead { asked, result: Ok(with_both) });
    w.cloud.tables.retain(|t| *t == table("rtb-1"));
    w.cloud.routes.remove(&route("rtb-2"));
    w.hands.look = true;
    w.run(secs(30));
    assert!(w.told(is_swap).is_empty());
    assert!(w.engine.observed().is_some_and(|s| s.tables == [table("rtb-1")]));
}

#[test]
fn a_reloaded_policy_applies_at_once() {
    let mut w = World::steady();
    w.hands.acknowledge = false;
    w.run(secs(60));
    assert_eq!(w.present, [vip()].into(), "hold");
    reload(&mut w, |t| t.on_quorum_loss = QuorumLossPolicy::Release);
    w.run(ms(20));
    assert!(w.present.is_empty(), "release");

    let mut w = World::steady_with(|s| s.members[1].priority = 200);
    w.run(secs(60));
    assert!(w.transfers().is_empty(), "no failback");
    reload(&mut w, |t| (t.failback, t.min_hold) = (true, secs(1)));
    w.run(ms(1100));
    assert_eq!(w.transfers().first(), Some(&B));
}

#[test]
fn fault_61_a_reload_does_not_disturb_a_handover() {
    let mut w = World::steady();
    w.hands.apply = false;
    w.ask(1, Some("b"), TransferMode::Execute);
    assert!(w.engine.is_handing_over() && !w.open());
    reload(&mut w, |t| t.tables = vec![table("rtb-1")]);
    assert!(w.engine.is_handing_over() && !w.open(), "the gate stays closed");
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
    w.follow(3, Some(B));
    w.claimed_by("b", 3, &["rtb-1"]);
    w.end_move(true);
    assert_matches!(w.answers.last(), Some((RequestId(1), Ok(ControlResponse::Moved(_)))));
}

#[test]
fn an_unchanged_reload_does_nothing() {
    let mut w = World::steady();
    w.forget();
    for _ in 0..20 {
        reload(&mut w, |_| {});
        w.run(ms(50));
    }
    assert!(w.told(is_swap).is_empty() && w.transfers().is_empty());
    assert_eq!(w.told(|e| matches!(e, Effect::Propose(_))).len(), 0);
}
