//! Only a failure of one member moves its clients. A failure that all members share, or a mere difference, moves nothing.

use std::sync::Arc;

use super::world::*;
use crate::decide::*;
use vipd_model::{BackendCheckIntervals, BackendStates, DownProxiesSummary, Health, HealthSummary};

/// Returns the state of an HAProxy on which the backends in `down` have no server. The backends app and db are
/// required. `"all"` means that no backend works.
fn reading(down: &str) -> DownProxiesSummary {
    let is_total = down == "all";
    let (failed, up) =
        ["app", "db"].map(String::from).into_iter().partition(|name| is_total || down.contains(name));
    DownProxiesSummary {
        count: down.split_whitespace().count() as u32,
        is_total,
        has_disabled_frontend: false,
        why: format!("backend {down} has no server"),
        backends: BackendStates { has_server: Some(!is_total), up, down: failed, ..BackendStates::default() },
        ..DownProxiesSummary::default()
    }
}

pub(super) fn checkup(down: &str) -> Event {
    Event::Health(HealthSummary { proxies_down: Some(reading(down)), ..Health::Healthy.into() })
}

pub(super) fn has_down(peer: &mut PeerReport, down: &str) {
    let DownProxiesSummary { count, is_total, backends, .. } = reading(down);
    (peer.proxies_down, peer.are_all_proxies_down, peer.has_server) =
        (Some(count), is_total, backends.has_server);
    peer.declared = super::declared::list(backends.parts());
}

fn failed_check() -> Event {
    Event::Health(HealthSummary { spread: secs(2), ..Health::Unhealthy("answers 503".into()).into() })
}

fn others_report(w: &mut World, change: impl Fn(&mut PeerReport)) {
    for other in ["b", "c"] {
        w.peer(other, &change);
    }
}

fn stays(w: &World) -> bool {
    w.ledger.handover.is_none() && w.transfers().is_empty()
}

#[test]
fn only_required_or_total_failures_move_clients() {
    for (here, there, moves) in [
        ("canary reports", "", false),
        ("app", "", true),
        ("app", "canary reports", true),
        ("app db", "app", true),
        ("app", "app", false),
        ("app", "db", false),
        ("all", "app canary", true),
        ("all", "all", false),
    ] {
        let mut w = World::steady();
        others_report(&mut w, |p| has_down(p, there));
        w.event(checkup(here));
        w.run(ms(2_900));
        assert!(stays(&w), "the others may not have noticed it yet");
        w.run(ms(300));
        assert_eq!(!stays(&w), moves, "{here:?} here, {there:?} there");
    }
}

#[test]
fn a_backend_unknown_to_others_moves_nothing() {
    for here in ["app", "all"] {
        let mut w = World::steady();
        others_report(&mut w, |p| p.proxies_down = Some(0));
        w.event(checkup(here));
        w.run(secs(10));
        assert!(stays(&w) && w.engine.effective_health() == Health::Healthy, "{here}");
    }
}

#[test]
fn the_reason_names_the_backend() {
    let mut w = World::steady();
    others_report(&mut w, |p| has_down(p, ""));
    w.event(checkup("app"));
    w.run(ms(3_200));
    assert!(w.ledger.handover.unwrap().reason.ends_with("backend app has no server"));
}

#[test]
fn a_shared_backend_outage_moves_nothing() {
    let mut w = World::steady();
    others_report(&mut w, |p| has_down(p, ""));
    // The owner is the first to notice the failure, and the last to notice its end.
    w.event(checkup("app"));
    w.run(secs(2));
    others_report(&mut w, |p| has_down(p, "app"));
    w.run(secs(30));
    assert_eq!(w.engine.effective_health(), Health::Healthy);
    others_report(&mut w, |p| has_down(p, ""));
    w.run(secs(2));
    w.event(checkup(""));
    w.run(secs(10));
    assert!(stays(&w));
}

#[test]
fn only_fit_members_count_for_the_comparison() {
    let cases: [fn(&mut PeerReport); 4] = [
        |p| p.proxies_down = None,
        |p| p.is_reachable = false,
        |p| p.ineligible = Some("its interface is gone".into()),
        |p| p.health = Health::Unhealthy("down".into()),
    ];
    for (case, change) in cases.into_iter().enumerate() {
        let mut w = World::steady();
        others_report(&mut w, |p| {
            has_down(p, "");
            change(p);
        });
        w.event(checkup("app"));
        w.run(secs(10));
        assert!(stays(&w) && w.engine.effective_health() == Health::Healthy, "case {case}");
    }
}

#[test]
fn a_dead_haproxy_is_left_for_partial_service() {
    let mut w = World::steady();
    others_report(&mut w, |p| {
        (p.proxies_down, p.serves_some, p.health) = (Some(1), true, Health::Unhealthy("app".into()))
    });
    w.unhealthy();
    w.run(ms(100));
    assert_eq!(w.transfers().len(), 1);
}

#[test]
fn a_shared_check_failure_moves_nothing() {
    let mut w = World::steady();
    w.event(failed_check());
    w.run(ms(1_900));
    others_report(&mut w, |p| p.health = Health::Unhealthy("answers 503".into()));
    w.run(secs(30));
    others_report(&mut w, |_| {});
    w.run(ms(1_900));
    w.event(Event::Health(Health::Healthy.into()));
    w.run(secs(10));
    assert!(stays(&w));
}

#[test]
fn a_lone_check_failure_moves_after_its_spread() {
    let mut w = World::steady();
    w.event(failed_check());
    w.run(ms(1_900));
    assert!(stays(&w));
    w.run(ms(300));
    assert_eq!(w.transfers().len(), 1);
}

impl World {
    /// Gives each of these backends its check interval in seconds.
    pub(super) fn checks_every(&mut self, intervals: &[(&str, u64)]) {
        let intervals = intervals.iter().map(|(name, seconds)| (*name, secs(*seconds)));
        let check_intervals = BackendCheckIntervals {
            failure: Arc::new(intervals.collect()),
            ..BackendCheckIntervals::default()
        };
        self.event(Event::PortsProbed(PortProbeView { check_intervals, ..PortProbeView::default() }));
    }

    /// Returns a standby whose backends work on b.
    fn checking(elastic_ips: usize, intervals: &[(&str, u64)]) -> Self {
        let mut w = Self::with(|setup| setup.elastic_ips = vec![table("eipalloc-1"); elastic_ips]);
        w.event(Event::PrivateIps(Ok(vec![[10, 0, 1, 11].into()])));
        w.checks_every(intervals);
        w.follow(1, Some(B));
        w.peer("b", |peer| has_down(peer, ""));
        w
    }

    fn assert_unhealthy_after(&mut self, seconds: u64) {
        self.run_by(secs(seconds) - ms(100), ms(100));
        assert_eq!(self.engine.effective_health(), Health::Healthy, "before {seconds} s");
        self.run(ms(200));
        assert!(self.engine.effective_health().is_unhealthy(), "after {seconds} s");
    }
}

#[test]
fn an_elastic_ip_waits_for_the_standbys_next_check() {
    for (elastic_ips, intervals, down, seconds) in [
        (1, &[("app", 2), ("db", 20)][..], "app", 3),
        (1, &[("app", 0)], "app", 3),
        (1, &[("app", 6)], "app", 7),
        (1, &[("app", 180)], "app", 60),
        (1, &[("db", 2)], "app", 5),
        (1, &[("app", 20), ("db", 6)], "all", 7),
        (0, &[("app", 20)], "app", 3),
    ] {
        let mut w = World::checking(elastic_ips, intervals);
        w.event(checkup(down));
        w.assert_unhealthy_after(seconds);
    }
}

#[test]
fn the_checks_of_backups_count_while_the_other_member_runs_on_them() {
    for (is_on_backups, seconds) in [(false, 3), (true, 11)] {
        let mut w = World::checking(1, &[]);
        let every = |seconds| Arc::new([("app", secs(seconds))].into_iter().collect());
        let check_intervals = BackendCheckIntervals {
            failure: every(1),
            failure_of_backups: every(10),
            first_check: every(30),
        };
        w.event(Event::PortsProbed(PortProbeView { check_intervals, ..PortProbeView::default() }));
        w.peer("b", |peer| {
            has_down(peer, "");
            peer.on_backups.extend(is_on_backups.then(|| "app".to_owned()));
        });
        w.event(checkup("app"));
        w.assert_unhealthy_after(seconds);
    }
}

#[test]
fn each_backend_has_its_own_wait() {
    let mut w = World::checking(1, &[("app", 50), ("db", 6)]);
    w.event(checkup("app"));
    w.run_by(secs(35), ms(100));
    w.event(checkup("app db"));
    w.assert_unhealthy_after(7);
}

#[test]
fn a_health_page_has_the_spread_of_the_backend() {
    for (elastic_ips, spread, expected) in [(1, 3, 7), (1, 0, 0), (0, 3, 3)] {
        let mut w = World::checking(elastic_ips, &[("app", 6)]);
        let failed = HealthSummary { spread: secs(spread), ..Health::Unhealthy("answers 503".into()).into() };
        w.event(Event::Health(HealthSummary { proxies_down: Some(reading("app")), ..failed }));
        assert_eq!(w.engine.failure_spread(), secs(expected));
    }
}

#[test]
fn without_required_backends_each_lost_one_has_its_wait() {
    for (intervals, down_on_b, seconds) in [
        (&[("shop", 9)][..], None, 10),
        (&[("shop", 9), ("reports", 14)], None, 10),
        (&[("shop", 2), ("reports", 50)], None, 3),
        (&[("shop", 2), ("reports", 50)], Some("reports"), 3),
        (&[("shop", 2), ("reports", 50)], Some("shop"), 51),
    ] {
        let mut w = World::checking(1, intervals);
        w.peer("b", |peer| {
            has_down(peer, "");
            peer.other_backends_down.extend(down_on_b.map(String::from));
        });
        let others_down = intervals.iter().map(|(name, _)| (*name).to_owned()).collect();
        let backends = BackendStates { has_server: Some(false), others_down, ..BackendStates::default() };
        let proxies_down = Some(DownProxiesSummary { backends, ..reading("all") });
        w.event(Event::Health(HealthSummary { proxies_down, ..Health::Healthy.into() }));
        assert!(w.engine.why_not_in_service(true, false).is_some());
        w.assert_unhealthy_after(seconds);
    }
}
