//! Clients do not wait for EC2 while the host lives to which the routes lead.
//!
//! The routes in these tests do not take effect until the test says so. So a client that reaches the new owner proves that
//! its packets are forwarded.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::time::Duration;

use vip_lab::control::Request;

use crate::clients::Expect as _;
use crate::lab::{BOUND, DEFAULT_CHECK, Lab, MEMBERS, VIP, holds, text, until};
use crate::machine;
use crate::relay::end_later;
use crate::status::others;

const CLIENTS: usize = 200;

impl Lab {
    /// Packets follow a change of each table after so many milliseconds. The first table is the client's.
    pub fn routes_lag(&self, lags_ms: &[u64; 3]) {
        for (table, lag) in ["rtb-0a", "rtb-0b", "rtb-0c"].into_iter().zip(lags_ms) {
            self.ok(&["ec2", "lag", &lag.to_string(), "--table", table]);
        }
    }

    /// A lab whose routes stay where they are, whatever EC2 says, and its owner.
    fn with_stuck_routes(name: &str, options: &[&str]) -> (Self, String) {
        let lab = Self::up_with(name, options);
        let owner = lab.relay_is_ready();
        lab.ok(&["ec2", "delay", "150"]);
        lab.ok(&["ec2", "lag", "600000"]);
        (lab, owner)
    }

    fn routes_take_effect(&self) {
        self.ok(&["ec2", "lag", "0"]);
    }

    /// The member at which the client's packets enter.
    fn entry(&self) -> String {
        self.ask(&Request::Routes)[0]["effective_member"].as_str().unwrap().to_owned()
    }

    /// Waits until another member answers the client, whose packets still enter at `entry`. Returns that member.
    fn forwards_from(&self, entry: &str) -> String {
        let server = until("another member answers", BOUND, || {
            let (_, body) = self.get("client", &format!("{VIP}:8080"), "/")?;
            holds(body.trim() != entry, || format!("{entry} answers")).map(|()| body.trim().to_owned())
        });
        assert_eq!(self.entry(), entry);
        server
    }
}

#[test]
fn a_planned_move_fails_no_request_and_status_shows_the_lag() {
    let (lab, first) = Lab::with_stuck_routes("lagmove", &[]);
    let to = others(&first)[0];
    let load = lab.load(&first);
    lab.move_to(to);
    assert_eq!(lab.forwards_from(&first), to);
    lab.address_goes(&first);
    let clients = lab.clients(CLIENTS);
    let status = lab.says(to, "the traffic enters at the former owner", |s| {
        let relay = s.member(&first).relay.as_ref().unwrap();
        relay.has_traffic && relay.forwards_to.as_deref() == Some(to) && relay.route_lag_ms >= Some(3_000)
    });
    assert_eq!((status.clients.as_str(), status.state.as_str()), ("served", "steady"));
    let page = lab.ok(&["vipctl", to, "--", "status"]);
    assert!(
        page.contains(&format!("{first}: clients' packets enter here, and are forwarded to {to}")),
        "{page}"
    );
    let forwarded = format!("vipd_traffic_forwarded{{member=\"{first}\"}}");
    lab.gauge_is(to, &forwarded, Some("1"));

    lab.routes_take_effect();
    lab.gauge_is(to, &forwarded, Some("0"));
    lab.gauge_is(to, &format!("vipd_traffic_enters{{member=\"{to}\"}}"), Some("1"));
    lab.logs(&first, "clients' packets have followed the routes");
    end_later(clients).assert_none_broke("opened while the routes lagged");
    load.end(&lab, to).assert_none_failed("a planned move with late routes", to);
}

#[test]
fn a_killed_haproxy_is_replaced_before_the_routes_follow() {
    for (name, only) in [("laghaproxy", &["--only", "haproxy"][..]), ("lagboth", &[])] {
        let (lab, first) = Lab::with_stuck_routes(name, &[]);
        let lost = lab.clients(CLIENTS);
        lab.ok(&[&["kill", &first], only].concat());
        let second = lab.forwards_from(&first);
        let (clients, load) = (lab.clients(CLIENTS), lab.load(&second));
        lab.says(&second, "clients are served", |s| s.clients == "served");
        end_later(lost).assert_all_were_told("HAProxy is killed");
        lab.routes_take_effect();
        end_later(clients).assert_none_broke("opened while the routes lagged");
        load.end(&lab, &second).assert_none_failed("the routes take effect", &second);
        lab.assert_fenced();
    }
}

#[test]
fn a_frozen_haproxy_is_replaced_and_its_clients_are_told() {
    machine::whole("it keeps the default health timeout");
    let (lab, first) = Lab::with_stuck_routes("lagfrozen", &DEFAULT_CHECK);
    let mut waiting = lab.within("client", || TcpStream::connect((VIP, 8080))).unwrap();
    waiting.set_read_timeout(Some(BOUND)).unwrap();
    lab.ok(&["freeze", &first, "--only", "haproxy"]);
    waiting.write_all(b"GET / HTTP/1.1\r\nHost: vip\r\n\r\n").unwrap();
    lab.forwards_from(&first);
    assert_eq!(
        waiting.read(&mut [0]).map_err(|error| error.kind()),
        Err(std::io::ErrorKind::ConnectionReset)
    );
    lab.ok(&["continue", &first, "--only", "haproxy"]);
}

/// The second HAProxy dies too, when every member knows that it does not reach EC2.
#[test]
fn haproxys_die_while_ec2_is_down_for_everybody() {
    let lab = Lab::up_with("ec2down", &["--set", "aws.reconcile_s=1"]);
    let first = lab.relay_is_ready();
    for member in MEMBERS {
        lab.ok(&["cut", member, "--from", "ec2"]);
    }
    until("nobody reaches EC2", BOUND * 4, || {
        let status = lab.status(&first)?;
        holds(MEMBERS.iter().all(|member| status.has("ec2-unreachable", member)), || format!("{status:?}"))
    });
    lab.ok(&["kill", &first, "--only", "haproxy"]);
    let second = lab.forwards_from(&first);
    lab.ok(&["kill", &second, "--only", "haproxy"]);
    let third = others(&first).into_iter().find(|member| *member != second).unwrap();
    lab.client_reaches(third);
    let load = lab.load(third);
    lab.says(third, "clients are served", |s| s.clients == "served" && s.state == "degraded");
    assert_eq!(lab.entry(), first);
    lab.ok(&["heal", "all"]);
    until("the routes are changed", BOUND * 3, || lab.routes_are_on(third));
    load.end(&lab, third).assert_none_failed("EC2 is back", third);
    lab.assert_fenced();
}

#[test]
fn a_crash_or_a_freeze_of_vipd_alone_resets_no_connection() {
    for (name, fault) in [("lagcrash", "kill"), ("lagfreeze", "freeze")] {
        let (lab, first) = Lab::with_stuck_routes(name, &[]);
        let (before, load) = (lab.clients(CLIENTS), lab.load(&first));
        lab.ok(&[fault, &first, "--only", "vipd"]);
        let second = lab.forwards_from(&first);
        let meanwhile = lab.clients(CLIENTS);
        lab.routes_come_to(&second);
        lab.routes_take_effect();
        end_later(meanwhile).assert_none_broke("opened while the routes lagged");
        lab.ok(&[if fault == "kill" { "start" } else { "continue" }, &first, "--only", "vipd"]);
        lab.still_serves(&second, &first, CLIENTS);
        end_later(before).assert_none_broke(&format!("vipd alone: {fault}"));
        load.end(&lab, &second).assert_none_failed(&format!("vipd alone: {fault}"), &second);
        lab.address_goes(&first);
    }
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_route_to_the_wrong_member_costs_no_request() {
    let (lab, owner) = Lab::with_stuck_routes("wrongroute", &[]);
    let wrong = others(&owner)[0];
    let (clients, load) = (lab.clients(CLIENTS), lab.load(&owner));
    lab.routes_take_effect();
    lab.ok(&["ec2", "error", "InternalError", "--action", "ReplaceRoute"]);
    lab.ok(&["ec2", "set-route", "--table", "rtb-0a", "--eni", wrong]);
    assert_eq!(lab.forwards_from(wrong), owner);
    lab.ok(&["ec2", "clear", "error"]);
    lab.routes_come_to(&owner);
    end_later(clients).assert_none_broke("a wrong route");
    load.end(&lab, &owner).assert_none_failed("a wrong route", &owner);
}

/// The data plane must keep working when the control plane does not.
#[test]
fn the_routed_member_serves_when_vipd_is_gone_everywhere() {
    let lab = Lab::up("allgone");
    let first = lab.relay_is_ready();
    lab.ok(&["ec2", "error", "InternalError", "--action", "ReplaceRoute"]);
    lab.ok(&["kill", &first, "--only", "vipd"]);
    let second = lab.forwards_from(&first);
    lab.ok(&["kill", "all", "--only", "vipd"]);
    lab.ok(&["kill", &second, "--only", "haproxy"]);
    lab.client_reaches(&first);
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn forwarding_outlasts_the_loss_of_the_quorum() {
    let (lab, first) = Lab::with_stuck_routes("noquorum", &[]);
    lab.ok(&["kill", &first, "--only", "haproxy"]);
    let second = lab.forwards_from(&first);
    let load = lab.load(&second);
    for member in others(&first) {
        lab.ok(&["kill", member, "--only", "vipd"]);
    }
    // Longer than the owner's last directions hold.
    std::thread::sleep(vipd_datapath::relay_datapath::NEW_TARGET_LIFETIME + Duration::from_secs(2));
    load.end(&lab, &second).assert_none_failed("no majority", &second);
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_drain_waits_until_no_packet_enters_at_the_member() {
    let (lab, first) = Lab::with_stuck_routes("lagdrain", &[]);
    let _load = lab.load(&first);
    let mut drain = lab.command(&["vipctl", &first, "--", "drain", &first, "--until-idle"]);
    let mut drain = drain.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let second = lab.forwards_from(&first);
    lab.says(&second, "packets have entered there for a while", |s| {
        s.member(&first).relay.as_ref().unwrap().route_lag_ms >= Some(4_000)
    });
    assert_eq!(drain.try_wait().unwrap(), None);
    lab.routes_take_effect();
    let output = drain.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
}

/// The router's "too big" enters at the new owner, and the former owner has the connection.
#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_former_owner_learns_of_a_narrow_path() {
    let lab = Lab::up("narrow");
    let first = lab.relay_is_ready();
    let server = lab.within(&first, || TcpListener::bind("0.0.0.0:9100")).unwrap();
    let mut client = lab.within("client", || TcpStream::connect((VIP, 9100))).unwrap();
    client.set_read_timeout(Some(BOUND)).unwrap();
    let (mut served, _) = server.accept().unwrap();
    lab.move_to(others(&first)[0]);
    lab.ok(&["narrow", "1280"]);
    served.write_all(&[0; 10_000]).unwrap();
    client.read_exact(&mut [0; 10_000]).unwrap();
    let route = lab.inside(&first, &["ip", "route", "get", "10.0.9.10"]);
    assert!(route.contains("mtu 1280"), "{route}");
}
