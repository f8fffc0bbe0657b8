//! Tests of the fault points themselves, which exist only in vipd-faults.

use std::collections::BTreeSet;
use std::path::Path;

use memchr::memmem;

use crate::harness::fault::vipd_faults;
use crate::harness::lab::{BOUND, Lab, holds, until};
use crate::harness::status::others;

/// Returns the text of all Rust files under `path`, without the comment lines.
fn read_code(path: &Path) -> String {
    if path.is_dir() {
        return std::fs::read_dir(path).unwrap().map(|entry| read_code(&entry.unwrap().path())).collect();
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return String::new();
    }
    let text = std::fs::read_to_string(path).unwrap();
    text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("//")).collect()
}

/// Returns every name in `fault!("...")` and `fault!(wait "...")` in the product.
fn point_names() -> BTreeSet<String> {
    let code = read_code(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    let mut names = BTreeSet::new();
    for arguments in code.split("fault!(").skip(1) {
        let name = arguments.split('"').nth(1).unwrap();
        assert!(names.insert(name.to_owned()), "two fault points are named {name}");
    }
    assert!(!names.is_empty(), "no fault point was found");
    names
}

#[test]
fn a_test_names_each_fault_point() {
    let tests = read_code(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/e2e"));
    let mut unused = point_names();
    unused.retain(|name| !tests.contains(&format!("\"{name}\"")));
    assert!(unused.is_empty(), "no test uses {unused:?}: write one, or delete the fault point");
}

#[test]
#[ignore = "release: it needs vipd-faults"]
fn only_vipd_faults_has_fault_points() {
    let points = point_names();
    let (shipped, faulty) = (Path::new(env!("CARGO_BIN_EXE_vipd")), vipd_faults());
    let (shipped_bytes, faulty_bytes) = (std::fs::read(shipped).unwrap(), std::fs::read(&faulty).unwrap());
    let has = |program: &[u8], word: &str| memmem::find(program, word.as_bytes()).is_some();
    for point in &points {
        assert!(!has(&shipped_bytes, point), "{point} is in {}", shipped.display());
        assert!(has(&faulty_bytes, point), "{point} is not in {}", faulty.display());
    }
    assert!(!has(&shipped_bytes, "VIPD_FAULTS") && has(&faulty_bytes, "VIPD_FAULTS"));
}

/// `pause` stops one task, `stall` stops the process, and an unsupported action terminates it.
#[test]
#[ignore = "release: it needs vipd-faults"]
fn fault_actions_work_as_documented() {
    let lab = Lab::up_with_fault_points("actions");
    let owner = lab.steady();
    let before = lab.status(&owner).unwrap();
    // One task pauses for longer than a lease. Heartbeats, lease renewals and status requests continue.
    lab.arm(&owner, "loop.look", "pause@1");
    let paused = lab.wait_for_hit(&owner, "loop.look", 1);
    let over_ns = paused.at_boot_ns + 3_000_000_000;
    until("it was paused for 3 s", BOUND, || {
        let status = lab.status(&owner)?;
        holds(lab.now_ns() >= over_ns, || format!("{status:?}"))
    });
    assert_eq!(lab.hits(&owner, "loop.look").len(), 1, "the task is still paused");
    let after = lab.status(&owner).unwrap();
    assert_eq!((after.term, after.epoch), (before.term, before.epoch));
    lab.disarm(&owner, "loop.look");
    lab.wait_for_hit(&owner, "loop.look", 2);

    // With `@3`, the action happens only at the third hit.
    lab.arm(&owner, "report.send", "delay:1@3");
    lab.wait_for_hit(&owner, "report.send", 2);
    assert_eq!(lab.hits(&owner, "report.send").len(), 2, "the hit and its end");

    let follower = others(&owner)[0];
    lab.arm(follower, "health.probe", "error");
    assert_eq!(lab.wait_for_exit_signal(follower), 6);
    let log = lab.vipd_log(follower);
    assert!(log.contains("fault point health.probe: it has no way to fail"), "{log}");
    lab.disarm(follower, "health.probe");
    lab.ok(&["start", follower, "--only", "vipd"]);
    lab.steady();

    lab.arm(&owner, "loop.event", "stall");
    lab.wait_for_hit(&owner, "loop.event", 1);
    lab.wait_for_takeover_from(&owner);
    lab.disarm(&owner, "loop.event");
    lab.wait_for_address_removal(&owner);
    lab.assert_fenced();
}
