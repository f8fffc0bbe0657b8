//! Work that can take longer than a lease runs beside the event loop, so the owner keeps the VIP.

use crate::fault::vipd_faults;
use crate::lab::{BOUND, Lab, holds, until};

const LONGER_THAN_A_LEASE_NS: u64 = 3_000_000_000;

/// Blocks the thread that reaches `point` on the owner. `trigger` makes the owner get there.
fn the_owner_outlasts_a_stall(name: &str, point: &str, trigger: impl FnOnce(&Lab, &str)) {
    let lab = Lab::up_with(name, &["--vipd", vipd_faults().to_str().unwrap(), "--set", "aws.reconcile_s=1"]);
    let owner = lab.steady();
    let claim = || lab.status(&owner).map(|status| (status.term, status.epoch));
    let before = claim();
    lab.arm(&owner, point, "stall");
    trigger(&lab, &owner);
    let end_ns = lab.hit(&owner, point, 1).at_boot_ns + LONGER_THAN_A_LEASE_NS;
    until("the owner answers after a lease has passed", BOUND, || {
        claim()?;
        holds(lab.now_ns() >= end_ns, || "too early".to_owned())
    });
    assert_eq!(claim(), before);
    lab.release(&owner, point);
    assert_eq!(lab.steady(), owner);
}

/// Every request to nftables waits for its commit lock. The owner makes one each second.
#[test]
fn a_blocked_nftables_does_not_cost_the_owner_its_lease() {
    the_owner_outlasts_a_stall("nftlock", "relay.netfilter", |_, _| {});
}

/// Requests about interfaces wait for the RTNL lock. The owner makes them after each change of an address.
#[test]
fn a_blocked_rtnetlink_does_not_cost_the_owner_its_lease() {
    the_owner_outlasts_a_stall("rtnllock", "net.send", |lab, owner| {
        lab.inside(owner, &["ip", "address", "add", "127.0.0.9/32", "dev", "lo"]);
    });
}

/// The owner reads the routes each second here.
#[test]
fn parsing_a_large_answer_of_ec2_does_not_cost_the_owner_its_lease() {
    the_owner_outlasts_a_stall("parsing", "vpc.parsed", |_, _| {});
}
