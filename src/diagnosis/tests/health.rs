//! Tests the doctor's findings about the health checks.

use super::host::Host;
use crate::finding::Level;
use crate::health::{ask_for_backends_once, judge, missing_socket, undeclared_backends};
use vipd_api::proto;
use vipd_config::HealthConfig;
use vipd_model::{Checkup, Health, ProxiesDown};

fn config(health: &str) -> HealthConfig {
    super::config(&format!("route_tables = [\"rtb-0a\"]\n[health]\n{health}")).health
}

fn member(health: &str) -> proto::Member {
    proto::Member {
        health: health.to_owned(),
        health_reason: "the reason".to_owned(),
        ..proto::Member::default()
    }
}

/// Returns a checkup in which the checks pass and `count` proxies are down.
fn with_proxies_down(count: u32, is_total: bool) -> Checkup {
    let down = ProxiesDown {
        count,
        is_total,
        why: "backend app has no server".to_owned(),
        ..ProxiesDown::default()
    };
    Checkup { proxies_down: Some(down), ..Health::Healthy.into() }
}

const SOCKET: &str = "haproxy_socket = \"/run/haproxy/admin.sock\"\n";
const TCP: &str = "tcp = [\"127.0.0.1:80\"]\n";

#[test]
fn every_kind_of_check_counts() {
    for (health, words) in
        [(SOCKET, "admin.sock"), (TCP, "127.0.0.1:80"), ("[health.checks.sql]", "check sql")]
    {
        let found = judge(&config(health), &member("healthy"), &with_proxies_down(0, false));
        assert!(found.level == Level::Ok && found.finding.contains(words), "{found:?}");
    }
    assert_eq!(judge(&config(""), &member("healthy"), &with_proxies_down(0, false)).level, Level::Warn);
}

#[test]
fn a_live_process_alone_is_not_ok() {
    let config = config(&format!("{SOCKET}haproxy_serving = false"));
    assert_eq!(judge(&config, &member("healthy"), &Health::Healthy.into()).level, Level::Warn);
}

#[test]
fn failed_checks_and_refused_addresses_differ() {
    let found = |checks: Health| judge(&config("[health.checks.sql]"), &member("unhealthy"), &checks.into());
    let failed = found(Health::Unhealthy("exit code 1".to_owned()));
    assert_eq!((failed.check, found(Health::Healthy).check), ("haproxy", "address"));
    assert!(failed.mend.contains("vipd-check@sql"));
}

#[test]
fn down_or_full_proxies_are_reported() {
    let worse_than_others = proto::Member { serves_some_vips: true, ..member("unhealthy") };
    for me in [member("healthy"), worse_than_others] {
        for (is_total, level) in [(true, Level::Fail), (false, Level::Warn)] {
            let found = judge(&config(SOCKET), &me, &with_proxies_down(1, is_total));
            assert_eq!(
                (found.check, found.level, &*found.finding),
                ("haproxy", level, "backend app has no server")
            );
            assert_eq!(found.mend.contains("health.haproxy_serving"), is_total, "{found:?}");
            assert_eq!(found.why.contains("moves no client"), !is_total, "{found:?}");
        }
    }
    let full = Checkup { busy: Some("maxconn".to_owned()), ..with_proxies_down(0, false) };
    assert_eq!(judge(&config(SOCKET), &member("healthy"), &full).level, Level::Warn);
}

#[test]
fn a_missing_socket_fails_without_other_checks() {
    let level =
        |host: &Host, health: &str| missing_socket(&host.root(), &config(health)).map(|found| found.level);
    let host = Host::new();
    assert_eq!(level(&host, SOCKET), Some(Level::Fail));
    assert_eq!(level(&host, &format!("{SOCKET}{TCP}")), Some(Level::Warn));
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

#[test]
fn backends_that_turn_nobody_away_only_warn() {
    let me = proto::Member { rejections: Some(proto::Rejections::default()), ..member("healthy") };
    assert_eq!(judge(&config(SOCKET), &me, &with_proxies_down(1, true)).level, Level::Warn);
}
