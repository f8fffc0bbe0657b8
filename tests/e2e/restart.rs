//! The whole cluster restarts (FAULTS 10).

use crate::harness::lab::Lab;

#[test]
fn fault_10_a_full_restart_moves_nothing() {
    let lab = Lab::up("restart");
    let owner = lab.steady();
    // Move the VIP away from the first member of the list, which could otherwise get it again by default.
    let to = if owner == "az-c" { "az-b" } else { "az-c" };
    lab.wait_until_accepts_moves(&owner, to);
    assert_eq!(lab.vipctl_json(&owner, &["transfer-leader", "--to", to]).0, 0);
    // The VIP must stay whichever member is elected. Elections are random, so restart four times.
    for _ in 0..4 {
        lab.steady();
        let term = lab.status(to).unwrap().term;
        let killed_ns = lab.json(&["kill", "all", "--only", "vipd"])[0]["at_boot_ns"].as_u64().unwrap();
        lab.ok(&["start", "all", "--only", "vipd"]);
        let status = lab.wait_for_status("az-a", "a steady group of a higher term", |s| {
            s.state == "steady" && s.term > term
        });
        assert_eq!(status.owner.as_deref(), Some(to));
        lab.client_reaches(to);
        // The first owner may have been killed while it still had the address for late packets.
        lab.wait_for_address_removal(&owner);
        assert_eq!(lab.members_with_address(), [to]);
        let swaps = lab.swaps_since(killed_ns);
        assert!(swaps.is_empty(), "the routes were right: {swaps:?}");
    }
    lab.assert_fenced();
}
