//! `vipctl doctor` finds the problems that would make the next failover fail.

use std::time::Duration;

use serde_json::Value;

use crate::harness::doctor::{failed_findings, not_ok};
use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, text, until};
use crate::harness::status::{eni, others};

/// A member sends a DryRun once a minute, and the other members send theirs after it. This covers two rounds and the
/// reaction to them.
const DRY_RUN_WAIT: Duration = Duration::from_secs(150);

impl Lab {
    /// Waits until every member knows the owner. A member without a cluster would examine only itself.
    fn wait_until_all_know_the_owner(&self) {
        for member in MEMBERS {
            self.wait_for_status(member, "it has heard of its group", |s| s.owner.is_some());
        }
    }
}

#[test]
fn doctor_passes_a_healthy_cluster() {
    let lab = Lab::up("doctor");
    let owner = lab.steady();
    let (code, found) = lab.doctor(others(&owner)[0]);
    assert_eq!((code, failed_findings(&found)), (0, vec![]));
    for member in MEMBERS {
        for check in ["route-tables", "source-dest-check", "clock", "haproxy-bind", "scheduling", "haproxy"] {
            assert!(found.iter().any(|f| f["member"] == member && f["check"] == check), "{member} {check}");
        }
    }
    // The members send no DryRun shortly after a move. After that, each member checks its permission for its tables.
    let (_, found) = until("every table is known to be allowed", BOUND + BOUND + BOUND, || {
        let answer = lab.doctor(&owner);
        let unknown = answer.1.iter().any(|f| f["check"] == "permission" && f["level"] != "ok");
        holds(!unknown, || format!("{:?}", answer.1)).map(|()| answer)
    });
    assert_eq!(failed_findings(&found), Vec::<&Value>::new());
    let dry = lab.calls().into_iter().filter(|c| c.action == "ReplaceRoute" && c.dry_run).collect::<Vec<_>>();
    assert!(dry.len() >= 9 && dry.iter().all(|c| c.outcome == "DryRunOperation"), "{dry:?}");
    // The IAM policy that the member prints covers its tables.
    let policy = lab.vipctl(&owner, &["iam-policy"]);
    let policy: Value = serde_json::from_slice(&policy.stdout).unwrap();
    let arn = "arn:aws:ec2:eu-west-1:123456789012:route-table/rtb-0b";
    assert!(policy["Statement"][1]["Resource"].as_array().unwrap().contains(&arn.into()), "{policy}");
    // The leader learns the results of the DryRuns within a second.
    until("a dry run knows of each table", BOUND, || {
        let (_, would) = lab.vipctl_json(&owner, &["transfer-leader", "--dry-run"]);
        let rights = would["rights"].as_array().unwrap();
        let all = rights.len() == 3 && rights.iter().all(|r| r["allowed"] == true);
        holds(all && would["not_asked"] == serde_json::json!([]), || would.to_string())
    });
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: it checks one more finding of the doctor"]
fn doctor_reports_a_silent_member() {
    let lab = Lab::up("docsilent");
    let owner = lab.steady();
    let gone = others(&owner)[0];
    lab.ok(&["kill", gone, "--only", "vipd"]);
    lab.wait_for_status(&owner, "it does not answer", |s| {
        s.problems.iter().any(|p| p.contains("does not answer"))
    });
    let (code, found) = lab.doctor(&owner);
    assert_eq!(code, 1, "two are left of three: the next failover would find no majority");
    assert_eq!(not_ok(&found, "", "reach").len(), 1, "{found:?}");
    assert!(not_ok(&found, "", "quorum")[0]["finding"].as_str().unwrap().starts_with("one more lost member"));
    wait_for_newest_line(&lab, &owner, gone, "does not answer");
    lab.ok(&["start", gone, "--only", "vipd"]);
    wait_for_newest_line(&lab, &owner, gone, "answers again");
}

/// Waits until the newest log line about whether `peer` answers contains `wanted`. Older lines may date from the
/// cluster's start.
fn wait_for_newest_line(lab: &Lab, member: &str, peer: &str, wanted: &str) {
    until(wanted, BOUND, || {
        let log = lab.vipd_log(member);
        let newest = |words: &str| log.rfind(&format!("the member {words} member=\"{peer}\""));
        let last = newest("does not answer").max(newest("answers again"));
        holds(last.is_some() && newest(wanted) == last, || log.clone())
    });
}

/// The test sets the longest EC2 timeout that the configuration allows. The member that vipctl asks must limit the time
/// of its own examination, as it does for the other members.
#[test]
#[ignore = "variant: it checks one more finding of the doctor"]
fn fault_26_doctor_finishes_while_ec2_hangs() {
    let lab = Lab::up_with("dochangs", &["--set", "aws.attempt_timeout_ms=60000"]);
    let owner = lab.steady();
    lab.ok(&["ec2", "hang", "--action", "DescribeRouteTables"]);
    let (code, found) = lab.doctor(&owner);
    assert_eq!(code, 1);
    for member in MEMBERS {
        let silent = not_ok(&found, member, "ec2");
        assert!(
            silent
                .iter()
                .any(|f| f["finding"].as_str().unwrap().starts_with("EC2 did not answer within 3 s")),
            "{member}: {found:?}"
        );
        // The checks that need no EC2 still have results.
        let has = |check: &str| found.iter().any(|f| f["member"] == member && f["check"] == check);
        assert!(has("haproxy") && has("interface"), "{member}: {found:?}");
    }
    lab.ok(&["ec2", "clear", "hang"]);
}

/// The member's role may read the routes, and lacks only ReplaceRoute.
#[test]
#[ignore = "variant: it checks one more finding of the doctor"]
fn fault_38_doctor_shows_the_missing_permission() {
    let lab = Lab::up("denyone");
    let first = lab.steady();
    lab.ok(&["ec2", "deny", "ReplaceRoute", "--member", &first]);
    let second = others(&first)[0].to_owned();
    let status = until("the owner knows", DRY_RUN_WAIT, || {
        let status = lab.status(&second)?;
        holds(status.has_problem("permission-denied", &first), || format!("{status:?}")).map(|()| status)
    });
    assert_eq!(status.owner.as_ref(), Some(&first), "its routes are right");
    assert_eq!(lab.vipctl_json(&second, &["transfer-leader", "--to", &second]).0, 0);
    lab.client_reaches(&second);
    let denied =
        |c: &crate::calls::Call| c.is_of(&first) && c.dry_run && c.outcome == "UnauthorizedOperation";
    assert!(lab.calls().iter().any(denied));
    // The member is refused as a target. The status, the refusal and the doctor all show the line to add to the policy.
    let line = "{\"Effect\": \"Allow\", \"Action\": \"ec2:ReplaceRoute\"";
    lab.wait_for_status(&second, "the line to add", |s| {
        s.problems.iter().any(|p| p.starts_with(&first) && p.contains(line))
    });
    let (code, refusal) = lab.vipctl_json(&second, &["transfer-leader", "--to", &first, "--dry-run"]);
    assert_eq!(code, 4, "{refusal}");
    assert!(refusal["error"]["cause"].as_str().unwrap().contains(line), "{refusal}");
    let (code, found) = lab.doctor(&second);
    assert_eq!(code, 1);
    let finding = not_ok(&found, &first, "permission")[0];
    assert!(finding["level"] == "fail" && finding["mend"].as_str().unwrap().contains(line), "{finding}");
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_47_an_unknown_table_is_reported() {
    let tables = "aws.route_tables=[\"rtb-0a\", \"rtb-0b\", \"rtb-0c\", \"rtb-0dead\"]";
    let lab = Lab::up_with("wrongtable", &["--set", tables]);
    let gone = "does not exist in this region and account";
    lab.wait_for_status("az-a", "a table is missing", |s| {
        s.warnings.iter().any(|p| p.contains("rtb-0dead") && p.contains(gone))
    });
    let words = "rtb-0dead is not to be found in eu-west-1, in this account";
    lab.wait_for_log("az-b", words);
    lab.wait_until_all_know_the_owner();
    let (code, found) = lab.doctor("az-a");
    assert_eq!(code, 1);
    for member in MEMBERS {
        let named = not_ok(&found, member, "route-tables");
        assert!(named.len() == 1 && named[0]["finding"] == words, "{named:?}");
        assert!(named[0]["mend"].as_str().unwrap().contains("aws.region"), "{named:?}");
    }
}

/// Only one of three members runs. Operators need the doctor most at such a first start.
#[test]
#[ignore = "variant: it checks one more finding of the doctor"]
fn doctor_works_before_the_cluster_forms() {
    let lab = Lab::up_with("docalone", &["--no-vipd"]);
    lab.ok(&["ec2", "eni", "az-a", "--source-dest-check", "on"]);
    lab.ok(&["start", "az-a", "--only", "vipd"]);
    let found = until("it waits for both of the others", BOUND, || {
        let (code, page) = lab.vipctl_json("az-a", &["doctor"]);
        let found = page["findings"].as_array().cloned().unwrap_or_default();
        let words = not_ok(&found, "", "group").first().map_or_default(|f| f["finding"].to_string());
        let waits = ["az-b (10.0.2.10:7400) does not answer", "az-c (10.0.3.10:7400) does not answer"];
        let well =
            found.iter().any(|f| f["member"] == "az-a" && f["check"] == "haproxy" && f["level"] == "ok");
        // Right after its start vipd does not know its region yet, so it does not call EC2.
        let has_asked = found.iter().any(|f| f["check"] == "route-tables");
        let all = code == 1 && page["verdict"] == "fail" && well && waits.iter().all(|w| words.contains(w));
        holds(all && has_asked, || page.to_string()).map(|()| found)
    });
    assert!(not_ok(&found, "", "group")[0]["mend"].as_str().unwrap().contains("[[members]]"), "{found:?}");
    for check in ["tls", "route-tables", "clock", "permission", "haproxy-bind", "interface", "scheduling"] {
        assert!(found.iter().any(|f| f["member"] == "az-a" && f["check"] == check), "{check}: {found:?}");
    }
    let named = not_ok(&found, "az-a", "source-dest-check");
    assert!(named.len() == 1 && named[0]["level"] == "fail", "{found:?}");
    // Other commands fail, and give the same cause.
    let (code, error) = lab.vipctl_json("az-a", &["status"]);
    let cause = error["error"]["cause"].as_str().unwrap_or_default();
    assert!(code == 3 && cause.contains("az-b (10.0.2.10:7400) does not answer"), "{error}");
    // The finding disappears once the cluster has formed.
    lab.ok(&["start", "az-b", "--only", "vipd"]);
    lab.ok(&["start", "az-c", "--only", "vipd"]);
    lab.wait_until_all_know_the_owner();
    let (_, found) = lab.doctor("az-a");
    assert!(not_ok(&found, "", "group").is_empty(), "{found:?}");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_48_the_source_dest_check_bars_a_member() {
    let lab = Lab::up_with("srcdst", &["--no-vipd"]);
    lab.ok(&["ec2", "eni", "az-b", "--source-dest-check", "on"]);
    lab.ok(&["start", "all", "--only", "vipd"]);
    let why = "the source/dest check of eni-0b is on";
    let status = lab.wait_for_status("az-a", "why az-b is not allowed to become the owner", |s| {
        let says = s
            .problems
            .iter()
            .any(|p| p.starts_with("az-b is not allowed to become the owner: ") && p.contains(why));
        says && s.state == "degraded" && s.owner.is_some()
    });
    assert_ne!(status.owner.as_deref(), Some("az-b"), "{status:?}");
    let (code, refusal) = lab.vipctl_json("az-a", &["transfer-leader", "--to", "az-b"]);
    assert_eq!(code, 4, "{refusal}");
    assert!(refusal["error"]["cause"].as_str().unwrap().contains(why), "{refusal}");
    lab.wait_until_all_know_the_owner();
    let (code, found) = lab.doctor("az-c");
    let named = not_ok(&found, "az-b", "source-dest-check");
    assert_eq!((code, named.len()), (1, 1), "{found:?}");
    let mend =
        "aws ec2 modify-network-interface-attribute --network-interface-id eni-0b --no-source-dest-check";
    assert_eq!(named[0]["mend"], mend);
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: it checks one more finding of the doctor"]
fn vipd_can_disable_the_source_dest_check() {
    let lab = Lab::up_with("srcfix", &["--no-vipd", "--set", "aws.source_dest_check=fix"]);
    for member in MEMBERS {
        lab.ok(&["ec2", "eni", member, "--source-dest-check", "on"]);
    }
    lab.ok(&["start", "all", "--only", "vipd"]);
    let owner = lab.steady();
    lab.client_reaches(&owner);
    let fixes = || {
        lab.calls().into_iter().filter(|c| c.action == "ModifyNetworkInterfaceAttribute").collect::<Vec<_>>()
    };
    until("each member has switched its own off", BOUND, || {
        let own = |m: &&str| fixes().iter().any(|c| c.is_of(m) && c.eni == Some(eni(m)));
        holds(MEMBERS.iter().all(own), || format!("{:?}", fixes()))
    });
    assert!(fixes().iter().all(|c| c.eni == c.member.as_deref().map(eni)), "its own only: {:?}", fixes());
    // A new interface would need the permission again, so the doctor checks it with a DryRun. It sends none shortly
    // after a move.
    let says = |words: &str, level: &str| {
        until(&format!("doctor says: {words}"), BOUND * 4, || {
            let (_, found) = lab.doctor(&owner);
            let fits = |f: &&Value| {
                f["check"] == "permission"
                    && f["finding"].as_str().is_some_and(|text| text.starts_with(words))
            };
            let of = found.iter().find(fits).ok_or_else(|| format!("{found:?}"))?.clone();
            holds(of["level"] == level, || of.to_string()).map(|()| of)
        })
    };
    says("ec2:ModifyNetworkInterfaceAttribute is allowed on eni-0b", "ok");
    assert!(fixes().iter().any(|c| c.dry_run && c.outcome == "DryRunOperation"), "{:?}", fixes());
    lab.ok(&["ec2", "deny", "ModifyNetworkInterfaceAttribute", "--member", "az-b"]);
    let denied = says("ec2:ModifyNetworkInterfaceAttribute is denied on eni-0b", "warn");
    assert_eq!(denied["member"], "az-b", "{denied}");
    let line = "\"Action\": \"ec2:ModifyNetworkInterfaceAttribute\", \"Resource\": \"arn:aws:ec2:eu-west-1:123456789012:network-interface/eni-0b\"}";
    assert!(denied["mend"].as_str().unwrap().ends_with(line), "{denied}");
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: it checks one more finding of the doctor"]
fn fault_62_differing_tables_are_reported() {
    let lab = Lab::up_with("differ", &["--set", "c:aws.route_tables=[\"rtb-0a\", \"rtb-0b\"]"]);
    let words = "rtb-0c is in [aws] of az-a, az-b, not of az-c";
    let status = lab.wait_for_status("az-a", "the difference", |s| {
        s.problems.iter().any(|p| p.starts_with(words)) && s.state == "degraded"
    });
    assert!(status.owner.is_some(), "{status:?}");
    lab.wait_until_all_know_the_owner();
    let (code, found) = lab.doctor("az-b");
    let named = not_ok(&found, "", "configuration");
    assert_eq!((code, named.len(), &named[0]["finding"]), (1, 1, &words.into()), "{found:?}");
}

/// The members refuse a member of another cluster, and that member logs the reason. The test runs without TLS, because
/// the handshake would already reject a certificate of the wrong cluster.
#[test]
#[ignore = "variant: it checks one more finding of the doctor"]
fn fault_62_another_cluster_name_is_refused() {
    let lab = Lab::up_with("othername", &["--set", "tls.insecure=true", "--set", "c:cluster=other"]);
    lab.wait_for_log("az-c", "is of cluster edge, not other");
    let (code, error) = lab.vipctl_json("az-c", &["status"]);
    assert_eq!(code, 3, "it is in no group: {error}");
}

#[test]
#[ignore = "variant: it checks one more finding of the doctor"]
fn fault_84_doctor_explains_a_failed_bind() {
    let lab = Lab::up("nobind");
    let owner = lab.steady();
    let standby = others(&owner)[0];
    let cfg = lab.dir.join(standby).join("haproxy.cfg");
    let wildcard = std::fs::read_to_string(&cfg).unwrap();
    std::fs::write(&cfg, wildcard.replace("bind *:8080", "bind 192.168.77.10:8080")).unwrap();
    lab.ok(&["kill", standby, "--only", "haproxy"]);
    let pid = cfg.with_file_name("by-hand.pid");
    let (file, pid_file) = (cfg.to_str().unwrap(), pid.to_str().unwrap());
    let start = || lab.run(&["ns", standby, "--", "haproxy", "-D", "-f", file, "-p", pid_file]);
    let refused = start();
    let said = format!("{}{}", text(&refused.stdout), text(&refused.stderr));
    assert!(!refused.status.success() && said.contains("192.168.77.10:8080"), "HAProxy binds it: {said}");
    let (code, found) = lab.doctor(&owner);
    assert_eq!(code, 1);
    let named = not_ok(&found, standby, "haproxy-bind");
    assert_eq!(named.len(), 1, "{found:?}");
    for word in ["ip_nonlocal_bind", "transparent"] {
        assert!(named[0]["mend"].as_str().unwrap().contains(word), "{named:?}");
    }
    // Follow the doctor's advice.
    lab.exec_in(standby, &["sysctl", "-q", "-w", "net.ipv4.ip_nonlocal_bind=1"]);
    let started = start();
    assert!(started.status.success(), "{}", text(&started.stderr));
    until("it is well again", BOUND, || {
        let (_, found) = lab.doctor(&owner);
        holds(not_ok(&found, standby, "haproxy-bind").is_empty(), || format!("{found:?}"))
    });
    let pid = std::fs::read_to_string(&pid).unwrap();
    lab.exec_in(standby, &["kill", pid.trim()]);
}
