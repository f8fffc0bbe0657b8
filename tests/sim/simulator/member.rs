//! One simulated member: its daemon, and the disk, interface and clock that outlive the daemon. The daemon is assembled
//! as in `vipd/phases.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use vipd_api::proto::{HaproxyCfg, HaproxyRollout};
use vipd_config::{ActiveConfig, Config};
use vipd_datapath::probes;
use vipd_engine::decide::{
    Engine, Event, Gate, PortProbePlan, PortProbeView, RelayPlan, RelayView, StepTime, StopScope,
};
use vipd_model::route::Ec2RequestStamp;
use vipd_model::{
    EniId, ExhaustedConnectionLimit, Health, HealthSummary, HostNotice, HostNoticeKind, ObservedRoute,
    RoutingMode, Vip, WallMs, millis,
};
use vipd_node::driver::{
    DROPPED_CALL_LABEL, DriverAdapters, DriverInputs, EVENTS_MAX, EngineDriver, QUERIES_MAX, settings,
};
use vipd_node::metrics::Metrics;
use vipd_node::relay_task;
use vipd_node::rpc::admin_handler::AdminHandler;
use vipd_node::rpc::http::MemberReadiness;
use vipd_node::rpc::status::LocalHostInfo;
use vipd_node::systemd::EventLoopCounter;
use vipd_raft::StartingConsensus;
use vipd_raft::direct::SimulatedPeerPort;
use vipd_raft::store::DurableMemberState as _;
use vipd_runtime as runtime;
use vipd_runtime::clock;
use vipd_runtime::simulated::{SimulatedHost, SimulatedHostClock, true_now};
use vipd_transport::tls::{self, CallerPrincipal};

use crate::checks::referee::{Life, Referee};
use crate::simulator::clients::Clients;
use crate::simulator::conditions::Setup;
use crate::simulator::disk::{Disk, SimStore, Unsaved};
use crate::simulator::ec2::{Ec2, SPARE_TABLE};
use crate::simulator::elastic_ips::private_ip;
use crate::simulator::haproxy::Backends;
use crate::simulator::interface::SimInterface;
use crate::simulator::kernels::Kernels;
use crate::simulator::layout::Layout;
use crate::simulator::network::Wires;
use crate::simulator::ports::{Firewalls, SimProber};

/// The number of log entries between snapshots. It is small, so that each run takes several snapshots.
const SNAPSHOT_EVERY: u64 = 8;

/// The maximum delay before an event reaches the engine. Computing takes no virtual time, so without a delay the tasks
/// of one member could never race.
pub const EVENT_DELAY_MAX: Duration = Duration::from_millis(2);

/// A group uses the first one, the first two or all three of these VIPs.
pub const VIPS: [&str; 3] = ["192.168.77.10/32", "fd00:77::10/128", "192.168.77.11/32"];
pub const TABLES: [&str; 3] = ["rtb-0a", "rtb-0b", "rtb-0c"];

/// The health reason of an HAProxy that no longer listens. With any other reason, HAProxy hangs and keeps its
/// listeners.
pub const KILLED: &str = "killed";

/// The health reason of an HAProxy that fails its health check. Members notice such a failure up to [`SPREAD`] apart.
pub const REJECTS: &str = "its database is down";
const SPREAD: Duration = Duration::from_secs(2);

/// One of the three values of `raft.profile`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Profile {
    Steady,
    Balanced,
    Fast,
}

impl Profile {
    pub const ALL: [Profile; 3] = [Profile::Steady, Profile::Balanced, Profile::Fast];

    fn name(self) -> &'static str {
        match self {
            Profile::Steady => "steady",
            Profile::Balanced => "balanced",
            Profile::Fast => "fast",
        }
    }
}

/// The parts of the simulation that all members share.
#[derive(Clone)]
pub struct Environment {
    pub wires: Wires,
    pub ec2: Ec2,
    pub referee: Referee,
    /// Reports the seat and the life number of each daemon that exits.
    pub exits: mpsc::UnboundedSender<(usize, u64)>,
    /// The names of all seats. The first `founders` of them found the group, and the others may join later.
    pub names: Vec<String>,
    pub founders: usize,
    pub setup: Setup,
    pub clients: Clients,
    pub kernels: Kernels,
    pub firewalls: Firewalls,
    /// `relay.limit_s`
    pub relay_limit: Duration,
    pub uses_codec: bool,
}

/// The keys of a member's configuration file that routine work changes.
#[derive(Default)]
pub struct EditableKeys {
    pub service_ports: BTreeSet<u16>,
    pub required_backends: BTreeSet<String>,
    /// Whether `aws.route_tables` has [`SPARE_TABLE`].
    pub lists_spare_table: bool,
}

impl EditableKeys {
    fn apply_to(&self, mut config: Config) -> Config {
        config.health.service_ports.clone_from(&self.service_ports);
        config.health.required_backends.clone_from(&self.required_backends);
        if !self.required_backends.is_empty() {
            // vipd ignores the names without a socket.
            config.health.haproxy_socket = Some("/nowhere/haproxy.sock".into());
        }
        let tables = &mut config.aws.route_tables;
        tables.retain(|table| table.as_str() != SPARE_TABLE);
        tables.extend(self.lists_spare_table.then(|| SPARE_TABLE.parse().expect("a table's id")));
        config
    }
}

/// A host on which a member runs. Each run of its daemon, from start to exit, is called a life.
pub struct Seat {
    pub index: usize,
    pub disk: Disk,
    pub interface: SimInterface,
    pub profile: Profile,
    pub clock: SimulatedHostClock,
    pub health: Health,
    pub backends: Backends,
    /// Each reload and each restart of HAProxy changes this id.
    haproxy_process: u32,
    /// How many rollouts of HAProxy's files have reached this host.
    pub rollout: u64,
    pub keys: EditableKeys,
    /// `vip.routing` in this member's configuration file.
    pub routing: RoutingMode,
    /// Whether the host is up, even if its daemon is not.
    pub has_power: bool,
    pub process: Option<Process>,
    pub lives: u64,
    /// When the daemon last began to stall, in true time.
    pub frozen_at: Duration,
    /// The calls that earlier lives dropped when a lease ended.
    dropped_before: u64,
}

/// The simulation's handle to a running daemon.
pub struct Process {
    pub host: SimulatedHost,
    pub handler: AdminHandler,
    /// When the process started, in true time.
    pub started: Duration,
    metrics: Metrics,
    /// The gauge `vipd_clients_served` at the last scrape.
    scraped_verdict: watch::Receiver<Option<bool>>,
    health: watch::Sender<HealthSummary>,
    haproxy_cfg: watch::Sender<Option<HaproxyCfg>>,
    config: watch::Sender<ActiveConfig>,
    stop: watch::Sender<Option<StopScope>>,
    events: mpsc::Sender<Event>,
}

pub fn address(seat: usize) -> String {
    format!("10.0.{seat}.10:7400")
}

pub fn eni(seat: usize) -> String {
    format!("eni-0{seat}")
}

/// The seat to which a route leads.
pub fn seat_behind(route: &ObservedRoute) -> Option<usize> {
    let ObservedRoute::Active(Some(target)) = route else { return None };
    target.as_str().strip_prefix("eni-0")?.parse().ok()
}

/// Builds the configuration of `seat`, which lists the first `listed` members and `seat` itself. At a first start these
/// are the founders. After a restart they include the newcomers, as if an operator had updated the file.
fn config(env: &Environment, listed: usize, seat: usize, profile: Profile, routing: RoutingMode) -> Config {
    let (names, setup) = (&env.names, &env.setup);
    let mut text = format!(
        "cluster = \"edge\"\nmember = \"{}\"\ndata_dir = \"/nowhere\"\n[peer]\nlisten = \"{}\"\n\
         [vip]\naddresses = {:?}\nelastic_ips = {:?}\nrouting = \"{}\"\nlifetime_s = {}\n\
         [aws]\nroute_tables = {:?}\neni = \"{}\"\n\
         [raft]\nprofile = \"{}\"\n[relay]\nlimit_s = {}\n[policy]\nfailback = {}\nmin_hold_s = {}\n\
         on_unreachable = \"{}\"\n\
         [tls]\ninsecure = true\n",
        names[seat],
        address(seat),
        setup.vips(),
        setup.elastic_ips(),
        routing.into_str(),
        setup.lifetime_s,
        setup.tables(),
        eni(seat),
        profile.name(),
        env.relay_limit.as_secs(),
        setup.preferred.is_some(),
        setup.min_hold_s,
        format!("{:?}", setup.on_unreachable).to_lowercase(),
    );
    if setup.layout == Layout::Configured {
        text += "[aws.table_zones]\n";
        for (table, id) in setup.tables().iter().enumerate() {
            text += &format!("{id} = {:?}\n", setup.layout.zone_of_table(table).expect("a zone"));
        }
    }
    for (index, name) in names.iter().enumerate().filter(|(index, _)| *index < listed || *index == seat) {
        let (peer, zone, witness) =
            (address(index), setup.layout.zone_of_seat(index), setup.is_witness(index));
        text += &format!(
            "[[members]]\nname = \"{name}\"\npeer = \"{peer}\"\nzone = \"{zone}\"\nwitness = {witness}\n"
        );
        if setup.preferred == Some(index) {
            text += "priority = 200\n";
        }
    }
    Config::parse(text.as_bytes(), "simulation", None).expect("a configuration")
}

async fn scrape(member: AdminHandler, verdict: watch::Sender<Option<bool>>) {
    loop {
        let gauges = member.gauges().await;
        let served = gauges.iter().find(|gauge| gauge.name == "vipd_clients_served");
        verdict.send_replace(served.and_then(|gauge| gauge.samples.first()).map(|(_, value)| *value == 1.0));
        vipd_runtime::sleep(Duration::from_secs(1)).await;
    }
}

impl Seat {
    pub fn new(
        index: usize,
        seed: u64,
        profile: Profile,
        clock: SimulatedHostClock,
        interface: SimInterface,
        routing: RoutingMode,
    ) -> Self {
        Self {
            index,
            disk: Disk::new(seed),
            interface,
            profile,
            clock,
            health: Health::Healthy,
            backends: Backends::default(),
            haproxy_process: 0,
            rollout: 0,
            keys: EditableKeys::default(),
            routing,
            has_power: true,
            process: None,
            lives: 0,
            frozen_at: Duration::ZERO,
            dropped_before: 0,
        }
    }

    /// Starts the daemon, unless the disk hangs.
    pub fn start(&mut self, env: &Environment) {
        assert!(self.process.is_none(), "the daemon is already running");
        self.haproxy_process += u32::from(!self.has_power);
        self.has_power = true;
        if self.disk.hangs() {
            return;
        }
        let host = SimulatedHost::new(self.clock);
        let listed = if self.lives == 0 { env.founders } else { env.names.len() };
        let config =
            Arc::new(self.keys.apply_to(config(env, listed, self.index, self.profile, self.routing)));
        let (config_tx, reloads) = watch::channel(ActiveConfig::new(Arc::clone(&config)));
        let (queries_tx, queries) = mpsc::channel(QUERIES_MAX);
        let (group_tx, group_rx) = watch::channel(None);
        let (health_tx, health) = watch::channel(self.checkup());
        let (haproxy_cfg_tx, haproxy_cfg) = watch::channel(Some(self.haproxy_cfg()));
        let (stop_tx, stop) = watch::channel(None);
        let (events_tx, events) = mpsc::channel(EVENTS_MAX);
        let (index, life) = (self.index, self.lives);
        let (exits, host_of_disk) = (env.exits.clone(), host.clone());
        let store = self.disk.open(&host, move || {
            let _ = exits.send((index, life));
            host_of_disk.kill();
        });
        let handler = AdminHandler::new(queries_tx, group_rx);
        let metrics = Metrics::new().expect("metrics of distinct names");
        let daemon = Daemon {
            env: env.clone(),
            index,
            life,
            config,
            reloads,
            host: host.clone(),
            handler: handler.clone(),
            metrics: metrics.clone(),
            group: group_tx,
            queries,
            health,
            haproxy_cfg,
            stop,
            events: (events_tx.clone(), events),
            interface: self.interface.clone(),
            disk: self.disk.clone(),
        };
        let exits = env.exits.clone();
        host.spawn(async move {
            daemon.run(store).await;
            let _ = exits.send((index, life));
        });
        let (verdict, scraped_verdict) = watch::channel(None);
        host.spawn(scrape(handler.clone(), verdict));
        // Requests need an operator's identity, which a member passes on when it delegates them.
        let handler = handler
            .on_behalf_of(Some(&CallerPrincipal::Local { role: tls::AccessRole::Operator, uid: 0 }), None);
        self.process = Some(Process {
            host,
            handler,
            started: true_now(),
            metrics,
            scraped_verdict,
            health: health_tx,
            haproxy_cfg: haproxy_cfg_tx,
            config: config_tx,
            stop: stop_tx,
            events: events_tx,
        });
        self.lives += 1;
    }

    /// Kills the daemon at once.
    pub fn kill(&mut self, env: &Environment, unsaved: Unsaved) {
        if let Some(process) = self.process.take() {
            process.host.kill();
            env.wires.close(self.index);
            match unsaved {
                // Only the process dies.
                Unsaved::Kept => env.wires.process_ends(self.index),
                // The whole host dies.
                Unsaved::Lost => env.wires.host_ends(self.index),
            }
            env.referee.process_ends(self.index);
            self.disk.crash(unsaved);
            self.dropped_before += process.dropped();
        }
    }

    /// Kills the daemon. With `Unsaved::Lost` the host also loses power, and with it its addresses and sockets.
    pub fn crash(&mut self, env: &Environment, unsaved: Unsaved) {
        self.kill(env, unsaved);
        if matches!(unsaved, Unsaved::Lost) {
            self.interface.clear();
            env.clients.close_sockets_on(self.index);
            env.kernels.clear(self.index);
            env.wires.power_off(self.index);
            self.has_power = false;
        }
    }

    /// The number of calls that were dropped when a lease ended, summed over all lives.
    pub fn dropped(&self) -> u64 {
        self.dropped_before + self.process.as_ref().map_or(0, Process::dropped)
    }

    /// Returns true if the host is up and its HAProxy answers.
    pub fn serves(&self) -> bool {
        self.has_power
            && !self.interface.is_stalled()
            && !matches!(self.health, Health::Unhealthy(_) | Health::Absent(_))
    }

    /// The number of route repairs that the running daemon has counted.
    pub fn repairs(&self) -> u64 {
        self.process.as_ref().map_or(0, |process| process.metrics.repairs.get())
    }

    /// Whether the daemon claims that all clients are served. Returns `None` if it does not know or is not running.
    pub fn claims_clients_served(&self) -> Option<bool> {
        let process = self.process.as_ref().filter(|process| !process.host.is_frozen())?;
        *process.scraped_verdict.borrow()
    }

    /// Tells the daemon to stop. The daemon hands over first.
    pub fn stop(&self, what: StopScope) {
        if let Some(process) = &self.process {
            process.stop.send_modify(|stop| *stop = (*stop).max(Some(what)));
        }
    }

    /// Returns true if the daemon was told to stop and has not exited yet.
    pub fn is_stopping(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.stop.borrow().is_some())
    }

    pub fn set_health(&mut self, health: Health) {
        let is_gone = matches!(health, Health::Absent(_)) || health == Health::Unhealthy(KILLED.to_owned());
        self.haproxy_process += u32::from(!is_gone && !self.interface.has_listener());
        self.interface.set_listener(!is_gone);
        self.health = health;
        self.publish_checkup();
    }

    pub fn change_backends(&mut self, change: impl FnOnce(&mut Backends)) {
        change(&mut self.backends);
        self.publish_checkup();
    }

    pub fn reload_haproxy(&mut self) {
        self.haproxy_process += 1;
        self.publish_checkup();
    }

    /// Brings HAProxy to its `maxconn`.
    pub fn fill_haproxy(&self) {
        self.interface.fill();
        self.publish_checkup();
    }

    fn publish_checkup(&self) {
        if let Some(process) = &self.process {
            process.health.send_replace(self.checkup());
        }
    }

    fn checkup(&self) -> HealthSummary {
        HealthSummary {
            spread: if self.health == Health::Unhealthy(REJECTS.to_owned()) {
                SPREAD
            } else {
                Duration::ZERO
            },
            busy: self.interface.is_full().then(|| "it has reached its global maxconn".to_owned()),
            no_slot: self
                .interface
                .is_full()
                .then_some(ExhaustedConnectionLimit::Anywhere)
                .into_iter()
                .collect(),
            proxies_down: if self.interface.has_listener() {
                self.backends.reading(&self.keys.required_backends)
            } else {
                None
            },
            process: Some(self.haproxy_process),
            is_frozen: matches!(&self.health, Health::Unhealthy(why) if why != KILLED && why != REJECTS),
            ..self.health.clone().into()
        }
    }

    pub fn has_required_backend_down(&self) -> bool {
        self.keys.required_backends.iter().any(|name| self.backends.is_down(name))
    }

    /// Adds [`SPARE_TABLE`] to `aws.route_tables`, or removes it.
    pub fn list_spare_table(&mut self, ec2: &Ec2, is_listed: bool) {
        ec2.show_spare_table(self.index, is_listed);
        self.edit_config(|keys| keys.lists_spare_table = is_listed);
    }

    /// Changes the member's file, and reloads the running daemon.
    pub fn edit_config(&mut self, edit: impl FnOnce(&mut EditableKeys)) {
        edit(&mut self.keys);
        self.process.as_ref().expect("a running daemon").config.send_modify(|in_force| {
            *in_force = in_force.reload(self.keys.apply_to(Config::clone(&in_force.config)));
        });
        self.publish_checkup();
    }

    /// Gives the running daemon a notice from AWS, which takes effect after `lead_time` if that is known.
    pub fn give_notice(&self, kind: HostNoticeKind, lead_time: Option<Duration>) {
        let process = self.process.as_ref().expect("a running daemon");
        let time = lead_time.map(|lead_time| WallMs(process.host.wall().0 + millis(lead_time)));
        let event = Event::HostNotices(vec![HostNotice::new(kind, time)]);
        process.events.try_send(event).expect("room for an event");
    }

    pub fn get_rollout(&mut self) {
        self.rollout += 1;
        if let Some(process) = &self.process {
            process.haproxy_cfg.send_replace(Some(self.haproxy_cfg()));
        }
    }

    fn haproxy_cfg(&self) -> HaproxyCfg {
        let rollout = HaproxyRollout { number: self.rollout, ..HaproxyRollout::default() };
        HaproxyCfg { rollout: Some(rollout), ..HaproxyCfg::default() }
    }

    /// Kills HAProxy without telling the daemon, as if no health check had run yet.
    pub fn kill_haproxy_unnoticed(&mut self) {
        self.interface.set_listener(false);
        self.health = Health::Unhealthy(KILLED.to_owned());
    }

    /// Sets `vip.routing` in the member's file, and reloads the daemon if the value has changed.
    pub fn reload(&mut self, routing: RoutingMode) {
        let has_changed = std::mem::replace(&mut self.routing, routing) != routing;
        if has_changed && let Some(process) = &self.process {
            process.config.send_modify(|in_force| {
                let mut newer = Config::clone(&in_force.config);
                newer.vip.routing = routing;
                *in_force = in_force.reload(newer);
            });
        }
    }
}

impl Process {
    fn dropped(&self) -> u64 {
        self.metrics.fenced_calls(DROPPED_CALL_LABEL)
    }
}

struct Daemon {
    env: Environment,
    index: usize,
    life: u64,
    config: Arc<Config>,
    reloads: watch::Receiver<ActiveConfig>,
    host: SimulatedHost,
    handler: AdminHandler,
    metrics: Metrics,
    group: watch::Sender<Option<vipd_raft::Consensus>>,
    queries: mpsc::Receiver<vipd_node::rpc::admin_handler::DriverQuery>,
    health: watch::Receiver<HealthSummary>,
    haproxy_cfg: watch::Receiver<Option<HaproxyCfg>>,
    stop: watch::Receiver<Option<StopScope>>,
    events: (mpsc::Sender<Event>, mpsc::Receiver<Event>),
    interface: SimInterface,
    disk: Disk,
}

impl Daemon {
    async fn run(self, store: SimStore) {
        let Self { env, index, config, .. } = self;
        let referee = &env.referee;
        let gate = Arc::new(Gate::new(config.timing.margin()));
        let me = store.incarnation();
        let longest = Duration::from_millis(store.longest_lease_ms()).max(config.timing.lease());
        let quarantine =
            if store.is_fresh() { Duration::ZERO } else { config.timing.quarantine_for(longest) };
        referee.process_starts(
            index,
            Life {
                host: self.host.clone(),
                gate: Arc::clone(&gate),
                me,
                timing: config.timing,
                disk: self.disk,
                quarantined_until: clock::now() + quarantine,
                applied: None,
                applies_since: Duration::ZERO,
                view: vipd_engine::decide::RaftView::default(),
                number: self.life,
            },
        );
        let (seen_tx, seen) = self.events;
        let (events_tx, events) = mpsc::channel(EVENTS_MAX);
        if env.setup.elastic_ips > 0 && !env.setup.is_witness(index) {
            let found = (0..env.setup.elastic_ips).map(|number| private_ip(number, index)).collect();
            let _ = events_tx.try_send(Event::PrivateIps(Ok(found)));
        }
        runtime::spawn(delay_events(index, referee.clone(), seen, events_tx));
        runtime::spawn(watch_ipv6(self.interface.clone(), config.vip.addresses.clone(), seen_tx.clone()));
        let dial = env.wires.dialer(index);
        let starting = StartingConsensus::new(&config, store, dial, Arc::clone(&gate), seen_tx.clone())
            .expect("a ledger");
        let starting = starting.snapshot_every(SNAPSHOT_EVERY);
        let port = SimulatedPeerPort::without_codec(&starting);
        let port = if env.uses_codec { port.with_codec(starting.service()) } else { port };
        env.wires.serve(index, self.host.clone(), port, starting.lifeline_acceptor());
        let Ok(group) = starting.start().await else { return };
        referee.watch_applied(index, group.applied());
        // The handler holds the group, so the group gets a weak reference to it. A strong one would leak both.
        let handler = Arc::new(self.handler.clone());
        let delegated = Arc::downgrade(&handler);
        group.set_delegation_handler(Box::new(move |passed| {
            let handler = delegated.upgrade();
            Box::pin(async move {
                match handler {
                    Some(handler) => handler.answer_delegated(passed).await,
                    None => std::future::pending().await,
                }
            })
        }));
        self.group.send_replace(Some(group.clone()));
        let eni: EniId = eni(index).parse().expect("an ENI's id");
        let eni = (!env.setup.is_witness(index)).then_some(eni);
        let local_host = LocalHostInfo {
            zone: env.setup.layout.zone_of_seat(index),
            zone_id: None,
            eni,
            instance_type: None,
        };
        let (stamp, _) = watch::channel(Ec2RequestStamp::default());
        let (readiness, _) = watch::channel(MemberReadiness::default());
        let now = StepTime { time: clock::now(), wall: clock::wall() };
        let engine = Engine::new(settings(&config, group.incarnation(), &local_host), now);
        let cloud = env.ec2.client(index, config.aws.attempt_timeout);
        let (relay_plan, plan) = watch::channel(RelayPlan::default());
        let (view, relay_view) = watch::channel(RelayView::default());
        let kernel = env.kernels.relay(index, env.clients.clone());
        if !env.setup.is_witness(index) && !env.relay_limit.is_zero() {
            let (me, address, gate) = (config.member.clone(), config.peer_listen, Arc::clone(&gate));
            let (group, kernel, plan) = (group.clone(), kernel.clone(), plan.clone());
            // The simulated kernel ignores the secret.
            let secret = vipd_model::TunnelSecret::new([0; 16]);
            runtime::spawn(
                relay_task::RelayTask { me, address, secret, consensus: group, gate, kernel, plan, view }
                    .run(),
            );
        }
        let ((probe_plan, planned), (found, probed)) =
            (watch::channel(PortProbePlan::default()), watch::channel(PortProbeView::default()));
        let (referee, wires, firewalls) = (env.referee.clone(), env.wires.clone(), env.firewalls.clone());
        let prober =
            SimProber { seat: index, referee, wires, firewalls, interfaces: env.kernels.interfaces() };
        runtime::spawn(probes::PortProbeTask { prober, plan: planned, view: found }.run());
        let adapters = DriverAdapters {
            timeline: vipd_node::timeline::EventTimeline::new(config.member.clone()),
            config: ActiveConfig::new(config),
            local_host,
            consensus: group.clone(),
            gate,
            cloud: Arc::new(cloud),
            addresses: self.interface.clone(),
            metrics: self.metrics,
            loop_counter: EventLoopCounter::default(),
            credentials: None,
            relay: relay_plan,
            probes: probe_plan,
            unmanaged_routes: watch::channel(Vec::new()).1,
            blockers: watch::channel(Vec::new()).1,
            haproxy_cfg: self.haproxy_cfg,
            counts: watch::channel(None).1,
            stamp,
            events: seen_tx,
        };
        let driver = EngineDriver::new(adapters, engine, readiness);
        let inputs = DriverInputs {
            events,
            queries: self.queries,
            health: self.health,
            present_addresses: self.interface.watch(),
            has_interface: watch::channel(true).1,
            relay: relay_view,
            probes: probed,
            config: self.reloads,
            stop: self.stop,
        };
        tokio::select! {
            biased;
            () = driver.run(inputs) => {
                // This mirrors the shutdown in `vipd/relay.rs`.
                let plan = plan.borrow().clone();
                let _ = relay_task::close_unless_needed(&kernel, &plan).await;
            }
            _ = group.watch() => {}
            () = group.wait_until_abandoned() => {}
        }
    }
}

/// Replaces `net::watch_ipv6` for the simulated kernel.
async fn watch_ipv6(interface: SimInterface, vips: Vec<Vip>, events: mpsc::Sender<Event>) {
    let mut reported = None;
    loop {
        let refused = vips.iter().find(|vip| interface.refuses(**vip));
        let blocked = refused.map(|vip| format!("IPv6 is switched off, so that {vip} cannot be set"));
        if blocked != reported {
            if events.send(Event::AddressesBlocked(blocked.clone())).await.is_err() {
                return;
            }
            reported = blocked;
        }
        runtime::sleep(Duration::from_secs(1)).await;
    }
}

/// Delays the events at random without changing their order, and shows each to the referee before the engine gets it.
/// Acknowledgements overtake the others, because no task stands between the network and the driver's queue.
async fn delay_events(
    seat: usize,
    referee: Referee,
    mut from: mpsc::Receiver<Event>,
    to: mpsc::Sender<Event>,
) {
    let (delay, mut delayed) = mpsc::unbounded_channel();
    let engine = to.clone();
    runtime::spawn(async move {
        while let Some(first) = delayed.recv().await {
            runtime::sleep(EVENT_DELAY_MAX * (runtime::random_u64() % 1_001) as u32 / 1_000).await;
            for event in std::iter::once(first).chain(std::iter::from_fn(|| delayed.try_recv().ok())) {
                if let Event::Raft(view) = &event {
                    referee.on_raft_view(seat, view);
                }
                let _ = engine.send(event).await;
            }
        }
    });
    while let Some(event) = from.recv().await {
        match event {
            Event::Acknowledged { .. } => drop(to.send(event).await),
            _ => drop(delay.send(event)),
        }
    }
}
