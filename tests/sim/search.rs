//! Searches for violations. It mostly draws the cases that are likeliest to reveal bugs: lasting troubles in groups
//! with zonal routing or Elastic IPs.

use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use vipd_model::RoutingMode;

use crate::checks::budget::Class;
use crate::env_number;
use crate::simulator::chaos::{self, none};
use crate::simulator::conditions::{Conditions, Setup};
use crate::simulator::runner::{OnViolation, Tally, run_seed_sequence, run_seeds_with};
use crate::simulator::world::Plan;
use crate::stories::restored_backups::{self, Third};
use crate::stories::{Storyline, needless_moves};

/// One seed in eight is an ordinary seed, one in 64 only pauses hosts, and one in 64 restores a majority. The others have
/// lasting troubles, and two in eight have overlapping faults first.
fn plan(seed: u64) -> Plan {
    if seed % 64 == 62 {
        return needless_moves::plan_with_pauses(seed / 64);
    }
    if seed % 64 == 61 {
        return restored_backups::plan(if seed % 256 == 61 { Third::Runs } else { Third::IsDown });
    }
    if seed % 8 == 7 {
        return Plan::of_seed(seed / 8);
    }
    let rng = &mut SmallRng::seed_from_u64(seed ^ 0x7365_656b);
    let is_assigned = |setup: Setup| setup.routing == RoutingMode::Zonal || setup.elastic_ips > 0;
    let (needs_assignment, may_exceed_budget) = (rng.random_ratio(3, 4), rng.random_ratio(1, 10));
    let is_wanted = |conditions: &Conditions| {
        conditions.lasting_faults().is_some_and(|faults| faults.class < Class::Many || may_exceed_budget)
            && is_assigned(conditions.setup) == needs_assignment
    };
    let mut plans = std::iter::repeat_with(|| Plan::of_seed(rng.random()));
    let plan = plans.find(|plan| plan.conditions.as_ref().is_some_and(is_wanted)).expect("endless plans");
    if seed % 8 < 2 {
        return Plan { faults: chaos::all_faults_and_pauses, story: Storyline::HealingOnly, ..plan };
    }
    Plan { faults: none, fault_duration: Duration::from_secs(2), story: Storyline::HealingOnly, ..plan }
}

/// The seeds from `VIPD_SIM_FROM` on. With `VIPD_SIM_FAULT`, only those with a lasting fault whose name contains that
/// text.
fn seeds() -> impl Iterator<Item = u64> + Send {
    let words = std::env::var("VIPD_SIM_FAULT").ok();
    let has_fault = |seed: u64, words: &str| {
        let faults = plan(seed).conditions.and_then(|conditions| conditions.lasting_faults());
        faults.is_some_and(|faults| faults.names.iter().any(|name| name.contains(words)))
    };
    if let Some(words) = &words {
        assert!((0..2_000).any(|seed| has_fault(seed, words)), "no fault has \"{words}\" in its name");
    }
    let all = env_number("VIPD_SIM_FROM").unwrap_or(0)..;
    all.filter(move |seed| words.as_ref().is_none_or(|words| has_fault(*seed, words)))
}

fn assert_holds(tally: &Tally) {
    println!("{tally}");
    assert!(tally.seeds > 0 && tally.moves > 0, "the seeds have tested nothing");
    assert!(tally.failed.is_empty(), "{} seeds with a violation", tally.failed.len());
}

#[test]
fn the_first_seeds_hold() {
    assert_holds(&run_seeds_with(0, 8, &plan, &[], OnViolation::Continue));
}

#[test]
#[ignore = "release: it takes many runs; sim.sh --stories runs it too"]
fn the_next_seeds_hold() {
    assert_holds(&run_seeds_with(8, 32, &plan, &[], OnViolation::Continue));
}

#[test]
#[ignore = "release: it searches for five minutes, or as ./cluster/scripts/sim.sh --search MINUTES says"]
fn finds_nothing() {
    let end = Instant::now() + Duration::from_secs(60 * env_number("VIPD_SIM_MINUTES").unwrap_or(5));
    assert_holds(&run_seed_sequence(
        seeds().take_while(|_| Instant::now() < end),
        &plan,
        &[],
        OnViolation::Continue,
    ));
}

#[test]
#[ignore = "by hand: the same seeds before and after a change: ./cluster/scripts/sim.sh --figures SEEDS"]
fn figures() {
    let count = env_number("VIPD_SIM_SEEDS").expect("VIPD_SIM_SEEDS") as usize;
    assert_holds(&run_seed_sequence(seeds().take(count), &plan, &[], OnViolation::Continue));
}
