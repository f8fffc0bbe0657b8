//! Clients avoid a member that would serve them worse, unless they have to move. In most tests, b has the drawback.

use super::declared::{UNBOUND, list};
use super::host_notices::notice;
use super::world::*;
use super::zonal::dead;
use crate::decide::timing::UNATTENDED_LIMIT;
use crate::decide::*;
use crate::ledger::SwitchoverCause;
use vipd_model::*;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Drawback {
    NoHaproxy,
    ClosedPort,
    UnboundPort,
    BackendDown,
    Full,
    OnBackups,
    Outdated,
}

const DRAWBACKS: [Drawback; 7] = [
    Drawback::NoHaproxy,
    Drawback::ClosedPort,
    Drawback::UnboundPort,
    Drawback::BackendDown,
    Drawback::Full,
    Drawback::OnBackups,
    Drawback::Outdated,
];

fn after_rollout(number: u64) -> RolloutPosition {
    RolloutPosition { number, ..RolloutPosition::default() }
}

fn ports(open: &[u16], closed: &[u16]) -> PeerConnectivity {
    let [open, closed] = [open, closed].map(|ports| ports.iter().copied().collect());
    PeerConnectivity {
        ports: ProbedPorts { open, closed, ..ProbedPorts::default() },
        ..PeerConnectivity::default()
    }
}

impl Drawback {
    fn seen_by_probes(self) -> PeerConnectivity {
        match self {
            Self::NoHaproxy => ports(&[], &[]),
            Self::ClosedPort => ports(&[], &[80, 443]),
            Self::UnboundPort => ports(&[80], &[]),
            Self::BackendDown | Self::Full | Self::OnBackups | Self::Outdated => ports(&[80, 443], &[]),
        }
    }

    fn report(self, peer: &mut PeerReport) {
        match self {
            Self::NoHaproxy => peer.health = Health::Absent("no such socket".into()),
            Self::ClosedPort => {}
            Self::UnboundPort => peer.declared = list([(ServicePart::Port(443), UNBOUND)]),
            Self::BackendDown => peer.proxies_down = Some(1),
            Self::Full => peer.is_full = true,
            Self::OnBackups => peer.on_backups = ["db".to_owned()].into(),
            Self::Outdated => peer.rollout = Some(after_rollout(1)),
        }
    }
}

impl World {
    /// Gives b the drawback, and lets c probe a and b. `change` alters c's report.
    fn with_drawback(mut self, drawback: Drawback, change: impl FnOnce(&mut PeerReport)) -> Self {
        let reading = Some(DownProxiesSummary::default());
        self.event(Event::Health(HealthSummary { proxies_down: reading, ..Health::Healthy.into() }));
        self.event(Event::Rollout(Some(after_rollout(2))));
        self.reports("c", |peer| {
            peer.rollout = Some(after_rollout(2));
            peer.contacts =
                [(name("a"), ports(&[80, 443], &[])), (name("b"), drawback.seen_by_probes())].into();
            change(peer);
        });
        self.reports("b", |peer| drawback.report(peer));
        self
    }

    /// Returns this member with the drawback, just elected after b has fallen silent. `end` alters b's last report. c
    /// is a witness.
    fn elected_with(drawback: Drawback, end: impl Fn(&mut PeerReport)) -> Self {
        Self::elected_in(Self::with(|setup| setup.members[2].witness = true), drawback, end)
    }

    fn elected_in(mut w: Self, drawback: Drawback, end: impl Fn(&mut PeerReport)) -> Self {
        w.claimed_by("b", 1, &[]);
        let mut own = healthy();
        drawback.report(&mut own);
        let count = own.proxies_down.unwrap_or_default();
        let backends = BackendStates { on_backups: own.on_backups, ..BackendStates::default() };
        w.event(Event::Health(HealthSummary {
            busy: own.is_full.then(|| "maxconn".into()),
            proxies_down: Some(DownProxiesSummary { count, backends, ..DownProxiesSummary::default() }),
            ..own.health.into()
        }));
        w.event(Event::Rollout(own.rollout));
        let service_ports = own.declared.unbound_ports().collect();
        w.event(Event::ConfigReloaded(ReloadableSettings {
            service_ports,
            ..super::reload::current_tunable(&w)
        }));
        let parts = own.declared.iter().map(|entry| (entry.part.clone(), entry.state)).collect();
        w.event(Event::PortsProbed(PortProbeView { parts, ..PortProbeView::default() }));
        w.witness_probes(drawback, ports(&[80, 443], &[]));
        w.reports("b", |peer| {
            (peer.is_reachable, peer.proxies_down) = (false, Some(0));
            peer.rollout = Some(after_rollout(2));
            end(peer);
        });
        w.lead(2);
        w
    }

    fn witness_probes(&mut self, here: Drawback, at_b: PeerConnectivity) {
        self.peer("c", |peer| peer.contacts = [(name("a"), here.seen_by_probes()), (name("b"), at_b)].into());
    }
}

fn exited(peer: &mut PeerReport) {
    peer.has_exited = true;
}

#[test]
fn every_move_avoids_a_drawback() {
    let causes: [fn(&mut World) -> Vec<Effect>; 6] = [
        World::unhealthy,
        |w| w.ask(1, None, TransferMode::Execute),
        |w| w.order(1, OperatorOrder::Drain(name("a")), PausedMovePolicy::Refuse),
        |w| w.event(Event::StopSignaled(StopScope::Daemon)),
        |w| w.event(Event::StopSignaled(StopScope::Host)),
        |w| w.event(Event::HostNotices(vec![notice(HostNoticeKind::SpotInterruption)])),
    ];
    for drawback in DRAWBACKS {
        for (case, cause) in causes.into_iter().enumerate() {
            let mut w = World::steady().with_drawback(drawback, |_| {});
            cause(&mut w);
            w.run(ms(100));
            assert_eq!(w.transfers(), [C], "{drawback:?}, cause {case}");
        }
    }
}

#[test]
fn a_drain_without_a_fit_target_needs_force() {
    for drawback in DRAWBACKS {
        let mut w = World::steady().with_drawback(drawback, dead);
        w.order(1, OperatorOrder::Drain(name("a")), PausedMovePolicy::Refuse);
        w.ask(2, Some("b"), TransferMode::Execute);
        let answers = &w.answers[..];
        let [(_, Err(RequestRefusal::NoFitMember(why))), (_, Err(RequestRefusal::WouldServeWorse(..)))] =
            answers
        else {
            panic!("{answers:?}")
        };
        assert!(why.starts_with("b would serve the clients worse"), "{why}");
        w.order(3, OperatorOrder::Drain(name("a")), PausedMovePolicy::Move);
        w.run(ms(100));
        assert_eq!(w.transfers(), [B], "{drawback:?}");
    }
}

#[test]
fn only_a_host_shutdown_accepts_a_drawback() {
    for drawback in DRAWBACKS {
        for (stop, transfers) in [(StopScope::Daemon, vec![]), (StopScope::Host, vec![B])] {
            let mut w = World::steady().with_drawback(drawback, dead);
            w.event(Event::StopSignaled(stop));
            w.run(ms(100));
            assert_eq!(w.transfers(), transfers, "{drawback:?}, {stop:?}");
        }
    }
}

#[test]
fn a_dead_haproxy_outweighs_any_drawback() {
    for drawback in DRAWBACKS {
        let mut w = World::steady().with_drawback(drawback, dead);
        w.unhealthy();
        w.run(ms(50));
        assert_eq!(w.transfers(), [B], "{drawback:?}");
    }
}

#[test]
fn a_shared_drawback_does_not_count() {
    let mut w = World::steady().with_drawback(Drawback::Full, dead);
    w.event(Event::Health(HealthSummary { busy: Some("maxconn".into()), ..Health::Healthy.into() }));
    w.ask(1, None, TransferMode::Execute);
    w.run(ms(50));
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn an_outdated_owner_keeps_its_clients_and_prefers_a_current_successor() {
    for (target, expected) in [(None, C), (Some("b"), B)] {
        let mut w = World::steady().with_drawback(Drawback::Outdated, |_| {});
        w.event(Event::Rollout(Some(after_rollout(1))));
        w.run(secs(20));
        assert_eq!(w.transfers(), [], "no client leaves for a drawback");
        w.ask(1, target, TransferMode::Execute);
        w.run(ms(50));
        assert_eq!(w.transfers(), [expected]);
    }
}

#[test]
fn backups_count_only_against_real_servers() {
    let mut w = World::steady().with_drawback(Drawback::OnBackups, |_| {});
    let backends = BackendStates { on_backups: ["db".to_owned()].into(), ..BackendStates::default() };
    let proxies_down = Some(DownProxiesSummary { backends, ..DownProxiesSummary::default() });
    w.event(Event::Health(HealthSummary { proxies_down, ..Health::Healthy.into() }));
    w.run(secs(20));
    assert_eq!(w.transfers(), [], "no client leaves for a drawback");
    w.ask(1, Some("b"), TransferMode::Execute);
    w.run(ms(50));
    assert_eq!(w.transfers(), [B]);
}

#[test]
fn a_planned_move_prefers_the_most_similar_member() {
    let mut w = World::steady();
    let one_down = Some(DownProxiesSummary { count: 1, ..DownProxiesSummary::default() });
    w.event(Event::Health(HealthSummary { proxies_down: one_down, ..Health::Healthy.into() }));
    w.peer("b", |peer| peer.proxies_down = Some(0));
    w.peer("c", |peer| peer.proxies_down = Some(1));
    w.ask(1, None, TransferMode::Execute);
    w.run(ms(50));
    assert_eq!(w.transfers(), [C]);
}

#[test]
fn a_worse_leader_waits_for_a_restarting_owner() {
    for drawback in DRAWBACKS {
        let mut w = World::elected_with(drawback, exited);
        w.run(secs(10));
        assert_eq!(w.claims(), 0, "{drawback:?}");
        w.reports("b", |peer| (peer.proxies_down, peer.rollout) = (Some(0), Some(after_rollout(2))));
        w.run(ms(50));
        assert_eq!((w.claims(), w.transfers().first()), (0, Some(&B)), "{drawback:?}");
    }
}

/// A leader without HAProxy or with closed ports would serve nobody, so it waits for as long as b's ports answer.
#[test]
fn only_a_useless_leader_waits_beyond_a_restart() {
    for drawback in DRAWBACKS {
        let mut w = World::elected_with(drawback, exited);
        w.run(UNATTENDED_LIMIT + secs(1));
        assert_eq!(
            w.claims() == 0,
            matches!(drawback, Drawback::NoHaproxy | Drawback::ClosedPort),
            "{drawback:?}"
        );
        w.witness_probes(drawback, ports(&[], &[80, 443]));
        w.run(ms(50));
        assert_eq!(w.claims(), 1, "{drawback:?}");
    }
}

#[test]
fn a_leader_does_not_wait_for_a_stalled_owner() {
    for drawback in DRAWBACKS {
        assert_eq!(World::elected_with(drawback, |_| {}).claims(), 1, "{drawback:?}");
    }
}

#[test]
fn a_leader_with_a_drawback_hands_over() {
    for (cause, transfers) in [(None, vec![C]), (Some(SwitchoverCause::Operator), vec![])] {
        let mut w = World::new();
        w.claimed_by("b", 1, &[]);
        w.event(Event::Health(HealthSummary { busy: Some("maxconn".into()), ..Health::Healthy.into() }));
        if cause.is_some() {
            w.hand_over_for(cause, "b", "a", 1);
        }
        w.peer("b", |peer| peer.is_reachable = false);
        w.lead(2);
        assert_eq!(w.transfers(), transfers);
    }
}

#[test]
fn a_table_avoids_a_drawback() {
    for drawback in DRAWBACKS.into_iter().filter(|drawback| *drawback != Drawback::NoHaproxy) {
        // Without the drawback, the table would go to b, which comes first among equals.
        // The quarantines keep the owner from handing over instead.
        let mut w = World::in_zones().with_drawback(drawback, |peer| peer.is_quarantined = true);
        w.reports("b", |peer| {
            drawback.report(peer);
            peer.is_quarantined = true;
        });
        w.unhealthy();
        w.run(secs(1));
        assert_eq!(w.targets(), "cbc", "{drawback:?}");
    }
}

#[test]
fn a_drawback_blocks_a_tables_return() {
    for drawback in DRAWBACKS {
        let mut w = World::in_zones();
        w.reports("b", dead);
        w.run(secs(1));
        let mut w = w.with_drawback(drawback, |_| {});
        w.run(secs(12));
        assert_eq!(w.targets(), "aac", "{drawback:?}");
        assert!(
            w.engine
                .why_traffic_crosses_zones(&table("rtb-2"))
                .is_some_and(|why| !why.contains("has not been given"))
        );
    }
}

#[test]
fn a_stopping_vipd_without_equal_keeps_its_table() {
    for (stop, targets) in [(StopScope::Daemon, "aba"), (StopScope::Host, "bbb")] {
        let mut w = World::in_zones().with_drawback(Drawback::Full, |peer| {
            dead(peer);
            peer.is_quarantined = true;
        });
        w.reports("b", |peer| (peer.is_full, peer.is_quarantined) = (true, true));
        w.run(secs(1));
        w.event(Event::StopSignaled(stop));
        w.run(secs(1));
        assert_eq!(w.targets(), targets);
    }
}

#[test]
fn in_service_needs_a_reachable_port() {
    let mut w = World::steady();
    w.event(Event::PortsProbed(PortProbeView {
        own_ports: vec![([10, 0, 1, 10], 80).into()],
        ..PortProbeView::default()
    }));
    w.peer("c", |peer| peer.contacts = [(name("a"), ports(&[], &[80]))].into());
    assert!(w.engine.why_not_in_service(true, false).is_some_and(|why| why.contains("port 80")));
    w.peer("c", |peer| peer.contacts = [(name("a"), ports(&[80], &[]))].into());
    assert_eq!(w.engine.why_not_in_service(true, false), None);
}

#[test]
fn a_leader_does_not_wait_for_an_expiring_vip() {
    let w = World::with(|setup| (setup.members[2].witness, setup.address_lifetime) = (true, Some(secs(3))));
    let mut w = World::elected_in(w, Drawback::Full, exited);
    w.run(secs(1));
    assert_eq!(w.claims(), 1);
}

#[test]
fn an_imminent_notice_accepts_a_drawback() {
    let mut w = World::steady().with_drawback(Drawback::Full, dead);
    w.gets_notice(HostNotice { is_near: true, ..notice(HostNoticeKind::ScheduledEvent) });
    assert_eq!(w.transfers(), []);
    w.gets_notice(notice(HostNoticeKind::SpotInterruption));
    assert_eq!(w.transfers().first(), Some(&B));
}

#[test]
fn a_scheduled_event_accepts_a_difference_at_last() {
    for drawback in [Drawback::UnboundPort, Drawback::BackendDown, Drawback::Full] {
        let mut w = World::steady().with_drawback(drawback, dead);
        w.gets_notice(HostNotice::new(HostNoticeKind::ScheduledEvent, Some(WallMs(w.wall().0 + 122_000))));
        w.run(secs(1));
        assert_eq!(w.transfers(), [], "{drawback:?}");
        w.run(secs(1));
        assert_eq!(w.transfers().first(), Some(&B), "{drawback:?}");
    }
}
