//! `vipctl drill` on the client's host, with an EC2 whose delays are known.

use serde_json::Value;

use crate::lab::{Lab, text};
use crate::status::others;

fn drill(lab: &Lab, on: &str, more: &[&str]) -> (Option<i32>, Value) {
    let mut command = lab.command(&["ns", on, "--", env!("CARGO_BIN_EXE_vipctl"), "-o", "json"]);
    command.args(["--endpoint", "https://10.0.1.10:7401", "--ca", "ca.pem"]).current_dir(lab.dir.join("pki"));
    command.args(["--cert", "operator-lab.pem", "--key", "operator-lab.key", "drill"]);
    let output = command.args(more).output().unwrap();
    let page = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output.stderr)));
    (output.status.code(), page)
}

fn refusal(lab: &Lab, on: &str, more: &[&str]) -> String {
    let (code, page) = drill(lab, on, more);
    assert_eq!(code, Some(4), "{page}");
    page["error"]["cause"].as_str().unwrap().to_owned()
}

#[test]
fn a_drill_measures_ec2_and_the_routes_and_leaves_the_vip_where_it_was() {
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
    lab.routes_are_on(&owner).unwrap();

    lab.ok(&["ec2", "lag", "600000"]);
    let (code, page) = drill(&lab, "client", &["--port", "8080", "--wait", "3s"]);
    assert_eq!((code, &page["moves"][0]["has_followed"]), (Some(1), &false.into()), "{page}");
}

#[test]
fn a_drill_reports_the_connections_that_a_move_breaks() {
    let lab = Lab::up("drillbad");
    lab.relay_is_ready();
    for member in crate::lab::MEMBERS {
        let rule =
            "table inet closed { chain in { type filter hook input priority 0; udp dport 7400 drop; }; }";
        lab.inside(member, &["nft", rule]);
    }
    let owner = lab.steady();
    crate::lab::until("the closed port is known", crate::lab::BOUND, || {
        let (_, would) = lab.vipctl_json(&owner, &["transfer-leader", "--dry-run"]);
        crate::lab::holds(would["warnings"][0].is_string(), || would.to_string())
    });
    assert!(refusal(&lab, "client", &["--port", "8080"]).contains("UDP"));
    for protocol in [&["--path", "/"][..], &["--tcp"]] {
        lab.steady();
        let (code, page) = drill(&lab, "client", &[&["--port", "8080", "--force"], protocol].concat());
        assert_eq!((code, &page["moves"][0]["held_broken"]), (Some(1), &10.into()), "{page}");
    }
}
