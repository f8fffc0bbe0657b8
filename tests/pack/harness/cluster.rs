//! Sets up, inspects and removes a cluster of booted hosts.

use std::net::TcpListener;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

use serde_json::Value;
use vipd_transport::tls::{describe, revoked};

use crate::harness::booted::Booted;
use crate::harness::operator::{Operator, documented_command, init_and_apply};
use crate::harness::package::package;
use crate::harness::tools::{BOUND, holds, text, until};
use crate::harness::traffic::{
    APPLICATION, StopOnDrop, run_application, run_client, wait_for_response, wait_for_responses,
};
use crate::harness::vpc::Vpc;

/// Makes vipd call the lab's EC2.
const LAB_EC2: (&str, &str) = (
    "/etc/systemd/system/vipd.service.d/lab.conf",
    "[Service]\nEnvironment=AWS_ENDPOINT_URL_EC2=http://10.0.0.2:5000\n",
);

/// Longer timeouts, because four booted hosts share this machine's processors.
pub const RELAXED_TIMEOUTS: &str =
    "[raft]\nheartbeat_ms = 100\nelection_ms = [600, 1200]\n[health]\ntimeout_ms = 5000\n";

pub fn with_package(host: Booted) -> Booted {
    host.put("/root/vipd.deb", &std::fs::read(package()).unwrap());
    host.ok(&["dpkg", "--install", "/root/vipd.deb"]);
    host.put(LAB_EC2.0, LAB_EC2.1.as_bytes());
    host
}

/// Starts HAProxy with the package's example configuration, pointed at the application.
pub fn install_haproxy(host: &Booted) {
    let script = format!(
        "sed -e 's|10.0.[123].20:8080|{APPLICATION}|' -e 's|maxconn 20000|maxconn 200|' \
         /usr/share/doc/vipd/examples/haproxy.cfg >/etc/haproxy/haproxy.cfg"
    );
    host.ok(&["sh", "-ec", &script]);
    host.ok(&["systemctl", "enable", "--now", "haproxy.service"]);
}

pub fn boot(vpc: &Vpc, zone: &str) -> Booted {
    let host = with_package(vpc.host(zone));
    install_haproxy(&host);
    host
}

/// Waits until the cluster is steady and has exactly these members.
pub fn wait_until_steady(host: &Booted, members: &[&str]) {
    until("the cluster is steady", BOUND * 3, || {
        let output = host.run(&["vipctl", "-o", "json", "status"]);
        let status: Value = serde_json::from_slice(&output.stdout).map_err(|_| text(&output.stderr))?;
        let mut names: Vec<_> =
            status["members"].as_array().into_iter().flatten().filter_map(|m| m["name"].as_str()).collect();
        names.sort_unstable();
        holds(status["state"] == "steady" && names == members, || status.to_string())
    });
}

pub fn certificate(host: &Booted) -> String {
    host.ok(&["cat", "/etc/vipd/member.pem"])
}

pub fn revokes(list: &str, certificate: &str) -> bool {
    let serial = &describe(certificate.as_bytes()).unwrap()[0].serial_bytes;
    revoked(list.as_bytes()).unwrap().iter().any(|one| one.serial == *serial)
}

pub fn remove_cluster(vpc: &Vpc, operator: &Operator<'_>, hosts: &[Booted]) {
    // A killed vipd leaves the most behind.
    hosts[1].ok(&["sh", "-c", "systemctl kill --signal KILL vipd; systemctl stop vipd"]);
    for host in hosts {
        host.ok(&["dpkg", "--purge", "vipd"]);
        let kernel = host.ok(&["sh", "-ec", "ip address; ip rule; ip -6 rule; nft list ruleset"]);
        assert!(!kernel.contains("192.168.77.") && !kernel.contains("vipd"), "{kernel}");
    }
    operator.ok(&format!("echo yes | {}", documented_command("docs/RARE-TASKS.md", "sh edge/aws-undo.sh")));
    let routes = vpc.json(&["routes"]);
    assert!(routes.as_array().unwrap().iter().all(|route| !route["target"].is_string()), "{routes}");
}

/// Sets up az-a, az-b and `third`, and asserts that no request fails during `tasks`. az-a is the owner. `tasks` also gets
/// a spare host in zone d.
pub fn under_load(name: &str, third: &str, tasks: impl FnOnce(&Operator<'_>, &[Booted])) {
    under_load_after(name, third, |_, _| (), tasks);
}

/// Like [`under_load`], but calls `prepare` before the set-up.
pub fn under_load_after(
    name: &str,
    third: &str,
    prepare: impl FnOnce(&Operator<'_>, &[Booted]),
    tasks: impl FnOnce(&Operator<'_>, &[Booted]),
) {
    let vpc = Vpc::up_with(name, &["--zones", "4"]);
    let hosts = std::thread::scope(|scope| {
        let vpc = &vpc;
        ["az-a", "az-b", "az-c", "az-d"]
            .map(|zone| scope.spawn(move || boot(vpc, zone)))
            .map(|host| host.join().unwrap())
    });
    let operator = Operator::new(&vpc, &hosts);
    prepare(&operator, &hosts);
    let (over, seen) = (AtomicBool::new(false), Mutex::default());
    let listener = vpc.on_client(|| TcpListener::bind(APPLICATION).unwrap());
    listener.set_nonblocking(true).unwrap();
    std::thread::scope(|scope| {
        let _ends = StopOnDrop([&over, &over]);
        scope.spawn(|| run_application(&listener, &over));
        operator.ok(&format!(
            "mkdir answers; vipctl init 10.0.1.10 10.0.2.10 {third} --port 80 --route-table rtb-0a --operators 10.0.9.0/24"
        ));
        operator.ok(&format!("echo '{RELAXED_TIMEOUTS}' >>edge/group.toml"));
        init_and_apply(&operator, "");
        until("az-a leads", BOUND * 3, || {
            hosts[0].run(&["vipctl", "transfer-leader", "--to", "az-a"]);
            let said = hosts[0].show("vipd", "StatusText");
            holds(said == "owns the VIP", || said)
        });
        wait_for_response(&vpc, "client", "192.168.77.10");
        scope.spawn(|| vpc.on_client(|| run_client(&over, &seen)));
        wait_for_responses(&seen, "az-a");
        tasks(&operator, &hosts);
        let seen = seen.lock().unwrap().clone();
        let failed: Vec<_> = seen.iter().filter(|answer| answer.is_err()).collect();
        assert!(failed.is_empty(), "of {}: {failed:?}", seen.len());
    });
}

/// Stops everything that makes `host` a member, as if the instance were terminated.
pub fn terminate(host: &Booted) {
    host.ok(&["sh", "-c", "systemctl kill --signal KILL vipd; systemctl stop vipd haproxy"]);
}
