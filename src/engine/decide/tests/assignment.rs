//! The function that assigns resources to members.

use super::world::*;
use crate::decide::choice::evidence::drawbacks::Drawbacks;
use crate::decide::choice::evidence::members::Departure;
use crate::decide::choice::evidence::service::Service;
use crate::decide::choice::evidence::standing::Standing::{self, *};
use crate::decide::choice::place::assignment::{Assignees, Candidates, Pool, Returns, assign};
use crate::decide::choice::place::choose::{Keep, Obstacle};
use crate::decide::choice::place::possible_assignee::PossibleAssignee;

const SERVING: Standing = Standing::SERVING;
const UNKNOWN: Standing = Takes(Service::Unknown);
const PARTIAL: Standing = Takes(Service::Partial);
const ABSENT: Standing = Takes(Service::Absent);

/// Runs `assign` for the members a, b, c and so on, and returns the assignee of each table as one letter.
///
/// - `settled` has a small letter for a member to which tables may return, and a capital for one that has just failed.
/// - Each of `pools` is a number of tables and the letters of their local members.
/// - `before` has the letter of each table's current assignee, or a dash for none.
fn assigned(standings: &[Standing], settled: &str, pools: &[(usize, &str)], before: &str) -> String {
    let letters = |text: &str| text.chars().map(|letter| name(&letter.to_string())).collect::<Vec<_>>();
    let candidate = |(name, standing): (vipd_model::Name, &Standing)| PossibleAssignee {
        standing: *standing,
        service: match standing {
            Takes(service) => *service,
            Leaving => Service::Healthy,
            InDoubt | Out => Service::Down,
        },
        departure: (*standing == Leaving).then_some(Departure::Forced),
        drawbacks: Drawbacks::NONE,
        notice: Default::default(),
        keep: (*standing == InDoubt).then_some(Keep::InDoubt),
        hold: secs(settled.contains(&name.as_str().to_uppercase()).into()),
        return_wait: settled.contains(name.as_str()).then_some(secs(0)),
        has_stalled: false,
        name,
    };
    let members: Vec<PossibleAssignee> = letters("abcde").into_iter().zip(standings).map(candidate).collect();
    let mut tables = (0..).map(|n| table(&format!("rtb-{n:02}")));
    let pool = |(count, locals): &(usize, &str)| Pool {
        resources: tables.by_ref().take(*count).collect(),
        locals: letters(locals),
        returns: Returns::WhenFit,
    };
    let pools: Vec<Pool> = pools.iter().map(pool).collect();
    let resources = || pools.iter().flat_map(|pool| pool.resources.iter().cloned());
    let known = resources().zip(before.chars()).filter(|(_, letter)| *letter != '-');
    let before: Assignees = known.map(|(resource, letter)| (resource, name(&letter.to_string()))).collect();
    let (obstacle, owner) = (|_: &_, _: &_| Obstacle::None, name("a"));
    let next = |before: &Assignees| {
        assign(
            &pools,
            &Candidates {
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
    assert_eq!(assigned(&[SERVING, Out, SERVING], "ac", ZONES, "abbbbc"), "aacacc");
    assert_eq!(
        assigned(&[SERVING, Out, SERVING], "ac", &[(1, "a"), (2, "bc")], "abc"),
        "acc",
        "its own zone comes first"
    );
    assert_eq!(assigned(&[SERVING, Out], "a", ZONES, "abbbbc"), "aaaaaa", "c has left the group");
}

#[test]
fn tables_return_only_to_a_settled_member() {
    assert_eq!(assigned(&[SERVING; 3], "ac", ZONES, "aacacc"), "aacacc");
    assert_eq!(assigned(&[SERVING; 3], "abc", ZONES, "aacacc"), "abbbbc");
    assert_eq!(
        assigned(&[Out, SERVING, SERVING], "c", ZONES, "aacacc"),
        "cbcbcc",
        "unless their substitute fails"
    );
}

#[test]
fn a_member_gets_its_elastic_ip_back() {
    let all = &[(3, "abc")];
    assert_eq!(assigned(&[SERVING; 3], "", all, ""), "abc");
    for (standings, meanwhile) in
        [([Out, SERVING, SERVING], "bbc"), ([SERVING, Out, SERVING], "aac"), ([SERVING, SERVING, Out], "aba")]
    {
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
        (Out, ABSENT, true),
        (Out, Leaving, false),
        (Out, InDoubt, false),
        (Out, Out, false),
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
    assert_eq!(assigned(&[SERVING, SERVING, Out], "aB", &[(2, "abc")], "ac"), "aa", "in spite of its load");
    assert_eq!(assigned(&[SERVING, SERVING, Out], "aB", &[(1, "bc")], "c"), "a", "in spite of its zone");
    assert_eq!(
        assigned(&[Out, SERVING, Out], "B", &[(1, "abc")], "c"),
        "b",
        "no hold keeps clients unserved"
    );
}
