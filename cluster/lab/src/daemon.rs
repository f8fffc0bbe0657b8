//! The lab's only long-lived process. It runs in the router's namespace, acts as EC2 and IMDS, and is the parent of
//! everything that runs in the zones.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, bail};
use axum::Router;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::sync::{Mutex, Notify};

use crate::clock::{boot_ns, unix_ms};
use crate::control::{Program, Reply, Request, Target};
use crate::crossed;
use crate::ec2::Refusal;
use crate::ec2::addresses::Place;
use crate::ec2::calls::{Call, Calls};
use crate::ec2::http::Ec2;
use crate::ec2::state::netlink::Fib;
use crate::ec2::state::{Mode, State};
use crate::imds::Imds;
use crate::ns;
use crate::pause::Link;
use crate::serve;
use crate::serve::Options;
use crate::spec::{EC2_ADDRESS, EC2_PORT, IMDS_ADDRESS, PROXY_PORT, Spec};
use crate::supervise::{Running, Supervisor};
use crate::tls;
use crate::topology::{Cuts, Part, Way, narrow, ruleset};
use crate::wire;

/// The size limit of a request. Real requests are under 1 KiB.
const MAX_REQUEST_BYTES: u64 = 64 * 1024;

/// `TimeoutStopSec` of vipd's unit.
const STOP_TIMEOUT: Duration = Duration::from_secs(75);

struct Daemon {
    spec: Spec,
    ec2: Arc<Ec2>,
    imds: Arc<Imds>,
    supervisor: Mutex<Supervisor>,
    cuts: Mutex<Cuts>,
    /// The links of the paused members.
    paused: Mutex<BTreeMap<String, Link>>,
    shutdown: Notify,
}

/// Serves until `shutdown`. The calling thread stays in the router's namespace.
pub fn run(spec: Spec) -> anyhow::Result<()> {
    ns::enter(&spec.namespace("router")?)?;
    // Use two threads, because the EC2 endpoint must keep responding while a command starts a process.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(serve(spec))
}

async fn serve(spec: Spec) -> anyhow::Result<()> {
    crossed::install(&spec)?;
    wire::install(&spec)?;
    let state = State::new(spec.clone(), Fib::open()?, boot_ns()).await?;
    let imds = Imds::new(spec.clone(), state.addresses.subscribe());
    let ec2 = Ec2::new(state, Calls::new(Some(&spec.dir.join("calls.jsonl")))?);
    let tls = spec.vipd.ec2_tls.then(|| tls::acceptor(&spec.dir)).transpose()?;
    let ec2_options = Options { tls, idle_timeout: spec.vipd.ec2_idle_timeout };
    listen(SocketAddr::from((EC2_ADDRESS, EC2_PORT)), ec2_options, ec2.clone().router()).await?;
    listen(SocketAddr::from((EC2_ADDRESS, PROXY_PORT)), Options::default(), ec2.clone().proxy()).await?;
    listen(SocketAddr::from((IMDS_ADDRESS, 80)), Options::default(), imds.clone().router()).await?;
    let control = UnixListener::bind(spec.control_socket()).context("cannot bind the control socket")?;
    let daemon = Arc::new(Daemon {
        spec,
        ec2,
        imds,
        supervisor: Mutex::default(),
        cuts: Mutex::default(),
        paused: Mutex::default(),
        shutdown: Notify::new(),
    });
    daemon.filter().await?;
    tokio::spawn(follow_checks(daemon.clone()));
    tokio::spawn(follow_changes(daemon.ec2.clone()));
    loop {
        tokio::select! {
            () = daemon.shutdown.notified() => return Ok(()),
            accepted = control.accept() => match accepted {
                Ok((stream, _)) => {
                    let daemon = daemon.clone();
                    tokio::spawn(async move {
                        if let Err(error) = daemon.serve_connection(stream).await {
                            eprintln!("control: {error:#}");
                        }
                    });
                }
                Err(error) => eprintln!("control: {error}"),
            },
        }
    }
}

async fn listen(address: SocketAddr, options: Options, router: Router) -> anyhow::Result<()> {
    let listener = TcpListener::bind(address).await.with_context(|| format!("cannot bind {address}"))?;
    tokio::spawn(serve::http(listener, options, router));
    Ok(())
}

/// Updates the packet filter after ModifyNetworkInterfaceAttribute.
async fn follow_checks(daemon: Arc<Daemon>) {
    let mut checked = daemon.ec2.checked.subscribe();
    while checked.changed().await.is_ok() {
        if let Err(error) = daemon.filter().await {
            eprintln!("source/dest check: {error:#}");
        }
    }
}

/// Applies each change of a route or an Elastic IP to the router once its lag has elapsed.
async fn follow_changes(ec2: Arc<Ec2>) {
    loop {
        let (queued, next_ns) = {
            let mut state = ec2.state.lock().await;
            if let Err(error) = state.apply_due(boot_ns()).await {
                eprintln!("lag: {error}");
            }
            (state.queued.clone(), state.next_due_ns())
        };
        let wait = Duration::from_nanos(next_ns.unwrap_or_default().saturating_sub(boot_ns()));
        tokio::select! {
            () = queued.notified() => {}
            () = tokio::time::sleep(wait), if next_ns.is_some() => {}
        }
    }
}

impl Daemon {
    async fn serve_connection(&self, stream: UnixStream) -> anyhow::Result<()> {
        let (reader, mut writer) = stream.into_split();
        let mut lines = BufReader::new(reader.take(MAX_REQUEST_BYTES)).lines();
        while let Some(line) = lines.next_line().await? {
            let request: Request = match serde_json::from_str(&line) {
                Ok(request) => request,
                Err(error) => {
                    writer.write_all(&encode_reply(&Reply::Error(format!("not a verb: {error}")))).await?;
                    continue;
                }
            };
            let last = matches!(request, Request::Shutdown);
            let reply = match self.handle_request(request).await {
                Ok(value) => Reply::Ok(value),
                Err(error) => Reply::Error(format!("{error:#}")),
            };
            writer.write_all(&encode_reply(&reply)).await?;
            if last {
                self.shutdown.notify_one();
            }
        }
        Ok(())
    }

    async fn handle_request(&self, request: Request) -> anyhow::Result<Value> {
        match request {
            Request::Ping => Ok(json!("pong")),
            Request::Status => self.status().await,
            Request::Start(target) => self.start(&target).await,
            Request::Install { member, vipd } => self.install(member, vipd).await,
            Request::Kill(target) => self.kill(&target).await,
            Request::Stop { target, wait_ms, for_restart } => {
                let signal = if for_restart { Signal::INT } else { Signal::TERM };
                self.stop(&target, signal, Duration::from_millis(wait_ms)).await
            }
            Request::ShutDown { member } => self.shut_down(&member).await,
            Request::Freeze(target) => {
                for running in self.running(&target).await? {
                    running.freeze().await?;
                }
                Ok(json!({"frozen": target.member, "at_boot_ns": boot_ns()}))
            }
            Request::Stall { member } => {
                for running in self.running(&Target { member: member.clone(), only: None }).await? {
                    self.supervisor.lock().await.stall(running).await?;
                }
                Ok(json!({"stalling": member, "at_boot_ns": boot_ns()}))
            }
            Request::Pause { member } => self.pause(&member).await,
            Request::Continue(target) => self.resume(&target).await,
            Request::Cut { member, parts, ways, percent } => {
                let member = self.spec.zone(&member)?.member.clone();
                let pairs: Vec<_> = parts
                    .into_iter()
                    .flat_map(|part| ways.clone().into_iter().map(move |way| (part, way, percent)))
                    .collect();
                self.cuts.lock().await.cut.entry(member).or_default().extend(pairs);
                self.filter().await
            }
            Request::Heal { member } if member == "all" => {
                self.cuts.lock().await.cut.clear();
                self.filter().await
            }
            Request::Heal { member } => {
                let member = &self.spec.zone(&member)?.member;
                self.cuts.lock().await.cut.remove(member);
                self.filter().await
            }
            Request::Narrow { mtu } => {
                tokio::task::spawn_blocking(move || narrow(mtu)).await.context("ip was interrupted")??;
                Ok(json!({"mtu": mtu, "at_boot_ns": boot_ns()}))
            }
            Request::Routes => Ok(serde_json::to_value(self.ec2.state.lock().await.view())?),
            Request::Addresses => Ok(serde_json::to_value(self.ec2.state.lock().await.addresses.view())?),
            Request::Crossed => {
                let spec = self.spec.clone();
                let read = tokio::task::spawn_blocking(move || crossed::read(&spec)).await;
                Ok(serde_json::to_value(read.context("nft was interrupted")??)?)
            }
            Request::Calls { since_ns } => {
                Ok(serde_json::to_value(self.ec2.calls.lock().await.since(since_ns))?)
            }
            Request::Fault(rule) => {
                self.ec2.faults.lock().await.add(rule).map_err(anyhow::Error::msg)?;
                self.faults().await
            }
            Request::Lag { ms, table } => {
                self.ec2.state.lock().await.set_lag(table.as_deref(), ms, boot_ns()).await?;
                self.faults().await
            }
            Request::ClearFaults { kind } => {
                let before = self.faults().await?;
                self.ec2.faults.lock().await.clear(kind.as_deref());
                if matches!(kind.as_deref(), None | Some("lag")) {
                    self.ec2.state.lock().await.set_lag(None, 0, boot_ns()).await?;
                }
                Ok(before)
            }
            Request::Faults => self.faults().await,
            Request::Budget { on } => {
                self.ec2.faults.lock().await.set_budget(on);
                self.faults().await
            }
            Request::SetRoute { table, destination, eni } => self.set_route(table, destination, eni).await,
            Request::Associate { allocation, member, private_ip } => {
                self.associate(&allocation, &member, private_ip).await
            }
            Request::Disassociate { allocation } => self.disassociate(&allocation).await,
            Request::Gateway { on } => {
                self.ec2.state.lock().await.set_gateway(on, boot_ns()).await?;
                Ok(json!({"gateway": on, "at_boot_ns": boot_ns()}))
            }
            Request::Propagate { table, destination, by } => {
                let destination = destination.or_else(|| self.spec.vips.first().cloned()).unwrap_or_default();
                self.ec2.state.lock().await.propagate(&table, &destination, by)?;
                Ok(json!({"table": table, "destination": destination, "at_boot_ns": boot_ns()}))
            }
            Request::Tag { table, key, value } => {
                self.ec2.state.lock().await.tag(&table, &key, value)?;
                Ok(json!({"table": table, "at_boot_ns": boot_ns()}))
            }
            Request::Eni { eni, gone, source_dest_check } => self.eni(&eni, gone, source_dest_check).await,
            Request::Notice { member, notice, in_s } => {
                self.imds.announce(self.spec.zone(&member)?, notice, in_s);
                Ok(json!({"notice": notice, "at_boot_ns": boot_ns()}))
            }
            Request::Imds { on, credentials, lifetime_s } => {
                if let Some(on) = on {
                    self.imds.on.store(on, Ordering::Relaxed);
                }
                if let Some(credentials) = credentials {
                    self.imds.credentials.store(credentials, Ordering::Relaxed);
                }
                if let Some(lifetime_s) = lifetime_s {
                    self.imds.lifetime_s.store(lifetime_s, Ordering::Relaxed);
                }
                Ok(self.imds_view())
            }
            Request::Shutdown => self.kill(&Target { member: "all".into(), only: None }).await,
        }
    }

    /// EC2's faults, and the lag of each table and Elastic IP.
    async fn faults(&self) -> anyhow::Result<Value> {
        let mut view = serde_json::to_value(self.ec2.faults.lock().await.view())?;
        view["lag_ms"] = json!(self.ec2.state.lock().await.lags_ms());
        Ok(view)
    }

    fn imds_view(&self) -> Value {
        json!({
            "on": self.imds.on.load(Ordering::Relaxed),
            "credentials": self.imds.credentials.load(Ordering::Relaxed),
            "issued": self.imds.issued(),
        })
    }

    async fn status(&self) -> anyhow::Result<Value> {
        let processes = self.supervisor.lock().await.view(&self.spec);
        let cuts = self.cuts.lock().await.clone();
        let paused: Vec<String> = self.paused.lock().await.keys().cloned().collect();
        let (gone, checked) = {
            let state = self.ec2.state.lock().await;
            (state.gone.clone(), state.checked.clone())
        };
        Ok(json!({
            "name": self.spec.name, "dir": self.spec.dir, "daemon_pid": std::process::id(), "now_boot_ns": boot_ns(),
            "processes": processes, "cuts": cuts.cut, "paused": paused, "imds": self.imds_view(),
            "enis_gone": gone, "enis_checked": checked,
        }))
    }

    fn members(&self, target: &Target) -> anyhow::Result<Vec<&crate::spec::Zone>> {
        match target.member.as_str() {
            "all" => Ok(self.spec.zones.iter().collect()),
            member => Ok(vec![self.spec.zone(member)?]),
        }
    }

    /// Returns the target's programs. vipd comes first, so that on `stop` it hands over while HAProxy still serves.
    fn programs(target: &Target) -> Vec<Program> {
        target.only.map_or_else(|| vec![Program::Vipd, Program::Haproxy], |only| vec![only])
    }

    /// Returns the target's running programs. Fails if there are none, because a fault that hits nothing is a bug in
    /// the test.
    async fn running(&self, target: &Target) -> anyhow::Result<Vec<Running>> {
        let supervisor = self.supervisor.lock().await;
        let mut found = Vec::new();
        for zone in self.members(target)? {
            found.extend(
                Self::programs(target).into_iter().filter_map(|p| supervisor.running(&zone.member, p)),
            );
        }
        if found.is_empty() {
            bail!("nothing of {} runs", target.member);
        }
        Ok(found)
    }

    async fn start(&self, target: &Target) -> anyhow::Result<Value> {
        let mut supervisor = self.supervisor.lock().await;
        let mut pids = Vec::new();
        for zone in self.members(target)? {
            for program in Self::programs(target) {
                if program == Program::Vipd && target.only.is_none() && !self.spec.vipd.enabled {
                    continue;
                }
                let pid = supervisor.start(&self.spec, zone, program)?;
                pids.push(json!({"member": zone.member, "process": program, "pid": pid}));
            }
        }
        Ok(json!(pids))
    }

    async fn install(&self, member: String, vipd: PathBuf) -> anyhow::Result<Value> {
        if !vipd.is_file() {
            bail!("{} is not there", vipd.display());
        }
        let mut supervisor = self.supervisor.lock().await;
        let target = Target { member, only: None };
        let members: Vec<&str> =
            self.members(&target)?.into_iter().map(|zone| zone.member.as_str()).collect();
        for member in &members {
            supervisor.install(member, vipd.clone());
        }
        Ok(json!({"members": members, "vipd": vipd}))
    }

    /// Kills the target's programs simultaneously: all signals are sent before the first wait.
    async fn kill(&self, target: &Target) -> anyhow::Result<Value> {
        let mut all = match self.running(target).await {
            Ok(all) => all,
            Err(_) if target.member == "all" => Vec::new(),
            Err(error) => return Err(error),
        };
        let at_boot_ns = boot_ns();
        for running in &all {
            running.signal(Signal::KILL)?;
        }
        let mut ends = Vec::new();
        for running in &mut all {
            let exit = running.kill().await?;
            ends.push(json!({"member": running.member, "process": running.program, "signal": exit.signal, "at_boot_ns": at_boot_ns}));
        }
        Ok(json!(ends))
    }

    async fn stop(&self, target: &Target, signal: Signal, timeout: Duration) -> anyhow::Result<Value> {
        let mut ends = Vec::new();
        for running in &mut self.running(target).await? {
            let began_ns = boot_ns();
            running.signal(signal)?;
            let exit = running.wait_for_exit(timeout).await?;
            let ms = exit.at_boot_ns.saturating_sub(began_ns) / 1_000_000;
            ends.push(json!({"member": running.member, "process": running.program,
                "exit_code": exit.code, "signal": exit.signal, "ms": ms, "at_boot_ns": began_ns}));
        }
        Ok(json!(ends))
    }

    async fn pause(&self, member: &str) -> anyhow::Result<Value> {
        let zone = self.spec.zone(member)?;
        let programs = self.running(&Target { member: zone.member.clone(), only: None }).await?;
        let link = Link::new(&self.spec, zone)?;
        self.paused.lock().await.insert(zone.member.clone(), link.clone());
        tokio::task::spawn_blocking(move || link.hold()).await.context("tc was interrupted")??;
        for running in programs {
            running.freeze().await?;
        }
        Ok(json!({"paused": zone.member, "at_boot_ns": boot_ns()}))
    }

    /// Delivers the waiting packets first, so that a host whose programs were killed in a pause gets its link back.
    async fn resume(&self, target: &Target) -> anyhow::Result<Value> {
        let mut held_packets = 0;
        for zone in self.members(target)? {
            let Some(link) = self.paused.lock().await.remove(&zone.member) else { continue };
            held_packets +=
                tokio::task::spawn_blocking(move || link.release()).await.context("tc was interrupted")??;
        }
        for running in self.running(target).await? {
            self.supervisor.lock().await.end_stall(&running).await;
            running.signal(Signal::CONT)?;
        }
        Ok(json!({"continued": target.member, "held_packets": held_packets, "at_boot_ns": boot_ns()}))
    }

    async fn shut_down(&self, member: &str) -> anyhow::Result<Value> {
        let member = self.spec.zone(member)?.member.clone();
        let only = |program| Target { member: member.clone(), only: Some(program) };
        let ended = self.stop(&only(Program::Vipd), Signal::POWER, STOP_TIMEOUT).await?;
        self.kill(&only(Program::Haproxy)).await?;
        let everything = [Part::Members, Part::Ec2, Part::Imds, Part::Client]
            .into_iter()
            .flat_map(|part| [Way::In, Way::Out].map(|way| (part, way, 100)));
        self.cuts.lock().await.cut.entry(member).or_default().extend(everything);
        self.filter().await?;
        Ok(ended)
    }

    /// Rebuilds the router's packet filter from the cuts and the source/dest checks.
    async fn filter(&self) -> anyhow::Result<Value> {
        let mut cuts = self.cuts.lock().await;
        let enis = self.ec2.state.lock().await.checked.clone();
        cuts.checked =
            enis.iter().filter_map(|eni| self.spec.zone(eni).ok()).map(|z| z.member.clone()).collect();
        let rules = ruleset(&self.spec, &cuts);
        let applied = tokio::task::spawn_blocking(move || ns::nft(&rules)).await;
        applied.context("nft was interrupted")??;
        Ok(json!({"cuts": cuts.cut, "at_boot_ns": boot_ns()}))
    }

    async fn set_route(
        &self,
        table: String,
        destination: Option<String>,
        eni: Option<String>,
    ) -> anyhow::Result<Value> {
        let destination = destination.or_else(|| self.spec.vips.first().cloned()).unwrap_or_default();
        let eni = eni.map(|eni| self.eni_id(&eni)).transpose()?;
        let action = if eni.is_some() { "set-route" } else { "delete-route" };
        let call =
            Call { destination: Some(destination.clone()), eni: eni.clone(), ..manual_call(action, &table) };
        let result = {
            let mut state = self.ec2.state.lock().await;
            match &eni {
                Some(eni) => state.set(&table, &destination, eni, Mode::Put, boot_ns()).await,
                None => state.delete(&table, &destination, boot_ns()).await,
            }
        };
        let at_boot_ns = self.log(call, result).await?;
        Ok(json!({"table": table, "destination": destination, "target": eni, "at_boot_ns": at_boot_ns}))
    }

    async fn associate(
        &self,
        allocation: &str,
        member: &str,
        private_ip: Option<Ipv4Addr>,
    ) -> anyhow::Result<Value> {
        let zone = self.spec.zone(member)?;
        let private_ip = private_ip.unwrap_or(zone.ip);
        let (destination, eni) = (Some(private_ip.to_string()), Some(zone.eni.clone()));
        let call = Call { destination, eni, ..manual_call("associate", allocation) };
        let result = async {
            let mut state = self.ec2.state.lock().await;
            let place = Place::new(state.eni(&zone.eni)?, Some(private_ip))?;
            state.associate(allocation, place, boot_ns()).await.map(drop)
        };
        let at_boot_ns = self.log(call, result.await).await?;
        Ok(
            json!({"allocation": allocation, "member": zone.member, "private_ip": private_ip, "at_boot_ns": at_boot_ns}),
        )
    }

    async fn disassociate(&self, allocation: &str) -> anyhow::Result<Value> {
        let call = manual_call("disassociate", allocation);
        let result = self.ec2.state.lock().await.disassociate(allocation, boot_ns()).await;
        let at_boot_ns = self.log(call, result).await?;
        Ok(json!({"allocation": allocation, "at_boot_ns": at_boot_ns}))
    }

    /// Adds a manual change to the call log. Returns the time of the change, or the refusal.
    async fn log(&self, mut call: Call, result: Result<(), Refusal>) -> Result<u64, Refusal> {
        let now_ns = boot_ns();
        call.executed_boot_ns = result.is_ok().then_some(now_ns);
        call.outcome = result.as_ref().map_or_else(|refusal| refusal.code().to_owned(), |()| "ok".into());
        let mut calls = self.ec2.calls.lock().await;
        let id = calls.begin(call);
        calls.settle(id);
        result.map(|()| now_ns)
    }

    /// Resolves `eni-0a`, `az-a` or `a` to an ENI id. An unknown ENI id is returned unchanged, so that EC2 refuses it.
    fn eni_id(&self, name: &str) -> anyhow::Result<String> {
        match self.spec.zone(name) {
            Ok(zone) => Ok(zone.eni.clone()),
            Err(_) if name.starts_with("eni-") => Ok(name.into()),
            Err(error) => Err(error),
        }
    }

    async fn eni(&self, name: &str, gone: Option<bool>, check: Option<bool>) -> anyhow::Result<Value> {
        let eni = self.eni_id(name)?;
        {
            let mut state = self.ec2.state.lock().await;
            if let Some(on) = check {
                state.set_checked(&eni, on)?;
            }
            if let Some(gone) = gone {
                state.set_gone(&eni, gone).await?;
            }
        }
        self.filter().await?;
        let state = self.ec2.state.lock().await;
        Ok(
            json!({"eni": eni, "gone": state.gone.contains(&eni), "source_dest_check": state.checked.contains(&eni)}),
        )
    }
}

/// Returns the log entry for a manual change that begins now. `resource` is a route table or an allocation.
fn manual_call(action: &str, resource: &str) -> Call {
    Call {
        received_boot_ns: boot_ns(),
        received_unix_ms: unix_ms(),
        source: "hand".into(),
        action: action.into(),
        table: Some(resource.into()),
        ..Call::default()
    }
}

fn encode_reply(reply: &Reply) -> Vec<u8> {
    let mut line =
        serde_json::to_vec(reply).unwrap_or_else(|_| br#"{"error":"the answer cannot be printed"}"#.to_vec());
    line.push(b'\n');
    line
}
