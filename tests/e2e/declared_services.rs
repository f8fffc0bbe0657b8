//! Clients get the ports and backends that the operator has declared.

use std::time::Duration;

use serde_json::Value;

use crate::harness::haproxy::MasterWorker;
use crate::harness::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, until};
use crate::harness::machine::whole;
use crate::harness::status::others;

const SECOND_FRONTEND: &str = "frontend second\n bind *:8443\n http-request return status 200\n";

fn elements(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Names each process, because a lab with `--no-vipd` would not start vipd otherwise.
fn boot(lab: &Lab, member: &str) {
    for process in ["haproxy", "vipd"] {
        lab.ok(&["start", member, "--only", process]);
    }
}

fn reboot_without_second_port(lab: &Lab, member: &str) {
    lab.ok(&["kill", member]);
    let path = lab.dir.join(member).join("haproxy.cfg");
    std::fs::write(&path, std::fs::read_to_string(&path).unwrap().replace(SECOND_FRONTEND, "")).unwrap();
    boot(lab, member);
}

#[test]
fn a_lost_port_fails_in_service_and_clients_return() {
    let options = ["--no-vipd", "--set", "health.service_ports=[8080,8443]", "--set", "policy.min_hold_s=1"];
    let lab = Lab::up_with("lostport", &[&options[..], &LONG_CHECK_TIMEOUT[..]].concat());
    lab.start_with_frontends(SECOND_FRONTEND, |_| {});
    let owner = lab.steady();
    lab.ok(&["vipctl", &owner, "--", "in-service", "--all", "--wait", "20s"]);
    until("every member expects the second port", BOUND, || {
        let (_, status) = lab.vipctl_json(&owner, &["status"]);
        let parts = elements(&status["members"]).iter().flat_map(|m| elements(&m["declared"]["parts"]));
        let count = parts.filter(|part| part["name"] == "8443" && part["expected"] == true).count();
        holds(count == 3, || status.to_string())
    });

    // The operator ignores the first failure, so both standbys get the bad file.
    for standby in others(&owner) {
        reboot_without_second_port(&lab, standby);
        until("in-service names the port, and how to retire it", BOUND * 2, || {
            let (code, page) = lab.vipctl_json(&owner, &["in-service", "--all"]);
            let said = page.to_string();
            let is_named = said.contains(&format!("{standby}: it lacks port 8443"));
            holds(code == 4 && is_named && said.contains("health.service_ports"), || said)
        });
        lab.ok(&["vipctl", &owner, "--", "in-service", "--all", "--votes", "--wait", "20s"]);
    }
    let request = || lab.get("client", &format!("{VIP}:8443"), "/");
    until("the owner still serves the second port", BOUND, request);

    lab.ok(&["kill", &owner]);
    lab.wait_for_takeover_from(&owner);
    assert!(request().is_err(), "the failover has to cost the second port");
    boot(&lab, &owner);
    until("the clients have the second port again", BOUND * 3, request);
    lab.client_reaches(&owner);

    for standby in others(&owner) {
        let log = lab.vipd_log(standby);
        assert!(log.lines().any(|line| line.contains("port 8443") && line.contains("to=unbound")), "{log}");
    }
    let journals = others(&owner).into_iter().map(|standby| lab.vipd_log(standby)).collect::<String>();
    let reason = format!("lacks port 8443, which the clients had on {owner} passed_over=");
    assert!(
        journals.lines().any(|line| line.contains("handing over") && line.contains(&reason)),
        "{journals}"
    );
}

#[test]
#[ignore = "variant: a unit test proves that the report fits"]
fn clients_fail_over_with_every_port_declared() {
    whole("so many ports load the machine");
    // Each health check looks at every port, which takes an unoptimized vipd longer than the usual interval.
    let options = ["--no-vipd", "--set", "health.interval_ms=2000"];
    let lab = Lab::up_with("allports", &[&options[..], &LONG_CHECK_TIMEOUT[..]].concat());
    let ports = format!("[health]\nservice_ports = {:?}\n", Vec::from_iter(1..=u16::MAX));
    for member in MEMBERS {
        let path = lab.dir.join(member).join("vipd.toml");
        let text = std::fs::read_to_string(&path).unwrap();
        let others: Vec<&str> = text.lines().filter(|line| !line.starts_with("service_ports")).collect();
        std::fs::write(&path, others.join("\n").replacen("[health]\n", &ports, 1)).unwrap();
    }
    lab.ok(&["start", "all", "--only", "vipd"]);
    let owner = lab.steady();
    lab.client_reaches(&owner);
    assert!(lab.status(&owner).unwrap().has_problem("port-unbound", others(&owner)[0]));
    lab.ok(&["kill", &owner, "--only", "haproxy"]);
    lab.client_reaches(&lab.wait_for_takeover_from(&owner));
}

/// Waits until the row `label` of the owner's status has the cells that `cell` gives for the members.
fn wait_for_row(lab: &Lab, owner: &str, label: &str, cell: impl Fn(&str) -> &'static str) {
    let expected = format!("{label} {}", MEMBERS.map(cell).join(" "));
    until(&expected, BOUND * 3, || {
        let screen = lab.screen(owner);
        holds(screen.lines().any(|line| line.split_whitespace().eq(expected.split(' '))), || screen)
    });
}

/// The required backend has three servers. Its clients arrive at port 8443, and end at az-c.
fn lab_with_pool(name: &str) -> Lab {
    let options = ["--no-vipd", "--set", "health.required_backends=[\"pool\"]"];
    let lab = Lab::up_with(name, &[&options[..], &LONG_CHECK_TIMEOUT[..]].concat());
    let servers = ["one", "two", "three"].map(|name| format!(" server {name} 10.0.3.10:8080\n"));
    let pool = format!("listen pool\n mode tcp\n timeout server 1h\n bind *:8443\n{}", servers.concat());
    lab.start_with_frontends(&pool, |_| {});
    lab
}

#[test]
fn status_shows_servers_and_connections() {
    let lab = lab_with_pool("service");
    let first = lab.steady();
    let owner = others(&first)[0];
    let haproxy = MasterWorker::start(&lab, owner);
    lab.wait_for_service();
    lab.ok(&["vipctl", &first, "--", "transfer-leader", "--to", owner, "--wait", "20s"]);

    lab.haproxy_command(&first, "set server pool/two state maint");
    wait_for_row(&lab, owner, "backend pool", |member| if member == first { "2 of 3" } else { "3 of 3" });
    let clients = lab.clients_at(&format!("{VIP}:8443"), 4);
    let connections = |member: &str| if member == owner || member == "az-c" { "4" } else { "0" };
    wait_for_row(&lab, owner, "connections", connections);

    // Only the new worker has all servers up, so the row shows that the report is about that process.
    lab.haproxy_command(owner, "set server pool/two state maint");
    wait_for_row(&lab, owner, "backend pool", |member| {
        if member == first || member == owner { "2 of 3" } else { "3 of 3" }
    });
    haproxy.signal_reload();
    wait_for_row(&lab, owner, "backend pool", |member| if member == first { "2 of 3" } else { "3 of 3" });
    wait_for_row(&lab, owner, "connections", connections);
    clients.end().unwrap();
    wait_for_row(&lab, owner, "connections", |_| "0");
}

#[test]
#[ignore = "release: it waits until vipd no longer reads the servers of a new HAProxy"]
fn status_counts_the_servers_of_a_settled_haproxy() {
    let lab = lab_with_pool("settled");
    let owner = lab.steady();
    let [restarted, shrunk] = others(&owner)[..] else { panic!("three members") };
    until("every HAProxy is two minutes old", Duration::from_mins(3), || {
        std::thread::sleep(Duration::from_secs(1));
        let info = lab.haproxy_response("az-c", "show info");
        let uptime = info.lines().find_map(|line| line.strip_prefix("Uptime_sec: ")).unwrap();
        holds(uptime.parse::<u64>().unwrap() > 122, || uptime.to_owned())
    });
    lab.ok(&["kill", restarted, "--only", "vipd"]);
    lab.haproxy_command(restarted, "set server pool/two state maint");
    lab.ok(&["start", restarted, "--only", "vipd"]);
    lab.haproxy_command(shrunk, "set server pool/two state maint");
    assert_eq!(lab.haproxy_response(shrunk, "del server pool/two"), "Server deleted.");
    wait_for_row(&lab, &owner, "backend pool", |member| match member {
        _ if member == restarted => "2 of 3",
        _ if member == shrunk => "2 of 2",
        _ => "3 of 3",
    });
}
