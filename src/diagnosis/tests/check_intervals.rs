//! Tests the ways in which HAProxy's configuration sets the interval of a backend's checks.

use std::time::Duration;

use super::host::haproxy_host;
use crate::haproxy;

/// Returns the two intervals of the backend `app` in milliseconds.
fn failure_and_longest(cfg: &str) -> [Option<u128>; 2] {
    let intervals = haproxy::service_file(&haproxy_host(cfg, &[]).root()).check_intervals;
    [intervals.failure, intervals.longest].map(|of| of.get("app").map(Duration::as_millis))
}

#[test]
fn only_the_check_that_shows_a_failure_counts_for_it() {
    for (servers, failure, longest) in [
        ("server a a:80 check inter 1s fastinter 3s downinter 7s", 1_000, Some(7_000)),
        ("server a a:80 check inter 1s downinter 30s observe layer4", 3_000, Some(90_000)),
        ("server a a:80 check downinter \"$EVERY\"", 2_000, None),
        ("server a a:80 check agent-check agent-inter 30s", 2_000, Some(30_000)),
        ("server a a:80 check\n server b b:80 agent-check agent-inter 8s", 8_000, Some(8_000)),
        ("server a a:80 check\n server b b:80 check inter 30s backup", 2_000, Some(30_000)),
        ("server b b:80 check inter 30s backup", 30_000, Some(30_000)),
        (
            "default-server check backup\n server a a:80 no-backup\n server b b:80 inter 9s",
            2_000,
            Some(9_000),
        ),
        (
            "server a a:80 check\n server b b:80 backup track x/b\nbackend x\n server b b:80 check inter 9s",
            2_000,
            Some(9_000),
        ),
        ("server a a:80 track x/a\nbackend x\n server a a:80 check downinter 9s", 2_000, Some(9_000)),
    ] {
        assert_eq!(
            failure_and_longest(&format!("backend app\n {servers}")),
            [Some(failure), longest],
            "{servers}"
        );
    }
}

#[test]
fn backups_have_an_interval_of_their_own() {
    let cfg = "backend x\n server a a:80 check\n server b b:80 check inter 9s backup\nbackend app\n server b b:80 track x/b";
    let intervals = haproxy::service_file(&haproxy_host(cfg, &[]).root()).check_intervals;
    let seconds = |backend: &str| {
        [&intervals.failure, &intervals.failure_of_backups].map(|of| of.get(backend).map(Duration::as_secs))
    };
    assert_eq!(["x", "app"].map(seconds), [[Some(2), Some(9)], [Some(9), None]]);
}

#[test]
fn the_slowest_server_of_a_backend_counts() {
    for (cfg, millis) in [
        ("backend app\n server a a:80 check", Some(2_000)),
        ("backend app\n server a a:80 inter 9s", Some(0)),
        ("listen app\n server a a:80 check inter 500\n server b b:80 inter 1m check", Some(60_000)),
        ("backend app\n server a a:80 check inter 4s observe layer4", Some(12_000)),
        ("backend app\n default-server check observe layer7 fall 5\n server-template a 3 a:80", Some(10_000)),
        ("backend app\n server a a:80 agent-check agent-inter 8s", Some(8_000)),
        ("backend app\n server a a:80 check\n default-server inter 9s", Some(2_000)),
        ("defaults\n default-server inter 9s check\nbackend app\n server a a:80", Some(9_000)),
        ("defaults\n default-server inter 9s check\nbackend app\n server a a:80 no-check", Some(0)),
        ("defaults\n default-server inter 9s\ndefaults\nbackend app\n server a a:80 check", Some(2_000)),
        (
            "defaults x\n default-server inter 9s\ndefaults\nbackend app from x\n server a a:80 check",
            Some(9_000),
        ),
        ("backend x\n default-server inter 9s\nbackend app\n server a a:80 check", Some(2_000)),
        ("backend app\n server a a:80 check\nring log\n server b b:514 check inter 9s", Some(2_000)),
        ("backend app\n server a a:80 track x/a\nbackend x\n server a a:80 check inter 9s", Some(9_000)),
        ("global\n setenv EVERY 9s\nbackend app\n server a a:80 check inter \"$EVERY\"", Some(9_000)),
        ("backend app\n server a a:80 check inter \"$EVERY\"", None),
        ("backend app\n server a a:80 track x/a", None),
        ("backend app\n default-server check", None),
    ] {
        assert_eq!(failure_and_longest(cfg), [millis; 2], "{cfg}");
    }
}
