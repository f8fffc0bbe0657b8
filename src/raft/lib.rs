//! The Raft group, built on openraft. No other library refers to openraft or sled.
//!
//! Invariant: a member acknowledges only what is on its disk, and does not vote while it has promised not to.
//!
//! ```text
//!   driver        --propose, transfer, change--> Consensus       --> openraft
//!   openraft      --append, vote, snapshot-----> RaftPeerNetwork --gRPC--> other members
//!   other members --gRPC-----------------------> PeerService     --> openraft
//!   other members --lifelines------------------> LifelineAcceptor
//!   openraft      --log, vote, snapshot--------> RaftStore (sled and fdatasync)
//!
//!   driver <-- Event::Acknowledged   RaftPeerNetwork: an append was acknowledged
//!          <-- Event::Raft           Consensus::watch: role, term, leader or membership have changed
//!          <-- Event::LeaderDied     maintain_lifeline: this member's lifeline to the leader has ended
//!          <-- AppliedLedger         LedgerStateMachine: the ledger after each batch of entries
//! ```

#![warn(unreachable_pub)]

mod change;
mod clones;
pub mod codec;
mod contacts;
mod delegated;
mod diverged;
mod form;
#[cfg(debug_assertions)]
pub mod fuzz;
mod join;
pub mod lifeline;
mod links;
mod lost_data;
mod network;
mod quarantine;
mod removed;
mod reports;
mod reverted;
mod secrets;
mod serve;
#[cfg(vipd_sim)]
pub mod simulated;
pub mod store;
mod takeover;
pub mod types;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftLogStorage;
use openraft::{ServerState, SnapshotPolicy, StepDownPolicy};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};

pub use clones::{StrayHost, StrayHostKind};
pub use delegated::{DelegatedRequest, DelegationError, OperatorIdentity};
pub use lifeline::{LifelineAcceptor, LifelineEnd, OpenLifeline};
pub use reports::{MemberReportExchange, REPORT_MAX_BYTES, ReceivedReports, truncate_report};
pub use serve::PeerService;

use self::clones::CloneDetector;
use self::contacts::RaftContactTimes;
use self::form::ClusterDiscoveryOutcome;
use self::lifeline::LifelineRegistry;
#[cfg(vipd_sim)]
pub use links::direct;
pub use links::{ConnectionRenewalAges, GrpcChannel, GrpcDialer, PeerCallError, PeerDialer};

use self::links::PeerConnectionPool;
pub use self::lost_data::DataLossKind;
use self::lost_data::DataLossTracker;
use self::quarantine::Quarantine;
use self::store::{AppliedLedger, DurableMemberState, LedgerStateMachine, StoreError};
use self::types::{MembershipNode, Raft, TypeConfig};
use vipd_api::proto;
use vipd_config::{Config, MemberDescription, RaftTiming};
use vipd_engine::decide::{
    Event, Gate, LocalVoter, MembershipChange, Promise, RaftRole, RaftView, RequestRefusal,
};
use vipd_engine::ledger::LedgerCommand;
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Incarnation, Name, Term, Time, millis};
use vipd_runtime as runtime;
use vipd_runtime::clock;
use vipd_runtime::log_limit::RequestLogLimiter;

/// The number of log entries between two snapshots. The ledger is small, and a move writes about five entries.
const ENTRIES_PER_SNAPSHOT: u64 = 500;

/// Why the cluster could not be started.
#[derive(Debug, thiserror::Error)]
pub enum RaftStartError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("Raft's settings: {0}")]
    Settings(String),
    #[error("Raft did not start: {0}")]
    Raft(String),
}

/// Why a proposal was not confirmed. The command may still be committed later.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    #[error("no majority committed it within {0:?}")]
    Timeout(Duration),
    #[error("{0}")]
    Raft(String),
}

/// Handles an operator's request that another member has delegated to this one.
pub type DelegationHandler =
    Box<dyn Fn(DelegatedRequest) -> BoxFuture<'static, DelegatedResponse> + Send + Sync>;
pub type DelegatedCommand = proto::forward_request::Verb;
pub type DelegatedResponse = proto::forward_response::Answer;

/// The state shared by the outgoing transport and the peer server. Each component, such as `RaftContactTimes` or `CloneDetector`,
/// keeps its fields private and changes them only through its own methods. The methods of `SharedRaftState` connect these
/// components to openraft.
pub struct SharedRaftState {
    cluster: Name,
    name: Name,
    incarnation: Incarnation,
    /// The members in the configuration file. This member contacts them while it has no Raft membership yet.
    configured_members: Vec<MemberDescription>,
    lease_ms: u64,
    round_trip_limit: Duration,
    store: Arc<dyn DurableMemberState>,
    raft: OnceLock<Raft>,
    connections: PeerConnectionPool,
    gate: Arc<Gate>,
    events: mpsc::Sender<Event>,
    reports: MemberReportExchange,
    contact_times: RaftContactTimes,
    /// This member's promise to the leader not to vote for another candidate.
    promise: Mutex<Promise>,
    lifelines: LifelineRegistry,
    quarantine: Quarantine,
    own_membership: removed::OwnMembershipStatus,
    applied: watch::Receiver<AppliedLedger>,
    /// Wakes [`Consensus::watch`] when the `RaftView` changes for a reason outside openraft, such as news of this member's
    /// removal.
    view_changed: Notify,
    rollback_detector: reverted::DataRollbackDetector,
    rebuild: diverged::LedgerRebuild,
    lost_data: DataLossTracker,
    clone_detector: CloneDetector,
    membership_lock: tokio::sync::Mutex<()>,
    delegation_handler: OnceLock<DelegationHandler>,
    log_limiter: RequestLogLimiter,
    /// A human-readable reason why this member is still waiting to find or join a cluster.
    wait_reason: Arc<watch::Sender<String>>,
}

impl SharedRaftState {
    fn envelope(&self, to: Incarnation) -> proto::Envelope {
        proto::Envelope {
            cluster: self.cluster.to_string(),
            group: self.store.group().map_or_default(|g| g.to_bytes()),
            from: self.incarnation.0,
            to: to.0,
            saved: self.store.saved_changes(),
            known: self.rollback_detector.saved_count(to),
        }
    }

    fn hello_response(&self) -> proto::HelloResponse {
        proto::HelloResponse {
            cluster: self.cluster.to_string(),
            member: self.name.to_string(),
            incarnation: self.incarnation.0,
            group: self.store.group().map_or_default(|g| g.to_bytes()),
            members: form::format_member_list(&self.configured_members),
            // Members exchange `Hello` before Raft has started, so only the stored log can show that a cluster exists.
            founded: !self.store.log_is_empty(),
        }
    }

    fn is_founder(&self) -> bool {
        self.configured_members.first().is_some_and(|m| m.name == self.name)
    }

    /// Calls `decide` with what the fence needs to know for a vote or a campaign.
    fn with_local_voter<T>(&self, decide: impl FnOnce(&LocalVoter<'_>) -> T) -> T {
        let permit = self.gate.current();
        let promise = self.promise.lock();
        decide(&LocalVoter {
            now: clock::now(),
            promise: &promise,
            quarantined_until: self.quarantine.until(),
            permit,
        })
    }

    /// Returns all nodes in the membership, including learners.
    fn nodes(&self) -> BTreeMap<Incarnation, MembershipNode> {
        let Some(raft) = self.raft.get() else { return BTreeMap::new() };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.nodes().map(|(id, node)| (Incarnation(*id), node.clone())).collect()
    }

    /// Looks up an incarnation in the membership, and returns its node.
    fn node(&self, of: Incarnation) -> Option<MembershipNode> {
        let metrics = self.raft.get()?.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.nodes().find(|(id, _)| **id == of.0).map(|(_, node)| node.clone())
    }

    fn other_nodes(&self) -> Vec<(Incarnation, MembershipNode)> {
        self.nodes().into_iter().filter(|(id, _)| *id != self.incarnation).collect()
    }

    fn leader(&self) -> Option<Incarnation> {
        self.raft.get()?.server_metrics().borrow_watched().current_leader.map(Incarnation)
    }

    fn is_voter(&self) -> bool {
        self.raft.get().is_some_and(|raft| raft.voter_ids().any(|id| id == self.incarnation.0))
    }
}

/// This member's handle to the running Raft group.
#[derive(Clone)]
pub struct Consensus {
    shared: Arc<SharedRaftState>,
    raft: Raft,
}

/// A member that has not found its cluster yet. It serves the peer port, so that the members find each other.
pub struct StartingConsensus<S> {
    log: S,
    snapshot_every: u64,
    shared: Arc<SharedRaftState>,
    timing: RaftTiming,
    /// When this process started. The quarantine is measured from this time, because the previous process cannot have
    /// granted a lease any later.
    process_started_at: Time,
    state_machine: LedgerStateMachine,
}

impl<S: RaftLogStorage<TypeConfig> + DurableMemberState + Clone> StartingConsensus<S> {
    /// Prepares this member to start Raft. It connects to the other members through `dial`, and sends events such as
    /// acknowledged appends to `events`.
    pub fn new(
        config: &Config,
        log: S,
        dial: Arc<dyn PeerDialer>,
        gate: Arc<Gate>,
        events: mpsc::Sender<Event>,
    ) -> Result<Self, RaftStartError> {
        Self::with_renewal(config, log, dial, gate, events, ConnectionRenewalAges::DEFAULT)
    }

    /// Like [`new`](Self::new), but replaces connections at the ages given in `renewal`.
    pub fn with_renewal(
        config: &Config,
        log: S,
        dial: Arc<dyn PeerDialer>,
        gate: Arc<Gate>,
        events: mpsc::Sender<Event>,
        renewal: ConnectionRenewalAges,
    ) -> Result<Self, RaftStartError> {
        let store: Arc<dyn DurableMemberState> = Arc::new(log.clone());
        let state_machine = LedgerStateMachine::new(Arc::clone(&store))?;
        let greeting = proto::HelloRequest {
            cluster: config.cluster.to_string(),
            member: config.member.to_string(),
            incarnation: store.incarnation().0,
        };
        let shared = SharedRaftState {
            cluster: config.cluster.clone(),
            name: config.member.clone(),
            incarnation: store.incarnation(),
            configured_members: config.members.clone(),
            lease_ms: millis(config.timing.lease()),
            round_trip_limit: config.timing.round_trip_limit(),
            rebuild: diverged::LedgerRebuild::new(store.has_dropped_log()),
            store,
            raft: OnceLock::new(),
            connections: PeerConnectionPool::new(dial, greeting, renewal),
            gate,
            events,
            reports: MemberReportExchange::default(),
            contact_times: RaftContactTimes::new(config.timing.election_min),
            promise: Mutex::default(),
            lifelines: LifelineRegistry::default(),
            quarantine: Quarantine::new(config.timing.quarantine()),
            own_membership: removed::OwnMembershipStatus::default(),
            applied: state_machine.applied(),
            view_changed: Notify::new(),
            rollback_detector: reverted::DataRollbackDetector::default(),
            lost_data: DataLossTracker::default(),
            clone_detector: CloneDetector::new(clock::now()),
            membership_lock: tokio::sync::Mutex::default(),
            delegation_handler: OnceLock::new(),
            log_limiter: RequestLogLimiter::default(),
            wait_reason: Arc::new(watch::Sender::new("vipd has just started".to_owned())),
        };
        Ok(Self {
            log,
            snapshot_every: ENTRIES_PER_SNAPSHOT,
            shared: Arc::new(shared),
            timing: config.timing,
            process_started_at: clock::now(),
            state_machine,
        })
    }

    /// Sets the number of log entries between two snapshots. The same number of old entries is kept after each
    /// snapshot.
    pub fn snapshot_every(self, entries: u64) -> Self {
        Self { snapshot_every: entries, ..self }
    }

    /// The service on the peer port.
    pub fn service(&self) -> proto::peer_server::PeerServer<PeerService> {
        proto::peer_server::PeerServer::new(PeerService(Arc::clone(&self.shared)))
            .max_decoding_message_size(links::MESSAGE_MAX)
            .max_encoding_message_size(links::MESSAGE_MAX)
    }

    /// The handler of lifelines on the peer port.
    pub fn lifeline_acceptor(&self) -> LifelineAcceptor {
        LifelineAcceptor(Arc::clone(&self.shared))
    }

    /// Returns the watch channel that explains why this member has no cluster yet. The caller may publish its own
    /// explanation there.
    pub fn wait_reason(&self) -> Arc<watch::Sender<String>> {
        Arc::clone(&self.shared.wait_reason)
    }

    /// Discovers an existing cluster or founds a new one, then starts Raft. While there is no cluster, it waits and logs
    /// the reason.
    pub async fn start(self) -> Result<Consensus, RaftStartError> {
        let shared = self.shared;
        let mut log = self.log;
        let fresh = shared.store.is_fresh();
        // Persist the longest lease duration before granting any lease, because it determines the length of the
        // quarantine after the next start (FENCING.md, hole 3).
        let stored = if mutant::on(Mutant::LongestLease) { 0 } else { shared.store.longest_lease_ms() };
        let longest = stored.max(shared.lease_ms);
        shared.store.raise_longest_lease_ms(shared.lease_ms).await?;
        let quarantine =
            if fresh { Duration::ZERO } else { self.timing.quarantine_for(Duration::from_millis(longest)) };
        let until = self.process_started_at + quarantine;
        shared.quarantine.set_end(until);

        let found = form::find_cluster(&shared, shared.store.log_is_empty()).await?;
        shared.wait_reason.send_replace(String::new());
        let settings = Arc::new(build_raft_config(&shared, &self.timing, self.snapshot_every)?);
        let factory = network::PeerNetworkFactory(Arc::clone(&shared));
        let raft = Raft::new(shared.incarnation.0, settings, factory, log.clone(), self.state_machine)
            .await
            .map_err(|e| RaftStartError::Raft(e.to_string()))?;
        // This cannot fail, because `shared.raft` is set nowhere else.
        let _ = shared.raft.set(raft.clone());
        runtime::spawn(quarantine::enable_elections_after(Arc::clone(&shared), until));
        if let ClusterDiscoveryOutcome::Founder(nodes) = found {
            // Persist an initial vote before writing the first log entry (FENCING.md, hole 8).
            let nobody = types::Vote::new(0, shared.incarnation.0);
            log.save_vote(&nobody).await.map_err(|e| RaftStartError::Raft(e.to_string()))?;
            raft.initialize(nodes).await.map_err(|e| RaftStartError::Raft(e.to_string()))?;
        } else {
            runtime::spawn(join::ask_until_joined(Arc::clone(&shared)));
        }
        runtime::spawn(reverted::recover_from_rollback(Arc::clone(&shared)));
        runtime::spawn(reports::run(Arc::clone(&shared)));
        runtime::spawn(store::monitor_disk(Arc::clone(&shared.store), shared.events.clone()));
        runtime::spawn(lifeline::maintain_lifeline(Arc::clone(&shared)));
        Ok(Consensus { shared, raft })
    }
}

fn build_raft_config(
    shared: &SharedRaftState,
    timing: &RaftTiming,
    snapshot_every: u64,
) -> Result<openraft::Config, RaftStartError> {
    let settings = openraft::Config {
        cluster_name: shared.cluster.to_string(),
        heartbeat_interval: millis(timing.heartbeat),
        election_timeout_min: millis(timing.election_min),
        election_timeout_max: millis(timing.election_max),
        enable_pre_vote: Some(true),
        // Disabled, because a restarted leader would otherwise campaign during its quarantine (FENCING.md, hole 2).
        enable_leader_restore: Some(false),
        removed_leader_step_down: StepDownPolicy::Never,
        enable_elect: false,
        // A member may go on with an older copy of its log (`reverted.rs`), or without one (`diverged.rs`).
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_every),
        max_in_snapshot_log_to_keep: snapshot_every,
        ..openraft::Config::default()
    };
    settings.validate().map_err(|e| RaftStartError::Settings(e.to_string()))
}

impl Consensus {
    pub fn incarnation(&self) -> Incarnation {
        self.shared.incarnation
    }

    /// Returns the `host:port` address of each other member. Returns `None` until this member has joined, because until
    /// then its copy of the membership may be outdated or missing.
    pub fn peer_addresses(&self) -> Option<BTreeMap<Name, String>> {
        let view = self.view();
        let others = view.members().filter(|(_, member)| member.name != self.shared.name);
        let addresses = others.map(|(_, member)| (member.name.clone(), member.peer.clone()));
        (view.nodes.contains_key(&self.shared.incarnation) || view.removal_index.is_some())
            .then(|| addresses.collect())
    }

    /// Waits until this member has abandoned its data directory or its log. The process then has to restart.
    pub fn wait_until_abandoned(&self) -> impl Future<Output = ()> + Send + use<> {
        self.shared.rollback_detector.wait_until_abandoned()
    }

    /// Returns true while this member is in quarantine, and so may neither vote nor lead (FENCING.md, hole 2).
    pub fn in_quarantine(&self) -> bool {
        self.shared.quarantine.is_active()
    }

    /// Returns this member's own report and the reports received from the other members.
    pub fn reports(&self) -> &MemberReportExchange {
        &self.shared.reports
    }

    /// Returns a receiver for the ledger, which is updated after each batch of entries is applied.
    pub fn applied(&self) -> watch::Receiver<AppliedLedger> {
        self.shared.applied.clone()
    }

    /// Appends `command` to the log, if this member is the leader. The ledger reflects the command once it is applied.
    pub async fn propose(&self, command: LedgerCommand, deadline: Duration) -> Result<(), ProposeError> {
        codec::encode_command(&command).map_err(|e| ProposeError::Raft(e.to_string()))?;
        match runtime::timeout(deadline, self.raft.client_write(command)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(ProposeError::Raft(error.to_string())),
            Err(_) => Err(ProposeError::Timeout(deadline)),
        }
    }

    /// Sets the handler of requests that other members delegate. Call it once.
    pub fn set_delegation_handler(&self, delegation_handler: DelegationHandler) {
        let _ = self.shared.delegation_handler.set(delegation_handler);
    }

    /// Delegates an operator's request to the leader.
    pub async fn delegate(
        &self,
        verb: DelegatedCommand,
        who: &OperatorIdentity,
        deadline: Duration,
    ) -> Result<DelegatedResponse, DelegationError> {
        if self.shared.own_membership.removed_at().is_some() {
            return Err(DelegationError::NotSent);
        }
        let leader =
            self.view().leader.filter(|l| *l != self.shared.incarnation).ok_or(DelegationError::NotSent)?;
        let node = self.shared.nodes().remove(&leader).ok_or(DelegationError::NotSent)?;
        self.forward(leader, &node, verb, who, deadline).await
    }

    /// Returns the names of the other members, including learners.
    pub fn other_member_names(&self) -> Vec<Name> {
        self.shared.other_nodes().into_iter().filter_map(|(_, node)| node.name.parse().ok()).collect()
    }

    /// Sends a request to one other member.
    pub async fn send_to_member(
        &self,
        name: &Name,
        verb: DelegatedCommand,
        who: &OperatorIdentity,
        deadline: Duration,
    ) -> Result<DelegatedResponse, DelegationError> {
        let other = self.shared.other_nodes().into_iter().find(|(_, node)| node.name == name.as_str());
        let (id, node) = other.ok_or(DelegationError::NotSent)?;
        self.forward(id, &node, verb, who, deadline).await
    }

    async fn forward(
        &self,
        to: Incarnation,
        node: &MembershipNode,
        verb: DelegatedCommand,
        who: &OperatorIdentity,
        deadline: Duration,
    ) -> Result<DelegatedResponse, DelegationError> {
        let request = proto::ForwardRequest {
            envelope: Some(self.shared.envelope(to)),
            verb: Some(verb),
            who: who.name.clone(),
            role: who.role.clone(),
        };
        let answer = self
            .shared
            .connections
            .call(&node.name, &node.peer, deadline, |mut c| async move { c.forward(request).await })
            .await;
        let answer = answer.map_err(|error| {
            tracing::debug!(member = %node.name, %error, "a request was not answered");
            if error.is_unsent() {
                DelegationError::NotSent
            } else {
                DelegationError::OutcomeUnknown(node.name.clone())
            }
        })?;
        // The field can be `None` if a newer vipd has sent a kind of answer that this version does not know.
        answer.answer.ok_or_else(|| DelegationError::OutcomeUnknown(node.name.clone()))
    }

    /// Starts a leadership transfer. The target `to` campaigns, and the voters drop their leases for this leader.
    pub async fn transfer_leadership(&self, to: Incarnation) -> Result<(), ProposeError> {
        self.raft.trigger().transfer_leader(to.0).await.map_err(|e| ProposeError::Raft(e.to_string()))
    }

    /// Stops this member from sending appends in `term` until the given time.
    pub fn pause_heartbeats(&self, term: Term, until: Time) {
        self.shared.contact_times.pause_heartbeats(term, until);
    }

    /// While `holds` is true, this member starts no election. It still votes, and takes over in a transfer.
    pub fn hold_elections(&self, holds: bool) {
        self.shared.contact_times.hold_elections(holds);
    }

    /// Starts a campaign because the leader of `term` has exited. `after` is the delay before the first vote request.
    pub async fn campaign(&self, term: Term, after: Duration) {
        self.shared.campaign(term, after).await;
    }

    /// The number of lifelines to and from this member.
    pub fn lifeline_count(&self) -> usize {
        self.shared.lifelines.count()
    }

    /// The time at which this member last accepted an append from a leader.
    pub fn last_append_at(&self) -> Option<Time> {
        Some(self.shared.contact_times.last_append_at()).filter(|at| *at > Time::default())
    }

    /// Changes the membership, if this member leads.
    pub async fn change_membership(&self, change: MembershipChange) -> Result<(), RequestRefusal> {
        change::apply_change(&self.shared, change).await
    }

    /// Returns the reason why this member has not been added to the cluster yet, or an empty string once it has joined.
    pub fn not_joined_reason(&self) -> String {
        if self.shared.clone_detector.is_clone() {
            return self.shared.clone_reason();
        }
        self.shared.wait_reason.borrow().clone()
    }

    /// The cluster's random id. It is the key of the checksum of `haproxy.cfg`, so a status must not show it.
    pub fn cluster_id(&self) -> Option<vipd_model::ClusterId> {
        self.shared.store.group()
    }

    /// Returns why this member's ledger stays different from the leader's.
    pub fn ledger_problem(&self) -> Option<String> {
        if self.raft.is_leader() { None } else { self.shared.rebuild.failure() }
    }

    /// Returns the hosts that claim to be a member but are not at that member's address.
    pub fn strays(&self) -> Vec<StrayHost> {
        self.shared.clone_detector.strays(clock::now())
    }

    /// Returns the members that are running without their data, and have asked this member for help.
    pub fn lost_data(&self) -> BTreeMap<Name, DataLossKind> {
        self.shared.lost_data.recent(clock::now(), &self.shared.nodes())
    }

    /// Returns the current state of Raft.
    pub fn view(&self) -> RaftView {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = &metrics.membership_config;
        let nodes = membership.nodes().filter_map(|(id, n)| Some((Incarnation(*id), n.member()?))).collect();
        let configs = membership.get_joint_config().iter();
        RaftView {
            role: match metrics.state {
                // Report a new leader as a candidate until its own vote is on disk, because it accepts no proposals
                // before then.
                ServerState::Leader if metrics.current_leader == Some(self.shared.incarnation.0) => {
                    RaftRole::Leader
                }
                ServerState::Leader => RaftRole::Candidate,
                ServerState::Candidate => RaftRole::Candidate,
                ServerState::Follower => RaftRole::Follower,
                ServerState::Learner | ServerState::Shutdown => RaftRole::Learner,
            },
            term: Term(metrics.vote.leader_id.term),
            leader: metrics.current_leader.map(Incarnation),
            voter_sets: configs.map(|c| c.iter().map(|id| Incarnation(*id)).collect()).collect(),
            has_uncommitted_voters: metrics.state.is_leader()
                && metrics.committed_membership_config.get_joint_config() != membership.get_joint_config(),
            nodes,
            membership_version: removed::membership_version(membership),
            removal_index: self.shared.own_membership.removed_at().map(|at| at - 1),
            last_index: self.raft.data_metrics().borrow_watched().last_log.map_or(0, |id| id.index),
            last_append_at: self.last_append_at(),
            campaigned_at: self.shared.contact_times.campaigned_at(),
        }
    }

    /// Sends a `RaftView` to the driver now, and again whenever Raft's role, term, leader or membership change. The
    /// future resolves to an error message when Raft has stopped.
    pub fn watch(&self) -> impl Future<Output = String> + Send + use<> {
        let this = self.clone();
        async move {
            let mut changes = this.raft.server_metrics();
            let mut before = RaftView::default();
            loop {
                this.shared.update_own_membership();
                let view = this.view();
                this.shared.contact_times.note_role(&before, &view);
                before = view.clone();
                if this.shared.events.send(Event::Raft(view)).await.is_err() {
                    return "the driver has stopped".to_owned();
                }
                let ended = tokio::select! {
                    changed = changes.changed() => changed.is_err(),
                    () = this.shared.view_changed.notified() => false,
                };
                if ended {
                    let state = this.raft.metrics().borrow_watched().running_state.clone();
                    return state.err().map_or_else(|| "Raft has stopped".to_owned(), |e| e.to_string());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
