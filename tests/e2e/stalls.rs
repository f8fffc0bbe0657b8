//! Work that can take longer than a lease runs beside the event loop, so the owner keeps the VIP.

use crate::fault::vipd_faults;
use crate::lab::{BOUND, Lab, holds, until};

/// Longer than a lease, and than three requests to the kernel that time out.
const STALL_NS: u64 = 5_000_000_000;

/// Blocks the thread that reaches `point` on the owner. The settings make the owner get there each second.
fn the_owner_outlasts_a_stall(name: &str, point: &str) {
    let program = vipd_faults();
    let lab = Lab::up_with(
        name,
        &["--vipd", program.to_str().unwrap(), "--set", "aws.reconcile_s=1", "--set", "vip.lifetime_s=30"],
    );
    let owner = lab.steady();
    let claim = || lab.status(&owner).map(|status| (status.term, status.epoch));
    let before = claim();
    lab.arm(&owner, point, "stall");
    let end_ns = lab.hit(&owner, point, 1).at_boot_ns + STALL_NS;
    until("the owner answers after a lease has passed", BOUND, || {
        claim()?;
        holds(lab.now_ns() >= end_ns, || "too early".to_owned())
    });
    assert_eq!(claim(), before);
    lab.release(&owner, point);
    assert_eq!(lab.steady(), owner);
}

/// Every request to nftables waits for its commit lock, which another thread or program may hold.
#[test]
fn a_blocked_nftables_does_not_cost_the_owner_its_lease() {
    the_owner_outlasts_a_stall("nftlock", "relay.netfilter");
}

/// Requests about interfaces and addresses wait for the RTNL lock.
#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_blocked_rtnetlink_does_not_cost_the_owner_its_lease() {
    the_owner_outlasts_a_stall("rtnllock", "net.send");
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn parsing_a_large_answer_of_ec2_does_not_cost_the_owner_its_lease() {
    the_owner_outlasts_a_stall("parsing", "vpc.parsed");
}
