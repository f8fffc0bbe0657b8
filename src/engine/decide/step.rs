//! Runs one step of the engine: handles the event, then runs a series of passes over the state. Their order matters.
//!
//! This file and `dispatch.rs` only wire the engine's components together. Each component changes only its own state.
//! Anything else that it needs is computed by a `&self` method of the engine and passed in as an argument.

use super::choice::evidence::standing::MemberStandings;
use super::ec2::zones::TableZoneTracker;
use super::lead::restart::RestartPhase;
use super::lead::stop::STOP_REQUEST;
use super::relay_plan::RelayInputs;
use super::timing::{BUSY_TICK, RELEASE_READ_DELAY, REST_TICK};
use super::{
    ControlResponse, Effect, Engine, Event, ExitReason, LogNotice, OwnershipStage, PeerReport, RequestId,
    RequestRefusal, StepTime, StopScope,
};
use vipd_model::{Incarnation, Name, RoutingMode, Time};

impl Engine {
    /// Processes one event and returns the actions that follow from it.
    pub fn step(&mut self, now: StepTime, event: Event) -> Vec<Effect> {
        let mut out = self.process(now, event);
        // A stopping member starts its handover with the same kind of request that an operator would send.
        if self.shutdown.as_mut().is_some_and(|stopping| stopping.take_due_handover(now.time)) {
            out.extend(self.process(now, Event::Requested(self.stop_request())));
        }
        if let Some(stopping) = self.shutdown {
            let answer = take_response(&mut out, STOP_REQUEST);
            self.shutdown = Some(self.next_shutdown_state(stopping, answer, &mut out));
            out.extend(self.due_exit().map(Effect::Exit));
        }
        out
    }

    fn process(&mut self, now: StepTime, event: Event) -> Vec<Effect> {
        let mut out = Vec::new();
        self.now = now.time;
        let is_heartbeat = matches!(event, Event::Acknowledged { .. });
        let is_report = matches!(event, Event::PeerReported(..));
        let is_routine = self.is_routine(&event);
        let may_change_parts =
            is_report || matches!(event, Event::Health(_) | Event::PortsProbed(_) | Event::ConfigReloaded(_));
        let may_wait = is_heartbeat || matches!(event, Event::Addresses(_) | Event::AddressTried { .. });
        self.dispatch(now, event, &mut out);
        let is_routine = is_routine || (may_wait && self.is_adding_addresses());
        if may_change_parts {
            self.follow_declared(&mut out);
        }
        if !is_routine {
            self.passes_ran_at = now.time;
            self.run_passes(now, is_heartbeat, is_report, &mut out);
        } else if let Some(deadline) = self.lease_deadline() {
            self.lease_end = Some(deadline);
            self.standings.on_lease_renewed(now.time, deadline);
        }
        self.follow_restart(&mut out);
        // Compute the permit last, but put its effect first, because the gate must be open before this step's swaps are
        // sent.
        let permit = self.permit(now.time);
        if permit != self.published_permit {
            self.published_permit = permit;
            out.insert(0, Effect::Gate(permit));
        }
        out
    }

    /// Returns true if the passes can be skipped: none is due, and `event` only renews the lease of an owner that every
    /// member answers in time. A member that is late has to be watched closely, because it may be lost.
    fn is_routine(&self, event: &Event) -> bool {
        let Event::Acknowledged { from, .. } = event else { return false };
        let is_resting =
            self.is_at_rest() && self.raft.nodes.keys().all(|id| self.acknowledges_punctually(*id));
        matches!(self.stage, OwnershipStage::Owning(_))
            && self.now.since(self.passes_ran_at) < if is_resting { REST_TICK } else { BUSY_TICK }
            && !self.is_busy()
            && self.published_permit.is_some()
            && self.acknowledges_punctually(*from)
    }

    fn acknowledges_punctually(&self, id: Incarnation) -> bool {
        let sent = self.lease.last_acknowledged(id);
        id == self.settings.my_incarnation
            || sent.is_some_and(|sent| self.now.since(sent) < self.settings.election_max / 2)
    }

    /// Returns true while a new owner waits for the kernel to add several VIPs. The passes are slow with many routes, and the
    /// clients wait for the last VIP.
    fn is_adding_addresses(&self) -> bool {
        matches!(self.stage, OwnershipStage::Owning(_))
            && self.settings.vips.len() > 1
            && self.addresses.is_adding()
            && self.now.since(self.passes_ran_at) < BUSY_TICK
    }

    /// Returns true if nothing is wrong or under way. Every timer that runs then takes seconds.
    pub(super) fn is_at_rest(&self) -> bool {
        let is_sound = |peer: &PeerReport| peer.is_reachable && !peer.health.is_unhealthy();
        self.ledger.is_in_sync()
            && self.routes.do_reads_show_last_move(self.now)
            && self.raft.leader.is_some()
            && self.shutdown.is_none()
            && self.restart.is_none()
            && self.peer_restarts.is_empty()
            && !self.health().is_unhealthy()
            && !self.port_reachability.is_suspecting()
            && self.peers.values().all(is_sound)
    }

    fn run_passes(&mut self, now: StepTime, is_heartbeat: bool, is_report: bool, out: &mut Vec<Effect>) {
        // Assess the members first, because all the decisions below depend on the result.
        self.host_notices.follow(now.wall, self.settings.relay_limit, out);
        self.proxy_shortfall = self.next_proxy_shortfall(now.time);
        if self.ledger.assignment.may_have_elastic_ip(&self.settings.me) {
            self.had_elastic_ip_at = Some(now.time);
        }
        self.follow_peer_restarts(out);
        self.judge_members(is_heartbeat, is_report, out);
        // Do the leader's work. Apply operators' orders before advancing `self.stage`, so that a handover started by a
        // drain makes progress in this same step.
        self.follow_orders(now, out);
        match std::mem::replace(&mut self.stage, OwnershipStage::Idle) {
            OwnershipStage::Idle => self.stage = OwnershipStage::Idle,
            OwnershipStage::Claiming(claiming) => self.stage = self.claim_or_yield(now, claiming, out),
            OwnershipStage::Owning(owning) => self.stage = self.continue_owning(now, owning, out),
            OwnershipStage::HandingOver(handover) => self.stage = self.continue_handover(now, handover, out),
            OwnershipStage::Transferred { since } => self.stage = self.wait_for_next_leader(now, since, out),
        }
        // These passes read `self.stage`, so they run after it is updated. They do not depend on each other.
        self.let_others_elect(now.time, out);
        self.forget_failed_turns();
        self.maintain_members(now.time, out);
        self.report_move_ended(out);
        self.respond_to_switchover(now, out);
        // Update the relay and the addresses. The order matters: the relay needs to know whether routes still lead
        // here, and an address is kept for as long as the relay needs it.
        self.lease_end = self.lease_deadline().or(self.lease_end);
        if self.addresses.follow_release(self.next_release(now.time)) {
            self.routes.read_by(now.time + RELEASE_READ_DELAY);
        }
        self.follow_relay(now.time, out);
        self.addresses.reconcile(now, &self.address_inputs(now), &self.settings, out);
        // Schedule the EC2 requests last, because any pass above may have requested a read.
        self.schedule_read(now, out);
        self.schedule_zone_read(now.time, out);
        self.schedule_dry_run(now.time, out);
    }

    fn follow_restart(&mut self, out: &mut Vec<Effect>) {
        if let Some(RestartPhase::Announced(since)) = self.restart {
            match self.next_restart_phase(since) {
                Ok(next) => self.restart = Some(next),
                Err(why) => {
                    out.push(Effect::Notify(LogNotice::RestartBecomesStop(why)));
                    self.on_stop_signal(self.now, StopScope::Daemon);
                }
            }
        }
        if self.restart == Some(RestartPhase::Confirmed) {
            out.push(Effect::Exit(ExitReason::Restart));
        }
    }

    fn follow_peer_restarts(&mut self, out: &mut Vec<Effect>) {
        self.peer_restarts.end_waits(self.ended_restart_waits(), out);
        self.peer_restarts.begin_waits(self.new_restart_waits(), out);
        let is_released = self.peer_restarts.hold_elections(self.should_hold_elections(), out);
        let leader = self.raft.leader_name().and_then(|leader| self.peers.get(leader));
        if is_released && leader.is_some_and(|leader| leader.has_exited) {
            self.on_leader_died(self.raft.term, out);
        }
    }

    fn follow_declared(&mut self, out: &mut Vec<Effect>) {
        let declared = self.next_declared();
        if declared != self.declared {
            self.declared = declared;
            out.push(Effect::PublishReport);
        }
        if !self.service_losses.is_empty() {
            self.service_losses = self.service_losses.next(&self.facts());
        }
    }

    /// Updates `port_reachability`, `standings` and `contacts`. Some of the work is skipped for heartbeat responses, which
    /// are the most frequent events. They carry no news, so they matter here only while a timer is running.
    fn judge_members(&mut self, is_heartbeat: bool, is_report: bool, out: &mut Vec<Effect>) {
        if is_report || self.port_reachability.is_suspecting() {
            let next = self.port_reachability.next(
                &self.facts(),
                self.contacts.view(),
                self.health_summary.busy.is_some(),
            );
            if next.finding() != self.port_reachability.finding() {
                out.push(Effect::Notify(LogNotice::PortClosed(next.finding())));
            }
            self.port_reachability = next;
        }
        // Standings are needed only for an assignment, or while the local health check fails.
        let is_assigning = self.routing() == RoutingMode::Zonal
            || self.wants_assignment()
            || self.ledger.assignment.has_elastic_ips();
        let was_missed: Vec<bool> = self.standings.iter().map(|(_, record)| record.is_missed).collect();
        self.standings = if is_assigning || self.health().is_unhealthy() {
            self.standings.next(&self.facts(), self.lease_deadline())
        } else {
            MemberStandings::default()
        };
        if !is_heartbeat || !self.standings.iter().map(|(_, record)| record.is_missed).eq(was_missed) {
            self.contacts.set_missed(self.missed_members());
            self.contacts.publish(self.contacts(), self.probe_plan(), out);
        }
        self.shutdown = self.with_extended_route_wait();
        if !is_heartbeat {
            self.note_failures();
        }
    }

    fn note_failures(&mut self) {
        let is_local_failing = self.effective_health().is_unhealthy();
        self.strikes.on_health(self.now, self.settings.reloadable.min_hold, |name: &Name| {
            if *name == self.settings.me {
                return is_local_failing;
            }
            self.peers.get(name).is_some_and(PeerReport::is_failing)
        });
    }

    fn follow_orders(&mut self, now: StepTime, out: &mut Vec<Effect>) {
        for (request, directive) in
            self.orders.follow(now.time, self.raft.role, &self.ledger, &self.settings.me, out)
        {
            match self.transfer_after_order(now, &request, &directive) {
                Ok(Some(transfer)) => self.on_requested(now, &transfer, out),
                Ok(None) => out.push(Effect::Respond(request.id, Ok(ControlResponse::Applied))),
                Err(refusal) => out.push(Effect::Respond(request.id, Err(refusal))),
            }
        }
    }

    fn let_others_elect(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.may_block_election(now) {
            self.heartbeat_pause.on_blocking(now, self.raft.term, self.settings.election_max, out);
        } else {
            self.heartbeat_pause.reset();
        }
    }

    /// Clears the failed turns (`choice/stuck/turns.rs`) once all clients are served. Followers do this too, because any of
    /// them may own the VIP next. The owner waits for its own read, because the ledger does not show a route that has
    /// become wrong after the move.
    fn forget_failed_turns(&mut self) {
        let has_unverified_routes = match &self.stage {
            OwnershipStage::Owning(owning) => owning.has_to_correct(),
            // Between a missed handover and its next claim, the owner does not check the routes.
            _ => self.ledger.owner() == Some(&self.settings.me),
        };
        if self.strikes.has_failed_turns() && !has_unverified_routes && self.facts().are_all_served() {
            self.strikes.on_all_served();
        }
    }

    fn maintain_members(&mut self, now: Time, out: &mut Vec<Effect>) {
        let leads = matches!(self.stage, OwnershipStage::Owning(_) | OwnershipStage::Claiming(_));
        if leads && self.membership_tracker.take_check(now) && self.has_lease(now) {
            match self.due_membership_change(now) {
                Some(change) => out.push(self.membership_tracker.begin(change, None)),
                None => out.extend(self.due_undrain().map(Effect::Propose)),
            }
        }
    }

    fn follow_relay(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.settings.relay_limit.is_zero() {
            return;
        }
        let situation = RelayInputs {
            now,
            ledger: &self.ledger,
            standings: &self.standings,
            me: &self.settings.me,
            owner: self.ledger.owner(),
            claim: self.permit(now).map(|permit| permit.epoch()),
            raft: &self.raft,
            peers: &self.peers,
            has_address: !self.addresses.is_empty(),
            serves: !self.serves_nobody()
                && self.has_all_unrefused_vips()
                && !self.addresses.is_removing(now),
            is_haproxy_frozen: self.health_summary.is_frozen,
            unrouted_since: self.unrouted_since(),
        };
        self.relay.follow(&situation, out);
    }

    fn schedule_read(&mut self, now: StepTime, out: &mut Vec<Effect>) {
        let commit_wait = self.commit_wait();
        if let OwnershipStage::Owning(owning) = &mut self.stage {
            owning.swaps_mut().drop_lost_intent(now.time, commit_wait);
        }
        // A witness never owns the VIP, so nobody needs its view of the routes. It may have no AWS role at all.
        if !self.is_witness(&self.settings.me) {
            self.routes.read_if_due(now.time, out);
        }
    }

    fn schedule_zone_read(&mut self, now: Time, out: &mut Vec<Effect>) {
        if !self.is_owner() || self.settings.reloadable.routing == RoutingMode::Single {
            self.zones = TableZoneTracker::default();
        } else if self.is_zone_read_due(now) {
            let tables = self.tables_needing_subnets().collect();
            out.extend(self.zones.read(now, tables));
        }
    }

    fn schedule_dry_run(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.is_move_likely() {
            self.permissions.on_move(now);
        }
        self.permissions.set_needs_proof(now, self.tables_owner_cannot_correct());
        if let Some(dry_run) = self.due_dry_run(now) {
            out.push(self.permissions.send(now, dry_run));
        }
    }
}

fn take_response(
    effects: &mut Vec<Effect>,
    id: RequestId,
) -> Option<Result<ControlResponse, RequestRefusal>> {
    match effects.extract_if(.., |effect| matches!(effect, Effect::Respond(to, _) if *to == id)).next()? {
        Effect::Respond(_, answer) => Some(answer),
        _ => None,
    }
}
