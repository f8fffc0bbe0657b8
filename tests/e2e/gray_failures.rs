//! A lasting partial failure: slow disks. The simulation has the others.

use std::time::Duration;

use crate::harness::fault::vipd_faults;
use crate::harness::lab::{BOUND, Lab, VIP, holds, until};
use crate::harness::status::others;

/// These timings are slower than the profiles, to tolerate a busy machine, but allow several elections within the
/// timeout.
const TIMINGS: [&str; 6] = ["--heartbeat", "100", "--election", "400,800", "--set", "health.timeout_ms=1500"];

fn up(name: &str, more: &[&str]) -> Lab {
    Lab::up_with_timings(name, &[&TIMINGS, more].concat())
}

impl Lab {
    /// Waits until one of these members answers the client, and returns that member.
    fn client_reaches_one_of(&self, members: &[&str], bound: Duration) -> String {
        until(&format!("the client reaches one of {members:?}"), bound, || {
            let (_, body) = self.get("client", &format!("{VIP}:8080"), "/")?;
            holds(members.contains(&body.trim()), || format!("{body:?} answers"))?;
            Ok(body.trim().to_owned())
        })
    }
}

/// Every sync takes longer than the shortest election timeout.
#[test]
#[ignore = "release: it needs vipd-faults"]
fn an_election_tolerates_slow_syncs() {
    let lab = up("slowvote", &["--vipd", vipd_faults().to_str().unwrap()]);
    let first = lab.steady();
    for member in others(&first) {
        lab.arm(member, "store.fsync.before", "stall:500");
    }
    lab.ok(&["kill", &first]);
    let second = lab.client_reaches_one_of(&others(&first), BOUND * 2);
    lab.wait_for_hit(&second, "store.fsync.before", 2);
    lab.assert_fenced();
}
