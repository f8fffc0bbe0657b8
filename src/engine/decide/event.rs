//! The events that `step` takes, and the effects that it returns.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use super::{
    ControlRequest, ControlResponse, ExitReason, LogNotice, MembershipChange, PeerReport, Permit,
    PortProbePlan, PortProbeView, RaftView, RelayPlan, RelayView, ReloadableSettings, RequestId,
    RequestRefusal, StopScope,
};
use crate::ledger::{Ledger, LedgerCommand};
use vipd_model::route::{
    CloudError, CloudErrorExplanation, ObservedRoutes, RouteSwap, SubnetZones, SwapOutcome,
};
use vipd_model::{
    DiskMeasurements, Epoch, HealthSummary, HostNotice, Incarnation, Name, RolloutPosition, Term, Time, Vip,
    WallMs,
};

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
    ProposalFailed(LedgerCommand),
    Health(HealthSummary),
    /// The newest measurement of this member's disk.
    Disk(DiskMeasurements),
    /// How far this member has followed the rollouts of HAProxy's files.
    Rollout(Option<RolloutPosition>),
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
    PeerReported(Name, PeerReport),
    /// Why this member must not own the VIP; `None` if it may.
    Ineligible(Option<CloudErrorExplanation>),
    /// The error if the interface configured for the VIP is missing; `None` if it exists.
    InterfaceGone(Option<String>),
    /// This member's secondary addresses, one for each Elastic IP, or an error if there are not enough.
    PrivateIps(Result<Vec<Ipv4Addr>, String>),
    /// What the probe task has found.
    PortsProbed(PortProbeView),
    /// This process has been told to stop.
    StopSignaled(StopScope),
    /// All notices that AWS has for this host.
    HostNotices(Vec<HostNotice>),
    ZonesRead(Result<SubnetZones, CloudError>),
    /// The configuration was reloaded.
    ConfigReloaded(ReloadableSettings),
    RoutesRead {
        asked: Time,
        result: Result<ObservedRoutes, CloudError>,
    },
    Swapped {
        swap: RouteSwap,
        epoch: Epoch,
        outcome: SwapOutcome,
    },
    DryRunEnded {
        swap: RouteSwap,
        result: Result<(), CloudError>,
    },
    /// This member's lifeline to the leader of `term` has closed, which means that the leader's process has died.
    LeaderDied {
        term: Term,
    },
    Requested(ControlRequest),
    /// The pending membership change has completed or failed.
    MembersChanged(Result<(), RequestRefusal>),
}

/// An action for the driver. Effects must be executed in order, because an effect may rely on an earlier one having
/// closed the gate.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect {
    /// Open the gate for this permit instead of the previous one; `None` closes the gate.
    Gate(Option<Permit>),
    /// Append an entry to the log. `Event::ProposalFailed` reports a failure; on success, the entry appears in the
    /// ledger.
    Propose(LedgerCommand),
    ReadRoutes,
    /// Read the zones of the subnets that use each route table.
    ReadZones,
    Swap(RouteSwap, Permit),
    /// Ask EC2 whether this member may make the swap, without making it.
    DryRun(RouteSwap),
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
    Probe(PortProbePlan),
    /// Publish a new report now. This member's view of its peers has changed, and the other members are waiting for the
    /// update.
    PublishReport,
    /// Transfer Raft's leadership to this voter.
    Transfer(Incarnation),
    /// Stop sending appends for `term` until the time `until`.
    PauseHeartbeats {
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
    ChangeMembership(MembershipChange),
    Respond(RequestId, Result<ControlResponse, RequestRefusal>),
    Notify(LogNotice),
    /// The process may exit. Every step emits this effect for as long as exiting is allowed.
    Exit(ExitReason),
}

/// The time of a step. The wall clock is used only for timestamps in the ledger and for AWS scheduled events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StepTime {
    pub time: Time,
    pub wall: WallMs,
}
