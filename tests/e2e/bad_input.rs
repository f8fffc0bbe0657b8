//! Invalid input is refused with a cause, a next step and the documented exit code.

use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;
use vip_lab::control::Request;
use vipd_testkit::verbs::TO_A_MEMBER;

use crate::harness::config::VALID_CONFIG;
use crate::harness::lab::{BOUND, Lab, text};
use crate::harness::status::others;

fn check(file: &Path) -> Output {
    Command::new(env!("CARGO_BIN_EXE_vipd")).arg("--check").arg("--config").arg(file).output().unwrap()
}

/// Runs `vipd --check` on the valid configuration with `from` replaced by `to`. Returns the exit code and all output.
fn check_edited_config(from: &str, to: &str) -> (i32, String) {
    assert!(VALID_CONFIG.contains(from));
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("vipd.toml");
    std::fs::write(&file, VALID_CONFIG.replace("DIR", &dir.path().display().to_string()).replace(from, to))
        .unwrap();
    let output = check(&file);
    (output.status.code().unwrap(), text(&output.stdout) + &text(&output.stderr))
}

/// Also covers FAULTS 59.
#[test]
fn fault_58_config_errors_name_line_and_column() {
    let (code, said) = check_edited_config("cluster", "cluster");
    assert_eq!(code, 0, "{said}");
    let (code, said) = check_edited_config("[tls]\ninsecure", "[tls]\nsecure = false\ninsecure");
    assert_eq!(code, 2, "{said}");
    assert!(said.contains("vipd.toml:22:1") && said.contains("secure"), "{said}");
    assert!(said.contains("the keys of this table are"), "{said}");
    let (code, said) = check_edited_config("192.168.77.10/32", "192.168.77.10/24");
    assert_eq!(code, 2, "{said}");
    assert!(said.contains("vipd.toml:13:") && said.contains("/32"), "{said}");
    let missing = check(Path::new("/nowhere/vipd.toml"));
    let said = text(&missing.stderr);
    assert_eq!(missing.status.code(), Some(2), "{said}");
    assert!(said.contains("/nowhere/vipd.toml"), "{said}");
}

#[test]
fn fault_74_vipd_needs_cap_net_admin() {
    let dir = tempfile::tempdir().unwrap();
    let (file, data) = (dir.path().join("vipd.toml"), dir.path().join("data"));
    std::fs::write(&file, VALID_CONFIG.replace("DIR", &data.display().to_string())).unwrap();
    let drop = ["--bounding-set", "-net_admin", "--inh-caps", "-net_admin"];
    let output = Command::new("setpriv")
        .args(drop)
        .args(["timeout", "10", env!("CARGO_BIN_EXE_vipd"), "--config"])
        .arg(&file)
        .output()
        .unwrap();
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(said.contains("CAP_NET_ADMIN is missing") && said.contains("AmbientCapabilities"), "{said}");
    assert!(!data.exists(), "nothing was begun");
}

#[test]
fn a_missing_endpoint_exits_5() {
    let output = Command::new(env!("CARGO_BIN_EXE_vipctl"))
        .args(["--endpoint", "unix:/nowhere/admin.sock", "-o", "json", "status"])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(5));
    assert_cause_and_next(
        &serde_json::from_slice(&output.stdout).unwrap(),
        "unreachable",
        "/nowhere/admin.sock",
    );
}

fn assert_cause_and_next(json: &Value, kind: &str, word: &str) {
    let error = &json["error"];
    assert_eq!(error["kind"], kind, "{json}");
    assert!(error["cause"].as_str().is_some_and(|c| c.contains(word)), "{word} in {json}");
    assert!(error["next"].as_str().is_some_and(|n| !n.is_empty()), "{json}");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_54_an_invalid_transfer_exits_4() {
    let lab = Lab::up("refuse");
    let owner = lab.steady();
    let follower = others(&owner)[0];
    let before = lab.status(&owner).unwrap();
    for asked in [owner.as_str(), follower] {
        for to in ["az-z", "no such name", &owner] {
            let (code, json) = lab.vipctl_json(asked, &["transfer-leader", "--to", to]);
            assert_eq!(code, 4, "{json}");
            assert_cause_and_next(&json, "refused", if to == "no such name" { "" } else { to });
        }
    }
    // A transfer to an unhealthy member is refused too.
    lab.ok(&["kill", follower, "--only", "haproxy"]);
    lab.wait_for_status(&owner, "one is unhealthy", |s| s.state == "degraded");
    let (code, json) = lab.vipctl_json(&owner, &["transfer-leader", "--to", follower]);
    assert_eq!(code, 4, "{json}");
    assert_cause_and_next(&json, "refused", follower);
    let after = lab.status(&owner).unwrap();
    assert_eq!(
        (after.epoch, after.term, after.owner),
        (before.epoch, before.term, before.owner),
        "nothing changed"
    );
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_69_status_without_a_majority_exits_3() {
    let lab = Lab::up("quorum");
    let owner = lab.steady();
    let [one, two] = others(&owner)[..] else { unreachable!() };
    lab.ok(&["kill", one]);
    lab.ok(&["kill", two]);
    lab.wait_for_status(&owner, "no majority", |s| s.state == "no-quorum");
    let (code, json) = lab.vipctl_json(&owner, &["status"]);
    assert_eq!((code, &json["owner"]), (3, &owner.as_str().into()), "{json}");
    assert_eq!(json["members"].as_array().map(Vec::len), Some(3), "{json}");
    let (code, json) = lab.vipctl_json(&owner, &["transfer-leader", "--to", one]);
    assert_eq!(code, 3, "{json}");
    assert_cause_and_next(&json, "no-quorum", "");
    // Changes of the membership are refused too.
    for verb in TO_A_MEMBER.into_iter().filter(|verb| verb[0] == "member" && verb[1] != "list") {
        let (code, json) = lab.vipctl_json(&owner, verb);
        assert_eq!(code, 3, "{verb:?}: {json}");
        assert_cause_and_next(&json, "no-quorum", "");
    }
    // A follower without a majority gives the same error.
    lab.ok(&["start", one]);
    lab.ok(&["kill", &owner]);
    lab.wait_for_status(one, "no majority", |s| s.state == "no-quorum");
    let (code, json) = lab.vipctl_json(one, &["transfer-leader"]);
    assert_eq!(code, 3, "{json}");
    assert_cause_and_next(&json, "no-quorum", "");
}

/// A follower forwards commands to the leader. If every vipd is frozen, each command fails within its timeout.
#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_69_commands_to_frozen_members_time_out() {
    let lab = Lab::up("still");
    let owner = lab.steady();
    let follower = others(&owner)[0];
    lab.wait_until_accepts_moves(&owner, follower);
    let (code, would) = lab.vipctl_json(follower, &["transfer-leader", "--to", follower, "--dry-run"]);
    assert_eq!((code, &would["from"]), (0, &owner.as_str().into()), "{would}");
    assert_eq!(lab.vipctl_json(follower, &["status"]).1["seen_by"], owner.as_str());

    lab.ok(&["freeze", "all", "--only", "vipd"]);
    for verb in TO_A_MEMBER {
        let started = std::time::Instant::now();
        let (code, json) = lab.vipctl_json(follower, &[verb, &["--timeout", "1s"]].concat());
        assert_eq!(code, 5, "{verb:?}: {json}");
        // The only endpoint gets half of the 1 s timeout. With the default of 5 s it would get 2000 ms.
        assert_cause_and_next(&json, "unreachable", "no answer within 500 ms");
        assert!(started.elapsed() < BOUND, "{verb:?}: {:?}", started.elapsed());
    }
    lab.ok(&["continue", "all", "--only", "vipd"]);
    lab.steady();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_59_a_vip_inside_the_vpc_exits_2() {
    let lab = Lab::up_with(
        "incidr",
        &["--no-vipd", "--set", "tls.insecure=true", "--set", "vip.addresses=[\"10.0.77.10/32\"]"],
    );
    let file = lab.dir.join("az-a/vipd.toml").display().to_string();
    let ended =
        lab.run(&["ns", "az-a", "--", "timeout", "10", env!("CARGO_BIN_EXE_vipd"), "--config", &file]);
    let said = text(&ended.stderr);
    assert_eq!(ended.status.code(), Some(2), "{said}");
    assert!(said.contains("10.0.77.10/32 lies inside the VPC's CIDR 10.0.0.0/16"), "{said}");
    assert!(said.contains("choose an address outside"), "{said}");
}

/// A member does not ask IMDS if its file names its zone and interface. It then learns the VPC's CIDRs from the route
/// tables.
#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_59_the_vpc_check_needs_no_imds() {
    let lab = Lab::up_with(
        "incidreni",
        &["--no-vipd", "--set", "tls.insecure=true", "--set", "vip.addresses=[\"10.0.77.10/32\"]"],
    );
    lab.ok(&["config", "--set", "az-a:aws.eni=\"eni-0a\""]);
    let file = lab.dir.join("az-a/vipd.toml");
    let text_of_it = std::fs::read_to_string(&file).unwrap();
    assert!(text_of_it.contains("eni = \"eni-0a\"") && text_of_it.contains("zone = "), "{text_of_it}");
    let ended = lab.run(&[
        "ns",
        "az-a",
        "--",
        "timeout",
        "10",
        env!("CARGO_BIN_EXE_vipd"),
        "--config",
        &file.display().to_string(),
    ]);
    let said = text(&ended.stderr);
    assert_eq!(ended.status.code(), Some(2), "{said}");
    assert!(said.contains("10.0.77.10/32 lies inside the VPC's CIDR 10.0.0.0/16"), "{said}");
    // vipd must leave no blackhole rule. The rule would outlive vipd, and drop the packets for a real address of the
    // VPC.
    let rules = lab.run(&["ns", "az-a", "--", "ip", "rule"]);
    assert!(rules.status.success() && !text(&rules.stdout).contains("10.0.77.10"), "{}", text(&rules.stdout));
}

#[test]
#[ignore = "release: it tests stored data"]
fn fault_08_a_locked_data_directory_exits_2() {
    let lab = Lab::up("second");
    lab.steady();
    let processes = lab.ask(&Request::Status)["processes"].clone();
    let holder =
        processes.as_array().unwrap().iter().find(|p| p["member"] == "az-a" && p["process"] == "vipd");
    let pid = holder.unwrap()["pid"].to_string();
    let file = lab.dir.join("az-a/vipd.toml").display().to_string();
    let second =
        lab.run(&["ns", "az-a", "--", "timeout", "10", env!("CARGO_BIN_EXE_vipd"), "--config", &file]);
    let said = text(&second.stderr);
    assert_eq!(second.status.code(), Some(2), "{said}");
    assert!(said.contains(&pid) && said.contains("data"), "names {pid}: {said}");
    lab.steady();
}
