//! EC2's calls fail, or other programs change the routes.

use crate::harness::clients::{Expect as _, end_later};
use crate::harness::lab::{BOUND, Lab, holds, until};
use crate::harness::status::{Status, eni, others};

/// Checks the promise F-c of FENCING.md.
#[test]
fn a_changed_route_is_repaired() {
    let lab = Lab::up("repair");
    let owner = lab.steady();
    let wrong = others(&owner)[0];
    lab.ok(&["ec2", "set-route", "--table", "rtb-0b", "--eni", wrong]);
    lab.wait_for_routes_to(&owner);
    lab.wait_for_status(&owner, "one repair", |s| s.route_repairs == 1 && s.state == "steady");
    let (_, metrics) = lab.get(&owner, "127.0.0.1:9407", "/metrics").unwrap();
    assert!(metrics.lines().any(|l| l == "vipd_route_repairs_total 1"), "{metrics}");
    let repair = lab.swaps().pop().unwrap();
    assert_eq!((repair.table.as_deref(), repair.is_of(&owner)), (Some("rtb-0b"), true), "{repair}");
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_39_a_failing_table_blocks_no_other() {
    let lab = Lab::up("onefails");
    let first = lab.steady();
    // Drain the third member. Otherwise it would take a turn at the failing table.
    assert_eq!(lab.vipctl_json(&first, &["drain", others(&first)[1]]).0, 0);
    lab.ok(&["ec2", "error", "InternalError", "--action", "ReplaceRoute", "--table", "rtb-0b"]);
    lab.ok(&["kill", &first, "--only", "vipd"]);
    let asked = others(&first)[0];
    let failing = lab.wait_for_status(asked, "two of three", |s| {
        let in_sync = |table| s.route(table).in_sync;
        s.owner.as_ref() != Some(&first) && in_sync("rtb-0a") && in_sync("rtb-0c") && s.state == "degraded"
    });
    let second = failing.owner.clone().unwrap();
    assert!(!failing.route("rtb-0b").in_sync);
    assert!(failing.route("rtb-0b").error.contains("InternalError"), "{failing:?}");
    assert!(failing.problems.iter().any(|p| p.contains("rtb-0b")), "{failing:?}");
    lab.client_reaches(&second);
    lab.ok(&["ec2", "clear", "error"]);
    lab.wait_for_routes_to(&second);
    lab.ok(&["start", &first, "--only", "vipd"]);
    assert_eq!(lab.vipctl_json(&second, &["undrain", others(&first)[1]]).0, 0);
    assert_eq!(lab.steady(), second);
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_40_a_missing_route_is_only_reported() {
    let lab = Lab::up("missing");
    let owner = lab.steady();
    lab.ok(&["ec2", "delete-route", "--table", "rtb-0c"]);
    let status =
        lab.wait_for_status(&owner, "degraded", |s| s.state == "degraded" && !s.route("rtb-0c").in_sync);
    let command = format!(
        "aws ec2 create-route --route-table-id rtb-0c --destination-cidr-block 192.168.77.10/32 --network-interface-id {}, or",
        eni(&owner)
    );
    assert!(status.route("rtb-0c").error.contains(&command), "{status:?}");
    assert!(status.problems.iter().any(|p| p.contains("rtb-0c") && p.contains(&command)), "{status:?}");
    lab.wait_for_log(&owner, &command);
    // The other two routes still fail over.
    lab.ok(&["kill", &owner, "--only", "vipd"]);
    let asked = others(&owner)[0];
    let status = lab.wait_for_status(asked, "two of three", |s| {
        s.owner.as_ref() != Some(&owner) && s.route("rtb-0a").in_sync && s.route("rtb-0b").in_sync
    });
    let second = status.owner.unwrap();
    assert!(lab.calls().iter().all(|c| c.action != "CreateRoute"));
    // An operator creates the route with the wrong target, and the owner repairs it.
    lab.ok(&["ec2", "set-route", "--table", "rtb-0c", "--eni", &owner]);
    lab.wait_for_routes_to(&second);
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_37_a_lost_response_does_no_harm() {
    let lab = Lab::up("lost");
    let first = lab.steady();
    lab.ok(&["ec2", "lost", "--action", "ReplaceRoute", "--times", "3"]);
    lab.ok(&["kill", &first, "--only", "vipd"]);
    let second = lab.wait_for_takeover_from(&first);
    let asked = others(&first)[0];
    lab.wait_for_status(asked, "all routes in sync", |s| s.vips[0].routes.iter().all(|r| r.in_sync));
    until("each of the three answers was lost", BOUND, || {
        let lost = lab.swaps().iter().filter(|c| c.faults.iter().any(|f| f.contains("lost"))).count();
        holds(lost == 3, || format!("{lost} were"))
    });
    lab.routes_point_to(&second).unwrap();
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_43_repeated_route_changes_are_reported() {
    let lab = Lab::up("contend");
    let owner = lab.steady();
    let wrong = others(&owner)[0];
    let words = "was changed by someone else";
    // Change the route again after each repair. The owner waits longer before each one.
    for n in 1..=5 {
        lab.wait_for_status(&owner, "all routes in sync", |s| s.vips[0].routes.iter().all(|r| r.in_sync));
        lab.ok(&["ec2", "set-route", "--table", "rtb-0b", "--eni", wrong]);
        let repaired = |s: &Status| s.route_repairs >= n;
        until("the route is repaired", BOUND + BOUND, || {
            let status = lab.status(&owner)?;
            holds(repaired(&status), || format!("{status:?}"))
        });
    }
    let status =
        lab.wait_for_status(&owner, "somebody changes it", |s| s.problems.iter().any(|p| p.contains(words)));
    assert_eq!(status.state, "degraded");
    assert!(lab.screen(&owner).contains(words));
    lab.wait_for_log(&owner, "changed by someone else again and again");
    let changes = lab.calls().iter().filter(|c| c.action == "set-route").count();
    assert_eq!(changes, 5, "the fifth is the one that is shown");
    lab.wait_for_routes_to(&owner);
    lab.assert_fenced();
}

/// The test reloads no member, because the members look up the tag at every reconcile.
#[test]
fn tags_add_and_remove_managed_tables() {
    let tag = "aws.route_table_tag=\"vipd:own=yes\"";
    let listed = ["--route-table", "rtb-0a", "--route-table", "rtb-0b"];
    let lab = Lab::up_with("tagged", &[&listed[..], &["--set", tag, "--set", "aws.reconcile_s=1"]].concat());
    let managed = |member: &str, n: usize| {
        lab.wait_for_status(member, &format!("steady with {n} tables"), |s| {
            s.state == "steady" && s.vips[0].routes.len() == n && s.vips[0].routes.iter().all(|r| r.in_sync)
        })
    };
    let owner = managed("az-a", 2).owner.unwrap();
    let other = others(&owner)[0];
    lab.ok(&["ec2", "set-route", "--table", "rtb-0c", "--eni", other]);
    lab.ok(&["ec2", "tag", "--table", "rtb-0c", "vipd:own=yes"]);
    lab.wait_for_routes_to(&owner);
    managed(&owner, 3);
    // The tagged table moves with the others.
    lab.wait_until_accepts_moves(&owner, other);
    let (code, moved) = lab.vipctl_json(&owner, &["transfer-leader", "--to", other]);
    assert_eq!((code, &moved["to"]), (0, &other.into()), "{moved}");
    lab.routes_point_to(other).unwrap();

    // A table that is out of sync when it loses its tag must not leave a stale gauge.
    let series = "vipd_route_in_sync{route_table=\"rtb-0c\",vip=\"192.168.77.10/32\"}";
    lab.ok(&["ec2", "deny", "ReplaceRoute", "--table", "rtb-0c"]);
    lab.ok(&["ec2", "set-route", "--table", "rtb-0c", "--eni", &owner]);
    lab.gauge_is(other, series, Some("0"));
    lab.ok(&["ec2", "untag", "--table", "rtb-0c", "vipd:own"]);
    managed(other, 2);
    lab.gauge_is(other, series, None);
    lab.ok(&["ec2", "clear", "deny"]);
    // Change both routes manually, the untagged one first. The owner repairs only the managed one.
    let changed = lab.json(&["ec2", "set-route", "--table", "rtb-0c", "--eni", &owner]);
    let at = changed["at_boot_ns"].as_u64().unwrap();
    lab.ok(&["ec2", "set-route", "--table", "rtb-0b", "--eni", &owner]);
    until("the managed route is repaired", BOUND, || {
        holds(!lab.swaps_since(at).is_empty(), || "nothing is swapped".into())
    });
    let swaps = lab.swaps_since(at);
    assert!(swaps.iter().all(|c| c.table.as_deref() == Some("rtb-0b")), "{swaps:?}");
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_38_status_shows_the_missing_policy() {
    let lab = Lab::up("denied");
    let owner = lab.relay_is_ready();
    let clients = lab.clients(50);
    lab.ok(&["ec2", "deny", "ReplaceRoute"]);
    let other = others(&owner)[0];
    lab.ok(&["ec2", "set-route", "--table", "rtb-0b", "--eni", other]);
    let status = lab.wait_for_status(&owner, "the policy", |s| {
        s.route("rtb-0b").error.contains("\"Action\": \"ec2:ReplaceRoute\"")
    });
    let error = &status.route("rtb-0b").error;
    assert!(error.contains("route-table/rtb-0b\"}"), "{error}");
    // No member is allowed to change the route, so the VIP moves to the member to which it points.
    lab.wait_for_status(other, "its clients are served", |s| s.owner.as_deref() == Some(other));
    lab.ok(&["ec2", "clear", "deny"]);
    lab.wait_for_routes_to(other);
    end_later(clients).assert_none_broke("EC2 denies the swap");
    lab.assert_fenced();
}
