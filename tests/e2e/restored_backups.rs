//! Data directories are restored from backups, or emptied, while another member keeps running.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use vip_lab::control::Request;

use crate::harness::lab::{BOUND, Lab, holds, text, until};
use crate::harness::status::others;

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
#[ignore = "variant: a tier has the main case"]
fn starting_over_keeps_a_stop_signal() {
    stop_while_starting_over("overstop", "start.over", true);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn the_exec_keeps_a_stop_signal() {
    stop_while_starting_over("execstop", "start.exec", false);
}

/// Kills the owner, and checks that a client is served by its successor.
fn fail_over(lab: &Lab) {
    let owner = lab.steady();
    lab.ok(&["kill", &owner]);
    lab.client_reaches(&lab.wait_for_takeover_from(&owner));
}

#[test]
#[ignore = "release: it tests stored data"]
fn a_restored_majority_catches_up() {
    let lab = Lab::up("restored2");
    let owner = lab.steady();
    let backup = |member: &str| lab.dir.join(format!("backup-{member}"));
    for member in others(&owner) {
        lab.ok(&["freeze", member, "--only", "vipd"]);
        copy(&lab.dir.join(member).join("data"), &backup(member));
        lab.ok(&["continue", member, "--only", "vipd"]);
    }
    let owner_then = lab.steady();
    let drained = *others(&owner).iter().find(|member| **member != owner_then).unwrap();
    for order in [&["pause"][..], &["resume"], &["drain", drained]] {
        assert_eq!(lab.vipctl_json(&owner, order).0, 0);
    }
    // The members learn each other's counts of saved changes from the next reports.
    lab.wait_for_status(&owner, "no member lags behind", |s| s.members.iter().all(|m| m.lag == 0));
    for member in others(&owner) {
        lab.ok(&["kill", member, "--only", "vipd"]);
    }
    for member in others(&owner) {
        let data = lab.dir.join(member).join("data");
        std::fs::remove_dir_all(&data).unwrap();
        copy(&backup(member), &data);
        lab.ok(&["start", member, "--only", "vipd"]);
    }
    until("the cluster is steady, and still has the drain", JOIN_BOUND, || {
        let status = lab.status(drained)?;
        holds(status.state == "steady" && status.member(drained).drained, || format!("{status:?}"))
    });
    assert_eq!(lab.vipctl_json(&owner, &["undrain", drained]).0, 0);
    fail_over(&lab);
}

#[test]
#[ignore = "release: it restores two members, and restarts all three"]
fn a_rebuild_names_the_lost_drain_or_its_failure() {
    let lab = Lab::up("rebuild");
    let (intact, restored) = ("az-a", others("az-a"));
    let (data, backup) = (
        |member: &str| lab.dir.join(member).join("data"),
        |member: &str| lab.dir.join(format!("backup-{member}")),
    );
    lab.steady();
    lab.ok(&["kill", "all", "--only", "vipd"]);
    restored.iter().for_each(|member| copy(&data(member), &backup(member)));
    lab.ok(&["start", "all", "--only", "vipd"]);
    let drained = *restored.iter().find(|member| **member != lab.steady()).unwrap();
    lab.ok(&["vipctl", intact, "--", "drain", drained]);
    lab.wait_for_status(intact, "no member lags behind", |s| s.members.iter().all(|m| m.lag == 0));
    lab.ok(&["kill", "all", "--only", "vipd"]);
    for member in &restored {
        std::fs::remove_dir_all(data(member)).unwrap();
        copy(&backup(member), &data(member));
        lab.ok(&["start", member, "--only", "vipd"]);
    }
    lab.wait_for_status(drained, "the restored members have an owner", |s| {
        s.owner.is_some() && s.state == "degraded"
    });
    // The intact member must not win an election with its higher term.
    for to in restored.iter().cycle().take(6) {
        lab.wait_for_status(to, "no quarantine", |s| restored.iter().all(|m| !s.member(m).quarantined));
        until("the VIP moves", BOUND, || {
            let (code, answer) = lab.vipctl_json(to, &["transfer-leader", "--to", to]);
            holds(code == 0 || lab.status(to)?.owner.as_deref() == Some(to), || answer.to_string())
        });
    }

    // A link to a missing directory keeps vipd from creating its marker.
    let marker = data(intact).join("diverged");
    lab.ok(&["cut", intact, "--from", "members"]);
    lab.ok(&["start", intact, "--only", "vipd"]);
    lab.wait_for_status(intact, "it has opened its data", |s| s.state == "no-quorum");
    std::os::unix::fs::symlink("missing/file", &marker).unwrap();
    lab.ok(&["heal", intact]);
    lab.wait_for_log(intact, "cannot be rebuilt");
    lab.wait_for_status(drained, "the rebuild fails", |s| s.has_problem("ledger-differs", intact));
    let log = lab.vipd_log(intact);
    assert_eq!(log.matches("cannot be rebuilt: ").count(), 1);
    assert_eq!(log.matches(&format!("drained={drained} paused=false")).count(), 1, "{log}");

    let _ = std::fs::remove_file(marker);
    lab.wait_for_log(intact, &format!("the owner's ledger lacks the drain of {drained}"));
    assert!(std::fs::read_to_string(data(intact).join("dropped-ledger.json")).unwrap().contains(drained));
    fail_over(&lab);
}

/// Follows "A majority is lost for good" in RARE-TASKS.md, to which `status` points.
#[test]
#[ignore = "release: it forms two clusters"]
fn the_advice_after_an_emptied_majority_works() {
    let lab = Lab::up("emptied2");
    let survivor = lab.steady();
    let emptied = others(&survivor);
    let stop_and_empty = |member: &str| {
        lab.ok(&["kill", member, "--only", "vipd"]);
        std::fs::remove_dir_all(lab.dir.join(member).join("data")).unwrap();
    };
    emptied.iter().for_each(|member| stop_and_empty(member));
    lab.ok(&["start", "all", "--only", "vipd"]);
    until("status advises a new cluster", JOIN_BOUND, || {
        let page = text(&lab.vipctl(&survivor, &["status"]).stdout);
        let advice = format!("bootstrap a new cluster on {survivor}");
        holds(page.contains("have lost their data") && page.contains(&advice), || page.clone())
    });
    assert!(!lab.vipd_log(emptied[0]).contains("forward request"), "openraft's words reach the journal");

    emptied.iter().for_each(|member| stop_and_empty(member));
    stop_and_empty(&survivor);
    let file = lab.dir.join(&survivor).join("vipd.toml");
    let mut config: toml::Table = std::fs::read_to_string(&file).unwrap().parse().unwrap();
    let members = config["members"].as_array_mut().unwrap();
    let lost: Vec<_> = members.extract_if(.., |member| member["name"].as_str() != Some(&survivor)).collect();
    std::fs::write(&file, config.to_string()).unwrap();
    lab.ok(&["start", &survivor, "--only", "vipd"]);
    lab.wait_for_status(&survivor, "a cluster of one has formed", |status| status.owner.is_some());
    for member in &lost {
        let (name, peer) = (member["name"].as_str().unwrap(), member["peer"].as_str().unwrap());
        lab.ok(&["start", name, "--only", "vipd"]);
        until("the member is added", JOIN_BOUND, || {
            let (code, answer) = lab.vipctl_json(&survivor, &["member", "add", name, "--peer", peer]);
            holds(code == 0, || answer.to_string())
        });
        until("the member is promoted", JOIN_BOUND, || {
            let (code, answer) = lab.vipctl_json(&survivor, &["member", "promote", name]);
            holds(code == 0, || answer.to_string())
        });
    }
    fail_over(&lab);
}
