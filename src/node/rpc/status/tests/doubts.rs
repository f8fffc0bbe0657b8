//! Tests what the frontends' answers mean for the verdict.

use super::*;
use vipd_engine::decide::PortProbeView;
use vipd_model::{DownProxiesSummary, FrontendCounters, HealthSummary};

const ANSWERED: FrontendCounters =
    FrontendCounters { is_http: true, requests: 4, answered: 4, errors: 0, denied: 0 };
const FAILED: FrontendCounters = FrontendCounters { answered: 0, errors: 4, ..ANSWERED };
const DENIED: FrontendCounters = FrontendCounters { requests: 0, answered: 0, denied: 4, ..ANSWERED };
const NOBODY: FrontendCounters = FrontendCounters { denied: 0, ..DENIED };

impl Scene {
    /// A steady group whose service has the frontend `web`.
    fn with_frontend() -> Self {
        let mut scene = Self::steady();
        let service_frontends = Some(["web".to_owned()].into());
        scene.step(Event::PortsProbed(PortProbeView { service_frontends, ..PortProbeView::default() }));
        scene.serve(1, "web", NOBODY, &DownProxiesSummary::default());
        scene
    }

    /// Lets `seconds` pass, in each of which `frontend` has the traffic `each`.
    fn serve(&mut self, seconds: u32, frontend: &str, each: FrontendCounters, proxies: &DownProxiesSummary) {
        for _ in 0..seconds {
            let before =
                self.engine.health_summary().proxies_down.iter().flat_map(|down| down.traffic.get(frontend));
            let traffic =
                [(frontend.to_owned(), each.plus(before.copied().next().unwrap_or_default()))].into();
            let proxies_down = Some(DownProxiesSummary { traffic, ..proxies.clone() });
            self.check(HealthSummary { proxies_down, ..Health::Healthy.into() });
        }
    }
}

#[test]
fn a_failing_frontend_is_only_a_suspicion() {
    let mut scene = Scene::with_frontend();
    scene.serve(15, "web", FAILED, &DownProxiesSummary::default());
    assert_eq!(scene.view().verdict().into_str(), "served");
    scene.serve(1, "web", FAILED, &DownProxiesSummary::default());
    let status = scene.view().status();
    assert_eq!((&*status.clients, &*status.state, status.outage_suspected), ("unknown", "steady", false));
    assert!(
        status.problems.is_empty() && status.warnings[0].contains("64 of 64 to frontend web"),
        "{status:#?}"
    );
    assert!(scene.view().cause_of_verdict().contains("frontend web"));
    scene.serve(3, "web", ANSWERED, &DownProxiesSummary::default());
    assert_eq!(scene.view().verdict().into_str(), "served");
}

#[test]
fn other_traffic_raises_no_suspicion() {
    for (frontend, each) in
        [("web", DENIED), ("statistics", FAILED), ("web", FrontendCounters { is_http: false, ..FAILED })]
    {
        let mut scene = Scene::with_frontend();
        scene.serve(30, frontend, each, &DownProxiesSummary::default());
        assert_eq!(scene.view().verdict().into_str(), "served", "{frontend}: {each:?}");
    }
    let mut scene = Scene::with_frontend();
    for _ in 0..9 {
        scene.serve(1, "web", FrontendCounters { requests: 1, ..FAILED }, &DownProxiesSummary::default());
        scene.serve(3, "web", NOBODY, &DownProxiesSummary::default());
    }
    assert_eq!(scene.view().verdict().into_str(), "served", "a few requests");
}

#[test]
fn without_servers_the_frontends_decide() {
    let why = "backend certbot has no server that is up".to_owned();
    let no_server = DownProxiesSummary {
        count: 1,
        is_total: true,
        are_all_servers_down: true,
        why,
        ..Default::default()
    };
    for (frontend, each, verdict) in [
        ("web", ANSWERED, "served"),
        ("web", FAILED, "probably-not-served"),
        ("web", DENIED, "probably-not-served"),
        ("web", FrontendCounters { is_http: false, ..FAILED }, "probably-not-served"),
        // Each client follows a redirect, and then fails.
        ("web", FrontendCounters { answered: 2, ..ANSWERED }, "probably-not-served"),
        ("web", FrontendCounters { answered: 3, ..ANSWERED }, "unknown"),
        ("web", FrontendCounters { denied: 3, ..ANSWERED }, "served"),
        ("web", NOBODY, "unknown"),
        ("statistics", ANSWERED, "unknown"),
    ] {
        let mut scene = Scene::with_frontend();
        scene.serve(20, frontend, ANSWERED, &DownProxiesSummary::default());
        scene.serve(8, frontend, each, &no_server);
        assert_eq!(scene.view().verdict().into_str(), verdict, "{frontend}: {each:?}");
        scene.serve(15, frontend, NOBODY, &no_server);
        assert_eq!(scene.view().verdict().into_str(), "unknown", "{frontend}: {each:?}");
        assert!(scene.view().status().warnings[0].contains("vipd cannot tell whether HAProxy answers"));
    }
}

#[test]
fn servers_of_weight_0_matter_once_a_rule_turns_the_clients_away() {
    let app = || ["app".to_owned()].into();
    let backends = vipd_model::BackendStates { down: app(), weightless: app(), ..Default::default() };
    let weightless = DownProxiesSummary { count: 1, backends, ..Default::default() };
    for (each, is_failing) in [(ANSWERED, false), (NOBODY, false), (DENIED, true)] {
        let mut scene = Scene::with_frontend();
        scene.serve(8, "web", each, &weightless);
        assert_eq!(scene.engine.report(scene.now).requests.failing_backends > 0, is_failing, "{each:?}");
    }
}

#[test]
fn earlier_answers_vouch_for_no_restarted_haproxy() {
    let mut scene = Scene::with_frontend();
    scene.serve(20, "web", ANSWERED, &DownProxiesSummary::default());
    let before = scene.engine.health_summary().proxies_down.clone().unwrap();
    scene.check(Health::Healthy.into());
    let proxies_down = Some(DownProxiesSummary { is_total: true, are_all_servers_down: true, ..before });
    scene.check(HealthSummary { proxies_down, ..Health::Healthy.into() });
    assert_eq!(scene.view().verdict().into_str(), "unknown");
}

#[test]
fn a_lasting_queue_gets_a_warning() {
    let mut scene = Scene::steady();
    let queue = HealthSummary { delay: Some("the servers of backend app".into()), ..Health::Healthy.into() };
    (0..10).for_each(|_| scene.check(queue.clone()));
    assert_eq!(scene.view().status().warnings, [""; 0]);
    scene.check(queue);
    let status = scene.view().status();
    assert!(status.warnings[0].contains("the servers of backend app"), "{status:#?}");
    assert_eq!((&*status.clients, &*status.state), ("served", "steady"));
}

#[test]
fn unread_rows_end_the_verdict_and_the_gate() {
    let mut scene = Scene::steady();
    let blind_check = Some("no new connection".to_owned());
    scene.check(HealthSummary { blind_check, are_rows_unread: true, ..Health::Healthy.into() });
    assert_eq!(scene.view().verdict().into_str(), "unknown");
    assert!(scene.view().cause_of_verdict().ends_with("cannot look at HAProxy: no new connection"));
    assert!(scene.view().not_in_service().unwrap().ends_with("no new connection"));
}
