//! Runs the stories of single routing again with zonal routing, with Elastic IPs, and with both.

use std::time::Duration;

use vipd::model::Routing;

use crate::conditions::Conditions;
use crate::ec2::SwapTrouble;
use crate::elastic::ELASTIC_IPS;
use crate::forwarding::{self, Fault};
use crate::gray::findings;
use crate::runner::{After, Tally, many_by};
use crate::stories::{Notice, none};
use crate::world::Plan;
use crate::{chaos, moves, setting};

/// The routing and the number of Elastic IPs.
const MODES: [(Routing, usize); 3] =
    [(Routing::Zonal, 0), (Routing::Single, ELASTIC_IPS.len()), (Routing::Zonal, ELASTIC_IPS.len())];

/// The default of `relay.limit_s`.
const RELAY_LIMIT: Duration = Duration::from_secs(600);

/// A follower's failing swaps matter only if the owner is lost and that follower is elected. With zonal routing that is
/// one seed in six.
const SEEDS_UNTIL_EFFECT: usize = 50;

/// By default each plan runs once in each mode.
pub fn hold_in_each_mode(plans: &[Plan]) {
    let seeds = setting("VIPD_SIM_SEEDS").unwrap_or((MODES.len() * plans.len()) as u64);
    hold_seeds(plans, setting("VIPD_SIM_FROM").unwrap_or(0), seeds);
}

/// Each plan comes with the kind of fault that it is about, and runs in each mode until that fault has had an effect.
fn hold_with_effect(cases: &[(Plan, &str)]) {
    let plans: Vec<Plan> = cases.iter().map(|(plan, _)| plan.clone()).collect();
    let are_seeds_chosen = setting("VIPD_SIM_SEED").or(setting("VIPD_SIM_SEEDS")).is_some();
    if are_seeds_chosen {
        return hold_in_each_mode(&plans);
    }
    let pairs = MODES.len() * plans.len();
    let mut missed = Vec::new();
    for pair in 0..pairs {
        let (_, kind) = cases[pair / MODES.len()];
        let mut seeds = (pair as u64..).step_by(pairs).take(SEEDS_UNTIL_EFFECT);
        if !seeds.any(|seed| hold_seeds(&plans, seed, 1).has_happened(kind)) {
            missed.push((kind, MODES[pair % MODES.len()]));
        }
    }
    assert!(missed.is_empty(), "faults that never happened: {missed:?}");
}

/// The seeds take the modes in turn, and then the plans, so a seed alone identifies a run.
fn hold_seeds(plans: &[Plan], from: u64, count: u64) -> Tally {
    let plan = |seed: u64| {
        let mut plan = plans[seed as usize / MODES.len() % plans.len()].clone();
        let setup = &mut plan.conditions.get_or_insert_with(|| Conditions::none(plan.seats)).setup;
        (setup.routing, setup.elastic_ips) = MODES[seed as usize % MODES.len()];
        plan
    };
    let tally = many_by(from, count, &plan, &[], After::GoOn);
    assert!(tally.failed.is_empty(), "{tally}");
    tally
}

#[test]
fn planned_moves_keep_connections() {
    hold_in_each_mode(&[moves::plan(moves::LONG)]);
}

#[test]
fn clients_do_not_wait_for_ec2() {
    use Fault::*;
    let faults = [Haproxy, HaproxyWithoutEc2, DaemonAndHaproxy, DaemonCrashes, DaemonFreezes, WrongRoute];
    hold_in_each_mode(&faults.map(forwarding::plan));
}

#[test]
fn an_owner_leaves_only_for_a_reason() {
    let stories = [
        Notice::Pauses,
        Notice::PolicyIsCorrected,
        Notice::OnlyOneServes,
        Notice::HostIsLost,
        Notice::FollowerIsDenied,
        Notice::OwnerIsDenied,
        Notice::OthersAreUnknown,
    ];
    hold_in_each_mode(&stories.map(|story| Plan { faults: none, story, ..Plan::default() }));
}

#[test]
fn clients_are_served_in_gray_failures() {
    let cases = [
        (findings::slow_leader(), "message on a slow link"),
        (findings::slow_followers(600), "save on a slow disk"),
        (findings::failing_swaps(SwapTrouble::Unavailable), "swap answered with 503"),
        (findings::failing_swaps(SwapTrouble::Timeout), "swap never answered"),
        (findings::failing_swaps(SwapTrouble::NotApplied), "swap accepted, not applied"),
        (findings::futile_turns(), "swap rejected as invalid"),
        (findings::throttled_reads(), "read throttled"),
        (findings::witness_between(), "message into a lasting cut"),
        (findings::slow_target(findings::DISK_KNOWN_AFTER), "save on a slow disk"),
        (findings::half_done_in_pause(), "host lost in a pause"),
    ];
    hold_with_effect(&cases.map(|(plan, kind)| (Plan { relay_limit: RELAY_LIMIT, ..plan }, kind)));
}

#[test]
fn troubled_transfers_keep_clients_served() {
    hold_with_effect(&[
        (findings::story_plan(Notice::TransferFails), "election after a failed transfer"),
        (findings::story_plan(Notice::ThereAndBack), "EC2 throttles"),
        (findings::story_plan(Notice::SlowRoundTrips), "bad network"),
    ]);
}

#[test]
fn the_group_recovers_from_faults_of_the_owners_host() {
    hold_with_effect(&[
        (findings::story_plan(Notice::OwnerReboots), "crash, unsaved lost"),
        (findings::story_plan(Notice::OwnerIsDeposed), "message into a lasting cut"),
        (findings::story_plan(Notice::DiskHangs), "sync on a hung disk"),
    ]);
}

#[test]
fn failing_failbacks_get_rarer() {
    hold_in_each_mode(&[findings::failing_failbacks()]);
}

#[test]
fn the_fence_holds_against_the_faults_of_each_hole() {
    let of_founders = [
        chaos::calls_in_the_air,
        chaos::deaf_member,
        chaos::drains,
        chaos::failed_transfers,
        chaos::false_ends,
        chaos::heavy_loss,
        chaos::power_failures,
        chaos::restarts,
        chaos::short_cuts,
        chaos::shortened,
        chaos::there_and_back,
        chaos::two_leaders_in_one_save,
        chaos::wipes,
    ];
    let with_newcomer = [chaos::comes_back, chaos::emptied_newcomer, chaos::splits];
    let of_founders = of_founders.map(|faults| Plan { faults, ..Plan::default() });
    let with_newcomer = with_newcomer.map(|faults| Plan { faults, newcomers: 1, ..Plan::default() });
    hold_in_each_mode(&[&of_founders[..], &with_newcomer].concat());
}
