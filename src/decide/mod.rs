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
//! [`Engine::step`] knows no clock, IO or randomness. The driver carries out its [`Effect`]s.

mod address;
mod assigning;
mod assignment;
mod backoff;
mod candidates;
mod capability;
pub mod cause;
mod claiming;
mod elastic;
mod elections;
mod event;
mod failback;
mod handover;
mod leader_died;
mod lease;
mod leaving;
mod membership;
mod orders;
mod owning;
mod past_owners;
mod permissions;
mod permit;
mod plan;
mod presence;
mod promise;
mod proposal;
mod reach;
mod relay;
mod routes;
mod service;
mod shared_failure;
mod silence;
mod standing;
mod stranded;
#[cfg(test)]
mod tests;
mod turns;
mod unconfirmed;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub use crate::model::route::Fenced;
pub use address::ANSWERS_FOR;
pub use elections::{Elections, LONGEST_TRANSFER};
pub use event::{
    Answer, Directive, Effect, Event, Notice, Now, Peer, RaftView, Refusal, Request, RequestId, Requested,
    RequestedBy, Role, Settings, TransferMode, Tunable, WhilePaused,
};
pub use leaving::Waits;
pub use membership::{Change, MEMBERS_MAX, MemberChange};
pub use permissions::{Denied, Permission};
pub use permit::{Gate, Permit};
pub use plan::{Fix, plan};
pub use presence::absent_after;
pub use promise::{AppendVerdict, GIVE_UP, Promise};
pub use relay::{Directions, HostState, Probed, RelayPlan, RelayReport, RelayStatus, RelayView, Sockets};

use crate::ledger::Ledger;
use crate::model::{Checkup, Disk, Epoch, Health, Incarnation, Name, Routing, Term, Time, Vip};
use crate::mutant::{self, Mutant};
use address::Addresses;
use claiming::Claiming;
use elastic::PrivateIps;
use handover::{HandingOver, Transfers};
use lease::Lease;
use membership::Changing;
use orders::Pending;
use owning::Owning;
use past_owners::PastOwners;
use permissions::Permissions;
use presence::PastLeaders;
use reach::Reach;
use relay::Relay;
use routes::Routes;
use shared_failure::Differences;
use silence::Silence;
use standing::Standings;
use zones::Zones;

/// Makes the decisions of one member.
#[derive(Debug)]
pub struct Engine {
    settings: Settings,
    /// The time of the newest step.
    now: Time,
    raft: RaftView,
    past_leaders: PastLeaders,
    ledger: Arc<Ledger>,
    applied: u64,
    checkup: Checkup,
    differences: Differences,
    disk: Disk,
    /// Why EC2 would not deliver the VIP's packets to this member's network interface.
    eni_problem: Option<String>,
    /// Why the VIP cannot be put on its interface: the host has none of that name.
    without_interface: Option<String>,
    peers: BTreeMap<Name, Peer>,
    addresses: Addresses,
    routes: Routes,
    reach: Reach,
    permissions: Permissions,
    relay: Relay,
    lease: Lease,
    /// The end of the newest lease, which may have passed. Without any lease yet, it is the start of this
    /// process. `on_quorum_loss = "release"` counts from it, and not from the end of the permit: a member
    /// that hands over has no permit, but still has its lease.
    lease_end: Option<Time>,
    stage: Stage,
    transfers: Transfers,
    published: Option<Permit>,
    /// Orders that the ledger does not show yet.
    pending: Vec<Pending>,
    changing: Changing,
    /// The epoch of this member's claim, until the end of its move has been reported.
    moving: Option<Epoch>,
    past_owners: PastOwners,
    silence: Silence,
    standings: Standings,
    zones: Zones,
    private_ips: PrivateIps,
    /// When this process was told to stop.
    stopping_since: Option<Time>,
}

#[allow(clippy::large_enum_variant, reason = "one is held, and it moves a few times a second")]
#[derive(Debug)]
enum Stage {
    /// Another member leads, or none does.
    Idle,
    /// This member leads and has no claim of this term yet.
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
            raft: RaftView::default(),
            past_leaders: PastLeaders::default(),
            ledger: Arc::default(),
            applied: 0,
            checkup: Checkup::default(),
            differences: Differences::default(),
            disk: Disk::default(),
            eni_problem: None,
            without_interface: None,
            peers: BTreeMap::new(),
            addresses: Addresses::default(),
            routes: Routes::new(now.time),
            reach: Reach::default(),
            permissions: Permissions::new(now.time),
            relay: Relay::new(now.time),
            lease: Lease::default(),
            lease_end: Some(now.time),
            stage: Stage::Idle,
            transfers: Transfers::default(),
            published: None,
            pending: Vec::new(),
            changing: Changing::new(now.time),
            moving: None,
            past_owners: PastOwners::default(),
            silence: Silence::default(),
            standings: Standings::default(),
            zones: Zones::default(),
            private_ips: PrivateIps::default(),
            stopping_since: None,
        }
    }

    /// Processes one event and returns the actions that follow from it.
    pub fn step(&mut self, now: Now, event: Event) -> Vec<Effect> {
        let mut out = Vec::new();
        self.now = now.time;
        // Learn: the event, then the judgements of members that all decisions below read.
        self.dispatch(now, event, &mut out);
        self.compare_checkups(now.time);
        self.judge_standings(now.time);
        // Lead. Orders come first, because a drain starts a handover that the stage continues in the same step.
        self.follow_orders(now, &mut out);
        match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Idle => self.stage = Stage::Idle,
            Stage::Claiming(claiming) => self.stage = self.claim_or_yield(now, claiming, &mut out),
            Stage::Owning(owning) => self.stage = self.own(now, owning, &mut out),
            Stage::HandingOver(handover) => self.stage = self.continue_handover(now, handover, &mut out),
            Stage::Transferred { since } => self.stage = self.wait_for_next_leader(now, since, &mut out),
        }
        self.let_others_elect(now.time, &mut out);
        self.forget_failed_turns();
        self.maintain_members(now, &mut out);
        self.report_move_ended(&mut out);
        self.watch(now, &mut out);
        // Serve. The relay needs to know whether routes still lead here, and the address stays while the relay needs it.
        self.lease_end = self.lease_deadline().or(self.lease_end);
        self.note_departure(now.time);
        self.follow_relay(now.time, &mut out);
        self.keep_address(now, &mut out);
        // Ask EC2. This comes last, because every pass above may make a read due.
        self.schedule_read(now, &mut out);
        self.schedule_zone_read(now.time, &mut out);
        self.schedule_dry_run(now, &mut out);
        // The gate comes first, because later effects depend on it.
        let permit = self.permit(now.time);
        if permit != self.published {
            self.published = permit;
            out.insert(0, Effect::Gate(permit));
        }
        out
    }

    /// The latest time at which `step` needs the next event.
    pub fn wake(&self, now: Time) -> Time {
        let busy = !self.pending.is_empty()
            || match &self.stage {
                Stage::Idle => self.transfers.is_watching(),
                Stage::Claiming(claiming) if claiming.claim_at() > now => {
                    return claiming.claim_at().min(now + Duration::from_millis(10));
                }
                // The claim is due, but this leader waits for the owner's report, or for a member that can
                // own the VIP. It cannot know when that comes, so it checks every 10 ms.
                Stage::Claiming(_) => true,
                Stage::HandingOver(_) | Stage::Transferred { .. } => true,
                Stage::Owning(owning) => owning.is_busy() || !self.claim_done(),
            };
        now + if busy { Duration::from_millis(10) } else { Duration::from_millis(100) }
    }

    fn dispatch(&mut self, now: Now, event: Event, out: &mut Vec<Effect>) {
        match event {
            Event::Tick => {}
            Event::Raft(view) => self.on_raft_changed(now, view, out),
            Event::Acknowledged { from, term, sent, granted } => {
                if term == self.raft.term {
                    self.past_leaders.on_acknowledged(from);
                    self.transfers.on_answer_of(from);
                }
                self.lease.acknowledge(term, from, sent, granted);
            }
            Event::Applied { ledger, index } => self.on_applied(now, ledger, index, out),
            Event::ProposalFailed(command) => self.proposal_failed(now, &command),
            Event::Health(checkup) => self.checkup = checkup,
            Event::Disk(disk) => self.disk = disk,
            Event::Addresses(present) => self.on_addresses(now, present, out),
            Event::AddressTried { vip, error } => self.on_address_tried(now, vip, error),
            Event::AddressTimedOut { vip, error } => self.on_address_timed_out(now, vip, error),
            Event::AddressesBlocked(why) => self.addresses.on_blocked(why),
            Event::Relay(view) => self.relay.on_view(view, out),
            Event::Peer(name, peer) => self.on_peer_report(now, name, peer),
            Event::Ineligible(why) => {
                // This answer is newer than what a swap or a read said about the interface.
                self.reach.interface_read();
                self.eni_problem = why;
            }
            Event::InterfaceGone(gone) => self.without_interface = gone,
            Event::PrivateIps(found) => self.private_ips.on_found(found, &self.settings.elastic_ips),
            Event::Stopping => self.stopping_since = self.stopping_since.or(Some(now.time)),
            Event::ZonesRead(result) => self.zones.on_read(now.time, result),
            Event::Configured(tunable) => self.on_configured(now, tunable),
            Event::RoutesRead { asked, result } => self.on_routes_read(now, asked, result, out),
            Event::Swapped { swap, epoch, outcome } => self.on_swapped(now, swap, epoch, outcome),
            Event::DryRunEnded { swap, result } => self.on_dry_run_ended(now, &swap, result, out),
            Event::LeaderDied { term } => self.on_leader_died(term, out),
            Event::Requested(request) => self.on_requested(now, &request, out),
            Event::MembersChanged(outcome) => self.on_members_changed(now, outcome, out),
        }
    }

    fn on_applied(&mut self, now: Now, ledger: Arc<Ledger>, index: u64, out: &mut Vec<Effect>) {
        if (&ledger.drained, ledger.paused) != (&self.ledger.drained, self.ledger.paused) {
            let (drained, paused) = (ledger.drained.clone(), ledger.paused.is_some());
            out.push(Effect::Report(Notice::Orders { drained, paused }));
        }
        self.raft.last_index = self.raft.last_index.max(index);
        self.routes.on_applied(now.time, &self.ledger, &ledger);
        self.past_owners.on_applied(now.time, self.raft.term, &self.ledger, &ledger);
        self.relay.on_applied(now, &ledger, self.settings.relay_limit);
        if ledger.owner() != Some(&self.settings.me) {
            self.reach.lost_the_vip();
        }
        let routing = self.routing();
        (self.ledger, self.applied) = (ledger, index);
        if self.routing() != routing {
            out.push(Effect::Report(Notice::Routing(self.routing())));
        }
    }

    fn on_raft_changed(&mut self, now: Now, view: RaftView, out: &mut Vec<Effect>) {
        let before = std::mem::replace(&mut self.raft, view);
        if before.membership != self.raft.membership {
            self.changing.membership_came(now);
            self.transfers.forget_removed(&self.raft);
            self.past_owners.forget_removed(&self.raft);
        }
        self.addresses.on_term(self.raft.term);
        self.past_leaders.on_raft_changed(&before, &self.raft, now.time, &self.settings);
        if let Some(leader) = self.raft.leader {
            self.transfers.on_answer_of(leader);
        }
        if self.raft.role == Role::Candidate && self.raft.term != before.term {
            self.preconnect(out);
        }
        if self.raft.role != Role::Leader {
            self.stage = Stage::Idle;
            self.routes.set_contended(BTreeMap::new());
            self.lease = Lease::default();
        } else if before.role != Role::Leader || before.term != self.raft.term {
            self.lease = Lease::begin(self.raft.term, now.time);
            self.stage = if self.transfers.were_triggered_in(self.raft.term) {
                Stage::Transferred { since: now.time }
            } else {
                Stage::Claiming(Claiming::begin(now, &self.raft))
            };
        }
    }

    /// Begins what is requested, or answers at once why it is refused.
    fn on_requested(&mut self, now: Now, request: &Request, out: &mut Vec<Effect>) {
        let begun = match &request.what {
            Requested::Transfer { to, mode: TransferMode::DryRun, .. } => {
                self.dry_run_transfer(now, request, to.as_ref(), out)
            }
            Requested::Transfer { to, reason, mode: TransferMode::Do, by } => {
                self.on_transfer_requested(now, request, to.as_ref(), reason, *by, out)
            }
            Requested::Order(directive) => self.on_order_requested(now, request, directive),
            Requested::Members(change) => self.on_members_requested(now, request, change, out),
        };
        if let Err(refusal) = begun {
            out.push(Effect::Answer(request.id, Err(refusal)));
        }
    }

    /// The read in progress may cover other tables than the new settings, so a new one is started.
    fn on_configured(&mut self, now: Now, tunable: Tunable) {
        self.settings.tune(tunable);
        self.routes.restart_read(now.time);
        self.zones.read_again();
    }

    /// The proof that this member may change routes now. `None` in every stage but `Owning`, and outside the lease.
    fn permit(&self, now: Time) -> Option<Permit> {
        let epoch = match &self.stage {
            Stage::Owning(owning) => owning.epoch,
            Stage::HandingOver(_) | Stage::Transferred { .. } if mutant::on(Mutant::ClosedBeforeTransfer) => {
                self.ledger.claim.as_ref()?.epoch
            }
            Stage::Idle | Stage::Claiming(_) | Stage::HandingOver(_) | Stage::Transferred { .. } => {
                return None;
            }
        };
        self.permit_for(epoch, now)
    }

    fn permit_for(&self, epoch: Epoch, now: Time) -> Option<Permit> {
        let deadline = self.lease_deadline()?;
        let newest =
            self.ledger.claim.as_ref().is_some_and(|c| {
                c.epoch == epoch && c.member == self.settings.me && c.term == self.raft.term
            });
        let newest = newest || mutant::on(Mutant::NewestClaim);
        (newest && now + self.settings.margin < deadline)
            .then(|| Permit::mint(self.raft.term, epoch, deadline))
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
    /// The id of this member's data directory.
    pub fn incarnation(&self) -> Incarnation {
        self.settings.my_incarnation
    }

    pub fn raft(&self) -> &RaftView {
        &self.raft
    }

    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The routing that is in force.
    pub fn routing(&self) -> Routing {
        if self.ledger.assignment.is_zonal { Routing::Zonal } else { Routing::Single }
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping_since.is_some()
    }

    pub fn applied(&self) -> u64 {
        self.applied
    }

    pub fn health(&self) -> &Health {
        &self.checkup.health
    }

    pub fn checkup(&self) -> &Checkup {
        &self.checkup
    }

    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    pub fn peers(&self) -> &BTreeMap<Name, Peer> {
        &self.peers
    }

    pub fn addresses(&self) -> &BTreeSet<Vip> {
        self.addresses.present()
    }

    /// The open permit as it was last published.
    pub fn open_permit(&self) -> Option<Permit> {
        self.published
    }

    /// Whether the promises of a quorum to this leader last beyond `now`.
    pub fn has_lease(&self, now: Time) -> bool {
        self.lease.deadline(self.settings.my_incarnation, &self.raft.configs).is_some_and(|end| now < end)
    }

    /// Whether a switchover was begun here and has not ended.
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
    pub fn ineligible(&self) -> Option<String> {
        let is_drained =
            self.ledger.drained.contains(&self.settings.me) && !mutant::on(Mutant::DrainedLeader);
        let drained = || is_drained.then(|| cause::DRAINED.to_owned());
        self.ineligible_apart_from_drain().or_else(drained)
    }

    /// Why this member must not own the VIP, apart from an operator's drain.
    pub fn ineligible_apart_from_drain(&self) -> Option<String> {
        if self.is_witness(&self.settings.me) {
            return Some("it is a witness".to_owned());
        }
        if self.is_leaving_group() {
            return Some(cause::LEAVES_GROUP.to_owned());
        }
        if self.settings.eni.is_none() {
            return Some("its network interface is not known".to_owned());
        }
        let here = self.eni_problem.clone().or_else(|| self.without_interface.clone());
        here.or_else(|| self.reach.no_interface().map(str::to_owned)).or_else(|| self.private_ip_problem())
    }

    /// Why no member may own the VIP, so that the last claim stays in force. Only a leader knows.
    pub fn nobody_may_own(&self) -> Option<String> {
        if self.raft.role != Role::Leader {
            return None;
        }
        let mine = self.ineligible()?;
        if self.best(&self.others_that_may_own()).is_some() {
            return None;
        }
        Some(format!("{}: {mine}; {}", self.settings.me, self.why_nobody()))
    }

    /// Whether configuration, orders and membership allow this member to own the VIP. Its health, its
    /// interface and its way to EC2 do not matter here.
    fn may_claim(&self) -> bool {
        let me = &self.settings.me;
        let is_drained = self.ledger.drained.contains(me);
        self.settings.eni.is_some() && !is_drained && !self.is_witness(me) && !self.is_leaving_group()
    }

    fn is_witness(&self, name: &Name) -> bool {
        self.raft.member(name).is_some_and(|m| m.witness)
    }

    fn term(&self) -> Term {
        self.raft.term
    }
}
