//! The faults that a run can inject, and the schedules that are drawn from its seed.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;
use vipd_model::RoutingMode;

use crate::simulator::conditions::Trouble;
use crate::simulator::disk::{DiskQuality, Unsaved};
use crate::simulator::ec2::Ec2Quality;
use crate::simulator::member::Profile;
use crate::simulator::network::NetworkQuality;

mod directed;

pub use directed::*;

/// A fault, the end of a fault, or an operator's command.
#[derive(Clone, Debug)]
pub enum Act {
    Crash {
        seat: usize,
        unsaved: Unsaved,
        profile: Option<Profile>,
    },
    CrashOwner {
        unsaved: Unsaved,
    },
    /// The owner is cut off from all other members.
    IsolateOwner(Cut),
    /// The owner is told to hand over, and the target crashes after the delay `after`.
    TransferAndCrash {
        after: Duration,
    },
    /// The owner is told to hand over. All other members crash after the delay `after`, and restart after `down`.
    TransferAndCrashOthers {
        after: Duration,
        down: Duration,
    },
    /// The owner crashes and restarts after `down`. Every other member except `left` has its data directory emptied.
    CrashOwnerAndWipe {
        left: usize,
        down: Duration,
    },
    Start {
        seat: usize,
    },
    Wipe {
        seat: usize,
    },
    Freeze {
        seat: usize,
    },
    Thaw {
        seat: usize,
    },
    /// vipd, HAProxy and the host's network stand still, as in a live migration. Packets wait, and none is lost.
    PauseHost {
        seat: usize,
        lasts: Duration,
    },
    /// The member is cut off from all others, in both directions.
    Isolate {
        seat: usize,
    },
    CutOneWay {
        from: usize,
        to: usize,
    },
    /// The member's lifeline receives a FIN although the leader is alive.
    EndFalsely {
        seat: usize,
    },
    /// Each lifeline is reset.
    ResetLifelines,
    /// The link between the member and the owner is cut in both directions.
    CutFromOwner {
        seat: usize,
    },
    HealWires,
    Wires(NetworkQuality),
    Disk {
        seat: usize,
        quality: DiskQuality,
    },
    Ec2(Ec2Quality),
    LoseEc2 {
        seat: usize,
    },
    FindEc2 {
        seat: usize,
    },
    Sick {
        seat: usize,
    },
    Well {
        seat: usize,
    },
    Transfer {
        via: usize,
        to: Option<usize>,
    },
    /// An operator sends an order to the member at `via`.
    Order {
        via: usize,
        what: OrderKind,
    },
    Terminate {
        seat: usize,
    },
    /// `systemctl restart vipd`.
    Restart {
        seat: usize,
    },
    RouteByHand {
        table: usize,
        seat: usize,
    },
    StepWall {
        seat: usize,
        by_ms: i64,
    },
    DeleteAddress {
        seat: usize,
    },
    RestartAll {
        unsaved: Unsaved,
    },
    /// An operator asks the member at `via` to change the membership.
    Members {
        via: usize,
        member_change: MemberChange,
    },
    /// Waits for a newcomer that does not vote yet. After the delay `after`, the newcomer and the leader are cut off
    /// from all others.
    SplitAtNewcomer {
        after: Duration,
    },
    SplitNow,
    /// All members except the owner crash and restart after `down`, so the owner loses its quorum.
    CrashOthers {
        unsaved: Unsaved,
        down: Duration,
    },
    /// A backup of the member's disk is taken.
    CopyDisk {
        seat: usize,
    },
    /// A lasting trouble begins.
    Begin(Trouble),
    /// Operators begin to put this routing into each member's file.
    Routing(RoutingMode),
    /// The new routing is put into this member's file, and its daemon is reloaded.
    Reload {
        seat: usize,
    },
}

impl Act {
    /// The name under which this act is counted, or `None` if it ends a fault or is counted elsewhere.
    pub fn kind(&self) -> Option<&'static str> {
        Some(match self {
            Act::Crash { profile: Some(_), .. } => "restart with other timings",
            Act::Crash { unsaved: Unsaved::Lost, .. } => "crash, unsaved lost",
            Act::Crash { unsaved: Unsaved::Kept, .. } => "crash, unsaved kept",
            Act::CrashOwner { .. } => "crash of the owner",
            Act::IsolateOwner(_) => "owner cut off, but not from EC2",
            Act::TransferAndCrash { .. } | Act::TransferAndCrashOthers { .. } => {
                "transfer to a member that dies"
            }
            Act::CrashOwnerAndWipe { .. } => "crash of the owner",
            Act::Wipe { .. } => "wipe",
            Act::Freeze { .. } => "freeze",
            Act::PauseHost { .. } => "host paused",
            Act::Isolate { .. } => "partition",
            Act::CutOneWay { .. } => "partition, one way",
            Act::CutFromOwner { .. } => "one cut off from the owner",
            Act::Wires(_) => "bad network",
            Act::Disk { quality: DiskQuality { fails: true, .. }, .. } => "fsync fails",
            Act::Disk { .. } => "slow fsync",
            Act::Ec2(_) => "bad EC2",
            Act::LoseEc2 { .. } => "EC2 out of reach",
            Act::Sick { .. } => "HAProxy unhealthy",
            Act::Transfer { .. } => "transfer",
            Act::Order { what: OrderKind::Drain(_), .. } => "drain",
            Act::Order { what: OrderKind::Pause, .. } => "pause",
            Act::Terminate { .. } => "SIGTERM",
            Act::Restart { .. } => "restart",
            Act::RouteByHand { .. } => "route changed by hand",
            Act::StepWall { .. } => "wall clock stepped",
            Act::DeleteAddress { .. } => "address deleted",
            Act::RestartAll { .. } => "restart of all",
            Act::Routing(_) => "change of routing",
            Act::SplitNow => "leader and newcomer cut off",
            Act::CrashOthers { .. } => "quorum lost for long",
            Act::Begin(Trouble::WithoutEc2 { .. }) => "EC2 out of reach for long",
            // These troubles are counted when they hit a call, an address or a request.
            Act::Begin(_) => return None,
            // These acts are counted when they take effect.
            Act::Members { .. } | Act::SplitAtNewcomer { .. } | Act::CopyDisk { .. } => return None,
            // These acts are counted when they hit a lifeline.
            Act::EndFalsely { .. } | Act::ResetLifelines => return None,
            Act::Start { .. }
            | Act::Reload { .. }
            | Act::Thaw { .. }
            | Act::HealWires
            | Act::FindEc2 { .. }
            | Act::Order { what: OrderKind::Undrain(_) | OrderKind::Resume, .. }
            | Act::Well { .. } => return None,
        })
    }
}

/// The orders that an operator can give.
#[derive(Clone, Copy, Debug)]
pub enum OrderKind {
    Drain(usize),
    Undrain(usize),
    Pause,
    Resume,
}

/// A membership change that an operator requests. A joining host is outside the group. If `emptied`, its data directory
/// is wiped first.
#[derive(Clone, Copy, Debug)]
pub enum MemberChange {
    /// Adds a host as a learner.
    Add {
        emptied: bool,
    },
    /// Promotes the current learner.
    Promote,
    Remove {
        seat: usize,
    },
    Replace {
        seat: usize,
        emptied: bool,
    },
}

/// The direction of a cut. With `Towards`, only the messages to the owner are lost.
#[derive(Clone, Copy, Debug)]
pub enum Cut {
    Both,
    Towards,
}

/// The kinds of fault that must each occur at least once in a run of many seeds.
pub const KINDS: &[&str] = &[
    "clients that need no move",
    "restart with other timings",
    "crash, unsaved lost",
    "crash, unsaved kept",
    "crash of the owner",
    "owner cut off, but not from EC2",
    "transfer to a member that dies",
    "wipe",
    "freeze",
    "partition",
    "partition, one way",
    "one cut off from the owner",
    "bad network",
    "fsync fails",
    "slow fsync",
    "bad EC2",
    "EC2 out of reach",
    "HAProxy unhealthy",
    "transfer",
    "drain",
    "pause",
    "SIGTERM",
    "restart",
    "route changed by hand",
    "address deleted",
    "wall clock stepped",
    "restart of all",
    "member added",
    "member promoted",
    "member removed",
    "member replaced",
    "two sets of voters",
    "death of a leader with both",
    "leader and newcomer cut off",
    "route changed by hand, read fast",
    "read fast for ten minutes",
    "quorum lost for long",
    "EC2 out of reach for long",
    "kernel refuses an address",
    "address expired",
    "several VIPs",
    "a witness among the voters",
    "zonal routing",
    "change of routing",
    "Elastic IPs",
    "Elastic IPs alone",
    "foreign Elastic IP",
    "older copy of a disk",
    "gray failure",
    "gray failure, nobody can serve",
    "rest despite a lasting trouble",
    "message on a slow link",
    "message lost on a lossy link",
    "message into a lasting cut",
    "save on a slow disk",
    "save on a full disk",
    "save without a reserve",
    "sync on a hung disk",
    "swap answered with 503",
    "swap rejected as invalid",
    "swap never answered",
    "swap accepted, not applied",
    "read throttled",
    "read too slow",
    "read stale for long",
    "host lost in a pause",
    "failback in a gray failure",
    "dead HAProxy, health unknown",
];

/// The acts that are still to come, in order of time.
#[derive(Default, Debug)]
pub struct Schedule {
    acts: BTreeMap<(Duration, u64), Act>,
    serial: u64,
}

impl Schedule {
    pub fn add(&mut self, at: Duration, act: Act) {
        self.serial += 1;
        self.acts.insert((at, self.serial), act);
    }

    /// Removes and returns the next act, if it is due.
    pub fn due(&mut self, now: Duration) -> Option<Act> {
        let (key, _) = self.acts.first_key_value()?;
        let key = *key;
        (key.0 <= now).then(|| self.acts.remove(&key))?
    }

    /// The time of the next act.
    pub fn next(&self) -> Option<Duration> {
        self.acts.first_key_value().map(|((at, _), _)| *at)
    }

    pub fn cancel_start(&mut self, seat: usize) {
        self.acts.retain(|_, act| !matches!(act, Act::Start { seat: of } if *of == seat));
    }

    pub fn clear(&mut self) {
        self.acts.clear();
    }
}

/// Faults of every kind between `from` and `to`.
pub fn all_faults(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    draw_faults(rng, seats, from, to, false)
}

/// The longest pause of a whole host that costs no connection.
pub const SHORT_PAUSE_MAX: Duration = Duration::from_millis(1_500);

/// The faults of [`all_faults`], while one host after another pauses. Every pause ends before `to`.
pub fn all_faults_and_pauses(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut schedule = all_faults(rng, seats, from, to);
    let mut at = from;
    loop {
        at += ms(rng, 20, 6_000);
        let lasts = rng.random_range(Duration::from_millis(100)..=SHORT_PAUSE_MAX);
        if at + lasts >= to {
            return schedule;
        }
        schedule.add(at, Act::PauseHost { seat: rng.random_range(0..seats), lasts });
        at += lasts;
    }
}

/// The faults of [`all_faults`] that hit only vipd, its disk or EC2's API. Hosts, links and HAProxy keep working. Wall
/// clocks stay correct too, because a restarted vipd uses them to date earlier moves (MOVES.md).
pub fn control_plane(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    let mut schedule = all_faults(rng, seats, from, to);
    schedule.acts.retain(|_, act| match act {
        Act::Crash { unsaved, .. } | Act::CrashOwner { unsaved } | Act::RestartAll { unsaved } => {
            *unsaved = Unsaved::Kept;
            true
        }
        Act::Start { .. } | Act::Terminate { .. } | Act::Freeze { .. } | Act::Thaw { .. } => true,
        Act::Restart { .. } | Act::EndFalsely { .. } | Act::ResetLifelines => true,
        Act::Disk { .. } | Act::Wipe { .. } => true,
        Act::Ec2(_) | Act::LoseEc2 { .. } | Act::FindEc2 { .. } => true,
        _ => false,
    });
    schedule
}

/// Faults of every kind, combined with membership changes.
pub fn member_changes(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration) -> Schedule {
    // Small groups get no wipe. Of three members, one removed and one wiped would lose the majority for good.
    let mut s = draw_faults(rng, seats, from, to, seats < 6);
    let mut at = from;
    loop {
        at += ms(rng, 200, 2_500);
        if at >= to {
            return s;
        }
        let (via, seat) = (rng.random_range(0..seats), rng.random_range(0..seats));
        let emptied = rng.random_range(0..2) == 0;
        let member_change = match rng.random_range(0..6) {
            0 => MemberChange::Add { emptied },
            1 => MemberChange::Promote,
            2 => MemberChange::Remove { seat },
            _ => MemberChange::Replace { seat, emptied },
        };
        s.add(at, Act::Members { via, member_change });
        if rng.random_range(0..4) == 0 {
            s.add(at, Act::SplitAtNewcomer { after: ms(rng, 0, 60) });
            s.add(at + ms(rng, 1_000, 3_000), Act::HealWires);
        }
    }
}

fn draw_faults(rng: &mut SmallRng, seats: usize, from: Duration, to: Duration, mut wiped: bool) -> Schedule {
    let mut schedule = Schedule::default();
    let mut at = from;
    // Only one member gets false FINs, because the fence tolerates no more (FENCING.md, section 2).
    let misled = rng.random_range(0..seats);
    loop {
        at += ms(rng, 20, 1_500);
        if at >= to {
            return schedule;
        }
        match rng.random_range(0..14) {
            0 => schedule.add(at, Act::EndFalsely { seat: misled }),
            1 => schedule.add(at, Act::ResetLifelines),
            _ => add_random_fault(rng, seats, at, &mut wiped, &mut schedule),
        }
    }
}

fn ms(rng: &mut SmallRng, least: u64, most: u64) -> Duration {
    Duration::from_millis(rng.random_range(least..=most))
}

fn unsaved(rng: &mut SmallRng) -> Unsaved {
    if rng.random_range(0..2) == 0 { Unsaved::Lost } else { Unsaved::Kept }
}

/// Schedules one random fault at `at`, and its end.
fn add_random_fault(rng: &mut SmallRng, seats: usize, at: Duration, wiped: &mut bool, s: &mut Schedule) {
    let seat = rng.random_range(0..seats);
    let other = (seat + rng.random_range(1..seats)) % seats;
    match rng.random_range(0..33) {
        0..=3 => {
            let profile = (rng.random_range(0..3) == 0).then(|| Profile::ALL[rng.random_range(0..3)]);
            s.add(at, Act::Crash { seat, unsaved: unsaved(rng), profile });
            s.add(at + ms(rng, 1, 800), Act::Start { seat });
        }
        4 | 5 => s.add(at, Act::CrashOwner { unsaved: unsaved(rng) }),
        6 if !*wiped => {
            *wiped = true;
            s.add(at, Act::Wipe { seat });
            s.add(at + ms(rng, 10, 500), Act::Start { seat });
        }
        6 | 7 => {
            s.add(at, Act::Freeze { seat });
            s.add(at + [ms(rng, 10, 400), ms(rng, 400, 5_000)][rng.random_range(0..2)], Act::Thaw { seat });
        }
        8 | 9 => {
            s.add(at, Act::Isolate { seat });
            s.add(at + ms(rng, 50, 3_000), Act::HealWires);
        }
        10 | 11 => {
            s.add(at, Act::CutOneWay { from: seat, to: other });
            s.add(at + ms(rng, 50, 3_000), Act::HealWires);
        }
        12 => {
            let quality = NetworkQuality {
                latency_us: (200, rng.random_range(1_000..60_000)),
                lost: rng.random_range(0..300),
                doubled: rng.random_range(0..300),
                late: rng.random_range(0..200),
            };
            s.add(at, Act::Wires(quality));
            s.add(at + ms(rng, 200, 3_000), Act::Wires(NetworkQuality::default()));
        }
        13 => {
            let most = rng.random_range(5_000..2_000_000);
            s.add(at, Act::Disk { seat, quality: DiskQuality { fsync_us: (1_000, most), fails: false } });
            s.add(at + ms(rng, 200, 3_000), Act::Disk { seat, quality: DiskQuality::default() });
        }
        14 => s.add(at, Act::Disk { seat, quality: DiskQuality { fails: true, ..DiskQuality::default() } }),
        15 | 16 => {
            let quality = Ec2Quality {
                latency_us: (1_000, rng.random_range(5_000..400_000)),
                connect_us: rng.random_range(0..400_000),
                refuses: rng.random_range(0..200),
                fails_after: rng.random_range(0..200),
                loses_answer: rng.random_range(0..200),
                late: rng.random_range(0..300),
                throttles: rng.random_range(0..200),
                late_ms: (100, rng.random_range(500..8_000)),
                lag_ms: rng.random_range(0..10_000),
            };
            s.add(at, Act::Ec2(quality));
            s.add(at + ms(rng, 500, 5_000), Act::Ec2(Ec2Quality::default()));
        }
        17 => {
            s.add(at, Act::LoseEc2 { seat });
            s.add(at + ms(rng, 100, 4_000), Act::FindEc2 { seat });
        }
        18 => {
            s.add(at, Act::Sick { seat });
            s.add(at + ms(rng, 100, 4_000), Act::Well { seat });
        }
        19 | 20 => {
            let to = (rng.random_range(0..2) == 0).then_some(other);
            s.add(at, Act::Transfer { via: seat, to });
        }
        21 => {
            s.add(at, Act::Terminate { seat });
            s.add(at + ms(rng, 11_000, 12_000), Act::Start { seat });
        }
        22 => {
            s.add(at, Act::RouteByHand { table: rng.random_range(0..3), seat });
            s.add(at + ms(rng, 1, 500), Act::DeleteAddress { seat: other });
        }
        23 => {
            // The owner is cut off, usually while a call is in flight.
            let connect_us = rng.random_range(50_000..900_000);
            s.add(at, Act::Ec2(Ec2Quality { connect_us, ..Ec2Quality::default() }));
            s.add(at, Act::RouteByHand { table: rng.random_range(0..3), seat });
            let cut = if rng.random_range(0..2) == 0 { Cut::Both } else { Cut::Towards };
            let then = at + ms(rng, 0, 1_200);
            s.add(then, Act::IsolateOwner(cut));
            s.add(then + ms(rng, 50, 3_000), Act::HealWires);
            s.add(then + ms(rng, 500, 3_000), Act::Ec2(Ec2Quality::default()));
        }
        24 => s.add(at, Act::TransferAndCrash { after: ms(rng, 0, 40) }),
        25 => s.add(at, Act::StepWall { seat, by_ms: rng.random_range(-3_600_000..=3_600_000) }),
        26 | 27 => {
            s.add(at, Act::Order { via: other, what: OrderKind::Drain(seat) });
            s.add(at + ms(rng, 200, 4_000), Act::Order { via: other, what: OrderKind::Undrain(seat) });
        }
        28 => {
            s.add(at, Act::Order { via: seat, what: OrderKind::Pause });
            s.add(at + ms(rng, 200, 4_000), Act::Order { via: other, what: OrderKind::Resume });
        }
        29 => {
            s.add(at, Act::CutFromOwner { seat });
            s.add(at + ms(rng, 50, 3_000), Act::HealWires);
        }
        30 | 31 => {
            s.add(at, Act::Restart { seat });
            if rng.random_range(0..3) == 0 {
                s.add(at + ms(rng, 0, 500), Act::Restart { seat: other });
            }
        }
        _ if rng.random_range(0..3) == 0 => s.add(at, Act::RestartAll { unsaved: unsaved(rng) }),
        _ => s.add(at, Act::DeleteAddress { seat }),
    }
}

/// A schedule without faults.
pub fn none(_: &mut rand::rngs::SmallRng, _: usize, _: Duration, _: Duration) -> Schedule {
    Schedule::default()
}
