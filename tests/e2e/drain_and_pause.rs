//! Tests of drain, undrain, pause, resume and failback. A drain or a pause lasts until it is revoked.

use serde_json::{Value, json};

use crate::harness::lab::{BOUND, Lab, holds, until};
use crate::harness::status::{Status, others};

fn drained(status: &Status) -> Vec<&str> {
    status.members.iter().filter(|m| m.drained).map(|m| m.name.as_str()).collect()
}

/// Asserts that a command is refused with exit code 4, this reason and a next step.
fn assert_refused(lab: &Lab, member: &str, arguments: &[&str], reason: &str) {
    let (code, json) = lab.vipctl_json(member, arguments);
    assert_is_refusal((code, &json), reason);
}

fn assert_is_refusal((code, json): (i32, &Value), reason: &str) {
    let error = &json["error"];
    assert_eq!((code, &error["kind"]), (4, &"refused".into()), "{json}");
    assert!(error["cause"].as_str().is_some_and(|c| c.contains(reason)), "{reason} in {json}");
    assert!(error["next"].as_str().is_some_and(|n| !n.is_empty()), "{json}");
}

fn vipctl_ok(lab: &Lab, member: &str, arguments: &[&str]) -> Value {
    let (code, json) = lab.vipctl_json(member, arguments);
    assert_eq!(code, 0, "{arguments:?}: {json}");
    json
}

#[test]
#[ignore = "release: it tests stored data"]
fn fault_54_and_69_a_drained_member_never_owns() {
    let lab = Lab::up("drain");
    let first = lab.steady();
    let load = lab.load(&first);
    // A follower delegates the command to the leader.
    let asked = others(&first)[0];
    let answer = vipctl_ok(&lab, asked, &["drain", &first]);
    let second = answer["last_move"]["to"].as_str().unwrap_or_else(|| panic!("no move: {answer}")).to_owned();
    lab.routes_point_to(&second).unwrap();
    assert_eq!(answer["drained"], json!([first]));
    let moved = &answer["last_move"];
    assert_eq!((&moved["kind"], &moved["from"]), (&"switchover".into(), &first.as_str().into()));
    assert_eq!(moved["reason"], format!("{first} is drained"));
    load.end(&lab, &second).assert_resets_only_at_swaps(&lab, "drain", &second);
    lab.wait_for_address_removal(&first);

    // Every member knows of the drain, and the drained member is refused as a target.
    for member in [&first, &second] {
        lab.wait_for_status(member, "it is drained, all else is well", |s| {
            s.state == "steady" && drained(s) == [&first]
        });
    }
    assert_refused(&lab, &first, &["transfer-leader", "--to", &first], "is drained");
    lab.gauge_is(&first, "vipd_may_own", Some("0"));
    lab.gauge_is(&second, "vipd_may_own", Some("1"));

    // If the owner dies, the third member takes over, whichever member is elected first.
    let third = others(&first).into_iter().find(|m| *m != second).unwrap();
    lab.ok(&["kill", &second]);
    assert_eq!(lab.wait_for_takeover_from(&second), third);
    assert_refused(&lab, third, &["drain", third], "no other member can become the owner");
    lab.ok(&["start", &second]);
    lab.steady();

    // The drain survives a restart of every vipd.
    lab.ok(&["kill", "all", "--only", "vipd"]);
    lab.ok(&["start", "all", "--only", "vipd"]);
    assert_eq!(lab.steady(), third);
    lab.wait_for_status(&first, "it is drained still", |s| drained(s) == [&first]);
    assert_eq!(vipctl_ok(&lab, &first, &["undrain", &first])["drained"], json!([]));
    lab.wait_for_status(third, "no quarantine", |s| s.members.iter().all(|m| !m.quarantined));
    vipctl_ok(&lab, &second, &["transfer-leader", "--to", &first]);
    assert_eq!(lab.steady(), first);
    lab.assert_fenced();
}

/// The member's last report is less than a second old, but its closed lifeline shows that it is dead.
#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_54_a_just_killed_member_is_no_target() {
    let lab = Lab::up("deadtarget");
    let first = lab.steady();
    let [dead, left] = others(&first)[..] else { panic!() };
    lab.gauge_is(&first, "vipd_lifelines", Some("2"));
    lab.ok(&["kill", dead, "--only", "vipd"]);
    assert_refused(&lab, &first, &["transfer-leader", "--to", dead], "does not answer");
    let moved = vipctl_ok(&lab, &first, &["transfer-leader"]);
    assert_eq!((&moved["to"], &moved["kind"]), (&left.into(), &"switchover".into()));
    lab.assert_fenced();
}

/// Only a dead or stopping leader, or a forced transfer, moves the VIP.
#[test]
fn a_pause_holds_the_vip() {
    let lab = Lab::up("pause");
    let first = lab.steady();
    let [asked, other] = others(&first)[..] else { unreachable!() };
    assert_eq!(vipctl_ok(&lab, asked, &["pause"])["paused"], true);
    let status = lab.wait_for_status(other, "paused", |s| s.state == "paused");
    assert!(status.problems.iter().any(|p| p.starts_with("paused since 20")), "{status:?}");
    lab.gauge_is(other, "vipd_paused", Some("1"));
    assert_refused(&lab, asked, &["transfer-leader"], "paused");
    assert_refused(&lab, asked, &["drain", &first], "paused");

    // During a pause, a dead HAProxy does not move the VIP.
    lab.ok(&["kill", &first, "--only", "haproxy"]);
    let unhealthy = |s: &Status| s.problems.iter().any(|p| p.contains("unhealthy"));
    let status = lab.wait_for_status(asked, "the owner is unhealthy", unhealthy);
    assert_eq!((status.state.as_str(), status.owner.as_deref()), ("paused", Some(first.as_str())));
    vipctl_ok(&lab, asked, &["resume"]);
    lab.gauge_is(other, "vipd_paused", Some("0"));
    let second = lab.wait_for_takeover_from(&first);
    lab.ok(&["start", &first, "--only", "haproxy"]);
    lab.steady();

    // A dead leader still causes a failover, and a stopping leader still hands over.
    vipctl_ok(&lab, asked, &["pause"]);
    lab.ok(&["kill", &second]);
    let third = lab.wait_for_takeover_from(&second);
    let moved = lab.status(&third).unwrap().last_move.unwrap();
    assert_eq!(moved["kind"], "failover");
    lab.ok(&["start", &second]);
    lab.wait_for_status(&third, "all are back", |s| s.state == "paused" && s.problems.len() == 1);
    assert_eq!(lab.json(&["stop", &third, "--only", "vipd"])[0]["exit_code"], 0);
    let fourth = lab.wait_for_takeover_from(&third);
    let moved = lab.status(&fourth).unwrap().last_move.unwrap();
    assert_eq!((&moved["kind"], &moved["from"]), (&"switchover".into(), &third.as_str().into()));

    // An operator can force a transfer, but not to a member that has just started.
    lab.ok(&["start", &third, "--only", "vipd"]);
    let back = |s: &Status| s.state == "paused" && s.problems.len() == 1;
    lab.wait_for_status(&fourth, "all are back", back);
    let (code, answer) =
        lab.vipctl_json(&fourth, &["transfer-leader", "--to", &third, "--force", "--dry-run"]);
    if lab.status(&fourth).unwrap().member(&third).quarantined {
        assert_is_refusal((code, &answer), "has just started");
    }
    lab.wait_for_status(&fourth, "no quarantine", |s| s.members.iter().all(|m| !m.quarantined));
    vipctl_ok(&lab, &fourth, &["transfer-leader", "--to", &third, "--force"]);
    lab.routes_point_to(&third).unwrap();
    assert_eq!(lab.status(&third).unwrap().state, "paused");
    lab.assert_fenced();
}

/// The ledger stores the pause, as it does a drain.
#[test]
#[ignore = "release: it tests stored data"]
fn a_pause_survives_restarts() {
    let lab = Lab::up("pausekept");
    let first = lab.steady();
    let [asked, other] = others(&first)[..] else { unreachable!() };
    let since = vipctl_ok(&lab, asked, &["pause"])["paused_since"].clone();
    assert!(since.as_str().is_some_and(|at| at.starts_with("20")), "{since}");
    lab.wait_for_status(other, "paused", |s| s.state == "paused");
    lab.ok(&["kill", "all", "--only", "vipd"]);
    lab.ok(&["start", "all", "--only", "vipd"]);
    let back =
        |s: &Status| s.state == "paused" && s.problems.len() == 1 && s.members.iter().all(|m| m.reachable);
    let status = lab.wait_for_status(other, "paused still, and all are back", back);
    assert_eq!(status.owner.as_deref(), Some(first.as_str()), "{status:?}");
    assert_eq!(vipctl_ok(&lab, other, &["pause"])["paused_since"], since, "since the first");
    // The pause is also still in force: a transfer is refused, and a dead HAProxy moves nothing.
    assert_refused(&lab, asked, &["transfer-leader"], "paused");
    lab.ok(&["kill", &first, "--only", "haproxy"]);
    let unhealthy = |s: &Status| s.problems.iter().any(|p| p.contains("unhealthy"));
    let status = lab.wait_for_status(asked, "the owner is unhealthy", unhealthy);
    assert_eq!((status.state.as_str(), status.owner.as_deref()), ("paused", Some(first.as_str())));
    lab.wait_for_status(asked, "no quarantine", |s| s.members.iter().all(|m| !m.quarantined));
    vipctl_ok(&lab, asked, &["resume"]);
    lab.wait_for_takeover_from(&first);
    lab.assert_fenced();
}

#[test]
fn failback_returns_to_the_highest_priority() {
    let sets = [
        "--set",
        "policy.failback=true",
        "--set",
        "policy.min_hold_s=3",
        "--set",
        "members.az-b.priority=200",
    ];
    let lab = Lab::up_with("failback", &sets);
    lab.wait_for_status("az-a", "steady on az-b", |s| {
        s.state == "steady" && s.owner.as_deref() == Some("az-b")
    });
    lab.ok(&["kill", "az-b"]);
    lab.wait_for_takeover_from("az-b");
    lab.ok(&["start", "az-b"]);
    let words = "before it goes back to az-b: failback: az-b has priority 200";
    let waits = |s: &Status| s.state == "steady" && s.problems.iter().any(|p| p.contains(words));
    lab.wait_for_status("az-a", "steady, and it will go back", waits);
    let status = lab.wait_for_status("az-a", "steady on az-b", |s| {
        s.state == "steady" && s.owner.as_deref() == Some("az-b")
    });
    let moved = status.last_move.unwrap();
    let reason = moved["reason"].as_str().unwrap();
    assert!(reason.starts_with("failback: az-b has priority 200"), "{moved}");
    assert_eq!(moved["kind"], "switchover");
    lab.client_reaches("az-b");
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_69_orders_without_a_majority_exit_3() {
    let lab = Lab::up("orders");
    let owner = lab.steady();
    let [one, two] = others(&owner)[..] else { unreachable!() };
    lab.ok(&["kill", one]);
    lab.ok(&["kill", two]);
    lab.wait_for_status(&owner, "no majority", |s| s.state == "no-quorum");
    for verb in [&["drain", one][..], &["drain", &owner], &["undrain", one], &["pause"], &["resume"]] {
        let (code, json) = lab.vipctl_json(&owner, verb);
        assert_eq!((code, &json["error"]["kind"]), (3, &"no-quorum".into()), "{verb:?}: {json}");
    }
    lab.ok(&["kill", &owner]);
    let (code, json) = lab.vipctl_json(&owner, &["pause"]);
    assert_eq!((code, &json["error"]["kind"]), (5, &"unreachable".into()), "{json}");
    lab.ok(&["start", "all"]);
    lab.steady();
    until("no refused order is in force", BOUND, || {
        let status = lab.status(&owner)?;
        holds(drained(&status).is_empty() && !status.paused, || format!("{status:?}"))
    });
}
