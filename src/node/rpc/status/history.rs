//! Past moves and reassignments, as operators see them.

use prost::Message as _;

use super::StatusInputs;
use crate::timeline::EventTimeline;
use vipd_api::proto;
use vipd_api::words::REASSIGNMENT;
use vipd_engine::ledger::{MovePhaseDurations, MoveRecord, Reassignment};
use vipd_model::WallMs;

/// The maximum size of the moves in a history response. It is limited because any viewer may request the history. With two route
/// tables, all stored moves take 74 KiB. With many tables, EC2's request ids may use up to half of the limit. Once they
/// have used that half, older moves are sent without their request ids.
pub(super) const HISTORY_MAX_BYTES: usize = 128 * 1024;

/// The encoding overhead of one protobuf field (its tag and length), in bytes.
const FIELD_OVERHEAD_BYTES: usize = 4;

impl StatusInputs<'_> {
    /// Returns up to `limit` past moves, and what has happened since the move before them. A `limit` of 0 means no limit.
    pub fn history(&self, limit: usize, timeline: &EventTimeline) -> proto::History {
        let limit = if limit == 0 { usize::MAX } else { limit };
        let mut moves = self.moves(limit.saturating_add(1));
        let left_out = moves.split_off(limit.min(moves.len()));
        let after = left_out.first().and_then(|moved| WallMs::of_rfc3339(&moved.at)).unwrap_or_default();
        let ledger = self.engine.ledger();
        let hidden = (ledger.moves.len() + ledger.assignment.history.len()).saturating_sub(moves.len());
        let moves_left_out = u32::try_from(hidden).unwrap_or(u32::MAX);
        let mut history = proto::History { moves, moves_left_out, ..proto::History::default() };
        timeline.add_to_history(after, limit, &mut history);
        history
    }

    /// The newest move comes first. The list is truncated to fit into `HISTORY_MAX_BYTES`.
    pub(super) fn moves(&self, limit: usize) -> Vec<proto::Move> {
        let mut left = HISTORY_MAX_BYTES;
        let mut for_ids = HISTORY_MAX_BYTES / 2;
        let ledger = self.engine.ledger();
        // A move's epoch and a reassignment's version are both log indexes, so they can be sorted together.
        let moves = ledger.moves.iter().map(|moved| (moved.epoch.0, move_to_proto(moved)));
        let reassignments =
            ledger.assignment.history.iter().map(|entry| (entry.version, reassignment_to_proto(entry)));
        let mut all: Vec<_> = moves.chain(reassignments).collect();
        all.sort_by_key(|(index, _)| *index);
        let mut newest = Vec::new();
        for (_, mut shown) in all.into_iter().rev().take(limit) {
            let ids: usize = shown.request_ids.iter().map(|id| id.len() + FIELD_OVERHEAD_BYTES).sum();
            match for_ids.checked_sub(ids) {
                Some(less) => for_ids = less,
                // The budget for request ids is used up. Omit them from this move and from all older moves.
                None => {
                    for_ids = 0;
                    shown.request_ids_left_out = u32::try_from(shown.request_ids.len()).unwrap_or(u32::MAX);
                    shown.request_ids = Vec::new();
                }
            }
            let Some(less) = left.checked_sub(shown.encoded_len() + FIELD_OVERHEAD_BYTES) else { break };
            left = less;
            newest.push(shown);
        }
        newest
    }
}

/// Converts a move to its protobuf form. Durations are in milliseconds, with three decimals.
pub fn move_to_proto(m: &MoveRecord) -> proto::Move {
    #[allow(clippy::cast_precision_loss, reason = "a move takes less than 2^52 microseconds")]
    let ms = |us: u64| us as f64 / 1000.0;
    let MovePhaseDurations { detect, elect, claim, address, route, verify } = m.phases;
    proto::Move {
        kind: m.kind.into_str().to_owned(),
        from: m.from.as_ref().map(ToString::to_string),
        to: m.to.to_string(),
        term: m.term.0,
        epoch: m.epoch.0,
        reason: m.reason.clone(),
        at: m.at.rfc3339(),
        total_ms: m.total_us.map(ms),
        phases_ms: Some(proto::Phases {
            detect: detect.map(ms),
            elect: elect.map(ms),
            claim: claim.map(ms),
            address: address.map(ms),
            route: route.map(ms),
            verify: verify.map(ms),
        }),
        request_ids: m.request_ids.clone(),
        ..proto::Move::default()
    }
}

fn reassignment_to_proto(entry: &Reassignment) -> proto::Move {
    proto::Move {
        kind: REASSIGNMENT.to_owned(),
        from: Some(entry.from.to_string()),
        to: entry.to.to_string(),
        term: entry.term.0,
        epoch: entry.epoch.0,
        reason: entry.reason.clone(),
        at: entry.at.rfc3339(),
        resources: entry.resources.iter().map(ToString::to_string).collect(),
        resources_left_out: u32::try_from(entry.count.saturating_sub(entry.resources.len()))
            .unwrap_or(u32::MAX),
        ..proto::Move::default()
    }
}
