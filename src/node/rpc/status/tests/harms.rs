//! Tests the problems that change the verdict about the clients of a healthy member.

use super::clients::{active, standby};
use super::*;
use vipd_model::{Checkup, ProxiesDown};

impl Scene {
    /// Advances the time by a second, and delivers `checkup`.
    fn check(&mut self, checkup: Checkup) {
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

fn app_is_down(turned_away: u64, is_total: bool) -> Checkup {
    let (why, turned_away) =
        ("backend app has no server".to_owned(), [("app".to_owned(), turned_away)].into());
    let down = ProxiesDown { count: 1, is_total, why, turned_away, ..ProxiesDown::default() };
    Checkup { proxies_down: Some(down), ..Health::Healthy.into() }
}

#[test]
fn a_backend_matters_once_it_turns_clients_away() {
    for (is_total, clients) in [(false, "partly-served"), (true, "unknown")] {
        let mut scene = Scene::steady();
        (0..6).for_each(|_| scene.check(app_is_down(0, is_total)));
        assert_eq!((scene.first_problem("served").as_str(), scene.engine.failing_backends().len()), ("", 0));
        (1..6).for_each(|count| scene.check(app_is_down(count, is_total)));
        assert!(scene.first_problem(clients).contains("backend app has no server"));
        assert_eq!(scene.engine.failing_backends().len(), 1);
    }
}

#[test]
fn a_drain_is_advised_only_if_others_look_better() {
    let mut scene = Scene::steady();
    (0..6).for_each(|count| scene.check(app_is_down(count, false)));
    for (count, is_advised) in [(0, true), (1, false)] {
        scene.standbys_have_down(count);
        let line = scene.first_problem("partly-served");
        assert!(
            line.contains("vipctl drain az-a") == is_advised && line.contains("required_backends"),
            "{line}"
        );
    }
}

#[test]
fn an_haproxy_that_stays_full_serves_only_partly() {
    let full = || Checkup { busy: Some("maxconn".into()), has_no_slot: true, ..Health::Healthy.into() };
    let mut scene = Scene::steady();
    scene.check(full());
    assert!(scene.first_problem("served").contains("is busy"));
    (0..4).for_each(|_| scene.check(full()));
    assert!(scene.first_problem("partly-served").contains("maxconn; raise the limit"));
}

#[test]
fn only_a_lost_part_changes_the_verdict() {
    let mut scene = Scene::of_three();
    scene.read_routes(&[active("eni-0b")]);
    for (kind, name, state) in [("port", "443", "unbound"), ("backend", "app", "missing")] {
        for (expected, clients) in [(false, "served"), (true, "partly-served")] {
            let part =
                proto::DeclaredPart { kind: kind.into(), name: name.into(), state: state.into(), expected };
            let declared = Some(proto::Declared { parts: vec![part] });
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
    scene.check(Checkup { proxies_down: Some(ProxiesDown::default()), ..Health::Healthy.into() });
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
