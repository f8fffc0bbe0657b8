//! The owner says why clients stay on a member that they have a motive to leave.

use super::host_notices::notice;
use super::world::*;
use super::zonal::dead;
use crate::decide::*;
use crate::ledger::LedgerCommand;
use vipd_model::*;

fn staying(w: &World) -> Vec<String> {
    let line = |StayingClients { member: on, resources, why, .. }| {
        let ids: Vec<String> = resources.iter().map(RouteResource::to_string).collect();
        format!("[{}] on {on}: {why}", ids.join(", "))
    };
    w.engine.staying_clients(w.now).into_iter().map(line).collect()
}

fn serves_some(peer: &mut PeerReport) {
    dead(peer);
    peer.serves_some = true;
}

#[test]
fn a_healthy_group_needs_no_explanation() {
    assert!(staying(&World::steady()).is_empty() && staying(&World::in_zones()).is_empty());
}

#[test]
fn an_unhealthy_owner_names_each_objection() {
    let mut w = World::steady();
    w.peer("b", dead);
    w.apply(Term(2), &LedgerCommand::Drain { member: name("c") });
    w.unhealthy();
    assert_eq!(staying(&w), ["[] on a: b is unhealthy; c is drained"]);
    w.apply(Term(2), &LedgerCommand::Pause { at: WallMs(1) });
    assert_eq!(staying(&w), ["[] on a: the cluster is paused"]);
    assert!(w.engine.staying_clients(w.now)[0].is_reported_elsewhere, "status reports the pause itself");
}

#[test]
fn an_owner_with_a_notice_names_each_objection() {
    let mut w = World::steady();
    w.peer("b", |peer| peer.notice = Some(notice(HostNoticeKind::Termination)));
    w.peer("c", |peer| peer.denied_resources = [(table("rtb-2"), "not allowed".to_owned())].into());
    w.gets_notice(notice(HostNoticeKind::SpotInterruption));
    let why = "b cannot take the clients: AWS is going to take its host down; c may not change every route";
    assert_eq!(staying(&w), [format!("[] on a: {why}")]);
}

#[test]
fn a_failback_names_the_drawback() {
    let mut w =
        World::failed_over_with(|setup| (setup.reloadable.failback, setup.members[1].priority) = (true, 200));
    w.peer("b", |peer| peer.is_full = true);
    w.run(secs(15));
    let why = "the return waits, because b would serve the clients worse: its HAProxy is at maxconn";
    assert_eq!((staying(&w), w.transfers()), (vec![format!("[] on a: {why}")], vec![]));
}

#[test]
fn a_table_names_each_objection() {
    let mut w = World::in_zones();
    w.event(Event::Health(Health::Unknown("permission denied".into()).into()));
    w.apply(Term(1), &LedgerCommand::Drain { member: name("c") });
    w.reports("b", serves_some);
    w.run(secs(2));
    assert_eq!(staying(&w), ["[rtb-2, rtb-3] on b: the health of a is unknown; c is drained"]);
}

#[test]
fn a_partly_served_table_waits_for_min_hold() {
    let mut w = World::in_zones();
    w.event(Event::Health(Health::Unknown("permission denied".into()).into()));
    w.reports("c", dead);
    w.run(secs(1));
    w.reports("b", serves_some);
    w.reports("c", |_| {});
    w.run(secs(9));
    let why = "c has failed, and has to stay healthy first (policy.min_hold_s)";
    assert_eq!((w.targets(), staying(&w)), ("abb".into(), vec![format!("[rtb-2, rtb-3] on b: {why}")]));
    w.run(secs(2));
    assert_eq!((w.targets(), staying(&w)), ("acc".into(), vec![]));
}

#[test]
fn a_pause_holds_a_table_that_the_owner_could_serve() {
    let mut w = World::in_zones();
    w.apply(Term(1), &LedgerCommand::Drain { member: name("c") });
    w.run(secs(2));
    w.apply(Term(1), &LedgerCommand::Pause { at: WallMs(1) });
    w.reports("b", dead);
    w.run(secs(2));
    assert_eq!(
        w.engine.move_blocker(&route("rtb-2").resource()),
        Some(MoveBlocker::Pause { target: name("a") })
    );
    assert_eq!(w.engine.move_blocker(&route("rtb-1").resource()), None);
}
