//! Lists the faults to inject, and the settings under which each is measured. Only one setting varies at a time. The
//! baseline is the profile `balanced`, an EC2 without delay, and three route tables.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;
use vip_lab::spec::Routing;

use crate::zones::{SCRIPTS, Script};
use crate::{busy, hosts, size, traffic};

/// A fault of the owner, or a planned move.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// Its daemon and its HAProxy are killed (SIGKILL).
    OwnerKilled,
    /// Only its HAProxy is killed (SIGKILL).
    HaproxyKilled,
    /// Only its HAProxy is frozen (SIGSTOP): it accepts connections and answers none.
    HaproxyFrozen,
    /// Its zone is cut off from the other members, EC2 and the client.
    ZoneCut,
    /// Its daemon is frozen (SIGSTOP), and HAProxy lives.
    OwnerFrozen,
    /// Its daemon and its HAProxy are frozen (SIGSTOP), as on a host that swaps. Its kernel still accepts connections.
    HostFrozen,
    /// There is no fault: an operator asks for a move.
    Transfer,
    /// Its daemon is stopped (SIGTERM), and HAProxy lives.
    Sigterm,
    /// Its daemon is restarted, as by `systemctl restart`.
    Restart,
    /// Only its daemon is killed (SIGKILL).
    DaemonKilled,
    /// Only its HAProxy is killed (SIGKILL), while no member reaches EC2.
    Ec2Down,
    /// A planned move with short requests only. Open connections would keep the address on the former owner, and so hide
    /// a former owner that drops it before the route has taken effect.
    BareTransfer,
}

impl Fault {
    /// The faults that are measured with routes that take effect at once.
    pub const ALL: [Self; 8] = [
        Self::OwnerKilled,
        Self::HaproxyKilled,
        Self::HaproxyFrozen,
        Self::ZoneCut,
        Self::OwnerFrozen,
        Self::Transfer,
        Self::Sigterm,
        Self::Restart,
    ];

    /// The faults that are measured with routes that take effect late.
    pub const WITH_LAG: [Self; 11] = [
        Self::BareTransfer,
        Self::Transfer,
        Self::Restart,
        Self::HaproxyKilled,
        Self::OwnerKilled,
        Self::HaproxyFrozen,
        Self::HostFrozen,
        Self::Ec2Down,
        Self::DaemonKilled,
        Self::OwnerFrozen,
        Self::ZoneCut,
    ];

    /// Returns true if connections are held open across the fault. That requires the owner's HAProxy to keep serving
    /// them.
    pub fn holds_connections(self) -> bool {
        matches!(
            self,
            Self::OwnerFrozen | Self::Transfer | Self::Sigterm | Self::Restart | Self::DaemonKilled
        )
    }

    pub fn label(self) -> &'static str {
        match self {
            Self::OwnerKilled => "owner's daemon and HAProxy killed",
            Self::HaproxyKilled => "HAProxy killed",
            Self::HaproxyFrozen => "HAProxy frozen",
            Self::ZoneCut => "owner's zone cut off",
            Self::OwnerFrozen => "owner's daemon frozen",
            Self::HostFrozen => "owner's daemon and HAProxy frozen",
            Self::Transfer => "planned move",
            Self::BareTransfer => "planned move, no connection open",
            Self::Sigterm => "owner's daemon stopped (SIGTERM)",
            Self::Restart => "owner's daemon restarted",
            Self::DaemonKilled => "owner's daemon killed",
            Self::Ec2Down => "HAProxy killed while EC2 is down",
        }
    }
}

/// A configuration of vipd under test.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Profile {
    Steady,
    Balanced,
    Fast,
    /// Balanced, without HAProxy's runtime socket.
    HttpCheckAlone,
    /// Balanced, with EC2 called over TLS, as in AWS.
    Ec2OverTls,
    /// Balanced, after an idle period in which EC2 has closed vipd's connections.
    Rested,
    /// Like `Rested`, with EC2 called over TLS.
    Ec2OverTlsRested,
    /// Balanced, with EC2 called over TLS. `aws.warm_connections` keeps one connection open for each table.
    Ec2OverTlsWarm,
    /// Balanced, with `relay.limit_s = 0`.
    NoRelay,
}

impl Profile {
    /// The value of `profile` in `[raft]`.
    pub fn raft(self) -> &'static str {
        match self {
            Self::Steady => "steady",
            Self::Fast => "fast",
            _ => "balanced",
        }
    }

    pub fn is_over_tls(self) -> bool {
        matches!(self, Self::Ec2OverTls | Self::Ec2OverTlsRested | Self::Ec2OverTlsWarm)
    }
}

/// keepalived's timings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tuning {
    /// `advert_int 1`, VRRPv2, and a check every second that has to fail twice.
    Default,
    /// `advert_int 0.1`, VRRPv3, and a check every second (keepalived's minimum) that has to fail once.
    Tuned,
}

/// The system under test, which keeps the VIP available.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum System {
    Vipd(Profile),
    Keepalived(Tuning),
    /// A baseline without a daemon, which only makes as many gRPC calls as a leader's heartbeats do.
    Yardstick,
}

impl System {
    pub fn name(self) -> &'static str {
        match self {
            Self::Vipd(_) => "vipd",
            Self::Keepalived(_) => "keepalived",
            Self::Yardstick => "gRPC",
        }
    }

    pub fn setting(self) -> &'static str {
        match self {
            Self::Vipd(Profile::Steady) => "steady",
            Self::Vipd(Profile::Balanced) => "balanced",
            Self::Vipd(Profile::Fast) => "fast",
            Self::Vipd(Profile::HttpCheckAlone) => "balanced, HTTP check alone",
            Self::Vipd(Profile::Ec2OverTls) => "balanced, EC2 over TLS",
            Self::Vipd(Profile::Rested) => "balanced, rested",
            Self::Vipd(Profile::Ec2OverTlsRested) => "balanced, EC2 over TLS, rested",
            Self::Vipd(Profile::Ec2OverTlsWarm) => "balanced, EC2 over TLS, warm",
            Self::Vipd(Profile::NoRelay) => "balanced, no relay",
            Self::Keepalived(Tuning::Default) => "default",
            Self::Keepalived(Tuning::Tuned) => "tuned",
            Self::Yardstick => "alone, two calls each 30 ms",
        }
    }
}

/// The kind of address to which the clients connect, and the location of the clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Layout {
    /// An overlay address, and one client in the VPC.
    Overlay,
    /// Like `Overlay`, in a cluster with many members, VIPs, ports and backends (`size.rs`).
    Large,
    /// Like `Overlay`, with so many idle connections to the owner's HAProxy (`busy.rs`).
    Busy(usize),
    /// An overlay address, and a client in each zone.
    ZoneClients(Routing),
    /// Zonal routing with only one client. Without the zones' clients, the router does not count packets between zones.
    Zonal,
    /// An Elastic IP alone, and a client on the internet.
    ElasticIp,
}

impl Layout {
    pub fn idle_connections(self) -> Option<usize> {
        if let Self::Busy(connections) = self { Some(connections) } else { None }
    }
}

/// The settings of one lab, and the faults to measure in it.
#[derive(Clone, Debug)]
pub struct Group {
    pub system: System,
    pub layout: Layout,
    pub ec2_delay_ms: u64,
    /// The time from EC2's response until a change of a route or an Elastic IP takes effect.
    pub route_lag_ms: u64,
    pub tables: usize,
    pub faults: Vec<Fault>,
    /// Whether the members are measured at rest, with vipd's defaults.
    pub idle: bool,
    /// Whether the members use slow timings, so that the members of several labs can share one core.
    pub is_slow: bool,
    /// The number of connections to hold open across a fault that leaves HAProxy running.
    pub held: usize,
}

impl Group {
    fn new(system: System, ec2_delay_ms: u64, tables: usize, faults: &[Fault]) -> Self {
        Self {
            system,
            layout: Layout::Overlay,
            ec2_delay_ms,
            route_lag_ms: 0,
            tables,
            faults: faults.to_vec(),
            idle: false,
            is_slow: false,
            held: HELD,
        }
    }

    fn with_lag(system: System, route_lag_ms: u64, faults: &[Fault]) -> Self {
        Self { route_lag_ms, held: HELD_WITH_LAG, ..Self::new(system, SLOW_EC2_MS, TABLES, faults) }
    }

    fn with_elastic_ip(system: System) -> Self {
        let faults =
            [Fault::Transfer, Fault::HaproxyKilled, Fault::HaproxyFrozen, Fault::HostFrozen, Fault::ZoneCut];
        Self { layout: Layout::ElasticIp, ..Self::with_lag(system, SHORT_LAG_MS, &faults) }
    }

    pub fn with_zone_clients(routing: Routing) -> Self {
        let group = Self::new(System::Vipd(Profile::Balanced), 0, TABLES, &[]);
        Self { layout: Layout::ZoneClients(routing), ..group }
    }

    pub fn for_traffic(profile: Profile, layout: Layout) -> Self {
        Self { layout, is_slow: true, ..Self::new(System::Vipd(profile), 0, TABLES, &[]) }
    }

    fn at_rest(system: System) -> Self {
        Self { idle: true, ..Self::new(system, 0, TABLES, &[]) }
    }

    /// A planned move under very many connections, most of them idle.
    fn crowded(system: System) -> Self {
        Self { held: CROWD, ..Self::new(system, 0, TABLES, &[Fault::Transfer]) }
    }

    /// Estimates the duration of a run, including the recovery afterwards. The constants are rough measurements.
    pub fn estimated_run_time(&self, fault: Fault) -> Duration {
        // keepalived needs 250 ms per table: the CLI's startup takes half a second of one core, and there are two
        // cores.
        let tables = u64::try_from(self.tables).unwrap_or(u64::MAX);
        let ms = match self.system {
            System::Vipd(_) | System::Yardstick => 2_600 + 2 * self.ec2_delay_ms,
            System::Keepalived(Tuning::Default) => 4_500 + 250 * tables,
            System::Keepalived(Tuning::Tuned) => 3_000 + 250 * tables,
        };
        // Two cores open about 5 000 connections a second, and later have to close them.
        let ms = ms + self.route_lag_ms + u64::try_from(self.held / 3).unwrap_or(u64::MAX);
        let ec2_down = if fault == Fault::Ec2Down { EC2_DOWN } else { Duration::ZERO };
        let lease_waits = if self.held == CROWD { LEASE_METRIC_SPAN * 2 } else { Duration::ZERO };
        // EC2's rate limit makes the large cluster's move last a minute.
        let ms = ms + if self.layout == Layout::Large { 60_000 } else { 0 };
        Duration::from_millis(ms) + self.rest() + self.linger() + ec2_down + lease_waits
    }

    /// Returns how long a run continues after the last route has taken effect.
    pub fn linger(&self) -> Duration {
        if self.route_lag_ms > 0 { LINGER } else { Duration::ZERO }
    }

    /// Returns the idle time before each fault.
    pub fn rest(&self) -> Duration {
        if self.is_rested() { IDLE_BEFORE_FAULT } else { Duration::ZERO }
    }

    pub fn is_rested(&self) -> bool {
        matches!(self.system, System::Vipd(Profile::Rested | Profile::Ec2OverTlsRested))
    }

    pub fn is_warm(&self) -> bool {
        self.system == System::Vipd(Profile::Ec2OverTlsWarm)
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, setting) = (self.system.name(), self.system.setting());
        if self.layout == Layout::ElasticIp {
            return write!(f, "{name} {setting}, Elastic IP");
        }
        let tables = if self.tables == 1 { "table" } else { "tables" };
        let rest = if self.idle { ", at rest" } else { "" };
        write!(f, "{name} {setting}, EC2 +{} ms, {} {tables}{rest}", self.ec2_delay_ms, self.tables)?;
        if self.route_lag_ms > 0 {
            write!(f, ", routes {} ms late", self.route_lag_ms)?;
        }
        if let Layout::Busy(connections) = self.layout {
            write!(f, ", {connections} open connections")?;
        }
        if self.held == CROWD { write!(f, ", {CROWD} connections") } else { Ok(()) }
    }
}

/// The default number of held connections.
pub const HELD: usize = 50;
const HELD_WITH_LAG: usize = 200;
pub const CROWD: usize = 100_000;
/// After this time `vipd_lease_lowest_seconds` has forgotten a value, because it covers the last 30 s at most.
pub const LEASE_METRIC_SPAN: Duration = Duration::from_secs(31);
/// The default number of route tables.
pub const TABLES: usize = 3;
/// EC2 accepts a burst of this many changes, so all calls start together.
pub const MANY_TABLES: usize = 50;
/// The estimated time until a new lab and its daemons are steady.
pub const LAB_START_TIME: Duration = Duration::from_secs(5);
/// The rested labs have many tables, because after an idle period the next owner has at most one connection to EC2, and
/// needs one for each table.
const TABLES_AFTER_REST: usize = 25;
/// In the rested labs, EC2 closes an idle connection after this time. Otherwise each run would have to wait 90 seconds
/// for vipd to close it.
pub const EC2_IDLE_TIMEOUT: Duration = Duration::from_millis(1_500);
const IDLE_BEFORE_FAULT: Duration = Duration::from_secs(4);
/// The rested and warm labs get this many times more runs, because they differ by only a few milliseconds, which is
/// less than the noise of a single run.
pub const RESTED_RUNS_FACTOR: usize = 6;
/// The round-trip time to a slow EC2 endpoint.
pub const SLOW_EC2_MS: u64 = 150;
/// The delays until a route takes effect. vipd and keepalived are compared with the short one, and only vipd is
/// measured with the long one. AWS publishes no figure.
pub const LAGS_MS: [u64; 2] = [SHORT_LAG_MS, LONG_LAG_MS];
pub const SHORT_LAG_MS: u64 = 2_000;
pub const LONG_LAG_MS: u64 = 4_000;
/// How long EC2 stays down after the fault. It is longer than every lag.
pub const EC2_DOWN: Duration = Duration::from_secs(5);
/// This time is long enough for each held connection to carry a request.
const LINGER: Duration = Duration::from_secs(1);

/// The three systems that are compared.
pub const COMPARED_SYSTEMS: [System; 3] =
    [System::Vipd(Profile::Balanced), System::Keepalived(Tuning::Tuned), System::Keepalived(Tuning::Default)];

/// A generated section of PERFORMANCE-TABLES.md. Each has its own plan and its own files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Section {
    /// Routes take effect at once.
    Failover,
    /// Routes take effect late.
    Aws,
    /// Zonal routing.
    Zones,
    ElasticIp,
    /// The cost of the rules and of forwarding.
    Traffic,
    /// Hosts that leave with notice, and closed service ports.
    Hosts,
    /// A large cluster beside a small one.
    Size,
    /// An HAProxy with many open connections.
    Busy,
}

impl Section {
    /// Returns the name of the section's files, and of its markers in PERFORMANCE-TABLES.md.
    pub fn name(self) -> &'static str {
        match self {
            Self::Failover => "failover",
            Self::Aws => "failover-aws",
            Self::Zones => "failover-zones",
            Self::ElasticIp => "failover-elastic-ip",
            Self::Traffic => "failover-traffic",
            Self::Hosts => "failover-hosts",
            Self::Size => "failover-size",
            Self::Busy => "failover-busy",
        }
    }
}

/// The measurements of one section.
pub struct Plan {
    pub section: Section,
    /// Whether the cost of the rules and of forwarding is measured.
    pub traffic: bool,
    pub runs: usize,
    pub settle: Duration,
    pub watch: Duration,
    pub groups: Vec<Group>,
    /// The scripts for the labs with a client in each zone. Each run gets new labs.
    pub scripts: Vec<Script>,
    pub events: Vec<hosts::Event>,
}

impl Plan {
    pub fn full() -> Self {
        use Fault::{HaproxyFrozen, HaproxyKilled, OwnerKilled, Transfer};
        let [balanced, tuned, _] = COMPARED_SYSTEMS;
        let mut groups = Self::at_rest();
        groups.extend(COMPARED_SYSTEMS.map(|system| Group::new(system, 0, TABLES, &Fault::ALL)));
        for profile in [Profile::Steady, Profile::Fast] {
            groups.push(Group::new(System::Vipd(profile), 0, TABLES, &Fault::ALL));
        }
        let by_http = System::Vipd(Profile::HttpCheckAlone);
        groups.push(Group::new(by_http, 0, TABLES, &[HaproxyKilled, HaproxyFrozen]));
        groups.push(Group::new(System::Vipd(Profile::Ec2OverTls), 0, TABLES, &[OwnerKilled, Transfer]));
        for profile in [Profile::Rested, Profile::Ec2OverTlsRested, Profile::Ec2OverTlsWarm] {
            groups.push(Group::new(System::Vipd(profile), 0, TABLES_AFTER_REST, &[OwnerKilled]));
        }
        groups.push(Group::new(balanced, SLOW_EC2_MS, TABLES, &Fault::ALL));
        groups.push(Group::new(tuned, SLOW_EC2_MS, TABLES, &[OwnerKilled, Transfer]));
        for tables in [1, 20, MANY_TABLES] {
            groups.push(Group::new(balanced, 0, tables, &Fault::ALL));
            groups.push(Group::new(tuned, 0, tables, &[OwnerKilled]));
        }
        for system in [balanced, tuned] {
            groups.push(Group::new(system, SLOW_EC2_MS, MANY_TABLES, &[OwnerKilled]));
        }
        groups.push(Group::crowded(balanced));
        // Measure for two minutes, to cover two rounds of the work that a member does once a minute.
        let (settle, watch) = (Duration::from_secs(20), Duration::from_secs(120));
        Self {
            section: Section::Failover,
            traffic: false,
            runs: 20,
            settle,
            watch,
            groups,
            scripts: Vec::new(),
            events: Vec::new(),
        }
    }

    pub fn short() -> Self {
        use Fault::{HaproxyFrozen, HaproxyKilled, OwnerKilled, Transfer, ZoneCut};
        let [balanced, tuned, _] = COMPARED_SYSTEMS;
        let mut groups = Self::at_rest();
        groups.extend(COMPARED_SYSTEMS.map(|system| Group::new(system, 0, TABLES, &Fault::ALL)));
        for profile in [Profile::Steady, Profile::Fast] {
            groups.push(Group::new(System::Vipd(profile), 0, TABLES, &[OwnerKilled, ZoneCut]));
        }
        let by_http = System::Vipd(Profile::HttpCheckAlone);
        groups.push(Group::new(by_http, 0, TABLES, &[HaproxyKilled, HaproxyFrozen]));
        groups.push(Group::new(System::Vipd(Profile::Ec2OverTls), 0, TABLES, &[OwnerKilled, Transfer]));
        groups.push(Group::new(balanced, SLOW_EC2_MS, TABLES, &[OwnerKilled, Transfer]));
        groups.push(Group::new(balanced, 0, MANY_TABLES, &[OwnerKilled, Transfer]));
        groups.push(Group::new(tuned, 0, MANY_TABLES, &[OwnerKilled]));
        groups.push(Group::new(balanced, SLOW_EC2_MS, MANY_TABLES, &[OwnerKilled]));
        groups.push(Group::crowded(balanced));
        Self {
            runs: 3,
            settle: Duration::from_secs(10),
            watch: Duration::from_secs(20),
            groups,
            ..Self::full()
        }
    }

    /// A slow EC2 whose routes take effect late.
    pub fn aws() -> Self {
        let ([balanced, tuned, _], [short, long]) = (COMPARED_SYSTEMS, LAGS_MS);
        let host_lives: Vec<Fault> = Fault::WITH_LAG.into_iter().filter(|f| *f != Fault::ZoneCut).collect();
        let groups = vec![
            Group::with_lag(balanced, short, &Fault::WITH_LAG),
            Group::with_lag(tuned, short, &Fault::WITH_LAG),
            Group::with_lag(balanced, long, &host_lives),
        ];
        Self { section: Section::Aws, groups, ..Self::short() }
    }

    /// Zonal routing with an EC2 that is slow or down.
    pub fn zones() -> Self {
        Self { section: Section::Zones, groups: Vec::new(), scripts: SCRIPTS.to_vec(), ..Self::short() }
    }

    /// An Elastic IP, with vipd and with keepalived.
    pub fn elastic_ip() -> Self {
        let [balanced, tuned, _] = COMPARED_SYSTEMS;
        let groups = [balanced, tuned].map(Group::with_elastic_ip).to_vec();
        Self { section: Section::ElasticIp, groups, ..Self::short() }
    }

    /// The cost of the rules and of forwarding.
    pub fn traffic() -> Self {
        Self { section: Section::Traffic, traffic: true, runs: 2, groups: Vec::new(), ..Self::short() }
    }

    /// Hosts that leave with notice, and closed service ports.
    pub fn hosts() -> Self {
        Self {
            section: Section::Hosts,
            groups: Vec::new(),
            events: hosts::Event::ALL.into(),
            ..Self::short()
        }
    }

    /// A large cluster beside a small one.
    pub fn size() -> Self {
        let small = Group::new(System::Vipd(Profile::Balanced), SLOW_EC2_MS, TABLES, &[Fault::HaproxyKilled]);
        let large = Group { layout: Layout::Large, tables: size::LARGE_TABLES, ..small.clone() };
        Self { section: Section::Size, groups: vec![small, large], ..Self::short() }
    }

    /// An HAProxy with many open connections, with vipd and with keepalived.
    pub fn busy() -> Self {
        let [balanced, tuned, _] = COMPARED_SYSTEMS;
        let mut groups = Vec::new();
        for connections in busy::CONNECTIONS {
            for system in [balanced, tuned] {
                let group = Group::with_lag(system, SHORT_LAG_MS, &[Fault::HaproxyKilled]);
                groups.push(Group { layout: Layout::Busy(connections), ..group });
            }
        }
        Self { section: Section::Busy, groups, ..Self::short() }
    }

    /// Returns every published plan, each with as many runs as `full`.
    pub fn all() -> Vec<Self> {
        let plans = [
            Self::traffic(),
            Self::aws(),
            Self::zones(),
            Self::elastic_ip(),
            Self::hosts(),
            Self::size(),
            Self::busy(),
            Self::full(),
        ];
        plans.map(|plan| Self { runs: Self::full().runs, ..plan }).into()
    }

    pub fn is_empty(&self) -> bool {
        !self.traffic && self.groups.is_empty() && self.scripts.is_empty() && self.events.is_empty()
    }

    /// Keeps only the labs whose progress line contains `text`. If `faults` is not empty, also keeps only these faults.
    pub fn select(&mut self, text: Option<&str>, faults: &[Fault]) {
        if let Some(text) = text {
            self.groups.retain(|group| group.to_string().contains(text));
            self.scripts.retain(|script| script.to_string().contains(text));
            self.events.retain(|event| event.label().contains(text));
            self.traffic &= "traffic".contains(text);
        }
        if !faults.is_empty() {
            self.groups.iter_mut().for_each(|group| group.faults.retain(|fault| faults.contains(fault)));
            self.groups.retain(|group| !group.faults.is_empty());
            self.scripts.clear();
            self.events.clear();
            self.traffic = false;
        }
    }

    /// Measures only what the members cost at rest.
    pub fn idle() -> Self {
        Self { groups: Self::at_rest(), ..Self::full() }
    }

    fn at_rest() -> Vec<Group> {
        COMPARED_SYSTEMS.into_iter().chain([System::Yardstick]).map(Group::at_rest).collect()
    }

    /// Returns the number of runs for each fault of `group`.
    pub fn runs_of(&self, group: &Group) -> usize {
        if group.is_rested() || group.is_warm() { self.runs * RESTED_RUNS_FACTOR } else { self.runs }
    }

    pub fn estimated_time(&self) -> Duration {
        let traffic = if self.traffic { traffic::ESTIMATED_RUN_TIME } else { Duration::ZERO };
        let scripts: Duration = self.scripts.iter().map(Script::estimated_time).sum();
        let events: Duration = self.events.iter().map(|event| event.estimated_time()).sum();
        self.groups.iter().map(|group| self.estimated_group_time(group)).sum::<Duration>()
            + (traffic + scripts + events) * u32::try_from(self.runs).unwrap_or(u32::MAX)
    }

    pub fn estimated_group_time(&self, group: &Group) -> Duration {
        let runs = u32::try_from(self.runs_of(group)).unwrap_or(u32::MAX);
        let idle = if group.idle { self.settle + self.watch } else { Duration::ZERO };
        let round: Duration = group.faults.iter().map(|fault| group.estimated_run_time(*fault)).sum();
        LAB_START_TIME + round * runs + idle
    }
}
