//! Runs the stories of single routing again with zonal routing, with Elastic IPs, and with both.

use std::time::Duration;

use vipd::model::Routing;

use crate::conditions::Conditions;
use crate::ec2::SwapTrouble;
use crate::elastic::ELASTIC_IPS;
use crate::forwarding::{self, Fault};
use crate::gray::findings;
use crate::runner::{After, many_by};
use crate::stories::{Notice, none};
use crate::world::Plan;
use crate::{chaos, moves, setting};

/// The routing and the number of Elastic IPs.
const MODES: [(Routing, usize); 3] =
    [(Routing::Zonal, 0), (Routing::Single, ELASTIC_IPS.len()), (Routing::Zonal, ELASTIC_IPS.len())];

/// The default of `relay.limit_s`.
const RELAY_LIMIT: Duration = Duration::from_secs(600);

/// The seeds take the modes in turn, and then the plans, so a seed alone identifies a run. By default each pair runs once.
pub fn hold_in_each_mode(plans: &[Plan]) {
    let plan = |seed: u64| {
        let mut plan = plans[seed as usize / MODES.len() % plans.len()].clone();
        let setup = &mut plan.conditions.get_or_insert_with(|| Conditions::none(plan.seats)).setup;
        (setup.routing, setup.elastic_ips) = MODES[seed as usize % MODES.len()];
        plan
    };
    let seeds = setting("VIPD_SIM_SEEDS").unwrap_or((MODES.len() * plans.len()) as u64);
    let tally = many_by(setting("VIPD_SIM_FROM").unwrap_or(0), seeds, &plan, &[], After::GoOn);
    assert!(tally.failed.is_empty(), "{tally}");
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
    let plans = [
        findings::slow_leader(),
        findings::slow_followers(600),
        findings::failing_swaps(SwapTrouble::Unavailable),
        findings::failing_swaps(SwapTrouble::Timeout),
        findings::failing_swaps(SwapTrouble::NotApplied),
        findings::futile_turns(),
        findings::throttled_reads(),
        findings::witness_between(),
        findings::slow_target(findings::DISK_KNOWN_AFTER),
        findings::half_done_in_pause(),
    ];
    hold_in_each_mode(&plans.map(|plan| Plan { relay_limit: RELAY_LIMIT, ..plan }));
}

#[test]
fn troubled_transfers_keep_clients_served() {
    let stories = [Notice::TransferFails, Notice::ThereAndBack, Notice::SlowRoundTrips];
    hold_in_each_mode(&stories.map(findings::story_plan));
}

#[test]
fn the_group_recovers_from_faults_of_the_owners_host() {
    let stories = [Notice::OwnerReboots, Notice::OwnerIsDeposed, Notice::DiskHangs];
    hold_in_each_mode(&stories.map(findings::story_plan));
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
