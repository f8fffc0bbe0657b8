//! A site without Prometheus is paged by the exit code of `status`, and by the lines of MONITORING.md.

use std::collections::BTreeSet;
use std::path::Path;

use vipd_api::problem::ProblemKind;
use vipd_api::proto::Problem;
use vipd_api::verdict::Verdict;

use super::*;

const ALERTS: &str = include_str!("../../cluster/deploy/prometheus/vipd-alerts.yml");
const MANUAL: &str = include_str!("../../docs/MONITORING.md");

type Change = fn(&mut Status);

/// A status in which each critical alert fires.
const OUTAGES: [(&str, Change); 7] = [
    ("VipdClientsNotServed", |status| Verdict::NotServed.write_to(status)),
    ("VipdClientsNotServed", |status| Verdict::PartlyServed.write_to(status)),
    ("VipdClientsProbablyNotServed", |status| Verdict::ProbablyNotServed.write_to(status)),
    ("VipdRouteOutOfSync", |status| wrong_route(status).is_overdue = true),
    ("VipdElasticIpOutOfSync", |status| {
        status.vips[0].allocation = Some("eipalloc-01".into());
        wrong_route(status).is_overdue = true;
    }),
    ("VipdNoOwner", |status| nobody_may_own(status, None)),
    ("VipdHaproxyDownEverywhere", |status| {
        status.members[0].witness = true;
        status.members[1].health = "unhealthy".into();
        status.members[2].reachable = false;
    }),
];

/// `status` exits with 3 or 5 in these cases.
const OTHER_CODES: [&str; 2] = ["VipdNoLeader", "VipdAllDown"];

/// No member knows of the first three faults. The others are not about clients.
const NO_CODE: [&str; 5] = [
    "VipdProbeFails",
    "VipdTwoOwners",
    "VipdTrackedConnectionsFull",
    "VipdCertificateEndsSoon",
    "VipdCaEndsSoon",
];

fn wrong_route(status: &mut Status) -> &mut Route {
    let route = &mut status.vips[0].routes[0];
    route.in_sync = false;
    route
}

fn nobody_may_own(status: &mut Status, lease_remaining_ms: Option<u64>) {
    status.lease_remaining_ms = lease_remaining_ms;
    status.add_problem(Problem::new(ProblemKind::NoEligibleOwner, "no member is allowed to own the VIP"));
}

async fn cluster_after(change: Change) -> (Fake, String) {
    let mut status = Status { clients: "served".into(), ..steady() };
    status.members.iter_mut().for_each(|member| member.not_in_service = Some(String::new()));
    change(&mut status);
    let fake = Fake::new();
    fake.script(|s| s.group = Answer::Is(status));
    let endpoint = fake.on_tcp().await;
    (fake, endpoint)
}

async fn assert_exit_code(change: Change, expected: i32) {
    let (_fake, endpoint) = cluster_after(change).await;
    for format in ["table", "json"] {
        let output = vipctl(&[&endpoint], &["-o", format, "status"]).await;
        assert_eq!(code(output.status), expected, "{}", text(&output.stdout));
    }
}

#[tokio::test]
async fn status_exits_with_6_for_each_critical_alert_about_clients() {
    let critical = ALERTS.split("- alert: ").filter(|rule| rule.contains("severity: critical"));
    let critical: BTreeSet<&str> = critical.filter_map(|rule| rule.lines().next()).collect();
    let judged = OUTAGES.iter().map(|(alert, _)| *alert).chain(OTHER_CODES).chain(NO_CODE);
    assert_eq!(critical, judged.collect(), "each critical alert needs an exit code, or a reason for none");
    for (_, change) in OUTAGES {
        assert_exit_code(change, 6).await;
    }
}

#[tokio::test]
async fn status_exits_with_0_where_no_critical_alert_fires() {
    let harmless: [Change; 6] = [
        |status| Verdict::Unknown.write_to(status),
        |status| wrong_route(status).error = "RequestLimitExceeded".into(),
        |status| {
            let leftover = wrong_route(status);
            (leftover.is_absent, leftover.is_overdue) = (true, true);
        },
        |status| nobody_may_own(status, Some(200)),
        |status| status.members[..2].iter_mut().for_each(|member| member.health = "unhealthy".into()),
        |status| {
            for member in &mut status.members {
                (member.health, member.socket_moved) = ("unhealthy".into(), true);
            }
        },
    ];
    for change in harmless {
        assert_exit_code(change, 0).await;
    }
}

/// Runs each script of the manual without its pauses, and returns which of them page.
async fn pages(change: Change) -> Vec<bool> {
    let (_fake, endpoint) = cluster_after(change).await;
    let section = MANUAL.split("\n## ").find(|section| section.starts_with("Without Prometheus")).unwrap();
    let programs = Path::new(env!("CARGO_BIN_EXE_vipctl")).parent().unwrap();
    let mut paged = Vec::new();
    for block in section.split("```sh\n").skip(1) {
        let lines = block.split_once("```").unwrap().0;
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("sleep() {{ :; }}; page() {{ echo \"$1\"; }}; {lines}"));
        shell.env_clear().env("PATH", format!("{}:/usr/bin:/bin", programs.display()));
        let output = shell.env("VIPCTL_ENDPOINTS", &endpoint).output().await.unwrap();
        assert_eq!(text(&output.stderr), "");
        paged.push(!output.stdout.is_empty());
    }
    paged
}

#[tokio::test]
async fn the_manuals_scripts_page_for_an_outage_and_a_lost_reserve() {
    let routine: Change = |status| {
        status.members[0].drained = true;
        status.state = "paused".into();
        status.add_problem(Problem::new(ProblemKind::Paused, "the cluster is paused"));
        status.add_problem(Problem::new(ProblemKind::HaproxyCfgDiffers, "az-a has another haproxy.cfg"));
    };
    assert_eq!(pages(routine).await, [false, false]);
    assert_eq!(pages(|status| Verdict::ProbablyNotServed.write_to(status)).await, [true, false]);
    let degraded: Change =
        |status| status.add_problem(Problem::new(ProblemKind::PermissionDenied, "az-a is denied"));
    assert_eq!(pages(degraded).await, [false, true]);
    let lost_port: Change = |status| status.members[0].not_in_service = Some("it lacks port 443".into());
    assert_eq!(pages(lost_port).await, [false, true]);
}
