//! The daemon's lifecycle: it opens the store, starts its listeners, finds its cluster, and serves until it is stopped.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use parking_lot::Mutex;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use vipd_config::{ActiveConfig, Config};
use vipd_datapath::probes;
use vipd_datapath::{KernelVipInterface, watch_ipv6};
use vipd_doctor_checks::haproxy;
use vipd_doctor_checks::host::FilesystemRoot;
use vipd_doctor_service::{Doctor, Ec2Context};
use vipd_engine::decide::{Engine, Event, Gate, PortProbePlan, PortProbeView, StepTime, StopScope};
use vipd_health as health;
use vipd_model::route::UnmanagedRoute;
use vipd_model::{ConnectionAndServerCounts, Vip};
use vipd_net::ports::KernelPortProber;
use vipd_net::{RoutingLoopGuard, may_configure};
use vipd_node::driver::{DriverAdapters, DriverInputs, EVENTS_MAX, EngineDriver, QUERIES_MAX, settings};
use vipd_node::memory::lock_memory;
use vipd_node::metrics::Metrics;
use vipd_node::revocations;
use vipd_node::rpc::admin_handler::{AdminHandler, DriverQuery};
use vipd_node::rpc::http::MemberReadiness;
use vipd_node::rpc::listen;
use vipd_node::rpc::status::LocalHostInfo;
use vipd_node::systemd::{EventLoopCounter, SystemdNotifier};
use vipd_node::timeline::{self, EventTimeline};
use vipd_raft::store::{RaftStore, StoreError};
use vipd_raft::{Consensus, GrpcDialer, StartingConsensus};
use vipd_runtime::clock;
use vipd_transport::tls::TransportSecurity;
use vipd_vpc::ec2::Ec2Client;
use vipd_vpc::{Ec2RequestStamp, notices, own_interface, unmanaged, warm};

use super::place::{self, VipInsideVpcError};
use super::signals::StopSignals;
use super::{ena, files, leftovers, log, private_ips, relay, reload, wait};

/// How long a start waits for this member to be in service. That is enough for a call to EC2 that times out, and for an
/// election. The wait needs a limit because HAProxy or the other members may start later.
const START_LIMIT: Duration = Duration::from_secs(5);

/// The error that restarts vipd after this member has abandoned its data directory or its log (`raft/reverted.rs`, `raft/diverged.rs`).
/// A start that has waited uses it too, to read a corrected configuration or a late data directory.
#[derive(Debug, thiserror::Error)]
#[error("vipd starts over")]
pub struct SelfRestartRequest;

pub async fn run(
    path: PathBuf,
    config: Config,
    transport: TransportSecurity,
    log: log::LogFilterHandle,
    log_queue: &log::LogQueue,
) -> anyhow::Result<()> {
    let of_lists = transport.credentials().map_or_default(|credentials| credentials.start_warnings());
    for warning in config.warnings().into_iter().chain(of_lists) {
        tracing::warn!("{warning}");
    }
    if let Err(error) = lock_memory() {
        tracing::warn!(%error, "the memory is not locked: pages may have to be read back");
    }
    let mut stop = StopSignals::new()?;
    match start_and_serve(path, config, transport, log, log_queue, &mut stop).await {
        Err(error) if error.is::<SelfRestartRequest>() => start_over(stop).await,
        ended => ended,
    }
}

async fn start_and_serve(
    path: PathBuf,
    config: Config,
    transport: TransportSecurity,
    log: log::LogFilterHandle,
    log_queue: &log::LogQueue,
    stop: &mut StopSignals,
) -> anyhow::Result<()> {
    let mut hangup = signal(SignalKind::hangup()).context("cannot wait for SIGHUP")?;
    let systemd = SystemdNotifier::of_environment();

    let host_wait = wait::HostResourceWait::begin(systemd.clone(), path.clone());
    let has_waited = Cell::new(false);
    let on_lack = |lack: Option<String>| has_waited.set(has_waited.get() || lack.is_some());
    let opening = host_wait.repeat(on_lack, async || {
        may_configure()?;
        open_store(&config, &systemd, log_queue).await
    });
    let Some(store) = stop.unless_stopped(opening).await.transpose()? else { return Ok(()) };
    if has_waited.get() {
        // `transport` looked for the revocation lists while the data directory was not usable. Saving its lists would
        // overwrite those that it has missed.
        return Err(SelfRestartRequest.into());
    }
    let (daemon, queues) = Daemon::new(config, transport, systemd, host_wait, log_queue)?;
    let dial = Arc::new(GrpcDialer::new(daemon.transport.clone()));
    let starting =
        StartingConsensus::new(&daemon.config, store, dial, Arc::clone(&daemon.gate), daemon.events.clone())?;
    let Some(metrics_problem) = stop.unless_stopped(daemon.listen(&starting)).await.transpose()? else {
        return Ok(());
    };
    let preparing = daemon.prepare_host(&starting, metrics_problem);
    let Some(host) = stop.unless_stopped(preparing).await.transpose()? else { return Ok(()) };
    stop.defer_until(daemon.report_to_systemd().await);

    let mut is_reload_pending = false;
    let finding = daemon.defer_reloads(
        daemon.find_cluster(starting, &host.doctor),
        &mut hangup,
        &mut is_reload_pending,
    );
    let found = match stop.unless_stopped(finding).await.transpose() {
        Ok(Some(found)) => found,
        Err(error) if !error.is::<VipInsideVpcError>() => return Err(error),
        // Before exiting, remove the blackhole rules that prevent routing loops. If a VIP lies inside the VPC, leftover
        // rules would keep dropping packets for a real VPC address.
        ended => {
            host.loops.lift().await;
            return ended.map(drop);
        }
    };
    daemon.consensus.send_replace(Some(found.consensus.clone()));
    let unmanaged = daemon.watch_ec2(&found, Arc::clone(&host.doctor)).await;
    if !daemon.config.is_witness() {
        tokio::spawn(Arc::clone(&host.doctor).watch_haproxy_cfg(daemon.timeline.clone()));
    }
    tokio::spawn(daemon.watch_files(path.clone(), log, &found).run(
        hangup,
        is_reload_pending,
        daemon.systemd.clone(),
    ));
    daemon.serve(queues, host, found, unmanaged, &path, stop).await
}

async fn open_store(
    config: &Config,
    systemd: &SystemdNotifier,
    log_queue: &log::LogQueue,
) -> anyhow::Result<RaftStore> {
    // A storage failure aborts the process only after the store has been opened. Before that, `RaftStore::open` returns the
    // error, so that the call can be retried.
    let is_open = Arc::new(AtomicBool::new(false));
    let store = wait::for_room(systemd, || try_open_store(config, &is_open, log_queue)).await?;
    is_open.store(true, Ordering::Relaxed);
    // Install the aborting panic hook only now. sled panics on some damaged files, and `RaftStore::open` must be able to
    // turn that panic into an error.
    die_whole(log_queue.clone());
    Ok(store)
}

fn try_open_store(
    config: &Config,
    is_open: &Arc<AtomicBool>,
    log_queue: &log::LogQueue,
) -> Result<RaftStore, StoreError> {
    let is_open = Arc::clone(is_open);
    let log_queue = log_queue.clone();
    let on_fatal = Arc::new(move |cause: &str| {
        if is_open.load(Ordering::Relaxed) {
            on_fatal(cause, &log_queue);
        }
    });
    RaftStore::open(&config.data_dir, &config.cluster, &config.member, on_fatal)
}

/// The reason why the metrics port is not open, if any.
type MetricsPortProblem = watch::Receiver<Option<String>>;

/// The state that all phases share.
struct Daemon {
    /// The configuration as loaded at startup. Reloads do not change it.
    config: Arc<Config>,
    active_config: watch::Sender<ActiveConfig>,
    transport: TransportSecurity,
    systemd: SystemdNotifier,
    host_wait: wait::HostResourceWait,
    loop_counter: EventLoopCounter,
    gate: Arc<Gate>,
    metrics: Metrics,
    timeline: EventTimeline,
    handler: AdminHandler,
    events: mpsc::Sender<Event>,
    consensus: watch::Sender<Option<Consensus>>,
    readiness: watch::Sender<MemberReadiness>,
    stamp: watch::Sender<Ec2RequestStamp>,
    log_queue: log::LogQueue,
}

/// The driver's input queues. They are created early in startup, and buffer messages until the driver runs.
struct DriverQueues {
    events: mpsc::Receiver<Event>,
    queries: mpsc::Receiver<DriverQuery>,
}

/// The local components that start before this member has found its cluster.
struct EarlyStartupComponents {
    addresses: KernelVipInterface,
    present: watch::Receiver<BTreeSet<Vip>>,
    loops: RoutingLoopGuard,
    doctor: Arc<Doctor>,
    counts: watch::Receiver<Option<ConnectionAndServerCounts>>,
}

struct ClusterHandles {
    local_host: LocalHostInfo,
    cloud: Arc<Ec2Client>,
    consensus: Consensus,
}

impl Daemon {
    fn new(
        config: Config,
        transport: TransportSecurity,
        systemd: SystemdNotifier,
        host_wait: wait::HostResourceWait,
        log_queue: &log::LogQueue,
    ) -> anyhow::Result<(Self, DriverQueues)> {
        let config = Arc::new(config);
        let (events_tx, events) = mpsc::channel(EVENTS_MAX);
        let (queries_tx, queries) = mpsc::channel(QUERIES_MAX);
        let consensus = watch::Sender::new(None);
        let metrics = Metrics::new()?;
        log_queue.count_in(metrics.clone());
        let daemon = Self {
            active_config: watch::Sender::new(ActiveConfig::new(Arc::clone(&config))),
            gate: Arc::new(Gate::new(config.timing.margin())),
            handler: AdminHandler::new(queries_tx, consensus.subscribe())
                .with_credentials(transport.credentials().cloned()),
            loop_counter: EventLoopCounter::default(),
            timeline: EventTimeline::new(config.member.clone()),
            events: events_tx,
            readiness: watch::Sender::default(),
            stamp: watch::Sender::default(),
            log_queue: log_queue.clone(),
            config,
            transport,
            systemd,
            host_wait,
            metrics,
            consensus,
        };
        Ok((daemon, DriverQueues { events, queries }))
    }

    async fn wait_for_host<T, E>(&self, attempt: impl AsyncFn() -> Result<T, E>) -> anyhow::Result<T>
    where
        anyhow::Error: From<E>,
    {
        let on_lack = |lack| self.handler.set_start_wait(lack);
        self.host_wait.repeat(on_lack, async || Ok(attempt().await?)).await
    }

    /// Starts all listeners. Fails if a port is already in use, except for the metrics port.
    async fn listen(&self, starting: &StartingConsensus<RaftStore>) -> anyhow::Result<MetricsPortProblem> {
        let Self { config, transport, handler, .. } = self;
        let routes = listen::admin_routes(handler.clone()).await?;
        // The socket comes first, so that vipctl can say why a port is not open yet.
        self.wait_for_host(async || listen::open_admin_socket(config, routes.clone())).await?;
        self.wait_for_host(async || {
            listen::open_admin_port(config, transport, routes.clone(), handler).await
        })
        .await?;
        self.wait_for_host(async || {
            listen::open_peer_port(
                config,
                transport,
                starting.service(),
                starting.lifeline_acceptor(),
                handler,
            )
            .await
        })
        .await?;
        Ok(listen::open_metrics_port(
            &self.config,
            self.metrics.clone(),
            self.handler.clone(),
            self.readiness.subscribe(),
        )
        .await?)
    }

    /// Starts the components that do not depend on the cluster. This lets `vipctl doctor` examine a member that cannot
    /// find its cluster.
    async fn prepare_host(
        &self,
        starting: &StartingConsensus<RaftStore>,
        metrics_problem: MetricsPortProblem,
    ) -> anyhow::Result<EarlyStartupComponents> {
        let vip = &self.config.vip;
        let (addresses, present) = self
            .wait_for_host(async || {
                KernelVipInterface::open(&vip.interface, vip.addresses.clone(), vip.lifetime_s).await
            })
            .await?;
        leftovers::remove(&self.config, &addresses, &self.timeline).await;
        let (counted, counts) = watch::channel(None);
        let own_checks = health::follow(self.active_config.subscribe(), counted, || {
            haproxy::ports(&FilesystemRoot::new("/"))
        });
        let serve = async || health::external::serve(self.active_config.subscribe(), own_checks.clone());
        let health = self.wait_for_host(serve).await?;
        let loops = RoutingLoopGuard::set(vip.addresses.clone());
        let doctor = Arc::new(Doctor {
            in_force: self.active_config.subscribe(),
            ec2_context: OnceLock::new(),
            health,
            waits: starting.wait_reason().subscribe(),
            root: FilesystemRoot::new("/"),
            stamp: self.stamp.subscribe(),
            events: self.events.clone(),
            last_dry_runs: Mutex::default(),
            loop_rules: loops.rules(),
            metrics_problem,
            notices_problem: watch::Sender::default(),
            blockers: watch::Sender::default(),
            haproxy_cfg: watch::Sender::default(),
            cluster_id: OnceLock::new(),
            read_interface: Arc::default(),
        });
        self.handler.set_examiner(Arc::clone(&doctor) as _);
        if self.config.metrics_listen.is_some() {
            tokio::spawn(ena::export(self.metrics.clone()));
        }
        Ok(EarlyStartupComponents { addresses, present, loops, doctor, counts })
    }

    /// Starts the tasks that keep systemd informed. Returns the one that ends the start.
    async fn report_to_systemd(&self) -> JoinHandle<()> {
        self.systemd.set_status("starting: asks IMDS, waits for the other members").await;
        tokio::spawn(self.systemd.clone().feed_watchdog(self.loop_counter.clone()));
        tokio::spawn(show(self.systemd.clone(), self.readiness.subscribe()));
        tokio::spawn(end_start(self.systemd.clone(), self.readiness.subscribe()))
    }

    async fn find_cluster(
        &self,
        starting: StartingConsensus<RaftStore>,
        doctor: &Doctor,
    ) -> anyhow::Result<ClusterHandles> {
        let config = &self.config;
        let waits = starting.wait_reason();
        let local_host = wait::for_imds(&waits, || place::who_am_i(config)).await?;
        let cloud = Arc::new(wait::for_imds(&waits, || place::connect(config, self.metrics.clone())).await?);
        // This cannot fail, because nothing else sets `place`.
        let _ = doctor.ec2_context.set(Ec2Context { cloud: cloud.clone(), eni: local_host.eni.clone() });
        // Start Raft and check the VIPs concurrently, so that a slow EC2 does not prevent this member from voting.
        let start = async {
            let consensus = starting.start().await?;
            // An owner that restarts must not lead before its engine runs, or nobody would notice a fault of its HAProxy.
            consensus.hold_elections(true);
            Ok(consensus)
        };
        let (consensus, ()) = tokio::try_join!(start, place::vips_are_outside(config, &cloud))?;
        if let Some(id) = consensus.cluster_id() {
            doctor.cluster_id.get_or_init(|| id);
        }
        let handler = self.handler.clone();
        consensus.set_delegation_handler(Box::new(move |passed| {
            let handler = handler.clone();
            Box::pin(async move { handler.answer_delegated(passed).await })
        }));
        Ok(ClusterHandles { local_host, cloud, consensus })
    }

    /// Runs `phase`, and sets `is_pending` if a SIGHUP requests a reload in the meantime.
    async fn defer_reloads<T>(
        &self,
        phase: impl Future<Output = T>,
        hangup: &mut Signal,
        is_pending: &mut bool,
    ) -> T {
        let mut phase = Box::pin(phase);
        loop {
            tokio::select! {
                result = &mut phase => return result,
                Some(()) = hangup.recv() => *is_pending = reload::too_early(&self.systemd).await,
            }
        }
    }

    /// Starts the background tasks that poll EC2 independently of the engine. The returned channel reports the VIP
    /// routes that exist in unmanaged route tables.
    async fn watch_ec2(
        &self,
        found: &ClusterHandles,
        doctor: Arc<Doctor>,
    ) -> watch::Receiver<Vec<UnmanagedRoute>> {
        let config = || self.active_config.subscribe();
        let cloud = || Arc::clone(&found.cloud);
        let stamp = || self.stamp.subscribe();
        let may_serve = !self.config.is_witness();
        tokio::spawn(notices::watch(config(), self.events.clone(), doctor.notices_problem.clone()));
        if let Some(eni) = found.local_host.eni.clone() {
            let events = self.events.clone();
            let read_now = Arc::clone(&doctor.read_interface);
            tokio::spawn(own_interface::watch(
                config(),
                cloud(),
                eni.clone(),
                events.clone(),
                stamp(),
                read_now,
            ));
            if may_serve && !self.config.vip.elastic_ips.is_empty() {
                let timeline = self.timeline.clone();
                private_ips::PrivateIpTask {
                    config: config(),
                    cloud: cloud(),
                    eni,
                    stamp: stamp(),
                    events,
                    timeline,
                }
                .start()
                .await;
            } else {
                private_ips::remove_all(&self.config, &self.timeline).await;
            }
        }
        let (unmanaged_tx, unmanaged_rx) = watch::channel(Vec::new());
        if may_serve {
            tokio::spawn(unmanaged::watch(config(), cloud(), Arc::clone(&self.gate), stamp(), unmanaged_tx));
            tokio::spawn(Arc::clone(&doctor).watch_blockers(self.handler.clone()));
            tokio::spawn(async move { doctor.tell_of_ec2().await });
            tokio::spawn(warm::keep(config(), cloud(), stamp()));
        }
        unmanaged_rx
    }

    /// Starts watching the configuration, the certificates and the other members' revocation lists.
    /// Returns a `ConfigReloader`, which reloads them on SIGHUP.
    fn watch_files(
        &self,
        path: PathBuf,
        log: log::LogFilterHandle,
        found: &ClusterHandles,
    ) -> reload::ConfigReloader {
        let credentials = self.transport.credentials().cloned();
        tokio::spawn(files::watch(path.clone(), credentials.clone(), self.active_config.clone()));
        if let Some(credentials) = &credentials {
            tokio::spawn(Arc::clone(credentials).warn_as_it_ages());
            tokio::spawn(revocations::keep_saved(Arc::clone(credentials), self.config.data_dir.clone()));
            tokio::spawn(revocations::fetch(found.consensus.clone(), Arc::clone(credentials)));
        }
        reload::ConfigReloader {
            path,
            active_config: self.active_config.clone(),
            cloud: Arc::clone(&found.cloud),
            credentials,
            log,
        }
    }

    /// Runs the engine until a stop signal arrives. If this member is the owner, it hands over before it exits.
    async fn serve(
        self,
        DriverQueues { events, queries }: DriverQueues,
        EarlyStartupComponents { addresses, present, loops, doctor, counts }: EarlyStartupComponents,
        ClusterHandles { local_host, cloud, consensus }: ClusterHandles,
        unmanaged: watch::Receiver<Vec<UnmanagedRoute>>,
        path: &Path,
        signals: &mut StopSignals,
    ) -> anyhow::Result<()> {
        let raft_ended = tokio::spawn(consensus.watch());
        let abandoned = consensus.wait_until_abandoned();
        let now = StepTime { time: clock::now(), wall: clock::wall() };
        let engine = Engine::new(settings(&self.config, consensus.incarnation(), &local_host), now);
        tokio::spawn(watch_ipv6(
            self.config.vip.interface.clone(),
            self.config.vip.addresses.clone(),
            self.events.clone(),
        ));
        let relay::RelayHandles { plan, view, cleanup: relay } =
            relay::start(&self.config, &consensus, &self.gate)?;
        let (probe_plan, probes) = start_probes(&self.config)?;
        consensus.hold_elections(false);
        tokio::spawn(timeline::exchange::run(self.timeline.clone(), consensus.clone()));
        let (stop_tx, stop) = watch::channel(None);
        let health = doctor.health.clone();
        let has_interface = addresses.watch_interface();
        // `health` is cloned from the doctor's receiver, which was created at startup. The driver therefore also
        // notices health changes that happened before this point.
        let inputs = DriverInputs {
            events,
            queries,
            health,
            present_addresses: present,
            has_interface,
            relay: view,
            probes,
            config: doctor.in_force.clone(),
            stop,
        };
        let adapters = DriverAdapters {
            credentials: self.transport.credentials().cloned(),
            config: ActiveConfig::new(Arc::clone(&self.config)),
            gate: self.gate,
            metrics: self.metrics,
            timeline: self.timeline.clone(),
            loop_counter: self.loop_counter,
            stamp: self.stamp,
            events: self.events,
            relay: plan,
            probes: probe_plan,
            local_host,
            consensus: consensus.clone(),
            cloud,
            addresses,
            unmanaged_routes: unmanaged,
            blockers: doctor.blockers.subscribe(),
            haproxy_cfg: doctor.haproxy_cfg.subscribe(),
            counts,
        };
        let mut running = tokio::spawn(EngineDriver::new(adapters, engine, self.readiness).run(inputs));
        let what = tokio::select! {
            ended = &mut running => return ended.context("the driver ended"),
            why = raft_ended => anyhow::bail!("Raft ended: {}", why.unwrap_or_else(|e| e.to_string())),
            () = abandoned => {
                tracing::warn!("this member starts over with an empty log");
                self.log_queue.wait_until_written();
                return Err(SelfRestartRequest.into());
            }
            what = signals.received() => what,
        };
        self.systemd.notify_stopping().await;
        let what =
            if what == StopScope::Restart { reload::restart_or_stop(&self.config, path).await } else { what };
        stop_tx.send_replace(Some(what));
        let ended = loop {
            tokio::select! {
                ended = &mut running => break ended.context("the driver ended"),
                what = signals.received() => stop_tx.send_modify(|stop| *stop = (*stop).max(Some(what))),
            }
        };
        loops.lift().await;
        relay.end().await;
        // The last entries, such as a reset during the stop, would be lost with this process.
        timeline::exchange::exchange_now(&self.timeline, &consensus).await;
        ended
    }
}

/// Returns the `SelfRestartRequest` error, which restarts vipd. If a stop signal is pending, returns `Ok` instead so that vipd
/// exits, because the signal would be lost in a restart.
async fn start_over(signals: StopSignals) -> anyhow::Result<()> {
    vipd_runtime::fault!(wait "start.over");
    if signals.finish().await?.is_some() {
        return Ok(());
    }
    vipd_runtime::fault!(wait "start.exec");
    Err(SelfRestartRequest.into())
}

/// Starts the port probes on a dedicated thread, so that other work cannot delay them. A probe aborts its TCP handshake
/// before the final ACK, which hides the connection from HAProxy. If the probe were delayed by 200 ms, the kernel would
/// send that ACK, and HAProxy would see the connection.
fn start_probes(
    config: &Config,
) -> anyhow::Result<(watch::Sender<PortProbePlan>, watch::Receiver<PortProbeView>)> {
    let (planned, plan) = watch::channel(PortProbePlan::default());
    let (view, found) = watch::channel(PortProbeView::default());
    let prober = KernelPortProber {
        vips: config.vip.addresses.clone(),
        peer: config.peer_listen,
        has_elastic_ips: !config.vip.elastic_ips.is_empty(),
        read_file: || haproxy::service_file(&FilesystemRoot::new("/")),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the probes")?;
    std::thread::Builder::new()
        .name("probes".to_owned())
        .spawn(move || runtime.block_on(probes::PortProbeTask { prober, plan, view }.run()))
        .context("cannot start the probes")?;
    Ok((planned, found))
}

/// Lets `systemctl start` return once this member is in service, so that a script's next command finds it able to hand over.
async fn end_start(systemd: SystemdNotifier, mut readiness: watch::Receiver<MemberReadiness>) {
    let _ = timeout(START_LIMIT, readiness.wait_for(|member| member.not_in_service.is_none())).await;
    systemd.notify_ready().await;
}

/// Shows this member's state in `systemctl status`.
async fn show(systemd: SystemdNotifier, mut readiness: watch::Receiver<MemberReadiness>) {
    while readiness.changed().await.is_ok() {
        let (owns, is_ready) = {
            let now = readiness.borrow_and_update();
            (now.is_owner, now.is_ready)
        };
        let line = match (owns, is_ready) {
            (true, _) => "owns the VIP",
            (false, true) => "in the cluster, not the owner",
            (false, false) => "no contact with a majority",
        };
        systemd.set_status(line).await;
    }
}

/// Aborts the process after a failed write to the store, because this member must not acknowledge any further data
/// (FAULTS 12).
fn on_fatal(cause: &str, log_queue: &log::LogQueue) {
    tracing::error!("the data directory cannot be written: {cause}");
    log_queue.write_last(&format!("fatal: the data directory cannot be written: {cause}"));
    std::process::abort();
}

/// Installs a panic hook that aborts the whole process, so that vipd never keeps running with a dead task (FAULTS 5).
fn die_whole(log_queue: log::LogQueue) {
    // Do not call the default hook. It writes directly to standard error, and would hang if that stream is blocked.
    std::panic::set_hook(Box::new(move |info| {
        let mut message = format!("thread '{}' {info}", std::thread::current().name().unwrap_or("<unnamed>"));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            message.push_str(&format!("\n{backtrace}"));
        }
        log_queue.write_last(&message);
        std::process::abort();
    }));
}
