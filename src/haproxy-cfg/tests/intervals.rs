//! Tests the ways in which HAProxy's configuration sets the interval of a backend's checks.

use std::time::Duration;

use super::parse;
use vipd_model::TRACKING_DEPTH;

#[test]
fn the_slowest_check_that_shows_a_failure_counts() {
    for (lines, millis) in [
        ("server a a:80 inter 9s", Some(0)),
        ("server a a:80 check inter 500; server b b:80 inter 1m check", Some(60_000)),
        ("server a a:80 check inter 1s fastinter 3s downinter 7s", Some(1_000)),
        ("default-server check observe layer7 fall 5; server-template a 3 a:80", Some(10_000)),
        ("server a a:80 check downinter \"$EVERY\" weight \"$WEIGHT\"", Some(2_000)),
        ("server a a:80 check agent-check agent-inter 30s", Some(2_000)),
        ("server a a:80 check; server b b:80 agent-check agent-inter 8s", Some(8_000)),
        ("server b b:80 check inter 30s backup", Some(30_000)),
        ("default-server check backup; server a a:80 no-backup; server b b:80 inter 9s", Some(2_000)),
        (
            "server a a:80 check; default-server inter 9s; ring log; server b b:514 check inter 9s",
            Some(2_000),
        ),
        (
            "server a a:80 track x/a; backend x; server a a:1 track y/a; backend y; server a a:1 check inter 9s",
            Some(9_000),
        ),
        ("server a a:80 check; server b b:80 track a", Some(2_000)),
        ("server a a:80 check inter \"$EVERY\"", None),
        ("server a a:80 check \"${OPTIONS[*]}\"", None),
        ("server a a:80 track x/a", None),
        ("default-server check", None),
        ("default-server name slow inter 9s; server a a:80 check", Some(2_000)),
        ("default-server name slow inter 9s; server a a:80 from srv:slow check", None),
        ("default-server from be:other; server a a:80 check", None),
        ("server a a:80 check cookie from", Some(2_000)),
        ("server a a:80 check; .if a; listen stats; .endif; userlist admins; user ann", Some(2_000)),
        ("server a a:80 check; .if a; log-forward lines; .endif; maxconn 9", Some(2_000)),
        (".if a; default-server inter 9s; .endif; server a a:80 check", Some(9_000)),
        (".if a; default-server check; .endif; server a a:80", None),
        (".if a; server a a:80 check inter 9s; .else; server a a:80 check; .endif", Some(9_000)),
        ("server a a:80 check; .if a; backend other; .endif; server b b:80 check inter 9s", None),
    ] {
        let intervals = parse(&format!("backend app; {lines}")).check_intervals();
        assert_eq!(intervals.failure.get("app").map(Duration::as_millis), millis, "{lines}");
    }
}

#[test]
fn the_longest_chain_of_track_is_followed() {
    let chain: String =
        (0..TRACKING_DEPTH).map(|n| format!("backend b{n}; server a a:80 track b{}/a; ", n + 1)).collect();
    let text = format!("{chain}backend b{TRACKING_DEPTH}; server a a:80 check inter 9s");
    assert_eq!(parse(&text).check_intervals().failure.get("b0"), Some(&Duration::from_secs(9)));
}

#[test]
fn a_backend_inherits_from_its_defaults() {
    for (text, seconds) in [
        ("defaults; default-server inter 9s check; listen app; server a a:80", 9),
        ("defaults; default-server inter 9s check; backend app; server a a:80 no-check", 0),
        ("defaults; default-server inter 9s; defaults; backend app; server a a:80 check", 2),
        ("defaults x; default-server inter 9s; defaults; backend app from x; server a a:80 check", 9),
        ("backend x; default-server inter 9s; backend app; server a a:80 check", 2),
        ("global; setenv EVERY 9s; backend app; server a a:80 check inter \"$EVERY\"", 9),
    ] {
        assert_eq!(parse(text).check_intervals().failure.get("app").unwrap().as_secs(), seconds, "{text}");
    }
}

#[test]
fn backups_have_an_interval_of_their_own() {
    let text = "backend x; server a a:80 check; server b b:80 check inter 9s backup; backend app; server b b:80 track x/b";
    let intervals = parse(text).check_intervals();
    let seconds = |backend: &str| {
        [&intervals.failure, &intervals.failure_of_backups].map(|of| of.get(backend).map(Duration::as_secs))
    };
    assert_eq!(["x", "app"].map(seconds), [[Some(2), Some(9)], [Some(9), None]]);
}

#[test]
fn a_slow_check_elsewhere_delays_a_fast_first_check() {
    let slow = "backend slow; server a a:80 check inter 10s";
    for (text, millis) in [
        ("check downinter 30s observe layer4; server b b:80 check inter 4s backup".to_owned(), 6_000),
        (format!("check inter 1s; {slow}"), 1_500),
        ("check inter 200".to_owned(), 300),
        (format!("check inter 200; {slow}"), 10_100),
        (format!("check inter 200; {slow}; global; max-spread-checks 1s"), 1_000),
    ] {
        let intervals = parse(&format!("backend app; server a a:80 {text}")).check_intervals();
        assert_eq!(intervals.first_check.get("app").unwrap().as_millis(), millis, "{text}");
    }
}
