//! Runs a whole group in virtual time. A seed determines the run. The engine, ledger, transport and fence are the
//! shipped code, while the disk, network, kernel and EC2 are models (docs/internals/SIMULATION.md).
//!
//! ```text
//!   simulator    the members, the models around them, and the faults
//!   checks       the referee, and the judges of what clients get
//!   invariants   the properties that the referee checks, one in each file
//!   stories      the scenarios and their tests, by subject
//!   routine      the table of routine work
//!   mutants      removes each guard, and expects a property to break
//!   search       looks for violations in further seeds
//! ```
//!
//! This file tests the ordinary seeds. `./cluster/scripts/sim.sh` runs everything.

#![allow(clippy::expect_used, clippy::indexing_slicing, reason = "tests")]

mod checks;
mod invariants;
mod mutants;
mod routine;
mod search;
mod simulator;
mod stories;

use std::ops::Range;

use crate::checks::referee::Transcript;
use crate::simulator::conditions::{Conditions, PERMISSIONS_KNOWN_AFTER};
use crate::simulator::failover::Death;
use crate::simulator::runner::{OnViolation, run_seeds_with, seeds_in_this_tier};
use crate::simulator::world::{Plan, run};

/// With glibc's allocator, a seed would spend a fifth of its time on allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Reads a number from an environment variable, which `cluster/scripts/sim.sh` sets.
fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// The line that marks the end of a printed transcript.
const TRANSCRIPT_END: &str = "end of the transcript";

/// Replays `seed` in another process, and returns its transcript.
fn replay_in_new_process(seed: u64) -> Vec<String> {
    let mut again = std::process::Command::new(std::env::current_exe().expect("this program"));
    // With one thread, the test's name would share a line with the transcript.
    again
        .args(["replay", "--ignored", "--exact", "--nocapture", "--test-threads=2"])
        .env("VIPD_SIM_SEED", seed.to_string())
        .env("VIPD_SIM_WHOLE", "1");
    let output = again.output().expect("it runs");
    let text = String::from_utf8(output.stdout).expect("text");
    let lines = text.lines().skip_while(|line| !line.contains(" Conditions { "));
    lines.take_while(|line| *line != TRANSCRIPT_END).map(ToOwned::to_owned).collect()
}

fn assert_same(expected: &[String], found: &[String]) {
    for (a, b) in expected.iter().zip(found) {
        assert_eq!(a, b);
    }
    assert_eq!(expected.len(), found.len());
}

#[test]
#[ignore = "release: it takes many runs; sim.sh --stories runs it too"]
fn a_seed_replays_byte_for_byte() {
    // These seeds cover groups of three members, three with a newcomer, and five.
    for seed in [7, 8, 9, 10, 12] {
        let once = run(seed, &Plan::of_seed(seed), Transcript::Whole).transcript;
        let messages = |what: &str| once.iter().filter(|line| line.contains(what)).count();
        assert!(messages(" asks Append ") > 200 && messages(" answers ") > 200);
        assert_same(&once, &replay_in_new_process(seed));
        assert!(once != run(seed + 100, &Plan::of_seed(seed), Transcript::Whole).transcript);
    }
}

#[test]
#[ignore = "release: it takes many runs; sim.sh --stories runs it too"]
fn the_codec_changes_no_run() {
    for seed in 0..10 {
        let transcript =
            |uses_codec| run(seed, &Plan { uses_codec, ..Plan::of_seed(seed) }, Transcript::Whole).transcript;
        assert_same(&transcript(false), &transcript(true));
    }
}

#[test]
fn the_first_seeds_hold() {
    assert_seeds_hold(0, 16);
}

#[test]
#[ignore = "release: it takes many runs; sim.sh --stories runs it too"]
fn the_next_seeds_hold() {
    assert_seeds_hold(16, 44);
}

fn assert_seeds_hold(from: u64, count: u64) {
    let tally = run_seeds_with(from, count, &Plan::of_seed, &[], OnViolation::Continue);
    assert!(tally.failed.is_empty() && tally.claims > tally.seeds, "{tally}");
}

#[test]
#[ignore = "release: it takes a thousand seeds to cover every kind of fault"]
fn many_seeds_hold() {
    let from = env_number("VIPD_SIM_FROM").unwrap_or(0);
    let seeds = env_number("VIPD_SIM_SEEDS").unwrap_or(1_000);
    let tally = run_seeds_with(from, seeds, &Plan::of_seed, &[], OnViolation::Continue);
    println!("{tally}");
    assert_eq!(tally.seeds, seeds);
    assert!(tally.failed.is_empty(), "{} seeds with a violation", tally.failed.len());
    assert_seeds_hold_until_faults_happen(tally.missing(), from + seeds..from + 4 * seeds);
    let (replayed, resumed) = tally.replayed;
    assert!(replayed >= tally.claims, "{replayed} entries were replayed, of {} claims alone", tally.claims);
    assert!(resumed * 100 <= replayed, "the replay resumed from a member's ledger {resumed} times");
    assert!(tally.failed_saves > 0, "no save failed");
    assert!(tally.served.len() as u64 * 10 >= seeds, "{} runs with lasting trouble", tally.served.len());
    let (all, one) =
        (tally.elections.values().sum::<u64>(), tally.elections.get(&1).copied().unwrap_or_default());
    assert!((all - one) * 20 <= all, "{} of {all} failovers took more than one election", all - one);
    assert!(
        Death::ALL.iter().all(|death| tally.failovers.contains_key(death)),
        "some way of losing the owner was never timed"
    );
}

/// Runs `seeds` in order until each of the `missing` kinds of fault has happened.
///
/// The rarest kinds take effect in only a few of a thousand seeds, so a fixed range can miss one by chance.
fn assert_seeds_hold_until_faults_happen(mut missing: Vec<&str>, seeds: Range<u64>) {
    const BATCH: u64 = 100;
    for from in seeds.clone().step_by(BATCH as usize) {
        if missing.is_empty() {
            break;
        }
        let count = BATCH.min(seeds.end - from);
        let tally = run_seeds_with(from, count, &Plan::of_seed, &[], OnViolation::Continue);
        assert!(tally.failed.is_empty(), "{tally}");
        let counts: Vec<_> = missing.iter().map(|kind| (kind, tally.count(kind))).collect();
        println!("the missing faults in {count} more seeds from {from} on: {counts:?}");
        missing.retain(|kind| !tally.has_happened(kind));
    }
    assert!(missing.is_empty(), "faults that never happened: {missing:?}");
}

/// Few ordinary seeds cover known denials, because the members need minutes to learn which tables EC2 denies them.
#[test]
#[ignore = "release: it takes many runs; sim.sh --stories runs it too"]
fn known_denials_hold() {
    let plan = |seed: u64| {
        let is_denied = |plan: &Plan| plan.conditions.as_ref().is_some_and(Conditions::has_denial);
        let mut plan =
            (seed * 1_000..).map(Plan::single_of_seed).find(is_denied).expect("a plan with a denial");
        plan.conditions.iter_mut().for_each(|conditions| conditions.known_for = PERMISSIONS_KNOWN_AFTER);
        plan
    };
    let tally = run_seeds_with(
        0,
        env_number("VIPD_SIM_SEEDS").unwrap_or(seeds_in_this_tier(40)),
        &plan,
        &[],
        OnViolation::Continue,
    );
    assert!(tally.failed.is_empty(), "{tally}");
}

#[test]
#[ignore = "by hand: prints one seed's transcript: ./cluster/scripts/sim.sh --seed N"]
fn replay() {
    let seed = env_number("VIPD_SIM_SEED").expect("VIPD_SIM_SEED");
    // Only a comparison of two transcripts needs every message. A person wants just the events.
    let whole = env_number("VIPD_SIM_WHOLE").is_some();
    let kept = if whole { Transcript::Whole } else { Transcript::Lines };
    let report = run(seed, &Plan::of_seed(seed), kept);
    for line in &report.transcript {
        println!("{line}");
    }
    println!("{TRANSCRIPT_END}");
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
}
