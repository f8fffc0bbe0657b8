//! A required backend without any server. HAProxy calls it up, whether it redirects or turns every client away.

use std::time::Duration;

use super::world::*;
use crate::decide::*;
use vipd_model::*;

fn app() -> ServicePart {
    ServicePart::Backend("app".into())
}

impl World {
    /// `has_servers` is `None` for a member that does not say.
    fn app_works_on(&mut self, who: &str, has_servers: Option<bool>) {
        let entry = DeclaredServicePart {
            part: app(),
            state: ServicePartState::Served,
            is_expected: true,
            has_servers,
        };
        self.peer(who, |peer| {
            (peer.applied, peer.proxies_down, peer.declared) =
                (u64::MAX, Some(0), [entry].into_iter().collect());
        });
    }

    /// Shows the local backend as up, after it has turned so many clients away.
    fn shows_app(&mut self, has_servers: bool, turned_away: u64) {
        let backends = BackendStates {
            up: ["app".to_owned(), "db".to_owned()].into(),
            has_servers: [("app".to_owned(), has_servers)].into(),
            ..BackendStates::default()
        };
        let counters = [(
            "app".to_owned(),
            BackendCounters { requests: turned_away, turned_away, ..BackendCounters::default() },
        )];
        let proxies_down =
            Some(DownProxiesSummary { backends, counters: counters.into(), ..DownProxiesSummary::default() });
        self.event(Event::Health(HealthSummary { proxies_down, ..Health::Healthy.into() }));
    }

    fn app_is_empty_on(&mut self, who: &str) {
        let empty = DeclaredServicePart::new(app(), ServicePartState::Lacking(ServicePartFault::Empty));
        self.peer(who, |peer| {
            peer.declared =
                [DeclaredServicePart { has_servers: Some(false), ..empty.clone() }].into_iter().collect()
        });
    }

    fn b_serves_both(&mut self) {
        let entry = |name: &str| DeclaredServicePart {
            has_servers: Some(true),
            ..DeclaredServicePart::new(ServicePart::Backend(name.into()), ServicePartState::Served)
        };
        self.peer("b", |peer| {
            (peer.proxies_down, peer.has_server) = (Some(0), Some(true));
            peer.declared = ["app", "db"].map(entry).into_iter().collect();
        });
    }

    fn with_empty_app(at_b: Option<bool>, at_c: Option<bool>) -> Self {
        let mut w = Self::steady();
        w.app_works_on("b", at_b);
        w.app_works_on("c", at_c);
        w.shows_app(false, 7);
        w
    }
}

#[test]
fn an_idle_empty_backend_fails_the_gate_and_moves_nobody() {
    let mut w = World::with_empty_app(Some(true), Some(true));
    w.run(secs(20));
    assert!(w.gate().contains("lacks backend app (without any server)"), "{}", w.gate());
    assert_eq!(w.transfers(), []);
}

#[test]
fn rejected_clients_move_to_a_member_with_servers() {
    let mut w = World::with_empty_app(Some(true), Some(true));
    w.app_is_empty_on("b");
    w.shows_app(false, 8);
    w.run(ms(2_900));
    assert_eq!(w.transfers(), [], "the others may be about to lose their servers too");
    w.run(ms(300));
    assert_eq!(w.transfers(), [C]);
}

#[test]
fn rejected_clients_do_not_move_to_another_empty_backend() {
    let mut w = World::with_empty_app(Some(true), Some(true));
    w.app_is_empty_on("b");
    let leaving =
        PeerReport { is_stopping: true, is_host_stopping: true, ..w.engine.peers()[&name("c")].clone() };
    w.peer("c", |peer| *peer = leaving);
    w.shows_app(false, 8);
    w.run(secs(5));
    assert!(w.engine.effective_health().is_unhealthy() && w.transfers().is_empty(), "{:?}", w.transfers());
}

#[test]
fn only_known_servers_make_an_empty_backend_lacking() {
    for elsewhere in [Some(false), None] {
        let mut w = World::with_empty_app(elsewhere, elsewhere);
        w.shows_app(false, 8);
        w.run(secs(5));
        assert_eq!((w.gate().as_str(), w.transfers()), ("", vec![]), "{elsewhere:?}");
    }
}

#[test]
fn servers_on_a_drained_member_move_nobody_to_an_older_one() {
    let mut w = World::with_empty_app(None, Some(true));
    w.order(1, OperatorOrder::Drain(name("c")), PausedMovePolicy::Refuse);
    w.run(ms(100));
    w.shows_app(false, 8);
    w.run(secs(5));
    assert_eq!(w.transfers(), []);
}

#[test]
fn an_empty_backend_stays_down_until_it_has_a_server() {
    let mut w = World::with_empty_app(Some(true), Some(true));
    w.shows_app(false, 8);
    w.run(secs(30));
    w.shows_app(false, 0);
    assert_eq!(w.engine.effective_health(), Health::Unhealthy("backend app has no server configured".into()));
    w.shows_app(true, 0);
    assert_eq!(w.engine.effective_health(), Health::Healthy);
}

#[test]
fn an_old_rejection_moves_nobody() {
    let mut w = World::with_empty_app(Some(false), Some(false));
    w.shows_app(false, 8);
    w.run(secs(16));
    w.app_works_on("c", Some(true));
    w.run(secs(5));
    assert_eq!(w.transfers(), []);
}

/// The local `app` has just turned a client away. Both required backends work on b.
fn emptied_beside_an_elastic_ip(change: impl Fn(&mut DownProxiesSummary)) -> World {
    let mut w = World::with(|setup| setup.elastic_ips = vec![table("eipalloc-1")]);
    w.event(Event::PrivateIps(Ok(vec![[10, 0, 1, 11].into()])));
    w.checks_every(&[("db", 2)]);
    w.follow(1, Some(B));
    w.shows_app(false, 7);
    w.shows_app(false, 8);
    let mut checkup = w.engine.health_summary().clone();
    checkup.proxies_down.iter_mut().for_each(&change);
    w.event(Event::Health(checkup));
    w.b_serves_both();
    w
}

fn fail_db(down: &mut DownProxiesSummary) {
    down.backends.down.extend(down.backends.up.take("db"));
}

#[test]
fn an_empty_backend_waits_for_the_templates_beside_an_elastic_ip() {
    let idle_backend_is_down =
        |down: &mut DownProxiesSummary| (down.is_total, down.backends.has_server) = (true, Some(false));
    for change in [|_: &mut DownProxiesSummary| {}, idle_backend_is_down] {
        let mut w = emptied_beside_an_elastic_ip(change);
        w.run(ms(29_900));
        assert_eq!(w.engine.effective_health(), Health::Healthy);
        w.run(ms(200));
        assert!(w.engine.effective_health().is_unhealthy());
    }
}

/// Lets `b` seem exited for `gap`, as at a handover, after this member has waited for `waited`. The Elastic IP has been
/// assigned to each of `servers` in turn. Returns true if this member is unhealthy 31 seconds after its wait began.
fn is_wait_over_after_a_gap(servers: &[&str], waited: Duration, gap: Duration) -> bool {
    let mut w = emptied_beside_an_elastic_ip(|_| {});
    w.claimed_by("b", 1, &[]);
    servers.iter().for_each(|server| super::elastic::assign_to(&mut w, server));
    w.run(waited);
    w.b_serves_both();
    let report = w.engine.peers()[&name("b")].clone();
    w.event(Event::PeerReported(name("b"), PeerReport { is_reachable: false, has_exited: true, ..report }));
    w.run(gap);
    assert_eq!(w.engine.effective_health(), Health::Healthy, "no other member is known to serve more");
    w.b_serves_both();
    w.run(secs(31).saturating_sub(waited + gap));
    w.engine.effective_health().is_unhealthy()
}

#[test]
fn an_elastic_ip_waits_only_once_across_a_handover() {
    for waited in [secs(10), secs(31)] {
        assert!(is_wait_over_after_a_gap(&["a"], waited, ms(100)));
        assert!(is_wait_over_after_a_gap(&["a", "b"], waited, ms(100)), "EC2 has not moved the address yet");
    }
}

#[test]
fn a_gap_restarts_the_wait_if_long_or_on_a_standby() {
    assert!(!is_wait_over_after_a_gap(&["a"], secs(31), secs(3)));
    assert!(!is_wait_over_after_a_gap(&["b"], secs(31), ms(100)));
}

#[test]
fn a_failure_beside_an_empty_backend_has_its_own_wait() {
    let disable_frontends = |down: &mut DownProxiesSummary| down.is_total = true;
    let lose_the_last_backend_in_use = |down: &mut DownProxiesSummary| {
        (down.is_total, down.backends.has_server) = (true, Some(false));
        down.counters.insert(
            "blog".into(),
            BackendCounters { requests: 1, turned_away: 1, ..BackendCounters::default() },
        );
    };
    for fail in [fail_db, disable_frontends, lose_the_last_backend_in_use] {
        let mut w = emptied_beside_an_elastic_ip(|down| {
            down.counters.insert("blog".into(), BackendCounters::default());
        });
        w.run(secs(10));
        let mut checkup = w.engine.health_summary().clone();
        checkup.proxies_down.iter_mut().for_each(fail);
        w.event(Event::Health(checkup));
        w.run(ms(2_900));
        assert_eq!(w.engine.effective_health(), Health::Healthy);
        w.run(ms(200));
        assert!(w.engine.effective_health().is_unhealthy());
    }
}

#[test]
fn a_member_without_a_working_haproxy_vouches_for_no_servers() {
    for health in [Health::Unhealthy("down".into()), Health::Absent("no socket".into())] {
        let mut w = World::with_empty_app(Some(false), Some(true));
        assert!(w.gate().contains("lacks backend app"), "{}", w.gate());
        let report = PeerReport { health, ..w.engine.peers()[&name("c")].clone() };
        w.peer("c", |peer| *peer = report);
        assert_eq!(w.gate(), "");
    }
}

#[test]
fn a_silent_member_vouches_for_its_servers_through_a_restart() {
    let mut w = World::with_empty_app(Some(false), Some(true));
    let report = PeerReport { is_reachable: false, ..w.engine.peers()[&name("c")].clone() };
    w.peer("c", |peer| *peer = report);
    for (wait, is_lacking) in [(34, true), (2, false)] {
        w.run(secs(wait));
        w.app_works_on("b", Some(false));
        assert_eq!(w.gate().contains("lacks backend app"), is_lacking, "{}", w.gate());
    }
}
