//! Measures the bare cost of the heartbeats' gRPC calls on this machine. A process in one zone calls a process in each
//! other zone through tonic, as often as a leader does, and does nothing else.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures_util::future::try_join_all;
use tonic::transport::{Endpoint, Server};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use vip_lab::ns;

use crate::bed::Testbed;
use crate::daemons::Daemons;
use crate::plan::Fault;

/// The peer port of vipd.
const PORT: u16 = 7400;
/// How often a leader sends heartbeats with `balanced`.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(30);
/// How long the server processes may take to start.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// One process per zone. The first one calls the others.
pub struct Yardstick(BTreeMap<String, Child>);

impl Yardstick {
    pub fn start(bed: &Testbed) -> anyhow::Result<Self> {
        let mut this = Self(BTreeMap::new());
        let mut asked: Vec<String> = Vec::new();
        for (nth, zone) in bed.spec.zones.iter().enumerate().rev() {
            let mut command = Command::new(std::env::current_exe()?);
            if nth == 0 {
                command.arg("ask");
                for at in &asked {
                    command.args(["--at", at]);
                }
            } else {
                let at = SocketAddr::from((zone.ip, PORT)).to_string();
                command.args(["answer", "--at", &at]);
                asked.push(at);
            }
            command.stdin(Stdio::null());
            let child = ns::within(&zone.ns, || command.spawn().context("cannot start this program again"))?;
            this.0.insert(zone.member.clone(), child);
        }
        Ok(this)
    }
}

impl Drop for Yardstick {
    fn drop(&mut self) {
        for child in self.0.values_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Daemons for Yardstick {
    fn ready(&mut self, bed: &Testbed) -> anyhow::Result<String> {
        for (member, child) in &mut self.0 {
            if let Some(status) = child.try_wait()? {
                bail!("the process of {member} has ended: {status}");
            }
        }
        Ok(bed.spec.zones.first().context("the lab has no zone")?.member.clone())
    }

    fn pids(&self, _: &Testbed, member: &str) -> anyhow::Result<Vec<i32>> {
        let child = self.0.get(member).with_context(|| format!("no process of {member}"))?;
        Ok(vec![child.id().try_into()?])
    }

    fn inject(&mut self, _: &Testbed, fault: Fault, _: &str) -> anyhow::Result<()> {
        bail!("it keeps no VIP: {} means nothing", fault.label())
    }

    fn restore_daemon(&mut self, _: &Testbed, fault: Fault, _: &str) -> anyhow::Result<()> {
        bail!("it keeps no VIP: {} means nothing", fault.label())
    }

    fn phases_ms(&self, _: &Testbed, _: &str, _: &str) -> anyhow::Result<BTreeMap<String, f64>> {
        Ok(BTreeMap::new())
    }

    fn restarts(&self) -> usize {
        0
    }
}

/// Runs `work` on a single-threaded runtime, as vipd does.
fn block_on(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

/// Serves gRPC calls until the process is killed.
pub fn answer(at: &[SocketAddr]) -> anyhow::Result<()> {
    let at = *at.first().context("--at is missing")?;
    block_on(async {
        let (_reporter, health) = tonic_health::server::health_reporter();
        Ok(Server::builder().add_service(health).serve(at).await?)
    })
}

/// Calls the servers until the process is killed or a call fails.
pub fn ask(at: &[SocketAddr]) -> anyhow::Result<()> {
    block_on(async {
        let mut clients = try_join_all(at.iter().map(|at| connect(*at))).await?;
        let mut beat = tokio::time::interval(HEARTBEAT_INTERVAL);
        loop {
            beat.tick().await;
            // Send the smallest possible request. A real heartbeat is a hundred bytes longer.
            try_join_all(clients.iter_mut().map(|c| c.check(HealthCheckRequest::default()))).await?;
        }
    })
}

async fn connect(at: SocketAddr) -> anyhow::Result<HealthClient<tonic::transport::Channel>> {
    let endpoint = Endpoint::from_shared(format!("http://{at}"))?;
    let connected = async {
        loop {
            match endpoint.connect().await {
                Ok(channel) => return HealthClient::new(channel),
                Err(_) => tokio::time::sleep(HEARTBEAT_INTERVAL).await,
            }
        }
    };
    tokio::time::timeout(CONNECT_TIMEOUT, connected).await.with_context(|| format!("nobody answers at {at}"))
}
