//! A restart of vipd: when the member keeps its clients, and how long the others wait for it.

use super::world::*;
use crate::decide::timing::{RESTART_CONFIRMATION, RESTART_WAIT};
use crate::decide::*;
use vipd_model::*;

fn open_ports() -> ProbedPorts {
    ProbedPorts { open: [80].into_iter().collect(), ..ProbedPorts::default() }
}

impl World {
    /// `who` reports that it reaches this member's port, and whether it waits for this member.
    fn is_probed_by(&mut self, who: &str, is_awaited: bool) {
        let contact = PeerConnectivity {
            ports: open_ports(),
            is_restart_awaited: is_awaited,
            ..PeerConnectivity::default()
        };
        self.peer(who, |peer| peer.contacts = [(name("a"), contact)].into());
    }

    fn probes_b(&mut self, ports: ProbedPorts) {
        self.event(Event::PortsProbed(PortProbeView {
            ports: [(name("b"), ports)].into(),
            ..PortProbeView::default()
        }));
    }

    fn has_restarted(&self) -> bool {
        !self.told(|effect| *effect == Effect::Exit(ExitReason::Restart)).is_empty()
    }

    fn hands_over_because(&self, why: RestartHandoverReason) -> bool {
        self.stories(|notice| *notice == LogNotice::RestartBecomesStop(why)) == 1 && self.engine.is_stopping()
    }

    fn holds_elections(&self) -> bool {
        let hold = |(_, effect): &(Time, Effect)| match effect {
            Effect::HoldElections(holds) => Some(*holds),
            _ => None,
        };
        self.past_effects.iter().rev().find_map(hold).unwrap_or_default()
    }

    fn campaigns(&self) -> usize {
        self.told(|effect| matches!(effect, Effect::Campaign { .. })).len()
    }
}

fn probed_owner(change: impl FnOnce(&mut Setup)) -> World {
    let mut w = World::steady_with(change);
    w.is_probed_by("b", false);
    w.is_probed_by("c", false);
    w
}

/// This member follows the owner b, whose vipd has exited for a restart.
fn waiting_for_b() -> World {
    let mut w = World::new();
    w.follow(1, Some(B));
    w.claimed_by("b", 1, &[]);
    w.probes_b(open_ports());
    w.peer("b", |peer| peer.is_restarting = true);
    w.peer("b", |peer| (peer.is_restarting, peer.is_reachable, peer.has_exited) = (true, false, true));
    w.event(Event::LeaderDied { term: Term(1) });
    assert!(w.holds_elections() && w.campaigns() == 0);
    w
}

#[test]
fn an_owner_exits_once_all_others_wait() {
    let mut w = probed_owner(|_| {});
    w.event(Event::StopSignaled(StopScope::Restart));
    assert!(w.engine.report(w.now).peer.is_restarting);
    w.is_probed_by("b", true);
    assert!(w.open() && !w.has_restarted(), "c would hold an election");
    w.is_probed_by("c", true);
    assert!(!w.open() && w.has_restarted());
    assert_eq!((w.transfers(), w.present.len()), (vec![], 1));
}

#[test]
fn an_owner_hands_over_unless_all_confirm() {
    let mut w = probed_owner(|_| {});
    w.event(Event::StopSignaled(StopScope::Restart));
    w.is_probed_by("b", true);
    w.run(RESTART_CONFIRMATION);
    assert!(
        w.hands_over_because(RestartHandoverReason::Unconfirmed)
            && !w.engine.report(w.now).peer.is_restarting
    );
    w.until(|w| w.transfers() == [B]);
}

#[test]
fn an_owner_hands_over_at_once_if_waiting_is_unsafe() {
    let mut unhealthy = probed_owner(|_| {});
    unhealthy.unhealthy();
    for (mut w, why) in [
        (unhealthy, RestartHandoverReason::UnhealthyOrDrained),
        (
            World::steady_with(|s| s.reloadable.on_unreachable = UnreachablePortPolicy::Off),
            RestartHandoverReason::PortsUnreachable,
        ),
        (probed_owner(|s| s.address_lifetime = Some(secs(3600))), RestartHandoverReason::AddressExpires),
        (
            probed_owner(|s| s.reloadable.on_quorum_loss = QuorumLossPolicy::Release),
            RestartHandoverReason::AddressExpires,
        ),
    ] {
        w.event(Event::StopSignaled(StopScope::Restart));
        assert!(w.hands_over_because(why), "{why}");
    }
}

#[test]
fn an_owner_waits_a_second_for_the_first_probes() {
    for is_probed in [true, false] {
        let mut w = World::steady();
        w.event(Event::StopSignaled(StopScope::Restart));
        w.run(RESTART_CONFIRMATION - ms(100));
        if is_probed {
            w.is_probed_by("b", true);
            w.is_probed_by("c", true);
        } else {
            w.run(ms(100));
        }
        assert_eq!(w.has_restarted(), is_probed);
        assert_eq!(w.hands_over_because(RestartHandoverReason::PortsUnreachable), !is_probed);
    }
}

#[test]
fn the_wait_begins_with_the_first_probe() {
    let mut w = World::new();
    w.follow(1, Some(B));
    w.claimed_by("b", 1, &[]);
    w.peer("b", |peer| peer.is_restarting = true);
    assert!(!w.holds_elections());
    w.probes_b(open_ports());
    assert!(w.holds_elections() && w.engine.contact_with(&name("b")).is_restart_awaited);
}

#[test]
fn a_second_restart_gets_its_own_ten_seconds() {
    let mut w = waiting_for_b();
    w.run(RESTART_WAIT / 2);
    w.peer("b", |peer| peer.is_restarting = true);
    w.peer("b", |peer| (peer.is_restarting, peer.is_reachable, peer.has_exited) = (true, false, true));
    w.run(RESTART_WAIT - ms(10));
    assert!(w.holds_elections());
}

#[test]
fn an_owner_with_a_wrong_route_hands_over() {
    let mut w = World::failed_over();
    w.hands.swap = false;
    w.is_probed_by("b", true);
    w.is_probed_by("c", true);
    w.event(Event::StopSignaled(StopScope::Restart));
    w.run(RESTART_CONFIRMATION);
    assert!(w.hands_over_because(RestartHandoverReason::OwnerNeeded) && !w.has_restarted());
}

#[test]
fn a_stop_outranks_a_restart() {
    for signals in [[StopScope::Restart, StopScope::Daemon], [StopScope::Daemon, StopScope::Restart]] {
        let mut w = probed_owner(|_| {});
        for what in signals {
            w.event(Event::StopSignaled(what));
        }
        w.is_probed_by("b", true);
        w.is_probed_by("c", true);
        w.until(|w| w.transfers() == [B]);
        assert!(!w.has_restarted());
    }
}

#[test]
fn a_standby_restarts_without_a_wait() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    assert!(w.event(Event::StopSignaled(StopScope::Restart)).contains(&Effect::Exit(ExitReason::Complete)));
}

#[test]
fn the_wait_ends_when_the_owner_leads_again() {
    let mut w = waiting_for_b();
    w.peer("b", |_| {});
    assert!(w.holds_elections() && w.engine.has_quorum(w.now, None), "b has not been elected yet");
    w.follow(2, Some(B));
    assert!(!w.holds_elections() && w.campaigns() == 0);
}

#[test]
fn the_probes_go_on_until_the_new_process_lists_its_ports() {
    let (mut w, port) = (waiting_for_b(), "10.0.2.10:80".parse().unwrap());
    w.peer("b", |peer| (peer.is_restarting, peer.service_ports) = (true, vec![port]));
    w.peer("b", |_| {});
    assert_eq!(w.engine.probe_plan().targets[&name("b")], (vec![port], true));
}

#[test]
fn the_wait_ends_after_ten_seconds() {
    let mut w = waiting_for_b();
    w.run(RESTART_WAIT - ms(10));
    assert!(w.holds_elections());
    w.run(ms(10));
    assert!(!w.holds_elections() && w.campaigns() == 1);
}

#[test]
fn the_wait_ends_for_good_when_the_ports_close() {
    let mut w = waiting_for_b();
    w.probes_b(ProbedPorts { closed: open_ports().open, ..ProbedPorts::default() });
    assert!(!w.holds_elections() && w.campaigns() == 1);
    w.probes_b(open_ports());
    assert!(!w.holds_elections());
}

#[test]
fn the_wait_ends_if_the_new_process_is_unhealthy() {
    let mut w = waiting_for_b();
    w.peer("b", |peer| peer.health = Health::Unhealthy("frozen".into()));
    assert!(!w.holds_elections());
}

/// Only an owner can move the clients of c.
#[test]
fn elections_resume_when_a_member_with_a_route_fails() {
    for has_route in [true, false] {
        let mut w = waiting_for_b();
        if has_route {
            w.ledger.assignment.assignees.insert(route("rtb-1").resource(), name("c"));
        }
        // Any entry gives the engine the ledger.
        w.apply(Term(1), &crate::ledger::LedgerCommand::Resume);
        assert!(w.holds_elections());
        w.peer("c", |peer| peer.health = Health::Unhealthy("dead".into()));
        assert_eq!(w.holds_elections(), !has_route);
    }
}

#[test]
fn a_member_learns_of_the_wait_from_another() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    let contact = PeerConnectivity { is_restart_awaited: true, ..PeerConnectivity::default() };
    w.peer("c", |peer| peer.contacts = [(name("b"), contact)].into());
    assert!(w.holds_elections());
    assert!(!w.engine.contact_with(&name("b")).is_restart_awaited, "the two would keep each other waiting");
    w.peer("c", |_| {});
    assert!(!w.holds_elections());
}
