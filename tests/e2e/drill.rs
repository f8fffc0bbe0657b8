//! Runs `vipctl drill` on the client's host, against an EC2 with known delays.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use vip_lab::control::Request;

use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, print_measurement, text, until};
use crate::harness::status::others;

fn command(lab: &Lab, on: &str, more: &[&str]) -> Command {
    // The host `internet` has to use the unix socket, because the lab's gateway passes only the Elastic IPs.
    let socket = format!("unix:{}", lab.dir.join("az-a/admin.sock").display());
    let endpoint = if on == "internet" { socket.as_str() } else { "https://10.0.1.10:7401" };
    let mut command = Command::new(env!("CARGO_BIN_EXE_vipctl"));
    command.args(["-o", "json", "--endpoint", endpoint, "--ca", "ca.pem"]).current_dir(lab.dir.join("pki"));
    command.args(["--cert", "operator-lab.pem", "--key", "operator-lab.key", "drill"]).args(more);
    command
}

fn drill(lab: &Lab, on: &str, more: &[&str]) -> (Option<i32>, Value) {
    let output = lab.in_namespace(on, || command(lab, on, more).output().unwrap());
    let page = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output.stderr)));
    (output.status.code(), page)
}

fn refusal(lab: &Lab, on: &str, more: &[&str]) -> String {
    let (code, page) = drill(lab, on, more);
    assert_eq!(code, Some(4), "{page}");
    page["error"]["cause"].as_str().unwrap().to_owned()
}

#[test]
fn a_drill_measures_a_move_and_back() {
    let lab = Lab::up("drill");
    let owner = lab.relay_is_ready();
    assert!(refusal(&lab, "az-b", &["--port", "8080"]).contains("this host is the member az-b"));
    assert!(refusal(&lab, "client", &["--port", "81"]).contains("does not answer before any move"));
    lab.ok(&["ec2", "delay", "200"]);
    lab.ok(&["ec2", "lag", "2000"]);
    let to = others(&owner)[0];
    let (code, page) = drill(&lab, "client", &["--port", "8080", "--to", to]);
    assert_eq!(code, Some(0), "{page}");
    for (leg, to) in page["moves"].as_array().unwrap().iter().zip([to, &owner]) {
        let number = |key: &str| leg[key].as_f64().unwrap();
        assert!(
            leg["move"]["to"] == to && number("new_answered") > 50.0 && number("held_kept") == 10.0,
            "{leg}"
        );
        assert!(number("ec2_ms") >= 200.0 && (500.0..3_000.0).contains(&number("route_lag_ms")), "{leg}");
    }
    assert_eq!(page["moves"].as_array().unwrap().len(), 2);
    lab.routes_point_to(&owner).unwrap();

    lab.ok(&["ec2", "lag", "600000"]);
    let (code, page) = drill(&lab, "client", &["--port", "8080", "--wait", "3s"]);
    assert_eq!((code, &page["moves"][0]["has_followed"]), (Some(1), &false.into()), "{page}");
}

/// Starts `drill --watch`, and returns when its clients run.
fn watch(lab: &Lab, owner: &str, format: &str) -> Child {
    let more = ["--port", "8080", "--watch", "1m", "-o", format];
    let mut command = command(lab, "client", &more);
    let watch =
        lab.in_namespace("client", || command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    until("the held connections are open", BOUND, || {
        let open = lab.exec_in(owner, &["ss", "-Htn", "state", "established", "src", "192.168.77.10"]);
        holds(open.lines().count() >= 10, || open)
    });
    watch
}

fn interrupt(watch: Child) -> (Option<i32>, String) {
    kill_process(Pid::from_child(&watch), Signal::INT).unwrap();
    let output = watch.wait_with_output().unwrap();
    (output.status.code(), text(&output.stdout))
}

/// `drill --watch` itself moves nothing.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_watch_measures_a_fault() {
    let lab = Lab::up("drillwatch");
    lab.relay_is_ready();
    // Move the VIP to az-b, because the drill talks only to az-a, which has to survive the fault.
    lab.vipctl_json("az-a", &["transfer-leader", "--to", "az-b"]);
    assert_eq!(lab.relay_is_ready(), "az-b");
    let (code, page) = drill(&lab, "client", &["--port", "8080", "--watch", "1s"]);
    assert!(code == Some(0) && page["held_kept"] == 10 && page["new_answered"].as_u64() > Some(10), "{page}");
    assert_eq!([&page["gaps"], &page["breaks"], &page["moves"]], [&Value::Array(Vec::new()); 3], "{page}");
    lab.routes_point_to("az-b").unwrap();

    lab.ok(&["ec2", "lag", "2000"]);
    let running = watch(&lab, "az-b", "json");
    lab.ok(&["cut", "az-b"]);
    let owner = until("the held connections are open again", BOUND * 2, || {
        let open = |member: &&str| {
            lab.exec_in(member, &["ss", "-Htn", "state", "established", "src", "192.168.77.10"])
                .lines()
                .count()
                >= 10
        };
        others("az-b").into_iter().find(open).ok_or_else(String::new)
    });
    let (code, said) = interrupt(running);
    let page: Value = serde_json::from_str(&said).unwrap();
    assert!(code == Some(1) && page["longest_gap_ms"].as_u64() > Some(2_000), "{page}");
    assert!(page["held_broken"] == 10 && page["gaps"][0]["is_open"] == false, "{page}");
    let moved = &page["moves"][0];
    assert!(moved["kind"] == "failover" && moved["from"] == "az-b" && moved["to"] == owner, "{page}");

    // The figures are printed even if no member answers afterwards.
    let running = watch(&lab, owner, "table");
    lab.ok(&["kill", "all"]);
    let active_opens = ["awk", "/^Tcp: [0-9]/ { print $6 }", "/proc/net/snmp"];
    let connects = || lab.exec_in("client", &active_opens).trim().parse::<u64>().unwrap();
    let before = connects();
    until("the clients have tried again", BOUND, || holds(connects() > before + 20, String::new));
    let (code, said) = interrupt(running);
    assert!(code == Some(1) && said.contains("gap of at least"), "{said}");
    assert!(said.contains("moves             unknown: no endpoint reached"), "{said}");
}

#[test]
#[ignore = "variant: it drills one more case, and each drill takes half a minute"]
fn a_drill_reports_broken_connections() {
    let lab = Lab::up("drillbad");
    lab.relay_is_ready();
    for member in MEMBERS {
        let rule =
            "table inet closed { chain in { type filter hook input priority 0; udp dport 7400 drop; }; }";
        lab.exec_in(member, &["nft", rule]);
    }
    let owner = lab.steady();
    until("the closed port is known", BOUND, || {
        let (_, would) = lab.vipctl_json(&owner, &["transfer-leader", "--dry-run"]);
        holds(would["warnings"][0].is_string(), || would.to_string())
    });
    assert!(refusal(&lab, "client", &["--port", "8080"]).contains("UDP"));
    for protocol in [&["--path", "/"][..], &["--tcp"]] {
        lab.steady();
        let (code, page) = drill(&lab, "client", &[&["--port", "8080", "--force"], protocol].concat());
        assert_eq!((code, &page["moves"][0]["held_broken"]), (Some(1), &10.into()), "{page}");
        assert_eq!(causes(&page["moves"][0]), ["not-forwarded"], "{page}");
    }
}

#[test]
#[ignore = "variant: it drills one more case, and each drill takes half a minute"]
fn a_drill_counts_resets_without_forwarding() {
    let lab = Lab::up_with("drillreset", &["--set", "relay.limit_s=0"]);
    for protocol in [&["--path", "/"][..], &["--tcp"]] {
        lab.steady();
        let (code, page) = drill(&lab, "client", &[&["--port", "8080", "--force"], protocol].concat());
        let leg = &page["moves"][0];
        assert!(code == Some(1) && leg["held_reset"] == 10 && leg["held_hung"] == 0, "{page}");
        assert_eq!(causes(leg), ["not-forwarded"], "{page}");
    }
}

fn causes(leg: &Value) -> Vec<&str> {
    leg["likely_causes"].as_array().unwrap().iter().map(|cause| cause["name"].as_str().unwrap()).collect()
}

#[test]
#[ignore = "variant: it drills one more case, and each drill takes half a minute"]
fn a_drill_blames_hanging_connections_on_tracking() {
    let lab = Lab::up("drillhang");
    let owner = lab.relay_is_ready();
    let track = || lab.ok(&["security-groups", "track", "--inbound", "syn", "--outbound", "syn"]);
    track();
    let (code, page) = drill(&lab, "client", &["--port", "8080", "--tcp"]);
    let leg = &page["moves"][0];
    assert!(code == Some(1) && leg["held_hung"] == 10 && leg["held_reset"] == 0, "{page}");
    assert_eq!(causes(leg), ["connection-tracking"], "{page}");
    assert!(lab.json(&["security-groups", "dropped"])[&owner]["inbound"].as_u64() > Some(0));

    lab.steady();
    // Reset the tracking tables. The security groups remember closed connections, and would admit one that reuses their
    // ports.
    track();
    let mut table = command(&lab, "client", &["--port", "8080", "-o", "table"]);
    let said = text(&lab.in_namespace("client", || table.output().unwrap()).stdout);
    let row: Vec<&str> = said.lines().nth(1).unwrap_or_default().split_whitespace().collect();
    assert_eq!(row.get(6..10), Some(&["10", "10", "0", "10"][..]), "held, broken, reset, hung: {said}");
    assert_eq!(said.matches("security group tracks connections").count(), 1, "{said}");
}

#[test]
#[ignore = "variant: it drills one more case, and each drill takes half a minute"]
fn a_drill_names_an_unreachable_member() {
    let lab = Lab::up("drillcut");
    let to = others(&lab.relay_is_ready())[0];
    lab.ok(&["cut", to, "--from", "client", "--direction", "in"]);
    let (code, page) = drill(&lab, "client", &["--port", "8080", "--to", to]);
    assert!(code == Some(1) && page["moves"][0]["new_unanswered"].as_u64() > Some(0), "{page}");
    assert_eq!([0, 1].map(|leg| causes(&page["moves"][leg])), [vec!["member-unreachable"], vec![]], "{page}");
}

/// Waits until the cluster is steady and each zone serves itself. Returns the owner.
fn wait_for_zonal_service(lab: &Lab) -> String {
    for member in MEMBERS {
        until(&format!("{member} serves its zone"), BOUND, || {
            let (_, body) = lab.get(&member.replace("az", "client"), "192.168.77.10:8080", "/")?;
            holds(body.trim() == member, || body)
        });
    }
    let owner = lab.wait_for_status("az-a", "steady", |status| status.state == "steady").owner.unwrap();
    lab.wait_until_moves_keep_connections(&owner);
    owner
}

#[test]
#[ignore = "variant: it drills one more case, and each drill takes half a minute"]
fn a_zonal_drill_drains_and_undrains() {
    let lab = Lab::up_with("drillzonal", &["--routing", "zonal", "--set", "policy.min_hold_s=2"]);
    let owner = wait_for_zonal_service(&lab);
    for (option, words) in [("--to=az-b", "--from"), ("--from=az-x", "az-b for rtb-0b in eu-west-1b")] {
        let (code, page) = drill(&lab, "client", &["--port", "8080", option]);
        assert!(code == Some(2) && page["error"]["next"].to_string().contains(words), "{page}");
    }
    let (code, page) = drill(&lab, "client-a", &["--port", "8080", "--from=az-b"]);
    assert!(code == Some(2) && page.to_string().contains("az-a serves this host"), "{page}");
    lab.ok(&["ec2", "delay", "200"]);
    lab.ok(&["ec2", "lag", "1000"]);
    let follower = others(&owner)[0];
    let _other_zone = lab.clients_from(&others(&owner)[1].replace("az", "client"), "192.168.77.10:8080", 1);
    for (member, more) in [(owner.as_str(), &["--from", &owner][..]), (follower, &[])] {
        lab.wait_for_status("az-a", "steady", |status| status.state == "steady");
        let (code, page) =
            drill(&lab, &member.replace("az", "client"), &[&["--port", "8080"], more].concat());
        assert_eq!(code, Some(0), "{page}");
        let (away, back) = (&page["moves"][0], &page["moves"][1]);
        assert!(away["move"]["from"] == member && back["move"]["to"] == member, "{page}");
        assert!(away["held_kept"] == 10 && back["held_kept"] == 10, "{page}");
        assert!(away["ec2_ms"].as_f64().unwrap() >= 200.0, "{page}");
        print_measurement(&page.to_string());
        assert_eq!(wait_for_zonal_service(&lab), owner);
    }
}

#[test]
#[ignore = "variant: it drills one more case, and each drill takes half a minute"]
fn an_interrupted_zonal_drill_undrains_the_member() {
    let lab = Lab::up_with("drillint", &["--routing", "zonal", "--set", "policy.min_hold_s=2"]);
    let owner = wait_for_zonal_service(&lab);
    let member = others(&owner)[0];
    // EC2 denies the swap, so the drain is still waiting when the signal arrives.
    lab.ok(&["ec2", "deny", "ReplaceRoute"]);
    let client = member.replace("az", "client");
    let mut command = command(&lab, &client, &["--port", "8080", "--from", member]);
    let child = lab.in_namespace(&client, || command.stdout(Stdio::piped()).spawn().unwrap());
    lab.wait_for_status(&owner, "the member is drained", |status| status.member(member).drained);
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let output = child.wait_with_output().unwrap();
    let said = text(&output.stdout);
    assert!(
        output.status.code() == Some(1) && said.contains("interrupted") && said.contains("is undrained"),
        "{said}"
    );
    assert!(!lab.status(&owner).unwrap().member(member).drained);
}

#[test]
#[ignore = "variant: it drills one more case, and each drill takes half a minute"]
fn an_elastic_ip_drill_needs_force() {
    for (routing, moves) in [("single", 2), ("zonal", 1)] {
        let options =
            ["--elastic-ips", "1", "--no-overlay", "--routing", routing, "--set", "policy.min_hold_s=1"];
        let lab = Lab::up_with("drilleip", &options);
        lab.wait_for_status("az-a", "steady", |status| status.state == "steady");
        until("the Elastic IP has arrived", BOUND, || {
            let address = &lab.ask(&Request::Addresses)[0];
            holds(address["member"].is_string() && address["member"] == address["effective_member"], || {
                address.to_string()
            })
        });
        lab.wait_for_status("az-a", "steady", |status| status.state == "steady");
        assert!(
            refusal(&lab, "internet", &["--port", "8080"]).contains("connections are reset: 203.0.113.10")
        );
        let (code, page) = drill(&lab, "internet", &["--port", "8080", "--force"]);
        let legs = page["moves"].as_array().map_or_default(Vec::as_slice);
        // With zonal routing a single Elastic IP has no reason to return.
        assert_eq!((code, legs.len()), (Some(0), moves), "{page}");
        for leg in legs {
            assert!(leg["held_broken"] == 10 && leg["route_lag_ms"].as_u64().unwrap() >= 500, "{leg}");
        }
    }
}

/// The measured lag must include the time in which the new path drops packets.
#[test]
#[ignore = "variant: it drills one more case, and each drill takes half a minute"]
fn a_drill_tolerates_a_slow_call() {
    const DROP_TIME: Duration = Duration::from_secs(8);
    let lab =
        Lab::up_with("drillhole", &["--elastic-ips", "1", "--no-overlay", "--set", "policy.min_hold_s=1"]);
    let holder = || lab.ask(&Request::Addresses)[0]["member"].clone();
    until("the Elastic IP answers", BOUND, || lab.get("internet", "203.0.113.10:8080", "/"));
    lab.wait_for_status("az-a", "steady", |status| status.state == "steady");
    let first = holder();
    let nft = |rules: &str| lab.ok(&["ns", "internet", "--", "nft", rules]);
    let (code, page) = std::thread::scope(|scope| {
        let running = scope.spawn(|| drill(&lab, "internet", &["--port", "8080", "--force"]));
        until("the Elastic IP has moved", BOUND, || holds(holder() != first, || first.to_string()));
        nft("table ip hole { chain in { type filter hook input priority 0; ip saddr 203.0.113.10 drop; }; }");
        std::thread::sleep(DROP_TIME);
        // The call for the move back times out once.
        lab.ok(&["ec2", "hang", "--action", "AssociateAddress", "--times", "1"]);
        nft("delete table ip hole");
        running.join().unwrap()
    });
    assert_eq!((code, holder()), (Some(0), first), "{page}");
    assert!(page["moves"][0]["route_lag_ms"].as_u64().unwrap() >= 6_000, "{page}");
    assert_eq!(page["moves"][1]["has_followed"], true, "{page}");
}
