//! A host that leaves with notice costs no request, although the routes follow late.

use std::thread::scope;

use vip_lab::control::Request;

use crate::clients::Expect as _;
use crate::elastic::PUBLIC;
use crate::lab::{BOUND, Lab, MEMBERS, PATIENT_CHECK, VIP, holds, until};
use crate::relay::end_later;
use crate::status::others;

/// How a host leaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Leave {
    ShutDown,
    /// The host is cut off as soon as its clients have ended their connections, which is earlier than AWS would do it.
    Spot,
    /// The host is cut off when it would complete its lifecycle hook.
    Termination,
}

/// Lets `host` leave while `client` uses it. Open connections end some seconds after the route has taken effect.
fn leaves(lab: &Lab, how: Leave, host: &str, client: &str) {
    lab.routes_lag(&[4_000; 3]);
    let address = format!("{VIP}:8080");
    let (load, held) = (lab.load_from(client, VIP, host), lab.clients_from(client, &address, 10));
    scope(|scope| {
        let leaving = scope.spawn(|| match how {
            Leave::ShutDown => assert_eq!(lab.json(&["shut-down", host])[0]["exit_code"], 0),
            Leave::Spot => drop(lab.ok(&["notice", host, "spot"])),
            Leave::Termination => {
                lab.ok(&["notice", host, "termination"]);
                assert_eq!(lab.vipctl_json(host, &["await-termination"]).1["idle"], true);
                lab.ok(&["cut", host]);
            }
        });
        until("no packet enters at the host", BOUND * 2, || {
            let routes = lab.ask(&Request::Routes);
            let enters = routes.as_array().unwrap().iter().any(|route| route["effective_member"] == host);
            holds(!enters, || routes.to_string())
        });
        end_later(held).assert_none_broke("connections that end within the wait");
        leaving.join().unwrap();
    });
    lab.ok(&["cut", host]);
    let (_, successor) = lab.get(client, &address, "/").unwrap();
    load.end(lab, successor.trim()).assert_none_failed(&format!("{how:?}"), successor.trim());
}

fn owner_leaves(name: &str, how: Leave) -> (Lab, String) {
    let lab = Lab::up_with(name, &PATIENT_CHECK);
    let owner = lab.relay_is_ready();
    leaves(&lab, how, &owner, "client");
    (lab, owner)
}

fn zone_member_leaves(name: &str, how: Leave, is_owner: bool) {
    let (lab, owner) = Lab::zonal(name, &PATIENT_CHECK);
    let host = if is_owner { &owner } else { others(&owner)[0] };
    leaves(&lab, how, host, &crate::zonal::client(host));
}

#[test]
fn a_shutdown_of_the_owner_fails_no_request() {
    owner_leaves("shutdown", Leave::ShutDown);
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_shutdown_repeats_a_handover_that_was_refused() {
    let lab = Lab::up_with("refused", &PATIENT_CHECK);
    let owner = lab.relay_is_ready();
    let [next, third] = others(&owner).try_into().unwrap();
    for member in [next, third] {
        lab.ok(&["vipctl", &owner, "--", "drain", member]);
    }
    lab.routes_lag(&[4_000; 3]);
    let load = lab.load_from("client", VIP, &owner);
    scope(|scope| {
        scope.spawn(|| lab.ok(&["shut-down", &owner]));
        lab.logs(&owner, "stopping with the host");
        lab.ok(&["vipctl", next, "--", "undrain", next]);
    });
    load.end(&lab, next).assert_none_failed("a handover at the second attempt", next);
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_host_that_is_elected_during_its_shutdown_hands_over_again() {
    let lab = Lab::up_with("reelected", &PATIENT_CHECK);
    let (owner, held) = (lab.relay_is_ready(), lab.clients(5));
    let [next, third] = others(&owner).try_into().unwrap();
    lab.ok(&["vipctl", &owner, "--", "drain", third]);
    scope(|scope| {
        scope.spawn(|| lab.ok(&["shut-down", &owner]));
        lab.logs(&owner, "handed over");
        lab.ok(&["kill", next]);
        lab.says(third, "the leaving host owns again", |s| s.owner.as_ref() == Some(&owner));
        lab.ok(&["vipctl", third, "--", "undrain", third]);
        lab.client_reaches(third);
        end_later(held).assert_none_broke("connections that end within the wait");
    });
    lab.client_reaches(third);
}

#[test]
fn a_spot_interruption_of_the_owner_fails_no_request_and_is_named() {
    let (lab, host) = owner_leaves("spot", Leave::Spot);
    let history = lab.ok(&["vipctl", others(&host)[0], "--", "history"]);
    assert!(history.contains("Spot interruption"), "{history}");
    lab.gauge_is(&host, "vipd_host_notice{kind=\"spot-interruption\"}", Some("1"));
}

#[test]
fn a_termination_of_the_owner_fails_no_request() {
    owner_leaves("hook", Leave::Termination);
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_shutdown_in_a_zone_fails_no_request() {
    zone_member_leaves("zshutdown", Leave::ShutDown, false);
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_spot_interruption_in_the_zone_of_the_owner_fails_no_request() {
    zone_member_leaves("zspot", Leave::Spot, true);
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_termination_in_a_zone_fails_no_request() {
    zone_member_leaves("zhook", Leave::Termination, false);
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn only_a_notice_that_is_near_moves_an_elastic_ip_even_in_a_pause() {
    let (lab, owner) = Lab::public("eipnotice", &PATIENT_CHECK);
    let (since, [second, third]) = (lab.now_ns(), others(&owner).try_into().unwrap());
    lab.ok(&["notice", &owner, "scheduled", "--in", "86400"]);
    lab.ok(&["notice", second, "rebalance"]);
    lab.ok(&["notice", third, "malformed"]);
    let status =
        lab.says(&owner, "both notices", |s| s.has("host-notice", &owner) && s.has("host-notice", second));
    assert!(status.state == "steady" && !status.has("host-notice", third));
    lab.ok(&["notice", &owner, "cancelled"]);
    lab.says(&owner, "the event is cancelled", |s| !s.has("host-notice", &owner));
    assert!(lab.swaps_since(since).is_empty());

    lab.ok(&["vipctl", &owner, "--", "pause"]);
    // That leaves the member with the distant notice as the only target.
    lab.ok(&["notice", third, "spot"]);
    lab.says(&owner, "the third member's notice", |s| s.has("host-notice", third));
    lab.ok(&["notice", &owner, "scheduled", "--in", "240"]);
    lab.says(third, "a handover", |s| s.owner.as_deref() == Some(second));
    lab.reaches("internet", PUBLIC[0], second);
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn hosts_that_leave_together_do_not_wait_for_each_other() {
    let lab = Lab::up_with("together", &PATIENT_CHECK);
    let _held = (lab.relay_is_ready(), lab.clients(5));
    for member in MEMBERS {
        lab.ok(&["notice", member, "termination"]);
    }
    let status = lab.says("az-a", "all have a notice", |s| {
        s.state == "steady" && MEMBERS.iter().all(|member| s.has("host-notice", member))
    });
    for member in MEMBERS {
        assert_eq!(lab.vipctl_json(member, &["await-termination"]).1["idle"], false);
    }
    assert_eq!(lab.status("az-a").unwrap().epoch, status.epoch);
    scope(|scope| {
        for member in &MEMBERS {
            // A handover that is waited for in vain takes 10 s, and the open connections would take 30 s.
            scope.spawn(|| assert!(lab.json(&["shut-down", member])[0]["ms"].as_u64().unwrap() < 8_000));
        }
    });
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_shutdown_waits_for_open_connections_only_until_its_limit() {
    let lab = Lab::up_with("waitlimit", &["--set", "policy.shutdown_wait_s=12"]);
    let (owner, _held) = (lab.relay_is_ready(), lab.clients(5));
    let ended = lab.json(&["shut-down", &owner]);
    assert!((12_000..30_000).contains(&ended[0]["ms"].as_u64().unwrap()), "{ended}");
}

#[test]
fn a_member_says_that_it_cannot_read_notices_and_replaces_a_refused_token() {
    let lab = Lab::up_with("noticetoken", &PATIENT_CHECK);
    let owner = lab.steady();
    lab.ok(&["notice", &owner, "malformed"]);
    lab.says(&owner, "the notices are unread", |s| s.has("notices-unread", &owner));
    lab.logs(&owner, "AWS's notices cannot be read");
    lab.ok(&["notice", &owner, "none"]);
    lab.says(&owner, "the notices are read", |s| !s.has("notices-unread", &owner));

    // The lab's metadata service keeps only the newest 1024 tokens.
    let put =
        ["curl", "-fsS", "--noproxy", "*", "-X", "PUT", "-H", "x-aws-ec2-metadata-token-ttl-seconds: 60"];
    lab.inside(&owner, &[&put[..], &["http://169.254.169.254/latest/api/token?[1-1030]"]].concat());
    lab.ok(&["notice", &owner, "spot"]);
    lab.taken_over_from(&owner);
}
