//! The events that `step` takes, and the effects that it returns.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use super::{
    Answer, Change, Exit, Notice, Peer, Permit, ProbePlan, ProbeView, RaftView, Refusal, RelayPlan,
    RelayView, Request, RequestId, Stop, Tunable,
};
use crate::ledger::{Command, Ledger};
use vipd_model::route::{CloudError, Explanation, ObservedRoutes, Outcome, SubnetZones, Swap};
use vipd_model::{Checkup, Disk, Epoch, HostNotice, Incarnation, Name, Term, Time, Vip, WallMs};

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
    /// While this is true, start no election, because the owner restarts.
    HoldElections(bool),
    /// Change the membership, one change at a time. `Event::MembersChanged` reports the result.
    Change(Change),
    Answer(RequestId, Result<Answer, Refusal>),
    Report(Notice),
    /// The process may exit. Every step emits this effect for as long as exiting is allowed.
    Exit(Exit),
}

/// The time of a step. The wall clock is used only for timestamps in the ledger and for AWS scheduled events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Now {
    pub time: Time,
    pub wall: WallMs,
}
