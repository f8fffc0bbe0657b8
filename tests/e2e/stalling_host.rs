//! vipd and HAProxy stall on a host whose kernel keeps running.

use std::time::{Duration, Instant};

use crate::harness::elastic_ips::ELASTIC_IPS;
use crate::harness::lab::{BOUND, Lab, VIP, holds, until};

/// This covers three of the lab's stalls, and the moments between them in which the host runs.
const WATCH_TIME: Duration = Duration::from_secs(11);

/// An election has to fit into one stall.
const TIMINGS: [&str; 6] = ["--heartbeat", "100", "--election", "400,800", "--set", "health.timeout_ms=1500"];

fn assert_clients_leave_a_stalling_host(name: &str, routing: &str) {
    let lab =
        Lab::up_with_timings(name, &[&["--elastic-ips", "1", "--routing", routing], &TIMINGS[..]].concat());
    lab.wait_for_status("az-a", "steady", |s| s.state == "steady" && s.routing == routing);
    lab.wait_for_all_probes();
    let clients = [("internet", format!("{}:8080", ELASTIC_IPS[0])), ("client", format!("{VIP}:8080"))];
    let server =
        |(host, target): &(&str, String)| lab.get(host, target, "/").map(|(_, name)| name.trim().to_owned());
    let sick = until("the Elastic IP has arrived", BOUND, || server(&clients[0]));
    lab.ok(&["stall", &sick]);
    for client in &clients {
        until("another member serves", BOUND, || {
            server(client).and_then(|name| holds(name != sick, || name))
        });
    }
    let left = Instant::now();
    while left.elapsed() < WATCH_TIME {
        for client in &clients {
            assert_ne!(server(client).unwrap(), sick, "{client:?}");
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
#[ignore = "release: it waits through many stalls"]
fn single_routing_leaves_a_stalling_host() {
    assert_clients_leave_a_stalling_host("stallsingle", "single");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn zonal_routing_leaves_a_stalling_host() {
    assert_clients_leave_a_stalling_host("stallzonal", "zonal");
}

/// The restarted vipd has never had a response from the frozen HAProxy, so it does not report itself as unhealthy.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_watchdog_restart_attracts_no_elastic_ip() {
    let lab = Lab::up_with("watchdog", &["--elastic-ips", "1"]);
    lab.wait_for_status("az-a", "steady", |s| s.state == "steady");
    lab.wait_for_all_probes();
    let server = || {
        lab.get("internet", &format!("{}:8080", ELASTIC_IPS[0]), "/").map(|(_, name)| name.trim().to_owned())
    };
    let sick = until("the Elastic IP has arrived", BOUND, server);
    lab.ok(&["freeze", &sick]);
    until("another member serves", BOUND, || server().and_then(|name| holds(name != sick, || name)));
    lab.ok(&["kill", &sick, "--only", "vipd"]);
    lab.ok(&["start", &sick, "--only", "vipd"]);
    let restarted = Instant::now();
    while restarted.elapsed() < 2 * WATCH_TIME {
        assert_ne!(server().unwrap(), sick);
        std::thread::sleep(Duration::from_millis(100));
    }
}
