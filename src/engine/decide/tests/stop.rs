//! A member that is told to stop: when it hands over, and when it exits.

use super::world::*;
use crate::decide::timing::{LAST_ROUTE_WAIT, STOP_DEADLINE};
use crate::decide::*;

impl World {
    fn exit(&self) -> Option<ExitReason> {
        self.past_effects
            .iter()
            .find_map(|(_, effect)| if let Effect::Exit(exit) = effect { Some(*exit) } else { None })
    }

    /// b is elected after this member's transfer, and claims the VIP.
    fn b_takes_over(&mut self) {
        self.apply_all();
        assert_eq!(self.transfers(), [B]);
        self.follow(3, Some(B));
        self.claimed_by("b", 3, &[]);
    }
}

#[test]
fn a_follower_exits_at_once() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.event(Event::StopSignaled(StopScope::Daemon));
    assert_eq!(w.exit(), Some(ExitReason::Complete));
    assert!(w.answers.is_empty(), "no operator has asked");
}

#[test]
fn an_owner_exits_after_releasing_its_address() {
    let mut w = World::steady();
    w.event(Event::StopSignaled(StopScope::Daemon));
    w.b_takes_over();
    w.run(secs(2));
    assert_eq!(w.exit(), None, "the routes still lead here");
    w.routes_lead_to("eni-b");
    w.end_move(true);
    w.until(|w| w.exit().is_some());
    assert_eq!((w.exit(), w.present.len()), (Some(ExitReason::Complete), 0));
}

#[test]
fn an_owner_exits_at_the_deadline() {
    let mut w = World::steady();
    w.event(Event::StopSignaled(StopScope::Daemon));
    w.b_takes_over();
    w.end_move(false);
    w.run(STOP_DEADLINE - ms(10));
    assert_eq!(w.exit(), None);
    w.run(ms(10));
    assert_eq!((w.exit(), w.present.len()), (Some(ExitReason::TimedOutWithRoutes), 1));
}

#[test]
fn a_stuck_address_delays_the_exit() {
    let mut w = World::steady();
    w.hands.address = false;
    w.event(Event::StopSignaled(StopScope::Daemon));
    w.b_takes_over();
    w.routes_lead_to("eni-b");
    w.end_move(true);
    w.run_by(STOP_DEADLINE, ms(100));
    assert_eq!(w.exit(), None);
    w.until(|w| w.exit() == Some(ExitReason::TimedOutWithAddress));
}

#[test]
fn an_owner_without_a_successor_exits_at_once() {
    let mut w = World::steady().without_others();
    w.event(Event::StopSignaled(StopScope::Daemon));
    assert_eq!((w.exit(), w.present.len()), (Some(ExitReason::Complete), 1));
}

#[test]
fn an_owner_waits_for_a_quarantined_successor() {
    let mut w = World::steady().without_others();
    w.peer("b", |peer| peer.is_quarantined = true);
    w.event(Event::StopSignaled(StopScope::Daemon));
    w.run(ms(500));
    assert_eq!((w.exit(), w.transfers()), (None, vec![]));
    w.peer("b", |_| {});
    w.until(|w| w.transfers() == [B]);
}

#[test]
fn a_host_waits_for_late_packets() {
    let mut w = World::steady();
    w.event(Event::StopSignaled(StopScope::Host));
    w.b_takes_over();
    w.routes_lead_to("eni-b");
    w.end_move(true);
    w.run(LAST_ROUTE_WAIT - ms(10));
    assert_eq!(w.exit(), None);
    w.until(|w| w.exit() == Some(ExitReason::Complete));
}

#[test]
fn a_shutdown_of_all_hosts_skips_the_wait() {
    let mut w = World::steady();
    for other in ["b", "c"] {
        w.peer(other, |peer| (peer.is_stopping, peer.is_host_stopping) = (true, true));
    }
    w.event(Event::StopSignaled(StopScope::Host));
    assert_eq!(w.exit(), Some(ExitReason::AllHostsStop));
}
