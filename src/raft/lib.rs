//! The Raft group, built on openraft. No other library refers to openraft or sled.
//!
//! Invariant: a member acknowledges only what is on its disk, and does not vote while it has promised not to.
//!
//! ```text
//!   driver        --propose, transfer, change--> Consensus       --> openraft
//!   openraft      --append, vote, snapshot-----> Network     --gRPC--> other members
//!   other members --gRPC-----------------------> PeerService --> openraft
//!   other members --lifelines------------------> Lifelines
//!   openraft      --log, vote, snapshot--------> Store (sled and fdatasync)
//!
//!   driver <-- Event::Acknowledged   Network: an append was acknowledged
//!          <-- Event::Raft           Consensus::watch: role, term, leader or membership have changed
//!          <-- Event::LeaderDied     lifeline::keep: this member's lifeline to the leader has ended
//!          <-- Applied               LedgerStateMachine: the ledger after each batch of entries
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

pub use clones::{Stray, StrayKind};
pub use delegated::{Delegated, Unanswered, Who};
pub use lifeline::{End, Held, Lifelines};
pub use reports::{Heard, REPORT_MAX_BYTES, Reports, truncate_report};
pub use serve::PeerService;

use self::clones::Clones;
use self::contacts::Contacts;
use self::form::Found;
use self::lifeline::Registry;
#[cfg(vipd_sim)]
pub use links::direct;
pub use links::{CallError, Carrier, Dial, GrpcDialer, Renewal};

use self::links::Links;
pub use self::lost_data::DataLoss;
use self::lost_data::LostData;
use self::quarantine::Quarantine;
use self::store::{Applied, DurableState, LedgerStateMachine, StoreError};
use self::types::{Node, Raft, TypeConfig};
use vipd_api::proto;
use vipd_config::{Config, Member, Timing};
use vipd_engine::decide::{Change, Event, Gate, Promise, RaftView, Refusal, Role, Voter};
use vipd_engine::ledger::Command;
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Incarnation, Name, Term, Time, millis};
use vipd_runtime as runtime;
use vipd_runtime::clock;
use vipd_runtime::log_limit::Refusals;

/// The number of log entries between two snapshots. The ledger is small, and a move writes about five entries.
const SNAPSHOT_EVERY: u64 = 500;

/// Why the cluster could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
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
pub type DelegationHandler = Box<dyn Fn(Delegated) -> BoxFuture<'static, Answer> + Send + Sync>;
pub type Verb = proto::forward_request::Verb;
pub type Answer = proto::forward_response::Answer;

/// The state shared by the outgoing transport and the peer server. Each component, such as `Contacts` or `Clones`,
/// keeps its fields private and changes them only through its own methods. The methods of `Shared` connect these
/// components to openraft.
pub struct Shared {
    cluster: Name,
    name: Name,
    me: Incarnation,
    /// The members in the configuration file. This member contacts them while it has no Raft membership yet.
    members: Vec<Member>,
    lease_ms: u64,
    round_trip_limit: Duration,
    store: Arc<dyn DurableState>,
    raft: OnceLock<Raft>,
    links: Links,
    gate: Arc<Gate>,
    events: mpsc::Sender<Event>,
    reports: Reports,
    contacts: Contacts,
    /// This member's promise to the leader not to vote for another candidate.
    promise: Mutex<Promise>,
    lifelines: Registry,
    quarantine: Quarantine,
    inclusion: removed::Inclusion,
    applied: watch::Receiver<Applied>,
    /// Wakes [`Consensus::watch`] when the `RaftView` changes for a reason outside openraft, such as news of this member's
    /// removal.
    review: Notify,
    copies: reverted::Copies,
    rebuild: diverged::Rebuild,
    lost_data: LostData,
    clones: Clones,
    changing: tokio::sync::Mutex<()>,
    delegation_handler: OnceLock<DelegationHandler>,
    refusals: Refusals,
    /// A human-readable reason why this member is still waiting to find or join a cluster.
    waits: Arc<watch::Sender<String>>,
}

impl Shared {
    fn envelope(&self, to: Incarnation) -> proto::Envelope {
        proto::Envelope {
            cluster: self.cluster.to_string(),
            group: self.store.group().map_or_default(|g| g.to_bytes()),
            from: self.me.0,
            to: to.0,
            saved: self.store.saved_changes(),
            known: self.copies.saved_count(to),
        }
    }

    fn hello(&self) -> proto::HelloResponse {
        proto::HelloResponse {
            cluster: self.cluster.to_string(),
            member: self.name.to_string(),
            incarnation: self.me.0,
            group: self.store.group().map_or_default(|g| g.to_bytes()),
            members: form::list(&self.members),
            // Members exchange `Hello` before Raft has started, so only the stored log can show that a cluster exists.
            founded: !self.store.log_is_empty(),
        }
    }

    fn is_first(&self) -> bool {
        self.members.first().is_some_and(|m| m.name == self.name)
    }

    /// Calls `decide` with what the fence needs to know for a vote or a campaign.
    fn as_voter<T>(&self, decide: impl FnOnce(&Voter<'_>) -> T) -> T {
        let (permit, promise) = (self.gate.current(), self.promise.lock());
        decide(&Voter {
            now: clock::now(),
            promise: &promise,
            quarantined_until: self.quarantine.until(),
            permit,
        })
    }

    /// Returns all nodes in the membership, including learners.
    fn nodes(&self) -> BTreeMap<Incarnation, Node> {
        let Some(raft) = self.raft.get() else { return BTreeMap::new() };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.nodes().map(|(id, node)| (Incarnation(*id), node.clone())).collect()
    }

    /// Looks up an incarnation in the membership, and returns its node.
    fn node(&self, of: Incarnation) -> Option<Node> {
        let metrics = self.raft.get()?.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.nodes().find(|(id, _)| **id == of.0).map(|(_, node)| node.clone())
    }

    fn others(&self) -> Vec<(Incarnation, Node)> {
        self.nodes().into_iter().filter(|(id, _)| *id != self.me).collect()
    }

    fn leader(&self) -> Option<Incarnation> {
        self.raft.get()?.server_metrics().borrow_watched().current_leader.map(Incarnation)
    }

    fn is_voter(&self) -> bool {
        self.raft.get().is_some_and(|raft| raft.voter_ids().any(|id| id == self.me.0))
    }
}

/// This member's handle to the running Raft group.
#[derive(Clone)]
pub struct Consensus {
    shared: Arc<Shared>,
    raft: Raft,
}

/// A member that has not found its cluster yet. It serves the peer port, so that the members find each other.
pub struct Starting<S> {
    log: S,
    snapshot_every: u64,
    shared: Arc<Shared>,
    timing: Timing,
    /// When this process started. The quarantine is measured from this time, because the previous process cannot have
    /// granted a lease any later.
    began: Time,
    machine: LedgerStateMachine,
}

impl<S: RaftLogStorage<TypeConfig> + DurableState + Clone> Starting<S> {
    /// Prepares this member to start Raft. It connects to the other members through `dial`, and sends events such as
    /// acknowledged appends to `events`.
    pub fn new(
        config: &Config,
        log: S,
        dial: Arc<dyn Dial>,
        gate: Arc<Gate>,
        events: mpsc::Sender<Event>,
    ) -> Result<Self, StartError> {
        Self::renewing(config, log, dial, gate, events, Renewal::USUAL)
    }

    /// Like [`new`](Self::new), but replaces connections at the ages given in `renewal`.
    pub fn renewing(
        config: &Config,
        log: S,
        dial: Arc<dyn Dial>,
        gate: Arc<Gate>,
        events: mpsc::Sender<Event>,
        renewal: Renewal,
    ) -> Result<Self, StartError> {
        let store: Arc<dyn DurableState> = Arc::new(log.clone());
        let machine = LedgerStateMachine::new(Arc::clone(&store))?;
        let greeting = proto::HelloRequest {
            cluster: config.cluster.to_string(),
            member: config.member.to_string(),
            incarnation: store.incarnation().0,
        };
        let shared = Shared {
            cluster: config.cluster.clone(),
            name: config.member.clone(),
            me: store.incarnation(),
            members: config.members.clone(),
            lease_ms: millis(config.timing.lease()),
            round_trip_limit: config.timing.round_trip_limit(),
            rebuild: diverged::Rebuild::new(store.has_dropped_log()),
            store,
            raft: OnceLock::new(),
            links: Links::new(dial, greeting, renewal),
            gate,
            events,
            reports: Reports::default(),
            contacts: Contacts::new(config.timing.election_min),
            promise: Mutex::default(),
            lifelines: Registry::default(),
            quarantine: Quarantine::new(config.timing.quarantine()),
            inclusion: removed::Inclusion::default(),
            applied: machine.applied(),
            review: Notify::new(),
            copies: reverted::Copies::default(),
            lost_data: LostData::default(),
            clones: Clones::new(clock::now()),
            changing: tokio::sync::Mutex::default(),
            delegation_handler: OnceLock::new(),
            refusals: Refusals::default(),
            waits: Arc::new(watch::Sender::new("vipd has just started".to_owned())),
        };
        Ok(Self {
            log,
            snapshot_every: SNAPSHOT_EVERY,
            shared: Arc::new(shared),
            timing: config.timing,
            began: clock::now(),
            machine,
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
    pub fn lifelines(&self) -> Lifelines {
        Lifelines(Arc::clone(&self.shared))
    }

    /// Returns the watch channel that explains why this member has no cluster yet. The caller may publish its own
    /// explanation there.
    pub fn waits(&self) -> Arc<watch::Sender<String>> {
        Arc::clone(&self.shared.waits)
    }

    /// Discovers an existing cluster or founds a new one, then starts Raft. While there is no cluster, it waits and logs
    /// the reason.
    pub async fn start(self) -> Result<Consensus, StartError> {
        let (shared, mut log) = (self.shared, self.log);
        let fresh = shared.store.is_fresh();
        // Persist the longest lease duration before granting any lease, because it determines the length of the
        // quarantine after the next start (FENCING.md, hole 3).
        let stored = if mutant::on(Mutant::LongestLease) { 0 } else { shared.store.longest_lease_ms() };
        let longest = stored.max(shared.lease_ms);
        shared.store.raise_longest_lease_ms(shared.lease_ms).await?;
        let quarantine =
            if fresh { Duration::ZERO } else { self.timing.quarantine_for(Duration::from_millis(longest)) };
        let until = self.began + quarantine;
        shared.quarantine.set(until);

        let found = form::find_cluster(&shared, shared.store.log_is_empty()).await?;
        shared.waits.send_replace(String::new());
        let settings = Arc::new(settings(&shared, &self.timing, self.snapshot_every)?);
        let factory = network::Factory(Arc::clone(&shared));
        let raft = Raft::new(shared.me.0, settings, factory, log.clone(), self.machine)
            .await
            .map_err(|e| StartError::Raft(e.to_string()))?;
        // This cannot fail, because `shared.raft` is set nowhere else.
        let _ = shared.raft.set(raft.clone());
        runtime::spawn(quarantine::end(Arc::clone(&shared), until));
        if let Found::Founder(nodes) = found {
            // Persist an initial vote before writing the first log entry (FENCING.md, hole 8).
            let nobody = types::Vote::new(0, shared.me.0);
            log.save_vote(&nobody).await.map_err(|e| StartError::Raft(e.to_string()))?;
            raft.initialize(nodes).await.map_err(|e| StartError::Raft(e.to_string()))?;
        } else {
            runtime::spawn(join::until_taken_in(Arc::clone(&shared)));
        }
        runtime::spawn(reverted::start_over(Arc::clone(&shared)));
        runtime::spawn(reports::run(Arc::clone(&shared)));
        runtime::spawn(store::monitor_disk(Arc::clone(&shared.store), shared.events.clone()));
        runtime::spawn(lifeline::keep(Arc::clone(&shared)));
        Ok(Consensus { shared, raft })
    }
}

fn settings(shared: &Shared, timing: &Timing, snapshot_every: u64) -> Result<openraft::Config, StartError> {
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
    settings.validate().map_err(|e| StartError::Settings(e.to_string()))
}

impl Consensus {
    pub fn incarnation(&self) -> Incarnation {
        self.shared.me
    }

    /// Returns the `host:port` address of each other member. Returns `None` until this member has joined, because until
    /// then its copy of the membership may be outdated or missing.
    pub fn peer_addresses(&self) -> Option<BTreeMap<Name, String>> {
        let view = self.view();
        let others = view.members().filter(|(_, member)| member.name != self.shared.name);
        let addresses = others.map(|(_, member)| (member.name.clone(), member.peer.clone()));
        (view.nodes.contains_key(&self.shared.me) || view.removed.is_some()).then(|| addresses.collect())
    }

    /// Waits until this member has abandoned its data directory or its log. The process then has to restart.
    pub fn abandoned(&self) -> impl Future<Output = ()> + Send + use<> {
        self.shared.copies.abandoned()
    }

    /// Returns true while this member is in quarantine, and so may neither vote nor lead (FENCING.md, hole 2).
    pub fn in_quarantine(&self) -> bool {
        self.shared.quarantine.is_on()
    }

    /// Returns this member's own report and the reports received from the other members.
    pub fn reports(&self) -> &Reports {
        &self.shared.reports
    }

    /// Returns a receiver for the ledger, which is updated after each batch of entries is applied.
    pub fn applied(&self) -> watch::Receiver<Applied> {
        self.shared.applied.clone()
    }

    /// Appends `command` to the log, if this member is the leader. The ledger reflects the command once it is applied.
    pub async fn propose(&self, command: Command, deadline: Duration) -> Result<(), ProposeError> {
        codec::command_bytes(&command).map_err(|e| ProposeError::Raft(e.to_string()))?;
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
    pub async fn delegate(&self, verb: Verb, who: &Who, deadline: Duration) -> Result<Answer, Unanswered> {
        if self.shared.inclusion.removed_at().is_some() {
            return Err(Unanswered::NotSent);
        }
        let leader = self.view().leader.filter(|l| *l != self.shared.me).ok_or(Unanswered::NotSent)?;
        let node = self.shared.nodes().remove(&leader).ok_or(Unanswered::NotSent)?;
        self.pass_on(leader, &node, verb, who, deadline).await
    }

    /// Returns the names of the other members, including learners.
    pub fn others(&self) -> Vec<Name> {
        self.shared.others().into_iter().filter_map(|(_, node)| node.name.parse().ok()).collect()
    }

    /// Sends a request to one other member.
    pub async fn ask(
        &self,
        name: &Name,
        verb: Verb,
        who: &Who,
        deadline: Duration,
    ) -> Result<Answer, Unanswered> {
        let other = self.shared.others().into_iter().find(|(_, node)| node.name == name.as_str());
        let (id, node) = other.ok_or(Unanswered::NotSent)?;
        self.pass_on(id, &node, verb, who, deadline).await
    }

    async fn pass_on(
        &self,
        to: Incarnation,
        node: &Node,
        verb: Verb,
        who: &Who,
        deadline: Duration,
    ) -> Result<Answer, Unanswered> {
        let request = proto::ForwardRequest {
            envelope: Some(self.shared.envelope(to)),
            verb: Some(verb),
            who: who.name.clone(),
            role: who.role.clone(),
        };
        let answer = self
            .shared
            .links
            .call(&node.name, &node.peer, deadline, |mut c| async move { c.forward(request).await })
            .await;
        let answer = answer.map_err(|error| {
            tracing::debug!(member = %node.name, %error, "a request was not answered");
            if error.is_unsent() { Unanswered::NotSent } else { Unanswered::Unknown(node.name.clone()) }
        })?;
        // The field can be `None` if a newer vipd has sent a kind of answer that this version does not know.
        answer.answer.ok_or_else(|| Unanswered::Unknown(node.name.clone()))
    }

    /// Starts a leadership transfer. The target `to` campaigns, and the voters drop their leases for this leader.
    pub async fn transfer(&self, to: Incarnation) -> Result<(), ProposeError> {
        self.raft.trigger().transfer_leader(to.0).await.map_err(|e| ProposeError::Raft(e.to_string()))
    }

    /// Stops this member from sending appends in `term` until the given time.
    pub fn fall_silent(&self, term: Term, until: Time) {
        self.shared.contacts.fall_silent(term, until);
    }

    /// While `holds` is true, this member starts no election. It still votes, and takes over in a transfer.
    pub fn hold_elections(&self, holds: bool) {
        self.shared.contacts.hold_elections(holds);
    }

    /// Starts a campaign because the leader of `term` has exited. `after` is the delay before the first vote request.
    pub async fn campaign(&self, term: Term, after: Duration) {
        self.shared.campaign(term, after).await;
    }

    /// The number of lifelines to and from this member.
    pub fn lifelines(&self) -> usize {
        self.shared.lifelines.count()
    }

    /// The time at which this member last accepted an append from a leader.
    pub fn heard(&self) -> Option<Time> {
        Some(self.shared.contacts.last_heard()).filter(|at| *at > Time::default())
    }

    /// Changes the membership, if this member leads.
    pub async fn change(&self, change: Change) -> Result<(), Refusal> {
        change::make(&self.shared, change).await
    }

    /// Returns the reason why this member has not been added to the cluster yet, or an empty string once it has joined.
    pub fn refused(&self) -> String {
        if self.shared.clones.is_clone() {
            return self.shared.clone_reason();
        }
        self.shared.waits.borrow().clone()
    }

    /// The cluster's random id. It is the key of the checksum of `haproxy.cfg`, so a status must not show it.
    pub fn cluster_id(&self) -> Option<vipd_model::GroupId> {
        self.shared.store.group()
    }

    /// Returns why this member's ledger stays different from the leader's.
    pub fn ledger_problem(&self) -> Option<String> {
        if self.raft.is_leader() { None } else { self.shared.rebuild.failure() }
    }

    /// Returns the hosts that claim to be a member but are not at that member's address.
    pub fn strays(&self) -> Vec<Stray> {
        self.shared.clones.strays(clock::now())
    }

    /// Returns the members that are running without their data, and have asked this member for help.
    pub fn lost_data(&self) -> BTreeMap<Name, DataLoss> {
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
                ServerState::Leader if metrics.current_leader == Some(self.shared.me.0) => Role::Leader,
                ServerState::Leader => Role::Candidate,
                ServerState::Candidate => Role::Candidate,
                ServerState::Follower => Role::Follower,
                ServerState::Learner | ServerState::Shutdown => Role::Learner,
            },
            term: Term(metrics.vote.leader_id.term),
            leader: metrics.current_leader.map(Incarnation),
            configs: configs.map(|c| c.iter().map(|id| Incarnation(*id)).collect()).collect(),
            has_uncommitted_voters: metrics.state.is_leader()
                && metrics.committed_membership_config.get_joint_config() != membership.get_joint_config(),
            nodes,
            membership: removed::position(membership),
            removed: self.shared.inclusion.removed_at().map(|at| at - 1),
            last_index: self.raft.data_metrics().borrow_watched().last_log.map_or(0, |id| id.index),
            heard: self.heard(),
            campaigned: self.shared.contacts.last_campaign(),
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
                this.shared.update_inclusion();
                let view = this.view();
                this.shared.contacts.note_role(&before, &view);
                before = view.clone();
                if this.shared.events.send(Event::Raft(view)).await.is_err() {
                    return "the driver has stopped".to_owned();
                }
                let ended = tokio::select! {
                    changed = changes.changed() => changed.is_err(),
                    () = this.shared.review.notified() => false,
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
