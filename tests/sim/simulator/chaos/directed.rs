//! Fault schedules that each target one guard.

use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;

use super::{Act, Cut, MemberChange, OrderKind, Schedule, ms, unsaved};
use crate::simulator::conditions::Trouble;
use crate::simulator::disk::{DiskQuality, Unsaved};
use crate::simulator::ec2::Ec2Quality;
use crate::simulator::member::Profile;
use crate::simulator::network::NetworkQuality;

/// The owner is cut off from all others while it hands over, so it never learns of its successor.
pub fn cut_transfers(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    let mut at = from;
    while at < to {
        s.add(at, Act::Transfer { via: rng.random_range(0..seats), to: None });
        s.add(at + Duration::from_micros(rng.random_range(500..12_000)), Act::IsolateOwner(Cut::Both));
        at += ms(rng, 400, 900);
        s.add(at, Act::HealWires);
        at += ms(rng, 500, 1_500);
    }
    s
}

/// Calls to EC2 are slow, and meanwhile the owner is cut off, hands over or freezes.
pub fn calls_in_flight(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    let mut at = from;
    while at < to {
        let connect_us = rng.random_range(50_000..900_000);
        let quality = Ec2Quality {
            connect_us,
            late: 100,
            late_ms: (100, 3_000),
            lag_ms: 3_000,
            ..Ec2Quality::default()
        };
        s.add(at, Act::Ec2(quality));
        let slow = NetworkQuality {
            latency_us: (200, rng.random_range(1_000..45_000)),
            ..NetworkQuality::default()
        };
        s.add(at, Act::Wires(slow));
        for table in 0..3 {
            s.add(at, Act::RouteByHand { table, seat: rng.random_range(0..seats) });
        }
        let then = at + ms(rng, 900, 1_400);
        let seat = rng.random_range(0..seats);
        match rng.random_range(0..6) {
            0 | 1 => s.add(then, Act::IsolateOwner(Cut::Both)),
            2 => s.add(then, Act::IsolateOwner(Cut::Towards)),
            3 => s.add(then, Act::Transfer { via: seat, to: None }),
            4 => s.add(then, Act::TransferAndCrash { after: ms(rng, 0, 40) }),
            _ => {
                s.add(then, Act::Freeze { seat });
                s.add(then + ms(rng, 100, 900), Act::Thaw { seat });
            }
        }
        at = then + ms(rng, 300, 1_500);
        s.add(at, Act::HealWires);
        at += ms(rng, 500, 1_500);
    }
    s
}

/// The owner loses the leadership and regains it while one of its calls is still connecting.
pub fn lease_lost_and_regained(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    s.add(from, Act::Ec2(Ec2Quality { connect_us: 950_000, ..Ec2Quality::default() }));
    let mut at = from;
    while at < to {
        for table in 0..3 {
            s.add(at, Act::RouteByHand { table, seat: rng.random_range(0..seats) });
        }
        let then = at + ms(rng, 300, 1_100);
        s.add(then, Act::IsolateOwner(Cut::Both));
        s.add(then + ms(rng, 200, 350), Act::HealWires);
        s.add(then + ms(rng, 351, 500), Act::CrashOwner { unsaved: Unsaved::Kept });
        at = then + ms(rng, 1_500, 2_500);
    }
    s
}

/// An owner with calls of unknown outcome hands over. The other members restart at once, and so forget the transfer.
pub fn failed_transfers(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    s.add(from, Act::Ec2(Ec2Quality { loses_answer: 600, ..Ec2Quality::default() }));
    let mut at = from;
    while at < to {
        s.add(at, Act::CrashOwner { unsaved: unsaved(rng) });
        at += ms(rng, 2_500, 3_500);
        s.add(at, Act::TransferAndCrashOthers { after: ms(rng, 2, 8), down: ms(rng, 10, 60) });
        at += ms(rng, 400, 900);
        s.add(at, Act::RouteByHand { table: rng.random_range(0..3), seat: rng.random_range(0..seats) });
        at += ms(rng, 400, 900);
    }
    s
}

/// Restarts all members: the first with the longest lease, and the others with the shortest.
fn restart_with_mixed_leases(rng: &mut SmallRng, seats: usize, from: Duration) -> Schedule {
    let mut s = Schedule::default();
    for seat in 0..seats {
        let profile = if seat == 0 { Profile::Steady } else { Profile::Fast };
        s.add(from, Act::Crash { seat, unsaved: Unsaved::Kept, profile: Some(profile) });
        s.add(from + ms(rng, 1, 100), Act::Start { seat });
    }
    s
}

/// The owner is cut off until one follower's promise expires, and that follower asks the owner for its vote. The other
/// follower's longer promise keeps the owner's permit open. The leases differ because openraft's own lease check would
/// otherwise hide a missing guard.
pub fn brief_partitions(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = restart_with_mixed_leases(rng, seats, from);
    let mut at = from + ms(rng, 1_000, 1_500);
    while at < to {
        s.add(at, Act::RouteByHand { table: rng.random_range(0..3), seat: rng.random_range(0..seats) });
        s.add(at, Act::IsolateOwner(Cut::Both));
        at += ms(rng, 150, 270);
        s.add(at, Act::HealWires);
        at += ms(rng, 300, 600);
    }
    s
}

/// A member restarts with a shorter lease than it has granted. The leader is cut off meanwhile, so the third member
/// asks the restarted one for its vote.
pub fn shortened_leases(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    let restart = |s: &mut Schedule, at, down, seat, profile| {
        s.add(at, Act::Crash { seat, unsaved: Unsaved::Kept, profile: Some(profile) });
        s.add(at + down, Act::Start { seat });
    };
    for seat in 0..seats {
        restart(&mut s, from, ms(rng, 1, 20), seat, Profile::Fast);
    }
    let mut at = from + ms(rng, 1_000, 1_500);
    while at < to {
        let seat = rng.random_range(0..seats);
        restart(&mut s, at, ms(rng, 1, 20), seat, Profile::Steady);
        at += ms(rng, 900, 1_200);
        restart(&mut s, at, ms(rng, 1, 20), seat, Profile::Fast);
        s.add(at, Act::IsolateOwner(Cut::Both));
        at += ms(rng, 400, 600);
        s.add(at, Act::HealWires);
        at += ms(rng, 300, 500);
    }
    s
}

/// The network loses so many messages that only some followers keep contact with the leader. The leases differ
/// because openraft's own lease check, which knows only the member's own length, would otherwise hide a missing guard.
pub fn heavy_loss(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = restart_with_mixed_leases(rng, seats, from);
    let mut at = from + ms(rng, 1_000, 1_500);
    while at < to {
        s.add(
            at,
            Act::Wires(NetworkQuality { lost: rng.random_range(400..700), ..NetworkQuality::default() }),
        );
        s.add(at, Act::RouteByHand { table: rng.random_range(0..3), seat: rng.random_range(0..seats) });
        at += ms(rng, 500, 1_500);
    }
    s
}

/// One member lags behind. Then the owner crashes, and the only other member with the committed entries is wiped.
pub fn wipes(rng: &mut SmallRng, seats: usize, from: Duration, _: Duration) -> Schedule {
    let mut s = Schedule::default();
    let left = rng.random_range(0..seats);
    let at = from + ms(rng, 100, 1_000);
    s.add(at, Act::Isolate { seat: left });
    for table in 0..3 {
        s.add(at + ms(rng, 200, 1_500), Act::RouteByHand { table, seat: left });
    }
    s.add(at + ms(rng, 2_500, 4_000), Act::CrashOwnerAndWipe { left, down: ms(rng, 2_000, 4_000) });
    s.add(at + ms(rng, 4_010, 4_500), Act::HealWires);
    s
}

/// Disks are slow, and the power fails during saves.
pub fn power_failures(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    let quality = DiskQuality { fsync_us: (20_000, 120_000), fails: false };
    for seat in 0..seats {
        s.add(from, Act::Disk { seat, quality });
    }
    let mut at = from;
    while at < to {
        at += ms(rng, 1_000, 2_500);
        s.add(at, Act::RouteByHand { table: rng.random_range(0..3), seat: rng.random_range(0..seats) });
        if rng.random_range(0..2) == 0 {
            s.add(at, Act::CrashOwner { unsaved: Unsaved::Lost });
        }
        s.add(at + ms(rng, 5, 1_200), Act::RestartAll { unsaved: Unsaved::Lost });
    }
    s
}

/// The leader hands over while a follower's disk is slow. That follower receives entries from the new leader too, and
/// loses power before the old leader's entries are saved.
pub fn two_leaders_in_one_save(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    let mut at = from;
    while at < to {
        let seat = rng.random_range(0..seats);
        let (old, new) = ((seat + 1) % seats, (seat + 2) % seats);
        s.add(at, Act::Disk { seat, quality: DiskQuality { fsync_us: (300_000, 600_000), fails: false } });
        // Keep the vote request from this follower, because saving a vote would also save the entries.
        s.add(at, Act::CutOneWay { from: new, to: seat });
        let handed = at + ms(rng, 1, 20);
        s.add(handed, Act::Transfer { via: old, to: Some(new) });
        let healed = handed + ms(rng, 20, 60);
        s.add(healed, Act::HealWires);
        let crash = healed + ms(rng, 20, 150);
        s.add(crash, Act::Crash { seat, unsaved: Unsaved::Lost, profile: None });
        s.add(crash, Act::Disk { seat, quality: DiskQuality::default() });
        s.add(crash + ms(rng, 100, 400), Act::Start { seat });
        at += ms(rng, 1_500, 2_500);
    }
    s
}

/// The link between one follower and the owner is cut for a while. The third member reaches both.
pub fn one_cut_off(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    let mut at = from;
    while at < to {
        s.add(at, Act::CutFromOwner { seat: rng.random_range(0..seats) });
        at += ms(rng, 500, 2_000);
        s.add(at, Act::HealWires);
        at += ms(rng, 300, 1_000);
    }
    s
}

/// One member's vipd stalls for half a second.
pub fn one_stalls(rng: &mut SmallRng, seats: usize, _: Duration, to: Duration) -> Schedule {
    stall(rng.random_range(0..seats), to, Duration::from_millis(500))
}

/// One member's vipd stalls for 45 ms, which makes no acknowledgement late, even with the fastest profile.
pub fn one_stalls_briefly(rng: &mut SmallRng, seats: usize, _: Duration, to: Duration) -> Schedule {
    stall(rng.random_range(0..seats), to, Duration::from_millis(45))
}

fn stall(seat: usize, to: Duration, lasts: Duration) -> Schedule {
    let mut s = Schedule::default();
    let from = to - Duration::from_secs(1);
    s.add(from, Act::Freeze { seat });
    s.add(from + lasts, Act::Thaw { seat });
    s
}

/// One member repeatedly gets a false FIN on its lifeline. In between, the owner is cut off from the other follower or
/// crashes, or the lifelines are reset.
pub fn false_ends(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    let misled = rng.random_range(0..seats);
    let mut at = from;
    while at < to {
        let other = (misled + rng.random_range(1..seats)) % seats;
        match rng.random_range(0..4) {
            // The other follower's promise expires, so it is free to vote.
            0 => {
                s.add(at, Act::CutFromOwner { seat: other });
                s.add(at + ms(rng, 0, 350), Act::EndFalsely { seat: misled });
            }
            // By the time of the cut, the misled member follows its leader again.
            1 => {
                s.add(at, Act::EndFalsely { seat: misled });
                s.add(at + ms(rng, 1_000, 1_700), Act::CutFromOwner { seat: other });
            }
            2 => s.add(at, Act::ResetLifelines),
            _ => s.add(at, Act::EndFalsely { seat: misled }),
        }
        at += ms(rng, 1_700, 2_600);
        s.add(at, Act::HealWires);
        if rng.random_range(0..2) == 0 {
            s.add(at, Act::CrashOwner { unsaved: Unsaved::Kept });
        }
        at += ms(rng, 500, 2_500);
    }
    s
}

/// A member's lifeline ends falsely while that member saves an entry of the leader.
pub fn false_ends_in_saves(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    let misled = rng.random_range(0..seats);
    s.add(
        from,
        Act::Disk { seat: misled, quality: DiskQuality { fsync_us: (10_000, 80_000), fails: false } },
    );
    let mut at = from;
    for what in [OrderKind::Pause, OrderKind::Resume].into_iter().cycle() {
        at += ms(rng, 1_700, 2_600);
        if at >= to {
            break;
        }
        s.add(at, Act::Order { via: misled, what });
        s.add(at + ms(rng, 3, 10), Act::EndFalsely { seat: misled });
    }
    s
}

/// Members keep restarting with different timing profiles, while another member is often cut off from the leader.
pub fn restarts(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    let mut at = from;
    while at < to {
        let seat = rng.random_range(0..seats);
        let other = (seat + rng.random_range(1..seats)) % seats;
        match rng.random_range(0..4) {
            0 => s.add(at, Act::Isolate { seat: other }),
            // The cut-off member asks the restarted one for a vote, although its promise to the leader still stands.
            1 | 2 => s.add(at, Act::CutFromOwner { seat: other }),
            _ => {}
        }
        let profile = Some(Profile::ALL[rng.random_range(0..3)]);
        s.add(at + ms(rng, 1, 300), Act::Crash { seat, unsaved: unsaved(rng), profile });
        s.add(at + ms(rng, 301, 400), Act::Start { seat });
        at += ms(rng, 400, 900);
        s.add(at, Act::HealWires);
        at += ms(rng, 10, 600);
    }
    s
}

/// Members are drained one after another, and the owner crashes soon after each order.
pub fn drains(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    let mut at = from;
    while at < to {
        let seat = rng.random_range(0..seats);
        let via = (seat + rng.random_range(1..seats)) % seats;
        s.add(at, Act::Order { via, what: OrderKind::Drain(seat) });
        // The owner usually crashes before the others know that the order is committed.
        let then = at + [ms(rng, 0, 60), ms(rng, 0, 400)][rng.random_range(0..2)];
        s.add(then, Act::CrashOwner { unsaved: unsaved(rng) });
        at += ms(rng, 900, 2_500);
        s.add(at, Act::Order { via, what: OrderKind::Undrain(seat) });
    }
    s
}

/// Members are replaced repeatedly. Just before each newcomer gets its vote, it and the leader are cut off from the
/// others. Those two are a majority of the new voters, and the others are a majority of the old voters.
pub fn partitions_with_newcomer(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    s.add(from, Act::Wires(NetworkQuality { latency_us: (2_000, 8_000), ..NetworkQuality::default() }));
    let mut at = from;
    while at < to {
        let (via, seat) = (rng.random_range(0..seats), rng.random_range(0..seats));
        s.add(at, Act::SplitAtNewcomer { after: ms(rng, 0, 80) });
        s.add(at, Act::Members { via, member_change: MemberChange::Replace { seat, emptied: false } });
        at += ms(rng, 1_200, 2_000);
        s.add(at, Act::HealWires);
        at += ms(rng, 300, 1_000);
    }
    s
}

/// One of three members is removed, and later replaces another. Just before it gets its vote, it and the leader are cut
/// off from the others or from each other, and the leader crashes. Every remaining member is then needed, because the
/// old and the new voters each have only one member besides the leader.
pub fn removed_member_returns(rng: &mut SmallRng, seats: usize, from: Duration, _: Duration) -> Schedule {
    let mut s = Schedule::default();
    s.add(from, Act::Wires(NetworkQuality { latency_us: (200, 9_000), ..NetworkQuality::default() }));
    let voters = seats - 1;
    let (via, gone) = (rng.random_range(0..voters), rng.random_range(0..voters));
    let replaced = (gone + rng.random_range(1..voters)) % voters;
    let at = from + ms(rng, 10, 500);
    s.add(at, Act::Members { via, member_change: MemberChange::Remove { seat: gone } });
    let at = at + ms(rng, 4_000, 5_000);
    s.add(at, Act::SplitAtNewcomer { after: ms(rng, 0, 40) });
    s.add(at, Act::Members { via, member_change: MemberChange::Replace { seat: replaced, emptied: false } });
    let at = at + ms(rng, 10, 100);
    s.add(at, Act::IsolateOwner(Cut::Both));
    s.add(at + ms(rng, 10, 100), Act::CrashOwner { unsaved: unsaved(rng) });
    s
}

/// A newcomer's data directory is emptied while it is a learner. The newcomer then replaces another member.
pub fn emptied_newcomer(rng: &mut SmallRng, seats: usize, from: Duration, _: Duration) -> Schedule {
    let mut s = Schedule::default();
    let (via, seat, newcomer) = (rng.random_range(0..seats - 1), rng.random_range(0..seats - 1), seats - 1);
    let at = from + ms(rng, 10, 500);
    s.add(at, Act::Members { via, member_change: MemberChange::Add { emptied: false } });
    let at = at + ms(rng, 1_500, 2_500);
    s.add(at, Act::Wipe { seat: newcomer });
    s.add(at + ms(rng, 1, 100), Act::Start { seat: newcomer });
    let at = at + ms(rng, 500, 2_000);
    s.add(at, Act::Members { via, member_change: MemberChange::Replace { seat, emptied: false } });
    s
}

/// The last member starts again with an empty data directory, as it does on a new host.
pub fn new_host(rng: &mut SmallRng, seats: usize, from: Duration, _: Duration) -> Schedule {
    let mut s = Schedule::default();
    s.add(from, Act::Wipe { seat: seats - 1 });
    s.add(from + ms(rng, 1, 100), Act::Start { seat: seats - 1 });
    s
}

/// Routes are changed by hand, one after another.
pub fn manual_route_changes(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    let mut at = from;
    while at < to {
        s.add(at, Act::RouteByHand { table: rng.random_range(0..3), seat: rng.random_range(0..seats) });
        at += ms(rng, 500, 1_500);
    }
    s
}

/// One member's peer port is closed, although its own requests still get responses. Later another member is removed.
pub fn closed_peer_port(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut s = Schedule::default();
    let deaf = rng.random_range(0..seats);
    let (seat, via) = ((deaf + 1) % seats, (deaf + 2) % seats);
    s.add(from, Act::Begin(Trouble::ClosedPort { seat: deaf }));
    s.add(to - ms(rng, 1_000, 3_000), Act::Members { via, member_change: MemberChange::Remove { seat } });
    s
}
