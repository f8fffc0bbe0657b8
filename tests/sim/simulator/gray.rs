//! Gray failures: lasting troubles during which clients must still be served. They begin in a healthy group, and most
//! are followed by a last fault that needs a failover.

use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;
use vipd_model::{Health, RouteKey};
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::checks::budget::{self, Class, Faults, Part};
use crate::checks::losses::{ABSENCE_TAKES, READ_TAKES, THROTTLING_TAKES};
use crate::simulator::chaos::{Act, OrderKind};
use crate::simulator::conditions::{LastFault, Setup};
use crate::simulator::disk::{DiskTrouble, Unsaved};
use crate::simulator::ec2::{ReadTrouble, SwapTrouble};
use crate::simulator::network::LinkTrouble;
use crate::simulator::world::World;

/// A member's position when the troubles begin: the owner is 0, and a witness is last.
pub type Place = usize;

/// One lasting trouble.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Gray {
    /// A trouble on all links of the member.
    Links(Place, LinkTrouble),
    Cut(Place, Place),
    /// The member's host has no power.
    Down(Place),
    Disk(Place, DiskTrouble),
    Swaps(Place, SwapTrouble),
    WithoutEc2(Place),
    /// A trouble with the reads of all members.
    Reads(ReadTrouble),
    Pause,
    /// The member's HAProxy never started, so its health is unknown.
    NoHaproxy(Place),
}

impl Gray {
    fn part(&self) -> Part {
        match self {
            Self::Links(_, LinkTrouble::Lossy(_)) => Part::Fault("lossy links"),
            Self::Links(..) => Part::Fault("slow links"),
            Self::Cut(..) => Part::Fault("link cut"),
            Self::Down(_) => Part::Fault("host down"),
            Self::Disk(_, DiskTrouble::Slow(_)) => Part::Fault("slow disk"),
            Self::Disk(_, DiskTrouble::Hung) => Part::Fault("hung disk"),
            Self::Disk(..) => Part::Fault("full disk"),
            Self::Swaps(..) => Part::Calls("swaps fail"),
            Self::WithoutEc2(_) => Part::Calls("no path to EC2"),
            Self::Reads(ReadTrouble::Stale(_)) => Part::Circumstance("reads lag"),
            Self::Reads(_) => Part::Circumstance("reads fail"),
            Self::Pause => Part::Circumstance("pause"),
            Self::NoHaproxy(_) => Part::Fault("no HAProxy"),
        }
    }
}

/// The troubles of one run, and what follows them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scenario {
    pub troubles: Vec<Gray>,
    /// The time from the start of the troubles to the last fault.
    pub lead_time: Duration,
    /// The fault that follows the troubles. It hits the member to which the routes lead at that time.
    pub last_fault: LastFault,
    /// How long clients may wait after the last fault and in any later outage, if a test demands more than the fault
    /// budget.
    pub served_within: Option<Duration>,
    /// Whether the member hit by the last fault recovers once another member serves.
    pub recovers: bool,
    /// How long the routes must stay unchanged at the end.
    pub rest: Duration,
}

/// Longer than `policy.min_hold_s` plus a failed turn, so that the run notices a VIP that keeps moving between members.
pub const SHORT_REST: Duration = Duration::from_secs(16);

/// Long enough to notice a VIP that keeps moving slowly. Few seeds use it, because it is expensive.
const LONG_REST: Duration = Duration::from_mins(1);

/// A failback waits `policy.min_hold_s`, and longer after each time that it has failed.
const FAILS_BACK_WITHIN: Duration = Duration::from_mins(2);

/// In a group of five, one member is down and the owner reaches only one of the others.
pub const ONE_LINK: [Gray; 3] = [Gray::Down(4), Gray::Cut(0, 2), Gray::Cut(0, 3)];

impl Scenario {
    /// How often a route may move: away and back for the last fault, and for each of up to two troubles.
    fn moves_max(&self) -> u32 {
        2 * (self.troubles.len().min(2) as u32 + u32::from(self.last_fault != LastFault::None))
    }

    /// How much longer than usual the manual lets the clients of `route` wait because of the troubles. `age` is the
    /// time from the route's last change to the last fault.
    fn allowed_delay(&self, route: &RouteKey, age: Option<Duration>) -> Duration {
        let read = READ_TAKES * u32::from(route.is_elastic());
        let delay = |trouble: &Gray| match trouble {
            Gray::Reads(ReadTrouble::Throttled) => THROTTLING_TAKES + read,
            Gray::Reads(ReadTrouble::Slow) => read,
            Gray::Reads(ReadTrouble::Stale(lag)) if age.is_some_and(|age| age < *lag) => read,
            Gray::NoHaproxy(_) if route.is_elastic() => ABSENCE_TAKES,
            _ => Duration::ZERO,
        };
        self.troubles.iter().map(delay).sum()
    }

    pub fn faults(&self, members: usize) -> Faults {
        Faults::count(self.troubles.iter().map(Gray::part).chain(self.last_fault.part()), members)
    }

    /// Draws a scenario. A third have a last fault and no other fault. Most of the rest add one trouble.
    pub fn draw(rng: &mut SmallRng, setup: &Setup) -> Self {
        let is_single = rng.random_ratio(1, 3);
        let mut troubles = if is_single { draw_circumstance(rng, setup) } else { draw_troubles(rng, setup) };
        if !is_single && rng.random_ratio(1, 4) {
            troubles.extend(draw_troubles(rng, setup));
        }
        let last_fault = match rng.random_range(0..12) {
            0 | 1 if is_single => LastFault::Daemon,
            2 | 3 if is_single => LastFault::Stall,
            0..=2 => LastFault::None,
            // A pause would keep the VIP on a dead HAProxy, so a paused group loses the host instead.
            3..=7 if !troubles.contains(&Gray::Pause) => LastFault::Haproxy,
            _ => LastFault::Power,
        };
        // The lead time is usually too short for the members to notice a trouble in a part that they are not using.
        let lead_ms = if rng.random_range(0..10) == 0 { 30_000 } else { 4_000 };
        Self {
            troubles,
            lead_time: Duration::from_millis(rng.random_range(0..lead_ms)),
            last_fault,
            served_within: None,
            recovers: setup.preferred.is_some() || rng.random_range(0..2) == 0,
            rest: if rng.random_range(0..16) == 0 { LONG_REST } else { SHORT_REST },
        }
    }
}

fn draw_circumstance(rng: &mut SmallRng, setup: &Setup) -> Vec<Gray> {
    match rng.random_range(0..8) {
        0 => vec![Gray::Reads(ReadTrouble::Throttled)],
        1 => vec![Gray::Reads(ReadTrouble::Slow)],
        2 => vec![Gray::Reads(ReadTrouble::Stale(Duration::from_millis(rng.random_range(1_000..=12_000))))],
        3 => (0..setup.founders).map(Gray::WithoutEc2).collect(),
        4 => vec![Gray::Pause],
        _ => Vec::new(),
    }
}

fn draw_troubles(rng: &mut SmallRng, setup: &Setup) -> Vec<Gray> {
    let count = setup.founders;
    // To make failbacks fail, the trouble often hits the preferred member, which is the first owner.
    let hits_preferred = setup.preferred.is_some() && rng.random_range(0..2) == 0;
    let place = if hits_preferred { 0 } else { rng.random_range(0..count) };
    let other = (place + rng.random_range(1..count)) % count;
    let fsync = DiskTrouble::Slow(Duration::from_millis(rng.random_range(50..=900)));
    let one = match rng.random_range(0..18) {
        0 | 1 => Gray::Links(place, LinkTrouble::Slow(Duration::from_millis(rng.random_range(55..=300)))),
        2 => Gray::Links(place, LinkTrouble::Lossy(rng.random_range(150..=400))),
        3 if count == 5 => return ONE_LINK.to_vec(),
        3 | 4 => Gray::Cut(place, other),
        5 => Gray::Disk(place, fsync),
        6 => return (0..count).filter(|p| *p != place || other == 0).map(|p| Gray::Disk(p, fsync)).collect(),
        7 if other == 0 => return (0..count).map(|p| Gray::Disk(p, DiskTrouble::Full)).collect(),
        7 => Gray::Disk(place, DiskTrouble::Exhausted),
        8 => Gray::Disk(place, DiskTrouble::Hung),
        9 => Gray::Swaps(place, SwapTrouble::Unavailable),
        10 => Gray::Swaps(place, SwapTrouble::InvalidParameter),
        11 => Gray::Swaps(place, SwapTrouble::Timeout),
        12 => Gray::Swaps(place, SwapTrouble::NotApplied),
        13 | 14 => return draw_circumstance(rng, setup),
        15 => Gray::WithoutEc2(place),
        16 => return vec![Gray::Pause, Gray::WithoutEc2(place)],
        _ => Gray::NoHaproxy(place),
    };
    vec![one]
}

impl World {
    /// Starts the troubles, injects the last fault, and checks that clients are served and the routes settle. Then it
    /// repairs everything.
    pub async fn gray_failure(&mut self, scenario: &Scenario) -> Result<(), BrokenProperty> {
        let outcome = self.run_gray_failure(scenario).await;
        outcome
            .map_err(|(property, words)| (property, format!("{words}; {scenario:?}, {:?}", self.env.setup)))
    }

    async fn run_gray_failure(&mut self, scenario: &Scenario) -> Result<(), BrokenProperty> {
        let owner = self.until_settled().await?;
        let members = self.env.founders;
        let is_one_trouble =
            Faults::count(scenario.troubles.iter().map(Gray::part), members).class == Class::One;
        let is_isolated = scenario.troubles.iter().any(|trouble| matches!(trouble, Gray::Links(..)));
        self.until_packets_follow().await;
        if is_one_trouble && !is_isolated && self.env.setup.preferred.is_none() {
            self.begin_comparison();
        }
        self.begin_metering();
        self.begin_all(owner, &scenario.troubles).await?;
        self.run_until(true_now() + scenario.lead_time).await;
        let victim = self.victim(self.routed_to().unwrap_or(owner));
        if ![LastFault::None, LastFault::Daemon].contains(&scenario.last_fault) {
            self.stop_comparing_clients_of(victim)?;
        }
        let scenario =
            &Scenario { last_fault: self.survivable_fault(victim, scenario.last_fault), ..scenario.clone() };
        let aftermath = self.aftermath(owner, victim, scenario.last_fault);
        let ages = self.env.referee.route_ages();
        self.inject_last_fault(scenario.last_fault, victim);
        let (began, faults) = (true_now(), scenario.faults(members));
        let is_possible = self.could_serve_without(None);
        self.env.referee.count(if is_possible { "gray failure" } else { "gray failure, nobody can serve" });
        let promised = (faults.class < Class::Many).then_some(budget::SERVED_WITHIN);
        if let Some(within) = scenario.served_within.or(promised) {
            self.until_served_within(within).await?;
            self.served_after = Some(true_now() - began);
            if scenario.recovers {
                self.recover(victim, scenario);
            }
            self.comes_to_rest(scenario.rest, within).await?;
        } else {
            self.run_until(true_now() + scenario.rest).await;
            self.comparison = None;
        }
        self.until_packets_follow().await;
        let delay = |route: &RouteKey| scenario.allowed_delay(route, ages.get(route).copied()) + aftermath;
        self.end_metering(&faults, scenario.last_fault, delay)?;
        let is_compared = self.comparison.is_some();
        self.end_comparison(|_| scenario.moves_max())?;
        if is_compared {
            self.status_tells_the_truth().await?;
        }
        self.heal();
        self.until_recovered("after healing route = owner = address").await
    }

    /// Waits until nothing is left of the earlier faults, and the preferred member owns the VIP. Returns the owner.
    pub async fn until_settled(&mut self) -> Result<usize, BrokenProperty> {
        self.until_quiet().await;
        self.until_recovered("a late write is repaired").await?;
        self.until_all_vote().await?;
        let end = true_now() + FAILS_BACK_WITHIN;
        loop {
            match self.healed() {
                Ok(owner) if self.env.setup.preferred.is_none_or(|seat| seat == owner) => {
                    return Ok(owner);
                }
                found if true_now() >= end => {
                    let words = format!("not within {FAILS_BACK_WITHIN:?}: {found:?}");
                    return Err(("the VIP goes back to the preferred member", words));
                }
                _ => self.run_until(true_now() + Duration::from_millis(100)).await,
            }
        }
    }

    pub async fn begin_all(&mut self, owner: usize, troubles: &[Gray]) -> Result<(), BrokenProperty> {
        let (count, setup) = (self.seats.len(), self.env.setup);
        let mut seats: Vec<usize> = (0..count).map(|step| (owner + step) % count).collect();
        seats.sort_by_key(|seat| setup.is_witness(*seat));
        // Pause first, because the order needs a quorum, which the other troubles may take away.
        if troubles.contains(&Gray::Pause) {
            self.pause().await?;
        }
        for trouble in troubles {
            self.env.referee.log(&format!("{trouble:?}, with the places {seats:?}"));
            self.begin_gray(*trouble, &seats);
        }
        Ok(())
    }

    fn begin_gray(&mut self, trouble: Gray, seats: &[usize]) {
        let env = self.env.clone();
        match trouble {
            Gray::Links(place, trouble) => {
                let others = seats.iter().filter(|other| **other != seats[place]);
                others.for_each(|other| env.wires.set_trouble(seats[place], *other, trouble));
            }
            Gray::Cut(a, b) => env.wires.set_trouble(seats[a], seats[b], LinkTrouble::Cut),
            Gray::Down(place) => self.seats[seats[place]].crash(&env, Unsaved::Lost),
            Gray::Disk(place, trouble) => self.seats[seats[place]].disk.set_trouble(Some(trouble)),
            Gray::Swaps(place, trouble) => env.ec2.set_swap_trouble(seats[place], trouble),
            Gray::WithoutEc2(place) => env.ec2.cut_off_until_healed(seats[place]),
            Gray::Reads(trouble) => env.ec2.set_read_trouble(trouble),
            Gray::Pause => {}
            Gray::NoHaproxy(place) => {
                env.referee.count("dead HAProxy, health unknown");
                self.seats[seats[place]].set_health(Health::Absent("connection refused".to_owned()));
            }
        }
    }

    async fn pause(&mut self) -> Result<(), BrokenProperty> {
        for via in (0..self.seats.len()).cycle().take(20) {
            self.act(Act::Order { via, what: OrderKind::Pause });
            self.run_until(true_now() + Duration::from_millis(200)).await;
            if self.members().iter().all(|member| member.applied.ledger.paused.is_some()) {
                self.is_paused = true;
                return Ok(());
            }
        }
        Err(("a whole group can be paused", "not in 20 attempts".to_owned()))
    }

    /// Replaces the loss of the host by the loss of its HAProxy if no member could serve otherwise. That is the
    /// stricter test, because the group must then still serve.
    fn survivable_fault(&self, victim: usize, last_fault: LastFault) -> LastFault {
        match last_fault {
            LastFault::Power if self.is_paused => self.env.referee.count("host lost in a pause"),
            LastFault::Power if !self.could_serve_without(Some(victim)) => return LastFault::Haproxy,
            _ => {}
        }
        last_fault
    }

    fn recover(&mut self, victim: usize, scenario: &Scenario) {
        if scenario.last_fault == LastFault::None {
            return;
        }
        if self.env.setup.preferred == Some(victim) {
            self.env.referee.count("failback in a gray failure");
        }
        self.seats[victim].interface.set_stalled(false);
        self.act(Act::Thaw { seat: victim });
        self.act(Act::Well { seat: victim });
        self.act(Act::Start { seat: victim });
    }
}
