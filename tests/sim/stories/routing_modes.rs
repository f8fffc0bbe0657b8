//! Runs the stories of single routing again with zonal routing, with Elastic IPs, and with both.

use std::time::Duration;

use vipd_model::RoutingMode;

use crate::env_number;
use crate::simulator::chaos::{self, none};
use crate::simulator::conditions::Conditions;
use crate::simulator::ec2::SwapTrouble;
use crate::simulator::elastic_ips::ELASTIC_IPS;
use crate::simulator::runner::{OnViolation, Tally, are_seeds_chosen, run_seeds_with};
use crate::simulator::world::Plan;
use crate::stories::forwarding::{self, Fault};
use crate::stories::{Storyline, gray_failures, planned_moves};

/// The routing and the number of Elastic IPs.
const MODES: [(RoutingMode, usize); 3] = [
    (RoutingMode::Zonal, 0),
    (RoutingMode::Single, ELASTIC_IPS.len()),
    (RoutingMode::Zonal, ELASTIC_IPS.len()),
];

/// The default of `relay.limit_s`.
const RELAY_LIMIT: Duration = Duration::from_mins(10);

/// A follower's failing swaps matter only if the owner is lost and that follower is elected. With zonal routing that is
/// one seed in six.
const SEEDS_UNTIL_FAULT: usize = 50;

/// By default each plan runs once in each mode.
pub fn assert_holds_in_each_mode(plans: &[Plan]) {
    let seeds = env_number("VIPD_SIM_SEEDS").unwrap_or((MODES.len() * plans.len()) as u64);
    assert_seeds_hold(plans, env_number("VIPD_SIM_FROM").unwrap_or(0), seeds);
}

/// Runs each plan in each mode until one run includes all of the plan's kinds of fault. Seeds that are chosen by hand
/// skip that check.
fn assert_holds_with_faults<const N: usize>(cases: &[(Plan, [&str; N])]) {
    assert_chosen_hold_with_faults(cases, |_, _| true);
}

/// Like [`assert_holds_with_faults`], for the indexes of a plan and a mode that `is_chosen` accepts.
fn assert_chosen_hold_with_faults<const N: usize>(
    cases: &[(Plan, [&str; N])],
    is_chosen: fn(usize, usize) -> bool,
) {
    let plans: Vec<Plan> = cases.iter().map(|(plan, _)| plan.clone()).collect();
    if are_seeds_chosen() {
        return assert_holds_in_each_mode(&plans);
    }
    let pairs = MODES.len() * plans.len();
    for first in (0..pairs).filter(|pair| is_chosen(pair / MODES.len(), pair % MODES.len())) {
        let (_, kinds) = cases[first / MODES.len()];
        let has_faults = |seed: u64| {
            let tally = assert_seeds_hold(&plans, seed, 1);
            kinds.iter().all(|kind| tally.has_happened(kind))
        };
        let mut seeds = (first as u64..).step_by(pairs).take(SEEDS_UNTIL_FAULT);
        assert!(seeds.any(has_faults), "never happened with the plan and mode of seed {first}: {kinds:?}");
    }
}

/// The seeds cycle through the modes and then through the plans, so a seed alone identifies a run.
fn assert_seeds_hold(plans: &[Plan], from: u64, count: u64) -> Tally {
    let plan = |seed: u64| {
        let mut plan = plans[seed as usize / MODES.len() % plans.len()].clone();
        let setup = &mut plan.conditions.get_or_insert_with(|| Conditions::none(plan.seats)).setup;
        (setup.routing, setup.elastic_ips) = MODES[seed as usize % MODES.len()];
        plan
    };
    let tally = run_seeds_with(from, count, &plan, &[], OnViolation::Continue);
    assert!(tally.failed.is_empty(), "{tally}");
    tally
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn planned_moves_keep_connections() {
    assert_holds_in_each_mode(&[planned_moves::plan(planned_moves::LONG_LIMIT)]);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn clients_do_not_wait_for_ec2() {
    use Fault::*;
    let faults = [Haproxy, HaproxyWithoutEc2, DaemonAndHaproxy, DaemonCrashes, DaemonFreezes, WrongRoute];
    assert_holds_in_each_mode(&faults.map(forwarding::plan));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn an_owner_leaves_only_for_a_reason() {
    let stories = [
        Storyline::Pauses,
        Storyline::OnlyOneServes,
        Storyline::HostIsLost,
        Storyline::FollowerIsDenied,
        Storyline::OwnerLacksEc2,
    ];
    assert_holds_in_each_mode(&stories.map(|story| Plan { faults: none, story, ..Plan::default() }));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn each_gray_failure_holds_in_one_mode() {
    assert_gray_failures_hold(|plan, mode| plan % MODES.len() == mode);
}

#[test]
#[ignore = "release: the other two modes take more than a minute"]
fn gray_failures_hold_in_the_other_modes() {
    assert_gray_failures_hold(|plan, mode| plan % MODES.len() != mode);
}

fn assert_gray_failures_hold(is_chosen: fn(usize, usize) -> bool) {
    let cases = [
        (gray_failures::slow_leader(), "message on a slow link"),
        (gray_failures::slow_followers(600), "save on a slow disk"),
        (gray_failures::failing_swaps(SwapTrouble::Unavailable), "swap answered with 503"),
        (gray_failures::failing_swaps(SwapTrouble::Timeout), "swap never answered"),
        (gray_failures::failing_swaps(SwapTrouble::NotApplied), "swap accepted, not applied"),
        (gray_failures::throttled_reads(), "read throttled"),
        (gray_failures::witness_between(), "message into a lasting cut"),
        (gray_failures::slow_target(gray_failures::DISK_KNOWN_AFTER), "save on a slow disk"),
        (gray_failures::half_done_in_pause(), "host lost in a pause"),
    ];
    // A run counts as a "gray failure" only if some member could serve.
    let cases = cases.map(|(plan, kind)| (Plan { relay_limit: RELAY_LIMIT, ..plan }, [kind, "gray failure"]));
    assert_chosen_hold_with_faults(&cases, is_chosen);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn futile_turns_come_to_rest() {
    let plan = Plan { relay_limit: RELAY_LIMIT, ..gray_failures::futile_turns() };
    assert_holds_with_faults(&[(plan, ["swap rejected as invalid", "rest despite a lasting trouble"])]);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn troubled_transfers_keep_clients_served() {
    assert_holds_with_faults(&[
        (gray_failures::story_plan(Storyline::TransferFails), ["election after a failed transfer"]),
        (gray_failures::story_plan(Storyline::ThereAndBack), ["EC2 throttles"]),
        (gray_failures::story_plan(Storyline::SlowRoundTrips), ["bad network"]),
    ]);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn the_group_survives_the_owners_host_faults() {
    assert_holds_with_faults(&[
        (gray_failures::story_plan(Storyline::OwnerReboots), ["crash, unsaved lost"]),
        (gray_failures::story_plan(Storyline::OwnerIsDeposed), ["message into a lasting cut"]),
        (gray_failures::story_plan(Storyline::DiskHangs), ["sync on a hung disk"]),
    ]);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_wiped_member_rejoins_despite_elections() {
    assert_holds_in_each_mode(
        &[Storyline::ElectionDuringJoin, Storyline::RestartDuringJoin].map(gray_failures::story_plan),
    );
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn failing_failbacks_get_rarer() {
    assert_holds_in_each_mode(&[gray_failures::failing_failbacks()]);
}

#[test]
fn the_fence_holds_for_each_hole() {
    let of_founders = [
        chaos::calls_in_flight,
        chaos::closed_peer_port,
        chaos::drains,
        chaos::failed_transfers,
        chaos::false_ends,
        chaos::heavy_loss,
        chaos::power_failures,
        chaos::restarts,
        chaos::brief_partitions,
        chaos::shortened_leases,
        chaos::lease_lost_and_regained,
        chaos::two_leaders_in_one_save,
        chaos::wipes,
    ];
    let with_newcomer =
        [chaos::removed_member_returns, chaos::emptied_newcomer, chaos::partitions_with_newcomer];
    let of_founders = of_founders.map(|faults| Plan { faults, ..Plan::default() });
    let with_newcomer = with_newcomer.map(|faults| Plan { faults, newcomers: 1, ..Plan::default() });
    assert_holds_in_each_mode(&[&of_founders[..], &with_newcomer].concat());
}
