//! A host on which vipd and HAProxy stand still while the kernel goes on.

use std::time::{Duration, Instant};

use crate::elastic::PUBLIC;
use crate::lab::{BOUND, Lab, VIP, holds, until};

/// Three of the lab's stalls, and the moments between them in which the host runs.
const WATCHED: Duration = Duration::from_secs(11);

/// An election has to fit into one stall.
const TIMINGS: [&str; 6] = ["--heartbeat", "100", "--election", "400,800", "--set", "health.timeout_ms=1500"];

fn a_stalling_host_loses_its_clients(name: &str, routing: &str) {
    let lab = Lab::up_as(name, &[&["--elastic-ips", "1", "--routing", routing], &TIMINGS[..]].concat());
    lab.says("az-a", "steady", |s| s.state == "steady" && s.routing == routing);
    lab.all_probes_answer();
    let clients = [("internet", format!("{}:8080", PUBLIC[0])), ("client", format!("{VIP}:8080"))];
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
    while left.elapsed() < WATCHED {
        for client in &clients {
            assert_ne!(server(client).unwrap(), sick, "{client:?}");
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn a_stalling_host_loses_its_clients_with_single_routing() {
    a_stalling_host_loses_its_clients("stallsingle", "single");
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_stalling_host_loses_its_clients_with_zonal_routing() {
    a_stalling_host_loses_its_clients("stallzonal", "zonal");
}

/// The new vipd has never had an answer from the frozen HAProxy, so it does not call itself unhealthy.
#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn an_elastic_ip_stays_away_from_a_frozen_host_whose_vipd_the_watchdog_restarts() {
    let lab = Lab::up_with("watchdog", &["--elastic-ips", "1"]);
    lab.says("az-a", "steady", |s| s.state == "steady");
    lab.all_probes_answer();
    let server =
        || lab.get("internet", &format!("{}:8080", PUBLIC[0]), "/").map(|(_, name)| name.trim().to_owned());
    let sick = until("the Elastic IP has arrived", BOUND, server);
    lab.ok(&["freeze", &sick]);
    until("another member serves", BOUND, || server().and_then(|name| holds(name != sick, || name)));
    lab.ok(&["kill", &sick, "--only", "vipd"]);
    lab.ok(&["start", &sick, "--only", "vipd"]);
    let restarted = Instant::now();
    while restarted.elapsed() < 2 * WATCHED {
        assert_ne!(server().unwrap(), sick);
        std::thread::sleep(Duration::from_millis(100));
    }
}
