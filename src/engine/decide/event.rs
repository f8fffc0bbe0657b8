//! The events that `step` takes, and the effects that it returns.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::decide::choice::evidence::members::Departure;
use crate::decide::contacts::{Contact, ProbePlan, ProbeView};
use crate::decide::membership::{Change, MemberChange};
use crate::decide::relay_plan::{RelayPlan, RelayReport, RelayView};
use crate::decide::stop::{Exit, Stop};
use crate::decide::{Permit, PortVerdict, Rationale, Tunable};
use crate::ledger::{Command, Kind, Ledger, Phases, Reason};
use vipd_model::route::{CloudError, Explanation, ObservedRoutes, Outcome, SubnetZones, Swap};
use vipd_model::{
    AllocationId, Checkup, Declared, Disk, DiskProblem, EniId, Epoch, Health, HostNotice, Incarnation,
    Member, Name, Release, Resource, RouteKey, Routing, Term, Time, UPGRADE_ADVICE, Vip, WallMs,
};

/// The part of Raft's state that the engine needs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RaftView {
    pub role: Role,
    pub term: Term,
    pub leader: Option<Incarnation>,
    /// The voter sets. There is normally one, but there are two during a joint-consensus membership change.
    pub configs: Vec<BTreeSet<Incarnation>>,
    /// True if this member is the leader and has not yet committed the voter sets in `configs`. The next leader could
    /// still undo the change.
    pub has_uncommitted_voters: bool,
    /// All members, learners too.
    pub nodes: BTreeMap<Incarnation, Member>,
    /// The version of the membership. It never decreases.
    pub membership: u64,
    /// The index of the log entry that removed this member from the group.
    pub removed: Option<u64>,
    pub last_index: u64,
    /// When an append from another member last arrived.
    pub heard: Option<Time>,
    /// When this member last started a campaign. A campaign starts with the pre-vote, or with the real vote in the case
    /// of a transfer.
    pub campaigned: Option<Time>,
}

impl RaftView {
    pub fn leader_name(&self) -> Option<&Name> {
        self.leader.and_then(|id| self.nodes.get(&id)).map(|m| &m.name)
    }

    pub fn is_voter(&self, name: &Name) -> bool {
        self.incarnation_of(name).is_some()
    }

    /// Returns the incarnation of the voter called `name`. During a membership change, only the new voter set is
    /// searched, because a member that is leaving must not become the next owner.
    pub fn incarnation_of(&self, name: &Name) -> Option<Incarnation> {
        let voters = self.configs.last()?;
        self.nodes.iter().find(|(id, m)| m.name == *name && voters.contains(id)).map(|(id, _)| *id)
    }

    /// Returns the membership entry for `name`. If two incarnations have this name, prefers the one that is a voter.
    pub fn member(&self, name: &Name) -> Option<&Member> {
        self.member_with_id(name).map(|(_, member)| member)
    }

    pub fn member_with_id(&self, name: &Name) -> Option<(Incarnation, &Member)> {
        let of_name = |id: &Incarnation| self.nodes.get(id).filter(|m| m.name == *name).map(|m| (*id, m));
        let voter = self.incarnation_of(name).and_then(|id| of_name(&id));
        voter.or_else(|| self.nodes.keys().find_map(of_name))
    }

    /// Returns one entry per member name. A member that rejoins with an empty data directory briefly has two
    /// incarnations, but is listed only once.
    pub fn members(&self) -> impl Iterator<Item = (Incarnation, &Member)> {
        let mut names: Vec<&Name> = self.nodes.values().map(|m| &m.name).collect();
        names.sort_unstable();
        names.dedup();
        names.into_iter().filter_map(|name| self.member_with_id(name))
    }

    /// Whether two sets of voters are in force, because the voters are changing.
    pub fn is_joint(&self) -> bool {
        self.configs.len() > 1
    }

    /// Whether a change of the voters has begun, and is not final yet.
    pub fn is_changing(&self) -> bool {
        self.is_joint() || self.has_uncommitted_voters
    }

    /// Returns the voters. During a membership change, returns the new set.
    pub fn voters(&self) -> BTreeSet<Incarnation> {
        self.configs.last().cloned().unwrap_or_default()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Role {
    #[default]
    Learner,
    Follower,
    Candidate,
    Leader,
}

/// The last report from another member, and whether that member is still sending reports.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Peer {
    pub reachable: bool,
    /// True if the peer's process has exited since this report: its lifeline has ended, or its peer port refuses.
    pub has_exited: bool,
    /// When the report arrived.
    pub heard: Time,
    pub health: Health,
    /// See [`Checkup::has_exited`].
    pub has_haproxy_exited: bool,
    pub applied: u64,
    /// True if the peer has just started and cannot become the leader yet.
    pub quarantined: bool,
    /// Why the peer must not own the VIP; `None` if it is eligible.
    pub ineligible: Option<String>,
    /// Its network interface. Routes point at interfaces, so this id shows which tables the member serves.
    pub eni: Option<EniId>,
    /// True if the peer has all VIPs on its interface, not counting any that its kernel rejects.
    pub has_addresses: bool,
    /// True if the peer's failure affects only some VIPs or proxies, so it can still serve the rest.
    pub serves_some: bool,
    /// How many of the peer's HAProxy frontends and backends are down; `None` if the peer does not monitor them.
    pub proxies_down: Option<u32>,
    /// True if `proxies_down` may be too low, because HAProxy has not checked all its servers yet.
    pub has_unknown_backends: bool,
    /// The required backends that run on backup servers alone.
    pub on_backups: BTreeSet<String>,
    /// True if the peer's HAProxy has no open frontend or no backend server.
    pub are_all_proxies_down: bool,
    /// Whether any of the peer's backends has a working server. See [`vipd_model::Backends::has_server`].
    pub has_server: Option<bool>,
    pub declared: Declared,
    /// True if the peer's HAProxy is at a limit that keeps new clients waiting.
    pub is_full: bool,
    /// True if a backend that matters is down there, or `doctor` knows that the Elastic IPs get no answer. Only the verdict
    /// reads this.
    pub fails_clients: bool,
    /// True if HAProxy's socket is gone, although the probes reach its ports. Only the verdict reads this.
    pub has_socket_moved: bool,
    /// The VIPs that the peer's kernel rejects. Filled in only if the peer can still serve some clients.
    pub refused: BTreeSet<Vip>,
    /// When the peer last got a response from EC2, converted to the local clock.
    pub reached: Option<Time>,
    /// Why the peer cannot reach EC2; `None` if it can.
    pub cut_off: Option<String>,
    /// The routes that needed a correction when the peer read them, at the time `reached`. Each comes with the
    /// interface to which it led.
    pub wrong_routes: BTreeMap<RouteKey, Option<EniId>>,
    /// The resources that the peer lacks permission to change, each with the reason.
    pub denied: BTreeMap<Resource, String>,
    /// The resources that EC2 lets the peer change, each with the time at which EC2 last said so.
    pub allowed: BTreeMap<Resource, Time>,
    /// How the peer describes itself: its incarnation, and the `Member` settings in its local configuration file.
    pub says: Option<(Incarnation, Member)>,
    /// The peer's release, if it is too old to work in a group with this one.
    pub too_old: Option<Release>,
    /// The member's relay state; `None` if its relay is switched off, or if its version is too old.
    pub relay: Option<RelayReport>,
    /// The peer's disk problem; `None` if the disk is healthy.
    pub disk: Option<DiskProblem>,
    /// The members that the peer hears from and considers healthy and eligible to own the VIP.
    pub healthy_peers: BTreeSet<Name>,
    /// The routing mode in the peer's configuration file; `None` if the report names no mode that we know.
    pub routing: Option<Routing>,
    pub zone_id: Option<String>,
    /// The private address on which the peer receives each Elastic IP.
    pub private_ips: BTreeMap<AllocationId, Ipv4Addr>,
    /// True if the peer's vipd is shutting down.
    pub is_stopping: bool,
    /// How long the other members may take to detect a health check failure after this peer has detected it
    /// ([`Checkup::spread`]).
    pub failure_spread: Duration,
    /// True if the peer's whole host is shutting down.
    pub is_host_stopping: bool,
    pub leads_without_quorum: bool,
    /// What the peer knows about its connectivity to each other member.
    pub contacts: BTreeMap<Name, Contact>,
    /// The addresses at which the peer can be probed.
    pub service_ports: Vec<SocketAddr>,
    /// The verdict on the peer's service port, if no other member can connect to that port.
    pub port_verdict: Option<PortVerdict>,
    /// The most urgent AWS notice for the peer's host.
    pub notice: Option<HostNotice>,
}

impl Peer {
    /// Returns true if the peer is unhealthy, or has fallen silent without having been told to stop.
    pub(super) fn is_failing(&self) -> bool {
        self.health.is_unhealthy() || (!self.reachable && !self.is_stopping)
    }

    /// Returns true if the peer's vipd is stopping, or has stopped or crashed. That explains its silence.
    pub(super) fn is_gone(&self) -> bool {
        self.has_exited || self.is_stopping
    }

    /// Returns true if the peer is unhealthy because no other member can connect to its service port.
    pub(super) fn is_unreachable(&self) -> bool {
        self.port_verdict == Some(PortVerdict::Unreachable)
    }

    /// Returns true if the peer serves clients. VIPs that its kernel rejects are ignored.
    pub(super) fn answers_clients(&self) -> bool {
        // An ineligible member does not count as serving, because EC2 may drop its responses to clients.
        self.ineligible.is_none() && self.has_addresses && (self.serves_some || !self.health.is_unhealthy())
    }
}

/// An input of `Engine::step`.
#[allow(clippy::large_enum_variant, reason = "the large one is a report, which comes about once a second")]
#[derive(Clone, Debug)]
pub enum Event {
    /// Nothing has happened, except that time has passed.
    Tick,
    Raft(RaftView),
    /// Voter `from` has acknowledged an append that we sent at time `sent` in `term`. It promises not to vote for
    /// anyone else for the duration `granted`.
    Acknowledged {
        from: Incarnation,
        term: Term,
        sent: Time,
        granted: Duration,
    },
    Applied {
        ledger: Arc<Ledger>,
        index: u64,
    },
    /// The proposal appears to have failed, but the entry may still end up in the log.
    ProposalFailed(Command),
    Health(Checkup),
    /// The newest measurement of this member's disk.
    Disk(Disk),
    /// The VIPs that are on the interface.
    Addresses(BTreeSet<Vip>),
    /// An attempt to add an address, remove it or limit its lifetime has finished. `error` is set if the kernel
    /// rejected the change.
    AddressTried {
        vip: Vip,
        error: Option<String>,
    },
    /// A request to the kernel to change an address has timed out. The change may still take effect.
    AddressTimedOut {
        vip: Vip,
        error: String,
    },
    /// Why the kernel would refuse the IPv6 VIPs; `None` if it would accept them.
    AddressesBlocked(Option<String>),
    /// What the relay's task has found.
    Relay(RelayView),
    Peer(Name, Peer),
    /// Why this member must not own the VIP; `None` if it may.
    Ineligible(Option<Explanation>),
    /// The error if the interface configured for the VIP is missing; `None` if it exists.
    InterfaceGone(Option<String>),
    /// This member's secondary addresses, one for each Elastic IP, or an error if there are not enough.
    PrivateIps(Result<Vec<Ipv4Addr>, String>),
    /// What the probe task has found.
    Probed(ProbeView),
    /// This process has been told to stop.
    Stopping(Stop),
    /// All notices that AWS has for this host.
    HostNotices(Vec<HostNotice>),
    ZonesRead(Result<SubnetZones, CloudError>),
    /// The configuration was reloaded.
    Configured(Tunable),
    RoutesRead {
        asked: Time,
        result: Result<ObservedRoutes, CloudError>,
    },
    Swapped {
        swap: Swap,
        epoch: Epoch,
        outcome: Outcome,
    },
    DryRunEnded {
        swap: Swap,
        result: Result<(), CloudError>,
    },
    /// This member's lifeline to the leader of `term` has closed, which means that the leader's process has died.
    LeaderDied {
        term: Term,
    },
    Requested(Request),
    /// The pending membership change has completed or failed.
    MembersChanged(Result<(), Refusal>),
}

/// A request from an operator, or from a member that is shutting down. Every request gets an [`Effect::Answer`].
#[derive(Clone, Debug)]
pub struct Request {
    pub id: RequestId,
    pub what: Requested,
    /// What to do if the request needs a move while the group is paused.
    pub while_paused: WhilePaused,
    /// Whether the clients may go to a member that would serve them worse.
    pub is_forced: bool,
    /// When the caller stops waiting.
    pub deadline: Time,
}

#[derive(Clone, Debug)]
pub enum Requested {
    /// A switchover.
    Transfer {
        /// The target. If `None`, the best member is chosen, preferring healthy ones.
        to: Option<Name>,
        reason: Reason,
        mode: TransferMode,
        by: RequestedBy,
    },
    /// An order to store in the ledger. It stays in force across leader changes until an operator revokes it.
    Order(Directive),
    Members(MemberChange),
    /// Move the Elastic IPs to their preferred servers, even if their current servers are healthy.
    Rebalance,
}

impl Request {
    pub(super) fn departure(&self) -> Departure {
        if self.is_forced { Departure::Forced } else { Departure::Planned }
    }

    /// Converts this request into the switchover that it requires. The request id is kept, so the caller receives the
    /// result of the switchover.
    pub(super) fn as_transfer(&self, reason: Reason) -> Self {
        let what = Requested::Transfer { to: None, reason, mode: TransferMode::Do, by: RequestedBy::Member };
        Self { what, ..*self }
    }
}

/// The source of a request for a move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestedBy {
    /// A person or a script. Limited to one move per second (FAULTS 67).
    Operator,
    /// A member that is stopping or drained. Its move is not rate-limited.
    Member,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Directive {
    /// Forbids the member to own the VIP. If it is the current owner, it hands over.
    Drain(Name),
    Undrain(Name),
    Pause,
    Resume,
}

/// How to treat a request for a move while the group is paused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WhilePaused {
    Refuse,
    Move,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransferMode {
    Do,
    /// Only report what would be done.
    DryRun,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestId(pub u64);

/// An action for the driver. Effects must be executed in order, because an effect may rely on an earlier one having
/// closed the gate.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect {
    /// Open the gate for this permit instead of the previous one; `None` closes the gate.
    Gate(Option<Permit>),
    /// Append an entry to the log. `Event::ProposalFailed` reports a failure; on success, the entry appears in the
    /// ledger.
    Propose(Command),
    ReadRoutes,
    /// Read the zones of the subnets that use each route table.
    ReadZones,
    Swap(Swap, Permit),
    /// Ask EC2 whether this member may make the swap, without making it.
    DryRun(Swap),
    AddAddress(Vip, Permit),
    /// Add the address without a permit. The most recent owner may do this while the routes still lead to it. With
    /// zonal routing, any member may. Neither case takes clients away from another member.
    RestoreAddress(Vip),
    RemoveAddress(Vip),
    /// Extend the lifetime of an address that is already on the interface. This takes no clients away from another
    /// member, so it needs no permit.
    RenewAddress(Vip),
    /// Limit the lifetime of an address that is on the interface. The kernel removes the address when the lifetime
    /// expires, even if vipd has died. No permit is needed.
    LimitAddress(Vip, Duration),
    /// Give the relay task a new plan.
    Relay(RelayPlan),
    /// Give the probe task a new plan.
    Probe(ProbePlan),
    /// Publish a new report now. This member's view of its peers has changed, and the other members are waiting for the
    /// update.
    Announce,
    /// Transfer Raft's leadership to this voter.
    Transfer(Incarnation),
    /// Stop sending appends for `term` until the time `until`.
    FallSilent {
        term: Term,
        until: Time,
    },
    /// Ask for votes after this delay, because the leader of `term` has died.
    Campaign {
        term: Term,
        after: Duration,
    },
    /// Change the membership, one change at a time. `Event::MembersChanged` reports the result.
    Change(Change),
    Answer(RequestId, Result<Answer, Refusal>),
    Report(Notice),
    /// The process may exit. Every step emits this effect for as long as exiting is allowed.
    Exit(Exit),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The move has finished, and is recorded in the ledger under this epoch.
    Moved(Epoch),
    /// The result of a dry run: the move that a real request would make.
    Would { from: Option<Name>, to: Name },
    /// The order or membership change has been applied. No move was needed.
    Kept,
}

/// Why a request was refused or failed. The message names the cause, and [`next`](Refusal::next) tells the user what to
/// do.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    #[error("this member is not the owner")]
    NotLeader,
    #[error("no member is named {0}")]
    Unknown(Name),
    #[error("{0} owns the VIP already")]
    Itself(Name),
    #[error("{0} is a witness: it votes, it never owns")]
    Witness(Name),
    #[error("{0} is not a voter of the cluster")]
    NotVoter(Name),
    #[error("{0} does not answer")]
    Unreachable(Name),
    #[error("{0} reports, but acknowledges nothing that the owner sends")]
    Deaf(Name),
    #[error("{0} cannot be elected: {1}")]
    Disk(Name, DiskProblem),
    #[error("{0} is unhealthy: {1}")]
    Unhealthy(Name, String),
    #[error("the health of {0} is unknown: {1}")]
    HealthUnknown(Name, String),
    #[error("{0} cannot take the clients: {1}")]
    NoTarget(Name, &'static str),
    #[error("{0} would serve the clients worse: {1}")]
    Worse(Name, String),
    #[error("{0} is not allowed to become the owner: {1}")]
    Ineligible(Name, String),
    #[error("{0} may not change every route: {1}")]
    Denied(Name, String),
    #[error("{0} does not reach EC2, and could not change a route: {1}")]
    CutOff(Name, String),
    #[error("{0} is drained")]
    Drained(Name),
    #[error("{0} is stopping")]
    Stopping(Name),
    #[error("{0} lags by {1} log entries")]
    Lagging(Name, u64),
    #[error("{0} has just started and cannot become the owner yet")]
    Quarantined(Name),
    #[error("no other member can become the owner: {0}")]
    Nobody(String),
    /// Like `Nobody`, but a forced move would find a target.
    #[error("no other member is fit to take the clients: {0}")]
    NobodyFit(String),
    #[error("a move to {0} is under way")]
    UnderWay(Name),
    /// Holds the number of milliseconds until the next transfer is allowed.
    #[error("at most one transfer a second is allowed: repeat the request in {0} ms")]
    TooSoon(u64),
    #[error("the new owner has not claimed the VIP yet")]
    NoClaim,
    #[error("the owner has no contact with a majority")]
    NoQuorum,
    #[error("the cluster is paused")]
    Paused,
    #[error("{0} orders are already waiting for the log")]
    TooMany(usize),
    /// The handover was cancelled before the transfer was triggered, so the owner is unchanged.
    #[error("the transfer was called off: {0}; {1} stays the owner")]
    CalledOff(&'static str, Name),
    /// The request timed out. A triggered transfer cannot be cancelled, so the Raft election determines the next owner.
    #[error("the move to {0} did not end in time; the owner is {1}")]
    NotInTime(Name, String),
    #[error("another member has won the election: {0} owns the VIP, not {1}")]
    Elsewhere(Name, Name),
    #[error("the VIP moved to {0}, but EC2 does not show every route there")]
    NotInSync(Name),
    #[error("{0} is drained, but it still owns the VIP: {1}")]
    StillOwns(Name, String),
    #[error("{0} is drained, but routes still point to it")]
    StillServes(Name),
    #[error("{0} was undrained before its routes had moved away, so it still serves")]
    Undrained(Name),
    #[error("the order was not committed in time, but may still take effect")]
    NotLogged,
    #[error("{0} is a member already")]
    Member(Name),
    #[error("{1} is at {0} already")]
    SameAddress(String, Name),
    #[error("{0} is a voter already")]
    Votes(Name),
    #[error("{0} is still running: two members cannot have the same name")]
    Lives(Name),
    #[error("{0}")]
    LosesQuorum(String),
    #[error("{0} is the only voter")]
    LastVoter(Name),
    #[error(
        "{0} still has the VIP, although another member was elected: no other member can become the owner"
    )]
    Owns(Name),
    #[error("the membership has {0} data directories, which is the maximum")]
    Crowded(usize),
    #[error("another change of the members is under way")]
    Changing,
    #[error("{0} is not ready at {1}: {2}")]
    NotThere(Name, String, String),
    #[error("at {0} answers {1}, not {2}")]
    AnotherThere(String, String, Name),
    #[error("{0} runs vipd {1}, which is too old for this cluster")]
    TooOld(Name, Release),
    #[error("the change of the members did not finish: {0}")]
    Unchanged(String),
}

impl Refusal {
    /// The message without the words that it quotes from the member or from EC2.
    pub(super) fn without_quote(&self) -> String {
        match self {
            Refusal::Unhealthy(name, _) => format!("{name} is unhealthy"),
            Refusal::HealthUnknown(name, _) => format!("the health of {name} is unknown"),
            Refusal::Ineligible(name, _) => format!("{name} is not allowed to become the owner"),
            Refusal::Denied(name, _) => format!("{name} may not change every route"),
            Refusal::CutOff(name, _) => format!("{name} does not reach EC2"),
            _ => self.to_string(),
        }
    }

    /// Returns true if the request failed a precondition, which means that nothing was changed.
    pub fn is_precondition(&self) -> bool {
        match self {
            Refusal::NotLeader
            | Refusal::Unknown(_)
            | Refusal::Itself(_)
            | Refusal::Witness(_)
            | Refusal::NotVoter(_)
            | Refusal::Unreachable(_)
            | Refusal::Deaf(_)
            | Refusal::Disk(..)
            | Refusal::Unhealthy(..)
            | Refusal::HealthUnknown(..)
            | Refusal::NoTarget(..)
            | Refusal::Worse(..)
            | Refusal::Ineligible(..)
            | Refusal::Denied(..)
            | Refusal::CutOff(..)
            | Refusal::Drained(_)
            | Refusal::Stopping(_)
            | Refusal::Lagging(..)
            | Refusal::Quarantined(_)
            | Refusal::Paused
            | Refusal::TooMany(_)
            | Refusal::Nobody(_)
            | Refusal::NobodyFit(_)
            | Refusal::UnderWay(_)
            | Refusal::TooSoon(_)
            | Refusal::NoClaim
            | Refusal::Member(_)
            | Refusal::SameAddress(..)
            | Refusal::Votes(_)
            | Refusal::Lives(_)
            | Refusal::LosesQuorum(_)
            | Refusal::LastVoter(_)
            | Refusal::Owns(_)
            | Refusal::Crowded(_)
            | Refusal::Changing
            | Refusal::NotThere(..)
            | Refusal::AnotherThere(..)
            | Refusal::TooOld(..)
            | Refusal::NoQuorum => true,
            Refusal::CalledOff(..)
            | Refusal::NotInTime(..)
            | Refusal::Elsewhere(..)
            | Refusal::StillOwns(..)
            | Refusal::StillServes(_)
            | Refusal::Undrained(_)
            | Refusal::NotLogged
            | Refusal::Unchanged(_)
            | Refusal::NotInSync(_) => false,
        }
    }

    /// Returns advice on what the user should do next.
    pub fn next(&self) -> &'static str {
        match self {
            Refusal::NotLeader | Refusal::NoClaim => {
                "wait for the election to end and ask again; vipctl status shows the owner"
            }
            Refusal::NoQuorum => {
                "see which members run (vipctl status) and whether they reach each other; a majority is needed"
            }
            Refusal::Unknown(_) => "vipctl status lists the members",
            Refusal::Itself(_) => "name another member with --to, or omit --to for the best one",
            Refusal::Witness(_) => "name a member that is not a witness; vipctl status lists them",
            Refusal::NotVoter(_) => "wait until it has joined; vipctl status shows the voters",
            Refusal::Unreachable(_) => {
                "see whether its vipd runs and the peer port is open between the zones"
            }
            Refusal::Deaf(_) => {
                "vipctl status names the cause: a slow link, a sick disk, or a peer port that is closed to the other members"
            }
            Refusal::Disk(..) => "repair the volume of its data_dir, or choose another member",
            Refusal::Unhealthy(..) => "repair HAProxy there, or name another member with --to",
            Refusal::Worse(..) => {
                "repair that member, or choose another one with --to; --force moves the clients anyway"
            }
            Refusal::NobodyFit(_) => "repair one of those members; --force moves the clients anyway",
            Refusal::Ineligible(..) => "fix the named problem, or choose another member with --to",
            Refusal::Denied(..) => {
                "do what the end of the message says, or choose another member with --to; vipctl iam-policy prints all that the role needs, and --force moves the VIP anyway"
            }
            Refusal::CutOff(..) => {
                "check its path to EC2 (vipctl doctor: security groups, NAT or VPC endpoint, DNS, credentials), or choose another member with --to"
            }
            Refusal::Drained(_) => "run vipctl undrain NAME first, or choose another member with --to",
            Refusal::Stopping(_) => "wait until it is back, or choose another member with --to",
            Refusal::Paused => "vipctl resume ends the pause; --force moves the VIP anyway",
            Refusal::TooMany(_) => "ask again in a moment",
            Refusal::StillOwns(..) => {
                "it hands over as soon as another member can become the owner; vipctl undrain NAME takes it back"
            }
            Refusal::StillServes(_) => {
                "vipctl routes shows which have not moved, and why; vipctl undrain NAME cancels the drain"
            }
            Refusal::Undrained(_) => "find out who ran vipctl undrain before you drain it again",
            Refusal::NotLogged => "vipctl status shows whether it is in force; you may repeat it",
            Refusal::Lagging(..) => "wait until it has caught up; vipctl status shows the lag",
            Refusal::Quarantined(_) => "wait for one lease (vipd --check shows it) and ask again",
            Refusal::Nobody(_) | Refusal::HealthUnknown(..) | Refusal::NoTarget(..) => {
                "vipctl status shows what is wrong with each member"
            }
            Refusal::TooSoon(_) => "vipctl status shows where the VIP is; ask again after that time",
            Refusal::UnderWay(_) => "wait for it to end; vipctl status --watch shows it",
            Refusal::CalledOff(..) => "look at the owner's journal, then ask again",
            Refusal::NotInTime(..) | Refusal::Elsewhere(..) => {
                "vipctl status shows where the VIP is; ask again if need be"
            }
            Refusal::NotInSync(_) => "vipctl routes shows what is not in sync, and why",
            Refusal::Member(_) => "vipctl member list shows the members; choose another name",
            Refusal::SameAddress(..) => "give the new member an address of its own",
            Refusal::Votes(_) => "nothing is left to do; vipctl member list shows the voters",
            Refusal::Lives(_) => {
                "stop the old one first, or give the new one another name; if it is the same one at a new address, write that address into its file and restart its vipd first"
            }
            Refusal::LosesQuorum(_) => "bring a member back first (vipctl status), or add one and promote it",
            Refusal::LastVoter(_) => "add another member and promote it first",
            Refusal::Owns(_) => {
                "see why no other member can become the owner (vipctl status), or add one that can"
            }
            Refusal::Crowded(_) => "vipctl member list shows them; remove what is not needed",
            Refusal::Changing => "wait for it to end (vipctl member list) and ask again",
            Refusal::NotThere(..) => {
                "start vipd there with this cluster's members in its file, then ask again, or allow more --wait"
            }
            Refusal::AnotherThere(..) => {
                "compare the address with the file of the member that you mean; if its host was in another cluster that has ended, empty its data_dir first"
            }
            Refusal::TooOld(..) => UPGRADE_ADVICE,
            Refusal::Unchanged(_) => {
                "vipctl member list shows the members; keep every host until it shows no change under way, and then you may repeat the request"
            }
        }
    }
}

/// A notice for the log and the metrics.
#[derive(Clone, PartialEq, Debug)]
pub enum Notice {
    /// The leader of `term` has died. `place` is the number of members that campaign before this one.
    LeaderDied {
        term: Term,
        place: u32,
    },
    /// A membership change has completed or failed.
    MembersChanged {
        change: Change,
        outcome: Result<(), Refusal>,
    },
    /// This leader has had no lease for some seconds, and pauses its heartbeats so that the others can elect a new
    /// leader.
    FallingSilent {
        term: Term,
    },
    Claiming {
        term: Term,
    },
    /// `passed_over` is empty unless the claim is a failover.
    Owning {
        term: Term,
        epoch: Epoch,
        passed_over: Vec<String>,
    },
    /// This member leads, but does not claim the VIP.
    NotClaiming {
        why: Rationale,
        to: Option<Name>,
    },
    HandingOver {
        to: Name,
        why: Rationale,
    },
    /// The handover is cancelled, because its target is no longer fit.
    CalledOff(Refusal),
    TransferTriggered {
        to: Name,
    },
    /// A route was found to be wrong while no move was in progress, and is being corrected.
    Repair {
        swap: Swap,
    },
    /// Only an operator can correct the route. `words` holds the instructions.
    RouteMissing {
        route: RouteKey,
        words: String,
    },
    /// This owner's new assignment is in the ledger, and takes `resources` from one member to another.
    Reassigned {
        from: Name,
        to: Name,
        resources: Vec<Resource>,
        why: Rationale,
        /// False for Elastic IPs that follow a move of the VIP, because the history has that move.
        is_in_history: bool,
    },
    /// The active routing mode has changed.
    Routing(Routing),
    /// EC2 does not allow this member to change a resource.
    Denied {
        resource: Resource,
        why: String,
    },
    /// Something else keeps changing the route. `times` is the number of changes within a minute.
    Contended {
        route: RouteKey,
        times: usize,
    },
    /// The move that began with this member's claim has ended, according to the ledger.
    MoveEnded {
        kind: Kind,
        phases: Phases,
    },
    Released {
        vip: Vip,
    },
    /// Client packets have stopped arriving at this former owner. `lag` is how long they kept arriving after EC2 showed
    /// the new routes.
    TrafficEnded {
        lag: Duration,
    },
    /// This member is adding the address back without a quorum, because it was the last owner and routes still lead to
    /// it.
    AddressRestored {
        vip: Vip,
    },
    /// Something other than vipd removed the address from the owner's interface. vipd adds it again.
    AddressLost {
        vip: Vip,
    },
    /// The verdict on an unreachable local service port has changed. `None` means that no port has a verdict any more.
    PortClosed(Option<(u16, super::PortVerdict)>),
    /// Another member has begun to report a release that is too old.
    TooOld(Name, Release),
    /// AWS's most urgent notice for this host has changed.
    Host(Option<HostNotice>),
    /// This member is shutting down, but cannot hand over until the current move to member `to` has finished.
    StopWaits {
        to: Name,
    },
    /// The handover that this member began at shutdown has completed or failed.
    StopHandover(Result<(), Refusal>),
    /// The operators' orders have changed. The fields list all orders now in force.
    Orders {
        drained: BTreeSet<Name>,
        paused: bool,
    },
}

/// The time of a step. The wall clock is used only for timestamps in the ledger and for AWS scheduled events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Now {
    pub time: Time,
    pub wall: WallMs,
}
