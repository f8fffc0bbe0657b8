//! The event loop: it passes each event to `step` and carries out the effects.
//!
//! ```text
//!   raft, acks ---.                          .--> gate
//!   ledger -------|                          |--> propose, transfer        (a task each)
//!   health -------|--> events --> step() ----|--> read routes, swap        (a task each)
//!   addresses ----|                          |--> add, remove an address   (a task each)
//!   reports ------|                          '--> answers to operators
//!   operators ----'
//! ```
//!
//! Each task makes one call with a deadline. If the engine needs the result, the task sends it as an event. `step`
//! keeps the number of tasks small. A panic anywhere terminates the process (`vipd/phases.rs`).

mod choices;
mod clients;
mod failures;
pub mod gauges;
mod held_moves;
mod inputs;
mod lease_low;
mod log;
mod parts;
mod publish;
mod reports;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use parking_lot::Mutex;
use strum::VariantArray as _;
use tokio::sync::{mpsc, watch};

use self::choices::Choices;
use self::failures::Failures;
use self::held_moves::HeldMoves;
pub use self::inputs::Inputs;
use self::inputs::Update;
use self::lease_low::LeaseLow;
use self::log::Lasting;
use self::parts::Parts;
use self::requests::Requests;
use crate::metrics::Metrics;
use crate::report::Received;
use crate::rpc::admin_handler::Query;
use crate::rpc::http::Readiness;
use crate::rpc::status::LastExit;
use crate::rpc::status::{LocalHost, View};
use crate::systemd::Pulse;
use crate::timeline::{OutageWatch, Timeline};
use vipd_api::proto;
use vipd_cloud_traits::Cloud;
use vipd_config::{Config, InForce};
use vipd_datapath::Interface;
use vipd_engine::decide::timing::REPORT_TIMEOUT;
use vipd_engine::decide::{
    Change, Effect, Engine, Event, Exit, Gate, Now, Permit, ProbePlan, RelayPlan, RelayView, Request,
    Settings, Stop, Tunable,
};
use vipd_engine::ledger::cause;
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::{CloudError, Fenced, Outcome, Stamp, Swap, UnmanagedRoute};
use vipd_model::{Incarnation, Member, Name, ServiceCounts, Vip};
use vipd_net::NetError;
use vipd_raft::{Consensus, Heard};
use vipd_runtime as runtime;
use vipd_runtime::change_log::ChangeLog;
use vipd_runtime::clock;
use vipd_runtime::dns;
use vipd_runtime::fault;
use vipd_runtime::lasting_fault::LastingFault;
use vipd_transport::tls::Credentials;

/// The capacity of the event queue. It holds two seconds of acknowledgements from six members at the fastest timing
/// profile.
pub const EVENTS_MAX: usize = 1024;

/// The capacity of the queue for operator requests. When it is full, further requests wait in the RPC handler.
pub const QUERIES_MAX: usize = 64;

/// The adapters of one member, and the state that the driver shares with them.
pub struct Adapters<C, N> {
    pub config: InForce,
    pub local_host: LocalHost,
    pub consensus: Consensus,
    pub gate: Arc<Gate>,
    pub cloud: Arc<C>,
    pub addresses: N,
    pub metrics: Metrics,
    pub timeline: Timeline,
    /// `None` without TLS.
    pub credentials: Option<Arc<Credentials>>,
    /// Feeds the watchdog.
    pub pulse: Pulse,
    /// Sends the current plan to the relay task.
    pub relay: watch::Sender<RelayPlan>,
    /// Sends the current plan to the task that probes the service ports.
    pub probes: watch::Sender<ProbePlan>,
    /// The routes for the VIPs in tables that vipd does not manage.
    pub unmanaged: watch::Receiver<Vec<UnmanagedRoute>>,
    /// The findings of `doctor` because of which clients get no answer from this member.
    pub blockers: watch::Receiver<Vec<proto::Blocker>>,
    /// What this member knows of HAProxy's files.
    pub haproxy_cfg: watch::Receiver<Option<proto::HaproxyCfg>>,
    /// The figures that `status` shows of this member's service. The next report takes them along, so they are no event.
    pub counts: watch::Receiver<Option<ServiceCounts>>,
    /// Publishes the current term and epoch, so that code outside the driver can attach them to its EC2 requests.
    pub stamp: watch::Sender<Stamp>,
    /// The driver's event queue. Spawned tasks send their results here.
    pub events: mpsc::Sender<Event>,
}

/// Runs the event loop of one member until shutdown. If the member owns the VIP, it hands over before it exits.
pub struct Driver<C, N> {
    adapters: Adapters<C, N>,
    engine: Engine,
    requests: Requests,
    /// Each member's last report, as it arrived and as the engine got it.
    last_reports: BTreeMap<Name, Received>,
    heard: Heard,
    /// The last exit of each other member's process.
    exits: BTreeMap<Name, LastExit>,
    readiness: watch::Sender<Readiness>,
    /// Whether this member was in service when it last had a majority.
    was_in_service: bool,
    exit: Option<Exit>,
    /// When the other members' reports have to be evaluated again, because a report has changed or timed out.
    reports_due: vipd_model::Time,
    /// When the report was last updated. `shown_in_quarantine` is the quarantine state at that time.
    shown: vipd_model::Time,
    shown_in_quarantine: bool,
    state_logged: vipd_model::Time,
    /// The target of the last move that was logged as waiting. Used to avoid logging the same move twice.
    waits_for: Option<Name>,
    held_moves: HeldMoves,
    parts: Parts,
    choices: Choices,
    /// The verdict about the clients, since this member has become the owner.
    verdict: ChangeLog<&'static str>,
    outages: OutageWatch,
    /// When the clients have to be judged again.
    clients_due: vipd_model::Time,
    clients_paused_until: vipd_model::Time,
    frozen_since: Option<vipd_model::Time>,
    /// The last value of [`RelayView::reset_total`].
    reset_total: usize,
    without_majority: Lasting,
    /// The members that do not answer, by name.
    silent: BTreeMap<Name, Lasting>,
    failures: Failures,
    /// Shared with the tasks that renew an address, because they send no event.
    renewals: Arc<Mutex<BTreeMap<Vip, LastingFault>>>,
    lease_low: LeaseLow,
    /// The epoch of the last move to this member. Cleared once the move's phase durations have been recorded in the
    /// metrics.
    unmeasured: Option<vipd_model::Epoch>,
}

/// The settings that a reload may change.
pub fn tunable(config: &Config, local_host: &LocalHost) -> Tunable {
    Tunable {
        own: own(config, local_host),
        routing: config.vip.routing,
        table_zones: config.aws.table_zones.clone(),
        tables: config.aws.route_tables.clone(),
        create_missing: config.aws.create_missing,
        reconcile: config.aws.reconcile,
        on_quorum_loss: config.policy.on_quorum_loss,
        failback: config.policy.failback,
        min_hold: config.policy.min_hold,
        on_unreachable: config.policy.on_unreachable,
        service_ports: config.health.service_ports.clone(),
        required_backends: if config.health.reads_backends() {
            config.health.required_backends.clone()
        } else {
            BTreeSet::new()
        },
        shutdown_wait: config.policy.shutdown_wait,
    }
}

/// The engine's settings.
pub fn settings(config: &Config, me: Incarnation, local_host: &LocalHost) -> Settings {
    let lifetime = config.vip.lifetime_s;
    Settings {
        me: config.member.clone(),
        my_incarnation: me,
        vips: config.vip.addresses.clone(),
        elastic_ips: config.vip.elastic_ips.clone(),
        zone_id: local_host.zone_id.clone(),
        eni: local_host.eni.clone(),
        margin: config.timing.margin(),
        election_max: config.timing.election_max,
        attempt_timeout: config.aws.attempt_timeout,
        address_lifetime: (lifetime > 0).then(|| Duration::from_secs(lifetime.into())),
        // Disable the relay on a witness, which never owns the VIP and has no client connections.
        relay_limit: if config.is_witness() { Duration::ZERO } else { config.relay_limit },
        tunable: tunable(config, local_host),
    }
}

/// Returns this member's description from the configuration file. If no zone is configured, uses the zone from IMDS.
fn own(config: &Config, local_host: &LocalHost) -> Member {
    let zone = Some(local_host.zone.clone()).filter(|zone| !zone.is_empty());
    let mut own = config.own();
    own.zone = own.zone.or(zone);
    own
}

/// The metric label for a call that was cancelled in flight because the lease expired. Part of the request may already
/// have been sent. In contrast, the labels of [`Fenced`] mean that nothing was sent.
pub const DROPPED: &str = "dropped";

/// How often the report is rebuilt while the member is idle, to keep its age fields current. This is
/// twice per report interval. Rebuilding it is the most expensive part of a tick, so it is not done every time.
const SHOW_INTERVAL: Duration = Duration::from_millis(500);

impl<C: Cloud, N: Interface> Driver<C, N> {
    pub fn new(adapters: Adapters<C, N>, engine: Engine, readiness: watch::Sender<Readiness>) -> Self {
        let fences: Vec<&str> = Fenced::VARIANTS.iter().map(Fenced::into_str).chain([DROPPED]).collect();
        adapters.metrics.start_at_zero(&cause::counted(), &fences);
        Self {
            adapters,
            engine,
            requests: Requests::default(),
            last_reports: BTreeMap::new(),
            heard: Heard::new(),
            exits: BTreeMap::new(),
            readiness,
            was_in_service: false,
            exit: None,
            reports_due: clock::now(),
            shown: clock::now(),
            shown_in_quarantine: false,
            state_logged: clock::now(),
            waits_for: None,
            held_moves: HeldMoves::default(),
            parts: Parts::default(),
            choices: Choices::default(),
            verdict: ChangeLog::default(),
            outages: OutageWatch::default(),
            clients_due: clock::now(),
            clients_paused_until: clock::now(),
            frozen_since: None,
            reset_total: 0,
            without_majority: Lasting::default(),
            silent: BTreeMap::new(),
            failures: Failures::default(),
            renewals: Arc::default(),
            unmeasured: None,
            lease_low: LeaseLow::default(),
        }
    }

    /// Runs the event loop until the member has shut down.
    pub async fn run(mut self, mut inputs: Inputs) {
        // Read the addresses before the first report is sent, because the owner forwards only to members that have the
        // address.
        let present = inputs.present.borrow_and_update().clone();
        self.step(Event::Addresses(present));
        self.show();
        let mut updates = inputs.updates(&self.adapters.consensus);
        let mut wake = self.engine.wake(clock::now());
        loop {
            self.adapters.pulse.turn();
            let event = tokio::select! {
                biased;
                Some(event) = inputs.events.recv() => event,
                Some(update) = updates.next() => self.update(update),
                // No number of queries may delay a tick.
                () = runtime::sleep(wake.since(clock::now())) => Event::Tick,
                Some(query) = inputs.queries.recv() => match self.query(query) {
                    Some(event) => event,
                    None => continue,
                },
            };
            fault!(wait "loop.event");
            self.handle(event);
            if let Some(exit) = self.exit {
                return log::exit(exit);
            }
            wake = self.engine.wake(clock::now());
        }
    }

    /// Passes `event` to the engine and publishes the resulting state. If the other members' reports have changed, the
    /// engine gets those changes first.
    fn handle(&mut self, event: Event) {
        // A fast path for heartbeat responses, which are the most frequent events.
        if is_answer(&event) {
            if self.step(event) {
                self.show();
            }
            return;
        }
        let now = clock::now();
        let mut events = Vec::new();
        let mut is_news = !matches!(event, Event::Tick);
        if now >= self.reports_due {
            let silences = self.heard.values().map(|(at, _)| *at + REPORT_TIMEOUT);
            self.reports_due = silences.filter(|at| *at > now).min().unwrap_or(vipd_model::Time::MAX);
            events = self.peers();
        }
        // A report's step does all that a tick would do.
        if is_news || events.is_empty() {
            events.push(event);
        }
        for event in events {
            is_news |= self.step(event);
        }
        if is_news || now.since(self.shown) >= SHOW_INTERVAL || self.is_readiness_outdated(now) {
            self.show();
        }
        self.watch_clients();
        self.log_state();
    }

    /// Runs one step and carries out its effects. Returns whether the report may need an update.
    fn step(&mut self, event: Event) -> bool {
        let now = Now { time: clock::now(), wall: clock::wall() };
        self.lease_low.note(now.time, self.engine.open_permit().map(|p| p.deadline()));
        let is_heartbeat = is_answer(&event);
        // Discard any exit that an earlier step requested. `handle` may run several steps, and a later step may find a
        // reason to keep running.
        self.exit = None;
        self.failures.observe(&event);
        self.watch_event(now.time, &event);
        let effects = self.engine.step(now, event);
        // A change of the parts comes first in the journal, because it may be the reason for a move in the same step.
        if effects.contains(&Effect::Announce) {
            self.parts.log_changes(now.time, &self.engine);
        }
        let has_effects = effects
            .iter()
            .any(|effect| !is_heartbeat || matches!(effect, Effect::Announce | Effect::Report(_)));
        effects.into_iter().for_each(|effect| self.carry_out(effect));
        has_effects
    }

    /// Returns true if this member may not vote yet after its start (the quarantine), or if its relay is still
    /// starting. Other members do not hand over to it during that time.
    fn has_just_started(&self) -> bool {
        self.adapters.consensus.in_quarantine() || self.engine.is_relay_starting(clock::now())
    }

    fn show(&mut self) {
        (self.shown, self.shown_in_quarantine) = (clock::now(), self.has_just_started());
        self.publish();
    }

    /// Whether the published readiness is stale. Time alone can change it, for example when a lease expires.
    fn is_readiness_outdated(&self, now: vipd_model::Time) -> bool {
        let (shown, view) = (self.readiness.borrow(), self.view());
        (shown.ready, shown.owner) != (view.has_quorum(), self.engine.owns(now))
            || shown.not_in_service != view.not_in_service()
            || self.shown_in_quarantine != view.quarantined
    }

    fn update(&mut self, update: Update) -> Event {
        match update {
            Update::Applied(applied) => Event::Applied { ledger: applied.ledger, index: applied.index },
            Update::Present(present) => Event::Addresses(present),
            Update::Interface(is_there) => self.interface(is_there),
            Update::Config(newer) => self.configured(newer),
            Update::Relay(view) => self.relay(view),
            Update::Health(checkup) => {
                self.log_health(&checkup.health);
                self.log_busy(&checkup);
                Event::Health(*checkup)
            }
            Update::Probes(view) => Event::Probed(view),
            Update::Stop(what) => what.map_or(Event::Tick, |what| self.stop(what)),
            Update::Heard(heard) => {
                choices::log_new(&self.heard, &heard);
                (self.heard, self.reports_due) = (heard, clock::now());
                Event::Tick
            }
        }
    }

    fn interface(&self, is_there: bool) -> Event {
        let name = &self.adapters.config.config.vip.interface;
        let gone = || format!("its interface {name} is gone or renamed: ip link lists those that are there");
        Event::InterfaceGone((!is_there).then(gone))
    }

    fn relay(&mut self, view: RelayView) -> Event {
        let before = std::mem::replace(&mut self.reset_total, view.reset_total);
        if view.reset_total > before {
            self.adapters.timeline.record_reset(view.reset_total - before, self.engine.why_connections_end());
        }
        Event::Relay(view)
    }

    fn configured(&mut self, newer: InForce) -> Event {
        self.adapters.config = newer;
        Event::Configured(tunable(&self.adapters.config.config, &self.adapters.local_host))
    }

    fn view(&self) -> View<'_> {
        View {
            config: &self.adapters.config.config,
            refused: self.adapters.config.refused.as_deref(),
            restart: &self.adapters.config.restart,
            start_problem: self.adapters.config.start_problem.as_deref(),
            local_host: &self.adapters.local_host,
            engine: &self.engine,
            heard: &self.heard,
            reports: &self.last_reports,
            exits: &self.exits,
            leader_heard: self.adapters.consensus.heard(),
            quarantined: self.has_just_started(),
            not_taken_in: self.adapters.consensus.refused(),
            ledger_problem: self.adapters.consensus.ledger_problem(),
            strays: self.adapters.consensus.strays(),
            lost_data: self.adapters.consensus.lost_data(),
            unresolved: dns::failures(),
            now: clock::now(),
            credentials: self.adapters.credentials.as_deref(),
            unmanaged: &self.adapters.unmanaged,
            blockers: &self.adapters.blockers,
            haproxy_cfg: &self.adapters.haproxy_cfg,
            counts: &self.adapters.counts,
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Gate(permit) => {
                self.adapters.gate.set(permit);
            }
            Effect::Propose(command) => {
                let (consensus, events) = (self.adapters.consensus.clone(), self.adapters.events.clone());
                let deadline = self.engine.commit_wait();
                runtime::spawn(async move {
                    tracing::debug!(%command, "propose");
                    if let Err(error) = consensus.propose(command.clone(), deadline).await {
                        tracing::debug!(%error, "proposal failed");
                        let _ = events.send(Event::ProposalFailed(command)).await;
                    }
                });
            }
            Effect::ReadRoutes => self.read_routes(),
            Effect::ReadZones => self.read_zones(),
            Effect::Swap(swap, permit) => self.swap(swap, permit),
            Effect::DryRun(swap) => self.dry_run(swap),
            Effect::AddAddress(vip, permit) => {
                self.change_address(vip, move |net| async move { net.add(vip, &permit).await });
            }
            Effect::RestoreAddress(vip) => {
                self.change_address(vip, move |net| async move { net.restore(vip).await })
            }
            Effect::RemoveAddress(vip) => {
                let why = format!("{} ({})", self.engine.why_connections_end(), vip.ip());
                let on_reset = self.adapters.timeline.on_reset(why);
                self.change_address(vip, move |net| async move { net.remove(vip, on_reset).await })
            }
            Effect::RenewAddress(vip) => self.renew_address(vip),
            Effect::LimitAddress(vip, lifetime) => {
                self.change_address(vip, move |net| async move { net.limit(vip, lifetime).await });
            }
            Effect::Relay(plan) => drop(self.adapters.relay.send_replace(plan)),
            Effect::Probe(plan) => drop(self.adapters.probes.send_replace(plan)),
            // Nothing to do here: the effect makes `step` return true, and the caller then publishes a new report.
            Effect::Announce => {}
            Effect::Transfer(to) => {
                let consensus = self.adapters.consensus.clone();
                runtime::spawn(async move {
                    if let Err(error) = consensus.transfer(to).await {
                        tracing::error!(%error, "the transfer was not triggered");
                    }
                });
            }
            Effect::FallSilent { term, until } => self.adapters.consensus.fall_silent(term, until),
            Effect::Campaign { term, after } => {
                let consensus = self.adapters.consensus.clone();
                runtime::spawn(async move { consensus.campaign(term, after).await });
            }
            Effect::HoldElections(holds) => self.adapters.consensus.hold_elections(holds),
            Effect::Change(change) => self.change(change),
            Effect::Answer(id, answer) => self.requests.answer(id, answer, &self.adapters.timeline),
            Effect::Report(notice) => self.report(notice),
            Effect::Exit(exit) => self.exit = Some(exit),
        }
    }

    fn change_address<Attempt>(&self, vip: Vip, change: impl FnOnce(N) -> Attempt)
    where
        Attempt: Future<Output = Result<(), NetError>> + Send + 'static,
    {
        let (change, events) = (change(self.adapters.addresses.clone()), self.adapters.events.clone());
        runtime::spawn(async move {
            let _ = events.send(address_event(vip, change.await)).await;
        });
    }

    fn renew_address(&self, vip: Vip) {
        let (net, renewals) = (self.adapters.addresses.clone(), Arc::clone(&self.renewals));
        runtime::spawn(async move {
            let result = net.renew(vip).await;
            let mut faults = renewals.lock();
            let fault = faults.entry(vip).or_default();
            match result {
                Err(error) if fault.failed("refused") => {
                    tracing::warn!(%vip, %error, "the address's lifetime could not be renewed");
                }
                Ok(()) if fault.ended() => tracing::info!(%vip, "the address's lifetime is renewed again"),
                Ok(()) | Err(_) => {}
            }
        });
    }

    fn change(&self, change: Change) {
        let (consensus, events) = (self.adapters.consensus.clone(), self.adapters.events.clone());
        runtime::spawn(async move {
            let outcome = consensus.change(change).await;
            // Send the new membership before the outcome, so that `status` already shows it when the operator gets the
            // response.
            let _ = events.send(Event::Raft(consensus.view())).await;
            let _ = events.send(Event::MembersChanged(outcome)).await;
        });
    }

    fn stamp(&self) -> Stamp {
        let epoch = self.engine.ledger().claim.as_ref().map_or_default(|c| c.epoch);
        Stamp { term: self.engine.raft().term, epoch }
    }

    fn read_routes(&self) {
        let (cloud, events, stamp) =
            (Arc::clone(&self.adapters.cloud), self.adapters.events.clone(), self.stamp());
        let asked = clock::now();
        // Use the time at which `step` requested the read as its start time. The engine and the driver share a clock.
        let asked_of = self.engine.read_asked().unwrap_or(asked);
        let interfaces = self.engine.serving_interfaces().unwrap_or_default();
        runtime::spawn(async move {
            fault!(wait "loop.look");
            let result = cloud.read_routes(&interfaces, stamp).await;
            let _ = events.send(Event::RoutesRead { asked: asked_of, result }).await;
        });
    }

    fn read_zones(&self) {
        let (cloud, events, stamp) =
            (Arc::clone(&self.adapters.cloud), self.adapters.events.clone(), self.stamp());
        runtime::spawn(async move {
            let result = cloud.read_zones(stamp).await;
            let _ = events.send(Event::ZonesRead(result)).await;
        });
    }

    fn swap(&self, swap: Swap, permit: Permit) {
        let (cloud, gate) = (Arc::clone(&self.adapters.cloud), Arc::clone(&self.adapters.gate));
        let (events, metrics) = (self.adapters.events.clone(), self.adapters.metrics.clone());
        runtime::spawn(async move {
            let epoch = permit.epoch();
            let call = cloud.swap(swap.clone(), permit, Arc::clone(&gate));
            let outcome = tokio::select! {
                biased;
                outcome = call => outcome,
                // Cancel the call if the lease expires while it is in flight. EC2 may still execute it.
                () = lease_ends(&gate, permit) => {
                    metrics.fenced(DROPPED);
                    Outcome::Unknown(CloudError::Dropped { action: swap.verb.action() })
                }
            };
            if let Outcome::Fenced(why) = &outcome {
                metrics.fenced(why.into_str());
            }
            log::swap_ended(&swap, &outcome);
            let _ = events.send(Event::Swapped { swap, epoch, outcome }).await;
        });
    }

    fn dry_run(&self, swap: Swap) {
        let (cloud, events, stamp) =
            (Arc::clone(&self.adapters.cloud), self.adapters.events.clone(), self.stamp());
        runtime::spawn(async move {
            let result = cloud.dry_run(swap.clone(), stamp).await;
            if let Err(error) = &result {
                tracing::debug!(table = %swap.route.id(), %error, "EC2 did not confirm a permission by DryRun");
            }
            let _ = events.send(Event::DryRunEnded { swap, result }).await;
        });
    }

    fn query(&mut self, query: Query) -> Option<Event> {
        match query {
            Query::Status(reply) => {
                let _ = reply.send(self.view().status());
                None
            }
            Query::Gauges(reply) => {
                let _ = reply.send(self.gauges());
                None
            }
            Query::History(limit, reply) => {
                let _ = reply.send(self.view().history(limit, &self.adapters.timeline));
                None
            }
            Query::Timeline(theirs, reply) => {
                self.adapters.timeline.merge(theirs);
                let _ = reply.send(self.adapters.timeline.message());
                None
            }
            Query::Request { operator, what, while_paused, is_forced, wait, reply } => {
                let id = self.requests.add(operator, &what, is_forced, reply);
                Some(Event::Requested(Request {
                    id,
                    what,
                    while_paused,
                    is_forced,
                    deadline: clock::now() + wait,
                }))
            }
        }
    }

    fn stop(&self, what: Stop) -> Event {
        if !self.engine.is_stopping() {
            match what {
                Stop::Restart => tracing::info!("stopping for a restart"),
                Stop::Daemon => tracing::info!("stopping"),
                Stop::Host => {
                    tracing::info!("stopping with the host: vipd stays until its last clients are gone")
                }
            }
        }
        Event::Stopping(what)
    }
}

/// Returns true if `event` is a heartbeat response. These renew the lease, but change no other published state.
fn is_answer(event: &Event) -> bool {
    matches!(event, Event::Acknowledged { .. })
}

/// Converts the result of an address change into an event for the engine.
fn address_event(vip: Vip, result: Result<(), NetError>) -> Event {
    match result {
        Err(error @ NetError::Timeout(_)) => Event::AddressTimedOut { vip, error: error.to_string() },
        result => Event::AddressTried { vip, error: result.err().map(|error| error.to_string()) },
    }
}

/// Waits until the gate closes for the term and claim of `permit`. This may be later than the permit's own deadline,
/// because each acknowledgement extends the lease.
async fn lease_ends(gate: &Gate, permit: Permit) {
    if mutant::on(Mutant::DropInAir) {
        return std::future::pending().await;
    }
    let mut until = permit.deadline();
    loop {
        // Cap the sleep. In a cluster with a single voter the lease never expires, and its deadline would overflow the
        // timer.
        let nap = until.since(clock::now()).min(Duration::from_mins(1));
        runtime::sleep(nap).await;
        match gate.current() {
            Some(open)
                if (open.term(), open.epoch()) == (permit.term(), permit.epoch())
                    && clock::now() < open.deadline() =>
            {
                until = open.deadline();
            }
            Some(_) | None => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reload calls `tunable` with the new configuration, but with the `LocalHost` from startup.
    #[test]
    fn a_reloaded_zone_replaces_the_initial_one() {
        let text = "cluster = 'edge'\nmember = 'az-a'\npeer.listen = '10.0.1.10:7400'\ntls.insecure = true\n\
                    vip.addresses = ['192.168.77.10/32']\naws.route_tables = ['rtb-0a']\n\
                    members = [{ name = 'az-a', peer = '10.0.1.10:7400', zone = 'eu-west-1b' }]";
        let config = Config::parse(text.as_bytes(), "vipd.toml", None).expect("a configuration");
        let at_start = LocalHost { zone: "eu-west-1a".into(), zone_id: None, eni: None };
        assert_eq!(tunable(&config, &at_start).own.zone.as_deref(), Some("eu-west-1b"));
    }
}
