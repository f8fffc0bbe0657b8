//! The function that assigns resources to members.

use super::world::*;
use crate::decide::choice::evidence::drawbacks::MemberDrawbacks;
use crate::decide::choice::evidence::members::DepartureKind;
use crate::decide::choice::evidence::service::ServiceGrade;
use crate::decide::choice::evidence::standing::MemberStanding::{self, *};
use crate::decide::choice::place::assignment::{
    AssignmentCandidates, PoolFailbackPolicy, ResourceAssignees, ResourcePool, assign,
};
use crate::decide::choice::place::choose::{MoveObstacle, MoveVetoReason};
use crate::decide::choice::place::possible_assignee::PossibleAssignee;

const SERVING: MemberStanding = MemberStanding::SERVING;
const UNKNOWN: MemberStanding = Assignable(ServiceGrade::Unknown);
const PARTIAL: MemberStanding = Assignable(ServiceGrade::Partial);
const ABSENT: MemberStanding = Assignable(ServiceGrade::Absent);

/// Runs `assign` for the members a, b, c and so on, and returns the assignee of each table as one letter.
///
/// - `settled` has a small letter for a member to which tables may return, and a capital for one that has just failed.
/// - Each of `pools` is a number of tables and the letters of their local members.
/// - `before` has the letter of each table's current assignee, or a dash for none.
fn assigned(standings: &[MemberStanding], settled: &str, pools: &[(usize, &str)], before: &str) -> String {
    let letters = |text: &str| text.chars().map(|letter| name(&letter.to_string())).collect::<Vec<_>>();
    let candidate = |(name, standing): (vipd_model::Name, &MemberStanding)| PossibleAssignee {
        standing: *standing,
        grade: match standing {
            Assignable(service) => *service,
            Leaving => ServiceGrade::Healthy,
            InDoubt | NotServing => ServiceGrade::Down,
        },
        departure: (*standing == Leaving).then_some(DepartureKind::Forced),
        drawbacks: MemberDrawbacks::NONE,
        notice: Default::default(),
        keep_reason: (*standing == InDoubt).then_some(MoveVetoReason::FailureInDoubt),
        hold_left: secs(settled.contains(&name.as_str().to_uppercase()).into()),
        return_wait: settled.contains(name.as_str()).then_some(secs(0)),
        has_stalled: false,
        name,
    };
    let members: Vec<PossibleAssignee> = letters("abcde").into_iter().zip(standings).map(candidate).collect();
    let mut tables = (0..).map(|n| table(&format!("rtb-{n:02}")));
    let pool = |(count, locals): &(usize, &str)| ResourcePool {
        resources: tables.by_ref().take(*count).collect(),
        local_members: letters(locals),
        return_policy: PoolFailbackPolicy::WhenFit,
    };
    let pools: Vec<ResourcePool> = pools.iter().map(pool).collect();
    let resources = || pools.iter().flat_map(|pool| pool.resources.iter().cloned());
    let known = resources().zip(before.chars()).filter(|(_, letter)| *letter != '-');
    let before: ResourceAssignees =
        known.map(|(resource, letter)| (resource, name(&letter.to_string()))).collect();
    let (obstacle, owner) = (|_: &_, _: &_| MoveObstacle::None, name("a"));
    let next = |before: &ResourceAssignees| {
        assign(
            &pools,
            &AssignmentCandidates {
                members: &members,
                obstacle: &obstacle,
                regain_wait: &|_, _| None,
                owner: &owner,
                before,
            },
        )
        .assignees
    };
    let after = next(&before);
    assert_eq!(next(&after), after, "a second round moves nothing");
    resources().map(|resource| after.get(&resource).map_or("-".to_owned(), ToString::to_string)).collect()
}

const ZONES: &[(usize, &str)] = &[(1, "a"), (4, "b"), (1, "c")];

#[test]
fn tables_are_shared_within_their_zone() {
    assert_eq!(assigned(&[SERVING; 3], "", ZONES, ""), "abbbbc");
    assert_eq!(assigned(&[SERVING; 3], "", &[(1, "a"), (4, "bc")], ""), "abcbc");
    assert_eq!(
        assigned(&[SERVING; 3], "abc", &[(1, "a"), (1, "")], ""),
        "aa",
        "a table without a local member goes to the owner"
    );
}

#[test]
fn a_returning_member_gets_half_the_tables() {
    assert_eq!(assigned(&[SERVING; 2], "ab", &[(350, "ab")], &"a".repeat(350)), "ab".repeat(175));
}

#[test]
fn a_failed_members_tables_are_spread_evenly() {
    assert_eq!(assigned(&[SERVING, NotServing, SERVING], "ac", ZONES, "abbbbc"), "aacacc");
    assert_eq!(
        assigned(&[SERVING, NotServing, SERVING], "ac", &[(1, "a"), (2, "bc")], "abc"),
        "acc",
        "its own zone comes first"
    );
    assert_eq!(assigned(&[SERVING, NotServing], "a", ZONES, "abbbbc"), "aaaaaa", "c has left the group");
}

#[test]
fn tables_return_only_to_a_settled_member() {
    assert_eq!(assigned(&[SERVING; 3], "ac", ZONES, "aacacc"), "aacacc");
    assert_eq!(assigned(&[SERVING; 3], "abc", ZONES, "aacacc"), "abbbbc");
    assert_eq!(
        assigned(&[NotServing, SERVING, SERVING], "c", ZONES, "aacacc"),
        "cbcbcc",
        "unless their substitute fails"
    );
}

#[test]
fn a_member_gets_its_elastic_ip_back() {
    let all = &[(3, "abc")];
    assert_eq!(assigned(&[SERVING; 3], "", all, ""), "abc");
    for (standings, meanwhile) in [
        ([NotServing, SERVING, SERVING], "bbc"),
        ([SERVING, NotServing, SERVING], "aac"),
        ([SERVING, SERVING, NotServing], "aba"),
    ] {
        assert_eq!(assigned(&standings, "", all, "abc"), meanwhile);
        assert_eq!(assigned(&[SERVING; 3], "abc", all, meanwhile), "abc");
    }
    assert_eq!(assigned(&[SERVING; 4], "abcd", &[(3, "abcd")], "abc"), "abc", "a fourth member moves none");
}

#[test]
fn a_table_leaves_only_for_a_better_member() {
    for (own, other, moves) in [
        (UNKNOWN, SERVING, false),
        (InDoubt, SERVING, false),
        (PARTIAL, SERVING, true),
        (PARTIAL, UNKNOWN, false),
        (ABSENT, SERVING, true),
        (Leaving, UNKNOWN, true),
        (Leaving, ABSENT, true),
        (NotServing, ABSENT, true),
        (NotServing, Leaving, false),
        (NotServing, InDoubt, false),
        (NotServing, NotServing, false),
    ] {
        assert_eq!(
            assigned(&[own, other], "", &[(1, "a")], "a"),
            if moves { "b" } else { "a" },
            "{own:?} {other:?}"
        );
    }
}

#[test]
fn a_recently_failed_member_is_the_last_choice() {
    assert_eq!(
        assigned(&[SERVING, SERVING, NotServing], "aB", &[(2, "abc")], "ac"),
        "aa",
        "in spite of its load"
    );
    assert_eq!(
        assigned(&[SERVING, SERVING, NotServing], "aB", &[(1, "bc")], "c"),
        "a",
        "in spite of its zone"
    );
    assert_eq!(
        assigned(&[NotServing, SERVING, NotServing], "B", &[(1, "abc")], "c"),
        "b",
        "no hold keeps clients unserved"
    );
}
