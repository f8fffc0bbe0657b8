//! A member crashes repeatedly (FAULTS 7). `tests/pack` checks that systemd keeps restarting it.

use crate::harness::lab::{BOUND, Lab, until};

const STARTS: usize = 10;

#[test]
#[ignore = "release: it restarts the owner again and again"]
fn fault_07_a_crash_loop_moves_the_vip_once() {
    let lab = Lab::up("crashes");
    let first = lab.steady();
    lab.ok(&["kill", &first, "--only", "vipd"]);
    let second = lab.wait_for_takeover_from(&first);
    lab.wait_for_status(&second, "the move is over", |s| s.state == "degraded");
    let settled_ns = lab.now_ns();
    for start in 1..STARTS {
        lab.ok(&["start", &first, "--only", "vipd"]);
        // Wait until vipd runs, so that the kill is a real crash.
        until(&format!("start {start}"), BOUND, || lab.status(&first).map(drop));
        lab.ok(&["kill", &first, "--only", "vipd"]);
    }
    let swaps = lab.swaps_since(settled_ns);
    assert!(swaps.is_empty(), "the routes flap: {swaps:?}");
    assert_eq!(lab.status(&second).unwrap().owner.as_ref(), Some(&second));
    lab.ok(&["start", &first, "--only", "vipd"]);
    lab.wait_for_address_removal(&first);
    assert_eq!(lab.steady(), second);
    lab.assert_fenced();
}
