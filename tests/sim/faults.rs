//! Cases of FAULTS.md that virtual time shows best, by number.

use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;

use crate::chaos::{self, Act, Schedule};
use crate::conditions::{Conditions, LastFault, Trouble};
use crate::disk::DiskWeather;
use crate::modes::hold_in_each_mode;
use crate::runner::{Tally, hold, hold_until};
use crate::stories::{self, Notice};
use crate::wires::Weather;
use crate::world::{Clocks, Faults, Plan};

const SEEDS: u64 = 40;

fn unmoved(faults: Faults, took_effect: impl Fn(&Tally) -> bool) {
    let plan = Plan { faults, story: Notice::Unmoved, ..Plan::default() };
    hold_in_each_mode(std::slice::from_ref(&plan));
    hold_until(SEEDS, &plan, took_effect);
}

#[test]
fn fault_17_an_fsync_of_two_seconds_moves_nothing() {
    fn slow(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
        let mut s = Schedule::default();
        let seat = rng.random_range(0..seats);
        let weather = DiskWeather { fsync_us: (2_000_000, 2_000_000), fails: false };
        s.add(from, Act::Disk { seat, weather });
        // Something has to be written meanwhile.
        let mut at = from;
        while at < to {
            s.add(at, Act::RouteByHand { table: rng.random_range(0..3), seat });
            at += Duration::from_millis(2_500);
        }
        s
    }
    unmoved(slow, |tally| tally.is_frequent("save that took long"));
}

#[test]
fn fault_21_a_stepped_wall_clock_moves_nothing() {
    fn step(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
        let mut s = Schedule::default();
        let mut at = from;
        while at < to {
            let hour = 3_600_000;
            let by_ms = if rng.random_range(0..2) == 0 { hour } else { -hour };
            s.add(at, Act::StepWall { seat: rng.random_range(0..seats), by_ms });
            at += Duration::from_millis(500);
        }
        s
    }
    unmoved(step, |tally| tally.is_frequent("wall clock stepped"));
}

#[test]
fn fault_23_clock_rates_one_per_cent_apart_open_no_two_permits() {
    let plan = Plan { faults: chaos::calls_in_the_air, clocks: Clocks::Extreme, ..Plan::default() };
    hold_until(SEEDS, &plan, |tally| {
        tally.calls > 0 && tally.count("clock of another rate") >= 2 * tally.seeds
    });
}

#[test]
fn fault_25_an_owner_cut_off_from_its_members_calls_no_more() {
    let plan = Plan { faults: chaos::calls_in_the_air, ..Plan::default() };
    hold_until(SEEDS, &plan, |tally| {
        // Members also count the calls of which a byte had left.
        let unsent = tally.count("call dropped with its lease");
        assert!(tally.dropped >= unsent, "{unsent} dropped, {} counted by members", tally.dropped);
        unsent > 0
            && tally.has_happened("owner cut off, but not from EC2")
            && tally.has_happened("call stopped by the fence")
    });
}

#[test]
fn fault_27_loss_in_one_direction_only_moves_nothing() {
    fn one_way(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
        let mut s = Schedule::default();
        let mut at = from;
        while at < to {
            let seat = rng.random_range(0..seats);
            s.add(at, Act::CutOneWay { from: seat, to: (seat + rng.random_range(1..seats)) % seats });
            at += Duration::from_millis(rng.random_range(1_000..4_000));
            s.add(at, Act::HealWires);
            at += Duration::from_millis(500);
        }
        s
    }
    unmoved(one_way, |tally| tally.has_happened("message into a cut"));
}

#[test]
fn fault_28_a_link_that_flaps_for_five_minutes_moves_nothing() {
    fn flap(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
        let mut s = Schedule::default();
        let seat = rng.random_range(0..seats);
        let other = (seat + rng.random_range(1..seats)) % seats;
        let mut at = from;
        while at < to {
            s.add(at, Act::CutOneWay { from: seat, to: other });
            s.add(at, Act::CutOneWay { from: other, to: seat });
            s.add(at + Duration::from_millis(500), Act::HealWires);
            at += Duration::from_secs(1);
        }
        s
    }
    let safety = Duration::from_secs(300);
    hold_until(6, &Plan { faults: flap, story: Notice::Unmoved, safety, ..Plan::default() }, |tally| {
        tally.count("message into a cut") > 600 * tally.seeds
    });
}

#[test]
fn fault_29_loss_and_delay_make_no_second_owner_and_no_runaway_terms() {
    fn lossy(_: &mut SmallRng, _: usize, from: Duration, _: Duration) -> Schedule {
        let mut s = Schedule::default();
        let weather = Weather { latency_us: (90_000, 110_000), lost: 300, ..Weather::default() };
        s.add(from, Act::Wires(weather));
        s
    }
    let safety = Duration::from_secs(20);
    hold_until(SEEDS, &Plan { faults: lossy, story: Notice::Lossy, safety, ..Plan::default() }, |tally| {
        tally.is_frequent("message lost")
    });
}

#[test]
fn fault_30_duplicated_and_reordered_messages_move_nothing() {
    fn doubled(_: &mut SmallRng, _: usize, from: Duration, _: Duration) -> Schedule {
        let mut s = Schedule::default();
        let weather = Weather { latency_us: (200, 12_000), doubled: 700, ..Weather::default() };
        s.add(from, Act::Wires(weather));
        s
    }
    unmoved(doubled, |tally| tally.is_frequent("message doubled") && tally.overtook > tally.seeds);
}

#[test]
fn one_that_does_not_hear_the_owner_moves_nothing() {
    unmoved(chaos::one_cut_off, |tally| tally.is_frequent("one cut off from the owner"));
}

/// No request reaches one member of the group, and another is to leave.
#[test]
fn fault_86_a_closed_peer_port_and_a_removal_cost_no_quorum() {
    hold_until(SEEDS, &Plan { faults: chaos::deaf_member, ..Plan::default() }, |tally| {
        tally.is_frequent("request to a closed port")
    });
}

#[test]
fn a_member_that_is_wrong_about_its_leaders_end_moves_nothing() {
    fn misled(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
        let mut s = Schedule::default();
        let mut at = from + Duration::from_secs(1);
        let seat = rng.random_range(0..seats);
        for seat in [seat, (seat + 1) % seats] {
            s.add(at, Act::EndFalsely { seat });
            at += Duration::from_secs(3);
        }
        while at < to {
            s.add(at, Act::ResetLifelines);
            // Who was wrong hears the log again: its ledger is to be the same in the end.
            s.add(at, Act::RouteByHand { table: 0, seat });
            at += Duration::from_secs(2);
        }
        s
    }
    unmoved(misled, |tally| {
        tally.count("lifeline ends falsely") >= tally.seeds && tally.is_frequent("lifeline reset")
    });
}

#[test]
fn false_ends_beside_cuts_and_deaths_open_no_two_permits() {
    hold_until(SEEDS, &Plan { faults: chaos::false_ends, ..Plan::default() }, |tally| {
        tally.is_frequent("lifeline ends falsely")
            && tally.has_happened("one cut off from the owner")
            && tally.has_happened("lifeline ends")
    });
}

#[test]
fn fault_45_a_call_executed_up_to_ten_minutes_late_is_repaired_within_r() {
    hold_until(SEEDS, &Plan { faults: stories::none, story: Notice::LateCall, ..Plan::default() }, |tally| {
        tally.count("EC2 executes late") >= tally.seeds
            && tally.count("late write turns a route away") >= tally.seeds
    });
}

#[test]
fn members_without_ipv6_still_serve_the_other_vip() {
    let mut conditions = Conditions::none(Plan::default().seats);
    conditions.setup.vips = 2;
    (conditions.troubles, conditions.last) =
        ((0..3).map(|seat| Trouble::Ipv6Off { seat }).collect(), LastFault::Power);
    let plan = Plan { faults: stories::none, conditions: Some(conditions), ..Plan::default() };
    hold(SEEDS, &plan);
    hold_in_each_mode(&[plan]);
}
