//! Common features of real AWS accounts: unmanaged route tables, proxies, gateways that propagate routes, other
//! partitions, and replaced hosts.

use std::os::unix::fs::PermissionsExt as _;
use std::thread::sleep;
use std::time::{Duration, Instant};

use vip_lab::control::Request;

use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, until};
use crate::harness::status::{Status, others};

fn has_problem_text(status: &Status, words: &str) -> bool {
    status.problems.iter().any(|p| p.contains(words))
}

/// Clients in the subnets of such a table lose the VIP, although every route that vipd manages is right.
#[test]
fn an_unmanaged_vip_route_is_reported() {
    let lab = Lab::up_with("unlisted", &["--route-table", "rtb-0b", "--route-table", "rtb-0c"]);
    let steady = |s: &Status| s.state == "steady" && s.owner.is_some();
    let owner = lab.wait_for_status("az-a", "steady", steady).owner.unwrap();
    let to = if owner == "az-b" { "az-c" } else { "az-b" };
    lab.wait_until_accepts_moves(&owner, to);
    assert_eq!(lab.vipctl_json(&owner, &["transfer-leader", "--to", to]).0, 0);
    // rtb-0a is the client's table, and still points to az-a.
    let words = "vipd does not manage rtb-0a (192.168.77.10/32 to eni-0a)";
    let status = lab.wait_for_status(to, words, |s| has_problem_text(s, words));
    assert!(steady(&status) && has_problem_text(&status, "add rtb-0a to aws.route_tables"), "{status:?}");
    let (_, found) = lab.vipctl_json(to, &["doctor"]);
    assert!(found.to_string().contains("rtb-0a has a route for 192.168.77.10/32 to eni-0a"), "{found}");
}

/// The host has no role. Its AWS profile names a program that prints the keys.
#[test]
#[ignore = "variant: it covers a less common AWS setup"]
fn credentials_come_from_a_credential_process() {
    let lab = Lab::up("process");
    let first = lab.steady();
    let to = others(&first)[0];
    lab.ok(&["stop", to, "--only", "vipd"]);
    lab.ok(&["imds", "on", "--credentials", "off"]);
    let (program, ran) = (lab.dir.join(to).join("keys"), lab.dir.join(to).join("ran"));
    let keys = r#"{"Version": 1, "AccessKeyId": "AKIDMADEUP", "SecretAccessKey": "made-up"}"#;
    std::fs::write(&program, format!("#!/bin/sh\necho ran >>{}\necho '{keys}'\n", ran.display())).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    let profile = format!("[default]\ncredential_process = {}\n", program.display());
    std::fs::write(lab.dir.join(to).join("aws.config"), profile).unwrap();
    lab.ok(&["start", to, "--only", "vipd"]);
    lab.steady();
    lab.move_to(to);
    assert!(ran.exists(), "{}", lab.vipd_log(to));
    lab.assert_fenced();
}

#[test]
fn fault_44_a_route_changes_after_a_failed_renewal() {
    fail_over_without_renewal("renewal", &["imds", "on", "--credentials", "off"]);
}

/// The SDK retries a server error, so each renewal also takes longer than a call to EC2 may.
#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_44_a_route_changes_after_a_slow_failed_renewal() {
    fail_over_without_renewal("slowrenewal", &["imds", "off"]);
}

/// The credentials expire so soon that a member renews them every 15 seconds. After `fault`, every renewal fails, and only
/// the last credentials can change a route.
fn fail_over_without_renewal(name: &str, fault: &[&str]) {
    let lab = Lab::up_with(name, &["--no-vipd"]);
    lab.ok(&["imds", "on", "--lifetime", "90"]);
    lab.ok(&["start", "all", "--only", "vipd"]);
    let first = lab.steady();
    until("every member has credentials", BOUND, || {
        let status = lab.ask(&Request::Status);
        let issued = status["imds"]["issued"].as_array().unwrap();
        let count = |member: &str| issued.iter().filter(|one| one["member"] == member).count();
        holds(MEMBERS.iter().all(|member| count(member) > 0), || format!("{issued:?}"))
    });
    lab.ok(fault);
    sleep(Duration::from_secs(16));
    lab.ok(&["kill", &first, "--only", "vipd"]);
    lab.wait_for_takeover_from(&first);
    lab.assert_fenced();
}

/// The metadata fails after the first renewal, so only the renewed credentials are still valid.
#[test]
#[ignore = "release: it waits seven minutes for credentials to expire"]
fn a_route_changes_after_the_first_credentials_have_expired() {
    const LIFETIME: Duration = Duration::from_secs(330);
    let lab = Lab::up_with("expiry", &["--no-vipd"]);
    lab.ok(&["imds", "on", "--lifetime", &LIFETIME.as_secs().to_string()]);
    lab.ok(&["start", "all", "--only", "vipd"]);
    let first = lab.steady();
    let expiry = Instant::now() + LIFETIME;
    sleep(Duration::from_secs(75));
    lab.ok(&["imds", "off"]);

    sleep(expiry.duration_since(Instant::now()) + Duration::from_secs(2));
    lab.ok(&["kill", &first, "--only", "vipd"]);
    lab.wait_for_takeover_from(&first);
    until("EC2 refuses the last credentials too", Duration::from_mins(2), || {
        let calls = lab.calls();
        holds(calls.iter().any(|call| call.outcome.contains("RequestExpired")), || {
            format!("{:?}", calls.last())
        })
    });
}

#[test]
fn failover_works_through_a_proxy() {
    let lab = Lab::up_with("proxy", &["--no-vipd", "--proxy"]);
    for member in MEMBERS {
        lab.ok(&["ec2", "unreachable", member]);
    }
    lab.ok(&["start", "all", "--only", "vipd"]);
    let first = lab.steady();
    lab.ok(&["kill", &first, "--only", "vipd"]);
    lab.wait_for_takeover_from(&first);
    assert!(
        lab.ask(&Request::Calls { since_ns: 0 })
            .as_array()
            .unwrap()
            .iter()
            .all(|call| call["proxied"] == true)
    );
    let (_, found) = lab.vipctl_json(others(&first)[0], &["doctor"]);
    assert!(
        found.to_string().contains("10.0.0.2 is reached through the proxy http://10.0.0.2:3128"),
        "{found}"
    );
    lab.assert_fenced();
}

/// The proxy variable may be meant for other programs. Here it names the discard port, on which nothing listens.
#[test]
#[ignore = "variant: it covers a less common AWS setup"]
fn a_broken_proxy_is_bypassed() {
    let lab = Lab::up_with("noproxy", &["--proxy", "http://10.0.0.2:9"]);
    let first = lab.steady();
    lab.ok(&["kill", &first, "--only", "vipd"]);
    lab.wait_for_takeover_from(&first);
    let (_, found) = lab.vipctl_json(others(&first)[0], &["doctor"]);
    assert!(found.to_string().contains("10.0.0.2 is asked directly"), "{found}");
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: it covers a less common AWS setup"]
fn a_propagated_route_counts_as_missing() {
    let lab = Lab::up("propagated");
    let owner = lab.steady();
    lab.ok(&["ec2", "propagate", "--table", "rtb-0c", "--by", "vgw-0a1b"]);
    lab.ok(&["ec2", "delete-route", "--table", "rtb-0c"]);
    let words = "the VIP is only advertised there, by vgw-0a1b, a virtual private gateway";
    let status = lab.wait_for_status(&owner, words, |s| has_problem_text(s, words));
    assert!(
        has_problem_text(&status, "create it with aws ec2 create-route --route-table-id rtb-0c"),
        "{status:?}"
    );
    lab.ok(&["ec2", "set-route", "--table", "rtb-0c", "--eni", others(&owner)[0]]);
    lab.wait_for_routes_to(&owner);
    assert_eq!(lab.steady(), owner);
}

#[test]
#[ignore = "variant: it covers a less common AWS setup"]
fn a_denial_in_china_names_the_policy() {
    let lab = Lab::up_with("china", &["--region", "cn-north-1"]);
    let owner = lab.steady();
    let other = others(&owner)[0];
    lab.ok(&["ec2", "deny", "ReplaceRoute", "--member", other, "--because", "service-control"]);
    let denied = "the service control policies that apply to account 123456789012";
    until("the denial is known", BOUND * 10, || {
        let status = lab.status(&owner)?;
        holds(has_problem_text(&status, denied), || format!("{status:?}"))
    });
    let (code, policy) = lab.vipctl_json(&owner, &["iam-policy"]);
    assert!(
        code == 0 && policy.to_string().contains("arn:aws-cn:ec2:cn-north-1:123456789012:route-table/rtb-0a"),
        "{policy}"
    );
}

/// An Auto Scaling group starts the new host with the same name, an empty data directory and a new address. The lab's
/// fourth host plays that part.
#[test]
#[ignore = "variant: it covers a less common AWS setup"]
fn a_replaced_host_advises_member_replace() {
    let lab = Lab::up_with("otherhost", &["--no-vipd", "--zones", "4"]);
    let dir = lab.dir.join("az-c");
    let path = |file: &str| dir.join(file).display().to_string();
    let mut sets = ["name", "peer", "admin", "zone"].map(|key| format!("members.az-d.{key}=")).to_vec();
    sets.extend([
        "d:member=az-c".to_owned(),
        "d:members.az-c.peer=10.0.4.10:7400".to_owned(),
        format!("d:tls.cert={}", path("az-c.pem")),
        format!("d:tls.key={}", path("az-c.key")),
    ]);
    let sets: Vec<_> = sets.iter().flat_map(|set| ["--set", set]).collect();
    lab.ok(&[&["config"], sets.as_slice()].concat());
    for member in MEMBERS {
        lab.ok(&["start", member, "--only", "vipd"]);
    }
    lab.steady();
    lab.ok(&["kill", "az-c"]);
    lab.ok(&["start", "az-d", "--only", "vipd"]);
    let words = "the cluster knows az-c at 10.0.3.10, this host is 10.0.4.10";
    let status = lab.wait_for_status("az-d", words, |s| has_problem_text(s, words));
    let command = "vipctl member replace az-c --peer 10.0.4.10:7400";
    assert!(status.problems[0].starts_with(words) && status.problems[0].contains(command), "{status:?}");
    lab.wait_for_log("az-d", words);
    lab.wait_for_status("az-a", "az-c is gone", |s| {
        s.state == "degraded" && s.owner.as_deref() != Some("az-c") && !s.member("az-c").reachable
    });
    // The advised command adds the new host to the cluster.
    let change = ["member", "replace", "az-c", "--peer", "10.0.4.10:7400"];
    let (code, answer) = lab.vipctl_json("az-a", &change);
    assert_eq!(code, 0, "{answer}");
    lab.wait_for_status("az-d", "steady", |s| s.state == "steady");
}
