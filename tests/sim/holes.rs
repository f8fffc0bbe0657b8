//! Faults that lead straight to one hole of FENCING.md, with its guard in. (`mutants` takes each out.)

use crate::chaos;
use crate::runner::{Tally, hold_until};
use crate::seat::Profile;
use crate::world::{Faults, Plan};

const SEEDS: u64 = 30;

fn hold(faults: Faults, profile: Option<Profile>, took_effect: impl Fn(&Tally) -> bool) {
    hold_until(SEEDS, &Plan { faults, profile, ..Plan::default() }, took_effect);
}

#[test]
fn holes_2_and_3_restarts_and_a_rolling_change_of_lease_lengths() {
    hold(chaos::restarts, None, |tally| tally.is_frequent("restart with other timings"));
}

#[test]
fn hole_5_an_owner_that_loses_the_lease_and_owns_again_while_a_call_is_on_its_way() {
    hold(chaos::there_and_back, Some(Profile::Fast), |tally| {
        tally.has_happened("call dropped with its lease")
    });
}

#[test]
fn hole_7_transfers_of_which_nobody_knows_any_more() {
    hold(chaos::failed_transfers, None, |tally| tally.is_frequent("transfer to a member that dies"));
}

#[test]
fn hole_8_power_failures_on_slow_disks() {
    hold(chaos::power_failures, None, |tally| tally.is_frequent("restart of all"));
}

#[test]
fn hole_8_two_leaders_entries_come_within_one_save_that_the_power_cuts_short() {
    hold(chaos::two_leaders_in_one_save, None, |tally| {
        tally.is_frequent("crash, unsaved lost") && tally.is_frequent("transfer")
    });
}

#[test]
fn hole_9_a_directory_is_emptied_behind_the_group() {
    hold(chaos::wipes, None, |tally| 3 * tally.count("wipe") >= tally.seeds);
}

#[test]
fn a_leader_that_some_do_not_hear_any_more_votes_for_nobody() {
    hold(chaos::heavy_loss, None, |tally| tally.is_frequent("message lost"));
}

#[test]
fn drained_members_do_not_own() {
    hold(chaos::drains, None, |tally| tally.is_frequent("drain"));
}

#[test]
fn hole_3_a_member_restarts_with_a_shorter_lease_than_it_granted() {
    hold(chaos::shortened, None, |tally| tally.is_frequent("restart with other timings"));
}

#[test]
fn a_leader_whose_permit_another_holds_open_votes_for_nobody() {
    hold(chaos::short_cuts, None, |tally| tally.is_frequent("owner cut off, but not from EC2"));
}

#[test]
fn hole_9_a_leader_that_is_cut_off_with_a_newcomer_while_the_voters_change() {
    let plan = Plan { faults: chaos::splits, newcomers: 1, ..Plan::default() };
    hold_until(SEEDS, &plan, |tally| {
        tally.is_frequent("leader and newcomer cut off") && tally.has_happened("member replaced")
    });
}

#[test]
fn hole_9_a_newcomer_that_is_emptied_leaves_no_directory_behind() {
    let plan = Plan { faults: chaos::emptied_newcomer, newcomers: 1, ..Plan::default() };
    hold_until(SEEDS, &plan, |tally| {
        tally.count("wipe") == tally.seeds && tally.count("member replaced") > tally.seeds / 2
    });
}

#[test]
fn hole_9_a_member_that_was_removed_takes_anothers_place_as_the_leader_dies() {
    let plan = Plan { faults: chaos::comes_back, newcomers: 1, ..Plan::default() };
    hold_until(10 * SEEDS, &plan, |tally| {
        ["member removed", "leader and newcomer cut off"]
            .iter()
            .all(|kind| 10 * tally.count(kind) > tally.seeds)
    });
}
