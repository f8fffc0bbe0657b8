//! Faults in which a move would hurt the clients, so nothing may move.

use std::time::Duration;

use crate::harness::clients::{Expect as _, end_later};
use crate::harness::elastic_ips::ELASTIC_IPS;
use crate::harness::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, MEMBERS, holds, until};
use crate::harness::status::others;

/// The default of `policy.min_hold_s`. The wait after one failed failback is twice as long.
const MIN_HOLD: Duration = Duration::from_secs(10);

fn assert_restarts_keep_elastic_ips(name: &str, routing: &str) {
    let options =
        [&["--elastic-ips", "3", "--no-overlay", "--routing", routing], &LONG_CHECK_TIMEOUT[..]].concat();
    let lab = Lab::up_with(name, &options);
    let owner =
        lab.wait_for_status("az-a", "steady", |s| s.state == "steady" && s.routing == routing).owner.unwrap();
    lab.wait_for_all_probes();
    let targets = ELASTIC_IPS.map(|address| format!("{address}:8080"));
    for target in &targets {
        until("the Elastic IP has arrived", BOUND, || lab.get("internet", target, "/"));
    }
    let (since, held) = (lab.now_ns(), targets.map(|target| lab.clients_from("internet", &target, 5)));
    let restart = |member: &str, verb: &str| {
        lab.ok(&[verb, member, "--only", "vipd"]);
        lab.wait_for_status(others(member)[0], "the member is silent, and another one owns the VIP", |s| {
            !s.member(member).reachable && s.owner.as_deref() != Some(member) && s.state != "moving"
        });
        lab.ok(&["start", member, "--only", "vipd"]);
        lab.wait_until_in_service(member);
        lab.wait_for_all_probes();
    };
    let leadership_returns = |bound: Duration| {
        until("the leadership is back", bound, || {
            let status = lab.status(&owner)?;
            let is_back = status.state == "steady" && status.owner.as_ref() == Some(&owner);
            holds(is_back || routing == "zonal", || format!("{status:?}"))
        });
    };
    restart(&owner, "kill");
    leadership_returns(MIN_HOLD + BOUND);
    // A crash so soon after the return counts as a failed failback, so the next return waits.
    restart(&owner, "kill");
    leadership_returns(2 * MIN_HOLD + BOUND);
    for member in MEMBERS {
        restart(member, "stop");
    }
    leadership_returns(2 * MIN_HOLD + BOUND);
    for clients in held {
        clients.end().unwrap().assert_none_broke("restarts of every vipd");
    }
    assert!(lab.swaps_since(since).is_empty());
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn restarts_keep_elastic_ips_with_zonal_routing() {
    assert_restarts_keep_elastic_ips("keepzonal", "zonal");
}

/// Makes `host` drop every packet from the zone of `member`, whether that member or a client has sent it.
fn cut_off_from_zone(lab: &Lab, host: &str, member: &str) {
    let zone = MEMBERS.iter().position(|name| *name == member).unwrap() + 1;
    let rule = format!("ip saddr {{ 10.0.{zone}.10, 10.0.1{zone}.10 }} drop");
    let cut =
        format!("table inet cut {{ chain in {{ type filter hook prerouting priority -500; {rule}; }}; }}");
    lab.exec_in(host, &["nft", &cut]);
}

#[test]
fn a_cut_between_two_zones_moves_no_table() {
    let (lab, owner) = Lab::zonal("cutlink", &LONG_CHECK_TIMEOUT);
    let (since, other) = (lab.now_ns(), others(&owner)[0]);
    let held = lab.hold_connections_from(other);
    cut_off_from_zone(&lab, &owner, other);
    lab.wait_for_status(&owner, "the owner has lost touch", |s| !s.member(other).reachable);
    end_later(held).assert_none_broke("a cut link");
    lab.zone_reaches(other, other);
    assert!(lab.swaps_since(since).is_empty());

    lab.ok(&["kill", other, "--only", "haproxy"]);
    let third = others(&owner)[1];
    lab.wait_for_entry_at(other, |entry| entry == third);
}
