//! What an operator can ask of the engine, and the answers.

use crate::decide::MembershipRequest;
use crate::decide::choice::evidence::members::DepartureKind;
use crate::ledger::SwitchoverReason;
use vipd_model::{Epoch, Name, Time};

/// A request from an operator, or from a member that is shutting down. Every request gets an [`crate::decide::Effect::ControlResponse`].
#[derive(Clone, Debug)]
pub struct ControlRequest {
    pub id: RequestId,
    pub action: RequestedAction,
    /// What to do if the request needs a move while the cluster is paused.
    pub pause_policy: PausedMovePolicy,
    /// Whether the clients may go to a member that would serve them worse.
    pub is_forced: bool,
    /// When the caller stops waiting.
    pub deadline: Time,
}

#[derive(Clone, Debug)]
pub enum RequestedAction {
    /// A switchover.
    Transfer {
        /// The target. If `None`, the best member is chosen, preferring healthy ones.
        to: Option<Name>,
        reason: SwitchoverReason,
        mode: TransferMode,
        initiator: MoveInitiator,
    },
    /// An order to store in the ledger. It stays in force across leader changes until an operator revokes it.
    Order(OperatorOrder),
    Members(MembershipRequest),
    /// Move the Elastic IPs to their preferred assignees, even if their current assignees are healthy.
    Rebalance,
}

impl ControlRequest {
    pub(crate) fn departure(&self) -> DepartureKind {
        if self.is_forced { DepartureKind::Forced } else { DepartureKind::Planned }
    }

    /// Converts this request into the switchover that it requires. The request id is kept, so the caller receives the
    /// result of the switchover.
    pub(crate) fn as_transfer(&self, reason: SwitchoverReason) -> Self {
        let action = RequestedAction::Transfer {
            to: None,
            reason,
            mode: TransferMode::Execute,
            initiator: MoveInitiator::Member,
        };
        Self { action, ..*self }
    }
}

/// The source of a request for a move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MoveInitiator {
    /// A person or a script. Limited to one move per second (FAULTS 67).
    Operator,
    /// A member that is stopping or drained. Its move is not rate-limited.
    Member,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OperatorOrder {
    /// Forbids the member to own the VIP. If it is the current owner, it hands over.
    Drain(Name),
    Undrain(Name),
    Pause,
    Resume,
}

/// How to treat a request for a move while the cluster is paused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PausedMovePolicy {
    Refuse,
    Move,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransferMode {
    Execute,
    /// Only report what would be done.
    DryRun,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestId(pub u64);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ControlResponse {
    /// The move has finished, and is recorded in the ledger under this epoch.
    Moved(Epoch),
    /// The result of a dry run: the move that a real request would make.
    TransferPreview { from: Option<Name>, to: Name },
    /// The order or membership change has been applied. No move was needed.
    Applied,
}
