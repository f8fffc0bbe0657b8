//! Tests the problems that change the verdict about the clients of a healthy member.

use super::clients::{active, standby};
use super::*;
use vipd_engine::decide::{PortProbeView, UnreachablePortFinding};
use vipd_model::{
    BackendCounters, BackendStates, DownProxiesSummary, ExhaustedConnectionLimit, HealthSummary,
};

impl Scene {
    /// Advances the time by a second, and delivers `checkup`.
    pub(super) fn check(&mut self, checkup: HealthSummary) {
        self.now = self.now + Duration::from_secs(1);
        self.renew_lease();
        self.step(Event::Health(checkup));
    }

    fn standbys_have_down(&mut self, count: u32) {
        for name in ["az-b", "az-c"] {
            self.receive_report(name, proto::Member { proxies_down: Some(count), ..standby(name) });
        }
    }
}

/// Each part is a kind, a name and a state.
pub(super) fn declared(parts: &[(&str, &str, &str)], expected: bool) -> Option<proto::Declared> {
    let part = |&(kind, name, state): &(&str, &str, &str)| proto::DeclaredPart {
        kind: kind.into(),
        name: name.into(),
        state: state.into(),
        expected,
        ..proto::DeclaredPart::default()
    };
    Some(proto::Declared { parts: parts.iter().map(part).collect(), ..proto::Declared::default() })
}

fn app_is_down(turned_away: u64, is_total: bool) -> HealthSummary {
    let why = "backend app has no server that is up".to_owned();
    let counters = [(
        "app".to_owned(),
        BackendCounters { requests: turned_away, turned_away, ..BackendCounters::default() },
    )]
    .into();
    let down = DownProxiesSummary { count: 1, is_total, why, counters, ..DownProxiesSummary::default() };
    HealthSummary { proxies_down: Some(down), ..Health::Healthy.into() }
}

#[test]
fn a_backend_matters_once_it_turns_clients_away() {
    for (is_total, clients) in [(false, "partly-served"), (true, "unknown")] {
        let mut scene = Scene::steady();
        (0..6).for_each(|_| scene.check(app_is_down(0, is_total)));
        assert_eq!(
            (
                scene.first_problem("served").as_str(),
                scene.engine.report(scene.now).requests.failing_backends
            ),
            ("", 0)
        );
        (1..6).for_each(|count| scene.check(app_is_down(count, is_total)));
        assert!(scene.first_problem(clients).contains("backend app has no server that is up"));
        assert_eq!(scene.engine.report(scene.now).requests.failing_backends, 1);
    }
}

#[test]
fn only_proof_rules_a_drain_out() {
    let mut scene = Scene::steady();
    (0..6).for_each(|count| scene.check(app_is_down(count, false)));
    for (broken, advice) in [
        (None, "is up; vipctl drain az-a;"),
        (Some("certbot"), "is up; as a trial: vipctl drain az-a;"),
        (Some("app"), "a move would not help"),
    ] {
        for name in ["az-b", "az-c"] {
            let broken = Vec::from_iter(broken.map(str::to_owned));
            let proxies_down = u32::try_from(broken.len()).ok();
            let rejections = Some(proto::Rejections { broken, ..proto::Rejections::default() });
            scene.receive_report(name, proto::Member { proxies_down, rejections, ..standby(name) });
        }
        let line = scene.first_problem("partly-served");
        assert!(line.contains(advice) && line.contains("required_backends"), "{line}");
        assert_eq!(line.contains("vipctl drain"), broken != Some("app"), "{line}");
    }
}

#[test]
fn a_redirector_is_worth_a_trial() {
    let mut scene = Scene::steady();
    scene.check(app_is_down(0, true));
    for name in ["az-b", "az-c"] {
        let rejections = Some(proto::Rejections::default());
        let report =
            proto::Member { proxies_down: Some(1), all_proxies_down: true, rejections, ..standby(name) };
        scene.receive_report(name, report);
    }
    let vips = vec![scene.config.vip.addresses[0].to_string()];
    scene.blockers = watch::channel(vec![proto::Blocker { vips, ..proto::Blocker::default() }]).1;
    let outage = scene.view().status().problem_details.remove(0);
    assert!(!outage.line().contains("would not help"), "{outage:#?}");
}

#[test]
fn a_known_limit_comes_before_the_firewall() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0b")]);
    scene.renew_lease();
    let closed = proto::Member {
        closed_port: Some(80),
        closed_port_verdict: UnreachablePortFinding::Unconfirmed.into_str().to_owned(),
        vip_local: true,
        ..standby("az-b")
    };
    for (limit, remedy) in [("", "firewall"), ("its global maxconn of 40", "maxconn of 40")] {
        scene.receive_report("az-b", proto::Member { haproxy_busy: limit.into(), ..closed.clone() });
        let first = scene.view().status().problem_details.remove(0);
        assert!(first.remedy.contains(remedy) && first.line().contains("firewall"), "{first:#?}");
    }
}

#[test]
fn a_router_is_not_judged_by_its_leftovers() {
    // Each second has one leftover. A reload resets the count of clients that were handed over.
    for (had_servers, handed_over, clients) in [
        (false, [0, 0], "partly-served"),
        (false, [1, 1], "served"),
        (false, [1, 0], "unknown"),
        (true, [5, 5], "partly-served"),
        (true, [200, 200], "served"),
    ] {
        let mut scene = Scene::steady();
        for second in 0..12 {
            let has_servers = [("app".to_owned(), had_servers && second == 0)].into();
            let backends =
                BackendStates { up: ["app".to_owned()].into(), has_servers, ..BackendStates::default() };
            let handed_over = handed_over[usize::from(second > 3)];
            let counters = BackendCounters {
                requests: second,
                turned_away: second,
                handed_over,
                ..BackendCounters::default()
            };
            let down = DownProxiesSummary {
                backends,
                counters: [("app".to_owned(), counters)].into(),
                ..Default::default()
            };
            scene.check(HealthSummary { proxies_down: Some(down), ..Health::Healthy.into() });
        }
        assert_eq!(scene.view().verdict().into_str(), clients, "{had_servers}, {handed_over:?}");
    }
}

#[test]
fn a_required_backend_that_is_up_can_fail_its_clients() {
    for (has_servers, has_queue, cause) in [
        (false, false, "no server configured"),
        (true, true, "in its queue"),
        (true, false, "cannot connect"),
    ] {
        let mut scene = Scene::steady();
        for count in 0..6 {
            let has_servers = [("app".to_owned(), has_servers)].into();
            let backends =
                BackendStates { up: ["app".to_owned()].into(), has_servers, ..BackendStates::default() };
            let counters = [(
                "app".to_owned(),
                BackendCounters {
                    requests: count,
                    turned_away: count,
                    has_queue,
                    ..BackendCounters::default()
                },
            )]
            .into();
            let down = DownProxiesSummary { backends, counters, ..DownProxiesSummary::default() };
            scene.check(HealthSummary { proxies_down: Some(down), ..Health::Healthy.into() });
        }
        let line = scene.first_problem("partly-served");
        assert!(line.contains("backend app turns most requests away") && line.contains(cause), "{line}");
    }
}

#[test]
fn only_a_limit_of_the_service_harms_the_clients() {
    let frontend = |name: &str| ExhaustedConnectionLimit::Frontend(name.into());
    let web = || Some(["web".to_owned()].into());
    for (limit, service_frontends, clients) in [
        (ExhaustedConnectionLimit::Anywhere, web(), "partly-served"),
        (frontend("web"), web(), "partly-served"),
        (frontend("stats"), web(), "served"),
        (frontend("stats"), None, "partly-served"),
    ] {
        let no_slot = [limit].into();
        let full = HealthSummary { busy: Some("maxconn".into()), no_slot, ..Health::Healthy.into() };
        let mut scene = Scene::steady();
        scene.step(Event::PortsProbed(PortProbeView { service_frontends, ..PortProbeView::default() }));
        scene.check(full.clone());
        assert!(scene.first_problem("served").contains("is busy"));
        (0..4).for_each(|_| scene.check(full.clone()));
        assert!(scene.first_problem(clients).contains("maxconn; raise the limit"));
    }
}

#[test]
fn a_blind_check_is_a_problem_beside_one_that_passes() {
    let mut scene = Scene::steady();
    scene.check(HealthSummary {
        blind_check: Some("admin.sock: Permission denied".into()),
        ..Health::Healthy.into()
    });
    assert!(scene.first_problem("served").contains("cannot look at HAProxy: admin.sock: Permission denied"));
    assert_eq!(scene.view().status().state, "degraded");
}

#[test]
fn a_lost_socket_is_no_outage_while_the_ports_answer() {
    let mut scene = Scene::steady();
    scene.step(Event::Health(HealthSummary {
        has_only_lost_socket: true,
        ..Health::Unhealthy("no socket".into()).into()
    }));
    for (closed_ports, clients, remedy) in
        [(vec![], "unknown", "health.haproxy_socket"), (vec![80], "not-served", "systemctl restart haproxy")]
    {
        let contacts = vec![proto::Contact {
            member: "az-a".into(),
            open_ports: vec![443],
            closed_ports,
            ..proto::Contact::default()
        }];
        for name in ["az-b", "az-c"] {
            let report =
                proto::Member { health: "unhealthy".into(), contacts: contacts.clone(), ..standby(name) };
            scene.receive_report(name, report);
        }
        assert!(scene.first_problem(clients).contains(remedy) && !scene.view().status().outage_suspected);
    }
}

#[test]
fn a_blocker_hides_a_lost_port_only_at_its_own_address() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0b")]);
    let vip = scene.config.vip.addresses[0].to_string();
    let parts = [("port", "443", "bound-elsewhere"), ("vip", &vip, "served"), ("elastic-ips", "", "served")];
    let blockers = vec![proto::Blocker { elastic_ips: true, ..proto::Blocker::default() }];
    let report =
        proto::Member { declared: declared(&parts, true), blockers, vip_local: true, ..standby("az-b") };
    scene.receive_report("az-b", report);
    assert!(scene.first_problem("partly-served").contains("which lacks port 443"));
}

#[test]
fn an_idle_empty_backend_pages_only_without_any_server() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0b")]);
    for (has_server, clients) in [(Some(true), "served"), (None, "unknown")] {
        let declared = declared(&[("backend", "app", "empty")], true);
        let backends = Some(proto::Backends { has_server, ..proto::Backends::default() });
        scene
            .receive_report("az-b", proto::Member { declared, backends, vip_local: true, ..standby("az-b") });
        let status = scene.view().status();
        assert_eq!((status.clients.as_str(), status.outage_suspected), (clients, has_server.is_none()));
    }
}

#[test]
fn only_a_lost_part_changes_the_verdict() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0b")]);
    for (kind, name, state) in [("port", "443", "unbound"), ("backend", "app", "missing")] {
        for (expected, clients) in [(false, "served"), (true, "partly-served")] {
            let declared = declared(&[(kind, name, state)], expected);
            scene.receive_report("az-b", proto::Member { declared, vip_local: true, ..standby("az-b") });
            assert_eq!(
                scene.first_problem(clients).contains(&format!("which lacks {kind} {name}")),
                expected
            );
        }
    }
}

#[test]
fn an_unmanaged_table_to_a_lost_host_is_an_outage() {
    let mut scene = Scene::steady();
    let (table, vip) = ("rtb-0f".parse().unwrap(), scene.config.vip.addresses[0]);
    let route = UnmanagedRoute { table, vip, destination: vip.to_string(), target: "eni-0c".into() };
    scene.unmanaged = watch::channel(vec![route]).1;
    assert!(scene.first_problem("served").starts_with("vipd does not manage"));
    scene.silence("az-c");
    assert!(scene.first_problem("unknown").contains("az-c, which is silent; add rtb-0f"));
    assert!(scene.view().status().outage_suspected);
}

#[test]
fn advice_that_needs_force_names_the_price() {
    let mut scene = Scene::steady();
    scene
        .check(HealthSummary { proxies_down: Some(DownProxiesSummary::default()), ..Health::Healthy.into() });
    scene.standbys_have_down(1);
    let vips = vec![scene.config.vip.addresses[0].to_string()];
    scene.blockers = watch::channel(vec![proto::Blocker { vips, ..proto::Blocker::default() }]).1;
    assert_eq!(
        scene.view().status().problem_details[0].remedy,
        "vipctl drain az-a --force, at a price: az-b would serve the clients worse: more of its frontends or \
         backends are down"
    );
}

#[test]
fn a_price_is_not_paid_first_for_an_undeclared_backend() {
    let mut scene = Scene::steady();
    (0..6).for_each(|count| scene.check(app_is_down(count, false)));
    for name in ["az-b", "az-c"] {
        let full = proto::Member { proxies_down: Some(0), haproxy_busy: "maxconn".into(), ..standby(name) };
        scene.receive_report(name, full);
    }
    let outage = scene.view().status().problem_details.remove(0);
    assert!(!outage.remedy.contains("vipctl") && outage.line().contains("drain az-a --force"), "{outage:#?}");
}
