//! The owner cannot change a route, because it is cut off from EC2 or has lost its interface.

use vip_lab::spec::EC2_ADDRESS;

use crate::harness::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, VIP, holds, until};
use crate::harness::status::others;
use crate::harness::zonal::client;

/// How long the owner may take to notice a problem. It normally reads every 10 s, and tolerates one failed read.
const DETECTION_TIME: std::time::Duration = BOUND.saturating_add(BOUND);

fn wait_for_another_owner(lab: &Lab, first: &str) -> String {
    let asked = others(first)[0];
    let second = until("another member owns", DETECTION_TIME, || {
        let owner = lab.status(asked)?.owner.unwrap_or_default();
        if owner == first { Err(format!("{:?}", lab.status(asked))) } else { Ok(owner) }
    });
    lab.wait_for_routes_to(&second);
    lab.client_reaches(&second);
    second
}

/// Another member has to take over to change the route.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_drain_succeeds_without_the_owners_ec2_access() {
    let (lab, first) = Lab::zonal("noec2drain", &LONG_CHECK_TIMEOUT);
    let [drained, third] = others(&first)[..] else { unreachable!() };
    lab.ok(&["cut", &first, "--from", "ec2"]);
    lab.ok(&["vipctl", third, "--", "drain", drained, "--wait", "40s"]);
    assert_ne!(lab.status(third).unwrap().owner, Some(first));
    lab.ok(&["stop", drained, "--only", "haproxy"]);
    until("the drained member's zone is served", BOUND, || {
        lab.get(&client(drained), &format!("{VIP}:8080"), "/")
    });
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_41_an_owner_without_its_eni_hands_over() {
    let lab = Lab::up("noeni");
    let first = lab.steady();
    lab.ok(&["ec2", "eni", &first, "--gone", "on"]);
    let second = wait_for_another_owner(&lab, &first);
    let status = lab.wait_for_status(&second, "why the other is not allowed to become the owner", |s| {
        s.problems.iter().any(|p| {
            p.starts_with(&format!("{first} is not allowed to become the owner: its network interface"))
        })
    });
    assert_eq!(status.owner.as_ref(), Some(&second));
    let (code, json) = lab.vipctl_json(&second, &["transfer-leader", "--to", &first]);
    assert_eq!(code, 4, "{json}");
    lab.assert_fenced();
}

/// Returns how many bytes of requests wait in the kernel of `member` for EC2's acknowledgement. Closed sockets count
/// too.
fn unacknowledged_bytes(lab: &Lab, member: &str) -> u64 {
    let sockets = lab.exec_in(member, &["ss", "-Htn", "state", "connected", "dst", &EC2_ADDRESS.to_string()]);
    let queues = sockets.lines().filter_map(|line| line.split_whitespace().nth(2)?.parse::<u64>().ok());
    // A SYN or a FIN counts as one byte.
    queues.filter(|bytes| *bytes > 1).sum()
}

/// A call that was sent into a partition must not arrive after the partition has healed.
#[test]
fn a_stale_call_never_reaches_ec2() {
    // With the long timeout, only closing the socket stops the retransmissions. A frozen process closes no socket, so
    // that case has a short timeout.
    for (fault, timeout) in
        [("kill", "aws.attempt_timeout_ms=10000"), ("freeze", "aws.attempt_timeout_ms=1000")]
    {
        let lab = Lab::up_with("latecall", &["--set", "aws.warm_connections=6", "--set", timeout]);
        let first = lab.relay_is_ready();
        let caller = others(&first)[0];
        until("the connections to EC2 are open", BOUND, || {
            let open =
                lab.exec_in(caller, &["ss", "-Htn", "state", "established", "dst", &EC2_ADDRESS.to_string()]);
            holds(open.lines().count() >= 6, || open)
        });
        let cut_ns = lab.json(&["cut", caller, "--from", "ec2"])["at_boot_ns"].as_u64().unwrap();
        lab.vipctl_json(&first, &["transfer-leader", "--to", caller, "--wait", "300ms"]);
        let waiting = || unacknowledged_bytes(&lab, caller);
        until("calls wait in the kernel", BOUND, || holds(waiting() > 0, String::new));
        lab.ok(&[fault, caller, "--only", "vipd"]);
        until("the kernel drops them", BOUND / 2, || holds(waiting() == 0, || format!("after {fault}")));
        lab.ok(&["heal", "all"]);
        wait_for_another_owner(&lab, caller);
        let swaps = lab.swaps_since(cut_ns);
        assert!(!swaps.iter().any(|call| call.is_of(caller)), "{swaps:?}");
    }
}
