//! Runs some cells of the table of routine work (`tests/sim/routine`) on real processes.

use std::time::Duration;

use vip_lab::load::held::Clients;

use crate::harness::clients::Expect as _;
use crate::harness::elastic_ips::ELASTIC_IPS;
use crate::harness::haproxy::MasterWorker;
use crate::harness::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, VIP, text, until};
use crate::harness::status::others;

/// How many connections stay open during the work.
const HELD: usize = 10;

/// The tests watch for longer than the members need to react to a difference, or to an HAProxy that does not answer.
const WATCH_TIME: Duration = Duration::from_secs(5);

/// Connections to an Elastic IP, which any move would reset.
struct PublicClients {
    held: Clients,
    since_ns: u64,
}

impl Lab {
    /// Starts a lab with one Elastic IP, in which only HAProxy's socket is checked. Returns the lab and the member that
    /// has the address.
    fn for_routine(name: &str, options: &[&str]) -> (Self, String) {
        let options = [&["--set", "health.http="], &LONG_CHECK_TIMEOUT[..], options].concat();
        let lab = Self::up_with(name, &[&["--elastic-ips", "1", "--no-overlay"], &options[..]].concat());
        lab.wait_for_status("az-a", "steady", |s| s.state == "steady");
        lab.wait_for_all_probes();
        let (_, holder) =
            until("the Elastic IP has arrived", BOUND, || lab.get("internet", &elastic_ip_address(), "/"));
        (lab, holder.trim().to_owned())
    }

    fn public_clients(&self) -> PublicClients {
        PublicClients {
            since_ns: self.now_ns(),
            held: self.clients_from("internet", &elastic_ip_address(), HELD),
        }
    }
}

impl PublicClients {
    fn assert_unharmed(self, lab: &Lab, what: &str) {
        std::thread::sleep(WATCH_TIME);
        self.held.end().unwrap().assert_none_broke(what);
        assert!(lab.swaps_since(self.since_ns).is_empty(), "{what} has moved the Elastic IP");
    }
}

fn elastic_ip_address() -> String {
    format!("{}:8080", ELASTIC_IPS[0])
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn the_only_running_haproxy_keeps_its_clients() {
    let options =
        [&["--set", "members.az-c.witness=true", "--set", "health.http="], &LONG_CHECK_TIMEOUT[..]].concat();
    let lab = Lab::up_with("absent", &options);
    let owner = lab.steady();
    let standby = if owner == "az-a" { "az-b" } else { "az-a" };
    lab.ok(&["kill", standby]);
    lab.ok(&["start", standby, "--only", "vipd"]);
    lab.wait_for_status(&owner, "the standby is back without HAProxy", |s| {
        s.has_problem("health-unknown", standby) && !s.member(standby).quarantined
    });
    let (since, load) = (lab.now_ns(), lab.load(&owner));

    let drain = lab.vipctl(&owner, &["drain", &owner]);
    assert_eq!(drain.status.code(), Some(4), "{drain:?}");
    assert!(text(&drain.stdout).contains("its HAProxy does not seem to run"), "{drain:?}");

    lab.ok(&["stop", &owner, "--only", "vipd"]);
    lab.wait_for_status(standby, "the owner is gone", |s| !s.member(&owner).reachable);
    lab.ok(&["start", &owner, "--only", "vipd"]);
    lab.wait_until_in_service(&owner);
    lab.client_reaches_at(VIP, &owner);
    load.end(&lab, &owner).assert_none_failed("a refused drain and a restart", &owner);
    assert!(lab.swaps_since(since).iter().all(|swap| swap.is_of(&owner)));
}

#[test]
fn haproxy_differences_are_only_warnings() {
    let (lab, holder) = Lab::for_routine("rollout", &["--set", "health.service_ports=[8080,8443]"]);
    let first = others(&holder)[0];
    let haproxy = MasterWorker::start_through(&lab, first, &[]);
    lab.wait_until_in_service(first);
    let clients = lab.public_clients();

    let config = lab.dir.join(first).join("haproxy.cfg");
    let frontend = "frontend second\n bind *:8443\n http-request return status 200\n";
    std::fs::write(&config, std::fs::read_to_string(&config).unwrap() + frontend).unwrap();
    haproxy.reload();
    lab.haproxy_command(&holder, "disable frontend health");
    lab.wait_for_status(&holder, "it warns of both differences", |s| {
        s.has_problem("port-unbound", &holder)
            && !s.has_problem("port-unbound", first)
            && s.has_problem("proxies-down", &holder)
    });
    clients.assert_unharmed(&lab, "a rollout");
}

/// The address stays even while the member's vipd is down.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_full_haproxy_keeps_its_elastic_ip() {
    let (lab, holder) = Lab::for_routine("awayfull", &["--routing", "zonal"]);
    // Only the leader's exit ends a lifeline, so the holder has to be a follower.
    if lab.status(&holder).unwrap().owner.as_ref() == Some(&holder) {
        lab.ok(&["vipctl", &holder, "--", "transfer-leader"]);
    }
    let clients = lab.public_clients();
    lab.haproxy_command(&holder, &format!("set maxconn frontend vip {HELD}"));
    lab.gauge_is(&holder, "vipd_haproxy_busy", Some("1"));
    lab.ok(&["kill", &holder, "--only", "vipd"]);
    lab.wait_for_status(others(&holder)[0], "the holder is silent", |s| !s.member(&holder).reachable);
    clients.assert_unharmed(&lab, "a crash of vipd");
}
