//! Builds a group and its environment from a seed, runs it, and injects faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::mpsc;
use vipd_api::proto::{self, TransferLeaderRequest};
use vipd_engine::decide::StopScope;
use vipd_model::{EniId, Health, ObservedRoute, RouteKey, RoutingMode, Vip, millis};
use vipd_runtime::simulated::{SimulatedHostClock, Simulation, true_now};

use crate::checks::harm::Comparison;
use crate::checks::losses::{Losses, Meter};
use crate::checks::referee::{Referee, Transcript, Violation};
use crate::checks::verdicts::WrongVerdicts;
use crate::invariants::healed::Member;
use crate::routine::Outcome;
use crate::simulator::chaos::{Act, Cut, OrderKind, Schedule, all_faults, member_changes};
use crate::simulator::clients::{Clients, Host, Network};
use crate::simulator::conditions::{Conditions, LastFault, Trouble};
use crate::simulator::disk::{DiskQuality, Unsaved};
use crate::simulator::ec2::{self, Ec2, Ec2Faults, Ec2Quality, ROUTE_LAG, Reach};
use crate::simulator::elastic_ips;
use crate::simulator::failover::Failover;
use crate::simulator::interface::SimInterface;
use crate::simulator::kernels::Kernels;
use crate::simulator::member::{Environment, KILLED, Process, Profile, Seat, TABLES, eni, seat_behind};
use crate::simulator::membership::Changes;
use crate::simulator::network::{MessageCounts, NetworkQuality, Wires};
use crate::simulator::panics::{clear, take};
use crate::simulator::ports::{Firewalls, SECOND_PORT, SERVICE_PORT, Source};
use crate::stories::Storyline;
use crate::stories::forwarding::LEAST_LAG;
use crate::stories::needless_moves::plan_in_turn;

/// The result of one run.
#[derive(Debug)]
pub struct Report {
    pub seed: u64,
    pub violations: Vec<Violation>,
    /// How often each kind of fault actually happened.
    pub faults: BTreeMap<&'static str, u64>,
    pub message_counts: MessageCounts,
    pub ec2: Ec2Faults,
    pub calls: u64,
    pub claims: u64,
    pub moves: u64,
    /// The timed failover, if the story lost the owner while no other fault was active.
    pub failover: Option<Failover>,
    /// Whether the group has a witness or a member with a foreign Elastic IP. If one is elected, it has to hand over.
    pub has_witness: bool,
    /// The time from the last fault until the clients were served, in a run with a lasting trouble.
    pub served: Option<Duration>,
    pub losses: Losses,
    /// The time from the end of all faults until the routes, the owner and the address agreed.
    pub healing: Option<Duration>,
    /// The number of snapshots installed from another member, and of starts from a snapshot.
    pub snapshots: (u64, u64),
    pub slow_saves: u64,
    pub failed_saves: u64,
    /// The number of entries that the referee replayed, and how often it had to resume from a member's ledger.
    pub replayed: (u64, u64),
    /// The number of calls that were dropped when a lease ended, according to the members' metrics.
    pub dropped: u64,
    /// The outcome, if the run played a cell of the table of routine work.
    pub routine: Option<Outcome>,
    pub transcript: Vec<String>,
}

/// Draws a schedule of faults, given the number of seats and the start and end times.
pub type Faults = fn(&mut SmallRng, usize, Duration, Duration) -> Schedule;

/// Two clocks' rates differ by at most one per cent (FAULTS 23).
const RATES_APART_PPM: i64 = 10_000;

/// chrony's default `maxslewrate`. systemd-timesyncd slews more slowly.
const SLEW_PPM: i64 = 83_333;

/// How far the members' clock rates are off.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Clocks {
    /// Each clock is fast or slow by a random amount of up to half a per cent.
    Off,
    /// Each clock is fast or slow by exactly half a per cent.
    Extreme,
    /// As `Extreme`, and each time service slews its clock further in the same direction, as fast as chrony does.
    Slewed,
}

/// The parameters of a run.
#[derive(Clone)]
pub struct Plan {
    /// The number of founding members.
    pub seats: usize,
    /// The number of hosts that may join later.
    pub newcomers: usize,
    pub faults: Faults,
    pub story: Storyline,
    pub fault_duration: Duration,
    pub profile: Option<Profile>,
    pub clocks: Clocks,
    /// With `None`, the group has one VIP, no witness and no lasting trouble.
    pub conditions: Option<Conditions>,
    /// `relay.limit_s`. With zero the clients keep no connections.
    pub relay_limit: Duration,
    /// The maximum delay from EC2's response until packets follow a route. Each run draws its own limit below this.
    pub route_lag: Duration,
    /// The maximum time until a daemon that has exited is restarted.
    pub max_downtime: Duration,
    /// Whether each message between the members is encoded and decoded by gRPC. The run is the same, only slower.
    pub uses_codec: bool,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            seats: 3,
            newcomers: 0,
            faults: all_faults,
            story: Storyline::Healing,
            fault_duration: Duration::from_secs(12),
            profile: None,
            clocks: Clocks::Off,
            conditions: None,
            relay_limit: Duration::ZERO,
            route_lag: Duration::ZERO,
            max_downtime: Duration::from_secs(1),
            uses_codec: false,
        }
    }
}

impl Plan {
    /// The plan of an ordinary seed.
    pub fn of_seed(seed: u64) -> Self {
        if seed % 41 == 40 {
            return plan_in_turn(seed / 41);
        }
        let mut plan = Self::single_of_seed(seed);
        // That story keeps single routing, because its late call has to hit a route that follows the owner.
        if plan.story != Storyline::HealingThenLate
            && let Some(conditions) = &mut plan.conditions
        {
            conditions.draw_routing(seed, plan.newcomers);
            if conditions.setup.vips == 0 {
                plan.relay_limit = Duration::ZERO;
            }
        }
        plan
    }

    /// Like [`Self::of_seed`], but with single routing and no Elastic IPs. One seed in eight has five founders, and one
    /// in five has membership changes. Slow stories get a small share of the seeds.
    pub fn single_of_seed(seed: u64) -> Self {
        let comes = seed % 5 == 3;
        let seats = if seed % 8 == 4 { 5 } else { 3 };
        let newcomers = usize::from(comes);
        // A late call has to land under another owner, so no failback and no denial may bring the VIP back.
        let has_late_call = seed % 2_000 == 102;
        let conditions =
            if has_late_call { Conditions::none(seats) } else { Conditions::of_seed(seed, seats, newcomers) };
        // A failback may happen at any time, so such a group skips the final steps, which need a group at rest.
        let fails_back = conditions.setup.preferred.is_some();
        Self {
            seats,
            newcomers,
            conditions: Some(conditions),
            // The limit is the default, or short enough to expire during the run, or zero.
            relay_limit: Duration::from_secs([600, 600, 600, 600, 4, 4, 0][(seed % 7) as usize]),
            route_lag: if seed.is_multiple_of(3) { Duration::ZERO } else { ROUTE_LAG },
            faults: if comes { member_changes } else { all_faults },
            story: match seed {
                _ if fails_back => Storyline::HealingOnly,
                _ if has_late_call => Storyline::HealingThenLate,
                _ if seed % 22 == 1 => Storyline::HealingThenByHand,
                _ if seed % 11 == 1 => Storyline::Healing,
                _ => Storyline::HealingOnly,
            },
            uses_codec: seed % 53 == 7,
            ..Self::default()
        }
    }
}

/// How long a member is down while its data directory is emptied.
const WIPED_FOR: Duration = Duration::from_millis(20);

/// How long operators take to change the file of every member.
const RELOADED_WITHIN: Duration = Duration::from_millis(1_500);

/// How often the referee checks the invariants.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The group and its surroundings.
pub struct World {
    pub env: Environment,
    pub seats: Vec<Seat>,
    exits: mpsc::UnboundedReceiver<(usize, u64)>,
    pub rng: SmallRng,
    profile: Profile,
    pub conditions: Conditions,
    /// The routing that operators want.
    pub routing: RoutingMode,
    pub schedule: Schedule,
    pub faults: BTreeMap<&'static str, u64>,
    pub healing: Option<Duration>,
    pub served_after: Option<Duration>,
    /// Counts the membership changes that succeeded.
    pub changes: Changes,
    /// If set, the leader and the next newcomer are cut off from the others this long after the newcomer appears.
    pub split: Option<Duration>,
    /// An operator has paused the group for a gray failure.
    pub is_paused: bool,
    /// Each request of an operator holds a clone until it ends.
    pub requests: Arc<()>,
    pub comparison: Option<Comparison>,
    pub meter: Option<Meter>,
    pub losses: Losses,
    pub wrong_verdicts: WrongVerdicts,
    pub routine: Option<Outcome>,
    max_downtime: Duration,
}

/// Runs one seed.
pub fn run(seed: u64, plan: &Plan, transcript: Transcript) -> Report {
    let mut runtime = Simulation::with_seed(seed);
    let mut world = World::new(seed, plan, transcript);
    clear();
    let lived =
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| runtime.block_on(world.run_story(plan))));
    let outcome = lived.unwrap_or(Err(("the simulation itself runs", "it panicked".to_owned())));
    let wires = world.env.wires.clone();
    let mut report = world.report(seed, outcome);
    // Dropping the runtime drops each remaining task under the clock of its own host.
    drop(runtime);
    wires.take_down();
    if let Some(words) = take() {
        report.violations.push(Violation { at: Duration::ZERO, property: "no panic", words });
    }
    report
}

impl World {
    fn new(seed: u64, plan: &Plan, transcript: Transcript) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x7670_6421);
        let names: Vec<String> =
            (0..plan.seats + plan.newcomers).map(|i| format!("az-{}", char::from(b'a' + i as u8))).collect();
        let referee = Referee::new(names.clone(), transcript);
        let wires = Wires::new(rng.random(), referee.clone(), &names);
        let conditions = plan.conditions.clone().unwrap_or_else(|| Conditions::none(plan.seats));
        let setup = conditions.setup;
        let routed = rng.random_range(0..plan.seats);
        let mut first = ec2::routes(&TABLES, setup.vips(), &eni(routed));
        // With zonal routing each Elastic IP is at another member, as after a group's first start.
        let spread = usize::from(setup.routing == RoutingMode::Zonal && setup.occupied.is_none());
        let associated = |number: usize| {
            let seat = (setup.occupied.map_or(routed, |seat| seat + 1) + number * spread) % plan.seats;
            (elastic_ips::route(number), ObservedRoute::Active(Some(eni(seat).parse().expect("an ENI's id"))))
        };
        first.extend((0..setup.elastic_ips).map(associated));
        // Squaring the share favours short lags, which provoke more races.
        let share: f64 = SmallRng::seed_from_u64(seed ^ 0x6c61_6773).random();
        let least_lag = match plan.story {
            Storyline::Forwarding(_) => LEAST_LAG,
            _ => Duration::ZERO,
        };
        let ec2 = Ec2::new(
            rng.random(),
            first,
            setup.layout.subnets(),
            least_lag..=plan.route_lag.mul_f64(share * share).max(least_lag),
            referee.clone(),
        );
        if let Some(seat) = setup.occupied {
            ec2.associate_foreign_ip(elastic_ips::destination(&elastic_ips::route(0), seat));
        }
        let (exits_tx, exits) = mpsc::unbounded_channel();
        let profile = plan.profile.unwrap_or(Profile::ALL[rng.random_range(0..3)]);
        wires.derive_harmless_delays(election_max(profile), heartbeat(profile));
        let ppm = RATES_APART_PPM / 2;
        let extreme = plan.clocks != Clocks::Off;
        let (clients, relay_limit) = (Clients::new(seed ^ 0x636c_6965), plan.relay_limit);
        let mut seats: Vec<Seat> = (0..names.len())
            .map(|index| {
                let base = Duration::from_secs(rng.random_range(100..1_000_000));
                let fast_ppm = match rng.random_range(-ppm..=ppm) {
                    // The first clock is fast and the second slow, so that both extremes always occur.
                    _ if extreme && index < 2 => [ppm, -ppm][index],
                    drawn if extreme => drawn.signum().max(0) * 2 * ppm - ppm,
                    drawn => drawn,
                };
                let slew_ppm = if plan.clocks == Clocks::Slewed { fast_ppm.signum() * SLEW_PPM } else { 0 };
                let clock = SimulatedHostClock { base, fast_ppm, slew_ppm };
                let interface = SimInterface::new(index, referee.clone(), clients.clone(), setup.lifetime());
                Seat::new(index, rng.random(), profile, clock, interface, setup.routing)
            })
            .collect();
        if setup.names_ports {
            seats.iter_mut().for_each(|seat| seat.keys.service_ports = [SERVICE_PORT, SECOND_PORT].into());
        }
        let interfaces = seats.iter().map(|seat| seat.interface.clone()).collect();
        let kernels = Kernels::new(&names, interfaces, wires.clone(), referee.clone());
        let (exits_tx, founders, uses_codec) = (exits_tx, plan.seats, plan.uses_codec);
        let env = Environment {
            wires,
            ec2,
            referee,
            exits: exits_tx,
            names,
            founders,
            setup,
            clients,
            kernels,
            firewalls: Firewalls::default(),
            relay_limit,
            uses_codec,
        };
        let off = seats.iter().filter(|s| s.clock.fast_ppm != 0).count();
        let faults = BTreeMap::from([
            ("clock of another rate", off as u64),
            ("zonal routing", u64::from(setup.routing == RoutingMode::Zonal)),
            ("Elastic IPs", u64::from(setup.elastic_ips > 0)),
            ("Elastic IPs alone", u64::from(setup.vips == 0)),
            ("foreign Elastic IP", u64::from(setup.occupied.is_some())),
            ("several VIPs", u64::from(setup.vips > 1)),
            ("a witness among the voters", u64::from(setup.witnesses > 0)),
        ]);
        Self {
            env,
            seats,
            exits,
            rng,
            profile,
            conditions,
            routing: setup.routing,
            schedule: Schedule::default(),
            faults,
            healing: None,
            served_after: None,
            changes: Changes::default(),
            split: None,
            is_paused: false,
            requests: Arc::default(),
            comparison: None,
            meter: None,
            losses: Losses::default(),
            wrong_verdicts: WrongVerdicts::default(),
            routine: None,
            max_downtime: plan.max_downtime,
        }
    }

    /// How long a failover may take (B in the properties' names): the lease, the longest election timeout for each
    /// election, and 150 ms for the claim and the calls.
    pub fn failover_bound(&self, elections: u32) -> Duration {
        let (lease, election) = self.timing();
        lease + election * elections + Duration::from_millis(150)
    }

    /// The lease, and the longest election timeout.
    pub fn timing(&self) -> (Duration, Duration) {
        (election_max(self.profile), election_max(self.profile))
    }

    /// Advances the simulation to the time `end`, injecting scheduled faults and running the checks.
    pub async fn run_until(&mut self, end: Duration) {
        while true_now() < end {
            self.until_next_check(end).await;
            self.env.referee.check();
            self.restart_exited_daemons();
            self.send_client_traffic();
            self.compare_clients();
            self.meter_losses();
            self.check_verdicts();
            self.partition_if_joining();
            while let Some(act) = self.schedule.due(true_now()) {
                self.act(act);
            }
        }
    }

    /// Waits until packets follow every route.
    pub async fn until_packets_follow(&mut self) {
        self.run_until(self.env.ec2.settles_at()).await;
    }

    /// Sends the clients' next packets along the effective routes.
    fn send_client_traffic(&self) {
        let Environment { clients, ec2, kernels, referee, setup, relay_limit, .. } = &self.env;
        if relay_limit.is_zero() || !clients.are_due() {
            return;
        }
        let host = |seat: &Seat| Host {
            runs: seat.has_power,
            is_paused: self.env.wires.is_paused(seat.index),
            serves: seat.serves() && self.env.firewalls.admits(seat.index, Source::Clients),
            addresses: seat.interface.present(),
        };
        let hosts: Vec<Host> = self.seats.iter().map(host).collect();
        let vips: Vec<Vip> = setup.vips().iter().map(|vip| vip.parse().expect("a VIP")).collect();
        let target = |(route, seen): (RouteKey, ObservedRoute)| {
            let table = TABLES.iter().position(|table| *table == route.id())?;
            Some(((table, route.vip()?), seat_behind(&seen)?))
        };
        let targets: Vec<_> = ec2.effective_routes().into_iter().filter_map(target).collect();
        let leads_to =
            |table, vip| targets.iter().find(|(route, _)| *route == (table, vip)).map(|(_, seat)| *seat);
        // Some outlast the limit.
        let longest = relay_limit.mul_f64(1.5).min(Duration::from_mins(1));
        clients.send_traffic(&Network { hosts: &hosts, kernels, referee, route: &leads_to }, &vips, longest);
    }

    /// Waits until the next check. Checks are a millisecond apart, but are skipped while all members are idle, no call
    /// is in flight and no fault is due, because they would show nothing new.
    async fn until_next_check(&self, end: Duration) {
        let until = self.schedule.next().map_or(end, |at| at.min(end));
        let idle = if self.env.referee.has_call_in_flight() {
            Duration::ZERO
        } else {
            until.saturating_sub(true_now())
        };
        Simulation::until_activity(CHECK_INTERVAL, round_up_to_checks(idle).max(CHECK_INTERVAL)).await;
    }

    /// Schedules a restart for each daemon that has exited, as systemd would.
    fn restart_exited_daemons(&mut self) {
        while let Ok((index, life)) = self.exits.try_recv() {
            let Some(seat) = self.seats.get_mut(index) else { continue };
            if seat.process.is_some() && seat.lives == life + 1 {
                self.env.referee.log(&format!("{} has ended", self.env.names[index]));
                self.env.wires.process_ends(index);
                seat.kill(&self.env, Unsaved::Lost);
                let away = self.rng.random_range(100..millis(self.max_downtime));
                let at = true_now() + Duration::from_millis(away);
                self.schedule.add(at, Act::Start { seat: index });
            }
        }
    }

    /// The member with an open permit, or else any member that believes it leads. Faults target this member.
    pub fn owner(&self) -> Option<usize> {
        let leader = || self.members().iter().find(|m| m.leads).and_then(|m| self.seat_of(&m.name));
        self.permit_holder().or_else(leader)
    }

    /// The member that has a claim and a lease.
    pub fn permit_holder(&self) -> Option<usize> {
        (0..self.seats.len()).find(|seat| self.env.referee.open_permit(*seat).is_some())
    }

    pub fn act(&mut self, act: Act) {
        if let Some(kind) = act.kind()
            && self.has_effect(&act)
        {
            *self.faults.entry(kind).or_default() += 1;
        }
        self.env.referee.log(&format!("{act:?}"));
        self.env.referee.see(&crate::invariants::Observation::Acts);
        let env = self.env.clone();
        match act {
            Act::Crash { seat, unsaved, profile } => {
                self.seats[seat].crash(&env, unsaved);
                self.seats[seat].profile = profile.unwrap_or(self.seats[seat].profile);
            }
            Act::CrashOwner { unsaved } => {
                if let Some(owner) = self.owner() {
                    self.seats[owner].crash(&env, unsaved);
                    let at = true_now() + Duration::from_millis(self.rng.random_range(1..2_000));
                    self.schedule.add(at, Act::Start { seat: owner });
                }
            }
            Act::IsolateOwner(cut) => self.isolate_owner(cut),
            Act::TransferAndCrash { after } => {
                if let Some(owner) = self.owner() {
                    let target = (owner + 1) % self.seats.len();
                    self.transfer(owner, Some(target));
                    let at = true_now() + after;
                    self.schedule.add(at, Act::Crash { seat: target, unsaved: Unsaved::Kept, profile: None });
                    self.schedule.add(at + Duration::from_millis(1_500), Act::Start { seat: target });
                }
            }
            Act::TransferAndCrashOthers { after, down } => {
                if let Some(owner) = self.owner() {
                    self.transfer(owner, None);
                    for seat in (0..self.seats.len()).filter(|s| *s != owner) {
                        let at = true_now() + after;
                        self.schedule.add(at, Act::Crash { seat, unsaved: Unsaved::Kept, profile: None });
                        self.schedule.add(at + down, Act::Start { seat });
                    }
                }
            }
            Act::CrashOwnerAndWipe { left, down } => {
                if let Some(owner) = self.owner().filter(|owner| *owner != left) {
                    for seat in (0..self.seats.len()).filter(|s| *s != left) {
                        let at = true_now() + if seat == owner { down } else { WIPED_FOR };
                        let wiped = Act::Wipe { seat };
                        self.schedule.add(at, Act::Start { seat });
                        if seat == owner {
                            self.seats[seat].kill(&env, Unsaved::Kept);
                        } else {
                            self.schedule.add(true_now(), wiped);
                        }
                    }
                }
            }
            Act::Start { seat } => {
                if self.seats[seat].process.is_none() {
                    self.seats[seat].start(&env);
                }
            }
            Act::Wipe { seat } => {
                self.seats[seat].kill(&env, Unsaved::Lost);
                self.seats[seat].disk.wipe();
            }
            Act::Freeze { seat } => self.freeze(seat),
            Act::Thaw { seat } => self.thaw(seat),
            Act::PauseHost { seat, lasts } => {
                env.wires.pause(seat, lasts);
                self.freeze(seat);
                self.schedule.add(true_now() + lasts, Act::Thaw { seat });
            }
            Act::Isolate { seat } => {
                for other in (0..self.seats.len()).filter(|o| *o != seat) {
                    env.wires.cut(seat, other);
                    env.wires.cut(other, seat);
                }
            }
            Act::EndFalsely { seat } => env.wires.end_falsely(seat),
            Act::ResetLifelines => env.wires.reset_lifelines(),
            Act::CutFromOwner { seat } => {
                if let Some(owner) = self.owner().filter(|owner| *owner != seat) {
                    env.wires.cut(seat, owner);
                    env.wires.cut(owner, seat);
                }
            }
            Act::CutOneWay { from, to } => env.wires.cut(from, to),
            Act::HealWires => env.wires.heal(),
            Act::Wires(quality) => env.wires.set_quality(quality),
            Act::Disk { seat, quality } => self.seats[seat].disk.set_quality(quality),
            Act::Ec2(quality) => env.ec2.set_quality(quality),
            Act::LoseEc2 { seat } => env.ec2.set_reach(seat, Reach::No),
            Act::FindEc2 { seat } => env.ec2.set_reach(seat, Reach::Yes),
            Act::Sick { seat } => {
                // Only with zonal routing does a kernel tell a killed HAProxy from one that hangs.
                let is_killed = self.routing == RoutingMode::Zonal && self.rng.random();
                let why = if is_killed { KILLED } else { "no answer" };
                self.seats[seat].set_health(Health::Unhealthy(why.to_owned()));
            }
            Act::Routing(routing) => {
                self.routing = routing;
                for seat in 0..self.seats.len() {
                    let at = true_now() + self.rng.random_range(Duration::ZERO..RELOADED_WITHIN);
                    self.schedule.add(at, Act::Reload { seat });
                }
            }
            Act::Reload { seat } => self.seats[seat].reload(self.routing),
            Act::Well { seat } => self.seats[seat].set_health(Health::Healthy),
            Act::Transfer { via, to } => self.transfer(via, to),
            Act::Order { via, what } => self.order(via, what),
            Act::Terminate { seat } => self.seats[seat].stop(StopScope::Daemon),
            Act::Restart { seat } => self.seats[seat].stop(StopScope::Restart),
            Act::RouteByHand { table, seat } => {
                let (route, target) =
                    (self.route(table, seat), eni(seat).parse::<EniId>().expect("an ENI's id"));
                if !env.ec2.has_foreign_ip_on(&elastic_ips::destination(&route, seat)) {
                    env.ec2.set(&route, &target);
                }
            }
            Act::Members { via, member_change } => self.change_members(via, member_change),
            Act::SplitAtNewcomer { after } => self.split = Some(after),
            Act::SplitNow => self.partition_with_newcomer(),
            Act::StepWall { seat, by_ms } => self.with_process(seat, |process| process.host.step_wall(by_ms)),
            Act::DeleteAddress { seat } => {
                let vips = env.setup.vips();
                if let Some(vip) = vips.get(seat % vips.len().max(1)) {
                    self.seats[seat].interface.delete(vip.parse().expect("a VIP"));
                }
            }
            Act::CrashOthers { unsaved, down } => {
                let owner = self.owner();
                for seat in (0..self.seats.len()).filter(|seat| owner.is_some() && Some(*seat) != owner) {
                    self.seats[seat].crash(&env, unsaved);
                    // The schedule may start some of them earlier.
                    self.schedule.add(true_now() + down, Act::Start { seat });
                }
            }
            Act::CopyDisk { seat } => self.seats[seat].disk.copy(),
            Act::Begin(trouble) => self.begin(trouble),
            Act::RestartAll { unsaved } => {
                for seat in 0..self.seats.len() {
                    self.seats[seat].crash(&env, unsaved);
                    let at = true_now() + Duration::from_millis(self.rng.random_range(1..300));
                    self.schedule.add(at, Act::Start { seat });
                }
            }
        }
    }

    /// Returns true if `act` would have an effect. For example, freezing a stopped daemon has none.
    fn has_effect(&self, act: &Act) -> bool {
        match act {
            Act::Crash { seat, .. }
            | Act::Freeze { seat }
            | Act::StepWall { seat, .. }
            | Act::Transfer { via: seat, .. }
            | Act::Order { via: seat, .. }
            | Act::Restart { seat }
            | Act::Terminate { seat } => self.seats[*seat].process.is_some(),
            Act::CrashOwner { .. }
            | Act::CrashOthers { .. }
            | Act::IsolateOwner(_)
            | Act::TransferAndCrash { .. }
            | Act::TransferAndCrashOthers { .. } => self.owner().is_some(),
            Act::CrashOwnerAndWipe { left: seat, .. } | Act::CutFromOwner { seat } => {
                self.owner().is_some_and(|owner| owner != *seat)
            }
            Act::RouteByHand { table, seat } => {
                let target = ObservedRoute::Active(Some(eni(*seat).parse().expect("an ENI's id")));
                self.env.ec2.routes().get(&self.route(*table, *seat)) != Some(&target)
            }
            Act::DeleteAddress { seat } => !self.seats[*seat].interface.present().is_empty(),
            Act::SplitNow => self.owner().is_some() && self.newcomer().is_some(),
            _ => true,
        }
    }

    /// Picks a route of `table`. If there are several VIPs, `seat` selects one. In a group with Elastic IPs, one of
    /// them replaces the second table, or every table if the group has no VIP.
    pub fn route(&self, table: usize, seat: usize) -> RouteKey {
        let (vips, elastic_ips) = (self.env.setup.vips(), self.env.setup.elastic_ips);
        if elastic_ips > 0 && (table == 1 || vips.is_empty()) {
            return elastic_ips::route(table % elastic_ips);
        }
        ec2::route(TABLES[table], vips[(table + seat) % vips.len()])
    }

    /// Picks the member that a fault will hit: the owner, or with zonal routing any member to which a route leads.
    pub fn victim(&mut self, owner: usize) -> usize {
        if self.routing == RoutingMode::Single {
            return owner;
        }
        let servers: Vec<usize> = self.env.ec2.routes().values().filter_map(seat_behind).collect();
        servers[self.rng.random_range(0..servers.len())]
    }

    pub fn inject_last_fault(&mut self, last_fault: LastFault, seat: usize) {
        match last_fault {
            LastFault::None => {}
            LastFault::Haproxy => self.act(Act::Sick { seat }),
            LastFault::Power => self.act(Act::Crash { seat, unsaved: Unsaved::Lost, profile: None }),
            LastFault::Daemon => self.act(Act::Crash { seat, unsaved: Unsaved::Kept, profile: None }),
            LastFault::Stall => {
                self.seats[seat].interface.set_stalled(true);
                self.act(Act::Freeze { seat });
            }
        }
    }

    pub fn freeze(&mut self, seat: usize) {
        let seat = &mut self.seats[seat];
        if let Some(process) = seat.process.as_ref().filter(|process| !process.host.is_frozen()) {
            process.host.freeze();
            seat.frozen_at = true_now();
        }
    }

    /// To the owner, a follower that has stalled looks like a slow link. Its own stall makes every follower look late,
    /// unless it has lost its lease.
    fn thaw(&self, seat: usize) {
        let Some(process) = &self.seats[seat].process else { return };
        let (wires, stall) = (&self.env.wires, true_now() - self.seats[seat].frozen_at);
        match self.owner() {
            _ if !process.host.is_frozen() => {}
            Some(owner) if owner != seat => wires.note_stall(owner, seat, stall),
            Some(_) if self.permit_holder() == Some(seat) => {
                (0..self.seats.len()).for_each(|follower| wires.note_stall(seat, follower, stall));
            }
            _ => {}
        }
        process.host.thaw();
    }

    fn begin(&mut self, trouble: Trouble) {
        match trouble {
            Trouble::Denied { table, seat } => {
                self.env.ec2.deny(&self.route(table, seat).resource(), seat);
            }
            Trouble::WithoutEc2 { seat } => self.env.ec2.cut_off_until_healed(seat),
            Trouble::Ipv6Off { seat } => self.seats[seat].interface.switch_ipv6(true),
            Trouble::ClosedPort { seat } => self.env.wires.close_port(seat),
            Trouble::UnknownHealth { seat } => {
                self.seats[seat].set_health(Health::Unknown("its socket cannot be read".to_owned()));
            }
            Trouble::ManyPages => self.env.ec2.use_many_pages(),
        }
    }

    pub fn isolate_owner(&self, cut: Cut) {
        let Some(owner) = self.owner() else { return };
        for other in (0..self.seats.len()).filter(|o| *o != owner) {
            self.env.wires.cut(other, owner);
            match cut {
                Cut::Both => self.env.wires.cut(owner, other),
                Cut::Towards => {}
            }
        }
    }

    pub fn with_process(&self, seat: usize, what: impl FnOnce(&Process)) {
        if let Some(process) = &self.seats[seat].process {
            what(process);
        }
    }

    fn transfer(&self, via: usize, to: Option<usize>) {
        let Some(process) = &self.seats[via].process else { return };
        let (handler, pending) = (process.handler.clone(), Arc::clone(&self.requests));
        let request = TransferLeaderRequest {
            to: to.map(|seat| self.env.names[seat].clone()),
            wait_ms: 3_000,
            ..TransferLeaderRequest::default()
        };
        process.host.spawn(async move {
            // The result is ignored, because the referee checks the effects.
            let _ = handler.transfer(request).await;
            drop(pending);
        });
    }

    fn order(&self, via: usize, what: OrderKind) {
        let Some(process) = &self.seats[via].process else { return };
        let (order, member) = match what {
            OrderKind::Drain(seat) => (proto::order_request::Order::Drain, Some(seat)),
            OrderKind::Undrain(seat) => (proto::order_request::Order::Undrain, Some(seat)),
            OrderKind::Pause => (proto::order_request::Order::Pause, None),
            OrderKind::Resume => (proto::order_request::Order::Resume, None),
        };
        let request = proto::OrderRequest {
            order: order.into(),
            member: member.map_or_default(|seat| self.env.names[seat].clone()),
            force: false,
            wait_ms: 3_000,
        };
        let (handler, pending) = (process.handler.clone(), Arc::clone(&self.requests));
        process.host.spawn(async move {
            let _ = handler.order(request).await;
            drop(pending);
        });
    }

    /// Asks the member at `via` to cancel every drain and pause that any member knows of. Returns true if there was
    /// nothing to cancel.
    pub fn cancel_orders(&self, via: usize) -> bool {
        let (mut drained, mut paused) = (BTreeSet::new(), false);
        // Skip members with a closed peer port, because they never learn that an order was cancelled.
        let is_port_open =
            |m: &Member| self.seat_of(&m.name).is_some_and(|seat| self.env.wires.is_port_open(seat));
        for member in self.members().into_iter().filter(is_port_open) {
            drained.extend(member.applied.ledger.drained.iter().map(ToString::to_string));
            paused |= member.applied.ledger.paused.is_some();
        }
        for (seat, _) in self.env.names.iter().enumerate().filter(|(_, name)| drained.contains(*name)) {
            self.order(via, OrderKind::Undrain(seat));
        }
        if paused {
            self.order(via, OrderKind::Resume);
        }
        drained.is_empty() && !paused
    }

    /// Returns true if the ledger of every running member shows `seat` as drained.
    pub fn all_know_drained(&self, seat: usize) -> bool {
        let name = &self.env.names[seat];
        let knows = |m: &Member| m.applied.ledger.drained.iter().any(|drained| drained.as_str() == name);
        self.members().iter().all(knows)
    }

    /// Ends all faults and all lasting troubles.
    pub fn heal(&mut self) {
        self.env.ec2.end_troubles();
        self.env.wires.end_troubles();
        self.is_paused = false;
        self.seats.iter().for_each(|seat| seat.disk.set_trouble(None));
        self.seats.iter().for_each(|seat| seat.interface.switch_ipv6(false));
        self.seats.iter().for_each(|seat| seat.interface.set_stalled(false));
        self.end_faults();
    }

    /// Ends all faults except the lasting troubles. Stopped members are started, and all return to the group's timing
    /// profile.
    pub fn end_faults(&mut self) {
        self.env.referee.log("all is healed");
        self.schedule.clear();
        self.split = None;
        self.env.wires.heal();
        self.env.wires.set_quality(NetworkQuality::default());
        self.env.ec2.set_quality(Ec2Quality::default());
        for index in 0..self.seats.len() {
            self.env.ec2.set_reach(index, Reach::Yes);
            self.thaw(index);
            let seat = &mut self.seats[index];
            seat.disk.set_quality(DiskQuality::default());
            seat.set_health(Health::Healthy);
            seat.reload(self.routing);
            if seat.profile != self.profile {
                seat.kill(&self.env, Unsaved::Kept);
                seat.profile = self.profile;
            }
            // A newcomer that has never run is not a member, so it stays down.
            if seat.process.is_none() && (index < self.env.founders || seat.lives > 0) {
                seat.start(&self.env);
            }
        }
    }

    fn report(self, seed: u64, outcome: Result<Option<Failover>, (&'static str, String)>) -> Report {
        let referee = &self.env.referee;
        let failover = match outcome {
            Ok(failover) => failover,
            Err((property, words)) => {
                referee.violated(property, words);
                None
            }
        };
        for seat in &self.seats {
            self.env.wires.close(seat.index);
        }
        let transcript = referee.transcript();
        let each = self.seats.iter().map(|seat| seat.disk.snapshots());
        let snapshots = each.fold((0, 0), |(a, b), (c, d)| (a + c, b + d));
        let mut faults = self.faults;
        faults.extend(self.changes.made());
        faults.extend(referee.counts());
        for (kind, count) in self.seats.iter().flat_map(|seat| seat.disk.troubled_saves()) {
            *faults.entry(kind).or_default() += count;
        }
        let (joint, died) = referee.joint();
        faults.extend([("two sets of voters", joint), ("death of a leader with both", died)]);
        let each = self.seats.iter().map(|seat| seat.interface.counts());
        let (refused, expired) = each.fold((0, 0), |(a, b), (c, d)| (a + c, b + d));
        faults.extend([("kernel refuses an address", refused), ("address expired", expired)]);
        Report {
            seed,
            violations: referee.violations(),
            faults,
            message_counts: self.env.wires.message_counts(),
            ec2: self.env.ec2.faults(),
            calls: referee.calls(),
            claims: referee.claims(),
            moves: referee.moves(),
            failover,
            has_witness: self.env.setup.witnesses > 0 || self.env.setup.occupied.is_some(),
            served: self.served_after,
            losses: self.losses,
            healing: self.healing,
            snapshots,
            slow_saves: self.seats.iter().map(|seat| seat.disk.slow_saves()).sum(),
            failed_saves: self.seats.iter().map(|seat| seat.disk.failed_saves()).sum(),
            replayed: referee.replayed(),
            dropped: self.seats.iter().map(Seat::dropped).sum(),
            routine: self.routine,
            transcript,
        }
    }
}

/// Rounds `span` up to a multiple of [`CHECK_INTERVAL`].
fn round_up_to_checks(span: Duration) -> Duration {
    Duration::from_millis(span.as_nanos().div_ceil(CHECK_INTERVAL.as_nanos()) as u64)
}

pub fn election_max(profile: Profile) -> Duration {
    Duration::from_millis(match profile {
        Profile::Steady => 300,
        Profile::Balanced => 200,
        Profile::Fast => 120,
    })
}

fn heartbeat(profile: Profile) -> Duration {
    Duration::from_millis(match profile {
        Profile::Steady => 50,
        Profile::Balanced => 30,
        Profile::Fast => 20,
    })
}
