//! Runs `vipctl follow` against real members.

use std::fs::File;
use std::process::{Child, Stdio};

use crate::harness::lab::{BOUND, Lab, holds, programs_dir, until};
use crate::harness::status::others;

/// Follows one member, and writes a line for each change to a file in the lab's directory.
struct Follower {
    child: Child,
    log: std::path::PathBuf,
}

impl Follower {
    fn start(lab: &Lab, member: &str) -> Self {
        let log = lab.dir.join(format!("{member}.follow"));
        let socket = format!("unix:{}", lab.dir.join(member).join("admin.sock").display());
        let program = programs_dir().join("vipctl").display().to_string();
        let mut command = lab.command(&["ns", member, "--", &program, "--endpoint", &socket, "follow"]);
        let child = command.stdout(File::create(&log).unwrap()).stderr(Stdio::null()).spawn().unwrap();
        Self { child, log }
    }

    /// Waits until exactly these states have been printed. FAULT is ignored, because a member may restart slowly on a
    /// busy machine.
    fn wait_for_states(&self, states: &[&str]) {
        let expected: Vec<_> = states.iter().map(|s| format!("INSTANCE \"edge\" {s} 100")).collect();
        until("every change is printed", BOUND * 2, || {
            let told = std::fs::read_to_string(&self.log).unwrap();
            let owning: Vec<_> = told.lines().filter(|line| !line.contains(" FAULT ")).collect();
            holds(owning == expected, || told.clone())
        });
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// That includes a change that happened while the member's vipd was down.
#[test]
fn follow_prints_each_state_change() {
    let lab = Lab::up("follow");
    let first = lab.steady();
    let second = others(&first)[0];
    let (one, two) = (Follower::start(&lab, &first), Follower::start(&lab, second));
    one.wait_for_states(&["MASTER"]);
    two.wait_for_states(&["BACKUP"]);
    lab.ok(&["kill", &first, "--only", "vipd"]);
    let owner = lab.wait_for_takeover_from(&first);
    lab.ok(&["start", &first, "--only", "vipd"]);
    if owner != second {
        lab.transfer_to(second);
    }
    two.wait_for_states(&["BACKUP", "MASTER"]);
    // The first member lost the VIP while its vipd was down.
    one.wait_for_states(&["MASTER", "BACKUP"]);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_restart_changes_no_state() {
    let lab = Lab::up("followrestart");
    let owner = lab.relay_is_ready();
    let members = [owner.as_str(), others(&owner)[0]];
    let followers = members.map(|member| Follower::start(&lab, member));
    followers[0].wait_for_states(&["MASTER"]);
    followers[1].wait_for_states(&["BACKUP"]);
    members.into_iter().for_each(|member| lab.restart(member));
    lab.assert_nothing_moves(&lab.status(&owner).unwrap());
    for follower in followers {
        let printed = std::fs::read_to_string(&follower.log).unwrap();
        assert_eq!(printed.lines().count(), 1, "{printed}");
    }
}

#[test]
#[ignore = "release: it waits for a cut-off member's next read of the routes"]
fn only_a_replaced_owner_leaves_master() {
    let lab = Lab::up("followcut");
    let first = lab.steady();
    let follower = Follower::start(&lab, &first);
    follower.wait_for_states(&["MASTER"]);
    others(&first).iter().for_each(|other| drop(lab.ok(&["kill", other, "--only", "vipd"])));
    lab.wait_for_log(&first, "this member has no contact with a majority");
    follower.wait_for_states(&["MASTER"]);
    lab.ok(&["cut", &first, "--from", "members"]);
    others(&first).iter().for_each(|other| drop(lab.ok(&["start", other, "--only", "vipd"])));
    lab.wait_for_takeover_from(&first);
    follower.wait_for_states(&["MASTER", "BACKUP"]);
}
