//! Disks that fail, fill up or hang. A failed save terminates vipd, and nothing that vipd has acknowledged is lost.

use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, until};
use crate::harness::status::others;

fn assert_disk_error_terminates_the_owner(name: &str, action: &str, words: &str) {
    let lab = Lab::up_with_fault_points(name);
    let first = lab.steady();
    let moves = |lab: &Lab, asked: &str| lab.vipctl_json(asked, &["history", "-n", "0"]).1;
    let before = moves(&lab, &first);
    lab.arm(&first, "store.fsync.before", action);
    // A wrong route makes the owner save its intent to repair it.
    lab.ok(&["ec2", "set-route", "--table", "rtb-0b", "--eni", others(&first)[0]]);
    lab.wait_for_hit(&first, "store.fsync.before", 1);
    assert_eq!(lab.wait_for_exit_signal(&first), 6, "SIGABRT");
    let log = lab.vipd_log(&first);
    assert!(log.contains("the data directory cannot be written") && log.contains(words), "{log}");
    assert_eq!(lab.hits(&first, "store.fsync.before").len(), 1, "no second attempt");
    let second = lab.wait_for_takeover_from(&first);
    lab.disarm(&first, "store.fsync.before");
    lab.ok(&["start", &first, "--only", "vipd"]);
    lab.wait_for_address_removal(&first);
    assert_eq!(lab.steady(), second);
    // The history still ends with the moves that were acknowledged before the failure.
    let (before, after) = (before.as_array().unwrap().clone(), moves(&lab, &first));
    let after = after.as_array().unwrap();
    assert_eq!(after[after.len() - before.len()..], before[..]);
    lab.assert_fenced();
}

#[test]
#[ignore = "release: it waits for a disk to count as hung or full"]
fn fault_11_a_full_disk_terminates_the_owner() {
    assert_disk_error_terminates_the_owner("full", "error:28", "No space left");
}

#[test]
#[ignore = "release: it needs vipd-faults"]
fn fault_12_a_failed_fsync_terminates_the_owner() {
    assert_disk_error_terminates_the_owner("eio", "error", "Input/output error");
}

/// A small file system in memory.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn mount() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=16m", "tmpfs"]).arg(dir.path()).status();
        assert!(mount.unwrap().success());
        Self(dir)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    /// Runs `work` while a log file takes all space that is free or becomes free.
    fn keep_full(&self, work: impl FnOnce()) {
        let mut log = std::fs::File::create(self.path().join("log")).unwrap();
        let (working, ended) = mpsc::channel::<()>();
        let fill = move || {
            while ended.recv_timeout(Duration::from_millis(1)) == Err(mpsc::RecvTimeoutError::Timeout) {
                while log.write_all(&[0; 4096]).is_ok() {}
            }
        };
        let filler = std::thread::spawn(fill);
        work();
        drop(working);
        filler.join().unwrap();
        std::fs::remove_file(self.path().join("log")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.path()).status();
    }
}

impl Lab {
    /// Waits until `status`, the metrics, `/in-service` and `doctor` all report the problem of a member's disk.
    fn wait_for_disk_problem(&self, member: &str, label: &str, words: &str) {
        let asked = others(member)[0];
        let status = self.wait_for_status(asked, words, |s| {
            s.problems.iter().any(|p| p.starts_with(member) && p.contains(words))
        });
        assert_eq!(status.state, "degraded", "{status:?}");
        assert!(self.screen(asked).contains(" endangers the next failover"));
        self.gauge_is(member, &format!("vipd_disk_problem{{problem=\"{label}\"}}"), Some("1"));
        let (code, why) = self.get(member, "127.0.0.1:9407", "/in-service").unwrap();
        assert!(code == 503 && why.contains(words), "{code}: {why}");
        let (code, diagnosis) = self.vipctl_json(asked, &["doctor"]);
        let mut findings = diagnosis["findings"].as_array().unwrap().iter();
        let disk = findings.find(|f| f["member"] == member && f["check"] == "disk").unwrap();
        assert!(code == 1 && disk["finding"].as_str().unwrap().contains(words), "{diagnosis}");
    }
}

#[test]
#[ignore = "release: it waits for a disk to count as hung or full"]
fn full_disks_prevent_no_failover() {
    let disk = SmallDisk::mount();
    let dirs = MEMBERS.map(|m| format!("{m}:data_dir=\"{}\"", disk.path().join(m).display()));
    let mut options = vec!["--set", "policy.min_hold_s=0"];
    options.extend(dirs.iter().flat_map(|dir| ["--set", dir]));
    let lab = Lab::up_with("filled", &options);
    let mut owner = lab.steady();
    disk.keep_full(|| {
        MEMBERS.into_iter().for_each(|member| lab.wait_for_disk_problem(member, "full", "its disk is full"));
        for _ in 0..8 {
            lab.ok(&["kill", &owner, "--only", "haproxy"]);
            let next = lab.wait_for_takeover_from(&owner);
            lab.ok(&["start", &owner, "--only", "haproxy"]);
            lab.wait_for_status(&next, "all are healthy", |s| {
                s.members.iter().all(|m| m.health == "healthy")
            });
            owner = next;
        }
        lab.ok(&["kill", &owner]);
        lab.wait_for_takeover_from(&owner);
        lab.ok(&["start", &owner]);
    });
    for member in MEMBERS {
        assert!(!lab.vipd_log(member).contains("cannot be written"), "{}", lab.vipd_log(member));
    }
    lab.steady();
    lab.assert_fenced();
}

/// The hung disk is reported even before the member has anything to save.
#[test]
#[ignore = "release: it waits for a disk to count as hung or full"]
fn a_hung_save_terminates_vipd() {
    let lab = Lab::up_with_fault_points("hung");
    let owner = lab.steady();
    let member = others(&owner)[0];
    lab.arm(member, "store.probe", "stall");
    lab.wait_for_disk_problem(member, "stalled", "its disk hangs");
    // A pause adds an entry to the Raft log, which the member has to save.
    assert_eq!(lab.vipctl_json(&owner, &["pause"]).0, 0);
    // vipd gives a save 30 seconds.
    until("the save times out", Duration::from_secs(30) + BOUND, || {
        let log = lab.vipd_log(member);
        holds(log.contains("a save has not ended within 30 s"), || log)
    });
    assert_eq!(lab.wait_for_exit_signal(member), 6, "SIGABRT");
    lab.client_reaches(&owner);
}
