//! The numbered cases of FAULTS.md that are best tested in virtual time.

use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;

use crate::simulator::chaos::{self, Act, Schedule};
use crate::simulator::conditions::{Conditions, LastFault, Trouble};
use crate::simulator::disk::DiskQuality;
use crate::simulator::network::NetworkQuality;
use crate::simulator::runner::{Tally, assert_holds, assert_holds_with_effect};
use crate::simulator::world::{Clocks, Faults, Plan};
use crate::stories::routing_modes::assert_holds_in_each_mode;
use crate::stories::{Storyline, gray_failures};

const SEEDS: u64 = 40;

fn assert_unmoved(faults: Faults, took_effect: impl Fn(&Tally) -> bool) {
    let plan = Plan { faults, story: Storyline::Unmoved, ..Plan::default() };
    assert_holds_in_each_mode(std::slice::from_ref(&plan));
    assert_holds_with_effect(SEEDS, &plan, took_effect);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn fault_17_a_slow_fsync_moves_nothing() {
    fn slow(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
        let mut s = Schedule::default();
        let seat = rng.random_range(0..seats);
        let quality = DiskQuality { fsync_us: (2_000_000, 2_000_000), fails: false };
        s.add(from, Act::Disk { seat, quality });
        // Route changes make the members write to their logs while the disk is slow.
        let mut at = from;
        while at < to {
            s.add(at, Act::RouteByHand { table: rng.random_range(0..3), seat });
            at += Duration::from_millis(2_500);
        }
        s
    }
    assert_unmoved(slow, |tally| tally.is_frequent("save that took long"));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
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
    assert_unmoved(step, |tally| tally.is_frequent("wall clock stepped"));
}

/// Clock rates that are one per cent apart never leave two permits open.
#[test]
fn fault_23_the_fence_tolerates_clock_drift() {
    let plan = Plan { faults: chaos::calls_in_flight, clocks: Clocks::Extreme, ..Plan::default() };
    assert_holds_with_effect(SEEDS, &plan, |tally| {
        tally.calls > 0 && tally.count("clock of another rate") >= 2 * tally.seeds
    });
}

/// In every seed one clock is slewed forwards and one backwards, so their rates are almost 18 % apart.
#[test]
fn fault_23_the_fence_tolerates_opposite_slewing() {
    for faults in [chaos::calls_in_flight as Faults, chaos::brief_partitions] {
        let plan = Plan { faults, story: Storyline::HealingOnly, clocks: Clocks::Slewed, ..Plan::default() };
        assert_holds_with_effect(SEEDS, &plan, |tally| tally.calls > 0);
    }
}

/// Each run ends with the loss of the owner, so the failover has to keep its usual bound too.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn fault_23_slewed_clocks_tolerate_other_faults() {
    for faults in [chaos::all_faults as Faults, chaos::restarts, chaos::power_failures, chaos::false_ends] {
        assert_holds(SEEDS, &Plan { faults, clocks: Clocks::Slewed, ..Plan::default() });
    }
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn fault_23_slewed_clocks_tolerate_slow_round_trips() {
    assert_holds(
        SEEDS,
        &Plan { clocks: Clocks::Slewed, ..gray_failures::story_plan(Storyline::SlowRoundTrips) },
    );
}

#[test]
fn fault_25_an_isolated_owner_stops_calling_ec2() {
    let plan = Plan { faults: chaos::calls_in_flight, ..Plan::default() };
    assert_holds_with_effect(SEEDS, &plan, |tally| {
        // The members' count may be higher, because it includes calls that were partly sent.
        let unsent = tally.count("call dropped with its lease");
        assert!(tally.dropped >= unsent, "{unsent} dropped, {} counted by members", tally.dropped);
        unsent > 0
            && tally.has_happened("owner cut off, but not from EC2")
            && tally.has_happened("call stopped by the fence")
    });
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn fault_27_one_way_loss_moves_nothing() {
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
    assert_unmoved(one_way, |tally| tally.has_happened("message into a cut"));
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn fault_28_a_flapping_link_moves_nothing() {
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
    let fault_duration = Duration::from_mins(5);
    assert_holds_with_effect(
        6,
        &Plan { faults: flap, story: Storyline::Unmoved, fault_duration, ..Plan::default() },
        |tally| tally.count("message into a cut") > 600 * tally.seeds,
    );
}

/// There is no second owner, and the terms do not run away.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn fault_29_the_group_survives_loss_and_delay() {
    fn lossy(_: &mut SmallRng, _: usize, from: Duration, _: Duration) -> Schedule {
        let mut s = Schedule::default();
        let quality =
            NetworkQuality { latency_us: (90_000, 110_000), lost: 300, ..NetworkQuality::default() };
        s.add(from, Act::Wires(quality));
        s
    }
    let fault_duration = Duration::from_secs(20);
    assert_holds_with_effect(
        SEEDS,
        &Plan { faults: lossy, story: Storyline::Lossy, fault_duration, ..Plan::default() },
        |tally| tally.is_frequent("message lost"),
    );
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn fault_30_duplicated_and_reordered_messages_move_nothing() {
    fn doubled(_: &mut SmallRng, _: usize, from: Duration, _: Duration) -> Schedule {
        let mut s = Schedule::default();
        let quality = NetworkQuality { latency_us: (200, 12_000), doubled: 700, ..NetworkQuality::default() };
        s.add(from, Act::Wires(quality));
        s
    }
    assert_unmoved(doubled, |tally| tally.is_frequent("message doubled") && tally.overtook > tally.seeds);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_cut_off_follower_moves_nothing() {
    assert_unmoved(chaos::one_cut_off, |tally| tally.is_frequent("one cut off from the owner"));
}

/// No request reaches one member, and another member is removed.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn fault_86_a_removal_keeps_the_quorum() {
    assert_holds_with_effect(SEEDS, &Plan { faults: chaos::closed_peer_port, ..Plan::default() }, |tally| {
        tally.is_frequent("request to a closed port")
    });
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_false_fin_moves_nothing() {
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
            // The repair adds log entries, which the misled member must receive again to end with the same ledger.
            s.add(at, Act::RouteByHand { table: 0, seat });
            at += Duration::from_secs(2);
        }
        s
    }
    assert_unmoved(misled, |tally| {
        tally.count("lifeline ends falsely") >= tally.seeds && tally.is_frequent("lifeline reset")
    });
}

/// False FINs never leave two permits open, even together with cuts and crashes.
#[test]
fn the_fence_tolerates_false_fins() {
    assert_holds_with_effect(SEEDS, &Plan { faults: chaos::false_ends, ..Plan::default() }, |tally| {
        tally.is_frequent("lifeline ends falsely")
            && tally.has_happened("one cut off from the owner")
            && tally.has_happened("lifeline ends")
    });
}

#[test]
fn fault_45_a_late_call_is_repaired_in_time() {
    assert_holds_with_effect(
        SEEDS,
        &Plan { faults: chaos::none, story: Storyline::LateCall, ..Plan::default() },
        |tally| {
            tally.count("EC2 executes late") >= tally.seeds
                && tally.count("late write turns a route away") >= tally.seeds
        },
    );
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn members_without_ipv6_still_serve_the_other_vip() {
    let mut conditions = Conditions::none(Plan::default().seats);
    conditions.setup.vips = 2;
    (conditions.troubles, conditions.last) =
        ((0..3).map(|seat| Trouble::Ipv6Off { seat }).collect(), LastFault::Power);
    let plan = Plan { faults: chaos::none, conditions: Some(conditions), ..Plan::default() };
    assert_holds(SEEDS, &plan);
    assert_holds_in_each_mode(&[plan]);
}
