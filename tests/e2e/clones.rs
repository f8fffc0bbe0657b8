//! A second host starts from an image of a member.

use std::process::Command;

use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, until};
use crate::harness::status::{Status, eni, others};

/// The fourth host, which no member's configuration lists.
const CLONE: &str = "az-d";
const CLONE_IP: &str = "10.0.4.10";

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().unwrap();
    holds(output.status.success(), || format!("{command:?}: {output:?}"))
}

/// Starts a lab with three members, and a fourth host on which vipd does not run.
fn lab_with_a_spare_host(name: &str) -> Lab {
    let mut options = vec!["--zones", "4", "--no-vipd", "--set", "peer.listen=0.0.0.0:7400"];
    for key in ["members.az-d.name=", "members.az-d.peer=", "members.az-d.admin=", "members.az-d.zone="] {
        options.extend(["--set", key]);
    }
    let lab = Lab::up_with(name, &options);
    for member in MEMBERS {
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
    let data = [from.join("data"), to.join("data")];
    until("the directory does not change while it is copied", BOUND, || {
        run(Command::new("rm").arg("-rf").arg(&data[1]))?;
        run(Command::new("cp").arg("-a").args(&data))?;
        run(Command::new("diff").arg("-rq").args(&data))
    });
}

/// Waits until no member has anything left to save, so that an image is as new as its original. Returns the owner.
fn settle(lab: &Lab) -> String {
    // The status reports a clone for another 6 s after it has stopped.
    until("the cluster is steady", 2 * BOUND, || {
        let status = lab.status("az-a")?;
        holds(status.state == "steady", || format!("{status:?}"))
    });
    let owner = lab.steady();
    lab.wait_for_status(&owner, "no member lags behind", |s| s.members.iter().all(|m| m.lag == 0));
    owner
}

fn reports_the_clone(status: &Status, member: &str) -> bool {
    status.problems.iter().any(|p| p.contains(&format!("a second host at {CLONE_IP} runs as {member}")))
}

/// Starts the fourth host from a new image of `original`, with an empty log.
fn start_clone_of(lab: &Lab, original: &str) {
    take_image(lab, original);
    std::fs::write(lab.dir.join(CLONE).join("vipd.log"), "").unwrap();
    lab.ok(&["start", CLONE, "--only", "vipd"]);
}

/// Waits until `ready` holds. If the original votes or saves anything meanwhile, the clone becomes an older copy, which
/// behaves differently. In that case this kills the clone and returns `Err`, so that the caller can retry with a new
/// image.
fn while_image_is_current(
    lab: &Lab,
    what: &str,
    mut ready: impl FnMut() -> Result<(), String>,
) -> Result<(), String> {
    let is_current = until(what, BOUND, || match ready() {
        Ok(()) => Ok(true),
        Err(_) if lab.vipd_log(CLONE).contains("is an older copy of itself") => Ok(false),
        Err(why) => Err(why),
    });
    if !is_current {
        lab.ok(&["kill", CLONE, "--only", "vipd"]);
    }
    holds(is_current, || format!("the image became an older copy before this: {what}"))
}

/// Starts a clone of `original`, and waits until both the clone and another member report it.
fn start_reported_clone_of(lab: &Lab, original: &str) -> Result<(), String> {
    start_clone_of(lab, original);
    while_image_is_current(lab, "the clone is named", || {
        let log = lab.vipd_log(CLONE);
        holds(log.contains(&format!("this host is a clone of {original}")), || log.clone())?;
        let status = lab.status(others(original)[0])?;
        holds(reports_the_clone(&status, original), || format!("{status:?}"))
    })
}

#[test]
#[ignore = "release: it tests the fence"]
fn a_clone_cannot_replace_its_original() {
    let lab = lab_with_a_spare_host("twins");
    until("a follower has a clone", 6 * BOUND, || start_reported_clone_of(&lab, others(&settle(&lab))[0]));
    // The clone must get no lifeline, because that would hide the death of the original.
    until("the leader has two lifelines", BOUND, || {
        let leader = lab.status("az-a")?.leader.ok_or("nobody leads")?;
        let (_, metrics) = lab.get(&leader, "127.0.0.1:9407", "/metrics")?;
        let lifelines = metrics.lines().find_map(|line| line.strip_prefix("vipd_lifelines "));
        holds(lifelines == Some("2"), || format!("{leader} has {lifelines:?}"))
    });
    lab.ok(&["stop", CLONE, "--only", "vipd"]);

    let successor = until("the owner dies beside its clone", 6 * BOUND, || {
        let owner = settle(&lab);
        start_reported_clone_of(&lab, &owner)?;
        lab.ok(&["kill", &owner]);
        let successor = lab.wait_for_takeover_from(&owner);
        let named = while_image_is_current(&lab, "the original is dead, and the clone is named", || {
            let status = lab.status(&successor)?;
            let is_dead = status.problems.iter().any(|p| p.starts_with(&format!("{owner} does not answer")));
            holds(is_dead && reports_the_clone(&status, &owner), || format!("{status:?}"))
        });
        if named.is_err() {
            lab.ok(&["start", &owner]);
        }
        named.map(|()| successor)
    });
    let (_, status) = lab.vipctl_json(&successor, &["status"]);
    assert!(!status.to_string().contains(&eni(CLONE)), "{status}");
}

/// A clone from an older image sets its data directory aside, and then asks to join with an empty one.
#[test]
fn an_outdated_clone_is_reported() {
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
    lab.wait_for_status(&owner, "the clone is named", |s| s.problems.iter().any(|p| p.starts_with(&named)));

    lab.ok(&["stop", CLONE, "--only", "vipd"]);
    until("the cluster is steady again, with the original", 2 * BOUND, || {
        let status = lab.status(&owner)?;
        holds(
            status.state == "steady"
                && status.problems.is_empty()
                && status.member(original).incarnation == before,
            || format!("{status:?}"),
        )
    });
}
