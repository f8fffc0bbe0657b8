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
//! The permit is open in `Owning` only, and only while the promises of a quorum last. In `Transferred` it stays closed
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

pub use choice::evidence::members::Members;
pub use choice::evidence::reachability::PortFinding;
pub use choice::evidence::reception::Reception;
pub use choice::place::motives::Rationale;
pub use choice::place::owner::Waits;
pub use choice::place::reasons::{Hold, Staying};
pub use ec2::permissions::{Denied, Permission};
pub use event::{Effect, Event, Now};
pub use explain::advice::{Advice, Force, Step, WayOut};
pub use explain::answers::WithoutServers;
pub use fence::leader::Leader;
pub use fence::lease::Lease;
pub use fence::permit::{Gate, Permit};
pub use fence::promise::{Hearing, Promise};
pub use fence::voter::{Abstention, Ballot, Voter};
pub use host::own_sockets::OwnSockets;
pub use host::relay_status::RelayStatus;
pub use host::streak::Tally;
pub use lead::elections::Elections;
pub use lead::restart::{NoRestart, WaitEnd};
pub use lead::stop::{Exit, Stop};
pub use notice::Notice;
pub use operator::membership::{Change, MemberChange};
pub use operator::refusal::Refusal;
pub use operator::request::{
    Answer, Directive, Request, RequestId, Requested, RequestedBy, TransferMode, WhilePaused,
};
pub use peers::contacts::{Contact, Ports, ProbePlan, ProbeView};
pub use peers::presence::absent_after;
pub use peers::stalls::Stalls;
pub use raft_view::{RaftView, Role};
pub use relay_plan::{Directions, HostState, Probed, RelayPlan, RelayReport, RelayView, Sockets};
pub use report::{Aws, Forwarding, Haproxy, Peer, Report, Requests};
pub use settings::{Settings, Tunable};
pub use vipd_model::route::Fenced;

use crate::ledger::Ledger;
use choice::evidence::losses::Losses;
use choice::evidence::reachability::Reachability;
use choice::evidence::standing::Standings;
use choice::evidence::strikes::Strikes;
use ec2::ec2_access::Ec2Access;
use ec2::elastic::PrivateIps;
use ec2::permissions::Permissions;
use ec2::routes::Routes;
use ec2::zones::Zones;
use explain::answers::Answers;
use explain::new_process::NewProcess;
use host::address::Addresses;
use host::host_notices::HostNotices;
use host::rejections::Rejections;
use host::shared_failure::Outdone;
use lead::claiming::Claiming;
use lead::handover::{HandingOver, Transfers};
use lead::owning::Owning;
use lead::restart::{OtherRestarts, Restart};
use lead::silence::Silence;
use lead::stop::Stopping;
use operator::membership::Changing;
use operator::orders::Orders;
use peers::contacts::Contacts;
use peers::presence::PastLeaders;
use relay_plan::Relay;
use timing::{BUSY_TICK, IDLE_TICK, REST_TICK};
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::Explanation;
use vipd_model::{Checkup, Declared, Disk, Epoch, Health, Ineligible, Name, Routing, Term, Time, Vip};

/// Makes the decisions of one member.
#[derive(Debug)]
pub struct Engine {
    settings: Settings,
    /// The time of the newest step.
    now: Time,
    /// When `run_passes` was last called.
    passed: Time,
    raft: RaftView,
    past_leaders: PastLeaders,
    ledger: Arc<Ledger>,
    applied: u64,
    checkup: Checkup,
    rejections: Rejections,
    answers: Answers,
    new_process: NewProcess,
    /// When the ledger last showed that an Elastic IP may lead to this member.
    had_elastic_ip: Option<Time>,
    /// The last index of the log when this vipd started.
    first_log_end: Option<u64>,
    declared: Declared,
    outdone: Outdone,
    contacts: Contacts,
    reachability: Reachability,
    disk: Disk,
    /// Why EC2 would not deliver the VIP's packets to this member's network interface.
    eni_problem: Option<Explanation>,
    /// The error message if the interface configured for the VIP does not exist on this host.
    without_interface: Option<String>,
    peers: BTreeMap<Name, Peer>,
    addresses: Addresses,
    routes: Routes,
    ec2_access: Ec2Access,
    permissions: Permissions,
    relay: Relay,
    lease: Lease,
    /// When the latest lease expires or expired. Before the first lease, this is the start time of the process. The
    /// delay of `on_quorum_loss = "release"` is measured from this time. It is not measured from when the permit
    /// closed, because during a handover a member has no permit but still holds its lease.
    lease_end: Option<Time>,
    stage: Stage,
    transfers: Transfers,
    published: Option<Permit>,
    orders: Orders,
    changing: Changing,
    /// The epoch of this member's claim. Cleared once `Notice::MoveEnded` has been reported for it.
    moving: Option<Epoch>,
    strikes: Strikes,
    losses: Losses,
    silence: Silence,
    standings: Standings,
    zones: Zones,
    private_ips: PrivateIps,
    stopping: Option<Stopping>,
    restart: Option<Restart>,
    other_restarts: OtherRestarts,
    host_notices: HostNotices,
}

#[allow(clippy::large_enum_variant, reason = "one is held, and it moves a few times a second")]
#[derive(Debug)]
pub(crate) enum Stage {
    /// Another member leads, or none does.
    Idle,
    /// This member is the leader, but has not yet claimed the VIP in this term.
    Claiming(Claiming),
    Owning(Box<Owning>),
    /// The permit is closed, and the transfer is not triggered yet.
    HandingOver(Box<HandingOver>),
    /// The transfer was triggered in this term.
    Transferred {
        since: Time,
    },
}

impl Engine {
    pub fn new(settings: Settings, now: Now) -> Self {
        Self {
            settings,
            now: now.time,
            passed: now.time,
            raft: RaftView::default(),
            past_leaders: PastLeaders::default(),
            ledger: Arc::default(),
            applied: 0,
            checkup: Checkup::default(),
            rejections: Rejections::default(),
            answers: Answers::default(),
            new_process: NewProcess::default(),
            had_elastic_ip: None,
            first_log_end: None,
            declared: Declared::default(),
            outdone: Outdone::default(),
            contacts: Contacts::default(),
            reachability: Reachability::default(),
            disk: Disk::default(),
            eni_problem: None,
            without_interface: None,
            peers: BTreeMap::new(),
            addresses: Addresses::default(),
            routes: Routes::new(now.time),
            ec2_access: Ec2Access::default(),
            permissions: Permissions::new(now.time),
            relay: Relay::new(now.time),
            lease: Lease::default(),
            lease_end: Some(now.time),
            stage: Stage::Idle,
            transfers: Transfers::default(),
            published: None,
            orders: Orders::default(),
            changing: Changing::new(now.time),
            moving: None,
            strikes: Strikes::default(),
            losses: Losses::default(),
            silence: Silence::default(),
            standings: Standings::default(),
            zones: Zones::default(),
            private_ips: PrivateIps::default(),
            stopping: None,
            restart: None,
            other_restarts: OtherRestarts::default(),
            host_notices: HostNotices::default(),
        }
    }

    /// Returns the time by which `step` must be called again.
    pub fn wake(&self, now: Time) -> Time {
        match &self.stage {
            Stage::Claiming(claiming) if claiming.claim_at() > now => {
                claiming.claim_at().min(now + BUSY_TICK)
            }
            _ if self.is_busy() => now + BUSY_TICK,
            // An owner that gets no more answers has to show at once that its lease has ended.
            _ if self.is_at_rest() => {
                (now + REST_TICK).min(self.published.map_or(Time::MAX, |permit| permit.deadline()))
            }
            _ => now + IDLE_TICK,
        }
    }

    /// Returns true if the engine has to poll, because it is waiting for a condition that triggers no event.
    fn is_busy(&self) -> bool {
        !self.orders.is_empty()
            || match &self.stage {
                Stage::Idle => self.transfers.is_watching(),
                // In `Claiming`, the leader may be waiting for the owner's report, or for a member that can own the
                // VIP.
                Stage::Claiming(_) | Stage::HandingOver(_) | Stage::Transferred { .. } => true,
                Stage::Owning(owning) => owning.swaps().is_busy() || !self.claim_done(),
            }
    }

    /// Returns a permit to change routes, if this member is the owner and may act.
    fn permit(&self, now: Time) -> Option<Permit> {
        if self.restart == Some(Restart::Confirmed) {
            return None;
        }
        let epoch = match &self.stage {
            Stage::Owning(owning) => owning.epoch(),
            Stage::HandingOver(_) | Stage::Transferred { .. } => self.ledger.claim.as_ref()?.epoch,
            Stage::Idle | Stage::Claiming(_) => return None,
        };
        self.permit_for(epoch, now)
    }

    fn permit_for(&self, epoch: Epoch, now: Time) -> Option<Permit> {
        let own_claim = self.ledger.claim.as_ref().filter(|claim| claim.member == self.settings.me);
        let leader = Leader {
            now,
            term: self.term(),
            own_claim: own_claim.map(|claim| (claim.term, claim.epoch)),
            lease_end: self.lease_deadline(),
            margin: self.settings.margin,
            is_handing_over: matches!(self.stage, Stage::HandingOver(_) | Stage::Transferred { .. }),
            is_term_spent: self.transfers.were_triggered_in(self.term()),
        };
        leader.may_own(epoch).map(|deadline| Permit::mint(self.term(), epoch, deadline))
    }

    /// The end of the lease. `None` if this member does not lead, or if no quorum has acknowledged.
    fn lease_deadline(&self) -> Option<Time> {
        let leads = self.raft.role == Role::Leader;
        leads.then(|| self.lease.deadline(self.settings.my_incarnation, &self.raft.configs))?
    }

    fn claim_done(&self) -> bool {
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
    pub fn routing(&self) -> Routing {
        if self.ledger.assignment.is_zonal { Routing::Zonal } else { Routing::Single }
    }

    pub fn health(&self) -> &Health {
        &self.checkup.health
    }

    pub fn checkup(&self) -> &Checkup {
        &self.checkup
    }

    pub fn peers(&self) -> &BTreeMap<Name, Peer> {
        &self.peers
    }

    fn addresses(&self) -> &BTreeSet<Vip> {
        self.addresses.present()
    }

    /// Returns the permit that was last sent to the gate, or `None` if the engine has closed the gate.
    pub fn open_permit(&self) -> Option<Permit> {
        self.published
    }

    /// Returns true if this leader holds unexpired promises from a quorum at `now`.
    pub fn has_lease(&self, now: Time) -> bool {
        self.lease.deadline(self.settings.my_incarnation, &self.raft.configs).is_some_and(|end| now < end)
    }

    /// Returns true if a switchover that this member started is still in progress.
    pub fn is_handing_over(&self) -> bool {
        self.transfers.is_watching() || matches!(self.stage, Stage::HandingOver(_))
    }

    /// Whether this member leads and has the newest claim.
    pub fn is_owner(&self) -> bool {
        matches!(self.stage, Stage::Owning(_) | Stage::HandingOver(_))
    }

    /// Whether this member is the owner and has a lease at `now`. Without a lease, another member may own the VIP.
    pub fn owns(&self, now: Time) -> bool {
        self.is_owner() && self.has_lease(now)
    }

    /// Why this member must not own the VIP; `None` if it may.
    pub fn ineligible(&self) -> Option<Ineligible> {
        let is_drained =
            self.ledger.drained.contains(&self.settings.me) && !mutant::on(Mutant::DrainedLeader);
        self.ineligible_apart_from_drain().or(is_drained.then_some(Ineligible::Drained))
    }

    /// Why this member must not own the VIP, apart from an operator's drain.
    fn ineligible_apart_from_drain(&self) -> Option<Ineligible> {
        if self.is_witness(&self.settings.me) {
            return Some(Ineligible::Witness);
        }
        if self.is_leaving_cluster() {
            return Some(Ineligible::LeavesCluster);
        }
        if self.settings.eni.is_none() {
            return Some(Ineligible::UnknownInterface);
        }
        let in_ec2 = self.eni_problem.as_ref().map(|problem| problem.reason.clone());
        let here = in_ec2.or_else(|| self.without_interface.clone());
        // A problem with the Elastic IPs makes the member ineligible only if the cluster has no overlay VIPs. Otherwise
        // the problem just lowers the member's rank (see `shortfall`).
        let serves_nothing = || if self.settings.vips.is_empty() { self.private_ip_problem() } else { None };
        here.or_else(|| self.ec2_access.no_interface().map(str::to_owned))
            .or_else(serves_nothing)
            .map(Ineligible::Host)
    }

    /// What is wrong with the network interface, if that is why this member must not own the VIP.
    fn interface_problem(&self) -> Option<&Explanation> {
        let problem = self.eni_problem.as_ref()?;
        matches!(self.ineligible_apart_from_drain(), Some(Ineligible::Host(_))).then_some(problem)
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
