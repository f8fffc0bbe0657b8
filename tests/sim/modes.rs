//! Runs the stories of single routing again with zonal routing, with Elastic IPs, and with both.

use std::time::Duration;

use vipd_model::Routing;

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
const SEEDS_UNTIL_FAULT: usize = 50;

/// By default each plan runs once in each mode.
pub fn hold_in_each_mode(plans: &[Plan]) {
    let seeds = setting("VIPD_SIM_SEEDS").unwrap_or((MODES.len() * plans.len()) as u64);
    hold_seeds(plans, setting("VIPD_SIM_FROM").unwrap_or(0), seeds);
}

/// Runs each plan in each mode until one run has all of its kinds of fault. Seeds that are chosen by hand run without that
/// check.
fn hold_with_faults<const N: usize>(cases: &[(Plan, [&str; N])]) {
    let plans: Vec<Plan> = cases.iter().map(|(plan, _)| plan.clone()).collect();
    if ["VIPD_SIM_SEED", "VIPD_SIM_SEEDS", "VIPD_SIM_FROM"].into_iter().any(|name| setting(name).is_some()) {
        return hold_in_each_mode(&plans);
    }
    let pairs = MODES.len() * plans.len();
    for first in 0..pairs {
        let (_, kinds) = cases[first / MODES.len()];
        let has_faults = |seed: u64| {
            let tally = hold_seeds(&plans, seed, 1);
            kinds.iter().all(|kind| tally.has_happened(kind))
        };
        let mut seeds = (first as u64..).step_by(pairs).take(SEEDS_UNTIL_FAULT);
        assert!(seeds.any(has_faults), "never happened with the plan and mode of seed {first}: {kinds:?}");
    }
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
        Notice::OnlyOneServes,
        Notice::HostIsLost,
        Notice::FollowerIsDenied,
        Notice::OwnerLacksEc2,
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
        (findings::throttled_reads(), "read throttled"),
        (findings::witness_between(), "message into a lasting cut"),
        (findings::slow_target(findings::DISK_KNOWN_AFTER), "save on a slow disk"),
        (findings::half_done_in_pause(), "host lost in a pause"),
    ];
    // A run counts as a "gray failure" only if some member could serve.
    hold_with_faults(
        &cases.map(|(plan, kind)| (Plan { relay_limit: RELAY_LIMIT, ..plan }, [kind, "gray failure"])),
    );
}

#[test]
fn futile_turns_come_to_rest() {
    let plan = Plan { relay_limit: RELAY_LIMIT, ..findings::futile_turns() };
    hold_with_faults(&[(plan, ["swap rejected as invalid", "rest despite a lasting trouble"])]);
}

#[test]
fn troubled_transfers_keep_clients_served() {
    hold_with_faults(&[
        (findings::story_plan(Notice::TransferFails), ["election after a failed transfer"]),
        (findings::story_plan(Notice::ThereAndBack), ["EC2 throttles"]),
        (findings::story_plan(Notice::SlowRoundTrips), ["bad network"]),
    ]);
}

#[test]
fn the_group_recovers_from_faults_of_the_owners_host() {
    hold_with_faults(&[
        (findings::story_plan(Notice::OwnerReboots), ["crash, unsaved lost"]),
        (findings::story_plan(Notice::OwnerIsDeposed), ["message into a lasting cut"]),
        (findings::story_plan(Notice::DiskHangs), ["sync on a hung disk"]),
    ]);
}

#[test]
fn an_emptied_member_joins_although_the_leader_changes() {
    hold_in_each_mode(&[Notice::ElectionDuringJoin, Notice::RestartDuringJoin].map(findings::story_plan));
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
