//! The relay's task: it applies the plan that [`decide`](crate::decide) makes, and reports what it finds.
//!
//! ```text
//!   driver --RelayPlan--> task --directions, probes--> this host's kernel, and the other members' kernels
//!          <--RelayView--      <--answers, counts-----
//! ```
//!
//! Whatever goes wrong here, the VIP moves as it would without the relay.

mod addresses;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

pub use self::addresses::resolve_own;
use self::addresses::{Addresses, lookup};
use crate::clock;
use crate::decide::timing::PROBE_INTERVAL;
use crate::decide::{Gate, Permit, Probed, RelayPlan, RelayView, Sockets};
use crate::model::{Name, Time};
use crate::mutant::{self, Mutant};
use crate::net::relay::{NEW_GATE_LIFETIME, OWNER_PRECEDENCE, Probes, Relay};
use crate::raft::Group;
use crate::runtime;

/// The interval of directions and probes for `QUICK_PERIOD` after the plan has changed. It is short because a message
/// may get lost, and because after a failover the plan depends on the next probes.
const QUICK_INTERVAL: Duration = Duration::from_millis(100);
const QUICK_PERIOD: Duration = Duration::from_millis(400);

// A kernel keeps following the owner if one message is lost. If the owner falls silent, the host's own vipd takes over
// before the gates close.
const _: () = assert!(2 * PROBE_INTERVAL.as_millis() < OWNER_PRECEDENCE.as_millis());
const _: () =
    assert!(OWNER_PRECEDENCE.as_millis() + PROBE_INTERVAL.as_millis() < NEW_GATE_LIFETIME.as_millis());

/// How often we tell members of version 0.2 that the tunnel works. They trust each greeting for only a second.
const GREETING_INTERVAL: Duration = Duration::from_millis(400);

/// Counting 100 000 connections is slow, so the pause after a count is at least this many times as long as the count.
const COUNT_PAUSE_FACTOR: u32 = 4;

/// How often the members' names are resolved again.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(60);

/// The pause after a set-up that failed, or after a name that was not resolved.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The relay's task of one member.
pub struct Task<R> {
    pub me: Name,
    /// This member's own peer address.
    pub address: SocketAddr,
    pub group: Group,
    pub gate: Arc<Gate>,
    pub kernel: R,
    pub plan: watch::Receiver<RelayPlan>,
    pub view: watch::Sender<RelayView>,
}

impl<R: Relay> Task<R> {
    /// Runs until the process ends. Directions have a loop of their own, because they must not wait for anything slow.
    pub async fn run(self) {
        tokio::join!(
            self.prepare(),
            self.direct(),
            self.probe(),
            self.tend_sockets(),
            self.greet_older_members()
        );
    }

    /// Applies the plan's directions.
    async fn direct(&self) {
        let mut pace = Pace::new(&self.plan);
        loop {
            let plan = pace.plan();
            // The permit is checked as the messages leave, because this process may have been frozen since the plan was made.
            let permit = self.gate.current().filter(|permit| Some(permit.epoch()) == plan.claim);
            let is_valid = |permit: &Permit| {
                self.gate.check(permit, clock::now()).is_ok() || mutant::on(Mutant::DirectWithoutLease)
            };
            if let Some(permit) = permit.filter(is_valid) {
                for (host, directions) in &plan.directed {
                    self.kernel.direct(host, directions, &permit);
                }
            }
            // The kernel ignores this while an owner directs it.
            self.kernel.suggest(&plan.directions);
            tokio::select! {
                biased;
                () = self.kernel.reloaded() => {}
                () = pace.next_round() => {}
            }
        }
    }

    /// Finds out which members the tunnel reaches, what their hosts have, and whether clients' packets enter here.
    async fn probe(&self) {
        let mut pace = Pace::new(&self.plan);
        loop {
            self.probe_once().await;
            if self.view.borrow().expects_first_answer() {
                pace.quicken();
            }
            pace.next_round().await;
        }
    }

    async fn probe_once(&self) {
        let asked = clock::now();
        match self.kernel.probe().await {
            Ok(probes) => self.view.send_modify(|view| note_probes(view, asked, clock::now(), probes)),
            Err(error) => tracing::debug!(%error, "the other members could not be probed"),
        }
    }

    /// Counts or closes this host's connections.
    async fn tend_sockets(&self) {
        let mut plan = self.plan.clone();
        loop {
            let (wanted, began) = (plan.borrow_and_update().sockets, clock::now());
            let outcome = match wanted {
                Sockets::Ignore => None,
                Sockets::Count => Some(self.kernel.count_connections().await),
                Sockets::Close => {
                    let newest = plan.clone();
                    let is_wanted = move || newest.borrow().sockets == Sockets::Close;
                    Some(self.kernel.close_connections(is_wanted).await.map(|()| 0))
                }
            };
            match outcome {
                // The plan may have changed meanwhile, and then nothing was closed.
                Some(Ok(count)) if plan.borrow().sockets == wanted => {
                    self.view.send_modify(|view| view.connections = Some((began, count)));
                }
                Some(Err(error)) => tracing::warn!(%error, "the open connections could not be listed"),
                Some(Ok(_)) | None => {}
            }
            let pause = PROBE_INTERVAL.max(clock::now().since(began) * COUNT_PAUSE_FACTOR);
            let pause = (wanted != Sockets::Ignore).then_some(pause);
            until(&mut plan, pause, |plan| plan.sockets != wanted).await;
        }
    }

    async fn greet_older_members(&self) {
        let mut plan = self.plan.clone();
        loop {
            until(&mut plan, None, |plan| !plan.older.is_empty()).await;
            plan.borrow().older.iter().for_each(|older| self.kernel.greet(older));
            runtime::sleep(GREETING_INTERVAL).await;
        }
    }

    /// Sets the relay up at the start, and whenever the members or their addresses change.
    async fn prepare(&self) {
        let mut addresses = Addresses::default();
        let (mut resolved, mut resolve_at) = (None, clock::now());
        let mut prepared = None;
        loop {
            let members = self.group.peer_addresses();
            let now = clock::now();
            if resolved.as_ref() == Some(&members) && now < resolve_at {
                runtime::sleep(if members.is_empty() { QUICK_INTERVAL } else { PROBE_INTERVAL }).await;
                continue;
            }
            let peers = addresses.resolve(&members, self.address, lookup).await;
            resolve_at = now + if peers.len() == members.len() { RESOLVE_INTERVAL } else { RETRY_PAUSE };
            resolved = Some(members);
            if prepared.as_ref() == Some(&peers) {
                continue;
            }
            let problem = self.kernel.prepare(peers.clone()).await.err().map(|error| error.to_string());
            if self.view.borrow().problem != problem {
                match &problem {
                    Some(problem) => {
                        tracing::warn!(%problem, "planned moves reset connections: the relay cannot be set up")
                    }
                    None => tracing::info!("the relay is set up again"),
                }
            }
            if problem.is_none() {
                prepared = Some(peers);
            } else {
                (prepared, resolve_at) = (None, now + RETRY_PAUSE);
            }
            self.probe_once().await;
            self.view.send_modify(|view| (view.problem, view.has_started) = (problem, true));
        }
    }
}

/// Adds a round of probes that began at `asked` to the view. Members that are not probed any more are forgotten.
fn note_probes(view: &mut RelayView, asked: Time, now: Time, probes: Probes) {
    let mut probed = BTreeMap::new();
    for (name, answer) in probes.answers {
        let before = view.probed.get(&name).copied().unwrap_or(Probed { asked, heard: asked, state: None });
        let (heard, state) =
            answer.map_or((before.heard, before.state), |(age, state)| (now.before(age), Some(state)));
        probed.insert(name, Probed { asked, heard, state });
    }
    view.probed = probed;
    view.has_traffic = probes.traffic_age.is_some();
    view.entered = probes.traffic_age.map(|age| now.before(age)).or(view.entered);
}

/// Waits until the plan is as `wanted`, for `limit` at most.
async fn until(
    plan: &mut watch::Receiver<RelayPlan>,
    limit: Option<Duration>,
    wanted: impl FnMut(&RelayPlan) -> bool + Send,
) {
    let wait = async {
        // When the driver has ended, no plan comes any more.
        let has_ended = plan.wait_for(wanted).await.is_err();
        if has_ended {
            std::future::pending::<()>().await;
        }
    };
    match limit {
        Some(limit) => drop(runtime::timeout(limit, wait).await),
        None => wait.await,
    }
}

/// Times the rounds of a loop: one at once when the plan changes, a few quick ones, and then one each [`PROBE_INTERVAL`].
struct Pace {
    plans: watch::Receiver<RelayPlan>,
    plan: RelayPlan,
    changed: Time,
}

impl Pace {
    fn new(plans: &watch::Receiver<RelayPlan>) -> Self {
        Self { plans: plans.clone(), plan: plans.borrow().clone(), changed: clock::now() }
    }

    /// The newest plan.
    fn plan(&mut self) -> RelayPlan {
        if self.plan != *self.plans.borrow() {
            (self.plan, self.changed) = (self.plans.borrow().clone(), clock::now());
        }
        self.plan.clone()
    }

    fn quicken(&mut self) {
        self.changed = clock::now();
    }

    async fn next_round(&mut self) {
        let pause =
            if clock::now().since(self.changed) < QUICK_PERIOD { QUICK_INTERVAL } else { PROBE_INTERVAL };
        until(&mut self.plans, Some(pause), |plan| *plan != self.plan).await;
        self.plan();
    }
}
