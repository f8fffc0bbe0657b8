//! A member's data directory is restored from a backup while the other members keep running.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use vip_lab::control::Request;

use crate::lab::{BOUND, Lab, holds, until};
use crate::status::others;

/// A leader adds no member in the first 10 s of its term. The other steps get the usual timeout.
const JOIN_BOUND: Duration = Duration::from_secs(20);

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status().unwrap();
    assert!(copied.success(), "{} to {}", from.display(), to.display());
}

/// Starts `member` with a copy of its data directory that lacks entries which it has acknowledged.
fn restore(lab: &Lab, owner: &str, member: &str) {
    let (data, backup) = (lab.dir.join(member).join("data"), lab.dir.join("backup"));
    lab.ok(&["stop", member, "--only", "vipd"]);
    copy(&data, &backup);
    lab.ok(&["start", member, "--only", "vipd"]);
    lab.steady();
    for order in ["drain", "undrain", "drain", "undrain"] {
        let (code, answer) = lab.vipctl_json(owner, &[order, others(owner)[1]]);
        assert_eq!(code, 0, "{answer}");
    }
    // Wait until the member has acknowledged these entries.
    lab.wait_for_status(owner, "no member lags behind", |s| s.members.iter().all(|m| m.lag == 0));

    lab.ok(&["stop", member, "--only", "vipd"]);
    std::fs::remove_dir_all(&data).unwrap();
    copy(&backup, &data);
    lab.ok(&["start", member, "--only", "vipd"]);
}

#[test]
#[ignore = "release: it needs vipd-faults"]
fn fault_89_a_restored_member_starts_over() {
    let lab = Lab::up("restored");
    let owner = lab.steady();
    let member = others(&owner)[0];
    let before = lab.status(&owner).unwrap().member(member).incarnation.clone();
    restore(&lab, &owner, member);
    lab.wait_for_log(member, "this data directory is an older copy of itself");
    lab.wait_for_log(&owner, "its data directory is an older copy of itself");
    until("it is a voter again, with a directory of its own", JOIN_BOUND, || {
        let status = lab.status(&owner)?;
        let back = status.member(member);
        let joined = status.state == "steady" && back.voter && back.lag == 0 && back.incarnation != before;
        holds(joined, || format!("{status:?}"))
    });
    assert!(lab.dir.join(member).join("data/set-aside/db").is_dir(), "the old data is kept");
    assert_eq!(lab.status(&owner).unwrap().owner.as_ref(), Some(&owner), "the VIP did not move");
    let (code, moved) = lab.vipctl_json(&owner, &["transfer-leader", "--to", member]);
    assert_eq!((code, &moved["to"]), (0, &member.into()), "{moved}");
}

/// Stops vipd while it is paused at the fault point `point`, just before it starts over. `is_deferred` says whether the
/// signal takes effect only after the pause.
fn stop_while_starting_over(name: &str, point: &str, is_deferred: bool) {
    let lab = Lab::up_with_fault_points(name);
    let owner = lab.steady();
    let member = others(&owner)[0];
    lab.arm(member, point, "pause");
    restore(&lab, &owner, member);
    lab.wait_for_hit(member, point, 1);
    let stop = lab.run(&["stop", member, "--only", "vipd", "--wait", if is_deferred { "1" } else { "10" }]);
    assert_eq!(stop.status.success(), !is_deferred);
    if is_deferred {
        lab.disarm(member, point);
    }
    until("vipd has exited", BOUND, || {
        let status = lab.ask(&Request::Status);
        let is_it = |p: &Value| p["member"] == member && p["process"] == "vipd" && p["exit"]["code"] == 0;
        holds(status["processes"].as_array().unwrap().iter().any(is_it), || status.to_string())
    });
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn starting_over_keeps_a_stop_signal() {
    stop_while_starting_over("overstop", "start.over", true);
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn the_exec_keeps_a_stop_signal() {
    stop_while_starting_over("execstop", "start.exec", false);
}
