//! Clients do not have to wait for EC2, as long as the host to which the routes point is alive.
//!
//! The routes in these tests do not take effect until the test says so. So a client that reaches the new owner proves
//! that its packets are forwarded.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use std::time::Duration;

use vip_lab::control::Request;

use crate::harness::clients::{Expect as _, end_later};
use crate::harness::lab::{BOUND, DEFAULT_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, text, until};
use crate::harness::machine;
use crate::harness::status::others;

const CLIENTS: usize = 200;

impl Lab {
    /// Starts a lab in which changed routes do not take effect. Returns the lab and its owner.
    fn with_stuck_routes(name: &str, options: &[&str]) -> (Self, String) {
        let lab = Self::up_with(name, options);
        let owner = lab.relay_is_ready();
        lab.ok(&["ec2", "delay", "150"]);
        lab.ok(&["ec2", "lag", "600000"]);
        (lab, owner)
    }

    fn let_routes_take_effect(&self) {
        self.ok(&["ec2", "lag", "0"]);
    }

    /// Returns the member at which the client's packets enter.
    fn entry(&self) -> String {
        self.ask(&Request::Routes)[0]["effective_member"].as_str().unwrap().to_owned()
    }

    /// Waits until another member answers the client, whose packets still enter at `entry`. Returns that member.
    fn wait_for_forwarding_from(&self, entry: &str) -> String {
        let server = until("another member answers", BOUND, || {
            let (_, body) = self.get("client", &format!("{VIP}:8080"), "/")?;
            holds(body.trim() != entry, || format!("{entry} answers")).map(|()| body.trim().to_owned())
        });
        assert_eq!(self.entry(), entry);
        server
    }
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_planned_move_tolerates_route_lag() {
    let (lab, first) = Lab::with_stuck_routes("lagmove", &[]);
    let to = others(&first)[0];
    let load = lab.load(&first);
    lab.move_to(to);
    assert_eq!(lab.wait_for_forwarding_from(&first), to);
    lab.wait_for_address_removal(&first);
    let clients = lab.clients(CLIENTS);
    let status = lab.wait_for_status(to, "the traffic enters at the former owner", |s| {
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

    lab.let_routes_take_effect();
    lab.gauge_is(to, &forwarded, Some("0"));
    lab.gauge_is(to, &format!("vipd_traffic_enters{{member=\"{to}\"}}"), Some("1"));
    lab.wait_for_log(&first, "clients' packets have followed the routes");
    end_later(clients).assert_none_broke("opened while the routes lagged");
    load.end(&lab, to).assert_none_failed("a planned move with late routes", to);
}

#[test]
fn forwarding_bypasses_a_killed_haproxy() {
    for (name, only) in [("laghaproxy", &["--only", "haproxy"][..]), ("lagboth", &[])] {
        let (lab, first) = Lab::with_stuck_routes(name, &[]);
        let lost = lab.clients(CLIENTS);
        lab.ok(&[&["kill", &first], only].concat());
        let second = lab.wait_for_forwarding_from(&first);
        let (clients, load) = (lab.clients(CLIENTS), lab.load(&second));
        lab.wait_for_status(&second, "clients are served", |s| s.clients == "served");
        end_later(lost).assert_all_were_closed("HAProxy is killed");
        lab.let_routes_take_effect();
        end_later(clients).assert_none_broke("opened while the routes lagged");
        load.end(&lab, &second).assert_none_failed("the routes take effect", &second);
        lab.assert_fenced();
    }
}

#[test]
#[ignore = "release: it needs the whole machine"]
fn forwarding_bypasses_a_frozen_haproxy() {
    machine::whole("it keeps the default health timeout");
    let (lab, first) = Lab::with_stuck_routes("lagfrozen", &DEFAULT_CHECK_TIMEOUT);
    let mut waiting = lab.in_namespace("client", || TcpStream::connect((VIP, 8080))).unwrap();
    waiting.set_read_timeout(Some(BOUND)).unwrap();
    lab.ok(&["freeze", &first, "--only", "haproxy"]);
    waiting.write_all(b"GET / HTTP/1.1\r\nHost: vip\r\n\r\n").unwrap();
    lab.wait_for_forwarding_from(&first);
    assert_eq!(
        waiting.read(&mut [0]).map_err(|error| error.kind()),
        Err(std::io::ErrorKind::ConnectionReset)
    );
    lab.ok(&["continue", &first, "--only", "haproxy"]);
}

/// Every member already knows that it cannot reach EC2. Then the HAProxys of two owners die, one after the other.
#[test]
#[ignore = "variant: a tier has the main case"]
fn failover_works_while_ec2_is_down() {
    let lab = Lab::up_with("ec2down", &["--set", "aws.reconcile_s=1"]);
    let first = lab.relay_is_ready();
    for member in MEMBERS {
        lab.ok(&["cut", member, "--from", "ec2"]);
    }
    until("nobody reaches EC2", BOUND * 4, || {
        let status = lab.status(&first)?;
        holds(MEMBERS.iter().all(|member| status.has_problem("ec2-unreachable", member)), || {
            format!("{status:?}")
        })
    });
    lab.ok(&["kill", &first, "--only", "haproxy"]);
    let second = lab.wait_for_forwarding_from(&first);
    lab.ok(&["kill", &second, "--only", "haproxy"]);
    let third = others(&first).into_iter().find(|member| *member != second).unwrap();
    lab.client_reaches(third);
    let load = lab.load(third);
    lab.wait_for_status(third, "clients are served", |s| s.clients == "served" && s.state == "degraded");
    assert_eq!(lab.entry(), first);
    lab.ok(&["heal", "all"]);
    until("the routes are changed", BOUND * 3, || lab.routes_point_to(third));
    load.end(&lab, third).assert_none_failed("EC2 is back", third);
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn losing_only_vipd_resets_no_connection() {
    for (name, fault) in [("lagcrash", "kill"), ("lagfreeze", "freeze")] {
        let (lab, first) = Lab::with_stuck_routes(name, &[]);
        let (before, load) = (lab.clients(CLIENTS), lab.load(&first));
        lab.ok(&[fault, &first, "--only", "vipd"]);
        let second = lab.wait_for_forwarding_from(&first);
        let meanwhile = lab.clients(CLIENTS);
        lab.wait_for_routes_to(&second);
        lab.let_routes_take_effect();
        end_later(meanwhile).assert_none_broke("opened while the routes lagged");
        lab.ok(&[if fault == "kill" { "start" } else { "continue" }, &first, "--only", "vipd"]);
        lab.wait_for_relayed_connections(&second, &first, CLIENTS);
        end_later(before).assert_none_broke(&format!("vipd alone: {fault}"));
        load.end(&lab, &second).assert_none_failed(&format!("vipd alone: {fault}"), &second);
        lab.wait_for_address_removal(&first);
    }
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_wrong_route_fails_no_request() {
    let (lab, owner) = Lab::with_stuck_routes("wrongroute", &[]);
    let wrong = others(&owner)[0];
    let (clients, load) = (lab.clients(CLIENTS), lab.load(&owner));
    lab.let_routes_take_effect();
    lab.ok(&["ec2", "error", "InternalError", "--action", "ReplaceRoute"]);
    lab.ok(&["ec2", "set-route", "--table", "rtb-0a", "--eni", wrong]);
    assert_eq!(lab.wait_for_forwarding_from(wrong), owner);
    lab.ok(&["ec2", "clear", "error"]);
    lab.wait_for_routes_to(&owner);
    end_later(clients).assert_none_broke("a wrong route");
    load.end(&lab, &owner).assert_none_failed("a wrong route", &owner);
}

/// The data plane must keep working when the control plane does not.
#[test]
#[ignore = "variant: a tier has the main case"]
fn the_routed_member_serves_without_any_vipd() {
    let lab = Lab::up("allgone");
    let first = lab.relay_is_ready();
    lab.ok(&["ec2", "error", "InternalError", "--action", "ReplaceRoute"]);
    lab.ok(&["kill", &first, "--only", "vipd"]);
    let second = lab.wait_for_forwarding_from(&first);
    lab.ok(&["kill", "all", "--only", "vipd"]);
    lab.ok(&["kill", &second, "--only", "haproxy"]);
    lab.client_reaches(&first);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn forwarding_continues_without_a_majority() {
    let (lab, first) = Lab::with_stuck_routes("noquorum", &[]);
    lab.ok(&["kill", &first, "--only", "haproxy"]);
    let second = lab.wait_for_forwarding_from(&first);
    let load = lab.load(&second);
    // The owner goes last, or the third member could be elected before it is killed.
    for member in others(&first).into_iter().filter(|member| *member != second).chain([second.as_str()]) {
        lab.ok(&["kill", member, "--only", "vipd"]);
    }
    // Wait until the owner's last forwarding directions have expired.
    std::thread::sleep(vipd_datapath::relay_datapath::NEW_TARGET_LIFETIME + Duration::from_secs(2));
    load.end(&lab, &second).assert_none_failed("no majority", &second);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_drain_waits_for_the_routes() {
    let (lab, first) = Lab::with_stuck_routes("lagdrain", &[]);
    let _load = lab.load(&first);
    let mut drain = lab.command(&["vipctl", &first, "--", "drain", &first, "--until-idle"]);
    let mut drain = drain.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let second = lab.wait_for_forwarding_from(&first);
    lab.wait_for_status(&second, "packets have entered there for a while", |s| {
        s.member(&first).relay.as_ref().unwrap().route_lag_ms >= Some(4_000)
    });
    assert_eq!(drain.try_wait().unwrap(), None);
    lab.let_routes_take_effect();
    let output = drain.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
}

/// The router's ICMP "too big" message enters at the new owner, but the former owner has the connection.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_former_owner_learns_the_path_mtu() {
    let lab = Lab::up("narrow");
    let first = lab.relay_is_ready();
    let server = lab.in_namespace(&first, || TcpListener::bind("0.0.0.0:9100")).unwrap();
    let mut client = lab.in_namespace("client", || TcpStream::connect((VIP, 9100))).unwrap();
    client.set_read_timeout(Some(BOUND)).unwrap();
    let (mut served, _) = server.accept().unwrap();
    lab.move_to(others(&first)[0]);
    lab.ok(&["narrow", "1280"]);
    served.write_all(&[0; 10_000]).unwrap();
    client.read_exact(&mut [0; 10_000]).unwrap();
    let route = lab.exec_in(&first, &["ip", "route", "get", "10.0.9.10"]);
    assert!(route.contains("mtu 1280"), "{route}");
}
