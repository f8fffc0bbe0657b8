//! If the journal stops reading, vipd may lose log lines, but keeps working.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;

use rustix::fs::{CWD, Mode, OFlags, mkfifoat, open};

use crate::harness::fault::vipd_faults;
use crate::harness::lab::{BOUND, Lab, holds, text, until};
use crate::harness::status::others;

/// Restarts `member` with a pipe as its standard error. A full pipe blocks vipd's writes, but not the test's.
fn log_into_pipe(lab: &Lab, member: &str) -> File {
    let (pipe, script) = (lab.dir.join("journal"), lab.dir.join("vipd-with-journal"));
    mkfifoat(CWD, &pipe, Mode::RWXU).unwrap();
    let journal =
        File::from(open(&pipe, OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).unwrap());
    let command = format!("#!/bin/sh\nexec {} \"$@\" 2>{}\n", vipd_faults().display(), pipe.display());
    std::fs::write(&script, command).unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    lab.ok(&["install", member, script.to_str().unwrap()]);
    lab.ok(&["stop", member, "--only", "vipd"]);
    lab.ok(&["start", member, "--only", "vipd"]);
    journal
}

fn block(journal: &mut File) {
    while journal.write_all(b"\n").is_ok() {}
}

/// Neither a failover nor an abort waits for the log.
#[test]
#[ignore = "release: it needs a blocked log, which is rare"]
fn a_blocked_log_delays_nothing() {
    let lab = Lab::up_with_fault_points("journal");
    let owner = lab.steady();
    let member = others(&owner)[0];
    let mut journal = log_into_pipe(&lab, member);
    lab.steady();
    assert_eq!(lab.vipctl_json(&owner, &["drain", others(&owner)[1]]).0, 0);
    block(&mut journal);
    lab.ok(&["kill", &owner]);
    assert_eq!(lab.wait_for_takeover_from(&owner), member);
    lab.gauge_is(member, "vipd_log_lines_dropped_total", Some("0"));

    let mut log = Vec::new();
    until("the waiting lines arrive", BOUND, || {
        // The read ends with an error when the pipe is empty.
        let _ = journal.read_to_end(&mut log);
        holds(text(&log).contains("this member owns the VIP"), || text(&log).replace("\n\n", ""))
    });

    block(&mut journal);
    lab.arm(member, "loop.event", "panic");
    assert_eq!(lab.wait_for_exit_signal(member), 6, "SIGABRT");
}
