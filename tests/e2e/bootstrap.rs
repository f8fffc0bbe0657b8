//! A cluster forms, and a member that has lost its disk rejoins it.

use std::collections::BTreeSet;
use std::time::Duration;

use vip_lab::control::Request;

use crate::harness::lab::{BOUND, Lab, MEMBERS, until};
use crate::harness::status::{eni, others};

/// The leader adds a new incarnation once the old one has been silent for 10 s. The other steps get the usual timeout.
const JOIN_BOUND: Duration = Duration::from_secs(10).saturating_add(BOUND).saturating_add(BOUND);

#[test]
fn three_members_form_one_cluster() {
    let lab = Lab::up_with("form", &["--initial-route", "c"]);
    let owner = lab.steady();
    lab.client_reaches(&owner);
    assert_eq!(lab.members_with_address(), [owner.as_str()]);
    let views: Vec<_> = MEMBERS.iter().map(|m| lab.status(m).unwrap()).collect();
    for view in &views {
        assert_eq!((view.owner.as_ref(), view.epoch), (Some(&owner), views[0].epoch), "{view:?}");
        assert!(view.members.iter().all(|m| m.voter), "{view:?}");
        assert_eq!(view.members.iter().filter(|m| m.role == "leader").count(), 1, "{view:?}");
        let incarnations: BTreeSet<_> = view.members.iter().map(|m| &m.incarnation).collect();
        assert_eq!(incarnations.len(), 3, "{view:?}");
    }
    assert_eq!(views[0].last_move.as_ref().unwrap()["kind"], "first");
    lab.assert_fenced();
}

/// Every VIP has a route in every table and an address on the owner's interface, and all of them move.
#[test]
#[ignore = "variant: a tier has the main case"]
fn ipv4_and_ipv6_vips_move_together() {
    let vips = ["192.168.77.10/32", "192.168.77.11/32", "fd00:77::10/128"];
    let mut options = vec!["--initial-route", "none", "--set", "aws.create_missing=true"];
    options.extend(vips.iter().flat_map(|vip| ["--vip", vip]));
    let lab = Lab::up_with("vips", &options);
    let on = |member: &str| {
        let status = lab.wait_for_status(member, "nine routes in sync", |s| {
            let all: Vec<_> = s.vips.iter().flat_map(|v| &v.routes).collect();
            s.state == "steady" && all.len() == 9 && all.iter().all(|r| r.in_sync)
        });
        let owner = status.owner.unwrap();
        let routes = lab.ask(&Request::Routes);
        let to = eni(&owner);
        let all = routes.as_array().unwrap();
        assert!(all.len() == 9 && all.iter().all(|r| r["target"] == to.as_str()), "{routes}");
        for vip in &vips {
            let ip = vip.split('/').next().unwrap();
            let addresses = lab.exec_in(&owner, &["ip", "-o", "address", "show", "dev", "lo"]);
            assert!(addresses.contains(ip), "{ip}: {addresses}");
        }
        owner
    };
    let first = on("az-a");
    assert!(lab.swaps().iter().all(|call| call.action == "CreateRoute"));
    let second = others(&first)[0];
    lab.wait_until_accepts_moves(&first, second);
    let (code, moved) = lab.vipctl_json(&first, &["transfer-leader", "--to", second]);
    assert_eq!((code, &moved["to"]), (0, &second.into()), "{moved}");
    assert_eq!(on(&first), second);
    for address in ["192.168.77.10", "192.168.77.11", "[fd00:77::10]"] {
        lab.client_reaches_at(address, second);
    }
    lab.assert_fenced();
}

#[test]
fn fault_52_a_wiped_member_rejoins() {
    let lab = Lab::up("wiped");
    let owner = lab.steady();
    let wiped = if owner == "az-c" { "az-b" } else { "az-c" };
    let before = lab.status(&owner).unwrap().member(wiped).incarnation.clone();
    lab.ok(&["kill", wiped, "--only", "vipd"]);
    let data = lab.dir.join(wiped).join("data");
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::create_dir(&data).unwrap();
    lab.ok(&["start", wiped, "--only", "vipd"]);
    let after = until("the wiped member is a voter again", JOIN_BOUND, || {
        let status = lab.status(&owner)?;
        let member = status.member(wiped);
        let taken_in = status.state == "steady" && member.voter && member.incarnation != before;
        if taken_in { Ok(status) } else { Err(format!("{status:?}")) }
    });
    assert_eq!(after.owner, Some(owner.clone()));
    assert_eq!(after.members.iter().filter(|m| m.voter).count(), 3);
    // The leader first refused the join, because the old incarnation had not been silent for long enough.
    lab.wait_for_log(wiped, "silent for 10 s");
    // The member is a full voter again, so it can lead.
    let (code, moved) = lab.vipctl_json(&owner, &["transfer-leader", "--to", wiped]);
    assert_eq!((code, &moved["to"]), (0, &wiped.into()), "{moved}");
    lab.assert_fenced();
}
