//! `vipctl history` tells an incident as a client has seen it, whichever member is asked.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::Value;

use crate::harness::clients::{Expect as _, end_later};
use crate::harness::lab::{
    BOUND, DEFAULT_CHECK_TIMEOUT, LONG_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, print_measurement, until,
};
use crate::harness::status::others;

/// How far a time in the history may be from the client's.
const TOLERANCE: Duration = Duration::from_secs(2);

/// The server is HAProxy's own page for health checks, and is checked with HAProxy's default timings.
const SHOP: &str = "frontend second\n bind *:8443\n default_backend shop\n\
                    backend shop\n server one 127.0.0.1:8404 check pool-max-conn 0\n";

/// Sends a request from `client` to `address` five times a second during `incident`, and until the client is served again. Returns the start of
/// the first request that has failed, and the time of the first answer after the last failure.
fn failures_during(
    lab: &Lab,
    client: &str,
    address: &str,
    path: &str,
    incident: impl FnOnce(),
) -> (Timestamp, Timestamp) {
    let (failed, answered) = (Mutex::new(Vec::new()), Mutex::new(Vec::new()));
    let is_over = AtomicBool::new(false);
    let request = || holds(lab.get(client, address, path)?.0 == 200, || "an error page".to_owned());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // The limit ends the client if the incident panics.
            for _ in (0..600).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                scope.spawn(|| {
                    let start = Timestamp::now();
                    match request() {
                        Ok(()) => answered.lock().push(Timestamp::now()),
                        Err(_) => failed.lock().push(start),
                    }
                });
                std::thread::sleep(Duration::from_millis(200));
            }
        });
        incident();
        until("the client is served", BOUND * 6, request);
        answered.lock().push(Timestamp::now());
        is_over.store(true, Ordering::Relaxed);
    });
    let failed = failed.into_inner();
    let last_failure = *failed.iter().max().expect("a failure");
    let recovery = answered.into_inner().into_iter().filter(|at| *at > last_failure).min();
    (*failed.iter().min().unwrap(), recovery.expect("an answer"))
}

/// Waits until `members` tell the same story, and that is `complete`.
fn story(lab: &Lab, members: &[&str], complete: impl Fn(&Value) -> bool) -> Value {
    until("the members tell the same story", BOUND, || {
        let ask = |member: &&str| lab.vipctl_json(member, &["history", "-n", "0", "--timeline"]).1;
        let mut stories: Vec<Value> = members.iter().map(ask).collect();
        stories.dedup();
        holds(stories.len() == 1 && complete(&stories[0]), || format!("{stories:#?}"))?;
        Ok(stories.remove(0))
    })
}

fn assert_near(what: &str, told: &Value, seen: Timestamp) {
    let error = told.as_str().unwrap().parse::<Timestamp>().unwrap().duration_since(seen);
    print_measurement(&format!("history: {what} is off by {} ms", error.as_millis()));
    assert!(error.unsigned_abs() <= TOLERANCE, "{what}: {told}, but the client saw {seen}");
}

/// Asserts that the history has exactly one outage, at the times that the client has `seen`. Returns the history.
fn assert_one_outage(lab: &Lab, members: &[&str], seen: (Timestamp, Timestamp), cause: &str) -> Value {
    let story = story(lab, members, |story| story["outages"][0]["until"].is_string());
    let [outage] = story["outages"].as_array().unwrap().as_slice() else { panic!("{story:#}") };
    assert_near("the beginning", &outage["at"], seen.0);
    assert_near("the end", &outage["until"], seen.1);
    assert!(outage["causes"].to_string().contains(cause), "{outage:#}");
    story
}

fn wait_until_told(lab: &Lab, member: &str, cause: &str) {
    until("the outage is in the history", BOUND * 3, || {
        let page = lab.ok(&["vipctl", member, "--", "history"]);
        holds(page.contains("goes on") && page.contains(cause), || page)
    });
}

#[test]
fn a_lost_owner_while_ec2_refuses() {
    let lab = Lab::up("histlost");
    let owner = lab.relay_is_ready();
    let seen = failures_during(&lab, "client", &format!("{VIP}:8080"), "/", || {
        lab.ok(&["ec2", "deny", "ReplaceRoute"]);
        lab.ok(&["cut", &owner]);
        wait_until_told(&lab, others(&owner)[0], "ReplaceRoute");
        lab.ok(&["ec2", "clear"]);
    });
    let told = assert_one_outage(&lab, &others(&owner), seen, "ReplaceRoute");

    // The former owner has suspected an outage for as long as it was cut off.
    std::thread::sleep(TOLERANCE * 3);
    lab.ok(&["heal", &owner]);
    story(&lab, &MEMBERS, |story| story["outages"][0]["until"] == told["outages"][0]["until"]);
}

fn with_shop(name: &str, options: &[&str]) -> Lab {
    let declared =
        ["--set", "health.service_ports=[8080,8443]", "--set", r#"health.required_backends=["shop"]"#];
    let lab = Lab::up_with(name, &[&["--no-vipd"], options, &declared[..], &LONG_CHECK_TIMEOUT[..]].concat());
    lab.start_with_frontends(SHOP, |_| {});
    lab.wait_for_service();
    lab
}

fn point_shop_to(lab: &Lab, members: &[&str], port: u16) {
    for member in members {
        lab.haproxy_response(member, &format!("set server shop/one addr 127.0.0.1 port {port}"));
    }
}

#[test]
fn an_application_that_is_down_everywhere() {
    let lab = with_shop("histapp", &[]);
    let owner = lab.steady();
    let seen = failures_during(&lab, "client", &format!("{VIP}:8443"), "/healthz", || {
        point_shop_to(&lab, &MEMBERS, 1);
        wait_until_told(&lab, &owner, "backend shop");
        // The failed requests can tell of it sooner than the checks. Only many later requests would then end the verdict.
        until("the owner's HAProxy has marked the server down", BOUND * 2, || {
            let table = lab.haproxy_response(&owner, "show stat");
            holds(table.lines().any(|row| row.starts_with("shop,one,") && row.contains(",DOWN")), || {
                table.clone()
            })
        });
        point_shop_to(&lab, &MEMBERS, 8404);
    });
    assert_one_outage(&lab, &MEMBERS, seen, "backend shop");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_backend_that_is_down_behind_a_follower() {
    let lab = with_shop("histzone", &["--routing", "zonal"]);
    if lab.wait_for_zonal_service() == "az-a" {
        lab.transfer_to("az-b");
    }
    let seen = failures_during(&lab, "client-a", &format!("{VIP}:8443"), "/healthz", || {
        point_shop_to(&lab, &["az-a"], 1);
        std::thread::sleep(TOLERANCE);
    });
    assert_one_outage(&lab, &MEMBERS, seen, "backend shop");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_closed_port_is_an_outage_before_its_move() {
    let lab = Lab::up("histport");
    let owner = lab.relay_is_ready();
    lab.wait_for_all_probes();
    let seen = failures_during(&lab, "client", &format!("{VIP}:8080"), "/", || {
        lab.drop_arriving(&owner, "tcp dport 8080");
        lab.wait_for_takeover_from(&owner);
    });
    assert_one_outage(&lab, &MEMBERS, seen, "8080");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_frozen_former_owner_resets_each_connection_once() {
    let lab = Lab::up_with("histfrozen", &DEFAULT_CHECK_TIMEOUT);
    let first = lab.relay_is_ready();
    let pool = lab.clients(10);
    lab.ok(&["freeze", &first, "--only", "haproxy"]);
    lab.wait_for_takeover_from(&first);
    until("the address is removed", BOUND * 3, || holds(!lab.has_address(&first), String::new));
    end_later(pool).assert_senders_were_reset("HAProxy is frozen");
    let told = story(&lab, &MEMBERS, |story| story["resets"][0].is_object());
    let [reset] = told["resets"].as_array().unwrap().as_slice() else { panic!("{told:#}") };
    // The kernel has also accepted the clients that came until the move.
    assert!(
        reset["connections"].as_u64() >= Some(10) && reset.to_string().contains("does not answer"),
        "{reset}"
    );
}

#[test]
fn a_limit_that_resets_a_pool() {
    let lab = Lab::up_with("histreset", &["--set", "relay.limit_s=4"]);
    let first = lab.relay_is_ready();
    let second = others(&first)[0];
    let pool = lab.clients(10);
    assert_eq!(lab.vipctl_json(second, &["drain", "az-x"]).0, 4);
    assert_eq!(lab.vipctl_json(second, &["transfer-leader", "--dry-run"]).0, 0);
    let drain =
        lab.command(&["vipctl", second, "--", "drain", &first]).env("SUDO_USER", "alice").output().unwrap();
    assert!(drain.status.success(), "{drain:?}");
    lab.wait_for_address_removal(&first);
    let reset_at = Timestamp::now();
    end_later(pool).assert_all_were_closed("the limit has passed");

    let told = story(&lab, &MEMBERS, |story| story["resets"][0].is_object());
    let [reset] = told["resets"].as_array().unwrap().as_slice() else { panic!("{told:#}") };
    assert_near("the reset", &reset["at"], reset_at);
    assert!(reset["member"] == first && reset["connections"] == 10, "{reset}");
    assert!(reset["reason"].as_str().unwrap().contains("relay.limit_s"), "{reset}");
    let [request] = told["requests"].as_array().unwrap().as_slice() else { panic!("{told:#}") };
    assert!(
        request["operator"] == "alice (uid 0)" && request["command"] == format!("drain {first}"),
        "{request}"
    );
    assert_eq!(told["outages"], Value::Array(Vec::new()), "a planned move is no outage");

    // The story outlasts the process that has recorded it.
    lab.ok(&["kill", &first, "--only", "vipd"]);
    lab.ok(&["start", &first, "--only", "vipd"]);
    lab.wait_for_status(&first, "it is back", |status| status.owner.is_some());
    story(&lab, &MEMBERS, |story| *story == told);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_reset_during_a_stop_is_kept() {
    let lab = Lab::up_with("histstop", &["--set", "relay.limit_s=0"]);
    let first = lab.steady();
    let pool = lab.clients(10);
    lab.ok(&["stop", &first, "--only", "vipd"]);
    end_later(pool).assert_senders_were_reset("no forwarding");
    story(&lab, &others(&first), |story| story["resets"][0]["member"] == first);
}

#[test]
#[ignore = "variant: a unit test proves the same decision"]
fn an_outage_without_a_majority() {
    let lab = Lab::up("histalone");
    let owner = lab.relay_is_ready();
    let [lost, survivor] = others(&owner)[..] else { panic!("three members") };
    let seen = failures_during(&lab, "client", &format!("{VIP}:8080"), "/", || {
        lab.ok(&["kill", lost, "--only", "vipd"]);
        lab.ok(&["cut", &owner]);
        wait_until_told(&lab, survivor, "without a majority");
        lab.ok(&["start", lost, "--only", "vipd"]);
    });
    assert_one_outage(&lab, &[lost, survivor], seen, "silent");
}
