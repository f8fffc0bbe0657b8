//! Tests the ways in which HAProxy's configuration sets the interval of a backend's checks.

use super::host::haproxy_host;
use crate::haproxy;

#[test]
fn the_longest_interval_of_a_backend_counts() {
    for (cfg, millis) in [
        ("backend app\n server a a:80 check", Some(2_000)),
        ("backend app\n server a a:80 inter 9s", Some(0)),
        ("listen app\n server a a:80 check inter 500\n server b b:80 inter 1m check", Some(60_000)),
        ("backend app\n server a a:80 check inter 1s fastinter 200ms downinter 7s", Some(7_000)),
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
        let intervals = haproxy::service_file(&haproxy_host(cfg, &[]).root()).check_intervals;
        assert_eq!(intervals.get("app").map(std::time::Duration::as_millis), millis, "{cfg}");
    }
}
