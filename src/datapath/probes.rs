//! The task that probes the other members' service ports, following the plan from [`decide`](vipd_engine::decide).
//!
//! ```text
//!   driver --ProbePlan--> task --half a handshake--> the other members' kernels
//!          <--ProbeView--      --lists sockets-----> this host's kernel
//! ```

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;

use vipd_engine::decide::timing::{PORT_PROBE_INTERVAL, PORT_PROBE_MISSES, PORT_PROBE_TIMEOUT};
use vipd_engine::decide::{PortUse, Ports, ProbePlan, ProbeView};
use vipd_model::{Name, PortSet, Time};
use vipd_net::ports::{Clients, Prober};
use vipd_runtime::clock;
use vipd_runtime::{self as runtime, until};

/// The probe interval for a port that has never answered. It is long because a firewall may log each attempt.
const BLIND_INTERVAL: Duration = Duration::from_secs(10);

/// How often this member's own ports are listed. The interval is shorter at first, because HAProxy may still be
/// starting.
const LIST_INTERVAL: Duration = Duration::from_secs(32);
const FIRST_LIST_INTERVAL: Duration = Duration::from_millis(500);

/// How long to keep the probe results for a port that its member no longer advertises, for example during a restart.
const UNLISTED_MEMORY: Duration = Duration::from_secs(600);

/// The initial pause between two listings of the client connections. vipd lists them repeatedly while no other member
/// can reach one of the local ports. The pause grows up to `LONGEST_SAMPLE_INTERVAL`. Listing 100 000 connections is
/// slow, so the pause is also at least `SAMPLE_PAUSE_FACTOR` times the duration of the last listing.
const FIRST_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL_STEP: Duration = Duration::from_millis(100);
const LONGEST_SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const SAMPLE_PAUSE_FACTOR: u32 = 4;

/// How long a client's completed handshake counts as proof that a port works, even though the probes of that port fail.
const HANDSHAKE_MEMORY: Duration = Duration::from_secs(30);

pub struct Task<P> {
    pub prober: P,
    pub plan: watch::Receiver<ProbePlan>,
    pub view: watch::Sender<ProbeView>,
}

/// The probe state of one port.
#[derive(Default)]
struct Port {
    has_answered: bool,
    misses: u32,
    /// When the newest probe began.
    asked: Option<Time>,
    is_in_flight: bool,
}

impl Port {
    fn is_closed(&self) -> bool {
        self.misses >= PORT_PROBE_MISSES
    }

    /// When the next probe is due; `None` while one is in flight.
    fn due(&self, is_urgent: bool) -> Option<Time> {
        let pause = match (self.is_closed(), self.has_answered) {
            (true, false) => BLIND_INTERVAL,
            (false, _) if is_urgent || self.misses > 0 => PORT_PROBE_TIMEOUT,
            _ => PORT_PROBE_INTERVAL,
        };
        (!self.is_in_flight).then(|| self.asked.map_or(Time::default(), |asked| asked + pause))
    }
}

impl<P: Prober> Task<P> {
    /// Runs until the process exits.
    pub async fn run(self) {
        tokio::join!(self.list_own_ports(), self.probe_others(), self.sample_while_suspected());
    }

    /// Lists this member's service ports periodically. The last list is kept while HAProxy is down, so that the other
    /// members keep probing those ports and find them closed.
    async fn list_own_ports(&self) {
        let (mut plans, mut pause) = (self.plan.clone(), FIRST_LIST_INTERVAL);
        let relevant = |plan: &ProbePlan| {
            (plan.lists_ports, plan.private_ips.clone(), plan.is_healthy, plan.suspected_ports)
        };
        loop {
            let listed = relevant(&plans.borrow_and_update());
            if listed.0 {
                let ports = self.prober.own_ports(listed.1.clone()).await;
                if !ports.is_empty() {
                    pause = LIST_INTERVAL;
                } else if !self.view.borrow().own_ports.is_empty() {
                    pause = FIRST_LIST_INTERVAL;
                }
                self.change_view(|view| view.own_ports = ports);
            }
            until(&mut plans, Some(pause), |plan| relevant(plan) != listed).await;
            pause = (pause * 2).min(LIST_INTERVAL);
        }
    }

    async fn probe_others(&self) {
        let mut plans = self.plan.clone();
        let mut ports: BTreeMap<(Name, SocketAddr), Port> = BTreeMap::new();
        let mut probes = FuturesUnordered::new();
        loop {
            let (targets, now) = (plans.borrow_and_update().targets.clone(), clock::now());
            let is_listed = |(name, address): &(Name, SocketAddr)| {
                targets.get(name).is_some_and(|(all, _)| all.contains(address))
            };
            ports.retain(|key, port| {
                is_listed(key)
                    || port.asked.is_some_and(|at| port.has_answered && now.since(at) < UNLISTED_MEMORY)
            });
            let mut next = None;
            for (name, (addresses, is_urgent)) in &targets {
                for address in addresses {
                    let port = ports.entry((name.clone(), *address)).or_default();
                    if port.due(*is_urgent).is_some_and(|due| due <= now) {
                        (port.asked, port.is_in_flight) = (Some(now), true);
                        probes.push(self.probe(name.clone(), *address));
                    }
                    next = next.into_iter().chain(port.due(*is_urgent)).min();
                }
            }
            self.change_view(|view| view.ports = summary(ports.iter().filter(|(key, _)| is_listed(key))));
            tokio::select! {
                biased;
                Some((key, is_open)) = probes.next() => if let Some(port) = ports.get_mut(&key) {
                    port.misses = if is_open { 0 } else { port.misses.saturating_add(1) };
                    (port.has_answered, port.is_in_flight) = (port.has_answered || is_open, false);
                },
                () = until(&mut plans, next.map(|due| due.since(now)), |plan| plan.targets != targets) => {}
            }
        }
    }

    async fn probe(&self, name: Name, address: SocketAddr) -> ((Name, SocketAddr), bool) {
        (
            (name, address),
            runtime::timeout(PORT_PROBE_TIMEOUT, self.prober.is_open(address)).await.unwrap_or(false),
        )
    }

    /// Checks whether clients can still connect to the local ports that the other members cannot reach.
    async fn sample_while_suspected(&self) {
        let mut plans = self.plan.clone();
        loop {
            let suspected = plans.borrow_and_update().suspected_ports;
            self.change_view(|view| view.used = None);
            let sample = async {
                if !suspected.is_empty() {
                    self.sample().await;
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                biased;
                () = until(&mut plans, None, |plan| plan.suspected_ports != suspected) => {}
                () = sample => {}
            }
        }
    }

    /// Lists the clients' connections repeatedly. If a connection has appeared since the previous listing, its local
    /// port must still be completing handshakes.
    async fn sample(&self) {
        let (mut known, mut pause): (Option<Clients>, _) = (None, FIRST_SAMPLE_INTERVAL);
        let (mut with_clients, mut handshakes) = (PortSet::default(), BTreeMap::new());
        loop {
            let (began, private_ips) = (clock::now(), self.plan.borrow().private_ips.clone());
            if let Some(mut found) = self.prober.clients(private_ips).await {
                found.retain(|port, _| self.view.borrow().own_ports.iter().any(|own| own.port() == *port));
                with_clients = with_clients.iter().chain(found.keys().copied()).collect();
                if let Some(known) = &known {
                    let is_new = |port| {
                        known.get(port).zip(found.get(port)).is_none_or(|(old, all)| !all.is_subset(old))
                    };
                    handshakes.extend(found.keys().filter(|port| is_new(*port)).map(|port| (*port, began)));
                    handshakes.retain(|_, at| began.since(*at) < HANDSHAKE_MEMORY);
                    let used =
                        PortUse { with_clients, with_handshakes: handshakes.keys().copied().collect() };
                    self.change_view(|view| view.used = Some(used));
                }
                known = Some(found);
            }
            runtime::sleep(pause.max(clock::now().since(began) * SAMPLE_PAUSE_FACTOR)).await;
            pause = (pause + SAMPLE_INTERVAL_STEP).min(LONGEST_SAMPLE_INTERVAL);
        }
    }

    fn change_view(&self, change: impl FnOnce(&mut ProbeView)) {
        self.view.send_if_modified(|view| {
            let before = view.clone();
            change(view);
            *view != before
        });
    }
}

/// Summarizes the probes by member. A port counts as closed if it has stopped answering at one of its addresses.
fn summary<'a>(probed: impl Iterator<Item = (&'a (Name, SocketAddr), &'a Port)>) -> BTreeMap<Name, Ports> {
    let mut members: BTreeMap<&Name, BTreeMap<u16, bool>> = BTreeMap::new();
    for ((name, address), port) in probed.filter(|(_, port)| port.has_answered) {
        *members.entry(name).or_default().entry(address.port()).or_default() |= port.is_closed();
    }
    let ports = |all: &BTreeMap<u16, bool>| {
        let those = |wanted| {
            all.iter().filter(|(_, is_closed)| **is_closed == wanted).map(|(port, _)| *port).collect()
        };
        Ports { open: those(false), closed: those(true) }
    };
    members.into_iter().map(|(name, all)| (name.clone(), ports(&all))).collect()
}
