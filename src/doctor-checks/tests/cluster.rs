//! Tests the checks of a cluster's status.

use std::assert_matches;
use std::collections::BTreeSet;

use crate::address;
use crate::cluster::judge;
use crate::finding::FindingLevel;
use vipd_api::problem::ProblemKind;
use vipd_api::proto::{self, Problem};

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
    proto::Status { owner: Some("az-a".into()), state: "steady".into(), members, ..proto::Status::default() }
}

fn three_members() -> Vec<proto::Member> {
    vec![member('a'), member('b'), member('c')]
}

/// Returns the findings that are not ok, each as `LEVEL MEMBER CHECK: FINDING`. Every member that answers has examined itself.
fn problems(status: &proto::Status) -> Vec<String> {
    let found =
        judge(status, &status.members.iter().filter(|m| m.reachable).map(|m| m.name.clone()).collect());
    let problems = found.iter().filter(|f| f.level != "ok");
    problems.map(|f| format!("{} {} {}: {}", f.level, f.member, f.check, f.finding)).collect()
}

#[test]
fn three_members_in_three_zones_pass() {
    assert_eq!(problems(&status(three_members())), [""; 0]);
}

#[test]
fn each_problem_of_status_appears_once() {
    let mut members = three_members();
    members[0].version = "0.3.0".into();
    members[1].health = "unhealthy".into();
    members[2] = proto::Member { health: "unhealthy".into(), serves_some_vips: true, ..member('c') };
    for (kind, expected) in [
        (ProblemKind::Unhealthy, &["fail az-b haproxy: it", "warn az-c haproxy: it"][..]),
        (ProblemKind::HaproxyCannotServe, &["fail az-b haproxy: it", "fail az-c haproxy: it"]),
        (ProblemKind::RouteMissing, &["fail  routes: it"]),
        (ProblemKind::LearnerLingers, &["warn  members: it"]),
        (ProblemKind::ClonedHost, &["warn  status: it"]),
        (ProblemKind::Disk, &[]),
    ] {
        let mut status = status(members.clone());
        status.add_problem(Problem::new(kind, "it").of_members(["az-b", "az-c"]));
        status.add_problem(Problem::new(ProblemKind::TooOld, "az-a is too old"));
        assert_eq!(problems(&status), [expected, &["fail  configuration: az-a is too old"]].concat());
    }
}

#[test]
fn fault_57_two_members_fail_the_quorum_check() {
    assert_eq!(
        problems(&status(vec![member('a'), member('b')])),
        ["fail  quorum: two members only: a majority of two is two"]
    );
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
    assert_eq!([level(3), level(0)], [Some(FindingLevel::Ok), Some(FindingLevel::Warn)]);
}

#[test]
fn an_unjoined_host_gets_one_finding() {
    let told = judge(&status(Vec::new()), &BTreeSet::new());
    assert_matches!(&told[..], [only] if only.mend.contains("vipctl member add NAME"));
}

#[test]
fn only_five_members_tolerate_another_failure() {
    let mut members =
        vec![member('a'), member('b'), proto::Member { reachable: false, ..unfit('c', "does not answer") }];
    assert!(problems(&status(members.clone()))[0].starts_with("fail  quorum: one more lost member"));
    members.extend([member('d'), member('e')]);
    assert_eq!(problems(&status(members)), [""; 0]);
}

#[test]
fn somebody_has_to_be_fit_to_take_over() {
    let drained = || proto::Member { drained: true, ..unfit('b', "is drained") };
    let unknown = |letter| proto::Member { unfit: None, ..member(letter) };
    for (others, expected) in [
        ([drained(), member('c')], "warn  targets: fit to take over: az-c; drained: az-b"),
        (
            [drained(), unfit('c', "lags")],
            "fail  targets: nobody is fit to take over: az-b is drained; az-c lags",
        ),
        ([unknown('b'), unknown('c')], "warn  targets: who could take over is not known without az-a"),
    ] {
        assert_eq!(problems(&status([&[member('a')], &others[..]].concat())), [expected]);
    }
}

#[test]
fn a_zone_with_half_the_voters_warns() {
    let mut members = three_members();
    members.push(proto::Member { zone: "eu-west-1a".into(), ..member('d') });
    assert_eq!(problems(&status(members)), ["warn  zones: 2 of 4 members are in eu-west-1a"]);
}

#[test]
fn fault_62_differing_tables_fail_and_other_settings_warn() {
    let mut members = three_members();
    members.iter_mut().for_each(|m| m.min_hold_s = Some(10));
    members[1].configured_tables.push("rtb-0b".into());
    members[2].timings = "steady".into();
    members[2].min_hold_s = Some(0);
    let found = problems(&status(members));
    assert_eq!(found[0], "fail  configuration: rtb-0b is in [aws] of az-b, not of az-a, az-c");
    assert!(found.len() == 5 && found[1..].iter().all(|f| f.starts_with("warn  configuration")), "{found:?}");
}

#[test]
fn members_without_findings_are_named() {
    let found = judge(&status(three_members()), &["az-a".to_owned(), "az-b".to_owned()].into());
    let silent: Vec<_> = found.iter().filter(|f| f.check == "reach").map(|f| f.finding.as_str()).collect();
    assert_eq!(silent, ["az-c does not answer the doctor"]);
}
