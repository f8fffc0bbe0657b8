//! The relay task. It applies the plan from [`decide`](vipd_engine::decide), and reports probe results and connection counts.
//!
//! ```text
//!   driver --RelayPlan--> task --directions, probes--> this host's kernel, and the other members' kernels
//!          <--RelayView--      <--answers, counts-----
//! ```
//!
//! A failure in this task never blocks a move: the VIP then moves as if the relay were disabled.

mod addresses;
mod secret_file;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

pub use self::addresses::resolve_own;
use self::addresses::{MemberAddressCache, lookup};
pub use self::secret_file::TunnelSecretFile;
use vipd_datapath::relay_datapath::{
    HANDSHAKE_GRACE, NEW_TARGET_LIFETIME, OWNER_PRECEDENCE, RelayDatapath, RelayError, RelayPeer,
    RelayProbeResults,
};
use vipd_engine::decide::timing::PROBE_INTERVAL;
use vipd_engine::decide::{ClientSocketAction, Gate, Permit, RelayPlan, RelayView, TunnelProbeResult};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Name, Time, TunnelSecret};
use vipd_raft::Consensus;
use vipd_runtime::clock;
use vipd_runtime::lasting_fault::FaultLogLimiter;
use vipd_runtime::{sleep, until};

/// After the plan changes, directions and probes are sent at this interval for `QUICK_PERIOD`. The interval is short
/// because a message may get lost. Also, the plan needs fresh probe results after a failover, and when forwarded
/// handshakes stall.
const QUICK_INTERVAL: Duration = Duration::from_millis(100);
const QUICK_PERIOD: Duration = Duration::from_millis(900);
const _: () =
    assert!(QUICK_PERIOD.as_millis() > HANDSHAKE_GRACE.as_millis() + 2 * QUICK_INTERVAL.as_millis());

// The first assertion ensures that a host's kernel keeps following the owner's directions if one message is lost. The
// second ensures that, if the owner falls silent, the host's own vipd takes over before the directions expire.
const _: () = assert!(2 * PROBE_INTERVAL.as_millis() < OWNER_PRECEDENCE.as_millis());
const _: () =
    assert!(OWNER_PRECEDENCE.as_millis() + PROBE_INTERVAL.as_millis() < NEW_TARGET_LIFETIME.as_millis());

/// After counting connections, wait at least this multiple of the time that the count took. This limits the load to
/// 5 % of a core, even if the VIPs have so many connections that counting them is slow.
const COUNT_PAUSE_FACTOR: u32 = 20;

/// How often the members' names are resolved again.
const RESOLVE_INTERVAL: Duration = Duration::from_mins(1);

/// The delay before retrying after the relay setup or a DNS lookup has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The task that runs the relay on this member.
pub struct RelayTask<R> {
    pub me: Name,
    /// This member's own peer address.
    pub address: SocketAddr,
    pub secret: TunnelSecret,
    pub consensus: Consensus,
    pub gate: Arc<Gate>,
    pub kernel: R,
    pub plan: watch::Receiver<RelayPlan>,
    pub view: watch::Sender<RelayView>,
}

impl<R: RelayDatapath> RelayTask<R> {
    /// Runs until the process exits. Directions are sent from a separate loop, so that slow operations cannot delay
    /// them.
    pub async fn run(self) {
        tokio::join!(
            self.maintain_rules(),
            self.send_directions(),
            self.probe(),
            self.count_or_close_connections()
        );
    }

    /// Applies the plan's directions.
    async fn send_directions(&self) {
        let mut pace = RelayLoopPacer::new(&self.plan);
        loop {
            let plan = pace.plan();
            // Check the permit just before sending, because this process may have been frozen since the plan was made.
            let permit = self.gate.current().filter(|permit| Some(permit.epoch()) == plan.claim);
            if let Some(permit) = permit.filter(|permit| self.is_permit_valid(permit)) {
                for (host, directions) in &plan.directed_hosts {
                    self.kernel.direct(host, directions, &permit);
                }
                for host in &plan.released_hosts {
                    self.kernel.release(host, &permit);
                }
            }
            // Keep the kernel's current directions until the first probes have run. Before that, the plan does not know
            // which members are reachable.
            if self.view.borrow().has_started {
                self.kernel.suggest(&plan.directions);
            }
            tokio::select! {
                biased;
                () = self.kernel.reloaded() => {}
                () = pace.next_round(PROBE_INTERVAL) => {}
            }
        }
    }

    fn is_permit_valid(&self, permit: &Permit) -> bool {
        self.gate.check(permit, clock::now()).is_ok() || mutant::on(Mutant::DirectWithoutLease)
    }

    /// Probes repeatedly to learn which members are reachable through the tunnel, what state their hosts are in, and
    /// whether client traffic is arriving at this host.
    async fn probe(&self) {
        let mut pace = RelayLoopPacer::new(&self.plan);
        loop {
            self.probe_once().await;
            if self.view.borrow().expects_first_answer() {
                pace.quicken();
            }
            let interval = self.plan.borrow().probe_interval(&self.me, &self.view.borrow());
            pace.next_round(interval).await;
        }
    }

    async fn probe_once(&self) {
        let asked = clock::now();
        match self.kernel.probe().await {
            Ok(probes) => self.view.send_modify(|view| record_probes(view, asked, clock::now(), probes)),
            Err(error) => tracing::debug!(%error, "the other members could not be probed"),
        }
    }

    /// Counts or closes this host's connections.
    async fn count_or_close_connections(&self) {
        let mut plan = self.plan.clone();
        let mut fault = FaultLogLimiter::default();
        let mut took_before = Duration::ZERO;
        loop {
            let wanted = plan.borrow_and_update().socket_action;
            let began = clock::now();
            let outcome = match wanted {
                ClientSocketAction::Ignore => None,
                ClientSocketAction::Count => Some(self.kernel.count_connections().await),
                ClientSocketAction::Close => {
                    let newest = plan.clone();
                    let is_wanted = move || newest.borrow().socket_action == ClientSocketAction::Close;
                    let closed = self.kernel.close_connections(is_wanted).await;
                    if let Ok(count @ 1..) = closed {
                        self.view.send_modify(|view| view.reset_total += count);
                    }
                    Some(closed.map(|_| 0))
                }
            };
            // Close the connections only once. A second pass would abort legitimate connections that were opened after
            // the first.
            let is_final = wanted == ClientSocketAction::Ignore
                || (wanted == ClientSocketAction::Close && matches!(outcome, Some(Ok(_))));
            match &outcome {
                Some(Err(error)) if fault.failed(&error.to_string()) => {
                    tracing::warn!(%error, "the open connections could not be listed");
                }
                Some(Ok(_)) if fault.ended() => tracing::info!("the open connections can be listed again"),
                Some(_) | None => {}
            }
            match outcome {
                // Discard the result if the plan has switched to another operation in the meantime. A change of plan
                // interrupts `close_connections`, so publishing a count of 0 would be wrong.
                Some(Ok(count)) if plan.borrow().socket_action == wanted => {
                    self.view.send_modify(|view| view.connections = Some((began, count)));
                }
                Some(_) | None => {}
            }
            let took = clock::now().since(began);
            let pause = (!is_final).then_some(count_pause(took_before, took));
            took_before = took;
            until(&mut plan, pause, |plan| plan.socket_action != wanted).await;
        }
    }

    /// Sets up the relay at startup, and again whenever the members, their addresses or their secrets change.
    async fn maintain_rules(&self) {
        let mut addresses = MemberAddressCache::default();
        let mut secrets = self.consensus.reports().secrets.watch();
        let mut resolved = None;
        let mut resolve_at = clock::now();
        let mut prepared = None;
        loop {
            // With an empty data directory, the members are unknown until we have joined the cluster. Leave the kernel's
            // rules unchanged until then, because the previous process's rules may still be serving clients.
            let Some(members) = self.consensus.peer_addresses() else {
                sleep(QUICK_INTERVAL).await;
                continue;
            };
            let known = secrets.borrow_and_update().clone();
            let now = clock::now();
            if resolved.as_ref().is_some_and(|(of, with)| (of, with) == (&members, &known))
                && now < resolve_at
            {
                until(&mut secrets, Some(PROBE_INTERVAL), |secrets| *secrets != known).await;
                continue;
            }
            let found = addresses.resolve(&members, self.address, lookup).await;
            resolve_at = now + if found.len() == members.len() { RESOLVE_INTERVAL } else { RETRY_PAUSE };
            let peer = |(name, address)| RelayPeer { secret: known.get(&name).copied(), name, address };
            let peers: BTreeSet<RelayPeer> = found.into_iter().map(peer).collect();
            resolved = Some((members, known));
            if prepared.as_ref() == Some(&peers) {
                continue;
            }
            prepared = self.install_rules(&peers).await.then_some(peers);
            if prepared.is_none() {
                resolve_at = now + RETRY_PAUSE;
            }
        }
    }

    /// Installs the kernel rules for `peers`. Returns true on success.
    async fn install_rules(&self, peers: &BTreeSet<RelayPeer>) -> bool {
        let problem = self.kernel.prepare(peers.clone()).await.err().map(|error| error.to_string());
        self.consensus.reports().publish_secret(self.secret);
        if self.view.borrow().problem != problem {
            match &problem {
                Some(problem) => {
                    tracing::warn!(%problem, "planned moves reset connections: forwarding cannot be set up")
                }
                None => tracing::info!("forwarding is set up again"),
            }
        }
        self.probe_once().await;
        let is_installed = problem.is_none();
        self.view.send_modify(|view| (view.problem, view.has_started) = (problem, true));
        is_installed
    }
}

/// Removes the relay from the kernel when vipd exits, unless clients may still need it. Checks the kernel as well as
/// `plan`, because client traffic may have started to arrive since the plan was made.
pub async fn close_unless_needed(kernel: &impl RelayDatapath, plan: &RelayPlan) -> Result<(), RelayError> {
    if plan.outlasts_vipd || kernel.probe().await.is_ok_and(|probes| probes.traffic_age.is_some()) {
        return Ok(());
    }
    kernel.close().await
}

/// Returns the pause after a count, given how long the last two counts took. The faster one decides, because a single
/// count can be slow by accident, and a drain or a stop may be waiting for the next.
fn count_pause(took_before: Duration, took: Duration) -> Duration {
    PROBE_INTERVAL.max(took.min(took_before) * COUNT_PAUSE_FACTOR)
}

/// Records the results of one round of probes in `view`. `asked` is the time at which the round began. Members that are
/// no longer probed are removed from `view`.
fn record_probes(view: &mut RelayView, asked: Time, now: Time, probes: RelayProbeResults) {
    let mut probed = BTreeMap::new();
    for (name, answer) in probes.answers {
        let before = view.tunnel_probes.get(&name).copied();
        probed.insert(
            name,
            TunnelProbeResult::after_probe(
                before,
                asked,
                answer.map(|(age, state)| (now.before(age), state)),
            ),
        );
    }
    view.tunnel_probes = probed;
    view.is_stalled = probes.is_stalled;
    view.has_traffic = probes.traffic_age.is_some();
    view.last_packet_at = probes.traffic_age.map(|age| now.before(age)).or(view.last_packet_at);
}

/// Paces a loop. When the plan changes, the loop runs immediately, then every `QUICK_INTERVAL` for `QUICK_PERIOD`, and
/// then at its normal interval.
struct RelayLoopPacer {
    plans: watch::Receiver<RelayPlan>,
    plan: RelayPlan,
    changed_at: Time,
}

impl RelayLoopPacer {
    fn new(plans: &watch::Receiver<RelayPlan>) -> Self {
        Self { plans: plans.clone(), plan: plans.borrow().clone(), changed_at: clock::now() }
    }

    /// The newest plan.
    fn plan(&mut self) -> RelayPlan {
        if self.plan != *self.plans.borrow() {
            self.plan = self.plans.borrow().clone();
            self.changed_at = clock::now();
        }
        self.plan.clone()
    }

    fn quicken(&mut self) {
        self.changed_at = clock::now();
    }

    async fn next_round(&mut self, interval: Duration) {
        let pause =
            if clock::now().since(self.changed_at) < QUICK_PERIOD { QUICK_INTERVAL } else { interval };
        until(&mut self.plans, Some(pause), |plan| *plan != self.plan).await;
        self.plan();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_counts_take_a_twentieth_of_a_core() {
        let took = Duration::from_millis(300);
        assert!(count_pause(took, took) >= 19 * took);
    }

    #[test]
    fn one_slow_count_does_not_delay_the_next() {
        assert_eq!(count_pause(Duration::from_millis(40), Duration::from_secs(2)), PROBE_INTERVAL);
    }
}
