//! A whole group and what is around it, from one seed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::mpsc;

use vipd_api::proto::{self, TransferLeaderRequest};
use vipd_engine::decide::Stop;
use vipd_model::{EniId, Health, Observed, RouteKey, Routing, Vip};
use vipd_runtime::simulated::{Simulation, true_now};

use crate::chaos::{Act, Cut, Schedule, What};
use crate::clients::{Clients, Host, Network};
use crate::conditions::{Conditions, LastFault, Trouble};
use crate::disk::{DiskWeather, Unsaved};
use crate::ec2::{self, Ec2, Ec2Faults, Ec2Weather, Reach};
use crate::elastic;
use crate::harm::Comparison;
use crate::interface::SimInterface;
use crate::invariants::healed::Member;
use crate::kernels::Kernels;
use crate::losses::{Losses, Meter};
use crate::members::Changes;
use crate::ports::{Firewalls, Source};
use crate::referee::{Referee, Transcript, Violation};
use crate::routine::Outcome;
use crate::seat::{Around, KILLED, Profile, Seat, TABLES, eni, seat_behind};
use crate::stories::{Failover, Notice};
use crate::truth::WrongVerdicts;
use crate::wires::{Mail, Weather, Wires};

/// What a run came to.
#[derive(Debug)]
pub struct Report {
    pub seed: u64,
    pub violations: Vec<Violation>,
    /// Faults by kind, as they really happened.
    pub faults: BTreeMap<&'static str, u64>,
    pub mail: Mail,
    pub ec2: Ec2Faults,
    pub calls: u64,
    pub claims: u64,
    pub moves: u64,
    /// When the owner was lost in calm.
    pub failover: Option<Failover>,
    /// A witness, or a member with a foreign Elastic IP, may have been elected, and have handed over.
    pub has_witness: bool,
    /// From the last fault until the clients were served, although something went on to be wrong.
    pub served: Option<Duration>,
    pub losses: Losses,
    /// From the end of all faults to route = owner = address.
    pub healing: Option<Duration>,
    /// Taken over from another, and started from.
    pub snapshots: (u64, u64),
    pub slow_saves: u64,
    pub failed_saves: u64,
    /// Entries that the referee applied itself, and how often it went on from a member's ledger.
    pub replayed: (u64, u64),
    /// Calls that members count as dropped with the lease.
    pub dropped: u64,
    /// What a cell of the table of routine work came to.
    pub routine: Option<Outcome>,
    pub transcript: Vec<String>,
}

/// Draws the faults between two moments, for so many seats.
pub type Faults = fn(&mut SmallRng, usize, Duration, Duration) -> Schedule;

/// Two clocks' rates differ by at most one per cent (FAULTS 23).
const RATES_APART_PPM: i64 = 10_000;

/// How far the members' clock rates are off.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Clocks {
    /// By anything up to half a per cent either way.
    Off,
    /// By half a per cent, each one way or the other.
    Extreme,
}

/// How a run is made.
#[derive(Clone)]
pub struct Plan {
    /// Who found the group.
    pub seats: usize,
    /// Who may come later.
    pub newcomers: usize,
    pub faults: Faults,
    pub story: Notice,
    pub safety: Duration,
    pub profile: Option<Profile>,
    pub clocks: Clocks,
    /// `None`: one VIP, no witness, and nothing outlasts the faults.
    pub conditions: Option<Conditions>,
    /// `relay.limit_s`. With zero the clients keep no connections.
    pub relay_limit: Duration,
    /// How much later than EC2's answer packets follow a route at most. Each run draws its own bound below this.
    pub route_lag: Duration,
    /// How long a daemon that has ended stays away at most.
    pub away: Duration,
    /// Whether each message between the members is encoded and decoded by gRPC. The run is the same, only slower.
    pub uses_codec: bool,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            seats: 3,
            newcomers: 0,
            faults: crate::chaos::everything,
            story: Notice::Healing,
            safety: Duration::from_secs(12),
            profile: None,
            clocks: Clocks::Off,
            conditions: None,
            relay_limit: Duration::ZERO,
            route_lag: Duration::ZERO,
            away: Duration::from_secs(1),
            uses_codec: false,
        }
    }
}

impl Plan {
    /// The plan of one of many seeds.
    pub fn of_seed(seed: u64) -> Self {
        if seed % 41 == 40 {
            return crate::needless_moves::plan_in_turn(seed / 41);
        }
        let mut plan = Self::single_of_seed(seed);
        // The late call has to land on a route that follows the owner.
        if let Some(conditions) = plan.conditions.as_mut().filter(|_| plan.story != Notice::HealingThenLate) {
            conditions.draw_routing(seed, plan.newcomers);
            if conditions.setup.vips == 0 {
                plan.relay_limit = Duration::ZERO;
            }
        }
        plan
    }

    /// The same with single routing and without Elastic IPs: one in eight with five founders, one in five with members that come and go,
    /// and of the rarer stories a fixed share. What costs much is rare.
    pub fn single_of_seed(seed: u64) -> Self {
        let comes = seed % 5 == 3;
        let seats = if seed % 8 == 4 { 5 } else { 3 };
        let newcomers = usize::from(comes);
        let conditions = Conditions::of_seed(seed, seats, newcomers);
        // A failback may be due at any time, and the closing stories need a group at rest.
        let fails_back = conditions.setup.preferred.is_some();
        Self {
            seats,
            newcomers,
            conditions: Some(conditions),
            // The default, one that ends during the run, and none.
            relay_limit: Duration::from_secs([600, 600, 600, 600, 4, 4, 0][(seed % 7) as usize]),
            route_lag: if seed.is_multiple_of(3) { Duration::ZERO } else { crate::moves::ROUTE_LAG },
            faults: if comes { crate::chaos::members } else { crate::chaos::everything },
            story: match seed {
                _ if fails_back => Notice::HealingOnly,
                _ if seed % 2_000 == 102 => Notice::HealingThenLate,
                _ if seed % 22 == 1 => Notice::HealingThenByHand,
                _ if seed % 11 == 1 => Notice::Healing,
                _ => Notice::HealingOnly,
            },
            uses_codec: seed % 53 == 7,
            ..Self::default()
        }
    }
}

/// How long a member is down whose directory is emptied on the way.
const WIPED_FOR: Duration = Duration::from_millis(20);

/// How long operators take to change the file of every member.
const RELOADED_WITHIN: Duration = Duration::from_millis(1_500);

/// How often the referee looks at everything.
pub const LOOK_EVERY: Duration = Duration::from_millis(1);

/// The group and its surroundings.
pub struct World {
    pub around: Around,
    pub seats: Vec<Seat>,
    exits: mpsc::UnboundedReceiver<(usize, u64)>,
    pub rng: SmallRng,
    profile: Profile,
    pub conditions: Conditions,
    /// The routing that operators want.
    pub routing: Routing,
    pub schedule: Schedule,
    pub faults: BTreeMap<&'static str, u64>,
    pub healing: Option<Duration>,
    pub served_after: Option<Duration>,
    /// Changes of the membership that were made.
    pub changes: Changes,
    /// How long after a newcomer is there it and the leader are to be cut off.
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
    away: Duration,
}

/// Runs one seed.
pub fn run(seed: u64, plan: &Plan, transcript: Transcript) -> Report {
    let mut runtime = Simulation::with_seed(seed);
    let mut world = World::new(seed, plan, transcript);
    crate::panics::clear();
    let lived = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| runtime.block_on(world.tell(plan))));
    let outcome = lived.unwrap_or(Err(("the simulation itself runs", "it panicked".to_owned())));
    let wires = world.around.wires.clone();
    let mut report = world.report(seed, outcome);
    // Whatever is left is dropped with every task's own clock in force.
    drop(runtime);
    wires.take_down();
    if let Some(words) = crate::panics::take() {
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
        let spread = usize::from(setup.routing == Routing::Zonal && setup.occupied.is_none());
        let associated = |number: usize| {
            let seat = (setup.occupied.map_or(routed, |seat| seat + 1) + number * spread) % plan.seats;
            (elastic::route(number), Observed::Active(Some(eni(seat).parse().expect("an ENI's id"))))
        };
        first.extend((0..setup.elastic_ips).map(associated));
        // Short lags meet more races, so they are drawn more often.
        let share: f64 = SmallRng::seed_from_u64(seed ^ 0x6c61_6773).random();
        let ec2 = Ec2::new(
            rng.random(),
            first,
            setup.layout.subnets(),
            plan.route_lag.mul_f64(share * share),
            referee.clone(),
        );
        if let Some(seat) = setup.occupied {
            ec2.associate_foreign_ip(elastic::destination(&elastic::route(0), seat));
        }
        let (exits_tx, exits) = mpsc::unbounded_channel();
        let profile = plan.profile.unwrap_or(Profile::ALL[rng.random_range(0..3)]);
        let ppm = RATES_APART_PPM / 2;
        let extreme = plan.clocks == Clocks::Extreme;
        let (clients, relay_limit) = (Clients::new(seed ^ 0x636c_6965), plan.relay_limit);
        let seats: Vec<Seat> = (0..names.len())
            .map(|index| {
                let base = Duration::from_secs(rng.random_range(100..1_000_000));
                let fast_ppm = match rng.random_range(-ppm..=ppm) {
                    // One fast and one slow, whatever is drawn for the others.
                    _ if extreme && index < 2 => [ppm, -ppm][index],
                    drawn if extreme => drawn.signum().max(0) * 2 * ppm - ppm,
                    drawn => drawn,
                };
                let interface = SimInterface::new(index, referee.clone(), clients.clone(), setup.lifetime());
                Seat::new(index, rng.random(), profile, fast_ppm, base, interface, setup.routing)
            })
            .collect();
        let interfaces = seats.iter().map(|seat| seat.interface.clone()).collect();
        let kernels = Kernels::new(&names, interfaces, wires.clone(), referee.clone());
        let (exits_tx, founders, uses_codec) = (exits_tx, plan.seats, plan.uses_codec);
        let around = Around {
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
        let off = seats.iter().filter(|s| s.fast_ppm != 0).count();
        let faults = BTreeMap::from([
            ("clock of another rate", off as u64),
            ("zonal routing", u64::from(setup.routing == Routing::Zonal)),
            ("Elastic IPs", u64::from(setup.elastic_ips > 0)),
            ("Elastic IPs alone", u64::from(setup.vips == 0)),
            ("foreign Elastic IP", u64::from(setup.occupied.is_some())),
            ("several VIPs", u64::from(setup.vips > 1)),
            ("a witness among the voters", u64::from(setup.witnesses > 0)),
        ]);
        Self {
            around,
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
            away: plan.away,
        }
    }

    /// B: the lease, the longest election timeout for each election that it took, and what the claim and the calls take
    /// then.
    pub fn failover_bound(&self, elections: u32) -> Duration {
        let (lease, election) = self.timing();
        lease + election * elections + Duration::from_millis(150)
    }

    /// The lease, and the longest election timeout.
    pub fn timing(&self) -> (Duration, Duration) {
        let ms = match self.profile {
            Profile::Steady => 300,
            Profile::Balanced => 200,
            Profile::Fast => 120,
        };
        (Duration::from_millis(ms), Duration::from_millis(ms))
    }

    /// Lets the world go on until `end`.
    pub async fn pass(&mut self, end: Duration) {
        while true_now() < end {
            self.until_next_look(end).await;
            self.around.referee.look();
            self.bury();
            self.clients_ask();
            self.compare_clients();
            self.meter_losses();
            self.check_verdicts();
            self.split_at_newcomer();
            while let Some(act) = self.schedule.due(true_now()) {
                self.act(act);
            }
        }
    }

    /// Waits until packets follow every route.
    pub async fn until_packets_follow(&mut self) {
        self.pass(self.around.ec2.settles_at()).await;
    }

    /// The clients' packets go where the routes really lead now.
    fn clients_ask(&self) {
        let Around { clients, ec2, kernels, referee, setup, relay_limit, .. } = &self.around;
        if relay_limit.is_zero() || !clients.are_due() {
            return;
        }
        let host = |seat: &Seat| Host {
            runs: seat.has_power,
            serves: seat.serves() && self.around.firewalls.admits(seat.index, Source::Clients),
            addresses: seat.interface.present(),
        };
        let hosts: Vec<Host> = self.seats.iter().map(host).collect();
        let vips: Vec<Vip> = setup.vips().iter().map(|vip| vip.parse().expect("a VIP")).collect();
        let target = |(route, seen): (RouteKey, Observed)| {
            let table = TABLES.iter().position(|table| *table == route.id())?;
            Some(((table, route.vip()?), seat_behind(&seen)?))
        };
        let targets: Vec<_> = ec2.effective_routes().into_iter().filter_map(target).collect();
        let leads_to =
            |table, vip| targets.iter().find(|(route, _)| *route == (table, vip)).map(|(_, seat)| *seat);
        // Some outlast the limit.
        let longest = relay_limit.mul_f64(1.5).min(Duration::from_secs(60));
        clients.ask(&Network { hosts: &hosts, kernels, referee, route: &leads_to }, &vips, longest);
    }

    /// Looks are a millisecond apart. Those are left out before which no member does anything, while no call is in
    /// the air and no fault is due: they would show nothing new.
    async fn until_next_look(&self, end: Duration) {
        let until = self.schedule.next().map_or(end, |at| at.min(end));
        let idle =
            if self.around.referee.counts_time() { Duration::ZERO } else { until.saturating_sub(true_now()) };
        Simulation::until_activity(LOOK_EVERY, whole_looks(idle).max(LOOK_EVERY)).await;
    }

    /// A process that has ended is started again, as systemd would.
    fn bury(&mut self) {
        while let Ok((index, life)) = self.exits.try_recv() {
            let Some(seat) = self.seats.get_mut(index) else { continue };
            if seat.living.is_some() && seat.lives == life + 1 {
                self.around.referee.say(&format!("{} has ended", self.around.names[index]));
                self.around.wires.process_ends(index);
                seat.kill(&self.around, Unsaved::Lost);
                let away = self.rng.random_range(100..self.away.as_millis() as u64);
                let at = true_now() + Duration::from_millis(away);
                self.schedule.add(at, Act::Start { seat: index });
            }
        }
    }

    /// The member with an open permit, else any that calls itself the leader. Faults aim at it.
    pub fn owner(&self) -> Option<usize> {
        let leader = || self.members().iter().find(|m| m.leads).and_then(|m| self.seat_of(&m.name));
        self.permitted().or_else(leader)
    }

    /// The member that has a claim and a lease.
    pub fn permitted(&self) -> Option<usize> {
        (0..self.seats.len()).find(|seat| self.around.referee.open(*seat).is_some())
    }

    pub fn act(&mut self, act: Act) {
        if let Some(kind) = act.kind().filter(|_| self.comes_to_something(&act)) {
            *self.faults.entry(kind).or_default() += 1;
        }
        self.around.referee.say(&format!("{act:?}"));
        let around = self.around.clone();
        match act {
            Act::Crash { seat, unsaved, profile } => {
                self.seats[seat].crash(&around, unsaved);
                self.seats[seat].profile = profile.unwrap_or(self.seats[seat].profile);
            }
            Act::CrashOwner { unsaved } => {
                if let Some(owner) = self.owner() {
                    self.seats[owner].crash(&around, unsaved);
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
                            self.seats[seat].kill(&around, Unsaved::Kept);
                        } else {
                            self.schedule.add(true_now(), wiped);
                        }
                    }
                }
            }
            Act::Start { seat } => {
                if self.seats[seat].living.is_none() {
                    self.seats[seat].start(&around);
                }
            }
            Act::Wipe { seat } => {
                self.seats[seat].kill(&around, Unsaved::Lost);
                self.seats[seat].disk.wipe();
            }
            Act::Freeze { seat } => self.each(seat, |living| living.host.freeze()),
            Act::Thaw { seat } => self.each(seat, |living| living.host.thaw()),
            Act::Isolate { seat } => {
                for other in (0..self.seats.len()).filter(|o| *o != seat) {
                    around.wires.cut(seat, other);
                    around.wires.cut(other, seat);
                }
            }
            Act::EndFalsely { seat } => around.wires.end_falsely(seat),
            Act::ResetLifelines => around.wires.reset_lifelines(),
            Act::CutFromOwner { seat } => {
                if let Some(owner) = self.owner().filter(|owner| *owner != seat) {
                    around.wires.cut(seat, owner);
                    around.wires.cut(owner, seat);
                }
            }
            Act::CutOneWay { from, to } => around.wires.cut(from, to),
            Act::HealWires => around.wires.heal(),
            Act::Wires(weather) => around.wires.set_weather(weather),
            Act::Disk { seat, weather } => self.seats[seat].disk.set_weather(weather),
            Act::Ec2(weather) => around.ec2.set_weather(weather),
            Act::LoseEc2 { seat } => around.ec2.reach(seat, Reach::No),
            Act::FindEc2 { seat } => around.ec2.reach(seat, Reach::Yes),
            Act::Sick { seat } => {
                // Only with zonal routing does a kernel tell a killed HAProxy from one that hangs.
                let is_killed = self.routing == Routing::Zonal && self.rng.random();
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
            Act::Terminate { seat } => self.seats[seat].stop(Stop::Daemon),
            Act::RouteByHand { table, seat } => {
                let (route, target) =
                    (self.route(table, seat), eni(seat).parse::<EniId>().expect("an ENI's id"));
                if !around.ec2.has_foreign_ip_on(&elastic::destination(&route, seat)) {
                    around.ec2.set(&route, &target);
                }
            }
            Act::Members { via, roster } => self.change_members(via, roster),
            Act::SplitAtNewcomer { after } => self.split = Some(after),
            Act::SplitNow => self.split_now(),
            Act::StepWall { seat, by_ms } => self.each(seat, |living| living.host.step_wall(by_ms)),
            Act::DeleteAddress { seat } => {
                let vips = around.setup.vips();
                if let Some(vip) = vips.get(seat % vips.len().max(1)) {
                    self.seats[seat].interface.delete(vip.parse().expect("a VIP"));
                }
            }
            Act::CrashOthers { unsaved, down } => {
                let owner = self.owner();
                for seat in (0..self.seats.len()).filter(|seat| owner.is_some() && Some(*seat) != owner) {
                    self.seats[seat].crash(&around, unsaved);
                    // The schedule may start some of them earlier.
                    self.schedule.add(true_now() + down, Act::Start { seat });
                }
            }
            Act::CopyDisk { seat } => self.seats[seat].disk.copy(),
            Act::Begin(trouble) => self.begin(trouble),
            Act::RestartAll { unsaved } => {
                for seat in 0..self.seats.len() {
                    self.seats[seat].crash(&around, unsaved);
                    let at = true_now() + Duration::from_millis(self.rng.random_range(1..300));
                    self.schedule.add(at, Act::Start { seat });
                }
            }
        }
    }

    /// Whether it is a fault as things stand: the dead are not frozen, and nobody is cut off from no owner.
    fn comes_to_something(&self, act: &Act) -> bool {
        match act {
            Act::Crash { seat, .. }
            | Act::Freeze { seat }
            | Act::StepWall { seat, .. }
            | Act::Transfer { via: seat, .. }
            | Act::Order { via: seat, .. }
            | Act::Terminate { seat } => self.seats[*seat].living.is_some(),
            Act::CrashOwner { .. }
            | Act::CrashOthers { .. }
            | Act::IsolateOwner(_)
            | Act::TransferAndCrash { .. }
            | Act::TransferAndCrashOthers { .. } => self.owner().is_some(),
            Act::CrashOwnerAndWipe { left: seat, .. } | Act::CutFromOwner { seat } => {
                self.owner().is_some_and(|owner| owner != *seat)
            }
            Act::RouteByHand { table, seat } => {
                let target = Observed::Active(Some(eni(*seat).parse().expect("an ENI's id")));
                self.around.ec2.routes().get(&self.route(*table, *seat)) != Some(&target)
            }
            Act::DeleteAddress { seat } => !self.seats[*seat].interface.present().is_empty(),
            Act::SplitNow => self.owner().is_some() && self.newcomer().is_some(),
            _ => true,
        }
    }

    /// One route of that table; which, where there are several, depends on the seat. An Elastic IP stands in for the second
    /// table, and for every table of a group that has none.
    pub fn route(&self, table: usize, seat: usize) -> RouteKey {
        let (vips, elastic_ips) = (self.around.setup.vips(), self.around.setup.elastic_ips);
        if elastic_ips > 0 && (table == 1 || vips.is_empty()) {
            return elastic::route(table % elastic_ips);
        }
        ec2::route(TABLES[table], vips[(table + seat) % vips.len()])
    }

    /// The member that a blow is to hit. With zonal routing it is any member to which a route leads.
    pub fn victim(&mut self, owner: usize) -> usize {
        if self.routing == Routing::Single {
            return owner;
        }
        let servers: Vec<usize> = self.around.ec2.routes().values().filter_map(seat_behind).collect();
        servers[self.rng.random_range(0..servers.len())]
    }

    pub fn deal(&mut self, blow: LastFault, seat: usize) {
        match blow {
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

    fn begin(&mut self, trouble: Trouble) {
        match trouble {
            Trouble::Denied { table, seat } => {
                self.around.ec2.deny(&self.route(table, seat).resource(), seat);
            }
            Trouble::WithoutEc2 { seat } => self.around.ec2.lose_for_long(seat),
            Trouble::Ipv6Off { seat } => self.seats[seat].interface.switch_ipv6(true),
            Trouble::ClosedPort { seat } => self.around.wires.close_port(seat),
            Trouble::UnknownHealth { seat } => {
                self.seats[seat].set_health(Health::Unknown("its socket cannot be read".to_owned()));
            }
            Trouble::ManyPages => self.around.ec2.fill_pages(),
        }
    }

    pub fn isolate_owner(&self, cut: Cut) {
        let Some(owner) = self.owner() else { return };
        for other in (0..self.seats.len()).filter(|o| *o != owner) {
            self.around.wires.cut(other, owner);
            match cut {
                Cut::Both => self.around.wires.cut(owner, other),
                Cut::Towards => {}
            }
        }
    }

    pub fn each(&self, seat: usize, what: impl FnOnce(&crate::seat::Living)) {
        if let Some(living) = &self.seats[seat].living {
            what(living);
        }
    }

    fn transfer(&self, via: usize, to: Option<usize>) {
        let Some(living) = &self.seats[via].living else { return };
        let (handler, pending) = (living.handler.clone(), Arc::clone(&self.requests));
        let request = TransferLeaderRequest {
            to: to.map(|seat| self.around.names[seat].clone()),
            wait_ms: 3_000,
            ..TransferLeaderRequest::default()
        };
        living.host.spawn(async move {
            // How it ends is the referee's to see.
            let _ = handler.transfer(request).await;
            drop(pending);
        });
    }

    fn order(&self, via: usize, what: What) {
        let Some(living) = &self.seats[via].living else { return };
        let (order, member) = match what {
            What::Drain(seat) => (proto::order_request::Order::Drain, Some(seat)),
            What::Undrain(seat) => (proto::order_request::Order::Undrain, Some(seat)),
            What::Pause => (proto::order_request::Order::Pause, None),
            What::Resume => (proto::order_request::Order::Resume, None),
        };
        let request = proto::OrderRequest {
            order: order.into(),
            member: member.map_or_else(String::new, |seat| self.around.names[seat].clone()),
            force: false,
            wait_ms: 3_000,
        };
        let (handler, pending) = (living.handler.clone(), Arc::clone(&self.requests));
        living.host.spawn(async move {
            let _ = handler.order(request).await;
            drop(pending);
        });
    }

    /// Takes back whatever operators ordered that some member knows of, asked of the member at `via`.
    /// Whether there was nothing.
    pub fn take_orders_back(&self, via: usize) -> bool {
        let (mut drained, mut paused) = (BTreeSet::new(), false);
        // A member that hears nothing does not know that an order was taken back.
        let hears = |m: &Member| self.seat_of(&m.name).is_some_and(|seat| self.around.wires.hears(seat));
        for member in self.members().into_iter().filter(hears) {
            drained.extend(member.applied.ledger.drained.iter().map(ToString::to_string));
            paused |= member.applied.ledger.paused.is_some();
        }
        for (seat, _) in self.around.names.iter().enumerate().filter(|(_, name)| drained.contains(*name)) {
            self.order(via, What::Undrain(seat));
        }
        if paused {
            self.order(via, What::Resume);
        }
        drained.is_empty() && !paused
    }

    /// Whether each living member's ledger has that member drained.
    pub fn all_know_drained(&self, seat: usize) -> bool {
        let name = &self.around.names[seat];
        let knows = |m: &Member| m.applied.ledger.drained.iter().any(|drained| drained.as_str() == name);
        self.members().iter().all(knows)
    }

    /// All is well again.
    pub fn heal(&mut self) {
        self.around.ec2.end_troubles();
        self.around.wires.end_troubles();
        self.is_paused = false;
        self.seats.iter().for_each(|seat| seat.disk.set_trouble(None));
        self.seats.iter().for_each(|seat| seat.interface.switch_ipv6(false));
        self.seats.iter().for_each(|seat| seat.interface.set_stalled(false));
        self.end_faults();
    }

    /// All faults end, but not what is to outlast them: what is dead is started, in the timings that all have.
    pub fn end_faults(&mut self) {
        self.around.referee.say("all is healed");
        self.schedule.clear();
        self.split = None;
        self.around.wires.heal();
        self.around.wires.set_weather(Weather::default());
        self.around.ec2.set_weather(Ec2Weather::default());
        for index in 0..self.seats.len() {
            self.around.ec2.reach(index, Reach::Yes);
            let seat = &mut self.seats[index];
            seat.disk.set_weather(DiskWeather::default());
            seat.set_health(Health::Healthy);
            seat.reload(self.routing);
            if let Some(living) = &seat.living {
                living.host.thaw();
            }
            if seat.profile != self.profile {
                seat.kill(&self.around, Unsaved::Kept);
                seat.profile = self.profile;
            }
            // Whoever was never started is nobody's member.
            if seat.living.is_none() && (index < self.around.founders || seat.lives > 0) {
                seat.start(&self.around);
            }
        }
    }

    fn report(self, seed: u64, outcome: Result<Option<Failover>, (&'static str, String)>) -> Report {
        let referee = &self.around.referee;
        let failover = match outcome {
            Ok(failover) => failover,
            Err((property, words)) => {
                referee.violated(property, words);
                None
            }
        };
        for seat in &self.seats {
            self.around.wires.close(seat.index);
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
            mail: self.around.wires.mail(),
            ec2: self.around.ec2.faults(),
            calls: referee.calls(),
            claims: referee.claims(),
            moves: referee.moves(),
            failover,
            has_witness: self.around.setup.witnesses > 0 || self.around.setup.occupied.is_some(),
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

/// As many whole looks as are not shorter.
fn whole_looks(span: Duration) -> Duration {
    Duration::from_millis(span.as_nanos().div_ceil(LOOK_EVERY.as_nanos()) as u64)
}
