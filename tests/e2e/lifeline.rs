//! Lifelines between real processes. A closed lifeline moves the VIP, but a reset one does not.

use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, print_measurement, until};
use crate::harness::status::others;

/// The lease and the election timeout are longer than a test waits, so only a lifeline can move the VIP in time.
const LONG_ELECTION_TIMINGS: [&str; 6] =
    ["--heartbeat", "200", "--election", "12000,15000", "--set", "health.timeout_ms=1500"];

/// Starts a lab with long election timeouts, and returns it with its first owner. The first election is slow, because
/// there is no lifeline yet.
fn up_with_long_elections(name: &str) -> (Lab, String) {
    let lab = Lab::up_with_timings(name, &LONG_ELECTION_TIMINGS);
    until("a first leader", BOUND * 4, || {
        lab.status("az-a").and_then(|s| holds(s.leader.is_some(), || format!("{s:?}")))
    });
    let owner = lab.steady();
    lab.wait_for_lifelines_to(&owner);
    (lab, owner)
}

impl Lab {
    /// Returns how many lifelines the member has.
    fn lifelines(&self, member: &str) -> Result<u64, String> {
        let (_, metrics) = self.get(member, "127.0.0.1:9407", "/metrics")?;
        let value = metrics.lines().find_map(|l| l.strip_prefix("vipd_lifelines "));
        value.and_then(|v| v.parse().ok()).ok_or_else(|| "no such metric".to_owned())
    }

    /// Waits until every other member has a lifeline to `leader`.
    fn wait_for_lifelines_to(&self, leader: &str) {
        until(&format!("lifelines to {leader}"), BOUND, || {
            for member in MEMBERS {
                let (has, wants) = (self.lifelines(member)?, if member == leader { 2 } else { 1 });
                holds(has == wants, || format!("{member}: {has} for {wants}"))?;
            }
            Ok(())
        });
    }
}

#[test]
fn lifelines_detect_a_killed_owner() {
    let (lab, first) = up_with_long_elections("fin");
    // A loaded machine can delay the first candidate until the second one campaigns too. They then split the vote and
    // wait for an election timeout, as if there were no lifeline. So only one follower may campaign.
    assert_eq!(lab.vipctl_json(&first, &["drain", others(&first)[1]]).0, 0);
    lab.wait_for_status(&first, "every member has applied the drain", |s| {
        s.members.iter().all(|m| m.lag == 0)
    });
    let killed_ns = lab.json(&["kill", &first])[0]["at_boot_ns"].as_u64().unwrap();
    let second = lab.wait_for_takeover_from(&first);
    let moved = lab.wait_for_status(&second, "the move", |s| s.last_move.is_some()).last_move.unwrap();
    assert_eq!((&moved["kind"], &moved["from"]), (&"failover".into(), &first.as_str().into()));
    print_measurement(&format!("a lease of 15 s, and vipd killed: {}", moved["phases_ms"]));
    assert!(lab.swaps_since(killed_ns).iter().all(|c| c.is_of(&second)));
    // The third member opens a lifeline to the new leader, and so does the first one after its restart.
    lab.ok(&["start", &first]);
    lab.wait_for_lifelines_to(&second);
    lab.assert_fenced();
}

#[test]
#[ignore = "release: its first election takes 15 seconds"]
fn reset_peer_connections_move_nothing() {
    let (lab, owner) = up_with_long_elections("rst");
    let before = lab.status(&owner).unwrap();
    for _ in 0..5 {
        // `ss -K` destroys the owner's sockets (SOCK_DESTROY), so the kernel sends a reset on each connection.
        let reset = ["ss", "-K", "-tnH", "state", "established", "sport", "=", ":7400"];
        until("both lifelines and more are reset", BOUND, || {
            let killed = lab.exec_in(&owner, &reset);
            holds(killed.lines().count() >= 2, || format!("{killed:?}"))
        });
        lab.wait_for_lifelines_to(&owner);
    }
    let after = lab.wait_for_status(&owner, "steady", |s| s.state == "steady");
    assert_eq!((after.term, after.epoch, after.owner), (before.term, before.epoch, before.owner));
    for member in others(&owner) {
        let log = lab.vipd_log(member);
        assert!(!log.contains("the owner's vipd has exited"), "{member} took a reset for an end: {log}");
    }
    lab.assert_fenced();
}

/// The followers drop their lifelines to a leader that hands over, so its later exit causes no election.
#[test]
#[ignore = "release: its first election takes 15 seconds"]
fn an_exit_after_a_handover_moves_nothing() {
    let (lab, first) = up_with_long_elections("bye");
    let ended = lab.json(&["stop", &first, "--only", "vipd"]);
    assert_eq!(ended[0]["exit_code"], 0, "{ended}");
    let second = lab.wait_for_takeover_from(&first);
    let term = lab.status(&second).unwrap().term;
    lab.ok(&["start", &first, "--only", "vipd"]);
    lab.wait_for_lifelines_to(&second);
    let after = lab.status(&second).unwrap();
    assert_eq!((after.term, after.owner.as_deref()), (term, Some(second.as_str())));
    for member in MEMBERS {
        assert!(!lab.vipd_log(member).contains("the owner's vipd has exited"), "{member}");
    }
    lab.assert_fenced();
}
