//! The commands of docs/RUNBOOK.md make the last healthy host serve without a majority.

use crate::harness::aws_cli::run_recovery_commands;
use crate::harness::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, holds, until};
use crate::harness::status::others;

/// The cluster takes over again when the majority returns.
#[test]
fn a_rescued_member_serves_without_a_majority() {
    let lab = Lab::up_with("rescue", &LONG_CHECK_TIMEOUT);
    let owner = lab.steady();
    let [lost, survivor] = others(&owner)[..] else { panic!("three members") };
    assert_eq!(lab.vipctl_json(survivor, &["rescue"]).0, 4, "the cluster has a majority");
    for member in [lost, &owner] {
        lab.ok(&["cut", member]);
    }
    lab.wait_for_status(survivor, "the others are silent", |s| {
        s.state == "no-quorum" && !s.member(&owner).reachable
    });
    let swaps = lab.swaps().len();
    run_recovery_commands(&lab, survivor);
    let load = lab.load(survivor);
    // Watch for longer than the 15 seconds that vipd allows for stale reads. After that, the survivor keeps the address
    // only because its reads show the routes pointing to it.
    let since = std::time::Instant::now();
    until("the survivor has served for 20 seconds", BOUND * 3, || {
        assert!(lab.has_address(survivor), "{}", lab.vipd_log(survivor));
        holds(since.elapsed() > BOUND * 2, String::new)
    });
    assert_eq!(lab.swaps().len(), swaps + 3, "only the operator has changed the three routes");

    lab.ok(&["heal", "all"]);
    let owner = until("the cluster has taken over", BOUND * 3, || {
        let status = lab.status(survivor)?;
        holds(status.state == "steady", || status.state.clone())?;
        let owner = status.owner.ok_or("no owner")?;
        lab.routes_point_to(&owner)?;
        holds(lab.members_with_address() == [owner.as_str()], || format!("{:?}", lab.members_with_address()))
            .map(|()| owner)
    });
    load.end(&lab, &owner).assert_none_failed("the return of the majority", &owner);
}
