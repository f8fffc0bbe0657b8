//! The findings of `doctor` about the service ports and vipd's own ports.

use std::net::{SocketAddr, TcpListener, TcpStream};

use rustix::net::{AddressFamily, SocketFlags, SocketType};
use serde_json::Value;

use crate::harness::lab::{BOUND, Lab, MEMBERS, VIP, holds, until};
use crate::harness::status::others;

/// Waits until the doctor has exactly one finding for this member and check, with this level and these words. The
/// doctor must exit with 1 only if the level is `fail`.
fn wait_for_finding(lab: &Lab, member: &str, check: &str, level: &str, words: &[&str]) {
    until(&format!("{level} {member} {check}: {words:?}"), BOUND * 3, || {
        let (code, page) = lab.vipctl_json("az-a", &["doctor"]);
        let all = page["findings"].as_array().into_iter().flatten();
        let found: Vec<&Value> = all.filter(|f| f["member"] == member && f["check"] == check).collect();
        let fits = |f: &Value| f["level"] == level && words.iter().all(|word| f.to_string().contains(word));
        let is_it = matches!(found[..], [one] if fits(one)) && code == i32::from(level == "fail");
        holds(is_it, || page.to_string())
    });
}

/// Replaces the member's firewall with one rule.
fn set_firewall(lab: &Lab, member: &str, rule: &str) {
    let chain = format!("chain input {{ type filter hook input priority filter; {rule}; }}");
    lab.exec_in(
        member,
        &["nft", &format!("table inet host; delete table inet host; table inet host {{ {chain}; }}")],
    );
}

fn own_address(member: &str, port: u16) -> String {
    let zone = MEMBERS.iter().position(|name| *name == member).unwrap() + 1;
    format!("10.0.{zone}.10:{port}")
}

#[test]
#[ignore = "release: no other test in the lab has this case"]
fn doctor_reports_a_host_firewall() {
    let lab = Lab::up_with("firewall", &["--vip", "192.168.77.10/32", "--vip", "fd00:77::10/128"]);
    let steady_owner =
        || lab.wait_for_status("az-a", "steady", |status| status.state == "steady").owner.unwrap();
    let standby = others(&steady_owner())[0];
    let own = own_address(standby, 8080);
    let ports = |member, level, words: &[&str]| wait_for_finding(&lab, member, "service-ports", level, words);
    ports(standby, "ok", &[&own, "[2001:db8:"]);

    set_firewall(&lab, standby, "tcp dport 8080 drop");
    ports(standby, "warn", &[&own, "another member accepts", "firewall"]);
    set_firewall(&lab, standby, "meta nfproto ipv6 tcp dport 8080 reject");
    ports(standby, "warn", &["no other member can connect", "[2001:db8:"]);
    assert!(lab.get("client", &own, "/").is_ok(), "IPv4 is open");

    // This firewall admits all clients of the VIP, so the doctor only warns.
    for member in MEMBERS {
        set_firewall(&lab, member, &format!("ip daddr != {VIP} tcp dport 8080 reject with tcp reset"));
    }
    let owner = steady_owner();
    lab.client_reaches(&owner);
    wait_for_finding(&lab, others(&owner)[0], "service-ports", "warn", &["no member accepts"]);
}

#[test]
#[ignore = "variant: it checks one more finding of the doctor"]
fn doctor_reports_a_bind_to_loopback() {
    let lab = Lab::up("tied");
    let standby = others(&lab.steady())[0];
    let cfg = lab.dir.join(standby).join("haproxy.cfg");
    let usual = std::fs::read_to_string(&cfg).unwrap();
    let restart_with = |text: String| {
        std::fs::write(&cfg, text).unwrap();
        lab.ok(&["kill", standby, "--only", "haproxy"]);
        lab.ok(&["start", standby, "--only", "haproxy"]);
    };
    restart_with(format!(
        "{usual}listen stats\n bind localhost:9000\nfrontend old\n disabled\n bind {VIP}:81\n"
    ));
    until("HAProxy answers", BOUND, || lab.get("client", &own_address(standby, 8080), "/"));
    wait_for_finding(&lab, standby, "haproxy-bind", "ok", &["port 8080"]);

    restart_with(usual.replace("bind *:8080", "bind *:8080 interface lo"));
    wait_for_finding(&lab, standby, "haproxy-bind", "fail", &["on interface lo"]);
    assert!(lab.get("client", &own_address(standby, 8080), "/").is_err());
}

/// Opens a connection whose local address is `source`, and returns both of its ends.
fn connection_from(source: SocketAddr) -> (TcpStream, TcpStream) {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let socket =
        rustix::net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)
            .unwrap();
    rustix::net::bind(&socket, &source).unwrap();
    rustix::net::connect(&socket, &server.local_addr().unwrap()).unwrap();
    // The connection ends with a reset, so that no TIME_WAIT keeps the port.
    rustix::net::sockopt::set_socket_linger(&socket, Some(std::time::Duration::ZERO)).unwrap();
    (socket.into(), server.accept().unwrap().0)
}

#[test]
#[ignore = "variant: it checks one more finding of the doctor"]
fn vipd_starts_although_its_ports_are_busy() {
    let lab = Lab::up_with("busyports", &["--no-vipd"]);
    let metrics = "127.0.0.1:9407";
    let squatter = lab.in_namespace("az-a", || TcpListener::bind(metrics).unwrap());
    let connection = lab.in_namespace("az-b", || connection_from(own_address("az-b", 7400).parse().unwrap()));
    lab.ok(&["start", "all", "--only", "vipd"]);
    lab.wait_for_log("az-b", "an outgoing connection has 7400 as its source port");
    drop(connection);
    lab.client_reaches(&lab.steady());
    assert_eq!(lab.vipd_log("az-b").matches("ip_local_reserved_ports").count(), 1);

    let busy = "another process listens on port 9407";
    lab.wait_for_log("az-a", busy);
    wait_for_finding(&lab, "az-a", "metrics", "warn", &[busy]);
    lab.wait_for_status("az-a", busy, |status| status.warnings.iter().any(|warning| warning.contains(busy)));
    drop(squatter);
    until("the metrics port answers", BOUND, || lab.get("az-a", metrics, "/livez"));
    lab.wait_for_status("az-a", "no warning", |status| {
        !status.warnings.iter().any(|warning| warning.contains(busy))
    });

    lab.exec_in("az-c", &["sysctl", "-qw", "net.ipv4.ip_local_port_range=1024 65535"]);
    wait_for_finding(&lab, "az-c", "ephemeral-ports", "warn", &["ip_local_reserved_ports=7400,"]);
}

#[test]
#[ignore = "release: no other test in the lab has this case"]
fn vipd_waits_for_a_late_address() {
    let lab = Lab::up_with("notlocal", &["--no-vipd", "--set", "metrics.listen=192.0.2.1:9407"]);
    let (own, addresses) = ("10.0.3.10/24", |member, change, address| {
        lab.exec_in(member, &["ip", "address", change, address, "dev", "eth0"]);
    });
    addresses("az-c", "delete", own);
    std::thread::scope(|scope| {
        scope.spawn(|| lab.run(&["start", "all", "--only", "vipd"]));
        lab.wait_for_log("az-c", "this host does not have the address 10.0.3.10; correct admin.listen");
        let said = lab.vipctl_json("az-c", &["status"]).1.to_string();
        assert!(said.contains("vipd is starting, and waits for the address"), "{said}");
        addresses("az-c", "add", own);
        lab.exec_in("az-c", &["ip", "route", "add", "default", "via", "10.0.3.1"]);
    });
    lab.ok(&["vipctl", "az-a", "--", "in-service", "--all", "--wait", "40s"]);

    lab.wait_for_log("az-a", "this host does not have the address 192.0.2.1; correct metrics.listen");
    wait_for_finding(&lab, "az-a", "metrics", "warn", &["192.0.2.1", "once the address exists"]);
    addresses("az-a", "add", "192.0.2.1/32");
    until("the metrics port answers", BOUND, || lab.get("az-a", "192.0.2.1:9407", "/livez"));
}
