//! Tests that each aim faults at one hole of FENCING.md, with all guards enabled. `mutants.rs` disables the guards.

use crate::simulator::chaos;
use crate::simulator::member::Profile;
use crate::simulator::runner::{Tally, assert_holds_with_effect};
use crate::simulator::world::{Faults, Plan};

const SEEDS: u64 = 30;

fn assert_holds(faults: Faults, profile: Option<Profile>, took_effect: impl Fn(&Tally) -> bool) {
    assert_holds_with_effect(SEEDS, &Plan { faults, profile, ..Plan::default() }, took_effect);
}

/// The restarts also change the members' lease lengths.
#[test]
fn holes_2_and_3_promises_survive_restarts() {
    assert_holds(chaos::restarts, None, |tally| tally.is_frequent("restart with other timings"));
}

#[test]
fn hole_5_a_regained_lease_revives_no_call() {
    assert_holds(chaos::lease_lost_and_regained, Some(Profile::Fast), |tally| {
        tally.has_happened("call dropped with its lease")
    });
}

#[test]
fn hole_7_a_forgotten_transfer_is_safe() {
    assert_holds(chaos::failed_transfers, None, |tally| tally.is_frequent("transfer to a member that dies"));
}

#[test]
fn hole_8_power_failures_lose_nothing_acknowledged() {
    assert_holds(chaos::power_failures, None, |tally| tally.is_frequent("restart of all"));
}

/// The power fails during a save that covers the entries of two leaders.
#[test]
fn hole_8_an_interrupted_save_loses_nothing_acknowledged() {
    assert_holds(chaos::two_leaders_in_one_save, None, |tally| {
        tally.is_frequent("crash, unsaved lost") && tally.is_frequent("transfer")
    });
}

#[test]
fn hole_9_a_wipe_loses_no_committed_entry() {
    assert_holds(chaos::wipes, None, |tally| 3 * tally.count("wipe") >= tally.seeds);
}

#[test]
fn a_leader_refuses_votes_under_heavy_loss() {
    assert_holds(chaos::heavy_loss, None, |tally| tally.is_frequent("message lost"));
}

#[test]
fn drained_members_never_claim_the_vip() {
    assert_holds(chaos::drains, None, |tally| tally.is_frequent("drain"));
}

#[test]
fn hole_3_a_promise_outlasts_a_shortened_lease() {
    assert_holds(chaos::shortened_leases, None, |tally| tally.is_frequent("restart with other timings"));
}

#[test]
fn a_leader_with_a_permit_refuses_votes() {
    assert_holds(chaos::brief_partitions, None, |tally| tally.is_frequent("owner cut off, but not from EC2"));
}

#[test]
fn hole_9_a_partition_during_replacement_is_safe() {
    let plan = Plan { faults: chaos::partitions_with_newcomer, newcomers: 1, ..Plan::default() };
    assert_holds_with_effect(SEEDS, &plan, |tally| {
        tally.is_frequent("leader and newcomer cut off") && tally.has_happened("member replaced")
    });
}

#[test]
fn hole_9_a_wiped_newcomer_leaves_no_stale_incarnation() {
    let plan = Plan { faults: chaos::emptied_newcomer, newcomers: 1, ..Plan::default() };
    assert_holds_with_effect(SEEDS, &plan, |tally| {
        tally.count("wipe") == tally.seeds && tally.count("member replaced") > tally.seeds / 2
    });
}

#[test]
fn hole_9_a_removed_member_rejoins_during_failover() {
    let plan = Plan { faults: chaos::removed_member_returns, newcomers: 1, ..Plan::default() };
    assert_holds_with_effect(10 * SEEDS, &plan, |tally| {
        ["member removed", "leader and newcomer cut off"]
            .iter()
            .all(|kind| 10 * tally.count(kind) > tally.seeds)
    });
}
