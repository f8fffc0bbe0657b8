//! Logs the engine's notices, and the changes of state that matter to an operator.

use std::time::Duration;

use super::EngineDriver;
use vipd_api::verdict::Verdict;
use vipd_cloud_traits::Cloud;
use vipd_datapath::VipInterface;
use vipd_engine::decide::{
    DelayedMove, ExitReason, LogNotice, MembershipChange, MoveRationale, RequestRefusal,
    RestartHandoverReason, RestartWaitOutcome,
};
use vipd_engine::ledger::{MoveKind, MovePhaseDurations, cause};
use vipd_model::route::{RouteSwap, SwapOutcome};
use vipd_model::{
    EniId, Health, HealthSummary, MemberDescription, Name, ObservedRoute, RouteKey, RouteResource,
    UPGRADE_ADVICE,
};
use vipd_runtime::change_log::ChangeLogLimiter;
use vipd_runtime::clock;

/// A problem is logged once this many consecutive checks have found it. The checks run once a second.
const CHECKS_BEFORE_LOGGING: u32 = 3;

/// How many consecutive checks have found a problem.
#[derive(Debug, Default)]
pub(super) struct ProblemDebouncer(u32);

impl ProblemDebouncer {
    /// Records the result of one check. Returns `Some(true)` when the problem has persisted for [`CHECKS_BEFORE_LOGGING`] checks, and
    /// `Some(false)` when it clears after that.
    fn observe(&mut self, is_wrong: bool) -> Option<bool> {
        if is_wrong {
            self.0 = self.0.saturating_add(1);
            return (self.0 == CHECKS_BEFORE_LOGGING).then_some(true);
        }
        (std::mem::take(&mut self.0) >= CHECKS_BEFORE_LOGGING).then_some(false)
    }
}

/// Returns the log fields `table` and `vip` for `route`. For an Elastic IP, `table` is the allocation id and `vip` is
/// omitted.
pub(super) fn route_fields(route: &RouteKey) -> (impl tracing::Value, impl tracing::Value) {
    (tracing::field::display(route.resource()), route.vip().map(tracing::field::display))
}

/// The most route tables and Elastic IPs that one line names.
const LOGGED_RESOURCES_MAX: usize = 8;

pub(super) fn first_resource_ids(resources: &[RouteResource]) -> Vec<&str> {
    resources.iter().take(LOGGED_RESOURCES_MAX).map(RouteResource::as_str).collect()
}

/// Joins `all` into the value of one field. The line omits the field if there is no sentence.
fn join_sentences(all: &[String]) -> Option<String> {
    (!all.is_empty()).then(|| all.join("; "))
}

fn route_noun(route: &RouteKey) -> &'static str {
    if route.is_elastic() { "Elastic IP" } else { "route" }
}

/// Logs a swap, unless it has failed. `failures.rs` logs those.
pub(super) fn log_swap_outcome(swap: &RouteSwap, outcome: &SwapOutcome) {
    let (table, vip) = route_fields(&swap.route);
    let done = if swap.route.is_elastic() { "Elastic IP associated" } else { "route changed" };
    match outcome {
        SwapOutcome::Done { request_id } => {
            let request_id = request_id.as_deref().unwrap_or("");
            tracing::info!(table, vip, eni = %swap.eni, request_id, "{done}");
        }
        SwapOutcome::Refused(error) | SwapOutcome::Unknown(error) => {
            tracing::debug!(table, vip, %error, "a change of a route has failed");
        }
        SwapOutcome::Fenced(why) => tracing::warn!(table, vip, %why, "call stopped by the fence"),
    }
}

pub(super) fn log_exit(exit: ExitReason) {
    match exit {
        ExitReason::Complete => {}
        ExitReason::Restart => {
            tracing::info!("the other members wait for the restart, and the clients stay here")
        }
        ExitReason::AllHostsStop => {
            tracing::info!("every host is going down, so vipd waits for no other member")
        }
        ExitReason::TimedOutWithAddress => {
            tracing::warn!(
                "vipd stops. The routes have moved, and the VIP is still on this host's interface"
            );
        }
        ExitReason::TimedOutWithRoutes => tracing::warn!(
            "vipd stops, and not every route has moved in time: routes may still point here; \
             HAProxy and the address serve them until another member has moved them"
        ),
    }
}

fn log_restart_wait_end(member: &Name, why: RestartWaitOutcome) {
    let reason = match why {
        RestartWaitOutcome::Returned => return tracing::info!(%member, "the member has restarted"),
        RestartWaitOutcome::Withdrawn => "it is unhealthy, or hands its clients over",
        RestartWaitOutcome::PortsClosed => "its service ports do not answer",
        RestartWaitOutcome::TimedOut => "its vipd is not back in time",
    };
    tracing::warn!(%member, reason, "no longer waiting for the member's restart");
}

impl<C: Cloud, N: VipInterface> EngineDriver<C, N> {
    /// Logs each change of the verdict about the clients. Only the owner does, because it knows most about the routes.
    pub(super) fn log_verdict(&mut self, now: vipd_model::Time, verdict: Option<Verdict>) {
        if !self.engine.is_owner() {
            self.verdict_log = ChangeLogLimiter::default();
            return;
        }
        let Some(verdict) = verdict else { return };
        // A move has its own lines, and counts as done after a few seconds at the latest.
        if self.engine.ledger().claim.as_ref().is_some_and(|claim| !claim.done) {
            return;
        }
        let to = verdict.into_str();
        let is_served = verdict == Verdict::Served;
        let change = if is_served {
            self.verdict_log.observe_good(now, &to)
        } else {
            self.verdict_log.observe(now, &to)
        };
        let Some(change) = change else { return };
        let from = Some(change.from).filter(|from| !from.is_empty());
        let left_out = change.left_out;
        if is_served {
            tracing::info!(from, to, left_out, "the verdict about the clients");
        } else {
            let cause = self.status_view().cause_of_verdict();
            tracing::warn!(from, to, cause, left_out, "the verdict about the clients");
        }
    }

    /// Logs that a move is delayed by `policy.min_hold_s`. The message is not repeated while the target stays the same.
    pub(super) fn log_waiting_move(&mut self, now: vipd_model::Time) {
        let waits = self.engine.delayed_move(now);
        let to = waits.as_ref().map(|w| w.to.clone());
        if self.waiting_move_target == to {
            return;
        }
        if let Some(DelayedMove { to, remaining, reason }) = waits {
            tracing::info!(%to, left_s = remaining.as_secs(), %reason, "a move waits for policy.min_hold_s");
        }
        self.waiting_move_target = to;
    }

    /// Logs the loss of quorum, and members that stop responding. Either must persist for [`CHECKS_BEFORE_LOGGING`] checks, so that an
    /// ordinary move causes no warning.
    pub(super) fn log_silence(&mut self) {
        match self.majority_loss.observe(!self.status_view().has_quorum()) {
            Some(true) => tracing::warn!(
                "this member has no contact with a majority: vipctl status on another member says whether only this one is cut off"
            ),
            Some(false) => tracing::info!("this member has contact with a majority again"),
            None => {}
        }
        for (_, MemberDescription { name, .. }) in self.engine.raft().members() {
            match self.silent_members.entry(name.clone()).or_default().observe(!self.engine.is_present(name))
            {
                Some(true) => tracing::warn!(member = name.as_str(), "the member does not answer"),
                Some(false) => tracing::info!(member = name.as_str(), "the member answers again"),
                None => {}
            }
        }
    }

    /// Logs when HAProxy becomes healthy, unhealthy or unknown. If only the reason changes, `vipctl status` shows it
    /// but the log does not.
    pub(super) fn log_health(&self, newer: &Health) {
        if std::mem::discriminant(newer) == std::mem::discriminant(self.engine.health()) {
            return;
        }
        match newer {
            Health::Healthy => tracing::info!("HAProxy is healthy"),
            Health::Unhealthy(why) => tracing::warn!(%why, "HAProxy is unhealthy"),
            Health::Unknown(why) | Health::Absent(why) => {
                tracing::warn!(%why, "whether HAProxy is healthy is not known");
            }
            Health::NotChecked => {}
        }
    }

    pub(super) fn log_busy(&self, newer: &HealthSummary) {
        match (&self.engine.health_summary().busy, &newer.busy) {
            (None, Some(why)) => tracing::warn!(%why, "HAProxy is busy, and new clients wait"),
            (Some(_), None) => tracing::info!("HAProxy is no longer busy"),
            (None, None) | (Some(_), Some(_)) => {}
        }
    }

    pub(super) fn on_notice(&mut self, notice: LogNotice) {
        self.recent_choices.on_notice(clock::now(), clock::wall(), &notice);
        self.watch_notice(clock::now(), &notice);
        match notice {
            LogNotice::MembersChanged { change, outcome: Ok(()) } => {
                tracing::info!(change = describe_change(&change), "the members have changed")
            }
            LogNotice::MembersChanged { change, outcome: Err(why) } => {
                tracing::warn!(change = describe_change(&change), %why, "the members have not changed")
            }
            LogNotice::PausingHeartbeats { term } => {
                tracing::warn!(%term, "this member is the owner, but no majority answers it in time: pausing its heartbeats, so that the others can elect another one");
            }
            LogNotice::AddressRestored { vip } => {
                tracing::warn!(%vip, "no majority, and routes still point to this member: adding the address again");
            }
            LogNotice::TrafficEnded { lag } => {
                let lag_ms = lag.as_millis();
                tracing::info!(
                    lag_ms,
                    "clients' packets have followed the routes: the last one entered here this long after EC2 showed the change"
                );
            }
            LogNotice::Claiming { term } => tracing::info!(%term, "elected: claiming the VIP"),
            LogNotice::LeaderDied { term, place } => {
                tracing::info!(%term, place, "the owner's vipd has exited: asking for votes");
            }
            LogNotice::Owning { term, epoch, passed_over } => {
                if let Some(passed_over) = join_sentences(&passed_over) {
                    tracing::info!(passed_over, "taking over in a failover");
                }
                tracing::info!(%term, %epoch, "this member owns the VIP");
            }
            LogNotice::NotClaiming { why: MoveRationale { reason, passed_over }, to: Some(to) } => {
                tracing::warn!(%reason, %to, passed_over = join_sentences(&passed_over), "not claiming the VIP: handing over");
            }
            LogNotice::NotClaiming { why: MoveRationale { reason, .. }, to: None } => {
                tracing::warn!(%reason, "not claiming the VIP, although no other member is allowed to own it")
            }
            LogNotice::HandingOver { to, why: MoveRationale { reason, passed_over } } => {
                tracing::info!(%to, %reason, passed_over = join_sentences(&passed_over), "handing over");
            }
            LogNotice::HandoverCancelled(reason) => tracing::warn!(%reason, "the handover is called off"),
            LogNotice::TransferTriggered { to } => tracing::info!(%to, "the next owner is being elected"),
            LogNotice::Repair { swap } => {
                self.adapters.metrics.repairs.inc();
                let found = self.engine.observed().and_then(|observed| observed.routes.get(&swap.route));
                let target = match found {
                    Some(ObservedRoute::Active(eni) | ObservedRoute::Blackhole(eni)) => {
                        eni.as_ref().map_or("no interface", EniId::as_str)
                    }
                    Some(ObservedRoute::Missing) | None => "nothing",
                };
                let (table, vip) = route_fields(&swap.route);
                tracing::warn!(
                    table,
                    vip,
                    target,
                    "the {} was changed by someone else: correcting it",
                    route_noun(&swap.route)
                );
            }
            LogNotice::RouteMissing { route, words } => {
                let (table, vip) = route_fields(&route);
                tracing::error!(table, vip, "{words}");
            }
            LogNotice::PermissionDenied { resource: RouteResource::Table(table), why } => {
                tracing::error!(%table, %why, "EC2 does not let this member change the routes of a table");
            }
            LogNotice::PermissionDenied { resource: RouteResource::ElasticIp(allocation), why } => {
                tracing::error!(%allocation, %why, "EC2 does not let this member associate an Elastic IP");
            }
            LogNotice::Reassigned {
                from,
                to,
                resources,
                why: MoveRationale { reason, passed_over },
                is_in_history,
            } => {
                self.adapters.metrics.reassignments.inc_by(is_in_history.into());
                let count = resources.len();
                let first = first_resource_ids(&resources);
                let passed_over = join_sentences(&passed_over);
                tracing::info!(%from, %to, count, ?first, %reason, passed_over, "routes go to another member");
            }
            LogNotice::RoutingChanged(routing) => {
                tracing::info!(routing = routing.into_str(), "the routing has changed")
            }
            LogNotice::RouteContended { route, times } => {
                let (table, vip) = route_fields(&route);
                tracing::error!(
                    table,
                    vip,
                    times,
                    "the {} was changed by someone else again and again within a minute: vipd now corrects it less often",
                    route_noun(&route)
                );
            }
            LogNotice::MoveEnded { kind, .. } => self.on_move_ended(kind),
            LogNotice::AddressLost { vip } => {
                self.adapters.metrics.address_repairs.inc();
                tracing::warn!(%vip, "someone else took the address away: it is put back");
            }
            LogNotice::PortClosed(Some((port, verdict))) => {
                tracing::warn!(
                    port,
                    verdict = verdict.into_str(),
                    "no other member can connect to a service port of this host"
                );
            }
            LogNotice::PeerTooOld(member, release) => {
                tracing::warn!(
                    "{member} runs vipd {release}, which is too old for this cluster: {UPGRADE_ADVICE}"
                );
            }
            LogNotice::PortClosed(None) => {
                tracing::info!("the other members no longer agree that a service port of this host is closed")
            }
            LogNotice::HostNoticeChanged(Some(notice)) if notice.urgency().is_leaving() => {
                tracing::warn!(%notice, "this host leaves soon, so its clients go to a member that stays longer");
            }
            LogNotice::HostNoticeChanged(Some(notice)) => {
                tracing::warn!(%notice, "AWS has a notice for this host, which moves no clients yet")
            }
            LogNotice::HostNoticeChanged(None) => tracing::info!("AWS has no notice for this host any more"),
            LogNotice::RestartBecomesStop(RestartHandoverReason::NoClients) => {}
            LogNotice::RestartBecomesStop(reason) => {
                tracing::warn!(%reason, "the restart hands the clients over")
            }
            LogNotice::RestartAwaited(member) => {
                tracing::info!(%member, "the member restarts: waiting for it")
            }
            LogNotice::RestartWaitEnded(member, why) => log_restart_wait_end(&member, why),
            LogNotice::StopWaits { to } => tracing::info!(%to, "a move is under way: waiting for its end"),
            LogNotice::StopHandover(Ok(())) => tracing::info!("handed over"),
            LogNotice::StopHandover(Err(RequestRefusal::NotLeader)) => {}
            LogNotice::StopHandover(Err(refusal @ RequestRefusal::NotInSync(_))) => {
                tracing::warn!(%refusal, "handed over, but not every route is right");
            }
            LogNotice::StopHandover(Err(refusal)) => tracing::warn!(%refusal, "stopping without a handover"),
            LogNotice::AddressReleased { vip } => tracing::info!(%vip, "address released"),
            LogNotice::OrdersChanged { drained, paused } => {
                let drained: Vec<_> = drained.iter().map(Name::as_str).collect();
                tracing::info!(?drained, paused, "the operators' orders have changed");
            }
        }
    }

    fn on_move_ended(&mut self, kind: MoveKind) {
        if kind != MoveKind::Renewal
            && let Some(last) = self.engine.ledger().last_move()
        {
            tracing::info!(kind = kind.into_str(), reason = %last.reason, "the move has ended");
            self.adapters.metrics.count_move(kind.into_str(), cause::metric_label(last));
            self.unmeasured_move = Some(last.epoch);
        }
        self.measure_move();
    }

    /// Records the duration of each phase of a move in the metrics. Does nothing until the routes are in sync or the
    /// next move has begun. That can be later than `on_move_ended`, because a move counts as ended after a few seconds
    /// even if EC2 has not changed the routes yet.
    pub(super) fn measure_move(&mut self) {
        let mut moves = self.engine.ledger().moves.iter().rev().enumerate();
        let Some((later_moves, moved)) = moves.find(|(_, moved)| Some(moved.epoch) == self.unmeasured_move)
        else {
            return;
        };
        if !moved.in_sync && later_moves == 0 {
            return;
        }
        self.unmeasured_move = None;
        let MovePhaseDurations { detect, elect, claim, address, route, verify } = moved.phases;
        let named = [
            ("detect", detect),
            ("elect", elect),
            ("claim", claim),
            ("address", address),
            ("route", route),
            ("verify", verify),
        ];
        for (phase, us) in named {
            if let Some(us) = us {
                self.adapters.metrics.record_move_phase(phase, Duration::from_micros(us));
            }
        }
    }
}

fn describe_change(change: &MembershipChange) -> String {
    match change {
        MembershipChange::AddLearner { member, .. } => {
            format!("add {} at {} as a learner", member.name, member.peer)
        }
        MembershipChange::Promote(id) => format!("promote incarnation {id}"),
        MembershipChange::Remove(ids) => {
            ids.iter().fold("remove incarnation".to_owned(), |words, id| format!("{words} {id}"))
        }
        MembershipChange::Replace { old, member, .. } => {
            format!("replace incarnation {old} by {} at {}", member.name, member.peer)
        }
        MembershipChange::Relocate { member, .. } => format!("move {} to {}", member.name, member.peer),
        MembershipChange::UpdateDescription(_, member) => {
            format!("update the description of {}", member.name)
        }
        MembershipChange::LeaveJointConsensus => "finish an interrupted change".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fault is logged when it is seen three times in a row, and its end is logged too.
    #[test]
    fn a_lasting_fault_is_logged_once() {
        let mut lasting = ProblemDebouncer::default();
        let looks = [true, true, false, true, true, true, true, false, false];
        let told = looks.map(|is_wrong| lasting.observe(is_wrong));
        let expected = [None, None, None, None, None, Some(true), None, Some(false), None];
        assert_eq!(told, expected);
    }
}
