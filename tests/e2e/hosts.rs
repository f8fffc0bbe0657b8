//! Cloned hosts.

use std::process::Command;

use crate::lab::{BOUND, Lab, holds, until};
use crate::status::{Status, eni, others};

/// The fourth host, which is in nobody's file.
const CLONE: &str = "az-d";
const CLONE_IP: &str = "10.0.4.10";

fn run(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

/// Three members, and a fourth host on which vipd does not run.
fn lab_with_a_spare_host(name: &str) -> Lab {
    let mut options = vec!["--zones", "4", "--no-vipd", "--set", "peer.listen=0.0.0.0:7400"];
    for key in ["members.az-d.name=", "members.az-d.peer=", "members.az-d.admin=", "members.az-d.zone="] {
        options.extend(["--set", key]);
    }
    let lab = Lab::up_with(name, &options);
    for member in crate::lab::MEMBERS {
        lab.ok(&["start", member, "--only", "vipd"]);
    }
    lab
}

/// Gives the fourth host the name, the key and the present data directory of `member`.
fn take_image(lab: &Lab, member: &str) {
    let (from, to) = (lab.dir.join(member), lab.dir.join(CLONE));
    let config = std::fs::read_to_string(to.join("vipd.toml")).unwrap();
    let name = config.lines().find(|line| line.starts_with("member = ")).unwrap();
    let config = config.replace(name, &format!("member = \"{member}\""));
    std::fs::write(to.join("vipd.toml"), config).unwrap();
    for end in ["pem", "key"] {
        std::fs::copy(from.join(format!("{member}.{end}")), to.join(format!("{CLONE}.{end}"))).unwrap();
    }
    run(Command::new("rm").arg("-rf").arg(to.join("data")));
    run(Command::new("cp").arg("-a").args([from.join("data"), to.join("data")]));
}

/// Waits until no member has anything left to save, so that an image is as new as its original. Returns the owner.
fn settle(lab: &Lab) -> String {
    let owner = lab.steady();
    lab.says(&owner, "no member lags behind", |s| s.members.iter().all(|m| m.lag == 0));
    owner
}

fn names_the_clone(status: &Status, member: &str) -> bool {
    status.problems.iter().any(|p| p.contains(&format!("a second host at {CLONE_IP} runs as {member}")))
}

#[test]
fn clones_are_named_and_do_not_stand_in_for_a_dead_original() {
    let lab = lab_with_a_spare_host("twins");
    let owner = settle(&lab);
    let start_clone_of = |original: &str| {
        take_image(&lab, original);
        lab.ok(&["start", CLONE, "--only", "vipd"]);
        lab.logs(CLONE, &format!("this host is a clone of {original}"));
        lab.says(&owner, "the clone is named", |s| names_the_clone(s, original));
    };
    start_clone_of(others(&owner)[0]);
    // A third lifeline would hide the death of that follower.
    lab.gauge_is(&owner, "vipd_lifelines", Some("2"));
    lab.ok(&["stop", CLONE, "--only", "vipd"]);

    start_clone_of(&owner);
    lab.ok(&["kill", &owner]);
    let successor = lab.taken_over_from(&owner);
    lab.says(&successor, "the original is dead, and the clone is named", |s| {
        let is_dead = s.problems.iter().any(|p| p.starts_with(&format!("{owner} does not answer")));
        is_dead && names_the_clone(s, &owner)
    });
    let (_, status) = lab.vipctl_json(&successor, &["status"]);
    assert!(!status.to_string().contains(&eni(CLONE)), "{status}");
}

/// Such a clone gives up its data directory, and then asks to join with an empty one.
#[test]
fn a_clone_from_an_older_image_is_named_until_it_stops() {
    let lab = lab_with_a_spare_host("oldclone");
    let owner = settle(&lab);
    let original = others(&owner)[0];
    let before = lab.status(&owner).unwrap().member(original).incarnation.clone();
    take_image(&lab, original);
    for order in ["pause", "resume"] {
        assert_eq!(lab.vipctl_json(&owner, &[order]).0, 0);
    }
    settle(&lab);
    lab.ok(&["start", CLONE, "--only", "vipd"]);
    until("the clone says that there are two", 2 * BOUND, || {
        let log = lab.vipd_log(CLONE);
        holds(log.contains("two members cannot have the same name"), || log.clone())
    });
    let named = format!("a second host at {CLONE_IP} asks to join as {original}");
    lab.says(&owner, "the clone is named", |s| s.problems.iter().any(|p| p.starts_with(&named)));

    lab.ok(&["stop", CLONE, "--only", "vipd"]);
    until("the group is steady again, with the original", 2 * BOUND, || {
        let status = lab.status(&owner)?;
        holds(
            status.state == "steady"
                && status.problems.is_empty()
                && status.member(original).incarnation == before,
            || format!("{status:?}"),
        )
    });
}
