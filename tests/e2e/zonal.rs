//! With zonal routing every zone serves itself. Each zone has a client, which sees which member's HAProxy answers.

use serde_json::Value;
use vip_lab::load::held::Clients;

use crate::harness::clients::{Expect as _, end_later};
use crate::harness::doctor::{failed_findings, not_ok};
use crate::harness::lab::{
    BOUND, DEFAULT_CHECK_TIMEOUT, LONG_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, text, until,
};
use crate::harness::load::Load;
use crate::harness::machine;
use crate::harness::status::{eni, others};
use crate::harness::zonal::{HELD, SHORT_HOLD, client, table};

/// New and held connections from one zone.
struct Traffic {
    zone: String,
    load: Load,
    held: Clients,
}

impl Traffic {
    fn assert_undisturbed(self, lab: &Lab, what: &str, server: &str) {
        let what = format!("{what}, in the zone of {}", self.zone);
        self.load.end(lab, server).assert_none_failed(&what, server);
        self.held.end().unwrap().assert_none_broke(&what);
    }
}

impl Lab {
    /// Waits until another member answers the clients in the zone of `member`, and returns it.
    fn substitute_for(&self, member: &str) -> String {
        until(&format!("another member serves the zone of {member}"), BOUND * 2, || {
            let (_, body) = self.get(&client(member), &format!("{VIP}:8080"), "/")?;
            holds(body.trim() != member, || format!("{member} answers")).map(|()| body.trim().to_owned())
        })
    }

    fn traffic(&self, zone: &str, server: &str) -> Traffic {
        Traffic {
            zone: zone.to_owned(),
            load: self.load_from(&client(zone), VIP, server),
            held: self.hold_connections_from(zone),
        }
    }

    fn tables_swapped_since(&self, since: u64) -> Vec<String> {
        let mut tables: Vec<String> =
            self.swaps_since(since).into_iter().filter_map(|call| call.table).collect();
        tables.dedup();
        tables
    }

    fn switch_routing(&self, routing: &str) {
        self.configure(&[&format!("vip.routing={routing}")]);
        MEMBERS.into_iter().for_each(|member| self.reload(member));
        self.wait_for_status("az-a", routing, |s| s.routing == routing && s.state == "steady");
    }
}

/// vipctl and the metrics also show which member serves each table.
#[test]
fn no_traffic_crosses_a_zone() {
    let (lab, owner) = Lab::zonal("zones", &LONG_CHECK_TIMEOUT);
    let before = lab.json(&["crossed"]);
    for traffic in MEMBERS.map(|member| lab.traffic(member, member)) {
        let zone = traffic.zone.clone();
        traffic.assert_undisturbed(&lab, "at rest", &zone);
    }
    assert_eq!(lab.json(&["crossed"]), before);

    let (_, routes) = lab.vipctl_json("az-b", &["routes"]);
    assert_eq!([&routes[0]["routes"][2]["member"], &routes[0]["routes"][2]["zone"]], ["az-c", "eu-west-1c"]);
    assert!(lab.ok(&["vipctl", "az-b", "--", "status"]).contains("routing zonal"));
    lab.gauge_is(
        &owner,
        r#"vipd_route_server{route_table="rtb-0b",server="az-b",zone="eu-west-1b"}"#,
        Some("1"),
    );
    lab.gauge_is(&owner, r#"vipd_served_from_other_zone{route_table="rtb-0b",zone="eu-west-1b"}"#, Some("0"));
    for member in MEMBERS {
        let code = |path| lab.get(member, "127.0.0.1:9407", path).unwrap().0;
        assert_eq!((code("/server"), code("/leader") == 200), (200, member == owner));
    }
    let (_, found) = lab.doctor("az-a");
    assert!(
        failed_findings(&found).is_empty() && not_ok(&found, "", "zonal-routing").is_empty(),
        "{found:#?}"
    );
    assert!(text(&lab.vipctl("az-a", &["iam-policy"]).stdout).contains("ec2:DescribeSubnets"));
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn only_a_shared_table_follows_the_leader() {
    // The first table has the subnets of az-a and az-c.
    let lab = Lab::up_with(
        "zonemix",
        &[&["--routing", "zonal", "--tables", "2"], &LONG_CHECK_TIMEOUT[..]].concat(),
    );
    let owner =
        lab.wait_for_status("az-a", "zonal", |s| s.routing == "zonal" && s.state == "steady").owner.unwrap();
    let (since, to) = (lab.now_ns(), others(&owner)[0]);
    lab.transfer_to(to);
    for (zone, server) in [("az-a", to), ("az-b", "az-b"), ("az-c", to)] {
        lab.zone_reaches(zone, server);
    }
    assert_eq!(lab.tables_swapped_since(since), ["rtb-0a"]);
    until("doctor says why", BOUND, || {
        let (_, found) = lab.doctor(to);
        let crossing = not_ok(&found, "", "zonal-routing");
        let says_why =
            |found: &&Value| found["finding"].as_str().unwrap().contains("eu-west-1a and eu-west-1c");
        holds(crossing.len() == 1 && crossing.iter().all(says_why), || format!("{crossing:?}"))
    });
    lab.configure(&[r#"aws.table_zones={ rtb-0a = "eu-west-1c" }"#]);
    MEMBERS.into_iter().for_each(|member| lab.reload(member));
    until("aws.table_zones counts", BOUND * 2, || {
        let (_, body) = lab.get("client-a", &format!("{VIP}:8080"), "/")?;
        holds(body.trim() == "az-c", || body)
    });
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn losing_the_leaders_zone_spares_the_others() {
    let (lab, lost) = Lab::zonal("zonelost", &LONG_CHECK_TIMEOUT);
    let traffic: Vec<Traffic> = others(&lost).into_iter().map(|member| lab.traffic(member, member)).collect();
    let since = lab.now_ns();
    lab.ok(&["cut", &lost]);
    lab.substitute_for(&lost);
    let meanwhile = lab.hold_connections_from(&lost);
    lab.ok(&["heal", &lost]);
    lab.zone_reaches(&lost, &lost);
    end_later(meanwhile).assert_none_broke("opened at the substitute");
    for traffic in traffic {
        let zone = traffic.zone.clone();
        traffic.assert_undisturbed(&lab, "the leader's zone is lost", &zone);
    }
    assert_eq!(lab.tables_swapped_since(since), [table(&lost)]);
    let (_, history) = lab.vipctl_json(&lost, &["history", "-n", "2"]);
    assert_eq!(
        [&history[0]["to"], &history[1]["from"], &history[1]["resources"][0]],
        [&lost, &lost, &table(&lost)]
    );
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn the_kernel_bypasses_a_killed_haproxy() {
    let (lab, _) = Lab::zonal("zonekernel", &[]);
    until("the kernel of az-b knows a substitute", BOUND, || {
        let rules = lab.exec_in("az-b", &["nft", "list", "ruleset"]);
        let has_element = |set: &str| set.split('}').next().unwrap().contains("elements");
        holds(rules.split("set spare-").skip(1).any(has_element), || rules.clone())
    });
    // Freeze every vipd, so that no member can notice the failure or call EC2.
    lab.ok(&["freeze", "all", "--only", "vipd"]);
    lab.ok(&["kill", "az-b", "--only", "haproxy"]);
    let (_, substitute) = lab.get("client-b", &format!("{VIP}:8080"), "/").unwrap();
    let traffic = lab.traffic("az-b", substitute.trim());
    lab.ok(&["start", "az-b", "--only", "haproxy"]);
    lab.zone_reaches("az-b", "az-b");
    traffic.assert_undisturbed(&lab, "HAProxy is back", "az-b");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_frozen_haproxy_is_bypassed_without_ec2() {
    machine::whole("it keeps the default health timeout");
    let (lab, owner) = Lab::zonal("zonefrozen", &DEFAULT_CHECK_TIMEOUT);
    let frozen = others(&owner)[0];
    lab.ok(&["ec2", "error", "Unavailable"]);
    let lost = lab.hold_connections_from(frozen);
    lab.ok(&["freeze", frozen, "--only", "haproxy"]);
    let substitute = lab.substitute_for(frozen);
    let traffic = lab.traffic(frozen, &substitute);
    lab.wait_for_status(&owner, "clients are served", |s| s.clients == "served" && s.state == "degraded");
    end_later(lost).assert_all_were_closed("HAProxy is frozen");
    lab.ok(&["ec2", "clear"]);
    until("the table moves", BOUND * 2, || {
        holds(lab.routes().contains(&(table(frozen), Some(eni(&substitute)))), || {
            format!("{:?}", lab.routes())
        })
    });
    traffic.assert_undisturbed(&lab, "EC2 is back", &substitute);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_thawed_member_serves_at_once() {
    let (lab, owner) = Lab::zonal("zoneback", &[]);
    let member = others(&owner)[0];
    lab.ok(&["ec2", "error", "Unavailable"]);
    lab.ok(&["freeze", member, "--only", "vipd"]);
    lab.wait_for_status(&owner, "the member is silent", |s| s.members.iter().any(|m| !m.reachable));
    lab.substitute_for(member);
    lab.ok(&["continue", member, "--only", "vipd"]);
    lab.wait_for_status(&owner, "the member is back", |s| s.members.iter().all(|m| m.reachable));
    let answers = (0..10).map(|_| {
        std::thread::sleep(std::time::Duration::from_millis(100));
        lab.get(&client(member), &format!("{VIP}:8080"), "/").unwrap().1
    });
    // Without new directions, the kernel would forward for 1.5 s at least.
    assert!(answers.into_iter().any(|body| body.trim() == member));
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_pause_keeps_a_stalled_haproxys_connections() {
    machine::whole("it keeps the default health timeout");
    let (lab, owner) = Lab::zonal("zonepause", &DEFAULT_CHECK_TIMEOUT);
    let member = others(&owner)[0];
    let held = lab.hold_connections_from(member);
    lab.ok(&["vipctl", &owner, "--", "pause"]);
    lab.ok(&["freeze", member, "--only", "haproxy"]);
    // Without the pause, vipd would close the connections 1.5 s after the health check has failed.
    lab.wait_for_status(&owner, "the check fails", |s| s.members.iter().any(|m| m.health == "unhealthy"));
    std::thread::sleep(std::time::Duration::from_millis(1_900));
    lab.ok(&["continue", member, "--only", "haproxy"]);
    let seen = end_later(held);
    assert!(seen.broken.is_empty() && seen.hung == 0, "{seen:?}");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_lost_zone_is_not_reported_served() {
    let (lab, owner) = Lab::zonal("zonealone", &[]);
    let [lost, other] = others(&owner)[..] else { panic!("three members") };
    lab.ok(&["kill", other, "--only", "vipd"]);
    lab.substitute_for(other);
    let (code, refused) = lab.vipctl_json(&owner, &["drain", other, "--until-idle"]);
    assert!(code == 1 && refused.to_string().contains("cannot be counted"), "{refused}");
    lab.ok(&["kill", lost]);
    until("the kernel no longer forwards", BOUND * 3, || {
        holds(lab.get(&client(lost), &format!("{VIP}:8080"), "/").is_err(), || "answered".into())
    });
    lab.wait_for_status(&owner, "it does not claim to serve", |s| {
        s.state == "no-quorum" && s.clients != "served"
    });
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_correct_added_table_is_not_written() {
    let (lab, owner) = Lab::zonal("zoneadded", &LONG_CHECK_TIMEOUT);
    let added = table(others(&owner)[0]);
    let manage = |tables: Vec<String>| {
        lab.configure(&[&format!("aws.route_tables={tables:?}")]);
        MEMBERS.into_iter().for_each(|member| lab.reload(member));
        until("the tables are assigned", BOUND, || {
            let (_, routes) = lab.vipctl_json(&owner, &["routes"]);
            let is_done = |route: &&Value| route["in_sync"] == true && route["zone"].is_string();
            let all = routes[0]["routes"].as_array().unwrap();
            holds([all.len(), all.iter().filter(is_done).count()] == [tables.len(); 2], || routes.to_string())
        });
    };
    let since = lab.now_ns();
    lab.ok(&["ec2", "delay", "150"]);
    manage(MEMBERS.into_iter().map(table).filter(|table| *table != added).collect());
    // Without this wait, the table would usually be back before the owner has reviewed the assignment.
    let wait_for_reassignment_to = |server: &str| {
        until(&format!("{added} is reassigned to {server}"), BOUND, || {
            let (_, history) = lab.vipctl_json(&owner, &["history", "-n", "1"]);
            let is_done = history[0]["to"] == server && history[0]["resources"] == serde_json::json!([added]);
            holds(is_done, || history.to_string())
        });
    };
    wait_for_reassignment_to(&owner);
    manage(MEMBERS.map(table).to_vec());
    wait_for_reassignment_to(others(&owner)[0]);
    lab.wait_for_zonal_service();
    assert_eq!(lab.tables_swapped_since(since), [""; 0]);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_drain_and_a_restart_fail_no_request() {
    let (lab, owner) = Lab::zonal("zonedrain", &[]);
    lab.set_route_lags(&[1_500; 3]);
    let member = others(&owner)[0];
    let traffic = lab.traffic(member, member);
    let mut idle = lab.command(&["vipctl", &owner, "--", "drain", member, "--until-idle"]);
    let mut idle =
        idle.stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null()).spawn().unwrap();
    lab.wait_for_entry_at(member, |entry| entry != member);
    let substitute = lab.substitute_for(member);
    lab.wait_for_relayed_connections(&owner, member, HELD);
    assert_eq!(idle.try_wait().unwrap(), None, "connections are open");
    traffic.assert_undisturbed(&lab, "a drain", &substitute);
    assert!(
        until("the member is idle", BOUND, || idle.try_wait().unwrap().ok_or("it waits".to_owned()))
            .success()
    );

    let traffic = lab.traffic(member, &substitute);
    lab.ok(&["vipctl", &owner, "--", "undrain", member]);
    lab.zone_reaches(member, member);
    let held = lab.hold_connections_from(member);
    assert_eq!(lab.json(&["stop", member, "--only", "vipd"])[0]["exit_code"], 0);
    assert!(!lab.routes().contains(&(table(member), Some(eni(member)))), "it waits for its table");
    lab.wait_for_entry_at(member, |entry| entry != member);
    lab.ok(&["start", member, "--only", "vipd"]);
    lab.wait_for_entry_at(member, |entry| entry == member);
    end_later(held).assert_none_broke("a restart of vipd");
    traffic.assert_undisturbed(&lab, "a return and a restart", member);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn switching_the_routing_fails_no_request() {
    let lab = Lab::up_with("zonemode", &[&["--zone-clients"], &SHORT_HOLD[..]].concat());
    let owner = lab.relay_is_ready();
    lab.set_route_lags(&[1_500; 3]);
    let zone = others(&owner)[0];
    let traffic = lab.traffic(zone, &owner);
    lab.switch_routing("zonal");
    lab.zone_reaches(zone, zone);
    let held = lab.hold_connections_from(zone);
    lab.switch_routing("single");
    lab.wait_for_entry_at(zone, |entry| entry == owner);
    end_later(held).assert_none_broke("opened with zonal routing");
    traffic.assert_undisturbed(&lab, "two changes of the routing", &owner);
    others(&owner).into_iter().for_each(|member| lab.wait_for_address_removal(member));
}
