//! `status` and the metrics say what clients get.

use crate::lab::{BOUND, Lab, MEMBERS, PATIENT_CHECK, VIP, holds, until};
use crate::status::others;
use crate::zonal::client;

const GAUGE: &str = "vipd_clients_served";

impl Lab {
    /// Waits until `member` says that nobody serves, with these words in its first line, and checks that it is true.
    fn nobody_serves(&self, member: &str, words: &str) -> String {
        let is_said = |line: &String| line.starts_with("nobody serves the VIP: ") && line.contains(words);
        let mut status = self.says(member, words, |s| s.problems.first().is_some_and(is_said));
        assert!(status.clients == "not-served" && status.state != "steady", "{status:?}");
        assert!(self.get("client", &format!("{VIP}:8080"), "/").is_err(), "{status:?}");
        self.gauge_is(member, GAUGE, Some("0"));
        status.problems.remove(0)
    }
}

#[test]
fn a_pause_that_holds_a_dead_haproxy_is_an_outage_on_every_member() {
    let lab = Lab::up("unserved");
    let owner = lab.steady();
    MEMBERS.into_iter().for_each(|member| lab.gauge_is(member, GAUGE, Some("1")));
    assert_eq!(lab.vipctl_json(&owner, &["pause"]).0, 0);
    lab.ok(&["kill", &owner, "--only", "haproxy"]);
    for member in MEMBERS {
        lab.nobody_serves(member, "the cluster is paused: vipctl resume");
    }
    assert_eq!(lab.vipctl_json(&owner, &["resume"]).0, 0);
    lab.taken_over_from(&owner);
    MEMBERS.into_iter().for_each(|member| lab.gauge_is(member, GAUGE, Some("1")));
}

#[test]
#[ignore = "release: it checks the wording of a rare case"]
fn a_swap_that_ec2_refuses_is_named_as_the_cause() {
    // Otherwise the former owner's host would forward the clients.
    let lab = Lab::up_with("unswapped", &["--set", "relay.limit_s=0"]);
    let owner = lab.steady();
    lab.ok(&["ec2", "error", "InternalError", "--action", "ReplaceRoute"]);
    // One member is left to take over, so the VIP comes to rest there.
    let [next, drained] = others(&owner)[..] else { panic!("three members") };
    assert_eq!(lab.vipctl_json(&owner, &["drain", drained]).0, 0);
    lab.ok(&["kill", &owner, "--only", "haproxy"]);
    let line = lab.nobody_serves(next, "cannot change the route: ReplaceRoute");
    assert!(line.contains(&format!("points to {owner}, which is unhealthy")), "{line}");
}

#[test]
#[ignore = "release: it checks the wording of a rare case"]
fn an_isolated_member_raises_no_false_alarm() {
    let lab = Lab::up("falsealarm");
    let owner = lab.steady();
    lab.gauge_is(&owner, GAUGE, Some("1"));
    lab.ok(&["cut", &owner]);
    lab.ok(&["kill", &owner, "--only", "haproxy"]);
    lab.taken_over_from(&owner);
    // The former owner may read the routes only after 20 seconds.
    until("the former owner knows that it cannot judge", BOUND * 3, || {
        let status = lab.status(&owner)?;
        holds(status.clients == "unknown", || format!("{status:?}"))
    });
    lab.gauge_is(&owner, GAUGE, None);
}

#[test]
#[ignore = "release: it checks the wording of a rare case"]
fn a_drained_member_is_named_if_only_it_reaches_ec2() {
    let (lab, owner) = Lab::zonal("drainedcall", &PATIENT_CHECK);
    let [lost, drained] = others(&owner)[..] else { panic!("three members") };
    assert_eq!(lab.vipctl_json(&owner, &["drain", drained]).0, 0);
    lab.ok(&["cut", &owner, "--from", "ec2"]);
    lab.ok(&["cut", lost]);
    let remedy = format!("vipctl undrain {drained}");
    until("status names the remedy", BOUND * 3, || {
        let problems = lab.status(&owner)?.problems;
        holds(problems.first().is_some_and(|line| line.ends_with(&remedy)), || format!("{problems:?}"))
    });
    let request = || lab.get(&client(lost), &format!("{VIP}:8080"), "/");
    assert!(request().is_err());
    assert_eq!(lab.vipctl_json(&owner, &["undrain", drained]).0, 0);
    until("the lost member's zone is served", BOUND * 2, request);
}
