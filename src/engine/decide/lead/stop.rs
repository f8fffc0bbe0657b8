//! Graceful shutdown: the member hands over, waits until clients no longer need it, and exits.
//!
//! If only vipd stops, the kernel keeps forwarding and HAProxy keeps serving. If the whole host shuts down, forwarding
//! and HAProxy stop too, so vipd delays its exit until no client needs the host. This works because the service manager
//! stops HAProxy and the network only after vipd has exited.

use std::time::Duration;

use crate::decide::timing::{ADDRESS_LINGER, LAST_ROUTE_WAIT, STOP_DEADLINE, STOP_RETRY};
use crate::decide::{
    ControlRequest, ControlResponse, Effect, Engine, LogNotice, MoveInitiator, PausedMovePolicy, RequestId,
    RequestRefusal, RequestedAction, TransferMode,
};
use crate::ledger::SwitchoverCause;
use vipd_model::route::ASSOCIATION_LAG;
use vipd_model::{RoutingMode, Time};

/// The request id for the handover at shutdown. It cannot collide with the driver's ids, which count up from 0.
pub(crate) const STOP_REQUEST: RequestId = RequestId(u64::MAX);

/// What is about to stop.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum StopScope {
    /// vipd, which will be started again at once (`restart.rs`).
    Restart,
    Daemon,
    Host,
}

/// Why the process exits now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExitReason {
    Complete,
    /// The other members wait for the next process.
    Restart,
    AllHostsStop,
    /// The deadline has passed. The routes have moved, but the address is still on the interface.
    TimedOutWithAddress,
    /// The deadline has passed, and routes may still lead here.
    TimedOutWithRoutes,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ShutdownState {
    scope: StopScope,
    pub(crate) since: Time,
    /// Until this time, client packets may still arrive here, because a route or an Elastic IP recently pointed at this
    /// host.
    routed_until: Time,
    handover: ShutdownHandover,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ShutdownHandover {
    Due(Time),
    Requested,
    /// The handover is done, not needed, or refused for good.
    Ended,
}

impl ShutdownState {
    /// Returns the shutdown state after a stop signal. A repeated signal changes nothing, except that it can escalate
    /// `StopScope::Daemon` to `StopScope::Host`.
    pub(crate) fn on_signal(before: Option<Self>, now: Time, scope: StopScope) -> Self {
        let first = Self { scope, since: now, routed_until: now, handover: ShutdownHandover::Due(now) };
        before.map_or(first, |before| Self { scope: before.scope.max(scope), ..before })
    }

    pub(crate) fn take_due_handover(&mut self, now: Time) -> bool {
        let is_due = matches!(self.handover, ShutdownHandover::Due(at) if now >= at);
        if is_due {
            self.handover = ShutdownHandover::Requested;
        }
        is_due
    }
}

impl Engine {
    pub fn is_stopping(&self) -> bool {
        self.shutdown.is_some()
    }

    pub(crate) fn is_host_stopping(&self) -> bool {
        self.shutdown.is_some_and(|stopping| stopping.scope == StopScope::Host)
    }

    /// Returns how many connections this member still serves after its handover, if its host is shutting down.
    pub fn connections_ended_by_shutdown(&self) -> u64 {
        let remaining = self.relay_status(self.now, &self.settings.me).remaining_connections;
        remaining.filter(|_| self.is_host_stopping()).map_or(0, |(count, _)| count)
    }

    pub(crate) fn stop_request(&self) -> ControlRequest {
        let reason = SwitchoverCause::Stop.reason(&self.settings.me, "");
        let action = RequestedAction::Transfer {
            to: None,
            reason,
            mode: TransferMode::Execute,
            initiator: MoveInitiator::Member,
        };
        ControlRequest {
            id: STOP_REQUEST,
            action,
            pause_policy: PausedMovePolicy::Move,
            // If only vipd stops, its HAProxy goes on serving, so the clients need not settle for less.
            is_forced: self.is_host_stopping(),
            deadline: self.now + STOP_DEADLINE,
        }
    }

    /// Returns the shutdown state after a step. `answer` is the response to the handover request, if the step produced
    /// one.
    pub(crate) fn next_shutdown_state(
        &self,
        stopping: ShutdownState,
        answer: Option<Result<ControlResponse, RequestRefusal>>,
        out: &mut Vec<Effect>,
    ) -> ShutdownState {
        let handover = match answer {
            Some(Err(refusal)) if self.is_refusal_temporary(&refusal) => {
                if let RequestRefusal::MoveInProgress(to) = refusal {
                    out.push(Effect::Notify(LogNotice::StopWaits { to }));
                }
                ShutdownHandover::Due(self.now + STOP_RETRY)
            }
            Some(answer) => {
                out.push(Effect::Notify(LogNotice::StopHandover(answer.map(drop))));
                ShutdownHandover::Ended
            }
            // Hand over again if this member has become the owner again. That can happen if its successor fails while
            // this member is still waiting for its last clients.
            None if stopping.handover == ShutdownHandover::Ended
                && self.is_last_owner()
                && self.serves_last_clients() =>
            {
                ShutdownHandover::Due(self.now)
            }
            None => stopping.handover,
        };
        ShutdownState { handover, ..stopping }
    }

    /// Returns true if a stopping member should retry its handover after `refusal`.
    fn is_refusal_temporary(&self, refusal: &RequestRefusal) -> bool {
        match refusal {
            // `NoClaim` means that this member has just been elected or has just begun to hand over. In both cases a
            // member will claim the VIP soon.
            RequestRefusal::MoveInProgress(_) | RequestRefusal::NoClaim => true,
            RequestRefusal::NotLeader => self.is_last_owner(),
            // Retry if the other members have just restarted, because one of them will soon be able to take over.
            RequestRefusal::NoEligibleMember(_) | RequestRefusal::NoFitMember(_)
                if self.facts().expects_candidate() =>
            {
                true
            }
            RequestRefusal::NotInSync(_) => false,
            _ => self.is_last_owner() && self.serves_last_clients(),
        }
    }

    pub(crate) fn due_exit(&self) -> Option<ExitReason> {
        let stopping = self.shutdown?;
        if self.do_all_hosts_stop() {
            return Some(ExitReason::AllHostsStop);
        }
        if self.serves_last_clients() {
            return None;
        }
        let has_handed_over = stopping.handover == ShutdownHandover::Ended;
        let may_leave_address = self.addresses().is_empty() || self.may_exit_with_address(self.now);
        if has_handed_over && (self.is_last_owner() || (may_leave_address && !self.needs_substitute())) {
            return Some(ExitReason::Complete);
        }
        // If every route has moved, extend the deadline, because the address is kept for another `ADDRESS_LINGER`.
        let has_moved_away = has_handed_over && !self.ledger.is_out_of_sync() && !self.needs_substitute();
        let (extension, exit) = if has_moved_away {
            (ADDRESS_LINGER * 2, ExitReason::TimedOutWithAddress)
        } else {
            (Duration::ZERO, ExitReason::TimedOutWithRoutes)
        };
        (self.now >= stopping.since + STOP_DEADLINE + extension).then_some(exit)
    }

    /// Returns true if this member made the latest claim, even if it is no longer the leader.
    fn is_last_owner(&self) -> bool {
        self.ledger.owner() == Some(&self.settings.me)
    }

    /// Returns the shutdown state, with `routed_until` extended if a route or an Elastic IP may still point at this
    /// host.
    pub(crate) fn with_extended_route_wait(&self) -> Option<ShutdownState> {
        let stopping = self.shutdown?;
        let me = &self.settings.me;
        let has_route = self.ledger.possibly_routed_owners().any(|owner| owner == me)
            || self.ledger.assignment.may_have_table(me);
        let lag = if self.may_have_elastic_ip() {
            Some(ASSOCIATION_LAG)
        } else {
            has_route.then_some(LAST_ROUTE_WAIT)
        };
        let until = lag.map_or(stopping.routed_until, |lag| stopping.routed_until.max(self.now + lag));
        Some(ShutdownState { routed_until: until, ..stopping })
    }

    /// Returns true if this host and all other hosts that could serve are shutting down. In that case, delaying the
    /// exit would not help any client.
    fn do_all_hosts_stop(&self) -> bool {
        if !self.is_host_stopping() {
            return false;
        }
        let others =
            self.raft.members().map(|(_, member)| member).filter(|member| member.name != self.settings.me);
        let mut proxies = others.filter(|member| !member.witness);
        proxies.all(|member| self.peers.get(&member.name).is_some_and(|peer| peer.is_host_stopping))
    }

    fn may_have_elastic_ip(&self) -> bool {
        let me = &self.settings.me;
        let ledger = &self.ledger;
        let follows_owner =
            !self.elastic_ips().is_empty() && ledger.possibly_routed_owners().any(|owner| owner == me);
        ledger.assignment.may_have_elastic_ip(me) || (follows_owner && !ledger.assignment.has_elastic_ips())
    }

    /// Returns true if this member should delay its exit because its routes are about to be reassigned.
    fn needs_substitute(&self) -> bool {
        let me = &self.settings.me;
        let assignment = &self.ledger.assignment;
        let has_to_move = assignment.may_have_table(me)
            || (assignment.may_have_elastic_ip(me) && !self.may_leave_elastic_ips_on(me));
        has_to_move && self.standings.iter().any(|(other, _)| self.standings.should_yield(me, other))
    }

    /// Returns true if the host is shutting down but should wait for its remaining clients. The wait lets them move
    /// to another member, so it is skipped if no such member stays up.
    ///
    /// An owner whose handover has failed waits too, because a retry may succeed.
    fn serves_last_clients(&self) -> bool {
        let Some(stopping) = self.shutdown.filter(|stopping| stopping.scope == StopScope::Host) else {
            return false;
        };
        let now = self.now;
        let facts = self.facts();
        let has_successor =
            facts.members.others.iter().any(|member| {
                member.is_reporting() && !member.is_host_stopping() && !member.membership.witness
            });
        let relay = self.relay_status(now, &self.settings.me);
        let is_uncounted = self.routing() == RoutingMode::Zonal
            && self.is_forwarding_ready()
            && !self.has_counted_connections();
        let is_needed = relay.has_traffic
            || relay.remaining_connections.is_some()
            || is_uncounted
            || now < stopping.routed_until;
        is_needed && has_successor && now.since(stopping.since) < self.settings.reloadable.shutdown_wait
    }
}
