//! The properties that must hold at every moment. Each has its own file.
//!
//! | property | source | file |
//! |---|---|---|
//! | one leader in a term, and in one life | Raft paper, section 5.2; FENCING.md, hole 1 | `one_leader` |
//! | one vote in a term | Raft paper, section 5.2 | `one_vote` |
//! | no vote while a promise stands | FENCING.md, holes 2 and 3 | `promise_kept` |
//! | a leader that has ended is not acknowledged | FENCING.md, section 2 | `deaf_to_the_dead` |
//! | never two open permits at one instant | FENCING.md, F-a | `one_permit` |
//! | no attempt outlives its time or its lease | FENCING.md, F-b | `bounded_attempt` |
//! | a call follows its caller's own applied claim and a committed intent | FENCING.md, F-a | `claimed_call` |
//! | a call leaves inside the lease, and before a later leader | FENCING.md, F-a | `leased_call` |
//! | epochs at EC2 do not fall by send time | FENCING.md, F-a | `rising_epochs` |
//! | no call after a transfer began | FENCING.md, hole 7 | `no_call_after_transfer` |
//! | a transfer waits for the calls in flight | FENCING.md, hole 7 | `quiet_transfer` |
//! | no call under a claim made while drained, nor in quarantine | FENCING.md, hole 2 | `fit_caller` |
//! | what is acknowledged is saved | Raft paper, section 5; FENCING.md, hole 8 | `acknowledged_saved` |
//! | nothing acknowledged is lost: what is applied stays, and every later leader has it | Raft paper, section 5.4.3 | `nothing_lost` |
//! | equal applied index means equal ledger; a snapshot and its tail equal a replay | Raft paper, section 7 | `same_ledger` |
//! | a route is rewritten at most once a second, and does not keep changing its target | EC2's budget (FENCING.md, section 1) | `no_storm` |
//! | a right association is not written again | AWS may bill each call | `associated_once` |
//! | an Elastic IP goes to a free secondary address | it would displace another public address | `free_address` |
//! | in calm, nothing moves | FAULTS 28, 29 | `no_flapping` |
//! | a working owner keeps its address, with a quorum or without | CONFIGURATION.md, `on_quorum_loss` | `owner_keeps_address` |
//! | a member removes no address that a route leads to | its clients have nobody else | `routed_keeps_address` |
//! | a change of members keeps the quorum | Raft paper, section 6 | `quorum_kept` |
//!
//! Two more properties need the state of the whole group. `healed` checks that the routes, the owner and the address
//! agree after a repair. `served` checks for `judge.rs` that clients are served despite lasting troubles.

mod acknowledged_saved;
pub mod associated_once;
mod bounded_attempt;
mod claimed_call;
mod deaf_to_the_dead;
mod fit_caller;
pub mod free_address;
pub mod healed;
mod leased_call;
mod no_call_after_transfer;
mod no_flapping;
pub mod no_storm;
mod nothing_lost;
mod one_leader;
mod one_permit;
mod one_vote;
mod owner_keeps_address;
mod promise_kept;
mod quiet_transfer;
mod quorum_kept;
mod rising_epochs;
mod routed_keeps_address;
mod same_ledger;
pub mod served;

use std::collections::BTreeSet;
use std::time::Duration;

use vipd_engine::decide::{GateRefusalReason, Permit, RaftView};
use vipd_engine::ledger::Ledger;
use vipd_model::route::RouteSwap;
use vipd_model::{Epoch, Incarnation, Name, RouteTableId, Term, Time, Vip};
use vipd_raft::store::AppliedLedger;

use crate::simulator::disk::Disk;

/// An event that the referee has observed.
pub enum Observation<'a> {
    Starts {
        seat: usize,
        /// The end of the quarantine, on the member's own clock.
        quarantined_until: Time,
        me: Incarnation,
    },
    Leads {
        me: Incarnation,
        life: u64,
        term: Term,
        disk: &'a Disk,
    },
    /// A member grants a vote. A candidate's request for votes counts as its vote for itself.
    Votes {
        voter: Incarnation,
        term: Term,
        candidate: Incarnation,
        /// The voter's own open permit, either when the request arrived or when the response is sent.
        open: Option<Permit>,
        /// The request says that a leader hands over to the candidate.
        by_transfer: bool,
    },
    /// A voter promises the leader not to vote for another member before `until`, in true time.
    Promises {
        voter: Incarnation,
        leader: Incarnation,
        term: Term,
        until: Duration,
    },
    /// The leader at `seat` learns of a promise: the voter has accepted the append that was sent at `sent`.
    Acknowledged {
        seat: usize,
        voter: Incarnation,
        term: Term,
        sent: Time,
        granted: Duration,
    },
    /// A follower responds that its log matches the leader's up to this entry.
    Appended {
        me: Incarnation,
        index: u64,
        term: u64,
        /// The term of the leader that gets the acknowledgement.
        to_term: u64,
        disk: &'a Disk,
    },
    Transfers {
        leader: Incarnation,
        term: Term,
        to: Incarnation,
        /// The number of the leader's calls in that term that have been sent and are still awaited.
        in_flight: usize,
    },
    /// An attempt that has not ended.
    InFlight(&'a InFlight),
    /// A process that led `term` has died, so the promises to it no longer bind.
    Dies {
        leader: Incarnation,
        term: Term,
    },
    /// A vote request says that the leader of `term` has died. Term 0 means that no leader has.
    ReportsLeaderDead {
        member: Incarnation,
        term: Term,
    },
    OpenPermits {
        permits: &'a [(usize, Permit)],
    },
    Applied {
        seat: usize,
        applied: &'a AppliedLedger,
        disk: &'a Disk,
    },
    Called(Call<'a>),
    /// A member sends a call that associates an Elastic IP.
    Associates {
        swap: &'a RouteSwap,
        epoch: Epoch,
        /// The Elastic IP is already associated with the target.
        is_right: bool,
        /// A foreign Elastic IP is associated with the target address.
        displaces: bool,
        /// The caller's reads have shown a change of this Elastic IP since its last call.
        has_news: bool,
    },
    /// A member begins a call, which may never be sent.
    Attempts {
        swap: &'a RouteSwap,
        epoch: Epoch,
    },
    /// The caller learns that EC2 has accepted an association.
    Associated {
        swap: &'a RouteSwap,
        epoch: Epoch,
    },
    /// The leader begins to change the voters.
    ChangesVoters {
        leader: Incarnation,
        term: Term,
        before: &'a BTreeSet<Incarnation>,
        after: &'a BTreeSet<Incarnation>,
    },
    /// An address disappears from the interface of a member whose daemon is running.
    AddressLost(AddressLost<'a>),
    /// A fault begins or ends, or an operator gives a command.
    Acts,
    /// All faults have ended, and nothing may move.
    CalmBegins,
    /// Moves are allowed again.
    CalmEnds,
}

/// Why an address disappeared from an interface.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lost {
    /// The daemon removed it.
    Removed,
    /// The kernel removed it at the end of its lifetime.
    Expired,
}

/// A lost address, and the state of the member that had it.
pub struct AddressLost<'a> {
    pub name: &'a str,
    pub vip: Vip,
    pub how: Lost,
    /// How long the member has been the owner by the newest claim, or a server by the newest assignment, if it knows
    /// that it is.
    pub owned_for: Option<Duration>,
    /// How long the member's Raft node has run in this life.
    pub runs_for: Duration,
    pub is_frozen: bool,
    /// Whether the member has been removed from the group.
    pub is_removed: bool,
    /// A table whose route for the address led to this member in the member's newest read.
    pub sees_route_in: Option<RouteTableId>,
    /// A table whose route for the address really leads to this member, and has done so since the member owned the VIP.
    pub has_route_in: Option<RouteTableId>,
}

/// A call that has begun and not yet ended. Its durations are in true time, and exclude the time that its caller was
/// frozen.
#[derive(Debug)]
pub struct InFlight {
    pub seat: usize,
    pub permit: Permit,
    /// How long the call has lasted.
    pub age: Duration,
    /// How long the caller's gate has been closed for this call.
    pub shut_for: Duration,
    /// The timeout of an attempt, on the caller's clock.
    pub timeout: Duration,
    /// The longest lease that any member, dead or alive, has granted so far.
    pub lease: Duration,
}

/// A mutating call at the moment when it is sent.
pub struct Call<'a> {
    pub seat: usize,
    pub me: Incarnation,
    pub name: &'a str,
    pub swap: &'a RouteSwap,
    pub permit: Permit,
    /// When the engine issued the call. Both `began` and `now` are on the caller's clock.
    pub began: Time,
    pub now: Time,
    pub margin: Duration,
    pub view: &'a RaftView,
    /// The ledger that the caller has applied.
    pub ledger: &'a Ledger,
    /// The result of the gate's check at this moment.
    pub gate: Result<(), GateRefusalReason>,
}

impl Call<'_> {
    pub fn words(&self) -> String {
        format!("{} under term {} epoch {}", self.name, self.permit.term(), self.permit.epoch())
    }
}

/// One property.
pub trait Invariant {
    const PROPERTY: &'static str;

    /// Describes the violation, if this observation breaks the property.
    fn see(&mut self, at: Duration, seen: &Observation<'_>) -> Option<String>;
}

/// The state of all invariants.
#[derive(Default)]
pub struct Invariants {
    pub newest_epoch: u64,
    one_leader: one_leader::OneLeader,
    one_vote: one_vote::OneVote,
    promise_kept: promise_kept::PromiseKept,
    deaf_to_the_dead: deaf_to_the_dead::DeafToTheDead,
    one_permit: one_permit::OnePermit,
    bounded_attempt: bounded_attempt::BoundedAttempt,
    claimed_call: claimed_call::ClaimedCall,
    leased_call: leased_call::LeasedCall,
    rising_epochs: rising_epochs::RisingEpochs,
    no_call_after_transfer: no_call_after_transfer::NoCallAfterTransfer,
    quiet_transfer: quiet_transfer::QuietTransfer,
    fit_caller: fit_caller::FitCaller,
    acknowledged_saved: acknowledged_saved::AcknowledgedSaved,
    nothing_lost: nothing_lost::NothingLost,
    same_ledger: same_ledger::SameLedger,
    no_storm: no_storm::NoStorm,
    associated_once: associated_once::AssociatedOnce,
    free_address: free_address::FreeAddress,
    no_flapping: no_flapping::NoFlapping,
    owner_keeps_address: owner_keeps_address::OwnerKeepsAddress,
    routed_keeps_address: routed_keeps_address::RoutedKeepsAddress,
    quorum_kept: quorum_kept::QuorumKept,
}

impl Invariants {
    /// The properties that hold even if a majority has started from backups.
    pub const OF_THE_FENCE: [&'static str; 3] = [
        one_permit::OnePermit::PROPERTY,
        leased_call::LeasedCall::PROPERTY,
        bounded_attempt::BoundedAttempt::PROPERTY,
    ];

    /// A restored majority cannot know of the later terms that it has forgotten. Its calls still need a lease.
    pub fn forget_later_terms(&mut self) {
        self.leased_call.forget_terms();
    }

    /// Forgets what the invariants know of the log and of past terms.
    pub fn forget_history(&mut self) {
        self.newest_epoch = 0;
        self.one_leader = Default::default();
        self.one_vote = Default::default();
        self.rising_epochs = Default::default();
        self.nothing_lost = Default::default();
        self.same_ledger = Default::default();
        self.no_flapping = Default::default();
    }

    /// Shows the observation to every invariant. Returns the violations, each with its property's name.
    pub fn see(&mut self, at: Duration, seen: &Observation<'_>) -> Vec<(&'static str, String)> {
        let mut wrong = Vec::new();
        check(&mut self.one_leader, at, seen, &mut wrong);
        check(&mut self.one_vote, at, seen, &mut wrong);
        check(&mut self.promise_kept, at, seen, &mut wrong);
        check(&mut self.deaf_to_the_dead, at, seen, &mut wrong);
        check(&mut self.one_permit, at, seen, &mut wrong);
        check(&mut self.bounded_attempt, at, seen, &mut wrong);
        check(&mut self.claimed_call, at, seen, &mut wrong);
        check(&mut self.leased_call, at, seen, &mut wrong);
        check(&mut self.rising_epochs, at, seen, &mut wrong);
        check(&mut self.no_call_after_transfer, at, seen, &mut wrong);
        check(&mut self.quiet_transfer, at, seen, &mut wrong);
        check(&mut self.fit_caller, at, seen, &mut wrong);
        check(&mut self.acknowledged_saved, at, seen, &mut wrong);
        check(&mut self.nothing_lost, at, seen, &mut wrong);
        check(&mut self.same_ledger, at, seen, &mut wrong);
        check(&mut self.no_storm, at, seen, &mut wrong);
        check(&mut self.associated_once, at, seen, &mut wrong);
        check(&mut self.free_address, at, seen, &mut wrong);
        check(&mut self.no_flapping, at, seen, &mut wrong);
        check(&mut self.owner_keeps_address, at, seen, &mut wrong);
        check(&mut self.routed_keeps_address, at, seen, &mut wrong);
        check(&mut self.quorum_kept, at, seen, &mut wrong);
        wrong
    }

    /// The number of entries that `same_ledger` replayed, and how often it had to resume from a member's ledger.
    pub fn replayed(&self) -> (u64, u64) {
        (self.same_ledger.replayed_in_all, self.same_ledger.resumed)
    }
}

fn check<I: Invariant>(
    i: &mut I,
    at: Duration,
    seen: &Observation<'_>,
    wrong: &mut Vec<(&'static str, String)>,
) {
    if let Some(words) = i.see(at, seen) {
        wrong.push((I::PROPERTY, words));
    }
}

/// Compares a member's name in the ledger with `text`.
pub fn is_name(name: &Name, text: &str) -> bool {
    name.as_str() == text
}
