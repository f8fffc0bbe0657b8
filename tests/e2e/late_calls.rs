//! EC2 delays a call, and executes it after the call of a newer owner.

use std::time::Duration;

use vip_lab::control::Request;

use crate::harness::lab::{BOUND, Lab, holds, print_measurement, until};
use crate::harness::machine;
use crate::harness::status::others;

/// EC2 holds the call for longer than an election, a claim and a swap take with the slow timings.
const HELD_MS: &str = "12000";

/// The repair time of FENCING.md, F-c, plus a round trip.
const REPAIRED_WITHIN: Duration = Duration::from_millis(2300);

#[test]
#[ignore = "release: it needs the whole machine"]
fn fault_45_a_late_call_is_repaired() {
    machine::whole("it asserts a time");
    let lab = Lab::up("held");
    let first = lab.steady();
    let late = ["ec2", "late", HELD_MS, "--action", "ReplaceRoute", "--table", "rtb-0b", "--times", "1"];
    lab.ok(&[&late[..], &["--member", &first]].concat());
    lab.ok(&["ec2", "set-route", "--table", "rtb-0b", "--eni", others(&first)[0]]);
    let held = until("EC2 holds a call", BOUND, || {
        let held = lab.swaps().into_iter().find(|c| c.faults.iter().any(|f| f.starts_with("late")));
        held.ok_or_else(|| "none".into())
    });
    assert!(held.is_of(&first) && held.executed_boot_ns.is_none(), "{held}");
    lab.ok(&["kill", &first, "--only", "vipd"]);
    let second = lab.wait_for_takeover_from(&first);
    let executed_ns = until("EC2 executes it", BOUND + BOUND, || {
        let all = lab.swaps();
        let call = all.iter().find(|c| c.received_boot_ns == held.received_boot_ns).unwrap();
        call.executed_boot_ns.ok_or_else(|| call.to_string())
    });
    let newer = |c: &crate::calls::Call| c.is_of(&second) && c.table == held.table;
    let before = lab.swaps().into_iter().filter(newer).any(|c| c.executed_boot_ns < Some(executed_ns));
    assert!(before, "the newer owner had swapped before");
    let repaired_ns = until("the newer owner repairs", BOUND, || {
        let mut repairs = lab.swaps_since(executed_ns).into_iter().filter(newer);
        repairs.find_map(|c| c.executed_boot_ns).ok_or_else(|| format!("{:?}", lab.routes()))
    });
    let wrong = Duration::from_nanos(repaired_ns - executed_ns);
    print_measurement(&format!("a call that EC2 held was wrong for {wrong:?}"));
    assert!(wrong <= REPAIRED_WITHIN, "{wrong:?}");
    lab.wait_for_routes_to(&second);
    lab.ok(&["start", &first, "--only", "vipd"]);
    lab.wait_for_address_removal(&first);
    lab.assert_fenced();
}

/// The members fetch their credentials in advance, so a failover works while IMDS is down.
#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_44_a_failover_needs_no_imds() {
    let lab = Lab::up("noimds");
    let first = lab.steady();
    lab.ok(&["imds", "off", "--credentials", "off"]);
    assert_eq!(lab.ask(&Request::Status)["imds"]["on"], false);
    lab.ok(&["kill", &first, "--only", "vipd"]);
    let second = lab.wait_for_takeover_from(&first);
    // A member that starts without IMDS waits for it, and logs that.
    lab.ok(&["start", &first, "--only", "vipd"]);
    until("it says what it waits for", BOUND, || {
        let log = lab.vipd_log(&first);
        holds(log.contains("instance metadata service") && log.contains("asking again"), || log)
    });
    lab.ok(&["imds", "on", "--credentials", "on"]);
    assert_eq!(lab.steady(), second);
    lab.assert_fenced();
}
