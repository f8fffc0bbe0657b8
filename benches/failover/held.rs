//! Keep-alive connections that are open while the VIP moves, like those of browsers and connection pools.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde::Serialize;
use vip_lab::load::Sample;
use vip_lab::load::held::{Clients, Plan, Seen};
use vip_lab::ns;
use vip_lab::spec::VIP_PORT;

use crate::bed::Testbed;
use crate::plan::CROWD;
use crate::run::ms;

/// How often a connection carries a request.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// The request interval in a crowd (see [`CROWD`]), whose connections are mostly idle.
const CROWD_REQUEST_INTERVAL: Duration = Duration::from_mins(1);
/// The number of client processes that share a crowd, because many systems limit a process to 20 000 open files. Each
/// client process has its own HAProxy and port.
const CROWD_PROCESSES: u16 = 8;
const FIRST_PORT: u16 = 9001;

/// The results of the held connections in one run, and of the new connections during that run.
#[derive(Clone, Debug, Serialize)]
pub struct Held {
    pub open: usize,
    /// The number of connections that were reset or closed, or whose last request got no response.
    pub lost: usize,
    /// The number of reset or closed connections, by kind of error. The other lost connections hung.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub broken: BTreeMap<String, usize>,
    /// The longest response time on a held connection.
    pub slowest_ms: f64,
    /// The 99th percentile of the response time of new connections since the fault. It is infinite if more than 1 % of
    /// them failed.
    pub new_p99_ms: f64,
    /// The lower of `move_lease_ms` and `close_lease_ms`.
    pub lowest_lease_ms: Option<f64>,
    #[serde(flatten)]
    pub leases: Leases,
}

/// The lowest remainder of the owner's lease in each part of a run. Only a run with a crowd measures it.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Leases {
    /// The lower of the old owner's lease before the move, and the new owner's lease in the half minute after it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub move_lease_ms: Option<f64>,
    /// The new owner's lease while the connections carried their last request and were closed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub close_lease_ms: Option<f64>,
}

/// Returns the lower of two leases, or the only one that was measured.
pub fn lower_lease(one: Option<f64>, other: Option<f64>) -> Option<f64> {
    one.into_iter().chain(other).reduce(f64::min)
}

impl Held {
    pub fn new(seen: &Seen, samples: &[Sample], since_ns: u64, leases: Leases) -> Self {
        let new = samples.iter().filter(|sample| sample.start_ns >= since_ns);
        let took = |sample: &Sample| match sample.result {
            Ok(_) => ms(sample.end_ns.saturating_sub(sample.start_ns)),
            Err(_) => f64::INFINITY,
        };
        let mut took: Vec<f64> = new.map(took).collect();
        took.sort_by(f64::total_cmp);
        Self {
            open: seen.opened,
            lost: lost(seen),
            broken: seen.broken.clone(),
            slowest_ms: seen.slowest.as_secs_f64() * 1_000.0,
            new_p99_ms: took.get((took.len() * 99).div_ceil(100).saturating_sub(1)).copied().unwrap_or(0.0),
            lowest_lease_ms: lower_lease(leases.move_lease_ms, leases.close_lease_ms),
            leases,
        }
    }
}

pub fn lost(seen: &Seen) -> usize {
    seen.broken.values().sum::<usize>() + seen.hung
}

/// Open connections to the VIP.
pub enum Open {
    Few(Clients),
    Crowd(Vec<Child>),
}

impl Open {
    /// Opens `count` connections, and waits until each has carried a request.
    pub fn new(bed: &Testbed, count: usize) -> anyhow::Result<Self> {
        if count < CROWD {
            return Self::on(bed, bed.client_host(), count);
        }
        let (client, vip) = (bed.spec.namespace(bed.client_host())?, bed.address()?);
        let mut all = Vec::new();
        for port in ports() {
            let mut command = Command::new(std::env::current_exe()?);
            command.args(["hold", "--at", &SocketAddr::new(vip, port).to_string()]);
            command.stdin(Stdio::piped()).stdout(Stdio::piped());
            all.push(ns::within(&client, || Ok(command.spawn()?))?);
        }
        for child in &mut all {
            let mut ready = String::new();
            // Read one byte at a time, so that the buffer does not swallow the start of the result.
            let output = child.stdout.as_mut().context("no output")?;
            BufReader::with_capacity(1, output).read_line(&mut ready)?;
            ensure!(ready == "ready\n", "a client process could not open its connections");
        }
        Ok(Self::Crowd(all))
    }

    /// Opens a few connections on this host.
    pub fn on(bed: &Testbed, host: &str, count: usize) -> anyhow::Result<Self> {
        let namespace = bed.spec.namespace(host)?;
        let plan = Plan { target: SocketAddr::new(bed.address()?, VIP_PORT), count, every: REQUEST_INTERVAL };
        Ok(Self::Few(Clients::open(move || ns::enter(&namespace), plan)?))
    }

    pub fn end(self) -> anyhow::Result<Seen> {
        let mut all = match self {
            Self::Few(clients) => return clients.end(),
            Self::Crowd(all) => all,
        };
        // Each process exits when its stdin is closed.
        all.iter_mut().for_each(|child| drop(child.stdin.take()));
        let mut sum = Seen::default();
        for child in all {
            let output = child.wait_with_output()?;
            let seen: Seen = serde_json::from_slice(&output.stdout)?;
            sum.opened += seen.opened;
            sum.hung += seen.hung;
            sum.slowest = sum.slowest.max(seen.slowest);
            seen.broken.into_iter().for_each(|(how, n)| *sum.broken.entry(how).or_default() += n);
        }
        Ok(sum)
    }
}

fn ports() -> impl Iterator<Item = u16> {
    FIRST_PORT..FIRST_PORT + CROWD_PROCESSES
}

/// Runs one client process of a crowd, in the client's namespace, until stdin is closed.
pub fn hold_until_eof(at: &[SocketAddr]) -> anyhow::Result<()> {
    let target = *at.first().context("no address")?;
    let plan = Plan { target, count: CROWD / usize::from(CROWD_PROCESSES), every: CROWD_REQUEST_INTERVAL };
    let clients = Clients::open(|| Ok(()), plan)?;
    println!("ready");
    std::io::stdout().flush()?;
    std::io::copy(&mut std::io::stdin(), &mut std::io::sink())?;
    println!("{}", serde_json::to_string(&clients.end()?)?);
    Ok(())
}

/// Starts the crowd's additional HAProxy processes on every member. Taking the lab down terminates them.
pub fn serve_crowd(bed: &Testbed) -> anyhow::Result<()> {
    for zone in &bed.spec.zones {
        for port in ports() {
            let file = bed.spec.member_dir(zone).join(format!("crowd-{port}.cfg"));
            std::fs::write(&file, crowd_config(&zone.member, port))?;
            let mut command = Command::new(&bed.spec.haproxy);
            // HAProxy warns about the limit on open files, which `crowd_config` sets on purpose.
            let log = file.with_extension("log");
            command.args(["-D", "-f"]).arg(&file).stdin(Stdio::null()).stderr(std::fs::File::create(&log)?);
            let started = ns::within(&zone.ns, || Ok(command.status()?))?;
            ensure!(started.success(), "HAProxy does not start: {}", std::fs::read_to_string(&log)?);
        }
    }
    Ok(())
}

/// The configuration sets `ulimit-n`, because HAProxy would reserve two files for each connection, and needs only one
/// here.
fn crowd_config(member: &str, port: u16) -> String {
    let most = CROWD / usize::from(CROWD_PROCESSES) + 500;
    format!(
        r#"global
    nbthread 1
    no strict-limits
    ulimit-n {files}
    maxconn {most}

defaults
    mode http
    timeout connect 1s
    timeout server 10s
    timeout client 10m
    timeout http-keep-alive 10m

frontend crowd
    bind *:{port}
    http-request return status 200 content-type text/plain string "{member}\n"
"#,
        files = most + 500
    )
}
