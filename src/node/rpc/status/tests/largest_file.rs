//! A member's report fits, whatever its configuration lists.

use super::*;
use vipd_engine::decide::PortProbeView;
use vipd_model::{
    BackendStates, DownProxiesSummary, HealthSummary, REQUIRED_BACKENDS_MAX, ServerCount, ServicePart,
    ServicePartFault, ServicePartState,
};
use vipd_raft::truncate_report;

fn list(values: impl Iterator<Item = String>) -> String {
    format!("{:?}", Vec::from_iter(values))
}

/// Declares `ports` and backends with the longest names. Every other port is unbound.
fn scene(ports: u16, backends: usize, vips: usize, tables: usize) -> Scene {
    let vips = list((1..=vips).map(|i| format!("fd00:7777:7777:7777:7777:7777:7777:{i:x}/128")));
    let file = FILE
        .replace(r#"["192.168.77.10/32"]"#, &vips)
        .replace(r#"["rtb-0a"]"#, &list((0..tables).map(|i| format!("rtb-{i:017x}"))));
    let health = format!(
        "[health]\nhaproxy_socket = '/run/haproxy/admin.sock'\nservice_ports = {:?}\nrequired_backends = {}",
        Vec::from_iter(1..=ports),
        list((0..backends).map(|i| format!("{i:0100}")))
    );
    let mut scene = Scene::configured(&(file + &health), None);
    scene.step(Event::ConfigReloaded(crate::driver::reloadable_settings(&scene.config, &scene.local_host)));
    let up = scene.config.health.required_backends.clone();
    let others_down = up.iter().map(|name| format!("other-{name}")).collect();
    let backends = BackendStates { on_backups: up.clone(), up, others_down, ..BackendStates::default() };
    let proxies_down = Some(DownProxiesSummary { backends, ..DownProxiesSummary::default() });
    scene.step(Event::Health(HealthSummary { proxies_down, ..Health::Healthy.into() }));
    let state = |port: u16| {
        if port.is_multiple_of(2) {
            ServicePartState::Served
        } else {
            ServicePartState::Lacking(ServicePartFault::Unbound)
        }
    };
    let parts = (1..=ports).map(|port| (ServicePart::Port(port), state(port))).collect();
    scene.step(Event::PortsProbed(PortProbeView { parts, ..PortProbeView::default() }));
    scene
}

#[test]
fn the_report_of_the_largest_file_fits_and_invents_no_difference() {
    for (vips, tables) in [(1, 1), (1, ROUTES_MAX), (ROUTES_MAX, 1)] {
        let own = scene(u16::MAX, REQUIRED_BACKENDS_MAX, vips, tables).view().own_report();
        let sent = proto::Member { name: "az-b".into(), ..truncate_report(own.clone()) };
        assert!(is_accepted(&sent), "{vips} VIPs and {tables} tables: {} bytes", sent.encoded_len());
        let members = [own, sent];
        assert_eq!(vipd_api::config_drift::differences(&members), []);
        assert_eq!(vipd_api::config_drift::health_differences(&members), []);
    }
}

#[test]
fn many_ports_displace_nothing_else() {
    let own = scene(u16::MAX, 2, 1, 20).view().own_report();
    let sent = truncate_report(own.clone());
    let parts = |report: &proto::Member| report.declared.clone().unwrap().parts;
    assert_eq!((parts(&sent), &sent.configured_tables), (parts(&own), &own.configured_tables));
    assert!(!sent.settings_cut);
}

#[test]
fn another_member_learns_which_backends_are_down() {
    let scene = scene(1, 2, 1, 1);
    let sent = truncate_report(scene.view().own_report());
    let received = crate::report::ReceivedReport::new(sent.into(), vipd_model::Time::default(), true);
    let down = scene.engine.health_summary().proxies_down.clone().unwrap().backends.others_down;
    assert_eq!((down.len(), &received.peer.other_backends_down), (2, &down));
}

#[test]
fn every_port_is_reported_unless_the_check_warns() {
    for (ports, warns) in [(2000, false), (2001, true)] {
        let scene = scene(ports, 2, 1, 20);
        assert_eq!(scene.config.warnings().iter().any(|warning| warning.contains("may compare only")), warns);
        assert_eq!(truncate_report(scene.view().own_report()).declared, scene.view().own_report().declared);
    }
}

/// Returns the report of `scene` while it has `count` connections, and as many servers in each backend.
fn report_with_counts(scene: &mut Scene, count: u32) -> proto::Member {
    let servers = ServerCount { up: count, total: Some(count) };
    let backends = scene.config.health.required_backends.iter().map(|name| (name.clone(), servers)).collect();
    scene.counts = watch::channel(Some(ConnectionAndServerCounts { connections: count.into(), backends })).1;
    scene.view().own_report()
}

fn engines_view(report: proto::Member) -> PeerReport {
    ReceivedReport::new(truncate_report(report).into(), Time::default(), true).report.peer
}

#[test]
fn counts_are_reported_but_are_no_news() {
    let mut scene = scene(1, 2, 1, 1);
    let old = report_with_counts(&mut scene, 2);
    let new = truncate_report(report_with_counts(&mut scene, 3));
    let parts = &new.declared.as_ref().unwrap().parts;
    let counted = parts.iter().filter(|part| (part.servers_up, part.servers) == (Some(3), Some(3)));
    assert_eq!((new.connections, counted.count()), (Some(3), 2));
    assert!(!crate::report::has_urgent_change(&old, &new));
    let mut lost = new.clone();
    lost.declared.as_mut().unwrap().parts[1].state = "down".into();
    assert!(crate::report::has_urgent_change(&new, &lost));
}

/// The sizes of these reports are closer together than the counts are long, so some of these reports fit only without the counts.
#[test]
fn counts_displace_nothing_that_an_engine_reads() {
    for (ports, backends) in (1..=REQUIRED_BACKENDS_MAX).flat_map(|backends| [(1, backends), (10, backends)])
    {
        let mut scene = scene(ports, backends, 1, 1);
        let without = engines_view(scene.view().own_report());
        assert_eq!(engines_view(report_with_counts(&mut scene, u32::MAX)), without, "{backends} backends");
    }
}
