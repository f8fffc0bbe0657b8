//! The members probe each other's service ports, and a member that nobody reaches loses its clients.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use vipd_engine::decide::timing::PORT_PROBE_INTERVAL;

use crate::harness::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, until};
use crate::harness::status::others;

impl Lab {
    /// Returns how many sessions the clients' frontend has had.
    fn sessions(&self, member: &str) -> u64 {
        let mut socket = UnixStream::connect(self.dir.join(member).join("haproxy.sock")).unwrap();
        let mut table = String::new();
        socket.write_all(b"show stat\n").and_then(|()| socket.read_to_string(&mut table)).unwrap();
        let row = table.lines().find(|row| row.starts_with("vip,FRONTEND")).unwrap();
        row.split(',').nth(7).unwrap().parse().unwrap()
    }
}

#[test]
fn a_firewalled_member_loses_its_clients() {
    let lab = Lab::up_with("closedport", &LONG_CHECK_TIMEOUT);
    let first = lab.relay_is_ready();
    lab.wait_for_all_probes();
    // Probes must not count as sessions. Each HAProxy is probed four times in each window. The check is repeated,
    // because the lab sends its own requests at its start.
    let sessions = || MEMBERS.map(|member| lab.sessions(member));
    until("HAProxy sees no probe", BOUND, || {
        let before = sessions();
        std::thread::sleep(2 * PORT_PROBE_INTERVAL);
        holds(sessions() == before, || format!("{before:?}, and then {:?}", sessions()))
    });
    lab.set_route_lags(&[4_000; 3]);
    let load = lab.load(&first);
    lab.drop_arriving(&first, "tcp dport 8080");
    let moved = lab.wait_for_status(others(&first)[0], "a handover", |s| s.owner.as_ref() != Some(&first));
    let second = moved.owner.unwrap();
    load.end(&lab, &second).print_outage("a closed service port", &second);
    lab.wait_for_status(&second, "the cause", |s| s.has_problem("port-closed", &first));
    lab.gauge_is(&first, "vipd_service_port_closed", Some("1"));

    // The VIP also leaves the next host that gets the same firewall rule.
    lab.exec_in(&first, &["nft", "delete table inet host"]);
    lab.wait_for_status(&second, "the member is back", |s| s.state == "steady");
    lab.drop_arriving(&second, "tcp dport 8080");
    let moved = lab.wait_for_status(&first, "the next handover", |s| {
        s.owner.as_ref().is_some_and(|owner| *owner != second)
    });
    lab.client_reaches(&moved.owner.unwrap());
}

/// A second service, and a page for statistics.
const FRONTENDS: &str = "frontend second\n bind *:8443\n http-request return status 200\n\
                         listen stats\n bind *:9101\n stats enable\n";

#[test]
#[ignore = "variant: a tier has the main case"]
fn losing_the_last_service_port_moves_clients() {
    let lab = Lab::up_with(
        "lastport",
        &[&["--set", "health.service_ports=[8080]"], &LONG_CHECK_TIMEOUT[..]].concat(),
    );
    let first = lab.steady();
    lab.wait_for_all_probes();
    // The frontend of the health page stays open.
    lab.haproxy_command(&first, "disable frontend vip");
    let moved = lab.wait_for_status(others(&first)[0], "a handover", |s| {
        s.owner.as_ref().is_some_and(|owner| *owner != first)
    });
    lab.client_reaches(&moved.owner.unwrap());
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn exactly_the_configured_ports_are_probed() {
    let options =
        [&["--no-vipd", "--set", "health.service_ports=[8080,8443]"], &LONG_CHECK_TIMEOUT[..]].concat();
    let lab = Lab::up_with("namedports", &options);
    let other = "frontend other\n bind *:8444\n http-request return status 200\n";
    lab.start_with_frontends(&format!("{FRONTENDS}{other}"), |member| {
        lab.drop_arriving(member, "tcp dport { 8444, 9101 }");
    });
    let first = lab.relay_is_ready();
    lab.wait_for_all_probes();
    assert_eq!(MEMBERS.map(|member| lab.dropped_by(member)), [0; 3]);
    // Only the first port has clients, so no traffic shows that the second one matters.
    let load = lab.load(&first);
    lab.drop_arriving(&first, "tcp dport 8443");
    let moved = lab.wait_for_status(others(&first)[0], "a handover", |s| {
        s.owner.as_ref().is_some_and(|owner| *owner != first)
    });
    let second = moved.owner.unwrap();
    load.end(&lab, &second).assert_none_failed("the second port is closed", &second);
    until("the second port is served", BOUND, || lab.get("client", &format!("{VIP}:8443"), "/"));
}

/// The statistics port is never probed.
#[test]
#[ignore = "release: it watches for a while that nothing happens"]
fn a_silent_derived_port_is_probed_once() {
    let lab = Lab::up_with("derived", &[&["--no-vipd"], &LONG_CHECK_TIMEOUT[..]].concat());
    lab.start_with_frontends(FRONTENDS, |member| lab.drop_arriving(member, "tcp dport { 8443, 9101 }"));
    let owner = lab.relay_is_ready();
    lab.wait_for_all_probes();
    std::thread::sleep(12 * PORT_PROBE_INTERVAL);
    assert_eq!(MEMBERS.map(|member| lab.dropped_by(member)), [2; 3], "one packet of each other member");
    assert_eq!(lab.status(&owner).unwrap().state, "steady");
}
