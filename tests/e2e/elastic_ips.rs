//! Elastic IPs, as a client on the internet sees them.

use serde_json::Value;
use vip_lab::control::Request;

use crate::harness::clients::Expect as _;
use crate::harness::doctor::{failed_findings, not_ok};
use crate::harness::elastic_ips::ELASTIC_IPS;
use crate::harness::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, text, until};
use crate::harness::moves::owner_last;
use crate::harness::status::{eni, others};

const FIRST_ALLOCATION: &str = "eipalloc-01";

impl Lab {
    /// Waits until a member other than `old` answers at `address`, and returns that member.
    fn wait_for_other_server(&self, address: &str, old: &str) -> String {
        until(&format!("{address} leaves {old}"), BOUND * 2, || {
            let (_, body) = self.get("internet", &format!("{address}:8080"), "/")?;
            holds(body.trim() != old, || format!("{old} answers")).map(|()| body.trim().to_owned())
        })
    }

    /// Points an Elastic IP at the first secondary address of `member`, without vipd.
    fn associate(&self, allocation: &str, member: &str) {
        let target = ["--member", member, "--private-ip", &secondary(member)];
        self.ok(&[&["ec2", "associate", "--allocation", allocation][..], &target].concat());
    }

    fn allocation(&self, id: &str) -> Value {
        self.ask(&Request::Addresses)
            .as_array()
            .unwrap()
            .iter()
            .find(|found| found["allocation"] == id)
            .unwrap()
            .clone()
    }
}

/// Returns the private address on which `member` receives the first Elastic IP.
fn secondary(member: &str) -> String {
    format!("10.0.{}.11", MEMBERS.iter().position(|known| *known == member).unwrap() + 1)
}

#[test]
fn an_elastic_ip_follows_every_move() {
    let (lab, first) = Lab::with_elastic_ip("eip", &LONG_CHECK_TIMEOUT);
    lab.wait_for_status(&first, "steady", |s| {
        s.state == "steady" && s.clients == "served" && s.warnings.is_empty()
    });
    let second = others(&first)[0];
    let (_, would) = lab.vipctl_json(&first, &["transfer-leader", "--to", second, "--dry-run"]);
    assert!(would["warnings"][0].as_str().unwrap().contains("open connections are reset"), "{would}");
    lab.transfer_to(second);
    lab.reaches("internet", ELASTIC_IPS[0], second);
    assert_eq!(lab.allocation(FIRST_ALLOCATION)["private_ip"], secondary(second));

    lab.ok(&["kill", second]);
    let third = lab.wait_for_other_server(ELASTIC_IPS[0], second);
    lab.ok(&["start", second]);
    lab.wait_until_in_service(second);
    lab.ok(&["cut", &third]);
    lab.wait_for_other_server(ELASTIC_IPS[0], &third);
    let calls: Vec<String> = lab.swaps().iter().map(|call| call.action.clone()).collect();
    assert_eq!(calls, ["AssociateAddress"; 4], "one call for each owner");
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_slow_association_is_made_once() {
    let (lab, first) = Lab::with_elastic_ip("eipslow", &LONG_CHECK_TIMEOUT);
    lab.ok(&["ec2", "delay", "3400", "--action", "AssociateAddress"]);
    let (since, second) = (lab.now_ns(), others(&first)[0]);
    lab.transfer_to(second);
    lab.reaches("internet", ELASTIC_IPS[0], second);
    assert_eq!(lab.swaps_since(since).len(), 1);
}

/// Routes are still repaired, and the Elastic IP still moves.
#[test]
#[ignore = "variant: a tier has the main case"]
fn failing_address_reads_block_nothing() {
    let lab = Lab::up_with("eipread", &["--elastic-ips", "1", "--set", "aws.reconcile_s=1"]);
    let first = lab.steady();
    lab.reaches("internet", ELASTIC_IPS[0], &first);
    lab.ok(&["ec2", "error", "InternalError", "--action", "DescribeAddresses"]);
    lab.wait_for_status(&first, "the read fails", |s| {
        s.problems.iter().chain(&s.warnings).any(|p| p.contains("InternalError"))
    });
    lab.ok(&["ec2", "set-route", "--table", "rtb-0a", "--eni", &eni(others(&first)[0])]);
    until("the route is repaired", BOUND, || {
        holds(lab.routes().iter().all(|(_, target)| *target == Some(eni(&first))), || {
            format!("{:?}", lab.routes())
        })
    });
    lab.ok(&["kill", &first]);
    lab.wait_for_other_server(ELASTIC_IPS[0], &first);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn the_vip_fails_over_without_secondary_addresses() {
    let none = ["az-a=0", "az-b=0", "az-c=0"].map(|count| ["--secondary-ips", count]).concat();
    let lab = Lab::up_with("eipnone", &[&["--elastic-ips", "1"], &none[..]].concat());
    let first = lab
        .wait_for_status("az-a", "an owner", |s| s.owner.is_some() && s.state == "degraded")
        .owner
        .unwrap();
    lab.reaches("client", VIP, &first);
    lab.ok(&["kill", &first, "--only", "haproxy"]);
    until("another member answers", BOUND, || lab.get("client", &format!("{VIP}:8080"), "/"));
}

#[test]
#[ignore = "release: it tests the fence"]
fn a_frozen_former_owner_sends_no_call() {
    let (lab, first) = Lab::with_elastic_ip("eipfrozen", &[]);
    lab.ok(&["freeze", &first, "--only", "vipd"]);
    // The address leaves a frozen vipd only if HAProxy is gone too.
    lab.ok(&["kill", &first, "--only", "haproxy"]);
    let second = lab.wait_for_other_server(ELASTIC_IPS[0], &first);
    lab.ok(&["start", &first, "--only", "haproxy"]);
    let since = lab.now_ns();
    lab.ok(&["continue", &first, "--only", "vipd"]);
    lab.wait_for_status(&first, "it follows", |s| s.state == "steady" && s.owner.as_ref() == Some(&second));
    until("it has read the address", BOUND * 3, || {
        let is_read = |call: &crate::calls::Call| {
            call.is_of(&first) && call.action == "DescribeAddresses" && call.received_boot_ns > since
        };
        holds(lab.calls().iter().any(is_read), || "no read".into())
    });
    assert!(lab.swaps_since(since).is_empty());
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_manually_changed_elastic_ip_is_restored() {
    let (lab, owner) = Lab::with_elastic_ip("eiphand", &["--set", "aws.reconcile_s=1"]);
    let other = others(&owner)[0];
    lab.associate(FIRST_ALLOCATION, other);
    lab.reaches("internet", ELASTIC_IPS[0], other);
    // The repair takes a while: for 15 s after its own call, the owner assumes that an unexpected read is stale.
    assert_eq!(lab.wait_for_other_server(ELASTIC_IPS[0], other), owner);
    assert_eq!(lab.status(&owner).unwrap().route_repairs, 1);
    lab.exec_in(&owner, &["ip", "address", "delete", &format!("{}/32", secondary(&owner)), "dev", "lo"]);
    lab.reaches("internet", ELASTIC_IPS[0], &owner);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn zonal_routing_accepts_a_manual_association() {
    let (lab, _) =
        Lab::with_elastic_ip("eipstays", &[&["--routing", "zonal"][..], &LONG_CHECK_TIMEOUT].concat());
    let owner =
        lab.wait_for_status("az-a", "steady", |s| s.state == "steady" && s.routing == "zonal").owner.unwrap();
    let (other, since) = (others(&owner)[0], lab.now_ns());
    lab.associate(FIRST_ALLOCATION, other);
    let words = format!("{other} serves the address, so vipd assigns it to {other}");
    lab.wait_for_status(&owner, "the assignment will follow", |s| {
        s.vips[0].routes[0].error.starts_with(&words)
    });
    lab.reaches("internet", ELASTIC_IPS[0], other);
    let held = lab.clients_from("internet", &format!("{}:8080", ELASTIC_IPS[0]), 5);
    // For 15 s after its own call, the owner assumes that an unexpected read is stale.
    until("the assignment has followed", BOUND * 3, || {
        let status = lab.status(&owner)?;
        holds(status.state == "steady" && status.vips[0].routes[0].in_sync, || format!("{status:?}"))
    });
    held.end().unwrap().assert_none_broke("an Elastic IP that was moved by hand");
    assert!(lab.swaps_since(since).is_empty());
    lab.ok(&["kill", other, "--only", "haproxy"]);
    lab.wait_for_other_server(ELASTIC_IPS[0], other);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_target_needs_a_free_secondary_address() {
    let (lab, owner) = Lab::with_elastic_ip("eipunfit", &["--secondary-ips", "az-c=0"]);
    let (code, refused) = lab.vipctl_json(&owner, &["transfer-leader", "--to", "az-c"]);
    assert!(code == 4 && refused.to_string().contains("assign-private-ip-addresses"), "{refused}");

    let other = if owner == "az-a" { "az-b" } else { "az-a" };
    lab.associate("eipalloc-0other", other);
    let (_, found) = lab.doctor(&owner);
    assert_eq!(
        [other, "az-c", &owner].map(|member| not_ok(&found, member, "secondary-address").len()),
        [1, 1, 0],
        "{found:#?}"
    );
    // The other member may not have read the foreign address yet, and may even be elected.
    lab.ok(&["kill", &owner, "--only", "vipd"]);
    lab.wait_for_status(other, "nobody may own", |s| {
        s.problems.iter().any(|problem| problem.contains("eipalloc-0other"))
    });
    assert_eq!(
        [&lab.allocation("eipalloc-0other")["member"], &lab.allocation(FIRST_ALLOCATION)["member"]],
        [other, &owner]
    );
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn the_policy_covers_unknown_interfaces() {
    let (lab, owner) = Lab::with_elastic_ip("eippolicy", &[]);
    // The restart makes the others forget the absent member's interface.
    lab.ok(&["stop", "all", "--only", "vipd"]);
    for member in others(&owner) {
        lab.ok(&["start", member, "--only", "vipd"]);
    }
    let asked = others(&owner)[0];
    lab.wait_for_status(asked, "another member owns", |status| {
        status.owner.as_ref().is_some_and(|new| *new != owner)
    });
    let policy = text(&lab.vipctl(asked, &["iam-policy"]).stdout);
    assert!(policy.contains("123456789012:network-interface/*"), "{policy}");
}

/// Nobody runs `doctor`. Each member checks the gateway once a minute, and every 10 s while it is gone.
#[test]
fn status_notices_a_lost_gateway() {
    let (lab, owner) = Lab::with_elastic_ip("eipgateway", &LONG_CHECK_TIMEOUT);
    lab.wait_for_status(&owner, "served", |status| status.clients == "served");
    lab.ok(&["ec2", "gateway", "off"]);
    assert!(lab.get("internet", &format!("{}:8080", ELASTIC_IPS[0]), "/").is_err());
    until("status suspects an outage, and names the gateway", BOUND * 9, || {
        let (_, status) = lab.vipctl_json(&owner, &["status"]);
        let is_named = status["problems"][0].as_str().is_some_and(|first| first.contains("internet gateway"));
        holds(status["outage_suspected"] == true && is_named, || status["problems"].to_string())
    });
    lab.ok(&["ec2", "gateway", "on"]);
    lab.reaches("internet", ELASTIC_IPS[0], &owner);
    until("status says that the clients are served", BOUND * 3, || {
        let status = lab.status(&owner)?;
        holds(status.clients == "served", || status.problems.join("\n"))
    });
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn doctor_checks_the_elastic_ip_setup() {
    let (lab, owner) = Lab::with_elastic_ip("eipdoctor", &[]);
    let (_, found) = lab.doctor(&owner);
    assert!(failed_findings(&found).is_empty(), "{found:#?}");
    for check in ["elastic-ip", "internet-gateway", "secondary-address", "ec2-path", "haproxy-bind"] {
        assert_eq!(
            found.iter().filter(|f| f["check"] == check && f["level"] == "ok").count(),
            3,
            "{check}: {found:#?}"
        );
    }
    let policy = text(&lab.vipctl(&owner, &["iam-policy"]).stdout);
    for resource in ["123456789012:elastic-ip/eipalloc-01", "network-interface/eni-0c"] {
        assert!(policy.contains(resource) && !policy.contains("ReplaceRoute"), "{policy}");
    }
    let other = others(&owner)[0];
    lab.ok(&["ec2", "gateway", "off"]);
    lab.configure(&[&format!(r#"{other}:aws.private_ips=["{}"]"#, secondary(other).replace(".11", ".10"))]);
    lab.reload(other);
    lab.wait_for_status(&owner, "the primary address is refused", |s| {
        s.problems.iter().any(|p| p.contains("the primary address"))
    });
    let (_, found) = lab.doctor(&owner);
    assert_eq!(
        (not_ok(&found, &owner, "internet-gateway").len(), not_ok(&found, other, "secondary-address").len()),
        (1, 1)
    );
}

/// An address returns to its member only after `vipctl rebalance`.
#[test]
#[ignore = "variant: a tier has the main case"]
fn zonal_routing_spreads_the_elastic_ips() {
    let lab = Lab::up_with(
        "eipzonal",
        &[
            &["--elastic-ips", "3", "--routing", "zonal", "--set", "policy.min_hold_s=2"],
            &LONG_CHECK_TIMEOUT[..],
        ]
        .concat(),
    );
    let owner =
        lab.wait_for_status("az-a", "steady", |s| s.state == "steady" && s.routing == "zonal").owner.unwrap();
    ELASTIC_IPS
        .into_iter()
        .zip(MEMBERS)
        .for_each(|(address, member)| lab.reaches("internet", address, member));
    let (at, failed) = MEMBERS.into_iter().enumerate().find(|(_, member)| *member != owner).unwrap();
    let since = lab.now_ns();
    lab.ok(&["kill", failed, "--only", "haproxy"]);
    lab.wait_for_other_server(ELASTIC_IPS[at], failed);
    lab.ok(&["start", failed, "--only", "haproxy"]);
    lab.wait_for_status(&owner, "the member is back", |s| s.member(failed).health == "healthy");
    // `policy.min_hold_s` passes during this sleep. The address must still not return, because that would reset the
    // clients again.
    std::thread::sleep(std::time::Duration::from_secs(3));
    lab.wait_for_other_server(ELASTIC_IPS[at], failed);
    lab.ok(&["vipctl", failed, "--", "rebalance"]);
    lab.reaches("internet", ELASTIC_IPS[at], failed);
    let associated = lab.swaps_since(since).into_iter().filter(|call| call.action == "AssociateAddress");
    let own = format!("eipalloc-0{}", at + 1);
    assert_eq!(associated.filter_map(|call| call.table).collect::<Vec<_>>(), [own.as_str(); 2]);
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn removing_an_elastic_ip_leaves_the_other_alone() {
    let lab = Lab::up_with("eipremoved", &[&["--elastic-ips", "2"], &LONG_CHECK_TIMEOUT[..]].concat());
    let owner = lab.steady();
    lab.reaches("internet", ELASTIC_IPS[1], &owner);
    let clients = lab.clients_from("internet", &format!("{}:8080", ELASTIC_IPS[1]), 10);
    let since = lab.now_ns();
    for member in owner_last(&owner) {
        let has_first = || lab.exec_in(member, &["ip", "address", "show", "lo"]).contains(&secondary(member));
        assert!(has_first());
        let path = lab.dir.join(member).join("vipd.toml");
        let before = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, before.replace(&format!("\"{FIRST_ALLOCATION}\","), "")).unwrap();
        lab.ok(&["stop", member, "--only", "vipd"]);
        lab.ok(&["start", member, "--only", "vipd"]);
        lab.wait_until_in_service(member);
        assert!(!has_first(), "{before}");
    }
    lab.steady();
    assert!(lab.swaps_since(since).iter().all(|call| call.action != "AssociateAddress"));
    clients.end().unwrap().assert_none_broke("another Elastic IP has left the list");
}

#[test]
#[ignore = "release: it waits for a slow association"]
fn a_drain_waits_until_the_elastic_ips_clients_have_left() {
    let (lab, owner) = Lab::with_elastic_ip("eipidle", &LONG_CHECK_TIMEOUT);
    lab.ok(&["vipctl", &owner, "--", "in-service", "--all", "--wait", "30s"]);
    lab.ok(&["ec2", "lag", "14000", "--table", FIRST_ALLOCATION]);
    let ask = || lab.get("internet", &format!("{}:8080", ELASTIC_IPS[0]), "/").map(|(_, body)| body);
    let mut drain = lab.command(&["vipctl", &owner, "--", "drain", &owner, "--until-idle"]).spawn().unwrap();
    let code = until("the drain returns", BOUND * 3, || {
        let _ = ask();
        drain.try_wait().unwrap().ok_or_else(|| "it waits".to_owned())
    });
    assert!(code.success());
    assert_ne!(ask().unwrap().trim(), owner);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn doctor_reports_a_secondary_source_address() {
    let (lab, _) = Lab::with_elastic_ip("eipsource", &[]);
    let (route, source) = (lab.exec_in("az-a", &["ip", "-4", "route", "show", "default"]), secondary("az-a"));
    let change = ["ip", "route", "change"].into_iter().chain(route.split_whitespace().take(5));
    lab.exec_in("az-a", &change.chain(["src", &source]).collect::<Vec<_>>());
    let said = text(&lab.vipctl("az-a", &["doctor"]).stdout);
    assert!(said.contains(&format!("connections leave from the secondary address {source}")), "{said}");
}
