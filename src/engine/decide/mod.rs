//! PURE: the engine, which makes all decisions of this member.
//!
//! ```text
//!            elected              claim applied
//!   Idle ------------> Claiming ----------------> Owning <--------.
//!    ^                    |                         |             | called off before
//!    |                    | must not own, or        | asked to,   | the trigger
//!    |                    | another is better       v unhealthy   |
//!    '----------------- Transferred <--trigger-- HandingOver -----'
//!    no longer leader
//! ```
//!
//! The permit is open in `OwningStage` only, and only while the promises of a quorum last. In `Transferred` it stays closed
//! for the rest of the term, whatever happens (FENCING.md, hole 7).
//!
//! [`Engine::step`] uses no clock, IO or randomness. The driver carries out its [`Effect`]s.
//!
//! The files in this directory are the frame: the events, the step, the settings and the timings. Four directories
//! decide without knowing the engine:
//!
//! | directory | what it decides |
//! |---|---|
//! | `fence/` | whether this member may act |
//! | `choice/` | who serves what |
//! | `swaps/` | which calls to EC2 an owner makes, and when |
//! | `relay_plan/` | where the kernels send packets that they cannot serve |
//!
//! The other directories make up the engine:
//!
//! | directory | its job |
//! |---|---|
//! | `lead/` | the stages above, the end of a leadership, and restarts |
//! | `operator/` | orders, and changes of the members |
//! | `host/` | whether this host can serve, and its addresses |
//! | `peers/` | what is known of the other members |
//! | `ec2/` | what is known of the routes and the permissions |
//! | `explain/` | what operators are told. Nothing there moves a client |
//!
//! Most of their files define a struct with private fields, plus read-only `Engine` methods for queries that span
//! several parts. Only `step.rs`, `dispatch.rs` and the three stages mutate the engine.

mod backoff;
mod choice;
mod dispatch;
mod ec2;
mod event;
mod explain;
mod facts;
mod fence;
mod host;
mod lead;
mod notice;
mod operator;
mod peers;
mod raft_view;
mod relay_plan;
mod report;
mod settings;
mod step;
mod swaps;
#[cfg(test)]
mod tests;
pub mod timing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use choice::evidence::members::MemberStates;
pub use choice::evidence::reachability::UnreachablePortFinding;
pub use choice::evidence::reception::ClientServingStatus;
pub use choice::place::motives::MoveRationale;
pub use choice::place::owner::DelayedMove;
pub use choice::place::reasons::{MoveBlocker, StayingClients};
pub use ec2::permissions::{PermissionDenial, RoutePermission};
pub use event::{Effect, Event, StepTime};
pub use explain::advice::{AdvisedCommand, CommandAdvice, ForceRequirement, MoveAdvice};
pub use explain::answers::NoServerOutcome;
pub use fence::leader::LocalLeader;
pub use fence::lease::Lease;
pub use fence::permit::{Gate, Permit};
pub use fence::promise::{AppendDecision, Promise};
pub use fence::voter::{AbstentionReason, LocalVoter, VoteJustification};
pub use host::own_sockets::ListenerTracker;
pub use host::relay_status::RelayStatus;
pub use host::streak::RequestTally;
pub use lead::elections::ElectionBackoff;
pub use lead::restart::{RestartHandoverReason, RestartWaitOutcome};
pub use lead::stop::{ExitReason, StopScope};
pub use notice::LogNotice;
pub use operator::membership::{MembershipChange, MembershipRequest};
pub use operator::refusal::RequestRefusal;
pub use operator::request::{
    ControlRequest, ControlResponse, MoveInitiator, OperatorOrder, PausedMovePolicy, RequestId,
    RequestedAction, TransferMode,
};
pub use peers::contacts::{PeerConnectivity, PortProbePlan, PortProbeView, ProbedPorts};
pub use peers::presence::absent_after;
pub use peers::stalls::HaproxyStallTracker;
pub use raft_view::{RaftRole, RaftView};
pub use relay_plan::{
    ClientSocketAction, ProbedHostState, RelayDirections, RelayPlan, RelayReport, RelayView,
    TunnelProbeResult,
};
pub use report::{
    AwsReport, HaproxyRejectionReport, HaproxyReport, MemberReport, PeerReport, RelayDetailsReport,
};
pub use settings::{MemberSettings, ReloadableSettings};
pub use vipd_model::route::GateRefusalReason;

use crate::ledger::Ledger;
use choice::evidence::losses::ServiceLosses;
use choice::evidence::reachability::LocalPortReachability;
use choice::evidence::standing::MemberStandings;
use choice::evidence::strikes::FailureStrikes;
use ec2::ec2_access::Ec2Access;
use ec2::elastic::PrivateIps;
use ec2::permissions::RoutePermissions;
use ec2::routes::RouteTracker;
use ec2::zones::TableZoneTracker;
use explain::answers::FrontendResponseTracker;
use explain::new_process::NewHaproxyProcess;
use host::address::AddressTracker;
use host::host_notices::HostNotices;
use host::rejections::HaproxyRejectionTracker;
use host::shared_failure::HaproxyShortfallTracker;
use lead::claiming::ClaimingStage;
use lead::handover::{HandoverStage, LeadershipTransfers};
use lead::owning::OwningStage;
use lead::restart::{PeerRestarts, RestartPhase};
use lead::silence::HeartbeatPause;
use lead::stop::ShutdownState;
use operator::membership::MembershipTracker;
use operator::orders::PendingOrders;
use peers::contacts::PeerConnectivityTracker;
use peers::presence::PastLeaders;
use relay_plan::RelayPlanner;
use timing::{BUSY_TICK, IDLE_TICK, REST_TICK};
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::CloudErrorExplanation;
use vipd_model::{
    DeclaredService, DiskMeasurements, Epoch, Health, HealthSummary, IneligibilityReason, Name,
    RolloutPosition, RoutingMode, Term, Time, Vip,
};

/// Makes the decisions of one member.
#[derive(Debug)]
pub struct Engine {
    settings: MemberSettings,
    /// The time of the newest step.
    now: Time,
    /// When `run_passes` was last called.
    passes_ran_at: Time,
    raft: RaftView,
    past_leaders: PastLeaders,
    ledger: Arc<Ledger>,
    applied: u64,
    health_summary: HealthSummary,
    rejections: HaproxyRejectionTracker,
    frontend_responses: FrontendResponseTracker,
    new_haproxy_process: NewHaproxyProcess,
    /// When the ledger last showed that an Elastic IP may lead to this member.
    had_elastic_ip_at: Option<Time>,
    /// The last index of the log when this vipd started.
    first_log_end: Option<u64>,
    declared: DeclaredService,
    proxy_shortfall: HaproxyShortfallTracker,
    contacts: PeerConnectivityTracker,
    port_reachability: LocalPortReachability,
    disk: DiskMeasurements,
    rollout: Option<RolloutPosition>,
    /// Why EC2 would not deliver the VIP's packets to this member's network interface.
    eni_problem: Option<CloudErrorExplanation>,
    /// The error message if the interface configured for the VIP does not exist on this host.
    missing_interface_error: Option<String>,
    peers: BTreeMap<Name, PeerReport>,
    addresses: AddressTracker,
    routes: RouteTracker,
    ec2_access: Ec2Access,
    permissions: RoutePermissions,
    relay: RelayPlanner,
    lease: Lease,
    /// When the latest lease expires or expired. Before the first lease, this is the start time of the process. The
    /// delay of `on_quorum_loss = "release"` is measured from this time. It is not measured from when the permit
    /// closed, because during a handover a member has no permit but still holds its lease.
    lease_end: Option<Time>,
    stage: OwnershipStage,
    transfers: LeadershipTransfers,
    published_permit: Option<Permit>,
    orders: PendingOrders,
    membership_tracker: MembershipTracker,
    /// The epoch of this member's claim. Cleared once `LogNotice::MoveEnded` has been reported for it.
    unreported_move: Option<Epoch>,
    strikes: FailureStrikes,
    service_losses: ServiceLosses,
    heartbeat_pause: HeartbeatPause,
    standings: MemberStandings,
    zones: TableZoneTracker,
    private_ips: PrivateIps,
    shutdown: Option<ShutdownState>,
    restart: Option<RestartPhase>,
    peer_restarts: PeerRestarts,
    host_notices: HostNotices,
}

#[allow(clippy::large_enum_variant, reason = "one is held, and it moves a few times a second")]
#[derive(Debug)]
pub(crate) enum OwnershipStage {
    /// Another member leads, or none does.
    Idle,
    /// This member is the leader, but has not yet claimed the VIP in this term.
    Claiming(ClaimingStage),
    Owning(Box<OwningStage>),
    /// The permit is closed, and the transfer is not triggered yet.
    HandingOver(Box<HandoverStage>),
    /// The transfer was triggered in this term.
    Transferred {
        since: Time,
    },
}

impl Engine {
    pub fn new(settings: MemberSettings, now: StepTime) -> Self {
        Self {
            settings,
            now: now.time,
            passes_ran_at: now.time,
            raft: RaftView::default(),
            past_leaders: PastLeaders::default(),
            ledger: Arc::default(),
            applied: 0,
            health_summary: HealthSummary::default(),
            rejections: HaproxyRejectionTracker::default(),
            frontend_responses: FrontendResponseTracker::default(),
            new_haproxy_process: NewHaproxyProcess::default(),
            had_elastic_ip_at: None,
            first_log_end: None,
            declared: DeclaredService::default(),
            proxy_shortfall: HaproxyShortfallTracker::default(),
            contacts: PeerConnectivityTracker::default(),
            port_reachability: LocalPortReachability::default(),
            disk: DiskMeasurements::default(),
            rollout: None,
            eni_problem: None,
            missing_interface_error: None,
            peers: BTreeMap::new(),
            addresses: AddressTracker::default(),
            routes: RouteTracker::new(now.time),
            ec2_access: Ec2Access::default(),
            permissions: RoutePermissions::new(now.time),
            relay: RelayPlanner::new(now.time),
            lease: Lease::default(),
            lease_end: Some(now.time),
            stage: OwnershipStage::Idle,
            transfers: LeadershipTransfers::default(),
            published_permit: None,
            orders: PendingOrders::default(),
            membership_tracker: MembershipTracker::new(now.time),
            unreported_move: None,
            strikes: FailureStrikes::default(),
            service_losses: ServiceLosses::default(),
            heartbeat_pause: HeartbeatPause::default(),
            standings: MemberStandings::default(),
            zones: TableZoneTracker::default(),
            private_ips: PrivateIps::default(),
            shutdown: None,
            restart: None,
            peer_restarts: PeerRestarts::default(),
            host_notices: HostNotices::default(),
        }
    }

    /// Returns the time by which `step` must be called again.
    pub fn next_wakeup(&self, now: Time) -> Time {
        match &self.stage {
            OwnershipStage::Claiming(claiming) if claiming.claim_at() > now => {
                claiming.claim_at().min(now + BUSY_TICK)
            }
            _ if self.is_busy() => now + BUSY_TICK,
            // An owner that gets no more answers has to show at once that its lease has ended.
            _ if self.is_at_rest() => {
                (now + REST_TICK).min(self.published_permit.map_or(Time::MAX, |permit| permit.deadline()))
            }
            _ => now + IDLE_TICK,
        }
    }

    /// Returns true if the engine has to poll, because it is waiting for a condition that triggers no event.
    fn is_busy(&self) -> bool {
        !self.orders.is_empty()
            || match &self.stage {
                OwnershipStage::Idle => self.transfers.has_pending_switchover(),
                // In `ClaimingStage`, the leader may be waiting for the owner's report, or for a member that can own the
                // VIP.
                OwnershipStage::Claiming(_)
                | OwnershipStage::HandingOver(_)
                | OwnershipStage::Transferred { .. } => true,
                OwnershipStage::Owning(owning) => owning.swaps().is_busy() || !self.is_claim_done(),
            }
    }

    /// Returns a permit to change routes, if this member is the owner and may act.
    fn permit(&self, now: Time) -> Option<Permit> {
        if self.restart == Some(RestartPhase::Confirmed) {
            return None;
        }
        let epoch = match &self.stage {
            OwnershipStage::Owning(owning) => owning.epoch(),
            OwnershipStage::HandingOver(_) | OwnershipStage::Transferred { .. } => {
                self.ledger.claim.as_ref()?.epoch
            }
            OwnershipStage::Idle | OwnershipStage::Claiming(_) => return None,
        };
        self.permit_for(epoch, now)
    }

    fn permit_for(&self, epoch: Epoch, now: Time) -> Option<Permit> {
        let own_claim = self.ledger.claim.as_ref().filter(|claim| claim.member == self.settings.me);
        let leader = LocalLeader {
            now,
            term: self.term(),
            own_claim: own_claim.map(|claim| (claim.term, claim.epoch)),
            lease_end: self.lease_deadline(),
            margin: self.settings.margin,
            is_handing_over: matches!(
                self.stage,
                OwnershipStage::HandingOver(_) | OwnershipStage::Transferred { .. }
            ),
            has_triggered_transfer: self.transfers.were_triggered_in(self.term()),
        };
        leader.permit_deadline(epoch).map(|deadline| Permit::mint(self.term(), epoch, deadline))
    }

    /// The end of the lease. `None` if this member does not lead, or if no quorum has acknowledged.
    fn lease_deadline(&self) -> Option<Time> {
        let leads = self.raft.role == RaftRole::Leader;
        leads.then(|| self.lease.deadline(self.settings.my_incarnation, &self.raft.voter_sets))?
    }

    fn is_claim_done(&self) -> bool {
        self.ledger.claim.as_ref().is_some_and(|c| c.done)
    }
}

/// Read access for `status` and the metrics.
impl Engine {
    pub fn raft(&self) -> &RaftView {
        &self.raft
    }

    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Returns the active routing mode, as recorded in the ledger.
    pub fn routing(&self) -> RoutingMode {
        if self.ledger.assignment.is_zonal { RoutingMode::Zonal } else { RoutingMode::Single }
    }

    pub fn health(&self) -> &Health {
        &self.health_summary.health
    }

    pub fn health_summary(&self) -> &HealthSummary {
        &self.health_summary
    }

    pub fn peers(&self) -> &BTreeMap<Name, PeerReport> {
        &self.peers
    }

    fn addresses(&self) -> &BTreeSet<Vip> {
        self.addresses.present()
    }

    /// Returns the permit that was last sent to the gate, or `None` if the engine has closed the gate.
    pub fn open_permit(&self) -> Option<Permit> {
        self.published_permit
    }

    /// Returns true if this leader holds unexpired promises from a quorum at `now`.
    pub fn has_lease(&self, now: Time) -> bool {
        self.lease.deadline(self.settings.my_incarnation, &self.raft.voter_sets).is_some_and(|end| now < end)
    }

    /// Returns true if a switchover that this member started is still in progress.
    pub fn is_handing_over(&self) -> bool {
        self.transfers.has_pending_switchover() || matches!(self.stage, OwnershipStage::HandingOver(_))
    }

    /// Whether this member leads and has the newest claim.
    pub fn is_owner(&self) -> bool {
        matches!(self.stage, OwnershipStage::Owning(_) | OwnershipStage::HandingOver(_))
    }

    /// Whether this member is the owner and has a lease at `now`. Without a lease, another member may own the VIP.
    pub fn is_owner_with_lease(&self, now: Time) -> bool {
        self.is_owner() && self.has_lease(now)
    }

    /// Why this member must not own the VIP; `None` if it may.
    pub fn ineligible(&self) -> Option<IneligibilityReason> {
        let is_drained =
            self.ledger.drained.contains(&self.settings.me) && !mutant::on(Mutant::DrainedLeader);
        self.ineligible_apart_from_drain().or(is_drained.then_some(IneligibilityReason::Drained))
    }

    /// Why this member must not own the VIP, apart from an operator's drain.
    fn ineligible_apart_from_drain(&self) -> Option<IneligibilityReason> {
        if self.is_witness(&self.settings.me) {
            return Some(IneligibilityReason::Witness);
        }
        if self.is_leaving_cluster() {
            return Some(IneligibilityReason::LeavesCluster);
        }
        if self.settings.eni.is_none() {
            return Some(IneligibilityReason::UnknownInterface);
        }
        let in_ec2 = self.eni_problem.as_ref().map(|problem| problem.reason.clone());
        let here = in_ec2.or_else(|| self.missing_interface_error.clone());
        // A problem with the Elastic IPs makes the member ineligible only if the cluster has no overlay VIPs. Otherwise
        // the problem just lowers the member's rank (see `service_problem`).
        let serves_nothing = || if self.settings.vips.is_empty() { self.private_ip_problem() } else { None };
        here.or_else(|| self.ec2_access.no_interface().map(str::to_owned))
            .or_else(serves_nothing)
            .map(IneligibilityReason::Host)
    }

    /// What is wrong with the network interface, if that is why this member must not own the VIP.
    fn interface_problem(&self) -> Option<&CloudErrorExplanation> {
        let problem = self.eni_problem.as_ref()?;
        matches!(self.ineligible_apart_from_drain(), Some(IneligibilityReason::Host(_))).then_some(problem)
    }

    /// Returns true if the configuration, the operators' orders and the membership allow this member to own the VIP.
    /// The id of its network interface must also be known. Problems with its health, its interface or its path to EC2
    /// are ignored here.
    fn may_claim(&self) -> bool {
        let me = &self.settings.me;
        let is_drained = self.ledger.drained.contains(me);
        self.settings.eni.is_some() && !is_drained && !self.is_witness(me) && !self.is_leaving_cluster()
    }

    fn is_witness(&self, name: &Name) -> bool {
        self.raft.member(name).is_some_and(|m| m.witness)
    }

    fn term(&self) -> Term {
        self.raft.term
    }
}
