//! Logs the moves that the leader wants and does not make: once, and again when something else holds them.

use std::collections::BTreeMap;

use super::log::first_resource_ids;
use vipd_engine::decide::{Engine, RaftRole, StayingClients};
use vipd_model::{Name, Time};
use vipd_runtime::change_log::{ChangeLogLimiter, LoggableChange};

/// What holds clients, by the member that has them. The motive does not count as a change, because it quotes details that
/// vary while a fault lasts.
#[derive(Debug, Default)]
pub(super) struct HeldMoveLog(BTreeMap<Name, ChangeLogLimiter<Vec<String>>>);

impl HeldMoveLog {
    pub(super) fn log_changes(&mut self, now: Time, engine: &Engine) {
        if engine.raft().role != RaftRole::Leader {
            return self.0.clear();
        }
        // The engine makes no decision without a lease, or while it hands over.
        if !engine.has_lease(now) || engine.is_handing_over() {
            return;
        }
        let all = engine.held_moves(now);
        for clients in &all {
            self.0.entry(clients.member.clone()).or_default();
        }
        for (on, log) in &mut self.0 {
            let held: Vec<&StayingClients> = all.iter().filter(|clients| clients.member == *on).collect();
            let causes = held.iter().map(|clients| clients.why.clone()).collect();
            let Some(LoggableChange { left_out, .. }) = log.observe(now, &causes) else { continue };
            // `log_waiting_move` has a line of its own for a VIP that only waits.
            if held.is_empty() && engine.delayed_move(now).is_none() {
                tracing::info!(%on, left_out, "no move is held any more");
            }
            for StayingClients { resources, motive: reason, why: held_by, .. } in held {
                let count = (!resources.is_empty()).then_some(resources.len());
                let first = count.map(|_| tracing::field::debug(first_resource_ids(resources)));
                tracing::info!(%on, count, first, %reason, held_by, left_out, "a move is held");
            }
        }
        self.0.retain(|_, log| !log.is_unused());
    }
}
