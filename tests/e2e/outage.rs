//! `status` and the metrics report whether clients are served.

use crate::harness::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, until};
use crate::harness::status::others;
use crate::harness::zonal::client;

const SERVED_GAUGE: &str = "vipd_clients_served";

impl Lab {
    /// Waits until the first problem of `member` says that nobody serves and contains `words`. Asserts that the client
    /// really gets no response, and returns the problem.
    fn wait_for_outage(&self, member: &str, words: &str) -> String {
        let is_said = |line: &String| line.starts_with("nobody serves the VIP: ") && line.contains(words);
        let mut status = self.wait_for_status(member, words, |s| s.problems.first().is_some_and(is_said));
        assert!(status.clients == "not-served" && status.state != "steady", "{status:?}");
        assert!(self.get("client", &format!("{VIP}:8080"), "/").is_err(), "{status:?}");
        self.gauge_is(member, SERVED_GAUGE, Some("0"));
        status.problems.remove(0)
    }
}

#[test]
fn a_paused_dead_haproxy_is_an_outage() {
    let lab = Lab::up("unserved");
    let owner = lab.steady();
    MEMBERS.into_iter().for_each(|member| lab.gauge_is(member, SERVED_GAUGE, Some("1")));
    assert_eq!(lab.vipctl_json(&owner, &["pause"]).0, 0);
    lab.ok(&["kill", &owner, "--only", "haproxy"]);
    for member in MEMBERS {
        lab.wait_for_outage(member, "the cluster is paused: vipctl resume");
    }
    lab.wait_for_log(&owner, r#"held_by="the cluster is paused""#);
    assert_eq!(lab.vipctl_json(&owner, &["resume"]).0, 0);
    lab.wait_for_takeover_from(&owner);
    MEMBERS.into_iter().for_each(|member| lab.gauge_is(member, SERVED_GAUGE, Some("1")));
    let log = lab.vipd_log(&owner);
    assert_eq!(log.matches("the cluster is paused").count(), 1, "{log}");
}

#[test]
#[ignore = "variant: it checks the wording of a rare case"]
fn status_blames_a_refused_swap() {
    // Switch forwarding off. Otherwise the former owner's host would forward the clients.
    let lab = Lab::up_with("unswapped", &["--set", "relay.limit_s=0"]);
    let owner = lab.steady();
    lab.ok(&["ec2", "error", "InternalError", "--action", "ReplaceRoute"]);
    // The drain leaves only one member that can take over, so the VIP stays there.
    let [next, drained] = others(&owner)[..] else { panic!("three members") };
    assert_eq!(lab.vipctl_json(&owner, &["drain", drained]).0, 0);
    lab.ok(&["kill", &owner, "--only", "haproxy"]);
    let line = lab.wait_for_outage(next, "cannot change the route: ReplaceRoute");
    assert!(line.contains(&format!("points to {owner}, which is unhealthy")), "{line}");
    assert!(!line.contains("rescue"), "its script would get the same error: {line}");
}

#[test]
#[ignore = "variant: it checks the wording of a rare case"]
fn an_isolated_member_raises_no_false_alarm() {
    let lab = Lab::up("falsealarm");
    let owner = lab.steady();
    lab.gauge_is(&owner, SERVED_GAUGE, Some("1"));
    lab.ok(&["cut", &owner]);
    lab.ok(&["kill", &owner, "--only", "haproxy"]);
    lab.wait_for_takeover_from(&owner);
    // The former owner may need 20 seconds until it reads the routes.
    until("the former owner knows that it cannot judge", BOUND * 3, || {
        let status = lab.status(&owner)?;
        holds(status.clients == "unknown", || format!("{status:?}"))
    });
    lab.gauge_is(&owner, SERVED_GAUGE, None);
}

/// The drained member is the only one that reaches EC2.
#[test]
#[ignore = "variant: it checks the wording of a rare case"]
fn status_advises_an_undrain() {
    let (lab, owner) = Lab::zonal("drainedcall", &LONG_CHECK_TIMEOUT);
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
