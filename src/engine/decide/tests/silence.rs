//! A leader without a lease pauses its appends, so that the others can elect a new one.

use super::world::*;
use crate::decide::*;

/// Runs for eight seconds without acknowledgements, and returns the start and end of each silence in milliseconds.
fn silences(mut w: World) -> Vec<(u128, u128)> {
    let lost = w.now;
    w.hands.acknowledge = false;
    w.run(secs(8));
    let silence = |(at, effect): &(_, Effect)| match effect {
        Effect::PauseHeartbeats { until, .. } => {
            Some([*at, *until].map(|time| time.since(lost).as_millis()).into())
        }
        _ => None,
    };
    w.past_effects.iter().filter_map(silence).collect()
}

#[test]
fn a_leader_without_a_lease_falls_silent_repeatedly() {
    assert_eq!(silences(World::steady()), [(3_200, 4_000), (7_000, 7_800)]);
}

#[test]
fn an_isolated_leader_keeps_sending() {
    assert_eq!(silences(World::steady().without_others()), []);
}

#[test]
fn the_leader_of_two_members_keeps_sending() {
    assert_eq!(silences(World::steady_with(|s| s.members.truncate(2))), []);
}
