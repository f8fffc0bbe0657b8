//! An owner that cannot change a route: cut off from EC2, or without its interface.

use vip_lab::spec::EC2_ADDRESS;

use crate::lab::{BOUND, Lab, PATIENT_CHECK, VIP, holds, until};
use crate::status::others;
use crate::zonal::client;

/// The owner reads every 10 s when all is well, and one failure is none.
const NOTICED: std::time::Duration = BOUND.saturating_add(BOUND);

fn another_owns(lab: &Lab, first: &str) -> String {
    let ask = others(first)[0];
    let second = until("another member owns", NOTICED, || {
        let owner = lab.status(ask)?.owner.unwrap_or_default();
        if owner == first { Err(format!("{:?}", lab.status(ask))) } else { Ok(owner) }
    });
    lab.routes_come_to(&second);
    lab.client_reaches(&second);
    second
}

#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn fault_26_an_owner_cut_off_from_ec2_stays_until_a_route_needs_a_call() {
    let (lab, first) = Lab::zonal("noec2", &PATIENT_CHECK);
    let [lost, second] = others(&first)[..] else { unreachable!() };
    let epoch = lab.status(&first).unwrap().epoch;
    lab.ok(&["cut", &first, "--from", "ec2"]);
    let status = until("it says so", NOTICED + BOUND, || {
        let status = lab.status(second)?;
        holds(status.has("ec2-unreachable", &first), || format!("{status:?}")).map(|()| status)
    });
    assert_eq!((status.owner.as_deref(), status.epoch), (Some(first.as_str()), epoch), "{status:?}");
    lab.ok(&["cut", lost]);
    until("the lost member's zone is served", BOUND * 2, || {
        lab.get(&client(lost), &format!("{VIP}:8080"), "/")
    });
    assert_eq!(lab.status(second).unwrap().owner.as_deref(), Some(second));
    lab.ok(&["heal", "all"]);
    lab.assert_fenced();
}

#[test]
fn a_drain_succeeds_although_another_member_has_to_take_over_to_change_the_route() {
    let (lab, first) = Lab::zonal("noec2drain", &PATIENT_CHECK);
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

/// Whatever an attempt may take: a leader that does not judge yet would leave the VIP to nobody.
#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn fault_26_a_member_comes_to_judge_although_ec2_hangs() {
    let lab = Lab::up_with("hangstart", &["--set", "aws.attempt_timeout_ms=60000"]);
    let first = lab.steady();
    let member = others(&first)[0];
    lab.ok(&["ec2", "hang", "--action", "DescribeRouteTables"]);
    lab.ok(&["kill", member, "--only", "vipd"]);
    lab.ok(&["start", member, "--only", "vipd"]);
    let status = lab.says(member, "who owns", |s| s.owner.as_deref() == Some(&first));
    assert!(status.leader.as_deref() == Some(&first), "{status:?}");
    lab.logs(member, "EC2 did not answer within 2 s");
    lab.ok(&["ec2", "clear", "hang"]);
}

/// Its own looks fail for half a minute before it says so.
#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn fault_54_who_is_cut_off_from_ec2_is_no_target_and_not_chosen() {
    let lab = Lab::up("noec2to");
    let first = lab.steady();
    let [lost, well] = others(&first)[..] else { unreachable!() };
    let epoch = lab.status(&first).unwrap().epoch;
    lab.ok(&["cut", lost, "--from", "ec2"]);
    let says = format!("{lost} does not reach EC2");
    until("it says so", NOTICED + NOTICED, || {
        let status = lab.status(&first)?;
        holds(status.has("ec2-unreachable", lost), || format!("{status:?}"))
    });
    for more in [&["--dry-run"][..], &[], &["--force"]] {
        let (code, json) = lab.vipctl_json(&first, &[&["transfer-leader", "--to", lost], more].concat());
        let error = &json["error"];
        assert_eq!((code, &error["kind"]), (4, &"refused".into()), "{more:?}: {json}");
        assert!(error["cause"].as_str().unwrap().starts_with(&says), "{json}");
        assert!(error["next"].as_str().unwrap().contains("vipctl doctor"), "{json}");
    }
    let status = lab.status(&first).unwrap();
    assert_eq!((status.owner.as_deref(), status.epoch), (Some(first.as_str()), epoch), "nothing changed");
    // Of the others the best is taken, and it is the only one.
    let (code, moved) = lab.vipctl_json(&first, &["transfer-leader"]);
    assert_eq!((code, &moved["to"]), (0, &well.into()), "{moved}");
    lab.client_reaches(well);
    lab.ok(&["cut", &first, "--from", "ec2"]);
    let says = format!("{first} does not reach EC2");
    until("so does the old owner", NOTICED + NOTICED, || {
        let status = lab.status(well)?;
        holds(status.has("ec2-unreachable", &first), || format!("{status:?}"))
    });
    let (code, json) = lab.vipctl_json(well, &["transfer-leader"]);
    let cause = json["error"]["cause"].as_str().unwrap();
    assert_eq!(code, 4, "{json}");
    assert!(cause.starts_with("no other member can become the owner") && cause.contains(&says), "{json}");
    lab.ok(&["heal", "all"]);
    until("they are targets again", NOTICED + NOTICED, || {
        let (code, json) = lab.vipctl_json(well, &["transfer-leader", "--to", lost, "--dry-run"]);
        holds(code == 0, || json.to_string())
    });
    let (code, moved) = lab.vipctl_json(well, &["transfer-leader", "--to", lost]);
    assert_eq!(code, 0, "{moved}");
    lab.client_reaches(lost);
    lab.assert_fenced();
}

#[test]
fn fault_41_an_owner_whose_interface_is_gone_hands_over() {
    let lab = Lab::up("noeni");
    let first = lab.steady();
    lab.ok(&["ec2", "eni", &first, "--gone", "on"]);
    let second = another_owns(&lab, &first);
    let status = lab.says(&second, "why the other is not allowed to become the owner", |s| {
        s.problems.iter().any(|p| {
            p.starts_with(&format!("{first} is not allowed to become the owner: its network interface"))
        })
    });
    assert_eq!(status.owner.as_ref(), Some(&second));
    let (code, json) = lab.vipctl_json(&second, &["transfer-leader", "--to", &first]);
    assert_eq!(code, 4, "{json}");
    lab.assert_fenced();
}

/// How many bytes of requests wait in the kernel of `member` for EC2's acknowledgement. Closed sockets count too.
fn unacknowledged_bytes(lab: &Lab, member: &str) -> u64 {
    let sockets = lab.inside(member, &["ss", "-Htn", "state", "connected", "dst", &EC2_ADDRESS.to_string()]);
    let queues = sockets.lines().filter_map(|line| line.split_whitespace().nth(2)?.parse::<u64>().ok());
    // A SYN or a FIN counts as one byte.
    queues.filter(|bytes| *bytes > 1).sum()
}

#[test]
fn a_call_into_a_partition_does_not_arrive_after_it() {
    // With the long timeout, only closing the socket can stop the kernel. A frozen process closes none.
    for (fault, timeout) in
        [("kill", "aws.attempt_timeout_ms=10000"), ("freeze", "aws.attempt_timeout_ms=1000")]
    {
        let lab = Lab::up_with("latecall", &["--set", "aws.warm_connections=6", "--set", timeout]);
        let first = lab.relay_is_ready();
        let caller = others(&first)[0];
        until("the connections to EC2 are open", BOUND, || {
            let open =
                lab.inside(caller, &["ss", "-Htn", "state", "established", "dst", &EC2_ADDRESS.to_string()]);
            holds(open.lines().count() >= 6, || open)
        });
        let cut_ns = lab.json(&["cut", caller, "--from", "ec2"])["at_boot_ns"].as_u64().unwrap();
        lab.vipctl_json(&first, &["transfer-leader", "--to", caller, "--wait", "300ms"]);
        let waiting = || unacknowledged_bytes(&lab, caller);
        until("calls wait in the kernel", BOUND, || holds(waiting() > 0, String::new));
        lab.ok(&[fault, caller, "--only", "vipd"]);
        until("the kernel drops them", BOUND / 2, || holds(waiting() == 0, || format!("after {fault}")));
        lab.ok(&["heal", "all"]);
        another_owns(&lab, caller);
        let swaps = lab.swaps_since(cut_ns);
        assert!(!swaps.iter().any(|call| call.is_of(caller)), "{swaps:?}");
    }
}
