//! The testbed: the lab for one group of runs, and its client. vipd and keepalived get the same testbed.

use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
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
use crate::{busy, held, size, zones};

/// How often the client opens a new connection.
const CONNECT_INTERVAL: Duration = Duration::from_millis(5);
/// The client's maximum lifetime. Every run stops the client earlier.
const CLIENT_LIFETIME: Duration = Duration::from_mins(5);
/// The client counts as served after this many consecutive responses, which take a fifth of a second.
const SERVED_STREAK: usize = 40;
/// A move that takes longer than this is stuck. The AWS CLI needs about twenty seconds for fifty route tables on two
/// cores.
pub const MOVE_TIMEOUT: Duration = Duration::from_mins(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The name and directory of a lab, and the programs that it runs.
pub struct Site {
    pub name: String,
    pub dir: PathBuf,
    /// The directory of vipd and vipctl. `None` selects the binaries that cargo built with the benchmark.
    pub programs: Option<PathBuf>,
}

impl Site {
    /// Returns a numbered copy of this site, so that several labs can run side by side.
    pub fn numbered(&self, number: u8) -> Self {
        let name = format!("{}{number}", self.name);
        Self { dir: self.dir.with_file_name(&name), name, programs: self.programs.clone() }
    }

    pub fn vipd(&self) -> PathBuf {
        self.programs.as_ref().map_or_else(|| env!("CARGO_BIN_EXE_vipd").into(), |dir| dir.join("vipd"))
    }
}

/// A running lab. Dropping it takes the lab down.
pub struct Testbed {
    pub spec: Spec,
}

impl Testbed {
    pub fn up(site: &Site, group: &Group) -> anyhow::Result<Self> {
        let mut spec = Spec::new(&site.name, &site.dir, 3, group.tables)?;
        match group.layout {
            Layout::Overlay => {}
            Layout::Large => spec = size::large_spec(site)?,
            Layout::Busy(connections) => busy::enlarge(&mut spec, connections)?,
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
            sets: vipd_overrides(group),
            ..Vipd::default()
        };
        // The benchmark's binary also runs as the lab's daemon, so vip-lab does not have to be built.
        lifecycle::up(&spec, &std::env::current_exe()?)?;
        let bed = Self { spec };
        if group.held == CROWD {
            held::serve_crowd(&bed)?;
        }
        bed.slow_down(group.ec2_delay_ms, group.route_lag_ms)?;
        Ok(bed)
    }

    /// Delays EC2's responses by `delay_ms`. A change takes effect `lag_ms` after its response.
    pub fn slow_down(&self, delay_ms: u64, lag_ms: u64) -> anyhow::Result<()> {
        if delay_ms > 0 {
            self.ask(&Request::Fault(Rule::always(Effect::Delay { ms: delay_ms })))?;
        }
        if lag_ms > 0 {
            // Add half the delay, because the lab counts the lag from the change, which EC2 makes half a round trip
            // before the response arrives.
            self.ask(&Request::Lag { ms: lag_ms + delay_ms / 2, table: self.allocation().cloned() })?;
        }
        Ok(())
    }

    /// Returns the allocation id of the lab's Elastic IP, if it has one. The Elastic IP then replaces the VIP, and its
    /// association replaces the routes.
    pub fn allocation(&self) -> Option<&String> {
        self.spec.elastic_ips.first().map(|ip| &ip.allocation)
    }

    /// Returns the address to which clients connect.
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

    /// Returns the member to which every route points according to EC2.
    pub fn routed_to(&self) -> anyhow::Result<Option<String>> {
        self.common_route_field("member")
    }

    /// Returns the member that actually receives the packets of every route table.
    pub fn effective_member(&self) -> anyhow::Result<Option<String>> {
        self.common_route_field("effective_member")
    }

    /// Returns the member to which every route points, once all routes have taken effect.
    pub fn settled_on(&self) -> anyhow::Result<Option<String>> {
        let entry = self.effective_member()?;
        Ok(self.routed_to()?.filter(|member| Some(member) == entry.as_ref()))
    }

    fn common_route_field(&self, field: &str) -> anyhow::Result<Option<String>> {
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
        if members.iter().any(|member| *member != first) {
            return Ok(None);
        }
        Ok(first.map(str::to_owned))
    }

    /// Returns the calls that EC2 has received since `since_ns`.
    pub fn calls(&self, since_ns: u64) -> anyhow::Result<Vec<Call>> {
        Ok(serde_json::from_value(self.ask(&Request::Calls { since_ns })?)?)
    }

    /// Returns the times at which the routes were first pointed at `member` after `since_ns`.
    pub fn route_change_times(
        &self,
        member: &str,
        since_ns: u64,
    ) -> anyhow::Result<Option<RouteChangeTimes>> {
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
        Ok(all
            .and_then(|all| Some(RouteChangeTimes { client_ns: *all.first()?, last_ns: *all.iter().max()? })))
    }

    pub fn haproxy(&self, member: &str, make_request: fn(Target) -> Request) -> anyhow::Result<()> {
        self.control_program(member, Program::Haproxy, make_request)
    }

    pub fn control_program(
        &self,
        member: &str,
        only: Program,
        make_request: fn(Target) -> Request,
    ) -> anyhow::Result<()> {
        self.ask(&make_request(Target { member: member.into(), only: Some(only) })).map(drop)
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

    /// Restores HAProxy and the network after `fault`. `Daemons::restore_daemon` restores the daemon.
    pub fn restore_host(&self, member: &str, fault: Fault) -> anyhow::Result<()> {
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
            | Fault::Restart
            | Fault::DaemonKilled => Ok(()),
        }
    }

    /// Waits until all routes point to a member other than `old`, then for `linger`, and then until the new member
    /// serves the client. Returns the new member, or `None` on timeout.
    ///
    /// Earlier responses do not end the wait, because they may have been forwarded, and the route change can still
    /// break requests.
    pub fn wait_for_move(
        &self,
        client: &Client,
        old: &str,
        linger: Duration,
    ) -> anyhow::Result<Option<String>> {
        let begun = Instant::now();
        let linger_ns = u64::try_from(linger.as_nanos())?;
        let mut settled_ns = None;
        while begun.elapsed() < MOVE_TIMEOUT {
            match self.settled_on()?.filter(|member| member != old) {
                Some(new) if client.is_served(&new, *settled_ns.get_or_insert_with(boot_ns) + linger_ns) => {
                    return Ok(Some(new));
                }
                Some(_) => {}
                None => settled_ns = None,
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(None)
    }
}

/// Runs the shell commands `edit` before each start of HAProxy, because the lab writes haproxy.cfg only as it starts.
pub fn wrap_haproxy(spec: &mut Spec, edit: &str) -> anyhow::Result<()> {
    let wrapper = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}-haproxy", spec.name));
    std::fs::write(&wrapper, format!("#!/bin/sh\n{edit}\nexec haproxy \"$@\"\n"))?;
    std::fs::set_permissions(&wrapper, std::fs::Permissions::from_mode(0o755))?;
    spec.haproxy = wrapper;
    Ok(())
}

/// The times at which EC2 changed the routes.
pub struct RouteChangeTimes {
    /// When the route in the client's own table changed.
    pub client_ns: u64,
    pub last_ns: u64,
}

/// Returns the vipd settings that override the lab's configuration. benches/README.md lists them.
fn vipd_overrides(group: &Group) -> Vec<String> {
    // Use vipd's default of 100 ms instead of the lab's 200 ms.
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
    if group.layout == Layout::Large {
        sets.extend(size::large_settings());
    }
    if group.idle {
        return sets;
    }
    if matches!(group.layout, Layout::ZoneClients(_)) {
        sets.push(format!("policy.min_hold_s={}", zones::MIN_HOLD.as_secs()));
        return sets;
    }
    // Disable the hold time. Runs are only seconds apart, and the member that lost the VIP in the last run must be a
    // possible target in this one.
    sets.push("policy.min_hold_s=0".into());
    sets
}

impl Drop for Testbed {
    fn drop(&mut self) {
        for error in lifecycle::down(&self.spec.name, &self.spec.dir) {
            eprintln!("failover: {error:#}");
        }
    }
}

/// Polls the condition until it holds, and fails after the timeout.
pub fn wait_until(
    what: &str,
    timeout: Duration,
    mut condition: impl FnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    while !condition()? {
        ensure!(begun.elapsed() < timeout, "waited {} s for {what}", timeout.as_secs());
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Returns the processes in a member's namespace whose names begin with `name`, children before their parents.
pub fn pids(bed: &Testbed, member: &str, name: &str) -> anyhow::Result<Vec<i32>> {
    let stat = |pid: i32| std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let is_named = |pid: &i32| stat(*pid).split_once('(').is_some_and(|(_, rest)| rest.starts_with(name));
    let parent = |pid: i32| {
        let stat = stat(pid);
        let fields = stat.rsplit_once(") ").map_or_default(|(_, rest)| rest.split(' ').nth(1));
        fields.and_then(|field| field.parse::<i32>().ok())
    };
    let all = ns::processes(&bed.spec.namespace(member)?);
    let mut found: Vec<i32> = all.into_iter().filter(is_named).collect();
    let known = found.clone();
    found.sort_by_key(|pid| !parent(*pid).is_some_and(|parent| known.contains(&parent)));
    Ok(found)
}

/// A client that opens new connections from its own namespace, on its own thread.
pub struct Client {
    samples: Samples,
    stop: watch::Sender<bool>,
    thread: JoinHandle<anyhow::Result<()>>,
    pub load: Load,
}

impl Client {
    /// Starts the default client, and waits until `owner` serves it.
    pub fn start(bed: &Testbed, owner: &str) -> anyhow::Result<Self> {
        Self::start_on(bed, bed.client_host(), owner)
    }

    /// Starts a client on `host`, and waits until `member` serves it.
    pub fn start_on(bed: &Testbed, host: &str, member: &str) -> anyhow::Result<Self> {
        let client = Self::spawn(bed, host, CONNECT_INTERVAL)?;
        wait_until("the client's first answers", MOVE_TIMEOUT, || Ok(client.is_served(member, 0)))?;
        Ok(client)
    }

    /// Starts a client on `host` that connects at this interval, and returns at once.
    pub fn spawn(bed: &Testbed, host: &str, interval: Duration) -> anyhow::Result<Self> {
        let load = Load::to(bed.address()?, interval, CLIENT_LIFETIME);
        let (stop, stopped) = watch::channel(false);
        let samples = Samples::default();
        let (ns, plan, shared) = (bed.spec.namespace(host)?, load.clone(), samples.clone());
        let thread = std::thread::spawn(move || load::run(&ns, &plan, &shared, None, stopped));
        Ok(Self { samples, stop, thread, load })
    }

    /// Returns true if the latest finished requests all succeeded, no matter which member served them.
    pub fn is_answered(&self) -> bool {
        let all = self.samples.all();
        all.len() >= SERVED_STREAK && all.iter().rev().take(SERVED_STREAK).all(|sample| sample.result.is_ok())
    }

    /// Returns true if `member` served all of the latest finished requests, and they all began after `since_ns`.
    fn is_served(&self, member: &str, since_ns: u64) -> bool {
        let all = self.samples.all();
        let last = all.iter().rev().take(SERVED_STREAK);
        all.len() >= SERVED_STREAK
            && last.into_iter().all(|s| s.start_ns >= since_ns && s.result.as_deref() == Ok(member))
    }

    /// Stops the client and returns all its requests, including those that were slow to fail.
    pub fn end(self) -> anyhow::Result<Vec<Sample>> {
        self.stop.send_replace(true);
        match self.thread.join() {
            Ok(ended) => ended?,
            Err(_) => bail!("the client's thread panicked"),
        }
        Ok(self.samples.all())
    }
}
