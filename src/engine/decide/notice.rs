//! What the engine tells the journal and the metrics.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{MembershipChange, MoveRationale, RequestRefusal, RestartHandoverReason, RestartWaitOutcome};
use crate::ledger::{MoveKind, MovePhaseDurations};
use vipd_model::route::RouteSwap;
use vipd_model::{Epoch, HostNotice, Name, ReleaseVersion, RouteKey, RouteResource, RoutingMode, Term, Vip};

#[derive(Clone, PartialEq, Debug)]
pub enum LogNotice {
    /// The leader of `term` has died. `place` is the number of members that campaign before this one.
    LeaderDied {
        term: Term,
        place: u32,
    },
    /// A membership change has completed or failed.
    MembersChanged {
        change: MembershipChange,
        outcome: Result<(), RequestRefusal>,
    },
    /// This leader has had no lease for some seconds, and pauses its heartbeats so that the others can elect a new
    /// leader.
    PausingHeartbeats {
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
        why: MoveRationale,
        to: Option<Name>,
    },
    HandingOver {
        to: Name,
        why: MoveRationale,
    },
    /// The handover is cancelled, because its target is no longer fit.
    HandoverCancelled(RequestRefusal),
    TransferTriggered {
        to: Name,
    },
    /// A route was found to be wrong while no move was in progress, and is being corrected.
    Repair {
        swap: RouteSwap,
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
        resources: Vec<RouteResource>,
        why: MoveRationale,
        /// False for Elastic IPs that follow a move of the VIP, because the history has that move.
        is_in_history: bool,
    },
    /// The active routing mode has changed.
    RoutingChanged(RoutingMode),
    /// EC2 does not allow this member to change a resource.
    PermissionDenied {
        resource: RouteResource,
        why: String,
    },
    /// Something else keeps changing the route. `times` is the number of changes within a minute.
    RouteContended {
        route: RouteKey,
        times: usize,
    },
    /// The move that began with this member's claim has ended, according to the ledger.
    MoveEnded {
        kind: MoveKind,
        phases: MovePhaseDurations,
    },
    AddressReleased {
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
    /// The finding on an unreachable local service port has changed. `None` means that no port has a finding any more.
    PortClosed(Option<(u16, super::UnreachablePortFinding)>),
    /// Another member has begun to report a release that is too old.
    PeerTooOld(Name, ReleaseVersion),
    /// AWS's most urgent notice for this host has changed.
    HostNoticeChanged(Option<HostNotice>),
    /// This member was told to restart, but stops as it does for good.
    RestartBecomesStop(RestartHandoverReason),
    /// Another member restarts, and this one waits for it.
    RestartAwaited(Name),
    RestartWaitEnded(Name, RestartWaitOutcome),
    /// This member is shutting down, but cannot hand over until the current move to member `to` has finished.
    StopWaits {
        to: Name,
    },
    /// The handover that this member began at shutdown has completed or failed.
    StopHandover(Result<(), RequestRefusal>),
    /// The operators' orders have changed. The fields list all orders now in force.
    OrdersChanged {
        drained: BTreeSet<Name>,
        paused: bool,
    },
}
