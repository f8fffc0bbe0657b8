//! A member that is told to stop: it hands over, waits for what clients still need, and exits.
//!
//! If only vipd stops, the kernel goes on forwarding and HAProxy goes on serving. If the host goes down, both end with
//! it. In that case vipd keeps running until no client needs the host. The service manager stops HAProxy and the
//! network only after vipd has exited.

use std::time::Duration;

use super::timing::{ADDRESS_LINGER, ASSOCIATION_LAG, LAST_ROUTE_WAIT, STOP_DEADLINE, STOP_RETRY};
use super::{
    Answer, Effect, Engine, Notice, Refusal, Request, RequestId, Requested, RequestedBy, TransferMode,
    WhilePaused,
};
use crate::ledger::Cause;
use crate::model::{Routing, Time};

/// The id of the handover that a stop requests. The driver counts its ids up from 0.
pub(super) const STOP_REQUEST: RequestId = RequestId(u64::MAX);

/// What is about to stop.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Stop {
    Daemon,
    Host,
}

/// Why the process exits now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    Complete,
    AllHostsStop,
    /// The deadline has passed. The routes have moved, but the address is still on the interface.
    WithAddress,
    /// The deadline has passed, and routes may still lead here.
    WithRoutes,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Stopping {
    what: Stop,
    pub(super) since: Time,
    /// Until when packets may follow a route or an Elastic IP that has led here.
    routed_until: Time,
    handover: Handover,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Handover {
    Due(Time),
    Requested,
    /// The handover is done, not needed, or refused for good.
    Ended,
}

impl Stopping {
    /// The state after a stop signal. A second signal can only escalate a stop of vipd to a stop of the host.
    pub(super) fn on_signal(before: Option<Self>, now: Time, what: Stop) -> Self {
        let first = Self { what, since: now, routed_until: now, handover: Handover::Due(now) };
        before.map_or(first, |before| Self { what: before.what.max(what), ..before })
    }

    pub(super) fn take_due_handover(&mut self, now: Time) -> bool {
        let is_due = matches!(self.handover, Handover::Due(at) if now >= at);
        if is_due {
            self.handover = Handover::Requested;
        }
        is_due
    }
}

impl Engine {
    pub fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    pub fn is_host_stopping(&self) -> bool {
        self.stopping.is_some_and(|stopping| stopping.what == Stop::Host)
    }

    pub(super) fn stop_request(&self) -> Request {
        let reason = Cause::Stop.reason(&self.settings.me, "");
        let what = Requested::Transfer { to: None, reason, mode: TransferMode::Do, by: RequestedBy::Member };
        Request {
            id: STOP_REQUEST,
            what,
            while_paused: WhilePaused::Move,
            deadline: self.now + STOP_DEADLINE,
        }
    }

    /// The state of the stop after a step, in which the handover may have been answered.
    pub(super) fn next_stopping(
        &self,
        stopping: Stopping,
        answer: Option<Result<Answer, Refusal>>,
        out: &mut Vec<Effect>,
    ) -> Stopping {
        let handover = match answer {
            Some(Err(refusal)) if self.is_temporary(&refusal) => {
                if let Refusal::UnderWay(to) = refusal {
                    out.push(Effect::Report(Notice::StopWaits { to }));
                }
                Handover::Due(self.now + STOP_RETRY)
            }
            Some(answer) => {
                out.push(Effect::Report(Notice::StopHandover(answer.map(drop))));
                Handover::Ended
            }
            // Hand over once more: a member that waits for its last clients can be elected again if its successor
            // fails.
            None if stopping.handover == Handover::Ended
                && self.is_last_owner()
                && self.serves_last_clients() =>
            {
                Handover::Due(self.now)
            }
            None => stopping.handover,
        };
        Stopping { handover, ..stopping }
    }

    /// Whether the handover of a stop is worth another request.
    fn is_temporary(&self, refusal: &Refusal) -> bool {
        match refusal {
            // Without a claim, this member was elected or began to hand over a moment ago. Some claim will follow.
            Refusal::UnderWay(_) | Refusal::NoClaim => true,
            Refusal::NotLeader => self.is_last_owner(),
            // The other members were restarted a moment ago, and one of them can take over soon.
            Refusal::Nobody(_) if self.facts().expects_candidate() => true,
            Refusal::NotInSync(_) => false,
            _ => self.is_last_owner() && self.serves_last_clients(),
        }
    }

    pub(super) fn due_exit(&self) -> Option<Exit> {
        let stopping = self.stopping?;
        if self.do_all_hosts_stop() {
            return Some(Exit::AllHostsStop);
        }
        if self.serves_last_clients() {
            return None;
        }
        let has_handed_over = stopping.handover == Handover::Ended;
        let may_leave_address = self.addresses().is_empty() || self.may_end_with_address(self.now);
        if has_handed_over && (self.is_last_owner() || (may_leave_address && !self.needs_substitute())) {
            return Some(Exit::Complete);
        }
        // If every route has moved, the deadline is extended so that the address can linger.
        let has_moved_away = has_handed_over && !self.ledger.is_out_of_sync() && !self.needs_substitute();
        let (extension, exit) = if has_moved_away {
            (ADDRESS_LINGER * 2, Exit::WithAddress)
        } else {
            (Duration::ZERO, Exit::WithRoutes)
        };
        (self.now >= stopping.since + STOP_DEADLINE + extension).then_some(exit)
    }

    /// Whether the newest claim is this member's, whether or not it still leads.
    fn is_last_owner(&self) -> bool {
        self.ledger.owner() == Some(&self.settings.me)
    }

    /// Extends the time for which packets may still follow a route to this host.
    pub(super) fn with_extended_route_wait(&self) -> Option<Stopping> {
        let (stopping, me) = (self.stopping?, &self.settings.me);
        let has_route = self.ledger.possibly_routed().any(|owner| owner == me)
            || self.ledger.assignment.may_have_table(me);
        let lag = if self.may_have_elastic_ip() {
            Some(ASSOCIATION_LAG)
        } else {
            has_route.then_some(LAST_ROUTE_WAIT)
        };
        let until = lag.map_or(stopping.routed_until, |lag| stopping.routed_until.max(self.now + lag));
        Some(Stopping { routed_until: until, ..stopping })
    }

    /// Whether the hosts of all members that could serve are going down, this one too. Then no wait helps a client.
    fn do_all_hosts_stop(&self) -> bool {
        if !self.is_host_stopping() {
            return false;
        }
        let others =
            self.raft.members().map(|(_, member)| member).filter(|member| member.name != self.settings.me);
        let mut servers = others.filter(|member| !member.witness);
        servers.all(|member| self.peers.get(&member.name).is_some_and(|peer| peer.is_host_stopping))
    }

    fn may_have_elastic_ip(&self) -> bool {
        let (me, ledger) = (&self.settings.me, &self.ledger);
        let follows_owner =
            !self.elastic_ips().is_empty() && ledger.possibly_routed().any(|owner| owner == me);
        ledger.assignment.may_have_elastic_ip(me) || (follows_owner && !ledger.assignment.has_elastic_ips())
    }

    /// Whether a member that stops should wait, because its routes are about to go to another member.
    fn needs_substitute(&self) -> bool {
        let (me, assignment) = (&self.settings.me, &self.ledger.assignment);
        let keeps =
            || self.standings.get(me).is_some_and(|record| self.facts().keeps_elastic_ips(me, record));
        let has_to_move = assignment.may_have_table(me) || (assignment.may_have_elastic_ip(me) && !keeps());
        has_to_move && self.standings.has_substitute_for(me)
    }

    /// Whether the host is going down, and clients still need it. This member waits for them only if another member
    /// stays to serve them. An owner whose handover has failed waits too, because the next attempt may succeed.
    fn serves_last_clients(&self) -> bool {
        let Some(stopping) = self.stopping.filter(|stopping| stopping.what == Stop::Host) else {
            return false;
        };
        let (now, facts) = (self.now, self.facts());
        let has_successor = facts.members.others.iter().any(|member| {
            let stays = member.current_report().is_some_and(|report| !report.is_host_stopping);
            stays && !member.agreed.witness
        });
        let relay = self.relay_status(now, &self.settings.me);
        let is_uncounted =
            self.routing() == Routing::Zonal && self.is_forwarding_ready() && !self.has_counted_connections();
        let is_needed =
            relay.has_traffic || relay.remaining.is_some() || is_uncounted || now < stopping.routed_until;
        is_needed && has_successor && now.since(stopping.since) < self.settings.tunable.shutdown_wait
    }
}
