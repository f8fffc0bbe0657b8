//! The log's filters and targets, as users write and read them.

use crate::harness::lab::{BOUND, Lab, holds, until};

#[test]
fn log_targets_use_the_library_paths() {
    let lab = Lab::up_with("logtargets", &["--no-vipd"]);
    let config = lab.dir.join("az-a/vipd.toml");
    let vipd = [env!("CARGO_BIN_EXE_vipd"), "--log-format", "json", "--config", config.to_str().unwrap()];
    let start = ["ns", "az-a", "--", "env", "VIPD_LOG=error,vipd_raft=debug", "timeout", "-s", "KILL", "3"];
    let output = lab.run(&[&start[..], &vipd].concat());
    let log = String::from_utf8_lossy_owned([output.stdout, output.stderr].concat());
    let lines = log.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let found: Vec<String> = lines.map(|line| line["target"].as_str().unwrap().to_owned()).collect();
    // The log is not empty, because a member that runs alone warns that it has no cluster yet.
    assert!(!found.is_empty() && found.iter().all(|target| target.starts_with("vipd_raft")), "{log}");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_lasting_fault_is_logged_once() {
    let lab = Lab::up_with("loglasts", &["--set", "aws.reconcile_s=1"]);
    let owner = lab.steady();
    let is_failed_read =
        |call: &&crate::calls::Call| call.outcome == "InternalError" && call.member.as_ref() == Some(&owner);
    lab.ok(&["ec2", "error", "InternalError", "--action", "DescribeRouteTables"]);
    until("five reads have failed", BOUND * 2, || {
        holds(lab.calls().iter().filter(is_failed_read).count() >= 5, String::new)
    });
    lab.ok(&["ec2", "clear"]);
    lab.wait_for_log(&owner, "the route tables can be read again");
    let log = lab.vipd_log(&owner);
    assert_eq!(log.matches("the route tables could not be read").count(), 1, "{log}");
}
