//! Logs the engine's notices, and the changes of state that matter to an operator.

use std::time::Duration;

use super::Driver;
use vipd_api::verdict::Verdict;
use vipd_cloud_traits::Cloud;
use vipd_datapath::Interface;
use vipd_engine::decide::{Change, Exit, NoRestart, Notice, Rationale, Refusal, WaitEnd, Waits};
use vipd_engine::ledger::{Kind, Phases, cause};
use vipd_model::route::{Outcome, Swap};
use vipd_model::{Checkup, EniId, Health, Member, Name, Observed, Resource, RouteKey, UPGRADE_ADVICE};
use vipd_runtime::change_log::ChangeLog;
use vipd_runtime::clock;

/// A problem is logged once this many consecutive checks have found it. The checks run once a second.
const LASTS: u32 = 3;

/// How many consecutive checks have found a problem.
#[derive(Debug, Default)]
pub(super) struct Lasting(u32);

impl Lasting {
    /// Records the result of one check. Returns `Some(true)` when the problem has persisted for [`LASTS`] checks, and
    /// `Some(false)` when it clears after that.
    fn look(&mut self, is_wrong: bool) -> Option<bool> {
        if is_wrong {
            self.0 = self.0.saturating_add(1);
            return (self.0 == LASTS).then_some(true);
        }
        (std::mem::take(&mut self.0) >= LASTS).then_some(false)
    }
}

/// Returns the log fields `table` and `vip` for `route`. For an Elastic IP, `table` is the allocation id and `vip` is
/// omitted.
pub(super) fn fields(route: &RouteKey) -> (impl tracing::Value, impl tracing::Value) {
    (tracing::field::display(route.resource()), route.vip().map(tracing::field::display))
}

/// The most route tables and Elastic IPs that one line names.
const RESOURCES_NAMED: usize = 8;

pub(super) fn first_of(resources: &[Resource]) -> Vec<&str> {
    resources.iter().take(RESOURCES_NAMED).map(Resource::as_str).collect()
}

/// Joins `all` into the value of one field. The line omits the field if there is no sentence.
fn sentences(all: &[String]) -> Option<String> {
    (!all.is_empty()).then(|| all.join("; "))
}

fn noun(route: &RouteKey) -> &'static str {
    if route.is_elastic() { "Elastic IP" } else { "route" }
}

/// Logs a swap, unless it has failed. `failures.rs` logs those.
pub(super) fn swap_ended(swap: &Swap, outcome: &Outcome) {
    let (table, vip) = fields(&swap.route);
    let done = if swap.route.is_elastic() { "Elastic IP associated" } else { "route changed" };
    match outcome {
        Outcome::Done { request_id } => {
            let request_id = request_id.as_deref().unwrap_or("");
            tracing::info!(table, vip, eni = %swap.eni, request_id, "{done}");
        }
        Outcome::Refused(error) | Outcome::Unknown(error) => {
            tracing::debug!(table, vip, %error, "a change of a route has failed");
        }
        Outcome::Fenced(why) => tracing::warn!(table, vip, %why, "call stopped by the fence"),
    }
}

pub(super) fn exit(exit: Exit) {
    match exit {
        Exit::Complete => {}
        Exit::Restart => tracing::info!("the other members wait for the restart, and the clients stay here"),
        Exit::AllHostsStop => tracing::info!("every host is going down, so vipd waits for no other member"),
        Exit::WithAddress => {
            tracing::warn!(
                "vipd stops. The routes have moved, and the VIP is still on this host's interface"
            );
        }
        Exit::WithRoutes => tracing::warn!(
            "vipd stops, and not every route has moved in time: routes may still point here; \
             HAProxy and the address serve them until another member has moved them"
        ),
    }
}

fn wait_ended(member: &Name, why: WaitEnd) {
    let reason = match why {
        WaitEnd::Back => return tracing::info!(%member, "the member has restarted"),
        WaitEnd::Withdrawn => "it is unhealthy, or hands its clients over",
        WaitEnd::PortsClosed => "its service ports do not answer",
        WaitEnd::Overdue => "its vipd is not back in time",
    };
    tracing::warn!(%member, reason, "no longer waiting for the member's restart");
}

impl<C: Cloud, N: Interface> Driver<C, N> {
    /// Logs each change of the verdict about the clients. Only the owner does, because it knows most about the routes.
    pub(super) fn log_verdict(&mut self, now: vipd_model::Time, verdict: Option<Verdict>) {
        if !self.engine.is_owner() {
            self.verdict = ChangeLog::default();
            return;
        }
        let Some(verdict) = verdict else { return };
        // A move has its own lines, and counts as done after a few seconds at the latest.
        if self.engine.ledger().claim.as_ref().is_some_and(|claim| !claim.done) {
            return;
        }
        let to = verdict.into_str();
        let is_served = verdict == Verdict::Served;
        let change =
            if is_served { self.verdict.observe_good(now, &to) } else { self.verdict.observe(now, &to) };
        let Some(change) = change else { return };
        let (from, left_out) = (Some(change.from).filter(|from| !from.is_empty()), change.left_out);
        if is_served {
            tracing::info!(from, to, left_out, "the verdict about the clients");
        } else {
            let cause = self.view().cause_of_verdict();
            tracing::warn!(from, to, cause, left_out, "the verdict about the clients");
        }
    }

    /// Logs that a move is delayed by `policy.min_hold_s`. The message is not repeated while the target stays the same.
    pub(super) fn log_waiting_move(&mut self, now: vipd_model::Time) {
        let waits = self.engine.waits(now);
        let to = waits.as_ref().map(|w| w.to.clone());
        if self.waits_for == to {
            return;
        }
        if let Some(Waits { to, left, reason }) = waits {
            tracing::info!(%to, left_s = left.as_secs(), %reason, "a move waits for policy.min_hold_s");
        }
        self.waits_for = to;
    }

    /// Logs the loss of quorum, and members that stop responding. Either must persist for [`LASTS`] checks, so that an
    /// ordinary move causes no warning.
    pub(super) fn log_silence(&mut self) {
        match self.without_majority.look(!self.view().has_quorum()) {
            Some(true) => tracing::warn!(
                "this member has no contact with a majority: vipctl status on another member says whether only this one is cut off"
            ),
            Some(false) => tracing::info!("this member has contact with a majority again"),
            None => {}
        }
        for (_, Member { name, .. }) in self.engine.raft().members() {
            match self.silent.entry(name.clone()).or_default().look(!self.engine.is_present(name)) {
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

    pub(super) fn log_busy(&self, newer: &Checkup) {
        match (&self.engine.checkup().busy, &newer.busy) {
            (None, Some(why)) => tracing::warn!(%why, "HAProxy is busy, and new clients wait"),
            (Some(_), None) => tracing::info!("HAProxy is no longer busy"),
            (None, None) | (Some(_), Some(_)) => {}
        }
    }

    pub(super) fn report(&mut self, notice: Notice) {
        self.choices.on_notice(clock::now(), clock::wall(), &notice);
        self.watch_notice(clock::now(), &notice);
        match notice {
            Notice::MembersChanged { change, outcome: Ok(()) } => {
                tracing::info!(change = in_words(&change), "the members have changed")
            }
            Notice::MembersChanged { change, outcome: Err(why) } => {
                tracing::warn!(change = in_words(&change), %why, "the members have not changed")
            }
            Notice::FallingSilent { term } => {
                tracing::warn!(%term, "this member is the owner, but no majority answers it in time: pausing its heartbeats, so that the others can elect another one");
            }
            Notice::AddressRestored { vip } => {
                tracing::warn!(%vip, "no majority, and routes still point to this member: adding the address again");
            }
            Notice::TrafficEnded { lag } => {
                let lag_ms = lag.as_millis();
                tracing::info!(
                    lag_ms,
                    "clients' packets have followed the routes: the last one entered here this long after EC2 showed the change"
                );
            }
            Notice::Claiming { term } => tracing::info!(%term, "elected: claiming the VIP"),
            Notice::LeaderDied { term, place } => {
                tracing::info!(%term, place, "the owner's vipd has exited: asking for votes");
            }
            Notice::Owning { term, epoch, passed_over } => {
                if let Some(passed_over) = sentences(&passed_over) {
                    tracing::info!(passed_over, "taking over in a failover");
                }
                tracing::info!(%term, %epoch, "this member owns the VIP");
            }
            Notice::NotClaiming { why: Rationale { reason, passed_over }, to: Some(to) } => {
                tracing::warn!(%reason, %to, passed_over = sentences(&passed_over), "not claiming the VIP: handing over");
            }
            Notice::NotClaiming { why: Rationale { reason, .. }, to: None } => {
                tracing::warn!(%reason, "not claiming the VIP, although no other member is allowed to own it")
            }
            Notice::HandingOver { to, why: Rationale { reason, passed_over } } => {
                tracing::info!(%to, %reason, passed_over = sentences(&passed_over), "handing over");
            }
            Notice::CalledOff(reason) => tracing::warn!(%reason, "the handover is called off"),
            Notice::TransferTriggered { to } => tracing::info!(%to, "the next owner is being elected"),
            Notice::Repair { swap } => {
                self.adapters.metrics.repairs.inc();
                let found = self.engine.observed().and_then(|observed| observed.routes.get(&swap.route));
                let target = match found {
                    Some(Observed::Active(eni) | Observed::Blackhole(eni)) => {
                        eni.as_ref().map_or("no interface", EniId::as_str)
                    }
                    Some(Observed::Missing) | None => "nothing",
                };
                let (table, vip) = fields(&swap.route);
                tracing::warn!(
                    table,
                    vip,
                    target,
                    "the {} was changed by someone else: correcting it",
                    noun(&swap.route)
                );
            }
            Notice::RouteMissing { route, words } => {
                let (table, vip) = fields(&route);
                tracing::error!(table, vip, "{words}");
            }
            Notice::Denied { resource: Resource::Table(table), why } => {
                tracing::error!(%table, %why, "EC2 does not let this member change the routes of a table");
            }
            Notice::Denied { resource: Resource::ElasticIp(allocation), why } => {
                tracing::error!(%allocation, %why, "EC2 does not let this member associate an Elastic IP");
            }
            Notice::Reassigned {
                from,
                to,
                resources,
                why: Rationale { reason, passed_over },
                is_in_history,
            } => {
                self.adapters.metrics.reassignments.inc_by(is_in_history.into());
                let (count, first, passed_over) =
                    (resources.len(), first_of(&resources), sentences(&passed_over));
                tracing::info!(%from, %to, count, ?first, %reason, passed_over, "routes go to another member");
            }
            Notice::Routing(routing) => {
                tracing::info!(routing = routing.into_str(), "the routing has changed")
            }
            Notice::Contended { route, times } => {
                let (table, vip) = fields(&route);
                tracing::error!(
                    table,
                    vip,
                    times,
                    "the {} was changed by someone else again and again within a minute: vipd now corrects it less often",
                    noun(&route)
                );
            }
            Notice::MoveEnded { kind, .. } => self.move_ended(kind),
            Notice::AddressLost { vip } => {
                self.adapters.metrics.address_repairs.inc();
                tracing::warn!(%vip, "someone else took the address away: it is put back");
            }
            Notice::PortClosed(Some((port, verdict))) => {
                tracing::warn!(
                    port,
                    verdict = verdict.into_str(),
                    "no other member can connect to a service port of this host"
                );
            }
            Notice::TooOld(member, release) => {
                tracing::warn!(
                    "{member} runs vipd {release}, which is too old for this cluster: {UPGRADE_ADVICE}"
                );
            }
            Notice::PortClosed(None) => {
                tracing::info!("the other members no longer agree that a service port of this host is closed")
            }
            Notice::Host(Some(notice)) if notice.urgency().is_leaving() => {
                tracing::warn!(%notice, "this host leaves soon, so its clients go to a member that stays longer");
            }
            Notice::Host(Some(notice)) => {
                tracing::warn!(%notice, "AWS has a notice for this host, which moves no clients yet")
            }
            Notice::Host(None) => tracing::info!("AWS has no notice for this host any more"),
            Notice::NoRestart(NoRestart::NoClients) => {}
            Notice::NoRestart(reason) => tracing::warn!(%reason, "the restart hands the clients over"),
            Notice::RestartAwaited(member) => tracing::info!(%member, "the member restarts: waiting for it"),
            Notice::RestartWaitEnded(member, why) => wait_ended(&member, why),
            Notice::StopWaits { to } => tracing::info!(%to, "a move is under way: waiting for its end"),
            Notice::StopHandover(Ok(())) => tracing::info!("handed over"),
            Notice::StopHandover(Err(Refusal::NotLeader)) => {}
            Notice::StopHandover(Err(refusal @ Refusal::NotInSync(_))) => {
                tracing::warn!(%refusal, "handed over, but not every route is right");
            }
            Notice::StopHandover(Err(refusal)) => tracing::warn!(%refusal, "stopping without a handover"),
            Notice::Released { vip } => tracing::info!(%vip, "address released"),
            Notice::Orders { drained, paused } => {
                let drained: Vec<_> = drained.iter().map(Name::as_str).collect();
                tracing::info!(?drained, paused, "the operators' orders have changed");
            }
        }
    }

    fn move_ended(&mut self, kind: Kind) {
        if kind != Kind::Renewal
            && let Some(last) = self.engine.ledger().last_move()
        {
            tracing::info!(kind = kind.into_str(), reason = %last.reason, "the move has ended");
            self.adapters.metrics.moved(kind.into_str(), cause::label(last));
            self.unmeasured = Some(last.epoch);
        }
        self.measure_move();
    }

    /// Records the duration of each phase of a move in the metrics. Does nothing until the routes are in sync or the
    /// next move has begun. That can be later than `move_ended`, because a move counts as ended after a few seconds
    /// even if EC2 has not changed the routes yet.
    pub(super) fn measure_move(&mut self) {
        let mut moves = self.engine.ledger().moves.iter().rev().enumerate();
        let Some((later_moves, moved)) = moves.find(|(_, moved)| Some(moved.epoch) == self.unmeasured) else {
            return;
        };
        if !moved.in_sync && later_moves == 0 {
            return;
        }
        self.unmeasured = None;
        let Phases { detect, elect, claim, address, route, verify } = moved.phases;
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
                self.adapters.metrics.phase(phase, Duration::from_micros(us));
            }
        }
    }
}

fn in_words(change: &Change) -> String {
    match change {
        Change::Learn { member, .. } => format!("add {} at {} as a learner", member.name, member.peer),
        Change::Promote(id) => format!("promote incarnation {id}"),
        Change::Remove(ids) => {
            ids.iter().fold("remove incarnation".to_owned(), |words, id| format!("{words} {id}"))
        }
        Change::Replace { old, member, .. } => {
            format!("replace incarnation {old} by {} at {}", member.name, member.peer)
        }
        Change::Relocate { member, .. } => format!("move {} to {}", member.name, member.peer),
        Change::Describe(_, member) => format!("update the description of {}", member.name),
        Change::Finish => "finish an interrupted change".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fault is logged when it is seen three times in a row, and its end is logged too.
    #[test]
    fn a_lasting_fault_is_logged_once() {
        let mut lasting = Lasting::default();
        let looks = [true, true, false, true, true, true, true, false, false];
        let told = looks.map(|is_wrong| lasting.look(is_wrong));
        let expected = [None, None, None, None, None, Some(true), None, Some(false), None];
        assert_eq!(told, expected);
    }
}
