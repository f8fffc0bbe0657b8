//! `vipctl follow` beside real members.

use std::fs::File;
use std::process::{Child, Stdio};

use crate::lab::{BOUND, Lab, holds, programs, until};
use crate::status::others;

/// Follows one member, and writes a line for each change into a file of the lab's.
struct Follower {
    child: Child,
    log: std::path::PathBuf,
}

impl Follower {
    fn start(lab: &Lab, member: &str) -> Self {
        let log = lab.dir.join(format!("{member}.follow"));
        let socket = format!("unix:{}", lab.dir.join(member).join("admin.sock").display());
        let program = programs().join("vipctl").display().to_string();
        let mut command = lab.command(&["ns", member, "--", &program, "--endpoint", &socket, "follow"]);
        let child = command.stdout(File::create(&log).unwrap()).stderr(Stdio::null()).spawn().unwrap();
        Self { child, log }
    }

    /// Waits for these states. FAULT is ignored, because a member may restart slowly on a busy machine.
    fn has_told(&self, states: &[&str]) {
        let expected: Vec<_> = states.iter().map(|s| format!("INSTANCE \"edge\" {s} 100")).collect();
        until("every change is told", BOUND, || {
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

#[test]
fn each_host_is_told_of_its_own_changes_and_of_those_while_its_member_was_away() {
    let lab = Lab::up("follow");
    let first = lab.steady();
    let second = others(&first)[0];
    let (one, two) = (Follower::start(&lab, &first), Follower::start(&lab, second));
    one.has_told(&["MASTER"]);
    two.has_told(&["BACKUP"]);
    lab.ok(&["kill", &first, "--only", "vipd"]);
    let owner = lab.taken_over_from(&first);
    lab.ok(&["start", &first, "--only", "vipd"]);
    if owner != second {
        lab.make_move(second);
    }
    two.has_told(&["BACKUP", "MASTER"]);
    // It lost the VIP while it was gone.
    one.has_told(&["MASTER", "BACKUP"]);
}
