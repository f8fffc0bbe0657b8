//! Tests the check of HAProxy's TCP keepalives.

use super::host::haproxy_host;
use crate::finding::{Finding, Level};

/// A semicolon in `cfg` ends a line.
fn check(cfg: &str) -> Option<Finding> {
    let host = haproxy_host(&cfg.replace(';', "\n"), &[]);
    let all = crate::host_prerequisites(
        &host.root(),
        &Ok(host.1.clone()),
        &super::config("route_tables = [\"rtb-0a\"]"),
        &[],
    );
    all.into_iter().find(|finding| finding.check == "keepalives")
}

#[test]
fn a_frontend_without_keepalives_is_named() {
    for cfg in [
        "frontend web; bind :80,:81",
        "frontend web; bind :80; option clitcpka",
        "frontend web; bind :80; clitcpka-idle 2s",
        "frontend web; bind :80; backend app; option tcpka; clitcpka-idle 2s",
        "frontend web; bind :80; frontend other; bind :81; option clitcpka; clitcpka-idle 2s",
    ] {
        let found = check(cfg).unwrap();
        assert!(
            found.level == Level::Warn && found.finding.ends_with("of /etc/haproxy/haproxy.cfg:2"),
            "{cfg}: {found:?}"
        );
    }
}

#[test]
fn keepalives_may_be_set_inherited_or_declined() {
    for cfg in [
        include_str!("../../../cluster/deploy/haproxy/haproxy.cfg"),
        "defaults; option tcpka; clitcpka-idle 30s; listen db; bind :5432",
        "defaults web; option clitcpka; defaults; frontend web from web; bind :80; clitcpka-idle 2s",
        "defaults; no option clitcpka; frontend web; bind :80",
    ] {
        assert_eq!(check(cfg).map(|found| found.level), Some(Level::Ok), "{cfg}");
    }
}

#[test]
fn status_pages_need_no_keepalives() {
    assert_eq!(check("listen stats; bind :9000; stats enable; frontend local; bind 127.0.0.1:81"), None);
}
