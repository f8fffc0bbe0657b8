use super::*;
use crate::status::{DeclaredPart, DeclaredParts, ReloadVerdict, RouteStatus, VipStatus};

fn name(index: usize) -> Name {
    format!("m{index}").parse().unwrap()
}

/// Each letter is a member: in `s`ervice, `o`ut of service but healthy, `u`nhealthy, `d`rained, `q`uarantined, `l`eaving, a
/// `w`itness, or `x` for silent. The first one is the owner.
fn cluster(letters: &str) -> ClusterStatus {
    let member = |(index, letter): (usize, char)| MemberStatus {
        standing: MemberStanding {
            reachable: letter != 'x',
            voter: true,
            quarantined: letter == 'q',
            not_in_service: Some(if "ouq".contains(letter) { "why" } else { "" }.to_owned()),
        },
        haproxy_blamed: letter == 'u',
        drained: letter == 'd',
        stopping: letter == 'l',
        ..MemberStatus::silent(name(index), String::new(), letter == 'w')
    };
    let members = letters.chars().enumerate().map(member).collect();
    ClusterStatus { has_majority: true, owner: Some(name(0)), members, ..ClusterStatus::silent(name(9), []) }
}

#[test]
fn a_restart_has_to_keep_the_majority() {
    for letters in ["s", "ss", "sss", "suu", "ssssx", "xss", "xxs", "sxx"] {
        assert_eq!(voter_missed_by_restart(&cluster(letters).members, &name(0)), None, "{letters}");
    }
    for letters in ["sxs", "sqs", "sls", "uxs", "sxxss"] {
        assert_eq!(voter_missed_by_restart(&cluster(letters).members, &name(0)), Some(&name(1)), "{letters}");
    }
}

#[test]
fn a_member_that_serves_needs_a_successor_that_has_as_much() {
    for letters in ["s", "sds", "ssw", "oou", "uuu", "wuu", "xdd"] {
        assert_eq!(cluster(letters).check_absence(&name(0)), Ok(()), "{letters}");
    }
    for letters in ["sdd", "sdw", "soo", "ouu"] {
        assert_eq!(cluster(letters).check_absence(&name(0)), Err(AbsenceObjection::NoSuccessor), "{letters}");
    }
}

#[test]
fn only_what_a_member_has_had_can_be_lost() {
    for (letters, is_loss) in [
        ("ss", false),
        ("so", true),
        ("os", false),
        ("oo", false),
        ("ou", true),
        ("uu", false),
        ("ux", true),
        ("xx", false),
    ] {
        let [before, now] = &cluster(letters).members[..] else { panic!("two members") };
        assert_eq!(now.shortfall_against(before).is_some(), is_loss, "{letters}");
    }
}

#[test]
fn an_untouched_member_loses_nothing_by_the_repair_of_another() {
    for (letters, is_loss) in [("so", false), ("su", true), ("sx", true)] {
        let [before, now] = &cluster(letters).members[..] else { panic!("two members") };
        assert_eq!(now.loss_since(before).is_some(), is_loss, "{letters}");
    }
}

#[test]
fn members_out_of_service_come_first_and_the_owner_last() {
    for (letters, order) in [("sswdx", "m4 m3 m1 m2 m0"), ("uus", "m1 m0 m2")] {
        let mut status = cluster(letters);
        status.members.sort_by_key(|member| member.turn(status.owner.as_ref()));
        assert_eq!(
            status.members.iter().map(|member| member.name.as_str()).collect::<Vec<_>>().join(" "),
            order
        );
    }
}

#[test]
fn an_owner_can_serve_while_it_is_out_of_service() {
    for (letters, serves) in [("sss", true), ("oss", true), ("uss", false), ("xss", false)] {
        let status = cluster(letters);
        assert_eq!(status.is_serving_owner(&name(0)), serves, "{letters}");
        assert!(!status.is_serving_owner(&name(1)));
    }
    let (mut broken, mut lacking) = (cluster("oss"), cluster("oss"));
    broken.members[0].rejections = Some(ReloadVerdict { broken_by_reload: "shop".to_owned() });
    let part =
        DeclaredPart { kind: "backend".into(), name: "shop".into(), state: "down".into(), expected: true };
    lacking.members[0].declared = Some(DeclaredParts { parts: vec![part] });
    assert!(!broken.is_serving_owner(&name(0)) && !lacking.is_serving_owner(&name(0)));
}

#[test]
fn gathered_elastic_ips_draw_an_advice() {
    for (letters, routing, holders, is_advised) in [
        ("sss", "zonal", [0, 1, 2], false),
        ("sss", "zonal", [1, 1, 2], true),
        ("dss", "zonal", [1, 1, 2], false),
        ("sss", "single", [0, 0, 0], false),
    ] {
        let vips = holders.map(|index| VipStatus {
            allocation: Some(String::new()),
            routes: vec![RouteStatus { member: Some(name(index).to_string()) }],
        });
        let status = ClusterStatus { routing: routing.to_owned(), vips: vips.into(), ..cluster(letters) };
        assert_eq!(status.advice_to_rebalance().is_some(), is_advised, "{letters} {holders:?}");
    }
}
