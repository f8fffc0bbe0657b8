//! Tests that the status reports each cause as a single problem.

use super::clients::{active, standby};
use super::harms::declared;
use super::*;
use vipd_api::problem::ProblemKind;

impl Scene {
    pub(super) fn steady() -> Self {
        let mut scene = Self::of_three();
        scene.read_routes(&[active("eni-0a"), active("eni-0a")]);
        scene.renew_lease();
        scene
    }

    #[track_caller]
    fn only_problem(&self) -> proto::Problem {
        let mut all = self.view().status().problem_details;
        assert_eq!(all.len(), 1, "{all:#?}");
        all.remove(0)
    }
}

/// Returns the report of a member that is denied both tables. As in EC2, each denial names the table and the calling
/// instance.
fn denied(member: &str, policy: &str) -> proto::Member {
    let right = |table: &str| {
        let message = format!(
            "User: arn:aws:sts::1:assumed-role/vipd/i-{member} is denied because no {policy} allows it"
        );
        let error =
            CloudError::Unauthorized { action: "ReplaceRoute", resource: format!("arn:{table}"), message };
        proto::Right::new(&table, Some(&error.explain()), 0)
    };
    proto::Member { rights: vec![right("rtb-0a"), right("rtb-0b")], ..standby(member) }
}

#[test]
fn a_denial_ends_when_its_table_is_no_longer_managed() {
    let mut scene = Scene::steady();
    let managed = scene.view().configured_tables();
    for (table, is_listed_there, is_shown) in
        [("rtb-0a", false, true), ("rtb-0f", true, true), ("rtb-0f", false, false)]
    {
        let mut report = denied("az-b", "policy");
        report.rights.truncate(1);
        report.rights[0].route_table = table.to_owned();
        report.configured_tables =
            managed.iter().cloned().chain(is_listed_there.then(|| table.to_owned())).collect();
        scene.receive_report("az-b", report);
        let problems = scene.view().status().problem_details;
        assert_eq!(
            problems.iter().any(|problem| problem.kind() == ProblemKind::PermissionDenied),
            is_shown,
            "{problems:?}"
        );
    }
}

#[test]
fn denials_merge_only_with_the_same_remedy() {
    let mut scene = Scene::steady();
    for name in ["az-b", "az-c"] {
        scene.receive_report(name, denied(name, "identity-based policy"));
    }
    let problem = scene.only_problem();
    assert_eq!(
        (problem.kind(), &problem.members[..]),
        (ProblemKind::PermissionDenied, &["az-b", "az-c"].map(String::from)[..])
    );
    assert!(
        problem.summary.starts_with("az-b and az-c lack a permission for rtb-0a and rtb-0b"),
        "{problem:?}"
    );
    assert!(problem.reason.contains("UnauthorizedOperation"), "{problem:?}");
    assert!(problem.line().ends_with(r#""Resource": "arn:rtb-0a"}; likewise for rtb-0b"#), "{problem:?}");

    scene.receive_report("az-c", denied("az-c", "service control policy"));
    let all = scene.view().status().problem_details;
    assert!(all.len() == 2 && !all[1].repeats_cause && all[1].remedy.contains("organization"), "{all:#?}");
}

#[test]
fn different_credential_problems_keep_their_remedies() {
    let mut scene = Scene::steady();
    for (name, message) in [("az-b", "sts:AssumeRole is denied"), ("az-c", "no provider")] {
        let error = CloudError::Credentials { message: message.into() }.explain();
        let (cloud_error, cloud_error_parts) = (error.to_string(), vipd_api::errors::parts(Some(&error)));
        scene.receive_report(name, proto::Member { cloud_error, cloud_error_parts, ..standby(name) });
    }
    let all = scene.view().status().problem_details;
    assert!(all.len() == 2 && !all[1].repeats_cause && all[0].remedy != all[1].remedy, "{all:#?}");
}

#[test]
fn an_older_members_denial_is_shown_whole() {
    let mut scene = Scene::steady();
    let mut report = denied("az-b", &"very ".repeat(130));
    report.rights.iter_mut().for_each(|right| right.error_parts = None);
    scene.receive_report("az-b", report.clone());
    assert!(scene.only_problem().line().contains(&report.rights[0].error));
}

#[test]
fn outdated_members_share_one_problem() {
    let mut scene = Scene::steady();
    let previous = format!("{}.0", vipd_model::ReleaseVersion::PREVIOUS);
    for (name, version) in [("az-b", previous.as_str()), ("az-b", "0.3.0"), ("az-c", "0.3.1")] {
        scene.receive_report(name, proto::Member { version: version.into(), ..standby(name) });
        assert_eq!(scene.view().status().problems.is_empty(), version == previous);
    }
    let (problem, status) = (scene.only_problem(), scene.view().status());
    assert_eq!((problem.key.as_str(), status.clients.as_str()), ("too-old", "served"));
    assert!(problem.summary.starts_with("az-b and az-c run vipd 0.3, but"), "{problem:?}");
    assert!(problem.remedy.contains("one version at a time, or stop"), "{problem:?}");
}

#[test]
fn only_a_missing_list_of_declared_parts_is_a_warning() {
    let port =
        proto::DeclaredPart { kind: "port".into(), name: "443".into(), ..proto::DeclaredPart::default() };
    let list = |parts: &[proto::DeclaredPart]| {
        Some(proto::Declared { parts: parts.to_vec(), ..proto::Declared::default() })
    };
    let (some, none) = (list(&[port]), list(&[]));
    for (at_b, at_c, is_warned) in [(None, &some, true), (some.clone(), &some, false), (None, &none, false)] {
        let mut scene = Scene::steady();
        let version = format!("{}.0", vipd_model::ReleaseVersion::PREVIOUS);
        scene.receive_report("az-b", proto::Member { declared: at_b, version, ..standby("az-b") });
        scene.receive_report("az-c", proto::Member { declared: at_c.clone(), ..standby("az-c") });
        let warnings = scene.view().status().warnings.join("\n");
        assert_eq!(
            warnings.contains("ignore the declared ports and backends of az-b"),
            is_warned,
            "{warnings}"
        );
    }
}

#[test]
fn routes_with_one_fault_share_a_problem() {
    let mut scene = Scene::of_three();
    scene.receive_report("az-b", proto::Member { vip_local: true, ..standby("az-b") });
    scene.read_routes(&[active("eni-0b"), active("eni-0b")]);
    scene.renew_lease();
    assert_eq!(
        scene.only_problem().summary,
        "192.168.77.10/32 in rtb-0a and rtb-0b points to eni-0b (active)"
    );
}

#[test]
fn a_silent_member_is_not_healthy() {
    let mut scene = Scene::steady();
    let name: Name = "az-c".parse().unwrap();
    let since = scene.now.before(Duration::from_secs(12));
    scene.reports.get_mut(&name).unwrap().report.peer.received_at = since;
    scene.silence("az-c");
    assert_eq!(scene.only_problem().summary, "az-c does not answer: silent for 12 s");
    assert_eq!(scene.view().status().members[2].health, "unknown");

    scene.reports.remove(&name);
    assert_eq!(scene.only_problem().summary, "az-c does not answer: no report since vipd started on az-a");
    scene.exits.insert(name, LastMemberExit { at: since, certificate_serial: "0a".to_owned() });
    assert_eq!(scene.view().status().members[2].certificate_serial, "0a");
    assert_eq!(scene.only_problem().summary, "az-c does not answer: silent for 12 s");
}

#[test]
fn more_proxies_down_names_the_setting() {
    let mut scene = Scene::steady();
    let proxies_down_reason = "backend app has no server".into();
    let worse = proto::Member {
        serves_some_vips: true,
        proxies_down: Some(1),
        proxies_down_reason,
        ..standby("az-b")
    };
    scene.receive_report("az-b", proto::Member { health: "unhealthy".into(), ..worse });
    assert!(scene.view().status().problem_details[0].remarks[0].contains("health.haproxy_serving = false"));
}

#[test]
fn status_says_why_the_vip_stays() {
    let mut scene = Scene::steady();
    scene.receive_report("az-b", proto::Member { health: "unhealthy".into(), ..standby("az-b") });
    scene.receive_report("az-c", proto::Member { stopping: true, ..standby("az-c") });
    scene.step(Event::Health(Health::Unhealthy("down".into()).into()));
    let warnings = scene.view().status().warnings;
    assert_eq!(warnings, ["the VIP stays on az-a: az-b is unhealthy; az-c is stopping"]);
}

#[test]
fn a_blocked_server_is_a_suspected_outage() {
    let mut scene = Scene::steady();
    let blocker = |vips: &[&str]| proto::Blocker {
        reason: "nobody listens".into(),
        remedy: "bind *:PORT".into(),
        vips: vips.iter().map(ToString::to_string).collect(),
        ..proto::Blocker::default()
    };
    scene.blockers = watch::channel(vec![blocker(&["192.168.77.11/32"])]).1;
    assert_eq!(
        (scene.only_problem().kind(), scene.view().status().clients),
        (ProblemKind::CannotAnswer, "served".into())
    );

    scene.blockers = watch::channel(vec![blocker(&["192.168.77.10/32"])]).1;
    let status = scene.view().status();
    assert!(status.clients == "unknown" && status.outage_suspected, "{status:#?}");
    assert!(status.problem_details[0].remedy.starts_with("vipctl drain az-a"), "{status:#?}");

    for (name, step) in [("az-b", "vipctl transfer-leader --to az-c"), ("az-c", "bind *:PORT")] {
        scene.receive_report(
            name,
            proto::Member { blockers: vec![blocker(&["192.168.77.10/32"])], ..standby(name) },
        );
        assert_eq!(scene.view().status().problem_details[0].remedy, step);
    }
}

#[test]
fn a_second_haproxy_degrades_the_group() {
    let mut scene = Scene::steady();
    let checkup = vipd_model::HealthSummary { two_processes: Some([7, 9]), ..Health::Healthy.into() };
    scene.step(Event::Health(checkup));
    assert!(scene.only_problem().remedy.starts_with("kill -USR1 7 "));
    assert_eq!(scene.view().status().state, "degraded");
}

#[test]
fn a_down_backend_is_a_warning() {
    let mut scene = Scene::steady();
    let backends = proto::Backends { on_backups: vec!["mail".into()], ..Default::default() };
    let declared = declared(&[("backend", "shpo", "missing")], false);
    let proxies_down_reason = "backend api has no server".into();
    scene.receive_report(
        "az-b",
        proto::Member {
            backends: Some(backends),
            proxies_down: Some(1),
            declared,
            proxies_down_reason,
            ..standby("az-b")
        },
    );
    let status = scene.view().status();
    assert_eq!((status.state.as_str(), status.members[1].proxies_down), ("steady", Some(1)));
    for words in [
        "az-b cannot serve every request: backend api has no server",
        "haproxy.cfg has no backend shpo",
        "backend mail on az-b runs on backup servers alone",
    ] {
        assert!(status.warnings.iter().any(|warning| warning.contains(words)), "{:?}", status.warnings);
    }
}

#[test]
fn an_unbound_port_is_a_warning() {
    let mut scene = Scene::steady();
    let declared = declared(&[("port", "443", "unbound")], false);
    scene.receive_report("az-b", proto::Member { declared, ..standby("az-b") });
    let status = scene.view().status();
    assert_eq!(status.state, "steady");
    assert!(
        status.warnings.iter().any(|line| line.starts_with("nothing listens on port 443 on az-b")),
        "{status:?}"
    );
}

#[test]
fn lasting_errors_of_ec2_are_a_problem() {
    let mut scene = Scene::steady();
    for is_shown in [false, true] {
        scene.complete_read(Err(unavailable()));
        scene.renew_lease();
        let all = scene.view().status().problems.join("\n");
        assert_eq!(all.contains("EC2 answers az-a only with errors"), is_shown, "{all}");
    }
    assert_eq!(scene.view().own_report().cloud_error, "", "the other members decide by this field");
}
