//! The lab for one group of runs. It is the same for vipd and for keepalived.

use std::net::IpAddr;
use std::path::PathBuf;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use serde_json::Value;
use tokio::sync::watch;
use vip_lab::clock::boot_ns;
use vip_lab::control::{Program, Request, Target, ask};
use vip_lab::ec2::calls::Call;
use vip_lab::ec2::faults::{Effect, Rule};
use vip_lab::load::{self, Plan as Load, Sample, Samples};
use vip_lab::spec::{Routing, Spec, Vipd};
use vip_lab::topology::{Part, Way};
use vip_lab::{lifecycle, ns};

use crate::plan::{CROWD, EC2_IDLE_TIMEOUT, Fault, Group, Layout, Profile, System};
use crate::{held, zones};

/// How often the client opens a new connection.
const EVERY: Duration = Duration::from_millis(5);
/// How long the client runs at most. Each run ends it earlier.
const LONGEST_RUN: Duration = Duration::from_secs(300);
/// How many answers in a row show that the client is served. They take a fifth of a second.
const IN_A_ROW: usize = 40;
/// How long to wait for a move. The CLI needs some twenty seconds for fifty route tables on two cores. A move that
/// takes longer than this is stuck.
pub const PATIENCE: Duration = Duration::from_secs(180);
/// How often a condition is checked.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Where a lab is made, and with which programs.
pub struct Site {
    pub name: String,
    pub dir: PathBuf,
    /// The directory of vipd and vipctl, unless they are the ones that cargo has built with the benchmark.
    pub programs: Option<PathBuf>,
}

impl Site {
    /// The site of one of several labs that run side by side.
    pub fn numbered(&self, number: u8) -> Self {
        let name = format!("{}{number}", self.name);
        Self { dir: self.dir.with_file_name(&name), name, programs: self.programs.clone() }
    }

    pub fn vipd(&self) -> PathBuf {
        self.programs.as_ref().map_or_else(|| env!("CARGO_BIN_EXE_vipd").into(), |dir| dir.join("vipd"))
    }
}

/// A lab that is up. It is taken down when this is dropped.
pub struct Bed {
    pub spec: Spec,
}

impl Bed {
    pub fn up(site: &Site, group: &Group) -> anyhow::Result<Self> {
        let mut spec = Spec::new(&site.name, &site.dir, 3, group.tables)?;
        match group.layout {
            Layout::Overlay => {}
            Layout::ZoneClients(routing) => {
                spec.add_zone_clients();
                spec.set_routing(routing);
            }
            Layout::Zonal => spec.routing = Some(Routing::Zonal),
            Layout::ElasticIp => {
                spec.set_elastic_ips(1)?;
                spec.remove_overlay();
            }
        }
        let (profile, enabled) = match group.system {
            System::Vipd(profile) => (Some(profile.raft().to_owned()), true),
            System::Keepalived(_) | System::Yardstick => (None, false),
        };
        spec.vipd = Vipd {
            enabled,
            path: std::path::absolute(site.vipd())?,
            profile,
            ec2_tls: matches!(group.system, System::Vipd(profile) if profile.is_over_tls()),
            ec2_idle_timeout: group.is_rested().then_some(EC2_IDLE_TIMEOUT),
            sets: sets(group),
            ..Vipd::default()
        };
        // This program is the lab's daemon too, so nothing else has to be built.
        lifecycle::up(&spec, &std::env::current_exe()?)?;
        let bed = Self { spec };
        if group.held == CROWD {
            held::serve_crowd(&bed)?;
        }
        bed.slow_down(group.ec2_delay_ms, group.route_lag_ms)?;
        Ok(bed)
    }

    /// Delays EC2's answers, and the effect of a change after its answer.
    pub fn slow_down(&self, delay_ms: u64, lag_ms: u64) -> anyhow::Result<()> {
        if delay_ms > 0 {
            self.ask(&Request::Fault(Rule::always(Effect::Delay { ms: delay_ms })))?;
        }
        if lag_ms > 0 {
            // The lab counts from the change, which EC2 makes half a round trip before its answer arrives.
            self.ask(&Request::Lag { ms: lag_ms + delay_ms / 2, table: self.allocation().cloned() })?;
        }
        Ok(())
    }

    /// The lab's Elastic IP. If there is one, it takes the place of the VIP, and its association that of the routes.
    pub fn allocation(&self) -> Option<&String> {
        self.spec.elastic_ips.first().map(|ip| &ip.allocation)
    }

    /// The address that clients ask.
    pub fn address(&self) -> anyhow::Result<IpAddr> {
        match self.spec.elastic_ips.first() {
            Some(elastic_ip) => Ok(elastic_ip.public_ip.into()),
            None => Ok(self.spec.vip_ip().parse()?),
        }
    }

    pub fn client_host(&self) -> &'static str {
        if self.allocation().is_some() { "internet" } else { "client" }
    }

    pub fn ask(&self, request: &Request) -> anyhow::Result<Value> {
        ask(&self.spec.dir, request)
    }

    pub fn members(&self) -> Vec<String> {
        self.spec.zones.iter().map(|zone| zone.member.clone()).collect()
    }

    /// The member to which every route table points, as EC2 says.
    pub fn routed_to(&self) -> anyhow::Result<Option<String>> {
        self.in_every_route("member")
    }

    /// The member to which the router sends the packets of every table.
    pub fn entry(&self) -> anyhow::Result<Option<String>> {
        self.in_every_route("effective_member")
    }

    /// The member to which every route points, once all of them have taken effect.
    pub fn settled_on(&self) -> anyhow::Result<Option<String>> {
        let entry = self.entry()?;
        Ok(self.routed_to()?.filter(|member| Some(member) == entry.as_ref()))
    }

    fn in_every_route(&self, field: &str) -> anyhow::Result<Option<String>> {
        let allocation = self.allocation().map(String::as_str);
        let routes = self.ask(&if allocation.is_some() { Request::Addresses } else { Request::Routes })?;
        let members: Vec<Option<&str>> = routes
            .as_array()
            .into_iter()
            .flatten()
            .filter(|route| route.get("allocation").and_then(Value::as_str) == allocation)
            .map(|route| route.get(field).and_then(Value::as_str))
            .collect();
        let first = members.first().copied().flatten();
        Ok(first.filter(|_| members.iter().all(|m| *m == first)).map(str::to_owned))
    }

    /// The calls that EC2 received since then.
    pub fn calls(&self, since_ns: u64) -> anyhow::Result<Vec<Call>> {
        Ok(serde_json::from_value(self.ask(&Request::Calls { since_ns })?)?)
    }

    /// When the tables were first pointed at `member` after `since_ns`.
    pub fn swaps(&self, member: &str, since_ns: u64) -> anyhow::Result<Option<Swaps>> {
        let calls = self.calls(since_ns)?;
        let eni = &self.spec.zone(member)?.eni;
        let first = |table: &str| {
            let swaps = calls
                .iter()
                .filter(|c| !c.dry_run && c.table.as_deref() == Some(table) && c.eni.as_ref() == Some(eni));
            swaps.filter_map(|c| c.executed_boot_ns).min()
        };
        let all: Option<Vec<u64>> = match self.allocation() {
            Some(allocation) => first(allocation).map(|at_ns| vec![at_ns]),
            None => self.spec.tables.iter().map(|table| first(&table.id)).collect(),
        };
        Ok(all.and_then(|all| Some(Swaps { client_ns: *all.first()?, last_ns: *all.iter().max()? })))
    }

    pub fn haproxy(&self, member: &str, verb: fn(Target) -> Request) -> anyhow::Result<()> {
        self.one(member, Program::Haproxy, verb)
    }

    pub fn one(&self, member: &str, only: Program, verb: fn(Target) -> Request) -> anyhow::Result<()> {
        self.ask(&verb(Target { member: member.into(), only: Some(only) })).map(drop)
    }

    pub fn cut(&self, member: &str) -> anyhow::Result<()> {
        self.ask(&Request::Cut {
            member: member.into(),
            parts: vec![Part::Members, Part::Ec2, Part::Imds, Part::Client],
            ways: vec![Way::In, Way::Out],
            percent: 100,
        })?;
        Ok(())
    }

    /// Drops all packets between the members and EC2. Instance metadata still answers.
    pub fn cut_ec2(&self) -> anyhow::Result<()> {
        for member in self.members() {
            self.ask(&Request::Cut {
                member,
                parts: vec![Part::Ec2],
                ways: vec![Way::In, Way::Out],
                percent: 100,
            })?;
        }
        Ok(())
    }

    /// Ends the part of a fault that does not concern the daemon.
    pub fn mend(&self, member: &str, fault: Fault) -> anyhow::Result<()> {
        match fault {
            Fault::OwnerKilled | Fault::HaproxyKilled | Fault::Ec2Down => {
                self.haproxy(member, Request::Start)
            }
            Fault::HaproxyFrozen | Fault::HostFrozen => self.haproxy(member, Request::Continue),
            Fault::ZoneCut => self.ask(&Request::Heal { member: member.into() }).map(drop),
            Fault::OwnerFrozen
            | Fault::Transfer
            | Fault::BareTransfer
            | Fault::Sigterm
            | Fault::DaemonKilled => Ok(()),
        }
    }

    /// Waits until all routes lead to another member than `old`, then for `linger`, and then until that member serves
    /// the client. `None` if this does not happen.
    ///
    /// Earlier answers do not end the wait: they may have been forwarded, and the change of the route can still break
    /// requests.
    pub fn wait_moved(&self, client: &Client, old: &str, linger: Duration) -> anyhow::Result<Option<String>> {
        let begun = Instant::now();
        let linger_ns = u64::try_from(linger.as_nanos())?;
        let mut settled_ns = None;
        while begun.elapsed() < PATIENCE {
            match self.settled_on()?.filter(|member| member != old) {
                Some(new) if client.is_served(&new, *settled_ns.get_or_insert_with(boot_ns) + linger_ns) => {
                    return Ok(Some(new));
                }
                Some(_) => {}
                None => settled_ns = None,
            }
            std::thread::sleep(LOOK_EVERY);
        }
        Ok(None)
    }
}

/// When EC2 changed the routes.
pub struct Swaps {
    /// The route in the client's own table.
    pub client_ns: u64,
    pub last_ns: u64,
}

/// Settings that differ from the lab's own configuration. benches/README.md names them.
fn sets(group: &Group) -> Vec<String> {
    // This is vipd's default. The lab's own value is 200.
    let mut sets = vec!["health.interval_ms=100".to_owned()];
    if group.system == System::Vipd(Profile::HttpCheckAlone) {
        sets.push("health.haproxy_socket=".to_owned());
    }
    if group.system == System::Vipd(Profile::NoRelay) {
        sets.push("relay.limit_s=0".to_owned());
    }
    if group.is_slow {
        let raft = ["raft.heartbeat_ms=500", "raft.election_ms=[2000, 4000]"];
        let health = ["health.interval_ms=1000", "health.timeout_ms=5000"];
        sets.extend(raft.into_iter().chain(health).map(String::from));
    }
    if group.is_warm() {
        sets.push(format!("aws.warm_connections={}", group.tables));
    }
    if group.idle {
        return sets;
    }
    if matches!(group.layout, Layout::ZoneClients(_)) {
        sets.push(format!("policy.min_hold_s={}", zones::MIN_HOLD.as_secs()));
        return sets;
    }
    // Runs follow each other within seconds. The member that lost the VIP in the last run has to be a possible target
    // in this one.
    sets.push("policy.min_hold_s=0".into());
    sets
}

impl Drop for Bed {
    fn drop(&mut self) {
        for error in lifecycle::down(&self.spec.name, &self.spec.dir) {
            eprintln!("failover: {error:#}");
        }
    }
}

/// Checks again and again until it is so.
pub fn until(
    what: &str,
    patience: Duration,
    mut is_so: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    while !is_so()? {
        ensure!(begun.elapsed() < patience, "waited {} s for {what}", patience.as_secs());
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

/// The processes in a member's namespace whose names begin with `name`. A child comes before its parent.
pub fn pids(bed: &Bed, member: &str, name: &str) -> anyhow::Result<Vec<i32>> {
    let stat = |pid: i32| std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let is_named = |pid: &i32| stat(*pid).split_once('(').is_some_and(|(_, rest)| rest.starts_with(name));
    let parent = |pid: i32| {
        let stat = stat(pid);
        let fields = stat.rsplit_once(") ").map(|(_, rest)| rest.split(' ').nth(1)).unwrap_or_default();
        fields.and_then(|field| field.parse::<i32>().ok())
    };
    let all = ns::processes(&bed.spec.namespace(member)?);
    let mut found: Vec<i32> = all.into_iter().filter(is_named).collect();
    let known = found.clone();
    found.sort_by_key(|pid| !parent(*pid).is_some_and(|parent| known.contains(&parent)));
    Ok(found)
}

/// The client. It has its own namespace, and a thread of its own.
pub struct Client {
    samples: Samples,
    stop: watch::Sender<bool>,
    thread: JoinHandle<anyhow::Result<()>>,
    pub load: Load,
}

impl Client {
    /// Returns when `owner` has served the client for a while.
    pub fn start(bed: &Bed, owner: &str) -> anyhow::Result<Self> {
        Self::start_on(bed, bed.client_host(), owner)
    }

    /// Returns when `member` has served a client on `host` for a while.
    pub fn start_on(bed: &Bed, host: &str, member: &str) -> anyhow::Result<Self> {
        let client = Self::spawn(bed, host, EVERY)?;
        until("the client's first answers", PATIENCE, || Ok(client.is_served(member, 0)))?;
        Ok(client)
    }

    /// Starts a client on `host` that connects at this interval, and returns at once.
    pub fn spawn(bed: &Bed, host: &str, interval: Duration) -> anyhow::Result<Self> {
        let load = Load::to(bed.address()?, interval, LONGEST_RUN);
        let (stop, stopped) = watch::channel(false);
        let samples = Samples::default();
        let (ns, plan, shared) = (bed.spec.namespace(host)?, load.clone(), samples.clone());
        let thread = std::thread::spawn(move || load::run(&ns, &plan, &shared, None, stopped));
        Ok(Self { samples, stop, thread, load })
    }

    /// Whether the last requests that ended were all answered, by any member.
    pub fn is_answered(&self) -> bool {
        let all = self.samples.all();
        all.len() >= IN_A_ROW && all.iter().rev().take(IN_A_ROW).all(|sample| sample.result.is_ok())
    }

    /// Whether `member` has answered the last requests that ended, and all of them began after `since_ns`.
    fn is_served(&self, member: &str, since_ns: u64) -> bool {
        let all = self.samples.all();
        let last = all.iter().rev().take(IN_A_ROW);
        all.len() >= IN_A_ROW
            && last.into_iter().all(|s| s.start_ns >= since_ns && s.result.as_deref() == Ok(member))
    }

    /// Ends the client and returns every request, also those that take long to fail.
    pub fn end(self) -> anyhow::Result<Vec<Sample>> {
        self.stop.send_replace(true);
        match self.thread.join() {
            Ok(ended) => ended?,
            Err(_) => bail!("the client's thread panicked"),
        }
        Ok(self.samples.all())
    }
}
