//! The task that probes the other members' service ports, following the plan from [`decide`](vipd_engine::decide).
//!
//! ```text
//!   driver --PortProbePlan--> task --half a handshake--> the other members' kernels
//!          <--PortProbeView--      --a connection------> the HAProxy of a member whose vipd is silent
//!                                  --lists sockets-----> this host's kernel
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;

use vipd_engine::decide::timing::{
    HAPROXY_RESPONSE_TIMEOUT, PORT_PROBE_INTERVAL, PORT_PROBE_MISSES, PORT_PROBE_TIMEOUT,
};
use vipd_engine::decide::{HaproxyStallTracker, ListenerTracker, PortProbePlan, PortProbeView, ProbedPorts};
use vipd_model::{Name, PortSet, Time};
use vipd_net::ports::{ClientsByPort, PortProber};
use vipd_net::service::{HaproxyServiceConfig, OwnServicePorts, WantedServicePorts};
use vipd_runtime::clock;
use vipd_runtime::{self as runtime, until};

/// The probe interval for an address that has never answered and is not expected to. It is far longer than the time over
/// which a jail for port scans counts.
const GIVEN_UP_INTERVAL: Duration = Duration::from_hours(1);

/// How often this member's own ports are listed. The interval is shorter at first, because HAProxy may still be
/// starting.
const LIST_INTERVAL: Duration = Duration::from_secs(32);
const FIRST_LIST_INTERVAL: Duration = Duration::from_millis(500);

/// How long to keep the probe results for a port that its member no longer advertises, for example during a restart.
const UNLISTED_MEMORY: Duration = Duration::from_mins(10);

/// The initial pause between two listings of the client connections. vipd lists them repeatedly while no other member
/// can reach one of the local ports. The pause grows up to `LONGEST_SAMPLE_INTERVAL`. Listing 100 000 connections is
/// slow, so the pause is also at least `SAMPLE_PAUSE_FACTOR` times the duration of the last listing.
const FIRST_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL_STEP: Duration = Duration::from_millis(100);
const LONGEST_SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const SAMPLE_PAUSE_FACTOR: u32 = 4;

/// How long a client's completed handshake counts as proof that a port works, even though the probes of that port fail.
const HANDSHAKE_MEMORY: Duration = Duration::from_secs(30);

/// How long clients count as waiting after a listing has found one. A full HAProxy empties its queue now and then.
const QUEUE_MEMORY: Duration = Duration::from_secs(15);

/// Clients have stopped arriving once no new one has connected for this long.
const ARRIVAL_MEMORY: Duration = Duration::from_secs(3);

pub struct PortProbeTask<P> {
    pub prober: P,
    pub plan: watch::Receiver<PortProbePlan>,
    pub view: watch::Sender<PortProbeView>,
}

/// The probe state of one port.
#[derive(Default)]
struct PortProbeState {
    has_answered: bool,
    misses: u32,
    /// The latest probe has failed without a timeout.
    is_refused: bool,
    /// When the newest probe began.
    asked: Option<Time>,
    is_in_flight: bool,
}

impl PortProbeState {
    fn is_closed(&self) -> bool {
        self.misses >= PORT_PROBE_MISSES
    }

    /// When the next probe is due; `None` while one is in flight.
    fn due(&self, is_urgent: bool, is_expected: bool) -> Option<Time> {
        let pause = if !self.has_answered && !is_expected {
            GIVEN_UP_INTERVAL
        } else if !self.is_closed() && (is_urgent || self.misses > 0) {
            PORT_PROBE_TIMEOUT
        } else {
            PORT_PROBE_INTERVAL
        };
        (!self.is_in_flight).then(|| self.asked.map_or_default(|asked| asked + pause))
    }
}

impl<P: PortProber> PortProbeTask<P> {
    /// Runs until the process exits.
    pub async fn run(self) {
        tokio::join!(
            self.list_own_ports(),
            self.probe_others(),
            self.ask_haproxys(),
            self.sample_while_suspected(),
            self.run_while(
                |plan| plan.is_at_maxconn,
                Self::watch_queues,
                |view| view.is_nobody_waiting = false
            ),
            self.run_while(
                |plan| plan.watches_arrivals,
                Self::watch_arrivals,
                |view| view.has_arrivals = false
            ),
        );
    }

    /// Lists this member's service ports periodically. The last list is kept while HAProxy is down, so that the other
    /// members keep probing those ports and find them closed.
    async fn list_own_ports(&self) {
        let mut plans = self.plan.clone();
        let mut pause = FIRST_LIST_INTERVAL;
        let mut sockets = ListenerTracker::default();
        loop {
            let plan = plans.borrow_and_update().clone();
            let began = clock::now();
            let listed = listing_inputs(&plan);
            let until_settled = sockets.follow(began, &plan);
            if plan.lists_ports {
                let wanted = WantedServicePorts {
                    named: plan.named_ports.clone(),
                    private_ips: plan.private_ips.clone(),
                };
                let HaproxyServiceConfig { binds, check_intervals } = self.prober.file().await;
                let OwnServicePorts { mut addresses, mut parts, frontends } =
                    self.prober.own_ports(wanted, &binds).await;
                let mut redirected = BTreeSet::new();
                if sockets.has_lost_socket(&parts) {
                    redirected = self.prober.redirected(plan.named_ports.clone()).await;
                }
                sockets.correct(began, &plan, &redirected, &mut addresses, &mut parts);
                if !addresses.is_empty() {
                    pause = LIST_INTERVAL;
                } else if !self.view.borrow().own_ports.is_empty() {
                    pause = FIRST_LIST_INTERVAL;
                }
                // An HAProxy that does not pass its checks may not have bound its ports yet.
                parts.retain(|_, state| plan.is_healthy || state.works());
                self.change_view(|view| {
                    view.own_ports = addresses;
                    view.parts = parts;
                    view.service_frontends = frontends;
                    view.check_intervals = check_intervals;
                });
            }
            let wait = until_settled.map_or(pause, |left| left.min(pause));
            until(&mut plans, Some(wait), |plan| listing_inputs(plan) != listed).await;
            pause = (pause * 2).min(LIST_INTERVAL);
        }
    }

    async fn probe_others(&self) {
        let mut plans = self.plan.clone();
        let mut ports: BTreeMap<(Name, SocketAddr), PortProbeState> = BTreeMap::new();
        let mut probes = FuturesUnordered::new();
        loop {
            let PortProbePlan { targets, expected_ports, .. } = plans.borrow_and_update().clone();
            let now = clock::now();
            ports.retain(|key, port| {
                is_target(&targets, key)
                    || port.asked.is_some_and(|at| port.has_answered && now.since(at) < UNLISTED_MEMORY)
            });
            let found = summary(ports.iter().filter(|(key, _)| is_target(&targets, key)), expected_ports);
            let mut next = None;
            for (name, (addresses, is_urgent)) in &targets {
                let open = found.get(name).map_or_default(|ports| ports.open);
                for address in addresses {
                    // One answering address is enough. A firewall may admit the members for one IP version only.
                    let is_expected =
                        expected_ports.contains(address.port()) && !open.contains(address.port());
                    let port = ports.entry((name.clone(), *address)).or_default();
                    if port.due(*is_urgent, is_expected).is_some_and(|due| due <= now) {
                        port.asked = Some(now);
                        port.is_in_flight = true;
                        probes.push(self.probe(name.clone(), *address));
                    }
                    next = next.into_iter().chain(port.due(*is_urgent, is_expected)).min();
                }
            }
            let refusing = refusing(ports.iter().filter(|(key, _)| is_target(&targets, key)));
            self.change_view(|view| {
                view.ports = found;
                view.refusing_members = refusing;
            });
            let is_outdated =
                |plan: &PortProbePlan| plan.targets != targets || plan.expected_ports != expected_ports;
            tokio::select! {
                biased;
                Some((key, outcome)) = probes.next() => if let Some(port) = ports.get_mut(&key) {
                    let is_open = outcome == Some(true);
                    port.is_refused = outcome == Some(false);
                    port.misses = if is_open { 0 } else { port.misses.saturating_add(1) };
                    port.has_answered |= is_open;
                    port.is_in_flight = false;
                },
                () = until(&mut plans, next.map(|due| due.since(now)), is_outdated) => {}
            }
        }
    }

    /// Returns whether the port is open, or `None` if there is no response.
    async fn probe(&self, name: Name, address: SocketAddr) -> ((Name, SocketAddr), Option<bool>) {
        ((name, address), runtime::timeout(PORT_PROBE_TIMEOUT, self.prober.is_open(address)).await.ok())
    }

    /// Asks the HAProxy of each unattended member once a second, and again at once after its first stall.
    async fn ask_haproxys(&self) {
        let mut plans = self.plan.clone();
        let mut stalls = HaproxyStallTracker::default();
        loop {
            let unattended = plans.borrow_and_update().unattended.clone();
            let began = clock::now();
            self.change_view(|view| view.haproxy_answers.retain(|name, _| unattended.contains(name)));
            let answers = join_all(unattended.iter().map(|name| self.ask(name))).await;
            let mut judged = BTreeMap::new();
            let mut is_urgent = false;
            for (name, answer) in unattended.iter().zip(answers) {
                let judgement = stalls.judge(name, answer, clock::now());
                is_urgent |= answer == Some(false) && judgement.is_none();
                judged.extend(judgement.map(|judgement| (name.clone(), judgement)));
            }
            self.change_view(|view| view.haproxy_answers = judged);
            if !is_urgent {
                let pause = PORT_PROBE_INTERVAL.saturating_sub(clock::now().since(began));
                let pause = (!unattended.is_empty()).then_some(pause);
                until(&mut plans, pause, |plan| plan.unattended != unattended).await;
            }
        }
    }

    /// Returns whether the HAProxy of `name` answers on any of its open ports, or `None` if no port took a connection.
    async fn ask(&self, name: &Name) -> Option<bool> {
        let open = self.view.borrow().ports.get(name)?.open;
        let (addresses, _) = self.plan.borrow().targets.get(name)?.clone();
        let addresses = addresses.into_iter().filter(|address| open.contains(address.port()));
        let mut answers: FuturesUnordered<_> =
            addresses.map(|address| self.prober.is_answered(address, HAPROXY_RESPONSE_TIMEOUT)).collect();
        let mut best = None;
        while best != Some(true)
            && let Some(answer) = answers.next().await
        {
            best = best.max(answer);
        }
        best
    }

    /// Checks whether clients can still connect to the local ports that the other members cannot reach.
    async fn sample_while_suspected(&self) {
        let mut plans = self.plan.clone();
        loop {
            let suspected = plans.borrow_and_update().suspected_ports;
            self.change_view(|view| view.handshakes = None);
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
        let mut known: Option<ClientsByPort> = None;
        let mut pause = FIRST_SAMPLE_INTERVAL;
        let mut handshakes = BTreeMap::new();
        loop {
            let began = clock::now();
            let private_ips = self.plan.borrow().private_ips.clone();
            if let Some(mut found) = self.prober.clients(private_ips).await {
                found.retain(|port, _| self.view.borrow().own_ports.iter().any(|own| own.port() == *port));
                if let Some(known) = &known {
                    for (port, clients) in &found {
                        if known.get(port).is_none_or(|old| !clients.is_subset(old)) {
                            handshakes.insert(*port, began);
                        }
                    }
                    handshakes.retain(|_, at| began.since(*at) < HANDSHAKE_MEMORY);
                    self.change_view(|view| view.handshakes = Some(handshakes.keys().copied().collect()));
                }
                known = Some(found);
            }
            runtime::sleep(pause.max(clock::now().since(began) * SAMPLE_PAUSE_FACTOR)).await;
            pause = (pause + SAMPLE_INTERVAL_STEP).min(LONGEST_SAMPLE_INTERVAL);
        }
    }

    /// Runs `task` whenever the plan wants it, and calls `reset` after each run.
    async fn run_while<'a, F: Future<Output = ()>>(
        &'a self,
        is_wanted: fn(&PortProbePlan) -> bool,
        task: fn(&'a Self) -> F,
        reset: fn(&mut PortProbeView),
    ) {
        let mut plans = self.plan.clone();
        loop {
            until(&mut plans, None, is_wanted).await;
            tokio::select! {
                biased;
                () = until(&mut plans, None, |plan| !is_wanted(plan)) => {}
                () = task(self) => {}
            }
            self.change_view(reset);
        }
    }

    /// Looks whether clients wait for a full HAProxy. Its queues are not visible if it runs behind NAT, as in a container.
    async fn watch_queues(&self) {
        let mut ports = self.plan.borrow().named_ports.clone();
        ports.extend(self.view.borrow().own_ports.iter().map(SocketAddr::port));
        if ports.is_empty() || !self.prober.redirected(ports).await.is_empty() {
            return std::future::pending().await;
        }
        let mut queued_at = None;
        loop {
            if self.prober.may_have_queue().await {
                queued_at = Some(clock::now());
            }
            let has_waited = queued_at.is_some_and(|at| clock::now().since(at) < QUEUE_MEMORY);
            self.change_view(|view| view.is_nobody_waiting = !has_waited);
            runtime::sleep(FIRST_SAMPLE_INTERVAL).await;
        }
    }

    /// Looks whether new clients still connect.
    async fn watch_arrivals(&self) {
        let mut known = ClientsByPort::new();
        let mut arrived_at = None;
        loop {
            let began = clock::now();
            let private_ips = self.plan.borrow().private_ips.clone();
            if let Some(found) = self.prober.clients(private_ips).await {
                if found.iter().any(|(port, all)| known.get(port).is_none_or(|old| !all.is_subset(old))) {
                    arrived_at = Some(began);
                }
                known = found;
            }
            let has_arrivals = arrived_at.is_some_and(|at| began.since(at) < ARRIVAL_MEMORY);
            self.change_view(|view| view.has_arrivals = has_arrivals);
            runtime::sleep(FIRST_SAMPLE_INTERVAL.max(clock::now().since(began) * SAMPLE_PAUSE_FACTOR)).await;
        }
    }

    fn change_view(&self, change: impl FnOnce(&mut PortProbeView)) {
        self.view.send_if_modified(|view| {
            let before = view.clone();
            change(view);
            *view != before
        });
    }
}

/// The parts of the plan whose change calls for a new listing of this member's ports.
fn listing_inputs(plan: &PortProbePlan) -> impl PartialEq + use<> {
    let haproxy = (plan.is_healthy, plan.haproxy_process, plan.are_frontends_enabled);
    (plan.lists_ports, plan.named_ports.clone(), plan.private_ips.clone(), haproxy, plan.suspected_ports)
}

fn is_target(
    targets: &BTreeMap<Name, (Vec<SocketAddr>, bool)>,
    (name, address): &(Name, SocketAddr),
) -> bool {
    targets.get(name).is_some_and(|(all, _)| all.contains(address))
}

/// One refused port is not enough. A closed port is probed rarely, so its refusal may date from before a pause.
fn refusing<'a>(
    probed: impl Iterator<Item = (&'a (Name, SocketAddr), &'a PortProbeState)>,
) -> BTreeSet<Name> {
    let mut members = BTreeMap::new();
    for ((name, _), port) in probed.filter(|(_, port)| port.has_answered) {
        *members.entry(name).or_insert(true) &= port.is_refused;
    }
    members.into_iter().filter(|(_, is_refused)| *is_refused).map(|(name, _)| name.clone()).collect()
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PortReachability {
    Unanswered,
    Open,
    Closed,
}

/// Summarizes the probes by member. A port counts as closed if it has stopped answering at one of its addresses, and as
/// unanswered if it is `expected` and has never answered at any.
fn summary<'a>(
    probed: impl Iterator<Item = (&'a (Name, SocketAddr), &'a PortProbeState)>,
    expected: PortSet,
) -> BTreeMap<Name, ProbedPorts> {
    let mut members: BTreeMap<&Name, BTreeMap<u16, PortReachability>> = BTreeMap::new();
    for ((name, address), port) in probed {
        let state = match (port.has_answered, port.is_closed()) {
            (true, false) => PortReachability::Open,
            (true, true) => PortReachability::Closed,
            (false, true) if expected.contains(address.port()) => PortReachability::Unanswered,
            (false, _) => continue,
        };
        let known = members.entry(name).or_default().entry(address.port()).or_insert(state);
        *known = state.max(*known);
    }
    members.into_iter().map(|(name, all)| (name.clone(), group_by_reachability(&all))).collect()
}

fn group_by_reachability(all: &BTreeMap<u16, PortReachability>) -> ProbedPorts {
    let those = |wanted| all.iter().filter(|(_, state)| **state == wanted).map(|(port, _)| *port).collect();
    ProbedPorts {
        open: those(PortReachability::Open),
        closed: those(PortReachability::Closed),
        unanswered: those(PortReachability::Unanswered),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_refuses_only_if_all_its_known_ports_do() {
        let key = |port| ("az-a".parse().unwrap(), SocketAddr::from(([10, 0, 1, 10], port)));
        let refused = PortProbeState { has_answered: true, is_refused: true, ..PortProbeState::default() };
        for (has_answered, is_refused, count) in [(true, true, 1), (true, false, 0), (false, false, 1)] {
            let other = PortProbeState { has_answered, is_refused, ..PortProbeState::default() };
            assert_eq!(refusing([(&key(80), &refused), (&key(443), &other)].into_iter()).len(), count);
        }
    }
}
