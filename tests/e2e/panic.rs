//! A panic in any task terminates the process.

use crate::harness::lab::{BOUND, Lab, holds, until};
use crate::harness::status::others;

#[test]
#[ignore = "release: it needs vipd-faults"]
fn fault_05_any_panic_terminates_vipd() {
    let lab = Lab::up_with_fault_points("panic");
    let owner = lab.steady();
    let follower = others(&owner)[1];
    // The points are in the event loop, Raft's transport, a Raft server, a health check, and the flusher's thread.
    for point in ["loop.event", "report.send", "serve.append", "health.probe", "store.fsync.after"] {
        lab.arm(follower, point, "panic");
        if point == "store.fsync.after" {
            // The pause gives the follower an entry to save.
            assert_eq!(lab.vipctl_json(&owner, &["pause"]).0, 0);
        }
        lab.wait_for_hit(follower, point, 1);
        assert_eq!(lab.wait_for_exit_signal(follower), 6, "SIGABRT after {point}");
        lab.wait_for_log(follower, &format!("fault point {point}"));
        lab.disarm(follower, point);
        lab.ok(&["start", follower, "--only", "vipd"]);
        assert_eq!(lab.vipctl_json(&owner, &["resume"]).0, 0);
        until("it is back", BOUND, || {
            holds(lab.status(&owner)?.state == "steady", || format!("{:?}", lab.status(&owner)))
        });
    }
    lab.arm(&owner, "loop.event", "panic");
    assert_eq!(lab.wait_for_exit_signal(&owner), 6);
    lab.wait_for_hit(&owner, "loop.event", 1);
    lab.wait_for_takeover_from(&owner);
    lab.assert_fenced();
}
