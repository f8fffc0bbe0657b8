//! The operators' requests that wait for the engine's answer. Those that may have changed something go into the timeline.

use std::collections::BTreeMap;

use tokio::sync::oneshot;

use crate::timeline::Timeline;
use vipd_engine::decide::{Answer, Directive, MemberChange, Refusal, RequestId, Requested};
use vipd_model::WallMs;
use vipd_runtime::clock;

type Reply = oneshot::Sender<Result<Answer, Refusal>>;

#[derive(Default)]
pub(super) struct Requests {
    waiting: BTreeMap<RequestId, Waiting>,
    next_id: u64,
}

struct Waiting {
    at: WallMs,
    operator: String,
    command: String,
    reply: Reply,
}

impl Requests {
    pub(super) fn add(
        &mut self,
        operator: String,
        what: &Requested,
        is_forced: bool,
        reply: Reply,
    ) -> RequestId {
        let id = RequestId(self.next_id);
        self.next_id += 1;
        let command = command(what) + if is_forced { " --force" } else { "" };
        self.waiting.insert(id, Waiting { at: clock::wall(), operator, command, reply });
        id
    }

    pub(super) fn answer(&mut self, id: RequestId, answer: Result<Answer, Refusal>, timeline: &Timeline) {
        let Some(Waiting { at, operator, command, reply }) = self.waiting.remove(&id) else { return };
        let is_without_effect = match &answer {
            Ok(answer) => matches!(answer, Answer::Would { .. }),
            Err(refusal) => refusal.is_precondition(),
        };
        if !is_without_effect {
            timeline.record_request(at, operator, command);
        }
        let _ = reply.send(answer);
    }
}

/// The arguments of `vipctl` that make this request.
fn command(what: &Requested) -> String {
    match what {
        Requested::Transfer { to: Some(to), .. } => format!("transfer-leader --to {to}"),
        Requested::Transfer { to: None, .. } => "transfer-leader".to_owned(),
        Requested::Order(Directive::Drain(member)) => format!("drain {member}"),
        Requested::Order(Directive::Undrain(member)) => format!("undrain {member}"),
        Requested::Order(Directive::Pause) => "pause".to_owned(),
        Requested::Order(Directive::Resume) => "resume".to_owned(),
        Requested::Members(MemberChange::Add(member)) => format!("member add {}", member.name),
        Requested::Members(MemberChange::Promote(member)) => format!("member promote {member}"),
        Requested::Members(MemberChange::Remove(member)) => format!("member remove {member}"),
        Requested::Members(MemberChange::Replace { old, new }) => {
            format!("member replace {old} {}", new.name)
        }
        Requested::Rebalance => "rebalance".to_owned(),
    }
}
