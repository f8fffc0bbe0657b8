//! Operators add, remove and replace members.

use serde_json::Value;

use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, until};
use crate::harness::membership::voters;
use crate::harness::status::others;

fn names(answer: &Value) -> Vec<&str> {
    answer["members"].as_array().unwrap().iter().map(|m| m["name"].as_str().unwrap()).collect()
}

#[test]
#[ignore = "release: it tests the fence"]
fn fault_49_a_removed_leader_hands_over_first() {
    let lab = Lab::up("removed");
    let old = lab.steady();
    let [asked, third] = others(&old)[..] else { panic!() };
    let load = lab.load(&old);
    // The command goes to a follower. The leader hands over, and its successor removes it.
    let answer = lab.member_command_ok(asked, &["remove", &old]);
    let moved = &answer["last_move"];
    assert_eq!((&moved["kind"], &moved["from"]), (&"switchover".into(), &old.as_str().into()), "{answer}");
    assert_eq!(names(&answer), others(&old), "{answer}");
    assert!(answer["warnings"][0].as_str().unwrap().contains("two voters only"), "{answer}");
    let owner = lab.wait_for_takeover_from(&old);
    load.end(&lab, &owner).assert_resets_only_at_swaps(&lab, "member remove of the owner", &owner);
    lab.wait_for_voters(asked, &[asked, third]);
    lab.wait_for_voters(third, &[asked, third]);
    // The removed member learns of its removal, reports it, and gives up the address.
    lab.wait_for_log(&old, "the cluster has removed this member");
    lab.wait_for_address_removal(&old);
    let its = lab.wait_for_status(&old, "it was removed", |s| s.member(&old).role == "removed");
    assert!(its.problems[0].contains("the cluster has removed"), "{its:?}");
    assert!(!its.member(&old).voter);
    // The removed member does not vote, so the two others lose their majority if one of them dies.
    let term = lab.status(&owner).unwrap().term;
    lab.ok(&["kill", &owner, "--only", "vipd"]);
    let left = if owner == asked { third } else { asked };
    lab.wait_for_status(left, "no majority", |s| s.state == "no-quorum");
    lab.ok(&["start", &owner, "--only", "vipd"]);
    let again = lab.wait_for_status(left, "steady", |s| s.state == "steady");
    assert!(again.term > term, "{again:?}");
    // The member stays removed after a restart, and can be added again with the same data directory.
    lab.ok(&["kill", &old, "--only", "vipd"]);
    lab.ok(&["start", &old, "--only", "vipd"]);
    until("the removed member answers", BOUND, || lab.status(&old).map(drop));
    lab.wait_for_voters(left, &[asked, third]);
    let peer = format!("10.0.{}.10:7400", 1 + MEMBERS.iter().position(|m| *m == old).unwrap());
    lab.member_command_ok(left, &["add", &old, "--peer", &peer]);
    lab.member_command_ok(left, &["promote", &old]);
    lab.wait_for_voters(&old, &MEMBERS);
    lab.wait_for_status(left, "no quarantine", |s| !s.member(&old).quarantined);
    let (code, moved) = lab.vipctl_json(left, &["transfer-leader", "--to", &old]);
    assert_eq!(code, 0, "{moved}");
    lab.client_reaches(&old);
    lab.assert_fenced();
}

/// The command goes to the owner itself, which hands over and then delegates the removal to the new leader.
#[test]
fn fault_49_an_owner_can_remove_itself() {
    let lab = Lab::up("removes");
    let old = lab.steady();
    let load = lab.load(&old);
    let answer = lab.member_command_ok(&old, &["remove", &old]);
    assert_eq!(answer["last_move"]["from"], old.as_str(), "{answer}");
    assert_eq!(names(&answer), others(&old), "{answer}");
    let owner = lab.wait_for_takeover_from(&old);
    load.end(&lab, &owner).assert_resets_only_at_swaps(&lab, "member remove on the owner", &owner);
    for member in others(&old) {
        lab.wait_for_voters(member, &others(&old));
    }
    lab.wait_for_address_removal(&old);
    lab.wait_for_status(&old, "it was removed", |s| s.member(&old).role == "removed");
    lab.client_reaches(&owner);
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_50_a_removal_must_keep_the_majority() {
    let lab = Lab::up("rmquorum");
    let owner = lab.steady();
    let [living, dead] = others(&owner)[..] else { panic!() };
    lab.ok(&["kill", dead, "--only", "vipd"]);
    lab.wait_for_status(&owner, "one is silent", |s| s.state == "degraded");
    let cause = "the cluster would lose its majority: 1 of 2 voters answer, 2 are needed";
    lab.assert_member_command_refused(living, &["remove", living], cause);
    lab.assert_member_command_refused(living, &["remove", &owner], cause);
    assert_eq!(lab.status(&owner).unwrap().owner, Some(owner.clone()), "nothing has moved");
    lab.wait_for_voters(&owner, &MEMBERS);
    let mut left = [owner.as_str(), living];
    left.sort_unstable();
    // The lag gauge of a removed member disappears, so that it raises no alert.
    let lag = format!("vipd_peer_lag_entries{{member=\"{dead}\"}}");
    lab.wait_for_status(&owner, "it lags", |s| s.member(dead).lag > 0);
    lab.member_command_ok(living, &["remove", dead]);
    assert_eq!(lab.wait_for_voters(&owner, &left).state, "steady");
    lab.gauge_is(&owner, &lag, None);
    lab.gauge_is(living, &lag, None);
    lab.client_reaches(&owner);
    lab.assert_fenced();
}

#[test]
#[ignore = "release: it tests the fence"]
fn fault_51_a_clone_is_refused() {
    // The fourth host runs as az-b, with an empty data directory. TLS is off, because a real clone would have the
    // certificate of az-b too.
    let mut more = vec!["--set", "az-d:member=az-b", "--set", "tls.insecure=true"];
    let az_d = ["name", "peer", "admin", "zone"].map(|key| format!("az-d:members.az-d.{key}="));
    more.extend(az_d.iter().flat_map(|set| ["--set", set]));
    let lab = Lab::up_with_a_newcomer("clone", &more);
    let owner = lab.steady();
    let before = lab.status(&owner).unwrap();
    lab.wait_for_log("az-d", "az-b is running at 10.0.2.10:7400 with another data directory");
    lab.assert_member_command_refused(
        &owner,
        &["add", "az-b", "--peer", "10.0.4.10:7400"],
        "az-b is a member already",
    );
    lab.assert_member_command_refused(
        &owner,
        &["add", "az-d", "--peer", "10.0.2.10:7400"],
        "az-b is at 10.0.2.10:7400 already",
    );
    lab.assert_member_command_refused(
        &owner,
        &["replace", "az-b", "--peer", "10.0.4.10:7400"],
        "az-b is still running: two members cannot have the same name",
    );
    lab.assert_member_command_refused(
        &owner,
        &["add", "az-d", "--peer", "10.0.4.10:7400"],
        "at 10.0.4.10:7400 answers az-b, not az-d",
    );
    let after = lab.wait_for_voters(&owner, &MEMBERS);
    assert_eq!(after.member("az-b").incarnation, before.member("az-b").incarnation);
    assert_eq!((after.state.as_str(), after.term), ("steady", before.term));
    lab.assert_fenced();
}

/// A member restarts with another address, and keeps its data directory and its vote. It is running, so a second member
/// with its name would be refused.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_member_can_change_its_address() {
    let lab = Lab::up("readdressed");
    let owner = lab.steady();
    let [asked, mover] = others(&owner)[..] else { panic!() };
    let before = lab.status(asked).unwrap();
    let zone = 1 + MEMBERS.iter().position(|m| *m == mover).unwrap();
    let (address, peer) = (format!("10.0.{zone}.11/24"), format!("10.0.{zone}.11:7400"));
    lab.exec_in(mover, &["ip", "address", "add", &address, "dev", "eth0"]);
    let listen = format!("{mover}:peer.listen=\"{peer}\"");
    let own = format!("{mover}:members.{mover}.peer=\"{peer}\"");
    lab.ok(&["config", "--set", &listen, "--set", &own]);
    lab.ok(&["kill", mover, "--only", "vipd"]);
    lab.ok(&["start", mover, "--only", "vipd"]);
    let is_deaf = format!("{mover} reports, but acknowledges nothing");
    lab.wait_for_status(&owner, "it is not reached", |s| s.problems.iter().any(|p| p.starts_with(&is_deaf)));
    lab.assert_member_command_refused(
        asked,
        &["replace", mover, "--peer", "10.0.9.9:7400"],
        "is still running: two members",
    );

    lab.member_command_ok(asked, &["replace", mover, "--peer", &peer]);
    let after = lab.wait_for_status(asked, "steady", |s| s.state == "steady");
    assert_eq!(after.member(mover).incarnation, before.member(mover).incarnation);
    assert_eq!((voters(&after), after.owner.as_deref()), (MEMBERS.to_vec(), Some(owner.as_str())));
    lab.assert_fenced();
}

#[test]
fn a_new_member_learns_votes_and_owns() {
    let lab = Lab::up_with_a_newcomer("newcomer", &["--set", "az-d:members.az-d.priority=70"]);
    let owner = lab.steady();
    let asked = others(&owner)[0];
    lab.wait_for_log("az-d", "the cluster has no member az-d: vipctl member add az-d");
    lab.assert_member_command_refused(asked, &["promote", "az-d"], "no member is named az-d");
    lab.assert_member_command_refused(
        asked,
        &["add", "az-x", "--peer", "10.0.5.10:7400", "--wait", "1s"],
        "az-x is not ready",
    );
    lab.member_command_ok(asked, &["add", "az-d", "--peer", "10.0.4.10:7400", "--witness"]);
    // The member's own configuration overrides the command: it is not a witness, and it has another priority.
    let listed = lab.wait_for_status(asked, "what az-d says of itself", |s| {
        !s.changing && s.members.iter().any(|m| m.name == "az-d" && m.priority == 70 && !m.witness)
    });
    assert_eq!((listed.member("az-d").role.as_str(), listed.member("az-d").voter), ("learner", false));
    lab.wait_for_voters(asked, &MEMBERS);
    let (code, refused) = lab.vipctl_json(asked, &["transfer-leader", "--to", "az-d"]);
    assert_eq!(code, 4, "{refused}");
    lab.member_command_ok(asked, &["promote", "az-d"]);
    lab.wait_for_voters(asked, &["az-a", "az-b", "az-c", "az-d"]);
    lab.assert_member_command_refused(asked, &["promote", "az-d"], "az-d is a voter already");
    // Retry, because az-d itself has to report that it is no longer a witness, and first has to learn that.
    let as_target = ["transfer-leader", "--to", "az-d", "--dry-run"];
    until("az-d may own", BOUND, || {
        let (code, why) = lab.vipctl_json(asked, &as_target);
        holds(code == 0, || why.to_string())
    });
    let (code, moved) = lab.vipctl_json(asked, &["transfer-leader", "--to", "az-d"]);
    assert_eq!(code, 0, "{moved}");
    lab.client_reaches("az-d");
    // Replace the owner with a member that was removed earlier. One change leads from three voters to three.
    lab.member_command_ok("az-d", &["remove", "az-c"]);
    lab.wait_for_log("az-c", "the cluster has removed this member");
    let answer = lab.member_command_ok(
        first_member_except(&["az-c"]),
        &["replace", "az-d", "az-c", "--peer", "10.0.3.10:7400"],
    );
    assert_eq!(answer["last_move"]["from"], "az-d", "{answer}");
    let after = lab.wait_for_voters("az-a", &MEMBERS);
    lab.wait_for_log("az-d", "the cluster has removed this member");
    lab.wait_for_voters("az-c", &MEMBERS);
    lab.client_reaches(after.owner.as_deref().unwrap());
    lab.wait_for_address_removal("az-d");
    lab.assert_fenced();
}

fn first_member_except(not: &[&str]) -> &'static str {
    MEMBERS.into_iter().find(|m| !not.contains(m)).unwrap()
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_57_two_members_work_with_a_warning() {
    let lab = Lab::up_with("two", &["--zones", "2"]);
    let status = lab.wait_for_status("az-a", "steady", |s| s.state == "steady");
    assert!(
        status.warnings.iter().any(|w| w.contains("two voters only: the cluster survives no loss")),
        "{status:?}"
    );
    lab.wait_for_log("az-a", "two members only");
    let list = lab.member_command_ok("az-a", &["list"]);
    assert!(list["warnings"][0].as_str().unwrap().contains("two voters only"), "{list}");
    let owner = status.owner.unwrap();
    let other = if owner == "az-a" { "az-b" } else { "az-a" };
    lab.client_reaches(&owner);
    lab.wait_until_accepts_moves(&owner, other);
    let (code, moved) = lab.vipctl_json(&owner, &["transfer-leader", "--to", other]);
    assert_eq!(code, 0, "{moved}");
    lab.client_reaches(other);
    // Two members tolerate no loss. The routes stay as they are, and the owner keeps serving.
    lab.ok(&["kill", &owner, "--only", "vipd"]);
    lab.wait_for_status(other, "no majority", |s| s.state == "no-quorum");
    lab.client_reaches(other);
    lab.ok(&["start", &owner, "--only", "vipd"]);
    lab.wait_for_status(other, "steady", |s| s.state == "steady");
    lab.assert_fenced();
}
