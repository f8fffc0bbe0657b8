//! The clients of one episode. They run in every zone and on the internet, and use both short and long connections.

use std::net::{IpAddr, SocketAddr};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use tokio::sync::watch;

use super::episode::Address;
use crate::clock::boot_ns;
use crate::load::{self, Report, Samples, held};
use crate::ns;
use crate::spec::{Spec, VIP_PORT};

const NEW_CONNECTION_INTERVAL: Duration = Duration::from_millis(40);
const HELD_CONNECTIONS: usize = 10;
const HELD_REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// The clients' maximum lifetime. No episode takes longer, because each of its waits has a limit.
const LIFETIME: Duration = Duration::from_mins(10);
/// Every request has succeeded or failed within this time.
const RESULT_DELAY_NS: u64 = 1_500_000_000;
/// A client counts as served if all its requests in a window of this length succeeded.
const SERVED_SPAN_NS: u64 = 1_500_000_000;

/// The traffic from one host to one address.
pub(super) struct Client {
    name: String,
    address: Address,
    plan: load::Plan,
    samples: Samples,
    stop: watch::Sender<bool>,
    thread: JoinHandle<anyhow::Result<()>>,
    held: held::Clients,
}

/// A client's results in one episode.
pub(super) struct Outcome {
    pub name: String,
    pub address: Address,
    pub short: Report,
    /// The number of long connections that were reset or hung.
    pub lost: usize,
}

pub(super) fn start(spec: &Spec) -> anyhow::Result<Vec<Client>> {
    let mut clients = Vec::new();
    if !spec.vips.is_empty() {
        let vip = spec.vip_ip().parse().context("the lab's VIP is no address")?;
        for host in &spec.zone_clients {
            clients.push(Client::start(spec, &host.name, vip, Address::Overlay)?);
        }
    }
    for ip in &spec.elastic_ips {
        clients.push(Client::start(spec, "internet", ip.public_ip.into(), Address::Elastic)?);
    }
    Ok(clients)
}

impl Client {
    fn start(spec: &Spec, host: &str, ip: IpAddr, address: Address) -> anyhow::Result<Self> {
        let (name, namespace) = (format!("{host} to {ip}"), spec.namespace(host)?);
        let target = SocketAddr::new(ip, VIP_PORT);
        let enter = {
            let namespace = namespace.clone();
            move || ns::enter(&namespace)
        };
        let held = held::Plan { target, count: HELD_CONNECTIONS, every: HELD_REQUEST_INTERVAL };
        let held = held::Clients::open(enter, held).with_context(|| format!("{name} is not served"))?;
        let (plan, samples) = (load::Plan::to(ip, NEW_CONNECTION_INTERVAL, LIFETIME), Samples::default());
        let (stop, stopped) = watch::channel(false);
        let thread = {
            let (plan, samples) = (plan.clone(), samples.clone());
            std::thread::spawn(move || load::run(&namespace, &plan, &samples, None, stopped))
        };
        Ok(Self { name, address, plan, samples, stop, thread, held })
    }

    /// Checks that the latest finished requests began after `since_ns`, and all succeeded.
    pub(super) fn is_served(&self, since_ns: u64) -> anyhow::Result<()> {
        let until_ns = boot_ns() - RESULT_DELAY_NS;
        let span = until_ns - SERVED_SPAN_NS..until_ns;
        let mut newest = self.samples.all();
        newest.retain(|sample| span.contains(&sample.start_ns));
        let failed = newest.iter().filter(|sample| sample.result.is_err()).count();
        let is_served = span.start >= since_ns && !newest.is_empty() && failed == 0;
        ensure!(is_served, "{failed} of the last {} requests of {} failed", newest.len(), self.name);
        Ok(())
    }

    pub(super) fn end(self) -> anyhow::Result<Outcome> {
        self.stop.send_replace(true);
        let seen = self.held.end()?;
        self.thread.join().map_err(|_| anyhow!("the thread of {} panicked", self.name))??;
        Ok(Outcome {
            name: self.name,
            address: self.address,
            short: Report::new(&self.plan, &self.samples.all()),
            lost: seen.hung + seen.broken.values().sum::<usize>(),
        })
    }
}
