//! Tests the parser. `tests/e2e/haproxy_cfg.rs` compares it with a running HAProxy.

mod intervals;
mod random;

use crate::ParsedHaproxyCfg;

/// A semicolon in `text` ends a line.
fn parse(text: &str) -> ParsedHaproxyCfg {
    ParsedHaproxyCfg::parse("haproxy.cfg", &text.replace(';', "\n"))
}

#[test]
fn only_a_status_page_is_no_service() {
    for (text, is_service) in [
        ("listen stats; bind :1; stats enable; listen web; server one a:1", false),
        ("frontend health; monitor-uri /up; bind :1", false),
        (
            "frontend metrics; bind :1; http-request use-service prometheus-exporter if { path /metrics }",
            false,
        ),
        ("frontend stats; bind :1; default_backend page; backend page; stats uri /", false),
        ("defaults a; default_backend app; defaults b; frontend stats from b; bind :1; stats enable", false),
        ("listen web; bind :1; stats enable; server one a:1", true),
        ("frontend web; bind :1; monitor-uri /up; use_backend %[req.hdr(host)]", true),
        ("frontend web; bind :1; monitor-uri /up; http-request redirect scheme https", true),
        (
            "defaults a; default_backend a; defaults; frontend f from a; bind :1; stats enable; backend a; server a a:1",
            true,
        ),
        ("defaults; stats enable; frontend web; bind :1", true),
    ] {
        assert_eq!(parse(text).services().count(), usize::from(is_service), "{text}");
    }
}

#[test]
fn a_port_is_haproxys_in_every_kind_of_line() {
    for (text, may_listen) in [
        ("log-forward lines; bind :81", true),
        ("log-forward lines; bind fd@3", true),
        ("peers others; bind :81", true),
        ("peers others; peer az-a 10.0.1.10:81", true),
        ("global; stats socket ipv4@:81 level user", true),
        ("global; stats socket fd@3", true),
        ("listen web; bind fd@3", true),
        ("listen web; bind ip@:81", true),
        ("listen web; bind \"$ADDRESS\"", true),
        ("listen web; bind fd@3; disabled", false),
        (
            "listen web; bind :80,/run/a:81,abnsz@b:81,uxst@c,quic4@:81,dgram+ip@:81,sockpair@3,rhttp@a/b",
            false,
        ),
        ("log-forward lines; dgram-bind :81; ring lines; server store a:81", false),
        ("peers others; bind :80; server az-b 10.0.2.10:81", false),
        ("global; stats socket \"${RUN}/admin.sock\"; stats socket :80", false),
    ] {
        assert_eq!(parse(text).may_listen_on(81), may_listen, "{text}");
    }
}

#[test]
fn an_unread_file_may_have_had_defaults() {
    let mut parser = crate::parser::HaproxyCfgParser::new([].into());
    parser.skip_file();
    for line in ["backend a", "server a a:1 check", "defaults", "backend b", "server b b:1 check"] {
        parser.line("second.cfg", 1, &crate::words::CfgLine::split(line));
    }
    assert_eq!(Vec::from_iter(parser.finish().check_intervals().failure.keys()), ["b"]);
}
