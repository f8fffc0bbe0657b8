//! The members are replaced or get other timings, one after the other and under load.

use crate::harness::lab::{BOUND, Lab, MEMBERS, until};
use crate::harness::machine;
use crate::harness::moves::owner_last;
use crate::harness::status::others;

impl Lab {
    /// Starts the member like a new instance with the same network interface: without data and without the VIP.
    fn boot_new_instance(&self, member: &str) {
        let data = self.dir.join(member).join("data");
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::create_dir(&data).unwrap();
        self.exec_in(member, &["ip", "address", "flush", "dev", "lo", "scope", "global"]);
        self.ok(&["start", member]);
    }
}

/// As in docs/TERRAFORM.md, the next host is replaced as soon as `vipctl in-service` succeeds.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_rolling_replacement_fails_no_new_connection() {
    let lab = Lab::up("replaced");
    let first = lab.steady();
    let load = lab.load(&first);
    for member in owner_last(&first) {
        let before = lab.status(member).unwrap().member(member).incarnation.clone();
        // The first host is killed, and the others are stopped.
        if member == owner_last(&first)[0] {
            lab.ok(&["kill", member]);
        } else {
            let ended = lab.json(&["stop", member]);
            assert_eq!(ended[0]["exit_code"], 0, "{ended}");
        }
        lab.boot_new_instance(member);
        let check = || lab.get(member, "127.0.0.1:9407", "/in-service");
        let (code, why) = until("vipd has started", BOUND, check);
        assert_eq!(code, 503, "its predecessor was heard less than 10 s ago: {why}");
        let (code, said) = lab.vipctl_json(member, &["in-service"]);
        assert_eq!(code, 4, "{said}");
        let (code, said) = lab.vipctl_json(member, &["in-service", "--wait", "60s"]);
        assert_eq!(code, 0, "{said}");
        // The leader must already list the member as a voter.
        let asked = others(member)[0];
        let status = lab.status(asked).unwrap();
        let back = status.member(member);
        assert!(back.voter && !status.changing && back.incarnation != before, "{status:?}");
        assert_eq!(check().unwrap(), (200, "ok\n".into()));
    }
    let owner = lab.steady();
    assert_ne!(owner, first, "it was the last to go, and handed over");
    load.end(&lab, &owner).assert_resets_only_at_swaps(&lab, "replacement of all hosts", &owner);
    for member in MEMBERS {
        lab.wait_for_voters(member, &MEMBERS);
    }
    lab.assert_fenced();
}

/// Two members must never hold a permit at once, even while their lease lengths differ (FENCING.md, hole 3).
#[test]
#[ignore = "release: it replaces or restarts every member in turn"]
fn hole_3_timings_can_change_under_load() {
    machine::whole("its leases are short");
    let lab = Lab::up_with_timings("timings", &["--profile", "steady"]);
    let first = lab.steady();
    let load = lab.load(&first);
    let mut owner = first;
    for (profile, lease_ms) in [("fast", 120), ("steady", 300)] {
        let mut differed = false;
        for member in owner_last(&owner) {
            lab.ok(&["config", "--set", &format!("{member}:raft.profile={profile}")]);
            let ended = lab.json(&["stop", member, "--only", "vipd"]);
            assert_eq!(ended[0]["exit_code"], 0, "{ended}");
            lab.ok(&["start", member, "--only", "vipd"]);
            until(&format!("{member} is back"), BOUND, || {
                let status = lab.status(member)?;
                let back = status.member(member).voter
                    && status.members.iter().all(|m| m.reachable && !m.quarantined);
                // The status reports different timings until every member has the new profile.
                let well = status.problems.iter().all(|p| p.contains("timings differ"));
                differed |= status.problems.iter().any(|p| p.contains("timings differ"));
                // The member reports the lease with which it runs.
                let back = back && status.member(member).lease_ms == lease_ms;
                if back && well && status.state != "moving" { Ok(()) } else { Err(format!("{status:?}")) }
            });
        }
        assert!(differed, "status named the difference while it lasted");
        owner = lab.steady();
        let status = lab.status(&owner).unwrap();
        assert!(status.members.iter().all(|m| m.lease_ms == lease_ms), "{profile}: {status:?}");
    }
    load.end(&lab, &owner).assert_resets_only_at_swaps(&lab, "rolling change of timings", &owner);
    lab.assert_fenced();
}
