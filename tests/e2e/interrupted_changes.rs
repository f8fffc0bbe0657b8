//! First starts that are interrupted or have different member lists, and membership changes during which the leader
//! dies.

use std::time::Duration;

use crate::harness::fault::vipd_faults;
use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, until};
use crate::harness::status::{Member, others};

/// The leader adds a new incarnation once the old one has been silent for 10 s. If that leader dies, the wait starts
/// again.
const JOIN_BOUND: Duration = Duration::from_secs(45);

/// Returns one group id for each founding of a cluster in the members' logs.
fn groups_founded(lab: &Lab) -> Vec<String> {
    let founded = |member: &str| -> Vec<String> {
        let log = lab.vipd_log(member);
        let group =
            |line: &str| line.split("group=").nth(1).and_then(|g| g.split(' ').next()).map(str::to_owned);
        log.lines().filter(|l| l.contains("the cluster is founded")).filter_map(group).collect()
    };
    MEMBERS.iter().flat_map(|m| founded(m)).collect()
}

#[test]
#[ignore = "release: it tests the fence"]
fn fault_56_different_member_lists_form_no_cluster() {
    let without_b = ["name", "peer", "admin", "zone"].map(|key| format!("az-c:members.az-b.{key}="));
    let options: Vec<&str> = without_b.iter().flat_map(|set| ["--set", set]).collect();
    let lab = Lab::up_with("lists", &options);
    let (all, two) = (
        "[az-a=10.0.1.10:7400, az-b=10.0.2.10:7400, az-c=10.0.3.10:7400]",
        "[az-a=10.0.1.10:7400, az-c=10.0.3.10:7400]",
    );
    lab.wait_for_log("az-a", &format!("the member lists differ: here {all}, az-c has {two}"));
    lab.wait_for_log("az-c", &format!("the member lists differ: here {two}, az-a has {all}"));
    assert!(groups_founded(&lab).is_empty());
    assert!(lab.status("az-a").is_err() && lab.swaps().is_empty());
    // The cluster forms once the lists agree.
    for set in ["name=az-b", "peer=10.0.2.10:7400", "admin=10.0.2.10:7401", "zone=eu-west-1b"] {
        lab.ok(&["config", "--set", &format!("az-c:members.az-b.{set}")]);
    }
    lab.ok(&["kill", "az-c", "--only", "vipd"]);
    lab.ok(&["start", "az-c", "--only", "vipd"]);
    lab.steady();
    assert_eq!(groups_founded(&lab).len(), 1);
    // From now on the stored membership counts, so a member that starts with another list founds no new cluster.
    for set in &without_b {
        lab.ok(&["config", "--set", set]);
    }
    lab.ok(&["kill", "az-c", "--only", "vipd"]);
    lab.ok(&["start", "az-c", "--only", "vipd"]);
    let status =
        lab.wait_for_status("az-c", "three voters", |s| s.members.iter().filter(|m| m.voter).count() == 3);
    assert_eq!(status.members.len(), 3);
    assert_eq!(groups_founded(&lab).len(), 1);
    lab.assert_fenced();
}

#[test]
#[ignore = "release: it tests the fence"]
fn fault_56_an_interrupted_bootstrap_resumes() {
    let lab = Lab::up_with_fault_points("founding");
    lab.steady();
    lab.ok(&["kill", "all", "--only", "vipd"]);
    for member in MEMBERS {
        let data = lab.dir.join(member).join("data");
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::create_dir(&data).unwrap();
    }
    let before = groups_founded(&lab).len();
    // The founder dies when all members have agreed, and again when it has saved the new cluster.
    lab.arm("az-a", "form.agreed", "abort");
    lab.ok(&["start", "all", "--only", "vipd"]);
    assert_eq!(lab.wait_for_exit_signal("az-a"), 6);
    lab.disarm("az-a", "form.agreed");
    lab.arm("az-a", "form.founded", "abort");
    lab.ok(&["start", "az-a", "--only", "vipd"]);
    assert_eq!(lab.wait_for_exit_signal("az-a"), 6);
    lab.disarm("az-a", "form.founded");
    lab.ok(&["start", "az-a", "--only", "vipd"]);
    let owner = lab.steady();
    assert_eq!(groups_founded(&lab).len() - before, 1, "what was interrupted founded nothing of its own");
    lab.client_reaches(&owner);
    for member in MEMBERS {
        lab.wait_for_voters(member, &MEMBERS);
    }
    lab.assert_fenced();
}

#[test]
#[ignore = "release: it needs vipd-faults"]
fn fault_53_a_new_leader_finishes_a_replacement() {
    let faulty = vipd_faults();
    let lab = Lab::up_with_a_newcomer("joint", &["--vipd", faulty.to_str().unwrap()]);
    let old = lab.steady();
    let [asked, leaver] = others(&old)[..] else { panic!() };
    // The leader dies between the two log entries of a replacement, while both sets of voters are in force.
    lab.arm(&old, "machine.joint", "abort");
    let (code, answer) = lab.member_command(asked, &["replace", leaver, "az-d", "--peer", "10.0.4.10:7400"]);
    assert!(![0, 4].contains(&code), "not refused: {answer}");
    assert_eq!(lab.wait_for_exit_signal(&old), 6);
    lab.wait_for_hit(&old, "machine.joint", 1);
    let all: Vec<_> = ["az-a", "az-b", "az-c", "az-d"].into_iter().filter(|name| *name != leaver).collect();
    let status = lab.wait_for_voters(asked, &all);
    assert_ne!(status.leader.as_deref(), Some(old.as_str()));
    let leader = status.leader.unwrap();
    lab.wait_for_log(&leader, "the members have changed change=\"finish an interrupted change\"");
    lab.disarm(&old, "machine.joint");
    lab.ok(&["start", &old, "--only", "vipd"]);
    lab.wait_for_status(asked, "steady", |s| s.state == "steady");
    lab.wait_for_voters(&old, &all);
    lab.wait_for_voters("az-d", &all);
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: it interrupts one more kind of change of the members"]
fn an_uncommitted_removal_shows_as_changing() {
    let lab = Lab::up_with_fault_points("uncommitted");
    let owner = lab.steady();
    let [slow, leaver] = others(&owner)[..] else { panic!() };
    lab.arm(slow, "store.save", "stall");
    let (code, answer) = lab.member_command(&owner, &["remove", leaver]);
    assert_ne!(code, 0, "{answer}");
    lab.wait_for_status(&owner, "the voters are changing", |s| s.changing);
    lab.disarm(slow, "store.save");
    let rest: Vec<_> = MEMBERS.into_iter().filter(|name| *name != leaver).collect();
    lab.wait_for_voters(&owner, &rest);
    lab.client_reaches(&owner);
}

/// The leader dies when the new member is already a learner, and before the old member is removed.
#[test]
#[ignore = "variant: it interrupts one more kind of change of the members"]
fn fault_53_an_interrupted_replacement_can_be_repeated() {
    let faulty = vipd_faults();
    let lab = Lab::up_with_a_newcomer("replearn", &["--vipd", faulty.to_str().unwrap()]);
    let old = lab.steady();
    let [asked, leaver] = others(&old)[..] else { panic!() };
    let replace = ["replace", leaver, "az-d", "--peer", "10.0.4.10:7400"];
    lab.arm(&old, "member.learner", "abort");
    let (code, answer) = lab.member_command(asked, &replace);
    assert!(code != 0, "{answer}");
    assert_eq!(lab.wait_for_exit_signal(&old), 6);
    lab.wait_for_hit(&old, "member.learner", 1);
    lab.disarm(&old, "member.learner");
    lab.wait_for_status(asked, "another leads, and az-d is a learner", |s| {
        let learns = |m: &Member| m.name == "az-d" && m.role == "learner" && !m.voter;
        s.leader.as_deref().is_some_and(|l| l != old) && s.members.iter().any(learns)
    });
    lab.wait_for_voters(asked, &MEMBERS);
    lab.ok(&["start", &old, "--only", "vipd"]);
    lab.wait_for_status(asked, "steady", |s| s.state == "steady");
    // The operator may not notice the failure, so the status warns until the replacement is completed.
    until("status warns of the learner", JOIN_BOUND, || {
        let said = lab.status(asked)?.warnings;
        let warns = |w: &String| w.starts_with("az-d is a learner for ") && w.contains("member promote az-d");
        holds(said.iter().any(warns), || format!("{said:?}"))
    });
    let (_, found) = lab.vipctl_json(asked, &["doctor"]);
    assert!(found.to_string().contains("no change is under way"), "{found}");
    let leader = lab.status(asked).unwrap().leader.unwrap();
    until("the leader's gauge shows it", BOUND, || {
        let (_, metrics) = lab.get(&leader, "127.0.0.1:9407", "/metrics")?;
        let shown = metrics.lines().find_map(|l| l.strip_prefix("vipd_learner_for_seconds ")).map(str::parse);
        holds(matches!(shown, Some(Ok(10_u64..))), || format!("{shown:?}"))
    });
    lab.member_command_ok(asked, &replace);
    assert_eq!(lab.status(asked).unwrap().warnings, [""; 0]);
    lab.gauge_is(&leader, "vipd_learner_for_seconds ", Some("0"));
    let mut after = [old.as_str(), asked, "az-d"];
    after.sort_unstable();
    for member in after {
        assert_eq!(lab.wait_for_voters(member, &after).members.len(), 3);
    }
    lab.assert_fenced();
}

#[test]
#[ignore = "release: it tests the fence"]
fn fault_53_a_rejoin_survives_the_leaders_death() {
    let lab = Lab::up_with_fault_points("learner");
    let old = lab.steady();
    let [wiped, third] = others(&old)[..] else { panic!() };
    let before = lab.status(&old).unwrap().member(wiped).incarnation.clone();
    lab.ok(&["kill", wiped, "--only", "vipd"]);
    let data = lab.dir.join(wiped).join("data");
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::create_dir(&data).unwrap();
    lab.arm(&old, "join.learner", "abort");
    lab.ok(&["start", wiped, "--only", "vipd"]);
    until("the leader dies when the newcomer is a learner", JOIN_BOUND, || {
        let hits = lab.hits(&old, "join.learner");
        holds(!hits.is_empty(), || "not yet".into())
    });
    assert_eq!(lab.wait_for_exit_signal(&old), 6);
    lab.disarm(&old, "join.learner");
    // Restart the former leader. An election needs two of three voters, and the wiped member does not vote yet.
    lab.ok(&["start", &old, "--only", "vipd"]);
    let after = until("the wiped member votes", JOIN_BOUND, || {
        let status = lab.status(third)?;
        let member = status.member(wiped);
        let taken_in = status.state == "steady" && member.voter && member.incarnation != before;
        if taken_in { Ok(status) } else { Err(format!("{status:?}")) }
    });
    assert_eq!(after.members.len(), 3);
    lab.wait_for_voters(wiped, &MEMBERS);
    lab.assert_fenced();
}
