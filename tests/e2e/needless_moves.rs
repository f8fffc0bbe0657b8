//! Troubles in which a move would do the harm, as clients see them.

use std::time::Duration;

use crate::clients::Expect as _;
use crate::elastic::PUBLIC;
use crate::lab::{BOUND, Lab, MEMBERS, PATIENT_CHECK, VIP, holds, until};
use crate::probes::contacts;
use crate::relay::end_later;
use crate::status::others;

/// The default of `policy.min_hold_s`. The wait after one failed failback is twice as long.
const MIN_HOLD: Duration = Duration::from_secs(10);

fn restarts_keep_the_elastic_ips(name: &str, routing: &str) {
    let options =
        [&["--elastic-ips", "3", "--no-overlay", "--routing", routing], &PATIENT_CHECK[..]].concat();
    let lab = Lab::up_with(name, &options);
    let owner = lab.says("az-a", "steady", |s| s.state == "steady" && s.routing == routing).owner.unwrap();
    lab.all_probes_answer();
    let targets = PUBLIC.map(|address| format!("{address}:8080"));
    for target in &targets {
        until("the Elastic IP has arrived", BOUND, || lab.get("internet", target, "/"));
    }
    let (since, held) = (lab.now_ns(), targets.map(|target| lab.clients_from("internet", &target, 5)));
    let restart = |member: &str, verb: &str| {
        lab.ok(&[verb, member, "--only", "vipd"]);
        lab.says(others(member)[0], "the member is silent, and another one owns the VIP", |s| {
            !s.member(member).reachable && s.owner.as_deref() != Some(member) && s.state != "moving"
        });
        lab.ok(&["start", member, "--only", "vipd"]);
        lab.is_back_in_service(member);
        lab.all_probes_answer();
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
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn restarts_of_vipd_move_no_elastic_ip_with_single_routing() {
    restarts_keep_the_elastic_ips("keepsingle", "single");
}

#[test]
fn restarts_of_vipd_move_no_elastic_ip_with_zonal_routing() {
    restarts_keep_the_elastic_ips("keepzonal", "zonal");
}

/// The Elastic IP's server restarts vipd with the overlay clients' port closed.
#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn the_leadership_does_not_return_to_a_closed_port() {
    let lab = Lab::up_with("backclosed", &[&["--elastic-ips", "1"], &PATIENT_CHECK[..]].concat());
    let first = lab.says("az-a", "steady", |s| s.state == "steady").owner.unwrap();
    lab.all_probes_answer();

    lab.ok(&["stop", &first, "--only", "vipd"]);
    lab.drop_arriving(&first, "tcp dport 8080");
    let overlay = format!("{VIP}:8080");
    let (_, second) = until("another member serves", BOUND, || lab.get("client", &overlay, "/"));
    until("the probes have found the closed port", BOUND, || {
        let (_, status) = lab.vipctl_json(second.trim(), &["status"]);
        holds(contacts(&status).filter(|contact| contact["closed_ports"][0] == 8080).count() == 2, || {
            status.to_string()
        })
    });
    let private = lab.clients_from("client", &overlay, 5);
    lab.ok(&["start", &first, "--only", "vipd"]);
    until("the restarted member has judged its port", BOUND, || {
        assert_eq!(lab.get("client", &overlay, "/").unwrap().1, second);
        let status = lab.status(&first)?;
        holds(status.has("port-closed", &first), || format!("{status:?}"))
    });
    assert_eq!(lab.get("client", &overlay, "/").unwrap().1, second);
    private.end().unwrap().assert_none_broke("the VIP stays");
}

/// Makes `host` drop every packet from the zone of `member`, whether that member or a client has sent it.
fn cut_off_from_zone(lab: &Lab, host: &str, member: &str) {
    let zone = MEMBERS.iter().position(|name| *name == member).unwrap() + 1;
    let rule = format!("ip saddr {{ 10.0.{zone}.10, 10.0.1{zone}.10 }} drop");
    let cut =
        format!("table inet cut {{ chain in {{ type filter hook prerouting priority -500; {rule}; }}; }}");
    lab.inside(host, &["nft", &cut]);
}

#[test]
fn a_cut_between_two_zones_moves_no_table() {
    let (lab, owner) = Lab::zonal("cutlink", &PATIENT_CHECK);
    let (since, other) = (lab.now_ns(), others(&owner)[0]);
    let held = lab.hold_from(other);
    cut_off_from_zone(&lab, &owner, other);
    lab.says(&owner, "the owner has lost touch", |s| !s.member(other).reachable);
    end_later(held).assert_none_broke("a cut link");
    lab.zone_reaches(other, other);
    assert!(lab.swaps_since(since).is_empty());

    lab.ok(&["kill", other, "--only", "haproxy"]);
    let third = others(&owner)[1];
    lab.packets_enter(other, |entry| entry == third);
}

#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn a_zone_behind_a_cut_keeps_its_haproxy_when_its_vipd_dies() {
    let (lab, owner) = Lab::zonal("cutsilent", &PATIENT_CHECK);
    let [silent, third] = others(&owner)[..] else { panic!() };
    lab.all_probes_answer();
    let held = lab.hold_from(silent);
    cut_off_from_zone(&lab, &owner, silent);
    lab.says(&owner, "the owner has lost touch", |s| !s.member(silent).reachable);
    lab.ok(&["kill", third, "--only", "haproxy"]);
    lab.packets_enter(third, |entry| entry == owner);

    let since = lab.now_ns();
    lab.ok(&["kill", silent, "--only", "vipd"]);
    until("both other members miss it", BOUND, || {
        let (_, status) = lab.vipctl_json(&owner, &["status"]);
        holds(contacts(&status).filter(|contact| contact["missed"] == true).count() == 2, || {
            status.to_string()
        })
    });
    end_later(held).assert_none_broke("vipd dies behind a cut");
    lab.zone_reaches(silent, silent);
    assert!(lab.swaps_since(since).is_empty());
    let advice = format!("if its clients fail: vipctl drain {silent}");
    lab.says(&owner, "the way out", |s| s.problems.iter().any(|problem| problem.contains(&advice)));
}
