//! The daemon: `vipd --config FILE`.

#[path = "vipd/files.rs"]
mod files;
#[path = "vipd/log.rs"]
mod log;
#[path = "vipd/private_ips.rs"]
mod private_ips;
#[path = "vipd/relay.rs"]
mod relay;
#[path = "vipd/reload.rs"]
mod reload;
#[path = "vipd/wait.rs"]
mod wait;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use clap::{CommandFactory as _, Parser};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};

use vipd::clock;
use vipd::config::{Config, InForce};
use vipd::decide::{Engine, Gate, Now};
use vipd::doctor::host::Root;
use vipd::doctor::{Doctor, Place};
use vipd::driver::{Adapters, Driver, EVENTS_MAX, Inputs, QUERIES_MAX, settings};
use vipd::health;
use vipd::metrics::Metrics;
use vipd::model::Vip;
use vipd::net::{Addresses, LoopGuard, may_configure, watch_ipv6};
use vipd::raft::store::{Store, StoreError};
use vipd::raft::{GrpcDialer, Starting};
use vipd::rpc::admin_handler::AdminHandler;
use vipd::rpc::http::Readiness;
use vipd::rpc::listen;
use vipd::rpc::status::LocalHost;
use vipd::service::{Pulse, Service, dump_no_core, lock_memory};
use vipd::tls::{Credentials, Files, LoadError, Transport};
use vipd::vpc::ec2::{Ec2, Request};
use vipd::vpc::{Stamp, imds, own_interface, unmanaged, warm};

/// Keeps an overlay IP on a healthy HAProxy across availability zones.
#[derive(Parser)]
#[command(
    version,
    after_help = "VIPD_LOG sets the log's filter (info, vipd=debug, ...); VIPD_MEMBER the member's name.\n\
SIGHUP reads the file again: tables, routing, health, policy and log, and what the files of [tls] hold; the rest takes a restart, \
and the log says so.\n\
Exit codes: 0 stopped, 1 failed, 2 wrong configuration or data directory in use."
)]
struct Args {
    /// The configuration file.
    #[arg(long, default_value = "/etc/vipd/vipd.toml")]
    config: PathBuf,
    /// Check the file, print the timeline that follows from it, and exit.
    #[arg(long)]
    check: bool,
    /// How the log is written to standard error.
    #[arg(long, value_enum, default_value_t = log::Format::Text)]
    log_format: log::Format,
    /// Remove what forwards open connections from this host's kernel, of every vipd, and exit. Stop vipd first.
    /// Connections that still need it are reset.
    #[arg(long)]
    remove_relay: bool,
    /// Print the manual page, for the package.
    #[arg(long, hide = true)]
    man: bool,
}

/// Wrong usage or configuration.
const USAGE: u8 = 2;
const FAILURE: u8 = 1;

pub fn main() -> ExitCode {
    let args = Args::parse();
    if args.man {
        return print_manual();
    }
    if args.remove_relay {
        return relay::remove_all();
    }
    // This comes before any key is read.
    if let Err(error) = dump_no_core() {
        eprintln!("warning: cores of this process are not switched off: {error}");
    }
    let mut has_waited = false;
    let load = || Config::load(&args.config);
    let config = match if args.check { load() } else { wait::for_files(load, &mut has_waited) } {
        Ok(config) => config,
        Err(error) => {
            let code = if wait::may_succeed_later(&error) { FAILURE } else { USAGE };
            eprintln!("{:?}", miette::Report::new(error));
            return ExitCode::from(code);
        }
    };
    let load = || transport(&config);
    let transport = match if args.check { load() } else { wait::for_files(load, &mut has_waited) } {
        Ok(transport) => transport,
        Err(error) => {
            eprintln!("error: {error}\nnext: {}", error.next());
            return ExitCode::from(if wait::may_succeed_later(&error) { FAILURE } else { USAGE });
        }
    };
    if args.check {
        let of_certificate = transport.credentials().map(|c| c.warnings()).unwrap_or_default();
        let warnings = config.warnings().into_iter().chain(of_certificate);
        let warnings: String = warnings.map(|warning| format!("warning: {warning}\n")).collect();
        return print(&format!("{}{warnings}", config.timeline()));
    }
    let log_queue = match log::stderr_queue() {
        Ok(queue) => queue,
        Err(error) => {
            eprintln!("error: no threads: {error}");
            return ExitCode::FAILURE;
        }
    };
    let log = match log::start(log_queue.clone(), args.log_format, config.log.as_deref()) {
        Ok(log) => log,
        Err(error) => {
            eprintln!(
                "error: VIPD_LOG is not a filter: {error}\nnext: write for instance VIPD_LOG=info or VIPD_LOG=vipd=debug"
            );
            return ExitCode::from(USAGE);
        }
    };
    // One thread is enough. The work is small, and whatever blocks runs on other threads (docs/decisions/0007).
    // Waking another thread would cost more than the work.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: no threads: {error}");
            return ExitCode::FAILURE;
        }
    };
    let ended = runtime.block_on(run(args.config, config, transport, log, &log_queue));
    // Without waiting for threads that still ask DNS or the user database: they may hang for long.
    runtime.shutdown_background();
    let code = exit_code(ended, &log_queue);
    log_queue.wait_until_written();
    code
}

/// Logs why vipd has ended. Does not return if vipd starts over.
fn exit_code(ended: anyhow::Result<()>, log_queue: &log::Queue) -> ExitCode {
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<StartOver>() => {
            tracing::warn!("{error}");
            log_queue.wait_until_written();
            start_again()
        }
        Err(error) => {
            tracing::error!("{error:#}");
            let wrong_data = error
                .downcast_ref::<StoreError>()
                .is_some_and(|e| matches!(e, StoreError::Held { .. } | StoreError::Stranger { .. }));
            let wrong_use = wrong_data || error.is::<InsideTheVpc>();
            ExitCode::from(if wrong_use { USAGE } else { 1 })
        }
    }
}

/// This member has given up its data directory (`raft/reverted.rs`).
#[derive(Debug, thiserror::Error)]
#[error("this member starts over with an empty data directory")]
struct StartOver;

/// Replaces this process by a new vipd. systemd sees no end of the process, so this does not count as a crash.
fn start_again() -> ExitCode {
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    };
    tracing::error!(%error, "vipd cannot start itself again; whoever started it has to");
    ExitCode::FAILURE
}

/// How members and operators reach this member. The TLS files are read and compared before anything starts.
fn transport(config: &Config) -> Result<Transport, LoadError> {
    match Files::of(&config.tls) {
        None => Ok(Transport::Insecure),
        Some(files) => {
            let credentials = Credentials::of_member(files, &config.cluster, &config.member)?;
            Ok(Transport::Mutual(Arc::new(credentials)))
        }
    }
}

/// Prints to standard output. A reader that goes away early, as `head` does, is not an error.
fn print(text: &str) -> ExitCode {
    use std::io::Write as _;
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            eprintln!("error: the result cannot be written: {error}");
            ExitCode::FAILURE
        }
        Ok(()) | Err(_) => ExitCode::SUCCESS,
    }
}

fn print_manual() -> ExitCode {
    let page = clap_mangen::Man::new(Args::command()).section("8");
    match page.render(&mut std::io::stdout().lock()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: the manual page cannot be written: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Makes a panic in any task end the process, so that no member goes on half alive (FAULTS 5).
fn die_whole(log_queue: log::Queue) {
    // The default hook writes to standard error itself, so it would hang on a blocked log.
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

async fn run(
    path: PathBuf,
    config: Config,
    transport: Transport,
    log: log::Filter,
    log_queue: &log::Queue,
) -> anyhow::Result<()> {
    let config = Arc::new(config);
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }
    may_configure()?;
    if let Err(error) = lock_memory() {
        tracing::warn!(%error, "the memory is not locked: pages may have to be read back");
    }
    let mut terminate = signal(SignalKind::terminate()).context("cannot wait for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot wait for SIGINT")?;
    let mut hangup = signal(SignalKind::hangup()).context("cannot wait for SIGHUP")?;

    let (service, pulse) = (Service::of_environment(), Pulse::default());
    // While the store is being opened, its result reports a failure, and opening may be tried again.
    let is_open = Arc::new(AtomicBool::new(false));
    let open = || {
        let (is_open, log_queue) = (Arc::clone(&is_open), log_queue.clone());
        let on_fatal = Arc::new(move |cause: &str| {
            if is_open.load(Ordering::Relaxed) {
                on_fatal(cause, &log_queue);
            }
        });
        Store::open(&config.data_dir, &config.cluster, &config.member, on_fatal)
    };
    let store = tokio::select! {
        store = wait::for_room(&service, open) => store?,
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    };
    is_open.store(true, Ordering::Relaxed);
    // This is set only now, because sled panics on some damage, and `Store::open` turns that into an error.
    die_whole(log_queue.clone());
    vipd::fault!(wait "start.opened");
    let gate = Arc::new(Gate::new(config.timing.margin()));
    let (events_tx, events) = mpsc::channel(EVENTS_MAX);
    let (queries_tx, queries) = mpsc::channel(QUERIES_MAX);
    let (group_tx, group_rx) = watch::channel(None);
    let (readiness, readiness_rx) = watch::channel(Readiness::default());
    let metrics = Metrics::new()?;
    log_queue.count_in(metrics.clone());
    let handler = AdminHandler::new(queries_tx, group_rx);

    let dial = Arc::new(GrpcDialer::new(transport.clone()));
    let starting = Starting::new(&config, store, dial, Arc::clone(&gate), events_tx.clone())?;
    let listening = async {
        listen::peers(&config, &transport, starting.service(), starting.lifelines()).await?;
        listen::operators(&config, &transport, handler.clone()).await?;
        listen::monitors(&config, metrics.clone(), readiness_rx.clone()).await
    };
    let metrics_problem = tokio::select! {
        listening = listening => listening?,
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    };

    vipd::fault!(wait "start.listening");
    let (addresses, present) =
        Addresses::open(&config.vip.interface, config.vip.addresses.clone(), config.vip.lifetime_s).await?;
    let loops = LoopGuard::set(config.vip.addresses.clone());
    let (in_force, in_force_rx) = watch::channel(InForce::new(Arc::clone(&config)));
    let health = health::external::serve(in_force_rx.clone(), health::follow(in_force_rx.clone()))?;
    let (stamp, stamp_rx) = watch::channel(Stamp::default());
    let waits = starting.waits();
    let doctor = Arc::new(Doctor {
        in_force: in_force_rx.clone(),
        place: OnceLock::new(),
        health: health.clone(),
        waits: waits.subscribe(),
        root: Root::new("/"),
        stamp: stamp_rx.clone(),
        events: events_tx.clone(),
        last_dry_runs: Mutex::default(),
        loop_rules: loops.rules(),
        metrics_problem,
    });
    handler.set_examiner(Arc::clone(&doctor) as _);

    service.status("starting: asks IMDS, waits for the other members").await;
    service.ready().await;
    tokio::spawn(service.clone().watch(pulse.clone()));
    tokio::spawn(show(service.clone(), readiness_rx));

    let mut is_hung_up = false;
    // SIGTERM ends the process, whatever it still waits for.
    let found = async {
        let local_host = wait::for_imds(&waits, || who_am_i(&config)).await?;
        let cloud = Arc::new(wait::for_imds(&waits, || connect(&config, metrics.clone())).await?);
        // Nothing else sets it.
        let _ = doctor.place.set(Place { cloud: Arc::clone(&cloud), eni: local_host.eni.clone() });
        // Both run at the same time, so that a slow EC2 keeps no member from voting.
        let outside = vips_are_outside(&config, &cloud);
        let (group, ()) = tokio::try_join!(async { Ok(starting.start().await?) }, outside)?;
        anyhow::Ok((local_host, cloud, group))
    };
    let mut found = Box::pin(found);
    let (local_host, cloud, group) = loop {
        tokio::select! {
            found = &mut found => match found {
                Ok(found) => break found,
                Err(error) => {
                    // The rules would go on to drop packets for a real address, and no later vipd would know them.
                    if error.is::<InsideTheVpc>() {
                        loops.lift().await;
                    }
                    return Err(error);
                }
            },
            Some(()) = hangup.recv() => is_hung_up = reload::too_early(&service).await,
            _ = terminate.recv() => {
                loops.lift().await;
                return Ok(());
            }
            _ = interrupt.recv() => {
                loops.lift().await;
                return Ok(());
            }
        }
    };
    drop(found);
    let forwarded = handler.clone();
    group.set_forward_handler(Box::new(move |passed| {
        let handler = forwarded.clone();
        Box::pin(async move { handler.answer(passed).await })
    }));
    vipd::fault!(wait "start.grouped");
    group_tx.send_replace(Some(group.clone()));

    if let Some(eni) = local_host.eni.clone() {
        let (config, cloud) = (in_force_rx.clone(), Arc::clone(&cloud));
        tokio::spawn(own_interface::watch(config, cloud, eni, events_tx.clone(), stamp_rx.clone()));
    }
    if let Some(eni) =
        local_host.eni.clone().filter(|_| !config.is_witness() && !config.vip.elastic_ips.is_empty())
    {
        let (config, cloud) = (in_force_rx.clone(), Arc::clone(&cloud));
        private_ips::Keeper { config, cloud, eni, stamp: stamp_rx.clone(), events: events_tx.clone() }
            .start()
            .await;
    }
    let (unmanaged_tx, unmanaged_rx) = watch::channel(Vec::new());
    if !config.is_witness() {
        let (tables, gate) = (Arc::clone(&cloud), Arc::clone(&gate));
        tokio::spawn(unmanaged::watch(in_force_rx.clone(), tables, gate, stamp_rx.clone(), unmanaged_tx));
        tokio::spawn(async move { doctor.tell_of_ec2().await });
        tokio::spawn(warm::keep(in_force_rx.clone(), Arc::clone(&cloud), stamp_rx));
    }
    let credentials = transport.credentials().cloned();
    tokio::spawn(files::watch(path.clone(), credentials.clone(), in_force.clone()));
    let reloader =
        reload::Reloader { path, in_force, cloud: Arc::clone(&cloud), credentials: credentials.clone(), log };
    tokio::spawn(reloader.run(hangup, is_hung_up, service.clone()));
    let raft_ended = tokio::spawn(group.watch());
    let abandoned = group.abandoned();
    let now = Now { time: clock::now(), wall: clock::wall() };
    let engine = Engine::new(settings(&config, group.incarnation(), &local_host), now);
    let interface = addresses.watch_interface();
    tokio::spawn(watch_ipv6(config.vip.interface.clone(), config.vip.addresses.clone(), events_tx.clone()));
    let config = InForce::new(config);
    if let Some(credentials) = &credentials {
        tokio::spawn(Arc::clone(credentials).warn_as_it_ages());
    }
    let relay::Started { plan: relay_plan, view: relay_view, rest: relay } =
        relay::start(&config.config, &group, &gate);
    let adapters = Adapters {
        config,
        local_host,
        group,
        gate,
        cloud,
        addresses,
        metrics,
        pulse,
        credentials,
        relay: relay_plan,
        unmanaged: unmanaged_rx,
        stamp,
        events: events_tx,
    };
    let (stop_tx, stop) = watch::channel(false);
    let driver = Driver::new(adapters, engine, readiness);
    let running = tokio::spawn(driver.run(Inputs {
        events,
        queries,
        health,
        present,
        interface,
        relay: relay_view,
        config: in_force_rx,
        stop,
    }));
    tokio::pin!(running);
    tokio::select! {
        ended = &mut running => return ended.context("the driver ended"),
        why = raft_ended => anyhow::bail!("Raft ended: {}", why.unwrap_or_else(|e| e.to_string())),
        () = abandoned => return Err(StartOver.into()),
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    service.stopping().await;
    stop_tx.send_replace(true);
    let ended = running.await.context("the driver ended");
    loops.lift().await;
    relay.end().await;
    vipd::fault!(wait "stop.over");
    ended
}

/// Shows this member's state in `systemctl status`.
async fn show(service: Service, mut readiness: watch::Receiver<Readiness>) {
    while readiness.changed().await.is_ok() {
        let (owns, is_ready) = {
            let now = readiness.borrow_and_update();
            (now.owner, now.ready)
        };
        let line = match (owns, is_ready) {
            (true, _) => "owns the VIP",
            (false, true) => "in the group, not the owner",
            (false, false) => "no leader is heard",
        };
        service.status(line).await;
    }
}

/// The data could not be saved, so nothing after it may be acknowledged (FAULTS 12).
fn on_fatal(cause: &str, log_queue: &log::Queue) {
    tracing::error!("the data directory cannot be written: {cause}");
    log_queue.write_last(&format!("fatal: the data directory cannot be written: {cause}"));
    std::process::abort();
}

/// A VIP lies inside the VPC (FAULTS 59). IMDS shows that, or else the route tables if the file makes IMDS unnecessary.
#[derive(Debug, thiserror::Error)]
#[error(
    "{vip} lies inside the VPC's CIDR {cidr}: EC2 delivers that by itself, and no route can change it; \
     choose an address outside of every CIDR of the VPC"
)]
struct InsideTheVpc {
    vip: Vip,
    cidr: String,
}

/// Finds out where this member runs. Anything that the file does not name comes from IMDS.
async fn who_am_i(config: &Config) -> anyhow::Result<LocalHost> {
    let listed = config.members.iter().find(|m| m.name == config.member);
    let zone = listed.and_then(|m| m.zone.clone());
    let eni = config.aws.eni.clone();
    let zone_id = zone_id(config).await;
    if config.is_witness() || (zone.is_some() && eni.is_some()) {
        return Ok(LocalHost { zone: zone.unwrap_or_default(), zone_id, eni });
    }
    let identity = match imds::identity(None).await {
        Ok(identity) => identity,
        // Without a zone the member still serves, if only as a substitute.
        Err(_) if eni.is_some() => return Ok(LocalHost { zone: String::new(), zone_id, eni }),
        Err(error) => return Err(error).context("aws.eni is not in the file and IMDS does not tell it"),
    };
    outside(config, &identity.vpc_cidrs)?;
    Ok(LocalHost { zone: zone.unwrap_or(identity.zone), zone_id, eni: Some(eni.unwrap_or(identity.eni)) })
}

/// The id of this member's zone, if the route tables belong to an account that may name the zones differently.
async fn zone_id(config: &Config) -> Option<String> {
    config.aws.assume_role_arn.as_ref().filter(|_| !config.is_witness())?;
    tokio::time::timeout(OPTIONAL_IMDS_WAIT, imds::zone_id(None)).await.ok()?.ok()
}

fn outside<'a>(
    config: &Config,
    cidrs: impl IntoIterator<Item = &'a imds::Cidr> + Clone,
) -> Result<(), InsideTheVpc> {
    for vip in &config.vip.addresses {
        if let Some(cidr) = cidrs.clone().into_iter().find(|c| c.contains(vip.ip())) {
            return Err(InsideTheVpc { vip: *vip, cidr: cidr.to_string() });
        }
    }
    Ok(())
}

/// How long the start waits for the route tables, whatever `aws.attempt_timeout_ms` is. A member that is elected but
/// does not decide yet leaves the VIP without an owner.
const EC2_TELLS: Duration = Duration::from_secs(2);

/// Compares the VIPs with the ranges that the tables route locally. If EC2 does not answer, the doctor and the log
/// report it later. A witness does not ask EC2.
async fn vips_are_outside(config: &Config, cloud: &Ec2) -> anyhow::Result<()> {
    if config.is_witness() {
        return Ok(());
    }
    let error = match tokio::time::timeout(EC2_TELLS, cloud.survey(Stamp::default())).await {
        Ok(Ok(tables)) => return Ok(outside(config, tables.iter().flat_map(|t| &t.local))?),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("EC2 did not answer within {} s", EC2_TELLS.as_secs()),
    };
    tracing::warn!(%error, "whether a VIP lies inside the VPC is not known: the tables cannot be read");
    Ok(())
}

/// How long the start waits for an answer of IMDS that it can do without.
const OPTIONAL_IMDS_WAIT: Duration = Duration::from_secs(1);

async fn connect(config: &Config, metrics: Metrics) -> anyhow::Result<Ec2> {
    let mut aws = config.aws.clone();
    if config.is_witness() && aws.region.is_none() {
        let region = tokio::time::timeout(OPTIONAL_IMDS_WAIT, imds::region(None)).await;
        aws.region = Some(region.ok().and_then(Result::ok).unwrap_or_else(|| "none".to_owned()));
    }
    let cloud = Ec2::connect(&aws, &config.cluster, &config.member, &config.vip.addresses).await?;
    Ok(cloud
        .with_elastic_ips(&config.vip.elastic_ips)
        .on_request(Arc::new(move |r: Request| metrics.request(r.operation, r.outcome, r.took))))
}
