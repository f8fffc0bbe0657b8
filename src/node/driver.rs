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

use self::choices::RecentMoveTargetChoices;
use self::failures::AdapterFailureLog;
use self::held_moves::HeldMoveLog;
use self::inputs::DriverInputUpdate;
pub use self::inputs::DriverInputs;
use self::lease_low::RemainingLeaseMinimum;
use self::log::ProblemDebouncer;
use self::parts::ServiceChangeLog;
use self::requests::PendingOperatorRequests;
use crate::metrics::Metrics;
use crate::report::ReceivedReport;
use crate::rpc::admin_handler::DriverQuery;
use crate::rpc::http::MemberReadiness;
use crate::rpc::status::LastMemberExit;
use crate::rpc::status::{LocalHostInfo, StatusInputs};
use crate::systemd::EventLoopCounter;
use crate::timeline::{AbsenceRecorder, EventTimeline, OutageRecorder};
use vipd_api::proto;
use vipd_cloud_traits::Cloud;
use vipd_config::{ActiveConfig, Config};
use vipd_datapath::VipInterface;
use vipd_engine::decide::timing::REPORT_TIMEOUT;
use vipd_engine::decide::{
    ControlRequest, Effect, Engine, Event, ExitReason, Gate, MemberSettings, MembershipChange, Permit,
    PortProbePlan, RelayPlan, RelayView, ReloadableSettings, StepTime, StopScope,
};
use vipd_engine::ledger::cause;
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::{
    CloudError, Ec2RequestStamp, GateRefusalReason, RouteSwap, SwapOutcome, UnmanagedRoute,
};
use vipd_model::{ConnectionAndServerCounts, Incarnation, MemberDescription, Name, Vip};
use vipd_net::NetlinkError;
use vipd_raft::{Consensus, ReceivedReports};
use vipd_runtime as runtime;
use vipd_runtime::change_log::ChangeLogLimiter;
use vipd_runtime::clock;
use vipd_runtime::dns;
use vipd_runtime::fault;
use vipd_runtime::lasting_fault::FaultLogLimiter;
use vipd_transport::tls::TlsCredentials;

/// The capacity of the event queue. It holds two seconds of acknowledgements from six members at the fastest timing
/// profile.
pub const EVENTS_MAX: usize = 1024;

/// The capacity of the queue for operator requests. When it is full, further requests wait in the RPC handler.
pub const QUERIES_MAX: usize = 64;

/// The adapters of one member, and the state that the driver shares with them.
pub struct DriverAdapters<C, N> {
    pub config: ActiveConfig,
    pub local_host: LocalHostInfo,
    pub consensus: Consensus,
    pub gate: Arc<Gate>,
    pub cloud: Arc<C>,
    pub addresses: N,
    pub metrics: Metrics,
    pub timeline: EventTimeline,
    /// `None` without TLS.
    pub credentials: Option<Arc<TlsCredentials>>,
    /// Feeds the watchdog.
    pub loop_counter: EventLoopCounter,
    /// Sends the current plan to the relay task.
    pub relay: watch::Sender<RelayPlan>,
    /// Sends the current plan to the task that probes the service ports.
    pub probes: watch::Sender<PortProbePlan>,
    /// The routes for the VIPs in tables that vipd does not manage.
    pub unmanaged_routes: watch::Receiver<Vec<UnmanagedRoute>>,
    /// The findings of `doctor` because of which clients get no answer from this member.
    pub blockers: watch::Receiver<Vec<proto::Blocker>>,
    /// What this member knows of HAProxy's files.
    pub haproxy_cfg: watch::Receiver<Option<proto::HaproxyCfg>>,
    /// The figures that `status` shows of this member's service. The next report takes them along, so they are no event.
    pub counts: watch::Receiver<Option<ConnectionAndServerCounts>>,
    /// Publishes the current term and epoch, so that code outside the driver can attach them to its EC2 requests.
    pub stamp: watch::Sender<Ec2RequestStamp>,
    /// The driver's event queue. Spawned tasks send their results here.
    pub events: mpsc::Sender<Event>,
}

/// Runs the event loop of one member until shutdown. If the member owns the VIP, it hands over before it exits.
pub struct EngineDriver<C, N> {
    adapters: DriverAdapters<C, N>,
    engine: Engine,
    requests: PendingOperatorRequests,
    /// Each member's last report, as the engine got it.
    last_reports: BTreeMap<Name, ReceivedReport>,
    /// The same reports, as they arrived.
    wire_reports: ReceivedReports,
    /// The last exit of each other member's process.
    exits: BTreeMap<Name, LastMemberExit>,
    readiness: watch::Sender<MemberReadiness>,
    /// Whether this member was in service when it last had a majority.
    was_in_service: bool,
    exit: Option<ExitReason>,
    /// When the other members' reports have to be evaluated again, because a report has changed or timed out.
    reports_due: vipd_model::Time,
    /// When the report was last updated. `was_quarantined_when_published` is the quarantine state at that time.
    published_at: vipd_model::Time,
    was_quarantined_when_published: bool,
    state_logged_at: vipd_model::Time,
    /// The target of the last move that was logged as waiting. Used to avoid logging the same move twice.
    waiting_move_target: Option<Name>,
    held_move_log: HeldMoveLog,
    part_log: ServiceChangeLog,
    recent_choices: RecentMoveTargetChoices,
    /// The verdict about the clients, since this member has become the owner.
    verdict_log: ChangeLogLimiter<&'static str>,
    outages: OutageRecorder,
    absences: AbsenceRecorder,
    /// When the clients have to be judged again.
    verdict_due: vipd_model::Time,
    verdict_paused_until: vipd_model::Time,
    frozen_since: Option<vipd_model::Time>,
    /// The last value of [`RelayView::reset_total`].
    reset_total: usize,
    majority_loss: ProblemDebouncer,
    /// The members that do not answer, by name.
    silent_members: BTreeMap<Name, ProblemDebouncer>,
    failure_log: AdapterFailureLog,
    /// Shared with the tasks that renew an address, because they send no event.
    renewal_faults: Arc<Mutex<BTreeMap<Vip, FaultLogLimiter>>>,
    lease_minimum: RemainingLeaseMinimum,
    /// The epoch of the last move to this member. Cleared once the move's phase durations have been recorded in the
    /// metrics.
    unmeasured_move: Option<vipd_model::Epoch>,
}

/// The settings that a reload may change.
pub fn reloadable_settings(config: &Config, local_host: &LocalHostInfo) -> ReloadableSettings {
    ReloadableSettings {
        own_description: own_description(config, local_host),
        routing: config.vip.routing,
        table_zones: config.aws.table_zones.clone(),
        tables: config.aws.route_tables.clone(),
        create_missing: config.aws.create_missing,
        reconcile_interval: config.aws.reconcile,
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
pub fn settings(config: &Config, me: Incarnation, local_host: &LocalHostInfo) -> MemberSettings {
    let lifetime = config.vip.lifetime_s;
    MemberSettings {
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
        reloadable: reloadable_settings(config, local_host),
    }
}

/// Returns this member's description from the configuration file. If no zone is configured, uses the zone from IMDS.
fn own_description(config: &Config, local_host: &LocalHostInfo) -> MemberDescription {
    let zone = Some(local_host.zone.clone()).filter(|zone| !zone.is_empty());
    let mut own = config.own();
    own.zone = own.zone.or(zone);
    own
}

/// The metric label for a call that was cancelled in flight because the lease expired. Part of the request may already
/// have been sent. In contrast, the labels of [`GateRefusalReason`] mean that nothing was sent.
pub const DROPPED_CALL_LABEL: &str = "dropped";

/// How often the report is rebuilt while the member is idle, to keep its age fields current. This is
/// twice per report interval. Rebuilding it is the most expensive part of a tick, so it is not done every time.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(500);

impl<C: Cloud, N: VipInterface> EngineDriver<C, N> {
    pub fn new(
        adapters: DriverAdapters<C, N>,
        engine: Engine,
        readiness: watch::Sender<MemberReadiness>,
    ) -> Self {
        let fences: Vec<&str> = GateRefusalReason::VARIANTS
            .iter()
            .map(GateRefusalReason::into_str)
            .chain([DROPPED_CALL_LABEL])
            .collect();
        adapters.metrics.start_at_zero(&cause::counted_metric_labels(), &fences);
        Self {
            adapters,
            engine,
            requests: PendingOperatorRequests::default(),
            last_reports: BTreeMap::new(),
            wire_reports: ReceivedReports::new(),
            exits: BTreeMap::new(),
            readiness,
            was_in_service: false,
            exit: None,
            reports_due: clock::now(),
            published_at: clock::now(),
            was_quarantined_when_published: false,
            state_logged_at: clock::now(),
            waiting_move_target: None,
            held_move_log: HeldMoveLog::default(),
            part_log: ServiceChangeLog::default(),
            recent_choices: RecentMoveTargetChoices::default(),
            verdict_log: ChangeLogLimiter::default(),
            outages: OutageRecorder::default(),
            absences: AbsenceRecorder::default(),
            verdict_due: clock::now(),
            verdict_paused_until: clock::now(),
            frozen_since: None,
            reset_total: 0,
            majority_loss: ProblemDebouncer::default(),
            silent_members: BTreeMap::new(),
            failure_log: AdapterFailureLog::default(),
            renewal_faults: Arc::default(),
            unmeasured_move: None,
            lease_minimum: RemainingLeaseMinimum::default(),
        }
    }

    /// Runs the event loop until the member has shut down.
    pub async fn run(mut self, mut inputs: DriverInputs) {
        // Read the addresses before the first report is sent, because the owner forwards only to members that have the
        // address.
        let present = inputs.present_addresses.borrow_and_update().clone();
        self.step(Event::Addresses(present));
        self.refresh_published_state();
        let mut updates = inputs.updates(&self.adapters.consensus, self.adapters.haproxy_cfg.clone());
        let mut wake = self.engine.next_wakeup(clock::now());
        loop {
            self.adapters.loop_counter.increment();
            let event = tokio::select! {
                biased;
                Some(event) = inputs.events.recv() => event,
                Some(update) = updates.next() => self.on_update(update),
                // No number of queries may delay a tick.
                () = runtime::sleep(wake.since(clock::now())) => Event::Tick,
                Some(query) = inputs.queries.recv() => match self.on_query(query) {
                    Some(event) => event,
                    None => continue,
                },
            };
            fault!(wait "loop.event");
            self.handle(event);
            if let Some(exit) = self.exit {
                self.record_last_connections();
                return log::log_exit(exit);
            }
            wake = self.engine.next_wakeup(clock::now());
        }
    }

    /// Records the connections that HAProxy's stop is about to end, if the host is shutting down.
    fn record_last_connections(&self) {
        let count = usize::try_from(self.engine.connections_ended_by_shutdown()).unwrap_or(usize::MAX);
        self.adapters.timeline.record_reset(count, "its host has shut down".to_owned());
    }

    /// Passes `event` to the engine and publishes the resulting state. If the other members' reports have changed, the
    /// engine gets those changes first.
    fn handle(&mut self, event: Event) {
        // A fast path for heartbeat responses, which are the most frequent events.
        if is_heartbeat_response(&event) {
            if self.step(event) {
                self.refresh_published_state();
            }
            return;
        }
        let now = clock::now();
        let mut events = Vec::new();
        let mut is_news = !matches!(event, Event::Tick);
        if now >= self.reports_due {
            let deadlines = self.wire_reports.values().map(|(at, _)| *at + REPORT_TIMEOUT);
            self.reports_due = deadlines.filter(|at| *at > now).min().unwrap_or(vipd_model::Time::MAX);
            events = self.collect_peer_events();
        }
        // A report's step does all that a tick would do.
        if is_news || events.is_empty() {
            events.push(event);
        }
        for event in events {
            is_news |= self.step(event);
        }
        if is_news || now.since(self.published_at) >= PUBLISH_INTERVAL || self.is_readiness_outdated(now) {
            self.refresh_published_state();
        }
        self.watch_clients();
        self.log_state();
    }

    /// Runs one step and carries out its effects. Returns whether the report may need an update.
    fn step(&mut self, event: Event) -> bool {
        let now = StepTime { time: clock::now(), wall: clock::wall() };
        self.lease_minimum.sample(now.time, self.engine.open_permit().map(|p| p.deadline()));
        let is_heartbeat = is_heartbeat_response(&event);
        // Discard any exit that an earlier step requested. `handle` may run several steps, and a later step may find a
        // reason to keep running.
        self.exit = None;
        self.failure_log.observe(&event);
        self.watch_event(now.time, &event);
        let effects = self.engine.step(now, event);
        // A change of the parts comes first in the journal, because it may be the reason for a move in the same step.
        if effects.contains(&Effect::PublishReport) {
            self.part_log.log_changes(now.time, &self.engine);
        }
        let may_change_report = effects
            .iter()
            .any(|effect| !is_heartbeat || matches!(effect, Effect::PublishReport | Effect::Notify(_)));
        effects.into_iter().for_each(|effect| self.carry_out(effect));
        may_change_report
    }

    /// Returns true if this member may not vote yet after its start (the quarantine), or if its relay is still
    /// starting. Other members do not hand over to it during that time.
    fn has_just_started(&self) -> bool {
        self.adapters.consensus.in_quarantine() || self.engine.is_relay_starting(clock::now())
    }

    fn refresh_published_state(&mut self) {
        self.published_at = clock::now();
        self.was_quarantined_when_published = self.has_just_started();
        self.publish();
    }

    /// Whether the published readiness is stale. Time alone can change it, for example when a lease expires.
    fn is_readiness_outdated(&self, now: vipd_model::Time) -> bool {
        let published = self.readiness.borrow();
        let view = self.status_view();
        (published.is_ready, published.is_owner) != (view.has_quorum(), self.engine.is_owner_with_lease(now))
            || published.not_in_service != view.not_in_service()
            || self.was_quarantined_when_published != view.is_quarantined
    }

    fn on_update(&mut self, update: DriverInputUpdate) -> Event {
        match update {
            DriverInputUpdate::Applied(applied) => {
                Event::Applied { ledger: applied.ledger, index: applied.index }
            }
            DriverInputUpdate::Addresses(present) => Event::Addresses(present),
            DriverInputUpdate::Interface(is_there) => self.on_interface_change(is_there),
            DriverInputUpdate::Config(newer) => self.on_config_reload(newer),
            DriverInputUpdate::Relay(view) => self.on_relay_view(view),
            DriverInputUpdate::Health(checkup) => {
                self.log_health(&checkup.health);
                self.log_busy(&checkup);
                Event::Health(*checkup)
            }
            DriverInputUpdate::Probes(view) => Event::PortsProbed(view),
            DriverInputUpdate::Rollout(position) => Event::Rollout(position),
            DriverInputUpdate::Stop(scope) => scope.map_or(Event::Tick, |scope| self.on_stop(scope)),
            DriverInputUpdate::Reports(reports) => {
                choices::log_new(&self.wire_reports, &reports);
                self.wire_reports = reports;
                self.reports_due = clock::now();
                Event::Tick
            }
        }
    }

    fn on_interface_change(&self, is_there: bool) -> Event {
        let name = &self.adapters.config.config.vip.interface;
        let gone = || format!("its interface {name} is gone or renamed: ip link lists those that are there");
        Event::InterfaceGone((!is_there).then(gone))
    }

    fn on_relay_view(&mut self, view: RelayView) -> Event {
        let before = std::mem::replace(&mut self.reset_total, view.reset_total);
        if view.reset_total > before {
            self.adapters.timeline.record_reset(view.reset_total - before, self.engine.why_connections_end());
        }
        Event::Relay(view)
    }

    fn on_config_reload(&mut self, newer: ActiveConfig) -> Event {
        self.adapters.config = newer;
        Event::ConfigReloaded(reloadable_settings(&self.adapters.config.config, &self.adapters.local_host))
    }

    fn status_view(&self) -> StatusInputs<'_> {
        StatusInputs {
            config: &self.adapters.config.config,
            config_error: self.adapters.config.refused.as_deref(),
            keys_needing_restart: &self.adapters.config.restart,
            start_problem: self.adapters.config.start_problem.as_deref(),
            local_host: &self.adapters.local_host,
            engine: &self.engine,
            wire_reports: &self.wire_reports,
            reports: &self.last_reports,
            exits: &self.exits,
            last_leader_contact: self.adapters.consensus.last_append_at(),
            is_quarantined: self.has_just_started(),
            join_refusal: self.adapters.consensus.not_joined_reason(),
            ledger_problem: self.adapters.consensus.ledger_problem(),
            strays: self.adapters.consensus.strays(),
            lost_data: self.adapters.consensus.lost_data(),
            unresolved_names: dns::failures(),
            now: clock::now(),
            credentials: self.adapters.credentials.as_deref(),
            unmanaged_routes: &self.adapters.unmanaged_routes,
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
                let consensus = self.adapters.consensus.clone();
                let events = self.adapters.events.clone();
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
            Effect::PublishReport => {}
            Effect::Transfer(to) => {
                let consensus = self.adapters.consensus.clone();
                runtime::spawn(async move {
                    if let Err(error) = consensus.transfer_leadership(to).await {
                        tracing::error!(%error, "the transfer was not triggered");
                    }
                });
            }
            Effect::PauseHeartbeats { term, until } => self.adapters.consensus.pause_heartbeats(term, until),
            Effect::Campaign { term, after } => {
                let consensus = self.adapters.consensus.clone();
                runtime::spawn(async move { consensus.campaign(term, after).await });
            }
            Effect::HoldElections(holds) => self.adapters.consensus.hold_elections(holds),
            Effect::ChangeMembership(change) => self.change_membership(change),
            Effect::Respond(id, answer) => {
                self.requests.answer(id, answer, self.engine.ledger(), &self.adapters.timeline)
            }
            Effect::Notify(notice) => self.on_notice(notice),
            Effect::Exit(exit) => self.exit = Some(exit),
        }
    }

    fn change_address<Attempt>(&self, vip: Vip, change: impl FnOnce(N) -> Attempt)
    where
        Attempt: Future<Output = Result<(), NetlinkError>> + Send + 'static,
    {
        let change = change(self.adapters.addresses.clone());
        let events = self.adapters.events.clone();
        runtime::spawn(async move {
            let _ = events.send(address_event(vip, change.await)).await;
        });
    }

    fn renew_address(&self, vip: Vip) {
        let net = self.adapters.addresses.clone();
        let renewals = Arc::clone(&self.renewal_faults);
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

    fn change_membership(&self, change: MembershipChange) {
        let consensus = self.adapters.consensus.clone();
        let events = self.adapters.events.clone();
        runtime::spawn(async move {
            let outcome = consensus.change_membership(change).await;
            // Send the new membership before the outcome, so that `status` already shows it when the operator gets the
            // response.
            let _ = events.send(Event::Raft(consensus.view())).await;
            let _ = events.send(Event::MembersChanged(outcome)).await;
        });
    }

    fn stamp(&self) -> Ec2RequestStamp {
        let epoch = self.engine.ledger().claim.as_ref().map_or_default(|c| c.epoch);
        Ec2RequestStamp { term: self.engine.raft().term, epoch }
    }

    fn read_routes(&self) {
        let cloud = Arc::clone(&self.adapters.cloud);
        let events = self.adapters.events.clone();
        let stamp = self.stamp();
        // Use the time at which `step` requested the read as its start time. The engine and the driver share a clock.
        let started_at = self.engine.read_started_at().unwrap_or_else(clock::now);
        let interfaces = self.engine.serving_interfaces().unwrap_or_default();
        runtime::spawn(async move {
            fault!(wait "loop.look");
            let result = cloud.read_routes(&interfaces, stamp).await;
            let _ = events.send(Event::RoutesRead { asked: started_at, result }).await;
        });
    }

    fn read_zones(&self) {
        let cloud = Arc::clone(&self.adapters.cloud);
        let events = self.adapters.events.clone();
        let stamp = self.stamp();
        runtime::spawn(async move {
            let result = cloud.read_zones(stamp).await;
            let _ = events.send(Event::ZonesRead(result)).await;
        });
    }

    fn swap(&self, swap: RouteSwap, permit: Permit) {
        let cloud = Arc::clone(&self.adapters.cloud);
        let gate = Arc::clone(&self.adapters.gate);
        let events = self.adapters.events.clone();
        let metrics = self.adapters.metrics.clone();
        runtime::spawn(async move {
            let epoch = permit.epoch();
            let call = cloud.swap(swap.clone(), permit, Arc::clone(&gate));
            let outcome = tokio::select! {
                biased;
                outcome = call => outcome,
                // Cancel the call if the lease expires while it is in flight. EC2 may still execute it.
                () = wait_for_lease_end(&gate, permit) => {
                    metrics.count_fenced_call(DROPPED_CALL_LABEL);
                    SwapOutcome::Unknown(CloudError::Dropped { action: swap.action.api_name() })
                }
            };
            if let SwapOutcome::Fenced(why) = &outcome {
                metrics.count_fenced_call(why.into_str());
            }
            log::log_swap_outcome(&swap, &outcome);
            let _ = events.send(Event::Swapped { swap, epoch, outcome }).await;
        });
    }

    fn dry_run(&self, swap: RouteSwap) {
        let cloud = Arc::clone(&self.adapters.cloud);
        let events = self.adapters.events.clone();
        let stamp = self.stamp();
        runtime::spawn(async move {
            let result = cloud.dry_run(swap.clone(), stamp).await;
            if let Err(error) = &result {
                tracing::debug!(table = %swap.route.id(), %error, "EC2 did not confirm a permission by DryRun");
            }
            let _ = events.send(Event::DryRunEnded { swap, result }).await;
        });
    }

    fn on_query(&mut self, query: DriverQuery) -> Option<Event> {
        match query {
            DriverQuery::Status(reply) => {
                let _ = reply.send(self.status_view().status());
                None
            }
            DriverQuery::Gauges(reply) => {
                let _ = reply.send(self.gauges());
                None
            }
            DriverQuery::History(limit, reply) => {
                let _ = reply.send(self.status_view().history(limit, &self.adapters.timeline));
                None
            }
            DriverQuery::Timeline(theirs, reply) => {
                self.adapters.timeline.merge(theirs);
                let _ = reply.send(self.adapters.timeline.to_proto());
                None
            }
            DriverQuery::Request { operator, action, pause_policy, is_forced, wait, reply } => {
                let id = self.requests.add(operator, &action, is_forced, self.engine.ledger(), reply);
                Some(Event::Requested(ControlRequest {
                    id,
                    action,
                    pause_policy,
                    is_forced,
                    deadline: clock::now() + wait,
                }))
            }
        }
    }

    fn on_stop(&self, scope: StopScope) -> Event {
        if !self.engine.is_stopping() {
            match scope {
                StopScope::Restart => tracing::info!("stopping for a restart"),
                StopScope::Daemon => tracing::info!("stopping"),
                StopScope::Host => {
                    tracing::info!("stopping with the host: vipd stays until its last clients are gone")
                }
            }
        }
        Event::StopSignaled(scope)
    }
}

/// Returns true if `event` is a heartbeat response. These renew the lease, but change no other published state.
fn is_heartbeat_response(event: &Event) -> bool {
    matches!(event, Event::Acknowledged { .. })
}

/// Converts the result of an address change into an event for the engine.
fn address_event(vip: Vip, result: Result<(), NetlinkError>) -> Event {
    match result {
        Err(error @ NetlinkError::Timeout(_)) => Event::AddressTimedOut { vip, error: error.to_string() },
        result => Event::AddressTried { vip, error: result.err().map(|error| error.to_string()) },
    }
}

/// Waits until the gate closes for the term and claim of `permit`. This may be later than the permit's own deadline,
/// because each acknowledgement extends the lease.
async fn wait_for_lease_end(gate: &Gate, permit: Permit) {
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

    /// A reload calls `reloadable_settings` with the new configuration, but with the `LocalHostInfo` from startup.
    #[test]
    fn a_reloaded_zone_replaces_the_initial_one() {
        let text = "cluster = 'edge'\nmember = 'az-a'\npeer.listen = '10.0.1.10:7400'\ntls.insecure = true\n\
                    vip.addresses = ['192.168.77.10/32']\naws.route_tables = ['rtb-0a']\n\
                    members = [{ name = 'az-a', peer = '10.0.1.10:7400', zone = 'eu-west-1b' }]";
        let config = Config::parse(text.as_bytes(), "vipd.toml", None).expect("a configuration");
        let at_start =
            LocalHostInfo { zone: "eu-west-1a".into(), zone_id: None, eni: None, instance_type: None };
        assert_eq!(
            reloadable_settings(&config, &at_start).own_description.zone.as_deref(),
            Some("eu-west-1b")
        );
    }
}
