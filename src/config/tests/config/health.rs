//! `health.tcp`, `health.service_ports`, `health.haproxy_serving` and `[health.checks.NAME]`.

use std::time::Duration;

use vipd_config::{ExternalCheckConfig, HealthConfig, MAX_CHECKS};

use super::*;

fn health(table: &str) -> HealthConfig {
    parse(least_and(table)).unwrap_or_else(|e| panic!("{}", shown(&e))).health
}

#[test]
fn tcp_takes_one_address_or_several() {
    assert_eq!(health("[health]\ntcp = \"127.0.0.1:443\"").tcp, ["127.0.0.1:443"]);
    assert_eq!(health("[health]\ntcp = [\"[::1]:80\", \"localhost:25\"]").tcp, ["[::1]:80", "localhost:25"]);
}

#[test]
fn service_ports_are_not_a_health_check() {
    let named = health("[health]\nservice_ports = [443, 80, 443]");
    assert!(named.service_ports == [80, 443].into() && !named.has_check(), "{named:?}");
    assert!(health("").service_ports.is_empty());
}

#[test]
fn required_backends_are_a_set_of_names() {
    let named = health("[health]\nrequired_backends = [\"web\", \"db.eu:1\", \"web\"]");
    assert_eq!(Vec::from_iter(&named.required_backends), ["db.eu:1", "web"]);
    assert!(health("").required_backends.is_empty());
    assert!(!health("[health]").are_backends_given);
    assert!(health("[health]\nrequired_backends = []").are_backends_given);
}

#[test]
fn haproxy_serving_is_on_by_default() {
    assert!(health("").haproxy_serving);
    assert!(!health("[health]\nhaproxy_serving = false").haproxy_serving);
}

#[test]
fn an_external_check_has_its_own_timings() {
    let slow = "interval_ms = 60000\ntimeout_ms = 120000\nfall = 3\nrise = 1\nuser = \"nagios\"";
    let checks = health(&format!("[health.checks.chk_Disk-1]\n{slow}\n[health.checks.plain]")).checks;
    let check = |name: &str, user: &str, interval, timeout, fall, rise| ExternalCheckConfig {
        name: name.to_owned(),
        user: user.to_owned(),
        interval: Duration::from_secs(interval),
        timeout: Duration::from_secs(timeout),
        fall,
        rise,
    };
    assert_eq!(
        checks,
        [check("chk_Disk-1", "nagios", 60, 120, 3, 1), check("plain", "vipd-check", 1, 2, 2, 2)]
    );
}

#[test]
fn tcp_and_external_checks_count_as_checks() {
    for (table, line) in [
        ("[health]\ntcp = \"127.0.0.1:443\"", "TCP check failing"),
        ("[health.checks.nginx]", "5000 ms   nginx"),
    ] {
        let config = parse(least_and(table)).unwrap();
        assert!(!config.warnings().concat().contains("no health check"), "{table}");
        let timeline = config.timeline();
        assert!(timeline.contains(line) && !timeline.contains("no check"), "{timeline}");
    }
}

#[test]
fn an_invalid_check_is_refused() {
    for (table, marked, words) in [
        ("[health]\ntcp = \"443\"", "\"443", "127.0.0.1:443"),
        ("[health]\ntcp = 443", "443", "HOST:PORT"),
        ("[health]\nrequired_backends = [\"web, db\"]", "\"web, db", "not the name of a backend"),
        ("[health]\nservice_ports = []", "[]", "health.service_ports is empty"),
        ("[health]\nservice_ports = [80, 65536]", "65536", "outside 1 to 65535"),
        ("[health]\nservice_ports = [\"http\"]", "\"http", "number"),
        ("[health]\ntcp = []", "[]", "health.tcp is empty"),
        ("[health]\ntcp = [\"127.0.0.1:80\", \"0.0.0.0:81\"]", "\"0.0.0.0", "use 127.0.0.1"),
        ("[health]\ntcp = [\"localhost:80\", \"LOCALHOST:80\"]", "\"LOCAL", "twice"),
        ("[health]\ntcp = [\"192.168.77.10:443\"]", "\"192.168.77.10:", "is the VIP"),
        ("[health.checks.\"a/b\"]", "\"a/b", "not a name for a check"),
        ("[health.checks]\nfall = 333", "333", "[health.checks.NAME]"),
        ("[health.checks.a]\ncommand = \"true\"", "command", "unknown key command"),
        ("[health.checks.a]\ninterval_ms = 2", "2\n", "outside 10 to 86400000"),
        ("[health.checks.a]\nuser = \"a b\"", "\"a b", "not the name of a user"),
        ("[admin]\nsocket = \"\"\n[health.checks.nginx]", "nginx", "needs admin.socket"),
    ] {
        refused_at(&least_and(table), marked, &[words]);
    }
    let long = format!("[admin]\nsocket = \"/{}\"\n", "s".repeat(101));
    assert_eq!(parse(least_and(&long)).unwrap().check_socket(), None);
    refused_at(&least_and(&format!("{long}[health.checks.nginx]")), "nginx", &["at most 101 bytes"]);
    let many: String = (0..=MAX_CHECKS).map(|n| format!("[health.checks.c{n:02}]\n")).collect();
    refused_at(&least_and(&many), "c16", &["more than 16"]);
}

#[test]
fn elastic_ips_lengthen_the_default_timeout() {
    let with = |elastic_ips: &str, timeout: &str| {
        let text = least_with("[vip]", &format!("[vip]\nelastic_ips = [{elastic_ips}]"));
        parse(format!("{text}[health]\nhaproxy_socket = \"/run/haproxy/admin.sock\"\n{timeout}")).unwrap()
    };
    let address = "\"eipalloc-0a\"";
    let configs = [with("", ""), with(address, ""), with(address, "timeout_ms = 175")];
    assert_eq!(configs.each_ref().map(|config| config.health.timeout.as_millis()), [175, 750, 175]);
    assert!(configs[1].timeline().contains("1600 ms   health.interval_ms"), "{}", configs[1].timeline());
    assert_eq!(configs[1].warnings(), configs[2].warnings());
}
