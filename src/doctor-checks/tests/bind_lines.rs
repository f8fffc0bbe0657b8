//! Tests common forms of HAProxy's `bind` lines, each with the sockets that HAProxy opens for it.

use super::host::{Host, check_bind, haproxy_host, vip};
use crate::finding::FindingLevel;
use crate::{haproxy, service_ports};

/// Returns a host that serves port 80 and has the additional configuration `more`.
fn web_host(more: &str, sockets: &[&str]) -> Host {
    haproxy_host(&format!("frontend web\n  bind *:80\n{more}\n"), &[&["0.0.0.0:80"], sockets].concat())
}

fn files_finding(host: &Host) -> Option<crate::finding::DoctorFinding> {
    haproxy::inspect(&host.root(), &super::settings::health(), None).loaded.finding()
}

#[test]
fn harmless_lines_are_ok() {
    let cases: &[(&str, &[&str])] = &[
        ("listen stats\n bind localhost:9000", &["127.0.0.1:9000"]),
        ("listen stats\n bind localhost:9000", &["[::1]:9000"]),
        ("listen stats\n bind ip6-localhost:9000", &["[::1]:9000"]),
        ("frontend old\n disabled\n bind 192.168.77.10:81", &[]),
        ("frontend old\n bind 192.168.77.10:81\n disabled # since May", &[]),
        ("defaults\n disabled\nfrontend old\n bind *:81", &[]),
        ("defaults off\n disabled\ndefaults on\nfrontend old from off\n bind *:81", &[]),
        ("defaults off\n disabled\ndefaults child from off\nfrontend old\n bind *:81", &[]),
        (".if defined(TLS)\n bind *:443\n.else\n bind *:81\n.endif", &["0.0.0.0:81"]),
        ("frontend old\n bind *:81\n.if !defined(OLD)\n disabled\n.endif", &[]),
        (" bind /run/a:1,unix@/run/b:2,abns@c:3,fd@4,quic4@:443,dgram+ipv4@:53", &[]),
        (" bind ipv4@:81,tcp4@*:82,stream+ipv4@0.0.0.0:83", &["0.0.0.0:81", "0.0.0.0:82", "0.0.0.0:83"]),
        (" bind :81-82", &["0.0.0.0:81", "0.0.0.0:82"]),
        (" bind [::]:81 v4v6", &["[::]:81"]),
        (" bind '*:81' name \"a # b\"#comment\n# bind *:82", &["0.0.0.0:81"]),
        (" bind 192.168.77.10:81 name \"#1\" transparent", &["192.168.77.10:81"]),
        (" bind vip.example.com:81 transparent", &["192.168.77.10:81"]),
        (" bind \"*:${PORT-81}\"", &["0.0.0.0:81"]),
        ("global\n setenv PORT 81\n presetenv PORT 82\nlisten l\n bind \"*:$PORT\"", &["0.0.0.0:81"]),
        (" bind *:81 interface ens5", &["0.0.0.0:81 ens5"]),
        (" bind *:81 namespace blue", &[]),
    ];
    for (more, sockets) in cases {
        let found = check_bind(&web_host(more, sockets));
        assert_eq!(found.level, FindingLevel::Ok, "{more}: {found:?}");
    }
}

#[test]
fn harmful_lines_are_named() {
    let the_vip = "which is the VIP, net.ipv4.ip_nonlocal_bind is 0";
    let cases: &[(&str, &[&str], FindingLevel, &str)] = &[
        (" bind \"${UNKNOWN}:81\"", &["192.168.77.10:81"], FindingLevel::Fail, the_vip),
        (" bind vip.example.com:81", &["192.168.77.10:81"], FindingLevel::Fail, the_vip),
        (
            ".if 1\n bind 192.168.77.10:81\n.endif",
            &["192.168.77.10:81"],
            FindingLevel::Fail,
            "has no transparent",
        ),
        (" bind 192.168.77.10:81 # transparent", &[], FindingLevel::Fail, "has no transparent"),
        (" bind *:81 interface lo", &["0.0.0.0:81 lo"], FindingLevel::Warn, "on interface lo"),
        (" bind :::81", &["[::]:81 v6only"], FindingLevel::Warn, ":::81 v6only"),
        (" bind \"$LISTEN\"", &[], FindingLevel::Warn, "not checked"),
        (" bind *:81\nbackend b\n disabled", &[], FindingLevel::Warn, "nobody listens there"),
        (
            "defaults\n disabled\nlisten l\n enabled\n bind *:81",
            &[],
            FindingLevel::Warn,
            "nobody listens there",
        ),
        (
            "defaults\n disabled\ndefaults\nlisten l\n bind *:81",
            &[],
            FindingLevel::Warn,
            "nobody listens there",
        ),
    ];
    for (more, sockets, level, words) in cases {
        let found = check_bind(&web_host(more, sockets));
        assert!(found.level == *level && found.finding.contains(words), "{more}: {found:?}");
    }
    for (cfg, sockets) in
        [("bind *:80 interface lo", &["0.0.0.0:80 lo"][..]), ("listen l\n disabled\n bind *:80", &[])]
    {
        assert_eq!(check_bind(&haproxy_host(cfg, sockets)).level, FindingLevel::Fail, "{cfg}");
    }
}

#[test]
fn binding_one_of_two_interfaces_warns() {
    let mut host = haproxy_host("bind *:80 interface ens5\n", &["0.0.0.0:80 ens5"]);
    host.1.outside.push("ens6".to_owned());
    let found = check_bind(&host);
    assert!(found.level == FindingLevel::Warn && found.why.contains("ens6"), "{found:?}");
}

#[test]
fn variables_come_from_unit_or_newest_process() {
    let host =
        haproxy_host("bind \"${ADDRESS}:80\"\n", &[]).with("etc/default/haproxy", "ADDRESS=192.168.77.10\n");
    assert!(check_bind(&host).finding.contains("binds 192.168.77.10:80, net.ipv4.ip_nonlocal_bind is 0"));
    let process = |host: Host, pid: u32, start: u32| {
        host.with(&format!("proc/{pid}/cmdline"), "haproxy\0-f\0/etc/haproxy/haproxy.cfg\0")
            .with(&format!("proc/{pid}/environ"), &format!("ADDRESS=10.0.0.{pid}\0"))
            .with(&format!("proc/{pid}/stat"), &format!("{pid} (haproxy) S {}{start} 0", "0 ".repeat(18)))
    };
    let found = check_bind(&process(process(process(host, 1, 50), 2, 70), 3, 60));
    assert!(found.finding.contains("binds 10.0.0.2:80"), "{found:?}");
}

#[test]
fn only_ports_serving_the_vip_are_listed() {
    let more = " bind 192.168.77.10:81-82 transparent\n bind 10.0.1.10:83\n bind localhost:84";
    let mut host = web_host(
        more,
        &["192.168.77.10:81", "192.168.77.10:82", "10.0.1.10:83", "127.0.0.1:84", "0.0.0.0:9100"],
    );
    host.1.addresses = vec![vip().ip(), "10.0.1.10".parse().unwrap()];
    let listed = service_ports::list(&host.root(), &host.1, &[vip()]);
    let ports: Vec<_> = listed.ports.iter().map(|port| (port.first, port.last, port.vip_only)).collect();
    assert_eq!(ports, [(80, 80, false), (81, 82, true)]);
    assert_eq!(listed.addresses, ["10.0.1.10"]);
}

#[test]
fn only_a_vip_without_any_declared_port_is_blocked() {
    let judge = |host: &Host, ports: &[u16]| {
        let found =
            haproxy::bind_for_ports(&host.root(), &host.1, &[vip()], &ports.iter().copied().collect())
                .remove(0);
        (found.level, found.blocks.is_some())
    };
    let host = web_host(" bind 10.0.1.10:81", &["10.0.1.10:81"]);
    assert_eq!(judge(&host, &[80]), (FindingLevel::Ok, false));
    assert_eq!(judge(&host, &[80, 81]), (FindingLevel::Warn, false));
    assert_eq!(judge(&host, &[81]), (FindingLevel::Fail, true));
    let with_own_port = web_host(" bind 10.0.1.10:81", &["10.0.1.10:81", "192.168.77.10:82"]);
    assert_eq!(judge(&with_own_port, &[81]), (FindingLevel::Warn, false));
}

#[test]
fn an_unread_file_proves_no_outage() {
    let host = haproxy_host("bind 10.0.1.10:81", &["10.0.1.10:81", "0.0.0.0:80"])
        .with("proc/7/cmdline", "haproxy\0-f\0/etc/haproxy/haproxy.cfg\0-f\0/srv/more\0");
    let found = check_bind(&host);
    assert!(found.level == FindingLevel::Ok && found.blocks.is_none(), "{found:?}");
    assert!(files_finding(&host).unwrap().finding.contains("has not read /srv/more"));
    let host = host.with("srv/more/README", "");
    assert!(check_bind(&host).blocks.is_some(), "the directory has no file for HAProxy");
}

#[test]
fn a_large_file_is_read_whole_or_not_at_all() {
    let check = |mebibytes: usize| {
        let comments = format!("#{}\n", " ".repeat(1022)).repeat(mebibytes << 10);
        let text = format!("listen stats\n bind 10.0.1.10:81\n{comments}frontend web\n bind *:80\n");
        let host = haproxy_host(&text, &["10.0.1.10:81", "0.0.0.0:80"])
            .with("proc/7/cmdline", "haproxy\0-f\0/etc/haproxy/haproxy.cfg\0");
        (check_bind(&host), files_finding(&host))
    };
    let (whole, of_files) = check(3);
    assert!(whole.blocks.is_none() && whole.finding.contains("binds 10.0.1.10:81"), "{whole:?}");
    assert_eq!(of_files, None);
    let (unread, of_files) = check(64);
    assert!(unread.level == FindingLevel::Ok && unread.blocks.is_none(), "{unread:?}");
    assert!(of_files.unwrap().finding.contains("its limit is 64 MiB"));
}

#[test]
fn a_declared_port_of_another_process_needs_a_check() {
    let second_haproxy = web_host("global\n stats socket /run/web.sock", &["0.0.0.0:1443", "0.0.0.0:22"])
        .with("proc/7/cmdline", "haproxy\0-f\0/etc/haproxy/haproxy.cfg\0")
        .with("proc/8/cmdline", "haproxy\0-f\0/srv/second.cfg\0")
        .with("srv/second.cfg", "bind *:1443");
    let find = |host: &Host, more: &str| {
        let health = format!("haproxy_socket = \"/run/web.sock\"\nservice_ports = [80, 81, 1443]\n{more}");
        let config = super::config(&format!("route_tables = [\"rtb-0a\"]\n[health]\n{health}"));
        haproxy::foreign_ports(&host.root(), &host.1, &config.health)
    };
    let found = find(&second_haproxy, "").unwrap();
    assert!(
        found.finding.contains("declared port 1443:") && found.mend.contains("127.0.0.1:1443"),
        "{found:?}"
    );
    assert!(find(&second_haproxy, "tcp = [\"127.0.0.1:1443\"]").is_none());
    assert!(
        find(&web_host(" bind \"$LISTEN\"", &["0.0.0.0:1443"]), "").is_none(),
        "a bind line may have the port"
    );
    assert!(find(&web_host("log-forward lines\n bind :1443", &["0.0.0.0:1443"]), "").is_none());
    let with_master_socket = |address: &str| {
        let command = format!("haproxy\0-S\0{address},level,user\0-f\0/etc/haproxy/haproxy.cfg\0");
        find(&web_host("", &["0.0.0.0:1443"]).with("proc/7/cmdline", &command), "")
    };
    assert!(with_master_socket("*:1443").is_none() && with_master_socket("/run/master.sock").is_some());
}

#[test]
fn a_syslog_port_is_haproxys_but_is_not_probed() {
    let host = haproxy_host("log-forward lines\n bind :514", &["0.0.0.0:514"]);
    assert_eq!(haproxy::ports(&host.root()).unwrap().pop(), Some(514..=514));
    assert_eq!(haproxy::service_file(&host.root()).binds, []);
}

#[test]
fn a_syslog_port_has_to_serve_the_vip_only_if_it_is_declared() {
    let host =
        haproxy_host("bind :80\nlog-forward lines\n bind 10.0.1.10:514", &["0.0.0.0:80", "10.0.1.10:514"]);
    let level = |ports: &[u16]| {
        haproxy::bind_for_ports(&host.root(), &host.1, &[vip()], &ports.iter().copied().collect())[0].level
    };
    assert_eq!([level(&[]), level(&[80])], [FindingLevel::Ok; 2]);
    assert_ne!(level(&[80, 514]), FindingLevel::Ok);
}

#[test]
fn an_inherited_socket_may_have_any_port() {
    let host = haproxy_host("bind fd@3\nlisten stats\n bind 10.0.1.10:81", &["0.0.0.0:80", "10.0.1.10:81"]);
    let found = check_bind(&host);
    assert!(found.level == FindingLevel::Ok && found.blocks.is_none(), "{found:?}");
    assert_eq!(
        haproxy::ports(&host.root()).unwrap().pop(),
        Some(81..=81),
        "no other program's connection is reset"
    );
}
