//! vipd restarts on one member after the other, or on all at once (FAULTS 10).

use crate::harness::clients::{Expect as _, end_later};
use crate::harness::fault::vipd_faults;
use crate::harness::lab::{Lab, MEMBERS, VIP};
use crate::harness::moves::owner_last;
use crate::harness::status::others;
use crate::harness::zonal::client;

const CLIENTS: usize = 20;

impl Lab {
    /// Stops vipd as `systemctl restart` does, once the others would wait for it.
    fn stop_for_restart(&self, member: &str) {
        self.wait_for_all_probes();
        let ended = self.json(&["stop", member, "--only", "vipd", "--for-restart"]);
        assert_eq!(ended[0]["exit_code"], 0, "{ended}");
    }

    pub fn restart(&self, member: &str) {
        self.stop_for_restart(member);
        self.ok(&["start", member, "--only", "vipd"]);
        let (code, said) = self.vipctl_json(member, &["in-service", "--all", "--wait", "30s"]);
        assert_eq!(code, 0, "{said}");
    }
}

/// The owner also forwards to a former owner, whose connections have to outlast both restarts.
#[test]
fn a_restart_moves_nobody() {
    let lab = Lab::up("restarts");
    let former = lab.relay_is_ready();
    let owner = others(&former)[0];
    let earlier = lab.clients(CLIENTS);
    lab.move_to(owner);
    lab.wait_for_relayed_connections(owner, &former, CLIENTS);
    let (clients, load, since_ns) = (lab.clients(CLIENTS), lab.load(owner), lab.now_ns());
    for member in owner_last(owner) {
        lab.restart(member);
    }
    assert_eq!(lab.steady(), owner);
    lab.wait_for_relayed_connections(owner, &former, CLIENTS);
    assert_eq!(lab.swaps_since(since_ns).len(), 0);
    end_later(earlier).assert_none_broke("restarts after a move");
    end_later(clients).assert_none_broke("restarts");
    load.end(&lab, owner).assert_none_failed("restarts", owner);
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_restart_moves_no_zone_and_no_elastic_ip() {
    let (lab, owner) = Lab::zonal("restartzones", &["--elastic-ips", "3"]);
    let (held, since_ns) = (MEMBERS.map(|zone| lab.hold_connections_from(zone)), lab.now_ns());
    for member in MEMBERS {
        lab.restart(member);
    }
    assert_eq!(lab.wait_for_zonal_service(), owner);
    assert_eq!(lab.swaps_since(since_ns).len(), 0);
    held.into_iter().for_each(|clients| end_later(clients).assert_none_broke("restarts"));
}

/// The new process waits for EC2 before its engine runs, so only its start can put the VIP on the new interface in time.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_restart_with_new_settings_needs_no_ec2() {
    let lab = Lab::up_with("restartnoec2", &["--set", "relay.limit_s=0"]);
    let owner = lab.steady();
    lab.wait_for_service();
    let (term, load) = (lab.status(&owner).unwrap().term, lab.load(&owner));
    lab.ok(&["config", "--set", "vip.interface=lo"]);
    lab.ok(&["ec2", "hang"]);
    lab.stop_for_restart(&owner);
    lab.ok(&["start", &owner, "--only", "vipd"]);
    lab.wait_for_status(&owner, "an election", |s| s.term > term && s.leader.is_some());
    let log = lab.vipd_log(others(&owner)[0]);
    assert!(!log.contains("no longer waiting"), "{log}");
    assert_eq!(lab.status(&owner).unwrap().owner, Some(owner.clone()));
    load.end(&lab, &owner).assert_none_failed("a restart without EC2", &owner);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_restart_with_a_mistyped_vip_hands_over() {
    let lab = Lab::up("restarttypo");
    let owner = lab.relay_is_ready();
    let (load, file) = (lab.load(&owner), lab.dir.join(&owner).join("vipd.toml"));
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace(VIP, "192.168.77.19")).unwrap();
    lab.stop_for_restart(&owner);
    lab.ok(&["start", &owner, "--only", "vipd"]);
    lab.wait_for_log(&owner, "vipd.toml drops an address");
    let next = lab.status(others(&owner)[0]).unwrap().owner.unwrap();
    assert_ne!(next, owner);
    load.end(&lab, &next).assert_none_failed("a mistyped VIP", &next);
}

/// The new process would remove the VIP unless its election were quick enough.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_restart_that_begins_to_release_hands_over() {
    let lab = Lab::up("restartrelease");
    let owner = lab.relay_is_ready();
    let load = lab.load(&owner);
    lab.ok(&["config", "--set", &format!("{owner}:policy.on_quorum_loss=\"release\"")]);
    lab.stop_for_restart(&owner);
    let next = lab.status(others(&owner)[0]).unwrap().owner.unwrap();
    assert_ne!(next, owner);
    load.end(&lab, &next).assert_none_failed("a restart with another policy", &next);
}

/// The kernel accepts connections to the frozen HAProxy's socket and ports, so only the missing answer shows the freeze.
#[test]
fn clients_leave_an_haproxy_that_froze_during_a_restart() {
    let lab = Lab::up("restartfrozen");
    let owner = lab.relay_is_ready();
    lab.stop_for_restart(&owner);
    lab.ok(&["freeze", &owner, "--only", "haproxy"]);
    lab.ok(&["start", &owner, "--only", "vipd"]);
    lab.client_reaches(&lab.wait_for_takeover_from(&owner));
    lab.wait_for_log(&owner, "or HAProxy is frozen");
}

/// Only an owner can move the zone's clients, so the others must not wait ten seconds for the one that restarts.
#[test]
#[ignore = "release: it needs a lab of its own"]
fn a_failed_zone_ends_the_wait_for_the_owner() {
    let (lab, owner) = Lab::zonal("restartzfail", &[]);
    let [failed, third] = others(&owner)[..] else { panic!("three members") };
    lab.stop_for_restart(&owner);
    lab.ok(&["kill", failed, "--only", "haproxy"]);
    lab.wait_for_entry_at(failed, |entry| entry != failed);
    assert!(lab.get(&client(failed), &format!("{VIP}:8080"), "/").is_ok());
    let log = lab.vipd_log(third);
    assert!(!log.contains("its vipd is not back in time"), "{log}");
}

#[test]
#[ignore = "release: it waits for ten seconds"]
fn a_restart_that_never_ends_fails_no_request() {
    let lab = Lab::up("restartnever");
    let owner = lab.relay_is_ready();
    let load = lab.load(&owner);
    lab.stop_for_restart(&owner);
    let (code, status) = lab.vipctl_json(others(&owner)[0], &["status"]);
    assert_eq!((code, &status["clients"]), (0, &"served".into()), "{status}");
    assert!(status.to_string().contains(&format!("vipd restarts on {owner}")), "{status}");
    lab.wait_for_log(others(&owner)[0], "its vipd is not back in time");
    let next = lab.wait_for_takeover_from(&owner);
    load.end(&lab, &next).assert_none_failed("a restart that never ends", &next);
    lab.assert_fenced();
}

/// The new process takes part in Raft, but never gets as far as its engine. As the leader it would watch nothing.
#[test]
#[ignore = "release: it waits for ten seconds"]
fn a_start_that_hangs_is_not_elected() {
    let lab = Lab::up_with_fault_points("restarthang");
    let owner = lab.relay_is_ready();
    lab.stop_for_restart(&owner);
    lab.arm(&owner, "start.survey", "pause");
    lab.ok(&["start", &owner, "--only", "vipd"]);
    lab.wait_for_hit(&owner, "start.survey", 1);
    lab.wait_for_log(others(&owner)[0], "its vipd is not back in time");
    lab.wait_for_takeover_from(&owner);
}

/// Restarts vipd, and returns while the new process still waits for EC2.
fn restart_slowly(lab: &Lab, member: &str) {
    lab.stop_for_restart(member);
    lab.arm(member, "start.survey", "stall:1000");
    lab.ok(&["start", member, "--only", "vipd"]);
    lab.wait_for_hit(member, "start.survey", 1);
}

#[test]
#[ignore = "release: it needs fault points"]
fn a_stop_during_the_start_hands_over() {
    let lab = Lab::up_with_fault_points("restartstop");
    let owner = lab.relay_is_ready();
    let load = lab.load(&owner);
    restart_slowly(&lab, &owner);
    lab.ok(&["stop", &owner, "--only", "vipd"]);
    lab.ok(&["stop", &owner, "--only", "haproxy"]);
    let next = lab.wait_for_takeover_from(&owner);
    load.end(&lab, &next).assert_none_failed("a stop after a restart", &next);
}

/// The host shuts down during the start, and the routes take effect late.
fn shuts_down_while_starting(lab: &Lab, member: &str, client: &str) {
    lab.set_route_lags(&[2_000; 3]);
    let load = lab.load_from(client, VIP, member);
    restart_slowly(lab, member);
    assert_eq!(lab.json(&["shut-down", member])[0]["exit_code"], 0);
    let (_, next) = lab.get(client, &format!("{VIP}:8080"), "/").unwrap();
    load.end(lab, next.trim()).assert_none_failed("a shutdown after a restart", next.trim());
}

#[test]
#[ignore = "release: it needs fault points"]
fn a_shutdown_after_a_restart_fails_no_request() {
    let lab = Lab::up_with_fault_points("restartdown");
    let owner = lab.relay_is_ready();
    shuts_down_while_starting(&lab, &owner, "client");
    lab.assert_fenced();
}

#[test]
#[ignore = "release: it needs fault points"]
fn a_zones_shutdown_after_a_restart_fails_no_request() {
    let (lab, owner) = Lab::zonal("restartzdown", &["--vipd", vipd_faults().to_str().unwrap()]);
    let member = others(&owner)[0];
    shuts_down_while_starting(&lab, member, &client(member));
}

#[test]
#[ignore = "release: it needs fault points"]
fn a_start_that_hangs_does_not_hold_up_a_shutdown() {
    let lab = Lab::up_with_fault_points("restartheld");
    let owner = lab.relay_is_ready();
    lab.stop_for_restart(&owner);
    lab.arm(&owner, "start.survey", "pause");
    lab.ok(&["start", &owner, "--only", "vipd"]);
    lab.wait_for_hit(&owner, "start.survey", 1);
    let ended = &lab.json(&["shut-down", &owner])[0];
    assert!(ended["exit_code"] == 0 && ended["ms"].as_u64().unwrap() < 10_000, "{ended}");
}

#[test]
fn fault_10_a_full_restart_moves_nothing() {
    let lab = Lab::up("restart");
    let owner = lab.steady();
    // Move the VIP away from the first member of the list, which could otherwise get it again by default.
    let to = if owner == "az-c" { "az-b" } else { "az-c" };
    lab.wait_until_accepts_moves(&owner, to);
    assert_eq!(lab.vipctl_json(&owner, &["transfer-leader", "--to", to]).0, 0);
    // The VIP must stay whichever member is elected. Elections are random, so restart four times.
    for _ in 0..4 {
        lab.steady();
        let term = lab.status(to).unwrap().term;
        let killed_ns = lab.json(&["kill", "all", "--only", "vipd"])[0]["at_boot_ns"].as_u64().unwrap();
        lab.ok(&["start", "all", "--only", "vipd"]);
        let status = lab.wait_for_status("az-a", "a steady group of a higher term", |s| {
            s.state == "steady" && s.term > term
        });
        assert_eq!(status.owner.as_deref(), Some(to));
        lab.client_reaches(to);
        // The first owner may have been killed while it still had the address for late packets.
        lab.wait_for_address_removal(&owner);
        assert_eq!(lab.members_with_address(), [to]);
        let swaps = lab.swaps_since(killed_ns);
        assert!(swaps.is_empty(), "the routes were right: {swaps:?}");
    }
    lab.assert_fenced();
}
