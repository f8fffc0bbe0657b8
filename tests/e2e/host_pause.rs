//! A whole host stands still for a moment, as in a live migration. Without vipd, every open connection survives that.

use std::time::Duration;

use vip_lab::control::Request;
use vip_lab::load::held::Seen;

use crate::harness::elastic_ips::ELASTIC_IPS;
use crate::harness::lab::{Lab, VIP, print_measurement};
use crate::harness::machine;
use crate::harness::status::others;
use crate::harness::zonal::client;

/// The longest pause that costs no connection.
const PAUSE: Duration = Duration::from_millis(1_500);

/// Packets follow a route during the pause, so the clients' packets then enter at another member.
const ROUTE_LAG_MS: &str = "500";

/// How long the clients stay after the pause. An association would take effect within this time.
const AFTERMATH: Duration = Duration::from_secs(5);

const CONNECTIONS: usize = 20;

/// vipd's default health checks, in place of the lab's quicker ones.
const DEFAULT_CHECKS: [&str; 4] = ["--set", "health.interval_ms=", "--set", "health.http="];

/// The owner pauses with single routing, and a follower with zonal routing.
#[test]
#[ignore = "release: it needs the default timings, and so the whole machine"]
fn fault_90_a_short_pause_costs_no_connection() {
    machine::whole("with slow timings, no member would notice the pause");
    for routing in ["single", "zonal"] {
        let options = [&["--routing", routing, "--zone-clients", "--elastic-ips", "3"], &DEFAULT_CHECKS[..]];
        let lab = Lab::up_with_timings(&format!("pause{routing}"), &options.concat());
        let status = lab.wait_for_status("az-a", "steady", |s| {
            s.state == "steady" && s.routing == routing && s.members.iter().all(|m| !m.quarantined)
        });
        lab.ok(&["vipctl", "az-a", "--", "in-service", "--all", "--wait", "30s"]);
        let owner = status.owner.unwrap();
        let paused = if routing == "single" { &owner } else { others(&owner)[0] };
        lab.assert_pause_is_harmless(paused, routing);
    }
}

impl Lab {
    fn assert_pause_is_harmless(&self, member: &str, routing: &str) {
        let addresses = self.ask(&Request::Addresses);
        let is_served = |ip: &&str| {
            addresses.as_array().unwrap().iter().any(|one| one["public_ip"] == *ip && one["member"] == member)
        };
        let elastic_ip = ELASTIC_IPS.into_iter().find(is_served).unwrap();
        self.ok(&["ec2", "lag", ROUTE_LAG_MS]);
        let paths = [(client(member), VIP), ("internet".to_owned(), elastic_ip)];
        paths.iter().for_each(|(host, ip)| self.reaches(host, ip, member));
        let clients =
            paths.map(|(host, ip)| (ip, self.clients_from(&host, &format!("{ip}:8080"), CONNECTIONS)));

        let since = self.now_ns();
        let ended = self.json(&["pause", member, "--ms", &PAUSE.as_millis().to_string()]);
        assert!(ended["held_packets"].as_u64().unwrap() >= CONNECTIONS as u64, "few packets waited: {ended}");
        std::thread::sleep(AFTERMATH);

        for (ip, clients) in clients {
            let seen = clients.end().unwrap();
            let Seen { broken, hung, slowest, .. } = &seen;
            print_measurement(&format!("{routing} routing, {ip}: the slowest answer took {slowest:?}"));
            assert!(broken.is_empty() && *hung == 0, "{routing} routing, {ip}: {seen:?}");
            assert!(*slowest > PAUSE / 2, "the clients of {ip} did not notice the pause: {seen:?}");
        }
        let actions: Vec<String> = self.swaps_since(since).into_iter().map(|call| call.action).collect();
        assert!(!actions.is_empty(), "no member noticed the pause with {routing} routing");
        assert!(actions.iter().all(|action| action == "ReplaceRoute"), "{routing} routing: {actions:?}");
        self.assert_fenced();
    }
}
