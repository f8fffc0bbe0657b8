//! The declared parts: when they are expected, and what follows for `in-service` and for moves. The tests declare one port.

use std::assert_matches;

use super::reload::current_tunable;
use super::world::*;
use super::zonal::dead;
use crate::decide::*;
use crate::ledger::{LedgerCommand, SwitchoverCause};
use vipd_model::ServicePartState::{HostOnly, Lacking, Served, Unknown};
use vipd_model::*;

const SHOP: ServicePart = ServicePart::Port(8080);
pub(super) const UNBOUND: ServicePartState = Lacking(ServicePartFault::Unbound);

pub(super) fn list(parts: impl IntoIterator<Item = (ServicePart, ServicePartState)>) -> DeclaredService {
    parts.into_iter().map(|(part, state)| DeclaredServicePart::new(part, state)).collect()
}

pub(super) fn shop(state: ServicePartState) -> DeclaredService {
    list([(SHOP, state)])
}

pub(super) fn expected(state: ServicePartState) -> DeclaredService {
    [DeclaredServicePart { is_expected: true, ..DeclaredServicePart::new(SHOP, state) }].into_iter().collect()
}

impl World {
    /// Declares the port, and lets the local sockets show it in `state`.
    pub(super) fn declares(&mut self, state: ServicePartState) {
        self.names_ports(&[8080]);
        self.event(Event::PortsProbed(PortProbeView {
            parts: [(SHOP, state)].into(),
            ..PortProbeView::default()
        }));
    }

    fn names_ports(&mut self, ports: &[u16]) {
        let service_ports = ports.iter().copied().collect();
        self.event(Event::ConfigReloaded(ReloadableSettings { service_ports, ..current_tunable(self) }));
    }

    fn lists(&mut self, who: &str, declared: DeclaredService) {
        self.peer(who, |peer| (peer.applied, peer.declared) = (u64::MAX, declared));
    }

    pub(super) fn gate(&self) -> String {
        self.engine.why_not_in_service(true, false).unwrap_or_default()
    }

    /// Returns an owner with the port in the state `here`, which has just got the VIP from b. c is dead.
    fn after_move(cause: Option<SwitchoverCause>, here: ServicePartState, at_b: &DeclaredService) -> Self {
        let mut w = Self::new();
        w.claimed_by("b", 1, &[]);
        w.declares(here);
        w.peer("c", dead);
        w.peer("b", |peer| (peer.is_reachable, peer.declared) = (false, at_b.clone()));
        if cause.is_some() {
            w.hand_over_for(cause, "b", "a", 1);
        }
        w.lead(2);
        w.settle();
        assert_eq!(w.ledger.owner(), Some(&name("a")));
        w
    }

    /// Lets b come back, and returns whether it gets the VIP after `policy.min_hold_s`.
    fn returns_to(&mut self, at_b: DeclaredService) -> bool {
        self.lists("b", at_b);
        self.run(ms(9_900));
        assert_eq!(self.transfers(), []);
        self.run(ms(300));
        self.transfers().first() == Some(&B)
    }
}

#[test]
fn a_part_is_expected_until_it_is_retired() {
    let mut w = World::steady();
    w.declares(UNBOUND);
    w.lists("b", shop(Served));
    w.lists("c", shop(Served));
    assert_eq!(w.gate(), "", "the port is still being added");
    w.declares(Served);
    w.lists("b", shop(UNBOUND));
    w.declares(UNBOUND);
    assert_eq!(
        w.gate(),
        "it lacks port 8080 (nothing listens there), which the cluster used to serve; if that is intended, take it out \
         of health.service_ports"
    );
    w.run(secs(15));
    assert_eq!(w.transfers(), []);
    w.names_ports(&[]);
    assert_eq!(w.gate(), "");
}

#[test]
fn a_part_is_not_expected_before_every_member_has_it() {
    let mut w = World::steady();
    w.lists("b", shop(Served));
    w.lists("c", shop(UNBOUND));
    w.declares(Served);
    w.declares(UNBOUND);
    assert_eq!(w.gate(), "");
}

#[test]
fn a_new_host_learns_what_is_expected() {
    let mut w = World::steady();
    w.lists("b", expected(Served));
    w.lists("c", expected(Served));
    for (state, words) in [(Unknown, "has not seen port 8080"), (UNBOUND, "lacks port 8080")] {
        w.declares(state);
        assert!(w.gate().contains(words), "{}", w.gate());
    }
    w.declares(Served);
    assert_eq!(w.gate(), "");
}

#[test]
fn a_port_may_be_meant_for_the_host_alone() {
    let mut w = World::steady();
    w.declares(HostOnly);
    for (at_b, is_lacking) in [(Unknown, false), (Served, true), (Unknown, true), (HostOnly, false)] {
        w.lists("b", shop(at_b));
        assert_eq!(w.engine.declared().lacking().count() == 1, is_lacking, "{at_b:?}");
    }
}

#[test]
fn a_port_that_was_served_is_lost_on_the_hosts_own_address() {
    let mut w = World::steady();
    for state in [Served, Lacking(ServicePartFault::BoundElsewhere)] {
        w.lists("b", shop(state));
        w.lists("c", shop(state));
        w.declares(if state == Served { Served } else { HostOnly });
    }
    assert!(w.gate().contains("lacks port 8080 (bound only to the host's own address)"), "{}", w.gate());
}

#[test]
fn the_ninth_port_is_on_the_list_but_not_probed() {
    let mut w = World::steady();
    w.lists("b", expected(Served));
    w.declares(UNBOUND);
    w.names_ports(&[1, 2, 3, 4, 5, 6, 7, 8, 8080]);
    assert!(w.gate().contains("lacks port 8080"), "{}", w.gate());
    assert!(w.engine.probe_plan().expected_ports.iter().eq(1..=8));
}

#[test]
fn a_drain_avoids_a_member_that_lacks_a_part() {
    for (part, lack) in [
        (SHOP, ServicePartFault::Unbound),
        (ServicePart::Backend("app".into()), ServicePartFault::Missing),
        (ServicePart::Vip(vip()), ServicePartFault::Unbound),
    ] {
        let mut w = World::steady();
        w.lists("b", list([(part.clone(), Lacking(lack))]));
        w.lists("c", list([(part.clone(), Served)]));
        w.ask(1, Some("b"), TransferMode::Execute);
        assert_matches!(&w.answers[..], [(_, Err(RequestRefusal::WouldServeWorse(_, why)))] if why.contains(&part.to_string()));
        w.order(2, OperatorOrder::Drain(name("a")), PausedMovePolicy::Refuse);
        w.run(ms(100));
        assert_eq!(w.transfers(), [C], "{part}");
    }
}

#[test]
fn a_part_that_works_nowhere_is_no_drawback() {
    let mut w = World::steady();
    w.lists("b", shop(UNBOUND));
    w.ask(1, Some("b"), TransferMode::Execute);
    w.run(ms(100));
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn clients_return_for_a_lost_part() {
    for cause in
        [None, Some(SwitchoverCause::Health), Some(SwitchoverCause::Stop), Some(SwitchoverCause::Notice)]
    {
        let mut w = World::after_move(cause, UNBOUND, &shop(Served));
        assert!(w.returns_to(shop(Served)), "{cause:?}");
        assert_eq!(w.cause(), SwitchoverCause::Return);
    }
}

#[test]
fn an_operators_move_is_not_undone() {
    for cause in [SwitchoverCause::Operator, SwitchoverCause::Drain] {
        assert!(
            !World::after_move(Some(cause), UNBOUND, &shop(Served)).returns_to(shop(Served)),
            "{cause:?}"
        );
    }
}

#[test]
fn a_part_that_is_lost_after_the_move_moves_nobody() {
    for at_the_move in [Served, UNBOUND] {
        let mut w = World::after_move(None, at_the_move, &expected(Served));
        w.declares(Served);
        w.declares(UNBOUND);
        assert!(!w.returns_to(expected(Served)), "{at_the_move:?}");
    }
}

#[test]
fn a_part_that_the_clients_never_had_moves_nobody() {
    assert!(!World::after_move(None, UNBOUND, &shop(UNBOUND)).returns_to(shop(Served)));
}

#[test]
fn a_member_without_a_list_causes_no_return() {
    assert!(
        !World::after_move(None, UNBOUND, &DeclaredService::default()).returns_to(DeclaredService::default())
    );
}

#[test]
fn a_pause_delays_the_return() {
    let mut w = World::after_move(None, UNBOUND, &shop(Served));
    w.apply(Term(2), &LedgerCommand::Pause { at: WallMs(1) });
    assert!(!w.returns_to(shop(Served)));
    w.apply(Term(2), &LedgerCommand::Resume);
    w.run(ms(100));
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn a_new_leader_prefers_a_difference_to_its_own_lack() {
    let mut w = World::new();
    w.claimed_by("b", 1, &[]);
    w.declares(UNBOUND);
    w.peer("b", |peer| {
        (peer.is_reachable, peer.proxies_down, peer.declared) = (false, Some(0), expected(Served))
    });
    w.peer("c", |peer| (peer.proxies_down, peer.declared) = (Some(1), expected(Served)));
    w.lead(2);
    assert_eq!((w.claims(), w.transfers()), (0, vec![C]));
}

#[test]
fn an_unpublished_backend_is_lacking_and_moves_nobody() {
    let mut w = World::steady();
    for other in ["b", "c"] {
        w.peer(other, |peer| super::shared_failure::has_down(peer, ""));
    }
    let app = || ["app".to_owned()].into();
    for backends in [
        BackendStates { up: app(), ..BackendStates::default() },
        BackendStates { unpublished: app(), ..BackendStates::default() },
    ] {
        let proxies_down = Some(DownProxiesSummary { backends, ..DownProxiesSummary::default() });
        w.event(Event::Health(HealthSummary { proxies_down, ..Health::Healthy.into() }));
    }
    w.run(secs(5));
    assert!(w.gate().contains("backend app (unpublished") && w.transfers().is_empty(), "{}", w.gate());
}

#[test]
fn widening_a_bind_passes_the_gate() {
    let mut w = World::steady();
    w.declares(HostOnly);
    for (who, state) in [("b", HostOnly), ("c", HostOnly), ("c", Served)] {
        w.lists(who, shop(state));
    }
    assert_eq!(w.gate(), "");
}

#[test]
fn an_incomplete_count_of_proxies_holds_no_drain() {
    for are_some_unknown in [false, true] {
        let mut w = World::steady();
        let backends = BackendStates { are_some_unknown, ..BackendStates::default() };
        let proxies_down = Some(DownProxiesSummary { backends, ..DownProxiesSummary::default() });
        w.event(Event::Health(HealthSummary { proxies_down, ..Health::Healthy.into() }));
        w.peer("b", |peer| peer.proxies_down = Some(1));
        w.ask(1, Some("b"), TransferMode::Execute);
        w.run(ms(100));
        assert_eq!(w.transfers() == [B], are_some_unknown);
    }
}
