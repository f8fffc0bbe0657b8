//! Runs one step of the engine: handles the event, then runs a series of passes over the state. Their order matters.
//!
//! This file and `dispatch.rs` only wire the engine's components together. Each component changes only its own state.
//! Anything else that it needs is computed by a `&self` method of the engine and passed in as an argument.

use super::choice::evidence::standing::Standings;
use super::ec2::zones::Zones;
use super::lead::restart::Restart;
use super::lead::stop::STOP_REQUEST;
use super::relay_plan::Situation;
use super::timing::{BUSY_TICK, RELEASE_READ_DELAY, REST_TICK};
use super::{Answer, Effect, Engine, Event, Exit, Notice, Now, Peer, Refusal, RequestId, Stage, Stop};
use vipd_model::{Incarnation, Name, Routing, Time};

impl Engine {
    /// Processes one event and returns the actions that follow from it.
    pub fn step(&mut self, now: Now, event: Event) -> Vec<Effect> {
        let mut out = self.process(now, event);
        // A stopping member starts its handover with the same kind of request that an operator would send.
        if self.stopping.as_mut().is_some_and(|stopping| stopping.take_due_handover(now.time)) {
            out.extend(self.process(now, Event::Requested(self.stop_request())));
        }
        if let Some(stopping) = self.stopping {
            let answer = take_answer(&mut out, STOP_REQUEST);
            self.stopping = Some(self.next_stopping(stopping, answer, &mut out));
            out.extend(self.due_exit().map(Effect::Exit));
        }
        out
    }

    fn process(&mut self, now: Now, event: Event) -> Vec<Effect> {
        let mut out = Vec::new();
        self.now = now.time;
        let is_heartbeat = matches!(event, Event::Acknowledged { .. });
        let is_report = matches!(event, Event::Peer(..));
        let is_routine = self.is_routine(&event);
        let may_change_parts =
            is_report || matches!(event, Event::Health(_) | Event::Probed(_) | Event::Configured(_));
        let may_wait = is_heartbeat || matches!(event, Event::Addresses(_) | Event::AddressTried { .. });
        self.dispatch(now, event, &mut out);
        let is_routine = is_routine || (may_wait && self.is_adding_addresses());
        if may_change_parts {
            self.follow_declared(&mut out);
        }
        if !is_routine {
            self.passed = now.time;
            self.run_passes(now, is_heartbeat, is_report, &mut out);
        } else if let Some(deadline) = self.lease_deadline() {
            self.lease_end = Some(deadline);
            self.standings.on_lease_renewed(now.time, deadline);
        }
        self.follow_restart(&mut out);
        // Compute the permit last, but put its effect first, because the gate must be open before this step's swaps are
        // sent.
        let permit = self.permit(now.time);
        if permit != self.published {
            self.published = permit;
            out.insert(0, Effect::Gate(permit));
        }
        out
    }

    /// Returns true if the passes can be skipped: none is due, and `event` only renews the lease of an owner that every
    /// member answers in time. A member that is late has to be watched closely, because it may be lost.
    fn is_routine(&self, event: &Event) -> bool {
        let Event::Acknowledged { from, .. } = event else { return false };
        let is_punctual = |id: &Incarnation| {
            let sent = self.lease.acknowledged(*id);
            *id == self.settings.my_incarnation
                || sent.is_some_and(|sent| self.now.since(sent) < self.settings.election_max / 2)
        };
        let is_resting = self.is_at_rest() && self.raft.nodes.keys().all(is_punctual);
        matches!(self.stage, Stage::Owning(_))
            && self.now.since(self.passed) < if is_resting { REST_TICK } else { BUSY_TICK }
            && !self.is_busy()
            && self.published.is_some()
            && is_punctual(from)
    }

    /// Returns true while a new owner waits for the kernel to add several VIPs. The passes are slow with many routes, and the
    /// clients wait for the last VIP.
    fn is_adding_addresses(&self) -> bool {
        matches!(self.stage, Stage::Owning(_))
            && self.settings.vips.len() > 1
            && self.addresses.is_adding()
            && self.now.since(self.passed) < BUSY_TICK
    }

    /// Returns true if nothing is wrong or under way. Every timer that runs then takes seconds.
    pub(super) fn is_at_rest(&self) -> bool {
        let is_sound = |peer: &Peer| peer.reachable && !peer.health.is_unhealthy();
        self.ledger.is_in_sync()
            && self.routes.have_rested(self.now)
            && self.raft.leader.is_some()
            && self.stopping.is_none()
            && self.restart.is_none()
            && self.other_restarts.is_empty()
            && !self.health().is_unhealthy()
            && !self.reachability.is_suspecting()
            && self.peers.values().all(is_sound)
    }

    fn run_passes(&mut self, now: Now, is_heartbeat: bool, is_report: bool, out: &mut Vec<Effect>) {
        // Assess the members first, because all the decisions below depend on the result.
        self.host_notices.follow(now.wall, self.settings.relay_limit, out);
        self.outdone = self.next_outdone(now.time);
        if self.ledger.assignment.may_have_elastic_ip(&self.settings.me) {
            self.had_elastic_ip = Some(now.time);
        }
        self.follow_other_restarts(out);
        self.judge_members(is_heartbeat, is_report, out);
        // Do the leader's work. Apply operators' orders before advancing `self.stage`, so that a handover started by a
        // drain makes progress in this same step.
        self.follow_orders(now, out);
        match std::mem::replace(&mut self.stage, Stage::Idle) {
            Stage::Idle => self.stage = Stage::Idle,
            Stage::Claiming(claiming) => self.stage = self.claim_or_yield(now, claiming, out),
            Stage::Owning(owning) => self.stage = self.own(now, owning, out),
            Stage::HandingOver(handover) => self.stage = self.continue_handover(now, handover, out),
            Stage::Transferred { since } => self.stage = self.wait_for_next_leader(now, since, out),
        }
        // These passes read `self.stage`, so they run after it is updated. They do not depend on each other.
        self.let_others_elect(now.time, out);
        self.forget_failed_turns();
        self.maintain_members(now.time, out);
        self.report_move_ended(out);
        self.watch(now, out);
        // Update the relay and the addresses. The order matters: the relay needs to know whether routes still lead
        // here, and an address is kept for as long as the relay needs it.
        self.lease_end = self.lease_deadline().or(self.lease_end);
        if self.addresses.follow_release(self.next_release(now.time)) {
            self.routes.read_by(now.time + RELEASE_READ_DELAY);
        }
        self.follow_relay(now.time, out);
        self.addresses.keep(now, &self.address_situation(now), &self.settings, out);
        // Schedule the EC2 requests last, because any pass above may have requested a read.
        self.schedule_read(now, out);
        self.schedule_zone_read(now.time, out);
        self.schedule_dry_run(now.time, out);
    }

    fn follow_restart(&mut self, out: &mut Vec<Effect>) {
        if let Some(Restart::Announced(since)) = self.restart {
            match self.next_restart(since) {
                Ok(next) => self.restart = Some(next),
                Err(why) => {
                    out.push(Effect::Report(Notice::NoRestart(why)));
                    self.on_stop_signal(self.now, Stop::Daemon);
                }
            }
        }
        if self.restart == Some(Restart::Confirmed) {
            out.push(Effect::Exit(Exit::Restart));
        }
    }

    fn follow_other_restarts(&mut self, out: &mut Vec<Effect>) {
        self.other_restarts.end(self.ended_waits(), out);
        let is_released = self.other_restarts.hold_elections(self.should_hold_elections(), out);
        let leader = self.raft.leader_name().and_then(|leader| self.peers.get(leader));
        if is_released && leader.is_some_and(|leader| leader.has_exited) {
            self.on_leader_died(self.raft.term, out);
        }
    }

    fn follow_declared(&mut self, out: &mut Vec<Effect>) {
        let declared = self.next_declared();
        if declared != self.declared {
            self.declared = declared;
            out.push(Effect::Announce);
        }
        if !self.losses.is_empty() {
            self.losses = self.losses.next(&self.facts());
        }
    }

    /// Updates `reachability`, `standings` and `contacts`. Some of the work is skipped for heartbeat responses, which
    /// are the most frequent events. They carry no news, so they matter here only while a timer is running.
    fn judge_members(&mut self, is_heartbeat: bool, is_report: bool, out: &mut Vec<Effect>) {
        if is_report || self.reachability.is_suspecting() {
            let next =
                self.reachability.next(&self.facts(), self.contacts.view(), self.checkup.busy.is_some());
            if next.finding() != self.reachability.finding() {
                out.push(Effect::Report(Notice::PortClosed(next.finding())));
            }
            self.reachability = next;
        }
        // Standings are needed only for an assignment, or while the local health check fails.
        let is_assigning = self.routing() == Routing::Zonal
            || self.wants_assignment()
            || self.ledger.assignment.has_elastic_ips();
        let was_missed: Vec<bool> = self.standings.iter().map(|(_, record)| record.is_missed).collect();
        self.standings = if is_assigning || self.health().is_unhealthy() {
            self.standings.next(&self.facts(), self.lease_deadline())
        } else {
            Standings::default()
        };
        if !is_heartbeat || !self.standings.iter().map(|(_, record)| record.is_missed).eq(was_missed) {
            self.contacts.set_missed(self.missed_members());
            self.contacts.publish(self.contacts(), self.probe_plan(), out);
        }
        self.stopping = self.with_extended_route_wait();
        if !is_heartbeat {
            self.note_failures();
        }
    }

    fn note_failures(&mut self) {
        let is_local_failing = self.fitness().is_unhealthy();
        let is_failing = |name: &Name| match self.peers.get(name) {
            _ if *name == self.settings.me => is_local_failing,
            report => report.is_some_and(Peer::is_failing),
        };
        self.strikes.on_health(self.now, self.settings.tunable.min_hold, is_failing);
    }

    fn follow_orders(&mut self, now: Now, out: &mut Vec<Effect>) {
        for (request, directive) in
            self.orders.follow(now.time, self.raft.role, &self.ledger, &self.settings.me, out)
        {
            match self.transfer_after(now, &request, &directive) {
                Ok(Some(transfer)) => self.on_requested(now, &transfer, out),
                Ok(None) => out.push(Effect::Answer(request.id, Ok(Answer::Kept))),
                Err(refusal) => out.push(Effect::Answer(request.id, Err(refusal))),
            }
        }
    }

    fn let_others_elect(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.may_block_election(now) {
            self.silence.on_blocking(now, self.raft.term, self.settings.election_max, out);
        } else {
            self.silence.reset();
        }
    }

    /// Clears the failed turns (`choice/stuck/turns.rs`) once all clients are served. Followers do this too, because any of
    /// them may own the VIP next. The owner waits for its own read, because the ledger does not show a route that has
    /// become wrong after the move.
    fn forget_failed_turns(&mut self) {
        let has_unverified_routes = match &self.stage {
            Stage::Owning(owning) => owning.has_to_correct(),
            // Between a missed handover and its next claim, the owner does not check the routes.
            _ => self.ledger.owner() == Some(&self.settings.me),
        };
        if self.strikes.has_failed_turns() && !has_unverified_routes && self.facts().are_all_served() {
            self.strikes.on_all_served();
        }
    }

    fn maintain_members(&mut self, now: Time, out: &mut Vec<Effect>) {
        let leads = matches!(self.stage, Stage::Owning(_) | Stage::Claiming(_));
        if leads && self.changing.take_check(now) && self.has_lease(now) {
            match self.due_change(now) {
                Some(change) => out.push(self.changing.begin(change, None)),
                None => out.extend(self.due_undrain().map(Effect::Propose)),
            }
        }
    }

    fn follow_relay(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.settings.relay_limit.is_zero() {
            return;
        }
        let situation = Situation {
            now,
            ledger: &self.ledger,
            standings: &self.standings,
            me: &self.settings.me,
            owner: self.ledger.owner(),
            claim: self.permit(now).map(|permit| permit.epoch()),
            raft: &self.raft,
            peers: &self.peers,
            has_address: !self.addresses.is_empty(),
            serves: !self.serves_nobody() && self.has_other_vips() && !self.addresses.is_removing(now),
            is_haproxy_frozen: self.checkup.is_frozen,
            unrouted_since: self.unrouted_since(),
        };
        self.relay.follow(&situation, out);
    }

    fn schedule_read(&mut self, now: Now, out: &mut Vec<Effect>) {
        let commit_wait = self.commit_wait();
        if let Stage::Owning(owning) = &mut self.stage {
            owning.swaps_mut().drop_lost_intent(now.time, commit_wait);
        }
        // A witness never owns the VIP, so nobody needs its view of the routes. It may have no AWS role at all.
        if !self.is_witness(&self.settings.me) {
            self.routes.read_if_due(now.time, out);
        }
    }

    fn schedule_zone_read(&mut self, now: Time, out: &mut Vec<Effect>) {
        if !self.is_owner() || self.settings.tunable.routing == Routing::Single {
            self.zones = Zones::default();
        } else if self.is_zone_read_due(now) {
            let tables = self.tables_needing_subnets().collect();
            out.extend(self.zones.read(now, tables));
        }
    }

    fn schedule_dry_run(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.may_move() {
            self.permissions.on_move(now);
        }
        self.permissions.set_in_question(now, self.tables_beyond_owner());
        if let Some(dry_run) = self.due_dry_run(now) {
            out.push(self.permissions.send(now, dry_run));
        }
    }
}

fn take_answer(effects: &mut Vec<Effect>, id: RequestId) -> Option<Result<Answer, Refusal>> {
    match effects.extract_if(.., |effect| matches!(effect, Effect::Answer(to, _) if *to == id)).next()? {
        Effect::Answer(_, answer) => Some(answer),
        _ => None,
    }
}
