//! The link between the owner and the other members flaps.

use std::time::Duration;

use crate::lab::{BOUND, Lab, holds, until};
use crate::machine;
use crate::status::others;

/// The link goes down and up this many times, once a second.
const FLAPS: u64 = 60;
const HALF_PERIOD: Duration = Duration::from_millis(500);

/// Each outage of the link lasts longer than the election timeout. `decide/tests/reaching.rs` tests a flapping link in
/// virtual time.
#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn fault_28_a_flapping_link_moves_the_vip_once() {
    machine::whole("its leases are short");
    let lab = Lab::up_with_timings("flap", &["--heartbeat", "50", "--election", "150,300"]);
    let first = lab.steady();
    let asked = others(&first)[0];
    let before = lab.status(asked).unwrap();
    let began_ns = lab.now_ns();
    let half_ns = u64::try_from(HALF_PERIOD.as_nanos()).unwrap();
    for n in 1..=FLAPS {
        lab.ok(&["cut", &first, "--from", "members"]);
        until("the link is away", BOUND, || {
            holds(lab.now_ns() >= began_ns + (2 * n - 1) * half_ns, String::new)
        });
        lab.ok(&["heal", &first]);
        until("the link is back", BOUND, || holds(lab.now_ns() >= began_ns + 2 * n * half_ns, String::new));
    }
    let owner = lab.steady();
    assert_ne!(
        owner, first,
        "the first flap cut the owner off for longer than its lease: it really happened"
    );
    let after = lab.status(asked).unwrap();
    let (_, history) = lab.vipctl_json(asked, &["history", "-n", "0"]);
    let planned = history.as_array().unwrap().iter().filter(|m| m["kind"] == "switchover").count();
    assert_eq!(planned, 0, "every move is from a dead leader: {history}");
    let (moves, terms) = (history.as_array().unwrap().len(), after.term - before.term);
    crate::lab::print_measurement(&format!("{FLAPS} flaps: {} moves, {terms} terms", moves - 1));
    // Only the first flap moves the VIP. After that the link belongs to a follower, which gets no pre-vote while the
    // others hear the new owner. The VIP does not return, because `failback` is off.
    assert_eq!(moves - 1, 1, "{history}");
    assert!(terms <= FLAPS / 6, "{terms} terms in {FLAPS} flaps: {history}");
    lab.assert_fenced();
}
