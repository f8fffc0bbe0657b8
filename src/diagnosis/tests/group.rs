//! Tests the checks of a group's status.

use std::collections::BTreeSet;

use crate::address;
use crate::finding::{Finding, Level};
use crate::group::judge;
use vipd_api::proto;

fn member(letter: char) -> proto::Member {
    proto::Member {
        name: format!("az-{letter}"),
        zone: format!("eu-west-1{letter}"),
        voter: true,
        reachable: true,
        health: "healthy".into(),
        eni: format!("eni-0{letter}"),
        version: "0.1.0".into(),
        configured_vips: vec!["192.168.77.10/32".into()],
        configured_tables: vec!["rtb-0a".into()],
        timings: "balanced".into(),
        unfit: Some(String::new()),
        ..proto::Member::default()
    }
}

/// Returns a member to which the leader would not hand over.
fn unfit(letter: char, why: &str) -> proto::Member {
    proto::Member { unfit: Some(format!("az-{letter} {why}")), ..member(letter) }
}

fn status(members: Vec<proto::Member>) -> proto::Status {
    let route = proto::Route {
        route_table: "rtb-0a".into(),
        target: Some("eni-0a".into()),
        state: "active".into(),
        in_sync: true,
        ..proto::Route::default()
    };
    let vip = proto::VipRoutes {
        address: "192.168.77.10/32".into(),
        owner: None,
        routes: vec![route],
        allocation: None,
    };
    proto::Status {
        owner: Some("az-a".into()),
        state: "steady".into(),
        members,
        vips: vec![vip],
        ..proto::Status::default()
    }
}

fn three_members() -> Vec<proto::Member> {
    vec![member('a'), member('b'), member('c')]
}

/// Returns the findings that are not ok.
fn problems(status: &proto::Status) -> Vec<(Level, &'static str, String)> {
    let all: BTreeSet<String> = status.members.iter().map(|m| m.name.clone()).collect();
    let found = judge(status, &all);
    found
        .into_iter()
        .filter(|f| f.level != Level::Ok)
        .map(|f: Finding| (f.level, f.check, f.finding))
        .collect()
}

#[test]
fn three_members_in_three_zones_pass() {
    assert_eq!(problems(&status(three_members())), []);
}

/// The doctor must not also advise continuing the upgrade.
#[test]
fn an_outdated_member_is_the_only_finding() {
    let mut status = status(three_members());
    for (member, version) in
        status.members.iter_mut().zip([env!("CARGO_PKG_VERSION"), env!("CARGO_PKG_VERSION"), "0.3.0"])
    {
        member.version = version.into();
    }
    vipd_api::advice::add_older_members(&mut status);
    let found = problems(&status);
    let [(Level::Fail, "configuration", finding)] = &found[..] else { panic!("{found:?}") };
    assert!(finding.starts_with("az-c runs vipd 0.3"), "{finding}");
}

#[test]
fn fault_57_two_members_fail_the_quorum_check() {
    let found = problems(&status(vec![member('a'), member('b')]));
    let two = (Level::Fail, "quorum", "two members only: a majority of two is two".to_owned());
    assert_eq!(found, [two]);
}

/// Deleting the address by hand would reset the connections that the former owner still serves.
#[test]
fn a_former_owner_may_keep_the_address() {
    let former = |connections| {
        let relay = proto::RelayState { connections, ..proto::RelayState::default() };
        proto::Member { vip_local: true, relay: Some(relay), ..member('b') }
    };
    let level =
        |connections| address(&status(three_members()), &former(connections)).map(|found| found.level);
    assert_eq!([level(3), level(0)], [Some(Level::Ok), Some(Level::Warn)]);
}

#[test]
fn an_unjoined_host_gets_one_finding() {
    let told = judge(&status(Vec::new()), &BTreeSet::new());
    let fixes: Vec<&str> = told.iter().map(|finding| finding.mend.as_str()).collect();
    let next = "on a host that is a member: vipctl member list. If it shows this host's name and address, this host joins by \
                itself, 10 seconds after its old directory was last heard. If the address differs: vipctl member replace NAME \
                --peer HOST:PORT. If the name is missing: vipctl member add NAME --peer HOST:PORT, then vipctl member promote \
                NAME";
    assert_eq!(fixes, [next]);
}

/// With one member silent, the next failover would fail in a group of three, but not in a group of five.
#[test]
fn only_five_members_tolerate_another_failure() {
    let silent = proto::Member { reachable: false, ..unfit('c', "does not answer") };
    let found = problems(&status(vec![member('a'), member('b'), silent.clone()]));
    assert!(found.iter().any(|(l, c, _)| (*l, *c) == (Level::Fail, "quorum")), "{found:?}");
    let mut members = [three_members(), vec![member('d'), member('e')]].concat();
    members[2] = silent;
    let found = problems(&status(members));
    assert!(found.iter().all(|(l, _, _)| *l == Level::Warn), "{found:?}");
    assert!(
        found.iter().any(|(_, c, words)| *c == "targets" && words.contains("az-c does not answer")),
        "{found:?}"
    );
}

#[test]
fn each_unfit_member_is_explained() {
    let why = "is not allowed to become the owner: the source/dest check of eni-0c is on";
    let found = problems(&status(vec![member('a'), unfit('b', "is drained"), unfit('c', why)]));
    let words = "nobody is fit to take over: az-b is drained; az-c is not allowed to become the owner: the source/dest check of eni-0c is on";
    assert_eq!(found, [(Level::Fail, "targets", words.to_owned())]);
}

/// EC2 denies both standbys one route table. They could still take over.
#[test]
fn a_denied_table_is_only_a_warning() {
    let mut members = three_members();
    let error = "not allowed to call ec2:ReplaceRoute".to_owned();
    for m in &mut members[1..] {
        let right = proto::Right { route_table: "rtb-0a".into(), error: error.clone(), ..Default::default() };
        m.rights = vec![right];
    }
    let found = problems(&status(members));
    assert_eq!((found.len(), found[0].0, found[0].1), (1, Level::Warn, "targets"), "{found:?}");
    assert!(
        found[0].2.starts_with("fit to take over: az-b, az-c; but az-b may not change rtb-0a"),
        "{found:?}"
    );
}

#[test]
fn fitness_is_unknown_without_a_leader() {
    let mut members = three_members();
    members.iter_mut().for_each(|m| m.unfit = None);
    let found = problems(&status(members));
    assert!(
        found.len() == 1 && found[0].0 == Level::Warn && found[0].2.contains("is not known"),
        "{found:?}"
    );
}

#[test]
fn a_zone_with_a_majority_is_named() {
    let mut members = three_members();
    members[1].zone = "eu-west-1a".into();
    let found = problems(&status(members));
    assert_eq!(found, [(Level::Warn, "zones", "2 of 3 members are in eu-west-1a".to_owned())]);
}

#[test]
fn a_zone_with_half_the_voters_warns() {
    let mut members = three_members();
    members.push(proto::Member { zone: "eu-west-1a".into(), ..member('d') });
    let found = problems(&status(members));
    assert!(
        found.contains(&(Level::Warn, "zones", "2 of 4 members are in eu-west-1a".to_owned())),
        "{found:?}"
    );
}

#[test]
fn fault_62_differing_tables_fail_and_timings_warn() {
    let mut members = three_members();
    members[1].configured_tables.push("rtb-0b".into());
    members[2].timings = "steady".into();
    let found = problems(&status(members));
    let levels: Vec<_> = found.iter().map(|(level, check, _)| (*level, *check)).collect();
    let c = "configuration";
    assert_eq!(levels, [(Level::Fail, c), (Level::Warn, c), (Level::Warn, c)], "{found:?}");
    assert_eq!(found[0].2, "rtb-0b is in [aws] of az-b, not of az-a, az-c");
}

#[test]
fn fault_62_differing_policies_and_delayed_moves_warn() {
    let mut members = three_members();
    for m in &mut members {
        m.min_hold_s = Some(10);
    }
    members[1].min_hold_s = Some(0);
    let waiting = proto::Waiting {
        to: "az-b".into(),
        left_ms: 6001,
        reason: "failback: it is better".into(),
        remedy: None,
    };
    let found =
        problems(&proto::Status { waiting: Some(waiting), seen_by: "az-a".into(), ..status(members) });
    let waits =
        "the VIP waits 7 s on az-a (policy.min_hold_s) before it goes back to az-b: failback: it is better"
            .to_owned();
    assert_eq!(found[0], (Level::Warn, "state", waits));
    let levels: Vec<_> = found[1..].iter().map(|(level, check, _)| (*level, *check)).collect();
    assert_eq!(levels, [(Level::Warn, "configuration"); 2], "{found:?}");
}

#[test]
fn fault_53_a_stuck_learner_is_a_warning() {
    let mut members = three_members();
    let (voter, learner_for_s) = (false, Some(12));
    members.push(proto::Member { voter, learner_for_s, ..member('d') });
    let found = problems(&status(members));
    let words = "az-d is a learner for 12 s, and no change is under way".to_owned();
    assert!(found.contains(&(Level::Warn, "members", words)), "{found:?}");
}

#[test]
fn fault_40_a_missing_route_suggests_create_route() {
    let mut status = status(three_members());
    status.vips[0].routes[0] = proto::Route {
        state: "missing".into(),
        in_sync: false,
        target: None,
        ..status.vips[0].routes[0].clone()
    };
    let all = judge(&status, &BTreeSet::new());
    let found = all.iter().find(|f| f.check == "routes").expect("it is named");
    assert_eq!(found.level, Level::Fail);
    let command = "aws ec2 create-route --route-table-id rtb-0a --destination-cidr-block 192.168.77.10/32 --network-interface-id eni-0a";
    assert!(found.mend.starts_with(command), "{found:?}");
    status.vips[0].address = "fd00:77::10/128".into();
    let all = judge(&status, &BTreeSet::new());
    let found = all.iter().find(|f| f.check == "routes").expect("it is named");
    assert!(found.mend.contains(" --destination-ipv6-cidr-block fd00:77::10/128 "), "{found:?}");
}

#[test]
fn members_without_findings_are_named() {
    let found = judge(&status(three_members()), &["az-a".to_owned(), "az-b".to_owned()].into());
    let silent: Vec<_> = found.iter().filter(|f| f.check == "reach").map(|f| f.finding.as_str()).collect();
    assert_eq!(silent, ["az-c does not answer the doctor"]);
}
