//! Lasting partial failures: slow links and disks, an EC2 that refuses one member, and an HAProxy that never starts.
//! Each test ends when the client is served.

use std::time::Duration;

use crate::fault::vipd_faults;
use crate::lab::{BOUND, Lab, VIP, holds, until};
use crate::status::others;

/// These timings are slower than the profiles, to tolerate a busy machine, but allow several elections within the
/// timeout.
const TIMINGS: [&str; 6] = ["--heartbeat", "100", "--election", "400,800", "--set", "health.timeout_ms=1500"];

/// The owner waits five seconds before it hands over, and the move then gets the usual timeout.
const HANDOVER_BOUND: Duration = BOUND.saturating_add(Duration::from_secs(5));

fn up(name: &str, more: &[&str]) -> Lab {
    Lab::up_with_timings(name, &[&TIMINGS, more].concat())
}

impl Lab {
    /// Waits until one of these members answers the client, and returns that member.
    fn client_reaches_one_of(&self, members: &[&str], bound: Duration) -> String {
        until(&format!("the client reaches one of {members:?}"), bound, || {
            let (_, body) = self.get("client", &format!("{VIP}:8080"), "/")?;
            holds(members.contains(&body.trim()), || format!("{body:?} answers"))?;
            Ok(body.trim().to_owned())
        })
    }

    fn order(&self, asked: &str, order: &[&str]) {
        let (code, answer) = self.vipctl_json(asked, order);
        assert_eq!(code, 0, "{order:?}: {answer}");
    }
}

#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn a_leader_with_late_acks_is_replaced() {
    let lab = up("lateacks", &["--vipd", vipd_faults().to_str().unwrap()]);
    let first = lab.steady();
    lab.arm(&first, "peer.append.answer", "delay:1000");
    lab.wait_for_hit(&first, "peer.append.answer", 10);
    lab.ok(&["kill", &first, "--only", "haproxy"]);
    lab.client_reaches_one_of(&others(&first), HANDOVER_BOUND);
    lab.wait_for_log(&first, "pausing its heartbeats");
    lab.assert_fenced();
}

/// Every sync takes longer than the shortest election timeout.
#[test]
#[ignore = "release: it needs vipd-faults"]
fn an_election_tolerates_slow_syncs() {
    let lab = up("slowvote", &["--vipd", vipd_faults().to_str().unwrap()]);
    let first = lab.steady();
    for member in others(&first) {
        lab.arm(member, "store.fsync.before", "stall:500");
    }
    lab.ok(&["kill", &first]);
    let second = lab.client_reaches_one_of(&others(&first), BOUND * 2);
    lab.wait_for_hit(&second, "store.fsync.before", 2);
    lab.assert_fenced();
}

#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn a_refused_owner_hands_over_while_paused() {
    let lab = up("grayrefused", &[]);
    let first = lab.steady();
    let [refused, well] = others(&first)[..] else { panic!("three members") };
    // Drain one follower, so that the member that EC2 refuses takes over.
    lab.order(&first, &["drain", well]);
    lab.order(&first, &["pause"]);
    lab.ok(&["ec2", "error", "Unavailable", "--member", refused, "--action", "ReplaceRoute"]);
    lab.ok(&["kill", &first]);
    lab.wait_for_status(well, "the refused member owns", |status| status.owner.as_deref() == Some(refused));
    lab.order(refused, &["undrain", well]);
    lab.client_reaches_one_of(&[well], HANDOVER_BOUND);
    assert!(lab.swaps().iter().any(|call| call.is_of(refused) && !call.faults.is_empty()));
    let moved = lab.status(well).unwrap().last_move.unwrap();
    assert!(moved["reason"].as_str().unwrap().contains("Unavailable"), "{moved}");
    lab.assert_fenced();
}

#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn swaps_are_retried_while_reads_are_throttled() {
    let lab = up("noreads", &[]);
    let first = lab.steady();
    let [second, drained] = others(&first)[..] else { panic!("three members") };
    // Drain the third member, so that it cannot take a turn. Only a repeated swap can then end the outage.
    lab.order(&first, &["drain", drained]);
    lab.ok(&["ec2", "throttle", "on", "--action", "DescribeRouteTables"]);
    lab.ok(&["ec2", "throttle", "on", "--action", "ReplaceRoute", "--times", "3", "--dry-run", "off"]);
    let killed = lab.now_ns();
    lab.ok(&["kill", &first]);
    lab.wait_for_routes_to(second);
    lab.client_reaches(second);
    assert_eq!(lab.swaps_since(killed).iter().filter(|call| !call.faults.is_empty()).count(), 3);
    lab.assert_fenced();
}

#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn an_owner_without_haproxy_hands_over() {
    let lab = up("nohap", &["--set", "health.http="]);
    lab.steady();
    lab.ok(&["kill", "all"]);
    lab.ok(&["start", "all", "--only", "vipd"]);
    let status = lab.wait_for_status("az-a", "somebody owns", |s| {
        s.leader.is_some() && s.leader == s.owner && s.state != "moving"
    });
    let standbys = others(status.owner.as_deref().unwrap());
    for member in &standbys {
        lab.ok(&["start", member, "--only", "haproxy"]);
    }
    lab.client_reaches_one_of(&standbys, HANDOVER_BOUND);
}

/// The two other members are cut off from each other.
#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn a_handover_passes_through_the_witness() {
    let lab = up("between", &["--set", "members.az-c.witness=true"]);
    let first = lab.steady();
    let (second, address) = if first == "az-a" { ("az-b", "10.0.2.10") } else { ("az-a", "10.0.1.10") };
    let cut = format!(
        "add table inet apart; \
         add chain inet apart in {{ type filter hook input priority 0; }}; \
         add chain inet apart out {{ type filter hook output priority 0; }}; \
         add rule inet apart in ip saddr {address} drop; add rule inet apart out ip daddr {address} drop"
    );
    lab.exec_in(&first, &["nft", &cut]);
    lab.wait_for_status(&first, "the other member is gone", |status| !status.member(second).reachable);
    lab.ok(&["kill", &first, "--only", "haproxy"]);
    // The second member may have owned the VIP just before the first one, and then `policy.min_hold_s` applies.
    lab.client_reaches_one_of(&[second], HANDOVER_BOUND + BOUND);
    lab.assert_fenced();
}

#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn the_last_owner_serves_after_restarting_alone() {
    let lab = up("grayalone", &[]);
    let owner = lab.steady();
    for member in others(&owner) {
        lab.ok(&["kill", member]);
    }
    lab.ok(&["kill", &owner]);
    lab.exec_in(&owner, &["ip", "address", "del", &format!("{VIP}/32"), "dev", "lo"]);
    let restarted = lab.now_ns();
    lab.ok(&["start", &owner]);
    lab.client_reaches(&owner);
    assert!(lab.swaps_since(restarted).is_empty());
}
