//! The operators' requests that wait for the engine's answer. Those that may have changed something go into the timeline.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::oneshot;

use crate::timeline::EventTimeline;
use vipd_engine::decide::{
    ControlResponse, MembershipRequest, OperatorOrder, RequestId, RequestRefusal, RequestedAction,
};
use vipd_engine::ledger::Ledger;
use vipd_model::{Name, WallMs};
use vipd_runtime::clock;

type OperatorReplySender = oneshot::Sender<Result<ControlResponse, RequestRefusal>>;

#[derive(Default)]
pub(super) struct PendingOperatorRequests {
    pending: BTreeMap<RequestId, PendingOperatorRequest>,
    next_id: u64,
}

struct PendingOperatorRequest {
    at: WallMs,
    operator: String,
    command: String,
    /// `None` for a request whose effect is not in the ledger when it is answered.
    before: Option<OrderedState>,
    reply: OperatorReplySender,
}

/// What an order can change.
#[derive(PartialEq, Eq)]
struct OrderedState {
    drained: BTreeSet<Name>,
    is_paused: bool,
}

impl OrderedState {
    fn of(ledger: &Ledger) -> Self {
        Self { drained: ledger.drained.clone(), is_paused: ledger.paused.is_some() }
    }
}

impl PendingOperatorRequests {
    pub(super) fn add(
        &mut self,
        operator: String,
        what: &RequestedAction,
        is_forced: bool,
        ledger: &Ledger,
        reply: OperatorReplySender,
    ) -> RequestId {
        let id = RequestId(self.next_id);
        self.next_id += 1;
        let command = command_line(what) + if is_forced { " --force" } else { "" };
        let before = matches!(what, RequestedAction::Order(_) | RequestedAction::Transfer { .. })
            .then(|| OrderedState::of(ledger));
        self.pending
            .insert(id, PendingOperatorRequest { at: clock::wall(), operator, command, before, reply });
        id
    }

    pub(super) fn answer(
        &mut self,
        id: RequestId,
        answer: Result<ControlResponse, RequestRefusal>,
        ledger: &Ledger,
        timeline: &EventTimeline,
    ) {
        let Some(PendingOperatorRequest { at, operator, command, before, reply }) = self.pending.remove(&id)
        else {
            return;
        };
        let is_without_effect = match &answer {
            Ok(ControlResponse::Moved(_)) => false,
            Ok(ControlResponse::TransferPreview { .. }) => true,
            Ok(ControlResponse::Applied) => before == Some(OrderedState::of(ledger)),
            Err(refusal) => refusal.is_precondition(),
        };
        if !is_without_effect {
            timeline.record_request(at, operator, command);
        }
        let _ = reply.send(answer);
    }
}

/// The arguments of `vipctl` that make this request.
fn command_line(what: &RequestedAction) -> String {
    match what {
        RequestedAction::Transfer { to: Some(to), .. } => format!("transfer-leader --to {to}"),
        RequestedAction::Transfer { to: None, .. } => "transfer-leader".to_owned(),
        RequestedAction::Order(OperatorOrder::Drain(member)) => format!("drain {member}"),
        RequestedAction::Order(OperatorOrder::Undrain(member)) => format!("undrain {member}"),
        RequestedAction::Order(OperatorOrder::Pause) => "pause".to_owned(),
        RequestedAction::Order(OperatorOrder::Resume) => "resume".to_owned(),
        RequestedAction::Members(MembershipRequest::Add(member)) => format!("member add {}", member.name),
        RequestedAction::Members(MembershipRequest::Promote(member)) => format!("member promote {member}"),
        RequestedAction::Members(MembershipRequest::Remove(member)) => format!("member remove {member}"),
        RequestedAction::Members(MembershipRequest::Replace { old, new }) => {
            format!("member replace {old} {}", new.name)
        }
        RequestedAction::Rebalance => "rebalance".to_owned(),
    }
}
