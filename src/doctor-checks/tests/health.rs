//! Tests the doctor's findings about the health checks.

use super::host::Host;
use crate::finding::FindingLevel;
use crate::health::{ask_for_backends_once, checks, missing_socket, undeclared_backends};
use vipd_config::HealthConfig;
use vipd_model::Health;

fn config(health: &str) -> HealthConfig {
    super::config(&format!("route_tables = [\"rtb-0a\"]\n[health]\n{health}")).health
}

const SOCKET: &str = "haproxy_socket = \"/run/haproxy/admin.sock\"\n";
const TCP: &str = "tcp = [\"127.0.0.1:80\"]\n";

#[test]
fn every_kind_of_check_counts() {
    for (health, words) in
        [(SOCKET, "admin.sock"), (TCP, "127.0.0.1:80"), ("[health.checks.sql]", "check sql")]
    {
        let found = checks(&config(health), &Health::Healthy.into()).unwrap();
        assert!(found.level == FindingLevel::Ok && found.finding.contains(words), "{found:?}");
    }
}

#[test]
fn a_live_process_alone_is_not_ok() {
    for health in [String::new(), format!("{SOCKET}haproxy_serving = false")] {
        assert_eq!(checks(&config(&health), &Health::Healthy.into()).unwrap().level, FindingLevel::Warn);
    }
}

#[test]
fn a_missing_socket_fails_without_other_checks() {
    let level =
        |host: &Host, health: &str| missing_socket(&host.root(), &config(health)).map(|found| found.level);
    let host = Host::new();
    assert_eq!(level(&host, SOCKET), Some(FindingLevel::Fail));
    assert_eq!(level(&host, &format!("{SOCKET}{TCP}")), Some(FindingLevel::Warn));
    assert_eq!(level(&host.with("run/haproxy/admin.sock", ""), SOCKET), None);
}

#[test]
fn one_member_asks_for_the_backends() {
    for (owner, line) in [(Some("az-b"), r#"= ["shop", "api"]"#), (None, r#"= ["NAME"]"#)] {
        let working = ["shop", "api"].map(String::from);
        let mut findings =
            vec![undeclared_backends(&[]).of("az-a"), undeclared_backends(&working).of("az-b")];
        ask_for_backends_once(&mut findings, owner);
        assert!(findings.len() == 1 && findings[0].mend.contains(line), "{findings:?}");
    }
}
