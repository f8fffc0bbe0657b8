//! The owner's vipd freezes, and later continues.

use std::time::Duration;

use crate::calls::Call;
use crate::harness::lab::{BOUND, Lab, holds, print_measurement, until};
use crate::harness::machine;
use crate::harness::status::{eni, others};

fn ns(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap()
}

/// Freezes the owner for at least `frozen`, and until another member has taken over. Asserts that it changes no route
/// afterwards.
fn assert_frozen_owner_is_fenced(lab: &Lab, frozen: Duration) {
    let first = lab.steady();
    let load = lab.load(&first);
    let frozen_ns = lab.json(&["freeze", &first, "--only", "vipd"])["at_boot_ns"].as_u64().unwrap();
    let second = lab.wait_for_takeover_from(&first);
    load.end(lab, &second).assert_resets_only_at_swaps(lab, "vipd frozen", &second);
    assert!(lab.has_address(&first));
    // Keep the former owner frozen for the rest of the time.
    let thaw_ns = frozen_ns + ns(frozen);
    until("it was frozen so long", frozen + BOUND, || holds(lab.now_ns() >= thaw_ns, || "not yet".into()));
    lab.ok(&["continue", &first, "--only", "vipd"]);
    lab.wait_for_address_removal(&first);
    assert_eq!(lab.steady(), second);
    let swaps = lab.swaps_since(frozen_ns);
    assert!(swaps.iter().all(|c| c.is_of(&second)), "{swaps:?}");
    lab.assert_fenced();
}

/// With these timings, the lease and the election together take less than a second.
#[test]
#[ignore = "release: it tests the fence"]
fn fault_02_a_1_s_freeze_is_fenced() {
    machine::whole("its leases are short");
    let lab = Lab::up_with_timings("frozen1", &["--heartbeat", "50", "--election", "200,350"]);
    assert_frozen_owner_is_fenced(&lab, Duration::from_secs(1));
}

#[test]
fn fault_02_a_5_s_freeze_is_fenced() {
    assert_frozen_owner_is_fenced(&Lab::up("frozen5"), Duration::from_secs(5));
}

#[test]
#[ignore = "release: it waits for a minute"]
fn fault_02_a_60_s_freeze_is_fenced() {
    assert_frozen_owner_is_fenced(&Lab::up("frozen60"), Duration::from_secs(60));
}

/// All members freeze for longer than a lease, and the owner continues first. It still believes that it leads, no other
/// member has claimed the VIP, and it sees a wrong route. Only the expired lease keeps it from changing the route.
#[test]
#[ignore = "release: it tests the fence"]
fn fault_24_an_owner_waking_alone_changes_nothing() {
    let lab = Lab::up("suspended");
    let first = lab.steady();
    let [second, third] = others(&first)[..] else { panic!() };
    for member in [second, third, &first] {
        lab.ok(&["freeze", member, "--only", "vipd"]);
    }
    lab.ok(&["ec2", "set-route", "--table", "rtb-0b", "--eni", &eni(second)]);
    let asleep_ns = lab.now_ns();
    // Ten seconds are five leases.
    let wakes_ns = asleep_ns + ns(Duration::from_secs(10));
    until("they slept", BOUND * 2, || holds(lab.now_ns() >= wakes_ns, || "not yet".into()));
    lab.ok(&["continue", &first, "--only", "vipd"]);
    until("the owner sees the wrong route", BOUND, || {
        let seen = |c: &Call| c.is_of(&first) && c.action == "DescribeRouteTables";
        holds(lab.calls().iter().any(|c| seen(c) && c.received_boot_ns >= wakes_ns), || "not yet".into())
    });
    // Give the owner time to make the forbidden call.
    let alone_ns = lab.now_ns() + ns(Duration::from_secs(2));
    until("it was alone", BOUND, || holds(lab.now_ns() >= alone_ns, || "not yet".into()));
    let swaps = lab.swaps_since(asleep_ns);
    assert!(swaps.is_empty(), "without a lease: {swaps:?}");
    for member in [second, third] {
        lab.ok(&["continue", member, "--only", "vipd"]);
    }
    let owner = lab.steady();
    lab.wait_for_routes_to(&owner);
    let swaps = lab.swaps_since(asleep_ns);
    assert!(!swaps.is_empty(), "somebody repaired it");
    lab.assert_fenced();
}

/// The repair time of FENCING.md, F-c. It applies while the owner reads often, as it does after taking over from a
/// member with a call in flight.
const REPAIRED_WITHIN: Duration = Duration::from_secs(2);

/// The lab adds a round trip to the repair time, on a machine that runs three members and their HAProxys.
const ROUND_TRIP: Duration = Duration::from_millis(300);

/// No fence can stop a write that freezes after its check (FENCING.md, section 4). The new owner repairs the route.
#[test]
#[ignore = "release: it needs vipd-faults"]
fn fault_03_a_late_write_is_repaired() {
    machine::whole("it asserts a time");
    let lab = Lab::up_with_fault_points("window");
    let first = lab.steady();
    lab.arm(&first, "vpc.body.checked", "stall@1");
    // A wrong route makes the owner write.
    lab.ok(&["ec2", "set-route", "--table", "rtb-0b", "--eni", others(&first)[0]]);
    let checked = lab.wait_for_hit(&first, "vpc.body.checked", 1);
    let second = lab.wait_for_takeover_from(&first);
    let newer = lab.swaps_since(checked.at_boot_ns);
    assert!(!newer.is_empty() && newer.iter().all(|c| c.is_of(&second)), "{newer:?}");

    let released_ns = lab.now_ns();
    lab.disarm(&first, "vpc.body.checked");
    let late = until("the old write arrives, and takes effect", BOUND, || {
        let late = lab.swaps_since(released_ns).into_iter().find(|c| c.is_of(&first));
        late.filter(|c| c.outcome != "pending").ok_or_else(|| "no call, or not yet".into())
    });
    assert_eq!((late.table.as_deref(), late.outcome.as_str()), (Some("rtb-0b"), "ok"), "{late}");
    let wrong_ns = late.executed_boot_ns.unwrap();
    let repair = until("the newer owner repairs", BOUND, || {
        let mut repairs = lab.swaps_since(wrong_ns).into_iter().filter(|c| c.is_of(&second));
        let repair = repairs.find(|c| c.table == late.table && c.executed_boot_ns.is_some());
        repair.ok_or_else(|| format!("{:?}", lab.routes()))
    });
    let wrong = Duration::from_nanos(repair.executed_boot_ns.unwrap() - wrong_ns);
    print_measurement(&format!("a write from behind the check was wrong for {wrong:?}"));
    assert!(wrong <= REPAIRED_WITHIN + ROUND_TRIP, "{wrong:?}");
    lab.wait_for_address_removal(&first);
    assert_eq!(lab.steady(), second);
    let old: Vec<_> = lab.swaps_since(checked.at_boot_ns).into_iter().filter(|c| c.is_of(&first)).collect();
    assert_eq!(old.len(), 1, "nothing but what had passed the check: {old:?}");
    lab.assert_fenced_but(|call| call.is_of(&first) && call.received_boot_ns >= released_ns);
}

/// The thread freezes before the check, so the fence stops the write.
#[test]
#[ignore = "release: it needs vipd-faults"]
fn fault_03_an_unchecked_write_never_leaves() {
    let lab = Lab::up_with_fault_points("before");
    let first = lab.steady();
    lab.arm(&first, "vpc.body.unchecked", "stall@1");
    lab.ok(&["ec2", "set-route", "--table", "rtb-0b", "--eni", others(&first)[0]]);
    let stalled = lab.wait_for_hit(&first, "vpc.body.unchecked", 1);
    let second = lab.wait_for_takeover_from(&first);
    lab.disarm(&first, "vpc.body.unchecked");
    lab.wait_for_address_removal(&first);
    assert_eq!(lab.steady(), second);
    let swaps = lab.swaps_since(stalled.at_boot_ns);
    assert!(swaps.iter().all(|c| c.is_of(&second)), "{swaps:?}");
    lab.assert_fenced();
}
