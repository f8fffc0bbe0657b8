//! One member after the other, under load: replaced, or started with other timings.

use crate::lab::{BOUND, Lab, MEMBERS, until};
use crate::machine;
use crate::status::others;

/// Those that do not own first, as the runbook says.
pub fn owner_last(owner: &str) -> Vec<&'static str> {
    let mut order = MEMBERS.to_vec();
    order.sort_by_key(|m| *m == owner);
    order
}

impl Lab {
    /// Another instance with the same network interface: nothing of the one before is on it.
    fn boots_anew(&self, member: &str) {
        let data = self.dir.join(member).join("data");
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::create_dir(&data).unwrap();
        self.inside(member, &["ip", "address", "flush", "dev", "lo", "scope", "global"]);
        self.ok(&["start", member]);
    }
}

/// As in docs/AUTO-SCALING.md: the next host goes as soon as `vipctl in-service` says so, and not later.
#[test]
fn hosts_are_replaced_one_after_the_other_and_no_new_connection_fails() {
    let lab = Lab::up("replaced");
    let first = lab.steady();
    let load = lab.load(&first);
    for member in owner_last(&first) {
        let before = lab.status(member).unwrap().member(member).incarnation.clone();
        // One host dies, the others are shut down.
        if member == owner_last(&first)[0] {
            lab.ok(&["kill", member]);
        } else {
            let ended = lab.json(&["stop", member]);
            assert_eq!(ended[0]["exit_code"], 0, "{ended}");
        }
        lab.boots_anew(member);
        let check = || lab.get(member, "127.0.0.1:9407", "/in-service");
        let (code, why) = until("vipd has started", BOUND, check);
        assert_eq!(code, 503, "its predecessor was heard less than 10 s ago: {why}");
        let (code, said) = lab.vipctl_json(member, &["in-service"]);
        assert_eq!(code, 4, "{said}");
        let (code, said) = lab.vipctl_json(member, &["in-service", "--wait", "60s"]);
        assert_eq!(code, 0, "{said}");
        // Whoever leads agrees that it votes, at once.
        let ask = others(member)[0];
        let status = lab.status(ask).unwrap();
        let back = status.member(member);
        assert!(back.voter && !status.changing && back.incarnation != before, "{status:?}");
        assert_eq!(check().unwrap(), (200, "ok\n".into()));
    }
    let owner = lab.steady();
    assert_ne!(owner, first, "it was the last to go, and handed over");
    load.end(&lab, &owner).assert_only_what_straddled_a_swap_failed(&lab, "replacement of all hosts", &owner);
    for member in MEMBERS {
        lab.voters_are(member, &MEMBERS);
    }
    lab.assert_fenced();
}

/// FENCING.md, hole 3: while a leader grants and is granted leases of different lengths, never two permits.
#[test]
#[ignore = "release: it replaces or restarts every member in turn"]
fn hole_3_a_rolling_change_of_timings_there_and_back_loses_no_new_connection() {
    machine::whole("its leases are short");
    let lab = Lab::up_as("timings", &["--profile", "steady"]);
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
                // Until all have them, their timings differ, and status says so.
                let well = status.problems.iter().all(|p| p.contains("timings differ"));
                differed |= status.problems.iter().any(|p| p.contains("timings differ"));
                // What this one runs with, as it says itself.
                let back = back && status.member(member).lease_ms == lease_ms;
                if back && well && status.state != "moving" { Ok(()) } else { Err(format!("{status:?}")) }
            });
        }
        assert!(differed, "status named the difference while it lasted");
        owner = lab.steady();
        let status = lab.status(&owner).unwrap();
        assert!(status.members.iter().all(|m| m.lease_ms == lease_ms), "{profile}: {status:?}");
    }
    load.end(&lab, &owner).assert_only_what_straddled_a_swap_failed(
        &lab,
        "rolling change of timings",
        &owner,
    );
    lab.assert_fenced();
}
