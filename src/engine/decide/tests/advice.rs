//! The owner advises only a command that it accepts, and that takes the clients to a member which serves them.

use super::assignees::{group, reports};
use super::world::*;
use super::zonal::dead;
use crate::decide::*;
use crate::ledger::LedgerCommand;
use vipd_model::*;

fn way_out(w: &World, id: &str, server: &str, refuges: &[&str]) -> MoveAdvice {
    let refuges: Vec<Name> = refuges.iter().copied().map(name).collect();
    w.engine.move_advice(w.now, &table(id), server, &refuges).expect("the owner has an answer")
}

fn command(step: AdvisedCommand, force: ForceRequirement) -> MoveAdvice {
    MoveAdvice::Command(CommandAdvice { commands: vec![step], force })
}

/// Requests the drain of a, and returns whether the owner hands over.
fn drains(mut w: World, is_forced: bool) -> bool {
    let while_paused = if is_forced { PausedMovePolicy::Move } else { PausedMovePolicy::Refuse };
    let what = RequestedAction::Order(OperatorOrder::Drain(name("a")));
    w.event(Event::Requested(ControlRequest {
        id: RequestId(1),
        action: what,
        pause_policy: while_paused,
        is_forced,
        deadline: w.now + secs(5),
    }));
    w.run(ms(100));
    !w.transfers().is_empty()
}

#[test]
fn a_drain_is_advised_with_the_force_that_it_needs() {
    let full = || {
        let mut w = World::steady();
        for other in ["b", "c"] {
            w.peer(other, |peer| peer.is_full = true);
        }
        w
    };
    let paused = || {
        let mut w = World::steady();
        w.apply(Term(2), &LedgerCommand::Pause { at: WallMs(1) });
        w
    };
    let price = ForceRequirement::AcceptsLoss(
        "b would serve the clients worse: its HAProxy is at maxconn".to_owned(),
    );
    let cases: [(&dyn Fn() -> World, ForceRequirement); 3] = [
        (&World::steady, ForceRequirement::NotNeeded),
        (&paused, ForceRequirement::OverridesPause),
        (&full, price),
    ];
    for (world, force) in cases {
        assert_eq!(drains(world(), false), force == ForceRequirement::NotNeeded, "{force:?}");
        assert!(drains(world(), true));
        assert_eq!(
            way_out(&world(), "rtb-1", "a", &["b", "c"]),
            command(AdvisedCommand::Drain(name("a")), force)
        );
    }
}

#[test]
fn a_forced_move_goes_to_the_member_that_costs_least() {
    let mut w = World::steady();
    w.peer("b", |b| (b.is_full, b.health) = (true, Health::Unknown("no verdict".into())));
    w.peer("c", |c| c.is_full = true);
    let price = ForceRequirement::AcceptsLoss(
        "c would serve the clients worse: its HAProxy is at maxconn".to_owned(),
    );
    assert_eq!(way_out(&w, "rtb-1", "a", &["b", "c"]), command(AdvisedCommand::Drain(name("a")), price));
}

#[test]
fn a_transfer_is_advised_if_a_drain_would_choose_the_wrong_member() {
    let w = World::steady();
    assert_eq!(
        way_out(&w, "rtb-1", "a", &["c"]),
        command(AdvisedCommand::TransferTo(name("c")), ForceRequirement::NotNeeded)
    );
    assert_eq!(way_out(&w, "rtb-1", "a", &["a"]), MoveAdvice::NoTarget);
}

#[test]
fn a_command_that_force_cannot_help_is_not_advised() {
    let mut w = World::steady();
    w.peer("b", dead);
    w.peer("c", |c| c.ec2_problem = Some("timeout".to_owned()));
    let MoveAdvice::Refused { target, why } = way_out(&w, "rtb-1", "a", &["c"]) else { panic!("a refusal") };
    assert!(target == name("c") && why.contains("c does not reach EC2"), "{why}");
    assert_eq!(w.engine.transfer_advice(w.now, &name("c")), None);
    assert!(!drains(w, true));
}

#[test]
fn a_drained_member_has_to_be_undrained_first() {
    let undrain = || AdvisedCommand::Undrain(name("c"));
    let mut w = World::steady();
    w.apply(Term(2), &LedgerCommand::Drain { member: name("c") });
    let steps = vec![undrain(), AdvisedCommand::TransferTo(name("c"))];
    assert_eq!(
        way_out(&w, "rtb-1", "a", &["c"]),
        MoveAdvice::Command(CommandAdvice { commands: steps, force: ForceRequirement::NotNeeded })
    );

    let mut w = World::in_zones();
    w.order(1, OperatorOrder::Drain(name("c")), PausedMovePolicy::Refuse);
    w.run(secs(30));
    assert_eq!(w.targets(), "aba");
    assert_eq!(
        way_out(&w, "rtb-3", "a", &["c"]),
        command(undrain(), ForceRequirement::NotNeeded),
        "the table returns"
    );
    let MoveAdvice::Command(advice) = way_out(&w, "rtb-2", "b", &["c"]) else { panic!("no command") };
    assert_eq!(advice.commands[..2], [undrain(), AdvisedCommand::Drain(name("b"))]);
}

#[test]
fn an_undrain_does_not_end_a_pause() {
    let mut w = World::steady();
    w.apply(Term(2), &LedgerCommand::Drain { member: name("c") });
    w.peer("b", dead);
    w.event(Event::Health(Health::Unhealthy("dead".into()).into()));
    w.run(secs(1));
    assert_eq!(w.engine.move_blocker(&table("rtb-1")), Some(MoveBlocker::Drain { target: name("c") }));
    w.apply(Term(2), &LedgerCommand::Pause { at: WallMs(1) });
    assert_eq!(
        w.engine.move_blocker(&table("rtb-1")),
        Some(MoveBlocker::DrainAndPause { target: name("c") })
    );
}

#[test]
fn each_member_that_would_get_a_zones_table_is_drained() {
    for (refuge, drained) in [("a", &["b"][..]), ("c", &["b", "a"])] {
        let mut w = World::in_zones();
        let steps = drained.iter().map(|who| AdvisedCommand::Drain(name(who))).collect();
        assert_eq!(
            way_out(&w, "rtb-2", "b", &[refuge]),
            MoveAdvice::Command(CommandAdvice { commands: steps, force: ForceRequirement::NotNeeded })
        );
        w.order(1, OperatorOrder::Drain(name("b")), PausedMovePolicy::Refuse);
        w.run(secs(1));
        assert_eq!(w.targets(), "aac", "the first drain takes the table to a");
    }
}

#[test]
fn a_resume_is_not_advised_for_a_barred_target() {
    let mut w = group();
    w.apply(Term(1), &LedgerCommand::Pause { at: WallMs(1) });
    w.event(Event::PrivateIps(Err("it has no secondary address".to_owned())));
    reports(&mut w, "b", dead);
    w.run(secs(1));
    assert_eq!(w.engine.move_blocker(&table("eipalloc-1")), Some(MoveBlocker::Pause { target: name("c") }));
    reports(&mut w, "c", |c| drop(c.private_ips.pop_first()));
    assert_eq!(w.engine.move_blocker(&table("eipalloc-1")), Some(MoveBlocker::NoTarget));
}

#[test]
fn a_follower_advises_nothing() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    assert_eq!(w.engine.move_advice(w.now, &table("rtb-1"), "b", &[name("c")]), None);
}
