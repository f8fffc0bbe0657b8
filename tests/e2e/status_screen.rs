//! With any one fault of RUNBOOK.md, `vipctl status` fits one screen, and begins with the result and the cause.

use crate::harness::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, MEMBERS, holds, until};
use crate::harness::status::{Status, others};

const TABLES: [&str; 4] = ["rtb-0a", "rtb-0b", "rtb-0c", "rtb-003"];

impl Lab {
    fn with_four_tables(name: &str) -> Self {
        Self::up_with(
            name,
            &["--tables", "4", "--set", "aws.reconcile_s=1", "--set", "health.timeout_ms=5000"],
        )
    }

    fn steady_owner(&self) -> String {
        let is_calm = |s: &Status| s.state == "steady" && s.members.iter().all(|m| !m.quarantined);
        self.wait_for_status("az-a", "steady", is_calm).owner.unwrap()
    }

    /// Waits until the headline contains `result` and the first problem contains `cause`. Every screen until then must
    /// fit too.
    fn wait_for_screen(&self, member: &str, result: &str, cause: &[&str]) -> String {
        until(&format!("{result}: {cause:?}"), BOUND * 3, || {
            let screen = self.screen(member);
            let (headline, rest) = screen.split_once("\n  ! ").ok_or_else(|| screen.clone())?;
            let first = ["\n  ! ", "    next: ", "\n\n"]
                .iter()
                .fold(rest, |text, end| text.split(end).next().unwrap());
            let first = first.split_whitespace().collect::<Vec<_>>().join(" ");
            let is_said = headline.contains(result) && cause.iter().all(|words| first.contains(words));
            holds(is_said && !headline.contains('\n'), || screen.clone()).map(|()| screen)
        })
    }
}

#[test]
#[ignore = "release: no other test in the lab has this case"]
fn host_faults_fit_one_screen() {
    let lab = Lab::with_four_tables("screenhosts");
    let owner = lab.steady_owner();
    let [second, third] = others(&owner)[..] else { panic!("three members") };
    let dead_haproxy =
        ["nobody serves the VIP", &format!("every route points to {owner}, which is unhealthy")];

    lab.ok(&["vipctl", &owner, "--", "pause"]);
    lab.ok(&["kill", &owner, "--only", "haproxy"]);
    let screen = lab.wait_for_screen(&owner, "paused   clients not-served", &dead_haproxy);
    assert!(screen.contains("the cluster is paused: vipctl resume"), "{screen}");

    for member in [second, third] {
        lab.ok(&["kill", member, "--only", "haproxy"]);
        lab.wait_for_status(&owner, "it is unhealthy", |s| s.has_problem("unhealthy", member));
    }
    lab.ok(&["vipctl", &owner, "--", "resume"]);
    lab.wait_for_screen(&owner, "degraded   clients not-served", &dead_haproxy);

    for member in [owner.as_str(), second, third] {
        lab.ok(&["start", member, "--only", "haproxy"]);
        lab.wait_for_status(&owner, "it is healthy", |s| s.member(member).health == "healthy");
    }
    assert_eq!(lab.steady_owner(), owner);
    lab.ok(&["stop", second, "--only", "vipd"]);
    let screen = lab.wait_for_screen(
        &owner,
        "degraded   clients served",
        &[&format!("{second} does not answer: silent for ")],
    );
    let row = screen.lines().find(|row| row.starts_with(second)).unwrap();
    assert!(row.contains(" silent "), "{screen}");

    lab.ok(&["cut", third]);
    let cause = ["no majority: the routes stay as they are", &format!("{second} and {third} do not answer")];
    let screen = lab.wait_for_screen(&owner, "no-quorum", &cause);
    assert_eq!(screen.matches(" healthy ").count(), 1, "{screen}");
}

#[test]
#[ignore = "variant: it checks the wording of many faults in a row"]
fn ec2_faults_fit_one_screen() {
    let lab = Lab::with_four_tables("screenec2");
    let owner = lab.steady_owner();

    for table in TABLES {
        lab.ok(&["ec2", "delete-route", "--table", table]);
    }
    let screen = lab.wait_for_screen(
        &owner,
        "clients not-served",
        &["every route points to nothing", "the route is missing"],
    );
    assert_eq!(screen.matches("create-route").count(), 1, "{screen}");
    for table in TABLES {
        lab.ok(&["ec2", "set-route", "--table", table, "--eni", &owner]);
    }
    assert_eq!(lab.steady_owner(), owner);

    lab.ok(&["ec2", "throttle", "on", "--action", "DescribeRouteTables"]);
    lab.ok(&["ec2", "set-route", "--table", TABLES[0], "--eni", &owner]);
    until("the throttling is shown once", BOUND * 3, || {
        let screen = lab.screen(&owner);
        holds(screen.matches("RequestLimitExceeded").count() == 1, || screen)
    });
    lab.ok(&["ec2", "clear", "throttle"]);
    let owner = lab.steady_owner();

    lab.ok(&["ec2", "deny", "ReplaceRoute", "--because", "service-control"]);
    lab.ok(&["cut", &owner]);
    let asked = MEMBERS.into_iter().find(|member| *member != owner).unwrap();
    let cause = [&format!("every route points to {owner}, which is silent"), "(UnauthorizedOperation)"];
    let screen = lab.wait_for_screen(asked, "clients probably-not-served", &cause);
    assert_eq!(screen.matches("no line in a role's policy").count(), 1, "{screen}");
}

#[test]
#[ignore = "variant: it checks the wording of many faults in a row"]
fn one_members_ec2_faults_fit_one_screen() {
    let lab = Lab::with_four_tables("screenone");
    let owner = lab.steady_owner();
    let member = others(&owner)[0];
    let clear = &["ec2", "clear"][..];
    let cases: [(&[&str], &[&str], &str); 5] = [
        (&["ec2", "unreachable", member], &["heal", member], "does not reach EC2"),
        (&["ec2", "error", "RequestTimeTooSkewed", "--member", member], clear, "clock is wrong"),
        (&["ec2", "error", "ExpiredToken", "--member", member], clear, "credentials have expired"),
        (&["ec2", "deny", "ReplaceRoute", "--member", member], clear, "(UnauthorizedOperation)"),
        (
            &["ec2", "eni", member, "--source-dest-check", "on"],
            &["ec2", "eni", member, "--source-dest-check", "off"],
            "source/dest check",
        ),
    ];
    for (fault, repair, cause) in cases {
        // Restart the member, because it calls EC2 at once when it starts. Otherwise that could take two minutes.
        lab.ok(&["stop", member, "--only", "vipd"]);
        lab.ok(fault);
        lab.ok(&["start", member, "--only", "vipd"]);
        lab.wait_for_screen(&owner, "degraded   clients served", &[member, cause]);
        lab.ok(repair);
    }
}

#[test]
#[ignore = "variant: it checks the wording of many faults in a row"]
fn port_faults_fit_one_screen() {
    let lab = Lab::with_four_tables("screenpeer");
    let owner = lab.steady_owner();
    let member = others(&owner)[0];
    lab.haproxy_command(member, "disable frontend vip");
    lab.wait_for_status(&owner, "the warning", |s| s.has_problem("proxies-down", member));
    assert!(lab.screen(&owner).contains("frontend vip is disabled"));
    lab.haproxy_command(member, "enable frontend vip");
    assert_eq!(lab.steady_owner(), owner);

    lab.drop_arriving(member, "tcp dport 7400");
    lab.wait_for_screen(&owner, "degraded   clients served", &[member, "acknowledges nothing"]);
}

#[test]
#[ignore = "variant: it checks the wording of many faults in a row"]
fn zonal_faults_fit_one_screen() {
    let (lab, owner) = Lab::zonal("screenzones", &[&["--tables", "4"][..], &LONG_CHECK_TIMEOUT].concat());
    let [second, third] = others(&owner)[..] else { panic!("three members") };
    lab.wait_for_all_probes();
    lab.ok(&["notice", third, "rebalance"]);
    lab.wait_for_status(&owner, "the notice", |s| s.has_problem("host-notice", third));
    lab.drop_arriving(second, "tcp dport 8080");
    lab.wait_for_screen(&owner, "degraded   clients served", &[second, "8080"]);

    lab.exec_in(second, &["nft", "delete table inet host"]);
    lab.ok(&["cut", third]);
    lab.wait_for_screen(&owner, "degraded   clients served", &[&format!("{third} does not answer")]);
}
