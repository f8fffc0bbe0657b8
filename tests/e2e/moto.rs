//! Runs the cluster against moto, an independent mock of EC2. The lab's own EC2 is checked against moto too.

use serde_json::Value;

use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, until};
use crate::harness::machine::whole;
use crate::harness::moto::{ENDPOINT, Moto};
use crate::harness::status::others;

/// Starts the members with the resources that were created in moto, and with the settings in `more`.
fn start(lab: &Lab, made: &Value, more: &[&str]) {
    let mut sets = vec![format!("aws.endpoint_url={ENDPOINT}"), "aws.region=eu-west-1".to_owned()];
    // On a busy machine moto takes over a second for a call, and every repeated call makes it slower still.
    sets.push("aws.attempt_timeout_ms=5000".to_owned());
    sets.extend(MEMBERS.iter().zip(0..).map(|(m, i)| format!("{m}:aws.eni={}", made["enis"][i])));
    sets.extend(more.iter().map(|set| (*set).to_owned()));
    let sets: Vec<_> = sets.iter().flat_map(|set| ["--set", set]).collect();
    lab.ok(&[&["config"], sets.as_slice()].concat());
    lab.ok(&["start", "all", "--only", "vipd"]);
}

fn tables(made: &Value) -> String {
    format!("aws.route_tables={}", made["tables"])
}

fn eni<'a>(made: &'a Value, member: &str) -> &'a Value {
    &made["enis"][MEMBERS.iter().position(|m| *m == member).unwrap()]
}

/// Transfers the VIP to another member, and returns that member.
fn transfer_away(lab: &Lab, owner: &str) -> &'static str {
    let to = others(owner)[0];
    lab.wait_until_accepts_moves(owner, to);
    let (code, moved) = lab.vipctl_json(owner, &["transfer-leader", "--to", to]);
    assert_eq!((code, &moved["to"]), (0, &to.into()), "{moved}");
    to
}

#[test]
#[ignore = "release: it needs moto"]
fn routes_follow_the_owner() {
    let lab = Lab::up_with("moto", &["--no-vipd"]);
    let moto = Moto::start(&lab);
    let made = moto.python(&["make"]);
    start(&lab, &made, &[&tables(&made)]);
    let first = lab.wait_for_status("az-a", "steady", |s| s.state == "steady").owner.unwrap();
    moto.wait_for_routes_to(eni(&made, &first), 3, &[]);
    lab.ok(&["kill", &first]);
    let asked = others(&first)[0];
    let taken = lab.wait_for_status(asked, "another owner, in sync", |s| {
        s.owner.as_ref().is_some_and(|o| *o != first) && s.vips[0].routes.iter().all(|r| r.in_sync)
    });
    let second = taken.owner.unwrap();
    moto.wait_for_routes_to(eni(&made, &second), 3, &[]);
    let to = others(&first).into_iter().find(|m| *m != second).unwrap();
    let (code, moved) = lab.vipctl_json(asked, &["transfer-leader", "--to", to]);
    assert_eq!((code, &moved["to"]), (0, &to.into()), "{moved}");
    moto.wait_for_routes_to(eni(&made, to), 3, &[]);
}

/// moto models subnets, zones and associations independently of the lab.
#[test]
#[ignore = "variant: a tier has the main case"]
fn zonal_tables_point_to_their_zones() {
    let lab = Lab::up_with("motozones", &["--no-vipd"]);
    let moto = Moto::start(&lab);
    let made = moto.python(&["make"]);
    start(&lab, &made, &[&tables(&made), "vip.routing=zonal"]);
    until("each table leads to its zone", BOUND * 2, || {
        let routes = moto.python(&["routes"]);
        holds(routes == made["enis"], || routes.to_string())
    });
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn an_elastic_ip_follows_the_owner() {
    let lab = Lab::up_with("motoeip", &["--no-vipd"]);
    let moto = Moto::start(&lab);
    let made = moto.python(&["public"]);
    let elastic_ips = format!("vip.elastic_ips=[{}]", made["allocation"]);
    start(&lab, &made, &["vip.addresses=", "aws.route_tables=", &elastic_ips]);
    let owner_after = |old: &str| {
        until("moto shows the Elastic IP on a new owner", BOUND * 2, || {
            let owner =
                lab.status(others(old)[0])?.owner.filter(|owner| owner != old).ok_or("no new owner")?;
            let found = moto.python(&["associated"]);
            holds(found[0] == *eni(&made, &owner), || found.to_string()).map(|()| owner)
        })
    };
    let first = owner_after("nobody");
    lab.transfer_to(others(&first)[0]);
    let second = owner_after(&first);
    lab.ok(&["kill", &second]);
    let third = owner_after(&second);
    for program in ["haproxy", "vipd"] {
        lab.ok(&["start", &second, "--only", program]);
    }
    lab.wait_until_in_service(&second);
    lab.ok(&["cut", &third]);
    owner_after(&third);
}

/// The cluster has two IPv4 VIPs and one IPv6 VIP, finds its tables only by tag, and starts without routes.
#[test]
#[ignore = "release: it needs moto"]
fn tagged_tables_get_every_vip() {
    let lab = Lab::up_with("motovips", &["--no-vipd"]);
    let moto = Moto::start(&lab);
    let vips = ["192.168.77.10/32", "192.168.77.11/32", "fd00:77::10/128"];
    let made = moto.python(&["bare"]);
    let addresses = format!("vip.addresses={vips:?}");
    let tag = "aws.route_table_tag=vipd:cluster=edge";
    // This lab's HAProxy does not bind the IPv6 address, which `status` would report.
    let unchecked = "health.haproxy_serving=false";
    start(&lab, &made, &["aws.route_tables=", tag, &addresses, "aws.create_missing=true", unchecked]);
    let first = lab.wait_for_status("az-a", "steady", |s| s.state == "steady").owner.unwrap();
    moto.wait_for_routes_to(eni(&made, &first), 9, &vips);
    let second = transfer_away(&lab, &first);
    moto.wait_for_routes_to(eni(&made, second), 9, &vips);
}

/// The tables belong to another account, whose role the members assume through moto's STS. The ENIs are in that account
/// too, because moto has no shared VPCs. So the source/dest check is ignored: it would read the ENIs with the
/// instance's own credentials.
#[test]
#[ignore = "release: it needs moto"]
fn an_assumed_role_moves_another_accounts_routes() {
    const ROLE: &str = "arn:aws:iam::210987654321:role/routes";
    whole("moto has to answer every member's first calls within seconds");
    let lab = Lab::up_with("motorole", &["--no-vipd"]);
    let moto = Moto::start(&lab);
    let other = ["--role", ROLE];
    let made = moto.python(&[&["make"], other.as_slice()].concat());
    for member in MEMBERS {
        let services =
            format!("[default]\nservices = lab\n[services lab]\nsts =\n  endpoint_url = {ENDPOINT}\n");
        std::fs::write(lab.dir.join(member).join("aws.config"), services).unwrap();
    }
    let role = format!("aws.assume_role_arn={ROLE}");
    start(&lab, &made, &[&tables(&made), &role, "aws.source_dest_check=ignore"]);
    let first = lab.wait_for_status("az-a", "steady", |s| s.state == "steady").owner.unwrap();
    moto.wait_for_routes_to(eni(&made, &first), 3, &other);
    let second = transfer_away(&lab, &first);
    moto.wait_for_routes_to(eni(&made, second), 3, &other);
    assert_eq!(moto.python(&["routes"]), serde_json::json!([]), "nothing in the instances' own account");
    let (code, policy) = lab.vipctl_json(second, &["iam-policy"]);
    assert_eq!((code, &policy["instance"]["Statement"][0]["Resource"][0]), (0, &ROLE.into()), "{policy}");
    let tables = policy["routes"]["Statement"][1]["Resource"].to_string();
    assert!(tables.contains("arn:aws:ec2:eu-west-1:210987654321:route-table/"), "{policy}");
}

/// Unlike EC2, moto executes a ReplaceRoute that has DryRun set. Each member notices that and sends no further DryRun,
/// and the owner repairs the routes.
#[test]
#[ignore = "release: it tests the fence"]
fn an_ignored_dry_run_is_detected() {
    let lab = Lab::up_with("motodry", &["--no-vipd"]);
    let moto = Moto::start(&lab);
    let made = moto.python(&["make"]);
    start(&lab, &made, &[&tables(&made)]);
    let owner = lab.wait_for_status("az-a", "steady", |s| s.state == "steady").owner.unwrap();
    // The first DryRun comes ten seconds after the first move.
    until("each member has noticed", BOUND + BOUND + BOUND, || {
        let not_yet = MEMBERS.iter().find(|m| !lab.vipd_log(m).contains("the endpoint ignores DryRun"));
        holds(not_yet.is_none(), || format!("{not_yet:?}"))
    });
    moto.wait_for_routes_to(eni(&made, &owner), 3, &[]);
    let status = lab.wait_for_status(&owner, "steady again", |s| s.state == "steady");
    assert_eq!(status.owner, Some(owner));
}
