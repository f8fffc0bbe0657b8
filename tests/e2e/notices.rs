//! A host that leaves after a notice fails no request, even if the routes take effect late.

use std::thread::scope;

use vip_lab::control::Request;

use crate::harness::clients::{Expect as _, end_later};
use crate::harness::elastic_ips::ELASTIC_IPS;
use crate::harness::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, until};
use crate::harness::status::others;

/// How a host leaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Departure {
    ShutDown,
    /// The host is cut off as soon as its clients have ended their connections, which is earlier than AWS would do it.
    Spot,
    /// The host is cut off when it would complete its lifecycle hook.
    Termination,
}

/// Makes `host` leave while `client` uses it. The open connections end some seconds after the route has taken effect.
fn leaves(lab: &Lab, how: Departure, host: &str, client: &str) {
    lab.set_route_lags(&[4_000; 3]);
    let address = format!("{VIP}:8080");
    let (load, held) = (lab.load_from(client, VIP, host), lab.clients_from(client, &address, 10));
    scope(|scope| {
        let leaving = scope.spawn(|| match how {
            Departure::ShutDown => assert_eq!(lab.json(&["shut-down", host])[0]["exit_code"], 0),
            Departure::Spot => drop(lab.ok(&["notice", host, "spot"])),
            Departure::Termination => {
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

fn owner_leaves(name: &str, how: Departure) -> (Lab, String) {
    let lab = Lab::up_with(name, &LONG_CHECK_TIMEOUT);
    let owner = lab.relay_is_ready();
    leaves(&lab, how, &owner, "client");
    (lab, owner)
}

fn zone_member_leaves(name: &str, how: Departure, is_owner: bool) {
    let (lab, owner) = Lab::zonal(name, &LONG_CHECK_TIMEOUT);
    let host = if is_owner { &owner } else { others(&owner)[0] };
    leaves(&lab, how, host, &crate::harness::zonal::client(host));
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn an_owner_shutdown_fails_no_request() {
    owner_leaves("shutdown", Departure::ShutDown);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_shutdown_retries_a_refused_handover() {
    let lab = Lab::up_with("refused", &LONG_CHECK_TIMEOUT);
    let owner = lab.relay_is_ready();
    let [next, third] = others(&owner).try_into().unwrap();
    for member in [next, third] {
        lab.ok(&["vipctl", &owner, "--", "drain", member]);
    }
    lab.set_route_lags(&[4_000; 3]);
    let load = lab.load_from("client", VIP, &owner);
    scope(|scope| {
        scope.spawn(|| lab.ok(&["shut-down", &owner]));
        lab.wait_for_log(&owner, "stopping with the host");
        lab.ok(&["vipctl", next, "--", "undrain", next]);
    });
    load.end(&lab, next).assert_none_failed("a handover at the second attempt", next);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_reelected_leaving_host_hands_over_again() {
    let lab = Lab::up_with("reelected", &LONG_CHECK_TIMEOUT);
    let (owner, held) = (lab.relay_is_ready(), lab.clients(5));
    let [next, third] = others(&owner).try_into().unwrap();
    lab.ok(&["vipctl", &owner, "--", "drain", third]);
    scope(|scope| {
        scope.spawn(|| lab.ok(&["shut-down", &owner]));
        lab.wait_for_log(&owner, "handed over");
        lab.ok(&["kill", next]);
        lab.wait_for_status(third, "the leaving host owns again", |s| s.owner.as_ref() == Some(&owner));
        lab.ok(&["vipctl", third, "--", "undrain", third]);
        lab.client_reaches(third);
        end_later(held).assert_none_broke("connections that end within the wait");
    });
    lab.client_reaches(third);
}

#[test]
fn a_spot_interruption_fails_no_request() {
    let (lab, host) = owner_leaves("spot", Departure::Spot);
    let history = lab.ok(&["vipctl", others(&host)[0], "--", "history"]);
    assert!(history.contains("Spot interruption"), "{history}");
    lab.gauge_is(&host, "vipd_host_notice{kind=\"spot-interruption\"}", Some("1"));
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn an_owner_termination_fails_no_request() {
    owner_leaves("hook", Departure::Termination);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_zonal_shutdown_fails_no_request() {
    zone_member_leaves("zshutdown", Departure::ShutDown, false);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_zonal_spot_interruption_fails_no_request() {
    zone_member_leaves("zspot", Departure::Spot, true);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_zonal_termination_fails_no_request() {
    zone_member_leaves("zhook", Departure::Termination, false);
}

/// Such a notice moves the address even during a pause.
#[test]
#[ignore = "variant: a tier has the main case"]
fn only_imminent_notices_move_an_elastic_ip() {
    let (lab, owner) = Lab::with_elastic_ip("eipnotice", &LONG_CHECK_TIMEOUT);
    let (since, [second, third]) = (lab.now_ns(), others(&owner).try_into().unwrap());
    lab.ok(&["notice", &owner, "scheduled", "--in", "86400"]);
    lab.ok(&["notice", second, "rebalance"]);
    lab.ok(&["notice", third, "malformed"]);
    let status = lab.wait_for_status(&owner, "both notices", |s| {
        s.has_problem("host-notice", &owner) && s.has_problem("host-notice", second)
    });
    assert!(status.state == "steady" && !status.has_problem("host-notice", third));
    lab.ok(&["notice", &owner, "cancelled"]);
    lab.wait_for_status(&owner, "the event is cancelled", |s| !s.has_problem("host-notice", &owner));
    assert!(lab.swaps_since(since).is_empty());

    lab.ok(&["vipctl", &owner, "--", "pause"]);
    // After this notice, the member with the distant notice is the only target.
    lab.ok(&["notice", third, "spot"]);
    lab.wait_for_status(&owner, "the third member's notice", |s| s.has_problem("host-notice", third));
    lab.ok(&["notice", &owner, "scheduled", "--in", "240"]);
    lab.wait_for_status(third, "a handover", |s| s.owner.as_deref() == Some(second));
    lab.reaches("internet", ELASTIC_IPS[0], second);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn hosts_leaving_together_do_not_wait() {
    let lab = Lab::up_with("together", &LONG_CHECK_TIMEOUT);
    let _held = (lab.relay_is_ready(), lab.clients(5));
    for member in MEMBERS {
        lab.ok(&["notice", member, "termination"]);
    }
    let status = lab.wait_for_status("az-a", "all have a notice", |s| {
        s.state == "steady" && MEMBERS.iter().all(|member| s.has_problem("host-notice", member))
    });
    for member in MEMBERS {
        assert_eq!(lab.vipctl_json(member, &["await-termination"]).1["idle"], false);
    }
    assert_eq!(lab.status("az-a").unwrap().epoch, status.epoch);
    scope(|scope| {
        for member in &MEMBERS {
            // Waiting for a handover that never happens would take 10 s, and waiting for the open connections 30 s.
            scope.spawn(|| assert!(lab.json(&["shut-down", member])[0]["ms"].as_u64().unwrap() < 8_000));
        }
    });
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_shutdown_wait_is_limited() {
    let lab = Lab::up_with("waitlimit", &["--set", "policy.shutdown_wait_s=12"]);
    let (owner, _held) = (lab.relay_is_ready(), lab.clients(5));
    let ended = lab.json(&["shut-down", &owner]);
    assert!((12_000..30_000).contains(&ended[0]["ms"].as_u64().unwrap()), "{ended}");
}

/// The member reports a malformed notice, and replaces a token that IMDS refuses.
#[test]
#[ignore = "variant: a tier has the main case"]
fn notice_polling_recovers_from_errors() {
    let lab = Lab::up_with("noticetoken", &LONG_CHECK_TIMEOUT);
    let owner = lab.steady();
    lab.ok(&["notice", &owner, "malformed"]);
    lab.wait_for_status(&owner, "the notices are unread", |s| s.has_problem("notices-unread", &owner));
    lab.wait_for_log(&owner, "AWS's notices cannot be read");
    lab.ok(&["notice", &owner, "none"]);
    lab.wait_for_status(&owner, "the notices are read", |s| !s.has_problem("notices-unread", &owner));

    // Request enough tokens to invalidate the member's. The lab's metadata service keeps only the newest 1024.
    let put =
        ["curl", "-fsS", "--noproxy", "*", "-X", "PUT", "-H", "x-aws-ec2-metadata-token-ttl-seconds: 60"];
    lab.exec_in(&owner, &[&put[..], &["http://169.254.169.254/latest/api/token?[1-1030]"]].concat());
    lab.ok(&["notice", &owner, "spot"]);
    lab.wait_for_takeover_from(&owner);
}
