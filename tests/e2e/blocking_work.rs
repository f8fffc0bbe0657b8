//! Work that can take longer than a lease runs outside the event loop, so the owner keeps the VIP.

use crate::harness::fault::vipd_faults;
use crate::harness::lab::{BOUND, Lab, holds, until};

/// The stall lasts longer than a lease, and longer than three timeouts of requests to the kernel.
const STALL_NS: u64 = 5_000_000_000;

/// Blocks the owner's thread that reaches `point`, and asserts that the owner keeps its claim. With these settings the
/// owner reaches the point every second.
fn assert_owner_survives_stall(name: &str, point: &str) {
    let program = vipd_faults();
    let lab = Lab::up_with(
        name,
        &["--vipd", program.to_str().unwrap(), "--set", "aws.reconcile_s=1", "--set", "vip.lifetime_s=30"],
    );
    let owner = lab.steady();
    let claim = || lab.status(&owner).map(|status| (status.term, status.epoch));
    let before = claim();
    lab.arm(&owner, point, "stall");
    let end_ns = lab.wait_for_hit(&owner, point, 1).at_boot_ns + STALL_NS;
    until("the owner answers after a lease has passed", BOUND, || {
        claim()?;
        holds(lab.now_ns() >= end_ns, || "too early".to_owned())
    });
    assert_eq!(claim(), before);
    lab.disarm(&owner, point);
    assert_eq!(lab.steady(), owner);
}

/// Every request to nftables waits for its commit lock, which another thread or program may hold.
#[test]
#[ignore = "release: it needs vipd-faults"]
fn the_lease_survives_blocked_nftables() {
    assert_owner_survives_stall("nftlock", "relay.netfilter");
}

/// Requests about interfaces and addresses wait for the RTNL lock.
#[test]
#[ignore = "variant: a tier has the main case"]
fn the_lease_survives_blocked_rtnetlink() {
    assert_owner_survives_stall("rtnllock", "net.send");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn the_lease_survives_slow_parsing() {
    assert_owner_survives_stall("parsing", "vpc.parsed");
}
