//! Tests the advice on HAProxy's settings.

use super::host::haproxy_host;
use crate::haproxy;

pub(super) const EXAMPLE: &str = include_str!("../../../cluster/deploy/haproxy/haproxy.cfg");

pub(super) fn health() -> vipd_config::HealthConfig {
    let health = "haproxy_socket = \"/run/haproxy/admin.sock\"\nrequired_backends = [\"application\"]";
    super::config(&format!("route_tables = [\"rtb-0a\"]\n[health]\n{health}")).health
}

fn lacking(cfg: &str, kernel_idle: &str) -> String {
    let host = haproxy_host(cfg, &[]).with("proc/sys/net/ipv4/tcp_keepalive_time", kernel_idle);
    haproxy::lacking_settings(&host.root(), &health()).map_or_default(|found| found.finding)
}

/// Each case replaces one text of the example, in which a semicolon ends a line. An empty result means that nothing is lacking.
#[test]
fn only_a_lacking_setting_is_named() {
    let (frontend, check, page) =
        ("default_backend application", "option httpchk GET /healthz", "503 page of the rule");
    let sorry = |more: &str| {
        format!("{frontend};use_backend sorry if {{ nbsrv(application) eq 0 }};backend sorry;{more}")
    };
    let none_up =
        |rule: &str| format!("{frontend};acl none_up nbsrv(application) lt 1;http-request return {rule}");
    for (old, new, expected) in [
        ("bind *:80", "bind *:443 ssl", ""),
        ("clitcpka-idle 10s", "", "keepalives"),
        ("clitcpka-idle 10s", "clitcpka-idle 300", "keepalives"),
        ("clitcpka-cnt 4", "no option clitcpka", "keepalives"),
        ("option clitcpka", ".if defined(A);option clitcpka;.endif", ""),
        (" hdr Connection close", "", "a 503 page"),
        (" check", "", "health checks"),
        ("default-server on-marked-down shutdown-sessions", "", "on-marked-down"),
        (check, "", "httpchk"),
        (check, "default-server healthcheck web", ""),
        (check, "server a a:80 track checks/a;backend checks;server a a:80 check", "httpchk"),
        (check, "server a a:80 track c/a on-marked-down shutdown-sessions;backend c;option httpchk", ""),
        (frontend, &none_up("status 503 if none_up"), page),
        (frontend, &none_up("status 503 unless !none_up"), page),
        (frontend, &none_up("status 503 hdr connection close if none_up"), ""),
        (frontend, &none_up("status 200 if ! none_up"), ""),
        (frontend, &none_up("status 503 if { path /healthz } none_up"), ""),
        (frontend, &sorry("server page a:80"), page),
        (check, "option httpchk;errorloc 503 /sorry", "a 503 page"),
        (frontend, &sorry("server page a:80;http-response set-header Connection close"), ""),
        (frontend, &sorry("errorfile 503 /etc/sorry.http"), ""),
        (
            frontend,
            "use_backend application if { nbsrv(application) gt 0 };default_backend b;backend b;server b b:1",
            page,
        ),
    ] {
        let found = lacking(&EXAMPLE.replace(old, &new.replace(';', "\n")), "7200");
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{new}: {found}");
    }
    assert_eq!(lacking(&EXAMPLE.replace("clitcpka-idle 10s", ""), "30"), "", "the kernel's time is short");
    let without_reject = EXAMPLE.replace("http-request reject", "#");
    assert!(lacking(&without_reject.replace("*:80", "*:443 ssl"), "0").contains("HTTP/2"));
    assert_eq!(
        lacking(&format!("{without_reject}\nlisten db\n mode tcp\n bind :1 ssl\n option tcpka"), "0"),
        ""
    );
}

#[test]
fn each_tcp_server_needs_a_user_timeout() {
    for (lines, is_lacking) in [
        ("server a ipv4@a:1 tcp-ut 20s;server-template b 2 10.0.0.2:1 tcp-ut 5000 backup", false),
        ("server a ipv4@a:1", true),
        ("server a ipv4@a:1 tcp-ut 20s;server b 10.0.0.2:1 backup", true),
        ("default-server tcp-ut 20s;server a ipv4@a:1", true),
        ("server a ipv4@a:1 tcp-ut 0", true),
        ("server a db.example.com:1 tcp-ut 20s", true),
        ("server-template a 2 db-${ZONE}.example.com tcp-ut 20s", true),
        ("server a [fd00::1]:1 tcp-ut 20s;server b ipv6@b:1 tcp-ut 20s;server c ${DB}:1 tcp-ut 20s", false),
        ("server a ipv4@a:1 tcp-ut 1h", true),
        ("server a ipv4@a:1 tcp-ut \"$LIMIT\"", false),
        ("server a /run/pgbouncer.sock", false),
        ("mode http;server a ipv4@a:1", false),
        ("mode log;server a ipv4@a:1", false),
        ("server a ipv4@a:1 tcp-ut 20s;backend optional;server b 10.0.0.2:1", false),
    ] {
        let found = lacking(&format!("backend application;{lines}").replace(';', "\n"), "30");
        assert_eq!(found.contains("tcp-ut"), is_lacking, "{lines}: {found}");
    }
}
