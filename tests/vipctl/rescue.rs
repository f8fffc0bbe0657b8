//! `vipctl rescue`. tests/e2e/rescue.rs runs its script.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use vipd_api::proto::VipRoutes;

use super::*;

fn survivor() -> Status {
    let me = Member {
        name: "az-c".into(),
        zone: "eu-west-1c".into(),
        eni: "eni-0c".into(),
        peer: "10.0.3.10:7400".into(),
        health: "healthy".into(),
        vip_interface: "vip0".into(),
        configured_elastic_ips: vec!["eipalloc-01".into()],
        private_ips: vec!["10.0.3.11".into()],
        ..Member::default()
    };
    let route = |table: &str, state: &str| Route {
        route_table: table.into(),
        state: state.into(),
        ..Route::default()
    };
    let routes = vec![route("rtb-0a", "blackhole"), route("rtb-0b", "missing")];
    let vips = vec![
        VipRoutes { address: "fd00:77::10/128".into(), routes, ..VipRoutes::default() },
        VipRoutes { allocation: Some("eipalloc-01".into()), ..VipRoutes::default() },
    ];
    Status { state: "no-quorum".into(), seen_by: "az-c".into(), members: vec![me], vips, ..Status::default() }
}

async fn rescue(status: Status) -> (i32, Value) {
    let fake = Fake::new();
    fake.script(|s| (s.local, s.group) = (status.clone(), Answer::Is(status)));
    let output = vipctl(&[&fake.on_tcp().await], &["rescue", "-o", "json"]).await;
    (code(output.status), json(&output))
}

#[tokio::test]
async fn rescue_prints_route_and_address_commands() {
    let (code, page) = rescue(survivor()).await;
    let (to, vip) =
        ("--network-interface-id eni-0c --region eu-west-1", "--destination-ipv6-cidr-block fd00:77::10/128");
    let aws = serde_json::json!([
        format!("aws ec2 replace-route --route-table-id rtb-0a {vip} {to}"),
        format!("aws ec2 create-route --route-table-id rtb-0b {vip} {to}"),
        format!(
            "aws ec2 associate-address --allow-reassociation --allocation-id eipalloc-01 --private-ip-address 10.0.3.11 {to}"
        ),
    ]);
    assert_eq!((code, &page["aws"]), (0, &aws), "{page}");
    assert_eq!(
        page["host"],
        serde_json::json!(["ip address replace fd00:77::10/128 dev vip0 nodad preferred_lft 0"])
    );
}

#[tokio::test]
async fn a_useless_rescue_is_refused() {
    type Change = fn(&mut Status);
    let cases: [(Change, &str); 5] = [
        (|s| s.state = "degraded".into(), "has a majority"),
        (|s| s.members[0].witness = true, "witness"),
        (|s| s.members[0].health = "unhealthy".into(), "is unhealthy"),
        (|s| s.members[0].private_ips.clear(), "no secondary address"),
        (
            |s| (s.owner, s.members[0].on_quorum_loss) = (Some("az-c".into()), "release".into()),
            "on_quorum_loss",
        ),
    ];
    for (change, words) in cases {
        let mut status = survivor();
        change(&mut status);
        let (code, page) = rescue(status).await;
        assert!(code == 4 && page["error"]["cause"].to_string().contains(words), "{words}: {page}");
    }
}

#[tokio::test]
async fn rescue_prints_the_owners_failing_calls() {
    type Change = fn(&mut Status);
    let obstacles: [Change; 3] = [
        |s| s.members[0].cloud_error = "no answer".into(),
        |s| s.members[0].rights.push(vipd_api::proto::Right::default()),
        |s| s.vips[0].routes[0].error = "InternalError".into(),
    ];
    for obstacle in obstacles {
        let mut status = Status {
            state: "degraded".into(),
            owner: Some("az-c".into()),
            seen_by: "az-b".into(),
            ..survivor()
        };
        status.members.push(Member { name: "az-b".into(), eni: "eni-0b".into(), ..Member::default() });
        status.vips[0].routes[1].member = Some("az-b".into());
        status.vips[1].routes.push(Route { in_sync: true, ..Route::default() });
        assert_eq!(rescue(status.clone()).await.0, 4);
        obstacle(&mut status);
        let (code, page) = rescue(status).await;
        let calls = page["aws"].as_array().unwrap();
        assert!(code == 0 && calls.len() == 2 && page["host"] == serde_json::json!([]), "{page}");
        assert!(calls[0].to_string().contains("eni-0c") && calls[1].to_string().contains("eni-0b"), "{page}");
    }
}

#[tokio::test]
async fn a_silent_members_table_goes_to_another() {
    let mut status = Status { state: "degraded".into(), owner: Some("az-c".into()), ..survivor() };
    status.members[0].reachable = true;
    status.members.push(Member { name: "az-b".into(), eni: "eni-0b".into(), ..Member::default() });
    let [absent, zonal] = &mut status.vips[0].routes[..] else { panic!("two routes") };
    (absent.is_absent, absent.error) = (true, "the route table does not exist".into());
    (zonal.member, zonal.zone) = (Some("az-b".into()), Some("eu-west-1b".into()));
    assert_eq!(rescue(status.clone()).await.0, 4, "no command helps a table that does not exist");
    status.members[0].cloud_error = "no answer".into();
    let (code, page) = rescue(status).await;
    let calls = page["aws"].as_array().unwrap();
    assert!(code == 0 && calls.len() == 1 && calls[0].to_string().contains("eni-0c"), "{page}");
}

#[tokio::test]
async fn a_missing_socket_means_vipd_is_down() {
    let output = vipctl(&["unix:/nonexistent/admin.sock"], &["status"]).await;
    let said = text(&output.stderr);
    let (before_errno, _) = said.split_once("os error").unwrap();
    assert!(before_errno.contains("vipd is not running") && said.contains("vipctl doctor"), "{said}");
}
