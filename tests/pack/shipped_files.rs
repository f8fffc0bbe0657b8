//! Checks each shipped file with the program that reads it.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};
use vipd_api::problem::ProblemKind;
use vipd_testkit::tool::tool;

use crate::harness::tools::{ok, read, repo};

fn promtool(arguments: &[&str]) -> String {
    ok(Command::new(tool("promtool")).args(arguments).current_dir(repo("cluster/deploy/prometheus")))
}

#[test]
#[ignore = "test.sh: it needs promtool"]
fn the_alerts_pass_promtool() {
    let said = promtool(&["check", "rules", "vipd-alerts.yml"]);
    assert!(said.contains("SUCCESS"), "{said}");
    let said = promtool(&["test", "rules", "vipd-alerts.test.yml"]);
    assert!(said.contains("SUCCESS"), "{said}");
}

/// Each kind of problem gets a cluster of its own, in which nothing else is wrong. `gauges.rs` tests that each has a series.
#[test]
#[ignore = "test.sh: it needs promtool"]
fn every_problem_that_degrades_the_cluster_raises_an_alert() {
    let mut series = Vec::new();
    let mut expected = Vec::new();
    for key in ProblemKind::errors().map(String::from) {
        let name = format!(r#"vipd_problem{{job="vipd-{key}", instance="az-a", key="{key}"}}"#);
        series.push(json!({"series": name, "values": "1x120"}));
        expected.push(json!({"labels": format!(r#"{{job="vipd-{key}"}}"#), "value": 1}));
    }
    assert!(series.len() > 30, "{series:?}");
    let alerted = r#"max by (job) (ALERTS{alertstate="firing", severity=~"warning|critical"})"#;
    let tests = json!({
        "rule_files": [repo("cluster/deploy/prometheus/vipd-alerts.yml")],
        "tests": [{
            "interval": "10s",
            "input_series": series,
            "promql_expr_test": [{"eval_time": "16m", "expr": alerted, "exp_samples": expected}],
        }],
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, tests.to_string()).unwrap();
    let said = promtool(&["test", "rules", file.path().to_str().unwrap()]);
    assert!(said.contains("SUCCESS"), "{said}");
}

/// The promtool tests must show each alert both firing and silent. Otherwise an alert that never fires would go
/// unnoticed.
#[test]
fn no_alert_goes_untested() {
    let (rules, tests) = (
        read("cluster/deploy/prometheus/vipd-alerts.yml"),
        read("cluster/deploy/prometheus/vipd-alerts.test.yml"),
    );
    let alerts: Vec<_> =
        rules.lines().filter_map(|l| l.trim().strip_prefix("- alert: ")).map(str::to_owned).collect();
    assert!(alerts.len() >= 15, "{alerts:?}");
    for alert in alerts {
        assert!(
            tests.contains(&format!("alertname: {alert}\n        exp_alerts:\n          - ")),
            "{alert} never fires"
        );
        assert!(tests.contains(&format!("alertname: {alert}}}")), "{alert} is never seen silent");
    }
}

/// tests/arrows.rs checks that each section exists.
#[test]
fn every_alert_links_the_runbook() {
    for alert in read("cluster/deploy/prometheus/vipd-alerts.yml").split("- alert: ").skip(1) {
        let link = alert.lines().find(|line| line.trim_start().starts_with("runbook_url: "));
        assert!(link.is_some_and(|link| link.contains("/RUNBOOK.md#")), "{alert}");
    }
}

/// Returns the dashboard's panels, with each row replaced by the panels that it holds.
fn panels() -> Vec<Value> {
    let dashboard: Value = serde_json::from_str(&read("cluster/deploy/grafana/vipd.json")).unwrap();
    let entries = dashboard["panels"].as_array().unwrap().iter();
    entries.flat_map(|p| p["panels"].as_array().cloned().unwrap_or_else(|| vec![p.clone()])).collect()
}

/// promtool cannot read the dashboard, so its tests have a copy of the query that says whether clients are served.
#[test]
fn promtool_tests_the_first_panels() {
    let tests = read("cluster/deploy/prometheus/vipd-alerts.test.yml");
    for panel in &panels()[..2] {
        let query = panel["targets"][0]["expr"].as_str().unwrap().replace("$job", "vipd-edge");
        assert!(tests.contains(&format!("&served '{query}'")), "{query}");
    }
}

/// The metrics that no panel shows. The leader is also the owner, and a closed lifeline shows up as a move.
const LEFT_OUT: [&str; 2] = ["vipd_is_leader", "vipd_lifelines"];

/// tests/e2e/metrics.rs checks the reverse: that each name on the dashboard is a metric.
#[test]
fn the_dashboard_shows_every_metric() {
    let source = read("src/node/metrics.rs") + &read("src/node/driver/gauges.rs");
    let names: BTreeSet<_> = source.split('"').filter(|word| word.starts_with("vipd_")).collect();
    assert!(names.len() >= 20, "{names:?}");
    let panels = panels();
    let expressions =
        panels.iter().flat_map(|p| p["targets"].as_array().unwrap()).map(|t| t["expr"].as_str());
    let shown: String = expressions.map(|e| format!("{} ", e.unwrap())).collect();
    let words: BTreeSet<_> = shown.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).collect();
    let is_shown =
        |name: &str| ["", "_bucket", "_count"].iter().any(|end| words.contains(&*format!("{name}{end}")));
    let missing: BTreeSet<_> = names.into_iter().filter(|name| !is_shown(name)).collect();
    assert_eq!(missing, LEFT_OUT.into(), "neither on a panel nor left out");
}

#[test]
fn vipd_accepts_each_zones_example() {
    let mut without_names = BTreeSet::new();
    for (zone, net) in [("a", "10.0.1.10"), ("b", "10.0.2.10"), ("c", "10.0.3.10")] {
        let path = format!("cluster/deploy/examples/az-{zone}.toml");
        // Point the example to certificates in a temporary directory instead of /etc/vipd.
        let dir = tempfile::tempdir().unwrap();
        let pki = dir.path().display().to_string();
        let certs = |arguments: &[&str]| {
            ok(Command::new(env!("CARGO_BIN_EXE_vipctl")).arg("certs").args(arguments).args(["--dir", &pki]))
        };
        certs(&["init", "--cluster", "edge"]);
        certs(&["issue", "member", &format!("az-{zone}")]);
        for end in ["pem", "key"] {
            std::fs::rename(format!("{pki}/az-{zone}.{end}"), format!("{pki}/member.{end}")).unwrap();
        }
        let file = dir.path().join("vipd.toml");
        std::fs::write(&file, read(&path).replace("\"/etc/vipd", &format!("\"{pki}"))).unwrap();
        let said = ok(Command::new(env!("CARGO_BIN_EXE_vipd")).args(["--check", "--config"]).arg(&file));
        assert!(said.starts_with(&format!("timeline of az-{zone} in edge")), "{said}");
        let own =
            |line: &str| line.starts_with('#') || line.starts_with("member ") || line.starts_with("listen ");
        let text = read(&path);
        let listens = text.lines().filter(|l| l.starts_with("listen ") && l.contains(net)).count();
        assert_eq!(listens, 2, "{path} listens on its own address");
        without_names.insert(text.lines().filter(|l| !own(l)).collect::<Vec<_>>().join("\n"));
    }
    assert_eq!(without_names.len(), 1, "they differ in member and listen alone");
}

/// The Perl program imitates how needrestart reads conf.d and chooses the services that it restarts automatically.
#[test]
#[ignore = "test.sh: it needs Perl"]
fn needrestart_leaves_vipd_to_operators() {
    let program = r#"
        our %nrconf = (override_rc => { qr(^dbus) => 0 });
        my $file = shift;
        eval do { local(@ARGV, $/) = $file; <> };
        die $@ if $@;
        for my $service (@ARGV) {
            my ($rule) = grep { $service =~ /$_/ } keys %{$nrconf{override_rc}};
            print "$service ", defined $rule ? $nrconf{override_rc}->{$rule} : "restart", "\n";
        }"#;
    let services = [
        "vipd.service",
        "vipd@edge.service",
        "vipd-notify.service",
        "vipd-notify@edge.service",
        "vipdx.service",
        "haproxy.service",
    ];
    let said = ok(Command::new("perl")
        .args(["-e", program])
        .arg(repo("cluster/packaging/deb/needrestart.conf"))
        .args(services));
    let expected: Vec<_> = services
        .iter()
        .zip(["0", "0", "0", "0", "restart", "restart"])
        .map(|(s, is)| format!("{s} {is}\n"))
        .collect();
    assert_eq!(said, expected.concat());
}

/// The manual tells users which package file to copy and install.
#[test]
fn the_manual_names_the_current_packages() {
    let mut names = 0;
    for page in ["README.md", "docs/SETUP.md", "docs/YEARLY.md"] {
        for name in read(page).split("vipd").skip(1) {
            let version = name.trim_start_matches(['-', '_']);
            if version.len() < name.len() && version.starts_with(|c: char| c.is_ascii_digit()) {
                assert!(
                    version.starts_with(&format!("{}-", env!("CARGO_PKG_VERSION"))),
                    "{page}: vipd{}",
                    name.lines().next().unwrap()
                );
                names += 1;
            }
        }
    }
    assert!(names >= 4, "{names}");
}

#[test]
#[ignore = "test.sh: it needs HAProxy"]
fn haproxy_accepts_its_example() {
    let mut check = Command::new(tool("haproxy"));
    let output = check.args(["-c", "-f"]).arg(repo("cluster/deploy/haproxy/haproxy.cfg")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// The policy allows exactly the calls that vipd makes with the example configurations.
#[test]
fn the_policy_grants_least_privilege() {
    let policy: Value = serde_json::from_str(&read("cluster/deploy/iam/policy.json")).unwrap();
    let statements = policy["Statement"].as_array().unwrap();
    let mut allowed = BTreeSet::new();
    for statement in statements {
        assert_eq!(statement["Effect"], "Allow");
        let actions = match &statement["Action"] {
            Value::Array(all) => all.iter().map(|a| a.as_str().unwrap().to_owned()).collect(),
            one => vec![one.as_str().unwrap().to_owned()],
        };
        let resources = statement["Resource"].to_string();
        for action in actions {
            let reads = action.starts_with("ec2:Describe");
            assert!(
                reads || (resources.contains(":route-table/") && !resources.contains('*')),
                "{statement}"
            );
            allowed.insert(action);
        }
    }
    let called = read("src/vpc/ec2.rs") + &read("src/vpc/routes.rs") + &read("src/model/route.rs");
    let by_default = ["DescribeNetworkInterfaces", "DescribeRouteTables", "ReplaceRoute", "CreateRoute"];
    assert_eq!(allowed, by_default.iter().map(|a| format!("ec2:{a}")).collect());
    for action in by_default {
        assert!(called.contains(&format!("\"{action}\"")), "vipd does not call {action}");
    }
    let terraform = read("cluster/terraform/iam.tf");
    for action in &allowed {
        assert!(terraform.contains(&format!("\"{action}\"")), "{action} is not in cluster/terraform/iam.tf");
    }
    // If the tables are in another account, only the assumed role may read them.
    let look = terraform.lines().find(|line| line.contains("ec2:DescribeRouteTables")).unwrap();
    assert!(look.contains("var.assume_role_arn == null ? [\"ec2:DescribeRouteTables\"] : []"), "{look}");
    // The wildcard for all tables is restricted by the tag.
    let by_tag = terraform.split_once("\"SwapByTag\"").unwrap().1.split_once("\n  }\n").unwrap().0;
    assert!(by_tag.contains("\"aws:ResourceTag/${statement.value.key}\""), "{by_tag}");
    assert_eq!(terraform.matches(":route-table/*").count(), 1, "only by tag");
    // A statement without resources is invalid, so the module omits it if tables are selected only by tag.
    let before = terraform.split_once("sid       = \"Swap\"\n").unwrap().0;
    let only_if = before.rsplit_once("for_each = ").unwrap().1.lines().next().unwrap();
    assert!(only_if.contains("length(local.tables) > 0 ? [1] : []"), "{only_if}");
}
